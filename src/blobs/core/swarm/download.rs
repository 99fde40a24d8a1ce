//! Schedules one node's fetch of one blob: which nodes to connect to, and which piece to request from each. Pure.
//!
//! Times are durations since the start of the fetch, because a piece may take less than a millisecond.
//!
//! Sources are not ranked by speed, because a faster source has capacity for its next request sooner.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::time::Duration;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use narun_core::ids::NodeKey;

use super::{PieceSet, Welcome};
use crate::manifest::{piece_count, piece_len};

/// Maximum interval between calls to [`Download::settle`].
pub const TICK: Duration = Duration::from_millis(50);

/// How long a source with outstanding requests may be silent before it is dropped. Its pieces are requested from other
/// sources much earlier.
pub const STALL_MAX: Duration = Duration::from_secs(10);

/// Number of holders used concurrently. Each second without a piece adds one.
const HOLDERS_WANTED: u32 = 3;

/// Maximum number of sources of each kind. In the largest cluster, a seed introduces a node to 16 peers.
const SOURCES_MAX: usize = 20;

/// Maximum outstanding requests per source: enough to fill a gigabit link with a 60 ms round trip.
const DEPTH_MAX: usize = 32;

/// Outstanding requests cover at least this time, so that a disk or thread pause does not drain a fast link.
const QUEUE_TIME_MIN: Duration = Duration::from_millis(20);

/// How many pieces are compared to find a rare one.
const CANDIDATES_MAX: usize = 32;

/// A piece is overdue for an idle source that could have delivered it this many times, but not before [`OVERDUE_MIN`].
const OVERDUE_PACES: u32 = 4;
const OVERDUE_MIN: Duration = Duration::from_millis(300);

/// The pace assumed for a source before its first piece. For a seed, it is multiplied by the number of nodes that share
/// the seed.
const PACE_ASSUMED: Duration = Duration::from_millis(50);

/// Upper bound of the assumed pace.
const PACE_ASSUMED_MAX: Duration = Duration::from_secs(2);

/// An event concerning another node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// The node is reported to hold the blob.
    Holds,
    /// The node is also fetching the blob.
    Fetches,
    /// The node responded to the join request.
    Welcomed(Welcome),
    /// The node's current offer.
    Offered(PieceSet),
    /// Data is arriving from the node.
    Heard,
    /// A piece from the node was verified and stored.
    Delivered(u32),
    /// The node responded, but the piece is still missing.
    Declined(u32),
    /// The stream ended.
    Failed(Fault),
}

/// Why a source failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Fault {
    /// The source sent invalid data and is not used again.
    #[error("sent invalid data: {0}")]
    Wrong(String),
    #[error("does not have it")]
    Lacks,
    /// The source does not support the piece protocol.
    #[error("is starting, or runs narun before 0.12")]
    Older,
    /// The source was silent for [`STALL_MAX`].
    #[error("sent nothing for {} s", STALL_MAX.as_secs())]
    Stalled,
    /// The source was unreachable, or the stream broke.
    #[error("failed: {0}")]
    Broken(String),
}

impl From<io::Error> for Fault {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::InvalidData => Self::Wrong(error.to_string()),
            _ => Self::Broken(error.to_string()),
        }
    }
}

/// An action concerning another node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// Open a stream and join.
    Connect,
    /// Request a piece.
    Get {
        piece: u32,
        /// Request the piece even though it is not offered.
        insists: bool,
    },
    /// Close the stream.
    Disconnect,
}

/// The result of a fetch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// All pieces are stored.
    Complete,
    /// No source has the missing pieces.
    Failed(Vec<(NodeKey, Fault)>),
}

/// The state of a fetch.
#[derive(Debug)]
pub struct Download {
    piece_len: u64,
    missing: PieceSet,
    /// Nodes that are not connected yet.
    holders: Vec<NodeKey>,
    peers: Vec<NodeKey>,
    sources: BTreeMap<NodeKey, Source>,
    faults: BTreeMap<NodeKey, Fault>,
    /// When the last piece arrived from any source, and from a peer.
    last_piece: Duration,
    last_from_peer: Duration,
    /// The rate limit in bytes per second, and the earliest time at which it allows the next request.
    rate: Option<u64>,
    next_request: Duration,
    rng: ChaCha8Rng,
}

#[derive(Debug, Default)]
struct Source {
    is_seed: bool,
    is_welcomed: bool,
    rank: u32,
    offered: PieceSet,
    /// Outstanding requests, with the times at which they were sent.
    asked: VecDeque<(u32, Duration)>,
    /// The pieces that were requested although they were not offered.
    insisted: PieceSet,
    /// A seed declines even those requests while it is receiving an upload. They pause until this time.
    insists_from: Duration,
    /// Where the search for the next piece starts. Nodes start at different positions and so request different pieces.
    start: u32,
    silent_since: Duration,
    last_piece: Duration,
    /// Smoothed time per piece.
    pace: Option<Duration>,
    /// The shortest time from a request to its piece.
    latency: Option<Duration>,
}

