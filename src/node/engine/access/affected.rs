//! Lists everything that a request names, replaces or feeds. Pure.

use std::collections::{BTreeMap, BTreeSet};

use narun_core::ids::AppName;
use narun_core::ids::{FileName, SecretName, ServiceName, VolumeId, VolumeName, WorkflowName};
use narun_core::image::Image;
use narun_crdt::access::Action;
use narun_crdt::catalog::DocKey;
use narun_crdt::doc_kind::DocKind;
use narun_crdt::revision::Revision;
use narun_crdt::revision::VolumeKey;
use narun_crdt::traffic::DEFAULT_PAGE;
use narun_ledger_core::survey::{Survey, Work};
use narun_spec::traffic::Tls;
use narun_spec::workflow::{self, Workflow};
use narun_spec::{QUEUE_DEFAULT, RunMode, ServiceSpec};

use super::{Affected, Intent, Object};
use crate::ClusterState;
use crate::apps::{AppRollback, Up};
use crate::blobs::containers::ImageRequest;
use crate::blobs::names::can_select;
use crate::impact::Operation;
use crate::input::{NewFile, NewSecret, Request};
use crate::services::{Rev, Service, Used};
use crate::view::RevisionHealth;

impl ClusterState {
    /// Everything that a request of the token `token_id` affects. `survey` has the unstarted work, if the request
    /// [changes a secret](Request::changes_secret).
    pub(crate) fn affected_by(&self, request: &Request, token_id: &str, survey: &Survey) -> Vec<Affected> {
        let mut list = List { cluster: self, token_id, survey, items: Vec::new() };
        list.request(request);
        list.items
    }

    /// A workflow's name, and those of all workflows that include it.
    pub(super) fn workflows_including<'a>(&'a self, name: &'a WorkflowName) -> BTreeSet<&'a WorkflowName> {
        let (mut found, mut open) = (BTreeSet::from([name]), vec![name]);
        while let Some(used) = open.pop() {
            let users = self.outlines().filter(|(_, outline)| outline.uses.contains(used.as_str()));
            open.extend(users.map(|(user, _)| user).filter(|user| found.insert(user)));
        }
        found
    }

    /// The newest revision of a service that mounts a volume. `None` also if a dropped or unreadable revision may have
    /// mounted it since.
    fn last_to_mount(&self, service: &ServiceName, origin: u32, volume: &VolumeName) -> Option<ServiceSpec> {
        let content = self.catalog.get(&DocKey::service(service))?.content();
        // Of concurrent revisions, the current one need not be the newest.
        let current = content.current.and_then(|id| content.revisions.get_key_value(&id));
        let mut previous = 0;
        for (id, body) in current.into_iter().chain(content.revisions.iter().rev()) {
            if id.number.saturating_add(1) < previous {
                return None;
            }
            previous = id.number;
            let revision = minicbor::decode::<Revision>(body).ok()?;
            if revision.origin == origin {
                let spec = crate::volumes::of_images::spec_of(&revision)?;
                if spec.volumes.iter().any(|it| it.name == *volume) {
                    return Some(spec);
                }
            }
        }
        None
    }

    /// The revisions of a service that run, or that may run again without a user's request.
    fn live_revisions<'a>(&self, service: &'a Service) -> impl Iterator<Item = &'a Rev> {
        let (mut numbers, mut hashes) = (BTreeSet::new(), BTreeSet::new());
        let current = &service.current;
        if service.history.len() > 1 {
            let reported = self.reports.reports(&service.name).flat_map(|(_, report)| &report.instances);
            for instance in reported.filter(|instance| instance.launch_hash != current.launch_hash) {
                numbers.insert(instance.revision);
                hashes.insert(instance.launch_hash);
            }
            // A failed update is rolled back to the newest healthy revision.
            let outcomes = self.outcomes(service);
            let mut own = service.history.iter().filter(|rev| rev.revision.origin == current.revision.origin);
            let healthy = own.find(|rev| outcomes.health(rev) == Some(RevisionHealth::Healthy));
            numbers.extend(healthy.filter(|_| current.spec.mode == RunMode::Service).map(|rev| rev.id.number));
        }
        let is_live = move |rev: &&Rev| {
            rev.id == current.id || numbers.contains(&rev.id.number) || hashes.contains(&rev.launch_hash)
        };
        service.history.iter().filter(is_live)
    }
}

struct List<'a> {
    cluster: &'a ClusterState,
    token_id: &'a str,
    survey: &'a Survey,
    items: Vec<Affected>,
}

