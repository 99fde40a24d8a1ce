//! HTTP/1.1 and JSON, over the local socket and by HTTPS: what the CLI, and every program, speaks with a node. Wiring.
//!
//! `routes` has all resources with what one needs to use them, `access` checks that, and `door` lets other hosts in. One file a resource. Reading is answered from the node's view, changing goes through the node's handle; nothing is decided
//! here beyond whether a request is well-formed. `client` is the same API seen from the other end. The wire types of `wire`
//! are a contract: keys are added, never renamed.
//!
//! Invariant: an answer to a change is given only after the node has confirmed it.

pub mod access;
pub mod client;
pub mod door;
pub mod doors;
pub mod error;
pub mod events;
pub mod identity;
pub mod peer;
pub mod socket;
pub mod wait;
pub mod wire;

mod audit;
mod blobs;
mod commands;
pub(crate) mod cron;
mod description;
mod endpoints;
mod exchange;
mod files;
mod follow;
pub(crate) mod image_names;
mod images;
mod instances;
mod jobs;
mod ledger;
mod logs;
mod metrics;
mod nodes;
mod page;
mod repeats;
mod routes;
mod runs;
mod screen;
mod secrets;
pub mod services;
mod sessions;
pub mod sign_in;
mod site;
mod status;
mod stores;
mod stream;
mod submits;
mod targets;
mod tickets;
mod tokens;
pub mod triggers;
mod uploads;
mod usage;
mod volumes;
pub(crate) mod why;
pub(crate) mod words;
mod workflows;

#[cfg(test)]
pub(crate) mod cron_tests;
#[cfg(test)]
pub(crate) mod tests;

use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Router};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use crate::node::engine::effect::{Refusal, RefusalCode};
use crate::node::handle::NodeHandle;
use crate::node::sessions::SessionDoor;
use crate::secrets::vault::Vault;

use access::{Deeds, Gate};
use doors::{BackupDoor, BlobDoor, LedgerDoor, LogDoor, NetworkDoor, StopSender, UsageDoor};
use error::ApiError;
use events::Journal;
use identity::OwnIdentity;
pub use metrics::Metrics;
use peer::{Caller, Doorkeeper};
use sign_in::{Links, PageUrl};
pub use submits::Submits;

/// What every resource can reach.
#[derive(Clone)]
pub struct ApiState {
    /// The engine.
    pub node: NodeHandle,
    /// The blob store.
    pub blobs: Arc<dyn BlobDoor>,
    /// Uploads that wait for their content.
    pub uploads: Arc<uploads::Uploads>,
    /// Copies of this node.
    pub backup: Arc<dyn BackupDoor>,
    /// All nodes' logs.
    pub logs: Arc<dyn LogDoor>,
    /// What all nodes' instances use.
    pub usage: Arc<dyn UsageDoor>,
    /// The ledger.
    pub ledger: Arc<dyn LedgerDoor>,
    /// The network.
    pub network: Arc<dyn NetworkDoor>,
    /// The key by which this node reads secrets.
    pub vault: Arc<Vault>,
    /// The way to what runs, on all nodes.
    pub sessions: Arc<dyn SessionDoor>,
    /// Jobs on their way into the ledger.
    pub submits: Arc<Submits>,
    /// The list of all services.
    pub listed: Arc<services::Listed>,
    /// What is counted for Prometheus.
    pub metrics: Arc<Metrics>,
    /// Where it is noted who has changed what.
    pub deeds: Deeds,
    /// How the node proves who it is.
    pub identity: Arc<OwnIdentity>,
    /// What has happened.
    pub journal: Journal,
    /// Links that wait for their browsers.
    pub links: Arc<Links>,
    /// Where the page is.
    pub page: PageUrl,
    /// Ends the node.
    pub stop: StopSender,
}

/// How long answers under way may go on when the API ends: enough for every answer but a stream of lines, which has no end.
const LAST_ANSWERS_WITHIN: Duration = Duration::from_secs(1);

/// Serves the API until `shutdown` is ready, and then for a moment the answers under way. When this returns, nobody can connect
/// any more: `narun stop` takes that for the end of the node.
pub async fn serve(
    listener: Doorkeeper,
    state: ApiState,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> io::Result<()> {
    let last = Ending(CancellationToken::new());
    let service = router(state).layer(Extension(last.clone())).into_make_service_with_connect_info::<Caller>();
    let (ending, ended) = oneshot::channel::<()>();
    let shutdown = async move {
        shutdown.await;
        // Fails only when nobody serves any more.
        let _ = ending.send(());
    };
    let out_of_time = async {
        // An error means that the serving ended by itself; then this must not be faster than its result.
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

/// Cancelled when the API has ended: what has no end of its own ends with it, and lets go of the node.
#[derive(Clone)]
struct Ending(CancellationToken);

fn router(state: ApiState) -> Router {
    let (table, rules) = routes::table();
    let (node, deeds) = (state.node.clone(), state.deeds.clone());
    let gate = Gate { rules: Arc::new(rules), node, deeds, failures: Arc::default(), repeats: Arc::default() };
    table
        .fallback(no_such_resource)
        .method_not_allowed_fallback(no_such_method)
        .layer(middleware::from_fn_with_state(gate, access::guard))
        .with_state(state)
}

async fn no_such_resource(State(_): State<ApiState>, request: Request) -> ApiError {
    Refusal::new(RefusalCode::NotFound, format!("no resource `{}`", request.uri().path())).into()
}

async fn no_such_method(State(_): State<ApiState>, request: Request) -> Response {
    let (method, path) = (request.method(), request.uri().path());
    let refusal = Refusal::new(RefusalCode::Invalid, format!("`{method}` cannot be used on `{path}`"));
    let mut response = ApiError::from(refusal).into_response();
    *response.status_mut() = StatusCode::METHOD_NOT_ALLOWED;
    response
}
