//! A CA and the shell in front of it, for tests. A key's "ciphertext" is its name.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use narun_core::time::Wall;
use narun_crdt::certificate::task::{Inspected, Location, Outcome, Sealed, Task, TaskError};
use narun_crdt::certificate::{Cause, Challenge, Description, Method};

#[derive(Default)]
pub(super) struct Ca {
    pub(super) lifetime: Duration,
    /// The types of challenge that do not reach the cluster.
    pub(super) blocked: Vec<Method>,
    /// The error of every request.
    pub(super) error: Option<TaskError>,
    pub(super) window: Option<(Wall, Wall)>,
    pub(super) requests: usize,
    pub(super) accounts: usize,
    pub(super) orders: Vec<Order>,
    /// The host whose signing requests get status 500.
    pub(super) broken: Option<&'static str>,
    /// The `Retry-After` of those responses.
    pub(super) broken_for: Option<std::time::Duration>,
    /// Where every name leads.
    pub(super) location: Location,
    pub(super) revoked: Vec<String>,
    pub(super) closed_accounts: usize,
}

pub(super) struct Order {
    pub(super) host: String,
    pub(super) at: Wall,
    pub(super) challenge: Challenge,
    pub(super) outcome: Option<Outcome>,
}

pub(super) fn error(cause: Cause, message: &str) -> TaskError {
    TaskError::new(cause, message)
}

impl Ca {
    /// `proxies` are the key authorizations that each proxy answers.
    pub(super) fn run(&mut self, task: Task, now: Wall, proxies: &[&BTreeSet<String>]) -> Outcome {
        let is_request = !matches!(task, Task::CreateKey(_) | Task::Inspect(_) | Task::Locate { .. });
        self.requests += usize::from(is_request);
        if let Some(error) = self.error.clone().filter(|_| is_request) {
            return Outcome::Failed(error);
        }
        match task {
            Task::Register { key, .. } => {
                self.accounts += 1;
                Outcome::Key(key.name.to_string().into())
            }
            Task::CreateKey(key) => Outcome::Key(key.name.to_string().into()),
            Task::Place { host, method, .. } => {
                let url = self.orders.len().to_string();
                let challenge = Challenge { method, key_authorization: format!("token{url}.thumbprint") };
                self.orders.push(Order { host, at: now, challenge: challenge.clone(), outcome: None });
                Outcome::Placed { url, challenge: Some(challenge) }
            }
            Task::Complete { host, .. } if self.broken == Some(&host) => {
                Outcome::Failed(TaskError { retry_after: self.broken_for, ..error(Cause::Unavailable, "500") })
            }
            Task::Complete { order: placed, key, .. } => {
                let order = &mut self.orders[placed.url.parse::<usize>().unwrap()];
                let Challenge { method, key_authorization } = &order.challenge;
                let is_answered = proxies.iter().all(|answered| answered.contains(key_authorization));
                let outcome =
                    order.outcome.get_or_insert_with(|| match is_answered && !self.blocked.contains(method) {
                        true => {
                            let description = description(placed.url, now, self.lifetime);
                            Outcome::Issued { chain: format!("{} for {}", description.serial, key.name), description }
                        }
                        false => Outcome::Failed(error(Cause::Validation, &format!("{}: no response", method.word()))),
                    });
                outcome.clone()
            }
            Task::FetchWindow { .. } => Outcome::Window { window: self.window, wait: Some(Duration::from_secs(60)) },
            Task::Revoke { chain, .. } => {
                self.revoked.push(chain);
                Outcome::Ended
            }
            Task::Deactivate(_) => {
                self.closed_accounts += 1;
                Outcome::Ended
            }
            Task::Locate { .. } => Outcome::Located(self.location.clone()),
            Task::Inspect(sealed) => inspect(sealed, now),
        }
    }

    /// The number of orders for each host.
    pub(super) fn orders_by_host(&self) -> BTreeMap<&str, usize> {
        let mut counts = BTreeMap::new();
        self.orders.iter().for_each(|order| *counts.entry(order.host.as_str()).or_default() += 1);
        counts
    }
}

fn description(serial: String, now: Wall, lifetime: Duration) -> Description {
    Description { issuer: "Test CA".to_owned(), serial, not_before: now, not_after: now.plus(lifetime) }
}

/// A user's certificate is `NAME SECONDS`.
fn inspect(key: Sealed, now: Wall) -> Outcome {
    let chain = String::from_utf8(key.bytes.clone()).unwrap();
    let Some((name, seconds)) = chain.split_once(' ') else {
        return Outcome::Failed(error(Cause::Rejected, "there is no certificate"));
    };
    let description = description(key.version.to_string(), now, Duration::from_secs(seconds.parse().unwrap()));
    Outcome::Inspected(Box::new(Inspected { names: vec![name.to_owned()], chain, key, description }))
}
