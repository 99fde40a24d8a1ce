//! What the proxy knows about each run beyond the table: its open requests and its ejections. Shell.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::sync::{Arc, Weak};
use std::time::Instant;

use narun_core::ids::{InstanceId, NodeName, RunId, ServiceName};
use narun_core::traffic::{Backend, Port, Table, Withdrawal};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::rules::ejection::Ejections;

type RunKey = (InstanceId, RunId, Option<NodeName>);

/// All runs that are in the table or in use. A run that leaves the table and returns as draining keeps its counts.
#[derive(Default)]
pub(crate) struct Runs {
    known: Mutex<BTreeMap<RunKey, Weak<Run>>>,
    drained: watch::Sender<()>,
}

pub(crate) struct Run {
    pub(crate) instance: InstanceId,
    pub(crate) id: RunId,
    /// `None` for a local run.
    pub(crate) node: Option<NodeName>,
    /// Whether the table lists the run, and not as draining.
    is_serving: AtomicBool,
    is_draining: AtomicBool,
    /// Whether this node is about to stop, and does not wait for further requests to this remote run.
    is_closing: AtomicBool,
    /// Cancelled when the run leaves the table after a drain, which is when it gets its stop signal.
    pub(crate) signalled: CancellationToken,
    /// The leases that count for balancing.
    load: AtomicU32,
    /// The leases that delay a stop.
    requests: AtomicU32,
    ejections: Mutex<Ejections>,
    drained: watch::Sender<()>,
}

/// What a lease is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Usage {
    /// An HTTP request of this proxy.
    Request,
    /// A connection in another proxy's pool. It delays a stop, but is not load, because it may be idle.
    HttpTunnel,
    /// A TCP connection. It is load, but may never end, so it delays a stop only while it awaits a response.
    Connection,
}

/// Counts one use of a run until it is dropped.
pub(crate) struct Lease {
    pub(crate) run: Arc<Run>,
    /// The address of the requested port, if the run is local.
    pub(crate) address: Option<SocketAddr>,
    usage: Usage,
    delays_stop: bool,
}

impl Runs {
    pub(crate) fn get(&self, backend: &Backend) -> Arc<Run> {
        let mut known = self.known.lock();
        let key = key(backend);
        if let Some(run) = known.get(&key).and_then(Weak::upgrade) {
            return run;
        }
        let run = Arc::new(Run {
            instance: backend.instance.clone(),
            id: backend.run,
            node: key.2.clone(),
            is_serving: AtomicBool::new(false),
            is_draining: AtomicBool::new(false),
            is_closing: AtomicBool::new(false),
            signalled: CancellationToken::new(),
            load: AtomicU32::new(0),
            requests: AtomicU32::new(0),
            ejections: Mutex::default(),
            drained: self.drained.clone(),
        });
        known.insert(key, Arc::downgrade(&run));
        run
    }

    /// Lets exactly the runs that `table` lists as ready get new leases.
    pub(crate) fn set_serving(&self, table: &Table) {
        let backends = table.services.values().flat_map(|upstream| &upstream.backends);
        let listed: BTreeMap<RunKey, bool> = backends.map(|backend| (key(backend), backend.is_draining)).collect();
        let is_closing = table.withdrawal == Some(Withdrawal::Closing);
        self.known.lock().retain(|key, run| {
            let Some(run) = run.upgrade() else { return false };
            let is_draining = listed.get(key).copied();
            run.is_serving.store(is_draining == Some(false), SeqCst);
            run.is_closing.store(is_closing && run.node.is_some(), Relaxed);
            if run.is_draining.swap(is_draining == Some(true), Relaxed) && is_draining.is_none() {
                run.signalled.cancel();
            }
            true
        });
    }

    /// The services whose remote runs have open requests.
    pub(crate) fn awaited_remotely(&self) -> BTreeSet<ServiceName> {
        let runs: Vec<Arc<Run>> = self.known.lock().values().filter_map(Weak::upgrade).collect();
        let awaited = runs.iter().filter(|run| run.node.is_some() && run.requests.load(SeqCst) > 0);
        awaited.map(|run| run.instance.service.clone()).collect()
    }

    /// Changes when the last request of a withdrawn run ends.
    pub(crate) fn drained(&self) -> watch::Receiver<()> {
        self.drained.subscribe()
    }
}

fn key(backend: &Backend) -> RunKey {
    (backend.instance.clone(), backend.run, backend.node().cloned())
}

impl Run {
    pub(crate) fn is_serving(&self) -> bool {
        self.is_serving.load(SeqCst)
    }

    /// Whether the run has no open request, and gets no new one.
    pub(crate) fn is_drained(&self) -> bool {
        !self.is_serving() && self.requests.load(SeqCst) == 0
    }

    pub(crate) fn load(&self) -> u32 {
        self.load.load(Relaxed)
    }

    pub(crate) fn eject(&self, port: &Port) {
        self.ejections.lock().eject(port, Instant::now());
    }

    pub(crate) fn ejected_until(&self, port: &Port, now: Instant) -> Option<Instant> {
        self.ejections.lock().until(port, now)
    }
}

impl Lease {
    /// Returns `None` if the run has been withdrawn.
    pub(crate) fn new(run: &Arc<Run>, address: Option<SocketAddr>, usage: Usage) -> Option<Self> {
        if usage != Usage::HttpTunnel {
            run.load.fetch_add(1, Relaxed);
        }
        let mut lease = Self { run: run.clone(), address, usage, delays_stop: false };
        lease.set_delays_stop(usage != Usage::Connection && !run.is_closing.load(Relaxed));
        // Count, then check. `is_drained` reads in the opposite order, so no request follows a report of a drained run.
        run.is_serving().then_some(lease)
    }

    /// Sets whether the lease counts as an open request.
    pub(crate) fn set_delays_stop(&mut self, delays_stop: bool) {
        if std::mem::replace(&mut self.delays_stop, delays_stop) == delays_stop {
            return;
        }
        let run = &self.run;
        if delays_stop {
            run.requests.fetch_add(1, SeqCst);
        } else if run.requests.fetch_sub(1, SeqCst) == 1 && !run.is_serving() {
            run.drained.send_replace(());
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if self.usage != Usage::HttpTunnel {
            self.run.load.fetch_sub(1, Relaxed);
        }
        self.set_delays_stop(false);
    }
}
