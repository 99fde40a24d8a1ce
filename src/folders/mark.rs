//! The mark beside a volume, which tells its data from an empty directory or another copy in the same place. Shell.
//!
//! A mark has the time at which it was first written, the word `mounted` or `plain` for whether the volume is a mount
//! point, and the birth time of the directory, which changes if the directory or its disk is replaced.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use narun_core::layout::volume_mark;
use narun_core::time::Wall;

use crate::beneath::Folder;
use crate::durable::write_durably;
use crate::{former, unwritten};

const MOUNTED: &str = "mounted";

#[derive(Clone, Copy, PartialEq, Eq)]
struct Mark {
    at: Wall,
    is_mounted: bool,
    /// `None` if the file system has no birth times.
    birth: Option<u128>,
}

/// The time of a volume's mark. Writes the mark if the volume has any data. `None` if the data is not in place.
pub fn refresh(volume: &Path, now: Wall) -> Option<Wall> {
    let (known, is_mounted) = (read(volume), is_mount_point(volume));
    let has_data = || former::has_data_elsewhere(volume) || !(is_empty(volume) || is_unwritten(volume));
    if is_displaced(volume) || (known.is_none() && !is_mounted && !has_data()) {
        return None;
    }
    if known.is_none() {
        unwritten::forget(volume);
    }
    let mark = Mark { at: known.map_or(now, |known| known.at), is_mounted, birth: birth(volume) };
    let birth = mark.birth.map(|birth| format!(" {birth}")).unwrap_or_default();
    let text = format!("{} {}{birth}\n", mark.at.0, if is_mounted { MOUNTED } else { "plain" });
    let is_stored = known == Some(mark) || write_durably(&volume_mark(volume), text.as_bytes()).is_ok();
    (is_stored || known.is_some()).then_some(mark.at)
}

/// A volume also counts as unwritten while a start holds the lock to update its upload. The start is followed by a
/// scan.
fn is_unwritten(volume: &Path) -> bool {
    let Some(Ok(above)) = volume.parent().map(fs::File::open).filter(|_| unwritten::is_recorded(volume)) else {
        return false;
    };
    let is_unwritten = above.try_lock_shared().is_err() || unwritten::is_unwritten(volume);
    // Closing the file would not release the lock if another thread has forked in the meantime.
    let _ = above.unlock();
    is_unwritten
}

/// Whether the disk of a volume is not mounted, or an empty directory or disk has taken the volume's place.
pub fn is_displaced(volume: &Path) -> bool {
    let Some(mark) = read(volume) else { return false };
    let is_replaced = mark.birth.zip(birth(volume)).is_some_and(|(then, now)| then != now);
    match (mark.is_mounted, is_mount_point(volume)) {
        (true, false) => true,
        (false, true) => is_empty(volume),
        _ => is_replaced && is_empty(volume),
    }
}

/// A mount point that is the volume or lies in it. Such a volume cannot be swapped for another directory.
pub fn mount_in(volume: &Path) -> Option<PathBuf> {
    // The fifth field is the mount point, with octal escapes for these characters (proc_pid_mountinfo(5)).
    let escapes = [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")];
    let (volume, mounts) = (volume.canonicalize().ok()?, fs::read("/proc/self/mountinfo").ok()?);
    let unescaped = |field: &str| escapes.iter().fold(field.to_owned(), |text, (code, it)| text.replace(code, it));
    let mounts = String::from_utf8_lossy(&mounts);
    let mut points = mounts.lines().filter_map(|line| line.split(' ').nth(4)).map(|it| PathBuf::from(unescaped(it)));
    points.find(|point| point.starts_with(&volume))
}

fn read(volume: &Path) -> Option<Mark> {
    let text = fs::read_to_string(volume_mark(volume)).ok()?;
    let mut words = text.split_whitespace();
    let (at, is_mounted) = (Wall(words.next()?.parse().ok()?), words.next() == Some(MOUNTED));
    Some(Mark { at, is_mounted, birth: words.next().and_then(|word| word.parse().ok()) })
}

fn birth(volume: &Path) -> Option<u128> {
    Some(fs::metadata(volume).ok()?.created().ok()?.duration_since(UNIX_EPOCH).ok()?.as_nanos())
}

fn is_mount_point(volume: &Path) -> bool {
    let entry = Folder::parent_of(volume).and_then(|(parent, name)| parent.entry_on_same_mount(name));
    entry.is_err_and(|error| error.kind() == io::ErrorKind::CrossesDevices)
}

/// A new file system may have `lost+found`.
fn is_empty(volume: &Path) -> bool {
    fs::read_dir(volume).into_iter().flatten().flatten().all(|entry| entry.file_name() == "lost+found")
}

#[cfg(test)]
mod tests {
    use nix::mount::{MsFlags, mount, umount};

    use super::*;

    /// Creates a directory with another birth time. Those have the resolution of a clock tick.
    fn create_after(path: &Path, earlier: &Path) {
        while fs::create_dir(path).is_ok() && birth(path) == birth(earlier) {
            fs::remove_dir(path).unwrap();
        }
    }

    #[test]
    fn a_program_may_empty_its_volume_but_a_new_empty_directory_is_not_that_volume() {
        let dir = tempfile::tempdir().unwrap();
        let [volume, aside] = ["data", "aside"].map(|name| dir.path().join(name));
        fs::create_dir_all(volume.join("queued")).unwrap();
        if birth(&volume).is_none() {
            eprintln!("skipped: needs birth times");
            return;
        }
        assert_eq!(refresh(&volume, Wall(1)), Some(Wall(1)));
        fs::remove_dir(volume.join("queued")).unwrap();
        assert_eq!(refresh(&volume, Wall(2)), Some(Wall(1)));
        fs::rename(&volume, &aside).unwrap();
        create_after(&volume, &aside);
        assert_eq!(refresh(&volume, Wall(3)), None);
    }

    #[test]
    fn an_empty_disk_does_not_replace_the_disk_of_a_volume() {
        let dir = tempfile::tempdir().unwrap();
        let [volume, old, new] = ["data", "old", "new"].map(|name| dir.path().join(name));
        [&volume, &old].into_iter().for_each(|path| fs::create_dir(path).unwrap());
        let bind = |disk: &Path| mount(Some(disk), &volume, None::<&str>, MsFlags::MS_BIND, None::<&str>);
        if birth(&old).is_none() || bind(&old).and_then(|()| umount(&volume)).is_err() {
            eprintln!("skipped: needs root and birth times");
            return;
        }
        create_after(&new, &old);
        let mark_with = |disk: &Path, now| {
            bind(disk).unwrap();
            let (mark, mount) = (refresh(&volume, Wall(now)), mount_in(dir.path()));
            umount(&volume).unwrap();
            assert_eq!((mount, mount_in(&volume)), (volume.canonicalize().ok(), None));
            mark.map(|at| at.0)
        };
        assert_eq!([mark_with(&old, 1), mark_with(&new, 2), mark_with(&old, 3)], [Some(1), None, Some(1)]);
        fs::write(new.join("copied"), "").unwrap();
        assert_eq!([mark_with(&new, 4), mark_with(&old, 5)], [Some(1), None]);
    }
}
