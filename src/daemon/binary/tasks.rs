//! Carries out the engine's tasks for upgrades, restarts and power-offs. Shell.

use std::process::{Output, Stdio};
use std::time::Duration;

use tokio::process::Command;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;

use narun_core::layout::Layout;
use narun_core::shell_error::ShellError;
use narun_core::temporary;
use narun_core::version::Version;
use narun_engine::input::Input;
use narun_engine::upgrades::task::{Candidate, Outcome, Task};
use narun_exec::replace;
use narun_node::shells::Upgrades;
use narun_sys::blocking;
use narun_sys::cause::why;

use super::Successor;
use super::shelf::Shelf;
use super::state::State;

/// The time limit of a self-test, which takes a fraction of a second on an idle host.
const TESTED_WITHIN: Duration = Duration::from_secs(120);

/// The interval between attempts to record a successful trial on a full disk. The trial's time limit ends them.
const CONFIRM_EVERY: Duration = Duration::from_secs(1);

/// Every init system has a program of this name.
const POWER_OFF: &str = "poweroff";

pub(crate) struct UpgradeTasks {
    pub(crate) layout: Layout,
    pub(crate) inputs: mpsc::Sender<Input>,
    /// Asks the node to wind down for a successor.
    pub(crate) successors: mpsc::Sender<Successor>,
}

impl Upgrades for UpgradeTasks {
    fn start(&mut self, task: Task) {
        let (layout, inputs, successors) = (self.layout.clone(), self.inputs.clone(), self.successors.clone());
        // Sending fails only if the node is stopping.
        tokio::spawn(async move {
            let outcome = match task {
                Task::Switch(trial) => return drop(successors.send(Successor::New(trial)).await),
                Task::FallBack { reason } => return drop(successors.send(Successor::Previous { reason }).await),
                Task::Restart => return drop(successors.send(Successor::Same).await),
                Task::Test(candidate) => Outcome::Tested {
                    upgrade: candidate.upgrade,
                    error: test(&layout, candidate).await.err().map(|error| error.to_string()),
                },
                Task::Confirm => confirm(Shelf::of(&layout)).await,
                Task::PowerOff => match power_off().await {
                    Ok(()) => return,
                    Err(error) => Outcome::StaysOn { error: error.to_string() },
                },
            };
            let _ = inputs.send(Input::Upgrade(outcome)).await;
        });
    }
}

/// Keeps the binary, and has it found a cluster of its own in an empty directory, with a keeper, and stop again.
async fn test(layout: &Layout, candidate: Candidate) -> Result<(), ShellError> {
    let (shelf, executable) = (Shelf::of(layout), layout.executable(&candidate.hash));
    let scratch = shelf.scratch();
    let kept = blocking(move || {
        shelf.tidy(&Version::own());
        let _ = std::fs::remove_dir_all(shelf.scratch());
        shelf.keep_own(&Version::own())?;
        shelf.keep(&candidate, &executable)
    });
    let binary = kept.await.map_err(|error| temporary!("cannot store the binary: {}", why(&error)))?;
    let mut command = Command::new(binary);
    command.args(["start", "--self-test", "--name", "self-test", "--listen", "127.0.0.1:0", "--http", "off"]);
    command.arg("--data-dir").arg(scratch.join("data")).env("NARUN_LOG", "error").env_remove("NOTIFY_SOCKET");
    // Its standard output has only a ticket.
    let running = command.stdin(Stdio::null()).kill_on_drop(true).output();
    let ended = tokio::time::timeout(TESTED_WITHIN, running).await;
    let _ = tokio::fs::remove_dir_all(scratch).await;
    match ended {
        Ok(Ok(output)) if output.status.success() => Ok(()),
        Ok(Ok(output)) => Err(temporary!("the self-test of the binary failed {}", last_words(&output))),
        Ok(Err(error)) => Err(temporary!("cannot run the binary: {}", why(&error))),
        Err(_) => Err(temporary!("the self-test of the binary did not finish in {} s", TESTED_WITHIN.as_secs())),
    }
}

async fn confirm(shelf: Shelf) -> Outcome {
    loop {
        let shelf = shelf.clone();
        let recorded = spawn_blocking(move || {
            shelf.change(State::confirm).1?;
            replace::release();
            shelf.tidy(&Version::own());
            std::io::Result::Ok(())
        });
        match recorded.await.expect("it does not panic") {
            Ok(()) => break,
            Err(error) => tracing::warn!(%error, "cannot record the end of the trial"),
        }
        tokio::time::sleep(CONFIRM_EVERY).await;
    }
    tracing::info!(version = %Version::own(), "the new binary has passed its trial");
    Outcome::Confirmed
}

/// The init system then stops this node like any other service.
async fn power_off() -> Result<(), ShellError> {
    tracing::warn!("powering off the host");
    let error = match Command::new(POWER_OFF).stdin(Stdio::null()).output().await {
        // The shutdown itself may end the program with a signal.
        Ok(output) if output.status.code().is_none_or(|code| code == 0) => return Ok(()),
        Ok(output) => format!("`{POWER_OFF}` failed {}", last_words(&output)),
        Err(error) => format!("cannot run `{POWER_OFF}`: {}", why(&error)),
    };
    tracing::error!("{error}");
    Err(ShellError::Temporary(error))
}

/// The exit status of a program, and the last two lines of its standard error: a message and its hint.
fn last_words(output: &Output) -> String {
    let text = String::from_utf8_lossy(&output.stderr);
    let lines: Vec<&str> = text.trim().lines().collect();
    match lines[lines.len().saturating_sub(2)..].join("; ") {
        words if words.is_empty() => format!("({})", output.status),
        words => format!("({}): {words}", output.status),
    }
}
