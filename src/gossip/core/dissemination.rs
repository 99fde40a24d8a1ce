//! Broadcast of updates: pushed along arcs of the key ring, and pulled by the nodes that the push missed. Pure.
//!
//! Every node knows all members, so no tree has to be built or maintained. Keys form a ring. A node with an update
//! splits the ring into as many arcs (`Stretch`) as its fan-out and sends the update to one random member of each arc.
//! That member does the same within its arc, until an arc is small enough to send to each member directly: two hops for
//! hundreds of nodes, and one copy each. (El-Ansary et al., Efficient broadcast in structured P2P networks, 2003.) A
//! small update is broadcast twice, with two different splits, so that neither a lost message nor a dead relay delays
//! it. Shortly afterwards each node announces the update's ID to a few peers, evenly spaced on the ring, and a peer
//! that does not know the ID requests the update (Leitão, Pereira, Rodrigues: Epidemic broadcast trees, 2007, the
//! source of the announcements). Anti-entropy (`sync`) repairs any remaining gaps.
//!
//! If the cluster is not a full mesh, a node has only a few peers and *floods*: it forwards each new update to all
//! peers that have not sent it. Of a large update it forwards only the ID.
//!
//! Measured by `tests/netsim/spread.rs` with 300 nodes, links of 0.2 to 80 ms and 1% message loss: two splits take 130
//! ms (p99) with 1.0 duplicates per delivery, and miss no node. The alternatives were prototyped on the same network
//! model: one split took 160 to 200 ms with 0.2 duplicates; pushing to 6 and then 3 random members took 346 ms with 2.1
//! duplicates, and occasionally missed a node.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use rand::seq::{IndexedRandom, IteratorRandom};
use rand_chacha::ChaCha8Rng;

use narun_core::ids::NodeKey;
use narun_core::time::Mono;

use crate::message::{Message, Stretch, UpdateId};

/// Maximum number of arcs per split. About the square root of 300, so that two hops reach every node and no node sends
/// more than a few dozen copies. With at most this many peers, each peer is sent the update directly.
const FANOUT_MAX: usize = 20;

/// Minimum fan-out, used for large updates.
const FANOUT_MIN: usize = 4;

/// Target number of bytes that a node sends at once for one update. Larger updates get a smaller fan-out, down to
/// [`FANOUT_MIN`].
const BURST_BYTES: usize = 512 << 10;

/// How many times a small update is broadcast.
const ROUNDS: u8 = 2;

/// Maximum size of a small update. Records and revisions qualify, and sending them twice is cheaper than waiting.
const SMALL_BYTES: usize = 4 << 10;

/// Number of peers that an update's ID is announced to. An ID is 16 bytes, and peers that have the update do not
/// respond. With 3, a missed node learns the ID even if one message is lost and another of the three announcers was
/// also missed.
const NAMES_FANOUT: usize = 3;

/// How long IDs are batched before they are announced. By then nearly every member has the update and need not request
/// it.
const NAMES_DELAY: Duration = Duration::from_millis(100);

/// How long to wait for a requested update before trying another peer: a round trip over a slow link.
const ASK_TIMEOUT: Duration = Duration::from_millis(200);

/// Replaces `ASK_TIMEOUT` when flooding, multiplied by the number of requests. Requests are the normal path of large
/// updates then, and a repeated request costs another copy: time for a megabyte at 10 Mbit/s.
const FLOODED_ASK_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number of requests for one update. After that, anti-entropy has to deliver it.
const ASKS_MAX: u32 = 5;

/// Maximum bytes of updates in response to one request. The rest is requested again or arrives from other peers.
const ANSWER_BYTES_MAX: usize = 1 << 20;

/// Number of update IDs remembered for deduplication: those of a mass restart of the largest cluster.
const SEEN_MAX: usize = 16_384;

/// Maximum bytes of updates cached to serve requests.
const KEPT_BYTES_MAX: usize = 8 << 20;

/// Beyond this many bytes, updates are dropped from the cache after this time. Requests follow within seconds, so a
/// steady flow of updates need not fill the whole cache.
const KEPT_BYTES_MIN: usize = 512 << 10;
const KEPT_FOR: Duration = Duration::from_secs(60);

/// Maximum number of outstanding requests. Anti-entropy delivers any further updates.
const ASKED_MAX: usize = 1_024;

