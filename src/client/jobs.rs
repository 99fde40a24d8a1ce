//! Client methods for jobs and queues. A shell.

use hyper::Method;
use hyper::header::LINK;

use crate::wire::jobs::{CHANGED_HEADER, Job, JobDeleted, Jobs, NewJob, Queue, QueueChange, Submitted};
use crate::{Client, ClientError, LEDGER, decode, empty, escaped, query_text, whole};

/// A page of jobs.
#[derive(Debug)]
pub struct Page {
    pub jobs: Vec<Job>,
    pub has_more: bool,
    /// For [`Jobs::changed_after`].
    pub changed: u64,
}

impl Client {
    /// Submits a job.
    pub async fn submit_job(&self, new: &NewJob) -> Result<Submitted, ClientError> {
        self.awaiting(LEDGER).post("/v1/jobs", new).await
    }

    /// A page of jobs, newest first.
    pub async fn jobs(&self, wanted: &Jobs) -> Result<Page, ClientError> {
        let texts = [
            ("state", &wanted.state),
            ("queue", &wanted.queue),
            ("owner", &wanted.owner),
            ("metadata", &wanted.metadata),
        ];
        let numbers = [
            ("limit", wanted.limit.map(u64::from)),
            ("before", wanted.before),
            ("changed_after", wanted.changed_after),
            ("timeout_ms", Some(wanted.timeout_ms).filter(|millis| *millis > 0)),
        ];
        let mut pairs: Vec<(&str, String)> =
            texts.into_iter().filter_map(|(key, value)| Some((key, value.clone()?))).collect();
        pairs.extend(numbers.into_iter().filter_map(|(key, value)| Some((key, value?.to_string()))));
        let pairs: Vec<(&str, &String)> = pairs.iter().map(|(key, value)| (*key, value)).collect();
        let path = format!("/v1/jobs?{}", query_text(&pairs));
        let patient = if wanted.timeout_ms > 0 { self.holding(wanted.timeout_ms) } else { self.awaiting(LEDGER) };
        let answer = async {
            let response = self.respond(Method::GET, &path, empty()).await?;
            let has_more = response.headers().contains_key(LINK);
            let changed = response.headers().get(CHANGED_HEADER).and_then(|number| number.to_str().ok()?.parse().ok());
            Ok(Page { jobs: decode(&whole(response).await?)?, has_more, changed: changed.unwrap_or_default() })
        };
        let answer = tokio::time::timeout(patient.timeout, patient.told_when_slow(answer));
        answer.await.map_err(|_| ClientError::TimedOut(patient.timeout))?
    }

    /// The job with this ID prefix.
    pub async fn job(&self, id: &str) -> Result<Job, ClientError> {
        self.awaiting(LEDGER).get(&path(id, "")).await
    }

    /// The specification that a job was submitted with.
    pub async fn job_spec(&self, id: &str) -> Result<NewJob, ClientError> {
        self.awaiting(LEDGER).get(&path(id, "/spec")).await
    }

    pub async fn cancel_job(&self, id: &str) -> Result<Job, ClientError> {
        self.awaiting(LEDGER).post(&path(id, "/cancel"), &()).await
    }

    /// Resubmits a job.
    pub async fn retry_job(&self, id: &str) -> Result<Submitted, ClientError> {
        self.awaiting(LEDGER).post(&path(id, "/retry"), &()).await
    }

    /// Deletes a finished job.
    pub async fn delete_job(&self, id: &str) -> Result<JobDeleted, ClientError> {
        decode(&self.awaiting(LEDGER).send(Method::DELETE, &path(id, ""), empty()).await?)
    }

    /// All queues.
    pub async fn queues(&self) -> Result<Vec<Queue>, ClientError> {
        self.awaiting(LEDGER).get("/v1/queues").await
    }

    /// Changes a queue.
    pub async fn change_queue(&self, name: &str, change: &QueueChange) -> Result<Queue, ClientError> {
        self.awaiting(LEDGER).post(&format!("/v1/queues/{}", escaped(name)), change).await
    }
}

fn path(id: &str, verb: &str) -> String {
    format!("/v1/jobs/{}{verb}", escaped(id))
}
