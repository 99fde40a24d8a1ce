//! One named object as an Automerge document. Pure.
//!
//! ROOT keys: `r/<n>-<hash8>` holds an immutable revision as a byte scalar, `current` names the current revision,
//! `deleted_at` marks a tombstone, `released/<n>-<hash8>` marks a revision whose blobs were discarded, and
//! `completed/<n>-<hash8>` marks an app's revision that has rolled out. All fields are on ROOT because one map would be
//! lost if two nodes created a nested map concurrently. Deploys on both sides of a partition both write `current`;
//! Automerge's ordering picks the same winner everywhere.
//!
//! # Deletions
//!
//! A deletion covers the revisions that its author had seen. An object is deleted only if all its revisions are
//! covered. A concurrent revision keeps it alive, regardless of the clocks ([`Document::settle`]).
//!
//! # Size
//!
//! Automerge cannot drop history, so a long history is removed by *compaction*. Compaction creates a new document with
//! a greater [`Epoch`], deterministically, so that every node gets the same bytes. Documents of different epochs never
//! merge. The greater epoch wins, and data that only the loser has is added again ([`Document::adopt`]).
//!
//! A document therefore stays below [`DOCUMENT_LEN_MAX`], however often it changes:
//!
//! - A revision has at most [`REVISION_LEN_MAX`] bytes, which is checked before it is written.
//! - Retained revisions total at most [`KEPT_LEN_MAX`], apart from the newest and the current revision, which are
//!   always retained. That makes at most 3.7 MiB.
//! - The writing node compacts a document once it is longer than twice the retained revisions plus [`HISTORY_LEN_MIN`],
//!   or once its unpacked size exceeds [`UNPACKED_FACTOR`] times the retained revisions plus that minimum. Compaction
//!   resends the retained revisions only after at least as many bytes of changes, so a change costs a few times its own
//!   size on average.
//! - If a merge produces a document that is too long, each node compacts its merged copy.
//!
//! No document is rejected for its size when it is read.

use std::collections::{BTreeMap, BTreeSet};

use automerge::legacy::{Key, OpType};
use automerge::transaction::{CommitOptions, Transactable};
use automerge::{ActorId, Automerge, ChangeHash, LoadOptions, ObjId, ROOT, ReadDoc, ScalarValue, Value};

pub use crate::past::Outlived;
use narun_core::ids::NodeKey;
use narun_core::time::Wall;

use crate::chunks::has_bundle;
use crate::past::Past;
use crate::tree::Version;

/// How many revisions of an object are retained: enough to see recent changes and to roll back a few steps.
pub const REVISIONS_MAX: usize = 20;

/// The size limit of the retained revisions in bytes, apart from the newest and the current one. It fits all 20
/// revisions of a 32 KiB specification, which is unusually large, or three of the largest. Every compaction sends them
/// to every node.
pub const KEPT_LEN_MAX: usize = 640 << 10;

/// The size limit of a new revision, in bytes. A specification's arguments and environment have at most 192 KiB, and up
/// to six times as much as JSON.
pub const REVISION_LEN_MAX: usize = 3 << 19;

/// The size limit of a document after a change, in bytes. 0.4.0 exits above 6 MiB, and a message between members has at
/// most 8 MiB.
pub const DOCUMENT_LEN_MAX: usize = 4 << 20;

/// The history size in bytes below which a write never compacts: a few hundred changes to a small object. Housekeeping
/// compacts such histories.
pub(crate) const HISTORY_LEN_MIN: usize = 64 << 10;

/// The limit on a document's in-memory size, as a multiple of its content plus [`HISTORY_LEN_MIN`]. Environments
/// compress well: a thousand similar changes of 200 KB take one megabyte on disk, but each further change would unpack
/// all of them.
const UNPACKED_FACTOR: usize = 4;

/// The ROOT key of [`Past`].
const PAST: &str = "past";

/// The key prefix that marks a revision whose blobs were discarded.
const RELEASED: &str = "released/";

/// The key prefix that marks a revision whose rollout has succeeded. A new revision could not record that, because it
/// might win against a concurrent deploy.
const COMPLETED: &str = "completed/";

