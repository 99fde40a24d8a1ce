//! The state of the state machine, as stored in a snapshot. Pure.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use narun_core::ids::{NodeKey, RunId, ServiceName, StateName, WorkflowName, WorkflowRunId};
use narun_core::time::Wall;

use crate::command::{CronKey, Departure, SessionId};
use crate::event_queue::EventQueue;
use crate::job::{Job, QueueSettings};
use crate::question::RunRequest;
use crate::rules::Rules;
use crate::run::{Fence, Gap, Run};
use crate::time::{LedgerTime, Slot};
use crate::timetable::Timeline;
use crate::workflow_run::WorkflowRun;

/// The history limit of a cron job before its first claim: the default of `historyLimit`.
const HISTORY_DEFAULT: u32 = 20;

#[derive(Clone, PartialEq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub(super) struct State {
    /// The index of the last applied entry.
    #[n(0)]
    pub(super) applied: u64,
    /// The latest time that an entry has carried.
    #[n(1)]
    pub(super) time: LedgerTime,
    /// The open sessions, at most one for each node.
    #[n(2)]
    pub(super) sessions: BTreeMap<SessionId, Session>,
    /// Singletons whose lease is held, with the holder.
    #[n(3)]
    pub(super) singletons: BTreeMap<ServiceName, SessionId>,
    /// Cron jobs are shared with snapshot copies, which makes those copies cheap.
    #[cbor(n(4), with = "shared")]
    pub(super) cron_jobs: BTreeMap<CronKey, Arc<CronJob>>,
    /// The wall clock of the leader that stamped the last entry. For display only.
    #[cbor(n(5), default)]
    pub(super) wall: Wall,
    /// No new cron job gets a slot up to this one: an earlier ledger whose data was lost may have decided it.
    #[cbor(n(6), default)]
    pub(super) floor: Slot,
    #[cbor(n(7), default)]
    pub(super) jobs: JobTable,
    #[cbor(n(8), default)]
    pub(super) workflow_runs: WorkflowRunTable,
    /// Whether at least [`Rules::V0_13`] apply.
    #[cbor(n(9), skip_if = "crate::is_default")]
    pub(super) is_upgraded: bool,
    /// Recent departures, each with its time.
    #[cbor(n(10), skip_if = "crate::is_default")]
    pub(super) departures: BTreeMap<Departure, LedgerTime>,
    /// The generations of the volumes that were ever restored or moved.
    #[cbor(n(80), skip_if = "crate::is_default")]
    pub(super) generations: BTreeMap<narun_core::ids::InstanceId, super::generations::Generations>,
    /// The states of OpenTofu and Terraform.
    #[cbor(n(60), skip_if = "crate::is_default")]
    pub(super) states: BTreeMap<StateName, crate::states::StateRow>,
    #[cbor(n(70), skip_if = "crate::is_default")]
    pub(super) backups: BTreeMap<narun_core::ids::VolumeId, super::backups::BackupClaim>,
    /// The last node that was allowed to switch to a new binary.
    #[n(90)]
    pub(super) turn: Option<narun_crdt::upgrade::Turn>,
    /// The rules of the last [`Command::UpgradeTo`](crate::command::Command::UpgradeTo).
    #[cbor(n(100), skip_if = "crate::is_default")]
    pub(super) upgraded_to: Rules,
    /// Replaces [`ORPHAN_GRACE`](super::ORPHAN_GRACE).
    #[n(101)]
    pub(super) grace_seconds: Option<u64>,
    #[cbor(n(102), skip_if = "crate::is_default")]
    pub(super) event_queue: EventQueue,
    /// Only in a snapshot: the events that the queue may still need.
    #[cbor(n(103), skip_if = "crate::is_default")]
    pub(super) unqueued_events: Vec<crate::question::Happening>,
}

/// The workflow runs, including finished runs that are still kept.
#[derive(Clone, PartialEq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub(super) struct WorkflowRunTable {
    #[cbor(n(0), with = "shared")]
    pub(super) all: BTreeMap<WorkflowRunId, Arc<WorkflowRun>>,
    /// The number of runs started so far.
    #[n(1)]
    pub(super) count: u64,
    /// The last slot of each workflow that was decided before the ledger was upgraded.
    #[cbor(n(2), default)]
    pub(super) slots: BTreeMap<WorkflowName, Slot>,
    /// For each workflow, the log index at which a plan was last applied, and the run that applied it.
    #[cbor(n(3), default)]
    pub(super) applied: BTreeMap<WorkflowName, (u64, WorkflowRunId)>,
    /// For each workflow, the log index at which any other run than that one last applied a plan.
    #[cbor(n(4), skip_if = "crate::is_default")]
    pub(super) applied_before: BTreeMap<WorkflowName, u64>,
}

