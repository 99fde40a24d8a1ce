//! Applies the voter changes that `ledger::voters` requests, one at a time, each in its own task. Shell.
//!
//! A new voter first catches up as a learner. A failed change is abandoned and requested again.
//!
//! After `narun ledger recover` there may be two groups: the new one, and voters of the old one that came back. If
//! neither needs the other's nodes, they would never communicate. The leader therefore regularly asks the members
//! whether they lead another group. Of the two leaders, the one with the lower log index (ignoring small differences)
//! becomes a learner of the other; a recovery raises the index far beyond any old one.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::{AsyncRuntime, ChangeMembers, Raft};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use narun_core::ids::NodeKey;
use narun_core::shell_error::ShellError;
use narun_core::temporary;

use super::network::Wire;
use super::runtime::SeededRuntime;
use super::status_of;
use super::store::MachineStore;
use super::types::TypeConfig;
use crate::voters::{self, Candidate, VoterChange};

/// How long a node may take to catch up, allowing for a large snapshot over a slow link. After that, another node is
/// tried.
const CATCH_UP_WITHIN: Duration = Duration::from_secs(60);

/// Timeout for the two steps of a change: the joint configuration, then the new one. If they take longer, the majority
/// is lost.
const CHANGE_WITHIN: Duration = Duration::from_secs(10);

/// The search for another group's leader: its interval, the members queried per round, and the timeout per query.
const RIVALS_EVERY: Duration = Duration::from_secs(5);
const ASKED_MAX: usize = 8;
const ANSWERED_WITHIN: Duration = Duration::from_secs(1);

/// A recovery raises log indices by 2^32, so these low bits do not distinguish two groups.
const RECOVERED_BITS: u32 = 31;

/// The leader's view of the group, and the change in progress.
pub(super) struct VoterChanges {
    raft: Raft<TypeConfig, MachineStore>,
    wire: Arc<dyn Wire>,
    change: Option<JoinHandle<()>>,
    /// When members were last queried, and how many have been queried so far.
    asked: Option<(Instant, usize)>,
}

struct CurrentGroup {
    voters: BTreeSet<NodeKey>,
    learners: BTreeSet<NodeKey>,
    /// Whether the group is in a joint configuration, because a leader did not finish a change.
    is_joint: bool,
}

impl VoterChanges {
    pub(super) fn new(raft: Raft<TypeConfig, MachineStore>, wire: Arc<dyn Wire>) -> Self {
        Self { raft, wire, change: None, asked: None }
    }

    /// The voters. During a change, the new set.
    pub(super) fn voters(&self) -> BTreeSet<NodeKey> {
        self.current().voters
    }

    fn current(&self) -> CurrentGroup {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let sets = membership.get_joint_config();
        CurrentGroup {
            voters: sets.last().cloned().unwrap_or_default(),
            learners: membership.learner_ids().collect(),
            is_joint: sets.len() > 1,
        }
    }

    /// Aborts the change in progress because this node has lost leadership. The next leader completes the change.
    pub(super) fn stop(&mut self) {
        if let Some(change) = self.change.take() {
            change.abort();
        }
    }

    /// Starts the next change, if one is due and none is in progress.
    pub(super) fn advance(&mut self, members: &[Candidate], own: &NodeKey) {
        if self.change.as_ref().is_some_and(|change| !change.is_finished()) || members.is_empty() {
            return;
        }
        let current = self.current();
        // A leader that has removed itself is about to step down, and must not change the group again.
        if !current.is_joint && !current.voters.contains(own) {
            return;
        }
        let change = match voters::next(members, &current.voters, own) {
            // First complete a change that an earlier leader left unfinished.
            _ if current.is_joint => VoterChange::default(),
            Some(change) => change,
            None if current.learners.is_empty() => return self.look_for_rivals(members, &current, *own),
            None => VoterChange::default(),
        };
        let raft = self.raft.clone();
        let task = async move {
            if let Err(cause) = carry_out(&raft, current, change).await {
                tracing::warn!(%cause, "cannot change the ledger's voters");
            }
        };
        // Spawned by openraft's runtime, so that its random numbers come from the seed.
        self.change = Some(SeededRuntime::spawn(task));
    }
}

