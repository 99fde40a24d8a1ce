//! Starts workflow runs on events. Wiring; the rules are in [`triggers`].
//!
//! The ledger's leader does this. While a member runs 0.12.1, the leader also starts scheduled runs, as that version
//! does. The ledger then accepts each slot once, and never after a later slot, so two nodes that both believe they lead
//! do no harm.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::BoxStream;

use narun_api::ApiState;
use narun_api::monitoring::events;
use narun_api::workflows::runs;
use narun_client::wire::events::Event;
use narun_core::time::Wall;
use narun_engine::input::{Cause, StartWorkflow, Starter};
use narun_ledger::job::Job;
use narun_ledger::runner::triggers::{self, Causes, Triggered, Triggers};
use narun_ledger::workflow_run::{Origin, WorkflowRunQuery};
use narun_sys::clock;
use narun_sys::polling::next_poll;

/// How often leadership and due slots are checked.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Runs until the node stops.
pub(crate) async fn keep(state: ApiState) {
    let me = state.node.view().me.key;
    let mut known = Triggers::default();
    let mut feed: Option<(String, BoxStream<'static, Event>)> = None;
    // The last processed event, and when this node started processing events.
    let (mut last, mut since): (Option<String>, Option<Wall>) = (None, Some(clock::now()));
    let mut poll = pin!(next_poll(LOOK_EVERY));
    loop {
        let event = tokio::select! {
            () = &mut poll => {
                poll.set(next_poll(LOOK_EVERY));
                None
            }
            Some(event) = next_of(&mut feed) => Some(event),
        };
        let leader = state.ledger.standing().leader;
        if leader != Some(me) {
            // Without a leader, no node processes events. If this node wins, it starts from here.
            (feed, last, since) = (None, None, leader.is_none().then(|| clock::now()));
            continue;
        }
        if let Some(event) = event {
            for triggered in known.for_event(&event.kind, &event.timestamp) {
                begin_for(&state, triggered, &event).await;
            }
            last = Some(event.id);
            continue;
        }
        let view = state.node.view();
        // A workflow written by a later version is left to nodes that can parse it.
        let readable = view.workflows.iter().filter_map(|one| Some((&one.name, &one.file, one.outline.as_ref()?)));
        known.update(&readable.collect::<Vec<_>>());
        let wanted = known.event_kinds();
        if feed.as_ref().map_or("", |(kinds, _)| kinds) != wanted {
            // Events since the workflow was deployed count too.
            let since = since.unwrap_or_else(|| clock::now());
            let follow = || events::follow(state.clone(), &wanted, last.as_deref(), since).ok();
            feed = if wanted.is_empty() { None } else { follow().map(|events| (wanted.clone(), events)) };
        }
        if feed.is_none() || since.is_none() {
            (last, since) = (None, Some(clock::now()));
        }
        if !view.is_ledger_upgraded && !view.awaits_upgrade {
            fire(&state, &known).await;
        }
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
    let now = clock::now();
    let due = known.due(now);
    if due.is_empty() {
        return;
    }
    // If the ledger does not respond, the slots are retried at the next tick.
    let Ok(page) = runs::page(state, triggers::open_runs()).await else { return };
    for triggered in due {
        let Some((slot, overlap)) = triggered.next_slot(&page, now) else { continue };
        start(state, triggered, Ok(BTreeMap::new()), "schedule", Cause::Slot(slot, overlap)).await;
    }
}

async fn begin_for(state: &ApiState, triggered: &Triggered, event: &Event) {
    let (view, job) = (state.node.view(), events::job_of(state, event).await);
    let deployer = view.workflows.iter().find(|it| it.name == triggered.name).and_then(|it| it.file.deployer.as_ref());
    // A run would show the event to its deployer.
    if deployer.is_some_and(|deployer| !events::is_visible(&deployer.grant, event, job.as_ref())) {
        return;
    }
    let causes = causes_of(state, event, job).await;
    if triggered.is_among(&causes.workflows) {
        tracing::debug!(workflow = %triggered.name, event = event.kind, "ignoring an event caused by the workflow's own run");
        return;
    }
    let inputs =
        triggered.workflow.triggers.of_events.filled("event", &serde_json::to_value(event).unwrap_or_default());
    start(state, triggered, inputs, &format!("event {}", event.kind), Cause::Event(causes)).await;
}

/// Starts a run. The engine records one that cannot start as a failed run, unless the ledger is unavailable.
async fn start(
    state: &ApiState,
    triggered: &Triggered,
    inputs: Result<BTreeMap<String, String>, String>,
    owner: &str,
    cause: Cause,
) {
    let start = StartWorkflow { name: triggered.name.clone(), inputs, key: None, by: Starter::trigger(owner), cause };
    if let Err(error) = state.node.start_workflow(start).await {
        tracing::warn!(workflow = %triggered.name, owner, %error, "cannot start a workflow run");
    }
}

/// What has caused an event: its workflow run or job, with whatever caused those, or else a change of its subject.
async fn causes_of(state: &ApiState, event: &Event, job: Option<Job>) -> Causes {
    let run = match &job {
        Some(job) => job.new.step.map(|step| step.workflow_run.to_string()),
        None => event.run.clone().filter(|_| event.kind.starts_with("workflow-")),
    };
    let mut causes = match run {
        Some(run) => {
            let query = WorkflowRunQuery { id: Some(run), limit: 1, ..WorkflowRunQuery::default() };
            let found = runs::page(state, query).await.unwrap_or_default().workflow_runs.pop();
            found.map(|run| triggers::causes(run.new)).unwrap_or_default()
        }
        None => Causes::default(),
    };
    causes.persons.extend(job.and_then(|job| job.new.submitter));
    let name = event.service.clone().unwrap_or_else(|| event.subject.clone());
    // A rollout may end long after its deploy.
    let view = state.node.view();
    let history = view.service(&name).filter(|_| event.kind.starts_with("revision-")).map(|it| &it.history);
    let revision = history.into_iter().flatten().find(|revision| Some(revision.number) == event.revision);
    let times = event.timestamp.parse().ok().into_iter().chain(revision.map(|revision| revision.at));
    if !event.kind.starts_with("workflow-") {
        causes.origins.extend(times.map(|at| Origin { name: name.clone(), at }));
    }
    causes
}
