//! Gives each slot of a volume's backup schedule to one node. Pure.
//!
//! Two nodes have the same volume after a partition or during a move. Only the first to claim a slot takes its
//! snapshot. That node may repeat the claim, because it knows from the catalog whether the snapshot exists.

use std::time::Duration;

use narun_core::ids::{NodeKey, VolumeId};

use super::{Entry, Machine};
use crate::command::{CommandError, Reply};
use crate::time::{LedgerTime, Slot};

/// How long a claim is remembered. Other nodes have learned of its snapshot long before.
const REMEMBERED_FOR: Duration = Duration::from_secs(7 * 86_400);

/// Maximum volumes with a claim: one for each service that narun is designed for, ten times over.
const CLAIMS_MAX: usize = 100_000;

/// The last claim for a volume.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub(super) struct BackupClaim {
    #[n(0)]
    slot: Slot,
    #[n(1)]
    node: NodeKey,
    #[n(2)]
    at: LedgerTime,
}

impl Machine {
    pub(super) fn claim_backup(
        &mut self,
        entry: Entry,
        volumes: &[VolumeId],
        slot: Slot,
        node: NodeKey,
    ) -> Result<Reply, CommandError> {
        let claims = &mut self.state.backups;
        claims.retain(|_, claim| entry.time < claim.at + REMEMBERED_FOR);
        // A node's own later slot does not count: its clock was ahead, and has been corrected.
        let mut known = volumes.iter().filter_map(|volume| claims.get(volume));
        if let Some(taken) = known.find(|claim| claim.node != node && claim.slot >= slot) {
            return Err(CommandError::Cursor(taken.slot));
        }
        if claims.len() + volumes.len() > CLAIMS_MAX {
            return Err(CommandError::Full);
        }
        claims.extend(volumes.iter().map(|volume| (volume.clone(), BackupClaim { slot, node, at: entry.time })));
        Ok(Reply::Done)
    }
}

#[cfg(test)]
mod tests {
    use narun_core::ids::InstanceId;
    use narun_core::time::Wall;

    use super::*;

    #[test]
    fn a_slot_belongs_to_the_first_node_that_claims_it() {
        let instance = InstanceId { service: "db".parse().unwrap(), index: 0 };
        let volumes = [VolumeId { instance, origin: 0, name: "data".parse().unwrap() }];
        let mut machine = Machine::default();
        let entry = Entry { index: 1, time: LedgerTime::default(), wall: Wall(0) };
        let mut claim = |slot, node| machine.claim_backup(entry, &volumes, Slot(slot), NodeKey([node; 32])).is_ok();
        assert!(claim(10, 1) && claim(10, 1));
        assert!(!claim(10, 2) && !claim(9, 2));
        assert!(claim(11, 2) && !claim(11, 1));
    }
}
