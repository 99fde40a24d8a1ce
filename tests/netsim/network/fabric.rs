//! The shared state of the network: attached nodes, cut links and open connections.

mod on_demand;
mod requests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use rand::RngExt;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;
use tokio::time::Instant;

use narun_core::ids::NodeKey;
use narun_crdt::admission::{Peer, Signed};
use narun_engine::effect::Response;
use narun_engine::input::{Input, Request};
use narun_gossip::event::NetworkEvent;
use narun_ledger::raft::Ledger;
use narun_node::handle::NodeHandle;

use super::wire::{Parcel, Wire, dial_after, give_up_after};
use super::{Mode, Weather, word};
use crate::node_process::NodeProcess;
use crate::random::Stream;
use crate::trace::Trace;

/// The binary's frame limit.
const MESSAGE_LEN_MAX: usize = 4 << 20;

/// How long peers tolerate a silent connection before they close it, as in the real transport.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Retry interval for a receiver whose input queue was full.
const RETRY: Duration = Duration::from_millis(5);

/// Redial interval for a node that was rejected.
const DIAL_AGAIN: Duration = Duration::from_secs(2);

/// How a node failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Death {
    /// The process exited. The kernel closes its connections, so its peers notice.
    Process,
    /// The host lost power, so its peers get no notification.
    Host,
}

/// The network; cheap to clone.
#[derive(Clone)]
pub(crate) struct Fabric {
    state: Arc<Mutex<State>>,
    trace: Trace,
}

struct State {
    mode: Mode,
    weather: Weather,
    stream: Stream,
    /// Messages arrive only at multiples of this many milliseconds.
    grain_ms: u64,
    names: BTreeMap<NodeKey, String>,
    /// The current address of each host.
    addresses: BTreeMap<NodeKey, String>,
    ports: BTreeMap<NodeKey, Port>,
    wires: BTreeMap<(NodeKey, NodeKey), Wire>,
    pairs: BTreeMap<(NodeKey, NodeKey), Pair>,
    /// The hosts that accept no inbound connections.
    unlisted: BTreeSet<NodeKey>,
    connections: u64,
    pauses: u64,
    sent: u64,
    bytes: u64,
    /// By direction.
    carried: BTreeMap<(NodeKey, NodeKey), Carried>,
    dropped: u64,
    begun: Instant,
}

/// Traffic statistics for one direction.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Carried {
    pub(crate) bytes: u64,
    /// The length of the longest message.
    pub(crate) longest: u64,
}

/// An attached node.
struct Port {
    inputs: mpsc::Sender<Input>,
    /// Serves requests from non-members.
    server: NodeHandle,
    life: Arc<NodeProcess>,
    /// Serves ledger requests, once attached.
    ledger: Option<Ledger>,
    members: BTreeMap<NodeKey, Arc<Peer>>,
    /// The members that the node stays connected to. `None` means all.
    kept: Option<BTreeSet<NodeKey>>,
    /// Whether a task closes the node's idle connections.
    closes_idle: bool,
    /// The ID of the current pause, if the process is paused.
    paused: Option<u64>,
}

/// The connection state of two nodes, keyed with the smaller key first.
#[derive(Default)]
struct Pair {
    connection: Option<u64>,
    dialling: bool,
    /// When the connection was last opened, kept or used for a request.
    used_at: Option<Instant>,
}

/// The address of a host that has never moved.
fn first_address(name: &str) -> String {
    format!("{name}:7000")
}

fn pair_of(a: NodeKey, b: NodeKey) -> (NodeKey, NodeKey) {
    (a.min(b), a.max(b))
}

impl Fabric {
    /// Creates a network between these hosts, with all links intact.
    pub(crate) fn new(hosts: Vec<(NodeKey, String)>, mode: Mode, mut stream: Stream, trace: Trace) -> Self {
        let keys: Vec<NodeKey> = hosts.iter().map(|(key, _)| *key).collect();
        let mut wires = BTreeMap::new();
        let mut pairs = BTreeMap::new();
        for a in &keys {
            for b in keys.iter().filter(|b| *b != a) {
                wires.insert((*a, *b), Wire::new(stream.random_range(0.02..1.0)));
                pairs.insert(pair_of(*a, *b), Pair::default());
            }
        }
        let state = State {
            mode,
            weather: Weather::FAIR,
            grain_ms: 1,
            stream,
            addresses: hosts.iter().map(|(key, name)| (*key, first_address(name))).collect(),
            names: hosts.into_iter().collect(),
            ports: BTreeMap::new(),
            wires,
            pairs,
            unlisted: BTreeSet::new(),
            connections: 0,
            pauses: 0,
            sent: 0,
            bytes: 0,
            carried: BTreeMap::new(),
            dropped: 0,
            begun: Instant::now(),
        };
        Self { state: Arc::new(Mutex::new(state)), trace }
    }

