//! The versions of each state in the catalog, and the blobs that they retain. Pure.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use narun_core::ids::{BlobHash, StateName};
use narun_core::refusal::Refusal;
use narun_crdt::catalog::DocKey;
use narun_crdt::document::{Content, RevisionId};
use narun_crdt::state::{Record, Standing, Version};
use narun_ledger_core::states::StateRow;

use crate::ClusterState;
use crate::blobs::demand::Use;
use crate::mutation::Edit;
use crate::out::Out;
use crate::states::StateTable;
use crate::view::{Problem, ProblemCode};

/// What a state's document says. All lists are newest first.
#[derive(Clone, Debug, Default)]
pub(super) struct History {
    /// The committed versions.
    pub(super) versions: Vec<Version>,
    pub(super) unsaved: Vec<Version>,
    /// The versions that may still become current.
    staged: Vec<Version>,
    /// The number of the newest committed version, even if the state has been deleted since.
    pub(super) number: u64,
}

fn records(document: &Content) -> impl Iterator<Item = (RevisionId, Record)> {
    let kept = document.revisions.iter().filter(|(id, _)| !document.released.contains(id));
    kept.filter_map(|(id, body)| Some((*id, Record::decode(body)?)))
}

impl History {
    fn of(document: &Content) -> Self {
        let mut by_blob: BTreeMap<BlobHash, Record> = BTreeMap::new();
        for (_, record) in records(document) {
            let known = by_blob.entry(record.version.content.blob).or_insert_with(|| record.clone());
            known.standing = known.standing.max(record.standing);
        }
        let with = |standing| {
            let found = by_blob.values().filter(|record| record.standing == standing);
            let mut versions: Vec<Version> = found.map(|record| record.version.clone()).collect();
            versions.sort_by_key(|version| Reverse((version.number, version.at)));
            versions
        };
        let (versions, mut staged) = (with(Standing::Committed), with(Standing::Staged));
        let all = document.revisions.values().filter_map(|body| Record::decode(body));
        let committed = all.filter(|record| record.standing == Standing::Committed);
        let number = committed.map(|record| record.version.number).max().unwrap_or(0);
        staged.retain(|version| version.number > number);
        match document.deleted_at {
            Some(_) => Self { number, ..Self::default() },
            None => Self { versions, unsaved: with(Standing::Unsaved), staged, number },
        }
    }

    /// The blobs of the unsaved versions that the current version makes unnecessary: those of the same file, and
    /// `own`, which the attempt that wrote the current version has left.
    pub(super) fn saved(&self, own: Option<BlobHash>) -> BTreeSet<BlobHash> {
        let current = self.versions.first().map(|version| version.content.digest);
        let unsaved = self.unsaved.iter().map(|version| &version.content);
        unsaved.filter(|one| Some(one.blob) == own || Some(one.digest) == current).map(|one| one.blob).collect()
    }

    /// The blobs of the unsaved versions that a write without a lock discards. `file` is its digest, or `None` for a
    /// deletion. Imports and tools also write without a lock, so losing an unsaved version needs `force`.
    pub(super) fn discarded_by_push(
        &self,
        name: &StateName,
        file: Option<BlobHash>,
        force: bool,
    ) -> Result<BTreeSet<BlobHash>, Refusal> {
        match self.unsaved.first() {
            // `saved` selects that version once it is current. The user may not have seen the others yet.
            _ if self.unsaved.iter().any(|version| Some(version.content.digest) == file) => Ok(BTreeSet::new()),
            Some(newest) if !force => Err(out_of_date(name, newest)),
            _ => Ok(self.unsaved.iter().map(|version| version.content.blob).collect()),
        }
    }

    fn all(&self) -> impl Iterator<Item = &Version> {
        self.versions.iter().chain(&self.unsaved).chain(&self.staged)
    }

    /// The versions that are current, or may become current.
    fn live(&self) -> impl Iterator<Item = &Version> {
        self.versions.first().into_iter().chain(&self.unsaved).chain(&self.staged)
    }
}

