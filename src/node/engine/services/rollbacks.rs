//! Rolls a service back to an earlier revision, on request or after a failed update. Pure.
//!
//! An update has failed when an instance does not become ready in time at the new revision. The node that runs the
//! instance then writes a copy of the newest revision that has been healthy. Several nodes may do so at once; they
//! write the same content, and one of their revisions wins. A rollback is never rolled back, so two bad revisions
//! cannot alternate.

use std::collections::BTreeSet;

use narun_core::feature::Feature;
use narun_core::ids::ServiceName;
use narun_core::refusal::Refusal;
use narun_spec::{RunMode, ServiceSpec};

use super::{Rev, Service};
use crate::ClusterState;
use crate::blobs::references::released;
use crate::editor::Editor;
use crate::instances::Late;
use crate::instances::supervisor::Predecessor;
use crate::out::Out;
use crate::requests::Answer;
use crate::services::draft::{Draft, reloads, unchanged, unused_generation};
use crate::services::requests::{PAUSE, RESUME};
use crate::view::{RevisionHealth, RevisionStatus};

/// The cause recorded in the revision of a rollback.
pub const ROLLBACK: &str = "rollback";

/// The maximum length of a stored reason, in bytes. Program errors can be long.
pub(crate) const REASON_LEN_MAX: usize = 512;

impl Editor<'_> {
    /// Rolls a service back to an earlier revision, by default the newest healthy one before the last deploy.
    pub(crate) fn roll_back(&mut self, name: &ServiceName, number: Option<u32>, out: &mut Out) -> Answer {
        let service = self.cluster().existing(name)?;
        self.cluster().check_standalone(name)?;
        let earlier = self.cluster().rollback_target(service, number)?;
        let is_same = earlier.spec == service.current.spec && runs_the_same(earlier, &service.current);
        if is_same && !self.cluster().has_pre_deploy_failed(service) {
            return Ok(unchanged(service));
        }
        let earlier = earlier.clone();
        self.cluster().check_secrets(&earlier.spec)?;
        self.cluster().check_named_nodes(&earlier.spec)?;
        self.cluster().check_fields_known(&earlier.spec)?;
        self.cluster().check_claims(&[&*earlier.spec], &[])?;
        let spec = self.cluster().spec_like(&earlier);
        self.cluster().check_volumes(&spec, service.current.revision.origin)?;
        self.cluster()
            .compare_volumes(&[(&spec, service.current.revision.origin)], &[], None)
            .check_places(self.cluster())?;
        Ok(self.revise_like(&earlier, None, out))
    }

    /// Rolls back an update that [`ClusterState::failed_update`] has found.
    pub(crate) fn undo_failed_update(&mut self, late: &Late, earlier: &Rev, out: &mut Out) {
        let (name, node) = (&earlier.spec.name, &self.cluster().config.name);
        let mut why = format!("`{name}-{}` on node `{node}`: {}", late.index, late.why);
        why.truncate(why.floor_char_boundary(REASON_LEN_MAX));
        self.revise_like(earlier, Some(why), out);
    }

    fn revise_like(&mut self, earlier: &Rev, reason: Option<String>, out: &mut Out) -> crate::effect::Response {
        let spec = self.cluster().placed_with_volumes(self.cluster().spec_like(earlier));
        let revision = &earlier.revision;
        self.restore_files(&revision.files, out);
        let there = self.cluster().services.get(&earlier.spec.name);
        let stopped = there.is_some_and(|service| service.current.revision.stopped);
        let retried = there.filter(|service| self.cluster().was_tried_in_vain(service, |rev| rev.id == earlier.id));
        let draft = Draft {
            images: revision.images.clone(),
            stopped,
            // The same generation lets the instances of a healthy revision keep running.
            generation: retried.map_or(revision.generation, unused_generation),
            reloads: there.map_or(0, reloads),
            cause: ROLLBACK,
            keep_data: false,
            files: revision.files.clone(),
            secrets: revision.secrets.clone(),
            origin: None,
            reason,
            like: Some(earlier.id),
        };
        let response = self.revise(&spec, draft, out);
        self.put_files_back(&earlier.spec.name, &revision.files, out);
        self.forget_unused_files(&earlier.spec.name, out);
        response
    }
}

