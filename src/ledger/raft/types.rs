//! Types and settings for openraft. Shell.
//!
//! openraft draws its random election timeouts from the task that it runs in. To make elections reproducible from a
//! seed, everything that starts or calls openraft runs in a [`super::runtime::scope`].
//!
//! The times here apply to a healthy cluster. `slowness` stretches them while the voters respond late.

use std::time::Duration;

use openraft::impls::leader_id_std;
use openraft::{Config, SnapshotPolicy};

use narun_core::ids::NodeKey;

use super::runtime::SeededRuntime;
use crate::command::{Reply, Stamped};

openraft::declare_raft_types!(
    /// One entry for each command. A term has at most one leader, as in the Raft paper, so that term and index identify
    /// an entry.
    pub TypeConfig:
        D = Stamped,
        R = Reply,
        NodeId = NodeKey,
        Node = (),
        LeaderId = leader_id_std::LeaderId<u64, NodeKey>,
        AsyncRuntime = SeededRuntime,
);

/// Term and index.
pub type LogId = openraft::alias::LogIdOf<TypeConfig>;
/// The node that got a vote, with the term.
pub type Vote = openraft::alias::VoteOf<TypeConfig>;
pub type Entry = openraft::alias::EntryOf<TypeConfig>;
/// The content of an entry.
pub type Payload = openraft::alias::PayloadOf<TypeConfig>;
/// Voters and learners.
pub type Membership = openraft::Membership<NodeKey, ()>;
/// A membership with the entry that set it.
pub type StoredMembership = openraft::alias::StoredMembershipOf<TypeConfig>;
/// What a snapshot covers.
pub type SnapshotMeta = openraft::alias::SnapshotMetaOf<TypeConfig>;
/// What a snapshot covers, with the encoded state machine.
pub type Snapshot = openraft::alias::SnapshotOf<TypeConfig, bytes::Bytes>;

pub fn log_id(term: u64, index: u64) -> LogId {
    openraft::LogId { leader_id: openraft::alias::CommittedLeaderIdOf::<TypeConfig>::new(term), index }
}

/// The interval of a leader's heartbeats. One interval, delayed by a fifth as openraft may do, fits in the shortest
/// election timeout. If a heartbeat is lost, a voter may start a pre-vote, which the others reject because they are in
/// contact with the leader. openraft wakes five times per interval, which is most of an idle voter's cost.
pub const HEARTBEAT: Duration = Duration::from_millis(300);

/// Minimum election timeout.
pub const ELECTION_MIN: Duration = Duration::from_millis(500);

/// Maximum election timeout; each voter draws its own. This is also the leader's lease after a majority has responded.
pub const ELECTION_MAX: Duration = Duration::from_millis(1_000);

/// Applied entries between two snapshots. At about 300 bytes each, the log reaches about a megabyte, which a restart
/// applies quickly.
pub const SNAPSHOT_EVERY: u64 = 4_096;

/// Entries kept in the log after a snapshot. A voter that was briefly offline receives these instead of the snapshot.
pub const ENTRIES_KEPT: u64 = 1_024;

/// Maximum entries in one message. [`super::store::APPEND_LEN_MAX`] limits their size.
const ENTRIES_MAX: u64 = 1_024;

/// Delay between attempts to reach a voter: the heartbeat interval.
const BACKOFF: &str = "300ms";

/// A leader without a majority alternates between silence and heartbeats, each for this long. During the silence, its
/// followers can elect another leader. openraft requires at least twice the longest election timeout.
const PROBE: Duration = Duration::from_millis(2_500);

pub fn config(snapshot_every: u64, entries_kept: u64) -> Config {
    let millis = |span: Duration| u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
    Config {
        cluster_name: "narun".into(),
        heartbeat_interval: millis(HEARTBEAT),
        election_timeout_min: millis(ELECTION_MIN),
        election_timeout_max: millis(ELECTION_MAX),
        max_payload_entries: ENTRIES_MAX,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(snapshot_every),
        max_in_snapshot_log_to_keep: entries_kept,
        // A learner has caught up when it is behind by less than one message.
        replication_lag_threshold: ENTRIES_MAX,
        install_snapshot_timeout: millis(super::network::SNAPSHOT_WITHIN),
        // Otherwise a partitioned voter would raise the term when it returns, and depose a healthy leader.
        enable_pre_vote: Some(true),
        // A leader sends entries before they are on its own disk. If it lost them and continued in the same term, it
        // would reuse their indices, and a follower with the old entries could not detect it.
        enable_leader_restore: Some(false),
        // A majority may receive from a leader that does not receive from a majority. That leader would prevent them
        // from electing another.
        quorum_loss_probe_interval: Some(millis(PROBE)),
        backoff: BACKOFF.into(),
        // `rollback` enables elections once it has checked the disk.
        enable_elect: false,
        ..Config::default()
    }
}
