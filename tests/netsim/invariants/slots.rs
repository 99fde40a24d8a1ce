//! Every slot of a cron job has exactly one outcome, the ledger records it, and the actual runs match the record.
//!
//! The ledger's history is compared with the stamps that attempts left and with the state of the world. A slot may be
//! missed only if no node could have run it, and a run may be lost only if its node had a fault.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use narun_core::time::Wall;
use narun_ledger::command::CronKey;
use narun_ledger::leader::SINGLETON_TTL;
use narun_ledger::machine::ORPHAN_GRACE;
use narun_ledger::question::{Account, Answer, Question};
use narun_ledger::run::{GapReason, Run, RunStatus, Trigger};
use narun_ledger::time::Slot;
use narun_spec::{CatchUp, Concurrency, CronScope};

use crate::calm::is_drained;
use crate::operations::Deployment;
use crate::stamps::Stamp;
use crate::world::World;

/// The maximum age of an open run: longer than any fake program takes, including retries.
const OPEN_MAX: Duration = Duration::from_secs(60);

/// How far the last decided slot may lag behind the clock.
const BEHIND_MAX: Duration = Duration::from_secs(5);

/// A lost run is a bug if its node was healthy for this long around the slot.
const TROUBLE: Duration = Duration::from_secs(10);

/// How long a follower may take to learn of a granted claim. An idle leader's heartbeats are far more frequent.
const TOLD_WITHIN: Duration = Duration::from_millis(500);

/// How long a healthy quorum takes to give up the run of a failed node: four seconds for an election, the longest
/// session, the grace period, and a second to notice their ends.
const LOST_WITHIN: Duration = SINGLETON_TTL.saturating_add(ORPHAN_GRACE).saturating_add(Duration::from_secs(4 + 1));

/// A deployed cron spec.
#[derive(Clone, Debug)]
pub(crate) struct Spec {
    pub(crate) deployment: Deployment,
    /// The interval between slots in seconds.
    pub(crate) every: u64,
    /// The accepting node's clock at the request and at the response.
    pub(crate) taken: (Wall, Wall),
    /// Whether the spec may be suspended; during the audit, whether it is.
    pub(crate) is_suspended: bool,
    /// Whether a node may have been ineligible for a while, during which it has no slots of its own.
    pub(crate) had_drains: bool,
    /// The hosts that have tried to leave, or have taken long to shut down. They start no runs meanwhile.
    pub(crate) leavers: BTreeSet<usize>,
}

/// Slot counts by outcome.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Tally {
    /// All audited slots.
    pub(crate) slots: u64,
    /// Slots due within ten seconds of a fault.
    pub(crate) near: u64,
    /// Slots whose run finished normally or failed by itself.
    pub(crate) ran: u64,
    /// Slots whose run has an unknown outcome.
    pub(crate) lost: u64,
    /// Slots that no node could claim in time.
    pub(crate) missed: u64,
    /// Slots skipped because an earlier run was open.
    pub(crate) skipped: u64,
    /// Slots that passed while the spec was suspended.
    pub(crate) suspended: u64,
}

impl Tally {
    pub(crate) fn add(&mut self, other: Tally) {
        self.slots += other.slots;
        self.near += other.near;
        self.ran += other.ran;
        self.lost += other.lost;
        self.missed += other.missed;
        self.skipped += other.skipped;
        self.suspended += other.suspended;
    }
}

/// Queries a cron job's history through the ledger of `host`.
pub(crate) async fn account(world: &mut World, host: usize, cron_job: CronKey) -> Option<Account> {
    let ledger = world.hosts[host].running.as_ref()?.ledger.clone()?;
    let asked = tokio::spawn(async move { ledger.ask(Question::History { cron_job }).await });
    match world.answer(asked).await {
        Answer::History(account) => account,
        other => panic!("n{host} was asked for a history and answered {other:?}"),
    }
}

