//! Waits for the rollout of an app's revision, and shows the progress of its parts. Wiring.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::FutureExt;
use serde_json::json;
use tokio::time::Instant;

use narun_client::wire::apps::{App, AppPart, AppRevised, AppRevision, AppWait, PartRevised};
use narun_client::wire::states::{AppOutcome, NodeStatus, PartChange, PartState};
use narun_client::wire::{Instance, WaitFor};
use narun_client::{Client, ClientError};
use narun_core::feature::Feature;

use super::report::{self, Migrations};
use super::{advice, text};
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

/// How long a part may be busy before the command says what it is waiting for.
const QUIET_FOR: Duration = Duration::from_secs(10);

/// What a shell reports for a command that SIGINT has ended.
const EXIT_INTERRUPTED: u8 = 130;

/// Sends the request that a dry run has `checked`, waits for its revision, and prints the result. `send` gets the
/// number that makes a repetition safe. `done` says what happens to the app.
pub(super) async fn revise(
    connection: &Connection,
    client: &Client,
    output: &mut Output,
    (checked, done): (AppRevised, &str),
    send: impl AsyncFn(&Client, u64) -> Result<AppRevised, ClientError>,
) -> Result<(), Failure> {
    let before = client.app(&checked.app).await.map(|app| app.parts).unwrap_or_default();
    let migrations = Migrations::before(client, &checked).await;
    let patient = connection.patient(client);
    let revised = match Feature::SafeDeploys.is_in(&client.version().await?.version) {
        true => match patient.repeating(&send).await? {
            (revised, true) => AppRevised { parts: checked.parts, secrets: checked.secrets, ..revised },
            (revised, false) => revised,
        },
        // An older node ignores the number.
        false => send(&patient, 0).await?,
    };
    if !revised.secrets.is_empty() {
        note(format!("deploying new values of the secrets {}", text::quoted(&revised.secrets)));
    }
    let within = connection.timeout().unwrap_or(WAIT_DEFAULT);
    let rollout = Rollout { client, revised: &revised, before, within, deadline: Instant::now() + within };
    let app = rollout.follow(migrations).await?;
    if app.revision.outcome != AppOutcome::Healthy {
        return Err(rollout.failure(&app).await);
    }
    app.warnings.iter().for_each(|warning| note(format!("warning: {}", one_line(warning))));
    let AppRevised { app: name, revision, changed, parts, secrets, .. } = &revised;
    let (tag, urls) = (&app.revision.tag, report::urls(client, &revised).await);
    let part = |part: &PartRevised| json!({ "service": part.service, "change": part.change });
    let parts: Vec<_> = parts.iter().map(part).collect();
    let value = json!({
        "app": name, "revision": revision, "tag": tag, "changed": changed, "dry_run": false, "parts": parts, "secrets": secrets,
        "urls": urls, "ports": super::ports::show(client, &revised).await,
    });
    urls.iter().for_each(|url| note(one_line(url)));
    let done = if *changed { done } else { "is unchanged" };
    output.answer(&value, || format!("app `{name}` {done}: revision {revision}, tag `{tag}`\n"))
}

struct Rollout<'a> {
    client: &'a Client,
    revised: &'a AppRevised,
    /// The parts as they were before the request.
    before: Vec<AppPart>,
    within: Duration,
    deadline: Instant,
}

