//! When and where the cluster is backed up, and the problems of those backups. Pure.
//!
//! Of the members that are up, the one with the lowest key starts the scheduled runs. No lease is involved, so backups
//! continue while the ledger is unavailable. During a partition both sides may make a backup, which does no harm.

use std::time::Duration;

use rand::RngExt;

use narun_core::ids::{NodeKey, ServiceName};
use narun_core::refusal::{Refusal, RefusalCode};
use narun_core::time::Wall;
use narun_crdt::catalog::DocKey;
use narun_crdt::certificate::one_line;
use narun_crdt::snapshot::SnapshotId;
use narun_crdt::target::{Backup, History, Run, RunState};
use narun_spec::schedule::{Schedule, Zone};

use super::TargetView;
use crate::out::Out;
use crate::view::{Problem, ProblemCode};
use crate::{ClusterState, Engine};

/// How often a node looks whether the node of an open or due run has failed.
const LOOK_EVERY: Duration = Duration::from_secs(15);

/// The time from the start of a failed attempt to the next one. A short outage is over by then.
pub(super) const RETRY_AFTER: Duration = Duration::from_secs(600);

/// Maximum attempts for one slot. Each freezes every instance that has volumes.
const ATTEMPTS_MAX: u32 = 3;

/// How long after its slot a backup that has not started is overdue.
const OVERDUE_AFTER: Duration = Duration::from_secs(900);

impl TargetView {
    /// The time of the next scheduled attempt, which may have passed, and its number.
    pub fn next_attempt(&self, name: &ServiceName) -> Option<(Wall, u32)> {
        let (timing, last) = (self.target.schedule.as_ref()?, self.history.last.as_ref());
        let slots = Schedule::parse(&timing.expression, Zone::parse(&timing.timezone).ok()?, name.as_str()).ok()?;
        let slot = slots.next_after(last.map_or(timing.since, |run| run.started.max(timing.since)));
        let failed = last.filter(|run| matches!(run.state, RunState::Failed(_)) && run.attempt < ATTEMPTS_MAX);
        let retry = failed.map(|run| (run.started.plus(RETRY_AFTER), run.attempt + 1));
        slot.map(|slot| (slot, 1)).into_iter().chain(retry).min()
    }

    pub fn open_run(&self) -> Option<&Run> {
        self.history.last.as_ref().filter(|run| run.state.is_open())
    }
}

impl Engine {
    pub(crate) fn settle_cluster_backups(&mut self, out: &mut Out) {
        let now = self.cluster.now.wall;
        if self.targets.due.is_none_or(|due| due > now) {
            return;
        }
        let is_mine =
            self.cluster.caught_up && !self.cluster.is_ending && self.cluster.backup_node() == Some(self.cluster.me);
        for (name, known) in self.targets.view().iter().filter(|_| is_mine) {
            match (known.open_run(), known.next_attempt(name)) {
                (Some(run), _) if !self.cluster.is_up(&run.node) => {
                    let state = RunState::Failed(format!("node `{}` is down", self.cluster.shown(&run.node)));
                    self.write_backups(
                        name,
                        History { last: Some(Run { state, ..run.clone() }), ..known.history.clone() },
                        out,
                    );
                }
                (None, Some((at, attempt))) if at <= now => {
                    drop(self.start_backup(name, self.cluster.me, attempt, out))
                }
                _ => {}
            }
        }
        let next = self.targets.all.iter().filter_map(|(name, known)| {
            let at = if known.open_run().is_some() { now } else { known.next_attempt(name)?.0 };
            Some(if at > now { at } else { now.plus(LOOK_EVERY) })
        });
        self.targets.due = next.min();
    }

