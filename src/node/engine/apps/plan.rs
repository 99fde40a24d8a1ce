//! A validated change of an app, and how it is written. Pure.

use std::collections::BTreeSet;

use rand::RngExt;

use narun_core::ids::SecretName;
use narun_core::ids::{AppName, ServiceName};
use narun_core::refusal::Refusal;
use narun_crdt::app::{AppRevision, Failure, Part, PartOf, Stamp};
use narun_crdt::catalog::DocKey;
use narun_crdt::document::RevisionId;
use narun_crdt::secret::{Secret, SecretPins};
use narun_spec::ServiceSpec;

use crate::ClusterState;
use crate::apps::rollout::RolloutState;
use crate::apps::{AppRollback, Up};
use crate::editor::Editor;
use crate::effect::Response;
use crate::input::NewFile;
use crate::mutation::Edit;
use crate::out::Out;
use crate::requests::Answer;
use crate::services::draft::Draft;
use crate::services::undelete::DELETE;

/// The response to an `up` or a rollback.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AppRevised {
    /// The number of the current revision. For a dry run, the number that it would have.
    pub revision: u32,
    /// `None` for a dry run.
    pub id: Option<RevisionId>,
    /// False if the app was already as requested.
    pub changed: bool,
    pub parts: Vec<PartRevised>,
    /// The secrets that get a staged value.
    pub secrets: Vec<SecretName>,
}

/// What a request does to one part.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PartRevised {
    pub service: ServiceName,
    pub change: PartChange,
    /// Whether running instances are replaced. Those of a removed part are if it was renamed.
    pub replaces: bool,
    /// The specification that is stored. `None` for a removed part.
    pub spec: Option<ServiceSpec>,
    /// Inherited or overridden settings that the user might not expect.
    pub notes: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PartChange {
    New,
    Changed,
    Unchanged,
    Removed,
}

/// The next revision of an app.
pub(crate) struct Plan {
    pub(super) app: AppName,
    pub(super) tag: String,
    pub(super) commit: Option<String>,
    pub(super) message: Option<String>,
    pub(super) cause: &'static str,
    pub(super) like: Option<u32>,
    pub(super) undoes: Option<Failure>,
    pub(super) keep_data: bool,
    pub(crate) parts: Vec<Planned>,
    /// The services that are deleted.
    pub(crate) removed: Vec<ServiceName>,
    /// Those of them that stay until the revision is healthy.
    pub(super) retiring: Vec<ServiceName>,
    /// The staged values that the revision brings.
    pub(crate) secrets: SecretPins,
    /// Earlier values to stage again, with their holders.
    pub(super) restaged: Vec<(SecretName, Secret)>,
    /// What an automatic rollback does not undo.
    pub(super) notes: Vec<String>,
    /// The stamp that the client has chosen.
    pub(super) stamp: Option<Stamp>,
}

pub(crate) struct Planned {
    /// If there is a draft, its stamp and revision are set when that is written.
    pub(super) part: Part,
    pub(crate) spec: ServiceSpec,
    /// `None` if the service keeps its revision.
    pub(crate) draft: Option<Draft>,
    pub(crate) files: Vec<NewFile>,
    pub(super) change: PartChange,
    pub(super) replaces: bool,
    pub(super) notes: Vec<String>,
}

impl Plan {
    /// A plan that removes nothing and has no parts.
    pub(super) fn new(app: &AppName, tag: &str, cause: &'static str) -> Self {
        Self {
            app: app.clone(),
            tag: tag.to_owned(),
            commit: None,
            message: None,
            cause,
            like: None,
            undoes: None,
            keep_data: false,
            parts: Vec::new(),
            removed: Vec::new(),
            retiring: Vec::new(),
            secrets: SecretPins::new(),
            restaged: Vec::new(),
            notes: Vec::new(),
            stamp: None,
        }
    }

