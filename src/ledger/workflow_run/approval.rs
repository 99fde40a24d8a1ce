//! Checks a decision on an approval step: who may decide, on which step, and about which plans. Pure.

use narun_core::refusal::{Refusal, RefusalCode};
use narun_spec::workflow::graph::Outcome;
use narun_spec::workflow::recipe::Plan;

use super::{ApprovalDecision, WorkflowRun, WorkflowRunStep};

/// A user's request to approve or reject a step.
#[derive(Clone, Copy, Debug)]
pub struct ApprovalRequest<'a> {
    pub is_approved: bool,
    /// The user behind the request.
    pub person: &'a str,
    /// Whether the user may approve their own runs.
    pub is_admin: bool,
    /// The name of the step. Required if several steps are waiting for approval.
    pub step: Option<&'a str>,
    /// Comma-separated prefixes of the hashes of the plans that the user has reviewed.
    pub plans: Option<&'a str>,
}

/// Checks a request, and returns the index of the step that it decides.
pub fn check(run: &WorkflowRun, request: ApprovalRequest<'_>) -> Result<u32, Refusal> {
    if request.is_approved && !request.is_admin && run.new.person == request.person {
        let text = "you cannot approve a run that you started";
        return Err(Refusal::new(RefusalCode::NotAllowed, text).hint("another user must approve it"));
    }
    let step = waiting_step(run, request.step)?;
    check_plans(run, step, request.plans.unwrap_or_default())?;
    Ok(step)
}

/// Checks that the ledger has recorded this very decision. Of two decisions at once, only the first is recorded.
pub fn check_recorded(run: &WorkflowRun, decision: &ApprovalDecision) -> Result<(), Refusal> {
    let id = run.new.id;
    let Some(end) = run.steps.get(decision.step as usize).and_then(|step| step.end.as_ref()) else {
        return Err(conflict(format!("run `{id}` is not waiting for approval")));
    };
    let is_approved = end.outcome == Outcome::Succeeded;
    match &end.by {
        Some(by) if (by, end.at, is_approved) == (&decision.by, decision.at, decision.is_approved) => Ok(()),
        Some(by) if is_approved => Err(conflict(format!("run `{id}` was already approved by {by}"))),
        Some(by) => Err(conflict(format!("run `{id}` was already rejected by {by}"))),
        None => Err(conflict(format!("run `{id}` was cancelled or lost before the decision arrived"))),
    }
}

/// The index of the only waiting step, or of the only waiting step with this name.
fn waiting_step(run: &WorkflowRun, name: Option<&str>) -> Result<u32, Refusal> {
    let waiting: Vec<(usize, &WorkflowRunStep)> =
        run.steps.iter().enumerate().filter(|(_, step)| step.awaits_approval()).collect();
    let named = waiting.iter().filter(|(_, step)| name.is_none_or(|name| name == step.name));
    match named.collect::<Vec<_>>()[..] {
        [(number, _)] => Ok(*number as u32),
        [] if waiting.is_empty() => Err(conflict(format!("run `{}` is not waiting for approval", run.new.id))),
        _ => {
            let names: Vec<&str> = waiting.iter().map(|(_, step)| step.name.as_str()).collect();
            let text = format!("run `{}` is waiting for approval at these steps: `{}`", run.new.id, names.join("`, `"));
            Err(conflict(text).hint("name one of them"))
        }
    }
}

/// If the user names any plans, they must be exactly the plans that the approval covers.
fn check_plans(run: &WorkflowRun, step: u32, prefixes: &str) -> Result<(), Refusal> {
    let wanted = prefixes.split(',').map(|text| text.trim().to_ascii_lowercase());
    let wanted: Vec<String> = wanted.filter(|wanted| !wanted.is_empty()).collect();
    if wanted.is_empty() {
        return Ok(());
    }
    let plans = run.plans_asked_about(step);
    let is_known = |wanted: &String| plans.iter().any(|(_, plan)| plan.hash.starts_with(wanted));
    let is_named = |plan: &Plan| wanted.iter().any(|wanted| plan.hash.starts_with(wanted));
    let text = if let Some(wrong) = wanted.iter().find(|wanted| !is_known(wanted)) {
        format!("the approval does not cover a plan `{wrong}`")
    } else if let Some((step, plan)) = plans.iter().find(|(_, plan)| !is_named(plan)) {
        format!("the approval also covers plan `{}` of `{step}`", plan.hash)
    } else {
        return Ok(());
    };
    Err(conflict(text).hint(format!("`narun workflow info {}` shows its plans", run.new.id)))
}

fn conflict(text: String) -> Refusal {
    Refusal::new(RefusalCode::Conflict, text)
}