    /// The host name, for the trace.
    pub(crate) fn name(&self, key: &NodeKey) -> String {
        self.lock().names.get(key).cloned().unwrap_or_else(|| key.short())
    }

    /// Attaches a new node process. It accepts no connections until it sets its member list.
    pub(crate) fn attach(&self, key: NodeKey, inputs: mpsc::Sender<Input>, server: NodeHandle, life: Arc<NodeProcess>) {
        let members = BTreeMap::new();
        let port = Port { inputs, server, life, ledger: None, members, kept: None, closes_idle: false, paused: None };
        self.lock().ports.insert(key, port);
    }

    /// Detaches a node.
    pub(crate) fn detach(&self, key: NodeKey, death: Death) {
        let mut state = self.lock();
        state.ports.remove(&key);
        let others: Vec<NodeKey> = state.names.keys().copied().filter(|other| *other != key).collect();
        for other in others {
            let Some(connection) = state.pair(key, other).connection.take() else { continue };
            state.wire(other, key).clear();
            state.wire(other, key).shown = None;
            let silent = death == Death::Host || state.wire(key, other).cut;
            if silent {
                state.wire(key, other).clear();
                let after = give_up_after(&mut state.stream);
                self.tell_broken_after(key, other, connection, after);
            } else {
                self.tell_broken(&mut state, key, other, connection);
            }
        }
    }

    /// Pauses or resumes a node process. Messages to a paused node are queued. Its connections are closed after a
    /// while, and it opens no new ones until it resumes.
    pub(crate) fn pause(&self, key: NodeKey, paused: bool) {
        let mut state = self.lock();
        let others: Vec<NodeKey> = state.names.keys().copied().filter(|other| *other != key).collect();
        state.pauses += 1;
        let pause = state.pauses;
        match state.ports.get_mut(&key) {
            Some(port) if port.paused.is_some() != paused => port.paused = paused.then_some(pause),
            _ => return,
        }
        if !paused {
            for other in others {
                self.consider(&mut state, key, other);
            }
            return;
        }
        let fabric = self.clone();
        tokio::spawn(async move {
            tokio::time::sleep(SILENCE_MAX).await;
            let mut state = fabric.lock();
            if state.ports.get(&key).is_some_and(|port| port.paused == Some(pause)) {
                for other in others {
                    fabric.sever(&mut state, key, other);
                }
            }
        });
    }

    /// Sets a node's member list.
    pub(super) fn members(&self, key: NodeKey, members: BTreeMap<NodeKey, Arc<Peer>>) {
        let mut state = self.lock();
        let all: BTreeSet<NodeKey> = state.names.keys().copied().collect();
        let Some(port) = state.ports.get_mut(&key) else { return };
        // The first list affects all hosts. Each join then produces another list, so process only the differences.
        let is_new = |peer: &&Arc<Peer>| port.members.get(&peer.key).is_none_or(|before| !Arc::ptr_eq(before, peer));
        let came: Vec<NodeKey> = members.values().filter(is_new).map(|peer| peer.key).collect();
        let before: Vec<NodeKey> = match port.members.is_empty() {
            true => all.iter().copied().collect(),
            false => port.members.keys().copied().collect(),
        };
        let went: Vec<NodeKey> = before.into_iter().filter(|other| !members.contains_key(other)).collect();
        port.members = members;
        let is_host = |other: &NodeKey| *other != key && all.contains(other);
        for other in came.into_iter().filter(is_host) {
            self.consider(&mut state, key, other);
        }
        for other in went.into_iter().filter(is_host) {
            self.hang_up(&mut state, key, other);
        }
    }

    /// Changes a host's address, which breaks its connections and notifies its node.
    pub(crate) fn move_host(&self, key: NodeKey, address: &str) {
        let mut state = self.lock();
        self.trace.record("", &format!("{} moves to {address}", state.names[&key]), &[]);
        state.addresses.insert(key, address.to_owned());
        let others: Vec<NodeKey> = state.names.keys().copied().filter(|other| *other != key).collect();
        for other in others {
            self.sever(&mut state, key, other);
        }
        if let Some(port) = state.ports.get(&key) {
            let moved = Input::Network(NetworkEvent::Moved(vec![address.to_owned()]));
            port.inputs.try_send(moved).expect("a node has room for more inputs than a scenario makes at once");
        }
    }

