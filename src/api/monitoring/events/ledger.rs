//! Converts the ledger's records of slots, runs and jobs into events. Wiring.

use std::time::Duration;

use futures::{StreamExt, stream};

use narun_client::wire::events::Event;
use narun_core::shell_error::ShellError;
use narun_core::temporary;
use narun_core::time::Wall;
use narun_engine::view::View;
use narun_ledger::job::JobState;
use narun_ledger::question::{Answer, Happened, Happening, HappeningPage, Question};
use narun_ledger::run::{Gap, GapReason, Run, Trigger};

use crate::ApiState;

/// Timeout of a ledger query.
const ASK_WITHIN: Duration = Duration::from_secs(3);

/// How many jobs are looked up concurrently, for a token with a scope.
const LOOKUPS_AT_ONCE: usize = 16;

/// A page of ledger events.
pub(super) struct Told {
    /// Each event with its log index.
    pub(super) events: Vec<(u64, Event)>,
    pub(super) upto: u64,
    pub(super) is_last: bool,
    pub(super) is_whole: bool,
}

/// Queries the events after a log index, omitting those before `not_before`. The error is a message for users.
pub(super) async fn ask(state: &ApiState, since: u64, not_before: Wall) -> Result<Told, ShellError> {
    let answer = state.ledger.ask_within(Question::Happened { since }, ASK_WITHIN).await;
    let Answer::Happened(HappeningPage { told, upto, is_whole }) = answer else {
        return Err(temporary!("no ledger voter has responded: events of schedules and jobs are missing"));
    };
    let (view, is_last) = (state.node.view(), told.is_empty());
    let events = told.iter().filter(|one| one.at >= not_before).map(|one| (one.index, event_of(&view, one)));
    let mut events: Vec<(u64, Event)> = events.collect();
    if let Some(scope) = state.access.scope() {
        let visible = stream::iter(events).map(|(index, event)| async move {
            super::is_visible(scope, &event, super::job_of(state, &event).await.as_ref()).then_some((index, event))
        });
        events = visible.buffered(LOOKUPS_AT_ONCE).filter_map(std::future::ready).collect().await;
    }
    Ok(Told { events, upto, is_last, is_whole })
}

fn event_of(view: &View, happening: &Happening) -> Event {
    let told = match &happening.what {
        Happened::Claimed { cron_job, run, trigger } => {
            let what = match trigger {
                Trigger::Slot(slot) => format!("slot {slot} of `{}` was claimed", cron_job.name),
                Trigger::Asked(_) => format!("`{}` was triggered manually", cron_job.name),
            };
            Event { run: Some(run.to_string()), ..event("slot-claimed", cron_job.name.to_string(), what) }
        }
        Happened::Passed { cron_job, gap: Gap { first, last, count, reason } } => {
            let slots = match first == last {
                true => format!("slot {first}"),
                false => format!("{count} slots from {first} to {last}"),
            };
            let (kind, why) = match reason {
                GapReason::Skipped(_) => ("slot-skipped", "an earlier run was still active"),
                GapReason::Missed => ("slot-missed", "no node could claim it in time"),
                GapReason::Suspended => ("slot-skipped", "it is paused"),
                GapReason::CaughtUp(_) => ("slot-skipped", "a later slot was run in its place"),
            };
            let of = if cron_job.is_workflow { "workflow " } else { "" };
            event(kind, cron_job.name.to_string(), format!("{slots} of {of}`{}` did not run: {why}", cron_job.name))
        }
        Happened::RunEnded { cron_job, run } => {
            let ended = ended(view, run);
            match cron_job {
                Some(cron_job) => {
                    let message = format!("a run of `{}` finished: {}", cron_job.name, ended.message);
                    Event {
                        subject: cron_job.name.to_string(),
                        kind: "run-ended".to_owned(),
                        message,
                        service: Some(cron_job.name.to_string()).filter(|_| !cron_job.is_workflow),
                        ..ended
                    }
                }
                None => {
                    let message = format!("job {} finished: {}", run.id, ended.message);
                    Event { subject: run.id.to_string(), kind: "job-ended".to_owned(), message, ..ended }
                }
            }
        }
        Happened::WorkflowRun { run, workflow, state } => {
            let is_asking = state == "waiting";
            let (kind, what) = if is_asking {
                ("workflow-waiting", "is waiting for approval")
            } else {
                ("workflow-ended", "finished")
            };
            let message = format!(
                "a run of workflow `{workflow}` {what}{}",
                if is_asking { String::new() } else { format!(": {state}") }
            );
            Event {
                run: Some(run.to_string()),
                state: Some(state.clone()),
                ..event(kind, workflow.to_string(), message)
            }
        }
    };
    let timestamp = happening.at.to_string();
    let is_of_workflow = matches!(&happening.what, Happened::Passed { cron_job, .. } if cron_job.is_workflow);
    match told.service.is_none() && told.kind.starts_with("slot") && !is_of_workflow {
        true => Event { service: Some(told.subject.clone()), timestamp, ..told },
        false => Event { timestamp, ..told },
    }
}

fn event(kind: &str, subject: String, message: String) -> Event {
    Event { kind: kind.to_owned(), subject, message, ..Event::default() }
}

fn ended(view: &View, run: &Run) -> Event {
    let end = run.end.as_ref();
    let state = end.map(|end| JobState::of_end(end.status).word().to_owned());
    let how = match end {
        Some(end) => match (end.code, end.signal, &end.error) {
            (_, _, Some(error)) => format!(", {error}"),
            (Some(code), _, _) => format!(" with exit code {code}"),
            (_, Some(signal), _) => format!(" by signal {signal}"),
            _ => String::new(),
        },
        None => String::new(),
    };
    Event {
        message: format!("{}{how}", state.clone().unwrap_or_default()),
        node: run.node.map(|node| super::name_of(view, &node)),
        run: Some(run.id.to_string()),
        state,
        exit_code: end.and_then(|end| end.code),
        signal: end.and_then(|end| end.signal),
        ..Event::default()
    }
}
