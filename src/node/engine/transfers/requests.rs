//! Users' requests to restore, move and cancel. Pure: everything is validated before the ledger issues a generation.

use std::collections::BTreeSet;

use rand::RngExt;

use narun_core::feature::Feature;
use narun_core::ids::{InstanceId, NodeKey, NodeName, ServiceName, VolumeName};
use narun_core::refusal::Refusal;
use narun_crdt::snapshot::SnapshotId;
use narun_crdt::transfer::{Custody, Kind, Source, Stage, Transfer};
use narun_ledger_core::command::{CommandError, Reply};
use narun_ledger_core::generation::Purpose;
use narun_ledger_core::question::Answer as LedgerAnswer;
use narun_spec::{NamedPlace, Place, Placement, RunMode};

use super::holds::{excludes, is_unique};
use super::{GenerationCall, call_generation, write_transfer};
use crate::ClusterState;
use crate::effect::Response;
use crate::out::Out;
use crate::requests::Answer;
use crate::services::Service;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TransferRequest {
    /// Fills one volume or all of them from a snapshot, by default the newest.
    Restore {
        places: Places,
        volume: Option<VolumeName>,
        snapshot: Option<SnapshotId>,
        dry_run: bool,
    },
    Move {
        places: Places,
        dry_run: bool,
    },
    /// Records a failed restore of an instance without volumes, so that it does not start with empty ones.
    Await(InstanceId),
    Cancel(InstanceId),
    /// Only checks that the caller may read and write the data of a service.
    Authorize(ServiceName),
    /// The latest transfer of each instance.
    List,
}

/// An instance, and the nodes that a user has named for it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Places {
    pub instance: InstanceId,
    /// Selects the instance if several nodes have one with that index.
    pub from: Option<NodeName>,
    pub to: Option<NodeName>,
}

impl TransferRequest {
    /// Whether the request changes nothing.
    pub fn is_reading(&self) -> bool {
        matches!(
            self,
            Self::List | Self::Authorize(_) | Self::Restore { dry_run: true, .. } | Self::Move { dry_run: true, .. }
        )
    }
}

fn busy(instance: &InstanceId, what: &str) -> Refusal {
    Refusal::conflict(format!("another {what} of `{instance}` is in progress"))
        .hint(format!("`narun volume transfers` shows it, and `narun volume cancel {instance}` cancels it"))
}

/// An instance's node. A node that `nodes` names need not be a member.
type Current = (Option<NodeKey>, Option<NodeName>);

/// Returns `None` if the response waits for the ledger.
pub(crate) fn transfer_request(
    cluster: &ClusterState,
    id: u64,
    request: TransferRequest,
    out: &mut Out,
) -> Option<Answer> {
    let dry_run = request.is_reading();
    let (planned, Places { instance, .. }) = match request {
        TransferRequest::List => return Some(Ok(Response::Transfers(cluster.transfer_views()))),
        TransferRequest::Authorize(_) => return Some(Ok(Response::Transfers(Vec::new()))),
        TransferRequest::Cancel(instance) => return Some(cancel_transfer(cluster, &instance, out)),
        TransferRequest::Await(instance) => {
            let places = Places { instance, from: None, to: None };
            (plan_await(cluster, &places, out), places)
        }
        TransferRequest::Move { places, .. } => (plan_move(cluster, &places, out), places),
        TransferRequest::Restore { places, volume, snapshot, .. } => {
            (plan_restore(cluster, &places, volume.as_ref(), snapshot, out), places)
        }
    };
    let transfer = match planned {
        Ok(transfer) if !dry_run => transfer,
        planned => {
            return Some(planned.map(|it| Response::Transfers(vec![cluster.transfer_view(&instance, &it)])));
        }
    };
    let command = (instance.clone(), transfer.generation - 1, Purpose::Raise);
    call_generation(GenerationCall::Issue(Some(id), instance, Box::new(transfer)), command, out);
    None
}

/// Records a requested transfer once the ledger has responded.
pub(super) fn start_requested(
    cluster: &ClusterState,
    instance: &InstanceId,
    planned: Transfer,
    answer: &LedgerAnswer,
    out: &mut Out,
) -> Answer {
    let is_singleton = cluster.services.get(&instance.service).is_some_and(|it| it.current.spec.singleton);
    let generation = match answer {
        _ if cluster.transfers.generation(instance) >= planned.generation => {
            return Err(busy(instance, "transfer"));
        }
        LedgerAnswer::Applied { reply: Reply::Generation(generation), .. } => *generation,
        LedgerAnswer::Applied { reply: Reply::Refused(CommandError::Outdated), .. } => {
            return Err(busy(instance, "transfer"));
        }
        _ if is_singleton => {
            let text = format!("`{}` is a singleton, and the ledger is unavailable", instance.service);
            return Err(
                Refusal::unavailable(text).hint("`narun status` shows its voters; see also `narun ledger recover`")
            );
        }
        // The lost node may have been the only voter. The catalog then picks one winner.
        _ => planned.generation,
    };
    let transfer = Transfer { generation, ..planned };
    let view = cluster.transfer_view(instance, &transfer);
    write_transfer(cluster, instance, Custody::of(transfer), out);
    Ok(Response::Transfers(vec![view]))
}

