//! Services with `singleton: true`: at most one instance, under a ledger lease. Pure.
//!
//! Only a node that is certain to hold the lease runs the instance. The keeper kills the instance when the lease
//! expires, unless this node has extended it after a renewal, so the instance stops in time even if the node hangs,
//! dies or is partitioned. The next holder gets the lease when the previous holder's session expires, which is at least
//! half a second later, or when that holder releases the lease after the instance has exited.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::BTreeSet;

use narun_core::ids::{NodeKey, RunId, ServiceName};
use narun_core::time::Mono;
use narun_ledger_core::command::LeaseKey;
use narun_ledger_core::run::Fence;

use super::Service;
use super::placement::Assignment;
use crate::Engine;
use crate::effect::Effect;
use crate::out::Out;

/// The state of singletons at the last settle.
#[derive(Debug, Default)]
pub(crate) struct Singletons {
    /// The singletons whose leases were certainly held.
    held: BTreeSet<ServiceName>,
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

impl Engine {
    /// Until when this node may run a singleton, and with which fence. `None` if it may not.
    pub(crate) fn lease_of(&self, name: &ServiceName) -> Option<(Mono, Fence)> {
        let lease = LeaseKey::Singleton(name.clone());
        let fence = *self.runs.runner().singletons().get(&lease)?;
        let until = self.runs.runner().sure_until().filter(|until| *until > self.now.mono)?;
        self.leases.is_wanted(&lease, &self.me).then_some((until, fence))
    }

    /// A singleton's only assignment: this node if it holds the lease, otherwise the node that reports running it.
    pub(crate) fn singleton_assignments(&self, service: &Service) -> Vec<Assignment> {
        let node = match self.lease_of(&service.name) {
            Some(_) => Some(self.me),
            None => self.running_elsewhere(&service.name),
        };
        let name = node.and_then(|node| self.name_of(&node)).cloned();
        vec![Assignment { index: 0, name, node, withheld: None }]
    }

    /// The other node that reports running a singleton, or failing to. The last report of a lost node yields to its
    /// successor's.
    fn running_elsewhere(&self, name: &ServiceName) -> Option<NodeKey> {
        let reports = self.known.reports(name).filter(|(node, _)| **node != self.me);
        let instances = reports.flat_map(|(node, report)| report.instances.iter().map(move |one| (node, one)));
        let tried = instances.filter(|(_, one)| one.index == 0 && (one.pid.is_some() || one.error.is_some()));
        let rank = |node, is_running| Reverse((self.cluster.availability(self.now.mono, node), is_running));
        tried.min_by_key(|(node, one)| rank(node, one.pid.is_some())).map(|(node, _)| *node)
    }

    /// Marks the services whose lease was gained or lost.
    pub(crate) fn look_at_singletons(&mut self) {
        let held: BTreeSet<ServiceName> = {
            let names = self.runs.runner().singletons().keys().filter_map(|lease| match lease {
                LeaseKey::Singleton(name) => Some(name),
                LeaseKey::Cron(_) => None,
            });
            names.filter(|name| self.lease_of(name).is_some()).cloned().collect()
        };
        if held != self.singletons.held {
            self.dirty.services.extend(held.symmetric_difference(&self.singletons.held).cloned());
            self.singletons.held = held;
        }
    }

    /// Sends lease extensions to the keeper, and releases leases that should move to another node.
    pub(crate) fn settle_singletons(&mut self, out: &mut Out) {
        let sure = self.runs.runner().sure_until();
        if self.singletons.told != sure {
            self.singletons.told = sure;
            let runs = self.singletons.held.iter().flat_map(|name| self.instances.runs_of(name));
            for run in runs {
                out.act_all(sure.map(|until| Effect::Extend { run, until }));
            }
        }
        let leases: Vec<LeaseKey> = self.runs.runner().singletons().keys().cloned().collect();
        for lease in leases {
            let LeaseKey::Singleton(name) = &lease else { continue };
            if !self.leases.is_wanted(&lease, &self.me) && !self.instances.has(name) {
                self.release(&lease, out);
            }
        }
    }

    /// When the held leases stop being certain.
    pub(crate) fn singletons_deadline(&self) -> Option<Mono> {
        self.runs.runner().sure_until().filter(|until| !self.singletons.held.is_empty() && *until > self.now.mono)
    }
}
