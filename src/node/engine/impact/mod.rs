//! Answers the question "what moves, stops or is lost if this goes away?". Pure.
//!
//! Departures, drains and deletions decide by these functions, and clients show their results before they ask for
//! confirmation. `nodes` covers members, and `objects` everything that users delete.

pub(crate) mod nodes;
mod objects;

use narun_core::ids::{NodeName, ServiceName};
use narun_core::refusal::Refusal;
use narun_crdt::doc_kind::DocKind;
use narun_ledger_core::survey::{Survey, Work};

use crate::ClusterState;
use crate::input::WhichVolumes;
use nodes::NodeOperation;

/// A planned operation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Operation {
    Drain(NodeName),
    /// The node leaves by itself, after its work has finished.
    Leave(NodeName),
    /// Another node removes the node, or it leaves without waiting for its work.
    Remove(NodeName),
    Delete(DocKind<'static>),
    DeleteVolumes {
        which: WhichVolumes,
        now: bool,
    },
}

/// One effect of an operation.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Consequence {
    pub fate: Fate,
    pub kind: Kind,
    /// The name or ID of the affected object.
    pub subject: String,
    /// A sentence that includes the subject.
    pub message: String,
    /// Whether the operation is refused because of this, unless it is forced.
    pub needs_force: bool,
}

/// What happens to an object, worst first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Fate {
    Lost,
    /// It stops running, or cannot start any more.
    Stops,
    /// It is deleted, but can be restored.
    Kept,
    /// It runs until it has finished.
    Finishes,
    /// Another node takes it over.
    Moves,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Kind {
    Volume,
    Secret,
    Blob,
    Plan,
    Service,
    Instance,
    Schedule,
    Workflow,
    Job,
    Vote,
    Logs,
    Audit,
}

impl Fate {
    /// The word in JSON.
    pub fn word(self) -> &'static str {
        match self {
            Self::Lost => "lost",
            Self::Stops => "stops",
            Self::Kept => "kept",
            Self::Finishes => "finishes",
            Self::Moves => "moves",
        }
    }
}

impl Kind {
    /// The word in JSON.
    pub fn word(self) -> &'static str {
        match self {
            Self::Volume => "volume",
            Self::Secret => "secret",
            Self::Blob => "blob",
            Self::Plan => "plan",
            Self::Service => "service",
            Self::Instance => "instance",
            Self::Schedule => "schedule",
            Self::Workflow => "workflow",
            Self::Job => "job",
            Self::Vote => "vote",
            Self::Logs => "logs",
            Self::Audit => "audit",
        }
    }
}

impl Consequence {
    fn new(fate: Fate, kind: Kind, subject: impl ToString, message: String) -> Self {
        Self { fate, kind, subject: subject.to_string(), message, needs_force: false }
    }

    /// A consequence for a job, a run or a workflow run. `what` continues the sentence.
    fn of_work(fate: Fate, work: &Work, what: &str) -> Self {
        let id = match work {
            Work::Job(id) | Work::Run(_, id) => id.to_string(),
            Work::WorkflowRun(_, id) => id.to_string(),
        };
        Self::new(fate, Kind::Job, id, format!("{work} {what}"))
    }
}

impl ClusterState {
    /// The consequences of an operation, worst first.
    pub(crate) fn impact(&self, operation: &Operation, survey: &Survey) -> Result<Vec<Consequence>, Refusal> {
        let mut consequences = match operation {
            Operation::Drain(name) => self.impact_on_node(self.member(name)?, NodeOperation::Drain, survey),
            Operation::Leave(name) => self.impact_on_node(self.member(name)?, NodeOperation::Leave, survey),
            Operation::Remove(name) => self.impact_on_node(self.member(name)?, NodeOperation::Remove, survey),
            Operation::Delete(DocKind::Service(name)) => self.impact_of_service(name),
            Operation::Delete(DocKind::App(name)) => {
                let parts = self.live_parts(name);
                let of_part = |part: &ServiceName| {
                    let is_other_part =
                        |name: &str| name != part.as_str() && parts.iter().any(|it| it.as_str() == name);
                    // A part that connects to another one is deleted too.
                    let mut consequences = self.impact_of_service(part);
                    consequences.retain(|one| one.kind != Kind::Service || !is_other_part(&one.subject));
                    consequences
                };
                parts.iter().flat_map(of_part).collect()
            }
            Operation::Delete(DocKind::Workflow(name)) => self.impact_of_workflow(name),
            Operation::Delete(DocKind::Secret(name)) => self.impact_of_secret(name, survey),
            Operation::Delete(DocKind::File(name)) => self.impact_of_file(name),
            // Nothing that runs depends on these, or the request that deletes one makes its own checks.
            Operation::Delete(
                DocKind::Maintenance(_)
                | DocKind::ApiRoute
                | DocKind::Node(_)
                | DocKind::Image
                | DocKind::Certificate(_)
                | DocKind::Renewal(_)
                | DocKind::AcmeSettings
                | DocKind::Snapshot
                | DocKind::SnapshotOrders(_)
                | DocKind::Backups
                | DocKind::Transfer(_)
                | DocKind::Setting(_)
                | DocKind::State(_)
                | DocKind::TokenRule(_)
                | DocKind::Token(_)
                | DocKind::Upgrade
                | DocKind::NodeOrder
                | DocKind::Admission(_)
                | DocKind::Removal(_)
                | DocKind::Unknown,
            ) => Vec::new(),
            Operation::DeleteVolumes { which, now } => self.impact_of_volumes(which, *now)?,
        };
        consequences.sort();
        // All layers of an image have the same consequence.
        consequences.dedup();
        Ok(consequences)
    }
}
