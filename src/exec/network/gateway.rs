//! The host's side of a keeper's networks: the subnet, its table, and what each run has in them. Shell.

use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::io::Read;
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::Path;
use std::time::Instant;

use narun_core::network::resolver::{Dns, RESOLVER};
use narun_core::network::subnet::Subnet;
use narun_core::network::{Names, OwnNetwork};

use super::firewall::{Needs, Probe};
use super::forwarding::Forwarding;
use super::handle::{Files, Order};
use super::kernel::links;
use super::pool::Pool;
use super::ports::Ports;
use super::resolver::{Resolver, Servers, Serving, Sockets};
use super::rules::{Key, Table, Translations};
use super::{NetworkError, failed};

/// The size in bytes up to which a hosts file is updated. A program may have added a list of blocked names; it then
/// finds new services by DNS.
const HOSTS_LEN_MAX: u64 = 1 << 20;

pub(super) struct Gateway {
    /// Declared before the table, so that the links are deleted while the table still filters them.
    pool: Pool,
    table: Table,
    ports: Ports,
    forwarding: Forwarding,
    resolver: Resolver,
    probe: Probe,
}

/// A network that belongs to a run.
pub(super) struct Attached {
    pub(super) address: Ipv4Addr,
    pub(super) teams: BTreeSet<u64>,
    network: OwnNetwork,
    files: Files,
    /// The run's entries in the table, except those of its ports.
    names: Translations,
    resolver: Serving,
    /// Whether other hosts are meant to reach one of its ports.
    is_published: bool,
}

impl Gateway {
    pub(super) fn new(dir: &Path) -> Result<Self, NetworkError> {
        let (mut taken, mtu) = links::routes().map_err(failed("read the host's routes"))?;
        // A resolver behind the default route reveals a network that no other route names.
        for server in with_host(&Dns::default()).servers {
            taken.extend(if let IpAddr::V4(server) = server { Some(Subnet::new(server, 32)) } else { None });
        }
        let mut table = Table::claim(&taken)?;
        let forwarding = Forwarding::enable(&mut table).map_err(failed("enable forwarding"))?;
        let pool = Pool::new(table.subnet(), mtu).map_err(failed("start a thread"))?;
        let resolver = Resolver::start().map_err(failed("start a thread"))?;
        let probe = Probe::start(&mut table, mtu, dir)?;
        tracing::info!(subnet = %table.subnet(), mtu, "providing networks");
        Ok(Self { pool, table, ports: Ports::default(), forwarding, resolver, probe })
    }

    /// Handles ready events without blocking.
    pub(super) fn serve(&mut self) {
        self.pool.collect();
    }

