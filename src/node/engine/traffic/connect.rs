//! The addresses at which programs reach the services in their `connect`. Pure.
//!
//! An address is a loopback address and the port of the node's `connect` socket. The loopback address is a hash of the
//! service and the port, so it is the same on every node, and needs no allocation and no stored state.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};

use narun_core::ids::NodeKey;
use narun_core::ids::{BlobHash, ServiceName};
use narun_core::plan::LaunchPlan;
use narun_core::ports::filled;
use narun_core::refusal::Refusal;
use narun_core::traffic::{Port, ServiceAddress};
use narun_spec::traffic::Connect;
use narun_spec::{RunMode, ServiceSpec};

use super::Traffic;
use crate::services::{Rev, Service};
use crate::{ClusterState, EngineConfig};

/// The loopback address of a target. It is outside 127.0.0.0/16, where resolvers and host names are.
pub(crate) fn address(entry: &Connect) -> Ipv4Addr {
    let port = entry.port.as_ref().map(port_text).unwrap_or_default();
    let [x, y, z, ..] = BlobHash::of(format!("{}:{port}", entry.service).as_bytes()).0;
    Ipv4Addr::new(127, 1 + x % 254, y, 1 + z % 254)
}

pub(super) fn port_text(port: &Port) -> String {
    match port {
        Port::Named(name) => name.clone(),
        Port::Number(number) => number.to_string(),
    }
}

fn is_same_target(one: &Connect, other: &Connect) -> bool {
    (&one.service, &one.port) == (&other.service, &other.port)
}

fn variables(spec: &ServiceSpec, config: &EngineConfig) -> Vec<(String, String)> {
    let of = |(prefix, entry): (String, &Connect)| {
        let (host, port) = (address(entry), config.proxy.connect_port);
        let values = [("HOST", host.to_string()), ("PORT", port.to_string()), ("ADDRESS", format!("{host}:{port}"))];
        values.map(|(suffix, value)| (format!("{prefix}_{suffix}"), value))
    };
    spec.traffic.connect_variables().into_iter().flat_map(of).collect()
}

/// Adds the variables of `connect` to an environment, and substitutes the references to them.
pub(crate) fn add_variables(env: &mut BTreeMap<String, String>, spec: &ServiceSpec, config: &EngineConfig) {
    let variables = variables(spec, config);
    if !variables.is_empty() {
        env.values_mut().for_each(|value| *value = filled(value, &variables));
        env.extend(variables);
    }
}

/// Substitutes the variables of `connect` in a plan's arguments, and lets its sandbox reach their addresses.
pub(crate) fn prepare(plan: &mut LaunchPlan, spec: &ServiceSpec, config: &EngineConfig) {
    let variables = variables(spec, config);
    if variables.is_empty() {
        return;
    }
    plan.args.iter_mut().for_each(|word| *word = filled(word, &variables));
    if let Some(ports) = plan.confinement.landlock.as_mut().and_then(|landlock| landlock.connect_ports.as_mut()) {
        ports.push(config.proxy.connect_port);
    }
    if let Some(network) = &mut plan.network {
        let addresses = spec.traffic.connect.iter().map(address);
        network.forwarded.extend(addresses.map(|ip| SocketAddr::from((ip, config.proxy.connect_port))));
    }
}

impl Traffic {
    /// Replaces the services that a service connects to.
    pub(super) fn set_targets(&mut self, name: &ServiceName, service: Option<&Service>) {
        for target in self.targets.remove(name).into_iter().flatten() {
            if self.callers.get_mut(&target).is_some_and(|callers| callers.remove(name) && callers.is_empty()) {
                self.callers.remove(&target);
            }
        }
        let revisions = service.into_iter().flat_map(|service| &service.history);
        for Connect { service: target, .. } in revisions.flat_map(|rev| &rev.spec.traffic.connect) {
            self.callers.entry(target.clone()).or_default().insert(name.clone());
            self.targets.entry(name.clone()).or_default().insert(target.clone());
        }
        match service.filter(|_| self.targets.contains_key(name)) {
            Some(service) => self.last_connects.insert(name.clone(), service.current.spec.traffic.connect.clone()),
            None => self.last_connects.remove(name),
        };
    }
}

/// Why an entry of `connect` leads nowhere. The text follows the name of its service.
#[derive(Debug, thiserror::Error)]
pub(super) enum NoPort {
    #[error("does not exist")]
    NoService,
    #[error("is a schedule")]
    Schedule,
    #[error("has no TCP port `{0}`")]
    Unknown(String),
    #[error("declares no TCP port")]
    NoneDeclared,
}

