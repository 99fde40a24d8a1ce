//! Members' reports, decoded. Pure: a cache over the roster, updated record by record.

use std::collections::{BTreeMap, BTreeSet};

use narun_core::ids::{BlobHash, NodeKey, ServiceName, VolumeId};
use narun_core::paths::Paths;
use narun_core::plan::LaunchPlan;
use narun_crdt::certificate::{OwnCertificates, ReadyOrders};
use narun_crdt::failure::Failure;
use narun_crdt::roster::{
    AuditEntries, AuditEntry, CatalogReport, Facts, HashPart, HeldVolume, Holdings, InstanceReport, Links, Record,
    Report, State, Subject, Volumes,
};

use crate::services::placement::Incumbent;

/// Reports by subject.
#[derive(Debug, Default)]
pub(crate) struct Reports {
    facts: BTreeMap<NodeKey, Facts>,
    /// The nodes that report that they are about to stop.
    stopping: BTreeSet<NodeKey>,
    /// The nodes that announce departures.
    announcing: BTreeSet<NodeKey>,
    /// How many nodes report each version.
    versions: BTreeMap<String, usize>,
    /// By node and record: all of the node's blobs, or one part.
    holdings: BTreeMap<(NodeKey, Option<HashPart>), BTreeSet<BlobHash>>,
    /// The inverse of `holdings`.
    holders: BTreeMap<BlobHash, BTreeSet<NodeKey>>,
    catalogs: BTreeMap<NodeKey, CatalogReport>,
    links: BTreeMap<NodeKey, Links>,
    paths: BTreeMap<NodeKey, Paths>,
    ready_orders: BTreeMap<NodeKey, ReadyOrders>,
    own_certificates: BTreeMap<NodeKey, OwnCertificates>,
    volumes: BTreeMap<NodeKey, Vec<HeldVolume>>,
    deleted_volumes: BTreeMap<NodeKey, Vec<HeldVolume>>,
    missing_volumes: BTreeMap<NodeKey, Vec<VolumeId>>,
    /// The volumes that have had data.
    marked_volumes: BTreeMap<NodeKey, BTreeSet<VolumeId>>,
    audit_entries: BTreeMap<NodeKey, Vec<AuditEntry>>,
    /// The nodes with volumes of each service.
    volume_nodes: BTreeMap<ServiceName, BTreeSet<NodeKey>>,
    /// Each report with the boot counter under which it was written.
    reports: BTreeMap<ServiceName, BTreeMap<NodeKey, (u64, Report)>>,
    failures: BTreeMap<ServiceName, BTreeMap<NodeKey, Failure>>,
    /// The services that each node reports instances of.
    services_of: BTreeMap<NodeKey, BTreeSet<ServiceName>>,
    /// The highest boot counter in each node's records.
    boots: BTreeMap<NodeKey, u64>,
}

/// The subject of a record.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum About {
    Facts,
    /// Whether the node holds these blobs.
    Holdings(Vec<BlobHash>),
    Catalog,
    Links,
    Paths,
    Certificates,
    /// The volumes of these services.
    Volumes(BTreeSet<ServiceName>),
    AuditEntries,
    Service(ServiceName),
    /// Something that a later version reports.
    Unknown,
}

