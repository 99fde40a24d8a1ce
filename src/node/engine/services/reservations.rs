//! The memory that instances reserve on each node: the sum of their `memoryMB`. Pure.
//!
//! Live usage is never considered, because nodes would disagree on it. A reservation is a preference. An instance that
//! fits nowhere is placed regardless, and its service has a problem. Only a minority of the members leaves it out.

use std::collections::BTreeMap;

use narun_core::ids::{NodeKey, ServiceName};
use narun_spec::ServiceSpec;

use crate::ClusterState;
use crate::cluster::Availability;
use crate::view::{Problem, ProblemCode};

/// An amount of memory in MiB. It is negative on an overcommitted node, and wide enough that no sum overflows.
pub type Mebibytes = i128;

/// The number of a service's instances on each node.
pub type Counts = BTreeMap<NodeKey, u32>;

/// How little a node is suited for one more instance. The lowest rank wins.
pub type Rank = (Mebibytes, i64);

/// The memory that each instance of a specification reserves.
pub(crate) fn memory_of(spec: &ServiceSpec) -> Mebibytes {
    Mebibytes::from(spec.confinement.limits.memory_low >> 20)
}

/// The unreserved memory and the number of instances of each node.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Room(BTreeMap<NodeKey, (Mebibytes, i64)>);

impl Room {
    /// Adds to the memory of a node.
    pub fn provide(&mut self, node: NodeKey, memory: Mebibytes) {
        self.0.entry(node).or_default().0 += memory;
    }

    /// Places `count` instances on a node, or removes them if `count` is negative.
    pub fn place(&mut self, node: NodeKey, memory: Mebibytes, count: i64) {
        let (unreserved, instances) = self.0.entry(node).or_default();
        *unreserved -= memory * Mebibytes::from(count);
        *instances += count;
    }

    /// Places a service's instances (`sign` is 1), or removes them (-1).
    pub fn place_all(&mut self, counts: &Counts, memory: Mebibytes, sign: i64) {
        counts.iter().for_each(|(node, count)| self.place(*node, memory, sign * i64::from(*count)));
    }

    pub fn unreserved(&self, node: &NodeKey) -> Mebibytes {
        self.0.get(node).map_or(0, |(unreserved, _)| *unreserved)
    }

    pub fn fits(&self, node: &NodeKey, memory: Mebibytes) -> bool {
        memory == 0 || self.unreserved(node) >= memory
    }

    /// Ranks the nodes on which an instance fits before the others, and otherwise equally.
    pub fn first_fit(&self, node: &NodeKey, memory: Mebibytes) -> Rank {
        (Mebibytes::from(!self.fits(node, memory)), 0)
    }

    /// Ranks the node with the most unreserved memory first. Instances that reserve nothing would all go to that node,
    /// so they go to the node with the fewest instances among those with any unreserved memory.
    pub fn emptiest(&self, node: &NodeKey, memory: Mebibytes) -> Rank {
        let (unreserved, instances) = self.0.get(node).copied().unwrap_or_default();
        (if memory > 0 { -unreserved } else { Mebibytes::from(unreserved <= 0) }, instances)
    }
}

/// The reservations of all services. A change costs only as much as the service that changed.
#[derive(Debug, Default)]
pub(crate) struct Reservations {
    of: BTreeMap<ServiceName, (Mebibytes, Counts)>,
    /// The sum over all services, on nodes without any memory.
    total: Room,
}

impl Reservations {
    /// Replaces the reservations of a service. Returns true if reserved memory changed.
    pub(crate) fn set(&mut self, name: &ServiceName, memory: Mebibytes, counts: Counts) -> bool {
        let (memory_before, before) = self.of.remove(name).unwrap_or_default();
        self.total.place_all(&before, memory_before, -1);
        self.total.place_all(&counts, memory, 1);
        let is_changed = (memory, memory_before) != (0, 0) && (memory, &counts) != (memory_before, &before);
        if !counts.is_empty() {
            self.of.insert(name.clone(), (memory, counts));
        }
        is_changed
    }

    /// Removes the instances of a service from `room`.
    pub(crate) fn release(&self, name: &ServiceName, room: &mut Room) {
        if let Some((memory, counts)) = self.of.get(name) {
            room.place_all(counts, *memory, -1);
        }
    }
}

