//! Restores, moves and failovers of an instance's volumes, as the catalog records them. Pure.
//!
//! Several nodes write an instance's document, so no single revision is current: the state is the
//! [join](Custody::join) of all revisions. A later generation wins, and within a transfer the later [`Stage`].

use std::collections::BTreeSet;

use minicbor::{Decode, Encode};

use narun_core::ids::{NodeKey, NodeName, VolumeName};
use narun_core::time::Wall;

use crate::document::Content;
use crate::roster::HeldVolume;
use crate::snapshot::SnapshotId;

/// Everything that is recorded about the transfers of one instance.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[cbor(map)]
pub struct Custody {
    /// The transfer of the highest generation.
    #[n(0)]
    pub latest: Transfer,
    /// The latest transfer that has reached [`Stage::Switched`]. It determines where the data is.
    #[n(1)]
    pub switched: Option<Transfer>,
    /// The volumes that finished transfers have left behind on other nodes.
    #[n(2)]
    pub replaced: BTreeSet<Replaced>,
}

/// One restore, move or failover. The derived order is the order of precedence.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
#[cbor(map)]
pub struct Transfer {
    #[n(0)]
    pub generation: u64,
    /// A random ID. It breaks ties between generations that were issued without the ledger.
    #[n(1)]
    pub id: SnapshotId,
    #[n(2)]
    pub stage: Stage,
    #[n(3)]
    pub kind: Kind,
    /// The origin of the service.
    #[n(4)]
    pub origin: u32,
    /// The node of the instance before the transfer, if that was a member.
    #[n(5)]
    pub from: Option<NodeKey>,
    /// Its name, which a specification may still have after the node's removal.
    #[n(6)]
    pub from_name: Option<NodeName>,
    #[n(7)]
    pub to: NodeKey,
    #[n(8)]
    pub started: Wall,
    #[n(9)]
    pub sources: Vec<Source>,
    /// The boot counter of `from` when it took the last snapshot of a move.
    #[n(10)]
    pub boot: u64,
    /// The volumes on `to` that make way. Any other volume of that name is the new one.
    #[n(11)]
    pub displaced: Vec<HeldVolume>,
    /// Why the transfer has failed or was cancelled.
    #[n(12)]
    pub reason: Option<String>,
    /// For a move of volumes that have started empty, the snapshots of the lost data that they have replaced.
    #[n(13)]
    #[cbor(default)]
    pub lost: Vec<SnapshotId>,
    /// For a failover, the snapshots that it or its failed predecessors could not read.
    #[n(14)]
    #[cbor(default)]
    pub unreadable: Vec<SnapshotId>,
    /// For a failover, the time of its oldest snapshot. Later writes are lost.
    #[n(15)]
    pub data_at: Option<Wall>,
    /// Whether `from` was still a member at the release, so that the instance may have returned to the volumes there.
    #[n(16)]
    #[cbor(default)]
    pub may_return: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
#[cbor(index_only)]
pub enum Kind {
    #[n(0)]
    Restore,
    #[n(1)]
    Move,
    #[n(2)]
    Failover,
}

/// The progress of a transfer, with the node that acts. Only a move has the first three stages.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
#[cbor(index_only)]
pub enum Stage {
    /// `from` takes a snapshot while the instance runs.
    #[n(0)]
    Copying,
    /// `to` unpacks that snapshot.
    #[n(1)]
    Preloading,
    /// `from` stops the instance and takes another snapshot.
    #[n(2)]
    Stopping,
    /// `to` unpacks the final snapshots beside its volumes.
    #[n(3)]
    Loading,
    /// One node decides on the switch: `from` for a move, otherwise `to`.
    #[n(4)]
    Loaded,
    #[n(5)]
    Failed,
    #[n(6)]
    Cancelled,
    /// `to` puts the new volumes in place. This outranks a concurrent failure or cancellation.
    #[n(7)]
    Switched,
    /// The instance belongs on `to`.
    #[n(8)]
    Done,
    /// `to` has deleted the volumes since.
    #[n(9)]
    Released,
}

/// The snapshot from which a volume is filled.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
#[cbor(map)]
pub struct Source {
    #[n(0)]
    pub volume: VolumeName,
    #[n(1)]
    pub snapshot: SnapshotId,
    /// The name of the volume in the snapshot, which may be of another service.
    #[n(2)]
    pub taken_from: VolumeName,
}

/// A volume of an earlier generation, which its node must set aside.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
#[cbor(map)]
pub struct Replaced {
    #[n(0)]
    pub node: NodeKey,
    #[n(1)]
    pub volume: HeldVolume,
    /// Set if the node was lost, so that the volume may have writes that no snapshot has. It is then set aside under
    /// this time, and kept until a user deletes it.
    #[n(2)]
    pub kept_as: Option<Wall>,
}

impl Custody {
    /// The state that consists of one transfer.
    pub fn of(transfer: Transfer) -> Self {
        let switched = Some(transfer.clone()).filter(|transfer| transfer.stage >= Stage::Switched);
        Self { latest: transfer, switched, replaced: BTreeSet::new() }
    }

