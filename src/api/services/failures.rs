//! The failures of revisions, with their lines only for callers who may read logs. Wiring.

use std::time::Duration;

use narun_client::wire::failure::RevisionFailure;
use narun_core::ids::ServiceName;
use narun_crdt::access::Action;
use narun_engine::view::{RevisionStatus, RevisionView, View};

use crate::access::caller::Access;
use crate::explain::wait::WaitState;
use crate::state::ApiState;

/// How long a failed wait waits for the lines. The node of the process reads and reports them just after the failure.
const REPORTED_WITHIN: Duration = Duration::from_millis(500);

/// Whether a response includes the lines of failures.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Lines {
    Shown,
    Withheld,
}

impl Lines {
    pub(crate) fn for_caller(access: &Access) -> Self {
        if access.grant().is_none_or(|grant| grant.permits(Action::LogsRead)) { Self::Shown } else { Self::Withheld }
    }
}

pub(super) fn failure_of(revision: &RevisionView, lines: Lines) -> Option<RevisionFailure> {
    let failure = revision.failure.as_ref()?;
    Some(RevisionFailure {
        instance: failure.index.map(|index| format!("{}-{index}", revision.spec.name)),
        node: failure.node.clone(),
        run: failure.run.to_string(),
        at: failure.at.to_string(),
        error: failure.error.clone(),
        lines: (lines == Lines::Shown).then(|| failure.lines.clone()),
    })
}

/// The failure of the revision that a wait was for, unless the wait has succeeded.
pub(super) async fn of_wait(
    state: &ApiState,
    service: &ServiceName,
    (number, id): (u32, Option<&str>),
    verdict: &WaitState,
) -> Option<RevisionFailure> {
    let is_it = |revision: &&RevisionView| match id {
        Some(id) => revision.id == id,
        None => revision.number == number && revision.status != RevisionStatus::Superseded,
    };
    let look = |view: &View| {
        let revision = view.service(service.as_str())?.history.iter().find(is_it)?;
        failure_of(revision, Lines::for_caller(&state.access))
    };
    match verdict {
        WaitState::Done => None,
        WaitState::Waiting => look(&state.node.view()),
        WaitState::Failed => tokio::time::timeout(REPORTED_WITHIN, state.node.when(look)).await.ok().flatten(),
    }
}
