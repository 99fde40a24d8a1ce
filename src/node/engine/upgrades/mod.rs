//! Rolling upgrades, and orders to restart a node or to power off its host. Pure.
//!
//! The catalog names the version that all members are to run. Each node works towards it by itself (`own`) and reports
//! its progress in the roster. The ledger's leader decides which node switches next (`order`), and that node enters its
//! turn in the ledger (`permit`). No client is involved after the request, and a node that was down takes part when it
//! is back.

mod order;
mod own;
mod permit;
mod requests;
mod status;

mod host_orders;
pub mod task;

use std::collections::BTreeMap;

use narun_core::ids::NodeKey;
use narun_core::image::Image;
use narun_core::platform::Platform;
use narun_core::time::Mono;
use narun_core::version::Version;
use narun_crdt::catalog::DocKey;
use narun_crdt::roster::{Record, Subject};
use narun_crdt::upgrade::{Progress, Report, Stage, Turn, Upgrade};

use crate::blobs::demand::Use;
use crate::compat::Feature;
use crate::out::Out;
use crate::view::{NodeStatus, Problem};
use crate::{ClusterState, Engine};
use host_orders::HostOrders;
use order::Lineup;
use own::Own;
use permit::Permit;
use task::{Boot, Outcome};

pub use order::NodeState;
pub(crate) use requests::check_keys;
pub use requests::{NewUpgrade, UpgradeRequest, UpgradeResponse};
pub use status::{NodeProgress, UpgradeState, UpgradeStatus};

#[derive(Debug, Default)]
pub(crate) struct Upgrades {
    current: Option<Upgrade>,
    reports: BTreeMap<NodeKey, Report>,
    own: Own,
    permit: Permit,
    /// The version before this process's, until its trial has succeeded.
    previous: Option<String>,
    orders: HostOrders,
    /// Whether the next turn of the engine must settle upgrades, even if no member has changed.
    is_active: bool,
    problems: Vec<Problem>,
}

impl Upgrades {
    /// Applies a roster record of any subject.
    pub(crate) fn take(&mut self, record: &Record) {
        if record.subject == Subject::upgrade() {
            self.is_active = true;
            match minicbor::decode(&record.content) {
                Ok(report) => self.reports.insert(record.node, report),
                Err(_) => self.reports.remove(&record.node),
            };
        }
    }

    /// The binaries that the cluster keeps for the nodes that still need them.
    pub(crate) fn binaries(&self) -> &[Image] {
        self.current.as_ref().map_or(&[], |upgrade| &upgrade.binaries)
    }

    /// The version in the facts of a node that runs `running`.
    pub(crate) fn reported_version(&self, running: &str) -> String {
        self.previous.as_deref().unwrap_or(running).to_owned()
    }

    pub(crate) fn problems(&self) -> &[Problem] {
        &self.problems
    }

    pub(crate) fn next_deadline(&self, now: Mono) -> Option<Mono> {
        self.own.next_deadline(now).into_iter().chain(self.permit.next_deadline(now)).min()
    }

    fn progress(&self, node: &NodeKey) -> Option<&Progress> {
        self.reports.get(node)?.progress.as_ref()
    }
}

impl Engine {
    /// Tells a restored engine which version it is, and how its process came to run it.
    pub fn booted(&mut self, version: &Version, boot: Boot) {
        self.cluster.version = version.to_string();
        if let Boot::OnTrial(trial) = &boot {
            self.upgrades.previous = Some(trial.previous.clone());
        }
        self.upgrades.own = Own::new(boot, self.cluster.now.mono);
        let records = self.cluster.roster.subjects().filter(|(_, subject)| **subject == Subject::upgrade());
        let reports = records.filter_map(|(node, subject)| Some((*node, self.cluster.roster.read(node, subject)?)));
        self.upgrades.reports = reports.collect();
        self.upgrade_changed();
    }

    /// Applies a change of the upgrade's document, or of an order.
    pub(crate) fn upgrade_changed(&mut self) {
        self.upgrades.current = self.cluster.current_body(&DocKey::upgrade());
        self.upgrades.is_active = true;
        self.demand_binaries();
    }

    fn demand_binaries(&mut self) {
        let to_run = self.candidate().map(|candidate| candidate.hash);
        let uses = self.upgrades.current.iter().flat_map(|upgrade| {
            let uses = move |binary: &Image| Use::of_image(binary, upgrade.author, to_run == Some(binary.hash));
            upgrade.binaries.iter().flat_map(uses)
        });
        let changed = self.cluster.demand.set_document(&DocKey::upgrade(), uses.collect());
        if !changed.is_empty() {
            self.dirty.mark_blobs(changed);
        }
    }

    pub(crate) fn apply_upgrade_outcome(&mut self, outcome: Outcome) {
        self.upgrades.is_active = true;
        match outcome {
            Outcome::Tested { upgrade, error } => self.upgrades.own.tested(upgrade, error),
            Outcome::Confirmed => {
                (self.upgrades.own, self.upgrades.previous) = (Own::Idle, None);
                // The facts have the new version from now on.
                self.dirty.cluster = true;
            }
            Outcome::StaysOn { error } => self.upgrades.orders.failed(error),
        }
    }

