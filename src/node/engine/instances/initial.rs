//! The initial state of an instance that is new on this node, from the reports of this node and of others. Pure.

use std::collections::BTreeMap;

use narun_core::ids::ServiceName;
use narun_crdt::roster::{InstanceReport, State};
use narun_spec::{Placement, Volume};

use super::supervisor::{Predecessor, Supervisor, Target};
use super::{Asked, SettleContext, by_index};
use crate::services::Service;

/// Creates supervisors for instances that this node does not track yet. Exits from before a node restart are
/// remembered, although nothing is running.
pub(super) fn begin(
    indices: &[u32],
    asked: &Asked<'_>,
    name: &ServiceName,
    around: &SettleContext<'_>,
) -> Vec<(u32, Supervisor)> {
    if indices.is_empty() {
        return Vec::new();
    }
    let reported: BTreeMap<u32, &InstanceReport> = by_index(around.known.report(name, &around.me));
    let (lost, unfinished) = (lost(asked.service, around), unfinished(asked.service, around));
    let new = |index: &u32| {
        let before = reported.get(index).copied();
        // An earlier revision that ran well can be started again if the current one cannot start.
        let ran_well = |one: &&InstanceReport| one.has_worked() && asked.satisfied_by(one.launch_hash).is_some();
        let target = |one: &InstanceReport| Target { launch_hash: one.launch_hash, revision: one.revision };
        if let Some(before) = before.filter(ran_well) {
            return Supervisor::new(target(before)).remembering(Some(before));
        }
        // This node has no data for a volume that the current revision has dropped.
        let has_its_volumes = |launch_hash| {
            let is_kept = |volume: &Volume| asked.service.current.spec.volumes.iter().any(|it| it.name == volume.name);
            asked.satisfied_by(launch_hash).is_some_and(|rev| {
                rev.spec.volumes.iter().all(is_kept)
                    && (!rev.spec.shares_volumes() || asked.service.current.spec.shares_volumes())
            })
        };
        match lost.get(index).copied().filter(ran_well).filter(|one| has_its_volumes(one.launch_hash)) {
            Some(lost) if before.is_none() => Supervisor::taking_over(target(lost)),
            _ => {
                let elsewhere = unfinished.get(index).copied().flatten().filter(|it| has_its_volumes(it.launch_hash));
                Supervisor::new(asked.current.desired().target).remembering(before).replacing(elsewhere)
            }
        }
    };
    indices.iter().map(|index| (*index, new(index))).collect()
}

/// The instances that lost nodes last reported as running, for a service whose instances fail over.
fn lost<'a>(service: &Service, around: &SettleContext<'a>) -> BTreeMap<u32, &'a InstanceReport> {
    let is_handed_over = matches!(service.current.spec.placement, Placement::Cluster { .. });
    let reports = around.known.reports(&service.name).filter(|(node, _)| is_handed_over && (around.is_gone)(node));
    let running = reports.flat_map(|(_, report)| &report.instances).filter(|one| one.state() == State::Running);
    running.map(|one| (one.index, one)).collect()
}

/// For each instance that may move, what ran before its update. `None` once that has worked on any node.
fn unfinished(service: &Service, around: &SettleContext<'_>) -> BTreeMap<u32, Option<Predecessor>> {
    let may_move = matches!(service.current.spec.placement, Placement::Cluster { .. });
    let reported = around.known.reports(&service.name).filter(|_| may_move).flat_map(|(_, report)| &report.instances);
    let mut found = BTreeMap::new();
    for one in reported.filter(|one| one.launch_hash == service.current.launch_hash) {
        let before = Predecessor::before(one).filter(|_| !one.has_worked());
        found.entry(one.index).and_modify(|known| *known = before.and(*known)).or_insert(before);
    }
    found
}
