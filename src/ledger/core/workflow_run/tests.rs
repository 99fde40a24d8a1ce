//! Tests of the rules for assembling, retrying and approving workflow runs.

use narun_core::ids::{BlobHash, WorkflowName, WorkflowRunId};
use narun_crdt::workflow_file::WorkflowFile;
use narun_spec::workflow::{Step, Work};

use super::approval::{self, ApprovalRequest};
use super::assembly::{batches, failed_start, link_jobs, new_run, new_step, request_id};
use super::retry::{check_retry, retry_of, reusable_steps};
use super::*;
use crate::command::Command;
use crate::job::{JobBody, JobClass};
use crate::run::OnNodeLoss;

const ID: WorkflowRunId = WorkflowRunId([1; 16]);

/// An unfinished run of the workflow `w`, started by `ann`.
pub(crate) fn run(steps: Vec<WorkflowRunStep>) -> WorkflowRun {
    let file = WorkflowFile {
        deployer: None,
        images: Vec::new(),
        number: 1,
        text: String::new(),
        at: Wall(0),
        by: String::new(),
        is_paused: false,
        scheduled_since: None,
        resumed_at: None,
        earlier: Vec::new(),
    };
    let new = new_run(ID, &WorkflowName::new("w").unwrap(), &file, "ann".into(), Wall(1));
    WorkflowRun {
        new: NewWorkflowRun { person: "ann".into(), ..new },
        number: 1,
        steps,
        is_whole: true,
        is_cancelled: false,
        end: None,
        expires: None,
        changed: 1,
        brief: None,
        workspaces: BTreeMap::new(),
        archives_until: None,
        is_restored: false,
        joined: 0,
        behind: None,
        superseded_by: None,
        resumed: 0,
    }
}

fn step(name: &str, needs: &[u32]) -> Step {
    let link = Link { needs: needs.to_vec(), ..Link::default() };
    Step {
        name: name.into(),
        title: None,
        link,
        applies: None,
        takes: Vec::new(),
        work: Work::Approval(narun_spec::workflow::Approval { prompt: "Continue?".into(), rule: None }),
    }
}

fn ended(step: &Step, outcome: Outcome, report: Report) -> WorkflowRunStep {
    let end = StepEnd { report, ..StepEnd::new(outcome, Wall(2)) };
    WorkflowRunStep { end: Some(end), ..new_step(step, 0, None, None) }
}

fn waiting(name: &str, needs: &[u32]) -> WorkflowRunStep {
    WorkflowRunStep { begun: Some(Wall(2)), ..new_step(&step(name, needs), 0, None, None) }
}

fn job() -> NewJob {
    NewJob {
        submitter: None,
        id: RunId([2; 16]),
        request: [2; 16],
        queue: narun_core::ids::ServiceName::new("default").unwrap(),
        priority: 0,
        body: JobBody::default(),
        class: JobClass(0),
        attempts_max: 1,
        backoff_seconds: 0,
        timeout_seconds: 0,
        on_node_loss: OnNodeLoss::Fail,
        blobs: Vec::new(),
        at: Wall(1),
        like: None,
        owner: String::new(),
        metadata: BTreeMap::new(),
        step: None,
        base: None,
    }
}

#[test]
fn jobs_are_linked_to_their_run() {
    let mut steps = [waiting("a", &[]), new_step(&step("b", &[0]), 0, None, Some(job()))];
    link_jobs(&run(Vec::new()).new, &mut steps, true);
    let job = steps[1].job.as_ref().unwrap();
    assert_eq!((job.owner.as_str(), job.step), ("ann", Some(StepOf { workflow_run: ID, step: 1 })));
    let metadata: Vec<String> = job.metadata.iter().map(|(key, value)| format!("{key}={value}")).collect();
    assert_eq!(metadata, [format!("run={ID}"), "step=b".into(), "workflow=w".into()]);
}

#[test]
fn a_reused_step_starts_with_its_result() {
    let before = ended(&step("a", &[]), Outcome::Succeeded, Report::default());
    assert_eq!(new_step(&step("a", &[]), 0, Some(&before), None).end, before.end);
    assert_eq!(new_step(&step("a", &[]), 0, None, None).end, None);
}

#[test]
fn an_idempotency_key_can_be_used_once_per_workflow() {
    assert_eq!(request_id("a", "key"), crate::job::request_id("a/key"));
    assert_ne!(request_id("a", "key"), request_id("b", "key"));
}

#[test]
fn steps_are_submitted_in_batches() {
    for (count, expected) in [
        (0, vec![]),
        (1, vec![(0, 1, true)]),
        (261, vec![(0, 261, true)]),
        (600, vec![(0, 261, false), (261, 261, false), (522, 78, true)]),
    ] {
        let shape = |command| match command {
            Command::AddSteps { from, steps, is_last, .. } => (from, steps.len(), is_last),
            other => panic!("{other:?}"),
        };
        let commands = batches(ID, vec![failed_start(String::new(), Wall(1)); count]);
        assert_eq!(commands.into_iter().map(shape).collect::<Vec<_>>(), expected, "{count} steps");
    }
}

#[test]
fn only_a_run_that_finished_without_success_can_be_retried() {
    for (outcome, is_allowed) in [
        (None, false),
        (Some(Outcome::Succeeded), false),
        (Some(Outcome::Failed), true),
        (Some(Outcome::Cancelled), true),
    ] {
        let end = outcome.map(|outcome| WorkflowRunEnd { outcome, at: Wall(2) });
        assert_eq!(check_retry(&WorkflowRun { end, ..run(Vec::new()) }).is_ok(), is_allowed, "{outcome:?}");
    }
}

