//! Handles client requests. Pure: everything is validated before anything is changed.

use std::collections::BTreeSet;

use narun_core::ids::{InstanceId, NodeKey, NodeName, ServiceName};
use narun_core::image::Image;
use narun_core::refusal::{Refusal, RefusalCode};
use narun_core::time::Mono;
use narun_crdt::admission::ADDRESSES_MAX;
use narun_crdt::app::PartOf;
use narun_crdt::catalog::{DocKey, Entry};
use narun_crdt::doc_kind::DocKind;
use narun_crdt::document::RevisionId;
use narun_crdt::places::Places;
use narun_crdt::revision::{DESIRED_LEN_MAX, Observed, Revision};
use narun_crdt::shared_file::Pinned;
use narun_crdt::ticket::Ticket;
use narun_ledger_core::question::Question;
use narun_ledger_core::survey::{Survey, SurveyScope};
use narun_spec::{NamedPlace, Place, Placement, REPLICAS_MAX, RunMode, ServiceSpec, inherit};

use crate::access::rules::{delete_token_rule, put_token_rule};
use crate::access::tokens::{create_token, revoke_token};
use crate::backups::requests::backup_target_request;
use crate::blobs::containers::image_request;
use crate::blobs::references::release_revisions;
use crate::catalog::audit::publish_audit;
use crate::certificates::settings::{change_acme, renew_certificate};
use crate::cluster::addresses::to_dial;
use crate::cluster::node_settings::{address_node, drain_node, label_node, uncordon_node};
use crate::cluster::shutdown_drain::ShutdownDrain;
use crate::cluster::tickets::Grant;
use crate::compat::Feature;
use crate::effect::Response;
use crate::files::same_files;
use crate::impact::Operation;
use crate::input::{Deploy, NewFile, Request};
use crate::instances::exec::plan_exec;
use crate::ledger_calls::Call;
use crate::mutation::Edit;
use crate::out::Out;
use crate::runs::submission::prepare_submission;
use crate::secrets::{ask_for_secret, change_secret, delete_secret, put_secret, renew_secret};
use crate::services::dry_runs::Preview;
use crate::services::eligibility::held_against;
use crate::services::outcomes::is_given_up;
use crate::services::programs::{self, PATH_LEN_MAX, PROGRAMS_MAX};
use crate::services::releases::prepare_builds;
use crate::services::undelete::DELETE;
use crate::services::{Rev, Service};
use crate::settings::settings_request;
use crate::snapshots::requests::snapshot_request;
use crate::traffic::settings::{forget_maintenance, set_api_route, set_maintenance};
use crate::transfers::requests::transfer_request;
use crate::upgrades::requests::upgrade_request;
use crate::volumes::deletion::{delete_volumes, undelete_volumes};
use crate::workflows::start::Client;
use crate::{ClusterState, Engine};

/// The maximum number of services in a cluster.
pub(crate) const SERVICES_MAX: usize = 10_000;

pub(crate) type Answer = Result<Response, Refusal>;

/// The causes recorded in the revisions that `cron pause` and `cron resume` write.
pub(crate) const PAUSE: &str = "pause";
pub(crate) const RESUME: &str = "resume";

impl Engine {
    pub(crate) fn apply_request(&mut self, id: u64, request: Request, out: &mut Out) {
        if let Request::ByUser { name, request } = request {
            self.cluster.requester = Some(name);
            self.apply_request(id, *request, out);
            self.cluster.requester = None;
            return;
        }
        match self.cluster.survey_scope(&request).filter(|_| self.cluster.may_survey()) {
            Some(scope) => self.call(Call::ForRequest(id, Box::new(request)), Question::Survey(scope), out),
            None if request.is_for_problems() && self.cluster.may_ask_for_failures() => {
                self.call(Call::ForRequest(id, Box::new(request)), Question::Failed, out);
            }
            None => self.execute(id, request, None, out),
        }
    }

