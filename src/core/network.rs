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
use resolver::Dns;
use subnet::Subnet;

/// The prefix of the names of the host's interfaces that lead to instances.
pub const LINK_PREFIX: &str = "narun";

/// The range of virtual addresses. It is reserved (RFC 1112), so it hides no real host.
pub const VIRTUAL: Subnet = Subnet::new(Ipv4Addr::new(240, 0, 0, 0), 5);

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
    #[cbor(n(6), default)]
    pub dns: Dns,
    /// Whether the run reaches only services and its host.
    #[cbor(n(7), default)]
    pub is_internal: bool,
    /// The part whose `networks` apply, if that is not the run's own service.
    #[n(8)]
    pub part: Option<ServiceName>,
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
    /// The parts that have `networks`. Two of them have names for each other only if they share one.
    pub networks: BTreeMap<ServiceName, BTreeSet<String>>,
}

impl Directory {
    /// The names in the network of a run of `service`. A name in `connect` overrides a name in the app.
    pub fn names(&self, service: &ServiceName, network: &OwnNetwork) -> Names {
        let mut targets: BTreeMap<&str, &ServiceName> = BTreeMap::from([(service.as_str(), service)]);
        targets.extend(network.connects.values().map(|target| (target.as_str(), target)));
        let of_app = network.app.as_ref().and_then(|app| self.apps.get(app)).into_iter().flatten();
        let of_app = of_app.filter(|(_, other)| {
            let own = self.networks.get(network.part.as_ref().unwrap_or(service));
            own.zip(self.networks.get(*other)).is_none_or(|(own, its)| !own.is_disjoint(its))
        });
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
    /// The address of each name in the network of a run with this address. `extraHosts` overrides the run's own names,
    /// and those override other services.
    pub fn hosts(&self, address: Ipv4Addr, gateway: Ipv4Addr) -> Hosts {
        let extra = self.extra_hosts.iter().map(|(name, ip)| (name, ip.unwrap_or(gateway.into())));
        let own = std::iter::once(&self.hostname).chain(&self.names.own).map(|name| (name, address.into()));
        let others = self.names.others.iter().map(|(name, ip)| (name, IpAddr::V4(*ip)));
        let mut seen = BTreeSet::from(["localhost"]);
        let entries = extra.chain(own).chain(others).filter(|(name, _)| seen.insert(name.as_str()));
        Hosts(entries.map(|(name, ip)| (name.clone(), ip)).collect())
    }
}

/// The names in a run's network. Each has one address, because a resolver may return all lines of a file that match.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Hosts(Vec<(String, IpAddr)>);

impl Hosts {
    pub fn address_of(&self, name: &str) -> Option<IpAddr> {
        self.0.iter().find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, address)| *address)
    }

    /// The content of `/etc/hosts`.
    pub fn file(&self) -> String {
        let lines: String = self.0.iter().map(|(name, ip)| format!("{ip}\t{name}\n")).collect();
        format!("127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n{lines}")
    }

    /// The next content of a file that was written for the names `before`. The lines that a program has added or
    /// removed since stay so.
    pub fn update(&self, before: &Self, found: &str) -> String {
        let (old, new) = (before.file(), self.file());
        let (were, are): (BTreeSet<&str>, BTreeSet<&str>) = (old.lines().collect(), new.lines().collect());
        let kept = found.lines().filter(|line| are.contains(line) || !were.contains(line));
        kept.chain(new.lines().filter(|line| !were.contains(line))).flat_map(|line| [line, "\n"]).collect()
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
        assert!(all.values().all(|address| VIRTUAL.contains(*address)));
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
            networks: BTreeMap::new(),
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
        let file = network.hosts(Ipv4Addr::new(10, 87, 0, 2), Ipv4Addr::new(10, 87, 0, 1)).file();
        let wanted = format!(
            "10.87.0.1\tshop-db\n10.87.0.2\tshop-web-0\n10.87.0.2\tshop-web\n10.87.0.2\tweb\n\
             {db}\tdb\n{mail}\tmail\n{mail}\tsmtp\n"
        );
        assert_eq!(file.split_once("ip6-loopback\n").unwrap().1, wanted);

        let networks = [(name("shop-web"), ["front".to_owned()].into()), (name("shop-db"), ["back".to_owned()].into())];
        let names = Directory { networks: networks.into(), ..directory }.names(&services[0], &network);
        assert_eq!(Vec::from_iter(names.others.keys()), ["mail", "smtp"]);
    }

    #[test]
    fn new_names_leave_the_lines_of_a_program_alone() {
        let hosts =
            |names: &[&str]| Hosts(names.iter().map(|name| ((*name).to_owned(), [240, 0, 1, 1].into())).collect());
        let (before, after) = (hosts(&["old", "kept", "removed"]), hosts(&["kept", "removed", "new"]));
        let edited = before.file().replace("240.0.1.1\tremoved\n", "") + "192.0.2.1 own";
        let updated = after.update(&before, &edited);
        assert_eq!(updated, hosts(&["kept"]).file() + "192.0.2.1 own\n240.0.1.1\tnew\n");
    }
}
