//! Queries about jobs, from the nodes that run them, the leader that assigns them, and users. Pure.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Unbounded};

use narun_core::ids::{BlobHash, NodeKey, RunId, ServiceName, WorkflowRunId};

use super::Machine;
use super::job_index::Place;
use super::workflow_answers::Told;
use crate::job::{
    ClassSample, Job, JobBody, JobClass, JobPage, JobQuery, JobState, NewJob, Offer, PAGE_MAX, QueueCounts, Watched,
};
use crate::question::{JobStart, JobUpdate};
use crate::time::LedgerTime;
use crate::workflow_run::patch;

/// Maximum classes that a node is asked to evaluate at once.
const SAMPLES_MAX: usize = 16;

/// Maximum jobs scanned for one page. The next page continues the scan.
const LOOKED_AT_MAX: usize = 50_000;

/// Maximum bytes of contexts and plans for a node's new steps in one response, not counting the rest of the response.
const CONTEXTS_LEN_MAX: usize = 5 << 20;

/// Queued jobs that can run on the same nodes.
pub struct Line<'a> {
    pub queue: &'a ServiceName,
    pub class: JobClass,
    /// In the order in which the jobs should run.
    pub places: &'a BTreeSet<Place>,
}

impl Machine {
    /// The queued jobs of all queues that are not paused.
    pub fn lines(&self) -> impl Iterator<Item = Line<'_>> {
        let queues = self.index.jobs.queues.iter();
        let open = queues.filter(|(name, _)| !self.queue_settings(name).is_paused);
        open.flat_map(|(queue, index)| {
            index.waiting.iter().map(move |(class, places)| Line { queue, class: *class, places })
        })
    }

    /// Whether a job is waiting for a node.
    pub fn does_job_wait(&self, id: &RunId) -> bool {
        self.job(id).is_some_and(Job::waits)
    }

    /// The node that a job is pinned to, if any.
    pub fn node_of_job(&self, id: &RunId) -> Option<NodeKey> {
        self.job(id)?.pin.map(|pin| pin.node)
    }

    /// Whether a job has a timeout due at `time`, which the next command would process.
    pub(super) fn is_job_due(&self, time: LedgerTime) -> bool {
        let index = &self.index.jobs;
        index.orphans.first().is_some_and(|(since, _)| *since + self.grace() <= time)
            || index.delayed.first().is_some_and(|(until, _)| *until <= time)
    }

    /// What changed for a node's jobs after log index `since`. See [`Machine::update_for`].
    pub fn jobs_for(&self, node: &NodeKey, since: u64, offer: &Offer) -> JobUpdate {
        let index = &self.index.jobs;
        if since > self.state.applied {
            return JobUpdate::default();
        }
        let unjudged = self.unjudged(offer);
        let JobUpdate { blobs, blob_changes, .. } = self.blobs_since(since, offer);
        let watch = index.watches.get(node);
        let known = watch.filter(|watch| since > 0 && watch.reaches(since));
        let mut len = 0;
        let mut told = |job: &Job| {
            let Some(Told { context, plan, archives, workspace }) = self.told_to(job) else { return self.whole(job) };
            len += context.len() + plan.as_ref().map_or(0, |(_, sealed)| sealed.len());
            let fits = len <= CONTEXTS_LEN_MAX;
            let (context, plan) = (Some(context).filter(|_| fits), plan.filter(|_| fits));
            Job { context, plan, archives, workspace, ..self.whole(job) }
        };
        let mut jobs =
            |ids: &mut dyn Iterator<Item = &RunId>| ids.filter_map(|id| self.job(id)).map(&mut told).collect();
        match known {
            Some(watch) => JobUpdate {
                is_whole: false,
                changed: jobs(&mut watch.changed(since)),
                gone: watch.gone(since).copied().collect(),
                unjudged,
                blobs,
                blob_changes,
            },
            None => {
                let all = index.on.get(node);
                let changed = jobs(&mut all.into_iter().flatten());
                JobUpdate { is_whole: true, changed, gone: Vec::new(), unjudged, blobs, blob_changes }
            }
        }
    }

    /// How the blobs that jobs and steps need have changed after log index `since`: all of them, or only the changes.
    fn blobs_since(&self, since: u64, offer: &Offer) -> JobUpdate {
        let (jobs, runs) = (&self.index.jobs, &self.index.workflow_runs);
        let blob = |hash: &BlobHash| jobs.blobs.get(hash).map(|(blob, _)| *blob).or_else(|| runs.archive(hash));
        let watches = [&jobs.blob_changes, &runs.archive_changes];
        let mut changed = watches.iter().flat_map(|watch| watch.changed(since).chain(watch.gone(since))).peekable();
        let is_known = since > 0 && watches.iter().all(|watch| watch.reaches(since));
        if is_known && (offer.takes_blob_changes || changed.peek().is_none()) {
            return JobUpdate {
                blob_changes: changed.map(|hash| (*hash, blob(hash))).collect(),
                ..JobUpdate::default()
            };
        }
        JobUpdate {
            blobs: Some(jobs.blobs.keys().chain(runs.archives.keys()).filter_map(blob).collect()),
            ..JobUpdate::default()
        }
    }

    /// Copies a job for a response.
    fn whole(&self, job: &Job) -> Job {
        let mut whole = job.clone();
        if whole.new.base.take().is_some() {
            whole.new.body = self.body_of(&job.new);
        }
        whole
    }

    /// The body of a job, with any patch applied. Empty if that fails, and then the job fails to start.
    pub(super) fn body_of(&self, job: &NewJob) -> JobBody {
        let Some(base) = job.base else { return job.body.clone() };
        let run = job.step.and_then(|of| self.workflow_run(&of.workflow_run));
        let shared = run.and_then(|run| run.steps.get(base as usize)?.shared.as_ref());
        shared.and_then(|shared| patch::apply(shared, &job.body)).unwrap_or_default()
    }

    /// The classes of queued jobs that a node has not evaluated.
    fn unjudged(&self, offer: &Offer) -> Vec<ClassSample> {
        let is_judged = |class: &JobClass| offer.able.contains(class) || offer.unable.contains(class);
        let lines = self.lines().filter(|line| !is_judged(&line.class));
        let mut named = BTreeSet::new();
        let new = lines.filter(|line| named.insert(line.class));
        let sample = |line: Line<'_>| {
            let (.., first) = line.places.first()?;
            let job = self.job(first)?;
            Some(ClassSample { class: line.class, body: self.body_of(&job.new), is_pinned: job.pin.is_some() })
        };
        new.filter_map(sample).take(SAMPLES_MAX).collect()
    }

    /// The log index of the last change.
    pub fn last_change(&self, asker: &NodeKey, watched: &Watched) -> u64 {
        let index = &self.index.jobs;
        match watched {
            // A new class to evaluate also counts as a change.
            Watched::Own => index.told.get(asker).copied().unwrap_or_default().max(index.classes_changed),
            Watched::All => index.changed,
            // Removal counts as a change.
            Watched::One(id) => self.job(id).map_or(self.state.applied, |job| job.changed),
            Watched::WorkflowRun(id) => self.last_change_of_workflow_run(id.as_ref()),
        }
    }

    /// Lists jobs, newest first.
    pub fn jobs(&self, query: &JobQuery) -> JobPage {
        let index = &self.index.jobs;
        let limit = usize::try_from(query.limit.clamp(1, PAGE_MAX)).unwrap_or(usize::MAX);
        if let Some(since) = query.changed_after {
            return self.changed_jobs(query, since, limit);
        }
        if let Some(digits) = &query.id {
            let found = self.jobs_named(digits).filter(|job| query.wants(job));
            let jobs = found.take(limit).map(|job| self.whole(job)).collect();
            return JobPage { jobs, next: None, changed: index.changed };
        }
        let end = query.before.unwrap_or(u64::MAX);
        let numbers = index.numbers.range((Unbounded, Excluded(end))).rev();
        let mut page = JobPage { changed: index.changed, ..JobPage::default() };
        for (looked_at, (number, id)) in numbers.enumerate() {
            if page.jobs.len() == limit || looked_at == LOOKED_AT_MAX {
                page.next = Some(number + 1);
                break;
            }
            page.jobs.extend(self.job(id).filter(|job| query.wants(job)).map(|job| self.whole(job)));
        }
        page
    }

    /// The jobs whose IDs start with `digits`.
    fn jobs_named(&self, digits: &str) -> impl Iterator<Item = &Job> {
        let edge = |rest: char| {
            let digits = digits.chars().chain(std::iter::repeat(rest)).take(2 * size_of::<RunId>());
            digits.collect::<String>().parse::<RunId>().ok()
        };
        let edges = edge('0').zip(edge('f')).filter(|(first, last)| first <= last);
        edges.into_iter().flat_map(|(first, last)| self.state.jobs.all.range(first..=last)).map(|(_, job)| &**job)
    }

    fn changed_jobs(&self, query: &JobQuery, since: u64, limit: usize) -> JobPage {
        let all = self.state.jobs.all.values().map(|job| &**job);
        let mut changed: Vec<&Job> = all.filter(|job| job.changed > since && query.wants(job)).collect();
        changed.sort_unstable_by_key(|job| (job.changed, job.number));
        let rest = changed.get(limit).map(|job| job.changed);
        // One entry may change many jobs. Return them together, even beyond the page size, or the next page would miss
        // some.
        let up_to = |last: u64| changed.partition_point(|job| job.changed <= last);
        let whole = rest.map_or(changed.len(), |rest| match up_to(rest - 1) {
            0 => up_to(rest),
            whole => whole,
        });
        changed.truncate(whole);
        let last = changed.last().filter(|_| rest.is_some()).map_or(self.index.jobs.changed, |job| job.changed);
        JobPage { jobs: changed.into_iter().map(|job| self.whole(job)).collect(), next: None, changed: last }
    }

    /// Returns the given IDs that match no job. The IDs may also name workflow runs, where finished runs count as
    /// absent.
    pub fn absent(&self, jobs: &[JobStart]) -> Vec<JobStart> {
        let edge = |start: &JobStart, rest: u8| {
            let mut id = [rest; 16];
            id[..8].copy_from_slice(&start.to_be_bytes());
            id
        };
        let is_absent = |start: &&JobStart| {
            let (first, last) = (edge(start, 0), edge(start, u8::MAX));
            self.state.jobs.all.range(RunId(first)..=RunId(last)).next().is_none()
                && !self.is_workflow_run_open(WorkflowRunId(first)..=WorkflowRunId(last))
        };
        jobs.iter().filter(is_absent).copied().collect()
    }

    pub fn queues(&self) -> Vec<QueueCounts> {
        let names: BTreeSet<&ServiceName> =
            self.index.jobs.queues.keys().chain(self.state.jobs.queues.keys()).collect();
        let counts = |name: &ServiceName| {
            let index = self.index.jobs.queues.get(name);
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

impl JobQuery {
    fn wants(&self, job: &Job) -> bool {
        let JobQuery { id, states, queue, owner, metadata, before: _, limit: _, changed_after: _ } = self;
        let state: JobState = job.state();
        id.as_ref().is_none_or(|digits| job.run.id.to_string().starts_with(digits))
            && (states.is_empty() || states.contains(&state))
            && queue.as_ref().is_none_or(|queue| *queue == job.new.queue)
            && owner.as_ref().is_none_or(|owner| *owner == job.new.owner)
            && metadata.iter().all(|(key, value)| job.new.metadata.get(key) == Some(value))
    }
}
