//! Which node runs which instance of a service. Pure: every node computes the same result from the same knowledge.
//!
//! Named nodes are used as given. A new instance goes to the node that its revision names. Any other index without a
//! node goes to the label value with the fewest instances of the service, then to the node with the fewest, then to a
//! node with enough memory. Rendezvous hashing (Thaler and Ravishankar, 1998) breaks ties. Without [`Preferences`] and
//! memory, this is the rule of 0.12.1.
//!
//! A node that reports an index keeps it while the node is available, so a returning node takes nothing away. An
//! instance with volumes stays with them. A drained node gets nothing, and keeps an index only while no other node can
//! take it. An instance that has finished and must not run again stays assigned to its node whatever happens to that
//! node, because elsewhere it would run again.
//!
//! A minority of the members is probably the side that is cut off, so it takes over only the instances that fit. The
//! others probably still run on the other side. New instances and drains are not limited.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use narun_core::ids::{NodeKey, NodeName, ServiceName, VolumeId, VolumeName};
use narun_crdt::transfer::Kind;
use narun_spec::{Place, Placement};

use super::eligibility::{Fit, Obstacle};
use super::reservations::{Counts, Mebibytes, Rank, Room};
use crate::cluster::Availability;

/// A member as placement sees it.
#[derive(Clone, Debug)]
pub struct Candidate {
    pub key: NodeKey,
    pub name: NodeName,
    /// Whether the node keeps its instances and gets new ones.
    pub availability: Availability,
    /// Whether the node can run the service.
    pub fit: Fit,
    pub drain: Drain,
}

/// A node's drain progress.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Drain {
    /// No movable instance is left, so instances bound to the node are stopped.
    Empty,
    /// Instances are moving to other nodes. Those that cannot move keep running until the others are gone.
    Moving,
    /// The node is not drained.
    No,
}

/// A node that reports an index.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Incumbent {
    pub node: NodeKey,
    /// Whether the process is running on that node.
    pub running: bool,
    /// Whether the instance has finished on that node and must not run again.
    pub finished: bool,
}

/// The assignment of a desired instance.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Assignment {
    pub index: u32,
    /// The node's name, or `None` if no node can take the instance.
    pub name: Option<NodeName>,
    /// The node's key, or `None` if no member has that name.
    pub node: Option<NodeKey>,
    /// Why the node must not run it for now, although it is named.
    pub withheld: Option<Withheld>,
}

/// Why a named node must not run an instance for now.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Withheld {
    /// The node is drained.
    Drained,
    /// The node no longer meets these constraints.
    Unmet(Vec<Obstacle>),
    /// The instance is getting other volumes.
    Transfer(Kind),
    /// A restore has failed, and the instance has no volumes.
    Unrestored,
    /// The data of this volume is gone from the node.
    Missing(VolumeName),
    /// The node has one of its volumes under this other name.
    Unrenamed(Box<VolumeId>),
    /// The part that owns its shared volumes was deleted.
    OwnerDeleted(ServiceName),
    /// A snapshot of the shared volumes needs all programs stopped.
    Snapshot,
    /// A transfer has taken the volumes to this other node.
    Moved(NodeName),
    /// The node's volumes are of an earlier generation.
    Outdated,
    /// The ledger has not confirmed the generation of a singleton's volumes yet.
    Unconfirmed,
    /// Another node still runs a revision of a singleton that needs no lease.
    Predecessor,
}

impl Withheld {
    /// Whether the node itself is the cause, and not the state of volumes or of other instances.
    pub(crate) fn is_caused_by_node(&self) -> bool {
        matches!(self, Self::Drained | Self::Unmet(_))
    }
}

