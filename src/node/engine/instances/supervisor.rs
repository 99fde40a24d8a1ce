//! The state machine of one instance on its node. Pure.
//!
//! It receives process events and the desired state, and returns the next action. It is level-triggered: [`settle`] may
//! be called at any time and any number of times, and converges from any state to the desired one.
//!
//! ```text
//! Fetching --executable--> Starting --exec'ed--> Running --ended--> Over --again--> Backoff --in time--> Starting
//!                             \--cannot be started---------------/   \--not again--> Finished
//! ```
//!
//! A failing instance is retried for as long as it is desired, or until `maxRestarts` is reached. After several
//! consecutive failures, the backoff is
//! reported as a crash loop.
//!
//! An exit is evaluated at the next `settle`, using the current restart policy. A policy change therefore takes effect
//! immediately, even for an instance that exited long ago.
//!
//! A program with a health check becomes ready once it passes the check. If it later becomes unhealthy, or is not
//! healthy in time, it is stopped, which counts as a failure.
//!
//! A run that takes traffic drains before a planned stop: it gets no new requests, and its stop signal waits for the
//! open ones. An unhealthy program is stopped without a drain.
//!
//! A program that reports `STOPPING=1` gets its grace period without a signal, and its exit counts as its own.
//!
//! A deadline alone decides nothing, because the node or the keeper may have been stalled. Every verdict needs evidence
//! from after its deadline: a failed probe, an exit, a launch that still does not complete, or a process that is alive.
//!
//! [`settle`]: Supervisor::settle

mod checkup;

use std::net::Ipv4Addr;
use std::time::Duration;

use rand::{Rng, RngExt};

use narun_core::backoff::Backoff;
use narun_core::confinement::Enforced;
use narun_core::ids::{BlobHash, RunId};
use narun_core::plan::{Ended, Kept, Notified, Stop};
use narun_core::ports::GivenPort;
use narun_core::reason::Reason;
use narun_core::time::{Mono, Now, Wall};
use narun_crdt::roster::{InstanceReport, State};
use narun_spec::{Restart, Timing};

use checkup::Checkup;

/// The uptime after which a program counts as working. Most programs that cannot work exit within this time.
pub const READY_AFTER: Duration = Duration::from_secs(1);

/// The uptime after which a previous crash loop is not reported any more.
const FORGIVEN_AFTER: Duration = Duration::from_secs(15);

/// The uptime after which a failed update is explained by the current health check rather than by an earlier start's
/// failure.
const FAILURE_KNOWN_FOR: Duration = Duration::from_secs(5);

/// How long a launch that is in progress at the update's deadline may still take. A launch takes milliseconds.
const LAUNCHED_WITHIN: Duration = Duration::from_secs(2);

/// How many starts must fail between becoming ready and [`FORGIVEN_AFTER`] to make an instance unstable. One failure
/// can have an outside cause.
const SHORT_RUNS_MAX: u32 = 2;

/// How long a program without a health check may take to open its port before its revision fails. It is not stopped.
const LISTENS_WITHIN: Duration = Duration::from_secs(300);

/// SIGKILL; see signal(7).
const SIGKILL: i32 = 9;

/// Identifies the desired start.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Target {
    /// The launch hash that a start must have.
    pub launch_hash: BlobHash,
    /// The revision number, for display.
    pub revision: u32,
}

/// A start that has worked on this node before the current one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Predecessor {
    #[n(0)]
    pub launch_hash: BlobHash,
    /// The revision number. `None` if an older version reported the start.
    #[n(1)]
    pub revision: Option<u32>,
}

impl Predecessor {
    /// The start that a report describes, if it has worked and has not become unstable.
    pub(crate) fn of(report: &InstanceReport) -> Option<Self> {
        let this = Self { launch_hash: report.launch_hash, revision: Some(report.revision) };
        (report.has_worked() && !report.is_unstable).then_some(this)
    }

    /// The start that has worked before the one that a report describes.
    pub(crate) fn before(report: &InstanceReport) -> Option<Self> {
        report.ran_before.map(|launch_hash| Self { launch_hash, revision: report.revision_before })
    }
}

/// The desired state of an instance that should run on this node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Desired {
    pub target: Target,
    /// Whether the executable is present and verified.
    pub executable: bool,
    /// Whether a running process of another target may be replaced now.
    pub may_replace: bool,
    pub restart: Restart,
    /// How many restarts may follow consecutive failures. `None` means no limit.
    pub restarts_max: Option<u32>,
    /// The timing of the health check, if any.
    pub health: Option<Timing>,
    /// Whether the check only delays readiness. It then ends once the program is ready, and never stops the program.
    pub is_startup_check: bool,
    /// Whether a start that has not passed its check in time keeps running.
    pub is_patient: bool,
    /// Whether `restarts_max` spares a program that is stopped for being unhealthy, because no user has chosen its
    /// check.
    pub spares_unhealthy: bool,
    /// The uptime after which a start that is not ready is reported as slow.
    pub slow_after: Option<Duration>,
    /// The watchdog timeout in seconds once the program is ready; 0 disables it.
    pub watchdog_seconds: u64,
    /// The uptime after which the program counts as ready.
    pub ready_after: Duration,
    /// The uptime after which the program counts as working. An earlier failure fails its update.
    pub proven_after: Duration,
    /// The time allowed to become ready for the first time, if the update is rolled back otherwise.
    pub up_within: Option<Duration>,
}

