//! Client methods for volumes, endpoints, rollback, rebalance and restore.

use crate::OTHER_NODES;
use crate::endpoints::*;
use crate::wire::rebalance::{Rebalance, Rebalanced};
use crate::wire::volumes::{Volume, VolumeDeletion, VolumeUndeletion, VolumesDeleted, VolumesUndeleted, VolumesWanted};
use crate::wire::{Endpoint, Restoration, Revised, Rollback};

methods! {
    /// All volumes.
    volumes() -> Vec<Volume> = LIST_VOLUMES.at([]).awaiting(OTHER_NODES);
    /// All volumes, including the deleted ones that can still be restored.
    volumes_with_deleted() -> Vec<Volume> =
        LIST_VOLUMES.at([]).query(&VolumesWanted { deleted: true }).awaiting(OTHER_NODES);
    /// Restores deleted volumes of a service.
    undelete_volumes(service: &str, which: &VolumeUndeletion) -> VolumesUndeleted =
        UNDELETE_VOLUME.at([service]).body(which);
    /// Deletes volumes of a service.
    delete_volumes(service: &str, which: &VolumeDeletion) -> VolumesDeleted = DELETE_VOLUME.at([service]).query(which);
    /// The ports of a service's ready instances.
    endpoints(name: &str) -> Vec<Endpoint> = LIST_ENDPOINTS.at([name]);
    /// Rolls a service back to an earlier revision.
    roll_back(name: &str, rollback: Rollback) -> Revised = ROLL_BACK_SERVICE.at([name]).body(&rollback);
    /// Moves the instances that are not where placement would put them now.
    rebalance(rebalance: &Rebalance) -> Vec<Rebalanced> = REBALANCE.at([]).body(rebalance);
    /// Restores a deleted service.
    restore_service(name: &str, restoration: Restoration) -> Revised = RESTORE_SERVICE.at([name]).body(&restoration);
}
