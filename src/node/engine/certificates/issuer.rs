//! Orders, renews and deletes certificates, on the node that holds the lease. Pure.
//!
//! ```text
//! due ─▶ account ─▶ key ─▶ order placed ─▶ all ingress nodes ready ─▶ completed ─▶ issued
//!  ▲                                                                     │
//!  └───────────────────────────── backoff ◀──────────────────────────────┘
//! ```
//!
//! Each step is derived from the host's record, and its result is stored there. The ingress nodes confirm an order
//! before it is completed, so a certificate is never issued for an order or a key that only the issuer knows.
//!
//! Completing an order begins with a request for its state, so a repetition yields the same certificate.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::RngExt;

use narun_core::ids::{NodeKey, SecretName};
use narun_core::refusal::Refusal;
use narun_core::time::{Mono, Wall};
use narun_crdt::catalog::DocKey;
use narun_crdt::certificate::task::{Account, NewKey, Outcome, Task, TaskError};
use narun_crdt::certificate::{Cause, Failure, Issued, KEY_AREA, Order, Record, id_of};
use narun_crdt::secret::Reader;

use super::{Certificates, rotation, timing};
use crate::ClusterState;
use crate::certificates::CertificateTable;
use crate::cluster::Availability;
use crate::input::{NewSecret, SealedSecret};
use crate::out::Out;
use crate::secrets::{Readability, put_secret};

/// How many orders are open at once, apart from those in backoff, and how many tasks run. They are placed one at a
/// time, so that only one meets a rate limit.
const AT_ONCE: usize = 8;

/// How long an order waits for a live ingress node whose proxy does not answer its challenge. After that the proxy
/// counts as unreachable, so that one broken node cannot let all certificates expire.
pub(super) const READY_WITHIN: Duration = Duration::from_secs(60);

/// After this many failures in a row without a response, another node becomes the issuer.
const UNREACHABLE_MAX: u32 = 2;

/// After this many errors of the CA in a row, an order is given up for a new one.
const ORDER_ERRORS_MAX: u32 = 3;

/// How long a key that no record names is kept after its creation, because its record may still be on its way.
const UNUSED_KEY_KEPT: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
pub(super) struct Issuer {
    running: BTreeMap<u64, Running>,
    /// When to request each host's renewal window again. A new issuer requests them all.
    windows_due: BTreeMap<String, Mono>,
    /// Until when no certificate is revoked and no account is closed, after a failure of the CA.
    ends_again_at: Wall,
    /// Whether the CA has refused a revocation by an account from before a rotation.
    distrusts_former: bool,
}

/// A task that has no outcome yet. A host has at most one.
#[derive(Debug)]
pub(super) struct Running {
    /// The record when the task started.
    record: Record,
    directory: String,
    purpose: Purpose,
}

#[derive(Debug)]
enum Purpose {
    Account(Unsealed),
    /// The key with this internal name.
    Key(String, Unsealed),
    Placement,
    Completion,
    Window,
    Revocation {
        is_by_former: bool,
    },

    Deactivation(SecretName),
}

/// A new secret without its value.
#[derive(Debug)]
struct Unsealed {
    name: SecretName,
    version: u32,
    readers: Vec<Reader>,
}

/// What to do for a host.
enum Step {
    /// Nothing, until this time or until something changes.
    Wait(Option<Wall>),
    Write(Box<Record>),
    Register,
    CreateKey,
    Run(Box<Task>, Purpose),
}

impl Issuer {
    pub(super) fn take(&mut self, id: u64) -> Option<Running> {
        self.running.remove(&id)
    }

    pub(super) fn works_on(&self, host: &str) -> bool {
        self.running.values().any(|running| running.record.host == host)
    }

    fn runs(&self, is_wanted: impl Fn(&Purpose) -> bool) -> bool {
        self.running.values().any(|running| is_wanted(&running.purpose))
    }
}