/// An action on a process.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Act {
    /// Start the desired target.
    Launch(RunId),
    /// Signal the first process. For an unhealthy instance, includes the reason for its log.
    Signal(RunId, i32, Option<String>),
    /// Run a health check, identified by its own ID.
    Probe(RunId),
    /// Kill the whole process tree.
    Kill(RunId),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    /// Nothing is running. The instance starts as soon as the executable is present.
    Fetching,
    Starting,
    Running {
        pid: u32,
        since: Mono,
        ready: bool,
    },
    /// The program gets no new requests, and gets its stop signal at `until`.
    Draining {
        pid: u32,
        until: Mono,
    },
    Stopping {
        pid: Option<u32>,
        kill_at: Mono,
        killed: bool,
    },
    /// The program exited after an uptime of `healthy`, or failed to start. The restart policy is not yet applied.
    Over {
        at: Mono,
        healthy: Duration,
    },
    Backoff {
        until: Mono,
        /// `until` as wall-clock time, for display.
        retry_at: Wall,
    },
    Finished,
}

/// The deadline to become ready for the first time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct ReadyBy {
    at: Mono,
    /// When the node noticed that the deadline has passed.
    noticed: Option<Mono>,
}

/// The check that a program is still alive when it is due to become ready. The keeper may not have reported its exit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Liveness {
    Unknown,
    /// A program that has exited gets no answer.
    Asked,
    Confirmed,
}

/// A stop that the program has announced without a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct OwnStop {
    at: Mono,
    /// The phase at that time, by which the exit is evaluated.
    phase: Phase,
}

/// One instance on its node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Supervisor {
    phase: Phase,
    target: Target,
    backoff: Backoff,
    stop: Stop,
    /// How long a planned stop waits for open requests.
    drain_time: Duration,
    run: Option<RunId>,
    started_at: Option<Wall>,
    restarts: u32,
    exit: Option<Ended>,
    /// Whether the last start exited on its own. Only then may the restart policy prevent another start. A start that
    /// failed, or was lost with the keeper or the host, is always retried.
    ended_by_itself: bool,
    error: Option<String>,
    /// The reason for this target's most recent failure.
    last_failure: Option<String>,
    enforced: Enforced,
    ports: Vec<GivenPort>,
    /// Whether a start of this target was ever ready on this node.
    was_ready: bool,
    /// The timing of the health check, if any.
    health: Option<Timing>,
    is_startup_check: bool,
    /// Why a start that keeps running was not healthy in time.
    overdue: Option<String>,
    is_slow: bool,
    /// The watchdog timeout in seconds; 0 disables it.
    watchdog_seconds: u64,
    /// The uptime after which the program counts as ready.
    ready_after: Duration,
    /// The uptime after which the program counts as working.
    proven_after: Duration,
    checkup: Checkup,
    /// What the current start has requested through sd_notify(3).
    notified: Notified,
    own_stop: Option<OwnStop>,
    /// If the program was stopped for being unhealthy, how long it had been healthy.
    unwell_after: Option<Duration>,
    /// The deadline to become ready for the first time, if the update is rolled back otherwise.
    ready_by: Option<ReadyBy>,
    is_late: bool,
    /// The last target before this one that was ready on this node.
    ran_before: Option<Predecessor>,
    /// Whether this target has a health check. It then never becomes ready without probes.
    needs_probes: bool,
    /// Whether the running program was started before this node process.
    is_adopted: bool,
    liveness: Liveness,
    /// How many starts of this target failed soon after they became ready. `None` once a start has stayed up.
    short_runs: Option<u32>,
    /// When this target first ran on this node.
    first_ran: Option<Mono>,
    /// The slot of the current or most recent start.
    slot: u8,
}

impl Supervisor {
    /// An instance that is to be started.
    pub fn new(target: Target) -> Self {
        Self {
            phase: Phase::Fetching,
            target,
            backoff: Backoff::default(),
            stop: Stop::default(),
            drain_time: Duration::ZERO,
            run: None,
            started_at: None,
            restarts: 0,
            exit: None,
            ended_by_itself: false,
            error: None,
            last_failure: None,
            enforced: Enforced::default(),
            ports: Vec::new(),
            was_ready: false,
            health: None,
            is_startup_check: false,
            overdue: None,
            is_slow: false,
            watchdog_seconds: 0,
            ready_after: READY_AFTER,
            proven_after: READY_AFTER,
            checkup: Checkup::default(),
            notified: Notified::default(),
            own_stop: None,
            unwell_after: None,
            ready_by: None,
            is_late: false,
            ran_before: None,
            needs_probes: false,
            is_adopted: false,
            liveness: Liveness::Unknown,
            short_runs: Some(0),
            first_ran: None,
            slot: 0,
        }
    }

