//! Interactive sessions that are waiting for a response from the keeper. Plain data of the client's task.

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;

use tokio::sync::oneshot;

use narun_core::ids::{InstanceId, RunId};
use narun_core::plan::{Ended, LaunchPlan};
use narun_core::shell_error::ShellError;

/// A command running alongside an instance.
#[derive(Debug)]
pub struct Beside {
    /// The master side of the command's terminal, or the other ends of its standard input, output and error.
    pub ends: Vec<OwnedFd>,
    /// The exit status, or why the command could not start. A closed channel means that the keeper and the command are
    /// gone.
    pub ended: oneshot::Receiver<Result<Ended, ShellError>>,
}

/// The callers that are waiting for commands and terminals.
#[derive(Debug, Default)]
pub(super) struct Sessions {
    commands: BTreeMap<RunId, Command>,
    terminals: BTreeMap<InstanceId, Vec<oneshot::Sender<Option<OwnedFd>>>>,
}

#[derive(Debug)]
struct Command {
    begun: Option<oneshot::Sender<Result<Beside, ShellError>>>,
    ended: Option<oneshot::Sender<Result<Ended, ShellError>>>,
}

impl Sessions {
    /// Registers a caller that waits for a command to start.
    pub(super) fn begins(&mut self, plan: &LaunchPlan, begun: oneshot::Sender<Result<Beside, ShellError>>) {
        self.commands.insert(plan.run, Command { begun: Some(begun), ended: None });
    }

    /// Reports that a command has started. Returns false if no caller is waiting for it.
    pub(super) fn has_started(&mut self, run: &RunId, ends: Vec<OwnedFd>) -> bool {
        let Some(command) = self.commands.get_mut(run) else { return false };
        let (ended, told) = oneshot::channel();
        command.ended = Some(ended);
        command.begun.take().is_some_and(|begun| begun.send(Ok(Beside { ends, ended: told })).is_ok())
    }

    /// Reports that a command has exited or failed to start. Returns false if `run` is not a known command.
    pub(super) fn has_ended(&mut self, run: &RunId, outcome: Result<Ended, ShellError>) -> bool {
        let Some(Command { begun, ended }) = self.commands.remove(run) else { return false };
        // The caller may have stopped waiting.
        match (ended, begun) {
            (Some(ended), _) => drop(ended.send(outcome)),
            (None, Some(begun)) => {
                let error =
                    outcome.err().unwrap_or_else(|| ShellError::temporary("the command exited before it started"));
                drop(begun.send(Err(error)));
            }
            (None, None) => {}
        }
        true
    }

    /// Registers a caller that waits for an instance's terminal.
    pub(super) fn wants_terminal(&mut self, instance: InstanceId, answer: oneshot::Sender<Option<OwnedFd>>) {
        self.terminals.entry(instance).or_default().push(answer);
    }

    /// Delivers the master side of an instance's terminal, if it has one.
    pub(super) fn has_terminal(&mut self, instance: &InstanceId, terminal: Option<OwnedFd>) {
        for waiter in self.terminals.remove(instance).unwrap_or_default() {
            // The caller may have stopped waiting.
            let _ = waiter.send(terminal.as_ref().and_then(|terminal| terminal.try_clone().ok()));
        }
    }

    /// Drops all sessions, because commands do not survive the connection to the keeper.
    pub(super) fn broke(&mut self) {
        *self = Self::default();
    }
}
