//! What the fake keeper runs besides programs: trial launches, health checks and commands beside instances.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use narun_core::ids::RunId;
use narun_core::plan::{LaunchPlan, PortProbe, ProcessEvent};

use super::{Keeper, State};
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
        let command = command.map(|probe| (probe.run, Duration::from_millis(probe.within_ms)));
        if plan.check.as_ref().is_some_and(|check| check.placeholder.is_none()) {
            self.0.trace.verdict(Check::OnlyVerifiedBytes, verified::check(&plan, &self.0.shelf));
        }
        self.respond(plan.run, (2, 40), command, move |state| match plan.probe() {
            Some(probe) if probe.is_logged => state.do_commands_hang.then(|| "timed out".to_owned()),
            Some(probe) => {
                // The keeper redacts the output of a health check, also with `showSecrets`.
                let is_sick = state.runs.get(&probe.run).is_some_and(|run| run.program == Some(Program::Sick));
                is_sick.then(|| "exit code 1: cannot log in with [redacted]".to_owned())
            }
            None if Program::of_args(&plan.args) == Some(Program::Fails) => {
                Some("cannot run the program: exec format error".to_owned())
            }
            None => None,
        });
    }

    /// Reports whether a program accepts connections.
    pub(super) fn probe(&self, probe: PortProbe) {
        self.respond(probe.name, (1, 20), None, move |state| {
            let asked = state.runs.values().find(|run| run.lives() && run.kept.pid == probe.pid);
            let is_well = asked.is_some_and(|run| run.program.is_some_and(|program| program != Program::Sick));
            (!is_well).then(|| format!("port {}: connection refused", probe.port))
        });
    }

    /// Reports the `error` of a check after some milliseconds. While commands hang, a `command` lasts until its
    /// instance ends, or for its time limit.
    fn respond(
        &self,
        run: RunId,
        (from, to): (u64, u64),
        command: Option<(RunId, Duration)>,
        error: impl FnOnce(&State) -> Option<String> + Send + 'static,
    ) {
        let (keeper, mut state) = (self.clone(), self.lock());
        let (after, generation) = (random::millis(&mut state.stream, from, to), state.generation);
        tokio::spawn(async move {
            let began = Instant::now();
            let lasts = |(beside, limit): (RunId, Duration)| {
                began.elapsed() < limit && keeper.lock().runs.get(&beside).is_some_and(|run| run.lives())
            };
            sleep(after).await;
            while keeper.do_commands_hang() && command.is_some_and(lasts) {
                sleep(Duration::from_secs(1)).await;
            }
            let state = keeper.lock();
            if state.generation == generation {
                keeper.tell(&state, ProcessEvent::Checked { run, error: error(&state) });
            }
        });
    }
}
