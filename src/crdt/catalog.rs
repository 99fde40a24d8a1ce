//! The desired state of the cluster: one [`Document`] per named object. Pure.
//!
//! The catalog stores each document as bytes next to its decoded content. An Automerge document is loaded only to be
//! read or changed. A [`HashTree`] over (key, epoch, heads) supports anti-entropy.

mod merge;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::panic::UnwindSafe;

use automerge::ChangeHash;

use narun_core::ids::{
    AppName, BlobHash, FileName, NodeKey, SecretName, ServiceName, StateName, TargetName, WorkflowName,
};
use narun_core::panics;
use narun_core::time::Wall;

use crate::doc_kind::DocKind;
use crate::document::{Actor, Content, DOCUMENT_LEN_MAX, Document, DocumentError, Epoch, RevisionId, is_long, version};
use crate::tree::{HashTree, Version};
use crate::trust::Statement;

pub use merge::Merged;

/// The maximum length of a document key, in bytes: twice the longest kind, a `/` and the longest name.
const KEY_LEN_MAX: usize = 160;

/// How many forgotten tombstones are remembered, at 250 bytes each. A cluster deletes fewer names than this in the
/// months that a node may be offline.
pub const FORGOTTEN_MAX: usize = 10_000;

/// The format version of a stored row, which is its first byte.
const ROW_VERSION: u8 = 1;

/// A document key: `<kind>/<name>`. Documents of unknown kinds are stored and relayed.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, minicbor::Encode, minicbor::Decode)]
#[cbor(transparent)]
pub struct DocKey(#[n(0)] String);

impl DocKey {
    /// The document of a service.
    pub fn service(name: &ServiceName) -> Self {
        Self(format!("service/{name}"))
    }

    /// The document that admits a node.
    pub fn admission(key: &NodeKey) -> Self {
        Self(format!("admission/{key}"))
    }

    /// The document that removes a node.
    pub fn removal(key: &NodeKey) -> Self {
        Self(format!("removal/{key}"))
    }

    /// The document that holds a membership statement.
    pub fn statement(statement: &Statement) -> Self {
        match statement {
            Statement::Admission(admission) => Self::admission(&admission.key),
            Statement::Removal(removal) => Self::removal(&removal.key),
        }
    }

    /// The document of a node's settings.
    pub fn node(key: &NodeKey) -> Self {
        Self(format!("node/{key}"))
    }

    /// The document of a shared file.
    pub fn file(name: &FileName) -> Self {
        Self(format!("file/{name}"))
    }

    /// The document of a secret. Internal secrets have their own kind, which older versions only relay.
    pub fn secret(name: &SecretName) -> Self {
        Self(format!("{}/{name}", if name.area().is_some() { "key" } else { "secret" }))
    }

    /// The document of a host's certificate, by its [ID](crate::certificate::id_of).
    pub fn certificate(id: &str) -> Self {
        Self(format!("certificate/{id}"))
    }

    /// The document whose revisions request the renewal of a host's certificate.
    pub fn renewal(id: &str) -> Self {
        Self(format!("renewal/{id}"))
    }

    /// The document of the ACME settings.
    pub fn acme_settings() -> Self {
        Self("setting/acme".into())
    }

    /// The document of a snapshot. A node reuses the numbers of forgotten documents, which bounds their tombstones.
    pub fn snapshot(node: &NodeKey, number: u32) -> Self {
        Self(format!("snapshot/{node}-{number}"))
    }

    /// The document whose revisions ask a node for snapshots.
    pub fn snapshot_orders(node: &NodeKey) -> Self {
        Self(format!("snapshot-order/{node}"))
    }

    /// The document of a state of OpenTofu or Terraform.
    pub fn state(name: &StateName) -> Self {
        Self(format!("state/{name}"))
    }

    /// The document of a container image.
    pub fn image(hash: &BlobHash) -> Self {
        Self(format!("image/{hash}"))
    }

    /// The document of an instance's restores, moves and failovers.
    pub fn transfer(instance: &narun_core::ids::InstanceId) -> Self {
        Self(format!("transfer/{instance}"))
    }

    /// The document of the cluster's backups in a target.
    pub fn backups(target: &TargetName) -> Self {
        Self(format!("backups/{target}"))
    }

    /// The document of an API token.
    pub fn token(id: &str) -> Self {
        Self(format!("token/{id}"))
    }

    /// The document of a token rule.
    pub fn token_rule(name: &ServiceName) -> Self {
        Self(format!("token-rule/{name}"))
    }

    /// The document of a workflow.
    pub fn workflow(name: &WorkflowName) -> Self {
        Self(format!("workflow/{name}"))
    }

    /// The document that exists while a service is in maintenance.
    pub fn maintenance(name: &ServiceName) -> Self {
        Self(format!("maintenance/{name}"))
    }

    /// The document of the API's route.
    pub fn api_route() -> Self {
        Self("setting/api-route".into())
    }

    /// The document of an app.
    pub fn app(name: &AppName) -> Self {
        Self(format!("app/{name}"))
    }

    /// The document of the [upgrade](crate::upgrade::Upgrade).
    pub fn upgrade() -> Self {
        Self("setting/upgrade".into())
    }

    /// The document of the last [order](crate::upgrade::Order) to a node.
    pub fn node_order(key: &NodeKey) -> Self {
        Self(format!("node-order/{key}"))
    }

    /// The key without its kind.
    pub fn name(&self) -> &str {
        self.0.split_once('/').map_or("", |(_, name)| name)
    }

    /// The service name, if this is a service key.
    pub fn as_service(&self) -> Option<ServiceName> {
        ServiceName::new(self.0.strip_prefix("service/")?).ok()
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The key as stored in tables and trees.
    pub fn as_bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }

    /// Validates an untrusted key. Returns `None` if it is not `<kind>/<name>`, is too long, or has an invalid name for
    /// a known kind.
    pub fn checked(text: &str) -> Option<Self> {
        let (kind, name) = text.split_once('/')?;
        let key = Self(text.to_owned());
        let well_formed = match kind {
            "service" | "admission" | "removal" | "node" | "file" | "secret" | "token" | "workflow" => {
                key.kind() != DocKind::Unknown
            }
            _ => !kind.is_empty() && !name.is_empty(),
        };
        (text.len() <= KEY_LEN_MAX && well_formed).then_some(key)
    }

    /// Validates an untrusted key given as bytes.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Self::checked(std::str::from_utf8(bytes).ok()?)
    }
}

