//! Leases, and the creation and removal of cron jobs. Pure.

use std::sync::Arc;
use std::time::Duration;

use narun_core::ids::{ServiceName, WorkflowName};

use super::index::Facets;
use super::state::CronJob;
use super::{Entry, Machine};
use crate::command::{CommandError, CronKey, LeaseKey, Reply, SessionId};
use crate::run::RunStatus;
use crate::time::{LedgerTime, Slot};

/// How long a cron job's cursor is kept after its spec is deleted. If the spec is deployed again within that time, no
/// slot is claimed twice, even if a clock is off by hours.
pub const FORGET_AFTER: Duration = Duration::from_secs(24 * 3_600);

/// Maximum number of cron jobs: ten times what narun is designed for. Only the leader creates them.
const CRON_JOBS_MAX: usize = 1_000_000;

impl Machine {
    /// Grants a lease to a session, or revokes it.
    pub(super) fn grant(
        &mut self,
        entry: Entry,
        lease: &LeaseKey,
        to: Option<SessionId>,
        begin: Slot,
    ) -> Result<Reply, CommandError> {
        match (lease, to) {
            (LeaseKey::Cron(key), Some(to)) => self.grant_cron_job(entry, key, to, begin),
            (LeaseKey::Cron(key), None) => {
                if self.cron_job(key)?.holder.is_some() {
                    self.change(entry, key, |cron_job| cron_job.holder = None);
                }
                Ok(Reply::Done)
            }
            (LeaseKey::Singleton(name), to) => self.grant_singleton(entry, name, to),
        }
    }

    fn grant_cron_job(
        &mut self,
        entry: Entry,
        key: &CronKey,
        to: SessionId,
        begin: Slot,
    ) -> Result<Reply, CommandError> {
        let node = self.node_of(to)?;
        if key.node.is_some_and(|own| own != node) {
            return Err(CommandError::Malformed);
        }
        self.create_if_missing(entry, key, begin)?;
        let cron_job = self.cron_job(key)?;
        if cron_job.holder != Some(to) || cron_job.retired.is_some() {
            self.change(entry, key, |cron_job| cron_job.pass_to(to, begin));
        }
        Ok(Reply::Done)
    }

    /// A new cron job's first slot is the one after `begin`.
    pub(super) fn create_if_missing(&mut self, entry: Entry, key: &CronKey, begin: Slot) -> Result<(), CommandError> {
        if self.state.cron_jobs.contains_key(key) {
            return Ok(());
        }
        if self.state.cron_jobs.len() >= CRON_JOBS_MAX {
            return Err(CommandError::Full);
        }
        let mut cron_job = CronJob::new(begin.max(self.state.floor));
        if key.is_workflow {
            self.take_over_slots(entry, &WorkflowName::from_service_name(&key.name), &mut cron_job);
        }
        self.state.cron_jobs.insert(key.clone(), Arc::new(cron_job));
        Ok(())
    }

    /// A singleton's lease is granted only while it is free: two holders would mean two instances.
    fn grant_singleton(
        &mut self,
        entry: Entry,
        name: &ServiceName,
        to: Option<SessionId>,
    ) -> Result<Reply, CommandError> {
        let holder = self.state.singletons.get(name).copied();
        let Some(to) = to else { return if holder.is_some() { Err(CommandError::Held) } else { Ok(Reply::Done) } };
        let node = self.node_of(to)?;
        match holder {
            Some(holder) if holder == to => Ok(Reply::Done),
            Some(_) => Err(CommandError::Held),
            None => {
                self.state.singletons.insert(name.clone(), to);
                self.index.give(entry.index, to, Some(node), name);
                Ok(Reply::Done)
            }
        }
    }

    /// Releases a lease at its holder's request.
    pub(super) fn release(
        &mut self,
        entry: Entry,
        lease: &LeaseKey,
        session: SessionId,
    ) -> Result<Reply, CommandError> {
        self.node_of(session)?;
        if self.holder(lease) != Some(session) {
            return Err(CommandError::NotHolder);
        }
        match lease {
            LeaseKey::Cron(key) => {
                self.change(entry, key, |cron_job| cron_job.holder = None);
            }
            LeaseKey::Singleton(name) => self.take_singleton(entry, name),
        }
        Ok(Reply::Done)
    }

    pub(super) fn take_singleton(&mut self, entry: Entry, name: &ServiceName) {
        if let Some(session) = self.state.singletons.remove(name) {
            let node = self.node_of(session).ok();
            self.index.take(entry.index, session, node, name);
        }
    }

    /// Records that the spec of a cron job was deleted.
    pub(super) fn retire(&mut self, entry: Entry, key: &CronKey) -> Result<Reply, CommandError> {
        if self.cron_job(key)?.retired.is_none() {
            self.change(entry, key, |cron_job| cron_job.retire(entry));
        }
        Ok(Reply::Done)
    }

    /// Removes a cron job.
    pub(super) fn forget(&mut self, entry: Entry, key: &CronKey) -> Result<Reply, CommandError> {
        if !self.cron_job(key)?.is_forgettable(entry.time) {
            return Err(CommandError::Kept);
        }
        if let Some(cron_job) = self.state.cron_jobs.remove(key) {
            let before = Facets::of(&cron_job, |session| self.node_of(session).ok());
            self.index.change(entry.index, key, &before, &Facets::default());
        }
        Ok(Reply::Done)
    }
}

impl CronJob {
    /// A deleted spec has no slots, so if the spec was deleted, the cursor advances to `begin`. A timeline has a period
    /// for that time instead.
    fn pass_to(&mut self, session: SessionId, begin: Slot) {
        (self.holder, self.is_unassigned) = (Some(session), false);
        if self.retired.take().is_some() && self.timeline.is_none() && !bug!(BegunBeforeDeploy) {
            self.cursor = self.cursor.max(begin);
        }
        if bug!(CursorLostWithLease) {
            self.cursor = begin;
        }
    }

    /// Stops deciding slots and retrying runs, and drops pending requests. Running attempts continue until their nodes
    /// stop them.
    fn retire(&mut self, entry: Entry) {
        self.holder = None;
        self.retired = Some(entry.time);
        self.asked.clear();
        self.give_up_waiting(entry, RunStatus::Aborted);
    }

    /// Whether the cron job and its cursor can be removed.
    pub(super) fn is_forgettable(&self, time: LedgerTime) -> bool {
        self.open.is_empty() && self.retired.is_some_and(|since| since + FORGET_AFTER <= time)
    }
}
