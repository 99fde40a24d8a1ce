//! A PID namespace with an init process for an instance. It is used if the specification requests it, or if no writable
//! cgroup can track the process tree. Shell.
//!
//! When the first process of a PID namespace dies, the kernel kills and waits for all others (pid_namespaces(7)). That
//! process is a small init forked by the keeper. It starts the program as its only child, reaps orphans, and reports
//! the program's exit status. The program does not run as PID 1, because PID 1 ignores every signal for which it has no
//! handler, and programs do not expect that.

use std::fs;
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::prctl;
use nix::sys::signal::{SigSet, SigmaskHow, Signal, sigprocmask};
use nix::unistd::{self, ForkResult, Pid};

use narun_core::plan::Stop;
use narun_sys::cause::why;

use crate::launch::{LaunchError, Start, exit_with_report, run_order_or_exit, settle};
use crate::pidfd::PidFd;
use crate::{forget, proc};

/// The subdirectory of the data directory that records inits, with one file per PID.
const RECORDS_NAME: &str = "keeper.inits";

/// How long to wait for a killed namespace to disappear. Only a process that is stuck in the kernel takes more than
/// milliseconds.
const SWEEP_WAIT_MAX: Duration = Duration::from_secs(5);

/// How long processes that outlive the program may take to exit on their own before they are signalled. A process that
/// copies the program's output sees end of file a moment later.
pub(crate) const SETTLES_WITHIN: Duration = Duration::from_millis(100);

/// The parent PID that the program sees.
const INIT: Pid = Pid::from_raw(1);

/// The main function of the forked init. It writes the program's wait status (wait(2)) to `status`, and then stops the
/// remaining processes in the namespace. If a stop was requested, it forwards the signal and waits, until the keeper
/// kills it at the end of the grace period. Otherwise it sends the plan's stop signal and writes the number of
/// remaining processes. Any survivors die with the init.
pub(crate) fn init(start: &Start<'_>, status: &OwnedFd) -> ! {
    exit_with_report(start.report, || {
        settle(start)?;
        // This must follow the user mapping, because a change of credentials clears it.
        prctl::set_pdeathsig(Signal::SIGKILL).map_err(|e| LaunchError::ParentDeath(e.into()))?;
        if parent_is_gone(start.report)? {
            return Err(LaunchError::ParentGone);
        }
        // SAFETY: this process was forked from a single-threaded one, so it is single-threaded too.
        match unsafe { unistd::fork() }.map_err(|e| LaunchError::Fork(e.into()))? {
            ForkResult::Child => run_order_or_exit(&Start { parent: INIT, is_settled: true, ..*start }),
            ForkResult::Parent { child } => reap_until(child, status, start.plan.stop),
        }
    })
}

/// Whether the keeper died before the parent-death signal was set. The parent's PID is always 0 in this namespace, so
/// this checks whether the keeper's end of the report socket is closed.
fn parent_is_gone(report: &OwnedFd) -> Result<bool, LaunchError> {
    let mut fds = [PollFd::new(report.as_fd(), PollFlags::POLLIN)];
    poll(&mut fds, PollTimeout::ZERO).map_err(|e| LaunchError::ParentDeath(e.into()))?;
    Ok(fds[0].revents().is_some_and(|events| events.contains(PollFlags::POLLHUP)))
}

/// Reaps children until `program` exits, and reports its status. Closes all file descriptors except `status`, because
/// the pipes and the report socket must close when the program's copies do. Also releases almost all memory and becomes
/// non-dumpable.
#[inline(never)]
fn reap_until(program: Pid, status: &OwnedFd, stop: Stop) -> ! {
    // A signal to the whole session or process group must not kill the init before the program.
    let _ = sigprocmask(SigmaskHow::SIG_SETMASK, Some(&SigSet::all()), None);
    // Cannot fail (PR_SET_DUMPABLE in prctl(2)).
    let _ = prctl::set_dumpable(false);
    keep_only(status);
    let (program, status) = (program.as_raw(), status.as_raw_fd());
    let Stop { signal, grace_ms } = stop;
    let mut raw = 0;
    // SAFETY: the rest of this function never returns and uses only these integers.
    unsafe { forget::all_but(&raw const raw) };
    loop {
        // SAFETY: waits for any child and writes its status to a local.
        let pid = unsafe { libc::waitpid(-1, &raw mut raw, 0) };
        if pid == program {
            break;
        }
        if pid == -1 && Errno::last() != Errno::EINTR {
            // No children remain although the program was never reaped. This cannot happen, and there is nothing to
            // report.
            break;
        }
    }
    // SAFETY: writes four bytes of a local.
    let tell = |number: i32| unsafe { libc::write(status, (&raw const number).cast(), size_of_val(&number)) };
    tell(raw);
    if let Some(signal) = stop_asked() {
        // SAFETY: signals all other processes in this namespace and waits for them, discarding their statuses.
        unsafe {
            libc::kill(-1, signal);
            while libc::waitpid(-1, std::ptr::null_mut(), 0) > 0 || Errno::last() == Errno::EINTR {}
        }
    } else {
        tell(end_rest(signal, grace_ms));
    }
    // SAFETY: exits immediately, without running the keeper's exit handlers.
    unsafe { libc::_exit(0) }
}

