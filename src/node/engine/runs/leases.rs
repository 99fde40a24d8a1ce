//! The preferred holders of each ledger lease, and the members that can vote. Pure: every node computes them, and only
//! the leader's result counts.
//!
//! Each lease has its own order of eligible nodes, by rendezvous hashing (Thaler and Ravishankar, 1998): ten thousand
//! leases spread evenly, and a node that joins or leaves moves only its share. A node without a session gets no lease,
//! and the leader knows that better than gossip does, so nodes that are down are only sorted last here.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::sync::Arc;
use std::time::Duration;

use narun_core::feature::Feature;
use narun_core::ids::{NodeKey, ServiceName, WorkflowName};
use narun_core::time::Mono;
use narun_crdt::roster::Facts;
use narun_ledger_core::command::{CronKey, LeaseKey};
use narun_ledger_core::leader::{Deployed, Wanted, WantedSlots, Wants};
use narun_ledger_core::rules::Rules;
use narun_ledger_core::voters::{Candidate, DEAD_FOR};
use narun_spec::{CronScope, RunMode};

use crate::certificates::ISSUER;
use crate::cluster::Availability;
use crate::effect::Effect;
use crate::notifications::sender_lease;
use crate::out::Out;
use crate::services::Service;
use crate::services::placement::Drain;
use crate::settings::Setting;
use crate::{ClusterState, Engine};

/// The maximum number of candidates per lease. The first with a session gets the lease, and the order is recomputed
/// when one dies.
const NODES_MAX: usize = 8;

/// How many candidates keep the binary ready to run: one more than can be lost before it is fetched again.
const READY_MAX: usize = 2;

/// The minimum interval between updates to the ledger, so that ten thousand consecutive deploys do not send ten
/// thousand full lists.
const TELL_EVERY: Duration = Duration::from_millis(100);

/// The upgrades of the ledger's rules, newest first, each with the feature that every member needs.
const RULES: [(Rules, Feature); 2] = [(Rules::V0_14, Feature::Adoption), (Rules::V0_13, Feature::UpgradedLedger)];

/// The computed preferences, and what was sent to the ledger.
#[derive(Debug)]
pub(crate) struct Leases {
    wanted: BTreeMap<LeaseKey, Wanted>,
    /// See [`Wants::ended`].
    ended: BTreeMap<CronKey, Arc<[Deployed]>>,
    /// The version of the last update sent, or 0 if none was.
    version: u64,
    is_changed: bool,
    /// See [`Wants::rules`] and [`Wants::grace`].
    rules: Rules,
    grace: Option<Duration>,
    /// Whether this node was among the first [`READY_MAX`] candidates of any lease in the last update.
    pub(super) is_next_in_line: bool,
    /// The earliest time for the next update.
    pause: Mono,
    candidates: Vec<ReportedMember>,
    /// The members or their health have changed.
    pub(crate) members_changed: bool,
    /// When the next member will have been down for [`DEAD_FOR`].
    candidates_due: Option<Mono>,
}

/// A member's state as last sent to the ledger.
#[derive(Clone, PartialEq, Eq, Debug)]
struct ReportedMember {
    node: NodeKey,
    down_since: Option<Mono>,
    is_dead: bool,
    can_vote: bool,
    is_leaving: bool,
    reports_vote: bool,
}

impl Default for Leases {
    /// Nothing is known or sent yet.
    fn default() -> Self {
        Self {
            wanted: BTreeMap::new(),
            ended: BTreeMap::new(),
            version: 0,
            is_changed: false,
            rules: Rules::default(),
            grace: None,
            is_next_in_line: true,
            pause: Mono(0),
            candidates: Vec::new(),
            members_changed: true,
            candidates_due: None,
        }
    }
}

impl Leases {
    pub(crate) fn next_deadline(&self) -> Option<Mono> {
        let told = (self.is_changed && self.version > 0).then_some(self.pause);
        [told, self.candidates_due].into_iter().flatten().min()
    }

