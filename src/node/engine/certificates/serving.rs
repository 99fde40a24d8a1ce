//! What an ingress node gives its proxy, and what it reports about that. Pure.
//!
//! A host keeps its certificate until there is a working replacement. That bridges a renewal whose documents arrive in
//! any order, a change between the CA and a secret, and a mistake in a secret's new value. The node stores what it
//! serves, so that this also holds across a restart.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use narun_core::ids::SecretName;
use narun_core::traffic::Challenge;
use narun_crdt::certificate::task::{Inspected, Outcome, Sealed, Served, Task, covers};
use narun_crdt::certificate::{Description, OwnCertificate, OwnCertificates, ReadyOrders, Record};
use narun_crdt::roster::Subject;

use super::{Certificates, Host, Source};
use crate::ClusterState;
use crate::effect::Table;
use crate::out::{Out, encode};
use crate::restore::Stored;
use crate::secrets::Readability;

/// How many hosts with their own certificate a node reports, so that its record stays below the roster's size limit.
/// Further hosts are served all the same.
const REPORTED_MAX: usize = 1_000;

/// Precedes the host in the key of a stored certificate.
const ROW_PREFIX: &str = "certificate/";

/// The certificates, challenges and passwords of this node's proxy. The keys and the passwords are encrypted.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ForProxy {
    pub certificates: Vec<Served>,
    pub challenges: Vec<Challenge>,
    pub passwords: Vec<Sealed>,
}

#[derive(Debug, Default)]
pub(super) struct Serving {
    by_host: BTreeMap<String, Arc<Loaded>>,
    inspections: BTreeMap<SecretName, Inspection>,
    for_proxy: Arc<ForProxy>,
    /// The key authorizations that the proxy answers.
    answered: BTreeSet<String>,
    /// Whether the checks that this node started with have finished.
    is_loaded: bool,
    /// Whether a key or a password that exists is still being encrypted for this node.
    awaits_keys: bool,
}

#[derive(PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
struct Loaded {
    #[n(0)]
    chain: String,
    #[n(1)]
    key: Sealed,
    #[n(2)]
    description: Description,
}

impl Loaded {
    /// Each check of a secret encrypts its key again.
    fn is_same(&self, other: &Self) -> bool {
        (&self.key.name, &self.chain) == (&other.key.name, &other.chain)
    }
}

/// The check of a secret's current value.
#[derive(Debug)]
struct Inspection {
    version: u32,
    task: u64,
    /// `None` until the task has finished.
    result: Option<Result<Checked, String>>,
}

/// A certificate with the names that it is valid for.
type Checked = (Arc<Loaded>, Vec<String>);

/// What a host's secret means for the certificate that it is served with.
enum CertificateChoice {
    Use(Arc<Loaded>),
    Keep(Option<String>),
    Withdraw(String),
}

impl Serving {
    pub(super) fn inspected(&mut self, task: u64, outcome: Outcome) {
        let Some(inspection) = self.inspections.values_mut().find(|it| it.task == task) else { return };
        inspection.result = match outcome {
            Outcome::Inspected(inspected) => {
                let Inspected { chain, key, names, description } = *inspected;
                Some(Ok((Arc::new(Loaded { chain, key, description }), names)))
            }
            Outcome::Failed(error) => Some(Err(error.message)),
            _ => None,
        };
    }
}

impl Certificates {
    /// Reads the certificates that this node served before its restart.
    pub(crate) fn restore(&mut self, stored: &Stored) {
        let rows = stored.range((Table::Meta, ROW_PREFIX.into())..).map_while(|((table, key), row)| {
            Some((str::from_utf8(key).ok()?.strip_prefix(ROW_PREFIX).filter(|_| *table == Table::Meta)?, row))
        });
        let loaded = rows.filter_map(|(host, row)| Some((host.to_owned(), Arc::new(minicbor::decode(row).ok()?))));
        self.serving.by_host = loaded.collect();
    }

    /// The allocation changes only when the content does.
    pub(crate) fn for_proxy(&self) -> &Arc<ForProxy> {
        &self.serving.for_proxy
    }

    /// Whether [`Self::for_proxy`] is complete. Until then, it would take certificates away from a running proxy.
    pub(crate) fn is_loaded(&self) -> bool {
        self.serving.is_loaded
    }

    /// Whether this node would refuse requests that other ingress nodes serve.
    pub(crate) fn awaits_keys(&self) -> bool {
        self.serving.awaits_keys || !self.serving.is_loaded
    }

    /// Notes the key authorizations that this node's proxy answers.
    pub(crate) fn proxy_answers(&mut self, answered: BTreeSet<String>) {
        self.is_dirty |= answered != self.serving.answered;
        self.serving.answered = answered;
    }
}

