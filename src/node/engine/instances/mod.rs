//! Reconciles the instances on this node with the desired state. Pure.

mod checkout;
mod container;
pub(crate) mod drain;
pub(crate) mod exec;
mod health;
mod initial;
mod inspections;
mod interrupted;
pub(crate) mod launch;
mod older_keepers;
mod order;
pub(crate) mod refreshes;
#[cfg(test)]
mod stall_tests;
mod start_first;
pub(crate) mod successors;
#[cfg(test)]
mod supervision_tests;
pub mod supervisor;
mod turns;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::RngExt;
use rand_chacha::ChaCha8Rng;

use narun_core::ids::{BlobHash, InstanceId, NodeKey, RunId, ServiceName};
use narun_core::inspection::Collision;
use narun_core::plan::{self, GivenSecret, Kept, LaunchPlan, PortProbe, ProcessEvent, Refresh};
use narun_core::ports::GivenPort;
use narun_core::reason::Reason;
use narun_core::time::{Mono, Now};
use narun_core::traffic::Port;
use narun_crdt::roster::{InstanceReport, PendingRevision, Report};
use narun_ledger_core::run::Fence;
use narun_spec::{Health, OnChange, Probe, Restart, Timing};

use crate::EngineConfig;
use crate::cluster::reports::Reports;
use crate::effect::Effect;
use crate::out::Out;
use crate::services::failures::Process;
use crate::services::placement::Assignment;
use crate::services::{Rev, Service};
use drain::DrainRules;
use inspections::Inspections;
use interrupted::{Interrupted, Update};
use launch::{Program, Start, program_for, stop_of};
use refreshes::Refreshes;
use successors::{SuccessorState, Successors};
use supervisor::{Act, Desired, Predecessor, READY_AFTER, Supervisor, Target};

/// An instance whose successor is ready, or about to be.
#[derive(Clone, Copy, Debug)]
struct Leaving {
    until: Mono,
    /// The successor is ready, so this instance is no longer advertised to clients.
    is_unreported: bool,
}

/// How long an instance with ports keeps running after its successor is ready: the DNS TTL plus the time for an update
/// to spread.
const KNOWN_FOR: Duration = Duration::from_secs(2);

/// How long the `reload` command may take.
const RELOADS_WITHIN: Duration = Duration::from_secs(60);

/// How long the parts in `mayNeed` wait for a healthy instance at most. Most databases initialize within this time.
const SLOW_AFTER: Duration = Duration::from_secs(30);

/// How much longer such an instance may take to become healthy, so that those parts can start and do their work.
const DEPENDENTS_START_WITHIN: Duration = Duration::from_secs(60);

/// This node's instances.
#[derive(Debug, Default)]
pub(crate) struct Instances {
    here: BTreeMap<ServiceName, BTreeMap<u32, Supervisor>>,
    /// With `order: start-first`, instances that keep running until their replacements are ready.
    outgoing: BTreeMap<ServiceName, BTreeMap<u32, Supervisor>>,
    pub(crate) interrupted: Interrupted,
    /// Replaced runs with ports, and until when they keep running. Clients may still have their addresses.
    leaving: BTreeMap<(InstanceId, Option<RunId>), Leaving>,
    /// The instance that each run belongs to.
    runs: BTreeMap<RunId, InstanceId>,
    successors: Successors,
    refreshes: Refreshes,
    /// The probes in progress, by probe ID.
    probes: BTreeMap<RunId, InstanceId>,
    /// The probes that follow those with the same ID, if these pass.
    port_probes: BTreeMap<RunId, Vec<PortProbe>>,
    inspections: Inspections,
    /// The services whose listening sockets must stay open.
    listening: BTreeSet<ServiceName>,
    /// The value of `listening` that was last sent to the keeper.
    told: Option<BTreeSet<ServiceName>>,
    /// False until the keeper has reported its instances. Nothing is started before then, because it might run twice.
    known: bool,
}

/// The context for settling one service.
pub(crate) struct SettleContext<'a> {
    pub(crate) now: Now,
    pub(crate) me: NodeKey,
    pub(crate) config: &'a EngineConfig,
    pub(crate) known: &'a Reports,
    /// All of the service's assignments in the cluster, in order.
    pub(crate) assignments: &'a [Assignment],
    /// Indices that belong on other nodes, but that this node keeps running until they are ready there.
    pub(crate) lingering: &'a BTreeSet<u32>,
    /// Indices with a volume that still has a former name. The current revision would create it empty.
    pub(crate) unrenamed: &'a BTreeSet<u32>,
    /// The ports that work on the instances that the current revision replaces.
    pub(crate) working_ports: &'a [Port],
    /// Whether a new run starts before the run that it replaces stops.
    pub(crate) starts_first: bool,
    /// The lease's expiry time and fence, for a singleton whose lease this node holds.
    pub(crate) lease: Option<(Mono, Fence)>,
    pub(crate) drain: DrainRules<'a>,
    /// Whether a rollout should skip waiting for a node.
    pub(crate) is_gone: &'a dyn Fn(&NodeKey) -> bool,
    /// Whether a program is present and can be run.
    pub(crate) is_executable: &'a dyn Fn(&Rev, &Program<'_>) -> bool,
    /// Why a program cannot be run yet.
    pub(crate) trouble: &'a dyn Fn(&Rev, &Program<'_>) -> Option<String>,
    /// Whether the current revision's `preDeploy` command has failed.
    pub(crate) has_failed: bool,
    /// The secrets that a revision is given.
    pub(crate) secrets: &'a dyn Fn(&Rev) -> Vec<GivenSecret>,
    /// Gives a plan's volumes their current names.
    pub(crate) follow_renames: &'a dyn Fn(&mut LaunchPlan),
}