/// One node's broadcast state.
#[derive(Debug)]
pub struct Dissemination {
    me: NodeKey,
    /// Maps each ID to the number of times that the update may still be relayed for other members.
    seen: BTreeMap<UpdateId, u8>,
    seen_order: VecDeque<UpdateId>,
    kept: BTreeMap<UpdateId, Vec<u8>>,
    kept_order: VecDeque<(Mono, UpdateId)>,
    kept_bytes: usize,
    names: BTreeSet<UpdateId>,
    names_due: Option<Mono>,
    asked: BTreeMap<UpdateId, Asked>,
    is_flooding: bool,
    /// The updates to flood at the next tick, in the order of their arrival.
    unforwarded: Vec<UpdateId>,
    /// The members that are known to have each of those updates.
    senders: BTreeMap<UpdateId, BTreeSet<NodeKey>>,
}

#[derive(Debug)]
struct Asked {
    again_at: Mono,
    asks: u32,
    /// The peers that announced the ID. The last request went to the front one.
    sources: VecDeque<NodeKey>,
}

/// Messages with their recipients.
pub type Outbox = Vec<(NodeKey, Message)>;

impl Dissemination {
    pub fn new(me: NodeKey) -> Self {
        Self {
            me,
            seen: BTreeMap::new(),
            seen_order: VecDeque::new(),
            kept: BTreeMap::new(),
            kept_order: VecDeque::new(),
            kept_bytes: 0,
            names: BTreeSet::new(),
            names_due: None,
            asked: BTreeMap::new(),
            is_flooding: false,
            unforwarded: Vec::new(),
            senders: BTreeMap::new(),
        }
    }

    /// Sets whether updates are flooded, because the peers are only a few of the members.
    pub fn set_flooding(&mut self, is_flooding: bool) {
        self.is_flooding = is_flooding;
    }

    /// Broadcasts an update that originates on this node. With `acknowledge`, sends it to every connected member, and
    /// each member acknowledges once the update is on its disk.
    pub fn tell(
        &mut self,
        now: Mono,
        rng: &mut ChaCha8Rng,
        peers: &BTreeSet<NodeKey>,
        news: Vec<u8>,
        acknowledge: bool,
    ) -> (UpdateId, Outbox) {
        // The caller decides when a flooded update may be sent, so a tick must not forward it.
        let id = if self.is_flooding { self.store(now, &news) } else { self.receive(now, &news) };
        let mut outbox = Outbox::new();
        if acknowledge || self.is_flooding {
            outbox.extend(peers.iter().map(|peer| (*peer, Message::Update { news: news.clone(), acknowledge })));
        } else {
            // In a small cluster the second round would take the same paths as the first.
            let rounds = if news.len() <= SMALL_BYTES && peers.len() > FANOUT_MAX { ROUNDS } else { 1 };
            for _ in 0..rounds {
                let Some(start) = peers.iter().choose(rng) else { break };
                hand_out(rng, peers, &Stretch { from: *start, to: *start }, &[], &news, &mut outbox);
            }
        }
        (id, outbox)
    }

    /// Whether this update has not been seen yet.
    pub fn is_new(&self, news: &[u8]) -> bool {
        !self.seen.contains_key(&UpdateId::of(news))
    }

    /// Marks an update as rejected: it is not relayed, announced or examined again.
    pub fn refuse(&mut self, news: &[u8]) {
        let id = UpdateId::of(news);
        self.asked.remove(&id);
        self.see(id);
    }

    /// Accepts a validated update: caches it for requests and schedules the announcement of its ID.
    /// When flooding, schedules the update for the next tick instead.
    pub fn receive(&mut self, now: Mono, news: &[u8]) -> UpdateId {
        let id = self.store(now, news);
        if self.is_flooding {
            self.unforwarded.push(id);
            self.senders.entry(id).or_default();
        } else {
            self.names.insert(id);
            self.names_due.get_or_insert(now + NAMES_DELAY);
        }
        id
    }

    /// Records that a member has sent an update, so that it is not flooded back to that member.
    pub fn sent_by(&mut self, from: NodeKey, news: &[u8]) {
        if !self.senders.is_empty()
            && let Some(senders) = self.senders.get_mut(&UpdateId::of(news))
        {
            senders.insert(from);
        }
    }

    fn store(&mut self, now: Mono, news: &[u8]) -> UpdateId {
        let id = UpdateId::of(news);
        self.asked.remove(&id);
        self.see(id);
        self.keep(now, id, news);
        id
    }