    /// Restores what this node reported before it restarted: the restart count, the last exit and, for the same launch
    /// hash, whether the instance had finished or was due to restart. A pending restart is due immediately, because
    /// restarting the node or host may have fixed the cause. This also revives instances that 0.4.0 had abandoned,
    /// which it reported as crash loops.
    #[must_use]
    pub fn remembering(mut self, before: Option<&InstanceReport>) -> Self {
        let Some(before) = before else { return self };
        self.restarts = before.restarts;
        self.exit = before.exit;
        self.ran_before = Predecessor::before(before);
        if before.launch_hash != self.target.launch_hash {
            self.ran_before = Predecessor::of(before).or(self.ran_before);
            return self;
        }
        self.was_ready = before.has_worked();
        self.short_runs = match before.is_unstable {
            true => Some(SHORT_RUNS_MAX),
            false => (!self.was_ready).then_some(0),
        };
        self.phase = match before.state() {
            State::Finished => Phase::Finished,
            // Due immediately.
            State::CrashLoop | State::Backoff => Phase::Backoff { until: Mono(0), retry_at: Wall(0) },
            _ => return self,
        };
        if before.state() == State::CrashLoop {
            self.backoff = Backoff::in_loop();
        }
        self.run = before.run;
        self.started_at = before.started_at;
        self.error.clone_from(&before.error);
        // Otherwise the last start failed, which is retried under every policy.
        let has_exited =
            before.exit.is_some_and(|exit| before.error.as_deref().map(Reason::parse) == Some(Reason::of_exit(&exit)));
        self.ended_by_itself = has_exited || before.state() == State::Finished;
        self
    }

    /// An instance that ran successfully with this target on a node that is gone.
    pub fn taking_over(target: Target) -> Self {
        Self { was_ready: true, short_runs: None, ..Self::new(target) }
    }

    /// The instance that will replace this one, which keeps running until then.
    #[must_use]
    pub fn successor(&self, target: Target) -> Self {
        let has_worked = (self.was_ready || self.is_ready()) && !self.is_unstable();
        let this = Predecessor { launch_hash: self.target.launch_hash, revision: Some(self.target.revision) };
        let ran_before = if has_worked { Some(this) } else { self.ran_before };
        let Self { exit, started_at, stop, slot, .. } = *self;
        Self { exit, started_at, stop, slot, ran_before, ..Self::new(target) }
    }

    /// The start that an update of this instance to `launch_hash` replaces, until that update has worked.
    pub fn replaced_by(&self, launch_hash: BlobHash) -> Option<Predecessor> {
        match self.target.launch_hash == launch_hash {
            true => self.ran_before.filter(|_| !self.was_ready),
            false => self.successor(self.target).ran_before,
        }
    }

    /// Continues an update that has replaced `ran_before`.
    #[must_use]
    pub fn replacing(self, ran_before: Option<Predecessor>) -> Self {
        Self { ran_before: self.ran_before.or(ran_before), ..self }
    }

    /// Adopts an instance that was found running. `before` is this node's report of it from before the node restarted.
    pub fn adopt(kept: &Kept, now: Mono, before: Option<&InstanceReport>) -> Self {
        let target = Target { launch_hash: kept.plan.launch_hash, revision: kept.plan.revision };
        let mut adopted = Self::new(target).remembering(before);
        adopted.phase = match kept.is_starting {
            true => Phase::Starting,
            false => Phase::Running { pid: kept.pid, since: now, ready: false },
        };
        adopted.run = Some(kept.plan.run);
        adopted.started_at = Some(kept.started_at);
        adopted.error = None;
        adopted.is_adopted = true;
        adopted.ended_by_itself = false;
        adopted.stop = kept.plan.stop;
        adopted.slot = kept.plan.slot;
        adopted.enforced = kept.enforced.clone();
        if let (Some(before), Phase::Running { ready, .. }) = (before, &mut adopted.phase) {
            *ready = before.ready && before.run == adopted.run;
            adopted.was_ready |= *ready;
        }
        adopted
    }

    /// The current or most recent start.
    pub fn run(&self) -> Option<RunId> {
        self.run
    }

    /// The [slot](narun_core::plan::LaunchPlan::slot) of the current or most recent start.
    pub fn slot(&self) -> u8 {
        self.slot
    }

    /// Records the slot of a start.
    pub fn use_slot(&mut self, slot: u8) {
        self.slot = slot;
    }

    /// Records the ports of the running program.
    pub fn has_ports(&mut self, ports: Vec<GivenPort>) {
        self.ports = ports;
    }

    /// The program's ports while it is running.
    pub fn ports(&self) -> &[GivenPort] {
        if self.is_running() { &self.ports } else { &[] }
    }

    /// The address of a program that has its own network.
    pub fn address(&self) -> Option<Ipv4Addr> {
        self.enforced.address
    }

    /// The PID of the first process while it is running.
    pub fn pid(&self) -> Option<u32> {
        match self.phase {
            Phase::Running { pid, .. } => Some(pid),
            _ => None,
        }
    }

    /// Whether the current target was ever ready on this node, and is thus worth rolling back to.
    pub fn was_ready(&self) -> bool {
        self.was_ready
    }

    /// Whether the program was adopted and is not known to be ready or unhealthy yet. It may have been serving for
    /// long, because the node can stop before its report is on disk.
    pub fn may_be_ready(&self) -> bool {
        self.is_adopted && self.is_running() && !self.is_ready() && self.checkup.wrong().is_none()
    }

    fn is_unstable(&self) -> bool {
        self.short_runs.is_some_and(|count| count >= SHORT_RUNS_MAX) || (self.overdue().is_some() && !self.was_ready)
    }

    fn overdue(&self) -> Option<&String> {
        self.overdue.as_ref().filter(|_| matches!(self.phase, Phase::Running { ready: false, .. }))
    }

    /// Records whether the target has a health check.
    pub fn expect_probes(&mut self, has_check: bool) {
        self.needs_probes = has_check;
    }

    pub fn target(&self) -> Target {
        self.target
    }

    /// If the instance missed its deadline to become ready: the reason, and what ran here before.
    pub fn is_late(&self) -> Option<(String, Option<Predecessor>)> {
        // A recorded failure is more informative than the current probe result.
        let why = || self.last_failure.as_deref().or(self.wrong()).unwrap_or("it is not running").to_owned();
        self.is_late.then(|| (why(), self.ran_before))
    }

