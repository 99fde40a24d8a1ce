//! Two proxies, with a path between them that records its bytes and can go silent.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use narun_core::ids::{InstanceId, NodeName, RunId};
use narun_core::secret_value::SecretValue;
use narun_core::traffic::{Backend, Keys, LocalPorts, Peer, Place, Port, ServiceAddress, Table, Upstream};
use narun_identity::Identity;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::{OpenError, Stream, TunnelTarget, Tunnels};
use crate::relay;
use crate::shared::Shared;
use crate::workers::Workers;

const RUN: RunId = RunId([7; 16]);

struct Proxy {
    shared: Arc<Shared>,
    tunnels: Arc<Tunnels>,
    key: [u8; 32],
}

impl Proxy {
    fn start(seed: u8) -> Self {
        let seed = SecretValue::new(vec![seed; 32]);
        let key = Identity::from_seed(&seed).unwrap().key().0;
        let shared = Shared::new(Workers::start().unwrap(), ".".as_ref());
        shared.set_keys(Keys { tunnel: Some(seed), ..Keys::default() });
        Self { tunnels: Tunnels::new(shared.clone()), shared, key }
    }

    fn edit(&self, change: impl FnOnce(&mut Table)) {
        let mut table = self.shared.snapshot().table.clone();
        change(&mut table);
        self.shared.set_table(table);
    }
}

/// `near` reaches the program on `far`'s host.
struct Pair {
    near: Proxy,
    far: Proxy,
    program: TcpListener,
    /// The address of `connect` on `near`'s host.
    address: SocketAddr,
    is_silent: watch::Sender<bool>,
    recorded: Arc<Mutex<Vec<u8>>>,
}

fn node(name: &str) -> NodeName {
    name.parse().unwrap()
}

fn instance() -> InstanceId {
    InstanceId { service: "db".parse().unwrap(), index: 0 }
}

async fn listen() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

fn table(place: Place, name: &str, peer: Peer) -> Table {
    let backend = Backend { is_starting: false, instance: instance(), run: RUN, place, is_draining: false };
    let target = ServiceAddress { service: instance().service, port: Port::Named("sql".into()) };
    Table {
        services: [(instance().service, Upstream { backends: vec![backend], hold_seconds: 60, ..Upstream::default() })]
            .into(),
        peers: [(node(name), peer)].into(),
        addresses: [(Ipv4Addr::LOCALHOST, target)].into(),
        ..Table::default()
    }
}

async fn pass(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    mut is_silent: watch::Receiver<bool>,
    recorded: Arc<Mutex<Vec<u8>>>,
) {
    let mut buffer = vec![0; 64 << 10];
    while let Ok(len @ 1..) = from.read(&mut buffer).await {
        recorded.lock().extend(&buffer[..len]);
        let may_pass = is_silent.wait_for(|is_silent| !is_silent).await.is_ok();
        if !may_pass || to.write_all(&buffer[..len]).await.is_err() {
            return;
        }
    }
}

async fn until(mut condition: impl FnMut() -> bool) {
    let met = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), met).await.expect("the condition");
}

impl Pair {
    async fn start() -> Self {
        let (near, far) = (Proxy::start(1), Proxy::start(2));
        let ((program, program_at), (tunnel, tunnel_at)) = (listen().await, listen().await);
        let ((path, path_at), (connect, address)) = (listen().await, listen().await);
        let (is_silent, recorded) = (watch::Sender::new(false), Arc::<Mutex<Vec<u8>>>::default());
        let (silence, record) = (is_silent.subscribe(), recorded.clone());
        tokio::spawn(async move {
            loop {
                let (a, b) = (path.accept().await.unwrap().0, TcpStream::connect(tunnel_at).await.unwrap());
                let ((from_a, to_a), (from_b, to_b)) = (a.into_split(), b.into_split());
                tokio::spawn(pass(from_a, to_b, silence.clone(), record.clone()));
                tokio::spawn(pass(from_b, to_a, silence.clone(), record.clone()));
            }
        });
        let ports = LocalPorts { named: BTreeMap::from([("sql".into(), program_at)]), ..LocalPorts::default() };
        far.shared.set_table(table(Place::Local(ports), "near", Peer { key: near.key, addresses: Vec::new() }));
        let peer = Peer { key: far.key, addresses: vec![path_at.to_string()] };
        near.shared.set_table(table(Place::Remote(node("far")), "far", peer));
        tokio::spawn(far.tunnels.clone().serve(tunnel));
        tokio::spawn(relay::serve_connect(near.shared.clone(), near.tunnels.clone(), connect));
        let pair = Self { near, far, program, address, is_silent, recorded };
        until(|| pair.is_usable()).await;
        pair
    }