    pub(crate) fn address(&self, key: &NodeKey) -> String {
        self.lock().addresses[key].clone()
    }

    /// Requests a membership proof from the join server of `of`. The response arrives as an input of node `key`.
    pub(super) fn request_membership_proof(&self, key: NodeKey, of: NodeKey, shown: Vec<Signed>) {
        let mut state = self.lock();
        let Some(asker) = state.ports.get(&key).map(|port| port.inputs.clone()) else { return };
        let Some(server) = state.ports.get(&of).map(|port| port.server.clone()) else { return };
        if state.wire(key, of).cut || state.wire(of, key).cut {
            return;
        }
        let (there, back) = (state.latency(key, of), state.latency(of, key));
        tokio::spawn(async move {
            tokio::time::sleep(there).await;
            if let Ok(Response::MembershipProof(statements)) =
                server.request(Request::MembershipProof { key, shown }).await
            {
                tokio::time::sleep(back).await;
                // The requester may have exited in the meantime.
                let _ = asker.send(Input::Network(NetworkEvent::MembershipProof(statements))).await;
            }
        });
    }

    /// Sends one message over the connection, if there is one.
    pub(crate) fn send(&self, from: NodeKey, to: NodeKey, bytes: Vec<u8>) {
        let mut state = self.lock();
        if bytes.len() > MESSAGE_LEN_MAX {
            self.trace.violated("bounded", &format!("{} sends a message of {} bytes", from.short(), bytes.len()));
        }
        state.sent += 1;
        let len = bytes.len() as u64;
        state.bytes += len;
        let carried = state.carried.entry((from, to)).or_default();
        *carried = Carried { bytes: carried.bytes + len, longest: carried.longest.max(len) };
        let known = state.wires.contains_key(&(from, to));
        if !known || state.pair(from, to).connection.is_none() {
            state.dropped += 1;
            return;
        }
        if state.wire(from, to).narrow.is_some_and(|longest| bytes.len() > longest) {
            return self.stick(&mut state, from, to);
        }
        match state.mode {
            Mode::Streams => {
                let (after, alarmed) = (state.latency(from, to), state.wire(from, to).last_due());
                match state.wire(from, to).push(NetworkEvent::Message { from, bytes }, after) {
                    due @ Some(_) if due == alarmed => {}
                    Some(due) => self.alarm(from, to, due),
                    None => state.dropped += 1,
                }
            }
            Mode::Datagrams => self.throw(&mut state, from, to, &bytes),
        }
    }

    /// Blocks longer messages in both directions, like a path MTU black hole.
    pub(crate) fn narrow(&self, a: NodeKey, b: NodeKey, longest: Option<usize>) {
        let mut state = self.lock();
        for (from, to) in [(a, b), (b, a)] {
            state.wire(from, to).narrow = longest;
        }
    }

    /// Blocks a message, and all later messages on its connection, until the connection times out.
    fn stick(&self, state: &mut State, from: NodeKey, to: NodeKey) {
        let wire = state.wire(from, to);
        if wire.cut {
            return;
        }
        wire.cut = true;
        wire.changes += 1;
        let changes = wire.changes;
        let fabric = self.clone();
        tokio::spawn(async move {
            tokio::time::sleep(SILENCE_MAX).await;
            let mut state = fabric.lock();
            let wire = state.wire(from, to);
            if wire.changes == changes {
                wire.cut = false;
                wire.clear();
                fabric.sever(&mut state, from, to);
            }
        });
    }

    /// Cuts one direction.
    pub(crate) fn cut(&self, from: NodeKey, to: NodeKey) {
        let mut state = self.lock();
        let wire = state.wire(from, to);
        if wire.cut {
            return;
        }
        wire.cut = true;
        wire.changes += 1;
        let changes = wire.changes;
        self.trace.record("", &format!("cut {} -> {}", state.names[&from], state.names[&to]), &[]);
        let after = give_up_after(&mut state.stream);
        let fabric = self.clone();
        tokio::spawn(async move {
            tokio::time::sleep(after).await;
            let mut state = fabric.lock();
            if state.wire(from, to).changes == changes {
                state.wire(from, to).clear();
                fabric.alarm(from, to, Instant::now());
                fabric.sever(&mut state, from, to);
            }
        });
    }