    /// Whether the instance keeps failing and its update will not be rolled back.
    pub fn is_given_up(&self) -> bool {
        let has_failed = match self.phase {
            Phase::Finished => !self.has_ended_well(),
            _ => (self.backoff.is_loop() && self.is_idle()) || (self.is_unstable() && !self.was_ready),
        };
        has_failed && self.ready_by.is_none()
    }

    /// Why the start that has just ended has failed. `None` if it succeeded, or was stopped on request.
    pub fn failure(&self) -> Option<&str> {
        let has_succeeded = self.ended_by_itself && self.has_ended_well();
        self.error.as_deref().filter(|_| matches!(self.phase, Phase::Over { .. }) && !has_succeeded)
    }

    /// The current error or health check failure, if any.
    pub fn wrong(&self) -> Option<&str> {
        self.error.as_deref().or(self.checkup.wrong())
    }

    /// Whether anything but a health check has failed.
    pub fn has_error(&self) -> bool {
        self.error.is_some() || self.overdue().is_some()
    }

    /// Records a probe result. If the instance was and still is healthy, nothing needs settling, and this returns the
    /// next deadline.
    pub fn probed(&mut self, now: Mono, name: RunId, wrong: Option<String>) -> Option<Mono> {
        let Phase::Running { since, .. } = self.phase else { return None };
        let Timing { start_seconds, timeout_seconds, .. } = self.health.unwrap_or_default();
        let counts = now.since(since) >= Duration::from_secs(start_seconds) || self.notified.is_triggered;
        let was_well = self.checkup.is_well() && self.is_ready();
        self.checkup.answered(now, name, wrong, counts, Duration::from_secs(timeout_seconds));
        self.next_deadline().filter(|_| was_well && self.checkup.is_well())
    }

    /// Records what the program has requested through sd_notify(3).
    pub fn notified(&mut self, notified: Notified) {
        self.notified = notified;
        if let Phase::Stopping { kill_at, .. } = &mut self.phase {
            *kill_at = extended(*kill_at, notified.stop_until);
        }
    }

    /// Sets the stop signal and grace period. Until the first call, those of the launch plan apply.
    pub fn stop_by(&mut self, stop: Stop) {
        self.stop = stop;
    }

    /// Sets how long a planned stop waits for open requests.
    pub fn drain_within(&mut self, time: Duration) {
        self.drain_time = time;
    }

    /// Starts to drain a running program. Returns false if its stop waits for nothing.
    pub fn drain(&mut self, now: Mono) -> bool {
        let Some(pid) = self.pid().filter(|_| !self.drain_time.is_zero()) else { return false };
        self.phase = Phase::Draining { pid, until: now + self.drain_time };
        true
    }

    /// Ends a drain no later than `at`.
    pub fn end_drain_by(&mut self, at: Mono) {
        if let Phase::Draining { until, .. } = &mut self.phase {
            *until = at.min(*until);
        }
    }

    /// When the drain ends at the latest, if the program is draining.
    pub fn drains_until(&self) -> Option<Mono> {
        if let Phase::Draining { until, .. } = self.phase { Some(until) } else { None }
    }

    /// Takes the next step towards the desired state. `None` means that the instance should not be on this node; it is
    /// [gone](Supervisor::is_idle) once nothing is running.
    pub fn settle(&mut self, now: Now, desired: Option<&Desired>, rng: &mut impl Rng) -> Option<Act> {
        self.watch_first_start();
        let act = self.settle_phase(now, desired, rng);
        self.watch_time(now.mono, desired);
        act
    }

    /// Counts a probed program as unstable if it has never been ready, and still fails after the time that an update
    /// has. Without this, a revision that is not rolled back would fail only in a crash loop, which takes minutes.
    fn watch_first_start(&mut self) {
        let Some(timing) = self.health else { return };
        let has_failed = match self.phase {
            _ if self.was_ready => false,
            Phase::Running { since, ready, .. } => {
                self.first_ran.get_or_insert(since);
                !ready && self.is_startup_check && self.checkup.has_failed_since(since + LISTENS_WITHIN)
            }
            Phase::Over { at, .. } => {
                self.failure().is_some() && self.first_ran.is_some_and(|first| at.since(first) >= timing.up_within())
            }
            _ => false,
        };
        if has_failed {
            self.short_runs = Some(SHORT_RUNS_MAX);
        }
    }

    /// Tracks whether the instance missed its deadline to become ready for the first time.
    fn watch_time(&mut self, now: Mono, desired: Option<&Desired>) {
        let desired = desired.filter(|desired| desired.target.launch_hash == self.target.launch_hash);
        let has_ended = self.phase == Phase::Finished;
        let is_proven = self.was_ready || (has_ended && self.has_ended_well());
        let up_within =
            desired.and_then(|desired| desired.up_within).filter(|_| self.phase != Phase::Fetching || self.is_late);
        match up_within {
            Some(up_within) if !is_proven => {
                let by = self.ready_by.get_or_insert(ReadyBy { at: now + up_within, noticed: None });
                by.noticed = by.noticed.or((by.at <= now).then_some(now));
                let by = *by;
                // An instance that is not restarted cannot become ready.
                self.is_late |= has_ended || self.has_missed(by, now);
            }
            _ => (self.ready_by, self.is_late) = (None, false),
        }
    }

