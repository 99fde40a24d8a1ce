//! Waits for the rollout of an app's revision, and shows the progress of its parts. Wiring.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::FutureExt;
use serde_json::json;
use tokio::time::Instant;

use narun_client::Client;
use narun_client::wire::WaitFor;
use narun_client::wire::apps::{App, AppRevised, AppRevision, AppWait, PartRevised};
use narun_client::wire::states::{AppOutcome, PartChange, PartState};

use super::text;
use crate::connection::Connection;
use crate::console::escape::one_line;
use crate::console::failure::Failure;
use crate::console::output::{Output, note};
use crate::console::words;
use crate::services::failure_text::last_lines;

/// The default timeout. It covers a migration and the updates of several services in turn.
const WAIT_DEFAULT: Duration = Duration::from_secs(600);

/// How often the progress is shown, in milliseconds. The node responds at once when the revision has an outcome.
const SHOW_EVERY_MS: u64 = 500;

/// What a shell reports for a command that SIGINT has ended.
const EXIT_INTERRUPTED: u8 = 130;

/// Waits for a revision and prints the result. `done` says what happened to the app.
pub(super) async fn finish(
    connection: &Connection,
    client: &Client,
    output: &mut Output,
    revised: &AppRevised,
    done: &str,
) -> Result<(), Failure> {
    let within = connection.timeout().unwrap_or(WAIT_DEFAULT);
    let (deadline, wanted) = (Instant::now() + within, AppWait { id: revised.id.clone(), timeout_ms: SHOW_EVERY_MS });
    let is_unchanged =
        |service: &str| revised.parts.iter().any(|it| it.service == service && it.change == PartChange::Unchanged);
    // Each line is shown once, because a crashing instance alternates between two.
    let mut shown = BTreeSet::new();
    let mut interrupt = std::pin::pin!(tokio::signal::ctrl_c().fuse());
    let app = loop {
        let app = tokio::select! {
            app = client.wait_for_app(&revised.app, &wanted) => app?,
            Ok(()) = &mut interrupt => {
                note(format!("the rollout continues; `narun app info {}` shows its progress", revised.app));
                return Err(Failure::Ended(EXIT_INTERRUPTED));
            }
        };
        for part in app.parts.iter().filter(|_| app.revision.current) {
            let line = match part.state == PartState::Ready && is_unchanged(&part.service) {
                true => format!("{}: unchanged", part.service),
                false => text::progress(part),
            };
            if shown.insert(line.clone()) {
                note(line);
            }
        }
        if app.revision.outcome != AppOutcome::RollingOut || Instant::now() >= deadline {
            break app;
        }
    };
    if app.revision.outcome != AppOutcome::Healthy {
        if app.revision.outcome == AppOutcome::RolledBack && !revised.secrets.is_empty() {
            let secrets = text::quoted(&revised.secrets);
            note(format!("warning: the new values of {secrets} are not rolled back, and apply from the next start"));
        }
        return Err(failure(client, &app, within, deadline).await);
    }
    let AppRevised { app: name, revision, changed, parts, secrets, .. } = revised;
    let tag = &app.revision.tag;
    let part = |part: &PartRevised| json!({ "service": part.service, "change": part.change });
    let parts: Vec<_> = parts.iter().map(part).collect();
    let value = json!({
        "app": name, "revision": revision, "tag": tag, "changed": changed, "dry_run": false, "parts": parts, "secrets": secrets,
    });
    let done = if *changed { done } else { "is unchanged" };
    output.answer(&value, || format!("app `{name}` {done}: revision {revision}, tag `{tag}`\n"))
}

/// Waits for the rollback that has followed a failed revision, and returns it. `None` if that cannot be found out.
async fn rollback_of(client: &Client, app: &App, deadline: Instant) -> Option<AppRevision> {
    let history = client.app_history(&app.app).await.ok()?;
    let is_undoing = |later: &AppRevision| later.revision > app.revision.revision && later.like.is_some();
    let mut rollback = history.into_iter().rfind(is_undoing)?;
    let wanted = AppWait { id: Some(rollback.id.clone()), timeout_ms: SHOW_EVERY_MS };
    if rollback.outcome == AppOutcome::RollingOut {
        note(format!("revision {} failed; waiting for the rollback", app.revision.revision));
    }
    while rollback.outcome == AppOutcome::RollingOut && Instant::now() < deadline {
        rollback = client.wait_for_app(&app.app, &wanted).await.ok()?.revision;
    }
    Some(rollback)
}

/// Why a revision is not healthy.
async fn failure(client: &Client, app: &App, within: Duration, deadline: Instant) -> Failure {
    let (name, revision) = (&app.app, &app.revision);
    // The lines are read before a rollback replaces the instance. The cause is known even if they are not.
    let mut lines = String::new();
    if let Some(failure) = &revision.failure {
        let wanted = WaitFor { revision: failure.revision, id: None, timeout_ms: 0 };
        let waited = client.wait(&failure.service, &wanted).await;
        lines.extend(waited.ok().and_then(|waited| waited.failure).as_ref().map(last_lines));
    }
    let rollback = match revision.outcome {
        AppOutcome::RolledBack => tokio::select! {
            rollback = rollback_of(client, app, deadline) => rollback,
            Ok(()) = tokio::signal::ctrl_c() => None,
        },
        _ => None,
    };
    let what = match &revision.outcome {
        AppOutcome::Failed => "failed".to_owned(),
        AppOutcome::RolledBack => match rollback.as_ref().map(|rollback| &rollback.outcome) {
            Some(AppOutcome::Healthy) => "failed and was rolled back".to_owned(),
            Some(AppOutcome::Failed) => "failed, and so did its rollback".to_owned(),
            _ => "failed, and its rollback has not finished".to_owned(),
        },
        AppOutcome::Replaced => "was replaced by a later revision before it was ready".to_owned(),
        AppOutcome::Superseded => "lost to a concurrent revision".to_owned(),
        _ => format!("is not ready after {}; its rollout continues", words::span(within)),
    };
    let mut message = format!("revision {} of the app `{name}` {what}", revision.revision);
    let Some(failure) = &revision.failure else {
        let unready = app.parts.iter().filter(|part| revision.current && part.state != PartState::Ready);
        message.extend(unready.map(|part| format!("\n  {}", text::progress(part))));
        return Failure::failed(message).hint(format!("`narun app info {name}` shows its parts and revisions"));
    };
    message += &format!(":\n  {}", one_line(&failure.reason));
    message.extend(lines.lines().map(|line| format!("\n{line}")));
    if let Some(again) = rollback.and_then(|rollback| rollback.failure) {
        message += &format!("\n  in the rollback: {}", one_line(&again.reason));
    }
    Failure::failed(message).hint(format!("`narun logs {} --tail 20` shows its output", failure.service))
}
