//! Assembles a workflow run, and the commands that submit its steps. Pure.

use std::collections::BTreeMap;

use narun_core::ids::{WorkflowName, WorkflowRunId};
use narun_core::time::Wall;
use narun_crdt::workflow_file::WorkflowFile;
use narun_spec::workflow::graph::{Link, Outcome};
use narun_spec::workflow::{Step, Work, title};

use super::{NewWorkflowRun, StepEnd, StepOf, WorkflowRunStep, patch};
use crate::command::Command;
use crate::job::{self, NewJob};
use crate::run::Overlap;

/// Maximum bytes of steps per ledger entry: half the limit of a ledger request.
const BATCH_LEN_MAX: usize = 256 << 10;

/// Approximate size of a job without its body, in bytes.
const OVERHEAD: usize = 600;

/// The shortest body that later steps of a matrix share, in bytes.
const SHARED_LEN_MIN: usize = 1_024;

/// A run of a workflow's revision, without inputs.
pub fn new_run(
    id: WorkflowRunId,
    workflow: &WorkflowName,
    file: &WorkflowFile,
    owner: String,
    at: Wall,
) -> NewWorkflowRun {
    NewWorkflowRun {
        id,
        request: id.0,
        workflow: workflow.clone(),
        revision: file.number,
        text: file.text.clone(),
        inputs: BTreeMap::new(),
        at,
        owner,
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
        group: None,
        commit: None,
    }
}

/// The request ID for a client's idempotency key. The name is hashed too, so that a key can be used once per workflow.
pub fn request_id(workflow: &str, key: &str) -> [u8; 16] {
    job::request_id(&format!("{workflow}/{key}"))
}

/// A step of a run. `reused` is the step of an earlier run whose result it takes over; otherwise `job` is its job.
pub fn new_step(step: &Step, scope: u32, reused: Option<&WorkflowRunStep>, job: Option<NewJob>) -> WorkflowRunStep {
    let approval = match &step.work {
        Work::Approval(approval) => Some(approval),
        Work::Job { .. } | Work::Uses { .. } => None,
    };
    let metadata = [("step".to_owned(), title(&step.name, &step.link.matrix))].into();
    WorkflowRunStep {
        title: step.title.clone(),
        applies: step.applies,
        takes: step.takes.clone(),
        scope,
        question: approval.map(|it| reused.and_then(|reused| reused.question.as_ref()).unwrap_or(&it.prompt).clone()),
        rule: approval.and_then(|approval| approval.rule.clone()),
        job: job.map(|job| Box::new(NewJob { metadata, ..job })),
        end: reused.and_then(|reused| reused.end.clone()),
        ..WorkflowRunStep::new(&step.name, step.link.clone())
    }
}

/// Turns the body of the last step into a patch, if an earlier step of the same matrix has a long body.
pub fn share_body(steps: &mut [WorkflowRunStep]) {
    let [earlier @ .., previous, last] = steps else { return };
    let Some(job) = last.job.as_mut().filter(|job| previous.name == last.name && job.body.0.len() >= SHARED_LEN_MIN)
    else {
        return;
    };
    let Some(before) = &previous.job else { return };
    let base = before.base.unwrap_or_else(|| {
        previous.shared = Some(before.body.clone());
        earlier.len() as u32
    });
    if let Some(shared) = &earlier.get(base as usize).unwrap_or(previous).shared {
        (job.body, job.base) = (patch::diff(shared, &job.body), Some(base));
    }
}

/// The only step of a run that could not start.
pub fn failed_start(error: String, at: Wall) -> WorkflowRunStep {
    let failed = StepEnd { error: Some(error), ..StepEnd::new(Outcome::Failed, at) };
    WorkflowRunStep { end: Some(failed), ..WorkflowRunStep::new("begin", Link::default()) }
}

/// Links the steps' jobs to their run, and gives them its owner.
pub fn link_jobs(run: &NewWorkflowRun, steps: &mut [WorkflowRunStep], is_upgraded: bool) {
    for (number, step) in steps.iter_mut().enumerate() {
        if let Some(job) = &mut step.job {
            job.owner.clone_from(&run.owner);
            job.submitter = is_upgraded.then(|| run.person.clone());
            job.step = Some(StepOf { workflow_run: run.id, step: number as u32 });
            let of = [("workflow", run.workflow.to_string()), ("run", run.id.to_string())];
            job.metadata.extend(of.map(|(key, value)| (key.to_owned(), value)));
        }
    }
}

/// The commands that start a run, in order. The run exists for users once the last one is applied.
pub fn commands(run: NewWorkflowRun, steps: Vec<WorkflowRunStep>, is_upgraded: bool) -> Vec<Command> {
    let (mut batches, run) = (batches(run.id, steps), Box::new(run));
    match &mut batches[..] {
        [Command::AddSteps { steps, .. }] if is_upgraded => {
            vec![Command::SubmitWorkflowRun { run, steps: std::mem::take(steps) }]
        }
        _ => [Command::StartWorkflowRun(run)].into_iter().chain(batches).collect(),
    }
}

/// Splits the steps of a run into [`Command::AddSteps`] that each fit in a ledger request.
pub fn batches(workflow_run: WorkflowRunId, steps: Vec<WorkflowRunStep>) -> Vec<Command> {
    let len = |step: &WorkflowRunStep| OVERHEAD + step.len();
    let (mut from, mut batch, mut batch_len, count) = (0, Vec::new(), 0, steps.len());
    let mut commands = Vec::new();
    for (place, step) in steps.into_iter().enumerate() {
        batch_len += len(&step);
        batch.push(step);
        let is_last = place + 1 == count;
        if is_last || batch_len > BATCH_LEN_MAX {
            let steps = std::mem::take(&mut batch);
            let next = from + steps.len() as u32;
            commands.push(Command::AddSteps { workflow_run, from, steps, is_last });
            (from, batch_len) = (next, 0);
        }
    }
    commands
}
