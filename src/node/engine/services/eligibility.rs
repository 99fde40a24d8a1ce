//! Whether a node can run a service and hold its leases, by comparing the service's binaries and constraints with what
//! the node reports. Pure.
//!
//! If a node stops meeting the constraints, the instances that narun has placed there move. An instance that is bound
//! to the node by name stops and reports the reason.

use std::collections::BTreeMap;
use std::fmt;

use narun_core::capacity::{Capacity, NoImages};
use narun_core::ids::{NodeKey, NodeName, SecretName};
use narun_core::image::Image;
use narun_core::platform::Platform;
use narun_core::traffic::Port;
use narun_crdt::admission::{Admission, Role};
use narun_crdt::roster::Facts;
use narun_spec::backup::Consistency;
use narun_spec::traffic::{Route, Target};
use narun_spec::{Constraints, NamedPlace, Place, Placement, ServiceSpec, queue_labels};

use super::placement::Drain;
use super::{Service, programs};
use crate::ClusterState;

/// Whether a node can run a service.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Fit {
    Fits,
    /// The node has not reported enough yet. It keeps the instances that it reports, since it evidently can run them.
    Unknown,
    /// The node cannot run the service. Holds at least one reason, without duplicates.
    Unfit(Vec<Obstacle>),
}

/// One reason why a node cannot run a service.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Obstacle {
    /// The node is an operator-only member.
    Role,
    /// There is no binary for the node's platform.
    NoBinary(Platform),
    /// The node lacks the host program that the service runs.
    NoProgram(String),
    /// The service runs in a container image, which the node cannot mount.
    NoImages(NoImages),
    /// The node cannot provide the own network that the service needs, and another node can.
    NoOwnNetwork,
    /// The node does not meet this constraint, given as written in the specification.
    Unmet(String),
    /// This secret is restricted to other nodes.
    Secret(SecretName),
    /// The service's volumes are on this other node.
    Volumes(NodeName),
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Role => f.write_str("it is an operator-only node and runs no workloads"),
            Self::NoBinary(platform) => write!(f, "there is no binary for {platform}"),
            Self::NoProgram(program) => write!(f, "it does not have `{program}`"),
            Self::NoImages(reason) => write!(f, "it cannot run container images: {}", reason.text()),
            Self::NoOwnNetwork => f.write_str("it does not run as root, which an own network requires"),
            Self::Unmet(constraint) => write!(f, "the constraint `{constraint}` is not met"),
            Self::Volumes(node) => write!(f, "its volumes are on `{node}`"),
            Self::Secret(name) => {
                write!(f, "the secret `{name}` is restricted to other nodes: see `narun secret list -o json`")
            }
        }
    }
}

/// Why a node cannot hold a lease of a service.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Ineligible {
    /// The node is an operator-only member.
    Role,
    /// The specification names other nodes.
    NotNamed,
    Drained,
    /// The node has not reported enough yet.
    Untold,
    /// The node cannot run the service. Holds at least one reason.
    Unfit(Vec<Obstacle>),
}

/// The parts of a workload that determine where it can run.
#[derive(Clone, Copy, Debug)]
pub struct Work<'a> {
    pub spec: &'a ServiceSpec,
    /// The binaries.
    pub images: &'a [Image],
}

/// The properties of a member that determine what it can run.
#[derive(Clone, Copy, Debug)]
pub struct Worker<'a> {
    pub name: &'a NodeName,
    pub role: Role,
    pub is_drained: bool,
    /// `None` until the member has reported.
    pub told: Option<Told<'a>>,
}

/// What a node reports about itself.
#[derive(Clone, Copy, Debug)]
pub struct Told<'a> {
    pub platform: &'a Platform,
    pub labels: &'a BTreeMap<String, String>,
    pub capacity: Option<&'a Capacity>,
    /// For each host program that a service runs, whether the node has it.
    pub programs: &'a BTreeMap<String, bool>,
}

impl<'a> From<&'a Facts> for Told<'a> {
    fn from(facts: &'a Facts) -> Self {
        let Facts { platform, labels, programs, .. } = facts;
        Self { platform, labels, capacity: facts.capacity.as_ref(), programs }
    }
}

