//! Runs that are prepared ahead of their claim. Shell.
//!
//! ```text
//! queued --forked--> parked --a launch with the same plan--> (in the table) --fails before the exec--> ordinary start
//!                       \--discarded, expired or exited--> discarded --reaped--> (gone)
//! ```
//!
//! A prepared run is not in the table, is never reported and writes nothing to its log. Whatever goes wrong with it,
//! the launch falls back to an ordinary start, which reports the error.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use nix::unistd::Pid;

use narun_core::ids::{InstanceId, RunId};
use narun_core::plan::LaunchPlan;
use narun_core::prepared::PREPARED_MAX;
use narun_core::shell_error::ShellError;
use narun_core::temporary;
use narun_core::time::Mono;

use super::{Keeper, TREE_RECHECK, boot_clock};
use crate::keeper::instance::Instance;
use crate::keeper::redaction::Redaction;
use crate::keeper::spawn::Exec;
use crate::sandbox::mount_watch::MountWatch;

/// Twice the file descriptors of a run, so that preparations stop at half of the keeper's limit and never cause a
/// launch to fail.
const DESCRIPTORS_PER_RUN: u64 = 10;

/// A burst of releases is over after this pause.
const BURST_PAUSE: Duration = Duration::from_millis(20);

/// The longest time for which a burst delays the exits of other runs.
const BURST_MAX: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(super) struct Prepared {
    /// Plans that are not forked yet, with their deadlines.
    queued: BTreeMap<InstanceId, (LaunchPlan, Mono)>,
    parked: BTreeMap<InstanceId, Parked>,
    /// The deadlines of the parked runs.
    deadlines: BTreeSet<(Mono, InstanceId)>,
    /// Killed runs whose processes have not exited.
    discarded: Vec<Instance>,
    /// The plans of released runs, until they have executed their program or were asked to stop.
    released: BTreeMap<RunId, LaunchPlan>,
    /// Opened before the first run is parked.
    mounts: Option<MountWatch>,
    /// The first and the last release of the latest burst.
    burst: Option<(Instant, Instant)>,
}

struct Parked {
    /// Unlike the plan in `instance`, this one has the values of the secrets.
    plan: LaunchPlan,
    instance: Instance,
    until: Mono,
}

impl Prepared {
    /// The runs that have processes but are not in the table.
    pub(super) fn instances(&self) -> impl Iterator<Item = &Instance> + Clone {
        self.parked.values().map(|parked| &parked.instance).chain(&self.discarded)
    }

    /// Whether an instance has a process that waits for its launch.
    pub(super) fn is_parked(&self, instance: &InstanceId) -> bool {
        self.parked.contains_key(instance)
    }

    /// Until when exited children are left alone, if more releases are likely. Removing the cgroups of a run costs as
    /// much as a release, so the first runs of a crowded slot would delay the last ones.
    pub(super) fn busy_until(&self) -> Option<Instant> {
        let (first, last) = self.burst.filter(|_| !self.parked.is_empty())?;
        Some((last + BURST_PAUSE).min(first + BURST_MAX)).filter(|until| Instant::now() < *until)
    }

    fn note_release(&mut self) {
        let now = Instant::now();
        let first = self.burst.filter(|(_, last)| now < *last + BURST_PAUSE).map_or(now, |(first, _)| first);
        self.burst = Some((first, now));
    }

    pub(super) fn has_parked(&self) -> bool {
        !self.parked.is_empty()
    }

    /// Takes the plan with which a released run would be started again.
    pub(super) fn take_fallback(&mut self, run: &RunId) -> Option<LaunchPlan> {
        self.released.remove(run)
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let now = Instant::now();
        let queued = (!self.queued.is_empty()).then_some(now);
        let expiry = self.deadlines.first().map(|(until, _)| now + until.since(boot_clock()));
        let recheck = (!self.discarded.is_empty()).then(|| now + TREE_RECHECK);
        [queued, expiry, recheck].into_iter().flatten().min()
    }

    fn take(&mut self, instance: &InstanceId) -> Option<Parked> {
        self.queued.remove(instance);
        let parked = self.parked.remove(instance)?;
        self.deadlines.remove(&(parked.until, instance.clone()));
        Some(parked)
    }
}

impl Keeper {
    /// Queues the preparation of a run, in place of any other of its instance.
    pub(super) fn prepare(&mut self, plan: LaunchPlan, until: Mono) {
        self.discard(&plan.instance);
        if plan.can_be_prepared() && self.prepared.queued.len() + self.prepared.parked.len() < PREPARED_MAX {
            self.prepared.queued.insert(plan.instance.clone(), (plan, until));
        }
    }