/// A revision, as it is started on this node.
#[derive(Clone, Debug)]
struct Version<'a> {
    rev: &'a Rev,
    /// The program to run on this node, or `None` if there is no binary for it.
    program: Option<Program<'a>>,
    executable: bool,
    /// Why there is nothing to execute.
    trouble: Option<String>,
    /// The ports that must accept connections before an instance is ready.
    awaited: Vec<Port>,
}

impl<'a> Version<'a> {
    fn of(rev: &'a Rev, name: &ServiceName, around: &SettleContext<'_>) -> Self {
        let program = program_for(rev, around.config);
        Self {
            rev,
            program,
            awaited: drain::awaited_ports(&rev.spec, &[]),
            executable: program.is_some_and(|program| (around.is_executable)(rev, &program)),
            trouble: match program {
                Some(program) => (around.trouble)(rev, &program),
                None => Some(format!("`{name}` has no binary for {}", around.config.platform)),
            },
        }
    }

    fn desired(&self) -> Desired {
        let checked = self.rev.checked_spec();
        let is_startup_check = checked.health.is_none() && !self.awaited.is_empty();
        let health = checked.health.as_ref().map(|health| health.timing);
        let slow_after =
            health.filter(|_| !checked.container.may_need.is_empty()).map(|it| it.up_within().min(SLOW_AFTER));
        let more = if slow_after.is_some() { DEPENDENTS_START_WITHIN } else { Duration::ZERO };
        let health = health.map(|timing| Timing { start_seconds: timing.start_seconds + more.as_secs(), ..timing });
        Desired {
            target: Target { launch_hash: self.rev.launch_hash, revision: self.rev.revision.number },
            executable: self.executable,
            may_replace: true,
            restart: self.rev.spec.supervision.restart,
            restarts_max: self.rev.spec.supervision.restarts_max,
            health: health.or_else(|| is_startup_check.then(Timing::default)),
            is_startup_check,
            is_patient: self.rev.is_patient(),
            spares_unhealthy: self.rev.spec.health.is_none() && self.rev.spec.supervision.restarts_max == Some(0),
            slow_after,
            watchdog_seconds: match &self.rev.spec.health {
                Some(Health { probe: Probe::Notify { watchdog_seconds }, .. }) => *watchdog_seconds,
                _ => 0,
            },
            ready_after: checked.ready_after(),
            proven_after: checked.proven_after(),
            up_within: self.rev.spec.rolls_back().then(|| checked.up_within() + more),
        }
    }

    fn plan(&self, id: &InstanceId, run: RunId, around: &SettleContext<'_>) -> LaunchPlan {
        let program = self.program.expect("only what has an executable is launched");
        Start { secrets: (around.secrets)(self.rev), ..self.start(id, run, program, around.lease) }.plan(around.config)
    }

    fn start<'b>(
        &'b self,
        id: &'b InstanceId,
        name: RunId,
        program: Program<'b>,
        lease: Option<(Mono, Fence)>,
    ) -> Start<'b> {
        Start { rev: self.rev, program, id, name, run: None, lease, secrets: Vec::new() }
    }
}

/// State shared by all instances of a service on this node.
struct Asked<'a> {
    service: &'a Service,
    current: Version<'a>,
    /// The instances of the assignments up to this position may be replaced.
    replaceable: usize,
    /// Whether a new run starts before the run that it replaces stops.
    starts_first: bool,
}

impl<'a> Asked<'a> {
    /// Computes the state for the instances in `here`.
    fn of(service: &'a Service, here: &BTreeMap<u32, Supervisor>, around: &SettleContext<'_>) -> Self {
        let awaited = drain::awaited_ports(&service.current.spec, around.working_ports);
        let current = Version { awaited, ..Version::of(&service.current, &service.name, around) };
        let some_outdated = here.values().any(|one| one.target().launch_hash != service.current.launch_hash);
        Self {
            service,
            current,
            // Computed only if there is something to replace, because it scans every assignment.
            replaceable: match some_outdated {
                true => turns::replaceable(service, around.assignments, around.known, around.is_gone),
                false => 0,
            },
            starts_first: around.starts_first,
        }
    }

    /// The newest revision with this launch hash.
    fn satisfied_by(&self, launch_hash: BlobHash) -> Option<&'a Rev> {
        satisfied_by(self.service, launch_hash)
    }
}

/// The desired state of an instance, and the revision to start it from.
struct Choice<'a> {
    version: Version<'a>,
    desired: Desired,
}

