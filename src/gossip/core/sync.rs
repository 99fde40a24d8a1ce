//! Anti-entropy: two nodes find their differences and transfer only those. Pure.
//!
//! A round: *roots* (if equal, the round ends) → *bucket hashes* of the trees that differ → the sender's *states* in
//! the buckets that differ → a *repair* with what the peer lacks, and a *want* for what this node lacks → the peer's
//! *repair*. Each repair has a size budget. If more data remains, the receiver starts the next round immediately, so a
//! node that was away for long catches up exactly as fast as it can process the data.
//!
//! A round starts every ten seconds with a random member, and soon with each newly connected member, one at a time,
//! whichever side starts it. When a partition heals, a node that has caught up from one peer is already in sync with
//! the next, which costs 75 bytes. If all rounds started at once, every peer would send the same data.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use rand::RngExt;
use rand::seq::IteratorRandom;
use rand_chacha::ChaCha8Rng;

use narun_core::ids::NodeKey;
use narun_core::time::Mono;
use narun_crdt::catalog::{Catalog, DocKey, DocState, Forgotten};
use narun_crdt::roster::{Roster, Stamp, parse_record_key};
use narun_crdt::tree::HashTree;

use crate::message::{Message, RecordState, Tombstone, Which};

/// How often each node starts a round with a random member.
pub const SYNC_PERIOD: Duration = Duration::from_secs(10);

/// How many bytes of documents and records one repair carries, unless a single document is larger.
pub const REPAIR_BYTES_MAX: usize = 256 << 10;

/// Maximum number of states in one message. The remaining buckets are left to the next round.
pub const STATES_MAX: usize = 2_000;

/// Minimum interval between rounds with newly connected members. Most of a round is over by then.
pub const ROUND_PAUSE: Duration = Duration::from_millis(100);

/// A round that a member starts within this time after this node started one with that member counts as simultaneous.
/// No link has a higher latency.
pub const CROSSING: Duration = Duration::from_millis(500);

/// Schedules the rounds and chooses their peers.
#[derive(Debug)]
pub struct Rounds {
    /// Connected peers that have not had a round yet, oldest first.
    met: VecDeque<NodeKey>,
    begun: Option<Mono>,
    /// The peer and start time of the last round, until the peer responds.
    open: Option<(NodeKey, Mono)>,
    /// Rounds that members started before their turn.
    early: BTreeMap<NodeKey, Roots>,
    next: Mono,
}

/// The roots of a node's hash trees, which start a round.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Roots {
    pub catalog: [u8; 32],
    pub roster: [u8; 32],
}

/// What to send to the peer whose turn has come.
#[derive(PartialEq, Eq, Debug)]
pub enum Turn {
    /// This node's roots.
    Start,
    /// The response to the roots that the peer has sent.
    Answer(Roots),
}

impl Rounds {
    /// The first round is due at once.
    pub fn new(now: Mono) -> Self {
        Self { met: VecDeque::new(), begun: None, open: None, early: BTreeMap::new(), next: now }
    }

    /// Whether a peer is waiting for its turn.
    pub fn is_waiting(&self, peer: &NodeKey) -> bool {
        self.met.contains(peer)
    }

    /// Defers a round that a member has started until its turn.
    pub fn answer_later(&mut self, peer: NodeKey, roots: Roots) {
        self.early.insert(peer, roots);
    }

    /// Schedules a round with a peer soon.
    pub fn hurry(&mut self, now: Mono, peer: NodeKey) {
        if !self.met.contains(&peer) {
            self.met.push_back(peer);
        }
        self.next = self.next.min(self.begun.map_or(now, |begun| (begun + ROUND_PAUSE).max(now)));
    }