    /// Executes a request. `survey` is `None` if the request needs none or the ledger is unavailable.
    pub(crate) fn execute(&mut self, id: u64, mut request: Request, survey: Option<&Survey>, out: &mut Out) {
        self.cluster.apply_defaults_to(&mut request);
        let (request, deployer) = match request {
            Request::ByToken { id: token, request } => match self.cluster.authorize_token(&token, &request, survey) {
                Ok(deployer) => (*request, deployer),
                Err(refusal) => return out.answer(id, Err(refusal)),
            },
            request => (request, None),
        };
        let no_survey = Survey::default();
        let survey = survey.unwrap_or(&no_survey);
        let is_reading = request.is_reading();
        if let Some(refusal) = self.why_unwritable().filter(|_| !is_reading) {
            return out.answer(id, Err(refusal));
        }
        let response = match request {
            Request::ByToken { .. } | Request::ByUser { .. } => Err(Refusal::invalid("a request has only one sender")),
            Request::Authorize(_) => Ok(Response::Authorized),
            Request::End => return self.end_with_instances(id),
            Request::DrainForShutdown => {
                return (self.cluster.shutdown_drain, self.dirty.cluster) = (ShutdownDrain::Until(id), true);
            }
            Request::Deploy(deploy) => match self.deploy(id, *deploy, out) {
                Some(answer) => answer,
                None => return,
            },
            Request::PrepareJob(submission) => prepare_submission(&self.cluster, *submission, out),
            Request::PrepareBuilds(submission) => prepare_builds(&self.cluster, *submission, out),
            Request::StartWorkflow(start) => {
                return self.components.starts.start_workflow(&self.cluster, Client::Request(id), *start, out);
            }
            Request::RetryWorkflow { before, by } => {
                return self.components.starts.retry_workflow(&self.cluster, id, before, by, out);
            }
            Request::CheckWorkflow { text } => {
                return self.components.starts.check_workflow(&self.cluster, id, text, deployer, out);
            }
            Request::Impact(operation) => self.cluster.impact(&operation, survey).map(Response::Impact),
            Request::Problems => {
                self.components.checkup.search_problems(&self.cluster, out);
                Ok(Response::Problems(self.problems(&self.view())))
            }
            Request::References => Ok(Response::References(self.cluster.references())),
            Request::Release { which, dry_run } => release_revisions(&self.cluster, &which, dry_run, out),
            Request::CleanStore(cleanup) => Ok(self.clean_store(&cleanup, out)),
            Request::Exec(exec) => plan_exec(&self.cluster, *exec, out),
            Request::WhyWaits(body) => Ok(Response::Waits(self.cluster.why_waits(&body))),
            Request::PutFile(new) => match self.cluster.all_know("shared files", Feature::SharedFiles) {
                Ok(()) => self.put_file(*new, out),
                Err(refusal) => Err(refusal),
            },
            Request::DeleteFile { name, force } => self.delete_file(&name, force, out),
            Request::SealFor(new) => self.cluster.seal_for(&new),
            Request::PutSecret(sealed) => put_secret(&self.cluster, *sealed, out),
            Request::ChangeSecret(new) => change_secret(&self.cluster, *new, out),
            Request::RenewSecret { name } => renew_secret(&self.cluster, &name, out),
            Request::ChangeAcme(change) => change_acme(&self.cluster, *change, out),
            Request::Settings(request) => settings_request(&self.cluster, *request, out),
            Request::Notify(request) => self.components.notifications.notify_request(&self.cluster, *request, out),
            Request::RenewCertificate { host } => renew_certificate(&self.cluster, &host, out),
            Request::AskForSecret { name } => ask_for_secret(&self.cluster, &name, out),
            Request::DeleteSecret { name, force } => delete_secret(&self.cluster, &name, force, survey, out),
            Request::Delete { service, keep_data } => Ok(self.delete(&service, keep_data, out)),
            Request::Up(up) => self.up(&up, out),
            Request::RollBackApp(rollback) => self.roll_back_app(&rollback, out),
            Request::DeleteApp { app, keep_data } => self.delete_app(&app, keep_data, out),
            Request::Restore { service, revision } => self.restore_service(&service, revision, out),
            Request::RollBack { service, revision } => self.roll_back(&service, revision, out),
            Request::DeleteVolumes { which, now } => delete_volumes(&self.cluster, &which, now, out),
            Request::Transfer(request) => match transfer_request(&self.cluster, id, *request, out) {
                Some(answer) => answer,
                None => return,
            },
            Request::Snapshots(request) => snapshot_request(&self.cluster, request, out),
            Request::BackupTargets(request) => {
                backup_target_request(&self.cluster, *request, out).map(Response::BackupTargets)
            }
            Request::UndeleteVolumes(which) => undelete_volumes(&self.cluster, &which, out),
            Request::Scale { service, node, replicas } => self.scale(&service, node.as_ref(), replicas, out),
            Request::Stop { service } => self.stop(&service, out),
            Request::StopWithRuns { service } => self.stop_with_runs(&service, out),
            Request::Start { service } => self.start(&service, out),
            Request::Restart { service } => self.restart(&service, out),
            Request::Rebalance { services, dry_run } => self.rebalance(&services, dry_run, out),
            Request::RestartInstance(instance) => self.restart_instance(&instance, out),
            Request::Reload { service } => self.reload(&service, out),
            Request::Suspend { service, suspended } => self.suspend(&service, suspended, out),
            Request::LabelNode { node, set, remove } => label_node(&self.cluster, &node, set, &remove, out),
            Request::AddressNode { node, addresses } => address_node(&self.cluster, &node, addresses, out),
            Request::SetMaintenance { service, page } => set_maintenance(&self.cluster, &service, page, out),
            Request::SetApiRoute(route) => set_api_route(&self.cluster, route, out),
            Request::DrainNode { node } => drain_node(&self.cluster, &node, out),
            Request::Upgrades(request) => upgrade_request(&self.cluster, *request, out),
            Request::UncordonNode { node } => {
                self.cluster.nodes.by_name(&node).inspect(|member| self.components.handover.cancel(&member.key));
                uncordon_node(&self.cluster, &node, out)
            }
            Request::CreateTicket { ttl, uses, role, secret } => {
                self.create_ticket(Grant { ttl, uses, role }, secret, out)
            }
            Request::RevokeTicket { ticket } => {
                self.dirty.view = true;
                self.tickets.revoke(&ticket, out).map(|()| Response::Revoked)
            }
            Request::CreateToken(new) => create_token(&self.cluster, *new, out),
            Request::RevokeToken { id } => revoke_token(&self.cluster, &id, out),
            Request::Images(request) => image_request(&self.cluster, *request, out),
            Request::States(request) => {
                return self.components.states.state_request(
                    &self.cluster,
                    id,
                    *request,
                    deployer.as_ref().map(|it| it.token_id.as_str()),
                    out,
                );
            }
            Request::PutWorkflow { name, text, by, images, is_paused, imported } => {
                let deployer = deployer.or(imported.map(|imported| *imported));
                self.put_workflow(&name, (text, images, is_paused), (by, deployer), out)
            }
            Request::PauseWorkflow { name, is_paused } => self.pause_workflow(&name, is_paused, out),
            Request::PutTokenRule { name, rule } => put_token_rule(&self.cluster, &name, *rule, out),
            Request::DeleteTokenRule { name } => delete_token_rule(&self.cluster, &name, out),
            Request::DeleteWorkflow { name } => self.delete_workflow(&name, out),
            Request::PublishAudit(latest) => publish_audit(&self.cluster, latest, out),
            Request::Admit(admit) => self.admit(&admit, out),
            Request::MembershipProof { key, shown } => self.membership_proof_of(&key, &shown, out),
            Request::RemoveNode { node, how } => match self.remove_in_order(id, &node, how, out) {
                Some(answer) => answer,
                None => return,
            },
            Request::Leave(how) => match self.leave_in_order(id, how, out) {
                Some(answer) => answer,
                None => return,
            },
            Request::IdentifyStep(hash) => self.cluster.identify_step(hash),
            Request::Prove => Ok(Response::MembershipProof(self.cluster.own_proof())),
            Request::OwnRuns { cron } => Ok(Response::OwnRuns(self.cluster.runs.own_runs(&cron))),
        };
        if is_reading { out.answer(id, response) } else { out.reply(id, response) }
    }

