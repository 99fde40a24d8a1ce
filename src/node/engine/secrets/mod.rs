//! Secrets: which nodes can decrypt them, and which services get them. Pure: shells encrypt and decrypt.
//!
//! The node that receives a secret and two others store it, so that it is not lost before a service uses it. The nodes
//! that run such a service can read it too. Every node computes this set of readers. If a reader cannot decrypt the
//! secret yet, the first node that can re-encrypts it for all of them. That node also gives the winner of two
//! concurrent values a new version, so that instances with the other value see a change.
//!
//! The keys of certificates are internal secrets. Users cannot name or list them, and all ingress nodes can read them.

#[cfg(test)]
mod conflict_tests;
pub(crate) mod staged;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use narun_core::feature::Feature;
use narun_core::ids::{NodeKey, SecretName, ServiceName};
use narun_core::plan::GivenSecret;
use narun_core::reason::Reason;
use narun_core::refusal::{Refusal, RefusalCode};
use narun_core::time::Wall;
use narun_crdt::catalog::DocKey;
use narun_crdt::certificate::task::Sealed;
use narun_crdt::document::Content as Document;
use narun_crdt::revision::Revision;
use narun_crdt::secret::{Reader, Sealing, Secret, SecretPin, SecretPins, sealed_name};
use narun_ledger_core::survey::Survey;
use narun_spec::{OnChange, ServiceSpec};

use crate::ClusterState;
use crate::cluster::Availability;
use crate::components::Component;
use crate::effect::{Effect, Response};
use crate::files::USERS_MAX;
use crate::input::{NewSecret, SealedSecret, SecretEvent};
use crate::mutation::Edit;
use crate::out::Out;
use crate::requests::Answer;
use crate::services::{Rev, Service};
use crate::view::SecretView;

/// The maximum number of secrets in a cluster, equal to the limit on services.
const SECRETS_MAX: usize = 10_000;

/// The maximum length of a description, in bytes. Every node stores it.
const DESCRIPTION_LEN_MAX: usize = 4_096;

/// How many nodes store a secret that no service uses. Two of them may fail at once.
const REPLICA_NODES: usize = 3;

/// All secrets.
#[derive(Debug)]
pub(crate) struct Secrets {
    /// This node and its current key.
    me: Reader,
    of: BTreeMap<SecretName, Secret>,
    /// The secrets whose current value shares its version with another value.
    conflicts: BTreeSet<SecretName>,
}

/// Encrypts secrets for the nodes that must be able to read them.
#[derive(Debug, Default)]
pub(crate) struct Sealer {
    /// Encryptions in progress, with their IDs.
    sealing: BTreeMap<SecretName, (u64, SealingJob)>,
    /// The number of encryptions requested so far.
    sealings: u64,
}

/// What an encryption reads and produces.
#[derive(PartialEq, Eq, Debug)]
struct SealingJob {
    version: u32,
    value_id: (Wall, NodeKey),
    new_version: u32,
    sealing: u32,
    readers: Vec<Reader>,
    recovery_keys: Vec<String>,
}

/// Whether this node can decrypt a secret.
pub(crate) enum Readability {
    Readable(Sealed),
    /// A live node can, and encrypts the secret for this node if this node needs it.
    Coming,
    /// The secret does not exist, is closed to this node, or has no live reader.
    Missing,
}

/// The nodes that could be readers of secrets.
struct Audience {
    /// Members that run services and have a known key.
    able: BTreeMap<NodeKey, (Reader, String)>,
    /// For each secret, the nodes that run or are about to run a service that uses it, or check signatures with it.
    users: BTreeMap<SecretName, BTreeSet<NodeKey>>,
    /// Members that are about to be removed.
    departing: BTreeSet<NodeKey>,
}

impl Secrets {
    pub(crate) fn new(me: Reader) -> Self {
        Self { me, of: BTreeMap::new(), conflicts: BTreeSet::new() }
    }

    /// Updates a secret from its document. Returns false if the change cannot affect services, like a re-encryption.
    pub(crate) fn update(&mut self, name: &SecretName, document: Option<&Document>) -> bool {
        let new = document.and_then(Secret::of);
        match new.as_ref().zip(document).is_some_and(|(secret, document)| secret.has_conflict(document)) {
            true => self.conflicts.insert(name.clone()),
            false => self.conflicts.remove(name),
        };
        let relevant = |secret: &Secret| {
            (secret.version, secret.readers.contains(&self.me), secret.services.clone(), secret.nodes.clone())
        };
        let affects_services = self.of.get(name).map(relevant) != new.as_ref().map(relevant);
        match new {
            Some(secret) => drop(self.of.insert(name.clone(), secret)),
            None => drop(self.of.remove(name)),
        }
        affects_services
    }

    /// All secrets, by name.
    pub(crate) fn all(&self) -> &BTreeMap<SecretName, Secret> {
        &self.of
    }

    /// The [internal](SecretName::internal) secrets of an area.
    pub(crate) fn internal(&self, area: &str) -> impl Iterator<Item = (&SecretName, &Secret)> {
        self.of.range(SecretName::internal(area, "")..).take_while(move |(name, _)| name.area() == Some(area))
    }

    /// Why this node cannot start a service for lack of its secrets, if so.
    pub(crate) fn trouble(&self, rev: &Rev) -> Option<Reason> {
        rev.spec.secrets().into_iter().find_map(|name| match self.of.get(name) {
            None => Some(Reason::SecretMissing { name: name.to_string() }),
            Some(secret) if !secret.is_for(&rev.spec.name) => Some(Reason::SecretRestricted { name: name.to_string() }),
            Some(_) if self.value(name, &rev.revision.secrets).is_some_and(|it| it.readers.contains(&self.me)) => None,
            Some(_) => Some(Reason::SecretUndecryptable { name: name.to_string() }),
        })
    }