    /// Relays an update to the members of an arc on behalf of `from`, even if the update was seen before. Sends nothing
    /// if the update was rejected or has already been relayed `ROUNDS` times, which bounds amplification.
    pub fn relay(
        &mut self,
        rng: &mut ChaCha8Rng,
        peers: &BTreeSet<NodeKey>,
        from: NodeKey,
        news: &[u8],
        stretch: &Stretch,
    ) -> Outbox {
        let id = UpdateId::of(news);
        let mut outbox = Outbox::new();
        if let Some(left) = self.seen.get_mut(&id)
            && *left > 0
            && !self.is_flooding
            && self.kept.contains_key(&id)
        {
            *left -= 1;
            hand_out(rng, peers, stretch, &[from], news, &mut outbox);
        }
        outbox
    }

    /// Handles a member's announcement of IDs. Returns a request for the unknown ones.
    pub fn heard(&mut self, now: Mono, from: NodeKey, names: &[UpdateId]) -> Option<Message> {
        let mut wanted = Vec::new();
        let again_at = now + ask_timeout(self.is_flooding, 1);
        let mut space = ASKED_MAX.saturating_sub(self.asked.len());
        for id in names.iter().filter(|id| !self.seen.contains_key(*id)) {
            match self.asked.get_mut(id) {
                Some(asked) if asked.sources.len() < NAMES_FANOUT && !asked.sources.contains(&from) => {
                    asked.sources.push_back(from);
                }
                Some(_) => {}
                None if space > 0 => {
                    space -= 1;
                    let asked = Asked { again_at, asks: 1, sources: VecDeque::from([from]) };
                    self.asked.insert(*id, asked);
                    wanted.push(*id);
                }
                None => {}
            }
        }
        (!wanted.is_empty()).then_some(Message::Ask(wanted))
    }

    /// Returns a message that asks a member again to acknowledge an update, if the update is still cached.
    pub fn ask_to_acknowledge(&self, id: &UpdateId) -> Option<Message> {
        self.kept.get(id).map(|news| Message::Update { news: news.clone(), acknowledge: true })
    }

    /// Handles a request for updates. Returns those that are still cached, up to the response size limit.
    pub fn asked(&self, names: &[UpdateId]) -> Vec<Message> {
        let names: BTreeSet<&UpdateId> = names.iter().collect();
        let mut bytes = 0;
        let fits = |news: &&Vec<u8>| {
            let first = bytes == 0;
            bytes += news.len();
            first || bytes <= ANSWER_BYTES_MAX
        };
        let kept = names.into_iter().filter_map(|id| self.kept.get(id)).take_while(fits);
        kept.map(|news| Message::Update { news: news.clone(), acknowledge: false }).collect()
    }

    /// Floods new updates, sends the announcements that are due, and retries requests that timed out.
    pub fn tick(&mut self, now: Mono, peers: &BTreeSet<NodeKey>) -> Outbox {
        let mut outbox = Outbox::new();
        for id in std::mem::take(&mut self.unforwarded) {
            let (Some(senders), Some(news)) = (self.senders.remove(&id), self.kept.get(&id)) else { continue };
            let message = match news.len() <= SMALL_BYTES {
                true => Message::Update { news: news.clone(), acknowledge: false },
                false => Message::Heard(vec![id]),
            };
            outbox.extend(peers.difference(&senders).map(|peer| (*peer, message.clone())));
        }
        if self.names_due.is_some_and(|due| due <= now) {
            self.names_due = None;
            let names: Vec<UpdateId> = std::mem::take(&mut self.names).into_iter().collect();
            outbox.extend(self.namesakes(peers).into_iter().map(|peer| (peer, Message::Heard(names.clone()))));
        }
        let mut again: BTreeMap<NodeKey, Vec<UpdateId>> = BTreeMap::new();
        self.asked.retain(|id, asked| {
            if asked.again_at > now {
                return true;
            }
            // Rotate through the sources. A sole source is retried, because the request may have been lost.
            asked.sources.rotate_left(1);
            asked.asks += 1;
            asked.again_at = now + ask_timeout(self.is_flooding, asked.asks);
            if let Some(source) = asked.sources.front().filter(|_| asked.asks <= ASKS_MAX) {
                again.entry(*source).or_default().push(*id);
            }
            asked.asks <= ASKS_MAX
        });
        outbox.extend(again.into_iter().map(|(source, ids)| (source, Message::Ask(ids))));
        outbox
    }