impl fmt::Debug for DocKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Display for DocKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

/// An update to one document, in wire form: either changes or the whole document.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct DocDelta {
    #[n(0)]
    pub key: DocKey,
    #[n(1)]
    pub epoch: Epoch,
    /// Automerge-encoded changes.
    #[n(2)]
    #[cbor(with = "minicbor::bytes")]
    pub changes: Vec<u8>,
}

/// The state of a node's copy of a document.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct DocState {
    #[n(0)]
    pub key: DocKey,
    #[n(1)]
    pub epoch: Epoch,
    /// The head hashes, 32 bytes each. Empty if the node does not have the document.
    #[n(2)]
    #[cbor(with = "minicbor::bytes")]
    pub heads: Vec<u8>,
}

impl DocState {
    /// The state of a node that does not have the document.
    pub fn nothing(key: DocKey) -> Self {
        Self { key, epoch: Epoch::default(), heads: Vec::new() }
    }

    fn heads(&self) -> Vec<ChangeHash> {
        self.heads.chunks_exact(32).map(|hash| ChangeHash(hash.try_into().expect("chunks of 32"))).collect()
    }
}

/// A document as stored in the catalog.
#[derive(Clone, Debug)]
pub struct Entry {
    epoch: Epoch,
    heads: Vec<ChangeHash>,
    bytes: Vec<u8>,
    content: Content,
}

impl Entry {
    fn of(document: &Document) -> Self {
        Self { epoch: document.epoch(), heads: document.heads(), bytes: document.save(), content: document.content() }
    }

    /// The entry of a merged or loaded document, and whether it was compacted because it was too long. The result is
    /// the same on every node that has the same document.
    fn shortened(document: &Document) -> (Self, bool) {
        let entry = Self::of(document);
        match (entry.bytes.len() > DOCUMENT_LEN_MAX).then(|| document.compacted()).flatten() {
            Some(compacted) => (Self::of(&compacted), true),
            None => (entry, false),
        }
    }

    fn document(&self) -> Document {
        Document::load(self.epoch, &self.bytes).expect("the catalog holds only documents that were loaded before")
    }

    pub fn content(&self) -> &Content {
        &self.content
    }

    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// The document's version in the hash tree.
    pub fn version(&self) -> Version {
        version(&self.epoch, &self.heads)
    }
}

/// The record of a tombstone that every member had. It keeps a node that missed the deletion from resurrecting the
/// document.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Forgotten {
    /// The document's version when it was forgotten.
    #[n(0)]
    #[cbor(with = "minicbor::bytes")]
    pub version: Version,
    /// The document's retained revisions, sorted.
    #[n(1)]
    pub revisions: Vec<RevisionId>,
    /// When this node forgot the document.
    #[n(2)]
    pub at: Wall,
    /// The document's epoch. 0.4.0 does not record it.
    #[n(3)]
    #[cbor(default)]
    pub epoch: Epoch,
}

impl Forgotten {
    /// True if every revision in `content` was known when the document was forgotten. Revision numbers alone are not
    /// enough, because a node that never saw the document starts again from 1.
    fn has_seen(&self, content: &Content) -> bool {
        let is_kept = |id: &RevisionId| self.revisions.binary_search(id).is_ok();
        !content.revisions.is_empty() && content.revisions.keys().all(is_kept)
    }

