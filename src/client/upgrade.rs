//! Client methods for upgrades, restarts and power-offs.

use std::time::Duration;

use hyper::Method;
use serde_json::json;

use crate::wire::upgrade::{NewUpgrade, NodeOrdered, PowerOffStatus, Upgrade, UpgradeCancelled, UpgradeStarted};
use crate::{Client, ClientError, decode, empty, escaped};

/// Minimum timeout of the start of an upgrade, in which the node reads and hashes all binaries.
const VERIFIED_WITHIN: Duration = Duration::from_secs(300);

impl Client {
    /// The cluster's latest upgrade.
    pub async fn upgrade_status(&self) -> Result<Upgrade, ClientError> {
        self.get("/v1/upgrade").await
    }

    /// Starts or retries an upgrade to binaries that have been uploaded.
    pub async fn start_upgrade(&self, new: &NewUpgrade) -> Result<UpgradeStarted, ClientError> {
        let patient = Self { timeout: self.timeout.max(VERIFIED_WITHIN), ..self.awaiting("the verification") };
        patient.post("/v1/upgrade", new).await
    }

    /// Lets no further node switch.
    pub async fn cancel_upgrade(&self) -> Result<UpgradeCancelled, ClientError> {
        decode(&self.send(Method::DELETE, "/v1/upgrade", empty()).await?)
    }

    /// Tells a node to restart its process.
    pub async fn restart_node(&self, name: &str) -> Result<NodeOrdered, ClientError> {
        self.post(&format!("/v1/nodes/{}/restart", escaped(name)), &json!({})).await
    }

    /// Tells a node to power off its host.
    pub async fn power_off_node(&self, name: &str, now: bool) -> Result<NodeOrdered, ClientError> {
        self.post(&format!("/v1/nodes/{}/poweroff?now={now}", escaped(name)), &json!({})).await
    }

    /// A node's response to its last order to power off.
    pub async fn power_off_status(&self, name: &str) -> Result<PowerOffStatus, ClientError> {
        self.get(&format!("/v1/nodes/{}/poweroff", escaped(name))).await
    }
}
