//! Apps: services and schedules that are deployed and rolled back together. Pure.
//!
//! - `up` and `rollback` validate a request as a whole and produce a plan, which `plan` writes in one turn.
//! - `holds` keeps a part from starting before the app's `preDeploy` has succeeded and its dependencies are ready.
//! - `rollout` follows the current revision. One node records its success, or rolls it back, and repairs the parts
//!   after concurrent revisions.
//! - `undo` finds what a failed revision returns to.
//! - `retiring` keeps the parts and routes that a revision removes until it is healthy.
//! - `secrets` pins the values that a revision brings, and makes them current once it is healthy.
//! - `volumes` keeps the data of the parts that leave an app, and `shared` places its shared volumes.
//! - `scope` gives a token the parts of the apps in its scope, and `view` is the read model.

mod holds;
#[cfg(test)]
mod placement_tests;
mod plan;
mod retiring;
mod rollback;
mod rollout;
#[cfg(test)]
mod safety_tests;
mod scope;
mod secrets;
mod shared;
mod storage;
#[cfg(test)]
mod storage_tests;
#[cfg(test)]
mod tests;
mod undo;
mod up;
#[cfg(test)]
mod update_tests;
pub mod view;
#[cfg(test)]
mod volume_tests;
pub(crate) mod volumes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use narun_core::ids::{AppName, ServiceName};
use narun_core::reason::Reason;
use narun_core::refusal::Refusal;
use narun_crdt::app::{AppRevision, Failure, Part, PartOf, Stamp};
use narun_crdt::document::{Content, RevisionId};

use crate::services::{Rev, Service};
use crate::{ClusterState, Dirty};
pub use plan::{AppRevised, PartChange, PartRevised};
pub use rollback::AppRollback;
pub(crate) use rollout::Rollouts;
pub use secrets::Sent;
pub use up::{NewPart, Up};
use view::{AppView, AppsView};

/// All apps, and what is derived from them.
#[derive(Debug, Default)]
pub(crate) struct Apps {
    /// Including deleted apps, until their tombstones are purged.
    all: BTreeMap<AppName, App>,
    /// Why parts may not start their current revision yet.
    holds: BTreeMap<ServiceName, Reason>,
    /// The apps whose documents or parts have changed since they were last settled.
    dirty: BTreeSet<AppName>,
    pub(crate) view: Arc<AppsView>,
}

impl Apps {
    /// Returns the apps that have changed since the last call.
    pub(crate) fn take_dirty(&mut self) -> BTreeSet<AppName> {
        std::mem::take(&mut self.dirty)
    }

    /// Replaces the view of an app. Returns whether it has changed.
    pub(crate) fn set_view(&mut self, name: AppName, view: Option<AppView>) -> bool {
        let is_changed = self.view.all.get(&name).map(Arc::as_ref) != view.as_ref();
        match view.filter(|_| is_changed) {
            Some(view) => drop(Arc::make_mut(&mut self.view).all.insert(name, Arc::new(view))),
            None if is_changed => drop(Arc::make_mut(&mut self.view).all.remove(&name)),
            None => {}
        }
        is_changed
    }

    /// Whether the rollback of a part at this time needs no problem of its own: the app reports it as its rollback, or
    /// has been deployed again since.
    pub(crate) fn has_answered(&self, app: &AppName, service: &ServiceName, at: narun_core::time::Wall) -> bool {
        let current = self.get(app).map(|app| &app.current.revision);
        current.is_some_and(|it| it.at > at || it.undoes.as_ref().is_some_and(|failure| failure.service == *service))
    }

    /// An app that is not deleted.
    fn get(&self, name: &AppName) -> Option<&App> {
        self.all.get(name).filter(|app| !app.is_deleted)
    }

    /// What the last revision of a service records about its app, even if the service is deleted.
    pub(crate) fn part_of(&self, service: &ServiceName) -> Option<&PartOf> {
        self.view.owners.get(service)
    }

    /// The services whose last revisions name this app, including deleted ones.
    pub(crate) fn owned<'a>(&'a self, app: &'a AppName) -> impl Iterator<Item = (&'a ServiceName, Stamp)> {
        let alike = self
            .view
            .owners
            .range(app.to_service_name()..)
            .take_while(|(name, _)| name.as_str().starts_with(app.as_str()));
        alike.filter(move |(_, of)| of.app == *app).map(|(name, of)| (name, of.stamp))
    }
}

#[derive(Debug)]
struct App {
    name: AppName,
    current: AppRev,
    /// All retained revisions that could be read, newest first.
    history: Vec<AppRev>,
    is_deleted: bool,
}

#[derive(Clone, Debug)]
struct AppRev {
    id: RevisionId,
    revision: Arc<AppRevision>,
    /// Whether all the parts that it changed have been ready.
    is_completed: bool,
}

impl App {
    fn read(name: &AppName, content: &Content) -> Option<Self> {
        let read = |(id, body): (&RevisionId, &Vec<u8>)| {
            let revision = Arc::new(minicbor::decode(body).ok()?);
            Some(AppRev { id: *id, revision, is_completed: content.completed.contains(id) })
        };
        let history: Vec<AppRev> = content.revisions.iter().rev().filter_map(read).collect();
        let current = history.iter().find(|rev| Some(rev.id) == content.current)?.clone();
        Some(Self { name: name.clone(), current, history, is_deleted: content.deleted_at.is_some() })
    }

