//! The rules of approvals: who may decide, on which step and about which plans, and what waits for a decision. Pure.
//!
//! A step is behind an approval if it depends on it, directly or not. Such a step runs only if the approval was given
//! in its own run, or was left out by its own condition. The only exception is a step with `always` whose condition
//! tests the approval's state.

use std::collections::BTreeSet;

use narun_core::refusal::Refusal;
use narun_spec::workflow::flat::{Scope, name_in};
use narun_spec::workflow::graph::{Link, Outcome, steps_before};
use narun_spec::workflow::recipe::Plan;

use super::{ApprovalDecision, WorkflowRun, WorkflowRunStep};

/// A user's request to approve or reject a step.
#[derive(Clone, Copy, Debug)]
pub struct ApprovalRequest<'a> {
    pub is_approved: bool,
    /// The user behind the request.
    pub person: &'a str,
    /// Whether the user is an administrator, who may approve their own runs unless the step forbids it.
    pub is_admin: bool,
    /// The users who made the changes in [`NewWorkflowRun::origins`](super::NewWorkflowRun::origins).
    pub changers: &'a BTreeSet<String>,
    /// The name of the step. Required if several steps are waiting for approval.
    pub step: Option<&'a str>,
    /// Comma-separated prefixes of the hashes of the plans that the user has reviewed.
    pub plans: Option<&'a str>,
}

/// Checks a request, and returns the index of the step that it decides.
pub fn check(run: &WorkflowRun, request: ApprovalRequest<'_>) -> Result<u32, Refusal> {
    let step = waiting_step(run, request.step)?;
    check_person(run, &run.steps[step as usize], request)?;
    check_plans(run, step, request.plans.unwrap_or_default())?;
    Ok(step)
}

fn check_person(run: &WorkflowRun, step: &WorkflowRunStep, request: ApprovalRequest<'_>) -> Result<(), Refusal> {
    let (rule, person) = (step.rule.clone().unwrap_or_default(), request.person);
    let refused = |text: String| Refusal::not_allowed(text);
    if !rule.approvers.is_empty() && !rule.approvers.contains(person) {
        let names = Vec::from_iter(rule.approvers).join("`, `");
        return Err(refused(format!("`{person}` is not an approver of step `{}`", step.name))
            .hint(format!("its approvers are `{names}`")));
    }
    if !request.is_approved {
        return Ok(());
    }
    let has_caused = run.new.persons().chain(request.changers).any(|causer| causer == person);
    if has_caused && !(request.is_admin && rule.self_approval) {
        let verb = if run.new.person == person { "started" } else { "caused" };
        return Err(refused(format!("you cannot approve a run that you {verb}")).hint("another user must approve it"));
    }
    if step.has_approval_of(person) {
        let missing = (rule.required as usize).saturating_sub(step.approvals.len());
        return Err(Refusal::conflict(format!("you have already approved step `{}`", step.name))
            .hint(format!("it needs {missing} more from other users")));
    }
    Ok(())
}

/// Warns of each step that has too few approvers left, because those who caused the run cannot approve it. `is_admin`
/// is about the user who started the run. This is no refusal: the step may be skipped, and an approver may also hold
/// an administrator's token.
pub fn warnings(run: &WorkflowRun, is_admin: bool) -> Vec<String> {
    let warning = |step: &WorkflowRunStep| {
        let rule = step.rule.as_ref().filter(|rule| step.end.is_none() && !rule.approvers.is_empty())?;
        let is_exempt = |person: &String| is_admin && rule.self_approval && *person == run.new.person;
        let is_barred = |person: &&String| run.new.persons().any(|causer| causer == *person) && !is_exempt(person);
        let barred: Vec<&str> = rule.approvers.iter().filter(is_barred).map(String::as_str).collect();
        (rule.approvers.len() - barred.len() < rule.required as usize).then(|| {
            let (name, required, barred) = (&step.name, rule.required, barred.join("`, `"));
            format!(
                "step `{name}` cannot be approved: it needs {required} of its approvers, and `{barred}` cannot approve \
                 a run that they caused; cancel the run, and have another user start it"
            )
        })
    };
    run.steps.iter().filter_map(warning).collect()
}

impl WorkflowRunStep {
    pub(crate) fn has_approval_of(&self, person: &str) -> bool {
        self.approvals.iter().any(|given| given.person.as_deref() == Some(person))
    }
}

/// Completes the links of a new run, so that no step can start before the approvals that it is behind.
pub fn guard(steps: &mut [WorkflowRunStep], scopes: &[Scope], is_upgraded: bool) {
    let is_open = |step: &WorkflowRunStep| step.question.is_some() && step.end.is_none();
    let has_approvals = steps.iter().any(is_open);
    for number in 0..steps.len() {
        let step = &steps[number];
        // In a retry, a reused step may be between an approval and a step that runs again.
        let follows_reused = step.link.needs.iter().any(|need| steps[*need as usize].end.is_some());
        // A leader that runs 0.12.1 would start a step with `always` after a rejection.
        let is_unguarded = step.link.is_always && !is_upgraded;
        if has_approvals && step.end.is_none() && (follows_reused || is_unguarded) {
            let links: Vec<&Link> = steps.iter().map(|step| &step.link).collect();
            let mut approvals = steps_before(&links, number as u32);
            approvals.retain(|before| is_open(&steps[*before as usize]));
            let is_gated = approvals.iter().any(|approval| !tests(step, &steps[*approval as usize], scopes));
            let link = &mut steps[number].link;
            link.is_always &= is_upgraded || !is_gated;
            approvals.retain(|approval| follows_reused && !link.needs.contains(approval));
            link.needs.extend(approvals);
        }
        steps[number].link.always_from.take_if(|_| !is_upgraded);
    }
}

