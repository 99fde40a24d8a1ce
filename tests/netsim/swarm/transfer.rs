//! The transfer of one blob to many hosts. The real `Download` and `Seeding` make the decisions; this file replaces
//! their shells.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use narun_blobs::manifest::{piece_count, piece_len};
use narun_blobs::swarm::{
    Action, Download, Event, Fault, OFFER_EVERY, Outcome, PieceSet, Seeding, TICK, Welcome, is_offer_urgent,
};
use narun_core::ids::NodeKey;

use super::links::{Route, Tree};

const STEP: Duration = Duration::from_millis(2);

/// A transfer that takes longer counts as stuck.
const TIME_MAX: Duration = Duration::from_secs(120);

/// Round trips to open a stream: TCP, Noise and protocol negotiation.
const HANDSHAKES: u32 = 5;

/// A fault of a host that serves the blob.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Trick {
    /// Its connections are closed.
    Dies,
    /// Its pieces are corrupt.
    Lies,
    /// It stops responding.
    Stalls,
}

#[derive(Debug, Default)]
pub(super) struct Host {
    /// Whether the host has the blob from the start.
    pub(super) holds: bool,
    pub(super) begins_at: Duration,
    pub(super) trick: Option<(Duration, Trick)>,
    pub(super) rate: Option<u64>,
    /// When and how the host's fetch finished.
    pub(super) end: Option<(Duration, Outcome)>,
    /// In copies of the blob.
    pub(super) sent: f64,
    pub(super) received: f64,
    here: PieceSet,
    download: Option<Download>,
    settle_at: Duration,
    seeding: Option<Seeding>,
}

/// The stream on which one host fetches from another.
struct Stream {
    route: Route,
    /// Each with its arrival time.
    requests: VecDeque<(Duration, Action)>,
    /// Each with the number of bytes left to send.
    sending: VecDeque<(f64, Event)>,
    /// Each with its arrival time.
    replies: VecDeque<(Duration, Event)>,
    /// `None` until the source has responded.
    is_of_seed: Option<bool>,
    offered: (Duration, PieceSet),
}

pub(super) struct Transfer {
    pub(super) tree: Tree,
    pub(super) hosts: Vec<Host>,
    size: u64,
    seed: u64,
    now: Duration,
    /// Keyed by downloader and source.
    streams: BTreeMap<(usize, usize), Stream>,
}

fn key(host: usize) -> NodeKey {
    NodeKey([u8::try_from(host).expect("at most 256 hosts"); 32])
}

impl Host {
    fn does(&self, trick: Trick, now: Duration) -> bool {
        self.trick.is_some_and(|(since, own)| own == trick && since <= now)
    }

    fn is_out(&self, now: Duration) -> bool {
        self.does(Trick::Dies, now) || self.does(Trick::Stalls, now)
    }

    pub(super) fn is_whole(&self) -> bool {
        self.holds || matches!(self.end, Some((_, Outcome::Complete)))
    }

    fn hears(&mut self, now: Duration, of: usize, event: Event) {
        if let Some(download) = &mut self.download {
            download.apply(now - self.begins_at, key(of), event);
            self.settle_at = now;
        }
    }
}

impl Transfer {
    /// The first host has the blob, and all others want it.
    pub(super) fn new(tree: Tree, count: usize, size: u64, seed: u64) -> Self {
        let hosts = (0..count).map(|number| Host { holds: number == 0, ..Host::default() }).collect();
        Self { tree, hosts, size, seed, now: Duration::ZERO, streams: BTreeMap::new() }
    }

    /// Runs until every fetch has finished. Returns the elapsed seconds.
    pub(super) fn run(&mut self) -> f64 {
        while self.hosts.iter().any(|host| !host.holds && host.end.is_none() && !host.is_out(self.now)) {
            assert!(self.now < TIME_MAX, "seed {}: a fetch does not end", self.seed);
            (0..self.hosts.len()).for_each(|host| self.fetch(host));
            self.provide();
            self.now += STEP;
            self.carry();
        }
        self.now.as_secs_f64()
    }

    fn fetch(&mut self, taker: usize) {
        let (now, host) = (self.now, &mut self.hosts[taker]);
        if host.does(Trick::Dies, now) && host.download.take().is_some() {
            return (0..self.hosts.len()).for_each(|source| self.close(taker, source));
        }
        if host.holds || host.end.is_some() || host.is_out(now) || now < host.begins_at.max(host.settle_at) {
            return;
        }
        if host.download.is_none() {
            host.download.insert(Download::new(self.size, &host.here, self.seed << 8 | taker as u64)).limit(host.rate);
            let holders: Vec<_> = (0..self.hosts.len()).filter(|other| self.hosts[*other].is_whole()).collect();
            holders.into_iter().for_each(|holder| self.hosts[taker].hears(now, holder, Event::Holds));
        }
        let host = &mut self.hosts[taker];
        let download = host.download.as_mut().expect("it has started");
        let (actions, outcome) = (download.settle(now - host.begins_at), download.outcome(now - host.begins_at));
        host.settle_at = now + TICK;
        actions.into_iter().for_each(|(source, action)| self.act(taker, source.0[0].into(), action));
        let Some(outcome) = outcome else { return };
        if outcome == Outcome::Complete {
            assert_eq!(self.hosts[taker].here.len(), piece_count(self.size), "seed {}", self.seed);
            self.hosts[taker].download = None;
            self.hosts.iter_mut().for_each(|other| other.hears(now, taker, Event::Holds));
        }
        (self.hosts[taker].download, self.hosts[taker].end) = (None, Some((now, outcome)));
        (0..self.hosts.len()).for_each(|source| self.close(taker, source));
    }

