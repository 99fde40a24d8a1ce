//! Client methods for jobs and queues. A shell.

use hyper::header::LINK;

use crate::endpoints::*;
use crate::wire::jobs::{CHANGED_HEADER, Job, JobDeleted, Jobs, NewJob, NewServiceJob, Queue, QueueChange, Submitted};
use crate::{Client, ClientError, LEDGER, decode};

/// A page of jobs.
#[derive(Debug)]
pub struct Page {
    pub jobs: Vec<Job>,
    pub has_more: bool,
    /// For [`Jobs::changed_after`].
    pub changed: u64,
}

methods! {
    /// Submits a job.
    submit_job(new: &NewJob) -> Submitted = SUBMIT_JOB.at([]).body(new).awaiting(LEDGER);
    /// Submits a job with the program and the settings of a service.
    submit_service_job(name: &str, new: &NewServiceJob) -> Submitted = SUBMIT_SERVICE_JOB.at([name]).body(new).awaiting(LEDGER);
    /// The job with this ID prefix.
    job(id: &str) -> Job = SHOW_JOB.at([id]).awaiting(LEDGER);
    /// The specification that a job was submitted with.
    job_spec(id: &str) -> NewJob = SHOW_JOB_SPECIFICATION.at([id]).awaiting(LEDGER);
    cancel_job(id: &str) -> Job = CANCEL_JOB.at([id]).awaiting(LEDGER);
    /// Resubmits a job.
    retry_job(id: &str) -> Submitted = RETRY_JOB.at([id]).awaiting(LEDGER);
    /// Deletes a finished job.
    delete_job(id: &str) -> JobDeleted = DELETE_JOB.at([id]).awaiting(LEDGER);
    /// All queues.
    queues() -> Vec<Queue> = LIST_QUEUES.at([]).awaiting(LEDGER);
    /// Changes a queue.
    change_queue(name: &str, change: &QueueChange) -> Queue = CHANGE_QUEUE.at([name]).body(change).awaiting(LEDGER);
}

impl Client {
    /// A page of jobs, newest first.
    pub async fn jobs(&self, wanted: &Jobs) -> Result<Page, ClientError> {
        let call = LIST_JOBS.at([]).query(wanted);
        let call = if wanted.timeout_ms > 0 { call.held(wanted.timeout_ms) } else { call.awaiting(LEDGER) };
        let (headers, body) = self.send(call).await?;
        let changed = headers.get(CHANGED_HEADER).and_then(|number| number.to_str().ok()?.parse().ok());
        Ok(Page { jobs: decode(&body)?, has_more: headers.contains_key(LINK), changed: changed.unwrap_or_default() })
    }
}
