//! The runs that other keepers of the same node hold, as reported by the node. Shell: reads `/proc`.
//!
//! A keeper must not write to the log of such a run's instance, and must not mistake the run's processes for another
//! program that occupies its service's port.

use std::collections::{BTreeMap, BTreeSet};

use narun_core::ids::{InstanceId, RunId, ServiceName};

use super::message::ForeignRun;
use crate::proc;

/// The maximum number of processes examined per service. A server's first processes already have its sockets.
const PROCESSES_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct ForeignRuns(BTreeMap<RunId, ForeignRun>);

impl ForeignRuns {
    /// Replaces all runs. Returns the instances that no longer have one.
    pub(super) fn replace(&mut self, runs: Vec<ForeignRun>) -> Vec<InstanceId> {
        let remaining: BTreeSet<InstanceId> = runs.iter().map(|one| one.instance.clone()).collect();
        let before = std::mem::replace(&mut self.0, runs.into_iter().map(|one| (one.run, one)).collect());
        before.into_values().map(|one| one.instance).filter(|instance| !remaining.contains(instance)).collect()
    }

    /// Removes a run. Returns its instance if that has no other run.
    pub(super) fn remove(&mut self, run: &RunId) -> Option<InstanceId> {
        self.0.remove(run).map(|one| one.instance).filter(|instance| !self.has(instance))
    }

    /// Whether another keeper has a run of this instance.
    pub(super) fn has(&self, instance: &InstanceId) -> bool {
        self.0.values().any(|one| one.instance == *instance)
    }

    /// The first processes of a service's runs, and their descendants (proc_tid_children(5)).
    pub(super) fn processes(&self, service: &ServiceName) -> Vec<i32> {
        let of_service = self.0.values().filter(|one| one.instance.service == *service);
        let mut all: Vec<i32> = of_service.map(|one| one.pid.cast_signed()).collect();
        let mut next = 0;
        while let Some(pid) = all.get(next).copied().filter(|_| all.len() < PROCESSES_MAX) {
            let children = proc::read(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
            all.extend(children.split_whitespace().filter_map(|child| child.parse::<i32>().ok()));
            next += 1;
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_instance_is_released_with_its_last_run() {
        let instance = |index| InstanceId { service: ServiceName::new("web").unwrap(), index };
        let run = |number, index| ForeignRun { run: RunId([number; 16]), instance: instance(index), pid: 1 };
        let mut foreign = ForeignRuns::default();
        assert_eq!(foreign.replace(vec![run(1, 0), run(2, 0), run(3, 1)]), []);
        assert_eq!(foreign.replace(vec![run(1, 0), run(2, 0)]), [instance(1)]);
        assert_eq!(foreign.remove(&RunId([1; 16])), None);
        assert_eq!(foreign.remove(&RunId([2; 16])), Some(instance(0)));
        assert!(!foreign.has(&instance(0)));
    }
}
