//! The host's side of a keeper's networks: the subnet, its table, and what each run has in them. Shell.

use std::fs::{self, File, Permissions};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4, TcpListener, UdpSocket};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::Path;
use std::time::Instant;

use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags};
use nix::sys::resource::{Resource, getrlimit};

use narun_core::confinement::Protocol;
use narun_core::network::resolver::Resolver;
use narun_core::network::subnet::Subnet;
use narun_core::network::{Names, OwnNetwork, RESOLVER};

use super::forwarding::{Forwarding, RECHECK_EVERY};
use super::handle::{Files, Order};
use super::kernel::links;
use super::pool::Pool;
use super::ports::Ports;
use super::rules::{HostPort, Key, Table, Translations};
use super::{NetworkError, failed, firewall};
use crate::forward::Forward;

const DNS_PORT: u16 = 53;

pub(super) struct Gateway {
    /// Declared before the table, so that the links are deleted while the table still filters them.
    pool: Pool,
    table: Table,
    ports: Ports,
    forwarding: Forwarding,
    /// Forwards queries to a resolver that only the host can reach.
    dns: Option<Forward>,
    /// Ready when the pool or `dns` is.
    epoll: Epoll,
    /// The warnings about the host's firewall, and when they were found.
    warnings: Option<(Instant, Vec<String>)>,
}

/// A network that belongs to a run.
pub(super) struct Attached {
    pub(super) address: Ipv4Addr,
    network: OwnNetwork,
    files: Files,
    /// The run's entries for virtual addresses in the table.
    names: Translations,
}

impl Gateway {
    pub(super) fn new() -> Result<Self, NetworkError> {
        let (mut taken, mtu) = links::routes().map_err(failed("read the host's routes"))?;
        // A resolver behind the default route reveals a network that no other route names.
        let servers = host_resolver().file;
        let servers = servers.split_whitespace().filter_map(|word| word.parse().ok());
        taken.extend(servers.map(|server| Subnet::new(server, 32)));
        let mut table = Table::claim(&taken)?;
        let forwarding = Forwarding::enable(&mut table).map_err(failed("enable forwarding"))?;
        let pool = Pool::new(table.subnet(), mtu).map_err(failed("start a thread"))?;
        let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC).map_err(failed("poll a file descriptor"))?;
        epoll.add(&pool, EpollEvent::new(EpollFlags::EPOLLIN, 0)).map_err(failed("poll a file descriptor"))?;
        tracing::info!(subnet = %table.subnet(), mtu, "providing networks");
        Ok(Self { pool, table, ports: Ports::default(), forwarding, dns: None, epoll, warnings: None })
    }

    /// Handles ready events without blocking.
    pub(super) fn serve(&mut self) {
        self.pool.collect();
        self.dns.iter_mut().for_each(Forward::serve);
    }

    /// Follows changes of the host's interfaces, if that is due.
    pub(super) fn recheck(&mut self, now: Instant) {
        self.forwarding.recheck(&mut self.table, now);
    }

    /// What may not work in these networks, one line each.
    pub(super) fn warnings(&mut self, now: Instant) -> Vec<String> {
        self.warnings.take_if(|(at, _)| now >= *at + RECHECK_EVERY);
        self.warnings.get_or_insert_with(|| (now, firewall::warnings())).1.clone()
    }

    /// Gives a run a network, and returns it with its namespace. Returns `None` if no namespace is ready yet. `behind`
    /// is the number of further runs that are waiting.
    pub(super) fn attach(
        &mut self,
        order: &Order,
        dir: &Path,
        behind: usize,
    ) -> Result<Option<(Attached, OwnedFd)>, NetworkError> {
        let Some((address, namespace)) = self.pool.take(behind)? else { return Ok(None) };
        let (network, files) = (order.network.clone(), Files::of(dir, order.run));
        let mut attached = Attached { address, network, files, names: Translations::new() };
        match self.fill(&mut attached, order) {
            Ok(()) => Ok(Some((attached, namespace))),
            Err(error) => {
                self.detach(attached);
                Err(error)
            }
        }
    }

    fn fill(&mut self, attached: &mut Attached, order: &Order) -> Result<(), NetworkError> {
        self.ports.claim(&order.instance, attached.address, &order.ports).map_err(NetworkError::Port)?;
        self.ports.apply(&mut self.table).map_err(failed("publish its ports"))?;
        let Resolver { file, forwarded } = host_resolver();
        if let Some(server) = forwarded {
            self.forward_queries(server).map_err(failed("forward DNS queries"))?;
        }
        write_in_place(&attached.files.resolver, &file)?;
        self.set_names(attached, order.network.names.clone())
    }

    /// Lets a run connect to these names, and to no others, and then makes them resolve.
    pub(super) fn set_names(&mut self, attached: &mut Attached, names: Names) -> Result<(), NetworkError> {
        let (from, proxy) = (attached.address, SocketAddrV4::new(Ipv4Addr::LOCALHOST, names.proxy_port));
        let wanted = names.others.values().map(|to| (Key::Name { from, to: *to }, proxy)).collect();
        self.table.update(&mut attached.names, wanted).map_err(failed("redirect the names of services"))?;
        attached.network.names = names;
        write_in_place(&attached.files.hosts, &attached.network.hosts_file(from, self.table.subnet().gateway()))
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

    /// Makes [`RESOLVER`] lead to `server`. Translating the address would not do: systemd-resolved and dnsmasq ignore
    /// queries that arrive on another interface than loopback.
    fn forward_queries(&mut self, server: IpAddr) -> io::Result<()> {
        if self.dns.is_none() {
            let any = (Ipv4Addr::LOCALHOST, 0);
            let (tcp, udp) = (TcpListener::bind(any)?, UdpSocket::bind(any)?);
            let entry = |protocol, socket: SocketAddr| {
                let key = Key::Port(HostPort { address: Some(RESOLVER), protocol, port: DNS_PORT });
                (key, SocketAddrV4::new(Ipv4Addr::LOCALHOST, socket.port()))
            };
            let entries = [entry(Protocol::Tcp, tcp.local_addr()?), entry(Protocol::Udp, udp.local_addr()?)];
            let mut forward = Forward::new(getrlimit(Resource::RLIMIT_NOFILE)?.0)?;
            forward.add(vec![tcp.into(), udp.into()])?;
            self.epoll.add(&forward, EpollEvent::new(EpollFlags::EPOLLIN, 0))?;
            self.table.update(&mut Translations::new(), entries.into())?;
            self.dns = Some(forward);
        }
        self.dns.iter_mut().for_each(|forward| forward.redirect(SocketAddr::new(server, DNS_PORT)));
        Ok(())
    }
}

impl AsFd for Gateway {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.epoll.0.as_fd()
    }
}

fn host_resolver() -> Resolver {
    Resolver::of_host(&String::from_utf8_lossy(&fs::read("/etc/resolv.conf").unwrap_or_default()))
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
