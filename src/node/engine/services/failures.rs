//! Records why a revision has failed, with the last lines of the process that failed. Pure.
//!
//! The node of the process reads the lines from its log, and reports one [`Failure`] for each service in the roster.
//! The author of the next revision copies that report into the revision, where it outlives the node and its logs. The
//! node then withdraws its report. If the node is removed before a later revision is written, the lines are lost with
//! its records.

use std::collections::BTreeMap;
use std::time::Duration;

use narun_core::ids::{InstanceId, RunId, ServiceName};
use narun_core::plan::ProcessEvent;
use narun_core::reason::Reason;
use narun_core::time::Mono;
use narun_crdt::document::RevisionId;
use narun_crdt::failure::Failure;
use narun_crdt::roster::Subject;

use super::{Rev, Service};
use crate::ClusterState;
use crate::components::Component;
use crate::effect::Effect;
use crate::instances::Late;
use crate::instances::supervisor::{Predecessor, Target};
use crate::out::Out;

/// How long reading a log may take. An automatic rollback waits for it, so a slow disk costs the lines and not time.
pub(crate) const READ_WITHIN: Duration = Duration::from_secs(1);

/// How long a failure stands for later ones of the same revision. Without it, a crash loop of many instances would
/// read a log and send its lines to all members many times per second.
const REPLACED_AFTER: Duration = Duration::from_secs(30);

/// The failures whose lines are being read, at most one for each service.
#[derive(Debug, Default)]
pub(crate) struct Failures {
    /// Each with the time at which it is reported, with or without lines.
    unreported: BTreeMap<ServiceName, (Failure, Mono)>,
}

impl Failures {
    /// The services whose failures are due to be reported.
    pub(crate) fn due(&self, now: Mono) -> impl Iterator<Item = ServiceName> {
        self.unreported.iter().filter(move |(_, (_, due))| *due <= now).map(|(name, _)| name.clone())
    }
}

/// A process of a revision on this node.
#[derive(Clone, Debug)]
pub(crate) struct Process {
    /// The log that has its output.
    pub(crate) log: InstanceId,
    /// The run, as it appears in that log.
    pub(crate) run: RunId,
    pub(crate) target: Target,
}

/// The run that an event ends, and its error unless it has exited with code 0.
pub(crate) fn ending(event: &ProcessEvent) -> Option<(RunId, Option<String>)> {
    match event {
        ProcessEvent::LaunchFailed { run, error } => Some((*run, Some(error.clone()))),
        ProcessEvent::Exited { run, ended } => {
            Some((*run, (ended.code != Some(0)).then(|| Reason::of_exit(ended).to_string())))
        }
        _ => None,
    }
}

fn target_of(failure: &Failure) -> Target {
    Target { launch_hash: failure.launch_hash, revision: failure.revision }
}

impl Service {
    /// The revision that a process was started from.
    pub(crate) fn started_from(&self, target: Target) -> Option<&Rev> {
        self.revision_of(Predecessor { launch_hash: target.launch_hash, revision: Some(target.revision) })
    }

    /// The failures that the retained revisions store.
    fn stored_failures(&self) -> impl Iterator<Item = &Failure> {
        self.observed().filter_map(|observed| observed.failure.as_ref())
    }

    /// Whether a failure of this start belongs to a retained revision, and none is stored yet.
    fn lacks_failure(&self, target: Target) -> bool {
        self.started_from(target).is_some() && self.stored_failures().all(|stored| target_of(stored) != target)
    }
}

impl Component for Failures {
    fn next_deadline(&self, _: &ClusterState) -> Option<Mono> {
        self.unreported.values().map(|(_, due)| *due).min()
    }
}

