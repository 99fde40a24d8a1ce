//! Workflow runs that arrive in parts, from nodes that are lost partway.

use std::collections::BTreeMap;

use narun_core::ids::WorkflowRunId;
use narun_spec::workflow::graph::Link;

use super::*;
use crate::workflow_run::{NewWorkflowRun, WorkflowRun, WorkflowRunQuery, WorkflowRunStep};

fn workflow_run_id(number: u8) -> WorkflowRunId {
    WorkflowRunId(run_id(number).0)
}

fn workflow_run(number: u8, request: u8, slot: Option<u64>, overlap: Overlap) -> Box<NewWorkflowRun> {
    Box::new(NewWorkflowRun {
        id: workflow_run_id(number),
        request: [request; 16],
        workflow: ServiceName::new("w").unwrap(),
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
    })
}

/// An approval step.
fn step() -> WorkflowRunStep {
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
