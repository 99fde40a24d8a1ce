//! Tests that approvals hold, on a real engine with a real ledger state machine.

use std::collections::BTreeSet;

use proptest::prelude::*;

use narun_core::time::Wall;
use narun_ledger_core::command::Command;
use narun_ledger_core::workflow_run::approval::{self, ApprovalRequest};
use narun_ledger_core::workflow_run::{ApprovalDecision, WorkflowRun};
use narun_spec::workflow::graph::Outcome;

use super::tests::{PLAIN, World};
use crate::input::Request;
use crate::settings::{self, Setting};

impl World {
    /// Decides the first waiting step, as the API does.
    fn decide(&mut self, person: &str, is_admin: bool, is_approved: bool) -> Result<(), String> {
        let run = self.last_run().unwrap();
        let name = run.steps.iter().find(|step| step.awaits_approval()).map(|step| step.name.clone());
        let changers = &BTreeSet::from(["changer".to_owned()]);
        let request = ApprovalRequest { is_approved, person, is_admin, changers, step: name.as_deref(), plans: None };
        let step = approval::check(&run, request).map_err(|refusal| refusal.message)?;
        let (by, person) = (person.to_owned(), run.steps[step as usize].rule.as_ref().map(|_| person.to_owned()));
        let decision = ApprovalDecision { workflow_run: run.new.id, step, is_approved, by, at: Wall(1), person };
        // A command whose outcome is unknown is sent again.
        for _ in 0..2 {
            self.solo.apply(Command::Approval(decision.clone()));
        }
        self.pass(5);
        approval::check_recorded(&self.last_run().unwrap(), &decision).map_err(|refusal| refusal.message)
    }

    fn end_last_step(&mut self, code: i32) {
        if let Some(run) = self.solo.launched.last().map(|plan| plan.run) {
            self.solo.end(run, code);
        }
        self.pass(5);
    }

    fn states(&self) -> String {
        let state = |step: &narun_ledger_core::workflow_run::WorkflowRunStep| match &step.end {
            Some(end) => end.outcome.word(),
            None if step.begun.is_some() => "open",
            None => "pending",
        };
        self.last_run().unwrap().steps.iter().map(state).collect::<Vec<_>>().join(" ")
    }
}

/// A sequence of approvals, jobs and uses of the next workflow, some with `always`.
fn steps(next: Option<&'static str>) -> impl Strategy<Value = String> {
    let step = (0..5u8, any::<bool>()).prop_map(move |(kind, always)| match (kind, next) {
        (0 | 1, Some(next)) => format!("{{uses: {next}, always: {always}}}"),
        (0 | 2, _) => format!("{{approve: Sure?, always: {always}}}"),
        _ => format!("{{run: x, always: {always}}}"),
    });
    prop::collection::vec(step, 1..4).prop_map(|steps| steps.join(", "))
}

