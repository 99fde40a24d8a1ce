//! Passes a client's input to a job's terminal or pipe. A shell.
//!
//! The keeper holds the master side of a terminal, copies its output to the log, and gives the node a duplicate file
//! descriptor for input. It hands out a pipe only once. If the session, the node or the API's connection to the node
//! ends before a piped input is complete, the keeper kills the job: bytes in flight may be lost, so the input can
//! neither continue nor end.

use std::io::IsTerminal;
use std::os::fd::AsFd;

use narun_core::ids::InstanceId;
use narun_exec::ends::End;
use narun_exec::keeper::client::KeeperClient;

/// If this is dropped while it has a pipe, the input was cut off.
pub(super) struct JobInput<'a> {
    keeper: &'a KeeperClient,
    instance: &'a InstanceId,
    end: Option<End>,
}

impl<'a> JobInput<'a> {
    pub(super) fn new(keeper: &'a KeeperClient, instance: &'a InstanceId) -> Self {
        Self { keeper, instance, end: None }
    }

    /// Whether the input is a pipe, which this client then has.
    pub(super) async fn is_pipe(&mut self) -> bool {
        if self.end.is_none() {
            self.end = self.keeper.terminal(self.instance.clone()).await.and_then(|end| End::new(end).ok());
        }
        self.has_pipe()
    }

    fn has_pipe(&self) -> bool {
        self.end.as_ref().is_some_and(|end| !end.as_fd().is_terminal())
    }

    /// Discards the bytes if the program has closed its input.
    pub(super) async fn write(&mut self, bytes: &[u8]) {
        if let Some(end) = &self.end
            && end.write(bytes).await.is_err()
        {
            self.close(true);
        }
    }

    pub(super) fn close(&mut self, is_whole: bool) {
        if self.has_pipe() {
            self.keeper.end_input(self.instance.clone(), is_whole);
        }
        self.end = None;
    }
}

impl Drop for JobInput<'_> {
    fn drop(&mut self) {
        self.close(false);
    }
}
