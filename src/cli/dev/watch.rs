//! Notices changes in a folder by comparing the metadata of its files. Shell.
//!
//! Unlike inotify, this needs no watch for each directory, and also works on shared folders of virtual machines.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use narun_sys::blocking;

use crate::deploy::ignore::{self, Reason, Rules};

/// The shortest interval between two scans. An editor or a checkout writes its files in less.
const SCAN_EVERY: Duration = Duration::from_millis(300);

/// A pause lasts this many times as long as the scan before it, so a large folder costs a tenth of a CPU.
const PAUSE_FACTOR: u32 = 9;

pub(super) struct Watch {
    folder: PathBuf,
    deployed: u64,
}

impl Watch {
    pub(super) async fn new(folder: &Path) -> Self {
        Self { folder: folder.to_owned(), deployed: scan(folder.to_owned()).await }
    }

    /// Waits until the folder has changed, and has then stayed the same between two scans. Cancel safe.
    pub(super) async fn changed(&mut self) {
        let mut last = self.deployed;
        loop {
            let began = Instant::now();
            let seen = scan(self.folder.clone()).await;
            if std::mem::replace(&mut last, seen) == seen && seen != self.deployed {
                self.deployed = seen;
                return;
            }
            tokio::time::sleep(SCAN_EVERY.max(began.elapsed() * PAUSE_FACTOR)).await;
        }
    }
}

async fn scan(folder: PathBuf) -> u64 {
    blocking(move || fingerprint(&folder)).await
}

/// A hash of the names, sizes and times of the files that a deploy reads.
fn fingerprint(root: &Path) -> u64 {
    let listed = std::fs::read_to_string(root.join(ignore::FILE)).unwrap_or_default();
    // `narun up` reports an invalid rule.
    let rules = Rules::parse(&listed).or_else(|_| Rules::parse("")).expect("the default rules are valid");
    let (mut sum, mut folders) = (0_u64, vec![PathBuf::new()]);
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(root.join(&folder)).into_iter().flatten().flatten() {
            let (path, Ok(found)) = (folder.join(entry.file_name()), entry.metadata()) else { continue };
            match (rules.excludes(&path, found.is_dir()), found.is_dir()) {
                (None, true) => folders.push(path),
                // An `.env` file is not uploaded, but the app may read its variables.
                (None | Some(Reason::Default), false) => {
                    let mut hasher = DefaultHasher::new();
                    (path, found.len(), found.ctime(), found.ctime_nsec()).hash(&mut hasher);
                    // A sum does not depend on the order of the entries.
                    sum = sum.wrapping_add(hasher.finish());
                }
                (Some(_), _) => {}
            }
        }
    }
    sum
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_files_that_a_deploy_reads_count() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(ignore::FILE), "*.swp\ntmp/\n").unwrap();
        for (file, counts) in [("a/b", true), (".env", true), ("a/b.swp", false), ("tmp/x", false), (".git/x", false)] {
            let (before, path) = (fingerprint(dir.path()), dir.path().join(file));
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, "x").unwrap();
            assert_eq!(fingerprint(dir.path()) != before, counts, "{file}");
        }
    }
}
