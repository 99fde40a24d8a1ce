//! Lists everything that a request names, replaces or feeds. Pure.
//!
//! The match on requests is exhaustive, so a new request does not compile until it is classified. For a change of a
//! secret, the engine first asks the ledger which queued jobs use it, and refuses the change if it gets no response.

mod inputs;
mod references;
mod workflows;

use std::collections::BTreeSet;
use std::sync::Arc;

use narun_core::ids::{AppName, NodeName};
use narun_core::ids::{ServiceName, TargetName, VolumeId, VolumeName, WorkflowName};
use narun_core::image::Image;
use narun_core::oci::login::LoginName;
use narun_crdt::access::Action;
use narun_crdt::catalog::DocKey;
use narun_crdt::doc_kind::DocKind;
use narun_crdt::revision::Revision;
use narun_crdt::revision::VolumeKey;
use narun_crdt::traffic::DEFAULT_PAGE;
use narun_ledger_core::survey::Survey;
use narun_spec::workflow;
use narun_spec::{NamedPlace, Place, Placement, RunMode, ServiceSpec};

use super::{Affected, Demand, Intent, Object};
use crate::ClusterState;
use crate::apps::{AppRollback, Up};
use crate::blobs::containers::ImageRequest;
use crate::impact::Operation;
use crate::input::{NewFile, NewSecret, Request};
use crate::services::{Rev, Service};
use crate::view::RevisionHealth;