    /// Follows changes of the host's interfaces, if that is due, and of what the runs need from its firewall.
    pub(super) fn recheck<'a>(&mut self, now: Instant, runs: impl Iterator<Item = &'a Attached>) {
        self.forwarding.recheck(&mut self.table, now);
        self.probe.expect(runs.fold(Needs::default(), |needs, run| Needs {
            published: needs.published || run.is_published,
            outbound: needs.outbound || !run.network.is_internal,
            names: needs.names || !run.network.names.others.is_empty(),
        }));
    }

    /// Gives a run a network, and returns it with its namespace. Returns `None` if no namespace is ready yet. `behind`
    /// is the number of further runs that are waiting.
    pub(super) fn attach(
        &mut self,
        order: &Order,
        dir: &Path,
        behind: usize,
    ) -> Result<Option<(Attached, OwnedFd)>, NetworkError> {
        let Some((address, (namespace, sockets))) = self.pool.take(behind)? else { return Ok(None) };
        let (network, files) = (order.network.clone(), Files::of(dir, order.run));
        let resolver = self.resolve(&network, &namespace, sockets).inspect_err(|_| self.pool.release(address))?;
        let mut published = order.ports.iter().filter_map(|port| port.published);
        let is_published = published.any(|port| port.address.is_none_or(|address| !address.is_loopback()));
        let teams = order.teams.clone();
        let mut attached =
            Attached { address, teams, network, files, names: Translations::new(), resolver, is_published };
        match self.fill(&mut attached, order) {
            Ok(()) => Ok(Some((attached, namespace))),
            Err(error) => {
                self.detach(attached);
                Err(error)
            }
        }
    }

    fn resolve(&self, network: &OwnNetwork, namespace: &OwnedFd, sockets: Sockets) -> Result<Serving, NetworkError> {
        let mut addresses = if network.is_internal { Vec::new() } else { with_host(&network.dns).servers };
        let has_own = !network.dns.servers.is_empty();
        addresses.retain(|address| !has_own || *address != RESOLVER);
        let from = has_own.then(|| namespace.try_clone()).transpose().map_err(failed("serve DNS queries"))?;
        self.resolver.serve(sockets, Servers { addresses, from }).map_err(failed("serve DNS queries"))
    }

    fn fill(&mut self, attached: &mut Attached, order: &Order) -> Result<(), NetworkError> {
        self.ports.claim(&order.instance, attached.address, &order.ports).map_err(NetworkError::Port)?;
        self.ports.apply(&mut self.table).map_err(failed("publish its ports"))?;
        write_in_place(&attached.files.resolver, &with_host(&order.network.dns).behind_resolver().file())?;
        write_in_place(&attached.files.hosts, &narun_core::network::Hosts::default().file())?;
        self.set_names(attached, order.network.names.clone())
    }

    /// Lets a run connect to these names, and to no others, and then makes them resolve.
    pub(super) fn set_names(&mut self, attached: &mut Attached, names: Names) -> Result<(), NetworkError> {
        let (from, proxy) = (attached.address, SocketAddrV4::new(Ipv4Addr::LOCALHOST, names.proxy_port));
        let keys = names.others.values().map(|to| Key::Name { from, to: *to });
        let wanted =
            keys.chain(attached.network.is_internal.then_some(Key::Internal(from))).map(|key| (key, proxy)).collect();
        self.table.update(&mut attached.names, wanted).map_err(failed("redirect the names of services"))?;
        attached.network.names = names;
        let (hosts, mut found) = (attached.network.hosts(from, self.table.subnet().gateway()), String::new());
        let before = attached.resolver.replace(hosts.clone());
        match File::open(&attached.files.hosts).and_then(|file| file.take(HOSTS_LEN_MAX).read_to_string(&mut found)) {
            Ok(len) if len as u64 != HOSTS_LEN_MAX && hosts != before => {
                write_in_place(&attached.files.hosts, &hosts.update(&before, &found))
            }
            _ => Ok(()),
        }
    }

    /// Moves a run's published ports to the next run of its instance, if there is one.
    pub(super) fn stopping(&mut self, attached: &Attached) {
        self.ports.stopping(attached.address);
        if let Err(error) = self.ports.apply(&mut self.table) {
            tracing::warn!(%error, "cannot move a published port");
        }
    }

    pub(super) fn detach(&mut self, Attached { address, files, mut names, .. }: Attached) {
        for path in [files.hosts, files.resolver] {
            // The start may have failed before the file was written.
            let _ = fs::remove_file(path);
        }
        self.ports.release(address);
        match self.ports.apply(&mut self.table).and(self.table.update(&mut names, Translations::new())) {
            Ok(()) => self.pool.release(address),
            // The address is not reused, because another run would inherit its entries.
            Err(error) => tracing::warn!(%address, %error, "cannot remove a network's entries"),
        }
    }
}

impl AsFd for Gateway {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.pool.as_fd()
    }
}

fn with_host(dns: &Dns) -> Dns {
    dns.over_host(&String::from_utf8_lossy(&fs::read("/etc/resolv.conf").unwrap_or_default()))
}

/// Writes a file without replacing or emptying it, because it is bound into a root in which programs are reading it.
fn write_in_place(path: &Path, text: &str) -> Result<(), NetworkError> {
    let write = || {
        let file = File::options().write(true).create(true).truncate(false).open(path)?;
        file.write_all_at(text.as_bytes(), 0)?;
        file.set_len(text.len() as u64)?;
        file.set_permissions(Permissions::from_mode(0o644))
    };
    write().map_err(|error| NetworkError::Write { path: path.to_owned(), cause: error.into() })
}
