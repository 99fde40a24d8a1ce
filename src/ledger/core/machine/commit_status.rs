//! Tracks which workflow runs have a state that the forge of their commit does not know. Pure.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use narun_spec::workflow::triggers::status::CommitState;

use super::{Entry, Machine};
use crate::command::{CommandError, Reply};
use crate::question::FAILED_MAX;
use crate::workflow_run::WorkflowRun;
use crate::workflow_run::commit::{StatusNote, UnreportedWorkflow};

/// How many of a workflow's newest runs are searched. The search is repeated whenever runs change.
const RUNS_SEARCHED_MAX: usize = 500;

/// Maximum unreported runs of one workflow in a response, so that a forge that is down does not crowd out others.
const UNREPORTED_MAX: usize = 16;

impl Machine {
    pub(super) fn note_status(&mut self, entry: Entry, note: &StatusNote) -> Result<Reply, CommandError> {
        self.workflow_run(&note.workflow_run).and_then(WorkflowRun::commit_status).ok_or(CommandError::NoJob)?;
        self.change_workflow_run(entry, &note.workflow_run, |run| {
            run.new.commit.iter_mut().flat_map(|commit| &mut commit.status).for_each(|status| status.record(note));
        });
        Ok(Reply::Done)
    }

    /// The runs with a state to send, each with the run whose state that is. A commit has one status per workflow,
    /// which its newest run sends. A cancellation says nothing about the commit, so it hides no earlier result.
    pub(super) fn unreported_runs(&self) -> impl Iterator<Item = (&WorkflowRun, &WorkflowRun)> {
        self.index.workflow_runs.of_workflows.keys().flat_map(|workflow| {
            let mut of_commits: BTreeMap<&String, (&WorkflowRun, &WorkflowRun)> = BTreeMap::new();
            for run in self.runs_of(workflow).take(RUNS_SEARCHED_MAX).filter(|run| run.is_whole) {
                let Some(commit) = &run.new.commit else { continue };
                let (_, shown) = of_commits.entry(&commit.commit.sha).or_insert((run, run));
                if shown.commit_state() == CommitState::Cancelled && run.commit_state() != CommitState::Cancelled {
                    *shown = run;
                }
            }
            let mut due: Vec<_> = of_commits.into_values().collect();
            due.retain(|(run, shown)| run.when_to_send(shown.commit_state()).is_some());
            due.sort_by_key(|(run, _)| Reverse(run.number));
            due.into_iter().take(UNREPORTED_MAX)
        })
    }

    /// A run for the node that sends its status.
    pub(super) fn to_report(&self, run: &WorkflowRun, shown: &WorkflowRun) -> WorkflowRun {
        let mut told = self.told(run, false);
        told.new.inputs.clear();
        for status in told.new.commit.iter_mut().flat_map(|commit| &mut commit.status) {
            status.instead = (shown.new.id != run.new.id).then(|| (shown.new.id, shown.commit_state()));
        }
        told
    }

    /// The workflows in whose newest run with a request that request failed.
    pub(super) fn unreported_workflows(&self) -> Vec<UnreportedWorkflow> {
        let failed = self.index.workflow_runs.of_workflows.keys().filter_map(|workflow| {
            let mut statuses = self.runs_of(workflow).take(RUNS_SEARCHED_MAX).filter_map(WorkflowRun::commit_status);
            let last = statuses.find(|status| status.accepted.is_some() || status.failed.is_some())?;
            Some(UnreportedWorkflow { workflow: workflow.clone(), failed: last.failed.clone()? })
        });
        failed.take(FAILED_MAX).collect()
    }
}