impl Reports {
    /// Applies a record. An unreadable record counts as empty.
    pub(crate) fn take(&mut self, record: &Record) -> About {
        let node = record.node;
        let boot = self.boots.entry(node).or_default();
        *boot = (*boot).max(record.stamp.boot);
        if record.subject == Subject::facts() {
            self.take_facts(node, decode(record));
            About::Facts
        } else if record.subject == Subject::holdings() || record.subject.as_holdings_part().is_some() {
            let blobs = decode::<Holdings>(record).map(|holdings| holdings.blobs.into_iter().collect());
            About::Holdings(self.take_holdings(node, record.subject.as_holdings_part(), blobs.unwrap_or_default()))
        } else if record.subject == Subject::catalog() {
            set(&mut self.catalogs, node, decode::<CatalogReport>(record));
            About::Catalog
        } else if record.subject == Subject::links() {
            set(&mut self.links, node, decode::<Links>(record));
            About::Links
        } else if record.subject == Subject::paths() {
            set(&mut self.paths, node, decode(record));
            About::Paths
        } else if record.subject == Subject::ready_orders() {
            set(&mut self.ready_orders, node, decode(record));
            About::Certificates
        } else if record.subject == Subject::own_certificates() {
            set(&mut self.own_certificates, node, decode(record));
            About::Certificates
        } else if record.subject == Subject::volumes() {
            let Volumes { volumes, deleted, missing, marks } = decode::<Volumes>(record).unwrap_or_default();
            set(
                &mut self.marked_volumes,
                node,
                (!marks.is_empty()).then(|| marks.into_iter().map(|(id, _)| id).collect()),
            );
            set(&mut self.missing_volumes, node, Some(missing).filter(|missing| !missing.is_empty()));
            set(&mut self.deleted_volumes, node, Some(deleted).filter(|deleted| !deleted.is_empty()));
            let services = self.take_volumes(node, volumes);
            About::Volumes(services)
        } else if record.subject == Subject::audit_entries() {
            set(
                &mut self.audit_entries,
                node,
                decode::<AuditEntries>(record).map(|audit_entries| audit_entries.audit_entries),
            );
            About::AuditEntries
        } else if let Some(service) = record.subject.as_service() {
            let reports = self.reports.entry(service.clone()).or_default();
            let report = decode::<Report>(record).filter(|report| !report.instances.is_empty());
            let services = self.services_of.entry(node).or_default();
            match &report {
                Some(_) => services.insert(service.clone()),
                None => services.remove(&service),
            };
            set(reports, node, report.map(|report| (record.stamp.boot, report)));
            if reports.is_empty() {
                self.reports.remove(&service);
            }
            About::Service(service)
        } else if let Some(service) = record.subject.as_failure() {
            let failures = self.failures.entry(service.clone()).or_default();
            set(failures, node, decode::<Failure>(record).map(Failure::bounded));
            if failures.is_empty() {
                self.failures.remove(&service);
            }
            About::Service(service)
        } else {
            About::Unknown
        }
    }

    /// Forgets everything that a node reported.
    pub(crate) fn forget(&mut self, node: &NodeKey) {
        self.take_facts(*node, None);
        for part in HashPart::all().map(Some).chain([None]) {
            self.take_holdings(*node, part, BTreeSet::new());
        }
        self.catalogs.remove(node);
        self.links.remove(node);
        self.paths.remove(node);
        self.ready_orders.remove(node);
        self.own_certificates.remove(node);
        self.take_volumes(*node, Vec::new());
        self.deleted_volumes.remove(node);
        self.missing_volumes.remove(node);
        self.marked_volumes.remove(node);
        self.audit_entries.remove(node);
        self.boots.remove(node);
        self.services_of.remove(node);
        self.failures.retain(|_, failures| {
            failures.remove(node);
            !failures.is_empty()
        });
        self.reports.retain(|_, reports| {
            reports.remove(node);
            !reports.is_empty()
        });
    }

    fn take_facts(&mut self, node: NodeKey, facts: Option<Facts>) {
        self.stopping.remove(&node);
        self.announcing.remove(&node);
        if let Some(count) = self.facts.remove(&node).and_then(|before| self.versions.get_mut(&before.version)) {
            *count -= 1;
        }
        self.versions.retain(|_, count| *count > 0);
        let Some(facts) = facts else { return };
        self.stopping.extend(facts.stopping.then_some(node));
        self.announcing.extend((!facts.departing.is_empty()).then_some(node));
        *self.versions.entry(facts.version.clone()).or_default() += 1;
        self.facts.insert(node, facts);
    }

    /// Returns the blobs that the record adds or removes.
    fn take_holdings(&mut self, node: NodeKey, part: Option<HashPart>, blobs: BTreeSet<BlobHash>) -> Vec<BlobHash> {
        let before = self.holdings.remove(&(node, part)).unwrap_or_default();
        let changed: Vec<BlobHash> = before.symmetric_difference(&blobs).copied().collect();
        if !blobs.is_empty() {
            self.holdings.insert((node, part), blobs);
        }
        for hash in &changed {
            let lists = |part| self.holdings.get(&(node, part)).is_some_and(|blobs| blobs.contains(hash));
            let holders = self.holders.entry(*hash).or_default();
            match lists(None) || lists(Some(HashPart::of(hash))) {
                true => holders.insert(node),
                false => holders.remove(&node),
            };
            if holders.is_empty() {
                self.holders.remove(hash);
            }
        }
        changed
    }

    /// A node's facts.
    pub(crate) fn facts(&self, node: &NodeKey) -> Option<&Facts> {
        self.facts.get(node)
    }

    /// The nodes that report that they are about to stop.
    pub(crate) fn stopping(&self) -> &BTreeSet<NodeKey> {
        &self.stopping
    }

    /// The nodes that announce departures.
    pub(crate) fn announcing(&self) -> &BTreeSet<NodeKey> {
        &self.announcing
    }

