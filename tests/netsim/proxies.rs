//! A host's fake proxy. It takes tables from its node, counts open requests to local runs and reports drained runs.
//! Like the keeper, it outlives the node process. Requests must be shorter than every drain.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::Instant;

use narun_core::ids::{BlobHash, NodeName, RunId, ServiceName};
use narun_core::paths::{self, CHECK_INTERVAL, PathWatch};
use narun_core::plan::LaunchPlan;
use narun_core::traffic::{Backend, Place, Status, Table, Withdrawal};
use narun_engine::certificates::ForProxy;
use narun_engine::effect::ProxyControl;
use narun_engine::input::Input;
use narun_node::shells::Proxies;

use crate::invariants::Check;
use crate::node_process::NodeProcess;
use crate::outbox::Outbox;
use crate::trace::Trace;

/// The runs of one host's proxy; cheap to clone.
#[derive(Clone)]
pub(crate) struct HostProxies {
    host: String,
    trace: Trace,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    runs: BTreeMap<RunId, Run>,
    node: Option<Link>,
    /// The domains whose TLS routes have ended, however briefly.
    unrouted: BTreeSet<String>,
}

struct Run {
    launch_hash: BlobHash,
    table: Option<Arc<Table>>,
    keys: Option<Arc<ForProxy>>,
    /// When the last open request to each local run finishes.
    open: BTreeMap<RunId, Instant>,
    is_stopping: bool,
    watch: PathWatch,
    checked_at: Instant,
}

/// The shell of one node process.
struct Link {
    life: Arc<NodeProcess>,
    outbox: Outbox,
    table: Option<Arc<Table>>,
    keys: Option<Arc<ForProxy>>,
    /// The connected runs, each with the status that it has sent last.
    connected: BTreeMap<RunId, Option<Status>>,
    /// The domains whose TLS routes have ended since the last delivery of the table.
    unrouted: BTreeSet<String>,
}

impl HostProxies {
    pub(crate) fn new(host: &str, trace: Trace) -> Self {
        Self { host: host.to_owned(), trace, state: Arc::default() }
    }

    pub(crate) fn launched(&self, plan: &LaunchPlan) {
        let (mut state, launch_hash) = (self.lock(), plan.launch_hash);
        let is_needed = state.runs.values().all(|run| run.is_stopping || run.launch_hash != launch_hash);
        self.trace.check(Check::ProxyStays, is_needed, || format!("{:?} on {}", plan.run, self.host));
        let run = Run {
            launch_hash,
            table: None,
            keys: None,
            open: BTreeMap::new(),
            is_stopping: false,
            watch: PathWatch::default(),
            checked_at: Instant::now(),
        };
        state.runs.insert(plan.run, run);
    }

    /// Records a stop signal to any run of this host.
    pub(crate) fn signalled(&self, stopped: &RunId) {
        for (id, run) in &mut self.lock().runs {
            run.is_stopping |= id == stopped;
            if let Some(until) = run.open.get(stopped) {
                self.trace
                    .check(Check::RequestsFinish, *until <= Instant::now(), || format!("{stopped:?} on {}", self.host));
            }
        }
    }

    /// Records the exit of any run of this host.
    pub(crate) fn ended(&self, ended: &RunId) {
        let mut state = self.lock();
        state.runs.remove(ended);
        for run in state.runs.values_mut() {
            run.open.remove(ended);
        }
    }

    /// Sends a request that takes `time` to each local run that is ready in the table, if its service `is_visited`.
    pub(crate) fn request(&self, time: Duration, is_visited: impl Fn(&ServiceName) -> bool) {
        let (mut state, until) = (self.lock(), Instant::now() + time);
        for Run { table, open, .. } in state.runs.values_mut().filter(|run| !run.is_stopping) {
            let local = backends(table).filter(|it| it.is_ready() && matches!(it.place, Place::Local(_)));
            for backend in local.filter(|it| is_visited(&it.instance.service)) {
                open.entry(backend.run).and_modify(|last| *last = until.max(*last)).or_insert(until);
            }
        }
    }

    /// The local runs that this host's proxy offers to other proxies.
    pub(crate) fn local_runs(&self) -> Option<BTreeSet<RunId>> {
        let state = self.lock();
        let run = state.runs.values().find(|run| !run.is_stopping && run.table.is_some())?;
        Some(backends(&run.table).filter(|it| !it.is_draining && it.node().is_none()).map(|it| it.run).collect())
    }

