//! Starts workflow runs on schedules and on events. Wiring.
//!
//! The ledger's leader does this. The ledger accepts each slot once, and never after a later slot. Two nodes that both
//! believe they lead therefore do no harm, and a new leader continues where the previous one stopped.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::BoxStream;

use narun_client::wire::events::Event;
use narun_core::ids::ServiceName;
use narun_core::refusal::RefusalCode;
use narun_core::time::Wall;
use narun_crdt::workflow_file::WorkflowFile;
use narun_engine::view::WorkflowView;
use narun_ledger::job::JobQuery;
use narun_ledger::question::{Answer, Question};
use narun_ledger::run::Overlap;
use narun_ledger::time::Slot;
use narun_ledger::workflow_run::{NewWorkflowRun, WorkflowRunQuery};
use narun_node::clock::SystemClock;
use narun_node::shells::Clock;
use narun_spec::schedule::Schedule;
use narun_spec::workflow::Workflow;
use narun_spec::{CatchUp, Concurrency, CronSpec};

use super::{begin, planned, runs, send_failed, without_inputs};
use crate::ApiState;
use crate::access::Access;
use crate::monitoring::events;

/// How often leadership and due slots are checked.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Maximum number of missed slots examined.
const MISSED_MAX: usize = 1_000;

/// A workflow whose triggers are enabled.
struct Triggered {
    file: Arc<WorkflowFile>,
    workflow: Workflow,
    schedule: Option<Schedule>,
}

impl Triggered {
    /// Whether an event triggers the workflow. Events from before its deploy do not.
    fn wants(&self, event: &Event) -> bool {
        self.workflow.triggers.wants(&event.kind) && event.timestamp >= self.file.at.to_string()
    }
}

/// Runs until the node stops.
pub async fn keep(state: ApiState) {
    let me = state.node.view().me.key;
    let mut known: BTreeMap<ServiceName, Triggered> = BTreeMap::new();
    let mut feed: Option<(String, BoxStream<'static, Event>)> = None;
    // The last processed event, and when this node started processing events.
    let (mut last, mut since): (Option<String>, Option<Wall>) = (None, None);
    let mut ticks = tokio::time::interval(LOOK_EVERY);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        let event = tokio::select! {
            _ = ticks.tick() => None,
            Some(event) = next_of(&mut feed) => Some(event),
        };
        if state.ledger.standing().leader != Some(me) {
            (feed, last, since) = (None, None, None);
            continue;
        }
        if let Some(event) = event {
            for triggered in known.values().filter(|known| known.wants(&event)) {
                begin_for(&state, triggered, &event).await;
            }
            last = Some(event.id);
            continue;
        }
        renew(&mut known, &state.node.view().workflows);
        let wanted: Vec<&str> =
            known.values().flat_map(|one| &one.workflow.triggers.events).map(String::as_str).collect();
        let wanted = wanted.join(",");
        if feed.as_ref().map_or("", |(kinds, _)| kinds) != wanted {
            // Events since the workflow was deployed count too.
            let since = since.unwrap_or_else(|| SystemClock.now().wall);
            let follow = || events::follow(state.clone(), &wanted, last.as_deref(), since).ok();
            feed = if wanted.is_empty() { None } else { follow().map(|events| (wanted.clone(), events)) };
        }
        if feed.is_none() || since.is_none() {
            (last, since) = (None, Some(SystemClock.now().wall));
        }
        fire(&state, &known).await;
    }
}

