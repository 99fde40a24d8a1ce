//! The keeper: a small process that owns all of a node's instances, so that they survive a restart of the node. Shell.
//!
//! It starts, reaps, copies output from pipes to logs, and keeps each exit status until the node acknowledges it. It
//! has one thread and one event loop. It makes no decisions: it never restarts anything and knows no specifications.
//! Its only action without a request is to stop, when its node stays away, the instances that other nodes take over.
//!
//! *The table is the source of truth.* Every run is in it from before its fork until its acknowledgement, and repeated
//! requests are answered from it. Instances die with the keeper: first processes have a parent-death signal, and the
//! remaining processes are killed by [`sweep_leftovers`] or by the next keeper at startup.
//!
//! A keeper outlives upgrades of its node, so the two negotiate a protocol version (`message`). The upgraded node
//! starts a keeper of its own version beside the older one, in another directory (`dir`), and stops the older keeper
//! once its instances have exited (`client`).

mod dir;
mod message;
pub(crate) mod socket;
mod sockets;

mod notifications;
mod order;
mod peer;
mod redaction;
mod report;
mod spawn;
mod spawner;
mod told;

mod escape;
mod foreign;
mod input;
mod instance;
mod node;
mod serve;

mod log;

pub mod client;

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::prctl;
use nix::sys::signal::{SigHandler, SigSet, Signal, signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::stat::{Mode, umask};
use nix::unistd::Pid;

pub use dir::KeeperDir;
pub use log::KeeperLog;
pub use log::lost_lines;
#[cfg(any(test, feature = "testing"))]
pub use message::samples;
pub use message::understands;
pub use spawner::{SPAWNER_COMMAND, run_spawner};

use narun_sys::cause::why;

use crate::cgroup::GroupError;
use crate::ignored::Ignored;
use crate::namespace::SweepError;
use crate::network::Networks;
use crate::own_file::is_replaced;
use crate::sandbox::cgroupfs::Closed;
use crate::sandbox::seccomp::LastFilter;
use crate::{open_files, systemd};
use sockets::Sockets;
use spawn::{Grouping, SpawnContext};
use spawner::Spawner;

/// The longest grace period during a node shutdown. Specifications may allow up to a year, but a host that is shutting
/// down will not wait that long.
pub const SHUTDOWN_GRACE_MAX: Duration = Duration::from_secs(3600);

/// How long a node may be away before its keeper stops the instances that other nodes take over. Other nodes mark it
/// down within 10 s and take over 10 s later, so the instances start elsewhere by this time, and not much earlier.
pub const ORPHAN_GRACE: Duration = Duration::from_secs(20);

/// The lock file in a keeper's directory, which contains its PID.
pub const LOCK_NAME: &str = "keeper.pid";

/// The keeper's options.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Options {
    /// Selects the keeper's [directory](KeeperDir).
    pub number: u32,
    /// How long the node may be away before replaceable instances are stopped.
    pub orphan_grace: Duration,
    /// The newest protocol version to use. Tests lower it to simulate an older keeper.
    pub speak_at_most: u32,
}

impl Default for Options {
    fn default() -> Self {
        Self { number: 0, orphan_grace: ORPHAN_GRACE, speak_at_most: message::VERSION_NEWEST }
    }
}

