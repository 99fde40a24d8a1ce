//! Which revisions of a service have been healthy, and which have failed. Pure.
//!
//! Nodes report only the current run of each instance and the one before it. Whichever node writes a revision therefore
//! stores in it what the reports show ([`Observed`](narun_crdt::revision::Observed)). A revision's health follows from
//! these records together with the current reports. The records need no write of their own, and older versions ignore
//! them. An instance that is withheld, as in a drain or a move, has no report, so each node also remembers the last
//! start that it has seen work.

use std::collections::{BTreeMap, BTreeSet};

use narun_core::ids::ServiceName;
use narun_crdt::document::RevisionId;
use narun_crdt::revision::Outcome;
use narun_crdt::roster::{InstanceReport, State};
use narun_spec::{Health, Probe, RunMode};

use super::placement::Assignment;
use super::{Rev, Service, pre_deploy};
use crate::ClusterState;
use crate::instances::supervisor::Predecessor;
use crate::view::{RevisionHealth, RevisionStatus};

/// The known outcomes of a service's revisions.
pub(crate) struct Outcomes<'a> {
    service: &'a Service,
    of: BTreeMap<RevisionId, Outcome>,
}

impl<'a> Outcomes<'a> {
    /// The outcomes that the catalog records.
    fn recorded(service: &'a Service) -> Self {
        let mut outcomes = Self { service, of: BTreeMap::new() };
        for outcome in service.observed().flat_map(|observed| &observed.outcomes) {
            let known = outcomes.entry(outcome.revision);
            known.was_healthy |= outcome.was_healthy;
            known.was_complete |= outcome.was_complete;
            known.has_failed |= outcome.has_failed;
        }
        let parent = |rev: &Rev| service.history.iter().find(|older| Some(older.id) == rev.revision.parent);
        for undone in service.history.iter().filter(|rev| rev.revision.reason.is_some()).filter_map(parent) {
            // A scale during the update is part of the same update.
            let same = |rev: &&Rev| {
                parent(rev).filter(|older| older.id.number < rev.id.number && older.launch_hash == rev.launch_hash)
            };
            for rev in std::iter::successors(Some(undone), same) {
                outcomes.entry(rev.id).has_failed = true;
            }
        }
        outcomes
    }

    fn entry(&mut self, revision: RevisionId) -> &mut Outcome {
        let unknown = Outcome { revision, was_healthy: false, was_complete: false, has_failed: false };
        self.of.entry(revision).or_insert(unknown)
    }

    /// A revision's health. `None` for a schedule, and if nothing is known: the revision was never started, or an older
    /// version of narun replaced it.
    pub(crate) fn health(&self, rev: &Rev) -> Option<RevisionHealth> {
        if rev.spec.mode != RunMode::Service {
            return None;
        }
        // A revision that lost has no successor to record its outcome.
        let has_lost = rev.status == RevisionStatus::Superseded && rev.revision.observed.is_some();
        let own = self.own(rev).or((has_lost && !rev.revision.stopped).then_some(RevisionHealth::NeverHealthy));
        if matches!(own, Some(RevisionHealth::Healthy | RevisionHealth::Failed)) {
            return own;
        }
        if rev.id == self.service.current.id && !rev.revision.stopped {
            return Some(RevisionHealth::Pending);
        }
        // A stop, or a restart that was replaced at once, is as good as other revisions with its content.
        let alike = || {
            let alike = self.service.history.iter().filter(|other| other.content_hash == rev.content_hash);
            alike.filter_map(|other| self.own(other))
        };
        alike().find(|health| *health == RevisionHealth::Healthy).or(own).or_else(|| alike().next())
    }

    fn own(&self, rev: &Rev) -> Option<RevisionHealth> {
        Some(match self.of.get(&rev.id)? {
            Outcome { has_failed: true, .. } => RevisionHealth::Failed,
            Outcome { was_healthy: true, .. } => RevisionHealth::Healthy,
            Outcome { .. } => RevisionHealth::NeverHealthy,
        })
    }

