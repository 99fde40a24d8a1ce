//! The deadlines of an attempt that the keeper has: for its launch, and for its exit after a stop. Pure.

use std::time::Duration;

use narun_core::ids::{InstanceId, RunId};
use narun_core::plan::LaunchPlan;
use narun_core::time::{Mono, Now};

use super::{Attempts, Phase};
use crate::effect::Effect;
use crate::out::Out;
use crate::runs::Runs;

/// How long the keeper may take to read a launch, and to complete one that copies nothing. It needs milliseconds, and a
/// few seconds for the last of a thousand launches.
pub(super) const LAUNCHED_WITHIN: Duration = Duration::from_secs(30);

/// How long a launch may take that copies or unpacks files: enough for tens of gigabytes.
const COPIED_WITHIN: Duration = Duration::from_secs(15 * 60);

/// How long after SIGKILL a program that has not exited is reported.
const EXITS_WITHIN: Duration = Duration::from_secs(30);

/// The shortest interval at which a kill is repeated, in case the keeper has missed it.
const KILL_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// The progress of an attempt that was handed to the keeper.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Handed {
    launch: Launch,
    /// When the attempt is killed, if it was asked to stop.
    kill_at: Option<Mono>,
    /// When the attempt was first killed.
    killed: Option<Mono>,
}

#[derive(Clone, Copy, PartialEq, Debug, Default)]
enum Launch {
    /// The program has started, or its launch has no deadline.
    #[default]
    Untimed,
    /// The program must start by this time, which is this long after the launch.
    Due(Mono, Duration),
    /// The launch was killed after this long.
    Overdue(Duration),
}

impl Handed {
    pub(super) fn launching(now: Mono, plan: &LaunchPlan) -> Self {
        let copies =
            plan.release.is_some() || plan.root.is_some() || !plan.files.is_empty() || !plan.volumes.is_empty();
        let limit = if copies { COPIED_WITHIN } else { LAUNCHED_WITHIN };
        // `preStart` is the user's command, and has the time limit of the program.
        let command = plan.timeout_seconds.filter(|seconds| *seconds > 0).map(Duration::from_secs);
        let limit = if plan.before.is_empty() { Some(limit) } else { command.map(|command| limit + command) };
        Self { launch: limit.map_or(Launch::Untimed, |limit| Launch::Due(now + limit, limit)), ..Self::default() }
    }

    pub(super) fn launched(&mut self) {
        if let Launch::Due(..) = self.launch {
            self.launch = Launch::Untimed;
        }
    }

    /// The error of an attempt that was killed because it did not start in time.
    pub(super) fn overdue(&self) -> Option<String> {
        let Launch::Overdue(limit) = self.launch else { return None };
        Some(format!("it did not start within {} s", limit.as_secs()))
    }

    pub(super) fn next_deadline(&self) -> Option<Mono> {
        match self.launch {
            Launch::Due(at, _) => Some(self.kill_at.map_or(at, |kill_at| kill_at.min(at))),
            Launch::Untimed | Launch::Overdue(_) => self.kill_at,
        }
    }
}

impl Attempts {
    /// Sends an attempt the stop signal from its specification.
    pub(crate) fn stop(&mut self, now: Mono, name: RunId, out: &mut Out) {
        let Some(attempt) = self.all.get_mut(&name) else { return };
        if let Phase::Handed(Handed { kill_at: kill_at @ None, .. }) = &mut attempt.phase {
            *kill_at = Some(now + Duration::from_millis(attempt.stop.grace_ms));
            out.act(Effect::Signal { run: name, signal: attempt.stop.signal, why: None });
        }
    }

    /// The attempts that were killed long ago and have not exited.
    pub(crate) fn stuck(&self, now: Mono) -> impl Iterator<Item = &InstanceId> {
        let is_stuck = move |phase: &Phase| matches!(phase, Phase::Handed(Handed { killed: Some(at), .. }) if now.since(*at) >= EXITS_WITHIN);
        self.all.values().filter(move |attempt| is_stuck(&attempt.phase)).map(|attempt| &attempt.id)
    }
}

impl Runs {
    /// Kills the attempts that have not started or stopped in time.
    pub(crate) fn kill_overdue_attempts(&mut self, now: Now, out: &mut Out) {
        for (name, attempt) in &mut self.attempts.all {
            let Phase::Handed(handed) = &mut attempt.phase else { continue };
            if handed.next_deadline().is_none_or(|at| at > now.mono) {
                continue;
            }
            out.act(Effect::Kill { run: *name });
            handed.kill_at = Some(now.mono + Duration::from_millis(attempt.stop.grace_ms).max(KILL_AGAIN_AFTER));
            handed.killed.get_or_insert(now.mono);
            let Launch::Due(at, limit) = handed.launch else { continue };
            handed.launch = if at <= now.mono { Launch::Overdue(limit) } else { Launch::Untimed };
            // The keeper cannot report whether the program has started, and the run must not block its schedule.
            if self.health.is_keeper_silent {
                attempt.phase = Phase::Ended;
                self.runner.attempts_lost(now, |lost| lost == name);
                self.own.ended(name, &self.runner);
            }
        }
    }
}
