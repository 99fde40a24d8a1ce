//! Restores, moves and failovers, which give an instance other volumes. Pure.
//!
//! A *transfer* is recorded in the catalog, and the two nodes that it concerns advance it there. The destination
//! unpacks snapshots beside its volumes and renames them only after the switch, so a failure changes no data.
//!
//! ```text
//! move:  Copying ─▶ Preloading ─▶ Stopping ─▶ Loading ─▶ Loaded ─▶ Switched ─▶ Done
//! restore, failover:                           ▲    any stage before the switch ─▶ Failed, Cancelled
//! ```
//!
//! `requests` starts a transfer from the snapshots that `sources` selects, and `steps` advances it. `holds` keeps
//! instances away from incomplete and outdated data, and `failover` has the rules for singletons. `lost` recognizes the
//! snapshots of data that empty volumes have replaced.

mod failover;
mod holds;
mod lost;
pub(crate) mod requests;
mod sources;
mod steps;
#[cfg(test)]
mod tests;
mod view;

use std::collections::{BTreeMap, BTreeSet};

use narun_core::ids::{InstanceId, ServiceName, VolumeId};
use narun_core::time::Mono;
use narun_crdt::catalog::DocKey;
use narun_crdt::roster::HeldVolume;
use narun_crdt::snapshot::SnapshotId;
use narun_crdt::transfer::{Custody, Replaced, Transfer};
use narun_ledger_core::command::Command;
use narun_ledger_core::generation::{GenerationCommand, Purpose};
use narun_ledger_core::question::{Answer, Question};
use narun_ledger_core::run::Fence;

use self::requests::start_requested;
use crate::ClusterState;
use crate::components::Component;
use crate::ledger_calls::Call;
use crate::out::Out;
use crate::snapshots::Source;

pub(crate) use holds::{excludes, is_unique};
pub use requests::{Places, TransferRequest};
pub(crate) use steps::MOVE;
pub use view::{DataLoss, SourceView, TransferView};

/// Work for the shell that unpacks snapshots. It first cancels any earlier task of the instance.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StagingTask {
    pub id: u64,
    pub instance: InstanceId,
    /// If empty, the instance's staged data is removed and no outcome is reported.
    pub volumes: Vec<StagedVolume>,
}

/// A volume to unpack into its [staging folder](narun_core::layout::Layout::staged_volume).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StagedVolume {
    pub id: VolumeId,
    pub source: Source,
    /// The snapshot that the folder already holds.
    pub over: Option<Source>,
}

/// The outcome of a [`StagingTask`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Staged {
    pub id: u64,
    pub error: Option<String>,
    /// Set if the snapshot is the cause of the error, and not this node.
    pub unread: Option<Unread>,
}

/// A snapshot that none of its copies has provided.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Unread {
    pub snapshot: SnapshotId,
    /// False if a copy was only out of reach.
    pub is_damaged: bool,
}

/// The purpose of a request to the ledger.
#[derive(Debug)]
pub(crate) enum GenerationCall {
    /// A generation for this transfer, which a client has requested or else is a failover.
    Issue(Option<u64>, InstanceId, Box<Transfer>),
    /// Permission to start a singleton under this fence and generation.
    Start(ServiceName, (Fence, u64)),
}

/// The transfers of all instances.
#[derive(Debug, Default)]
pub(crate) struct TransferTable {
    all: BTreeMap<InstanceId, Custody>,
}

/// This node's part in the transfers.
#[derive(Debug, Default)]
pub(crate) struct Transfers {
    /// The instances for which this node may have a step to take.
    active: BTreeSet<InstanceId>,
    staging: BTreeMap<InstanceId, steps::Staging>,
    tasks: u64,
    singletons: failover::Singletons,
    /// The earliest retry or failover.
    deadline: Option<Mono>,
}

