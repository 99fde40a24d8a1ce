//! This node's steps in a transfer, as its source or its destination. Pure and level-triggered.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use narun_core::ids::{InstanceId, NodeKey, VolumeId};
use narun_core::time::Mono;
use narun_crdt::revision::VolumeKey;
use narun_crdt::roster::HeldVolume;
use narun_crdt::snapshot::{Cause, Order, Snapshot, SnapshotId, State};
use narun_crdt::transfer::{Custody, Kind, Replaced, Source, Stage, Transfer};
use narun_spec::backup::Consistency;
use narun_spec::{Place, Placement};

use super::holds::excludes;
use super::{Staged, StagedVolume, StagingTask, Unread, write_transfer};
use crate::ClusterState;
use crate::effect::{Effect, VolumeChange};
use crate::mutation::Mutation;
use crate::out::Out;
use crate::services::draft::Draft;
use crate::transfers::Transfers;
use crate::view::NodeStatus;

/// The cause recorded in the revision that changes `nodes` after a transfer.
pub(crate) const MOVE: &str = "move";

/// How long the destination waits for the record of a snapshot, which gossip may deliver after the transfer: three
/// rounds of anti-entropy. The instance is stopped meanwhile, and retention may have deleted the snapshot before its
/// node knew of the transfer.
const KNOWN_WITHIN: Duration = Duration::from_secs(30);

/// How long the destination waits for a holder of a known snapshot, whose host may be restarting.
const READABLE_WITHIN: Duration = Duration::from_secs(120);

/// The delay before unpacking is repeated after the switch, when the transfer can no longer fail.
const RETRY_AFTER: Duration = Duration::from_secs(30);

/// How soon the source looks at its snapshot again. Snapshots advance later in a turn, and the instance may be stopped.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The maximum length of a recorded reason, in bytes. Every node stores it.
const REASON_LEN_MAX: usize = 500;

/// What the staging folders of an instance hold. It is not stored: a node that starts removes them.
#[derive(Debug)]
pub(super) struct Staging {
    transfer: SnapshotId,
    sources: Vec<Source>,
    progress: Progress,
}

#[derive(Debug)]
enum Progress {
    /// A snapshot is unknown or unreachable so far. `over` is what the folders hold.
    Waiting {
        since: Mono,
        over: Vec<StagedVolume>,
    },
    Running(u64, Vec<StagedVolume>),
    Complete(Vec<StagedVolume>),
    Failed {
        error: String,
        unread: Option<Unread>,
        retry_at: Mono,
    },
}

/// Why a transfer is given up, as its document records it.
struct TransferFailure(String);

/// `Ok(None)` means that there is nothing to record yet.
type Step = Result<Option<Transfer>, TransferFailure>;

impl Transfers {
    pub(super) fn advance_transfer(&mut self, cluster: &ClusterState, instance: &InstanceId, out: &mut Out) {
        if let Some(next) = self.next_stage(cluster, instance, out) {
            let replaced =
                if next.stage == Stage::Done { cluster.left_behind(instance, &next) } else { BTreeSet::new() };
            write_transfer(cluster, instance, Custody { replaced, ..Custody::of(next.clone()) }, out);
            if next.stage == Stage::Done {
                follow_with_nodes(cluster, instance, &next, out);
            }
            // The change of the document activates the instance again.
            return;
        }
        let open = cluster.own_transfer(instance).map(|open| open.id);
        if self.staging.get(instance).is_some_and(|staging| Some(staging.transfer) != open) {
            self.staging.remove(instance);
            out.act(Effect::Stage(StagingTask { id: 0, instance: instance.clone(), volumes: Vec::new() }));
        }
        match open {
            Some(_) => drop(self.active.insert(instance.clone())),
            None => self.release_if_deleted(cluster, instance, out),
        }
    }

