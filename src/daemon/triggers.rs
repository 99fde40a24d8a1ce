//! Starts workflow runs on schedules and on events. Wiring; the rules are in [`triggers`].
//!
//! The ledger's leader does this. The ledger accepts each slot once, and never after a later slot. Two nodes that both
//! believe they lead therefore do no harm, and a new leader continues where the previous one stopped.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::BoxStream;

use narun_api::ApiState;
use narun_api::monitoring::events;
use narun_api::workflows::runs;
use narun_api::workflows::start::begin_alone;
use narun_client::wire::events::Event;
use narun_core::ids::ServiceName;
use narun_core::time::Wall;
use narun_engine::view::WorkflowView;
use narun_ledger::job::JobQuery;
use narun_ledger::question::{Answer, Question};
use narun_ledger::runner::triggers::{self, Triggered, Triggers};
use narun_ledger::workflow_run::{NewWorkflowRun, WorkflowRunQuery};
use narun_node::clock::SystemClock;
use narun_node::shells::Clock;

/// How often leadership and due slots are checked.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Runs until the node stops.
pub(crate) async fn keep(state: ApiState) {
    let me = state.node.view().me.key;
    let mut known = Triggers::default();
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
            for triggered in known.for_event(&event.kind, &event.timestamp) {
                begin_for(&state, triggered, &event).await;
            }
            last = Some(event.id);
            continue;
        }
        known.update(&state.node.view().workflows.iter().map(|one| (&one.name, &one.file)).collect::<Vec<_>>());
        let wanted = known.event_kinds();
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

/// Starts the runs that are due.
async fn fire(state: &ApiState, known: &Triggers) {
    let now = SystemClock.now().wall;
    let due = known.due(now);
    if due.is_empty() {
        return;
    }
    // If the ledger does not respond, the slots are retried at the next tick.
    let Ok(page) = runs::page(state, triggers::open_runs()).await else { return };
    for triggered in due {
        let Some((slot, overlap)) = triggered.next_slot(&page, now) else { continue };
        let view = WorkflowView { name: triggered.name.clone(), file: triggered.file.clone() };
        let with = |new| NewWorkflowRun { slot: Some(slot), overlap, ..new };
        begin_alone(state, (&view, &triggered.workflow), Ok(BTreeMap::new()), "schedule", with).await;
    }
}

async fn begin_for(state: &ApiState, triggered: &Triggered, event: &Event) {
    let Triggered { file, workflow, .. } = triggered;
    let view = WorkflowView { name: workflow.name.clone(), file: file.clone() };
    let value = serde_json::to_value(event).unwrap_or_default();
    let causes = causes_of(state, event).await;
    if triggered.is_among(&causes) {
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
    let found = runs::page(state, query).await.unwrap_or_default().workflow_runs.pop();
    found.map(|workflow_run| triggers::causes(workflow_run.new)).unwrap_or_default()
}
