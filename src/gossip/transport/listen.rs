//! The listening sockets. Shell.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};

use futures::StreamExt;
use libp2p::Swarm;
use libp2p::core::transport::TransportError as ListenError;
use libp2p::swarm::SwarmEvent;

use super::TransportError;
use super::address::{multiaddr, tcp_port};
use super::gate::Gate;

/// How many ports to try until one is free for both families. Nearly every port is.
const PORT_TRIES: usize = 16;

/// Listens on `address`, and returns it with the actual port.
pub(super) async fn listen(swarm: &mut Swarm<Gate>, address: SocketAddr) -> Result<SocketAddr, TransportError> {
    let address = if address.ip().is_unspecified() { with_port(address)? } else { address };
    begin(swarm, address)?;
    if address.port() != 0 {
        // libp2p reports a wildcard's addresses one by one, and reports none on a host that has no network yet.
        return Ok(address);
    }
    loop {
        match swarm.select_next_some().await {
            SwarmEvent::NewListenAddr { address: at, .. } => {
                let port = tcp_port(&at).unwrap_or(address.port());
                return Ok(SocketAddr::new(address.ip(), port));
            }
            SwarmEvent::ListenerClosed { reason: Err(cause), .. } | SwarmEvent::ListenerError { error: cause, .. } => {
                return Err(TransportError::Listen { address, cause });
            }
            // There are no members yet, so any other event is from a non-member, which will redial.
            _ => {}
        }
    }
}

/// Listens on `address`, which must have an explicit port. `[::]` means all addresses of both families.
pub(super) fn begin(swarm: &mut Swarm<Gate>, address: SocketAddr) -> Result<(), TransportError> {
    let both = address.ip() == Ipv6Addr::UNSPECIFIED;
    let ipv4 = SocketAddr::from((Ipv4Addr::UNSPECIFIED, address.port()));
    // libp2p binds with SO_REUSEPORT, so two nodes of one user would share a port and each get half of the connections.
    // Binding a plain socket fails if the port is in use. Both families are probed: with `net.ipv6.bindv6only` an IPv6
    // socket does not cover IPv4.
    for address in [address].into_iter().chain(both.then_some(ipv4)) {
        match free(address) {
            Ok(_) => {}
            Err(cause) if both && lacks_ipv6(&cause) => return begin(swarm, ipv4),
            Err(cause) => return Err(TransportError::Listen { address, cause }),
        }
    }
    let mut listen_on = |address: SocketAddr| {
        swarm.listen_on(multiaddr(address)).map(drop).map_err(|error| match error {
            ListenError::Other(cause) => TransportError::Listen { address, cause },
            ListenError::MultiaddrNotSupported(_) => TransportError::Setup(format!("invalid TCP address `{address}`")),
        })
    };
    listen_on(address)?;
    // A libp2p socket serves only one family.
    if both { listen_on(ipv4) } else { Ok(()) }
}

/// Picks a port for a wildcard address that is free in every family that the wildcard covers.
fn with_port(address: SocketAddr) -> Result<SocketAddr, TransportError> {
    if address.port() != 0 {
        return Ok(address);
    }
    let mut tries = 0;
    let port = loop {
        tries += 1;
        let found = free(address).and_then(|port| match address.is_ipv6() {
            true => free(SocketAddr::from((Ipv4Addr::UNSPECIFIED, port))),
            false => Ok(port),
        });
        match found {
            Ok(port) => break port,
            // The port is in use for IPv4.
            Err(cause) if cause.kind() == io::ErrorKind::AddrInUse && tries < PORT_TRIES => {}
            Err(cause) if address.is_ipv6() && lacks_ipv6(&cause) => {
                return with_port(SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)))
                    .map(|found| SocketAddr::new(address.ip(), found.port()));
            }
            Err(cause) => return Err(TransportError::Listen { address, cause }),
        }
    };
    Ok(SocketAddr::new(address.ip(), port))
}

/// Checks that a plain socket can listen there; returns the port.
fn free(address: SocketAddr) -> io::Result<u16> {
    Ok(TcpListener::bind(address)?.local_addr()?.port())
}

/// Whether the kernel runs without IPv6.
fn lacks_ipv6(cause: &io::Error) -> bool {
    cause.raw_os_error() == Some(libc::EAFNOSUPPORT)
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;

    use tokio::sync::mpsc;

    use narun_identity::Identity;

    use super::super::{Transport, TransportConfig};
    use super::*;

    #[tokio::test]
    async fn the_ipv6_wildcard_is_reached_by_both_families() {
        let config = || TransportConfig { identity: Identity::generate(), listen: "[::]:0".parse().unwrap() };
        let (inputs, _events) = mpsc::channel::<crate::event::NetworkEvent>(8);
        let transport = Transport::start(config(), inputs.clone()).await.unwrap();
        let port = transport.listen_address().port();
        TcpStream::connect((Ipv4Addr::LOCALHOST, port)).unwrap();
        // Not every machine that runs tests has IPv6.
        if TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_ok() {
            TcpStream::connect((Ipv6Addr::LOCALHOST, port)).unwrap();
        }
        // Another node cannot share the port, in either family.
        for taken in ["[::]", "0.0.0.0", "127.0.0.1"] {
            let listen = format!("{taken}:{port}").parse().unwrap();
            let refused = Transport::start(TransportConfig { listen, ..config() }, inputs.clone()).await;
            assert!(matches!(refused, Err(TransportError::Listen { .. })), "{taken}");
        }
        transport.stop().await;
    }

    #[tokio::test]
    async fn a_transport_can_listen_later() {
        let (inputs, _events) = mpsc::channel::<crate::event::NetworkEvent>(8);
        let transport = Transport::start_silent(&Identity::generate(), inputs).await.unwrap();
        let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let missing = SocketAddr::from(([192, 0, 2, 1], port));
        assert!(matches!(transport.listen(missing).await, Err(TransportError::Listen { .. })));
        let there = SocketAddr::from(([127, 0, 0, 1], port));
        transport.listen(there).await.unwrap();
        TcpStream::connect(there).unwrap();
        transport.stop().await;
    }
}
