//! Validates the shared volumes of an app, and chooses their node. Pure.

use std::cmp::Reverse;

use narun_core::feature::Feature;
use narun_core::ids::{NodeKey, NodeName};
use narun_core::refusal::Refusal;
use narun_crdt::admission::Admission;
use narun_crdt::revision::VolumeKey;
use narun_spec::app::owner_name;
use narun_spec::{NamedPlace, Place, Placement, ServiceSpec};

use super::{NewPart, Up};
use crate::ClusterState;
use crate::services::eligibility::Work;
use crate::services::placement::{Drain, score};
use crate::volumes::placement::moving_hint;
use crate::volumes::renames::keys;

/// The fields that the specification of an owner may have.
const OWNER_FIELDS: [&str; 6] = ["name", "tag", "description", "volumes", "nodes", "replicas"];

impl NewPart {
    pub(crate) fn owns_shared_volumes(&self) -> bool {
        self.spec.owns_shared_volumes(!self.images.is_empty())
    }
}

impl Up {
    pub(crate) fn sharers(&self) -> impl Iterator<Item = &NewPart> {
        self.parts.iter().filter(|part| part.spec.shares_volumes())
    }

    /// Checks that the parts mount only declared volumes.
    pub(super) fn check_shared_volumes(&self) -> Result<(), Refusal> {
        let is_owner =
            |part: &&NewPart| part.owns_shared_volumes() && Some(&part.spec.name) == owner_name(&self.app).as_ref();
        let declared = self.parts.iter().find(is_owner).map_or(&[][..], |owner| &owner.spec.volumes);
        let mut mounted = self.parts.iter().flat_map(|part| &part.spec.shared_volumes);
        match mounted.find(|mount| declared.iter().all(|volume| volume.name != mount.name)) {
            Some(mount) => Err(Refusal::invalid(format!("the app has no shared volume `{}`", mount.name))),
            None => Ok(()),
        }
    }
}

impl ClusterState {
    /// Validates the owner of an app's shared volumes, and sets its node.
    pub(super) fn check_shared_owner(&self, up: &Up, spec: &mut ServiceSpec) -> Result<(), Refusal> {
        self.all_know("`sharedVolumes`", Feature::SharedVolumes)?;
        if let Some(field) = spec.given_fields().find(|field| !OWNER_FIELDS.contains(&field.as_str())) {
            return Err(Refusal::invalid(format!("it has no program, and cannot have `{field}`")));
        }
        self.check_backups(spec)?;
        let (owner, mut parts) = (&spec.name, self.sharers(&spec.name));
        let origin = self.next_origin(up, spec).unwrap_or_else(|| self.origin_of(owner));
        let is_replaced = self.last_of_deleted(owner).is_some_and(|last| last.origin != origin);
        if is_replaced && parts.next().is_some() && !up.allows_empty_volumes {
            return Err(Refusal::conflict(format!("the shared volumes were deleted with `{owner}`")).hint(format!(
                "`narun service restore {owner}` restores them; `--empty-volumes` starts without them"
            )));
        }
        let node = self.shared_node(up, spec)?;
        spec.placement = Placement::Named(vec![NamedPlace { node: Place::Node(node), replicas: 1 }]);
        Ok(())
    }

