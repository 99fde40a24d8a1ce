//! Checks the cron runs: which slots had no run, which had two, and whether narun's history is accurate. Pure.
//!
//! The checker shares no code with narun and accepts no claim from narun without a stamp. It computes due times itself,
//! as multiples of a period. Runs record themselves (`stamps`), and the test records the faults that it injects
//! (`faults`). narun's history (`history`) is compared with these.
//!
//! *Extra* is a run that was not due, a second run of a slot, or an unexpected attempt. *Missing* is a slot without a
//! run that narun either does not report or has no valid reason for: a majority and an eligible node were up, and the
//! node that claimed the slot was healthy.

pub(crate) mod faults;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::RangeInclusive;

use self::faults::Faults;

/// Milliseconds since the Unix epoch.
pub(crate) type Millis = u64;

/// How long the effects of a fault may last on a busy machine: a session expires, another node takes over, and the
/// returning node reconnects.
const SETTLE_MS: Millis = 15_000;

/// Maximum time that a cluster with a majority needs to fire a due slot. A slot that was runnable for this long must
/// not be missed.
const TAKEOVER_MAX_MS: Millis = 20_000;

/// Maximum time without a leader after the leader fails. During that time the end of a run cannot be reported.
const LEADERLESS_MAX_MS: Millis = 6_000;

/// How long narun waits for a silent node before it marks a run as lost. A fault within this time may be the cause.
const WORD_MAX_MS: Millis = 30_000;

/// The checker's own description of a cron job.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) name: String,
    /// Seconds between slots, counted from the Unix epoch.
    pub(crate) period: u64,
    /// How late a run may start, in seconds.
    pub(crate) deadline: u64,
    /// Whether runs may overlap.
    pub(crate) is_concurrent: bool,
    /// Whether a slot is run on each node.
    pub(crate) is_everywhere: bool,
    /// How many attempts a run needs. All but the last fail.
    pub(crate) attempts: u32,
    /// Whether a run moves to another node when its node is lost.
    pub(crate) is_rerun: bool,
    /// The deploy time, in seconds. No earlier slot may run.
    pub(crate) deployed: u64,
    /// The range of slots to check, in seconds.
    pub(crate) judged: RangeInclusive<u64>,
}

/// A series of slots: all slots of a plan, or those of one node.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Series {
    pub(crate) name: String,
    pub(crate) node: Option<String>,
}

impl fmt::Display for Series {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.node {
            Some(node) => write!(f, "{} on {node}", self.name),
            None => f.write_str(&self.name),
        }
    }
}

/// What an attempt recorded about itself, outside narun.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Stamp {
    pub(crate) spec: String,
    /// The slot in its environment, in seconds.
    pub(crate) slot: u64,
    pub(crate) run: String,
    pub(crate) attempt: u32,
    pub(crate) fence: u64,
    pub(crate) node: String,
    pub(crate) start: Millis,
    /// `None` if the attempt never finished.
    pub(crate) end: Option<Millis>,
}

/// narun's record of a run, or of slots without a run.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Told {
    Run {
        id: String,
        slot: u64,
        /// The node of the last attempt, if reported.
        node: Option<String>,
        status: String,
        ended: Option<Millis>,
        /// The error message, or empty if there is none.
        why: String,
    },
    Gap {
        first: u64,
        count: u64,
        /// `missed`, `skipped`, ...
        status: String,
        /// The reason. It names the run that caused a skip, or the slot that caught up.
        why: String,
    },
}

/// The checker's input.
#[derive(Default, Debug)]
pub(crate) struct Evidence {
    pub(crate) plans: Vec<Plan>,
    pub(crate) nodes: Vec<String>,
    pub(crate) stamps: Vec<Stamp>,
    pub(crate) told: BTreeMap<Series, Vec<Told>>,
    pub(crate) faults: Faults,
}

