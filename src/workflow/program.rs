//! Starts a step's programs, waits for them, and stops them on timeout. Shell.

use std::io;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicI32, Ordering};
use std::time::{Duration, Instant};

use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, killpg, sigaction};
use nix::unistd::Pid;

use narun_spec::workflow::STEP_VARIABLES;

use crate::Failure;

/// How a program ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum End {
    /// The exit code, or 128 plus the signal number, as in shells.
    Code(u8),
    /// The program was stopped because it timed out.
    TimedOut,
    /// The program was stopped because the step was asked to stop.
    Stopped,
}

/// How a program is stopped.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stop {
    pub(crate) signal: Signal,
    /// The grace period between the signal and SIGKILL.
    pub(crate) grace: Duration,
}

/// The signal that stops a step without its grace period and its cleanup scripts.
pub const END_AT_ONCE: Signal = Signal::SIGQUIT;

/// The maximum grace period after that signal.
const HURRIED_GRACE: Duration = Duration::from_secs(1);

/// The polling interval for a stopping process group. SIGCHLD does not cover processes that are not our children.
const GROUP_CHECKED_EVERY: Duration = Duration::from_millis(20);

/// The signals that ask a step to stop.
const ENDING: [Signal; 4] = [Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP, END_AT_ONCE];

/// A stop signal that arrived while signals were unblocked, or 0.
static NOTED: AtomicI32 = AtomicI32::new(0);

extern "C" fn note_signal(number: libc::c_int) {
    NOTED.store(number, Ordering::Relaxed);
}

/// The signals that this process waits for instead of being killed by them.
#[derive(Debug)]
pub(crate) struct Signals {
    blocked: SigSet,
    is_cleaning_up: bool,
    /// Whether [`END_AT_ONCE`] was received.
    pub(crate) is_hurried: bool,
}

impl Signals {
    /// Installs the handlers and blocks the signals.
    pub(crate) fn take() -> Self {
        let note = SigAction::new(SigHandler::Handler(note_signal), SaFlags::SA_RESTART, SigSet::empty());
        for signal in ENDING {
            // SAFETY: the handler only stores to an atomic. The call cannot fail for a catchable signal.
            let _ = unsafe { sigaction(signal, &note) };
        }
        let signals: SigSet = ENDING.into_iter().chain([Signal::SIGCHLD]).collect();
        // Blocking cannot fail for a valid signal set.
        let _ = signals.thread_block();
        Self { blocked: signals, is_cleaning_up: false, is_hurried: false }
    }

    /// Starts a program with the signals temporarily unblocked, because a child inherits the signal mask. Unblocking
    /// between fork and exec would rule out the faster posix_spawn(3).
    fn spawn(&self, command: &mut Command) -> io::Result<Child> {
        let _ = self.blocked.thread_unblock();
        let child = command.spawn();
        let _ = self.blocked.thread_block();
        child
    }

    /// Waits for the next signal. `None` on timeout.
    fn next(&mut self, until: Option<Instant>) -> Option<Signal> {
        self.receive(until).inspect(|signal| self.is_hurried |= *signal == END_AT_ONCE)
    }

    fn receive(&self, until: Option<Instant>) -> Option<Signal> {
        if let Ok(signal) = Signal::try_from(NOTED.swap(0, Ordering::Relaxed)) {
            return Some(signal);
        }
        /// Effectively no timeout.
        const LONG: Duration = Duration::from_secs(3_600);
        let left = until.map_or(LONG, |until| until.saturating_duration_since(Instant::now()));
        let time = libc::timespec {
            tv_sec: i64::try_from(left.as_secs()).unwrap_or(i64::MAX),
            tv_nsec: i64::from(left.subsec_nanos()),
        };
        // SAFETY: the set and the time are valid, and the third argument may be null.
        let number = unsafe { libc::sigtimedwait(self.blocked.as_ref(), std::ptr::null_mut(), &raw const time) };
        Signal::try_from(number).ok()
    }

    /// Waits until `until`. Returns true if a stop signal arrives first.
    pub(crate) fn is_asked_to_end(&mut self, until: Instant) -> bool {
        loop {
            match self.next(Some(until)) {
                Some(Signal::SIGCHLD) => {}
                signal => return signal.is_some(),
            }
        }
    }

