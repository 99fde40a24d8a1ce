//! A keeper's nftables table. Shell.
//!
//! The rules never change; runs only add entries to four maps. The table belongs to the worker's netlink socket, so no
//! other program can change it, `nft flush ruleset` spares it, and the kernel deletes it when the worker exits. Its
//! name contains the subnet, which no other keeper on the host can therefore claim.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddrV4};

use nix::errno::Errno;

use narun_core::confinement::Protocol;
use narun_core::network::VIRTUAL;
use narun_core::network::subnet::{self, Subnet};

use super::kernel::nftables::{Batch, Field, Hook, Netfilter, Rule};
use super::pool::link_prefix;
use super::{NetworkError, failed};

/// The prefix of the names of all keepers' tables.
pub(super) const TABLE_PREFIX: &str = "narun-";

pub(super) const LOOPBACK: Subnet = Subnet::new(Ipv4Addr::LOCALHOST, 8);

/// The maps, each with the fields of its keys. All values are an address and a port.
const PORTS: (&str, &[Field]) = ("ports", &[Field::Protocol, Field::Port]);
const BOUND_PORTS: (&str, &[Field]) = ("bound_ports", &[Field::Destination, Field::Protocol, Field::Port]);
const NAMES: (&str, &[Field]) = ("names", &[Field::Source, Field::Destination]);
const INTERNAL: (&str, &[Field]) = ("internal", &[Field::Source]);

/// A port of the host.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct HostPort {
    /// `None` means all addresses.
    pub(super) address: Option<Ipv4Addr>,
    pub(super) protocol: Protocol,
    pub(super) port: u16,
}

/// Selects connections whose destination is translated.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Key {
    Port(HostPort),
    /// TCP from a run to a virtual address.
    Name {
        from: Ipv4Addr,
        to: Ipv4Addr,
    },
    /// A run whose packets are not forwarded. Its entry translates nothing.
    Internal(Ipv4Addr),
}

pub(super) type Translations = BTreeMap<Key, SocketAddrV4>;

impl Key {
    /// The key's map, and the values of that map's fields.
    fn in_map(self) -> (&'static str, Vec<Vec<u8>>) {
        match self {
            Self::Name { from, to } => (NAMES.0, vec![from.octets().into(), to.octets().into()]),
            Self::Internal(address) => (INTERNAL.0, vec![address.octets().into()]),
            Self::Port(HostPort { address, protocol, port }) => {
                let fields = address.map(|address| address.octets().to_vec()).into_iter();
                let fields = fields.chain([vec![protocol_number(protocol)], port.to_be_bytes().into()]);
                (if address.is_some() { BOUND_PORTS.0 } else { PORTS.0 }, fields.collect())
            }
        }
    }
}

fn protocol_number(protocol: Protocol) -> u8 {
    match protocol {
        Protocol::Tcp => libc::IPPROTO_TCP as u8,
        Protocol::Udp => libc::IPPROTO_UDP as u8,
    }
}

pub(super) struct Table {
    subnet: Subnet,
    owner: Netfilter,
}

impl Table {
    /// Creates the table of the first subnet that overlaps none of `routes` and has no table yet.
    pub(super) fn claim(routes: &[Subnet]) -> Result<Self, NetworkError> {
        let mut owner = Netfilter::open().map_err(failed("open a netlink socket"))?;
        for subnet in subnet::free(routes) {
            match owner.commit(ruleset(subnet)) {
                Ok(()) => return Ok(Self { subnet, owner }),
                // The error for a table that has another owner is the same as for a missing privilege.
                Err(Errno::EEXIST | Errno::EPERM) if owner.tables().is_ok_and(|all| all.contains(&name(subnet))) => {}
                Err(errno) => return Err(failed("create an nftables table")(errno)),
            }
        }
        Err(NetworkError::NoSubnet)
    }

    pub(super) fn subnet(&self) -> Subnet {
        self.subnet
    }

    /// An empty transaction on this table.
    pub(super) fn batch(&self) -> Batch {
        Batch::new(name(self.subnet))
    }

    pub(super) fn commit(&mut self, batch: Batch) -> nix::Result<()> {
        self.owner.commit(batch)
    }

    /// Atomically replaces the entries in `applied` with those in `wanted`.
    pub(super) fn update(&mut self, applied: &mut Translations, wanted: Translations) -> nix::Result<()> {
        if *applied == wanted {
            return Ok(());
        }
        let mut batch = self.batch();
        for (key, _) in applied.iter().filter(|(key, to)| wanted.get(key) != Some(to)) {
            let (map, fields) = key.in_map();
            batch.delete_entry(map, &fields);
        }
        for (key, to) in wanted.iter().filter(|(key, to)| applied.get(key) != Some(to)) {
            let (map, fields) = key.in_map();
            batch.add_entry(map, &fields, *to);
        }
        self.commit(batch)?;
        *applied = wanted;
        Ok(())
    }
}

fn name(subnet: Subnet) -> String {
    format!("{TABLE_PREFIX}{}", subnet.address(0))
}

fn ruleset(subnet: Subnet) -> Batch {
    let links = link_prefix(subnet);
    let any = Rule::default;
    let (from_run, to_run) = (|| any().input_starts(&links), || any().output_starts(&links));
    let published = || [any().for_host().translate(BOUND_PORTS), any().for_host().translate(PORTS)];
    let mut batch = Batch::new(name(subnet));
    batch.add_owned_table();
    for map in [PORTS, BOUND_PORTS, NAMES, INTERNAL] {
        batch.add_map(map);
    }
    batch.set_chain(
        "spoofing",
        Hook::BeforeTracking,
        [from_run().foreign_source().discard(), from_run().within(Field::Destination, LOOPBACK).discard()],
    );
    let inbound = [
        // The kernel discards these only after this hook. Otherwise a neighbor could reach ports on 127.0.0.1.
        any().within(Field::Destination, LOOPBACK).accept(),
        from_run().equals(Field::Protocol, &[protocol_number(Protocol::Tcp)]).translate(NAMES),
    ];
    batch.set_chain("inbound", Hook::TranslateInbound, inbound.into_iter().chain(published()));
    batch.set_chain("local", Hook::TranslateLocal, published());
    batch.set_chain(
        "outbound",
        Hook::TranslateOutbound,
        [any().within(Field::Source, subnet).masquerade(), to_run().within(Field::Source, LOOPBACK).masquerade()],
    );
    batch.set_chain(
        "isolation",
        Hook::Forward,
        [
            from_run().listed(INTERNAL).reject(),
            to_run().established().accept(),
            to_run().translated().accept(),
            from_run().within(Field::Destination, subnet).reject(),
            to_run().discard(),
            from_run().within(Field::Destination, VIRTUAL).reject(),
            // These would leave the host with the run's address.
            from_run().invalid().discard(),
        ],
    );
    batch
}

/// The table of a run's namespace. It redirects a local address to other ports.
pub(super) fn redirection(from: SocketAddrV4, ports: [(Protocol, u16); 2]) -> Batch {
    let mut batch = Batch::new("narun".to_owned());
    batch.add_table();
    batch.add_map(BOUND_PORTS);
    batch.set_chain("local", Hook::TranslateLocal, [Rule::default().translate(BOUND_PORTS)]);

    for (protocol, port) in ports {
        let (map, fields) = Key::Port(HostPort { address: Some(*from.ip()), protocol, port: from.port() }).in_map();
        batch.add_entry(map, &fields, SocketAddrV4::new(*from.ip(), port));
    }
    batch
}
