//! Compares what really happened with the guarantees, and with the ledger's final state.
//!
//! What happened is the simulation's own history of programs and faults. Of narun itself, only the final state machines
//! are examined, after all faults are over.

mod calm;
mod ends;
mod jobs;
mod slots;
mod starts;
mod workflow_runs;

use std::collections::{BTreeMap, BTreeSet};

use narun_core::ids::RunId;
use narun_ledger::machine::Machine;
use narun_ledger::question::Account;
use narun_ledger::run::Run;
use narun_ledger::time::Slot;

use super::EPOCH;
use super::catalog::{Catalog, CronJob};
use super::history::{History, Moment, Start};

/// Everything known after a simulation.
pub(super) struct Evidence<'a> {
    pub(super) history: &'a History,
    pub(super) catalog: &'a Catalog,
    /// The state machines of all voters.
    pub(super) machines: &'a [(usize, Machine)],
    pub(super) hosts: usize,
    pub(super) end: Moment,
}

/// The result of a simulation.
#[derive(Clone, Debug, Default)]
pub(super) struct CheckReport {
    /// Violated guarantees.
    pub(super) violations: Vec<String>,
    /// Decided slots, those that had a run, and those for which a timely run was guaranteed despite faults elsewhere.
    pub(super) slots: u64,
    pub(super) runs: u64,
    pub(super) promised: u64,
    /// Runs that are recorded as lost, and programs that were started.
    pub(super) lost: u64,
    pub(super) starts: u64,
    /// Slots within ten seconds of a fault.
    pub(super) near: u64,
}

impl CheckReport {
    /// Adds another result's numbers.
    pub(super) fn add(&mut self, other: &Self) {
        self.slots += other.slots;
        self.runs += other.runs;
        self.promised += other.promised;
        self.lost += other.lost;
        self.starts += other.starts;
        self.near += other.near;
    }
}

/// One cron job and everything known about it.
struct Case<'a> {
    evidence: &'a Evidence<'a>,
    cron_job: &'a CronJob,
    account: &'a Account,
    /// In chronological order.
    starts: Vec<&'a Start>,
    runs: BTreeMap<RunId, &'a Run>,
}

/// When a slot is due.
fn due(slot: Slot) -> Moment {
    slot.wall().0.saturating_sub(EPOCH.0)
}

pub(super) fn check(evidence: &Evidence<'_>) -> CheckReport {
    let mut verdict = CheckReport { violations: evidence.history.violations.clone(), ..CheckReport::default() };
    check_group(evidence, &mut verdict.violations);
    let Some((_, machine)) = evidence.machines.first() else {
        verdict.violations.push("nobody leads when all is calm".into());
        return verdict;
    };
    starts::check_fences(evidence.history, &mut verdict.violations);
    jobs::check(evidence, machine, &mut verdict.violations);
    workflow_runs::check(evidence, machine, &mut verdict.violations);
    for cron_job in &evidence.catalog.cron_jobs {
        let Some(account) = machine.account(&cron_job.key) else {
            verdict.violations.push(format!("{}: the ledger does not know it", cron_job.key.name));
            continue;
        };
        let starts = evidence.history.starts.iter().filter(|start| start.cron_job == cron_job.key).collect();
        let runs = account.runs.iter().map(|run| (run.id, run)).collect();
        let case = Case { evidence, cron_job, account: &account, starts, runs };
        let mut violations = Vec::new();
        starts::check(&case, &mut violations);
        ends::check(&case, &mut violations);
        slots::check(&case, &mut verdict, &mut violations);
        verdict.violations.extend(violations.into_iter().map(|wrong| format!("{}: {wrong}", cron_job.key.name)));
    }
    verdict
}

/// Checks that all state machines are equal, and that no failure has shrunk the majority.
fn check_group(evidence: &Evidence<'_>, violations: &mut Vec<String>) {
    for ((one, first), (other, next)) in evidence.machines.iter().zip(evidence.machines.iter().skip(1)) {
        if first != next {
            let applied = (first.applied(), next.applied());
            violations.push(format!("voters {one} and {other} have different machines, after entries {applied:?}"));
        }
    }
    let members = &evidence.history.members;
    for ((_, before), (at, after)) in evidence.history.voters.iter().zip(evidence.history.voters.iter().skip(1)) {
        let left = members.windows(2).any(|pair| pair[1].1 < pair[0].1 && pair[1].0 <= *at);
        // During a change, both sets of voters are seen together.
        let is_joint = before.len() % 2 == 0;
        if after.len() < before.len() && !left && !is_joint {
            violations
                .push(format!("at {at} the voters became fewer, though no member had left: {before:?}, {after:?}"));
        }
    }
}

impl Case<'_> {
    /// The host of a node.
    fn host(&self, node: narun_core::ids::NodeKey) -> Option<usize> {
        (0..self.evidence.hosts).find(|host| super::node(*host) == node)
    }

    /// Hosts that were eligible for the cron job throughout the interval. Empty if the cron job was changed.
    fn wanted(&self, from: Moment, until: Moment) -> BTreeSet<usize> {
        let mut wanted: Option<BTreeSet<usize>> = None;
        for (number, period) in self.cron_job.periods.iter().enumerate() {
            let next = self.cron_job.periods.get(number + 1).map_or(Moment::MAX, |next| next.from);
            if period.from <= until && next > from {
                let nodes: BTreeSet<usize> = period.nodes.iter().copied().collect();
                wanted = Some(wanted.map_or(nodes.clone(), |wanted| &wanted & &nodes));
            }
        }
        wanted.unwrap_or_default()
    }

    /// Whether the cron job was changed in the interval.
    fn is_changed(&self, from: Moment, until: Moment) -> bool {
        self.cron_job.periods.iter().any(|period| (from..=until).contains(&period.from))
    }
}
