//! Rolling upgrades, and orders to restart a node or to power off its host. Pure.
//!
//! The catalog names the version that all members are to run. Each node works towards it by itself (`own`) and reports
//! its progress in the roster. The ledger's leader decides which node switches next (`order`), and that node enters its
//! turn in the ledger (`permit`). No client is involved after the request, and a node that was down takes part when it
//! is back.

mod order;
mod own;
mod permit;
pub(crate) mod requests;
mod status;

mod host_orders;
pub mod task;

use std::collections::BTreeMap;

use narun_core::feature::Feature;
use narun_core::ids::NodeKey;
use narun_core::image::Image;
use narun_core::platform::Platform;
use narun_core::time::Mono;
use narun_core::version::Version;
use narun_crdt::catalog::{Catalog, DocKey};
use narun_crdt::roster::{Record, Subject};
use narun_crdt::upgrade::{Progress, Report, Stage, Turn, Upgrade};

use crate::ClusterState;
use crate::blobs::demand::Use;
use crate::cluster::Nodes;
use crate::components::Component;
use crate::out::Out;
use crate::view::{NodeStatus, Problem};
use host_orders::HostOrders;
use order::Lineup;
use own::Own;
use permit::Permit;
use task::{Boot, Outcome};

pub use order::NodeState;
pub(crate) use requests::check_keys;
pub use requests::{NewUpgrade, UpgradeRequest, UpgradeResponse};
pub use status::{NodeProgress, UpgradeState, UpgradeStatus};

/// The upgrade that users have requested, and what the nodes report about it.
#[derive(Debug, Default)]
pub(crate) struct UpgradeTable {
    current: Option<Upgrade>,
    reports: BTreeMap<NodeKey, Report>,
}

/// This node's part in an upgrade, and the orders to it.
#[derive(Debug, Default)]
pub(crate) struct Upgrades {
    own: Own,
    permit: Permit,
    /// The version before this process's, until its trial has succeeded.
    previous: Option<String>,
    orders: HostOrders,
    /// Whether the next turn of the engine must settle upgrades, even if no member has changed.
    is_active: bool,
    problems: Vec<Problem>,
}

impl UpgradeTable {
    /// Reads the upgrade's document.
    pub(crate) fn update(&mut self, catalog: &Catalog) {
        self.current = current_body(catalog, &DocKey::upgrade());
    }

    /// Reads a record of any subject. Returns whether it is about upgrades.
    pub(crate) fn take(&mut self, record: &Record) -> bool {
        if record.subject != Subject::upgrade() {
            return false;
        }
        match minicbor::decode(&record.content) {
            Ok(report) => self.reports.insert(record.node, report),
            Err(_) => self.reports.remove(&record.node),
        };
        true
    }

    /// Drops the reports of former members.
    pub(crate) fn retain_reports(&mut self, nodes: &Nodes) {
        self.reports.retain(|node, _| nodes.is_member(node));
    }

    /// The binaries that the cluster keeps for the nodes that still need them.
    pub(crate) fn binaries(&self) -> &[Image] {
        self.current.as_ref().map_or(&[], |upgrade| &upgrade.binaries)
    }

    fn progress(&self, node: &NodeKey) -> Option<&Progress> {
        self.reports.get(node)?.progress.as_ref()
    }
}

fn current_body<T: for<'b> minicbor::Decode<'b, ()>>(catalog: &Catalog, key: &DocKey) -> Option<T> {
    let content = catalog.get(key)?.content();
    minicbor::decode(content.revisions.get(&content.current?)?).ok()
}

impl Component for Upgrades {
    fn settle(&mut self, cluster: &ClusterState, out: &mut Out) {
        let is_in_use = cluster.upgrades.current.is_some() || !cluster.upgrades.reports.is_empty();
        let may_have_changed = is_in_use && (out.dirty.nodes || out.dirty.view);
        let is_due = self.is_active || self.own.is_under_way() || may_have_changed;
        if !is_due || !cluster.nodes.is_member(&cluster.me) {
            return;
        }
        self.settle_host_orders(cluster, out);
        self.settle_own_upgrade(cluster, out);
        let report = Report {
            progress: self.own_progress(cluster),
            granted: self.turn_to_grant(cluster),
            power_off: self.orders.report(),
        };
        out.publish(cluster, Subject::upgrade(), Some(&report).filter(|report| **report != Report::default()));
        let status = cluster.upgrades.current.as_ref().map(|upgrade| cluster.status_of(upgrade));
        let problems = cluster.upgrade_problems(status.as_ref());
        out.dirty.problems |= problems != self.problems;
        self.problems = problems;
        // The order also depends on connections and on the ledger's leader, which have no flag.
        self.is_active = status.is_some_and(|status| status.state == UpgradeState::Running) || self.orders.is_waiting();
    }

    fn recompute(&mut self, cluster: &ClusterState, out: &mut Out) {
        if !std::mem::replace(&mut self.is_active, true) {
            self.settle(cluster, out);
        }
    }

