//! Finds, starts and cleans up after the keeper of one keeper directory. Shell.

use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::pin::pin;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout};

use narun_core::backoff::doubled;
use narun_core::plan::Kept;
use narun_sys::cause::why;

use super::watchdog::{CHECK_EVERY, Watchdog};
use crate::keeper::KeeperError;
use crate::keeper::dir::{KEEPERS_MAX, KeeperDir};
use crate::keeper::log::{self, LOG_LEN_MAX};
use crate::keeper::message::{Event, Request, VERSION_NEWEST, VERSION_OLDEST};
use crate::keeper::socket::{self, Socket};
use crate::launch::close_others_on_exec;
use crate::open_files;

/// How long a keeper may take to start responding. It must first clean up after its predecessor.
const START_WAIT_MAX: Duration = Duration::from_secs(15);

/// The handshake timeout for a keeper that cannot be watched, such as one in another PID namespace.
const HELLO_WAIT_MAX: Duration = Duration::from_secs(5);

/// The interval between connection attempts while a keeper starts.
const CONNECT_INTERVAL: Duration = Duration::from_millis(10);

/// The first delay between attempts to start or reach a keeper. It doubles up to [`RETRY_LONGEST`].
pub(super) const RETRY_FIRST: Duration = Duration::from_millis(10);

/// The longest delay. A host that cannot start a process, for example for lack of memory, may have recovered by then.
pub(super) const RETRY_LONGEST: Duration = Duration::from_secs(10);

/// The number of bytes quoted from the keeper's log when it fails to start.
const QUOTE_LEN_MAX: usize = 1024;

/// A connection to a keeper.
pub(super) type Link = AsyncFd<Socket>;

/// The negotiated protocol version, and the keeper's version of narun.
type Welcome = (u32, Option<String>);

/// A connection that has completed the handshake.
pub(super) struct Connected {
    pub(super) link: Link,
    /// The negotiated protocol version.
    pub(super) version: u32,
    /// The keeper's version of narun, if it reports one.
    pub(super) release: Option<String>,
    /// The runs in the keeper's table.
    pub(super) kept: Vec<Kept>,
}

impl Connected {
    /// Whether the keeper has this node's version. The protocol version alone would not suffice: a release may fix the
    /// launch sequence, and workflow steps run the keeper's executable.
    pub(super) fn is_current(&self) -> bool {
        self.version == VERSION_NEWEST && self.release.as_deref() == Some(narun_core::version::own())
    }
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
    #[error("the executable `{0}` was replaced with an older version of narun; restart the node")]
    Downgraded(PathBuf),
    #[error(
        "{KEEPERS_MAX} keepers of other versions are running, which is the limit; `narun stop` stops their instances"
    )]
    TooMany,
    /// A keeper's directory cannot be created, or cleanup after a dead keeper failed.
    #[error(transparent)]
    Dir(#[from] KeeperError),
}

/// Sends one request; waits while the keeper's buffer is full.
pub(super) async fn send(link: &Link, request: &Request) -> io::Result<()> {
    send_with(link, request, &[]).await
}

/// Like [`send`], with file descriptors.
pub(super) async fn send_with(link: &Link, request: &Request, given: &[OwnedFd]) -> io::Result<()> {
    link.async_io(Interest::WRITABLE, |socket| socket.send_with(request, given)).await
}

/// The paths needed to find or start a keeper.
#[derive(Clone)]
pub(super) struct Place {
    pub(super) data_dir: PathBuf,
    pub(super) dir: KeeperDir,
    pub(super) exe: PathBuf,
}

impl Place {
    fn socket(&self) -> PathBuf {
        self.dir.path().join(socket::SOCKET_NAME)
    }

    /// Connects to a keeper that can carry out every plan of this node, and starts it if necessary.
    pub(super) async fn connect_or_start(&self) -> Result<Connected, ClientError> {
        let connected = match self.connect().await? {
            Some(connected) => connected,
            None => self.start().await?,
        };
        match connected.version {
            VERSION_NEWEST => Ok(connected),
            _ => Err(ClientError::Downgraded(self.exe.clone())),
        }
    }

