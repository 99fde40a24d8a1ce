//! Real transports on the loopback interface.

mod copies;
mod limits;
mod on_demand;
mod paths;
mod relays;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep};

use super::*;
use crate::event::NetworkEvent;

/// Longer than any wait that succeeds on a loaded machine; a test that waits this long has failed.
const PATIENCE: Duration = Duration::from_secs(30);

struct Node {
    identity: Identity,
    transport: Transport,
    inputs: mpsc::Receiver<NetworkEvent>,
}

impl Node {
    async fn start() -> Self {
        Self::start_as(Identity::generate(), "127.0.0.1:0").await
    }

    async fn start_as(identity: Identity, listen: &str) -> Self {
        let (sender, inputs) = mpsc::channel::<crate::event::NetworkEvent>(1024);
        let config = TransportConfig { identity: identity.clone(), listen: listen.parse().unwrap() };
        let transport = Transport::start(config, sender).await.unwrap();
        Self { identity, transport, inputs }
    }

    fn key(&self) -> NodeKey {
        self.identity.key()
    }

    fn peer(&self) -> Peer {
        Peer { key: self.key(), addresses: vec![self.transport.listen_address().to_string()] }
    }

    fn send(&self, to: &Node, text: &str) {
        self.transport.network().send(to.key(), text.as_bytes().to_vec());
    }

    async fn event(&mut self) -> NetworkEvent {
        match timeout(PATIENCE, self.inputs.recv()).await.expect("no event in time") {
            Some(event) => event,
            other => panic!("unexpected input {other:?}"),
        }
    }

    /// Waits until all of `keys` are connected, skipping any messages.
    async fn connected(&mut self, keys: &[NodeKey]) {
        let mut missing: Vec<NodeKey> = keys.to_vec();
        while !missing.is_empty() {
            if let NetworkEvent::Connected(key) = self.event().await {
                missing.retain(|other| *other != key);
            }
        }
    }

    async fn message(&mut self) -> (NodeKey, Vec<u8>) {
        loop {
            if let NetworkEvent::Message { from, bytes } = self.event().await {
                return (from, bytes);
            }
        }
    }

    /// Whether the only recent events are that this node reached peers and was treated as a non-member.
    fn is_only_shut_out(&mut self) -> bool {
        let is_shut_out = |input| matches!(input, NetworkEvent::ShutOut(_) | NetworkEvent::Reached { .. });
        std::iter::from_fn(|| self.inputs.try_recv().ok()).all(is_shut_out)
    }

    async fn until_counted(&self, what: &str, enough: impl Fn(&Counters) -> bool) {
        until(what, || enough(&self.transport.counters())).await;
    }
}

async fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !condition() {
        assert!(Instant::now() < deadline, "not in time: {what}");
        sleep(Duration::from_millis(5)).await;
    }
}

fn acquaint(nodes: &[&Node]) {
    let peers: Vec<Peer> = nodes.iter().map(|node| node.peer()).collect();
    for node in nodes {
        node.transport.set_members(peers.clone());
    }
}

/// A client that dials `to` and can open any stream, but does not gossip.
async fn caller(identity: &Identity, to: &Node) -> Transport {
    let transport = Transport::outward(identity).await.unwrap();
    transport.set_members(vec![to.peer()]);
    transport
}

/// A member that performs the greetings on both links by hand.
async fn member_by_hand(one: &Node) -> (Identity, Stream, Stream, Transport) {
    let member = Identity::generate();
    one.transport.set_members(vec![Peer { key: member.key(), addresses: Vec::new() }]);
    let caller = caller(&member, one).await;
    let mut gossip = caller.shared.acceptors.register(Protocol::Gossip);
    let mut stream = caller.open(one.key(), Protocol::Gossip).await.unwrap();
    let (_, mut link) = timeout(PATIENCE, gossip.next()).await.unwrap().unwrap();
    let process_id = ProcessId([9; 16]);
    frames::hear_hello(&mut link).await.unwrap();
    let welcome = minicbor::to_vec(greeting::Answer::Welcome(greeting::Hello::of(process_id))).unwrap();
    link.write_u32(welcome.len() as u32).await.unwrap();
    link.write_all(&welcome).await.unwrap();
    link.flush().await.unwrap();
    frames::introduce(&mut stream, process_id).await.expect("a member is greeted");
    (member, stream, link, caller)
}