    /// All leases of a service and its cron jobs.
    fn of<'a>(&'a self, name: &'a ServiceName) -> impl Iterator<Item = (&'a LeaseKey, &'a Wanted)> {
        let first = LeaseKey::Cron(CronKey { is_workflow: false, name: name.clone(), node: None });
        let runs = self.wanted.range(first..).take_while(move |(key, _)| match key {
            LeaseKey::Cron(cron_job) => cron_job.name == *name && !cron_job.is_workflow,
            LeaseKey::Singleton(_) => false,
        });
        runs.chain(self.wanted.get_key_value(&LeaseKey::Singleton(name.clone())))
    }

    fn replace(&mut self, name: &ServiceName, wanted: BTreeMap<LeaseKey, Wanted>) {
        if self.of(name).eq(&wanted) {
            return;
        }
        let before: Vec<LeaseKey> = self.of(name).map(|(key, _)| key.clone()).collect();
        for key in before {
            self.wanted.remove(&key);
        }
        self.wanted.extend(wanted);
        self.is_changed = true;
    }

    fn replace_ended(&mut self, key: CronKey, timetables: Vec<Deployed>) {
        let before = self.ended.remove(&key);
        self.is_changed |= before.as_deref().unwrap_or_default() != timetables;
        self.ended.extend((!timetables.is_empty()).then(|| (key, timetables.into())));
    }

    /// The candidates for all leases of a service.
    pub(crate) fn candidates<'a>(&'a self, name: &'a ServiceName) -> impl Iterator<Item = &'a NodeKey> {
        self.of(name).flat_map(|(_, wanted)| &wanted.nodes)
    }

    /// Whether a node is a candidate for a lease.
    pub(crate) fn is_wanted(&self, lease: &LeaseKey, node: &NodeKey) -> bool {
        self.wanted.get(lease).is_some_and(|wanted| wanted.nodes.contains(node))
    }

    /// Whether a node may have to run a cron job of this name at any moment.
    pub(crate) fn is_ready(&self, name: &ServiceName, node: &NodeKey) -> bool {
        self.of(name).any(|(_, wanted)| wanted.nodes.iter().take(READY_MAX).any(|ready| ready == node))
    }
}

impl Engine {
    /// Recomputes the leases of one service.
    pub(crate) fn settle_leases(&mut self, name: &ServiceName) {
        let wanted = match self.cluster.services.get(name) {
            Some(service) => self.cluster.leases_of(service),
            None if name.as_str() == ISSUER => self.issuer_leases(name),
            None if name.as_str() == crate::notifications::SENDER => {
                self.cluster.reserved_leases(name, self.components.notifications.sender_candidates(&self.cluster))
            }
            // This version cannot read the service, but it exists, so the ledger must keep its state.
            None if self.cluster.services.unreadable().contains(name) => {
                let cron_job = CronKey { is_workflow: false, name: name.clone(), node: None };
                [(LeaseKey::Cron(cron_job), Wanted::default())].into()
            }
            None => BTreeMap::new(),
        };
        self.cluster.leases.replace(name, wanted);
        let ended = self.cluster.ended_timetables(name);
        self.cluster.leases.replace_ended(CronKey { is_workflow: false, name: name.clone(), node: None }, ended);
        // A lease stays with its holder while no other node is eligible, but that holder may be kept from firing.
        let service = self.cluster.services.get(name);
        let is_suspended = service.is_some_and(|service| service.current.is_suspended());
        let is_withheld = service.is_some_and(|service| self.cluster.is_excluded_here(service))
            && self.cluster.leases.of(name).all(|(_, wanted)| wanted.nodes.is_empty());
        self.cluster.runs.suspend(name, is_suspended || is_withheld);
    }

    /// The lease of the node that orders certificates, if there is work for it.
    fn issuer_leases(&self, name: &ServiceName) -> BTreeMap<LeaseKey, Wanted> {
        self.cluster.reserved_leases(name, self.components.certificates.issuer_candidates(&self.cluster))
    }