impl CertificateTable {
    fn in_force(&self) -> timing::InForce<'_> {
        (&self.settings, self.settings_id)
    }

    /// The end of a host's backoff.
    pub(super) fn retry_at(&self, record: &Record, now: Wall) -> Wall {
        record.failure.as_ref().map(|failure| timing::retry_at(failure, now, self.in_force())).unwrap_or_default()
    }

    /// The records that have failed before they had an order, so that other hosts may fail in the same way.
    pub(super) fn unplaced(&self) -> impl Iterator<Item = (&Record, &Failure)> {
        let records = self.ordered().filter_map(|host| self.records.get(host));
        records.filter(|record| record.order.is_none()).filter_map(|record| Some((record, record.failure.as_ref()?)))
    }

    /// How often in a row the CA was unavailable for the hosts without an order. They take turns, so the count of one
    /// host grows more slowly the more hosts there are.
    pub(super) fn outages(&self, is_counted: impl Fn(&Record) -> bool) -> u32 {
        let counted = self.unplaced().filter(|(record, it)| is_counted(record) && it.settings == self.settings_id);
        counted.fold(0, |sum, (_, failure)| sum.saturating_add(failure.outages))
    }

    /// The issuers that have failed to reach the CA in this round, according to the latest failure that names any.
    pub(super) fn avoided(&self) -> &[NodeKey] {
        let failures = self.ordered().filter_map(|host| self.records.get(host)?.failure.as_ref());
        failures.filter(|it| !it.avoided.is_empty()).max_by_key(|it| it.at).map_or(&[], |it| &it.avoided)
    }

    /// Until when no order is placed.
    fn paused_until(&self, now: Wall) -> Wall {
        let pauses = self.unplaced().map(|(record, it)| timing::pauses_others_until(it, self.retry_at(record, now)));
        pauses.max().unwrap_or_default()
    }

    /// The record with a user's new request for a renewal, if there is one.
    pub(super) fn with_request(&self, record: &Record) -> Option<Record> {
        let newest = self.requests.get(&self.hosts.get(&record.host)?.id).filter(|id| Some(**id) != record.request)?;
        let mut record = Record { request: Some(*newest), is_requested: true, ..record.clone() };
        if let Some(failure) = &mut record.failure {
            failure.retry_at = failure.retry_after.unwrap_or_default();
            // Requests during an outage must not lengthen the backoff after it.
            failure.outages = failure.outages.min(timing::OUTAGES_UNREPORTED + 1);
        }
        Some(record)
    }
}

impl Certificates {
    pub(super) fn settle_issuer(&mut self, cluster: &ClusterState, out: &mut Out) {
        self.delete_unused_certificates(cluster, out);
        self.close_former_account(cluster, out);
        let now = cluster.now.wall;
        let busy: BTreeSet<&String> = self.issuer.running.values().map(|running| &running.record.host).collect();
        let limited = cluster.certificates.unplaced().filter(|(_, failure)| failure.cause == Cause::RateLimited);
        let limited: BTreeSet<&str> = limited.map(|(record, _)| domain_of(&record.host)).collect();
        // Open orders come first. Failing hosts and those of a limited domain come last, so that they delay no others.
        let rank = |host: &String| {
            let record = cluster.certificates.records.get(host);
            let failures = record.and_then(|it| it.failure.as_ref()).map(|it| it.rejections.saturating_add(it.outages));
            (
                record.is_none_or(|record| record.order.is_none()),
                (failures, limited.contains(domain_of(host))),
                host.clone(),
            )
        };
        let hosts: BTreeSet<_> = cluster
            .certificates
            .ordered()
            .filter(|host| cluster.certificates.has_https && !busy.contains(host))
            .map(rank)
            .collect();
        let is_open = |host: &String| {
            cluster
                .certificates
                .records
                .get(host)
                .is_some_and(|it| it.order.is_some() && cluster.certificates.retry_at(it, now) <= now)
        };
        let mut open = hosts.iter().filter(|(.., host)| is_open(host)).count() + busy.len();
        let paused_until = cluster.certificates.paused_until(now);
        for (has_no_order, _, host) in hosts {
            let blank = Record { host, rotations: cluster.certificates.settings.rotations, ..Record::default() };
            let record = cluster.certificates.records.get(&blank.host).unwrap_or(&blank);
            let has_room = self.issuer.running.len() < AT_ONCE && (!has_no_order || open < AT_ONCE);
            match self.next_step(cluster, record, paused_until) {
                Step::Wait(until) => until.into_iter().for_each(|until| self.wake_at(until)),
                Step::Write(record) => write_record(&record, out),
                _ if !has_room => {}
                Step::Run(_, Purpose::Placement) if self.issuer.runs(|it| matches!(it, Purpose::Placement)) => {}
                step => {
                    open += usize::from(has_no_order);
                    self.start_step(cluster, record.clone(), step, out);
                }
            }
        }
    }

