//! When and where the cluster is backed up, and the problems of those backups. Pure.
//!
//! Of the members that are up, the one with the lowest key starts the scheduled runs. No lease is involved, so backups
//! continue while the ledger is unavailable. During a partition both sides may make a backup, which does no harm. The
//! target's document records each run, so a restart does not repeat a slot.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::RngExt;

use narun_core::ids::{NodeKey, TargetName};
use narun_core::refusal::Refusal;
use narun_core::time::{Mono, Wall};
use narun_crdt::snapshot::SnapshotId;
use narun_crdt::target::{History, Run, RunState};
use narun_spec::schedule::{Schedule, Zone};

use super::TargetView;
use super::attempt::Attempt;
use super::history::record_backup;
use super::retry::{ATTEMPTS_MAX, retry_after};
use super::task::Outcome;
use crate::ClusterState;
use crate::backups::history::write_backups;
use crate::components::Component;
use crate::out::Out;
use crate::view::{Problem, ProblemCode};

/// How often a node looks whether the node of an open or due run has failed.
const CHECK_EVERY: Duration = Duration::from_secs(15);

/// How long after its slot a backup that has not started is overdue.
const OVERDUE_AFTER: Duration = Duration::from_secs(900);

impl TargetView {
    /// The time of the next scheduled attempt, which may have passed, and its number.
    pub fn next_attempt(&self, name: &TargetName) -> Option<(Wall, u32)> {
        let (timing, last) = (self.target.schedule.as_ref()?, self.history.last.as_ref());
        let slots = Schedule::parse(&timing.expression, Zone::parse(&timing.timezone).ok()?, name.as_str()).ok()?;
        let slot = slots.next_after(last.map_or(timing.since, |run| run.started.max(timing.since)));
        let failed = last.filter(|run| matches!(run.state, RunState::Failed(_)));
        let retry = failed.and_then(|run| Some((run.started.plus(retry_after(run.attempt)?), run.attempt + 1)));
        slot.map(|slot| (slot, 1)).into_iter().chain(retry).min()
    }

    pub fn open_run(&self) -> Option<&Run> {
        self.history.last.as_ref().filter(|run| run.state.is_open())
    }
}

/// Starts the scheduled backups of the cluster, and makes those that name this node.
#[derive(Debug, Default)]
pub(crate) struct ClusterBackups {
    /// When to look for due and abandoned runs. `None` if there is nothing to look for.
    due: Option<Wall>,
    /// The backups that this node is making, by target.
    attempts: BTreeMap<TargetName, Attempt>,
}

impl Component for ClusterBackups {
    fn settle(&mut self, cluster: &ClusterState, out: &mut Out) {
        self.settle_attempts(cluster, out);
        let now = cluster.now.wall;
        if self.due.is_none_or(|due| due > now) {
            return;
        }
        let is_mine = cluster.caught_up && !cluster.is_ending && cluster.backup_node() == Some(cluster.me);
        for (name, known) in cluster.targets.all.iter().filter(|_| is_mine) {
            match (known.open_run(), known.next_attempt(name)) {
                (Some(run), _) if !cluster.is_up(&run.node) => {
                    let state = RunState::Failed(format!("node `{}` is down", cluster.shown(&run.node)));
                    let last = Some(Run { state, ..run.clone() });
                    write_backups(name, History { last, ..known.history.clone() }, out);
                }
                (None, Some((at, attempt))) if at <= now => _ = start_backup(cluster, name, cluster.me, attempt, out),
                _ => {}
            }
        }
        let next = cluster.targets.all.iter().filter_map(|(name, known)| {
            let at = if known.open_run().is_some() { now } else { known.next_attempt(name)?.0 };
            Some(if at > now { at } else { now.plus(CHECK_EVERY) })
        });
        self.due = next.min();
    }

    fn next_deadline(&self, cluster: &ClusterState) -> Option<Mono> {
        let due = self.due.map(|due| cluster.now.mono + due.since(cluster.now.wall).max(Duration::from_millis(1)));
        self.attempts.values().filter_map(Attempt::next_deadline).chain(due).min()
    }
}

impl ClusterBackups {
    /// Notes a change of something that this component depends on.
    pub(crate) fn mark_dirty(&mut self) {
        self.due = Some(Wall(0));
    }

    fn settle_attempts(&mut self, cluster: &ClusterState, out: &mut Out) {
        self.attempts.retain(|name, _| cluster.targets.all.contains_key(name));
        // A node that has just started may yet learn that its run was given up.
        for (name, known) in cluster.targets.all.iter().filter(|_| cluster.caught_up) {
            let Some(run) = known.open_run().filter(|run| run.node == cluster.me) else { continue };
            if self.attempts.get(name).is_some_and(|attempt| attempt.id() == run.id) {
                continue;
            }
            if run.boot.is_some_and(|boot| boot != cluster.boot) {
                fail(cluster, name, run.id, "the node was restarted during the backup".to_owned(), out);
            } else {
                self.attempts.insert(name.clone(), Attempt::begin(name, run, out));
            }
        }
        self.attempts.values_mut().for_each(|attempt| attempt.settle(cluster, out));
    }