    /// Whether any revision has been healthy, or has failed.
    pub(crate) fn has_verdict(&self) -> bool {
        self.of.values().any(|outcome| outcome.was_healthy || outcome.has_failed)
    }

    /// Whether all desired instances of a revision were ready when it was replaced.
    pub(crate) fn was_complete(&self, rev: &Rev) -> bool {
        self.of.get(&rev.id).is_some_and(|outcome| outcome.was_complete)
    }
}

impl Service {
    /// The revision that a start belongs to. A new value of a secret or a file changes the launch hashes of the
    /// revisions that follow it, and only the number identifies the revision then. For other revisions, an unknown
    /// hash belongs to a concurrent revision with the same number.
    pub(crate) fn revision_of(&self, start: Predecessor) -> Option<&Rev> {
        let by_hash = || self.history.iter().filter(move |rev| rev.launch_hash == start.launch_hash);
        let has_won = |rev: &&Rev| rev.status != RevisionStatus::Superseded;
        let changed = || self.history.iter().filter(has_won).filter(|rev| rev.has_other_hashes);
        by_hash()
            .filter(has_won)
            .find(|rev| start.revision.is_none_or(|number| rev.id.number <= number))
            .or_else(|| by_hash().next_back())
            .or_else(|| changed().find(|rev| Some(rev.id.number) == start.revision))
    }
}

impl ClusterState {
    /// The recorded outcomes of a service's revisions, and those that nodes report now.
    pub(crate) fn outcomes<'a>(&self, service: &'a Service) -> Outcomes<'a> {
        let mut outcomes = Outcomes::recorded(service);
        let reported = || self.reports.reports(&service.name).flat_map(|(_, report)| &report.instances);
        let worked = reported().flat_map(|one| [Predecessor::of(one), Predecessor::before(one)]).flatten();
        let worked: BTreeSet<Predecessor> = worked.collect();
        for rev in worked.into_iter().filter_map(|start| service.revision_of(start)) {
            outcomes.entry(rev.id).was_healthy = true;
        }
        let current = &service.current;
        let is_healthy = outcomes.of.get(&current.id).is_some_and(|outcome| outcome.was_healthy);
        if service.wants_instances() && !is_healthy && reported().any(|one| shows_failure(one, current)) {
            outcomes.entry(current.id).has_failed = true;
        }
        outcomes
    }

    /// Whether a revision that `is_alike` selects has not become healthy. Another attempt with its launch hash would
    /// count as failed already, and its `preDeploy` would not run again.
    pub(crate) fn was_tried_in_vain(&self, service: &Service, is_alike: impl Fn(&Rev) -> bool) -> bool {
        let outcomes = self.outcomes(service);
        let is_unproven = |rev: &Rev| outcomes.health(rev).is_some_and(|health| health != RevisionHealth::Healthy);
        service.history.iter().any(|rev| is_alike(rev) && is_unproven(rev))
    }

    /// The revisions that instances run, or that worked before those. A series of failed deploys must not push them out
    /// of the history, because their files would be removed under the running programs.
    pub(crate) fn revisions_in_use(&self, service: &Service) -> BTreeSet<RevisionId> {
        let reported = || self.reports.reports(&service.name).flat_map(|(_, report)| &report.instances);
        let hashes: BTreeSet<_> = reported().map(|one| one.launch_hash).collect();
        let running = hashes.into_iter().filter_map(|hash| service.history.iter().find(|rev| rev.launch_hash == hash));
        let before: BTreeSet<Predecessor> = reported().filter_map(Predecessor::before).collect();
        running.chain(before.into_iter().filter_map(|start| service.revision_of(start))).map(|rev| rev.id).collect()
    }

    /// Remembers a start of the current revision that has worked, for as long as no report contradicts it.
    pub(crate) fn remember_healthy_start(&mut self, name: &ServiceName) {
        let Some(service) = self.services.get(name) else {
            self.healthy_starts.remove(name);
            return;
        };
        let reported = || self.reports.reports(name).flat_map(|(_, report)| &report.instances);
        let current = || reported().filter(|one| one.launch_hash == service.current.launch_hash);
        if let Some(start) = current().filter_map(Predecessor::of).max_by_key(|start| start.revision) {
            self.healthy_starts.insert(name.clone(), start);
        } else if current().any(|one| one.is_unstable) {
            self.healthy_starts.remove(name);
        }
    }

    /// The outcomes to record in the revision that replaces the current one.
    pub(crate) fn new_outcomes(&self, service: &Service) -> Vec<Outcome> {
        let (recorded, mut outcomes) = (Outcomes::recorded(service), self.outcomes(service));
        let remembered = self.healthy_starts.get(&service.name).and_then(|start| service.revision_of(*start));
        if let Some(rev) = remembered.filter(|rev| rev.launch_hash == service.current.launch_hash) {
            outcomes.entry(rev.id).was_healthy = true;
        }
        if service.wants_instances() {
            outcomes.entry(service.current.id).was_complete = self.is_complete(service);
        }
        outcomes.of.into_values().filter(|outcome| recorded.of.get(&outcome.revision) != Some(outcome)).collect()
    }

    /// Whether all desired instances are ready at the current revision.
    pub(crate) fn is_complete(&self, service: &Service) -> bool {
        let reported = self.reports.reports(&service.name).flat_map(|(node, report)| {
            let is_ready = |one: &&InstanceReport| one.ready && one.launch_hash == service.current.launch_hash;
            report.instances.iter().filter(is_ready).map(move |one| (Some(*node), one.index))
        });
        let ready: BTreeSet<_> = reported.collect();
        let is_ready = |assignment: &Assignment| ready.contains(&(assignment.node, assignment.index));
        self.assignments.get(&service.name).is_some_and(|all| !all.is_empty() && all.iter().all(is_ready))
    }
}