    fn next_step(&self, cluster: &ClusterState, record: &Record, paused_until: Wall) -> Step {
        let now = cluster.now.wall;
        if let Some(record) = cluster.certificates.with_request(record).or_else(|| cluster.certificates.rotated(record))
        {
            return Step::Write(Box::new(record));
        }
        let order_at = if record.order.is_some() { now } else { cluster.order_at(record) };
        let retry_at = cluster.certificates.retry_at(record, now);
        let retry_at = if record.order.is_some() { retry_at } else { retry_at.max(paused_until) };
        if order_at > now {
            return self.window_step(cluster, record, order_at, paused_until);
        } else if retry_at > now {
            return Step::Wait(Some(retry_at));
        }
        let account = match cluster.readability(&cluster.certificates.settings.account()) {
            Readability::Readable(credentials) => {
                Account { settings: cluster.certificates.settings.clone(), credentials }
            }
            Readability::Coming => return Step::Wait(None),
            Readability::Missing => return Step::Register,
        };
        let key =
            record.next_key.as_ref().map_or(Readability::Missing, |key| cluster.readability(&Record::secret_of(key)));
        let host = record.host.clone();
        let task = match (&record.order, key) {
            (_, Readability::Coming) => return Step::Wait(None),
            (None, Readability::Missing) => return Step::CreateKey,
            (None, Readability::Readable(_)) => {
                let replaced = record
                    .issued
                    .as_ref()
                    .filter(|issued| issued.directory == cluster.certificates.settings.directory());
                Task::Place { account, host, method: record.method, replaces: replaced.map(|it| it.chain.clone()) }
            }
            (Some(order), Readability::Readable(key))
                if order.directory == cluster.certificates.settings.directory() =>
            {
                let (ready, unready) = cluster.readiness(order);
                let patient_until = Some(order.at.plus(READY_WITHIN)).filter(|until| *until > now);
                if ready.is_empty() || (!unready.is_empty() && patient_until.is_some()) {
                    return Step::Wait(patient_until);
                }
                Task::Complete { account, host, order: order.clone(), key }
            }
            (Some(_), _) => return Step::Write(Box::new(Record { order: None, ..record.clone() })),
        };
        Step::Run(Box::new(task), if record.order.is_some() { Purpose::Completion } else { Purpose::Placement })
    }

    /// The step for a certificate that is not due before `order_at`.
    fn window_step(&self, cluster: &ClusterState, record: &Record, order_at: Wall, paused_until: Wall) -> Step {
        let wait = self.issuer.windows_due.get(&record.host).map(|due| due.since(cluster.now.mono));
        let window_at = cluster.now.wall.plus(wait.unwrap_or_default());
        let revocation = rotation::revocation(record).map(|(chain, at)| (chain, at.max(self.issuer.ends_again_at)));
        let revocation = revocation.filter(|(_, at)| *at <= window_at);
        let at = revocation.map_or(window_at, |(_, at)| at).max(paused_until);
        if at > cluster.now.wall {
            return Step::Wait(Some(order_at.min(at)));
        }
        match (cluster.account(&cluster.certificates.settings.account()), revocation, &record.issued) {
            (Some(current), Some((chain, _)), _) => {
                // RFC 8555 also lets the new account revoke, but some CAs accept only the one that has ordered.
                let former = cluster.former_account().filter(|_| !self.issuer.distrusts_former);
                let purpose = Purpose::Revocation { is_by_former: former.is_some() };
                Step::Run(Box::new(Task::Revoke { account: former.unwrap_or(current), chain: chain.clone() }), purpose)
            }
            (Some(account), None, Some(issued)) => {
                Step::Run(Box::new(Task::FetchWindow { account, chain: issued.chain.clone() }), Purpose::Window)
            }
            _ => Step::Wait(Some(order_at)),
        }
    }

