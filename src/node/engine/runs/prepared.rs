//! Decides which runs of schedules the keeper prepares ahead of their slot, and which it discards. Pure.
//!
//! A prepared process executes nothing until the ordinary launch of a claimed run arrives with the same plan. A wrong
//! decision here therefore costs time or memory, but never starts a run.

use std::collections::BTreeMap;

use narun_core::ids::{InstanceId, RunId};
use narun_core::plan::LaunchPlan;
use narun_core::prepared::PREPARED_MAX;
use narun_core::time::Wall;
use narun_ledger_core::command::CronKey;
use narun_ledger_core::run::Run;
use narun_ledger_core::runner::{EXPECTED_AFTER, Specs};

use crate::Engine;
use crate::effect::Effect;
use crate::instances::launch::{LocalResources, Start, program_for};
use crate::out::Out;
use crate::services::placement::Drain;
use crate::settings::Setting;
use crate::settings::otlp::{Signal, exports};

/// The host's memory per prepared run, in bytes. A run takes about 1 MiB, so all of them take at most an eighth.
const MEMORY_PER_RUN: u64 = 8 << 20;

fn prepared_max(memory_bytes: u64) -> usize {
    usize::try_from(memory_bytes / MEMORY_PER_RUN).map_or(PREPARED_MAX, |fitting| fitting.min(PREPARED_MAX))
}

/// The runs that the keeper was asked to prepare.
#[derive(Debug, Default)]
pub(super) struct Prepared {
    /// The slot and the plan of each run.
    runs: BTreeMap<CronKey, (Wall, LaunchPlan)>,
    conditions: Option<Conditions>,
    /// Counts preparations, to give their cgroups distinct names.
    count: u64,
}

/// What all prepared plans depend on, besides their own specification.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Conditions {
    refuses_root: bool,
    counts_from_zero: bool,
    exports_traces: bool,
}

impl Engine {
    /// Must follow the launches of this turn, which use up their prepared runs.
    pub(super) fn settle_prepared(&mut self, out: &mut Out) {
        let mut keys = self.cluster.runs.runner.take_examined();
        if keys.is_empty() && self.cluster.runs.prepared.runs.is_empty() {
            return;
        }
        let conditions = self.conditions();
        if std::mem::replace(&mut self.cluster.runs.prepared.conditions, conditions) != conditions {
            keys.extend(self.cluster.runs.prepared.runs.keys().cloned());
        }
        for key in keys {
            self.settle_prepared_run(key, out);
        }
    }

    /// `None` if this node prepares nothing.
    fn conditions(&self) -> Option<Conditions> {
        let stays = !self.cluster.is_ending && self.cluster.drain_of(&self.cluster.me) == Drain::No;
        (stays && self.may_ask_ledger() && self.cluster.runs.runner.is_claiming()).then(|| Conditions {
            refuses_root: self.cluster.config.refuses_root,
            counts_from_zero: self.cluster.values().flag(Setting::NatsValues),
            exports_traces: exports(self.cluster.values(), Signal::Traces),
        })
    }

    fn settle_prepared_run(&mut self, key: CronKey, out: &mut Out) {
        let runs = &self.cluster.runs;
        let spec = runs.specs.cron_job(&key).filter(|_| runs.prepared.conditions.is_some());
        let run = spec.and_then(|spec| runs.runner.expected_run(self.cluster.now.wall, &key, spec));
        // While an attempt exists, the next run's index and working directory are not known.
        let run = run.filter(|_| !runs.attempts.are_of(&key.name));
        let old = runs.prepared.runs.get(&key);
        // From the slot on, the claim is under way, and a preparation would only delay the launch.
        if run
            .as_ref()
            .is_some_and(|run| run.scheduled <= self.cluster.now.wall && old.is_none_or(|old| old.0 == run.scheduled))
        {
            return;
        }
        let has_room =
            old.is_some() || runs.prepared.runs.len() < prepared_max(self.cluster.config.capacity.memory_bytes);
        let new = run.filter(|run| has_room && run.scheduled > self.cluster.now.wall);
        let new = new.and_then(|run| Some((run.scheduled, self.plan_to_prepare(&key, &run)?)));
        match (new, old) {
            (Some((slot, plan)), Some((before, old))) if slot == *before && plan.is_prepared_by(old) => {}
            (Some((slot, plan)), _) => {
                let until = self.cluster.now.mono + slot.plus(EXPECTED_AFTER).since(self.cluster.now.wall);
                out.act(Effect::Prepare { plan: Box::new(plan.clone()), until });
                self.cluster.runs.prepared.count += 1;
                self.cluster.runs.prepared.runs.insert(key, (slot, plan));
            }
            (None, Some((_, old))) => {
                if runs.attempts.running(&old.instance).is_none() {
                    out.act(Effect::Discard { instance: old.instance.clone() });
                }
                self.cluster.runs.prepared.runs.remove(&key);
            }
            (None, None) => {}
        }
    }

    /// The plan that an expected run will have, if it could start now and can be prepared.
    fn plan_to_prepare(&self, key: &CronKey, run: &Run) -> Option<LaunchPlan> {
        let service = self.cluster.services.get(&key.name)?;
        let (rev, id) = (&service.current, &InstanceId { service: key.name.clone(), index: 0 });
        let program = program_for(rev, &self.cluster.config)?;
        let resources = LocalResources {
            copies: &self.cluster.copies,
            programs: &self.cluster.programs,
            secrets: &self.cluster.secrets,
        };
        if !program.is_here(rev, resources)
            || self.cluster.apps.hold_of(Some(service), rev).is_some()
            || self.components.leftovers.is_removing(&key.name)
        {
            return None;
        }
        // A cgroup is named after the first four bytes.
        let number = (self.cluster.boot << 24).wrapping_add(self.cluster.runs.prepared.count);
        let name = RunId((u128::from(number) << 96).to_be_bytes());
        let start =
            Start { rev, program, id, name, run: Some(run), lease: None, secrets: self.cluster.secrets.given(rev) };
        let mut plan = self.cluster.traced(start.plan(&self.cluster.config), &rev.spec, run);
        plan.timeout_seconds = Some(self.cluster.runs.specs.cron_job(key)?.policy.timeout_seconds);
        if self.cluster.values().flag(Setting::NatsValues) {
            super::own::count_attempts_from_zero(&mut plan);
        }
        Some(plan).filter(LaunchPlan::can_be_prepared)
    }
}
