//! Client methods for schedules and the ledger. A shell.

use crate::wire::Revised;
use crate::wire::cron::{Cron, CronHistory, HistoryWanted, Ledger, RunAsked, RunNow};
use crate::{Client, ClientError, LEDGER, escaped, query_text};

impl Client {
    /// All schedules, with their next due times and last runs.
    pub async fn crons(&self) -> Result<Vec<Cron>, ClientError> {
        self.awaiting(LEDGER).get("/v1/cron").await
    }

    /// The run history of a schedule.
    pub async fn cron_history(&self, name: &str, wanted: &HistoryWanted) -> Result<CronHistory, ClientError> {
        let limit = wanted.limit.map(|limit| limit.to_string());
        let pairs = [("node", &wanted.node), ("limit", &limit)];
        let pairs: Vec<_> = pairs.iter().filter_map(|(key, value)| Some((*key, value.as_ref()?))).collect();
        self.awaiting(LEDGER).get(&format!("{}?{}", path(name, "history"), query_text(&pairs))).await
    }

    /// The slots of a scheduled workflow, with their runs.
    pub async fn workflow_history(&self, name: &str, limit: Option<u64>) -> Result<CronHistory, ClientError> {
        let query = limit.map(|limit| format!("?limit={limit}")).unwrap_or_default();
        self.awaiting(LEDGER).get(&format!("/v1/workflows/{}/history{query}", escaped(name))).await
    }

    /// Requests a manual run of a schedule.
    pub async fn cron_run(&self, name: &str, run: &RunNow) -> Result<RunAsked, ClientError> {
        self.awaiting(LEDGER).post(&path(name, "run"), run).await
    }

    /// Pauses a schedule, so that no slot fires.
    pub async fn cron_pause(&self, name: &str) -> Result<Revised, ClientError> {
        self.post(&path(name, "pause"), &()).await
    }

    /// Resumes a paused or stopped schedule.
    pub async fn cron_resume(&self, name: &str) -> Result<Revised, ClientError> {
        self.post(&path(name, "resume"), &()).await
    }

    /// The status of the ledger.
    pub async fn ledger(&self) -> Result<Ledger, ClientError> {
        self.awaiting(LEDGER).get("/v1/ledger").await
    }
}

fn path(name: &str, verb: &str) -> String {
    format!("/v1/cron/{}/{verb}", escaped(name))
}
