//! Decides which wall clocks can be trusted: those near the median of the voters' clocks. Pure.
//!
//! Each clock is compared with this host's boot clock, which never jumps, so a step in the leader's wall clock does not
//! look like a step in all the others. The latency of a renewal makes a clock look slow by that amount, and if it is a
//! voter's, all other clocks look fast. So the least delayed of the recent readings counts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use narun_core::ids::NodeKey;
use narun_core::time::{Mono, Wall};

use crate::time::Slot;

/// Maximum distance of a clock from the median. Synchronised clocks differ by milliseconds, and a slow renewal adds at
/// most this much, so no slot is decided more than two seconds early.
const OFF: Duration = Duration::from_secs(2);

/// How close to the median a clock must come to be trusted again. Without this hysteresis, a clock at the limit would
/// lose and regain its leases with each renewal.
const NEAR_AGAIN: Duration = Duration::from_secs(1);

/// How long a new leader waits for the voters' clocks: two rounds of renewals. If two clocks differ, a third is needed
/// to tell which is wrong.
const HEARD_WITHIN: Duration = Duration::from_secs(1);

/// For how long a reading counts, up to twice this time. It is also how late a small step back is noticed.
const READING_KEPT: Duration = Duration::from_secs(3);

/// No renewal is delayed this long, so a reading that is lower by more shows a step.
const DELAY_MAX: Duration = Duration::from_secs(10);

/// Milliseconds by which a wall clock is ahead of this host's boot clock.
type Lead = i128;

/// The highest leads of one clock in the current period of [`READING_KEPT`], and in the one before.
#[derive(Clone, Copy, Debug)]
struct Readings {
    since: Mono,
    current: Lead,
    previous: Lead,
}

impl Readings {
    fn new(lead: Lead, now: Mono) -> Self {
        Self { since: now, current: lead, previous: lead }
    }

    fn add(&mut self, lead: Lead, now: Mono) {
        let age = now.since(self.since);
        if age >= 2 * READING_KEPT || distance(lead, self.lead()) > DELAY_MAX.as_millis() {
            *self = Self::new(lead, now);
        } else if age >= READING_KEPT {
            *self = Self { since: now, current: lead, previous: self.current };
        } else {
            self.current = self.current.max(lead);
        }
    }

