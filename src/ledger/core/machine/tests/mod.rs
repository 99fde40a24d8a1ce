//! A state machine with a log that tests write directly.

mod adoption;
mod attempts;
mod commit_status;
mod generations;
mod jobs;
mod leases;
mod model;
mod nonsense;
mod sessions;
mod size;
mod slots;
mod snapshots;
mod states;
mod watching;
mod workflow_groups;
mod workflow_runs;

use std::collections::BTreeMap;
use std::time::Duration;

use narun_core::ids::{RunId, ServiceName};
use narun_crdt::document::RevisionId;

use super::*;
use crate::command::{Claim, Decide, LeaseKey};
use crate::question::{Account, CronUpdate};
use crate::run::{Fence, Gap, GapReason, OnNodeLoss, Overlap, Run, RunEnd, RunStatus, Trigger};
use crate::time::Slot;

/// The cursor of a new cron job in most tests.
const BEGIN: Slot = Slot(100);

fn node(number: u8) -> NodeKey {
    NodeKey([number; 32])
}

fn cron_job(name: &str) -> CronKey {
    CronKey { is_workflow: false, name: ServiceName::new(name).unwrap(), node: None }
}

fn run_id(number: u8) -> RunId {
    RunId([number; 16])
}

fn singleton(name: &str) -> LeaseKey {
    LeaseKey::Singleton(ServiceName::new(name).unwrap())
}

fn ended_as(status: RunStatus) -> RunEnd {
    RunEnd { status, at: Wall(9_000), code: None, signal: None, error: None, started: None }
}

fn missed(first: u64, last: u64) -> Gap {
    Gap { first: Slot(first), last: Slot(last), count: last - first + 1, reason: GapReason::Missed }
}

/// A claim of a slot by run `number`, with a spec's defaults.
fn claim(slot: u64, number: u8) -> Claim {
    Claim {
        run: run_id(number),
        trigger: Trigger::Slot(Slot(slot)),
        scheduled: Slot(slot).wall(),
        revision: RevisionId { number: 1, hash: [1; 4] },
        overlap: Overlap::Skip,
        attempts_max: 1,
        on_node_loss: OnNodeLoss::Fail,
        history_limit: 20,
    }
}

/// A state machine with its log.
#[derive(Default)]
struct Log {
    machine: Machine,
    now: Duration,
}

impl Log {
    /// A log in which the current rules apply.
    fn upgraded() -> Self {
        let mut log = Self::default();
        assert_eq!(log.give(Command::Upgrade), Reply::Done);
        log
    }

    /// Applies the next entry.
    fn give(&mut self, command: Command) -> Reply {
        let at = LedgerTime::default() + self.now;
        let wall = Wall(1_000_000).plus(self.now);
        self.machine.apply(self.machine.applied() + 1, &Stamped { at, command, wall })
    }

    fn pass(&mut self, span: Duration) {
        self.now += span;
        assert_eq!(self.give(Command::Tick), Reply::Done);
    }

    fn open(&mut self, number: u8) -> SessionId {
        self.open_boot(number, 1)
    }

    fn open_boot(&mut self, number: u8, boot_id: u64) -> SessionId {
        match self.give(Command::Open { node: node(number), boot_id, attempts: Vec::new() }) {
            Reply::Opened(session) => session,
            other => panic!("not opened: {other:?}"),
        }
    }

    fn close(&mut self, session: SessionId) {
        assert_eq!(self.give(Command::Close { session }), Reply::Done);
    }

    fn grant(&mut self, cron_job: &CronKey, to: SessionId) -> Reply {
        self.give(Command::Grant { lease: LeaseKey::Cron(cron_job.clone()), to: Some(to), begin: BEGIN })
    }

    /// Opens a session that holds the cron job's lease.
    fn holder(&mut self, number: u8, cron_job: &CronKey) -> SessionId {
        let session = self.open(number);
        assert_eq!(self.grant(cron_job, session), Reply::Done);
        session
    }

    /// Decides like a lease holder that knows the cursor.
    fn decide(&mut self, cron_job: &CronKey, session: SessionId, gaps: Vec<Gap>, claim: Option<Claim>) -> Reply {
        let cursor = self.cursor(cron_job);
        let last = gaps.last().map_or(cursor, |gap| gap.last);
        let upto = match claim.as_ref().map(|claim| claim.trigger) {
            Some(Trigger::Slot(slot)) => slot,
            _ => last,
        };
        self.give(Command::Decide(Decide {
            cron_job: cron_job.clone(),
            session,
            cursor,
            gaps,
            claim,
            upto,
            edition: None,
        }))
    }

    fn claim(&mut self, cron_job: &CronKey, session: SessionId, claim: Claim) -> Fence {
        match self.decide(cron_job, session, Vec::new(), Some(claim)) {
            Reply::Granted(fence) => fence,
            other => panic!("not granted: {other:?}"),
        }
    }

    /// Claims a run and starts it.
    fn start(&mut self, cron_job: &CronKey, session: SessionId, claim: Claim) -> Fence {
        let run = claim.run;
        let fence = self.claim(cron_job, session, claim);
        assert_eq!(self.started(cron_job, run, fence), Reply::Done);
        fence
    }

    fn started(&mut self, cron_job: &CronKey, run: RunId, fence: Fence) -> Reply {
        self.give(Command::Started { cron_job: cron_job.clone(), run, fence, at: Wall(8_000) })
    }

    fn ended(&mut self, cron_job: &CronKey, run: RunId, fence: Fence, status: RunStatus, again: bool) -> Reply {
        self.give(Command::Ended { cron_job: cron_job.clone(), run, fence, end: ended_as(status), again })
    }

    fn attempt(&mut self, cron_job: &CronKey, run: RunId, fence: Fence, session: SessionId) -> Reply {
        self.give(Command::Attempt { cron_job: cron_job.clone(), run, fence, session })
    }

    fn ask(&mut self, cron_job: &CronKey, request: u8) -> Reply {
        self.give(Command::RequestRun { cron_job: cron_job.clone(), request: [request; 16], at: Wall(7) })
    }

    fn account(&self, cron_job: &CronKey) -> Account {
        self.machine.account(cron_job).unwrap()
    }

    fn cursor(&self, cron_job: &CronKey) -> Slot {
        self.account(cron_job).cursor
    }

    fn run(&self, cron_job: &CronKey, run: RunId) -> Run {
        self.account(cron_job).runs.into_iter().find(|one| one.id == run).unwrap()
    }

    /// How a run ended.
    fn status(&self, cron_job: &CronKey, run: RunId) -> Option<RunStatus> {
        self.run(cron_job, run).end.map(|end| end.status)
    }
}

/// Checks that the index equals one rebuilt from the state.
fn check_index(machine: &Machine) {
    let comparable = |index: &Index| {
        let mut index = Index { watches: BTreeMap::new(), sessions_changed: 0, leases_changed: 0, ..index.clone() };
        (index.jobs.blob_changes, index.workflow_runs.archive_changes) = Default::default();
        index
    };
    assert_eq!(comparable(&machine.index), comparable(&Index::build(&machine.state)));
}