    /// Whether there is evidence from after the deadline that the program is not ready.
    fn has_missed(&self, by: ReadyBy, now: Mono) -> bool {
        let Some(noticed) = by.noticed else { return false };
        match self.phase {
            Phase::Starting => now.since(noticed) >= LAUNCHED_WITHIN,
            Phase::Running { ready: true, .. } => false,
            // A start that a stall delayed beyond the deadline has its own time to become healthy. A program without a
            // health check is about to become ready or to exit.
            Phase::Running { since, .. } => {
                since <= by.at && self.checkup.has_failed_since(extended(by.at, self.notified.start_until))
            }
            _ => true,
        }
    }

    fn settle_phase(&mut self, now: Now, desired: Option<&Desired>, rng: &mut impl Rng) -> Option<Act> {
        match self.phase {
            Phase::Starting | Phase::Running { .. } => self.settle_running(now.mono, desired, rng),
            Phase::Stopping { pid, kill_at, killed: false } if kill_at <= now.mono => {
                self.phase = Phase::Stopping { pid, kill_at, killed: true };
                self.run.map(Act::Kill)
            }
            Phase::Draining { until, .. } if until <= now.mono => self.ask_to_stop(now.mono),
            Phase::Draining { .. } | Phase::Stopping { .. } => None,
            Phase::Fetching | Phase::Over { .. } | Phase::Backoff { .. } | Phase::Finished => {
                self.settle_idle(now, desired?, rng)
            }
        }
    }

    fn settle_running(&mut self, now: Mono, desired: Option<&Desired>, rng: &mut impl Rng) -> Option<Act> {
        self.health = desired.and_then(|desired| desired.health);
        self.needs_probes |= self.health.is_some();
        let was_startup_check = self.is_startup_check;
        self.is_startup_check = desired.is_some_and(|desired| desired.is_startup_check);
        self.ready_after = desired.map_or(READY_AFTER, |desired| desired.ready_after);
        self.proven_after = desired.map_or(READY_AFTER, |desired| desired.proven_after);
        self.watchdog_seconds = desired.map_or(0, |desired| desired.watchdog_seconds);
        if let Phase::Running { pid, since, .. } = self.phase
            && self.liveness == Liveness::Confirmed
            && self.ready_at().is_some_and(|at| at <= now)
        {
            self.phase = Phase::Running { pid, since, ready: true };
            self.error.take_if(|error| is_late(error) && !self.backoff.is_loop());
        }
        if self.is_startup_check && self.is_ready() {
            self.health = None;
        }
        if was_startup_check && self.health.is_none() {
            self.checkup = Checkup::default();
        }
        self.was_ready |= self.is_proven(now);
        if matches!(self.phase, Phase::Running { since, .. } if now.since(since) >= FAILURE_KNOWN_FOR) {
            self.last_failure = None;
        }
        if matches!(self.phase, Phase::Running { since, ready: true, .. } if now.since(since) >= FORGIVEN_AFTER) {
            (self.error, self.short_runs) = (None, None);
        }
        let outdated = match desired {
            Some(desired) if desired.target.launch_hash == self.target.launch_hash => {
                self.target = desired.target;
                false
            }
            Some(desired) => desired.may_replace,
            None => true,
        };
        if outdated {
            // An instance that is ready when it is replaced counts as having worked.
            self.was_ready |= self.is_ready();
            return self.stop_as_planned(now);
        }
        if let Phase::Running { pid, .. } = self.phase
            && self.notified.is_stopping
        {
            self.fails_soon();
            self.own_stop = Some(OwnStop { at: now, phase: self.phase });
            self.phase = Phase::Stopping { pid: Some(pid), kill_at: self.kill_at(now), killed: false };
            return None;
        }
        if let (Some(after), Phase::Running { since, .. }) = (desired.and_then(|it| it.slow_after), self.phase) {
            self.is_slow = !self.is_ready() && (self.is_slow || self.checkup.has_failed_since(since + after));
        }
        let mut unwell = self.unwell(now).filter(|_| !self.is_startup_check);
        let is_patient = desired.is_some_and(|desired| desired.is_patient) && !self.is_ready();
        // The first reason is kept, because every change of a report is gossiped.
        let overdue = unwell.take_if(|_| is_patient).map(|(error, _)| error);
        self.overdue = overdue.map(|error| self.overdue.take().unwrap_or(error));
        if let Some((error, well_for)) = unwell {
            self.fails_soon();
            self.count_short_run(now);
            (self.error, self.unwell_after) = (Some(error), Some(well_for));
            return self.ask_to_stop(now);
        }
        self.probe(now, rng)
    }

    /// The run and its first process, if it becomes ready once it is [found alive](Self::found_alive). Call this
    /// after [`settle`](Self::settle); it asks once for each start.
    pub fn ask_if_alive(&mut self, now: Mono) -> Option<(RunId, u32)> {
        self.ready_at().filter(|at| *at <= now && self.liveness == Liveness::Unknown)?;
        self.liveness = Liveness::Asked;
        self.run.zip(self.pid())
    }

    pub fn found_alive(&mut self) {
        self.liveness = Liveness::Confirmed;
    }

    /// Counts the failure of a program that was ready.
    fn count_short_run(&mut self, now: Mono) {
        if let Phase::Running { since, ready: true, .. } = self.phase {
            let is_short = now.since(since) < FORGIVEN_AFTER;
            self.short_runs = self.short_runs.filter(|_| is_short).map(|count| count.saturating_add(1));
        }
    }

