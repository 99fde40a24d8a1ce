//! The certificates of the hosts that routes serve over TLS. Pure: a shell talks to the CA and handles the keys.
//!
//! One ingress node holds a lease and is the `issuer`. It stores each step of an order in the catalog, so that its
//! successor continues the order and its backoff. `timing` has the rules for renewals and retries. Every ingress node
//! does the `serving`: it gives certificates and challenges to its proxy, and checks users' own certificates.
//! `self_check` ends a backoff when a name has moved, `rotation` replaces all keys, `settings` handles users' other
//! requests, and `view` reports.
//!
//! The lease exists only while there is something to order or to delete. Releases before 0.13 relay the documents about
//! certificates without reading them.

mod issuer;
pub(crate) mod rotation;
mod self_check;
mod serving;
pub(crate) mod settings;
mod timing;
pub mod view;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use narun_core::feature::Feature;
use narun_core::ids::{NodeKey, SecretName, ServiceName};
use narun_core::time::{Mono, Wall};
use narun_crdt::catalog::DocKey;
use narun_crdt::certificate::task::{Outcome, Task};
use narun_crdt::certificate::{KEY_AREA, LETS_ENCRYPT, Record, Settings, current, id_of};
use narun_crdt::doc_kind::DocKind;
use narun_crdt::document::{Content, RevisionId};
use narun_spec::traffic::Tls;

use crate::cluster::Nodes;
use crate::cluster::reports::Reports;
use crate::components::Component;
use crate::effect::Effect;
use crate::mutation::Mutation;
use crate::out::Out;
use crate::traffic::Traffic;
use crate::view::Problem;
use crate::{ClusterState, Dirty};

pub(crate) use issuer::restore_certificate;
pub use serving::ForProxy;
pub use settings::SettingsChange;

/// The name of the issuer's lease. The ledger treats it as a singleton, so no service may have this name.
pub(crate) const ISSUER: &str = "narun.certificates";

/// Top-level domains that are reserved for private use, and that a public CA therefore refuses.
const PRIVATE_DOMAINS: [&str; 5] = ["example", "internal", "invalid", "local", "test"];

/// The documents about certificates, and the hosts and nodes that need them.
#[derive(Debug, Default)]
pub(crate) struct CertificateTable {
    settings: Settings,
    settings_id: Option<RevisionId>,
    /// The documents, by host.
    records: BTreeMap<String, Record>,
    /// The newest request for a renewal, by the host's ID.
    requests: BTreeMap<String, RevisionId>,
    /// The hosts that need a certificate, and the generation of the routes that they were derived from.
    hosts: BTreeMap<String, Host>,
    generation: Option<u64>,
    /// The secrets of `basicAuth`, each with the host and the service of a route.
    passwords: BTreeSet<(SecretName, String, ServiceName)>,
    /// The users' secrets that ingress nodes must be able to read.
    secrets: BTreeSet<SecretName>,
    ingress: BTreeSet<NodeKey>,
    /// Whether any ingress node accepts TLS.
    has_https: bool,
}

/// This node's work as the issuer and as an ingress node.
#[derive(Debug, Default)]
pub(crate) struct Certificates {
    /// Whether an issuer has anything to order or to delete.
    has_work: bool,
    is_issuer: bool,
    is_dirty: bool,
    /// The time of the last turn, to notice a clock that is set back.
    seen_at: Wall,
    /// When time alone changes something. Certificates expire by the wall clock.
    due: Option<Wall>,
    /// The number of tasks so far, which is the last one's ID.
    tasks: u64,
    issuer: issuer::Issuer,
    self_checks: self_check::SelfChecks,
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

impl CertificateTable {
    /// The nodes that need a secret for certificates.
    pub(crate) fn readers_of(&self, name: &SecretName) -> Option<&BTreeSet<NodeKey>> {
        (name.area() == Some(KEY_AREA) || self.secrets.contains(name)).then_some(&self.ingress)
    }

    /// The hosts whose certificate or passwords are in a secret, each with its services.
    pub(crate) fn hosts_using(&self, name: &SecretName) -> impl Iterator<Item = (&String, &[ServiceName])> {
        let uses = move |host: &Host| matches!(&host.source, Source::Secret(secret) if secret == name);
        let passwords = self.passwords.iter().filter(move |(secret, ..)| secret == name);
        let passwords = passwords.map(|(_, host, service)| (host, std::slice::from_ref(service)));
        self.hosts
            .iter()
            .filter(move |(_, host)| uses(host))
            .map(|(name, host)| (name, &host.services[..]))
            .chain(passwords)
    }

