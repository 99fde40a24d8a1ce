//! What really happened in a simulation: programs and faults. None of this comes from narun.

use std::collections::BTreeSet;

use narun_core::ids::RunId;
use narun_core::time::Wall;
use narun_ledger::command::CronKey;
use narun_ledger::run::Run;

use super::jobs::Submitted;
use super::workflow_runs::Begun;

/// Milliseconds since the simulation started.
pub(super) type Moment = u64;

/// Everything in the order in which it happened.
#[derive(Default)]
pub(super) struct History {
    pub(super) starts: Vec<Start>,
    pub(super) incidents: Vec<Incident>,
    /// Power cuts of hosts. The keeper then forgets programs that have ended.
    pub(super) power_cuts: Vec<(usize, Moment)>,
    /// The voters, at each change.
    pub(super) voters: Vec<(Moment, BTreeSet<usize>)>,
    /// The leader, at each change.
    pub(super) leaders: Vec<(Moment, usize)>,
    /// The number of members, at each change.
    pub(super) members: Vec<(Moment, usize)>,
    /// How often each kind of fault was injected.
    pub(super) faults: std::collections::BTreeMap<&'static str, u64>,
    /// Violations that were detected immediately.
    pub(super) violations: Vec<String>,
    /// The jobs that users have submitted.
    pub(super) jobs: Vec<Submitted>,
    /// The workflow runs that users have started.
    pub(super) workflow_runs: Vec<Begun>,
}

/// The start of a program.
#[derive(Debug)]
pub(super) struct Start {
    pub(super) cron_job: CronKey,
    /// The run as it was granted to the node.
    pub(super) run: Run,
    /// The keeper's ID for the attempt.
    pub(super) attempt: RunId,
    pub(super) host: usize,
    pub(super) at: Moment,
    pub(super) end: Option<End>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct End {
    pub(super) at: Moment,
    /// By the clock of its host.
    pub(super) wall: Wall,
    pub(super) code: Option<i32>,
    pub(super) cause: Cause,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Cause {
    /// The program exited by itself.
    Itself,
    /// Its node stopped it.
    Stopped,
    /// Its host lost power.
    Power,
}

/// A fault and its time.
pub(super) struct Incident {
    pub(super) of: Affected,
    pub(super) from: Moment,
    pub(super) until: Moment,
}

/// What a fault affects.
pub(super) enum Affected {
    /// A host that is down, paused, or has a slow disk or a wrong clock.
    Host(usize),
    /// Connections from one host to another.
    Ways(BTreeSet<(usize, usize)>),
    /// All messages.
    MessageFaults,
    /// A wall clock. The leader's clock decides what is due, and timestamps runs that the ledger marks as lost.
    Clock,
}

impl Incident {
    /// Whether the fault overlaps the time between two moments.
    pub(super) fn is_in(&self, from: Moment, until: Moment) -> bool {
        self.from <= until && self.until >= from
    }
}

impl History {
    pub(super) fn incident(&mut self, of: Affected, from: Moment, until: Moment) {
        self.incidents.push(Incident { of, from, until });
    }

    pub(super) fn count(&mut self, fault: &'static str) {
        *self.faults.entry(fault).or_default() += 1;
    }

    /// Records the voters.
    pub(super) fn see_voters(&mut self, at: Moment, voters: BTreeSet<usize>) {
        if self.voters.last().is_none_or(|(_, before)| *before != voters) {
            self.voters.push((at, voters));
        }
    }
}