/// Whether the peer closed the stream without sending anything.
async fn ends_without_a_byte(stream: &mut Stream) -> bool {
    let mut byte = [0];
    matches!(timeout(PATIENCE, stream.read(&mut byte)).await.expect("neither bytes nor an end"), Ok(0) | Err(_))
}

/// Whether a stream fails to open or is closed without data. The close may arrive before or after protocol negotiation.
async fn gets_nothing(caller: &Transport, one: &Node, protocol: Protocol) -> bool {
    match caller.open(one.key(), protocol).await {
        Ok(mut stream) => ends_without_a_byte(&mut stream).await,
        Err(error) => matches!(error, OpenError::Closed(_)),
    }
}

#[tokio::test]
async fn members_exchange_messages_in_order() {
    let (mut one, mut two) = (Node::start().await, Node::start().await);
    acquaint(&[&one, &two]);
    one.connected(&[two.key()]).await;
    two.connected(&[one.key()]).await;
    for index in 0..100 {
        one.send(&two, &format!("message {index}"));
    }
    two.send(&one, "back");
    for index in 0..100 {
        assert_eq!(two.message().await, (one.key(), format!("message {index}").into_bytes()));
    }
    assert_eq!(one.message().await, (two.key(), b"back".to_vec()));
    assert_eq!(one.transport.counters(), Counters::default());
}

/// Each may have been shut out by the other, just before the other learned of its admission.
#[tokio::test]
async fn members_that_both_wait_to_send_a_join_request_are_linked() {
    let (mut one, mut two) = (Node::start().await, Node::start().await);
    let _servers = (one.transport.server(), two.transport.server());
    // Only the dial of `one` succeeds, so there is no second connection.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    one.transport.set_members(vec![two.peer()]);
    two.transport.set_members(vec![Peer { key: one.key(), addresses: vec![silent.local_addr().unwrap().to_string()] }]);
    tokio::try_join!(one.transport.open(two.key(), Protocol::Join), two.transport.open(one.key(), Protocol::Join))
        .unwrap();
    one.connected(&[two.key()]).await;
    two.connected(&[one.key()]).await;
}

#[tokio::test]
async fn three_members_form_a_mesh_and_large_messages_pass() {
    let mut nodes = [Node::start().await, Node::start().await, Node::start().await];
    acquaint(&nodes.each_ref());
    let keys = nodes.each_ref().map(Node::key);
    for (index, node) in nodes.iter_mut().enumerate() {
        let others: Vec<_> = (0..3).filter(|other| *other != index).map(|other| keys[other]).collect();
        node.connected(&others).await;
    }
    let large = vec![7; FRAME_LEN_MAX];
    for from in 0..3 {
        for to in (0..3).filter(|to| *to != from) {
            nodes[from].transport.network().send(keys[to], large.clone());
            let (sender, bytes) = nodes[to].message().await;
            assert!(sender == keys[from] && bytes == large);
        }
    }
    nodes[0].transport.network().send(keys[1], vec![7; FRAME_LEN_MAX + 1]);
    assert_eq!(nodes[0].transport.counters().messages_oversized, 1);
}

