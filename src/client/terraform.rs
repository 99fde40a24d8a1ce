//! Client methods for the states of OpenTofu and Terraform.

use std::time::Duration;

use bytes::Bytes;

use crate::endpoints::*;
use crate::wire::terraform::{
    StateLocked, StateLocking, StateRestore, StateWanted, StateWrite, StateWritten, TerraformState,
};
use crate::{Client, ClientError, LEDGER, OTHER_NODES};

/// Minimum timeout of a transfer. The node waits up to a minute for other nodes to copy a state.
const TRANSFERRED_WITHIN: Duration = Duration::from_secs(120);

methods! {
    /// All states, each with its current version.
    states() -> Vec<TerraformState> = LIST_STATES.at([]).awaiting(LEDGER);
    /// One state, with all its versions.
    state(name: &str) -> TerraformState = SHOW_STATE.at([name]).awaiting(LEDGER);
    /// Stores a file as the current version.
    push_state(name: &str, file: Vec<u8>, how: &StateWrite) -> StateWritten =
        PUSH_STATE.at([name]).query(how).bytes(file).at_least(TRANSFERRED_WITHIN).awaiting(OTHER_NODES);
    /// Stores a file from a backup as the current version, and marks the state as possibly incomplete.
    restore_state(name: &str, file: Vec<u8>, how: &StateRestore) -> StateWritten =
        RESTORE_STATE.at([name]).query(how).bytes(file).at_least(TRANSFERRED_WITHIN).awaiting(OTHER_NODES);
    /// Deletes a state with all its versions.
    delete_state(name: &str, how: &StateWrite) -> StateWritten =
        DELETE_STATE.at([name]).query(how).at_least(TRANSFERRED_WITHIN).awaiting(OTHER_NODES);
    /// Releases the lock with this ID.
    unlock_state(name: &str, id: String) -> StateLocked =
        UNLOCK_STATE.at([name]).body(&StateLocking { id, ..StateLocking::default() }).awaiting(LEDGER);
}

impl Client {
    /// The file of one version.
    pub async fn pull_state(&self, name: &str, wanted: &StateWanted) -> Result<Bytes, ClientError> {
        Ok(self.send(PULL_STATE.at([name]).query(wanted).at_least(TRANSFERRED_WITHIN).awaiting(OTHER_NODES)).await?.1)
    }
}
