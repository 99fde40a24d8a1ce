//! The network between two nodes: second connections, and paths that silently drop the first.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};

use super::*;

/// A TCP relay in front of a node.
struct Relay {
    address: SocketAddr,
    path: Arc<Path>,
    relaying: tokio::task::JoinHandle<()>,
}

#[derive(Default)]
struct Path {
    /// How many connections have come through.
    connections: AtomicUsize,
    /// Whether new connections are closed immediately.
    refuses: AtomicBool,
    /// Connections with a lower number silently drop all data.
    forgotten: AtomicUsize,
    /// Whether to flip a bit in the next data of a connection other than the first.
    damages: AtomicBool,
}

impl Relay {
    async fn to(target: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let path = Arc::new(Path::default());
        let shared = path.clone();
        let relaying = tokio::spawn(async move {
            loop {
                let (near, _) = listener.accept().await.unwrap();
                if shared.refuses.load(Ordering::Relaxed) {
                    continue;
                }
                let number = shared.connections.fetch_add(1, Ordering::Relaxed);
                let far = TcpStream::connect(target).await.unwrap();
                let ((near_in, near_out), (far_in, far_out)) = (near.into_split(), far.into_split());
                tokio::spawn(carry(near_in, far_out, number, shared.clone()));
                tokio::spawn(carry(far_in, near_out, number, shared.clone()));
            }
        });
        Self { address, path, relaying }
    }

    fn connections(&self) -> usize {
        self.path.connections.load(Ordering::Relaxed)
    }

    /// Drops the existing connections silently, like a firewall that has lost its state.
    fn forget(&self) {
        self.path.forgotten.store(self.connections(), Ordering::Relaxed);
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.relaying.abort();
    }
}

async fn carry(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, number: usize, path: Arc<Path>) {
    let mut bytes = vec![0; 16 << 10];
    loop {
        let read = from.read(&mut bytes).await.unwrap_or(0);
        if read > 0 && number > 0 && path.damages.swap(false, Ordering::Relaxed) {
            bytes[read - 1] ^= 1;
        }
        if number < path.forgotten.load(Ordering::Relaxed) {
            if read == 0 {
                // The end of the stream is lost as well.
                return std::future::pending().await;
            }
        } else if read == 0 || to.write_all(&bytes[..read]).await.is_err() {
            return;
        }
    }
}

/// Two members, of which only the first can dial, through a relay.
async fn relayed() -> (Node, Node, Relay) {
    let (mut one, mut two) = (Node::start().await, Node::start().await);
    let relay = Relay::to(two.transport.listen_address()).await;
    one.transport.set_members(vec![Peer { key: two.key(), addresses: vec![relay.address.to_string()] }]);
    two.transport.set_members(vec![Peer { key: one.key(), addresses: Vec::new() }]);
    one.connected(&[two.key()]).await;
    two.connected(&[one.key()]).await;
    (one, two, relay)
}

#[tokio::test]
async fn large_streams_have_a_connection_of_their_own() {
    let (one, two, relay) = relayed().await;
    let (mut blobs, mut ledger) = (two.transport.accept(Protocol::Blobs), two.transport.accept(Protocol::Ledger));
    let _small = one.transport.open(two.key(), Protocol::Ledger).await.unwrap();
    ledger.next().await.unwrap();
    assert_eq!(relay.connections(), 1);
    let _large = [
        one.transport.open(two.key(), Protocol::Blobs).await.unwrap(),
        one.transport.open(two.key(), Protocol::Blobs).await.unwrap(),
        one.transport.open_large(two.key(), Protocol::Ledger).await.unwrap(),
    ];
    blobs.next().await.unwrap();
    assert_eq!(relay.connections(), 2, "they share the second connection");
    // The member that cannot dial uses it as well.
    let mut logs = one.transport.accept(Protocol::Logs);
    let _back = two.transport.open(one.key(), Protocol::Logs).await.unwrap();
    logs.next().await.unwrap();
    assert_eq!(relay.connections(), 2);
}

#[tokio::test]
async fn large_streams_share_the_first_connection_where_no_second_can_be_had() {
    let (one, two, relay) = relayed().await;
    let mut blobs = two.transport.accept(Protocol::Blobs);
    relay.path.refuses.store(true, Ordering::Relaxed);
    let _refused = one.transport.open(two.key(), Protocol::Blobs).await.unwrap();
    blobs.next().await.unwrap();
    // `two` knows no address of `one`.
    let mut logs = one.transport.accept(Protocol::Logs);
    let _unknown = two.transport.open(one.key(), Protocol::Logs).await.unwrap();
    logs.next().await.unwrap();
}

