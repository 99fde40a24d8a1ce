//! The order in which the instances of a service are replaced or get new files. Pure.

use std::collections::BTreeMap;

use narun_core::ids::{BlobHash, NodeKey};
use narun_crdt::roster::InstanceReport;

use super::refreshes::Given;
use super::{SettleContext, by_index};
use crate::cluster::reports::Reports;
use crate::services::Service;
use crate::services::placement::{Assignment, Withheld};

/// Instances get new files one at a time, each after all earlier instances with the same launch hash. Lost nodes are
/// not waited for.
pub(super) fn has_turn(
    service: &Service,
    assignment: usize,
    wanted: (BlobHash, Given),
    around: &SettleContext<'_>,
) -> bool {
    let (launch_hash, given) = wanted;
    let has_it = |assignment: &Assignment| {
        let Some(node) = assignment.node.filter(|node| assignment.withheld.is_none() && !(around.is_gone)(node)) else {
            return true;
        };
        let report = around.known.report(&service.name, &node);
        let one = report.and_then(|report| report.instances.iter().find(|one| one.index == assignment.index));
        one.is_none_or(|one| one.pid.is_none() || one.launch_hash != launch_hash || one.given == Some(given))
    };
    around.assignments.iter().take(assignment).all(has_it)
}

/// Returns the position of the last assignment whose instance may be replaced. An outdated instance is replaced once
/// all earlier ones are ready at the new revision, except for up to `max_unavailable` of them. Lost nodes are not
/// waited for.
pub(super) fn replaceable(
    service: &Service,
    assignments: &[Assignment],
    known: &Reports,
    is_gone: &dyn Fn(&NodeKey) -> bool,
) -> usize {
    let mut reports: BTreeMap<NodeKey, BTreeMap<u32, &InstanceReport>> = BTreeMap::new();
    let is_settled = |assignment: &Assignment| {
        let is_awaited = matches!(assignment.withheld, None | Some(Withheld::Unrenamed(_)));
        let Some(node) = assignment.node.filter(|node| is_awaited && !is_gone(node)) else {
            return true;
        };
        let of_node = reports.entry(node).or_insert_with(|| by_index(known.report(&service.name, &node)));
        of_node.get(&assignment.index).is_some_and(|one| one.ready && one.launch_hash == service.current.launch_hash)
    };
    let missing_max = service.current.spec.updates.max_unavailable as usize;
    let unsettled = assignments.iter().map(is_settled).enumerate().filter(|(_, is_settled)| !is_settled);
    unsettled.map(|(assignment, _)| assignment).nth(missing_max - 1).unwrap_or(assignments.len())
}
