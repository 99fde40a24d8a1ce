//! Users' requests about snapshots. Pure.
//!
//! Any node accepts a request for a snapshot, and writes it to a document that the volume's node watches. The request
//! therefore survives a restart of either node.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::RngExt;

use narun_core::feature::Feature;
use narun_core::ids::{InstanceId, NodeKey, NodeName, TargetName, VolumeId, VolumeName};
use narun_core::refusal::Refusal;
use narun_core::time::Wall;
use narun_crdt::catalog::DocKey;
use narun_crdt::snapshot::{Cause, Order, Snapshot, SnapshotId};
use narun_spec::backup::{Consistency, Targets};
use narun_spec::{RunMode, ServiceSpec};

use super::tidy::release_snapshot;
use super::{Stage, write_snapshot};
use crate::ClusterState;
use crate::effect::Response;
use crate::input::WhichVolumes;
use crate::mutation::Edit;
use crate::out::Out;
use crate::requests::Answer;
use crate::snapshots::Snapshots;

/// How long an order is valid. A node that was away must not freeze a program for a client that has long given up.
const ORDER_VALID_FOR: Duration = Duration::from_secs(600);

/// Maximum requested snapshots of one volume. Retention does not remove them, and every node knows them.
const REQUESTED_MAX: usize = 100;

#[derive(Clone, Debug)]
pub enum Request {
    Take(Box<Take>),
    /// Delete the snapshots with this ID, of all volumes or of one.
    Delete {
        id: SnapshotId,
        volume: Option<VolumeName>,
    },
    /// Enter a snapshot that was found in a bucket.
    Adopt(Box<Snapshot>),
    /// Record what a check of everything in a target has found, with the time of its start.
    ReportDamage(TargetName, Wall, BTreeMap<SnapshotId, String>),
}

/// A request for one snapshot of each selected instance.
#[derive(Clone, Debug)]
pub struct Take {
    pub which: WhichVolumes,
    /// The words of `to`. Empty means those of the specification.
    pub to: Vec<TargetName>,
    /// `None` means that of the specification.
    pub consistency: Option<Consistency>,
    /// Whether to share nothing with earlier snapshots.
    pub is_full: bool,
    pub cause: Cause,
}

/// A snapshot that a node was asked for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Ordered {
    pub id: SnapshotId,
    pub instance: InstanceId,
    pub node: NodeName,
    pub volumes: Vec<VolumeName>,
}

impl Snapshots {
    /// Queues the valid orders for this node.
    pub(super) fn accept_orders(&mut self, cluster: &ClusterState) {
        if !std::mem::take(&mut self.has_orders) {
            return;
        }
        let document = cluster.catalog.get(&DocKey::snapshot_orders(&cluster.me));
        let bodies = document.into_iter().flat_map(|entry| entry.content().revisions.values());
        let orders = bodies.flat_map(|body| minicbor::decode::<Vec<Order>>(body).unwrap_or_default());
        let now = cluster.now.wall;
        let valid: Vec<Order> = orders.filter(|it| now.since(it.at).max(it.at.since(now)) < ORDER_VALID_FOR).collect();
        valid.into_iter().for_each(|order| self.accept(cluster, order));
    }
}

impl Snapshots {
    pub(crate) fn request(&mut self, cluster: &ClusterState, request: Request, out: &mut Out) -> Answer {
        match request {
            Request::ReportDamage(name, started, damaged) => {
                let count = damaged.len();
                self.record_findings(cluster, &name, |it| {
                    (it.damaged, it.verified_at, it.error) = (damaged, Some(started), None);
                });
                Ok(Response::SnapshotsChanged(count))
            }
            Request::Take(take) => order_snapshots(cluster, &take, out).map(Response::SnapshotsOrdered),
            Request::Delete { id, volume } => delete_snapshots(cluster, id, volume.as_ref(), out),
            Request::Adopt(snapshot) => {
                let is_new = cluster.snapshots.with_id(snapshot.id).all(|known| known.volume != snapshot.volume);
                if is_new {
                    let key = write_snapshot(cluster, &snapshot, out);
                    out.edit_document(&key, Edit::CompleteCurrent);
                }
                Ok(Response::SnapshotsChanged(is_new.into()))
            }
        }
    }
}

