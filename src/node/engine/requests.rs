//! Dispatches client requests. Pure: everything is validated before anything is changed.

use std::collections::BTreeSet;

use narun_core::feature::Feature;
use narun_core::ids::InstanceId;
use narun_core::refusal::Refusal;
use narun_crdt::admission::ADDRESSES_MAX;
use narun_crdt::doc_kind::DocKind;
use narun_crdt::revision::Team;
use narun_crdt::ticket::Ticket;
use narun_crdt::workflow_file::Deployer;
use narun_ledger_core::question::Question;
use narun_ledger_core::survey::{Survey, SurveyScope};

use crate::access::rules::{delete_token_rule, put_token_rule};
use crate::access::tokens::{create_token, revoke_token};
use crate::backups::requests::backup_target_request;
use crate::blobs::containers::image_request;
use crate::blobs::references::release_revisions;
use crate::catalog::audit::publish_audit;
use crate::certificates::rotation::rotate_certificates;
use crate::certificates::settings::{change_acme, renew_certificate};
use crate::cluster::addresses::to_dial;
use crate::cluster::node_settings::{address_node, drain_node, label_node, uncordon_node};
use crate::cluster::shutdown_drain::ShutdownDrain;
use crate::cluster::tickets::Grant;
use crate::editor::Editor;
use crate::effect::Response;
use crate::impact::Operation;
use crate::input::Request;
use crate::instances::exec::{find_port, plan_exec};
use crate::ledger_calls::Call;
use crate::out::Out;
use crate::runs::one_off::prepare_one_off;
use crate::runs::submission::prepare_submission;
use crate::secrets::staged::stage_secret;
use crate::secrets::{ask_for_secret, change_secret, delete_secret, put_secret, renew_secret};
use crate::services::releases::prepare_builds;
use crate::settings::settings_request;
use crate::traffic::ingress::set_ingress;
use crate::traffic::settings::{set_api_route, set_maintenance};
use crate::transfers::requests::transfer_request;
use crate::upgrades::requests::upgrade_request;
use crate::volumes::deletion::{delete_volumes, undelete_volumes};
use crate::workflows::start::Client;
use crate::{ClusterState, Engine};

