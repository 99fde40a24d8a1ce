//! What uses a service, workflow, secret, shared file or volume, and what its deletion does to them. Pure.

use std::fmt;

use narun_core::feature::Feature;
use narun_core::ids::{FileName, NodeKey, SecretName, ServiceName, WorkflowName};
use narun_core::refusal::Refusal;
use narun_core::stored_program::named;
use narun_crdt::roster::HeldVolume;
use narun_ledger_core::survey::{Survey, Work};
use narun_spec::RunMode;

use super::{Consequence, Fate, Kind};
use crate::ClusterState;
use crate::apps::volumes::outlives_part;
use crate::input::WhichVolumes;

/// Something that needs a secret or a shared file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum User {
    /// A service or a schedule.
    Service(ServiceName),
    Workflow(WorkflowName),
    /// A job or a step that has yet to start.
    Work(Work),
    /// The routes of a host, whose certificate is in the secret.
    Host(String),
}

impl fmt::Display for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Service(name) => write!(f, "`{name}`"),
            Self::Workflow(name) => write!(f, "the workflow `{name}`"),
            Self::Work(work) => work.fmt(f),
            Self::Host(host) => write!(f, "the route of `{host}`"),
        }
    }
}

impl User {
    /// The consequence for this user. `what` continues the sentence.
    fn consequence(&self, fate: Fate, what: &str) -> Consequence {
        let consequence = match self {
            Self::Service(name) => Consequence::new(fate, Kind::Service, name, format!("{self} {what}")),
            Self::Workflow(name) => Consequence::new(fate, Kind::Workflow, name, format!("{self} {what}")),
            Self::Work(work) => Consequence::of_work(fate, work, what),
            Self::Host(host) => Consequence::new(fate, Kind::Service, host, format!("{self} {what}")),
        };
        Consequence { needs_force: true, ..consequence }
    }
}

impl ClusterState {
    pub(crate) fn secret_users(&self, name: &SecretName, survey: &Survey) -> Vec<User> {
        let services = self.users_of_secret(name).map(|service| User::Service(service.name.clone()));
        let workflows = self.outlines().filter(|(_, outline)| outline.secrets.contains_key(name));
        let workflows = workflows.map(|(workflow, _)| User::Workflow(workflow.clone()));
        let unstarted = survey.unstarted.iter();
        let work =
            unstarted.filter(|(_, body)| self.rev_of_job(body).is_some_and(|rev| rev.spec.secrets().contains(name)));
        let hosts = self.certificates.hosts_using(name).map(|(host, _)| User::Host(host.clone()));
        let mut users: Vec<User> = services.chain(workflows).chain(hosts).collect();
        for (work, _) in work {
            users.extend(Some(User::Work(work.clone())).filter(|user| !users.contains(user)));
        }
        users
    }

    pub(super) fn impact_of_secret(&self, name: &SecretName, survey: &Survey) -> Vec<Consequence> {
        if !self.secrets.all().contains_key(name) {
            return Vec::new();
        }
        let users = self.secret_users(name, survey);
        let users = users.iter().map(|user| match user {
            User::Host(_) => user.consequence(Fate::Stops, "has its certificate in the secret, and fails without it"),
            _ => user.consequence(Fate::Stops, "uses the secret and cannot start without it"),
        });
        let text = format!("the secret `{name}` is deleted permanently");
        users.chain([Consequence::new(Fate::Lost, Kind::Secret, name, text)]).collect()
    }