fn cancel_transfer(cluster: &ClusterState, instance: &InstanceId, out: &mut Out) -> Answer {
    let latest = cluster.transfers.all.get(instance).map(|custody| custody.latest.clone());
    match latest {
        Some(latest) if latest.stage < Stage::Cancelled => {
            let reason = latest.reason.clone().or_else(|| Some("a user has cancelled it".to_owned()));
            let cancelled = Transfer { stage: Stage::Cancelled, reason, ..latest };
            let view = cluster.transfer_view(instance, &cancelled);
            write_transfer(cluster, instance, Custody::of(cancelled), out);
            Ok(Response::Transfers(vec![view]))
        }
        Some(Transfer { stage: Stage::Switched, kind, to, .. }) => {
            let to = cluster.shown(&to);
            let text = format!("the {} has already switched `{instance}` to `{to}`", kind.word());
            Err(Refusal::conflict(text)
                .hint(format!("if that node is lost, `narun node remove {to}` returns to the previous volumes")))
        }
        _ => Ok(Response::Transfers(Vec::new())),
    }
}

fn plan_move(cluster: &ClusterState, places: &Places, out: &mut Out) -> Result<Transfer, Refusal> {
    let (id, instance) = (new_transfer_id(out), &places.instance);
    let service = cluster.transferable(instance)?;
    // `--node` is the destination, so it selects no instance.
    let current = cluster.current_place(service, &Places { to: None, ..places.clone() })?;
    let volumes = cluster
        .volumes_in_use(service)
        .filter(|(node, held)| (Some(**node), &held.id.instance) == (current.0, instance));
    let of = |name: &VolumeName| Source { volume: name.clone(), snapshot: id, taken_from: name.clone() };
    let sources: Vec<Source> = volumes.map(|(_, held)| of(&held.id.name)).collect();
    let (Some(from), Some(name), false) = (&current.0, &current.1, sources.is_empty()) else {
        let hint = match cluster.volumes_in_use(service).any(|(_, held)| held.id.instance == *instance) {
            true if current.0.is_some() => "they are on another node; see `narun volume list`",
            true => "it has not written to its volumes, so they do not bind it; `nodes` chooses its node",
            false => "volumes are created when the instance first starts; see `narun volume list`",
        };
        return Err(Refusal::not_found(format!("`{instance}` has no volumes to move")).hint(hint));
    };
    let mut sharers = cluster.sharers(&service.name);
    if let Some((part, path)) = sharers.find_map(|it| Some((&it.name, it.current.spec.node_paths().next()?))) {
        let text = format!("`{part}` would move with `{instance}`, and leave `{}` of `{name}`", path.escape_debug());
        return Err(Refusal::conflict(text).hint("deploy the app without that mount, move it, and add the mount again"));
    }
    if !cluster.is_up(from) {
        let text = format!("the volumes of `{instance}` are on `{name}`, which is down");
        return Err(Refusal::unavailable(text).hint(format!(
            "try again when it is up; `narun volume restore {instance}` starts from a snapshot instead"
        )));
    }
    if places.to.as_ref() == Some(name) {
        return Err(Refusal::conflict(format!("`{instance}` is already on `{name}`")));
    }
    let to = cluster.other_node(service, places, &current, &[])?;
    cluster.check_none_waits(service, instance, &to)?;
    cluster.check_restartable(instance, from)?;
    cluster.check_leavable(instance, from)?;
    Ok(cluster.new_transfer(service, instance, (id, Kind::Move), (current, to), sources))
}

fn plan_await(cluster: &ClusterState, places: &Places, out: &mut Out) -> Result<Transfer, Refusal> {
    let (id, instance) = (new_transfer_id(out), &places.instance);
    let service = cluster.transferable(instance)?;
    let current = cluster.current_place(service, places)?;
    let to = current.0.unwrap_or(cluster.me);
    if !cluster.holders_of(service, instance.index).is_empty()
        || cluster.volume_hold(service, instance.index, &to).is_some()
    {
        return Err(Refusal::conflict(format!("`{instance}` has volumes, or already waits for them")));
    }
    let planned = cluster.new_transfer(service, instance, (id, Kind::Restore), (current, to), Vec::new());
    Ok(Transfer { stage: Stage::Failed, reason: Some("the backup lacks its volumes".to_owned()), ..planned })
}