    /// The secrets with the values of a revision that this node cannot decrypt yet.
    pub(crate) fn unreadable(&self, rev: &Rev) -> Vec<SecretName> {
        let holders = rev.spec.secrets().into_iter().map(|name| self.holder(name, &rev.revision.secrets).into_owned());
        holders.filter(|name| self.of.get(name).is_some_and(|secret| !secret.readers.contains(&self.me))).collect()
    }

    /// Secrets of a specification that `node` is not allowed to read.
    pub(crate) fn closed_to(&self, spec: &ServiceSpec, node: &NodeKey) -> Vec<SecretName> {
        let is_closed = |name: &&SecretName| {
            self.of.get(*name).is_some_and(|secret| !secret.nodes.is_empty() && !secret.nodes.contains(node))
        };
        spec.secrets().into_iter().filter(is_closed).cloned().collect()
    }

    /// The secrets for a launch plan.
    pub(crate) fn given(&self, Rev { spec, revision, .. }: &Rev) -> Vec<GivenSecret> {
        let given = |name: &SecretName| {
            let secret = self.value(name, &revision.secrets)?;
            let holds = spec.env.iter().filter(|variable| variable.secret.as_ref() == Some(name));
            Some(GivenSecret {
                name: name.clone(),
                version: secret.version,
                sealed: secret.sealed.clone(),
                value: None,
                variables: holds.map(|variable| variable.name.clone()).collect(),
            })
        };
        spec.secrets().into_iter().filter_map(given).collect()
    }

    /// Secret versions that belong to the launch hash: empty unless the service restarts on a change.
    pub(crate) fn followed(&self, spec: &ServiceSpec, pins: &SecretPins) -> Vec<u32> {
        let names = Some(spec).filter(|spec| spec.on_change == OnChange::Restart).map(ServiceSpec::secrets);
        let version = |name| self.version(name, pins).unwrap_or(0);
        names.into_iter().flatten().map(version).collect()
    }

    /// Whether any of those versions has changed since a revision was written.
    pub(crate) fn has_followed(&self, spec: &ServiceSpec, revision: &Revision) -> bool {
        let has_changed = |name| {
            let pinned = revision.secrets.get(name).map_or(0, |pin| pin.version);
            self.of.get(name).is_none_or(|secret| secret.updated >= revision.at && secret.version > pinned)
        };
        spec.on_change == OnChange::Restart && spec.secrets().into_iter().any(has_changed)
    }
}

impl Component for Sealer {
    fn settle(&mut self, cluster: &ClusterState, out: &mut Out) {
        if !cluster.caught_up {
            return;
        }
        let mut names = std::mem::take(&mut out.dirty.secret_readers);
        if std::mem::take(&mut out.dirty.secrets) {
            names.extend(cluster.secrets.of.keys().cloned());
        }
        if names.is_empty() {
            return;
        }
        // A staged value has the readers of its secret.
        let secrets: BTreeSet<SecretName> = names.iter().map(sealed_name).collect();
        let staged = secrets.iter().flat_map(|name| cluster.secrets.staged(name).map(|(pin, _)| pin.holder(name)));
        names.extend(staged);
        let audience = cluster.audience(|name| secrets.contains(name));
        let mut to_seal = Vec::new();
        for (name, secret) in names.iter().filter_map(|name| cluster.secrets.of.get_key_value(name)) {
            let (own, pin) = (sealed_name(name), SecretPin::of_holder(name).map(|(_, pin)| pin));
            if pin.is_some_and(|pin| !cluster.secrets.is_pending(&own, &pin)) {
                continue;
            }
            let nodes = &cluster.secrets.of[&own].nodes;
            let mut wanted =
                cluster.readers(&audience, &own, (&secret.author, &secret.asked_by), nodes, &secret.readers);
            let is_old = secret.sealing < secret.sealings_asked;
            let is_missing = wanted.iter().any(|(reader, _)| !secret.readers.contains(reader));
            let resolver = cluster.resolver_of(name, secret);
            let new_version =
                pin.map_or(secret.version.saturating_add(u32::from(resolver.is_some())), |pin| pin.version);
            let recovery_keys = if nodes.is_empty() { Vec::new() } else { cluster.recovery_keys() };
            let lacks_recovery = recovery_keys.iter().any(|key| !secret.recovery_keys.contains(key));
            let is_for_readers = is_old || is_missing || new_version != secret.version;
            if !is_for_readers && !lacks_recovery {
                continue;
            }
            if !is_old && nodes.is_empty() {
                // Keep the current readers: nodes may briefly disagree about which nodes need the secret.
                let others = secret.readers.iter().filter(|reader| !wanted.iter().any(|(one, _)| one == *reader));
                let still = others.filter_map(|reader| {
                    let recipient = cluster.reports.facts(&reader.node)?.recipient.clone()?;
                    let is_same = Reader::new(reader.node, &recipient) == *reader;
                    (is_same && cluster.nodes.is_member(&reader.node)).then_some((*reader, recipient))
                });
                let still: Vec<_> = still.collect();
                wanted.extend(still);
                wanted.sort_unstable();
            }
            let sealer = resolver.or_else(|| {
                cluster.sealer_of(name, secret, |node| is_for_readers || cluster.supports(node, Feature::RecoveryKeys))
            });
            if sealer == Some(cluster.me) && !wanted.is_empty() {
                let job = SealingJob {
                    version: secret.version,
                    value_id: secret.value_id(),
                    new_version,
                    // Otherwise an earlier revision with more readers would prevail.
                    sealing: secret.sealings_asked + u32::from(lacks_recovery),
                    readers: wanted.iter().map(|(reader, _)| *reader).collect(),
                    recovery_keys,
                };
                to_seal.push((name.clone(), job, wanted));
            }
        }
        for (name, job, readers) in to_seal {
            if self.sealing.get(&name).is_none_or(|(_, open)| *open != job) {
                self.sealings += 1;
                let (id, version, new_version) = (self.sealings, job.version, job.new_version);
                let (sealed, recovery_keys) = (cluster.secrets.of[&name].sealed.clone(), job.recovery_keys.clone());
                self.sealing.insert(name.clone(), (id, job));
                out.act(Effect::Seal(Box::new(Sealing {
                    name,
                    id,
                    version,
                    new_version,
                    sealed,
                    readers,
                    recovery_keys,
                })));
            }
        }
    }

