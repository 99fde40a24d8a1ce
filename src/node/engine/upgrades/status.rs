//! The progress of an upgrade as users see it, and its problems. Pure.

use narun_core::feature::Feature;
use narun_core::ids::{NodeKey, NodeName};
use narun_crdt::certificate::one_line;
use narun_crdt::upgrade::Upgrade;

use super::NodeState;
use crate::ClusterState;
use crate::cluster::Availability;
use crate::view::{Problem, ProblemCode};

#[derive(Clone, PartialEq, Debug)]
pub struct UpgradeStatus {
    pub upgrade: Upgrade,
    pub state: UpgradeState,
    /// By name.
    pub nodes: Vec<NodeProgress>,
    /// Whether the ledger has a leader. Without one, no node switches.
    pub has_leader: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UpgradeState {
    Running,
    /// A node has failed, or has not come back. No further node switches.
    Stopped,
    /// Only nodes that are down or unsupported are left.
    Waiting,
    Complete,
}

impl UpgradeState {
    pub fn word(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Stopped => "stopped",
            Self::Waiting => "waiting",
            Self::Complete => "complete",
        }
    }
}

#[derive(Clone, PartialEq, Debug)]
pub struct NodeProgress {
    pub name: NodeName,
    /// The version that the node reports.
    pub version: Option<String>,
    pub state: NodeState,
    pub reason: Option<String>,
}

impl ClusterState {
    pub(super) fn status_of(&self, upgrade: &Upgrade) -> UpgradeStatus {
        let lineup = self.lineup(upgrade);
        let row = |(node, state): &(NodeKey, NodeState)| {
            let is_gone = self.nodes.availability(self.now.mono, node) == Availability::Gone;
            let (state, reason) = match state {
                NodeState::Down if lineup.turns.contains(node) && is_gone => {
                    (NodeState::Failed, Some("it has not come back from its restart".to_owned()))
                }
                NodeState::Down if lineup.turns.contains(node) => (NodeState::Switching, None),
                state => (*state, self.reason_for(upgrade, node, *state)),
            };
            let version = self.reports.facts(node).map(|facts| facts.version.clone());
            Some(NodeProgress { name: self.name_of(node)?.clone(), version, state, reason })
        };
        let nodes: Vec<NodeProgress> = lineup.members.iter().filter_map(row).collect();
        let has = |states: &[NodeState]| nodes.iter().any(|node| states.contains(&node.state));
        let state = if has(&[NodeState::Failed]) {
            UpgradeState::Stopped
        } else if has(&[NodeState::Preparing, NodeState::Ready, NodeState::Switching]) {
            UpgradeState::Running
        } else if has(&[NodeState::Down, NodeState::Unsupported]) {
            UpgradeState::Waiting
        } else {
            UpgradeState::Complete
        };
        UpgradeStatus { upgrade: upgrade.clone(), state, nodes, has_leader: self.runs.leader().is_some() }
    }

    fn reason_for(&self, upgrade: &Upgrade, node: &NodeKey, state: NodeState) -> Option<String> {
        let facts = self.reports.facts(node)?;
        match state {
            NodeState::Unsupported if Feature::Upgrades.is_in(&facts.version) => {
                Some(format!("the upgrade has no binary for {}", facts.platform))
            }
            NodeState::Unsupported => Some("its version cannot upgrade itself".to_owned()),
            NodeState::Preparing | NodeState::Failed => {
                let progress = self.upgrades.progress(node).filter(|progress| progress.upgrade == upgrade.id)?;
                progress.reason.as_deref().map(one_line)
            }
            NodeState::Done | NodeState::Down | NodeState::Ready | NodeState::Switching => None,
        }
    }

    pub(super) fn upgrade_problems(&self, status: Option<&UpgradeStatus>) -> Vec<Problem> {
        let problem = |node: &NodeName, code, message, hint: &str| Problem {
            subject: node.to_string(),
            code,
            message,
            hint: hint.to_owned(),
        };
        let mut problems = Vec::new();
        for (status, node) in status.iter().flat_map(|status| status.nodes.iter().map(move |node| (status, node))) {
            let (Some(reason), version) = (&node.reason, &status.upgrade.version) else { continue };
            problems.push(match node.state {
                NodeState::Failed => {
                    let text = format!("has stopped the upgrade to {version}: {reason}");
                    let hint = "see the node's log; run `narun upgrade` again to retry, or `narun upgrade --cancel`";
                    problem(&node.name, ProblemCode::UpgradeStopped, text, hint)
                }
                _ => {
                    let text = format!("cannot upgrade to {version} yet: {reason}");
                    let hint = "run `narun upgrade` with a binary for each platform, or install it on that host";
                    problem(&node.name, ProblemCode::UpgradeBlocked, text, hint)
                }
            });
        }
        for (node, report) in
            self.upgrades.reports.iter().filter(|(node, _)| self.node_settings.drained(node).is_some())
        {
            let error = report.power_off.as_ref().and_then(|it| it.error.as_deref()).filter(|_| self.is_up(node));
            if let Some((name, error)) = self.name_of(node).zip(error) {
                let hint = format!("power it off on its host, or run `narun node uncordon {name}`");
                problems.push(problem(
                    name,
                    ProblemCode::PowerOffFailed,
                    format!("has not powered off: {}", one_line(error)),
                    &hint,
                ));
            }
        }
        problems
    }
}