    pub(super) fn back_up_now(&mut self, name: &ServiceName, out: &mut Out) -> Result<SnapshotId, Refusal> {
        if let Some(run) = self.backup_target(name)?.open_run().filter(|run| self.cluster.is_up(&run.node)) {
            let text = format!(
                "a backup to `{name}` has been running on `{}` since {}",
                self.cluster.shown(&run.node),
                run.started
            );
            return Err(Refusal::new(RefusalCode::Conflict, text).hint("`narun backup-target list` shows its state"));
        }
        // Which secrets a backup has depends on its node, so a user's own node is preferred.
        let own = self
            .cluster
            .nodes
            .members()
            .get(&self.cluster.me)
            .filter(|member| member.role.carries_work())
            .map(|it| it.key);
        let node = own.or_else(|| self.cluster.backup_node());
        let node = node.ok_or_else(|| Refusal::new(RefusalCode::Unavailable, "no node that runs services is up"))?;
        // The user sees a failure, so it is not retried.
        Ok(self.start_backup(name, node, ATTEMPTS_MAX, out))
    }

    fn start_backup(&mut self, name: &ServiceName, node: NodeKey, attempt: u32, out: &mut Out) -> SnapshotId {
        let id = SnapshotId(self.rng.random());
        let boot = (node == self.cluster.me).then(|| self.view().me.boot);
        let run = Run { id, node, started: self.cluster.now.wall, attempt, state: RunState::Volumes, boot };
        let backups = self.targets.all[name].history.backups.clone();
        self.write_backups(name, History { backups, last: Some(run) }, out);
        id
    }

    pub(super) fn record_backup(
        &mut self,
        name: &ServiceName,
        run: Option<(SnapshotId, RunState)>,
        backups: Option<Vec<Backup>>,
        out: &mut Out,
    ) -> Result<(), Refusal> {
        let mut history = self.backup_target(name)?.history.clone();
        history.backups = backups.unwrap_or(history.backups);
        // A later run may have replaced the one that reports.
        if let Some((last, (_, state))) = history.last.as_mut().zip(run).filter(|(last, (id, _))| last.id == *id) {
            last.state = match state {
                RunState::Failed(error) => RunState::Failed(one_line(&error)),
                state => state,
            };
        }
        self.write_backups(name, history, out);
        Ok(())
    }

    fn write_backups(&mut self, name: &ServiceName, history: History, out: &mut Out) {
        let (key, body) = (DocKey::backups(name), minicbor::to_vec(history).expect("encoding into memory cannot fail"));
        let (_, delta) = self.cluster.catalog.put_revision(&key, self.cluster.actor(), |_| body);
        self.document_changed(&key, out);
        self.spread_document(delta, out);
    }

    /// The failed and overdue backups of the targets that have a schedule.
    pub(crate) fn cluster_backup_problems(&self) -> impl Iterator<Item = Problem> {
        let scheduled = self.targets.all.iter().filter(|(_, known)| known.target.schedule.is_some());
        scheduled.filter_map(|(name, known)| {
            let overdue = known.next_attempt(name).filter(|(at, _)| self.cluster.now.wall.since(*at) > OVERDUE_AFTER);
            let (code, what) = match (known.history.last.as_ref().map(|run| &run.state), overdue) {
                (Some(RunState::Failed(error)), _) => (ProblemCode::ClusterBackupFailed, format!("failed: {error}")),
                (_, Some((at, _))) => (ProblemCode::ClusterBackupOverdue, format!("was due at {at}")),
                _ => return None,
            };
            let newest = known.history.backups.iter().rfind(|backup| backup.incomplete.is_empty());
            let age =
                newest.map_or("there is no complete one".to_owned(), |it| format!("the newest is from {}", it.at));
            let (message, hint) =
                (format!("the backup of the cluster {what}; {age}"), format!("run `narun backup --target {name}`"));
            Some(Problem { subject: name.to_string(), code, message, hint })
        })
    }
}

impl ClusterState {
    fn backup_node(&self) -> Option<NodeKey> {
        let able = self.nodes.members().values().filter(|member| member.role.carries_work());
        able.map(|member| member.key).filter(|node| self.is_up(node)).min()
    }
}