impl ClusterState {
    /// The specification that a rollback to `earlier` writes.
    fn spec_like(&self, earlier: &Rev) -> ServiceSpec {
        // A revision that differs only by a pause can only have been named in order to undo the pause.
        let service = self.services.get(&earlier.spec.name).filter(|service| would_change(service, earlier));
        service.map_or_else(|| (*earlier.spec).clone(), |service| spec_after(service, earlier))
    }

    /// An instance on this node that did not become ready in time, and the revision to roll its service back to.
    pub(crate) fn failed_update(&self, name: &ServiceName) -> Option<(Late, Rev)> {
        let service = self.services.get(name).filter(|service| service.wants_instances());
        // If the target of a rollback fails too, the revision is not at fault.
        let service = service.filter(|one| one.current.spec.rolls_back() && one.current.revision.cause != ROLLBACK)?;
        let late = self.instances.late(service)?;
        let earlier =
            self.fallback(service, late.ran_before).filter(|earlier| !self.is_converting(service, earlier))?;
        self.check_secrets(&earlier.spec).is_ok().then(|| (late, earlier.clone()))
    }

    /// Refuses a specification with a field that some member cannot read.
    pub(crate) fn check_fields_known(&self, spec: &ServiceSpec) -> Result<(), Refusal> {
        spec.gated_fields()
            .try_for_each(|(field, since)| self.all_know(&format!("`{field}`"), Feature::SpecField(since)))
    }

    /// The revision with this number, or else the one that a rollback selects.
    pub(crate) fn rollback_target<'a>(&self, service: &'a Service, number: Option<u32>) -> Result<&'a Rev, Refusal> {
        let name = &service.name;
        let refuse = |text: String| Err(Refusal::not_found(text).hint(format!("see `narun service history {name}`")));
        let earlier = match number {
            // Both sides of a partition may have used the same number.
            Some(number) => {
                let mut same = service.history.iter().filter(|rev| rev.revision.number == number);
                match same.clone().find(|rev| rev.status != RevisionStatus::Superseded).or(same.next()) {
                    Some(earlier) => earlier,
                    None => return refuse(format!("revision {number} of `{name}` is not in its history")),
                }
            }
            None => match self.last_that_worked(service) {
                Some(earlier) => earlier,
                None => {
                    let text = format!(
                        "`{name}` has no earlier retained revision that was healthy and differs from the current one"
                    );
                    let hint =
                        format!("`narun service history {name}` lists the revisions; name one to roll back to it");
                    return Err(Refusal::not_found(text).hint(hint));
                }
            },
        };
        if earlier.is_released {
            return Err(released(name, earlier.id.number));
        }
        Ok(earlier)
    }

    /// The newest earlier revision that has been healthy and to which a rollback would change anything. If there is
    /// none, the newest such revision whose health is unknown.
    fn last_that_worked<'a>(&self, service: &'a Service) -> Option<&'a Rev> {
        let outcomes = self.outcomes(service);
        let others = || before(service).filter(|rev| !rev.is_released && would_change(service, rev));
        let has_worked = |rev: &&Rev| {
            // A schedule has no instances that could be healthy.
            let is_schedule = rev.spec.mode != RunMode::Service;
            outcomes.health(rev) == Some(RevisionHealth::Healthy) || is_schedule || bug!(RollbackIgnoresHealth)
        };
        let is_unknown = |rev: &&Rev| outcomes.health(rev).is_none() && service.line().any(|ours| ours.id == rev.id);
        others().find(has_worked).or_else(|| others().find(is_unknown))
    }

    /// The revision to which a failed update returns: the newest healthy one that the update is replacing, or else the
    /// newest healthy one before it. `None` if the update replaces nothing. Once an update is complete, a single
    /// failing instance is not blamed on the revision.
    fn fallback<'a>(&self, service: &'a Service, ran_before: Option<Predecessor>) -> Option<&'a Rev> {
        let current = &service.current;
        let reported = self.reports.reports(&service.name).flat_map(|(_, report)| &report.instances);
        let ready = reported.filter(|one| one.ready).filter_map(Predecessor::of);
        let starts: BTreeSet<Predecessor> =
            ready.chain(ran_before).filter(|start| start.launch_hash != current.launch_hash).collect();
        // These include a revision that ran before it lost against a concurrent one.
        let replaced = starts.into_iter().filter_map(|start| service.revision_of(start));
        let mut replaced: Vec<&Rev> = replaced.filter(|rev| rev.revision.origin == current.revision.origin).collect();
        replaced.sort_by_key(|rev| std::cmp::Reverse(rev.id));
        // A restart or a new secret has failed, not the revision.
        if runs_the_same(replaced.first()?, current) {
            return None;
        }
        let outcomes = self.outcomes(service);
        replaced.into_iter().chain(before(service)).find(|rev| {
            !rev.is_released && !runs_the_same(rev, current) && outcomes.health(rev) == Some(RevisionHealth::Healthy)
        })
    }
}

