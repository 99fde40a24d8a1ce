//! An app's revisions, and the rollout progress of its parts. Pure.

use narun_client::wire::apps::{App, AppFailure, AppPart, AppRevision};
use narun_client::wire::states::{self, PartState};
use narun_crdt::app::{Failure, Part};
use narun_engine::apps::view::{AppOutcome, AppRevisionView, AppView};
use narun_engine::view::View;

use super::wait::{Progress, WaitState, progress};
use crate::explain::words::mode_word;

/// An app with its current parts, and one of its revisions.
pub(crate) fn app_of(view: &View, app: &AppView, revision: &AppRevisionView) -> App {
    let parts = app.current.revision.parts.iter().map(|part| part_of(view, app, part)).collect();
    App { app: app.name.to_string(), revision: revision_of(app, revision), parts, warnings: app.warnings.clone() }
}

pub(crate) fn revision_of(app: &AppView, view: &AppRevisionView) -> AppRevision {
    let revision = &view.revision;
    let (outcome, failure) = match &view.outcome {
        AppOutcome::RollingOut => (states::AppOutcome::RollingOut, None),
        AppOutcome::Healthy => (states::AppOutcome::Healthy, None),
        AppOutcome::Failed(failure) => (states::AppOutcome::Failed, Some(failure)),
        AppOutcome::RolledBack(failure) => (states::AppOutcome::RolledBack, Some(failure)),
        AppOutcome::Replaced => (states::AppOutcome::Replaced, None),
        AppOutcome::Superseded => (states::AppOutcome::Superseded, None),
    };
    let failure_of =
        |Failure { service, revision, reason }| AppFailure { service: service.to_string(), revision, reason };
    let changed = revision.parts.iter().filter(|part| part.stamp == revision.stamp);
    AppRevision {
        revision: view.id.number,
        id: view.id.to_string(),
        current: view.id == app.current.id,
        tag: revision.tag.clone(),
        commit: revision.commit.clone(),
        message: revision.message.clone(),
        by: revision.by.clone(),
        author: revision.author_name.clone(),
        at: revision.at.to_string(),
        cause: revision.cause.clone(),
        like: revision.like,
        outcome,
        failure: failure.cloned().map(failure_of),
        changed: changed.map(|part| (part.service.to_string(), part.revision)).collect(),
        services: revision.parts.iter().map(|part| (part.service.to_string(), part.revision)).collect(),
        notes: revision.notes.clone(),
    }
}

fn part_of(view: &View, app: &AppView, part: &Part) -> AppPart {
    let missing = AppPart {
        name: part.name.to_string(),
        service: part.service.to_string(),
        mode: None,
        revision: None,
        tag: None,
        depends_on: part.depends_on.iter().map(ToString::to_string).collect(),
        pre_deploy: part.has_pre_deploy,
        state: PartState::Missing,
        desired: 0,
        ready: 0,
        reasons: Vec::new(),
    };
    let is_own = view.apps.owners.get(&part.service).is_some_and(|of| of.app == app.name);
    let Some(service) = view.service(part.service.as_str()).filter(|_| is_own) else {
        return AppPart { reasons: vec!["the service does not exist; `narun up` creates it".to_owned()], ..missing };
    };
    let current = &service.current;
    let Progress { verdict, desired, ready, reasons, .. } = progress(view, &part.service, current.number, None);
    let (state, reasons) = match (app.holds.get(&part.service), verdict) {
        _ if current.owns_shared_volumes() => (PartState::Ready, Vec::new()),
        _ if current.stopped => (PartState::Stopped, reasons),
        (Some(hold), _) => (PartState::Waiting, vec![hold.to_string()]),
        (None, WaitState::Done) => (PartState::Ready, reasons),
        (None, WaitState::Waiting) => (PartState::RollingOut, reasons),
        (None, WaitState::Failed) => (PartState::Failed, reasons),
    };
    AppPart {
        mode: Some(mode_word(&current.spec.mode).into()),
        revision: Some(current.number),
        tag: Some(current.spec.tag.clone()),
        state,
        desired,
        ready,
        reasons,
        ..missing
    }
}
