//! Concurrency groups, `fail-fast`, and the prompts of approvals.

use narun_core::ids::WorkflowName;
use narun_spec::workflow::concurrency::Group;
use narun_spec::workflow::graph::{Facts, Link, Outcome};

use super::workflow_runs::{advance, step, workflow_run, workflow_run_id};
use super::*;
use crate::job::{JobGrant, JobReport};
use crate::workflow_run::{ApprovalDecision, NewWorkflowRun, WorkflowRun, WorkflowRunStep, assembly};

fn new(number: u8, workflow: &str, group: &str, cancels: bool) -> Box<NewWorkflowRun> {
    let (workflow, group) = (WorkflowName::new(workflow).unwrap(), Some(Group { name: group.to_owned(), cancels }));
    Box::new(NewWorkflowRun { workflow, group, ..*workflow_run(number, number, None, Overlap::Allow) })
}

impl Log {
    /// Starts a run that waits for an approval.
    fn start_run(&mut self, run: Box<NewWorkflowRun>) -> Reply {
        let reply = self.give(Command::SubmitWorkflowRun { run, steps: vec![step()] });
        advance(self);
        reply
    }

    pub(super) fn approve(&mut self, number: u8, step: u32) {
        let (workflow_run, by) = (workflow_run_id(number), "ann".to_owned());
        let decision = ApprovalDecision { workflow_run, step, is_approved: true, by, at: Wall(0), person: None };
        assert_eq!(self.give(Command::Approval(decision)), Reply::Done);
        advance(self);
    }

    fn numbered(&self, number: u8) -> &WorkflowRun {
        self.machine.workflow_run(&workflow_run_id(number)).unwrap()
    }

    /// The states of all runs, in the order of their numbers.
    fn run_states(&self) -> Vec<String> {
        let state = |run: &WorkflowRun| match run.behind {
            Some(other) => format!("{} behind {}", run.brief().state, other.0[0]),
            None => run.brief().state,
        };
        self.machine.state.workflow_runs.all.values().map(|run| state(run)).collect()
    }
}

#[test]
fn runs_of_a_group_take_turns_in_the_order_in_which_they_became_whole() {
    let mut log = Log::upgraded();
    log.give(Command::StartWorkflowRun(new(1, "w", "g", false)));
    for number in 2..=4 {
        log.start_run(new(number, "w", "g", false));
    }
    log.give(Command::AddSteps { workflow_run: workflow_run_id(1), from: 0, steps: vec![step()], is_last: true });
    assert_eq!(log.run_states(), ["queued behind 4", "waiting", "queued behind 2", "queued behind 3"]);
    log.give(Command::CancelWorkflowRun { workflow_run: workflow_run_id(3) });
    log.machine = Machine::decode(&log.machine.freeze().encode()).unwrap();
    assert_eq!(log.run_states(), ["queued behind 4", "waiting", "cancelled", "queued behind 2"]);
    log.approve(2, 0);
    assert_eq!(log.run_states(), ["queued behind 4", "succeeded", "cancelled", "waiting"]);
}

#[test]
fn a_run_that_cancels_waits_for_the_cleanup_of_the_earlier_run() {
    let mut log = Log::upgraded();
    let job = Some(Box::new(super::jobs::job(1, 0)));
    let link = Link { is_always: true, ..Link::default() };
    let (run, mut steps) =
        (new(1, "w", "g", true), vec![WorkflowRunStep { job, ..WorkflowRunStep::new("tidy", link) }]);
    assembly::link_jobs(&run, &mut steps, true);
    log.give(Command::SubmitWorkflowRun { run, steps });
    log.start_run(new(2, "w", "g", true));
    log.start_run(new(3, "w", "g", true));
    assert_eq!(log.run_states(), ["running", "cancelled", "queued behind 1"]);
    assert_eq!([1, 2].map(|run| log.numbered(run).superseded_by), [2, 3].map(|run| Some(workflow_run_id(run))));
    log.give(Command::Cancel { job: super::jobs::job(1, 0).id });
    advance(&mut log);
    assert_eq!(log.run_states(), ["cancelled", "cancelled", "waiting"]);
}