    /// Whether any service gets other content or settings.
    pub(super) fn changes_parts(&self) -> bool {
        !self.removed.is_empty() || self.revises_parts()
    }

    fn revises_parts(&self) -> bool {
        self.parts.iter().any(|planned| planned.change != PartChange::Unchanged)
    }

    /// Whether the app would be as it is in this revision.
    fn repeats(&self, current: &AppRevision) -> bool {
        let order = |part: &Part| (part.name.clone(), part.depends_on.clone(), part.has_pre_deploy);
        !self.revises_parts()
            && self.removed.iter().all(|service| current.retiring.contains(service))
            && self.secrets.iter().all(|(name, pin)| current.secrets.get(name) == Some(pin))
            && (&self.tag, &self.commit) == (&current.tag, &current.commit)
            && self.parts.iter().map(|planned| order(&planned.part)).eq(current.parts.iter().map(order))
    }

    fn revised(&self) -> Vec<PartRevised> {
        let kept = self.parts.iter().map(|Planned { spec, change, replaces, notes, .. }| PartRevised {
            service: spec.name.clone(),
            change: *change,
            replaces: *replaces,
            spec: Some(spec.clone()),
            notes: notes.clone(),
        });
        let removed = self.removed.iter().map(|service| PartRevised {
            service: service.clone(),
            change: PartChange::Removed,
            replaces: false,
            spec: None,
            notes: Vec::new(),
        });
        kept.chain(removed).collect()
    }
}