    /// The peers that receive this node's announcements. They are evenly spaced on the ring, starting at this node, so
    /// every node receives as many announcements as it sends. If a whole arc was missed, its announcers are in other
    /// arcs.
    fn namesakes(&self, peers: &BTreeSet<NodeKey>) -> Vec<NodeKey> {
        let onwards = peers.range(self.me..).chain(peers.range(..self.me));
        let ring: Vec<NodeKey> = onwards.filter(|peer| **peer != self.me).copied().collect();
        let count = NAMES_FANOUT.min(ring.len());
        (1..=count).map(|step| ring[(ring.len() + 1) * step / (count + 1) - 1]).collect()
    }

    /// When [`Dissemination::tick`] must be called next.
    pub fn next_deadline(&self) -> Option<Mono> {
        let asked = self.asked.values().map(|asked| asked.again_at).min();
        [self.names_due, asked].into_iter().flatten().min()
    }

    fn see(&mut self, id: UpdateId) {
        if self.seen.contains_key(&id) {
            return;
        }
        self.seen.insert(id, ROUNDS);
        self.seen_order.push_back(id);
        if self.seen_order.len() > SEEN_MAX
            && let Some(oldest) = self.seen_order.pop_front()
        {
            self.seen.remove(&oldest);
        }
    }

    fn keep(&mut self, now: Mono, id: UpdateId, news: &[u8]) {
        if self.kept.insert(id, news.to_vec()).is_none() {
            self.kept_order.push_back((now, id));
            self.kept_bytes += news.len();
        }
        while let Some(&(at, oldest)) = self.kept_order.front()
            && self.kept_bytes > if now.since(at) > KEPT_FOR { KEPT_BYTES_MIN } else { KEPT_BYTES_MAX }
        {
            self.kept_order.pop_front();
            self.kept_bytes -= self.kept.remove(&oldest).map_or(0, |news| news.len());
        }
    }
}

/// How long to wait for the response to the request with this number.
fn ask_timeout(is_flooding: bool, asks: u32) -> Duration {
    if is_flooding { FLOODED_ASK_TIMEOUT * asks } else { ASK_TIMEOUT }
}

