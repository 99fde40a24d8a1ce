//! The rules of `order: start-first`, under which a rollout never stops the only ready instance. Pure.
//!
//! An index has at most two runs on a node: the one in `here`, and the `outgoing` one that it replaces.

use std::collections::BTreeSet;

use narun_core::capacity::Capacity;
use narun_core::ids::{NodeKey, ServiceName};
use narun_core::plan::Kept;
use narun_crdt::roster::InstanceReport;
use narun_spec::{Mount, ServiceSpec, Source};

use super::Asked;
use super::supervisor::{Desired, Supervisor};
use crate::ClusterState;
use crate::cluster::Availability;
use crate::services::eligibility::Fit;
use crate::services::placement::{Assignment, Drain};
use crate::services::{Rev, Service};

/// Whether an instance should keep running until its replacement is ready.
pub(super) fn continues(asked: &Asked<'_>, one: &Supervisor, desired: &Desired) -> bool {
    let is_replaced = desired.may_replace && desired.target.launch_hash != one.target().launch_hash;
    asked.starts_first && is_replaced && one.is_ready()
}

/// Whether a node can replace the instances of a service only stop-first. Two runs can have different files at one path
/// only through a mount, which requires root.
pub(super) fn must_stop_first(spec: &ServiceSpec, node: &Capacity) -> bool {
    let is_in_work_dir = |mount: &Mount| matches!(mount.source, Source::File(_)) && !mount.path.starts_with('/');
    !node.is_root && spec.mounts.iter().any(is_in_work_dir)
}

/// The slot for the next start of an instance: the slot that its outgoing run does not use, or else the slot of its
/// previous start. A revision that cannot have two runs returns to slot 0.
pub(super) fn slot(rev: &Rev, one: &Supervisor, outgoing: Option<&Supervisor>) -> u8 {
    match outgoing {
        Some(outgoing) if !rev.spec.has_volumes() => u8::from(outgoing.slot() == 0),
        _ if rev.prefers_start_first() => one.slot(),
        _ => 0,
    }
}

/// Whether the replacement of an instance must wait. A ready instance cannot become the outgoing one before its own
/// predecessor has exited, and an adopted instance must first be found ready or unhealthy.
pub(super) fn must_wait(asked: &Asked<'_>, one: &Supervisor, has_outgoing: bool) -> bool {
    let is_handing_over = one.is_ready() && has_outgoing && !bug!(HandoverNotAwaited);
    // Without its revision, an instance cannot be probed.
    let is_undecided = one.may_be_ready() && asked.satisfied_by(one.target().launch_hash).is_some();
    is_handing_over || (asked.starts_first && is_undecided)
}

/// After a rollback, the desired revision may still be running as the outgoing instance. If so, keeps it and retires
/// its replacement. The same happens before a `stop-first` revision, which must not start beside the outgoing instance.
pub(super) fn take_back(asked: &Asked<'_>, one: &mut Supervisor, outgoing: Option<&mut Supervisor>) {
    let (wanted, is_abandoned) = (asked.current.rev.launch_hash, !asked.starts_first && !one.is_ready());
    let returns = |outgoing: &Supervisor| {
        outgoing.is_ready()
            && one.target().launch_hash != wanted
            && (is_abandoned || outgoing.target().launch_hash == wanted)
    };
    // The order is not part of the launch hash. After it has changed, each of the two would wait for the other.
    let blocks = |outgoing: &Supervisor| !asked.starts_first && one.is_idle() && outgoing.is_running();
    if let Some(outgoing) = outgoing.filter(|outgoing| returns(outgoing) || blocks(outgoing)) {
        std::mem::swap(one, outgoing);
    }
}

/// Whether a run that the keeper holds beside `latest` is its outgoing predecessor. The stored report may be older than
/// both runs.
pub(super) fn is_outgoing(kept: &Kept, latest: &Supervisor, reported: Option<&InstanceReport>) -> bool {
    let is_reported = reported.is_some_and(|one| one.run == Some(kept.plan.run) && one.ready);
    let is_replaced = kept.plan.launch_hash != latest.target().launch_hash && !kept.is_starting;
    is_reported || (is_replaced && !latest.is_ready())
}