#[test]
fn a_group_affects_no_other_workflow_and_no_other_group() {
    let mut log = Log::upgraded();
    log.start_run(new(1, "w", "g", false));
    log.start_run(new(2, "other", "g", true));
    log.start_run(new(3, "w", "h", true));
    assert_eq!(log.run_states(), ["waiting"; 3]);
    assert_eq!(
        Log::default().give(Command::StartWorkflowRun(new(1, "w", "g", true))),
        Reply::Refused(CommandError::Malformed)
    );
}

#[test]
fn a_full_group_accepts_only_a_run_that_cancels() {
    let mut log = Log::upgraded();
    for number in 1..=GROUP_RUNS_MAX as u8 {
        log.start_run(new(number, "w", "g", false));
    }
    assert_eq!(log.start_run(new(200, "w", "g", false)), Reply::Refused(CommandError::GroupFull));
    log.start_run(new(201, "w", "g", true));
    assert_eq!((log.machine.open_runs().count(), log.numbered(201).brief().state.as_str()), (1, "waiting"));
}

#[test]
fn a_queued_run_does_not_start_after_a_restore() {
    let mut log = Log::upgraded();
    log.start_run(new(1, "w", "g", false));
    log.start_run(new(2, "w", "g", false));
    log.machine.pass_over(log.machine.applied() + 1, Wall(5_000_000));
    log.approve(1, 0);
    assert_eq!(log.run_states(), ["succeeded", "failed"]);
}

#[test]
fn a_failure_with_fail_fast_cancels_only_its_own_matrix() {
    let (mut log, run) = (Log::upgraded(), workflow_run(1, 1, None, Overlap::Allow));
    let of = |number: u32, name: &str, link: Link| WorkflowRunStep {
        job: Some(Box::new(super::jobs::job(number, 0))),
        ..WorkflowRunStep::new(name, link)
    };
    let fast = || Link { is_fail_fast: true, ..Link::default() };
    let last = Link { needs: vec![0, 1], is_always: true, ..Link::default() };
    let mut steps = vec![of(0, "test", fast()), of(1, "test", fast()), of(2, "lint", fast()), of(3, "tell", last)];
    assembly::link_jobs(&run, &mut steps, true);
    log.give(Command::SubmitWorkflowRun { run, steps });
    advance(&mut log);
    let (job, session) = (super::jobs::job(0, 0).id, log.open(1));
    log.give(Command::AssignJobs { grants: vec![JobGrant { job, session }] });
    let (fence, end) = (Fence(log.machine.applied()), Some(ended_as(RunStatus::Failure)));
    log.give(Command::Report {
        node: node(1),
        reports: vec![JobReport { job, fence, started: None, end, report: None }],
    });
    let run = log.numbered(1);
    let outcomes: Vec<_> = run.steps.iter().map(|step| step.end.as_ref().map(|end| end.outcome)).collect();
    assert_eq!(outcomes, [Some(Outcome::Failed), Some(Outcome::Cancelled), None, None]);
    assert_eq!(run.context(3).steps["test"].state, "failed");
}

/// Until the upgrade, voters of 0.12.1 must reach the same state.
#[test]
fn a_prompt_gets_its_values_once_the_ledger_is_upgraded() {
    for (mut log, expected) in [(Log::upgraded(), "Ship v7?"), (Log::default(), "Ship ${{ inputs.v }}?")] {
        let mut run = workflow_run(1, 1, None, Overlap::Allow);
        run.inputs.insert("v".to_owned(), "v7".to_owned());
        let steps = vec![WorkflowRunStep { question: Some("Ship ${{ inputs.v }}?".to_owned()), ..step() }];
        assembly::commands(*run, steps, false).into_iter().for_each(|command| drop(log.give(command)));
        advance(&mut log);
        assert_eq!(log.numbered(1).brief().question.as_deref(), Some(expected));
    }
}