impl ClusterState {
    /// Whether a member can run a service.
    pub(crate) fn fit(&self, service: &Service, node: &NodeKey) -> Fit {
        match self.fit_in_any_network(service, node) {
            Fit::Fits if self.lacks_network(service, node) => Fit::Unfit(vec![Obstacle::NoOwnNetwork]),
            fit => fit,
        }
    }

    /// Whether a service that needs its own network avoids this node. It does so only if a node with root can run it,
    /// and it never leaves its instances or volumes, so a join stops nothing.
    fn lacks_network(&self, service: &Service, node: &NodeKey) -> bool {
        let (spec, is_part) = (&service.current.spec, service.current.revision.app.is_some());
        let is_root = |node: &NodeKey| Some(self.reports.facts(node)?.capacity.as_ref()?.is_root);
        let is_better = |other: &NodeKey| {
            is_root(other) == Some(true)
                && self.drain_of(other) == Drain::No
                && self.fit_in_any_network(service, other) == Fit::Fits
        };
        prefers_root(spec, is_part)
            && is_root(node) == Some(false)
            && self.reports.report(&service.name, node).is_none_or(|report| report.instances.is_empty())
            && self.volumes_of(self.owner_for(service).unwrap_or(service)).all(|(holder, _)| holder != node)
            && self.nodes.members().keys().any(is_better)
    }

    fn fit_in_any_network(&self, service: &Service, node: &NodeKey) -> Fit {
        let role = self.nodes.members().get(node).map(|member| member.role);
        let fit = fit(Work::of(service), role.unwrap_or(Role::MEMBER), self.reports.facts(node).map(Told::from));
        match (fit, self.closed_to(service, node)) {
            (fit, closed) if closed.is_empty() => fit,
            (Fit::Unfit(obstacles), closed) => Fit::Unfit([obstacles, closed].concat()),
            (_, closed) => Fit::Unfit(closed),
        }
    }

    /// The obstacles caused by secrets, volumes and queues that belong to other nodes.
    fn closed_to(&self, service: &Service, node: &NodeKey) -> Vec<Obstacle> {
        let closed = self.secrets.closed_to(&service.current.spec, node).into_iter().map(Obstacle::Secret);
        let queue =
            self.reports.facts(node).and_then(|facts| queue_labels::closed(&service.current.spec, &facts.labels));
        let queue = queue.map(|queue| Obstacle::Unmet(format!("queue: {queue}")));
        closed.chain(self.lacks_volumes(service, node)).chain(queue).collect()
    }

    /// A constraint that a node is known not to meet, as written in the specification.
    pub(crate) fn unmet_constraint(&self, spec: &ServiceSpec, node: &NodeKey) -> Option<String> {
        let facts = self.reports.facts(node)?;
        held_against(&spec.constraints, &facts.labels, &facts.platform, facts.capacity.as_ref()).unmet.pop()
    }

    /// Why a member could not run a service even if it had the volumes and `nodes` named it.
    pub(crate) fn why_cannot_take(&self, service: &Service, node: &NodeKey) -> Option<String> {
        let obstacles = match self.fit_in_any_network(service, node) {
            _ if !self.is_up(node) => return Some("it is down".to_owned()),
            _ if self.drain_of(node) != Drain::No => return Some("it is drained".to_owned()),
            Fit::Unknown => return Some("it has not reported what it can run".to_owned()),
            Fit::Fits if service.owns_shared_volumes() => {
                let why = |it: &Service| Some(format!("`{}`: {}", it.name, self.why_cannot_take(it, node)?));
                return self.sharers(&service.name).find_map(why);
            }
            Fit::Fits => Vec::new(),
            Fit::Unfit(obstacles) => obstacles,
        };
        let network = self.lacks_network(service, node).then_some(Obstacle::NoOwnNetwork);
        obstacles.into_iter().chain(network).find(|it| !matches!(it, Obstacle::Volumes(_))).map(|it| it.to_string())
    }