impl ClusterState {
    /// The indices of this node's ready instances, while none of the service's desired instances is ready. They keep
    /// running even if the current revision places no instance here.
    pub(crate) fn last_ready(&self, name: &ServiceName) -> BTreeSet<u32> {
        let starts_first = |service: &&Service| service.wants_instances() && service.current.prefers_start_first();
        let Some(service) = self.services.get(name).filter(starts_first) else { return BTreeSet::new() };
        let boot_of = |key: &NodeKey| if *key == self.me { self.boot } else { self.nodes.boot(key) };
        let is_ready = |assignment: &Assignment| {
            let Some(node) = assignment.node.filter(|_| assignment.withheld.is_none()) else { return false };
            let is_up = node == self.me || self.nodes.availability(self.now.mono, &node) == Availability::Good;
            let mut reported = self.reports.report(name, &node).into_iter().flat_map(|report| &report.instances);
            let one = reported.find(|one| one.index == assignment.index).filter(|_| is_up);
            one.is_some_and(|one| self.reports.is_ready(name, &node, one.index, one.launch_hash, boot_of))
                && self.paths_follow_to(name, &node)
        };
        // Drains and constraints have their own rules.
        let must_leave = self.drain_of(&self.me) != Drain::No || matches!(self.fit(service, &self.me), Fit::Unfit(_));
        let assignments = || self.assignments.get(name).into_iter().flatten();
        let awaits_volumes = service.current.spec.shares_volumes() && assignments().any(|it| it.withheld.is_some());
        if must_leave || awaits_volumes || assignments().any(is_ready) {
            return BTreeSet::new();
        }
        let here = self.reports.report(name, &self.me).into_iter().flat_map(|report| &report.instances);
        here.filter(|one| one.ready).map(|one| one.index).collect()
    }

