//! The lifecycle of jobs: submission, assignment, end and removal. Pure.
//!
//! Every change to a job goes through [`Machine::change_job`], which keeps `job_index` up to date. Finished jobs are
//! removed by their count and by the ledger's time, so every voter removes the same jobs.

use std::sync::Arc;
use std::time::Duration;

use narun_core::ids::{NodeKey, RunId, ServiceName};
use narun_crdt::document::RevisionId;

use super::sessions::RERUNS_MAX;
use super::state::JobTable;
use super::{Entry, Machine};
use crate::command::{CommandError, Reply, SessionId};
use crate::job::{BLOBS_MAX, BODY_LEN_MAX, Job, JobGrant, JobReport, NewJob, Pin, QueueSettings, QueueUpdate};
use crate::question::Happened;
use crate::rules::Rules;
use crate::run::{Fence, OnNodeLoss, Run, RunEnd, RunStatus, Trigger};
use crate::time::LedgerTime;

/// Minimum time for which a finished job is kept, so that clients that follow it see its end.
const SURPLUS_KEPT: Duration = Duration::from_secs(30);

impl Machine {
    /// Accepts all of these jobs, or none.
    pub(super) fn submit(&mut self, entry: Entry, jobs: &[NewJob]) -> Result<Reply, CommandError> {
        let is_sound =
            |new: &NewJob| new.attempts_max > 0 && new.body.0.len() <= BODY_LEN_MAX && new.blobs.len() <= BLOBS_MAX;
        if !jobs.iter().all(is_sound) {
            return Err(CommandError::Malformed);
        }
        self.make_space_for_jobs(entry, jobs)?;
        Ok(Reply::Submitted(jobs.iter().map(|new| self.submit_one(entry, new)).collect()))
    }

    fn submit_one(&mut self, entry: Entry, new: &NewJob) -> RunId {
        let known = self.index.jobs.requests.get(&new.request).copied().filter(|_| !bug!(JobSubmittedTwice));
        // IDs are random, so equal IDs mean the same job.
        if let Some(id) = known.or(self.state.jobs.all.contains_key(&new.id).then_some(new.id)) {
            return id;
        }
        if let Some(retried) = &new.like {
            self.supersede_job(entry, retried);
        }
        let JobTable { all, count, .. } = &mut self.state.jobs;
        *count += 1;
        let run = Run {
            id: new.id,
            trigger: Trigger::Asked(new.request),
            scheduled: new.at,
            revision: RevisionId { number: 1, hash: [0; 4] },
            node: None,
            fence: Fence(0),
            attempt: 0,
            attempts_max: new.attempts_max,
            on_node_loss: new.on_node_loss,
            claimed: entry.time,
            started: None,
            is_started: false,
            orphaned: None,
            is_replaced: false,
            end: None,
            last_failure: None,
            reruns: 0,
            workflow_run: None,
        };
        let job = Job {
            new: new.clone(),
            number: *count,
            run,
            session: None,
            not_before: None,
            is_cancelled: false,
            expires: None,
            is_surplus: false,
            changed: entry.index,
            report: None,
            context: None,
            plan: None,
            pin: None,
            archives: Vec::new(),
            workspace: String::new(),
            is_held: false,
            lost_on: None,
        };
        self.index.jobs.add(entry.index, &job);
        all.insert(new.id, Arc::new(job));
        new.id
    }

    /// Assigns jobs to nodes. The leader's state may have been stale, so jobs that are not queued any more are skipped.
    pub(super) fn give_out(&mut self, entry: Entry, grants: &[JobGrant]) -> Reply {
        for JobGrant { job, session } in grants {
            let Some(node) = self.session(*session) else { continue };
            // A leader of 0.12.1 does not see that a job is held, and every voter must come to the same result.
            let is_unseen = |job: &Job| job.is_held && !self.state.is_upgraded;
            let is_waiting = self.job(job).is_some_and(|job| job.waits() || is_unseen(job) || bug!(JobGivenTwice));
            if !is_waiting {
                continue;
            }
            self.change_job(entry, job, |job| {
                let run = &mut job.run;
                (run.node, run.fence, run.claimed) = (Some(node), Fence(entry.index), entry.time);
                (run.is_started, run.last_failure, run.orphaned) = (false, None, None);
                run.attempt += 1;
                (job.session, job.is_held, job.lost_on) = (Some(*session), false, None);
            });
            self.note_workspace(entry, job, node);
        }
        Reply::Done
    }