    /// The refusal for all changes while this node cannot write its database.
    pub fn why_unwritable(&self) -> Option<Refusal> {
        let why = self.cluster.host.unwritable.as_ref()?;
        let text = format!("this node cannot write its database: {why}");
        Some(Refusal::unavailable(text).hint("free up space on its disk, or use another node"))
    }

    /// Returns `None` if the response is deferred until enough nodes have the revision.
    fn deploy(&mut self, id: u64, deploy: Deploy, out: &mut Out) -> Option<Answer> {
        let Deploy { mut spec, images, acks, acks_timeout, dry_run, first_lines, files: new, stopped, rules } = deploy;
        if matches!(spec.mode, RunMode::Job(_)) {
            let text = format!("`{}` is a job: jobs are submitted, not deployed", spec.name);
            return Some(Err(Refusal::invalid(text).hint("use `narun job submit --config FILE`")));
        }
        let is_in_use =
            self.cluster.services.get(&spec.name).is_some() || self.cluster.services.unreadable().contains(&spec.name);
        if rules.must_be_new && is_in_use {
            return Some(Err(name_in_use(&spec.name)));
        }
        if let Err(refusal) =
            self.cluster.check_standalone(&spec.name).and_then(|()| self.cluster.check_claims(&[&spec], &[]))
        {
            return Some(Err(refusal));
        }
        let mut notes = match (rules.given, self.cluster.services.get(&spec.name)) {
            (Some(given), Some(service)) => inherit::inherit(&mut spec, given, &service.inheritable()),
            _ => Vec::new(),
        };
        notes.extend(self.cluster.why_stops_first(&spec));
        notes.extend(crate::runs::overlap_note(&spec));
        notes.extend(self.cluster.host_network_note(&spec, &images, false));
        notes.extend(self.cluster.freeze_note(&spec, &images));
        notes.extend(crate::blobs::containers::volume_note(&spec, &images));
        let files = match self.cluster.check_deploy(&mut spec, &images, &new, acks, dry_run) {
            Ok(files) => files,
            Err(refusal) => return Some(Err(refusal)),
        };
        let known = self.cluster.services.get(&spec.name);
        let stored = spec.to_stored();
        let same = known.filter(|known| {
            let revision = &known.current.revision;
            let has_files = same_files(&known.current.files, &files);
            revision.spec == stored
                && same_images(&revision.images, &images)
                && has_files
                && revision.stopped == stopped
        });
        let draft = Draft {
            images,
            stopped,
            generation: known.map_or(0, generation),
            reloads: known.map_or(0, reloads),
            cause: "deploy",
            keep_data: false,
            files,
            origin: None,
            reason: None,
            like: None,
        };
        if dry_run {
            let number = known.map_or(0, |known| known.current.revision.number) + u32::from(same.is_none());
            let (revision, changed) =
                (Revision { number, ..self.cluster.revision(&spec, draft, None) }, same.is_none());
            let revision = Revision { places: self.cluster.places_for(&revision), ..revision };
            let notes = notes.into_iter().chain(self.cluster.memory_note(&revision)).collect();
            self.components.dry_runs.try_out(
                &self.cluster,
                id,
                revision,
                Preview { changed, spec: Box::new(spec), notes },
                first_lines,
                out,
            );
            return None;
        }
        // Users redeploy an unchanged service after fixing the cause of its failure.
        let is_stuck = same.is_some_and(|same| self.cluster.is_stuck(same));
        let same = same.filter(|_| !is_stuck).map(|same| same.current.revision.number);
        let draft = Draft { generation: draft.generation + u32::from(is_stuck), ..draft };
        for new in new {
            if let Err(refusal) = self.put_file(new, out) {
                return Some(Err(refusal));
            }
        }
        if let Some(revision) = same {
            return Some(Ok(Response::Revised { revision, changed: false }));
        }
        let (response, news) = self.revise(&spec, draft, acks > 1, out);
        self.forget_unused_files(&spec.name, out);
        if acks > 1 {
            let deadline: Mono = self.cluster.now.mono + acks_timeout;
            self.acks.wait(self.cluster.now.mono, id, news, acks, deadline, response);
            let key = DocKey::service(&spec.name);
            if let Some(epoch) = self.cluster.catalog.get(&key).map(Entry::epoch) {
                self.acks.watch(id, key, epoch);
            }
            return None;
        }
        Some(Ok(response))
    }

