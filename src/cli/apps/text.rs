//! Formats apps. Pure.

use serde::Serialize;

use narun_client::wire::apps::{App, AppPart, AppRevision};
use narun_client::wire::states::{AppOutcome, PartState};

use crate::console::escape::one_line;
use crate::console::table::table;
use crate::console::words;

/// A row of `app list`.
#[derive(Serialize, Debug)]
pub(super) struct Row {
    app: String,
    revision: u32,
    tag: String,
    outcome: AppOutcome,
    parts: usize,
    ready: usize,
    /// How many parts keep failing.
    failing: usize,
    by: Option<String>,
    at: String,
}

impl Row {
    pub(super) fn of(App { app, revision, parts, .. }: App) -> Self {
        let AppRevision { revision, tag, outcome, by, at, .. } = revision;
        let ready = parts.iter().filter(|part| part.state == PartState::Ready).count();
        Self { app, revision, tag, outcome, parts: parts.len(), ready, failing: failing(&parts), by, at }
    }
}

pub(super) fn list(rows: &[Row]) -> String {
    let row = |Row { app, revision, tag, outcome, parts, ready, failing, by, at }: &Row| {
        let [revision, parts, ready] = [revision.to_string(), parts.to_string(), ready.to_string()];
        [
            app.clone(),
            revision,
            tag.clone(),
            condition(outcome, *failing),
            parts,
            ready,
            or_dash(by),
            words::seconds(at),
        ]
    };
    table(["APP", "REVISION", "TAG", "OUTCOME", "PARTS", "READY", "BY", "AT"], rows.iter().map(row))
}

/// The current revision and its parts.
pub(super) fn parts(app: &App, has_problems: bool) -> String {
    let AppRevision { revision, tag, outcome, .. } = &app.revision;
    let outcome = match failing(&app.parts) {
        0 if has_problems && *outcome == AppOutcome::Healthy => "needs attention".to_owned(),
        failing => condition(outcome, failing),
    };
    let out = format!("App {}: revision {revision} (tag {}), {outcome}\n\n", app.app, one_line(tag));
    let part = |part: &AppPart| {
        let ready = if part.desired > 0 { format!("{}/{}", part.ready, part.desired) } else { "-".to_owned() };
        let (mode, state, reasons) = (or_dash(&part.mode), part.state.to_string(), part.reasons.join("; "));
        [part.service.clone(), mode, or_dash(&part.tag), state, ready, reasons]
    };
    out + &table(["SERVICE", "MODE", "TAG", "STATE", "READY", "NOTE"], app.parts.iter().map(part))
}

pub(super) fn info(app: &App, history: &[AppRevision]) -> String {
    let mut out = parts(app, false);
    let revision = |one: &AppRevision| {
        let cause = one.like.map_or_else(|| one.cause.clone(), |like| format!("{} to {like}", one.cause));
        let commit = one.commit.as_deref().map(short_commit);
        let (number, at, outcome) = (one.revision.to_string(), words::seconds(&one.at), one.outcome.to_string());
        [
            number,
            one.tag.clone(),
            or_dash(&commit),
            cause,
            or_dash(&one.by),
            at,
            outcome,
            or_dash(&one.message.as_deref().map(one_line)),
        ]
    };
    out += "\n";
    out +=
        &table(["REVISION", "TAG", "COMMIT", "CAUSE", "BY", "AT", "OUTCOME", "MESSAGE"], history.iter().map(revision));
    let newest_failure = history.iter().find_map(|one| Some((one.revision, one.failure.as_ref()?)));
    out.extend(newest_failure.map(|(number, it)| format!("\nRevision {number} failed: {}\n", one_line(&it.reason))));
    out.extend(app.warnings.iter().map(|warning| format!("\nWarning: {}\n", one_line(warning))));
    out
}

fn failing(parts: &[AppPart]) -> usize {
    parts.iter().filter(|part| part.state == PartState::Failed).count()
}

/// The outcome of the current revision, unless its parts have failed since.
fn condition(outcome: &AppOutcome, failing: usize) -> String {
    if *outcome == AppOutcome::Healthy && failing > 0 { "failing".to_owned() } else { outcome.to_string() }
}

/// The start of a commit's hash, with its suffix if it has one.
fn short_commit(commit: &str) -> String {
    let (hash, suffix) = commit.split_at(commit.find('-').unwrap_or(commit.len()));
    format!("{}{suffix}", words::short(hash))
}

/// The progress of a part, on one line.
pub(super) fn progress(part: &AppPart) -> String {
    let mut line = format!("{}: {}", part.service, part.state);
    match (&part.state, part.reasons.first()) {
        (PartState::Waiting, Some(reason)) => return format!("{}: {}", part.service, one_line(reason)),
        // Earlier instances may still be serving.
        _ if part.desired > 0 => line += &format!(", {} of {} up to date", part.ready, part.desired),
        _ => {}
    }
    line.extend(part.reasons.first().map(|reason| format!(": {}", one_line(reason))));
    line
}

pub(super) fn quoted<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    names.into_iter().map(|name| format!("`{}`", one_line(name))).collect::<Vec<_>>().join(", ")
}

fn or_dash(value: &Option<impl ToString>) -> String {
    value.as_ref().map_or_else(|| "-".to_owned(), ToString::to_string)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_of_progress_has_the_count_or_what_the_part_waits_for() {
        let part = |state, ready, reason: Option<&str>| AppPart {
            name: "web".into(),
            service: "shop-web".into(),
            mode: None,
            revision: None,
            tag: None,
            depends_on: Vec::new(),
            pre_deploy: false,
            state,
            desired: 2,
            ready,
            reasons: reason.into_iter().map(str::to_owned).collect(),
        };
        assert_eq!(progress(&part(PartState::Ready, 2, None)), "shop-web: ready, 2 of 2 up to date");
        assert_eq!(progress(&part(PartState::Waiting, 0, Some("a\nb"))), "shop-web: a\\nb");
        assert_eq!(short_commit("0123456789abcdef-dirty"), "0123456789-dirty");
    }
}
