//! Queries about jobs, from the nodes that run them, the leader that assigns them, and users. Pure.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Unbounded};

use narun_core::ids::{NodeKey, RunId, ServiceName};

use super::job_index::Place;
use super::workflow_runs::Told;
use super::{Machine, ORPHAN_GRACE};
use crate::job::{ClassSample, Offer, PAGE_MAX, QueueCounts, Task, TaskClass, TaskPage, TaskQuery, TaskState, Watched};
use crate::question::{TaskStart, TaskUpdate};
use crate::time::LedgerTime;

/// Maximum classes that a node is asked to evaluate at once.
const SAMPLES_MAX: usize = 16;

/// Maximum jobs scanned for one page. The next page continues the scan.
const LOOKED_AT_MAX: usize = 50_000;

/// Maximum bytes of contexts and plans for a node's new steps in one response, not counting the rest of the response.
const CONTEXTS_LEN_MAX: usize = 5 << 20;

/// Queued jobs that can run on the same nodes.
pub struct Line<'a> {
    pub queue: &'a ServiceName,
    pub class: TaskClass,
    /// In the order in which the jobs should run.
    pub places: &'a BTreeSet<Place>,
}

impl Machine {
    /// The queued jobs of all queues that are not paused.
    pub fn lines(&self) -> impl Iterator<Item = Line<'_>> {
        let queues = self.index.tasks.queues.iter();
        let open = queues.filter(|(name, _)| !self.queue_settings(name).is_paused);
        open.flat_map(|(queue, index)| {
            index.waiting.iter().map(move |(class, places)| Line { queue, class: *class, places })
        })
    }

    /// Whether a job is waiting for a node.
    pub fn does_task_wait(&self, id: &RunId) -> bool {
        self.task(id).is_some_and(Task::waits)
    }

    /// The node that a job is pinned to, if any.
    pub fn node_of_task(&self, id: &RunId) -> Option<NodeKey> {
        self.task(id)?.pin.map(|pin| pin.node)
    }

    /// Whether a job has a timeout due at `time`, which the next command would process.
    pub(super) fn is_task_due(&self, time: LedgerTime) -> bool {
        let index = &self.index.tasks;
        index.orphans.first().is_some_and(|(since, _)| *since + ORPHAN_GRACE <= time)
            || index.delayed.first().is_some_and(|(until, _)| *until <= time)
    }

    /// What changed for a node's jobs after log index `since`. See [`Machine::update_for`].
    pub fn tasks_for(&self, node: &NodeKey, since: u64, offer: &Offer) -> TaskUpdate {
        let index = &self.index.tasks;
        if since > self.state.applied {
            return TaskUpdate::default();
        }
        let unjudged = self.unjudged(offer);
        let of_flows = &self.index.flows;
        let has_changed = index.blobs_changed.max(of_flows.archives_changed) > since || since == 0;
        let blobs =
            has_changed.then(|| index.blobs.values().map(|(blob, _)| *blob).chain(of_flows.archives()).collect());
        let watch = index.watches.get(node);
        let known = watch.filter(|watch| since > 0 && watch.reaches(since));
        let mut len = 0;
        let mut told = |task: &Task| {
            let Some(Told { context, plan, archives, workspace }) = self.told_to(task) else { return task.clone() };
            len += context.len() + plan.as_ref().map_or(0, |(_, sealed)| sealed.len());
            let fits = len <= CONTEXTS_LEN_MAX;
            let (context, plan) = (Some(context).filter(|_| fits), plan.filter(|_| fits));
            Task { context, plan, archives, workspace, ..task.clone() }
        };
        let mut tasks =
            |ids: &mut dyn Iterator<Item = &RunId>| ids.filter_map(|id| self.task(id)).map(&mut told).collect();
        match known {
            Some(watch) => TaskUpdate {
                is_whole: false,
                changed: tasks(&mut watch.changed(since)),
                gone: watch.gone(since).copied().collect(),
                unjudged,
                blobs,
            },
            None => {
                let all = index.on.get(node);
                let changed = tasks(&mut all.into_iter().flatten());
                TaskUpdate { is_whole: true, changed, gone: Vec::new(), unjudged, blobs }
            }
        }
    }

    /// The classes of queued jobs that a node has not evaluated.
    fn unjudged(&self, offer: &Offer) -> Vec<ClassSample> {
        let is_judged = |class: &TaskClass| offer.able.contains(class) || offer.unable.contains(class);
        let lines = self.lines().filter(|line| !is_judged(&line.class));
        let mut named = BTreeSet::new();
        let new = lines.filter(|line| named.insert(line.class));
        let sample = |line: Line<'_>| {
            let (.., first) = line.places.first()?;
            Some(ClassSample { class: line.class, body: self.task(first)?.new.body.clone() })
        };
        new.filter_map(sample).take(SAMPLES_MAX).collect()
    }

    /// The log index of the last change.
    pub fn last_change(&self, asker: &NodeKey, watched: &Watched) -> u64 {
        let index = &self.index.tasks;
        match watched {
            // A new class to evaluate also counts as a change.
            Watched::Own => index.told.get(asker).copied().unwrap_or_default().max(index.classes_changed),
            Watched::All => index.changed,
            // Removal counts as a change.
            Watched::One(id) => self.task(id).map_or(self.state.applied, |task| task.changed),
            Watched::Flow(id) => self.last_change_of_flow(id.as_ref()),
        }
    }

    /// Lists jobs, newest first.
    pub fn tasks(&self, query: &TaskQuery) -> TaskPage {
        let index = &self.index.tasks;
        let limit = usize::try_from(query.limit.clamp(1, PAGE_MAX)).unwrap_or(usize::MAX);
        if let Some(since) = query.changed_after {
            return self.changed_tasks(query, since, limit);
        }
        if let Some(digits) = &query.id {
            let found = self.tasks_named(digits).filter(|task| query.wants(task));
            return TaskPage { tasks: found.take(limit).cloned().collect(), next: None, changed: index.changed };
        }
        let end = query.before.unwrap_or(u64::MAX);
        let numbers = index.numbers.range((Unbounded, Excluded(end))).rev();
        let mut page = TaskPage { changed: index.changed, ..TaskPage::default() };
        for (looked_at, (number, id)) in numbers.enumerate() {
            if page.tasks.len() == limit || looked_at == LOOKED_AT_MAX {
                page.next = Some(number + 1);
                break;
            }
            page.tasks.extend(self.task(id).filter(|task| query.wants(task)).cloned());
        }
        page
    }

    /// The jobs whose IDs start with `digits`.
    fn tasks_named(&self, digits: &str) -> impl Iterator<Item = &Task> {
        let edge = |rest: char| {
            let digits = digits.chars().chain(std::iter::repeat(rest)).take(2 * size_of::<RunId>());
            digits.collect::<String>().parse::<RunId>().ok()
        };
        let edges = edge('0').zip(edge('f')).filter(|(first, last)| first <= last);
        edges.into_iter().flat_map(|(first, last)| self.state.tasks.all.range(first..=last)).map(|(_, task)| &**task)
    }

    fn changed_tasks(&self, query: &TaskQuery, since: u64, limit: usize) -> TaskPage {
        let all = self.state.tasks.all.values().map(|task| &**task);
        let mut changed: Vec<&Task> = all.filter(|task| task.changed > since && query.wants(task)).collect();
        changed.sort_unstable_by_key(|task| (task.changed, task.number));
        let rest = changed.get(limit).map(|task| task.changed);
        // One entry may change many jobs. Return them together, even beyond the page size, or the next page would miss
        // some.
        let up_to = |last: u64| changed.partition_point(|task| task.changed <= last);
        let whole = rest.map_or(changed.len(), |rest| match up_to(rest - 1) {
            0 => up_to(rest),
            whole => whole,
        });
        changed.truncate(whole);
        let last = changed.last().filter(|_| rest.is_some()).map_or(self.index.tasks.changed, |task| task.changed);
        TaskPage { tasks: changed.into_iter().cloned().collect(), next: None, changed: last }
    }

    /// Returns the given IDs that match no job. The IDs may also name workflow runs, where finished runs count as
    /// absent.
    pub fn absent(&self, tasks: &[TaskStart]) -> Vec<TaskStart> {
        let edge = |start: &TaskStart, rest: u8| {
            let mut id = [rest; 16];
            id[..8].copy_from_slice(&start.to_be_bytes());
            RunId(id)
        };
        let is_absent = |start: &&TaskStart| {
            let ids = edge(start, 0)..=edge(start, u8::MAX);
            self.state.tasks.all.range(ids.clone()).next().is_none() && !self.is_flow_open(ids)
        };
        tasks.iter().filter(is_absent).copied().collect()
    }

    pub fn queues(&self) -> Vec<QueueCounts> {
        let names: BTreeSet<&ServiceName> =
            self.index.tasks.queues.keys().chain(self.state.tasks.queues.keys()).collect();
        let counts = |name: &ServiceName| {
            let index = self.index.tasks.queues.get(name);
            let count = |of: fn(&super::job_index::QueueIndex) -> usize| index.map_or(0, of) as u64;
            QueueCounts {
                name: name.clone(),
                settings: self.queue_settings(name),
                queued: count(|queue| queue.queued),
                running: count(|queue| queue.running),
                ended: count(|queue| queue.ended.len()),
            }
        };
        names.into_iter().map(counts).collect()
    }
}

impl TaskQuery {
    fn wants(&self, task: &Task) -> bool {
        let TaskQuery { id, states, queue, owner, metadata, before: _, limit: _, changed_after: _ } = self;
        let state: TaskState = task.state();
        id.as_ref().is_none_or(|digits| task.run.id.to_string().starts_with(digits))
            && (states.is_empty() || states.contains(&state))
            && queue.as_ref().is_none_or(|queue| *queue == task.new.queue)
            && owner.as_ref().is_none_or(|owner| *owner == task.new.owner)
            && metadata.iter().all(|(key, value)| task.new.metadata.get(key) == Some(value))
    }
}
