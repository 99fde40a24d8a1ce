//! Transfers and their problems, as users see them. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use narun_core::ids::{InstanceId, NodeKey, VolumeName};
use narun_core::layout::Layout;
use narun_core::time::Wall;
use narun_crdt::snapshot::SnapshotId;
use narun_crdt::transfer::{Custody, Kind, Source, Stage, Transfer};

use super::failover::Blocked;
use super::holds::is_unique;
use super::requests::why_pinned;
use crate::ClusterState;
use crate::services::Service;
use crate::services::placement::Withheld;
use crate::view::{InstanceView, NodeStatus, Problem, ProblemCode};

/// How long a failed transfer is a problem, unless it keeps an instance from starting.
const FAILURE_SHOWN: Duration = Duration::from_secs(24 * 3_600);

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TransferView {
    pub instance: InstanceId,
    pub id: SnapshotId,
    pub generation: u64,
    pub kind: Kind,
    pub stage: Stage,
    pub from: Option<String>,
    pub to: String,
    pub started: Wall,
    pub sources: Vec<SourceView>,
    /// The volumes that start empty, because their node is lost and they have no snapshot.
    pub emptied: Vec<VolumeName>,
    pub reason: Option<String>,
    /// Why the new volumes may lack more than the writes since their snapshots.
    pub warning: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SourceView {
    pub volume: VolumeName,
    /// The snapshot's ID and time. `None` for a move, or if the snapshot was deleted since.
    pub snapshot: Option<(SnapshotId, Wall)>,
    /// The total size of the files, in bytes.
    pub size: Option<u64>,
}

/// The writes that a failover has dropped.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DataLoss {
    /// The ID of the failover.
    pub id: SnapshotId,
    pub instance: InstanceId,
    /// When the failover has started.
    pub at: Wall,
    pub message: String,
}

/// An age in words that change at most once a minute, which is when problems are recomputed.
fn age(span: Duration) -> String {
    match span.as_secs() / 60 {
        0 => "less than a minute".to_owned(),
        minutes @ 1..120 => format!("{minutes}m"),
        minutes @ 120..2_880 => format!("{}h", minutes / 60),
        minutes => format!("{}d", minutes / 1_440),
    }
}

impl ClusterState {
    pub(crate) fn data_losses(&self) -> Vec<DataLoss> {
        let loss = |(instance, custody): (&InstanceId, &Custody)| {
            let transfer = custody.switched.as_ref()?;
            let (data_at, at) = (transfer.data_at?, transfer.started);
            let from = transfer.from_name.as_ref().map_or("a removed node".to_owned(), |name| format!("`{name}`"));
            let message = format!(
                "`{instance}` has failed over from {from} at {at}; it lacks the writes since its snapshot of {data_at}"
            );
            Some(DataLoss { id: transfer.id, instance: instance.clone(), at, message })
        };
        self.transfers.all.iter().filter_map(loss).collect()
    }

    pub(super) fn transfer_views(&self) -> Vec<TransferView> {
        let is_current = |(instance, custody): &(&InstanceId, &Custody)| {
            let service = self.services.get(&instance.service);
            service.is_some_and(|service| service.current.revision.origin == custody.latest.origin)
        };
        let all = self.transfers.all.iter().filter(is_current);
        all.map(|(instance, custody)| self.transfer_view(instance, custody.open().unwrap_or(&custody.latest))).collect()
    }

    pub(super) fn transfer_view(&self, instance: &InstanceId, transfer: &Transfer) -> TransferView {
        let Transfer { id, generation, kind, stage, from, to, started, .. } = *transfer;
        let source = |source: &Source| {
            let found = self.snapshot_of(source);
            let snapshot = found.filter(|_| kind != Kind::Move).map(|it| (it.id, it.at));
            SourceView { volume: source.volume.clone(), snapshot, size: found.map(|it| it.content.size) }
        };
        let service = self.services.get(&instance.service).filter(|_| kind != Kind::Move && from != Some(to));
        let volumes = service.into_iter().flat_map(|service| &service.current.spec.volumes).map(|it| &it.name);
        let emptied = volumes.filter(|name| transfer.sources.iter().all(|source| source.volume != **name));
        TransferView {
            instance: instance.clone(),
            id,
            generation,
            kind,
            stage,
            from: transfer.from_name.as_ref().map(ToString::to_string),
            to: self.shown(&to),
            started,
            sources: transfer.sources.iter().map(source).collect(),
            emptied: emptied.cloned().collect(),
            reason: transfer.reason.clone(),
            warning: self.surviving_instance(instance, transfer),
        }
    }

    /// A warning if nothing can stop the instance on its previous node. A singleton stops when its lease expires.
    fn surviving_instance(&self, instance: &InstanceId, transfer: &Transfer) -> Option<String> {
        let from =
            transfer.from.filter(|node| self.nodes.is_member(node) && self.nodes.status(node).0 == NodeStatus::Down)?;
        let applies = transfer.kind == Kind::Restore && !matches!(transfer.stage, Stage::Failed | Stage::Cancelled);
        (applies && !self.services.get(&instance.service)?.current.spec.singleton).then(|| {
            format!(
                "`{}` is down, but `{instance}` may still accept writes there, which the restored instance will lack; \
                 make sure that the host is off",
                self.shown(&from)
            )
        })
    }

