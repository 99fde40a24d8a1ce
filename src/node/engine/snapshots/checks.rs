//! Compares the backup targets with the catalog, and reads their data back a share at a time. Pure.
//!
//! The node that starts the backups of the cluster also checks. It publishes its findings in its record, and so does a
//! node on which a user has run a check. The findings are not in the catalog, because nodes of 0.13.0 rewrite documents
//! without the fields that they do not know, but never rewrite another node's record.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use narun_core::ids::TargetName;
use narun_core::shell_error::ShellError;
use narun_core::time::{Mono, Wall};
use narun_crdt::certificate::one_line;
use narun_crdt::snapshot::{Findings, SnapshotId};

use super::Snapshots;
use super::task::{Check, Task};
use crate::ClusterState;
use crate::effect::Effect;
use crate::out::Out;

/// How often the labels are listed. That takes one request for each 1,000 snapshots.
const COMPARED_EVERY: Duration = Duration::from_secs(60);

/// The pause after a check that has found damage. The next one takes two requests for each damaged snapshot.
const AGAIN_AFTER: Duration = Duration::from_secs(900);

/// How often all packs are looked for, and a share of them is read. Each byte is read once in 32 days.
pub(super) const READ_EVERY: Duration = Duration::from_secs(6 * 3_600);

/// How long checks must fail for a problem. A restart of the server causes none.
const FAILURES_SHOWN_AFTER: Duration = Duration::from_secs(240);

/// Maximum damaged snapshots in the findings about a target. More of them share their cause.
const DAMAGED_MAX: usize = 100;

#[derive(Debug, Default)]
pub(super) struct Checks {
    /// The findings in this node's record.
    pub(super) findings: BTreeMap<TargetName, Findings>,
    progress: BTreeMap<TargetName, Progress>,
    /// Since when the checks cannot read each target.
    failures: BTreeMap<TargetName, Mono>,
}

#[derive(Debug)]
enum Progress {
    Due(Mono),
    /// `reads_since` is set if the check covers all snapshots.
    Running {
        thorough: BTreeSet<SnapshotId>,
        reads_since: Option<Wall>,
    },
}

impl Snapshots {
    pub(super) fn settle_checks(&mut self, cluster: &ClusterState, out: &mut Out) {
        let (now, targets) = (cluster.now.mono, cluster.targets.view());
        self.checks.findings.retain(|name, _| targets.contains_key(name));
        self.checks.progress.retain(|name, _| targets.contains_key(name));
        self.checks.failures.retain(|name, _| targets.contains_key(name));
        for name in targets.keys() {
            let progress = self.checks.progress.entry(name.clone()).or_insert(Progress::Due(now + COMPARED_EVERY));
            if matches!(progress, Progress::Due(at) if *at <= now) {
                let is_mine = cluster.may_change_snapshots() && cluster.backup_node() == Some(cluster.me);
                *progress = Progress::Due(now + COMPARED_EVERY);
                if let Some(check) = is_mine.then(|| cluster.next_check(name)).flatten() {
                    *progress = Progress::Running {
                        thorough: check.thorough.clone(),
                        reads_since: check.share.map(|_| cluster.now.wall),
                    };
                    out.act(Effect::Snapshots(Task::Check(Box::new(check))));
                }
            }
            if let Progress::Due(at) = *progress {
                self.wake_at(at);
            }
        }
    }

    pub(super) fn bucket_checked(
        &mut self,
        cluster: &ClusterState,
        name: &TargetName,
        result: Result<&BTreeMap<SnapshotId, String>, &ShellError>,
    ) {
        let Some(Progress::Running { thorough, reads_since }) = self.checks.progress.remove(name) else { return };
        self.is_dirty = true;
        let since = self.checks.failures.remove(name).unwrap_or(cluster.now.mono);
        let damaged = match result {
            Ok(damaged) => damaged,
            Err(error) => {
                self.checks.failures.insert(name.clone(), since);
                if cluster.now.mono.since(since) >= FAILURES_SHOWN_AFTER {
                    self.record_findings(cluster, name, |findings| findings.error = Some(one_line(&error.to_string())));
                }
                return;
            }
        };
        self.record_findings(cluster, name, |findings| {
            findings.error = None;
            findings.damaged.retain(|id, _| !thorough.contains(id));
            findings.damaged.extend(damaged.clone());
            if let Some(at) = reads_since {
                (findings.shares_read, findings.read_at, findings.verified_at) =
                    (findings.shares_read + 1, at, Some(at));
            }
        });
        if damaged.keys().any(|id| thorough.contains(id)) {
            self.checks.progress.insert(name.clone(), Progress::Due(cluster.now.mono + AGAIN_AFTER));
        }
    }

