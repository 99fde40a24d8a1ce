//! The five commands of k1s. A shell.
//!
//! A one-time job is a job, a periodic job is a schedule, and a continuous job is a service. The cluster holds all
//! state, so the command line sees the jobs of all listeners.

mod config;
mod job;
mod server;

use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::time::Instant;

use narun_client::wire::cron::HistoryWanted;
use narun_client::wire::jobs::{self, ID_KEY};
use narun_client::wire::states::{CronState, InstanceState};
use narun_client::wire::{Deploy, Service};
use narun_client::{Client, ClientError};
use narun_spec::{RunMode, ServiceSpec};

pub use config::port_in;
pub use job::{NewJob, understands};
use job::{described, id_of, name_of};
pub use server::{send, serve};

use crate::origin::{Origin, TOOL_KEY};
use crate::tagged::{self, LOOKUPS_AT_ONCE};

/// The port of k1s.
pub const PORT: u16 = 4567;

/// The response to a request that is not a command.
const MALFORMED: &str = "Error processing command!\n";

const ID_TAKEN: &str = "Job ID already exists";

/// The key in `metadata` with the name of a one-time job, by which jobs cannot be filtered otherwise.
const NAME_KEY: &str = "compat.name";

/// How long a deleted job may take to exit: the default grace period plus a margin.
const ENDS_WITHIN: Duration = Duration::from_secs(20);

/// The polling interval for that exit.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Executes commands on a cluster.
pub struct K1s {
    client: Client,
    origin: Origin,
    /// The default of `asUser`.
    user: Option<String>,
    /// Held between the check that an ID is free and its use.
    creating: Mutex<()>,
}

/// The text of an `error` response.
struct Refused(String);

impl From<ClientError> for Refused {
    fn from(error: ClientError) -> Self {
        Self(error.to_string())
    }
}

impl From<&str> for Refused {
    fn from(text: &str) -> Self {
        Self(text.to_owned())
    }
}

enum Found {
    /// A one-time job, with its ID in narun.
    Job(String),
    Deployed(Box<(Service, ServiceSpec)>),
}

impl K1s {
    pub fn new(client: Client, origin: Origin, user: Option<String>) -> Self {
        Self { client, origin, user, creating: Mutex::default() }
    }

    /// The response to a command, with its line end.
    pub async fn respond(&self, request: &Value) -> String {
        let id = request["jobId"].as_str().ok_or(Refused::from("Job ID is required"));
        let done = match (request["command"].as_str(), id) {
            (None, _) => return MALFORMED.to_owned(),
            (Some("getAllJobs"), _) => self.list().await,
            (Some("createJob"), _) if request["job"].is_null() => Err("Invalid job data".into()),
            (Some("createJob"), _) => match serde_json::from_value(request["job"].clone()) {
                Ok(new) => self.create(new).await,
                Err(_) => return MALFORMED.to_owned(),
            },
            (Some("getJobById" | "killJob" | "deleteJob"), Err(missing)) => Err(missing),
            (Some("getJobById"), Ok(id)) => self.show(id).await,
            (Some("killJob"), Ok(id)) => self.kill(id).await,
            (Some("deleteJob"), Ok(id)) => self.delete(id).await,
            (Some(_), _) => return "Unknown command.\n".to_owned(),
        };
        format!("{}\n", done.unwrap_or_else(|Refused(error)| json!({ "error": error })))
    }

    /// Services and schedules by name, then one-time jobs from the oldest to the newest.
    async fn list(&self) -> Result<Value, Refused> {
        let services = self.client.services().await?;
        let mut found: Vec<Found> = services.into_iter().filter_map(|service| self.deployed(service)).collect();
        let one_time = tagged::jobs(&self.client, &self.origin, "k1s", jobs::Jobs::default()).await?;
        found.extend(one_time.into_iter().rev().map(|job| Found::Job(job.job_id)));
        let described = futures::stream::iter(found).map(|found| self.describe(found)).buffered(LOOKUPS_AT_ONCE);
        let described: Vec<Option<Value>> = described.try_collect().await?;
        Ok(described.into_iter().flatten().collect())
    }

    async fn find(&self, id: &str) -> Result<Option<Found>, ClientError> {
        let name = name_of(id);
        let service = tagged::unless_gone(self.client.service(&name).await)?;
        if let Some(found) = service.and_then(|service| self.deployed(service)) {
            return Ok(Some(found));
        }
        let metadata = Some(self.origin.filter(NAME_KEY, &name));
        let wanted = jobs::Jobs { metadata, limit: Some(1), ..Default::default() };
        Ok(self.client.jobs(&wanted).await?.jobs.pop().map(|job| Found::Job(job.job_id)))
    }