    /// Closes an account from before a rotation, once its successor exists and it has revoked its certificates.
    fn close_former_account(&mut self, cluster: &ClusterState, out: &mut Out) {
        let is_needed = || !self.issuer.distrusts_former && cluster.certificates.revokes_soon();
        let Some(account) = cluster.former_account().filter(|_| !is_needed()) else { return };
        let has_successor = cluster.account(&cluster.certificates.settings.account()).is_some();
        if self.issuer.ends_again_at > cluster.now.wall {
            self.wake_at(self.issuer.ends_again_at);
        } else if has_successor && !self.issuer.runs(|purpose| matches!(purpose, Purpose::Deactivation(_))) {
            let purpose = Purpose::Deactivation(account.credentials.name.clone());
            self.start_step(cluster, Record::default(), Step::Run(Box::new(Task::Deactivate(account)), purpose), out);
        }
    }

    fn start_step(&mut self, cluster: &ClusterState, record: Record, step: Step, out: &mut Out) {
        let started = match step {
            Step::Wait(_) | Step::Write(_) => Ok(None),
            Step::Run(task, purpose) => Ok(Some((*task, purpose))),
            Step::Register => self.registration(cluster),
            Step::CreateKey => {
                let name = format!("key-{:016x}", out.rng.random::<u64>());
                let new = cluster.new_key(Record::secret_of(&name));
                new.map(|(key, unsealed)| Some((Task::CreateKey(key), Purpose::Key(name, unsealed))))
            }
        };
        match started {
            Ok(Some((task, purpose))) => {
                let (id, directory) = (self.start(task, out), cluster.certificates.settings.directory().to_owned());
                self.issuer.running.insert(id, Running { record, directory, purpose });
            }
            Ok(None) => {}
            Err(error) => order_failed(cluster, record, error, out),
        }
    }

    /// The task that creates the account. `None` while it waits, or another host's task creates the account.
    fn registration(&self, cluster: &ClusterState) -> Result<Option<(Task, Purpose)>, TaskError> {
        let settings = &cluster.certificates.settings;
        if self.issuer.runs(|purpose| matches!(purpose, Purpose::Account(_))) {
            return Ok(None);
        }
        let external_key =
            match settings.external_account.as_ref().map(|it| (&it.secret, cluster.readability(&it.secret))) {
                None => None,
                Some((_, Readability::Readable(sealed))) => Some(sealed),
                Some((_, Readability::Coming)) => return Ok(None),
                Some((name, Readability::Missing)) => {
                    let message =
                        format!("`{}` cannot read the external account's secret `{name}`", cluster.config.name);
                    return Err(TaskError::new(Cause::Registration, &message));
                }
            };
        let (key, unsealed) = cluster.new_key(settings.account())?;
        Ok(Some((Task::Register { settings: settings.clone(), external_key, key }, Purpose::Account(unsealed))))
    }

    pub(super) fn task_finished(&mut self, cluster: &ClusterState, running: Running, outcome: Outcome, out: &mut Out) {
        let (Running { mut record, directory, purpose }, at) = (running, cluster.now.wall);
        // Another issuer may be at work. It gets the same result from the CA.
        let is_current = cluster.certificates.records.get(&record.host).is_none_or(|known| *known == record);
        // On an overloaded host the lease can lapse during every task, and a certificate or an account is not lost
        // then.
        let is_finished = match (&purpose, &outcome) {
            (Purpose::Account(key), Outcome::Key(_)) => !cluster.secrets.all().contains_key(&key.name),
            (_, outcome) => matches!(outcome, Outcome::Issued { .. }),
        };
        let may_write = cluster.holds_issuer_lease() || is_finished;
        if !is_current || !may_write || directory != cluster.certificates.settings.directory() {
            return;
        }
        match (purpose, outcome) {
            (Purpose::Revocation { .. } | Purpose::Deactivation(_), Outcome::Failed(error))
                if matches!(error.cause, Cause::Unavailable | Cause::RateLimited) =>
            {
                self.issuer.ends_again_at = at.plus(rotation::ENDED_AGAIN_AFTER);
                return;
            }
            (Purpose::Revocation { is_by_former: true }, Outcome::Failed(_)) => {
                self.issuer.distrusts_former = true;
                return;
            }
            (Purpose::Revocation { .. }, _) => record.to_revoke = None,
            (Purpose::Deactivation(name), _) => return out.delete_document(&DocKey::secret(&name)),
            (Purpose::Window, outcome) => return self.window_fetched(cluster, record, outcome, out),
            (_, Outcome::Failed(error)) => return order_failed(cluster, record, error, out),
            (Purpose::Account(key), Outcome::Key(sealed)) => match store_key(cluster, key, sealed, out) {
                Ok(()) => return,
                Err(error) => return order_failed(cluster, record, error, out),
            },
            (Purpose::Key(name, key), Outcome::Key(sealed)) => match store_key(cluster, key, sealed, out) {
                Ok(()) => record.next_key = Some(name),
                Err(error) => return order_failed(cluster, record, error, out),
            },
            (Purpose::Placement, Outcome::Placed { url, challenge }) => {
                record.method = challenge.as_ref().map_or(record.method, |challenge| challenge.method);
                record.order = Some(Order { url, directory, challenge, at });
            }
            (Purpose::Completion, Outcome::Issued { chain, description }) => {
                let Some(key) = record.next_key.take() else { return };
                let issued = Some(Issued { chain, key, description, directory, at, window: None });
                record = Record { issued, order: None, failure: None, is_requested: false, ..record };
                self.issuer.windows_due.remove(&record.host);
            }
            (Purpose::Account(_) | Purpose::Key(..) | Purpose::Placement | Purpose::Completion, _) => return,
        }
        write_record(&record, out);
    }

