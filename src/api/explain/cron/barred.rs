//! Which members are ineligible to run a cron spec, and why. Pure.

use std::collections::BTreeMap;

use narun_client::wire::cron::Barred;
use narun_core::platform::Platform;
use narun_engine::services::eligibility::{Ineligible, Obstacle, Told, Work, Worker, ineligible};
use narun_engine::view::{NodeStatus, NodeView, ServiceView, View, clock_off};

/// The ineligible members: those that the engine's lease rules exclude, and those that are down.
pub(crate) fn barred(view: &View, service: &ServiceView) -> Vec<Barred> {
    let told = |node: &NodeView| Some(Barred { node: node.name.to_string(), reason: reason(node, service)? });
    view.nodes.iter().filter_map(|node| told(node)).collect()
}

fn reason(node: &NodeView, service: &ServiceView) -> Option<String> {
    let platform = node.os.as_ref().zip(node.arch.as_ref()).map(|(os, arch)| Platform::new(os, arch));
    let labels: BTreeMap<_, _> = node.labels.iter().cloned().collect();
    let told = platform.as_ref().map(|platform| Told {
        platform,
        labels: &labels,
        capacity: node.capacity.as_ref(),
        programs: &node.programs,
    });
    let worker = Worker { name: &node.name, role: node.role, is_drained: node.drain.is_some(), told };
    let work = Work { spec: &service.current.spec, images: &service.current.images };
    let text = match ineligible(work, worker) {
        Some(Ineligible::Role) => Obstacle::Role.to_string(),
        Some(Ineligible::NotNamed) => "the specification names other nodes".to_owned(),
        // A down node could not renew a lease, and its last report may be stale.
        _ if node.status == NodeStatus::Down => "it is down".to_owned(),
        Some(Ineligible::Drained) => "it is drained".to_owned(),
        Some(Ineligible::Untold) => "it has not reported its platform and capacity yet".to_owned(),
        Some(Ineligible::Unfit(obstacles)) => hindered(&obstacles),
        None => clock_off(node.clock_ahead_ms?),
    };
    Some(text)
}

/// Unmet constraints are reported only if there is no other obstacle, such as a missing binary.
fn hindered(obstacles: &[Obstacle]) -> String {
    let constraint = |obstacle: &Obstacle| match obstacle {
        Obstacle::Unmet(constraint) => Some(format!("`{constraint}`")),
        Obstacle::Role
        | Obstacle::NoBinary(_)
        | Obstacle::NoProgram(_)
        | Obstacle::NoImages(_)
        | Obstacle::NoOwnNetwork
        | Obstacle::Secret(_)
        | Obstacle::Volumes(_) => None,
    };
    match obstacles.iter().find(|obstacle| !matches!(obstacle, Obstacle::Unmet(_))) {
        Some(first) => first.to_string(),
        None => format!("it does not meet {}", obstacles.iter().filter_map(constraint).collect::<Vec<_>>().join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use narun_core::ids::ServiceName;
    use narun_crdt::admission::Role;

    use super::*;
    use crate::testing::{drained, node, revision};

    fn told(spec: &str, node: NodeView) -> Option<String> {
        let current = revision(1, &format!("{{name: nightly, tag: v1, cronSchedule: '@daily', {spec}}}"));
        let name = ServiceName::new("nightly").unwrap();
        reason(&node, &ServiceView { name, current, history: Vec::new(), wanted: Vec::new() })
    }

    #[test]
    fn each_ineligibility_is_named() {
        let n1 = || node("n1", NodeStatus::Alive);
        for (spec, node, found) in [
            ("", n1(), None),
            ("", NodeView { os: None, ..n1() }, Some("has not reported")),
            ("constraints: {coresMin: 1}", NodeView { capacity: None, ..n1() }, Some("has not reported")),
            ("constraints: {coresMin: 1}", n1(), None),
            ("", NodeView { role: Role::OPERATOR, ..n1() }, Some("operator-only node")),
            ("", node("n1", NodeStatus::Down), Some("it is down")),
            ("", drained("n1"), Some("it is drained")),
            (
                "",
                NodeView { clock_ahead_ms: Some(600_020), ..n1() },
                Some("its clock is 10m ahead of the voters' clocks"),
            ),
            ("", NodeView { clock_ahead_ms: Some(-3_723_000), ..n1() }, Some("1h 2m 3s behind the voters' clocks")),
            ("", NodeView { arch: Some("arm64".into()), ..n1() }, Some("no binary for linux/arm64")),
            ("constraints: {labels: {zone: b}}", n1(), Some("it does not meet `labels.zone: b`")),
            ("constraints: {labels: {zone: a}}", n1(), None),
            ("nodes: [{name: n2, replicas: 1}]", n1(), Some("names other nodes")),
            ("nodes: [{name: n1, replicas: 1}]", n1(), None),
        ] {
            match (told(spec, node), found) {
                (None, None) => {}
                (Some(told), Some(words)) if told.contains(words) => {}
                other => panic!("{spec}: {other:?}"),
            }
        }
    }
}