impl Editor<'_> {
    pub(crate) fn up(&mut self, up: &Up, out: &mut Out) -> Answer {
        if let Some(response) = self.cluster().repeated(&up.app, up.stamp) {
            return Ok(response);
        }
        let plan = Plan { stamp: up.stamp, ..self.cluster().plan_up(up)? };
        self.submit_plan(plan, &up.remove, up.dry_run, out)
    }

    pub(crate) fn roll_back_app(&mut self, request: &AppRollback, out: &mut Out) -> Answer {
        if let Some(response) = self.cluster().repeated(&request.app, request.stamp) {
            return Ok(response);
        }
        let plan = Plan { stamp: request.stamp, ..self.cluster().plan_app_rollback(request)? };
        let mut changed = plan.parts.iter().filter(|planned| planned.change != PartChange::Unchanged);
        changed.try_for_each(|planned| {
            self.cluster().check_named_nodes(&planned.spec)?;
            self.cluster().check_fields_known(&planned.spec)?;
            self.cluster().check_volumes(&planned.spec, self.cluster().origin_for(planned))
        })?;
        self.cluster().volumes_in(&plan).check_places(self.cluster())?;
        self.submit_plan(plan, &request.remove, request.dry_run, out)
    }

    /// Carries out a user's request. `confirmed` are the services that the user has agreed to delete.
    pub(super) fn submit_plan(
        &mut self,
        plan: Plan,
        confirmed: &BTreeSet<ServiceName>,
        dry_run: bool,
        out: &mut Out,
    ) -> Answer {
        let plan = Plan { retiring: self.cluster().retiring_in(&plan), ..plan };
        let revised = plan.parts.iter().filter(|planned| planned.draft.is_some()).map(|planned| &planned.spec);
        self.cluster().check_claims(&revised.collect::<Vec<_>>(), &plan.removed)?;
        let same = self
            .cluster()
            .apps
            .get(&plan.app)
            .map(|app| &app.current)
            .filter(|current| plan.repeats(&current.revision));
        let secrets = plan.secrets.keys().cloned().collect();
        let (same, mut parts) = (same.map(|current| current.id), plan.revised());
        let volumes = self.cluster().volumes_in(&plan);
        for part in &mut parts {
            part.replaces |= part.change == PartChange::Removed && volumes.is_succeeded(&part.service);
            part.notes.extend(self.cluster().volume_notes(&plan, &volumes, &part.service));
            let removed = self.cluster().services.get(&part.service).filter(|_| part.change == PartChange::Removed);
            let why = removed.and_then(|it| match part.replaces {
                true => {
                    (!it.current.spec.traffic.routes.is_empty()).then(|| "another part takes its volumes".to_owned())
                }
                false if volumes.hands_over(&part.service) => Some("another part takes a volume of it".to_owned()),
                false => self.cluster().why_removed_at_once(&plan, it),
            });
            part.notes
                .extend(why.map(|why| format!("`{}` stops before the new revision is healthy: {why}", part.service)));
        }
        let unconfirmed = plan.removed.iter().filter(|it| !confirmed.contains(it) && !volumes.is_succeeded(it));
        let unconfirmed: Vec<String> = unconfirmed.map(|service| format!("`{service}`")).collect();
        let (revision, id) = match same {
            Some(id) => (id.number, Some(id).filter(|_| !dry_run)),
            None if dry_run => {
                let newest = self.cluster().apps.all.get(&plan.app).and_then(|app| app.history.first());
                (newest.map_or(0, |newest| newest.id.number).saturating_add(1), None)
            }
            None if !unconfirmed.is_empty() => {
                let text = format!("this would delete {} from the app `{}`", unconfirmed.join(", "), plan.app);
                let hint = "run the command again and confirm the deletion; in the API, list them in `remove`";
                return Err(Refusal::conflict(text).hint(hint));
            }
            None => {
                let id = self.write_plan(plan, out)?;
                (id.number, Some(id))
            }
        };
        Ok(Response::AppRevised(Box::new(AppRevised { revision, id, changed: same.is_none(), parts, secrets })))
    }

    /// Writes the revisions of the services and of the app.
    pub(super) fn write_plan(&mut self, plan: Plan, out: &mut Out) -> Result<RevisionId, Refusal> {
        let keep_data = self.cluster().keeps_removed_data(&plan);
        let Plan {
            app,
            tag,
            commit,
            message,
            cause,
            like,
            undoes,
            parts: planned,
            removed,
            retiring,
            secrets,
            restaged,
            notes,
            stamp,
            ..
        } = plan;
        let follows_failure = match self.cluster().apps.get(&app).map(|app| self.cluster().verdict(app)) {
            Some(RolloutState::Failed(failure)) => Some(failure),
            _ => None,
        };
        let unchanged = planned.iter().filter(|it| it.draft.is_none()).map(|it| &it.part.service);
        let waiting = unchanged.filter(|service| self.cluster().is_waiting_part(service)).cloned().collect();
        // Only this step can fail, at the limit on shared files.
        for file in planned.iter().flat_map(|planned| &planned.files) {
            self.put_file(file.clone(), out)?;
        }
        for (holder, value) in restaged {
            self.put_value(&holder, value, out);
        }
        let of = PartOf { app: app.clone(), stamp: stamp.unwrap_or_else(|| Stamp(out.rng.random())) };
        for service in removed.iter().filter(|service| !retiring.contains(service)) {
            self.remove_part(service, &of, keep_data, out);
        }
        let mut parts = Vec::new();
        for Planned { part, spec, draft, .. } in planned {
            parts.push(match draft {
                Some(draft) => Part { stamp: of.stamp, revision: self.write_part(&spec, draft, &of, out), ..part },
                None => part,
            });
        }
        let revision = AppRevision {
            number: 0,
            parent: self.cluster().apps.all.get(&app).map(|app| app.current.id),
            stamp: of.stamp,
            parts,
            tag,
            commit,
            message,
            author: self.cluster().me,
            author_name: self.cluster().config.name.to_string(),
            at: self.cluster().now.wall,
            cause: cause.to_owned(),
            by: self.cluster().requester.clone(),
            like,
            undoes,
            keep_data,
            retiring,
            secrets,
            follows_failure,
            notes,
            waiting,
        };
        Ok(self.put_revision(&DocKey::app(&app), |number| AppRevision { number, ..revision }.encode(), out))
    }

    /// Writes a revision of a part, and returns its number.
    pub(super) fn write_part(&mut self, spec: &ServiceSpec, draft: Draft, of: &PartOf, out: &mut Out) -> u32 {
        self.restore_files(&draft.files, out);
        self.put_files_back(&spec.name, &draft.files, out);
        let id = self.revise_as(spec, draft, Some(of.clone()), None, out);
        self.forget_unused_files(&spec.name, out);
        id.number
    }

    /// Deletes a part. Its last revision has the stamp of the app's revision that removes it, so that the part comes
    /// back if that revision loses against a concurrent one.
    pub(super) fn remove_part(&mut self, name: &ServiceName, of: &PartOf, keep_data: bool, out: &mut Out) {
        let Some(service) = self.cluster().services.get(name) else { return };
        let (spec, draft) = (service.current.spec.clone(), Draft::like(service, DELETE));
        self.revise_as(&spec, Draft { stopped: true, keep_data, ..draft }, Some(of.clone()), None, out);
        self.delete(name, false, out);
    }

    /// Deletes an app and its parts.
    pub(crate) fn delete_app(&mut self, name: &AppName, keep_data: Option<bool>, out: &mut Out) -> Answer {
        let keep_data = keep_data.unwrap_or_else(|| self.cluster().has_image_volumes(name));
        let Some(app) = self.cluster().apps.get(name) else {
            return Ok(Response::AppDeleted { existed: false, kept_data: false });
        };
        let removed = self.cluster().live_parts(name);
        let plan = Plan { keep_data, removed, ..Plan::new(name, &app.current.revision.tag, "down") };
        self.write_plan(plan, out)?;
        self.edit_document(&DocKey::app(name), Edit::Delete, out);
        Ok(Response::AppDeleted { existed: true, kept_data: keep_data })
    }
}

