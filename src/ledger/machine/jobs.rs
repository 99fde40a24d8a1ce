//! The lifecycle of jobs: submission, assignment, end and removal. Pure.
//!
//! Every change to a job goes through [`Machine::change_job`], which keeps `job_index` up to date.

use std::sync::Arc;
use std::time::Duration;

use narun_core::ids::{NodeKey, RunId, ServiceName};
use narun_crdt::document::RevisionId;

use super::sessions::{ORPHAN_GRACE, RERUNS_MAX};
use super::state::TaskTable;
use super::{Entry, Machine};
use crate::command::{CommandError, Reply, SessionId};
use crate::job::{BLOBS_MAX, BODY_LEN_MAX, NewTask, Pin, QueueSettings, Task, TaskGrant, TaskReport};
use crate::question::Happened;
use crate::run::{Fence, OnNodeLoss, Run, RunEnd, RunStatus, Trigger};

/// Maximum number of jobs, including finished ones. Each takes about a kilobyte on a voter.
const TASKS_MAX: usize = 250_000;

/// Maximum total size of all job bodies, in bytes.
const BODIES_LEN_MAX: usize = 256 << 20;

/// Maximum number of blobs across all jobs. The full list is sent to every node.
const ALL_BLOBS_MAX: usize = 4_096;

/// Maximum number of queues. Assigning a job examines each of them.
const QUEUES_MAX: usize = 1_000;

/// Minimum time for which a finished job is kept, so that clients that follow it see its end.
const SURPLUS_KEPT: Duration = Duration::from_secs(30);

impl Machine {
    /// Accepts all of these jobs, or none.
    pub(super) fn submit(&mut self, entry: Entry, tasks: &[NewTask]) -> Result<Reply, CommandError> {
        let index = &self.index.tasks;
        let is_new = |new: &&NewTask| !index.requests.contains_key(&new.request);
        let added: usize = tasks.iter().filter(is_new).map(|new| new.body.0.len()).sum();
        let is_sound =
            |new: &NewTask| new.attempts_max > 0 && new.body.0.len() <= BODY_LEN_MAX && new.blobs.len() <= BLOBS_MAX;
        if !tasks.iter().all(is_sound) {
            return Err(CommandError::Malformed);
        }
        let blobs = tasks.iter().flat_map(|new| &new.blobs).filter(|blob| !index.blobs.contains_key(&blob.hash));
        let is_full = self.state.tasks.all.len() + tasks.len() > TASKS_MAX
            || index.bodies_len + added > BODIES_LEN_MAX
            || index.blobs.len() + blobs.count() > ALL_BLOBS_MAX
            || tasks.iter().any(|new| !self.has_room_for(&new.queue));
        if is_full {
            return Err(CommandError::Full);
        }
        Ok(Reply::Submitted(tasks.iter().map(|new| self.submit_one(entry, new)).collect()))
    }

    fn has_room_for(&self, queue: &ServiceName) -> bool {
        let queues = &self.index.tasks.queues;
        queues.contains_key(queue) || self.state.tasks.queues.contains_key(queue) || queues.len() < QUEUES_MAX
    }