    /// Whether the program has been up long enough to count as working. Some programs exit right after becoming ready.
    fn is_proven(&self, now: Mono) -> bool {
        matches!(self.phase, Phase::Running { since, ready: true, .. } if now.since(since) >= self.proven_after)
    }

    /// Records a failure. If the instance replaced another and has not yet counted as working, its update has failed.
    fn fails_soon(&mut self) {
        self.is_late |= self.is_ready() && !self.was_ready && self.ready_by.is_some();
    }

    /// Why a running program is unhealthy, and how long it was healthy. `None` if it is healthy or may still become so.
    fn unwell(&self, now: Mono) -> Option<(String, Duration)> {
        let (Some(timing), Phase::Running { since, ready, .. }) = (self.timing(), self.phase) else { return None };
        let wrong = self.checkup.wrong().unwrap_or("no response");
        let up = now.since(since);
        let deadline = extended(since + timing.up_within(), self.notified.start_until);
        match ready {
            true => self.checkup.has_failed(timing).then(|| (format!("its health check failed: {wrong}"), up)),
            false if !self.checkup.has_failed_since(deadline) => None,
            false => {
                let reason =
                    Reason::NotHealthy { within_seconds: deadline.since(since).as_secs(), cause: wrong.to_owned() };
                Some((reason.to_string(), Duration::ZERO))
            }
        }
    }

    /// The current probe timing. With a watchdog, probes are more frequent and the first failure counts.
    fn timing(&self) -> Option<Timing> {
        let timing = self.health?;
        let watchdog_seconds = match self.notified {
            Notified { is_triggered: true, .. } => 1,
            Notified { watchdog_ms: Some(ms), .. } => ms.div_ceil(1_000),
            _ => self.watchdog_seconds,
        };
        if watchdog_seconds == 0 || !self.is_ready() {
            return Some(timing);
        }
        let interval_seconds = timing.interval_seconds.min((watchdog_seconds / 4).max(1));
        Some(Timing { interval_seconds, retries: 1, ..timing })
    }

    /// When the next probe is due, if the program is running and is probed.
    fn next_probe(&self) -> Option<Mono> {
        let (Some(timing), Phase::Running { since, ready, .. }) = (self.timing(), self.phase) else { return None };
        let deadlines = self.ready_by.map(|by| by.at).into_iter().chain([since + timing.up_within()]);
        Some(self.checkup.next(timing, ready, deadlines))
    }

    fn probe(&mut self, now: Mono, rng: &mut impl Rng) -> Option<Act> {
        if self.next_probe()? > now {
            return None;
        }
        let name = RunId(rng.random());
        self.checkup.begin(now, name);
        Some(Act::Probe(name))
    }

    /// The end of a grace period that starts now.
    fn kill_at(&self, now: Mono) -> Mono {
        extended(now + Duration::from_millis(self.stop.grace_ms), self.notified.stop_until)
    }

    fn stop_as_planned(&mut self, now: Mono) -> Option<Act> {
        if self.drain(now) { None } else { self.ask_to_stop(now) }
    }

    fn ask_to_stop(&mut self, now: Mono) -> Option<Act> {
        let pid = match self.phase {
            Phase::Running { pid, .. } | Phase::Draining { pid, .. } => Some(pid),
            _ => None,
        };
        let signal = self.stop.signal;
        // With SIGKILL as the stop signal, kill the whole tree, not only the first process.
        let killed = signal == SIGKILL;
        let why = self.error.clone().filter(|_| self.unwell_after.is_some());
        self.phase = Phase::Stopping { pid, kill_at: self.kill_at(now), killed };
        self.run.map(|run| if killed { Act::Kill(run) } else { Act::Signal(run, signal, why) })
    }

    fn settle_idle(&mut self, now: Now, desired: &Desired, rng: &mut impl Rng) -> Option<Act> {
        if desired.target.launch_hash != self.target.launch_hash {
            *self = self.successor(desired.target);
        }
        self.target = desired.target;
        self.judge(now, desired, rng);
        let due = match self.phase {
            Phase::Backoff { until, .. } => until <= now.mono,
            Phase::Fetching => true,
            _ => false,
        };
        if !due {
            return None;
        }
        if !desired.executable {
            self.phase = Phase::Fetching;
            return None;
        }
        let run = RunId(rng.random());
        self.run = Some(run);
        self.phase = Phase::Starting;
        self.ended_by_itself = false;
        (self.unwell_after, self.liveness, self.is_adopted) = (None, Liveness::Unknown, false);
        (self.health, self.checkup) = (desired.health, Checkup::default());
        (self.notified, self.own_stop) = (Notified::default(), None);
        Some(Act::Launch(run))
    }

    /// Applies the restart policy to an instance that has exited.
    fn judge(&mut self, now: Now, desired: &Desired, rng: &mut impl Rng) {
        let &Desired { restart, restarts_max, spares_unhealthy, .. } = desired;
        let restarts_max = restarts_max.filter(|_| !spares_unhealthy || self.unwell_after.is_none());
        let is_well = self.has_ended_well();
        let budget = restarts_max.filter(|_| self.error.is_some() && !(self.ended_by_itself && is_well));
        let again = !self.ended_by_itself
            || match restart {
                Restart::Always => true,
                Restart::OnFailure => !is_well,
                Restart::Never => false,
            };
        match self.phase {
            Phase::Over { at, healthy } if again => {
                let delay = match self.ended_by_itself && is_well {
                    true => self.backoff.succeeded(healthy >= READY_AFTER),
                    false => self.backoff.failed(healthy, rng),
                };
                if budget.is_some_and(|restarts| self.backoff.failures() > restarts) {
                    self.phase = Phase::Finished;
                    return;
                }
                self.restarts = self.restarts.saturating_add(1);
                let until = at + delay;
                self.phase = Phase::Backoff { until, retry_at: now.wall.plus(until.since(now.mono)) };
            }
            Phase::Over { .. } | Phase::Backoff { .. } if !again => {
                // Keep the error about processes left in the background.
                if is_well && self.exit.is_some_and(|exit| exit.left_behind == 0) {
                    self.error = None;
                }
                self.phase = Phase::Finished;
            }
            Phase::Finished if again && budget.is_none() => self.phase = Phase::Fetching,
            _ => {}
        }
    }