/// The checker's result.
#[derive(Default, Debug)]
pub(crate) struct Verdict {
    /// Runs that should not exist.
    pub(crate) extra: Vec<String>,
    /// Slots that had no run and no valid reason.
    pub(crate) missing: Vec<String>,
    /// Records that contradict the stamps.
    pub(crate) untrue: Vec<String>,
    /// The number of slots checked, of those with a run, and of those without a run by status.
    pub(crate) slots: usize,
    pub(crate) ran: usize,
    pub(crate) without: BTreeMap<String, usize>,
    /// Sorted delays of first attempts in milliseconds, without and with faults.
    pub(crate) late_in_calm: Vec<Millis>,
    pub(crate) late_in_trouble: Vec<Millis>,
}

impl Verdict {
    pub(crate) fn is_clean(&self) -> bool {
        self.extra.is_empty() && self.missing.is_empty() && self.untrue.is_empty()
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} slots: {} run", self.slots, self.ran)?;
        for (status, count) in &self.without {
            write!(f, ", {count} {status}")?;
        }
        writeln!(f, "; {} extra, {} missing, {} untrue", self.extra.len(), self.missing.len(), self.untrue.len())?;
        for (when, late) in [("calm", &self.late_in_calm), ("trouble", &self.late_in_trouble)] {
            let share = |percent: usize| late.get((late.len() * percent / 100).min(late.len().saturating_sub(1)));
            if let (Some(p50), Some(p99), Some(max)) = (share(50), share(99), late.last()) {
                writeln!(f, "late in {when}: p50 {p50} ms, p99 {p99} ms, at most {max} ms over {} runs", late.len())?;
            }
        }
        for (what, list) in [("extra", &self.extra), ("missing", &self.missing), ("untrue", &self.untrue)] {
            for complaint in list {
                writeln!(f, "{what}: {complaint}")?;
            }
        }
        Ok(())
    }
}

pub(crate) fn judge(evidence: &Evidence) -> Verdict {
    let mut verdict = Verdict::default();
    fences(evidence, &mut verdict);
    let known: BTreeSet<_> = evidence.plans.iter().map(|plan| plan.name.as_str()).collect();
    for stamp in evidence.stamps.iter().filter(|stamp| !known.contains(stamp.spec.as_str())) {
        verdict.extra.push(format!("a run of `{}`, which nobody deployed", stamp.spec));
    }
    for plan in &evidence.plans {
        let nodes = match plan.is_everywhere {
            true => evidence.nodes.iter().cloned().map(Some).collect(),
            false => vec![None],
        };
        for node in nodes {
            Case::new(evidence, plan, Series { name: plan.name.clone(), node }).judge(&mut verdict);
        }
    }
    verdict.late_in_calm.sort_unstable();
    verdict.late_in_trouble.sort_unstable();
    verdict
}

/// Checks that each fence belongs to only one attempt in the whole cluster.
fn fences(evidence: &Evidence, verdict: &mut Verdict) {
    let mut seen: BTreeMap<u64, &Stamp> = BTreeMap::new();
    for stamp in &evidence.stamps {
        if let Some(other) = seen.insert(stamp.fence, stamp) {
            verdict.extra.push(format!("fence {} was given to {} and to {}", stamp.fence, name(other), name(stamp)));
        }
    }
}

fn name(stamp: &Stamp) -> String {
    format!("attempt {} of run {} of `{}` at {} on {}", stamp.attempt, stamp.run, stamp.spec, stamp.slot, stamp.node)
}

/// narun's record of a run; see [`Told::Run`].
#[derive(Clone, Copy, Debug)]
struct Record<'a> {
    id: &'a str,
    status: &'a str,
    node: Option<&'a str>,
    ended: Option<Millis>,
    why: &'a str,
}

/// One series and its evidence.
struct Case<'a> {
    plan: &'a Plan,
    series: Series,
    faults: &'a Faults,
    /// Attempts by slot and run, in start order.
    ran: BTreeMap<u64, BTreeMap<&'a str, Vec<&'a Stamp>>>,
    told: &'a [Told],
}

