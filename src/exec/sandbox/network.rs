//! An instance's network: the host's, an existing namespace, or only a loopback interface. Shell.
//!
//! With `nonet`, the program connects to a forwarded port on its private loopback interface, where the keeper listens.
//! The sockets are created here, in the instance's namespace, and passed to the keeper over the report socket.
//! [`forward`](crate::forward) relays their traffic to the same port on the host's loopback interface, without a
//! helper process.

use narun_core::confinement::Enforced;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, IoSlice};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use nix::errno::Errno;
use nix::sched::{CloneFlags, setns};
use nix::sys::socket::{self, AddressFamily, Backlog, ControlMessage, MsgFlags, SockFlag, SockType, UnixAddr};
use nix::unistd;

use narun_core::confinement::{LocalPort, Network, Protocol};
use narun_sys::inet::{self, Versions};

use crate::launch::{LaunchError, REPORT_PORTS, Start};

/// The number of sockets per packet to the keeper, safely below the kernel's limit of 253 (unix(7)).
pub(crate) const PORTS_PART: usize = 128;

/// Keeps the run of a team from the private addresses of other teams.
pub(crate) fn filter(start: &Start<'_>, enforced: &mut Enforced) -> Result<(), LaunchError> {
    let Some(handle) = start.filter_handle else { return Ok(()) };
    let cause = match start.group {
        Some(group) => handle.filter(group.id()?, &start.plan.teams).map_err(LaunchError::OwnNetwork)?,
        None => Some("the node cannot create cgroups".to_owned()),
    };
    enforced.missing.extend(cause.map(|cause| format!("{}: {cause}", crate::network::UNFILTERED)));
    Ok(())
}

/// Sets up the instance's network.
pub(crate) fn network(start: &Start<'_>) -> Result<(), LaunchError> {
    match &start.plan.confinement.network {
        Network::Host => Ok(()),
        Network::Join(path) => join(Path::new(path)),
        Network::Loopback(ports) if start.spaces.contains(CloneFlags::CLONE_NEWNET) => {
            bring_up_loopback().map_err(|e| LaunchError::Loopback(e.into()))?;
            hand_over(start.report, &listen(ports)?).map_err(|e| LaunchError::HandOver(e.into()))
        }
        Network::Loopback(_) => Ok(()),
    }
}

/// Makes TCP connections to these loopback addresses of the current network lead to the same addresses of the host.
pub(crate) fn forward_to_host(report: &OwnedFd, addresses: &BTreeSet<SocketAddr>) -> Result<(), LaunchError> {
    let listen = |address: &SocketAddr| {
        let failed = |e: Errno| LaunchError::ListenFor { protocol: "tcp", address: *address, cause: e.into() };
        inet::bind(*address, SockType::Stream, Versions::Both).map_err(failed)
    };
    let sockets: Vec<OwnedFd> = addresses.iter().map(listen).collect::<Result<_, _>>()?;
    hand_over(report, &sockets).map_err(|e| LaunchError::HandOver(e.into()))
}

/// Enters the network namespace that `path` is bound to.
fn join(path: &Path) -> Result<(), LaunchError> {
    let path_of = || path.to_owned();
    if !unistd::geteuid().is_root() {
        return Err(LaunchError::NetworkOfOthers { path: path_of(), uid: unistd::geteuid().as_raw() });
    }
    // Non-blocking, so that a FIFO at this path is refused instead of blocking.
    let open = File::options().read(true).custom_flags(libc::O_NONBLOCK | libc::O_NOCTTY).open(path);
    let file = open.map_err(|e| LaunchError::OpenNetwork { path: path_of(), cause: e.into() })?;
    // SAFETY: takes no argument and changes nothing. It fails for a file that is not a namespace (ioctl_ns(2)).
    let kind = unsafe { libc::ioctl(file.as_raw_fd(), libc::NS_GET_NSTYPE) };
    if kind != libc::CLONE_NEWNET {
        return Err(LaunchError::NoNetwork(path_of()));
    }
    setns(file, CloneFlags::CLONE_NEWNET).map_err(|e| LaunchError::JoinNetwork { path: path_of(), cause: e.into() })
}

/// The loopback interface of a new network namespace is initially down (netdevice(7)).
fn bring_up_loopback() -> nix::Result<()> {
    let any = socket::socket(AddressFamily::Inet, SockType::Datagram, SockFlag::SOCK_CLOEXEC, None)?;
    // SAFETY: all zeros is a valid `ifreq`.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    for (to, from) in request.ifr_name.iter_mut().zip(b"lo") {
        *to = libc::c_char::from_ne_bytes([*from]);
    }
    // SAFETY: the request outlives the call, which writes the interface's flags into it.
    Errno::result(unsafe { libc::ioctl(any.as_raw_fd(), libc::SIOCGIFFLAGS, &raw mut request) })?;
    let up = i16::try_from(libc::IFF_UP).expect("the flag is among the lowest");
    // SAFETY: the kernel has just written this field of the union.
    request.ifr_ifru.ifru_flags = unsafe { request.ifr_ifru.ifru_flags } | up;
    // SAFETY: only reads the request.
    Errno::result(unsafe { libc::ioctl(any.as_raw_fd(), libc::SIOCSIFFLAGS, &raw const request) }).map(drop)
}

/// Creates the sockets for the forwarded ports, on both loopback addresses.
fn listen(ports: &[LocalPort]) -> Result<Vec<OwnedFd>, LaunchError> {
    let mut sockets = Vec::new();
    for port in ports {
        for host in [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)] {
            let address = SocketAddr::new(host, port.port);
            let bound = match port.protocol {
                Protocol::Tcp => TcpListener::bind(address).and_then(|listener| {
                    // Use the maximum backlog. A program with many threads quickly exceeds the standard library's
                    // default, and each dropped connection is retried only after a second.
                    socket::listen(&listener, Backlog::MAXCONN)?;
                    Ok(OwnedFd::from(listener))
                }),
                Protocol::Udp => UdpSocket::bind(address).map(OwnedFd::from),
            };
            match bound {
                Ok(socket) => sockets.push(socket),
                Err(e) if host.is_ipv6() && is_missing(&e) => {}
                Err(e) => {
                    let protocol = port.protocol.word();
                    return Err(LaunchError::ListenFor { protocol, address, cause: e.into() });
                }
            }
        }
    }
    Ok(sockets)
}

/// Whether the error means that IPv6 is unavailable, in general or in new namespaces.
fn is_missing(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EADDRNOTAVAIL | libc::EAFNOSUPPORT))
}

/// Sends the sockets to the keeper.
fn hand_over(report: &OwnedFd, sockets: &[OwnedFd]) -> nix::Result<()> {
    for part in sockets.chunks(PORTS_PART) {
        let numbers: Vec<RawFd> = part.iter().map(AsRawFd::as_raw_fd).collect();
        let rights = [ControlMessage::ScmRights(&numbers)];
        let packet = [IoSlice::new(&[REPORT_PORTS])];
        socket::sendmsg::<UnixAddr>(report.as_raw_fd(), &packet, &rights, MsgFlags::MSG_NOSIGNAL, None)?;
    }
    Ok(())
}
