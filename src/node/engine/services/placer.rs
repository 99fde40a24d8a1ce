//! Keeps the assignments of all services current. Pure.
//!
//! The author of a revision chooses the nodes of new instances and stores them in the revision (`plans`), so nodes
//! agree on them whatever else they know. An index that has lost its node is *floating*: every node computes its new
//! place. Floating indices compete for memory, so they are placed together, in the order of their services' names, each
//! on the first node on which it fits. Unlike "the emptiest node", that choice does not change while the reports of the
//! new instances arrive, so no instance is started twice.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use narun_core::feature::Feature;
use narun_core::ids::{NodeKey, ServiceName};
use narun_core::time::Mono;
use narun_crdt::admission::Admission;
use narun_crdt::roster::{InstanceReport, State};
use narun_gossip_core::neighbors::FULL_MESH_MAX;
use narun_spec::backup::Consistency;
use narun_spec::{Place, Placement};

use super::eligibility::Fit;
use super::outcomes::is_given_up;
use super::placement::{Assignment, Candidate, Drain, Incumbent, Layout, Preferences, Withheld, layout};
use super::reservations::{Counts, Mebibytes, Reservations, Room, memory_of};
use super::{Service, programs};
use crate::cluster::Availability;
use crate::{ClusterState, Engine};

/// How long placement waits for members to report whether they have a host program. That takes one system call and one
/// message, unless the path is on a file system that hangs.
pub(crate) const PROGRAM_REPORTED_WITHIN: Duration = Duration::from_secs(5);

/// The state of placement across services.
#[derive(Debug, Default)]
pub(crate) struct Placer {
    pub(crate) reservations: Reservations,
    /// The services that have floating indices and reserve memory.
    floating: BTreeMap<ServiceName, (Mebibytes, Layout)>,
    /// Whether the floating indices must be placed again.
    is_stale: bool,
    /// The services that lack a member's report on itself or on their host program, and until when they wait for it.
    /// `None` once that time has passed.
    waits: BTreeMap<ServiceName, Option<Mono>>,
}

impl Placer {
    pub(crate) fn next_deadline(&self) -> Option<Mono> {
        self.waits.values().flatten().min().copied()
    }

    /// Returns the services that have waited long enough.
    pub(crate) fn take_due(&mut self, now: Mono) -> Vec<ServiceName> {
        let take = |(name, until): (&ServiceName, &mut Option<Mono>)| {
            until.take_if(|until| *until <= now).map(|_| name.clone())
        };
        self.waits.iter_mut().filter_map(take).collect()
    }

    /// Whether a service waits for members to report on its host program.
    pub(crate) fn is_waiting(&self, name: &ServiceName) -> bool {
        self.waits.get(name).is_some_and(Option::is_some)
    }
}

impl Service {
    /// Whether narun chooses the nodes of the service's instances, and not by a lease.
    pub(crate) fn is_spread(&self) -> bool {
        let spec = &self.current.spec;
        self.wants_instances() && matches!(spec.placement, Placement::Cluster { .. }) && !spec.singleton
    }
}