    fn is_usable(&self) -> bool {
        self.near.tunnels.is_usable(&node("far"), &instance(), RUN)
    }

    async fn try_open(&self, port: Port, is_http: bool) -> Result<Stream, OpenError> {
        loop {
            until(|| self.is_usable()).await;
            let target = TunnelTarget { instance: instance(), run: RUN, port: port.clone(), is_http };
            match self.near.tunnels.open(&node("far"), target).await {
                // On a busy host, heartbeats can be late.
                Err(OpenError::Unreachable(_)) => {}
                opened => return opened,
            }
        }
    }

    /// Returns both ends of a tunnel, after the program has sent a byte through it.
    async fn open(&self, is_http: bool) -> (Stream, TcpStream) {
        let mut tunnel = self.try_open(Port::Named("sql".into()), is_http).await.unwrap();
        tunnel.write_u8(1).await.unwrap();
        tunnel.flush().await.unwrap();
        let mut program = self.accept().await;
        program.write_u8(2).await.unwrap();
        assert_eq!(tunnel.read_u8().await.unwrap(), 2);
        (tunnel, program)
    }

    /// Accepts the next connection that sends a byte. An attempt that the caller gave up sends none.
    async fn accept(&self) -> TcpStream {
        loop {
            let mut program = self.program.accept().await.unwrap().0;
            if program.read_u8().await.is_ok() {
                return program;
            }
        }
    }

    async fn connect(&self) -> (TcpStream, TcpStream) {
        let mut client = TcpStream::connect(self.address).await.unwrap();
        client.write_u8(1).await.unwrap();
        (client, self.accept().await)
    }
}

#[tokio::test]
async fn a_connection_is_encrypted_and_half_closes_in_each_direction() {
    let pair = Pair::start().await;
    let text = "a password in plain text".repeat(10_000);
    for client_closes_first in [true, false] {
        let (client, program) = pair.connect().await;
        let (mut first, mut second) = if client_closes_first { (client, program) } else { (program, client) };
        for _ in 0..2 {
            let mut received = String::new();
            let sent = async { first.write_all(text.as_bytes()).await.and(first.shutdown().await) };
            tokio::try_join!(sent, second.read_to_string(&mut received)).unwrap();
            assert!(received == text);
            std::mem::swap(&mut first, &mut second);
        }
    }
    let recorded = pair.recorded.lock();
    assert!(recorded.len() > 4 * text.len() && !recorded.windows(10).any(|bytes| bytes == b"a password"));
}

