//! The unpacked images and releases that this node's processes have. Pure.
//!
//! A program that loses its binary keeps running, but one that loses these directories loses its files. They are
//! tracked by run, because a run can outlast its revision: the instance of a deleted service still has to shut down.

use std::collections::{BTreeMap, BTreeSet};

use narun_core::ids::{BlobHash, RunId};
use narun_core::plan::{LaunchPlan, ProcessEvent};

use crate::effect::Effect;

/// The indexes of the directories that each run uses. Runs that use none have no entry.
#[derive(Debug, Default)]
pub(crate) struct Occupied(BTreeMap<RunId, Vec<BlobHash>>);

impl Occupied {
    /// Records the launches among the effects of a turn.
    pub(crate) fn note(&mut self, effects: &[Effect]) {
        for effect in effects {
            if let Effect::Launch(plan) = effect {
                self.add(plan);
            }
        }
    }

    /// Applies an event from the keeper.
    pub(crate) fn apply(&mut self, event: &ProcessEvent) {
        match event {
            ProcessEvent::Holding(kept) => {
                self.0.clear();
                kept.iter().filter(|kept| kept.ended.is_none()).for_each(|kept| self.add(&kept.plan));
            }
            ProcessEvent::Exited { run, .. } | ProcessEvent::LaunchFailed { run, .. } | ProcessEvent::Lost { run } => {
                self.0.remove(run);
            }
            _ => {}
        }
    }

    /// A directory is named after the hash of its index.
    fn add(&mut self, plan: &LaunchPlan) {
        let folders = plan.root.iter().map(|root| &root.layers).chain(plan.release.iter().map(|it| &it.folder));
        let indexes: Vec<BlobHash> = folders.filter_map(|folder| folder.file_name()?.to_str()?.parse().ok()).collect();
        if !indexes.is_empty() {
            self.0.insert(plan.run, indexes);
        }
    }

    pub(crate) fn indexes(&self) -> BTreeSet<BlobHash> {
        self.0.values().flatten().copied().collect()
    }
}