    /// Whether the last start exited with code 0 and was not stopped for being unhealthy.
    fn has_ended_well(&self) -> bool {
        self.unwell_after.is_none() && self.exit.is_some_and(|exit| exit.code == Some(0))
    }

    /// Restarts the instance at a user's request, ignoring any backoff and the restart policy.
    pub fn start_again(&mut self, now: Mono) -> Option<Act> {
        match self.phase {
            Phase::Starting | Phase::Running { .. } => {
                self.restarts = self.restarts.saturating_add(1);
                // A program that has become ready in time gets a new deadline for its next start.
                self.ready_by = self.ready_by.filter(|_| !self.is_ready());
                self.stop_as_planned(now)
            }
            Phase::Over { .. } | Phase::Backoff { .. } | Phase::Finished => {
                self.backoff = Backoff::default();
                self.ended_by_itself = false;
                self.phase = Phase::Fetching;
                None
            }
            Phase::Fetching | Phase::Draining { .. } | Phase::Stopping { .. } => {
                // The stop now counts as requested, so the restart policy does not apply.
                if self.own_stop.take().is_some() {
                    self.restarts = self.restarts.saturating_add(1);
                }
                None
            }
        }
    }

    /// Records that the node is shutting down and stopping all instances. The resulting exit is not a failure.
    pub fn node_ends(&mut self, now: Mono) {
        let pid = match self.phase {
            Phase::Running { pid, .. } | Phase::Draining { pid, .. } => Some(pid),
            Phase::Starting => None,
            _ => return,
        };
        // The keeper enforces the grace period.
        self.phase = Phase::Stopping { pid, kill_at: now, killed: true };
    }

    /// Records that the keeper started the program.
    pub fn launched(&mut self, now: Mono, pid: u32, at: Wall, enforced: Enforced) {
        self.started_at = Some(at);
        self.enforced = enforced;
        // In a crash loop, the error stays visible while the program is up. So does that of a start that never became
        // healthy, because the next one may take as long to fail.
        if !self.backoff.is_loop() && !self.error.as_deref().is_some_and(is_late) {
            self.error = None;
        }
        match &mut self.phase {
            Phase::Starting => self.phase = Phase::Running { pid, since: now, ready: false },
            Phase::Stopping { pid: stopping, .. } => *stopping = Some(pid),
            _ => {}
        }
    }

    /// Records that the keeper could not start the program.
    pub fn launch_failed(&mut self, now: Mono, error: String) {
        self.last_failure = Some(error.clone());
        self.error = Some(error);
        self.ended(now);
    }

    /// Records that the first process and its tree have exited.
    pub fn exited(&mut self, now: Mono, exit: Ended) {
        self.exit = Some(exit);
        let up_until;
        (self.phase, up_until) = self.own_stop.take().map_or((self.phase, now), |stop| (stop.phase, stop.at));
        if matches!(self.phase, Phase::Starting | Phase::Running { .. }) {
            self.was_ready |= self.is_proven(up_until);
            self.fails_soon();
            if exit.code != Some(0) {
                self.count_short_run(up_until);
            }
            self.error = Some(Reason::of_exit(&exit).to_string());
            self.last_failure.clone_from(&self.error);
            self.ended_by_itself = true;
        }
        self.ended(now);
    }

    /// Records the exit of the previous start, which was not reported before the current one was found.
    pub fn missed(&mut self, exit: Ended, launch_hash: BlobHash) {
        // The exit of a later run may be known already.
        if self.exit.is_none_or(|last| last.at <= exit.at) {
            self.exit = Some(exit);
        }
        // A replacement is not a restart.
        if launch_hash == self.target.launch_hash {
            self.restarts = self.restarts.saturating_add(1);
        }
    }

    /// Records that the keeper died, which also killed the process.
    pub fn keeper_lost(&mut self, now: Now) {
        self.own_stop = None;
        match self.phase {
            Phase::Starting | Phase::Running { .. } => {
                self.error = Some("this node's keeper died, which killed its instances".into());
                self.restarts = self.restarts.saturating_add(1);
                // This is not the program's fault, so it restarts immediately and the backoff does not grow.
                self.phase = Phase::Backoff { until: now.mono, retry_at: now.wall };
            }
            Phase::Draining { .. } | Phase::Stopping { .. } => self.phase = Phase::Fetching,
            _ => {}
        }
    }

    fn ended(&mut self, now: Mono) {
        let healthy = match self.phase {
            Phase::Draining { .. } | Phase::Stopping { .. } => match self.unwell_after {
                Some(well_for) => {
                    self.ended_by_itself = true;
                    well_for
                }
                None => {
                    self.error = None;
                    self.phase = Phase::Fetching;
                    return;
                }
            },
            Phase::Starting => Duration::ZERO,
            // The program was never healthy.
            Phase::Running { ready: false, .. } if self.health.is_some() => Duration::ZERO,
            Phase::Running { since, .. } => now.since(since),
            _ => return,
        };
        self.phase = Phase::Over { at: now, healthy };
    }

