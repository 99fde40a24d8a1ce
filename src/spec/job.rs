//! The job fields of a specification: its queue, and how failures are handled. Pure.
//!
//! The fields for failures are shared with cron specs.

use serde_json::{Map, Value, json};

use narun_core::ids::ServiceName;
use narun_core::terminal::Size;

use crate::cron::{self, CronPolicy, OnNodeLoss};
use crate::mistake::Mistake;
use crate::tree::{self, Fields, Node};
use crate::workflow::recipe::Checkout;
use crate::{RunMode, ServiceSpec, checkout};

/// The queue of jobs that do not name one.
pub const QUEUE_DEFAULT: &str = "default";

/// The highest priority.
pub const PRIORITY_MAX: u64 = 1_000;

/// How a job is run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JobSpec {
    pub queue: ServiceName,
    /// Jobs with a higher priority start first.
    pub priority: u32,
    /// How many times a failed job is retried.
    pub max_retries: u32,
    /// The delay before the first retry. It doubles with each retry.
    pub retry_backoff_seconds: u64,
    /// The time limit of an attempt; 0 for none.
    pub timeout_seconds: u64,
    pub on_node_loss: OnNodeLoss,
    /// The size of the job's terminal, if it has one.
    pub terminal: Option<Size>,
    /// The git repository that the job runs in.
    pub checkout: Option<Box<Checkout>>,
}

impl ServiceSpec {
    /// The git repository that a job runs in.
    pub fn checkout(&self) -> Option<&Checkout> {
        if let RunMode::Job(job) = &self.mode { job.checkout.as_deref() } else { None }
    }
}

/// Validates the fields that have their own parser.
pub(crate) fn between_fields(top: &Fields, mistakes: &mut Vec<Mistake>) {
    read_checkout(top, mistakes);
}

fn read_checkout(top: &Fields, mistakes: &mut Vec<Mistake>) -> Option<Box<Checkout>> {
    checkout::read(tree::field(top, "checkout")?, "checkout", mistakes).map(Box::new)
}

/// Reads the job fields.
pub(crate) fn read(top: &Fields) -> Option<JobSpec> {
    let CronPolicy { max_retries, retry_backoff_seconds, timeout_seconds, on_node_loss, .. } = cron::policy(top);
    let queue = tree::field(top, "queue").and_then(Node::text).filter(|queue| !queue.is_empty());
    let priority = match tree::field(top, "priority") {
        Some(Node::Whole(number, _)) => u32::try_from(*number).ok()?,
        _ => 0,
    };
    let queue = ServiceName::new(queue.unwrap_or(QUEUE_DEFAULT)).ok()?;
    let terminal = tree::field(top, "terminal").and_then(Node::text).and_then(|size| size.parse().ok());
    let checkout = read_checkout(top, &mut Vec::new());
    Some(JobSpec {
        queue,
        priority,
        max_retries,
        retry_backoff_seconds,
        timeout_seconds,
        on_node_loss,
        terminal,
        checkout,
    })
}

/// Writes the fields that differ from their defaults.
pub(crate) fn write(job: &JobSpec) -> Map<String, Value> {
    let JobSpec {
        queue,
        priority,
        max_retries,
        retry_backoff_seconds,
        timeout_seconds,
        on_node_loss,
        terminal,
        checkout,
    } = job;
    let mut fields = Map::from_iter([("runMode".to_owned(), json!("job"))]);
    if queue.as_str() != QUEUE_DEFAULT {
        fields.insert("queue".to_owned(), json!(queue.as_str()));
    }
    if *priority > 0 {
        fields.insert("priority".to_owned(), json!(priority));
    }
    if let Some(size) = terminal {
        fields.insert("terminal".to_owned(), json!(size.to_string()));
    }
    if let Some(given) = checkout {
        fields.insert("checkout".to_owned(), checkout::write(given));
    }
    cron::write_failures(&mut fields, (*max_retries, *retry_backoff_seconds, *timeout_seconds), *on_node_loss);
    fields
}