impl ClusterState {
    /// Everything that a request of the token `token_id` affects. `survey` has the unstarted work, if the request
    /// [changes a secret](Request::changes_secret).
    pub(crate) fn affected_by(&self, request: &Request, token_id: &str, survey: &Survey) -> Vec<Affected> {
        let mut list = List { cluster: self, token_id, survey, app: None, restorable: None, items: Vec::new() };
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
    /// The app that the request deploys.
    app: Option<AppName>,
    /// The deleted services, once a claim has needed them.
    restorable: Option<Vec<Arc<ServiceSpec>>>,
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
                let actions = cluster.actions_of_snapshot(take);
                self.items.extend(actions.iter().copied().map(Affected::Action));
                if actions.contains(&Action::ServiceDeploy) {
                    self.service(&take.which.service, None);
                    let targets = take.to.iter().filter_map(|name| TargetName::new(name.as_str()).ok());
                    targets.for_each(|target| self.backup_target(&target, &take.which.service));
                }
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
                self.program(Object::of_job(spec), None, spec);
                self.new_program(spec, None, &[]);
            }
            Request::PrepareOneOff(new) => {
                self.items.push(Affected::Action(Action::ProgramExec));
                self.document(DocKind::Service(new.service.clone()));
                self.service(&new.service, None);
                if let Some(rev) = cluster.services.get(&new.service).map(|it| cluster.revision_for_one_off(it)) {
                    self.program(Object::new("service", &new.service), None, &rev.spec);
                    self.items.push(Affected::Memory(Demand { is_job: true, instances: 1, ..cluster.demand_of(&rev.spec) }));
                }
            }
            Request::Authorize(Intent::UseOneOff { spec, is_repeated }) => {
                self.items.push(Affected::Action(Action::ProgramExec));
                self.program(Object::new("program of", &spec.name), None, spec);
                // The service may have lost a secret or a connection since.
                if *is_repeated {
                    self.references(spec, &[]);
                    self.items.push(Affected::Memory(cluster.demand_of(spec)));
                }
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
            Request::Scale { service, node, replicas } => self.scaling(service, node.as_ref(), *replicas),
            Request::Restart { service }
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
            | Request::FindPort(_)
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
            ImageRequest::Login { image, user, is_job } => self.login(image, user.as_ref(), *is_job),
            // The name selects the program of everyone's next deploy.
            ImageRequest::Name { .. } => self.items.push(Affected::Reserved("naming an image".to_owned())),
            // The API does not pass on the layers, and removes what is out of scope from the list.
            ImageRequest::Layers | ImageRequest::List => {}
        }
    }

    fn scaling(&mut self, name: &ServiceName, node: Option<&NodeName>, replicas: u32) {
        self.document(DocKind::Service(name.clone()));
        let Some(spec) = self.cluster.services.get(name).map(|service| &service.current.spec) else { return };
        let (mut scaled, before) = (ServiceSpec::clone(spec), self.cluster.demand_of(spec));
        match &mut scaled.placement {
            Placement::Cluster { replicas: count } | Placement::EachNode { replicas: count } => *count = replicas,
            Placement::Named(places) => {
                let place = node.map_or_else(|| Place::Local, |node| Place::Node(node.clone()));
                places.retain(|it| node.is_some() && it.node != place);
                places.push(NamedPlace { node: place, replicas });
            }
        }
        let after = self.cluster.demand_of(&scaled);
        self.items.extend((after.instances > before.instances).then_some(Affected::Memory(after)));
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
        self.app = Some(up.app.clone());
        // If the request is invalid, every part counts, so that the refusal reveals nothing outside the scope.
        let plan = self.cluster.plan_up(up).ok();
        for (at, part) in up.parts.iter().enumerate() {
            if plan.as_ref().is_none_or(|plan| plan.parts[at].draft.is_some()) {
                match part.owns_shared_volumes() {
                    true => self.shared_volumes(&part.spec),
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

    /// The part that owns the shared volumes of an app, and has no program.
    fn shared_volumes(&mut self, spec: &ServiceSpec) {
        self.document(DocKind::Service(spec.name.clone()));
        self.references(spec, &[]);
    }

    fn app_rollback(&mut self, rollback: &AppRollback) {
        self.document(DocKind::App(rollback.app.clone()));
        self.app = Some(rollback.app.clone());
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
                self.shared_volumes(&planned.spec);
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
            self.items.push(Affected::Memory(Demand {
                name: service.clone(),
                is_job: false,
                instances: 0,
                each_mb: 0,
            }));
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
        self.items.push(Affected::Program {
            owner,
            through: through.cloned(),
            privileges: Some(self.cluster.privileges_of(spec)),
        });
    }

    fn unknown_program(&mut self, owner: Object, through: Option<&Object>) {
        self.items.push(Affected::Program { owner, through: through.cloned(), privileges: None });
    }

    /// A program that the request defines, and what the program can read. `own` are the files that come with it.
    fn new_program(&mut self, spec: &ServiceSpec, step: Option<&str>, own: &[NewFile]) {
        match &spec.mode {
            RunMode::Job(_) => self.items.push(Affected::Name(Object::of_job(spec))),
            RunMode::Service | RunMode::Cron(_) => self.document(DocKind::Service(spec.name.clone())),
        }
        let part = self.app.as_ref().and_then(|app| spec.name.as_str().strip_prefix(&format!("{app}-")));
        let label = step.map(|step| format!("step `{step}`")).or(part.map(|part| format!("service `{part}`")));
        self.items.push(Affected::NewProgram { label, privileges: self.cluster.privileges_of(spec) });
        // A build has the limit of its service, which is not running yet or is about to be replaced.
        self.items.extend((!spec.is_build()).then(|| Affected::Memory(self.cluster.demand_of(spec))));
        self.references(spec, own);
    }

    /// A secret or file that a new program reads under the name `reader`. If its `--for` has that name, it need not be
    /// in scope, but the name must not belong to a program that is out of the token's reach.
    fn read(&mut self, object: Object, users: Option<&BTreeSet<ServiceName>>, reader: &ServiceName) {
        match users.is_some_and(|users| users.contains(reader)) {
            true => self.named_user(reader, &object),
            false => self.items.push(Affected::Name(object)),
        }
    }

    /// The service, the app and the workflow that a name in `--for` refers to.
    fn named_user(&mut self, name: &ServiceName, through: &Object) {
        let parts = name.as_str().parse().map(|app| self.cluster.live_parts(&app)).unwrap_or_default();
        let is_login = through.kind == "secret" && LoginName::of_secret(&through.name).is_some();
        parts.iter().filter(|_| is_login).chain([name]).for_each(|it| self.service(it, Some(through)));
        self.workflow(&WorkflowName::from_service_name(name), Some(through));
    }

    /// A new revision of a service, with the revisions whose data it takes over.
    fn revision(&mut self, spec: &ServiceSpec, images: &[Image], own: &[NewFile]) {
        self.new_program(spec, None, own);
        self.service(&spec.name, None);
        self.deleted_service(&spec.name, false);
        self.users_of_programs(spec, images);
        self.new_part(&spec.name);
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
}
