//! An instance's own network: what a launch plan requests, and the names that resolve in it. Pure.
//!
//! A service's names resolve to a *virtual address*, which belongs to no interface. The host redirects TCP connections
//! for it to the node's proxy, which selects an instance. The address depends only on the service's name, so a program
//! may cache it for as long as it runs.

pub mod resolver;
pub mod subnet;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use minicbor::{Decode, Encode};

use crate::ids::{AppName, ServiceName};
use subnet::Subnet;

/// The prefix of the names of the host's interfaces that lead to instances.
pub const LINK_PREFIX: &str = "narun";

/// The range of virtual addresses. It is reserved (RFC 1112), so it hides no real host.
pub const VIRTUAL: Subnet = Subnet::new(Ipv4Addr::new(240, 0, 0, 0), 5);

/// The address at which an instance reaches a resolver that only the host can reach.
pub const RESOLVER: Ipv4Addr = Ipv4Addr::new(240, 0, 0, 53);

/// The number of virtual addresses, from the first, that are not given to services.
const RESERVED: u32 = 256;

/// A run's request for its own network. Its published ports are [`LaunchPlan::ports`](crate::plan::LaunchPlan::ports).
#[derive(Clone, PartialEq, Eq, Debug, Default, Encode, Decode)]
#[cbor(map)]
pub struct OwnNetwork {
    #[n(0)]
    pub hostname: String,
    /// The app whose services resolve by name.
    #[n(1)]
    pub app: Option<AppName>,
    /// The targets of `connect`, by the name under which each resolves.
    #[n(2)]
    pub connects: BTreeMap<String, ServiceName>,
    /// Further entries of the hosts file. `None` means the host's address in this network.
    #[n(3)]
    pub extra_hosts: BTreeMap<String, Option<IpAddr>>,
    /// The loopback addresses of `connect`, which the keeper forwards to the same addresses on the host.
    #[n(4)]
    pub forwarded: BTreeSet<SocketAddr>,
    /// The process shell fills this in, and updates it while the run lasts.
    #[n(5)]
    pub names: Names,
}

/// The names of services in one run's network.
#[derive(Clone, PartialEq, Eq, Debug, Default, Encode, Decode)]
#[cbor(map)]
pub struct Names {
    /// The port of the proxy's `names` socket on 127.0.0.1.
    #[n(0)]
    pub proxy_port: u16,
    /// The names of the run's own service. They resolve to the run itself, because programs bind to them.
    #[n(1)]
    pub own: BTreeSet<String>,
    /// The virtual addresses by name. The run can connect to no other virtual address.
    #[n(2)]
    pub others: BTreeMap<String, Ipv4Addr>,
}

/// All services that have a name in some network of the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Directory {
    /// The port of the proxy's `names` socket on this node.
    pub proxy_port: u16,
    pub addresses: BTreeMap<ServiceName, Ipv4Addr>,
    /// For each app with own networks, its services by full name, short name and alias.
    pub apps: BTreeMap<AppName, BTreeMap<String, ServiceName>>,
}

impl Directory {
    /// The names in the network of a run of `service`. A name in `connect` overrides a name in the app.
    pub fn names(&self, service: &ServiceName, network: &OwnNetwork) -> Names {
        let mut targets: BTreeMap<&str, &ServiceName> = BTreeMap::from([(service.as_str(), service)]);
        targets.extend(network.connects.values().map(|target| (target.as_str(), target)));
        let of_app = network.app.as_ref().and_then(|app| self.apps.get(app)).into_iter().flatten();
        targets.extend(of_app.chain(&network.connects).map(|(name, target)| (name.as_str(), target)));
        let mut names = Names { proxy_port: self.proxy_port, ..Names::default() };
        for (name, target) in targets {
            if target == service {
                names.own.insert(name.to_owned());
            } else {
                names.others.extend(self.addresses.get(target).map(|address| (name.to_owned(), *address)));
            }
        }
        names
    }
}