    /// Applies a node's reports about its current attempts, and ignores all others.
    pub(super) fn take_reports(&mut self, entry: Entry, node: &NodeKey, reports: &[JobReport]) -> Reply {
        for report in reports {
            // A report needs no session, so it may precede the entry in which its node opens a new one.
            if report.started.is_some() && self.job(&report.job).is_some_and(|job| job.run.fence == report.fence) {
                self.adopt_job(entry, node, &report.job);
            }
            let is_current = self.job(&report.job).is_some_and(|job| {
                job.node() == Some(*node) && (job.run.fence == report.fence || bug!(OldJobReportTaken))
            });
            if !is_current {
                continue;
            }
            let ended = self.change_told_job(entry, &report.job, Some(node), |job| job.take_report(entry, report));
            if ended == Some(true) {
                self.has_ended(entry, &report.job);
            }
        }
        Reply::Done
    }

    pub(super) fn cancel(&mut self, entry: Entry, id: &RunId) -> Result<Reply, CommandError> {
        self.supersede_job(entry, id);
        let job = self.job(id).ok_or(CommandError::NoJob)?;
        if job.run.end.is_some() || job.is_cancelled {
            return Ok(Reply::Done);
        }
        let ended = self.change_job(entry, id, |job| {
            job.is_cancelled = true;
            let is_queued = job.run.node.is_none();
            if is_queued {
                job.give_up(entry, RunStatus::Cancelled, None);
            }
            is_queued
        });
        if ended == Some(true) {
            self.has_ended(entry, id);
        }
        Ok(Reply::Done)
    }

    pub(super) fn discard(&mut self, entry: Entry, id: &RunId) -> Result<Reply, CommandError> {
        if self.job(id).ok_or(CommandError::NoJob)?.run.end.is_none() {
            return Err(CommandError::NotEnded);
        }
        self.remove_job(entry.index, id);
        Ok(Reply::Done)
    }

    pub(super) fn set_queue(
        &mut self,
        entry: Entry,
        queue: &ServiceName,
        settings: QueueSettings,
    ) -> Result<Reply, CommandError> {
        self.make_space_for_queue(entry, queue)?;
        let before = self.queue_settings(queue);
        self.state.jobs.queues.insert(queue.clone(), settings);
        if self.state.is_upgraded && before.kept_seconds != settings.kept_seconds {
            self.move_expiries(entry, queue, before.kept_seconds);
        }
        // Until the upgrade, this command is the only way to resume a queue.
        if !self.state.is_upgraded && !settings.is_paused {
            self.release_held(entry, queue);
        }
        self.keep_to_count(entry, queue);
        self.index.jobs.changed = entry.index;
        Ok(Reply::Done)
    }

    pub(super) fn update_queue(
        &mut self,
        entry: Entry,
        queue: &ServiceName,
        update: QueueUpdate,
    ) -> Result<Reply, CommandError> {
        let reply = self.set_queue(entry, queue, update.applied_to(Some(self.queue_settings(queue))))?;
        if update.is_paused == Some(false) {
            self.release_held(entry, queue);
        }
        Ok(reply)
    }

    fn release_held(&mut self, entry: Entry, queue: &ServiceName) {
        for id in self.index.jobs.held.get(queue).cloned().unwrap_or_default() {
            self.change_job(entry, &id, |job| job.is_held = false);
        }
    }