/// How many times a document was compacted, and from which heads. The greater epoch wins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Epoch {
    /// 0 for a document that was never compacted.
    #[n(0)]
    pub number: u64,
    /// The hash of the heads that were compacted.
    #[n(1)]
    #[cbor(with = "minicbor::bytes")]
    pub basis: [u8; 32],
}

/// A writer: one boot of one node. An actor is never reused after a restart, because Automerge cannot merge two
/// histories of one actor.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Actor {
    pub key: NodeKey,
    /// The node's boot counter, which is persisted before the first write.
    pub boot: u64,
}

impl Actor {
    fn id(self) -> ActorId {
        let mut bytes = self.key.0.to_vec();
        bytes.extend_from_slice(&self.boot.to_be_bytes());
        ActorId::from(bytes)
    }
}

/// Identifies a revision within its document, by number and hash.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct RevisionId {
    /// One more than the highest number that the revision's author had seen.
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

/// The decoded content of a document.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Content {
    /// The bodies of the retained revisions.
    pub revisions: BTreeMap<RevisionId, Vec<u8>>,
    pub current: Option<RevisionId>,
    /// When the object was deleted, by the clock of the node that accepted the deletion.
    pub deleted_at: Option<Wall>,
    /// A deletion that was undone, as long as the concurrent revision that undid it is current.
    pub outlived: Option<Outlived>,
    /// Revisions whose blobs a user has discarded.
    pub released: BTreeSet<RevisionId>,
    /// Revisions of an app whose rollout has succeeded.
    pub completed: BTreeSet<RevisionId>,
}

impl Content {
    /// The total size of the retained revisions, in bytes.
    pub fn len(&self) -> usize {
        self.revisions.values().map(Vec::len).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.revisions.is_empty()
    }

    /// The oldest revisions that must be dropped to fit new revisions of these sizes. Those `in_use` are dropped last,
    /// because a node keeps only the files of retained revisions.
    fn surplus(&self, new: &[usize], in_use: &BTreeSet<RevisionId>) -> Vec<RevisionId> {
        let (mut count, mut len) = (new.len(), new.iter().sum::<usize>());
        let has_space = |(id, body): &(&RevisionId, &Vec<u8>)| {
            count += 1;
            len += body.len();
            count == 1 || (count <= REVISIONS_MAX && len <= KEPT_LEN_MAX) || Some(**id) == self.current
        };
        let mut by_worth: Vec<_> = self.revisions.iter().rev().collect();
        by_worth.sort_by_key(|(id, _)| !in_use.contains(id));
        let (_, surplus): (Vec<_>, Vec<_>) = by_worth.into_iter().partition(has_space);
        surplus.into_iter().map(|(id, _)| *id).collect()
    }
}

/// Keys that a later version of narun wrote and that this version does not understand.
#[derive(Default)]
struct Unread {
    scalars: BTreeMap<String, ScalarValue>,
    /// Whether there are also nested objects, which cannot be copied like scalars.
    has_nested: bool,
}

/// A document that was loaded to be read or changed.
#[derive(Clone, Debug)]
pub struct Document {
    epoch: Epoch,
    doc: Automerge,
}

/// Bytes that are neither a valid document nor a valid change.
#[derive(Debug, thiserror::Error)]
pub enum DocumentError {
    /// Automerge could not decode the bytes.
    #[error("corrupt document: {0}")]
    Damaged(#[from] automerge::AutomergeError),
    /// The bytes have a kind of chunk that Automerge cannot decode safely.
    #[error("corrupt document: unexpected bundle chunk")]
    Bundle,
    /// The bytes have valid checksums, but Automerge cannot work with their content.
    #[error("corrupt document: its changes are inconsistent")]
    Inconsistent,
}

impl Default for Document {
    fn default() -> Self {
        Self { epoch: Epoch::default(), doc: Automerge::new() }
    }
}

impl Document {
    /// Creates a document for an object that was deleted and forgotten in `epoch`. It wins over any remaining copy of
    /// the old document. Revision numbers continue after `highest`.
    pub fn successor(epoch: Epoch, highest: u32) -> Self {
        let basis = rule("narun/anew/1", &[&epoch.number.to_be_bytes(), &epoch.basis, &highest.to_be_bytes()]);
        let epoch = Epoch { number: epoch.number.saturating_add(1), basis };
        let past = Past { epoch: epoch.number, floor: highest.saturating_add(1), ..Past::default() };
        let mut new = Document { epoch, doc: Automerge::new() };
        new.edit_by_rule(basis, |tx| tx.put(ROOT, PAST, ScalarValue::Bytes(past.encode())));
        new
    }

