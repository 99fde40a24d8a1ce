//! Decides whether an event starts a workflow's run, and with which inputs. Pure.

use std::collections::BTreeSet;

use narun_core::ids::WorkflowName;
use narun_core::time::Wall;
use narun_ledger_core::event_queue::{Event, QueuedEvent, Source};
use narun_ledger_core::job::Job;
use narun_ledger_core::workflow_run::{NewWorkflowRun, Origin};

use crate::ClusterState;
use crate::events::{is_visible, to_json};
use crate::input::{Cause, StartWorkflow, Starter};
use crate::view::WorkflowView;

/// What has led to an event.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Causes {
    /// See [`NewWorkflowRun::causes`].
    pub(crate) workflows: Vec<WorkflowName>,
    /// See [`NewWorkflowRun::causers`].
    pub(crate) persons: BTreeSet<String>,
    /// See [`NewWorkflowRun::origins`].
    pub(crate) origins: Vec<Origin>,
}

/// The ledger's records of what an event is about, as far as it still has them.
#[derive(Default)]
pub(super) struct Records {
    pub(super) job: Option<Job>,
    /// The workflow run, or the run that the job is a step of.
    pub(super) run: Option<NewWorkflowRun>,
}

impl WorkflowView {
    /// Whether a trigger names this type of event, even if the workflow is paused.
    pub(super) fn listens_to(&self, kind: &str) -> bool {
        self.outline.as_ref().is_some_and(|outline| outline.triggers.wants(kind))
    }
}

impl ClusterState {
    /// The workflows that an event triggers. An event from before a workflow's deploy does not trigger it.
    pub(super) fn triggered_by(&self, event: &Event) -> Vec<WorkflowName> {
        let is_triggered =
            |it: &&WorkflowView| it.listens_to(&event.kind) && !it.file.is_paused && event.at >= it.file.at;
        self.workflows.values().filter(is_triggered).map(|it| it.name.clone()).collect()
    }

    /// The request for the run that a queued event starts, unless there is a reason against it.
    pub(super) fn start_for(
        &self,
        queued: &QueuedEvent,
        name: &WorkflowName,
        records: &Records,
    ) -> Option<StartWorkflow> {
        let QueuedEvent { id, source, event, .. } = queued;
        let workflow = self.workflows.get(name).filter(|it| it.listens_to(&event.kind) && !it.file.is_paused)?;
        let about = event.service.as_ref().unwrap_or(&event.subject);
        // A run would show the event to its deployer.
        let deployer = workflow.file.deployer.as_ref();
        let is_hidden = deployer.is_some_and(|it| !is_visible(&it.grant, &event.kind, about, records.job.as_ref()));
        let causes = self.causes_of(event, about, records);
        if is_hidden || causes.workflows.contains(name) {
            return None;
        }
        // The form of the API's event IDs, with which a client resumes at about this event.
        let index = if let Source::Ledger(cursor) = source { cursor.index } else { 0 };
        let key = format!("{id:016x}-0-{index}-{}", event.at.0);
        let inputs = workflow.outline.as_ref()?.triggers.of_events.filled("event", &to_json(event, &key));
        let by = Starter::trigger(&format!("event {}", event.kind));
        Some(StartWorkflow { name: name.clone(), inputs, key: Some(key), by, cause: Cause::Event(causes) })
    }

    /// What has caused an event: its workflow run or job, with whatever caused those, or else a change of its subject.
    fn causes_of(&self, event: &Event, about: &str, records: &Records) -> Causes {
        let mut causes = records.run.as_ref().map_or_else(Causes::default, |run| Causes {
            workflows: run.causes.iter().chain([&run.workflow]).cloned().collect(),
            persons: run.persons().cloned().collect(),
            origins: run.origins.clone(),
        });
        causes.persons.extend(records.job.as_ref().and_then(|job| job.new.submitter.clone()));
        if !event.kind.starts_with("workflow-") {
            let times = std::iter::once(event.at).chain(self.deployed_at(event, about));
            causes.origins.extend(times.map(|at| Origin { name: about.to_owned(), at }));
        }
        causes
    }

    /// When the revision of an event was deployed. Its rollout may end long afterwards.
    fn deployed_at(&self, event: &Event, service: &str) -> Option<Wall> {
        let view = self.view();
        let history = &view.service(service).filter(|_| event.kind.starts_with("revision-"))?.history;
        history.iter().find(|revision| Some(revision.number) == event.revision).map(|revision| revision.at)
    }
}
