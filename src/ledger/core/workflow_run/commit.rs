//! The commit of a workflow run, and what the commit's forge knows about the run. Pure.
//!
//! A run stores the state that the forge has accepted. One node that can decrypt the forge's token compares that state
//! with the run's, sends the difference and records the outcome. A status can thus be sent twice, but a restart loses
//! none.

use std::time::Duration;

use narun_core::backoff::doubled;
use narun_core::ids::{WorkflowName, WorkflowRunId};
use narun_core::time::Wall;
use narun_spec::workflow::graph::Outcome;
use narun_spec::workflow::triggers::delivery::Commit;
use narun_spec::workflow::triggers::status::CommitState;

use super::WorkflowRun;
use crate::run::ERROR_LEN_MAX;

/// The pause after the first failed request. It doubles with each failure.
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(600);

/// Maximum requests for one state. They span about four hours, which outlasts a forge's maintenance.
const TRIES_MAX: u32 = 32;

/// The commit that a webhook has named.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct RunCommit {
    #[n(0)]
    pub commit: Commit,
    /// `None` if the workflow reports no commit status.
    #[n(1)]
    pub status: Option<CommitStatus>,
}

/// The outcome of the requests that set a commit's status.
#[derive(Clone, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct CommitStatus {
    /// The last state that the forge has accepted.
    #[n(0)]
    pub accepted: Option<CommitState>,
    /// The last request, if it failed.
    #[n(1)]
    pub failed: Option<StatusNote>,
    /// How many requests for the state in `failed` have failed.
    #[n(2)]
    pub tries: u32,
    /// In responses about a cancelled run: the earlier run of the commit whose state is sent instead.
    #[n(3)]
    pub instead: Option<(WorkflowRunId, CommitState)>,
}

/// The outcome of one request.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct StatusNote {
    #[n(0)]
    pub workflow_run: WorkflowRunId,
    #[n(1)]
    pub state: CommitState,
    /// By the clock of the node that sent the request.
    #[n(2)]
    pub at: Wall,
    /// `None` if the forge has accepted the state.
    #[n(3)]
    pub error: Option<String>,
}

/// A workflow whose last request failed.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct UnreportedWorkflow {
    #[n(0)]
    pub workflow: WorkflowName,
    #[n(1)]
    pub failed: StatusNote,
}

impl RunCommit {
    pub fn new(commit: Commit, is_reported: bool) -> Self {
        Self { commit, status: is_reported.then(CommitStatus::default) }
    }

    /// The same commit, for a run that has reported nothing yet.
    pub fn for_retry(&self) -> Self {
        Self::new(self.commit.clone(), self.status.is_some())
    }
}

impl CommitStatus {
    pub(crate) fn record(&mut self, note: &StatusNote) {
        let Some(error) = &note.error else {
            *self = Self { accepted: Some(note.state), ..Self::default() };
            return;
        };
        let is_again = self.failed.as_ref().is_some_and(|failed| failed.state == note.state);
        self.tries = if is_again { self.tries.saturating_add(1) } else { 1 };
        let error = error[..error.floor_char_boundary(ERROR_LEN_MAX)].to_owned();
        self.failed = Some(StatusNote { error: Some(error), ..note.clone() });
    }
}

impl WorkflowRun {
    /// What the forge knows about the run, if the run reports a status.
    pub fn commit_status(&self) -> Option<&CommitStatus> {
        self.new.commit.as_ref()?.status.as_ref()
    }

    pub(crate) fn commit_state(&self) -> CommitState {
        match self.end.map(|end| end.outcome) {
            None => CommitState::Pending,
            Some(Outcome::Succeeded) => CommitState::Succeeded,
            Some(Outcome::Cancelled) => CommitState::Cancelled,
            Some(_) => CommitState::Failed,
        }
    }

    /// The run and the state that the status of the commit shows.
    pub fn shown_in_status(&self) -> (WorkflowRunId, CommitState) {
        self.commit_status().and_then(|status| status.instead).unwrap_or((self.new.id, self.commit_state()))
    }

    /// The state that the forge has yet to learn, and the time from which it may be sent.
    pub fn status_to_send(&self) -> Option<(CommitState, Wall)> {
        self.when_to_send(self.shown_in_status().1)
    }

    pub(crate) fn when_to_send(&self, state: CommitState) -> Option<(CommitState, Wall)> {
        let status = self.commit_status().filter(|status| status.accepted != Some(state))?;
        let Some(failed) = status.failed.as_ref().filter(|failed| failed.state == state) else {
            return Some((state, Wall(0)));
        };
        let pause = doubled(PAUSE_MIN, status.tries.saturating_sub(1), PAUSE_MAX);
        (status.tries < TRIES_MAX).then(|| (state, failed.at.plus(pause)))
    }
}

#[cfg(test)]
mod tests {
    use super::super::WorkflowRunEnd;
    use super::super::tests::run;
    use super::*;

    #[test]
    fn a_state_is_sent_until_it_is_accepted_or_has_failed_too_often() {
        let mut run = run(Vec::new());
        assert_eq!(run.status_to_send(), None);
        run.new.commit = Some(Box::new(RunCommit::new(Commit::default(), true)));
        let note = |run: &mut WorkflowRun, error: Option<&str>| {
            let (state, _) = run.status_to_send().unwrap();
            let note = StatusNote { workflow_run: run.new.id, state, at: Wall(1_000), error: error.map(str::to_owned) };
            run.new.commit.as_mut().unwrap().status.as_mut().unwrap().record(&note);
            run.status_to_send()
        };
        assert_eq!(note(&mut run, Some("down")), Some((CommitState::Pending, Wall(3_000))));
        assert_eq!(note(&mut run, Some("down")), Some((CommitState::Pending, Wall(5_000))));
        assert_eq!((2..TRIES_MAX).map(|_| note(&mut run, Some("down"))).filter(Option::is_none).count(), 1);
        run.end = Some(WorkflowRunEnd { outcome: Outcome::Rejected, at: Wall(9) });
        assert_eq!(run.status_to_send(), Some((CommitState::Failed, Wall(0))));
        assert_eq!(note(&mut run, None), None);
        assert_eq!(run.new.commit.unwrap().for_retry().status, Some(CommitStatus::default()));
    }
}