impl fmt::Display for Withheld {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Drained => f.write_str("the node is drained"),
            Self::Transfer(kind) => write!(f, "a {} of its volumes is in progress", kind.word()),
            Self::Unrestored => f.write_str("the restore of its volumes has failed"),
            Self::Missing(name) => write!(f, "the data of its volume `{name}` is missing"),
            Self::Unrenamed(id) => write!(f, "its data is in the volume `{id}`, which has yet to be renamed"),
            Self::OwnerDeleted(name) => write!(f, "`{name}`, which had its shared volumes, was deleted"),
            Self::Snapshot => f.write_str("a snapshot of its volumes is being taken"),
            Self::Moved(node) => write!(f, "its volumes have moved to `{node}`"),
            Self::Outdated => f.write_str("another node has a later generation of its volumes"),
            Self::Unconfirmed => f.write_str("the ledger has not confirmed that its volumes are current"),
            Self::Predecessor => f.write_str("it waits for the instances of its previous revision to exit"),
            Self::Unmet(obstacles) => {
                let told: Vec<String> = obstacles.iter().map(ToString::to_string).collect();
                f.write_str(&told.join("; "))
            }
        }
    }
}

impl Assignment {
    /// Whether `node` should be running this instance.
    pub fn is_of(&self, node: &NodeKey) -> bool {
        self.node == Some(*node) && self.withheld.is_none()
    }
}

/// What placement considers besides the reports of a service. All of it is empty while an older member exists.
#[derive(Clone, Debug, Default)]
pub struct Preferences {
    /// Each node's value of the label that `spread` names.
    pub groups: BTreeMap<NodeKey, String>,
    /// The nodes that the revision names for new and moving indices.
    pub planned: BTreeMap<u32, NodeKey>,
    /// The nodes that moving indices leave.
    pub leaving: BTreeMap<u32, NodeKey>,
    /// The instances that are ready, by index and node.
    pub ready: BTreeSet<(u32, NodeKey)>,
    /// The nodes that are about to report whether they can run the service.
    pub awaited: BTreeSet<NodeKey>,
    /// Whether an index that has lost its node gets a new one only where its memory fits.
    pub is_minority: bool,
}

/// The number of a service's instances on each node, and for each value of a label.
#[derive(Clone, Debug, Default)]
pub struct Spread {
    /// The number of each node's label value. Nodes without the label form the group `None`.
    groups: BTreeMap<NodeKey, usize>,
    in_group: BTreeMap<Option<usize>, u32>,
    on_node: Counts,
}

impl Spread {
    /// No instances, on nodes with these label values.
    pub fn over(values: BTreeMap<NodeKey, String>) -> Self {
        let mut numbers = BTreeMap::new();
        let number = |(node, value)| {
            let next = numbers.len();
            (node, *numbers.entry(value).or_insert(next))
        };
        Self { groups: values.into_iter().map(number).collect(), ..Self::default() }
    }

    /// The number of instances in a node's group, and on the node.
    pub fn of(&self, node: &NodeKey) -> (u32, u32) {
        let in_group = self.in_group.get(&self.groups.get(node).copied());
        (in_group.copied().unwrap_or(0), self.on_node.get(node).copied().unwrap_or(0))
    }

    pub fn add(&mut self, node: &NodeKey) {
        self.change(node, 1);
    }

    pub fn remove(&mut self, node: &NodeKey) {
        self.change(node, -1);
    }

    fn change(&mut self, node: &NodeKey, by: i32) {
        let in_group = self.in_group.entry(self.groups.get(node).copied()).or_default();
        for count in [in_group, self.on_node.entry(*node).or_default()] {
            *count = count.saturating_add_signed(by);
        }
    }
}

/// The assignments of a service, as far as they do not depend on other services.
#[derive(Clone, Debug, Default)]
pub struct Layout {
    /// Sorted by index and node name.
    pub assignments: Vec<Assignment>,
    /// The instances that reserve memory on each node.
    pub counts: Counts,
    /// The nodes that can take an instance.
    pub open: Vec<Candidate>,
    pub spread: Spread,
    /// The positions of the assignments that [`Layout::complete`] fills in.
    floating: Vec<(usize, Overcommit)>,
}

/// Whether an index may go to a node that lacks the memory for it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Overcommit {
    Allowed,
    Refused,
}

impl Layout {
    /// Whether some index has no node yet, although a node could take it.
    pub fn is_floating(&self) -> bool {
        !self.floating.is_empty()
    }