impl<'a> Case<'a> {
    fn new(evidence: &'a Evidence, plan: &'a Plan, series: Series) -> Self {
        let mut ran: BTreeMap<u64, BTreeMap<&str, Vec<&Stamp>>> = BTreeMap::new();
        let own = evidence.stamps.iter().filter(|stamp| stamp.spec == plan.name);
        for stamp in own.filter(|stamp| series.node.as_ref().is_none_or(|node| *node == stamp.node)) {
            ran.entry(stamp.slot).or_default().entry(&stamp.run).or_default().push(stamp);
        }
        for attempts in ran.values_mut().flat_map(BTreeMap::values_mut) {
            attempts.sort_by_key(|stamp| stamp.start);
        }
        let told = evidence.told.get(&series).map_or(&[][..], Vec::as_slice);
        Self { plan, series, faults: &evidence.faults, ran, told }
    }

    fn judge(&self, verdict: &mut Verdict) {
        for (slot, runs) in &self.ran {
            self.judge_runs(*slot, runs, verdict);
        }
        self.judge_order(verdict);
        let period = self.plan.period;
        let first = self.plan.judged.start().next_multiple_of(period);
        for slot in (first..=*self.plan.judged.end()).step_by(usize::try_from(period).expect("a small number")) {
            verdict.slots += 1;
            match self.ran.get(&slot) {
                Some(_) => verdict.ran += 1,
                None => self.judge_gap(slot, verdict),
            }
        }
    }

    /// Checks a slot that had a run: the slot was due, it had only one run, and narun recorded that run.
    fn judge_runs(&self, slot: u64, runs: &BTreeMap<&str, Vec<&Stamp>>, verdict: &mut Verdict) {
        let series = &self.series;
        if !slot.is_multiple_of(self.plan.period) {
            verdict.extra.push(format!("{series}: {slot} was never due"));
        }
        if slot < self.plan.deployed {
            verdict.extra.push(format!("{series}: {slot} was due before it was deployed"));
        }
        if runs.len() > 1 {
            verdict.extra.push(format!("{series}: {slot} was run {} times: {:?}", runs.len(), runs.keys()));
        }
        for (run, attempts) in runs {
            self.judge_attempts(slot, run, attempts, verdict);
            if self.plan.judged.contains(&slot) {
                self.judge_record(slot, run, attempts, verdict);
            }
        }
        let first = runs.values().filter_map(|attempts| attempts.first()).map(|stamp| stamp.start).min();
        let Some(first) = first else { return };
        let Some(late) = first.checked_sub(slot * 1_000) else {
            verdict.extra.push(format!("{series}: {slot} was run before it was due, at {first}"));
            return;
        };
        match self.faults.is_calm(slot * 1_000, first, SETTLE_MS) {
            true => verdict.late_in_calm.push(late),
            false => verdict.late_in_trouble.push(late),
        }
    }

    /// Checks the attempts of one run: they are no more than the plan allows, are sequential, and have increasing
    /// fences.
    fn judge_attempts(&self, slot: u64, run: &str, attempts: &[&Stamp], verdict: &mut Verdict) {
        let of = format!("{}: run {run} of {slot}", self.series);
        for pair in attempts.windows(2) {
            let [one, next] = pair else { continue };
            if next.attempt <= one.attempt || next.fence <= one.fence {
                verdict.extra.push(format!(
                    "{of}: attempt {} under fence {} came after attempt {} under fence {}",
                    next.attempt, next.fence, one.attempt, one.fence
                ));
            }
            let may_overlap = self.plan.is_rerun || self.was_faulted(one);
            if !may_overlap && one.end.is_none_or(|end| end > next.start) {
                verdict
                    .extra
                    .push(format!("{of}: attempt {} began before attempt {} was over", next.attempt, one.attempt));
            }
        }
        let lost = attempts.iter().filter(|stamp| self.was_faulted(stamp)).count();
        let allowed = self.plan.attempts as usize + if self.plan.is_rerun { lost } else { 0 };
        if attempts.len() > allowed {
            verdict.extra.push(format!("{of}: {} attempts, and {allowed} are allowed", attempts.len()));
        }
    }