impl TransferTable {
    /// Reads an instance's document.
    pub(crate) fn update(&mut self, instance: &InstanceId, document: Option<&narun_crdt::document::Content>) {
        match document.and_then(Custody::read) {
            Some(custody) => drop(self.all.insert(instance.clone(), custody)),
            None => drop(self.all.remove(instance)),
        }
    }

    fn of_service<'a>(&'a self, name: &'a ServiceName) -> impl Iterator<Item = (&'a InstanceId, &'a Custody)> {
        let first = InstanceId { service: name.clone(), index: 0 };
        self.all.range(first..).take_while(move |(instance, _)| instance.service == *name)
    }

    fn open(&self, instance: &InstanceId) -> Option<&Transfer> {
        self.all.get(instance)?.open()
    }

    /// The latest generation that was issued for an instance, as far as the catalog shows.
    fn generation(&self, instance: &InstanceId) -> u64 {
        self.all.get(instance).map_or(0, |custody| custody.latest.generation)
    }

    /// Whether an open transfer needs a snapshot.
    pub(crate) fn uses(&self, id: &SnapshotId) -> bool {
        let mut open =
            self.all.values().flat_map(|custody| [Some(&custody.latest), custody.switched.as_ref()]).flatten();
        open.any(|it| {
            it.stage.is_open() && (it.passes().contains(id) || it.sources.iter().any(|of| of.snapshot == *id))
        })
    }
}

impl Component for Transfers {
    fn settle(&mut self, cluster: &ClusterState, out: &mut Out) {
        self.deadline = None;
        // A node that has just started may not know that its transfer was superseded.
        if cluster.caught_up && cluster.instances.is_known() {
            for instance in std::mem::take(&mut self.active) {
                self.advance_transfer(cluster, &instance, out);
            }
            if out.has_mutations() {
                return;
            }
            self.settle_failovers(cluster, out);
        }
        self.settle_start_permits(cluster, out);
    }

    fn next_deadline(&self, _: &ClusterState) -> Option<Mono> {
        self.deadline
    }
}

impl Transfers {
    /// Schedules a look at an instance's transfer.
    pub(crate) fn activate(&mut self, instance: InstanceId) {
        self.active.insert(instance);
    }

    fn wake_at(&mut self, at: Mono) {
        self.deadline = Some(self.deadline.map_or(at, |known| known.min(at)));
    }
}

impl Transfers {
    pub(crate) fn generation_answered(
        &mut self,
        cluster: &ClusterState,
        call: GenerationCall,
        answer: Answer,
        out: &mut Out,
    ) {
        match call {
            GenerationCall::Issue(Some(id), instance, transfer) => {
                let response = start_requested(cluster, &instance, *transfer, &answer, out);
                out.reply(id, response);
            }
            GenerationCall::Issue(None, instance, transfer) => {
                self.start_failover(cluster, &instance, *transfer, &answer, out);
            }
            GenerationCall::Start(name, asked) => self.start_permit_answered(cluster, name, asked, &answer, out),
        }
    }
}

fn write_transfer(cluster: &ClusterState, instance: &InstanceId, news: Custody, out: &mut Out) {
    let mut custody = cluster.transfers.all.get(instance).cloned().into_iter().fold(news, Custody::join);
    custody.replaced.retain(|Replaced { node, volume, kept_as }| {
        let is_kept = || cluster.reports.deleted_volumes_on(node).iter().any(|held| Some(held.since) == *kept_as);
        let is_it = |held: &HeldVolume| held.since == volume.since && cluster.is_same_volume(&held.id, &volume.id);
        let is_there = cluster.reports.volumes_on(node).iter().any(is_it) || is_kept();
        cluster.nodes.is_member(node) && (is_there || !cluster.is_up(node))
    });
    let key = DocKey::transfer(instance);
    out.put_document(&key, custody.encode());
}

fn call_generation(call: GenerationCall, command: (InstanceId, u64, Purpose), out: &mut Out) {
    let (instance, known, purpose) = command;
    let command = Command::Generation(GenerationCommand { instance, known, purpose });
    out.call(Call::Generation(call), Question::Propose(command));
}
