//! A simulated cluster: its hosts, the desired state, and a schedule of faults.
//!
//! `submit` submits jobs. `inject` injects the faults. `observe` has what the members, and the simulation itself, can
//! see of the group.

mod inject;
mod observe;
mod submit;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::sleep_until;

use narun_ledger::raft::fabric::{Fabric, MessageFaults};

use super::catalog::{Catalog, View};
use super::history::{Affected, History, Moment};
use super::host::{Host, Input, ProcessExit};
use super::{DISK_PAUSE_US, Setup, node};

/// How often members learn of each other's health, in milliseconds.
const UPDATES_EVERY: Moment = 500;

/// How long after a fault its effects are excused, while the host recovers.
const AFTERMATH: Moment = 1_500;

/// When users deploy their cron jobs, and the earliest time for the first fault.
const DEPLOYED_AT: Moment = 3_000;
const FAULTS_FROM: Moment = 9_000;

/// How often the voters are compared, every ten milliseconds, until they have applied the same entries.
const SETTLED_WITHIN: usize = 500;

enum Event {
    Update,
    Deploy,
    Fault,
    Start { host: usize, boot_id: u64 },
    GoOn { host: usize, boot_id: u64 },
    Heal { cut: u64 },
    Clear,
    DiskWell { host: usize },
    ClockWell { host: usize },
    Watch { host: usize, boot_id: u64, down: Moment, until: Moment },
    Hear { host: usize, view: Arc<View> },
    Back { cron_job: usize },
    Uncordon { host: usize },
    Free { cron_job: usize },
    Gone { host: usize },
    Submit,
    Cancel { job: usize },
    Begin,
    CancelWorkflowRun { workflow_run: usize },
}

pub(super) struct SimCluster {
    setup: Setup,
    pub(super) hosts: Vec<Host>,
    pub(super) catalog: Catalog,
    pub(super) history: Arc<Mutex<History>>,
    pub(super) fabric: Arc<Fabric>,
    random: StdRng,
    agenda: BTreeMap<(Moment, u64), Event>,
    noted: u64,
    cuts: BTreeMap<u64, BTreeSet<(usize, usize)>>,
    drained: BTreeSet<usize>,
    constrained: BTreeMap<usize, BTreeSet<usize>>,
    /// Hosts that crash after some steps: whether they lose power, and how long they stay down.
    step_limits: BTreeMap<usize, (bool, Moment)>,
    exits: (UnboundedSender<ProcessExit>, UnboundedReceiver<ProcessExit>),
    is_calm: bool,
}

