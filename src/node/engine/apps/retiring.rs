//! Keeps the parts and routes that a revision removes until that revision is healthy. Pure.
//!
//! A *retiring* part has left the app's file, but still runs. Its claims on routes are the earlier ones, so it keeps
//! its requests. Once the revision is healthy its claims yield, and it is deleted when the proxies have followed. A
//! proxy could otherwise send a request to a node that has forgotten the service.

use narun_core::feature::Feature;
use narun_core::ids::ServiceName;
use narun_spec::traffic::Route;
use narun_spec::{RunMode, ServiceSpec};

use super::plan::{PartChange, Plan};
use super::{App, Apps};
use crate::ClusterState;
use crate::services::{Rev, Service};

impl Apps {
    /// The app from which a service is retiring.
    fn retiring_from(&self, name: &ServiceName) -> Option<&App> {
        self.get(&self.part_of(name)?.app).filter(|app| app.current.revision.retiring.contains(name))
    }

    /// Whether a service is retiring, and its successors are healthy.
    pub(crate) fn has_retired(&self, name: &ServiceName) -> bool {
        self.retiring_from(name).is_some_and(|app| app.current.is_completed)
    }
}

impl ClusterState {
    /// The services of an app that its current revision has yet to delete.
    pub(super) fn retiring<'a>(&'a self, app: &'a App) -> impl Iterator<Item = &'a Service> {
        let is_own = |name: &&ServiceName| self.apps.part_of(name).is_some_and(|of| of.app == app.name);
        app.current.revision.retiring.iter().filter(is_own).filter_map(|name| self.services.get(name))
    }

    /// Why a removed part cannot run until the parts of a plan are healthy, if so.
    pub(super) fn why_removed_at_once(&self, plan: &Plan, service: &Service) -> Option<String> {
        let spec = &service.current.spec;
        let mut revised = plan.parts.iter().filter(|planned| planned.draft.is_some()).map(|planned| &planned.spec);
        if let Some(other) = revised.find(|other| other.shares_fixed_port(spec)) {
            return Some(format!("`{}` needs its port", other.name));
        }
        // A new part of the same kind may be the same program under another name.
        let is_like = |new: &ServiceSpec| (new.mode == RunMode::Service) == (spec.mode == RunMode::Service);
        plan.parts.iter().find(|planned| planned.change == PartChange::New && is_like(&planned.spec))?;
        match spec.mode {
            RunMode::Service => spec.exclusive_use().map(str::to_owned).or_else(|| self.observed_collision(service)),
            _ => Some("a new schedule may repeat its runs".to_owned()),
        }
    }

    /// The removed parts of a user's plan that stay until it is healthy.
    pub(super) fn retiring_in(&self, plan: &Plan) -> Vec<ServiceName> {
        let volumes = self.volumes_in(plan);
        let stays = |name: &&ServiceName| {
            let service = self.services.get(name).filter(|service| !service.current.revision.stopped);
            // Shared volumes change as a whole.
            let service = service.filter(|it| !it.current.spec.shares_volumes() || self.keeps_owner(plan));
            service.is_some_and(|it| !volumes.hands_over(name) && self.why_removed_at_once(plan, it).is_none())
        };
        let is_known = self.all_know("retiring parts", Feature::SafeDeploys).is_ok();
        plan.removed.iter().filter(|_| is_known).filter(stays).cloned().collect()
    }

    /// Whether a plan leaves the owner of the app's shared volumes as it is.
    fn keeps_owner(&self, plan: &Plan) -> bool {
        let owner = narun_spec::app::owner_name(&plan.app);
        plan.parts.iter().any(|planned| Some(&planned.spec.name) == owner.as_ref() && planned.draft.is_none())
    }

    /// The last healthy revision of a part, while a later one is not healthy. Its routes stay in force.
    pub(crate) fn revision_in_force(&self, name: &ServiceName) -> Option<Rev> {
        self.services
            .get(name)
            .filter(|service| service.wants_instances())
            .and_then(|_| self.last_healthy_of_part(name))
    }

    /// The same for any part, also a schedule.
    pub(crate) fn last_healthy_of_part(&self, name: &ServiceName) -> Option<Rev> {
        let of = self.apps.part_of(name)?;
        let app = self.apps.get(&of.app)?;
        let healthy = Some(&app.current).filter(|current| current.is_completed).or_else(|| app.healthy().next())?;
        self.revision_for(healthy.revision.part(name).filter(|part| part.stamp != of.stamp)?)
    }

    /// Whether a part's route is held by another part of its app, which is about to give it up.
    pub(crate) fn awaits_route(&self, name: &ServiceName, holder: &ServiceName, route: &Route) -> bool {
        let app = |name| self.apps.part_of(name).map(|of| &of.app);
        let declares = |it: &Service| it.current.spec.traffic.routes.iter().any(|own| own.is_at(route));
        let gives_up = |name| self.apps.retiring_from(name).is_some() || !self.services.get(name).is_some_and(declares);
        app(name).is_some() && app(name) == app(holder) && (gives_up(holder) || gives_up(name))
    }
}
