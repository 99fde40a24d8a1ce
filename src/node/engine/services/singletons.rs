//! Services with `singleton: true`: at most one instance, under a ledger lease. Pure.
//!
//! Only a node that is certain to hold the lease runs the instance. The keeper kills the instance when the lease
//! expires, unless this node has extended it after a renewal, so the instance stops in time even if the node hangs,
//! dies or is partitioned. The next holder gets the lease when the previous holder's session expires, which is at least
//! half a second later, or when that holder releases the lease after the instance has exited.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use narun_core::ids::{NodeKey, RunId, ServiceName};
use narun_core::time::Mono;
use narun_crdt::roster::Report;
use narun_ledger_core::command::LeaseKey;
use narun_ledger_core::run::Fence;

use super::Service;
use super::placement::{Assignment, Withheld};
use crate::ClusterState;
use crate::components::Component;
use crate::effect::Effect;
use crate::mutation::Mutation;
use crate::out::Out;

/// The state of singletons at the last settle.
#[derive(Debug, Default)]
pub(crate) struct Singletons {
    /// The singletons whose leases were certainly held, and whether this node was to run each. It keeps any other
    /// lease only until the instance has exited.
    held: BTreeMap<ServiceName, bool>,
    /// The lease expiry last sent to the keeper.
    told: Option<Mono>,
    /// Runs from an earlier boot. They must exit before this boot opens a session, because that frees their leases for
    /// any node.
    former: BTreeSet<RunId>,
}

impl Singletons {
    /// Records a run that the keeper holds under a lease of an earlier boot.
    pub(crate) fn found(&mut self, run: RunId) {
        self.former.insert(run);
    }

    /// Forgets a finished run.
    pub(crate) fn ended(&mut self, run: &RunId) {
        self.former.remove(run);
    }

    /// Forgets all runs, after the keeper was lost.
    pub(crate) fn lost(&mut self) {
        self.former.clear();
    }

    /// Whether a run from an earlier boot has yet to exit.
    pub(crate) fn waits(&self) -> bool {
        !self.former.is_empty()
    }
}

impl Component for Singletons {
    /// Sends lease extensions to the keeper, and releases leases that should move to another node.
    fn settle(&mut self, cluster: &ClusterState, out: &mut Out) {
        let runner = cluster.runs.runner();
        let sure = runner.singletons_sure_until();
        if std::mem::replace(&mut self.told, sure) != sure {
            for run in self.held.keys().flat_map(|name| cluster.instances.runs_of(name)) {
                out.act_all(sure.map(|until| Effect::Extend { run, until }));
            }
        }
        for lease in runner.singletons().keys().filter(|lease| runner.can_release(lease)) {
            let LeaseKey::Singleton(name) = lease else { continue };
            // A release without a response may still be applied, so it is completed even if the lease is wanted again.
            let is_unwanted = !cluster.leases.is_wanted(lease, &cluster.me) || runner.is_releasing(lease);
            if is_unwanted && !cluster.instances.has(name) {
                out.mutate(Mutation::ReleaseLease(lease.clone()));
            }
        }
    }

    /// When the held leases stop being certain.
    fn next_deadline(&self, cluster: &ClusterState) -> Option<Mono> {
        cluster.runs.runner().singletons_sure_until().filter(|until| !self.held.is_empty() && *until > cluster.now.mono)
    }
}

impl Singletons {
    /// Marks the services whose lease was gained or lost.
    pub(crate) fn look_at_singletons(&mut self, cluster: &ClusterState, out: &mut Out) {
        let held: BTreeMap<ServiceName, bool> = {
            let names = cluster.runs.runner().singletons().keys().filter_map(|lease| match lease {
                LeaseKey::Singleton(name) => Some(name),
                LeaseKey::Cron(_) => None,
            });
            let held = names.filter(|name| cluster.held_lease(name).is_some());
            held.map(|name| (name.clone(), cluster.lease_of(name).is_some())).collect()
        };
        let before = std::mem::replace(&mut self.held, held);
        let held = &self.held;
        let changed = before.keys().chain(held.keys()).filter(|name| before.get(*name) != held.get(*name));
        out.dirty.services.extend(changed.cloned());
    }
}

impl ClusterState {
    /// Until when no other node can hold a singleton's lease, and the lease's fence.
    pub(crate) fn held_lease(&self, name: &ServiceName) -> Option<(Mono, Fence)> {
        let (lease, runner) = (LeaseKey::Singleton(name.clone()), self.runs.runner());
        let fence = *runner.singletons().get(&lease).filter(|_| !runner.is_releasing(&lease))?;
        Some((runner.singletons_sure_until().filter(|until| *until > self.now.mono)?, fence))
    }

    /// Until when this node may run a singleton, and with which fence. `None` if it may not.
    pub(crate) fn lease_of(&self, name: &ServiceName) -> Option<(Mono, Fence)> {
        self.held_lease(name).filter(|_| self.leases.is_wanted(&LeaseKey::Singleton(name.clone()), &self.me))
    }

    /// A singleton's only assignment: this node if it holds the lease, otherwise the node that reports running it.
    pub(crate) fn singleton_assignments(&self, service: &Service) -> Vec<Assignment> {
        let node = match self.lease_of(&service.name) {
            Some(_) => Some(self.me),
            None => self.running_elsewhere(&service.name),
        };
        let name = node.and_then(|node| self.name_of(&node)).cloned();
        let withheld = (node == Some(self.me) && self.awaits_predecessor(service)).then_some(Withheld::Predecessor);
        vec![Assignment { index: 0, name, node, withheld }]
    }

    /// Whether the singleton has not started here, and another node still runs a revision that needs no lease.
    fn awaits_predecessor(&self, service: &Service) -> bool {
        let runs = |report: &Report, is_singleton: bool| {
            let mut running = report.instances.iter().filter(|one| one.pid.is_some());
            let revisions = || service.history.iter().filter(|rev| rev.spec.singleton == is_singleton);
            running.any(|one| revisions().any(|rev| rev.launch_hash == one.launch_hash))
        };
        let mut others =
            self.reports.reports(&service.name).filter(|(node, _)| **node != self.me && !self.is_lost(node));
        others.any(|(_, report)| runs(report, false))
            && !self.reports.report(&service.name, &self.me).is_some_and(|report| runs(report, true))
    }

    /// The other node that reports running a singleton, or failing to. The last report of a lost node yields to its
    /// successor's.
    fn running_elsewhere(&self, name: &ServiceName) -> Option<NodeKey> {
        let reports = self.reports.reports(name).filter(|(node, _)| **node != self.me);
        let instances = reports.flat_map(|(node, report)| report.instances.iter().map(move |one| (node, one)));
        let tried = instances.filter(|(_, one)| one.index == 0 && (one.pid.is_some() || one.error.is_some()));
        let rank = |node, is_running| Reverse((self.nodes.availability(self.now.mono, node), is_running));
        tried.min_by_key(|(node, one)| rank(node, one.pid.is_some())).map(|(node, _)| *node)
    }
}