    /// Connects to the keeper, if one is running. Waits for a keeper that is starting or exiting, and kills one that
    /// hangs.
    pub(super) async fn find(&self) -> Result<Option<Connected>, ClientError> {
        self.shorten_log();
        let mut deadline = Instant::now() + START_WAIT_MAX;
        loop {
            let connected = match self.connect().await {
                Err(ClientError::Silent(_)) => {
                    deadline = Instant::now() + START_WAIT_MAX;
                    None
                }
                connected => connected?,
            };
            if connected.is_some() || !self.dir.lives() {
                return Ok(connected);
            }
            self.pause_until(deadline).await?;
        }
    }

    /// Stops a keeper that has no runs, and waits until it has exited.
    pub(super) async fn stop_empty(&self, connected: Connected) -> Result<(), ClientError> {
        let sent = send(&connected.link, &Request::Shutdown { grace_ms: 0 }).await;
        sent.map_err(|cause| ClientError::Connect { path: self.socket(), cause })?;
        let deadline = Instant::now() + START_WAIT_MAX;
        while self.dir.lives() {
            self.pause_until(deadline).await?;
        }
        Ok(())
    }

    /// Waits for the next attempt, or fails if the deadline has passed.
    async fn pause_until(&self, deadline: Instant) -> Result<(), ClientError> {
        if Instant::now() >= deadline {
            return Err(ClientError::Silent(self.socket()));
        }
        sleep(CONNECT_INTERVAL).await;
        Ok(())
    }

    /// Reconnects to the same keeper. Returns `None` once the keeper is gone and all its instances have exited.
    pub(super) async fn reconnect(&self, is_exit_expected: bool) -> Option<Connected> {
        let mut pause = RETRY_FIRST;
        loop {
            match self.connect().await {
                Ok(Some(connected)) => return Some(connected),
                Ok(None) => match self.sweep_with(KeeperDir::sweep_after_saving).await {
                    Ok(swept) => {
                        if !is_exit_expected {
                            tracing::error!(swept, "the keeper died, and its instances were killed");
                        }
                        return None;
                    }
                    // The keeper is running without a socket, so it is exiting or still starting.
                    Err(KeeperError::Running(_)) => {}
                    Err(error) => tracing::error!(%error, "cannot clean up after the keeper"),
                },
                Err(error) => tracing::warn!(%error, "cannot reach the keeper"),
            }
            sleep(pause).await;
            pause = doubled(pause, 1, RETRY_LONGEST);
        }
    }

