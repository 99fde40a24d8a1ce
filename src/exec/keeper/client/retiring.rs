//! A keeper of another version. It supervises the runs that it has, gets no new ones, and exits when it is empty.
//! Shell.

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use narun_core::ids::{BlobHash, InstanceId, RunId, ServiceName};
use narun_core::plan::{Kept, LaunchPlan, Limitation};
use narun_secrets::vault::Vault;

use super::connection::{Connection, Outgoing};
use super::handover::{self, Taken};
use super::place::{Connected, Place};
use crate::keeper::message::{ForeignRun, Request, VERSION_0_12};

pub(super) struct Retiring {
    pub(super) connection: Connection,
    /// The runs whose logs the keeper may still write to.
    runs: BTreeMap<RunId, HeldRun>,
    /// Copies of the keeper's listening sockets, for the current keeper and any keeper that replaces it.
    sockets: Taken,
    /// The services whose sockets the keeper was last told to keep.
    listening: Option<BTreeSet<ServiceName>>,
}

struct HeldRun {
    instance: InstanceId,
    pid: u32,
    launch_hash: BlobHash,
    has_sockets: bool,
    has_terminal: bool,
    has_missed_reload: bool,
}

impl Retiring {
    /// Also returns the runs in the keeper's table.
    pub(super) fn new(place: Place, connected: Connected, sockets: Taken, vault: Arc<Vault>) -> (Self, Vec<Kept>) {
        let (mut connection, mut kept) = Connection::new(place, connected, vault);
        // An interrupted handover left these. The engine acknowledges the exit of a run that it does not know.
        for Kept { plan, ended, .. } in kept.extract_if(.., |kept| handover::is_helper(&kept.plan)) {
            let run = plan.run;
            connection.send(if ended.is_some() { Request::Acknowledge { run } } else { Request::Kill { run } });
        }
        // A keeper before 0.13.0 marks no logs.
        for Kept { plan, .. } in &kept {
            if let Err(error) = crate::logs::mark_if_unredacted(plan) {
                tracing::warn!(instance = %plan.instance, "{error}");
            }
        }
        let run = |Kept { plan, pid, .. }: &Kept| {
            let (instance, launch_hash) = (plan.instance.clone(), plan.launch_hash);
            let (has_sockets, has_terminal) = (!plan.sockets.is_empty(), plan.terminal.is_some() || plan.takes_input);
            (
                plan.run,
                HeldRun { instance, pid: *pid, launch_hash, has_sockets, has_terminal, has_missed_reload: false },
            )
        };
        let runs = kept.iter().filter(|kept| kept.ended.is_none()).map(run).collect();
        (Self { connection, runs, sockets, listening: None }, kept)
    }

    /// Why this keeper cannot run a check alongside `run`, if it cannot.
    pub(super) fn refusal(&mut self, run: &RunId, check: &LaunchPlan) -> Option<String> {
        // The log of a finished run may already belong to the current keeper.
        if !self.connection.is_running(run) {
            return Some("the instance is no longer running".to_owned());
        }
        if self.connection.version >= VERSION_0_12 {
            return None;
        }
        let is_reload = check.refresh().is_some();
        self.runs.entry(*run).and_modify(|run| run.has_missed_reload |= is_reload);
        let (what, service) = (if is_reload { "reload" } else { "run commands in" }, &check.instance.service);
        Some(format!("the keeper of narun 0.4.0 cannot {what} its instances; run `narun service restart {service}`"))
    }

    /// Whether this keeper has the terminal of an instance.
    pub(super) fn has_terminal(&self, instance: &InstanceId) -> bool {
        self.runs.values().any(|run| run.has_terminal && run.instance == *instance)
    }

    /// The runs that the current keeper must know about.
    pub(super) fn foreign_runs(&self) -> impl Iterator<Item = ForeignRun> {
        self.runs.iter().map(|(run, HeldRun { instance, pid, .. })| ForeignRun {
            run: *run,
            instance: instance.clone(),
            pid: *pid,
        })
    }

    /// The requests that give the listening sockets to the current keeper.
    pub(super) fn socket_requests(&self) -> impl Iterator<Item = Outgoing> {
        self.sockets.iter().filter_map(|(service, taken)| {
            let (sockets, descriptors) = taken.as_ref()?;
            let copies: Result<Vec<OwnedFd>, _> = descriptors.iter().map(OwnedFd::try_clone).collect();
            let copies = copies.inspect_err(|error| tracing::warn!(%service, %error, "cannot copy a socket")).ok()?;
            Some((Request::AdoptSockets { service: service.clone(), sockets: sockets.clone() }, copies))
        })
    }

    /// What the instances under this keeper may lack.
    pub(super) fn limitations(&self) -> impl Iterator<Item = Limitation> {
        let of_0_4 = self.runs.values().filter(|_| self.connection.version < VERSION_0_12);
        let of_0_4 = of_0_4.flat_map(|run| {
            let service = run.instance.service.clone();
            let missed = run.has_missed_reload.then(|| Limitation::NotReloaded { service: service.clone() });
            missed.into_iter().chain([Limitation::FieldsIgnored { service, launch_hash: run.launch_hash }])
        });
        let not_taken = self.sockets.iter().filter(|(_, taken)| taken.is_none());
        of_0_4.chain(not_taken.map(|(service, _)| Limitation::SocketsNotTaken { service: service.clone() }))
    }

    /// Forgets the runs that have finished, and returns them. The keeper keeps a service's sockets only while it has a
    /// run that uses them, so that a restarted node can take them again.
    pub(super) fn release(&mut self) -> Vec<RunId> {
        let finished = self.runs.extract_if(.., |run, _| !self.connection.is_logging(run));
        let finished: Vec<RunId> = finished.map(|(run, _)| run).collect();
        if finished.is_empty() && self.listening.is_some() {
            return finished;
        }
        let with_sockets = self.runs.values().filter(|run| run.has_sockets);
        let listening: BTreeSet<ServiceName> = with_sockets.map(|run| run.instance.service.clone()).collect();
        self.sockets.retain(|service, _| listening.contains(service));
        if self.listening.as_ref() != Some(&listening) && self.connection.version >= VERSION_0_12 {
            self.connection.send(Request::KeepSockets { services: listening.iter().cloned().collect() });
        }
        self.listening = Some(listening);
        finished
    }

    /// Stops the keeper if the exits of all its runs have been acknowledged.
    pub(super) fn stop_if_empty(&mut self) {
        if self.connection.is_empty() && !self.connection.is_shutting_down() {
            tracing::info!(pid = self.connection.pid, "stopping the keeper of another version, which has no instances");
            self.connection.shut_down(Duration::ZERO);
        }
    }
}
