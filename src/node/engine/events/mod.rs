//! The events of the cluster, which clients follow and which trigger workflows. Pure.

pub mod apps;
pub mod changes;
pub mod ledger;

use crate::access::Object;
use serde_json::{Value, json};

use narun_crdt::access::{Action, Grant, Named};
use narun_ledger_core::event_queue::Event;
use narun_ledger_core::job::Job;

/// The types of events that come from the ledger. All others are derived from views.
pub const LEDGER_KINDS: [&str; 7] =
    ["slot-claimed", "slot-skipped", "slot-missed", "run-ended", "job-ended", "workflow-waiting", "workflow-ended"];

fn event(kind: &str, subject: impl ToString, message: String) -> Event {
    Event { kind: kind.to_owned(), subject: subject.to_string(), message, ..Event::default() }
}

/// Whether the holder of a grant may see an event. `name` is its service, or else its subject. `job` is the job that it
/// is about, if the ledger still has that.
pub fn is_visible(grant: &Grant, kind: &str, name: &str, job: Option<&Job>) -> bool {
    match kind.split('-').next().unwrap_or_default() {
        "token" => grant.permits(Action::TokenManage),
        "ticket" => grant.permits(Action::TicketManage),
        "node" => true,
        _ if !grant.is_scoped() => true,
        "job" => job.and_then(|job| Object::of_stored_job(&job.new.body)).is_some_and(|job| job.is_in_scope(grant)),
        "workflow" | "step" | "approval" | "queue" | "state" | "app" => grant.covers(Named::Other, name),
        "secret" | "file" => grant.covers(Named::Input, name),
        _ => grant.covers(Named::Service, name),
    }
}

/// An event as the API shows it, for the expressions of a trigger.
pub fn to_json(event: &Event, id: &str) -> Value {
    let Event { at, kind, subject, message, node, service, revision, run, state, exit_code, signal } = event;
    let mut value = json!({
        "id": id, "timestamp": at.to_string(), "type": kind, "subject": subject, "message": message, "node": node,
        "service": service, "revision": revision, "run": run, "state": state, "exit_code": exit_code, "signal": signal,
    });
    if let Value::Object(fields) = &mut value {
        fields.retain(|_, field| !field.is_null());
    }
    value
}