    /// Returns the peer whose turn it is, if a round is due and any peer is connected.
    pub fn begin(&mut self, now: Mono, rng: &mut ChaCha8Rng, connected: &BTreeSet<NodeKey>) -> Option<(NodeKey, Turn)> {
        if now < self.next {
            return None;
        }
        self.met.retain(|peer| connected.contains(peer) || self.early.contains_key(peer));
        let peer = self.met.pop_front().or_else(|| connected.iter().choose(rng).copied());
        // 10% jitter, so that nodes that started together do not stay synchronised.
        let period = SYNC_PERIOD.mul_f64(rng.random_range(0.9..1.1));
        self.next = now + if self.met.is_empty() { period } else { ROUND_PAUSE };
        let peer = peer?;
        self.begun = Some(now);
        if let Some(roots) = self.early.remove(&peer) {
            return Some((peer, Turn::Answer(roots)));
        }
        self.open = Some((peer, now));
        Some((peer, Turn::Start))
    }

    /// Whether a round that `peer` started should continue. If both nodes started a round simultaneously, as they do
    /// when they connect, only the round of the lower key continues; otherwise everything would be sent twice.
    pub fn continues(&self, now: Mono, me: NodeKey, peer: NodeKey) -> bool {
        let crossed = self.open.is_some_and(|(with, at)| with == peer && now.since(at) < CROSSING);
        !(crossed && me < peer)
    }

    /// Records that a member responded to this node's round.
    pub fn answered(&mut self, peer: &NodeKey) {
        self.open.take_if(|(with, _)| with == peer);
    }

    /// When [`Rounds::begin`] must be called next.
    pub fn next_deadline(&self) -> Mono {
        self.next
    }
}

/// The first message of a round.
pub fn roots(catalog: &Catalog, roster: &Roster) -> Message {
    Message::Roots { catalog: catalog.tree().root(), roster: roster.tree().root() }
}

/// Responds to a peer's roots. Returns nothing if both are equal to this node's.
pub fn compare_roots(catalog: &Catalog, roster: &Roster, theirs: (&[u8; 32], &[u8; 32])) -> Vec<Message> {
    let mut answers = Vec::new();
    if catalog.tree().root() != *theirs.0 {
        answers.push(Message::Buckets { which: Which::Catalog, hashes: catalog.tree().bucket_hashes() });
    }
    if roster.tree().root() != *theirs.1 {
        answers.push(Message::Buckets { which: Which::Roster, hashes: roster.tree().bucket_hashes() });
    }
    answers
}

/// Responds to bucket hashes with this node's states in the buckets that differ.
pub fn compare_buckets(catalog: &Catalog, roster: &Roster, which: Which, theirs: &[u8]) -> Option<Message> {
    match which {
        Which::Catalog => {
            let buckets = within_limit(catalog.tree(), theirs);
            let states = buckets
                .iter()
                .flat_map(|b| catalog.tree().items(*b))
                .filter_map(|(key, _)| DocKey::from_bytes(key).map(|key| catalog.state(&key)));
            let states = states.collect();
            (!buckets.is_empty()).then_some(Message::Documents { buckets, states })
        }
        Which::Roster => {
            let buckets = within_limit(roster.tree(), theirs);
            let states = buckets.iter().flat_map(|b| roster.tree().items(*b)).map(|(key, _)| record_state(roster, key));
            let states = states.collect();
            (!buckets.is_empty()).then_some(Message::Records { buckets, states })
        }
    }
}

/// The differing buckets, limited to those whose states fit in one message.
fn within_limit(tree: &HashTree, theirs: &[u8]) -> Vec<u8> {
    let mut states = 0;
    let fits = |bucket: &u8| {
        let first = states == 0;
        states += tree.items(*bucket).count();
        first || states <= STATES_MAX
    };
    tree.differing(theirs).into_iter().take_while(fits).collect()
}

/// Which documents a node sends to a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Offer {
    /// Everything that the peer lacks.
    Everything,
    /// Only changes to documents that the peer has. The others may have been deleted without this node's knowledge.
    WhatBothHold,
}

