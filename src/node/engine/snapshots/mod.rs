//! Snapshots of volumes. Pure: a shell reads the volumes and talks to buckets.
//!
//! `requests` and `schedule` decide that a volume's node takes a snapshot, and `attempts` leads the shell and the
//! keeper through it with the messages of `task`. The result is a catalog document. `holding` copies its blobs to other
//! nodes, `tidy` removes what is no longer needed, and `checks` and `scrub` look for damage in buckets and on this
//! node. `view` and `problems` report.

pub(crate) mod requests;
mod schedule;

mod attempts;
pub mod task;

mod checks;
mod holding;
mod scrub;
mod tidy;

mod problems;
pub mod view;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use narun_core::ids::{NodeKey, ServiceName, TargetName, VolumeId};
use narun_core::time::{Mono, Wall};
use narun_crdt::catalog::DocKey;
use narun_crdt::certificate::current;
use narun_crdt::roster::{Record, Roster, Subject};
use narun_crdt::snapshot::{Cause, Report, Snapshot, SnapshotId, State};
use narun_spec::backup::Backup;
use narun_spec::schedule::Schedule;

use crate::ClusterState;
use crate::components::Component;
use crate::out::Out;
use crate::volumes::is_per_node;

pub use requests::{Ordered, Request, Take};

/// How often the rules that depend on ages and on other parts of the engine are applied, while there are snapshots.
const POLL_INTERVAL: Duration = Duration::from_secs(30);

/// Where a snapshot can be read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Source {
    pub snapshot: Arc<Snapshot>,
    /// The holders that are up.
    pub holders: Vec<NodeKey>,
    /// The backup targets that have the snapshot and still exist.
    pub buckets: Vec<TargetName>,
}

impl Source {
    pub fn is_readable(&self) -> bool {
        !self.holders.is_empty() || !self.buckets.is_empty()
    }
}

/// The documents of all snapshots, and what the nodes report about them.
#[derive(Debug, Default)]
pub(crate) struct SnapshotTable {
    documents: BTreeMap<DocKey, Document>,
    reports: BTreeMap<NodeKey, Report>,
}

/// The snapshots that this node takes, holds and removes.
#[derive(Debug, Default)]
pub(crate) struct Snapshots {
    attempts: attempts::Attempts,
    schedule: schedule::Schedule,
    holding: holding::Holding,
    forgetting: tidy::Forgetting,
    checks: checks::Checks,
    scrubbing: scrub::Scrubbing,
    has_orders: bool,
    is_dirty: bool,
    due: Option<Mono>,
    view: Arc<view::SnapshotsView>,
}

#[derive(Debug)]
struct Document {
    snapshot: Arc<Snapshot>,
    stage: Stage,
}

/// ```text
/// Copying --a holder has every blob--> Complete --deleted--> Released --gone from its buckets--> (tombstone)
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    Copying,
    Complete,
    Released,
}

impl SnapshotTable {
    /// Reads the document of a snapshot.
    pub(crate) fn update(&mut self, key: &DocKey, document: Option<&narun_crdt::document::Content>) {
        let document = document.and_then(|content| {
            let stage = match content.current? {
                revision if content.released.contains(&revision) => Stage::Released,
                // A later revision only adds a bucket.
                _ if !content.completed.is_empty() => Stage::Complete,
                _ => Stage::Copying,
            };
            Some(Document { snapshot: Arc::new(current(content)?), stage })
        });
        match document {
            Some(document) => self.documents.insert(key.clone(), document),
            None => self.documents.remove(key),
        };
    }

    /// Reads a record of any subject. Returns whether it affects the holders of snapshots.
    pub(crate) fn take(&mut self, record: &Record) -> bool {
        if record.subject != Subject::snapshots() {
            return record.subject == Subject::volumes() && !self.documents.is_empty();
        }
        match minicbor::decode(&record.content) {
            Ok(report) => self.reports.insert(record.node, report),
            Err(_) => self.reports.remove(&record.node),
        };
        true
    }

    /// Drops the reports of the nodes that the roster has dropped.
    pub(crate) fn retain_reports(&mut self, roster: &Roster) {
        self.reports.retain(|node, _| roster.subjects_of(node).next().is_some());
    }

    /// All complete snapshots, in no particular order.
    pub(crate) fn complete(&self) -> impl Iterator<Item = &Arc<Snapshot>> {
        self.documents.values().filter(|it| it.stage == Stage::Complete).map(|it| &it.snapshot)
    }

