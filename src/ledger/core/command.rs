//! The commands in the log, and the state machine's replies. Pure.

use narun_core::ids::{NodeKey, RunId, ServiceName, StateName, WorkflowName, WorkflowRunId};
use narun_core::time::Wall;
use narun_crdt::document::RevisionId;
use narun_crdt::upgrade::Turn;

use crate::event_queue::{QueueChange, QueuePage};
use crate::job::{JobGrant, JobReport, NewJob, QueueSettings, QueueUpdate};
use crate::rules::Rules;
use crate::run::{Fence, Gap, OnNodeLoss, Overlap, Run, RunEnd, Trigger};
use crate::states::{StateChange, StateConflict, StateRow};
use crate::time::{LedgerTime, Slot};
use crate::timetable::Edit;
use crate::workflow_run::{ApprovalDecision, NewWorkflowRun, ResealedPlan, WorkflowRunMoves, WorkflowRunStep};

/// What a lease is for.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, minicbor::Encode, minicbor::Decode)]
pub enum LeaseKey {
    /// A cron job. One node in the cluster holds the lease. With `cronScope: node`, each node has its own cron job.
    #[n(0)]
    Cron(#[n(0)] CronKey),
    /// A service with `singleton: true`.
    #[n(1)]
    Singleton(#[n(0)] ServiceName),
}

/// Identifies a cron job: one series of slots.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct CronKey {
    /// Whether the name is a workflow's. Workflows and specs have separate names.
    #[cbor(n(2), skip_if = "crate::is_default")]
    pub is_workflow: bool,
    /// The name of the spec or workflow. All its revisions share the cron job.
    #[n(0)]
    pub name: ServiceName,
    /// Set with `cronScope: node`.
    #[n(1)]
    pub node: Option<NodeKey>,
}

impl CronKey {
    /// The cron job of a workflow's schedule.
    pub fn of_workflow(name: &WorkflowName) -> Self {
        Self { is_workflow: true, name: name.to_service_name(), node: None }
    }

    /// Whether two cron jobs belong to one spec or workflow. Such keys are adjacent in their order.
    pub fn is_of_same_schedule(&self, other: &Self) -> bool {
        self.is_workflow == other.is_workflow && self.name == other.name
    }
}

/// The log index at which the session was opened.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(transparent)]
pub struct SessionId(#[n(0)] pub u64);

/// A log entry: a command and the leader's time.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Stamped {
    /// The leader's time. The state machine uses the later of this and its own time.
    #[n(0)]
    pub at: LedgerTime,
    #[n(1)]
    pub command: Command,
    /// The leader's wall clock, shown to users as the time at which a run was marked as lost. No decision depends on
    /// it.
    #[n(2)]
    pub wall: Wall,
}

/// openraft logs entries.
impl std::fmt::Display for Stamped {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?}", self.command)
    }
}

