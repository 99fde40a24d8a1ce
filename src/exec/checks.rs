//! A start that is only tried, so that a running instance is not stopped for a successor that cannot start. Shell.
//!
//! The keeper makes groups, limits and namespaces and forks a child, and that takes every step of the order of a start
//! ([`launch`](super::launch)), as for any launch. Two things differ: the working directory is one of the check's own, since an instance may
//! be using the real one; and the program is stopped before its first instruction ([`try_exec`]).

use std::fs::{self, File, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::ptr;

use nix::errno::Errno;
use nix::fcntl::{OFlag, openat};
use nix::sys::prctl;
use nix::sys::signal::{SigSet, Signal};
use nix::sys::stat::Mode;
use nix::unistd::{self, ForkResult, Pid};

use super::launch::LaunchError;
use super::plan::{CHECK_PREFIX, Ended, JOB_PREFIX, LaunchPlan, Memory, Probe, REPORT_FILE, REPORT_LEN_MAX, given_dir};

/// Puts something in the place of a binary that is not here yet: a script's first line is enough to find its interpreter.
pub(crate) fn put_stand_in(plan: &LaunchPlan) -> Result<(), LaunchError> {
    let Some(line) = plan.check.as_ref().and_then(|check| check.stand_in.as_ref()) else { return Ok(()) };
    let write = || {
        let mut file = File::create(&plan.binary)?;
        writeln!(file, "{line}")?;
        file.set_permissions(Permissions::from_mode(0o755))
    };
    write().map_err(|e: io::Error| LaunchError::OpenBinary { path: plan.binary.clone(), cause: e.into() })
}

/// Has a child of this process become the program by `exec`, which returns only why it could not. The child is traced: the kernel stops it
/// before the program's first instruction (ptrace(2), "Stopped states"), and there it is killed. None: it could, or that cannot be tried
/// here. To be called with no signal blocked, since a blocked SIGTRAP would stop nothing.
pub(crate) fn try_exec(exec: impl FnOnce() -> Errno) -> Option<Errno> {
    let own = unistd::getpid();
    // SAFETY: this process was forked from one with one thread, so that the child may do what any program may.
    match unsafe { unistd::fork() } {
        Ok(ForkResult::Child) => {
            let errno = if is_held_by(own) { exec() as i32 } else { 0 };
            end(errno)
        }
        Ok(ForkResult::Parent { child }) => {
            let status = wait_for(child);
            if libc::WIFSTOPPED(status) {
                // SAFETY: the child was not reaped, so the number is still its own.
                unsafe { libc::kill(child.as_raw(), libc::SIGKILL) };
                wait_for(child);
                return None;
            }
            let code = if libc::WIFEXITED(status) { libc::WEXITSTATUS(status) } else { 0 };
            (code != 0).then(|| Errno::from_raw(code))
        }
        // A limit of one process, say.
        Err(_) => None,
    }
}

/// Has this process stopped at its next exec, and killed should its tracer die: without either nothing may be exec'ed.
fn is_held_by(parent: Pid) -> bool {
    // SAFETY: asks that the parent traces this process, and touches no memory.
    let trace = || unsafe { libc::ptrace(libc::PTRACE_TRACEME, 0, ptr::null_mut::<u8>(), ptr::null_mut::<u8>()) };
    prctl::set_pdeathsig(Signal::SIGKILL).is_ok() && unistd::getppid() == parent && trace() == 0
}

/// Waits for a child of this process; gives its wait status.
pub(crate) fn wait_for(child: Pid) -> i32 {
    let mut status = 0;
    // SAFETY: writes the status to a local.
    while unsafe { libc::waitpid(child.as_raw(), &raw mut status, 0) } == -1 && Errno::last() == Errno::EINTR {}
    status
}

/// Waits for a child of this process, and ends as it does.
pub(crate) fn end_like(child: Pid) -> ! {
    let status = wait_for(child);
    if libc::WIFSIGNALED(status) {
        // One that is blocked would not end it.
        let _ = SigSet::empty().thread_set_mask();
        // SAFETY: sends a signal to this process alone.
        unsafe { libc::raise(libc::WTERMSIG(status)) };
    }
    end(if libc::WIFEXITED(status) { libc::WEXITSTATUS(status) } else { 1 })
}

/// Ends this process, which is a copy of the keeper, at once.
pub(crate) fn end(code: i32) -> ! {
    // SAFETY: unlike `exit` it runs no handlers, which belong to the keeper.
    unsafe { libc::_exit(code) }
}

/// What the end of a check says against the start, where no step has failed.
pub(crate) fn error(ended: &Ended) -> Option<String> {
    match (ended.code, ended.signal) {
        (Some(0), _) => None,
        (_, Some(signal)) => Some(match ended.lack_of_memory() {
            Some(_) if ended.out_of_memory == Memory::Own => {
                format!("cannot start within its limit of memory: the check of that was ended by signal {signal}")
            }
            Some(cause) => format!("cannot check the start: it was ended by signal {signal}, since {cause}"),
            None => format!("cannot check the start: the check was ended by signal {signal}"),
        }),
        (code, None) => {
            Some(format!("cannot check the start: the check exited with code {}", code.unwrap_or_default()))
        }
    }
}

/// What the end of a probe's command says against the instance, and the first line that it has `said`.
pub(crate) fn wrong(probe: &Probe, ended: &Ended, said: &str) -> Option<String> {
    let name = probe.command.first().map_or("", String::as_str);
    let wrong = match (ended.code, ended.signal) {
        (Some(0), _) => return None,
        (Some(code), _) => format!("`{name}` exited with code {code}"),
        // So the keeper ends it when its time is over.
        (None, Some(libc::SIGKILL)) if ended.oom_kills == 0 => {
            format!("`{name}` took longer than {} s", probe.within_ms / 1_000)
        }
        (None, signal) => format!("`{name}` was ended by signal {}", signal.unwrap_or_default()),
    };
    Some(match said {
        _ if probe.is_logged => format!("{wrong}; its output is in the log of the instance"),
        "" => wrong,
        said => format!("{wrong}: {said}"),
    })
}

/// Opens a file that a job has left in a folder of its working directory. Its user could have put anything in their places: no link is followed,
/// and a second name of somebody else's file is none of its own.
pub(crate) fn open_left(work_dir: &Path, place: &str) -> io::Result<File> {
    let mut opened = File::options().read(true).custom_flags(libc::O_DIRECTORY | libc::O_NOFOLLOW).open(work_dir)?;
    let (folder, name) = place.split_once('/').unwrap_or((".", place));
    for (name, flags) in [(folder, OFlag::O_DIRECTORY), (name, OFlag::O_NONBLOCK)] {
        let flags = flags | OFlag::O_RDONLY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
        opened = openat(&opened, name, flags, Mode::empty())?.into();
    }
    let metadata = opened.metadata()?;
    match metadata.is_file() && metadata.nlink() == 1 {
        true => Ok(opened),
        false => Err(io::Error::other(format!("`{place}` is no file of its own"))),
    }
}

/// The report in the working directory of a job.
pub(crate) fn left_behind(work_dir: &Path) -> Option<String> {
    let file = open_left(work_dir, REPORT_FILE).ok()?;
    let is_good = file.metadata().is_ok_and(|data| data.len() <= REPORT_LEN_MAX);
    let mut text = String::new();
    (is_good && file.take(REPORT_LEN_MAX).read_to_string(&mut text).is_ok()).then_some(text)
}

/// Removes the folders that a check or a job has had of its own.
pub(crate) fn clean_up(plan: &LaunchPlan) {
    let given = given_dir(&plan.work_dir);
    let given = Some(&given).filter(|given| is_temporary(&plan.work_dir) && given.exists());
    let own = [&plan.work_dir, &plan.log_dir].into_iter().filter(|folder| is_temporary(folder));
    for folder in own.chain(given) {
        match fs::remove_dir_all(folder) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!(folder = %folder.display(), %error, "left a folder behind");
            }
            _ => {}
        }
    }
}

/// Whether a folder was made for a check or a job alone: no other is ever removed.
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