    fn recompute(&mut self, cluster: &ClusterState, out: &mut Out) {
        out.dirty.secrets = true;
        self.settle(cluster, out);
    }
}

impl Sealer {
    pub(crate) fn apply_secret(&mut self, cluster: &ClusterState, event: SecretEvent, out: &mut Out) {
        match event {
            SecretEvent::Sealed { name, id, version, readers, sealed } => {
                // Ignored if a newer encryption has been started since.
                if self.sealing.get(&name).is_none_or(|(open, _)| *open != id) {
                    return;
                }
                let Some((_, job)) = self.sealing.remove(&name) else { return };
                let is_same = |secret: &&Secret| (secret.version, secret.value_id()) == (job.version, job.value_id);
                let Some(secret) = cluster.secrets.of.get(&name).filter(is_same) else { return };
                let known_to =
                    secret.known_to.iter().copied().chain(readers.iter().map(|reader| reader.node)).collect();
                let SealingJob { sealing, recovery_keys, .. } = job;
                let sealings_asked = secret.sealings_asked.max(sealing);
                let secret = Secret {
                    version,
                    sealed,
                    readers,
                    sealing,
                    sealings_asked,
                    known_to,
                    recovery_keys,
                    ..secret.clone()
                };
                write_secret(&name, secret, out);
            }
            // Logged by the shell; retried when readers or value change.
            SecretEvent::Failed { .. } => {}
        }
    }
}

/// Changes description, services and nodes of a secret, but not its value.
pub(crate) fn change_secret(cluster: &ClusterState, new: NewSecret, out: &mut Out) -> Answer {
    let Some(secret) = cluster.secrets.of.get(&new.name).cloned() else {
        return Err(Refusal::not_found(format!("no secret `{}`", new.name)));
    };
    cluster.check_settings(&new)?;
    let changed = Secret {
        nodes: cluster.nodes_of(&new)?,
        description: new.description.unwrap_or_else(|| secret.description.clone()),
        services: new.services.unwrap_or_else(|| secret.services.clone()),
        settings_at: cluster.next_settings_at(&new.name),
        ..secret.clone()
    };
    // Excluded nodes lose access to what is stored from now on.
    let narrows =
        !changed.nodes.is_empty() && !secret.readers.iter().all(|reader| changed.nodes.contains(&reader.node));
    let version = changed.version;
    let changed = Secret { sealings_asked: secret.sealings_asked + u32::from(narrows), ..changed };
    write_secret(&new.name, changed, out);
    Ok(Response::SecretStored { version })
}

pub(crate) fn put_secret(cluster: &ClusterState, sealed: SealedSecret, out: &mut Out) -> Answer {
    let (name, version) = (sealed.new.name.clone(), sealed.version);
    write_secret(&name, cluster.next_value(sealed)?, out);
    Ok(Response::SecretStored { version })
}

/// Requests a new encryption, for the nodes that need the secret now.
pub(crate) fn renew_secret(cluster: &ClusterState, name: &SecretName, out: &mut Out) -> Answer {
    let Some(secret) = cluster.secrets.of.get(name).cloned() else {
        return Err(Refusal::not_found(format!("no secret `{name}`")));
    };
    let asked = secret.sealings_asked + 1;
    write_secret(name, Secret { sealings_asked: asked, asked_by: BTreeSet::new(), ..secret }, out);
    Ok(Response::SecretRenewed { sealing: asked })
}

/// Asks for this node to be made a reader of a secret.
pub(crate) fn ask_for_secret(cluster: &ClusterState, name: &SecretName, out: &mut Out) -> Answer {
    let Some(mut secret) = cluster.secrets.of.get(name).cloned() else {
        return Err(Refusal::not_found(format!("no secret `{name}`")));
    };
    let version = secret.version;
    if secret.readers.contains(&cluster.secrets.me) {
        return Ok(Response::SecretStored { version });
    }
    if !secret.nodes.is_empty() && !secret.nodes.contains(&cluster.me) {
        let nodes = secret.nodes.iter().filter_map(|node| cluster.name_of(node));
        let nodes: Vec<String> = nodes.map(|node| format!("`{node}`")).collect();
        let text = format!("this node may not read the secret `{name}`");
        return Err(Refusal::not_allowed(text).hint(format!(
            "only {} may read it; to export from this node, omit it: `narun export --without-secret '{name}'`",
            nodes.join(" and ")
        )));
    }
    cluster.all_know("requests for secrets", Feature::SecretRequests)?;
    if secret.asked_by.insert(cluster.me) {
        write_secret(name, secret, out);
    }
    Ok(Response::SecretStored { version })
}