impl ClusterState {
    /// Whether another ingress node still has the certificate that a host had from a secret.
    fn is_served_elsewhere(&self, host: &str) -> bool {
        let others = self.reachable_ingress().filter(|node| *node != self.me);
        let mut reports = others.filter_map(|node| self.reports.own_certificates(&node)?.by_host.get(host));
        reports.any(|it| it.served.is_some())
    }
}

impl Certificates {
    pub(super) fn settle_serving(&mut self, cluster: &ClusterState, out: &mut Out) {
        let is_ingress = cluster.certificates.ingress.contains(&cluster.me);
        let has_https = is_ingress && cluster.proxy_facts().https.is_some();
        self.start_inspections(cluster, has_https, out);
        let own = self.load_certificates(cluster, has_https, out);
        let (challenges, ready) = if is_ingress { self.open_orders(cluster) } else { Default::default() };

        let serving = &mut self.serving;
        serving.is_loaded |= serving.inspections.values().all(|inspection| inspection.result.is_some());
        let is_coming = |name: &SecretName| matches!(cluster.readability(name), Readability::Coming);
        let mut unserved =
            cluster.certificates.hosts.iter().filter(|(name, _)| has_https && !serving.by_host.contains_key(*name));
        serving.awaits_keys = cluster.certificates.passwords.iter().any(|(name, ..)| is_ingress && is_coming(name))
            || unserved.any(|(name, host)| match &host.source {
                Source::Secret(secret) => {
                    is_coming(secret) || serving.inspections.get(secret).is_some_and(|it| it.result.is_none())
                }
                _ => match cluster.certificates.records.get(name).and_then(|it| it.issued.as_ref()) {
                    Some(issued) => is_coming(&Record::secret_of(&issued.key)),
                    None => cluster.is_served_elsewhere(name),
                },
            });
        let mut by_key: BTreeMap<&[u8], Served> = BTreeMap::new();
        for (host, loaded) in &serving.by_host {
            let new = || Served { hosts: Vec::new(), chain: loaded.chain.clone(), key: loaded.key.clone() };
            by_key.entry(&loaded.key.bytes).or_insert_with(new).hosts.push(host.clone());
        }
        let names: BTreeSet<&SecretName> =
            cluster.certificates.passwords.iter().filter(|_| is_ingress).map(|(name, ..)| name).collect();
        let passwords = names.into_iter().filter_map(|name| match cluster.readability(name) {
            Readability::Readable(sealed) => Some(sealed),
            Readability::Coming => serving.for_proxy.passwords.iter().find(|last| last.name == *name).cloned(),
            Readability::Missing => None,
        });
        let for_proxy =
            ForProxy { certificates: by_key.into_values().collect(), challenges, passwords: passwords.collect() };
        if *serving.for_proxy != for_proxy {
            serving.for_proxy = Arc::new(for_proxy);
        }
        out.publish(cluster, Subject::ready_orders(), Some(&ready).filter(|ready| !ready.urls.is_empty()));
        out.publish(cluster, Subject::own_certificates(), Some(&own).filter(|own| !own.by_host.is_empty()));
    }

    fn start_inspections(&mut self, cluster: &ClusterState, has_https: bool, out: &mut Out) {
        let names = cluster.certificates.hosts.values().filter(|_| has_https).filter_map(|host| match &host.source {
            Source::Secret(name) if cluster.secrets.all().contains_key(name) => Some(name.clone()),
            _ => None,
        });
        let names: BTreeSet<SecretName> = names.collect();
        self.serving.inspections.retain(|name, _| names.contains(name));
        for name in names {
            let Readability::Readable(sealed) = cluster.readability(&name) else { continue };
            let version = sealed.version;
            if self.serving.inspections.get(&name).is_none_or(|inspection| inspection.version != version) {
                let task = self.start(Task::Inspect(sealed), out);
                self.serving.inspections.insert(name, Inspection { version, task, result: None });
            }
        }
    }

