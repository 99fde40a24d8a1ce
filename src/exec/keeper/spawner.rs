//! The spawner: a process that forks for the keeper, so that a child starts without the keeper's memory and file
//! descriptors. Shell.
//!
//! A fork of the keeper would hold the secrets of other runs, and cost more with every run in the table. The spawner is
//! a new execution of the keeper's binary, and never sees a plan. It receives only the flags of the fork, the cgroup
//! and the child's end of the report socket, on which the child then waits for its [`order`]. With CLONE_PARENT, the
//! child is the keeper's own. Until its exec, it has the spawner's command line.

use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

use nix::errno::Errno;
use nix::sched::CloneFlags;
use nix::sys::prctl;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::wait::waitpid;
use nix::unistd::{self, Pid};

use narun_sys::cause::{Cause, why};

use super::order;
use super::socket::Socket;
use crate::ignored::Ignored;
use crate::{clone, systemd};

/// The argument with which the binary runs as a spawner.
pub const SPAWNER_COMMAND: &str = "narun-spawner";

/// How long the keeper waits for a fork, which takes less than a millisecond on an idle host.
const FORK_WAIT_MAX: Duration = Duration::from_secs(10);

/// The keeper's connection to its spawner, which starts with the first fork.
#[derive(Debug, Default)]
pub(super) struct Spawner {
    process: Option<(Pid, Socket)>,
    /// A spawner that was killed, until it is reaped.
    killed: Vec<Pid>,
}

impl Spawner {
    /// Forks a child of this process, as [`clone::fork`] does. The child waits for its order on `report`, and exits if
    /// the other end is closed first.
    pub(super) fn fork(
        &mut self,
        flags: CloneFlags,
        group: Option<BorrowedFd<'_>>,
        report: BorrowedFd<'_>,
    ) -> Result<nix::Result<Pid>, Cause> {
        let given: Vec<_> = [report].into_iter().chain(group).collect();
        let send = |this: &mut Self| this.socket()?.send_borrowed(&flags.bits(), &given);
        // A spawner that has died is noticed here, if it has not been reaped yet.
        send(self).or_else(|_| {
            self.discard();
            send(self)
        })?;
        match self.socket()?.wait_for::<i32>(Some(FORK_WAIT_MAX)) {
            Ok((errno @ ..0, _)) => Ok(Err(Errno::from_raw(-errno))),
            Ok((child, _)) => Ok(Ok(Pid::from_raw(child))),
            Err(error) => {
                // This start fails, because a second attempt could share its report socket with a child of the first.
                tracing::warn!(error = %why(&error), "the spawner has not responded");
                self.discard();
                Err(if error.kind() == ErrorKind::TimedOut { Errno::ETIMEDOUT } else { Errno::ESRCH }.into())
            }
        }
    }

    fn socket(&mut self) -> io::Result<&Socket> {
        let process = match self.process.take() {
            Some(process) => process,
            None => start()?,
        };
        Ok(&self.process.insert(process).1)
    }

    fn discard(&mut self) {
        if let Some((pid, _)) = self.process.take() {
            // The PID of a child is not reused until it is reaped.
            let _ = kill(pid, Signal::SIGKILL);
            self.killed.push(pid);
        }
    }

    /// The spawners that have not been reaped.
    pub(super) fn pids(&self) -> impl Iterator<Item = Pid> {
        self.process.iter().map(|(pid, _)| *pid).chain(self.killed.iter().copied())
    }

    /// Records that a child was reaped.
    pub(super) fn reaped(&mut self, child: Pid) {
        self.process.take_if(|(pid, _)| *pid == child);
        self.killed.retain(|pid| *pid != child);
    }

    /// Stops the spawner, and waits until it has left the keeper's cgroup.
    pub(super) fn close(&mut self) {
        self.discard();
        for pid in self.killed.drain(..) {
            while waitpid(pid, None) == Err(Errno::EINTR) {}
        }
    }
}

/// Executes the keeper's own binary, even if an upgrade has replaced its file.
fn start() -> io::Result<(Pid, Socket)> {
    let (near, far) = Socket::pair()?;
    let mut command = Command::new("/proc/self/exe");
    command.arg0("narun").arg(SPAWNER_COMMAND).env_clear().stdin(OwnedFd::from(far)).stdout(Stdio::null());
    // The dynamic loader may need these, and an emulator its own.
    let is_for_exec = |name: &std::ffi::OsStr| ["LD_", "QEMU_"].iter().any(|it| name.to_string_lossy().starts_with(it));
    let child = command.envs(std::env::vars_os().filter(|(name, _)| is_for_exec(name))).spawn()?;
    Ok((Pid::from_raw(child.id().cast_signed()), near))
}

/// The main function of a spawner. It exits when the keeper closes the socket at its standard input.
pub fn run_spawner() -> ExitCode {
    match serve() {
        Err(error) if error.kind() != ErrorKind::UnexpectedEof => {
            eprintln!("the spawner has failed: {}", why(&error));
            ExitCode::FAILURE
        }
        _ => ExitCode::SUCCESS,
    }
}

fn serve() -> io::Result<()> {
    // Children inherit both: other processes of the user cannot read their secrets, and no signal interrupts a start.
    prctl::set_dumpable(false)?;
    SigSet::all().thread_block()?;
    prctl::set_name(c"narun")?;
    // For a spawner that is stopped, and thus does not notice the closed socket.
    prctl::set_pdeathsig(Signal::SIGKILL)?;
    systemd::reserve_descriptors()?;
    let keeper = Socket::from(io::stdin().as_fd().try_clone_to_owned()?);
    // Standard output is `/dev/null`.
    unistd::dup2_stdin(io::stdout())?;
    let ignored = Ignored::read();
    loop {
        let (flags, given) = keeper.wait_for::<i32>(None)?;
        let mut given = given.into_iter();
        let (report, group) = (given.next().ok_or(Errno::EBADF)?, given.next());
        let flags = CloneFlags::from_bits_retain(flags) | CloneFlags::CLONE_PARENT;
        // SAFETY: this process has one thread.
        let response = match unsafe { clone::fork(flags, group.as_ref().map(AsFd::as_fd)) } {
            Ok(None) => {
                drop((keeper, group));
                order::obey(report.into(), ignored)
            }
            Ok(Some(child)) => child.as_raw(),
            Err(errno) => -(errno as i32),
        };
        // The keeper learns of the child's exec when the last copy is closed.
        drop(report);
        keeper.send(&response)?;
    }
}
