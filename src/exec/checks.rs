//! Start checks: dry runs of a start, so that a running instance is not stopped for a successor that cannot start.
//! Shell.
//!
//! As for any launch, the keeper sets up cgroups, limits and namespaces and forks a child, which performs every
//! [`launch`](super::launch) step. There are two differences. The check has its own working directory, because an
//! instance may be using the real one. And the program is stopped before its first instruction ([`try_exec`]).

use std::fs::Permissions;
use std::io::{self, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::ptr;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::prctl;
use nix::sys::signal::{SigSet, Signal};
use nix::unistd::{self, ForkResult, Pid};

use narun_core::plan::{
    CHECK_PREFIX, Ended, JOB_PREFIX, LaunchPlan, Memory, Probe, REPORT_FILE, REPORT_LEN_MAX, given_dir,
};
use narun_core::time::Wall;
use narun_folders::beneath::Folder;
use narun_folders::open_left;
use narun_folders::remove::remove;

use crate::launch::LaunchError;

/// Writes a placeholder for a binary that is not on this node yet. A script's first line is enough to find its
/// interpreter.
pub(crate) fn write_placeholder(plan: &LaunchPlan) -> Result<(), LaunchError> {
    let Some(line) = plan.check.as_ref().and_then(|check| check.placeholder.as_ref()) else { return Ok(()) };
    let write = || {
        let (work_dir, name) = Folder::parent_of(&plan.binary)?;
        let mut file = work_dir.create_file(name)?;
        writeln!(file, "{line}")?;
        file.set_permissions(Permissions::from_mode(0o755))
    };
    write().map_err(|e: io::Error| LaunchError::OpenBinary { path: plan.binary.clone(), cause: e.into() })
}

/// Calls `exec` in a traced child, which the kernel stops before the program's first instruction (ptrace(2), "Stopped
/// states"), and then kills the child. Returns the exec error, or `None` if exec succeeded or cannot be tested here. No
/// signal may be blocked, because a blocked SIGTRAP would not stop the child.
pub(crate) fn try_exec(exec: impl FnOnce() -> Errno) -> Option<Errno> {
    let own = unistd::getpid();
    // SAFETY: this process is single-threaded, so the child may call any function.
    match unsafe { unistd::fork() } {
        Ok(ForkResult::Child) => {
            let errno = if is_held_by(own) { exec() as i32 } else { 0 };
            end(errno)
        }
        Ok(ForkResult::Parent { child }) => {
            let status = wait_for(child);
            if libc::WIFSTOPPED(status) {
                // SAFETY: the child has not been reaped, so its PID cannot have been reused.
                unsafe { libc::kill(child.as_raw(), libc::SIGKILL) };
                wait_for(child);
                return None;
            }
            let code = if libc::WIFEXITED(status) { libc::WEXITSTATUS(status) } else { 0 };
            (code != 0).then(|| Errno::from_raw(code))
        }
        // For example, under a limit of one process.
        Err(_) => None,
    }
}

/// Arranges for this process to stop at its next exec and to be killed if its tracer dies. It must not exec unless both
/// succeed.
fn is_held_by(parent: Pid) -> bool {
    // SAFETY: PTRACE_TRACEME accesses no memory.
    let trace = || unsafe { libc::ptrace(libc::PTRACE_TRACEME, 0, ptr::null_mut::<u8>(), ptr::null_mut::<u8>()) };
    prctl::set_pdeathsig(Signal::SIGKILL).is_ok() && unistd::getppid() == parent && trace() == 0
}

/// Waits for a child and returns its wait status.
pub(crate) fn wait_for(child: Pid) -> i32 {
    let mut status = 0;
    // SAFETY: writes the status to a local.
    while unsafe { libc::waitpid(child.as_raw(), &raw mut status, 0) } == -1 && Errno::last() == Errno::EINTR {}
    status
}

/// Waits for a child, and exits with the same exit code or signal.
pub(crate) fn end_like(child: Pid) -> ! {
    let status = wait_for(child);
    if libc::WIFSIGNALED(status) {
        // A core dump of this process would contain the keeper's secrets.
        let _ = prctl::set_dumpable(false);
        // The signal must not be blocked, handled or, like SIGPIPE in every Rust program, ignored.
        let _ = SigSet::empty().thread_set_mask();
        // SAFETY: installs no handler, and sends a signal to this process alone.
        unsafe {
            libc::signal(libc::WTERMSIG(status), libc::SIG_DFL);
            libc::raise(libc::WTERMSIG(status));
        }
    }
    end(if libc::WIFEXITED(status) { libc::WEXITSTATUS(status) } else { 1 })
}

/// Exits this process, a fork of the keeper, immediately.
pub(crate) fn end(code: i32) -> ! {
    // SAFETY: unlike `exit`, this runs no exit handlers, which belong to the keeper.
    unsafe { libc::_exit(code) }
}

/// The error implied by a check's exit status, when no launch step has failed.
pub(crate) fn error(ended: &Ended) -> Option<String> {
    match (ended.code, ended.signal) {
        (Some(0), _) => None,
        (_, Some(signal)) => Some(match ended.lack_of_memory() {
            Some(_) if ended.out_of_memory == Memory::Own => {
                format!("cannot start within its memory limit: the start check was terminated by signal {signal}")
            }
            Some(cause) => format!("start check failed: terminated by signal {signal} because {cause}"),
            None => format!("start check failed: terminated by signal {signal}"),
        }),
        (code, None) => Some(format!("start check failed: exited with code {}", code.unwrap_or_default())),
    }
}

/// Describes a failed probe command, including the first line of its output (`said`). Returns `None` on success.
pub(crate) fn wrong(probe: &Probe, started_at: Wall, ended: &Ended, said: &str) -> Option<String> {
    // The time limit includes the launch, so the command itself has run for less.
    let is_early = ended.at.since(started_at) < Duration::from_millis(probe.within_ms / 2);
    let name = probe.command.first().map_or("", String::as_str);
    let wrong = match (ended.code, ended.signal) {
        (Some(0), _) => return None,
        (Some(code), _) => format!("`{name}` exited with code {code}"),
        (None, Some(signal)) if probe.is_logged && is_early && ended.oom_kills == 0 => {
            format!("`{name}` was terminated by signal {signal}, which happens if its instance ends")
        }
        // The keeper sends SIGKILL on timeout.
        (None, Some(libc::SIGKILL)) if ended.oom_kills == 0 => {
            format!("`{name}` took longer than {} s", probe.within_ms / 1_000)
        }
        (None, signal) => format!("`{name}` was terminated by signal {}", signal.unwrap_or_default()),
    };
    Some(match said {
        _ if probe.is_logged => format!("{wrong}; its output is in the instance's log"),
        "" => wrong,
        said => format!("{wrong}: {said}"),
    })
}

/// Reads the report from a job's working directory.
pub(crate) fn left_behind(work_dir: &Path) -> Option<String> {
    let file = open_left(work_dir, REPORT_FILE).ok()?;
    let is_good = file.metadata().is_ok_and(|data| data.len() <= REPORT_LEN_MAX);
    let mut text = String::new();
    (is_good && file.take(REPORT_LEN_MAX).read_to_string(&mut text).is_ok()).then_some(text)
}

/// Removes the temporary directories of a check or job.
pub(crate) fn clean_up(plan: &LaunchPlan) {
    let given = given_dir(&plan.work_dir);
    let given = Some(&given).filter(|given| is_temporary(&plan.work_dir) && given.exists());
    let own = [&plan.work_dir, &plan.log_dir].into_iter().filter(|folder| is_temporary(folder));
    for folder in own.chain(given) {
        // Most jobs leave their directory empty.
        match std::fs::remove_dir(folder).or_else(|_| remove(folder)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!(folder = %folder.display(), %error, "cannot remove a directory");
            }
            _ => {}
        }
    }
}

/// Whether a directory was created just for a check or job. No other directory is ever removed.
pub(crate) fn is_temporary(folder: &Path) -> bool {
    let name = folder.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    [CHECK_PREFIX, JOB_PREFIX].iter().any(|prefix| name.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use std::ffi::CString;

    use super::*;

    fn exec(path: &str, args: &[&str]) -> Option<Errno> {
        let text = |text: &str| CString::new(text).unwrap();
        let (path, args) = (text(path), args.iter().map(|arg| text(arg)).collect::<Vec<_>>());
        try_exec(|| unistd::execv(&path, &args).unwrap_err())
    }

    #[test]
    fn a_program_that_could_run_is_stopped_before_it_does_anything() {
        let dir = tempfile::tempdir().unwrap();
        let made = dir.path().join("made");
        assert_eq!(exec("/bin/sh", &["sh", "-c", &format!("echo > {}", made.display())]), None);
        assert!(!made.exists());
        assert_eq!(exec("/bin/no-such-program", &["x"]), Some(Errno::ENOENT));
        assert_eq!(exec("/etc/passwd", &["x"]), Some(Errno::EACCES));
    }
}
