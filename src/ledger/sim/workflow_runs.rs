//! The workflow runs of a simulation: graphs of jobs that users start and sometimes cancel.

use std::collections::BTreeMap;

use rand::RngExt;
use rand::rngs::StdRng;

use narun_core::ids::{WorkflowName, WorkflowRunId};
use narun_core::time::Wall;
use narun_ledger::job::NewJob;
use narun_ledger::run::Overlap;
use narun_ledger::workflow_run::{NewWorkflowRun, StepOf, WorkflowRunStep};
use narun_spec::workflow::concurrency::Group;
use narun_spec::workflow::graph::Link;

use super::history::Moment;
use super::jobs;

/// Maximum steps per workflow run.
const STEPS_MAX: u32 = 8;

/// A workflow run as a user knows it.
pub(super) struct Begun {
    pub(super) id: WorkflowRunId,
    pub(super) steps: Vec<WorkflowRunStep>,
    /// Whether the ledger has accepted all its steps.
    pub(super) is_whole: bool,
    /// When the ledger accepted the cancellation.
    pub(super) cancelled: Option<Moment>,
}

pub(super) fn draw(random: &mut StdRng, at: Wall) -> (NewWorkflowRun, Vec<WorkflowRunStep>) {
    let id = WorkflowRunId(random.random());
    // Every third run is in a group, whose name two workflows use. Half of these runs cancel the others.
    let workflow = if id.0[1].is_multiple_of(2) { "flow" } else { "other" };
    let group =
        id.0[2].is_multiple_of(3).then(|| Group { name: "group".to_owned(), cancels: id.0[3].is_multiple_of(2) });
    let new = NewWorkflowRun {
        id,
        request: id.0,
        workflow: WorkflowName::new(workflow).expect("it is a name"),
        revision: 1,
        text: String::new(),
        inputs: BTreeMap::new(),
        at,
        owner: String::new(),
        like: None,
        slot: None,
        overlap: Overlap::Allow,
        person: String::new(),
        scopes: Vec::new(),
        causes: Vec::new(),
        claim: None,
        original: None,
        is_unattended: false,
        causers: Default::default(),
        origins: Vec::new(),
        group,
        commit: None,
    };
    let count = random.random_range(1..=STEPS_MAX);
    let step = |number: u32, random: &mut StdRng| {
        let needs = (0..number).filter(|_| random.random_range(0..3) == 0).collect();
        // Every fourth run has a workspace, which half of its steps share.
        let has_workspace = id.0[0].is_multiple_of(4) && number.is_multiple_of(2);
        let workspace = if has_workspace { "workspace".to_owned() } else { String::new() };
        let link = Link { needs, is_always: random.random_range(0..6) == 0, workspace, ..Link::default() };
        let step = Some(StepOf { workflow_run: id, step: number });
        let job = Some(Box::new(NewJob { step, ..jobs::draw(random, at) }));
        WorkflowRunStep { job, ..WorkflowRunStep::new(&format!("s{number}"), link) }
    };
    let steps = (0..count).map(|number| step(number, random)).collect();
    (new, steps)
}
