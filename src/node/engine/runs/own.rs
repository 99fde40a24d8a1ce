//! What this process knows of this node's own runs, for use while no ledger voter is reachable. Pure.
//!
//! The ledger is authoritative for the outcome of a run, and is asked first. This module records what happened locally:
//! every attempt that is created, starts or finishes on this node, and those that the keeper holds from an earlier
//! process. No decision depends on it.
//!
//! Invariant: each run has one entry, for its latest attempt on this node.

use std::collections::{BTreeMap, VecDeque};

use narun_core::ids::{NodeKey, RunId, ServiceName};
use narun_core::plan::{Kept, LaunchPlan};
use narun_core::time::Wall;
use narun_crdt::document::RevisionId;
use narun_ledger_core::run::{Fence, OnNodeLoss, Run, RunStatus, Trigger};
use narun_ledger_core::runner::{Runner, attempt_of};
use narun_ledger_core::time::{LedgerTime, Slot};

use crate::view::OwnRun;

/// How many finished runs are kept per spec. Equals the ledger's default history limit.
const ENDED_MAX: usize = 20;

/// How many finished runs are kept in total: half a megabyte with the longest errors, and several minutes on a host
/// that starts a run every second.
const ENDED_ALL_MAX: usize = 1_000;

/// The runs of this node.
#[derive(Debug, Default)]
pub(super) struct Own {
    /// Unfinished attempts, by the keeper's run ID.
    open: BTreeMap<RunId, KnownRun>,
    /// Runs whose latest local attempt has finished, newest at the back.
    ended: VecDeque<(RunId, KnownRun)>,
}

#[derive(Debug)]
struct KnownRun {
    cron: ServiceName,
    own: OwnRun,
}

impl Own {
    /// Records a new attempt of a run.
    pub(super) fn begun(&mut self, cron: ServiceName, attempt: RunId, run: &Run) {
        self.take(attempt, KnownRun { cron, own: OwnRun { run: run.clone(), is_reported: true } });
    }

    /// Records an attempt that the keeper holds. Skips it if its run cannot be identified.
    pub(super) fn recall(&mut self, me: NodeKey, kept: &Kept) {
        let attempt = kept.plan.run;
        let is_known = self.open.contains_key(&attempt) || self.ended.iter().any(|(known, _)| *known == attempt);
        if let Some(run) = run_of(me, &kept.plan, kept.started_at).filter(|_| !is_known) {
            let own = OwnRun { run, is_reported: false };
            self.take(attempt, KnownRun { cron: kept.plan.instance.service.clone(), own });
        }
    }

    fn take(&mut self, attempt: RunId, known: KnownRun) {
        let Run { id, fence, .. } = known.own.run;
        let is_later = |other: &KnownRun| other.own.run.id == id && other.own.run.fence > fence;
        if self.all().any(is_later) {
            return;
        }
        self.open.retain(|_, other| other.own.run.id != id);
        self.ended.retain(|(_, other)| other.own.run.id != id);
        self.open.insert(attempt, known);
    }

    /// Records that an attempt's process has started.
    pub(super) fn started(&mut self, attempt: &RunId, at: Wall) {
        if let Some(KnownRun { own, .. }) = self.open.get_mut(attempt) {
            own.run.is_started = true;
            own.run.started.get_or_insert(at);
        }
    }

    /// Records the outcome of an attempt, if the runner considers it finished.
    pub(super) fn ended(&mut self, attempt: &RunId, runner: &Runner) {
        let Some(end) = runner.end_of_attempt(attempt) else { return };
        let Some(mut known) = self.open.remove(attempt) else { return };
        let run = &mut known.own.run;
        // Mirrors what the ledger will record once it gets the report.
        if end.status == RunStatus::Failure && run.has_attempt_left() {
            (run.last_failure, run.is_started) = (Some(end.shortened()), false);
        } else {
            run.end = Some(end.shortened());
        }
        self.ended.push_back((*attempt, known));
        self.trim();
    }

    /// Finishes all attempts, after the keeper was lost.
    pub(super) fn all_ended(&mut self, runner: &Runner) {
        let all: Vec<RunId> = self.open.keys().copied().collect();
        for attempt in all {
            self.ended(&attempt, runner);
        }
    }