    /// From now on, only [`END_AT_ONCE`] stops a program.
    pub(crate) fn begin_cleanup(&mut self) {
        self.is_cleaning_up = true;
    }
}

/// Runs a program until it exits or `limit` is reached.
pub(crate) fn run(
    command: &mut Command,
    signals: &mut Signals,
    limit: Option<Instant>,
    stop: Stop,
) -> Result<End, Failure> {
    run_for_code(command, signals, limit, stop).map(|(end, _)| end)
}

/// Like [`run`], but also returns the exit code of a program that was stopped.
pub(crate) fn run_for_code(
    command: &mut Command,
    signals: &mut Signals,
    limit: Option<Instant>,
    stop: Stop,
) -> Result<(End, u8), Failure> {
    for name in STEP_VARIABLES {
        command.env_remove(name);
    }
    // Use a separate process group, so that all the program's processes can be stopped.
    command.stdin(Stdio::null()).process_group(0);
    let mut child = signals.spawn(command).map_err(|error| not_started(command, &error))?;
    let interruption = loop {
        if let Some(status) = child.try_wait().map_err(|error| format!("cannot wait for a program: {error}"))? {
            signal_group(&child, Some(Signal::SIGKILL));
            return Ok((End::Code(code_of(status)), code_of(status)));
        }
        match signals.next(limit) {
            Some(Signal::SIGCHLD) => {}
            Some(_) if signals.is_cleaning_up && !signals.is_hurried => {}
            Some(_) => break End::Stopped,
            None if limit.is_some_and(|limit| limit <= Instant::now()) => break End::TimedOut,
            None => {}
        }
    };
    let status = stop_group(&mut child, signals, stop).and_then(|()| child.wait());
    Ok((interruption, code_of(status.map_err(|error| format!("cannot wait for a program: {error}"))?)))
}

/// Stops a program and its process group. The whole group gets the grace period, because a shell exits before its
/// children.
fn stop_group(child: &mut Child, signals: &mut Signals, Stop { signal, grace }: Stop) -> io::Result<()> {
    let asked = Instant::now();
    signal_group(child, Some(signal));
    while asked.elapsed() < if signals.is_hurried { grace.min(HURRIED_GRACE) } else { grace } {
        if child.try_wait()?.is_some() && !signal_group(child, None) {
            return Ok(());
        }
        signals.next(Some(Instant::now() + GROUP_CHECKED_EVERY));
    }
    signal_group(child, Some(Signal::SIGKILL));
    child.wait().map(drop)
}

/// Sends a signal to a program's process group. Returns false if the group has no processes left.
fn signal_group(child: &Child, signal: Option<Signal>) -> bool {
    i32::try_from(child.id()).is_ok_and(|group| killpg(Pid::from_raw(group), signal).is_ok())
}

fn code_of(status: ExitStatus) -> u8 {
    let code = status.code().or_else(|| status.signal().map(|signal| 128 + signal));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX)
}

fn not_started(command: &Command, error: &io::Error) -> Failure {
    let name = command.get_program().to_string_lossy();
    let error = match error.kind() {
        io::ErrorKind::NotFound => {
            let own = command.get_envs().find(|(variable, _)| *variable == "PATH").and_then(|(_, path)| path);
            let path = own.map(ToOwned::to_owned).or_else(|| std::env::var_os("PATH")).filter(|_| !name.contains('/'));
            let searched = path.map(|path| format!("; the step's `PATH` is `{}`", path.display())).unwrap_or_default();
            format!("`{name}` was not found: install it on the node, or select nodes that have it{searched}")
        }
        _ => format!("cannot run `{name}`: {error}"),
    };
    Failure::with_code(127, Some(error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_program_is_reported_with_the_path_that_was_searched() {
        let error = |name| not_started(Command::new(name).env("PATH", "/a:/b"), &io::ErrorKind::NotFound.into()).error;
        assert!(error("helm").unwrap().ends_with("`PATH` is `/a:/b`"));
        assert!(!error("/opt/helm").unwrap().contains("PATH"));
    }
}
