//! UDP forwarding, with a table of recent senders for routing replies. Shell.
//!
//! Each source address of the program gets its own socket on the host's side, connected to the host's port. Datagrams
//! received on that socket go back to the source address. UDP has no close, so a flow expires after an idle period.
//! Undeliverable datagrams are dropped, as on any network.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::time::{Duration, Instant};

use nix::sys::epoll::{Epoll, EpollEvent, EpollFlags};
use nix::sys::resource::rlim_t;

use super::Token;

/// The maximum number of flows per instance. A new flow evicts the one that has been idle longest.
const PEERS_MAX: usize = 256;

/// The idle timeout of a flow: twice what routers allow for answered flows. RFC 4787 requires two minutes, but here
/// both sides are on one host and can retry.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// The maximum datagram length (udp(7)).
const DATAGRAM_LEN_MAX: usize = 65_535;

/// The number of datagrams forwarded before yielding to other sockets.
const DATAGRAMS_A_TURN: usize = 32;

/// The forwarded UDP ports of one instance.
#[derive(Debug, Default)]
pub(super) struct Datagrams {
    ports: Vec<UdpSocket>,
    /// Keyed by IDs that are never reused.
    peers: BTreeMap<u64, Peer>,
    /// Peer IDs by port and source address.
    numbers: BTreeMap<(usize, SocketAddr), u64>,
    next_peer: u64,
}

/// One source address of the program.
#[derive(Debug)]
struct Peer {
    port: usize,
    address: SocketAddr,
    /// Connected to the host's port.
    socket: UdpSocket,
    heard_at: Instant,
}

impl Datagrams {
    /// Adds a bound socket and returns its index.
    pub(super) fn add(&mut self, socket: UdpSocket) -> io::Result<usize> {
        socket.set_nonblocking(true)?;
        self.ports.push(socket);
        Ok(self.ports.len() - 1)
    }

    /// The socket of a port.
    pub(super) fn port(&self, index: usize) -> BorrowedFd<'_> {
        self.ports[index].as_fd()
    }

    /// Forwards the program's datagrams to the host.
    pub(super) fn carry_out(&mut self, index: usize, epoll: &Epoll, descriptors_end: rlim_t) {
        let mut buffer = [0; DATAGRAM_LEN_MAX];
        for _ in 0..DATAGRAMS_A_TURN {
            let Some(port) = self.ports.get(index) else { return };
            let Ok((len, from)) = port.recv_from(&mut buffer) else { return };
            let Some(number) = self.peer(index, from, epoll, descriptors_end) else { continue };
            let Some(peer) = self.peers.get_mut(&number) else { continue };
            peer.heard_at = Instant::now();
            // The refusal of an earlier datagram is reported by the next `send`, which then sends nothing.
            if peer.socket.send(&buffer[..len]).is_err_and(|e| e.kind() == io::ErrorKind::ConnectionRefused) {
                let _ = peer.socket.send(&buffer[..len]);
            }
        }
    }

    /// Forwards what the program sent before it exited, then closes all sockets.
    pub(super) fn end(&mut self, epoll: &Epoll, descriptors_end: rlim_t) {
        for index in 0..self.ports.len() {
            self.carry_out(index, epoll, descriptors_end);
        }
        *self = Self::default();
    }

    /// Forwards the host's replies to the program.
    pub(super) fn carry_back(&mut self, number: u64) {
        let mut buffer = [0; DATAGRAM_LEN_MAX];
        for _ in 0..DATAGRAMS_A_TURN {
            let Some(peer) = self.peers.get_mut(&number) else { return };
            match peer.socket.recv(&mut buffer) {
                Ok(len) => {
                    peer.heard_at = Instant::now();
                    // Datagrams are dropped if the program does not read them.
                    let _ = self.ports[peer.port].send_to(&buffer[..len], peer.address);
                }
                // Nothing is listening on the port. Reporting the error has cleared it.
                Err(e) if e.kind() == io::ErrorKind::ConnectionRefused => {}
                Err(_) => return,
            }
        }
    }

    /// Finds or creates the flow for this address. Returns `None` if it cannot be created.
    fn peer(&mut self, port: usize, from: SocketAddr, epoll: &Epoll, descriptors_end: rlim_t) -> Option<u64> {
        if let Some(number) = self.numbers.get(&(port, from)) {
            return Some(*number);
        }
        if self.peers.len() >= PEERS_MAX
            && let Some((number, _)) = self.peers.iter().min_by_key(|(_, peer)| peer.heard_at)
        {
            let number = *number;
            self.forget(number, epoll);
        }
        let socket = match self.connected(port) {
            Ok(socket) if rlim_t::from(socket.as_raw_fd().unsigned_abs()) < descriptors_end => socket,
            Ok(_) => return None,
            Err(error) => {
                tracing::debug!(%from, %error, "cannot create a socket for forwarded datagrams");
                return None;
            }
        };
        self.next_peer += 1;
        let number = self.next_peer;
        epoll.add(&socket, EpollEvent::new(EpollFlags::EPOLLIN, Token::Peer(number).number())).ok()?;
        self.numbers.insert((port, from), number);
        self.peers.insert(number, Peer { port, address: from, socket, heard_at: Instant::now() });
        Some(number)
    }

    /// Creates a socket on the host's side, connected to the host's port.
    fn connected(&self, port: usize) -> io::Result<UdpSocket> {
        let to = self.ports[port].local_addr()?;
        let any = match to.ip() {
            IpAddr::V4(_) => IpAddr::V4(Ipv4Addr::LOCALHOST),
            IpAddr::V6(Ipv6Addr::LOCALHOST) => IpAddr::V6(Ipv6Addr::LOCALHOST),
            IpAddr::V6(_) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
        };
        let socket = UdpSocket::bind(SocketAddr::new(any, 0))?;
        socket.set_nonblocking(true)?;
        socket.connect(to)?;
        Ok(socket)
    }

    fn forget(&mut self, number: u64, epoll: &Epoll) {
        if let Some(peer) = self.peers.remove(&number) {
            // Closing is not enough while a newly forked child shares the socket.
            let _ = epoll.delete(&peer.socket);
            self.numbers.remove(&(peer.port, peer.address));
        }
    }

    /// Removes flows that have been idle for too long.
    pub(super) fn forget_silent(&mut self, now: Instant, epoll: &Epoll) {
        let silent = self.peers.iter().filter(|(_, peer)| now >= peer.heard_at + SILENCE_MAX);
        for number in silent.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.forget(number, epoll);
        }
    }

    /// When the next flow expires if it stays idle.
    pub(super) fn next_silent(&self) -> Option<Instant> {
        self.peers.values().map(|peer| peer.heard_at + SILENCE_MAX).min()
    }
}