    fn next_deadline(&self, cluster: &ClusterState) -> Option<Mono> {
        let now = cluster.now.mono;
        self.own.next_deadline(now).into_iter().chain(self.permit.next_deadline(now)).min()
    }

    fn problems(&self) -> &[Problem] {
        &self.problems
    }
}

impl Upgrades {
    /// Notes a change of something that this component depends on.
    pub(crate) fn mark_dirty(&mut self) {
        self.is_active = true;
    }

    /// The state of a process that has come to run in this way.
    pub(crate) fn new(boot: Boot, now: Mono) -> Self {
        let previous = if let Boot::OnTrial(trial) = &boot { Some(trial.previous.clone()) } else { None };
        Self { previous, own: Own::new(boot, now), ..Self::default() }
    }

    /// The version in the facts of a node that runs `running`.
    pub(crate) fn reported_version(&self, running: &str) -> String {
        self.previous.as_deref().unwrap_or(running).to_owned()
    }
}

impl Upgrades {
    pub(crate) fn apply_upgrade_outcome(&mut self, outcome: Outcome, out: &mut Out) {
        self.is_active = true;
        match outcome {
            Outcome::Tested { upgrade, error } => self.own.tested(upgrade, error),
            Outcome::Confirmed => {
                (self.own, self.previous) = (Own::Idle, None);
                // The facts have the new version from now on.
                out.dirty.cluster = true;
            }
            Outcome::StaysOn { error } => self.orders.failed(error),
        }
    }

    /// The open turn that this node waits for or has granted, or else the next one if this node leads the ledger.
    fn turn_to_grant(&self, cluster: &ClusterState) -> Option<Turn> {
        let upgrade = cluster.upgrades.current.as_ref()?;
        let lineup = cluster.lineup(upgrade);
        let granted = cluster.upgrades.reports.get(&cluster.me).and_then(|report| report.granted);
        let open = granted.filter(|turn| turn.upgrade == upgrade.id && lineup.turns.contains(&turn.node));
        let open = self.awaited_turn(cluster, upgrade).or(open);
        if open.is_some() || !cluster.caught_up || cluster.runs.leader() != Some(cluster.me) {
            return open;
        }
        let is_reached = |node: &NodeKey| {
            cluster.nodes.status(node).0 == NodeStatus::Alive && cluster.nodes.reachable().contains(node)
        };
        lineup.next(&cluster.me, cluster.runs.voters(), is_reached).map(|node| Turn { upgrade: upgrade.id, node })
    }
}

impl ClusterState {
    /// The blobs of the upgrade's binaries.
    pub(crate) fn upgrade_uses(&self) -> Vec<Use> {
        let to_run = self.candidate().map(|candidate| candidate.hash);
        let uses = self.upgrades.current.iter().flat_map(|upgrade| {
            let uses = move |binary: &Image| Use::of_image(binary, upgrade.author, to_run == Some(binary.hash));
            upgrade.binaries.iter().flat_map(uses)
        });
        uses.collect()
    }

    fn lineup(&self, upgrade: &Upgrade) -> Lineup {
        let mut members: Vec<_> = self.nodes.members().iter().map(|(key, member)| (&member.name, *key)).collect();
        members.sort_unstable();
        let members: Vec<_> = members.into_iter().map(|(_, key)| (key, self.node_state(upgrade, &key))).collect();
        let granted = self.upgrades.reports.values().filter_map(|report| report.granted);
        let open = granted.filter(|turn| turn.upgrade == upgrade.id && self.is_unfinished(upgrade, *turn));
        Lineup { members, turns: open.map(|turn| turn.node).collect() }
    }

    fn node_state(&self, upgrade: &Upgrade, node: &NodeKey) -> NodeState {
        let facts = self.reports.facts(node);
        if self.version_of(node).is_some_and(|version| version >= upgrade.version) {
            return NodeState::Done;
        }
        let has_binary = |platform: &Platform| upgrade.binaries.iter().any(|binary| binary.platform == *platform);
        if facts.is_some_and(|facts| !Feature::Upgrades.is_in(&facts.version) || !has_binary(&facts.platform)) {
            return NodeState::Unsupported;
        }
        match self.upgrades.progress(node).map(|progress| (progress.stage, progress.upgrade == upgrade.id)) {
            Some((Stage::Failed, true)) => NodeState::Failed,
            // A member whose status is unknown may be up, so it holds up the others until that is clear.
            _ if self.nodes.status(node).0 == NodeStatus::Down => NodeState::Down,
            // Also for an earlier upgrade.
            Some((Stage::Switching, _)) => NodeState::Switching,
            Some((Stage::Ready, true)) => NodeState::Ready,
            _ => NodeState::Preparing,
        }
    }

    fn version_of(&self, node: &NodeKey) -> Option<Version> {
        self.reports.facts(node)?.version.parse().ok()
    }
}
