//! Restores and saves the files of a step's `cache`. Shell.
//!
//! The node decides which steps share a directory of entries. An entry is a subdirectory that is named after the key
//! files. It is published by a rename and never changes afterwards, so steps that run at the same time need no lock.

use std::cmp::Reverse;
use std::fs::{self, File};
use std::io::{self, Seek};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use nix::sys::statvfs::statvfs;

use narun_core::permanent;
use narun_core::shell_error::ShellError;
use narun_core::temporary;
use narun_spec::workflow::expression::filled;
use narun_spec::workflow::recipe::{Cache, HOME_PREFIX, Names};

use crate::archive::{self, Existing};
use crate::selection::Selection;
use crate::{say, warn};

/// The variable that is `true` if the files were restored, and otherwise `false`.
pub(crate) const HIT_VARIABLE: &str = "NARUN_CACHE_HIT";

/// The total size of a cache's entries: the dependencies of a large project, and less than half of a node's limit.
const LEN_MAX: u64 = 4 << 30;

/// The number of entries in a cache: one for each of a few active branches.
const ENTRIES_MAX: usize = 8;

/// The disk space that saving leaves free, so that a cache does not take the last space from services.
const FREE_MIN: u64 = 1 << 30;

/// The archives in an entry, for the working directory and the home directory.
const ARCHIVES: [&str; 2] = ["work", "home"];

/// The file in an entry with the hash of its archives. It detects an entry that a crash has left incomplete.
const CHECKSUM: &str = "checksum";

/// The entry for a step's key files, which may not exist yet.
pub(crate) struct Entry {
    /// The directory of all entries.
    folder: PathBuf,
    path: PathBuf,
    /// The directory and the patterns for each of [`ARCHIVES`].
    parts: [(PathBuf, Vec<String>); 2],
    pub(crate) is_restored: bool,
}

impl Entry {
    /// Hashes the key files. The script may change them, so that is done only once.
    pub(crate) fn find(
        cache: &Cache,
        names: &Names<'_>,
        folder: &Path,
        [work, home]: [PathBuf; 2],
    ) -> Result<Self, ShellError> {
        let fill = |patterns: &[String]| patterns.iter().map(|it| filled(it, names)).collect::<Result<Vec<_>, _>>();
        let paths = fill(&cache.paths)?;
        let in_home = paths.iter().filter_map(|path| path.strip_prefix(HOME_PREFIX)).map(str::to_owned).collect();
        let in_work: Vec<String> = paths.iter().filter(|path| !path.starts_with(HOME_PREFIX)).cloned().collect();
        let keys = Selection::of(&work, &fill(&cache.key_files)?)?;
        if !keys.missing.is_empty() {
            return Err(permanent!("the `key-files` of its cache were not found: `{}`", keys.missing.join("`, `")));
        }
        let mut key = blake3::Hasher::new();
        key.update(format!("{paths:?}").as_bytes());
        for (name, path) in keys.files.keys().map(|name| (name, work.join(name))).filter(|(_, path)| path.is_file()) {
            let content = File::open(path).and_then(|file| Ok(blake3::Hasher::new().update_reader(file)?.finalize()));
            let content = content.map_err(|error| format!("cannot read `{}`: {error}", name.display()))?;
            key.update(format!("{name:?}{content}").as_bytes());
        }
        let path = folder.join(key.finalize().to_string());
        Ok(Self { folder: folder.to_owned(), path, parts: [(work, in_work), (home, in_home)], is_restored: false })
    }

    /// Unpacks the entry if it exists. Files that the step already has are newer, and are kept.
    pub(crate) fn restore(&mut self) -> Result<(), ShellError> {
        for used in [&self.folder, &self.path] {
            // If this fails, the cache is removed earlier.
            let _ = File::open(used).and_then(|used| used.set_modified(SystemTime::now()));
        }
        let expected = fs::read_to_string(self.path.join(CHECKSUM));
        // Open archives stay readable if another step removes the entry.
        let whole = open(&self.path).ok().filter(|(_, checksum)| expected.is_ok_and(|expected| expected == *checksum));
        let Some((archives, _)) = whole else {
            // A damaged entry would prevent saving.
            let _ = fs::remove_dir_all(&self.path);
            say("==> cache: not found");
            return Ok(());
        };
        for (file, (base, _)) in archives.iter().zip(&self.parts).filter(|(_, (_, paths))| !paths.is_empty()) {
            let unpacked = fs::create_dir_all(base).and_then(|()| archive::unpack(file, base, Existing::Keep));
            if let Err(error) = unpacked {
                // The script must not run with half of the files, but the next attempt can start without them.
                let _ = fs::remove_dir_all(&self.path);
                return Err(temporary!("cannot restore its `cache`, which is now discarded: {error}"));
            }
        }
        say("==> cache: restored");
        self.is_restored = true;
        Ok(())
    }

    /// Saves the entry unless it was restored. A failure costs later runs only time, so it does not fail the step.
    pub(crate) fn save(&self) {
        if !self.is_restored
            && let Err(error) = self.write()
        {
            warn(&format!("the cache was not saved: {error}"));
        }
    }