/// The remedy for an overcommitted node.
const HINT: &str = "it runs regardless, but its memory is not guaranteed; lower `memoryMB`, or add a node with enough \
    memory and run `narun rebalance`";

impl ClusterState {
    /// The memory of a node's host, if the node has reported it.
    fn memory_on(&self, node: &NodeKey) -> Option<Mebibytes> {
        Some(Mebibytes::from(self.reports.facts(node)?.capacity.as_ref()?.memory_bytes >> 20))
    }

    /// What the placed instances leave of each member.
    pub(crate) fn room(&self) -> Room {
        let total = &self.placer.reservations.total.0;
        let of = |node: &NodeKey| {
            let (unreserved, instances) = total.get(node).copied().unwrap_or_default();
            (*node, (unreserved + self.memory_on(node).unwrap_or(0), instances))
        };
        Room(self.nodes.members().keys().map(of).collect())
    }

    /// Whether a node is up and has reported its memory.
    fn is_measured(&self, node: &NodeKey) -> bool {
        self.memory_on(node).is_some() && self.nodes.availability(self.now.mono, node) == Availability::Good
    }

    /// The most unreserved memory on any node that runs workloads.
    fn most_unreserved(&self, room: &Room) -> Mebibytes {
        let members = self.nodes.members().values().filter(|member| member.role.carries_work());
        members.filter(|member| self.is_measured(&member.key)).map(|it| room.unreserved(&it.key)).max().unwrap_or(0)
    }

    fn shortage(&self, memory: Mebibytes, (node, count): (&NodeKey, u32), left: Mebibytes, most: Mebibytes) -> String {
        let verdict = if most < memory { "fits on no node" } else { "does not fit where the service is placed" };
        let (needed, node, left) = (memory * Mebibytes::from(count), self.shown(node), left.max(0));
        format!("`memoryMB: {memory}` {verdict}: it needs {needed} MiB on `{node}`, which has {left} MiB unreserved")
    }

    /// The warning for a deploy that would place `counts` instances in `room`, if they do not fit.
    pub(crate) fn shortage_note(&self, memory: Mebibytes, counts: &Counts, mut room: Room) -> Option<String> {
        let is_short = |(node, count): &(&NodeKey, &u32)| {
            self.is_measured(node) && room.unreserved(node) < memory * Mebibytes::from(**count)
        };
        let (node, count) = counts.iter().filter(|_| memory > 0).find(is_short)?;
        let left = room.unreserved(node);
        room.place_all(counts, memory, 1);
        Some(format!("{}; {HINT}", self.shortage(memory, (node, *count), left, self.most_unreserved(&room))))
    }

    /// The services that do not fit on their nodes. A node's memory goes to the services that were changed first.
    pub(crate) fn memory_problems(&self) -> Vec<Problem> {
        let reservations = &self.placer.reservations;
        let overcommitted = reservations.total.0.iter().filter(|(_, (reserved, _))| *reserved < 0);
        let overcommitted = overcommitted.filter_map(|(node, (reserved, _))| {
            let memory = self.memory_on(node).filter(|memory| memory + reserved < 0 && self.is_measured(node))?;
            Some((*node, memory))
        });
        let mut left: BTreeMap<NodeKey, Mebibytes> = overcommitted.collect();
        if left.is_empty() {
            return Vec::new();
        }
        let most = self.most_unreserved(&self.room());
        let mut services: Vec<_> = reservations.of.iter().filter(|(_, (memory, _))| *memory > 0).collect();
        services.sort_by_cached_key(|(name, _)| self.services.get(name).map(|service| service.current.revision.at));
        let mut problems = Vec::new();
        for (name, (memory, counts)) in services {
            let mut message = None;
            for (node, count) in counts {
                let needed = memory * Mebibytes::from(*count);
                match left.get_mut(node) {
                    Some(left) if *left >= needed => *left -= needed,
                    Some(left) if message.is_none() => {
                        message = Some(self.shortage(*memory, (node, *count), *left, most));
                    }
                    _ => {}
                }
            }
            let (subject, code) = (name.to_string(), ProblemCode::NotEnoughMemory);
            problems.extend(message.map(|message| Problem { subject, code, message, hint: HINT.to_owned() }));
        }
        problems
    }
}
