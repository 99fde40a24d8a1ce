//! The network between the hosts: connections open and break, and messages are delayed, duplicated or lost.
//!
//! `fabric` is the shared state: attached nodes, cut directions and open connections. `wire` is the ordered queue for
//! one direction of one link. [`SimNetwork`] is one node's endpoint.
//!
//! There are two modes. *Streams* model the real transport: an open connection preserves order and loses nothing, and a
//! cut first delays and then breaks it. *Datagrams* are harsher than any real transport: each message may be lost,
//! duplicated or reordered. Code that survives datagrams does not depend on the guarantees of streams.

mod fabric;
pub(crate) mod tests;
mod wire;

use std::collections::BTreeSet;
use std::sync::Arc;

use narun_core::ids::NodeKey;
use narun_crdt::admission::{Peer, Signed};
use narun_node::shells::Network;

use crate::forgery;
use crate::node_process::NodeProcess;
use crate::trace::Trace;

pub(crate) use fabric::{Death, Fabric};

/// The delivery guarantees.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Mode {
    /// Ordered and reliable while the connection is open.
    Streams,
    /// Each message is delivered independently.
    Datagrams,
}

/// The current conditions on every link.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct Weather {
    /// Messages lost per thousand; datagrams only.
    pub(crate) lost_per_mille: u32,
    /// Messages duplicated per thousand; datagrams only.
    pub(crate) doubled_per_mille: u32,
    /// The base latency of the slowest link, in milliseconds.
    pub(crate) latency_ms_max: u64,
    /// Messages per thousand that take ten times as long.
    pub(crate) late_per_mille: u32,
}

impl Weather {
    /// A healthy network.
    pub(crate) const FAIR: Self =
        Self { lost_per_mille: 0, doubled_per_mille: 0, latency_ms_max: 20, late_per_mille: 2 };
    /// 20% loss, 20% duplication and frequent reordering.
    pub(crate) const FOUL: Self =
        Self { lost_per_mille: 200, doubled_per_mille: 200, latency_ms_max: 60, late_per_mille: 50 };
}

/// Names a message for the trace. It reads only the tag, because decoding is expensive and most lines are never read.
fn word(bytes: &[u8]) -> &'static str {
    let mut decoder = minicbor::Decoder::new(bytes);
    let kind = decoder.array().and_then(|_| decoder.u32());
    match kind {
        Ok(0) => "swim",
        Ok(1) => "news",
        Ok(2) => "heard",
        Ok(3) => "ask",
        Ok(4) => "acknowledge",
        Ok(5) => "roots",
        Ok(6) => "buckets",
        Ok(7) => "documents",
        Ok(8) => "records",
        Ok(9) => "want",
        Ok(10) => "repair",
        Ok(11) => "forgotten",
        Ok(12) => "hello",
        Ok(13) => "news to pass on",
        Ok(16) => "probe",
        Ok(17) => "probed",
        Ok(18) => "digest",
        Ok(19) => "states",
        Ok(_) => "a message of a kind without a word",
        Err(_) => "what nobody can read",
    }
}

/// The network endpoint of one node process.
pub(crate) struct SimNetwork {
    pub(crate) fabric: Fabric,
    pub(crate) key: NodeKey,
    pub(crate) life: Arc<NodeProcess>,
    /// The host name, for the trace.
    pub(crate) host: String,
    pub(crate) trace: Trace,
}

impl Network for SimNetwork {
    fn send(&mut self, to: NodeKey, bytes: Vec<u8>) {
        if self.life.acts() {
            let forged = if self.life.forges() { forgery::altered(&self.key, &bytes) } else { None };
            let bytes = forged.unwrap_or(bytes);
            let line = format!("to {}: {}", self.fabric.name(&to), word(&bytes));
            self.trace.record(&self.host, &line, &bytes);
            self.fabric.send(self.key, to, bytes);
        }
    }

    fn members(&mut self, members: Vec<Arc<Peer>>) {
        if self.life.acts() {
            let bytes: Vec<u8> = members.iter().flat_map(|peer| peer.key.0).collect();
            self.trace.record(&self.host, &format!("members {}", members.len()), &bytes);
            self.fabric.members(self.key, members.into_iter().map(|peer| (peer.key, peer)).collect());
        }
    }

    fn keep(&mut self, members: Option<BTreeSet<NodeKey>>) {
        if self.life.acts() {
            let bytes: Vec<u8> = members.iter().flatten().flat_map(|key| key.0).collect();
            self.trace.record(&self.host, &format!("keeps {:?}", members.as_ref().map(BTreeSet::len)), &bytes);
            self.fabric.keep(self.key, members);
        }
    }

    fn request_membership_proof(&mut self, member: NodeKey, shown: Vec<Signed>) {
        if self.life.acts() {
            self.trace.record(&self.host, &format!("asks {} how it stands", self.fabric.name(&member)), &[]);
            self.fabric.request_membership_proof(self.key, member, shown);
        }
    }
}
