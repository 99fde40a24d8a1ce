//! Keeps the commit count of `ledger.redb` in a small file next to it. Shell.
//!
//! redb keeps the previous commit when it writes a new one, and falls back to it if the new one is damaged. That is
//! correct after a power failure has torn a write, because that commit was never acknowledged. It is wrong for a synced
//! commit, which may hold this node's vote. The database alone cannot distinguish the two cases, so commits are counted
//! and the count is written here after each sync. A database that opens with a lower count is damaged.
//!
//! This file is not synced, because that would double the cost of a claim. A process crash loses nothing. After a power
//! failure the count may be about 30 s old, because the kernel had not written it yet, and damage to the commits of
//! that period goes undetected.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// The count and a prefix of its hash, because a power failure may leave arbitrary bytes.
const LEN: usize = 8 + CHECK_LEN;
const CHECK_LEN: usize = 8;

pub(super) struct Seal {
    file: File,
    path: PathBuf,
    has_failed: bool,
}

pub(super) fn path_beside(database: &Path) -> PathBuf {
    database.with_extension("seal")
}

impl Seal {
    /// Opens the seal of the database at `database`, and returns the count if it is valid.
    pub(super) fn open(database: &Path) -> io::Result<(Self, Option<u64>)> {
        let path = path_beside(database);
        let mut options = OpenOptions::new();
        let file = options.read(true).write(true).create(true).truncate(false).mode(0o600).open(&path)?;
        let mut bytes = [0; LEN];
        let commits = match file.read_exact_at(&mut bytes, 0) {
            Ok(()) => read(&bytes),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => None,
            Err(error) => return Err(error),
        };
        Ok((Self { file, path, has_failed: false }, commits))
    }

    /// Records the number of synced commits.
    pub(super) fn note(&mut self, commits: u64) {
        // The database itself is intact, and without the count it is as safe as any other database. Warn only once.
        if let Err(error) = self.file.write_all_at(&form(commits), 0)
            && !std::mem::replace(&mut self.has_failed, true)
        {
            tracing::warn!(%error, "cannot write {}: damage to the ledger's last commit may go undetected", self.path.display());
        }
    }
}

fn form(commits: u64) -> [u8; LEN] {
    let mut bytes = [0; LEN];
    let (number, check) = bytes.split_at_mut(8);
    number.copy_from_slice(&commits.to_be_bytes());
    check.copy_from_slice(&blake3::hash(number).as_bytes()[..CHECK_LEN]);
    bytes
}

fn read(bytes: &[u8; LEN]) -> Option<u64> {
    let commits = u64::from_be_bytes(*bytes.first_chunk()?);
    (form(commits) == *bytes).then_some(commits)
}

#[cfg(test)]
mod tests {
    use narun_core::ids::NodeKey;

    use super::*;
    use crate::raft::store::{Store, rows};
    use crate::raft::types::Vote;

    /// The vote in a database, or the error if it cannot be opened.
    fn vote(path: &Path) -> Result<Option<Vote>, String> {
        Store::open(path).map(|store| store.contents.log.vote).map_err(|error| error.to_string())
    }

    #[test]
    fn a_vote_that_was_synced_is_there_or_its_damage_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let (own, copy) = (dir.path().join("own.redb"), dir.path().join("copy.redb"));
        let mut store = Store::open(&own).unwrap();
        let last = Vote::new(9, NodeKey([1; 32]));
        for term in 1..=9 {
            let vote = rows::Write::Vote(Vote::new(term, NodeKey([1; 32])));
            let commits = rows::write(&store.database, [vote].iter()).unwrap();
            store.seal.as_mut().unwrap().note(commits);
        }
        // The files as a killed process leaves them.
        let (good, seal) = (std::fs::read(&own).unwrap(), std::fs::read(path_beside(&own)).unwrap());
        let (mut told, mut older) = (0, 0);
        for at in (0..good.len()).step_by(256) {
            let mut bad = good.clone();
            bad[at..at + 256].iter_mut().for_each(|byte| *byte ^= 0x5a);
            std::fs::write(&copy, &bad).unwrap();
            std::fs::write(path_beside(&copy), &seal).unwrap();
            match vote(&copy) {
                Ok(found) => assert_eq!(found, Some(last), "damage at {at}"),
                Err(error) => {
                    assert!(error.contains("damaged"), "{error}");
                    told += 1;
                }
            }
            std::fs::write(&copy, &bad).unwrap();
            std::fs::remove_file(path_beside(&copy)).unwrap();
            older += usize::from(vote(&copy).is_ok_and(|found| found != Some(last)));
        }
        assert!(told > 0 && older > 0, "{told} told; {older} would be an older vote without the seal");
    }

    #[test]
    fn what_a_power_cut_left_of_a_seal_says_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let database = dir.path().join("ledger.redb");
        let (mut seal, commits) = Seal::open(&database).unwrap();
        assert_eq!(commits, None);
        seal.note(7);
        assert_eq!(Seal::open(&database).unwrap().1, Some(7));
        for left in [vec![], vec![0; LEN], vec![9; LEN], form(7)[..LEN - 1].to_vec()] {
            std::fs::write(path_beside(&database), left).unwrap();
            assert_eq!(Seal::open(&database).unwrap().1, None);
        }
    }
}
