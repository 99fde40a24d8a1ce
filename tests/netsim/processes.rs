//! A host's fake keeper. It owns the fake processes, outlives the node process and dies with the host.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::mpsc;

use narun_core::confinement::Enforced;
use narun_core::ids::{InstanceId, RunId, ServiceName, VolumeId};
use narun_core::network::Directory;
use narun_core::plan::{Ended, Kept, LaunchPlan, PortProbe, ProcessEvent};
use narun_core::time::Mono;
use narun_engine::effect::VolumeChange;
use narun_engine::input::Input;
use narun_node::shells::Processes;

use crate::blobs::Shelf;
use crate::clock::SimClock;
use crate::invariants::rollouts::Evidence;
use crate::invariants::{Check, one_run, verified};
use crate::node_process::NodeProcess;
use crate::outbox::Outbox;
use crate::program::Program;
use crate::proxies::HostProxies;
use crate::random::{self, Stream};
use crate::stamps::Stamps;
use crate::steps;
use crate::trace::Trace;
use crate::volumes::Volumes;

/// How long a keeper without a node waits before it stops replaceable instances: the failure detection time plus the
/// grace period before indices move.
pub(crate) const ORPHAN_GRACE: Duration = Duration::from_secs(20);

const SIGTERM: i32 = 15;
const SIGKILL: i32 = 9;

/// The keeper of one host; cheap to clone.
#[derive(Clone)]
pub(crate) struct Keeper(Arc<Inner>);

struct Inner {
    host: String,
    clock: SimClock,
    shelf: Shelf,
    stamps: Stamps,
    trace: Trace,
    proxies: HostProxies,
    state: Mutex<State>,
}

struct State {
    stream: Stream,
    runs: BTreeMap<RunId, Run>,
    volumes: Volumes,
    /// Whether the commands that run beside instances hang, such as those before snapshots.
    do_commands_hang: bool,
    next_pid: u32,
    /// Counts keeper deaths, to invalidate operations that an earlier keeper started.
    generation: u64,
    /// The attached node, once it has received the list of runs.
    node: Option<Outbox>,
    /// Counts node attachments and detachments.
    visits: u64,
    evidence: Evidence,
    prepared: prepared::Prepared,
    /// A keeper that hangs ignores requests and reports nothing.
    is_hung: bool,
}

struct Run {
    kept: Kept,
    /// When the run is killed, unless its lease is extended.
    lease: Option<Mono>,
    /// `None` while the launch is in progress.
    program: Option<Program>,
    /// The index of the stamp, if this is a started attempt of a ledger run.
    stamp: Option<usize>,
    is_timed_out: bool,
    /// Whether the run was asked to stop.
    is_stopping: bool,
}

impl Run {
    fn lives(&self) -> bool {
        self.kept.ended.is_none()
    }
}

impl Keeper {
    pub(crate) fn new(host: &str, clock: SimClock, shelf: Shelf, stream: Stream, stamps: Stamps, trace: Trace) -> Self {
        let state = State {
            stream,
            runs: BTreeMap::new(),
            volumes: Volumes::default(),
            do_commands_hang: false,
            next_pid: 100,
            generation: 0,
            node: None,
            visits: 0,
            evidence: Evidence::default(),
            prepared: prepared::Prepared::default(),
            is_hung: false,
        };
        let proxies = HostProxies::new(host, trace.clone());
        Self(Arc::new(Inner { host: host.to_owned(), clock, shelf, stamps, trace, proxies, state: Mutex::new(state) }))
    }

    /// The runs of this host's proxy.
    pub(crate) fn proxies(&self) -> HostProxies {
        self.0.proxies.clone()
    }

    /// Makes the proxy crash.
    pub(crate) fn kill_proxy(&self) {
        if let Some((run, _)) = self.0.proxies.offered() {
            self.end(run, None, SIGKILL, 1, 20);
        }
    }

    /// The live runs on this host, except those of the proxy.
    pub(crate) fn living(&self) -> Vec<Kept> {
        self.lock()
            .runs
            .values()
            .filter(|run| run.lives() && !run.kept.plan.is_proxy())
            .map(|run| run.kept.clone())
            .collect()
    }

