//! Decides which slots and events start workflow runs. Pure.
//!
//! The ledger's leader applies these rules. Those for slots are the rules of 0.12.1, and apply only while a member runs
//! that version; afterwards a workflow's schedule is a cron job.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use narun_core::ids::ServiceName;
use narun_core::time::Wall;
use narun_crdt::workflow_file::WorkflowFile;
use narun_spec::schedule::Schedule;
use narun_spec::workflow::outline::Outline;
use narun_spec::{CatchUp, Concurrency, CronSpec};

use crate::run::Overlap;
use crate::time::Slot;
use crate::workflow_run::{NewWorkflowRun, Origin, WorkflowRunPage, WorkflowRunQuery};

/// Maximum number of missed slots examined.
const MISSED_MAX: usize = 1_000;

/// The workflows whose triggers are enabled.
#[derive(Default)]
pub struct Triggers(BTreeMap<ServiceName, Triggered>);

/// A workflow whose triggers are enabled.
pub struct Triggered {
    pub name: ServiceName,
    pub file: Arc<WorkflowFile>,
    pub workflow: Arc<Outline>,
    schedule: Option<Schedule>,
}

impl Triggers {
    /// Updates the workflows from the catalog.
    pub fn update(&mut self, workflows: &[(&ServiceName, &Arc<WorkflowFile>, &Arc<Outline>)]) {
        self.0.retain(|name, known| {
            workflows.iter().any(|(one, file, _)| *one == name && Arc::ptr_eq(file, &known.file))
        });
        for &(name, file, workflow) in workflows {
            if self.0.contains_key(name) || file.is_paused {
                continue;
            }
            let workflow = workflow.clone();
            let schedule = workflow.triggers.cron.as_ref().and_then(|cron| cron.slots(name.as_str()).ok());
            self.0.insert(name.clone(), Triggered { name: name.clone(), file: file.clone(), workflow, schedule });
        }
    }

    /// The event types that trigger any workflow, separated by commas.
    pub fn event_kinds(&self) -> String {
        let kinds = self.0.values().flat_map(|known| &known.workflow.triggers.events);
        kinds.map(String::as_str).collect::<Vec<_>>().join(",")
    }

    /// The workflows that an event triggers. An event from before a workflow's deploy does not trigger it.
    pub fn for_event(&self, kind: &str, timestamp: &str) -> Vec<&Triggered> {
        let wants =
            |known: &&Triggered| known.workflow.triggers.wants(kind) && timestamp >= known.file.at.to_string().as_str();
        self.0.values().filter(wants).collect()
    }

    /// The workflows that have had a slot since their deploy. Only the ledger knows which slots are already decided.
    pub fn due(&self, now: Wall) -> Vec<&Triggered> {
        let has_slot =
            |known: &&Triggered| known.schedule.as_ref().is_some_and(|schedule| is_due(schedule, known.file.at, now));
        self.0.values().filter(has_slot).collect()
    }
}

impl Triggered {
    /// The slot to start now, with its overlap policy. `page` is the ledger's response to [`open_runs`].
    pub fn next_slot(&self, page: &WorkflowRunPage, now: Wall) -> Option<(Slot, Overlap)> {
        let (schedule, cron) = (self.schedule.as_ref()?, self.workflow.triggers.cron.as_ref()?);
        let after = page.slots.get(&self.name).map_or(self.file.at, |last| last.wall().max(self.file.at));
        let has_open = page
            .workflow_runs
            .iter()
            .any(|run| run.is_whole && run.new.workflow == self.name && run.new.slot.is_some());
        let slot = slot_of(schedule, cron, after, now, has_open)?;
        let overlap = match cron.policy.concurrency {
            Concurrency::Allow => Overlap::Allow,
            Concurrency::Skip => Overlap::Skip,
            Concurrency::Replace => Overlap::Replace,
        };
        Some((Slot::at(slot), overlap))
    }

    /// Whether the workflow is among the [`causes`] of an event. Such an event must not trigger the workflow again.
    pub fn is_among(&self, causes: &[ServiceName]) -> bool {
        causes.contains(&self.name)
    }
}

/// The query for the unfinished runs and the last decided slots.
pub fn open_runs() -> WorkflowRunQuery {
    WorkflowRunQuery {
        states: vec!["running".into(), "waiting".into()],
        limit: 200,
        with_slots: true,
        ..WorkflowRunQuery::default()
    }
}

/// The workflows that cause the events of a run: the workflows that led to the run, and its own workflow.
pub fn causes(run: NewWorkflowRun) -> Causes {
    let persons = run.persons().cloned().collect();
    Causes { workflows: run.causes.into_iter().chain([run.workflow]).collect(), persons, origins: run.origins }
}

/// What has led to an event.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Causes {
    /// See [`NewWorkflowRun::causes`].
    pub workflows: Vec<ServiceName>,
    /// See [`NewWorkflowRun::causers`].
    pub persons: BTreeSet<String>,
    /// See [`NewWorkflowRun::origins`].
    pub origins: Vec<Origin>,
}

fn is_due(schedule: &Schedule, after: Wall, now: Wall) -> bool {
    schedule.last_at_or_before(now).is_some_and(|last| last > after)
}

/// Selects the slot after `after` that should run now, according to the schedule's policies.
fn slot_of(schedule: &Schedule, cron: &CronSpec, after: Wall, now: Wall, has_open: bool) -> Option<Wall> {
    let policy = &cron.policy;
    let last = schedule.last_at_or_before(now).filter(|last| *last > after && !policy.suspend)?;
    let is_late = |slot: Wall| slot.plus(Duration::from_secs(policy.starting_deadline_seconds)) < now;
    match policy.catch_up {
        CatchUp::None => Some(last).filter(|last| !is_late(*last)),
        // A late slot waits for the active run: it is neither skipped nor run concurrently.
        CatchUp::Latest => Some(last).filter(|last| !is_late(*last) || !has_open),
        CatchUp::All { window_seconds } => {
            let from = Wall(now.0.saturating_sub(window_seconds.saturating_mul(1_000))).max(after);
            let first = schedule.slots_between(from, now, MISSED_MAX).next()?;
            Some(first).filter(|first| !is_late(*first) || !has_open)
        }
    }
}

