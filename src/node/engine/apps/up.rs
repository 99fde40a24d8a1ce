//! `narun up`: validates all parts of an app, and finds those that change. Pure.

use std::collections::{BTreeMap, BTreeSet};

use narun_core::feature::Feature;
use narun_core::ids::{AppName, SecretName, ServiceName, VolumeId};
use narun_core::image::Image;
use narun_core::refusal::Refusal;
use narun_crdt::app::{Part, Stamp};
use narun_crdt::revision::Revision;
use narun_crdt::shared_file::Pinned;
use narun_spec::app::{self, Dependencies, PARTS_MAX};
use narun_spec::inherit::{self, Given};
use narun_spec::{OnChange, RunMode, ServiceSpec, Source};

use super::plan::{PartChange, Plan, Planned};
use super::{App, Sent, undone};
use crate::ClusterState;
use crate::files::same_files;
use crate::input::NewFile;
use crate::services::draft::{Draft, same_images, unused_generation};
use crate::services::requests::PAUSE;
use crate::services::{Rev, Service};
use crate::volumes::path_note;
use crate::volumes::renames::keys;

/// The maximum number of apps in a cluster.
const APPS_MAX: usize = 1_000;

/// The maximum length of a commit's name, in bytes: a SHA-256 hash with a suffix.
const COMMIT_LEN_MAX: usize = 128;

/// How many characters of a commit's message are stored.
const MESSAGE_LEN_MAX: usize = 200;

/// A request to deploy an app.
#[derive(Clone, Debug)]
pub struct Up {
    pub app: AppName,
    pub tag: String,
    /// The git commit of the app's folder.
    pub commit: Option<String>,
    /// Its message, of which the start of the first line is stored.
    pub message: Option<String>,
    pub parts: Vec<NewPart>,
    pub secrets: BTreeMap<SecretName, Sent>,
    /// The stamp of the new revision. If the app has a revision with it, the request has been carried out before.
    pub stamp: Option<Stamp>,
    /// The services that may be deleted.
    pub remove: BTreeSet<ServiceName>,
    /// Accept what looks like the rename of a volume, although the new one lacks its data.
    pub allows_empty_volumes: bool,
    /// Check everything and store nothing.
    pub dry_run: bool,
}

/// A part to deploy.
#[derive(Clone, Debug)]
pub struct NewPart {
    /// The key in the app's file.
    pub name: ServiceName,
    pub spec: ServiceSpec,
    pub images: Vec<Image>,
    /// Shared files to store with the revision.
    pub files: Vec<NewFile>,
    pub depends_on: Vec<ServiceName>,
    /// Whether its `preDeploy` is that of the app.
    pub has_pre_deploy: bool,
    pub stopped: bool,
    pub given: Given,
}

impl Up {
    /// Checks the rules that do not depend on the cluster.
    fn check(&self) -> Result<(), Refusal> {
        if !(1..=PARTS_MAX).contains(&self.parts.len()) {
            return Err(Refusal::invalid(format!("the app has {} parts, expected 1 to {PARTS_MAX}", self.parts.len())));
        }
        app::check_tag(&self.tag).map_err(Refusal::invalid)?;
        if self.commit.as_ref().is_some_and(|it| it.len() > COMMIT_LEN_MAX || it.contains(char::is_control)) {
            return Err(Refusal::invalid(format!("the commit must be one line of at most {COMMIT_LEN_MAX} bytes")));
        }
        let mut all = Dependencies::new();
        for NewPart { name, spec, depends_on, has_pre_deploy, .. } in &self.parts {
            let service = app::service_name(&self.app, name).map_err(Refusal::invalid)?;
            let wrong = match () {
                () if all.insert(name, depends_on).is_some() => "is given twice".to_owned(),
                () if spec.name != service => {
                    format!("has a specification named `{}`, expected `{service}`", spec.name)
                }
                () if matches!(spec.mode, RunMode::Job(_)) => "is a job, expected a service or a schedule".to_owned(),
                () if *has_pre_deploy && spec.pre_deploy.is_empty() => "has no `preDeploy`".to_owned(),
                () if depends_on.len() > PARTS_MAX => format!("depends on more than {PARTS_MAX} parts"),
                () => continue,
            };
            return Err(Refusal::invalid(format!("the part `{name}` {wrong}")));
        }
        if self.parts.iter().filter(|part| part.has_pre_deploy).count() > 1 {
            return Err(Refusal::invalid("only one part can have the app's `preDeploy`"));
        }
        self.check_shared_volumes()?;
        let is_schedule =
            |name: &ServiceName| self.parts.iter().any(|part| part.name == *name && part.spec.mode != RunMode::Service);
        app::check_order(&all, is_schedule).map_err(Refusal::invalid)
    }
}

