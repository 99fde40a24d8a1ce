//! The audit log on this node's disk. A shell that blocks.
//!
//! The file `<key>/<n>.jsonl` holds the entries of the node `key` whose numbers, divided by [`PER_FILE`], give `n`.
//! Each is one line of JSON, and they are in the order of their arrival. A damaged line counts as a missing entry. Of
//! two lines with the same number, the later one counts.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write};
use std::ops::RangeInclusive;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use narun_core::ids::NodeKey;

use super::Entry;
use super::replication::{Held, KEPT_MAX, PER_FILE, first_kept};

/// The file that exists while stored entries may lack details that other members have.
const LACKS_DETAILS: &str = "lacks-details";

/// The directory of the log. Reading needs no more than this.
#[derive(Clone, Debug)]
pub(super) struct Files(pub(super) PathBuf);

impl Files {
    pub(super) fn of(journal: &Path) -> Self {
        Self(journal.join("audit-log"))
    }

    fn path(&self, node: &NodeKey, file: u64) -> PathBuf {
        self.0.join(node.to_string()).join(format!("{file}.jsonl"))
    }

    /// The stored entries of a node in a range, newest first.
    pub(super) fn read(&self, node: NodeKey, range: RangeInclusive<u64>) -> impl Iterator<Item = Entry> {
        (range.start() / PER_FILE..=range.end() / PER_FILE).rev().flat_map(move |file| {
            let bytes = fs::read(self.path(&node, file)).unwrap_or_default();
            let is_wanted = |line: &&[u8]| number_of(line).is_some_and(|number| range.contains(&number));
            let lines = bytes.split(|byte| *byte == b'\n').filter(is_wanted);
            let entries = lines.filter_map(|line| serde_json::from_slice::<Entry>(line).ok());
            entries.map(|entry| (entry.number, entry)).collect::<BTreeMap<_, _>>().into_values().rev()
        })
    }
}

/// The writing side.
#[derive(Debug)]
pub(super) struct Store {
    files: Files,
    pub(super) held: Held,
    /// The files and directories that have changed since [`Store::take_unsynced`].
    unsynced: BTreeSet<PathBuf>,
}

impl Store {
    pub(super) fn open(files: Files) -> Self {
        let mut held = Held::new();
        for dir in list(&files.0) {
            let Some(node) = dir.file_name().and_then(|name| name.to_str()?.parse().ok()) else { continue };
            for bytes in list(&dir).filter_map(|file| fs::read(file).ok()) {
                let numbers = bytes.split(|byte| *byte == b'\n').filter_map(number_of);
                numbers.for_each(|number| held.entry(node).or_default().insert(number));
            }
        }
        Self { files, held, unsynced: BTreeSet::new() }
    }

    /// Adds the entries that are new and not too old, and removes the files that they push out.
    pub(super) fn add<'a>(&mut self, node: NodeKey, entries: impl IntoIterator<Item = &'a Entry>) -> io::Result<()> {
        let entries: Vec<&Entry> = entries.into_iter().collect();
        let held = self.held.entry(node).or_default();
        let before = first_kept(held.last());
        let first = before.max(first_kept(entries.iter().map(|entry| entry.number).max().unwrap_or(0)));
        let mut by_file: BTreeMap<u64, Vec<&Entry>> = BTreeMap::new();
        for entry in entries.into_iter().filter(|entry| entry.number >= first && !held.contains(entry.number)) {
            by_file.entry(entry.number / PER_FILE).or_default().push(entry);
        }
        for (file, entries) in by_file {
            let path = self.files.path(&node, file);
            if !path.exists() {
                fs::create_dir_all(path.parent().expect("the file is in a directory"))?;
                self.unsynced.extend(path.ancestors().skip(1).take(3).map(Path::to_owned));
            }
            append(&path, &entries)?;
            entries.iter().for_each(|entry| held.insert(entry.number));
            self.unsynced.insert(path);
        }
        for file in (before / PER_FILE..first / PER_FILE).take((KEPT_MAX / PER_FILE) as usize + 1) {
            // A file that stays only takes space.
            let _ = fs::remove_file(self.files.path(&node, file));
        }
        Ok(())
    }

    /// Replaces stored entries with those of these that have details.
    pub(super) fn add_details(&mut self, node: NodeKey, entries: &[Entry]) -> io::Result<()> {
        let Some(held) = self.held.get(&node) else { return Ok(()) };
        let first = first_kept(held.last());
        let replaces =
            |entry: &&Entry| !entry.detail.is_empty() && entry.number >= first && held.contains(entry.number);
        for entry in entries.iter().filter(replaces) {
            let path = self.files.path(&node, entry.number / PER_FILE);
            append(&path, &[entry])?;
            self.unsynced.insert(path);
        }
        Ok(())
    }

    pub(super) fn lacks_details(&self) -> bool {
        self.files.0.join(LACKS_DETAILS).exists()
    }

    /// Records that entries without their details are about to be added.
    pub(super) fn expect_details(&mut self) -> io::Result<()> {
        fs::create_dir_all(&self.files.0)?;
        self.unsynced.insert(self.files.0.clone());
        fs::write(self.files.0.join(LACKS_DETAILS), "")
    }

    /// Records that the other members have sent their details.
    pub(super) fn settle_details(&mut self) -> io::Result<()> {
        sync(&self.take_unsynced())?;
        fs::remove_file(self.files.0.join(LACKS_DETAILS))
    }

    /// What [`sync`] must write out to make the added entries durable.
    pub(super) fn take_unsynced(&mut self) -> BTreeSet<PathBuf> {
        std::mem::take(&mut self.unsynced)
    }
}

