//! Client methods for schedules and the ledger. A shell.

use crate::LEDGER;
use crate::endpoints::*;
use crate::wire::Revised;
use crate::wire::cron::{Cron, CronHistory, HistoryWanted, Ledger, RunAsked, RunNow};

methods! {
    /// All schedules, with their next due times and last runs.
    crons() -> Vec<Cron> = LIST_SCHEDULES.at([]).awaiting(LEDGER);
    /// The run history of a schedule.
    cron_history(name: &str, wanted: &HistoryWanted) -> CronHistory =
        LIST_SLOTS.at([name]).query(wanted).awaiting(LEDGER);
    /// The slots of a scheduled workflow, with their runs.
    workflow_history(name: &str, limit: Option<u64>) -> CronHistory =
        SHOW_WORKFLOW_HISTORY.at([name]).query(&HistoryWanted { node: None, limit }).awaiting(LEDGER);
    /// Requests a manual run of a schedule.
    cron_run(name: &str, run: &RunNow) -> RunAsked = RUN_SCHEDULE.at([name]).body(run).awaiting(LEDGER);
    /// Pauses a schedule, so that no slot fires.
    cron_pause(name: &str) -> Revised = PAUSE_SCHEDULE.at([name]);
    /// Resumes a paused or stopped schedule.
    cron_resume(name: &str) -> Revised = RESUME_SCHEDULE.at([name]);
    /// The status of the ledger.
    ledger() -> Ledger = SHOW_LEDGER.at([]).awaiting(LEDGER);
}
