//! One backup of the cluster, on the node that makes it. Pure.
//!
//! The node checks the bucket, has a snapshot taken of every volume, stores the export and the configuration, and
//! deletes expired backups. If some volumes fail, it stores the rest and reports the first error.
//!
//! The backup's label lists the snapshots of the volumes. The target's document keeps the backup and those snapshots
//! until retention or a user deletes it, even if a listing of the bucket omits it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use narun_core::ids::{InstanceId, NodeName, ServiceName, TargetName};
use narun_core::time::Mono;
use narun_crdt::configuration::Item;
use narun_crdt::snapshot::{Cause, SnapshotId, State};
use narun_crdt::target::{Backup, Run, RunState, merged, retained};

use super::history::record_backup;
use super::task::{Task, Work};
use crate::ClusterState;
use crate::effect::Effect;
use crate::input::WhichVolumes;
use crate::out::Out;
use crate::snapshots::Take;
use crate::snapshots::requests::order_snapshots;
use crate::view::VolumeState;

/// The number of instances whose snapshots are requested at a time. They share the link to the bucket.
const INSTANCES_AT_ONCE: usize = 4;

/// How long a node may take to accept the request for a snapshot.
const ACCEPTED_WITHIN: Duration = Duration::from_secs(120);

/// How often the states of the requested snapshots are read.
const CHECK_EVERY: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub(super) struct Attempt {
    target: TargetName,
    backup: Backup,
    stage: Stage,
    /// Why the backup lacks volumes of a service.
    errors: BTreeMap<ServiceName, String>,
    /// What had run before the first snapshot, so that its effects are in the volumes.
    outcomes: Vec<Item>,
}

#[derive(Debug)]
enum Stage {
    Checking,
    Volumes {
        waiting: BTreeSet<(InstanceId, NodeName)>,
        ordered: Vec<Ordered>,
        check_at: Mono,
    },
    Storing,
    /// With the backups that remain.
    Pruning(Vec<Backup>),
}

#[derive(Debug)]
struct Ordered {
    id: SnapshotId,
    instance: InstanceId,
    /// `None` once the volume's node has accepted the request.
    accept_by: Option<Mono>,
}

impl Attempt {
    /// Starts with the bucket, so that nothing is frozen for one that does not work.
    pub(super) fn begin(target: &TargetName, run: &Run, out: &mut Out) -> Self {
        let backup =
            Backup { id: run.id, at: run.started, snapshots: Vec::new(), incomplete: Vec::new(), omitted: Vec::new() };
        let attempt = Self {
            target: target.clone(),
            backup,
            stage: Stage::Checking,
            errors: BTreeMap::new(),
            outcomes: Vec::new(),
        };
        attempt.start(Work::Check, out);
        attempt
    }

    pub(super) fn id(&self) -> SnapshotId {
        self.backup.id
    }

    pub(super) fn next_deadline(&self) -> Option<Mono> {
        if let Stage::Volumes { check_at, .. } = self.stage { Some(check_at) } else { None }
    }

    fn start(&self, work: Work, out: &mut Out) {
        // After a restart, the node must know that the run had started.
        out.act_when_durable(Effect::Backup(Box::new(Task { target: self.target.clone(), id: self.backup.id, work })));
    }

    fn record(&self, cluster: &ClusterState, state: Option<RunState>, backups: Option<Vec<Backup>>, out: &mut Out) {
        // Fails if the target was deleted, which also ends the attempt.
        _ = record_backup(cluster, &self.target, state.map(|state| (self.backup.id, state)), backups, out);
    }

    /// Collects the snapshots that have ended, and orders the next ones.
    pub(super) fn settle(&mut self, cluster: &ClusterState, out: &mut Out) {
        let now = cluster.now.mono;
        let Stage::Volumes { waiting, ordered, check_at } = &mut self.stage else { return };
        if *check_at > now {
            return;
        }
        *check_at = now + CHECK_EVERY;
        let mut fail = |instance: &InstanceId, error: &str| {
            self.errors.insert(instance.service.clone(), format!("`{instance}`: {error}"));
        };
        ordered.retain_mut(|one| {
            match one.outcome(cluster) {
                None => return true,
                Some(Ok(())) => self.backup.snapshots.push(one.id),
                Some(Err(error)) => fail(&one.instance, &error.0),
            }
            false
        });
        while ordered.len() < INSTANCES_AT_ONCE
            && let Some((instance, node)) = waiting.pop_first()
        {
            let (service, index) = (instance.service.clone(), Some(instance.index));
            let which = WhichVolumes { service, index, name: None, node: Some(node), unused: false };
            let take =
                Take { which, to: vec![self.target.clone()], consistency: None, is_full: false, cause: Cause::Backup };
            let accept_by = Some(now + ACCEPTED_WITHIN);
            match order_snapshots(cluster, &take, out) {
                Ok(new) => {
                    ordered.extend(new.into_iter().map(|it| Ordered { id: it.id, instance: it.instance, accept_by }));
                }
                Err(refusal) => fail(&instance, &refusal.message),
            }
        }
        if ordered.is_empty() {
            self.store(cluster, out);
        }
    }