pub(crate) fn order_snapshots(cluster: &ClusterState, take: &Take, out: &mut Out) -> Result<Vec<Ordered>, Refusal> {
    cluster.all_know("snapshots", Feature::Snapshots)?;
    cluster.check_targets(&Targets::named(take.to.clone()))?;
    let (mut orders, mut ordered) = (BTreeMap::<NodeKey, Vec<Order>>::new(), Vec::new());
    for ((node, instance), volumes) in cluster.volumes_to_snapshot(take)? {
        let Some(name) = cluster.name_of(&node).cloned() else { continue };
        let id = SnapshotId(out.rng.random());
        ordered.push(Ordered { id, instance, node: name, volumes: volumes.iter().map(|it| it.name.clone()).collect() });
        orders.entry(node).or_default().push(Order {
            id,
            volumes,
            to: take.to.clone(),
            consistency: take.consistency.map(|it| it.word().to_owned()),
            at: cluster.now.wall,
            cause: take.cause,
            is_full: take.is_full,
        });
    }
    for (node, orders) in orders {
        let key = DocKey::snapshot_orders(&node);
        let body = minicbor::to_vec(orders).expect("encoding into memory cannot fail");
        out.put_document(&key, body);
    }
    Ok(ordered)
}

fn delete_snapshots(cluster: &ClusterState, id: SnapshotId, volume: Option<&VolumeName>, out: &mut Out) -> Answer {
    let is_meant = |it: &Snapshot| it.id == id && volume.is_none_or(|name| *name == it.volume.name);
    let meant =
        cluster.snapshots.documents.iter().filter(|(_, it)| it.stage == Stage::Complete && is_meant(&it.snapshot));
    let keys: Vec<DocKey> = meant.map(|(key, _)| key.clone()).collect();
    let user = if cluster.transfers.uses(&id) {
        Some("a restore or a move")
    } else {
        cluster.pinned_snapshots().contains(&id.to_string()).then_some("a backup of the cluster")
    };
    if let Some(user) = user.filter(|_| !keys.is_empty()) {
        return Err(Refusal::conflict(format!("snapshot `{id}` is needed for {user}")));
    }
    keys.iter().for_each(|key| release_snapshot(cluster, key, out));
    Ok(Response::SnapshotsChanged(keys.len()))
}

impl ClusterState {
    fn volumes_to_snapshot(&self, take: &Take) -> Result<BTreeMap<(NodeKey, InstanceId), Vec<VolumeId>>, Refusal> {
        let WhichVolumes { service: name, index, name: volume, node, unused: _ } = &take.which;
        let node = node.as_ref().map(|name| self.member(name).map(|member| member.key)).transpose()?;
        let service = self.services.get(name);
        if take.consistency == Some(Consistency::Stop)
            && service.is_some_and(|service| service.current.spec.mode != RunMode::Service)
        {
            return Err(Refusal::invalid("`consistency: stop` applies only to services"));
        }
        let mut meant: BTreeMap<(NodeKey, InstanceId), Vec<VolumeId>> = BTreeMap::new();
        for (at, held) in service.into_iter().flat_map(|service| self.volumes_in_use(service)) {
            let id = &held.id;
            if node.map_or_else(|| self.is_home(at, id), |node| node == *at)
                && index.is_none_or(|index| index == id.instance.index)
                && volume.as_ref().is_none_or(|name| *name == id.name)
            {
                self.check_volume_for_snapshot(at, id, take.cause)?;
                meant.entry((*at, id.instance.clone())).or_default().push(id.clone());
            }
        }
        if meant.is_empty() {
            let text = format!("`{name}` has no such volume");
            return Err(Refusal::not_found(text).hint("`narun volume list` lists the volumes"));
        }
        Ok(meant)
    }

    fn check_volume_for_snapshot(&self, node: &NodeKey, volume: &VolumeId, cause: Cause) -> Result<(), Refusal> {
        let requested = self.series(node, volume).into_iter().filter(|it| it.cause == Cause::Request);
        if !self.is_up(node) {
            let text = format!("`{volume}` is on `{}`, which is down", self.shown(node));
            Err(Refusal::unavailable(text))
        } else if self.reports.is_missing(node, volume) {
            Err(Refusal::conflict(format!("the data of `{volume}` is missing")).hint("see `narun status`"))
        } else if self.is_transferring(&volume.instance) {
            Err(Refusal::conflict(format!("`{volume}` is being restored or moved")))
        } else if cause == Cause::Request && requested.count() >= REQUESTED_MAX {
            let text = format!("`{volume}` already has {REQUESTED_MAX} snapshots that were taken on request");
            let hint = "`narun volume snapshots delete` deletes some; retention applies only to `backup.schedule`";
            Err(Refusal::limit(text).hint(hint))
        } else {
            Ok(())
        }
    }

    /// Refuses a specification whose backups go to a target that does not exist.
    pub(crate) fn check_backups(&self, spec: &ServiceSpec) -> Result<(), Refusal> {
        spec.volumes.iter().filter_map(|volume| volume.backup.as_ref()).try_for_each(|it| self.check_targets(&it.to))
    }

    fn check_targets(&self, targets: &Targets) -> Result<(), Refusal> {
        let Some(unknown) = targets.buckets.iter().find(|name| !self.has_target(name.as_str())) else { return Ok(()) };
        let text = format!("no backup target is named `{unknown}`");
        Err(Refusal::not_found(text).hint("`narun backup-target add` adds one"))
    }
}
