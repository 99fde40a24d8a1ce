//! Orders to restart a node or to power off its host. Pure.
//!
//! An order is a document, so any member can accept it. It names one process of its node, and expires, so neither a
//! restored catalog nor a healed partition carries it out later.

use std::time::Duration;

use rand::RngExt;

use narun_core::feature::Feature;
use narun_core::ids::NodeName;
use narun_core::refusal::{Refusal, RefusalCode};
use narun_crdt::catalog::DocKey;
use narun_crdt::certificate::one_line;
use narun_crdt::upgrade::{Action, Order, PowerOff, Stage};

use super::UpgradeResponse;
use super::task::Task;
use crate::ClusterState;
use crate::effect::Effect;
use crate::out::{Out, encode};
use crate::upgrades::Upgrades;
use crate::view::NodeStatus;

/// How long after its creation a node accepts an order. Gossip takes a second; the rest allows for wrong clocks.
const VALID_FOR: Duration = Duration::from_secs(120);

#[derive(Debug, Default)]
pub(super) struct HostOrders {
    /// The last order that this process has looked at.
    seen: Option<u64>,
    power_off: Option<(u64, Phase)>,
}

#[derive(Debug, PartialEq, Eq)]
enum Phase {
    /// Instances or work are still on the node.
    Waiting,
    Asked,
    Failed(String),
}

impl HostOrders {
    pub(super) fn is_waiting(&self) -> bool {
        matches!(self.power_off, Some((_, Phase::Waiting)))
    }

    pub(super) fn failed(&mut self, error: String) {
        self.set(Phase::Failed(one_line(&error)));
    }

    fn set(&mut self, new: Phase) {
        if let Some((_, phase)) = &mut self.power_off {
            *phase = new;
        }
    }

    pub(super) fn report(&self) -> Option<PowerOff> {
        let (order, phase) = self.power_off.as_ref()?;
        Some(PowerOff {
            order: *order,
            error: if let Phase::Failed(error) = phase { Some(error.clone()) } else { None },
        })
    }
}

impl Upgrades {
    pub(super) fn settle_host_orders(&mut self, cluster: &ClusterState, out: &mut Out) {
        let order = super::current_body::<Order>(&cluster.catalog, &DocKey::node_order(&cluster.me)).filter(|order| {
            let is_valid = order.started_at == cluster.started_at && cluster.now.wall.since(order.at) < VALID_FOR;
            is_valid && self.orders.seen != Some(order.id) && !self.own.is_under_way()
        });
        if let Some(Order { id, action, .. }) = order {
            self.orders.seen = Some(id);
            self.orders.power_off = (action != Action::Restart).then_some((id, Phase::Waiting));
            match action {
                Action::Restart => self.leave_process(cluster, None, out),
                Action::PowerOff => {}
                Action::PowerOffNow => self.power_off(out),
            }
        }
        if !self.orders.is_waiting() {
            return;
        }
        if cluster.node_settings.drained(&cluster.me).is_none() {
            self.orders.power_off = None;
        } else if !cluster.runs.has_work() && !cluster.has_live_instances() {
            self.power_off(out);
        }
    }

    fn power_off(&mut self, out: &mut Out) {
        self.orders.set(Phase::Asked);
        out.act_when_durable(Effect::Upgrade(Box::new(Task::PowerOff)));
    }
}

pub(super) fn order_node(
    cluster: &ClusterState,
    name: &NodeName,
    action: Action,
    out: &mut Out,
) -> Result<UpgradeResponse, Refusal> {
    let node = cluster.member(name)?.key;
    let refuse = |code, text: &str, hint: String| Err(Refusal::new(code, format!("node `{name}` {text}")).hint(hint));
    let Some(facts) = cluster.reports.facts(&node).filter(|_| cluster.nodes.status(&node).0 == NodeStatus::Alive)
    else {
        return refuse(RefusalCode::Unavailable, "is not reachable", "see `narun node list`".to_owned());
    };
    if !Feature::Upgrades.is_in(&facts.version) {
        let text = "runs a version of narun that cannot restart or power off on request";
        return refuse(RefusalCode::Unavailable, text, "upgrade it on its host first".to_owned());
    }
    if cluster.upgrades.progress(&node).is_some_and(|progress| progress.stage == Stage::Switching) {
        return refuse(RefusalCode::Conflict, "is being upgraded", "see `narun upgrade --status`".to_owned());
    }
    if action == Action::PowerOff && cluster.node_settings.drained(&node).is_none() {
        return refuse(RefusalCode::Conflict, "is not drained", format!("run `narun node drain {name}` first"));
    }
    let order = Order { id: out.rng.random(), action, started_at: facts.started_at, at: cluster.now.wall };
    out.put_document(&DocKey::node_order(&node), encode(order));
    Ok(UpgradeResponse::Ordered(order))
}

impl ClusterState {
    fn has_live_instances(&self) -> bool {
        let reports = self.reports.services_of(&self.me).filter_map(|service| self.reports.report(service, &self.me));
        reports.flat_map(|report| &report.instances).any(|instance| instance.pid.is_some())
    }
}