    /// True if a long-absent node holds nothing newer than the forgotten document. A revision below all retained ones
    /// counts as seen, because it had been dropped earlier.
    fn has_outlived(&self, content: &Content) -> bool {
        let lowest = self.revisions.first();
        let seen =
            |id: &RevisionId| self.revisions.binary_search(id).is_ok() || lowest.is_some_and(|lowest| id < lowest);
        !content.revisions.is_empty() && content.revisions.keys().all(seen)
    }

    fn of_row(row: &[u8]) -> Option<Self> {
        if let Ok(version) = Version::try_from(row) {
            // The old row format, which has no revisions.
            return Some(Self { version, revisions: Vec::new(), at: Wall(0), epoch: Epoch::default() });
        }
        let (version, body) = row.split_first()?;
        (*version == ROW_VERSION).then(|| minicbor::decode(body).ok())?
    }

    /// Encodes the database row.
    pub fn row(&self) -> Vec<u8> {
        let mut row = vec![ROW_VERSION];
        minicbor::encode(self, &mut row).expect("encoding into memory cannot fail");
        row
    }
}

/// All documents.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    entries: BTreeMap<DocKey, Entry>,
    /// Tombstones that were dropped after every member had them. Anti-entropy must not bring these documents back.
    forgotten: BTreeMap<DocKey, Forgotten>,
    tree: HashTree,
}

impl Catalog {
    /// Loads a row of the catalog table. Fails if the row is corrupt.
    pub fn restore(&mut self, key: &[u8], row: &[u8]) -> Result<(), RowError> {
        let damaged = || RowError(String::from_utf8_lossy(key).into_owned());
        let key = DocKey::from_bytes(key).ok_or_else(damaged)?;
        let (version, body) = row.split_first().ok_or_else(damaged)?;
        if *version != ROW_VERSION {
            return Err(damaged());
        }
        let row: Row = minicbor::decode(body).map_err(|_| damaged())?;
        // 0.4.0 wrote documents that are too long for a message between members. The row is not rewritten until the
        // next change, because a restart compacts it identically.
        let (entry, _) =
            contained(|| Ok(Entry::shortened(&Document::load(row.epoch, &row.bytes)?))).map_err(|_| damaged())?;
        self.store(key, entry);
        Ok(())
    }

    /// Loads a row of the table of forgotten tombstones.
    pub fn restore_forgotten(&mut self, key: &[u8], row: &[u8]) {
        if let (Some(key), Some(forgotten)) = (DocKey::from_bytes(key), Forgotten::of_row(row)) {
            self.forgotten.insert(key, forgotten);
        }
    }

    /// Encodes the database row of a document.
    pub fn row(&self, key: &DocKey) -> Option<Vec<u8>> {
        let entry = self.entries.get(key)?;
        let mut row = vec![ROW_VERSION];
        minicbor::encode(Row { epoch: entry.epoch, bytes: entry.bytes.clone() }, &mut row)
            .expect("encoding into memory cannot fail");
        Some(row)
    }

    /// The last revision number of a forgotten document.
    pub fn last_forgotten(&self, key: &DocKey) -> Option<u32> {
        self.forgotten.get(key)?.revisions.last().map(|id| id.number)
    }

    pub fn get(&self, key: &DocKey) -> Option<&Entry> {
        self.entries.get(key)
    }

    /// All documents, by key.
    pub fn iter(&self) -> impl Iterator<Item = (&DocKey, &Entry)> {
        self.entries.iter()
    }

    /// The hash tree over all documents.
    pub fn tree(&self) -> &HashTree {
        &self.tree
    }

    /// Adds a revision to a document, creating the document if necessary. Returns the revision's ID and the delta to
    /// gossip.
    pub fn put_revision(
        &mut self,
        key: &DocKey,
        actor: Actor,
        body: impl FnOnce(u32) -> Vec<u8>,
    ) -> (RevisionId, DocDelta) {
        self.put_revision_beside(key, actor, &BTreeSet::new(), body)
    }

    /// Like [`Catalog::put_revision`], but drops newer revisions rather than those `in_use`.
    pub fn put_revision_beside(
        &mut self,
        key: &DocKey,
        actor: Actor,
        in_use: &BTreeSet<RevisionId>,
        body: impl FnOnce(u32) -> Vec<u8>,
    ) -> (RevisionId, DocDelta) {
        let mut id = None;
        let delta = self.edit(key, |document| id = Some(document.put_revision_beside(actor, in_use, body)));
        (id.expect("edit calls its argument"), delta)
    }

    /// Marks a document as deleted. Returns `None` if there is nothing to delete.
    pub fn delete(&mut self, key: &DocKey, actor: Actor, at: Wall) -> Option<DocDelta> {
        let alive = self.entries.get(key).is_some_and(|entry| entry.content.deleted_at.is_none());
        alive.then(|| self.edit(key, |document| document.delete(actor, at)))
    }

    /// Marks revisions whose blobs are discarded.
    pub fn release(&mut self, key: &DocKey, actor: Actor, revisions: &[RevisionId]) -> DocDelta {
        self.edit(key, |document| document.release(actor, revisions))
    }

