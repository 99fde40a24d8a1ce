//! Hostile peers against a real node: garbage, floods, non-members, and members that lie.
//!
//! The attackers run inside the test. They use raw TCP, or narun's transport with their own keys and arbitrary
//! messages. After each attack the node must be up, with bounded memory and an unchanged catalog and member list. It
//! must respond and accept a deploy, and `narun status` must count the attack under its own name.

mod floods;
mod non_members;

use std::fs;
use std::net::SocketAddr;

use tokio::sync::mpsc;

use narun_core::ids::{NodeKey, NodeName};
use narun_crdt::admission::Peer;
use narun_crdt::ticket::Ticket;
use narun_engine::input::Input;
use narun_gossip::event::NetworkEvent;
use narun_gossip::join;
use narun_gossip::transport::{Protocol, Stream, Transport, TransportConfig};
use narun_identity::Identity;

use crate::cluster::{Cluster, Node, WAIT_MAX, eventually, text};

/// Maximum memory growth under attack: full queues for all attackers of a test, plus a margin.
const GROWTH_MAX: u64 = 192 << 20;

/// A node under attack.
struct Victim {
    cluster: Cluster,
    key: NodeKey,
    address: SocketAddr,
    members: Vec<(String, String)>,
    memory: u64,
    deploys: u32,
}

impl Victim {
    fn start() -> Self {
        let cluster = Cluster::start(1);
        let me = cluster[0].json(&["node", "info", "n1"]);
        let key = data_encoding::HEXLOWER.decode(text(&me["key"]).as_bytes()).expect("a key in hexadecimal");
        let key = NodeKey(key.try_into().expect("thirty-two bytes"));
        let address = text(&me["addresses"][0]).parse().expect("an address");
        let memory = memory(&cluster[0]);
        Self { members: cluster[0].members(), cluster, key, address, memory, deploys: 0 }
    }

    fn node(&self) -> &Node {
        &self.cluster[0]
    }

    fn peer(&self) -> Peer {
        Peer { key: self.key, addresses: vec![self.address.to_string()] }
    }

    fn ticket(&self, uses: u32) -> Ticket {
        let made = self.node().ok(&["ticket", "create", "--uses", &uses.to_string()]);
        made.trim().parse().expect("a ticket")
    }

    /// Returns a network counter from `narun status`.
    fn counted(&self, name: &str) -> u64 {
        self.node().json(&["status"])["network"][name].as_u64().unwrap_or(0)
    }

    fn until_counted(&self, name: &str, least: u64) {
        eventually(&format!("{least} {name}"), || (self.counted(name) >= least).then_some(()));
    }

    /// Returns the problems that `narun status` reports for a member.
    fn problems_of(&self, name: &str) -> Vec<String> {
        let status = self.node().json(&["status"]);
        let problems = status["problems"].as_array().expect("a list").iter();
        problems.filter(|problem| problem["subject"] == name).map(|problem| text(&problem["message"])).collect()
    }

    /// Asserts that the node is unharmed and still works.
    fn is_well(&mut self) {
        self.node().ok(&["status", "--timeout", "10s"]);
        assert_eq!(self.node().members().len(), self.members.len(), "{:?}", self.node().members());
        self.deploys += 1;
        let tag = format!("v{}", self.deploys);
        let sleeper = self.cluster.script("sleeper", &format!("# {tag}\nexec sleep 600"));
        self.node().ok(&["deploy", "--name", "web", "--tag", &tag, "--node", "n1", &sleeper]);
        self.node().running("web", 1);
        let grown = memory(self.node()).saturating_sub(self.memory);
        assert!(grown < GROWTH_MAX, "the node uses {} MiB more than before", grown >> 20);
        assert!(!self.node().log().contains("panicked"), "{}", self.node().log());
    }
}

/// The resident memory of a node, in bytes.
fn memory(node: &Node) -> u64 {
    let status = fs::read_to_string(format!("/proc/{}/status", node.pid())).expect("the node lives");
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("a VmRSS line");
    let kilobytes: u64 = line.trim().trim_end_matches("kB").trim().parse().expect("a number");
    kilobytes << 10
}

/// A peer with its own key.
struct Attacker {
    transport: Transport,
    inputs: mpsc::Receiver<Input>,
}

impl Attacker {
    /// Creates a peer that dials the victim, whether or not the victim knows the identity.
    async fn of(identity: Identity, victim: &Victim) -> Self {
        let (sender, inputs) = mpsc::channel(4096);
        let listen = SocketAddr::from(([127, 0, 0, 1], 0));
        let config = TransportConfig { identity, listen };
        let transport = Transport::start(config, sender).await.expect("a transport on loopback");
        transport.set_members(vec![victim.peer()]);
        Self { transport, inputs }
    }

    async fn outsider(victim: &Victim) -> Self {
        Self::of(Identity::generate(), victim).await
    }

    /// Creates a member that joined with a ticket and is connected.
    async fn member(victim: &mut Victim, name: &str) -> Self {
        let identity = Identity::generate();
        let node_name = NodeName::new(name).expect("a good name");
        let ticket = victim.ticket(1);
        join::request_join(&identity, &ticket, &node_name, &[]).await.expect("the ticket is good");
        let mut attacker = Self::of(identity, victim).await;
        attacker.connected().await;
        victim.members = victim.node().members();
        attacker
    }

    async fn connected(&mut self) {
        let connected =
            async { while !matches!(self.inputs.recv().await, Some(Input::Network(NetworkEvent::Connected(_)))) {} };
        tokio::time::timeout(WAIT_MAX, connected).await.expect("the victim greets a member");
    }

    /// Opens a stream, if the victim allows it.
    async fn open(&self, victim: &Victim, protocol: Protocol) -> Option<Stream> {
        self.transport.open(victim.key, protocol).await.ok()
    }

    fn send(&self, victim: &Victim, bytes: Vec<u8>) {
        self.transport.network().send(victim.key, bytes);
    }

    /// Returns the first `Some` that `wanted` yields for a message from the victim.
    async fn message<T>(&mut self, mut wanted: impl FnMut(&[u8]) -> Option<T>) -> T {
        let found = async {
            loop {
                if let Some(Input::Network(NetworkEvent::Message { bytes, .. })) = self.inputs.recv().await
                    && let Some(found) = wanted(&bytes)
                {
                    return found;
                }
            }
        };
        tokio::time::timeout(WAIT_MAX, found).await.expect("the victim sends the message")
    }
}

/// Runs an attack on a multi-threaded runtime, so that the test's blocking commands do not stall the attackers.
fn attack(attack: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().expect("a runtime");
    runtime.block_on(attack);
    runtime.shutdown_background();
}
