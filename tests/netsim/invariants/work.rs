//! No job, step or slot of a workflow runs twice, and no stale plan is applied. The evidence is the stamps.

use std::collections::{BTreeMap, BTreeSet};

use narun_ledger::time::Slot;

use crate::stamps::Stamp;
use crate::steps::Step;

/// The workflow runs that the ledger has ever shown for each slot. A restore erases the ledger's own record.
pub(crate) type SlotRuns = BTreeMap<Slot, BTreeSet<String>>;

fn steps(stamps: &[Stamp]) -> impl Iterator<Item = (&Stamp, &Step)> {
    stamps.iter().filter_map(|stamp| Some((stamp, stamp.step.as_ref()?)))
}

/// No step of a run has two attempts. The simulated workflows allow no retries.
pub(crate) fn steps_run_once(stamps: &[Stamp]) -> Result<(), String> {
    let mut seen = BTreeSet::new();
    match steps(stamps).find(|(_, step)| !seen.insert((&step.run, &step.name))) {
        Some((stamp, _)) => Err(format!("a step has run twice: {stamp:?}")),
        None => Ok(()),
    }
}

/// At most one of the workflow runs of a slot has run a step.
pub(crate) fn slots_run_once(stamps: &[Stamp], slots: &SlotRuns) -> Result<(), String> {
    let ran: BTreeSet<&String> = steps(stamps).map(|(_, step)| &step.run).collect();
    match slots.iter().find(|(_, runs)| runs.iter().filter(|run| ran.contains(run)).count() > 1) {
        Some((slot, runs)) => Err(format!("the slot {slot} of a workflow has run twice: {runs:?}")),
        None => Ok(()),
    }
}

/// From the start of a plan to the start of its apply, no other run of the workflow is applying a plan.
pub(crate) fn plans_are_fresh(stamps: &[Stamp]) -> Result<(), String> {
    let applies: Vec<_> = steps(stamps).filter(|(_, step)| step.applies_plan).collect();
    for (apply, step) in &applies {
        let plan = steps(stamps).find(|(_, other)| other.makes_plan && other.run == step.run);
        let (plan, _) = plan.ok_or_else(|| format!("an apply has no plan: {apply:?}"))?;
        let is_in_between = |(other, its): &&(&Stamp, &Step)| {
            its.workflow == step.workflow
                && its.run != step.run
                && other.began <= apply.began
                && other.ended.is_none_or(|ended| ended > plan.began)
        };
        if let Some((other, _)) = applies.iter().find(is_in_between) {
            return Err(format!("a stale plan was applied: {plan:?} and {apply:?}, beside {other:?}"));
        }
    }
    Ok(())
}