    /// Calls `look` with what this host's keepers have done for rollouts.
    pub(crate) fn with_evidence<T>(&self, look: impl FnOnce(&mut Evidence) -> T) -> T {
        look(&mut self.lock().evidence)
    }

    /// The volumes on the host's disk.
    pub(crate) fn volumes(&self) -> BTreeSet<VolumeId> {
        self.lock().volumes.present.keys().cloned().collect()
    }

    pub(crate) fn with_volumes<T>(&self, change: impl FnOnce(&mut Volumes) -> T) -> T {
        change(&mut self.lock().volumes)
    }

    /// Calls `look` for each program that has started and not exited, except the proxy, with whether it is stopping.
    pub(crate) fn each_program(&self, mut look: impl FnMut(&LaunchPlan, Program, bool)) {
        for run in self.lock().runs.values().filter(|run| run.lives() && !run.kept.plan.is_proxy()) {
            run.program.into_iter().for_each(|program| look(&run.kept.plan, program, run.is_stopping));
        }
    }

    pub(crate) fn host(&self) -> &str {
        &self.0.host
    }

    /// Deletes or restores a volume. Records a violation if the volume is in use.
    pub(crate) fn change_volume(&self, id: VolumeId, change: VolumeChange) {
        let mut state = self.lock();
        let uses = |run: &Run| run.lives() && run.kept.plan.volumes.iter().any(|volume| volume.id == id);
        let is_unused =
            !state.runs.values().any(uses) || matches!(change, VolumeChange::Purge(_) | VolumeChange::Reserve(_));
        self.0.trace.check(Check::VolumesInUseStay, is_unused, || format!("{id} on {}", self.0.host));
        state.volumes.change(id, change);
    }

    /// The number of runs held, including exited runs that are not yet acknowledged.
    pub(crate) fn held(&self) -> usize {
        self.lock().runs.len()
    }

    /// Attaches a new node process, and sends it the list of runs after a short delay.
    pub(crate) fn attach(&self, inputs: mpsc::Sender<Input>) {
        let (after, visit) = {
            let mut state = self.lock();
            state.visits += 1;
            (random::millis(&mut state.stream, 1, 50), state.visits)
        };
        let keeper = self.clone();
        tokio::spawn(async move {
            tokio::time::sleep(after).await;
            let mut state = keeper.lock();
            if state.visits == visit {
                let outbox = Outbox::new(inputs);
                let held = state.runs.values().map(|run| run.kept.clone()).collect::<Vec<_>>();
                keeper.0.trace.record(&keeper.0.host, &format!("holding {}", held.len()), &[]);
                outbox.put(Input::Process(ProcessEvent::Holding(held)));
                state.node = Some(outbox);
            }
        });
    }

    /// Detaches the node process after it has exited.
    pub(crate) fn detach(&self) {
        let (visit, generation) = {
            let mut state = self.lock();
            state.node = None;
            state.prepared.clear();
            state.visits += 1;
            (state.visits, state.generation)
        };
        let keeper = self.clone();
        tokio::spawn(async move {
            tokio::time::sleep(ORPHAN_GRACE).await;
            let runs: Vec<RunId> = {
                let state = keeper.lock();
                if state.visits != visit || state.generation != generation {
                    return;
                }
                state.runs.values().filter(|run| run.kept.plan.replaceable).map(|run| run.kept.plan.run).collect()
            };
            for run in runs {
                keeper.end(run, None, SIGKILL, 1, 20);
            }
        });
    }