impl StateTable {
    /// Reads a state's document. Returns the blobs that it refers to.
    pub(crate) fn update(&mut self, name: &StateName, document: Option<&Content>) -> Vec<Use> {
        let history = document.map(History::of);
        let uses = history.iter().flat_map(History::all).map(|Version { content, author, .. }| Use {
            hash: content.blob,
            size: content.blob_size,
            author: *author,
            to_run: false,
            parts: Vec::new(),
        });
        let uses = uses.collect();
        for version in self.of.remove(name).iter().flat_map(History::live) {
            self.everywhere.remove(&version.content.blob);
        }
        self.everywhere.extend(history.iter().flat_map(History::live).map(|version| version.content.blob));
        self.of.extend(history.map(|history| (name.clone(), history)));
        uses
    }

    pub(crate) fn refers_to(&self, name: &StateName, blob: &BlobHash) -> bool {
        self.of.get(name).into_iter().flat_map(History::all).any(|version| version.content.blob == *blob)
    }
}

/// Records in the catalog what the ledger has decided, unless the catalog knows that or something later.
pub(super) fn learn_of_state(cluster: &ClusterState, name: &StateName, row: &StateRow, out: &mut Out) {
    let history = cluster.states.of.get(name);
    if row.number <= history.map_or(0, |history| history.number) {
        return;
    }
    let key = DocKey::state(name);
    match &row.version {
        Some(version) => record_version(cluster, name, version.clone(), Standing::Committed, out),
        // Any other versions are from after the deletion.
        None if history.is_none_or(|history| history.versions.is_empty()) => {}
        None => {
            // A deleted document keeps its revisions, which the next write would otherwise bring back.
            let deleted = cluster.revisions_of_state(&key, |record| record.version.number <= row.number);
            out.edit_document(&key, Edit::Release(Vec::from_iter(deleted)));
            out.delete_document(&key);
        }
    }
}

pub(super) fn record_version(
    cluster: &ClusterState,
    name: &StateName,
    version: Version,
    standing: Standing,
    out: &mut Out,
) {
    let key = DocKey::state(name);
    let history = cluster.states.of.get(name);
    let needed = history.into_iter().flat_map(|history| history.versions.first().into_iter().chain(&history.unsaved));
    let needed: BTreeSet<BlobHash> = needed.map(|version| version.content.blob).collect();
    let in_use = cluster.revisions_of_state(&key, |record| {
        record.standing != Standing::Staged && needed.contains(&record.version.content.blob)
    });
    let record = Record { version, standing };
    out.edit_document(&key, Edit::Put { body: Box::new(move |_| record.encode()), in_use });
}

/// Discards the unsaved versions that `is_settled` selects.
pub(super) fn discard_unsaved(
    cluster: &ClusterState,
    name: &StateName,
    is_settled: impl Fn(&Version) -> bool,
    out: &mut Out,
) {
    let unsaved = cluster.states.of.get(name).into_iter().flat_map(|history| &history.unsaved);
    let blobs: BTreeSet<BlobHash> = unsaved.filter(|one| is_settled(one)).map(|one| one.content.blob).collect();
    release_versions(cluster, name, &blobs, out);
}

/// Discards a version that can no longer become current, unless it is committed or kept as unsaved.
pub(super) fn unstage(cluster: &ClusterState, name: &StateName, blob: BlobHash, out: &mut Out) {
    if cluster.states.of.get(name).is_some_and(|history| history.staged.iter().any(|one| one.content.blob == blob)) {
        release_versions(cluster, name, &BTreeSet::from([blob]), out);
    }
}

fn release_versions(cluster: &ClusterState, name: &StateName, blobs: &BTreeSet<BlobHash>, out: &mut Out) {
    let key = DocKey::state(name);
    let revisions = cluster.revisions_of_state(&key, |record| blobs.contains(&record.version.content.blob));
    if !revisions.is_empty() {
        out.edit_document(&key, Edit::Release(Vec::from_iter(revisions)));
    }
}

impl ClusterState {
    /// Whether this node keeps a blob of a state, whichever nodes hold its replicas.
    pub(crate) fn keeps_state_blob(&self, hash: &BlobHash) -> bool {
        self.states.everywhere.contains(hash) && self.carries_states()
    }

    /// The blobs of all states, each with its size.
    pub(crate) fn state_blobs(&self) -> impl Iterator<Item = (&StateName, BlobHash, u64)> {
        let all = self.states.of.iter().flat_map(|(name, history)| history.all().map(move |one| (name, &one.content)));
        all.map(|(name, content)| (name, content.blob, content.blob_size))
    }