    pub(crate) fn apply_outcome(&mut self, cluster: &ClusterState, outcome: Outcome, out: &mut Out) {
        let Outcome { target, id, result } = outcome;
        let Some(attempt) = self.attempts.get_mut(&target).filter(|attempt| attempt.id() == id) else { return };
        match result {
            Ok(found) if !attempt.task_done(cluster, &found, out) => return,
            Ok(_) => {}
            Err(error) => fail(cluster, &target, id, error.to_string(), out),
        }
        self.attempts.remove(&target);
    }
}

fn fail(cluster: &ClusterState, target: &TargetName, id: SnapshotId, error: String, out: &mut Out) {
    // Without its target, the run has no record.
    _ = record_backup(cluster, target, Some((id, RunState::Failed(error))), None, out);
}

pub(super) fn back_up_now(cluster: &ClusterState, name: &TargetName, out: &mut Out) -> Result<SnapshotId, Refusal> {
    if let Some(run) = cluster.backup_target(name)?.open_run().filter(|run| cluster.is_up(&run.node)) {
        let text =
            format!("a backup to `{name}` has been running on `{}` since {}", cluster.shown(&run.node), run.started);
        return Err(Refusal::conflict(text).hint("`narun backup-target list` shows its state"));
    }
    // Which secrets a backup has depends on its node, so a user's own node is preferred.
    let own = cluster.nodes.members().get(&cluster.me).filter(|member| member.role.carries_work()).map(|it| it.key);
    let node = own.or_else(|| cluster.backup_node());
    let node = node.ok_or_else(|| Refusal::unavailable("no node that runs services is up"))?;
    // The user sees a failure, so it is not retried.
    Ok(start_backup(cluster, name, node, ATTEMPTS_MAX, out))
}

fn start_backup(cluster: &ClusterState, name: &TargetName, node: NodeKey, attempt: u32, out: &mut Out) -> SnapshotId {
    let id = SnapshotId(out.rng.random());
    let boot = (node == cluster.me).then_some(cluster.boot);
    let run = Run { id, node, started: cluster.now.wall, attempt, state: RunState::Volumes, boot };
    let backups = cluster.targets.all[name].history.backups.clone();
    write_backups(name, History { backups, last: Some(run) }, out);
    id
}

fn lacks_secrets(name: &TargetName, known: &TargetView) -> Option<Problem> {
    let newest = known.history.backups.last().filter(|backup| !backup.omitted.is_empty())?;
    Some(Problem {
        subject: name.to_string(),
        code: ProblemCode::ClusterBackupIncomplete,
        message: format!(
            "the newest backup lacks secrets that are limited to other nodes: `{}`",
            newest.omitted.join("`, `")
        ),
        hint: match known.target.recovery {
            None => {
                format!("run `narun backup-target add {name} {} --replace`, and back up again", known.target.location)
            }
            Some(_) => "the next backup has them if one of their nodes is up and runs 0.14.0 or later".to_owned(),
        },
    })
}

impl ClusterState {
    /// The failed and overdue backups of the targets that have a schedule.
    pub(crate) fn cluster_backup_problems(&self) -> impl Iterator<Item = Problem> {
        let scheduled = self.targets.all.iter().filter(|(_, known)| known.target.schedule.is_some());
        scheduled.filter_map(|(name, known)| {
            let overdue = known.next_attempt(name).filter(|(at, _)| self.now.wall.since(*at) > OVERDUE_AFTER);
            let (code, what) = match (known.history.last.as_ref().map(|run| &run.state), overdue) {
                (Some(RunState::Failed(error)), _) => (ProblemCode::ClusterBackupFailed, format!("failed: {error}")),
                (_, Some((at, _))) => (ProblemCode::ClusterBackupOverdue, format!("was due at {at}")),
                _ => return lacks_secrets(name, known),
            };
            let newest = known.history.backups.iter().rfind(|backup| backup.incomplete.is_empty());
            let age =
                newest.map_or("there is no complete one".to_owned(), |it| format!("the newest is from {}", it.at));
            let (message, hint) =
                (format!("the backup of the cluster {what}; {age}"), format!("run `narun backup --target {name}`"));
            Some(Problem { subject: name.to_string(), code, message, hint })
        })
    }

    pub(crate) fn backup_node(&self) -> Option<NodeKey> {
        let able = self.nodes.members().values().filter(|member| member.role.carries_work());
        able.map(|member| member.key).filter(|node| self.is_up(node)).min()
    }
}
