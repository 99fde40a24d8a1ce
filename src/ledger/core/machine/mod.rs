//! The replicated state machine: sessions, leases, cursors and runs. Pure.
//!
//! It depends only on the commands and their order, so it is identical on every voter. It has no clock: its time is the
//! latest that a command has carried. Every command is either applied or rejected, and none can cause a panic.
//!
//! Invariants:
//! - Each slot up to a cron job's cursor was decided once: it has a run or belongs to a gap.
//! - A fence is the log index of an attempt's claim, so it is greater than all earlier fences.
//! - A report about an attempt other than the current one changes nothing.
//! - A job is assigned to one node at a time.
//! - A lost attempt is adopted only if nothing has superseded it.
//! - Of the unfinished runs in a concurrency group, only the first has started steps.
//!
//! `sessions`, `adoption`, `leases`, `timetables`, `slots`, `attempts`, `jobs`, `workflow_runs`, `workflow_slots`,
//! `workflow_groups`, `plans`, `commit_status`, `states`, `departures` and `turns` apply the commands. `history` and
//! `job_limits` limit what is kept, `state` is the content of a snapshot, and the indexes are derived from it. The
//! `answers` modules, `survey`, `watch` and the event buffer serve queries.

mod adoption;
mod answers;
mod attempts;
mod backups;
mod commit_status;
mod departures;
mod disk_rollback;
mod events;
mod generations;
mod history;
mod index;
mod job_answers;
mod job_index;
mod job_limits;
mod jobs;
mod leases;
mod plans;
mod sessions;
mod slots;
mod snapshot;
mod state;
mod states;
mod survey;
mod timetables;
mod turns;
mod watch;
mod workflow_answers;
mod workflow_groups;
mod workflow_index;
mod workflow_runs;
mod workflow_slots;

#[cfg(test)]
mod tests;

use std::sync::Arc;

pub use self::leases::FORGET_AFTER;
pub use self::sessions::ORPHAN_GRACE;
pub use self::snapshot::{Frozen, SnapshotError};
pub use self::states::STATES_MAX;
pub use self::workflow_groups::GROUP_RUNS_MAX;

use narun_core::ids::NodeKey;
use narun_core::time::Wall;

use self::events::RecentEvents;
use self::index::{Facets, Index};
use self::state::{CronJob, State};
use crate::command::{Command, CommandError, CronKey, Reply, SessionId, Stamped};
use crate::event_queue::EventQueue;
use crate::rules::Rules;
use crate::time::{LedgerTime, Slot};

/// The ledger's state machine.
#[derive(Clone, Debug, Default)]
pub struct Machine {
    state: State,
    index: Index,
    news: RecentEvents,
}

/// Ignores the index and the recent events: a state machine restored from a snapshot knows fewer past changes.
impl PartialEq for Machine {
    fn eq(&self, other: &Self) -> bool {
        self.state == other.state
    }
}

/// The log entry that is being applied.
#[derive(Clone, Copy)]
struct Entry {
    index: u64,
    /// The state machine's time, including this entry's.
    time: LedgerTime,
    /// For display only.
    wall: Wall,
}

impl Machine {
    /// An empty state machine for a ledger whose data was lost. No cron job gets a slot up to `floor`.
    pub fn beginning_after(floor: Slot) -> Self {
        Self { state: State { floor, ..State::default() }, ..Self::default() }
    }

    /// Applies the log entry at `index` and returns the reply for its proposer.
    ///
    /// # Panics
    ///
    /// If `index` is not greater than that of the last entry. Such a log would issue a fence twice.
    pub fn apply(&mut self, index: u64, stamped: &Stamped) -> Reply {
        assert!(index > self.state.applied, "entry {index} comes after entry {}", self.state.applied);
        self.state.applied = index;
        self.state.time = self.state.time.max(stamped.at);
        self.state.wall = stamped.wall;
        let entry = Entry { index, time: self.state.time, wall: stamped.wall };
        self.give_up_orphans(entry);
        self.settle_jobs(entry);
        self.settle_workflow_runs(entry);
        self.execute(entry, &stamped.command).unwrap_or_else(Reply::Refused)
    }