impl Rollout<'_> {
    /// Shows the progress until the revision has an outcome, or the time is up.
    async fn follow(&self, mut migrations: Migrations) -> Result<App, Failure> {
        let Self { client, revised, .. } = self;
        let (started, wanted) = (Instant::now(), AppWait { id: revised.id.clone(), timeout_ms: SHOW_EVERY_MS });
        let has = |service: &str, change| revised.parts.iter().any(|it| it.service == service && it.change == change);
        // Each line is shown once, because a crashing instance alternates between two.
        let mut shown = BTreeSet::new();
        let mut interrupt = std::pin::pin!(tokio::signal::ctrl_c().fuse());
        loop {
            let app = tokio::select! {
                app = client.wait_for_app(&revised.app, &wanted) => app?,
                Ok(()) = &mut interrupt => {
                    note(format!("the rollout continues; `narun app info {}` shows its progress", revised.app));
                    return Err(Failure::Ended(EXIT_INTERRUPTED));
                }
            };
            for part in app.parts.iter().filter(|_| app.revision.current) {
                let is_shown = match part.state {
                    PartState::Ready | PartState::Stopped => !has(&part.service, PartChange::Unchanged),
                    _ => started.elapsed() >= QUIET_FOR,
                };
                if part.state == PartState::Ready {
                    migrations.show(client, &part.service).await;
                }
                if is_shown && shown.insert(text::progress(part)) {
                    note(text::progress(part));
                }
            }
            if app.revision.outcome == AppOutcome::Healthy {
                let removed = revised.parts.iter().filter(|part| part.change == PartChange::Removed);
                removed.for_each(|part| note(format!("{}: removed", part.service)));
            }
            if app.revision.outcome != AppOutcome::RollingOut || Instant::now() >= self.deadline {
                return Ok(app);
            }
        }
    }

    /// Waits for the rollback that has followed a failed revision, and says whether it has succeeded. `None` if that
    /// cannot be found out.
    async fn rollback(&self, failed: &App) -> Option<(App, bool)> {
        let history = self.client.app_history(&failed.app).await.ok()?;
        let rollback = history.iter().rfind(|it| it.revision > failed.revision.revision && it.like.is_some())?;
        let wanted = AppWait { id: Some(rollback.id.clone()), timeout_ms: SHOW_EVERY_MS };
        if rollback.outcome == AppOutcome::RollingOut {
            note(format!("revision {} failed; waiting for the rollback", failed.revision.revision));
        }
        loop {
            let app = self.client.wait_for_app(&failed.app, &wanted).await.ok()?;
            let is_back = app.revision.outcome == AppOutcome::Healthy || self.is_as_before(&app).await;
            if is_back || app.revision.outcome != AppOutcome::RollingOut || Instant::now() >= self.deadline {
                return Some((app, is_back));
            }
        }
    }

    /// Whether only parts are missing that had failed before the request, or that have waited for a node since then.
    async fn is_as_before(&self, app: &App) -> bool {
        let is_settled = |part: &AppPart| matches!(part.state, PartState::Ready | PartState::Stopped);
        let is_unfinished = |it: &Instance| it.node_status == NodeStatus::Alive && !(it.ready && it.current);
        for part in app.parts.iter().filter(|part| !is_settled(part)) {
            let is_as_before = match self.before.iter().find(|it| it.service == part.service && !is_settled(it)) {
                Some(before) if before.state == PartState::Failed => true,
                Some(_) => {
                    let service = self.client.service(&part.service).await;
                    !service.is_ok_and(|service| service.instances.iter().any(is_unfinished))
                }
                None => false,
            };
            if !is_as_before {
                return false;
            }
        }
        !app.parts.iter().all(is_settled)
    }

    /// Why a revision is not healthy, and what serves instead.
    async fn failure(&self, app: &App) -> Failure {
        let (name, revision) = (&app.app, &app.revision);
        // The lines are read before a rollback replaces the instance. The cause is known even if they are not.
        let (mut lines, mut node) = (String::new(), None);
        if let Some(failure) = &revision.failure {
            let wanted = WaitFor { revision: failure.revision, id: None, timeout_ms: 0 };
            let waited = self.client.wait(&failure.service, &wanted).await;
            lines = match waited.ok().and_then(|waited| waited.failure) {
                Some(failure) => {
                    node = Some(failure.node.clone());
                    last_lines(&failure)
                }
                // The rollback has deleted a new part.
                None if self.before.iter().all(|part| part.service != failure.service) => {
                    report::last_lines(self.client, &failure.service).await
                }
                None => String::new(),
            };
        }
        let rollback = match revision.outcome {
            AppOutcome::RolledBack => tokio::select! {
                rollback = self.rollback(app) => rollback,
                Ok(()) = tokio::signal::ctrl_c() => None,
            },
            _ => None,
        };
        let what = self.outcome_text(revision, rollback.as_ref());
        let rollback = rollback.map(|(app, _)| app);
        let mut message = format!("revision {} of the app `{name}` {what}", revision.revision);
        let Some(failure) = &revision.failure else {
            let unready = app.parts.iter().filter(|part| revision.current && part.state != PartState::Ready);
            message.extend(unready.map(|part| format!("\n  {}", text::progress(part))));
            return Failure::failed(message).hint(format!("`narun app info {name}` shows its parts and revisions"));
        };
        message += &format!(":\n  {}", one_line(&failure.reason));
        message.extend(lines.lines().map(|line| format!("\n{line}")));
        if let Some(rollback) = rollback.as_ref().map(|app| &app.revision) {
            message.extend(rollback.failure.iter().map(|it| format!("\n  in the rollback: {}", one_line(&it.reason))));
            message.extend(rollback.notes.iter().map(|text| format!("\n  {}", one_line(text))));
        }
        let serving = report::serving(self.client, self.revised, rollback.as_ref().unwrap_or(app)).await;
        if !serving.is_empty() {
            message += &format!("\nserving now:\n  {}", serving.join("\n  "));
        }
        let spec = report::specs(self.revised).find(|spec| spec.name.as_str() == failure.service);
        let advice =
            spec.and_then(|spec| advice::for_failure(&spec, node.as_deref(), &format!("{}\n{lines}", failure.reason)));
        let hint = advice.unwrap_or_else(|| format!("`narun logs {} --tail 20` shows its output", failure.service));
        Failure::failed(message).hint(hint)
    }

    fn outcome_text(&self, revision: &AppRevision, rollback: Option<&(App, bool)>) -> String {
        match (&revision.outcome, rollback) {
            (AppOutcome::Failed, _) if revision.like.is_some() => {
                "failed and stays, because it is itself a rollback; its rollout continues if the part recovers"
                    .to_owned()
            }
            (AppOutcome::Failed, _) if self.before.is_empty() => "failed".to_owned(),
            (AppOutcome::Failed, _) => {
                "failed and stays, because a part was stopped or deleted, has `rollback: never`, or has nothing to \
                 return to"
                    .to_owned()
            }
            (AppOutcome::RolledBack, Some((app, _))) if app.revision.outcome == AppOutcome::Failed => {
                "failed, and so did its rollback".to_owned()
            }
            (AppOutcome::RolledBack, Some((app, true))) => {
                format!("failed and was rolled back to revision {}", app.revision.like.unwrap_or_default())
            }
            (AppOutcome::RolledBack, _) => "failed, and its rollback has not finished".to_owned(),
            (AppOutcome::Replaced, _) => "was replaced by a later revision before it was ready".to_owned(),
            (AppOutcome::Superseded, _) => "lost to a concurrent revision".to_owned(),
            _ => format!("is not ready after {}; its rollout continues", words::span(self.within)),
        }
    }
}