    pub(super) fn impact_of_service(&self, name: &ServiceName) -> Vec<Consequence> {
        let Some(service) = self.services.get(name) else { return Vec::new() };
        let (kind, stops) = match service.current.spec.mode {
            RunMode::Cron(_) => (Kind::Schedule, "fires no more slots"),
            RunMode::Service | RunMode::Job(_) => (Kind::Service, "stops"),
        };
        let app = service.current.revision.app.as_ref().and_then(|of| self.apps.view.all.get(&of.app));
        let command = match app {
            Some(app) => format!("app rollback {} {}", app.name, app.current.id.number),
            None => format!("service restore {name}"),
        };
        let text = format!("`{name}` {stops}, but `narun {command}` can restore it for a day");
        let mut consequences = vec![Consequence::new(Fate::Kept, kind, name, text)];
        let what = match app.is_some() && outlives_part(&service.current.spec) {
            true => "stays; only after `down --volumes` or `service delete` is it deleted, a day later",
            false => "stays for only a day and is then deleted, unless the service is restored or keeps its data",
        };
        consequences
            .extend(self.volumes_of(service).map(|(node, held)| self.of_volume(Fate::Kept, (node, held), what)));
        consequences.extend(self.sharers(name).map(|sharer| &sharer.name).map(|sharer| {
            let text = format!("`{sharer}` stops, because it mounts the volumes of `{name}`");
            Consequence::new(Fate::Stops, Kind::Service, sharer, text)
        }));
        let routes = service.current.spec.traffic.routes.iter().filter(|route| self.traffic.serves(name, route));
        let hosts: std::collections::BTreeSet<&String> = routes.map(|route| &route.host).collect();
        consequences.extend(hosts.into_iter().map(|host| {
            let text = format!("the routes of `{name}` on `{host}` end");
            Consequence::new(Fate::Stops, Kind::Service, name, text)
        }));
        consequences.extend(self.callers_of(name).filter(|caller| *caller != name).map(|caller| {
            let text = format!("`{caller}` connects to `{name}` and cannot reach it any more");
            Consequence::new(Fate::Stops, Kind::Service, caller, text)
        }));
        let (with, without): (Vec<_>, Vec<_>) = self
            .stored_programs()
            .into_iter()
            .partition(|program| program.used_by.iter().any(|it| it == name.as_str()));
        let is_needed = |image: &String| named(&with, image).is_ok() && named(&without, image).is_err();
        for (workflow, _) in self.outlines().filter(|(_, outline)| outline.images.iter().any(is_needed)) {
            let text = format!("the workflow `{workflow}` runs the program of `{name}` and cannot start without it");
            consequences.push(Consequence::new(Fate::Stops, Kind::Workflow, workflow, text));
        }
        consequences
    }

    pub(super) fn impact_of_volumes(&self, which: &WhichVolumes, now: bool) -> Result<Vec<Consequence>, Refusal> {
        let volumes = self.volumes_to_delete(which, now)?;
        let of = |(node, held): &(NodeKey, HeldVolume)| {
            let (fate, what) = match self.supports(node, Feature::VolumeUndelete) {
                _ if now => (Fate::Lost, "is deleted permanently"),
                false => (Fate::Lost, "is deleted permanently, because that node runs an earlier version of narun"),
                true => (Fate::Kept, "is set aside for a day; `narun volume undelete` restores it"),
            };
            self.of_volume(fate, (node, held), what)
        };
        Ok(volumes.iter().map(of).collect())
    }

    /// Jobs are not among the users: each has the content that it was submitted with.
    pub(crate) fn file_users(&self, name: &FileName) -> Vec<User> {
        let services = self.users_of(name).map(|service| User::Service(service.name.clone()));
        let workflows = self.outlines().filter(|(_, outline)| outline.files.contains(name));
        services.chain(workflows.map(|(workflow, _)| User::Workflow(workflow.clone()))).collect()
    }

    pub(super) fn impact_of_file(&self, name: &FileName) -> Vec<Consequence> {
        if self.files.get(name).is_none() {
            return Vec::new();
        }
        let users = self.file_users(name).into_iter().map(|user| match user {
            User::Service(_) => user.consequence(Fate::Kept, "mounts the file and keeps its current content"),
            User::Workflow(_) | User::Work(_) | User::Host(_) => {
                user.consequence(Fate::Stops, "mounts the file and cannot start without it")
            }
        });
        let text = format!("the shared file `{name}` is deleted permanently");
        users.chain([Consequence::new(Fate::Lost, Kind::Blob, name, text)]).collect()
    }

    pub(super) fn impact_of_workflow(&self, name: &WorkflowName) -> Vec<Consequence> {
        if !self.workflows.contains_key(name) {
            return Vec::new();
        }
        let users = self.outlines().filter(|(_, outline)| outline.uses.contains(name.as_str())).map(|(user, _)| {
            let text = format!("the workflow `{user}` uses `{name}` and cannot start without it");
            Consequence::new(Fate::Stops, Kind::Workflow, user, text)
        });
        let text = format!(
            "the workflow `{name}` is deleted permanently; runs that have started continue, and queued ones are cancelled"
        );
        users.chain([Consequence::new(Fate::Lost, Kind::Workflow, name, text)]).collect()
    }

    /// A consequence for a volume. `what` continues the sentence.
    pub(super) fn of_volume(&self, fate: Fate, (node, held): (&NodeKey, &HeldVolume), what: &str) -> Consequence {
        let subject = format!("{}/{}", held.id.instance, held.id.name);
        let text = format!("the volume `{subject}` on `{}` {what}", self.shown(node));
        Consequence::new(fate, Kind::Volume, subject, text)
    }
}