    /// Heals one direction.
    pub(crate) fn heal(&self, from: NodeKey, to: NodeKey) {
        let mut state = self.lock();
        let wire = state.wire(from, to);
        if !wire.cut {
            return;
        }
        wire.cut = false;
        wire.changes += 1;
        self.trace.record("", &format!("heal {} -> {}", state.names[&from], state.names[&to]), &[]);
        self.alarm(from, to, Instant::now());
        self.consider(&mut state, from, to);
    }

    /// Cuts every link between `side` and the other hosts.
    pub(crate) fn partition(&self, side: &[NodeKey]) {
        for (a, b) in self.directions() {
            if side.contains(&a) != side.contains(&b) {
                self.cut(a, b);
            }
        }
    }

    /// Heals all links and restores fair weather.
    pub(crate) fn heal_all(&self) {
        for (a, b) in self.directions() {
            self.heal(a, b);
        }
        self.set_weather(Weather::FAIR);
    }

    pub(crate) fn set_weather(&self, weather: Weather) {
        self.trace.record("", &format!("{weather:?}"), &[]);
        self.lock().weather = weather;
    }

    /// Delivers messages in batches, as a busy node reads them. A simulated node is never busy, and would otherwise
    /// take one turn for each message.
    pub(crate) fn deliver_every(&self, span: Duration) {
        self.lock().grain_ms = span.as_millis() as u64;
    }

    pub(crate) fn weather(&self) -> Weather {
        self.lock().weather
    }

    /// Whether the link from `a` to `b` drops all traffic.
    pub(crate) fn is_cut(&self, a: NodeKey, b: NodeKey) -> bool {
        self.lock().wire(a, b).cut
    }

    /// Whether bytes pass in both directions between two nodes, on their connection or on one that `a` dials on demand.
    pub(crate) fn passes(&self, a: NodeKey, b: NodeKey) -> bool {
        let mut state = self.lock();
        let is_open = state.pair(a, b).connection.is_some() || (!state.keeps(a, b) && state.can_dial(a, b));
        is_open && !state.wire(a, b).cut && !state.wire(b, a).cut
    }

    /// The number of messages sent, and the elapsed seconds.
    pub(crate) fn sent(&self) -> (u64, u64) {
        let state = self.lock();
        (state.sent, state.begun.elapsed().as_secs())
    }

    /// How many bytes of messages were sent.
    pub(crate) fn bytes(&self) -> u64 {
        self.lock().bytes
    }

    /// Returns and resets the statistics for one direction.
    pub(crate) fn take_carried(&self, from: NodeKey, to: NodeKey) -> Carried {
        self.lock().carried.remove(&(from, to)).unwrap_or_default()
    }

    /// The number of messages dropped because there was no connection or the queue was full.
    pub(crate) fn dropped(&self) -> u64 {
        self.lock().dropped
    }

    fn directions(&self) -> Vec<(NodeKey, NodeKey)> {
        self.lock().wires.keys().copied().collect()
    }

    /// Closes a connection from `key`'s side. Messages that `key` has sent still arrive.
    fn hang_up(&self, state: &mut State, key: NodeKey, other: NodeKey) {
        if let Some(connection) = state.pair(key, other).connection.take() {
            state.wire(other, key).clear();
            self.tell_broken(state, key, other, connection);
            self.tell_broken(state, other, key, connection);
        }
        self.consider(state, other, key);
    }

    /// Simulates repeated dialing of a node that considers the dialer a non-member.
    fn shut_out(&self, state: &mut State, one: NodeKey, other: NodeKey) {
        if !state.is_shut_out(one, other) || state.pair(one, other).dialling {
            return;
        }
        state.pair(one, other).dialling = true;
        let fabric = self.clone();
        tokio::spawn(async move {
            tokio::time::sleep(DIAL_AGAIN).await;
            let mut state = fabric.lock();
            state.pair(one, other).dialling = false;
            if state.is_shut_out(one, other) {
                let parcel = Parcel { due: Instant::now(), event: NetworkEvent::ShutOut(other) };
                // If the queue is full, the next attempt reports the rejection.
                let _ = fabric.deliver(&state, one, parcel);
            }
            fabric.consider(&mut state, one, other);
        });
    }

