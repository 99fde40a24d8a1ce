//! The route table: each route's name, required action and handler. Wiring.
//!
//! Route names are a contract: they appear in the audit log and in the OpenAPI description.

use std::collections::BTreeMap;

use axum::Router;
use axum::handler::Handler;
use axum::http::Method;
use axum::routing::{self, MethodRouter};

use narun_crdt::access::Action::{self, *};

use super::description;
use crate::access::{HOOK, audit, exchange, identity, sign_in, tokens};
use crate::blobs::{images, stores, uploads};
use crate::cluster::{hosts, impact, ledger, nodes, settings, status, tickets, upgrade};
use crate::explain::why;
use crate::jobs::{legacy, sessions};
use crate::monitoring::{events, metrics, notifications, programs, targets};
use crate::secrets::export;
use crate::services::{builds, contents, endpoints, instances, logs, usage};
use crate::volumes::copy;
use crate::{
    apps, blobs, certificates, cron, files, jobs, secrets, services, states, traffic, transfers, volumes, web_ui,
    workflows,
};

/// A path and method, with their handler.
pub(crate) struct Route {
    pub(crate) rule: Rule,
    pub(crate) method: Method,
    pub(crate) path: &'static str,
    handler: MethodRouter,
}

/// The access rule of a route.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Rule {
    pub(crate) name: &'static str,
    /// The token must allow one of these actions, unless there are none. The first is the route's own; the others
    /// include the route because their commands need it. `None` if the route requires no token.
    pub(crate) actions: Option<Actions>,
    /// The kind of the object that the path names, which must be in the token's scope.
    pub(crate) object: Option<&'static str>,
    /// Whether successful requests are recorded in the audit log.
    pub(crate) is_noted: bool,
}

impl Rule {
    /// The rule for a path or method that does not exist.
    pub(crate) const UNKNOWN: Self = Self { name: "", actions: Some(ANY_TOKEN), object: None, is_noted: false };

    /// The role that the route requires.
    #[cfg(test)]
    pub(crate) fn right(&self) -> Option<narun_crdt::access::Right> {
        Some(self.actions?.first().map_or(narun_crdt::access::Right::Read, |action| action.right()))
    }
}

type Actions = &'static [Action];

const ANY_TOKEN: Actions = &[];

const UPLOADING: Actions = &[ServiceDeploy, JobRun, FileWrite, ClusterUpgrade];

const PULLING: Actions = &[ServiceDeploy, JobRun, WorkflowDeploy];

/// The rules by method and path.
pub(crate) type Rules = BTreeMap<(&'static str, &'static str), Rule>;

fn route(
    actions: Option<Actions>,
    name: &'static str,
    method: Method,
    path: &'static str,
    handler: MethodRouter,
) -> Route {
    let is_noted = method != Method::GET;
    Route { rule: Rule { name, actions, object: None, is_noted }, method, path, handler }
}

fn get<H: Handler<T, ()>, T: 'static>(actions: Actions, name: &'static str, path: &'static str, handler: H) -> Route {
    route(Some(actions), name, Method::GET, path, routing::get(handler))
}

fn post<H: Handler<T, ()>, T: 'static>(actions: Actions, name: &'static str, path: &'static str, handler: H) -> Route {
    route(Some(actions), name, Method::POST, path, routing::post(handler))
}

fn delete<H: Handler<T, ()>, T: 'static>(
    actions: Actions,
    name: &'static str,
    path: &'static str,
    handler: H,
) -> Route {
    route(Some(actions), name, Method::DELETE, path, routing::delete(handler))
}

/// A route that requires no token.
fn open<H: Handler<T, ()>, T: 'static>(name: &'static str, path: &'static str, handler: H) -> Route {
    route(None, name, Method::GET, path, routing::get(handler))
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

    /// For a route that changes nothing, or whose handler writes the audit entry.
    fn unnoted(mut self) -> Self {
        self.rule.is_noted = false;
        self
    }
}