    fn submit_one(&mut self, entry: Entry, new: &NewTask) -> RunId {
        let known = self.index.tasks.requests.get(&new.request).copied().filter(|_| !bug!(TaskSubmittedTwice));
        // IDs are random, so equal IDs mean the same job.
        if let Some(id) = known.or(self.state.tasks.all.contains_key(&new.id).then_some(new.id)) {
            return id;
        }
        let TaskTable { all, count, .. } = &mut self.state.tasks;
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
        };
        let task = Task {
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
        };
        self.index.tasks.add(entry.index, &task);
        all.insert(new.id, Arc::new(task));
        new.id
    }

    /// Assigns jobs to nodes. The leader's state may have been stale, so jobs that are not queued any more are skipped.
    pub(super) fn give_out(&mut self, entry: Entry, grants: &[TaskGrant]) -> Reply {
        for TaskGrant { task, session } in grants {
            let Some(node) = self.session(*session) else { continue };
            let is_waiting = self.task(task).is_some_and(|task| task.waits() || bug!(TaskGivenTwice));
            if !is_waiting {
                continue;
            }
            self.change_task(entry, task, |task| {
                let run = &mut task.run;
                (run.node, run.fence, run.claimed) = (Some(node), Fence(entry.index), entry.time);
                (run.is_started, run.last_failure, run.orphaned) = (false, None, None);
                run.attempt += 1;
                task.session = Some(*session);
            });
            self.note_workspace(entry, task, node);
        }
        Reply::Done
    }

    /// Applies a node's reports about its current attempts, and ignores all others.
    pub(super) fn take_reports(&mut self, entry: Entry, node: &NodeKey, reports: &[TaskReport]) -> Reply {
        for report in reports {
            let is_current = self.task(&report.task).is_some_and(|task| {
                task.node() == Some(*node) && (task.run.fence == report.fence || bug!(OldTaskReportTaken))
            });
            if !is_current {
                continue;
            }
            let ended = self.change_told_task(entry, &report.task, Some(node), |task| task.take_report(entry, report));
            if ended == Some(true) {
                self.has_ended(entry, &report.task);
            }
        }
        Reply::Done
    }

    pub(super) fn cancel(&mut self, entry: Entry, id: &RunId) -> Result<Reply, CommandError> {
        let task = self.task(id).ok_or(CommandError::NoTask)?;
        if task.run.end.is_some() || task.is_cancelled {
            return Ok(Reply::Done);
        }
        let ended = self.change_task(entry, id, |task| {
            task.is_cancelled = true;
            let is_queued = task.run.node.is_none();
            if is_queued {
                task.give_up(entry, RunStatus::Cancelled, None);
            }
            is_queued
        });
        if ended == Some(true) {
            self.has_ended(entry, id);
        }
        Ok(Reply::Done)
    }

    pub(super) fn discard(&mut self, entry: Entry, id: &RunId) -> Result<Reply, CommandError> {
        if self.task(id).ok_or(CommandError::NoTask)?.run.end.is_none() {
            return Err(CommandError::NotEnded);
        }
        self.remove_task(entry, id);
        Ok(Reply::Done)
    }

    pub(super) fn set_queue(
        &mut self,
        entry: Entry,
        queue: &ServiceName,
        settings: QueueSettings,
    ) -> Result<Reply, CommandError> {
        if !self.has_room_for(queue) {
            return Err(CommandError::Full);
        }
        self.state.tasks.queues.insert(queue.clone(), settings);
        self.keep_to_count(entry, queue);
        self.index.tasks.changed = entry.index;
        Ok(Reply::Done)
    }

    /// Pins a job to a node.
    pub(super) fn pin_task(&mut self, entry: Entry, id: &RunId, pin: Pin) {
        let is_away = self.session_of(&pin.node).is_none();
        self.change_task(entry, id, |task| {
            task.pin = Some(pin);
            task.run.orphaned = is_away.then_some(entry.time);
        });
    }

    /// Updates a node's jobs after its session has ended or it has opened a new one.
    pub(super) fn tasks_orphaned(&mut self, entry: Entry, node: &NodeKey, is_away: bool) {
        let index = &self.index.tasks;
        let concerned: Vec<RunId> =
            [&index.on, &index.pinned].into_iter().filter_map(|of| of.get(node)).flatten().copied().collect();
        for id in concerned {
            self.change_task(entry, &id, |task| task.run.orphaned = is_away.then_some(entry.time));
        }
    }

    /// Processes timeouts: handles jobs whose node is lost, ends backoffs and removes expired jobs.
    pub(super) fn settle_tasks(&mut self, entry: Entry) {
        let is_lost = |since: crate::time::LedgerTime| since + ORPHAN_GRACE <= entry.time;
        while let Some((since, id)) = self.index.tasks.orphans.first().copied()
            && is_lost(since)
            && !bug!(LostTaskKept)
        {
            if self.change_task(entry, &id, |task| task.lose_node(entry)) == Some(true) {
                self.has_ended(entry, &id);
            }
        }
        while let Some((until, id)) = self.index.tasks.delayed.first().copied()
            && until <= entry.time
        {
            self.change_task(entry, &id, |task| task.not_before = None);
        }
        while let Some((due, id)) = self.index.tasks.expiring.first().copied()
            && due <= entry.time
        {
            self.remove_task(entry, &id);
        }
    }

    /// Sets the expiry of a finished job and enforces its queue's retention count.
    fn has_ended(&mut self, entry: Entry, id: &RunId) {
        let Some(task) = self.task(id) else { return };
        let (queue, run) = (task.new.queue.clone(), Box::new(task.run.clone()));
        self.news.tell(entry, Happened::RunEnded { job: None, run });
        self.step_has_ended(entry, id);
        let settings = self.queue_settings(&queue);
        let expires = entry.time + Duration::from_secs(settings.kept_seconds);
        self.change_task(entry, id, |task| task.expires = Some(expires));
        self.keep_to_count(entry, &queue);
    }

    fn keep_to_count(&mut self, entry: Entry, queue: &ServiceName) {
        let kept = usize::try_from(self.queue_settings(queue).kept_max).unwrap_or(usize::MAX);
        while let Some(ended) = self.index.tasks.queues.get(queue).map(|queue| &queue.ended)
            && ended.len() > kept
            && let Some((_, id)) = ended.first().copied()
            && let Some(task) = self.state.tasks.all.get_mut(&id)
        {
            let task = Arc::make_mut(task);
            self.index.tasks.leave(task);
            let until = entry.time + SURPLUS_KEPT;
            task.is_surplus = true;
            task.expires = Some(task.expires.map_or(until, |expires| expires.min(until)));
            // This change is not reported to any node.
            self.index.tasks.enter(entry.index, task);
        }
    }

    fn remove_task(&mut self, entry: Entry, id: &RunId) {
        if let Some(task) = self.state.tasks.all.remove(id) {
            self.index.tasks.remove(entry.index, &task);
        }
    }

    fn change_task<T>(&mut self, entry: Entry, id: &RunId, change: impl FnOnce(&mut Task) -> T) -> Option<T> {
        self.change_told_task(entry, id, None, change)
    }

    /// Changes a job. `reporter` is the node that reported the change, if any.
    fn change_told_task<T>(
        &mut self,
        entry: Entry,
        id: &RunId,
        reporter: Option<&NodeKey>,
        change: impl FnOnce(&mut Task) -> T,
    ) -> Option<T> {
        let task = Arc::make_mut(self.state.tasks.all.get_mut(id)?);
        let index = &mut self.index.tasks;
        let before = task.node();
        index.leave(task);
        let result = change(task);
        task.changed = entry.index;
        index.enter(entry.index, task);
        index.tell(entry.index, id, [before, task.node()], reporter);
        Some(result)
    }

    pub(super) fn task(&self, id: &RunId) -> Option<&Task> {
        self.state.tasks.all.get(id).map(|task| &**task)
    }

    pub(super) fn queue_settings(&self, queue: &ServiceName) -> QueueSettings {
        self.state.tasks.queues.get(queue).copied().unwrap_or_default()
    }

    /// The number of jobs on the session's node. `None` if the session is not open.
    pub fn tasks_of(&self, session: SessionId) -> Option<usize> {
        let node = self.session(session)?;
        Some(self.index.tasks.on.get(&node).map_or(0, std::collections::BTreeSet::len))
    }
}

impl Task {
    /// Returns whether the job has finished.
    fn take_report(&mut self, entry: Entry, report: &TaskReport) -> bool {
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
        if (self.run.on_node_loss != OnNodeLoss::Rerun && !bug!(LostTaskRerun)) || self.is_cancelled {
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
    fn queue_again(&mut self, failure: Option<RunEnd>) {
        let run = &mut self.run;
        (run.node, run.is_started, run.orphaned, run.last_failure) = (None, false, None, failure);
        self.session = None;
    }

    fn give_up(&mut self, entry: Entry, status: RunStatus, error: Option<String>) {
        self.finish(RunEnd { status, at: entry.wall, code: None, signal: None, error, started: None });
    }

    fn finish(&mut self, end: RunEnd) {
        (self.run.end, self.run.orphaned, self.run.last_failure) = (Some(end), None, None);
        (self.session, self.not_before) = (None, None);
    }
}
