//! The runs of this node's proxy: starts, restarts, adoption and replacement. Pure.
//!
//! ```text
//! Starting --first status--> Serving --not needed, or its successor is serving--> Retiring --last connection--> exit
//! ```
//!
//! The keeper holds the listening sockets, so clients wait in their queues while no run accepts. Several runs exist
//! only during a replacement. All of them get the table, because a retiring run still has open requests.
//!
//! After a failed start, the proxy is started without one or both ingress sockets. The full set is retried beside it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;

use narun_core::backoff::Backoff;
use narun_core::ids::{BlobHash, InstanceId, RunId, ServiceName};
use narun_core::layout::Layout;
use narun_core::paths::Paths;
use narun_core::plan::{GivenSocket, Kept, ProcessEvent, Stop};
use narun_core::proxy::{PROXY_SERVICE, proxy_instance};
use narun_core::reason::Reason;
use narun_core::time::Mono;
use narun_core::traffic::{Backend, LocalPorts, Place, Status, Table, Withdrawal};
use narun_crdt::roster::{HostProblem, Subject};

use super::files::Bundles;
use super::proxy_plan;
use crate::ClusterState;
use crate::certificates::{Certificates, ForProxy};
use crate::components::Component;
use crate::effect::{Effect, ProxyControl};
use crate::instances::drain::NodeDrain;
use crate::out::Out;
use crate::settings::Setting;

/// The longest delay before a crashed proxy is restarted. Clients are waiting in the sockets' queues.
const RESTARTED_WITHIN: Duration = Duration::from_millis(500);

/// The longest delay before a failed start is retried. An operator may have just freed the port.
const RETRIED_WITHIN: Duration = Duration::from_secs(5);

/// How long a proxy keeps running without being needed, so that a restart of the only instance does not restart it.
const UNNEEDED_FOR: Duration = Duration::from_secs(10);

/// How long a proxy may take to respond to its first table before that is a problem. It needs milliseconds.
const RESPONDS_WITHIN: Duration = Duration::from_secs(10);

/// How long this node must be cut off before its health path fails. By then, the other ingress nodes have reported
/// whether they have the same failure.
const CUT_OFF_AFTER: Duration = Duration::from_secs(5);

/// How long a new ingress node fails its health check for lack of keys. No node may be up that can encrypt them for it.
const KEYS_WITHIN: Duration = Duration::from_secs(60);

/// The runs of the proxy, and what they were last sent.
#[derive(Debug, Default)]
pub(crate) struct Proxies {
    runs: BTreeMap<RunId, ProxyRun>,
    /// The sockets of the proxy, while the node should have one.
    wanted: Option<Vec<GivenSocket>>,
    /// When the proxy is stopped, unless it is needed again.
    unneeded_at: Option<Mono>,
    backoff: Backoff,
    /// When a crashed proxy is restarted.
    retry_at: Option<Mono>,
    /// The sets of sockets with which a start has failed, and when they are tried again.
    refused: Vec<Vec<GivenSocket>>,
    refused_until: Option<Mono>,
    /// When the newest run must have responded.
    responds_by: Option<Mono>,
    failure: Option<Failure>,
    keys: Option<Arc<ForProxy>>,
    table: Option<Arc<Table>>,
    bundles: Arc<Bundles>,
    /// Whether the table is held back until the node has caught up.
    is_held_back: bool,
    is_cut_off: bool,
    /// Whether the node has had ingress, and all that it needs for that, since its start.
    has_started: bool,
    starts_by: Option<Mono>,
    awaits_keys: bool,
    /// When the health path starts to fail for that reason.
    withdraws_at: Option<Mono>,
}

#[derive(Debug)]
struct ProxyRun {
    launch_hash: BlobHash,
    sockets: Vec<GivenSocket>,
    since: Mono,
    /// Whether the run was started before this node process, and so has a table already.
    is_adopted: bool,
    is_retiring: bool,
    status: Option<Status>,
}

/// Why the proxy does not serve.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Failure {
    NotStarted(String),
    KeepsExiting(String),
    Silent,
}

#[derive(Debug, Default)]
pub(crate) struct ProxyHealth {
    /// Whether the proxy of this version serves, or none is needed.
    pub(crate) is_settled: bool,
    pub(crate) problem: Option<String>,
}

impl Component for Proxies {
    fn next_deadline(&self, _: &ClusterState) -> Option<Mono> {
        [self.unneeded_at, self.retry_at, self.refused_until, self.responds_by, self.withdraws_at, self.starts_by]
            .into_iter()
            .flatten()
            .min()
    }
}

