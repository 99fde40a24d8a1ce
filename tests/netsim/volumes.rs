//! The volumes on a host's disk, with their contents.

use std::collections::{BTreeMap, BTreeSet};

use narun_core::ids::{InstanceId, VolumeId};
use narun_core::time::Wall;
use narun_crdt::roster::HeldVolume;
use narun_engine::effect::VolumeChange;
use narun_engine::input::FilesEvent;
use narun_spec::image_volumes::is_of_image;

/// The numbers of the rows that programs have written.
pub(crate) type Rows = BTreeSet<u64>;

#[derive(Default)]
pub(crate) struct Volumes {
    pub(crate) present: BTreeMap<VolumeId, Volume>,
    deleted: BTreeMap<HeldVolume, Volume>,
    /// The unpacked snapshots of restores and moves.
    staged: BTreeMap<VolumeId, Rows>,
    installations: u64,
    /// The volumes with rows that the node has removed for good.
    pub(crate) destroyed: Vec<VolumeId>,
    /// Until this is set, some reads for snapshots fail.
    pub(crate) is_repaired: bool,
}

#[derive(Default)]
pub(crate) struct Volume {
    pub(crate) rows: Rows,
    /// Which of the host's installations of staged data this is, from 1. 0 for a volume that was created empty.
    pub(crate) installation: u64,
}

impl Volumes {
    /// Creates a volume unless it exists.
    pub(crate) fn create(&mut self, id: VolumeId) {
        self.present.entry(id).or_default();
    }

    pub(crate) fn stage(&mut self, id: VolumeId, rows: Rows) {
        self.staged.insert(id, rows);
    }

    pub(crate) fn unstage(&mut self, instance: &InstanceId) {
        self.staged.retain(|id, _| id.instance != *instance);
    }

    pub(crate) fn change(&mut self, id: VolumeId, change: VolumeChange) {
        let held = |since| HeldVolume { id: id.clone(), since };
        let with_rows = |volume: Option<Volume>| volume.filter(|volume| !volume.rows.is_empty()).map(drop);
        match change {
            VolumeChange::Remove => self.destroyed.extend(with_rows(self.present.remove(&id)).map(|()| id)),
            VolumeChange::Purge(at) => self.destroyed.extend(with_rows(self.deleted.remove(&held(at))).map(|()| id)),
            VolumeChange::SetAside(at) => self.deleted.extend(self.present.remove(&id).map(|it| (held(at), it))),
            VolumeChange::Reserve(_) => self.create(id),
            // As on a disk, none of these replaces a volume.
            VolumeChange::Rename(new) if self.present.contains_key(&new) => {}
            VolumeChange::Rename(new) => {
                let volume = self.present.remove(&id);
                self.present.extend(volume.map(|it| (new, it)));
            }
            VolumeChange::Restore(_) | VolumeChange::Install if self.present.contains_key(&id) => {}
            VolumeChange::Restore(at) => self.present.extend(self.deleted.remove(&held(at)).map(|it| (id, it))),
            VolumeChange::Install => {
                self.installations += 1;
                let staged = self.staged.remove(&id).map(|rows| Volume { rows, installation: self.installations });
                self.present.extend(staged.map(|volume| (id, volume)));
            }
        }
    }

    /// Empties the directory, like a disk that is not mounted.
    pub(crate) fn vanish(&mut self) {
        *self = Self { installations: self.installations, ..Self::default() };
    }

    /// The result of a scan.
    pub(crate) fn listed(&self) -> FilesEvent {
        let (present, deleted) = (self.present.keys().cloned().collect(), self.deleted.keys().cloned().collect());
        // Only the volume of an image depends on its mark.
        let written = self.present.iter().filter(|(id, volume)| is_of_image(&id.name) && !volume.rows.is_empty());
        FilesEvent::Volumes { present, marks: written.map(|(id, _)| (id.clone(), Wall(1))).collect(), deleted }
    }
}
