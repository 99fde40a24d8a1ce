//! Applies a renewal's updates to this node's leases and cron jobs. Pure.

use std::collections::BTreeSet;

use narun_core::ids::RunId;
use narun_core::time::Mono;

use super::{CronView, Release, Runner};
use crate::command::{CronKey, LeaseKey};
use crate::question::{CronUpdate, NodeUpdate};
use crate::run::Fence;

impl Runner {
    /// Handles the response to a renewal that was sent at `asked`.
    pub(super) fn take_update(&mut self, asked: Mono, update: NodeUpdate) {
        self.rules = Some(update.rules());
        if update.is_whole {
            let named: BTreeSet<&CronKey> = update.cron_jobs.iter().map(|cron_job| &cron_job.cron_job).collect();
            let gone: Vec<CronKey> = self.cron_jobs.keys().filter(|key| !named.contains(key)).cloned().collect();
            for key in gone {
                self.drop_cron_job(&key, update.upto);
            }
            self.singletons.clear();
        }
        for lease in update.gone {
            match lease {
                LeaseKey::Cron(key) => self.drop_cron_job(&key, update.upto),
                LeaseKey::Singleton(_) => {
                    self.singletons.remove(&lease);
                }
            }
        }
        for lease in update.singletons {
            // The lease was granted at or before this index, and the next holder gets it later.
            self.singletons.entry(lease).or_insert(Fence(update.upto));
        }
        self.releases.retain(|lease, release| {
            let Some(fence) = self.singletons.get_mut(lease) else { return false };
            match *release {
                // The lease has been granted again, possibly after another node has held it.
                Release::Applied(index) if index <= update.upto => {
                    *fence = Fence(update.upto);
                    return false;
                }
                Release::Unclear => *release = Release::Due,
                Release::Sent | Release::Due | Release::Applied(_) => {}
            }
            true
        });
        for cron_job in update.cron_jobs {
            self.take_cron_job(cron_job, update.upto);
        }
        self.jobs.take_update(asked, update.jobs, update.upto);
        self.settle_questions(asked, update.upto);
        (self.known, self.is_to_sweep) = (update.upto, true);
    }

    /// The renewal covers everything up to `upto`, including the cron jobs that it omits because they did not change.
    fn settle_questions(&mut self, asked: Mono, upto: u64) {
        let (answered, next) = (self.session.answered(), self.session.next_round());
        for key in std::mem::take(&mut self.unsettled) {
            let Some(cron_job) = self.cron_jobs.get_mut(&key) else { continue };
            if cron_job.upto > upto {
                // Another response has already brought newer state of this cron job, which only the next renewal
                // covers.
                if cron_job.questions.put_off(answered, next) {
                    self.session.hurry();
                }
            } else {
                for grant in cron_job.grants.values_mut() {
                    grant.at = grant.at.max(asked);
                }
                if cron_job.questions.renewed(answered) || !cron_job.grants.is_empty() {
                    self.dirty.insert(key.clone());
                }
            }
            if !(cron_job.questions.are_settled() && cron_job.grants.is_empty()) {
                self.unsettled.insert(key);
            }
        }
    }

    fn take_cron_job(&mut self, update: CronUpdate, upto: u64) {
        let key = update.cron_job;
        self.dirty.insert(key.clone());
        let cron_job = self.cron_jobs.entry(key.clone()).or_default();
        // Another response has already brought newer state of this cron job.
        if upto < cron_job.upto {
            return;
        }
        cron_job.upto = upto;
        (cron_job.is_held, cron_job.cursor) = (update.is_held, update.cursor);
        (cron_job.open, cron_job.requests, cron_job.timeline) = (update.open, update.asked, update.timeline);
        cron_job.under_way.note_exit(update.last_exit);
        cron_job.find_grants(self.me);
        if !cron_job.grants.is_empty() {
            self.unsettled.insert(key.clone());
        }
        let CronView { open, questions, grants, retries, .. } = cron_job;
        let is_open = |run: &RunId| open.iter().any(|open| open.id == *run);
        grants.retain(|run, _| is_open(run));
        retries.retain(|run, _| is_open(run));
        questions.keep_claims(is_open);
    }

    /// Drops a cron job for which this node has neither the lease nor a run. The cron job is kept while a request about
    /// it is open, because the response may grant a run that no other node would execute.
    fn drop_cron_job(&mut self, key: &CronKey, upto: u64) {
        let Some(cron_job) = self.cron_jobs.get_mut(key).filter(|cron_job| cron_job.upto <= upto) else { return };
        self.dirty.insert(key.clone());
        if cron_job.questions.are_settled_by(self.session.answered()) {
            self.cron_jobs.remove(key);
        } else {
            (cron_job.is_held, cron_job.upto) = (false, upto);
            cron_job.open.clear();
            cron_job.requests.clear();
        }
    }

    /// Forgets a dropped cron job once no request about it is open.
    pub(super) fn forget_if_dropped(&mut self, key: &CronKey) {
        let is_over =
            |cron_job: &CronView| !cron_job.is_held && cron_job.open.is_empty() && cron_job.questions.are_settled();
        if self.cron_jobs.get(key).is_some_and(is_over) {
            self.cron_jobs.remove(key);
        }
    }
}
