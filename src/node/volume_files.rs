//! Lists, deletes, restores, renames and installs the folders of volumes. Shell.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::Path;
use std::time::Duration;

use narun_core::ids::{VolumeId, VolumeName};
use narun_core::layout::{Layout, owner_of};
use narun_core::refusal::Refusal;
use narun_core::time::Wall;
use narun_crdt::roster::HeldVolume;
use narun_engine::effect::VolumeChange;
use narun_engine::input::FilesEvent;
use narun_folders::former::{self, Reservation};
use narun_folders::quota;

use crate::host_files::{names, put_one_aside, remove_gone};

/// The delay after a failed change, which the engine repeats as soon as it sees the listing.
const AFTER_FAILURE: Duration = Duration::from_secs(2);

/// A volume's parent directories can be traversed but not listed by other users.
pub(crate) const ABOVE_MODE: u32 = 0o711;

/// All volumes on the disk.
pub(crate) fn list(layout: &Layout) -> FilesEvent {
    let deleted = names(&layout.deleted_volumes()).filter_map(|folder| {
        let (rest, at) = folder.rsplit_once('@')?;
        let (owner, name) = rest.rsplit_once('@')?;
        let (instance, origin) = owner_of(owner)?;
        let id = VolumeId { instance, origin, name: VolumeName::new(name).ok()? };
        Some(HeldVolume { id, since: Wall(at.parse().ok()?) })
    });
    let present = volumes(layout);
    let marks = present.iter().filter_map(|id| Some((id.clone(), mark(layout, id)?))).collect();
    let deleted = deleted.collect();
    remove_former_layers(layout, &present, &deleted);
    FilesEvent::Volumes { present, marks, deleted }
}

fn remove_former_layers(layout: &Layout, present: &BTreeSet<VolumeId>, deleted: &BTreeSet<HeldVolume>) {
    let aside = deleted.iter().map(|held| layout.deleted_volume(&held.id, held.since));
    for layer in former::unneeded(layout, present.iter().map(|id| layout.volume(id)).chain(aside)) {
        // The next scan tries again.
        if put_one_aside(&layer, &layout.instances()).is_ok() {
            let layout = layout.clone();
            std::thread::spawn(move || remove_gone(&layout));
        }
    }
}

fn mark(layout: &Layout, id: &VolumeId) -> Option<Wall> {
    narun_folders::mark::refresh(&layout.volume(id), narun_sys::clock::now())
}

/// Refuses to read or change the files of a volume that is only reserved.
pub(crate) fn check_filled(id: &VolumeId, folder: &Path) -> Result<(), Refusal> {
    if !former::has_data_elsewhere(folder) {
        return Ok(());
    }
    Err(Refusal::conflict(format!(
        "the data of `{id}` is still inside an instance that narun 0.13.0 has started; `narun service restart {}` \
         moves it into the volume",
        id.instance.service
    )))
}

/// Carries out the changes, and lists the volumes afterwards.
pub(crate) fn change(layout: &Layout, changes: &[(VolumeId, VolumeChange)]) -> FilesEvent {
    let mut has_failed = false;
    for (id, change) in changes {
        let (present, deleted) = (layout.volume(id), |at: &Wall| layout.deleted_volume(id, *at));
        let remove = |folder: &Path| put_one_aside(folder, &layout.volumes()).and_then(|()| former::release(folder));
        let done = match change {
            VolumeChange::Remove => remove(&present),
            VolumeChange::Purge(at) => remove(&deleted(at)),
            VolumeChange::SetAside(_) if !present.exists() => Ok(()),
            VolumeChange::SetAside(at) => move_volume(&present, &deleted(at)),
            VolumeChange::Install => install(&layout.staged_volume(id), &present),
            VolumeChange::Restore(at) => move_volume(&deleted(at), &present),
            VolumeChange::Rename(new) => rename(&present, &layout.volume(new)),
            VolumeChange::Reserve(path) => Reservation::make(&present, path),
        };
        if done.is_ok() && !matches!(change, VolumeChange::Purge(_) | VolumeChange::Reserve(_)) {
            // A volume that has always been empty has no mark.
            let _ = fs::remove_file(layout.volume_mark(id));
        }
        match done {
            Ok(()) => tracing::info!(volume = %id, ?change, "changed a volume"),
            Err(error) => {
                tracing::warn!(volume = %id, ?change, %error, "cannot change a volume");
                has_failed = true;
            }
        }
    }
    // Delete in the background, because there may be many files.
    let owned = layout.clone();
    std::thread::spawn(move || remove_gone(&owned));
    if has_failed {
        std::thread::sleep(AFTER_FAILURE);
    }
    list(layout)
}

/// Renames a volume's folder. Fails if the target has any content.
fn move_volume(from: &Path, to: &Path) -> io::Result<()> {
    let has_quota = quota::of(from).is_some();
    to.parent().map_or(Ok(()), fs::create_dir_all)?;
    former::copy_reservation(from, to)?;
    fs::rename(from, to).inspect_err(|_| drop(former::release(to)))?;
    former::release(from)?;
    // A quota belongs to a path. The moved files must not count for a new volume at the old one.
    if has_quota { quota::limit(to, Some(0)) } else { Ok(()) }
}

