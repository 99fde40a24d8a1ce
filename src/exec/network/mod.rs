//! A network for each run that requests one: a namespace with a veth link to the host, which routes and translates
//! its traffic. Shell.
//!
//! Creating a namespace or a link waits for a lock that all network configuration of the host shares, and the keeper
//! must not wait. The keeper therefore forks a *network worker* when the first run needs a network.
//!
//! ```text
//!   keeper   creates a socket pair (the handle), sends one end to the worker, and forks the run's child
//!   worker   takes a namespace from its pool, publishes the ports, writes the files, and sends the namespace
//!   child    receives the namespace on the handle, and enters it
//!   keeper   sends changed names on the handle, and shuts the handle down when the run has finished
//!   worker   withdraws the ports and closes the namespace; the kernel deletes the link
//! ```
//!
//! The kernel deletes the worker's nftables table when the worker exits, so the keeper then kills all runs with a
//! handle. A restart of the node has no effect on networks, because each run's address is in the keeper's table.

mod handle;
mod watchdog;
mod worker;

mod gateway;
mod pool;
mod ports;
mod rules;
mod teams;

mod answers;
mod resolver;

mod firewall;
mod forwarding;

mod kernel;

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Instant;

use nix::errno::Errno;
use nix::sys::wait::waitpid;
use nix::unistd::{self, ForkResult, Pid};

use narun_core::network::subnet::RANGES;
use narun_core::plan::LaunchPlan;
use narun_core::shell_error::ShellError;
use narun_core::temporary;
use narun_sys::cause::{Cause, why};

use crate::keeper::socket::Socket;
pub use firewall::{OUTSIDE_PREFIX, blocked_traffic};
pub(crate) use handle::{HandleCopy, NetworkHandle};
use watchdog::Watchdog;

/// The subdirectory of a keeper's directory for the hosts and resolver files of runs. The worker holds a lock on it.
const FILES_NAME: &str = "networks";

/// A symbolic link in that directory, while a worker may have changed settings of the host. Its text names the worker's
/// network namespace.
const RECORD_NAME: &str = "namespace";

/// What a run lacks on a node that cannot provide networks.
pub(crate) const NEEDS_ROOT: &str = "its own network, which requires a node that runs as root; the instance uses the \
                                     host's network, in which the names of services do not resolve";

/// What a run of a team lacks if its connections cannot be filtered. The cause follows.
pub(crate) const UNFILTERED: &str = "the limits of its token on connections to other teams";

/// Whether this node gives runs their own networks. Otherwise they use the host's.
pub(crate) fn is_available() -> bool {
    unistd::geteuid().is_root()
}

/// Why a run cannot have its network.
#[derive(Clone, Debug, thiserror::Error)]
enum NetworkError {
    #[error("cannot create the instance's network: cannot {step}: {cause}\nhint: {}", hint(cause.0))]
    Kernel { step: &'static str, cause: Cause },
    #[error(
        "cannot create the instance's network: the host's routes and other nodes use all of {}, {} and {}\n\
         hint: {USE_HOST}",
        RANGES[0],
        RANGES[1],
        RANGES[2]
    )]
    NoSubnet,
    #[error("cannot create the instance's network: all addresses of its subnet are in use")]
    NoAddress,
    #[error("cannot write `{}`: {cause}", path.display())]
    Write { path: PathBuf, cause: Cause },
    #[error("{0}")]
    Port(ShellError),
}

const USE_HOST: &str = "with `network: host`, the instance uses the host's network instead";

fn hint(errno: Errno) -> String {
    match errno {
        Errno::EPERM | Errno::EACCES | Errno::EROFS => {
            format!("the node needs CAP_NET_ADMIN, CAP_SYS_ADMIN and a writable `/proc/sys/net`; {USE_HOST}")
        }
        Errno::ENOENT | Errno::EOPNOTSUPP | Errno::EPROTONOSUPPORT | Errno::EINVAL => format!(
            "this needs Linux 5.12 or later with the modules veth, nf_tables, nft_chain_nat, nft_nat, nft_masq, \
             nft_ct, nft_fib_ipv4 and nft_reject_ipv4; {USE_HOST}"
        ),
        _ => USE_HOST.to_owned(),
    }
}

fn failed<E: Into<Cause>>(step: &'static str) -> impl FnOnce(E) -> NetworkError {
    move |cause| NetworkError::Kernel { step, cause: cause.into() }
}