impl Download {
    /// Starts a download of `size` bytes. `here` lists the pieces already stored.
    pub fn new(size: u64, here: &PieceSet, seed: u64) -> Self {
        Self {
            piece_len: piece_len(size),
            missing: (0..piece_count(size)).filter(|piece| !here.contains(*piece)).collect(),
            holders: Vec::new(),
            peers: Vec::new(),
            sources: BTreeMap::new(),
            faults: BTreeMap::new(),
            last_piece: Duration::ZERO,
            last_from_peer: Duration::ZERO,
            rate: None,
            next_request: Duration::ZERO,
            rng: ChaCha8Rng::seed_from_u64(seed),
        }
    }

    /// Sets the rate limit, in bytes per second.
    pub fn limit(&mut self, rate: Option<u64>) {
        self.rate = rate;
    }

    /// Applies an event.
    pub fn apply(&mut self, now: Duration, node: NodeKey, event: Event) {
        let Some(source) = self.sources.get_mut(&node) else { return self.consider(node, event) };
        if !matches!(event, Event::Holds | Event::Fetches) {
            source.silent_since = now;
        }
        match event {
            Event::Holds | Event::Fetches | Event::Heard => {}
            Event::Welcomed(Welcome { rank, peers }) => {
                (source.is_welcomed, source.is_seed, source.rank) = (true, rank.is_some(), rank.unwrap_or(0));
                self.last_from_peer = now;
                peers.into_iter().take(SOURCES_MAX).for_each(|peer| self.apply(now, peer, Event::Fetches));
            }
            Event::Offered(pieces) => source.offered = pieces,
            Event::Delivered(piece) => {
                source.delivered(now, piece);
                if self.missing.remove(piece) {
                    self.last_piece = now;
                    if !source.is_seed {
                        self.last_from_peer = now;
                    }
                }
            }
            Event::Declined(piece) => {
                source.asked.retain(|(asked, _)| *asked != piece);
                if source.insisted.remove(piece) {
                    source.insists_from = now + OVERDUE_MIN;
                }
                source.start = self.rng.random();
            }
            Event::Failed(fault) => {
                self.sources.remove(&node);
                self.faults.insert(node, fault);
            }
        }
    }

    /// Returns the actions that are due.
    pub fn settle(&mut self, now: Duration) -> Vec<(NodeKey, Action)> {
        let mut actions = Vec::new();
        for (node, _) in self.sources.extract_if(.., |_, source| source.is_stalled(now)) {
            self.faults.insert(node, Fault::Stalled);
            actions.push((node, Action::Disconnect));
        }
        while let Some((node, is_seed)) = self.next_to_connect(now) {
            self.holders.retain(|holder| *holder != node);
            self.peers.retain(|peer| *peer != node);
            self.faults.remove(&node);
            let source = Source { is_seed, start: self.rng.random(), silent_since: now, ..Source::default() };
            self.sources.insert(node, source);
            actions.push((node, Action::Connect));
        }
        self.ask(now, &mut actions);
        actions
    }

    /// Returns the result if the fetch has finished. Call after [`Download::settle`].
    pub fn outcome(&self, now: Duration) -> Option<Outcome> {
        if self.missing.is_empty() {
            return Some(Outcome::Complete);
        }
        let has_more = |source: &Source| {
            source.is_seed || !source.is_welcomed || self.missing.common(&source.offered, 0).next().is_some()
        };
        // Peers without a seed would wait for each other forever.
        let is_stuck = now >= self.last_piece + STALL_MAX && !self.sources.values().any(has_more);
        (self.sources.is_empty() || is_stuck).then(|| Outcome::Failed(self.faults.clone().into_iter().collect()))
    }

    /// Records an unconnected node as a potential source.
    fn consider(&mut self, node: NodeKey, event: Event) {
        if matches!(self.faults.get(&node), Some(Fault::Wrong(_) | Fault::Older)) {
            return;
        }
        match event {
            Event::Holds if !self.holders.contains(&node) => self.holders.push(node),
            Event::Fetches if !self.peers.contains(&node) => self.peers.push(node),
            Event::Failed(fault) => {
                self.holders.retain(|holder| *holder != node);
                self.faults.insert(node, fault);
            }
            _ => {}
        }
    }