/// The revisions that led to the current one, newest first. Those of a deleted service of the same name do not count.
fn before(service: &Service) -> impl Iterator<Item = &Rev> {
    let current = &service.current.revision;
    service.history.iter().filter(move |rev| {
        rev.status == RevisionStatus::Past
            && rev.revision.number < current.number
            && rev.revision.origin == current.origin
    })
}

/// The specification after a rollback to `earlier`. A rollback undoes deploys, so it keeps any manual scaling, move of
/// volumes, pause and resumption since that revision.
fn spec_after(service: &Service, earlier: &Rev) -> ServiceSpec {
    let mut spec = (*earlier.spec).clone();
    let since =
        || before(service).chain([&service.current]).filter(|rev| rev.revision.number > earlier.revision.number);
    if since().any(Rev::changes_placement) {
        spec = spec.with_placement(service.current.spec.placement.clone()).unwrap_or(spec);
    }
    if let (RunMode::Cron(cron), Some(current)) = (&mut spec.mode, service.current.cron())
        && since().any(|rev| [PAUSE, RESUME].contains(&rev.revision.cause.as_str()))
    {
        cron.policy.suspend = current.policy.suspend;
    }
    spec
}

/// Whether a rollback to `earlier` would change anything.
fn would_change(service: &Service, earlier: &Rev) -> bool {
    !runs_the_same(earlier, &service.current) || spec_after(service, earlier) != *service.current.spec
}

/// Whether two revisions run the same thing, ignoring restarts.
fn runs_the_same(one: &Rev, other: &Rev) -> bool {
    one.content_hash == other.content_hash
}

#[cfg(test)]
mod tests {
    use narun_core::refusal::RefusalCode;
    use std::time::Duration;

    use narun_core::plan::{PortProbe, ProcessEvent};

    use super::*;
    use crate::effect::{Effect, Response};
    use crate::input::{Input, Request};
    use crate::tests::Node;

    fn web() -> ServiceName {
        ServiceName::new("web").unwrap()
    }

    fn roll_back(node: &mut Node, revision: Option<u32>) -> Answer {
        node.request(Request::RollBack { service: web(), revision })
    }

    fn args(node: &mut Node) -> Vec<Vec<String>> {
        node.obey().into_iter().map(|plan| plan.args).collect()
    }

    /// Responds to all probes for the duration `until`.
    fn probed(node: &mut Node, wrong: Option<&str>, until: Duration) {
        let step = Duration::from_millis(500);
        for _ in 0..until.as_millis() / step.as_millis() {
            let probes = node.take(|effect| match effect {
                Effect::Probe(PortProbe { name, .. }) => Some(*name),
                _ => None,
            });
            for run in probes {
                node.input(Input::Process(ProcessEvent::Checked { run, error: wrong.map(str::to_owned) }));
            }
            node.wait(step);
        }
    }