    pub(crate) fn delete(&mut self, name: &ServiceName, keep_data: bool, out: &mut Out) -> Response {
        let key = DocKey::service(name);
        if let Some(service) = self.cluster.services.get(name).filter(|_| keep_data) {
            let spec = service.current.spec.clone();
            let draft = Draft { stopped: true, keep_data, ..Draft::like(service, DELETE) };
            self.revise(&spec, draft, false, out);
        }
        if !self.edit_document(&key, Edit::Delete, out) {
            return Response::Deleted { existed: false };
        }
        self.forget_unused_files(name, out);
        forget_maintenance(&self.cluster, name, out);
        Response::Deleted { existed: true }
    }

    fn scale(&mut self, name: &ServiceName, node: Option<&NodeName>, replicas: u32, out: &mut Out) -> Answer {
        let service = self.cluster.existing(name)?;
        if service.current.spec.mode != RunMode::Service {
            let text = format!("`{name}` is a schedule: it has no replicas");
            return Err(Refusal::invalid(text).hint(
                "`concurrencyPolicy: allow` lets its runs overlap, and `cronScope: node` runs it on every node",
            ));
        }
        if replicas == 0 {
            return Err(Refusal::invalid(format!("`{name}` cannot be scaled to 0"))
                .hint(format!("`narun service stop {name}` stops it and keeps its specification")));
        }
        if u64::from(replicas) > REPLICAS_MAX {
            let text = format!("`{name}` cannot be scaled to {replicas}: the limit is {REPLICAS_MAX}");
            return Err(Refusal::invalid(text));
        }
        let mut placement = service.current.spec.placement.clone();
        rescale(&mut placement, name, node, replicas)?;
        let spec = service.current.spec.with_placement(placement).map_err(|error| {
            let cause =
                if let narun_spec::StoredError::Mistakes(it) = &error { it.to_string() } else { error.to_string() };
            Refusal::invalid(format!("`{name}` cannot be scaled to {replicas}: {cause}"))
        })?;
        let stopped = service.current.revision.stopped;
        let draft = Draft { stopped, ..Draft::like(service, "scale") };
        if spec == *service.current.spec {
            return Ok(unchanged(service));
        }
        Ok(self.revise(&spec, draft, false, out).0)
    }

    fn stop(&mut self, name: &ServiceName, out: &mut Out) -> Answer {
        let service = self.cluster.existing(name)?;
        if service.current.revision.stopped {
            return Ok(unchanged(service));
        }
        let (spec, draft) = (service.current.spec.clone(), Draft { stopped: true, ..Draft::like(service, "stop") });
        Ok(self.revise(&spec, draft, false, out).0)
    }

    fn stop_with_runs(&mut self, name: &ServiceName, out: &mut Out) -> Answer {
        let service = self.cluster.existing(name)?;
        if service.current.spec.mode == RunMode::Service {
            return self.stop(name, out);
        }
        // A stopped schedule still has runs on request, so this is always a new revision.
        let draft = Draft { stopped: true, ..Draft::like(service, crate::services::CANCEL) };
        let spec = service.current.spec.clone();
        Ok(self.revise(&spec, draft, false, out).0)
    }

    fn start(&mut self, name: &ServiceName, out: &mut Out) -> Answer {
        let service = self.cluster.existing(name)?;
        let is_service = service.current.spec.mode == RunMode::Service;
        let paused = is_service
            && self.cluster.reports.reports(name).any(|(_, report)| report.instances.iter().any(is_given_up));
        if !service.current.revision.stopped && !paused {
            return Ok(unchanged(service));
        }
        let generation = generation(service) + u32::from(paused);
        let (spec, draft) = (service.current.spec.clone(), Draft { generation, ..Draft::like(service, "start") });
        Ok(self.revise(&spec, Draft { stopped: false, ..draft }, false, out).0)
    }

    fn reload(&mut self, name: &ServiceName, out: &mut Out) -> Answer {
        let service = self.cluster.running(name)?;
        if !service.current.spec.on_change.is_live() {
            let text = format!("`{name}` has no reload signal or command");
            return Err(Refusal::invalid(text).hint(format!(
                "set `onChange: signal:HUP` in its specification, or use `narun service restart {name}`"
            )));
        }
        self.cluster.all_know("`service reload`", Feature::Reload)?;
        self.cluster.keeper_can_reload(name)?;
        let reloads = reloads(service) + 1;
        let (spec, draft) = (service.current.spec.clone(), Draft { reloads, ..Draft::like(service, "reload") });
        Ok(self.revise(&spec, draft, false, out).0)
    }

