//! The link to one peer: receives its heartbeats, and opens tunnels to it. Shell.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::select_ok;
use narun_core::backoff::doubled;
use narun_core::ids::{InstanceId, NodeKey, NodeName, RunId};
use narun_core::shell_error::ShellError;
use narun_core::temporary;
use narun_sys::cause::why;
use parking_lot::Mutex;
use tokio::net::{TcpStream, ToSocketAddrs};
use tokio::sync::{Semaphore, watch};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsStream;
use tokio_util::sync::CancellationToken;

use super::OpenError;
use super::liveness::{Health, Liveness, TICK};
use super::stream::{State, Stream};
use super::wire::{self, Beat, Reply, Request, Serving, TunnelTarget};
use crate::shared::Shared;

/// The time for a connection and its first message, or for the next heartbeat. It covers the peer's own time limit for
/// connecting to a run.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// The pause between dials doubles from the first to the second value. The first dial follows the loss of a connection
/// almost at once, so the replacement of a proxy is not mistaken for silence.
const REDIAL_PAUSES: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(500));

/// The number of concurrent handshakes with one peer. More would only delay each of them.
const HANDSHAKES_MAX: usize = 64;

pub(super) struct Link {
    shared: Arc<Shared>,
    node: NodeName,
    key: NodeKey,
    /// Whether bytes have arrived since the last tick.
    was_heard: AtomicBool,
    health: watch::Sender<Health>,
    known: Mutex<KnownPeer>,
    streams: Mutex<Vec<Weak<State>>>,
    handshakes: Semaphore,
    changes: watch::Sender<()>,
    closed: CancellationToken,
}

#[derive(Default)]
struct KnownPeer {
    /// The address at which the peer last responded.
    address: Option<SocketAddr>,
    serving: Serving,
    failure: Option<String>,
}

impl Link {
    /// The link lasts until its last user drops it, or the peer leaves the table.
    pub(super) fn start(shared: &Arc<Shared>, node: NodeName, key: NodeKey, changes: watch::Sender<()>) -> Arc<Self> {
        let link = Arc::new(Self {
            shared: shared.clone(),
            node,
            key,
            was_heard: AtomicBool::new(false),
            health: watch::Sender::new(Health::Silent),
            known: Mutex::default(),
            streams: Mutex::default(),
            handshakes: Semaphore::new(HANDSHAKES_MAX),
            changes,
            closed: CancellationToken::new(),
        });
        let task = link.clone();
        tokio::spawn(async move {
            tokio::select! {
                () = task.stay_connected() => {}
                () = task.count_ticks() => {}
            }
            task.closed.cancel();
            task.set_health(Health::Lost);
        });
        link
    }

    pub(super) fn is_open_to(&self, key: NodeKey) -> bool {
        self.key == key && !self.closed.is_cancelled()
    }

    pub(super) fn serves(&self, instance: &InstanceId, run: RunId) -> bool {
        *self.health.borrow() == Health::Heard
            && self.known.lock().serving.get(&run).is_some_and(|instances| instances.contains(instance))
    }

    /// `None` if the peer has never responded.
    pub(super) fn health(&self) -> Option<Health> {
        self.known.lock().address.map(|_| *self.health.borrow())
    }

    pub(super) fn failure(&self) -> Option<String> {
        self.known.lock().failure.clone()
    }

    pub(super) fn note_heard(&self) {
        // Most calls only read, so threads do not compete for the cache line.
        if !self.was_heard.load(Relaxed) {
            self.was_heard.store(true, Relaxed);
        }
    }

    pub(super) fn watch_over(&self, state: &Arc<State>) {
        let mut streams = self.streams.lock();
        // Removing closed streams only when the list is full takes constant time on average.
        if streams.len() == streams.capacity() {
            streams.retain(|stream| stream.strong_count() > 0);
            let len = streams.len();
            streams.reserve(len);
        }
        streams.push(Arc::downgrade(state));
    }