async fn next_of(feed: &mut Option<(String, BoxStream<'static, Event>)>) -> Option<Event> {
    match feed {
        Some((_, events)) => events.next().await,
        None => std::future::pending().await,
    }
}

/// Updates `known` from the catalog.
fn renew(known: &mut BTreeMap<ServiceName, Triggered>, workflows: &[WorkflowView]) {
    known.retain(|name, known| workflows.iter().any(|one| one.name == *name && Arc::ptr_eq(&one.file, &known.file)));
    for WorkflowView { name, file } in workflows {
        if known.contains_key(name) || file.is_paused {
            continue;
        }
        // A workflow written by a later version is left to nodes that can parse it.
        let Ok(workflow) = Workflow::parse(&file.text) else { continue };
        let schedule = workflow.triggers.cron.as_ref().and_then(|cron| cron.slots(name.as_str()).ok());
        known.insert(name.clone(), Triggered { file: file.clone(), workflow, schedule });
    }
}

/// Starts the runs that are due.
async fn fire(state: &ApiState, known: &BTreeMap<ServiceName, Triggered>) {
    let with_cron = known.iter().filter_map(|(name, known)| {
        Some((name, known, known.schedule.as_ref()?, known.workflow.triggers.cron.as_ref()?))
    });
    let now = SystemClock.now().wall;
    let due: Vec<_> = with_cron.filter(|(_, known, schedule, _)| is_due(schedule, known.file.at, now)).collect();
    if due.is_empty() {
        return;
    }
    let query = WorkflowRunQuery {
        states: vec!["running".into(), "waiting".into()],
        limit: 200,
        with_slots: true,
        ..WorkflowRunQuery::default()
    };
    // If the ledger does not respond, the slots are retried at the next tick.
    let Ok(page) = runs(state, query).await else { return };
    for (name, known, schedule, cron) in due {
        let after = page.slots.get(name).map_or(known.file.at, |last| last.wall().max(known.file.at));
        let has_open = page.workflow_runs.iter().any(|workflow_run| {
            workflow_run.is_whole && workflow_run.new.workflow == *name && workflow_run.new.slot.is_some()
        });
        let Some(slot) = slot_of(schedule, cron, after, now, has_open) else { continue };
        let view = WorkflowView { name: name.clone(), file: known.file.clone() };
        let overlap = match cron.policy.concurrency {
            Concurrency::Allow => Overlap::Allow,
            Concurrency::Skip => Overlap::Skip,
            Concurrency::Replace => Overlap::Replace,
        };
        let with = |new| NewWorkflowRun { slot: Some(Slot::at(slot)), overlap, ..new };
        begin_alone(state, (&view, &known.workflow), Ok(BTreeMap::new()), "schedule", with).await;
    }
}

/// Starts a run that no client is waiting for. A refusal is recorded as a failed run.
async fn begin_alone(
    state: &ApiState,
    (view, workflow): (&WorkflowView, &Workflow),
    given: Result<BTreeMap<String, String>, String>,
    cause: &str,
    with: impl Fn(NewWorkflowRun) -> NewWorkflowRun,
) {
    let new = given.map_err(crate::server::error::invalid);
    let begun = match new.and_then(|given| planned(view, workflow, &given, cause.to_owned())) {
        Ok(new) => begin(state, &Access::of_narun(cause), with(new), workflow, None).await.map_err(|error| error.0),
        Err(refusal) => Err(refusal),
    };
    let Err(error) = begun else { return };
    tracing::warn!(workflow = %workflow.name, cause, %error, "cannot start a workflow run");
    // Without the ledger nothing can be recorded. A slot is retried.
    if error.code != RefusalCode::Unavailable
        && let Ok(new) = without_inputs(view, cause.to_owned())
    {
        drop(send_failed(state, with(new), &error).await);
    }
}

fn is_due(schedule: &Schedule, after: Wall, now: Wall) -> bool {
    schedule.last_at_or_before(now).is_some_and(|last| last > after)
}

/// Selects the slot after `after` that should run now, according to the schedule's policies.
fn slot_of(schedule: &Schedule, cron: &CronSpec, after: Wall, now: Wall, has_open: bool) -> Option<Wall> {
    let policy = &cron.policy;
    let last = schedule.last_at_or_before(now).filter(|last| *last > after && !policy.suspend)?;
    let is_late = |slot: Wall| slot.plus(Duration::from_secs(policy.starting_deadline_seconds)) < now;
    match policy.catch_up {
        CatchUp::None => Some(last).filter(|last| !is_late(*last)),
        // A late slot waits for the active run: it is neither skipped nor run concurrently.
        CatchUp::Latest => Some(last).filter(|last| !is_late(*last) || !has_open),
        CatchUp::All { window_seconds } => {
            let from = Wall(now.0.saturating_sub(window_seconds.saturating_mul(1_000))).max(after);
            let first = schedule.slots_between(from, now, MISSED_MAX).next()?;
            Some(first).filter(|first| !is_late(*first) || !has_open)
        }
    }
}

async fn begin_for(state: &ApiState, triggered: &Triggered, event: &Event) {
    let Triggered { file, workflow, .. } = triggered;
    let view = WorkflowView { name: workflow.name.clone(), file: file.clone() };
    let value = serde_json::to_value(event).unwrap_or_default();
    let causes = causes_of(state, event).await;
    if causes.contains(&workflow.name) {
        tracing::debug!(workflow = %workflow.name, event = event.kind, "ignoring an event caused by the workflow's own run");
        return;
    }
    let given = workflow.triggers.of_events.filled("event", &value);
    let with = |new| NewWorkflowRun { causes: causes.clone(), ..new };
    begin_alone(state, (&view, workflow), given, &format!("event {}", event.kind), with).await;
}

/// The workflows that caused an event: the workflow of its run, or of the run that its job is a step of, and the
/// workflows that caused that run.
async fn causes_of(state: &ApiState, event: &Event) -> Vec<ServiceName> {
    let Some(run) = &event.run else { return Vec::new() };
    let workflow_run = match event.kind.as_str() {
        "workflow-ended" | "workflow-waiting" => Some(run.clone()),
        "job-ended" => {
            let query = JobQuery { id: Some(run.clone()), limit: 1, ..JobQuery::default() };
            match state.ledger.ask(Question::Jobs(query)).await {
                Answer::Jobs(page) => {
                    page.jobs.first().and_then(|job| job.new.step).map(|step| step.workflow_run.to_string())
                }
                _ => None,
            }
        }
        _ => None,
    };
    let Some(workflow_run) = workflow_run else { return Vec::new() };
    let query = WorkflowRunQuery { id: Some(workflow_run), limit: 1, ..WorkflowRunQuery::default() };
    let found = runs(state, query).await.unwrap_or_default().workflow_runs.pop();
    found
        .map(|workflow_run| workflow_run.new.causes.into_iter().chain([workflow_run.new.workflow]).collect())
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn due_slots_follow_the_policies() {
        let slot = |on: &str, after: u64, now: u64, has_open: bool| {
            let text = format!("name: w\non: {{cron: {on}}}\nsteps: [{{run: a}}]\n");
            let workflow = Workflow::parse(&text).unwrap();
            let cron = workflow.triggers.cron.unwrap();
            let schedule = cron.slots("w").unwrap();
            // In minutes.
            slot_of(&schedule, &cron, Wall(after * 60_000), Wall(now * 60_000), has_open).map(|slot| slot.0 / 60_000)
        };
        assert_eq!(slot("'*/10 * * * *'", 100, 109, false), None);
        assert_eq!(slot("'*/10 * * * *'", 100, 110, true), Some(110));
        // Several were missed.
        assert_eq!(slot("'*/10 * * * *'", 100, 135, false), Some(130));
        assert_eq!(slot("'*/10 * * * *'", 100, 135, true), None);
        assert_eq!(slot("{schedule: '*/10 * * * *', catchUp: none}", 100, 135, false), None);
        assert_eq!(slot("{schedule: '*/10 * * * *', catchUp: all}", 100, 135, false), Some(110));
        assert_eq!(slot("{schedule: '*/10 * * * *', suspend: true}", 100, 110, false), None);
    }
}