    fn store(&mut self, cluster: &ClusterState, out: &mut Out) {
        let view = cluster.view();
        let is_closed = |nodes: &[NodeName]| !nodes.is_empty() && !nodes.contains(&cluster.config.name);
        let mut limited = Vec::new();
        for secret in view.secrets.iter().filter(|it| is_closed(&it.nodes)) {
            match cluster.limited_secret(&secret.name, &self.target) {
                Some(item) => limited.push(item),
                None => self.backup.omitted.push(secret.name.to_string()),
            }
        }
        // The backup's export does not have a service that was deleted meanwhile.
        self.errors.retain(|name, _| cluster.deleted(name).is_none());
        self.backup.incomplete = self.errors.keys().cloned().collect();
        self.stage = Stage::Storing;
        self.record(cluster, Some(RunState::Exporting), None, out);
        let (mut items, sealed) = cluster.configuration();
        items.extend(limited.into_iter().chain(cluster.omitted_volumes()));
        // A deploy may have replaced a finished service since.
        let now = cluster.outcome_items();
        items.extend(self.outcomes.drain(..).filter(|item| !matches!(item, Item::Finished(_)) || now.contains(item)));
        self.start(Work::Store { backup: self.backup.clone(), items, sealed }, out);
    }

    /// Continues after a task has succeeded. Returns true if the attempt is over.
    pub(super) fn task_done(&mut self, cluster: &ClusterState, found: &[Backup], out: &mut Out) -> bool {
        match &mut self.stage {
            Stage::Checking => {
                self.outcomes = cluster.outcome_items();
                let view = cluster.view();
                let used = view.volumes.iter().filter(|it| matches!(it.state, VolumeState::Used | VolumeState::Idle));
                let used =
                    used.filter(|it| it.state == VolumeState::Used || !cluster.is_expendable(&it.node_key, &it.id));
                let waiting = used.map(|volume| (volume.id.instance.clone(), volume.node.clone())).collect();
                self.stage = Stage::Volumes { waiting, ordered: Vec::new(), check_at: cluster.now.mono };
            }
            Stage::Volumes { .. } => {}
            Stage::Storing => {
                let Some(known) = cluster.targets.all.get(&self.target) else { return true };
                let all = merged(found, known.history.backups.iter().chain([&self.backup]).cloned().collect());
                // The new snapshots are pinned first, because the keys may not permit deletions.
                self.record(cluster, None, Some(all.clone()), out);
                // A backup that was not found displaces none that was.
                let kept = &retained(&all, known.target.keep) | &retained(found, known.target.keep);
                let (remaining, expired): (Vec<_>, Vec<_>) = all.into_iter().partition(|it| kept.contains(&it.id));
                self.stage = Stage::Pruning(remaining);
                self.start(Work::Prune { expired: expired.iter().map(|it| it.id).collect(), kept }, out);
            }
            Stage::Pruning(remaining) => {
                let (remaining, error) = (std::mem::take(remaining), self.errors.values().next());
                let state =
                    error.map_or(RunState::Complete, |it| RunState::Failed(format!("it lacks the volumes of {it}")));
                self.record(cluster, Some(state), Some(remaining), out);
                return true;
            }
        }
        false
    }
}

/// Why a snapshot has failed.
struct Failed(String);

impl Ordered {
    /// `None` while the snapshot is in progress.
    fn outcome(&mut self, cluster: &ClusterState) -> Option<Result<(), Failed>> {
        let snapshots = &cluster.view().snapshots;
        let error = match (snapshots.state(self.id), self.accept_by) {
            (Some(State::Failed(error)), _) => error.as_str(),
            (Some(state), _) if state.is_open() => {
                self.accept_by = None;
                return None;
            }
            (Some(_), _) => return Some(Ok(())),
            (None, _) if snapshots.with_id(self.id).next().is_some() => return Some(Ok(())),
            (None, Some(accept_by)) if cluster.now.mono < accept_by => return None,
            (None, Some(_)) => "its node did not respond",
            (None, None) => "its node was restarted or removed",
        };
        Some(Err(Failed(error.to_owned())))
    }
}