impl VoterChanges {
    /// Makes the leader of another group a learner of this one, if there is such a group.
    fn look_for_rivals(&mut self, members: &[Candidate], current: &CurrentGroup, own: NodeKey) {
        let (last, before) = self.asked.unzip();
        if last.is_some_and(|last: Instant| last.elapsed() < RIVALS_EVERY) {
            return;
        }
        let others = members.iter().filter(|one| one.down_for.is_none() && !current.voters.contains(&one.node));
        let others: Vec<NodeKey> = others.map(|one| one.node).collect();
        let before = before.unwrap_or(0);
        self.asked = Some((Instant::now(), before + ASKED_MAX));
        if others.is_empty() {
            return;
        }
        let asked: BTreeSet<NodeKey> =
            others.iter().cycle().skip(before % others.len()).take(ASKED_MAX).copied().collect();
        let (raft, wire) = (self.raft.clone(), self.wire.clone());
        self.change = Some(SeededRuntime::spawn(async move {
            let ask = |node| {
                let wire = wire.clone();
                async move { (node, status_of(&*wire, node, ANSWERED_WITHIN).await) }
            };
            let answers = join_all(asked.into_iter().map(ask)).await;
            let applied = raft.metrics().borrow_watched().last_applied.map_or(0, |last| last.index);
            let rank = |applied: u64, leader| (applied >> RECOVERED_BITS, leader);
            for (node, answer) in answers {
                let Ok(Some(theirs)) = answer else { continue };
                let leads = theirs.leader == Some(node) && !theirs.voters.contains(&own);
                if leads && rank(theirs.applied, node) < rank(applied, own) {
                    tracing::warn!(node = %node.short(), "node leads a separate ledger, as happens after a recovery; making it follow this ledger");
                    let follows = tokio::time::timeout(CATCH_UP_WITHIN, raft.add_learner(node, (), true)).await;
                    if !matches!(follows, Ok(Ok(_))) {
                        tracing::warn!(node = %node.short(), "node is not following this ledger yet");
                    }
                }
            }
        }));
    }
}

impl Drop for VoterChanges {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Applies one change. An empty change only cleans up: it completes an unfinished change, or removes learners.
async fn carry_out(
    raft: &Raft<TypeConfig, MachineStore>,
    current: CurrentGroup,
    change: VoterChange,
) -> Result<(), ShellError> {
    for node in &change.join {
        let added = tokio::time::timeout(CATCH_UP_WITHIN, raft.add_learner(*node, (), true)).await;
        let failed = match added {
            Ok(Ok(_)) => continue,
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("{} did not catch up within {} s", node.short(), CATCH_UP_WITHIN.as_secs()),
        };
        let learners = ChangeMembers::RemoveNodes(change.join.clone());
        // Report the first error. The next change removes any remaining learners.
        let _ = tokio::time::timeout(CHANGE_WITHIN, raft.change_membership(learners, false)).await;
        return Err(ShellError::Temporary(failed));
    }
    let kept: BTreeSet<NodeKey> = current.voters.union(&change.join).copied().collect();
    let wanted: BTreeSet<NodeKey> = kept.difference(&change.leave).copied().collect();
    let changes = match change == VoterChange::default() && !current.is_joint {
        true => ChangeMembers::RemoveNodes(current.learners),
        false => ChangeMembers::ReplaceAllVoters(wanted.clone()),
    };
    match tokio::time::timeout(CHANGE_WITHIN, raft.change_membership(changes, false)).await {
        Ok(Ok(_)) => {
            let names: Vec<String> = wanted.iter().map(NodeKey::short).collect();
            tracing::info!(voters = %names.join(" "), "changed the ledger's voters");
            Ok(())
        }
        Ok(Err(error)) => Err(ShellError::temporary(error)),
        Err(_) => Err(temporary!("no majority within {} s", CHANGE_WITHIN.as_secs())),
    }
}