impl ClusterState {
    /// The response to a request that a client sends again, because its connection broke.
    fn repeated(&self, app: &AppName, stamp: Option<Stamp>) -> Option<Response> {
        let rev = self.apps.get(app)?.history.iter().find(|rev| Some(rev.revision.stamp) == stamp)?;
        let part = |part: &Part| PartRevised {
            service: part.service.clone(),
            change: if Some(part.stamp) == stamp { PartChange::Changed } else { PartChange::Unchanged },
            replaces: false,
            spec: None,
            notes: Vec::new(),
        };
        let parts = rev.revision.parts.iter().map(part).collect();
        let secrets = rev.revision.secrets.keys().cloned().collect();
        Some(Response::AppRevised(Box::new(AppRevised {
            revision: rev.id.number,
            id: Some(rev.id),
            changed: true,
            parts,
            secrets,
        })))
    }

    /// The services of an app that are not among the planned parts.
    pub(super) fn left_out(&self, app: &AppName, parts: &[Planned]) -> Vec<ServiceName> {
        let mut live = self.live_parts(app);
        live.retain(|service| !parts.iter().any(|planned| planned.part.service == *service));
        live
    }

    /// Refuses a name that belongs to a service outside the app.
    pub(super) fn check_owner(&self, app: &AppName, service: &ServiceName) -> Result<(), Refusal> {
        let conflict = |text: String| Refusal::conflict(text);
        match self.next_part_of(service) {
            Some(of) if of.app == *app => Ok(()),
            Some(of) => Err(conflict(format!("`{service}` is a part of the app `{}`", of.app))
                .hint("give the app or the service another name")),
            None if self.services.unreadable().contains(service) => self.existing(service).map(drop),
            None if self.services.get(service).is_some() => {
                let hint = format!(
                    "give the app or the service another name; after `narun service delete --keep-data {service}`, \
                     the app takes over its data"
                );
                Err(conflict(format!("`{service}` already exists and does not belong to the app `{app}`")).hint(hint))
            }
            None => Ok(()),
        }
    }
}
