//! The route table: each route's name, required role and handler. Wiring.
//!
//! Route names are a contract: they appear in the audit log and in the OpenAPI description.

use std::collections::BTreeMap;

use axum::Router;
use axum::handler::Handler;
use axum::http::Method;
use axum::routing::{self, MethodRouter};

use narun_crdt::access::Right::{self, Admin, Approve, Operate, Read};

use super::description;
use crate::access::{HOOK, SIGN_IN, audit, identity, sign_in, tokens};
use crate::cluster::{impact, ledger, nodes, status, tickets};
use crate::data::{blobs, export, files, images, secrets, stores, uploads, volumes};
use crate::explain::why;
use crate::jobs::{legacy, sessions};
use crate::monitoring::{events, metrics, targets};
use crate::services::{endpoints, instances, logs, usage};
use crate::{ApiState, cron, jobs, services, web_ui, workflows};

/// A path and method, with their handler.
pub(crate) struct Route {
    pub(crate) rule: Rule,
    pub(crate) method: Method,
    pub(crate) path: &'static str,
    handler: MethodRouter<ApiState>,
}

/// The access rule of a route.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Rule {
    pub(crate) name: &'static str,
    /// `None` if the route requires no token.
    pub(crate) right: Option<Right>,
    /// Whether requests are recorded in the audit log. Job submissions are not, because a job records its owner.
    pub(crate) is_noted: bool,
}

/// The rules by method and path.
pub(crate) type Rules = BTreeMap<(&'static str, &'static str), Rule>;

fn route(
    right: Option<Right>,
    name: &'static str,
    method: Method,
    path: &'static str,
    handler: MethodRouter<ApiState>,
) -> Route {
    let is_noted = method != Method::GET;
    Route { rule: Rule { name, right, is_noted }, method, path, handler }
}

fn get<H: Handler<T, ApiState>, T: 'static>(right: Right, name: &'static str, path: &'static str, handler: H) -> Route {
    route(Some(right), name, Method::GET, path, routing::get(handler))
}

fn post<H: Handler<T, ApiState>, T: 'static>(
    right: Right,
    name: &'static str,
    path: &'static str,
    handler: H,
) -> Route {
    route(Some(right), name, Method::POST, path, routing::post(handler))
}

fn delete<H: Handler<T, ApiState>, T: 'static>(
    right: Right,
    name: &'static str,
    path: &'static str,
    handler: H,
) -> Route {
    route(Some(right), name, Method::DELETE, path, routing::delete(handler))
}

/// A route that requires no token.
fn open<H: Handler<T, ApiState>, T: 'static>(name: &'static str, path: &'static str, handler: H) -> Route {
    route(None, name, Method::GET, path, routing::get(handler))
}

