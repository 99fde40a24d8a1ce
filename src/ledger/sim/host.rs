//! A simulated host. Its clocks, disk and keeper outlive the node's process, which has a real [`Runner`] and a real
//! ledger.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};

use narun_core::ids::{NodeKey, RunId, ServiceName};
use narun_core::plan::Ended;
use narun_core::time::{Mono, Now, Wall};
use narun_ledger::job::JobClass;
use narun_ledger::question::Answer;
use narun_ledger::raft::fabric::Fabric;
use narun_ledger::raft::gate::{Gate, behind};
use narun_ledger::raft::runtime::scope;
use narun_ledger::raft::store::faulty::Disk;
use narun_ledger::raft::store::{Store, WriterTask};
use narun_ledger::raft::{Ledger, Running, Settings};
use narun_ledger::runner::{Act, Runner};

use super::catalog::View;
use super::history::{History, Moment};
use super::keeper::Keeper;
use super::{EPOCH, jobs};

/// The wall clock may be wrong; the boot clock is always right.
pub(super) struct HostClock {
    began: Instant,
    /// Milliseconds by which the wall clock is ahead.
    ahead: AtomicI64,
}

impl HostClock {
    pub(super) fn new(began: Instant) -> Arc<Self> {
        Arc::new(Self { began, ahead: AtomicI64::new(0) })
    }

    pub(super) fn moment(&self) -> Moment {
        u64::try_from(self.began.elapsed().as_millis()).expect("a trial ends")
    }

    pub(super) fn now(&self) -> Now {
        let mono = self.moment();
        let wall = (EPOCH.0 + mono).saturating_add_signed(self.ahead.load(Ordering::Relaxed));
        Now { mono: Mono(mono), wall: Wall(wall) }
    }

    pub(super) fn set_ahead(&self, millis: i64) {
        self.ahead.store(millis, Ordering::Relaxed);
    }

    pub(super) fn ahead(&self) -> i64 {
        self.ahead.load(Ordering::Relaxed)
    }
}

pub(super) enum Input {
    Answered(u64, Answer),
    Started(RunId, Wall),
    NotStarted(RunId),
    Ended(RunId, Ended),
    Specs(Vec<ServiceName>),
    ClockStepped,
}

/// A process has ended after its last step.
pub(super) struct ProcessExit {
    pub(super) host: usize,
    pub(super) boot_id: u64,
}

pub(super) struct Host {
    pub(super) key: NodeKey,
    number: usize,
    seed: u64,
    pub(super) clock: Arc<HostClock>,
    pub(super) disk: Disk,
    /// The longest pause of the disk, in microseconds.
    pub(super) disk_pause: Arc<AtomicU64>,
    pub(super) keeper: Arc<Keeper>,
    /// The catalog as this host knows it.
    pub(super) view: Arc<Mutex<Arc<View>>>,
    pub(super) process: Option<Process>,
    pub(super) boot_id: u64,
    pub(super) is_member: bool,
    pub(super) is_paused: bool,
    pub(super) down_since: Option<Moment>,
    /// Whether the node runs jobs.
    pub(super) has_jobs: bool,
}

pub(super) struct Process {
    pub(super) ledger: Ledger,
    pub(super) gate: Gate,
    pub(super) inbox: UnboundedSender<Input>,
    /// How many more steps the process may take. `None` means no limit.
    pub(super) steps_left: Arc<Mutex<Option<u32>>>,
    running: Running,
    writer: WriterTask,
    node: JoinHandle<()>,
}

impl Host {
    pub(super) fn new(number: usize, seed: u64, fabric: &Fabric, history: &Arc<Mutex<History>>) -> Self {
        let clock = HostClock::new(fabric.began);
        let keeper = Keeper::new(number, seed ^ 0x6b65, clock.clone(), history.clone());
        Self {
            key: super::node(number),
            number,
            seed,
            clock,
            disk: Disk::new(seed ^ 0x6469),
            disk_pause: Arc::new(AtomicU64::new(super::DISK_PAUSE_US)),
            keeper,
            view: Arc::default(),
            process: None,
            boot_id: 0,
            is_member: false,
            is_paused: false,
            down_since: Some(0),
            has_jobs: false,
        }
    }