impl Instances {
    /// Applies an event from the keeper. Returns the services that it affects.
    pub(crate) fn apply(
        &mut self,
        now: Now,
        event: ProcessEvent,
        before: impl Fn(&ServiceName) -> Option<Report>,
        drain_times: &BTreeMap<RunId, Duration>,
        out: &mut Out,
    ) -> Concerns {
        match event {
            ProcessEvent::Holding(kept) => {
                self.take_over(now, kept, before, drain_times, out);
                Concerns::All
            }
            ProcessEvent::Launched { run, pid, at, enforced, ports } => match self.of_run(run) {
                Some((service, one)) => {
                    one.launched(now.mono, pid, at, enforced);
                    one.has_ports(ports);
                    Concerns::One(service)
                }
                None => {
                    out.act(Effect::Kill { run });
                    Concerns::Nobody
                }
            },
            ProcessEvent::LaunchFailed { run, error } => match self.of_run(run) {
                Some((service, one)) => {
                    one.launch_failed(now.mono, error);
                    Concerns::One(service)
                }
                None => Concerns::Nobody,
            },
            ProcessEvent::Exited { run, ended } => {
                out.act_when_durable(Effect::Acknowledge { run });
                self.refreshes.ended(&run);
                match self.of_run(run) {
                    Some((service, one)) => {
                        one.exited(now.mono, ended);
                        Concerns::One(service)
                    }
                    None => Concerns::Nobody,
                }
            }
            ProcessEvent::Checked { run, error }
                if let Some(mut rest) = self.port_probes.remove(&run).filter(|_| error.is_none())
                    && let Some(probe) = rest.pop() =>
            {
                self.port_probes.insert(run, rest);
                out.act(Effect::Probe(probe));
                Concerns::Nobody
            }
            ProcessEvent::Checked { run, error }
                if let Some(InstanceId { service, index }) = self.probes.remove(&run) =>
            {
                match self.here.get_mut(&service).and_then(|here| here.get_mut(&index)) {
                    Some(one) => match one.probed(now.mono, run, error) {
                        Some(due) => Concerns::Later(service, due),
                        None => Concerns::One(service),
                    },
                    None => Concerns::Nobody,
                }
            }
            ProcessEvent::Checked { run, error } => {
                let service = self.refreshes.done(now.mono, &run, error.clone());
                match service.or_else(|| self.successors.checked(now.mono, run, error)) {
                    Some(service) => Concerns::One(service),
                    None => Concerns::Nobody,
                }
            }
            ProcessEvent::Notified { run, notified } => {
                let Some((service, one)) = self.of_run(run) else { return Concerns::Nobody };
                one.notified(notified);
                Concerns::One(service)
            }
            ProcessEvent::Alive { run } => {
                let Some((service, one)) = self.of_run(run) else { return Concerns::Nobody };
                one.found_alive();
                Concerns::One(service)
            }
            // Only jobs have reports.
            ProcessEvent::Reported { .. } | ProcessEvent::KeeperSilent(_) => Concerns::Nobody,
            ProcessEvent::Lost { run } => {
                self.refreshes.ended(&run);
                let Some((service, one)) = self.of_run(run) else { return Concerns::Nobody };
                one.keeper_lost(now);
                Concerns::One(service)
            }
            ProcessEvent::KeeperLost => {
                self.successors.forget_all();
                self.refreshes.forget_all();
                self.probes.clear();
                self.port_probes.clear();
                for one in self.here.values_mut().flat_map(BTreeMap::values_mut) {
                    one.keeper_lost(now);
                }
                self.outgoing.clear();
                self.known = false;
                Concerns::All
            }
        }
    }

    /// Restarts an instance. Returns false if it does not exist.
    pub(crate) fn restart(&mut self, id: &InstanceId, now: Mono, out: &mut Out) -> bool {
        let Some(one) = self.here.get_mut(&id.service).and_then(|here| here.get_mut(&id.index)) else { return false };
        match one.start_again(now) {
            Some(Act::Signal(run, signal, why)) => out.act(Effect::Signal { run, signal, why }),
            Some(Act::Kill(run)) => out.act(Effect::Kill { run }),
            Some(Act::Launch(_) | Act::Probe(_)) | None => {}
        }
        true
    }

    /// Discards the results of an instance's probes in progress, which a freeze would make fail.
    pub(crate) fn forget_probes(&mut self, id: &InstanceId) {
        self.probes.retain(|_, probed| probed != id);
    }

    /// Notifies all instances that the node is shutting down with them.
    pub(crate) fn end(&mut self, now: Now) {
        let all = self.here.values_mut().chain(self.outgoing.values_mut()).flat_map(BTreeMap::values_mut);
        all.for_each(|one| one.node_ends(now.mono));
    }

