//! Chooses the binary that runs a node, and replaces the node's process for an upgrade or a restart. Wiring.
//!
//! An upgrade never changes the installed binary, which may belong to a package manager. It keeps the new binary in
//! the data directory, and the installed one hands over to it at every start while that is the newer of the two.
//!
//! The options `--switched`, `--trial-failed` and `--self-test` of `narun start` are a contract between versions.
//!
//! If a trial fails, the previous binary is executed by:
//!
//! - the engine, if the new binary is not healthy in time;
//! - `narun start`, if it returns an error or panics;
//! - the signal handler of `narun_exec::replace`, if it crashes or hangs until the alarm;
//! - the next `narun start`, which finds the unfinished trial of a killed process.
//!
//! The first three are code of the new binary, and the self-test shows that it gets that far.

mod shelf;
mod state;
mod tasks;

use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::Signal;

use narun_core::layout::Layout;
use narun_core::shell_error::ShellError;
use narun_core::temporary;
use narun_core::version::Version;
use narun_engine::upgrades::task::{Boot, Trial};
use narun_exec::keeper::KeeperDir;
use narun_exec::replace;
use narun_sys::cause::why;

use crate::RunError;
use shelf::Shelf;

pub use state::Arrival;
pub(crate) use tasks::UpgradeTasks;

/// The time after which a binary that hangs on trial is replaced. It covers the check of large databases at startup,
/// and the engine's own limit for the trial.
const TRIAL_ENDS_WITHIN: Duration = Duration::from_secs(300);

/// The binary that takes over a node's process.
#[derive(Debug)]
pub enum Successor {
    Same,
    New(Trial),
    /// The trial has failed.
    Previous {
        reason: String,
    },
}

/// The process of a node, from before its start until its replacement.
#[derive(Debug)]
pub struct Process {
    layout: Layout,
    /// The API's socket, if the command line names one. The node stores all other options.
    api_socket: Option<PathBuf>,
    /// Read at the start, because a package may replace the file later.
    own: PathBuf,
    arrival: Arrival,
    /// The binary to return to, while this one is on trial.
    previous: Option<PathBuf>,
}

/// The binary that an upgrade has brought, if it is newer than this one. The error explains why it cannot be used.
pub fn newer(data_dir: &Path) -> Result<Option<PathBuf>, ShellError> {
    let shelf = Shelf::of(&Layout::new(data_dir));
    let Some(current) = shelf.state().newer_than(&Version::own()).cloned() else { return Ok(None) };
    let unusable = |error| temporary!("cannot use `{}`: {}", shelf.binary(&current.version).display(), why(&error));
    shelf.verified(&current).map(Some).map_err(unusable)
}

impl Process {
    /// Guards a trial from here on, so this must be called before anything else can fail.
    pub fn new(data_dir: &Path, api_socket: Option<PathBuf>, arrival: Arrival) -> Result<Self, RunError> {
        let layout = Layout::new(data_dir);
        let trial = Shelf::of(&layout).state().trial.filter(|_| arrival == Arrival::OnTrial);
        let own = std::env::current_exe().map_err(RunError::OwnProgram)?;
        let process = Self { layout, api_socket, own, arrival, previous: trial.map(|(_, previous)| previous) };
        if let Some(previous) = &process.previous {
            let reason = |signal| match signal {
                Signal::SIGALRM => format!("it did not finish its trial in {} s", TRIAL_ENDS_WITHIN.as_secs()),
                signal => format!("it crashed with {signal}"),
            };
            replace::guard(|signal| process.after_failure(previous, &reason(signal))).map_err(RunError::OwnProgram)?;
        }
        KeeperDir::all(data_dir).iter().filter_map(|dir| dir.pid().ok()).for_each(replace::reap_inherited);
        Ok(process)
    }

    /// Records this start. The caller holds the lock of the data directory.
    pub(crate) fn boot(&self) -> Boot {
        let (shelf, own) = (Shelf::of(&self.layout), Version::own());
        // If the disk is full, the next start draws the same conclusion.
        let (boot, _) = shelf.change(|state| state.start(&own, &self.arrival));
        shelf.tidy(&own);
        match (&boot, &self.arrival) {
            (Boot::OnTrial(_), _) => tracing::info!(version = %own, "running a new binary on trial"),
            (_, Arrival::TrialFailed(reason)) => tracing::error!("returned from the new binary: {reason}"),
            _ => {}
        }
        boot
    }

    /// Ends a trial without a result, because the node was told to stop. It gets its turn again after its next start.
    pub(crate) fn abandon_trial(&self) {
        if replace::is_guarded() {
            replace::release();
            // If this fails, the trial counts as failed.
            let _ = Shelf::of(&self.layout).change(|state| state.trial = None);
        }
    }

    /// Records the trial of a new binary, or else lets this binary succeed itself. The caller holds the lock.
    pub(crate) fn prepare(&self, successor: Successor) -> Successor {
        let Successor::New(trial) = &successor else { return successor };
        match Shelf::of(&self.layout).change(|state| state.trial = Some((trial.clone(), self.kept_copy()))).1 {
            Ok(()) => successor,
            Err(error) => {
                tracing::error!(%error, "cannot record the trial of the new binary");
                Successor::Same
            }
        }
    }

    /// Replaces this process. Returns only if no binary can be executed.
    pub fn replace(&self, successor: &Successor) -> RunError {
        let cause = match successor {
            Successor::Same => replace::replace(&mut self.start(&self.own), None),
            Successor::Previous { reason } => self.return_to(self.previous.as_ref().unwrap_or(&self.own), reason),
            Successor::New(trial) => {
                let mut command = self.start(&Shelf::of(&self.layout).binary(&trial.candidate.version));
                let error = replace::replace(command.arg("--switched"), Some(TRIAL_ENDS_WITHIN));
                self.return_to(&self.kept_copy(), &format!("cannot run the binary: {}", why(&error)))
            }
        };
        RunError::Replace(cause)
    }

    /// Whether a failure of this process should bring back the previous binary.
    pub fn is_on_trial(&self) -> bool {
        self.previous.is_some() && replace::is_guarded()
    }

    /// The copy of this process's binary that was made before the self-test.
    fn kept_copy(&self) -> PathBuf {
        Shelf::of(&self.layout).binary(&Version::own())
    }

    fn return_to(&self, binary: &Path, reason: &str) -> io::Error {
        replace::replace(&mut self.after_failure(binary, reason), None)
    }

    fn after_failure(&self, binary: &Path, reason: &str) -> Command {
        let mut command = self.start(binary);
        command.arg(format!("--trial-failed={}", narun_crdt::certificate::one_line(reason)));
        command
    }

    fn start(&self, binary: &Path) -> Command {
        let mut command = Command::new(binary);
        command.args(["start", "--data-dir"]).arg(self.layout.root());
        if let Some(socket) = &self.api_socket {
            command.arg("--api").arg(format!("unix:{}", socket.display()));
        }
        command
    }
}
