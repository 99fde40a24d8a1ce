//! Decides which steps of which workflow runs start. Pure.
//!
//! The next steps follow from the state machine alone, so a new leader continues where the previous one stopped.

use narun_core::time::Mono;

use super::PROPOSE_AGAIN;
use crate::command::Command;
use crate::machine::Machine;
use crate::workflow_run::WorkflowRunMoves;

/// Soft limit on the steps that one command starts. The same command submits their jobs.
const STEPS_MAX: usize = 1_000;

#[derive(Debug, Default)]
pub(super) struct Progress {
    /// Workflow runs that have not changed since this log index have nothing to do.
    upto: u64,
    /// The last proposal, and when it was made.
    proposed: Option<(Mono, Vec<WorkflowRunMoves>)>,
}

impl Progress {
    pub(super) fn due(&mut self, now: Mono, machine: &Machine) -> Option<Command> {
        let (mut moves, mut count) = (Vec::new(), 0);
        let mut quiet_upto = machine.applied();
        for (at, next) in machine.next_moves(self.upto) {
            quiet_upto = quiet_upto.min(at.saturating_sub(1));
            count += next.starts.len() + next.skips.len();
            moves.push(next);
            if count >= STEPS_MAX {
                break;
            }
        }
        self.upto = quiet_upto.max(self.upto);
        if moves.is_empty() {
            self.proposed = None;
            return None;
        }
        // A proposal that has not been applied yet yields the same moves again.
        if let Some((at, last)) = &self.proposed
            && *last == moves
            && now.since(*at) < PROPOSE_AGAIN
        {
            return None;
        }
        self.proposed = Some((now, moves.clone()));
        Some(Command::AdvanceSteps { moves })
    }
}
