//! Returns all parts of an app to an earlier revision. Pure.
//!
//! A rollback to a completed revision does not run that revision's migration again, which may fail on a later schema. A
//! dependency with `restart: never` keeps a later revision that has succeeded, and otherwise returns stopped. It holds
//! no other part.

use std::collections::{BTreeMap, BTreeSet};

use narun_core::ids::{AppName, SecretName, ServiceName};
use narun_core::refusal::Refusal;
use narun_crdt::app::{Part, Stamp};
use narun_crdt::revision::Revision;
use narun_crdt::secret::SecretPins;
use narun_spec::{Restart, RunMode, ServiceSpec};

use super::plan::{PartChange, Plan, Planned};
use super::{App, AppRev, stamp_of, undone};
use crate::ClusterState;
use crate::services::draft::{Draft, reloads, unused_generation};
use crate::services::leftovers::KEPT_FOR;
use crate::services::rollbacks::ROLLBACK;
use crate::services::undelete::DELETE;
use crate::services::{Rev, Service};
use crate::volumes::renames::keys;

/// A request to roll an app back, or to restore it after its deletion.
#[derive(Clone, Debug)]
pub struct AppRollback {
    pub app: AppName,
    /// Defaults to the newest earlier revision that was healthy and differs, or to the last one of a deleted app.
    pub revision: Option<u32>,
    /// The services that may be deleted.
    pub remove: BTreeSet<ServiceName>,
    /// Also restore the values that the app's secrets had in that revision.
    pub with_secrets: bool,
    /// As in [`Up`](super::Up).
    pub stamp: Option<Stamp>,
    /// Check everything and store nothing.
    pub dry_run: bool,
}

/// How an app returns to an earlier revision.
#[derive(Clone, Copy)]
pub(super) struct Return<'a> {
    /// Whether it undoes a failed revision.
    pub(super) is_automatic: bool,
    /// Selects the secrets that get their earlier values.
    pub(super) restores: &'a dyn Fn(&SecretName) -> bool,
}

impl ClusterState {
    pub(crate) fn plan_app_rollback(&self, request: &AppRollback) -> Result<Plan, Refusal> {
        let name = &request.app;
        let missing = |text: String| Refusal::not_found(text);
        let app = self.apps.all.get(name);
        let app = app.ok_or_else(|| missing(format!("there is no app `{name}`")).hint("see `narun app list`"))?;
        let missing = |text: String| missing(text).hint(format!("`narun app info {name}` lists the revisions"));
        // Both sides of a partition may have used the same number.
        let mut targets = app.line().chain(&app.history).filter(|rev| !rev.revision.parts.is_empty());
        let how = Return { is_automatic: false, restores: &|_| request.with_secrets };
        match request.revision {
            None if !app.is_deleted => {
                for rev in app.healthy() {
                    let Ok(plan) = self.plan_return(app, rev, Return { restores: &|_| false, ..how }) else { continue };
                    let plan = if request.with_secrets { self.plan_return(app, rev, how)? } else { plan };
                    if plan.changes_parts() {
                        return Ok(plan);
                    }
                    // Going further back would change the code, although the user wants to undo a value.
                    if let Some(note) = plan.parts.iter().find_map(|planned| planned.notes.first()) {
                        let hint = "restore the earlier value with `--with-secrets`, or specify a revision";
                        return Err(Refusal::conflict(note.clone()).hint(hint));
                    }
                }
                Err(missing(format!("`{name}` has no earlier revision that was healthy, differs and can be restored")))
            }
            number => {
                let target = targets.find(|rev| number.is_none_or(|number| rev.id.number == number));
                self.plan_return(app, target.ok_or_else(|| missing(format!("`{name}` has no such revision")))?, how)
            }
        }
    }

