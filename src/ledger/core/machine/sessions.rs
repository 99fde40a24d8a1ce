//! Sessions, and what happens to the runs of a node that loses its session. Pure.

use std::time::Duration;

use narun_core::ids::{NodeKey, RunId};

use super::state::{CronJob, Session};
use super::{Entry, Machine};
use crate::command::{CommandError, LeaseKey, Reply, SessionId};
use crate::rules::Rules;
use crate::run::{OnNodeLoss, Run, RunStatus};

/// How long the ledger waits by default for an unreachable node to report on a run that it has started. A node process
/// restarts much faster. A service's instance is moved after the same time.
pub const ORPHAN_GRACE: Duration = Duration::from_secs(10);

/// Maximum reruns after node loss. Three nodes can fail by chance; if more do, the run may be the cause.
pub(super) const RERUNS_MAX: u32 = 3;

/// Maximum open sessions. There is one per node, so this is four times the largest cluster.
const SESSIONS_MAX: usize = 4_096;

impl Machine {
    /// Opens a session and adopts the node's attempts in one entry, so that none of them is retried in between.
    pub(super) fn open(
        &mut self,
        entry: Entry,
        node: NodeKey,
        boot_id: u64,
        attempts: &[RunId],
    ) -> Result<Reply, CommandError> {
        let id = self.open_session(entry, node, boot_id)?;
        if self.rules() >= Rules::V0_14 {
            self.adopt(entry, &node, attempts);
        }
        Ok(Reply::Opened(id))
    }

    fn open_session(&mut self, entry: Entry, node: NodeKey, boot_id: u64) -> Result<SessionId, CommandError> {
        if let Some(id) = self.session_of(&node) {
            if self.state.sessions.get(&id).is_some_and(|session| session.boot_id == boot_id) {
                return Ok(id);
            }
            self.close(entry, id)?;
        }
        if self.state.sessions.len() >= SESSIONS_MAX {
            return Err(CommandError::Full);
        }
        let id = SessionId(entry.index);
        self.state.sessions.insert(id, Session { node, boot_id });
        self.index.open(entry.index, node, id);
        for key in self.index.runs.get(&node).cloned().unwrap_or_default() {
            self.change(entry, &key, |cron_job| cron_job.take_back(&node));
        }
        self.jobs_orphaned(entry, &node, false);
        Ok(id)
    }

    /// Ends a session. Its leases become free, and the outcome of its node's runs is unknown.
    pub(super) fn close(&mut self, entry: Entry, id: SessionId) -> Result<Reply, CommandError> {
        let node = self.node_of(id)?;
        for lease in self.index.leases.get(&id).cloned().unwrap_or_default() {
            match lease {
                LeaseKey::Cron(key) => {
                    self.change(entry, &key, |cron_job| cron_job.holder = None);
                }
                LeaseKey::Singleton(name) => self.take_singleton(entry, &name),
            }
        }
        let rules = self.rules();
        for key in self.index.runs.get(&node).cloned().unwrap_or_default() {
            self.change(entry, &key, |cron_job| cron_job.lose_node(entry, &node, rules));
        }
        self.jobs_orphaned(entry, &node, true);
        if bug!(EndedSessionKept) {
            return Ok(Reply::Done);
        }
        self.state.sessions.remove(&id);
        self.index.close(entry.index, &node);
        Ok(Reply::Done)
    }

    /// Handles the runs whose nodes have had no session for the grace period as lost.
    pub(super) fn give_up_orphans(&mut self, entry: Entry) {
        let (grace, rules) = (self.grace(), self.rules());
        let is_due = |(since, ..): &&(_, _, _)| *since + grace <= entry.time && !bug!(OrphanKeptForEver);
        let due: Vec<_> = self.index.orphans.iter().take_while(is_due).cloned().collect();
        for (_, key, run) in due {
            self.change(entry, &key, |cron_job| cron_job.lose(entry, &run, rules));
        }
    }
}

impl CronJob {
    /// The node is back and will report on its runs itself.
    fn take_back(&mut self, node: &NodeKey) {
        for run in self.open.iter_mut().filter(|run| run.node.as_ref() == Some(node)) {
            run.orphaned = None;
        }
    }

    /// Handles the loss of a node's session. Runs that the node had not started are lost immediately. For runs that it
    /// had started, the ledger waits for its report. A run between two attempts may be retried by another node.
    fn lose_node(&mut self, entry: Entry, node: &NodeKey, rules: Rules) {
        let mut lost = Vec::new();
        for run in self.open.iter_mut().filter(|run| run.node.as_ref() == Some(node)) {
            if run.is_waiting() {
                run.node = None;
            } else if bug!(OrphanGivenAway) {
                (run.node, run.is_started, run.reruns) = (None, false, run.reruns + 1);
            } else if run.is_started {
                run.orphaned = Some(entry.time);
            } else {
                lost.push(run.id);
            }
        }
        for run in lost {
            self.lose(entry, &run, rules);
        }
    }

    /// Handles an attempt whose outcome is unknown, unless its node returns with it.
    fn lose(&mut self, entry: Entry, run: &RunId, rules: Rules) {
        let Some(at) = self.position(run) else { return };
        let before = self.open[at].clone();
        if self.is_to_rerun(&self.open[at]) {
            let run = &mut self.open[at];
            (run.node, run.is_started, run.orphaned) = (None, false, None);
            run.reruns += 1;
        } else {
            self.give_up(entry, at, RunStatus::Lost);
        }
        if rules >= Rules::V0_14 {
            self.remember_lost(before);
        }
    }

    /// Whether another node may rerun this run.
    fn is_to_rerun(&self, run: &Run) -> bool {
        run.on_node_loss == OnNodeLoss::Rerun && run.reruns < RERUNS_MAX && !run.is_replaced && self.retired.is_none()
    }
}