pub(crate) fn routes() -> Vec<Route> {
    vec![
        open("page", "/", web_ui::page),
        open("page-file", "/ui/{file}", web_ui::file),
        open("health", "/health", status::health),
        open("ready", "/ready", status::ready),
        open("identity", "/v1/identity", identity::identity),
        open("description", "/openapi.json", description::openapi),
        get(&[MetricsRead], "metrics", "/metrics", metrics::scrape),
        get(&[MetricsRead], "list-metrics-targets", "/v1/metrics/targets", targets::list),
        get(&[MetricsRead], "instance-metrics", "/v1/instances/{instance}/metrics", programs::metrics).on("instance"),
        get(&[MetricsRead], "discovery", "/discovery", targets::discovery),
        get(ANY_TOKEN, "command-version", "/api/version", legacy::version),
        get(&[JobRead], "list-commands", "/api/jobs", legacy::list),
        post(&[JobRun], "run-command", "/api/jobs", legacy::run),
        get(&[JobRead], "show-command", "/api/jobs/{id}", legacy::info),
        delete(&[JobControl], "delete-command", "/api/jobs/{id}", legacy::delete),
        post(&[JobControl], "stop-command", "/api/jobs/{id}/stop", legacy::stop),
        post(&[JobRun], "restart-command", "/api/jobs/{id}/restart", legacy::restart),
        get(&[LogsRead], "command-logs", "/api/jobs/{id}/logs", legacy::logs),
        route(None, "sign-in", Method::POST, "/v1/session", routing::post(sign_in::sign_in)).unnoted(),
        get(ANY_TOKEN, "show-session", "/v1/session", sign_in::show),
        delete(ANY_TOKEN, "sign-out", "/v1/session", sign_in::sign_out),
        post(ANY_TOKEN, "create-link", "/v1/links", sign_in::create_link),
        get(ANY_TOKEN, "version", "/v1/version", status::version),
        get(&[ClusterRead, ServiceDeploy], "status", "/v1/status", status::status),
        get(
            &[ServiceDelete, WorkflowDelete, SecretDelete, FileDelete, VolumeDelete, NodeControl, NodeManage],
            "show-impact",
            "/v1/impact",
            impact::show,
        ),
        post(&[NodeManage], "stop-node", "/v1/stop", status::stop).unnoted(),
        post(&[NodeManage], "back-up-node", "/v1/backup", status::backup),
        get(&[ClusterRead, BackupManage], "list-backup-targets", "/v1/backup-targets", crate::backups::list),
        post(&[BackupManage], "add-backup-target", "/v1/backup-targets", crate::backups::add),
        delete(&[BackupManage], "delete-backup-target", "/v1/backup-targets/{name}", crate::backups::delete),
        post(&[BackupManage], "schedule-backups", "/v1/backup-targets/{name}/schedule", crate::backups::schedule),
        post(&[BackupManage], "check-backup-target", "/v1/backup-targets/{name}/check", crate::backups::check),
        post(&[BackupManage], "prune-backup-target", "/v1/backup-targets/{name}/prune", crate::backups::prune),
        post(&[BackupManage], "back-up-cluster", "/v1/backup-targets/{name}/backups", crate::backups::back_up),
        get(
            &[BackupManage],
            "download-backup",
            "/v1/backup-targets/{name}/backups/{id}/{file}",
            crate::backups::download,
        )
        .noted(),
        get(&[BackupManage], "list-stored-snapshots", "/v1/backup-targets/{name}/snapshots", crate::backups::contents),
        delete(&[BackupManage], "forget-snapshot", "/v1/backup-targets/{name}/snapshots/{id}", crate::backups::forget),
        post(
            &[BackupManage],
            "adopt-snapshot",
            "/v1/backup-targets/{name}/snapshots/{id}/adopt",
            crate::backups::adopt,
        ),
        get(&[ClusterRead], "list-nodes", "/v1/nodes", nodes::list),
        get(&[ClusterRead, NodeControl, NodeManage], "show-node", "/v1/nodes/{name}", nodes::info),
        delete(&[NodeManage], "remove-node", "/v1/nodes/{name}", nodes::remove),
        post(&[NodeManage], "leave", "/v1/leave", nodes::leave).unnoted(),
        post(&[NodeControl], "label-node", "/v1/nodes/{name}/labels", nodes::label),
        post(&[NodeManage], "address-node", "/v1/nodes/{name}/addresses", nodes::address),
        post(&[NodeControl], "drain-node", "/v1/nodes/{name}/drain", nodes::drain),
        post(&[NodeControl], "uncordon-node", "/v1/nodes/{name}/uncordon", nodes::uncordon),
        get(&[ClusterRead, NodeControl], "wait-for-node", "/v1/nodes/{name}/wait", nodes::wait),
        post(&[NodeManage], "restart-node", "/v1/nodes/{name}/restart", upgrade::restart),
        post(&[NodeManage], "power-off-node", "/v1/nodes/{name}/poweroff", upgrade::power_off),
        get(&[ClusterRead, NodeManage], "show-power-off", "/v1/nodes/{name}/poweroff", upgrade::power_off_status),
        get(&[ClusterRead, ClusterUpgrade], "show-upgrade", "/v1/upgrade", upgrade::status),
        post(&[ClusterUpgrade], "start-upgrade", "/v1/upgrade", upgrade::start),
        delete(&[ClusterUpgrade], "cancel-upgrade", "/v1/upgrade", upgrade::cancel),
        get(&[ClusterRead], "list-departed-nodes", "/v1/departed-nodes", hosts::list_departed),
        get(&[ClusterRead], "list-hosts", "/v1/hosts", hosts::list),
        get(&[ClusterRead, SettingsManage], "list-settings", "/v1/settings", settings::list),
        get(&[ClusterRead, SettingsManage], "show-setting", "/v1/settings/{name}", settings::info),
        post(&[SettingsManage], "set-setting", "/v1/settings/{name}", settings::set),
        delete(&[SettingsManage], "unset-setting", "/v1/settings/{name}", settings::unset),
        get(&[NotifyManage], "list-notification-targets", "/v1/notification-targets", notifications::list),
        post(&[NotifyManage], "add-notification-target", "/v1/notification-targets", notifications::add),
        delete(&[NotifyManage], "delete-notification-target", "/v1/notification-targets/{name}", notifications::delete),
        post(&[NotifyManage], "test-notification-target", "/v1/notification-targets/{name}/test", notifications::test),
        get(&[ServiceRead], "list-apps", "/v1/apps", apps::list),
        post(&[ServiceDeploy], "deploy-app", "/v1/apps", apps::up),
        get(&[ServiceRead, ServiceDeploy, ServiceDelete], "show-app", "/v1/apps/{name}", apps::info).on("app"),
        delete(&[ServiceDelete], "delete-app", "/v1/apps/{name}", apps::delete).on("app"),
        get(&[ServiceRead], "list-app-revisions", "/v1/apps/{name}/history", apps::history).on("app"),
        get(&[ServiceRead, ServiceDeploy], "wait-for-app", "/v1/apps/{name}/wait", apps::wait).on("app"),
        post(&[ServiceDeploy], "roll-back-app", "/v1/apps/{name}/rollback", apps::roll_back).on("app"),
        get(&[ServiceRead], "list-services", "/v1/services", services::list),
        post(&[ServiceDeploy], "deploy", "/v1/services", services::deploy),
        get(
            &[ServiceRead, ServiceDeploy, ServiceControl, ServiceDelete],
            "show-service",
            "/v1/services/{name}",
            services::info,
        )
        .on("service"),
        delete(&[ServiceDelete], "delete-service", "/v1/services/{name}", services::delete).on("service"),
        get(&[ServiceRead, ServiceDeploy], "list-revisions", "/v1/services/{name}/history", services::history)
            .on("service"),
        get(
            &[ServiceRead, ServiceDeploy, ServiceControl],
            "wait-for-service",
            "/v1/services/{name}/wait",
            services::wait,
        )
        .on("service"),
        get(&[ServiceRead], "show-usage", "/v1/services/{name}/usage", usage::query).on("service"),
        post(&[ServiceControl], "scale-service", "/v1/services/{name}/scale", services::scale).on("service"),
        post(&[ServiceControl], "stop-service", "/v1/services/{name}/stop", services::stop).on("service"),
        post(&[ServiceControl], "start-service", "/v1/services/{name}/start", services::start).on("service"),
        post(&[ServiceControl], "restart-service", "/v1/services/{name}/restart", services::restart).on("service"),
        post(&[ServiceControl], "rebalance", "/v1/rebalance", services::rebalance::rebalance),
        post(&[ServiceControl], "reload-service", "/v1/services/{name}/reload", services::reload).on("service"),
        post(&[ServiceDeploy], "restore-service", "/v1/services/{name}/restore", services::restore).on("service"),
        post(&[ServiceDeploy], "roll-back-service", "/v1/services/{name}/rollback", services::roll_back).on("service"),
        get(&[ServiceRead, ServiceDeploy], "list-revision-files", "/v1/services/{name}/files", contents::list)
            .on("service"),
        post(&[ServiceDeploy], "start-builds", "/v1/builds", builds::start),
        get(&[ServiceDeploy], "show-build", "/v1/builds/{id}", builds::info),
        get(&[ServiceDeploy], "watch-build", "/v1/builds/{id}/output", builds::watch),
        post(&[ServiceDeploy], "cancel-build", "/v1/builds/{id}/cancel", builds::cancel),
        get(&[ServiceRead], "list-endpoints", "/v1/services/{name}/endpoints", endpoints::list).on("service"),
        post(&[ServiceControl], "restart-instance", "/v1/instances/{instance}/restart", instances::restart)
            .on("instance"),
        get(&[ServiceRead], "list-routes", "/v1/routes", traffic::list),
        post(&[NodeManage], "set-api-route", "/v1/routes/api", traffic::set_api_route),
        delete(&[NodeManage], "delete-api-route", "/v1/routes/api", traffic::delete_api_route),
        get(&[ServiceRead], "list-certificates", "/v1/certificates", certificates::list),
        post(&[ServiceControl], "renew-certificate", "/v1/certificates/{name}/renew", certificates::renew),
        get(&[ClusterRead, ServiceRead, NodeManage], "show-acme-settings", "/v1/acme", certificates::settings),
        post(&[NodeManage], "change-acme-settings", "/v1/acme", certificates::change_settings),
        get(&[ServiceRead], "show-traffic", "/v1/services/{name}/traffic", traffic::show).on("service"),
        post(&[ServiceControl], "set-maintenance", "/v1/services/{name}/maintenance", traffic::set_maintenance)
            .on("service"),
        get(&[ServiceRead], "explain", "/v1/why/{thing}", why::explain),
        get(&[ServiceRead], "list-schedules", "/v1/cron", cron::list),
        get(&[ServiceRead, ScheduleRun], "list-slots", "/v1/cron/{name}/history", cron::history).on("schedule"),
        post(&[ScheduleRun], "run-schedule", "/v1/cron/{name}/run", cron::run).on("schedule"),
        post(&[ServiceControl], "pause-schedule", "/v1/cron/{name}/pause", cron::pause).on("schedule"),
        post(&[ServiceControl], "resume-schedule", "/v1/cron/{name}/resume", cron::resume).on("schedule"),
        get(&[JobRead], "list-jobs", "/v1/jobs", jobs::list),
        post(&[JobRun], "submit-job", "/v1/jobs", jobs::submit),
        get(&[JobRead, JobRun, JobControl, LogsRead], "show-job", "/v1/jobs/{id}", jobs::info),
        delete(&[JobControl], "delete-job", "/v1/jobs/{id}", jobs::delete),
        get(&[JobRead, JobRun, JobControl], "wait-for-job", "/v1/jobs/{id}/wait", jobs::wait),
        get(&[JobRead], "show-job-specification", "/v1/jobs/{id}/spec", jobs::spec),
        get(&[LogsRead], "follow-job", "/v1/jobs/{id}/events", sessions::events),
        get(&[LogsRead], "watch-job", "/v1/jobs/{id}/output", sessions::watch),
        get(&[ProgramExec, JobRun], "attach-to-job", "/v1/jobs/{id}/attach", sessions::attach).noted(),
        get(&[ProgramExec], "exec", "/v1/exec", sessions::exec),
        post(&[JobControl, JobRun], "cancel-job", "/v1/jobs/{id}/cancel", jobs::cancel),
        post(&[JobRun], "retry-job", "/v1/jobs/{id}/retry", jobs::retry),
        get(&[JobRead, JobControl], "list-queues", "/v1/queues", jobs::queues),
        post(&[JobControl], "change-queue", "/v1/queues/{name}", jobs::change_queue).on("queue"),
        get(&[WorkflowRead], "list-workflows", "/v1/workflows", workflows::list),
        post(&[WorkflowDeploy], "deploy-workflow", "/v1/workflows", workflows::deploy),
        get(&[WorkflowRead], "show-workflow", "/v1/workflows/{name}", workflows::info).on("workflow"),
        delete(&[WorkflowDelete], "delete-workflow", "/v1/workflows/{name}", workflows::delete).on("workflow"),
        get(&[WorkflowRead], "show-workflow-history", "/v1/workflows/{name}/history", workflows::history)
            .on("workflow"),
        post(&[WorkflowRun], "run-workflow", "/v1/workflows/{name}/run", workflows::runs::run).on("workflow"),
        post(&[WorkflowRun], HOOK, "/v1/workflows/{name}/hook", workflows::hook::hook).on("workflow"),
        post(&[WorkflowControl], "pause-workflow", "/v1/workflows/{name}/pause", workflows::pause).on("workflow"),
        post(&[WorkflowControl], "resume-workflow", "/v1/workflows/{name}/resume", workflows::resume).on("workflow"),
        get(&[WorkflowRead, WorkflowApprove], "list-workflow-runs", "/v1/workflow-runs", workflows::runs::list),
        get(
            &[WorkflowRead, WorkflowRun, WorkflowApprove, WorkflowControl, LogsRead],
            "show-workflow-run",
            "/v1/workflow-runs/{id}",
            workflows::runs::info,
        ),
        delete(&[WorkflowControl], "delete-workflow-run", "/v1/workflow-runs/{id}", workflows::runs::delete),
        get(
            &[WorkflowRead, WorkflowRun, WorkflowApprove, WorkflowControl, LogsRead],
            "wait-for-workflow-run",
            "/v1/workflow-runs/{id}/wait",
            workflows::runs::wait,
        ),
        get(
            &[WorkflowDownload],
            "download-workflow-artifacts",
            "/v1/workflow-runs/{id}/artifacts",
            workflows::runs::artifacts,
        )
        .noted(),
        post(&[WorkflowControl], "cancel-workflow-run", "/v1/workflow-runs/{id}/cancel", workflows::runs::cancel),
        post(&[WorkflowControl], "retry-workflow-run", "/v1/workflow-runs/{id}/retry", workflows::runs::retry),
        post(&[WorkflowApprove], "approve-workflow-run", "/v1/workflow-runs/{id}/approve", workflows::runs::approve),
        post(&[WorkflowApprove], "reject-workflow-run", "/v1/workflow-runs/{id}/reject", workflows::runs::reject),
        get(&[ClusterRead, ServiceDeploy], "show-ledger", "/v1/ledger", ledger::standing),
        get(&[ServiceRead, JobRun], "list-images", "/v1/images", images::list),
        get(&[ServiceRead], "show-image", "/v1/images/{name}", stores::info),
        delete(&[ImageDelete], "delete-image", "/v1/images/{name}", stores::delete),
        post(PULLING, "pull-image", "/v1/image-pulls", crate::blobs::containers::pull).unnoted(),
        post(PULLING, "load-images", "/v1/image-archives", crate::blobs::containers::load),
        get(&[ClusterRead], "list-stores", "/v1/stores", stores::list),
        post(&[ImageDelete], "collect-garbage", "/v1/stores/gc", stores::collect),
        post(UPLOADING, "begin-upload", "/v1/uploads", uploads::begin).unnoted(),
        post(UPLOADING, "continue-upload", "/v1/uploads/{hash}", uploads::content).unnoted(),
        get(&[ServiceRead], "list-blobs", "/v1/blobs", stores::blobs),
        post(UPLOADING, "upload", "/v1/blobs", blobs::upload).unnoted(),
        get(
            &[ServiceRead, ServiceDeploy, JobRun, FileWrite, ClusterUpgrade],
            "show-blob",
            "/v1/blobs/{hash}",
            blobs::info,
        ),
        get(&[ImageDownload], "download-blob", "/v1/blobs/{hash}/content", blobs::content).noted(),
        get(&[FileList, FileDelete, FileDownload], "list-files", "/v1/files", files::list),
        post(&[FileWrite], "add-file", "/v1/files", files::add),
        delete(&[FileDelete], "delete-file", "/v1/files/{name}", files::delete).on("shared file"),
        get(&[FileDownload], "download-file", "/v1/files/{name}/content", files::content).on("shared file").noted(),
        get(&[SecretList, SecretDelete], "list-secrets", "/v1/secrets", secrets::list),
        post(&[SecretWrite], "set-secret", "/v1/secrets", secrets::set),
        post(&[SecretExport], "export-secrets", "/v1/secrets/export", export::secrets),
        delete(&[SecretDelete], "delete-secret", "/v1/secrets/{name}", secrets::delete).on("secret"),
        post(&[SecretWrite], "rotate-secret", "/v1/secrets/{name}/rotate", secrets::rotate).on("secret"),
        get(&[ServiceRead, VolumeSnapshot, VolumeDelete], "list-volumes", "/v1/volumes", volumes::list),
        get(&[ServiceRead, VolumeSnapshot, VolumeDelete], "list-snapshots", "/v1/snapshots", crate::snapshots::list),
        get(
            &[ServiceRead, VolumeSnapshot],
            "list-snapshot-attempts",
            "/v1/snapshot-attempts",
            crate::snapshots::attempts,
        ),
        post(&[VolumeSnapshot], "take-snapshot", "/v1/volumes/{service}/snapshots", crate::snapshots::take)
            .on("service"),
        post(&[VolumeSnapshot], "check-snapshot", "/v1/snapshots/{id}/check", crate::snapshots::check).unnoted(),
        delete(&[VolumeDelete], "delete-snapshot", "/v1/snapshots/{id}", crate::snapshots::delete),
        get(&[ServiceRead, VolumeWrite], "list-volume-transfers", "/v1/volume-transfers", transfers::list),
        post(&[VolumeWrite], "restore-volumes", "/v1/instances/{instance}/restore", transfers::restore).on("instance"),
        post(&[VolumeWrite], "move-volumes", "/v1/instances/{instance}/move", transfers::relocate).on("instance"),
        delete(&[VolumeWrite], "cancel-transfer", "/v1/instances/{instance}/transfer", transfers::cancel)
            .on("instance"),
        post(&[VolumeWrite], "upload-volume-files", "/v1/instances/{instance}/files", copy::upload).on("instance"),
        get(&[VolumeDownload], "download-volume-files", "/v1/instances/{instance}/files", copy::download)
            .on("instance")
            .noted(),
        get(&[VolumeDownload], "list-snapshot-files", "/v1/snapshots/{id}/files", copy::snapshot_files),
        get(&[VolumeDownload], "download-snapshot", "/v1/snapshots/{id}/content", copy::snapshot_content).noted(),
        delete(&[VolumeDelete], "delete-volume", "/v1/volumes/{service}", volumes::delete).on("service"),
        post(&[VolumeDelete], "undelete-volume", "/v1/volumes/{service}/undelete", volumes::undelete).on("service"),
        get(&[StateList], "list-states", "/v1/states", states::list),
        get(&[StateList, StateWrite], "show-state", "/v1/states/{name}", states::info).on("state"),
        delete(&[StateWrite], "delete-state", "/v1/states/{name}", states::delete).on("state"),
        get(&[StateRead], "pull-state", "/v1/states/{name}/content", states::pull).on("state").noted(),
        post(&[StateWrite], "push-state", "/v1/states/{name}/content", states::push).on("state"),
        post(&[StateWrite], "lock-state", "/v1/states/{name}/lock", states::lock).on("state"),
        delete(&[StateWrite], "unlock-state", "/v1/states/{name}/lock", states::unlock).on("state"),
        get(&[TicketManage], "list-tickets", "/v1/tickets", tickets::list),
        post(&[TicketManage], "create-ticket", "/v1/tickets", tickets::create),
        delete(&[TicketManage], "revoke-ticket", "/v1/tickets/{id}", tickets::revoke),
        get(&[TokenManage], "list-tokens", "/v1/tokens", tokens::list),
        post(&[TokenManage], "create-token", "/v1/tokens", tokens::create),
        delete(&[TokenManage], "revoke-token", "/v1/tokens/{id}", tokens::revoke),
        get(&[TokenManage], "list-token-rules", "/v1/token-rules", exchange::list),
        post(&[TokenManage], "add-token-rule", "/v1/token-rules", exchange::put),
        delete(&[TokenManage], "delete-token-rule", "/v1/token-rules/{name}", exchange::delete),
        route(None, exchange::EXCHANGE, Method::POST, "/v1/token-exchange", routing::post(exchange::exchange))
            .unnoted(),
        get(&[AuditRead], "audit", "/v1/audit", audit::list),
        get(&[EventsRead], "events", "/v1/events", events::list),
        get(&[LogsRead], "logs", "/v1/logs", logs::query),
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
