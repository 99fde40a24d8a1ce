//! The mark beside a volume, which tells its data from an empty directory or another copy in the same place. Shell.
//!
//! A mark has the time at which it was first written, followed by the word `mounted` if the volume is a mount point.

use std::fs;
use std::io;
use std::path::Path;

use narun_core::layout::volume_mark;
use narun_core::time::Wall;

use crate::beneath::Folder;
use crate::durable::write_durably;

const MOUNTED: &str = "mounted";

#[derive(Clone, Copy, PartialEq, Eq)]
struct Mark {
    at: Wall,
    is_mounted: bool,
}

/// The time of a volume's mark. Writes the mark if the volume has any data. `None` if the data is not in place.
pub fn refresh(volume: &Path, now: Wall) -> Option<Wall> {
    let (known, is_mounted) = (read(volume), is_mount_point(volume));
    if is_displaced(volume) || (known.is_none() && !is_mounted && is_empty(volume)) {
        return None;
    }
    let mark = Mark { at: known.map_or(now, |known| known.at), is_mounted };
    let text = if is_mounted { format!("{} {MOUNTED}\n", mark.at.0) } else { format!("{}\n", mark.at.0) };
    let is_stored = known == Some(mark) || write_durably(&volume_mark(volume), text.as_bytes()).is_ok();
    (is_stored || known.is_some()).then_some(mark.at)
}

/// Whether the disk of a volume is not mounted, or an empty disk is mounted over its data.
pub fn is_displaced(volume: &Path) -> bool {
    read(volume).is_some_and(|mark| match is_mount_point(volume) {
        true => !mark.is_mounted && is_empty(volume),
        false => mark.is_mounted,
    })
}

fn read(volume: &Path) -> Option<Mark> {
    let text = fs::read_to_string(volume_mark(volume)).ok()?;
    let mut words = text.split_whitespace();
    Some(Mark { at: Wall(words.next()?.parse().ok()?), is_mounted: words.next() == Some(MOUNTED) })
}

fn is_mount_point(volume: &Path) -> bool {
    let entry = Folder::parent_of(volume).and_then(|(parent, name)| parent.entry_on_same_mount(name));
    entry.is_err_and(|error| error.kind() == io::ErrorKind::CrossesDevices)
}

/// A new file system may have `lost+found`.
fn is_empty(volume: &Path) -> bool {
    fs::read_dir(volume).into_iter().flatten().flatten().all(|entry| entry.file_name() == "lost+found")
}