    fn act(&mut self, taker: usize, source: usize, action: Action) {
        match action {
            Action::Connect => {
                let (route, (sending, replies, offered)) = (self.tree.route(source, taker), Default::default());
                let requests = [(self.now + route.delay * (2 * HANDSHAKES - 1), action)].into();
                self.streams
                    .insert((taker, source), Stream { route, requests, sending, replies, is_of_seed: None, offered });
            }
            Action::Get { .. } => {
                let stream = self.streams.get_mut(&(taker, source)).expect("only connected sources are asked");
                stream.requests.push_back((self.now + stream.route.delay, action));
            }
            Action::Disconnect => self.close(taker, source),
        }
    }

    fn close(&mut self, taker: usize, source: usize) {
        if self.streams.remove(&(taker, source)).is_some_and(|stream| stream.is_of_seed == Some(true)) {
            self.hosts[source].seeding.take_if(|seeding| seeding.leave(key(taker)));
        }
    }

    fn provide(&mut self) {
        let now = self.now;
        for (&(taker, source), stream) in &mut self.streams {
            let host = &mut self.hosts[source];
            if host.does(Trick::Dies, now) {
                stream.replies.push_back((now + stream.route.delay, Event::Failed(Fault::Broken("reset".to_owned()))));
            }
            if host.is_out(now) {
                stream.sending.clear();
                continue;
            }
            while let Some((_, request)) = stream.requests.pop_front_if(|(at, _)| *at <= now) {
                stream.answer(host, now, taker, request, self.size);
                stream.offer(host, now, taker);
            }
            if stream.is_of_seed == Some(false)
                && (now >= stream.offered.0 + OFFER_EVERY || is_offer_urgent(self.size, &stream.offered.1, &host.here))
            {
                stream.offer(host, now, taker);
            }
        }
    }

    /// Moves bytes for one step, and delivers what has arrived.
    fn carry(&mut self) {
        let (now, size) = (self.now, self.size as f64);
        let is_busy = |stream: &Stream| stream.sending.iter().any(|(left, _)| *left > 0.0);
        let routes: Vec<_> =
            self.streams.values().filter(|stream| is_busy(stream)).map(|stream| &stream.route).collect();
        let (mut rates, mut failed) = (self.tree.rates(&routes).into_iter(), Vec::new());
        for (&(taker, source), stream) in &mut self.streams {
            let mut budget = if is_busy(stream) { rates.next().expect("its rate") * STEP.as_secs_f64() } else { 0.0 };
            if budget > 0.0 && now.subsec_nanos() == 0 {
                self.hosts[taker].hears(now, source, Event::Heard);
            }
            while let Some((left, _)) = stream.sending.front_mut() {
                let moved = budget.min(*left);
                (budget, *left) = (budget - moved, *left - moved);
                self.hosts[source].sent += moved / size;
                self.hosts[taker].received += moved / size;
                let Some((_, event)) = stream.sending.pop_front_if(|(left, _)| *left == 0.0) else { break };
                stream.replies.push_back((now + stream.route.delay, event));
            }
            while let Some((_, event)) = stream.replies.pop_front_if(|(at, _)| *at <= now) {
                match event {
                    Event::Delivered(piece) => self.hosts[taker].here.insert(piece),
                    Event::Failed(_) => {
                        failed.push((taker, source));
                        stream.replies.clear();
                    }
                    _ => {}
                }
                self.hosts[taker].hears(now, source, event);
            }
        }
        failed.into_iter().for_each(|(taker, source)| self.close(taker, source));
    }
}

impl Stream {
    fn answer(&mut self, host: &mut Host, now: Duration, taker: usize, request: Action, size: u64) {
        let reply = match request {
            Action::Get { piece, insists } => {
                let seeding = host.seeding.as_mut().filter(|_| self.is_of_seed == Some(true));
                match seeding.map_or(host.here.contains(piece), |seeding| seeding.grants(piece, insists)) {
                    true if host.does(Trick::Lies, now) => {
                        (piece_len(size), Event::Failed(Fault::Wrong("lie".to_owned())))
                    }
                    true => (piece_len(size), Event::Delivered(piece)),
                    false => (0, Event::Declined(piece)),
                }
            }
            _ if host.is_whole() => {
                self.is_of_seed = Some(true);
                (0, Event::Welcomed(host.seeding.get_or_insert_with(|| Seeding::new(size)).join(key(taker))))
            }
            _ if host.download.is_some() => {
                self.is_of_seed = Some(false);
                host.hears(now, taker, Event::Fetches);
                (0, Event::Welcomed(Welcome::default()))
            }
            _ => (0, Event::Failed(Fault::Lacks)),
        };
        self.sending.push_back((reply.0 as f64, reply.1));
    }

    fn offer(&mut self, host: &Host, now: Duration, taker: usize) {
        let seeding = host.seeding.as_ref().filter(|_| self.is_of_seed == Some(true));
        let offer = seeding.map_or_else(|| host.here.clone(), |seeding| seeding.offer(key(taker)));
        if offer != self.offered.1 {
            self.sending.push_back((0.0, Event::Offered(offer.clone())));
            self.offered = (now, offer);
        }
    }
}