    /// A failure only delays the next request: the certificate is then renewed by its lifetime.
    fn window_fetched(&mut self, cluster: &ClusterState, mut record: Record, outcome: Outcome, out: &mut Out) {
        let (window, wait) = match outcome {
            Outcome::Window { window, wait } => (window, wait),
            Outcome::Failed(error) => (None, error.retry_after),
            _ => (None, None),
        };
        let due = cluster.now.mono + timing::window_interval(wait);
        self.issuer.windows_due.insert(record.host.clone(), due);
        if let Some(issued) = record.issued.as_mut().filter(|issued| window.is_some() && window != issued.window) {
            issued.window = window;
            write_record(&record, out);
        }
    }

    /// A host without a route keeps its certificate and its backoff while they last, because the route may come back.
    fn delete_unused_certificates(&mut self, cluster: &ClusterState, out: &mut Out) {
        let mut unused = cluster.unused_keys();
        for record in
            cluster.certificates.records.values().filter(|record| !cluster.certificates.is_ordered(&record.host))
        {
            let expires = record.issued.as_ref().map(|issued| issued.description.not_after);
            let retry_at = cluster.certificates.retry_at(record, cluster.now.wall);
            let (until, id) = (retry_at.max(expires.unwrap_or_default()), id_of(&record.host));
            unused.extend([(until, DocKey::certificate(&id)), (until, DocKey::renewal(&id))]);
        }
        self.issuer.windows_due.retain(|host, _| cluster.certificates.records.contains_key(host));
        for (until, key) in unused {
            match until <= cluster.now.wall {
                true => out.delete_document(&key),
                false => self.wake_at(until),
            }
        }
    }
}

fn order_failed(cluster: &ClusterState, mut record: Record, error: TaskError, out: &mut Out) {
    match error.cause {
        Cause::Unavailable | Cause::RateLimited | Cause::Registration => {}
        Cause::Validation => (record.order, record.method) = (None, record.method.other()),
        Cause::Rejected => record.order = None,
        Cause::UnknownAccount => {
            record.order = None;
            out.delete_document(&DocKey::secret(&cluster.certificates.settings.account()));
        }
    }
    let is_unreachable = error.is_unreachable;
    let mut failure = timing::failure(&record, error, cluster.now.wall, cluster.certificates.in_force());
    if is_unreachable {
        failure.message = format!("on `{}`: {}", cluster.config.name, failure.message);
        failure.avoided = cluster.certificates.avoided().to_vec();
    }
    let outages = cluster.certificates.outages(|other| other.host != record.host).saturating_add(failure.outages);
    if is_unreachable && outages.is_multiple_of(UNREACHABLE_MAX) {
        failure.avoided.retain(|node| *node != cluster.me && cluster.nodes.is_member(node));
        // Once all have failed, the next round begins.
        if cluster.possible_issuers().all(|it| it == cluster.me || failure.avoided.contains(&it) || !cluster.is_up(&it))
        {
            failure.avoided.clear();
        }
        failure.avoided.push(cluster.me);
    }
    let is_given_up = !is_unreachable && failure.outages > 0 && failure.outages.is_multiple_of(ORDER_ERRORS_MAX);
    if record.order.take_if(|_| is_given_up).is_some() {
        // The CA has named that time for this order. Without an order, it would pause all hosts.
        failure.retry_at = failure.retry_at.max(failure.retry_after.take().unwrap_or_default());
    }
    write_record(&Record { failure: Some(failure), ..record }, out);
}