    /// The complete snapshots of a volume, oldest first, except those of moves.
    pub(crate) fn of(&self, volume: &VolumeId) -> impl DoubleEndedIterator<Item = &Arc<Snapshot>> + use<'_> {
        let is_meant = |it: &&Arc<Snapshot>| it.volume == *volume && !matches!(it.cause, Cause::Move(_));
        let mut found: Vec<_> = self.complete().filter(is_meant).collect();
        found.sort_by_key(|it| (it.at, it.id));
        found.into_iter()
    }

    /// Whether a snapshot has a document, and is not deleted.
    fn is_kept(&self, snapshot: &Snapshot) -> bool {
        let mut kept = self.documents.values().filter(|it| it.stage != Stage::Released);
        kept.any(|it| it.snapshot.id == snapshot.id && it.snapshot.volume == snapshot.volume)
    }

    /// The complete snapshots with this ID, one for each volume.
    pub(crate) fn with_id(&self, id: SnapshotId) -> impl Iterator<Item = &Arc<Snapshot>> {
        self.complete().filter(move |it| it.id == id)
    }
}

impl Component for Snapshots {
    fn settle(&mut self, cluster: &ClusterState, out: &mut Out) {
        let is_due = self.due.is_some_and(|due| due <= cluster.now.mono);
        let is_slot = self.schedule.next_slot.is_some_and(|slot| slot <= cluster.now.wall);
        self.is_dirty |= is_due || is_slot || out.dirty.nodes || out.dirty.files || out.dirty.view;
        if !self.is_dirty && !out.dirty.rows.is_empty() {
            self.settle_backup_schedules(cluster, out);
        }
        for _ in 0..crate::components::ROUNDS_MAX {
            self.settle_attempts(cluster, out);
            // What an attempt has changed must be visible before its documents are judged.
            if out.is_state_outdated() || !std::mem::take(&mut self.is_dirty) {
                return;
            }
            self.due = (!cluster.snapshots.documents.is_empty()).then(|| cluster.now.mono + POLL_INTERVAL);
            self.accept_orders(cluster);
            self.settle_backup_schedules(cluster, out);
            self.tidy_snapshots(cluster, out);
            self.settle_checks(cluster, out);
            self.settle_scrub(cluster, out);
            self.report_snapshots(cluster, out);
            self.update_view(cluster, out);
            if out.is_state_outdated() {
                return;
            }
        }
    }

    fn recompute(&mut self, cluster: &ClusterState, out: &mut Out) {
        if !self.is_dirty {
            self.report_snapshots(cluster, out);
            self.update_view(cluster, out);
        }
    }

    fn next_deadline(&self, cluster: &ClusterState) -> Option<Mono> {
        let now = cluster.now;
        let slot = self.schedule.next_slot.map(|at: Wall| now.mono + at.since(now.wall));
        let deadlines = [self.is_dirty.then_some(now.mono), self.due, slot, self.attempts.next_deadline()];
        Some(deadlines.into_iter().flatten().min()?.max(now.mono + Duration::from_millis(1)))
    }
}

impl Snapshots {
    /// Notes a change of something that this component depends on.
    pub(crate) fn mark_dirty(&mut self) {
        self.is_dirty = true;
    }

    /// Continues from what the previous process has reported.
    pub(crate) fn restore(&mut self, cluster: &ClusterState) {
        let own = cluster.snapshots.reports.get(&cluster.me).cloned().unwrap_or_default();
        self.holding.held = own.held;
        self.checks.findings = own.findings;
        self.scrubbing.done = own.scrub;
        self.attempts.remember(own.attempts);
        self.orders_changed();
    }

    pub(crate) fn orders_changed(&mut self) {
        (self.has_orders, self.is_dirty) = (true, true);
    }

    fn wake_at(&mut self, at: Mono) {
        self.due = Some(self.due.map_or(at, |due| due.min(at)));
    }
}

impl Snapshots {
    fn report_snapshots(&mut self, cluster: &ClusterState, out: &mut Out) {
        let report = Report {
            held: self.holding.held.clone(),
            attempts: self.attempts.reported(),
            trouble: self.holding.trouble.clone(),
            unpruned: self.unpruned(cluster),
            findings: self.checks.findings.clone(),
            scrub: self.scrubbing.done,
        };
        if cluster.nodes.is_member(&cluster.me) {
            out.publish(cluster, Subject::snapshots(), Some(&report).filter(|it| **it != Report::default()));
        }
    }
}

