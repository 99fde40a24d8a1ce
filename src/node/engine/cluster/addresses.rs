//! Member addresses: self-reported, set by users, and last known to work. Pure.
//!
//! A member's record holds the addresses that it reports. No other node can change that record, so addresses set with
//! `narun node address` are kept in the node's settings, and addresses that this node dialled successfully are kept on
//! its own disk. The latter matter when a member does not know its own address: behind a forwarded port, or while its
//! host has no network.

use std::collections::BTreeMap;

use narun_core::ids::NodeKey;

use crate::Engine;
use crate::effect::Table;
use crate::out::Out;

/// Key prefix of the rows that hold working addresses. The member's key follows.
const WORKED: &[u8] = b"worked/";

/// The address at which this node last reached each member: as given, then as resolved if that differs.
#[derive(Debug, Default)]
pub(crate) struct ReachedAddresses(BTreeMap<NodeKey, Vec<String>>);

/// The key of the row that holds a member's working address.
fn row_key(node: &NodeKey) -> Vec<u8> {
    [WORKED, &node.0].concat()
}

fn row(addresses: &[String]) -> Vec<u8> {
    minicbor::to_vec(addresses).expect("encoding into memory cannot fail")
}

impl ReachedAddresses {
    pub(crate) fn of(&self, node: &NodeKey) -> &[String] {
        self.0.get(node).map_or(&[], Vec::as_slice)
    }

    /// Loads a stored row if it has this prefix. An unreadable row is skipped; the next dial rewrites it.
    pub(crate) fn restore(&mut self, key: &[u8], row: &[u8]) {
        let node = key.strip_prefix(WORKED).and_then(|key| key.try_into().ok());
        if let (Some(node), Ok(addresses)) = (node, minicbor::decode(row)) {
            self.0.insert(NodeKey(node), addresses);
        }
    }

    /// Forgets a former member.
    pub(crate) fn forget(&mut self, node: &NodeKey, out: &mut Out) {
        if self.0.remove(node).is_some() {
            out.remove(Table::Meta, &row_key(node));
        }
    }
}

/// The addresses at which to dial a member, best first: `set` by users, then the one that worked last, then those
/// that the member has `reported`. The last resolved address of a host name comes last, in case name resolution fails.
pub(crate) fn to_dial<'a>(set: &'a [String], reached: &'a [String], reported: &'a [String]) -> Vec<&'a String> {
    let (given, looked_up) = reached.split_at(reached.len().min(1));
    let mut addresses: Vec<&String> = Vec::with_capacity(set.len() + reached.len() + reported.len());
    for address in set.iter().chain(given).chain(reported).chain(looked_up) {
        if !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    addresses
}

impl Engine {
    /// Records a successful dial.
    pub(crate) fn reached_at(&mut self, node: NodeKey, addresses: Vec<String>, out: &mut Out) {
        if !self.cluster.nodes.is_member(&node) || addresses.is_empty() || self.reached_addresses.of(&node) == addresses
        {
            return;
        }
        out.put(Table::Meta, &row_key(&node), row(&addresses));
        self.reached_addresses.0.insert(node, addresses);
        // Make the transport dial this address first next time. Usually it already does.
        let peers = &self.cluster.peers;
        let told = peers.binary_search_by_key(&node, |peer| peer.key).ok().map(|at| &peers[at].addresses);
        if !told.is_some_and(|told| told.iter().eq(self.addresses_to_dial(&self.cluster.nodes.members()[&node]))) {
            self.settle_peers(out);
        }
    }

    /// Records a change of this host's addresses.
    pub(crate) fn moved(&mut self, addresses: Vec<String>) {
        if self.cluster.config.addresses != addresses {
            self.cluster.config.addresses = addresses;
            self.dirty.cluster = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(addresses: &[&str]) -> Vec<String> {
        addresses.iter().map(|address| (*address).to_owned()).collect()
    }

    #[test]
    fn a_member_is_dialled_where_people_say_then_where_it_was_then_where_it_says() {
        let reported = texts(&["10.0.0.2:7470", "b.example:7470"]);
        let dialled = |set: &[&str], reached: &[&str]| {
            let (set, reached) = (texts(set), texts(reached));
            to_dial(&set, &reached, &reported).into_iter().cloned().collect::<Vec<_>>()
        };
        assert_eq!(dialled(&[], &[]), reported);
        assert_eq!(
            dialled(&[], &["public.example:7470"]),
            texts(&["public.example:7470", "10.0.0.2:7470", "b.example:7470"])
        );
        assert_eq!(
            dialled(&["10.8.0.2:7470"], &["b.example:7470", "10.0.0.7:7470"]),
            texts(&["10.8.0.2:7470", "b.example:7470", "10.0.0.2:7470", "10.0.0.7:7470"])
        );
    }

    #[test]
    fn what_worked_survives_the_disk() {
        let (node, addresses) = (NodeKey([7; 32]), texts(&["b.example:7470", "10.0.0.7:7470"]));
        let mut reached = ReachedAddresses::default();
        reached.restore(&row_key(&node), &row(&addresses));
        reached.restore(b"boot", &[0; 8]);
        reached.restore(b"worked/short", &[0x80]);
        assert_eq!((reached.of(&node), reached.0.len()), (&addresses[..], 1));
    }
}