    pub(crate) fn volume_problems(&self) -> Vec<Problem> {
        let mut problems: Vec<_> = self.services.iter().filter_map(|service| self.deleted_owner(service)).collect();
        for service in self.services.iter().filter(|service| service.current.spec.has_volumes()) {
            for (index, node) in self.lost_places(service) {
                problems.push(self.lost_problem(service, index, node));
            }
            let assignments = self.assignments.get(&service.name).into_iter().flatten();
            let held = assignments.filter_map(|it| Some((it.index, it.name.as_ref()?, it.withheld.as_ref()?)));
            problems.extend(held.filter_map(|(index, node, why)| {
                let instance = format!("{}-{index}", service.name);
                let hint = match why {
                    Withheld::Moved(home) if !is_unique(&service.current.spec) => {
                        format!("deploy it with `{home}` in `nodes`")
                    }
                    Withheld::Outdated => format!(
                        "it runs where the newer volumes are once that node is back; `narun volume restore {instance}` \
                         starts from a snapshot instead"
                    ),
                    _ => return None,
                };
                let message = format!("does not run on `{node}`: {why}");
                Some(Problem { subject: instance, code: ProblemCode::VolumeOutdated, message, hint })
            }));
            let all = self.transfers.of_service(&service.name);
            problems.extend(all.filter_map(|(instance, custody)| self.failure_problem(service, instance, custody)));
            problems.extend(self.blocked_deletions(service));
            problems.extend(self.missing_volumes(service));
            problems.extend(self.contested_volumes(service));
            problems.extend(self.volumes_elsewhere(service));
            problems.extend(self.removed_home(service));
        }
        let kept = self.reports.deleted_volumes().filter(|(node, held)| self.is_kept_aside(node, held));
        problems
            .extend(kept.filter(|(node, held)| !self.node_settings.purged(node).contains(held)).map(|(node, held)| {
            let (id, node, folder) = (&held.id, self.shown(node), Layout::new("").deleted_volume(&held.id, held.since));
            Problem {
                subject: id.to_string(),
                code: ProblemCode::VolumeKeptAside,
                message: format!(
                    "`{node}` has returned with data that may be newer than the snapshot from which the instance was \
                     started elsewhere; it keeps the data aside in `{}`",
                    folder.display()
                ),
                hint: format!(
                    "copy what you need from there, then run `narun volume delete {id} --node {node} --unused --now`"
                ),
            }
        }));
        problems
    }

    /// The indices that should run, with the lost node that has their volumes.
    pub(crate) fn lost_places(&self, service: &Service) -> Vec<(u32, NodeKey)> {
        let spec = &service.current.spec;
        if self.is_stopped(service) {
            return Vec::new();
        }
        if service.owns_shared_volumes() {
            let home = service.home_name().and_then(|name| self.nodes.by_name(name));
            return home.map(|it| (0, it.key)).filter(|(_, node)| self.is_lost(node)).into_iter().collect();
        }
        if crate::volumes::runs_once(spec) {
            let is_awaited = |node: &NodeKey| self.nodes.is_member(node) || spec.failover.is_some();
            let presumed = || self.presumed_holder(service).filter(|node| self.is_lost(node));
            return self
                .lost_home(service)
                .filter(is_awaited)
                .or_else(presumed)
                .map(|node| (0, node))
                .into_iter()
                .collect();
        }
        let assignments = self.assignments.get(&service.name).into_iter().flatten();
        let places = assignments.filter_map(|it| Some((it.index, it.node.filter(|node| self.is_lost(node))?)));
        places.filter(|(index, node)| service.is_spread() || self.holders_of(service, *index).contains(node)).collect()
    }

