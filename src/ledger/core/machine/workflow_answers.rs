//! Queries about workflow runs, from the nodes that run their steps and from users. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};

use narun_core::ids::WorkflowRunId;
use narun_spec::workflow::graph::{Facts, Outcome};
use narun_spec::workflow::recipe::{Archive, Context, LARGE_PLAN_SOURCE, MISSING_ARTIFACTS_MAX};
use narun_spec::workflow::title;

use super::Machine;
use crate::job::{Job, PAGE_MAX};
use crate::workflow_run::{NewWorkflowRun, WorkflowRun, WorkflowRunPage, WorkflowRunQuery};

/// The data about its workflow run that a step receives when it starts.
pub(super) struct Told {
    /// The results of other steps, as JSON.
    pub(super) context: String,
    /// The plan that the step applies, with its name.
    pub(super) plan: Option<(String, String)>,
    /// Each archive with the name of the step that produced it.
    pub(super) archives: Vec<(String, Archive)>,
    pub(super) workspace: String,
}

impl Machine {
    /// The log index of the last change to the given run, or to any run.
    pub fn last_change_of_workflow_run(&self, id: Option<&WorkflowRunId>) -> u64 {
        match id {
            // Removal counts as a change.
            Some(id) => self.workflow_run(id).map_or(self.state.applied, |workflow_run| workflow_run.changed),
            None => self.index.workflow_runs.changed,
        }
    }

    /// The workflow data for a job that is a step and has not started yet.
    pub(super) fn told_to(&self, job: &Job) -> Option<Told> {
        let of = job.new.step.filter(|_| !job.run.is_started && job.run.end.is_none())?;
        let workflow_run = self.workflow_run(&of.workflow_run)?;
        let step = workflow_run.steps.get(of.step as usize)?;
        let archive_of = |from: &u32| {
            let from = workflow_run.steps.get(*from as usize)?;
            Some((title(&from.name, &from.link.matrix), from.end.as_ref()?.report.archive?))
        };
        let planned = step.applies.and_then(|plan| workflow_run.steps.get(plan as usize));
        let large_plan = planned.and_then(|step| step.end.as_ref()?.report.large_plan);
        let large_plan = large_plan.map(|plan| (LARGE_PLAN_SOURCE.to_owned(), plan));
        let archives = step.takes.iter().filter_map(archive_of).chain(large_plan).collect();
        let plan = planned.and_then(|step| step.end.as_ref()?.report.plan.as_ref());
        let plan = plan.map(|plan| (plan.name.clone(), plan.sealed.clone()));
        let missing = |from: &u32| {
            let from = workflow_run.steps.get(*from as usize)?;
            let end = from.end.as_ref().filter(|end| end.report.archive.is_none())?;
            // A step that is included with `uses` may succeed without having `artifacts`.
            (end.report.has_archive || end.outcome != Outcome::Succeeded).then(|| title(&from.name, &from.link.matrix))
        };
        let missing_artifacts = step.takes.iter().filter_map(missing).take(MISSING_ARTIFACTS_MAX).collect();
        let context = serde_json::to_string(&Context { missing_artifacts, ..workflow_run.context(of.step) }).ok()?;
        Some(Told { context, plan, archives, workspace: step.link.workspace.clone() })
    }

    /// Lists workflow runs, newest first.
    pub fn workflow_runs(&self, query: &WorkflowRunQuery) -> WorkflowRunPage {
        let limit = usize::try_from(query.limit.clamp(1, PAGE_MAX)).unwrap_or(usize::MAX);
        let mut page = WorkflowRunPage { changed: self.index.workflow_runs.changed, ..WorkflowRunPage::default() };
        if query.with_slots {
            page.slots.clone_from(&self.state.workflow_runs.slots);
        }
        let index = &self.index.workflow_runs;
        // A run whose steps are still arriving may never start.
        let found = |number: &u64| self.workflow_run(index.numbers.get(number)?).filter(|run| run.is_whole);
        if query.is_unreported {
            page.workflow_runs =
                self.unreported_runs().take(limit).map(|(run, shown)| self.to_report(run, shown)).collect();
            return page;
        }
        if query.is_newest {
            let newest = index.of_workflows.values().filter_map(|numbers| numbers.iter().rev().find_map(found));
            page.workflow_runs = newest.map(|workflow_run| self.told(workflow_run, false)).collect();
            // The inputs and groups of all runs would not fit in one message.
            page.workflow_runs.iter_mut().for_each(|run| (run.new.inputs, run.new.group) = Default::default());
            return page;
        }
        if let Some(id) = query.id.as_ref().and_then(|digits| digits.parse().ok()) {
            let run = self.workflow_run(&id).filter(|run| run.is_whole && query.wants(run));
            page.workflow_runs.extend(run.map(|run| self.told(run, true)));
            return page;
        }
        let upto = (Unbounded, Excluded(query.before.unwrap_or(u64::MAX)));
        let none = BTreeSet::new();
        let numbers: Box<dyn Iterator<Item = &u64>> = match &query.workflow {
            Some(workflow) => Box::new(index.of_workflows.get(workflow).unwrap_or(&none).range(upto).rev()),
            None => Box::new(index.numbers.range(upto).rev().map(|(number, _)| number)),
        };
        for number in numbers {
            let Some(workflow_run) = found(number).filter(|workflow_run| query.wants(workflow_run)) else { continue };
            if page.workflow_runs.len() == limit {
                page.next = Some(number + 1);
                break;
            }
            page.workflow_runs.push(self.told(workflow_run, query.id.is_some()));
        }
        page
    }

    /// Copies a run for a response. If `is_whole`, adds the node of each running step; otherwise omits steps and texts.
    pub(super) fn told(&self, workflow_run: &WorkflowRun, is_whole: bool) -> WorkflowRun {
        if !is_whole {
            let new = NewWorkflowRun { text: String::new(), ..workflow_run.new.clone() };
            let (steps, brief) = (Vec::new(), Some(workflow_run.brief()));
            let (workspaces, archives_until) = (BTreeMap::new(), None);
            return WorkflowRun { new, steps, brief, workspaces, archives_until, ..*workflow_run };
        }
        let mut workflow_run = workflow_run.clone();
        for step in &mut workflow_run.steps {
            if let Some(job) = step.run.filter(|_| step.end.is_none()).and_then(|run| self.job(&run)) {
                (step.node, step.started) = (job.run.node, job.run.started);
            }
            (step.job, step.shared) = (None, None);
        }
        workflow_run
    }
}

impl WorkflowRunQuery {
    fn wants(&self, workflow_run: &WorkflowRun) -> bool {
        let Self { id, workflow, states, before: _, limit: _, with_slots: _, is_newest: _, is_unreported: _ } = self;
        id.as_ref().is_none_or(|digits| workflow_run.new.id.to_string().starts_with(digits))
            && workflow.as_ref().is_none_or(|name| *name == workflow_run.new.workflow)
            && (states.is_empty() || states.contains(&workflow_run.brief().state))
    }
}
