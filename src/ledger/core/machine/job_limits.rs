//! The limits on jobs. Finished jobs are removed early if new ones need their space. Pure.

use std::collections::BTreeSet;

use narun_core::ids::{BlobHash, RunId, ServiceName};

use super::{Entry, Machine};
use crate::command::CommandError;
use crate::job::NewJob;
use crate::survey::{Limit, Usage};

/// Maximum number of jobs, including finished ones. Each takes about a kilobyte on a voter.
const JOBS_MAX: usize = 250_000;

/// Maximum total size of all job bodies, in bytes.
const BODIES_LEN_MAX: usize = 256 << 20;

/// Maximum number of blobs across all jobs. The full list is sent to every node.
const ALL_BLOBS_MAX: usize = 4_096;

/// Maximum number of queues. Assigning a job examines each of them.
const QUEUES_MAX: usize = 1_000;

impl Machine {
    /// Removes the oldest finished jobs until `jobs` fit. Removes nothing if unfinished jobs leave no space.
    pub(super) fn make_space_for_jobs(&mut self, entry: Entry, jobs: &[NewJob]) -> Result<(), CommandError> {
        if !self.state.is_upgraded {
            return self.fits_unchanged(jobs).then_some(()).ok_or(CommandError::Full);
        }
        let index = &self.index.jobs;
        let new: Vec<&NewJob> = jobs.iter().filter(|new| !index.requests.contains_key(&new.request)).collect();
        let len: usize = new.iter().map(|new| new.body.0.len()).sum();
        let blobs: BTreeSet<BlobHash> = new.iter().flat_map(|new| &new.blobs).map(|blob| blob.hash).collect();
        let open = &index.unfinished;
        if open.count + new.len() > JOBS_MAX
            || open.bodies_len + len > BODIES_LEN_MAX
            || open.blobs.len() + blobs.iter().filter(|hash| !open.blobs.contains_key(hash)).count() > ALL_BLOBS_MAX
        {
            return Err(CommandError::Full);
        }
        new.iter().try_for_each(|new| self.make_space_for_queue(entry, &new.queue))?;
        // A job that is submitted again must be found, or it would run a second time.
        let requests: BTreeSet<[u8; 16]> = jobs.iter().map(|new| new.request).collect();
        loop {
            let index = &self.index.jobs;
            let new_blobs = blobs.iter().filter(|hash| !index.blobs.contains_key(hash)).count();
            let candidates = if index.blobs.len() + new_blobs > ALL_BLOBS_MAX {
                &index.finished_with_blobs
            } else if self.state.jobs.all.len() + new.len() > JOBS_MAX || index.bodies_len + len > BODIES_LEN_MAX {
                &index.finished
            } else {
                return Ok(());
            };
            let is_free = |id: &RunId| self.job(id).is_some_and(|job| !requests.contains(&job.new.request));
            let oldest = candidates.iter().map(|(_, id)| *id).find(is_free).ok_or(CommandError::Full)?;
            self.remove_job(entry.index, &oldest);
        }
    }

    /// The rule of 0.12.1, under which finished jobs count.
    fn fits_unchanged(&self, jobs: &[NewJob]) -> bool {
        let index = &self.index.jobs;
        let is_new = |new: &&NewJob| !index.requests.contains_key(&new.request);
        let added: usize = jobs.iter().filter(is_new).map(|new| new.body.0.len()).sum();
        let blobs = jobs.iter().flat_map(|new| &new.blobs).filter(|blob| !index.blobs.contains_key(&blob.hash));
        self.state.jobs.all.len() + jobs.len() <= JOBS_MAX
            && index.bodies_len + added <= BODIES_LEN_MAX
            && index.blobs.len() + blobs.count() <= ALL_BLOBS_MAX
            && jobs.iter().all(|new| self.has_space_for(&new.queue))
    }

    fn has_space_for(&self, queue: &ServiceName) -> bool {
        let queues = &self.index.jobs.queues;
        queues.contains_key(queue) || self.state.jobs.queues.contains_key(queue) || queues.len() < QUEUES_MAX
    }

    /// If there are too many queues, removes the jobs of the queue that has been idle longest.
    pub(super) fn make_space_for_queue(&mut self, entry: Entry, queue: &ServiceName) -> Result<(), CommandError> {
        while !self.has_space_for(queue) {
            let idle = self.index.jobs.queues.iter().filter(|(_, queue)| self.state.is_upgraded && queue.is_idle());
            let (name, oldest) = idle.min_by_key(|(_, queue)| queue.ended.last()).ok_or(CommandError::Full)?;
            let (name, ended) = (name.clone(), oldest.ended.clone());
            ended.iter().for_each(|(_, id)| self.remove_job(entry.index, id));
            self.index.jobs.queues.remove(&name);
        }
        Ok(())
    }

    /// How much of each limit the unfinished jobs use.
    pub(super) fn job_usage(&self) -> [Usage; 4] {
        let (open, queues) = (&self.index.jobs.unfinished, self.index.jobs.queues.values());
        [
            (Limit::Jobs, open.count, JOBS_MAX),
            (Limit::JobBytes, open.bodies_len, BODIES_LEN_MAX),
            (Limit::JobBlobs, open.blobs.len(), ALL_BLOBS_MAX),
            (Limit::Queues, queues.filter(|queue| !queue.is_idle()).count(), QUEUES_MAX),
        ]
        .map(|(limit, used, max)| Usage { limit, used: used as u64, max: max as u64 })
    }
}