    pub(super) async fn open(self: Arc<Self>, target: TunnelTarget) -> Result<Stream, OpenError> {
        let unreachable =
            |cause: &str| OpenError::Unreachable(format!("cannot reach the proxy of {}: {cause}", self.node));
        let address = self.known.lock().address.ok_or_else(|| unreachable("it has not responded yet"))?;

        let opening = async {
            let permit = self.handshakes.acquire().await;
            let mut tls = timeout(RESPONSE_TIMEOUT, self.dial(address, &Request::Tunnel(target))).await??;
            drop(permit);
            let reply: Reply = timeout(RESPONSE_TIMEOUT, wire::receive(&mut tls)).await??;
            io::Result::Ok((tls, reply))
        };
        let mut health = self.health.subscribe();
        let is_silent = async { health.wait_for(|health| *health != Health::Heard).await.is_ok() };
        let opened = tokio::select! {
            opened = opening => opened.map_err(|error| unreachable(&why(&error)))?,
            _ = is_silent => return Err(unreachable("it is silent")),
        };
        match opened {
            (tls, Reply::Opened) => Ok(Stream::new(tls, self)),
            (_, Reply::Refused(detail)) => Err(OpenError::Refused(detail)),
        }
    }

    async fn dial(&self, address: impl ToSocketAddrs, request: &Request) -> io::Result<TlsStream<TcpStream>> {
        let own = super::tls(&self.shared)?;
        let socket = TcpStream::connect(address).await?;
        wire::set_options(&socket)?;
        let mut tls = own.connect(self.key, socket).await?;
        wire::send(&mut tls, request).await?;
        Ok(tls)
    }

    /// The peer's addresses, unless it has left the table.
    fn addresses(&self) -> Option<Vec<String>> {
        let snapshot = self.shared.snapshot();
        snapshot.table.peers.get(&self.node).filter(|peer| peer.key == self.key.0).map(|peer| peer.addresses.clone())
    }

    /// Returns when the peer has left the table.
    async fn stay_connected(&self) {
        let mut pause = REDIAL_PAUSES.0;
        while let Some(addresses) = self.addresses() {
            match self.connect(&addresses).await {
                Ok((mut tls, first)) => {
                    let mut known = KnownPeer { address: tls.get_ref().0.peer_addr().ok(), ..KnownPeer::default() };
                    known.serving = first.serving.unwrap_or_default();
                    *self.known.lock() = known;
                    self.receive(Beat::default());
                    self.changes.send_replace(());
                    while let Ok(Ok(beat)) = timeout(RESPONSE_TIMEOUT, wire::receive(&mut tls)).await {
                        self.receive(beat);
                    }
                    pause = REDIAL_PAUSES.0;
                }
                Err(failure) => self.known.lock().failure = Some(failure.to_string()),
            }
            sleep(pause).await;
            pause = doubled(pause, 1, REDIAL_PAUSES.1);
        }
    }

    /// Tries all addresses at once, and keeps the first connection that delivers a heartbeat.
    async fn connect(&self, addresses: &[String]) -> Result<(TlsStream<TcpStream>, Beat), ShellError> {
        let node = &self.node;
        if addresses.is_empty() {
            return Err(temporary!("no address of {node} is known"));
        }
        let attempts = addresses.iter().map(|address| {
            Box::pin(async move {
                let first = async {
                    let mut tls = self.dial(address.as_str(), &Request::Link).await?;
                    let beat: Beat = wire::receive(&mut tls).await?;
                    io::Result::Ok((tls, beat))
                };
                (timeout(RESPONSE_TIMEOUT, first).await.unwrap_or_else(|elapsed| Err(elapsed.into())))
                    .map_err(|error| temporary!("cannot reach the proxy of {node} at {address}: {}", why(&error)))
            })
        });
        select_ok(attempts).await.map(|(connected, _)| connected)
    }

    fn receive(&self, beat: Beat) {
        self.note_heard();
        self.set_health(Health::Heard);
        if let Some(serving) = beat.serving {
            self.known.lock().serving = serving;
            self.changes.send_replace(());
        }
    }

    /// Returns when only the link's own task refers to it, or the peer has left the table.
    async fn count_ticks(self: &Arc<Self>) {
        let mut liveness = Liveness::default();
        let is_member =
            || self.shared.snapshot().table.peers.get(&self.node).is_some_and(|peer| peer.key == self.key.0);
        while Arc::strong_count(self) > 1 && is_member() {
            sleep(TICK).await;
            self.set_health(liveness.tick(self.was_heard.swap(false, Relaxed)));
        }
    }

    fn set_health(&self, health: Health) {
        if self.health.send_if_modified(|current| std::mem::replace(current, health) != health) {
            self.changes.send_replace(());
        }
        if health == Health::Lost {
            self.streams.lock().iter().filter_map(Weak::upgrade).for_each(|stream| stream.fail());
        }
    }
}
