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

/// An empty file of this name marks the log of a job whose secrets are not redacted.
pub const UNREDACTED_NAME: &str = "unredacted";

/// Marks the log of a job that shows its secrets, so that the node neither copies nor exports the log.
pub(crate) fn mark_if_unredacted(plan: &narun_core::plan::LaunchPlan) -> Result<(), String> {
    if !plan.shows_secrets || plan.check.is_some() || narun_core::ids::job_digits(&plan.instance.service).is_none() {
        return Ok(());
    }
    let marked =
        std::fs::create_dir_all(&plan.log_dir).and_then(|()| std::fs::write(plan.log_dir.join(UNREDACTED_NAME), ""));
    marked.map_err(|error| format!("cannot mark its log as unredacted: {}", narun_sys::cause::why(&error)))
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
