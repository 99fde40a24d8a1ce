//! The API: HTTP/1.1 and JSON, over the local socket and over HTTPS. The CLI and all other clients use it. Wiring.
//!
//! `routes` lists all routes with the action that each requires, `access` enforces the permissions, and the HTTPS
//! listener admits remote clients. Each resource has its own file. Reads are served from the node's view, and writes go
//! through the node's handle; the rules for jobs and workflow runs are pure functions of the ledger. `ledger_client`
//! proposes commands to the ledger. The types in `narun_client::wire` are a contract: keys are added, never renamed.
//!
//! Invariant: a write is acknowledged only after the node has confirmed it.

pub mod access;
pub mod backends;
pub mod backups;
pub(crate) mod cluster;
pub mod explain;
pub mod monitoring;
pub mod server;
pub mod snapshots;
#[cfg(any(test, feature = "testing"))]
pub mod testing;

mod apps;
mod blobs;
mod certificates;
pub mod cron;
mod files;
mod jobs;
mod ledger_client;
mod secrets;
pub mod services;
mod states;
mod traffic;
mod transfers;
mod volumes;
mod web_ui;
pub mod workflows;

#[cfg(test)]
mod tests;

use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Router, middleware};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use narun_core::refusal::Refusal;
use narun_node::audit::AuditLog;
use narun_node::handle::NodeHandle;
use narun_node::sessions::SessionBackend;
use narun_secrets::vault::Vault;

use access::deliveries::Deliveries;
use access::identity::OwnIdentity;
use access::issuers::Issuers;
use access::sign_in::{Links, PageUrl};
use access::{Access, Gate};
use backends::{BackupBackend, BlobBackend, LedgerBackend, LogBackend, NetworkBackend, StopSender, UsageBackend};
use blobs::uploads;
pub use jobs::submits::Submits;
use monitoring::events::Journal;
pub use monitoring::metrics::Metrics;
use server::error::ApiError;
use server::peer::{Caller, SocketListener};
use server::routes;

/// What handlers work with. Each request gets a copy that acts for its caller.
#[derive(Clone)]
pub struct ApiState {
    /// The caller.
    pub access: Access,
    /// The engine, with the caller's rights.
    pub node: NodeHandle,
    pub blobs: Arc<dyn BlobBackend>,
    /// Uploads that are waiting for their content.
    pub uploads: Arc<uploads::Uploads>,
    pub backup: Arc<dyn BackupBackend>,
    pub snapshots: Arc<dyn snapshots::SnapshotBackend>,
    /// All nodes' logs.
    pub logs: Arc<dyn LogBackend>,
    /// The resource usage of instances on all nodes.
    pub usage: Arc<dyn UsageBackend>,
    /// The files in the volumes of all nodes.
    pub volumes: Arc<dyn narun_node::volume_copy::VolumeFiles>,
    pub ledger: Arc<dyn LedgerBackend>,
    pub network: Arc<dyn NetworkBackend>,
    /// The key with which this node decrypts secrets.
    pub vault: Arc<Vault>,
    /// Opens sessions to programs on any node.
    pub sessions: Arc<dyn SessionBackend>,
    /// Jobs waiting to be proposed to the ledger.
    pub submits: Arc<Submits>,
    /// The cached list of services.
    pub listed: Arc<services::Listed>,
    pub metrics: Arc<Metrics>,
    pub audit: AuditLog,
    /// The keys of OIDC issuers.
    pub issuers: Arc<Issuers>,
    /// What the deliveries of webhooks share.
    pub deliveries: Arc<Deliveries>,
    /// What the node needs to prove its identity.
    pub identity: Arc<OwnIdentity>,
    /// The event journal.
    pub journal: Journal,
    /// Unused sign-in links.
    pub links: Arc<Links>,
    /// The URL of the web UI.
    pub page: PageUrl,
    /// Stops the node.
    pub stop: StopSender,
}

/// How long responses in flight may take at shutdown. Enough for everything except endless streams.
const LAST_ANSWERS_WITHIN: Duration = Duration::from_secs(1);

/// Serves the API until `shutdown` completes, then briefly waits for responses in flight. After this returns, no client
/// can connect, which `narun stop` takes to mean that the node has stopped.
pub async fn serve(
    listener: SocketListener,
    state: ApiState,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> io::Result<()> {
    let last = Ending(CancellationToken::new());
    let service = router(state, &last).into_make_service_with_connect_info::<Caller>();
    let (ending, ended) = oneshot::channel::<()>();
    let shutdown = async move {
        shutdown.await;
        // Fails only if the server has already stopped.
        let _ = ending.send(());
    };
    let out_of_time = async {
        // An error means that the server stopped by itself. Its result must win the `select!`.
        if ended.await.is_err() {
            std::future::pending::<()>().await;
        }
        tokio::time::sleep(LAST_ANSWERS_WITHIN).await;
    };
    let _last = last.0.drop_guard();
    tokio::select! {
        served = axum::serve(listener, service).with_graceful_shutdown(shutdown) => served,
        () = out_of_time => Ok(()),
    }
}

/// Cancelled when the API has stopped or the caller's token has ended, so that endless streams end.
#[derive(Clone)]
struct Ending(CancellationToken);

fn router(state: ApiState, ending: &Ending) -> Router {
    let (table, rules) = routes::table();
    let gate = Arc::new(Gate::new(rules, state.clone(), ending));
    table
        .fallback(no_such_resource)
        .method_not_allowed_fallback(no_such_method)
        .layer(middleware::from_fn_with_state(gate, access::guard))
        .layer(middleware::from_fn_with_state(state, jobs::legacy::in_form))
        .layer(middleware::from_fn(server::complete::to_completion))
        .layer(Extension(ending.clone()))
}

async fn no_such_resource(request: Request) -> ApiError {
    Refusal::not_found(format!("no resource `{}`", request.uri().path())).into()
}

async fn no_such_method(request: Request) -> Response {
    let (method, path) = (request.method(), request.uri().path());
    let refusal = Refusal::invalid(format!("`{method}` cannot be used on `{path}`"));
    let mut response = ApiError::from(refusal).into_response();
    *response.status_mut() = StatusCode::METHOD_NOT_ALLOWED;
    response
}