fn plan_restore(
    cluster: &ClusterState,
    places: &Places,
    volume: Option<&VolumeName>,
    snapshot: Option<SnapshotId>,
    out: &mut Out,
) -> Result<Transfer, Refusal> {
    let (id, instance) = (new_transfer_id(out), &places.instance);
    let service = cluster.transferable(instance)?;
    let current = cluster.current_place(service, places)?;
    current.0.map_or(Ok(()), |from| cluster.check_restartable(instance, &from))?;
    let volumes = service.current.spec.volumes.iter().map(|volume| &volume.name);
    let volumes: Vec<&VolumeName> = volumes.filter(|name| volume.is_none_or(|volume| volume == *name)).collect();
    if let Some(volume) = volume.filter(|_| volumes.is_empty()) {
        return Err(Refusal::not_found(format!("`{}` has no volume `{volume}`", service.name)));
    }
    let mut sources = match snapshot {
        Some(snapshot) => cluster.sources_in(service, snapshot, &volumes)?,
        None => cluster.default_sources(service, instance, current.0)?,
    };
    sources.retain(|source| volumes.contains(&&source.volume));
    if sources.is_empty() {
        let text = format!("`{instance}` has no snapshot that can be read");
        return Err(Refusal::not_found(text)
            .hint("`narun volume snapshots` lists the snapshots of all services; `--snapshot ID` selects one"));
    }
    let alive = current.0.filter(|from| cluster.is_up(from));
    let to = match alive {
        Some(from) if places.to.is_none() || places.to == current.1 => from,
        _ => cluster.other_node(service, places, &current, &sources)?,
    };
    cluster.check_none_waits(service, instance, &to)?;
    alive.filter(|from| *from != to).map_or(Ok(()), |from| cluster.check_leavable(instance, &from))?;
    let mut left = cluster.volumes_of(service).filter(|(node, held)| {
        let is_filled = sources.iter().any(|source| source.volume == held.id.name);
        (Some(**node), &held.id.instance) == (alive, instance) && **node != to && !is_filled
    });
    if let Some((_, held)) = left.next() {
        let text = format!("the volume `{}` would stay behind: this restore has no snapshot of it", held.id);
        return Err(
            Refusal::conflict(text).hint(format!("restore without `--node`, then run `narun volume move {instance}`"))
        );
    }
    Ok(cluster.new_transfer(service, instance, (id, Kind::Restore), (current, to), sources))
}

pub(super) fn new_transfer_id(out: &mut Out) -> SnapshotId {
    SnapshotId(out.rng.random())
}

impl ClusterState {
    /// The services whose data a request reads or replaces.
    pub(crate) fn services_of_transfer(&self, request: &TransferRequest) -> BTreeSet<ServiceName> {
        let (instance, snapshot) = match request {
            TransferRequest::Restore { places, snapshot, .. } => (Some(&places.instance), *snapshot),
            TransferRequest::Move { places, .. } => (Some(&places.instance), None),
            TransferRequest::Await(instance) | TransferRequest::Cancel(instance) => (Some(instance), None),
            TransferRequest::Authorize(service) => return [service.clone()].into(),
            TransferRequest::List => (None, None),
        };
        let sources = snapshot.into_iter().flat_map(|id| self.snapshots.with_id(id)).map(|it| &it.volume.instance);
        instance.into_iter().chain(sources).map(|instance| instance.service.clone()).collect()
    }

    /// The service of an instance for which a transfer can start.
    fn transferable(&self, instance: &InstanceId) -> Result<&Service, Refusal> {
        self.all_know("restores and moves of volumes", Feature::Snapshots)?;
        let service = self.existing(&instance.service)?;
        let spec = &service.current.spec;
        if !spec.has_volumes() {
            return Err(Refusal::invalid(format!("`{}` has no volumes", service.name)));
        }
        let replicas = match &spec.placement {
            _ if spec.mode != RunMode::Service => 1,
            Placement::Cluster { replicas } | Placement::EachNode { replicas } => *replicas,
            Placement::Named(places) => places.iter().map(|place| place.replicas).max().unwrap_or(0),
        };
        if instance.index >= replicas {
            let text = format!("no instance `{instance}`: the last index is {}", replicas.saturating_sub(1));
            return Err(Refusal::not_found(text));
        }
        // Another transfer can take over from a node that is lost, or that cannot put the volumes in place.
        let is_advancing = |open: &&Transfer| self.is_up(&open.to) && open.reason.is_none();
        match self.transfers.open(instance).filter(is_advancing) {
            Some(open) => Err(busy(instance, open.kind.word())),
            None => Ok(service),
        }
    }

