//! The HTTPS listener, for other hosts and for browsers. A shell.
//!
//! One port serves HTTPS and, for loopback clients, plain HTTP; the first byte distinguishes them. `access` authorizes
//! requests. This module only ensures that no client can lock others out.

pub mod certificate;
pub(crate) mod connection_limit;
pub mod proxies;
pub mod tls;

use std::convert::Infallible;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::connect_info::ConnectInfo;
use axum::http::{Request, Response};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tower_service::Service;

use super::linger::Lingering;
use super::peer::{Caller, Origin};
use crate::server::peer::Connection;
use crate::server::socket::router;
use crate::state::{ApiState, Ending, LAST_ANSWERS_WITHIN};
use connection_limit::{ConnectionLimit, Place};
use proxies::Proxies;
use tls::Tls;

/// Timeout for a client's first byte, and again for the TLS handshake.
const HELLO_WITHIN: Duration = Duration::from_secs(10);

/// Timeout for reading request headers. It also closes idle keep-alive connections.
const HEAD_WITHIN: Duration = Duration::from_secs(60);

/// Pause after a failed accept, which may mean that file descriptors are exhausted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The first byte of a TLS connection: a handshake record (RFC 8446, 5.1).
const TLS_HANDSHAKE: u8 = 0x16;

const SPEAK_TLS: &str = "HTTP/1.1 400 Bad Request\r\ncontent-type: application/json\r\nconnection: close\r\n\r\n\
    {\"error\":{\"code\":\"invalid\",\"message\":\"this node requires HTTPS for remote clients\",\"hint\":\"use `https://`\"}}";

/// A node's HTTPS listener.
pub struct HttpsListener {
    pub listener: TcpListener,
    pub tls: Tls,
    /// Whether remote clients may use plain HTTP too.
    pub allows_plain: bool,
    /// Proxies whose forwarding headers are trusted.
    pub proxies: Proxies,
}

struct Shared {
    router: Router,
    tls: Tls,
    allows_plain: bool,
    proxies: Proxies,
    end: CancellationToken,
}

/// Serves the API until `shutdown` completes, then briefly waits for responses in flight.
pub async fn serve(https: HttpsListener, state: ApiState, shutdown: impl Future<Output = ()>) {
    let HttpsListener { listener, tls, allows_plain, proxies } = https;
    let last = Ending(CancellationToken::new());
    let router = router(state, &last);
    let end = CancellationToken::new();
    let shared = Arc::new(Shared { router, tls, allows_plain, proxies, end: end.clone() });
    let connection_limit = Arc::new(ConnectionLimit::default());
    let (mut tasks, mut shutdown) = (JoinSet::new(), pin!(shutdown));
    let mut looks = tokio::time::interval(tls::POLL_INTERVAL);
    loop {
        tokio::select! {
            biased;
            () = &mut shutdown => break,
            Some(_) = tasks.join_next() => {}
            _ = looks.tick() => shared.tls.look(),
            accepted = listener.accept() => match accepted {
                Ok((stream, peer)) => {
                    // If authenticated connections hold all permits, the new connection is closed.
                    if let Some(place) = connection_limit.enter() {
                        tasks.spawn(shared.clone().welcome(stream, peer, place));
                    }
                }
                Err(error) => {
                    tracing::debug!(%error, "cannot accept an HTTP connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }
    drop(listener);
    end.cancel();
    let _ = timeout(LAST_ANSWERS_WITHIN, async { while tasks.join_next().await.is_some() {} }).await;
    last.0.cancel();
}

impl Shared {
    async fn welcome(self: Arc<Self>, stream: TcpStream, peer: SocketAddr, place: Place) {
        let turned_out = place.turned_out();
        tokio::select! {
            () = turned_out.cancelled() => {}
            served = self.serve(stream, peer, place) => if let Err(error) = served {
                tracing::debug!(%peer, %error, "HTTP connection failed");
            }
        }
    }

    async fn serve(&self, mut stream: TcpStream, peer: SocketAddr, place: Place) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let mut first = [0];
        let len = timeout(HELLO_WITHIN, stream.peek(&mut first)).await.map_err(io::Error::from)??;
        let address = peer.ip().to_canonical();
        let connection = |certificate| Connection { address, certificate, place: Arc::new(place) };
        if len == 0 {
            return Ok(());
        }
        if first[0] == TLS_HANDSHAKE {
            let (acceptor, certificate) = self.tls.acceptor();
            let stream = timeout(HELLO_WITHIN, acceptor.accept(stream)).await.map_err(io::Error::from)??;
            return self.answer(stream, connection(Some(certificate))).await;
        }
        if address.is_loopback() || self.allows_plain {
            return self.answer(stream, connection(None)).await;
        }
        stream.write_all(SPEAK_TLS.as_bytes()).await?;
        Lingering::new(stream).shutdown().await
    }

    async fn answer(
        &self,
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        connection: Connection,
    ) -> io::Result<()> {
        let service = service_fn(|request| self.call(request, &connection));
        let mut server = http1::Builder::new();
        server.timer(TokioTimer::new()).header_read_timeout(HEAD_WITHIN);
        let mut served = pin!(server.serve_connection(TokioIo::new(Lingering::new(stream)), service).with_upgrades());
        tokio::select! {
            done = &mut served => return done.map_err(io::Error::other),
            () = self.end.cancelled() => {}
        }
        served.as_mut().graceful_shutdown();
        served.await.map_err(io::Error::other)
    }

    async fn call(&self, request: Request<Incoming>, connection: &Connection) -> Result<Response<Body>, Infallible> {
        let mut request = request.map(Body::new);
        let address = self.proxies.take_word(connection.address, &mut request);
        let connection = Connection { address, ..connection.clone() };
        request.extensions_mut().insert(ConnectInfo(Caller { verdict: Ok(()), origin: Origin::Elsewhere(connection) }));
        self.router.clone().call(request).await
    }
}

#[cfg(test)]
mod tests;