impl Proxies {
    pub(crate) fn health(&self) -> ProxyHealth {
        let is_waiting = self.responds_by.is_some() || self.retry_at.is_some() || self.is_held_back;
        ProxyHealth { is_settled: self.failure.is_none() && !is_waiting, problem: self.problem().map(|it| it.message) }
    }

    /// Whether any run of the proxy exists.
    pub(crate) fn is_running(&self) -> bool {
        !self.runs.is_empty()
    }

    /// Whether the proxy uses the files and logs of this name.
    pub(crate) fn uses(&self, name: &ServiceName) -> bool {
        name.as_str() == PROXY_SERVICE && (self.is_running() || self.wanted.is_some() || self.is_held_back)
    }

    /// Whether no proxy has an open request to a draining run.
    pub(crate) fn is_drained(&self, instance: &InstanceId, run: RunId) -> bool {
        let run = (instance.clone(), run);
        self.runs.values().all(|proxy| proxy.status.as_ref().is_some_and(|status| status.drained.contains(&run)))
    }

    /// The status of the run that accepts connections.
    fn serving(&self) -> Option<&Status> {
        let runs = self.runs.values().filter(|run| !run.is_retiring && run.status.is_some());
        runs.max_by_key(|run| run.since)?.status.as_ref()
    }

    fn paths(&self) -> Option<Paths> {
        let lacks_port = matches!(self.failure, Some(Failure::NotStarted(_))) && self.is_partial();
        Some(Paths { lacks_port, ..*self.serving()?.paths.clone()? })
    }

    /// Whether a run serves without some of the wanted sockets.
    fn is_partial(&self) -> bool {
        let mut serving = self.runs.values().filter(|run| !run.is_retiring && run.status.is_some());
        serving.any(|run| self.wanted.as_ref() != Some(&run.sockets))
    }

    /// Whether a load balancer may still send clients to this node.
    pub(crate) fn is_balanced(&self) -> bool {
        self.serving().is_some_and(|status| status.is_balanced)
    }

    /// Whether requests from before [`Withdrawal::Closing`] may still be open to a service on another node.
    pub(crate) fn has_unfinished(&self, service: &ServiceName) -> bool {
        let is_remote = || {
            let upstream = self.table.as_ref().and_then(|table| table.services.get(service));
            upstream.is_some_and(|upstream| upstream.backends.iter().any(|backend| backend.node().is_some()))
        };
        let statuses = self.runs.values().filter_map(|run| run.status.as_ref());
        let mut able = statuses.filter(|status| status.paths.is_some());
        able.any(|status| status.unfinished.as_ref().map_or_else(is_remote, |services| services.contains(service)))
    }

    /// The ACME challenges that every run answers, among the runs that accept connections.
    pub(crate) fn challenges(&self) -> BTreeSet<String> {
        let statuses = self.runs.values().filter(|run| !run.is_retiring).filter_map(|run| run.status.as_ref());
        statuses.map(|status| status.challenges.clone()).reduce(|all, more| &all & &more).unwrap_or_default()
    }

    pub(crate) fn problem(&self) -> Option<HostProblem> {
        let see_log = format!("run `narun logs {PROXY_SERVICE}`");
        let state = if self.is_partial() { "runs without some of its ports" } else { "cannot start" };
        let (message, hint) = match self.failure.as_ref()? {
            Failure::NotStarted(error) => (
                format!("the proxy {state}: {error}"),
                "free the port, choose another with `narun node ingress`, or restart the node with another \
                 `--tunnel-port`; ports below 1024 require root or CAP_NET_BIND_SERVICE"
                    .to_owned(),
            ),
            Failure::KeepsExiting(reason) => (format!("the proxy keeps exiting: {reason}"), see_log),
            Failure::Silent => ("the proxy does not respond to its node".to_owned(), see_log),
        };
        Some(HostProblem { message, hint })
    }

    /// The largest set of sockets with which no start has failed lately. It includes the wanted sockets that a run
    /// listens on, because the keeper closes those that a launch omits, and could not open them again.
    fn obtainable(&self, wanted: &[GivenSocket]) -> Option<Vec<GivenSocket>> {
        let held = || self.runs.values().filter(|run| !run.is_retiring).flat_map(|run| &run.sockets);
        proxy_plan::fallbacks(wanted).find(|sockets| {
            !self.refused.contains(sockets) && held().all(|one| sockets.contains(one) || !wanted.contains(one))
        })
    }

