//! Ensures that only one node uses a data directory. Shell.

use std::fs::{File, OpenOptions};
use std::io::{ErrorKind, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::fcntl::{Flock, FlockArg};

use narun_core::layout::Layout;

/// An exclusive lock on a data directory, held until this value is dropped (flock(2)).
#[derive(Debug)]
pub struct DataDirLock {
    _file: Flock<File>,
}

/// Why a data directory cannot be locked.
#[derive(Debug, thiserror::Error)]
pub enum LockError {
    #[error(
        "the data directory {dir} is in use by another node{owner}\nstop it with `narun stop`, or choose another directory with `--data-dir`"
    )]
    InUse {
        dir: PathBuf,
        /// The owner's process ID as a message suffix, or empty if it could not be read.
        owner: String,
    },
    /// The file system failed.
    #[error("cannot lock the data directory with {path}: {cause}")]
    Io { path: PathBuf, cause: std::io::Error },
}

/// How long a stopping node may take to release its directory, and how often to check.
const ENDS_WITHIN: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl DataDirLock {
    /// Locks the directory, waiting for a node that is stopping, as after `narun stop`. Such a node no longer listens
    /// on its socket. Fails immediately if a node is listening.
    pub fn take_over(layout: &Layout) -> Result<Self, LockError> {
        let deadline = Instant::now() + ENDS_WITHIN;
        loop {
            match Self::take(&layout.lock()) {
                Err(LockError::InUse { .. }) if !answers(&layout.api_socket()) && Instant::now() < deadline => {
                    sleep(POLL_INTERVAL);
                }
                taken => return taken,
            }
        }
    }

    /// Locks the directory whose lock file is `path`.
    pub fn take(path: &Path) -> Result<Self, LockError> {
        let io = |cause| LockError::Io { path: path.to_owned(), cause };
        let mut options = OpenOptions::new();
        let file = options.read(true).write(true).create(true).truncate(false).mode(0o600).open(path).map_err(io)?;
        match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            Ok(mut file) => {
                // The process ID is only informational. Overwriting the old one in place needs no free disk space.
                let number = format!("{}\n", std::process::id());
                let _ = file.write_all(number.as_bytes()).and_then(|()| file.set_len(number.len() as u64));
                Ok(Self { _file: file })
            }
            Err((mut file, nix::errno::Errno::EWOULDBLOCK)) => {
                let mut text = String::new();
                // The owner only improves the message; the directory is in use either way.
                let _ = file.read_to_string(&mut text);
                let owner =
                    text.trim().parse::<u32>().map_or_else(|_| String::new(), |pid| format!(" (process {pid})"));
                Err(LockError::InUse { dir: path.parent().unwrap_or(path).to_owned(), owner })
            }
            Err((_, errno)) => Err(io(errno.into())),
        }
    }
}

/// Whether a process listens on a socket. An unclear result counts as listening.
fn answers(socket: &Path) -> bool {
    let tried = UnixStream::connect(socket).map_err(|error| error.kind());
    !matches!(tried, Err(ErrorKind::NotFound | ErrorKind::ConnectionRefused))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_has_one_node_at_a_time() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("lock");
        let first = DataDirLock::take(&path).unwrap();
        let error = DataDirLock::take(&path).unwrap_err().to_string();
        assert!(error.contains(&format!("process {}", std::process::id())), "{error}");
        drop(first);
        DataDirLock::take(&path).unwrap();
    }

    #[test]
    fn a_node_that_ends_is_waited_for_and_one_that_answers_is_not() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        let ending = DataDirLock::take(&layout.lock()).unwrap();
        // The socket file still exists, but nothing listens on it.
        drop(std::os::unix::net::UnixListener::bind(layout.api_socket()).unwrap());
        let next = std::thread::spawn({
            let layout = layout.clone();
            move || DataDirLock::take_over(&layout)
        });
        drop(ending);
        let taken = next.join().unwrap().unwrap();
        std::fs::remove_file(layout.api_socket()).unwrap();
        let _node = std::os::unix::net::UnixListener::bind(layout.api_socket()).unwrap();
        assert!(matches!(DataDirLock::take_over(&layout), Err(LockError::InUse { .. })));
        drop(taken);
    }
}