    fn next_to_connect(&mut self, now: Duration) -> Option<(NodeKey, bool)> {
        let seeds = self.sources.values().filter(|source| source.is_seed).count();
        let waited = now.saturating_sub(self.last_piece).as_secs() as usize;
        if !self.holders.is_empty() && seeds < SOURCES_MAX.min(HOLDERS_WANTED.min(self.missing.len()) as usize + waited)
        {
            // Choose randomly, so that many nodes spread over many holders.
            return Some((self.holders[self.rng.random_range(0..self.holders.len())], true));
        }
        let peer = self.peers.first().filter(|_| self.sources.len() - seeds < SOURCES_MAX)?;
        Some((*peer, false))
    }

    /// Sends each request to the source that would deliver first, until no source has both capacity and a useful piece.
    fn ask(&mut self, now: Duration, actions: &mut Vec<(NodeKey, Action)>) {
        let mut free: Vec<NodeKey> = self.sources.keys().copied().collect();
        while self.rate.is_none() || self.next_request <= now {
            free.retain(|node| self.sources[node].has_space());
            let Some(node) = free.iter().copied().min_by_key(|node| self.sources[node].next_delivery()) else { return };
            let Some((piece, insists)) = self.choose(now, &self.sources[&node]) else {
                free.retain(|other| *other != node);
                continue;
            };
            let source = self.sources.get_mut(&node).expect("it was just chosen");
            if source.asked.is_empty() {
                source.silent_since = now;
            }
            source.asked.push_back((piece, now));
            if insists {
                source.insisted.insert(piece);
            }
            if let Some(rate) = self.rate {
                let cost = Duration::from_secs_f64(self.piece_len as f64 / rate as f64);
                self.next_request = self.next_request.max(now.saturating_sub(2 * TICK)) + cost;
            }
            actions.push((node, Action::Get { piece, insists }));
        }
    }

    /// Returns the piece to request from a source, and whether the request must insist.
    fn choose(&self, now: Duration, source: &Source) -> Option<(u32, bool)> {
        if let Some(piece) = self.best_of(now, source, &source.offered) {
            return Some((piece, false));
        }
        let has_peers = self.sources.values().any(|other| !other.is_seed);
        // All peers together are slower than this source alone.
        let is_starved = !has_peers || now >= self.last_from_peer + source.pace();
        let insists = source.is_seed && is_starved && now >= source.insists_from;
        insists.then(|| Some((self.best_of(now, source, &self.missing)?, true)))?
    }

    /// Returns the rarest of `pieces` that has not been requested or, failing that, an overdue piece if the source is
    /// idle.
    fn best_of(&self, now: Duration, source: &Source, pieces: &PieceSet) -> Option<u32> {
        let wanted = || self.missing.common(pieces, source.start);
        let asked_at = |piece: u32| {
            let asked = self.sources.values().flat_map(|other| &other.asked);
            asked.filter(|(asked, _)| *asked == piece).map(|(_, at)| *at).max()
        };
        let peers_with = |piece: &u32| {
            self.sources.values().filter(|other| !other.is_seed && other.offered.contains(*piece)).count()
        };
        let overdue_after = OVERDUE_MIN.max(OVERDUE_PACES * source.pace());
        let is_overdue = |piece: &u32| asked_at(*piece).is_some_and(|at| now >= at + overdue_after);
        let rarest = wanted().filter(|piece| asked_at(*piece).is_none()).take(CANDIDATES_MAX).min_by_key(peers_with);
        rarest.or_else(|| source.asked.is_empty().then(|| wanted().find(is_overdue))?)
    }
}

impl Source {
    fn delivered(&mut self, now: Duration, piece: u32) {
        let place = self.asked.iter().position(|(asked, _)| *asked == piece);
        let Some((_, asked_at)) = place.and_then(|place| self.asked.remove(place)) else { return };
        let (latency, took) = (now.saturating_sub(asked_at), now.saturating_sub(asked_at.max(self.last_piece)));
        self.pace = Some(self.pace.map_or(took, |pace| (3 * pace + took) / 4));
        self.latency = Some(self.latency.map_or(latency, |least| least.min(latency)));
        self.last_piece = now;
    }

    fn pace(&self) -> Duration {
        self.pace.unwrap_or_else(|| PACE_ASSUMED_MAX.min(PACE_ASSUMED * self.rank.saturating_add(1)))
    }

    /// Whether the source can take another request: as many as it serves in one round trip, plus one queued.
    fn has_space(&self) -> bool {
        let under_way =
            self.latency.map_or(1.0, |latency| latency.max(QUEUE_TIME_MIN).div_duration_f64(self.pace()).round());
        self.is_welcomed && self.asked.len() <= (under_way as usize).clamp(1, DEPTH_MAX - 1)
    }

    fn next_delivery(&self) -> Duration {
        self.pace() * (self.asked.len() as u32 + 1)
    }

    fn is_stalled(&self, now: Duration) -> bool {
        (!self.is_welcomed || !self.asked.is_empty()) && now >= self.silent_since + STALL_MAX
    }
}