/// Audits the histories of `specs` against the world, which must have been healed and quiet for a while.
pub(crate) async fn audit(world: &mut World, specs: &[Spec]) -> Tally {
    try_audit(world, specs).await.unwrap_or_else(|text| panic!("{text}"))
}

pub(crate) async fn try_audit(world: &mut World, specs: &[Spec]) -> Result<Tally, String> {
    let mut tally = Tally::default();
    for spec in specs {
        let scope = spec.deployment.cron.as_ref().map(|cron| cron.scope).unwrap_or_default();
        let series: Vec<Option<usize>> = match scope {
            CronScope::Cluster => vec![None],
            CronScope::Node => world.up().into_iter().map(Some).collect(),
        };
        for host in series {
            let name = spec.deployment.service.clone();
            let cron_job =
                CronKey { is_workflow: false, name: name.clone(), node: host.map(|host| world.hosts[host].key) };
            let asked = *world.up().first().expect("the world was healed");
            let at = world.stamps.now();
            let account = account(world, asked, cron_job).await;
            if account.is_none() && host.is_some_and(|host| is_drained(world, host)) {
                continue;
            }
            let account = account.ok_or_else(|| format!("the ledger knows nothing of `{name}` at {host:?}"))?;
            let series = Audit { world, spec, host, at, account: &account }.run();
            tally.add(series.map_err(|text| format!("`{name}` at {host:?}: {text}; the gaps are {:?}", account.gaps))?);
        }
    }
    Ok(tally)
}

struct Audit<'a> {
    world: &'a World,
    spec: &'a Spec,
    host: Option<usize>,
    /// The time of the query, from the start of the world. The history may omit later claims.
    at: Duration,
    account: &'a Account,
}

enum Fate<'a> {
    Run(&'a Run),
    Gap(GapReason),
}

