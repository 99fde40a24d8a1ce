//! Reads the events of slots, runs and jobs from the ledger. Wiring.

use std::time::Duration;

use futures::{StreamExt, stream};

use narun_client::wire::events::Event;
use narun_core::shell_error::ShellError;
use narun_core::temporary;
use narun_core::time::Wall;
use narun_engine::events::is_visible;
use narun_engine::events::ledger::event_of;
use narun_ledger::question::{Answer, HappeningPage, Question};

use super::wire::to_wire;
use crate::jobs::lookup::find;
use crate::state::ApiState;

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
    let Answer::Happened(HappeningPage { told, upto, is_whole, .. }) = answer else {
        return Err(temporary!("no ledger voter has responded: events of schedules and jobs are missing"));
    };
    let (view, is_last) = (state.node.view(), told.is_empty());
    let events = told.iter().filter(|one| one.at >= not_before).map(|one| (one.index, to_wire(event_of(&view, one))));
    let mut events: Vec<(u64, Event)> = events.collect();
    if let Some(scope) = state.access.scope() {
        let visible = stream::iter(events).map(|(index, event)| async move {
            // The event has only the job's ID.
            let job = match event.run.as_ref().filter(|_| event.kind == "job-ended") {
                Some(id) => find(state, id).await.ok(),
                None => None,
            };
            let name = event.service.as_ref().unwrap_or(&event.subject);
            is_visible(scope, &event.kind, name, job.as_ref()).then_some((index, event))
        });
        events = visible.buffered(LOOKUPS_AT_ONCE).filter_map(std::future::ready).collect().await;
    }
    Ok(Told { events, upto, is_last, is_whole })
}