    /// Recomputes the lease of a workflow's schedule. Its holder only starts the runs, so any member will do.
    pub(crate) fn settle_workflow_lease(&mut self, name: &WorkflowName) {
        let lease = LeaseKey::Cron(CronKey::of_workflow(name));
        let deployed = |(at, timetable)| Deployed { at, timetable: Arc::new(timetable), is_per_node: false };
        let wanted = self.cluster.workflows.get(name).and_then(|workflow| {
            let since = workflow.scheduled_since();
            // This version cannot read the workflow, but it exists, so the ledger must keep its state.
            if workflow.outline.is_none() {
                return Some(Wanted { since, ..Wanted::default() });
            }
            let slots = WantedSlots::By(Arc::new(workflow.timetable()?));
            let earlier = workflow.file.earlier.iter().cloned().map(deployed).collect();
            let examine = |node: &NodeKey| {
                let carries_work = self.cluster.nodes.members()[node].role.carries_work();
                (carries_work && self.cluster.supports(node, Feature::UpgradedLedger)).then_some(false)
            };
            let nodes = self.cluster.ranked(&name.to_service_name(), examine).take(NODES_MAX).collect();
            Some(Wanted { nodes, since, slots, scoped_since: workflow.resumed_at(), earlier })
        });
        let ended = if wanted.is_none() { self.cluster.workflow_timetables(name) } else { Vec::new() };
        self.cluster.leases.replace_ended(CronKey::of_workflow(name), ended.into_iter().map(deployed).collect());
        let before = match &wanted {
            Some(wanted) => self.cluster.leases.wanted.insert(lease, wanted.clone()),
            None => self.cluster.leases.wanted.remove(&lease),
        };
        self.cluster.leases.is_changed |= before != wanted;
    }

    /// Recomputes what the ledger's leader needs to know about the members, after they have changed.
    pub(crate) fn settle_member_leases(&mut self) {
        self.cluster.leases.members_changed = true;
        let cluster = &mut self.cluster;
        cluster.certificates.update_ingress(&cluster.nodes, &cluster.reports);
        cluster.snapshots.retain_reports(&cluster.roster);
        cluster.upgrades.retain_reports(&cluster.nodes);
        self.components.certificates.mark_dirty();
        self.components.notifications.mark_dirty();
        self.settle_leases(&sender_lease());
        self.apply_settings();
        let supported = RULES.into_iter().find(|(_, feature)| self.cluster.all_support(*feature));
        let rules = supported.map_or(Rules::V0_12, |(rules, _)| rules);
        let grace = self.cluster.values().duration(Setting::LostAfter);
        self.cluster.leases.is_changed |= (rules, grace) != (self.cluster.leases.rules, self.cluster.leases.grace);
        (self.cluster.leases.rules, self.cluster.leases.grace) = (rules, grace);
        for name in self.cluster.workflows.keys().cloned().collect::<Vec<_>>() {
            self.settle_workflow_lease(&name);
        }
    }

    /// Sends the ledger what has changed since the last update.
    pub(crate) fn tell_ledger(&mut self, out: &mut Out) {
        self.tell_candidates(out);
        let now = self.cluster.now.mono;
        // Until this node has caught up, it would mistake services that it has not heard of for deleted ones.
        let is_unseen = self.cluster.leases.is_changed || self.cluster.leases.version == 0;
        if !self.cluster.caught_up || !is_unseen || self.cluster.leases.pause > now {
            return;
        }
        self.cluster.leases.version += 1;
        self.cluster.leases.is_changed = false;
        self.cluster.leases.pause = now + TELL_EVERY;
        let mut first_candidates =
            self.cluster.leases.wanted.values().flat_map(|wanted| wanted.nodes.iter().take(READY_MAX));
        self.cluster.leases.is_next_in_line = first_candidates.any(|node| *node == self.cluster.me);
        let Leases { version, ref wanted, ref ended, rules, grace, .. } = self.cluster.leases;
        out.act(Effect::Wants(Arc::new(Wants { version, leases: wanted.clone(), ended: ended.clone(), rules, grace })));
    }

    fn tell_candidates(&mut self, out: &mut Out) {
        let now = self.cluster.now.mono;
        let is_due = self.cluster.leases.candidates_due.is_some_and(|due| due <= now);
        if !std::mem::take(&mut self.cluster.leases.members_changed) && !is_due {
            return;
        }
        let departing = self.cluster.departing();
        let known = |(node, _): (&NodeKey, _)| {
            let down_since = self.cluster.nodes.down_since(node);
            let is_dead = down_since.is_some_and(|since| now.since(since) >= DEAD_FOR);
            let is_leaving = departing.contains(node);
            let (can_vote, reports_vote) = (self.cluster.can_vote(node), self.cluster.reports_vote(node));
            ReportedMember { node: *node, down_since, is_dead, can_vote, is_leaving, reports_vote }
        };
        let candidates: Vec<ReportedMember> = self.cluster.nodes.members().iter().map(known).collect();
        let waiting = candidates.iter().filter(|one| !one.is_dead).filter_map(|one| one.down_since);
        self.cluster.leases.candidates_due = waiting.map(|since| since + DEAD_FOR).min();
        if candidates == self.cluster.leases.candidates {
            return;
        }
        let told = candidates.iter().map(|one| Candidate {
            node: one.node,
            down_for: one.down_since.map(|since| now.since(since)),
            can_vote: one.can_vote,
            is_leaving: one.is_leaving,
            reports_vote: one.reports_vote,
        });
        out.act(Effect::Candidates(told.collect()));
        self.cluster.leases.candidates = candidates;
    }
}