pub(crate) fn delete_secret(
    cluster: &ClusterState,
    name: &SecretName,
    force: bool,
    survey: &Survey,
    out: &mut Out,
) -> Answer {
    let users: Vec<String> = cluster.secret_users(name, survey).iter().map(ToString::to_string).collect();
    if cluster.secrets.of.contains_key(name) && !users.is_empty() && !force {
        let text = format!("`{name}` is used by {}", users.join(", "));
        let hint = "deploy them without it or cancel them first, or use `--force` to delete it; they then cannot start";
        return Err(Refusal::conflict(text).hint(hint));
    }
    for (pin, _) in cluster.secrets.staged(name) {
        out.delete_document(&DocKey::secret(&pin.holder(name)));
    }
    let key = DocKey::secret(name);
    Ok(Response::Deleted { existed: cluster.delete_document(&key, out) })
}

fn write_secret(name: &SecretName, secret: Secret, out: &mut Out) {
    let key = DocKey::secret(name);
    out.edit_document(&key, Edit::put(move |number| Secret { number, ..secret }.encode()));
}

impl ClusterState {
    pub(crate) fn seal_for(&self, new: &NewSecret) -> Answer {
        let (version, readers) = self.next_sealing(new)?;
        let is_readable = |secret: &Secret| secret.readers.contains(&self.secrets.me);
        let current = self.secrets.of.get(&new.name).filter(|secret| is_readable(secret));
        let staged = self.secrets.staged(&new.name).filter(|(pin, value)| {
            self.secrets.is_pending(&new.name, pin) && value.version == pin.version && is_readable(value)
        });
        let staged = staged.map(|(pin, value)| (pin, value.sealed.clone())).collect();
        Ok(Response::ToSeal { version, readers, current: current.map(|it| (it.version, it.sealed.clone())), staged })
    }

    /// The revision of a secret with a new value.
    fn next_value(&self, SealedSecret { new, version, readers, sealed }: SealedSecret) -> Result<Secret, Refusal> {
        let nodes = self.nodes_of(&new)?;
        self.check_settings(&new)?;
        if version != self.next_version(&new.name) {
            let text = format!("`{}` was changed concurrently by another client", new.name);
            return Err(Refusal::conflict(text).hint("try again"));
        }
        let before = self.secrets.of.get(&new.name);
        let (created, sealing) = before.map_or((self.now.wall, 0), |it| (it.created, it.sealings_asked));
        Ok(Secret {
            number: 0,
            version,
            sealed,
            known_to: readers.iter().map(|reader| reader.node).collect(),
            readers,
            sealing,
            sealings_asked: sealing,
            description: new.description.or(before.map(|it| it.description.clone())).unwrap_or_default(),
            created,
            updated: self.now.wall,
            services: new.services.or(before.map(|it| it.services.clone())).unwrap_or_default(),
            nodes,
            author: self.me,
            settings_at: self.next_settings_at(&new.name),
            asked_by: BTreeSet::new(),
            resolves_conflicts: true,
            recovery_keys: Vec::new(),
            checkout: None,
        })
    }

    /// Returns the version of a new value, and the nodes for which it must be encrypted.
    pub(crate) fn next_sealing(&self, new: &NewSecret) -> Result<(u32, Vec<(Reader, String)>), Refusal> {
        self.all_know("secrets", Feature::Secrets)?;
        if !self.secrets.of.contains_key(&new.name) && self.secrets.of.len() >= SECRETS_MAX {
            return Err(Refusal::limit(format!("too many secrets: the limit is {SECRETS_MAX}")));
        }
        let nodes = self.nodes_of(new)?;
        self.check_settings(new)?;
        let before = self.secrets.of.get(&new.name);
        let present = before.map_or(&[][..], |secret| &secret.readers);
        let audience = self.audience(|name| *name == new.name);
        let readers = self.readers(&audience, &new.name, (&self.me, &BTreeSet::new()), &nodes, present);
        if readers.is_empty() {
            let refusal = |text| Err(Refusal::unavailable(text));
            return match nodes.iter().any(|node| self.nodes.is_member(node)) {
                false if !nodes.is_empty() => {
                    refusal(format!("`{}` is limited to nodes that have left the cluster", new.name)).map_err(
                        |refusal| refusal.hint("name other nodes with `--nodes`, or lift the limit with `--nodes ''`"),
                    )
                }
                _ => refusal(format!(
                    "no node can store `{}`: no key of a node that runs services is known yet",
                    new.name
                )),
            };
        }
        Ok((self.next_version(&new.name), readers))
    }

    /// Refuses oversized settings, and a list of allowed services that excludes one which uses the secret.
    fn check_settings(&self, new: &NewSecret) -> Result<(), Refusal> {
        let invalid = |text: String| Err(Refusal::invalid(text));
        if let Some(len) = new.description.as_ref().map(String::len).filter(|len| *len > DESCRIPTION_LEN_MAX) {
            return invalid(format!("the description is {len} bytes long; the limit is {DESCRIPTION_LEN_MAX}"));
        }
        if new.services.as_ref().is_some_and(|services| services.len() > USERS_MAX) {
            return invalid(format!("`{}` can be restricted to at most {USERS_MAX} services", new.name));
        }
        let Some(services) = new.services.as_ref().filter(|services| !services.is_empty()) else { return Ok(()) };
        let users = self.users_of_secret(&new.name).filter(|service| !services.contains(&service.name));
        let workflows = self
            .outlines()
            .filter(|(_, outline)| outline.secrets.get(&new.name).is_some_and(|names| !names.is_subset(services)));
        let workflows = workflows.map(|(name, _)| format!("the workflow `{name}`"));
        let hosts = self.certificates.hosts_using(&new.name);
        let hosts = hosts.filter(|(_, routed)| !routed.is_empty() && routed.iter().all(|it| !services.contains(it)));
        let routes = hosts.map(|(host, _)| format!("the route of `{host}`"));
        let users: Vec<String> = users.map(|it| format!("`{}`", it.name)).chain(workflows).chain(routes).collect();
        if users.is_empty() {
            return Ok(());
        }
        let text = format!("`{}` is also used by {}, which could then no longer start", new.name, users.join(", "));
        Err(Refusal::conflict(text).hint("add them to `--for`, or deploy them without the secret first"))
    }