impl Route {
    /// Excludes the route from the audit log.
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
        get(Read, "metrics", "/metrics", metrics::scrape),
        get(Read, "list-metrics-targets", "/v1/metrics/targets", targets::list),
        get(Read, "instance-metrics", "/v1/instances/{instance}/metrics", targets::of_instance),
        get(Read, "command-version", "/api/version", legacy::version),
        get(Read, "list-commands", "/api/jobs", legacy::list),
        post(Operate, "run-command", "/api/jobs", legacy::run).unnoted(),
        get(Read, "show-command", "/api/jobs/{id}", legacy::info),
        delete(Operate, "delete-command", "/api/jobs/{id}", legacy::delete),
        post(Operate, "stop-command", "/api/jobs/{id}/stop", legacy::stop),
        post(Operate, "restart-command", "/api/jobs/{id}/restart", legacy::restart).unnoted(),
        get(Read, "command-logs", "/api/jobs/{id}/logs", legacy::logs),
        route(None, SIGN_IN, Method::POST, "/v1/session", routing::post(sign_in::sign_in)).unnoted(),
        get(Read, "show-session", "/v1/session", sign_in::show),
        delete(Read, "sign-out", "/v1/session", sign_in::sign_out).unnoted(),
        post(Read, "create-link", "/v1/links", sign_in::create_link),
        get(Read, "version", "/v1/version", status::version),
        get(Read, "status", "/v1/status", status::status),
        get(Operate, "show-impact", "/v1/impact", impact::show),
        post(Admin, "stop-node", "/v1/stop", status::stop),
        post(Admin, "back-up-node", "/v1/backup", status::backup),
        get(Read, "list-nodes", "/v1/nodes", nodes::list),
        get(Read, "show-node", "/v1/nodes/{name}", nodes::info),
        delete(Admin, "remove-node", "/v1/nodes/{name}", nodes::remove),
        post(Admin, "leave", "/v1/leave", nodes::leave),
        post(Operate, "label-node", "/v1/nodes/{name}/labels", nodes::label),
        post(Admin, "address-node", "/v1/nodes/{name}/addresses", nodes::address),
        post(Operate, "drain-node", "/v1/nodes/{name}/drain", nodes::drain),
        post(Operate, "uncordon-node", "/v1/nodes/{name}/uncordon", nodes::uncordon),
        get(Read, "wait-for-node", "/v1/nodes/{name}/wait", nodes::wait),
        get(Read, "list-services", "/v1/services", services::list),
        post(Operate, "deploy", "/v1/services", services::deploy),
        get(Read, "show-service", "/v1/services/{name}", services::info),
        delete(Operate, "delete-service", "/v1/services/{name}", services::delete),
        get(Read, "list-revisions", "/v1/services/{name}/history", services::history),
        get(Read, "wait-for-service", "/v1/services/{name}/wait", services::wait),
        get(Read, "show-usage", "/v1/services/{name}/usage", usage::query),
        post(Operate, "scale-service", "/v1/services/{name}/scale", services::scale),
        post(Operate, "stop-service", "/v1/services/{name}/stop", services::stop),
        post(Operate, "start-service", "/v1/services/{name}/start", services::start),
        post(Operate, "restart-service", "/v1/services/{name}/restart", services::restart),
        post(Operate, "reload-service", "/v1/services/{name}/reload", services::reload),
        post(Operate, "restore-service", "/v1/services/{name}/restore", services::restore),
        post(Operate, "roll-back-service", "/v1/services/{name}/rollback", services::roll_back),
        get(Read, "list-endpoints", "/v1/services/{name}/endpoints", endpoints::list),
        post(Operate, "restart-instance", "/v1/instances/{instance}/restart", instances::restart),
        get(Read, "explain", "/v1/why/{thing}", why::explain),
        get(Read, "list-schedules", "/v1/cron", cron::list),
        get(Read, "list-slots", "/v1/cron/{name}/history", cron::history),
        post(Operate, "run-schedule", "/v1/cron/{name}/run", cron::run),
        post(Operate, "pause-schedule", "/v1/cron/{name}/pause", cron::pause),
        post(Operate, "resume-schedule", "/v1/cron/{name}/resume", cron::resume),
        get(Read, "list-jobs", "/v1/jobs", jobs::list),
        post(Operate, "submit-job", "/v1/jobs", jobs::submit).unnoted(),
        get(Read, "show-job", "/v1/jobs/{id}", jobs::info),
        delete(Operate, "delete-job", "/v1/jobs/{id}", jobs::delete),
        get(Read, "wait-for-job", "/v1/jobs/{id}/wait", jobs::wait),
        get(Read, "show-job-specification", "/v1/jobs/{id}/spec", jobs::spec),
        get(Read, "follow-job", "/v1/jobs/{id}/events", sessions::events),
        get(Operate, "attach-to-job", "/v1/jobs/{id}/attach", sessions::attach),
        get(Operate, "exec", "/v1/exec", sessions::exec),
        post(Operate, "cancel-job", "/v1/jobs/{id}/cancel", jobs::cancel),
        post(Operate, "retry-job", "/v1/jobs/{id}/retry", jobs::retry).unnoted(),
        get(Read, "list-queues", "/v1/queues", jobs::queues),
        post(Operate, "change-queue", "/v1/queues/{name}", jobs::change_queue),
        get(Read, "list-workflows", "/v1/workflows", workflows::list),
        post(Operate, "deploy-workflow", "/v1/workflows", workflows::deploy),
        get(Read, "show-workflow", "/v1/workflows/{name}", workflows::info),
        delete(Operate, "delete-workflow", "/v1/workflows/{name}", workflows::delete),
        get(Read, "show-workflow-history", "/v1/workflows/{name}/history", workflows::history),
        post(Operate, "run-workflow", "/v1/workflows/{name}/run", workflows::runs::run),
        post(Operate, HOOK, "/v1/workflows/{name}/hook", workflows::runs::hook),
        post(Operate, "pause-workflow", "/v1/workflows/{name}/pause", workflows::pause),
        post(Operate, "resume-workflow", "/v1/workflows/{name}/resume", workflows::resume),
        get(Read, "list-workflow-runs", "/v1/workflow-runs", workflows::runs::list),
        get(Read, "show-workflow-run", "/v1/workflow-runs/{id}", workflows::runs::info),
        delete(Operate, "delete-workflow-run", "/v1/workflow-runs/{id}", workflows::runs::delete),
        get(Read, "wait-for-workflow-run", "/v1/workflow-runs/{id}/wait", workflows::runs::wait),
        get(Operate, "download-workflow-artifacts", "/v1/workflow-runs/{id}/artifacts", workflows::runs::artifacts),
        post(Operate, "cancel-workflow-run", "/v1/workflow-runs/{id}/cancel", workflows::runs::cancel),
        post(Operate, "retry-workflow-run", "/v1/workflow-runs/{id}/retry", workflows::runs::retry),
        post(Approve, "approve-workflow-run", "/v1/workflow-runs/{id}/approve", workflows::runs::approve),
        post(Approve, "reject-workflow-run", "/v1/workflow-runs/{id}/reject", workflows::runs::reject),
        get(Read, "show-ledger", "/v1/ledger", ledger::standing),
        get(Read, "list-images", "/v1/images", images::list),
        get(Read, "show-image", "/v1/images/{name}", stores::info),
        delete(Operate, "delete-image", "/v1/images/{name}", stores::delete),
        get(Read, "list-stores", "/v1/stores", stores::list),
        post(Operate, "collect-garbage", "/v1/stores/gc", stores::collect),
        post(Operate, "begin-upload", "/v1/uploads", uploads::begin).unnoted(),
        post(Operate, "continue-upload", "/v1/uploads/{hash}", uploads::content).unnoted(),
        get(Read, "list-blobs", "/v1/blobs", stores::blobs),
        post(Operate, "upload", "/v1/blobs", blobs::upload).unnoted(),
        get(Read, "show-blob", "/v1/blobs/{hash}", blobs::info),
        get(Operate, "download-blob", "/v1/blobs/{hash}/content", blobs::content),
        get(Read, "list-files", "/v1/files", files::list),
        post(Operate, "add-file", "/v1/files", files::add),
        delete(Operate, "delete-file", "/v1/files/{name}", files::delete),
        get(Operate, "download-file", "/v1/files/{name}/content", files::content),
        get(Read, "list-secrets", "/v1/secrets", secrets::list),
        post(Operate, "set-secret", "/v1/secrets", secrets::set),
        post(Admin, "export-secrets", "/v1/secrets/export", export::secrets),
        delete(Operate, "delete-secret", "/v1/secrets/{name}", secrets::delete),
        post(Operate, "rotate-secret", "/v1/secrets/{name}/rotate", secrets::rotate),
        get(Read, "list-volumes", "/v1/volumes", volumes::list),
        delete(Operate, "delete-volume", "/v1/volumes/{service}", volumes::delete),
        post(Operate, "undelete-volume", "/v1/volumes/{service}/undelete", volumes::undelete),
        get(Admin, "list-tickets", "/v1/tickets", tickets::list),
        post(Admin, "create-ticket", "/v1/tickets", tickets::create),
        delete(Admin, "revoke-ticket", "/v1/tickets/{id}", tickets::revoke),
        get(Admin, "list-tokens", "/v1/tokens", tokens::list),
        post(Admin, "create-token", "/v1/tokens", tokens::create),
        delete(Admin, "revoke-token", "/v1/tokens/{id}", tokens::revoke),
        get(Admin, "audit", "/v1/audit", audit::list),
        get(Read, "events", "/v1/events", events::list),
        get(Read, "logs", "/v1/logs", logs::query),
    ]
}

/// Builds the router and its access rules.
pub(crate) fn table() -> (Router<ApiState>, Rules) {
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