    fn restart(&mut self, name: &ServiceName, out: &mut Out) -> Answer {
        let service = self.cluster.running(name)?;
        let generation = generation(service) + 1;
        let (spec, draft) = (service.current.spec.clone(), Draft { generation, ..Draft::like(service, "restart") });
        Ok(self.revise(&spec, draft, false, out).0)
    }

    fn restart_instance(&mut self, instance: &InstanceId, out: &mut Out) -> Answer {
        self.cluster.running(&instance.service)?;
        if !self.cluster.instances.restart(instance, self.cluster.now.mono, out) {
            return Err(Refusal::not_found(format!("this node has no instance `{instance}`")));
        }
        self.dirty.services.insert(instance.service.clone());
        Ok(Response::Restarting)
    }

    fn suspend(&mut self, name: &ServiceName, suspended: bool, out: &mut Out) -> Answer {
        let service = self.cluster.existing(name)?;
        let mut spec = (*service.current.spec).clone();
        let RunMode::Cron(cron) = &mut spec.mode else {
            let text = format!("`{name}` is a service: it has no schedule");
            let verb = if suspended { "stop" } else { "start" };
            return Err(Refusal::invalid(text).hint(format!("use `narun service {verb} {name}`")));
        };
        // A pause leaves a stop in place, so that undoing one does not accidentally undo the other.
        let stopped = suspended && service.current.revision.stopped;
        if cron.policy.suspend == suspended && service.current.revision.stopped == stopped {
            return Ok(unchanged(service));
        }
        cron.policy.suspend = suspended;
        let draft = Draft { stopped, ..Draft::like(service, if suspended { PAUSE } else { RESUME }) };
        Ok(self.revise(&spec, draft, false, out).0)
    }

    /// Writes a revision.
    pub(crate) fn revise(
        &mut self,
        spec: &ServiceSpec,
        draft: Draft,
        acknowledge: bool,
        out: &mut Out,
    ) -> (Response, narun_gossip_core::message::UpdateId) {
        self.revise_at(spec, draft, None, acknowledge, out)
    }

    /// Writes a revision with these places. Without any, it chooses the nodes of the new instances.
    pub(crate) fn revise_at(
        &mut self,
        spec: &ServiceSpec,
        draft: Draft,
        places: Option<Places>,
        acknowledge: bool,
        out: &mut Out,
    ) -> (Response, narun_gossip_core::message::UpdateId) {
        let (id, news) =
            self.write_revision(spec, draft, (self.cluster.next_part_of(&spec.name), places), acknowledge, out);
        (Response::Revised { revision: id.number, changed: true }, news)
    }

    /// Writes a revision that records this about its app.
    pub(crate) fn revise_as(
        &mut self,
        spec: &ServiceSpec,
        draft: Draft,
        app: Option<PartOf>,
        acknowledge: bool,
        out: &mut Out,
    ) -> (RevisionId, narun_gossip_core::message::UpdateId) {
        self.write_revision(spec, draft, (app, None), acknowledge, out)
    }

    fn write_revision(
        &mut self,
        spec: &ServiceSpec,
        draft: Draft,
        (app, places): (Option<PartOf>, Option<Places>),
        acknowledge: bool,
        out: &mut Out,
    ) -> (RevisionId, narun_gossip_core::message::UpdateId) {
        let key = DocKey::service(&spec.name);
        // A service that is recreated after a deletion has no parent revision, so its slots count from now.
        let alive = self.cluster.catalog.get(&key).filter(|entry| entry.content().deleted_at.is_none());
        let parent = alive.and_then(|entry| entry.content().current);
        let observed = self.cluster.services.get(&spec.name).map(|service| Observed {
            outcomes: self.cluster.new_outcomes(service),
            pre_deployed: self.cluster.newly_pre_deployed(service, draft.like),
            failure: self.cluster.new_failure(service),
            claimed: self.cluster.traffic.claimed(spec, self.cluster.now.wall),
            is_scaled: inherit::stays_scaled(spec, &service.inheritable()),
        });
        let revision = Revision {
            observed,
            app,
            by: self.cluster.requester.clone(),
            ..self.cluster.revision(spec, draft, parent)
        };
        let revision =
            Revision { places: places.or_else(|| self.cluster.places_for(&revision)), ..revision }.within_limit();
        let in_use = self
            .cluster
            .services
            .get(&spec.name)
            .map(|service| self.cluster.revisions_in_use(service))
            .unwrap_or_default();
        let body = |number| Revision { number, ..revision }.encode();
        let (id, delta) = self.cluster.catalog.put_revision_beside(&key, self.cluster.actor(), &in_use, body);
        self.document_changed(&key, out);
        // The next request of this turn must find the memory reserved.
        self.settle_assignments(&spec.name);
        (id, self.spread_document_and(delta, acknowledge, out))
    }

