//! Enters this node's turn in the ledger before the node switches. Pure.
//!
//! A leader grants turns by gossip, so a leader that is cut off and its successor can each grant one. Only one of the
//! two nodes gets its turn into the log. Only a user's retry ends the turn of a node that is down or cut off.

use std::time::Duration;

use narun_core::time::Mono;
use narun_crdt::upgrade::{Turn, Upgrade};
use narun_ledger_core::command::{Command, Reply};
use narun_ledger_core::question::{Answer, Question};

use super::NodeState;
use crate::ClusterState;
use crate::ledger_calls::Call;
use crate::out::Out;
use crate::upgrades::Upgrades;

/// The pause after a request that the ledger has not applied, for example during an election.
const RETRY_AFTER: Duration = Duration::from_millis(250);

/// What this process knows about the ledger's last turn.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Permit {
    #[default]
    Unknown,
    Asked,
    RetryAt(Mono),
    Last(Turn),
}

impl Permit {
    pub(super) fn next_deadline(self, now: Mono) -> Option<Mono> {
        if let Self::RetryAt(at) = self { Some(at).filter(|at| *at > now) } else { None }
    }
}

impl Upgrades {
    /// Whether the ledger has entered this node's turn. If not, requests that once the last turn has ended.
    pub(super) fn take_turn(&mut self, cluster: &ClusterState, out: &mut Out) -> bool {
        let Some(upgrade) = &cluster.upgrades.current else { return false };
        let turn = Turn { upgrade: upgrade.id, node: cluster.me };
        let after = match self.permit {
            _ if bug!(TurnsNotOrdered) => return true,
            Permit::Last(last) if last == turn => return true,
            Permit::Last(last) if cluster.is_unfinished(upgrade, last) => return false,
            Permit::Asked => return false,
            Permit::RetryAt(at) if at > cluster.now.mono => return false,
            Permit::Last(last) => Some(last),
            Permit::Unknown | Permit::RetryAt(_) => None,
        };
        self.permit = Permit::Asked;
        out.call(Call::Turn, Question::Propose(Command::TakeTurn { turn, after }));
        false
    }

    pub(crate) fn turn_answered(&mut self, cluster: &ClusterState, answer: &Answer) {
        self.is_active = true;
        self.permit = match answer {
            Answer::Applied { reply: Reply::Turn(last), .. } => Permit::Last(*last),
            _ => Permit::RetryAt(cluster.now.mono + RETRY_AFTER),
        };
    }

    /// The open turn that this node waits for in the ledger. This node announces that turn, because the record of the
    /// leader that granted it may be lost.
    pub(super) fn awaited_turn(&self, cluster: &ClusterState, upgrade: &Upgrade) -> Option<Turn> {
        let Permit::Last(last) = self.permit else { return None };
        (last.upgrade == upgrade.id && last.node != cluster.me && cluster.is_unfinished(upgrade, last)).then_some(last)
    }
}

impl ClusterState {
    /// Whether the node of a turn may still switch, or be on trial. A retry skips the nodes that are down.
    pub(super) fn is_unfinished(&self, upgrade: &Upgrade, turn: Turn) -> bool {
        self.nodes.is_member(&turn.node)
            && match self.node_state(upgrade, &turn.node) {
                NodeState::Done | NodeState::Failed | NodeState::Unsupported => false,
                NodeState::Switching => true,
                NodeState::Down | NodeState::Preparing | NodeState::Ready => turn.upgrade == upgrade.id,
            }
    }
}
