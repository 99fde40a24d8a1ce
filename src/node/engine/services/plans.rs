//! Chooses the places that a new revision stores: the nodes of new instances, and the instances that move. Pure.

use std::collections::{BTreeMap, BTreeSet};

use narun_core::ids::{NodeKey, ServiceName};
use narun_crdt::document::RevisionId;
use narun_crdt::places::Places;
use narun_crdt::revision::Revision;
use narun_crdt::roster::{InstanceReport, State};

use super::eligibility::Fit;
use super::moves::{Goal, Mover};
use super::placement::{Candidate, Layout};
use super::reservations::{Counts, Room, memory_of};
use super::{Rev, Service};
use crate::ClusterState;
use crate::cluster::Availability;

/// The places of a service's instances under a revision that is about to be written.
#[derive(Debug)]
pub(super) struct Plan {
    /// The node of each index, before any new move.
    nodes: BTreeMap<u32, NodeKey>,
    /// The indices that no node reports. With volumes, those on nodes in reach count too: a node that gets the revision
    /// before the reports would otherwise start them elsewhere, on empty volumes.
    unclaimed: BTreeSet<u32>,
    /// The moves of earlier revisions that are still in progress, with the nodes that the indices leave.
    leaving: BTreeMap<u32, NodeKey>,
    pub(super) mover: Mover,
}

impl Plan {
    /// The new moves, as index, old node and new node.
    pub(super) fn moves(&self) -> impl Iterator<Item = (u32, NodeKey, NodeKey)> {
        let moved = self.mover.places().filter_map(|(index, to)| Some((index, *self.nodes.get(&index)?, to)));
        moved.filter(|(_, from, to)| from != to)
    }

    /// What the revision must store. An index without volumes that stays with its node needs no entry.
    pub(super) fn places(&self) -> Option<Places> {
        let is_moving = |(index, from): &(u32, NodeKey)| self.nodes.get(index).is_some_and(|to| to != from);
        let mut from: BTreeMap<u32, NodeKey> = self.leaving.clone().into_iter().filter(is_moving).collect();
        let mut to = self.nodes.clone();
        to.retain(|index, _| self.unclaimed.contains(index) || from.contains_key(index));
        for (index, old, new) in self.moves() {
            from.insert(index, old);
            to.insert(index, new);
        }
        (!to.is_empty()).then(|| Places::new(&to, &from))
    }
}

impl ClusterState {
    /// The places for a revision that is about to be written. A restart, or a change of `spread`, also spreads the
    /// running instances again.
    pub(crate) fn places_for(&self, revision: &Revision) -> Option<Places> {
        let next = self.prospective(revision).filter(|next| next.is_spread() && self.follows_plans())?;
        let mut room = self.room();
        let mut plan = self.plan(&next, &mut room);
        let before = self.services.get(&next.name).map(|before| &before.current.spec);
        if revision.cause == "restart" || before.is_some_and(|before| before.spread != next.current.spec.spread) {
            plan.mover.improve(Goal::Spread, &mut room);
        }
        plan.places()
    }

    /// The warning for a dry run whose instances would not fit on their nodes.
    pub(crate) fn memory_note(&self, revision: &Revision) -> Option<String> {
        let next = self.prospective(revision).filter(Service::wants_instances)?;
        let (memory, room) = (memory_of(&next.current.spec), self.room_without(&next.name));
        let candidates = self.possible_candidates(&next);
        let counts: Counts = if next.current.spec.singleton {
            // The ledger chooses the node, so only a reservation that fits nowhere is certain not to fit.
            let possible = candidates.iter().filter(|one| one.fit == Fit::Fits).map(|one| one.key);
            possible.max_by_key(|node| room.unreserved(node)).map(|node| (node, 1)).into_iter().collect()
        } else {
            let layout = self.layout(&next, &candidates, self.preferences(&next));
            let mut after = room.clone();
            after.place_all(&layout.counts, memory, 1);
            let considered = if self.follows_plans() { memory } else { 0 };
            layout.complete(&next.name, &mut after, considered, Room::first_fit).counts
        };
        self.shortage_note(memory, &counts, room)
    }