    fn adopt(&mut self, kept: &Kept, now: Mono, out: &mut Out) {
        let Kept { plan, ended, .. } = kept;
        if ended.is_some() {
            return out.act(Effect::Acknowledge { run: plan.run });
        }
        let (launch_hash, sockets) = (plan.launch_hash, plan.sockets.clone());
        self.wanted = Some(sockets.clone());
        let run = ProxyRun { launch_hash, sockets, since: now, is_adopted: true, is_retiring: false, status: None };
        self.runs.insert(plan.run, run);
        out.act(Effect::Proxy(ProxyControl::Connect(plan.run, proxy_plan::control_socket(plan))));
    }

    /// Asks the selected runs to stop accepting, and to exit after their last connection.
    fn retire(&mut self, is_selected: impl Fn(&RunId, &ProxyRun) -> bool, out: &mut Out) {
        for (id, run) in self.runs.iter_mut().filter(|(id, run)| !run.is_retiring && is_selected(id, run)) {
            run.is_retiring = true;
            out.act(Effect::Signal { run: *id, signal: Stop::default().signal, why: None });
        }
    }
}

impl Proxies {
    /// Applies keeper events that concern the proxy, and returns any other event.
    pub(crate) fn apply_proxy_process(
        &mut self,
        cluster: &ClusterState,
        event: ProcessEvent,
        out: &mut Out,
    ) -> Option<ProcessEvent> {
        match event {
            ProcessEvent::Holding(mut kept) => {
                let mut found: Vec<Kept> = kept.extract_if(.., |kept| kept.plan.is_proxy()).collect();
                found.sort_by_key(|kept| kept.started_at);
                found.iter().for_each(|kept| self.adopt(kept, cluster.now.mono, out));
                out.dirty.traffic = true;
                return Some(ProcessEvent::Holding(kept));
            }
            ProcessEvent::KeeperLost => {
                for run in self.runs.keys().copied().collect::<Vec<_>>() {
                    self.proxy_ended(cluster, run, out);
                }
                return Some(event);
            }
            ProcessEvent::Launched { run, .. } if self.runs.contains_key(&run) => {}
            ProcessEvent::Lost { run } if self.runs.contains_key(&run) => _ = self.proxy_ended(cluster, run, out),
            ProcessEvent::LaunchFailed { run, error } if self.runs.contains_key(&run) => {
                let sockets = self.runs[&run].sockets.clone();
                if self.proxy_ended(cluster, run, out).is_some() {
                    let delay = self.backoff.next_delay(&mut out.rng);
                    self.refused_until = Some(cluster.now.mono + delay.min(RETRIED_WITHIN));
                    if self.wanted.as_ref() == Some(&sockets) {
                        self.set_proxy_failure(Some(Failure::NotStarted(error)), out);
                    }
                    self.refused.push(sockets);
                }
            }
            ProcessEvent::Exited { run, ended } if self.runs.contains_key(&run) => {
                out.act(Effect::Acknowledge { run });
                if let Some(uptime) = self.proxy_ended(cluster, run, out) {
                    let delay = self.backoff.failed(uptime, &mut out.rng);
                    self.retry_at = Some(cluster.now.mono + delay.min(RESTARTED_WITHIN));
                    if self.backoff.is_loop() && uptime < RESPONDS_WITHIN {
                        self.set_proxy_failure(Some(Failure::KeepsExiting(Reason::of_exit(&ended).to_string())), out);
                    }
                }
            }
            event => return Some(event),
        }
        None
    }

    /// Forgets a run. Returns its uptime, unless it was asked to stop.
    fn proxy_ended(&mut self, cluster: &ClusterState, id: RunId, out: &mut Out) -> Option<Duration> {
        let run = self.runs.remove(&id)?;
        out.act(Effect::Proxy(ProxyControl::Disconnect(id)));
        self.proxy_changed(cluster, out);
        self.responds_by.take_if(|_| !run.is_retiring);
        (!run.is_retiring).then(|| cluster.now.mono.since(run.since))
    }

    pub(crate) fn apply_proxy_status(&mut self, cluster: &ClusterState, id: RunId, status: Status, out: &mut Out) {
        let Some(run) = self.runs.get_mut(&id).filter(|run| run.status.as_ref() != Some(&status)) else {
            return;
        };
        run.is_retiring |= status.is_stopping;
        let is_first = run.status.replace(status).is_none();
        let wanted = self.wanted.as_deref().unwrap_or_default();
        if is_first && !run.is_retiring && run.sockets.iter().all(|socket| wanted.contains(socket)) {
            self.responds_by = None;
            if run.sockets == wanted {
                self.set_proxy_failure(None, out);
            }
        }
        self.proxy_changed(cluster, out);
    }

