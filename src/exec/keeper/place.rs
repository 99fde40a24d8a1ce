//! Finds or starts a keeper. Shell.

use std::io;
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout};

use narun_core::plan::Kept;
use narun_sys::cause::why;

use super::log::{self, LOG_LEN_MAX};
use super::message::{Event, Request, VERSION_NEWEST, VERSION_OLDEST};
use super::socket::{self, Socket};
use super::{KeeperError, sweep_leftovers};
use crate::launch::close_others_on_exec;
use crate::open_files;

/// How long a keeper may take to start responding. It must first clean up after its predecessor.
const START_WAIT_MAX: Duration = Duration::from_secs(15);

/// The handshake timeout for a running keeper, which blocks only on its disk.
const HELLO_WAIT_MAX: Duration = Duration::from_secs(5);

/// The interval between connection attempts while a keeper starts.
const CONNECT_INTERVAL: Duration = Duration::from_millis(10);

/// The number of bytes quoted from the keeper's log when it fails to start.
const QUOTE_LEN_MAX: usize = 1024;

/// A connection to a keeper.
pub(super) type Link = AsyncFd<Socket>;

/// A connection that has completed the handshake.
pub(super) struct Connected {
    pub(super) link: Link,
    /// The negotiated protocol version.
    pub(super) version: u32,
    /// The runs in the keeper's table.
    pub(super) kept: Vec<Kept>,
}

/// Why no keeper is available.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The socket exists but cannot be used.
    #[error("cannot connect to the keeper at `{path}`: {}", why(cause))]
    Connect { path: PathBuf, cause: io::Error },
    #[error("the keeper at `{0}` is not responding")]
    Silent(PathBuf),
    #[error("the keeper at `{path}` refused this node: {reason}")]
    Refused { path: PathBuf, reason: String },
    #[error("cannot start the keeper `{exe}`: {}", why(cause))]
    Spawn { exe: PathBuf, cause: io::Error },
    #[error("the keeper exited at startup ({status}); last lines of `{log}`:\n{words}")]
    Ended {
        status: ExitStatus,
        log: PathBuf,
        /// The tail of the log.
        words: String,
    },
    #[error("the keeper started but did not become reachable at `{path}` within {START_WAIT_MAX:?}")]
    TooSlow { path: PathBuf },
    /// Cleanup after a dead keeper failed.
    #[error(transparent)]
    Sweep(#[from] KeeperError),
}

/// Sends one request; waits while the keeper's buffer is full.
pub(super) async fn send(link: &Link, request: Option<&Request>) -> io::Result<()> {
    match request {
        Some(request) => link.async_io(Interest::WRITABLE, |socket| socket.send(request)).await,
        None => Ok(()),
    }
}

/// The paths needed to find or start a keeper.
pub(super) struct Place {
    pub(super) data_dir: PathBuf,
    pub(super) log: PathBuf,
    pub(super) exe: PathBuf,
}

impl Place {
    fn socket(&self) -> PathBuf {
        self.data_dir.join(socket::SOCKET_NAME)
    }

    pub(super) async fn connect_or_start(&self) -> Result<Connected, ClientError> {
        self.shorten_log();
        match self.connect().await? {
            Some(connected) => Ok(connected),
            None => self.start().await,
        }
    }