/// Stops the processes that outlived the program when no stop was requested. Returns their number.
fn end_rest(signal: i32, grace_ms: u64) -> i32 {
    if reap_within(u64::try_from(SETTLES_WITHIN.as_millis()).unwrap_or(0)).1 {
        return 0;
    }
    if signal == libc::SIGKILL {
        return 1;
    }
    // SAFETY: signals all other processes in this namespace.
    unsafe { libc::kill(-1, signal) };
    let (ended, are_all) = reap_within(grace_ms);
    ended + i32::from(!are_all)
}

/// Reaps children for at most `limit_ms`. Returns the number reaped, and whether none remain.
fn reap_within(limit_ms: u64) -> (i32, bool) {
    let until = now_ms().saturating_add(limit_ms);
    let mut reaped = 0;
    loop {
        // SAFETY: does not block, and the status pointer may be null.
        match unsafe { libc::waitpid(-1, std::ptr::null_mut(), libc::WNOHANG) } {
            0 => {}
            -1 if Errno::last() == Errno::EINTR => continue,
            -1 => return (reaped, true),
            _ => {
                reaped += 1;
                continue;
            }
        }
        let left_ms = until.saturating_sub(now_ms());
        if left_ms == 0 {
            return (reaped, false);
        }
        // SAFETY: all zeros is a valid signal set. All signals are blocked, so SIGCHLD stays pending until it is
        // accepted here.
        unsafe {
            let mut ends = std::mem::zeroed();
            libc::sigemptyset(&raw mut ends);
            libc::sigaddset(&raw mut ends, libc::SIGCHLD);
            let (seconds, nanos) = (left_ms / 1_000, left_ms % 1_000 * 1_000_000);
            let limit = libc::timespec { tv_sec: seconds.cast_signed(), tv_nsec: nanos.cast_signed() };
            libc::sigtimedwait(&raw const ends, std::ptr::null_mut(), &raw const limit);
        }
    }
}

fn now_ms() -> u64 {
    // SAFETY: all zeros is a valid `timespec`, and the call fills it in.
    unsafe {
        let mut now = std::mem::zeroed::<libc::timespec>();
        libc::clock_gettime(libc::CLOCK_MONOTONIC, &raw mut now);
        now.tv_sec.unsigned_abs() * 1_000 + now.tv_nsec.unsigned_abs() / 1_000_000
    }
}

/// The stop signal from the keeper, if it sent one. The init blocks all signals, so they stay pending until this call.
/// Signals from inside the namespace are ignored: their sender has a PID here, while the keeper has none
/// (pid_namespaces(7)).
fn stop_asked() -> Option<i32> {
    // SAFETY: all zeros is valid for both structures. The calls fill them in and do not block.
    unsafe {
        let (mut all, mut details) = (std::mem::zeroed(), std::mem::zeroed::<libc::siginfo_t>());
        libc::sigfillset(&raw mut all);
        let at_once = libc::timespec { tv_sec: 0, tv_nsec: 0 };
        loop {
            let signal = libc::sigtimedwait(&raw const all, &raw mut details, &raw const at_once);
            match signal {
                -1 if Errno::last() == Errno::EINTR => {}
                -1 => return None,
                _ if details.si_code == libc::SI_USER && details.si_pid() == 0 => return Some(signal),
                _ => {}
            }
        }
    }
}

/// Closes all other file descriptors, in a fork of the keeper that only waits from here on.
pub(crate) fn keep_only(kept: &OwnedFd) {
    let number = kept.as_raw_fd().unsigned_abs();
    // SAFETY: this process uses only `kept` from here on. The owners of the other file descriptors are in a copy of
    // the keeper's memory that is never used again.
    unsafe {
        if number > 0 {
            libc::syscall(libc::SYS_close_range, 0u32, number - 1, 0u32);
        }
        libc::syscall(libc::SYS_close_range, number + 1, u32::MAX, 0u32);
    }
}