    fn create_ticket(&mut self, grant: Grant, secret: [u8; 32], out: &mut Out) -> Answer {
        let expires = self.tickets.create(self.cluster.now.wall, &secret, grant, out)?;
        self.dirty.view = true;
        let known =
            to_dial(self.cluster.node_settings.addresses(&self.cluster.me), &[], &self.cluster.config.addresses);
        Ok(Response::Ticket(Ticket {
            cluster: self.cluster.config.founding.cluster(),
            maker: self.cluster.me,
            addresses: known.into_iter().take(ADDRESSES_MAX).cloned().collect(),
            secret,
            expires,
            uses: grant.uses,
        }))
    }
}

impl ClusterState {
    /// Whether the service's `preDeploy` or all its instances have failed.
    pub(crate) fn is_stuck(&self, service: &Service) -> bool {
        if self.has_pre_deploy_failed(service) {
            return true;
        }
        let mut instances = self.reports.reports(&service.name).flat_map(|(_, report)| &report.instances).peekable();
        service.current.spec.mode == RunMode::Service && instances.peek().is_some() && instances.all(is_given_up)
    }

    /// Validates a deploy. Returns the files that it mounts.
    pub(crate) fn check_deploy(
        &self,
        spec: &mut ServiceSpec,
        images: &[Image],
        new: &[NewFile],
        acks: u32,
        dry_run: bool,
    ) -> Result<Vec<Pinned>, Refusal> {
        let invalid = |message: String| Refusal::invalid(message);
        self.admit_program(spec, images)?;
        self.check_not_sender(&spec.name)?;
        self.check_release(spec, images, dry_run)?;
        match programs::of_host(spec, images) {
            Some(program) => self.check_program(program)?,
            None if images.is_empty() => {
                return Err(invalid(format!("`{}` has no binary", spec.name)).hint(
                    "deploy a binary or a folder, or name a host program by its absolute path: `command: /usr/bin/...`",
                ));
            }
            None => {}
        }
        for (at, image) in images.iter().enumerate() {
            if let Some(other) = images[..at].iter().find(|other| other.platform == image.platform) {
                let (one, two) = (&other.file_name, &image.file_name);
                return Err(invalid(format!("`{one}` and `{two}` are both for {}", image.platform))
                    .hint("deploy one binary for each platform"));
            }
            // A dry run precedes the upload, so that nothing is transferred for a rejected deploy.
            if !dry_run && !image.blobs().all(|blob| self.copies.holds(&blob.hash)) {
                let text = format!("the binary `{}` is not in this node's store", image.file_name);
                return Err(Refusal::not_found(text).hint("upload it first, for example with `narun deploy`"));
            }
        }
        if self.services.get(&spec.name).is_none() && self.services.iter().count() >= SERVICES_MAX {
            return Err(Refusal::limit(format!("too many services: the limit is {SERVICES_MAX}")));
        }
        if acks == 0 || acks as usize > self.nodes.members().len() {
            let members = self.nodes.members().len();
            return Err(invalid(format!("cannot wait for {acks} nodes to acknowledge: the cluster has {members}")));
        }
        if spec.confinement.reach.is_some() {
            self.all_know("`reach`", Feature::Reach)?;
        }
        spec.resolve_local(&self.config.name).map_err(|mistake| invalid(mistake.to_string()))?;
        new.iter().try_for_each(|new| self.check_file(new, dry_run))?;
        let files = self.pinned(spec, new)?;
        self.check_secrets(spec)?;
        self.check_certificates(spec)?;
        self.check_backups(spec)?;
        self.check_volumes(spec)?;
        self.check_fields_known(spec)?;
        if matches!(&spec.mode, RunMode::Cron(cron) if cron.is_quartz()) {
            self.all_know("Quartz and AWS schedules", Feature::QuartzSchedules)?;
        }
        if spec.selects_node() {
            self.all_know("`NARUN_API` and `NARUN_TOKEN` in `env`", Feature::DeploySteps)?;
        }
        if spec.on_change.is_live() {
            self.all_know("this `onChange`", Feature::Reload)?;
        }
        let len = Revision::desired_len(spec, images, &files);
        if len > DESIRED_LEN_MAX {
            let text = format!("`{}` takes {len} bytes in the catalog; the limit is {DESIRED_LEN_MAX}", spec.name);
            return Err(Refusal::limit(text).hint("put long text in a file that the program reads"));
        }
        // Each node checks for a host program itself.
        if programs::of_host(spec, images).is_some() && !matches!(spec.placement, Placement::Named(_)) {
            return Ok(files);
        }
        self.check_places(spec, images)?;
        Ok(files)
    }

    /// What the ledger must report before a request can be executed.
    fn survey_scope(&self, request: &Request) -> Option<SurveyScope> {
        let unstarted = SurveyScope { node: None, with_unstarted: true };
        match request {
            Request::ByToken { id, request } if request.changes_secret() && self.is_limited(id) => Some(unstarted),
            Request::ByToken { request, .. } => self.survey_scope(request),
            Request::Problems => Some(SurveyScope::default()),
            Request::DeleteSecret { force: false, .. } | Request::Impact(Operation::Delete(DocKind::Secret(_))) => {
                Some(unstarted)
            }
            Request::Impact(Operation::Drain(node) | Operation::Leave(node) | Operation::Remove(node)) => {
                Some(SurveyScope { node: Some(self.nodes.by_name(node)?.key), with_unstarted: true })
            }
            _ => None,
        }
    }

