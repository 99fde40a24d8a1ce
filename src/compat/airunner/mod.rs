//! The calls of airunner's clients: enqueue a job, list jobs, and stream a job's events. A shell.
//!
//! [`Cluster`] executes them through a node, and [`Server`] sends them to a listener. Nodes replace airunner's workers,
//! so the calls of workers do not exist.

mod client;
mod events;
mod jobs;
mod json;
mod jwt;
pub mod messages;
mod protocol;
mod server;

use std::future::Future;

use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};

use narun_client::Client;
use narun_client::wire::jobs::Jobs;
use narun_client::wire::sessions::JobEvents;

pub use client::Server;
pub use json::Enum;
pub use jwt::{PublicKey, issue_token};
use messages::{
    EnqueueJobRequest, EnqueueJobResponse, JobEvent, ListJobsRequest, ListJobsResponse, StreamJobEventsRequest,
    Timestamp,
};
use protocol::Code;
pub use protocol::{Status, understands};
pub use server::serve;

use crate::origin::Origin;
use crate::tagged::{self, LOOKUPS_AT_ONCE};

/// The default of `page_size`.
const PAGE_LEN: usize = 50;

/// The maximum of `page_size`. Each job of a page takes a request to the node.
const PAGE_LEN_MAX: usize = 1_000;

/// The events of a job, until it has finished.
pub type Events = BoxStream<'static, Result<JobEvent, Status>>;

/// The calls of clients.
pub trait Calls {
    fn enqueue(&self, request: EnqueueJobRequest) -> impl Future<Output = Result<EnqueueJobResponse, Status>> + Send;
    fn list(&self, request: ListJobsRequest) -> impl Future<Output = Result<ListJobsResponse, Status>> + Send;
    fn events(&self, request: StreamJobEventsRequest) -> impl Future<Output = Result<Events, Status>> + Send;
}

/// Executes calls through a node.
pub struct Cluster {
    pub client: Client,
    pub origin: Origin,
    /// The user that jobs run as. `None` means the node's user.
    pub user: Option<String>,
    /// Whether a job without `git_clone` runs in its repository.
    pub checks_out: bool,
}

impl Calls for Cluster {
    async fn enqueue(&self, request: EnqueueJobRequest) -> Result<EnqueueJobResponse, Status> {
        let new = jobs::new_job(request, self.user.as_deref(), self.checks_out);
        let mut new = new.map_err(|why| Code::InvalidArgument.because(why))?;
        new.metadata.extend(self.origin.metadata());
        new.request_id = new.request_id.map(|id| self.origin.request_id(id));
        let job_id = self.client.submit_job(&new).await?.job_id;
        let job = self.client.job(&job_id).await?;
        let (created_at, state) = (Timestamp::parse(&job.submitted_at), jobs::state_of(&job.state));
        Ok(EnqueueJobResponse { job_id, created_at, state })
    }

    async fn list(&self, request: ListJobsRequest) -> Result<ListJobsResponse, Status> {
        let queue = Some(request.queue).filter(|queue| !queue.is_empty());
        let filter = Jobs { queue, state: jobs::states_for(request.state), ..Jobs::default() };
        let all = tagged::jobs(&self.client, &self.origin, jobs::NAME, filter).await?;
        let positive = |number: i32| usize::try_from(number).ok().filter(|number| *number > 0);
        let len = positive(request.page_size).unwrap_or(PAGE_LEN).min(PAGE_LEN_MAX);
        let last_page = all.len().div_ceil(len).max(1).try_into().unwrap_or(i32::MAX);
        let page = all.into_iter().skip((positive(request.page).unwrap_or(1) - 1).saturating_mul(len)).take(len);
        let page = stream::iter(page).map(|job| async move {
            let spec = tagged::spec(&self.client, &job.job_id).await;
            spec.map(|spec| Some(jobs::listed(job, &spec?)))
        });
        let page: Vec<_> = page.buffered(LOOKUPS_AT_ONCE).try_collect().await?;
        Ok(ListJobsResponse { jobs: page.into_iter().flatten().collect(), last_page })
    }

    async fn events(&self, request: StreamJobEventsRequest) -> Result<Events, Status> {
        if request.job_id.is_empty() {
            return Err(Code::InvalidArgument.because("`job_id` is required"));
        }
        let id = tagged::id(&self.client, &self.origin, jobs::NAME, &request.job_id).await?;
        let id = id.ok_or_else(|| Code::NotFound.because(format!("no job `{}`", request.job_id)))?;
        // The end event repeats parts of the start, so the filters apply after the conversion.
        let ours = self.client.job_events(&id, &JobEvents { follow: true, ..JobEvents::default() }).await?;
        let mut events = events::Events::default();
        let theirs = ours.map_err(Status::from).map_ok(move |event| {
            let wanted: Vec<_> = events.convert(event).into_iter().filter(|it| request.wants(it)).map(Ok).collect();
            stream::iter(wanted)
        });
        Ok(theirs.try_flatten().boxed())
    }
}
