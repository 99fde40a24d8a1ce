//! A simulated keeper. Its programs outlive the node's process and end with their host.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tokio::sync::Notify;
use tokio::sync::mpsc::UnboundedSender;
use tokio::time::sleep;

use narun_core::ids::{RunId, ServiceName};
use narun_core::plan::Ended;
use narun_core::time::Wall;
use narun_ledger::command::CronKey;
use narun_ledger::run::Run;
use narun_ledger::runner::HeldAttempt;

use super::history::{Cause, End, History, Start};
use super::host::{HostClock, Input};
use super::jobs;

/// How long a program takes to start, and to end after it was stopped, in milliseconds.
const STARTS_WITHIN: Range<u64> = 1..10;
const STOPS_WITHIN: Range<u64> = 1..400;

/// Percentage of starts that fail.
const START_FAILURES: u32 = 1;

/// How the programs of a cron job or job behave.
#[derive(Clone, Debug)]
pub(super) struct Behaviour {
    /// How long they run, in milliseconds.
    pub(super) runs_for: Range<u64>,
    /// Percentage that fails.
    pub(super) failures: u32,
}

pub(super) struct Keeper {
    host: usize,
    clock: Arc<HostClock>,
    history: Arc<Mutex<History>>,
    state: Mutex<State>,
}

struct State {
    held: BTreeMap<RunId, Held>,
    /// The node's process, if it runs.
    node: Option<UnboundedSender<Input>>,
    /// Counts the power cuts of the host.
    power_cuts: u64,
    random: ChaCha8Rng,
}

struct Held {
    run: RunId,
    spec: Option<ServiceName>,
    timeout_seconds: u64,
    /// The index in [`History::starts`].
    number: usize,
    started: Wall,
    ended: Option<Ended>,
    stop: Arc<Notify>,
}

impl Keeper {
    pub(super) fn new(host: usize, seed: u64, clock: Arc<HostClock>, history: Arc<Mutex<History>>) -> Arc<Self> {
        let random = ChaCha8Rng::seed_from_u64(seed);
        let state = State { held: BTreeMap::new(), node: None, power_cuts: 0, random };
        Arc::new(Self { host, clock, history, state: Mutex::new(state) })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock()
    }

    /// Connects the node's process, or disconnects it, and returns the programs with their ends.
    pub(super) fn connect_node(&self, node: Option<UnboundedSender<Input>>) -> Vec<HeldAttempt> {
        let mut state = self.lock();
        state.node = node;
        let held = state.held.iter().map(|(id, held)| HeldAttempt {
            attempt: *id,
            run: held.run,
            spec: held.spec.clone(),
            timeout_seconds: Some(held.timeout_seconds),
            at: held.started,
            ended: held.ended,
        });
        held.collect()
    }

    pub(super) fn launch(
        self: &Arc<Self>,
        cron_job: CronKey,
        attempt: RunId,
        run: Run,
        timeout_seconds: u64,
        behaviour: &Behaviour,
    ) {
        let (now, at) = (self.clock.now(), self.clock.moment());
        let mut state = self.lock();
        let delay = Duration::from_millis(state.random.random_range(STARTS_WITHIN));
        let lasts = Duration::from_millis(state.random.random_range(behaviour.runs_for.clone()));
        let code = i32::from(state.random.random_range(0..100) < behaviour.failures);
        if state.random.random_range(0..100) < START_FAILURES {
            let node = state.node.clone();
            tokio::spawn(async move {
                sleep(delay).await;
                tell(node.as_ref(), Input::NotStarted(attempt));
            });
            return;
        }
        let (stop, id) = (Arc::new(Notify::new()), run.id);
        let spec = (!jobs::is_job(&cron_job)).then(|| cron_job.name.clone());
        let number = {
            let mut history = self.history();
            history.starts.push(Start { cron_job, run, attempt, host: self.host, at, end: None });
            history.starts.len() - 1
        };
        let held = Held { run: id, spec, timeout_seconds, number, started: now.wall, ended: None, stop: stop.clone() };
        state.held.insert(attempt, held);
        let (keeper, power_cuts) = (self.clone(), state.power_cuts);
        tokio::spawn(async move {
            sleep(delay).await;
            tell(keeper.lock().node.as_ref(), Input::Started(attempt, now.wall));
            let (code, cause) = tokio::select! {
                biased;
                () = stop.notified() => {
                    let grace = keeper.lock().random.random_range(STOPS_WITHIN);
                    sleep(Duration::from_millis(grace)).await;
                    (None, Cause::Stopped)
                }
                () = sleep(lasts) => (Some(code), Cause::Itself),
            };
            if keeper.lock().power_cuts == power_cuts {
                keeper.end(attempt, number, code, cause);
            }
        });
    }

    fn end(&self, attempt: RunId, number: usize, code: Option<i32>, cause: Cause) {
        let (wall, at) = (self.clock.now().wall, self.clock.moment());
        self.history().starts[number].end = Some(End { at, wall, code, cause });
        let ended = Ended { code, signal: code.is_none().then_some(15), at: wall, ..Ended::default() };
        let mut state = self.lock();
        if let Some(held) = state.held.get_mut(&attempt).filter(|held| held.number == number) {
            held.ended = Some(ended);
        }
        tell(state.node.as_ref(), Input::Ended(attempt, ended));
    }

    /// Asks a program to end.
    pub(super) fn stop(&self, attempt: RunId) {
        if let Some(held) = self.lock().held.get(&attempt) {
            held.stop.notify_one();
        }
    }

    /// Forgets a program that has ended.
    pub(super) fn forget(&self, attempt: RunId) {
        let mut state = self.lock();
        if state.held.get(&attempt).is_some_and(|held| held.ended.is_none()) {
            self.history().violations.push(format!("host {} lets its keeper forget {attempt}, which runs", self.host));
        }
        state.held.remove(&attempt);
    }

    /// Kills all programs when the host loses power.
    pub(super) fn lose_power(&self) {
        let (wall, at) = (self.clock.now().wall, self.clock.moment());
        let mut state = self.lock();
        state.power_cuts += 1;
        let mut history = self.history();
        history.power_cuts.push((self.host, at));
        for held in std::mem::take(&mut state.held).into_values().filter(|held| held.ended.is_none()) {
            history.starts[held.number].end = Some(End { at, wall, code: None, cause: Cause::Power });
        }
    }
}

/// Sends nothing if the node's process is down. The node queries the keeper when it restarts.
fn tell(node: Option<&UnboundedSender<Input>>, input: Input) {
    if let Some(node) = node {
        let _ = node.send(input);
    }
}
