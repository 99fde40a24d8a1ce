//! The keeper's own log: standard error, which the node redirects to `keeper.log`. Shell.
//!
//! The keeper holds all of the node's processes, so it must never depend on this log. Lines that cannot be written are
//! dropped and counted, and the count is logged once there is free space again. At [`LOG_LEN_MAX`] the file is rotated
//! to `keeper.log.old`, replacing the previous one.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use nix::unistd::{dup2_stderr, dup2_stdout};
use parking_lot::{Mutex, MutexGuard};
use tracing_subscriber::fmt::MakeWriter;

/// The maximum size of a log file in bytes. At one start and one exit per second, the two files cover the last few
/// hours.
pub(super) const LOG_LEN_MAX: u64 = 1024 * 1024;

/// The writer for the keeper's tracing subscriber.
#[derive(Debug)]
pub struct KeeperLog(Mutex<State>);

#[derive(Debug)]
struct State {
    /// The log's path, if standard error is that file. Otherwise the keeper does not rotate it.
    path: Option<PathBuf>,
    len: u64,
    lost: u64,
}

impl KeeperLog {
    /// Logs to standard error, which is the file at `path` if a node started this keeper.
    pub fn new(path: &Path) -> Self {
        let stderr = standard_error().and_then(|stderr| stderr.metadata());
        let own = match (stderr, fs::metadata(path)) {
            (Ok(open), Ok(named)) if (open.dev(), open.ino()) == (named.dev(), named.ino()) => Some(open.len()),
            _ => None,
        };
        let path = own.map(|_| path.to_owned());
        Self(Mutex::new(State { path, len: own.unwrap_or(0), lost: 0 }))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

impl<'a> MakeWriter<'a> for KeeperLog {
    type Writer = &'a Self;

    fn make_writer(&'a self) -> Self::Writer {
        self
    }
}

/// Each call writes one line and always succeeds.
impl Write for &KeeperLog {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut state = self.state();
        if state.write(line).is_err() {
            state.lost += 1;
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl State {
    fn write(&mut self, line: &[u8]) -> io::Result<()> {
        if self.len >= LOG_LEN_MAX {
            self.start_over();
        }
        let mut text = Vec::new();
        if self.lost > 0 {
            text.extend_from_slice(lost_lines(self.lost).as_bytes());
        }
        text.extend_from_slice(line);
        if let Err(error) = io::stderr().write_all(&text) {
            // Remove a partial write.
            if self.path.is_some() {
                let _ = standard_error().and_then(|file| file.set_len(self.len));
            }
            return Err(error);
        }
        self.len += text.len() as u64;
        self.lost = 0;
        Ok(())
    }

    /// Rotates the file. If that fails, for example because the disk has no space for a directory entry, truncates it
    /// instead.
    fn start_over(&mut self) {
        let Some(path) = &self.path else { return };
        let old = path.with_added_extension("old");
        let begun = fs::rename(path, &old).and_then(|()| {
            let new = open(path).inspect_err(|_| drop(fs::rename(&old, path)))?;
            dup2_stdout(&new)?;
            Ok(dup2_stderr(&new)?)
        });
        if begun.is_err() {
            // On a read-only disk this fails too, as does every later write.
            let _ = standard_error().and_then(|file| file.set_len(0));
        }
        self.len = standard_error().and_then(|file| file.metadata()).map_or(0, |file| file.len());
    }
}

/// Opens the log at `path` for appending, accessible only to its owner.
pub(super) fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).append(true).mode(0o600).open(path)
}

fn standard_error() -> io::Result<File> {
    Ok(io::stderr().as_fd().try_clone_to_owned()?.into())
}

/// The message about log lines that could not be written.
pub fn lost_lines(lost: u64) -> String {
    format!("{lost} lines of this log could not be written and are lost\n")
}