    /// The state of a document. `None` if this version can read none of its revisions.
    pub fn read(content: &Content) -> Option<Self> {
        content.revisions.values().filter_map(|body| minicbor::decode(body).ok()).reduce(Self::join)
    }

    /// Combines two states. The order of the arguments does not matter.
    #[must_use]
    pub fn join(self, other: Self) -> Self {
        Self {
            latest: self.latest.max(other.latest),
            switched: self.switched.max(other.switched),
            replaced: &self.replaced | &other.replaced,
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        minicbor::to_vec(self).expect("writing to a vector cannot fail")
    }

    /// The transfer that has work left.
    pub fn open(&self) -> Option<&Transfer> {
        [Some(&self.latest), self.switched.as_ref()].into_iter().flatten().find(|transfer| transfer.stage.is_open())
    }
}

impl Transfer {
    /// The IDs of the two snapshots of a move.
    pub fn passes(&self) -> [SnapshotId; 2] {
        let mut last = self.id;
        last.0[0] ^= 1;
        [self.id, last]
    }
}

impl Kind {
    /// The word in JSON and messages.
    pub fn word(self) -> &'static str {
        match self {
            Self::Restore => "restore",
            Self::Move => "move",
            Self::Failover => "failover",
        }
    }
}

impl Stage {
    pub fn is_open(self) -> bool {
        self <= Self::Loaded || self == Self::Switched
    }

    /// Whether the instance must not run.
    pub fn holds_instance(self) -> bool {
        self.is_open() && self >= Self::Stopping
    }

    /// The word in JSON.
    pub fn word(self) -> &'static str {
        match self {
            Self::Copying | Self::Preloading => "copying",
            Self::Stopping => "stopping",
            Self::Loading => "loading",
            Self::Loaded | Self::Switched => "switching",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
            Self::Done | Self::Released => "done",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(generation: u64, stage: Stage) -> Custody {
        Custody::of(Transfer {
            generation,
            id: SnapshotId([0; 6]),
            stage,
            kind: Kind::Move,
            origin: 0,
            from: None,
            from_name: None,
            to: NodeKey([1; 32]),
            started: Wall(1),
            sources: Vec::new(),
            boot: 0,
            displaced: Vec::new(),
            reason: None,
            lost: Vec::new(),
            unreadable: Vec::new(),
            data_at: None,
            may_return: false,
        })
    }

    #[test]
    fn a_switch_outranks_a_concurrent_cancellation() {
        let (switched, cancelled) = (at(1, Stage::Switched), at(1, Stage::Cancelled));
        assert_eq!(switched.clone().join(cancelled.clone()), switched);
        assert_eq!(cancelled.join(switched.clone()), switched);
    }

    #[test]
    fn a_failed_transfer_does_not_hide_a_switch_that_its_author_had_not_seen() {
        let joined = at(2, Stage::Failed).join(at(1, Stage::Switched));
        assert_eq!((joined.latest.generation, joined.open().map(|open| open.generation)), (2, Some(1)));
        assert_eq!(minicbor::decode::<Custody>(&joined.encode()).unwrap(), joined);
    }
}
