//! The certificates of the hosts that routes serve over TLS. Pure: a shell talks to the CA and handles the keys.
//!
//! One ingress node holds a lease and is the `issuer`. It stores each step of an order in the catalog, so that its
//! successor continues the order and its backoff. `timing` has the rules for renewals and retries. Every ingress node
//! does the `serving`: it gives certificates and challenges to its proxy, and checks users' own certificates.
//! `settings` handles users' requests, and `view` reports.

mod issuer;
mod serving;
mod settings;
mod timing;
pub mod view;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use narun_core::ids::{NodeKey, SecretName, ServiceName};
use narun_core::time::{Mono, Now, Wall};
use narun_crdt::catalog::DocKey;
use narun_crdt::certificate::task::{Outcome, Task};
use narun_crdt::certificate::{KEY_AREA, LETS_ENCRYPT, Record, Settings, current, id_of};
use narun_crdt::document::RevisionId;
use narun_spec::traffic::Tls;

use crate::compat::Feature;
use crate::effect::Effect;
use crate::out::Out;
use crate::{ClusterState, Engine};

pub use serving::ForProxy;
pub use settings::SettingsChange;

/// The name of the issuer's lease. The ledger treats it as a singleton, so no service may have this name.
pub(crate) const ISSUER: &str = "narun.certificates";

/// How often a turn settles what its own changes have made dirty. The next turn does the rest.
const ROUNDS_MAX: usize = 8;

/// Top-level domains that are reserved for private use, and that a public CA therefore refuses.
const PRIVATE_DOMAINS: [&str; 5] = ["example", "internal", "invalid", "local", "test"];

#[derive(Debug, Default)]
pub(crate) struct Certificates {
    settings: Settings,
    settings_id: Option<RevisionId>,
    /// The documents, by host.
    records: BTreeMap<String, Record>,
    /// The newest request for a renewal, by the host's ID.
    requests: BTreeMap<String, RevisionId>,
    /// The hosts that need a certificate, and the generation of the routes that they were derived from.
    hosts: BTreeMap<String, Host>,
    generation: Option<u64>,
    /// The users' secrets that ingress nodes must be able to read.
    secrets: BTreeSet<SecretName>,
    ingress: BTreeSet<NodeKey>,
    /// Whether any ingress node accepts TLS.
    has_https: bool,
    /// Whether an issuer has anything to order or to delete.
    has_work: bool,
    is_issuer: bool,
    is_dirty: bool,
    /// When time alone changes something. Certificates expire by the wall clock.
    due: Option<Wall>,
    /// The number of tasks so far, which is the last one's ID.
    tasks: u64,
    issuer: issuer::Issuer,
    serving: serving::Serving,
    shown: view::Shown,
}

#[derive(Debug)]
struct Host {
    id: String,
    source: Source,
    /// The services with a route on the host.
    services: Vec<ServiceName>,
}

#[derive(PartialEq, Eq, Debug)]
enum Source {
    Acme,
    Secret(SecretName),
    /// The CA issues no certificate for this kind of host.
    Impossible(&'static str),
}

impl Source {
    fn of(host: &str, tls: &Tls, settings: &Settings) -> Self {
        let domain = host.rsplit('.').next().unwrap_or(host);
        if let Tls::Secret(name) = tls {
            Self::Secret(name.clone())
        } else if host.starts_with("*.") {
            Self::Impossible("a wildcard")
        } else if host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok() {
            Self::Impossible("an IP address")
        } else if domain == "localhost" {
            Self::Impossible("`localhost`")
        } else if settings.directory() == LETS_ENCRYPT && (domain == host || PRIVATE_DOMAINS.contains(&domain)) {
            Self::Impossible("a name outside the public DNS")
        } else {
            Self::Acme
        }
    }
}

impl Certificates {
    /// Notes a change of something that certificates depend on.
    pub(crate) fn look(&mut self) {
        self.is_dirty = true;
    }

    pub(crate) fn next_deadline(&self, now: Now) -> Option<Mono> {
        let is_left = self.is_dirty && !self.hosts.is_empty();
        let wait = if is_left { Duration::ZERO } else { self.due?.since(now.wall) };
        Some(now.mono + wait.max(Duration::from_millis(1)))
    }

    /// The nodes that need a secret for certificates.
    pub(crate) fn readers_of(&self, name: &SecretName) -> Option<&BTreeSet<NodeKey>> {
        (name.area() == Some(KEY_AREA) || self.secrets.contains(name)).then_some(&self.ingress)
    }

    /// The hosts whose certificate is in a secret, each with its services.
    pub(crate) fn hosts_using(&self, name: &SecretName) -> impl Iterator<Item = (&String, &[ServiceName])> {
        let uses = move |host: &Host| matches!(&host.source, Source::Secret(secret) if secret == name);
        self.hosts.iter().filter(move |(_, host)| uses(host)).map(|(name, host)| (name, &host.services[..]))
    }

    /// The hosts that get their certificates from the CA.
    fn ordered(&self) -> impl Iterator<Item = &String> {
        self.hosts.iter().filter(|(_, host)| host.source == Source::Acme).map(|(name, _)| name)
    }

    fn is_ordered(&self, host: &str) -> bool {
        self.hosts.get(host).is_some_and(|host| host.source == Source::Acme)
    }

    fn wake_at(&mut self, at: Wall) {
        self.due = Some(self.due.map_or(at, |due| due.min(at)));
    }