    /// Takes this node's step in an open transfer, and returns what to record.
    fn next_stage(&mut self, cluster: &ClusterState, instance: &InstanceId, out: &mut Out) -> Option<Transfer> {
        let open = cluster.own_transfer(instance)?;
        self.step(cluster, instance, open, out).unwrap_or_else(|TransferFailure(mut error)| {
            error.truncate(error.floor_char_boundary(REASON_LEN_MAX));
            let is_recorded = open.stage == Stage::Switched && open.reason.is_some();
            let mut unreadable = open.unreadable.clone();
            if let Some(Progress::Failed { unread: Some(unread), .. }) =
                self.staging.get(instance).map(|it| &it.progress)
                && open.kind == Kind::Failover
            {
                unreadable.extend(cluster.unreadable_with(*unread));
            }
            (!is_recorded).then(|| Transfer {
                unreadable,
                stage: open.stage.max(Stage::Failed),
                reason: Some(error),
                ..open.clone()
            })
        })
    }

    /// The transfer whose volumes this node must put in place, and has staged.
    pub(super) fn installing<'a>(&self, cluster: &'a ClusterState, instance: &InstanceId) -> Option<&'a Transfer> {
        let open = cluster.own_transfer(instance).filter(|it| it.stage == Stage::Switched && it.to == cluster.me)?;
        let staging = self.staging.get(instance)?;
        let is_staged = staging.transfer == open.id && staging.sources == open.sources;
        (is_staged && matches!(staging.progress, Progress::Complete(_))).then_some(open)
    }

    /// The staged volumes whose places are free.
    pub(crate) fn installations(&self, cluster: &ClusterState) -> impl Iterator<Item = (VolumeId, VolumeChange)> {
        let open = self.staging.keys().filter_map(|instance| Some((instance, self.installing(cluster, instance)?)));
        let ids = open.flat_map(|(instance, open)| ids(instance, open));
        let free = ids.filter(|id| cluster.reports.volumes_on(&cluster.me).iter().all(|held| held.id != *id));
        free.map(|id| (id, VolumeChange::Install))
    }

    /// Schedules a look at the transfers of instances whose volumes on this node have disappeared.
    pub(crate) fn volumes_vanished(&mut self, cluster: &ClusterState, instances: Vec<InstanceId>) {
        self.active.extend(instances.into_iter().filter(|it| cluster.transfers.all.contains_key(it)));
    }

    fn step(&mut self, cluster: &ClusterState, instance: &InstanceId, open: &Transfer, out: &mut Out) -> Step {
        let next = |stage| Transfer { stage, ..open.clone() };
        let (is_source, is_destination) = (open.from == Some(cluster.me), open.to == cluster.me);
        if open.stage < Stage::Switched {
            cluster.check_transfer(instance, open)?;
            // An earlier failover from the same node may have finished out of this node's reach.
            let bound = cluster.services.get(&instance.service).into_iter().flat_map(|it| cluster.transferred(it));
            let bound = bound.filter(|(index, _)| *index == instance.index).map(|(_, node)| node);
            let mut homes = open.from.into_iter().chain(bound);
            if let Some(home) = homes.find(|home| open.kind == Kind::Failover && cluster.is_up(home)) {
                let reason = Some(format!("`{}` has returned", cluster.shown(&home)));
                return Ok(Some(Transfer { reason, ..next(Stage::Cancelled) }));
            }
        }
        let is_idle = !cluster.is_used_here(instance) && cluster.volumes.is_current();
        let [first, last] = open.passes();
        Ok(match open.stage {
            Stage::Copying if is_source => {
                self.has_taken(cluster, instance, open, first, out)?.then(|| next(Stage::Preloading))
            }
            Stage::Preloading if is_destination => {
                self.has_staged(cluster, instance, open, out)?.then(|| next(Stage::Stopping))
            }
            Stage::Stopping if is_source && is_idle => {
                // A deploy may have added a volume since the first pass.
                let of = |held: HeldVolume| Source {
                    taken_from: held.id.name.clone(),
                    volume: held.id.name,
                    snapshot: last,
                };
                let service = cluster.services.get(&instance.service).into_iter();
                let here = service.flat_map(|service| cluster.volumes_in_use(service));
                let here = here.filter(|(node, held)| **node == cluster.me && held.id.instance == *instance);
                let sources = here.map(|(_, held)| of(held.clone())).collect();
                let loading = Transfer { sources, boot: cluster.boot, ..next(Stage::Loading) };
                self.has_taken(cluster, instance, &loading, last, out)?.then_some(loading)
            }
            Stage::Loading if is_destination => (self.has_staged(cluster, instance, open, out)? && is_idle)
                .then(|| Transfer { displaced: cluster.displaced_by(instance, open), ..next(Stage::Loaded) }),
            Stage::Loaded if open.kind == Kind::Move && is_source => match open.boot == cluster.boot {
                true => Some(next(Stage::Switched)),
                // The instance may have run since the snapshot, after a failure that was not stored.
                false => return Err(TransferFailure(format!("`{}` has restarted", cluster.config.name))),
            },
            Stage::Loaded if open.kind != Kind::Move && is_destination => {
                let runs = |from: &NodeKey| {
                    !cluster.is_lost(from) && cluster.users_on(from, instance).any(|one| one.pid.is_some())
                };
                (!open.from.as_ref().is_some_and(runs)).then(|| next(Stage::Switched))
            }
            Stage::Switched if is_destination => {
                let here = cluster.held_on(&cluster.me, instance, open.origin);
                let is_installed = cluster.volumes.is_current()
                    && here.iter().all(|held| !open.displaced.contains(held))
                    && ids(instance, open).all(|id| here.iter().any(|held| held.id == id));
                if !is_installed {
                    self.has_staged(cluster, instance, open, out)?;
                }
                is_installed.then(|| Transfer { reason: None, ..next(Stage::Done) })
            }
            _ => None,
        })
    }

    /// Takes a snapshot for a move. Returns true once the destination has it.
    fn has_taken(
        &mut self,
        cluster: &ClusterState,
        instance: &InstanceId,
        open: &Transfer,
        id: SnapshotId,
        out: &mut Out,
    ) -> Result<bool, TransferFailure> {
        self.wake_at(cluster.now.mono + POLL_INTERVAL);
        match cluster.snapshot_state(&cluster.me, id) {
            Some(State::Complete) => Ok(true),
            Some(State::Failed(error)) => Err(TransferFailure(error.clone())),
            Some(_) => Ok(false),
            None if cluster.snapshots.with_id(id).count() == open.sources.len() => Ok(true),
            None => {
                let (volumes, cause) = (ids(instance, open).collect(), Cause::Move(open.to));
                let consistency = Some(Consistency::None.word().to_owned());
                let order =
                    Order { id, volumes, to: Vec::new(), consistency, at: cluster.now.wall, cause, is_full: false };
                out.mutate(Mutation::TakeSnapshot(Box::new(order)));
                Ok(false)
            }
        }
    }

    /// Unpacks a transfer's snapshots. Returns true once that has finished.
    fn has_staged(
        &mut self,
        cluster: &ClusterState,
        instance: &InstanceId,
        open: &Transfer,
        out: &mut Out,
    ) -> Result<bool, TransferFailure> {
        let now = cluster.now.mono;
        let waiting = |over| Progress::Waiting { since: now, over };
        let before = self.staging.remove(instance).filter(|staging| staging.transfer == open.id);
        let mut progress = match before.map(|staging| (staging.sources == open.sources, staging.progress)) {
            Some((true, Progress::Failed { retry_at, .. })) if retry_at <= now => waiting(Vec::new()),
            Some((true, progress)) => progress,
            Some((false, Progress::Complete(over))) => waiting(over),
            _ => waiting(Vec::new()),
        };
        if let Progress::Waiting { since, over } = &progress {
            let volume = |(id, source): (VolumeId, &Source)| {
                let snapshot = cluster.awaited_snapshot(source)?;
                let over = over.iter().find(|it| it.id == id).map(|it| it.source.clone());
                Ok(StagedVolume { id, source: cluster.snapshot_source(snapshot), over })
            };
            match ids(instance, open).zip(&open.sources).map(volume).collect::<Result<Vec<_>, (Duration, String)>>() {
                Ok(volumes) => {
                    self.tasks += 1;
                    let id = self.tasks;
                    out.act(Effect::Stage(StagingTask { id, instance: instance.clone(), volumes: volumes.clone() }));
                    progress = Progress::Running(id, volumes);
                }
                Err((within, error)) if *since + within <= now => {
                    progress = Progress::Failed { error, unread: None, retry_at: now + RETRY_AFTER };
                }
                Err((within, _)) => self.wake_at(*since + within),
            }
        }
        let result = match &progress {
            Progress::Failed { error, retry_at, .. } => {
                self.wake_at(*retry_at);
                Err(TransferFailure(error.clone()))
            }
            progress => Ok(matches!(progress, Progress::Complete(_))),
        };
        let staging = Staging { transfer: open.id, sources: open.sources.clone(), progress };
        self.staging.insert(instance.clone(), staging);
        result
    }

    pub(crate) fn apply_staged(&mut self, cluster: &ClusterState, Staged { id, error, unread }: Staged) {
        for Staging { progress, .. } in self.staging.values_mut() {
            if let Progress::Running(task, volumes) = progress
                && *task == id
            {
                *progress = match error {
                    Some(error) => Progress::Failed { error, unread, retry_at: cluster.now.mono + RETRY_AFTER },
                    None => Progress::Complete(std::mem::take(volumes)),
                };
                return;
            }
        }
    }

    /// Frees an instance from this node once the volumes that a transfer has brought are gone.
    fn release_if_deleted(&mut self, cluster: &ClusterState, instance: &InstanceId, out: &mut Out) {
        let switched = cluster.transfers.all.get(instance).and_then(|custody| custody.switched.as_ref());
        let Some(done) = switched.filter(|it| it.stage == Stage::Done && it.to == cluster.me) else { return };
        if !cluster.volumes.is_current() {
            self.active.insert(instance.clone());
        } else if cluster.held_on(&cluster.me, instance, done.origin).is_empty() {
            let may_return = done.from.is_some_and(|from| cluster.nodes.is_member(&from));
            write_transfer(
                cluster,
                instance,
                Custody::of(Transfer { stage: Stage::Released, may_return, ..done.clone() }),
                out,
            );
        }
    }
}