    /// Applies a queue's new retention time to its finished jobs, which were to be kept for `before` seconds.
    fn move_expiries(&mut self, entry: Entry, queue: &ServiceName, before: u64) {
        let [before, after] = [before, self.queue_settings(queue).kept_seconds].map(|kept| kept.saturating_mul(1_000));
        for (_, id) in self.index.jobs.queues.get(queue).map(|queue| queue.ended.clone()).unwrap_or_default() {
            let Some(job) = self.state.jobs.all.get_mut(&id).map(Arc::make_mut) else { continue };
            self.index.jobs.leave(job);
            job.expires = job.expires.map(|due| LedgerTime(due.0.saturating_sub(before).saturating_add(after)));
            // This change is not reported to any node.
            self.index.jobs.enter(entry.index, job);
        }
        self.settle_jobs(entry);
    }

    /// Pins a job to a node.
    pub(super) fn pin_job(&mut self, entry: Entry, id: &RunId, pin: Pin) {
        let is_away = self.session_of(&pin.node).is_none();
        self.change_job(entry, id, |job| {
            job.pin = Some(pin);
            job.run.orphaned = is_away.then_some(entry.time);
        });
    }

    /// Updates a node's jobs after its session has ended or it has opened a new one.
    pub(super) fn jobs_orphaned(&mut self, entry: Entry, node: &NodeKey, is_away: bool) {
        let index = &self.index.jobs;
        let concerned: Vec<RunId> =
            [&index.on, &index.pinned].into_iter().filter_map(|of| of.get(node)).flatten().copied().collect();
        for id in concerned {
            self.change_job(entry, &id, |job| job.run.orphaned = is_away.then_some(entry.time));
        }
    }

    /// Processes timeouts: handles jobs whose node is lost, ends backoffs and removes expired jobs.
    pub(super) fn settle_jobs(&mut self, entry: Entry) {
        let (grace, adopts) = (self.grace(), self.rules() >= Rules::V0_14);
        let is_lost = |since: LedgerTime| since + grace <= entry.time;
        while let Some((since, id)) = self.index.jobs.orphans.first().copied()
            && is_lost(since)
            && !bug!(LostJobKept)
        {
            let lose = |job: &mut Job| {
                job.lost_on = job.node().filter(|_| adopts && !job.is_cancelled);
                job.lose_node(entry)
            };
            if self.change_job(entry, &id, lose) == Some(true) {
                self.has_ended(entry, &id);
            }
        }
        while let Some((until, id)) = self.index.jobs.delayed.first().copied()
            && until <= entry.time
        {
            self.change_job(entry, &id, |job| job.not_before = None);
        }
        while let Some((due, id)) = self.index.jobs.expiring.first().copied()
            && due <= entry.time
        {
            self.remove_job(entry.index, &id);
        }
    }

    /// Sets the expiry of a finished job and enforces its queue's retention count.
    pub(super) fn has_ended(&mut self, entry: Entry, id: &RunId) {
        let Some(job) = self.job(id) else { return };
        let (queue, run) = (job.new.queue.clone(), Box::new(job.run.clone()));
        self.news.tell(entry, Happened::RunEnded { cron_job: None, run });
        self.step_has_ended(entry, id);
        let settings = self.queue_settings(&queue);
        let expires = entry.time + Duration::from_secs(settings.kept_seconds);
        self.change_job(entry, id, |job| job.expires = Some(expires));
        self.keep_to_count(entry, &queue);
    }

    fn keep_to_count(&mut self, entry: Entry, queue: &ServiceName) {
        let kept = usize::try_from(self.queue_settings(queue).kept_max).unwrap_or(usize::MAX);
        while let Some(ended) = self.index.jobs.queues.get(queue).map(|queue| &queue.ended)
            && ended.len() > kept
            && let Some((_, id)) = ended.first().copied()
            && let Some(job) = self.state.jobs.all.get_mut(&id)
        {
            let job = Arc::make_mut(job);
            self.index.jobs.leave(job);
            let until = entry.time + SURPLUS_KEPT;
            job.is_surplus = true;
            job.expires = Some(job.expires.map_or(until, |expires| expires.min(until)));
            // This change is not reported to any node.
            self.index.jobs.enter(entry.index, job);
        }
    }

    /// Removes a job at log index `at`.
    pub(super) fn remove_job(&mut self, at: u64, id: &RunId) {
        if let Some(job) = self.state.jobs.all.remove(id) {
            self.index.jobs.remove(at, &job);
        }
    }

