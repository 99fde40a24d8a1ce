//! The runs that this node is about to claim, so that their processes can be prepared. Pure.
//!
//! An expected run permits nothing. Only a grant leads to a launch.

use std::collections::BTreeSet;
use std::time::Duration;

use narun_core::ids::RunId;
use narun_core::time::{Mono, Now, Wall};

use super::periods::Stretch;
use super::{CronPlan, Runner};
use crate::command::CronKey;
use crate::run::{Fence, Run, Trigger};
use crate::time::{LedgerTime, Slot};

/// How long before its slot a run is expected: enough for two CPUs to prepare a thousand sandboxes.
pub const EXPECTED_BEFORE: Duration = Duration::from_secs(5);

/// How long after its slot an unclaimed run is still expected: enough for an election.
pub const EXPECTED_AFTER: Duration = Duration::from_secs(3);

impl Runner {
    /// Whether this process claims the slots of the cron jobs whose leases it holds.
    pub fn is_claiming(&self) -> bool {
        self.is_present() && self.stopped_at.is_none() && !self.is_keeper_silent
    }

    /// The cron jobs whose [expected run](Self::expected_run) may have changed since the last call.
    pub fn take_examined(&mut self) -> BTreeSet<CronKey> {
        std::mem::take(&mut self.examined)
    }

    /// The run that this node will claim within moments, with zeros for its ID and fence.
    pub fn expected_run(&self, now: Wall, key: &CronKey, spec: &CronPlan) -> Option<Run> {
        let is_near = |due: &Wall| due.since(now) <= EXPECTED_BEFORE && now.since(*due) < EXPECTED_AFTER;
        let due = self.next_slot(now, key, spec).filter(is_near)?;
        let claim = spec.claim(RunId([0; 16]), Trigger::Slot(Slot::at(due)), due);
        Some(claim.granted(Fence(0), self.me, LedgerTime::default()))
    }

    /// Records that a cron job was examined. Returns when its expected run changes by time alone.
    pub(super) fn settle_upcoming(&mut self, now: Now, key: &CronKey, spec: Option<&CronPlan>) -> Option<Mono> {
        if key.is_workflow {
            return None;
        }
        self.examined.insert(key.clone());
        let due = self.next_slot(now.wall, key, spec?)?;
        let left = [due.since(now.wall).saturating_sub(EXPECTED_BEFORE), due.plus(EXPECTED_AFTER).since(now.wall)];
        left.into_iter().find(|left| !left.is_zero()).map(|left| now.mono + left)
    }

    /// The first undecided slot of a cron job that fires on this node.
    fn next_slot(&self, now: Wall, key: &CronKey, spec: &CronPlan) -> Option<Wall> {
        let cron_job = self.cron_jobs.get(key).filter(|cron_job| self.is_claiming() && cron_job.is_held)?;
        let Stretch { plan, until } = Stretch::after(cron_job.cursor, key, cron_job.timeline.as_ref(), spec, now);
        let plan = plan.filter(|plan| until.is_none() && !plan.policy.suspend)?;
        plan.schedule.next_after(cron_job.cursor.max(plan.suspended_until).wall())
    }
}