/// Replaces the source with this node in the service's `nodes`.
fn follow_with_nodes(cluster: &ClusterState, instance: &InstanceId, done: &Transfer, out: &mut Out) {
    let service = cluster.services.get(&instance.service).filter(|it| it.current.revision.origin == done.origin);
    let Some(service) = service.filter(|it| excludes(&it.current.spec, &cluster.config.name)) else { return };
    let mut spec = (*service.current.spec).clone();
    let (Placement::Named(places), Some(from)) = (&mut spec.placement, &done.from_name) else { return };
    let Some(place) = places.iter_mut().find(|place| matches!(&place.node, Place::Node(name) if name == from)) else {
        return;
    };
    place.node = Place::Node(cluster.config.name.clone());
    let draft = Draft { stopped: service.current.revision.stopped, ..Draft::like(service, MOVE) };
    out.mutate(Mutation::Revise(Box::new((spec, draft))));
}

impl ClusterState {
    /// The open transfer in which this node has a part.
    fn own_transfer(&self, instance: &InstanceId) -> Option<&Transfer> {
        self.transfers.open(instance).filter(|it| it.to == self.me || it.from == Some(self.me))
    }

    /// The snapshot of a source, or else how long to wait for it and the error after that.
    fn awaited_snapshot(&self, source: &Source) -> Result<&Arc<Snapshot>, (Duration, String)> {
        let id = source.snapshot;
        match self.snapshot_of(source) {
            Some(snapshot) if self.is_readable(snapshot) => Ok(snapshot),
            Some(_) => Err((READABLE_WITHIN, format!("no node that has the snapshot `{id}` is up"))),
            None => Err((KNOWN_WITHIN, format!("the snapshot `{id}` has been deleted, or its record has not arrived"))),
        }
    }

