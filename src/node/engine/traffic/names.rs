//! The names under which instances with their own networks reach services. Pure.
//!
//! Such an instance resolves the parts of its app and the targets of its `connect`. The names are not part of the
//! launch hash: the engine emits one [`Directory`] for all runs, and the process shell updates each run's hosts file
//! from it.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use narun_core::ids::{AppName, InstanceId, NodeKey, ServiceName};
use narun_core::network::{Directory, Names, OwnNetwork, virtual_addresses};
use narun_core::ports::{GivenPort, Published};
use narun_spec::container::{HostAddress, NetworkMode};
use narun_spec::{Port, ServiceSpec};

use crate::ClusterState;
use crate::effect::Effect;
use crate::out::Out;
use crate::services::{Rev, Service, Services};

#[derive(Debug, Default)]
pub(crate) struct NameIndex {
    /// The services with an own network in any retained revision, which may still be running.
    callers: BTreeSet<ServiceName>,
    directory: Arc<Directory>,
    is_stale: bool,
}

impl NameIndex {
    /// Emits the directory if it has changed, and returns whether it has. This must precede the launches that use it.
    pub(crate) fn settle(&mut self, services: &Services, proxy_port: u16, out: &mut Out) -> bool {
        let new = std::mem::take(&mut self.is_stale).then(|| directory(services, &self.callers, proxy_port));
        let Some(new) = new.filter(|new| *new != *self.directory) else { return false };
        self.directory = Arc::new(new);
        out.act(Effect::Names(Arc::clone(&self.directory)));
        true
    }

    pub(crate) fn service_changed(&mut self, name: &ServiceName, service: Option<&Service>) {
        if service.is_some_and(|service| with_own_network(service).next().is_some()) {
            self.callers.insert(name.clone());
        } else {
            self.is_stale |= self.callers.remove(name);
        }
        self.is_stale |= !self.callers.is_empty();
    }
}

impl ClusterState {
    /// Whether a service has a name in the network of some instance, on any node.
    pub(crate) fn is_named(&self, name: &ServiceName) -> bool {
        self.names.directory.addresses.contains_key(name)
    }

    /// Whether a node reports an instance of another part of a service's app, in whose network the service has a name.
    pub(super) fn resolves_on(&self, node: &NodeKey, name: &ServiceName) -> bool {
        let app = self.services.get(name).and_then(|service| app_of(&service.current));
        let mut parts = app.and_then(|app| self.names.directory.apps.get(app)).into_iter().flat_map(BTreeMap::values);
        parts.any(|part| part != name && self.names.callers.contains(part) && self.reports.report(part, node).is_some())
    }

    /// The services by virtual address, if this node can give instances their own networks.
    pub(crate) fn named_services(&self) -> BTreeMap<Ipv4Addr, ServiceName> {
        let addresses = self.names.directory.addresses.iter().filter(|_| self.config.capacity.is_root);
        addresses.map(|(service, address)| (*address, service.clone())).collect()
    }
}

fn with_own_network(service: &Service) -> impl Iterator<Item = &Rev> {
    service.history.iter().filter(|rev| rev.spec.wants_own_network())
}

fn app_of(rev: &Rev) -> Option<&AppName> {
    rev.revision.app.as_ref().map(|part| &part.app)
}

fn directory(services: &Services, callers: &BTreeSet<ServiceName>, proxy_port: u16) -> Directory {
    let revs = || callers.iter().filter_map(|name| services.get(name)).flat_map(with_own_network);
    let mut parts: BTreeMap<&AppName, Vec<&Service>> = revs().filter_map(app_of).map(|app| (app, Vec::new())).collect();
    for service in services.iter() {
        if let Some(parts) = app_of(&service.current).and_then(|app| parts.get_mut(app)) {
            parts.push(service);
        }
    }
    // The only part of an app resolves to itself, and needs no proxy.
    let siblings = parts.values().filter(|parts| parts.len() > 1).flatten().map(|part| &part.name);
    let targets = revs().flat_map(|rev| &rev.spec.traffic.connect).map(|entry| &entry.service);
    let addresses = virtual_addresses(siblings.chain(targets).collect::<BTreeSet<_>>());
    let apps = parts.iter().map(|(app, parts)| ((*app).clone(), names_in_app(app, parts))).collect();
    let grouped = parts.values().flatten().filter(|part| !part.current.spec.container.networks.is_empty());
    let networks = grouped.map(|it| (it.name.clone(), it.current.spec.container.networks.iter().cloned().collect()));
    Directory { proxy_port, addresses, apps, networks: networks.collect() }
}

/// The parts of an app by name. A key of the app's file overrides a full name, and that overrides an alias.
fn names_in_app(app: &AppName, parts: &[&Service]) -> BTreeMap<String, ServiceName> {
    let prefix = format!("{app}-");
    let aliases = parts
        .iter()
        .flat_map(|part| part.current.spec.container.aliases.iter().map(move |alias| (alias.as_str(), part)));
    let full = parts.iter().map(|part| (part.name.as_str(), part));
    let keys = parts.iter().filter_map(|part| Some((part.name.as_str().strip_prefix(&prefix)?, part)));
    let mut names = BTreeMap::new();
    for (name, part) in aliases.chain(full).chain(keys) {
        names.insert(name.to_owned(), part.name.clone());
    }
    names
}

/// The network that a run of this revision requests, if any.
pub(crate) fn own_network(rev: &Rev, instance: &InstanceId) -> Option<OwnNetwork> {
    let (spec, container) = (&rev.spec, &rev.spec.container);
    let extra = |(name, address): (&String, &HostAddress)| match address {
        HostAddress::Ip(ip) => (name.clone(), Some(*ip)),
        HostAddress::Gateway => (name.clone(), None),
    };
    spec.wants_own_network().then(|| OwnNetwork {
        hostname: container.hostname.clone().unwrap_or_else(|| instance.to_string()),
        app: app_of(rev).cloned(),
        connects: spec.traffic.connect.iter().map(|entry| (entry.name.to_string(), entry.service.clone())).collect(),
        extra_hosts: container.extra_hosts.iter().map(extra).collect(),
        forwarded: BTreeSet::new(),
        names: Names::default(),
        dns: container.dns.clone(),
        is_internal: container.network == Some(NetworkMode::Internal),
        part: rev.revision.one_off.is_some().then(|| spec.name.clone()),
    })
}

/// The ports of a run, before they are assigned.
pub(crate) fn given_ports(spec: &ServiceSpec) -> Vec<GivenPort> {
    let given = |Port { name, port, target, protocol, address }: &Port| {
        let published = Published { target: *target, protocol: *protocol, address: *address };
        let mut given = GivenPort { name: name.clone(), wanted: *port, port: None, published: Some(published) };
        if !spec.wants_own_network() {
            given.unpublish();
        }
        given
    };
    spec.ports.iter().map(given).collect()
}
