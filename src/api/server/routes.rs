//! The required actions and the handler of each of the client's [`endpoints`](narun_client::endpoints). Wiring.

use axum::Router;
use axum::handler::Handler;
use axum::http::Method;
use axum::routing::{self, MethodRouter};

use narun_client::endpoints::*;
use narun_crdt::access::Action::*;

use super::description;
use crate::access::rule::{ANY_TOKEN, Actions, Rule, Rules};
use crate::access::{audit, exchange, identity, sign_in, tokens};
use crate::blobs::{images, stores, uploads};
use crate::cluster::{hosts, impact, ledger, nodes, settings, status, tickets, upgrade};
use crate::explain::why;
use crate::jobs::{legacy, sessions};
use crate::monitoring::{events, metrics, notifications, programs, targets};
use crate::secrets::export;
use crate::services::{builds, contents, endpoints, instances, logs, usage};
use crate::volumes::copy;
use crate::{
    apps, backups, blobs, certificates, cron, files, jobs, secrets, services, snapshots, states, traffic, transfers,
    volumes, web_ui, workflows,
};

/// A path and method, with their handler.
pub(crate) struct Route {
    pub(crate) rule: Rule,
    pub(crate) method: Method,
    pub(crate) path: &'static str,
    handler: MethodRouter,
}

const UPLOADING: Actions = &[ServiceDeploy, JobRun, FileWrite, ClusterUpgrade];

const PULLING: Actions = &[ServiceDeploy, JobRun, WorkflowDeploy];

/// A route that requires no token.
fn open<Q, B, R, T: 'static>(endpoint: Endpoint<Q, B, R>, handler: impl Handler<T, ()>) -> Route {
    let Endpoint { name, method, path, .. } = endpoint;
    let handler = routing::on(method.clone().try_into().expect("the table has only common methods"), handler);
    let is_noted = method != Method::GET;
    Route { rule: Rule { name, actions: None, object: None, is_noted, notes_body: false }, method, path, handler }
}

fn route<Q, B, R, T: 'static>(endpoint: Endpoint<Q, B, R>, actions: Actions, handler: impl Handler<T, ()>) -> Route {
    let route = open(endpoint, handler);
    Route { rule: Rule { actions: Some(actions), ..route.rule }, ..route }
}

impl Route {
    /// Sets the kind of the object that the path names.
    fn on(mut self, kind: &'static str) -> Self {
        self.rule.object = Some(kind);
        self
    }

    /// Records a route that changes nothing, but gives access to a program or its data.
    fn noted(mut self) -> Self {
        self.rule.is_noted = true;
        self
    }

    /// Records the body of a request. It must have secrets only in URLs, or under the keys that the log leaves out.
    fn with_body(mut self) -> Self {
        self.rule.notes_body = true;
        self
    }

    /// For a route that changes nothing, or whose handler writes the audit entry.
    fn unnoted(mut self) -> Self {
        self.rule.is_noted = false;
        self
    }
}

