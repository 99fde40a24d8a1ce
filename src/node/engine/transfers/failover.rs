//! Singletons with volumes: automatic failover, and the fence against outdated data. Pure.
//!
//! The lease ensures that two nodes never run a singleton at once. Generations ensure that no node runs it on data that
//! another node has superseded: the holder of the lease starts the instance only after the ledger has confirmed that no
//! later generation has started.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use narun_core::ids::{InstanceId, NodeKey, ServiceName, VolumeId, VolumeName};
use narun_core::time::Mono;
use narun_crdt::snapshot::{Snapshot, SnapshotId};
use narun_crdt::transfer::{Custody, Kind, Source, Stage, Transfer};
use narun_ledger_core::command::{CommandError, Reply};
use narun_ledger_core::generation::Purpose;
use narun_ledger_core::question::Answer;
use narun_ledger_core::run::Fence;
use narun_spec::backup::Consistency;

use super::holds::excludes;
use super::requests::new_transfer_id;
use super::{GenerationCall, Unread, call_generation, write_transfer};
use crate::ClusterState;
use crate::out::Out;
use crate::services::Service;
use crate::services::placement::Withheld;
use crate::transfers::Transfers;

/// The delay before the ledger is asked again: about the time in which it elects a leader or a lease expires.
const ASK_AGAIN: Duration = Duration::from_secs(2);