impl Engine {
    /// Recomputes the assignments of a service, except for floating indices that need memory.
    pub(crate) fn settle_assignments(&mut self, name: &ServiceName) {
        self.cluster.placer.is_stale |= self.cluster.placer.floating.remove(name).is_some();
        let waited = self.cluster.placer.waits.remove(name);
        self.components.transfers.watch_singleton(&self.cluster, name);
        let Some(service) = self.cluster.services.get(name).filter(|service| service.wants_instances()) else {
            self.reserve(name, 0, Counts::new());
            if self.cluster.assignments.remove(name).is_some() {
                self.assignments_changed(name);
            }
            return;
        };
        let memory = memory_of(&service.current.spec);
        if service.current.spec.singleton {
            let assignments = self.cluster.singleton_assignments(service);
            self.reserve(name, memory, assignments.iter().filter_map(|one| Some((one.node?, 1))).collect());
            self.assign(name, assignments);
            return;
        }
        if let Some(Layout { assignments, counts, .. }) = self.cluster.unchanged_layout(service) {
            self.reserve(name, memory, counts);
            self.assign(name, assignments);
            return;
        }
        let (candidates, mut preferences) = (self.cluster.candidates(service), self.cluster.preferences(service));
        preferences.awaited = self.cluster.unreported(service, &candidates);
        // The revision's author may have heard of a new member before this node.
        let is_new = |node: &&NodeKey| self.cluster.reports.facts(node).is_none() && !self.cluster.is_gone(node);
        preferences.awaited.extend(preferences.planned.values().filter(is_new));
        if !preferences.awaited.is_empty() {
            let until = waited.unwrap_or(Some(self.cluster.now.mono + PROGRAM_REPORTED_WITHIN));
            self.cluster.placer.waits.insert(name.clone(), until);
            preferences.awaited.retain(|_| until.is_some());
        }
        let layout = self.cluster.layout(service, &candidates, preferences);
        if memory > 0 && layout.is_floating() && self.cluster.follows_plans() {
            self.reserve(name, memory, layout.counts.clone());
            self.cluster.placer.floating.insert(name.clone(), (memory, layout));
            self.cluster.placer.is_stale = true;
            return;
        }
        let Layout { assignments, counts, .. } = layout.complete(name, &mut Room::default(), 0, Room::first_fit);
        self.reserve(name, memory, counts);
        self.assign(name, assignments);
    }

    /// Places the floating indices that need memory. Returns the services whose assignments have changed.
    pub(crate) fn settle_floating(&mut self) -> Vec<ServiceName> {
        if !std::mem::take(&mut self.cluster.placer.is_stale) || self.cluster.placer.floating.is_empty() {
            return Vec::new();
        }
        let floating = std::mem::take(&mut self.cluster.placer.floating);
        for (name, (memory, layout)) in &floating {
            self.cluster.placer.reservations.set(name, *memory, layout.counts.clone());
        }
        let (mut room, mut changed) = (self.cluster.room(), Vec::new());
        for (name, (memory, layout)) in &floating {
            let Layout { assignments, counts, .. } = layout.clone().complete(name, &mut room, *memory, Room::first_fit);
            self.cluster.placer.reservations.set(name, *memory, counts);
            if self.assign(name, assignments) {
                changed.push(name.clone());
            }
        }
        self.cluster.placer.floating = floating;
        self.dirty.problems = true;
        changed
    }

    fn reserve(&mut self, name: &ServiceName, memory: Mebibytes, counts: Counts) {
        if self.cluster.placer.reservations.set(name, memory, counts) {
            self.cluster.placer.is_stale = true;
            self.dirty.problems = true;
        }
    }

    /// Stores the assignments of a service. Returns true if they have changed.
    fn assign(&mut self, name: &ServiceName, mut assignments: Vec<Assignment>) -> bool {
        self.components.transfers.hold_for_volumes(&self.cluster, name, &mut assignments);
        if self.components.snapshots.pauses_sharer(&self.cluster, name) == Some(Consistency::Stop) {
            assignments.iter_mut().for_each(|it| it.withheld = it.withheld.take().or(Some(Withheld::Snapshot)));
        }
        let is_changed = self.cluster.assignments.get(name) != Some(&assignments);
        if is_changed {
            self.cluster.assignments.insert(name.clone(), assignments);
            self.assignments_changed(name);
        }
        is_changed
    }

    /// New assignments may change the binaries needed here and the counts in the view.
    fn assignments_changed(&mut self, name: &ServiceName) {
        self.dirty.copies = true;
        self.dirty.rows.insert(name.clone());
    }
}

impl ClusterState {
    /// The assignments that a service would get if this were its current revision.
    pub(crate) fn assignments_of(&self, service: &Service) -> Vec<Assignment> {
        let layout = self.layout(service, &self.candidates(service), self.preferences(service));
        let memory = if self.follows_plans() { memory_of(&service.current.spec) } else { 0 };
        let mut room = self.room_without(&service.name);
        room.place_all(&layout.counts, memory, 1);
        layout.complete(&service.name, &mut room, memory, Room::first_fit).assignments
    }

