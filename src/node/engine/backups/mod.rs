//! Backup targets, the keys of snapshots, and backups of the whole cluster. Pure: shells use the keys and the buckets.
//!
//! `requests` changes targets and hands out sealed keys. `runs` decides when and where the cluster is backed up, and
//! writes a run to the target's document. The node that the run names makes an `attempt`, for which a shell does each
//! `task`. `contents` decides what a backup has of each kind of document, `outcomes` adds what has already run,
//! and `restore` plans the way back.
//!
//! A target is one internal secret with the S3 keys and the bucket's key. The cluster does not store the passphrase.

mod attempt;
mod contents;
mod history;
pub(crate) mod outcomes;
pub(crate) mod requests;
pub mod restore;
pub(crate) mod retry;
mod runs;
pub mod task;

#[cfg(test)]
pub(crate) mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use narun_core::ids::TargetName;
use narun_crdt::catalog::{Catalog, DocKey};
use narun_crdt::certificate::current;
use narun_crdt::target::{AREA, History, Target};

use crate::ClusterState;
use crate::secrets::Secrets;

pub use requests::{NewTarget, Request, Response};
pub(crate) use runs::ClusterBackups;

/// The backup targets, by name.
#[derive(Debug, Default)]
pub(crate) struct TargetTable {
    all: Arc<BTreeMap<TargetName, TargetView>>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TargetView {
    pub target: Target,
    pub history: History,
}

impl TargetTable {
    /// Reads all targets with their documents. Returns whether they have changed.
    pub(crate) fn update(&mut self, secrets: &Secrets, catalog: &Catalog) -> bool {
        let targets = secrets.internal(AREA).filter_map(|(secret, stored)| {
            let name = TargetName::new(secret.as_str().split_once('/')?.1).ok()?;
            let document = catalog.get(&DocKey::backups(&name));
            let history = document.and_then(|entry| current(entry.content())).unwrap_or_default();
            Some((name, TargetView { target: Target::of_description(&stored.description)?, history }))
        });
        let all = Arc::new(targets.collect());
        let is_changed = all != self.all;
        if is_changed {
            self.all = all;
        }
        is_changed
    }

    pub(crate) fn view(&self) -> Arc<BTreeMap<TargetName, TargetView>> {
        self.all.clone()
    }
}

impl ClusterState {
    pub(crate) fn has_target(&self, name: &str) -> bool {
        self.targets.all.keys().any(|known| known.as_str() == name)
    }

    /// The public recovery keys of all targets.
    pub(crate) fn recovery_keys(&self) -> Vec<String> {
        self.targets.all.values().filter_map(|known| Some(known.target.recovery.as_ref()?.recipient.clone())).collect()
    }

    /// The IDs of the snapshots that are part of a backup of the cluster.
    pub(crate) fn pinned_snapshots(&self) -> BTreeSet<String> {
        let backups = self.targets.all.values().flat_map(|known| &known.history.backups);
        backups.flat_map(|backup| &backup.snapshots).map(ToString::to_string).collect()
    }
}
