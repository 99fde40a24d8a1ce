//! Keeps the runs of [teams](narun_core::teams) on the host's network from the private addresses of others. Shell.
//!
//! The worker has a second nftables table, which recognizes a run's sockets by their cgroup. It needs no subnet, so it
//! also works on a host without images. A run is entered before its program starts, and the chains precede the
//! translation of published ports.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use narun_core::network::LINK_PREFIX;
use narun_core::network::subnet::Subnet;
use narun_core::teams::Teams;

use super::kernel::nftables::{Batch, Field, Hook, Map, Netfilter, Rule};

use super::rules::{LOOPBACK, TABLE_PREFIX};

/// How deep the cgroup of a run may be. A rule names one depth, and kernels differ in where they start to count inside
/// a cgroup namespace, so there is a rule for each. Under systemd, the depth is 4.
const DEPTH_MAX: u8 = 16;

/// The loopback addresses that are never those of `connect`.
const ORDINARY_LOOPBACK: Subnet = Subnet::new(Ipv4Addr::LOCALHOST, 16);

const RUNS: &str = "runs";
const CONNECT_PORTS: &str = "connect_ports";
const ALLOWED: &str = "allowed";

/// A member of a set: a run's cgroup ID, and the further field of its key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Entry {
    Run(u64),
    ConnectPort(u64, u16),
    Allowed(u64, Ipv4Addr),
}

impl Entry {
    fn in_set(self) -> (&'static str, Vec<Vec<u8>>) {
        let (set, cgroup, other) = match self {
            Self::Run(cgroup) => (RUNS, cgroup, None),
            Self::ConnectPort(cgroup, port) => (CONNECT_PORTS, cgroup, Some(port.to_be_bytes().into())),
            Self::Allowed(cgroup, address) => (ALLOWED, cgroup, Some(address.octets().into())),
        };
        (set, [cgroup.to_ne_bytes().into()].into_iter().chain(other).collect())
    }
}

#[derive(Default)]
pub(super) struct Filter {
    /// The filtered runs by the numbers of their handles, each with its cgroup ID.
    runs: BTreeMap<u64, (u64, Teams)>,
    /// The socket that owns the table, from the first run on.
    owner: Option<Netfilter>,
    applied: BTreeSet<Entry>,
    guards_links: bool,
}

impl Filter {
    pub(super) fn add(&mut self, handle: u64, cgroup: u64, teams: Teams) {
        self.runs.insert(handle, (cgroup, teams));
    }

    pub(super) fn remove(&mut self, handle: u64) {
        self.runs.remove(&handle);
    }

    /// Whether this host has been able to filter.
    pub(super) fn has_table(&self) -> bool {
        self.owner.is_some()
    }

    /// Makes the table match the runs. `instances` has the instance addresses, each with its teams.
    pub(super) fn apply<'a>(
        &mut self,
        instances: impl Iterator<Item = (Ipv4Addr, &'a BTreeSet<u64>)> + Clone,
    ) -> nix::Result<()> {
        if self.runs.is_empty() && self.applied.is_empty() {
            return Ok(());
        }
        let mut wanted = BTreeSet::new();
        for (cgroup, teams) in self.runs.values() {
            let own = instances.clone().filter(|(_, others)| teams.may_reach(others)).map(|(address, _)| address);
            wanted.extend(own.chain(teams.connects.iter().copied()).map(|address| Entry::Allowed(*cgroup, address)));
            wanted.extend([Entry::Run(*cgroup), Entry::ConnectPort(*cgroup, teams.connect_port)]);
        }
        let owner = match self.owner.take() {
            Some(owner) => owner,
            None => create_table()?,
        };
        let (owner, mut batch) = (self.owner.insert(owner), new_batch());
        // These rules make the kernel track all connections, as any keeper's subnet does already.
        let needs_links = !self.guards_links && owner.tables()?.iter().any(|name| name.starts_with(TABLE_PREFIX));
        if needs_links {
            let to_run = || Rule::default().output_starts(LINK_PREFIX);
            let rules = [to_run().established().accept()].into_iter().chain(rules(to_run, RUNS, None));
            batch.set_chain("instances", Hook::BeforeLocalTranslation, rules);
        } else if wanted == self.applied {
            return Ok(());
        }
        for (set, key) in self.applied.difference(&wanted).map(|entry| entry.in_set()) {
            batch.delete_entry(set, &key);
        }
        for (set, key) in wanted.difference(&self.applied).map(|entry| entry.in_set()) {
            batch.add_member(set, &key);
        }
        owner.commit(batch)?;
        (self.applied, self.guards_links) = (wanted, self.guards_links || needs_links);
        Ok(())
    }
}

fn new_batch() -> Batch {
    Batch::new(format!("narun_teams_{}", std::process::id()))
}

fn create_table() -> nix::Result<Netfilter> {
    let (mut owner, mut batch, cgroup) = (Netfilter::open()?, new_batch(), Field::Cgroup(0));
    batch.add_owned_table();
    let sets: [Map<'_>; 3] =
        [(RUNS, &[cgroup]), (CONNECT_PORTS, &[cgroup, Field::Port]), (ALLOWED, &[cgroup, Field::Destination])];
    sets.into_iter().for_each(|set| batch.add_set(set));
    let ordinary = Rule::default().within(Field::Destination, ORDINARY_LOOPBACK).accept();
    let to_loopback = || Rule::default().within(Field::Destination, LOOPBACK);
    let rules = [ordinary].into_iter().chain(rules(to_loopback, CONNECT_PORTS, Some(Field::Port)));
    batch.set_chain("connect", Hook::BeforeLocalTranslation, rules);
    owner.commit(batch).map(|()| owner)
}

/// Of the packets that `matching` selects, rejects those that the set `guarded` lists and [`ALLOWED`] does not.
fn rules(matching: impl Fn() -> Rule, guarded: &str, other: Option<Field>) -> impl Iterator<Item = Rule> {
    (1..=DEPTH_MAX).map(Field::Cgroup).flat_map(move |cgroup| {
        let key: Vec<Field> = [cgroup].into_iter().chain(other).collect();
        [
            matching().member_of((ALLOWED, &[cgroup, Field::Destination])).accept(),
            matching().member_of((guarded, &key)).reject(),
        ]
    })
}
