//! One named thing as an Automerge document. Pure.
//!
//! ROOT keys: `r/<n>-<hash8>` holds an immutable revision as one scalar of bytes, `current` names the one that counts,
//! `deleted_at` marks a tombstone, `released/<n>-<hash8>` a revision whose blobs were given up.
//! Fields stand on ROOT because two nodes that create a nested map at once would lose one map
//! whole. Two deploys on two sides of a partition both write `current`: Automerge's own order picks the same one everywhere.
//!
//! # Deletions
//!
//! A deletion covers the revisions that its author had seen. A thing is deleted where all of its revisions are covered; one that
//! was written at the same time elsewhere keeps it alive, whatever the clocks say ([`Document::settle`]).
//!
//! # Size
//!
//! Automerge cannot drop history, so a long one is ended by *compaction*: a new document under a greater [`Epoch`], made by
//! a rule that gives every node the same bytes. Documents of different epochs never merge; the greater one wins, and what only
//! the loser holds is added again ([`Document::adopt`]).
//!
//! So a document stays below [`DOCUMENT_LEN_MAX`], however often it is changed. A revision has at most [`REVISION_LEN_MAX`]
//! bytes, which is checked before it is written. The kept ones have [`KEPT_LEN_MAX`] together, beside the newest and the current
//! one, which are always kept: 3.7 MiB at most. The node that writes ends the history once it is longer than twice the kept
//! revisions and [`HISTORY_LEN_MIN`], or unpacks to [`UNPACKED_FACTOR`] times as much; that sends the kept revisions once for at least as many bytes of changes, so that a change
//! costs a few times its own size on average. Where copies meet whose changes are too long together, each node ends the history of
//! what it has merged. Nothing is refused when it is read.

use std::collections::{BTreeMap, BTreeSet};

use automerge::legacy::{Key, OpType};
use automerge::transaction::{CommitOptions, Transactable};
use automerge::{ActorId, Automerge, ChangeHash, LoadOptions, ObjId, ROOT, ReadDoc, ScalarValue, Value};

pub use super::past::Outlived;
use super::past::Past;
use super::tree::Version;
use crate::ids::NodeKey;
use crate::time::Wall;

/// How many revisions of a thing are kept: enough to see what was changed lately and to go back a few steps.
pub const REVISIONS_MAX: usize = 20;

/// Up to how many bytes the kept revisions have together, beside the newest and the current one: all 20 of a specification of
/// 32 KiB, which few have, and three of the largest. They are sent to every node whenever a history is ended.
pub const KEPT_LEN_MAX: usize = 640 << 10;

/// Largest revision that is written, in bytes. The arguments and the environment of a specification have 192 KiB at most, and up
/// to six times that as JSON.
pub const REVISION_LEN_MAX: usize = 3 << 19;

/// Largest document after a change, in bytes. Versions before 0.5 end above 6 MiB, and a message between members has at most 8.
pub const DOCUMENT_LEN_MAX: usize = 4 << 20;

/// Up to which length a history is left alone, in bytes: some hundred changes of a small thing. Housekeeping ends those.
pub(super) const HISTORY_LEN_MIN: usize = 64 << 10;

/// How many times as long as its content and [`HISTORY_LEN_MIN`] a document may be in memory. Environments pack well: a thousand
/// similar changes of 200 KB take a megabyte on disk, and each further change would unpack all of them.
const UNPACKED_FACTOR: usize = 4;

/// Where [`Past`] stands in a document.
const PAST: &str = "past";

/// Before the name of a revision whose blobs were given up.
const RELEASED: &str = "released/";

/// How often a document was compacted, and out of what. The greater one wins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Epoch {
    /// 0 for a document that never was compacted.
    #[n(0)]
    pub number: u64,
    /// The hash of the heads that were compacted.
    #[n(1)]
    #[cbor(with = "minicbor::bytes")]
    pub basis: [u8; 32],
}

/// Who writes: a node in one of its lives. Never used again after a restart, since Automerge cannot merge two histories of one
/// actor.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Actor {
    /// The node.
    pub key: NodeKey,
    /// Its boot counter, durable before the first word.
    pub boot: u64,
}

impl Actor {
    fn id(self) -> ActorId {
        let mut bytes = self.key.0.to_vec();
        bytes.extend_from_slice(&self.boot.to_be_bytes());
        ActorId::from(bytes)
    }
}

/// Names a revision inside of its document: number and the hash of its bytes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct RevisionId {
    /// One more than the highest that its author had seen.
    #[n(0)]
    pub number: u32,
    /// The first four bytes of the hash of its body.
    #[n(1)]
    #[cbor(with = "minicbor::bytes")]
    pub hash: [u8; 4],
}