    /// Kills a run that hangs. Its exit is handled like a crash, and the problem lasts until its successor responds.
    pub(crate) fn apply_proxy_silence(&mut self, id: RunId, out: &mut Out) {
        let Some(run) = self.runs.get(&id) else { return };
        if !run.is_retiring {
            self.set_proxy_failure(Some(Failure::Silent), out);
        }
        out.act(Effect::Kill { run: id });
    }

    fn proxy_changed(&mut self, cluster: &ClusterState, out: &mut Out) {
        // The problem's message depends on the runs.
        out.dirty.cluster |= self.failure.is_some();
        out.dirty.traffic = true;

        out.dirty.services.extend(cluster.instances.draining().map(|(instance, ..)| instance.service));
    }

    fn set_proxy_failure(&mut self, failure: Option<Failure>, out: &mut Out) {
        // The problem is part of this node's facts.
        out.dirty.cluster |= self.failure != failure;
        self.failure = failure;
    }

    /// Handles the deadlines that have passed.
    pub(crate) fn look_at_proxy(&mut self, cluster: &ClusterState, out: &mut Out) {
        let now = cluster.now.mono;
        out.dirty.traffic |= self.retry_at.take_if(|at| *at <= now).is_some();
        if self.starts_by.take_if(|at| *at <= now).is_some() {
            (self.has_started, out.dirty.traffic) = (true, true);
        }
        out.dirty.traffic |= self.withdraws_at.take_if(|at| *at <= now).is_some();
        if self.refused_until.take_if(|at| *at <= now).is_some() {
            self.refused.clear();
            out.dirty.traffic = true;
        }
        if self.responds_by.take_if(|at| *at <= now).is_some() {
            self.set_proxy_failure(Some(Failure::Silent), out);
        }
        if self.unneeded_at.take_if(|at| *at <= now).is_some() {
            (self.wanted, self.responds_by) = (None, None);
            self.set_proxy_failure(None, out);
            out.dirty.traffic = true;
        }
    }

    /// Starts, replaces or stops the proxy, and sends its table if that has changed. Returns whether the keeper must
    /// keep the proxy's sockets open, or `None` if nothing has changed.
    pub(crate) fn settle_proxy(&mut self, cluster: &ClusterState, is_dirty: bool, out: &mut Out) -> Option<bool> {
        let is_dirty = is_dirty || (self.is_held_back && cluster.caught_up);
        if !is_dirty || !cluster.instances.is_known() || cluster.node_drain == NodeDrain::Ended {
            return None;
        }
        // What a restarted node knows of other nodes is older than the table that its proxy still has.
        self.is_held_back = !cluster.caught_up && self.runs.values().any(|run| run.is_adopted);
        if !self.is_held_back {
            self.settle_proxy_runs(cluster, out);
            // An adopted run reports in a moment, and a failure must not seem to have ended until then.
            if self.serving().is_some() || !self.runs.values().any(|run| run.is_adopted && !run.is_retiring) {
                out.publish(cluster, Subject::paths(), self.paths().as_ref());
            }
        }
        Some(self.wanted.is_some())
    }

    /// Returns whether that changes the table.
    pub(crate) fn set_awaits_keys(&mut self, awaits_keys: bool) -> bool {
        std::mem::replace(&mut self.awaits_keys, awaits_keys) != awaits_keys && self.starts_by.is_some()
    }

    /// Sends the certificates if they have changed.
    pub(crate) fn send_keys(&mut self, certificates: &Certificates, out: &mut Out) {
        let keys = certificates.for_proxy();
        let is_ready = self.is_running() && self.table.is_some() && certificates.is_loaded();
        if is_ready && self.keys.as_ref() != Some(keys) {
            out.act_first(Effect::Proxy(ProxyControl::Keys(self.keys.insert(keys.clone()).clone())));
        }
    }