    fn execute(&mut self, entry: Entry, command: &Command) -> Result<Reply, CommandError> {
        if command.needs() > self.rules() {
            return Err(CommandError::Malformed);
        }
        match command {
            Command::Open { node, boot_id, attempts } => self.open(entry, *node, *boot_id, attempts),
            Command::Close { session } => self.close(entry, *session),
            Command::Grant { lease, to, begin } => self.grant(entry, lease, *to, *begin),
            Command::Release { lease, session } => self.release(entry, lease, *session),
            Command::Retire { cron_job } => self.retire(entry, cron_job),
            Command::Forget { cron_job } => self.forget(entry, cron_job),
            Command::Decide(decide) => self.decide(entry, decide),
            Command::RequestRun { cron_job, request, at } => self.ask(entry, cron_job, *request, *at),
            Command::Started { cron_job, run, fence, at } => self.started(entry, cron_job, *run, *fence, *at),
            Command::Ended { cron_job, run, fence, end, again } => {
                self.ended(entry, cron_job, *run, *fence, end, *again)
            }
            Command::Attempt { cron_job, run, fence, session } => self.attempt(entry, cron_job, *run, *fence, *session),
            Command::Tick => Ok(Reply::Done),
            Command::Submit { jobs } => self.submit(entry, jobs),
            Command::AssignJobs { grants } => Ok(self.give_out(entry, grants)),
            Command::Report { node, reports } => Ok(self.take_reports(entry, node, reports)),
            Command::Cancel { job } => self.cancel(entry, job),
            Command::Discard { job } => self.discard(entry, job),
            Command::SetQueue { queue, settings } => self.set_queue(entry, queue, *settings),
            Command::StartWorkflowRun(new) => self.start_workflow_run(entry, new),
            Command::AddSteps { workflow_run, from, steps, is_last } => {
                self.add_steps(entry, workflow_run, *from, steps, *is_last)
            }
            Command::AdvanceSteps { moves } => Ok(self.advance(entry, moves)),
            Command::Approval(decision) => self.rule(entry, decision),
            Command::CancelWorkflowRun { workflow_run } => self.cancel_workflow_run(entry, workflow_run),
            Command::DiscardWorkflowRun { workflow_run } => self.discard_workflow_run(workflow_run),
            Command::Upgrade => {
                self.state.is_upgraded = true;
                Ok(Reply::Done)
            }
            Command::UpgradeTo(rules) if (Rules::V0_14..=Rules::LATEST).contains(rules) => {
                // Earlier leaders have started the runs of earlier events without a record.
                if self.rules() < Rules::V0_14 {
                    self.state.event_queue = EventQueue::after(entry.index);
                }
                (self.state.is_upgraded, self.state.upgraded_to) = (true, self.state.upgraded_to.max(*rules));
                Ok(Reply::Done)
            }
            Command::UpgradeTo(_) => Err(CommandError::Malformed),
            Command::Reschedule { cron_job, edit } => self.reschedule(entry, cron_job, edit),
            Command::SetGrace { seconds } => {
                self.state.grace_seconds = Some(*seconds);
                Ok(Reply::Done)
            }
            Command::QueueEvents(change) => {
                Ok(Reply::EventQueue(Box::new(self.state.event_queue.change(change, entry.wall))))
            }
            Command::UpdateQueue { queue, update } => self.update_queue(entry, queue, *update),
            Command::SubmitWorkflowRun { run, steps } => self.submit_workflow_run(entry, run, steps),
            Command::ResealPlan(plan) => self.reseal_plan(entry, plan),
            Command::NoteStatus(note) => self.note_status(entry, note),
            Command::ClaimBackup { volumes, slot, node } => self.claim_backup(entry, volumes, *slot, *node),
            Command::ChangeState { name, change } => self.change_state(entry, name, change),
            Command::Generation(command) => self.generation(entry, command),
            Command::TakeTurn { turn, after } => Ok(self.take_turn(*turn, *after)),
            Command::Depart(departure) => self.depart(entry, *departure),
            Command::Stay(departure) => Ok(self.stay(departure)),
        }
    }

    /// All changes to a cron job go through here, which keeps the index up to date. `None` if there is no such cron
    /// job.
    fn change<T>(&mut self, entry: Entry, key: &CronKey, change: impl FnOnce(&mut CronJob) -> T) -> Option<T> {
        let sessions = &self.state.sessions;
        let node_of = |session: SessionId| sessions.get(&session).map(|session| session.node);
        let cron_job = Arc::make_mut(self.state.cron_jobs.get_mut(key)?);
        let before = Facets::of(cron_job, node_of);
        let last = cron_job.ended.back().map(|run| run.id);
        let result = change(cron_job);
        // If the last finished run is open again, it was adopted, and no run has ended.
        if last.is_none_or(|last| cron_job.position(&last).is_none()) {
            self.news.tell_ended(entry, key, &cron_job.ended, last);
        }
        self.index.change(entry.index, key, &before, &Facets::of(cron_job, node_of));
        Some(result)
    }

    fn cron_job(&self, key: &CronKey) -> Result<&CronJob, CommandError> {
        self.state.cron_jobs.get(key).map(|cron_job| &**cron_job).ok_or(CommandError::NoCronJob)
    }

    fn node_of(&self, session: SessionId) -> Result<NodeKey, CommandError> {
        self.state.sessions.get(&session).map(|session| session.node).ok_or(CommandError::NoSession)
    }
}