    fn lost_problem(&self, service: &Service, index: u32, node: NodeKey) -> Problem {
        let (instance, shown) = (InstanceId { service: service.name.clone(), index }, self.shown(&node));
        let spec = &service.current.spec;
        let is_removed = !self.nodes.is_member(&node);
        if !is_removed && is_unique(spec) && self.holders_of(service, index).is_empty() {
            return Problem {
                subject: instance.to_string(),
                code: ProblemCode::VolumesOutOfReach,
                message: format!("`{shown}` may have created its volumes, and is down"),
                hint: format!(
                    "it runs when the node returns; `narun node drain {shown}` lets another node run it with empty volumes"
                ),
            };
        }
        let state = if is_removed { "was removed" } else { "is down" };
        let mut message = format!("its volumes are on `{shown}`, which {state}");
        let sources = self.newest_sources(service, &instance, Some(node));
        let snapshots: BTreeMap<Wall, SnapshotId> =
            sources.iter().filter_map(|source| self.snapshot_of(source)).map(|it| (it.at, it.id)).collect();
        let newest = snapshots.first_key_value();
        if let Some((at, id)) = newest {
            message += &format!("; the newest snapshot is `{id}` of {at}, {} old", age(self.now.wall.since(*at)));
        }
        let select = if is_unique(spec) { String::new() } else { format!(" --from {shown}") };
        let mut hint = match newest {
            None if is_removed => "deploy it without `failover` to start it with empty volumes".to_owned(),
            _ if why_pinned(service, self.name_of(&node)).is_some() => "it runs again when the node returns".to_owned(),
            Some(_) => {
                format!("`narun volume restore {instance}{select}` starts it from that snapshot on another node")
            }
            None if is_unique(spec) => {
                let start = match self.other_copy(service, index, &node) {
                    Some(other) => format!("starts it with the copy on `{other}`, which may be older"),
                    None => "lets another node run it with empty volumes".to_owned(),
                };
                format!("it runs again when the node returns; `narun volume delete {instance} --node {shown}` {start}")
            }
            None => "it has no snapshot, and runs again when the node returns".to_owned(),
        };
        if let Some(copy) = self.earlier_copy(service, &instance, &node).filter(|_| is_removed) {
            hint = format!("{copy}; {hint}");
        }
        match (self.transfers.open(&instance).filter(|open| !self.is_lost(&open.to)), spec.failover) {
            (Some(open), _) => hint = format!("a {} to `{}` is in progress", open.kind.word(), self.shown(&open.to)),
            (None, _) if self.is_switching_move(&instance) => {
                hint = format!("a move has not finished there; `narun node remove {shown}` returns to its source");
            }
            (None, Some(failover)) => match self.plan_failover(service, node) {
                Ok((own, _)) if own == sources => {
                    hint += &format!("; `failover` does so after {} s", failover.after_seconds);
                }
                Ok(_) => {
                    let after = failover.after_seconds;
                    hint += &format!(
                        "; after {after} s, `failover` uses the newest readable one without `consistency: none`"
                    );
                }
                Err(Blocked::TooOld) => message += "; no failover is possible, because that exceeds `maxAgeSeconds`",
                Err(Blocked::NoNode) => message += "; no failover is possible, because no other node can run it",
                Err(Blocked::NoSnapshot(volume)) => {
                    message +=
                        &format!("; no failover is possible, because `{volume}` has no consistent snapshot in reach");
                }
            },
            (None, None) => {}
        }
        Problem { subject: instance.to_string(), code: ProblemCode::VolumesOutOfReach, message, hint }
    }

    fn failure_problem(&self, service: &Service, instance: &InstanceId, custody: &Custody) -> Option<Problem> {
        let transfer = custody.open().unwrap_or(&custody.latest);
        let (kind, to) = (transfer.kind.word(), self.shown(&transfer.to));
        let cancel = format!("`narun volume cancel {instance}`");
        let is_unrestored = || self.volume_hold(service, instance.index, &transfer.to) == Some(Withheld::Unrestored);
        let (what, hint) = match (transfer.stage, &transfer.reason) {
            _ if transfer.origin != service.current.revision.origin => return None,
            (Stage::Failed, Some(reason)) if self.holders_of(service, instance.index).is_empty() && is_unrestored() => {
                (format!("has failed: {reason}"), format!("restore again; {cancel} starts it with empty volumes"))
            }
            (Stage::Failed, Some(reason)) if self.now.wall.since(transfer.started) < FAILURE_SHOWN => {
                (format!("has failed: {reason}"), format!("the volumes are unchanged; {cancel} dismisses this problem"))
            }
            (Stage::Switched, Some(reason)) => (format!("cannot finish: {reason}"), "narun retries".to_owned()),
            (stage, _) if stage.is_open() && self.nodes.is_member(&transfer.to) && self.is_lost(&transfer.to) => {
                ("waits for that node, which is down".to_owned(), format!("{cancel}, or restore on another node"))
            }
            _ => return None,
        };
        let message = format!("the {kind} to `{to}` {what}");
        Some(Problem { subject: instance.to_string(), code: ProblemCode::TransferFailed, message, hint })
    }

    /// Whether an instance waits for its volumes or its predecessor. [`Self::volume_problems`] reports what is not
    /// routine.
    pub(crate) fn is_waiting_to_start(&self, one: &InstanceView) -> bool {
        let mut assignments = self.assignments.get(&one.service).into_iter().flatten();
        let assignment = assignments.find(|it| it.index == one.index && it.node == Some(one.node_key));
        assignment.and_then(|it| it.withheld.as_ref()).is_some_and(|why| !why.is_caused_by_node())
    }

    /// How to recover the newest volumes of an instance that a member other than `lost` keeps as deleted.
    pub(crate) fn earlier_copy(&self, service: &Service, instance: &InstanceId, lost: &NodeKey) -> Option<String> {
        let copies = self.reports.deleted_volumes().filter(|(node, held)| {
            let is_kept = *node != lost && !self.node_settings.purged(node).contains(held);
            is_kept && held.id.instance == *instance && held.id.origin == service.current.revision.origin
        });
        let (node, held) = copies.max_by_key(|(_, held)| held.since)?;
        let (node, since) = (self.shown(node), held.since);
        Some(format!("`narun volume undelete {instance} --node {node}` recovers the copy set aside at {since}"))
    }
}
