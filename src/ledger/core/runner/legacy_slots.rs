//! Decides which slot of a workflow starts a run, by the rules of 0.12.1. Pure.
//!
//! The ledger's leader applies these rules while a member runs that version. The ledger then accepts each slot once,
//! and never after a later slot, so two nodes that both believe they lead do no harm. Afterwards a workflow's schedule
//! is a cron job.

use std::time::Duration;

use narun_core::ids::WorkflowName;
use narun_core::time::Wall;
use narun_spec::schedule::Schedule;
use narun_spec::{CatchUp, Concurrency, CronSpec};

use crate::run::Overlap;
use crate::time::Slot;
use crate::workflow_run::{WorkflowRunPage, WorkflowRunQuery};

/// Maximum number of missed slots examined.
const MISSED_MAX: usize = 1_000;

/// The slot of the workflow `name` to start now, with its overlap policy. `page` is the ledger's response to
/// [`open_runs`].
pub fn next_slot(
    name: &WorkflowName,
    cron: &CronSpec,
    deployed_at: Wall,
    page: &WorkflowRunPage,
    now: Wall,
) -> Option<(Slot, Overlap)> {
    let schedule = cron.slots(name.as_str()).ok()?;
    let after = page.slots.get(name).map_or(deployed_at, |last| last.wall().max(deployed_at));
    let has_open =
        page.workflow_runs.iter().any(|run| run.is_whole && run.new.workflow == *name && run.new.slot.is_some());
    let slot = slot_of(&schedule, cron, after, now, has_open)?;
    let overlap = match cron.policy.concurrency {
        Concurrency::Allow => Overlap::Allow,
        Concurrency::Skip => Overlap::Skip,
        Concurrency::Replace => Overlap::Replace,
    };
    Some((Slot::at(slot), overlap))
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

    fn name(text: &str) -> WorkflowName {
        WorkflowName::new(text).unwrap()
    }

    fn minute(number: u64) -> Wall {
        Wall(number * 60_000)
    }

    #[test]
    fn the_next_slot_follows_the_deploy_and_the_last_decided_slot() {
        let workflow = Workflow::parse("name: w\non: {cron: '*/10 * * * *'}\nsteps: [{run: a}]\n").unwrap();
        let cron = workflow.triggers.cron.unwrap();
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
            let next = next_slot(&name("w"), &cron, minute(100), &page, minute(now));
            assert_eq!(next.map(|(slot, _)| slot.wall()), expected.map(minute), "{decided:?} at {now}");
        }
    }
}