/// Whether an instance is in a crash loop, or has failed and its policy allows no retry.
pub(crate) fn is_given_up(one: &InstanceReport) -> bool {
    match one.state() {
        State::CrashLoop => true,
        State::Finished => !one.ready,
        _ => false,
    }
}

impl ClusterState {
    /// Whether an image with data is still running towards its first successful check, however late that is. It may be
    /// importing or converting its data, which a stop would leave half done.
    pub(crate) fn is_initializing(&self, service: &Service) -> bool {
        let Rev { spec, launch_hash, .. } = &service.current;
        let reports = self.reports.reports(&service.name).filter(|(node, _)| **node == self.me || self.is_up(node));
        let is_starting = |one: &InstanceReport| {
            one.launch_hash == *launch_hash && one.state() == State::Running && !one.ready && !one.was_ready
        };
        service.current.is_patient()
            && (spec.uses_volumes() || spec.writes_to_node())
            && reports.flat_map(|(_, report)| &report.instances).any(is_starting)
    }

    /// Whether an automatic rollback to `earlier` would downgrade an image that is initializing. A routed service
    /// returns nevertheless, because its site is down.
    pub(crate) fn is_converting(&self, service: &Service, earlier: &Rev) -> bool {
        let current = &service.current;
        current.spec.traffic.routes.is_empty() && current.upgrades_data_of(earlier) && self.is_initializing(service)
    }
}

impl Rev {
    /// Images are made for Docker, where a check stops nothing. They initialize their data before they pass it.
    pub(crate) fn is_patient(&self) -> bool {
        let checked = self.checked_spec();
        checked.container.image.is_some() && matches!(checked.health, Some(Health { probe: Probe::Exec { .. }, .. }))
    }

