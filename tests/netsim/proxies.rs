//! A host's fake proxy. It takes tables from its node, counts open requests to local runs and reports drained runs.
//! Like the keeper, it outlives the node process. It also checks two invariants:
//!
//! - [`REQUESTS_FINISH`]: a run gets no signal while a request is open. Requests are shorter than every drain.
//! - [`PROXY_STAYS`]: no proxy starts beside one that is serving, because no world changes versions or sockets.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::Instant;

use narun_core::ids::RunId;
use narun_core::traffic::{Backend, Place, Status, Table};
use narun_engine::effect::ProxyControl;
use narun_engine::input::Input;
use narun_node::shells::Proxies;

use crate::node_process::NodeProcess;
use crate::outbox::Outbox;
use crate::trace::Trace;

pub(crate) const REQUESTS_FINISH: &str = "open requests finish before the stop signal";
const PROXY_STAYS: &str = "a serving proxy is not replaced";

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
}

#[derive(Default)]
struct Run {
    table: Option<Arc<Table>>,
    /// When the last open request to each local run finishes.
    open: BTreeMap<RunId, Instant>,
    is_stopping: bool,
}

/// The shell of one node process.
struct Link {
    life: Arc<NodeProcess>,
    outbox: Outbox,
    table: Option<Arc<Table>>,
    /// The connected runs, each with the status that it has sent last.
    connected: BTreeMap<RunId, Option<Status>>,
}

impl HostProxies {
    pub(crate) fn new(host: &str, trace: Trace) -> Self {
        Self { host: host.to_owned(), trace, state: Arc::default() }
    }

    pub(crate) fn launched(&self, run: RunId) {
        let mut state = self.lock();
        if state.runs.values().any(|run| !run.is_stopping) {
            self.trace.violated(PROXY_STAYS, &format!("{run:?} on {}", self.host));
        }
        state.runs.insert(run, Run::default());
    }

    /// Records a stop signal to any run of this host.
    pub(crate) fn signalled(&self, stopped: &RunId) {
        for (id, run) in &mut self.lock().runs {
            run.is_stopping |= id == stopped;
            if run.open.get(stopped).is_some_and(|until| *until > Instant::now()) {
                self.trace.violated(REQUESTS_FINISH, &format!("{stopped:?} on {}", self.host));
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

    /// Sends a request that takes `time` to every local run that the table offers. Returns how many there are.
    pub(crate) fn request(&self, time: Duration) -> usize {
        let (mut state, until) = (self.lock(), Instant::now() + time);
        let mut count = 0;
        for Run { table, open, .. } in state.runs.values_mut().filter(|run| !run.is_stopping) {
            for backend in backends(table).filter(|it| !it.is_draining && matches!(it.place, Place::Local(_))) {
                open.entry(backend.run).and_modify(|last| *last = until.max(*last)).or_insert(until);
                count += 1;
            }
        }
        count
    }

    /// Delivers the node's table and the changed statuses. Until the next call, both are in transit.
    pub(crate) fn exchange(&self) {
        let State { runs, node } = &mut *self.lock();
        let Some(link) = node.as_mut().filter(|link| !link.life.is_over() && !link.life.is_stalled()) else { return };
        let Some(table) = &link.table else { return };
        for (id, sent) in &mut link.connected {
            let Some(run) = runs.get_mut(id) else { continue };
            run.table = Some(table.clone());
            run.open.retain(|_, until| *until > Instant::now());
            let drained = backends(&run.table).filter(|it| it.is_draining && !run.open.contains_key(&it.run));
            let drained = drained.map(|backend| (backend.instance.clone(), backend.run)).collect();
            let status = Status { drained, is_stopping: run.is_stopping, ..Status::default() };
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

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

fn backends(table: &Option<Arc<Table>>) -> impl Iterator<Item = &Backend> {
    table.iter().flat_map(|table| table.services.values()).flat_map(|upstream| &upstream.backends)
}

/// A node process's connection to its host's proxy.
pub(crate) struct SimProxies(HostProxies);

impl SimProxies {
    pub(crate) fn new(proxies: HostProxies, life: Arc<NodeProcess>, outbox: Outbox) -> Self {
        proxies.lock().node = Some(Link { life, outbox, table: None, connected: BTreeMap::new() });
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
            ProxyControl::Table(table) => link.table = Some(table),
            // No simulated world has certificates.
            ProxyControl::Keys(_) => {}
        }
    }
}
