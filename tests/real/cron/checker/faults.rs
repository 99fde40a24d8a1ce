//! The injected faults, and their effect on the majority. Pure.

use std::collections::BTreeSet;

use super::Millis;

#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Kind {
    /// A node was inactive: it was suspended, was killed, or had exited because its disk was full.
    Down(String),
    /// No packets passed from the nodes in `from` to the nodes in `to`.
    Cut { from: Vec<String>, to: Vec<String> },
}

#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Fault {
    pub(crate) kind: Kind,
    pub(crate) from: Millis,
    pub(crate) until: Millis,
}

/// All faults in a cluster where every node is a voter.
#[derive(Clone, Default, Debug)]
pub(crate) struct Faults {
    pub(crate) nodes: Vec<String>,
    pub(crate) all: Vec<Fault>,
}

impl Faults {
    /// Whether there was no fault in this interval or within `settle` before it.
    pub(crate) fn is_calm(&self, from: Millis, until: Millis, settle: Millis) -> bool {
        !self.all.iter().any(|fault| fault.from <= until && from <= fault.until + settle)
    }

    /// Whether a fault affected `node` in this interval or within `settle` before it.
    pub(crate) fn touched(&self, node: &str, from: Millis, until: Millis, settle: Millis) -> bool {
        self.all.iter().any(|fault| {
            fault.from <= until && from <= fault.until + settle && self.touches(fault).iter().any(|name| name == node)
        })
    }

    /// Returns the nodes that a fault affects. A partition affects the minority side, or both sides if neither has a
    /// majority.
    fn touches(&self, fault: &Fault) -> Vec<String> {
        let Kind::Cut { from, to } = &fault.kind else {
            let Kind::Down(node) = &fault.kind else { return Vec::new() };
            return vec![node.clone()];
        };
        let majority = self.nodes.len() / 2 + 1;
        let is_great = |side: &Vec<String>| side.len() >= majority;
        match (is_great(from), is_great(to)) {
            (true, false) => to.clone(),
            (false, true) => from.clone(),
            _ => from.iter().chain(to).cloned().collect(),
        }
    }

    /// Returns the longest span in this interval during which one node could lead continuously: it was up and had
    /// two-way connectivity with a majority. If `node` is given, that node must also be up and connected to the leader.
    pub(crate) fn longest_majority(&self, from: Millis, until: Millis, node: Option<&str>) -> Millis {
        let mut moments: BTreeSet<Millis> = BTreeSet::from([from, until]);
        moments.extend(self.all.iter().flat_map(|fault| [fault.from, fault.until]));
        let moments: Vec<Millis> = moments.into_iter().filter(|moment| (from..=until).contains(moment)).collect();
        let mut longest = 0;
        for leader in &self.nodes {
            let mut length = 0;
            for pair in moments.windows(2) {
                let [begun, ended] = pair else { continue };
                // Nothing changes between consecutive moments.
                let could =
                    self.could_lead(leader, *begun) && node.is_none_or(|node| self.are_linked(leader, node, *begun));
                length = if could { length + (ended - begun) } else { 0 };
                longest = longest.max(length);
            }
        }
        longest
    }

    fn could_lead(&self, leader: &str, moment: Millis) -> bool {
        let followers = self.nodes.iter().filter(|node| self.are_linked(leader, node, moment)).count();
        followers > self.nodes.len() / 2
    }

    /// Whether both nodes are up and connected in both directions just after `moment`.
    fn are_linked(&self, one: &str, other: &str, moment: Millis) -> bool {
        let has = |side: &[String], name: &str| side.iter().any(|node| node == name);
        let active = self.all.iter().filter(|fault| fault.from <= moment && moment < fault.until);
        !active.into_iter().any(|fault| match &fault.kind {
            Kind::Down(node) => node == one || node == other,
            Kind::Cut { from, to } => (has(from, one) && has(to, other)) || (has(from, other) && has(to, one)),
        })
    }
}
