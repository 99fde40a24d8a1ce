//! Backup targets, the keys of snapshots, and backups of the whole cluster. Pure: shells use the keys and the buckets.
//!
//! `requests` changes targets and hands out sealed keys. `runs` decides when and where the cluster is backed up: it
//! writes a run to the target's document, and the API of the node that the run names carries it out.

mod requests;
mod runs;

#[cfg(test)]
pub(crate) mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use narun_core::ids::{SecretName, ServiceName};
use narun_core::time::{Mono, Now, Wall};
use narun_crdt::catalog::DocKey;
use narun_crdt::certificate::current;
use narun_crdt::target::{AREA, History, Target};

use crate::Engine;

pub use requests::{Request, Response};

#[derive(Debug, Default)]
pub(crate) struct Targets {
    all: Arc<BTreeMap<ServiceName, TargetView>>,
    /// When to look for due and abandoned runs. `None` if there is nothing to look for.
    due: Option<Wall>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TargetView {
    pub target: Target,
    pub history: History,
}

impl Targets {
    pub(crate) fn view(&self) -> Arc<BTreeMap<ServiceName, TargetView>> {
        self.all.clone()
    }

    pub(crate) fn next_deadline(&self, now: Now) -> Option<Mono> {
        Some(now.mono + self.due?.since(now.wall).max(Duration::from_millis(1)))
    }
}

impl Engine {
    pub(crate) fn has_target(&self, name: &str) -> bool {
        self.targets.all.keys().any(|known| known.as_str() == name)
    }

    /// The IDs of the snapshots that are part of a backup of the cluster.
    pub(crate) fn pinned_snapshots(&self) -> BTreeSet<String> {
        let backups = self.targets.all.values().flat_map(|known| &known.history.backups);
        backups.flat_map(|backup| &backup.snapshots).map(ToString::to_string).collect()
    }

    pub(crate) fn backup_secret_changed(&mut self, name: &SecretName) {
        if name.area() == Some(AREA) {
            self.read_backup_targets();
        }
    }

    /// Reads all targets with their documents.
    pub(crate) fn read_backup_targets(&mut self) {
        let targets = self.cluster.secrets.internal(AREA).filter_map(|(secret, stored)| {
            let name = ServiceName::new(secret.as_str().split_once('/')?.1).ok()?;
            let document = self.cluster.catalog.get(&DocKey::backups(&name));
            let history = document.and_then(|entry| current(entry.content())).unwrap_or_default();
            Some((name, TargetView { target: Target::of_description(&stored.description)?, history }))
        });
        let all: BTreeMap<_, _> = targets.collect();
        if all != *self.targets.all {
            self.targets = Targets { due: (!all.is_empty()).then_some(self.cluster.now.wall), all: Arc::new(all) };
            self.dirty.problems = true;
            self.snapshots.look();
            self.checkup.hurry(self.cluster.now.mono);
        }
    }
}
