//! libp2p's TCP transport, with the socket options that it does not set. Shell.
//!
//! The kernel's defaults cause three problems. A send buffer of megabytes delays a lease for seconds behind a blob. A
//! connection that a firewall has dropped times out only after a quarter of an hour. And on a path with a small MTU
//! that no router reports, large packets vanish while small ones pass.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use libp2p::core::Transport;
use libp2p::core::transport::{DialOpts, ListenerId, TransportError, TransportEvent};
use libp2p::multiaddr::Protocol as Part;
use libp2p::{Multiaddr, tcp};
use nix::sys::socket::{getsockopt, setsockopt, sockopt};
use nix::{setsockopt_impl, sockopt_impl};
use tokio::net::{TcpSocket, TcpStream};

use super::direct::Diverter;
use super::rest::SILENCE_MIN;

/// Maximum unsent bytes in a socket. This is how much of a large message can delay a small one on the same connection:
/// 50 ms at 10 Mbit/s. A gigabit link sends less than this between two wake-ups.
const UNSENT_MAX: u32 = 64 << 10;

/// Maximum TCP segment size. With IPv6 and TCP headers it fits the minimum IPv6 MTU of 1,280 bytes. It also fits
/// tunnels and DSL, and costs 1% of the throughput on Ethernet.
const SEGMENT_MAX: u32 = 1_220;

/// How long sent data may go unacknowledged before the kernel closes the connection. Readers close a silent link
/// sooner; this is for connections on which this side only writes.
const UNACKNOWLEDGED_MAX: Duration = SILENCE_MIN.saturating_add(Duration::from_secs(5));

/// Idle time before the kernel sends TCP keepalive probes. Links are never idle for this long.
const IDLE_MAX: Duration = Duration::from_secs(20);

sockopt_impl!(
    /// The limit on a socket's unsent bytes.
    Unsent,
    SetOnly,
    libc::IPPROTO_TCP,
    libc::TCP_NOTSENT_LOWAT,
    u32
);

sockopt_impl!(
    /// The socket's path MTU discovery mode.
    PathMtu,
    SetOnly,
    libc::IPPROTO_IP,
    libc::IP_MTU_DISCOVER,
    libc::c_int
);

/// Wraps libp2p's TCP transport but dials by itself, because the segment size is negotiated in the first packet.
pub(super) struct Tcp(tcp::tokio::Transport, Diverter);

impl Tcp {
    pub(super) fn new(diverter: Diverter) -> Self {
        Self(tcp::tokio::Transport::new(tcp::Config::default().nodelay(true)), diverter)
    }
}

impl Transport for Tcp {
    type Output = tcp::tokio::TcpStream;
    type Error = io::Error;
    type ListenerUpgrade = BoxFuture<'static, io::Result<Self::Output>>;
    type Dial = BoxFuture<'static, io::Result<Self::Output>>;

    fn listen_on(&mut self, id: ListenerId, address: Multiaddr) -> Result<(), TransportError<io::Error>> {
        self.0.listen_on(id, address)
    }

    fn remove_listener(&mut self, id: ListenerId) -> bool {
        self.0.remove_listener(id)
    }

    fn dial(&mut self, address: Multiaddr, _: DialOpts) -> Result<Self::Dial, TransportError<io::Error>> {
        match socket_address(&address) {
            Some(to) => Ok(dial(to).boxed()),
            None => Err(TransportError::MultiaddrNotSupported(address)),
        }
    }

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<TransportEvent<Self::ListenerUpgrade, io::Error>> {
        let event = ready!(Pin::new(&mut self.0).poll(cx));
        let diverter = self.1.clone();
        let accept = |accepted: <tcp::tokio::Transport as Transport>::ListenerUpgrade| {
            async move {
                let stream = accepted.await?;
                configure(&stream.0)?;
                diverter.pass(stream.0).await.map(tcp::tokio::TcpStream)
            }
            .boxed()
        };
        Poll::Ready(event.map_upgrade(accept))
    }
}

pub(super) async fn dial(to: SocketAddr) -> io::Result<tcp::tokio::TcpStream> {
    let socket = if to.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    // This limits both directions: it is advertised to the peer, and bounds what this side sends.
    setsockopt(&socket, sockopt::TcpMaxSeg, &SEGMENT_MAX)?;
    socket.set_nodelay(true)?;
    let stream = socket.connect(to).await?;
    configure(&stream)?;
    Ok(tcp::tokio::TcpStream(stream))
}