    /// Marks a revision whose rollout has succeeded.
    pub fn complete(&mut self, key: &DocKey, actor: Actor, revision: RevisionId) -> DocDelta {
        self.edit(key, |document| document.complete(actor, revision))
    }

    /// The state of this node's copy of a document.
    pub fn state(&self, key: &DocKey) -> DocState {
        match self.entries.get(key) {
            Some(entry) => DocState {
                key: key.clone(),
                epoch: entry.epoch,
                heads: entry.heads.iter().flat_map(|head| head.0).collect(),
            },
            None => DocState::nothing(key.clone()),
        }
    }

    /// The delta for a node whose copy is in state `theirs`: the missing changes, or the whole document if the epochs
    /// differ. `None` if the node lacks nothing.
    pub fn since(&self, theirs: &DocState) -> Option<DocDelta> {
        let entry = self.entries.get(&theirs.key)?;
        if theirs.epoch > entry.epoch {
            return None;
        }
        let (known, same_epoch) = (theirs.heads(), theirs.epoch == entry.epoch);
        if same_epoch && known == entry.heads {
            return None;
        }
        let changes =
            if same_epoch && !known.is_empty() { entry.document().save_after(&known) } else { entry.bytes.clone() };
        (!changes.is_empty()).then(|| DocDelta { key: theirs.key.clone(), epoch: entry.epoch, changes })
    }

    /// Compacts a document and returns the delta to gossip. `None` if compaction would lose data.
    pub fn compact(&mut self, key: &DocKey) -> Option<DocDelta> {
        let document = self.entries.get(key)?.document().compacted()?;
        self.store(key.clone(), Entry::of(&document));
        self.since(&DocState::nothing(key.clone()))
    }

    /// The number of changes in a document's history.
    pub fn history_len(&self, key: &DocKey) -> usize {
        self.entries.get(key).map_or(0, |entry| entry.document().history_len())
    }

    /// Drops a tombstone permanently and returns its record. `None` if the document is not a tombstone.
    pub fn forget(&mut self, key: &DocKey, at: Wall) -> Option<&Forgotten> {
        let entry = self.entries.get(key).filter(|entry| entry.content.deleted_at.is_some())?;
        let revisions = entry.content.revisions.keys().copied().collect();
        let forgotten = Forgotten { version: entry.version(), revisions, at, epoch: entry.epoch };
        Some(self.drop_entry(key, forgotten))
    }

    /// Drops a document that other nodes have deleted and forgotten, unless it has revisions that they never saw. With
    /// `was_away` (a long absence), revisions older than all their retained ones count as seen. Returns the record.
    pub fn forget_as(&mut self, key: &DocKey, theirs: Forgotten, was_away: bool) -> Option<&Forgotten> {
        // A peer's claim is never enough to drop an admission or a removal.
        let entry = self.entries.get(key).filter(|_| !key.kind().is_statement())?;
        let is_same = entry.content.deleted_at.is_some() && entry.version() == theirs.version;
        // Older versions record no revisions, so an empty list proves nothing.
        let tells = !theirs.revisions.is_empty();
        let content = &entry.content;
        let is_known = tells && (theirs.has_seen(content) || (was_away && theirs.has_outlived(content)));
        (is_same || is_known).then(|| self.drop_entry(key, theirs))
    }

    fn drop_entry(&mut self, key: &DocKey, forgotten: Forgotten) -> &Forgotten {
        self.entries.remove(key);
        self.tree.remove(key.as_bytes());
        self.forgotten.insert(key.clone(), forgotten);
        &self.forgotten[key]
    }

    /// The record of a forgotten tombstone.
    pub fn forgotten(&self, key: &DocKey) -> Option<&Forgotten> {
        self.forgotten.get(key)
    }

    /// Drops the oldest tombstone records beyond [`FORGOTTEN_MAX`] and returns their keys.
    pub fn drop_oldest_forgotten(&mut self) -> Vec<DocKey> {
        let surplus = self.forgotten.len().saturating_sub(FORGOTTEN_MAX);
        if surplus == 0 {
            return Vec::new();
        }
        let mut oldest: Vec<(Wall, DocKey)> =
            self.forgotten.iter().map(|(key, known)| (known.at, key.clone())).collect();
        oldest.sort_unstable();
        oldest.truncate(surplus);
        for (_, key) in &oldest {
            self.forgotten.remove(key);
        }
        oldest.into_iter().map(|(_, key)| key).collect()
    }

    fn edit(&mut self, key: &DocKey, change: impl FnOnce(&mut Document)) -> DocDelta {
        let mut document = match self.entries.get(key) {
            Some(entry) => entry.document(),
            None => self.begin(key),
        };
        let before = if self.entries.contains_key(key) { document.heads() } else { Vec::new() };
        change(&mut document);
        let entry = self.store(key.clone(), Entry::of(&document));
        if is_long(entry.bytes.len(), document.unpacked_len(), &entry.content)
            && let Some(whole) = self.compact(key)
        {
            return whole;
        }
        delta_of(key, &document, &before)
    }