/// Responds to the peer's document states with what the peer lacks, what this node lacks, and what this node has
/// purged.
pub fn compare_documents(catalog: &Catalog, buckets: &[u8], theirs: &[DocState], offer: Offer) -> Vec<Message> {
    let known: BTreeSet<&DocKey> = theirs.iter().map(|state| &state.key).collect();
    let mut repair = Repair { offer, ..Repair::default() };
    let mut wanted = Vec::new();
    let mut forgotten = Vec::new();
    for state in theirs {
        if catalog.get(&state.key).is_none()
            && let Some(tombstone) = tombstone(catalog, &state.key)
        {
            // The document may have been written since. The peer checks that, and sends the document if so.
            forgotten.push(tombstone);
        } else if catalog.state(&state.key) != *state {
            wanted.push(catalog.state(&state.key));
            repair.add_document(catalog, state);
        }
    }
    for (key, _) in buckets.iter().flat_map(|bucket| catalog.tree().items(*bucket)) {
        if let Some(key) = DocKey::from_bytes(key).filter(|key| !known.contains(key)) {
            repair.add_document(catalog, &DocState::nothing(key));
        }
    }
    let mut answers = repair.into_message().into_iter().collect::<Vec<_>>();
    if !wanted.is_empty() {
        answers.push(Message::Want { documents: wanted, records: Vec::new() });
    }
    if !forgotten.is_empty() {
        answers.push(Message::Forgotten(forgotten));
    }
    answers
}

/// Lists the documents that this node has but does not offer, so that the peer can report which of them were deleted.
pub fn withheld(catalog: &Catalog, buckets: &[u8], theirs: &[DocState]) -> Option<Message> {
    let known: BTreeSet<&DocKey> = theirs.iter().map(|state| &state.key).collect();
    let items = buckets.iter().flat_map(|bucket| catalog.tree().items(*bucket));
    let keys = items.filter_map(|(key, _)| DocKey::from_bytes(key)).filter(|key| !known.contains(key));
    let states: Vec<DocState> = keys.map(|key| catalog.state(&key)).collect();
    (!states.is_empty()).then_some(Message::Documents { buckets: Vec::new(), states })
}

/// Responds to the peer's record states with what the peer lacks and what this node lacks.
pub fn compare_records(roster: &Roster, buckets: &[u8], theirs: &[RecordState]) -> Vec<Message> {
    let known: BTreeMap<&[u8], Stamp> = theirs.iter().map(|state| (&state.key[..], state.stamp)).collect();
    let mut repair = Repair::default();
    for (key, _) in buckets.iter().flat_map(|bucket| roster.tree().items(*bucket)) {
        repair.add_record(
            roster,
            &RecordState { key: key.clone(), stamp: known.get(&key[..]).copied().unwrap_or_default() },
        );
    }
    let wanted: Vec<_> =
        theirs.iter().filter(|theirs| is_newer(roster, theirs)).map(|state| record_state(roster, &state.key)).collect();
    let mut answers = repair.into_message().into_iter().collect::<Vec<_>>();
    if !wanted.is_empty() {
        answers.push(Message::Want { documents: Vec::new(), records: wanted });
    }
    answers
}

/// Whether another node has newer records than this one.
pub fn lacks_records(roster: &Roster, theirs: &[RecordState]) -> bool {
    theirs.iter().any(|theirs| is_newer(roster, theirs))
}

fn is_newer(roster: &Roster, theirs: &RecordState) -> bool {
    record_state(roster, &theirs.key).stamp < theirs.stamp
}

/// The tombstone of a document that this node has purged.
pub fn tombstone(catalog: &Catalog, key: &DocKey) -> Option<Tombstone> {
    let Forgotten { version, revisions, epoch, .. } = catalog.forgotten(key)?;
    Some(Tombstone { key: key.clone(), version: *version, revisions: revisions.clone(), epoch: *epoch })
}

/// Responds to a `Want`.
pub fn supply(
    catalog: &Catalog,
    roster: &Roster,
    documents: &[DocState],
    records: &[RecordState],
    offer: Offer,
) -> Option<Message> {
    let mut repair = Repair { offer, ..Repair::default() };
    for state in documents {
        repair.add_document(catalog, state);
    }
    for state in records {
        repair.add_record(roster, state);
    }
    repair.into_message()
}

