//! Merges the updates of other nodes into the catalog. Pure.
//!
//! An update is merged into a copy of its document, so one that is refused changes nothing.

use std::cmp::Ordering;

use super::{Catalog, DocDelta, Entry, Forgotten, contained, delta_of};
use crate::document::{Content, Document, DocumentError, version};

/// The result of merging an update into the catalog.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Merged {
    /// The update was already known.
    Nothing,
    /// The update depends on changes that have not arrived, and is dropped.
    Early,
    /// The document changed and must be stored.
    Changed,
    /// The document changed, and the merge produced a further change: it re-added revisions of a losing epoch, or undid
    /// a deletion. That change must be gossiped. Every node that merges the same update produces the same change.
    Resubmitted(DocDelta),
    /// The document changed and was compacted because it was too long. Every node that merges the same update compacts
    /// it identically, except 0.4.0 nodes, which must be sent the result.
    Shortened,
    /// The update belongs to an older epoch, so its sender is behind.
    Outdated,
    /// The update is for a document that was deleted and forgotten here, and contains nothing new. Its sender has not
    /// seen the deletion.
    Forgotten,
}

impl Merged {
    fn without_change(document: &Document) -> Self {
        if document.has_queued() { Self::Early } else { Self::Nothing }
    }
}

impl Entry {
    /// Whether the update is this whole document. A node that catches up gets that from each of its peers.
    fn is_same_as(&self, delta: &DocDelta) -> bool {
        self.epoch == delta.epoch && self.bytes == delta.changes
    }
}

impl Catalog {
    /// Merges an update from another node.
    pub fn merge(&mut self, delta: &DocDelta) -> Result<Merged, DocumentError> {
        let (merged, entry) = contained(|| {
            let (merged, entry) = self.merged(delta)?;
            // Automerge applies some changes that it cannot load again. Storing one would keep the node from starting.
            if let Some(entry) = entry.as_ref().filter(|entry| !entry.is_same_as(delta)) {
                Document::load(entry.epoch, &entry.bytes)?;
            }
            Ok((merged, entry))
        })?;
        if let Some(entry) = entry {
            self.store(delta.key.clone(), entry);
        }
        Ok(merged)
    }

    /// The result of a merge, and the new entry if the document changes.
    fn merged(&self, delta: &DocDelta) -> Result<(Merged, Option<Entry>), DocumentError> {
        let Some(entry) = self.entries.get(&delta.key) else { return self.merged_new(delta) };
        if delta.epoch < entry.epoch {
            return Ok((Merged::Outdated, None));
        }
        if entry.is_same_as(delta) {
            return Ok((Merged::Nothing, None));
        }
        let mut document = entry.document();
        let known = if delta.epoch > document.epoch() {
            let winner = Document::load(delta.epoch, &delta.changes)?;
            let won = winner.heads();
            if won.is_empty() {
                return Ok((Merged::Nothing, None));
            }
            document.adopt(winner);
            won
        } else if document.apply(&delta.changes)? {
            document.heads()
        } else {
            return Ok((Merged::without_change(&document), None));
        };
        document.settle();
        let (entry, is_shortened) = Entry::shortened(&document);
        let merged = if is_shortened {
            Merged::Shortened
        } else if entry.heads == known {
            Merged::Changed
        } else {
            Merged::Resubmitted(delta_of(&delta.key, &document, &known))
        };
        Ok((merged, Some(entry)))
    }

    fn merged_new(&self, delta: &DocDelta) -> Result<(Merged, Option<Entry>), DocumentError> {
        let mut document = Document::load(delta.epoch, &[])?;
        document.apply(&delta.changes)?;
        let heads = document.heads();
        if heads.is_empty() {
            return Ok((Merged::without_change(&document), None));
        }
        let is_known =
            |known: &Forgotten| known.version == version(&delta.epoch, &heads) || known.has_seen(&document.content());
        if self.forgotten.get(&delta.key).is_some_and(is_known) {
            return Ok((Merged::Forgotten, None));
        }
        Ok((Merged::Changed, Some(Entry::of(&document))))
    }

    /// The content that a document would have after this update. `None` if the update changes nothing or is unreadable.
    pub fn merged_content(&self, delta: &DocDelta) -> Option<Content> {
        let entry = self.entries.get(&delta.key);
        let epoch = entry.map_or(delta.epoch, |entry| entry.epoch);
        let content = contained(|| match delta.epoch.cmp(&epoch) {
            Ordering::Less => Ok(None),
            Ordering::Greater => Ok(Some(Document::load(delta.epoch, &delta.changes)?.content())),
            Ordering::Equal if entry.is_some_and(|entry| entry.is_same_as(delta)) => Ok(None),
            Ordering::Equal => {
                let mut document = match entry {
                    Some(entry) => entry.document(),
                    None => Document::load(epoch, &[])?,
                };
                Ok(document.apply(&delta.changes)?.then(|| document.content()))
            }
        });
        content.ok()?
    }

    /// Whether the catalog already contains the whole update.
    pub fn contains(&self, delta: &DocDelta) -> bool {
        let entry = self.entries.get(&delta.key).filter(|entry| entry.epoch == delta.epoch);
        entry.is_some_and(|entry| contained(|| Ok(entry.document().contains(&delta.changes))).unwrap_or(false))
    }
}
