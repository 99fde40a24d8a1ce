//! Which parts may not start their current revision yet. Pure.
//!
//! A hold applies only until the first instance has started with that content, and only while the app's revision is
//! rolling out. It never keeps an instance from being restarted, and earlier revisions keep running.

use std::collections::{BTreeMap, BTreeSet};

use narun_core::ids::AppName;
use narun_core::ids::ServiceName;
use narun_core::reason::Reason;
use narun_crdt::app::Part;
use narun_crdt::roster::{InstanceReport, State};
use narun_spec::Restart;
use narun_spec::app::{Dependencies, needed_by, owner_name};

use super::{App, AppRev, Apps, stamp_of, undone};
use crate::ClusterState;
use crate::services::{Rev, Service};
use crate::view::RevisionHealth;

impl Apps {
    /// Why a service may not start its current revision or run its `preDeploy`.
    pub(crate) fn hold(&self, name: &ServiceName) -> Option<&Reason> {
        self.holds.get(name)
    }

    /// Like [`Apps::hold`], for any revision of a service.
    pub(crate) fn hold_of(&self, service: Option<&Service>, rev: &Rev) -> Option<&Reason> {
        self.hold(&service.filter(|service| service.current.launch_hash == rev.launch_hash)?.name)
    }
}

impl ClusterState {
    pub(super) fn find_hold(&self, app: Option<&App>, service: &Service) -> Option<Reason> {
        // A removed part that never completed a rollout may still be waiting for its migration.
        let has_completed = |app: &App| {
            let stamp = stamp_of(&service.current);
            app.healthy().any(|rev| rev.revision.part(&service.name).is_some_and(|part| Some(part.stamp) == stamp))
        };
        if app.is_some_and(|app| app.current.revision.retiring.contains(&service.name) && has_completed(app)) {
            return None;
        }
        let part = app.and_then(|app| app.current.revision.part(&service.name));
        let hold = match app.zip(part.filter(|part| self.in_line(part).is_some())) {
            Some((app, _)) if app.current.is_completed => return None,
            Some((app, part)) => self.awaited_part(&app.current.revision.parts, part, service)?,
            // The app's revision has not arrived, this one has lost, or the part is retiring.
            None => Reason::AppPending,
        };
        let has_content = |one: &InstanceReport| {
            let started = service.history.iter().find(|rev| rev.launch_hash == one.launch_hash);
            started.is_some_and(|rev| rev.content_hash == service.current.content_hash)
        };
        (!self.started(service).any(has_content)).then_some(hold)
    }

    /// Whether a part has not run its current revision, and waits for another part or for its own `preDeploy`.
    pub(super) fn is_waiting_part(&self, name: &ServiceName) -> bool {
        self.services.get(name).is_some_and(|service| self.waits_to_start(service, self.apps.hold(name).is_some()))
    }

    /// Like [`Self::is_waiting_part`], for any service, and also before the holds of its new revision are stored.
    pub(crate) fn is_waiting(&self, service: &Service) -> bool {
        let hold = self.apps.part_of(&service.name).and_then(|of| self.find_hold(self.apps.get(&of.app), service));
        self.waits_to_start(service, hold.is_some())
    }

    fn waits_to_start(&self, service: &Service, is_held: bool) -> bool {
        let lacks_command = || !service.current.spec.pre_deploy.is_empty() && !self.is_pre_deployed(service);
        service.wants_instances()
            && (is_held || lacks_command())
            && self.outcomes(service).health(&service.current) != Some(RevisionHealth::Healthy)
    }