    /// Chooses each host's certificate, and returns the report on those from secrets.
    fn load_certificates(&mut self, cluster: &ClusterState, has_https: bool, out: &mut Out) -> OwnCertificates {
        let before = std::mem::take(&mut self.serving.by_host);
        let (mut by_host, mut own) = (BTreeMap::new(), OwnCertificates::default());
        for (name, host) in cluster.certificates.hosts.iter().filter(|_| has_https) {
            let last = before.get(name).cloned();
            let loaded = match &host.source {
                Source::Impossible(_) => None,
                Source::Acme => {
                    let record = cluster.certificates.records.get(name);
                    let loaded = record.and_then(|it| cluster.load_issued(it, last.as_ref())).or(last);
                    let users =
                        loaded.as_deref().filter(|it| it.key.name.area().is_none() && own.by_host.len() < REPORTED_MAX);
                    own.by_host.extend(users.map(|Loaded { key, description, .. }| {
                        (
                            name.clone(),
                            OwnCertificate { secret: key.name.clone(), served: Some(description.clone()), error: None },
                        )
                    }));
                    loaded
                }
                Source::Secret(secret) => {
                    let (loaded, error) = match self.judge(cluster, name, host, secret, last.as_deref()) {
                        CertificateChoice::Use(loaded) => (Some(loaded), None),
                        CertificateChoice::Keep(error) => (last, error),
                        CertificateChoice::Withdraw(error) => (None, Some(error)),
                    };
                    if own.by_host.len() < REPORTED_MAX {
                        let served = loaded.as_ref().map(|loaded| loaded.description.clone());
                        own.by_host.insert(name.clone(), OwnCertificate { secret: secret.clone(), served, error });
                    }
                    loaded
                }
            };
            by_host.extend(loaded.map(|loaded| (name.clone(), loaded)));
        }
        let inspected = self.serving.inspections.values().filter_map(|it| it.result.as_ref()?.as_ref().ok());
        let starts =
            inspected.map(|(loaded, _)| loaded.description.not_before).filter(|at| *at > cluster.now.wall).min();
        starts.into_iter().for_each(|at| self.wake_at(at));
        let row = |host: &String| format!("{ROW_PREFIX}{host}").into_bytes();
        before.keys().filter(|host| !by_host.contains_key(*host)).for_each(|host| out.remove(Table::Meta, &row(host)));
        for (host, loaded) in
            by_host.iter().filter(|(host, loaded)| before.get(*host).is_none_or(|it| !it.is_same(loaded)))
        {
            out.put(Table::Meta, &row(host), encode(&**loaded));
        }
        self.serving.by_host = by_host;
        own
    }

    fn judge(
        &self,
        cluster: &ClusterState,
        name: &str,
        host: &Host,
        secret: &SecretName,
        last: Option<&Loaded>,
    ) -> CertificateChoice {
        let Some(stored) = cluster.secrets.all().get(secret) else {
            return CertificateChoice::Withdraw("it does not exist".to_owned());
        };
        if !host.services.is_empty() && !host.services.iter().any(|service| stored.is_for(service)) {
            return CertificateChoice::Withdraw("it is restricted to other services".to_owned());
        }
        if !stored.nodes.is_empty() && !stored.nodes.contains(&cluster.me) {
            return CertificateChoice::Withdraw(format!("the ingress node `{}` may not read it", cluster.config.name));
        }
        let inspection = self.serving.inspections.get(secret);
        let (loaded, names) = match inspection.and_then(|inspection| inspection.result.as_ref()) {
            None => return CertificateChoice::Keep(None),
            Some(Err(error)) => return CertificateChoice::Keep(Some(error.clone())),
            Some(Ok(inspected)) => inspected,
        };
        let (Description { not_before, not_after, .. }, now) = (&loaded.description, cluster.now.wall);
        if !covers(names, name) {
            CertificateChoice::Keep(Some(
                "the host is not among the certificate's subject alternative names".to_owned(),
            ))
        } else if *not_before > now {
            CertificateChoice::Keep(Some(format!("the certificate is not valid before {not_before}")))
        } else if *not_after <= now && last.is_some_and(|last| last.description.not_after > *not_after) {
            CertificateChoice::Keep(Some(format!("the certificate expired at {not_after}")))
        } else {
            CertificateChoice::Use(loaded.clone())
        }
    }

    /// The challenges of the open orders, and the orders that this node is ready for.
    fn open_orders(&self, cluster: &ClusterState) -> (Vec<Challenge>, ReadyOrders) {
        let (mut challenges, mut ready) = (Vec::new(), ReadyOrders::default());
        for record in cluster.certificates.ordered().filter_map(|host| cluster.certificates.records.get(host)) {
            let Some((order, key)) = record.order.as_ref().zip(record.next_key.as_ref()) else { continue };
            let authorization = order.challenge.as_ref().map(|challenge| &challenge.key_authorization);
            let has_key = matches!(cluster.readability(&Record::secret_of(key)), Readability::Readable(_));
            if has_key && authorization.is_none_or(|it| self.serving.answered.contains(it)) {
                ready.urls.insert(order.url.clone());
            }
            let challenge = |it: &String| Challenge { host: record.host.clone(), key_authorization: it.clone() };
            challenges.extend(authorization.map(challenge));
        }
        (challenges, ready)
    }
}

impl ClusterState {
    fn load_issued(&self, record: &Record, last: Option<&Arc<Loaded>>) -> Option<Arc<Loaded>> {
        let issued = record.issued.as_ref()?;
        if let Some(same) = last.filter(|last| last.description == issued.description) {
            return Some(same.clone());
        }
        let Readability::Readable(key) = self.readability(&Record::secret_of(&issued.key)) else { return None };
        Some(Arc::new(Loaded { chain: issued.chain.clone(), key, description: issued.description.clone() }))
    }
}