/// The last two labels of a host, which most hosts that share a rate limit have in common.
fn domain_of(host: &str) -> &str {
    host.rmatch_indices('.').nth(1).map_or(host, |(at, _)| &host[at + 1..])
}

fn store_key(cluster: &ClusterState, key: Unsealed, sealed: Vec<u8>, out: &mut Out) -> Result<(), TaskError> {
    let Unsealed { name, version, readers } = key;
    let stored = put_secret(cluster, SealedSecret { new: plain_secret(name), version, readers, sealed }, out);
    stored.map(drop).map_err(unstored)
}

/// Stores a certificate from a backup. Its host need not have a route yet.
pub(crate) fn restore_certificate(
    cluster: &ClusterState,
    host: String,
    issued: Issued,
    key: SealedSecret,
    out: &mut Out,
) -> Result<(), Refusal> {
    let blank = Record { host, rotations: cluster.certificates.settings.rotations, ..Record::default() };
    let record = cluster.certificates.records.get(&blank.host).cloned().unwrap_or(blank);
    if record.issued.is_none() {
        put_secret(cluster, key, out)?;
        write_record(&Record { issued: Some(issued), order: None, failure: None, ..record }, out);
    }
    Ok(())
}

pub(super) fn write_record(record: &Record, out: &mut Out) {
    out.put_document(&DocKey::certificate(&id_of(&record.host)), record.encode());
}

impl ClusterState {
    /// When a host needs a new certificate.
    pub(super) fn order_at(&self, record: &Record) -> Wall {
        let is_usable = |issued: &&Issued| {
            issued.directory == self.certificates.settings.directory()
                && !matches!(self.readability(&Record::secret_of(&issued.key)), Readability::Missing)
        };
        let usable = record.issued.as_ref().filter(|_| !record.is_requested).filter(is_usable);
        usable.map(timing::renew_at).unwrap_or_default()
    }

    /// The reachable ingress nodes that are ready for an order, and those that are not.
    pub(super) fn readiness(&self, order: &Order) -> (Vec<NodeKey>, Vec<NodeKey>) {
        let is_ready = |node: &NodeKey| self.reports.ready_orders(node).is_some_and(|it| it.urls.contains(&order.url));
        self.reachable_ingress().partition(is_ready)
    }

    pub(super) fn reachable_ingress(&self) -> impl Iterator<Item = NodeKey> {
        let is_reachable = |node: &NodeKey| self.nodes.availability(self.now.mono, node) == Availability::Good;
        self.certificates.ingress.iter().copied().filter(is_reachable)
    }

    pub(super) fn account(&self, name: &SecretName) -> Option<Account> {
        let Readability::Readable(credentials) = self.readability(name) else { return None };
        Some(Account { settings: self.certificates.settings.clone(), credentials })
    }

    fn new_key(&self, name: SecretName) -> Result<(NewKey, Unsealed), TaskError> {
        let (version, readers) = self.next_sealing(&plain_secret(name.clone())).map_err(unstored)?;
        let (readers, recipients) = readers.into_iter().unzip();
        Ok((NewKey { name: name.clone(), version, recipients }, Unsealed { name, version, readers }))
    }

    /// The keys that neither a record nor the settings need, each with the time of its deletion.
    pub(super) fn unused_keys(&self) -> Vec<(Wall, DocKey)> {
        let mut keys = self.secrets.internal(KEY_AREA).peekable();
        if keys.peek().is_none() {
            return Vec::new();
        }
        let used: BTreeSet<_> = self
            .certificates
            .records
            .values()
            .flat_map(Record::keys)
            .chain([self.certificates.settings.account()])
            .chain(self.certificates.former_accounts())
            .collect();
        let unused = keys.filter(|(name, _)| !used.contains(name));
        unused.map(|(name, key)| (key.updated.plus(UNUSED_KEY_KEPT), DocKey::secret(name))).collect()
    }
}

fn plain_secret(name: SecretName) -> NewSecret {
    NewSecret::unchanged(name)
}

fn unstored(refusal: Refusal) -> TaskError {
    TaskError::new(Cause::Unavailable, &format!("cannot store a key: {refusal}"))
}