#[cfg(test)]
mod tests {
    use narun_spec::workflow::Workflow;

    use super::*;
    use crate::workflow_run::tests::run;

    #[test]
    fn due_slots_follow_the_policies() {
        let slot = |on: &str, after: u64, now: u64, has_open: bool| {
            let text = format!("name: w\non: {{cron: {on}}}\nsteps: [{{run: a}}]\n");
            let workflow = Workflow::parse(&text).unwrap();
            let cron = workflow.triggers.cron.unwrap();
            let schedule = cron.slots("w").unwrap();
            // In minutes.
            slot_of(&schedule, &cron, Wall(after * 60_000), Wall(now * 60_000), has_open).map(|slot| slot.0 / 60_000)
        };
        assert_eq!(slot("'*/10 * * * *'", 100, 109, false), None);
        assert_eq!(slot("'*/10 * * * *'", 100, 110, true), Some(110));
        // Several were missed.
        assert_eq!(slot("'*/10 * * * *'", 100, 135, false), Some(130));
        assert_eq!(slot("'*/10 * * * *'", 100, 135, true), None);
        assert_eq!(slot("{schedule: '*/10 * * * *', catchUp: none}", 100, 135, false), None);
        assert_eq!(slot("{schedule: '*/10 * * * *', catchUp: all}", 100, 135, false), Some(110));
        assert_eq!(slot("{schedule: '*/10 * * * *', suspend: true}", 100, 110, false), None);
    }

    fn name(text: &str) -> ServiceName {
        ServiceName::new(text).unwrap()
    }

    fn minute(number: u64) -> Wall {
        Wall(number * 60_000)
    }

    /// The file of the workflow `w`, deployed at minute 100.
    fn file(on: &str) -> WorkflowFile {
        let text = format!("name: w\non: {on}\nsteps: [{{run: a}}]\n");
        WorkflowFile {
            deployer: None,
            images: Vec::new(),
            number: 1,
            text,
            at: minute(100),
            by: String::new(),
            is_paused: false,
            scheduled_since: None,
            resumed_at: None,
            earlier: Vec::new(),
        }
    }

    fn triggers(on: &str) -> Triggers {
        let mut triggers = Triggers::default();
        update(&mut triggers, Some(file(on)));
        triggers
    }

    fn update(triggers: &mut Triggers, file: Option<WorkflowFile>) {
        let outline = file.as_ref().map(|file| Arc::new(Outline::of(&Workflow::parse(&file.text).unwrap())));
        let (name, both) = (name("w"), file.map(Arc::new).zip(outline));
        triggers.update(&both.iter().map(|(file, outline)| (&name, file, outline)).collect::<Vec<_>>());
    }

    #[test]
    fn paused_and_deleted_workflows_have_no_triggers() {
        for (file, kinds) in [
            (Some(file("{events: [node-down, job]}")), "node-down,job"),
            (Some(WorkflowFile { is_paused: true, ..file("{events: [job]}") }), ""),
            (None, ""),
        ] {
            let mut triggers = triggers("{events: [job]}");
            update(&mut triggers, file);
            assert_eq!(triggers.event_kinds(), kinds);
        }
    }

    #[test]
    fn only_matching_events_since_the_deploy_trigger_a_workflow() {
        let triggers = triggers("{events: [job]}");
        for (kind, at, count) in [("job-ended", 100, 1), ("job-ended", 99, 0), ("node-down", 101, 0)] {
            assert_eq!(triggers.for_event(kind, &minute(at).to_string()).len(), count, "{kind} at {at}");
        }
    }

    #[test]
    fn a_workflow_does_not_trigger_itself() {
        let triggers = triggers("{events: [job]}");
        for (workflow, earlier, is_loop) in [("w", "x", true), ("x", "w", true), ("x", "y", false)] {
            let new = NewWorkflowRun { workflow: name(workflow), causes: vec![name(earlier)], ..run(Vec::new()).new };
            assert_eq!(triggers.0[&name("w")].is_among(&causes(new).workflows), is_loop, "{earlier}, then {workflow}");
        }
    }

    #[test]
    fn the_next_slot_follows_the_deploy_and_the_last_decided_slot() {
        let triggers = triggers("{cron: '*/10 * * * *'}");
        let manual = run(Vec::new());
        let mut scheduled = manual.clone();
        scheduled.new.slot = Some(Slot::at(minute(110)));
        for (decided, open, now, expected) in [
            (None, None, 109, None),
            (None, None, 110, Some(110)),
            (Some(90), None, 109, None),
            (Some(110), None, 110, None),
            // A late slot waits only for a run of the schedule.
            (Some(110), Some(manual), 135, Some(130)),
            (Some(110), Some(scheduled), 135, None),
        ] {
            let page = WorkflowRunPage {
                workflow_runs: open.into_iter().collect(),
                slots: decided.map(|last| (name("w"), Slot::at(minute(last)))).into_iter().collect(),
                ..WorkflowRunPage::default()
            };
            let next = triggers.due(minute(now)).first().and_then(|due| due.next_slot(&page, minute(now)));
            assert_eq!(next.map(|(slot, _)| slot.wall()), expected.map(minute), "{decided:?} at {now}");
        }
    }
}