    /// Kills the keeper and all its processes. With `again`, a new keeper starts and the node is notified.
    pub(crate) fn die(&self, again: bool) {
        let mut state = self.lock();
        state.generation += 1;
        if std::mem::take(&mut state.is_hung) {
            state.report_silence();
        }
        for stamp in state.runs.values().filter_map(|run| run.stamp) {
            self.0.stamps.end(stamp);
        }
        state.runs.keys().for_each(|run| self.0.proxies.ended(run));
        state.runs.clear();
        state.prepared.clear();
        self.0.trace.record(&self.0.host, "keeper lost", &[]);
        if !again {
            state.node = None;
            state.visits += 1;
            return;
        }
        let Some(node) = state.node.clone() else { return };
        node.put(Input::Process(ProcessEvent::KeeperLost));
        let after = random::millis(&mut state.stream, 50, 2_000);
        let keeper = self.clone();
        let (visit, generation) = (state.visits, state.generation);
        tokio::spawn(async move {
            tokio::time::sleep(after).await;
            let state = keeper.lock();
            if (state.visits, state.generation) == (visit, generation) {
                let held = state.runs.values().map(|run| run.kept.clone()).collect();
                node.put(Input::Process(ProcessEvent::Holding(held)));
            }
        });
    }

    fn launch(&self, mut plan: LaunchPlan) {
        let run = plan.run;
        plan.ports.iter_mut().for_each(|port| port.port = port.wanted.or(Some(20_000)));
        let mut state = self.lock();
        if state.runs.contains_key(&run) {
            return self.0.trace.violated("runs are named once", &format!("{run} on {}", self.0.host));
        }
        if plan.is_proxy() {
            self.0.proxies.launched(&plan);
            return self.start(state, plan, Program::Runs);
        }
        let living = state.runs.values().filter(|run| run.lives()).map(|run| &run.kept);
        let living = living.filter(|kept| !state.evidence.is_retiring(&kept.plan.run));
        let on_host = |text| format!("on {}: {text}", self.0.host);
        self.0.trace.verdict(Check::OneRunPerInstance, one_run::check(&plan, living).map_err(on_host));
        self.0.trace.verdict(Check::OnlyVerifiedBytes, verified::check(&plan, &self.0.shelf).map_err(on_host));
        state.prepared.launched(&plan, self.0.clock.read().mono);
        let words = if plan.instead.is_empty() { &plan.args } else { &plan.instead };
        let Some(program) = steps::program(&plan).or_else(|| Program::of_args(words)) else {
            return self.0.trace.violated("plans carry arguments", &format!("{}: {:?}", plan.instance, plan.args));
        };
        let program = program.with_secrets(&plan.secrets, &self.0.host);
        self.start(state, plan, program);
    }

    fn start(&self, mut state: MutexGuard<'_, State>, plan: LaunchPlan, program: Program) {
        let run = plan.run;
        state.next_pid += 1;
        let kept = Kept {
            plan,
            pid: state.next_pid,
            started_at: self.0.clock.wall(),
            ended: None,
            enforced: Enforced::default(),
            report: None,
            is_starting: true,
        };
        let lease = kept.plan.lease_until;
        state
            .runs
            .insert(run, Run { kept, lease, program: None, stamp: None, is_timed_out: false, is_stopping: false });
        if lease.is_some() {
            tokio::spawn(self.clone().enforce_lease(run));
        }
        let after = random::millis(&mut state.stream, 2, 40);
        let generation = state.generation;
        drop(state);
        let keeper = self.clone();
        tokio::spawn(async move {
            tokio::time::sleep(after).await;
            keeper.launched(run, program, generation);
        });
    }

    /// Kills a run when its lease expires, whatever has happened to the node.
    async fn enforce_lease(self, run: RunId) {
        loop {
            let Some(until) = self.lock().runs.get(&run).filter(|held| held.lives()).and_then(|held| held.lease) else {
                return;
            };
            let now = self.0.clock.read().mono;
            if until <= now {
                return self.signal(run, SIGKILL);
            }
            tokio::time::sleep(until.since(now)).await;
        }
    }