    fn lead(&self) -> Lead {
        self.current.max(self.previous)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ClockStatus {
    /// This leader has not received a renewal yet, or the median is unknown.
    Unknown,
    /// Near the median.
    Good,
    /// Too far from the median.
    Off,
}

/// The wall clocks of all nodes with a session.
#[derive(Debug, Default)]
pub(super) struct Clocks {
    measured: BTreeMap<NodeKey, (Readings, ClockStatus)>,
    median: Option<Lead>,
    /// Whether clocks can be judged: a majority of the voters' clocks agree, all are known, or the wait has timed out.
    is_settled: bool,
    /// Counts the changes of any node's status.
    version: u64,
    /// Since when this host's own clock has seemed ahead by so little that delays of the voters may explain it.
    doubted_since: Option<Mono>,
}

impl Clocks {
    /// Records a node's wall clock reading.
    pub(super) fn note(&mut self, node: NodeKey, wall: Wall, now: Mono) {
        let lead = lead(wall, now);
        self.measured.entry(node).or_insert((Readings::new(lead, now), ClockStatus::Unknown)).0.add(lead, now);
    }

    /// Forgets the nodes that have no session.
    pub(super) fn keep(&mut self, is_here: impl Fn(&NodeKey) -> bool) {
        self.measured.retain(|node, _| is_here(node));
    }

    /// Compares all clocks with the median of the voters' clocks, which requires a majority of them. With an even
    /// count, the slower middle clock is the median. `term` is the time since this node became leader.
    pub(super) fn judge(&mut self, voters: &BTreeSet<NodeKey>, term: Duration) {
        let known = voters.iter().filter_map(|voter| self.measured.get(voter)).map(|(readings, _)| readings.lead());
        let mut leads: Vec<Lead> = known.collect();
        leads.sort_unstable();
        self.median = if leads.len() > voters.len() / 2 { Some(leads[(leads.len() - 1) / 2]) } else { None };
        let is_near = |lead: &&Lead| self.median.is_some_and(|median| distance(**lead, median) <= OFF.as_millis());
        let do_most_agree = leads.iter().filter(is_near).count() > voters.len() / 2;
        self.is_settled = do_most_agree || leads.len() == voters.len() || term >= HEARD_WITHIN;
        if !self.is_settled {
            return;
        }
        let mut is_changed = false;
        for (readings, clock) in self.measured.values_mut() {
            let judged = self.median.map_or(ClockStatus::Unknown, |median| judged(*clock, readings.lead(), median));
            is_changed |= judged != *clock;
            *clock = judged;
        }
        self.version += u64::from(is_changed);
    }

    pub(super) fn of(&self, node: &NodeKey) -> ClockStatus {
        self.measured.get(node).map_or(ClockStatus::Unknown, |(_, clock)| *clock)
    }

    /// Milliseconds by which a clock is ahead of the median (negative if behind). `None` if it is close enough.
    pub(super) fn ahead(&self, node: &NodeKey) -> Option<i64> {
        let (readings, clock) = self.measured.get(node)?;
        let ahead = readings.lead() - self.median.filter(|_| *clock == ClockStatus::Off)?;
        Some(i64::try_from(ahead).unwrap_or(if ahead < 0 { i64::MIN } else { i64::MAX }))
    }

    /// Changes when any node's status changes.
    pub(super) fn version(&self) -> u64 {
        self.version
    }

    /// The voters' median time, extrapolated with the boot clock so that a step in this host's wall clock does not
    /// affect it. `None` until a majority of the voters' clocks is known.
    pub(super) fn calendar(&self, now: Mono) -> Option<Wall> {
        self.median.and_then(|median| u64::try_from(median + Lead::from(now.0)).ok()).map(Wall)
    }

    /// Like [`Self::calendar`], but `None` while a wrong clock may be the median.
    pub(super) fn settled_calendar(&self, now: Mono) -> Option<Wall> {
        self.calendar(now).filter(|_| self.is_settled)
    }

    /// The initial cursor of a spec deployed at `deployed`, by the deploying node's clock. If that clock was ahead, the
    /// current time is used so that the spec does not start late. Otherwise the deploy time is used, and no earlier
    /// slot runs.
    pub(super) fn begin(&self, deployed: Slot, now: Mono) -> Slot {
        match self.calendar(now) {
            Some(calendar) if deployed.wall() > calendar.plus(OFF) => Slot::at(calendar),
            _ => deployed,
        }
    }

    /// Records this host's own clock. Call after [`Self::judge`].
    pub(super) fn note_own(&mut self, wall: Wall, now: Mono) {
        let is_doubted = self.own_skew(wall, now).is_some_and(may_be_delay);
        self.doubted_since = is_doubted.then(|| self.doubted_since.unwrap_or(now));
    }

    /// Whether this host's clock, which shows `wall`, is near the median. True while that cannot be judged. A clock
    /// that seems ahead by at most `DELAY_MAX` counts as good for that long, because late renewals may be the cause.
    pub(super) fn is_own_good(&self, wall: Wall, now: Mono) -> bool {
        let is_recent = self.doubted_since.is_none_or(|since| now.since(since) < DELAY_MAX);
        self.own_skew(wall, now).is_none_or(|skew| may_be_delay(skew) && is_recent)
    }

    /// How far this host's clock is ahead of the median, if it is off.
    fn own_skew(&self, wall: Wall, now: Mono) -> Option<Lead> {
        let skew = lead(wall, now) - self.median.filter(|_| self.is_settled)?;
        (skew.unsigned_abs() > OFF.as_millis()).then_some(skew)
    }
}

fn judged(before: ClockStatus, lead: Lead, median: Lead) -> ClockStatus {
    let limit = if before == ClockStatus::Off { NEAR_AGAIN } else { OFF };
    if distance(lead, median) <= limit.as_millis() || bug!(ClocksNotJudged) {
        ClockStatus::Good
    } else {
        ClockStatus::Off
    }
}

/// Whether late renewals of the voters can make the leader's clock seem ahead by this much.
fn may_be_delay(skew: Lead) -> bool {
    skew > 0 && skew.unsigned_abs() <= DELAY_MAX.as_millis()
}

fn lead(wall: Wall, now: Mono) -> Lead {
    Lead::from(wall.0) - Lead::from(now.0)
}

fn distance(one: Lead, other: Lead) -> u128 {
    one.abs_diff(other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delayed_renewals_of_the_voters_make_no_clock_wrong_but_a_step_back_does() {
        let (mut clocks, other) = (Clocks::default(), NodeKey([9; 32]));
        let voters: BTreeSet<NodeKey> = (1..=3).map(|number| NodeKey([number; 32])).collect();
        let mut round = |second: u64, delay_ms: u64, behind_ms: u64| {
            let (wall, now) = (1_000_000 + second * 1_000, Mono(second * 1_000));
            voters.iter().for_each(|voter| clocks.note(*voter, Wall(wall - delay_ms), now));
            clocks.note(other, Wall(wall - behind_ms), now);
            clocks.judge(&voters, HEARD_WITHIN);
            clocks.of(&other)
        };
        for second in 0..30 {
            assert_eq!(round(second, if second % 3 == 0 { 0 } else { 2_500 }, 0), ClockStatus::Good, "{second}");
        }
        assert_eq!((30..=36).fold(None, |_, second| Some(round(second, 0, 3_000))), Some(ClockStatus::Off));
        assert_eq!(round(37, 0, 0), ClockStatus::Good);
        assert_eq!(round(38, 0, 60_000), ClockStatus::Off);
    }
}