    /// Connects two nodes if each accepts the other and the link is intact.
    fn consider(&self, state: &mut State, a: NodeKey, b: NodeKey) {
        self.shut_out(state, a, b);
        self.shut_out(state, b, a);
        if !state.can_connect(a, b) || state.pair(a, b).dialling {
            return;
        }
        state.pair(a, b).dialling = true;
        let after = dial_after(&mut state.stream);
        let fabric = self.clone();
        tokio::spawn(async move {
            tokio::time::sleep(after).await;
            let mut state = fabric.lock();
            state.pair(a, b).dialling = false;
            if state.can_connect(a, b) {
                fabric.connect(&mut state, a, b);
            } else {
                // One node may have learned that the other is not a member. A node that has not learned this keeps
                // dialing.
                fabric.shut_out(&mut state, a, b);
                fabric.shut_out(&mut state, b, a);
            }
        });
    }

    fn connect(&self, state: &mut State, a: NodeKey, b: NodeKey) {
        state.connections += 1;
        let connection = state.connections;
        state.pair(a, b).connection = Some(connection);
        state.pair(a, b).used_at = Some(Instant::now());
        for (from, to) in [(a, b), (b, a)] {
            if let Some(stale) = state.wire(from, to).shown {
                self.tell_broken(state, from, to, stale);
            }
            state.wire(from, to).shown = Some(connection);
            let after = state.latency(from, to);
            if let Some(due) = state.wire(from, to).push(NetworkEvent::Connected(from), after) {
                self.alarm(from, to, due);
            }
            if state.finds(to, from) == Some(true) {
                let reached = NetworkEvent::Reached { node: from, addresses: vec![state.addresses[&from].clone()] };
                if let Some(due) = state.wire(from, to).push(reached, after) {
                    self.alarm(from, to, due);
                }
            }
        }
    }

    /// Breaks the connection and notifies both ends.
    fn sever(&self, state: &mut State, a: NodeKey, b: NodeKey) {
        let Some(connection) = state.pair(a, b).connection.take() else { return };
        for (from, to) in [(a, b), (b, a)] {
            state.wire(from, to).clear();
            self.tell_broken(state, from, to, connection);
        }
        self.consider(state, a, b);
    }

    /// Notifies `to` that its connection to `from` broke, unless it already knows of the break or of a newer
    /// connection.
    fn tell_broken(&self, state: &mut State, from: NodeKey, to: NodeKey, connection: u64) {
        if state.wire(from, to).shown != Some(connection) {
            return;
        }
        state.wire(from, to).shown = None;
        let after = state.latency(from, to);
        if let Some(due) = state.wire(from, to).push(NetworkEvent::Broken(from), after) {
            self.alarm(from, to, due);
        }
    }

    fn tell_broken_after(&self, from: NodeKey, to: NodeKey, connection: u64, after: Duration) {
        let fabric = self.clone();
        tokio::spawn(async move {
            tokio::time::sleep(after).await;
            let mut state = fabric.lock();
            fabric.tell_broken(&mut state, from, to, connection);
        });
    }

    /// Schedules a drain of the wire at `due`.
    fn alarm(&self, from: NodeKey, to: NodeKey, due: Instant) {
        let fabric = self.clone();
        tokio::spawn(async move {
            tokio::time::sleep_until(due).await;
            fabric.drain(from, to);
        });
    }

    /// Delivers the parcels that have arrived.
    fn drain(&self, from: NodeKey, to: NodeKey) {
        let mut state = self.lock();
        while let Some(parcel) = state.wire(from, to).pop() {
            if let Err(parcel) = self.deliver(&state, to, parcel) {
                state.wire(from, to).unpop(parcel);
                self.alarm(from, to, Instant::now() + RETRY);
                return;
            }
        }
    }

    /// Delivers one parcel, or returns it if the receiver's queue is full.
    fn deliver(&self, state: &State, to: NodeKey, parcel: Parcel) -> Result<(), Parcel> {
        let Some(port) = state.ports.get(&to).filter(|port| !port.life.is_over()) else { return Ok(()) };
        let Parcel { due, event } = parcel;
        let (what, from, bytes): (_, _, &[u8]) = match &event {
            NetworkEvent::Connected(from) => ("connected", from, &[]),
            NetworkEvent::Broken(from) => ("broken", from, &[]),
            NetworkEvent::Unreachable(from) => ("unreachable", from, &[]),
            NetworkEvent::ShutOut(from) => ("not let in", from, &[]),
            NetworkEvent::Reached { node, .. } => ("reached", node, &[]),
            NetworkEvent::Moved(_) => unreachable!("a host's own addresses do not come over the network"),
            NetworkEvent::MembershipProof(_) => unreachable!("an answer at a door is no parcel"),
            NetworkEvent::Message { from, bytes } => (word(bytes), from, bytes),
        };
        if !port.members.contains_key(from) && matches!(event, NetworkEvent::Message { .. }) {
            return Ok(());
        }
        let line = format!("from {}: {what}", state.names[from]);
        match port.inputs.try_reserve() {
            Ok(place) => {
                self.trace.record(&state.names[&to], &line, bytes);
                place.send(Input::Network(event));
                Ok(())
            }
            Err(TrySendError::Full(())) => Err(Parcel { due, event }),
            Err(TrySendError::Closed(())) => Ok(()),
        }
    }