/// Sends an update to each member of an arc, or splits the arc and picks one relay for each part.
fn hand_out(
    rng: &mut ChaCha8Rng,
    peers: &BTreeSet<NodeKey>,
    stretch: &Stretch,
    except: &[NodeKey],
    news: &[u8],
    outbox: &mut Outbox,
) {
    let Stretch { from, to } = *stretch;
    let wrapped = (from >= to).then(|| peers.range(..to)).into_iter().flatten();
    let upper = if from < to { peers.range(from..to) } else { peers.range(from..) };
    let members: Vec<NodeKey> = upper.chain(wrapped).filter(|peer| !except.contains(peer)).copied().collect();
    let fanout = (BURST_BYTES / news.len().max(1)).clamp(FANOUT_MIN, FANOUT_MAX);
    if members.len() <= fanout {
        outbox.extend(members.iter().map(|peer| (*peer, Message::Update { news: news.to_vec(), acknowledge: false })));
        return;
    }
    // The parts are contiguous: a member that this node does not know may be known to the relay of its part.
    let bound = |part: usize| members.len() * part / fanout;
    for part in 0..fanout {
        let stretch = Stretch {
            from: if part == 0 { from } else { members[bound(part)] },
            to: if part + 1 == fanout { to } else { members[bound(part + 1)] },
        };
        let relay = members[bound(part)..bound(part + 1)].choose(rng).expect("there are more members than parts");
        outbox.push((*relay, Message::Relay { news: news.to_vec(), stretch }));
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    struct Net {
        nodes: BTreeMap<NodeKey, Dissemination>,
        rng: ChaCha8Rng,
        reached: BTreeSet<NodeKey>,
        copies: usize,
    }

    fn key(node: u16) -> NodeKey {
        NodeKey(*blake3::hash(&node.to_be_bytes()).as_bytes())
    }

    impl Net {
        fn new(count: u16) -> Self {
            let nodes = (0..count).map(|n| (key(n), Dissemination::new(key(n)))).collect();
            Self { nodes, rng: ChaCha8Rng::seed_from_u64(3), reached: BTreeSet::new(), copies: 0 }
        }

        fn peers_of(&self, node: &NodeKey) -> BTreeSet<NodeKey> {
            self.nodes.keys().filter(|key| *key != node).copied().collect()
        }

        /// Delivers messages until none is in flight. `lost` decides for each message whether it is dropped.
        fn deliver(&mut self, now: Mono, from: NodeKey, outbox: Outbox, lost: &mut dyn FnMut(&mut ChaCha8Rng) -> bool) {
            let mut mail: VecDeque<_> = outbox.into_iter().map(|(to, message)| (from, to, message)).collect();
            while let Some((from, to, message)) = mail.pop_front() {
                if lost(&mut self.rng) {
                    continue;
                }
                let peers = self.peers_of(&to);
                let node = self.nodes.get_mut(&to).unwrap();
                let answers: Outbox = match message {
                    Message::Update { news, .. } => {
                        self.copies += 1;
                        self.reached.insert(to);
                        node.receive(now, &news);
                        Outbox::new()
                    }
                    Message::Relay { news, stretch } => {
                        self.copies += 1;
                        self.reached.insert(to);
                        node.receive(now, &news);
                        node.relay(&mut self.rng, &peers, from, &news, &stretch)
                    }
                    Message::Heard(names) => node.heard(now, from, &names).map(|ask| (from, ask)).into_iter().collect(),
                    Message::Ask(names) => node.asked(&names).into_iter().map(|news| (from, news)).collect(),
                    other => panic!("unexpected {other:?}"),
                };
                mail.extend(answers.into_iter().map(|(next, message)| (to, next, message)));
            }
        }

        fn tell(&mut self, news: Vec<u8>, lost: &mut dyn FnMut(&mut ChaCha8Rng) -> bool) {
            let origin = key(0);
            let peers = self.peers_of(&origin);
            let node = self.nodes.get_mut(&origin).unwrap();
            let (_, outbox) = node.tell(Mono(0), &mut self.rng, &peers, news, false);
            self.reached.insert(origin);
            self.deliver(Mono(0), origin, outbox, lost);
        }

        /// Runs announcements and requests for four seconds.
        fn settle(&mut self, lost: &mut dyn FnMut(&mut ChaCha8Rng) -> bool) {
            for step in 1..40 {
                for key in self.nodes.keys().copied().collect::<Vec<_>>() {
                    let peers = self.peers_of(&key);
                    let node = self.nodes.get_mut(&key).unwrap();
                    let outbox = node.tick(Mono(step * 100), &peers);
                    self.deliver(Mono(step * 100), key, outbox, lost);
                }
            }
        }
    }

    #[test]
    fn small_updates_reach_everybody_twice_and_large_updates_once() {
        for (count, len, copies) in
            [(5, 10, 4), (21, 10, 20), (100, 10, 2 * 99), (1_000, 10, 2 * 999), (300, 100_000, 299)]
        {
            let mut net = Net::new(count);
            net.tell(vec![7; len], &mut |_| false);
            assert_eq!(net.reached.len(), usize::from(count), "{count} nodes, {len} bytes");
            // With more than two hops, a copy may go back to a node earlier on its path.
            let more = net.copies - copies;
            assert!(more <= copies / 20, "{count} nodes, {len} bytes: {} copies", net.copies);
        }
    }

    #[test]
    fn nobody_sends_more_of_large_updates_than_it_can() {
        let mut net = Net::new(300);
        let peers = net.peers_of(&key(0));
        let node = net.nodes.get_mut(&key(0)).unwrap();
        let (_, outbox) = node.tell(Mono(0), &mut net.rng, &peers, vec![7; 4 << 20], false);
        assert_eq!(outbox.len(), FANOUT_MIN);
    }

    #[test]
    fn who_was_missed_hears_the_name_and_asks() {
        use rand::RngExt;
        for count in [3, 5, 100] {
            let mut net = Net::new(count);
            let mut lost = |rng: &mut ChaCha8Rng| rng.random_bool(0.2);
            net.tell(b"news".to_vec(), &mut lost);
            assert!(count < 100 || net.reached.len() < 100, "something was lost");
            net.settle(&mut lost);
            assert_eq!(net.reached.len(), usize::from(count));
        }
    }

    #[test]
    fn members_that_a_lost_relay_has_missed_get_the_update_from_others() {
        let mut net = Net::new(100);
        let mut sent = 0;
        // Drop the first copy, and with it all copies that would have been relayed from it.
        net.tell(vec![7; SMALL_BYTES + 1], &mut |_| {
            sent += 1;
            sent == 1
        });
        assert!((4..=5).contains(&(100 - net.reached.len())), "a twentieth was left out");
        net.settle(&mut |_| false);
        assert_eq!(net.reached.len(), 100);
    }

    #[test]
    fn an_update_is_passed_on_as_often_as_it_goes_round_and_a_refused_update_never() {
        let mut node = Dissemination::new(key(0));
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let peers: BTreeSet<_> = (1..9).map(key).collect();
        let ring = Stretch { from: key(3), to: key(3) };
        node.receive(Mono(0), b"good");
        for _ in 0..ROUNDS {
            let told: BTreeSet<_> =
                node.relay(&mut rng, &peers, key(1), b"good", &ring).into_iter().map(|(to, _)| to).collect();
            assert_eq!(told, (2..9).map(key).collect(), "everybody but the one who asked for it");
        }
        assert!(node.relay(&mut rng, &peers, key(1), b"good", &ring).is_empty());
        node.refuse(b"bad");
        assert!(node.relay(&mut rng, &peers, key(1), b"bad", &ring).is_empty());
        assert!(node.relay(&mut rng, &peers, key(1), b"never seen", &ring).is_empty());
    }

    #[test]
    fn a_question_that_is_not_answered_goes_to_others_and_ends() {
        let mut node = Dissemination::new(key(0));
        let peers: BTreeSet<_> = (1..9).map(key).collect();
        let id = UpdateId([1; 16]);
        assert_eq!(node.heard(Mono(0), key(1), &[id]), Some(Message::Ask(vec![id])));
        assert_eq!(node.heard(Mono(1), key(2), &[id]), None, "it was asked for just now");
        let mut asked = Vec::new();
        while let Some(due) = node.next_deadline() {
            asked.extend(node.tick(due, &peers).into_iter().map(|(to, _)| to));
        }
        assert_eq!(asked, [key(2), key(1), key(2), key(1)]);
        assert!(node.heard(Mono(5_000), key(3), &[id]).is_some(), "a later announcer is asked again");
    }

    #[test]
    fn a_flood_skips_the_senders_and_carries_only_the_id_of_a_large_update() {
        let mut node = Dissemination::new(key(0));
        node.set_flooding(true);
        let peers: BTreeSet<_> = (1..4).map(key).collect();
        let large = vec![7; SMALL_BYTES + 1];
        for news in [&b"small"[..], &large] {
            node.receive(Mono(0), news);
            node.sent_by(key(1), news);
            node.sent_by(key(2), news);
        }
        let small = Message::Update { news: b"small".to_vec(), acknowledge: false };
        let named = Message::Heard(vec![UpdateId::of(&large)]);
        assert_eq!(node.tick(Mono(0), &peers), [(key(3), small), (key(3), named)]);
        assert_eq!(node.next_deadline(), None);
        node.heard(Mono(0), key(1), &[UpdateId([1; 16])]);
        assert_eq!(node.next_deadline(), Some(Mono(0) + FLOODED_ASK_TIMEOUT));
    }

    #[test]
    fn memory_and_answers_are_bounded() {
        let mut node = Dissemination::new(key(0));
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let mut ids = Vec::new();
        for n in 0..SEEN_MAX as u32 + 100 {
            let news = [&n.to_be_bytes()[..], &[0; 1000]].concat();
            ids.push(node.tell(Mono(0), &mut rng, &BTreeSet::new(), news, false).0);
        }
        assert_eq!(node.seen.len(), SEEN_MAX);
        assert!(node.kept_bytes <= KEPT_BYTES_MAX);
        assert_eq!(node.kept.len(), node.kept_order.len());
        assert_eq!(node.asked(&ids).len(), ANSWER_BYTES_MAX / 1004);
        let last = *ids.last().unwrap();
        assert_eq!(node.asked(&[last; 50]).len(), 1);
        assert!(node.kept_bytes > KEPT_BYTES_MIN);
        node.receive(Mono(0) + 2 * KEPT_FOR, b"later");
        assert!(node.kept_bytes <= KEPT_BYTES_MIN);
    }
}