impl ClusterState {
    pub(crate) fn plan_up(&self, up: &Up) -> Result<Plan, Refusal> {
        self.all_know("apps", Feature::Apps)?;
        up.check().map_err(Refusal::invalid)?;
        if self.apps.get(&up.app).is_none() {
            self.check_new_app(&up.app)?;
        }
        let up = &self.with_image_volumes(up);
        let plan = |new: &NewPart| {
            let within = |it: Refusal| Refusal { message: format!("service `{}`: {}", new.name, it.message), ..it };
            self.plan_part(up, new).map_err(within)
        };
        let parts: Vec<Planned> = up.parts.iter().map(plan).collect::<Result<_, _>>()?;
        let plan = Plan {
            commit: up.commit.clone(),
            message: up
                .message
                .as_ref()
                .and_then(|it| it.lines().next())
                .map(|it| it.chars().take(MESSAGE_LEN_MAX).collect()),
            removed: self.left_out(&up.app, &parts),
            parts,
            secrets: up.staged(),
            ..Plan::new(&up.app, &up.tag, "up")
        };
        self.volumes_in(&plan).check(self, up.allows_empty_volumes)?;
        Ok(plan)
    }

    fn plan_part(&self, up: &Up, new: &NewPart) -> Result<Planned, Refusal> {
        let mut spec = new.spec.clone();
        self.check_owner(&up.app, &spec.name)?;
        let known = self.services.get(&spec.name);
        let mut notes = Vec::new();
        if let Some(known) = known.filter(|_| !new.owns_shared_volumes()) {
            notes.extend(keep_pause(&mut spec, known));
            notes.extend(inherit::inherit(&mut spec, new.given, &known.inheritable()));
        }
        notes.extend(self.place_at_paths(up, &mut spec));
        let files = self.check_part(up, new, &mut spec)?;
        notes.extend(path_note(known, &spec, &new.images));
        notes.extend(crate::volumes::replicas_note(known, &spec));
        notes.extend(self.why_stops_first(&spec));
        notes.extend(self.ingress_note(&spec));
        notes.extend(spec.traffic.open_methods_note());
        notes.extend(crate::runs::overlap_note(&spec));
        notes.extend(self.host_network_note(&spec, &new.images, true));
        notes.extend(self.freeze_note(&spec, &new.images));
        notes.extend(crate::volumes::of_images::temporary_note(&spec, &new.images));
        let own = spec.secrets().into_iter().filter(|name| app::is_secret_of(&up.app, name));
        let pins = self.next_pins(up, &spec);
        let secrets = own.filter_map(|name| Some((name.clone(), self.secrets.version(name, &pins)?))).collect();
        let part = Part {
            name: new.name.clone(),
            service: spec.name.clone(),
            stamp: Stamp(0),
            revision: 0,
            depends_on: new.depends_on.clone(),
            has_pre_deploy: new.has_pre_deploy,
            secrets,
        };
        let draft = Draft {
            stopped: new.stopped || new.owns_shared_volumes(),
            secrets: pins,
            ..Draft::of_deploy(new.images.clone(), files)
        };
        let shortage = up.dry_run.then(|| self.memory_note(&self.revision(&spec, draft.clone(), None))).flatten();
        notes.extend(shortage.map(|text| format!("`{}`: {text}", spec.name)));
        let (files, change) = (new.files.clone(), PartChange::New);
        let planned = Planned { part, spec, draft: None, files, change, replaces: false, notes };
        Ok(match known {
            Some(known) => self.plan_update(up, known, planned, draft),
            None => self.plan_addition(up, planned, draft),
        })
    }