/// Gives each service a different virtual address. If the hashes of two names collide, which takes about 10,000
/// services to become likely, the earlier service keeps its address.
pub fn virtual_addresses<'a>(services: impl IntoIterator<Item = &'a ServiceName>) -> BTreeMap<ServiceName, Ipv4Addr> {
    let count = VIRTUAL.size() - RESERVED;
    let (mut addresses, mut taken) = (BTreeMap::new(), BTreeSet::new());
    for service in services {
        let [a, b, c, d, ..] = *blake3::hash(service.as_str().as_bytes()).as_bytes();
        let mut offset = u32::from_le_bytes([a, b, c, d]) % count;
        while !taken.insert(offset) {
            offset = (offset + 1) % count;
        }
        addresses.insert(service.clone(), VIRTUAL.address(RESERVED + offset));
    }
    addresses
}

impl OwnNetwork {
    /// The content of `/etc/hosts` for a run with this address. Each name has one line, because a resolver may return
    /// all lines that match: `extraHosts` overrides the run's own names, and those override other services.
    pub fn hosts_file(&self, address: Ipv4Addr, gateway: Ipv4Addr) -> String {
        let extra = self.extra_hosts.iter().map(|(name, ip)| (name, ip.unwrap_or(gateway.into())));
        let own = std::iter::once(&self.hostname).chain(&self.names.own).map(|name| (name, address.into()));
        let others = self.names.others.iter().map(|(name, ip)| (name, IpAddr::V4(*ip)));
        let mut seen = BTreeSet::from(["localhost"]);
        let entries = extra.chain(own).chain(others).filter(|(name, _)| seen.insert(name.as_str()));
        let lines: String = entries.map(|(name, ip)| format!("{ip}\t{name}\n")).collect();
        format!("127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n{lines}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> ServiceName {
        ServiceName::new(text).unwrap()
    }

    #[test]
    fn virtual_addresses_are_distinct_and_later_services_change_none() {
        // Enough services for several collisions.
        let services: Vec<ServiceName> = (0..40_000).map(|number| name(&format!("s{number}"))).collect();
        let all = virtual_addresses(&services);
        assert_eq!(all.values().collect::<BTreeSet<_>>().len(), services.len());
        assert!(all.values().all(|address| VIRTUAL.contains(*address) && *address != RESOLVER));
        assert!(virtual_addresses(&services[..20_000]).iter().all(|(service, address)| all[service] == *address));
    }

    #[test]
    fn a_run_resolves_its_app_and_its_connect_targets_only() {
        let services = ["shop-web", "shop-db", "mail", "blog-db"].map(name);
        let shop = [("web", "shop-web"), ("db", "shop-db"), ("shop-db", "shop-db"), ("smtp", "shop-db")];
        let directory = Directory {
            proxy_port: 9,
            addresses: virtual_addresses(&services),
            apps: BTreeMap::from([(
                "shop".parse().unwrap(),
                shop.map(|(short, full)| (short.to_owned(), name(full))).into(),
            )]),
        };
        let mut network = OwnNetwork {
            hostname: "shop-web-0".to_owned(),
            app: Some("shop".parse().unwrap()),
            connects: BTreeMap::from([("smtp".to_owned(), name("mail"))]),
            extra_hosts: BTreeMap::from([("shop-db".to_owned(), None)]),
            ..OwnNetwork::default()
        };
        network.names = directory.names(&services[0], &network);
        let (db, mail) = (directory.addresses[&services[1]], directory.addresses[&services[2]]);
        let file = network.hosts_file(Ipv4Addr::new(10, 87, 0, 2), Ipv4Addr::new(10, 87, 0, 1));
        let wanted = format!(
            "10.87.0.1\tshop-db\n10.87.0.2\tshop-web-0\n10.87.0.2\tshop-web\n10.87.0.2\tweb\n\
             {db}\tdb\n{mail}\tmail\n{mail}\tsmtp\n"
        );
        assert_eq!(file.split_once("ip6-loopback\n").unwrap().1, wanted);
    }
}
