//! Encrypted connections between the proxies of different nodes. Wiring.
//!
//! A *tunnel* is one TLS connection that carries one TCP connection to a run. A proxy also keeps one *link* to each
//! peer that has runs in its table. On the link, the peer sends heartbeats and the list of the runs that it serves.
//! Neither involves a node, so both last while the nodes restart.

mod inbound;
mod link;
mod liveness;
mod stream;
#[cfg(test)]
mod tests;
mod wire;

pub use wire::understands_tunnel;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use narun_core::ids::{InstanceId, NodeKey, NodeName, RunId};
use narun_core::traffic::{Place, Table};
use narun_identity::Identity;
use narun_identity::tls::Tls;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::sync::watch;

use self::inbound::{Caller, Handshakes};
use self::link::Link;
use self::liveness::Health;
pub(crate) use self::stream::Stream;
use self::wire::Serving;
pub(crate) use self::wire::TunnelTarget;
use crate::shared::Shared;

/// Why a tunnel was not opened. In both cases, the run has received nothing.
#[derive(Debug)]
pub(crate) enum OpenError {
    /// The peer does not serve the run, or the run refused the connection.
    Refused(String),
    Unreachable(String),
}

pub(crate) struct Tunnels {
    shared: Arc<Shared>,
    /// The links that the table needs. A link that it no longer needs lasts until its last tunnel ends.
    links: Mutex<BTreeMap<NodeName, Arc<Link>>>,
    /// The peers that may connect, by key.
    callers: Mutex<BTreeMap<NodeKey, Arc<Caller>>>,
    /// The local runs that take new connections.
    serving: watch::Sender<Arc<Serving>>,
    changes: watch::Sender<()>,
}

impl Tunnels {
    /// Follows the table in a task of the current runtime.
    pub(crate) fn new(shared: Arc<Shared>) -> Arc<Self> {
        let mut snapshots = shared.snapshots();
        let tunnels = Arc::new(Self {
            shared,
            links: Mutex::default(),
            callers: Mutex::default(),
            serving: watch::Sender::default(),
            changes: watch::Sender::default(),
        });
        let weak = Arc::downgrade(&tunnels);
        tokio::spawn(async move {
            while let Some(tunnels) = Weak::upgrade(&weak) {
                let snapshot = snapshots.borrow_and_update().clone();
                tunnels.follow(&snapshot.table);
                drop((tunnels, snapshot));
                if snapshots.changed().await.is_err() {
                    return;
                }
            }
        });
        tunnels
    }

    /// Serves other proxies until the shutdown.
    pub(crate) async fn serve(self: Arc<Self>, listener: TcpListener) {
        let (shared, handshakes) = (self.shared.clone(), Arc::new(Handshakes::default()));
        let serve = move |accepted: crate::workers::Accepted| async move {
            // The caller sees every failure, and reports it.
            let _ = inbound::serve(&self, &handshakes, accepted.stream).await;
        };
        shared.workers.accept(listener, serve).await;
    }

    pub(crate) async fn open(&self, node: &NodeName, target: TunnelTarget) -> Result<Stream, OpenError> {
        let link = self.links.lock().get(node).cloned();
        link.ok_or_else(|| OpenError::Unreachable(format!("the node {node} has no proxy")))?.open(target).await
    }

    /// Whether the node's proxy has recently been heard, and serves the run.
    pub(crate) fn is_usable(&self, node: &NodeName, instance: &InstanceId, run: RunId) -> bool {
        self.links.lock().get(node).is_some_and(|link| link.serves(instance, run))
    }

    pub(crate) fn is_heard(&self, node: &NodeName) -> bool {
        self.health(node) == Some(Health::Heard)
    }

    /// Whether the node's proxy has been silent for so long that another instance would respond sooner.
    pub(crate) fn is_stalled(&self, node: &NodeName) -> bool {
        self.health(node).is_none_or(|health| health >= Health::Stalled)
    }

    /// Whether the node's proxy has only just become silent, as in a short outage of the network.
    pub(crate) fn may_return(&self, node: &NodeName) -> bool {
        matches!(self.health(node), Some(Health::Silent | Health::Stalled))
    }

    fn health(&self, node: &NodeName) -> Option<Health> {
        self.links.lock().get(node)?.health()
    }

    /// Why the node's proxy cannot be reached, if the last attempt failed.
    pub(crate) fn failure(&self, node: &NodeName) -> Option<String> {
        self.links.lock().get(node)?.failure()
    }

    pub(crate) fn why_silent(&self, node: &NodeName) -> String {
        self.failure(node).unwrap_or_else(|| format!("the proxy of {node} does not respond"))
    }

    /// Changes whenever a result of [`Self::is_usable`] may have changed.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    fn follow(&self, table: &Table) {
        let mut serving = Serving::new();
        let mut needed = BTreeSet::new();
        for backend in table.services.values().flat_map(|upstream| &upstream.backends) {
            match &backend.place {
                Place::Local(_) if backend.is_draining => {}
                Place::Local(_) => serving.entry(backend.run).or_default().push(backend.instance.clone()),
                Place::Remote(node) => drop(needed.insert(node)),
            }
        }
        self.serving.send_if_modified(|current| {
            let has_changed = **current != serving;
            *current = Arc::new(serving);
            has_changed
        });

        let mut callers = self.callers.lock();
        let keys = table.peers.values().map(|peer| NodeKey(peer.key));
        let kept = keys.map(|key| (key, callers.remove(&key).unwrap_or_default())).collect();
        std::mem::replace(&mut *callers, kept).values().for_each(|caller| caller.revoke());
        drop(callers);

        let mut links = self.links.lock();
        let needed = needed.into_iter().filter_map(|node| {
            let key = NodeKey(table.peers.get(node)?.key);
            let link = links.remove(node).filter(|link| link.is_open_to(key));
            let link = link.unwrap_or_else(|| Link::start(&self.shared, node.clone(), key, self.changes.clone()));
            Some((node.clone(), link))
        });
        *links = needed.collect();
    }
}

/// The proxy's side of handshakes, once the node has sent its key.
fn tls(shared: &Shared) -> std::io::Result<Tls> {
    let identity = shared.keys().borrow().tunnel.as_ref().and_then(Identity::from_seed);
    identity.map(|identity| Tls::new(&identity)).ok_or_else(|| std::io::Error::other("this proxy has no key yet"))
}