    /// The candidates, assuming that the members that have not reported on a host program have it.
    fn possible_candidates(&self, service: &Service) -> Vec<Candidate> {
        let mut candidates = self.candidates(service);
        let unreported = self.unreported(service, &candidates);
        candidates.iter_mut().filter(|one| unreported.contains(&one.key)).for_each(|one| one.fit = Fit::Fits);
        candidates
    }

    /// Places the new instances of `next`, and updates `room` accordingly.
    pub(super) fn plan(&self, next: &Service, room: &mut Room) -> Plan {
        let name = &next.name;
        let before = self.services.get(name).filter(|before| before.is_spread());
        // A move must not start code that has never run.
        let same = before.filter(|before| before.current.content_hash == next.current.content_hash);
        let mut preferences = self.preferences(next);
        preferences.leaving = same.map(|same| self.leaving(same)).unwrap_or_default();
        preferences.planned = self.unsettled_places(next);
        // A node may already be starting an index that it has not reported yet.
        if let Some(before) = before {
            let stored = before.current.revision.places.iter().flat_map(|places| places.destinations());
            let assigned = self.assignments.get(name).into_iter().flatten();
            preferences.planned.extend(stored.chain(assigned.filter_map(|one| Some((one.index, one.node?)))));
        }
        let leaving = preferences.leaving.clone();
        let layout = self.layout(next, &self.possible_candidates(next), preferences);
        let memory = memory_of(&next.current.spec);
        self.placer.reservations.release(name, room);
        room.place_all(&layout.counts, memory, 1);
        let Layout { assignments, open, spread, .. } = layout.complete(name, room, memory, Room::emptiest);
        let nodes: BTreeMap<u32, NodeKey> = assignments.iter().filter_map(|one| Some((one.index, one.node?))).collect();
        // An index waits for a lost node that a revision names, even if the revision replaces its volumes.
        let is_named = |node: &NodeKey| {
            next.current.spec.has_binding_volumes()
                && self.nodes.availability(self.now.mono, node) == Availability::Good
        };
        let claims = self.claims(name).filter(|(node, _)| !is_named(node));
        let claimed: BTreeSet<u32> = claims.map(|(_, one)| one.index).collect();
        let unclaimed = nodes.keys().copied().filter(|index| !claimed.contains(index)).collect();
        let is_movable = |(node, one): &(&NodeKey, &InstanceReport)| {
            let is_current = same.is_some_and(|same| same.current.launch_hash == one.launch_hash);
            let is_settled = nodes.get(&one.index) == Some(*node) && !leaving.contains_key(&one.index);
            self.is_movable(next) && is_current && is_settled && one.ready && one.state() == State::Running
        };
        let movable = self.claims(name).filter(is_movable).map(|(node, one)| (one.index, *node)).collect();
        let open = open.iter().map(|one| one.key).filter(|node| self.fit(next, node) == Fit::Fits).collect();
        Plan { mover: Mover::new(name.clone(), memory, open, spread, movable), nodes, unclaimed, leaving }
    }

    /// The service as it would be with a revision that is not stored yet.
    fn prospective(&self, revision: &Revision) -> Option<Service> {
        let id = RevisionId { number: revision.number, hash: [0; 4] };
        let current = Rev::read(id, revision.clone(), &self.files, &self.secrets)?;
        Some(Service { name: current.spec.name.clone(), current, history: Vec::new(), outlived: None })
    }

    fn claims(&self, name: &ServiceName) -> impl Iterator<Item = (&NodeKey, &InstanceReport)> {
        self.reports.reports(name).flat_map(|(node, report)| report.instances.iter().map(move |one| (node, one)))
    }
}