#[tokio::test]
async fn a_non_member_gets_nothing_but_the_join_server() {
    let mut one = Node::start().await;
    let mut blobs = one.transport.accept(Protocol::Blobs);
    let mut server = one.transport.server();
    let non_member = Identity::generate();

    for protocol in [Protocol::Gossip, Protocol::Blobs] {
        let caller = caller(&non_member, &one).await;
        assert!(gets_nothing(&caller, &one, protocol).await);
    }
    one.until_counted("both streams", |counters| counters.strangers_trespassing == 2).await;
    // A protocol without an acceptor is not offered.
    let caller = caller(&non_member, &one).await;
    let error = caller.open(one.key(), Protocol::Logs).await.unwrap_err();
    assert_eq!(error, OpenError::Unsupported("/narun/logs/1"));

    // Only one join stream is allowed.
    let mut stream = caller.open(one.key(), Protocol::Join).await.unwrap();
    stream.write_all(b"hello").await.unwrap();
    let (from, mut inside) = timeout(PATIENCE, server.next()).await.unwrap().unwrap();
    assert_eq!(from, non_member.key());
    let mut received = [0; 5];
    inside.read_exact(&mut received).await.unwrap();
    assert_eq!(&received, b"hello");
    assert!(gets_nothing(&caller, &one, Protocol::Join).await);
    one.until_counted("a second join stream", |counters| counters.strangers_insisting == 1).await;

    assert!(one.inputs.try_recv().is_err(), "the engine hears nothing of non-members");
    assert!(timeout(Duration::from_millis(50), blobs.next()).await.is_err(), "no non-member's stream appears");
}

#[tokio::test]
async fn few_non_members_are_let_in_and_not_for_long() {
    let one = Node::start().await;
    let mut server = one.transport.server();
    let began = Instant::now();
    let mut inside = Vec::new();
    for _ in 0..NON_MEMBERS_FROM_ONE_MAX {
        let caller = caller(&Identity::generate(), &one).await;
        let stream = caller.open(one.key(), Protocol::Join).await.unwrap();
        inside.push((caller, stream, server.next().await.unwrap()));
    }
    let late = caller(&Identity::generate(), &one).await;
    late.open(one.key(), Protocol::Join).await.expect_err("one too many");
    assert!(one.transport.counters().strangers_crowded >= 1);

    for (_, stream, _) in &mut inside {
        assert!(ends_without_a_byte(stream).await);
    }
    assert!(began.elapsed() >= NON_MEMBER_STAY_MAX);
    one.until_counted("all of them", |counters| counters.strangers_overdue >= NON_MEMBERS_FROM_ONE_MAX as u64).await;
}

#[tokio::test]
async fn a_member_takes_and_opens_streams_and_dials_on_demand() {
    let (one, two) = (Node::start().await, Node::start().await);
    let mut incoming = two.transport.accept(Protocol::Blobs);
    acquaint(&[&one, &two]);
    let mut stream = one.transport.open(two.key(), Protocol::Blobs).await.unwrap();
    stream.write_all(b"ask").await.unwrap();
    stream.shutdown().await.unwrap();
    let (from, mut inside) = timeout(PATIENCE, incoming.next()).await.unwrap().unwrap();
    assert_eq!(from, one.key());
    let mut asked = Vec::new();
    inside.read_to_end(&mut asked).await.unwrap();
    assert_eq!(asked, b"ask");
    inside.write_all(b"answer").await.unwrap();
    inside.shutdown().await.unwrap();
    let mut answered = Vec::new();
    stream.read_to_end(&mut answered).await.unwrap();
    assert_eq!(answered, b"answer");

    let non_member = Identity::generate().key();
    assert_eq!(one.transport.open(non_member, Protocol::Blobs).await.unwrap_err(), OpenError::NotMember(non_member));
}

#[tokio::test]
async fn streams_that_arrive_together_are_all_taken() {
    let (mut one, two) = (Node::start().await, Node::start().await);
    let mut incoming = two.transport.accept(Protocol::Blobs);
    acquaint(&[&one, &two]);
    one.connected(&[two.key()]).await;
    let opening = (0..slots::slots_of(Protocol::Blobs)).map(|_| one.transport.open(two.key(), Protocol::Blobs));
    let opened = futures::future::try_join_all(opening).await.unwrap();
    for _ in &opened {
        timeout(PATIENCE, incoming.next()).await.expect("a stream was lost").unwrap();
    }
    assert_eq!(two.transport.counters(), Counters::default());
    // A stream beyond the peer's limit is not opened. It can be opened once another has closed.
    assert_eq!(one.transport.open(two.key(), Protocol::Blobs).await.unwrap_err(), OpenError::Crowded);
    drop(opened);
    one.transport.open(two.key(), Protocol::Blobs).await.unwrap();
}