    /// The plan that gives an app the parts of an earlier revision.
    pub(super) fn plan_return(&self, app: &App, target: &AppRev, how: Return<'_>) -> Result<Plan, Refusal> {
        let all = &target.revision.parts;
        let mut plan = Plan::new(&app.name, &target.revision.tag, ROLLBACK);
        let mut versions: Vec<(&SecretName, &u32)> = all.iter().flat_map(|part| &part.secrets).collect();
        versions.sort_unstable();
        for (name, version) in BTreeMap::from_iter(versions) {
            if (how.restores)(name) && self.secrets.all().get(name).is_some_and(|it| it.version != *version) {
                let (pin, value) = self.restaged(name, *version)?;
                plan.restaged.extend(value.map(|value| (pin.holder(name), value)));
                plan.secrets.insert(name.clone(), pin);
            }
        }
        let parts = all.iter().map(|part| {
            let is_awaited = all.iter().any(|other| other.depends_on.contains(&part.name));
            let kept = self.keep_migration(app, part).filter(|_| is_awaited && target.is_completed);
            let kept = kept.or_else(|| self.keep_upgrade(app, part).filter(|_| how.is_automatic));
            let mut planned = kept.map_or_else(|| self.plan_part_return(app, part, how, &plan.secrets), Ok)?;
            let is_migration = is_awaited && planned.spec.supervision.restart == Restart::Never;
            // In a completed revision it has already run. A later one may have changed the schema before it failed.
            if let Some(draft) = planned.draft.as_mut().filter(|_| is_migration) {
                draft.stopped = target.is_completed;
            }
            Ok(planned)
        });
        let mut parts: Vec<Planned> = parts.collect::<Result<_, Refusal>>()?;
        let added = app
            .current
            .revision
            .parts
            .iter()
            .filter(|it| how.is_automatic && target.revision.part(&it.service).is_none());
        parts.extend(added.filter_map(|part| self.keep_import(part)));
        let (commit, like) = (target.revision.commit.clone(), Some(target.id.number));
        let message = target.revision.message.clone();
        Ok(Plan { commit, message, like, removed: self.left_out(&app.name, &parts), parts, ..plan })
    }

    /// The plan for a part that runs once, if a later revision of it has succeeded. Its effect outlasts a rollback, and
    /// an earlier migration may fail on the later schema, which would hold its dependents forever.
    fn keep_migration(&self, app: &App, part: &Part) -> Option<Planned> {
        let later = app.current.revision.part(&part.service).filter(|later| later.stamp != part.stamp)?;
        let service = self.in_line(later).filter(|service| service.wants_instances())?;
        let runs_once = |rev: &Rev| rev.spec.supervision.restart == Restart::Never;
        let has_succeeded = self.is_part_ready(later) && !self.is_running(service);
        let is_kept = runs_once(&service.current) && has_succeeded && undone(service, later.stamp).is_none();
        let note = format!("`{}` has already run, which a rollback does not undo", part.service);
        (is_kept && self.revision_for(part).is_none_or(|earlier| runs_once(&earlier)))
            .then(|| kept(service, later, part, note))
    }

    /// The plan for a part whose image an automatic rollback must not downgrade.
    fn keep_upgrade(&self, app: &App, part: &Part) -> Option<Planned> {
        let later = app.current.revision.part(&part.service).filter(|later| later.stamp != part.stamp)?;
        let note =
            format!("`{}` keeps its new image and secrets, because it may have upgraded its volumes", part.service);
        let service = self.in_line(later)?;
        self.is_upgraded(later, &self.revision_for(part)?).then(|| kept(service, later, part, note))
    }

    /// The plan for an added part that an automatic rollback must not stop. Its next start would take half an import
    /// for a whole one.
    fn keep_import(&self, part: &Part) -> Option<Planned> {
        let service = self.in_line(part).filter(|it| self.is_initializing(it) && !it.current.spec.shares_volumes())?;
        let note = format!("`{}` stays, because it may be initializing its volumes", part.service);
        let alone = Part { depends_on: Default::default(), has_pre_deploy: false, ..part.clone() };
        service.current.spec.traffic.routes.is_empty().then(|| kept(service, part, &alone, note))
    }

    /// The pins with which a service returns to an earlier revision.
    fn pins_after(&self, earlier: &Rev, how: Return<'_>, restored: &SecretPins) -> SecretPins {
        let mut pins = earlier.revision.secrets.clone();
        if !how.is_automatic {
            let is_settled =
                |rev: &Rev| rev.revision.secrets.iter().all(|(name, pin)| !self.secrets.is_pending(name, pin));
            let differs_only_in_pins = |current: &Rev| {
                let alike = Revision { secrets: current.revision.secrets.clone(), ..earlier.revision.clone() };
                alike.content_hash(&earlier.spec, &earlier.files) == current.content_hash
            };
            // The values stay the current ones, so other pins would only restart the instances.
            match self.services.get(&earlier.spec.name).map(|service| &service.current) {
                Some(current) if is_settled(current) && differs_only_in_pins(current) => {
                    pins.clone_from(&current.revision.secrets);
                }
                _ => pins.retain(|name, pin| !self.secrets.is_pending(name, pin)),
            }
        }
        pins.extend(
            restored.iter().filter(|(name, _)| earlier.spec.uses_secret(name)).map(|(it, pin)| (it.clone(), *pin)),
        );
        pins
    }

