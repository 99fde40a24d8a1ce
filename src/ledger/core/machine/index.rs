//! Indexes derived from the state, so that no command or query scans all cron jobs. Pure.
//!
//! The index is not stored; it is rebuilt from a snapshot. Every change to a cron job goes through [`Index::change`],
//! which compares the cron job before and after.

use std::collections::{BTreeMap, BTreeSet};

use narun_core::ids::{NodeKey, RunId, ServiceName};

use super::job_index::{JobIndex, take};
use super::state::{CronJob, State};
use super::watch::Watch;
use super::workflow_index::WorkflowRunIndex;
use crate::command::{CronKey, LeaseKey, SessionId};
use crate::time::LedgerTime;

#[derive(Clone, PartialEq, Debug, Default)]
pub(super) struct Index {
    /// The open session of each node.
    pub(super) sessions: BTreeMap<NodeKey, SessionId>,
    /// The leases of each session.
    pub(super) leases: BTreeMap<SessionId, BTreeSet<LeaseKey>>,
    /// The cron jobs with an open run on each node.
    pub(super) runs: BTreeMap<NodeKey, BTreeSet<CronKey>>,
    /// Runs whose node has no session, and since when.
    pub(super) orphans: BTreeSet<(LedgerTime, CronKey, RunId)>,
    /// Cron jobs whose spec was deleted, and when.
    pub(super) retired: BTreeSet<(LedgerTime, CronKey)>,
    /// The changes for each node.
    pub(super) watches: BTreeMap<NodeKey, Watch<LeaseKey>>,
    /// The log index of the last change to any session, and to any lease.
    pub(super) sessions_changed: u64,
    pub(super) leases_changed: u64,
    pub(super) jobs: JobIndex,
    pub(super) workflow_runs: WorkflowRunIndex,
}

/// The parts of a cron job that the index depends on.
#[derive(Default, PartialEq)]
pub(super) struct Facets {
    holder: Option<(SessionId, Option<NodeKey>)>,
    nodes: BTreeSet<NodeKey>,
    orphans: BTreeSet<(LedgerTime, RunId)>,
    retired: Option<LedgerTime>,
}

impl Facets {
    /// `node_of` returns the node of an open session.
    pub(super) fn of(cron_job: &CronJob, node_of: impl Fn(SessionId) -> Option<NodeKey>) -> Self {
        Self {
            holder: cron_job.holder.map(|session| (session, node_of(session))),
            nodes: cron_job.open.iter().filter_map(|run| run.node).collect(),
            orphans: cron_job.open.iter().filter_map(|run| Some((run.orphaned?, run.id))).collect(),
            retired: cron_job.retired,
        }
    }

    /// The nodes that receive updates: the lease holder and the nodes with an open run.
    fn concerned(&self) -> BTreeSet<NodeKey> {
        let holder = self.holder.and_then(|(_, node)| node);
        self.nodes.iter().copied().chain(holder).collect()
    }
}

impl Index {
    pub(super) fn build(state: &State) -> Self {
        let mut index = Self { sessions_changed: state.applied, leases_changed: state.applied, ..Self::default() };
        for (id, session) in &state.sessions {
            index.sessions.insert(session.node, *id);
        }
        let node_of = |session: SessionId| state.sessions.get(&session).map(|session| session.node);
        for (key, cron_job) in &state.cron_jobs {
            index.change(state.applied, key, &Facets::default(), &Facets::of(cron_job, node_of));
        }
        for (name, session) in &state.singletons {
            index.give(state.applied, *session, node_of(*session), name);
        }
        for watch in index.watches.values_mut() {
            watch.forget_before(state.applied);
        }
        for job in state.jobs.all.values() {
            index.jobs.add(state.applied, job);
            index.jobs.tell(state.applied, &job.run.id, [None, job.node()], None);
        }
        for watch in index.jobs.watches.values_mut() {
            watch.forget_before(state.applied);
        }
        state.workflow_runs.all.values().for_each(|workflow_run| index.workflow_runs.add(workflow_run));
        index.jobs.blob_changes.forget_before(state.applied);
        index.workflow_runs.archive_changes.forget_before(state.applied);
        index
    }

    /// Records that a cron job changed at log index `at`. An empty [`Facets`] represents a cron job that does not
    /// exist.
    pub(super) fn change(&mut self, at: u64, key: &CronKey, before: &Facets, after: &Facets) {
        if before.holder != after.holder {
            let lease = LeaseKey::Cron(key.clone());
            if let Some((session, _)) = before.holder {
                take(&mut self.leases, &session, &lease);
            }
            if let Some((session, _)) = after.holder {
                self.leases.entry(session).or_default().insert(lease);
            }
            self.leases_changed = at;
        }
        for node in before.nodes.difference(&after.nodes) {
            take(&mut self.runs, node, key);
        }
        for node in after.nodes.difference(&before.nodes) {
            self.runs.entry(*node).or_default().insert(key.clone());
        }
        for (since, run) in before.orphans.difference(&after.orphans) {
            self.orphans.remove(&(*since, key.clone(), *run));
        }
        for (since, run) in after.orphans.difference(&before.orphans) {
            self.orphans.insert((*since, key.clone(), *run));
        }
        if before.retired != after.retired {
            before.retired.map(|since| self.retired.remove(&(since, key.clone())));
            after.retired.map(|since| self.retired.insert((since, key.clone())));
        }
        let (was, is) = (before.concerned(), after.concerned());
        for node in was.union(&is) {
            self.note(at, *node, &LeaseKey::Cron(key.clone()), is.contains(node));
        }
    }

    /// Records that a singleton's lease was granted to a session.
    pub(super) fn give(&mut self, at: u64, session: SessionId, node: Option<NodeKey>, name: &ServiceName) {
        let lease = LeaseKey::Singleton(name.clone());
        if let Some(node) = node {
            self.note(at, node, &lease, true);
        }
        self.leases.entry(session).or_default().insert(lease);
        self.leases_changed = at;
    }

    /// Records that a singleton's lease was taken from a session.
    pub(super) fn take(&mut self, at: u64, session: SessionId, node: Option<NodeKey>, name: &ServiceName) {
        let lease = LeaseKey::Singleton(name.clone());
        if let Some(node) = node {
            self.note(at, node, &lease, false);
        }
        take(&mut self.leases, &session, &lease);
        self.leases_changed = at;
    }

    /// Records that a session was opened.
    pub(super) fn open(&mut self, at: u64, node: NodeKey, session: SessionId) {
        self.sessions.insert(node, session);
        self.sessions_changed = at;
    }

    /// Records that a session has ended. Its leases must already have been taken.
    pub(super) fn close(&mut self, at: u64, node: &NodeKey) {
        self.sessions.remove(node);
        self.sessions_changed = at;
        self.drop_idle(node);
    }

    /// Records a change for a node. A new watch has a complete history, because there were no earlier changes.
    fn note(&mut self, at: u64, node: NodeKey, lease: &LeaseKey, is_concern: bool) {
        let watch = self.watches.entry(node).or_insert_with(|| Watch::since(at.saturating_sub(1)));
        watch.note(at, lease, is_concern);
        self.drop_idle(&node);
    }

    /// Drops the watch of a node that has no session, leases or runs, so that departed nodes cost nothing.
    fn drop_idle(&mut self, node: &NodeKey) {
        if self.sessions.contains_key(node) {
            return;
        }
        if self.watches.get(node).is_some_and(Watch::is_idle) {
            self.watches.remove(node);
        }
        self.jobs.drop_idle(node);
    }
}