    /// The possible readers of the secrets that `is_relevant` selects.
    fn audience(&self, is_relevant: impl Fn(&SecretName) -> bool) -> Audience {
        let members = self.nodes.members().iter().filter(|(_, member)| member.role.carries_work());
        let able: BTreeMap<_, _> = members.filter_map(|(node, _)| Some((*node, self.reader(node)?))).collect();
        let mut users: BTreeMap<SecretName, BTreeSet<NodeKey>> = BTreeMap::new();
        for service in self.services.iter() {
            let mut names = service.current.spec.secrets();
            names.retain(|name| is_relevant(name));
            if names.is_empty() {
                continue;
            }
            let assignments = self.assignments.get(&service.name).into_iter().flatten();
            let seated: BTreeSet<_> = assignments
                .filter(|assignment| assignment.withheld.is_none())
                .filter_map(|assignment| assignment.node)
                .collect();
            let runs = |node: &&NodeKey| seated.contains(*node) || self.leases.is_ready(&service.name, node);
            let nodes: Vec<NodeKey> = able.keys().filter(runs).copied().collect();
            for name in names {
                users.entry(name.clone()).or_default().extend(&nodes);
            }
        }
        // Any node may receive a delivery, and must check its signature.
        let signing = self.outlines().filter_map(|(workflow, outline)| {
            let name = outline.triggers.webhook.as_ref()?.secret.as_ref()?;
            self.secrets.all().get(name).is_none_or(|secret| secret.is_for(&workflow.to_service_name())).then_some(name)
        });
        for name in signing.filter(|name| is_relevant(name)) {
            users.entry(name.clone()).or_default().extend(able.keys());
        }
        Audience { able, users, departing: self.departing() }
    }

    /// The nodes that should be able to decrypt a secret, with their keys. Nodes without a known key are left out.
    fn readers(
        &self,
        audience: &Audience,
        name: &SecretName,
        (author, asked_by): (&NodeKey, &BTreeSet<NodeKey>),
        nodes: &BTreeSet<NodeKey>,
        before: &[Reader],
    ) -> Vec<(Reader, String)> {
        // Earlier versions would neither find an internal secret nor encrypt it for others.
        let able =
            audience.able.iter().filter(|(node, _)| name.area().is_none() || self.supports(node, Feature::Traffic));
        let chosen = |is_reader: &dyn Fn(&NodeKey) -> bool| {
            able.clone().filter(|(node, _)| is_reader(node)).map(|(_, reader)| reader.clone()).collect()
        };
        // Every node applies the settings, even one that runs nothing.
        if name.area() == Some(narun_crdt::doc_kind::SETTING_AREA) {
            let members = self.nodes.members().keys().filter(|node| self.supports(node, Feature::Settings));
            return members.filter_map(|node| self.reader(node)).collect();
        }
        // Any node may be the sender of notifications.
        if name.area() == Some(narun_crdt::notification::AREA) {
            return chosen(&|_| true);
        }
        if !nodes.is_empty() {
            return chosen(&|node| nodes.contains(node));
        }
        let now = self.now.mono;
        // The author first, then current readers, so that a joining node does not displace one.
        let keeper = |(node, (reader, _)): (&NodeKey, &(Reader, String))| {
            let is_gone = self.nodes.availability(now, node) == Availability::Gone;
            (
                audience.departing.contains(node),
                node != author,
                is_gone,
                !before.contains(reader),
                score(name, node),
                *node,
            )
        };
        let mut replica_nodes: Vec<_> = able.clone().map(keeper).collect();
        replica_nodes.sort_unstable();
        let replica_nodes: BTreeSet<NodeKey> =
            replica_nodes.into_iter().take(REPLICA_NODES).map(|(.., node)| node).collect();
        let users = [audience.users.get(name), self.certificates.readers_of(name), Some(asked_by)];
        let is_user = |node: &NodeKey| users.iter().flatten().any(|users| users.contains(node));
        // A snapshot must stay readable while any node lives, and any node may write or restore one.
        if matches!(name.area(), Some(narun_crdt::target::AREA | narun_crdt::target::KEY_AREA)) {
            return chosen(&|_| true);
        }
        // Any node serves Terraform states.
        if name.area() == Some(narun_crdt::state::KEY_AREA) {
            return chosen(&|_| true);
        }
        chosen(&|node| replica_nodes.contains(node) || is_user(node))
    }

    pub(crate) fn readability(&self, name: &SecretName) -> Readability {
        match self.secrets.of.get(name).filter(|secret| secret.nodes.is_empty() || secret.nodes.contains(&self.me)) {
            Some(secret) if secret.readers.contains(&self.secrets.me) => Readability::Readable(Sealed {
                name: name.clone(),
                version: secret.version,
                bytes: secret.sealed.clone(),
            }),
            Some(secret) if self.sealer_of(name, secret, |_| true).is_some() => Readability::Coming,
            _ => Readability::Missing,
        }
    }

    fn next_version(&self, name: &SecretName) -> u32 {
        let key = DocKey::secret(name);
        let last = self.catalog.get(&key).map(|entry| Secret::last_version(entry.content()));
        // An instance may still run with a value of a purged secret, whose revisions are about as many as its versions.
        last.or_else(|| self.catalog.last_forgotten(&key)).unwrap_or(0).max(self.last_staged_version(name)) + 1
    }