#[tokio::test]
async fn a_reset_is_not_passed_on_as_the_end_of_the_data() {
    let pair = Pair::start().await;
    for client_resets in [true, false] {
        let (client, program) = pair.connect().await;
        let (first, mut second) = if client_resets { (client, program) } else { (program, client) };
        relay::reset(&first);
        drop(first);
        assert_eq!(second.read_u8().await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
    }
}

#[tokio::test]
async fn a_short_silence_fails_nothing() {
    let pair = Pair::start().await;
    let ((mut request, mut server), (mut events, mut source)) = (pair.open(true).await, pair.open(true).await);
    let (mut sql, mut database) = pair.open(false).await;
    pair.is_silent.send_replace(true);
    for tunnel in [&mut request, &mut sql] {
        tunnel.write_u8(3).await.unwrap();
        tunnel.flush().await.unwrap();
    }
    until(|| pair.near.tunnels.is_stalled(&node("far"))).await;
    assert!(!pair.is_usable());

    pair.is_silent.send_replace(false);
    source.write_u8(4).await.unwrap();
    assert_eq!((database.read_u8().await.unwrap(), events.read_u8().await.unwrap()), (3, 4));
    server.write_u8(5).await.unwrap();
    assert_eq!((server.read_u8().await.unwrap(), request.read_u8().await.unwrap()), (3, 5));
    until(|| pair.is_usable()).await;
}

#[tokio::test]
async fn a_draining_run_is_withdrawn_from_callers_and_waits_for_their_requests_only() {
    let pair = Pair::start().await;
    let (request, _connection) = (pair.open(true).await, pair.open(false).await);
    pair.far.edit(|table| table.services.values_mut().for_each(|upstream| upstream.backends[0].is_draining = true));
    until(|| !pair.is_usable()).await;
    let snapshot = pair.far.shared.snapshot();
    let run = snapshot.backends(&instance().service).next().unwrap().1.clone();
    assert!(!run.is_drained());
    drop(request);
    until(|| run.is_drained()).await;
}

#[tokio::test]
async fn a_connection_delays_a_drain_only_while_it_awaits_a_response() {
    for is_local in [true, false] {
        let pair = Pair::start().await;
        if is_local {
            pair.near.edit(|table| table.services.clone_from(&pair.far.shared.snapshot().table.services));
        }
        let host = if is_local { &pair.near } else { &pair.far };
        let (mut client, mut program) = pair.connect().await;
        host.edit(|table| table.services.values_mut().for_each(|upstream| upstream.backends[0].is_draining = true));
        let run = host.shared.snapshot().backends(&instance().service).next().unwrap().1.clone();
        until(|| !run.is_drained()).await;
        let mut reports = host.shared.runs.drained();
        program.write_u8(2).await.unwrap();
        assert_eq!(client.read_u8().await.unwrap(), 2);
        until(|| reports.has_changed().unwrap() && run.is_drained()).await;

        reports.mark_unchanged();
        client.write_u8(3).await.unwrap();
        until(|| !run.is_drained()).await;
        drop((client, program));
        until(|| reports.has_changed().unwrap() && run.is_drained()).await;
    }
}

#[tokio::test]
async fn a_tunnel_reaches_only_the_ports_of_the_run() {
    let pair = Pair::start().await;
    let (_other, other_at) = listen().await;
    for port in [Port::Number(other_at.port()), Port::Named("admin".into())] {
        assert!(matches!(pair.try_open(port, false).await, Err(OpenError::Refused(_))));
    }
}

#[tokio::test]
async fn a_removed_member_loses_its_tunnels_and_cannot_return() {
    let pair = Pair::start().await;
    let (mut tunnel, mut program) = pair.open(false).await;
    pair.far.edit(|table| table.peers.clear());
    assert!(tunnel.read_u8().await.is_err() && program.read_u8().await.is_err());
    until(|| !pair.is_usable() && pair.near.tunnels.failure(&node("far")).is_some()).await;
}

#[tokio::test]
async fn a_quiet_connection_is_closed_after_the_stop_signal() {
    let pair = Pair::start().await;
    let (mut client, mut program) = pair.connect().await;
    program.write_u8(2).await.unwrap();
    assert_eq!(client.read_u8().await.unwrap(), 2);
    pair.far.edit(|table| table.services.values_mut().for_each(|upstream| upstream.backends[0].is_draining = true));
    pair.far.edit(|table| table.services.clear());
    assert_eq!((program.read(&mut [0]).await.unwrap(), client.read(&mut [0]).await.unwrap()), (0, 0));
}
