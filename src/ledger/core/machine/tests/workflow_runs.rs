//! Workflow runs that arrive in parts, from nodes that are lost partway, and the slots of scheduled workflows.

use std::collections::BTreeMap;

use narun_core::ids::{WorkflowName, WorkflowRunId};
use narun_spec::workflow::graph::Link;

use super::*;
use crate::bugs::{Bug, Switch};
use crate::job::{JobBody, JobQuery, NewJob};
use crate::workflow_run::{NewWorkflowRun, WorkflowRun, WorkflowRunQuery, WorkflowRunStep, assembly};

pub(super) fn workflow_run_id(number: u8) -> WorkflowRunId {
    WorkflowRunId(run_id(number).0)
}

pub(super) fn workflow_run(number: u8, request: u8, slot: Option<u64>, overlap: Overlap) -> Box<NewWorkflowRun> {
    Box::new(NewWorkflowRun {
        causers: Default::default(),
        origins: Vec::new(),
        group: None,
        commit: None,
        id: workflow_run_id(number),
        request: [request; 16],
        workflow: WorkflowName::new("w").unwrap(),
        revision: 1,
        text: String::new(),
        inputs: BTreeMap::new(),
        at: Wall(1_000),
        owner: String::new(),
        like: None,
        slot: slot.map(Slot),
        overlap,
        person: String::new(),
        scopes: Vec::new(),
        causes: Vec::new(),
        claim: None,
        original: None,
        is_unattended: false,
    })
}

/// An approval step.
pub(super) fn step() -> WorkflowRunStep {
    WorkflowRunStep { question: Some("Go on?".to_owned()), ..WorkflowRunStep::new("sure", Link::default()) }
}

fn rest(number: u8) -> Command {
    Command::AddSteps { workflow_run: workflow_run_id(number), from: 0, steps: vec![step()], is_last: true }
}

fn known(log: &Log) -> Vec<WorkflowRun> {
    log.machine.workflow_runs(&WorkflowRunQuery { limit: 9, ..WorkflowRunQuery::default() }).workflow_runs
}

#[test]
fn a_slot_is_decided_by_the_workflow_run_that_is_whole_first() {
    let mut log = Log::default();
    log.give(Command::StartWorkflowRun(workflow_run(1, 1, Some(100), Overlap::Skip)));
    // The sending node is lost, and another node starts the slot.
    assert_eq!(
        log.give(Command::StartWorkflowRun(workflow_run(2, 2, Some(100), Overlap::Skip))),
        Reply::Submitted(vec![run_id(2)])
    );
    assert_eq!(log.give(rest(2)), Reply::Done);
    // The first node was only slow.
    assert_eq!(log.give(rest(1)), Reply::Refused(CommandError::Cursor(Slot(100))));
    assert_eq!(
        log.give(Command::StartWorkflowRun(workflow_run(3, 3, Some(110), Overlap::Skip))),
        Reply::Skipped(run_id(2))
    );
    log.give(Command::StartWorkflowRun(workflow_run(4, 4, Some(120), Overlap::Replace)));
    assert_eq!(log.give(rest(4)), Reply::Done);
    let open: Vec<(WorkflowRunId, bool)> =
        known(&log).iter().map(|workflow_run| (workflow_run.new.id, workflow_run.is_cancelled)).collect();
    assert_eq!(open, [(workflow_run_id(4), false), (workflow_run_id(2), true)]);
}

#[test]
fn a_request_that_is_made_again_does_not_wait_for_a_lost_node() {
    let mut log = Log::default();
    log.give(Command::StartWorkflowRun(workflow_run(1, 7, None, Overlap::Allow)));
    assert_eq!(
        log.give(Command::StartWorkflowRun(workflow_run(2, 7, None, Overlap::Allow))),
        Reply::Submitted(vec![run_id(2)])
    );
    assert_eq!(log.give(rest(1)), Reply::Refused(CommandError::NoJob));
    log.give(rest(2));
    assert_eq!(
        log.give(Command::StartWorkflowRun(workflow_run(3, 7, None, Overlap::Allow))),
        Reply::Submitted(vec![run_id(2)])
    );
    assert_eq!(known(&log).len(), 1);
}

#[test]
fn a_run_is_not_shown_before_it_has_all_its_steps() {
    let mut log = Log::default();
    log.give(Command::StartWorkflowRun(workflow_run(1, 1, None, Overlap::Allow)));
    assert_eq!(known(&log), []);
    log.give(rest(1));
    assert_eq!(known(&log).len(), 1);
}

#[test]
fn a_restored_run_keeps_waiting_for_an_approval_that_was_already_requested() {
    let mut log = Log::default();
    let start = |log: &mut Log, number| {
        log.give(Command::StartWorkflowRun(workflow_run(number, number, None, Overlap::Skip)));
        log.give(rest(number));
    };
    start(&mut log, 1);
    advance(&mut log);
    start(&mut log, 2);
    log.machine.pass_over(log.machine.applied() + 1, Wall(5_000_000));
    let runs: Vec<_> = known(&log).iter().map(|run| (run.brief().state, run.is_restored)).collect();
    assert_eq!(runs, [("failed".to_owned(), false), ("waiting".to_owned(), true)]);
    let restored = log.machine.survey(Default::default(), log.machine.time()).restored;
    assert_eq!(restored, [(WorkflowName::new("w").unwrap(), workflow_run_id(1))]);
}

