//! Recent events about slots, runs and jobs, for clients that follow them. Pure.
//!
//! Events are not part of the state. A snapshot has only those that may have yet to trigger workflows.

use std::collections::VecDeque;

use narun_core::ids::RunId;

use super::{Entry, Machine};
use crate::command::{Claim, CronKey, Decide, Reply};
use crate::question::{Happened, Happening, HappeningPage};
use crate::run::{Gap, GapReason, Run, Trigger};

/// Maximum events kept, about 200 bytes each.
const KEPT_MAX: usize = 10_000;

/// Maximum events per page, plus the remaining events of the last log entry.
const PAGE_MAX: usize = 500;

#[derive(Clone, Debug, Default)]
pub(super) struct RecentEvents {
    all: VecDeque<Happening>,
    /// Events up to this log index may be missing.
    floor: u64,
}

impl RecentEvents {
    /// The events of a snapshot at the log index `applied`.
    pub(super) fn restored(events: Vec<Happening>, applied: u64) -> Self {
        Self { floor: events.first().map_or(applied, |first| first.index), all: events.into() }
    }

    /// The events of the log entry `index` and of later ones.
    pub(super) fn starting_at(&self, index: u64) -> Vec<Happening> {
        self.all.range(self.all.partition_point(|one| one.index < index)..).cloned().collect()
    }

    pub(super) fn tell(&mut self, entry: Entry, what: Happened) {
        if self.all.len() == KEPT_MAX
            && let Some(oldest) = self.all.pop_front()
        {
            self.floor = self.floor.max(oldest.index);
        }
        self.all.push_back(Happening { index: entry.index, at: entry.wall, what });
    }

    /// Records the events of a cron job's decision.
    pub(super) fn tell_decision(&mut self, entry: Entry, decide: &Decide, reply: &Reply) {
        for gap in &decide.gaps {
            self.tell(entry, Happened::Passed { cron_job: decide.cron_job.clone(), gap: gap.clone() });
        }
        match (&decide.claim, reply) {
            // A workflow's run has events of its own.
            (Some(Claim { run, trigger, .. }), Reply::Granted(_)) if !decide.cron_job.is_workflow => {
                self.tell(entry, Happened::Claimed { cron_job: decide.cron_job.clone(), run: *run, trigger: *trigger });
            }
            (Some(Claim { trigger: Trigger::Slot(slot), .. }), Reply::Skipped(open)) => {
                let gap = Gap { first: *slot, last: *slot, count: 1, reason: GapReason::Skipped(*open) };
                self.tell(entry, Happened::Passed { cron_job: decide.cron_job.clone(), gap });
            }
            _ => {}
        }
    }

    /// Records the runs of a cron job that finished after the run `last`.
    pub(super) fn tell_ended(&mut self, entry: Entry, cron_job: &CronKey, ended: &VecDeque<Run>, last: Option<RunId>) {
        let new = ended.iter().rev().take_while(|run| Some(run.id) != last).count();
        for run in ended.iter().skip(ended.len() - new).filter(|run| run.workflow_run.is_none()) {
            self.tell(entry, Happened::RunEnded { cron_job: Some(cron_job.clone()), run: Box::new(run.clone()) });
        }
    }
}

impl Machine {
    /// Returns the events after log index `since`.
    pub fn happened(&self, since: u64) -> HappeningPage {
        let first = self.news.all.partition_point(|one| one.index <= since);
        let rest = self.news.all.range(first..);
        let cut = rest.clone().nth(PAGE_MAX).map(|one| one.index);
        // One entry may produce many events, which are returned together.
        let told: Vec<Happening> = rest.take_while(|one| cut.is_none_or(|cut| one.index <= cut)).cloned().collect();
        let upto = cut.unwrap_or(self.state.applied);
        let is_whole = since >= self.news.floor || since > self.state.applied;
        HappeningPage { told, upto, is_whole, has_queued_events: !self.state.event_queue.is_empty() }
    }
}
