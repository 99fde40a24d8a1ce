//! The attempts that continue on this node although the ledger has closed their runs. Pure.
//!
//! A stray attempt is stopped if the ledger has refused to adopt it. A ledger with older rules adopts nothing, so the
//! attempt then runs to its end or its timeout. In both cases it counts for `concurrencyPolicy` on this node.
//! The node lists it in its facts, for `narun status`.

use std::collections::BTreeSet;

use narun_core::ids::{RunId, ServiceName};
use narun_core::time::Now;

use super::runs::Attempt;
use super::{Act, Runner, Specs, attempt_of, earlier};
use crate::command::CronKey;
use crate::rules::Rules;
use crate::run::RunStatus;

impl Runner {
    /// Updates the set of stray attempts, and stops those that must end.
    pub(super) fn settle_strays(&mut self, now: Now, specs: &impl Specs, acts: &mut Vec<Act>) {
        self.strays_due = None;
        // Until the first renewal of a session, it is unknown which runs the ledger has closed.
        if self.known == 0 || (self.attempts.is_empty() && self.strays.is_empty()) {
            return;
        }
        let open = self.cron_jobs.values().flat_map(|cron_job| &cron_job.open);
        let current: BTreeSet<RunId> =
            open.filter(|run| run.node == Some(self.me)).map(|run| attempt_of(run.id, run.fence)).collect();
        let is_refused = self.rules >= Some(Rules::V0_14);
        let mut strays = BTreeSet::new();
        for (id, attempt) in self.attempts.iter_mut().filter(|(id, it)| it.has_program() && !current.contains(id)) {
            attempt.learn_timeout(specs.cron_job(&attempt.cron_job));
            let due = attempt.supervise(now, *id, is_refused.then_some(RunStatus::Aborted), acts);
            self.strays_due = earlier(self.strays_due, due);
            strays.insert((attempt.cron_job.name.clone(), *id));
        }
        let before = std::mem::replace(&mut self.strays, strays);
        for (name, _) in before.symmetric_difference(&self.strays).cloned().collect::<Vec<_>>() {
            self.spec_changed(&name);
        }
    }

    /// The attempts of a cron job's spec that have programs on this node and are not among its open runs: stray ones,
    /// and those of the spec's former scope.
    pub(super) fn beside(&self, key: &CronKey) -> impl Iterator<Item = (RunId, &Attempt)> {
        let strays = self.strays.range((key.name.clone(), RunId([0; 16]))..=(key.name.clone(), RunId([u8::MAX; 16])));
        let other = CronKey { node: key.node.xor(Some(self.me)), ..key.clone() };
        let of_other = self.cron_jobs.get(&other).into_iter().flat_map(|cron_job| &cron_job.open);
        let ids = strays.map(|(_, id)| *id).chain(of_other.map(|run| attempt_of(run.id, run.fence)));
        let attempts = ids.filter_map(|id| Some((id, self.attempts.get(&id)?)));
        attempts.filter(|(_, attempt)| attempt.has_program() && !key.is_workflow)
    }

    /// The runs that have programs here although the ledger has closed them or their specs were deleted.
    pub fn leftovers<'a>(&'a self, specs: &'a impl Specs) -> impl Iterator<Item = (&'a ServiceName, RunId)> {
        let is_stray = |id: &RunId, attempt: &Attempt| self.strays.contains(&(attempt.cron_job.name.clone(), *id));
        let attempts = self.attempts.iter().filter(move |(id, attempt)| {
            let is_left =
                specs.cron_job(&attempt.cron_job).is_none() || (!self.strays.is_empty() && is_stray(id, attempt));
            attempt.has_program() && is_left
        });
        attempts.map(|(_, attempt)| (&attempt.cron_job.name, attempt.run))
    }
}