impl ClusterState {
    fn leases_of(&self, service: &Service) -> BTreeMap<LeaseKey, Wanted> {
        let (mut earlier, scoped_since) = (service.timetables(), service.scoped_since());
        let current = earlier.pop_if(|_| service.current.cron().is_some());
        let current = current.map(|current| (current.at, WantedSlots::By(current.timetable)));
        let (since, slots) = current.unwrap_or((scoped_since, WantedSlots::None));
        let wanted = |nodes| Wanted { nodes, since, slots: slots.clone(), scoped_since, earlier: earlier.clone() };
        let RunMode::Cron(cron) = &service.current.spec.mode else {
            let spec = &service.current.spec;
            let singleton = spec.singleton.then(|| LeaseKey::Singleton(service.name.clone()));
            let pre_deploy = CronKey { is_workflow: false, name: service.name.clone(), node: None };
            let pre_deploy = (!spec.pre_deploy.is_empty()).then_some(LeaseKey::Cron(pre_deploy));
            let leases: Vec<LeaseKey> =
                singleton.into_iter().chain(pre_deploy).filter(|_| service.wants_instances()).collect();
            if leases.is_empty() {
                return BTreeMap::new();
            }
            let nodes = self.first_eligible(service);
            return leases.into_iter().map(|lease| (lease, wanted(nodes.clone()))).collect();
        };
        let cron_job = |node| LeaseKey::Cron(CronKey { is_workflow: false, name: service.name.clone(), node });
        match cron.scope {
            CronScope::Cluster => [(cron_job(None), wanted(self.first_eligible(service)))].into(),
            CronScope::Node => self.eligible(service).map(|node| (cron_job(Some(node)), wanted(vec![node]))).collect(),
        }
    }

    /// Whether a user keeps a service off this node, by a drain or a constraint. With any other obstacle, a run fails
    /// and records the cause.
    fn is_excluded_here(&self, service: &Service) -> bool {
        self.drain_of(&self.me) != Drain::No || self.unmet_constraint(&service.current.spec, &self.me).is_some()
    }

    fn first_eligible(&self, service: &Service) -> Vec<NodeKey> {
        self.eligible(service).take(NODES_MAX).collect()
    }

    /// The members that can run a service and accept work, the preferred lease holder first.
    pub(crate) fn eligible<'a>(&'a self, service: &'a Service) -> impl Iterator<Item = NodeKey> + 'a {
        self.ranked(&service.name, |node| {
            let is_eligible = self.ineligible(service, node, &self.nodes.members()[node]).is_none();
            is_eligible.then(|| self.is_avoided(service, node))
        })
    }

    fn is_avoided(&self, service: &Service, node: &NodeKey) -> bool {
        // A singleton stays where it is: a move would stop it.
        let is_schedule = matches!(service.current.spec.mode, RunMode::Cron(_));
        let is_impaired = |facts: &Facts| facts.is_disk_full || facts.is_keeper_silent;
        is_schedule && self.reports.facts(node).is_some_and(is_impaired)
    }

    /// The lease of a role that narun itself gives to one of these nodes.
    fn reserved_leases(&self, name: &ServiceName, candidates: Vec<NodeKey>) -> BTreeMap<LeaseKey, Wanted> {
        let candidates: BTreeSet<NodeKey> = candidates.into_iter().collect();
        let nodes = self.ranked(name, |node| candidates.contains(node).then_some(false)).take(NODES_MAX).collect();
        let wanted = Some(Wanted { nodes, ..Wanted::default() }).filter(|wanted| !wanted.nodes.is_empty());
        wanted.map(|wanted| (LeaseKey::Singleton(name.clone()), wanted)).into_iter().collect()
    }

