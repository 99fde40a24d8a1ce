//! Has the ready runs of this node inspected, to learn whether a second run could start beside them. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use narun_core::ids::{RunId, ServiceName};
use narun_core::inspection::{Collision, Inspection};
use narun_core::time::Mono;

use super::supervisor::Supervisor;
use crate::effect::Effect;
use crate::out::Out;

/// The first interval, which then doubles. A program opens most of its ports and files soon after its start.
const INTERVAL_MIN: Duration = Duration::from_secs(2);

/// The interval for a run that has been up for long. An inspection reads a few files for each of its descriptors.
const INTERVAL_MAX: Duration = Duration::from_secs(120);

#[derive(Debug, Default)]
pub(super) struct Inspections(BTreeMap<ServiceName, BTreeMap<RunId, Inspected>>);

#[derive(Debug)]
struct Inspected {
    due: Mono,
    interval: Duration,
    found: Option<Collision>,
}

impl Inspections {
    /// Starts the inspections that are due among a service's `runs`, and forgets its other runs.
    pub(super) fn settle<'a>(
        &mut self,
        name: &ServiceName,
        runs: impl Iterator<Item = &'a Supervisor>,
        now: Mono,
        out: &mut Out,
    ) {
        let (mut before, mut known) = (self.0.remove(name).unwrap_or_default(), BTreeMap::new());
        for one in runs.filter(|one| one.is_ready()) {
            let Some((run, pid)) = one.run().zip(one.pid()) else { continue };
            let mut inspected =
                before.remove(&run).unwrap_or(Inspected { due: now, interval: INTERVAL_MIN, found: None });
            if inspected.due <= now {
                let ports = one.ports().iter().filter_map(|port| port.inner()).collect();
                out.act(Effect::Inspect(Inspection { run, pid, ports, is_isolated: one.address().is_some() }));
                (inspected.due, inspected.interval) =
                    (now + inspected.interval, (2 * inspected.interval).min(INTERVAL_MAX));
            }
            known.insert(run, inspected);
        }
        if !known.is_empty() {
            self.0.insert(name.clone(), known);
        }
    }

    /// Records a result. Returns true if it differs from the last one.
    pub(super) fn record(&mut self, name: &ServiceName, run: RunId, found: Option<Collision>) -> bool {
        let inspected = self.0.get_mut(name).and_then(|runs| runs.get_mut(&run));
        inspected.is_some_and(|it| std::mem::replace(&mut it.found, found.clone()) != found)
    }

    pub(super) fn found(&self, name: &ServiceName, one: &Supervisor) -> Option<&Collision> {
        self.0.get(name)?.get(&one.run()?)?.found.as_ref()
    }

    pub(super) fn next_deadline(&self, name: &ServiceName) -> Option<Mono> {
        self.0.get(name)?.values().map(|inspected| inspected.due).min()
    }
}