/// Why a keeper cannot start, or had to stop.
#[derive(Debug, thiserror::Error)]
pub enum KeeperError {
    #[error("cannot use the data directory `{path}`: {}", why(cause))]
    DataDir { path: PathBuf, cause: io::Error },
    #[error("cannot lock `{path}`: {}", why(cause))]
    Lock { path: PathBuf, cause: io::Error },
    #[error("a keeper is already running for `{0}`")]
    Running(PathBuf),
    /// The cgroups of a previous keeper cannot be cleaned up.
    #[error("cannot clean up after an earlier keeper: {0}")]
    SweepGroups(#[from] GroupError),
    /// The PID namespaces of a previous keeper cannot be cleaned up.
    #[error("cannot clean up after an earlier keeper: {0}")]
    SweepNamespaces(#[from] SweepError),
    /// The process cannot be set up.
    #[error("cannot {step}: {cause}")]
    Setup { step: &'static str, cause: Errno },
    #[error("cannot listen on `{path}`: {}", why(cause))]
    Listen { path: PathBuf, cause: io::Error },
    /// Waiting for events failed, which is unrecoverable.
    #[error("cannot wait for events: {0}")]
    Wait(Errno),
    /// Killed processes are stuck in the kernel.
    #[error("instances did not exit after being killed: {}", .0.join(", "))]
    Stuck(Vec<String>),
}

fn setup(step: &'static str) -> impl FnOnce(Errno) -> KeeperError {
    move |cause| KeeperError::Setup { step, cause }
}

/// Runs a keeper of `data_dir` until its node or SIGTERM stops it. All instances have exited when this returns. The
/// calling process must be single-threaded; its signal handling, limits and umask are changed.
pub fn run(data_dir: &Path, options: Options) -> Result<(), KeeperError> {
    systemd::reserve_descriptors().map_err(setup("reserve file descriptors"))?;
    let data_dir =
        fs::canonicalize(data_dir).map_err(|cause| KeeperError::DataDir { path: data_dir.to_owned(), cause })?;
    let dir = KeeperDir::new(&data_dir, options.number);
    dir.create()?;
    let mut lock = dir.lock()?;
    // The PID is for users and scripts; only the lock is authoritative. Overwriting the old PID needs no free disk
    // space.
    let number = std::process::id().to_string();
    let _ = lock.write_all(number.as_bytes()).and_then(|()| lock.set_len(number.len() as u64));
    let swept = dir.sweep_locked()?;
    if swept > 0 {
        tracing::warn!(swept, "killed instances left by an earlier keeper");
    }

    // Instances may run as the keeper's user. Deny them access to its memory, environment and file descriptors, and
    // disable core dumps.
    prctl::set_dumpable(false).map_err(setup("make the keeper non-dumpable"))?;
    std::env::set_current_dir("/").map_err(|cause| KeeperError::DataDir { path: "/".into(), cause })?;
    umask(Mode::from_bits_truncate(0o077));
    prctl::set_child_subreaper(true).map_err(setup("become a child subreaper"))?;
    // At five file descriptors per instance, the default limit is soon reached.
    let open_files = open_files::raise().map_err(setup("raise the open file limit"))?;
    let signals = take_over_signals().map_err(setup("set up signal handling"))?;
    let grouping = Grouping::find(dir.path());
    match &grouping {
        Grouping::Groups { by_birth, .. } => tracing::info!(by_birth, "tracking instances with cgroups"),
        Grouping::Namespaces { why, .. } => tracing::info!(%why, "tracking instances with PID namespaces"),
    }
    let listener = socket::listen(dir.path())
        .map_err(|cause| KeeperError::Listen { path: dir.path().join(socket::SOCKET_NAME), cause })?;

    let context = SpawnContext {
        grouping,
        open_files,
        ignored: Ignored::read(),
        closed_groups: Closed::prepared(),
        last_filter: LastFilter::default(),
        data_dir,
        own_dir: dir.path().to_owned(),
        sockets: Sockets::default(),
        spawner: Spawner::default(),
    };
    let networks = Networks::new(dir.path());
    let mut keeper = serve::Keeper::new(serve::Setup { listener, signals, context, networks, options })?;
    crate::resident::release_code();
    let outcome = keeper.serve();
    if is_replaced(&lock, &dir.lock_path()) {
        // The data directory was restored from a copy, so the socket and cgroups with its name belong to another
        // keeper.
        return outcome;
    }
    // A new keeper may start as soon as the lock is released.
    let _ = fs::remove_file(dir.path().join(socket::SOCKET_NAME));
    if let Grouping::Groups { base, .. } = keeper.grouping()
        && let Err(error) = base.remove(dir.path())
    {
        tracing::warn!(%error, "cannot remove a cgroup");
    }
    drop(lock);
    outcome
}

/// Kills all processes left by the dead keepers of `data_dir`, and waits for them to exit. Returns the number of
/// instances found. Fails with [`KeeperError::Running`] if a keeper is running.
pub fn sweep_leftovers(data_dir: &Path) -> Result<usize, KeeperError> {
    KeeperDir::all(data_dir).iter().map(KeeperDir::sweep).sum()
}

/// Whether any keeper is running for `data_dir`.
pub fn lives(data_dir: &Path) -> bool {
    KeeperDir::all(data_dir).iter().any(KeeperDir::lives)
}

/// The PIDs of the running keepers of `data_dir`.
pub fn pids(data_dir: &Path) -> Vec<i32> {
    KeeperDir::all(data_dir).iter().filter(|dir| dir.lives()).filter_map(|dir| dir.pid().ok()).collect()
}

/// Asks all keepers of `data_dir` to stop their instances gracefully and exit.
fn terminate(data_dir: &Path) -> io::Result<()> {
    for dir in KeeperDir::all(data_dir).iter().filter(|dir| dir.lives()) {
        match nix::sys::signal::kill(Pid::from_raw(dir.pid()?), Signal::SIGTERM) {
            // The keeper has exited in the meantime.
            Ok(()) | Err(Errno::ESRCH) => {}
            Err(errno) => return Err(errno.into()),
        }
    }
    Ok(())
}

/// Receives SIGCHLD and termination signals through a signalfd. Ignores SIGHUP, and ignores SIGXFSZ so that reaching
/// the file size limit (`ulimit -f`) only fails the write.
fn take_over_signals() -> nix::Result<SignalFd> {
    for number in [Signal::SIGHUP, Signal::SIGXFSZ] {
        // SAFETY: installs no handler.
        unsafe { signal(number, SigHandler::SigIgn) }?;
    }
    // SAFETY: installs no handler. If SIGCHLD were inherited as ignored, exited children would be reaped unnoticed.
    unsafe { signal(Signal::SIGCHLD, SigHandler::SigDfl) }?;
    let mut mask = SigSet::empty();
    for number in [Signal::SIGCHLD, Signal::SIGTERM, Signal::SIGINT] {
        mask.add(number);
    }
    mask.thread_block()?;
    SignalFd::with_flags(&mask, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)
}
