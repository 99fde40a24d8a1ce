//! Derives the events of apps from the difference between two views. Pure.

use std::mem::discriminant;

use crate::apps::view::{AppOutcome, AppRevisionView, AppView, AppsView};
use narun_core::ids::AppName;
use narun_crdt::app::AppRevision;
use narun_ledger_core::event_queue::Event;

pub fn between(before: &AppsView, after: &AppsView) -> Vec<Event> {
    let mut events = Vec::new();
    for (name, app) in after.all.iter().filter(|(name, app)| before.all.get(*name) != Some(*app)) {
        let known = before.all.get(name).map(|known| &known.history[..]);
        // The history of an app that this node has only now learned of is no news.
        let revisions = if known.is_some() { &app.history[..] } else { std::slice::from_ref(&app.current) };
        for revision in revisions.iter().rev() {
            let known = known.unwrap_or_default().iter().find(|known| known.id == revision.id);
            events.extend(of_revision(app, revision, known.map(|known| &known.outcome)));
        }
    }
    let deleted = before.all.keys().filter(|name| !after.all.contains_key(*name));
    events.extend(deleted.map(|name| event("app-deleted", name, None, format!("the app `{name}` was deleted"))));
    events
}

fn event(kind: &str, app: &AppName, revision: Option<u32>, message: String) -> Event {
    Event { kind: kind.to_owned(), subject: app.to_string(), revision, message, ..Event::default() }
}

/// `before` is the outcome in the earlier view, if that had the revision.
fn of_revision(app: &AppView, revision: &AppRevisionView, before: Option<&AppOutcome>) -> impl Iterator<Item = Event> {
    let (name, AppRevision { number, cause, tag, author_name, .. }) = (&app.name, &*revision.revision);
    let tell =
        |kind, what: String| event(kind, name, Some(*number), format!("revision {number} of the app `{name}`{what}"));
    let accepted = before.is_none().then(|| tell("app-accepted", format!(": {cause} of `{tag}` via `{author_name}`")));
    let ended = match &revision.outcome {
        outcome if before.map(discriminant) == Some(discriminant(outcome)) => None,
        AppOutcome::Healthy => Some(tell("app-healthy", " is healthy".to_owned())),
        AppOutcome::Failed(failure) => Some(tell("app-failed", format!(" has failed: {}", failure.reason))),
        AppOutcome::RolledBack(failure) => {
            Some(tell("app-rolled-back", format!(" was rolled back: {}", failure.reason)))
        }
        AppOutcome::RollingOut | AppOutcome::Replaced | AppOutcome::Superseded => None,
    };
    accepted.into_iter().chain(ended)
}
