//! The problems of backups. Every node derives them, so they are reported even while a volume's node is down. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use narun_core::ids::NodeKey;
use narun_core::time::Wall;
use narun_crdt::roster::HeldVolume;
use narun_crdt::snapshot::{Attempt, Cause, Findings, State};

use crate::ClusterState;
use crate::view::{Problem, ProblemCode};

/// How long after its slot a snapshot is overdue, unless it is being read. This covers one retry.
const OVERDUE_AFTER: Duration = Duration::from_secs(900);

/// How long an attempt that has read nothing may delay the next slot.
const STUCK_AFTER: Duration = Duration::from_secs(30);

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
        problems.extend(self.damage_problems());
        problems
    }

    fn damage_problems(&self) -> Vec<Problem> {
        let mut problems = Vec::new();
        for (name, target) in self.targets.view().iter() {
            let Some(Findings { damaged, error, .. }) = self.findings(name) else { continue };
            problems.extend(error.as_ref().filter(|_| !self.expected_in(name).is_empty()).map(|error| Problem {
                subject: name.to_string(),
                code: ProblemCode::BackupTargetUnreadable,
                message: format!("the backups in this target cannot be checked, and may not be restorable: {error}"),
                hint: format!("fix the cause; `narun backup-target check {name}` tries again now"),
            }));
            let mut volumes: BTreeMap<_, Vec<_>> = BTreeMap::new();
            for snapshot in self.snapshots.complete().filter(|it| it.buckets.contains(name)) {
                if let Some(found) = damaged.get_key_value(&snapshot.id) {
                    volumes.entry(&snapshot.volume).or_default().push(found);
                }
            }
            problems.extend(volumes.into_iter().map(|(volume, all)| Problem {
                subject: volume.instance.to_string(),
                code: ProblemCode::BackupDamaged,
                message: format!(
                    "`{name}` cannot restore {} of the snapshots of volume `{}`, such as `{}`: {}",
                    all.len(),
                    volume.name,
                    all[0].0,
                    all[0].1
                ),
                hint: format!(
                    "take a new snapshot; `narun backup-target check {name}` lists the damaged ones, which you can delete"
                ),
            }));
            let backup = target.history.backups.iter().rev().find_map(|backup| {
                let mut ids = std::iter::once(&backup.id).chain(&backup.snapshots);
                Some((backup.id, ids.find_map(|id| damaged.get(id))?))
            });
            problems.extend(backup.map(|(id, why)| Problem {
                subject: name.to_string(),
                code: ProblemCode::ClusterBackupDamaged,
                message: format!("backup `{id}` of the cluster cannot be restored completely: {why}"),
                hint: format!("run `narun backup --target {name}`, and then `narun backup-target forget {name} {id}`"),
            }));
        }
        problems
    }

    fn backup_problem(&self, node: &NodeKey, HeldVolume { id, since }: &HeldVolume) -> Option<Problem> {
        let (now, name, instance) = (self.now.wall, &id.name, &id.instance);
        let problem = |code, message, hint| Some(Problem { subject: instance.to_string(), code, message, hint });
        let series = self.series(node, id);
        let newest = series.last();
        let age = newest.map_or("it has no snapshot".to_owned(), |it| format!("its newest snapshot is from {}", it.at));
        let reported = self.snapshots.reports.get(node).into_iter().flat_map(|it| &it.attempts);
        let of_instance = reported.filter(|it| it.instance == *instance);
        let mut attempts = of_instance.clone().filter(|it| it.volumes.contains(name));
        let last = attempts.rfind(|it| matches!(it.cause, Cause::Slot(_)) && !it.state.is_open());
        if let Some(Attempt { started, state: State::Failed(error), .. }) = last
            && newest
                .is_none_or(|it| it.at < *started || (matches!(it.cause, Cause::Slot(_)) && !self.is_everywhere(it)))
        {
            let hint = format!("fix the cause; `narun volume snapshot {id}` tries again now");
            return problem(
                ProblemCode::BackupFailed,
                format!("the backup of volume `{name}` failed: {error}; {age}"),
                hint,
            );
        }
        let deployed = self.services.get(&instance.service)?.current.revision.at;
        let schedule = self.slots_of(id).filter(|_| !self.reports.is_missing(node, id))?;
        let due = schedule.next_after(newest.map_or(deployed, |it| it.at).max(*since));
        // An attempt for the instance's other volumes delays this one too.
        let running = of_instance.filter(|it| it.state.is_open() && self.is_up(node));
        let running = running.max_by_key(|it| it.volumes.contains(name));
        let is_overdue = |due: &Wall| {
            let delays_next = |by| schedule.next_after(*due).is_some_and(|next| now.since(next) > by);
            match running {
                Some(it) if it.read > 0 => delays_next(OVERDUE_AFTER),
                Some(it) if now.since(it.started) > STUCK_AFTER && delays_next(STUCK_AFTER) => true,
                _ => now.since(*due) > OVERDUE_AFTER,
            }
        };
        if let Some(due) = due.filter(is_overdue) {
            let hint = match running {
                Some(it) => {
                    format!("an attempt has been running since {}; check `before`, `after` and the targets", it.started)
                }
                None => format!("scheduled snapshots need `{}` and the ledger; see `narun ledger`", self.shown(node)),
            };
            return problem(
                ProblemCode::BackupOverdue,
                format!("the backup of volume `{name}` was due at {due}; {age}"),
                hint,
            );
        }
        if let Some(omitted) = newest.map(|it| &it.content.omitted).filter(|omitted| omitted.lacks_files) {
            let text = format!("the newest snapshot of volume `{name}` omits {}", omitted.named.join(", "));
            return problem(ProblemCode::BackupIncomplete, text, "move those files to shorter paths".to_owned());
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
