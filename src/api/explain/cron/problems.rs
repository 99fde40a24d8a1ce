//! Describes problems with cron specs. Pure.

use narun_client::wire::Problem;
use narun_core::reason::Reason;
use narun_engine::view::{ServiceView, View};
use narun_ledger::question::FailedCronJob;
use narun_spec::RunMode;

use super::barred::{barred, can_run};
use super::{is_suspended, rows};
use crate::cluster::ledger::name_of;

/// Whether the service is a cron spec whose slots fire.
pub(crate) fn is_fired(service: &ServiceView) -> bool {
    matches!(service.current.spec.mode, RunMode::Cron(_)) && !is_suspended(&service.current)
}

/// The problem of a cron spec that no node can run.
pub(crate) fn unrunnable(view: &View, service: &ServiceView) -> Option<Problem> {
    if view.nodes.iter().any(|node| can_run(node, service)) {
        return None;
    }
    let reasons = barred(view, service).into_iter().map(|barred| format!("{} ({})", barred.node, barred.reason));
    Some(Problem {
        subject: service.name.to_string(),
        message: format!("no node can run this schedule: {}", reasons.collect::<Vec<_>>().join("; ")),
        hint: "make one of these nodes available, or deploy with different nodes, constraints or binaries".to_owned(),
    })
}

/// The problem of a cron job whose last run failed.
pub(crate) fn failure(view: &View, FailedCronJob { cron_job, run }: &FailedCronJob) -> Problem {
    let row = rows::row_of_run(run, &|key| name_of(view, key));
    let on = row.node.map_or_else(String::new, |node| format!(" on {node}"));
    let why = row.error.or_else(|| row.exit_code.map(|code| format!("exited with code {code}")));
    let why = why.map_or_else(String::new, |why| format!(": {why}"));
    let id = row.run_id.unwrap_or_default();
    Problem {
        subject: cron_job.name.to_string(),
        message: Reason::LastRunFailed {
            due: format!("{}{on}", row.scheduled_at),
            outcome: format!("{}{why}", row.status),
        }
        .to_string(),
        hint: format!("`narun logs {} --run {}` shows its output", cron_job.name, id.get(..10).unwrap_or(&id)),
    }
}

#[cfg(test)]
mod tests {
    use narun_ledger::run::{Run, RunStatus};

    use super::*;
    use crate::testing::cron::{cron_job, ended, run};
    use crate::testing::view;

    #[test]
    fn a_failed_run_is_told_with_its_cause() {
        let run = Run { end: Some(ended(RunStatus::Failure, Some(4))), ..run(60) };
        let problem = failure(&view(), &FailedCronJob { cron_job: cron_job(None), run });
        assert_eq!(problem.subject, "nightly");
        assert!(problem.message.contains("on n1, ended with failure: exited with code 4"), "{}", problem.message);
        assert!(problem.hint.contains("--run ababababab`"), "{}", problem.hint);
    }
}
