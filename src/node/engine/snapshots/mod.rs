//! Snapshots of volumes. Pure: a shell reads the volumes and talks to buckets.
//!
//! `requests` and `schedule` decide that a volume's node takes a snapshot, and `attempts` leads the shell and the
//! keeper through it with the messages of `task`. The result is a catalog document. `holding` copies its blobs to other
//! nodes, and `tidy` removes what is no longer needed. `view` and `problems` report.

mod requests;
mod schedule;

mod attempts;
pub mod task;

mod holding;
mod tidy;

mod problems;
pub mod view;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use narun_core::ids::{NodeKey, ServiceName, VolumeId};
use narun_core::time::{Mono, Now, Wall};
use narun_crdt::catalog::DocKey;
use narun_crdt::certificate::current;
use narun_crdt::roster::{Record, Subject};
use narun_crdt::snapshot::{Cause, Report, Snapshot, SnapshotId, State};
use narun_spec::backup::Backup;
use narun_spec::{CronScope, Placement, RunMode};

use crate::out::Out;
use crate::{ClusterState, Engine};

pub use requests::{Ordered, Request, Take};

/// How often a turn settles what its own changes have made dirty. The next turn does the rest.
const ROUNDS_MAX: usize = 8;

/// How often the rules that depend on ages and on other parts of the engine are applied, while there are snapshots.
const LOOK_EVERY: Duration = Duration::from_secs(30);

/// Where a snapshot can be read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Source {
    pub snapshot: Arc<Snapshot>,
    /// The holders that are up.
    pub holders: Vec<NodeKey>,
    /// The backup targets that have the snapshot and still exist.
    pub buckets: Vec<ServiceName>,
}

impl Source {
    pub fn is_readable(&self) -> bool {
        !self.holders.is_empty() || !self.buckets.is_empty()
    }
}

#[derive(Debug, Default)]
pub(crate) struct Snapshots {
    documents: BTreeMap<DocKey, Document>,
    reports: BTreeMap<NodeKey, Report>,
    attempts: attempts::Attempts,
    schedule: schedule::Schedule,
    holding: holding::Holding,
    forgetting: tidy::Forgetting,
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

impl Snapshots {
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

    /// The complete snapshots with this ID, one for each volume.
    pub(crate) fn with_id(&self, id: SnapshotId) -> impl Iterator<Item = &Arc<Snapshot>> {
        self.complete().filter(move |it| it.id == id)
    }

    /// Notes a change of something that snapshots depend on.
    pub(crate) fn look(&mut self) {
        self.is_dirty = true;
    }

    pub(crate) fn next_deadline(&self, now: Now) -> Option<Mono> {
        let slot = self.schedule.next_slot.map(|at: Wall| now.mono + at.since(now.wall));
        let deadlines = [self.is_dirty.then_some(now.mono), self.due, slot, self.attempts.next_deadline()];
        Some(deadlines.into_iter().flatten().min()?.max(now.mono + Duration::from_millis(1)))
    }

    fn wake_at(&mut self, at: Mono) {
        self.due = Some(self.due.map_or(at, |due| due.min(at)));
    }
}

impl Engine {
    /// Reads a document if it is about snapshots.
    pub(crate) fn snapshot_document_changed(&mut self, key: &DocKey) {
        if key.is_snapshot() {
            let document = self.cluster.catalog.get(key).map(|entry| entry.content()).and_then(|content| {
                let stage = match content.current? {
                    revision if content.released.contains(&revision) => Stage::Released,
                    revision if content.completed.contains(&revision) => Stage::Complete,
                    _ => Stage::Copying,
                };
                Some(Document { snapshot: Arc::new(current(content)?), stage })
            });
            match document {
                Some(document) => self.snapshots.documents.insert(key.clone(), document),
                None => self.snapshots.documents.remove(key),
            };
            self.look_at_holders();
        } else if *key == DocKey::snapshot_orders(&self.cluster.me) {
            (self.snapshots.has_orders, self.snapshots.is_dirty) = (true, true);
        }
    }

    /// Reads a record if snapshots depend on it.
    pub(crate) fn snapshot_record_changed(&mut self, record: &Record) {
        if record.subject == Subject::snapshots() {
            match minicbor::decode(&record.content) {
                Ok(report) => self.snapshots.reports.insert(record.node, report),
                Err(_) => self.snapshots.reports.remove(&record.node),
            };
            self.look_at_holders();
        } else if record.subject == Subject::volumes() && !self.snapshots.documents.is_empty() {
            self.look_at_holders();
        }
    }

    /// Reads the documents and records after a restart.
    pub(crate) fn restore_snapshots(&mut self) {
        let keys: Vec<DocKey> =
            self.cluster.catalog.iter().map(|(key, _)| key).filter(|it| it.is_snapshot()).cloned().collect();
        for key in keys.iter().chain([&DocKey::snapshot_orders(&self.cluster.me)]) {
            self.snapshot_document_changed(key);
        }
        let nodes = self.cluster.roster.subjects().filter(|(_, subject)| **subject == Subject::snapshots());
        let reports = nodes.filter_map(|(node, subject)| Some((*node, self.cluster.roster.read(node, subject)?)));
        self.snapshots.reports = reports.collect();
        let own = self.snapshots.reports.get(&self.cluster.me).cloned().unwrap_or_default();
        self.snapshots.holding.held = own.held;
        self.snapshots.attempts.remember(own.attempts);
    }