    /// Orders the candidates for a lease. `examine` tells whether a member is to be avoided, or returns `None` if it is
    /// no candidate. Members that are down come last, after those to be avoided.
    ///
    /// A member is examined only when its turn comes, so the first few of a large cluster are cheap to find.
    fn ranked<F>(&self, name: &ServiceName, examine: F) -> impl Iterator<Item = NodeKey> + use<'_, F>
    where
        F: Fn(&NodeKey) -> Option<bool>,
    {
        let seed = seed_of(name);
        let members = self.nodes.availabilities(self.now.mono);
        let mut waiting: BinaryHeap<_> = members
            .map(|(key, availability, _)| Reverse((availability != Availability::Good, false, score(seed, key), key)))
            .collect();
        std::iter::from_fn(move || {
            loop {
                let Reverse((is_down, is_deferred, score, key)) = waiting.pop()?;
                match examine(key) {
                    Some(true) if !is_deferred => waiting.push(Reverse((is_down, true, score, key))),
                    Some(_) => return Some(*key),
                    None => {}
                }
            }
        })
    }

    /// Whether a member has reported a version with the feature.
    pub(crate) fn supports(&self, node: &NodeKey, feature: Feature) -> bool {
        self.reports.facts(node).is_some_and(|facts| feature.is_in(&facts.version))
    }

    /// Whether every member has reported a version with the feature.
    pub(crate) fn all_support(&self, feature: Feature) -> bool {
        self.nodes.members().keys().all(|node| self.supports(node, feature))
    }

    /// Whether this node is a voter. Until the ledger has told this process, its last report stands.
    pub(crate) fn is_voter(&self) -> bool {
        match &self.runs.standing.voters {
            voters if voters.is_empty() => self.reports_vote(&self.me),
            voters => voters.contains(&self.me),
        }
    }

    fn reports_vote(&self, node: &NodeKey) -> bool {
        self.reports.facts(node).is_some_and(|facts| facts.is_voter)
    }

    /// What a member needs in order to read the ledger's log.
    pub(crate) fn feature_of_voters(&self) -> Feature {
        let applied = RULES.into_iter().find(|(rules, _)| self.runs.runner().rules() >= Some(*rules));
        applied.map_or(Feature::Ledger, |(_, feature)| feature)
    }

    /// Whether a member can vote: it runs workloads, so it is expected to stay up, and it can read the ledger's log.
    pub(crate) fn can_vote(&self, node: &NodeKey) -> bool {
        let has_ledger = self.supports(node, self.feature_of_voters());
        let carries_work = self.nodes.members().get(node).is_some_and(|member| member.role.carries_work());
        has_ledger && carries_work
    }
}

fn seed_of(name: &ServiceName) -> u64 {
    first_eight(blake3::hash(name.as_str().as_bytes()).as_bytes())
}

fn first_eight(bytes: &[u8; 32]) -> u64 {
    u64::from_le_bytes(*bytes.first_chunk().expect("eight of thirty-two"))
}

/// The node with the lowest score comes first. Keys and hashes are already uniform; the SplitMix64 finaliser (Steele,
/// Lea and Flood, 2014) makes every input bit affect every output bit.
fn score(seed: u64, node: &NodeKey) -> u64 {
    let mut mixed = seed ^ first_eight(&node.0);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(number: u8) -> NodeKey {
        NodeKey(*blake3::hash(&[number]).as_bytes())
    }

    fn first(name: usize, nodes: impl Iterator<Item = u8>) -> NodeKey {
        let seed = first_eight(blake3::hash(format!("job-{name}").as_bytes()).as_bytes());
        nodes.map(node).min_by_key(|node| score(seed, node)).unwrap()
    }

    #[test]
    fn leases_spread_evenly_and_few_move_when_a_node_goes() {
        let mut counts: BTreeMap<NodeKey, u32> = BTreeMap::new();
        let mut moved = 0;
        for name in 0..10_000 {
            let before = first(name, 0..10);
            *counts.entry(before).or_default() += 1;
            let after = first(name, 0..9);
            moved += u32::from(after != before);
            assert!(after == before || before == node(9), "only what the lost node had is moved");
        }
        // Expect a thousand each, with a standard deviation of about 3%.
        assert!(counts.len() == 10 && counts.values().all(|count| (880..1_120).contains(count)), "{counts:?}");
        assert_eq!(moved, counts[&node(9)]);
    }
}