fn record_state(roster: &Roster, key: &[u8]) -> RecordState {
    let stamp = parse_record_key(key).and_then(|(node, subject)| roster.stamp(&node, &subject));
    RecordState { key: key.to_vec(), stamp: stamp.unwrap_or_default() }
}

/// A repair that is being filled up to its budget.
struct Repair {
    offer: Offer,
    documents: Vec<narun_crdt::catalog::DocDelta>,
    records: Vec<narun_crdt::admission::Signed>,
    bytes: usize,
    more: bool,
}

impl Default for Repair {
    fn default() -> Self {
        Self { offer: Offer::Everything, documents: Vec::new(), records: Vec::new(), bytes: 0, more: false }
    }
}

impl Repair {
    fn add_document(&mut self, catalog: &Catalog, theirs: &DocState) {
        let is_held_by_both = !theirs.heads.is_empty();
        if !(is_held_by_both || self.offer == Offer::Everything) || self.is_full() {
            return;
        }
        if let Some(delta) = catalog.since(theirs) {
            self.bytes += delta.changes.len();
            self.documents.push(delta);
        }
    }

    fn add_record(&mut self, roster: &Roster, theirs: &RecordState) {
        let Some((node, subject)) = parse_record_key(&theirs.key) else { return };
        if roster.stamp(&node, &subject).is_none_or(|stamp| stamp <= theirs.stamp) || self.is_full() {
            return;
        }
        if let Some(signed) = roster.signed(&node, &subject) {
            self.bytes += signed.body.len();
            self.records.push(signed.clone());
        }
    }

    fn is_full(&mut self) -> bool {
        self.more |= self.bytes >= REPAIR_BYTES_MAX;
        self.more
    }

    fn into_message(self) -> Option<Message> {
        let Self { documents, records, more, .. } = self;
        (!documents.is_empty() || !records.is_empty()).then_some(Message::Repair { documents, records, more })
    }
}

#[cfg(test)]
mod tests {
    use narun_core::ids::ServiceName;
    use narun_crdt::document::Actor;
    use narun_crdt::roster::{Holdings, Subject};
    use narun_crdt::testing::HashSignatures;

    use super::*;

    struct Side {
        key: NodeKey,
        catalog: Catalog,
        roster: Roster,
    }

    impl Side {
        fn new(node: u8) -> Self {
            Self { key: NodeKey([node; 32]), catalog: Catalog::default(), roster: Roster::default() }
        }

        fn actor(&self) -> Actor {
            Actor { key: self.key, boot: 1 }
        }

        fn put(&mut self, name: &str, body: &[u8]) {
            let key = DocKey::service(&ServiceName::new(name).unwrap());
            let actor = self.actor();
            self.catalog.put_revision(&key, actor, |_| body.to_vec());
        }

        fn say(&mut self, version: u64) {
            let stamp = Stamp { boot: 1, version };
            self.roster.write(&HashSignatures(self.key), Subject::holdings(), stamp, Some(&Holdings { blobs: vec![] }));
        }

        fn answer(&mut self, message: Message) -> Vec<Message> {
            match message {
                Message::Roots { catalog, roster } => compare_roots(&self.catalog, &self.roster, (&catalog, &roster)),
                Message::Buckets { which, hashes } => {
                    compare_buckets(&self.catalog, &self.roster, which, &hashes).into_iter().collect()
                }
                Message::Documents { buckets, states } => {
                    compare_documents(&self.catalog, &buckets, &states, Offer::Everything)
                }
                Message::Records { buckets, states } => compare_records(&self.roster, &buckets, &states),
                Message::Want { documents, records } => {
                    supply(&self.catalog, &self.roster, &documents, &records, Offer::Everything).into_iter().collect()
                }
                Message::Repair { documents, records, more } => {
                    for delta in &documents {
                        self.catalog.merge(delta).unwrap();
                    }
                    for signed in &records {
                        self.roster.take(&HashSignatures(self.key), signed);
                    }
                    if more { vec![roots(&self.catalog, &self.roster)] } else { vec![] }
                }
                Message::Forgotten(_) => vec![],
                other => panic!("unexpected {other:?}"),
            }
        }
    }