/// Gives a volume another name, durably. The other users of the host get no more access than they had.
fn rename(present: &Path, new: &Path) -> io::Result<()> {
    let (before, above) = present.parent().zip(new.parent()).ok_or(io::ErrorKind::InvalidInput)?;
    DirBuilder::new().recursive(true).mode(fs::metadata(before)?.mode() & 0o777).create(above)?;
    move_volume(present, new)?;
    above.ancestors().take(2).chain([before]).try_for_each(|folder| File::open(folder)?.sync_all())
}

/// Moves a staged volume into place, durably: the instance may start on it at once.
fn install(staged: &Path, present: &Path) -> io::Result<()> {
    let above = present.parent().ok_or(io::ErrorKind::InvalidInput)?;
    DirBuilder::new().recursive(true).mode(ABOVE_MODE).create(above)?;
    fs::rename(staged, present)?;
    above.ancestors().take(2).try_for_each(|folder| File::open(folder)?.sync_all())
}

fn volumes(layout: &Layout) -> BTreeSet<VolumeId> {
    let of_instance = |folder: String| {
        let owner = owner_of(&folder).into_iter();
        let folder = layout.volumes().join(folder);
        owner.flat_map(move |(instance, origin)| {
            let is_folder = |name: &String| folder.join(name).symlink_metadata().is_ok_and(|found| found.is_dir());
            let found: Vec<String> = names(&folder).filter(is_folder).collect();
            found.into_iter().filter_map(move |name| {
                Some(VolumeId { instance: instance.clone(), origin, name: VolumeName::new(&name).ok()? })
            })
        })
    };
    names(&layout.volumes()).flat_map(of_instance).collect()
}

#[cfg(test)]
mod tests {
    use narun_core::ids::{InstanceId, ServiceName};

    use super::*;

    fn id(origin: u32, name: &str) -> VolumeId {
        let instance = InstanceId { service: ServiceName::new("db").unwrap(), index: 0 };
        VolumeId { instance, origin, name: VolumeName::new(name).unwrap() }
    }

    type Found = (BTreeSet<VolumeId>, BTreeSet<HeldVolume>);

    fn found(present: &[VolumeId], deleted: &[(VolumeId, u64)]) -> Found {
        let deleted = deleted.iter().map(|(id, at)| HeldVolume { id: id.clone(), since: Wall(*at) });
        (present.iter().cloned().collect(), deleted.collect())
    }

    fn change(layout: &Layout, changes: &[(VolumeId, VolumeChange)]) -> Found {
        let FilesEvent::Volumes { present, deleted, .. } = super::change(layout, changes) else { unreachable!() };
        (present, deleted)
    }

    #[test]
    fn a_volume_has_one_mark_from_its_first_data_until_it_is_removed() {
        let (root, data) = (tempfile::tempdir().unwrap(), id(0, "data"));
        let layout = Layout::new(root.path());
        fs::create_dir_all(layout.volume(&data)).unwrap();
        assert_eq!(mark(&layout, &data), None);
        fs::write(layout.volume(&data).join("orders"), "one").unwrap();
        let first = mark(&layout, &data).unwrap();
        fs::remove_file(layout.volume(&data).join("orders")).unwrap();
        assert_eq!(mark(&layout, &data), Some(first));
        fs::remove_dir(layout.volume(&data)).unwrap();
        assert_eq!(change(&layout, &[(data.clone(), VolumeChange::SetAside(Wall(7)))]), found(&[], &[]));
        assert_eq!(mark(&layout, &data), None);
    }

    #[test]
    fn a_volume_that_was_a_mount_point_has_no_mark_without_its_disk() {
        let (root, data) = (tempfile::tempdir().unwrap(), id(0, "data"));
        let layout = Layout::new(root.path());
        fs::create_dir_all(layout.volume(&data)).unwrap();
        fs::write(layout.volume(&data).join("stale"), "below the mount point").unwrap();
        fs::write(layout.volume_mark(&data), "5 mounted\n").unwrap();
        assert_eq!(mark(&layout, &data), None);
    }

    #[test]
    fn volumes_are_found_set_aside_restored_and_removed() {
        let root = tempfile::tempdir().unwrap();
        let layout = Layout::new(root.path());
        let all = [id(0, "data"), id(4, "data"), id(4, "wal")];
        all.iter().for_each(|id| fs::create_dir_all(layout.volume(id)).unwrap());
        fs::create_dir_all(layout.volumes().join("lost+found")).unwrap();
        fs::write(layout.volumes().join("db-0/note"), "").unwrap();
        let [old, data, wal] = all.clone();
        fs::write(layout.volume(&data).join("orders"), "one").unwrap();
        assert_eq!(change(&layout, &[]), found(&all, &[]));

        let changes = [(data.clone(), VolumeChange::SetAside(Wall(7))), (old, VolumeChange::Remove)];
        assert_eq!(change(&layout, &changes), found(std::slice::from_ref(&wal), &[(data.clone(), 7)]));

        let changes = [(data.clone(), VolumeChange::Restore(Wall(7))), (wal.clone(), VolumeChange::SetAside(Wall(8)))];
        assert_eq!(change(&layout, &changes), found(std::slice::from_ref(&data), &[(wal.clone(), 8)]));
        assert_eq!(fs::read_to_string(layout.volume(&data).join("orders")).unwrap(), "one");

        assert_eq!(change(&layout, &[(wal, VolumeChange::Purge(Wall(8)))]), found(&[data], &[]));
    }
}