    /// The node that has the volumes, or else the best one for all parts that mount them.
    fn shared_node(&self, up: &Up, spec: &ServiceSpec) -> Result<NodeName, Refusal> {
        let owner = &spec.name;
        let holders = self.holders_under_any_name(up, spec);
        // A concurrent revision may have undone the change of `nodes` that belongs to a move.
        let known = self.services.get(owner);
        let moved = known.and_then(|known| self.transferred(known).next()).and_then(|(_, node)| self.name_of(&node));
        let current = moved.or_else(|| known?.home_name());
        let home = match (current, holders.first()) {
            (Some(name), _) if self.nodes.by_name(name).is_none() && !up.allows_empty_volumes => {
                return Err(Refusal::conflict(format!("the shared volumes were on `{name}`, which is not a member"))
                    .hint(format!(
                        "`narun volume restore {owner}-0` restores their snapshots; `--empty-volumes` starts without them"
                    )));
            }
            (Some(name), _) => self.nodes.by_name(name),
            (None, first) => first.and_then(|(node, _)| self.nodes.members().get(node)),
        };
        let with_paths = || up.sharers().filter(|part| part.spec.node_paths().next().is_some());
        let of_paths = with_paths().find_map(|part| Some((&part.name, self.node_for_paths(up, &part.spec)?)));
        let is_bound =
            |part: &NewPart| self.services.get(&part.spec.name).is_some_and(|it| it.current.spec.shares_volumes());
        if let Some(((part, node), home)) = of_paths.as_ref().zip(home)
            && *node != home.name
            && !with_paths().all(|part| is_bound(part) && self.node_with_paths(&part.spec.name).is_some())
        {
            let text =
                format!("the host paths of `{part}` are on `{node}`, but the shared volumes are on `{}`", home.name);
            return Err(Refusal::conflict(text).hint(format!("run `narun volume move {owner}-0 --node {node}`")));
        }
        let of_paths = with_paths().next().map(|_| of_paths.map_or(self.config.name.clone(), |(_, node)| node));
        let home = home.or_else(|| self.nodes.by_name(&of_paths?));
        let unsuitability = |member: &Admission, part: &NewPart| {
            self.unsuitability(Work { spec: &part.spec, images: &part.images }, member)
        };
        if let Some(home) = home {
            let unfit = up.sharers().find(|part| unsuitability(home, part).is_none());
            if let Some(part) = unfit.filter(|_| self.drain_of(&home.key) == Drain::No) {
                let text = format!("`{}` cannot run on `{}`, which has the shared volumes", part.name, home.name);
                return Err(Refusal::conflict(text).hint(moving_hint(&format!("{owner}-0"))));
            }
            let is_elsewhere = |(node, key): &&(NodeKey, VolumeKey)| *node != home.key && key.service != *owner;
            let Some((_, key)) = holders.iter().find(is_elsewhere) else { return Ok(home.name.clone()) };
            let text = format!("`{key}` is not on `{}`, which has the shared volumes", home.name);
            return Err(
                Refusal::conflict(text).hint(format!("run `narun volume move {}-0 --node {}`", key.service, home.name))
            );
        }
        let (room, is_named) = (self.room(), |name: &NodeName| spec.named_nodes().any(|named| named == name));
        let rank = |member: &Admission| {
            let unsuitability = up.sharers().map(|part| unsuitability(member, part)).sum::<Option<u32>>()?;
            let (key, is_down) = (&member.key, !self.is_up(&member.key));
            Some((!is_named(&member.name), is_down, unsuitability, Reverse(room.unreserved(key)), score(owner, 0, key)))
        };
        let workers = self.nodes.members().values().filter(|member| member.role.carries_work());
        let best = workers.filter_map(|member| Some((rank(member)?, &member.name))).min();
        best.map(|(_, name)| name.clone()).ok_or_else(|| {
            Refusal::invalid("no node can run all the parts that mount the shared volumes")
                .hint("compare their `constraints` and platforms with `narun node list`")
        })
    }

    /// The nodes that have data for a new specification of the owner, each with the name of that data.
    fn holders_under_any_name(&self, up: &Up, spec: &ServiceSpec) -> Vec<(NodeKey, VolumeKey)> {
        let origin = self.next_origin(up, spec).unwrap_or_else(|| self.origin_of(&spec.name));
        let own: Vec<VolumeKey> = keys(spec, origin).map(|(key, _)| key).collect();
        let former = self.next_renames(spec, origin, Some(&up.app)).into_iter().flat_map(|it| [it.from, it.to]);
        let holders = |key: VolumeKey| {
            let first = self.copies_of(&key).filter(|(_, id)| id.instance.index == 0);
            first.map(|(node, _)| (*node, key.clone())).collect::<Vec<_>>()
        };
        own.into_iter().chain(former).flat_map(holders).collect()
    }
}
