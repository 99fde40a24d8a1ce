//! Keeps the data that a run of 0.13.0 has below its image's `VOLUME`. Shell.
//!
//! Such a run has no volume there, and writes to its writable layer. When a node finds the run, it moves that *former
//! layer* out of the keeper's reach. The engine then *reserves* each implicit volume: an empty directory, with a record
//! beside it that names the layer and the path. A reserved volume has data if the layer has, so it binds its instance
//! like any other. The next start fills it.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::time::Duration;

use narun_core::layout::Layout;

use crate::beneath::Folder;
use crate::durable::write_durably;
use crate::layers::Stack;
use crate::remove::remove;

/// How long the layer of a finished run waits for a reservation or a start.
const UNCLAIMED_KEPT: Duration = Duration::from_secs(3_600);

/// The place of an instance's former layer, whether it has one or not.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct FormerLayer(PathBuf);

impl FormerLayer {
    /// `folder` is the instance's working directory, or the parent of its volumes.
    pub fn of(folder: &Path) -> Option<Self> {
        Some(Self(Layout::new(folder.parent()?.parent()?).former_layers().join(folder.file_name()?)))
    }

    /// The files that the run has written.
    pub fn upper(&self) -> PathBuf {
        self.0.join("upper")
    }

    /// Takes the writable layer out of a run's directory. A mounted overlay refers to the layer itself, and not to its
    /// path, so the run continues.
    pub fn take(&self, scratch: &Path, image: &Path) -> io::Result<()> {
        let upper = scratch.join("upper");
        if !upper.exists() {
            return Ok(());
        }
        if self.0.exists() {
            remove(&self.0)?;
        }
        // The layer may hold set-user-ID programs.
        DirBuilder::new().recursive(true).mode(0o700).create(&self.0)?;
        symlink(scratch, self.0.join("run"))?;
        symlink(image, self.0.join("image"))?;
        fs::rename(upper, self.upper())?;
        self.0.ancestors().take(3).try_for_each(|folder| File::open(folder)?.sync_all())
    }

    /// Whether the run has ended before its volumes were reserved, and no other run has started since.
    pub fn is_unclaimed(&self) -> bool {
        self.upper().exists() && !self.0.join("claimed").exists()
    }

    /// From now on, only reserved volumes get data from the layer.
    pub fn claim(&self) -> io::Result<()> {
        if self.is_unclaimed() { fs::write(self.0.join("claimed"), "") } else { Ok(()) }
    }

    fn is_in_use(&self) -> bool {
        self.0.join("run").exists()
    }
}

/// Where the data of a reserved volume is.
#[derive(Debug)]
pub struct Reservation {
    pub layer: FormerLayer,
    /// The directory in the image.
    pub path: PathBuf,
}

impl Reservation {
    /// Reserves a volume for a path of its instance's former layer, unless the volume exists.
    pub fn make(volume: &Path, path: &str) -> io::Result<()> {
        let above = volume.parent().ok_or(io::ErrorKind::InvalidInput)?;
        if volume.symlink_metadata().is_ok() {
            return Ok(());
        }
        DirBuilder::new().recursive(true).mode(0o711).create(above)?;
        if let Some(layer) = FormerLayer::of(above).filter(|layer| layer.upper().exists()) {
            let image = Stack::open(&layer.0.join("image"));
            let path = image.ok().and_then(|it| it.real_path(Path::new(path))).unwrap_or_else(|| path.into());
            let name = above.file_name().unwrap_or_default();
            let record = [name.as_encoded_bytes(), b"\n", path.as_os_str().as_encoded_bytes()].concat();
            write_durably(&record_of(volume), &record)?;
            layer.claim()?;
        }
        DirBuilder::new().mode(0o700).create(volume)
    }

    pub fn of(volume: &Path) -> Option<Self> {
        let record = fs::read_to_string(record_of(volume)).ok()?;
        let (name, path) = record.split('\0').next()?.split_once('\n')?;
        Some(Self { layer: FormerLayer::of(&volume.parent()?.with_file_name(name))?, path: path.into() })
    }

    /// Whether the run has created, changed or deleted anything in the directory.
    pub fn has_data(&self) -> bool {
        let names = Folder::open(&self.layer.upper()).and_then(|upper| upper.folder_in_root(&self.path)?.names());
        names.map_or_else(|error| error.kind() != io::ErrorKind::NotFound, |mut names| names.next().is_some())
    }
}

/// Whether a volume is reserved, and has data in the former layer.
pub fn has_data_elsewhere(volume: &Path) -> bool {
    Reservation::of(volume).is_some_and(|it| it.has_data())
}