    /// Completes the plan for a part that exists.
    fn plan_update(&self, up: &Up, known: &Service, mut planned: Planned, mut draft: Draft) -> Planned {
        let (current, spec) = (&known.current, &mut planned.spec);
        let is_unstored = |name: &SecretName| up.secrets.get(name) == Some(&Sent::New);
        let gets_pin = spec.secrets().into_iter().any(|name| is_unstored(name) && self.stages(name));
        let has_values = |rev: &Rev| rev.revision.secrets == draft.secrets && !gets_pin;
        let reloads = spec.reloads_secrets();
        let has_content = |rev: &Rev| {
            same_images(&rev.revision.images, &draft.images)
                && same_files(&rev.files, &draft.files)
                && (reloads || has_values(rev))
        };
        // The tag is part of the launch hash, but a new tag alone must not replace instances.
        let tag = std::mem::replace(&mut spec.tag, current.spec.tag.clone());
        let is_replaced = !has_content(current) || spec.replaces(&current.spec);
        if is_replaced {
            spec.tag = tag;
        }
        let listed = self.apps.get(&up.app).and_then(|app| app.current.revision.part(&known.name));
        let is_new_value = |(name, version): (&SecretName, &u32)| {
            let rolled_out = listed.and_then(|part| part.secrets.get(name));
            is_unstored(name) || rolled_out.is_some_and(|rolled_out| rolled_out != version)
        };
        // With any other `onChange`, instances get a new value by themselves.
        let keeps_values = spec.mode == RunMode::Service && spec.on_change == OnChange::Ignore && has_values(current);
        // An instance may still have the volumes of an owner that was deleted.
        let has_lost_owner = current.spec.shares_volumes() && self.owner_for(known).is_none();
        let is_restarted =
            (keeps_values && planned.part.secrets.iter().any(is_new_value)) || self.is_stuck(known) || has_lost_owner;
        let is_alike = |rev: &Rev| has_content(rev) && !spec.replaces(&rev.spec);
        let generation = match is_restarted || (is_replaced && self.was_tried_in_vain(known, is_alike)) {
            true => unused_generation(known),
            false => current.revision.generation,
        };
        planned.replaces = known.wants_instances() && (is_replaced || is_restarted);
        let is_same = !is_replaced
            && !is_restarted
            && has_values(current)
            && *spec == *current.spec
            && draft.stopped == current.revision.stopped;
        planned.notes.extend(planned.replaces.then(|| self.gap_note(known, &planned.spec)).flatten());
        match listed.filter(|part| is_same && self.in_line(part).is_some() && undone(known, part.stamp).is_none()) {
            Some(listed) => {
                let part = Part { stamp: listed.stamp, revision: listed.revision, ..planned.part };
                Planned { part, files: Vec::new(), change: PartChange::Unchanged, ..planned }
            }
            None => {
                (draft.generation, draft.reloads) = (generation, current.revision.reloads);
                Planned { draft: Some(draft), change: PartChange::Changed, ..planned }
            }
        }
    }

    /// Validates a part like a deploy, and returns the files that it mounts.
    fn check_part(&self, up: &Up, new: &NewPart, spec: &mut ServiceSpec) -> Result<Vec<Pinned>, Refusal> {
        if new.owns_shared_volumes() {
            return self.check_shared_owner(up, spec).map(|()| Vec::new());
        }
        let is_announced = |name: &SecretName| up.dry_run && up.secrets.contains_key(name);
        let mut checked = spec.clone();
        checked.env.retain(|variable| !variable.secret.as_ref().is_some_and(is_announced));
        checked.mounts.retain(|mount| !matches!(&mount.source, Source::Secret(name) if is_announced(name)));
        let files = self.check_deploy(&mut checked, &new.images, &new.files, 1, up.dry_run)?;
        // `local` has been resolved.
        spec.placement = checked.placement;
        Ok(files)
    }