    /// Checks narun's record of a run that took place.
    fn judge_record(&self, slot: u64, run: &str, attempts: &[&Stamp], verdict: &mut Verdict) {
        let of = format!("{}: run {run} of {slot}", self.series);
        let records = self.runs_told_of(slot);
        let [Record { id, status, node, ended, why }] = records[..] else {
            verdict.untrue.push(format!("{of} has {} records: {records:?}", records.len()));
            return;
        };
        if id != run {
            verdict.untrue.push(format!("{of} is recorded as run {id}"));
        }
        if let Some(gap) = self.gap_told_of(slot) {
            verdict.untrue.push(format!("{of} is recorded to have been `{}` as well", gap.0));
        }
        let is_whole =
            attempts.len() == self.plan.attempts as usize && attempts.last().is_some_and(|last| last.end.is_some());
        let is_faulted = attempts.iter().any(|stamp| self.was_faulted(stamp));
        // A node may be lost between the claim of a retry and its start. That attempt leaves no stamp.
        let is_retry_faulted = attempts.len() < self.plan.attempts as usize
            && node.zip(ended).is_some_and(|(node, ended)| self.faults.touched(node, slot * 1_000, ended, 0));
        match status {
            "success" if attempts.iter().all(|stamp| stamp.end.is_none()) => {
                verdict.untrue.push(format!("{of} is recorded to have ended well, and never came to its end"));
            }
            "success" => {}
            "lost" if is_retry_faulted => {}
            _ if is_faulted => {}
            _ if is_whole => verdict.untrue.push(format!("{of} has ended well, and is recorded as `{status}`")),
            _ => verdict.missing.push(format!(
                "{of} was not brought to its end, `{status}` ({why}), and nothing was wrong with its node"
            )),
        }
    }

    /// Checks a slot without a run: narun must report it with a valid reason.
    fn judge_gap(&self, slot: u64, verdict: &mut Verdict) {
        let of = format!("{}: {slot}", self.series);
        let records = self.runs_told_of(slot);
        if let [Record { id, status, node, ended, why }] = records[..] {
            *verdict.without.entry(status.to_owned()).or_default() += 1;
            let until = ended.unwrap_or(slot * 1_000) + SETTLE_MS;
            let is_faulted = node.is_none_or(|node| self.faults.touched(node, slot * 1_000, until, WORD_MAX_MS));
            match status {
                "lost" | "failure-to-start" | "failure" | "aborted" if is_faulted => {}
                // The ledger confirmed the claim after the slot's deadline.
                "failure-to-start" if self.is_no_reason(slot, "missed", why).is_none() => {}
                "success" => {
                    verdict.untrue.push(format!("{of} is recorded to have been run by {id}, which has left no trace"));
                }
                _ => verdict.missing.push(format!("{of} is `{status}` ({why}), and nothing was wrong with {node:?}")),
            }
            return;
        }
        let Some((status, why)) = self.gap_told_of(slot) else {
            verdict.missing.push(match records.len() {
                0 => format!("{of} has neither a run nor a record"),
                count => format!("{of} has no run, and {count} records"),
            });
            return;
        };
        *verdict.without.entry(status.to_owned()).or_default() += 1;
        if let Some(wrong) = self.is_no_reason(slot, status, why) {
            verdict.missing.push(format!("{of} is `{status}` ({why}), but {wrong}"));
        }
    }

    /// Returns why narun's reason for a slot without a run is invalid, or `None` if it is valid.
    fn is_no_reason(&self, slot: u64, status: &str, why: &str) -> Option<String> {
        let (due, latest) = (slot * 1_000, (slot + self.plan.deadline) * 1_000);
        match status {
            "skipped" if self.plan.is_concurrent => Some("its runs may lie side by side".to_owned()),
            "skipped" => (!self.was_running(due, why)).then(|| "no run that it names was open then".to_owned()),
            "missed" | "caught-up" if self.faults.is_calm(due, latest, SETTLE_MS) => {
                Some("nothing was wrong at that time".to_owned())
            }
            "missed" | "caught-up" => {
                let node = self.series.node.as_deref();
                let longest = self.faults.longest_majority(due, latest, node);
                (longest >= TAKEOVER_MAX_MS).then(|| format!("there was a majority for {longest} ms of its time"))
            }
            _ => Some("that is no reason that this test knows".to_owned()),
        }
    }

