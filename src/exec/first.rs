//! Runs the command that precedes a program, in the same environment and sandbox. Shell.

use std::convert::Infallible;

use nix::sys::prctl;
use nix::sys::signal::Signal;
use nix::unistd::{self, ForkResult};

use narun_core::plan::LaunchPlan;

use crate::checks;
use crate::launch::{EXIT_NOT_STARTED, LaunchError, Start};
use crate::program::{self, Binary, Invocation};

/// Runs the plan's command, if any, and waits for it. `become_program` turns the calling process into the program of a
/// start.
pub(crate) fn run(
    start: &Start<'_>,
    become_program: impl FnOnce(&Start<'_>) -> Result<Infallible, LaunchError>,
) -> Result<(), LaunchError> {
    let Some(name) = start.plan.before.first() else { return Ok(()) };
    let plan = program::of_command(start.plan, &start.plan.before)?;
    // Report problems with the command before forking.
    Binary::open(&plan)?;
    if start.plan.check.is_some() {
        return Ok(());
    }
    let plan = LaunchPlan { before: Vec::new(), ..plan };
    let invocation = Invocation::of(&plan)?;
    // SAFETY: this process is single-threaded, so the child may call any function.
    let child = match unsafe { unistd::fork() }.map_err(|e| LaunchError::Fork(e.into()))? {
        ForkResult::Parent { child } => child,
        ForkResult::Child => {
            // Only the program's start is reported, not this command's: sending a packet to a pipe fails.
            let start = Start { plan: &plan, invocation: &invocation, report: start.stderr, binary: None, ..*start };
            let died = prctl::set_pdeathsig(Signal::SIGKILL).map_err(|e| LaunchError::ParentDeath(e.into()));
            let Err(error) = died.and_then(|()| become_program(&start));
            eprintln!("{error}");
            checks::end(EXIT_NOT_STARTED)
        }
    };
    let status = checks::wait_for(child);
    let how = match (libc::WIFEXITED(status), libc::WEXITSTATUS(status)) {
        (true, 0) => return Ok(()),
        (true, code) => format!("exited with code {code}"),
        (false, _) => format!("was terminated by signal {}", libc::WTERMSIG(status)),
    };
    Err(LaunchError::Before { name: name.clone(), how })
}