    #[test]
    fn a_user_goes_back_to_what_ran_before() {
        let mut node = Node::founder();
        node.deploy("{name: web, tag: v1, args: [a]}").unwrap();
        assert_eq!(args(&mut node), [["a"]]);
        node.wait(Duration::from_secs(2));
        assert_eq!(roll_back(&mut node, None).unwrap_err().code, RefusalCode::NotFound);
        node.request(Request::Restart { service: web() }).unwrap();
        node.obey();
        node.deploy("{name: web, tag: v2, args: [b]}").unwrap();
        assert_eq!(args(&mut node), [["b"]]);
        node.wait(Duration::from_secs(2));
        assert_eq!(roll_back(&mut node, None), Ok(Response::Revised { revision: 4, changed: true }));
        assert_eq!(args(&mut node), [["a"]]);
        assert_eq!(roll_back(&mut node, Some(3)), Ok(Response::Revised { revision: 5, changed: true }));
        assert_eq!(args(&mut node), [["b"]]);
        assert_eq!(roll_back(&mut node, Some(5)), Ok(Response::Revised { revision: 5, changed: false }));
        assert!(roll_back(&mut node, Some(9)).is_err());
        node.request(Request::Scale { service: web(), node: None, replicas: 3 }).unwrap();
        roll_back(&mut node, None).unwrap();
        assert_eq!(args(&mut node).len(), 3, "numbers that were set by hand stay");
        node.request(Request::Stop { service: web() }).unwrap();
        roll_back(&mut node, None).unwrap();
        assert!(args(&mut node).is_empty(), "what was stopped stays so");
    }

    #[test]
    fn an_update_that_is_not_healthy_in_time_is_undone_once() {
        let mut node = Node::founder();
        let spec =
            |arg: &str| format!("{{name: web, tag: v1, args: [{arg}], health: {{tcp: {{port: 80}}, retries: 1}}}}");
        node.deploy(&spec("a")).unwrap();
        node.obey();
        probed(&mut node, None, Duration::from_secs(1));
        node.deploy(&spec("b")).unwrap();
        assert_eq!(args(&mut node), [["b"]]);
        probed(&mut node, Some("port 80: connection refused"), Duration::from_secs(9));
        assert_eq!(node.engine.view().services[0].current.number, 2);
        probed(&mut node, Some("port 80: connection refused"), Duration::from_secs(2));
        let current = node.engine.view().services[0].current.clone();
        assert_eq!((current.number, current.cause.as_str(), current.like), (3, ROLLBACK, Some(1)));
        let reason = current.reason.unwrap();
        assert!(reason.contains("not healthy within 10 s: port 80: connection refused"), "{reason}");
        assert_eq!(args(&mut node), [["a"]]);
        // The old revision is unhealthy too, and there is nothing to roll back to.
        probed(&mut node, Some("port 80: connection refused"), Duration::from_secs(60));
        assert_eq!(node.engine.view().services[0].current.number, 3);
    }

    #[test]
    fn an_update_that_is_over_is_not_undone_for_a_new_instance() {
        let mut node = Node::founder();
        for arg in ["a", "b"] {
            node.deploy(&format!("{{name: web, tag: v1, args: [{arg}], health: {{tcp: {{port: 80}}, retries: 1}}}}"))
                .unwrap();
            node.obey();
            probed(&mut node, None, Duration::from_secs(3));
        }
        node.request(Request::Scale { service: web(), node: None, replicas: 2 }).unwrap();
        let new = node.obey()[0].run;
        for _ in 0..40 {
            let probes = node
                .take(|effect| if let Effect::Probe(probe) = effect { Some((probe.name, probe.pid)) } else { None });
            let pid = node.engine.view().instances.iter().find(|one| one.run == Some(new)).and_then(|one| one.pid);
            for (run, of) in probes {
                let error = (Some(of) == pid).then(|| "refused".to_owned());
                node.input(Input::Process(ProcessEvent::Checked { run, error }));
            }
            node.wait(Duration::from_millis(500));
        }
        assert_eq!(node.engine.view().services[0].current.cause, "scale");
    }

    #[test]
    fn a_new_service_has_nothing_to_go_back_to() {
        let mut node = Node::founder();
        node.deploy("{name: web, tag: v1, rollback: auto, health: {tcp: {port: 80}}}").unwrap();
        node.obey();
        probed(&mut node, Some("refused"), Duration::from_secs(60));
        assert_eq!(node.engine.view().services[0].current.number, 1);
    }
}