impl List<'_> {
    fn request(&mut self, request: &Request) {
        let cluster = self.cluster;
        match request {
            Request::Deploy(deploy) => {
                self.revision(&deploy.spec, &deploy.images, &deploy.files);
                self.renamed_volumes(&deploy.spec, None);
                deploy.files.iter().for_each(|file| self.new_file(file));
            }
            Request::RollBack { service, revision } => {
                self.document(DocKind::Service(service.clone()));
                let target = cluster.services.get(service).and_then(|it| cluster.rollback_target(it, *revision).ok());
                target.into_iter().for_each(|rev| self.earlier_revision(&rev.spec, &rev.revision.images));
            }
            Request::Restore { service, revision } => {
                self.document(DocKind::Service(service.clone()));
                self.deleted_service(service, true);
                if let Some((spec, revision)) = cluster.revision_to_restore(service, *revision) {
                    self.earlier_revision(&spec, &revision.images);
                    self.deleted_data(&spec, Some(revision.origin));
                }
            }
            Request::Delete { service, .. } => self.deletion(service),
            Request::Up(up) => self.up(up),
            Request::RollBackApp(rollback) => self.app_rollback(rollback),
            Request::DeleteApp { app, .. } => {
                self.document(DocKind::App(app.clone()));
                self.removed_parts(&cluster.live_parts(app));
            }
            Request::Authorize(Intent::UseVolume(id)) => self.volume(id),
            Request::Transfer(request) => {
                if let crate::transfers::TransferRequest::Restore { snapshot: Some(id), .. } = &**request {
                    cluster.snapshots.with_id(*id).for_each(|it| self.volume(&it.volume));
                }
                for service in cluster.services_of_transfer(request) {
                    self.document(DocKind::Service(service.clone()));
                    self.service(&service, None);
                    self.deleted_service(&service, true);
                    self.items.push(Affected::Data(format!("the volumes of `{service}`")));
                }
            }
            Request::DeleteVolumes { which, .. } | Request::UndeleteVolumes(which) => {
                self.document(DocKind::Service(which.service.clone()));
                self.service(&which.service, None);
                self.deleted_service(&which.service, true);
                self.items.push(Affected::Data(format!("the volumes of `{}`", which.service)));
            }
            // A snapshot runs only the commands that the service's deployer declared.
            Request::Snapshots(crate::snapshots::Request::Take(take)) => {
                self.document(DocKind::Service(take.which.service.clone()));
                self.items.extend(cluster.actions_of_snapshot(take).into_iter().map(Affected::Action));
            }
            Request::Snapshots(crate::snapshots::Request::Delete { id, .. }) => {
                for volume in cluster.snapshots.with_id(*id).map(|it| &it.volume) {
                    let service = &volume.instance.service;
                    self.volume(volume);
                    self.service(service, None);
                    self.deleted_service(service, true);
                    self.items.push(Affected::Data(format!("the snapshots of `{service}`")));
                }
            }
            Request::PrepareJob(submission) => self.new_program(&submission.spec, None, &submission.files),
            // A build writes to the cache of the service with its name and privileges.
            Request::PrepareBuilds(builds) => self.new_program(&builds.spec, None, &[]),
            Request::Authorize(Intent::UseJob(spec)) => {
                self.program(Object::new("job", &spec.name), None, spec);
                self.new_program(spec, None, &[]);
            }
            Request::Authorize(Intent::Enter(service)) => {
                self.document(DocKind::Service(service.clone()));
                self.service(service, None);
            }
            Request::PutFile(new) => self.new_file(new),
            Request::DeleteFile { name, .. } => {
                self.document(DocKind::File(name.clone()));
                if cluster.files.get(name).is_some() {
                    self.file(name);
                }
            }
            Request::SealFor(new) | Request::ChangeSecret(new) => self.new_secret(new),
            Request::PutSecret(sealed) | Request::StageSecret { sealed, .. } => self.new_secret(&sealed.new),
            Request::DeleteSecret { name, .. } => {
                self.document(DocKind::Secret(name.clone()));
                if cluster.secrets.all().contains_key(name) {
                    self.secret(name);
                }
            }
            Request::PutWorkflow { text, .. } | Request::CheckWorkflow { text } | Request::Authorize(Intent::DeployWorkflow(text)) => self.new_workflow(text),
            Request::DeleteWorkflow { name } => self.replaced_workflow(name),
            Request::Images(request) => self.image_request(request),
            Request::States(request) => self.state_request(request),
            Request::RetryWorkflow { before, .. } => {
                let (name, text) = (&before.new.workflow, &before.new.text);
                self.document(DocKind::Workflow(name.clone()));
                // A retry runs the file of its first run, so it undoes a deletion or a later deploy.
                if cluster.workflows.get(name).is_none_or(|known| known.file.text != *text) {
                    let what = "retrying a run of a workflow that has since been changed or deleted";
                    self.items.push(Affected::Reserved(what.to_owned()));
                }
            }
            Request::Release { .. } => {
                self.items.push(Affected::Action(Action::ImageDelete));
                self.items.push(Affected::Data("binaries".to_owned()));
            }
            Request::SetMaintenance { service, page } => {
                self.document(DocKind::Service(service.clone()));
                // A page runs in the browsers of the service's users, like the service's own code.
                if page.as_ref().is_some_and(|page| page != DEFAULT_PAGE) {
                    self.items.push(Affected::Action(Action::ServiceDeploy));
                    self.service(service, None);
                }
            }
            Request::SetApiRoute(_) => self.document(DocKind::ApiRoute),
            // These give no program any input, or only inputs that its deployer declared.
            Request::Stop { service } | Request::StopWithRuns { service } | Request::Start { service } => {
                let names = cluster.sharers(service).map(|sharer| &sharer.name).chain([service]);
                names.for_each(|name| self.document(DocKind::Service(name.clone())));
            }
            Request::Scale { service, .. }
            | Request::Restart { service }
            | Request::Reload { service }
            | Request::Suspend { service, .. }
            | Request::OwnRuns { cron: service } => self.document(DocKind::Service(service.clone())),
            Request::Rebalance { services, .. } => services.iter().for_each(|name| self.document(DocKind::Service(name.clone()))),
            Request::RestartInstance(instance) => self.document(DocKind::Service(instance.service.clone())),
            Request::RenewSecret { name } => self.document(DocKind::Secret(name.clone())),
            Request::RenewCertificate { host } => match cluster.services_of_certificate(host) {
                [] => self.items.push(Affected::Reserved("renewing a certificate that no service uses".to_owned())),
                services => services.iter().for_each(|service| self.document(DocKind::Service(service.clone()))),
            },
            Request::StartWorkflow(start) => self.document(DocKind::Workflow(start.name.clone())),
            Request::PauseWorkflow { name, .. } => self.document(DocKind::Workflow(name.clone())),
            Request::Impact(operation) => self.impact(operation),
            Request::LabelNode { .. } | Request::DrainNode { .. } | Request::UncordonNode { .. } => {
                self.items.push(Affected::Action(Action::NodeControl));
            }
            // The API removes what is out of scope from these responses.
            Request::Problems | Request::References | Request::WhyWaits(_) | Request::Prove => {}
            Request::Upgrades(request) if request.is_reading() => {}
            Request::RevokeToken { id } if id == self.token_id => {}
            Request::AskForSecret { name, only_compares: true } => {
                self.items.push(Affected::Action(Action::SecretWrite));
                self.new_secret(&NewSecret::unchanged(name.clone()));
            }
            Request::AskForSecret { .. }
            | Request::AddressNode { .. } | Request::SetIngress { .. }
            | Request::Upgrades(_)
            | Request::ChangeAcme(_) | Request::RotateCertificates
            | Request::BackupTargets(_)
            | Request::Snapshots(crate::snapshots::Request::Adopt(_) | crate::snapshots::Request::ReportDamage(..))
            | Request::Settings(_)
            | Request::Notify(_)
            | Request::RemoveNode { .. }
            | Request::Leave(_)
            | Request::CreateTicket { .. }
            | Request::RevokeTicket { .. }
            | Request::CreateToken(_)
            | Request::RevokeToken { .. }
            | Request::PutTokenRule { .. }
            | Request::DeleteTokenRule { .. }
            // Only the node itself sends these.
            | Request::ByToken { .. }
            | Request::ByUser { .. }
            | Request::Exec(_)
            | Request::IdentifyStep(_)
            | Request::CleanStore(_)
            | Request::DrainForShutdown
            | Request::End
            | Request::PublishAudit(_)
            | Request::Admit(_)
            | Request::MembershipProof { .. } => self.items.push(Affected::Reserved("this request".to_owned())),
        }
    }

    /// The token of a step reaches exactly the step's state. The API removes what is out of scope from a list.
    fn state_request(&mut self, request: &crate::states::StateRequest) {
        match (request, request.name(), self.cluster.state_step(self.token_id)) {
            (_, name, Some((_, own))) if name == Some(own) => {}
            (_, _, Some(_)) => self.items.push(Affected::Reserved("using the state of another step".to_owned())),
            (crate::states::StateRequest::List(_), name, None) => {
                name.into_iter().for_each(|it| self.document(DocKind::State(it.clone())));
            }
            (_, name, None) => name.into_iter().for_each(|name| self.state(name.as_str())),
        }
    }

    /// A state holds the secrets of the steps that use it, and selects the providers that they run. In `pattern`, `*`
    /// stands for the rest of a name.
    fn state(&mut self, pattern: &str) {
        let (cluster, through) = (self.cluster, Object::new("state", pattern));
        self.name("state", pattern);
        self.items.push(Affected::Data(through.to_string()));
        let overlaps = |other: &String| workflow::tools::states_overlap(pattern, other);
        for (name, known) in &cluster.workflows {
            if known.outline.as_ref().is_none_or(|outline| outline.states.iter().any(overlaps)) {
                self.workflow(name, Some(&through));
            }
        }
    }

    fn image_request(&mut self, request: &ImageRequest) {
        match request {
            // This precedes every pull. A token that runs no programs must not make the node send requests either.
            ImageRequest::Platforms => self.items.push(Affected::Data("container images".to_owned())),
            ImageRequest::Find { user, .. } => {
                user.iter().for_each(|user| self.document(DocKind::Service(user.clone())));
            }
            ImageRequest::Login { secret, user } => {
                let Some(known) = self.cluster.secrets.all().get(secret) else { return };
                match user.as_ref().and_then(|user| self.cluster.login_user(secret, user)) {
                    Some(user) => {
                        self.document(DocKind::Service(user.clone()));
                        self.named_user(user, &Object::new("secret", secret));
                    }
                    None if known.services.is_empty() => self.document(DocKind::Secret(secret.clone())),
                    None => self.items.push(Affected::Reserved(format!("using `{secret}` for another name"))),
                }
            }
            // The name selects the program of everyone's next deploy.
            ImageRequest::Name { .. } => self.items.push(Affected::Reserved("naming an image".to_owned())),
            // The API does not pass on the layers, and removes what is out of scope from the list.
            ImageRequest::Layers | ImageRequest::List => {}
        }
    }

    fn deletion(&mut self, service: &ServiceName) {
        self.document(DocKind::Service(service.clone()));
        self.service(service, None);
        for rev in self.cluster.services.get(service).into_iter().flat_map(Service::kept) {
            self.users_of_programs(&rev.spec, &rev.revision.images);
        }
    }

    /// A part that keeps its revision is not affected, so a token need not be able to deploy the app's database.
    fn up(&mut self, up: &Up) {
        self.document(DocKind::App(up.app.clone()));
        // If the request is invalid, every part counts, so that the refusal reveals nothing outside the scope.
        let plan = self.cluster.plan_up(up).ok();
        for (at, part) in up.parts.iter().enumerate() {
            if plan.as_ref().is_none_or(|plan| plan.parts[at].draft.is_some()) {
                match part.owns_shared_volumes() {
                    true => self.document(DocKind::Service(part.spec.name.clone())),
                    false => self.revision(&part.spec, &part.images, &part.files),
                }
                if part.owns_shared_volumes() || part.spec.shares_volumes() {
                    self.sharers(&up.app);
                }
                self.renamed_volumes(&part.spec, Some(&up.app));
                part.files.iter().for_each(|file| self.new_file(file));
            }
        }
        let parts = plan.iter().flat_map(|plan| plan.parts.iter().zip(&up.parts));
        for (planned, _) in parts.filter(|(_, part)| !part.owns_shared_volumes()) {
            self.deleted_data(&planned.spec, planned.draft.as_ref().and_then(|draft| draft.origin));
        }
        plan.iter().for_each(|plan| self.removed_parts(&plan.removed));
    }

    fn app_rollback(&mut self, rollback: &AppRollback) {
        self.document(DocKind::App(rollback.app.clone()));
        let Ok(plan) = self.cluster.plan_app_rollback(rollback) else { return };
        for name in plan.secrets.keys() {
            self.items.push(Affected::Action(Action::SecretWrite));
            self.document(DocKind::Secret(name.clone()));
            self.secret(name);
        }
        for planned in &plan.parts {
            let Some(draft) = &planned.draft else { continue };
            let is_owner = planned.spec.owns_shared_volumes(!draft.images.is_empty());
            if is_owner || planned.spec.shares_volumes() {
                self.sharers(&rollback.app);
            }
            self.renamed_volumes(&planned.spec, Some(&rollback.app));
            if is_owner {
                continue;
            }
            self.deleted_service(&planned.spec.name, true);
            self.deleted_data(&planned.spec, draft.origin);
            self.earlier_revision(&planned.spec, &draft.images);
        }
        self.removed_parts(&plan.removed);
    }

    fn removed_parts(&mut self, services: &[ServiceName]) {
        for service in services {
            self.items.push(Affected::Action(Action::ServiceDelete));
            self.deletion(service);
        }
    }

    fn impact(&mut self, operation: &Operation) {
        match operation {
            Operation::Drain(_) | Operation::Leave(_) | Operation::Remove(_) => {
                self.items.push(Affected::Action(Action::NodeControl));
            }
            Operation::Delete(kind) => self.document(kind.clone()),
            Operation::DeleteVolumes { which, .. } => self.document(DocKind::Service(which.service.clone())),
        }
    }

    /// A stored object that the request names.
    fn document(&mut self, kind: DocKind<'_>) {
        let reserved = match kind {
            DocKind::Service(name) | DocKind::Maintenance(name) => return self.name("service", name),
            DocKind::Transfer(instance) => return self.name("service", instance.service),
            DocKind::App(name) => return self.name("app", name),
            DocKind::Workflow(name) => return self.name("workflow", name),
            DocKind::Secret(name) => return self.name("secret", name),
            DocKind::File(name) => return self.name("shared file", name),
            DocKind::State(name) => return self.name("state", name),
            DocKind::ApiRoute => "the API's route",
            // No name of these is in a scope. Requests about some of them are checked by the services that use them.
            DocKind::Node(_)
            | DocKind::Image
            | DocKind::Certificate(_)
            | DocKind::Renewal(_)
            | DocKind::AcmeSettings
            | DocKind::Snapshot
            | DocKind::SnapshotOrders(_)
            | DocKind::Backups
            | DocKind::Setting(_)
            | DocKind::TokenRule(_)
            | DocKind::Token(_)
            | DocKind::Upgrade
            | DocKind::NodeOrder
            | DocKind::Admission(_)
            | DocKind::Removal(_)
            | DocKind::Unknown => "this request",
        };
        self.items.push(Affected::Reserved(reserved.to_owned()));
    }

    fn name(&mut self, kind: &'static str, name: impl ToString) {
        self.items.push(Affected::Name(Object::new(kind, name)));
    }

    fn program(&mut self, owner: Object, through: Option<&Object>, spec: &ServiceSpec) {
        self.items.push(Affected::Program { owner, through: through.cloned(), privileges: Some(spec.privileges()) });
    }

    fn unknown_program(&mut self, owner: Object, through: Option<&Object>) {
        self.items.push(Affected::Program { owner, through: through.cloned(), privileges: None });
    }

    /// A program that the request defines, and what the program can read. `own` are the files that come with it.
    fn new_program(&mut self, spec: &ServiceSpec, step: Option<&str>, own: &[NewFile]) {
        let cluster = self.cluster;
        match &spec.mode {
            RunMode::Job(job) => {
                self.name("job", &spec.name);
                if job.queue.as_str() != QUEUE_DEFAULT {
                    self.name("queue", &job.queue);
                }
            }
            RunMode::Service | RunMode::Cron(_) => self.document(DocKind::Service(spec.name.clone())),
        }
        self.items.push(Affected::NewProgram { step: step.map(str::to_owned), privileges: spec.privileges() });
        for name in spec.secrets() {
            let users = cluster.secrets.all().get(name).map(|secret| &secret.services);
            self.read(Object::new("secret", name), users, &spec.name);
        }
        // With `onChange`, a program gets the shared file of the same name instead of its own.
        let is_own = |name: &&FileName| !spec.on_change.is_followed() && own.iter().any(|file| file.name == **name);
        for name in spec.files().filter(|name| !is_own(name)) {
            self.read(Object::new("shared file", name), cluster.files.get(name).map(|file| &file.services), &spec.name);
        }
    }

    /// A secret or file that a new program reads under the name `reader`. If its `--for` has that name, it need not be
    /// in scope, but the name must not belong to a program that is out of the token's reach.
    fn read(&mut self, object: Object, users: Option<&BTreeSet<ServiceName>>, reader: &ServiceName) {
        match users.is_some_and(|users| users.contains(reader)) {
            true => self.named_user(reader, &object),
            false => self.items.push(Affected::Name(object)),
        }
    }

    /// The service and the workflow that a name in `--for` refers to.
    fn named_user(&mut self, name: &ServiceName, through: &Object) {
        self.service(name, Some(through));
        self.workflow(&WorkflowName::from_service_name(name), Some(through));
    }

    /// A new revision of a service, with the revisions whose data it takes over.
    fn revision(&mut self, spec: &ServiceSpec, images: &[Image], own: &[NewFile]) {
        self.new_program(spec, None, own);
        self.service(&spec.name, None);
        self.deleted_service(&spec.name, false);
        self.users_of_programs(spec, images);
        self.traffic(spec);
        self.mounted_volumes(spec, self.cluster.origin_of(&spec.name));
    }

    /// The last program of each volume that a new revision mounts, even if the service was deleted since.
    fn mounted_volumes(&mut self, spec: &ServiceSpec, origin: u32) {
        let cluster = self.cluster;
        for name in spec.volumes.iter().map(|volume| &volume.name) {
            let mut held = cluster.reports.volumes_of(&spec.name).map(|(_, held)| &held.id);
            if let Some(last) = cluster.last_to_mount(&spec.name, origin, name) {
                self.program(Object::new("service", &spec.name), Some(&Object::new("volume", name)), &last);
            } else if let Some(id) = held.find(|id| id.origin == origin && id.name == *name) {
                self.volume(id);
            }
        }
    }

    /// The services that a new revision shares a host with or connects to, and the secrets of its routes. What
    /// the service already has does not count, because its deployer has accepted that.
    fn traffic(&mut self, spec: &ServiceSpec) {
        let (cluster, name) = (self.cluster, &spec.name);
        let routes = spec.traffic.routes.iter().filter(|route| !cluster.traffic.serves(name, route));
        for (host, tls) in routes.map(|route| (&route.host, &route.tls)).collect::<BTreeMap<_, _>>() {
            // A host takes its requests from the wildcard that matches it.
            let wildcard = host.split_once('.').map(|(_, domain)| format!("*.{domain}")).unwrap_or_default();
            for other in [host, &wildcard].into_iter().flat_map(|host| cluster.traffic.host_services(host)) {
                self.service(other, Some(&Object::new("host", host)));
            }
            if let Tls::Secret(secret) = tls {
                self.read(
                    Object::new("secret", secret),
                    cluster.secrets.all().get(secret).map(|it| &it.services),
                    name,
                );
            }
        }
        let passwords = spec.traffic.routes.iter().filter_map(|route| route.options.basic_auth.as_ref());
        for secret in
            passwords.filter(|secret| !cluster.traffic.passwords().any(|(it, _, of)| (it, of) == (secret, name)))
        {
            self.read(Object::new("secret", secret), cluster.secrets.all().get(secret).map(|it| &it.services), name);
        }
        let before = cluster.services.get(name).map_or(&[][..], |service| &service.current.spec.traffic.connect);
        for entry in spec.traffic.connect.iter().filter(|entry| !before.contains(entry)) {
            self.document(DocKind::Service(entry.service.clone()));
            self.service(&entry.service, None);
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

    /// The target of a rollback or a restore, which also brings back its deleted files.
    fn earlier_revision(&mut self, spec: &ServiceSpec, images: &[Image]) {
        self.program(Object::new("earlier revision of", &spec.name), None, spec);
        self.revision(spec, images, &[]);
        for name in spec.files().filter(|name| self.cluster.files.get(name).is_none()) {
            self.users_of_file(name);
        }
    }

    /// The last program that mounted a volume. Volumes and snapshots outlive their service, whose name is reusable.
    fn volume(&mut self, id: &VolumeId) {
        let name = &id.instance.service;
        self.document(DocKind::Service(name.clone()));
        if self.cluster.services.get(name).is_some_and(Service::owns_shared_volumes) {
            return self.service(name, None);
        }
        match self.cluster.last_to_mount(name, id.origin, &id.name) {
            Some(last) => self.program(Object::new("service", name), Some(&Object::new("volume", &id.name)), &last),
            None => self.items.push(Affected::Reserved(format!("using `{id}`, whose program is no longer known,"))),
        }
    }

    /// The programs of an existing service.
    fn service(&mut self, name: &ServiceName, through: Option<&Object>) {
        let (cluster, owner) = (self.cluster, || Object::new("service", name));
        if cluster.services.unreadable().contains(name) {
            self.unknown_program(owner(), through);
        }
        let own = cluster.services.get(name).filter(|service| !service.owns_shared_volumes());
        for service in own.into_iter().chain(cluster.sharers(name)) {
            let owner = || Object::new("service", &service.name);
            cluster.live_revisions(service).for_each(|rev| self.program(owner(), through, &rev.spec));
        }
    }

    /// The programs that mount the shared volumes of an app, and thus read what any of them writes.
    fn sharers(&mut self, app: &AppName) {
        if let Some(owner) = narun_spec::app::owner_name(app) {
            self.service(&owner, None);
        }
    }

    /// The last programs that had a new revision's volumes under other names.
    fn renamed_volumes(&mut self, spec: &ServiceSpec, app: Option<&AppName>) {
        let cluster = self.cluster;
        let names = cluster.next_renames(spec, cluster.origin_of(&spec.name), app).into_iter();
        for key in names.flat_map(|it| [it.from, it.to]).collect::<BTreeSet<_>>() {
            let is_held = cluster.reports.volumes_of(&key.service).any(|(_, held)| VolumeKey::of(&held.id) == key);
            if is_held || cluster.services.declares(&key) {
                self.volume(&key.at(0));
            }
        }
    }

    /// The last program of a deleted service, if the request needs its data, or that was kept for the next service of
    /// that name.
    fn deleted_service(&mut self, name: &ServiceName, is_needed: bool) {
        let Some(last) = self.cluster.last_of_deleted(name).filter(|last| is_needed || last.keep_data) else {
            return;
        };
        let owner = Object::new("deleted service", name);
        match ServiceSpec::from_stored(&last.spec) {
            Ok(spec) => self.program(owner, None, &spec),
            Err(_) => self.unknown_program(owner, None),
        }
    }

    /// The last programs that had the data which a deleted service gets back.
    fn deleted_data(&mut self, spec: &ServiceSpec, origin: Option<u32>) {
        let Some(origin) = origin else { return };
        if let Some(last) = self.cluster.restorable(&spec.name).iter().rfind(|rev| rev.revision.origin == origin) {
            self.program(Object::new("deleted service", &spec.name), None, &last.spec);
        }
        self.mounted_volumes(spec, origin);
    }

    /// The programs of an existing workflow and of all workflows that include it. The steps of a run pass outputs and
    /// files to each other, so what reaches one step reaches them all.
    fn workflow(&mut self, name: &WorkflowName, through: Option<&Object>) {
        let cluster = self.cluster;
        let found = cluster.workflows_including(name);
        let itself = Object::new("workflow", name);
        for (user, known) in found.into_iter().filter_map(|user| cluster.workflows.get_key_value(user)) {
            let (owner, through) = (Object::new("workflow", user), through.or((user != name).then_some(&itself)));
            let Some(outline) = &known.outline else {
                self.unknown_program(owner, through);
                continue;
            };
            for privileges in &outline.privileges {
                let (owner, through, privileges) = (owner.clone(), through.cloned(), Some(privileges.clone()));
                self.items.push(Affected::Program { owner, through, privileges });
            }
            // A workflow without programs of its own still decides when those of others run, and with which inputs.
            let own = cluster.tokens.get(self.token_id).map(|token| token.grant());
            if known.file.deployer.as_ref().is_none_or(|deployer| Some(&deployer.grant) != own.as_ref()) {
                self.foreign_workflow(owner, through, outline);
            }
        }
        self.items.extend(cluster.deployers_behind(name, through));
    }

    /// A workflow that was deployed with other rights is affected like the workflows that it uses.
    fn foreign_workflow(&mut self, owner: Object, through: Option<&Object>, outline: &workflow::outline::Outline) {
        let cluster = self.cluster;
        self.items.push(Affected::Within { owner: owner.clone(), through: through.cloned() });
        self.items.push(Affected::Data(owner.to_string()));
        let (mut found, mut open) = (BTreeSet::new(), vec![outline]);
        while let Some(outline) = open.pop() {
            let used = cluster.outlines().filter(|(name, _)| outline.uses.contains(name.as_str()));
            for (_, used) in used.filter(|(name, _)| found.insert(*name)) {
                open.push(used);
                self.items.extend(used.privileges.iter().map(|privileges| Affected::Program {
                    owner: owner.clone(),
                    through: through.cloned(),
                    privileges: Some(privileges.clone()),
                }));
            }
        }
    }

    fn replaced_workflow(&mut self, name: &WorkflowName) {
        self.document(DocKind::Workflow(name.clone()));
        self.workflow(name, None);
    }

    fn new_workflow(&mut self, text: &str) {
        let Ok(parsed) = Workflow::parse(text) else {
            return self.items.push(Affected::Reserved("storing an invalid workflow".to_owned()));
        };
        self.document(DocKind::Workflow(parsed.name.clone()));
        for step in &parsed.steps {
            match &step.work {
                workflow::Work::Job { spec, recipe } => {
                    self.new_program(spec, Some(&step.name), &[]);
                    self.items.extend(recipe.deploy.as_ref().map(|_| Affected::Action(Action::ServiceDeploy)));
                    if let Some(pattern) = recipe.state_pattern() {
                        self.items.extend([Action::StateRead, Action::StateWrite].map(Affected::Action));
                        self.state(&pattern);
                    }
                    if let Some(name) = recipe.image.trim().split(':').next().filter(|name| !name.is_empty()) {
                        self.name("program of", name);
                    }
                }
                workflow::Work::Uses { workflow, .. } => {
                    self.name("workflow", workflow);
                    self.items.push(Affected::Action(Action::WorkflowRun));
                }
                workflow::Work::Approval(_) => {}
            }
        }
        self.webhook_secrets(&parsed);
        self.replaced_workflow(&parsed.name);
    }

    /// The node reads these secrets for the workflow, and sends one of them to a URL in the file. That needs the same
    /// rights as a step that reads them.
    fn webhook_secrets(&mut self, parsed: &Workflow) {
        let has_program = parsed.steps.iter().any(|step| matches!(step.work, workflow::Work::Job { .. }));
        for name in parsed.triggers.webhook.iter().flat_map(|webhook| webhook.secrets()) {
            if !has_program {
                let what = "a secret in the webhook of a workflow that runs no program of its own";
                self.items.push(Affected::Reserved(what.to_owned()));
            }
            let users = self.cluster.secrets.all().get(name).map(|secret| &secret.services);
            self.read(Object::new("secret", name), users, &parsed.name.to_service_name());
        }
    }

    /// The workflows whose `image` may select one of a revision's binaries.
    fn users_of_programs(&mut self, spec: &ServiceSpec, images: &[Image]) {
        let (cluster, through) = (self.cluster, Object::new("program of", &spec.name));
        let selects = |name: &String| images.iter().any(|image| can_select(name, &spec.name, &spec.tag, image));
        for (workflow, _) in cluster.outlines().filter(|(_, outline)| outline.images.iter().any(selects)) {
            self.workflow(workflow, Some(&through));
        }
    }

    fn new_file(&mut self, new: &NewFile) {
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
    fn file(&mut self, name: &FileName) {
        self.users_of_file(name);
        if let Some(known) = self.cluster.files.get(name) {
            self.stored(Object::new("shared file", name), &known.services);
        }
    }

    fn users_of_file(&mut self, name: &FileName) {
        let mounts = |spec: &ServiceSpec| spec.files().any(|file| file == name);
        self.users(&Object::new("shared file", name), &Used::File(name.clone()), mounts, |outline| {
            outline.files.contains(name)
        });
    }

    fn new_secret(&mut self, new: &NewSecret) {
        let cluster = self.cluster;
        self.document(DocKind::Secret(new.name.clone()));
        self.secret(&new.name);
        new.services.iter().flatten().for_each(|user| self.document(DocKind::Service(user.clone())));
        let Some((known, names)) = cluster.secrets.all().get(&new.name).zip(new.nodes.as_ref()) else { return };
        let is_listed = |name| cluster.nodes.by_name(name).is_some_and(|member| known.nodes.contains(&member.key));
        if !known.nodes.is_empty() && (names.is_empty() || !names.iter().all(is_listed)) {
            self.items.push(Affected::Reserved(format!("letting more nodes read the secret `{}`", new.name)));
        }
    }

    /// A change of a secret, which may not exist yet.
    fn secret(&mut self, name: &SecretName) {
        let (cluster, through) = (self.cluster, Object::new("secret", name));
        let used = Used::Secret(name.clone());
        self.users(&through, &used, |spec| spec.uses_secret(name), |outline| outline.secrets.contains_key(name));
        self.users_in_traffic(name);
        // Jobs and steps get the value that a secret has when they start.
        for (work, body) in &self.survey.unstarted {
            match cluster.rev_of_job(body) {
                Some(rev) if !rev.spec.uses_secret(name) => continue,
                Some(rev) => self.program(Object::new("queued job", &rev.spec.name), Some(&through), &rev.spec),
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
}