    /// Loads the output of [`Document::save`], with no size limit.
    pub fn load(epoch: Epoch, bytes: &[u8]) -> Result<Self, DocumentError> {
        if has_bundle(bytes) {
            return Err(DocumentError::Bundle);
        }
        let doc = Automerge::load_with_options(bytes, LoadOptions::new())?;
        Ok(Self { epoch, doc })
    }

    /// Encodes the whole document.
    pub fn save(&self) -> Vec<u8> {
        self.doc.save()
    }

    /// The approximate size in memory, in bytes.
    pub(crate) fn unpacked_len(&self) -> usize {
        self.doc.save_nocompress().len()
    }

    /// Encodes the changes after `heads`, or all changes if `heads` is empty.
    pub fn save_after(&self, heads: &[ChangeHash]) -> Vec<u8> {
        self.doc.save_after(heads)
    }

    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// The hashes of the newest changes, sorted.
    pub fn heads(&self) -> Vec<ChangeHash> {
        let mut heads = self.doc.get_heads();
        heads.sort_unstable();
        heads
    }

    /// The number of changes in the history.
    pub fn history_len(&self) -> usize {
        self.doc.get_changes_meta(&[]).len()
    }

    pub fn content(&self) -> Content {
        self.read().0
    }

    /// Returns the content, and the keys from later versions that this version does not understand.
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
        // These keys stay in `unread`, so that all versions copy them into the next epoch identically.
        let marked = |prefix: &str| -> BTreeSet<RevisionId> {
            unread.scalars.keys().filter_map(|key| RevisionId::parse(key.strip_prefix(prefix)?)).collect()
        };
        (content.released, content.completed) = (marked(RELEASED), marked(COMPLETED));
        let is_shown = |outlived: &Outlived| content.deleted_at.is_none() && content.current == Some(outlived.kept);
        content.outlived = self.past(&content).outlived.filter(is_shown);
        (content, unread)
    }

    /// The stored record of past revisions.
    fn past(&self, content: &Content) -> Past {
        let mut past = Past::default();
        let mut is_complete = self.epoch.number == 0;
        // Two nodes may have written the key concurrently. Both values are valid.
        for (value, _) in self.doc.get_all(ROOT, PAST).unwrap_or_default() {
            let Some(stored) = value.as_bytes().and_then(|bytes| minicbor::decode::<Past>(bytes).ok()) else {
                continue;
            };
            is_complete |= stored.epoch == self.epoch.number;
            past.join(&stored);
        }
        if !is_complete {
            // 0.4.0 compacted this document, so revisions older than all retained ones were dropped deliberately.
            past.floor = past.floor.max(content.revisions.keys().next().map_or(0, |lowest| lowest.number));
        }
        past.epoch = self.epoch.number;
        past
    }

    /// Like `past`, but includes every revision ever written in this epoch.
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

    /// Adds a revision and makes it current. Revives a deleted object, and drops the oldest revisions beyond
    /// [`REVISIONS_MAX`] and [`KEPT_LEN_MAX`]. `body` receives the new revision number.
    pub fn put_revision(&mut self, actor: Actor, body: impl FnOnce(u32) -> Vec<u8>) -> RevisionId {
        self.put_revision_beside(actor, &BTreeSet::new(), body)
    }

