//! Converts the engine's events into those of the API. Pure.

use narun_client::wire::events as wire;
use narun_ledger::event_queue::Event;

pub(super) fn to_wire(event: Event) -> wire::Event {
    let Event { at, kind, subject, message, node, service, revision, run, state, exit_code, signal } = event;
    let (id, timestamp) = (String::new(), at.to_string());
    wire::Event { id, timestamp, kind, subject, message, node, service, revision, run, state, exit_code, signal }
}