    /// Connects and performs the handshake. Returns `None` if no keeper is listening.
    async fn connect(&self) -> Result<Option<Connected>, ClientError> {
        let failed = |cause| ClientError::Connect { path: self.socket(), cause };
        let socket = match socket::connect(self.dir.path()) {
            Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused) => {
                return Ok(None);
            }
            socket => socket.map_err(failed)?,
        };
        // SAFETY: the socket owns its file descriptor and always returns the same one.
        let link = unsafe { AsyncFd::register(socket) }.map_err(|e| failed(e.into_parts().1))?;
        let hello = Request::Hello { oldest: VERSION_OLDEST, newest: VERSION_NEWEST };
        let mut welcome = (VERSION_OLDEST, None);
        let kept = self.request_table(&link, &hello, &mut welcome).await?;
        Ok(Some(Connected { link, version: welcome.0, release: welcome.1, kept }))
    }

    /// Reads the keeper's table again. Earlier events are discarded.
    pub(super) async fn list(&self, link: &Link) -> Result<Vec<Kept>, ClientError> {
        self.request_table(link, &Request::List, &mut Welcome::default()).await
    }

    /// Sends a request that the keeper answers with its table, and stores the versions that it reports in `welcome`.
    /// Fails with [`ClientError::Silent`] if the keeper exits after a long silence; one that hangs is killed.
    async fn request_table(
        &self,
        link: &Link,
        request: &Request,
        welcome: &mut Welcome,
    ) -> Result<Vec<Kept>, ClientError> {
        let mut exchange = pin!(async {
            send(link, request).await.map_err(|cause| ClientError::Connect { path: self.socket(), cause })?;
            self.receive_table(link, welcome).await
        });
        let Some(mut watchdog) = link.get_ref().peer().and_then(Watchdog::of) else {
            let late = |_| ClientError::Connect { path: self.socket(), cause: io::ErrorKind::TimedOut.into() };
            return timeout(HELLO_WAIT_MAX, exchange).await.map_err(late)?;
        };
        let mut was_silent = false;
        loop {
            match timeout(CHECK_EVERY, &mut exchange).await {
                Ok(Err(_)) if was_silent => return Err(ClientError::Silent(self.socket())),
                Ok(result) => return result,
                Err(_) => watchdog.check(),
            };
            if watchdog.is_silent() && !std::mem::replace(&mut was_silent, true) {
                tracing::warn!("waiting for the keeper, which does not respond");
            }
        }
    }

    async fn receive_table(&self, link: &Link, welcome: &mut Welcome) -> Result<Vec<Kept>, ClientError> {
        let failed = |cause| ClientError::Connect { path: self.socket(), cause };
        let refused = |reason| ClientError::Refused { path: self.socket(), reason };
        let mut all = Vec::new();
        loop {
            match link.async_io(Interest::READABLE, Socket::receive).await.map_err(failed)? {
                Some(Event::Holding { kept, last, starting }) => {
                    all.extend(kept);
                    all.extend(starting);
                    if last {
                        return Ok(all);
                    }
                }
                Some(Event::Welcome { version, release }) => *welcome = (version, release),
                Some(Event::Refused { reason }) => return Err(refused(reason)),
                Some(_) => {}
                None => {
                    return Err(refused(format!(
                        "it closed the connection; see `{}` for the reason",
                        self.dir.log().display()
                    )));
                }
            }
        }
    }

    /// Starts a keeper that outlives this process, and connects to it.
    async fn start(&self) -> Result<Connected, ClientError> {
        self.dir.create()?;
        let mut child = self.spawn()?;
        let deadline = Instant::now() + START_WAIT_MAX;
        loop {
            if let Some(connected) = self.connect().await? {
                // tokio reaps the child when it exits, even after the handle is dropped.
                return Ok(connected);
            }
            if let Ok(Some(status)) = child.try_wait() {
                return Err(ClientError::Ended { status, log: self.dir.log(), words: self.last_words() });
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
        if self.dir.number() > 0 {
            command.arg("--number").arg(self.dir.number().to_string());
        }
        // A keeper works without its log.
        let log = || log::open(&self.dir.log()).map_or_else(|_| Stdio::null(), Stdio::from);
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
        if std::fs::metadata(self.dir.log()).is_ok_and(|file| is_long(&file)) {
            // Retried at the next start.
            let _ = log::open(&self.dir.log()).and_then(|log| log.set_len(0));
        }
    }

    /// The tail of the keeper's log.
    fn last_words(&self) -> String {
        let log = std::fs::read(self.dir.log()).unwrap_or_default();
        let tail = &log[log.len().saturating_sub(QUOTE_LEN_MAX)..];
        String::from_utf8_lossy(tail).trim_end().to_owned()
    }

    /// Kills the processes left by a dead keeper. This may block, so it runs on a blocking thread.
    pub(super) async fn sweep(&self) -> Result<usize, KeeperError> {
        self.sweep_with(KeeperDir::sweep).await
    }

    async fn sweep_with(&self, sweep: fn(&KeeperDir) -> Result<usize, KeeperError>) -> Result<usize, KeeperError> {
        let dir = self.dir.clone();
        let swept = tokio::task::spawn_blocking(move || sweep(&dir)).await;
        swept.expect("sweeping does not panic")
    }
}
