//! Builds spans from the records of deploys, runs, jobs and steps. Pure.
//!
//! A span has names, times and states. It has no command, input, output or error text of a program.

use narun_client::wire::events::Event;
use narun_core::ids::{NodeKey, ServiceName};
use narun_core::time::Wall;
use narun_core::trace::SpanContext;
use narun_engine::view::{RevisionHealth, RevisionView, View};
use narun_ledger::job::{Job, JobState};
use narun_ledger::run::Run;
use narun_ledger::workflow_run::WorkflowRun;
use narun_spec::workflow::graph::Outcome;

use crate::proto::{KIND_INTERNAL, KeyValue, STATUS_ERROR, Span, Status, int, nanos, text};

impl Span {
    /// The times may come from different clocks, so a span that would end before its start has no length.
    fn new(context: SpanContext, name: String, (start, end): (Wall, Wall)) -> Self {
        Self {
            trace_id: context.trace.to_vec(),
            span_id: context.span.to_vec(),
            name,
            kind: KIND_INTERNAL,
            start_time_unix_nano: nanos(start.min(end)),
            end_time_unix_nano: nanos(end),
            ..Self::default()
        }
    }

    fn below(self, parent: SpanContext) -> Self {
        Self { parent_span_id: parent.span.to_vec(), ..self }
    }

    fn with(mut self, attributes: impl IntoIterator<Item = KeyValue>) -> Self {
        self.attributes.extend(attributes);
        self
    }

    fn ended(self, state: &str, is_error: bool) -> Self {
        let status = is_error.then(|| Status { message: state.to_owned(), code: STATUS_ERROR });
        Self { status, ..self }.with([text("narun.state", state)])
    }

    /// Adds where and how a program ran.
    fn of_program(self, view: &View, node: Option<NodeKey>, started: Option<Wall>, code: Option<i32>) -> Self {
        let member = view.nodes.iter().find(|member| Some(member.key) == node).map(|member| &member.name);
        let name = member.or_else(|| view.former.get(&node?));
        let waited = started.map(|at| nanos(at).saturating_sub(self.start_time_unix_nano) / 1_000_000);
        self.with(name.map(|name| text("host.name", name)))
            .with(waited.map(|ms| int("narun.wait_ms", ms)))
            .with(code.map(|code| int("process.exit.code", code)))
    }
}

/// A finished run of a schedule, from the time at which it was due.
pub(super) fn of_run(view: &View, schedule: &ServiceName, run: &Run) -> Option<Span> {
    Some(of_attempts(view, format!("run {schedule}"), run.scheduled, run)?.with([text("narun.schedule", schedule)]))
}

/// A finished job, from its submission.
pub(super) fn of_job(view: &View, name: Option<ServiceName>, job: &Job) -> Option<Span> {
    let name = name.map_or_else(|| "job".to_owned(), |name| format!("job {name}"));
    Some(of_attempts(view, name, job.new.at, &job.run)?.with([text("narun.queue", &job.new.queue)]))
}

fn of_attempts(view: &View, name: String, start: Wall, run: &Run) -> Option<Span> {
    let end = run.end.as_ref()?;
    let state = JobState::of_end(end.status);
    let span = Span::new(SpanContext::of_run(run.id), name, (start, end.at))
        .with([text("narun.run.id", run.id), int("narun.attempts", run.attempt)])
        .of_program(view, run.node, run.started.or(end.started), end.code);
    Some(span.ended(state.word(), !matches!(state, JobState::Succeeded | JobState::Cancelled)))
}

/// A finished workflow run, and the steps that it has started.
pub(super) fn of_workflow_run(view: &View, run: &WorkflowRun) -> Vec<Span> {
    let (Some(end), new) = (&run.end, &run.new) else { return Vec::new() };
    let is_error = |outcome| !matches!(outcome, Outcome::Succeeded | Outcome::Cancelled | Outcome::Skipped);
    let (root, workflow) = (SpanContext::of_workflow_run(new.id), text("narun.workflow", &new.workflow));
    let whole = Span::new(root, format!("workflow {}", new.workflow), (new.at, end.at))
        .with([workflow.clone(), text("narun.run.id", new.id), int("narun.revision", new.revision)])
        .ended(end.outcome.word(), is_error(end.outcome));
    // A retry keeps the steps that have succeeded, which belong to the earlier trace.
    let steps = run.steps.iter().zip(0..).filter_map(|(step, index)| {
        let (begun, end) = (step.begun.filter(|_| step.run.is_some() || step.question.is_some())?, step.end.as_ref()?);
        let span = Span::new(SpanContext::of_step(new.id, index), format!("step {}", step.name), (begun, end.at))
            .below(root)
            .with([workflow.clone()])
            .with(step.run.map(|job| text("narun.run.id", job)))
            .of_program(view, end.node, end.started, end.code);
        (new.like.is_none() || end.at >= new.at).then(|| span.ended(end.outcome.word(), is_error(end.outcome)))
    });
    steps.chain([whole]).collect()
}

/// The deploy that an event ends, with the starts of its instances, if this node accepted the revision.
pub(super) fn of_revision_event(view: &View, event: &Event) -> Vec<Span> {
    let found = || {
        let (service, number) = (view.service(event.service.as_deref()?)?, event.revision?);
        let revision = |number| service.history.iter().find(|revision| revision.number == number);
        let (ended, state) = match event.kind.as_str() {
            "revision-healthy" => (revision(number)?, "healthy"),
            "revision-rolled-back" => (revision(number.checked_sub(1)?)?, "rolled-back"),
            "revision-accepted" => {
                let before = revision(number.checked_sub(1)?)?;
                let has_failed = matches!(before.health?, RevisionHealth::Failed | RevisionHealth::NeverHealthy);
                (Some(before).filter(|before| has_failed && !before.stopped)?, "never-healthy")
            }
            _ => return None,
        };
        let is_own = view.me.name.as_ref().is_some_and(|me| me.as_str() == ended.author);
        is_own.then_some((&service.name, ended, state, event.timestamp.parse::<Wall>().ok()?))
    };
    found().map(|(service, revision, state, at)| of_deploy(view, service, revision, state, at)).unwrap_or_default()
}

fn of_deploy(view: &View, service: &ServiceName, revision: &RevisionView, state: &str, end: Wall) -> Vec<Span> {
    let trace = format!("{} {service} {}", view.me.cluster, revision.id);
    // A revision can become healthy and be rolled back later, so the state is part of the span's ID.
    let root = SpanContext::named(&trace, state);
    let common = [text("narun.service", service), int("narun.revision", revision.number)];
    let whole = Span::new(root, format!("{} {service}", revision.cause), (revision.at, end))
        .with(common.clone())
        .ended(state, state != "healthy");
    let started = view.instances_of(service).iter().filter(|instance| instance.revision == revision.number);
    let starts = started.filter_map(|instance| {
        let name = format!("start {service}-{}", instance.index);
        let context = SpanContext::named(&trace, &format!("{state} {name} {}", instance.node));
        let span = Span::new(context, name, (revision.at, instance.started_at.filter(|at| *at <= end)?));
        Some(span.below(root).with(common.clone()).with([text("host.name", &instance.node)]))
    });
    starts.chain([whole]).collect()
}