    /// Refuses to let a tool work with a state that lacks the changes of a step. It would create them again.
    pub(super) fn check_saved(&self, name: &StateName) -> Result<(), Refusal> {
        let newest = self.states.of.get(name).and_then(|history| history.unsaved.first());
        newest.map_or(Ok(()), |version| Err(out_of_date(name, version)))
    }

    pub(crate) fn unsaved_states(&self) -> impl Iterator<Item = Problem> {
        self.states.of.iter().filter_map(|(name, history)| {
            let (message, hint) = (unsaved_message(history.unsaved.first()?), unsaved_hint(name));
            Some(Problem { subject: name.to_string(), code: ProblemCode::StateUnsaved, message, hint })
        })
    }

    pub(super) fn carries_states(&self) -> bool {
        self.nodes.members().get(&self.me).is_some_and(|member| member.role.carries_work())
    }

    fn revisions_of_state(&self, key: &DocKey, is_wanted: impl Fn(&Record) -> bool) -> BTreeSet<RevisionId> {
        let all = self.catalog.get(key).into_iter().flat_map(|entry| records(entry.content()));
        all.filter(|(_, record)| is_wanted(record)).map(|(id, _)| id).collect()
    }
}

fn out_of_date(name: &StateName, unsaved: &Version) -> Refusal {
    let text = format!("the state `{name}` is out of date: {}", unsaved_message(unsaved));
    Refusal::conflict(text).hint(unsaved_hint(name))
}

fn unsaved_message(version: &Version) -> String {
    format!("{} could not save its changes at {}", version.by, version.at)
}

fn unsaved_hint(name: &StateName) -> String {
    format!(
        "compare `narun state pull {name}` with `--unsaved`, and store the right one with `narun state push`; any \
         file but the unsaved version needs `--force`"
    )
}

#[cfg(test)]
mod tests {
    use narun_core::ids::{NodeKey, RunId, SecretName};
    use narun_core::refusal::RefusalCode;
    use narun_core::time::Wall;
    use narun_crdt::state::{KEY_AREA, StateContent};

    use super::*;

    fn hash(text: &str) -> BlobHash {
        BlobHash::of(text.as_bytes())
    }

    /// All versions are from one job.
    fn version(blob: &str, file: &str) -> Version {
        let (blob, digest, key) = (hash(blob), hash(file), SecretName::internal(KEY_AREA, "key"));
        let lineage = String::new();
        let content = StateContent { blob, blob_size: 1, key, digest, size: 1, serial: 1, lineage, resources: None };
        let (author, job) = (NodeKey([1; 32]), Some(RunId([1; 16])));
        Version { number: 1, content, author, by: String::new(), at: Wall(0), job }
    }

    fn with_two_unsaved(current: &str) -> History {
        let unsaved = vec![version("second blob", "second"), version("first blob", "first")];
        History { versions: vec![version("current blob", current)], unsaved, ..History::default() }
    }

    #[test]
    fn the_write_of_a_retry_keeps_the_unsaved_version_of_an_earlier_attempt() {
        assert_eq!(with_two_unsaved("third").saved(None), BTreeSet::new());
        assert_eq!(with_two_unsaved("third").saved(Some(hash("second blob"))), BTreeSet::from([hash("second blob")]));
        assert_eq!(with_two_unsaved("first").saved(None), BTreeSet::from([hash("first blob")]));
    }

    #[test]
    fn a_write_without_a_lock_loses_unsaved_versions_only_by_force() {
        let (name, history) = (StateName::new("prod").unwrap(), with_two_unsaved("current"));
        let push = |file, force| history.discarded_by_push(&name, Some(hash(file)), force).map_err(|it| it.code);
        for file in ["current", "other"] {
            assert_eq!(push(file, false), Err(RefusalCode::Conflict));
            assert_eq!(push(file, true), Ok(BTreeSet::from([hash("first blob"), hash("second blob")])));
        }
        for force in [false, true] {
            assert_eq!(push("second", force), Ok(BTreeSet::new()));
        }
        assert!(History::default().discarded_by_push(&name, Some(hash("other")), false).unwrap().is_empty());
    }
}