impl Failures {
    /// Starts to record the failure of an instance, or of a `preDeploy` command if `index` is `None`.
    pub(crate) fn note_failure(
        &mut self,
        cluster: &ClusterState,
        process: Process,
        index: Option<u32>,
        error: String,
        out: &mut Out,
    ) {
        let Process { log, run, target } = process;
        let name = log.service.clone();
        let Some(service) = cluster.services.get(&name).filter(|service| service.lacks_failure(target)) else {
            return;
        };
        let unreported = self.unreported.get(&name).map(|(failure, _)| failure);
        let is_current = |target: Target| target.launch_hash == service.current.launch_hash;
        let stands = |known: &Failure| match target_of(known) == target {
            true => Duration::from_millis(cluster.now.wall.0.abs_diff(known.at.0)) < REPLACED_AFTER,
            false => is_current(target_of(known)) && !is_current(target),
        };
        if unreported.or(cluster.reports.failure(&name, &cluster.me)).is_some_and(stands) {
            return;
        }
        // Output that is not redacted must stay in the log on this node.
        let is_redacted = service.started_from(target).is_some_and(|rev| !rev.spec.shows_secrets);
        if is_redacted {
            out.act(Effect::ReadLastLines { log, run });
        }
        let (Target { launch_hash, revision }, node) = (target, cluster.config.name.to_string());
        let failure =
            Failure { revision, launch_hash, index, node, run, at: cluster.now.wall, error, lines: Vec::new() };
        let due = if is_redacted { cluster.now.mono + READ_WITHIN } else { cluster.now.mono };
        self.unreported.insert(name.clone(), (failure, due));
        out.dirty.services.insert(name);
    }

    /// Handles the result of [`Effect::ReadLastLines`].
    pub(crate) fn found_last_lines(
        &mut self,
        cluster: &ClusterState,
        name: ServiceName,
        run: RunId,
        lines: Vec<String>,
        out: &mut Out,
    ) {
        if let Some((failure, due)) = self.unreported.get_mut(&name).filter(|(failure, _)| failure.run == run) {
            (failure.lines, *due) = (lines, cluster.now.mono);
            out.dirty.services.insert(name);
        }
    }

    /// Reports a failure whose lines have been read, and withdraws a report that is no longer needed.
    pub(crate) fn settle_failure(&mut self, cluster: &ClusterState, name: &ServiceName, out: &mut Out) {
        let is_due = self.unreported.get(name).is_some_and(|(_, due)| *due <= cluster.now.mono);
        let new = is_due.then(|| self.unreported.remove(name)).flatten().map(|(new, _)| new.bounded());
        let is_needed =
            |failure: &Failure| cluster.services.get(name).is_some_and(|it| it.lacks_failure(target_of(failure)));
        let new = new.filter(is_needed);
        if new.is_some() || cluster.reports.failure(name, &cluster.me).is_some_and(|own| !is_needed(own)) {
            out.publish(cluster, Subject::failure(name), new.as_ref());
        }
    }

    /// Whether the failure of a late instance's revision is reported, so that a rollback can store it. If it is not,
    /// starts to record it. An instance that never becomes healthy may still be running at this point.
    pub(crate) fn is_failure_reported(
        &mut self,
        cluster: &ClusterState,
        name: &ServiceName,
        late: &Late,
        out: &mut Out,
    ) -> bool {
        let Some(run) = late.run else { return true };
        let is_reported = cluster.reports.failure(name, &cluster.me).is_some_and(|own| target_of(own) == late.target);
        if !is_reported {
            let log = InstanceId { service: name.clone(), index: late.index };
            self.note_failure(
                cluster,
                Process { log, run, target: late.target },
                Some(late.index),
                late.why.clone(),
                out,
            );
        }
        is_reported || !self.unreported.contains_key(name)
    }
}

impl ClusterState {
    /// The failure to store in the revision that replaces the current one. This node's own is preferred, because it is
    /// the cause of an automatic rollback.
    pub(crate) fn new_failure(&self, service: &Service) -> Option<Failure> {
        let new = self.reports.failures(&service.name).filter(|(_, failure)| service.lacks_failure(target_of(failure)));
        let best = new.max_by_key(|(node, failure)| (failure.revision, **node == self.me, failure.at));
        best.map(|(_, failure)| failure.clone())
    }

    /// The failure of each revision that has one: the stored one, or else the latest report.
    pub(crate) fn failures_of<'a>(&'a self, service: &'a Service) -> BTreeMap<RevisionId, &'a Failure> {
        let mut reported: Vec<&Failure> = self.reports.failures(&service.name).map(|(_, failure)| failure).collect();
        reported.sort_by_key(|failure| failure.at);
        let all = reported.into_iter().chain(service.stored_failures());
        all.filter_map(|failure| Some((service.started_from(target_of(failure))?.id, failure))).collect()
    }
}

#[cfg(test)]
mod tests {
    use narun_blobs_core::event::BlobEvent;
    use narun_core::plan::Ended;

    use super::*;
    use crate::input::{Input, Request};
    use crate::services::rollbacks::ROLLBACK;
    use crate::tests::{BINARY, Node, exchange, two_nodes};

    const READY: Duration = Duration::from_secs(2);

