//! `narun rebalance`: moves the instances that are not where placement would put them now. Pure.

use std::collections::BTreeSet;

use narun_core::feature::Feature;
use narun_core::ids::ServiceName;
use narun_spec::{Placement, RunMode};

use super::Service;
use super::moves::Goal;
use super::plans::Plan;
use crate::ClusterState;
use crate::editor::Editor;
use crate::effect::Response;
use crate::out::Out;
use crate::requests::Answer;
use crate::services::draft::Draft;

/// How often all services are visited. A move of one service can make room for another, but hardly ever does so twice.
const PASSES_MAX: usize = 8;

/// What a rebalance does to one service.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Rebalanced {
    pub service: ServiceName,
    /// The revision that moves the instances. `None` in a dry run, and if nothing moves.
    pub revision: Option<u32>,
    /// By index.
    pub moves: Vec<Move>,
    /// Why the service's instances never move, if they do not.
    pub bound: Option<&'static str>,
}

/// An instance that moves, with the names of the nodes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Move {
    pub index: u32,
    pub from: String,
    pub to: String,
}

impl Editor<'_> {
    pub(crate) fn rebalance(&mut self, names: &BTreeSet<ServiceName>, dry_run: bool, out: &mut Out) -> Answer {
        self.cluster().all_know("`rebalance`", Feature::PlannedPlacement)?;
        let (mut room, mut results) = (self.cluster().room(), Vec::new());
        let mut plans: Vec<(usize, Plan)> = Vec::new();
        for name in names {
            let service = self.cluster().existing(name)?;
            let bound = why_bound(self.cluster(), service);
            if bound.is_none() {
                plans.push((results.len(), self.cluster().plan(service, &mut room)));
            }
            results.push(Rebalanced { service: name.clone(), revision: None, moves: Vec::new(), bound });
        }
        // The moves that the spread requires come first, because they may even out the nodes as well.
        for (_, plan) in &mut plans {
            plan.mover.improve(Goal::Spread, &mut room);
        }
        for _ in 0..PASSES_MAX {
            let moved = plans.iter_mut().map(|(_, plan)| plan.mover.improve(Goal::Balance, &mut room));
            if moved.filter(|has_moved| *has_moved).count() == 0 {
                break;
            }
        }
        for (at, plan) in plans {
            let result = &mut results[at];
            let named =
                |(index, from, to)| Move { index, from: self.cluster().shown(&from), to: self.cluster().shown(&to) };
            result.moves = plan.moves().map(named).collect();
            result.moves.sort();
            if !dry_run && !result.moves.is_empty() {
                let service = self.cluster().existing(&result.service)?;
                let (spec, draft) = (service.current.spec.clone(), Draft::like(service, "rebalance"));
                let app = self.cluster().next_part_of(&spec.name);
                result.revision = Some(self.revise_as(&spec, draft, app, plan.places(), out).number);
            }
        }
        Ok(Response::Rebalanced(results))
    }
}

fn why_bound(cluster: &ClusterState, service: &Service) -> Option<&'static str> {
    let spec = &service.current.spec;
    match spec.placement {
        _ if spec.mode != RunMode::Service => Some("it is a schedule"),
        _ if service.current.revision.stopped => Some("it is stopped"),
        _ if spec.is_bound_by_volumes() || cluster.volumes_of(service).next().is_some() => {
            Some("its instances stay with their volumes")
        }
        _ if spec.singleton => Some("a singleton cannot move without a gap"),
        Placement::Named(_) | Placement::EachNode { .. } => Some("its specification names its nodes"),
        Placement::Cluster { .. } => None,
    }
}