impl RevisionId {
    fn new(number: u32, body: &[u8]) -> Self {
        let hash = blake3::hash(body);
        Self { number, hash: std::array::from_fn(|at| hash.as_bytes()[at]) }
    }

    fn parse(text: &str) -> Option<Self> {
        let (number, hash) = text.split_once('-')?;
        let hash = data_encoding::HEXLOWER.decode(hash.as_bytes()).ok()?;
        Some(Self { number: number.parse().ok()?, hash: hash.try_into().ok()? })
    }
}

impl std::fmt::Display for RevisionId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}-{}", self.number, data_encoding::HEXLOWER.encode(&self.hash))
    }
}

/// What a document says.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Content {
    /// The kept revisions' bodies.
    pub revisions: BTreeMap<RevisionId, Vec<u8>>,
    /// The one that counts.
    pub current: Option<RevisionId>,
    /// Since when the thing is deleted, by the clock of the node that took the deletion.
    pub deleted_at: Option<Wall>,
    /// A deletion that did not count, while the revision that it had not seen is the current one.
    pub outlived: Option<Outlived>,
    /// Revisions whose blobs a user has given up.
    pub released: BTreeSet<RevisionId>,
}

impl Content {
    /// How many bytes the kept revisions have.
    pub fn len(&self) -> usize {
        self.revisions.values().map(Vec::len).sum()
    }

    /// Whether no revision is kept.
    pub fn is_empty(&self) -> bool {
        self.revisions.is_empty()
    }

    /// The oldest revisions, for which there is no room beside new ones of these lengths.
    fn surplus(&self, new: &[usize]) -> Vec<RevisionId> {
        let (mut count, mut len) = (new.len(), new.iter().sum::<usize>());
        let has_room = |(id, body): &(&RevisionId, &Vec<u8>)| {
            count += 1;
            len += body.len();
            count == 1 || (count <= REVISIONS_MAX && len <= KEPT_LEN_MAX) || Some(**id) == self.current
        };
        let (_, surplus): (Vec<_>, Vec<_>) = self.revisions.iter().rev().partition(has_room);
        surplus.into_iter().map(|(id, _)| *id).collect()
    }
}

/// What a later version of narun has written into a document, and this one cannot read.
#[derive(Default)]
struct Unread {
    scalars: BTreeMap<String, ScalarValue>,
    /// Whether there is also what is no scalar, and cannot be copied as one.
    has_nested: bool,
}

/// A document that was loaded to be read or changed.
#[derive(Clone, Debug)]
pub struct Document {
    epoch: Epoch,
    doc: Automerge,
}

/// Bytes that are no document, or no change to one.
#[derive(Debug, thiserror::Error)]
pub enum DocumentError {
    /// Automerge could not make sense of them.
    #[error("damaged document: {0}")]
    Damaged(#[from] automerge::AutomergeError),
}

impl Default for Document {
    fn default() -> Self {
        Self { epoch: Epoch::default(), doc: Automerge::new() }
    }
}

impl Document {
    /// A document for a thing that was deleted and forgotten in `epoch`: a copy that somebody still has of the old one loses
    /// against it. Numbers go on after `highest`.
    pub fn anew(epoch: Epoch, highest: u32) -> Self {
        let basis = rule("narun/anew/1", &[&epoch.number.to_be_bytes(), &epoch.basis, &highest.to_be_bytes()]);
        let epoch = Epoch { number: epoch.number.saturating_add(1), basis };
        let past = Past { epoch: epoch.number, floor: highest.saturating_add(1), ..Past::default() };
        let mut new = Document { epoch, doc: Automerge::new() };
        new.edit_by_rule(basis, |tx| tx.put(ROOT, PAST, ScalarValue::Bytes(past.encode())));
        new
    }

    /// The document in `bytes`, as [`Document::save`] made them, whatever their length.
    pub fn load(epoch: Epoch, bytes: &[u8]) -> Result<Self, DocumentError> {
        let doc = Automerge::load_with_options(bytes, LoadOptions::new())?;
        Ok(Self { epoch, doc })
    }

    /// The whole document.
    pub fn save(&self) -> Vec<u8> {
        self.doc.save()
    }

    /// About how many bytes it has in memory.
    pub(super) fn unpacked_len(&self) -> usize {
        self.doc.save_nocompress().len()
    }

    /// The changes that a holder of `heads` lacks; all of them for one who has nothing.
    pub fn save_after(&self, heads: &[ChangeHash]) -> Vec<u8> {
        self.doc.save_after(heads)
    }