    pub(super) fn candidates(&self, service: &Service) -> Vec<Candidate> {
        self.nodes.members().values().map(|member| self.candidate_for(service, member)).collect()
    }

    fn candidate_for(&self, service: &Service, Admission { key, name, .. }: &Admission) -> Candidate {
        Candidate {
            key: *key,
            name: name.clone(),
            availability: self.nodes.availability(self.now.mono, key),
            fit: self.fit(service, key),
            drain: self.drain_of(key),
        }
    }

    /// The layout of a service whose instances all stay where they are named or reported. Only those nodes matter
    /// then. Every change of a member settles every service, so most of them must not cost a pass over all members.
    fn unchanged_layout(&self, service: &Service) -> Option<Layout> {
        let spec = &service.current.spec;
        let preferences = self.preferences_of_instances(service);
        let nodes: BTreeSet<NodeKey> = match &spec.placement {
            Placement::Named(places) => {
                let named = places.iter().filter_map(|place| match &place.node {
                    Place::Node(name) => self.nodes.by_name(name),
                    _ => None,
                });
                named.map(|member| member.key).collect()
            }
            Placement::Cluster { .. } if preferences.leaving.is_empty() => {
                let homes = self.incumbents_and_homes(service, &preferences.planned).1.into_values();
                self.reports.reports(&service.name).map(|(node, _)| *node).chain(homes).collect()
            }
            _ => return None,
        };
        let members = nodes.iter().filter_map(|node| self.nodes.members().get(node));
        let candidates: Vec<Candidate> = members.map(|member| self.candidate_for(service, member)).collect();
        let layout = self.layout(service, &candidates, preferences);
        let stays = |index: u32, node: NodeKey| {
            let report = self.reports.report(&service.name, &node);
            self.drain_of(&node) == Drain::No
                && report.is_some_and(|report| report.instances.iter().any(|instance| instance.index == index))
        };
        let is_unchanged = matches!(spec.placement, Placement::Named(_))
            || layout.assignments.iter().all(|one| one.node.is_some_and(|node| stays(one.index, node)));
        debug_assert!(
            !is_unchanged
                || self.nodes.members().len() > FULL_MESH_MAX
                || self.layout(service, &self.candidates(service), self.preferences(service)).assignments
                    == layout.assignments
        );
        is_unchanged.then_some(layout)
    }

    pub(super) fn layout(&self, service: &Service, candidates: &[Candidate], preferences: Preferences) -> Layout {
        let (incumbents, homes) = self.incumbents_and_homes(service, &preferences.planned);
        layout(&service.name, &service.current.spec.placement, candidates, &incumbents, &homes, preferences)
    }

    /// The nodes that report each index, and those that have its volumes.
    fn incumbents_and_homes(
        &self,
        service: &Service,
        planned: &BTreeMap<u32, NodeKey>,
    ) -> (BTreeMap<u32, Vec<Incumbent>>, BTreeMap<u32, NodeKey>) {
        let boot_of = |key: &NodeKey| if *key == self.me { self.boot } else { self.nodes.boot(key) };
        let incumbents = self.reports.incumbents(&service.name, service.current.launch_hash, boot_of);
        let mut homes = self.presumed_homes(service, planned);
        homes.extend(self.homes(service, &incumbents));
        (incumbents, homes)
    }

    /// Whether no member is known to place instances by the rules of 0.12.1. The switch between the rules needs no
    /// agreement, because both leave reported instances where they are.
    pub(crate) fn follows_plans(&self) -> bool {
        let mut older = self.reports.of_version(|version| Feature::PlannedPlacement.is_missing_from(version));
        !older.any(|node| self.nodes.is_member(node))
    }

    /// Whether this node sees fewer than half of the members, and all of those place instances accordingly.
    fn is_minority(&self) -> bool {
        let is_seen = |node: &&NodeKey| self.nodes.availability(self.now.mono, node) == Availability::Good;
        let seen = || self.nodes.members().keys().filter(is_seen);
        let mut facts = seen().filter_map(|node| self.reports.facts(node));
        2 * seen().count() < self.nodes.members().len()
            && !facts.any(|facts| Feature::MinorityPlacement.is_missing_from(&facts.version))
    }