    /// The time of new settings. They must prevail even if the previous ones came from a clock that was ahead.
    fn next_settings_at(&self, name: &SecretName) -> Wall {
        let last = self.catalog.get(&DocKey::secret(name)).and_then(|entry| Secret::last_settings_at(entry.content()));
        last.map_or(self.now.wall, |last| self.now.wall.max(Wall(last.0.saturating_add(1))))
    }

    /// The nodes that the secret is limited to: those of the request, else the previous ones.
    fn nodes_of(&self, new: &NewSecret) -> Result<BTreeSet<NodeKey>, Refusal> {
        let before = self.secrets.of.get(&new.name);
        let Some(names) = &new.nodes else { return Ok(before.map(|it| it.nodes.clone()).unwrap_or_default()) };
        let key = |name| match self.member(name) {
            Ok(member) if !member.role.carries_work() => {
                let text = format!("node `{name}` is an operator-only member and stores no secrets");
                Err(Refusal::invalid(text))
            }
            Ok(member) => Ok(member.key),
            Err(refusal) => Err(Refusal { code: RefusalCode::Invalid, ..refusal }),
        };
        names.iter().map(key).collect()
    }

    /// Refuses a specification whose secrets do not exist or are not for this service.
    pub(crate) fn check_secrets(&self, spec: &ServiceSpec) -> Result<(), Refusal> {
        let names = spec.secrets();
        if !names.is_empty() {
            self.all_know("secrets", Feature::Secrets)?;
        }
        names.into_iter().try_for_each(|name| self.check_secret(name, &spec.name))
    }

    /// Refuses a secret that does not exist or is not for this service.
    pub(crate) fn check_secret(&self, name: &SecretName, service: &ServiceName) -> Result<(), Refusal> {
        let Some(secret) = self.secrets.of.get(name) else {
            let hint = format!("create it with `narun secret set '{name}'`");
            return Err(Refusal::invalid(format!("there is no secret `{name}`")).hint(hint));
        };
        if !secret.is_for(service) {
            // The names may be outside the caller's scope.
            let text = format!("the secret `{name}` is restricted to other services than `{service}`");
            return Err(Refusal::not_allowed(text)
                .hint("`narun secret list -o json` shows them, and `narun secret set --for` changes them"));
        }
        Ok(())
    }

    /// Services whose current revision uses the secret.
    pub(crate) fn users_of_secret(&self, name: &SecretName) -> impl Iterator<Item = &Service> {
        let users = self.services.users(&crate::services::Used::Secret(name.clone()));
        users.filter(move |service| service.current.spec.uses_secret(name))
    }

    /// A node with its key, if that is known.
    fn reader(&self, node: &NodeKey) -> Option<(Reader, String)> {
        let recipient = self.reports.facts(node)?.recipient.clone()?;
        Some((Reader::new(*node, &recipient), recipient))
    }

    /// The node that stores a secret's value under a new version, if the value is in a conflict.
    fn resolver_of(&self, name: &SecretName, secret: &Secret) -> Option<NodeKey> {
        let is_able = |node: &NodeKey| {
            self.reports.facts(node).is_some_and(|facts| Feature::SecretConflicts.is_in(&facts.version))
        };
        self.secrets.conflicts.contains(name).then(|| self.sealer_of(name, secret, is_able))?
    }

    /// The node that re-encrypts a secret: the first live node that can decrypt it, among those that `is_able` selects.
    fn sealer_of(&self, name: &SecretName, secret: &Secret, is_able: impl Fn(&NodeKey) -> bool) -> Option<NodeKey> {
        let now = self.now.mono;
        let has_key = |reader: &&Reader| match reader.node == self.me {
            true => **reader == self.secrets.me,
            false => {
                let recipient = self.reports.facts(&reader.node).and_then(|facts| facts.recipient.as_ref());
                let has_key = recipient.is_some_and(|recipient| Reader::new(reader.node, recipient) == **reader);
                has_key
                    && self.nodes.is_member(&reader.node)
                    && self.nodes.availability(now, &reader.node) == Availability::Good
            }
        };
        let able = secret.readers.iter().filter(has_key).filter(|reader| is_able(&reader.node));
        able.min_by_key(|reader| score(name, &reader.node)).map(|reader| reader.node)
    }

    pub(crate) fn secret_views(&self) -> Vec<Arc<SecretView>> {
        let of_users = self.secrets.of.iter().filter(|(name, _)| name.area().is_none());
        of_users.map(|(name, secret)| Arc::new(self.secret_view(name, secret))).collect()
    }

    /// Rebuilds only the named rows. A request changes one of up to ten thousand.
    pub(crate) fn renew_secret_views(&self, rows: &mut Arc<Vec<Arc<SecretView>>>, names: &BTreeSet<SecretName>) {
        for name in names {
            let new = self.secrets.of.get(name).map(|secret| Arc::new(self.secret_view(name, secret)));
            match (rows.binary_search_by(|row| row.name.cmp(name)), new) {
                (Ok(place), Some(new)) => Arc::make_mut(rows)[place] = new,
                (Ok(place), None) => drop(Arc::make_mut(rows).remove(place)),
                (Err(place), Some(new)) => Arc::make_mut(rows).insert(place, new),
                (Err(_), None) => {}
            }
        }
    }