#[tokio::test]
async fn a_removed_member_is_cut_at_once() {
    let (mut one, mut two) = (Node::start().await, Node::start().await);
    let mut incoming = one.transport.accept(Protocol::Blobs);
    acquaint(&[&one, &two]);
    one.connected(&[two.key()]).await;
    two.connected(&[one.key()]).await;
    let mut stream = two.transport.open(one.key(), Protocol::Blobs).await.unwrap();
    let _inside = incoming.next().await.unwrap();

    one.transport.set_members(vec![one.peer()]);
    assert!(ends_without_a_byte(&mut stream).await);
    assert!(matches!(two.event().await, NetworkEvent::Broken(key) if key == one.key()));
    one.send(&two, "too late");
    assert_eq!(one.transport.counters().messages_unconnected, 1);
    // The removed node redials, and is treated like any non-member.
    one.until_counted("a trespasser", |counters| counters.strangers_trespassing >= 1).await;
    assert!(two.is_only_shut_out(), "never connected again, and broken once");
}

#[tokio::test]
async fn who_has_become_a_member_is_connected_although_it_dialled_too_early() {
    let (mut one, mut two) = (Node::start().await, Node::start().await);
    two.transport.set_members(vec![one.peer(), two.peer()]);
    loop {
        match two.event().await {
            NetworkEvent::ShutOut(_) => break,
            NetworkEvent::Reached { .. } => {}
            other => panic!("an established connection is no admission: {other:?}"),
        }
    }
    // No address of `two` is known, so `two` has to dial.
    one.transport.set_members(vec![Peer { key: two.key(), addresses: Vec::new() }]);
    two.connected(&[one.key()]).await;
    one.connected(&[two.key()]).await;
    assert_eq!(one.transport.counters().strangers_trespassing, 0, "an ordinary join counts nothing");
}

#[tokio::test]
async fn a_member_that_returns_is_found_again() {
    let (mut one, mut two) = (Node::start().await, Node::start().await);
    acquaint(&[&one, &two]);
    one.connected(&[two.key()]).await;
    two.connected(&[one.key()]).await;
    let (identity, address) = (two.identity.clone(), two.transport.listen_address().to_string());
    two.transport.stop().await;
    assert!(matches!(one.event().await, NetworkEvent::Broken(key) if key == two.key()));

    let mut two = Node::start_as(identity, &address).await;
    two.transport.set_members(vec![Peer { key: one.key(), addresses: Vec::new() }]);
    one.connected(&[two.key()]).await;
    two.connected(&[one.key()]).await;
    one.send(&two, "welcome back");
    assert_eq!(two.message().await.1, b"welcome back");
}

#[tokio::test]
async fn a_port_in_use_is_named() {
    let one = Node::start().await;
    let address = one.transport.listen_address();
    let config = TransportConfig { identity: Identity::generate(), listen: address };
    let error = Transport::start(config, mpsc::channel::<crate::event::NetworkEvent>(1).0).await.unwrap_err();
    assert!(matches!(&error, TransportError::Listen { cause, .. } if cause.kind() == io::ErrorKind::AddrInUse));
    assert!(error.to_string().contains(&address.to_string()), "{error}");
    assert!(error.to_string().contains("--listen"), "{error}");
}

#[tokio::test]
async fn several_addresses_are_tried_and_each_failure_is_reported() {
    let (one, two, other) = (Node::start().await, Node::start().await, Node::start().await);
    let _incoming = two.transport.accept(Protocol::Blobs);
    let closed = Node::start().await;
    let dead = closed.transport.listen_address().to_string();
    closed.transport.stop().await;

    let mut addresses = vec![dead.clone(), other.transport.listen_address().to_string()];
    one.transport.set_members(vec![Peer { key: two.key(), addresses: addresses.clone() }]);
    let error = one.transport.open(two.key(), Protocol::Blobs).await.unwrap_err();
    let OpenError::Unreachable { failures, .. } = &error else { panic!("{error}") };
    assert_eq!(failures.len(), 2, "{error}");
    assert!(error.to_string().contains(&dead) && error.to_string().contains("refused"), "{error}");
    assert!(failures.iter().any(|failure| failure.impostor && failure.address == addresses[1]), "{error}");
    assert!(one.transport.counters().impostors >= 1);

    addresses.push(two.transport.listen_address().to_string());
    acquaint(&[&two, &one]);
    one.transport.set_members(vec![Peer { key: two.key(), addresses }]);
    // The peer may not have applied the new member list yet.
    let until = Instant::now() + PATIENCE;
    while let Err(error) = one.transport.open(two.key(), Protocol::Blobs).await {
        assert!(Instant::now() < until, "still {error}");
    }
}