impl Audit<'_> {
    fn run(&self) -> Result<Tally, String> {
        let fates = self.fates()?;
        let Some(first) = fates.keys().next().copied() else {
            // The spec may have been suspended before its first slot (suspended slots are recorded only periodically),
            // or its node may have been drained.
            let is_drained = self.host.is_some_and(|host| is_drained(self.world, host));
            let may_be_silent = self.spec.is_suspended || is_drained;
            return if may_be_silent { Ok(Tally::default()) } else { Err("no slot is on record".to_owned()) };
        };
        let begin = Slot(self.spec.taken.1.0 / 1_000 / self.spec.every * self.spec.every + self.spec.every);
        // A node has no slots from before it joined or became eligible.
        if self.host.is_none() && first > begin {
            return Err(format!("the first slot on record is {first}, and {begin} should be"));
        }
        self.is_up_to_date()?;
        self.stamps_are_on_record(&fates)?;
        let mut tally = Tally::default();
        let mut slot = first;
        while slot <= self.account.cursor {
            match fates.get(&slot) {
                Some(fate) => self.look(slot, fate, &mut tally).map_err(|text| format!("{slot}: {text}"))?,
                // No slot is due before the deploy. A node with a slow clock that determined a majority's time may
                // still run some of these slots; a node that returns from a drain starts at the deploy.
                None if self.host.is_some() && (slot < begin || self.spec.had_drains) => {}
                None => return Err(format!("{slot} has no record")),
            }
            slot = Slot(slot.0 + self.spec.every);
        }
        Ok(tally)
    }

    fn fates(&self) -> Result<BTreeMap<Slot, Fate<'_>>, String> {
        let every = self.spec.every;
        let mut fates = BTreeMap::new();
        for run in &self.account.runs {
            let Trigger::Slot(slot) = run.trigger else { continue };
            if slot.0 % every != 0 || fates.insert(slot, Fate::Run(run)).is_some() {
                return Err(format!("{slot} has a run too many: {run:?}"));
            }
        }
        for gap in &self.account.gaps {
            let slots = (gap.first.0..=gap.last.0).filter(|slot| slot % every == 0).map(Slot);
            if slots.clone().count() as u64 != gap.count {
                return Err(format!("a gap is miscounted: {gap:?}"));
            }
            for slot in slots {
                if fates.insert(slot, Fate::Gap(gap.reason)).is_some() {
                    return Err(format!("{slot} has two fates, one of them {gap:?}"));
                }
            }
        }
        Ok(fates)
    }

    fn is_up_to_date(&self) -> Result<(), String> {
        // No slots are decided while no node is eligible to run them.
        let may_run = |host: usize| !is_drained(self.world, host) && self.host.is_none_or(|only| only == host);
        if self.spec.is_suspended || !self.world.up().into_iter().any(may_run) {
            return Ok(());
        }
        // The median ignores the wrong clocks.
        let mut clocks: Vec<Wall> = self.world.up().iter().map(|host| self.world.hosts[*host].clock.wall()).collect();
        clocks.sort_unstable();
        let now = clocks[(clocks.len() - 1) / 2];
        let is_wrong = self.host.is_some_and(|host| {
            let own = self.world.hosts[host].clock.wall();
            own.since(now).max(now.since(own)) > Duration::from_secs(1)
        });
        let behind = now.since(self.account.cursor.wall());
        // Sequential catch-up may never clear its backlog, and decides no slot during a run and its retries.
        let backlog = self.backlog().map_or(Duration::ZERO, |window| window + OPEN_MAX);
        if !is_wrong && behind > backlog + BEHIND_MAX + Duration::from_secs(self.spec.every) {
            return Err(format!("its slots are decided up to {}, {behind:?} ago", self.account.cursor));
        }
        // A request has no deadline: it waits for a majority, and then for the slots that are due.
        let began = |run: &Run| match run.trigger {
            Trigger::Asked(_) => run.started.unwrap_or(run.scheduled),
            Trigger::Slot(_) => run.scheduled,
        };
        match self.account.runs.iter().find(|run| run.end.is_none() && now.since(began(run)) > OPEN_MAX) {
            Some(run) if !is_wrong => Err(format!("an old run is open: {run:?}")),
            _ => Ok(()),
        }
    }

    /// The catch-up window, if the policy catches up all missed slots.
    fn backlog(&self) -> Option<Duration> {
        match self.spec.deployment.cron.as_ref()?.policy.catch_up {
            CatchUp::All { window_seconds } => Some(Duration::from_secs(window_seconds)),
            CatchUp::Latest | CatchUp::None => None,
        }
    }

    /// Whether the policy is `skip`, and the run of an earlier slot has ended after this slot was due, or may have
    /// ended unnoticed until the slot's deadline.
    fn was_blocked(&self, slot: Slot, deadline: Duration) -> bool {
        let skips = self.spec.deployment.cron.as_ref().is_some_and(|cron| cron.policy.concurrency == Concurrency::Skip);
        let is_open = |run: &Run| run.end.as_ref().is_none_or(|end| end.at > slot.wall());
        let earlier = || self.account.runs.iter().filter(|run| run.scheduled < slot.wall());
        let last = earlier().filter(|run| matches!(run.trigger, Trigger::Slot(_))).max_by_key(|run| run.scheduled);
        skips && (earlier().any(is_open) || last.is_some_and(|run| self.may_be_unreported(run, slot, deadline)))
    }

    /// Whether a run's node had a fault during it, and the ledger may have waited for its report until the deadline of
    /// a later slot. That wait counts only while there is a quorum.
    fn may_be_unreported(&self, run: &Run, later: Slot, deadline: Duration) -> bool {
        let (Trigger::Slot(slot), Some(end)) = (run.trigger, &run.end) else { return false };
        let (calm, service) = (&self.world.calm, &self.spec.deployment.service);
        let host = self.world.hosts.iter().position(|host| Some(host.key) == run.node);
        let had_fault = !calm.was(service, slot, host, Duration::ZERO, end.at.since(slot.wall()) + TOLD_WITHIN);
        let has_waited = later.wall().plus(deadline).since(end.at) > LOST_WITHIN
            && calm.was(service, later, None, LOST_WITHIN.saturating_sub(deadline), deadline);
        had_fault && !has_waited
    }

    fn stamps(&self) -> impl Iterator<Item = Stamp> {
        let name = self.host.map(|host| self.world.hosts[host].name.to_string());
        let stamps = self.world.stamps.of(&self.spec.deployment.service);
        stamps.into_iter().filter(move |stamp| name.as_ref().is_none_or(|name| *name == stamp.host))
    }

    fn stamps_are_on_record(&self, fates: &BTreeMap<Slot, Fate>) -> Result<(), String> {
        for stamp in self.stamps().filter(|stamp| !stamp.is_asked) {
            match fates.get(&stamp.slot) {
                Some(Fate::Run(run)) if run.id.to_string() == stamp.run => {}
                Some(Fate::Run(run)) => return Err(format!("{stamp:?} ran, and {run:?} is on record")),
                Some(Fate::Gap(reason)) => return Err(format!("{stamp:?} ran, and {reason:?} is on record")),
                None if stamp.began + TOLD_WITHIN < self.at => {
                    return Err(format!("{stamp:?} ran, and nothing is on record"));
                }
                None => {}
            }
        }
        Ok(())
    }

    fn look(&self, slot: Slot, fate: &Fate, tally: &mut Tally) -> Result<(), String> {
        tally.slots += 1;
        tally.near += u64::from(self.world.calm.is_near_fault(slot));
        let deadline = self.spec.deployment.cron.as_ref().map_or(0, |cron| cron.policy.starting_deadline_seconds);
        let deadline = Duration::from_secs(deadline);
        let service = &self.spec.deployment.service;
        match fate {
            Fate::Gap(GapReason::Missed | GapReason::CaughtUp(_)) => {
                tally.missed += 1;
                // A slot behind a backlog may miss its deadline without any fault.
                let may_have_left = self.host.is_some_and(|host| self.spec.leavers.contains(&host));
                let is_due = self.backlog().is_none() && !self.was_blocked(slot, deadline) && !may_have_left;
                if is_due && self.world.calm.was(service, slot, self.host, Duration::ZERO, deadline) {
                    return Err("missed, although all that it takes was there until its deadline".to_owned());
                }
            }
            Fate::Gap(GapReason::Skipped(run)) => {
                tally.skipped += 1;
                if !self.account.runs.iter().any(|known| known.id == *run) {
                    return Err(format!("skipped for {run}, which nobody knows"));
                }
            }
            Fate::Gap(GapReason::Suspended) => tally.suspended += 1,
            Fate::Run(run) => {
                let was_started = self.stamps().any(|stamp| stamp.run == run.id.to_string());
                let status = run.end.as_ref().map(|end| end.status);
                let is_lost = status == Some(RunStatus::Lost);
                (tally.lost, tally.ran) = (tally.lost + u64::from(is_lost), tally.ran + u64::from(!is_lost));
                let host = self.world.hosts.iter().position(|host| Some(host.key) == run.node);
                // Catch-up runs and retries start later. A run that never started may have been claimed just before it
                // was abandoned.
                let begun = run.started.or(run.end.as_ref().map(|end| end.at));
                let started = begun.map_or(Duration::ZERO, |at| at.since(run.scheduled)).max(deadline);
                if is_lost && self.world.calm.was(service, slot, host, TROUBLE, started + TROUBLE) {
                    return Err(format!("lost, although its node was well: {run:?}"));
                }
                let needs_start = match status {
                    Some(RunStatus::Success | RunStatus::Failure | RunStatus::Timeout) => true,
                    // A run whose node was lost may be replaced while it waits for another node.
                    Some(RunStatus::Replaced) => run.reruns == 0,
                    _ => false,
                };
                if needs_start && !was_started {
                    return Err(format!("on record as {status:?}, and nothing was ever started: {run:?}"));
                }
            }
        }
        Ok(())
    }
}