    /// Hands a task to the shell, and returns its ID. The issuer's tasks wait until what led to them is durable.
    fn start(&mut self, task: Task, out: &mut Out) -> u64 {
        self.tasks += 1;
        let act = if matches!(task, Task::Inspect(_)) { Out::act } else { Out::act_when_durable };
        act(out, Effect::Certify { id: self.tasks, task: Box::new(task) });
        self.tasks
    }
}

fn issuer_lease() -> ServiceName {
    ServiceName::new(ISSUER).expect("the constant is a valid name")
}

impl Engine {
    /// Reads a document if it is about certificates.
    pub(crate) fn certificate_changed(&mut self, key: &DocKey) {
        let content = self.cluster.catalog.get(key).map(|entry| entry.content()).filter(|it| it.deleted_at.is_none());
        let (all, revision) = (&mut self.certificates, content.and_then(|content| content.current));
        if *key == DocKey::acme_settings() {
            (all.settings, all.settings_id) = (content.and_then(current).unwrap_or_default(), revision);
            all.generation = None;
        } else if let Some(id) = key.as_renewal() {
            match revision {
                Some(revision) => all.requests.insert(id.to_owned(), revision),
                None => all.requests.remove(id),
            };
        } else if let Some(id) = key.as_certificate() {
            match content.and_then(current::<Record>).filter(|record| id_of(&record.host) == id) {
                Some(record) => drop(all.records.insert(record.host.clone(), record)),
                None => all.records.retain(|host, _| id_of(host) != id),
            }
        } else {
            return;
        }
        all.look();
    }

    /// Reads the documents after a restart.
    pub(crate) fn restore_certificates(&mut self) {
        let is_ours = |key: &&DocKey| key.as_certificate().is_some() || key.as_renewal().is_some();
        let keys: Vec<DocKey> = self.cluster.catalog.iter().map(|(key, _)| key).filter(is_ours).cloned().collect();
        for key in keys.iter().chain([&DocKey::acme_settings()]) {
            self.certificate_changed(key);
        }
    }

    pub(crate) fn apply_certified(&mut self, id: u64, outcome: Outcome, out: &mut Out) {
        self.certificates.look();
        match self.certificates.issuer.take(id) {
            Some(running) => self.task_finished(running, outcome, out),
            None => self.certificates.serving.inspected(id, outcome),
        }
    }

    pub(crate) fn settle_certificates(&mut self, out: &mut Out) {
        if self.certificates.generation != Some(self.cluster.traffic.generation()) {
            self.derive_hosts();
        }
        let is_issuer = self.certificates.has_work && self.cluster.holds_issuer_lease();
        let all = &mut self.certificates;
        all.is_dirty |= is_issuer != all.is_issuer || all.due.is_some_and(|due| due <= self.cluster.now.wall);
        all.is_issuer = is_issuer;
        for _ in 0..ROUNDS_MAX {
            if !std::mem::take(&mut self.certificates.is_dirty) {
                return;
            }
            self.certificates.due = None;
            self.settle_issuer_lease();
            self.settle_serving(out);
            if is_issuer {
                self.settle_issuer(out);
            }
            self.show_certificates();
        }
    }

    fn derive_hosts(&mut self) {
        let settings = &self.certificates.settings;
        let host = |(name, tls): (&str, &Tls)| {
            let services = self.cluster.traffic.host_services(name).cloned().collect();
            (name.to_owned(), Host { id: id_of(name), source: Source::of(name, tls, settings), services })
        };
        let hosts: BTreeMap<String, Host> = self.cluster.traffic.tls_hosts().into_iter().map(host).collect();
        let own = hosts.values().filter_map(|host| match &host.source {
            Source::Secret(name) => Some(name),
            Source::Acme | Source::Impossible(_) => None,
        });
        let external = settings.external_account.iter().map(|external| &external.secret);
        let secrets: BTreeSet<SecretName> = own.chain(external).cloned().collect();
        let all = &mut self.certificates;
        self.dirty.secret_readers.extend(secrets.difference(&all.secrets).cloned());
        (all.hosts, all.secrets, all.generation) = (hosts, secrets, Some(self.cluster.traffic.generation()));
        all.look();
    }

    /// Notes the ingress nodes, after the members have changed.
    pub(crate) fn members_changed_for_certificates(&mut self) {
        let members = self.cluster.nodes.members().values().filter(|member| member.role.carries_work());
        let proxies = members.filter_map(|member| Some((member.key, self.cluster.reports.facts(&member.key)?.proxy?)));
        let ingress: Vec<_> = proxies.filter(|(_, proxy)| proxy.is_ingress()).collect();
        self.certificates.has_https = ingress.iter().any(|(_, proxy)| proxy.https.is_some());
        self.certificates.ingress = ingress.into_iter().map(|(node, _)| node).collect();
        self.certificates.look();
    }

    fn settle_issuer_lease(&mut self) {
        let all = &self.certificates;
        let has_orders = all.has_https && all.ordered().next().is_some();
        let has_work = has_orders || !all.records.is_empty() || !self.unused_keys().is_empty();
        if std::mem::replace(&mut self.certificates.has_work, has_work) || has_work {
            self.settle_leases(&issuer_lease());
        }
    }

    /// The nodes that may be the issuer. Without ingress there is only something to delete, which any node can do.
    pub(crate) fn issuer_candidates(&self) -> Vec<NodeKey> {
        let Certificates { ingress, has_work, .. } = &self.certificates;
        let members = self.cluster.nodes.members().values().filter(|member| *has_work && member.role.carries_work());
        let is_fit = |node: &NodeKey| ingress.contains(node) || ingress.is_empty();
        members
            .map(|member| member.key)
            .filter(|node| is_fit(node) && self.cluster.supports(node, Feature::Traffic))
            .collect()
    }
}

impl ClusterState {
    fn holds_issuer_lease(&self) -> bool {
        // A node that has not caught up would mistake what it has not heard of for missing.
        self.caught_up && !self.is_ending && self.lease_of(&issuer_lease()).is_some()
    }
}