fn schedule() -> CronKey {
    CronKey::of_workflow(&WorkflowName::new("w").unwrap())
}

/// Claims a slot of the workflow for the run `number`.
fn claim_slot(log: &mut Log, session: SessionId, slot: u64, number: u8) -> Reply {
    let cursor = log.machine.account(&schedule()).unwrap().cursor;
    let claim = Some(Claim { on_node_loss: OnNodeLoss::Rerun, ..claim(slot, number) });
    log.give(Command::Decide(Decide {
        cron_job: schedule(),
        session,
        cursor,
        gaps: Vec::new(),
        claim,
        upto: Slot(slot),
        edition: None,
    }))
}

fn submit_claimed(log: &mut Log, number: u8, claim: (RunId, Fence)) -> Reply {
    let run = Box::new(NewWorkflowRun { claim: Some(claim), ..*workflow_run(number, number, None, Overlap::Allow) });
    log.give(Command::SubmitWorkflowRun { run, steps: vec![step()] })
}

pub(super) fn advance(log: &mut Log) {
    while let moves @ [_, ..] = &log.machine.next_moves(0).map(|(_, moves)| moves).collect::<Vec<_>>()[..] {
        log.give(Command::AdvanceSteps { moves: moves.to_vec() });
    }
}

#[test]
fn a_slot_whose_node_is_lost_gets_one_workflow_run_and_ends_with_it() {
    let mut log = Log::upgraded();
    let first = log.holder(1, &schedule());
    let Reply::Granted(lost) = claim_slot(&mut log, first, 110, 1) else { panic!("not granted") };
    log.close(first);
    let session = log.holder(2, &schedule());
    let next = Command::Attempt { cron_job: schedule(), run: run_id(1), fence: lost, session };
    let Reply::Granted(fence) = log.give(next) else { panic!("no second attempt") };
    assert_eq!(submit_claimed(&mut log, 7, (run_id(1), lost)), Reply::Refused(CommandError::PassedOver));
    for _ in 0..2 {
        assert_eq!(submit_claimed(&mut log, 8, (run_id(1), fence)), Reply::Submitted(vec![run_id(8)]));
    }
    assert_eq!(known(&log).len(), 1);

    // The run does not depend on the node any more, and blocks the next slot until it ends.
    log.close(session);
    log.pass(ORPHAN_GRACE);
    let session = log.holder(3, &schedule());
    assert_eq!(claim_slot(&mut log, session, 120, 2), Reply::Skipped(run_id(1)));
    log.give(Command::CancelWorkflowRun { workflow_run: workflow_run_id(8) });
    advance(&mut log);
    let run = &log.machine.account(&schedule()).unwrap().runs[0];
    assert_eq!(
        (run.workflow_run, run.end.as_ref().map(|end| end.status)),
        (Some(workflow_run_id(8)), Some(RunStatus::Cancelled))
    );
}

/// Upgrades while the run of slot 110 is open and that of slot 120 is arriving. Returns the replies to the rest of
/// that run and to new claims of both slots.
fn switch_schedulers() -> [Reply; 3] {
    let mut log = Log::default();
    log.give(Command::StartWorkflowRun(workflow_run(1, 1, Some(110), Overlap::Allow)));
    log.give(rest(1));
    log.give(Command::StartWorkflowRun(workflow_run(2, 2, Some(120), Overlap::Allow)));
    log.give(Command::Upgrade);
    let session = log.holder(1, &schedule());
    [log.give(rest(2)), claim_slot(&mut log, session, 110, 3), claim_slot(&mut log, session, 120, 4)]
}

#[test]
fn no_slot_is_doubled_or_lost_when_the_schedulers_switch() {
    let refused = [CommandError::Cursor(Slot(120)), CommandError::Malformed].map(Reply::Refused);
    let expected = [refused[0].clone(), refused[1].clone(), Reply::Skipped(run_id(1))];
    assert_eq!(switch_schedulers(), expected);
    for bug in [Bug::BothSchedulersRun, Bug::EarlierSlotsForgotten] {
        let _bug = Switch::on(Some(bug));
        assert_ne!(switch_schedulers(), expected, "{bug:?}");
    }
}

#[test]
fn the_jobs_of_a_matrix_share_their_script() {
    let (mut log, new) = (Log::upgraded(), workflow_run(1, 1, None, Overlap::Allow));
    let body = |number: u32| JobBody(format!("{} part {number}", "echo a long script\n".repeat(1_000)).into());
    let mut steps = Vec::new();
    for number in 0..100 {
        let job = Some(Box::new(NewJob { body: body(number), ..super::jobs::job(number, 0) }));
        steps.push(WorkflowRunStep { job, ..WorkflowRunStep::new("test", Link::default()) });
        assembly::share_body(&mut steps);
    }
    assembly::link_jobs(&new, &mut steps, true);
    assembly::commands(*new, steps, true).into_iter().for_each(|command| drop(log.give(command)));
    advance(&mut log);
    let snapshot = log.machine.freeze().encode();
    assert!(snapshot.len() < 10 * body(0).0.len(), "{} bytes", snapshot.len());
    let jobs = Machine::decode(&snapshot).unwrap().jobs(&JobQuery { limit: 200, ..JobQuery::default() }).jobs;
    assert!(jobs.into_iter().rev().map(|job| job.new.body).eq((0..100).map(body)));
}
