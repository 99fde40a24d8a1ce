//! The output of instances, stored in segment files on the node that ran them.
//!
//! Without I/O: `frame` is the disk format, `lines` splits chunks into lines, and `happened` defines the events
//! recorded besides output. Shells: `writer` appends (only in the keeper, so each instance has one writer), `segments`
//! reads frames, `reader` returns lines, and `follow` waits for more. `events` streams a run chunk by chunk, woken
//! immediately by `growth`. The writer and the readers share only the files. `deferred` keeps two keepers from
//! writing to one log. `tail` reads from a stored position, and `blocks` is the compressed form of a log's copy.
//!
//! A log is a directory of segments named `<number of the first line, 20 digits>.seg`. Each starts with
//! [`frame::SEGMENT_HEADER`], followed by frames. A frame holds a raw chunk from a pipe, the number of lines that ended
//! before it, and the length of the line that it continues. Every reader therefore numbers and splits lines
//! identically, whichever segment it starts at. *Line numbers never depend on the reader*: they are consecutive from 1,
//! across rotation and restarts.

pub mod frame;
pub mod happened;
pub mod lines;

pub(crate) mod deferred;
pub mod expiry;
pub mod writer;

pub mod reader;
pub mod segments;

pub mod follow;

pub mod events;
pub mod growth;

pub mod blocks;
pub mod tail;

use std::os::unix::fs::DirBuilderExt;

use narun_core::shell_error::ShellError;
use narun_core::temporary;

pub use follow::{LogQuery, Start, lines};
pub use frame::Stream;
pub use lines::LogLine;
pub use reader::{Entry, LogReader};

/// The size in bytes at which a new segment starts. Rotation drops whole segments, so history is lost in units of this
/// size.
pub const SEGMENT_LEN_MAX: u64 = 8 * 1024 * 1024;

/// The maximum number of segments per instance, 64 MiB in total. That is days of a typical service's output, and a
/// hundred noisy services still fit on a small disk.
pub const SEGMENTS_MAX: usize = 8;

/// The maximum line length in bytes, as in most log collectors. A longer line is split into pieces of this length, each
/// marked as cut.
pub const LINE_LEN_MAX: usize = 64 * 1024;

/// An empty file of this name marks a log with at least one run whose secrets were not redacted.
pub const UNREDACTED_NAME: &str = "unredacted";

/// Whether a log may contain unredacted secrets. The keeper marks a log before the run starts, so the result covers
/// all output that was read before this call.
pub fn is_unredacted(dir: &std::path::Path) -> bool {
    dir.join(UNREDACTED_NAME).try_exists().unwrap_or(true)
}

/// Marks the log of a run that shows its secrets, so that the node neither copies nor exports the log by default. The
/// mark stays, because a log holds the runs of all revisions.
pub(crate) fn mark_if_unredacted(plan: &narun_core::plan::LaunchPlan) -> Result<(), ShellError> {
    if !plan.shows_secrets || plan.check.is_some() {
        return Ok(());
    }
    let created = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&plan.log_dir);
    let marked = created.and_then(|()| std::fs::write(plan.log_dir.join(UNREDACTED_NAME), ""));
    marked.map_err(|error| temporary!("cannot mark its log as unredacted: {}", narun_sys::cause::why(&error)))
}

/// A segment's file name.
pub fn segment_name(first_line: u64) -> String {
    format!("{first_line:020}.seg")
}

/// Lists the segments in a log directory by their first line numbers. A missing directory is an empty log.
pub fn segments(dir: &std::path::Path) -> std::io::Result<Vec<u64>> {
    let entries = match std::fs::read_dir(dir) {
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut firsts = Vec::new();
    for entry in entries {
        let name = entry?.file_name();
        let digits = name.to_str().and_then(|name| name.strip_suffix(".seg")).filter(|digits| digits.len() == 20);
        // Ignore unrelated files.
        firsts.extend(digits.and_then(|digits| digits.parse::<u64>().ok()));
    }
    firsts.sort_unstable();
    Ok(firsts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_of_a_service_stays_marked_after_a_run_that_shows_secrets() {
        let root = tempfile::tempdir().unwrap();
        let mut plan = narun_core::testing::plan("/bin/true".as_ref());
        plan.log_dir = root.path().join("web-0");
        for (shows_secrets, is_marked) in [(false, false), (true, true), (false, true)] {
            plan.shows_secrets = shows_secrets;
            mark_if_unredacted(&plan).unwrap();
            assert_eq!(is_unredacted(&plan.log_dir), is_marked);
        }
    }
}
