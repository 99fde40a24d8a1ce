//! Requests to the ledger and its responses, sent over `/narun/ledger/1`. Pure.
//!
//! Any voter accepts a request. A voter that is not the leader forwards the request to the leader, once, or responds
//! that it knows no leader.

use std::collections::BTreeMap;

use narun_core::ids::{BlobHash, NodeKey, RunId, StateName, WorkflowName, WorkflowRunId};
use narun_core::time::Wall;

use crate::command::{Command, CronKey, LeaseKey, Reply, SessionId};
use crate::job::{ClassSample, Job, JobBlob, JobPage, JobQuery, Offer, QueueCounts, Watched};
use crate::rules::Rules;
use crate::run::{Gap, Run, Trigger};
use crate::states::StateRow;
use crate::survey::{Survey, SurveyScope};
use crate::time::Slot;
use crate::timetable::Timeline;
use crate::workflow_run::{WorkflowRunPage, WorkflowRunQuery};

#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
pub enum Question {
    /// Appends a command to the log. The response is the state machine's reply, once the command is committed and
    /// applied. Leader commands are rejected, as is a `Close` of another node's session.
    #[n(0)]
    Propose(#[n(0)] Command),
    /// Keeps a session alive. Nothing is written to the log.
    #[n(1)]
    Renew {
        #[n(0)]
        session: SessionId,
        /// The log index up to which the requesting node has all its updates.
        #[n(1)]
        known: u64,
        /// The requesting node's wall clock.
        #[n(2)]
        wall: Wall,
        /// The jobs that the node is ready to run. With `None` it accepts no jobs and gets no job updates.
        #[n(3)]
        offer: Option<Offer>,
    },
    /// A cron job's runs and gaps. Any voter responds from its applied state.
    #[n(2)]
    History {
        #[n(0)]
        cron_job: CronKey,
    },
    /// The voters and the leader. Any voter responds.
    #[n(3)]
    Status,
    /// The cron jobs whose most recently finished run failed. Any voter responds. 0.4.0 does not know this request or
    /// the later ones.
    #[n(4)]
    Failed,
    /// Lists jobs. The leader responds, so that a client finds a job that it has just submitted.
    #[n(5)]
    Jobs(#[n(0)] JobQuery),
    /// All queues with their counts. The leader responds.
    #[n(6)]
    Queues,
    /// Waits, with a timeout, until something changes after log index `since`. The leader responds.
    #[n(7)]
    Await {
        #[n(0)]
        watched: Watched,
        #[n(1)]
        since: u64,
    },
    /// Which of these jobs do not exist, by ID prefix. The leader responds.
    #[n(8)]
    Absent(#[n(0)] Vec<JobStart>),
    /// The events of slots, runs and jobs after log index `since`. Any voter responds.
    #[n(9)]
    Happened {
        #[n(0)]
        since: u64,
    },
    /// Lists workflow runs. The leader responds.
    #[n(10)]
    WorkflowRuns(#[n(0)] WorkflowRunQuery),
    /// What has gone wrong, and what depends on a node. The leader responds. 0.12.1 does not know this request.
    #[n(11)]
    Survey(#[n(0)] SurveyScope),
    /// One state of OpenTofu or Terraform, or all. The leader responds.
    #[n(60)]
    States(#[n(0)] Option<StateName>),
}

/// The first eight bytes of a job's ID, as a number.
pub type JobStart = u64;

#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
pub enum Answer {
    /// The command was committed and applied.
    #[n(0)]
    Applied {
        /// The log index of the command.
        #[n(0)]
        index: u64,
        #[n(1)]
        reply: Reply,
    },
    /// The session was renewed. Carries the changes for the node.
    #[n(1)]
    Renewed(#[n(0)] Box<NodeUpdate>),
    /// The session has ended.
    #[n(2)]
    NoSession,
    /// See [`Question::History`]. `None` if there is no such cron job.
    #[n(3)]
    History(#[n(0)] Option<Account>),
    /// See [`Question::Status`].
    #[n(4)]
    Status(#[n(0)] LedgerStatus),
    /// This voter is not the leader and did not forward the request. Nothing was done.
    #[n(5)]
    NotLeader {
        /// The leader, as far as this voter knows.
        #[n(0)]
        leader: Option<NodeKey>,
    },
    /// Rejected: the claimed slot is not due yet by the voters' clocks.
    #[n(6)]
    Early {
        /// The time by the voters' clocks.
        #[n(0)]
        wall: Wall,
    },
    /// The command was proposed, but no result arrived in time. It may or may not be applied.
    #[n(7)]
    Unknown,
    /// Rejected: this node may not make that request.
    #[n(8)]
    NotAllowed,
    /// See [`Question::Failed`].
    #[n(9)]
    Failed(#[n(0)] Vec<FailedCronJob>),
    /// See [`Question::Jobs`].
    #[n(10)]
    Jobs(#[n(0)] JobPage),
    /// See [`Question::Queues`].
    #[n(11)]
    Queues(#[n(0)] Vec<QueueCounts>),
    /// See [`Question::Await`]: the log index of the last change. After a timeout it is not newer than `since`.
    #[n(12)]
    Changed(#[n(0)] u64),
    /// See [`Question::Absent`].
    #[n(13)]
    Absent(#[n(0)] Vec<JobStart>),
    /// See [`Question::Happened`].
    #[n(14)]
    Happened(#[n(0)] HappeningPage),
    /// See [`Question::WorkflowRuns`].
    #[n(15)]
    WorkflowRuns(#[n(0)] WorkflowRunPage),
    /// See [`Question::Survey`].
    #[n(16)]
    Survey(#[n(0)] Box<Survey>),
    /// See [`Question::States`].
    #[n(60)]
    States(#[n(0)] BTreeMap<StateName, StateRow>),
}

/// A page of events, in log order.
#[derive(Clone, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct HappeningPage {
    #[n(0)]
    pub told: Vec<Happening>,
    /// The log index up to which this page goes. More events may follow.
    #[n(1)]
    pub upto: u64,
    /// Whether nothing is missing at the beginning.
    #[n(2)]
    pub is_whole: bool,
    /// Whether events wait to start workflows.
    #[cbor(n(3), skip_if = "crate::is_default")]
    pub has_queued_events: bool,
}

/// An event of a slot, a run or a job.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Happening {
    /// The log index.
    #[n(0)]
    pub index: u64,
    /// By the leader's clock.
    #[n(1)]
    pub at: Wall,
    #[n(2)]
    pub what: Happened,
}

/// See [`Happening`].
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
pub enum Happened {
    /// A slot or a manual request got a run.
    #[n(0)]
    Claimed {
        #[n(0)]
        cron_job: CronKey,
        #[n(1)]
        run: RunId,
        #[n(2)]
        trigger: Trigger,
    },
    /// Slots got no run.
    #[n(1)]
    Passed {
        #[n(0)]
        cron_job: CronKey,
        #[n(1)]
        gap: Gap,
    },
    /// A run has finished: of a cron job or, if none is named, of a job.
    #[n(2)]
    RunEnded {
        #[n(0)]
        cron_job: Option<CronKey>,
        #[n(1)]
        run: Box<Run>,
    },
    /// A workflow run is waiting for approval or has finished.
    #[n(3)]
    WorkflowRun {
        #[n(0)]
        run: WorkflowRunId,
        #[n(1)]
        workflow: WorkflowName,
        #[n(2)]
        state: String,
    },
}

/// Maximum cron jobs in an [`Answer::Failed`]. That many failures have a common cause.
pub const FAILED_MAX: usize = 100;

/// A cron job whose most recently finished run failed.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct FailedCronJob {
    #[n(0)]
    pub cron_job: CronKey,
    #[n(1)]
    pub run: Run,
}

/// What changed for one node between two log indices.
#[derive(Clone, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct NodeUpdate {
    /// The update covers everything up to this log index.
    #[n(0)]
    pub upto: u64,
    /// Whether this is the complete state: the node does not have any lease or cron job that is not listed.
    #[n(1)]
    pub is_whole: bool,
    /// The changed cron jobs for which the node has the lease or a run.
    #[n(2)]
    pub cron_jobs: Vec<CronUpdate>,
    /// Singletons and cron jobs that the node does not have any more. While the node has a run of a cron job whose
    /// lease it has lost, the cron job stays in `NodeUpdate`'s list of cron jobs, with `is_held` false.
    #[n(3)]
    pub gone: Vec<LeaseKey>,
    /// Singletons whose lease the node holds.
    #[n(4)]
    pub singletons: Vec<LeaseKey>,
    /// Milliseconds by which the node's clock is ahead of the voters' median (negative if behind). `None` unless the
    /// skew costs the node its leases.
    #[n(5)]
    pub clock_ahead_ms: Option<i64>,
    #[cbor(n(6), default)]
    pub jobs: JobUpdate,
    /// Whether at least [`Rules::V0_13`] apply.
    #[cbor(n(7), skip_if = "crate::is_default")]
    pub is_upgraded: bool,
    /// The rules of the last [`Command::UpgradeTo`].
    #[cbor(n(8), skip_if = "crate::is_default")]
    pub upgraded_to: Rules,
}

impl NodeUpdate {
    /// The rules that the ledger applies.
    pub fn rules(&self) -> Rules {
        self.upgraded_to.max(if self.is_upgraded { Rules::V0_13 } else { Rules::V0_12 })
    }
}

/// What changed for the jobs of one node.
#[derive(Clone, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct JobUpdate {
    /// Whether `changed` lists all of the node's jobs.
    #[n(0)]
    pub is_whole: bool,
    /// The node's jobs that changed.
    #[n(1)]
    pub changed: Vec<Job>,
    /// The jobs that the node does not have any more.
    #[n(2)]
    pub gone: Vec<RunId>,
    /// Classes of queued jobs for which the node has not reported whether it can run them.
    #[n(3)]
    pub unjudged: Vec<ClassSample>,
    /// The blobs that all jobs need, if the set changed and the changes cannot be listed.
    #[n(4)]
    pub blobs: Option<Vec<JobBlob>>,
    /// The blobs that jobs have started to need, or with `None` have stopped needing.
    #[cbor(n(5), skip_if = "Vec::is_empty")]
    pub blob_changes: Vec<(BlobHash, Option<JobBlob>)>,
}

/// What a node needs to know about one cron job.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct CronUpdate {
    #[n(0)]
    pub cron_job: CronKey,
    /// Whether the node holds the lease.
    #[n(1)]
    pub is_held: bool,
    /// The last decided slot.
    #[n(2)]
    pub cursor: Slot,
    /// The open runs, on any node.
    #[n(3)]
    pub open: Vec<Run>,
    /// Unclaimed manual run requests, oldest first.
    #[n(4)]
    pub asked: Vec<RunRequest>,
    /// `None` before [`Rules::V0_14`], and for a `preDeploy` command.
    #[n(5)]
    pub timeline: Option<Timeline>,
    /// The last finished run and when its program exited, unless that is unknown.
    #[n(6)]
    pub last_exit: Option<(RunId, Wall)>,
}

/// A user's request for a manual run.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct RunRequest {
    /// The request ID. See [`Command::RequestRun`].
    #[cbor(n(0), with = "minicbor::bytes")]
    pub request: [u8; 16],
    #[n(1)]
    pub at: Wall,
}

impl Answer {
    /// Whether the response comes from a voter that has no contact with a leader. Another voter may know more.
    pub fn is_old(&self) -> bool {
        match self {
            Self::History(Some(account)) => account.as_of.is_some(),
            Self::Status(status) => status.leader.is_none(),
            _ => false,
        }
    }

    /// How recent the response is. Of two responses to one request, the newer has the greater number.
    pub fn knows_up_to(&self) -> u64 {
        match self {
            Self::History(Some(account)) => account.as_of.map_or(u64::MAX, |wall| wall.0),
            Self::Status(status) => status.applied,
            _ => 0,
        }
    }
}

/// A cron job's state and history.
#[derive(Clone, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Account {
    /// The last decided slot.
    #[n(0)]
    pub cursor: Slot,
    /// The node that holds the lease.
    #[n(1)]
    pub holder: Option<NodeKey>,
    /// Open runs, then finished runs, newest first.
    #[n(2)]
    pub runs: Vec<Run>,
    /// Slots without a run, newest first.
    #[n(3)]
    pub gaps: Vec<Gap>,
    /// The newest successful run.
    #[n(4)]
    pub last_success: Option<RunId>,
    /// The time up to which this is complete, by the clock of the leader at that time. Set if the responding voter has
    /// no contact with a leader. `None` means that the state is current.
    #[n(5)]
    pub as_of: Option<Wall>,
    /// Unclaimed manual run requests, oldest first.
    #[cbor(n(6), default)]
    pub asked: Vec<RunRequest>,
}

/// The voters and the leader, as one voter sees them.
#[derive(Clone, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct LedgerStatus {
    #[n(0)]
    pub voters: Vec<NodeKey>,
    /// Nodes that are catching up in order to vote.
    #[n(1)]
    pub learners: Vec<NodeKey>,
    #[n(2)]
    pub leader: Option<NodeKey>,
    #[n(3)]
    pub term: u64,
    /// The last log index that this voter has applied.
    #[n(4)]
    pub applied: u64,
}
