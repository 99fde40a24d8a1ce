//! Keeps the names in the own networks of runs up to date with the engine's directory. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use narun_core::ids::{RunId, ServiceName};
use narun_core::network::{Directory, OwnNetwork};
use narun_core::plan::{Kept, LaunchPlan};

use crate::keeper::message::Request;

#[derive(Debug, Default)]
pub(super) struct RunNames {
    directory: Arc<Directory>,
    /// The unfinished runs with an own network, each with the names that its keeper has.
    runs: BTreeMap<RunId, (ServiceName, OwnNetwork)>,
}

impl RunNames {
    /// Recovers the runs from the keepers' tables. They keep their names until the engine sends a directory.
    pub(super) fn adopt(&mut self, kept: &[Kept]) {
        self.runs.clear();
        kept.iter().filter(|kept| kept.ended.is_none()).for_each(|kept| self.track(&kept.plan));
    }

    /// Fills in the names of a plan that is about to start.
    pub(super) fn give(&mut self, plan: &mut LaunchPlan) {
        if let Some(network) = &mut plan.network {
            network.names = self.directory.names(&plan.instance.service, network);
        }
        self.track(plan);
    }

    fn track(&mut self, plan: &LaunchPlan) {
        self.runs.extend(plan.network.clone().map(|network| (plan.run, (plan.instance.service.clone(), network))));
    }

    /// Replaces the directory, and returns the requests for the runs whose names have changed.
    pub(super) fn replace(&mut self, directory: Arc<Directory>) -> Vec<Request> {
        self.directory = directory;
        let mut requests = Vec::new();
        for (run, (service, network)) in &mut self.runs {
            let names = self.directory.names(service, network);
            if names != network.names {
                network.names = names.clone();
                requests.push(Request::Names { run: *run, names });
            }
        }
        requests
    }

    pub(super) fn ended(&mut self, run: &RunId) {
        self.runs.remove(run);
    }
}
