//! `narun compat airunner list`. Wiring.

use std::time::Duration;

use clap::Args;

use narun_compat::airunner::Calls;
use narun_compat::airunner::messages::{JOB_STATES, Job, ListJobsRequest, ListJobsResponse};

use super::within;
use crate::console::failure::Failure;
use crate::console::output::Output;
use crate::console::table::table;

/// airunner's time limit for a list.
const LIST_WITHIN: Duration = Duration::from_secs(30);

/// airunner's interval for `--watch`.
const WATCH_EVERY: Duration = Duration::from_secs(5);

/// List the jobs of airunner, newest first
#[derive(Args, Debug)]
pub(super) struct List {
    /// Show only jobs in this queue
    #[arg(long)]
    queue: Option<String>,
    /// Show only jobs in this state: scheduled, running, completed, failed or cancelled
    #[arg(long, value_parser = |text: &str| JOB_STATES.parse(text))]
    state: Option<i32>,
    /// Number of the page
    #[arg(long, value_name = "N", default_value_t = 1)]
    page: i32,
    /// Number of jobs per page
    #[arg(long, value_name = "N", default_value_t = 20)]
    page_size: i32,
    /// Print the list again whenever it has changed
    #[arg(long)]
    watch: bool,
}

impl List {
    pub(super) async fn run(self, calls: &impl Calls, output: &mut Output) -> Result<(), Failure> {
        let Self { queue, state, page, page_size, watch } = self;
        let request = ListJobsRequest { queue: queue.unwrap_or_default(), state: state.unwrap_or(0), page, page_size };
        let mut shown = String::new();
        loop {
            let text = text(page, within(LIST_WITHIN, calls.list(request.clone())).await?);
            if text != shown {
                output.bytes(&text)?;
                output.flush()?;
                shown = text;
            }
            if !watch || output.has_lost_reader() {
                return Ok(());
            }
            tokio::time::sleep(WATCH_EVERY).await;
        }
    }
}

fn text(page: i32, ListJobsResponse { jobs, last_page }: ListJobsResponse) -> String {
    let row = |job: Job| {
        let mut params = job.job_params.unwrap_or_default();
        let created = job.created_at.unwrap_or_default().time().format("%Y-%m-%d %H:%M:%S").to_string();
        let (queue, state) = (params.metadata.remove("queue").unwrap_or_default(), JOB_STATES.name(job.state));
        [job.job_id, queue, state.to_owned(), params.repository, params.owner, created]
    };
    let rows = match jobs.is_empty() {
        true => "No jobs found.\n".to_owned(),
        false => table(["Job ID", "Queue", "State", "Repository", "Owner", "Created At"], jobs.into_iter().map(row)),
    };
    format!("Jobs (page: {page}/{last_page}):\n{rows}")
}
