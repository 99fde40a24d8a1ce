//! Jobs and workflow runs end, and their records match what ran.

use narun_core::ids::WorkflowName;
use narun_ledger::command::CronKey;
use narun_ledger::job::{JobQuery, JobState};
use narun_ledger::question::{Answer, Question};
use narun_ledger::run::Trigger;
use narun_ledger::time::Slot;

use super::{Verdicts, verdict};
use crate::invariants::{Check, work};
use crate::operator::in_states;
use crate::search::history::History;
use crate::search::operations::Kind;
use crate::search::operations::work::{TIMER, WIDE};
use crate::search::user::User;
use crate::stamps::Stamp;

/// The interval of the scheduled workflow, in seconds.
const EVERY: usize = 10;

/// The number of steps of the workflow [`WIDE`].
const WIDE_STEPS: usize = 5;

/// Records the ledger's runs of the scheduled workflow, which a restore erases, and checks that each slot has a record.
pub(in crate::search) async fn note_slots(user: User) -> Option<()> {
    let name = WorkflowName::new(TIMER).unwrap();
    let Answer::History(account) = user.node().ask(Question::History { cron_job: CronKey::of_workflow(&name) }).await
    else {
        return None;
    };
    let (account, mut history, mut slots) = (account?, user.history.lock(), Vec::new());
    for run in &account.runs {
        let Trigger::Slot(slot) = run.trigger else { continue };
        history.slot_runs.entry(slot).or_default().extend(run.workflow_run.map(|id| id.to_string()));
        slots.push(slot);
    }
    let oldest = slots.iter().min().filter(|_| !history.has(&name.to_service_name(), &[Kind::DeleteWorkflow]))?;
    for slot in (oldest.0..=account.cursor.0).step_by(EVERY).map(Slot) {
        let is_gap = account.gaps.iter().any(|gap| (gap.first..=gap.last).contains(&slot));
        let what = || format!("the slot {slot} of {name} has no record, or two: {:?}", account.gaps);
        user.trace.check(Check::SlotsAreRecorded, slots.contains(&slot) != is_gap, what);
    }
    Some(())
}

pub(in crate::search) fn judge_stamps(stamps: &[Stamp], history: &History) -> Verdicts {
    let steps = || stamps.iter().filter_map(|stamp| stamp.step.as_ref());
    let once =
        steps().next().map(|_| work::steps_run_once(stamps).and(work::slots_run_once(stamps, &history.slot_runs)));
    let fresh = steps().any(|step| step.applies_plan).then(|| work::plans_are_fresh(stamps));
    [(Check::StepsRunOnce, once), (Check::PlansAreFresh, fresh)]
        .into_iter()
        .filter_map(|(it, result)| Some((it, result?)))
        .collect()
}

/// Asks the ledger for unfinished work, and for the runs that have succeeded.
pub(in crate::search) async fn judge_ledger(user: User, stamps: Vec<Stamp>) -> Option<Verdicts> {
    let runs = user.node().workflow_runs(in_states(None, &["running"])).await?;
    let query = JobQuery { states: vec![JobState::Queued, JobState::Running], limit: 200, ..JobQuery::default() };
    let Answer::Jobs(page) = user.node().ask(Question::Jobs(query)).await else { return None };
    let is_plain = |id: &str| !user.history.lock().disturbed.contains(id);
    let jobs = page.jobs.iter().filter(|job| job.new.step.is_none() && is_plain(&job.run.id.to_string()));
    let runs = runs.iter().filter(|run| run.new.workflow.as_str() != TIMER);
    let open: Vec<String> =
        jobs.map(|job| format!("{:?}", job.run)).chain(runs.map(|run| format!("{:?}", run.brief()))).collect();
    let mut verdicts = vec![verdict(Check::WorkEnds, open.is_empty(), || format!("{open:?} are open"))];
    for run in user.node().workflow_runs(in_states(Some(WIDE), &["succeeded"])).await? {
        let id = run.new.id.to_string();
        let ran = stamps.iter().filter(|stamp| stamp.step.as_ref().is_some_and(|step| step.run == id)).count();
        if user.history.lock().started.contains(&run.new.id) {
            verdicts.push(verdict(Check::SuccessIsTrue, ran == WIDE_STEPS, || format!("{ran} steps of {id} ran")));
        }
    }
    Some(verdicts)
}