    /// Reconciles this table with the instances that the keeper holds.
    fn take_over(
        &mut self,
        now: Now,
        mut kept: Vec<Kept>,
        before: impl Fn(&ServiceName) -> Option<Report>,
        drain_times: &BTreeMap<RunId, Duration>,
        out: &mut Out,
    ) {
        (self.known, self.told) = (true, None);
        let held: BTreeSet<RunId> = kept.iter().map(|kept| kept.plan.run).collect();
        for one in self.here.values_mut().flat_map(BTreeMap::values_mut) {
            if !one.is_idle() && one.run().is_none_or(|run| !held.contains(&run)) {
                one.keeper_lost(now);
            }
        }
        let mut reported: BTreeMap<ServiceName, BTreeMap<u32, InstanceReport>> = BTreeMap::new();
        // Only the latest start of an instance counts; an earlier one that is still running is in its way.
        kept.sort_by_key(|kept| std::cmp::Reverse((kept.ended.is_none(), kept.started_at)));
        let mut seen = BTreeSet::new();
        for kept in kept {
            if kept.ended.is_none() {
                self.refreshes.started(&kept.plan);
            }
            let InstanceId { service, index } = kept.plan.instance.clone();
            let run = kept.plan.run;
            let reported = reported.entry(service.clone()).or_insert_with_key(|service| {
                let instances = before(service).map(|report| report.instances).unwrap_or_default();
                instances.into_iter().map(|one| (one.index, one)).collect()
            });
            let reported = reported.get(&index);
            // The keeper does not know which run was asked to stop. Such a run must not replace the one that serves.
            let is_retiring = reported.is_some_and(|report| report.retiring == Some(run));
            if is_retiring && kept.ended.is_none() && !self.runs.contains_key(&run) {
                drain::retire_found(&mut self.outgoing, &kept, drain_times, now.mono, out);
                continue;
            }
            let is_latest = seen.insert(kept.plan.instance.clone());
            let here = self.here.entry(service).or_default();
            let known = here.get(&index);
            // The exit was reported before the node restarted; only the acknowledgement to the keeper is missing.
            let is_reported = reported.is_some_and(|report| is_exit_counted(report, &kept));
            if known.is_none() && is_reported {
                out.act_when_durable(Effect::Acknowledge { run });
                continue;
            }
            if known.is_none_or(|one| is_latest && one.is_idle() && one.run() != Some(run)) {
                here.insert(index, Supervisor::adopt(&kept, now.mono, reported));
            }
            let one = here.get_mut(&index).expect("it is there now");
            if one.run() != Some(run) {
                match kept.ended {
                    // An outgoing instance that keeps running until its successor is ready.
                    None if start_first::is_outgoing(&kept, one, reported) => {
                        let mut outgoing = Supervisor::adopt(&kept, now.mono, reported);
                        outgoing.has_ports(kept.plan.ports);
                        self.outgoing.entry(kept.plan.instance.service).or_default().insert(index, outgoing);
                    }
                    None => drain::retire_found(&mut self.outgoing, &kept, drain_times, now.mono, out),
                    // The node stopped after the next start but before it reported this exit.
                    Some(ended) if reported.is_some() && !is_reported => {
                        one.missed(ended, kept.plan.launch_hash);
                    }
                    Some(_) => {}
                }
            } else if kept.ended.is_none() && !kept.is_starting {
                one.launched(now.mono, kept.pid, kept.started_at, kept.enforced);
                one.has_ports(kept.plan.ports);
            }
            if let Some(ended) = kept.ended {
                if one.run() == Some(run) {
                    one.exited(now.mono, ended);
                }
                out.act_when_durable(Effect::Acknowledge { run });
            }
        }
        self.here.retain(|_, here| !here.is_empty());
        let runs = self.here.iter().chain(&self.outgoing).flat_map(|(service, here)| {
            let id = |index: &u32| InstanceId { service: service.clone(), index: *index };
            here.iter().filter_map(move |(index, one)| Some((one.run()?, id(index))))
        });
        self.runs = runs.collect();
        for (run, time) in drain_times {
            if let Some((_, one)) = self.of_run(*run) {
                one.drain_within(*time);
            }
        }
    }

    fn of_run(&mut self, run: RunId) -> Option<(ServiceName, &mut Supervisor)> {
        let InstanceId { service, index } = self.runs.get(&run)?;
        let mut tables = [&mut self.here, &mut self.outgoing].into_iter();
        let one =
            tables.find_map(|table| table.get_mut(service)?.get_mut(index).filter(|one| one.run() == Some(run)))?;
        Some((service.clone(), one))
    }

    /// The process and the error of a run that has just ended, if it has failed.
    pub(crate) fn failed(&mut self, run: RunId) -> Option<(Process, String)> {
        let log = self.runs.get(&run)?.clone();
        let (_, one) = self.of_run(run)?;
        Some((Process { log, run, target: one.target() }, one.failure()?.to_owned()))
    }

    /// Whether the keeper has reported its instances.
    pub(crate) fn is_known(&self) -> bool {
        self.known
    }

    /// Whether a service has any instance on this node.
    pub(crate) fn has(&self, name: &ServiceName) -> bool {
        self.here.contains_key(name) || self.outgoing.contains_key(name)
    }

    fn all_of(&self, name: &ServiceName) -> impl Iterator<Item = (&u32, &Supervisor)> {
        [&self.here, &self.outgoing].into_iter().filter_map(|table| table.get(name)).flatten()
    }

    /// Whether an instance may have a process on this node.
    pub(crate) fn is_active(&self, name: &ServiceName, index: u32) -> bool {
        self.active(name).any(|at| at == index)
    }

    /// The indices of a service that may have a process on this node.
    pub(crate) fn active(&self, name: &ServiceName) -> impl Iterator<Item = u32> {
        self.all_of(name).filter(|(_, one)| !one.is_idle()).map(|(index, _)| *index)
    }