    /// Rejects a host program that some member could not run or report.
    fn check_program(&self, program: &str) -> Result<(), Refusal> {
        self.all_know("a `command` without a binary", Feature::HostPrograms)?;
        let limit = |text: String| Err(Refusal::limit(text));
        let len = program.len();
        if len > PATH_LEN_MAX {
            return limit(format!("the path of `command` is {len} bytes long; the limit is {PATH_LEN_MAX}"));
        }
        let named: BTreeSet<&String> = self.programs.named().values().collect();
        if named.len() >= PROGRAMS_MAX && !named.iter().any(|named| *named == program) {
            return limit(format!("services use too many different host programs: the limit is {PROGRAMS_MAX}"));
        }
        Ok(())
    }

    /// Rejects a feature that some member does not support. That member would treat the whole specification as
    /// unreadable.
    pub(crate) fn all_know(&self, what: &str, feature: Feature) -> Result<(), Refusal> {
        let is_older =
            |key: &NodeKey| self.reports.facts(key).is_some_and(|facts| feature.is_missing_from(&facts.version));
        let members = self.nodes.members().iter().filter(|(key, _)| is_older(key));
        let older: Vec<String> = members.map(|(_, member)| format!("`{}`", member.name)).collect();
        if older.is_empty() {
            return Ok(());
        }
        let text = format!("not every node supports {what}: an earlier version of narun runs on {}", older.join(", "));
        Err(Refusal::unavailable(text).hint("upgrade them first, or do not use this feature"))
    }

    /// Refuses a return to an earlier specification that names a node which has left.
    pub(crate) fn check_named_nodes(&self, spec: &ServiceSpec) -> Result<(), Refusal> {
        let Placement::Named(places) = &spec.placement else { return Ok(()) };
        places.iter().try_for_each(|place| match &place.node {
            Place::Node(name) => self.member(name).map(drop),
            _ => Ok(()),
        })
    }

    /// Checks that every named node is a member, has a binary, and is not known to violate the constraints.
    fn check_places(&self, spec: &ServiceSpec, images: &[Image]) -> Result<(), Refusal> {
        let needs_binary = programs::of_host(spec, images).is_none();
        let Placement::Named(places) = &spec.placement else {
            return if needs_binary { self.check_platforms(images) } else { Ok(()) };
        };
        for place in places {
            let Place::Node(name) = &place.node else { continue };
            // The specification is invalid; this is not a missing API resource.
            let member = self.member(name).map_err(|refusal| Refusal { code: RefusalCode::Invalid, ..refusal })?;
            if !member.role.carries_work() {
                let text = format!("node `{name}` is an operator-only member and runs no workloads");
                return Err(Refusal::invalid(text).hint("remove it from `nodes`"));
            }
            if let Some(secret) = self.secrets.closed_to(spec, &member.key).first() {
                let text = format!("node `{name}` may not read the secret `{secret}`");
                return Err(Refusal::invalid(text)
                    .hint(format!("`narun secret set '{secret}' --nodes` sets which nodes may read it")));
            }
            let Some(facts) = self.reports.facts(&member.key) else { continue };
            let held = held_against(&spec.constraints, &facts.labels, &facts.platform, facts.capacity.as_ref());
            if !held.unmet.is_empty() {
                let text = format!("node `{name}` does not meet the constraint `{}`", held.unmet.join("`, `"));
                return Err(Refusal::invalid(text).hint(format!(
                    "`narun node info {name}` shows its properties; remove the node or the constraint"
                )));
            }
            if needs_binary && !images.iter().any(|image| image.platform.runs_on(&facts.platform)) {
                let platform = &facts.platform;
                return Err(Refusal::invalid(format!("no binary for node `{name}`, which is {platform}"))
                    .hint("add a binary for that platform, or leave the node out"));
            }
        }
        Ok(())
    }

    /// Rejects binaries that no member can run, once all members have reported their platforms.
    fn check_platforms(&self, images: &[Image]) -> Result<(), Refusal> {
        let members = self.nodes.members().values().filter(|member| member.role.carries_work());
        let told: Option<BTreeSet<_>> =
            members.map(|member| Some(&self.reports.facts(&member.key)?.platform)).collect();
        let Some(told) = told.filter(|told| !told.is_empty()) else { return Ok(()) };
        if told.iter().any(|platform| images.iter().any(|image| image.platform.runs_on(platform))) {
            return Ok(());
        }
        let list = |platforms: Vec<String>| platforms.join(", ");
        let ours = list(images.iter().map(|image| image.platform.to_string()).collect());
        let theirs = list(told.iter().map(ToString::to_string).collect());
        let text = format!("no node can run a binary for {ours}: the nodes are {theirs}");
        Err(Refusal::invalid(text).hint("add a binary for that platform"))
    }

    pub(crate) fn existing(&self, name: &ServiceName) -> Result<&Service, Refusal> {
        if self.services.unreadable().contains(name) {
            let text = format!("`{name}` was written by a newer version of narun, which this node cannot read");
            return Err(Refusal::unavailable(text).hint("upgrade narun on this node"));
        }
        self.services.get(name).ok_or_else(|| no_such_service(name))
    }