    fn secret_view(&self, name: &SecretName, secret: &Secret) -> SecretView {
        let names = |nodes: &mut dyn Iterator<Item = &NodeKey>| {
            let mut names: Vec<_> = nodes.filter_map(|node| self.name_of(node).cloned()).collect();
            names.sort_unstable();
            names
        };
        SecretView {
            name: name.clone(),
            version: secret.version,
            description: secret.description.clone(),
            created: secret.created,
            updated: secret.updated,
            services: secret.services.clone(),
            nodes: names(&mut secret.nodes.iter()),
            readers: names(&mut secret.readers.iter().map(|reader| &reader.node)),
            known_to: names(&mut secret.known_to.iter()),
            sealing: secret.sealing,
            checkout: secret.checkout.clone(),
        }
    }
}

fn score(name: &SecretName, node: &NodeKey) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new();
    hasher.update(name.as_str().as_bytes());
    hasher.update(&node.0);
    *hasher.finalize().as_bytes()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use narun_blobs_core::event::BlobEvent;
    use narun_core::ids::{BlobHash, NodeName};
    use narun_core::plan::LaunchPlan;

    use super::*;
    use crate::input::{Input, Request};
    use crate::instances::supervisor::Predecessor;
    use crate::tests::{Node, exchange, two_nodes};

    fn new(name: &str) -> NewSecret {
        NewSecret::unchanged(SecretName::new(name).unwrap())
    }

    /// Stores a value like the API, but encrypted for the first `readers_max` readers only.
    fn store(node: &mut Node, new: NewSecret, readers_max: usize) -> Answer {
        let Response::ToSeal { version, readers, .. } = node.request(Request::SealFor(Box::new(new.clone())))? else {
            panic!("it tells for whom")
        };
        let readers = readers.into_iter().map(|(reader, _)| reader).take(readers_max).collect();
        let sealed = SealedSecret { new, version, readers, sealed: format!("v{version}").into() };
        node.request(Request::PutSecret(Box::new(sealed)))
    }

    /// Carries out requested encryptions; returns their readers.
    fn seal(node: &mut Node) -> Vec<Vec<u8>> {
        let asked = node.take(|effect| match effect {
            Effect::Seal(sealing) => Some(Sealing::clone(sealing)),
            _ => None,
        });
        let readers =
            asked.iter().map(|one| one.readers.iter().map(|(reader, _)| reader.node.0[0]).collect()).collect();
        for Sealing { name, id, new_version: version, sealed, readers, .. } in asked {
            let readers = readers.into_iter().map(|(reader, _)| reader).collect();
            node.input(Input::Secret(SecretEvent::Sealed { name, id, version, readers, sealed }));
        }
        readers
    }

    fn versions(launched: &[LaunchPlan]) -> Vec<u32> {
        launched.iter().flat_map(|plan| &plan.secrets).map(|secret| secret.version).collect()
    }

    const WEB: &str = "{name: web, tag: v1, env: [{name: PW, valueFromSecret: db}, {name: A, value: b}]}";

    #[test]
    fn an_unknown_launch_hash_belongs_to_a_revision_only_after_its_secret_has_changed() {
        let mut node = Node::founder();
        store(&mut node, new("db"), 9).unwrap();
        node.wait(Duration::from_secs(1));
        node.deploy(&WEB.replace("tag: v1", "tag: v1, onChange: restart")).unwrap();
        let is_credited = |node: &Node| {
            let start = Predecessor { launch_hash: BlobHash([7; 32]), revision: Some(1) };
            node.engine.cluster.services.get(&ServiceName::new("web").unwrap()).unwrap().revision_of(start).is_some()
        };
        assert!(!is_credited(&node));
        store(&mut node, new("db"), 8).unwrap();
        assert!(is_credited(&node));
    }

    #[test]
    fn a_program_is_given_the_newest_value_and_its_plan_has_none() {
        let mut node = Node::founder();
        let refusal = node.deploy(WEB).unwrap_err();
        assert!(refusal.message.contains("no secret `db`"), "{refusal}");
        assert_eq!(store(&mut node, new("db"), 9), Ok(Response::SecretStored { version: 1 }));
        node.deploy(WEB).unwrap();
        let launched = node.obey();
        let secret = &launched[0].secrets[0];
        assert_eq!(
            (&secret.variables[..], &secret.sealed[..], &secret.value),
            (&["PW".to_owned()][..], &b"v1"[..], &None)
        );
        assert!(launched[0].env.iter().all(|(name, _)| name != "PW"));
        assert_eq!(store(&mut node, new("db"), 9), Ok(Response::SecretStored { version: 2 }));
        assert!(node.obey().is_empty(), "a new value alone restarts nothing");
        node.request(Request::Restart { service: ServiceName::new("web").unwrap() }).unwrap();
        assert_eq!(versions(&node.obey()), [2]);
    }

    #[test]
    fn settings_from_a_clock_that_was_ahead_can_be_changed() {
        let mut node = Node::founder();
        let only_for = |service| NewSecret { services: Some([ServiceName::new(service).unwrap()].into()), ..new("db") };
        let correct = node.now.wall;
        node.now.wall = correct.plus(Duration::from_secs(3_600));
        store(&mut node, only_for("web"), 9).unwrap();
        node.now.wall = correct;
        node.request(Request::ChangeSecret(Box::new(only_for("other")))).unwrap();
        assert_eq!(node.deploy(WEB).unwrap_err().code, RefusalCode::NotAllowed);
        node.request(Request::DeleteSecret { name: new("db").name, force: false }).unwrap();
        store(&mut node, new("db"), 9).unwrap();
        node.deploy(WEB).unwrap();
    }

    #[test]
    fn a_service_that_follows_its_secrets_is_restarted_with_a_new_value() {
        let mut node = Node::founder();
        store(&mut node, new("db"), 9).unwrap();
        node.deploy(&WEB.replace("tag: v1", "tag: v1, onChange: restart")).unwrap();
        assert_eq!(versions(&node.obey()), [1]);
        node.wait(Duration::from_secs(2));
        store(&mut node, new("db"), 9).unwrap();
        assert_eq!(versions(&node.obey()), [2]);
    }

    #[test]
    fn who_is_to_run_it_is_given_it_by_who_can_read_it() {
        let (mut a, mut b) = two_nodes();
        // As if the other node had not reported its key yet.
        store(&mut a, new("db"), 1).unwrap();
        exchange(&mut a, &mut b);
        assert!(seal(&mut b).is_empty(), "it cannot read it");
        assert_eq!(seal(&mut a), [[1, 2]]);
        exchange(&mut a, &mut b);
        assert!(seal(&mut a).is_empty() && seal(&mut b).is_empty());
        let readers =
            |node: &Node| node.engine.view().secrets[0].readers.iter().map(NodeName::to_string).collect::<Vec<_>>();
        assert_eq!(
            (readers(&a), readers(&b)),
            (vec!["n1".to_owned(), "n2".to_owned()], vec!["n1".to_owned(), "n2".to_owned()])
        );
    }

    #[test]
    fn a_pre_deploy_that_a_restriction_leaves_without_a_node_is_a_problem() {
        let (mut a, _b) = two_nodes();
        let is_reported = |node: &Node| {
            node.engine.view().problems.iter().any(|problem| problem.code == crate::view::ProblemCode::NoNodeFits)
        };
        store(&mut a, new("db"), 9).unwrap();
        a.deploy(&WEB.replace("tag: v1", "tag: v1, nodes: [{name: n1}], preDeploy: [migrate]")).unwrap();
        a.wait(Duration::from_secs(3));
        assert!(!is_reported(&a));
        let restricted = NewSecret { nodes: Some([NodeName::new("n2").unwrap()].into()), ..new("db") };
        a.request(Request::ChangeSecret(Box::new(restricted))).unwrap();
        a.wait(Duration::from_secs(3));
        assert!(is_reported(&a), "{:?}", a.engine.view().instances);
    }

    #[test]
    fn only_nodes_that_may_read_a_secret_run_what_needs_it() {
        let (mut a, mut b) = two_nodes();
        let only = |node: &str| NewSecret { nodes: Some([NodeName::new(node).unwrap()].into()), ..new("db") };
        store(&mut a, only("n2"), 9).unwrap();
        let refusal = a.deploy(&WEB.replace("tag: v1", "tag: v1, nodes: [{name: n1}]")).unwrap_err();
        assert!(refusal.message.contains("`n1` may not read the secret `db`"), "{refusal}");
        a.deploy(&WEB.replace("tag: v1", "tag: v1, replicas: 2")).unwrap();
        exchange(&mut a, &mut b);
        let fetched = b.take(|effect| match effect {
            Effect::Fetch { hash, size, .. } => Some((*hash, *size)),
            _ => None,
        });
        fetched.into_iter().for_each(|(hash, size)| b.input(Input::Blob(BlobEvent::Stored(hash, size))));
        b.wait(Duration::from_secs(3));
        assert_eq!((versions(&a.obey()), versions(&b.obey())), (vec![], vec![1, 1]));
        // Lift the restriction without setting a new value.
        let refusal = a
            .request(Request::RemoveNode {
                node: NodeName::new("n2").unwrap(),
                how: crate::input::Departing::forced(false),
            })
            .unwrap_err();
        assert!(refusal.message.contains("only `n2` has the secret `db`"), "{refusal}");
        a.request(Request::ChangeSecret(Box::new(NewSecret { nodes: Some([].into()), ..new("db") }))).unwrap();
        exchange(&mut a, &mut b);
        assert_eq!(seal(&mut b), [[1, 2]]);
    }

    #[test]
    fn a_secret_of_one_service_is_refused_to_others() {
        let mut node = Node::founder();
        let for_api = NewSecret { services: Some([ServiceName::new("api").unwrap()].into()), ..new("db") };
        store(&mut node, for_api, 9).unwrap();
        let refusal = node.deploy(WEB).unwrap_err();
        assert_eq!(refusal.code, RefusalCode::NotAllowed);
        assert!(refusal.message.contains("is restricted to other services than `web`"), "{refusal}");
        node.deploy(&WEB.replace("name: web", "name: api")).unwrap();
        // Omitted settings keep their values.
        store(&mut node, new("db"), 9).unwrap();
        assert!(node.deploy(WEB).is_err());
        store(&mut node, NewSecret { services: Some([].into()), ..new("db") }, 9).unwrap();
        node.deploy(WEB).unwrap();
    }

    #[test]
    fn a_secret_is_sealed_again_when_asked_and_deleted_when_nobody_has_it() {
        let mut node = Node::founder();
        store(&mut node, new("db"), 9).unwrap();
        node.deploy(WEB).unwrap();
        node.obey();
        let db = || SecretName::new("db").unwrap();
        assert_eq!(node.request(Request::RenewSecret { name: db() }), Ok(Response::SecretRenewed { sealing: 1 }));
        assert_eq!(seal(&mut node), [[1]]);
        let view = node.engine.view();
        assert_eq!((view.secrets[0].version, view.secrets[0].sealing), (1, 1));
        let refusal = node.request(Request::DeleteSecret { name: db(), force: false }).unwrap_err();
        assert!(refusal.message.contains("`web`"), "{refusal}");
        node.request(Request::DeleteSecret { name: db(), force: true }).unwrap();
        node.request(Request::Restart { service: ServiceName::new("web").unwrap() }).unwrap();
        assert!(node.obey().is_empty(), "it waits for it");
        assert_eq!(store(&mut node, new("db"), 9), Ok(Response::SecretStored { version: 2 }));
        assert_eq!(versions(&node.obey()), [2]);
    }
}
