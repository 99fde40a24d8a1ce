//! Which node runs which instance of a service. Pure: every node computes the same result from the same knowledge.
//!
//! Named nodes are used as given. Other instances are placed by rendezvous hashing (Thaler and Ravishankar, 1998) over
//! the eligible nodes, least loaded first, so that replicas spread. A node that reports an index keeps it while the
//! node is available, so a returning node takes nothing away. An instance with volumes stays with them. A drained node
//! gets nothing, and keeps an index only while no other node can take it. An instance that has finished and must not
//! run again stays assigned to its node whatever happens to that node, because elsewhere it would run again.

use std::collections::BTreeMap;
use std::fmt;

use narun_core::ids::{NodeKey, NodeName, ServiceName};
use narun_spec::{Place, Placement};

use super::eligibility::{Fit, Obstacle};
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
}

impl fmt::Display for Withheld {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Drained => f.write_str("the node is drained"),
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

/// The assignments of all desired instances of a service, sorted by index and node name. `homes` gives the node that
/// has an instance's data; the instance goes nowhere else, even while that node is down.
pub fn assignments(
    service: &ServiceName,
    placement: &Placement,
    candidates: &[Candidate],
    incumbents: &BTreeMap<u32, Vec<Incumbent>>,
    homes: &BTreeMap<u32, NodeKey>,
) -> Vec<Assignment> {
    let mut assignments = match placement {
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
            assignments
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
            each.filter(|(candidate, index)| !is_drained_of(candidate, *index, incumbents))
                .map(|(candidate, index)| assignment(candidate, index))
                .collect()
        }
        Placement::Cluster { replicas } => spread(service, *replicas, candidates, incumbents, homes),
    };
    assignments.sort();
    assignments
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
) -> Vec<Assignment> {
    let home = |index: &u32| candidates.iter().find(|candidate| homes.get(index) == Some(&candidate.key));
    let waits = candidates.iter().any(|candidate| candidate.availability == Availability::Unheard);
    let is_open = |candidate: &&Candidate| {
        let fits = candidate.fit == Fit::Fits && candidate.drain == Drain::No;
        fits && candidate.availability == Availability::Good && !waits
    };
    let open: Vec<&Candidate> = candidates.iter().filter(is_open).collect();
    let mut load: BTreeMap<NodeKey, u32> = BTreeMap::new();
    let mut kept: BTreeMap<u32, &Candidate> = BTreeMap::new();
    for index in 0..replicas {
        let claims = incumbents.get(&index).map_or(&[][..], |claims| &claims[..]);
        if let Some(home) = home(&index) {
            kept.insert(index, home);
            *load.entry(home.key).or_default() += 1;
            continue;
        }
        let finished = candidates.iter().find(|candidate| is_finished_at(&candidate.key, index, incumbents));
        if let Some(candidate) = finished {
            kept.insert(index, candidate);
            continue;
        }
        let availability = claims.iter().filter_map(|claim| {
            let candidate = candidates.iter().find(|candidate| candidate.key == claim.node)?;
            let suited = !matches!(candidate.fit, Fit::Unfit(_));
            (suited && candidate.availability > Availability::Gone).then_some((claim, candidate))
        });
        // If two nodes run one index after a partition, both pick the same winner. A node that takes over from a
        // drained node owns the index from its first report, although the drained node still runs it.
        let best = availability.max_by_key(|(claim, candidate)| {
            (candidate.drain == Drain::No, claim.running, candidate.availability, score(service, index, &candidate.key))
        });
        if let Some((_, candidate)) = best
            && (candidate.drain == Drain::No || open.is_empty())
        {
            kept.insert(index, candidate);
            *load.entry(candidate.key).or_default() += 1;
        }
    }
    let mut assignments = Vec::new();
    for index in 0..replicas {
        let chosen = kept.get(&index).copied().or_else(|| {
            let emptiest = open.iter().min_by_key(|candidate| {
                let load = load.get(&candidate.key).copied().unwrap_or(0);
                (load, std::cmp::Reverse(score(service, index, &candidate.key)))
            });
            emptiest.inspect(|candidate| *load.entry(candidate.key).or_default() += 1).copied()
        });
        assignments.push(Assignment {
            index,
            name: chosen.map(|candidate| candidate.name.clone()),
            node: chosen.map(|candidate| candidate.key),
            withheld: home(&index).and_then(|home| withheld(home, index, incumbents)),
        });
    }
    assignments
}

/// A node's rendezvous score for an index. It is the same on every node and independent of the other nodes.
fn score(service: &ServiceName, index: u32, node: &NodeKey) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new();
    hasher.update(service.as_str().as_bytes());
    hasher.update(&[0]);
    hasher.update(&index.to_be_bytes());
    hasher.update(&node.0);
    *hasher.finalize().as_bytes()
}

#[cfg(test)]
mod tests;
