//! The problems of backups. Every node derives them, so they are reported even while a volume's node is down. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use narun_core::ids::NodeKey;
use narun_crdt::roster::HeldVolume;
use narun_crdt::snapshot::{Attempt, Cause, State};

use crate::ClusterState;
use crate::view::{Problem, ProblemCode};

/// How long after its slot a snapshot is overdue, unless it is in progress. This covers one retry.
const OVERDUE_AFTER: Duration = Duration::from_secs(900);

/// How long other nodes may take to report a snapshot.
const HEARD_WITHIN: Duration = Duration::from_secs(60);

impl ClusterState {
    pub(crate) fn snapshot_problems(&self) -> Vec<Problem> {
        let backed_up = self.reports.volumes().filter(|(node, held)| {
            self.backup_of(&held.id).is_some_and(|it| it.schedule.is_some()) && self.is_home(node, &held.id)
        });
        let mut problems: Vec<Problem> = backed_up.filter_map(|(node, held)| self.backup_problem(node, held)).collect();
        let mut lost: BTreeMap<_, usize> = BTreeMap::new();
        for snapshot in self.snapshots.complete().filter(|it| self.now.wall.since(it.at) > HEARD_WITHIN) {
            let is_stored = !self.snapshot_holders(snapshot).is_empty() || self.snapshot_source(snapshot).is_readable();
            if !is_stored && !matches!(snapshot.cause, Cause::Move(_)) {
                *lost.entry(&snapshot.volume).or_default() += 1;
            }
        }
        problems.extend(lost.into_iter().map(|(volume, count)| Problem {
            subject: volume.instance.to_string(),
            code: ProblemCode::SnapshotLost,
            message: format!("no node or backup target has {count} of the snapshots of volume `{}`", volume.name),
            hint: format!("`narun volume snapshots list {volume}` shows them; delete them, and take a new one"),
        }));
        let reports = self.snapshots.reports.iter().filter(|(node, _)| self.nodes.is_member(node));
        let unpruned: BTreeMap<_, _> = reports.flat_map(|(_, report)| &report.unpruned).collect();
        problems.extend(unpruned.into_iter().map(|(volume, error)| Problem {
            subject: volume.instance.to_string(),
            code: ProblemCode::BackupPruneFailed,
            message: format!("cannot remove old snapshots of volume `{}` from a backup target: {error}", volume.name),
            hint: "the bucket grows until this is fixed; see `narun backup-target check`; narun retries".to_owned(),
        }));
        problems
    }

    fn backup_problem(&self, node: &NodeKey, HeldVolume { id, since }: &HeldVolume) -> Option<Problem> {
        let (now, name, instance) = (self.now.wall, &id.name, &id.instance);
        let problem = |code, message, hint| Some(Problem { subject: instance.to_string(), code, message, hint });
        let series = self.series(node, id);
        let newest = series.last();
        let age = newest.map_or("it has no snapshot".to_owned(), |it| format!("its newest snapshot is from {}", it.at));
        let is_its = |it: &&Attempt| it.instance == *instance && it.volumes.contains(name);
        let attempts = self.snapshots.reports.get(node).into_iter().flat_map(|it| &it.attempts).filter(is_its);
        let last = attempts.clone().rfind(|it| matches!(it.cause, Cause::Slot(_)) && !it.state.is_open());
        if let Some(Attempt { id: failed, started, state: State::Failed(error), .. }) = last
            && newest.is_none_or(|it| it.at < *started || (it.id == *failed && !self.is_everywhere(it)))
        {
            let hint = format!("fix the cause; `narun volume snapshot {id}` tries again now");
            return problem(
                ProblemCode::BackupFailed,
                format!("the backup of volume `{name}` failed: {error}; {age}"),
                hint,
            );
        }
        let deployed = self.services.get(&instance.service)?.current.revision.at;
        let schedule = self.backup_of(id)?.slots(&instance.service)?;
        let due = schedule.next_after(newest.map_or(deployed, |it| it.at).max(*since));
        let is_running = self.is_up(node) && attempts.clone().any(|it| it.state.is_open());
        if let Some(due) = due.filter(|due| now.since(*due) > OVERDUE_AFTER && !is_running) {
            let hint = format!("scheduled snapshots need `{}` and the ledger; see `narun ledger`", self.shown(node));
            return problem(
                ProblemCode::BackupOverdue,
                format!("the backup of volume `{name}` was due at {due}; {age}"),
                hint,
            );
        }
        // A cluster of one node can do no better, and says so with each snapshot.
        let has_others = self.nodes.members().values().any(|it| it.key != *node && it.role.carries_work());
        newest.filter(|it| has_others && self.is_local(it) && now.since(it.at) > HEARD_WITHIN)?;
        let text = format!("only `{}`, which has volume `{name}`, holds its newest snapshot", self.shown(node));
        problem(ProblemCode::BackupLocal, text, "bring another node back, or add a backup target to `to`".to_owned())
    }

    /// Whether a snapshot is in all the buckets that its volume's specification names.
    fn is_everywhere(&self, snapshot: &narun_crdt::snapshot::Snapshot) -> bool {
        let wanted = self.backup_of(&snapshot.volume).into_iter().flat_map(|backup| &backup.to.buckets);
        wanted.into_iter().all(|name| snapshot.buckets.contains(name))
    }
}