    /// Like [`Document::put_revision`], but drops newer revisions rather than those `in_use`.
    pub(crate) fn put_revision_beside(
        &mut self,
        actor: Actor,
        in_use: &BTreeSet<RevisionId>,
        body: impl FnOnce(u32) -> Vec<u8>,
    ) -> RevisionId {
        let content = self.content();
        let mut past = self.past(&content);
        let highest = content.revisions.keys().next_back().map_or(0, |id| id.number);
        let number = highest.saturating_add(1).max(past.floor);
        let body = body(number);
        let id = RevisionId::new(number, &body);
        // The current revision is always retained, so it must be counted before the limits are reached.
        let dropped = content.surplus(&[body.len()], &in_use.iter().copied().chain(content.current).collect());
        self.edit(actor, |tx| {
            if content.deleted_at.is_some() {
                // The older revisions stay deleted, even for nodes that have not seen the deletion yet.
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

    /// Marks revisions whose blobs are discarded, and removes the marks of revisions that have been dropped.
    pub fn release(&mut self, actor: Actor, revisions: &[RevisionId]) {
        let content = self.content();
        self.edit(actor, |tx| {
            for dropped in content.released.iter().filter(|id| !content.revisions.contains_key(id)) {
                tx.delete(ROOT, format!("{RELEASED}{dropped}"))?;
            }
            revisions.iter().try_for_each(|id| tx.put(ROOT, format!("{RELEASED}{id}"), true))
        });
    }

    /// Marks a revision whose rollout has succeeded, and removes the marks of revisions that have been dropped.
    pub fn complete(&mut self, actor: Actor, revision: RevisionId) {
        let content = self.content();
        self.edit(actor, |tx| {
            for dropped in content.completed.iter().filter(|id| !content.revisions.contains_key(id)) {
                tx.delete(ROOT, format!("{COMPLETED}{dropped}"))?;
            }
            tx.put(ROOT, format!("{COMPLETED}{revision}"), true)
        });
    }

    /// Marks the object as deleted.
    pub fn delete(&mut self, actor: Actor, at: Wall) {
        self.edit(actor, |tx| tx.put(ROOT, "deleted_at", ScalarValue::Uint(at.0)));
    }

    /// Applies changes or a whole document of the same epoch. Changes with missing dependencies are queued. Returns
    /// true if anything was new.
    pub fn apply(&mut self, bytes: &[u8]) -> Result<bool, DocumentError> {
        if has_bundle(bytes) {
            return Err(DocumentError::Bundle);
        }
        let before = self.doc.get_heads();
        self.doc.load_incremental(bytes)?;
        Ok(self.doc.get_heads() != before)
    }

    /// Whether the document contains all these changes. Changes with missing dependencies do not count as contained.
    pub fn contains(&self, bytes: &[u8]) -> bool {
        let mut probe = self.clone();
        matches!(probe.apply(bytes), Ok(false)) && !probe.has_queued()
    }

    /// Whether changes wait for their dependencies.
    pub fn has_queued(&self) -> bool {
        !self.doc.get_missing_deps(&[]).is_empty()
    }

    /// Repairs the document after a merge, and returns true if it changed anything:
    ///
    /// - A deletion whose author had not seen all revisions is undone, and the object lives on with the unseen
    ///   revisions.
    /// - A deleted revision cannot be current while a live revision exists.
    /// - If all revisions turn out to be deleted, the object is deleted.
    /// - A repair that chose a revision yields to a later revision whose author had seen that one.
    ///
    /// Every node that has merged the same changes makes the same repair.
    pub fn settle(&mut self) -> bool {
        self.settle_current() | self.settle_deletion()
    }

    fn settle_current(&mut self) -> bool {
        let writes = self.doc.get_all(ROOT, "current").unwrap_or_default();
        let revision = |value: &Value<'_>| RevisionId::parse(value.as_str()?);
        let Some(((winner, _), losers)) = writes.split_last() else { return false };
        let Some(winner) = revision(winner) else { return false };
        let has_seen_winner = |write: &ObjId| {
            let change = self.doc.hash_for_opid(write);
            change.is_some_and(|it| self.doc.keys_at(ROOT, &[it]).any(|key| parse_revision_key(&key) == Some(winner)))
        };
        let later = losers.iter().filter(|(value, write)| revision(value) > Some(winner) && has_seen_winner(write));
        let Some(later) = later.filter_map(|(value, _)| revision(value)).max() else { return false };
        let heads = self.heads();
        let heads: Vec<&[u8]> = heads.iter().map(|head| &head.0[..]).collect();
        self.edit_by_rule(rule("narun/superseded/1", &heads), |tx| tx.put(ROOT, "current", later.to_string()));
        true
    }

    fn settle_deletion(&mut self) -> bool {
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

    /// The node that accepted the deletion. `None` if the document has been compacted since.
    fn deleted_by(&self) -> Option<NodeKey> {
        let (_, op) = self.doc.get(ROOT, "deleted_at").ok()??;
        let ObjId::Id(_, actor, _) = op else { return None };
        let (key, _boot) = actor.to_bytes().split_last_chunk::<8>()?;
        Some(NodeKey(key.try_into().ok()?))
    }

    /// Returns the same content without history, in the next epoch. Every node produces the same bytes from the same
    /// heads. `None` if that would lose data written by a later version.
    pub fn compacted(&self) -> Option<Document> {
        let (mut content, unread) = self.read();
        if unread.has_nested {
            return None;
        }
        let mut past = self.seen(&content);
        for id in content.surplus(&[], &BTreeSet::new()) {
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

    /// Replaces this document with `winner`, which has a greater epoch, and re-adds the data that only this document
    /// had. Returns true if anything was added. Every node that had the same document makes the same change.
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

        // A revision written on the losing side of a partition counts as concurrent.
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
                // A node that concurrently undoes their deletion has not seen that ours covers more. Delete the key
                // first, because Automerge omits a write that changes no value.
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

    /// Makes a change whose actor is derived from a rule instead of a node, so that two nodes that apply the rule
    /// concurrently produce one change, not two.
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
        // Use time 0: revisions have their own timestamps, and pure code reads no clock.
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

/// Selects the current revision among those that are not buried: `current` if possible, otherwise the newest.
fn living(
    revisions: &BTreeMap<RevisionId, Vec<u8>>,
    current: Option<RevisionId>,
    is_buried: impl Fn(&RevisionId, &[u8]) -> bool,
) -> Option<RevisionId> {
    let living: BTreeSet<RevisionId> =
        revisions.iter().filter(|(id, body)| !is_buried(id, body)).map(|(id, _)| *id).collect();
    current.filter(|id| living.contains(id)).or_else(|| living.last().copied())
}

/// Derives the actor ID for a change that depends only on `basis`. Automerge treats two different changes by one actor
/// as corruption, so a rule must get a new name whenever its output changes.
fn rule(name: &str, basis: &[&[u8]]) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new();
    hasher.update(name.as_bytes());
    for part in basis {
        hasher.update(part);
    }
    *hasher.finalize().as_bytes()
}

/// Whether the writer should compact a document. `len` is its stored size, and `unpacked_len` its size in memory.
pub(crate) fn is_long(len: usize, unpacked_len: usize, content: &Content) -> bool {
    len > DOCUMENT_LEN_MAX.min(HISTORY_LEN_MIN + 2 * content.len())
        || unpacked_len > UNPACKED_FACTOR * (HISTORY_LEN_MIN + content.len())
}

/// Hashes the state that two nodes must agree on: a document's epoch and heads.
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
        // Both merge orders give the same result, also after a compaction.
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
        assert_eq!(one.content().outlived, None, "it is reported until the next change");
    }

    #[test]
    fn undoing_a_deletion_does_not_undo_a_later_deploy() {
        let mut deleted = Document::default();
        put(&mut deleted, 1, b"a");
        let mut deployed = deleted.clone();
        // A longer history wins in Automerge.
        for body in 0..3 {
            put(&mut deleted, 1, &[body]);
        }
        deleted.delete(actor(1, 1), Wall(9));
        put(&mut deployed, 2, b"b");
        deleted.apply(&deployed.save()).unwrap();
        assert!(deleted.settle());
        let last = put(&mut deployed, 2, b"c");
        deleted.apply(&deployed.save()).unwrap();
        deleted.settle();
        assert_eq!((deleted.content().current, deleted.content().deleted_at), (Some(last), None));
        assert!(!deleted.settle());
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
        // The right side has not seen the left side, and deletes everything that it knows.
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
        // The winner has a deploy that the deleting node had not seen.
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
        /// Merging is commutative, associative and idempotent.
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