    /// Runs before the view is rebuilt, whose dirty flags tell whether members or their facts have changed.
    pub(crate) fn settle_upgrades(&mut self, out: &mut Out) {
        let is_in_use = self.upgrades.current.is_some() || !self.upgrades.reports.is_empty();
        let may_have_changed = is_in_use && (self.dirty.nodes || self.dirty.view);
        let is_due = self.upgrades.is_active || self.upgrades.own.is_under_way() || may_have_changed;
        if !is_due || !self.cluster.nodes.is_member(&self.cluster.me) {
            return;
        }
        self.upgrades.reports.retain(|node, _| self.cluster.nodes.is_member(node));
        self.settle_host_orders(out);
        // A second pass takes the turn that the leader has granted to itself.
        for _ in 0..2 {
            self.settle_own_upgrade(out);
            let report = Report {
                progress: self.own_progress(),
                granted: self.turn_to_grant(),
                power_off: self.upgrades.orders.report(),
            };
            if !self.publish(Subject::upgrade(), Some(&report).filter(|report| **report != Report::default()), out) {
                break;
            }
        }
        let status = self.upgrades.current.as_ref().map(|upgrade| self.status_of(upgrade));
        let problems = self.upgrade_problems(status.as_ref());
        self.dirty.problems |= problems != self.upgrades.problems;
        self.upgrades.problems = problems;
        // The order also depends on connections and on the ledger's leader, which have no flag.
        self.upgrades.is_active =
            status.is_some_and(|status| status.state == UpgradeState::Running) || self.upgrades.orders.is_waiting();
    }

    /// The open turn that this node waits for or has granted, or else the next one if this node leads the ledger.
    fn turn_to_grant(&self) -> Option<Turn> {
        let upgrade = self.upgrades.current.as_ref()?;
        let lineup = self.lineup(upgrade);
        let granted = self.upgrades.reports.get(&self.cluster.me).and_then(|report| report.granted);
        let open = granted.filter(|turn| turn.upgrade == upgrade.id && lineup.turns.contains(&turn.node));
        let open = self.awaited_turn(upgrade).or(open);
        if open.is_some() || !self.cluster.caught_up || self.cluster.runs.leader() != Some(self.cluster.me) {
            return open;
        }
        let is_reached = |node: &NodeKey| {
            self.cluster.nodes.status(node).0 == NodeStatus::Alive && self.cluster.nodes.reachable().contains(node)
        };
        lineup
            .next(&self.cluster.me, self.cluster.runs.voters(), is_reached)
            .map(|node| Turn { upgrade: upgrade.id, node })
    }

    fn lineup(&self, upgrade: &Upgrade) -> Lineup {
        let mut members: Vec<_> =
            self.cluster.nodes.members().iter().map(|(key, member)| (&member.name, *key)).collect();
        members.sort_unstable();
        let members: Vec<_> = members.into_iter().map(|(_, key)| (key, self.node_state(upgrade, &key))).collect();
        let granted = self.upgrades.reports.values().filter_map(|report| report.granted);
        let open = granted.filter(|turn| turn.upgrade == upgrade.id && self.is_unfinished(upgrade, *turn));
        Lineup { members, turns: open.map(|turn| turn.node).collect() }
    }

    fn node_state(&self, upgrade: &Upgrade, node: &NodeKey) -> NodeState {
        let facts = self.cluster.reports.facts(node);
        if self.cluster.version_of(node).is_some_and(|version| version >= upgrade.version) {
            return NodeState::Done;
        }
        let has_binary = |platform: &Platform| upgrade.binaries.iter().any(|binary| binary.platform == *platform);
        if facts.is_some_and(|facts| !Feature::Upgrades.is_in(&facts.version) || !has_binary(&facts.platform)) {
            return NodeState::Unsupported;
        }
        match self.upgrades.progress(node).map(|progress| (progress.stage, progress.upgrade == upgrade.id)) {
            Some((Stage::Failed, true)) => NodeState::Failed,
            // A member whose status is unknown may be up, so it holds up the others until that is clear.
            _ if self.cluster.nodes.status(node).0 == NodeStatus::Down => NodeState::Down,
            // Also for an earlier upgrade.
            Some((Stage::Switching, _)) => NodeState::Switching,
            Some((Stage::Ready, true)) => NodeState::Ready,
            _ => NodeState::Preparing,
        }
    }
}

impl ClusterState {
    fn current_body<T: for<'b> minicbor::Decode<'b, ()>>(&self, key: &DocKey) -> Option<T> {
        let content = self.catalog.get(key)?.content();
        minicbor::decode(content.revisions.get(&content.current?)?).ok()
    }

    fn version_of(&self, node: &NodeKey) -> Option<Version> {
        self.reports.facts(node)?.version.parse().ok()
    }
}