/// The jobs, including finished jobs that are still kept.
#[derive(Clone, PartialEq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub(super) struct JobTable {
    #[cbor(n(0), with = "shared")]
    pub(super) all: BTreeMap<RunId, Arc<Job>>,
    /// The number of jobs submitted so far.
    #[n(1)]
    pub(super) count: u64,
    /// The queues with non-default settings.
    #[n(2)]
    pub(super) queues: BTreeMap<ServiceName, QueueSettings>,
}

#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub(super) struct Session {
    #[n(0)]
    pub(super) node: NodeKey,
    /// See `boot_id` in [`Command::Open`](crate::command::Command::Open).
    #[n(1)]
    pub(super) boot_id: u64,
}

/// A cron job: one series of slots.
#[derive(Clone, PartialEq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub(super) struct CronJob {
    /// The last decided slot.
    #[n(0)]
    pub(super) cursor: Slot,
    /// The session that decides the next slot.
    #[n(1)]
    pub(super) holder: Option<SessionId>,
    /// When the spec was deleted.
    #[n(2)]
    pub(super) retired: Option<LedgerTime>,
    /// The number of finished runs, and of gaps, to keep.
    #[n(3)]
    pub(super) history_limit: u32,
    /// Unfinished runs, oldest first.
    #[n(4)]
    pub(super) open: Vec<Run>,
    /// Unclaimed manual run requests, oldest first.
    #[n(5)]
    pub(super) asked: Vec<RunRequest>,
    /// The most recently finished run is at the back.
    #[n(6)]
    pub(super) ended: VecDeque<Run>,
    /// The latest gap is at the back.
    #[n(7)]
    pub(super) gaps: VecDeque<Gap>,
    /// The last successful run, even if it has left the history.
    #[n(8)]
    pub(super) last_success: Option<RunId>,
    #[n(9)]
    pub(super) timeline: Option<Timeline>,
    /// The attempts that can still be adopted, each as its run was before it was lost. Independent of the history,
    /// which may be short.
    #[cbor(n(10), skip_if = "Vec::is_empty")]
    pub(super) lost: Vec<Run>,
    /// The cron job has a timetable, but has not had a holder yet. It has no history and accepts no requests.
    #[cbor(n(11), skip_if = "crate::is_default")]
    pub(super) is_unassigned: bool,
}

impl CronJob {
    /// The first slot is the one after `begin`.
    pub(super) fn new(begin: Slot) -> Self {
        Self {
            cursor: begin,
            holder: None,
            retired: None,
            history_limit: HISTORY_DEFAULT,
            open: Vec::new(),
            asked: Vec::new(),
            ended: VecDeque::new(),
            gaps: VecDeque::new(),
            last_success: None,
            timeline: None,
            lost: Vec::new(),
            is_unassigned: true,
        }
    }

    /// The position of a run among the open runs.
    pub(super) fn position(&self, run: &RunId) -> Option<usize> {
        self.open.iter().position(|open| open.id == *run)
    }

    /// The position of a run among the open runs, if `fence` belongs to its current attempt. Every report about an
    /// attempt goes through this check.
    pub(super) fn current(&self, run: &RunId, fence: Fence) -> Option<usize> {
        let is_current = |run: &Run| run.workflow_run.is_none() && (run.fence == fence || bug!(OldFenceAccepted));
        self.position(run).filter(|at| is_current(&self.open[*at]))
    }

    /// All runs that are kept.
    pub(super) fn runs(&self) -> impl Iterator<Item = &Run> {
        self.open.iter().chain(&self.ended)
    }
}

/// Encodes shared values as if they were not shared.
mod shared {
    use minicbor::decode::{Decoder, Error};
    use minicbor::encode::{Encoder, Write};
    use minicbor::{Decode, Encode};

    use super::{Arc, BTreeMap};

    pub(super) fn encode<C, W: Write, K: Encode<C>, T: Encode<C>>(
        values: &BTreeMap<K, Arc<T>>,
        encoder: &mut Encoder<W>,
        context: &mut C,
    ) -> Result<(), minicbor::encode::Error<W::Error>> {
        encoder.map(values.len() as u64)?;
        for (key, value) in values {
            encoder.encode_with(key, context)?.encode_with(&**value, context)?;
        }
        Ok(())
    }

    pub(super) fn decode<'b, C, K: Decode<'b, C> + Ord, T: Decode<'b, C>>(
        decoder: &mut Decoder<'b>,
        context: &mut C,
    ) -> Result<BTreeMap<K, Arc<T>>, Error> {
        let values: BTreeMap<K, T> = decoder.decode_with(context)?;
        Ok(values.into_iter().map(|(key, value)| (key, Arc::new(value))).collect())
    }
}