    /// Places the floating indices, and reserves `memory` in `room` for each. `rank` orders the nodes that are equally
    /// good for the spread of the service.
    #[must_use]
    pub fn complete(
        mut self,
        service: &ServiceName,
        room: &mut Room,
        memory: Mebibytes,
        rank: fn(&Room, &NodeKey, Mebibytes) -> Rank,
    ) -> Self {
        for (at, overcommit) in std::mem::take(&mut self.floating) {
            let assignment = &mut self.assignments[at];
            let may_take = |node: &&Candidate| overcommit == Overcommit::Allowed || room.fits(&node.key, memory);
            let best = self.open.iter().filter(may_take).min_by_key(|Candidate { key, .. }| {
                (self.spread.of(key), rank(room, key, memory), Reverse(score(service, assignment.index, key)))
            });
            let Some(Candidate { key, name, .. }) = best else { continue };
            (assignment.name, assignment.node) = (Some(name.clone()), Some(*key));
            self.spread.add(key);
            room.place(*key, memory, 1);
            *self.counts.entry(*key).or_default() += 1;
        }
        self
    }
}

/// Lays out all desired instances of a service. `homes` gives the node that has an instance's data; the instance goes
/// nowhere else, even while that node is down.
pub fn layout(
    service: &ServiceName,
    placement: &Placement,
    candidates: &[Candidate],
    incumbents: &BTreeMap<u32, Vec<Incumbent>>,
    homes: &BTreeMap<u32, NodeKey>,
    preferences: Preferences,
) -> Layout {
    let bound = |mut assignments: Vec<Assignment>| {
        assignments.sort();
        Layout { assignments, ..Layout::default() }
    };
    let mut layout = match placement {
        Placement::Named(places) => {
            let mut assignments = Vec::new();
            for place in places {
                let Place::Node(name) = &place.node else { continue };
                let node = candidates.iter().find(|candidate| candidate.name == *name);
                assignments.extend((0..place.replicas).map(|index| Assignment {
                    index,
                    name: Some(name.clone()),
                    node: node.map(|node| node.key),
                    withheld: node.and_then(|node| withheld(node, index, incumbents)),
                }));
            }
            bound(assignments)
        }
        Placement::EachNode { replicas } => {
            let assignment = |candidate: &Candidate, index| Assignment {
                index,
                name: Some(candidate.name.clone()),
                node: Some(candidate.key),
                withheld: None,
            };
            let fitting = candidates.iter().filter(|candidate| candidate.fit == Fit::Fits);
            let each = fitting.flat_map(|candidate| (0..*replicas).map(move |index| (candidate, index)));
            let wanted = each.filter(|(candidate, index)| !is_drained_of(candidate, *index, incumbents));
            bound(wanted.map(|(candidate, index)| assignment(candidate, index)).collect())
        }
        Placement::Cluster { replicas } => spread(service, *replicas, candidates, incumbents, homes, preferences),
    };
    for Assignment { index, node, withheld, .. } in &layout.assignments {
        if let Some(node) = node.filter(|node| withheld.is_none() && !is_finished_at(node, *index, incumbents)) {
            *layout.counts.entry(node).or_default() += 1;
        }
    }
    layout
}

fn withheld(node: &Candidate, index: u32, incumbents: &BTreeMap<u32, Vec<Incumbent>>) -> Option<Withheld> {
    if let Fit::Unfit(obstacles) = &node.fit {
        // A missing binary is reported by the node itself, which waits for one.
        let unmet: Vec<_> = obstacles.iter().filter(|it| matches!(it, Obstacle::Unmet(_))).cloned().collect();
        if !unmet.is_empty() {
            return Some(Withheld::Unmet(unmet));
        }
    }
    is_drained_of(node, index, incumbents).then_some(Withheld::Drained)
}

/// Whether an index has finished on a node.
fn is_finished_at(node: &NodeKey, index: u32, incumbents: &BTreeMap<u32, Vec<Incumbent>>) -> bool {
    incumbents.get(&index).is_some_and(|claims| claims.iter().any(|claim| claim.finished && claim.node == *node))
}

/// Whether a drain prevents a node from running an index that cannot move. A draining node starts nothing new, and
/// stops such instances last.
fn is_drained_of(node: &Candidate, index: u32, incumbents: &BTreeMap<u32, Vec<Incumbent>>) -> bool {
    if is_finished_at(&node.key, index, incumbents) {
        return false;
    }
    let has_it = || incumbents.get(&index).is_some_and(|claims| claims.iter().any(|claim| claim.node == node.key));
    match node.drain {
        Drain::No => false,
        Drain::Moving => !has_it(),
        Drain::Empty => true,
    }
}