    /// Whether instances of a service have no node because this node is in a minority that lacks the memory for them.
    pub(crate) fn is_left_to_majority(&self, name: &ServiceName) -> bool {
        let is_unplaced = |all: &Vec<Assignment>| all.iter().any(|one| one.node.is_none());
        self.placer.floating.contains_key(name) && self.assignments.get(name).is_some_and(is_unplaced)
    }

    /// What the instances of all other services leave of each member.
    pub(super) fn room_without(&self, name: &ServiceName) -> Room {
        let mut room = self.room();
        self.placer.reservations.release(name, &mut room);
        room
    }

    /// The members that could take an instance, but have not reported whether they have the service's host program.
    /// The first node to find the program would otherwise take all instances.
    pub(super) fn unreported(&self, service: &Service, candidates: &[Candidate]) -> BTreeSet<NodeKey> {
        let is_of_host = programs::of_host(&service.current.spec, &service.current.revision.images).is_some();
        if !is_of_host || !service.is_spread() || !self.follows_plans() {
            return BTreeSet::new();
        }
        let is_unreported = |one: &&Candidate| {
            one.fit == Fit::Unknown && one.availability == Availability::Good && one.drain == Drain::No
        };
        candidates.iter().filter(is_unreported).map(|one| one.key).collect()
    }

    /// The preferences that follow from the current revision. There are none while an older member exists.
    pub(super) fn preferences(&self, service: &Service) -> Preferences {
        if !service.is_spread() || !self.follows_plans() {
            return Preferences::default();
        }
        let group = |node: &NodeKey| {
            let label = service.current.spec.spread.as_ref()?;
            Some((*node, self.reports.facts(node)?.labels.get(label)?.clone()))
        };
        let groups = self.nodes.members().keys().filter_map(group).collect();
        Preferences { groups, is_minority: self.is_minority(), ..self.preferences_of_instances(service) }
    }

    /// The preferences that concern only the nodes with the service's instances.
    fn preferences_of_instances(&self, service: &Service) -> Preferences {
        if !service.is_spread() || !self.follows_plans() {
            return Preferences::default();
        }
        let ready = self.reports.reports(&service.name).flat_map(|(node, report)| {
            let is_ready = |one: &&InstanceReport| one.ready && one.state() == State::Running;
            report.instances.iter().filter(is_ready).map(|one| (one.index, *node))
        });
        Preferences {
            planned: service.current.revision.places.iter().flat_map(|places| places.destinations()).collect(),
            leaving: self.leaving(service),
            ready: ready.collect(),
            ..Preferences::default()
        }
    }

    /// The indices that the current revision moves, each with the node that still has it.
    ///
    /// A move applies only to an instance that reports an earlier revision. An instance reports the current one once it
    /// is assigned to its node under that revision, so a move that was completed or abandoned is never repeated.
    pub(crate) fn leaving(&self, service: &Service) -> BTreeMap<u32, NodeKey> {
        let revision = &service.current.revision;
        let places = revision.places.as_ref().filter(|places| !places.from.is_empty());
        let Some(places) = places.filter(|_| self.is_movable(service) && self.follows_plans()) else {
            return BTreeMap::new();
        };
        let reported = |node: &NodeKey, index: u32| {
            self.reports.report(&service.name, node)?.instances.iter().find(|one| one.index == index)
        };
        let destinations: BTreeMap<u32, NodeKey> = places.destinations().collect();
        let is_leaving = |(index, from): &(u32, NodeKey)| {
            let successor = destinations.get(index).and_then(|to| reported(to, *index));
            let has_failed = successor.is_some_and(|it| !it.has_worked() && (it.restarts > 0 || is_given_up(it)));
            // Only the old node abandons a move. The new node would withdraw its report, and then start again.
            let is_abandoned = has_failed && *from == self.me;
            reported(from, *index).is_some_and(|one| one.revision < revision.number) && !is_abandoned
        };
        places.origins().filter(is_leaving).collect()
    }
}

#[cfg(test)]
mod tests;