    /// Whether this revision runs another container image on the data of `earlier`.
    pub(crate) fn upgrades_data_of(&self, earlier: &Self) -> bool {
        let images = |rev: &Self| rev.revision.images.iter().filter_map(|it| it.container_hash()).collect::<Vec<_>>();
        [self, earlier].iter().all(|rev| rev.spec.uses_volumes() || rev.spec.writes_to_node())
            && !images(earlier).is_empty()
            && images(self) != images(earlier)
    }
}

/// Whether an instance's report shows that a revision cannot start or keeps failing.
pub(crate) fn shows_failure(one: &InstanceReport, rev: &Rev) -> bool {
    let cannot_start = one.pending.as_ref().is_some_and(|it| it.cannot_start && it.is(rev.id.number, rev.launch_hash));
    let keeps_failing = one.launch_hash == rev.launch_hash && (one.is_unstable || is_given_up(one));
    cannot_start || keeps_failing || pre_deploy::shows_failure(one, rev)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use narun_core::plan::{Ended, ProcessEvent};
    use narun_core::refusal::RefusalCode;

    use super::RevisionHealth::{Failed, Healthy, NeverHealthy, Pending};
    use super::*;
    use crate::effect::Effect;
    use crate::input::{Input, Request};
    use crate::tests::{Node, deliver, exchange, two_nodes};

    const READY: Duration = Duration::from_secs(2);

    fn web() -> ServiceName {
        ServiceName::new("web").unwrap()
    }

    /// Deploys a revision whose instance is ready afterwards.
    fn good(node: &mut Node, tag: &str) {
        node.deploy(&format!("{{name: web, tag: {tag}, nodes: [{{name: n1}}]}}")).unwrap();
        node.obey();
        node.wait(READY);
    }

    /// Deploys a revision whose instance is never ready.
    fn bad(node: &mut Node, tag: &str) {
        node.deploy(&format!("{{name: web, tag: {tag}, nodes: [{{name: n1}}], health: {{tcp: {{port: 80}}}}}}"))
            .unwrap();
        node.obey();
    }

    /// Lets the deadline of the current update pass while its program has exited.
    fn fails(node: &mut Node) {
        let run = node.engine.view().instances[0].run.unwrap();
        node.input(Input::Process(ProcessEvent::Exited { run, ended: Ended { code: Some(1), ..Ended::default() } }));
        node.wait(Duration::from_secs(40));
        node.obey();
        node.wait(READY);
    }

    /// The health of all revisions, oldest first.
    fn health(node: &Node) -> Vec<Option<RevisionHealth>> {
        node.engine.view().services[0].history.iter().rev().map(|revision| revision.health).collect()
    }

    fn tag(node: &Node) -> String {
        node.engine.view().services[0].current.spec.tag.clone()
    }

    fn rolled_back(node: &mut Node) -> Result<String, RefusalCode> {
        node.request(Request::RollBack { service: web(), revision: None }).map_err(|refusal| refusal.code)?;
        Ok(tag(node))
    }

    #[test]
    fn a_revision_that_runs_outlasts_any_number_of_later_ones() {
        let mut node = Node::founder();
        good(&mut node, "good");
        for number in 0..30 {
            node.deploy(&format!("{{name: web, tag: v{number}, nodes: [{{name: n1}}], preDeploy: [/bin/false]}}"))
                .unwrap();
        }
        let view = node.engine.view();
        let history = &view.services[0].history;
        assert_eq!((history.len(), history[19].spec.tag.as_str()), (20, "good"));
    }

    #[test]
    fn a_rollback_skips_bad_deploys_that_overlapped() {
        let mut node = Node::founder();
        good(&mut node, "good1");
        good(&mut node, "good2");
        bad(&mut node, "bad1");
        bad(&mut node, "bad2");
        assert_eq!(health(&node), [Healthy, Healthy, NeverHealthy, Pending].map(Some));
        fails(&mut node);
        assert_eq!(tag(&node), "good2");
        assert_eq!(health(&node), [Healthy, Healthy, NeverHealthy, Failed, Healthy].map(Some));
        assert_eq!(rolled_back(&mut node).unwrap(), "good1");
    }

    #[test]
    fn the_health_of_revisions_outlives_the_reports() {
        let mut node = Node::founder();
        good(&mut node, "good");
        bad(&mut node, "bad1");
        node.request(Request::Stop { service: web() }).unwrap();
        node.obey();
        bad(&mut node, "bad2");
        let mut node = Node::start(1, None, node.stored.clone(), 100_000);
        assert_eq!(health(&node), [Healthy, NeverHealthy, NeverHealthy, Pending].map(Some));
        assert_eq!(rolled_back(&mut node).unwrap(), "good");
    }

    #[test]
    fn a_revision_stays_healthy_if_it_is_replaced_while_its_instance_is_withheld() {
        let mut node = Node::founder();
        good(&mut node, "older");
        good(&mut node, "drained");
        node.request(Request::DrainNode { node: "n1".parse().unwrap() }).unwrap();
        node.obey();
        node.wait(READY);
        assert!(node.engine.view().instances.iter().all(|one| one.run.is_none()));
        bad(&mut node, "bad");
        assert_eq!(health(&node), [Healthy, Healthy, Pending].map(Some));
        assert_eq!(rolled_back(&mut node).unwrap(), "drained");
    }

    #[test]
    fn a_rollback_without_a_healthy_revision_needs_a_number() {
        let mut node = Node::founder();
        bad(&mut node, "bad1");
        bad(&mut node, "bad2");
        assert_eq!(rolled_back(&mut node), Err(RefusalCode::NotFound));
        node.request(Request::RollBack { service: web(), revision: Some(1) }).unwrap();
        assert_eq!(tag(&node), "bad1");
    }

    #[test]
    fn a_revision_that_keeps_crashing_after_it_became_ready_has_failed() {
        let mut node = Node::founder();
        good(&mut node, "good");
        good(&mut node, "crashes");
        for _ in 0..2 {
            let (run, code) = (node.engine.view().instances[0].run.unwrap(), Some(3));
            node.input(Input::Process(ProcessEvent::Exited { run, ended: Ended { code, ..Ended::default() } }));
            node.wait(Duration::from_secs(5));
            node.obey();
            node.wait(READY);
        }
        assert_eq!(health(&node), [Healthy, Failed].map(Some));
        bad(&mut node, "bad");
        fails(&mut node);
        assert_eq!(tag(&node), "good");
    }

    #[test]
    fn a_failed_update_is_rolled_back_if_it_replaced_a_deploy_that_lost() {
        let (mut a, mut b) = two_nodes();
        good(&mut a, "lost");
        // The longer side of a conflict wins.
        bad(&mut b, "bad1");
        bad(&mut b, "bad2");
        exchange(&mut a, &mut b);
        a.obey();
        assert_eq!(tag(&a), "bad2");
        fails(&mut a);
        assert_eq!(tag(&a), "lost");
    }

    #[test]
    fn a_revision_does_not_fail_with_a_concurrent_one_of_the_same_number() {
        let (mut a, mut b) = two_nodes();
        good(&mut a, "first");
        exchange(&mut a, &mut b);
        b.deploy("{name: web, tag: won, nodes: [{name: n1}]}").unwrap();
        // `a` keeps its instance because its own revision 2 cannot start, and never hears of the other one.
        a.deploy("{name: web, tag: lost, nodes: [{name: n1}]}").unwrap();
        let run = a.take(|effect| if let Effect::Check(plan) = effect { Some(plan.run) } else { None })[0];
        a.input(Input::Process(ProcessEvent::Checked { run, error: Some("no such user".into()) }));
        a.wait(READY);
        assert_eq!(health(&a), [Healthy, Failed].map(Some));

        deliver(&mut a, &mut b);
        let view = b.engine.view();
        assert!(view.instances[0].pending.as_ref().is_some_and(|pending| pending.cannot_start));
        assert_eq!((tag(&b).as_str(), view.services[0].current.health), ("won", Some(Pending)));
    }
}