    async fn existing(&self, id: &str) -> Result<Found, Refused> {
        self.find(id).await?.ok_or("Job not found".into())
    }

    /// Returns `None` for a job that was deleted meanwhile.
    async fn describe(&self, found: Found) -> Result<Option<Value>, ClientError> {
        let (service, spec) = match found {
            Found::Job(id) => return Ok(tagged::spec(&self.client, &id).await?.map(|spec| described(&spec, 0))),
            Found::Deployed(deployed) => *deployed,
        };
        let failures = if spec.mode == RunMode::Service {
            let failing = service.instances.iter().filter(|one| one.error.is_some());
            let failing = failing.filter(|one| one.exit.as_ref().is_none_or(|exit| exit.code != Some(0)));
            failing.map(|one| u64::from(one.restarts) + u64::from(one.state == InstanceState::Finished)).sum()
        } else {
            let history = self.client.cron_history(&service.service, &HistoryWanted::default()).await;
            let rows = tagged::unless_gone(history)?.unwrap_or_default().rows;
            rows.iter().filter(|row| row.state == CronState::Failed).count() as u64
        };
        Ok(Some(described(&spec, failures)))
    }

    async fn show(&self, id: &str) -> Result<Value, Refused> {
        self.describe(self.existing(id).await?).await?.ok_or("Job not found".into())
    }

    async fn create(&self, new: NewJob) -> Result<Value, Refused> {
        let id = new.id.clone().ok_or("Job ID is required")?;
        let _creating = self.creating.lock().await;
        if self.find(&id).await?.is_some() {
            return Err(ID_TAKEN.into());
        }
        let spec = new.spec(&id, &self.origin, self.user.as_deref()).map_err(Refused)?;
        if let RunMode::Job(_) = spec.mode {
            let metadata = [(TOOL_KEY, "k1s"), (NAME_KEY, spec.name.as_str()), (ID_KEY, &id)];
            let metadata = metadata.map(|(key, value)| (key.to_owned(), value.to_owned()));
            let metadata = metadata.into_iter().chain(self.origin.metadata()).collect();
            self.client.submit_job(&jobs::NewJob { spec: spec.to_yaml(), metadata, ..Default::default() }).await?;
        } else {
            let deploy = Deploy {
                spec: spec.to_yaml(),
                images: Vec::new(),
                acks: 1,
                timeout_ms: 0,
                dry_run: false,
                first_lines: Default::default(),
                files: Vec::new(),
                stopped: false,
                create: true,
                given: None,
            };
            self.client.deploy(&deploy).await.map_err(|error| match &error {
                ClientError::Refused(words) if words.code == "conflict" => Refused::from(ID_TAKEN),
                _ => error.into(),
            })?;
        }
        Ok(described(&spec, 0))
    }

    async fn kill(&self, id: &str) -> Result<Value, Refused> {
        match self.existing(id).await? {
            Found::Job(_) => return Err("Job is not continuous or periodic".into()),
            Found::Deployed(deployed) => drop(self.client.stop_with_runs(&deployed.0.service).await?),
        }
        Ok(json!({ "message": "Job killed" }))
    }

    async fn delete(&self, id: &str) -> Result<Value, Refused> {
        match self.existing(id).await? {
            Found::Deployed(deployed) => {
                let (Service { service: name, .. }, spec) = *deployed;
                if spec.mode != RunMode::Service {
                    self.end_runs(&name).await?;
                }
                self.client.delete(&name, false).await?;
            }
            Found::Job(id) => {
                let (mut job, deadline) = (self.client.cancel_job(&id).await?, Instant::now() + ENDS_WITHIN);
                while job.ended_at.is_none() && Instant::now() < deadline {
                    tokio::time::sleep(POLL_INTERVAL).await;
                    job = self.client.job(&id).await?;
                }
                self.client.delete_job(&id).await?;
            }
        }
        Ok(json!({ "message": "Job deleted" }))
    }

    /// Stops a schedule and waits for its runs, which nodes leave to finish once the schedule is deleted.
    async fn end_runs(&self, name: &str) -> Result<(), ClientError> {
        self.client.stop_with_runs(name).await?;
        let deadline = Instant::now() + ENDS_WITHIN;
        loop {
            let rows = self.client.cron_history(name, &HistoryWanted::default()).await?.rows;
            let is_open = rows.iter().any(|row| matches!(row.state, CronState::Queued | CronState::Running));
            if !is_open || Instant::now() >= deadline {
                return Ok(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// A service or schedule, if it is a visible job of k1s.
    fn deployed(&self, service: Service) -> Option<Found> {
        let spec = ServiceSpec::from_yaml(&service.revision.spec).ok()?;
        id_of(&spec, &self.origin)?;
        Some(Found::Deployed(Box::new((service, spec))))
    }
}
