//! The binary of narun that a simulated host runs, and what new binaries do there.

use std::sync::{Arc, Mutex, MutexGuard};

use narun_core::version::Version;
use narun_engine::input::Input;
use narun_engine::upgrades::task::{Boot, Failure, Outcome, Task, Trial};
use narun_node::shells::Upgrades;

use crate::node_process::NodeProcess;
use crate::outbox::Outbox;

/// How a new binary behaves on a host.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Flaw {
    #[default]
    None,
    FailsSelfTest,
    CrashesAtStart,
    /// The process is gone until the test starts it.
    TakesHostDown,
}

/// What survives the node's process.
#[derive(Clone, Default)]
pub(crate) struct Binaries(Arc<Mutex<State>>);

#[derive(Default)]
pub(crate) struct State {
    pub(crate) flaw: Flaw,
    /// `None` is the version of this build.
    pub(crate) confirmed: Option<Version>,
    pub(crate) trial: Option<Trial>,
    failure: Option<Failure>,
    /// The process has ended in order to be replaced.
    is_replaced: bool,
    pub(crate) switches: u32,
    pub(crate) power_offs: u32,
    /// Whether a self-test lasts until [`Binaries::finish_test`].
    pub(crate) is_test_slow: bool,
    running_test: Option<(Outbox, Input)>,
}

impl Binaries {
    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("nobody panics with it")
    }

    /// Whether the process that has ended is followed by another at once.
    pub(crate) fn is_replaced(&self) -> bool {
        self.state().is_replaced
    }

    pub(crate) fn finish_test(&self) {
        let (outbox, outcome) = self.state().running_test.take().expect("a slow self-test is running");
        outbox.put(outcome);
    }

    /// Starts a process, by the rules of the real binary.
    pub(crate) fn boot(&self) -> (Version, Boot) {
        let mut state = self.state();
        let is_replaced = std::mem::take(&mut state.is_replaced);
        if let Some(trial) = state.trial.clone().filter(|_| is_replaced && state.flaw == Flaw::None) {
            return (trial.candidate.version.clone(), Boot::OnTrial(trial));
        }
        state.fail("it crashed".to_owned());
        let version = state.confirmed.clone().unwrap_or_else(Version::own);
        (version, state.failure.clone().map_or(Boot::Ordinary, Boot::AfterFailure))
    }
}

impl State {
    fn fail(&mut self, reason: String) {
        if let Some(trial) = self.trial.take() {
            self.failure = Some(Failure { upgrade: trial.candidate.upgrade, reason });
        }
    }
}

pub(crate) struct SimUpgrades {
    pub(crate) binaries: Binaries,
    pub(crate) life: Arc<NodeProcess>,
    pub(crate) outbox: Outbox,
}

impl Upgrades for SimUpgrades {
    fn start(&mut self, task: Task) {
        if !self.life.acts() {
            return;
        }
        let mut state = self.binaries.state();
        match task {
            Task::Test(candidate) => {
                let error = (state.flaw == Flaw::FailsSelfTest).then(|| "the self-test failed".to_owned());
                let outcome = Input::Upgrade(Outcome::Tested { upgrade: candidate.upgrade, error });
                match state.is_test_slow {
                    true => state.running_test = Some((self.outbox.clone(), outcome)),
                    false => self.outbox.put(outcome),
                }
                return;
            }
            Task::Confirm => {
                state.confirmed = Some(state.trial.take().expect("only a trial is confirmed").candidate.version);
                return self.outbox.put(Input::Upgrade(Outcome::Confirmed));
            }
            Task::PowerOff => return state.power_offs += 1,
            Task::Switch(trial) => (state.trial, state.switches) = (Some(trial), state.switches + 1),
            Task::FallBack { reason } => state.fail(reason),
            Task::Restart => {}
        }
        state.is_replaced = state.flaw != Flaw::TakesHostDown;
        self.life.end();
    }
}