    /// What a part waits for among the others.
    fn awaited_part(&self, all: &[Part], part: &Part, service: &Service) -> Option<Reason> {
        let is_first = self.started(service).next().is_none();
        let waits_for_all = is_first || !service.current.spec.pre_deploy.is_empty();
        let is_awaited = |other: &&Part| match self.services.get(&other.service) {
            // Such a part prepares something for each revision of its dependents, as a migration does.
            Some(once) if once.current.spec.supervision.restart == Restart::Never => {
                !self.is_part_ready(other) || self.is_running(once)
            }
            Some(slow) if self.in_line(other).is_some() && self.waits_for(slow, &part.name) => false,
            _ => waits_for_all && !self.is_part_ready(other),
        };
        let owner = service.current.revision.app.as_ref().filter(|_| service.current.spec.shares_volumes());
        let owner = owner.and_then(|of| owner_name(&of.app));
        let unknown = all.iter().find(|other| Some(&other.service) == owner.as_ref() && self.in_line(other).is_none());
        if let Some(other) =
            unknown.or_else(|| all.iter().filter(|it| part.depends_on.contains(&it.name)).find(is_awaited))
        {
            return Some(Reason::PartNotReady { service: other.service.to_string() });
        }
        let runner = all.iter().find(|other| other.has_pre_deploy && other.name != part.name)?;
        let is_done = |runner_service: &Service| {
            self.is_pre_deployed(runner_service) && undone(runner_service, runner.stamp).is_none()
        };
        // A host program has no new code.
        if service.current.revision.images.is_empty() || self.in_line(runner).is_some_and(is_done) {
            return None;
        }
        let dependencies: Dependencies<'_> = all.iter().map(|part| (&part.name, &part.depends_on[..])).collect();
        let is_needed = needed_by(&dependencies, &runner.name).contains(&part.name);
        (!is_needed && !bug!(PartsSkipPreDeploy)).then(|| Reason::AppPreDeploy { service: runner.service.to_string() })
    }

    /// Whether a service is so slow to become healthy that it probably waits for this dependent.
    fn waits_for(&self, service: &Service, dependent: &ServiceName) -> bool {
        service.current.spec.container.may_need.iter().any(|name| name == dependent.as_str())
            && self.started(service).any(|one| one.is_slow && one.launch_hash == service.current.launch_hash)
    }

    /// Whether an instance of a service's current revision is ready, but has not finished.
    pub(super) fn is_running(&self, service: &Service) -> bool {
        let is_current = |one: &&InstanceReport| one.launch_hash == service.current.launch_hash;
        self.started(service).filter(is_current).any(|one| one.ready && one.state() != State::Finished)
    }

    /// The reported instances of a service that have been started.
    fn started<'a>(&'a self, service: &'a Service) -> impl Iterator<Item = &'a InstanceReport> {
        let reported = self.reports.reports(&service.name).flat_map(|(_, report)| &report.instances);
        reported.filter(|one| one.run.is_some())
    }

    /// Whether a rollout waits for a part that is to run on every node that fits, while none does.
    pub(crate) fn is_awaited_nowhere(&self, service: &Service) -> bool {
        let is_awaited = |app: &App| {
            let stamp = |rev: &AppRev| rev.revision.part(&service.name).map(|part| part.stamp);
            let is_changed = stamp(&app.current).is_some_and(|it| app.healthy().next().and_then(stamp) != Some(it));
            !app.current.is_completed && is_changed
        };
        self.assignments.get(&service.name).is_some_and(Vec::is_empty)
            && service.wants_instances()
            && self.apps.part_of(&service.name).and_then(|of| self.apps.get(&of.app)).is_some_and(is_awaited)
            && self.eligible(service).next().is_none()
    }

    /// Whether a part has the revision that the app lists, and all its desired instances are ready.
    pub(super) fn is_part_ready(&self, part: &Part) -> bool {
        self.in_line(part).is_some_and(|service| !service.wants_instances() || self.is_complete(service))
    }
}

/// Why each part of some apps may not start, if there is a reason.
pub(crate) struct AppHolds(BTreeMap<AppName, Vec<(ServiceName, Option<Reason>)>>);

impl ClusterState {
    /// The holds in the apps that these services are parts of.
    pub(crate) fn app_holds(&self, services: &BTreeSet<ServiceName>) -> AppHolds {
        let apps: BTreeSet<&AppName> = services.iter().filter_map(|name| Some(&self.apps.part_of(name)?.app)).collect();
        let holds = |app: &AppName| {
            let hold = |name| self.find_hold(self.apps.get(app), self.services.get(name)?);
            (app.clone(), self.apps.owned(app).map(|(name, _)| (name.clone(), hold(name))).collect())
        };
        AppHolds(apps.into_iter().map(holds).collect())
    }
}

impl Apps {
    /// Stores holds, and returns the parts whose hold has changed.
    pub(crate) fn set_holds(&mut self, AppHolds(apps): AppHolds) -> Vec<ServiceName> {
        self.dirty.extend(apps.keys().cloned());
        let mut changed = Vec::new();
        for (name, hold) in apps.into_values().flatten() {
            let before = match hold.clone() {
                Some(hold) => self.holds.insert(name.clone(), hold),
                None => self.holds.remove(&name),
            };
            changed.extend((before != hold).then_some(name));
        }
        changed
    }
}