    /// Starts the node's process with what is on the disk.
    pub(super) async fn start(
        &mut self,
        (fabric, history): (&Arc<Fabric>, &Mutex<History>),
        snapshot_every: u64,
        exits: &UnboundedSender<ProcessExit>,
    ) {
        assert!(self.process.is_none(), "host {} runs", self.number);
        self.boot_id += 1;
        (self.down_since, self.is_paused) = (None, false);
        let seed = self.seed.wrapping_mul(0x9e37_79b9).wrapping_add(self.boot_id);
        let store = Store::open_on(self.disk.taken_over(), std::path::Path::new("ledger.redb"));
        let store = match store {
            Ok(store) => store,
            Err(error) => {
                let mut history = history.lock();
                history.violations.push(format!("host {} cannot read what it has synced: {error}", self.number));
                return;
            }
        };
        let (mut pace, longest) = (StdRng::seed_from_u64(seed), self.disk_pause.clone());
        let pace = move || Duration::from_micros(pace.random_range(100..longest.load(Ordering::Relaxed).max(101)));
        let (log, machines, writer) = store.run_in_task(Box::new(pace));
        let settings =
            Settings { snapshot_every, entries_kept: snapshot_every / 4, ..Settings::new(self.key, seed ^ 0x7261) };
        let (gate, clock) = (Gate::default(), self.clock.clone());
        let now = Arc::new(move || clock.now());
        let started = Ledger::start(settings, (log, machines), fabric.port(self.key), now);
        let (ledger, running) = behind(gate.clone(), started).await.expect("the disk works");
        fabric.open(self.key, ledger.clone(), gate.clone());
        let (inbox, inputs) = unbounded_channel();
        let steps_left = Arc::new(Mutex::new(None));
        let node = Node {
            runner: Runner::new(self.key, seed ^ 0x6c69),
            clock: self.clock.clone(),
            ledger: ledger.clone(),
            gate: gate.clone(),
            keeper: self.keeper.clone(),
            view: self.view.clone(),
            inputs,
            inbox: inbox.clone(),
            rng: ChaCha8Rng::seed_from_u64(seed),
            steps_left: steps_left.clone(),
            has_jobs: self.has_jobs,
            classes: BTreeSet::new(),
        };
        let (exits, exit) = (exits.clone(), ProcessExit { host: self.number, boot_id: self.boot_id });
        let node = tokio::spawn(scope(
            seed,
            behind(gate.clone(), async move {
                node.live().await;
                // Fails at the end of a simulation.
                let _ = exits.send(exit);
            }),
        ));
        ledger.wants(self.view.lock().wants.clone());
        self.process = Some(Process { ledger, gate, inbox, steps_left, running, writer, node });
    }

    /// Why the ledger has stopped although its disk works, as it does if an assertion of openraft fails. Call it once,
    /// before the process ends.
    pub(super) async fn failure(&mut self) -> Option<String> {
        let running = &mut self.process.as_mut().filter(|_| self.disk.has_power())?.running;
        let ended = std::future::poll_fn(|context| Poll::Ready(pin!(running.ended()).poll(context))).await;
        ended.is_ready().then(|| format!("the ledger of host {} has stopped: {ended:?}", self.number))
    }

    /// Kills the process. Its remaining tasks cannot reach the network, the disk or the keeper.
    pub(super) async fn crash(&mut self, fabric: &Fabric, with_power: bool) {
        fabric.close(self.key);
        if with_power {
            self.disk.cut();
        } else {
            self.disk.kill();
        }
        self.keeper.connect_node(None);
        if with_power {
            self.keeper.lose_power();
        }
        self.down_since = Some(self.clock.moment());
        self.is_paused = false;
        if let Some(Process { ledger, gate, running, writer, node, .. }) = self.process.take() {
            node.abort();
            gate.open();
            drop((ledger, writer));
            // Stopping may wait for messages that never arrive.
            tokio::spawn(async move { running.stop().await });
        }
    }
}

