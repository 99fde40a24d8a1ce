//! Detects whether a data directory is a copy of the one that its node wrote. Shell.
//!
//! A copied file has its own birth time, which cannot be set (statx(2)), or at least its own inode number. So a
//! directory that was restored from a backup or moved to another disk can be detected. The files that are checked are
//! written in place and never replaced.
//!
//! This cannot detect a rollback of the whole disk, such as a virtual machine snapshot, where every file keeps its
//! identity. Only the other members can detect that.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::UNIX_EPOCH;

use narun_core::layout::Layout;
use narun_engine::Stored;
use narun_engine::effect::{Change, Table};

/// The row that holds the files' identities.
const ROW: &[u8] = b"places";

/// The identity of a file, which distinguishes it from its copies.
#[derive(Clone, Copy, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
struct Place {
    #[n(0)]
    inode: u64,
    /// The birth time in nanoseconds since 1970, or `None` if the file system does not record it.
    #[n(1)]
    born: Option<u64>,
}

impl Place {
    fn of(file: &Path) -> Option<Self> {
        let found = fs::metadata(file).ok()?;
        let born = found.created().ok().and_then(|born| born.duration_since(UNIX_EPOCH).ok());
        Some(Self { inode: found.ino(), born: born.and_then(|born| u64::try_from(born.as_nanos()).ok()) })
    }

    /// Prefers the birth time, because some file systems renumber inodes on every mount.
    fn is_same(&self, other: &Self) -> bool {
        match (self.born, other.born) {
            (Some(one), Some(other)) => one == other,
            _ => self.inode == other.inode,
        }
    }
}

/// The identities of the files that identify a data directory.
#[derive(Clone, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Places {
    /// By name.
    #[n(0)]
    files: BTreeMap<String, Place>,
}

impl Places {
    /// Reads the identities of the files that exist.
    pub fn of(layout: &Layout) -> Self {
        let files = [layout.identity(), layout.database(), layout.ledger()];
        let place = |file: &std::path::PathBuf| Some((file.file_name()?.to_str()?.to_owned(), Place::of(file)?));
        Self { files: files.iter().filter_map(place).collect() }
    }

    /// The first file whose identity differs from the one in the database. `None` also if the database has no record,
    /// as in 0.4.0.
    pub fn replaced(&self, stored: &Stored) -> Option<String> {
        let row = stored.get(&(Table::Meta, ROW.to_vec()))?;
        // An unreadable row counts as missing.
        let before: Self = minicbor::decode(row).ok()?;
        let is_other = |(name, place): &(&String, &Place)| self.files.get(*name).is_some_and(|now| !now.is_same(place));
        before.files.iter().find(is_other).map(|(name, _)| name.clone())
    }

    /// The row that records these identities.
    pub fn row(&self) -> Change {
        let value = minicbor::to_vec(self).expect("encoding into memory cannot fail");
        Change { table: Table::Meta, key: ROW.to_vec(), value: Some(value) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn remembered(places: &Places) -> Stored {
        let Change { table, key, value } = places.row();
        Stored::from([((table, key), value.unwrap())])
    }

    #[test]
    fn a_copied_directory_knows_that_it_is_one() {
        let dir = tempfile::tempdir().unwrap();
        let (own, copy) = (Layout::new(dir.path().join("own")), Layout::new(dir.path().join("copy")));
        for layout in [&own, &copy] {
            fs::create_dir(layout.root()).unwrap();
        }
        for file in [own.identity(), own.database(), own.ledger()] {
            fs::write(&file, b"x").unwrap();
        }
        // Birth times have the resolution of the kernel's tick. A real copy is made at least one tick later.
        let born = |file: &Path| fs::metadata(file).unwrap().created().ok();
        let since = std::time::Instant::now();
        for file in [own.identity(), own.database(), own.ledger()] {
            let copied = copy.root().join(file.file_name().unwrap());
            while fs::copy(&file, &copied).is_ok() && born(&copied).is_some() && born(&copied) == born(&own.ledger()) {
                fs::remove_file(&copied).unwrap();
                assert!(since.elapsed().as_secs() < 10, "a new file was born long ago");
            }
        }
        let stored = remembered(&Places::of(&own));
        fs::write(own.database(), b"written in place").unwrap();
        assert_eq!(Places::of(&own).replaced(&stored), None);
        assert_eq!(Places::of(&copy).replaced(&stored).as_deref(), Some("catalog.redb"));
        assert_eq!(
            Places::of(&copy).replaced(&Stored::new()),
            None,
            "nothing is known of a directory of an earlier version"
        );

        // Renaming the whole directory keeps the files' identities.
        let moved = Layout::new(dir.path().join("moved"));
        fs::rename(own.root(), moved.root()).unwrap();
        assert_eq!(Places::of(&moved).replaced(&stored), None);

        fs::copy(copy.ledger(), dir.path().join("ledger")).unwrap();
        fs::rename(dir.path().join("ledger"), moved.ledger()).unwrap();
        assert_eq!(Places::of(&moved).replaced(&stored).as_deref(), Some("ledger.redb"), "one file alone was restored");
    }

    #[test]
    fn a_birth_says_more_than_a_number() {
        let place = |inode, born| Place { inode, born };
        assert!(place(1, Some(5)).is_same(&place(2, Some(5))), "mounted again, with other numbers");
        assert!(!place(1, Some(5)).is_same(&place(1, Some(6))));
        assert!(place(1, None).is_same(&place(1, Some(6))));
        assert!(!place(1, None).is_same(&place(2, None)));
    }
}