    /// Why a member cannot hold a lease of a service, or `None` if it can.
    pub(crate) fn ineligible(&self, service: &Service, node: &NodeKey, member: &Admission) -> Option<Ineligible> {
        let told = self.reports.facts(node).map(Told::from);
        let is_drained = self.drain_of(node) != Drain::No;
        let ineligible =
            ineligible(Work::of(service), Worker { name: &member.name, role: member.role, is_drained, told });
        ineligible.or_else(|| {
            let mut closed = self.closed_to(service, node);
            closed.extend(self.lacks_network(service, node).then_some(Obstacle::NoOwnNetwork));
            (!closed.is_empty()).then_some(Ineligible::Unfit(closed))
        })
    }

    /// A note for a service with an own network, if it may run on a node that cannot provide one.
    pub(crate) fn host_network_note(&self, spec: &ServiceSpec, images: &[Image], is_part: bool) -> Option<String> {
        if !spec.wants_own_network() {
            return None;
        }
        let nodes = self.eligible_capacities(Work { spec, images });
        let is_avoided = prefers_root(spec, is_part) && nodes.values().any(|capacity| capacity.is_root);
        let (node, _) = nodes.iter().find(|(_, capacity)| !capacity.is_root && !is_avoided)?;
        Some(format!(
            "node `{node}` does not run as root, so an instance there uses the host's network: it cannot resolve the \
             names of services, and routes reach only its `ports`; an image that changes its user also needs `user`"
        ))
    }

    /// A note for a service whose snapshots freeze it, if it may run on a node that has no cgroups.
    pub(crate) fn freeze_note(&self, spec: &ServiceSpec, images: &[Image]) -> Option<String> {
        let consistency = spec.volumes.iter().filter_map(|volume| Some(volume.backup.as_ref()?.consistency)).max();
        if consistency != Some(Consistency::Freeze) {
            return None;
        }
        let nodes = self.eligible_capacities(Work { spec, images });
        let (node, _) =
            nodes.iter().find(|(_, capacity)| !capacity.is_root && capacity.cgroup_controllers.is_empty())?;
        Some(format!(
            "node `{node}` has neither root nor delegated cgroups, so snapshots cannot freeze `{}` there; set \
             `consistency: stop` in `backup`",
            spec.name
        ))
    }

    /// How unsuitable a member is for some work: `None` if it cannot run it, and otherwise the lower, the better.
    pub(crate) fn unsuitability(&self, work: Work<'_>, member: &Admission) -> Option<u32> {
        let told = self.reports.facts(&member.key).map(Told::from);
        let is_drained = self.drain_of(&member.key) != Drain::No;
        let lacks_root = work.spec.wants_own_network() && told.and_then(|it| it.capacity).is_none_or(|it| !it.is_root);
        match ineligible(work, Worker { name: &member.name, role: member.role, is_drained, told }) {
            _ if !self.secrets.closed_to(work.spec, &member.key).is_empty() => None,
            None => Some(lacks_root.into()),
            Some(Ineligible::Untold) => Some(2),
            Some(_) => None,
        }
    }

    fn eligible_capacities(&self, work: Work<'_>) -> BTreeMap<&NodeName, &Capacity> {
        let eligible = self.nodes.members().iter().filter_map(|(key, member)| {
            let (told, is_drained) = (self.reports.facts(key).map(Told::from), self.drain_of(key) != Drain::No);
            let worker = Worker { name: &member.name, role: member.role, is_drained, told };
            ineligible(work, worker).is_none().then_some((&member.name, told?.capacity?))
        });
        eligible.collect()
    }
}

/// Whether narun chooses the nodes of a service that would not work on the host's network: a part of an app resolves
/// the other parts, and the proxy connects to no port of the host that is not in `ports`.
fn prefers_root(spec: &ServiceSpec, is_part: bool) -> bool {
    let has_inner_port = |route: &Route| matches!(route.target, Target::Forward { port: Some(Port::Number(_)), .. });
    spec.wants_own_network()
        && matches!(spec.placement, Placement::Cluster { .. })
        && (is_part || spec.traffic.routes.iter().any(has_inner_port))
}

