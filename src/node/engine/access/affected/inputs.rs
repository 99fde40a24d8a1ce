//! What a change of a secret or a shared file affects: everything that uses it. Pure.

use std::collections::BTreeSet;

use narun_core::ids::{FileName, SecretName, ServiceName};
use narun_core::oci::Reference;
use narun_core::oci::login::{LoginName, listed_as};
use narun_crdt::access::Action;
use narun_crdt::doc_kind::DocKind;
use narun_ledger_core::survey::Work;
use narun_spec::traffic::Tls;
use narun_spec::{ServiceSpec, workflow};

use super::List;
use crate::access::{Affected, Object};
use crate::input::{NewFile, NewSecret};
use crate::services::Used;
use crate::settings::mirrors;

impl List<'_> {
    pub(super) fn new_file(&mut self, new: &NewFile) {
        let known = self.cluster.files.get(&new.name);
        self.document(DocKind::File(new.name.clone()));
        // A deploy brings its own files. Any other file needs the action.
        let is_own = |service: &ServiceName| {
            let has_its_name = new.name.as_str().starts_with(&format!("{service}."));
            known.map_or(has_its_name, |known| known.service.as_ref() == Some(service))
        };
        if !new.service.as_ref().is_some_and(is_own) {
            self.items.push(Affected::Action(Action::FileWrite));
        }
        self.file(&new.name);
        new.services.iter().flatten().for_each(|user| self.document(DocKind::Service(user.clone())));
    }

    /// A change of a shared file, which may not exist yet.
    pub(super) fn file(&mut self, name: &FileName) {
        self.users_of_file(name);
        if let Some(known) = self.cluster.files.get(name) {
            self.stored(Object::new("shared file", name), &known.services);
        }
    }

    pub(super) fn users_of_file(&mut self, name: &FileName) {
        let mounts = |spec: &ServiceSpec| spec.files().any(|file| file == name);
        self.users(&Object::new("shared file", name), &Used::File(name.clone()), mounts, |outline| {
            outline.files.contains(name)
        });
    }

    pub(super) fn new_secret(&mut self, new: &NewSecret) {
        let cluster = self.cluster;
        self.document(DocKind::Secret(new.name.clone()));
        self.secret(&new.name);
        self.users_of_login(&new.name, new.services.as_ref());
        new.services.iter().flatten().for_each(|user| self.document(DocKind::Service(user.clone())));
        let Some((known, names)) = cluster.secrets.all().get(&new.name).zip(new.nodes.as_ref()) else { return };
        let is_listed = |name| cluster.nodes.by_name(name).is_some_and(|member| known.nodes.contains(&member.key));
        if !known.nodes.is_empty() && (names.is_empty() || !names.iter().all(is_listed)) {
            self.items.push(Affected::Reserved(format!("letting more nodes read the secret `{}`", new.name)));
        }
    }

    /// A change of a secret, which may not exist yet.
    pub(super) fn secret(&mut self, name: &SecretName) {
        let (cluster, through) = (self.cluster, Object::new("secret", name));
        let used = Used::Secret(name.clone());
        self.users(&through, &used, |spec| spec.uses_secret(name), |outline| outline.secrets.contains_key(name));
        self.users_in_traffic(name);
        self.users_of_login(name, None);
        // Jobs and steps get the value that a secret has when they start.
        for (work, body) in &self.survey.unstarted {
            match cluster.rev_of_job(body) {
                Some(rev) if !rev.spec.uses_secret(name) => continue,
                Some(rev) => self.program(
                    Object::new(if rev.spec.is_build() { "build" } else { "queued job" }, &rev.spec.name),
                    Some(&through),
                    &rev.spec,
                ),
                None => self.unknown_program(Object::new("queued job", work), Some(&through)),
            }
            if let Work::WorkflowRun(workflow, _) = work {
                self.workflow(workflow, Some(&through));
            }
        }
        if let Some(known) = cluster.secrets.all().get(name) {
            self.stored(through, &known.services);
        }
    }

    /// An existing secret or file, with the names in its `--for`.
    fn stored(&mut self, object: Object, users: &BTreeSet<ServiceName>) {
        for user in users {
            self.items.push(Affected::Within { owner: Object::new("service", user), through: Some(object.clone()) });
            self.named_user(user, &object);
        }
        self.items.push(Affected::Data(object.to_string()));
    }

    /// The services and workflows that use a secret or a file, and those of which this version cannot tell.
    fn users(
        &mut self,
        through: &Object,
        used: &Used,
        service_uses: impl Fn(&ServiceSpec) -> bool,
        steps_use: impl Fn(&workflow::outline::Outline) -> bool,
    ) {
        let cluster = self.cluster;
        for service in cluster.services.users(used) {
            for rev in cluster.live_revisions(service).filter(|rev| service_uses(&rev.spec)) {
                self.program(Object::new("service", &service.name), Some(through), &rev.spec);
            }
        }
        for name in cluster.services.unreadable() {
            self.unknown_program(Object::new("service", name), Some(through));
        }
        for (name, _) in cluster.workflows.iter().filter(|(_, it)| it.outline.as_deref().is_none_or(&steps_use)) {
            self.workflow(name, Some(through));
        }
    }

    /// The services whose routes use a secret as their certificate or for their passwords, and the settings that use
    /// it.
    fn users_in_traffic(&mut self, name: &SecretName) {
        let (cluster, tls) = (self.cluster, Tls::Secret(name.clone()));
        let users =
            cluster.traffic.declared().filter(|(_, it)| it.tls == tls || it.options.basic_auth.as_ref() == Some(name));
        for user in users.map(|(spec, _)| &spec.name).collect::<BTreeSet<_>>() {
            self.service(user, Some(&Object::new("secret", name)));
        }
        if cluster.traffic.api_tls() == Some(&tls) {
            self.items.push(Affected::Reserved("changing the certificate of the API's route".to_owned()));
        }
        if cluster.certificates.is_external_key(name) {
            self.items.push(Affected::Reserved("changing the key of the external account at the CA".to_owned()));
        }
    }

    /// The services and workflows whose next pull may use a login. `asked` is the `--for` that it gets.
    fn users_of_login(&mut self, name: &SecretName, asked: Option<&BTreeSet<ServiceName>>) {
        let (cluster, Some(login)) = (self.cluster, LoginName::of_secret(name.as_str())) else { return };
        let known = cluster.secrets.all().get(name).map(|known| &known.services);
        let names = asked.or(known).filter(|names| !names.is_empty());
        let may_use = |user: &&ServiceName| names.map_or(login.owner.is_none(), |it| listed_as(it, user).is_some());
        for listed in cluster.listed_images() {
            let is_covered = |image: &Reference| {
                login.covers(image) || mirrors::of(cluster.values(), image).iter().any(|it| login.covers(it))
            };
            if listed.image.container.is_some_and(|image| is_covered(&image.reference)) {
                listed.used_by.iter().filter(may_use).for_each(|it| self.named_user(it, &Object::new("secret", name)));
            }
        }
    }

    /// The login with which an image is pulled for `user`.
    pub(super) fn login(&mut self, image: &Reference, user: Option<&ServiceName>, is_job: bool) {
        let cluster = self.cluster;
        let Some(secret) = cluster.login_for(image, user).or_else(|| cluster.login_for(image, None)) else { return };
        let names = &cluster.secrets.all()[secret].services;
        match user.and_then(|user| listed_as(names, user)) {
            Some(listed) => {
                self.document(DocKind::Service(listed.clone()));
                // A part needs no rights over the other parts of its app. Any name can start like that of a part.
                let is_part = |user: &&ServiceName| {
                    *user == listed || cluster.app_of(user).is_some_and(|of| of.app.as_str() == listed.as_str())
                };
                self.named_user(
                    user.filter(|it| !is_job && is_part(it)).unwrap_or(listed),
                    &Object::new("secret", secret),
                );
            }
            None if names.is_empty() => self.document(DocKind::Secret(secret.clone())),
            None => self.items.push(Affected::Reserved("using the login of another name".to_owned())),
        }
    }
}
