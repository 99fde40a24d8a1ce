//! The attempts on this node that reach services through its proxy, whatever the catalog says by now. Pure.
//!
//! A launch plan lists its `connect`, so a restarted node keeps those addresses in its proxy although it has forgotten
//! the revision.

use std::collections::BTreeMap;

use narun_core::ids::{RunId, ServiceName};
use narun_core::plan::LaunchPlan;
use narun_spec::traffic::Connect;

#[derive(Debug, Default)]
pub(crate) struct Callers {
    /// The `connect` of each. It is empty if the attempt only resolves the parts of its app.
    all: BTreeMap<RunId, Vec<Connect>>,
    has_changed: bool,
}

impl Callers {
    pub(super) fn add(&mut self, plan: &LaunchPlan) {
        if !plan.connects.is_empty() || plan.network.as_ref().is_some_and(|network| network.app.is_some()) {
            let entry = |(service, port): (ServiceName, _)| Connect { name: service.clone(), service, port };
            self.all.insert(plan.run, plan.connects.iter().cloned().map(entry).collect());
            self.has_changed = true;
        }
    }

    pub(super) fn remove(&mut self, attempt: &RunId) {
        self.has_changed |= self.all.remove(attempt).is_some();
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(crate) fn connects(&self) -> impl Iterator<Item = &Connect> {
        self.all.values().flatten()
    }
}

impl super::Runs {
    pub(crate) fn callers(&self) -> &Callers {
        &self.attempts.callers
    }

    /// Whether the callers have changed since the last call.
    pub(crate) fn take_caller_change(&mut self) -> bool {
        std::mem::take(&mut self.attempts.callers.has_changed)
    }
}