    fn launched(&self, run: RunId, program: Program, generation: u64) {
        let mut state = self.lock();
        if state.generation != generation {
            return;
        }
        let mut given = state.runs.get(&run).into_iter().flat_map(|held| &held.kept.plan.volumes);
        let is_missing = given.any(|volume| volume.must_exist && !state.volumes.present.contains_key(&volume.id));
        if program == Program::Fails || is_missing {
            state.runs.remove(&run);
            let error =
                if is_missing { "a volume is missing" } else { "cannot run the program: exec format error" }.to_owned();
            return self.tell(&state, ProcessEvent::LaunchFailed { run, error });
        }
        let State { runs, evidence, .. } = &mut *state;
        let Some(held) = runs.get_mut(&run).filter(|held| held.lives()) else { return };
        evidence.started(&held.kept.plan);
        held.program = Some(program);
        held.kept.is_starting = false;
        let volumes: Vec<VolumeId> = held.kept.plan.volumes.iter().map(|volume| volume.id.clone()).collect();
        let timeout_seconds = held.kept.plan.timeout_seconds.unwrap_or(0);
        let is_stamped = held.kept.plan.is_ledger_run && held.kept.plan.instead.is_empty();
        held.stamp = is_stamped.then(|| self.0.stamps.begin(&self.0.host, &held.kept.plan));
        let event = ProcessEvent::Launched {
            run,
            pid: held.kept.pid,
            at: held.kept.started_at,
            enforced: Enforced::default(),
            ports: held.kept.plan.ports.clone(),
        };
        volumes.into_iter().for_each(|id| state.volumes.create(id));
        self.enforce_timeout(run, timeout_seconds);
        self.tell(&state, event);
        drop(state);
        if let Program::Ends { code, after_ms } = program {
            self.end(run, Some(code), 0, after_ms, after_ms);
        }
    }

    /// Makes a run exit between `from` and `to` milliseconds from now, with an exit code or a signal.
    fn end(&self, run: RunId, code: Option<i32>, signal: i32, from: u64, to: u64) {
        let (after, generation) = {
            let mut state = self.lock();
            (random::millis(&mut state.stream, from, to), state.generation)
        };
        let keeper = self.clone();
        tokio::spawn(async move {
            tokio::time::sleep(after).await;
            let mut state = keeper.lock();
            let at = keeper.0.clock.wall();
            let alive = state.generation == generation;
            let Some(held) = state.runs.get_mut(&run).filter(|held| alive && held.lives()) else { return };
            let ended = Ended {
                code,
                signal: code.is_none().then_some(signal),
                at,
                is_timed_out: held.is_timed_out,
                ..Ended::default()
            };
            held.kept.ended = Some(ended);
            keeper.0.proxies.ended(&run);
            if let Some(stamp) = held.stamp {
                keeper.0.stamps.end(stamp);
            }
            held.kept.report = steps::report(&held.kept.plan).filter(|_| code == Some(0));
            if let Some(text) = held.kept.report.clone() {
                keeper.tell(&state, ProcessEvent::Reported { run, text });
            }
            keeper.tell(&state, ProcessEvent::Exited { run, ended });
        });
    }

    fn signal(&self, run: RunId, signal: i32) {
        let deaf = {
            let State { runs, evidence, .. } = &mut *self.lock();
            let Some(held) = runs.get_mut(&run) else { return };
            held.is_stopping |= signal == SIGTERM;
            let held = &runs[&run];
            self.0.proxies.signalled(&run);
            evidence.signalled(&held.kept, runs.values().map(|run| &run.kept));
            held.program == Some(Program::Stubborn)
        };
        match signal {
            SIGKILL => self.end(run, None, SIGKILL, 1, 20),
            SIGTERM if !deaf => self.end(run, None, SIGTERM, 5, 300),
            _ => {}
        }
    }

    fn acknowledge(&self, run: RunId) {
        let mut state = self.lock();
        if state.runs.get(&run).is_some_and(|held| !held.lives()) {
            state.runs.remove(&run);
        }
    }