    pub(super) fn record_findings(
        &mut self,
        cluster: &ClusterState,
        name: &TargetName,
        change: impl FnOnce(&mut Findings),
    ) {
        let known = cluster.findings(name);
        let mut new = known.cloned().unwrap_or(Findings { read_at: cluster.now.wall, ..Findings::default() });
        change(&mut new);
        let expected = cluster.expected_in(name);
        let damaged = new.damaged.iter().filter(|(id, _)| expected.contains(id)).take(DAMAGED_MAX);
        new.damaged = damaged.map(|(id, why)| (*id, one_line(why))).collect();
        if known != Some(&new) {
            self.checks.findings.insert(name.clone(), Findings { number: new.number + 1, ..new });
            self.is_dirty = true;
        }
    }
}

impl ClusterState {
    /// The latest findings about a target.
    pub(super) fn findings(&self, name: &TargetName) -> Option<&Findings> {
        let reports = self.snapshots.reports.iter().filter(|(node, _)| self.nodes.is_member(node));
        reports.filter_map(|(_, report)| report.findings.get(name)).max_by_key(|findings| findings.number)
    }

    /// When a check has last found a snapshot or a backup of that time restorable from a target.
    pub(super) fn verified_at(&self, name: &TargetName, id: SnapshotId, taken_at: Wall) -> Option<Wall> {
        self.findings(name).filter(|it| !it.damaged.contains_key(&id))?.verified_at.filter(|at| *at > taken_at)
    }

    /// The IDs of the snapshots and the backups that the catalog has in a target.
    pub(super) fn expected_in(&self, name: &TargetName) -> BTreeSet<SnapshotId> {
        let snapshots = self.snapshots.complete().filter(|it| it.buckets.contains(name)).map(|it| it.id);
        snapshots.chain(self.backups_in(name)).collect()
    }

    fn backups_in(&self, name: &TargetName) -> Vec<SnapshotId> {
        self.targets.view().get(name).into_iter().flat_map(|it| &it.history.backups).map(|it| it.id).collect()
    }

    fn next_check(&self, name: &TargetName) -> Option<Check> {
        let (mut expected, mut backups, findings) =
            (self.expected_in(name), self.backups_in(name), self.findings(name));
        // A run deletes expired backups before it records that, so the backups wait for its end. So does the next
        // share, which must cover them.
        let is_settled = self.targets.view().get(name).is_some_and(|it| it.open_run().is_none());
        if !is_settled {
            backups.drain(..).for_each(|id| _ = expected.remove(&id));
        }
        if expected.is_empty() {
            return None;
        }
        let is_due =
            |it: &&Findings| self.now.wall.since(it.read_at).max(it.read_at.since(self.now.wall)) >= READ_EVERY;
        let share = findings.filter(|it| is_settled && is_due(it)).map(|it| it.shares_read);
        let is_damaged = |id: &SnapshotId| findings.is_some_and(|it| it.damaged.contains_key(id));
        let snapshots = self.snapshots.complete().filter(|it| it.buckets.contains(name)).map(|snapshot| {
            let mut source = self.snapshot_source(snapshot);
            source.buckets.retain(|other| other != name);
            source
        });
        Some(Check {
            bucket: name.clone(),
            snapshots: snapshots.collect(),
            backups,
            thorough: expected.into_iter().filter(|id| share.is_some() || is_damaged(id)).collect(),
            share,
        })
    }
}