    fn check_new_app(&self, name: &AppName) -> Result<(), Refusal> {
        if self.apps.view.all.len() >= APPS_MAX {
            return Err(Refusal::limit(format!("too many apps: the limit is {APPS_MAX}")));
        }
        // The tokens of the other app have this name in their scope.
        match self.apps.part_of(&name.to_service_name()) {
            Some(of) => Err(Refusal::conflict(format!("`{name}` is a part of the app `{}`", of.app))
                .hint("give the new app another name")),
            None => Ok(()),
        }
    }

    /// The origin of a part that does not exist, unless it is the usual one. A part that has just left the app's file
    /// gets its data back, but not if that data has gone to a part that stays.
    pub(super) fn next_origin(&self, up: &Up, spec: &ServiceSpec) -> Option<u32> {
        let name = Some(&spec.name).filter(|name| self.services.get(name).is_none())?;
        let line = self.apps.all.get(&up.app).into_iter().flat_map(App::line);
        let mut since_down = line.take_while(|rev| !rev.revision.parts.is_empty());
        let removal = self.last_removal(name).filter(|removal| {
            since_down.any(|rev| Some(rev.revision.stamp) == removal.app.as_ref().map(|of| of.stamp))
        });
        let origin = removal.map(|removal| removal.origin);
        let stays = |id: VolumeId| {
            let part = up.parts.iter().find(|part| part.spec.name == id.instance.service);
            part.is_some_and(|part| part.spec.volumes.iter().any(|volume| volume.name == id.name))
        };
        let mut volumes = keys(spec, origin.unwrap_or_else(|| self.origin_of(name)));
        let has_successor =
            volumes.any(|(key, _)| self.renames.successor(&self.services, &key.at(0)).is_some_and(stays));
        has_successor.then(|| self.unused_origin(name)).or(origin)
    }

    /// The revision with which its app has removed a part within the last day, without keeping its data.
    fn last_removal(&self, name: &ServiceName) -> Option<Revision> {
        let is_last = |removal: &Revision| self.last_of_deleted(name).is_some_and(|last| last.number == removal.number);
        self.recent_removals(name).pop().filter(|removal| is_last(removal) && !removal.keep_data)
    }

    /// Completes the plan for a part that does not exist.
    fn plan_addition(&self, up: &Up, mut planned: Planned, draft: Draft) -> Planned {
        let (app, name, origin) = (&up.app, &planned.part.service, self.next_origin(up, &planned.spec));
        if origin.is_none() && planned.spec.has_volumes() && self.last_removal(name).is_some() {
            planned.notes.push(format!(
                "`{name}` starts with empty volumes; for a day, `narun down {app}` followed by `narun app rollback \
                 {app} REVISION` restores those of an earlier revision"
            ));
        }
        Planned { draft: Some(Draft { origin, ..draft }), ..planned }
    }
}

/// Keeps a schedule paused that `cron pause` has paused, and returns the note that says so.
fn keep_pause(spec: &mut ServiceSpec, known: &Service) -> Option<String> {
    let is_suspended = |rev: &&Rev| matches!(&rev.spec.mode, RunMode::Cron(cron) if cron.policy.suspend);
    let is_paused = known.history.iter().take_while(is_suspended).any(|rev| rev.revision.cause == PAUSE);
    let RunMode::Cron(cron) = &mut spec.mode else { return None };
    (is_paused && !std::mem::replace(&mut cron.policy.suspend, true))
        .then(|| format!("`{0}` stays paused until `narun cron resume {0}`", spec.name))
}
