//! Serves HTTP and HTTPS to clients. Wiring.
//!
//! This file takes a connection up to its first request: the connection limit, the PROXY protocol, TLS, and the choice
//! between HTTP/1.1 and HTTP/2.

mod connection;
mod options;
mod respond;
mod upstream;

mod body;
mod client;
mod exchange;
mod pool;
mod upload;

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Buf;
use nix::sys::socket::{setsockopt, sockopt};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsAcceptor;

use self::client::Client;
use self::pool::Pool;
use crate::Error;
use crate::access_log::AccessLog;
use crate::rules::forwarded::{self, Peer};
use crate::rules::preamble::{self, ProxyHeader};
use crate::shared::Shared;
use crate::stream::Stream;
use crate::tls::{ACME_PROTOCOL, Certificates};
use crate::tunnel::Tunnels;
use crate::workers::Accepted;

/// The default limit of client connections, which need a few hundred MiB when they are all busy.
const CONNECTIONS_MAX: u32 = 20_000;

/// The file descriptors that client connections leave to tunnels, service addresses and surplus connections.
const FILES_RESERVED: u64 = 512;

/// The number of connections above the limit that get status 503. Further ones are closed at once.
const SURPLUS_MAX: usize = 128;

/// How long a connection above the limit may stay open.
const SURPLUS_TIMEOUT: Duration = Duration::from_secs(5);

/// The time for a TLS handshake, and for the head of a request.
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);

/// TCP probes a client after this many seconds of silence. That ends its streams on routes without an idle limit.
const KEEPALIVE_SECONDS: u32 = 120;

pub(crate) struct Ingress {
    shared: Arc<Shared>,
    tunnels: Arc<Tunnels>,
    certificates: Arc<Certificates>,
    acceptor: TlsAcceptor,
    log: Arc<AccessLog>,
    pool: Pool,
    https_port: Option<u16>,
    connections: AtomicUsize,
    /// The number of connections for which the file descriptors suffice, if a third of them has a request open.
    connections_possible: u64,
    /// The file descriptors that connections to instances may take. One HTTP/2 client can need many of them. They are a
    /// quarter of the limit, and a request that needs another one gets status 503.
    upstream_files: Arc<Semaphore>,
}

/// A connection that is ready for its first request.
struct Opened {
    stream: Stream,
    peer: Peer,
    is_http2: bool,
}

impl Ingress {
    pub(crate) fn new(
        shared: Arc<Shared>,
        tunnels: Arc<Tunnels>,
        certificates: Arc<Certificates>,
        log: Arc<AccessLog>,
        https_port: Option<u16>,
        files_max: u64,
    ) -> Result<Arc<Self>, Error> {
        let files = files_max.saturating_sub(FILES_RESERVED);
        Ok(Arc::new(Self {
            acceptor: certificates.server_config()?.into(),
            pool: Pool::new(shared.workers.count()),
            connections: AtomicUsize::new(0),
            connections_possible: files / 4 * 3,
            upstream_files: Arc::new(Semaphore::new((files / 4).min(u32::MAX.into()) as usize)),
            shared,
            tunnels,
            certificates,
            log,
            https_port,
        }))
    }

    /// Accepts connections in tasks of the current runtime, until the shutdown.
    pub(crate) fn start(self: Arc<Self>, http: Option<TcpListener>, https: Option<TcpListener>) {
        for (listener, is_tls) in [(http, false), (https, true)] {
            let Some(listener) = listener else { continue };
            // Accepted sockets inherit these options.
            let _ = setsockopt(&listener, sockopt::KeepAlive, &true);
            let _ = setsockopt(&listener, sockopt::TcpKeepIdle, &KEEPALIVE_SECONDS);
            let (ingress, shared) = (self.clone(), self.shared.clone());
            let serve = move |accepted: Accepted| ingress.serve(accepted, is_tls);
            tokio::spawn(async move { shared.workers.accept(listener, serve).await });
        }
        tokio::spawn(async move { self.pool.close_unwanted(&self.shared, &self.tunnels).await });
    }

    async fn serve(self: Arc<Self>, accepted: Accepted, is_tls: bool) {
        let others = self.connections.fetch_add(1, Ordering::Relaxed);
        let _counted = Counted(&self.connections);
        let wanted = self.shared.snapshot().table.ingress.connections_max.unwrap_or(CONNECTIONS_MAX);
        let limit = usize::try_from(self.connections_possible.min(wanted.into())).unwrap_or(usize::MAX);
        if others < limit {
            self.converse(accepted, is_tls, false).await;
        } else if others - limit < SURPLUS_MAX {
            let _ = Box::pin(timeout(SURPLUS_TIMEOUT, self.converse(accepted, is_tls, true))).await;
        }
    }

    async fn converse(self: &Arc<Self>, Accepted { stream, peer, worker }: Accepted, is_tls: bool, is_surplus: bool) {
        // Polling a token locks it, so each connection has its own.
        let shutdown = self.shared.workers.shutdown.child_token();
        let opening = self.open(Stream::tcp(stream), peer.ip(), is_tls);
        let opened = Box::pin(connection::patiently(&shutdown, Instant::now() + HEAD_TIMEOUT, opening)).await;
        let Ok(Opened { stream, peer, is_http2 }) = opened else { return };
        let client = Client::new(self.clone(), peer, worker, is_surplus, shutdown);
        if is_http2 {
            Box::pin(connection::serve_http2(client, stream)).await;
        } else {
            connection::serve_http1(client, stream).await;
        }
    }

    async fn open(&self, mut stream: Stream, mut address: IpAddr, is_tls: bool) -> io::Result<Opened> {
        let is_trusted = forwarded::is_trusted(&self.shared.snapshot().table.ingress.trusted, address);
        if is_trusted {
            address = read_proxy_header(&mut stream).await?.unwrap_or(address);
        }
        let peer = Peer::new(address, is_tls);
        if !is_tls {
            loop {
                match preamble::is_http2(&stream.ahead) {
                    Some(is_http2) => return Ok(Opened { stream, peer, is_http2 }),
                    None => stream.read_ahead().await?,
                }
            }
        }
        let tls = self.acceptor.accept(stream).await?;
        let protocol = tls.get_ref().1.alpn_protocol().unwrap_or_default();
        if protocol == ACME_PROTOCOL {
            // The handshake was the whole validation.
            return Err(io::ErrorKind::Unsupported.into());
        }
        Ok(Opened { is_http2: protocol == b"h2", stream: Stream::new(tls), peer })
    }
}

/// The source address in the PROXY protocol header, if the stream starts with one.
async fn read_proxy_header(stream: &mut Stream) -> io::Result<Option<IpAddr>> {
    loop {
        match preamble::proxy_header(&stream.ahead) {
            ProxyHeader::Incomplete => stream.read_ahead().await?,
            ProxyHeader::Absent => return Ok(None),
            ProxyHeader::Invalid => return Err(io::ErrorKind::InvalidData.into()),
            ProxyHeader::Present { len, source } => {
                stream.ahead.advance(len);
                return Ok(source);
            }
        }
    }
}

/// Counts a connection until it is dropped.
struct Counted<'a>(&'a AtomicUsize);

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