fn spread(
    service: &ServiceName,
    replicas: u32,
    candidates: &[Candidate],
    incumbents: &BTreeMap<u32, Vec<Incumbent>>,
    homes: &BTreeMap<u32, NodeKey>,
    preferences: Preferences,
) -> Layout {
    let Preferences { groups, planned, leaving, ready, awaited, is_minority } = preferences;
    let find = |node: &NodeKey| candidates.iter().find(|candidate| candidate.key == *node);
    let waits = candidates.iter().any(|candidate| candidate.availability == Availability::Unheard);
    let is_open = |candidate: &&Candidate| {
        let fits = candidate.fit == Fit::Fits && candidate.drain == Drain::No;
        fits && candidate.availability == Availability::Good && !waits
    };
    let open: Vec<Candidate> = candidates.iter().filter(is_open).cloned().collect();
    let can_float = !open.is_empty() && awaited.is_empty();
    let mut layout = Layout { open, spread: Spread::over(groups), ..Layout::default() };
    for index in 0..replicas {
        let claims = incumbents.get(&index).map_or(&[][..], |claims| &claims[..]);
        let home = homes.get(&index).and_then(find);
        let finished = candidates.iter().find(|candidate| is_finished_at(&candidate.key, index, incumbents));
        // The plan is outdated for an index that has had a node since.
        let plan = planned.get(&index).filter(|_| claims.is_empty() || leaving.contains_key(&index));
        let destination = plan.and_then(find).filter(is_open);
        let stays = |candidate: &Candidate| leaving.get(&index) != Some(&candidate.key);
        let available = claims.iter().filter_map(|claim| {
            let candidate = find(&claim.node)?;
            let suited = !matches!(candidate.fit, Fit::Unfit(_));
            (suited && candidate.availability > Availability::Gone).then_some((claim, candidate))
        });
        // If two nodes run one index after a partition, both pick the same winner. A node that takes over an index owns
        // it from its first report, although the old node still runs it.
        let best = available.max_by_key(|(claim, candidate)| {
            let (is_undrained, is_ready) = (candidate.drain == Drain::No, ready.contains(&(index, claim.node)));
            let score = score(service, index, &claim.node);
            (is_undrained, stays(candidate), claim.running, is_ready, candidate.availability, score)
        });
        let kept = best.map(|(_, candidate)| candidate).filter(|candidate| {
            (candidate.drain == Drain::No || !can_float) && (stays(candidate) || destination.is_none())
        });
        let chosen = home.or(finished).or(kept).or(destination);
        match (chosen, plan.filter(|node| awaited.contains(node))) {
            (Some(_), _) if home.is_none() && finished.is_some() => {}
            (Some(chosen), _) => layout.spread.add(&chosen.key),
            (None, Some(awaited)) => {
                layout.spread.add(awaited);
                *layout.counts.entry(*awaited).or_default() += 1;
            }
            (None, None) => {
                let mut earlier = claims.iter().map(|claim| &claim.node).chain(plan).filter_map(find);
                let is_lost = best.is_none() && earlier.any(|node| node.availability < Availability::Good);
                let overcommit = if is_minority && is_lost { Overcommit::Refused } else { Overcommit::Allowed };
                layout.floating.extend(can_float.then_some((layout.assignments.len(), overcommit)));
            }
        }
        layout.assignments.push(Assignment {
            index,
            name: chosen.map(|candidate| candidate.name.clone()),
            node: chosen.map(|candidate| candidate.key),
            withheld: home.and_then(|home| withheld(home, index, incumbents)),
        });
    }
    layout
}

/// A node's rendezvous score for an index. It is the same on every node and independent of the other nodes.
pub(crate) fn score(service: &ServiceName, index: u32, node: &NodeKey) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new();
    hasher.update(service.as_str().as_bytes());
    hasher.update(&[0]);
    hasher.update(&index.to_be_bytes());
    hasher.update(&node.0);
    *hasher.finalize().as_bytes()
}

#[cfg(test)]
mod tests;