    /// Records why the executable is not available.
    pub fn waits_for_binary(&mut self, why: Option<String>) {
        if self.phase == Phase::Fetching {
            self.error = why;
        }
    }

    /// Whether the instance has no process, so that it may be forgotten.
    pub fn is_idle(&self) -> bool {
        !matches!(self.phase, Phase::Starting | Phase::Running { .. } | Phase::Draining { .. } | Phase::Stopping { .. })
    }

    /// Whether the program is running and is not being stopped.
    pub fn is_running(&self) -> bool {
        matches!(self.phase, Phase::Running { .. })
    }

    /// The run that is draining or was asked to stop, until it exits.
    pub fn stopping(&self) -> Option<RunId> {
        self.run.filter(|_| matches!(self.phase, Phase::Draining { .. } | Phase::Stopping { .. }))
    }

    pub fn is_ready(&self) -> bool {
        matches!(self.phase, Phase::Running { ready: true, .. })
    }

    /// When [`Supervisor::settle`] must next be called if no event occurs.
    pub fn next_deadline(&self) -> Option<Mono> {
        let ready_by = self.ready_by.filter(|_| !self.is_late).and_then(|by| match by.noticed {
            None => Some(by.at),
            Some(noticed) => (self.phase == Phase::Starting).then(|| noticed + LAUNCHED_WITHIN),
        });
        let worked = match self.phase {
            Phase::Running { since, ready: true, .. } if !self.was_ready => Some(since + self.proven_after),
            Phase::Running { since, ready: true, .. } if self.is_unstable() => Some(since + FORGIVEN_AFTER),
            _ => None,
        };
        self.phase_deadline().into_iter().chain(ready_by).chain(worked).min()
    }

    /// When a running program becomes ready, if only time is missing for that.
    fn ready_at(&self) -> Option<Mono> {
        let Phase::Running { since, ready: false, .. } = self.phase else { return None };
        let has_passed = !self.needs_probes || (self.checkup.is_sure() && !self.checkup.is_open());
        (has_passed && self.liveness != Liveness::Asked).then(|| since + self.ready_after)
    }

    fn phase_deadline(&self) -> Option<Mono> {
        match self.phase {
            Phase::Running { ready: false, .. } => self.next_probe().into_iter().chain(self.ready_at()).min(),
            Phase::Running { .. } if let Some(next) = self.next_probe() => Some(next),
            Phase::Running { since, .. } if self.error.is_some() => Some(since + FORGIVEN_AFTER),
            Phase::Stopping { kill_at, killed: false, .. } => Some(kill_at),
            Phase::Over { at, .. } => Some(at),
            Phase::Draining { until, .. } | Phase::Backoff { until, .. } => Some(until),
            _ => None,
        }
    }

    /// The node's report of this instance.
    pub fn report(&self, index: u32) -> InstanceReport {
        let (state, pid) = match self.phase {
            Phase::Fetching => (State::Fetching, None),
            Phase::Starting => (State::Starting, None),
            Phase::Running { pid, .. } => (State::Running, Some(pid)),
            Phase::Draining { pid, .. } => (State::Stopping, Some(pid)),
            Phase::Stopping { pid, .. } => (State::Stopping, pid),
            Phase::Over { .. } | Phase::Backoff { .. } if self.backoff.is_loop() => (State::CrashLoop, None),
            Phase::Over { .. } | Phase::Backoff { .. } => (State::Backoff, None),
            Phase::Finished => (State::Finished, None),
        };
        let ready = match self.phase {
            Phase::Running { ready, .. } => ready,
            Phase::Finished => self.has_ended_well(),
            _ => false,
        };
        let retry_at = match self.phase {
            Phase::Backoff { retry_at, .. } => Some(retry_at),
            _ => None,
        };
        let (nearest, later) = state.told(ready);
        InstanceReport {
            index,
            nearest,
            later,
            ready,
            revision: self.target.revision,
            launch_hash: self.target.launch_hash,
            run: self.run,
            pid,
            started_at: self.started_at,
            restarts: self.restarts,
            exit: self.exit,
            error: self
                .drains_until()
                .map(|_| Reason::Draining.to_string())
                .or_else(|| self.overdue().or(self.error.as_ref()).cloned()),
            enforced: if self.is_idle() { Enforced::default() } else { self.enforced.clone() },
            retry_at,
            pending: None,
            given: None,
            was_ready: self.was_ready || ready,
            ran_before: self.ran_before.map(|before| before.launch_hash),
            revision_before: self.ran_before.and_then(|before| before.revision),
            is_unstable: self.is_unstable(),
            retiring: None,
            collision: None,
            is_slow: self.is_slow,
            ports: self.ports().to_vec(),
            unwell: self.checkup.wrong().filter(|_| self.is_running()).map(str::to_owned),
        }
    }
}

/// A deadline, or the later time to which the program has extended it.
fn extended(deadline: Mono, until: Option<Mono>) -> Mono {
    until.map_or(deadline, |until| until.max(deadline))
}

#[cfg(test)]
mod tests;

fn is_late(error: &str) -> bool {
    matches!(Reason::parse(error), Reason::NotHealthy { .. })
}