    /// Fails if a transfer has lost its purpose or a node that it needs.
    fn check_transfer(&self, instance: &InstanceId, open: &Transfer) -> Result<(), TransferFailure> {
        let service = self.services.get(&instance.service).filter(|it| it.current.revision.origin == open.origin);
        let service = service.ok_or_else(|| TransferFailure("the service was deleted".to_owned()))?;
        let needed = [Some(open.to), open.from.filter(|_| open.kind == Kind::Move)];
        if let Some(lost) = needed.iter().flatten().find(|node| self.is_lost(node)) {
            return Err(TransferFailure(format!("`{}` is down", self.shown(lost))));
        }
        let mut unrenamed = self.unrenamed_on(service, instance.index, &self.me).into_iter();
        // A restore would leave that volume beside its own. One that has lost its data can only be restored.
        let is_in_the_way = |id: &VolumeId| match open.kind {
            Kind::Move => true,
            Kind::Restore => open.to == self.me && !self.reports.is_missing(&self.me, id),
            Kind::Failover => false,
        };
        if unrenamed.any(|id| id.instance != *instance && is_in_the_way(id)) {
            return Err(TransferFailure("a volume of another part was renamed to one of its own".to_owned()));
        }
        let is_held = || self.holders_of(service, instance.index).contains(&self.me);
        match open.kind == Kind::Move && open.from == Some(self.me) && !is_held() {
            true => Err(TransferFailure(format!("`{}` no longer has the current volumes", self.config.name))),
            false => Ok(()),
        }
    }