    /// Says which of the nodes that run a service cannot follow its `order: start-first`, if any.
    pub(crate) fn why_stops_first(&self, spec: &ServiceSpec) -> Option<String> {
        let capacity = |node: &NodeKey| self.reports.facts(node)?.capacity.as_ref();
        let nodes = self.reports.reports(&spec.name).filter(|_| spec.updates.starts_first()).map(|(node, _)| node);
        let nodes = nodes.filter(|node| capacity(node).is_some_and(|capacity| must_stop_first(spec, capacity)));
        let names: Vec<String> = nodes.filter_map(|node| Some(format!("`{}`", self.name_of(node)?))).collect();
        (!names.is_empty()).then(|| {
            format!(
                "instances on {} are replaced stop-first: only a node that runs as root can give two revisions their \
                 own `mounts`",
                names.join(", ")
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use narun_blobs_core::event::BlobEvent;
    use narun_core::confinement::Enforced;
    use narun_core::ids::{NodeName, RunId};
    use narun_core::plan::{Ended, LaunchPlan, ProcessEvent};
    use narun_core::time::Wall;

    use super::*;
    use crate::effect::Effect;
    use crate::files::tests::add;
    use crate::input::{HostState, Input, Request};
    use crate::tests::{BINARY, Node, exchange, two_nodes};
    use crate::view::ProblemCode;

    const READY: Duration = Duration::from_secs(2);

    fn spec(tag: &str, more: &str) -> String {
        format!("{{name: web, tag: {tag}, order: start-first, {more}}}")
    }

    /// Carries out everything except stops, and returns the launches.
    fn launched(node: &mut Node) -> Vec<LaunchPlan> {
        node.obey_keeping(|effect| matches!(effect, Effect::Signal { .. } | Effect::Kill { .. }))
    }

    fn stopped(node: &mut Node) -> Vec<RunId> {
        node.take(|effect| match effect {
            Effect::Signal { run, .. } | Effect::Kill { run } => Some(*run),
            _ => None,
        })
    }

    fn exits(node: &mut Node, run: RunId) {
        node.input(Input::Process(ProcessEvent::Exited { run, ended: Ended::default() }));
    }

    fn deployed(node: &mut Node, tag: &str) -> LaunchPlan {
        node.deploy(&spec(tag, "")).unwrap();
        launched(node).remove(0)
    }

    fn kept(plan: &LaunchPlan, pid: u32) -> Kept {
        Kept {
            plan: plan.clone(),
            pid,
            started_at: Wall(pid.into()),
            ended: None,
            enforced: Enforced::default(),
            report: None,
            is_starting: false,
        }
    }

    #[test]
    fn a_restarted_node_does_not_hand_over_to_a_run_that_was_asked_to_stop() {
        let mut node = Node::founder();
        let first = deployed(&mut node, "v1");
        node.wait(READY);
        let second = deployed(&mut node, "v2");
        node.deploy(&spec("v3", "")).unwrap();
        launched(&mut node);
        assert_eq!(stopped(&mut node), [second.run]);
        let mut node = Node::start_with(1, None, node.stored.clone(), 100_000, vec![kept(&first, 1), kept(&second, 2)]);
        node.wait(READY);
        assert_eq!(stopped(&mut node), [second.run]);
    }

    #[test]
    fn a_stop_first_revision_does_not_start_beside_an_outgoing_run() {
        let mut node = Node::founder();
        let first = deployed(&mut node, "v1");
        node.wait(READY);
        let second = deployed(&mut node, "v2");
        node.deploy("{name: web, tag: v3, order: stop-first}").unwrap();
        for run in [second.run, first.run] {
            assert_eq!(launched(&mut node), []);
            assert_eq!(stopped(&mut node), [run]);
            exits(&mut node, run);
        }
        assert_eq!(launched(&mut node).iter().map(|plan| plan.overlaps).collect::<Vec<_>>(), [false]);
    }

    #[test]
    fn an_update_that_becomes_stop_first_continues_after_its_new_run_has_exited() {
        let mut node = Node::founder();
        let first = deployed(&mut node, "v1");
        node.wait(READY);
        let second = deployed(&mut node, "v2");
        node.deploy("{name: web, tag: v2, order: stop-first}").unwrap();
        assert_eq!((launched(&mut node), stopped(&mut node)), (vec![], vec![]));
        exits(&mut node, second.run);
        node.wait(READY);
        assert_eq!((launched(&mut node), stopped(&mut node)), (vec![], vec![first.run]));
        exits(&mut node, first.run);
        assert_eq!(
            launched(&mut node).iter().map(|plan| (plan.revision, plan.overlaps)).collect::<Vec<_>>(),
            [(3, false)]
        );
    }

    #[test]
    fn a_restart_of_the_new_run_does_not_let_a_stop_first_revision_overlap() {
        let mut node = Node::founder();
        let first = deployed(&mut node, "v1");
        node.wait(READY);
        let second = deployed(&mut node, "v2");
        node.wait(READY);
        assert_eq!(stopped(&mut node), [first.run]);
        node.deploy("{name: web, tag: v3, order: stop-first}").unwrap();
        node.request(Request::RestartInstance(second.instance.clone())).unwrap();
        exits(&mut node, second.run);
        assert_eq!(launched(&mut node), []);
        exits(&mut node, first.run);
        assert_eq!(launched(&mut node).len(), 1);
    }

    #[test]
    fn a_run_never_gets_the_slot_of_the_run_that_it_replaces() {
        let mut node = Node::founder();
        let slot = |plan: &LaunchPlan| (plan.slot, plan.overlaps);
        let first = deployed(&mut node, "v1");
        node.wait(READY);
        let second = deployed(&mut node, "v2");
        assert_eq!([slot(&first), slot(&second)], [(0, false), (1, true)]);
        node.wait(READY);
        exits(&mut node, first.run);

        // A restart keeps the slot, also after a restart of the node.
        let mut node = Node::start_with(1, None, node.stored.clone(), 100_000, vec![kept(&second, 2)]);
        node.input(Input::Blob(BlobEvent::Stored(BINARY, 100)));
        node.input(Input::Blob(BlobEvent::Executable(BINARY)));
        exits(&mut node, second.run);
        node.wait(READY);
        assert_eq!(launched(&mut node).iter().map(slot).collect::<Vec<_>>(), [(1, false)]);
        node.wait(READY);
        assert_eq!(slot(&deployed(&mut node, "v3")), (0, true));
    }

    #[test]
    fn a_node_without_root_replaces_a_service_with_mounts_stop_first_and_reports_it() {
        let mut node = Node::founder();
        node.engine.cluster.config.capacity.is_root = false;
        node.input(Input::Host(HostState { is_disk_full: true, ..HostState::default() }));
        node.input(Input::Host(HostState::default()));
        add(&mut node, "conf", 1).unwrap();
        let mounts = "mounts: [{path: conf, source: {objectStore: conf}}]";
        node.deploy(&spec("v1", mounts)).unwrap();
        let first = launched(&mut node).remove(0);
        node.wait(READY);
        node.deploy(&spec("v2", mounts)).unwrap();
        assert_eq!((launched(&mut node), stopped(&mut node)), (vec![], vec![first.run]));
        let problems = node.problems();
        assert!(
            problems.iter().any(|it| it.code == ProblemCode::StopsFirst && it.message.contains("`n1`")),
            "{problems:?}"
        );
    }

    #[test]
    fn a_deploy_waits_until_the_previous_handover_has_finished() {
        let mut node = Node::founder();
        let first = deployed(&mut node, "v1");
        node.wait(READY);
        let second = deployed(&mut node, "v2");
        node.wait(READY);
        assert_eq!(stopped(&mut node), [first.run]);

        node.deploy(&spec("v3", "")).unwrap();
        assert_eq!((launched(&mut node), stopped(&mut node)), (vec![], vec![]));
        exits(&mut node, first.run);
        assert_eq!((launched(&mut node).len(), stopped(&mut node)), (1, vec![]));
        node.wait(READY);
        assert_eq!(stopped(&mut node), [second.run]);
    }

    #[test]
    fn a_restarted_node_keeps_an_instance_whose_readiness_it_had_not_stored() {
        let mut node = Node::founder();
        let first = deployed(&mut node, "v1");
        let second = {
            node.wait(READY);
            deployed(&mut node, "v2")
        };
        // The disk still says that the first run serves, although the second has replaced it.
        let stored = node.stored.clone();
        node.wait(READY);
        exits(&mut node, first.run);
        let third = deployed(&mut node, "v3");
        for held in [vec![kept(&second, 2)], vec![kept(&second, 2), kept(&third, 3)]] {
            let mut node = Node::start_with(1, None, stored.clone(), 100_000, held);
            node.deploy(&spec("v4", "")).unwrap();
            launched(&mut node);
            assert!(!stopped(&mut node).contains(&second.run));
        }
    }

    #[test]
    fn an_instance_that_a_deploy_moves_runs_until_its_replacement_is_ready() {
        let (mut a, mut b) = two_nodes();
        b.input(Input::Blob(BlobEvent::Stored(BINARY, 100)));
        a.deploy(&spec("v1", "nodes: [{name: n1}]")).unwrap();
        let first = launched(&mut a).remove(0);
        a.wait(READY);
        a.deploy(&spec("v2", "nodes: [{name: n2}]")).unwrap();
        exchange(&mut a, &mut b);
        assert_eq!(launched(&mut b).len(), 1);
        exchange(&mut a, &mut b);
        assert_eq!(stopped(&mut a), []);
        b.wait(READY);
        exchange(&mut a, &mut b);
        assert_eq!(stopped(&mut a), [first.run]);
    }

    #[test]
    fn a_drain_does_not_make_an_unhealthy_successor_ready() {
        let (mut a, mut b) = two_nodes();
        a.request(Request::DrainNode { node: NodeName::new("n2").unwrap() }).unwrap();
        let first = deployed(&mut a, "v1");
        a.wait(READY);
        a.deploy(&spec("v2", "health: {tcp: {port: 80}}")).unwrap();
        assert_eq!(launched(&mut a).len(), 1);
        a.request(Request::UncordonNode { node: NodeName::new("n2").unwrap() }).unwrap();
        a.request(Request::DrainNode { node: NodeName::new("n1").unwrap() }).unwrap();
        exchange(&mut a, &mut b);
        a.wait(READY);
        assert!(!stopped(&mut a).contains(&first.run));
    }
}