    /// The lines of each revision, oldest first.
    fn lines(node: &Node) -> Vec<Option<Vec<String>>> {
        let view = node.engine.view();
        view.services[0].history.iter().rev().map(|rev| rev.failure.as_ref().map(|it| it.lines.clone())).collect()
    }

    fn output(run: RunId) -> Option<Vec<String>> {
        Some(vec![format!("output of {run}")])
    }

    fn exits(node: &mut Node, run: RunId, code: i32) {
        node.input(Input::Process(ProcessEvent::Exited { run, ended: Ended { code: Some(code), ..Ended::default() } }));
    }

    /// Deploys a good revision and a second one, and returns the run of the second.
    fn updated(node: &mut Node, fields: &str) -> RunId {
        node.deploy("{name: web, tag: v1, nodes: [{name: n1}]}").unwrap();
        node.obey();
        node.wait(READY);
        node.deploy(&format!("{{name: web, tag: v2, nodes: [{{name: n1}}], rollback: auto, {fields}}}")).unwrap();
        node.obey()[0].run
    }

    #[test]
    fn a_rollback_stores_the_lines_of_the_run_that_failed() {
        let (mut a, mut b) = two_nodes();
        b.input(Input::Blob(BlobEvent::Stored(BINARY, 100)));
        let run = updated(&mut a, "order: start-first");
        exits(&mut a, run, 3);
        assert_eq!(lines(&a), [None, output(run)]);
        a.wait(Duration::from_secs(60));
        exchange(&mut a, &mut b);
        let (web, first) = (ServiceName::new("web").unwrap(), a.engine.cluster.me);
        assert_eq!(b.engine.view().services[0].current.cause, ROLLBACK);
        assert_eq!(b.engine.cluster.reports.failure(&web, &first), None, "the report is withdrawn");
        assert_eq!(lines(&b), [None, output(run), None]);
        let failure = b.engine.view().services[0].history[1].failure.clone().unwrap();
        assert_eq!((failure.index, &*failure.node, &*failure.error), (Some(0), "n1", "exited with code 3"));
    }

    #[test]
    fn a_rollback_waits_only_briefly_for_a_log() {
        let mut node = Node::founder();
        let run = updated(&mut node, "restart: never");
        node.reads_logs = false;
        exits(&mut node, run, 3);
        assert_eq!(lines(&node), [None, None]);
        node.wait(READ_WITHIN);
        assert_eq!(lines(&node), [None, Some(Vec::new()), None]);
    }

    #[test]
    fn output_that_is_not_redacted_stays_on_its_node() {
        let mut node = Node::founder();
        let run = updated(&mut node, "restart: never, showSecrets: true");
        exits(&mut node, run, 3);
        assert_eq!(lines(&node), [None, Some(Vec::new()), None]);
    }

    #[test]
    fn a_failed_start_counts_and_a_requested_stop_or_a_success_does_not() {
        let mut node = Node::founder();
        node.deploy("{name: web, tag: v1}").unwrap();
        let run = node.obey()[0].run;
        node.wait(READY);
        exits(&mut node, run, 0);
        node.wait(READY);
        node.obey();
        node.request(Request::Restart { service: ServiceName::new("web").unwrap() }).unwrap();
        node.obey_keeping(|effect| matches!(effect, Effect::Launch(_)));
        assert_eq!(lines(&node), [None, None]);
        let run = node.take(|effect| if let Effect::Launch(plan) = effect { Some(plan.run) } else { None })[0];
        node.input(Input::Process(ProcessEvent::LaunchFailed { run, error: "`preStart` failed".into() }));
        assert_eq!(lines(&node), [None, output(run)]);
    }

    #[test]
    fn a_crash_loop_renews_its_report_only_now_and_then() {
        let mut node = Node::founder();
        node.deploy("{name: web, tag: v1, replicas: 3}").unwrap();
        let runs: Vec<RunId> = node.obey().iter().map(|plan| plan.run).collect();
        exits(&mut node, runs[0], 1);
        exits(&mut node, runs[1], 1);
        assert_eq!(lines(&node), [output(runs[0])]);
        node.wait(REPLACED_AFTER);
        exits(&mut node, runs[2], 1);
        assert_eq!(lines(&node), [output(runs[2])]);
        let web = ServiceName::new("web").unwrap();
        node.request(Request::Delete { service: web.clone(), keep_data: false }).unwrap();
        assert_eq!(node.engine.cluster.reports.failures(&web).count(), 0);
    }
}