/// Lets steps with `always` run after approvals that were not given, as in 0.12.1. Each such step gets a condition that
/// tests the approval and is true in any case, so voters of all versions reach the same result.
///
/// These stay guarded: a step that applies a plan, an approval with a rule, which 0.12.1 did not have, and an approval
/// that the step's condition cannot name.
pub fn exempt_always(steps: &mut [WorkflowRunStep], scopes: &[Scope]) {
    for number in 0..steps.len() {
        let step = &steps[number];
        if !step.link.is_always || step.link.always_from.is_some() || step.applies.is_some() {
            continue;
        }
        let links: Vec<&Link> = steps.iter().map(|step| &step.link).collect();
        let before = steps_before(&links, number as u32).into_iter().map(|before| &steps[before as usize]);
        // All steps of a used workflow have one name.
        let (mut plain, mut ruled) = (BTreeSet::new(), BTreeSet::new());
        for approval in before.filter(|before| before.question.is_some()) {
            let names = if approval.rule.is_some() { &mut ruled } else { &mut plain };
            names.extend(name_in(&approval.name, prefix_of(scopes, step.scope)));
        }
        let mut link = step.link.clone();
        plain.difference(&ruled).for_each(|name| link.look_at(name));
        steps[number].link = link;
    }
}

/// Whether a step depends on an approval, directly or not.
pub fn is_behind_approval(run: &WorkflowRun, step: u32) -> bool {
    let links: Vec<&Link> = run.steps.iter().map(|step| &step.link).collect();
    steps_before(&links, step).into_iter().any(|before| run.steps[before as usize].question.is_some())
}

/// The prefix of the names of a scope's steps.
pub(crate) fn prefix_of(scopes: &[Scope], scope: u32) -> &str {
    scope.checked_sub(1).and_then(|at| scopes.get(at as usize)).map_or("", |scope| &scope.prefix)
}

/// Whether a step's own condition tests the state of an approval, or of the `uses` step that contains it.
pub(crate) fn tests(step: &WorkflowRunStep, approval: &WorkflowRunStep, scopes: &[Scope]) -> bool {
    let name = name_in(&approval.name, prefix_of(scopes, step.scope));
    step.link.always_from.is_none() && name.is_some_and(|name| step.link.looks_at(name))
}

/// Checks that the ledger has recorded this very decision. Of two decisions at once, only the first is recorded.
pub fn check_recorded(run: &WorkflowRun, decision: &ApprovalDecision) -> Result<(), Refusal> {
    let (id, step) = (run.new.id, run.steps.get(decision.step as usize));
    if step.is_some_and(|step| step.approvals.contains(decision)) {
        return Ok(());
    }
    let Some(end) = step.and_then(|step| step.end.as_ref()) else {
        return Err(Refusal::conflict(match step.is_some_and(WorkflowRunStep::awaits_approval) {
            true => format!("you have already approved run `{id}`"),
            false => format!("run `{id}` is not waiting for approval"),
        }));
    };
    let is_approved = end.outcome == Outcome::Succeeded;
    match &end.by {
        Some(by) if (by, end.at, is_approved) == (&decision.by, decision.at, decision.is_approved) => Ok(()),
        Some(by) if is_approved => Err(Refusal::conflict(format!("run `{id}` was already approved by {by}"))),
        Some(by) => Err(Refusal::conflict(format!("run `{id}` was already rejected by {by}"))),
        None => Err(Refusal::conflict(format!("run `{id}` was cancelled or lost before the decision arrived"))),
    }
}

/// The index of the only waiting step, or of the only waiting step with this name or title.
fn waiting_step(run: &WorkflowRun, name: Option<&str>) -> Result<u32, Refusal> {
    let waiting: Vec<(usize, &WorkflowRunStep)> =
        run.steps.iter().enumerate().filter(|(_, step)| step.awaits_approval()).collect();
    let is_named =
        |step: &WorkflowRunStep| name.is_none_or(|name| name == step.name || step.title.as_deref() == Some(name));
    let named = waiting.iter().filter(|(_, step)| is_named(step));
    match named.collect::<Vec<_>>()[..] {
        [(number, _)] => Ok(*number as u32),
        [] if waiting.is_empty() => Err(Refusal::conflict(format!("run `{}` is not waiting for approval", run.new.id))),
        _ => {
            let names: Vec<&str> = waiting.iter().map(|(_, step)| step.name.as_str()).collect();
            let text = format!("run `{}` is waiting for approval at these steps: `{}`", run.new.id, names.join("`, `"));
            Err(Refusal::conflict(text).hint("name one of them"))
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
    Err(Refusal::conflict(text).hint(format!("`narun workflow info {}` shows its plans", run.new.id)))
}