    /// Its epoch.
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// The newest changes.
    pub fn heads(&self) -> Vec<ChangeHash> {
        let mut heads = self.doc.get_heads();
        heads.sort_unstable();
        heads
    }

    /// How many changes the history holds.
    pub fn history_len(&self) -> usize {
        self.doc.get_changes_meta(&[]).len()
    }

    /// What it says.
    pub fn content(&self) -> Content {
        self.read().0
    }

    /// What it says, and what this version cannot read of it: what a later one wrote beside.
    fn read(&self) -> (Content, Unread) {
        let (mut content, mut unread) = (Content::default(), Unread::default());
        for key in self.doc.keys(ROOT) {
            let Ok(Some((value, _))) = self.doc.get(ROOT, key.as_str()) else { continue };
            let Value::Scalar(value) = value else {
                unread.has_nested = true;
                continue;
            };
            match (key.as_str(), value.as_ref()) {
                (PAST, _) => {}
                ("current", ScalarValue::Str(id)) => content.current = RevisionId::parse(id),
                ("deleted_at", ScalarValue::Uint(at)) => content.deleted_at = Some(Wall(*at)),
                (_, ScalarValue::Bytes(body)) if let Some(id) = parse_revision_key(&key) => {
                    content.revisions.insert(id, body.clone());
                }
                _ => drop(unread.scalars.insert(key, value.into_owned())),
            }
        }
        // They stay among the unread keys, so that all versions copy them into the next epoch alike.
        content.released =
            unread.scalars.keys().filter_map(|key| RevisionId::parse(key.strip_prefix(RELEASED)?)).collect();
        let is_shown = |outlived: &Outlived| content.deleted_at.is_none() && content.current == Some(outlived.kept);
        content.outlived = self.past(&content).outlived.filter(is_shown);
        (content, unread)
    }

    /// What is remembered of revisions.
    fn past(&self, content: &Content) -> Past {
        let mut past = Past::default();
        let mut is_complete = self.epoch.number == 0;
        // Two nodes may have written it at once: both are right.
        for (value, _) in self.doc.get_all(ROOT, PAST).unwrap_or_default() {
            let Some(stored) = value.as_bytes().and_then(|bytes| minicbor::decode::<Past>(bytes).ok()) else {
                continue;
            };
            is_complete |= stored.epoch == self.epoch.number;
            past.join(&stored);
        }
        if !is_complete {
            // A version before 0.5 ended the history: what is older than all that is kept was dropped on purpose.
            past.floor = past.floor.max(content.revisions.keys().next().map_or(0, |lowest| lowest.number));
        }
        past.epoch = self.epoch.number;
        past
    }

    /// The same, with all revisions that were ever written in this epoch.
    fn seen(&self, content: &Content) -> Past {
        let mut past = self.past(content);
        for op in self.doc.get_changes(&[]).iter().flat_map(|change| change.decode().operations) {
            if let (Key::Map(key), OpType::Put(ScalarValue::Bytes(body))) = (&op.key, &op.action)
                && let Some(id) = parse_revision_key(key)
            {
                past.see(id, body);
            }
        }
        past
    }

    /// Adds a revision, makes it the current one, revives a deleted thing, and drops the oldest revisions beyond
    /// [`REVISIONS_MAX`] and [`KEPT_LEN_MAX`]. `body` is given the new number.
    pub fn put_revision(&mut self, actor: Actor, body: impl FnOnce(u32) -> Vec<u8>) -> RevisionId {
        let content = self.content();
        let mut past = self.past(&content);
        let highest = content.revisions.keys().next_back().map_or(0, |id| id.number);
        let number = highest.saturating_add(1).max(past.floor);
        let body = body(number);
        let id = RevisionId::new(number, &body);
        let dropped = content.surplus(&[body.len()]);
        self.edit(actor, |tx| {
            if content.deleted_at.is_some() {
                // The others stay deleted, also for whoever has not heard of that yet.
                past.buried = content.revisions.keys().filter(|id| !dropped.contains(id)).copied().collect();
                tx.delete(ROOT, "deleted_at")?;
                tx.put(ROOT, PAST, ScalarValue::Bytes(past.encode()))?;
            }
            for old in dropped {
                tx.delete(ROOT, revision_key(old))?;
            }
            tx.put(ROOT, revision_key(id), ScalarValue::Bytes(body))?;
            tx.put(ROOT, "current", id.to_string())
        });
        id
    }

