//! The ledger's status: its voters, its leader, and whether cron specs can fire. Wiring; the evaluation is pure.

use std::time::Duration;

use axum::Json;

use narun_client::wire::cron::{Ledger, Voter};
use narun_client::wire::states;
use narun_core::ids::NodeKey;
use narun_engine::view::{NodeStatus, View, name_of};
use narun_ledger::question::{Answer, LedgerStatus, Question};

use crate::state::{ApiState, State};

/// How long a node without a leader waits for other nodes to report the ledger's status. It is slightly longer than the
/// time spent on nodes that know no more than this one, and short because `narun status` waits for it, most often when
/// much of the cluster is down.
const ASK_WITHIN: Duration = Duration::from_millis(1_500);

/// `GET /v1/ledger`
pub(crate) async fn standing(State(state): State<ApiState>) -> Json<Ledger> {
    Json(ledger(&state).await)
}

/// The ledger's status: the local one if this node is in the group and has a leader, otherwise that of a node that
/// does. A former voter is not notified of its removal, and would report an outdated voter set.
pub(crate) async fn ledger(state: &ApiState) -> Ledger {
    let own = state.ledger.standing();
    let standing = if own.leader.is_none() {
        match tokio::time::timeout(ASK_WITHIN, state.ledger.ask(Question::Status)).await {
            Ok(Answer::Status(standing)) => standing,
            Ok(_) | Err(_) => own,
        }
    } else {
        own
    };
    judge(&state.node.view(), &standing)
}

/// Derives the status from the voters, the leader and their reachability.
fn judge(view: &View, standing: &LedgerStatus) -> Ledger {
    let voters: Vec<Voter> = standing.voters.iter().map(|key| voter(view, key)).collect();
    let is_in_reach = |voter: &&Voter| matches!(voter.status, states::NodeStatus::Alive | states::NodeStatus::Suspect);
    let number = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
    let (quorum, in_reach) = (number(voters.len() / 2 + 1), number(voters.iter().filter(is_in_reach).count()));
    let why = if voters.is_empty() {
        Some("no ledger voter has responded to this node".to_owned())
    } else if in_reach < quorum {
        Some(format!("{in_reach} of {} voters are reachable, but the quorum is {quorum}", voters.len()))
    } else if standing.leader.is_none() {
        Some("the ledger has no leader: the voters are electing one, or cannot reach each other".to_owned())
    } else {
        None
    };
    Ledger {
        quorum: if voters.is_empty() { 0 } else { quorum },
        in_reach,
        voters,
        learners: standing.learners.iter().map(|key| name_of(view, key)).collect(),
        leader: standing.leader.map(|key| name_of(view, &key)),
        fires: why.is_none(),
        why,
    }
}

fn voter(view: &View, key: &NodeKey) -> Voter {
    let status = match view.nodes.iter().find(|node| node.key == *key) {
        Some(node) if node.is_me => NodeStatus::Alive.word(),
        Some(node) => node.status.word(),
        None => "removed",
    };
    Voter { node: name_of(view, key), status: status.into() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{node, view};

    fn judged(voters: &[u8], leader: Option<u8>) -> Ledger {
        let mut view = view();
        view.nodes = std::sync::Arc::new(
            [("n1", NodeStatus::Alive), ("n2", NodeStatus::Down), ("n3", NodeStatus::Suspect)]
                .map(|(name, status)| std::sync::Arc::new(node(name, status)))
                .into(),
        );
        let key = |digit: &u8| NodeKey([*digit; 32]);
        let standing = LedgerStatus {
            voters: voters.iter().map(key).collect(),
            leader: leader.as_ref().map(key),
            ..LedgerStatus::default()
        };
        judge(&view, &standing)
    }

    #[test]
    fn a_majority_in_reach_and_a_leader_are_needed_to_fire() {
        let well = judged(b"123", Some(b'3'));
        assert_eq!((well.quorum, well.in_reach, well.fires, well.leader.as_deref()), (2, 2, true, Some("n3")));
        assert_eq!(well.voters[1], Voter { node: "n2".into(), status: "down".into() });
        for (found, why) in [
            (judged(b"123", None), "has no leader"),
            (judged(b"12x", Some(b'1')), "1 of 3 voters are reachable, but the quorum is 2"),
            (judged(b"2", Some(b'2')), "0 of 1 voters are reachable, but the quorum is 1"),
            (judged(b"", None), "no ledger voter has responded"),
        ] {
            assert!(!found.fires && found.why.as_deref().is_some_and(|told| told.contains(why)), "{found:?}");
        }
        assert_eq!(judged(b"x", None).voters, [Voter { node: "7878787878".into(), status: "removed".into() }]);
    }
}
