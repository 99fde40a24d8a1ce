//! Retries of workflow runs: which runs can be retried, and which steps a retry reuses. Pure.

use std::collections::BTreeSet;

use narun_core::ids::WorkflowRunId;
use narun_core::refusal::Refusal;
use narun_core::time::Wall;
use narun_spec::workflow::graph::{Link, Outcome, steps_before};
use narun_spec::workflow::recipe::Archive;
use narun_spec::workflow::{Step, Work};

use super::{NewWorkflowRun, WorkflowRun, WorkflowRunStep};

/// Fails unless the run has finished without success.
pub fn check_retry(before: &WorkflowRun) -> Result<(), Refusal> {
    before.check_finished()?;
    if before.end.is_some_and(|end| end.outcome == Outcome::Succeeded) {
        let text = format!("run `{}` has succeeded: there is nothing to retry", before.new.id);
        let hint = format!("`narun workflow run {}` runs the workflow again", before.new.workflow);
        return Err(Refusal::conflict(text).hint(hint));
    }
    Ok(())
}

/// A run with the file and the inputs of `before`. It has no slot, because the ledger accepts each slot once.
pub fn retry_of(before: &NewWorkflowRun, id: WorkflowRunId, owner: String, at: Wall) -> NewWorkflowRun {
    let (like, original) = (Some(before.id), before.original.or(Some(before.id)));
    let (slot, claim, is_unattended) = (None, None, false);
    // The user who chose the inputs has caused the retry too.
    let causers = before.persons().cloned().collect();
    NewWorkflowRun {
        causers,
        id,
        request: id.0,
        at,
        owner,
        like,
        original,
        slot,
        claim,
        is_unattended,
        commit: before.commit.as_ref().map(|commit| Box::new(commit.for_retry())),
        ..before.clone()
    }
}

/// Which steps of the previous run can be reused: those that succeeded and depend on nothing that runs again. These run
/// again even if they succeeded:
/// - a plan that was not applied, because anything may have changed since, if only through the failed apply
/// - a step whose archive is no longer stored
/// - all steps of a workspace, which was deleted with its run
/// - an approval with a step behind it that runs again, because an approval holds for one run
///
/// `is_stored` reports whether a live node has an archive. The result has one entry for each of `steps`.
pub fn reusable_steps(steps: &[(Step, u32)], before: &WorkflowRun, is_stored: &dyn Fn(Archive) -> bool) -> Vec<bool> {
    let outcome = |number: usize| before.steps.get(number)?.end.as_ref().map(|end| end.outcome);
    let is_approval =
        |number: &u32| steps.get(*number as usize).is_some_and(|(it, _)| matches!(it.work, Work::Approval(_)));
    // A link without what `approval::guard` changes.
    let plain = |link: &Link| {
        let needs = link.needs.iter().copied().filter(|need| !is_approval(need)).collect();
        Link { needs, is_always: false, always_from: None, ..link.clone() }
    };
    let has_succeeded = |(number, (step, _)): (usize, &(Step, u32))| {
        // A workflow included with `uses` may have changed since.
        let is_same = |before: &WorkflowRunStep| before.name == step.name && plain(&before.link) == plain(&step.link);
        let is_it = before.steps.get(number).is_some_and(is_same);
        is_it && !step.link.is_always && outcome(number) == Some(Outcome::Succeeded)
    };
    // A step whose condition was false did nothing, and will do nothing again.
    let was_left_out =
        |number: usize| outcome(number) == Some(Outcome::Skipped) && !steps[number].0.link.condition.is_empty();
    let has_archive = |number: usize| {
        let report = before.steps.get(number).and_then(|step| Some(&step.end.as_ref()?.report));
        report.is_some_and(|report| report.archive.map_or(!report.has_archive, is_stored))
    };
    let mut kept: Vec<bool> = steps.iter().enumerate().map(has_succeeded).collect();
    loop {
        let last = kept.clone();
        let again = |kept: &[bool], number: usize| !kept[number] && !was_left_out(number);
        let mut used: BTreeSet<&str> = BTreeSet::new();
        for (_, (step, _)) in steps.iter().enumerate().filter(|(number, _)| again(&last, *number)) {
            used.insert(&step.link.workspace);
            if let Some(plan) = step.applies {
                kept[plan as usize] = false;
            }
            step.takes.iter().map(|from| *from as usize).for_each(|from| kept[from] &= has_archive(from));
        }
        for (number, (step, _)) in steps.iter().enumerate() {
            let link = &step.link;
            let is_whole = link.needs.iter().all(|need| !again(&kept, *need as usize));
            kept[number] &= is_whole && (link.workspace.is_empty() || !used.contains(link.workspace.as_str()));
        }
        if kept == last {
            break;
        }
    }
    let links: Vec<&Link> = steps.iter().map(|(step, _)| &step.link).collect();
    let again: Vec<usize> = (0..steps.len()).filter(|number| !kept[*number] && !was_left_out(*number)).collect();
    for approval in again.into_iter().flat_map(|number| steps_before(&links, number as u32)).filter(is_approval) {
        kept[approval as usize] = false;
    }
    kept
}