    /// Marks revisions whose blobs are given up, and removes such marks of revisions that were dropped since.
    pub fn release(&mut self, actor: Actor, revisions: &[RevisionId]) {
        let content = self.content();
        self.edit(actor, |tx| {
            for dropped in content.released.iter().filter(|id| !content.revisions.contains_key(id)) {
                tx.delete(ROOT, format!("{RELEASED}{dropped}"))?;
            }
            revisions.iter().try_for_each(|id| tx.put(ROOT, format!("{RELEASED}{id}"), true))
        });
    }

    /// Marks the thing as deleted.
    pub fn delete(&mut self, actor: Actor, at: Wall) {
        self.edit(actor, |tx| tx.put(ROOT, "deleted_at", ScalarValue::Uint(at.0)));
    }

    /// Applies changes or a whole document of the same epoch. What cannot be applied yet for want of earlier changes is kept
    /// for later. True if anything is new.
    pub fn apply(&mut self, bytes: &[u8]) -> Result<bool, DocumentError> {
        let before = self.doc.get_heads();
        self.doc.load_incremental(bytes)?;
        Ok(self.doc.get_heads() != before)
    }

    /// Whether all of these changes are in it. Changes that build on what it lacks are not.
    pub fn contains(&self, bytes: &[u8]) -> bool {
        let mut probe = self.clone();
        matches!(probe.apply(bytes), Ok(false)) && probe.doc.get_missing_deps(&[]).is_empty()
    }

    /// Puts right what merging alone leaves wrong: a deletion whose author had not seen all revisions is undone, and the thing lives on
    /// with those; a revision that was deleted is not the current one beside others; and where all turn out to be deleted, so is the thing.
    /// True if something was wrong. Every node that has merged the same changes makes the same change.
    pub fn settle(&mut self) -> bool {
        let content = self.content();
        let mut past = self.past(&content);
        if content.deleted_at.is_none() && !content.current.is_some_and(|id| past.buried.contains(&id)) {
            return false;
        }
        for (_, deletion) in self.doc.get_all(ROOT, "deleted_at").unwrap_or_default() {
            if let Some(change) = self.doc.hash_for_opid(&deletion) {
                let seen = self.doc.keys_at(ROOT, &[change]);
                past.buried.extend(seen.filter_map(|key| parse_revision_key(&key)));
            }
        }
        let heads = self.heads();
        let heads: Vec<&[u8]> = heads.iter().map(|head| &head.0[..]).collect();
        let Some(kept) = living(&content.revisions, content.current, |id, _| past.buried.contains(id)) else {
            // A deletion was undone for a revision that had been deleted elsewhere.
            let undone = past.outlived.filter(|_| content.deleted_at.is_none());
            if let Some(Outlived { at, .. }) = undone {
                self.edit_by_rule(rule("narun/buried/1", &heads), |tx| {
                    tx.put(ROOT, "deleted_at", ScalarValue::Uint(at.0))
                });
            }
            return undone.is_some();
        };
        past.buried.retain(|id| content.revisions.contains_key(id));
        if let Some(at) = content.deleted_at {
            past.outlived = Some(Outlived { at, by: self.deleted_by(), kept });
        }
        self.edit_by_rule(rule("narun/outlived/1", &heads), |tx| {
            if content.deleted_at.is_some() {
                tx.delete(ROOT, "deleted_at")?;
            }
            if content.current != Some(kept) {
                tx.put(ROOT, "current", kept.to_string())?;
            }
            tx.put(ROOT, PAST, ScalarValue::Bytes(past.encode()))
        });
        true
    }

    /// The node that took the deletion; none where the history has been ended since.
    fn deleted_by(&self) -> Option<NodeKey> {
        let (_, op) = self.doc.get(ROOT, "deleted_at").ok()??;
        let ObjId::Id(_, actor, _) = op else { return None };
        let (key, _boot) = actor.to_bytes().split_last_chunk::<8>()?;
        Some(NodeKey(key.try_into().ok()?))
    }

    /// The same content without its history, under the next epoch. Every node makes the same bytes out of the same heads. None
    /// where a later version has written what this one would lose.
    pub fn compacted(&self) -> Option<Document> {
        let (mut content, unread) = self.read();
        if unread.has_nested {
            return None;
        }
        let mut past = self.seen(&content);
        for id in content.surplus(&[]) {
            content.revisions.remove(&id);
        }
        let heads = self.heads();
        let heads: Vec<&[u8]> = heads.iter().map(|head| &head.0[..]).collect();
        let basis = rule("narun/compaction/2", &heads);
        let epoch = Epoch { number: self.epoch.number.saturating_add(1), basis };
        past.epoch = epoch.number;
        past.buried.retain(|id| content.revisions.contains_key(id));
        past.shorten();
        let mut new = Document { epoch, doc: Automerge::new() };
        new.edit_by_rule(basis, |tx| {
            write_content(tx, &content)?;
            tx.put(ROOT, PAST, ScalarValue::Bytes(past.encode()))?;
            unread.scalars.into_iter().try_for_each(|(key, value)| tx.put(ROOT, key, value))
        });
        Some(new)
    }