    fn write(&self) -> io::Result<()> {
        let selections = self.parts.iter().map(|(base, patterns)| Selection::of(base, patterns));
        let selections: Vec<Selection> = selections.collect::<Result<_, _>>().map_err(io::Error::other)?;
        if selections.iter().all(|selection| selection.files.is_empty()) {
            return Err(io::Error::other("none of its `paths` exist"));
        }
        let len: u64 = selections.iter().map(Selection::size).sum();
        if len > LEN_MAX {
            return Err(io::Error::other(format!("its files contain {len} bytes; the limit is {LEN_MAX}")));
        }
        trim(&self.folder, ENTRIES_MAX - 1, LEN_MAX - len)?;
        let disk = statvfs(&self.folder)?;
        if u128::from(disk.blocks_available()) * u128::from(disk.fragment_size()) < u128::from(len + FREE_MIN) {
            return Err(io::Error::other("the node's disk is nearly full"));
        }
        let new = tempfile::tempdir_in(&self.folder)?;
        for (name, selection) in ARCHIVES.iter().zip(&selections) {
            archive::pack(selection, &new.path().join(name), LEN_MAX)?;
        }
        fs::write(new.path().join(CHECKSUM), open(new.path())?.1)?;
        match fs::rename(new.path(), &self.path) {
            // Another step was faster.
            Err(_) if self.path.exists() => Ok(()),
            renamed => renamed.inspect(|()| say(&format!("==> cache: saved {len} bytes"))),
        }
    }
}

/// Keeps the most recently used entries within the limits. What a killed step has left counts as an entry.
fn trim(folder: &Path, count_max: usize, len_max: u64) -> io::Result<()> {
    let entries = fs::read_dir(folder)?.flatten();
    let mut entries: Vec<_> =
        entries.filter_map(|entry| Some((Reverse(entry.metadata().ok()?.modified().ok()?), entry.path()))).collect();
    entries.sort_unstable();
    let mut total = 0;
    for (number, (_, entry)) in entries.into_iter().enumerate() {
        total +=
            ARCHIVES.iter().filter_map(|name| fs::metadata(entry.join(name)).ok()).map(|file| file.len()).sum::<u64>();
        if number >= count_max || total > len_max {
            // Another step may be removing it too.
            let _ = fs::remove_dir_all(entry);
        }
    }
    Ok(())
}

/// Opens the archives of an entry, and computes their checksum.
fn open(entry: &Path) -> io::Result<(Vec<File>, String)> {
    let (mut files, mut hasher) = (Vec::new(), blake3::Hasher::new());
    for name in ARCHIVES {
        let mut file = File::open(entry.join(name))?;
        hasher.update_reader(&file)?;
        file.rewind()?;
        files.push(file);
    }
    Ok((files, hasher.finalize().to_string()))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use narun_spec::workflow::recipe::Context;

    use super::*;
    use crate::selection::tests::made_by;

    /// Restores the cache for a step whose directories a script has prepared.
    fn step(folder: &Path, script: &str) -> (tempfile::TempDir, Result<Entry, ShellError>) {
        let dir = made_by(&format!("mkdir work; cd work; {script}"));
        let cache =
            Cache { paths: vec!["deps".into(), "~/.npm".into()], key_files: vec!["lock".into()], ..Cache::default() };
        let names = Names { context: &Context::default(), matrix: &BTreeMap::new() };
        let entry = Entry::find(&cache, &names, folder, [dir.path().join("work"), dir.path().join("home")]);
        (dir, entry.and_then(|mut entry| entry.restore().map(|()| entry)))
    }

    /// Saves an entry for a lock file. Returns its path, and whether it existed before.
    fn saved(folder: &Path, lock: usize) -> (PathBuf, bool) {
        let script = format!("echo {lock} >lock; mkdir -p deps ../home; echo old | tee deps/a deps/b >../home/.npm");
        let (_dir, entry) = step(folder, &script);
        let entry = entry.unwrap();
        entry.save();
        (entry.path, entry.is_restored)
    }

    #[test]
    fn files_are_restored_for_the_same_key_files_and_replace_nothing() {
        let folder = tempfile::tempdir().unwrap();
        saved(folder.path(), 1);
        let (dir, _) = step(folder.path(), "echo 1 >lock; mkdir deps; echo new >deps/a");
        let read = |path: &str| fs::read_to_string(dir.path().join(path)).unwrap();
        assert_eq!(["work/deps/a", "work/deps/b", "home/.npm"].map(read), ["new\n", "old\n", "old\n"]);
        assert!(!step(folder.path(), "echo 2 >lock").1.unwrap().is_restored);
        assert!(step(folder.path(), ":").1.is_err_and(|error| error.to_string().contains("not found: `lock`")));
    }

    #[test]
    fn a_damaged_entry_is_a_miss_and_is_saved_again() {
        let folder = tempfile::tempdir().unwrap();
        let (path, _) = saved(folder.path(), 1);
        File::options().write(true).open(path.join("work")).unwrap().set_len(1_024).unwrap();
        assert_eq!([saved(folder.path(), 1).1, saved(folder.path(), 1).1], [false, true]);
    }

    #[test]
    fn the_least_recently_used_entries_are_removed() {
        let folder = tempfile::tempdir().unwrap();
        let paths: Vec<PathBuf> = (0..ENTRIES_MAX).map(|lock| saved(folder.path(), lock).0).collect();
        File::open(&paths[3]).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        saved(folder.path(), ENTRIES_MAX);
        let count = || fs::read_dir(folder.path()).unwrap().count();
        assert_eq!((count(), paths[3].exists()), (ENTRIES_MAX, false));
        let len: u64 = ARCHIVES.iter().map(|name| fs::metadata(paths[0].join(name)).unwrap().len()).sum();
        trim(folder.path(), ENTRIES_MAX, 2 * len).unwrap();
        assert_eq!(count(), 2);
    }
}