    /// Whether an earlier run named in `why` was active at `moment`, or was not known to have finished. The latter
    /// happens if its node was faulty and could not report, or if the leader was faulty and had not been replaced yet.
    fn was_running(&self, moment: Millis, why: &str) -> bool {
        self.told.iter().any(|told| {
            let Told::Run { id, slot, ended, node, .. } = told else { return false };
            let was_silent =
                || node.as_deref().is_none_or(|node| self.faults.touched(node, slot * 1_000, moment, WORD_MAX_MS));
            let was_untold =
                |ended| moment - ended <= LEADERLESS_MAX_MS && !self.faults.is_calm(ended, moment, LEADERLESS_MAX_MS);
            let is_open = ended.is_some_and(|ended| ended >= moment || was_untold(ended));
            is_named(id, why) && slot * 1_000 < moment && (is_open || was_silent())
        })
    }

    /// Checks that fences increase with the slots, and that runs overlap only if the plan allows it.
    fn judge_order(&self, verdict: &mut Verdict) {
        let runs: Vec<(u64, &Vec<&Stamp>)> =
            self.ran.iter().flat_map(|(slot, runs)| runs.values().map(|attempts| (*slot, attempts))).collect();
        for pair in runs.windows(2) {
            let [(slot, one), (later, next)] = pair else { continue };
            let (Some(first), Some(last), Some(begun)) = (one.first(), one.last(), next.first()) else { continue };
            // A node may be lost between the claim of the first attempt and its start. That attempt leaves no stamp.
            let is_rerun =
                self.plan.is_rerun && first.attempt > 1 && !self.faults.is_calm(slot * 1_000, first.start, SETTLE_MS);
            if slot < later && first.fence >= begun.fence && !is_rerun {
                verdict.extra.push(format!(
                    "{}: {later} was claimed under fence {}, before {slot} under {}",
                    self.series, begun.fence, first.fence
                ));
            }
            let is_apart = self.plan.is_concurrent || self.was_faulted(last);
            if !is_apart && last.end.is_none_or(|end| end > begun.start) {
                verdict.extra.push(format!("{}: the run of {later} began while that of {slot} ran", self.series));
            }
        }
    }

    /// Whether the attempt's node had a fault between the slot and the report of the attempt's end.
    fn was_faulted(&self, stamp: &Stamp) -> bool {
        let until = stamp.end.unwrap_or(stamp.start + WORD_MAX_MS);
        self.faults.touched(&stamp.node, stamp.slot * 1_000, until, WORD_MAX_MS)
    }

    /// Returns narun's run records for a slot.
    fn runs_told_of(&self, wanted: u64) -> Vec<Record<'_>> {
        let runs = self.told.iter().filter_map(|told| match told {
            Told::Run { id, slot, node, status, ended, why } if *slot == wanted => {
                Some(Record { id, status, node: node.as_deref(), ended: *ended, why })
            }
            Told::Run { .. } | Told::Gap { .. } => None,
        });
        runs.collect()
    }

    /// Returns the status and reason that narun reports for a slot without a run.
    fn gap_told_of(&self, wanted: u64) -> Option<(&str, &str)> {
        self.told.iter().find_map(|told| match told {
            Told::Gap { first, count, status, why } => {
                let is_in = wanted >= *first && wanted < first + count * self.plan.period;
                is_in.then_some((status.as_str(), why.as_str()))
            }
            Told::Run { .. } => None,
        })
    }
}

/// Whether `text` contains the run's ID or a prefix of it.
fn is_named(id: &str, text: &str) -> bool {
    text.split_whitespace().any(|word| word.len() >= NAME_LEN_MIN && id.starts_with(word))
}

/// Enough digits to distinguish a few thousand runs.
const NAME_LEN_MIN: usize = 8;