    /// Takes over `winner`, a document of a greater epoch, and adds again what only this one holds. True if anything had to
    /// be added. Every node that had the same document makes the same change.
    pub fn adopt(&mut self, winner: Document) -> bool {
        assert!(winner.epoch > self.epoch, "only a greater epoch is adopted");
        let ((ours, unread), theirs) = (self.read(), winner.content());
        let (we, they) = (self.seen(&ours), winner.seen(&theirs));
        let (deleted_by, before) = (self.deleted_by(), version(&self.epoch, &self.heads()));
        let mut unread = unread.scalars;
        unread.retain(|key, _| matches!(winner.doc.get(ROOT, key.as_str()), Ok(None)));
        *self = winner;

        let is_missing = |id: &RevisionId, body: &[u8]| !theirs.revisions.contains_key(id) && !they.has_seen(*id, body);
        let missing: BTreeMap<_, _> = ours.revisions.iter().filter(|(id, body)| is_missing(id, body)).collect();
        let mut kept = theirs.revisions.clone();
        kept.extend(missing.iter().map(|(id, body)| (**id, (*body).clone())));

        // Written on the losing side while it was cut off: it counts as if it had been written at the same time.
        let current =
            ours.current.filter(|id| missing.contains_key(id) && Some(*id) > theirs.current).or(theirs.current);
        let covers = |side: &Content, past: &Past, id: &RevisionId, body: &[u8]| {
            side.deleted_at.is_some() && (side.revisions.contains_key(id) || past.has_seen(*id, body))
        };
        let is_buried = |id: &RevisionId, body: &[u8]| {
            let is_known = we.buried.contains(id) || they.buried.contains(id);
            is_known || covers(&ours, &we, id, body) || covers(&theirs, &they, id, body)
        };
        let mut past = they.clone();
        past.join(&we);
        let living = living(&kept, current, is_buried);
        let (current, deleted_at) = match living {
            Some(living) => (Some(living), None),
            // Each side may have undone a deletion for a revision that the other knows to be deleted.
            None => (current, theirs.deleted_at.or(ours.deleted_at).or(past.outlived.map(|undone| undone.at))),
        };

        past.buried = kept.iter().filter(|(id, body)| is_buried(id, body)).map(|(id, _)| *id).collect();
        let deletion = ours.deleted_at.map(|at| (at, deleted_by));
        let deletion = deletion.or_else(|| theirs.deleted_at.map(|at| (at, self.deleted_by())));
        if let (Some(kept), Some((at, by))) = (living, deletion) {
            past.outlived = Some(Outlived { at, by, kept });
        }
        let has_buried = living.is_some() && !past.buried.is_subset(&they.buried);
        let is_same = missing.is_empty() && (current, deleted_at) == (theirs.current, theirs.deleted_at);
        if is_same && !has_buried && unread.is_empty() {
            return false;
        }
        let mut basis: Vec<[u8; 32]> = vec![before];
        basis.extend(self.heads().iter().map(|head| head.0));
        let basis: Vec<&[u8]> = basis.iter().map(|hash| &hash[..]).collect();
        self.edit_by_rule(rule("narun/adoption/1", &basis), |tx| {
            for (id, body) in &missing {
                tx.put(ROOT, revision_key(**id), ScalarValue::Bytes((*body).clone()))?;
            }
            if let Some(current) = current.filter(|id| Some(*id) != theirs.current) {
                tx.put(ROOT, "current", current.to_string())?;
            }
            match (deleted_at, theirs.deleted_at) {
                (Some(at), None) => tx.put(ROOT, "deleted_at", ScalarValue::Uint(at.0))?,
                // Whoever undoes their deletion at this moment has not seen that ours covers more. Automerge leaves out what changes no value.
                (Some(at), Some(_)) if !missing.is_empty() => {
                    tx.delete(ROOT, "deleted_at")?;
                    tx.put(ROOT, "deleted_at", ScalarValue::Uint(at.0))?;
                }
                (None, Some(_)) => tx.delete(ROOT, "deleted_at")?,
                _ => {}
            }
            tx.put(ROOT, PAST, ScalarValue::Bytes(past.encode()))?;
            unread.into_iter().try_for_each(|(key, value)| tx.put(ROOT, key, value))
        });
        true
    }