/// Writes a snapshot's document, or a new revision of it.
fn write_snapshot(cluster: &ClusterState, snapshot: &Snapshot, out: &mut Out) -> DocKey {
    let is_same = |it: &Document| it.snapshot.id == snapshot.id && it.snapshot.volume == snapshot.volume;
    let known = cluster.snapshots.documents.iter().find(|(_, it)| is_same(it)).map(|(key, _)| key.clone());
    let mut keys = (0..).map(|number| DocKey::snapshot(&cluster.me, number));
    let key = known
        .or_else(|| keys.find(|key| cluster.catalog.get(key).is_none() && !out.edits(key)))
        .expect("the range has no end");
    let body = minicbor::to_vec(snapshot).expect("encoding into memory cannot fail");
    out.put_document(&key, body);
    key
}

impl ClusterState {
    /// The members that have every blob of a snapshot, also those that are down.
    pub(crate) fn snapshot_holders(&self, snapshot: &Snapshot) -> Vec<NodeKey> {
        let holding = self.snapshots.reports.iter().filter(|(_, it)| it.held.contains(&snapshot.content.root));
        holding.map(|(node, _)| *node).filter(|node| self.nodes.is_member(node)).collect()
    }

    pub(crate) fn snapshot_source(&self, snapshot: &Arc<Snapshot>) -> Source {
        Source {
            snapshot: snapshot.clone(),
            holders: self.snapshot_holders(snapshot).into_iter().filter(|node| self.is_up(node)).collect(),
            buckets: snapshot.buckets.iter().filter(|name| self.has_target(name.as_str())).cloned().collect(),
        }
    }

    /// The state of a node's attempt. An attempt is complete only once this node knows its documents.
    pub(crate) fn snapshot_state(&self, node: &NodeKey, id: SnapshotId) -> Option<&State> {
        let attempt = self.snapshots.reports.get(node)?.attempts.iter().find(|attempt| attempt.id == id)?;
        let is_early = attempt.state == State::Complete && self.snapshots.with_id(id).count() < attempt.volumes.len();
        Some(if is_early { &State::Copying } else { &attempt.state })
    }

    /// The complete snapshots of the volume on a node, oldest first.
    fn series(&self, node: &NodeKey, volume: &VolumeId) -> Vec<&Arc<Snapshot>> {
        let is_per_node = self.is_per_node(&volume.instance.service);
        self.snapshots_of(volume).filter(|it| !is_per_node || it.node == *node).collect()
    }

    /// Whether a node has the copy of a volume that its service uses, or would use.
    fn is_home(&self, node: &NodeKey, volume: &VolumeId) -> bool {
        let Some(service) = self.services.get(&volume.instance.service) else { return false };
        let nodes: Vec<_> =
            self.volumes_in_use(service).filter(|(_, held)| held.id == *volume).map(|it| it.0).collect();
        let is_chosen = || {
            let claims = self.reports.incumbents(&service.name, service.current.launch_hash, |it| self.nodes.boot(it));
            self.homes(service, &claims).get(&volume.instance.index) == Some(node)
        };
        nodes.contains(&node) && (nodes.len() == 1 || self.is_per_node(&service.name) || is_chosen())
    }

    /// Whether this node knows enough to take, complete and delete snapshots.
    fn may_change_snapshots(&self) -> bool {
        self.caught_up && !self.is_ending && self.instances.is_known() && self.copies.is_known()
    }

    /// Whether the indices of a service count per node, so that equal IDs on two nodes are different volumes.
    pub(crate) fn is_per_node(&self, name: &ServiceName) -> bool {
        self.services.get(name).is_some_and(|service| is_per_node(&service.current.spec))
    }

    /// The schedule of a volume's snapshots. A service that has never run has only a copy of another's data.
    fn slots_of(&self, volume: &VolumeId) -> Option<Schedule> {
        let service = self.services.get(&volume.instance.service)?;
        let mut programs = self.sharers(&service.name).chain([service]).flat_map(|it| &it.history);
        self.backup_of(volume).filter(|_| programs.any(|it| !it.revision.stopped))?.slots(&service.name)
    }

    pub(crate) fn backup_of(&self, volume: &VolumeId) -> Option<&Backup> {
        let volume = self.current_id(volume);
        let current = &self.services.get(&volume.instance.service)?.current;
        let declared = current.spec.volumes.iter().find(|it| it.name == volume.name);
        declared.filter(|_| current.revision.origin == volume.origin)?.backup.as_ref()
    }
}
