//! The latency and cost of spreading an update: [`Dissemination`] alone on an event queue, with the link latencies of
//! the published simulations and 1% message loss. Prints the figures and asserts the limits.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::RngExt;

use narun_core::ids::NodeKey;
use narun_core::time::Mono;
use narun_gossip::dissemination::{Dissemination, Outbox};
use narun_gossip::message::Message;
use narun_gossip::neighbors::Rings;

use crate::host::key_of;
use crate::random::{self, Stream};

/// The largest cluster that a full mesh is designed for. It is one while a member is older than 0.13.0.
const NODES_IN_FULL_MESH: usize = 300;

/// The largest cluster that neighbors are designed for.
const NODES_WITH_NEIGHBORS: usize = 1_000;

/// The number of changes, each made at a random node.
const CHANGES: usize = 150;

/// The size of a change: a revision of a typical service.
const CHANGE_LEN: usize = 400;

/// Link latency in microseconds, drawn once for each direction of each link.
const LINK_US: std::ops::Range<u64> = 200..80_000;

/// Messages lost per thousand.
const LOST_PER_MILLE: u32 = 10;

/// Every node must have a change within this time.
const PATIENCE: Duration = Duration::from_secs(1);

/// The limits on the 99th percentile of delivery time, and on full duplicates per delivery.
const P99_MAX: Duration = Duration::from_millis(400);
const DUPLICATES_MAX: f64 = 4.0;

/// The overhead per message: the frame's length prefix and the authentication tag.
const FRAME_LEN: u64 = 4 + 16;

enum Event {
    Message(usize, Vec<u8>),
    Tick,
}

struct Net {
    keys: Vec<NodeKey>,
    numbers: BTreeMap<NodeKey, usize>,
    nodes: Vec<Dissemination>,
    peers: Vec<BTreeSet<NodeKey>>,
    links: Vec<Vec<u64>>,
    events: BTreeMap<(u64, u64), (usize, Event)>,
    counted: u64,
    stream: Stream,
    now_us: u64,
    copies: u64,
    messages: u64,
    bytes: u64,
}

impl Net {
    fn new(count: usize, is_full_mesh: bool, seed: u64) -> Self {
        let mut stream = random::stream(seed, "spread");
        let keys: Vec<NodeKey> = (0..count).map(|n| key_of(&format!("n{n}"))).collect();
        let members: BTreeSet<NodeKey> = keys.iter().copied().collect();
        let others = |me: &NodeKey| Rings::new(*me, &members).neighbors(|_| !is_full_mesh);
        let node = |key: &NodeKey| {
            let mut node = Dissemination::new(*key);
            node.set_flooding(!is_full_mesh);
            node
        };
        Self {
            numbers: keys.iter().enumerate().map(|(number, key)| (*key, number)).collect(),
            nodes: keys.iter().map(node).collect(),
            peers: keys.iter().map(others).collect(),
            links: (0..count).map(|_| (0..count).map(|_| stream.random_range(LINK_US)).collect()).collect(),
            events: BTreeMap::new(),
            counted: 0,
            keys,
            stream,
            now_us: 0,
            copies: 0,
            messages: 0,
            bytes: 0,
        }
    }

    fn mono(&self) -> Mono {
        Mono(self.now_us / 1_000)
    }

    fn at(&mut self, due_us: u64, node: usize, event: Event) {
        self.counted += 1;
        self.events.insert((due_us, self.counted), (node, event));
    }

    fn send(&mut self, from: usize, outbox: Outbox) {
        for (to, message) in outbox {
            let to = self.numbers[&to];
            let bytes = message.encode();
            self.messages += 1;
            self.bytes += bytes.len() as u64 + FRAME_LEN;
            if self.stream.random_range(0..1_000) >= LOST_PER_MILLE {
                self.at(self.now_us + self.links[from][to], to, Event::Message(from, bytes));
            }
        }
        if let Some(due) = self.nodes[from].next_deadline() {
            self.at((due.0 * 1_000).max(self.now_us), from, Event::Tick);
        }
    }