fn list(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// Copies the log from one journal directory to another, for a backup or a restore.
pub(crate) fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let (from, to, mut copied) = (Files::of(from).0, Files::of(to).0, BTreeSet::new());
    for file in list(&from).flat_map(|node| list(&node)) {
        let target = to.join(file.strip_prefix(&from).expect("the file was listed there"));
        fs::create_dir_all(target.parent().expect("the file is in a directory"))?;
        match fs::copy(&file, &target) {
            // The file has just expired.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            result => drop(result?),
        }
        copied.extend(target.ancestors().take(4).map(Path::to_owned));
    }
    sync(&copied)
}

pub(super) fn sync(paths: &BTreeSet<PathBuf>) -> io::Result<()> {
    let mut files =
        paths.iter().map(File::open).filter(|file| !matches!(file, Err(e) if e.kind() == io::ErrorKind::NotFound));
    files.try_for_each(|file| file?.sync_all())
}

fn append(path: &Path, entries: &[&Entry]) -> io::Result<()> {
    let mut file = File::options().read(true).append(true).create(true).open(path)?;
    let mut last = [b'\n'];
    if let Some(end) = file.metadata()?.len().checked_sub(1) {
        file.read_exact_at(&mut last, end)?;
    }
    // A crash or a full disk may have cut the last line.
    let mut lines = if last == [b'\n'] { Vec::new() } else { vec![b'\n'] };
    for entry in entries {
        serde_json::to_writer(&mut lines, entry)?;
        lines.push(b'\n');
    }
    file.write_all(&lines)
}

/// The number of a whole line, which is its first member; the last member is a number too. This is much faster than
/// parsing the line.
fn number_of(line: &[u8]) -> Option<u64> {
    let rest = line.strip_prefix(b"{\"number\":")?.strip_suffix(b"}")?;
    let (digits, is_whole) = (rest.split(|byte| *byte == b',').next()?, rest.last()?.is_ascii_digit());
    let before_time = rest.rsplit(|byte| !byte.is_ascii_digit()).next().map(|time| &rest[..rest.len() - time.len()])?;
    std::str::from_utf8(digits).ok()?.parse().ok().filter(|_| is_whole && before_time.ends_with(b"\",\"at_ms\":"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeKey = NodeKey([1; 32]);

    fn entries(numbers: impl IntoIterator<Item = u64>) -> Vec<Entry> {
        numbers.into_iter().map(|number| Entry { number, subject: "a\nb 1}".into(), ..Entry::default() }).collect()
    }

    fn numbers(files: &Files, last: u64) -> Vec<u64> {
        files.read(NODE, 1..=last).map(|entry| entry.number).collect()
    }

    #[test]
    fn a_file_that_is_cut_anywhere_loses_only_its_last_entry() {
        let dir = tempfile::tempdir().unwrap();
        let files = Files(dir.path().join("audit"));
        Store::open(files.clone()).add(NODE, &entries([2, 1])).unwrap();
        let whole = fs::read(files.path(&NODE, 0)).unwrap();
        for len in whole.len() / 2..whole.len() - 1 {
            fs::write(files.path(&NODE, 0), &whole[..len]).unwrap();
            let mut store = Store::open(files.clone());
            assert_eq!(store.held[&NODE].missing(1..=2), [1..=1], "cut at {len}");
            store.add(NODE, &entries([1, 2, 3])).unwrap();
            assert_eq!(numbers(&files, 3), [3, 2, 1], "cut at {len}");
        }
    }

    #[test]
    fn the_oldest_entries_make_way_and_do_not_come_back() {
        let dir = tempfile::tempdir().unwrap();
        let files = Files(dir.path().join("audit"));
        let (mut store, last) = (Store::open(files.clone()), KEPT_MAX + PER_FILE);
        for some in [[1, PER_FILE], [last, 2]] {
            store.add(NODE, &entries(some)).unwrap();
        }
        assert_eq!(numbers(&files, last), [last, PER_FILE]);
    }
}
