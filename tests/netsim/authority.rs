//! The certificate authority of a world, and each node's shell for it. A user's certificate is the name of its host.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use narun_core::time::Wall;
use narun_crdt::certificate::task::{Inspected, Location, NewKey, Outcome, Sealed, Task, TaskError};
use narun_crdt::certificate::{Cause, Challenge, Description};
use narun_engine::input::Input;
use narun_node::shells::Certificates;

use crate::clock::SimClock;
use crate::files::{sealed, value_of};
use crate::node_process::NodeProcess;
use crate::outbox::Outbox;
use crate::proxies::HostProxies;

const LIFETIME: Duration = Duration::from_secs(90 * 86_400);

const RESPONDS_IN: Duration = Duration::from_millis(300);

/// How long a client waits for a CA whose packets are dropped.
const TIMEOUT: Duration = Duration::from_secs(30);

/// What keeps the CA from issuing a certificate.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Trouble {
    Down,
    /// The packets of the host with this name are dropped.
    UnreachableFrom(String),
    /// Signing fails for this domain, with status 500.
    FailsFor(String),
    /// The DNS record of this domain names another server.
    Misdirected(String),
}

/// Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Authority(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    troubles: BTreeSet<Trouble>,
    /// Each order's challenge, and the result of its validation.
    orders: Vec<(Challenge, Option<bool>)>,
    /// The proxies to which DNS records lead.
    proxies: Vec<HostProxies>,
}

impl Authority {
    pub(crate) fn add_proxies(&self, proxies: HostProxies) {
        self.lock().proxies.push(proxies);
    }

    pub(crate) fn set(&self, trouble: Trouble, is_present: bool) {
        let troubles = &mut self.lock().troubles;
        let _ = if is_present { troubles.insert(trouble) } else { troubles.remove(&trouble) };
    }

    pub(crate) fn heal(&self) {
        self.lock().troubles.clear();
    }

    pub(crate) fn troubles(&self) -> BTreeSet<Trouble> {
        self.lock().troubles.clone()
    }

    /// Whether the node on `host` can get a certificate for `domain`.
    pub(crate) fn would_issue(&self, host: &str, domain: &str) -> bool {
        let stops = |trouble: &Trouble| match trouble {
            Trouble::Down => true,
            Trouble::UnreachableFrom(name) => name == host,
            Trouble::FailsFor(name) | Trouble::Misdirected(name) => name == domain,
        };
        !self.lock().troubles.iter().any(stops)
    }

    fn respond(&self, host: &str, task: Task, now: Wall) -> (Duration, Outcome) {
        let mut state = self.lock();
        let key = |key: NewKey| Outcome::Key(sealed(key.recipients.iter(), key.name.as_str()));
        let outcome = match task {
            Task::CreateKey(new) => key(new),
            Task::Inspect(sealed) => inspect(sealed, now),
            Task::Locate { host: domain, .. } => {
                let is_here = !state.troubles.contains(&Trouble::Misdirected(domain));
                Outcome::Located(Location { addresses: vec![[192, 0, 2, u8::from(is_here)].into()], is_here })
            }
            _ if state.troubles.contains(&Trouble::UnreachableFrom(host.to_owned())) => {
                let error = TaskError { is_unreachable: true, ..TaskError::new(Cause::Unavailable, "timed out") };
                return (TIMEOUT, Outcome::Failed(error));
            }
            _ if state.troubles.contains(&Trouble::Down) => failed(Cause::Unavailable, "status 503"),
            Task::Register { key: new, .. } => key(new),
            Task::Place { method, .. } => {
                let url = state.orders.len().to_string();
                let challenge = Challenge { method, key_authorization: format!("token{url}.thumbprint") };
                state.orders.push((challenge.clone(), None));
                Outcome::Placed { url, challenge: Some(challenge) }
            }
            Task::Complete { host: domain, order, .. } => state.complete(&domain, order.url, now),
            Task::Revoke { .. } | Task::Deactivate(_) => Outcome::Ended,
            Task::FetchWindow { .. } => Outcome::Window { window: None, wait: None },
        };
        (RESPONDS_IN, outcome)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn complete(&mut self, domain: &str, url: String, now: Wall) -> Outcome {
        let (challenge, is_valid) = &mut self.orders[url.parse::<usize>().expect("the CA has made the URL")];
        let is_answered = self.proxies.iter().any(|proxies| proxies.answers(&challenge.key_authorization));
        let is_found = !self.troubles.contains(&Trouble::Misdirected(domain.to_owned()));
        if !*is_valid.get_or_insert(is_answered && is_found) {
            return failed(Cause::Validation, "the challenge got no response");
        }
        if self.troubles.contains(&Trouble::FailsFor(domain.to_owned())) {
            return failed(Cause::Unavailable, "status 500");
        }
        Outcome::Issued { chain: format!("{url} for {domain}"), description: description(url, now) }
    }
}

fn failed(cause: Cause, message: &str) -> Outcome {
    Outcome::Failed(TaskError::new(cause, message))
}

fn description(serial: String, now: Wall) -> Description {
    let not_before = Wall(now.0 - 3_600_000);
    Description { issuer: "Simulated CA".to_owned(), serial, not_before, not_after: now.plus(LIFETIME) }
}

fn inspect(key: Sealed, now: Wall) -> Outcome {
    let chain = value_of(&key.bytes);
    if !chain.ends_with(".test") {
        return failed(Cause::Rejected, "there is no certificate");
    }
    let description = description(key.version.to_string(), now);
    Outcome::Inspected(Box::new(Inspected { names: vec![chain.clone()], chain, key, description }))
}

pub(crate) struct SimCertificates {
    pub(crate) authority: Authority,
    pub(crate) host: String,
    pub(crate) clock: SimClock,
    pub(crate) life: Arc<NodeProcess>,
    pub(crate) outbox: Outbox,
}

impl Certificates for SimCertificates {
    fn start(&mut self, id: u64, task: Task) {
        if self.life.acts() {
            let (after, outcome) = self.authority.respond(&self.host, task, self.clock.wall());
            self.outbox.put_after(after, Input::Certified { id, outcome: Box::new(outcome) });
        }
    }
}