    /// The hosts that get their certificates from the CA.
    fn ordered(&self) -> impl Iterator<Item = &String> {
        self.hosts.iter().filter(|(_, host)| host.source == Source::Acme).map(|(name, _)| name)
    }

    fn is_ordered(&self, host: &str) -> bool {
        self.hosts.get(host).is_some_and(|host| host.source == Source::Acme)
    }

    /// Deletes the certificate that a host has kept from an earlier owner.
    pub(crate) fn forget(&self, host: &str, out: &mut Out) {
        if self.records.contains_key(host) && !self.is_ordered(host) {
            out.delete_document(&DocKey::certificate(&id_of(host)));
        }
    }

    /// Reads the document of the settings, of a renewal or of a certificate.
    pub(crate) fn update(&mut self, kind: &DocKind<'_>, document: Option<&Content>) {
        let content = document.filter(|it| it.deleted_at.is_none());
        let revision = content.and_then(|content| content.current);
        if let DocKind::Renewal(id) = *kind {
            match revision {
                Some(revision) => self.requests.insert(id.to_owned(), revision),
                None => self.requests.remove(id),
            };
        } else if let DocKind::Certificate(id) = *kind {
            match content.and_then(current::<Record>).filter(|record| id_of(&record.host) == id) {
                Some(record) => drop(self.records.insert(record.host.clone(), record)),
                None => self.records.retain(|host, _| id_of(host) != id),
            }
        } else {
            (self.settings, self.settings_id) = (content.and_then(current).unwrap_or_default(), revision);
            self.generation = None;
        }
    }

    /// Derives the hosts if the routes or the settings have changed. Returns whether they have.
    pub(crate) fn update_hosts(&mut self, traffic: &Traffic, dirty: &mut Dirty) -> bool {
        if self.generation == Some(traffic.generation()) {
            return false;
        }
        let host = |(name, tls): (&str, &Tls)| {
            let services = traffic.host_services(name).cloned().collect();
            (name.to_owned(), Host { id: id_of(name), source: Source::of(name, tls, &self.settings), services })
        };
        let hosts: BTreeMap<String, Host> = traffic.tls_hosts().into_iter().map(host).collect();
        let own = hosts.values().filter_map(|host| match &host.source {
            Source::Secret(name) => Some(name),
            Source::Acme | Source::Impossible(_) => None,
        });
        let external = self.settings.external_account.iter().map(|external| &external.secret);
        self.passwords = traffic.passwords().map(|(name, host, it)| (name.clone(), host.clone(), it.clone())).collect();
        let secrets: BTreeSet<SecretName> =
            own.chain(external).chain(self.passwords.iter().map(|(name, ..)| name)).cloned().collect();
        dirty.secret_readers.extend(secrets.difference(&self.secrets).cloned());
        (self.hosts, self.secrets, self.generation) = (hosts, secrets, Some(traffic.generation()));
        true
    }

    /// Derives the ingress nodes, after the members have changed.
    pub(crate) fn update_ingress(&mut self, nodes: &Nodes, reports: &Reports) {
        let members = nodes.members().values().filter(|member| member.role.carries_work());
        let proxies = members.filter_map(|member| Some((member.key, reports.facts(&member.key)?.proxy?)));
        let ingress: Vec<_> = proxies.filter(|(_, proxy)| proxy.is_ingress()).collect();
        self.has_https = ingress.iter().any(|(_, proxy)| proxy.https.is_some());
        self.ingress = ingress.into_iter().map(|(node, _)| node).collect();
    }
}

impl Component for Certificates {
    fn settle(&mut self, cluster: &ClusterState, out: &mut Out) {
        let is_issuer = self.has_work && cluster.holds_issuer_lease();
        let is_changed = std::mem::replace(&mut self.is_issuer, is_issuer) != is_issuer;
        self.is_dirty |= std::mem::replace(&mut self.seen_at, cluster.now.wall) > cluster.now.wall;
        if !std::mem::take(&mut self.is_dirty) && !is_changed && self.due.is_none_or(|due| due > cluster.now.wall) {
            return;
        }
        self.due = None;
        self.settle_serving(cluster, out);
        if is_issuer {
            let has_written = self.settle_self_checks(cluster, out);
            // A record may just have been written, and its next step must see that.
            self.is_dirty = has_written;
        }
        if is_issuer && !self.is_dirty {
            self.settle_issuer(cluster, out);
        }
        self.settle_issuer_lease(cluster, out);
        self.update_view(cluster, out);
    }