/// A command to the state machine. Each variant names who may propose it.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
pub enum Command {
    /// By a node: opens its session. This ends the node's previous session unless that has the same `boot_id`.
    #[n(0)]
    Open {
        #[n(0)]
        node: NodeKey,
        /// A random ID of the process, so that a repeated request gets the same session.
        #[n(1)]
        boot_id: u64,
        /// The keeper's IDs of the attempts that the node has started and not reported as finished. The ledger adopts
        /// those that it has given up, unless they were superseded. Ignored before [`Rules::V0_14`].
        #[cbor(n(2), skip_if = "Vec::is_empty")]
        attempts: Vec<RunId>,
    },
    /// Ends a session. By a node that leaves, or by the leader if the session was not renewed in time.
    #[n(1)]
    Close {
        #[n(0)]
        session: SessionId,
    },
    /// By the leader: grants a lease to a session, or revokes it. A cron lease is taken from its holder. A singleton's
    /// lease can be granted only while it is free: its holder releases it once its instance has exited, or loses it
    /// with its session.
    #[n(2)]
    Grant {
        #[n(0)]
        lease: LeaseKey,
        #[n(1)]
        to: Option<SessionId>,
        /// The initial cursor of a new cron job, or of one whose deleted spec was deployed again: the first slot is
        /// after this. It is the deploy time, or the current time if the deploying node's clock is ahead.
        #[n(2)]
        begin: Slot,
    },
    /// By the holder of a lease: decides slots.
    #[n(3)]
    Decide(#[n(0)] Decide),
    /// By a node: it has started the current attempt of a run.
    #[n(4)]
    Started {
        #[n(0)]
        cron_job: CronKey,
        #[n(1)]
        run: RunId,
        /// The fence of the attempt.
        #[n(2)]
        fence: Fence,
        #[n(3)]
        at: Wall,
    },
    /// By a node: the current attempt of a run has ended.
    #[n(5)]
    Ended {
        #[n(0)]
        cron_job: CronKey,
        #[n(1)]
        run: RunId,
        /// The fence of the attempt.
        #[n(2)]
        fence: Fence,
        #[n(3)]
        end: RunEnd,
        /// Whether to retry, if [`super::run::Run::attempts_max`] allows it. The run stays open for the retry.
        #[n(4)]
        again: bool,
    },
    /// Requests the next attempt of a run. By the run's node, or by the lease holder if the run has no node.
    #[n(6)]
    Attempt {
        #[n(0)]
        cron_job: CronKey,
        #[n(1)]
        run: RunId,
        /// The fence of the previous attempt.
        #[n(2)]
        fence: Fence,
        /// The session of the node that makes the attempt.
        #[n(3)]
        session: SessionId,
    },
    /// By any node: a user requests an immediate run.
    #[n(7)]
    RequestRun {
        #[n(0)]
        cron_job: CronKey,
        /// A random request ID, so that a repeated request counts once.
        #[cbor(n(1), with = "minicbor::bytes")]
        request: [u8; 16],
        #[n(2)]
        at: Wall,
    },
    /// By the leader: removes a cron job whose spec was deleted 24 hours ago.
    #[n(8)]
    Forget {
        #[n(0)]
        cron_job: CronKey,
    },
    /// By the leader: advances the state machine's time when something is due and there is no other command.
    #[n(9)]
    Tick,
    /// By the holder of a lease: releases it. Nothing may still be running under the lease.
    #[n(10)]
    Release {
        #[n(0)]
        lease: LeaseKey,
        #[n(1)]
        session: SessionId,
    },
    /// By the leader: the spec of a cron job was deleted. The cursor is kept until [`Command::Forget`].
    #[n(11)]
    Retire {
        #[n(0)]
        cron_job: CronKey,
    },
    /// By any node: submits users' jobs, all or none. 0.4.0 does not know this command or the later ones.
    #[n(12)]
    Submit {
        #[n(0)]
        jobs: Vec<NewJob>,
    },
    /// By the leader: assigns jobs to nodes. Jobs that are not queued any more are skipped.
    #[n(13)]
    AssignJobs {
        #[n(0)]
        grants: Vec<JobGrant>,
    },
    /// By a node: reports on its jobs. Only reports about a job's current attempt count.
    #[n(14)]
    Report {
        #[n(0)]
        node: NodeKey,
        #[n(1)]
        reports: Vec<JobReport>,
    },
    /// By any node: a user cancels a job. If the job is running, its node stops it.
    #[n(15)]
    Cancel {
        #[n(0)]
        job: RunId,
    },
    /// By any node: a user removes a finished job.
    #[n(16)]
    Discard {
        #[n(0)]
        job: RunId,
    },
    /// By any node: replaces all settings of a queue. Used until the ledger is upgraded.
    #[n(17)]
    SetQueue {
        #[n(0)]
        queue: ServiceName,
        #[n(1)]
        settings: QueueSettings,
    },
    /// By any node: a user starts a workflow run. Its steps follow in separate commands.
    #[n(18)]
    StartWorkflowRun(#[n(0)] Box<NewWorkflowRun>),
    /// By any node: adds steps to a workflow run. The run starts when the last steps arrive.
    #[n(19)]
    AddSteps {
        #[n(0)]
        workflow_run: WorkflowRunId,
        /// The index of the first of these steps.
        #[n(1)]
        from: u32,
        #[n(2)]
        steps: Vec<WorkflowRunStep>,
        #[n(3)]
        is_last: bool,
    },
    /// By the leader: starts and ends steps of workflow runs.
    #[n(20)]
    AdvanceSteps {
        #[n(0)]
        moves: Vec<WorkflowRunMoves>,
    },
    /// By any node: a user approves or rejects a step.
    #[n(21)]
    Approval(#[n(0)] ApprovalDecision),
    /// By any node: a user cancels a workflow run.
    #[n(22)]
    CancelWorkflowRun {
        #[n(0)]
        workflow_run: WorkflowRunId,
    },
    /// By any node: a user removes a finished workflow run.
    #[n(23)]
    DiscardWorkflowRun {
        #[n(0)]
        workflow_run: WorkflowRunId,
    },
    /// By the leader: every member runs 0.13.0 or later, whose rules apply from this entry on. 0.12.1 does not know
    /// this command or the later ones.
    #[n(24)]
    Upgrade,
    /// By any node: a user changes some settings of a queue. Resuming a queue also releases its held jobs.
    #[n(25)]
    UpdateQueue {
        #[n(0)]
        queue: ServiceName,
        #[n(1)]
        update: QueueUpdate,
    },
    /// By any node: starts a workflow run whose steps fit in one entry.
    #[n(26)]
    SubmitWorkflowRun {
        #[n(0)]
        run: Box<NewWorkflowRun>,
        #[n(1)]
        steps: Vec<WorkflowRunStep>,
    },
    /// By any node: replaces a waiting plan with the same plan, encrypted for other nodes.
    #[n(27)]
    ResealPlan(#[n(0)] Box<ResealedPlan>),
    /// By any node: it is about to remove a member. The reply lists all recent departures, so that of two nodes that
    /// depart at once, the later one does not rely on the earlier one.
    #[n(28)]
    Depart(#[n(0)] Departure),
    /// By the same node: withdraws a departure.
    #[n(29)]
    Stay(#[n(0)] Departure),
    /// By any node: issues or presents a generation of an instance's volumes.
    #[n(80)]
    Generation(#[n(0)] crate::generation::GenerationCommand),
    /// By any node: records the outcome of a request that sets a commit status.
    #[n(30)]
    NoteStatus(#[n(0)] Box<crate::workflow_run::commit::StatusNote>),
    /// By any node: locks, unlocks, writes or deletes a state of OpenTofu or Terraform.
    #[n(60)]
    ChangeState {
        #[n(0)]
        name: StateName,
        #[n(1)]
        change: Box<StateChange>,
    },
    /// By the node that has the volumes: claims a slot of their backup schedule.
    #[n(70)]
    ClaimBackup {
        #[n(0)]
        volumes: Vec<narun_core::ids::VolumeId>,
        #[n(1)]
        slot: Slot,
        #[n(2)]
        node: NodeKey,
    },
    /// By a node that is about to switch binaries: enters its turn, if the last turn is `after` or there is none.
    #[n(90)]
    TakeTurn {
        #[n(0)]
        turn: Turn,
        /// A turn that the node knows to have ended.
        #[n(1)]
        after: Option<Turn>,
    },
    /// By the leader: every member has these rules, which apply from this entry on. 0.13.0 does not know this command
    /// or the later ones.
    #[n(100)]
    UpgradeTo(#[n(0)] Rules),
    /// By the leader: changes the timetable of a cron job, and creates the cron job if necessary.
    #[n(101)]
    Reschedule {
        #[n(0)]
        cron_job: CronKey,
        #[n(1)]
        edit: Edit,
    },
    /// By the leader: sets how long the ledger waits for a node without a session before its attempts are lost.
    #[n(102)]
    SetGrace {
        #[n(0)]
        seconds: u64,
    },
    /// Changes the queue of events that trigger workflows. The reply is [`Reply::EventQueue`].
    #[n(103)]
    QueueEvents(#[n(0)] Box<QueueChange>),
}

impl Command {
    /// The rules that must apply before the command may be appended, so that every voter can read all of it.
    pub fn needs(&self) -> Rules {
        match self {
            Self::Reschedule { .. } | Self::SetGrace { .. } | Self::QueueEvents(_) => Rules::V0_14,
            Self::Decide(decide) if decide.edition.is_some() => Rules::V0_14,
            _ if self.needs_upgrade() => Rules::V0_13,
            _ => Rules::V0_12,
        }
    }

    /// Whether 0.12.1 cannot read the command, or would drop a part of it.
    pub fn needs_upgrade(&self) -> bool {
        match self {
            Self::UpdateQueue { .. }
            | Self::SubmitWorkflowRun { .. }
            | Self::ResealPlan(_)
            | Self::NoteStatus(_)
            | Self::ChangeState { .. }
            | Self::ClaimBackup { .. }
            | Self::TakeTurn { .. }
            | Self::Generation(_)
            | Self::Depart(_)
            | Self::Stay(_) => true,
            Self::Grant { lease: LeaseKey::Cron(key), .. } => key.is_workflow,
            Self::Submit { jobs } => jobs.iter().any(NewJob::needs_upgrade),
            Self::Approval(decision) => decision.person.is_some(),
            Self::StartWorkflowRun(new) => new.needs_upgrade(),
            Self::AddSteps { steps, .. } => steps.iter().any(WorkflowRunStep::needs_upgrade),
            _ => false,
        }
    }
}

/// One attempt to remove a member.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Departure {
    #[n(0)]
    pub node: NodeKey,
    /// A random ID, so that a late withdrawal does not affect a later attempt.
    #[n(1)]
    pub id: u64,
}

/// Decides all slots of a cron job up to `upto`.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Decide {
    #[n(0)]
    pub cron_job: CronKey,
    /// The session that holds the lease.
    #[n(1)]
    pub session: SessionId,
    /// The last decided slot, as known to the proposer.
    #[n(2)]
    pub cursor: Slot,
    /// Slots after the cursor that get no run, in order.
    #[n(3)]
    pub gaps: Vec<Gap>,
    #[n(4)]
    pub claim: Option<Claim>,
    /// The new cursor: the claimed slot, the end of the last gap, or the end of a period that has no slots left. A
    /// claim for a manual run does not move the cursor.
    #[n(5)]
    pub upto: Slot,
    /// The [edition](crate::timetable::Timeline::edition) of the timeline that the proposer used, if any.
    #[n(6)]
    pub edition: Option<u64>,
}

/// Requests permission for one run.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Claim {
    /// Generated by the claiming node.
    #[n(0)]
    pub run: RunId,
    #[n(1)]
    pub trigger: Trigger,
    /// When the run was due.
    #[n(2)]
    pub scheduled: Wall,
    #[n(3)]
    pub revision: RevisionId,
    /// What to do if an earlier run is open.
    #[n(4)]
    pub overlap: Overlap,
    /// At least 1.
    #[n(5)]
    pub attempts_max: u32,
    #[n(6)]
    pub on_node_loss: OnNodeLoss,
    /// The number of finished runs, and of gaps, that the cron job keeps from this claim on.
    #[n(7)]
    pub history_limit: u32,
}

impl Claim {
    /// The run that this claim becomes when it is granted.
    pub fn granted(&self, fence: Fence, node: NodeKey, claimed: LedgerTime) -> Run {
        Run {
            id: self.run,
            trigger: self.trigger,
            scheduled: self.scheduled,
            revision: self.revision,
            node: Some(node),
            fence,
            attempt: 1,
            attempts_max: self.attempts_max,
            on_node_loss: self.on_node_loss,
            claimed,
            started: None,
            is_started: false,
            orphaned: None,
            is_replaced: false,
            end: None,
            last_failure: None,
            reruns: 0,
            workflow_run: None,
        }
    }
}

/// The state machine's reply to a command.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
pub enum Reply {
    /// The command was applied.
    #[n(0)]
    Done,
    #[n(1)]
    Opened(#[n(0)] SessionId),
    /// The run, or its next attempt, may be started under this fence.
    #[n(2)]
    Granted(#[n(0)] Fence),
    /// The slot was recorded as skipped because this run is open. A manual request stays queued.
    #[n(3)]
    Skipped(#[n(0)] RunId),
    /// Nothing was changed.
    #[n(4)]
    Refused(#[n(0)] CommandError),
    /// The jobs of a [`Command::Submit`], in order: new jobs, or those that the same requests created earlier.
    /// For a workflow run, this and `Skipped` hold the bytes of its ID.
    #[n(5)]
    Submitted(#[n(0)] Vec<RunId>),
    /// The members that have departed recently or are about to, including the one that the command names.
    #[n(6)]
    Departing(#[n(0)] Vec<NodeKey>),
    /// The generation of volumes that was issued or confirmed.
    #[n(80)]
    Generation(#[n(0)] u64),
    /// The state after a [`Command::ChangeState`], and why the change was not made, if it was not.
    #[n(60)]
    State(#[n(0)] Box<StateRow>, #[n(1)] Option<StateConflict>),
    /// The last turn after a [`Command::TakeTurn`].
    #[n(90)]
    Turn(#[n(0)] Turn),
    #[n(100)]
    EventQueue(#[n(0)] Box<QueuePage>),
}

/// Why the state machine rejects a command.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, minicbor::Encode, minicbor::Decode)]
pub enum CommandError {
    #[error("the session has ended")]
    #[n(0)]
    NoSession,
    #[error("the session does not hold the lease")]
    #[n(1)]
    NotHolder,
    /// The last decided slot.
    #[error("slots up to {0} are already decided")]
    #[n(2)]
    Cursor(#[n(0)] Slot),
    #[error("the ledger has no such cron job")]
    #[n(3)]
    NoCronJob,
    #[error("the run has finished, or a later attempt was claimed")]
    #[n(4)]
    PassedOver,
    #[error("no attempts are left")]
    #[n(5)]
    NoAttemptLeft,
    /// A bug in the proposer.
    #[error("the command is inconsistent")]
    #[n(6)]
    Malformed,
    /// The limits are defined in the state machine's modules.
    #[error("the ledger has reached its limit for this kind of item")]
    #[n(7)]
    Full,
    /// The holder of a singleton's lease must release it first.
    #[error("the lease has not been released by its holder")]
    #[n(8)]
    Held,
    /// The cron job's spec exists or was deleted less than 24 hours ago, or one of its runs is open.
    #[error("the cron job cannot be removed yet")]
    #[n(9)]
    Kept,
    #[error("the previous attempt has not ended")]
    #[n(10)]
    NotEnded,
    #[error("the ledger has no such job")]
    #[n(11)]
    NoJob,
    /// Another retry of the same run is open or has succeeded.
    #[error("the run was already retried as `{0}`")]
    #[n(12)]
    Retried(#[n(0)] WorkflowRunId),
    #[error("the concurrency group already has {} unfinished runs", crate::machine::GROUP_RUNS_MAX)]
    #[n(13)]
    GroupFull,
    #[error("the volumes have a later generation")]
    #[n(80)]
    Outdated,
}