impl ClusterState {
    /// The entries of `connect` of a service's current revision, and of earlier revisions that still have runs.
    fn connects_of(&self, name: &ServiceName) -> impl Iterator<Item = &Connect> + use<'_> {
        let has_runs = move |rev: &&Rev| {
            let mut reported = self.reports.reports(&rev.spec.name).flat_map(|(_, report)| &report.instances);
            reported.any(|one| {
                let is_replacing = !one.ready || one.retiring.is_some();
                one.launch_hash == rev.launch_hash || (is_replacing && one.ran_before == Some(rev.launch_hash))
            })
        };
        let revisions = self.services.get(name).into_iter().flat_map(move |service| {
            let current = &service.current;
            let differs = move |rev: &&Rev| rev.spec.traffic.connect != current.spec.traffic.connect;
            [current].into_iter().chain(service.history.iter().filter(differs).filter(has_runs))
        });
        let is_ending = self.services.get(name).is_none() && self.reports.reports(name).next().is_some();
        let last = self.traffic.last_connects.get(name).filter(|_| is_ending).into_iter().flatten();
        revisions.flat_map(|rev| &rev.spec.traffic.connect).chain(last)
    }

    /// The services and schedules that connect to a service.
    pub(crate) fn callers_of<'a>(&'a self, target: &'a ServiceName) -> impl Iterator<Item = &'a ServiceName> {
        let callers = self.traffic.callers.get(target).into_iter().flatten();
        callers.filter(move |caller| self.connects_of(caller).any(|entry| entry.service == *target))
    }

    /// The ports of a service to which the `connect` of a service that is not stopped leads.
    pub(super) fn connected_ports<'a>(&'a self, target: &'a ServiceName) -> impl Iterator<Item = Port> {
        let callers =
            self.callers_of(target).filter(|it| self.services.get(it).is_some_and(|it| !it.current.revision.stopped));
        let entries = callers.flat_map(|caller| self.connects_of(caller)).filter(move |entry| entry.service == *target);
        entries.filter_map(|entry| self.port_of(entry).ok())
    }

    /// Whether a node reports an instance that connects to a service.
    pub(super) fn connects_from(&self, node: &NodeKey, target: &ServiceName) -> bool {
        let mut there = self.callers_of(target).filter(|caller| self.reports.report(caller, node).is_some());
        there
            .any(|caller| self.connects_of(caller).any(|entry| entry.service == *target && self.port_of(entry).is_ok()))
    }

    /// The entries of `connect` of the programs that this node runs, or may have to start at any moment.
    pub(crate) fn connects_here(&self) -> impl Iterator<Item = &Connect> {
        let is_here = |name: &&ServiceName| {
            let is_assigned = || self.assignments.get(*name).into_iter().flatten().any(|one| one.is_of(&self.me));
            self.instances.has(name) || self.leases.is_ready(name, &self.me) || is_assigned()
        };
        let of_services = self.traffic.targets.keys().filter(is_here).flat_map(|name| self.connects_of(name));
        of_services.chain(self.runs.callers().connects())
    }

    /// The port that an entry of `connect` leads to, or why there is none.
    pub(super) fn port_of(&self, entry: &Connect) -> Result<Port, NoPort> {
        let target = self.services.get(&entry.service).ok_or(NoPort::NoService)?;
        let spec = &target.current.spec;
        match &entry.port {
            _ if spec.mode != RunMode::Service => Err(NoPort::Schedule),
            Some(port) if spec.has_port(port) => Ok(port.clone()),
            Some(port) => Err(NoPort::Unknown(port_text(port))),
            None => spec.default_port().ok_or(NoPort::NoneDeclared),
        }
    }

    /// The targets of this node's programs. An address that two targets share leads to neither.
    pub(super) fn addresses_here(&self) -> BTreeMap<Ipv4Addr, ServiceAddress> {
        let (mut entries, mut shared) = (BTreeMap::new(), BTreeSet::new());
        for entry in self.connects_here() {
            let address = address(entry);
            if entries.insert(address, entry).is_some_and(|other| !is_same_target(entry, other)) {
                shared.insert(address);
            }
        }
        let resolve = |(address, entry): (Ipv4Addr, &Connect)| {
            let port = self.port_of(entry).ok().filter(|_| !shared.contains(&address))?;
            Some((address, ServiceAddress { service: entry.service.clone(), port }))
        };
        entries.into_iter().filter_map(resolve).collect()
    }

    /// Refuses a target whose address is that of another target. Two targets in 16 million collide by chance.
    pub(super) fn check_addresses(&self, specs: &[&ServiceSpec]) -> Result<(), Refusal> {
        let new = || specs.iter().flat_map(|spec| &spec.traffic.connect);
        let wanted: BTreeMap<Ipv4Addr, &Connect> = new().map(|entry| (address(entry), entry)).collect();
        let known = self.traffic.targets.keys().filter(|_| !wanted.is_empty()).flat_map(|name| self.connects_of(name));
        let mut all = new().chain(known);
        match all.find_map(|other| wanted.get(&address(other)).filter(|entry| !is_same_target(entry, other))) {
            Some(entry) => {
                let text = format!("`connect`: `{entry}` would get the address of another target");
                Err(Refusal::conflict(text).hint("name the port, as in `db:PORT`, or rename it"))
            }
            None => Ok(()),
        }
    }
}
