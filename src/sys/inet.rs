//! Binds TCP and UDP sockets. Shell.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr as UnixAddress, UnixDatagram};

use nix::errno::Errno;
use nix::libc;
use nix::sys::socket::{self, AddressFamily, Backlog, SockFlag, SockType, SockaddrStorage, setsockopt, sockopt};

/// The IP versions that a socket on `[::]` accepts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Versions {
    /// IPv4 and IPv6, whatever `net.ipv6.bindv6only` is. If that option is set and another socket has the IPv4 port,
    /// the socket accepts only IPv6.
    Both,
    /// IPv6 only, which leaves the IPv4 port to another socket.
    Ipv6,
}

/// Returns a blocking socket that is bound to `address`. A stream socket also listens.
pub fn bind(address: SocketAddr, kind: SockType, versions: Versions) -> nix::Result<OwnedFd> {
    if address.ip() != Ipv6Addr::UNSPECIFIED {
        return bind_with(address, kind, None);
    }
    match bind_with(address, kind, Some(versions == Versions::Ipv6)) {
        Err(Errno::EADDRINUSE) => bind_with(address, kind, None),
        bound => bound,
    }
}

/// Returns a blocking TCP socket that listens on all IPv4 addresses of the loopback device. Without privileges, this
/// requires Linux 5.7 (socket(7), `SO_BINDTODEVICE`).
pub fn listen_on_loopback(port: u16) -> nix::Result<OwnedFd> {
    let socket = socket::socket(AddressFamily::Inet, SockType::Stream, SockFlag::SOCK_CLOEXEC, None)?;
    setsockopt(&socket, sockopt::BindToDevice, &"lo".into())?;
    setsockopt(&socket, sockopt::ReuseAddr, &true)?;
    socket::bind(socket.as_raw_fd(), &SockaddrStorage::from(SocketAddr::from((Ipv4Addr::UNSPECIFIED, port))))?;
    socket::listen(&socket, Backlog::MAXCONN)?;
    Ok(socket)
}

/// Whether a TCP port is in use on any IPv4 address. The test socket never listens.
pub fn is_in_use(port: u16) -> bool {
    let Ok(socket) = socket::socket(AddressFamily::Inet, SockType::Stream, SockFlag::SOCK_CLOEXEC, None) else {
        return false;
    };
    // Ignore connections in TIME_WAIT (socket(7)).
    let _ = setsockopt(&socket, sockopt::ReuseAddr, &true);
    let address = SockaddrStorage::from(SocketAddr::from((Ipv4Addr::UNSPECIFIED, port)));
    socket::bind(socket.as_raw_fd(), &address) == Err(Errno::EADDRINUSE)
}

/// Claims a port among the narun processes of this network namespace, until the socket is closed. Fails if another
/// process has claimed it. This does not bind the port.
pub fn claim(port: u16) -> std::io::Result<UnixDatagram> {
    UnixDatagram::bind_addr(&UnixAddress::from_abstract_name(format!("narun/port/{port}"))?)
}

/// Without `ipv6_only`, the host's setting applies (ipv6(7)).
fn bind_with(address: SocketAddr, kind: SockType, ipv6_only: Option<bool>) -> nix::Result<OwnedFd> {
    let family = if address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    let socket = socket::socket(family, kind, SockFlag::SOCK_CLOEXEC, None)?;
    if let Some(ipv6_only) = ipv6_only {
        setsockopt(&socket, sockopt::Ipv6V6Only, &ipv6_only)?;
    }
    if kind == SockType::Stream {
        // Ignore the previous listener's connections in TIME_WAIT.
        setsockopt(&socket, sockopt::ReuseAddr, &true)?;
    }
    socket::bind(socket.as_raw_fd(), &SockaddrStorage::from(address))?;
    if kind == SockType::Stream {
        socket::listen(&socket, Backlog::MAXCONN)?;
    }
    Ok(socket)
}

/// Checks that a TCP port accepts connections, without the listening program noticing. Linux is told to delay the last
/// packet of the handshake, and the connection is reset before that packet is sent (tcp(7), `TCP_QUICKACK`).
pub async fn probe_unnoticed(address: SocketAddr) -> std::io::Result<()> {
    use tokio::net::TcpSocket;
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    setsockopt(&socket, sockopt::Linger, &libc::linger { l_onoff: 1, l_linger: 0 })?;
    let off: libc::c_int = 0;
    // SAFETY: the pointer and the length describe `off`, which outlives the call. nix does not have this option.
    Errno::result(unsafe {
        let len = size_of_val(&off) as libc::socklen_t;
        libc::setsockopt(socket.as_raw_fd(), libc::IPPROTO_TCP, libc::TCP_QUICKACK, (&raw const off).cast(), len)
    })?;
    socket.connect(address).await.map(drop)
}
