//! Explains placement: why instances remain on a drained node, and why no node can take an unplaced instance. Pure.

use std::collections::BTreeMap;

use narun_core::ids::{NodeKey, ServiceName};
use narun_core::reason::Reason;
use narun_spec::{Place, Placement};

use crate::ClusterState;
use crate::services::Service;
use crate::services::eligibility::{Fit, Obstacle};
use crate::services::placement::Drain;
use crate::services::reservations::{Mebibytes, memory_of};
use crate::view::{DrainView, InstanceState, InstanceView, LeftView, NodeStatus};

const BEING_STOPPED: &str = "it is being stopped";

/// Why a node does not take an instance.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Why {
    Down,
    NotHeardOf,
    Drained,
    TellsTooLittle,
    /// The node is in a minority, and an instance needs this much memory.
    Full(Mebibytes),
    Obstacle(Obstacle),
}

impl Why {
    /// Describes this reason for `nodes` nodes.
    fn of(&self, nodes: usize) -> String {
        let (is, does, has) = if nodes == 1 { ("is", "does", "has") } else { ("are", "do", "have") };
        match self {
            Self::Down => format!("{nodes} {is} down"),
            Self::NotHeardOf => format!("{nodes} {has} not been seen yet"),
            Self::Drained => format!("{nodes} {is} drained"),
            Self::TellsTooLittle => format!("{nodes} {has} not reported enough yet"),
            Self::Full(memory) => format!(
                "{nodes} {has} less than {memory} MiB unreserved, and a minority of the nodes takes over only what fits"
            ),
            Self::Obstacle(Obstacle::Role) => format!("{nodes} {is} operator-only"),
            Self::Obstacle(Obstacle::NoBinary(platform)) => {
                format!("{nodes} {is} {platform}, for which there is no binary")
            }
            Self::Obstacle(Obstacle::NoProgram(program)) => format!("{nodes} {does} not have `{program}`"),
            Self::Obstacle(Obstacle::NoImages(reason)) => {
                format!("{nodes} cannot run container images ({})", reason.text())
            }
            Self::Obstacle(Obstacle::NoOwnNetwork) => {
                format!("{nodes} {does} not run as root, which an own network requires")
            }
            Self::Obstacle(Obstacle::Secret(name)) => format!("{nodes} may not read the secret `{name}`"),
            Self::Obstacle(Obstacle::Volumes(node)) => {
                format!("{nodes} {does} not have its volumes, which are on `{node}`")
            }
            Self::Obstacle(Obstacle::Unmet(constraint)) => format!("{nodes} {does} not meet `{constraint}`"),
        }
    }
}

impl ClusterState {
    /// A node's drain progress, and the instances that remain on it.
    pub(super) fn drain_view(&self, key: &NodeKey, instances: &[InstanceView]) -> Option<DrainView> {
        let drained = self.node_settings.drained(key)?;
        // These states have no process on the node.
        let nothing = [InstanceState::Pending, InstanceState::Stopped, InstanceState::Finished];
        let reported = |one: &&InstanceView| !nothing.contains(&one.state);
        let here = instances.iter().filter(|one| one.node_key == *key).filter(reported);
        let left = here.filter_map(|one| {
            let why = self.why_left(one, instances)?;
            Some(LeftView { service: one.service.clone(), index: one.index, why })
        });
        Some(DrainView { since: drained.since, asked_at: drained.asked_at.clone(), left: left.collect() })
    }

    /// Why an instance is still on its drained node. `None` if it does not count, because its node is down and the
    /// service is not missing it.
    fn why_left(&self, one: &InstanceView, instances: &[InstanceView]) -> Option<String> {
        let is_down = one.node_status == NodeStatus::Down;
        let Some(service) = self.services.get(&one.service).filter(|service| service.wants_instances()) else {
            return (!is_down).then(|| BEING_STOPPED.to_owned());
        };
        if !self.is_movable(service) {
            let why = match one.state {
                InstanceState::Stopping => BEING_STOPPED,
                _ => "it is bound to this node and stops once all movable instances have moved",
            };
            return (!is_down).then(|| why.to_owned());
        }
        let assignments = self.assignments.get(&one.service);
        let assignment = assignments.into_iter().flatten().find(|assignment| assignment.index == one.index);
        match assignment.and_then(|assignment| assignment.node) {
            None => (!is_down).then(|| BEING_STOPPED.to_owned()),
            Some(node) if node == one.node_key => {
                Some(format!("no other node can take it: {}", self.obstacles(service, Some(&one.node_key))))
            }
            Some(node) => {
                let there = instances
                    .iter()
                    .find(|other| (&other.service, other.index, other.node_key) == (&one.service, one.index, node));
                match there {
                    Some(there) if there.ready && there.current => (!is_down).then(|| BEING_STOPPED.to_owned()),
                    _ => Some(self.replacement(&node, there)),
                }
            }
        }
    }

    /// Whether a singleton that no node reports has a node that can run it.
    pub(super) fn is_between_holders(&self, service: &Service) -> bool {
        let mut members = self.nodes.members().keys();
        service.current.spec.singleton && members.any(|node| self.why_not(service, node).is_empty())
    }