    pub(super) fn change_job<T>(&mut self, entry: Entry, id: &RunId, change: impl FnOnce(&mut Job) -> T) -> Option<T> {
        self.change_told_job(entry, id, None, change)
    }

    /// Changes a job. `reporter` is the node that reported the change, if any.
    fn change_told_job<T>(
        &mut self,
        entry: Entry,
        id: &RunId,
        reporter: Option<&NodeKey>,
        change: impl FnOnce(&mut Job) -> T,
    ) -> Option<T> {
        let job = Arc::make_mut(self.state.jobs.all.get_mut(id)?);
        let index = &mut self.index.jobs;
        let before = job.node();
        index.leave(job);
        let result = change(job);
        job.changed = entry.index;
        index.enter(entry.index, job);
        index.tell(entry.index, id, [before, job.node()], reporter);
        Some(result)
    }

    pub(super) fn job(&self, id: &RunId) -> Option<&Job> {
        self.state.jobs.all.get(id).map(|job| &**job)
    }

    pub(super) fn queue_settings(&self, queue: &ServiceName) -> QueueSettings {
        self.state.jobs.queues.get(queue).copied().unwrap_or_default()
    }

    /// The number of jobs on the session's node. `None` if the session is not open.
    pub fn jobs_of(&self, session: SessionId) -> Option<usize> {
        let node = self.session(session)?;
        Some(self.index.jobs.on.get(&node).map_or(0, std::collections::BTreeSet::len))
    }
}

impl Job {
    /// Returns whether the job has finished.
    fn take_report(&mut self, entry: Entry, report: &JobReport) -> bool {
        let run = &mut self.run;
        let started = report.started.or(report.end.as_ref().and_then(|end| end.started));
        run.started = run.started.or(started);
        run.is_started |= started.is_some();
        let Some(end) = report.end.as_ref().map(RunEnd::shortened) else { return false };
        self.report.clone_from(&report.report);
        if end.status == RunStatus::Failure && run.attempt < run.attempts_allowed() && !self.is_cancelled {
            self.not_before = Some(entry.time + self.pause());
            self.queue_again(Some(end));
            return false;
        }
        if end.status == RunStatus::Lost && self.run.on_node_loss == OnNodeLoss::Rerun {
            // The node is back but does not have the job any more.
            return self.lose_node(entry);
        }
        self.finish(end);
        true
    }

    /// Handles the loss of the job's node. Returns whether the job has finished.
    fn lose_node(&mut self, entry: Entry) -> bool {
        if let Some(pin) = self.pin {
            if pin.is_loose && self.run.node.is_none() {
                (self.pin, self.run.orphaned) = (None, None);
                return false;
            }
            self.give_up(entry, RunStatus::Lost, Some("the node that has its workspace is lost".to_owned()));
            return true;
        }
        if (self.run.on_node_loss != OnNodeLoss::Rerun && !bug!(LostJobRerun)) || self.is_cancelled {
            self.give_up(entry, RunStatus::Lost, None);
            return true;
        }
        if self.run.reruns >= RERUNS_MAX {
            let error = format!("{} consecutive attempts lost their nodes", self.run.reruns + 1);
            self.give_up(entry, RunStatus::Dead, Some(error));
            return true;
        }
        self.run.reruns += 1;
        self.queue_again(None);
        false
    }

    /// Queues the job for another attempt on any node.
    pub(super) fn queue_again(&mut self, failure: Option<RunEnd>) {
        let run = &mut self.run;
        (run.node, run.is_started, run.orphaned, run.last_failure) = (None, false, None, failure);
        self.session = None;
    }

    pub(super) fn give_up(&mut self, entry: Entry, status: RunStatus, error: Option<String>) {
        self.finish(RunEnd { status, at: entry.wall, code: None, signal: None, error, started: None });
    }

    fn finish(&mut self, end: RunEnd) {
        (self.run.end, self.run.orphaned, self.run.last_failure) = (Some(end), None, None);
        (self.session, self.not_before, self.is_held) = (None, None, false);
    }
}