fn configure(stream: &TcpStream) -> io::Result<()> {
    let seconds = |time: Duration| u32::try_from(time.as_secs()).unwrap_or(u32::MAX);
    setsockopt(stream, Unsent, &UNSENT_MAX)?;
    setsockopt(stream, sockopt::TcpUserTimeout, &(seconds(UNACKNOWLEDGED_MAX) * 1_000))?;
    setsockopt(stream, sockopt::KeepAlive, &true)?;
    setsockopt(stream, sockopt::TcpKeepIdle, &seconds(IDLE_MAX))?;
    setsockopt(stream, sockopt::TcpKeepInterval, &seconds(UNACKNOWLEDGED_MAX / 3))?;
    setsockopt(stream, sockopt::TcpKeepCount, &3)?;
    if stream.peer_addr()?.is_ipv4() && getsockopt(stream, sockopt::TcpMaxSeg)? <= SEGMENT_MAX {
        // These segments fit nearly every link. If one does not, let routers fragment it instead of dropping it
        // silently.
        setsockopt(stream, PathMtu, &libc::IP_PMTUDISC_DONT)?;
    }
    Ok(())
}

/// The socket address in an address of the form `/ip4|ip6/…/tcp/…`.
pub(super) fn socket_address(address: &Multiaddr) -> Option<SocketAddr> {
    let mut parts = address.iter();
    let host: IpAddr = match parts.next()? {
        Part::Ip4(host) => host.into(),
        Part::Ip6(host) => host.into(),
        _ => return None,
    };
    let Part::Tcp(port) = parts.next()? else { return None };
    (port != 0 && !host.is_unspecified()).then_some(SocketAddr::new(host, port))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    #[test]
    fn only_addresses_that_can_be_dialled_are_accepted() {
        let leads_to = |text: &str| socket_address(&text.parse().unwrap()).map(|to| to.to_string());
        assert_eq!(leads_to("/ip4/127.0.0.1/tcp/7470").as_deref(), Some("127.0.0.1:7470"));
        assert_eq!(leads_to("/ip6/::1/tcp/7470/p2p-circuit").as_deref(), Some("[::1]:7470"));
        for refused in ["/ip4/0.0.0.0/tcp/1", "/ip4/127.0.0.1/tcp/0", "/ip4/127.0.0.1/udp/1", "/dns4/host/tcp/1"] {
            assert_eq!(leads_to(refused), None, "{refused}");
        }
    }

    #[tokio::test]
    async fn both_sides_of_a_dialled_connection_send_short_segments() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut dialled = dial(listener.local_addr().unwrap()).await.unwrap().0;
        let (mut accepted, _) = listener.accept().await.unwrap();
        configure(&accepted).unwrap();
        dialled.write_all(&[1; 5_000]).await.unwrap();
        accepted.write_all(&[1; 5_000]).await.unwrap();
        for stream in [&mut dialled, &mut accepted] {
            stream.read_exact(&mut [0; 5_000]).await.unwrap();
            assert!(getsockopt(stream, sockopt::TcpMaxSeg).unwrap() <= SEGMENT_MAX);
            assert!(getsockopt(stream, sockopt::TcpUserTimeout).unwrap() > 0);
        }
    }

    #[tokio::test]
    async fn a_socket_takes_little_that_it_cannot_send() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let dialled = dial(listener.local_addr().unwrap()).await.unwrap().0;
        let (unread, _) = listener.accept().await.unwrap();
        // The peer's receive buffer absorbs some data without a read. The data left in this socket is bounded.
        while tokio::time::timeout(Duration::from_millis(200), dialled.writable()).await.is_ok() {
            let _ = dialled.try_write(&[0; 16 << 10]);
        }
        // `SIOCOUTQNSD` of `linux/sockios.h`, which libc leaves out.
        const UNSENT: libc::Ioctl = 0x894B;
        let mut waiting: libc::c_int = 0;
        let descriptor = std::os::fd::AsRawFd::as_raw_fd(&dialled);
        // SAFETY: the socket is open, and the kernel writes one number.
        assert_eq!(unsafe { libc::ioctl(descriptor, UNSENT, &raw mut waiting) }, 0);
        assert!(waiting as u32 <= 2 * UNSENT_MAX, "{waiting} bytes wait");
        drop(unread);
    }
}
