//! Which networks the programs of tokens with a scope may reach. Pure.
//!
//! A *team* is the scope and the users of such a token. A program belongs to every team that could have deployed it,
//! whoever has done so, because that team can also replace it or run commands beside it.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

/// The teams of a run, and what it has declared.
#[derive(Clone, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Teams {
    /// A hash of each team.
    #[n(0)]
    pub ids: BTreeSet<u64>,
    /// Whether the run uses the host's network, from which all instance addresses can be reached.
    #[n(1)]
    pub is_on_host: bool,
    /// The port of all addresses of `connect`.
    #[n(2)]
    pub connect_port: u16,
    /// The addresses of its own `connect`, and those that lead to its teams' services.
    #[n(3)]
    pub connects: BTreeSet<Ipv4Addr>,
}

impl Teams {
    /// Whether the host must filter the run's connections.
    pub fn need_filter(&self) -> bool {
        self.is_on_host && !self.ids.is_empty()
    }

    /// Whether the run may connect to the instance address of a run with these teams.
    pub fn may_reach(&self, others: &BTreeSet<u64>) -> bool {
        self.ids.is_subset(others)
    }
}

/// Whether an address may be one of `connect`. Those are loopback addresses outside 127.0.0.0/16.
pub fn is_of_connect(address: Ipv4Addr) -> bool {
    address.is_loopback() && address.octets()[1] != 0
}