    /// Runs one round and returns the number of messages and bytes sent.
    fn round(a: &mut Side, b: &mut Side) -> (usize, usize) {
        let mut mail = std::collections::VecDeque::from([(false, roots(&a.catalog, &a.roster))]);
        let (mut messages, mut bytes) = (0, 0);
        while let Some((to_a, message)) = mail.pop_front() {
            messages += 1;
            assert!(messages < 10_000, "the round does not end");
            let encoded = message.encode();
            bytes += encoded.len();
            if let Message::Repair { documents, .. } = &message {
                let largest = documents.iter().map(|delta| delta.changes.len()).max().unwrap_or(0);
                let space = REPAIR_BYTES_MAX + largest + 200 * documents.len();
                assert!(encoded.len() <= space, "a repair of {} bytes", encoded.len());
            }
            let side = if to_a { &mut *a } else { &mut *b };
            mail.extend(side.answer(Message::decode(&encoded).unwrap()).into_iter().map(|answer| (!to_a, answer)));
        }
        (messages, bytes)
    }

    fn equal(a: &Side, b: &Side) -> bool {
        a.catalog.tree().root() == b.catalog.tree().root() && a.roster.tree().root() == b.roster.tree().root()
    }

    #[test]
    fn equal_nodes_find_out_with_one_small_message() {
        let (mut a, mut b) = (Side::new(1), Side::new(2));
        for n in 0..50 {
            a.put(&format!("s{n}"), &[n]);
        }
        round(&mut a, &mut b);
        let (messages, bytes) = round(&mut a, &mut b);
        assert_eq!(messages, 1);
        assert!(bytes < 100, "{bytes} bytes");
    }

    #[test]
    fn both_get_what_they_lack_in_one_round() {
        let (mut a, mut b) = (Side::new(1), Side::new(2));
        for n in 0..40 {
            a.put(&format!("a{n}"), &[n]);
            b.put(&format!("b{n}"), &[n]);
        }
        a.put("both", b"from a");
        b.put("both", b"from b");
        a.say(1);
        b.say(1);
        round(&mut a, &mut b);
        assert!(equal(&a, &b));
        assert_eq!(a.catalog.tree().len(), 81);
        assert_eq!(a.roster.tree().len(), 2);
    }

    #[test]
    fn one_change_among_many_moves_little() {
        let (mut a, mut b) = (Side::new(1), Side::new(2));
        for n in 0..500 {
            a.put(&format!("s{n}"), &[7; 400]);
        }
        round(&mut a, &mut b);
        assert!(equal(&a, &b));
        b.put("s7", b"changed");
        b.say(5);
        let (_, bytes) = round(&mut a, &mut b);
        assert!(equal(&a, &b));
        assert!(bytes < 8_000, "{bytes} bytes for one change");
    }

    #[test]
    fn one_who_was_away_catches_up_within_the_budget_of_each_message() {
        let (mut a, mut b) = (Side::new(1), Side::new(2));
        for n in 0..60_u8 {
            // Incompressible bytes; otherwise all documents would fit in one repair.
            let mut body = vec![0; 20_000];
            blake3::Hasher::new().update(&[n]).finalize_xof().fill(&mut body);
            a.put(&format!("s{n}"), &body);
        }
        let (messages, bytes) = round(&mut a, &mut b);
        assert!(equal(&a, &b));
        assert!(bytes > 4 * REPAIR_BYTES_MAX, "it took several repairs: {bytes} bytes in {messages} messages");
    }