/// The keeper's connection to its network worker.
#[derive(Debug)]
pub(crate) struct Networks {
    keeper_dir: PathBuf,
    /// The worker's PID, and the socket on which it receives handles.
    worker: Option<(Pid, Socket, Watchdog)>,
}

impl Networks {
    pub(crate) fn new(keeper_dir: &Path) -> Self {
        Self { keeper_dir: keeper_dir.to_owned(), worker: None }
    }

    /// Requests the network of a plan without waiting for it. Returns `None` if the run gets no network of its own,
    /// and needs no filter.
    /// The calling process must be single-threaded.
    pub(crate) fn request(&mut self, plan: &LaunchPlan) -> Result<Option<NetworkHandle>, ShellError> {
        let network = plan.network.as_ref().filter(|_| plan.check.is_none());
        let runs_program = plan.check.is_none() || plan.probe().is_some();
        if !is_available() || !(network.is_some() || (runs_program && plan.teams.need_filter())) {
            return Ok(None);
        }
        let dir = self.keeper_dir.join(FILES_NAME);
        let failed = |error: io::Error| temporary!("cannot request the instance's network: {}", why(&error));
        let worker = match self.worker.take() {
            Some(worker) => worker,
            None => start_worker(&dir).map_err(failed)?,
        };
        let (_, control, _) = self.worker.insert(worker);
        NetworkHandle::request(control, &dir, plan, network).map(Some).map_err(failed)
    }

    /// The worker's PID, until it is reaped.
    pub(crate) fn worker(&self) -> Option<Pid> {
        self.worker.as_ref().map(|(pid, ..)| *pid)
    }

    /// When to call [`Self::check`].
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.worker.as_ref().map(|(.., watchdog)| watchdog.due)
    }

    /// Kills the worker if it hangs.
    pub(crate) fn check(&mut self, now: Instant) {
        if let Some((pid, control, watchdog)) = &mut self.worker {
            watchdog.check(now, *pid, control);
        }
    }

    /// Records that a child was reaped. Returns whether it was the worker, whose handles are then void.
    pub(crate) fn reaped(&mut self, child: Pid) -> bool {
        self.worker.take_if(|(pid, ..)| *pid == child).is_some()
    }

    /// Stops the worker, and waits until it has restored the host's settings.
    pub(crate) fn close(&mut self) {
        if let Some((pid, control, _)) = self.worker.take() {
            control.shut_down();
            while waitpid(pid, None) == Err(Errno::EINTR) {}
        }
        sweep(&self.keeper_dir);
    }
}

fn start_worker(dir: &Path) -> io::Result<(Pid, Socket, Watchdog)> {
    let (near, far) = Socket::pair()?;
    // SAFETY: the keeper has one thread, so the child may call any function.
    match unsafe { unistd::fork() }? {
        ForkResult::Child => worker::run(far, dir),
        ForkResult::Parent { child } => Ok((child, near, Watchdog::new(Instant::now()))),
    }
}

/// Cleans up after a worker of this keeper's directory that was killed. Does nothing if the worker is still running.
pub(crate) fn sweep(keeper_dir: &Path) {
    let dir = keeper_dir.join(FILES_NAME);
    if let Ok(lock) = File::open(&dir)
        && lock.try_lock().is_ok()
    {
        clean_up(&dir);
        // Closing the file would not release the lock if another thread has forked in the meantime.
        let _ = lock.unlock();
    }
}

/// Removes what outlives a worker's table and links. The caller holds the lock on `dir`.
fn clean_up(dir: &Path) {
    let is_here = fs::read_link(dir.join(RECORD_NAME)).is_ok_and(|recorded| Some(recorded) == own_namespace().ok());
    if is_here && let Err(errno) = forwarding::restore_if_unused() {
        return tracing::warn!(cause = %Cause::from(errno), "cannot restore the host's forwarding settings");
    }
    for file in fs::read_dir(dir).into_iter().flatten().flatten() {
        // The next sweep tries again.
        let _ = fs::remove_file(file.path());
    }
}

/// Records that this process is about to change settings of the host. The caller holds the lock on `dir`.
fn record(dir: &Path) -> io::Result<()> {
    clean_up(dir);
    match std::os::unix::fs::symlink(own_namespace()?, dir.join(RECORD_NAME)) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        outcome => outcome,
    }
}

fn own_namespace() -> io::Result<PathBuf> {
    fs::read_link("/proc/thread-self/ns/net")
}
