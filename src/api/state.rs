//! The state that every handler works with. Wiring.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::FromRequestParts;
use axum::http::Extensions;
use axum::http::request::Parts;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use narun_core::refusal::Refusal;
use narun_engine::access::Intent;
use narun_node::audit::{AuditLog, Entry};
use narun_node::handle::NodeHandle;
use narun_node::sessions::SessionBackend;
use narun_secrets::vault::Vault;
use narun_sys::clock;

use crate::access::caller::Access;
use crate::backends::Journal;
use crate::backends::{
    BackupBackend, BlobBackend, LedgerBackend, LogBackend, NetworkBackend, OwnIdentity, PageUrl, SnapshotBackend,
    StopSender, UsageBackend,
};

/// What handlers work with. Each request gets a copy that acts for its caller.
#[derive(Clone)]
pub struct ApiState {
    /// The caller.
    pub access: Access,
    /// The engine, with the caller's rights.
    pub node: NodeHandle,
    pub blobs: Arc<dyn BlobBackend>,
    pub backup: Arc<dyn BackupBackend>,
    pub snapshots: Arc<dyn SnapshotBackend>,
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
    pub audit: AuditLog,
    /// What the node needs to prove its identity.
    pub identity: Arc<OwnIdentity>,
    /// The event journal.
    pub journal: Journal,
    /// The URL of the web UI.
    pub page: PageUrl,
    pub features: Features,
    /// Stops the node.
    pub stop: StopSender,
}

/// Cancelled when the API has stopped or the caller's token has ended, so that endless streams end.
#[derive(Clone)]
pub(crate) struct Ending(pub(crate) CancellationToken);

/// How long responses in flight may take at shutdown. Enough for everything except endless streams.
pub(crate) const LAST_ANSWERS_WITHIN: Duration = Duration::from_secs(1);

/// The working state of each feature, such as its caches, by its type. This module thus depends on no feature.
#[derive(Clone, Default)]
pub struct Features(Arc<Mutex<Extensions>>);

impl ApiState {
    /// The state of a feature, which is created at its first use.
    pub(crate) fn feature<T: Default + Send + Sync + 'static>(&self) -> Arc<T> {
        self.features.0.lock().get_or_insert_default::<Arc<T>>().clone()
    }

    /// Has the engine authorize an operation that the API carries out.
    pub(crate) async fn authorize(&self, intent: Intent) -> Result<(), Refusal> {
        if self.access.token.is_some() {
            self.node.authorize(intent).await?;
        }
        Ok(())
    }

    /// Writes an audit entry for the caller.
    pub(crate) async fn note(&self, action: &str, subject: String, detail: String) {
        let access = &self.access;
        let (who, holder, from) = (access.who.clone(), access.person(), access.from.map(|from| from.to_string()));
        let (from, action, at_ms) = (from.unwrap_or_default(), action.to_owned(), clock::now().0);
        self.audit.record(Entry { who, holder, from, action, subject, detail, at_ms, ..Entry::default() }).await;
    }

    /// The state for the requests of a caller.
    pub(crate) fn acting_for(&self, access: Access) -> Self {
        let node = match &access.token {
            Some(held) => self.node.on_behalf_of(held.id.clone(), Arc::new(held.token.grant())),
            None => self.node.clone(),
        };
        Self { node: node.for_user(access.person()), access, ..self.clone() }
    }
}

/// Extracts the state that acts for the caller. The router has no state of its own, so no handler can get another.
pub(crate) struct State<S>(pub(crate) S);

impl FromRequestParts<()> for State<ApiState> {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &()) -> Result<Self, Infallible> {
        Ok(Self(parts.extensions.remove().expect("the guard runs before every handler")))
    }
}
