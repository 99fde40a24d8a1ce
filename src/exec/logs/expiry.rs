//! Deletes the segments of logs by their age. Shell.
//!
//! Like a rotation, it deletes the oldest segments first and never the newest, so writers and readers need not know.

use std::fs;
use std::path::Path;
use std::time::Duration;

use super::{segment_name, segments};

/// How deep logs are below their common directory: in that of their service.
const DEPTH_MAX: usize = 2;

/// Deletes the segments that were last written more than `age` ago, in all logs below `dir`. Failures are left to the
/// next call.
pub fn expire_below(dir: &Path, age: Duration) {
    visit(dir, age, DEPTH_MAX);
}

fn visit(dir: &Path, age: Duration, depth: usize) {
    let mut firsts = segments(dir).unwrap_or_default();
    firsts.pop();
    for path in firsts.into_iter().map(|first| dir.join(segment_name(first))) {
        let written = fs::symlink_metadata(&path).and_then(|metadata| metadata.modified());
        let is_old = written.is_ok_and(|at| at.elapsed().is_ok_and(|elapsed| elapsed > age));
        if !is_old || fs::remove_file(&path).is_err() {
            break;
        }
    }
    let Some(depth) = depth.checked_sub(1) else { return };
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            visit(&entry.path(), age, depth);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn old_segments_go_in_order_and_the_newest_stays() {
        let (root, hour) = (tempfile::tempdir().unwrap(), Duration::from_secs(3_600));
        for (log, hours, kept) in [("web/0", [5, 0, 5, 0], &[2, 3, 4][..]), ("web/1", [5, 5, 5, 5], &[4])] {
            let dir = root.path().join(log);
            fs::create_dir_all(&dir).unwrap();
            for (first, hours) in (1..).zip(hours) {
                let segment = fs::File::create(dir.join(segment_name(first))).unwrap();
                segment.set_modified(SystemTime::now() - hour * hours).unwrap();
            }
            expire_below(root.path(), hour);
            assert_eq!(segments(&dir).unwrap(), kept);
        }
    }
}
