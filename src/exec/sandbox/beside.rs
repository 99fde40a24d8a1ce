//! Moves a process into the namespaces of a running one, so that a health check command sees what the instance sees.
//! Shell.
//!
//! The command is in another Landlock domain, so it can signal the instance's processes but not open their
//! `/proc/PID/fd`. Its terminal belongs to the host's `devpts`: in an image, `/dev/tty` works, but tty(1) finds no
//! name.

use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;

use nix::sched::{CloneFlags, setns};
use nix::sys::prctl;
use nix::sys::signal::{SigSet, Signal};
use nix::unistd::{self, ForkResult};

use super::chroot;
use crate::namespace::keep_only;
use crate::{checks, proc};

/// The user namespace comes first, because it may grant the right to enter the others.
const KINDS: [(&str, CloneFlags); 6] = [
    ("user", CloneFlags::CLONE_NEWUSER),
    ("ipc", CloneFlags::CLONE_NEWIPC),
    ("uts", CloneFlags::CLONE_NEWUTS),
    ("net", CloneFlags::CLONE_NEWNET),
    ("pid", CloneFlags::CLONE_NEWPID),
    ("mnt", CloneFlags::CLONE_NEWNS),
];

/// A process's PID in its own PID namespace.
pub(crate) fn own_number(pid: u32) -> Option<String> {
    let status = proc::read(format!("/proc/{pid}/status")).ok()?;
    let numbers = status.lines().find_map(|line| line.strip_prefix("NSpid:"))?;
    numbers.split_whitespace().last().map(str::to_owned)
}

/// Enters all namespaces of another process that differ from this one's, and returns their kinds. The caller must be
/// single-threaded. This may return in a forked child, because only children can join a PID namespace.
pub(crate) fn enter(pid: u32, report: &OwnedFd) -> io::Result<CloneFlags> {
    let link = |process: &str, name: &str| fs::read_link(format!("/proc/{process}/ns/{name}"));
    let mut others = Vec::new();
    // Open all namespaces first, because `/proc` may show other processes in another mount namespace.
    for (name, kind) in KINDS {
        if link(&pid.to_string(), name)? != link("self", name)? {
            others.push((kind, File::open(format!("/proc/{pid}/ns/{name}"))?));
        }
    }
    let mut entered = CloneFlags::empty();
    for (kind, namespace) in others {
        if kind == CloneFlags::CLONE_NEWNS { chroot::enter_mounts(namespace) } else { setns(namespace, kind) }?;
        entered |= kind;
    }
    if !entered.contains(CloneFlags::CLONE_NEWPID) {
        return Ok(entered);
    }
    // SAFETY: this process is single-threaded, so the child may call any function.
    match unsafe { unistd::fork() }? {
        ForkResult::Child => Ok(prctl::set_pdeathsig(Signal::SIGKILL).map(|()| entered)?),
        ForkResult::Parent { child } => {
            // This process never execs. Its copy of the pipe's write end would keep the command's input from ending.
            keep_only(report);
            // Signals from keys such as Ctrl-C are meant for the command, which may handle them without exiting.
            let _ = SigSet::all().thread_set_mask();
            checks::end_like(child)
        }
    }
}