/// The on-disk record of a running init. Inits die shortly after their keeper, and the next keeper uses these records
/// to wait for them.
#[derive(Debug)]
pub(crate) struct Record(PathBuf);

impl Record {
    /// Records the init `pid`. If that fails, for example on a full disk, only the waiting is lost.
    pub(crate) fn write(data_dir: &Path, pid: Pid) -> Self {
        let path = data_dir.join(RECORDS_NAME).join(pid.to_string());
        let written = fs::create_dir_all(data_dir.join(RECORDS_NAME))
            .and_then(|()| fs::write(&path, started_at(pid).unwrap_or_default()));
        if let Err(error) = written {
            tracing::warn!(path = %path.display(), %error, "cannot record an init process");
        }
        Self(path)
    }

    /// Removes the record once the init is gone.
    pub(crate) fn remove(&self) {
        // It may never have been written.
        let _ = fs::remove_file(&self.0);
    }
}

/// Why leftover processes could not be killed.
#[derive(Debug, thiserror::Error)]
pub enum SweepError {
    #[error("cannot read the records in `{path}`: {}", why(cause))]
    Records { path: PathBuf, cause: io::Error },
    #[error("cannot kill the leftover process {pid}: {cause}")]
    Kill { pid: i32, cause: Errno },
    #[error("the leftover process {0} did not exit within {SWEEP_WAIT_MAX:?} of being killed")]
    Stuck(i32),
}

/// Kills the inits left by an earlier keeper of `data_dir`, and thus their namespaces, and waits until they are gone.
pub(crate) fn sweep(data_dir: &Path) -> Result<usize, SweepError> {
    let folder = data_dir.join(RECORDS_NAME);
    let failed = |cause| SweepError::Records { path: folder.clone(), cause };
    let entries = match fs::read_dir(&folder) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(0),
        entries => entries.map_err(failed)?,
    };
    let mut swept = 0;
    for entry in entries {
        let path = entry.map_err(failed)?.path();
        let number = path.file_name().and_then(|name| name.to_str()?.parse().ok());
        let Some(pid) = number.map(Pid::from_raw) else { continue };
        let recorded = fs::read_to_string(&path).map_err(failed)?;
        // Open the pidfd before checking the start time, so that the PID cannot be reused between check and kill.
        if let Ok(init) = PidFd::open(pid)
            && started_at(pid).is_some_and(|start| start == recorded)
        {
            let kill = |cause| SweepError::Kill { pid: pid.as_raw(), cause };
            init.signal(libc::SIGKILL).map_err(kill)?;
            if !init.wait(SWEEP_WAIT_MAX).map_err(kill)? {
                return Err(SweepError::Stuck(pid.as_raw()));
            }
            swept += 1;
        }
        fs::remove_file(&path).map_err(failed)?;
    }
    Ok(swept)
}

/// A process's start time in clock ticks since boot (field 22 of /proc/PID/stat, proc_pid_stat(5)) and the boot ID.
/// Together with the PID, these identify a process uniquely.
fn started_at(pid: Pid) -> Option<String> {
    let stat = proc::read(format!("/proc/{pid}/stat")).ok()?;
    // The second field, the program's name, may contain spaces and parentheses.
    let ticks = stat.rsplit_once(')')?.1.split_whitespace().nth(19)?.to_owned();
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    Some(format!("{ticks} {}", boot.trim()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recorded_process_is_ended_and_one_that_has_only_its_number_is_not() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(sweep(dir.path()).unwrap(), 0);
        let mut ours = std::process::Command::new("sleep").arg("600").spawn().unwrap();
        let mut other = std::process::Command::new("sleep").arg("600").spawn().unwrap();
        Record::write(dir.path(), Pid::from_raw(ours.id().cast_signed()));
        let reused = Record::write(dir.path(), Pid::from_raw(other.id().cast_signed()));
        fs::write(&reused.0, "1 another boot").unwrap();
        assert_eq!(sweep(dir.path()).unwrap(), 1);
        assert!(!ours.wait().unwrap().success());
        assert!(other.try_wait().unwrap().is_none(), "an unrelated process was killed");
        assert_eq!(fs::read_dir(dir.path().join(RECORDS_NAME)).unwrap().count(), 0);
        other.kill().unwrap();
        other.wait().unwrap();
    }
}