    fn tell(&self, state: &State, event: ProcessEvent) {
        self.0.trace.record(&self.0.host, &word(&event), &[]);
        if let Some(node) = state.node.as_ref().filter(|_| !state.is_hung) {
            node.put(Input::Process(event));
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

/// Formats an event for the trace.
fn word(event: &ProcessEvent) -> String {
    match event {
        ProcessEvent::Holding(held) => format!("holding {}", held.len()),
        ProcessEvent::Launched { run, .. } => format!("launched {run:?}"),
        ProcessEvent::LaunchFailed { run, .. } => format!("launch failed {run:?}"),
        ProcessEvent::Exited { run, ended } => format!("exited {run:?} {:?} {:?}", ended.code, ended.signal),
        ProcessEvent::Checked { run, error } => format!("checked {run:?} {error:?}"),
        ProcessEvent::Reported { run, .. } => format!("reported {run:?}"),
        ProcessEvent::Notified { run, notified } => format!("notified {run:?} {notified:?}"),
        ProcessEvent::Alive { run } => format!("alive {run:?}"),
        ProcessEvent::Lost { run } => format!("lost {run:?}"),
        ProcessEvent::KeeperLost => "keeper lost".to_owned(),
        ProcessEvent::KeeperSilent(is_silent) => format!("keeper silent {is_silent}"),
    }
}

/// A node process's handle to its host's keeper.
pub(crate) struct SimProcesses {
    pub(crate) keeper: Keeper,
    pub(crate) life: Arc<NodeProcess>,
}

impl SimProcesses {
    fn ask(&self, what: &str, bytes: &[u8]) -> bool {
        let acts = self.life.acts() && !self.keeper.lock().is_hung;
        if acts {
            self.keeper.0.trace.record(&self.keeper.0.host, what, bytes);
        }
        acts
    }
}

impl Processes for SimProcesses {
    fn launch(&mut self, plan: LaunchPlan) {
        let bytes = minicbor::to_vec(&plan).expect("encoding into memory cannot fail");
        if self.ask(&format!("launch {} {:?} revision {}", plan.instance, plan.run, plan.revision), &bytes) {
            self.keeper.launch(plan);
        }
    }

    fn prepare(&mut self, plan: LaunchPlan, until: Mono) {
        if self.ask(&format!("prepare {} revision {}", plan.instance, plan.revision), &[]) {
            self.keeper.prepare(plan, until);
        }
    }

    fn discard(&mut self, instance: InstanceId) {
        if self.ask(&format!("discard {instance}"), &[]) {
            self.keeper.discard(&instance);
        }
    }

    fn check(&mut self, plan: LaunchPlan) {
        if self.ask(&format!("check {} {:?} revision {}", plan.instance, plan.run, plan.revision), &[]) {
            self.keeper.check(plan);
        }
    }

    fn probe(&mut self, probe: PortProbe) {
        if self.ask(&format!("probe {:?}", probe.name), &[]) {
            self.keeper.probe(probe);
        }
    }

    fn check_alive(&mut self, run: RunId, _: u32) {
        let state = self.keeper.lock();
        if self.life.acts() && state.runs.get(&run).is_some_and(|held| held.lives()) {
            state.node.iter().for_each(|node| node.put(Input::Process(ProcessEvent::Alive { run })));
        }
    }

    fn signal(&mut self, run: RunId, signal: i32, _: Option<String>) {
        if self.ask(&format!("signal {run:?} {signal}"), &[]) {
            self.keeper.signal(run, signal);
        }
    }

    fn kill(&mut self, run: RunId) {
        if self.ask(&format!("kill {run:?}"), &[]) {
            self.keeper.signal(run, SIGKILL);
        }
    }

    /// Simulated programs have no sockets.
    fn keep_sockets(&mut self, _: Vec<ServiceName>) {}

    /// No simulated instance has its own network.
    fn names(&mut self, _: Arc<Directory>) {}

    fn extend(&mut self, run: RunId, until: Mono) {
        if self.life.acts()
            && let Some(lease) = self.keeper.lock().runs.get_mut(&run).and_then(|held| held.lease.as_mut())
        {
            *lease = until;
        }
    }

    fn acknowledge(&mut self, run: RunId) {
        if self.ask(&format!("acknowledge {run:?}"), &[]) {
            self.keeper.acknowledge(run);
        }
    }
}

mod checks;
mod deadlines;
mod prepared;
mod tests;