    /// The nodes that have an instance's current volumes.
    pub(crate) fn holders_of(&self, service: &Service, index: u32) -> BTreeSet<NodeKey> {
        let bound = self.transferred(service).find(|(at, _)| *at == index && is_unique(&service.current.spec));
        let all = self.volumes_of(service).filter(|(_, held)| held.id.instance.index == index).map(|(node, _)| *node);
        bound.map_or_else(|| all.collect(), |(_, node)| [node].into())
    }

    fn current_place(&self, service: &Service, Places { instance, from, to }: &Places) -> Result<Current, Refusal> {
        let spec = &service.current.spec;
        let by_name = |name: &NodeName| (self.nodes.by_name(name).map(|member| member.key), Some(name.clone()));
        if let Some(name) = from {
            let is_named = matches!(spec.placement, Placement::Named(_)) && !excludes(spec, name);
            return if is_named { Ok(by_name(name)) } else { self.member(name).map(|_| by_name(name)) };
        }
        let mut holders = self.holders_of(service, instance.index);
        match &spec.placement {
            Placement::Named(places) if places.len() == 1 && holders.len() != 1 => {
                if let Place::Node(name) = &places[0].node {
                    return Ok(by_name(name));
                }
            }
            Placement::Cluster { .. } if holders.len() > 1 && service.is_spread() => {
                let assignments = self.assignments.get(&service.name).into_iter().flatten();
                holders = assignments.filter(|it| it.index == instance.index).filter_map(|it| it.node).collect();
            }
            _ => {}
        }
        match to {
            Some(to) if !is_unique(spec) && !excludes(spec, to) => Ok(by_name(to)),
            _ if holders.len() == 1 || (holders.is_empty() && is_unique(spec)) => {
                Ok((holders.first().copied(), holders.first().and_then(|node| self.name_of(node)).cloned()))
            }
            _ => Err(Refusal::invalid(format!("several nodes can have an instance `{instance}`"))
                .hint("`--from NODE` selects one of them")),
        }
    }

    /// The node that takes an instance from its current node.
    fn other_node(
        &self,
        service: &Service,
        places: &Places,
        (from, from_name): &Current,
        sources: &[Source],
    ) -> Result<NodeKey, Refusal> {
        let (instance, spec) = (&places.instance, &service.current.spec);
        if let Some(why) = why_pinned(service, from_name.as_ref()) {
            return Err(Refusal::invalid(format!("`{instance}` cannot change its node: {why}")));
        }
        let Some(name) = &places.to else {
            let best = self.destinations(service, (instance.index, *from), sources).first().copied();
            return best.ok_or_else(|| {
                Refusal::conflict(format!("no other node can run `{instance}`"))
                    .hint(format!("`narun volume move {instance} --node NAME` reports what a node lacks"))
            });
        };
        let node = self.member(name)?.key;
        let why = match !is_unique(spec) && !excludes(spec, name) {
            true => Some("it has an instance of its own".to_owned()),
            false if from_name.as_ref().is_none_or(|from| excludes(spec, from)) && excludes(spec, name) => {
                Some("`nodes` does not name it".to_owned())
            }
            false => self.why_cannot_take(service, &node),
        };
        match why {
            Some(why) => Err(Refusal::conflict(format!("`{name}` cannot run `{instance}`: {why}"))),
            None => Ok(node),
        }
    }

    /// A transfer with the next generation that the catalog allows.
    pub(super) fn new_transfer(
        &self,
        service: &Service,
        instance: &InstanceId,
        (id, kind): (SnapshotId, Kind),
        ((from, from_name), to): (Current, NodeKey),
        sources: Vec<Source>,
    ) -> Transfer {
        let origin = service.current.revision.origin;
        Transfer {
            generation: self.transfers.generation(instance).saturating_add(1),
            id,
            stage: if kind == Kind::Move { Stage::Copying } else { Stage::Loading },
            kind,
            origin,
            from,
            from_name,
            to,
            started: self.now.wall,
            sources,
            boot: 0,
            displaced: Vec::new(),
            reason: None,
            lost: if kind == Kind::Move { self.lost_snapshots(instance, origin) } else { Vec::new() },
            unreadable: Vec::new(),
            data_at: None,
            may_return: false,
        }
    }
}

/// Why no transfer can give an instance on the node `from` another node.
pub(super) fn why_pinned(service: &Service, from: Option<&NodeName>) -> Option<&'static str> {
    let is_shared =
        |place: &NamedPlace| place.replicas > 1 && matches!(&place.node, Place::Node(name) if Some(name) == from);
    match &service.current.spec.placement {
        _ if is_unique(&service.current.spec) => None,
        Placement::Named(places) if places.iter().any(is_shared) => Some("`nodes` gives its node several instances"),
        Placement::Named(_) => None,
        Placement::Cluster { .. } | Placement::EachNode { .. } => Some("every node has an instance of its own"),
    }
}
