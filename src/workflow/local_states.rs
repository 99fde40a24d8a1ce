//! Finds the Terraform states that a script has left in files that are removed with its step. Shell.

use std::collections::VecDeque;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// The file of the `local` backend.
const STATE_FILE: &str = "terraform.tfstate";

/// How many directory entries are read, nearest first. Root modules are near the top of a repository.
const ENTRIES_MAX: usize = 2_000;

/// The states below `root` that were written since `since`. The file in `.terraform` only names a backend.
pub(crate) fn written(root: &Path, since: SystemTime) -> Vec<PathBuf> {
    let (mut found, mut open, mut left) = (Vec::new(), VecDeque::from([root.to_owned()]), ENTRIES_MAX);
    while let Some(dir) = open.pop_front().filter(|_| left > 0) {
        for entry in fs::read_dir(dir).into_iter().flatten().flatten().take(left) {
            left -= 1;
            let (name, is_dir) = (entry.file_name(), entry.file_type().is_ok_and(|kind| kind.is_dir()));
            let is_new = |file: fs::Metadata| file.len() > 0 && file.modified().is_ok_and(|at| at >= since);
            if is_dir && !name.as_encoded_bytes().starts_with(b".") {
                open.push_back(entry.path());
            } else if name == STATE_FILE && entry.metadata().is_ok_and(is_new) {
                found.push(entry.path());
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn only_a_new_state_of_the_local_backend_is_found() {
        let (root, since) = (tempfile::tempdir().unwrap(), SystemTime::UNIX_EPOCH + Duration::from_secs(1));
        let [new, old, _] = ["envs/prod", "fixture", ".terraform"].map(|dir| {
            let path = root.path().join(dir).join(STATE_FILE);
            crate::plan::write_privately(&path, b"{}").unwrap();
            path
        });
        fs::File::open(old).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        assert_eq!(written(root.path(), since), [new]);
    }
}