    /// Creates a document. If the key was forgotten here, the new document wins over any old copies on other nodes.
    fn begin(&self, key: &DocKey) -> Document {
        let highest = |known: &Forgotten| known.revisions.last().map_or(0, |id| id.number);
        self.forgotten.get(key).map_or_else(Document::default, |known| Document::successor(known.epoch, highest(known)))
    }

    fn store(&mut self, key: DocKey, entry: Entry) -> &Entry {
        self.tree.set(key.as_bytes(), entry.version());
        self.forgotten.remove(&key);
        self.entries.insert(key.clone(), entry);
        &self.entries[&key]
    }
}

/// Runs `work` on bytes from a peer or a disk. Automerge panics on some malformed changes whose checksums are valid.
fn contained<T>(work: impl FnOnce() -> Result<T, DocumentError> + UnwindSafe) -> Result<T, DocumentError> {
    panics::contain(work).unwrap_or(Err(DocumentError::Inconsistent))
}

fn delta_of(key: &DocKey, document: &Document, before: &[ChangeHash]) -> DocDelta {
    DocDelta { key: key.clone(), epoch: document.epoch(), changes: document.save_after(before) }
}

#[derive(minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
struct Row {
    #[n(0)]
    epoch: Epoch,
    #[n(1)]
    #[cbor(with = "minicbor::bytes")]
    bytes: Vec<u8>,
}