    /// Drops the oldest entries beyond the limits. Called after each finished attempt.
    fn trim(&mut self) {
        let Some((_, last)) = self.ended.back() else { return };
        let of_spec = |(_, known): &(RunId, KnownRun)| known.cron == last.cron;
        if self.ended.iter().filter(|ended| of_spec(ended)).count() > ENDED_MAX
            && let Some(oldest) = self.ended.iter().position(of_spec)
        {
            self.ended.remove(oldest);
        }
        if self.ended.len() > ENDED_ALL_MAX {
            self.ended.pop_front();
        }
    }

    fn all(&self) -> impl Iterator<Item = &KnownRun> {
        self.open.values().chain(self.ended.iter().map(|(_, known)| known))
    }

    /// The known runs of a spec: local events, merged with the ledger's last report on open runs.
    pub(super) fn of(&self, cron: &ServiceName, runner: &Runner) -> Vec<OwnRun> {
        let mut told: BTreeMap<RunId, &Run> = runner.open_here(cron).map(|run| (run.id, run)).collect();
        let known = self.all().filter(|known| known.cron == *cron);
        let mut runs: Vec<OwnRun> = known.map(|known| shown(&known.own, told.remove(&known.own.run.id))).collect();
        runs.extend(told.into_values().map(|run| not_begun(run, runner)));
        runs
    }
}

/// Merges a local run with the ledger's last report on it, if it was open there.
fn shown(own: &OwnRun, told: Option<&Run>) -> OwnRun {
    let OwnRun { mut run, mut is_reported } = own.clone();
    match told {
        // The next attempt was granted but has not started.
        Some(told) if told.fence > run.fence => return OwnRun { run: told.clone(), is_reported: true },
        Some(told) => {
            run.is_replaced = told.is_replaced;
            (run.trigger, run.revision) = (told.trigger, told.revision);
            (run.attempts_max, run.reruns) = (told.attempts_max, told.reruns);
            is_reported = true;
        }
        // Any later attempt ran on another node.
        None => run.end = run.end.or(run.last_failure.take()),
    }
    OwnRun { run, is_reported }
}

/// A run that was assigned to this node but has no local attempt yet.
fn not_begun(run: &Run, runner: &Runner) -> OwnRun {
    let end = runner.end_of_attempt(&attempt_of(run.id, run.fence)).cloned();
    OwnRun { run: Run { end, ..run.clone() }, is_reported: true }
}

const ATTEMPT: &str = "NARUN_JOB_ATTEMPT";

/// The attempt's number from 1, where [`ATTEMPT`] counts from 0.
const ATTEMPT_FROM_ONE: &str = "NARUN_JOB_ATTEMPT_NUMBER";

/// Applies the setting `compat.nats-values` to the plan of an attempt.
pub(super) fn count_attempts_from_zero(plan: &mut LaunchPlan) {
    let Some((_, attempt)) = plan.env.iter_mut().find(|(name, _)| name == ATTEMPT) else { return };
    let retries = attempt.parse::<u32>().unwrap_or_default().saturating_sub(1);
    let number = std::mem::replace(attempt, retries.to_string());
    plan.env.push((ATTEMPT_FROM_ONE.to_owned(), number));
}

/// Reconstructs an attempt's run from its environment, which is all that the keeper knows about it.
fn run_of(me: NodeKey, plan: &LaunchPlan, started: Wall) -> Option<Run> {
    let value = |name: &str| plan.env.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str());
    let attempt = value(ATTEMPT_FROM_ONE).or(value(ATTEMPT))?.parse().ok()?;
    let scheduled: Wall = value("NARUN_JOB_SCHEDULED_TIME")?.parse().ok()?;
    Some(Run {
        id: value("NARUN_RUN_ID")?.parse().ok()?,
        // Not displayed. A manually requested run also has a scheduled time.
        trigger: Trigger::Slot(Slot::at(scheduled)),
        scheduled,
        revision: RevisionId { number: plan.revision, hash: [0; 4] },
        node: Some(me),
        fence: Fence(value("NARUN_FENCE")?.parse().ok()?),
        attempt,
        // Unknown and not displayed, so no further attempt is announced.
        attempts_max: attempt,
        on_node_loss: OnNodeLoss::default(),
        claimed: LedgerTime::default(),
        // The first attempt's start is the run's start. For a later attempt the run's start is unknown.
        started: (attempt == 1).then_some(started),
        is_started: true,
        orphaned: None,
        is_replaced: false,
        end: None,
        last_failure: None,
        reruns: 0,
        workflow_run: None,
    })
}
