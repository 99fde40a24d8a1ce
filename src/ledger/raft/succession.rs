//! Starts an election early when the leader's process is gone. Shell.
//!
//! A follower refuses to vote for the length of the leader's lease ([`ELECTION_MAX`]), and openraft then waits for an
//! election timeout, in case the leader is only slow. A leader that has no connection and accepts none is not slow, so
//! this task skips the timeout. The voters take turns, which prevents the split vote that the random timeout would.
//!
//! The lease is never shortened. A leader renews sessions until its lease ends, and singletons rely on there being no
//! other leader before then. The election starts with a pre-vote, so a voter that alone has lost its connection does
//! not disturb the leader.

use std::sync::Arc;
use std::time::Duration;

use openraft::Raft;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use narun_core::ids::NodeKey;

use super::rollback::{DiskState, RollbackGuard};
use super::serve::RaftServer;
use super::store::MachineStore;
use super::timing::Timing;
use super::types::{ELECTION_MAX, TypeConfig};

/// How long the first voter waits after its lease on the leader has ended. The others may have received the leader's
/// last message slightly later.
const FIRST_TURN_AFTER: Duration = Duration::from_millis(30);

/// The time between the turns of two voters: two round trips and a sync. The last of four turns comes before the
/// shortest election timeout.
const TURN: Duration = Duration::from_millis(120);

pub(super) struct Succession {
    pub(super) own: NodeKey,
    pub(super) raft: Raft<TypeConfig, MachineStore>,
    pub(super) server: Arc<RaftServer>,
    pub(super) guard: Arc<RollbackGuard>,
    pub(super) timing: Arc<Timing>,
    /// The last leader that a request found to be down. Changes with each such request.
    pub(super) down: watch::Receiver<Option<NodeKey>>,
}

/// What this voter knows of a leader. It changes with any message from a leader, and with any election.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Following {
    term: u64,
    heard: Instant,
    /// How many voters take their turn before this one.
    place: u32,
}

impl Succession {
    /// Runs until `end`, or until the ledger is dropped.
    pub(super) async fn run(mut self, end: CancellationToken) {
        tokio::select! {
            biased;
            () = end.cancelled() => {}
            () = self.take_turns() => {}
        }
    }

    async fn take_turns(&mut self) {
        // One attempt for each loss of a leader. If it fails, the election timeout applies.
        let mut attempted = None;
        while self.down.changed().await.is_ok() {
            let Some(leader) = *self.down.borrow_and_update() else { continue };
            let Some(following) = self.following(leader).filter(|it| Some(*it) != attempted) else { continue };
            let stretch = self.timing.stretch();
            let lease_ends = (following.heard + ELECTION_MAX * stretch).max(Instant::now());
            sleep_until(lease_ends + (FIRST_TURN_AFTER + TURN * following.place) * stretch).await;
            if self.following(leader) == Some(following) && self.guard.disk_state() == DiskState::Sound {
                attempted = Some(following);
                tracing::info!(leader = %leader.short(), "the ledger's leader is down; starting an election");
                // This fails only if Raft has stopped, which the leader task reports.
                let _ = self.raft.trigger().elect(true).await;
            }
        }
    }

    /// `None` unless this node is a voter that follows `leader`.
    fn following(&self, leader: NodeKey) -> Option<Following> {
        let heard = self.server.last_contact()?;
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let others = metrics.membership_config.membership().voter_ids().filter(|voter| *voter != leader);
        let (place, _) = (0..).zip(others).find(|(_, voter)| *voter == self.own)?;
        (metrics.current_leader == Some(leader)).then_some(Following { term: metrics.current_term, heard, place })
    }
}
