//! Which audit entries a node lacks, and which members serve them. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use narun_core::feature::Feature;
use narun_core::ids::NodeKey;
use narun_engine::view::{NodeStatus, NodeView, View};

pub use super::numbers::Numbers;
pub use super::sources::{Gap, Sources};

/// Entries per file: about 200 KiB, which a query for the latest entries reads in a few milliseconds.
pub(super) const PER_FILE: u64 = 1_000;

/// How many entries of each node are kept: years of deploys, or a week of one job per second.
pub(super) const KEPT_MAX: u64 = 600 * PER_FILE;

/// The numbers of the stored entries of each node.
pub type Held = BTreeMap<NodeKey, Numbers>;

/// The lowest number that is kept of a node whose latest entry is `last`.
pub(crate) fn first_kept(last: u64) -> u64 {
    (last.saturating_sub(KEPT_MAX) / PER_FILE * PER_FILE).max(1)
}

/// The other members that are up and serve entries.
pub fn serving(view: &View) -> BTreeSet<NodeKey> {
    view.nodes.iter().filter(|member| serves(member)).map(|member| member.key).collect()
}

fn serves(member: &NodeView) -> bool {
    let has_protocol = member.version.as_deref().is_some_and(|version| Feature::AuditHistory.is_in(version));
    !member.is_me && member.status == NodeStatus::Alive && has_protocol
}

/// The entries that a node should have and lacks.
pub fn gaps(held: &Held) -> BTreeSet<Gap> {
    let gaps = held.iter().flat_map(|(node, numbers)| {
        numbers.missing(first_kept(numbers.last())..=numbers.last()).into_iter().map(|gap| (*node, *gap.end()))
    });
    gaps.collect()
}

/// The numbers of each node that are in `ours`, are not in `theirs`, and are still kept there. Highest first.
pub fn to_send(ours: &Held, theirs: &Held) -> Vec<(NodeKey, Vec<RangeInclusive<u64>>)> {
    let none = Numbers::default();
    let of_node = |(node, numbers): (&NodeKey, &Numbers)| {
        let known = theirs.get(node).unwrap_or(&none);
        (*node, numbers.without(known, first_kept(numbers.last().max(known.last()))).collect())
    };
    ours.iter().map(of_node).collect()
}
