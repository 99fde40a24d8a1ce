//! Connects to a name that has several addresses, of which some may be silent (RFC 8305). Shell.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::net::TcpStream;

/// How long an attempt has to itself before the next one starts.
const HEAD_START: Duration = Duration::from_millis(250);

/// The addresses of a host, with the two families in turn. An IPv6 address may have brackets.
pub async fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let all: Vec<SocketAddr> = tokio::net::lookup_host((host.trim_matches(['[', ']']), port)).await?.collect();
    let place = |at: usize| all[..at].iter().filter(|other| other.is_ipv6() == all[at].is_ipv6()).count();
    let mut order: Vec<usize> = (0..all.len()).collect();
    order.sort_by_key(|at| place(*at));
    Ok(order.into_iter().map(|at| all[at]).collect())
}

/// Returns the first connection that succeeds, or the last error. The caller limits the time.
pub async fn connect_any(addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    let (mut waiting, mut attempts) = (addresses.into_iter(), FuturesUnordered::new());
    let mut last = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
    loop {
        attempts.extend(waiting.next().map(TcpStream::connect));
        match tokio::time::timeout(HEAD_START, attempts.next()).await {
            Ok(Some(Ok(stream))) => return Ok(stream),
            Ok(Some(Err(error))) => last = error,
            Ok(None) => return Err(last),
            Err(_) => {}
        }
    }
}

pub async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    connect_any(resolve(host, port).await?).await
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    #[tokio::test]
    async fn a_silent_or_closed_address_leaves_the_connection_to_the_next() {
        let bound = || {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
            socket
        };
        // Linux drops the attempts beyond a full backlog.
        let (closed, full) = (bound(), bound().listen(0).unwrap());
        let _queued = TcpStream::connect(full.local_addr().unwrap()).await.unwrap();
        let open = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let [closed, full, open] = [closed.local_addr(), full.local_addr(), open.local_addr()].map(Result::unwrap);
        assert_eq!(connect_any(vec![full, closed, open]).await.unwrap().peer_addr().unwrap(), open);
        assert_eq!(connect_any(vec![closed]).await.unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
    }
}