    /// Publishes a change at a random node. Returns the delivery time to each other node in microseconds.
    fn change(&mut self, number: usize) -> Vec<u64> {
        let author = self.stream.random_range(0..self.keys.len());
        let news: Vec<u8> = (0..CHANGE_LEN).map(|at| (at * 31 + number * 7) as u8 ^ (number >> 3) as u8).collect();
        let (begun, now) = (self.now_us, self.mono());
        let (_, outbox) = self.nodes[author].tell(now, &mut self.stream, &self.peers[author], news.clone(), false);
        self.send(author, outbox);
        let mut reached = BTreeMap::from([(author, 0)]);
        while let Some(((due, _), (node, event))) = self.events.pop_first() {
            self.now_us = due;
            let now = self.mono();
            let outbox = match event {
                Event::Tick => self.nodes[node].tick(now, &self.peers[node]),
                Event::Message(from, bytes) => {
                    let message = Message::decode(&bytes).expect("they are messages");
                    if matches!(message, Message::Update { .. } | Message::Relay { .. }) {
                        self.copies += 1;
                        reached.entry(node).or_insert(due - begun);
                    }
                    let mut outbox = self.take(now, node, from, message);
                    outbox.extend(self.nodes[node].tick(now, &self.peers[node]));
                    outbox
                }
            };
            self.send(node, outbox);
        }
        reached.remove(&author);
        reached.into_values().collect()
    }

    /// Handles a message like the engine, but ignores the contents of the update.
    fn take(&mut self, now: Mono, node: usize, from: usize, message: Message) -> Outbox {
        let (it, from) = (&mut self.nodes[node], self.keys[from]);
        match message {
            Message::Update { news, .. } => {
                if it.is_new(&news) {
                    it.receive(now, &news);
                }
                it.sent_by(from, &news);
                Outbox::new()
            }
            Message::Relay { news, stretch } => {
                if it.is_new(&news) {
                    it.receive(now, &news);
                }
                it.relay(&mut self.stream, &self.peers[node], from, &news, &stretch)
            }
            Message::Heard(names) => it.heard(now, from, &names).map(|ask| (from, ask)).into_iter().collect(),
            Message::Ask(names) => it.asked(&names).into_iter().map(|news| (from, news)).collect(),
            other => panic!("nobody sends {other:?} here"),
        }
    }
}

#[test]
fn updates_are_everywhere_in_a_blink() {
    measure(NODES_IN_FULL_MESH, true);
}

#[test]
fn flooded_updates_reach_a_thousand_nodes_in_time() {
    measure(NODES_WITH_NEIGHBORS, false);
}

fn measure(nodes: usize, is_full_mesh: bool) {
    let mut net = Net::new(nodes, is_full_mesh, 1);
    let mut times: Vec<u64> = (0..CHANGES).flat_map(|number| net.change(number)).collect();
    times.sort_unstable();
    let wanted = CHANGES * (nodes - 1);
    let in_time = times.iter().filter(|us| **us <= PATIENCE.as_micros() as u64).count();
    let at = |per_mille: usize| Duration::from_micros(times[(times.len() - 1) * per_mille / 1_000]);
    let delivered = times.len() as f64;
    let duplicates = (net.copies as f64 - delivered) / delivered;
    eprintln!(
        "{CHANGES} changes at random ones of {nodes} nodes: p50 {} ms, p99 {} ms, p99.9 {} ms, last {} ms; {in_time} of {wanted} \
         delivered within {} s; a delivery costs {duplicates:.2} duplicates, {:.1} messages, {:.0} bytes (a change is {CHANGE_LEN})",
        at(500).as_millis(),
        at(990).as_millis(),
        at(999).as_millis(),
        at(1_000).as_millis(),
        PATIENCE.as_secs(),
        net.messages as f64 / delivered,
        net.bytes as f64 / delivered,
    );
    assert_eq!(in_time, wanted, "not everybody had it within {PATIENCE:?}");
    assert!(at(990) <= P99_MAX, "p99 is {:?}", at(990));
    assert!(duplicates <= DUPLICATES_MAX, "{duplicates} duplicates a delivery");
}