    fn recompute(&mut self, cluster: &ClusterState, out: &mut Out) {
        if !std::mem::replace(&mut self.is_dirty, true) {
            self.settle(cluster, out);
        }
    }

    fn next_deadline(&self, cluster: &ClusterState) -> Option<Mono> {
        let is_left = self.is_dirty && !cluster.certificates.hosts.is_empty();
        let wait = if is_left { Duration::ZERO } else { self.due?.since(cluster.now.wall) };
        Some(cluster.now.mono + wait.max(Duration::from_millis(1)))
    }

    fn problems(&self) -> &[Problem] {
        &self.shown.problems
    }
}

impl Certificates {
    /// Notes a change of something that this component depends on.
    pub(crate) fn mark_dirty(&mut self) {
        self.is_dirty = true;
    }

    fn wake_at(&mut self, at: Wall) {
        self.due = Some(self.due.map_or(at, |due| due.min(at)));
    }

    /// Hands a task to the shell, and returns its ID. The issuer's tasks wait until what led to them is durable.
    fn start(&mut self, task: Task, out: &mut Out) -> u64 {
        self.tasks += 1;
        let act = if matches!(task, Task::Inspect(_) | Task::Locate { .. }) { Out::act } else { Out::act_when_durable };
        act(out, Effect::Certify { id: self.tasks, task: Box::new(task) });
        self.tasks
    }
}

fn issuer_lease() -> ServiceName {
    ServiceName::new(ISSUER).expect("the constant is a valid name")
}

impl Certificates {
    pub(crate) fn apply_certified(&mut self, cluster: &ClusterState, id: u64, outcome: Outcome, out: &mut Out) {
        self.mark_dirty();
        match (self.issuer.take(id), outcome) {
            (Some(running), outcome) => self.task_finished(cluster, running, outcome, out),
            (None, Outcome::Located(location)) => self.self_checks.located(id, location, cluster.now.wall),
            (None, outcome) => self.serving.inspected(id, outcome),
        }
    }

    fn settle_issuer_lease(&mut self, cluster: &ClusterState, out: &mut Out) {
        let has_work =
            cluster.needs_issuer() || !cluster.certificates.records.is_empty() || !cluster.unused_keys().is_empty();
        if std::mem::replace(&mut self.has_work, has_work) || has_work {
            out.mutate(Mutation::UpdateLease(issuer_lease()));
        }
    }

    /// The nodes that may be the issuer. Those that could not reach the CA are left out while another one is up.
    pub(crate) fn issuer_candidates(&self, cluster: &ClusterState) -> Vec<NodeKey> {
        let mut nodes: Vec<NodeKey> = cluster.possible_issuers().filter(|_| self.has_work).collect();
        let avoided = cluster.certificates.avoided();
        if nodes.iter().any(|node| !avoided.contains(node) && cluster.is_up(node)) {
            nodes.retain(|node| !avoided.contains(node));
        }
        nodes
    }
}

impl ClusterState {
    /// Whether a route has, or needs, a certificate from the CA.
    pub(crate) fn needs_issuer(&self) -> bool {
        self.certificates.has_https && self.certificates.ordered().next().is_some()
    }

    /// Without ingress there is only something to delete, which any node can do.
    fn possible_issuers(&self) -> impl Iterator<Item = NodeKey> {
        let ingress = &self.certificates.ingress;
        let members = self.nodes.members().values().filter(|member| member.role.carries_work()).map(|it| it.key);
        members.filter(|node| (ingress.contains(node) || ingress.is_empty()) && self.supports(node, Feature::Traffic))
    }

    fn holds_issuer_lease(&self) -> bool {
        // A node that has not caught up would mistake what it has not heard of for missing.
        self.caught_up && !self.is_ending && self.lease_of(&issuer_lease()).is_some()
    }
}
