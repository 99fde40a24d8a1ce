//! What the ledger knows about problems, and about work that a planned operation would affect. Pure.

use narun_core::ids::{NodeKey, RunId, ServiceName, StateName, WorkflowName, WorkflowRunId};
use narun_core::time::Wall;

use crate::job::JobBody;
use crate::question::FailedCronJob;

/// The optional parts of a [`Survey`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct SurveyScope {
    /// The node for [`Survey::on_node`].
    #[n(0)]
    pub node: Option<NodeKey>,
    /// Whether to fill [`Survey::unstarted`].
    #[n(1)]
    pub with_unstarted: bool,
}

/// Maximum examples of unstarted work. Each includes a body, and the largest must fit in one response.
pub const UNSTARTED_MAX: usize = 128;

/// Every list is cut at a limit that the state machine defines.
#[derive(Clone, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Survey {
    /// The cron jobs whose last run failed. A workflow is listed only if its run could not be started.
    #[n(0)]
    pub failed: Vec<FailedCronJob>,
    /// The workflows whose last unattended run failed, with no successful run since.
    #[n(1)]
    pub failed_workflows: Vec<FailedWorkflow>,
    /// The jobs that have waited longest, grouped by the nodes that can run them.
    #[n(2)]
    pub waiting: Vec<WaitingJobs>,
    /// The number of held jobs in each queue that has any.
    #[n(3)]
    pub held: Vec<(ServiceName, u64)>,
    /// The limits that unfinished work has nearly used up.
    #[n(4)]
    pub full: Vec<Usage>,
    /// The plans that are still to be applied.
    #[n(5)]
    pub plans: Vec<WaitingPlan>,
    /// The unfinished work on the node that the scope names.
    #[n(6)]
    pub on_node: Vec<Work>,
    /// One example of each class of jobs and steps that may still have to start, with its body.
    #[n(7)]
    pub unstarted: Vec<(Work, JobBody)>,
    /// The runs of a restored backup that wait for an approval.
    #[n(8)]
    pub restored: Vec<(WorkflowName, WorkflowRunId)>,
    /// The workflows whose last request to set a commit status failed.
    #[cbor(n(9), default)]
    pub unreported: Vec<crate::workflow_run::commit::UnreportedWorkflow>,
    /// The states that may be incomplete, each with the lock of its interrupted apply.
    #[cbor(n(60), default)]
    pub interrupted_states: Vec<(StateName, crate::states::StateLock)>,
}

#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct FailedWorkflow {
    #[n(0)]
    pub workflow: WorkflowName,
    #[n(1)]
    pub run: WorkflowRunId,
    /// When the run ended.
    #[n(2)]
    pub at: Wall,
    /// The first step that failed.
    #[n(3)]
    pub step: String,
    /// That step's error or exit code.
    #[n(4)]
    pub error: String,
}

/// Queued jobs of one queue that can run on the same nodes.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct WaitingJobs {
    /// The job that is next.
    #[n(0)]
    pub first: Work,
    /// The body of that job.
    #[n(1)]
    pub body: JobBody,
    #[n(2)]
    pub count: u64,
}

/// How much of a limit unfinished work uses.
#[derive(Clone, Copy, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Usage {
    #[n(0)]
    pub limit: Limit,
    #[n(1)]
    pub used: u64,
    #[n(2)]
    pub max: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(index_only)]
pub enum Limit {
    #[n(0)]
    Jobs,
    #[n(1)]
    JobBytes,
    #[n(2)]
    JobBlobs,
    #[n(3)]
    Queues,
    #[n(4)]
    WorkflowRuns,
    #[n(5)]
    WorkflowBytes,
}

impl Limit {
    /// What the limit counts, for messages.
    pub fn what(self) -> &'static str {
        match self {
            Self::Jobs => "unfinished jobs",
            Self::JobBytes => "bytes of unfinished jobs",
            Self::JobBlobs => "programs and files of unfinished jobs",
            Self::Queues => "queues in use",
            Self::WorkflowRuns => "unfinished workflow runs",
            Self::WorkflowBytes => "bytes of unfinished workflow runs",
        }
    }
}

/// A plan that a step has made and a later step has yet to apply.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct WaitingPlan {
    #[n(0)]
    pub workflow: WorkflowName,
    #[n(1)]
    pub run: WorkflowRunId,
    /// The index of the step that made the plan.
    #[n(2)]
    pub step: u32,
    /// The node of that step.
    #[n(3)]
    pub node: Option<NodeKey>,
    /// When that step was started. It encrypted the plan for the members that its node knew then.
    #[n(4)]
    pub begun: Wall,
    /// The nodes that can decrypt the plan, if it was encrypted again since.
    #[n(5)]
    pub readers: Vec<NodeKey>,
}

/// A piece of unfinished work.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, minicbor::Encode, minicbor::Decode)]
pub enum Work {
    #[n(0)]
    Job(#[n(0)] RunId),
    /// A run of a schedule, or a `preDeploy`.
    #[n(1)]
    Run(#[n(0)] ServiceName, #[n(1)] RunId),
    /// A step of a workflow run, or a workspace that later steps of the run need.
    #[n(2)]
    WorkflowRun(#[n(0)] WorkflowName, #[n(1)] WorkflowRunId),
}

impl std::fmt::Display for Work {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Job(id) => write!(f, "job `{id}`"),
            Self::Run(name, id) => write!(f, "run `{id}` of `{name}`"),
            Self::WorkflowRun(name, id) => write!(f, "run `{id}` of workflow `{name}`"),
        }
    }
}