#[tokio::test]
async fn both_links_move_to_a_newer_connection_when_the_old_one_is_forgotten() {
    let (mut one, mut two, relay) = relayed().await;
    relay.forget();
    // Each node sends until the other receives something: messages on the old connection are lost.
    let deadline = Instant::now() + PATIENCE;
    let (mut one_hears, mut two_hears) = (false, false);
    while !(one_hears && two_hears) {
        assert!(Instant::now() < deadline, "heard by the first: {one_hears}, by the second: {two_hears}");
        one.send(&two, "there?");
        two.send(&one, "there?");
        sleep(Duration::from_millis(50)).await;
        let is_message = |input| matches!(input, NetworkEvent::Message { .. });
        one_hears |= std::iter::from_fn(|| one.inputs.try_recv().ok()).any(is_message);
        two_hears |= std::iter::from_fn(|| two.inputs.try_recv().ok()).any(is_message);
    }
    assert!(relay.connections() >= 2);
}

/// Opens a stream for pieces, sends data through it and returns both ends.
async fn pieces(from: &Node, to: &Node) -> (Stream, Stream) {
    let mut incoming = to.transport.accept(Protocol::Pieces);
    let mut near = from.transport.open_direct(to.key()).await.unwrap();
    near.write_all(&[7; 100]).await.and(near.flush().await).unwrap();
    let (key, mut far) = timeout(PATIENCE, incoming.next()).await.unwrap().unwrap();
    assert_eq!((key, far.read_u8().await.unwrap()), (from.key(), 7));
    (near, far)
}

#[tokio::test]
async fn each_direct_stream_is_a_connection_and_ends_with_the_membership() {
    let (one, two, relay) = relayed().await;
    let [(_near, mut unread), (_other, mut idle)] = [pieces(&one, &two).await, pieces(&one, &two).await];
    assert_eq!(relay.connections(), 3);
    assert_eq!(two.transport.counters().handshakes_failed, 0);
    two.transport.set_members(Vec::new());
    timeout(PATIENCE, idle.read_to_end(&mut Vec::new())).await.unwrap().unwrap_err();
    unread.read_u8().await.unwrap_err();
    unread.write_u8(1).await.unwrap_err();
}

#[tokio::test]
async fn damage_in_transit_is_a_broken_connection_and_not_invalid_data() {
    let (one, two, relay) = relayed().await;
    let (mut near, mut far) = pieces(&one, &two).await;
    // After this exchange, no handshake message is in transit.
    far.write_u8(1).await.and(far.flush().await).unwrap();
    near.read_u8().await.unwrap();
    relay.path.damages.store(true, Ordering::Relaxed);
    far.write_u8(2).await.and(far.flush().await).unwrap();
    let error = timeout(PATIENCE, near.read_u8()).await.unwrap().unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::ConnectionAborted, "{error}");
}

#[tokio::test]
async fn pieces_pass_without_a_direct_connection() {
    let (one, two, relay) = relayed().await;
    pieces(&two, &one).await;
    relay.path.refuses.store(true, Ordering::Relaxed);
    pieces(&one, &two).await;
    relay.path.refuses.store(false, Ordering::Relaxed);
    pieces(&one, &two).await;
    assert_eq!(relay.connections(), 1, "it is not tried again so soon");
}

#[tokio::test]
async fn direct_connections_are_for_connected_members_within_their_limit() {
    let (one, two, _relay) = relayed().await;
    let (non_member, absent) = (Identity::generate(), Identity::generate());
    two.transport.set_members([one.key(), absent.key()].map(|key| Peer { key, addresses: Vec::new() }).into());
    let mut held = Vec::new();
    for _ in 0..slots::slots_of(Protocol::Pieces) {
        held.push(pieces(&one, &two).await);
    }
    let _incoming = two.transport.accept(Protocol::Pieces);
    for identity in [&non_member, &absent, &one.identity] {
        let dialled =
            direct::dial(&narun_identity::tls::Tls::new(identity), two.key(), two.transport.listen_address()).await;
        assert!(ends_without_a_byte(&mut Stream::direct(dialled.unwrap(), Default::default())).await);
    }
    let counters = two.transport.counters();
    assert_eq!([counters.strangers_trespassing, counters.streams_dropped, counters.streams_crowded], [1; 3]);
}
