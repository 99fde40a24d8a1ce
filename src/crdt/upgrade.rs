//! The documents and the record for upgrades, restarts and power-offs. Pure, plain data.
//!
//! A node of one version reads these from nodes of every later version, so fields may only be added.

use narun_core::ids::NodeKey;
use narun_core::image::Image;
use narun_core::time::Wall;
use narun_core::version::Version;

/// The version that all members are to run. The body of [`DocKey::upgrade`](crate::catalog::DocKey::upgrade), which is
/// empty after a cancellation.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Upgrade {
    /// Random. A retry gets a new ID, which voids the failures and the turns of the earlier attempt.
    #[n(0)]
    pub id: u64,
    #[n(1)]
    pub version: Version,
    /// One for each platform.
    #[n(2)]
    pub binaries: Vec<Image>,
    /// The node that verified the binaries.
    #[n(3)]
    pub author: NodeKey,
    #[n(4)]
    pub at: Wall,
}

/// An order to one process of a node. The body of [`DocKey::node_order`](crate::catalog::DocKey::node_order).
#[derive(Clone, Copy, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Order {
    /// Random.
    #[n(0)]
    pub id: u64,
    #[n(1)]
    pub action: Action,
    /// The start of the process that the order is for. A later process ignores it, so it is never carried out twice.
    #[n(2)]
    pub started_at: Wall,
    #[n(3)]
    pub at: Wall,
}

/// What an [`Order`] asks for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(index_only)]
pub enum Action {
    /// Restart the node's process.
    #[n(0)]
    Restart,
    /// Power off the host once the node is drained and its work has finished.
    #[n(1)]
    PowerOff,
    #[n(2)]
    PowerOffNow,
}

/// A node's record on these subjects. There is none while all fields are empty.
#[derive(Clone, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Report {
    /// Absent once the node's facts show the new version.
    #[n(0)]
    pub progress: Option<Progress>,
    /// The last turn that the node has granted as the ledger's leader, or that it waits for, until that turn has ended.
    #[n(1)]
    pub granted: Option<Turn>,
    /// The last order to power off that this process has accepted.
    #[n(2)]
    pub power_off: Option<PowerOff>,
}

/// How far a node is with an upgrade.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Progress {
    #[n(0)]
    pub upgrade: u64,
    #[n(1)]
    pub stage: Stage,
    /// Why the node has failed, or what it is waiting for.
    #[n(2)]
    pub reason: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(index_only)]
pub enum Stage {
    /// The node fetches the binary and runs its self-test.
    #[n(0)]
    Preparing,
    /// The node waits for its turn.
    #[n(1)]
    Ready,
    /// The node restarts with the new binary, or runs it on trial.
    #[n(2)]
    Switching,
    /// The node runs its old binary.
    #[n(3)]
    Failed,
}

/// The permission for one node to switch.
#[derive(Clone, Copy, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Turn {
    #[n(0)]
    pub upgrade: u64,
    #[n(1)]
    pub node: NodeKey,
}

/// A node's response to an order to power off.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct PowerOff {
    #[n(0)]
    pub order: u64,
    /// Why the host stays on.
    #[n(1)]
    pub error: Option<String>,
}