pub(crate) type Answer = Result<Response, Refusal>;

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
        let (mut request, deployer) = match request {
            Request::ByToken { id: token, request } => match self.cluster.authorize_token(&token, &request, survey) {
                Ok(deployer) => (*request, deployer),
                Err(refusal) => return out.answer(id, Err(refusal)),
            },
            request => (request, None),
        };
        let Some(deployer) = deployer else { return self.dispatch(id, request, None, survey, out) };
        request.distrust_images();
        let grant = &deployer.grant;
        let hosts = match grant.is_scoped() {
            true => self.cluster.hosts_changing_hands(&self.cluster.apps.view.widened(grant), &request),
            false => BTreeSet::new(),
        };
        #[cfg(feature = "testing")]
        let (scope, earlier) = (grant.scope.clone(), out.written_keys());
        self.cluster.requesting_team = Team::of(grant);
        self.dispatch(id, request, Some(deployer), survey, out);
        self.cluster.requesting_team = None;
        if !out.has_refused(id) {
            hosts.iter().for_each(|host| self.cluster.certificates.forget(host, out));
        }
        #[cfg(feature = "testing")]
        for (keys, earlier) in out.written_keys().into_iter().zip(earlier).filter(|_| !scope.is_empty()) {
            crate::witness::record(&scope, keys.into_iter().skip(earlier.len()));
        }
    }

    fn dispatch(
        &mut self,
        id: u64,
        request: Request,
        deployer: Option<Deployer>,
        survey: Option<&Survey>,
        out: &mut Out,
    ) {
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
            Request::Deploy(deploy) if deploy.dry_run => {
                match self.components.dry_runs.try_deploy(&self.cluster, id, *deploy, out) {
                    Ok(()) => return,
                    Err(refusal) => Err(refusal),
                }
            }
            Request::Deploy(deploy) => match Editor::new(self).deploy(id, *deploy, out).transpose() {
                Some(answer) => answer,
                None => return,
            },
            Request::PrepareJob(submission) => prepare_submission(&self.cluster, *submission, out),
            Request::PrepareOneOff(new) => prepare_one_off(&self.cluster, *new, out),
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
            Request::CleanStore(cleanup) => return self.request_cleanup(id, cleanup, out),
            Request::FindPort(forward) => find_port(&self.cluster, *forward),
            Request::Exec(exec) => plan_exec(&self.cluster, *exec, out),
            Request::WhyWaits(body) => Ok(Response::Waits(self.cluster.why_waits(&body))),
            Request::PutFile(new) => match self.cluster.all_know("shared files", Feature::SharedFiles) {
                Ok(()) => Editor::new(self).put_file(*new, out),
                Err(refusal) => Err(refusal),
            },
            Request::DeleteFile { name, force } => Editor::new(self).delete_file(&name, force, out),
            Request::SealFor(new) => self.cluster.seal_for(&new),
            Request::PutSecret(sealed) => put_secret(&self.cluster, *sealed, out),
            Request::StageSecret { sealed, checkout } => stage_secret(&self.cluster, *sealed, checkout, out),
            Request::ChangeSecret(new) => change_secret(&self.cluster, *new, out),
            Request::RenewSecret { name } => renew_secret(&self.cluster, &name, out),
            Request::ChangeAcme(change) => change_acme(&self.cluster, *change, out),
            Request::Settings(request) => settings_request(&self.cluster, *request, out),
            Request::Notify(request) => self.components.notifications.notify_request(&self.cluster, *request, out),
            Request::RotateCertificates => rotate_certificates(&self.cluster, out),
            Request::RenewCertificate { host } => renew_certificate(&self.cluster, &host, out),
            Request::AskForSecret { name, .. } => ask_for_secret(&self.cluster, &name, out),
            Request::DeleteSecret { name, force } => delete_secret(&self.cluster, &name, force, survey, out),
            Request::Delete { service, keep_data } => Ok(Editor::new(self).delete(&service, keep_data, out)),
            Request::Up(up) => Editor::new(self).up(&up, out),
            Request::RollBackApp(rollback) => Editor::new(self).roll_back_app(&rollback, out),
            Request::DeleteApp { app, keep_data } => Editor::new(self).delete_app(&app, keep_data, out),
            Request::Restore { service, revision } => Editor::new(self).restore_service(&service, revision, out),
            Request::RollBack { service, revision } => Editor::new(self).roll_back(&service, revision, out),
            Request::DeleteVolumes { which, now } => delete_volumes(&self.cluster, &which, now, out),
            Request::Transfer(request) => match transfer_request(&self.cluster, id, *request, out) {
                Some(answer) => answer,
                None => return,
            },
            Request::Snapshots(request) => self.components.snapshots.request(&self.cluster, request, out),
            Request::BackupTargets(request) => {
                backup_target_request(&self.cluster, *request, out).map(Response::BackupTargets)
            }
            Request::UndeleteVolumes(which) => undelete_volumes(&self.cluster, &which, out),
            Request::Scale { service, node, replicas } => {
                Editor::new(self).scale(&service, node.as_ref(), replicas, out)
            }
            Request::Stop { service } => Editor::new(self).stop(&service, out),
            Request::StopWithRuns { service } => Editor::new(self).stop_with_runs(&service, out),
            Request::Start { service } => Editor::new(self).start(&service, out),
            Request::Restart { service } => Editor::new(self).restart(&service, out),
            Request::Rebalance { services, dry_run } => Editor::new(self).rebalance(&services, dry_run, out),
            Request::RestartInstance(instance) => self.restart_instance(&instance, out),
            Request::Reload { service } => Editor::new(self).reload(&service, out),
            Request::Suspend { service, suspended } => Editor::new(self).suspend(&service, suspended, out),
            Request::LabelNode { node, set, remove } => label_node(&self.cluster, &node, set, &remove, out),
            Request::SetIngress { node, ports } => set_ingress(&self.cluster, &node, ports, out),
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
                Editor::new(self).put_workflow(&name, (text, images, is_paused), (by, deployer), out)
            }
            Request::PauseWorkflow { name, is_paused } => Editor::new(self).pause_workflow(&name, is_paused, out),
            Request::PutTokenRule { name, rule } => put_token_rule(&self.cluster, &name, *rule, out),
            Request::DeleteTokenRule { name } => delete_token_rule(&self.cluster, &name, out),
            Request::DeleteWorkflow { name } => Editor::new(self).delete_workflow(&name, out),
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

    fn restart_instance(&mut self, instance: &InstanceId, out: &mut Out) -> Answer {
        self.cluster.running(&instance.service)?;
        if !self.cluster.instances.restart(instance, self.cluster.now.mono, out) {
            return Err(Refusal::not_found(format!("this node has no instance `{instance}`")));
        }
        self.dirty.services.insert(instance.service.clone());
        Ok(Response::Restarting)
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

    /// Rejects a feature that some member does not support. That member would treat the whole specification as
    /// unreadable.
    pub(crate) fn all_know(&self, what: &str, feature: Feature) -> Result<(), Refusal> {
        let older = self.reports.of_version(|version| feature.is_missing_from(version));
        let older: Vec<String> =
            older.filter_map(|key| Some(format!("`{}`", self.nodes.members().get(key)?.name))).collect();
        if older.is_empty() {
            return Ok(());
        }
        let text = format!("not every node supports {what}: an earlier version of narun runs on {}", older.join(", "));
        Err(Refusal::unavailable(text).hint("upgrade them first, or do not use this feature"))
    }
}
