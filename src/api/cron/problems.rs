//! Collects problems with cron specs, for the cluster status. Wiring.

use std::time::Duration;

use narun_client::wire::Problem;
use narun_engine::compat::Feature;
use narun_engine::view::{ServiceView, View};
use narun_ledger::question::{Answer, FailedCronJob, Question};

use crate::ApiState;
use crate::explain::cron::problems::{failure, is_fired, unrunnable};

/// Timeout of the query for failed runs. It is short because the status request waits for it.
const ASK_WITHIN: Duration = Duration::from_millis(1_500);

/// Reports cron specs that no node can run, and, if the ledger `answers`, those whose last run failed.
pub(crate) async fn problems(state: &ApiState, view: &View, answers: bool) -> Vec<Problem> {
    let crons: Vec<&ServiceView> =
        view.services.iter().map(AsRef::as_ref).filter(|service| is_fired(service)).collect();
    let mut problems: Vec<Problem> = crons.iter().filter_map(|service| unrunnable(view, service)).collect();
    let is_new =
        view.nodes.iter().filter_map(|node| node.version.as_deref()).all(|text| Feature::FailedRunsQuery.is_in(text));
    if answers
        && is_new
        && !crons.is_empty()
        && let Ok(Answer::Failed(failed)) = tokio::time::timeout(ASK_WITHIN, state.ledger.ask(Question::Failed)).await
    {
        let is_there = |one: &&FailedCronJob| crons.iter().any(|service| service.name == one.cron_job.name);
        problems.extend(failed.iter().filter(is_there).map(|one| failure(view, one)));
    }
    problems
}