/// The minimum interval between a node's failovers of one service, each of which may download a whole volume.
const FAIL_OVER_AGAIN: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct Singletons {
    /// The singletons that have volumes and should run.
    watched: BTreeSet<ServiceName>,
    /// For those whose lease this node holds: the fence and generation that it has presented, and the result.
    permits: BTreeMap<ServiceName, ((Fence, u64), Permit)>,
    /// When this node may next request a failover. `None` while a request is outstanding.
    pauses: BTreeMap<ServiceName, Option<Mono>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Permit {
    /// `is_outdated` is the previous response.
    Asked {
        is_outdated: bool,
    },
    Granted,
    Denied {
        is_outdated: bool,
        retry_at: Mono,
    },
}

/// Why a failover cannot start.
pub(super) enum Blocked {
    NoSnapshot(VolumeName),
    /// The snapshots exceed `maxAgeSeconds`.
    TooOld,
    NoNode,
}

fn only_instance(name: &ServiceName) -> InstanceId {
    InstanceId { service: name.clone(), index: 0 }
}

impl Transfers {
    /// Records whether a service is a singleton with volumes, after it has changed.
    pub(crate) fn watch_singleton(&mut self, cluster: &ClusterState, name: &ServiceName) {
        let has_both =
            |it: &Service| it.wants_instances() && it.current.spec.singleton && it.current.spec.has_volumes();
        let Singletons { watched, permits, pauses } = &mut self.singletons;
        if cluster.services.get(name).is_some_and(has_both) {
            watched.insert(name.clone());
        } else if watched.remove(name) {
            permits.remove(name);
            pauses.remove(name);
        }
    }

    /// Why this node must not start a singleton although it holds the lease.
    pub(super) fn lacks_start_permit(
        &self,
        cluster: &ClusterState,
        service: &Service,
        node: &NodeKey,
    ) -> Option<Withheld> {
        if *node != cluster.me || !service.current.spec.singleton || !cluster.runs.runner().is_upgraded() {
            return None;
        }
        let credentials = cluster.credentials(&service.name)?;
        match self.singletons.permits.get(&service.name).filter(|(asked, _)| *asked == credentials) {
            Some((_, Permit::Granted)) => None,
            Some((_, Permit::Asked { is_outdated: true } | Permit::Denied { is_outdated: true, .. })) => {
                Some(Withheld::Outdated)
            }
            _ => Some(Withheld::Unconfirmed),
        }
    }

    pub(super) fn settle_start_permits(&mut self, cluster: &ClusterState, out: &mut Out) {
        let held = self.singletons.watched.iter().filter_map(|it| Some((it.clone(), cluster.credentials(it)?)));
        for (name, credentials) in held.collect::<Vec<_>>() {
            let known = self.singletons.permits.get(&name).filter(|(asked, _)| *asked == credentials);
            let is_outdated = match known.map(|(_, permit)| *permit) {
                Some(Permit::Granted | Permit::Asked { .. }) => continue,
                Some(Permit::Denied { retry_at, .. }) if retry_at > cluster.now.mono => {
                    self.wake_at(retry_at);
                    continue;
                }
                Some(Permit::Denied { is_outdated, .. }) => is_outdated,
                None => false,
            };
            // An earlier ledger has no generations, and its upgrade must not stop the instance.
            if !cluster.runs.runner().is_upgraded() {
                self.singletons.permits.insert(name, (credentials, Permit::Granted));
                continue;
            }
            // Without a failover, the instance would start on empty volumes.
            if cluster
                .services
                .get(&name)
                .is_some_and(|it| it.current.spec.failover.is_some() && cluster.lost_home(it).is_some())
            {
                continue;
            }
            out.dirty.services.insert(name.clone());
            self.singletons.permits.insert(name.clone(), (credentials, Permit::Asked { is_outdated }));
            let command = (only_instance(&name), credentials.1, Purpose::Start);
            call_generation(GenerationCall::Start(name, credentials), command, out);
        }
    }

    pub(super) fn start_permit_answered(
        &mut self,
        cluster: &ClusterState,
        name: ServiceName,
        asked: (Fence, u64),
        answer: &Answer,
        out: &mut Out,
    ) {
        let Some((_, permit)) = self.singletons.permits.get_mut(&name).filter(|(it, _)| *it == asked) else {
            return;
        };
        let is_outdated = matches!(answer, Answer::Applied { reply: Reply::Refused(CommandError::Outdated), .. });
        *permit = match answer {
            Answer::Applied { reply: Reply::Generation(_), .. } => Permit::Granted,
            _ if is_outdated && bug!(GenerationIgnored) => Permit::Granted,
            _ => Permit::Denied { is_outdated, retry_at: cluster.now.mono + ASK_AGAIN },
        };
        out.dirty.services.insert(name);
    }

    /// The lost node of a singleton, and when its failover is due.
    fn failover_due(&self, cluster: &ClusterState, service: &Service) -> Option<(NodeKey, Mono)> {
        let after = Duration::from_secs(service.current.spec.failover?.after_seconds);
        let (lost, instance) = (cluster.lost_home(service)?, only_instance(&service.name));
        let due = |node: &NodeKey| match cluster.nodes.is_member(node) {
            true => cluster.nodes.down_since(node).map(|since| since + after),
            false => Some(Mono(0)),
        };
        let custody = cluster.transfers.all.get(&instance);
        let is_declined = |it: &Transfer| {
            let since = cluster.nodes.is_member(&lost).then(|| cluster.nodes.status(&lost).1);
            (it.kind, it.stage, it.from) == (Kind::Failover, Stage::Cancelled, Some(lost))
                && since.is_none_or(|since| it.started >= since)
        };
        if custody.is_some_and(|custody| is_declined(&custody.latest)) || cluster.is_switching_move(&instance) {
            return None;
        }
        let open = custody.and_then(Custody::open).map_or(Some(Mono(0)), |open| due(&open.to))?;
        let pause = self.singletons.pauses.get(&service.name).copied().unwrap_or(Some(Mono(0)))?;
        Some((lost, due(&lost)?.max(open).max(pause)))
    }

    /// Requests a generation for each failover that is due and has this node as its destination.
    pub(super) fn settle_failovers(&mut self, cluster: &ClusterState, out: &mut Out) {
        let services = self.singletons.watched.iter().filter_map(|name| cluster.services.get(name));
        let due: Vec<_> = services.filter_map(|it| Some((it.name.clone(), self.failover_due(cluster, it)?))).collect();
        for (name, (lost, due)) in due {
            if due > cluster.now.mono {
                self.wake_at(due);
                continue;
            }
            let planned = cluster.services.get(&name).and_then(|service| cluster.plan_failover(service, lost).ok());
            let Some((sources, to)) = planned.filter(|(_, to)| *to == cluster.me) else { continue };
            let (id, instance) = (new_transfer_id(out), only_instance(&name));
            let Some(service) = cluster.services.get(&name) else { continue };
            let from = (Some(lost), cluster.name_of(&lost).cloned());
            let mut unreadable = cluster.unreadable_snapshots(&instance).to_vec();
            if sources.iter().any(|source| unreadable.contains(&source.snapshot)) {
                unreadable.clear();
            }
            let data_at = sources.iter().filter_map(|source| cluster.snapshot_of(source)).map(|it| it.at).min();
            let transfer = cluster.new_transfer(service, &instance, (id, Kind::Failover), (from, to), sources);
            let transfer = Transfer { unreadable, data_at, ..transfer };
            self.singletons.pauses.insert(name, None);
            // Without reports of volumes, any node may hold the lease. It waits for the failover.
            let purpose = if cluster.nodes.is_member(&lost) { Purpose::FailOver } else { Purpose::Raise };
            let command = (instance.clone(), transfer.generation - 1, purpose);
            call_generation(GenerationCall::Issue(None, instance, Box::new(transfer)), command, out);
        }
    }

    pub(super) fn start_failover(
        &mut self,
        cluster: &ClusterState,
        instance: &InstanceId,
        planned: Transfer,
        answer: &Answer,
        out: &mut Out,
    ) {
        let mut pause = ASK_AGAIN;
        if let Answer::Applied { reply: Reply::Generation(generation), .. } = answer
            && cluster.transfers.generation(instance) < planned.generation
        {
            write_transfer(cluster, instance, Custody::of(Transfer { generation: *generation, ..planned }), out);
            pause = FAIL_OVER_AGAIN;
        }
        if let Some(paused) = self.singletons.pauses.get_mut(&instance.service) {
            *paused = Some(cluster.now.mono + pause);
        }
    }
}

impl ClusterState {
    /// The fence of this node's lease, and the generation of the data that it knows to be current.
    fn credentials(&self, name: &ServiceName) -> Option<(Fence, u64)> {
        let (_, fence) = self.lease_of(name)?;
        let switched = self.transfers.all.get(&only_instance(name)).and_then(|custody| custody.switched.as_ref());
        Some((fence, switched.map_or(0, |switched| switched.generation)))
    }

    /// The node that has a singleton's current volumes, if that node is down or was removed.
    pub(super) fn lost_home(&self, service: &Service) -> Option<NodeKey> {
        let (instance, origin) = (only_instance(&service.name), service.current.revision.origin);
        let holders = self.holders_of(service, 0);
        if !holders.is_empty() {
            return holders.first().copied().filter(|_| holders.iter().all(|node| self.is_lost(node)));
        }
        // The reports of a removed node are gone, so only a transfer or a snapshot shows that it had the volumes.
        let last = self.transfers.all.get(&instance).and_then(|custody| custody.switched.as_ref());
        let last = last.filter(|last| last.origin == origin);
        let ids = service.current.spec.volumes.iter().map(|it| VolumeId {
            instance: instance.clone(),
            origin,
            name: it.name.clone(),
        });
        let snapshots = ids.filter_map(|id| self.snapshots_of(&id).next_back().map(|it| (it.at, it.node)));
        // The node that a move leaves takes snapshots after the move has started.
        let snapshots = snapshots.filter(|(_, node)| last.is_none_or(|last| last.from != Some(*node)));
        let newest = snapshots.chain(last.map(|last| (last.started, last.to))).max().map(|(_, node)| node);
        // A user who has deleted the volumes of a transfer may have returned to those that it had left behind.
        let earlier = last.filter(|last| last.may_return).and_then(|last| last.from);
        newest.into_iter().chain(earlier).find(|node| !self.nodes.is_member(node))
    }

    /// Whether a service would stay stopped, and not start empty, if the node with its volumes were removed.
    pub(crate) fn awaits_removed_volumes(&self, service: &Service) -> bool {
        let last = self.transfers.all.get(&only_instance(&service.name)).and_then(|custody| custody.switched.as_ref());
        service.current.spec.failover.is_some() && last.is_some_and(|it| it.origin == service.current.revision.origin)
    }

    /// The snapshots and the node of a failover from the node `lost`.
    pub(super) fn plan_failover(&self, service: &Service, lost: NodeKey) -> Result<(Vec<Source>, NodeKey), Blocked> {
        let (spec, instance) = (&service.current.spec, only_instance(&service.name));
        // No user checks the result, so a snapshot without a pause counts only if the deployer has declared that safe.
        let is_consistent = |it: &Snapshot| {
            !it.is_unpaused || self.backup_of(&it.volume).is_some_and(|backup| backup.consistency == Consistency::None)
        };
        let lost_at = if self.nodes.is_member(&lost) { self.nodes.status(&lost).1 } else { self.now.wall };
        let age_max = spec.failover.and_then(|it| it.max_age_seconds).map(Duration::from_secs);
        let sources_without = |skipped: &[SnapshotId]| {
            let is_usable = |it: &Snapshot| is_consistent(it) && !skipped.contains(&it.id);
            let sources = self.newest_sources_among(service, &instance, Some(lost), is_usable);
            if let Some(missing) = spec.volumes.iter().find(|it| sources.iter().all(|source| source.volume != it.name))
            {
                return Err(Blocked::NoSnapshot(missing.name.clone()));
            }
            let oldest = sources.iter().filter_map(|source| self.snapshot_of(source)).map(|it| it.at).min();
            if oldest.zip(age_max).is_some_and(|(at, max)| lost_at.since(at) > max) {
                return Err(Blocked::TooOld);
            }
            Ok(sources)
        };
        // After the last candidate, the newest one is tried again.
        let sources = sources_without(self.unreadable_snapshots(&instance)).or_else(|_| sources_without(&[]))?;
        let mut nodes = self.destinations(service, (0, Some(lost)), &sources);
        nodes.retain(|node| self.name_of(node).is_some_and(|name| !excludes(spec, name)));
        // The cause of a failure may be that node's disk.
        let latest = self.transfers.all.get(&instance).map(|custody| &custody.latest);
        let failed = latest.filter(|it| (it.kind, it.stage) == (Kind::Failover, Stage::Failed)).map(|it| it.to);
        let next = nodes.iter().position(|node| Some(*node) == failed).map_or(0, |at| (at + 1) % nodes.len());
        nodes.get(next).map(|to| (sources, *to)).ok_or(Blocked::NoNode)
    }

    /// The snapshots that the failed failovers of an instance could not read.
    fn unreadable_snapshots(&self, instance: &InstanceId) -> &[SnapshotId] {
        let latest = self.transfers.all.get(instance).map(|custody| &custody.latest);
        latest.filter(|it| it.stage == Stage::Failed).map_or(&[], |it| &it.unreadable)
    }

    /// The snapshots that fail for the same cause. Trying each would select an old one once its copies are in reach.
    pub(super) fn unreadable_with(&self, Unread { snapshot, is_damaged }: Unread) -> BTreeSet<SnapshotId> {
        let mut ids = BTreeSet::from([snapshot]);
        for failed in self.snapshots.with_id(snapshot).filter(|_| !is_damaged).map(|it| self.snapshot_source(it)) {
            let others = self.snapshots.of(&failed.snapshot.volume).map(|it| self.snapshot_source(it));
            let alike = others.filter(|it| {
                it.holders.iter().all(|node| failed.holders.contains(node))
                    && it.buckets.iter().all(|bucket| failed.buckets.contains(bucket))
            });
            ids.extend(alike.map(|it| it.snapshot.id));
        }
        ids
    }

    /// Whether a move has switched but not finished. Its source then has every write, which no snapshot may replace.
    pub(super) fn is_switching_move(&self, instance: &InstanceId) -> bool {
        let open = self.transfers.open(instance);
        open.is_some_and(|it| (it.kind, it.stage) == (Kind::Move, Stage::Switched) && self.nodes.is_member(&it.to))
    }
}
