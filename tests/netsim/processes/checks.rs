//! What the fake keeper runs besides programs: trial launches, health checks and commands beside instances.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use narun_core::ids::RunId;
use narun_core::plan::{LaunchPlan, PortProbe, ProcessEvent};

use super::{Keeper, State};
use crate::files::value_of;
use crate::invariants::{Check, verified};
use crate::program::Program;
use crate::random;

impl Keeper {
    pub(crate) fn set_commands_hang(&self, do_hang: bool) {
        self.lock().do_commands_hang = do_hang;
    }

    pub(crate) fn do_commands_hang(&self) -> bool {
        self.lock().do_commands_hang
    }

    /// Reports whether a launch would succeed, or how a command beside an instance has ended.
    pub(super) fn check(&self, plan: LaunchPlan) {
        let command = plan.probe().filter(|probe| probe.is_logged);
        let hangs_for = command.map_or(Duration::ZERO, |probe| Duration::from_millis(probe.within_ms));
        if plan.check.as_ref().is_some_and(|check| check.placeholder.is_none()) {
            self.0.trace.verdict(Check::OnlyVerifiedBytes, verified::check(&plan, &self.0.shelf));
        }
        self.respond(plan.run, (2, 40), hangs_for, move |state| match plan.probe() {
            Some(probe) if probe.is_logged => state.do_commands_hang.then(|| "timed out".to_owned()),
            Some(probe) => {
                let run = state.runs.get(&probe.run).filter(|run| run.program == Some(Program::Sick))?;
                Some(format!("exit code 1: cannot log in with {}", output(&run.kept.plan)))
            }
            None if Program::of_args(&plan.args) == Some(Program::Fails) => {
                Some("cannot run the program: exec format error".to_owned())
            }
            None => None,
        });
    }

    /// Reports whether a program accepts connections.
    pub(super) fn probe(&self, probe: PortProbe) {
        self.respond(probe.name, (1, 20), Duration::ZERO, move |state| {
            let asked = state.runs.values().find(|run| run.lives() && run.kept.pid == probe.pid);
            let is_well = asked.is_some_and(|run| run.program.is_some_and(|program| program != Program::Sick));
            (!is_well).then(|| format!("port {}: connection refused", probe.port))
        });
    }

    /// Reports the `error` of a check after some milliseconds. While commands hang, that takes up to `hangs_for` more.
    fn respond(
        &self,
        run: RunId,
        (from, to): (u64, u64),
        hangs_for: Duration,
        error: impl FnOnce(&State) -> Option<String> + Send + 'static,
    ) {
        let (keeper, mut state) = (self.clone(), self.lock());
        let (after, generation) = (random::millis(&mut state.stream, from, to), state.generation);
        tokio::spawn(async move {
            let deadline = Instant::now() + hangs_for;
            sleep(after).await;
            while keeper.do_commands_hang() && Instant::now() < deadline {
                sleep(Duration::from_secs(1)).await;
            }
            let state = keeper.lock();
            if state.generation == generation {
                keeper.tell(&state, ProcessEvent::Checked { run, error: error(&state) });
            }
        });
    }
}

/// What remains of a program's secrets in its output.
fn output(plan: &LaunchPlan) -> String {
    let secret = plan.secrets.first().filter(|_| plan.shows_secrets);
    secret.map_or("[redacted]".to_owned(), |secret| value_of(&secret.sealed))
}