    /// Sends a datagram as a separate task that sleeps until the datagram is due.
    fn throw(&self, state: &mut State, from: NodeKey, to: NodeKey, bytes: &[u8]) {
        let Weather { lost_per_mille, doubled_per_mille, .. } = state.weather;
        let lost = state.stream.random_range(0..1_000) < lost_per_mille;
        let doubled = state.stream.random_range(0..1_000) < doubled_per_mille;
        for _ in 0..if lost { 0 } else { 1 + u32::from(doubled) } {
            let after = state.latency(from, to);
            let (fabric, bytes) = (self.clone(), bytes.to_owned());
            tokio::spawn(async move {
                tokio::time::sleep(after).await;
                let mut state = fabric.lock();
                if !state.wire(from, to).cut {
                    let parcel = Parcel { due: Instant::now(), event: NetworkEvent::Message { from, bytes } };
                    // As on a real system, a full queue drops the datagram.
                    let _ = fabric.deliver(&state, to, parcel);
                }
            });
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

impl State {
    fn wire(&mut self, from: NodeKey, to: NodeKey) -> &mut Wire {
        self.wires.get_mut(&(from, to)).expect("every pair of hosts has its wires from the start")
    }

    fn pair(&mut self, a: NodeKey, b: NodeKey) -> &mut Pair {
        self.pairs.get_mut(&pair_of(a, b)).expect("every pair of hosts is known from the start")
    }

    fn latency(&mut self, from: NodeKey, to: NodeKey) -> Duration {
        let wire = &self.wires[&(from, to)];
        let latency_ms = wire.latency(&mut self.stream, &self.weather).as_millis() as u64;
        let now_ms = self.begun.elapsed().as_millis() as u64;
        Duration::from_millis((now_ms + latency_ms).next_multiple_of(self.grain_ms) - now_ms)
    }

    /// Whether both nodes are up, the link is intact, and `one` considers `other` a member but not vice versa.
    fn is_shut_out(&mut self, one: NodeKey, other: NodeKey) -> bool {
        let lives = |key: NodeKey| self.ports.get(&key).filter(|port| !port.life.is_over());
        let wants = |from: NodeKey, to: NodeKey| lives(from).is_some_and(|port| port.members.contains_key(&to));
        // A node does not listen until it has set its member list.
        let up = lives(other).is_some_and(|port| !port.members.is_empty());
        let shut = up && wants(one, other) && self.keeps(one, other) && !wants(other, one);
        shut && !self.wire(one, other).cut && !self.wire(other, one).cut
    }

    /// Whether `one` knows the current address of `other`. `None` if it was given no address, as in the network's own
    /// tests, where every node can reach every other.
    fn finds(&self, one: NodeKey, other: NodeKey) -> Option<bool> {
        let known = &self.ports.get(&one)?.members.get(&other)?.addresses;
        (!known.is_empty()).then(|| known.contains(&self.addresses[&other]))
    }

    /// Whether one of two nodes keeps the other and can dial it.
    fn can_connect(&mut self, a: NodeKey, b: NodeKey) -> bool {
        (self.keeps(a, b) && self.can_dial(a, b)) || (self.keeps(b, a) && self.can_dial(b, a))
    }

    /// Whether both nodes are up, unconnected and consider each other members, `a` knows the address of `b`, and the
    /// link is intact.
    fn can_dial(&mut self, a: NodeKey, b: NodeKey) -> bool {
        let admits = |one: NodeKey, other: NodeKey| {
            let takes =
                |port: &Port| port.paused.is_none() && !port.life.is_over() && port.members.contains_key(&other);
            self.ports.get(&one).is_some_and(takes)
        };
        let both = admits(a, b) && admits(b, a) && self.finds(a, b) != Some(false) && !self.unlisted.contains(&b);
        both && self.pair(a, b).connection.is_none() && !self.wire(a, b).cut && !self.wire(b, a).cut
    }
}