    /// The volumes that a finished transfer leaves on its source. Those that the service no longer mounts stay, and so
    /// do those that it has declared again since the transfer began without them.
    fn left_behind(&self, instance: &InstanceId, done: &Transfer) -> BTreeSet<Replaced> {
        let Some((from, service)) = done.from.filter(|from| *from != done.to).zip(self.services.get(&instance.service))
        else {
            return BTreeSet::new();
        };
        let is_newer = done.kind == Kind::Failover || (done.kind == Kind::Restore && !self.is_up(&from));
        let kept_as = is_newer.then_some(self.now.wall);
        let then = service.line().find(|rev| rev.revision.at <= done.started).unwrap_or(&service.current);
        // A move chooses its sources again for the last pass, when the service may have dropped a volume.
        let declared = then.spec.volumes.iter().map(|volume| &volume.name).filter(|_| done.kind != Kind::Move);
        let covered: BTreeSet<_> = declared.chain(done.sources.iter().map(|source| &source.volume)).collect();
        let is_covered =
            |id: &VolumeId| self.renames.other_ids(id).iter().chain([id]).any(|it| covered.contains(&it.name));
        let volumes = self
            .volumes_in_use(service)
            .filter(|(node, held)| **node == from && held.id.instance.index == instance.index && is_covered(&held.id));
        volumes.map(|(_, held)| Replaced { node: from, volume: held.clone(), kept_as }).collect()
    }

    /// Whether a node is known to be down, or is not a member.
    pub(crate) fn is_lost(&self, node: &NodeKey) -> bool {
        self.is_gone(node) || self.nodes.status(node).0 == NodeStatus::Down
    }

    /// The volumes that a transfer to this node replaces, under any of their names.
    pub(crate) fn displaced_by(&self, instance: &InstanceId, transfer: &Transfer) -> Vec<HeldVolume> {
        let mut displaced = self.held_on(&self.me, instance, transfer.origin);
        displaced.retain(|held| {
            ids(instance, transfer).any(|id| self.is_same_volume(&id, &held.id))
                || (transfer.from != Some(self.me) && self.is_outdated_by_source(held, transfer))
        });
        displaced
    }

    /// Whether a transfer's source has a copy of a volume that is in use or later. Otherwise the copy on the
    /// destination may be the only one, and stays.
    fn is_outdated_by_source(&self, held: &HeldVolume, transfer: &Transfer) -> bool {
        let id = self.current_id(&held.id);
        let is_declared = self.services.declares(&VolumeKey::of(&id));
        let outdates = |other: &HeldVolume| match is_declared {
            true => self.current_id(&other.id) == id,
            false => other.id == held.id && other.since > held.since,
        };
        transfer.from.is_some_and(|from| self.reports.volumes_on(&from).iter().any(outdates))
    }

    fn held_on(&self, node: &NodeKey, instance: &InstanceId, origin: u32) -> Vec<HeldVolume> {
        let all = self.reports.volumes_on(node).iter();
        all.filter(|held| held.id.instance == *instance && held.id.origin == origin).cloned().collect()
    }
}

/// The volumes that a transfer fills, in the order of its sources.
fn ids(instance: &InstanceId, transfer: &Transfer) -> impl Iterator<Item = VolumeId> {
    let id =
        |source: &Source| VolumeId { instance: instance.clone(), origin: transfer.origin, name: source.volume.clone() };
    transfer.sources.iter().map(id)
}