impl<'a> Work<'a> {
    fn of(service: &'a Service) -> Self {
        Self { spec: &service.current.spec, images: &service.current.revision.images }
    }
}

/// Why a node cannot hold a lease of a service, or `None` if it can. Both the engine and the explanations for users
/// rely on this one function.
pub fn ineligible(work: Work<'_>, node: Worker<'_>) -> Option<Ineligible> {
    if !node.role.carries_work() {
        return Some(Ineligible::Role);
    }
    if let Placement::Named(places) = &work.spec.placement {
        let is_it = |place: &NamedPlace| matches!(&place.node, Place::Node(name) if name == node.name);
        if !places.iter().any(is_it) {
            return Some(Ineligible::NotNamed);
        }
    }
    if node.is_drained {
        return Some(Ineligible::Drained);
    }
    match fit(work, node.role, node.told) {
        Fit::Fits => None,
        Fit::Unknown => Some(Ineligible::Untold),
        Fit::Unfit(obstacles) => Some(Ineligible::Unfit(obstacles)),
    }
}

fn fit(work: Work<'_>, role: Role, told: Option<Told<'_>>) -> Fit {
    if !role.carries_work() {
        return Fit::Unfit(vec![Obstacle::Role]);
    }
    let Some(Told { platform, labels, capacity, programs }) = told else { return Fit::Unknown };
    let mut obstacles = Vec::new();
    let mut has_told = true;
    match programs::of_host(work.spec, work.images).map(|program| (program, programs.get(program))) {
        Some((_, Some(true))) => {}
        Some((program, Some(false))) => obstacles.push(Obstacle::NoProgram(program.to_owned())),
        Some((_, None)) => has_told = false,
        None if work.spec.owns_shared_volumes(!work.images.is_empty()) => {}
        None if work.images.iter().any(|image| image.platform.runs_on(platform)) => {}
        None => obstacles.push(Obstacle::NoBinary(platform.clone())),
    }
    if work.spec.container.image.is_some() {
        obstacles.extend(capacity.and_then(|capacity| capacity.no_images).map(Obstacle::NoImages));
    }
    let held = held_against(&work.spec.constraints, labels, platform, capacity);
    obstacles.extend(held.unmet.into_iter().map(Obstacle::Unmet));
    match (obstacles.is_empty(), held.all_known && has_told) {
        (false, _) => Fit::Unfit(obstacles),
        (true, true) => Fit::Fits,
        (true, false) => Fit::Unknown,
    }
}

/// The result of checking constraints against a node.
pub(crate) struct Held {
    /// The constraints known to be unmet, as written in the specification.
    pub(crate) unmet: Vec<String>,
    /// Whether the node has reported everything that the constraints refer to.
    pub(crate) all_known: bool,
}

/// Checks constraints against what a node reports.
pub(crate) fn held_against(
    constraints: &Constraints,
    labels: &BTreeMap<String, String>,
    platform: &Platform,
    capacity: Option<&Capacity>,
) -> Held {
    let Constraints { labels: asked, os, arch, cores_min, memory_min_mb, landlock_min, cgroup } = constraints;
    let mut unmet = Vec::new();
    let mut all_known = true;
    for (key, value) in asked {
        if labels.get(key) != Some(value) {
            unmet.push(format!("labels.{key}: {value}"));
        }
    }
    for (name, asked, has) in [("os", os, &platform.os), ("arch", arch, &platform.arch)] {
        if let Some(asked) = asked.as_ref().filter(|asked| *asked != has) {
            unmet.push(format!("{name}: {asked}"));
        }
    }
    let mut least = |name: &str, asked: u64, has: Option<u64>| match has {
        _ if asked == 0 => {}
        None => all_known = false,
        Some(has) if has < asked => unmet.push(format!("{name}: {asked}")),
        Some(_) => {}
    };
    least("coresMin", u64::from(*cores_min), capacity.map(|capacity| u64::from(capacity.cores)));
    least("memoryMinMB", *memory_min_mb, capacity.map(|capacity| capacity.memory_bytes >> 20));
    least("landlockMin", u64::from(*landlock_min), capacity.map(|capacity| u64::from(capacity.landlock_abi)));
    if let Some(asked) = cgroup {
        match capacity {
            None => all_known = false,
            Some(capacity) if capacity.cgroup != *asked => unmet.push(format!("cgroup: {}", asked.word())),
            Some(_) => {}
        }
    }
    Held { unmet, all_known }
}

