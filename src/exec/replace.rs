//! Replaces the node's process with another binary, and returns to the previous one if that crashes or hangs. Shell.
//!
//! The process keeps its ID throughout, so a service manager, a terminal or a container notices neither step.

use std::ffi::{CString, OsStr, c_char};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicI32, Ordering};
use std::time::Duration;

use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, sigaction};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{Pid, alarm, getpid};
use parking_lot::Mutex;

use crate::open_files;

/// The signals of a crash, and that of the time limit.
const GUARDED: [Signal; 6] =
    [Signal::SIGSEGV, Signal::SIGBUS, Signal::SIGILL, Signal::SIGFPE, Signal::SIGABRT, Signal::SIGALRM];

/// The command line for each guarded signal, prepared in advance because a handler must not allocate.
static FALLBACKS: OnceLock<Vec<(Signal, Argv)>> = OnceLock::new();

/// The ID of the guarded process, or 0. A child has the handler too until it executes its program.
static GUARDED_PID: AtomicI32 = AtomicI32::new(0);

/// The actions that the guard has replaced.
static REPLACED: Mutex<Vec<(Signal, SigAction)>> = Mutex::new(Vec::new());

/// Pointers to strings that are never freed, followed by a null pointer.
struct Argv(Vec<*const c_char>);

// SAFETY: the strings are never changed or freed.
unsafe impl Send for Argv {}
// SAFETY: as above.
unsafe impl Sync for Argv {}

impl Argv {
    fn of(command: &Command) -> io::Result<Self> {
        let leaked = |word: &OsStr| Ok(CString::new(word.as_bytes())?.into_raw().cast_const());
        let words = [command.get_program()].into_iter().chain(command.get_args()).map(leaked);
        words.chain([Ok(std::ptr::null())]).collect::<io::Result<_>>().map(Self)
    }
}

/// Executes `command` in this process, and returns only if that fails. With a `limit`, the new program gets SIGALRM
/// after that time, unless it calls [`release`].
pub fn replace(command: &mut Command, limit: Option<Duration>) -> io::Error {
    match limit {
        Some(limit) => alarm::set(limit.as_secs().try_into().unwrap_or(u32::MAX)),
        None => alarm::cancel(),
    };
    // The new program records the limit that it starts with as that of its instances.
    let _ = open_files::restore();
    command.exec()
}

/// From now on, a crash or the end of the time limit executes the command that `fallback` returns for the signal.
pub fn guard(fallback: impl Fn(Signal) -> Command) -> io::Result<()> {
    let prepared = GUARDED.iter().map(|signal| Ok((*signal, Argv::of(&fallback(*signal))?)));
    let prepared = prepared.collect::<io::Result<_>>()?;
    FALLBACKS.get_or_init(|| prepared);
    GUARDED_PID.store(getpid().as_raw(), Ordering::SeqCst);
    // A blocked signal would stay blocked in the next program. A stack overflow needs the alternate stack.
    let flags = SaFlags::SA_NODEFER | SaFlags::SA_ONSTACK | SaFlags::SA_RESETHAND;
    let action = SigAction::new(SigHandler::Handler(fall_back), flags, SigSet::empty());
    let mut replaced = REPLACED.lock();
    for signal in GUARDED {
        // SAFETY: the handler makes only async-signal-safe calls (signal-safety(7)).
        replaced.push((signal, unsafe { sigaction(signal, &action) }?));
    }
    Ok(())
}

/// Whether [`guard`] is in force.
pub fn is_guarded() -> bool {
    GUARDED_PID.load(Ordering::SeqCst) != 0
}

/// Ends the time limit and the guard.
pub fn release() {
    alarm::cancel();
    GUARDED_PID.store(0, Ordering::SeqCst);
    for (signal, action) in REPLACED.lock().drain(..) {
        // SAFETY: this action was installed before.
        let _ = unsafe { sigaction(signal, &action) };
    }
}

extern "C" fn fall_back(number: i32) {
    let fallback = FALLBACKS.get().and_then(|all| all.iter().find(|(signal, _)| *signal as i32 == number));
    if let Some((_, Argv(argv))) = fallback.filter(|_| GUARDED_PID.load(Ordering::SeqCst) == getpid().as_raw()) {
        alarm::cancel();
        let _ = open_files::restore();
        // SAFETY: `argv` holds valid strings, of which the first is the program, and ends with a null pointer.
        unsafe { libc::execv(argv[0], argv.as_ptr()) };
    }
    // SAFETY: `raise` takes no pointers. The default action is back in force, and ends the process.
    unsafe { libc::raise(number) };
}

/// Reaps a process when it exits, if an earlier program of this process has started it.
pub fn reap_inherited(pid: i32) {
    let child = Pid::from_raw(pid);
    if pid > 0 && waitpid(child, Some(WaitPidFlag::WNOHANG)) == Ok(WaitStatus::StillAlive) {
        // Without the thread, the child only remains a zombie.
        let _ = std::thread::Builder::new().name("reaper".to_owned()).spawn(move || waitpid(child, None));
    }
}