/// Records which directory is about to replace a reserved volume. Precedes the rename, and [`release`] follows it.
pub fn record_copy(volume: &Path, copy: &Path) -> io::Result<()> {
    let Ok(record) = fs::read_to_string(record_of(volume)) else { return Ok(()) };
    let place = record.split('\0').next().unwrap_or_default();
    write_durably(&record_of(volume), format!("{place}\0{}", copy.metadata()?.ino()).as_bytes())
}

/// Whether a reserved volume has data in the former layer that was not copied into it.
pub fn lacks_its_data(volume: &Path) -> bool {
    let record = fs::read_to_string(record_of(volume)).unwrap_or_default();
    let copy = record.split_once('\0').and_then(|(_, inode)| inode.parse::<u64>().ok());
    has_data_elsewhere(volume) && volume.metadata().is_ok_and(|it| Some(it.ino()) != copy)
}

/// Ends the reservation of a volume that was filled or removed.
pub fn release(volume: &Path) -> io::Result<()> {
    fs::remove_file(record_of(volume)).or_else(|e| if e.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(e) })
}

/// Lets a reservation follow its volume to another directory. Precedes the move, and [`release`] follows it.
pub fn copy_reservation(from: &Path, to: &Path) -> io::Result<()> {
    fs::read(record_of(from)).map_or(Ok(()), |record| write_durably(&record_of(to), &record))
}

/// The former layers that nothing needs any more. `volumes` has the directories of all volumes, deleted ones too.
pub fn unneeded(layout: &Layout, volumes: impl Iterator<Item = PathBuf>) -> Vec<PathBuf> {
    let entries = fs::read_dir(layout.former_layers()).into_iter().flatten().flatten();
    let ended: Vec<_> = entries.map(|entry| FormerLayer(entry.path())).filter(|it| !it.is_in_use()).collect();
    if ended.is_empty() {
        return Vec::new();
    }
    let needs = |volume: PathBuf| Reservation::of(&volume).filter(Reservation::has_data);
    let needed: BTreeSet<_> = volumes.filter_map(needs).map(|it| it.layer).collect();
    let age = |layer: &FormerLayer| fs::metadata(&layer.0).ok()?.modified().ok()?.elapsed().ok();
    let waits = |layer: &FormerLayer| layer.is_unclaimed() && age(layer).is_none_or(|age| age < UNCLAIMED_KEPT);
    ended.into_iter().filter(|layer| !needed.contains(layer) && !waits(layer)).map(|layer| layer.0).collect()
}

fn record_of(volume: &Path) -> PathBuf {
    volume.with_file_name(format!(".{}.former", volume.file_name().unwrap_or_default().display()))
}

#[cfg(test)]
mod tests {
    use narun_core::time::Wall;

    use super::*;
    use crate::mark;

    #[test]
    fn a_layer_marks_its_reserved_volume_and_stays_until_that_is_released() {
        let root = tempfile::tempdir().unwrap();
        let (layout, scratch) = (Layout::new(root.path()), root.path().join("scratch"));
        let [volume, renamed] = ["db-0/data", "shared-0/data"].map(|name| layout.volumes().join(name));
        let layer = FormerLayer::of(&layout.instances().join("db-0")).unwrap();
        fs::create_dir_all(scratch.join("upper/var/db")).unwrap();
        layer.take(&scratch, Path::new("/nowhere")).unwrap();
        Reservation::make(&volume, "/var/db").unwrap();
        let is_needed = |volume: &Path| unneeded(&layout, [volume.to_owned()].into_iter()).is_empty();
        assert!(mark::refresh(&volume, Wall(1)).is_none() && !has_data_elsewhere(&volume) && is_needed(&volume));

        fs::write(layer.upper().join("var/db/table"), "row").unwrap();
        fs::remove_dir(scratch).unwrap();
        assert_eq!(mark::refresh(&volume, Wall(2)), Some(Wall(2)));
        fs::create_dir_all(&renamed).unwrap();
        copy_reservation(&volume, &renamed).and_then(|()| release(&volume)).unwrap();
        assert!(has_data_elsewhere(&renamed) && is_needed(&renamed));
        let copy = root.path().join("copy");
        fs::create_dir(&copy).and_then(|()| record_copy(&renamed, &copy)).unwrap();
        assert!(lacks_its_data(&renamed), "the copy has not replaced the volume yet");
        fs::rename(copy, &renamed).unwrap();
        assert!(!lacks_its_data(&renamed) && is_needed(&renamed));
        release(&renamed).unwrap();
        assert!(!is_needed(&renamed));
    }
}
