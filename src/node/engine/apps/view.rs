//! The read model of apps. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use narun_core::ids::{AppName, ServiceName};
use narun_core::inspection::Collision;
use narun_core::reason::Reason;
use narun_crdt::app::{AppRevision, Failure, Part, PartOf};
use narun_crdt::document::RevisionId;

use super::rollout::RolloutState;
use super::{App, AppRev};
use crate::ClusterState;
use crate::readmodel::OUTLIVED_SHOWN;
use crate::view::{Problem, ProblemCode};

/// All apps.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct AppsView {
    /// The apps that are not deleted, by name.
    pub all: BTreeMap<AppName, Arc<AppView>>,
    /// What each service's last revision records about its app, even if the service is deleted.
    pub owners: Arc<BTreeMap<ServiceName, PartOf>>,
}

#[derive(Clone, PartialEq, Debug)]
pub struct AppView {
    pub name: AppName,
    pub current: AppRevisionView,
    /// All retained revisions, including the current one, newest first.
    pub history: Vec<AppRevisionView>,
    /// Why services of the app may not start their current revision yet.
    pub holds: BTreeMap<ServiceName, Reason>,
    /// What is unusual about the running parts.
    pub warnings: Vec<String>,
}

#[derive(Clone, PartialEq, Debug)]
pub struct AppRevisionView {
    pub id: RevisionId,
    pub revision: Arc<AppRevision>,
    pub outcome: AppOutcome,
}

/// How the rollout of an app's revision went.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AppOutcome {
    RollingOut,
    /// All changed parts became ready.
    Healthy,
    /// A part has failed, and the revision is not rolled back. It becomes healthy if the part recovers.
    Failed(Failure),
    RolledBack(Failure),
    /// The revision was replaced before its rollout ended.
    Replaced,
    /// The revision lost against a concurrent one.
    Superseded,
}

impl ClusterState {
    pub(crate) fn view_of_app(&self, name: &AppName) -> Option<AppView> {
        self.apps.get(name).map(|app| self.app_view(app))
    }

    fn app_view(&self, app: &App) -> AppView {
        let now = match self.verdict(app) {
            RolloutState::RollingOut | RolloutState::Ready(_) | RolloutState::Retiring | RolloutState::Undo(_) => {
                AppOutcome::RollingOut
            }
            RolloutState::Completed => AppOutcome::Healthy,
            RolloutState::Failed(failure) => AppOutcome::Failed(failure),
        };
        let view = |rev: &AppRev| {
            let outcome = match app.undone_for(rev) {
                _ if rev.id == app.current.id => now.clone(),
                Some(failure) => AppOutcome::RolledBack(failure.clone()),
                None if !app.line().any(|ours| ours.id == rev.id) => AppOutcome::Superseded,
                None if rev.is_completed || rev.revision.parts.is_empty() => AppOutcome::Healthy,
                None => app.failure_of(rev).cloned().map_or(AppOutcome::Replaced, AppOutcome::Failed),
            };
            AppRevisionView { id: rev.id, revision: rev.revision.clone(), outcome }
        };
        let hold = |(name, _): (&ServiceName, _)| Some((name.clone(), self.apps.hold(name)?.clone()));
        AppView {
            name: app.name.clone(),
            current: view(&app.current),
            history: app.history.iter().map(view).collect(),
            holds: self.apps.owned(&app.name).filter_map(hold).collect(),
            warnings: app.current.revision.parts.iter().filter_map(|part| self.port_warning(part)).collect(),
        }
    }

    /// Says so if a part with `awaitPort` listens on another port than its own.
    fn port_warning(&self, Part { service, .. }: &Part) -> Option<String> {
        self.services.get(service).filter(|it| it.current.spec.updates.awaits_port)?;
        let mut reported = self.reports.reports(service).flat_map(|(_, report)| &report.instances);
        reported.find_map(|one| match one.collision {
            Some(Collision::Port { port, is_only_port: true }) => Some(format!(
                "`{service}` listens on port {port} instead of `$PORT`, so routes and `connect` do not reach it"
            )),
            _ => None,
        })
    }

    pub(crate) fn app_problems(&self) -> Vec<Problem> {
        let mut problems = Vec::new();
        for (name, app) in &self.apps.view.all {
            let mut tell = |code, message, failure: &Failure| {
                let hint = format!("see `narun logs {}`; fix the error and run `narun up` again", failure.service);
                problems.push(Problem { subject: name.to_string(), code, message, hint });
            };
            let AppRevision { number, parent, like, undoes, at, .. } = &*app.current.revision;
            if let AppOutcome::Failed(failure) = &app.current.outcome {
                tell(ProblemCode::AppFailed, format!("revision {number} has failed: {}", failure.reason), failure);
            }
            if let (Some(failure), Some(parent), Some(like)) = (undoes, parent, like)
                && self.now.wall.since(*at) < OUTLIVED_SHOWN
            {
                let (undone, reason) = (parent.number, &failure.reason);
                let rollback = match app.current.outcome {
                    AppOutcome::Failed(_) => "could not be rolled back",
                    _ => "was rolled back",
                };
                let text = format!("revision {undone} failed and {rollback} to revision {like}: {reason}");
                tell(ProblemCode::AppRolledBack, text, failure);
            }
        }
        problems
    }
}