    /// The nodes that report such a version. Finding none takes no pass over the nodes.
    pub(crate) fn of_version(&self, is_meant: impl Fn(&str) -> bool) -> impl Iterator<Item = &NodeKey> {
        let facts = self.versions.keys().any(|version| is_meant(version)).then_some(&self.facts);
        facts.into_iter().flatten().filter(move |(_, facts)| is_meant(&facts.version)).map(|(node, _)| node)
    }

    /// The nodes that hold a complete copy of a blob.
    pub(crate) fn holders(&self, hash: &BlobHash) -> impl Iterator<Item = &NodeKey> {
        self.holders.get(hash).into_iter().flatten()
    }

    /// The blobs in `part` of which some node holds a complete copy, with their holders.
    pub(crate) fn holders_in(&self, part: HashPart) -> impl Iterator<Item = (&BlobHash, &BTreeSet<NodeKey>)> {
        self.holders.range(part.range())
    }

    /// A node's catalog report.
    pub(crate) fn catalog(&self, node: &NodeKey) -> Option<&CatalogReport> {
        self.catalogs.get(node)
    }

    /// The nodes' reports on their connections.
    pub(crate) fn links(&self) -> &BTreeMap<NodeKey, Links> {
        &self.links
    }

    /// What the nodes' proxies have found out about their paths.
    pub(crate) fn paths(&self) -> &BTreeMap<NodeKey, Paths> {
        &self.paths
    }

    /// The orders of certificates that a node is ready for.
    pub(crate) fn ready_orders(&self, node: &NodeKey) -> Option<&ReadyOrders> {
        self.ready_orders.get(node)
    }

    /// What a node has found in the secrets with users' own certificates.
    pub(crate) fn own_certificates(&self, node: &NodeKey) -> Option<&OwnCertificates> {
        self.own_certificates.get(node)
    }

    /// The volumes of a node.
    pub(crate) fn volumes_on(&self, node: &NodeKey) -> &[HeldVolume] {
        self.volumes.get(node).map_or(&[], Vec::as_slice)
    }

    /// The volumes of a node whose data is not on its disk.
    pub(crate) fn missing_volumes_on(&self, node: &NodeKey) -> &[VolumeId] {
        self.missing_volumes.get(node).map_or(&[], Vec::as_slice)
    }

    /// Whether a volume on a node has had any data.
    pub(crate) fn is_marked(&self, node: &NodeKey, volume: &VolumeId) -> bool {
        self.marked_volumes.get(node).is_some_and(|marked| marked.contains(volume))
    }

    pub(crate) fn is_missing(&self, node: &NodeKey, volume: &VolumeId) -> bool {
        self.missing_volumes_on(node).contains(volume)
    }

    /// Forbids a launch to create the volumes that its node has had. They may have vanished since the last scan.
    pub(crate) fn require_volumes(&self, node: &NodeKey, plan: &mut LaunchPlan) {
        for volume in &mut plan.volumes {
            volume.must_exist |= self.volumes_on(node).iter().any(|held| held.id == volume.id);
        }
    }

    /// The latest audit entries of a node.
    pub(crate) fn audit_entries_on(&self, node: &NodeKey) -> &[AuditEntry] {
        self.audit_entries.get(node).map_or(&[], Vec::as_slice)
    }

    /// The latest audit entries of all nodes.
    pub(crate) fn audit_entries(&self) -> &BTreeMap<NodeKey, Vec<AuditEntry>> {
        &self.audit_entries
    }

    /// The deleted volumes that a node still keeps.
    pub(crate) fn deleted_volumes_on(&self, node: &NodeKey) -> &[HeldVolume] {
        self.deleted_volumes.get(node).map_or(&[], Vec::as_slice)
    }

    /// The deleted volumes that any node still keeps.
    pub(crate) fn deleted_volumes(&self) -> impl Iterator<Item = (&NodeKey, &HeldVolume)> {
        self.deleted_volumes.iter().flat_map(|(node, volumes)| volumes.iter().map(move |held| (node, held)))
    }

    /// The volumes of all nodes.
    pub(crate) fn volumes(&self) -> impl Iterator<Item = (&NodeKey, &HeldVolume)> {
        self.volumes.iter().flat_map(|(node, volumes)| volumes.iter().map(move |held| (node, held)))
    }

    /// The volumes of a service.
    pub(crate) fn volumes_of(&self, service: &ServiceName) -> impl Iterator<Item = (&NodeKey, &HeldVolume)> {
        let nodes = self.volume_nodes.get(service).into_iter().flatten();
        let all = nodes.flat_map(|node| self.volumes_on(node).iter().map(move |held| (node, held)));
        all.filter(move |(_, held)| held.id.instance.service == *service)
    }