/// In a sequence, a step is behind all approvals before it.
fn check_run(run: &WorkflowRun) -> Result<(), TestCaseError> {
    for (number, step) in run.steps.iter().enumerate().filter(|(_, step)| step.run.is_some()) {
        for approval in run.steps[..number].iter().filter(|earlier| earlier.question.is_some()) {
            let is_given = approval.end.as_ref().is_some_and(|end| end.outcome == Outcome::Succeeded);
            prop_assert!(is_given && approval.begun.is_some(), "`{}` ran without `{}`", step.name, approval.name);
        }
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn no_step_runs_before_its_approvals_are_given_in_its_own_run(
        workflows in (steps(Some("middle")), steps(Some("inner")), steps(None)),
        acts in prop::collection::vec(0..12u8, 10..30),
    ) {
        let mut world = World::new();
        for (name, steps) in [("inner", &workflows.2), ("middle", &workflows.1), ("outer", &workflows.0)] {
            world.put_workflow(None, name, steps).unwrap();
        }
        world.start(PLAIN, "outer").unwrap();
        for act in acts {
            world.pass(3);
            let run = world.last_run().unwrap();
            match act {
                _ if run.end.is_some() => drop(world.retry(PLAIN)),
                0 => drop(world.solo.apply(Command::CancelWorkflowRun { workflow_run: run.new.id })),
                _ if run.brief().question.is_some() => drop(world.decide("anna", false, act > 3)),
                _ => world.end_last_step(i32::from(act < 5)),
            }
            check_run(&world.last_run().unwrap())?;
        }
    }
}

fn started(steps: &str) -> World {
    let mut world = World::new();
    world.put_workflow(None, "inner", "{run: test}, {run: publish}").unwrap();
    world.put_workflow(None, "outer", steps).unwrap();
    world.start(PLAIN, "outer").unwrap();
    world.pass(5);
    world
}

#[test]
fn a_retry_asks_again_and_repeats_only_what_failed() {
    let mut world = started("{approve: Sure?}, {run: migrate}, {run: publish}");
    world.decide("anna", false, true).unwrap();
    world.end_last_step(0);
    world.end_last_step(1);
    for _ in 0..2 {
        world.retry(None).unwrap().unwrap();
        world.pass(5);
        assert_eq!(world.states(), "open succeeded pending");
        assert!(world.decide("by-token0", false, true).unwrap_err().contains("that you caused"));
        world.decide("anna", false, true).unwrap();
        assert_eq!(world.states(), "succeeded succeeded open");
        world.end_last_step(1);
    }
}

#[test]
fn after_a_rejection_only_a_step_that_tests_the_approval_runs() {
    let notify = "{run: notify, always: true, if: steps.ask.state == 'rejected'}";
    let mut world = started(&format!("{{name: ask, approve: Sure?}}, {{run: x, always: true}}, {notify}"));
    world.decide("anna", false, false).unwrap();
    assert_eq!(world.states(), "rejected skipped open");
}

#[test]
fn with_the_behavior_of_0_12_a_plain_step_with_always_runs_after_a_rejection() {
    for (steps, states) in [
        ("{approve: Sure?}, {run: x}, {run: unlock, always: true}", "rejected skipped open"),
        ("{approve: Sure?}, {run: unlock, always: true, if: '${{ run.id || false }}'}", "rejected open"),
        ("{approve: Sure?}, {run: unlock, always: true, if: \"run.id == ''\"}", "rejected skipped"),
        ("{uses: asking}, {run: unlock, always: true}", "rejected succeeded open"),
        ("{approve: Sure?, approvers: [anna]}, {run: x, always: true}", "rejected skipped"),
        ("{approve: Sure?}, {uses: asking, always: true}", "rejected skipped skipped"),
    ] {
        let mut world = World::new();
        let change =
            settings::Request::Change { setting: Setting::CompatRelease, node: None, value: Some("0.12".to_owned()) };
        world.ask(None, Request::Settings(Box::new(change))).unwrap();
        world.put_workflow(None, "asking", "{approve: Sure?}, {run: clean, always: true}").unwrap();
        world.put_workflow(None, "outer", steps).unwrap();
        world.start(PLAIN, "outer").unwrap();
        world.pass(5);
        world.decide("anna", false, false).unwrap();
        if steps.starts_with("{uses") {
            world.end_last_step(0);
        }
        assert_eq!(world.states(), states, "{steps}");
    }
}

#[test]
fn cleanup_runs_behind_an_approval_that_was_given_or_left_out() {
    let mut world = started("{approve: Sure?, if: \"''\"}, {approve: Sure?}, {run: x}, {run: clean, always: true}");
    world.decide("anna", false, true).unwrap();
    world.end_last_step(1);
    assert_eq!(world.states(), "skipped succeeded failed open");
}

#[test]
fn always_starts_a_used_workflow_but_does_not_override_its_failures() {
    let mut world = started("{run: x}, {uses: inner, always: true}");
    world.end_last_step(1);
    assert_eq!(world.states(), "failed open pending");
    world.end_last_step(1);
    assert_eq!(world.states(), "failed failed skipped");
}

#[test]
fn an_approval_counts_different_listed_users_who_did_not_cause_the_run() {
    let approvers = "approvers: [anna, bob, changer, by-token0], approvalsRequired: 2, selfApproval: false";
    let mut world = started(&format!("{{approve: Sure?, {approvers}}}, {{run: x}}"));
    world.decide("anna", false, true).unwrap();
    for (person, is_approved, words) in [
        ("anna", true, "already approved"),
        ("root", true, "not an approver"),
        ("root", false, "not an approver"),
        ("by-token0", true, "that you started"),
        ("changer", true, "that you caused"),
    ] {
        assert!(world.decide(person, true, is_approved).unwrap_err().contains(words), "{person}");
    }
    assert_eq!(world.states(), "open pending");
    world.decide("bob", false, true).unwrap();
    assert_eq!(world.states(), "succeeded open");
    assert_eq!(world.last_run().unwrap().steps[0].end.as_ref().unwrap().by.as_deref(), Some("anna, bob"));
}

#[test]
fn the_starter_is_warned_if_too_few_approvers_remain() {
    let warnings = |rule: &str, is_admin| {
        let world = started(&format!("{{run: x}}, {{approve: Sure?, {rule}}}"));
        approval::warnings(&world.last_run().unwrap(), is_admin)
    };
    let both = "approvers: [by-token0, bob], approvalsRequired: 2";
    assert!(warnings(both, false)[0].contains("`by-token0` cannot approve"));
    assert!(warnings(both, true).is_empty());
    assert_eq!(warnings(&format!("{both}, selfApproval: false"), true).len(), 1);
    assert!(warnings("approvers: [by-token0, bob]", false).is_empty());
    assert!(warnings("approvalsRequired: 2", false).is_empty());
}