#[tokio::test]
async fn a_member_that_announces_too_long_a_frame_is_cut_and_counted() {
    let mut one = Node::start().await;
    let (member, mut stream, _link, _caller) = member_by_hand(&one).await;
    stream.write_all(&[0, 0, 0, 2, b'o', b'k', 0, 0, 0, 0]).await.unwrap();
    stream.flush().await.unwrap();
    assert_eq!(one.message().await, (member.key(), b"ok".to_vec()));
    stream.write_u32(FRAME_LEN_MAX as u32 + 1).await.unwrap();
    stream.flush().await.unwrap();
    assert!(ends_without_a_byte(&mut stream).await);
    assert_eq!(one.transport.counters().frames_oversized, 1);
}

#[tokio::test]
async fn a_silent_link_is_closed() {
    let one = Node::start().await;
    let began = Instant::now();
    let (_, mut stream, _link, _caller) = member_by_hand(&one).await;
    assert!(ends_without_a_byte(&mut stream).await);
    assert!(began.elapsed() >= SILENCE_MIN);
    assert_eq!(one.transport.counters().members_silent, 1);
}

#[tokio::test]
async fn an_idle_link_is_kept() {
    let (mut one, mut two) = (Node::start().await, Node::start().await);
    acquaint(&[&one, &two]);
    one.connected(&[two.key()]).await;
    two.connected(&[one.key()]).await;
    let silence = SILENCE_MIN + Duration::from_secs(2);
    assert!(timeout(silence, one.inputs.recv()).await.is_err(), "nothing breaks");
    one.send(&two, "still there");
    assert_eq!(two.message().await.1, b"still there");
}

#[tokio::test]
async fn a_member_that_does_not_read_costs_a_bounded_queue() {
    let mut one = Node::start().await;
    let slow = Identity::generate();
    // The slow node's engine consumes nothing, so its reader stops reading.
    let (sender, mut inputs) = mpsc::channel::<crate::event::NetworkEvent>(1);
    let config = TransportConfig { identity: slow.clone(), listen: "127.0.0.1:0".parse().unwrap() };
    let transport = Transport::start(config, sender).await.unwrap();
    let peer = Peer { key: slow.key(), addresses: vec![transport.listen_address().to_string()] };
    transport.set_members(vec![one.peer()]);
    one.transport.set_members(vec![peer]);
    one.connected(&[slow.key()]).await;

    let message = vec![1; 64 << 10];
    let deadline = Instant::now() + PATIENCE;
    let mut sent = 0;
    while one.transport.counters().messages_overflowed == 0 {
        assert!(Instant::now() < deadline, "the queue has no end: {sent} sent");
        one.transport.network().send(slow.key(), message.clone());
        sent += 1;
        tokio::task::yield_now().await;
    }
    // The queued messages arrive once reading resumes. The newest was dropped.
    let mut arrived = 0;
    while let Ok(Some(input)) = timeout(Duration::from_millis(500), inputs.recv()).await {
        arrived += usize::from(matches!(input, NetworkEvent::Message { .. }));
    }
    assert!(arrived >= OUTBOX_MAX && arrived < sent, "{arrived} of {sent}");
}

#[tokio::test]
async fn stopping_frees_the_port_and_ends_all_that_wait() {
    let one = Node::start().await;
    let address = one.transport.listen_address();
    let mut server = one.transport.server();
    one.transport.stop().await;
    assert!(server.next().await.is_none());
    assert_eq!(one.transport.open(one.key(), Protocol::Blobs).await.unwrap_err(), OpenError::Stopped);
    std::net::TcpListener::bind(address).unwrap();
}