    /// Why no node takes over a singleton from a lost one, whose last report still counts as its instance. `None` if
    /// one can, or if the singleton waits for the lost node itself.
    pub(super) fn successor_obstacles(&self, name: &ServiceName) -> Option<String> {
        let service = self.services.get(name).filter(|service| service.current.spec.singleton)?;
        let is_lost = self.is_lost(&self.assignments.get(name)?.first()?.node?);
        let is_free = || service.current.spec.placement.only_node().is_none() && self.lost_places(service).is_empty();
        (is_lost && is_free() && !self.is_between_holders(service)).then(|| self.obstacles(service, None))
    }

    /// Why no node other than `but` takes an instance of a service, with the number of nodes for each reason.
    pub(crate) fn obstacles(&self, service: &Service, but: Option<&NodeKey>) -> String {
        let nodes: Vec<&NodeKey> = self.nodes.members().keys().filter(|node| Some(*node) != but).collect();
        if nodes.is_empty() {
            return "there is no other node".to_owned();
        }
        let mut reasons: BTreeMap<Why, usize> = BTreeMap::new();
        for node in &nodes {
            for why in self.why_not(service, node) {
                *reasons.entry(why).or_default() += 1;
            }
        }
        let told: Vec<String> = reasons.iter().map(|(why, count)| why.of(*count)).collect();
        if told.is_empty() {
            return match &service.current.spec.placement {
                Placement::Named(places) if !places.iter().any(|place| self.is_member_place(&place.node)) => {
                    "no node that it names is a member".to_owned()
                }
                _ => "not all nodes have been seen yet".to_owned(),
            };
        }
        let other = if but.is_some() { "other " } else { "" };
        let plural = if nodes.len() == 1 { "" } else { "s" };
        format!("of {} {other}node{plural}, {}", nodes.len(), told.join(", "))
    }

    /// Why no node can run the `preDeploy` command that an instance of a service waits for, if so.
    pub(super) fn pre_deploy_obstacles(&self, name: &ServiceName, instances: &[InstanceView]) -> Option<String> {
        let service = self.services.get(name).filter(|service| !service.current.spec.pre_deploy.is_empty())?;
        let waits = |one: &InstanceView| {
            let reason = one.pending.as_ref().map_or(&one.error, |pending| &pending.reason);
            one.service == *name && reason.as_deref().map(Reason::parse) == Some(Reason::PreDeployPending)
        };
        (self.eligible(service).next().is_none() && instances.iter().any(waits)).then(|| self.obstacles(service, None))
    }

    /// Which members lack the program of a service that is to run on all of them.
    pub(super) fn missing_program(&self, name: &ServiceName) -> Option<String> {
        let program = self.programs.named().get(name)?;
        let service = self.services.get(name).filter(|service| service.wants_instances())?;
        let lacks = |node: &NodeKey| match self.fit(service, node) {
            Fit::Unfit(obstacles) => obstacles.iter().all(|obstacle| matches!(obstacle, Obstacle::NoProgram(_))),
            _ => false,
        };
        let is_for_all = matches!(service.current.spec.placement, Placement::EachNode { .. });
        let members = self.nodes.members().iter().filter(|(key, _)| is_for_all && lacks(key));
        let mut names: Vec<String> = members.map(|(_, member)| format!("`{}`", member.name)).collect();
        names.sort();
        let does = if names.len() == 1 { "does" } else { "do" };
        (!names.is_empty()).then(|| format!("does not run on {}, which {does} not have `{program}`", names.join(", ")))
    }

    /// Whether a service that runs on every member with its host program is still waiting for a member's report. Until
    /// then its rollout is incomplete.
    pub(crate) fn awaits_word_on_program(&self, service: &Service) -> bool {
        let is_for_all = matches!(service.current.spec.placement, Placement::EachNode { .. });
        let may_say = |node: &NodeKey| matches!(self.nodes.status(node).0, NodeStatus::Alive | NodeStatus::Suspect);
        is_for_all
            && service.wants_instances()
            && self.programs.named().contains_key(&service.name)
            && self.nodes.members().keys().any(|node| may_say(node) && self.fit(service, node) == Fit::Unknown)
    }

    fn why_not(&self, service: &Service, node: &NodeKey) -> Vec<Why> {
        match self.nodes.status(node).0 {
            NodeStatus::Down => return vec![Why::Down],
            NodeStatus::Unknown => return vec![Why::NotHeardOf],
            NodeStatus::Alive | NodeStatus::Suspect => {}
        }
        if self.drain_of(node) != Drain::No {
            return vec![Why::Drained];
        }
        match self.fit(service, node) {
            Fit::Fits if self.is_left_to_majority(&service.name) => {
                vec![Why::Full(memory_of(&service.current.spec))]
            }
            Fit::Fits => Vec::new(),
            Fit::Unknown => vec![Why::TellsTooLittle],
            Fit::Unfit(obstacles) => obstacles.into_iter().map(Why::Obstacle).collect(),
        }
    }

    fn replacement(&self, node: &NodeKey, there: Option<&InstanceView>) -> String {
        let name = self.name_of(node).map_or_else(|| node.short(), ToString::to_string);
        let state = there.map_or(InstanceState::Pending, |there| there.state);
        let mut text = format!("its replacement on `{name}` is {}", state.word());
        if state == InstanceState::Running {
            text.push_str(", but not ready yet");
        }
        if let Some(error) = there.and_then(|there| there.error.as_ref()) {
            text.push_str(&format!(": {error}"));
        }
        text
    }

    fn is_member_place(&self, place: &Place) -> bool {
        matches!(place, Place::Node(name) if self.nodes.by_name(name).is_some())
    }
}