#[test]
fn a_retry_has_its_own_request_id_and_no_slot() {
    let before = NewWorkflowRun { slot: Some(Slot(60)), ..run(Vec::new()).new };
    let retry = retry_of(&before, WorkflowRunId([3; 16]), "bob".into(), Wall(9));
    assert_eq!((retry.request, retry.like, retry.slot, retry.owner.as_str()), ([3; 16], Some(ID), None, "bob"));
}

#[test]
fn a_retry_reuses_the_steps_that_are_still_valid() {
    use Outcome::{Failed, Skipped, Succeeded};
    // These cases are about steps other than approvals.
    let step = |name: &str, needs: &[u32]| Step {
        work: Work::Uses { workflow: String::new(), given: [].into() },
        ..step(name, needs)
    };
    let (a, b) = (|| step("a", &[]), || step("b", &[0]));
    let always = Step { link: Link { is_always: true, ..Link::default() }, ..a() };
    let conditional = Step { link: Link { condition: "false".into(), ..Link::default() }, ..a() };
    let shared = |step: Step| Step { link: Link { workspace: "w".into(), ..step.link.clone() }, ..step };
    let (applies, takes) = (Step { applies: Some(0), ..b() }, Step { takes: vec![0], ..b() });
    let archive = Archive { hash: BlobHash([7; 32]), size: 1, author: NodeKey([1; 32]) };
    let report = Report { has_archive: true, archive: Some(archive), ..Report::default() };
    for (case, steps, is_stored, expected) in [
        ("failure after success", [(a(), Succeeded), (b(), Failed)], true, [true, false]),
        ("dependency runs again", [(a(), Failed), (b(), Succeeded)], true, [false, false]),
        ("independent step", [(a(), Failed), (step("b", &[]), Succeeded)], true, [false, true]),
        ("cleanup step", [(always, Succeeded), (b(), Failed)], true, [false, false]),
        ("false condition", [(conditional, Skipped), (b(), Succeeded)], true, [false, true]),
        ("skipped after a failure", [(a(), Skipped), (b(), Succeeded)], true, [false, false]),
        ("plan applied", [(a(), Succeeded), (applies.clone(), Succeeded)], true, [true, true]),
        ("plan not applied", [(a(), Succeeded), (applies, Failed)], true, [false, false]),
        ("archive stored", [(a(), Succeeded), (takes.clone(), Failed)], true, [true, false]),
        ("archive lost", [(a(), Succeeded), (takes, Failed)], false, [false, false]),
        ("unused archive lost", [(a(), Succeeded), (b(), Failed)], false, [true, false]),
        ("shared workspace", [(shared(a()), Succeeded), (shared(b()), Failed)], true, [false, false]),
    ] {
        let before = run(steps.iter().map(|(step, outcome)| ended(step, *outcome, report.clone())).collect());
        assert_eq!(reusable_steps(&steps.map(|(step, _)| (step, 0)), &before, &|_| is_stored), expected, "{case}");
    }
    let before = run(vec![ended(&a(), Succeeded, report)]);
    assert_eq!(reusable_steps(&[(step("renamed", &[]), 0), (b(), 0)], &before, &|_| true), [false, false]);
}

const APPROVE: ApprovalRequest<'static> = ApprovalRequest {
    is_approved: true,
    person: "bob",
    is_admin: false,
    changers: &std::collections::BTreeSet::new(),
    step: None,
    plans: None,
};

/// Asserts that a request decides the expected step, or is refused with the expected words.
fn assert_decides(run: &WorkflowRun, request: ApprovalRequest<'_>, expected: Result<u32, &str>) {
    match (approval::check(run, request), expected) {
        (Ok(step), Ok(expected)) if step == expected => {}
        (Err(refusal), Err(words)) if refusal.message.contains(words) => {}
        other => panic!("{request:?}: {other:?}"),
    }
}

#[test]
fn only_admins_approve_their_own_runs() {
    let own = ApprovalRequest { person: "ann", ..APPROVE };
    for (request, expected) in [
        (APPROVE, Ok(0)),
        (own, Err("a run that you started")),
        (ApprovalRequest { is_admin: true, ..own }, Ok(0)),
        (ApprovalRequest { is_approved: false, ..own }, Ok(0)),
    ] {
        assert_decides(&run(vec![waiting("a", &[])]), request, expected);
    }
}

#[test]
fn a_decision_selects_exactly_one_waiting_step() {
    let both = || vec![waiting("a", &[]), waiting("b", &[])];
    let pending = WorkflowRunStep { begun: None, ..waiting("a", &[]) };
    for (steps, step, expected) in [
        (vec![pending.clone()], None, Err("is not waiting for approval")),
        (vec![pending, waiting("b", &[])], None, Ok(1)),
        (both(), None, Err("at these steps: `a`, `b`")),
        (both(), Some("b"), Ok(1)),
        (both(), Some("c"), Err("at these steps: `a`, `b`")),
    ] {
        assert_decides(&run(steps), ApprovalRequest { step, ..APPROVE }, expected);
    }
}

#[test]
fn named_plans_must_be_the_plans_that_the_approval_covers() {
    let planned = |name: &str, hash: &str| {
        let plan = Some(Plan { hash: hash.into(), ..Plan::default() });
        ended(&step(name, &[]), Outcome::Succeeded, Report { plan, ..Report::default() })
    };
    let run = run(vec![planned("a", "aa11"), planned("b", "bb22"), waiting("c", &[0, 1])]);
    for (plans, expected) in [
        (None, Ok(2)),
        (Some(" , "), Ok(2)),
        (Some("AA, bb22"), Ok(2)),
        (Some("aa"), Err("also covers plan `bb22` of `b`")),
        (Some("aa,cc"), Err("does not cover a plan `cc`")),
    ] {
        assert_decides(&run, ApprovalRequest { plans, ..APPROVE }, expected);
    }
}