    pub(super) fn discard(&mut self, instance: &InstanceId) {
        if let Some(parked) = self.prepared.take(instance) {
            self.kill_parked(parked.instance);
        }
    }

    pub(super) fn discard_all(&mut self) {
        self.prepared.queued.clear();
        self.discard_parked();
    }

    fn discard_parked(&mut self) {
        while let Some(instance) = self.prepared.parked.keys().next().cloned() {
            self.discard(&instance);
        }
    }

    /// A parked process has a copy of the host's mounts. A later mount is missing there, or escapes the sandbox's
    /// rules.
    fn discard_if_mounts_changed(&mut self) {
        if self.prepared.mounts.as_ref().is_some_and(MountWatch::has_changed) {
            self.discard_parked();
        }
    }

    /// Discards expired runs, and forks one queued run. The next one waits a round, so that launches come first.
    pub(super) fn advance_prepared(&mut self) {
        if self.prepared.next_deadline().is_none() {
            return;
        }
        let now = boot_clock();
        while let Some((_, instance)) = self.prepared.deadlines.first().filter(|(until, _)| *until <= now).cloned() {
            self.discard(&instance);
        }
        self.prepared.discarded.retain_mut(|instance| !instance.is_ending() || instance.finish().is_none());
        if let Some((instance, (plan, until))) = self.prepared.queued.pop_first()
            && now < until
            && let Err(error) = self.park(plan, until)
        {
            tracing::debug!(%instance, %error, "cannot prepare a run");
        }
    }

    fn park(&mut self, plan: LaunchPlan, until: Mono) -> Result<(), ShellError> {
        let runs = self.instances.len() + self.prepared.parked.len() + self.prepared.discarded.len();
        if self.ending_by.is_some() || runs as u64 >= self.setup.context.open_files.1 / DESCRIPTORS_PER_RUN {
            return Err(temporary!("the keeper is shutting down or short of file descriptors"));
        }
        let is_in_use = |one: &Instance| one.is_alive() && one.plan().instance == plan.instance;
        if self.foreign.has(&plan.instance) || self.instances.values().any(is_in_use) {
            return Err(temporary!("another run uses the working directory"));
        }
        if self.prepared.mounts.is_none() {
            self.prepared.mounts = Some(MountWatch::open().map_err(ShellError::temporary)?);
        }
        self.discard_if_mounts_changed();
        self.open_log(&plan.instance, &plan.log_dir).map_err(ShellError::temporary)?;
        self.next_number += 1;
        let (redaction, context) = (Redaction::of(&plan, None), &mut self.setup.context);
        match Instance::start(plan.clone(), Exec::Parked, redaction, self.next_number, &[], None, context) {
            Ok(instance) => {
                self.prepared.deadlines.insert((until, plan.instance.clone()));
                self.prepared.parked.insert(plan.instance.clone(), Parked { plan, instance, until });
                Ok(())
            }
            Err(error) => {
                self.close_log(&plan.log_dir);
                Err(ShellError::temporary(error))
            }
        }
    }

    /// Lets the process that was prepared for this plan execute the program. Returns false if there is none. The
    /// instance has no prepared run afterwards.
    pub(super) fn release(&mut self, plan: &LaunchPlan) -> bool {
        if self.prepared.is_parked(&plan.instance) {
            self.discard_if_mounts_changed();
        }
        let Some(Parked { plan: prepared, mut instance, .. }) = self.prepared.take(&plan.instance) else {
            return false;
        };
        if !plan.is_prepared_by(&prepared) || !instance.release(plan) {
            self.kill_parked(instance);
            return false;
        }
        self.prepared.note_release();
        self.prepared.released.insert(plan.run, plan.clone());
        self.add(instance);
        true
    }

    /// Handles the exit of a child that is not in the table.
    pub(super) fn reaped_prepared(&mut self, child: Pid, status: i32) {
        let parked = self.prepared.parked.values().find(|parked| parked.instance.child() == child);
        if let Some(instance) = parked.map(|parked| parked.plan.instance.clone())
            && let Some(Parked { plan, instance, .. }) = self.prepared.take(&instance)
        {
            tracing::debug!(instance = %plan.instance, "a prepared run has exited");
            self.close_log(&plan.log_dir);
            self.prepared.discarded.push(instance);
        }
        // The PID of a reaped child may have been reused.
        if let Some(instance) = self.prepared.discarded.iter_mut().find(|one| one.child() == child && !one.is_ending())
        {
            instance.reaped(status);
        }
    }

    fn kill_parked(&mut self, mut instance: Instance) {
        instance.kill_tree();
        self.close_log(&instance.plan().log_dir);
        self.prepared.discarded.push(instance);
    }
}
