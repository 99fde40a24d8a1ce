//! Workflow runs that arrive in parts, from nodes that are lost partway.

use std::collections::BTreeMap;

use narun_spec::workflow::graph::Link;

use super::*;
use crate::workflow_run::{Flow, FlowQuery, FlowStep, NewFlow};

fn flow(number: u8, request: u8, slot: Option<u64>, overlap: Overlap) -> Box<NewFlow> {
    Box::new(NewFlow {
        id: run_id(number),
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
fn step() -> FlowStep {
    FlowStep { question: Some("Go on?".to_owned()), ..FlowStep::new("sure", Link::default()) }
}

fn rest(number: u8) -> Command {
    Command::AddSteps { flow: run_id(number), from: 0, steps: vec![step()], is_last: true }
}

fn known(log: &Log) -> Vec<Flow> {
    log.machine.flows(&FlowQuery { limit: 9, ..FlowQuery::default() }).flows
}

#[test]
fn a_slot_is_decided_by_the_flow_that_is_whole_first() {
    let mut log = Log::default();
    log.give(Command::BeginFlow(flow(1, 1, Some(100), Overlap::Skip)));
    // The sending node is lost, and another node starts the slot.
    assert_eq!(log.give(Command::BeginFlow(flow(2, 2, Some(100), Overlap::Skip))), Reply::Submitted(vec![run_id(2)]));
    assert_eq!(log.give(rest(2)), Reply::Done);
    // The first node was only slow.
    assert_eq!(log.give(rest(1)), Reply::Refused(CommandError::Cursor(Slot(100))));
    assert_eq!(log.give(Command::BeginFlow(flow(3, 3, Some(110), Overlap::Skip))), Reply::Skipped(run_id(2)));
    log.give(Command::BeginFlow(flow(4, 4, Some(120), Overlap::Replace)));
    assert_eq!(log.give(rest(4)), Reply::Done);
    let open: Vec<(RunId, bool)> = known(&log).iter().map(|flow| (flow.new.id, flow.is_cancelled)).collect();
    assert_eq!(open, [(run_id(4), false), (run_id(2), true)]);
}

#[test]
fn a_request_that_is_made_again_does_not_wait_for_a_lost_node() {
    let mut log = Log::default();
    log.give(Command::BeginFlow(flow(1, 7, None, Overlap::Allow)));
    assert_eq!(log.give(Command::BeginFlow(flow(2, 7, None, Overlap::Allow))), Reply::Submitted(vec![run_id(2)]));
    assert_eq!(log.give(rest(1)), Reply::Refused(CommandError::NoTask));
    log.give(rest(2));
    assert_eq!(log.give(Command::BeginFlow(flow(3, 7, None, Overlap::Allow))), Reply::Submitted(vec![run_id(2)]));
    assert_eq!(known(&log).len(), 1);
}
