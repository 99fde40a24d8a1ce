//! Applies a renewal's updates to this node's leases and cron jobs. Pure.

use std::collections::BTreeSet;

use narun_core::ids::RunId;
use narun_core::time::Mono;

use super::{JobRunner, JobView};
use crate::command::{JobKey, LeaseKey};
use crate::question::{JobUpdate, NodeUpdate};
use crate::run::Fence;

/// Minimum change of a clock offset, in milliseconds, before it is reported again. Renewal latency makes the offset
/// vary, and each change is sent to every member.
const CLOCK_STEP_MIN: u64 = 2_000;

fn steady(before: Option<i64>, now: Option<i64>) -> Option<i64> {
    match (before, now) {
        (Some(before), Some(now)) if before.abs_diff(now) < CLOCK_STEP_MIN => Some(before),
        _ => now,
    }
}

impl JobRunner {
    /// Handles the response to a renewal that was sent at `asked`.
    pub(super) fn take_update(&mut self, asked: Mono, update: NodeUpdate) {
        self.clock_ahead = steady(self.clock_ahead, update.clock_ahead_ms);
        if update.is_whole {
            let named: BTreeSet<&JobKey> = update.jobs.iter().map(|job| &job.job).collect();
            let gone: Vec<JobKey> = self.jobs.keys().filter(|key| !named.contains(key)).cloned().collect();
            for key in gone {
                self.drop_job(&key, update.upto);
            }
            self.singletons.clear();
        }
        for lease in update.gone {
            match lease {
                LeaseKey::Cron(key) => self.drop_job(&key, update.upto),
                LeaseKey::Singleton(_) => {
                    self.singletons.remove(&lease);
                }
            }
        }
        for lease in update.singletons {
            // The lease was granted at or before this index, and the next holder gets it later.
            self.singletons.entry(lease).or_insert(Fence(update.upto));
        }
        for job in update.jobs {
            self.take_job(job, update.upto);
        }
        self.tasks.take_update(asked, update.tasks, update.upto);
        self.settle_questions(asked, update.upto);
        (self.known, self.is_to_sweep) = (update.upto, true);
    }

    /// The renewal covers everything up to `upto`, including the cron jobs that it omits because they did not change.
    fn settle_questions(&mut self, asked: Mono, upto: u64) {
        let (answered, next) = (self.session.answered(), self.session.next_round());
        for key in std::mem::take(&mut self.unsettled) {
            let Some(job) = self.jobs.get_mut(&key) else { continue };
            if job.upto > upto {
                // Another response has already brought newer state of this cron job, which only the next renewal
                // covers.
                if job.questions.put_off(answered, next) {
                    self.session.hurry();
                }
            } else {
                for grant in job.grants.values_mut() {
                    grant.at = grant.at.max(asked);
                }
                if job.questions.renewed(answered) || !job.grants.is_empty() {
                    self.dirty.insert(key.clone());
                }
            }
            if !(job.questions.are_settled() && job.grants.is_empty()) {
                self.unsettled.insert(key);
            }
        }
    }

    fn take_job(&mut self, update: JobUpdate, upto: u64) {
        let key = update.job;
        self.dirty.insert(key.clone());
        let job = self.jobs.entry(key.clone()).or_default();
        // Another response has already brought newer state of this cron job.
        if upto < job.upto {
            return;
        }
        job.upto = upto;
        (job.is_held, job.cursor) = (update.is_held, update.cursor);
        (job.open, job.requests) = (update.open, update.asked);
        job.find_grants(self.me);
        if !job.grants.is_empty() {
            self.unsettled.insert(key.clone());
        }
        let JobView { open, questions, grants, retries, .. } = job;
        let is_open = |run: &RunId| open.iter().any(|open| open.id == *run);
        grants.retain(|run, _| is_open(run));
        retries.retain(|run, _| is_open(run));
        questions.keep_claims(is_open);
    }

    /// Drops a cron job for which this node has neither the lease nor a run. The cron job is kept while a request about
    /// it is open, because the response may grant a run that no other node would execute.
    fn drop_job(&mut self, key: &JobKey, upto: u64) {
        let Some(job) = self.jobs.get_mut(key).filter(|job| job.upto <= upto) else { return };
        self.dirty.insert(key.clone());
        if job.questions.are_settled_by(self.session.answered()) {
            self.jobs.remove(key);
        } else {
            (job.is_held, job.upto) = (false, upto);
            job.open.clear();
            job.requests.clear();
        }
    }

    /// Forgets a dropped cron job once no request about it is open.
    pub(super) fn forget_if_dropped(&mut self, key: &JobKey) {
        let is_over = |job: &JobView| !job.is_held && job.open.is_empty() && job.questions.are_settled();
        if self.jobs.get(key).is_some_and(is_over) {
            self.jobs.remove(key);
        }
    }
}