    fn settle_proxy_runs(&mut self, cluster: &ClusterState, out: &mut Out) {
        let is_needed = cluster.needs_proxy() || (self.is_running() && cluster.instances.draining().next().is_some());
        if !is_needed && self.wanted.is_none() && !self.is_running() {
            (self.keys, self.table) = (None, None);
            return;
        }
        let table = cluster.table_with_drains();
        let table = Table { withdrawal: self.withdrawal(cluster, &table), ..table };
        if is_needed {
            self.wanted = Some(proxy_plan::sockets(&cluster.config, cluster.proxy_facts()));
            self.unneeded_at = None;
        } else if self.wanted.is_some() {
            self.unneeded_at.get_or_insert(cluster.now.mono + UNNEEDED_FOR);
        }
        match self.wanted.clone() {
            Some(wanted) if is_needed => {
                if let Some(sockets) = self.obtainable(&wanted) {
                    self.run_proxy(cluster, sockets, out);
                }
            }
            Some(_) => {}
            None => self.retire(|_, _| true, out),
        }
        let bundles = cluster.bundles_of(&table);
        if *self.bundles != bundles {
            self.bundles = Arc::new(bundles);
            let work_dir = Layout::new(&cluster.config.data_dir).work_dir(&proxy_instance(), 0);
            out.act(Effect::Proxy(ProxyControl::Bundles(work_dir, self.bundles.clone())));
        }
        // A program that is launched in this turn may connect at once, so its addresses come first.
        if self.table.as_deref() != Some(&table) {
            out.act_first(Effect::Proxy(ProxyControl::Table(self.table.insert(Arc::new(table)).clone())));
        }
    }

    fn withdrawal(&mut self, cluster: &ClusterState, table: &Table) -> Option<Withdrawal> {
        let is_ingress = cluster.proxy_facts().is_ingress();
        let is_cut_off = is_ingress && self.paths().is_some_and(|own| cluster.is_cut_off(&own, table));
        if std::mem::replace(&mut self.is_cut_off, is_cut_off) != is_cut_off {
            self.withdraws_at = is_cut_off.then(|| cluster.now.mono + CUT_OFF_AFTER);
        }
        let cut_off = (is_cut_off && self.withdraws_at.is_none()).then_some(Withdrawal::CutOff);
        self.has_started = is_ingress && (self.has_started || (cluster.caught_up && !self.awaits_keys));
        self.starts_by =
            (is_ingress && !self.has_started).then(|| self.starts_by.unwrap_or(cluster.now.mono + KEYS_WITHIN));
        cluster.withdrawal().filter(|_| is_ingress).or(self.starts_by.map(|_| Withdrawal::Starting)).or(cut_off)
    }

    /// Starts a proxy with these sockets unless one exists, and retires the others once it serves.
    fn run_proxy(&mut self, cluster: &ClusterState, sockets: Vec<GivenSocket>, out: &mut Out) {
        let (now, launch_hash) =
            (cluster.now.mono, proxy_plan::launch_hash(&cluster.config, &cluster.version, &sockets));
        let current = self.runs.iter().filter(|(_, run)| !run.is_retiring && run.launch_hash == launch_hash);
        match current.map(|(id, run)| (run.status.is_some(), *id)).max() {
            Some((true, serving)) => self.retire(|id, _| *id != serving, out),
            None if self.retry_at.is_none() => {
                // A port cannot be bound to another address while a run still listens on it.
                let is_in_the_way = |held: &GivenSocket| {
                    let is_kept = sockets.iter().any(|new| new.address == held.address);
                    !is_kept && sockets.iter().any(|new| new.address.port() == held.address.port())
                };
                self.retire(|_, run| run.sockets.iter().any(is_in_the_way), out);
                let id = RunId(out.rng.random());
                let plan = proxy_plan::plan(&cluster.config, id, launch_hash, sockets.clone());
                let run =
                    ProxyRun { launch_hash, sockets, since: now, is_adopted: false, is_retiring: false, status: None };
                self.runs.insert(id, run);
                self.responds_by = Some(now + RESPONDS_WITHIN);
                out.act(Effect::Proxy(ProxyControl::Connect(id, proxy_plan::control_socket(&plan))));
                out.act_first(Effect::Launch(Box::new(plan)));
            }
            Some((false, _)) | None => {}
        }
    }
}

impl ClusterState {
    /// The proxy's table. It lists every draining run, also one whose service or route is gone.
    fn table_with_drains(&self) -> Table {
        let omits_access_log = !self.settings.view().own.flag(Setting::AccessLog);
        let mut table = Table { ingress: self.config.proxy.ingress.clone(), omits_access_log, ..self.proxy_table() };
        for (instance, run, _) in self.instances.draining() {
            let backends = &mut table.services.entry(instance.service.clone()).or_default().backends;
            if !backends.iter().any(|backend| backend.run == run) {
                backends.push(Backend {
                    instance,
                    run,
                    place: Place::Local(LocalPorts::default()),
                    is_draining: true,
                    is_starting: false,
                });
            }
        }
        table
    }
}