    pub(crate) fn settle_snapshots(&mut self, out: &mut Out) {
        let all = &mut self.snapshots;
        let is_due = all.due.is_some_and(|due| due <= self.cluster.now.mono);
        let is_slot = all.schedule.next_slot.is_some_and(|slot| slot <= self.cluster.now.wall);
        all.is_dirty |= is_due || is_slot || self.dirty.nodes || self.dirty.files || self.dirty.view;
        if !self.snapshots.is_dirty && !self.dirty.rows.is_empty() {
            self.settle_backup_schedules(out);
        }
        for _ in 0..ROUNDS_MAX {
            self.settle_attempts(out);
            if !self.dirty.services.is_empty() || self.dirty.has_blobs() {
                self.settle_services(out);
            }
            if !std::mem::take(&mut self.snapshots.is_dirty) {
                return;
            }
            self.snapshots.due = (!self.snapshots.documents.is_empty()).then(|| self.cluster.now.mono + LOOK_EVERY);
            self.accept_orders();
            self.settle_backup_schedules(out);
            self.tidy_snapshots(out);
            self.report_snapshots(out);
            self.show_snapshots();
        }
        self.snapshots.is_dirty = true;
    }

    fn report_snapshots(&mut self, out: &mut Out) {
        let report = Report {
            held: self.snapshots.holding.held.clone(),
            attempts: self.snapshots.attempts.reported(),
            trouble: self.snapshots.holding.trouble.clone(),
            unpruned: self.snapshots.unpruned(),
        };
        if self.cluster.nodes.is_member(&self.cluster.me) {
            self.publish(Subject::snapshots(), Some(&report).filter(|it| **it != Report::default()), out);
        }
    }

    /// The members that have every blob of a snapshot, also those that are down.
    pub(crate) fn snapshot_holders(&self, snapshot: &Snapshot) -> Vec<NodeKey> {
        let holding = self.snapshots.reports.iter().filter(|(_, it)| it.held.contains(&snapshot.content.root));
        holding.map(|(node, _)| *node).filter(|node| self.cluster.nodes.is_member(node)).collect()
    }

    pub(crate) fn snapshot_source(&self, snapshot: &Arc<Snapshot>) -> Source {
        Source {
            snapshot: snapshot.clone(),
            holders: self.snapshot_holders(snapshot).into_iter().filter(|node| self.cluster.is_up(node)).collect(),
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
        let is_per_node = self.cluster.is_per_node(&volume.instance.service);
        self.snapshots.of(volume).filter(|it| !is_per_node || it.node == *node).collect()
    }

    /// Whether a node has the copy of a volume that its service uses, or would use.
    fn is_home(&self, node: &NodeKey, volume: &VolumeId) -> bool {
        let Some(service) = self.cluster.services.get(&volume.instance.service) else { return false };
        let nodes: Vec<_> = self.volumes_of(service).filter(|(_, held)| held.id == *volume).map(|it| it.0).collect();
        let is_chosen = || {
            let claims = self
                .cluster
                .reports
                .incumbents(&service.name, service.current.launch_hash, |it| self.cluster.nodes.boot(it));
            self.homes(service, &claims).get(&volume.instance.index) == Some(node)
        };
        nodes.contains(&node) && (nodes.len() == 1 || self.cluster.is_per_node(&service.name) || is_chosen())
    }

    /// Writes a snapshot's document, or a new revision of it.
    fn write_snapshot(&mut self, snapshot: &Snapshot, out: &mut Out) -> DocKey {
        let is_same = |it: &Document| it.snapshot.id == snapshot.id && it.snapshot.volume == snapshot.volume;
        let known = self.snapshots.documents.iter().find(|(_, it)| is_same(it)).map(|(key, _)| key.clone());
        let mut keys = (0..).map(|number| DocKey::snapshot(&self.cluster.me, number));
        let key =
            known.or_else(|| keys.find(|key| self.cluster.catalog.get(key).is_none())).expect("the range has no end");
        let body = minicbor::to_vec(snapshot).expect("encoding into memory cannot fail");
        let (_, delta) = self.cluster.catalog.put_revision(&key, self.cluster.actor(), |_| body);
        self.document_changed(&key, out);
        self.spread_document(delta, out);
        key
    }

    fn complete_snapshot(&mut self, key: &DocKey, out: &mut Out) {
        let Some(revision) = self.cluster.catalog.get(key).and_then(|entry| entry.content().current) else { return };
        let delta = self.cluster.catalog.complete(key, self.cluster.actor(), revision);
        self.document_changed(key, out);
        self.spread_document(delta, out);
    }
}

impl ClusterState {
    /// Whether this node knows enough to take, complete and delete snapshots.
    fn may_change_snapshots(&self) -> bool {
        self.caught_up && !self.is_ending && self.instances.is_known() && self.copies.is_known()
    }

    /// Whether the indices of a service count per node, so that equal IDs on two nodes are different volumes.
    pub(crate) fn is_per_node(&self, name: &ServiceName) -> bool {
        self.services.get(name).map(|service| &service.current.spec).is_some_and(|spec| {
            match (&spec.mode, &spec.placement) {
                (RunMode::Cron(cron), _) => cron.scope == CronScope::Node,
                (_, Placement::Named(places)) => places.len() > 1 && !spec.singleton,
                (_, Placement::EachNode { .. }) => true,
                (_, Placement::Cluster { .. }) => false,
            }
        })
    }

    pub(crate) fn backup_of(&self, volume: &VolumeId) -> Option<&Backup> {
        let current = &self.services.get(&volume.instance.service)?.current;
        let declared = current.spec.volumes.iter().find(|it| it.name == volume.name);
        declared.filter(|_| current.revision.origin == volume.origin)?.backup.as_ref()
    }
}
