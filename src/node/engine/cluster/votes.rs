//! Decides whether the ledger can do without a departing member's vote. Pure.
//!
//! A majority that includes a removed node may be lost permanently: if two of three voters left in turn, the ledger
//! would be lost. The ledger's leader replaces a voter whose departure is announced, or shrinks the voter set
//! (`ledger::voters`). If that is not possible, the departure is refused with an explanation of the risk.

use std::time::Duration;

use narun_core::feature::Feature;
use narun_core::ids::NodeKey;
use narun_core::refusal::Refusal;
use narun_ledger_core::question::LedgerStatus;

use super::handover::DepartureStep;
use crate::ClusterState;

/// How long the replacement voter has to catch up and start voting. That takes a second or two, and longer over a slow
/// link.
const WITHIN: Duration = Duration::from_secs(30);

/// How long to wait for a leader or a possible replacement voter. An election and a new member's first report each take
/// a second or two.
pub(super) const PATIENCE: Duration = Duration::from_secs(5);

impl ClusterState {
    /// Whether the ledger can do without a member's vote. `standing` is `None` if no voter has responded.
    pub(super) fn judge_vote(
        &self,
        node: &NodeKey,
        standing: Option<&LedgerStatus>,
        waited: Duration,
    ) -> DepartureStep {
        let name = self.shown(node);
        let refuse = |text: String, hint: &str| {
            let hint = format!("{hint}; `--force` removes it anyway");
            DepartureStep::Refuse(Refusal::unavailable(text).hint(hint))
        };
        let Some(standing) = standing else {
            let text = format!(
                "cannot remove `{name}`: no ledger voter responds, and `{name}` may be a voter; without its vote the ledger may be lost \
                 permanently, and cron schedules would stop firing"
            );
            return refuse(text, "bring the voters back first: `narun status` lists them if they are known");
        };
        let voters = &standing.voters;
        if !voters.contains(node) && (!standing.learners.contains(node) || waited >= PATIENCE) {
            return DepartureStep::Go;
        }
        let is_up = |voter: &&NodeKey| self.is_up(voter);
        let (total, up) = (voters.len(), voters.iter().filter(is_up).count());
        let rest = voters.iter().filter(|voter| *voter != node).filter(is_up).count();
        let Some(leader) = standing.leader.filter(|_| up > total / 2) else {
            if waited < PATIENCE {
                return DepartureStep::Wait;
            }
            let text = format!(
                "cannot remove `{name}`: it is one of {total} ledger voters, of which {up} are reachable, and {} are needed to hand over its \
                 vote; without it the ledger may be lost permanently, and cron schedules would stop firing",
                total / 2 + 1
            );
            return refuse(text, "bring the other voters back first, or see `narun ledger recover --help`");
        };
        // A leader of an earlier version drops a voter only after its removal from the cluster.
        if !self.supports(&leader, Feature::VoteHandover) && rest > total / 2 {
            return DepartureStep::Go;
        }
        let departing = self.departing();
        let is_heir = |member: &&NodeKey| {
            *member != node && is_up(member) && !departing.contains(*member) && self.can_vote(member)
        };
        let has_heir = self.nodes.members().keys().any(|member| is_heir(&member));
        if waited >= WITHIN && rest > total / 2 {
            return DepartureStep::Go;
        }
        if waited >= WITHIN || (waited >= PATIENCE && !has_heir) {
            let text = format!(
                "cannot remove `{name}`: the ledger needs its vote, and no other member could take it over within {} s; without it the ledger \
                 would be lost permanently, and cron schedules would stop firing",
                waited.as_secs()
            );
            let hint = "see `narun node list`: a member that runs services must be up, reachable and on this version";
            return refuse(text, hint);
        }
        DepartureStep::Wait
    }
}
