//! The fake keeper's prepared runs. They leave no stamp, so `stamps` shows that only a launch runs a program.

use std::collections::BTreeMap;

use narun_core::ids::InstanceId;
use narun_core::plan::LaunchPlan;
use narun_core::prepared::PREPARED_MAX;
use narun_core::time::Mono;
use narun_ledger::runner::{EXPECTED_AFTER, EXPECTED_BEFORE};

use super::Keeper;
use crate::invariants::verified;

#[derive(Default)]
pub(super) struct Prepared {
    parked: BTreeMap<InstanceId, (LaunchPlan, Mono)>,
    /// How many launches have used a prepared run.
    released: usize,
}

impl Prepared {
    pub(super) fn clear(&mut self) {
        self.parked.clear();
    }

    pub(super) fn launched(&mut self, plan: &LaunchPlan, now: Mono) {
        let parked = self.parked.remove(&plan.instance);
        self.released += usize::from(parked.is_some_and(|(parked, until)| now < until && plan.is_prepared_by(&parked)));
    }
}

impl Keeper {
    /// The plans of the runs that are prepared now.
    pub(crate) fn prepared(&self) -> Vec<LaunchPlan> {
        let (state, now) = (self.lock(), self.0.clock.read().mono);
        state.prepared.parked.values().filter(|(_, until)| now < *until).map(|(plan, _)| plan.clone()).collect()
    }

    /// How many launches have used a prepared run.
    pub(crate) fn released(&self) -> usize {
        self.lock().prepared.released
    }

    /// Records a violation if the preparation could disturb a run, use unverified bytes or exceed its limits.
    pub(super) fn prepare(&self, plan: LaunchPlan, until: Mono) {
        let (mut state, now) = (self.lock(), self.0.clock.read().mono);
        state.prepared.parked.retain(|instance, (_, until)| now < *until && *instance != plan.instance);
        let violation = if !plan.can_be_prepared() {
            Some("its launch steps have effects".to_owned())
        } else if state
            .runs
            .values()
            .any(|run| run.lives() && run.kept.plan.work_dir == plan.work_dir && run.kept.plan.is_ledger_run)
        {
            Some("another run uses its working directory".to_owned())
        } else if until.since(now) > EXPECTED_BEFORE + EXPECTED_AFTER {
            Some(format!("it would be kept for {:?}", until.since(now)))
        } else if state.prepared.parked.len() >= PREPARED_MAX {
            Some("there are too many".to_owned())
        } else {
            verified::check(&plan, &self.0.shelf).err()
        };
        if let Some(text) = violation {
            self.0
                .trace
                .violated("prepared runs are harmless", &format!("{} on {}: {text}", plan.instance, self.0.host));
        }
        state.prepared.parked.insert(plan.instance.clone(), (plan, until));
    }

    pub(super) fn discard(&self, instance: &InstanceId) {
        self.lock().prepared.parked.remove(instance);
    }
}