    /// Looks up a service, and rejects cron specs and stopped services.
    fn running(&self, name: &ServiceName) -> Result<&Service, Refusal> {
        let service = self.existing(name)?;
        if service.current.spec.mode != RunMode::Service {
            let text = format!("`{name}` is a schedule: each run starts a new process");
            return Err(Refusal::invalid(text).hint(format!("`narun cron run {name}` runs it now")));
        }
        if service.current.revision.stopped {
            return Err(Refusal::conflict(format!("`{name}` is stopped"))
                .hint(format!("`narun service start {name}` starts it")));
        }
        Ok(service)
    }

    /// Builds a revision that has no number yet.
    pub(crate) fn revision(&self, spec: &ServiceSpec, draft: Draft, parent: Option<RevisionId>) -> Revision {
        Revision {
            number: 0,
            parent,
            spec: spec.to_stored(),
            images: draft.images,
            stopped: draft.stopped,
            generation: draft.generation,
            author: self.me,
            author_name: self.config.name.to_string(),
            at: self.now.wall,
            cause: draft.cause.to_owned(),
            keep_data: draft.keep_data,
            files: draft.files,
            reason: draft.reason,
            like: draft.like,
            reloads: draft.reloads,
            origin: draft.origin.unwrap_or_else(|| self.origin_of(&spec.name)),
            observed: None,
            by: None,
            places: None,
            app: None,
        }
    }
}

/// The parts of a new revision other than its specification.
#[derive(Clone)]
pub(crate) struct Draft {
    pub(crate) images: Vec<Image>,
    pub(crate) stopped: bool,
    pub(crate) generation: u32,
    pub(crate) reloads: u32,
    pub(crate) cause: &'static str,
    pub(crate) keep_data: bool,
    pub(crate) files: Vec<Pinned>,
    /// `None` keeps the service's origin, or starts a new one if the service does not exist.
    pub(crate) origin: Option<u32>,
    /// Why narun created the revision, if no user did.
    pub(crate) reason: Option<String>,
    /// The number of the revision that this one rolls back to.
    pub(crate) like: Option<u32>,
}

impl Draft {
    /// The draft of a job, which has no history.
    pub(crate) fn of_job(images: Vec<Image>, files: Vec<Pinned>) -> Self {
        Self {
            images,
            stopped: false,
            generation: 0,
            reloads: 0,
            cause: "submit",
            keep_data: false,
            files,
            origin: Some(0),
            reason: None,
            like: None,
        }
    }

    /// The draft of a new part of an app.
    pub(crate) fn of_part(images: Vec<Image>, files: Vec<Pinned>) -> Self {
        Self { cause: "deploy", origin: None, ..Self::of_job(images, files) }
    }

    /// A draft that repeats an earlier revision.
    pub(crate) fn of_revision(rev: &Rev, cause: &'static str) -> Self {
        let Revision { images, files, generation, reloads, stopped, .. } = rev.revision.clone();
        Self { stopped, generation, reloads, cause, ..Self::of_part(images, files) }
    }

    pub(crate) fn like(service: &Service, cause: &'static str) -> Self {
        let Revision { images, files, generation, reloads, .. } = service.current.revision.clone();
        Self {
            images,
            stopped: false,
            generation,
            reloads,
            cause,
            keep_data: false,
            files,
            origin: None,
            reason: None,
            like: None,
        }
    }
}

fn generation(service: &Service) -> u32 {
    service.current.revision.generation
}

pub(crate) fn reloads(service: &Service) -> u32 {
    service.current.revision.reloads
}

pub(crate) fn same_images(one: &[Image], other: &[Image]) -> bool {
    let content = |images: &[Image]| {
        let mut content: Vec<_> =
            images.iter().map(|image| (image.platform.clone(), image.hash, image.container_hash())).collect();
        content.sort();
        content
    };
    content(one) == content(other)
}

pub(crate) fn unchanged(service: &Service) -> Response {
    Response::Revised { revision: service.current.revision.number, changed: false }
}

fn name_in_use(name: &ServiceName) -> Refusal {
    Refusal::conflict(format!("a service or schedule named `{name}` already exists"))
        .hint(format!("choose another name, or delete it first with `narun service delete {name}`"))
}

fn no_such_service(name: &ServiceName) -> Refusal {
    Refusal::not_found(format!("there is no service `{name}`")).hint("see `narun service list`")
}

fn rescale(placement: &mut Placement, name: &ServiceName, node: Option<&NodeName>, wanted: u32) -> Result<(), Refusal> {
    let invalid = |message: String| Err(Refusal::invalid(message));
    match (placement, node) {
        (Placement::Cluster { replicas } | Placement::EachNode { replicas }, None) => *replicas = wanted,
        (Placement::Cluster { .. } | Placement::EachNode { .. }, Some(node)) => {
            return invalid(format!("`{name}` names no nodes: it cannot be scaled on `{node}` alone"));
        }
        (Placement::Named(places), Some(node)) => {
            let at_node = |place: &&mut NamedPlace| place.node == Place::Node(node.clone());
            match places.iter_mut().find(at_node) {
                Some(place) => place.replicas = wanted,
                None => return invalid(format!("`{name}` does not name the node `{node}`")),
            }
        }
        (Placement::Named(places), None) => match &mut places[..] {
            [place] => place.replicas = wanted,
            _ => {
                let text = format!("`{name}` names several nodes");
                return Err(Refusal::invalid(text).hint("choose one with `--node`"));
            }
        },
    }
    Ok(())
}