    fn plan_part_return(
        &self,
        app: &App,
        part: &Part,
        how: Return<'_>,
        restored: &SecretPins,
    ) -> Result<Planned, Refusal> {
        let name = &part.service;
        self.check_owner(&app.name, name)?;
        let is_restored = part.secrets.keys().any(|name| restored.contains_key(name));
        let version = |(name, version): (&SecretName, &u32)| {
            (name.clone(), restored.get(name).map_or(*version, |pin| pin.version))
        };
        let planned = |spec, draft, change, replaces| Planned {
            part: Part { secrets: part.secrets.iter().map(version).collect(), ..part.clone() },
            spec,
            draft,
            files: Vec::new(),
            change,
            replaces,
            notes: self.changed_secrets(part, restored).collect(),
        };
        // Users roll back again after fixing the cause of a failure.
        let is_retried = |service: &Service| !how.is_automatic && self.has_pre_deploy_failed(service);
        let is_in_effect = |it: &&Service| undone(it, part.stamp).is_none() && !is_restored && !is_retried(it);
        if let Some(service) = self.in_line(part).filter(is_in_effect) {
            return Ok(planned((*service.current.spec).clone(), None, PartChange::Unchanged, false));
        }
        let earlier = self.revision_for(part).ok_or_else(|| {
            let text = format!("revision {} of `{name}` is no longer retained", part.revision);
            Refusal::not_found(text).hint("deploy that version again with `narun up`")
        })?;
        self.check_secrets(&earlier.spec)?;
        let secrets = self.pins_after(&earlier, how, restored);
        let content = Revision { secrets: secrets.clone(), ..earlier.revision.clone() }
            .content_hash(&earlier.spec, &earlier.files);
        let draft = Draft { like: Some(earlier.id), secrets, ..Draft::of_revision(&earlier, ROLLBACK) };
        let mut volumes = keys(&earlier.spec, earlier.revision.origin);
        let renamed = volumes.find_map(|(key, _)| self.renames.successor(&self.services, &key.at(0)));
        let Some(service) = self.services.get(name) else {
            // The target's own data if it still exists, and otherwise that of the last revision.
            let own = self.recent_removals(name).into_iter().find(|it| it.origin == earlier.revision.origin);
            let own = own.or_else(|| renamed.map(|_| earlier.revision.clone()));
            let origin = own.or_else(|| self.last_of_deleted(name)).map(|revision| revision.origin);
            let planned = planned((*earlier.spec).clone(), Some(Draft { origin, ..draft }), PartChange::New, false);
            return Ok(self.with_started_values(planned, &earlier));
        };
        if let Some(id) = renamed.filter(|_| service.current.revision.origin != earlier.revision.origin) {
            let text = format!("`{name}` is another part by now; the data of that revision is in `{id}`");
            return Err(Refusal::conflict(text).hint(format!("first remove `{name}` from the app with `narun up`")));
        }
        let (wanted, current) = (with_scaling(&earlier, service), &service.current);
        let spec = if how.is_automatic { self.placed_with_volumes(wanted.clone()) } else { wanted.clone() };
        // Instances that a failed restart has not replaced keep running.
        let mut reported = self.reports.reports(name).flat_map(|(_, report)| &report.instances);
        let outlives_restart = how.is_automatic
            && earlier.launch_hash != current.launch_hash
            && reported.any(|one| one.ready && one.launch_hash == earlier.launch_hash);
        let is_same = content == current.content_hash && !outlives_restart && !is_retried(service);
        let generation = match is_same {
            // A restart since then is no reason to replace instances.
            true => current.revision.generation,
            false if !how.is_automatic && self.was_tried_in_vain(service, |rev| rev.id == earlier.id) => {
                unused_generation(service)
            }
            false => draft.generation,
        };
        let draft = Draft { generation, stopped: current.revision.stopped, reloads: reloads(service), ..draft };
        let change = if is_same && spec == *current.spec { PartChange::Unchanged } else { PartChange::Changed };
        let mut planned = planned(spec, Some(draft), change, service.wants_instances() && !is_same);
        if planned.spec != wanted {
            planned.notes.push(format!("`{name}` keeps its nodes, because they have its volumes"));
        }
        if !is_same {
            return Ok(self.with_started_values(planned, &earlier));
        }
        // Instances that keep running also keep their values, which the next `up` need not roll out again.
        let running =
            app.line().find_map(|rev| rev.revision.part(name).filter(|it| Some(it.stamp) == stamp_of(current)));
        if let Some(running) = running {
            planned.part.secrets = running.secrets.clone();
        }
        Ok(planned)
    }