/// A database row that is not a valid document.
#[derive(Debug, thiserror::Error)]
#[error("the catalog's row `{0}` is corrupt")]
pub struct RowError(String);

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;
    use crate::document::{HISTORY_LEN_MIN, KEPT_LEN_MAX, REVISIONS_MAX};
    use crate::revision::Revision;

    fn actor(node: u8) -> Actor {
        Actor { key: NodeKey([node; 32]), boot: 1 }
    }

    fn key(name: &str) -> DocKey {
        DocKey::service(&ServiceName::new(name).unwrap())
    }

    fn put(catalog: &mut Catalog, node: u8, name: &str, body: &[u8]) -> DocDelta {
        catalog.put_revision(&key(name), actor(node), |_| body.to_vec()).1
    }

    #[test]
    fn an_update_of_a_write_makes_both_equal() {
        let (mut a, mut b) = (Catalog::default(), Catalog::default());
        for body in [b"one", b"two"] {
            let delta = put(&mut a, 1, "web", body);
            assert_eq!(b.merge(&delta).unwrap(), Merged::Changed);
            assert_eq!(b.merge(&delta).unwrap(), Merged::Nothing);
        }
        assert_eq!(a.tree().root(), b.tree().root());
        assert_eq!(a.get(&key("web")).unwrap().content(), b.get(&key("web")).unwrap().content());
    }

    #[test]
    fn only_what_is_lacking_crosses() {
        let (mut a, mut b) = (Catalog::default(), Catalog::default());
        let delta = put(&mut a, 1, "web", &[7; 5000]);
        b.merge(&delta).unwrap();
        put(&mut a, 1, "web", b"small");
        let delta = a.since(&b.state(&key("web"))).unwrap();
        assert!(delta.changes.len() < 500, "{} bytes crossed", delta.changes.len());
        b.merge(&delta).unwrap();
        assert_eq!(a.tree().root(), b.tree().root());
        assert_eq!(a.since(&b.state(&key("web"))), None);
        assert_eq!(b.since(&a.state(&key("web"))), None);
    }

    #[test]
    fn a_row_survives_the_disk_and_a_damaged_one_is_named() {
        let mut catalog = Catalog::default();
        put(&mut catalog, 1, "web", b"one");
        let row = catalog.row(&key("web")).unwrap();
        let mut again = Catalog::default();
        again.restore(key("web").as_bytes(), &row).unwrap();
        assert_eq!(again.tree().root(), catalog.tree().root());
        for at in 0..row.len() {
            let mut damaged = row.clone();
            damaged[at] ^= 0xff;
            if let Err(error) = again.restore(key("web").as_bytes(), &damaged) {
                assert!(error.to_string().contains("service/web"));
            }
        }
        assert!(again.restore(key("web").as_bytes(), &[]).is_err());
    }

    #[test]
    fn a_forgotten_tombstone_does_not_come_back_but_a_new_deploy_does() {
        let (mut a, mut b) = (Catalog::default(), Catalog::default());
        b.merge(&put(&mut a, 1, "web", b"one")).unwrap();
        assert_eq!(a.forget(&key("web"), Wall(2)), None, "what lives is not forgotten");
        let mut asleep = b.clone();
        b.merge(&a.delete(&key("web"), actor(1), Wall(1)).unwrap()).unwrap();
        let row = a.forget(&key("web"), Wall(2)).unwrap().row();
        let mut restarted = Catalog::default();
        restarted.restore_forgotten(key("web").as_bytes(), &row);
        for a in [&mut a, &mut restarted] {
            for other in [&b, &asleep] {
                let whole = other.since(&a.state(&key("web"))).unwrap();
                assert_eq!(a.merge(&whole).unwrap(), Merged::Forgotten);
            }
        }
        let forgotten = a.forgotten(&key("web")).unwrap().clone();
        let mut wrote = asleep.clone();
        put(&mut wrote, 3, "web", b"unseen");
        assert_eq!(wrote.forget_as(&key("web"), forgotten.clone(), true), None, "nobody has seen what it wrote");
        assert!(
            asleep.forget_as(&key("web"), forgotten, false).is_some(),
            "one who slept through it lets go of it, too"
        );
        assert!(asleep.tree().is_empty());
        put(&mut b, 2, "web", b"two");
        let whole = b.since(&a.state(&key("web"))).unwrap();
        assert_eq!(a.merge(&whole).unwrap(), Merged::Changed);
        assert_eq!(a.get(&key("web")).unwrap().content().deleted_at, None);
    }

    #[test]
    fn who_was_away_for_long_lets_go_of_what_had_been_dropped_since_and_others_do_not() {
        let mut cluster = Catalog::default();
        put(&mut cluster, 1, "web", b"first");
        let mut asleep = cluster.clone();
        for n in 0..40_u8 {
            put(&mut cluster, 1, "web", &[n]);
        }
        cluster.delete(&key("web"), actor(1), Wall(1)).unwrap();
        let forgotten = cluster.forget(&key("web"), Wall(2)).unwrap().clone();
        let mut fresh = Catalog::default();
        put(&mut fresh, 2, "web", b"deployed by one who never heard of the old one");
        assert_eq!(fresh.forget_as(&key("web"), forgotten.clone(), false), None);
        assert_eq!(asleep.forget_as(&key("web"), forgotten.clone(), false), None);
        assert!(asleep.forget_as(&key("web"), forgotten, true).is_some());
    }

    #[test]
    fn what_is_remembered_of_the_forgotten_is_bounded() {
        let mut catalog = Catalog::default();
        for n in 0..FORGOTTEN_MAX as u64 + 3 {
            let forgotten = Forgotten { version: [0; 32], revisions: vec![], at: Wall(n), epoch: Epoch::default() };
            catalog.restore_forgotten(format!("service/s{n}").as_bytes(), &forgotten.row());
        }
        assert_eq!(catalog.drop_oldest_forgotten(), [key("s0"), key("s1"), key("s2")]);
        assert!(catalog.drop_oldest_forgotten().is_empty());
    }

    #[test]
    fn epochs_meet_and_nothing_is_lost() {
        let (mut a, mut b) = (Catalog::default(), Catalog::default());
        for n in 0..30_u8 {
            b.merge(&put(&mut a, 1, "web", &[n])).unwrap();
        }
        let compacted = a.compact(&key("web")).unwrap();
        put(&mut b, 2, "web", b"cut off");
        let Merged::Resubmitted(again) = b.merge(&compacted).unwrap() else { panic!("nothing was added again") };
        assert_eq!(a.merge(&again).unwrap(), Merged::Changed);
        assert_eq!(a.tree().root(), b.tree().root());
        let content = a.get(&key("web")).unwrap().content();
        assert_eq!(content.revisions[&content.current.unwrap()], b"cut off");
        assert_eq!(a.history_len(&key("web")), 2);
    }

    /// A revision by `node` with `len` incompressible bytes.
    fn authored(node: u8, mark: u32, len: usize) -> Vec<u8> {
        let mut ballast = vec![0; len];
        blake3::Hasher::new().update(&[node]).update(&mark.to_be_bytes()).finalize_xof().fill(&mut ballast);
        authored_with(node, mark, ballast)
    }

    fn authored_with(node: u8, mark: u32, spec: Vec<u8>) -> Vec<u8> {
        let revision = Revision {
            number: 0,
            parent: None,
            spec,
            images: vec![],
            stopped: false,
            generation: mark,
            author: NodeKey([node; 32]),
            author_name: "n".into(),
            at: Wall(0),
            cause: "deploy".into(),
            keep_data: false,
            files: vec![],
            origin: 0,
            reason: None,
            like: None,
            reloads: 0,
            observed: None,
            by: None,
            places: None,
            app: None,
            renames: Vec::new(),
            secrets: Default::default(),
            built_with: Default::default(),
            one_off: None,
            chooses_order: false,
            team: None,
        };
        revision.encode()
    }

    /// Exchanges deltas until both catalogs are equal.
    fn meet(a: &mut Catalog, b: &mut Catalog, name: &str) {
        let take = |to: &mut Catalog, from: &Catalog| {
            if let Some(delta) = from.since(&to.state(&key(name))) {
                to.merge(&delta).unwrap();
            }
        };
        for _ in 0..4 {
            take(a, b);
            take(b, a);
        }
        assert_eq!(a.tree().root(), b.tree().root());
    }

    #[test]
    fn a_large_thing_is_changed_for_ever_in_bounded_space_and_traffic() {
        const LEN: usize = 200_000;
        let (mut a, mut b) = (Catalog::default(), Catalog::default());
        let (mut longest, mut sent) = (0, 0);
        for mark in 0..100 {
            let delta = put(&mut a, 1, "web", &authored(1, mark, LEN));
            sent += delta.changes.len();
            b.merge(&delta).unwrap();
            longest = longest.max(a.row(&key("web")).unwrap().len());
            assert_eq!(a.tree().root(), b.tree().root(), "after change {mark}");
        }
        assert!(longest <= HISTORY_LEN_MIN + 2 * KEPT_LEN_MAX, "{longest} bytes");
        assert!(sent <= 300 * LEN, "{sent} bytes for 100 changes of {LEN}");
        let content = a.get(&key("web")).unwrap().content();
        assert_eq!(content.revisions.keys().map(|id| id.number).collect::<Vec<_>>(), [98, 99, 100]);
    }

    #[test]
    fn changes_that_pack_well_take_no_more_memory() {
        const LEN: usize = 200_000;
        let (mut a, mut b) = (Catalog::default(), Catalog::default());
        let mut longest = 0;
        for mark in 0..100 {
            b.merge(&put(&mut a, 1, "web", &authored_with(1, mark, vec![b'x'; LEN]))).unwrap();
            longest = longest.max(b.get(&key("web")).unwrap().document().unpacked_len());
        }
        assert!(longest <= 5 * KEPT_LEN_MAX, "{longest} bytes");
        assert_eq!(a.tree().root(), b.tree().root());
    }

    #[test]
    fn a_document_above_every_limit_opens_and_is_short_again() {
        let mut document = Document::default();
        for mark in 0..50 {
            document.put_revision(actor(1), |_| authored(1, mark, 200_000));
        }
        let mut row = vec![ROW_VERSION];
        minicbor::encode(Row { epoch: document.epoch(), bytes: document.save() }, &mut row).unwrap();
        assert!(row.len() > 8 << 20);
        let mut catalogs = [Catalog::default(), Catalog::default()];
        for catalog in &mut catalogs {
            catalog.restore(key("web").as_bytes(), &row).unwrap();
        }
        let [a, b] = &mut catalogs;
        assert_eq!(a.tree().root(), b.tree().root());
        assert!(a.row(&key("web")).unwrap().len() <= DOCUMENT_LEN_MAX);
        assert_eq!(a.get(&key("web")).unwrap().content().current, document.content().current);
        put(a, 1, "web", b"next");
        meet(a, b, "web");
    }

    #[test]
    fn a_revision_of_a_small_side_is_not_taken_for_an_old_one() {
        let mut a = Catalog::default();
        put(&mut a, 1, "web", &authored(1, 0, 10));
        let mut b = a.clone();
        let late = put(&mut b, 2, "web", &authored(2, 0, 10));
        for mark in 1..60 {
            put(&mut a, 1, "web", &authored(1, mark, 10));
        }
        a.compact(&key("web")).unwrap();
        let mut asleep = b.clone();
        meet(&mut a, &mut b, "web");
        let content = a.get(&key("web")).unwrap().content();
        assert_eq!(content.revisions.len(), REVISIONS_MAX + 1);
        assert!(content.revisions.values().any(|body| *body == authored(2, 0, 10)), "it was acknowledged: {late:?}");
        // Once the revision has been dropped normally, it does not come back.
        for mark in 60..90 {
            put(&mut a, 1, "web", &authored(1, mark, 10));
        }
        a.compact(&key("web")).unwrap();
        meet(&mut a, &mut asleep, "web");
        assert_eq!(a.get(&key("web")).unwrap().content().revisions.len(), REVISIONS_MAX);
    }

    #[test]
    fn a_recreated_object_wins_over_stale_copies_of_its_predecessor() {
        let mut a = Catalog::default();
        for mark in 0..30 {
            put(&mut a, 1, "web", &authored(1, mark, 10));
        }
        a.compact(&key("web")).unwrap();
        let mut asleep = a.clone();
        a.delete(&key("web"), actor(1), Wall(1)).unwrap();
        a.forget(&key("web"), Wall(2)).unwrap();
        put(&mut a, 2, "web", &authored(2, 0, 10));
        meet(&mut a, &mut asleep, "web");
        let content = asleep.get(&key("web")).unwrap().content();
        assert_eq!(content.revisions.values().collect::<Vec<_>>(), [&authored(2, 0, 10)]);
        assert_eq!(content.current.unwrap().number, 31, "numbers go on");
    }

    #[test]
    fn deletions_that_cover_all_together_count_across_an_end_of_history() {
        let mut a = Catalog::default();
        let mut b = Catalog::default();
        put(&mut a, 1, "web", &authored(1, 0, 10));
        put(&mut b, 2, "web", &authored(2, 1, 10));
        let mut both = b.clone();
        both.merge(&a.since(&both.state(&key("web"))).unwrap()).unwrap();
        b.delete(&key("web"), actor(2), Wall(1)).unwrap();
        b.compact(&key("web")).unwrap();
        a.delete(&key("web"), actor(1), Wall(2)).unwrap();
        // Each side learns of the other's revision before it learns of the other's deletion.
        a.merge(&both.since(&a.state(&key("web"))).unwrap()).unwrap();
        both.merge(&b.since(&both.state(&key("web"))).unwrap()).unwrap();
        assert!([&a, &both].iter().all(|side| side.get(&key("web")).unwrap().content().deleted_at.is_none()));
        meet(&mut a, &mut both, "web");
        assert_eq!(a.get(&key("web")).unwrap().content().deleted_at, Some(Wall(2)));
    }

    /// An operation on one of three replicas.
    #[derive(Clone, Copy, Debug)]
    enum Step {
        Put,
        Delete,
        Compact,
        /// Merges what is missing from another replica.
        Take(usize),
    }

    fn steps() -> impl Strategy<Value = Vec<(usize, Step)>> {
        let step = prop_oneof![
            4 => Just(Step::Put),
            2 => Just(Step::Delete),
            2 => Just(Step::Compact),
            4 => (0_usize..3).prop_map(Step::Take),
        ];
        proptest::collection::vec((0_usize..3, step), 1..24)
    }

    proptest! {
        /// For any concurrent writes, deletions, compactions and merges on three replicas: the replicas converge, no
        /// revision is lost, and a revision stays live unless a replica deleted it after seeing it.
        #[test]
        fn nothing_is_lost_and_only_what_was_seen_is_deleted(steps in steps()) {
            let web = key("web");
            let mut catalogs = [Catalog::default(), Catalog::default(), Catalog::default()];
            // The revisions that each replica has seen, and those that it knows to be deleted.
            let mut heard = [const { BTreeSet::new() }; 3];
            let mut deleted = [const { BTreeSet::new() }; 3];
            let take = |catalogs: &mut [Catalog; 3], to: usize, from: usize| {
                let delta = catalogs[from].since(&catalogs[to].state(&web));
                delta.is_some_and(|delta| !matches!(catalogs[to].merge(&delta).unwrap(), Merged::Nothing | Merged::Early))
            };
            for (mark, (side, step)) in steps.into_iter().enumerate() {
                match step {
                    Step::Put => {
                        let body = authored(side as u8 + 1, mark as u32, 10);
                        catalogs[side].put_revision(&web, actor(side as u8 + 1), |_| body.clone());
                        heard[side].insert(body);
                    }
                    Step::Delete => {
                        if catalogs[side].delete(&web, actor(side as u8 + 1), Wall(mark as u64)).is_some() {
                            deleted[side] = heard[side].clone();
                        }
                    }
                    Step::Compact => drop(catalogs[side].compact(&web)),
                    Step::Take(from) => {
                        if take(&mut catalogs, side, from) {
                            let (more, gone) = (heard[from].clone(), deleted[from].clone());
                            heard[side].extend(more);
                            deleted[side].extend(gone);
                        }
                    }
                }
            }
            for _ in 0..6 {
                for (to, from) in [(0, 1), (1, 2), (2, 0), (1, 0), (2, 1), (0, 2)] {
                    take(&mut catalogs, to, from);
                }
            }
            prop_assert_eq!(catalogs[0].tree().root(), catalogs[1].tree().root());
            prop_assert_eq!(catalogs[0].tree().root(), catalogs[2].tree().root());
            let Some(entry) = catalogs[0].get(&web) else { return Ok(()) };
            let content = entry.content();
            let all: BTreeSet<Vec<u8>> = heard.into_iter().flatten().collect();
            let gone: BTreeSet<Vec<u8>> = deleted.into_iter().flatten().collect();
            let kept: BTreeSet<Vec<u8>> = content.revisions.values().cloned().collect();
            prop_assert!(all.is_subset(&kept), "{} of {} are kept", kept.len(), all.len());
            prop_assert_eq!(content.deleted_at.is_some(), all.is_subset(&gone));
            if content.deleted_at.is_none() {
                prop_assert!(!gone.contains(&content.revisions[&content.current.unwrap()]), "a deleted one counts");
            }
        }
    }

    #[test]
    fn keys_from_outside_are_checked() {
        assert!(DocKey::checked("service/web").is_some());
        assert!(DocKey::checked("setting/retention").is_some(), "kinds of later versions are kept");
        for bad in ["", "service", "service/", "file/", "file/a/b", "service/../x", "admission/zz", "node/n1", "/x"] {
            assert!(DocKey::checked(bad).is_none(), "{bad}");
        }
        assert!(DocKey::checked(&format!("kind/{}", "x".repeat(300))).is_none());
    }
}