    /// The current revision and its retained ancestors, newest first.
    fn line(&self) -> impl Iterator<Item = &AppRev> {
        let parent = |rev: &&AppRev| {
            let parent = rev.revision.parent.filter(|parent| parent.number < rev.id.number)?;
            self.history.iter().find(|older| older.id == parent)
        };
        std::iter::successors(Some(&self.current), parent)
    }

    /// The healthy revisions before the current one and since the last deletion, newest first.
    fn healthy(&self) -> impl Iterator<Item = &AppRev> {
        let earlier = self.line().skip(1).take_while(|rev| !rev.revision.parts.is_empty());
        earlier.filter(|rev| rev.is_completed && self.undone_for(rev).is_none())
    }

    /// The failure for which a revision was rolled back.
    fn undone_for(&self, rev: &AppRev) -> Option<&Failure> {
        self.line().find(|later| later.revision.parent == Some(rev.id))?.revision.undoes.as_ref()
    }

    /// How a revision had failed when the next one replaced it.
    fn failure_of(&self, rev: &AppRev) -> Option<&Failure> {
        self.line().find(|later| later.revision.parent == Some(rev.id))?.revision.follows_failure.as_ref()
    }

    /// Whether this node has the revision with a stamp, or one that lists it.
    fn knows(&self, stamp: Stamp) -> bool {
        let has = |revision: &AppRevision| revision.stamp == stamp || revision.parts.iter().any(|it| it.stamp == stamp);
        self.history.iter().any(|rev| has(&rev.revision))
    }
}

fn stamp_of(rev: &Rev) -> Option<Stamp> {
    rev.revision.app.as_ref().map(|of| of.stamp)
}

/// The failure for which a part has rolled itself back since it got this stamp.
fn undone(service: &Service, stamp: Stamp) -> Option<Failure> {
    let stamped = || service.history.iter().filter(|rev| stamp_of(rev) == Some(stamp));
    stamped().find_map(|rev| {
        let reason = rev.revision.reason.clone()?;
        let failed = stamped().find(|parent| Some(parent.id) == rev.revision.parent)?;
        Some(Failure { service: service.name.clone(), revision: failed.id.number, reason })
    })
}

impl Apps {
    /// Reads an app's document.
    pub(crate) fn update(&mut self, name: &AppName, document: Option<&Content>, dirty: &mut Dirty) {
        match document.and_then(|content| App::read(name, content)) {
            Some(app) => self.all.insert(name.clone(), app),
            None => self.all.remove(name),
        };
        dirty.services.extend(self.owned(name).map(|(service, _)| service.clone()));
        self.dirty.insert(name.clone());
    }

    /// Records which app a service belongs to, after its document has changed.
    pub(crate) fn set_owner(&mut self, name: &ServiceName, owner: Option<PartOf>, dirty: &mut Dirty) {
        if self.part_of(name) == owner.as_ref() {
            return;
        }
        let owners = Arc::make_mut(&mut Arc::make_mut(&mut self.view).owners);
        let before = match owner {
            Some(owner) => owners.insert(name.clone(), owner),
            None => owners.remove(name),
        };
        self.holds.remove(name);
        dirty.problems = true;
        if let Some(before) = before {
            dirty.services.extend(self.owned(&before.app).map(|(service, _)| service.clone()));
            self.dirty.insert(before.app);
        }
    }
}

impl ClusterState {
    /// The app that a service's document names, even if the service was deleted.
    pub(crate) fn app_of(&self, name: &ServiceName) -> Option<PartOf> {
        match self.services.get(name) {
            Some(service) => service.current.revision.app.clone(),
            None => self.last_of_deleted(name).and_then(|last| last.app),
        }
    }

    /// What the next revision of a service records about its app. A deleted part that is restored rejoins its app only
    /// if the app still lists it.
    pub(crate) fn next_part_of(&self, name: &ServiceName) -> Option<PartOf> {
        let of = self.apps.part_of(name)?;
        if self.services.get(name).is_some() {
            return Some(of.clone());
        }
        let part = self.apps.get(&of.app)?.current.revision.part(name)?;
        Some(PartOf { app: of.app.clone(), stamp: part.stamp })
    }

    /// Refuses to give a part other content than its app's revision has.
    pub(crate) fn check_standalone(&self, name: &ServiceName) -> Result<(), Refusal> {
        let Some(PartOf { app, .. }) = self.next_part_of(name) else { return Ok(()) };
        Err(Refusal::conflict(format!("`{name}` is a part of the app `{app}`"))
            .hint(format!("change it with `narun up`, or roll it back with `narun app rollback {app}`")))
    }

    /// The service of a part, if its current revision has the stamp that the app's revision lists.
    fn in_line(&self, part: &Part) -> Option<&Service> {
        self.services.get(&part.service).filter(|service| stamp_of(&service.current) == Some(part.stamp))
    }

    /// The services of an app that are not deleted.
    pub(crate) fn live_parts(&self, app: &AppName) -> Vec<ServiceName> {
        let live = self.apps.owned(app).filter(|(name, _)| self.services.get(name).is_some());
        live.map(|(name, _)| name.clone()).collect()
    }
}