    /// Lists the values that new instances get instead of those that `earlier` had, unless an old instance may stay.
    fn with_started_values(&self, mut planned: Planned, earlier: &Rev) -> Planned {
        let Some(Draft { secrets, generation, .. }) = &planned.draft else { return planned };
        let revision = Revision { secrets: secrets.clone(), generation: *generation, ..earlier.revision.clone() };
        let launch_hash = revision.launch_hash(&earlier.spec, &earlier.files, &[]);
        let mut reported = self.reports.reports(&earlier.spec.name).flat_map(|(_, report)| &report.instances);
        if !reported.any(|one| one.launch_hash == launch_hash) {
            for (name, version) in &mut planned.part.secrets {
                *version = self.secrets.version(name, secrets).unwrap_or(*version);
            }
        }
        planned
    }

    /// A note for each secret that has a later value than the one that was rolled out to a part.
    fn changed_secrets(&self, part: &Part, restored: &SecretPins) -> impl Iterator<Item = String> {
        let has_changed = |name, version: &u32| self.secrets.all().get(name).is_some_and(|it| it.version != *version);
        let changed = part.secrets.iter().filter(move |(name, version)| has_changed(*name, version));
        let changed = changed.filter(|(name, _)| !restored.contains_key(name));
        changed.map(|(name, _)| format!("the secret `{name}` keeps its current value; that revision had another"))
    }

    /// The revisions with which its app has removed a deleted part within the last day, oldest first.
    pub(super) fn recent_removals(&self, name: &ServiceName) -> Vec<Revision> {
        let is_recent_removal = |it: &Revision| it.cause == DELETE && self.now.wall.since(it.at) < KEPT_FOR;
        self.restorable(name).into_iter().map(|rev| rev.revision).filter(is_recent_removal).collect()
    }

    /// The newest retained revision of a part's service that has the content which the part was given.
    pub(super) fn revision_for(&self, part: &Part) -> Option<Rev> {
        let live = self.services.get(&part.service).map(|service| service.kept().cloned().collect());
        let mut all: Vec<Rev> = live.unwrap_or_else(|| self.restorable(&part.service));
        all.retain(|rev| stamp_of(rev) == Some(part.stamp) && rev.revision.cause != DELETE);
        let content = all.iter().min_by_key(|rev| rev.id)?.content_hash;
        all.into_iter().filter(|rev| rev.content_hash == content).max_by_key(|rev| rev.id)
    }
}

/// The plan that leaves a part at the `later` entry, with the dependencies of the `earlier` one.
fn kept(service: &Service, later: &Part, earlier: &Part, note: String) -> Planned {
    Planned {
        part: Part { depends_on: earlier.depends_on.clone(), has_pre_deploy: earlier.has_pre_deploy, ..later.clone() },
        spec: (*service.current.spec).clone(),
        draft: None,
        files: Vec::new(),
        change: PartChange::Unchanged,
        replaces: false,
        notes: vec![note],
    }
}

/// The specification of an earlier revision, with any manual scaling done since.
fn with_scaling(earlier: &Rev, service: &Service) -> ServiceSpec {
    let mut spec = (*earlier.spec).clone();
    let is_scaled = service.history.iter().any(|rev| rev.id.number > earlier.id.number && rev.changes_placement());
    if is_scaled && spec.mode == RunMode::Service && !spec.singleton {
        spec = spec.with_placement(service.current.spec.placement.clone()).unwrap_or(spec);
    }
    spec
}