    /// Delivers the node's table and the changed statuses. Until the next call, both are in transit. `peer` returns the
    /// runs of another proxy, if this one reaches it.
    pub(crate) fn exchange<'a>(&self, peer: impl Fn(&NodeName) -> Option<&'a BTreeSet<RunId>>) {
        let State { runs, node, unrouted } = &mut *self.lock();
        let Some(link) = node.as_mut().filter(|link| !link.life.is_over() && !link.life.is_stalled()) else { return };
        let Some(table) = &link.table else { return };
        unrouted.append(&mut link.unrouted);
        for (id, sent) in &mut link.connected {
            let Some(run) = runs.get_mut(id) else { continue };
            run.table = Some(table.clone());
            run.keys = link.keys.clone().or(run.keys.take());
            let is_idle = |id: &RunId| run.open.get(id).is_none_or(|until| *until <= Instant::now());
            let drained = backends(&run.table).filter(|it| it.is_draining && is_idle(&it.run));
            let drained = drained.map(|backend| (backend.instance.clone(), backend.run)).collect();
            if run.checked_at.elapsed() >= CHECK_INTERVAL {
                run.checked_at = Instant::now();
                let silent = table.needed_peers().into_iter().filter(|node| peer(node).is_none());
                let silent = silent.map(|node| (node.clone(), "timed out".to_owned())).collect();
                let is_offered = |node: &NodeName, it: &Backend| peer(node).is_some_and(|runs| runs.contains(&it.run));
                run.watch.add(table, paths::Check { silent, ..paths::Check::default() }, is_offered);
            }
            let status = Status {
                drained,
                challenges: run.challenges().cloned().collect(),
                is_stopping: run.is_stopping,
                paths: Some(Box::new(run.watch.paths(table, |node| peer(node).is_some()))),
                is_balanced: false,
                unfinished: (table.withdrawal == Some(Withdrawal::Closing)).then(BTreeSet::new),
            };
            if sent.as_ref() != Some(&status) {
                self.trace.record(&self.host, &format!("proxy {id:?}: {status:?}"), &[]);
                link.outbox.put(Input::Proxy(*id, sent.insert(status).clone()));
            }
        }
    }

    /// The serving run of the proxy, and the runs that its table offers.
    pub(crate) fn offered(&self) -> Option<(RunId, BTreeSet<RunId>)> {
        let state = self.lock();
        let (id, run) = state.runs.iter().find(|(_, run)| !run.is_stopping)?;
        Some((*id, backends(&run.table).filter(|it| !it.is_draining).map(|backend| backend.run).collect()))
    }

    /// The table and the keys of the serving run.
    pub(crate) fn serving(&self) -> Option<(Arc<Table>, Arc<ForProxy>)> {
        let state = self.lock();
        let mut runs = state.runs.values().filter(|run| !run.is_stopping);
        runs.find_map(|run| Some((run.table.clone()?, run.keys.clone().unwrap_or_default())))
    }

    /// The domains whose TLS routes have ended since the last call, even if they are back.
    pub(crate) fn take_unrouted(&self) -> BTreeSet<String> {
        std::mem::take(&mut self.lock().unrouted)
    }

    /// Whether a run responds to an ACME challenge.
    pub(crate) fn answers(&self, key_authorization: &String) -> bool {
        self.lock().runs.values().any(|run| run.challenges().any(|known| known == key_authorization))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

impl Run {
    fn challenges(&self) -> impl Iterator<Item = &String> {
        self.keys.iter().flat_map(|keys| &keys.challenges).map(|challenge| &challenge.key_authorization)
    }
}

fn backends(table: &Option<Arc<Table>>) -> impl Iterator<Item = &Backend> {
    table.iter().flat_map(|table| table.services.values()).flat_map(|upstream| &upstream.backends)
}

fn tls_domains(table: &Table) -> BTreeSet<String> {
    table.routes.iter().filter(|route| route.tls).map(|route| route.host.clone()).collect()
}

/// A node process's connection to its host's proxy.
pub(crate) struct SimProxies(HostProxies);

impl SimProxies {
    pub(crate) fn new(proxies: HostProxies, life: Arc<NodeProcess>, outbox: Outbox) -> Self {
        let (connected, unrouted) = Default::default();
        proxies.lock().node = Some(Link { life, outbox, table: None, keys: None, connected, unrouted });
        Self(proxies)
    }
}

impl Proxies for SimProxies {
    fn control(&mut self, control: ProxyControl) {
        let mut state = self.0.lock();
        let Some(link) = state.node.as_mut().filter(|link| link.life.acts()) else { return };
        match control {
            ProxyControl::Connect(run, _) => drop(link.connected.insert(run, None)),
            ProxyControl::Disconnect(run) => drop(link.connected.remove(&run)),
            ProxyControl::Table(table) => {
                let before = link.table.replace(table.clone()).as_deref().map(tls_domains).unwrap_or_default();
                link.unrouted.extend(&before - &tls_domains(&table));
            }
            ProxyControl::Bundles(..) => {}
            ProxyControl::Keys(keys) => link.keys = Some(keys),
        }
    }
}
