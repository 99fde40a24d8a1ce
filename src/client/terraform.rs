//! Client methods for the states of OpenTofu and Terraform.

use std::time::Duration;

use bytes::Bytes;
use hyper::Method;

use crate::wire::terraform::{StateLocked, StateLocking, StateWanted, StateWrite, StateWritten, TerraformState};
use crate::{Client, ClientError, LEDGER, broken, decode, empty, escaped, full, query_of};

/// Minimum timeout of a transfer. The node waits up to a minute for other nodes to copy a state.
const TRANSFERRED_WITHIN: Duration = Duration::from_secs(120);

fn path(name: &str, rest: &str) -> String {
    format!("/v1/states/{}{rest}", escaped(name))
}

impl Client {
    /// All states, each with its current version.
    pub async fn states(&self) -> Result<Vec<TerraformState>, ClientError> {
        self.awaiting(LEDGER).get("/v1/states").await
    }

    /// One state, with all its versions.
    pub async fn state(&self, name: &str) -> Result<TerraformState, ClientError> {
        self.awaiting(LEDGER).get(&path(name, "")).await
    }

    /// The file of one version.
    pub async fn pull_state(&self, name: &str, wanted: &StateWanted) -> Result<Bytes, ClientError> {
        self.transferring().send(Method::GET, &path(name, &format!("/content?{}", query_of(wanted))), empty()).await
    }

    /// Stores a file as the current version.
    pub async fn push_state(&self, name: &str, file: Vec<u8>, how: &StateWrite) -> Result<StateWritten, ClientError> {
        let path = path(name, &format!("/content?{}", query_of(how)));
        decode(&self.transferring().send(Method::POST, &path, full(file)).await?)
    }

    /// Deletes a state with all its versions.
    pub async fn delete_state(&self, name: &str, how: &StateWrite) -> Result<StateWritten, ClientError> {
        decode(&self.transferring().send(Method::DELETE, &path(name, &format!("?{}", query_of(how))), empty()).await?)
    }

    /// Releases the lock with this ID.
    pub async fn unlock_state(&self, name: &str, id: String) -> Result<StateLocked, ClientError> {
        let body = serde_json::to_vec(&StateLocking { id, ..StateLocking::default() }).map_err(broken)?;
        decode(&self.awaiting(LEDGER).send(Method::DELETE, &path(name, "/lock"), full(body)).await?)
    }

    fn transferring(&self) -> Self {
        Self { timeout: self.timeout.max(TRANSFERRED_WITHIN), ..self.awaiting("other nodes") }
    }
}