/// The part of a node's process that concerns the ledger.
struct Node {
    runner: Runner,
    clock: Arc<HostClock>,
    ledger: Ledger,
    gate: Gate,
    keeper: Arc<Keeper>,
    view: Arc<Mutex<Arc<View>>>,
    inputs: UnboundedReceiver<Input>,
    inbox: UnboundedSender<Input>,
    rng: ChaCha8Rng,
    steps_left: Arc<Mutex<Option<u32>>>,
    has_jobs: bool,
    classes: BTreeSet<JobClass>,
}

impl Node {
    /// Runs until there are no steps left.
    async fn live(mut self) {
        let held = self.keeper.connect_node(Some(self.inbox.clone()));
        self.runner.holding(self.clock.now(), held);
        loop {
            if self.has_jobs {
                let asked = self.runner.take_unjudged();
                self.runner.set_offer(Some(jobs::offer(&mut self.classes, asked)));
            }
            let view = self.view.lock().clone();
            for act in self.runner.settle(self.clock.now(), &*view, &mut self.rng) {
                if self.is_out_of_steps() {
                    return;
                }
                self.carry_out(act, &view);
            }
            let due = self.runner.next_deadline().unwrap_or(Mono(u64::MAX >> 20));
            let due = self.clock.began + Duration::from_millis(due.0);
            tokio::select! {
                biased;
                input = self.inputs.recv() => {
                    let Some(input) = input else { return };
                    self.take(input);
                    while let Ok(input) = self.inputs.try_recv() {
                        self.take(input);
                    }
                }
                () = sleep_until(due) => {}
            }
            if self.is_out_of_steps() {
                return;
            }
        }
    }

    /// Counts one step.
    fn is_out_of_steps(&self) -> bool {
        match &mut *self.steps_left.lock() {
            Some(0) => true,
            Some(left) => {
                *left -= 1;
                false
            }
            None => false,
        }
    }

    fn take(&mut self, input: Input) {
        let now = self.clock.now();
        match input {
            Input::Answered(id, answer) => self.runner.answered(now, id, answer),
            Input::Started(attempt, at) => self.runner.started(now, attempt, at),
            Input::NotStarted(attempt) => self.runner.failed_to_start(now, attempt, "no such program".into()),
            Input::Ended(attempt, ended) => self.runner.ended(attempt, &ended),
            Input::Specs(names) => names.iter().for_each(|name| self.runner.spec_changed(name)),
            Input::ClockStepped => self.runner.clock_stepped(),
        }
    }

    fn carry_out(&mut self, act: Act, view: &View) {
        match act {
            Act::Ask { id, question } => {
                let (ledger, inbox) = (self.ledger.clone(), self.inbox.clone());
                tokio::spawn(behind(self.gate.clone(), async move {
                    let answer = ledger.ask(question).await;
                    // This fails if the process has ended meanwhile.
                    let _ = inbox.send(Input::Answered(id, answer));
                }));
            }
            Act::Launch { cron_job, attempt, run, timeout_seconds } => {
                match view.behaviours.get(&cron_job.name) {
                    Some(behaviour) => self.keeper.launch(cron_job, attempt, *run, timeout_seconds, behaviour),
                    // A host that has just joined may get the next attempt of a run before it knows the spec.
                    None => drop(self.inbox.send(Input::NotStarted(attempt))),
                }
            }
            Act::LaunchJob { attempt, job } => {
                let behaviour = jobs::behaviour(&job.new);
                self.keeper.launch(jobs::key(), attempt, job.run, job.new.timeout_seconds, &behaviour);
            }
            Act::Stop { attempt } => self.keeper.stop(attempt),
            Act::Acknowledge { attempt } => self.keeper.forget(attempt),
        }
    }
}
