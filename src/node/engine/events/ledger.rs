//! Converts the ledger's records of slots, runs and jobs into events. Pure.

use narun_ledger_core::event_queue::Event;
use narun_ledger_core::job::JobState;
use narun_ledger_core::question::{Happened, Happening};
use narun_ledger_core::run::{Gap, GapReason, Run, Trigger};

use super::event;
use crate::view::{View, name_of};

pub fn event_of(view: &View, happening: &Happening) -> Event {
    let told = match &happening.what {
        Happened::Claimed { cron_job, run, trigger } => {
            let what = match trigger {
                Trigger::Slot(slot) => format!("slot {slot} of `{}` was claimed", cron_job.name),
                Trigger::Asked(_) => format!("`{}` was triggered manually", cron_job.name),
            };
            Event { run: Some(run.to_string()), ..event("slot-claimed", &cron_job.name, what) }
        }
        Happened::Passed { cron_job, gap: Gap { first, last, count, reason } } => {
            let slots = match first == last {
                true => format!("slot {first}"),
                false => format!("{count} slots from {first} to {last}"),
            };
            let (kind, why) = match reason {
                GapReason::Skipped(_) => ("slot-skipped", "an earlier run was still active"),
                GapReason::Missed => ("slot-missed", "no node could claim it in time"),
                GapReason::Suspended => ("slot-skipped", "it was paused or deleted, or its only nodes were drained"),
                GapReason::CaughtUp(_) => ("slot-skipped", "a later slot was run in its place"),
            };
            let of = if cron_job.is_workflow { "workflow " } else { "" };
            event(kind, &cron_job.name, format!("{slots} of {of}`{}` did not run: {why}", cron_job.name))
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
            Event { run: Some(run.to_string()), state: Some(state.clone()), ..event(kind, workflow, message) }
        }
    };
    let at = happening.at;
    let is_of_workflow = matches!(&happening.what, Happened::Passed { cron_job, .. } if cron_job.is_workflow);
    match told.service.is_none() && told.kind.starts_with("slot") && !is_of_workflow {
        true => Event { service: Some(told.subject.clone()), at, ..told },
        false => Event { at, ..told },
    }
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
        node: run.node.map(|node| name_of(view, &node)),
        run: Some(run.id.to_string()),
        state,
        exit_code: end.and_then(|end| end.code),
        signal: end.and_then(|end| end.signal),
        ..Event::default()
    }
}