    /// Replaces a node's volumes. Returns the services that had or have volumes there.
    fn take_volumes(&mut self, node: NodeKey, volumes: Vec<HeldVolume>) -> BTreeSet<ServiceName> {
        let services = |volumes: &[HeldVolume]| -> BTreeSet<ServiceName> {
            volumes.iter().map(|held| held.id.instance.service.clone()).collect()
        };
        let (before, now) = (services(self.volumes_on(&node)), services(&volumes));
        for gone in before.difference(&now) {
            if let Some(nodes) = self.volume_nodes.get_mut(gone) {
                nodes.remove(&node);
                if nodes.is_empty() {
                    self.volume_nodes.remove(gone);
                }
            }
        }
        for new in now.difference(&before) {
            self.volume_nodes.entry(new.clone()).or_default().insert(node);
        }
        if volumes.is_empty() {
            self.volumes.remove(&node);
        } else {
            self.volumes.insert(node, volumes);
        }
        before.union(&now).cloned().collect()
    }

    /// What nodes report on a service.
    pub(crate) fn reports(&self, service: &ServiceName) -> impl Iterator<Item = (&NodeKey, &Report)> {
        self.reports.get(service).into_iter().flatten().map(|(node, (_, report))| (node, report))
    }

    /// What one node reports on a service.
    pub(crate) fn report(&self, service: &ServiceName, node: &NodeKey) -> Option<&Report> {
        self.reports.get(service)?.get(node).map(|(_, report)| report)
    }

    /// The failures of a service that nodes report.
    pub(crate) fn failures(&self, service: &ServiceName) -> impl Iterator<Item = (&NodeKey, &Failure)> {
        self.failures.get(service).into_iter().flatten()
    }

    /// The failure of a service that one node reports.
    pub(crate) fn failure(&self, service: &ServiceName, node: &NodeKey) -> Option<&Failure> {
        self.failures.get(service)?.get(node)
    }

    /// The services that one node reports instances of.
    pub(crate) fn services_of(&self, node: &NodeKey) -> impl Iterator<Item = &ServiceName> {
        self.services_of.get(node).into_iter().flatten()
    }

    /// The services that any node reports instances of.
    pub(crate) fn reported_services(&self) -> impl Iterator<Item = &ServiceName> {
        self.reports.keys()
    }

    /// Whether a node reports, in its current boot, that an instance with this launch hash is ready. See `incumbents`
    /// for `boot_of`.
    pub(crate) fn is_ready(
        &self,
        service: &ServiceName,
        node: &NodeKey,
        index: u32,
        launch_hash: BlobHash,
        boot_of: impl Fn(&NodeKey) -> u64,
    ) -> bool {
        let Some((boot, report)) = self.reports.get(service).and_then(|reports| reports.get(node)) else {
            return false;
        };
        let is_of_this_boot = *boot >= self.boots.get(node).copied().unwrap_or(0).max(boot_of(node));
        let counts = |one: &InstanceReport| matches!(one.state(), State::Running | State::Finished);
        let is_up = |one: &InstanceReport| one.ready && counts(one) && one.launch_hash == launch_hash;
        is_of_this_boot && report.instances.iter().any(|one| one.index == index && is_up(one))
    }

    /// The nodes that report each index of a service whose desired launch hash is `launch_hash`. `boot_of` gives a
    /// node's highest boot counter known from other sources. A report from an earlier boot is a claim to get the
    /// instances back, weaker than the claim of a node that runs them.
    pub(crate) fn incumbents(
        &self,
        service: &ServiceName,
        launch_hash: BlobHash,
        boot_of: impl Fn(&NodeKey) -> u64,
    ) -> BTreeMap<u32, Vec<Incumbent>> {
        let mut incumbents: BTreeMap<u32, Vec<Incumbent>> = BTreeMap::new();
        for (node, (boot, report)) in self.reports.get(service).into_iter().flatten() {
            let spoken = self.boots.get(node).copied().unwrap_or(0);
            let is_of_this_boot = *boot >= spoken.max(boot_of(node));
            // A stopping instance is replaced on the same node, unless it already runs elsewhere.
            for instance in &report.instances {
                let running = instance.state() == State::Running && is_of_this_boot;
                let finished = instance.state() == State::Finished && instance.launch_hash == launch_hash;
                incumbents.entry(instance.index).or_default().push(Incumbent { node: *node, running, finished });
            }
        }
        incumbents
    }
}

fn decode<T: for<'b> minicbor::Decode<'b, ()>>(record: &Record) -> Option<T> {
    minicbor::decode(&record.content).ok()
}

fn set<T>(map: &mut BTreeMap<NodeKey, T>, node: NodeKey, value: Option<T>) {
    match value {
        Some(value) => {
            map.insert(node, value);
        }
        None => {
            map.remove(&node);
        }
    }
}