    /// The run ID, revision and ports of an instance that is running on this node.
    pub(crate) fn running<'a>(&self, service: &'a Service, index: u32) -> Option<(RunId, &'a Rev, Vec<GivenPort>)> {
        let (_, one) = self.all_of(&service.name).find(|(at, one)| **at == index && one.is_running())?;
        Some((one.run()?, satisfied_by(service, one.target().launch_hash)?, one.ports().to_vec()))
    }

    pub(crate) fn pid_of(&self, name: &ServiceName, run: RunId) -> Option<u32> {
        self.all_of(name).find(|(_, one)| one.run() == Some(run))?.1.pid()
    }

    /// A service's runs on this node.
    pub(crate) fn runs_of(&self, name: &ServiceName) -> impl Iterator<Item = RunId> {
        self.all_of(name).filter_map(|(_, one)| one.run())
    }

    /// The services that have any instance on this node.
    pub(crate) fn services(&self) -> impl Iterator<Item = &ServiceName> {
        self.here.keys().chain(self.outgoing.keys())
    }

    /// Moves this node's instances of one service towards the desired state. `service` is `None` if it was deleted.
    pub(crate) fn settle(
        &mut self,
        name: &ServiceName,
        service: Option<&Service>,
        around: &SettleContext<'_>,
        rng: &mut ChaCha8Rng,
        out: &mut Out,
    ) {
        let mine = around.assignments.iter().enumerate().filter(|(_, assignment)| assignment.is_of(&around.me));
        let mut assignments: BTreeMap<u32, usize> = mine.map(|(at, assignment)| (assignment.index, at)).collect();
        let mut here = self.here.remove(name).unwrap_or_default();
        let mut outgoing = self.outgoing.remove(name).unwrap_or_default();
        for (_, exited) in outgoing.extract_if(.., |_, one| one.is_idle()) {
            exited.run().map(|run| self.runs.remove(&run));
        }
        let (mut interrupted, target) = (self.interrupted.of(name), service.map(|it| it.current.launch_hash));
        interrupted.retain(|_, update| Some(update.target) == target);
        let asked = service.map(|service| Asked::of(service, &here, around));
        match &asked {
            Some(asked) => {
                let new: Vec<u32> = assignments.keys().copied().filter(|index| !here.contains_key(index)).collect();
                let begun = initial::begin(&new, asked, name, around).into_iter();
                let mut ran_before = |index| interrupted.remove(&index).map(|update| update.ran_before);
                here.extend(begun.map(|(index, one)| (index, one.replacing(ran_before(index)))));
            }
            None => assignments.clear(),
        }
        let stops_first = asked.as_ref().is_some_and(|asked| !asked.starts_first);
        self.successors.retain(name, |index| asked.is_some() && assignments.contains_key(index));
        let (seated, surplus): (Vec<u32>, Vec<u32>) = here.keys().partition(|index| assignments.contains_key(index));
        // Surplus instances stop from the highest index down; desired instances start from the lowest up.
        for index in surplus.into_iter().rev().chain(seated) {
            let one = here.get_mut(&index).expect("settled instances are in the table");
            if let Some(asked) = &asked {
                start_first::take_back(asked, one, outgoing.get_mut(&index));
            }
            let id = InstanceId { service: name.clone(), index };
            if let Some(rev) = asked.as_ref().and_then(|asked| asked.satisfied_by(one.target().launch_hash)) {
                one.stop_by(stop_of(rev));
                one.expect_probes(
                    rev.checked_spec().health.is_some() || !drain::awaited_ports(&rev.spec, &[]).is_empty(),
                );
            }
            let choice = match (&asked, assignments.get(&index)) {
                (Some(asked), Some(assignment)) => {
                    let waits = start_first::must_wait(asked, one, outgoing.contains_key(&index));
                    Some(self.choose(asked, &id, one, *assignment <= asked.replaceable && !waits, around, rng, out))
                }
                _ => None,
            };
            if let (Some(asked), Some(choice)) = (&asked, &choice)
                && start_first::continues(asked, one, &choice.desired)
                && !outgoing.contains_key(&index)
            {
                let successor = one.successor(choice.desired.target);
                outgoing.insert(index, std::mem::replace(one, successor));
            }
            let before = one.run();
            if choice.is_some() {
                // After a rollback or an uncordon, a leaving run is wanted again.
                self.leaving.remove(&(id.clone(), before));
            }
            let desired = match &choice {
                Some(choice) if one.is_idle() && stops_first && outgoing.contains_key(&index) => {
                    Some(Desired { executable: false, ..choice.desired })
                }
                Some(choice) => Some(choice.desired),
                None if !one.is_idle()
                    && self.continues(&id, one, around.lingering.contains(&index), around.now.mono) =>
                {
                    Some(as_it_is(one))
                }
                None => None,
            };
            let act = around.drain.settle(&id, one, around.now, desired.as_ref(), rng);
            let is_gone = desired.is_none() && one.is_idle();
            if let Some(choice) = &choice {
                one.waits_for_binary(choice.version.trouble.clone());
            }
            if is_gone || one.run() != before {
                self.runs.extend(one.run().map(|run| (run, id.clone())));
                before.map(|run| self.runs.remove(&run));
            }
            match act {
                Some(Act::Launch(run)) => {
                    let choice = choice.expect("only what is wanted is launched");
                    let mut plan = choice.version.plan(&id, run, around);
                    plan.reloads = asked.as_ref().map_or(plan.reloads, |asked| asked.current.rev.revision.reloads);
                    one.use_slot(start_first::slot(choice.version.rev, one, outgoing.get(&index)));
                    (plan.slot, plan.overlaps) = (one.slot(), outgoing.contains_key(&index));
                    (around.follow_renames)(&mut plan);
                    around.known.require_volumes(&around.me, &mut plan);
                    self.refreshes.started(&plan);
                    out.act(Effect::Launch(Box::new(plan)));
                }
                Some(Act::Signal(run, signal, why)) => out.act(Effect::Signal { run, signal, why }),
                Some(Act::Kill(run)) => out.act(Effect::Kill { run }),
                Some(Act::Probe(name)) => {
                    let choice = choice.expect("only what is wanted is probed");
                    if let Some(probe) = health::probe(&choice.version, &id, one, name, around) {
                        let Version { rev, awaited, .. } = &choice.version;
                        // A health check tries `::1` too, but a proxy does not.
                        let is_covered = |port: &PortProbe| {
                            let is_exact = |it: &PortProbe| it.address == port.address || port.accepts_any_port;
                            matches!(&probe, Effect::Probe(it) if it.port == port.port && is_exact(it))
                        };
                        let ports = awaited.iter().rev().filter(|_| !one.is_ready());
                        let ports = ports.filter_map(|port| drain::startup_probe(&rev.spec, port, one, name));
                        self.port_probes.insert(name, ports.filter(|port| !is_covered(port)).collect());
                        out.act(probe);
                        self.probes.insert(name, id.clone());
                    }
                }
                None => {
                    if let (Some(asked), Some(assignment), Some(choice)) = (&asked, assignments.get(&index), &choice) {
                        let overlaps = outgoing.contains_key(&index);
                        self.refresh(asked, &choice.version, &id, one, overlaps, *assignment, around, rng, out);
                    }
                }
            }
            if is_gone {
                let update = |target| Some((index, Update { target, ran_before: one.replaced_by(target)? }));
                interrupted.extend(target.and_then(update));
                here.remove(&index);
            }
        }
        let may_return = |it: &Assignment| it.node.is_none_or(|node| node == around.me);
        interrupted.retain(|index, _| around.assignments.iter().any(|it| it.index == *index && may_return(it)));
        self.interrupted.set(name, interrupted, out);
        self.settle_outgoing(name, &mut outgoing, &here, around, rng, out);
        for one in here.values_mut().chain(outgoing.values_mut()) {
            if let Some((run, pid)) = one.ask_if_alive(around.now.mono) {
                out.act(Effect::CheckAlive { run, pid });
            }
        }
        let is_inspected = service.is_some_and(|service| service.current.is_inspected());
        let runs = here.values().chain(outgoing.values()).filter(|_| is_inspected);
        self.inspections.settle(name, runs, around.now.mono, out);
        self.leaving.retain(|(id, _), leaving| id.service != *name || leaving.until > around.now.mono);
        for (table, settled) in [(&mut self.here, here), (&mut self.outgoing, outgoing)] {
            if !settled.is_empty() {
                table.insert(name.clone(), settled);
            }
        }
    }

    /// Whether an instance that is being replaced keeps running: while it is needed, and briefly longer if clients know
    /// its ports.
    fn continues(&mut self, id: &InstanceId, one: &Supervisor, is_needed: bool, now: Mono) -> bool {
        let key = (id.clone(), one.run());
        if is_needed && !one.ports().is_empty() {
            let leaving = Leaving { until: now + KNOWN_FOR, is_unreported: false };
            self.leaving.insert(key.clone(), leaving);
        }
        let leaving = self.leaving.get_mut(&key).filter(|leaving| leaving.until > now);
        is_needed
            || leaving.is_some_and(|leaving| {
                // The grace period starts when the instance is no longer needed.
                if !std::mem::replace(&mut leaving.is_unreported, true) {
                    leaving.until = now + KNOWN_FOR;
                }
                true
            })
    }

    /// Whether an instance of a service is running only for clients that still have its address.
    pub(crate) fn is_leaving(&self, name: &ServiceName) -> bool {
        self.leaving.keys().any(|(id, _)| id.service == *name)
    }

    /// Stops outgoing instances whose successors are ready or no longer desired.
    fn settle_outgoing(
        &mut self,
        name: &ServiceName,
        outgoing: &mut BTreeMap<u32, Supervisor>,
        here: &BTreeMap<u32, Supervisor>,
        around: &SettleContext<'_>,
        rng: &mut ChaCha8Rng,
        out: &mut Out,
    ) {
        outgoing.retain(|index, one| {
            let successor = here.get(index);
            let is_needed = successor.is_some_and(|successor| !successor.is_ready());
            let id = InstanceId { service: name.clone(), index: *index };
            let continues = successor.is_some() && self.continues(&id, one, is_needed, around.now.mono);
            let desired = continues.then(|| as_it_is(one));
            match around.drain.settle(&id, one, around.now, desired.as_ref(), rng) {
                Some(Act::Signal(run, signal, why)) => out.act(Effect::Signal { run, signal, why }),
                Some(Act::Kill(run)) => out.act(Effect::Kill { run }),
                Some(Act::Launch(_) | Act::Probe(_)) | None => {}
            }
            if one.is_idle() {
                one.run().map(|run| self.runs.remove(&run));
            }
            !one.is_idle()
        });
    }

    /// Delivers changed files and secrets to a running instance, if its `onChange` asks for that. If the current
    /// revision cannot start, the instance may be of an earlier revision.
    #[expect(clippy::too_many_arguments, reason = "all that is known, to one decision")]
    fn refresh(
        &mut self,
        asked: &Asked<'_>,
        version: &Version<'_>,
        id: &InstanceId,
        one: &Supervisor,
        overlaps: bool,
        assignment: usize,
        around: &SettleContext<'_>,
        rng: &mut ChaCha8Rng,
        out: &mut Out,
    ) {
        let signal = match version.rev.spec.on_change {
            OnChange::Signal(signal) => signal,
            // No signal: the `reload` command runs instead.
            OnChange::Reload => 0,
            OnChange::Ignore | OnChange::Restart => return,
        };
        let Some(run) = one.run() else { return };
        // An instance that is still starting may not handle the signal yet.
        let is_of_it = one.target().launch_hash == version.rev.launch_hash && one.is_ready();
        let Some(program) = version.program.filter(|_| is_of_it && version.executable) else { return };
        let name = RunId(rng.random());
        let start = Start { secrets: (around.secrets)(version.rev), ..version.start(id, name, program, None) };
        let reloads = asked.current.rev.revision.reloads;
        let plan = start.refresh(around.config, Refresh { run, signal, pid: None });
        let plan = LaunchPlan { reloads, slot: one.slot(), overlaps, ..plan };
        let Some(given) = refreshes::given(&plan) else { return };
        let launch_hash = version.rev.launch_hash;
        if !self.refreshes.is_due(around.now.mono, &run, given)
            || !turns::has_turn(asked.service, assignment, (launch_hash, given), around)
        {
            return;
        }
        let command = &version.rev.spec.reload;
        let plan = match self.refreshes.is_placed(&run, given) {
            true => {
                let within_ms = u64::try_from(RELOADS_WITHIN.as_millis()).unwrap_or(u64::MAX);
                let probe = plan::Probe {
                    run,
                    command: command.clone(),
                    within_ms,
                    pid: None,
                    silent_max_ms: None,
                    is_logged: true,
                    is_handed: false,
                };
                start.probe(around.config, probe, one.ports().to_vec())
            }
            false => plan,
        };
        let is_last = command.is_empty() || plan.probe().is_some();
        self.refreshes.begin(name, id.service.clone(), run, given, is_last);
        out.act(Effect::Check(Box::new(plan)));
    }

    /// Chooses the revision that an instance should run. That is the current revision, unless it would replace a
    /// running or previously healthy instance with one that cannot start. In that case the old revision keeps running,
    /// or is restarted, until the current one is available and has passed its check. A running instance is replaced
    /// only if it `has_turn`.
    #[expect(clippy::too_many_arguments, reason = "all that is known, to one decision")]
    fn choose<'a>(
        &mut self,
        asked: &Asked<'a>,
        id: &InstanceId,
        one: &Supervisor,
        has_turn: bool,
        around: &SettleContext<'_>,
        rng: &mut ChaCha8Rng,
        out: &mut Out,
    ) -> Choice<'a> {
        let unrenamed =
            around.unrenamed.contains(&id.index).then(|| Version { executable: false, ..asked.current.clone() });
        let current = unrenamed.as_ref().unwrap_or(&asked.current);
        let (service, index, hash) = (&id.service, id.index, current.rev.launch_hash);
        let take_current = || Choice { version: current.clone(), desired: current.desired() };
        let runs = !one.is_idle();
        let before = asked.satisfied_by(one.target().launch_hash);
        let is_worth_keeping = runs || before.is_some() && one.was_ready();
        if one.target().launch_hash == hash || !is_worth_keeping {
            self.successors.forget(service, index);
            return take_current();
        }
        let keep = || match before {
            Some(rev) => {
                let version = Version::of(rev, service, around);
                let desired = Desired { target: one.target(), may_replace: false, ..version.desired() };
                Choice { version, desired }
            }
            None => Choice { version: current.clone(), desired: as_it_is(one) },
        };
        let hold = |successors: &mut Successors, cannot_start, reason| {
            let (revision, launch_hash) = (current.rev.revision.number, Some(hash));
            let pending = PendingRevision { revision, cannot_start, reason, is_starting: false, launch_hash };
            successors.hold(service, index, hash, Some(pending));
        };
        if !asked.current.executable {
            hold(&mut self.successors, current.program.is_none() || around.has_failed, current.trouble.clone());
            return keep();
        }
        if runs && !has_turn {
            self.successors.forget(service, index);
            return keep();
        }
        let ask = || {
            let run = RunId(rng.random());
            let program = current.program.expect("it is executable");
            out.act(Effect::Check(Box::new(current.start(id, run, program, None).check(around.config, None))));
            run
        };
        match self.successors.verdict(around.now.mono, (service, index), hash, ask) {
            SuccessorState::CanStart => {
                self.successors.hold(service, index, hash, None);
                take_current()
            }
            SuccessorState::Cannot(reason) => {
                hold(&mut self.successors, true, Some(reason));
                keep()
            }
            SuccessorState::Unknown => {
                self.successors.hold(service, index, hash, None);
                let kept = keep();
                // A stopped instance waits for the check, which takes milliseconds.
                let desired = Desired { executable: runs && kept.desired.executable, ..kept.desired };
                Choice { desired, ..kept }
            }
        }
    }

    /// The first local instance of the service's current revision that did not become ready in time.
    pub(crate) fn late(&self, service: &Service) -> Option<Late> {
        let here = self.here.get(&service.name)?.iter();
        let mut here = here.filter(|(_, one)| one.target().launch_hash == service.current.launch_hash);
        here.find_map(|(index, one)| {
            one.is_late().map(|(why, ran_before)| Late {
                index: *index,
                run: one.run(),
                target: one.target(),
                why,
                ran_before,
            })
        })
    }

    /// Sets whether a service keeps its listening sockets on this node, even while none of its instances is running.
    pub(crate) fn listens(&mut self, service: &ServiceName, listens: bool) {
        match listens {
            true if !self.listening.contains(service) => drop(self.listening.insert(service.clone())),
            true => {}
            false => drop(self.listening.remove(service)),
        }
    }

    /// Tells the keeper which sockets to keep open, if that has changed.
    pub(crate) fn tell_listening(&mut self, out: &mut Out) {
        if self.known && self.told.as_ref() != Some(&self.listening) {
            self.told = Some(self.listening.clone());
            out.act(Effect::KeepSockets { services: self.listening.iter().cloned().collect() });
        }
    }

    /// This node's report on its instances of a service, or `None` if it has none. If two instances share an index,
    /// reports the one that is serving. `is_undone` says whether a rollback follows for an instance that is late.
    pub(crate) fn report(&self, name: &ServiceName, is_undone: bool) -> Option<Report> {
        let here = self.here.get(name)?;
        let outgoing = |index: &u32| self.outgoing.get(name)?.get(index);
        let report = |(index, one): (&u32, &Supervisor)| {
            if let Some(outgoing) = outgoing(index).filter(|outgoing| outgoing.is_ready() && !one.is_ready()) {
                let (revision, launch_hash) = (one.target().revision, Some(one.target().launch_hash));
                let reason = one.wrong().map(str::to_owned);
                let cannot_start = one.is_given_up() || (!is_undone && one.is_late().is_some());
                let is_starting = !one.has_error();
                let pending = Some(PendingRevision { revision, cannot_start, reason, is_starting, launch_hash });
                return InstanceReport {
                    pending,
                    retiring: one.stopping(),
                    collision: self.inspections.found(name, outgoing).cloned(),
                    ..outgoing.report(*index)
                };
            }
            let report = one.report(*index);
            let run = one.run().filter(|_| one.is_running());
            let error = run.and_then(|run| self.refreshes.error(&run));
            let id = InstanceId { service: name.clone(), index: *index };
            let is_reported = !self.leaving.get(&(id, one.run())).is_some_and(|leaving| leaving.is_unreported);
            InstanceReport {
                ready: report.ready && is_reported,
                pending: self.successors.pending(name, *index),
                retiring: outgoing(index).and_then(Supervisor::stopping),
                collision: self.inspections.found(name, one).cloned(),
                given: run.and_then(|run| self.refreshes.of(&run)),
                error: error
                    .map(|error| Reason::RefreshFailed { cause: error.to_string() }.to_string())
                    .or(report.error),
                ..report
            }
        };
        Some(Report { instances: here.iter().map(report).collect() })
    }

    /// Records the result of an inspection. Returns the service if the result is new.
    pub(crate) fn inspected(&mut self, run: RunId, found: Option<Collision>) -> Option<ServiceName> {
        let name = &self.runs.get(&run)?.service;
        self.inspections.record(name, run, found).then(|| name.clone())
    }

    /// What a run with another launch hash occupies, unless its replacement has already started.
    fn collision(&self, name: &ServiceName, current: BlobHash) -> Option<&Collision> {
        let mut outdated = self.here.get(name)?.values().filter(|one| one.target().launch_hash != current);
        outdated.find_map(|one| self.inspections.found(name, one))
    }

    /// The launch hashes of all runs of a service, including those that are being replaced.
    pub(crate) fn launch_hashes<'a>(&'a self, name: &'a ServiceName) -> impl Iterator<Item = BlobHash> {
        self.all_of(name).map(|(_, one)| one.target().launch_hash)
    }

    /// When a service's instances next need attention without any input.
    pub(crate) fn next_deadline(&self, name: &ServiceName) -> Option<Mono> {
        let here = || self.all_of(name).map(|(_, one)| one);
        let leaving = self.leaving.iter().filter(|((id, _), leaving)| id.service == *name && leaving.is_unreported);
        let leaving = leaving.map(|(_, leaving)| leaving.until);
        let refreshes = here().filter_map(|one| self.refreshes.next_deadline(&one.run()?));
        here()
            .filter_map(Supervisor::next_deadline)
            .chain(refreshes)
            .chain(leaving)
            .chain(self.successors.next_deadline(name))
            .chain(self.inspections.next_deadline(name))
            .min()
    }
}