#[cfg(test)]
mod tests {
    use narun_core::capacity::CgroupLayout;
    use narun_core::testing::some_capacity;
    use narun_spec::ServiceSpec;

    use super::*;

    fn unmet(constraints: &str) -> Vec<String> {
        let spec = ServiceSpec::parse(&format!("{{name: web, tag: v1, constraints: {constraints}}}")).unwrap();
        let labels = BTreeMap::from([("zone".to_owned(), "a".to_owned())]);
        let platform = Platform::new("linux", "amd64");
        let capacity = Capacity { cgroup: CgroupLayout::Hybrid, ..some_capacity() };
        held_against(&spec.constraints, &labels, &platform, Some(&capacity)).unmet
    }

    #[test]
    fn only_images_avoid_a_node_that_cannot_mount_them() {
        let (platform, labels, programs) = (Platform::new("linux", "amd64"), BTreeMap::new(), BTreeMap::new());
        let capacity = Capacity { no_images: Some(NoImages::Overlay), ..some_capacity() };
        let told = Told { platform: &platform, labels: &labels, capacity: Some(&capacity), programs: &programs };
        for (fields, is_avoided) in [("", false), ("image: app", true)] {
            let spec = ServiceSpec::parse(&format!("{{name: web, tag: v1, {fields}}}")).unwrap();
            let found = fit(Work { spec: &spec, images: &[] }, Role::MEMBER, Some(told));
            let obstacle = Obstacle::NoImages(NoImages::Overlay);
            assert_eq!(matches!(found, Fit::Unfit(obstacles) if obstacles.contains(&obstacle)), is_avoided);
        }
    }

    #[test]
    fn each_constraint_is_met_or_told() {
        for met in [
            "{}",
            "{labels: {zone: a}}",
            "{os: linux}",
            "{arch: amd64}",
            "{platform: linux/amd64}",
            "{coresMin: 4}",
            "{memoryMinMB: 8192}",
            "{landlockMin: 6}",
            "{cgroup: hybrid}",
        ] {
            assert_eq!(unmet(met), Vec::<String>::new(), "{met}");
        }
        for (asked, told) in [
            ("{labels: {zone: b}}", "labels.zone: b"),
            ("{labels: {disk: ssd}}", "labels.disk: ssd"),
            ("{labels: {zone: A}}", "labels.zone: A"),
            ("{os: darwin}", "os: darwin"),
            ("{arch: arm64}", "arch: arm64"),
            ("{platform: linux/arm64}", "arch: arm64"),
            ("{coresMin: 5}", "coresMin: 5"),
            ("{memoryMinMB: 8193}", "memoryMinMB: 8193"),
            ("{landlockMin: 7}", "landlockMin: 7"),
            ("{cgroup: v2}", "cgroup: v2"),
        ] {
            assert_eq!(unmet(asked), [told]);
        }
        assert_eq!(unmet("{labels: {zone: b, disk: x}, coresMin: 64}").len(), 3, "all of them are reported");
    }

    #[test]
    fn a_node_that_tells_too_little_is_neither_fit_nor_unfit() {
        let spec = ServiceSpec::parse("{name: web, tag: v1, constraints: {os: linux, coresMin: 1}}").unwrap();
        let held = |os: &str| held_against(&spec.constraints, &BTreeMap::new(), &Platform::new(os, "amd64"), None);
        assert!(held("linux").unmet.is_empty() && !held("linux").all_known);
        assert_eq!(held("darwin").unmet, ["os: linux"], "what is known counts all the same");
    }
}