    #[test]
    fn rounds_with_many_who_connect_at_once_begin_one_after_the_other() {
        use rand::SeedableRng;
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let peers: BTreeSet<NodeKey> = (1..=50).map(|n| NodeKey([n; 32])).collect();
        let mut rounds = Rounds::new(Mono(0));
        assert_eq!(rounds.begin(Mono(0), &mut rng, &BTreeSet::new()), None, "nobody is there");
        for peer in &peers {
            rounds.hurry(Mono(1_000), *peer);
        }
        assert_eq!(rounds.next_deadline(), Mono(1_000), "the first one waits for nothing");
        let mut begun = Vec::new();
        while begun.len() < peers.len() {
            let now = rounds.next_deadline();
            begun.push((now, rounds.begin(now, &mut rng, &peers).expect("a peer is connected").0));
        }
        assert!(begun.windows(2).all(|pair| pair[1].0.since(pair[0].0) == ROUND_PAUSE));
        assert_eq!(begun.iter().map(|(_, peer)| *peer).collect::<BTreeSet<_>>(), peers);
        let last = begun.last().expect("there were fifty").0;
        assert!(rounds.next_deadline().since(last) >= SYNC_PERIOD.mul_f64(0.9));
    }

    #[test]
    fn a_round_that_a_peer_starts_early_is_answered_in_its_turn() {
        use rand::SeedableRng;
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let (first, second, roots) = (NodeKey([1; 32]), NodeKey([2; 32]), Roots { catalog: [1; 32], roster: [2; 32] });
        let peers = BTreeSet::from([first, second]);
        let mut rounds = Rounds::new(Mono(0));
        rounds.answer_later(first, roots.clone());
        peers.iter().for_each(|peer| rounds.hurry(Mono(5), *peer));
        assert_eq!(rounds.begin(Mono(5), &mut rng, &peers), Some((first, Turn::Answer(roots.clone()))));
        assert!(!rounds.is_waiting(&first) && rounds.is_waiting(&second));
        rounds.answer_later(second, roots.clone());
        assert_eq!(rounds.begin(Mono(6), &mut rng, &peers), None);
        assert_eq!(rounds.begin(Mono(5) + ROUND_PAUSE, &mut rng, &peers), Some((second, Turn::Answer(roots))));
        assert!(rounds.next_deadline() > Mono(5_000), "each peer has one round, not two");
    }

    #[test]
    fn of_two_rounds_that_cross_one_continues() {
        use rand::SeedableRng;
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let (lesser, greater) = (NodeKey([1; 32]), NodeKey([2; 32]));
        let mut begun = |with: NodeKey| {
            let mut rounds = Rounds::new(Mono(0));
            rounds.hurry(Mono(0), with);
            assert_eq!(rounds.begin(Mono(0), &mut rng, &BTreeSet::from([with])), Some((with, Turn::Start)));
            rounds
        };
        let (mut of_lesser, of_greater) = (begun(greater), begun(lesser));
        assert!(!of_lesser.continues(Mono(20), lesser, greater));
        assert!(of_greater.continues(Mono(20), greater, lesser));
        // A round that arrives after the response, or after the window, is a separate round.
        assert!(of_lesser.continues(Mono(600), lesser, greater));
        of_lesser.answered(&greater);
        assert!(of_lesser.continues(Mono(30), lesser, greater));
    }

    #[test]
    fn garbage_is_answered_without_harm() {
        let mut a = Side::new(1);
        a.put("web", b"x");
        a.answer(Message::Buckets { which: Which::Catalog, hashes: vec![1, 2, 3] });
        a.answer(Message::Records {
            buckets: vec![9, 9],
            states: vec![RecordState { key: vec![1], stamp: Stamp::default() }],
        });
        a.answer(Message::Want {
            documents: vec![],
            records: vec![RecordState { key: vec![], stamp: Stamp::default() }],
        });
        let web = DocKey::checked("service/web").unwrap();
        let odd = DocState { key: web, epoch: Default::default(), heads: vec![1, 2, 3] };
        a.answer(Message::Documents { buckets: vec![], states: vec![odd] });
    }
}