/// Whether a stored report already accounts for the exit of a run that the keeper still holds.
///
/// A crash can lose any number of acknowledgements, and the report may already name a later run. The runs of an
/// instance exit in order, so the report covers its own exit and all earlier exits.
fn is_exit_counted(report: &InstanceReport, kept: &Kept) -> bool {
    let (Some(reported), Some(ended)) = (report.exit, kept.ended) else { return false };
    reported == ended || report.run != Some(kept.plan.run) && ended.at <= reported.at
}

/// The desired state that leaves a running instance alone and never restarts it.
fn as_it_is(one: &Supervisor) -> Desired {
    Desired {
        target: one.target(),
        executable: false,
        may_replace: false,
        restart: Restart::Never,
        restarts_max: None,
        health: None,
        is_startup_check: false,
        is_patient: false,
        spares_unhealthy: false,
        slow_after: None,
        watchdog_seconds: 0,
        ready_after: READY_AFTER,
        proven_after: READY_AFTER,
        up_within: None,
    }
}

/// The newest revision of a service with this launch hash.
fn satisfied_by(service: &Service, launch_hash: BlobHash) -> Option<&Rev> {
    let all = std::iter::once(&service.current).chain(&service.history);
    all.into_iter().find(|rev| rev.launch_hash == launch_hash)
}

fn by_index(report: Option<&Report>) -> BTreeMap<u32, &InstanceReport> {
    report.into_iter().flat_map(|report| &report.instances).map(|one| (one.index, one)).collect()
}

/// An instance that did not become ready in time.
pub(crate) struct Late {
    pub(crate) index: u32,
    /// The current or last run.
    pub(crate) run: Option<RunId>,
    pub(crate) target: Target,
    pub(crate) why: String,
    /// The instance that it replaced.
    pub(crate) ran_before: Option<Predecessor>,
}

/// The services that an event affects.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Concerns {
    All,
    One(ServiceName),
    /// The service needs settling only at the given time.
    Later(ServiceName, Mono),
    Nobody,
}