    fn edit<E>(&mut self, actor: Actor, write: E)
    where
        E: FnOnce(&mut automerge::transaction::Transaction<'_>) -> Result<(), automerge::AutomergeError>,
    {
        self.edit_as(actor.id(), write);
    }

    /// A change whose writer is a rule and not a node: so that two nodes that make it at once do not make two.
    fn edit_by_rule<E>(&mut self, rule: [u8; 32], write: E)
    where
        E: FnOnce(&mut automerge::transaction::Transaction<'_>) -> Result<(), automerge::AutomergeError>,
    {
        self.edit_as(ActorId::from(rule.to_vec()), write);
    }

    fn edit_as<E>(&mut self, actor: ActorId, write: E)
    where
        E: FnOnce(&mut automerge::transaction::Transaction<'_>) -> Result<(), automerge::AutomergeError>,
    {
        self.doc.set_actor(actor);
        let mut tx = self.doc.transaction();
        write(&mut tx).expect("scalars can always be written to the root of a document");
        // Time 0: the stamp of a change says nothing that a revision does not say, and no clock is read here.
        tx.commit_with(CommitOptions::default().with_time(0));
    }
}

fn write_content<T: Transactable>(tx: &mut T, content: &Content) -> Result<(), automerge::AutomergeError> {
    for (id, body) in &content.revisions {
        tx.put(ROOT, revision_key(*id), ScalarValue::Bytes(body.clone()))?;
    }
    if let Some(current) = content.current {
        tx.put(ROOT, "current", current.to_string())?;
    }
    if let Some(at) = content.deleted_at {
        tx.put(ROOT, "deleted_at", ScalarValue::Uint(at.0))?;
    }
    Ok(())
}

fn revision_key(id: RevisionId) -> String {
    format!("r/{id}")
}

fn parse_revision_key(key: &str) -> Option<RevisionId> {
    RevisionId::parse(key.strip_prefix("r/")?)
}

/// The revision that counts among those that are not buried: the current one, or else the newest.
fn living(
    revisions: &BTreeMap<RevisionId, Vec<u8>>,
    current: Option<RevisionId>,
    is_buried: impl Fn(&RevisionId, &[u8]) -> bool,
) -> Option<RevisionId> {
    let living: BTreeSet<RevisionId> =
        revisions.iter().filter(|(id, body)| !is_buried(id, body)).map(|(id, _)| *id).collect();
    current.filter(|id| living.contains(id)).or_else(|| living.last().copied())
}

/// Names the writer of a change that follows from `basis` alone. Automerge takes two different changes of one writer for damage: a
/// rule that writes anything else than before needs another name.
fn rule(name: &str, basis: &[&[u8]]) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new();
    hasher.update(name.as_bytes());
    for part in basis {
        hasher.update(part);
    }
    *hasher.finalize().as_bytes()
}

/// Whether the writer of a document ends its history: `len` is its length as it is stored, `unpacked_len` that in memory.
pub(super) fn is_long(len: usize, unpacked_len: usize, content: &Content) -> bool {
    len > DOCUMENT_LEN_MAX.min(HISTORY_LEN_MIN + 2 * content.len())
        || unpacked_len > UNPACKED_FACTOR * (HISTORY_LEN_MIN + content.len())
}

/// What two nodes must agree on of a document: its epoch and heads.
pub fn version(epoch: &Epoch, heads: &[ChangeHash]) -> Version {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&epoch.number.to_be_bytes());
    hasher.update(&epoch.basis);
    for head in heads {
        hasher.update(&head.0);
    }
    *hasher.finalize().as_bytes()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn actor(node: u8, boot: u64) -> Actor {
        Actor { key: NodeKey([node; 32]), boot }
    }

    fn put(doc: &mut Document, node: u8, body: &[u8]) -> RevisionId {
        doc.put_revision(actor(node, 1), |_| body.to_vec())
    }

    #[test]
    fn revisions_are_numbered_and_the_last_one_counts() {
        let mut doc = Document::default();
        put(&mut doc, 1, b"a");
        let second = put(&mut doc, 1, b"b");
        assert_eq!(second.number, 2);
        let content = doc.content();
        assert_eq!(content.current, Some(second));
        assert_eq!(content.revisions[&second], b"b");
        assert_eq!(content.revisions.len(), 2);
    }

    #[test]
    fn only_the_last_revisions_are_kept() {
        let mut doc = Document::default();
        for n in 0..50_u8 {
            put(&mut doc, 1, &[n]);
        }
        let content = doc.content();
        assert_eq!(content.revisions.len(), REVISIONS_MAX);
        assert_eq!(content.revisions.keys().next().unwrap().number, 31);
    }

    #[test]
    fn two_writers_at_once_get_one_winner_and_both_keep_both() {
        let mut left = Document::default();
        put(&mut left, 1, b"base");
        let mut right = Document::load(left.epoch(), &left.save()).unwrap();
        put(&mut left, 1, b"left");
        put(&mut right, 2, b"right");
        left.apply(&right.save()).unwrap();
        right.apply(&left.save_after(&[])).unwrap();
        assert_eq!(left.content(), right.content());
        assert_eq!(left.heads(), right.heads());
        assert_eq!(left.content().revisions.len(), 3);
    }

    #[test]
    fn a_deploy_after_a_deletion_revives() {
        let mut doc = Document::default();
        put(&mut doc, 1, b"a");
        doc.delete(actor(1, 1), Wall(5));
        assert_eq!(doc.content().deleted_at, Some(Wall(5)));
        let revived = put(&mut doc, 1, b"b");
        assert_eq!(doc.content().deleted_at, None);
        assert_eq!(revived.number, 2);
    }

    #[test]
    fn a_change_that_comes_too_early_waits_for_the_one_before_it() {
        let mut source = Document::default();
        put(&mut source, 1, b"a");
        let first = source.save();
        let heads = source.heads();
        put(&mut source, 1, b"b");
        let second = source.save_after(&heads);

        let mut late = Document::default();
        assert!(!late.apply(&second).unwrap());
        assert!(late.apply(&first).unwrap());
        assert_eq!(late.content(), source.content());
    }

    #[test]
    fn compaction_is_the_same_everywhere_and_keeps_the_content() {
        let mut one = Document::default();
        for n in 0..30_u8 {
            put(&mut one, 1, &[n]);
        }
        let two = Document::load(one.epoch(), &one.save()).unwrap();
        let (a, b) = (one.compacted(), two.compacted());
        let (a, b) = (a.unwrap(), b.unwrap());
        assert_eq!(a.save(), b.save());
        assert_eq!(a.epoch(), b.epoch());
        assert_eq!(a.content(), one.content());
        assert_eq!(a.history_len(), 1);
    }

    #[test]
    fn a_revision_of_the_losing_epoch_is_added_again() {
        let mut cut_off = Document::default();
        put(&mut cut_off, 1, b"a");
        let winner = cut_off.compacted().unwrap();
        let unseen = put(&mut cut_off, 1, b"written while cut off");
        assert!(cut_off.adopt(winner.clone()));
        assert_eq!(cut_off.epoch(), winner.epoch());
        let content = cut_off.content();
        assert_eq!(content.revisions[&unseen], b"written while cut off");
        assert_eq!(content.current, Some(unseen));
    }

    #[test]
    fn adopting_an_epoch_that_has_everything_adds_nothing() {
        let mut doc = Document::default();
        put(&mut doc, 1, b"a");
        let winner = doc.compacted().unwrap();
        assert!(!doc.adopt(winner.clone()));
        assert_eq!(doc.heads(), winner.heads());
    }

    #[test]
    fn a_revision_outlives_a_deletion_that_had_not_seen_it() {
        let mut deployed = Document::default();
        put(&mut deployed, 1, b"a");
        let mut deleted = deployed.clone();
        deleted.delete(actor(2, 1), Wall(9));
        let late = put(&mut deployed, 1, b"b");
        let outlived = Outlived { at: Wall(9), by: Some(NodeKey([2; 32])), kept: late };
        // Whoever merges the two makes the same of it, and so it is after the end of a history.
        let mut one = deployed.clone();
        one.apply(&deleted.save()).unwrap();
        assert_eq!(one.content().deleted_at, Some(Wall(9)), "as versions before 0.5 leave it");
        let mut other = deleted.clone();
        other.apply(&deployed.save()).unwrap();
        assert!(one.settle() && other.settle() && !other.settle());
        assert_eq!(one.heads(), other.heads());
        let mut after = deployed.clone();
        assert!(after.adopt(deleted.compacted().unwrap()));
        let mut before = deleted.clone();
        assert!(before.adopt(deployed.compacted().unwrap()));
        for (doc, by) in
            [(&one, outlived.by), (&one.compacted().unwrap(), outlived.by), (&after, None), (&before, outlived.by)]
        {
            let content = doc.content();
            assert_eq!((content.current, content.deleted_at), (Some(late), None));
            assert_eq!(content.outlived, Some(Outlived { by, ..outlived }));
            assert_eq!(content.revisions.len(), 2, "the deleted one is kept as history");
        }
        put(&mut one, 1, b"c");
        assert_eq!(one.content().outlived, None, "it is told until the next change");
    }

    #[test]
    fn a_deletion_covers_what_another_side_had_deleted_too() {
        let mut base = Document::default();
        put(&mut base, 1, b"a");
        let (mut left, mut right) = (base.clone(), base.clone());
        put(&mut left, 1, b"left");
        left.delete(actor(1, 1), Wall(5));
        put(&mut right, 2, b"right");
        let mut met = right.clone();
        met.apply(&left.save()).unwrap();
        assert!(met.settle());
        // This one has not heard of the left side, and deletes all that it knows.
        right.delete(actor(2, 1), Wall(6));
        met.apply(&right.save()).unwrap();
        assert!(!met.settle());
        assert_eq!(met.content().deleted_at, Some(Wall(6)));
    }

    #[test]
    fn a_deletion_of_the_losing_epoch_stands_unless_the_thing_was_deployed_again() {
        let mut cut_off = Document::default();
        put(&mut cut_off, 1, b"a");
        let mut other = cut_off.clone();
        cut_off.delete(actor(1, 1), Wall(9));
        let mut again = cut_off.clone();
        assert!(again.adopt(other.compacted().unwrap()));
        assert_eq!(again.content().deleted_at, Some(Wall(9)));
        // The winner knows of a deploy that who deleted had not seen.
        put(&mut other, 2, b"b");
        let late = other.content().current;
        cut_off.adopt(other.compacted().unwrap());
        assert_eq!((cut_off.content().current, cut_off.content().deleted_at), (late, None));
    }

    #[test]
    fn what_a_later_version_wrote_outlives_compaction_or_prevents_it() {
        let mut doc = Document::default();
        put(&mut doc, 1, b"a");
        doc.edit(actor(2, 1), |tx| tx.put(ROOT, "colour", "blue"));
        let colour = |doc: &Document| doc.read().1.scalars.get("colour").cloned();
        let winner = doc.compacted().unwrap();
        assert_eq!(colour(&winner), Some(ScalarValue::Str("blue".into())));
        doc.edit(actor(2, 1), |tx| tx.put(ROOT, "shape", 3_u64));
        let mut adopted = doc.clone();
        assert!(adopted.adopt(winner));
        assert_eq!(adopted.read().1.scalars.get("shape"), Some(&ScalarValue::Uint(3)));
        doc.edit(actor(2, 1), |tx| tx.put_object(ROOT, "parts", automerge::ObjType::Map).map(drop));
        assert!(doc.compacted().is_none());
    }

    proptest! {
        /// Commutative, associative, idempotent: whatever the order and however often, the same content.
        #[test]
        fn merging_in_any_order_gives_the_same(
            writes in proptest::collection::vec((0_u8..3, any::<u8>(), any::<bool>()), 1..12),
            order in any::<u64>(),
        ) {
            let mut replicas = [Document::default(), Document::default(), Document::default()];
            for (at, (node, body, delete)) in writes.iter().enumerate() {
                let doc = &mut replicas[usize::from(*node)];
                if *delete && doc.content().current.is_some() {
                    doc.delete(actor(*node, 1), Wall(at as u64));
                } else {
                    put(doc, *node, &[*body, at as u8]);
                }
            }
            let saved: Vec<Vec<u8>> = replicas.iter().map(Document::save).collect();
            let merge = |order: &[usize]| {
                let mut doc = Document::default();
                for at in order {
                    doc.apply(&saved[*at]).unwrap();
                }
                (doc.content(), doc.heads())
            };
            let wanted = merge(&[0, 1, 2]);
            let orders = [[1, 0, 2], [2, 1, 0], [0, 2, 1], [2, 0, 1], [1, 2, 0]];
            prop_assert_eq!(&merge(&orders[(order % 5) as usize]), &wanted);
            prop_assert_eq!(&merge(&[0, 0, 1, 2, 1, 2, 0]), &wanted);
        }

        #[test]
        fn no_bytes_make_loading_panic(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
            prop_assert!(Document::load(Epoch::default(), &bytes).is_err() || bytes.is_empty());
            let mut doc = Document::default();
            put(&mut doc, 1, b"a");
            let before = doc.content();
            let _ = doc.apply(&bytes);
            prop_assert_eq!(doc.content(), before);
        }
    }
}