pub(crate) fn routes() -> Vec<Route> {
    vec![
        open(PAGE, web_ui::page),
        open(PAGE_FILE, web_ui::file),
        open(HEALTH, status::health),
        open(READY, status::ready),
        open(IDENTITY, identity::identity),
        open(DESCRIPTION, description::openapi),
        route(METRICS, &[MetricsRead], metrics::scrape),
        route(LIST_METRICS_TARGETS, &[MetricsRead], targets::list),
        route(INSTANCE_METRICS, &[MetricsRead], programs::metrics).on("instance"),
        route(DISCOVERY, &[MetricsRead], targets::discovery),
        route(COMMAND_VERSION, ANY_TOKEN, legacy::version),
        route(LIST_COMMANDS, &[JobRead], legacy::list),
        route(RUN_COMMAND, &[JobRun], legacy::run),
        route(SHOW_COMMAND, &[JobRead], legacy::info),
        route(DELETE_COMMAND, &[JobControl], legacy::delete),
        route(STOP_COMMAND, &[JobControl], legacy::stop),
        route(RESTART_COMMAND, &[JobRun], legacy::restart),
        route(COMMAND_LOGS, &[LogsRead], legacy::logs),
        open(SIGN_IN, sign_in::sign_in).unnoted(),
        route(SHOW_SESSION, ANY_TOKEN, sign_in::show),
        route(SIGN_OUT, ANY_TOKEN, sign_in::sign_out),
        route(CREATE_LINK, ANY_TOKEN, sign_in::create_link),
        route(VERSION, ANY_TOKEN, status::version),
        route(STATUS, &[ClusterRead, ServiceDeploy], status::status),
        route(
            SHOW_IMPACT,
            &[ServiceDelete, WorkflowDelete, SecretDelete, FileDelete, VolumeDelete, NodeControl, NodeManage],
            impact::show,
        ),
        route(STOP_NODE, &[NodeManage], status::stop).unnoted(),
        route(BACK_UP_NODE, &[NodeManage], status::backup).with_body(),
        route(LIST_BACKUP_TARGETS, &[ClusterRead, BackupManage], backups::list),
        route(ADD_BACKUP_TARGET, &[BackupManage], backups::add).with_body(),
        route(DELETE_BACKUP_TARGET, &[BackupManage], backups::delete),
        route(SCHEDULE_BACKUPS, &[BackupManage], backups::schedule).with_body(),
        route(LIMIT_BACKUP_TARGET, &[BackupManage], backups::limit).with_body(),
        route(CHECK_BACKUP_TARGET, &[BackupManage], backups::check),
        route(PRUNE_BACKUP_TARGET, &[BackupManage], backups::prune),
        route(BACK_UP_CLUSTER, &[BackupManage], backups::back_up).with_body(),
        route(DOWNLOAD_BACKUP, &[BackupManage], backups::download).noted(),
        route(LIST_STORED_SNAPSHOTS, &[BackupManage], backups::contents),
        route(FORGET_SNAPSHOT, &[BackupManage], backups::forget),
        route(RESTORE_CONFIGURATION, &[BackupManage], backups::configuration::restore),
        route(ADOPT_SNAPSHOT, &[BackupManage], backups::adopt),
        route(LIST_EXPORT_OMISSIONS, &[BackupManage], backups::configuration::export_omissions),
        route(LIST_NODES, &[ClusterRead], nodes::list),
        route(SHOW_NODE, &[ClusterRead, NodeControl, NodeManage], nodes::info),
        route(REMOVE_NODE, &[NodeManage], nodes::remove),
        route(LEAVE, &[NodeManage], nodes::leave).unnoted(),
        route(LABEL_NODE, &[NodeControl], nodes::label).with_body(),
        route(ADDRESS_NODE, &[NodeManage], nodes::address).with_body(),
        route(SET_INGRESS, &[NodeManage], nodes::set_ingress).with_body(),
        route(DRAIN_NODE, &[NodeControl], nodes::drain),
        route(UNCORDON_NODE, &[NodeControl], nodes::uncordon),
        route(WAIT_FOR_NODE, &[ClusterRead, NodeControl], nodes::wait),
        route(RESTART_NODE, &[NodeManage], upgrade::restart),
        route(POWER_OFF_NODE, &[NodeManage], upgrade::power_off),
        route(SHOW_POWER_OFF, &[ClusterRead, NodeManage], upgrade::power_off_status),
        route(SHOW_UPGRADE, &[ClusterRead, ClusterUpgrade], upgrade::status),
        route(START_UPGRADE, &[ClusterUpgrade], upgrade::start).with_body(),
        route(CANCEL_UPGRADE, &[ClusterUpgrade], upgrade::cancel),
        route(LIST_DEPARTED_NODES, &[ClusterRead], hosts::list_departed),
        route(LIST_HOSTS, &[ClusterRead], hosts::list),
        route(LIST_SETTINGS, &[ClusterRead, SettingsManage], settings::list),
        route(SHOW_SETTING, &[ClusterRead, SettingsManage], settings::info),
        route(SET_SETTING, &[SettingsManage], settings::set),
        route(UNSET_SETTING, &[SettingsManage], settings::unset),
        route(LIST_NOTIFICATION_TARGETS, &[NotifyManage], notifications::list),
        route(ADD_NOTIFICATION_TARGET, &[NotifyManage], notifications::add).with_body(),
        route(DELETE_NOTIFICATION_TARGET, &[NotifyManage], notifications::delete),
        route(TEST_NOTIFICATION_TARGET, &[NotifyManage], notifications::test),
        route(LIST_APPS, &[ServiceRead], apps::list),
        route(DEPLOY_APP, &[ServiceDeploy], apps::up),
        route(SHOW_APP, &[ServiceRead, ServiceDeploy, ServiceDelete], apps::info).on("app"),
        route(DELETE_APP, &[ServiceDelete], apps::delete).on("app"),
        route(LIST_APP_REVISIONS, &[ServiceRead], apps::history).on("app"),
        route(LIST_APP_VARIABLES, &[ServiceRead], apps::variables).on("app"),
        route(WAIT_FOR_APP, &[ServiceRead, ServiceDeploy], apps::wait).on("app"),
        route(ROLL_BACK_APP, &[ServiceDeploy], apps::roll_back).on("app"),
        route(START_PART_BUILDS, &[ServiceDeploy], builds::start_for_part).on("app"),
        route(LIST_SERVICES, &[ServiceRead], services::list),
        route(DEPLOY, &[ServiceDeploy], services::deploy),
        route(SHOW_SERVICE, &[ServiceRead, ServiceDeploy, ServiceControl, ServiceDelete], services::info).on("service"),
        route(DELETE_SERVICE, &[ServiceDelete], services::delete).on("service"),
        route(LIST_REVISIONS, &[ServiceRead, ServiceDeploy], services::history).on("service"),
        route(WAIT_FOR_SERVICE, &[ServiceRead, ServiceDeploy, ServiceControl], services::wait).on("service"),
        route(SHOW_PRE_DEPLOY, &[ServiceRead], cron::pre_deploy).on("service"),
        route(SHOW_USAGE, &[ServiceRead], usage::query).on("service"),
        route(SCALE_SERVICE, &[ServiceControl], services::scale).on("service"),
        route(STOP_SERVICE, &[ServiceControl], services::stop).on("service"),
        route(START_SERVICE, &[ServiceControl], services::start).on("service"),
        route(RESTART_SERVICE, &[ServiceControl], services::restart).on("service"),
        route(REBALANCE, &[ServiceControl], services::rebalance::rebalance).with_body(),
        route(RELOAD_SERVICE, &[ServiceControl], services::reload).on("service"),
        route(RESTORE_SERVICE, &[ServiceDeploy], services::restore).on("service").with_body(),
        route(ROLL_BACK_SERVICE, &[ServiceDeploy], services::roll_back).on("service").with_body(),
        route(LIST_REVISION_FILES, &[ServiceRead, ServiceDeploy], contents::list).on("service"),
        route(START_BUILDS, &[ServiceDeploy], builds::start),
        route(SHOW_BUILD, &[ServiceDeploy], builds::info),
        route(WATCH_BUILD, &[ServiceDeploy], builds::watch),
        route(CANCEL_BUILD, &[ServiceDeploy], builds::cancel),
        route(LIST_ENDPOINTS, &[ServiceRead], endpoints::list).on("service"),
        route(RESTART_INSTANCE, &[ServiceControl], instances::restart).on("instance"),
        route(LIST_ROUTES, &[ServiceRead], traffic::list),
        route(SET_API_ROUTE, &[NodeManage], traffic::set_api_route).with_body(),
        route(DELETE_API_ROUTE, &[NodeManage], traffic::delete_api_route),
        route(LIST_CERTIFICATES, &[ServiceRead], certificates::list),
        route(RENEW_CERTIFICATE, &[ServiceControl], certificates::renew),
        route(SHOW_ACME_SETTINGS, &[ClusterRead, ServiceRead, NodeManage], certificates::settings),
        route(CHANGE_ACME_SETTINGS, &[NodeManage], certificates::change_settings).with_body(),
        route(ROTATE_CERTIFICATES, &[NodeManage], certificates::rotate),
        route(SHOW_TRAFFIC, &[ServiceRead], traffic::show).on("service"),
        route(SET_MAINTENANCE, &[ServiceControl], traffic::set_maintenance).on("service").with_body(),
        route(EXPLAIN, &[ServiceRead], why::explain),
        route(LIST_SCHEDULES, &[ServiceRead], cron::list),
        route(LIST_SLOTS, &[ServiceRead, ScheduleRun], cron::history).on("schedule"),
        route(RUN_SCHEDULE, &[ScheduleRun], cron::run).on("schedule").with_body(),
        route(PAUSE_SCHEDULE, &[ServiceControl], cron::pause).on("schedule"),
        route(RESUME_SCHEDULE, &[ServiceControl], cron::resume).on("schedule"),
        route(LIST_JOBS, &[JobRead], jobs::list),
        route(SUBMIT_JOB, &[JobRun], jobs::submit),
        route(SUBMIT_SERVICE_JOB, &[JobRun], jobs::one_off::submit).on("service"),
        route(SHOW_JOB, &[JobRead, JobRun, JobControl, LogsRead], jobs::info),
        route(DELETE_JOB, &[JobControl], jobs::delete),
        route(WAIT_FOR_JOB, &[JobRead, JobRun, JobControl], jobs::wait),
        route(SHOW_JOB_SPECIFICATION, &[JobRead], jobs::spec),
        route(FOLLOW_JOB, &[LogsRead], sessions::events),
        route(WATCH_JOB, &[LogsRead], sessions::watch),
        route(ATTACH_TO_JOB, &[ProgramExec, JobRun], sessions::attach).noted(),
        route(EXEC, &[ProgramExec], sessions::exec),
        route(FORWARD, &[ProgramExec], services::forward::forward).on("service").noted(),
        route(CANCEL_JOB, &[JobControl, JobRun], jobs::cancel),
        route(RETRY_JOB, &[JobRun], jobs::retry),
        route(LIST_QUEUES, &[JobRead, JobControl], jobs::queues),
        route(CHANGE_QUEUE, &[JobControl], jobs::change_queue).on("queue").with_body(),
        route(LIST_WORKFLOWS, &[WorkflowRead], workflows::list),
        route(DEPLOY_WORKFLOW, &[WorkflowDeploy], workflows::deploy),
        route(SHOW_WORKFLOW, &[WorkflowRead], workflows::info).on("workflow"),
        route(DELETE_WORKFLOW, &[WorkflowDelete], workflows::delete).on("workflow"),
        route(SHOW_WORKFLOW_HISTORY, &[WorkflowRead], workflows::history).on("workflow"),
        route(RUN_WORKFLOW, &[WorkflowRun], workflows::runs::run).on("workflow"),
        route(BEGIN_WORKFLOW, &[WorkflowRun], workflows::hook::hook).on("workflow"),
        route(PAUSE_WORKFLOW, &[WorkflowControl], workflows::pause).on("workflow"),
        route(RESUME_WORKFLOW, &[WorkflowControl], workflows::resume).on("workflow"),
        route(LIST_WORKFLOW_RUNS, &[WorkflowRead, WorkflowApprove], workflows::runs::list),
        route(
            SHOW_WORKFLOW_RUN,
            &[WorkflowRead, WorkflowRun, WorkflowApprove, WorkflowControl, LogsRead],
            workflows::runs::info,
        ),
        route(DELETE_WORKFLOW_RUN, &[WorkflowControl], workflows::runs::delete),
        route(
            WAIT_FOR_WORKFLOW_RUN,
            &[WorkflowRead, WorkflowRun, WorkflowApprove, WorkflowControl, LogsRead],
            workflows::runs::wait,
        ),
        route(DOWNLOAD_WORKFLOW_ARTIFACTS, &[WorkflowDownload], workflows::runs::artifacts).noted(),
        route(CANCEL_WORKFLOW_RUN, &[WorkflowControl], workflows::runs::cancel),
        route(RETRY_WORKFLOW_RUN, &[WorkflowControl], workflows::runs::retry),
        route(APPROVE_WORKFLOW_RUN, &[WorkflowApprove], workflows::runs::approve),
        route(REJECT_WORKFLOW_RUN, &[WorkflowApprove], workflows::runs::reject),
        route(SHOW_LEDGER, &[ClusterRead, ServiceDeploy], ledger::standing),
        route(LIST_IMAGES, &[ServiceRead, JobRun], images::list),
        route(SHOW_IMAGE, &[ServiceRead], stores::info),
        route(DELETE_IMAGE, &[ImageDelete], stores::delete),
        route(PULL_IMAGE, PULLING, crate::blobs::containers::pull).unnoted(),
        route(LOAD_IMAGES, PULLING, crate::blobs::containers::load),
        route(LIST_STORES, &[ClusterRead], stores::list),
        route(COLLECT_GARBAGE, &[ImageDelete], stores::collect).with_body(),
        route(BEGIN_UPLOAD, UPLOADING, uploads::begin).unnoted(),
        route(CONTINUE_UPLOAD, UPLOADING, uploads::content).unnoted(),
        route(LIST_BLOBS, &[ServiceRead], stores::blobs),
        route(UPLOAD, UPLOADING, blobs::upload).unnoted(),
        route(SHOW_BLOB, &[ServiceRead, ServiceDeploy, JobRun, FileWrite, ClusterUpgrade], blobs::info),
        route(DOWNLOAD_BLOB, &[ImageDownload], blobs::content).noted(),
        route(LIST_FILES, &[FileList, FileDelete, FileDownload], files::list),
        route(ADD_FILE, &[FileWrite], files::add).with_body(),
        route(DELETE_FILE, &[FileDelete], files::delete).on("shared file"),
        route(DOWNLOAD_FILE, &[FileDownload], files::content).on("shared file").noted(),
        route(LIST_SECRETS, &[SecretList, SecretDelete], secrets::list),
        route(SET_SECRET, &[SecretWrite], secrets::set).with_body(),
        route(EXPORT_SECRETS, &[SecretExport], export::secrets).with_body(),
        route(DELETE_SECRET, &[SecretDelete], secrets::delete).on("secret"),
        route(ROTATE_SECRET, &[SecretWrite], secrets::rotate).on("secret"),
        route(LIST_VOLUMES, &[ServiceRead, VolumeSnapshot, VolumeDelete], volumes::list),
        route(LIST_SNAPSHOTS, &[ServiceRead, VolumeSnapshot, VolumeDelete], snapshots::list),
        route(LIST_SNAPSHOT_ATTEMPTS, &[ServiceRead, VolumeSnapshot], snapshots::attempts),
        route(TAKE_SNAPSHOT, &[VolumeSnapshot], snapshots::take).on("service").with_body(),
        route(CHECK_SNAPSHOT, &[VolumeSnapshot], snapshots::check).unnoted(),
        route(DELETE_SNAPSHOT, &[VolumeDelete], snapshots::delete),
        route(LIST_VOLUME_TRANSFERS, &[ServiceRead, VolumeWrite], transfers::list),
        route(RESTORE_VOLUMES, &[VolumeWrite], transfers::restore).on("instance"),
        route(MOVE_VOLUMES, &[VolumeWrite], transfers::relocate).on("instance"),
        route(AWAIT_RESTORE, &[VolumeWrite], transfers::await_restore).on("instance"),
        route(CANCEL_TRANSFER, &[VolumeWrite], transfers::cancel).on("instance"),
        route(UPLOAD_VOLUME_FILES, &[VolumeWrite], copy::upload).on("instance"),
        route(DOWNLOAD_VOLUME_FILES, &[VolumeDownload], copy::download).on("instance").noted(),
        route(LIST_SNAPSHOT_FILES, &[VolumeDownload], copy::snapshot_files),
        route(DOWNLOAD_SNAPSHOT, &[VolumeDownload], copy::snapshot_content).noted(),
        route(DELETE_VOLUME, &[VolumeDelete], volumes::delete).on("service"),
        route(UNDELETE_VOLUME, &[VolumeDelete], volumes::undelete).on("service").with_body(),
        route(LIST_STATES, &[StateList], states::list),
        route(SHOW_STATE, &[StateList, StateWrite], states::info).on("state"),
        route(DELETE_STATE, &[StateWrite], states::delete).on("state"),
        route(PULL_STATE, &[StateRead], states::pull).on("state").noted(),
        route(PUSH_STATE, &[StateWrite], states::push).on("state"),
        route(RESTORE_STATE, &[StateWrite], states::restore).on("state"),
        route(LOCK_STATE, &[StateWrite], states::lock).on("state").with_body(),
        route(UNLOCK_STATE, &[StateWrite], states::unlock).on("state").with_body(),
        route(LIST_TICKETS, &[TicketManage], tickets::list),
        route(CREATE_TICKET, &[TicketManage], tickets::create).with_body(),
        route(REVOKE_TICKET, &[TicketManage], tickets::revoke),
        route(LIST_TOKENS, &[TokenManage], tokens::list),
        route(CREATE_TOKEN, &[TokenManage], tokens::create),
        route(REVOKE_TOKEN, &[TokenManage], tokens::revoke),
        route(LIST_TOKEN_RULES, &[TokenManage], exchange::list),
        route(ADD_TOKEN_RULE, &[TokenManage], exchange::put),
        route(DELETE_TOKEN_RULE, &[TokenManage], exchange::delete),
        open(EXCHANGE_TOKEN, exchange::exchange).unnoted(),
        route(AUDIT, &[AuditRead], audit::list),
        route(EVENTS, &[EventsRead], events::list),
        route(LOGS, &[LogsRead], logs::query),
    ]
}

/// Builds the router and its access rules.
pub(crate) fn table() -> (Router, Rules) {
    let (mut router, mut rules) = (Router::new(), Rules::new());
    for Route { rule, method, path, handler } in routes() {
        let word = if method == Method::GET {
            "GET"
        } else if method == Method::POST {
            "POST"
        } else {
            "DELETE"
        };
        rules.insert((word, path), rule);
        router = router.route(path, handler);
    }
    (router, rules)
}