    /// Connects and performs the handshake. Returns `None` if no keeper is listening.
    pub(super) async fn connect(&self) -> Result<Option<Connected>, ClientError> {
        let failed = |cause| ClientError::Connect { path: self.socket(), cause };
        let socket = match socket::connect(&self.data_dir) {
            Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused) => {
                return Ok(None);
            }
            socket => socket.map_err(failed)?,
        };
        // SAFETY: the socket owns its file descriptor and always returns the same one.
        let link = unsafe { AsyncFd::register(socket) }.map_err(|e| failed(e.into_parts().1))?;
        match timeout(HELLO_WAIT_MAX, self.greet(&link)).await {
            Ok(greeted) => {
                let (version, kept) = greeted?;
                Ok(Some(Connected { link, version, kept }))
            }
            Err(_) => Err(ClientError::Silent(self.socket())),
        }
    }

    /// Negotiates the version and receives the keeper's table.
    async fn greet(&self, link: &Link) -> Result<(u32, Vec<Kept>), ClientError> {
        let failed = |cause| ClientError::Connect { path: self.socket(), cause };
        let refused = |reason| ClientError::Refused { path: self.socket(), reason };
        let hello = Request::Hello { oldest: VERSION_OLDEST, newest: VERSION_NEWEST };
        send(link, Some(&hello)).await.map_err(failed)?;
        let mut version = VERSION_OLDEST;
        let mut all = Vec::new();
        loop {
            match link.async_io(Interest::READABLE, Socket::receive).await.map_err(failed)? {
                Some(Event::Holding { kept, last, starting }) => {
                    all.extend(kept);
                    all.extend(starting);
                    if last {
                        return Ok((version, all));
                    }
                }
                Some(Event::Welcome { version: settled }) => version = settled,
                Some(Event::Refused { reason }) => return Err(refused(reason)),
                Some(_) => {}
                None => {
                    return Err(refused(format!(
                        "it closed the connection; see `{}` for the reason",
                        self.log.display()
                    )));
                }
            }
        }
    }

    /// Starts a keeper that outlives this process, and connects to it.
    async fn start(&self) -> Result<Connected, ClientError> {
        let mut child = self.spawn()?;
        let deadline = Instant::now() + START_WAIT_MAX;
        loop {
            if let Some(connected) = self.connect().await? {
                // tokio reaps the child when it exits, even after the handle is dropped.
                return Ok(connected);
            }
            if let Ok(Some(status)) = child.try_wait() {
                return Err(ClientError::Ended { status, log: self.log.clone(), words: self.last_words() });
            }
            if Instant::now() >= deadline {
                return Err(ClientError::TooSlow { path: self.socket() });
            }
            sleep(CONNECT_INTERVAL).await;
        }
    }

    fn spawn(&self) -> Result<Child, ClientError> {
        let mut command = Command::new(&self.exe);
        command.arg("keeper").arg("--data-dir").arg(&self.data_dir);
        // A keeper works without its log.
        let log = || log::open(&self.log).map_or_else(|_| Stdio::null(), Stdio::from);
        command.stdin(Stdio::null()).stdout(log()).stderr(log());
        let prepare = || -> io::Result<()> {
            nix::unistd::setsid()?;
            close_others_on_exec()?;
            Ok(open_files::restore()?)
        };
        // The keeper outlives the node, so it must not inherit file descriptors such as the lock of `flock narun
        // start`. Its own session detaches it from the terminal, so a Ctrl-C for the node does not reach it.
        // SAFETY: `prepare` makes only system calls that are safe between fork and exec.
        unsafe { command.pre_exec(prepare) };
        command.spawn().map_err(|cause| ClientError::Spawn { exe: self.exe.clone(), cause })
    }

    /// Truncates a log that an older keeper has let grow. Current keepers rotate their own logs.
    fn shorten_log(&self) {
        let is_long = |file: &std::fs::Metadata| file.len() > 2 * LOG_LEN_MAX;
        if std::fs::metadata(&self.log).is_ok_and(|file| is_long(&file)) {
            // Retried at the next start.
            let _ = log::open(&self.log).and_then(|log| log.set_len(0));
        }
    }

    /// The tail of the keeper's log.
    fn last_words(&self) -> String {
        let log = std::fs::read(&self.log).unwrap_or_default();
        let tail = &log[log.len().saturating_sub(QUOTE_LEN_MAX)..];
        String::from_utf8_lossy(tail).trim_end().to_owned()
    }

    /// Kills the processes left by a dead keeper. This may block, so it runs on a blocking thread.
    pub(super) async fn sweep(&self) -> Result<usize, KeeperError> {
        let data_dir = self.data_dir.clone();
        let swept = tokio::task::spawn_blocking(move || sweep_leftovers(&data_dir)).await;
        swept.expect("sweeping does not panic")
    }
}