impl SimCluster {
    pub(super) async fn found(setup: Setup) -> Self {
        let mut random = StdRng::seed_from_u64(setup.seed);
        let fabric = Fabric::new(random.random());
        let history = Arc::new(Mutex::new(History::default()));
        // One spare host, which joins when a member is removed.
        let host = |number| {
            let mut host = Host::new(number, random.random(), &fabric, &history);
            host.has_jobs = setup.has_jobs;
            host
        };
        let hosts = (0..=setup.members).map(host).collect();
        let catalog = Catalog::new(setup.cron_jobs, setup.members + 1, setup.seed % 3 == 2, &mut random);
        let mut cluster = Self {
            setup,
            hosts,
            catalog,
            history,
            fabric,
            random,
            agenda: BTreeMap::new(),
            noted: 0,
            cuts: BTreeMap::new(),
            drained: BTreeSet::new(),
            constrained: BTreeMap::new(),
            step_limits: BTreeMap::new(),
            exits: unbounded_channel(),
            is_calm: false,
        };
        for number in 0..setup.members {
            cluster.hosts[number].is_member = true;
            cluster.start(number).await;
        }
        let founder = &cluster.hosts[0].process.as_ref().expect("it runs").ledger;
        founder.found().await.expect("it is empty");
        cluster.lock().members.push((0, setup.members));
        cluster.note(0, Event::Update);
        cluster.note(DEPLOYED_AT, Event::Deploy);
        cluster.note_fault(FAULTS_FROM);
        if setup.has_jobs {
            cluster.note(DEPLOYED_AT, Event::Submit);
        }
        if setup.has_workflow_runs {
            cluster.note(DEPLOYED_AT, Event::Begin);
        }
        cluster
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, History> {
        self.history.lock()
    }

    pub(super) fn now(&self) -> Moment {
        u64::try_from(self.fabric.began.elapsed().as_millis()).expect("a trial ends")
    }

    fn note(&mut self, after: Moment, event: Event) {
        self.noted += 1;
        self.agenda.insert((self.now() + after, self.noted), event);
    }

    /// Schedules the next fault at `earliest` or soon after, according to the bias.
    fn note_fault(&mut self, earliest: Moment) {
        let moment = self.setup.bias.moment(&mut self.random, earliest);
        self.note(moment - self.now(), Event::Fault);
    }

    /// Runs the simulation until `end`.
    pub(super) async fn live_until(&mut self, end: Moment) {
        loop {
            let due = self.agenda.first_key_value().map_or(end, |((due, _), _)| *due).min(end);
            tokio::select! {
                biased;
                exit = self.exits.1.recv() => self.handle_exit(exit.expect("this cluster holds a sender")).await,
                () = sleep_until(self.fabric.began + Duration::from_millis(due)) => {
                    while self.agenda.first_key_value().is_some_and(|((due, _), _)| *due <= self.now()) {
                        let (_, event) = self.agenda.pop_first().expect("there is one");
                        self.handle_event(event).await;
                    }
                    if self.now() >= end {
                        return;
                    }
                }
            }
        }
    }

    /// Ends all faults and injects no new ones.
    pub(super) async fn calm_down(&mut self) {
        self.is_calm = true;
        let pending = std::mem::take(&mut self.agenda);
        for ((due, number), event) in pending {
            match event {
                Event::Update | Event::Hear { .. } => drop(self.agenda.insert((due, number), event)),
                Event::Fault | Event::Submit | Event::Begin => {}
                // The host would lose power at a later write.
                Event::Watch { host, boot_id, .. } if self.hosts[host].boot_id != boot_id => {}
                Event::Watch { host, .. } => self.crash(host, true, 0).await,
                other => self.handle_event(other).await,
            }
        }
        for number in 0..self.hosts.len() {
            if let Some(process) = &self.hosts[number].process {
                *process.steps_left.lock() = None;
            }
        }
        // Processes that have ended at this very moment.
        while let Ok(exit) = self.exits.1.try_recv() {
            self.handle_exit(exit).await;
        }
        let due: Vec<_> = self.agenda.extract_if(.., |_, event| matches!(event, Event::Start { .. })).collect();
        for (_, event) in due {
            self.handle_event(event).await;
        }
    }

    async fn handle_event(&mut self, event: Event) {
        match event {
            Event::Update => {
                self.spread_updates();
                if std::env::var_os("NARUN_SIM_TRACE").is_some_and(|how| how == "2") {
                    self.tell();
                }
                self.note(UPDATES_EVERY, Event::Update);
            }
            Event::Deploy => {
                let now = self.now();
                self.catalog.deploy(now);
                self.publish();
            }
            Event::Fault => {
                let target = self.target();
                let fault = self.setup.bias.draw(&mut self.random, &target);
                self.inject(fault).await;
                let (least, most) = self.setup.calm_ms;
                let earliest = self.now() + self.random.random_range(least..most);
                self.note_fault(earliest);
            }
            Event::Start { host, boot_id } => {
                let of = &self.hosts[host];
                if of.boot_id == boot_id && of.process.is_none() && of.is_member {
                    self.start(host).await;
                }
            }
            Event::GoOn { host, boot_id } => self.go_on(host, boot_id),
            Event::Heal { cut } => {
                self.cuts.remove(&cut);
                self.lay_cuts();
            }
            Event::Clear => self.fabric.lock().faults = MessageFaults::default(),
            Event::DiskWell { host } => self.hosts[host].disk_pause.store(DISK_PAUSE_US, Ordering::Relaxed),
            Event::ClockWell { host } => self.set_clock(host, 0),
            Event::Watch { host, boot_id, down, until } => {
                let of = &self.hosts[host];
                if of.boot_id == boot_id && of.process.is_some() {
                    if !of.disk.has_power() {
                        self.crash(host, true, down).await;
                    } else if self.now() < until {
                        self.note(20, Event::Watch { host, boot_id, down, until });
                    } else {
                        self.crash(host, true, down).await;
                    }
                }
            }
            Event::Hear { host, view } => self.hear(host, view),
            Event::Back { cron_job } => {
                if self.catalog.cron_jobs[cron_job].now().spec.is_none() {
                    let spec = self.catalog.revised(cron_job, &mut self.random);
                    let now = self.now();
                    self.catalog.change(cron_job, now, Some(spec));
                    self.publish();
                }
            }
            Event::Uncordon { host } => {
                self.drained.remove(&host);
                self.publish();
            }
            Event::Free { cron_job } => {
                self.constrained.remove(&cron_job);
                self.publish();
            }
            Event::Submit => self.submit().await,
            Event::Cancel { job } => self.cancel(job),
            Event::Begin => self.start_workflow_run(),
            Event::CancelWorkflowRun { workflow_run } => self.cancel_workflow_run(workflow_run),
            Event::Gone { host } => {
                if self.hosts[host].process.is_some() {
                    self.incident(Affected::Host(host), Moment::MAX >> 1);
                    let fabric = self.fabric.clone();
                    self.hosts[host].crash(&fabric, true).await;
                }
            }
        }
    }

    fn incident(&mut self, of: Affected, span: Moment) {
        let now = self.now();
        self.lock().incident(of, now, now + span + AFTERMATH);
    }

    async fn start(&mut self, host: usize) {
        let (fabric, history, exits) = (self.fabric.clone(), self.history.clone(), self.exits.0.clone());
        let every = self.setup.snapshot_every;
        self.hosts[host].start((&fabric, &history), every, &exits).await;
        self.spread_updates();
    }

    /// Kills a process or cuts its host's power, and restarts it later.
    async fn crash(&mut self, host: usize, with_power: bool, down: Moment) {
        if self.hosts[host].process.is_none() {
            return;
        }
        self.incident(Affected::Host(host), down);
        let (fabric, failure) = (self.fabric.clone(), self.hosts[host].failure().await);
        self.lock().violations.extend(failure);
        self.hosts[host].crash(&fabric, with_power).await;
        self.step_limits.remove(&host);
        let boot_id = self.hosts[host].boot_id;
        let after = if self.is_calm { 0 } else { down };
        self.note(after, Event::Start { host, boot_id });
        self.spread_updates();
    }

    async fn handle_exit(&mut self, exit: ProcessExit) {
        let (with_power, down) = self.step_limits.remove(&exit.host).unwrap_or((false, 0));
        if self.hosts[exit.host].boot_id == exit.boot_id {
            self.crash(exit.host, with_power, down).await;
        }
    }

    fn go_on(&mut self, host: usize, boot_id: u64) {
        let of = &mut self.hosts[host];
        if let Some(process) = of.process.as_ref().filter(|_| of.boot_id == boot_id && of.is_paused) {
            (of.is_paused, of.down_since) = (false, None);
            process.gate.open();
        }
    }

    fn lay_cuts(&self) {
        let ways = self.cuts.values().flatten();
        self.fabric.lock().cut = ways.map(|(from, to)| (node(*from), node(*to))).collect();
    }

    fn set_clock(&mut self, host: usize, ahead: i64) {
        self.hosts[host].clock.set_ahead(ahead);
        if let Some(process) = &self.hosts[host].process {
            // This fails if the process has just ended.
            let _ = process.inbox.send(Input::ClockStepped);
        }
    }

    /// Sends the catalog to every host. Each receives it at its own time, some much later.
    fn publish(&mut self) {
        let (drained, constrained) = (self.drained.clone(), self.constrained.clone());
        let members: Vec<bool> = self.hosts.iter().map(|host| host.is_member).collect();
        let may_have = |cron_job: usize, host: usize| {
            members[host] && !drained.contains(&host) && constrained.get(&cron_job).is_none_or(|to| to.contains(&host))
        };
        let now = self.now();
        let view = self.catalog.publish(now, may_have);
        for host in 0..self.hosts.len() {
            let late = self.random.random_range(0..12) == 0;
            let after = self.random.random_range(if late { 5_000..super::VIEW_LAG } else { 5..2_000 });
            self.note(after, Event::Hear { host, view: view.clone() });
        }
    }

    fn hear(&mut self, host: usize, view: Arc<View>) {
        let of = &self.hosts[host];
        {
            let mut known = of.view.lock();
            if known.version >= view.version {
                return;
            }
            *known = view.clone();
        }
        if let Some(process) = &of.process {
            process.ledger.wants(view.wants.clone());
            let names = self.catalog.cron_jobs.iter().map(|cron_job| cron_job.key.name.clone()).collect();
            // This fails if the process has just ended.
            let _ = process.inbox.send(Input::Specs(names));
        }
    }

    /// A hash of all messages, starts and ends.
    pub(super) fn trace(&self) -> String {
        let mut trace = blake3::Hasher::new();
        trace.update(self.fabric.trace().0.as_bytes());
        for start in &self.lock().starts {
            let end = start.end.map(|end| end.at).unwrap_or_default();
            trace.update(&start.attempt.0).update(&start.at.to_be_bytes()).update(&end.to_be_bytes());
        }
        trace.finalize().to_hex().to_string()
    }

    /// Shuts down all hosts.
    pub(super) async fn end(mut self) {
        let fabric = self.fabric.clone();
        for host in &mut self.hosts {
            host.crash(&fabric, true).await;
        }
        self.fabric.close_all();
    }
}
