//! Finds the jobs that were submitted for one tool. A shell.

use narun_client::wire::jobs::{Job, Jobs};
use narun_client::{Client, ClientError};
use narun_spec::ServiceSpec;

use crate::origin::{Origin, TOOL_KEY};

/// Number of concurrent requests for the details of a list.
pub(crate) const LOOKUPS_AT_ONCE: usize = 8;

/// Maximum number of jobs listed. Both tools need the whole list: k1s has no pages, and airunner counts them.
const LISTED_MAX: usize = 10_000;

/// The largest page that a node returns.
const PAGE_LEN: u32 = 200;

/// The tool's jobs that `origin` sees and that match `filter`, newest first.
pub(crate) async fn jobs(client: &Client, origin: &Origin, tool: &str, filter: Jobs) -> Result<Vec<Job>, ClientError> {
    let mut wanted = Jobs { metadata: Some(origin.filter(TOOL_KEY, tool)), limit: Some(PAGE_LEN), ..filter };
    let mut jobs = Vec::new();
    loop {
        let page = client.jobs(&wanted).await?;
        wanted.before = page.jobs.last().map(|job| job.number);
        jobs.extend(page.jobs);
        if !page.has_more || wanted.before.is_none() || jobs.len() >= LISTED_MAX {
            return Ok(jobs);
        }
    }
}

/// The whole ID of a job that `origin` sees. `id` may be a prefix, which could name another job later.
pub(crate) async fn id(client: &Client, origin: &Origin, tool: &str, id: &str) -> Result<Option<String>, ClientError> {
    let job = unless_gone(client.job(id).await)?;
    Ok(job.filter(|job| origin.sees_job(tool, &job.metadata)).map(|job| job.job_id))
}

/// The specification of a job, unless the job was deleted or a later version wrote it.
pub(crate) async fn spec(client: &Client, id: &str) -> Result<Option<ServiceSpec>, ClientError> {
    Ok(unless_gone(client.job_spec(id).await)?.and_then(|job| ServiceSpec::from_yaml(&job.spec).ok()))
}

pub(crate) fn unless_gone<T>(found: Result<T, ClientError>) -> Result<Option<T>, ClientError> {
    found.map(Some).or_else(|error| if error.is_not_found() { Ok(None) } else { Err(error) })
}
