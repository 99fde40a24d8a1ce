//! Client methods for upgrades, restarts and power-offs.

use std::time::Duration;

use crate::endpoints::*;
use crate::wire::upgrade::{
    NewUpgrade, NodeOrdered, PowerOffStatus, PowerOffWanted, Upgrade, UpgradeCancelled, UpgradeStarted,
};

/// Minimum timeout of the start of an upgrade, in which the node reads and hashes all binaries.
const VERIFIED_WITHIN: Duration = Duration::from_secs(300);

methods! {
    /// The cluster's latest upgrade.
    upgrade_status() -> Upgrade = SHOW_UPGRADE.at([]);
    /// Starts or retries an upgrade to binaries that have been uploaded.
    start_upgrade(new: &NewUpgrade) -> UpgradeStarted =
        START_UPGRADE.at([]).body(new).at_least(VERIFIED_WITHIN).awaiting("the verification");
    /// Lets no further node switch.
    cancel_upgrade() -> UpgradeCancelled = CANCEL_UPGRADE.at([]);
    /// Tells a node to restart its process.
    restart_node(name: &str) -> NodeOrdered = RESTART_NODE.at([name]);
    /// Tells a node to power off its host.
    power_off_node(name: &str, now: bool) -> NodeOrdered = POWER_OFF_NODE.at([name]).query(&PowerOffWanted { now });
    /// A node's response to its last order to power off.
    power_off_status(name: &str) -> PowerOffStatus = SHOW_POWER_OFF.at([name]);
}
