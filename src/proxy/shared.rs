//! The state that all parts of the proxy share: what the node last sent, the runs, and the threads. Wiring.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use narun_core::ids::{InstanceId, RunId, ServiceName};
use narun_core::traffic::{Backend, Keys, Place, Port, Table};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::checks::Checks;
use crate::options::bundles::Bundles;
use crate::options::passwords::Passwords;
use crate::options::stored::Buffers;
use crate::rules::options::Options;
use crate::rules::router::Router;
use crate::runs::{Lease, Run, Runs, Usage};
use crate::statistics::{self, Counters};
use crate::workers::Workers;

/// A node that is silent for this long hangs. It requests the statistics every three seconds.
const NODE_SILENCE_MAX: Duration = Duration::from_secs(10);

pub(crate) struct Shared {
    snapshot: watch::Sender<Arc<Snapshot>>,
    keys: watch::Sender<Arc<Keys>>,
    pub(crate) runs: Runs,
    pub(crate) workers: Workers,
    /// The number of requests and connections that wait for a backend.
    pub(crate) held: AtomicUsize,
    /// The number of connections from the node.
    pub(crate) sessions: AtomicUsize,
    node_heard_at: Mutex<Instant>,
    pub(crate) checks: Checks,
    pub(crate) passwords: Passwords,
    pub(crate) bundles: Bundles,
    pub(crate) buffers: Buffers,
}

/// A table, with its indexes and the state that outlives it.
#[derive(Default)]
pub(crate) struct Snapshot {
    pub(crate) table: Table,
    pub(crate) router: Router,
    /// The counters of each route, in the order of `table.routes`.
    pub(crate) counters: Vec<Arc<Counters>>,
    /// In the same order.
    pub(crate) options: Vec<Option<Arc<Options>>>,
    services: BTreeMap<ServiceName, ServiceRuns>,
}

struct ServiceRuns {
    /// In the order of the service's backends.
    runs: Vec<Arc<Run>>,
    /// Rotates the choice among equally loaded runs.
    turn: AtomicUsize,
}

impl Shared {
    pub(crate) fn new(workers: Workers, work_dir: &Path) -> Arc<Self> {
        Arc::new(Self {
            snapshot: watch::Sender::default(),
            keys: watch::Sender::default(),
            runs: Runs::default(),
            workers,
            held: AtomicUsize::new(0),
            sessions: AtomicUsize::new(0),
            node_heard_at: Mutex::new(Instant::now()),
            checks: Checks::default(),
            passwords: Passwords::default(),
            bundles: Bundles::new(work_dir.to_owned()),
            buffers: Buffers::new(work_dir.to_owned()),
        })
    }

    /// The current table. Long-lived tasks must not keep it, because each table can be megabytes.
    pub(crate) fn snapshot(&self) -> Arc<Snapshot> {
        self.snapshot.borrow().clone()
    }

    pub(crate) fn snapshots(&self) -> watch::Receiver<Arc<Snapshot>> {
        self.snapshot.subscribe()
    }

    pub(crate) fn note_node(&self) {
        *self.node_heard_at.lock() = Instant::now();
    }

    /// Whether the node runs, and so keeps the table up to date.
    pub(crate) fn has_node(&self) -> bool {
        self.sessions.load(Ordering::SeqCst) > 0 && self.node_heard_at.lock().elapsed() < NODE_SILENCE_MAX
    }

    pub(crate) fn keys(&self) -> watch::Receiver<Arc<Keys>> {
        self.keys.subscribe()
    }

    pub(crate) fn set_keys(&self, keys: Keys) {
        self.passwords.load(&keys.passwords);
        self.keys.send_replace(Arc::new(keys));
    }

    pub(crate) fn set_table(&self, table: Table) {
        let services = (table.services.iter())
            .map(|(name, upstream)| {
                let runs = upstream.backends.iter().map(|backend| self.runs.get(backend)).collect();
                (name.clone(), ServiceRuns { runs, turn: AtomicUsize::new(0) })
            })
            .collect();
        let counters = statistics::carry_over(&self.snapshot().counters, &table.routes);
        let options = table.routes.iter().map(|route| Options::new(&route.options).map(Arc::new)).collect();
        self.bundles.retain(&table);
        let snapshot = Snapshot { router: Router::new(&table.routes), counters, options, services, table };
        // A reader of the new table also sees which runs it withdraws.
        self.snapshot.send_modify(|current| {
            self.runs.set_serving(&snapshot.table);
            *current = Arc::new(snapshot);
        });
    }

    /// Counts a tunnel from another proxy on a local run, unless the run is unknown or draining.
    pub(crate) fn admit(&self, instance: &InstanceId, run: RunId, port: &Port, is_http: bool) -> Option<Lease> {
        let snapshot = self.snapshot();
        let mut backends = snapshot.backends(&instance.service);
        let (backend, run) = backends.find(|(backend, _)| backend.instance == *instance && backend.run == run)?;
        let Some(Place::Local(ports)) = Some(&backend.place).filter(|_| !is_http || !backend.is_starting) else {
            return None;
        };
        Lease::new(run, Some(ports.address(port)?), if is_http { Usage::HttpTunnel } else { Usage::Connection })
    }
}

impl Snapshot {
    pub(crate) fn backends(&self, service: &ServiceName) -> impl Iterator<Item = (&Backend, &Arc<Run>)> {
        let both = self.table.services.get(service).zip(self.services.get(service));
        both.into_iter().flat_map(|(upstream, service)| upstream.backends.iter().zip(&service.runs))
    }

    pub(crate) fn next_turn(&self, service: &ServiceName) -> usize {
        self.services.get(service).map_or(0, |service| service.turn.fetch_add(1, Ordering::Relaxed))
    }
}
