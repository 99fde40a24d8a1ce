//! Finds the cron jobs whose timetables differ from the catalog's, and chooses the boundary of each edit. Pure.
//!
//! The boundary is the time of the deploy. Only the deploying node's clock vouches for that time, so the leader keeps
//! the boundary after the last round in which it did not see the change. It cannot do that for a change that it finds
//! when it is elected.

use std::collections::BTreeMap;
use std::ops::RangeBounds;
use std::sync::Arc;
use std::time::Duration;

use narun_core::time::{Mono, Wall};

use super::assignment::{ABSENT_FOR, GRANTS_MAX};
use super::clocks::Clocks;
use super::{Deployed, EARLY_MAX, WantedSlots, Wants, is_to_propose};
use crate::command::{Command, CronKey, LeaseKey};
use crate::machine::{FORGET_AFTER, Machine};
use crate::rules::Rules;
use crate::time::Slot;
use crate::timetable::{Edit, Timetable};

/// How long before the leader sees a change it may have been deployed: the skew that clocks are allowed, which is also
/// far more than gossip takes.
const SEEN_WITHIN: Duration = EARLY_MAX;

#[derive(Debug, Default)]
pub(super) struct Edits {
    /// The version of the wants at the last scan. A round waits for the proposals of the previous one, so the state
    /// machine has all earlier edits at that time.
    scanned: Option<u64>,
    /// There are no rounds while the leader has no majority.
    last_round: Option<Mono>,
    pending: BTreeMap<CronKey, Pending>,
}

#[derive(Debug)]
struct Pending {
    change: Change,
    /// When this leader first saw the change.
    seen: Mono,
    /// When this leader last saw the earlier state.
    unseen: Option<Mono>,
    proposed: Option<Mono>,
}

#[derive(PartialEq, Debug)]
struct Change {
    timetable: Option<Arc<Timetable>>,
    /// `None` if the schedule is missing from the catalog.
    deployed: Option<Wall>,
    /// The timetables that were deployed between the ledger's and this one.
    missed: Vec<(Wall, Arc<Timetable>)>,
    /// The slots of timetables that were deployed before this time are only recorded.
    runs_from: Wall,
}

impl Edits {
    /// `term` is the time since this node became leader.
    pub(super) fn due(
        &mut self,
        now: Mono,
        term: Duration,
        machine: &Machine,
        wants: &Wants,
        clocks: &Clocks,
    ) -> Vec<Command> {
        if wants.version == 0 || machine.rules() < Rules::V0_14 {
            return Vec::new();
        }
        if self.scanned != Some(wants.version) {
            self.scan(now, machine, wants);
            self.scanned = Some(wants.version);
        }
        self.last_round = Some(now);
        self.pending.retain(|key, pending| pending.change.differs(key, machine));
        // Cron jobs end first, so that those of another scope begin where they ended.
        let mut pending: Vec<_> = self.pending.iter_mut().collect();
        pending.sort_by_key(|(_, pending)| pending.change.timetable.is_some());
        let commands = pending.into_iter().flat_map(|(key, pending)| {
            let edits = pending.edits(now, term, machine.timeline(key).map(|timeline| timeline.deployed), clocks);
            let edits = edits.filter(|_| is_to_propose(&mut pending.proposed, now));
            edits.into_iter().flatten().map(|edit| Command::Reschedule { cron_job: key.clone(), edit })
        });
        commands.take(GRANTS_MAX).collect()
    }

    fn scan(&mut self, now: Mono, machine: &Machine, wants: &Wants) {
        let wanted = wants.leases.iter().filter_map(|(lease, wanted)| {
            let LeaseKey::Cron(key) = lease else { return None };
            let timetable = match &wanted.slots {
                WantedSlots::Unknown => return None,
                WantedSlots::None => None,
                WantedSlots::By(timetable) => Some(timetable.clone()),
            };
            // A cron job that had no slots begins with the current scope.
            let runs_from = if has_slots(key, machine) { Wall(0) } else { wanted.scoped_since };
            let mut missed = missed(key, &wanted.earlier, runs_from..=wanted.since, machine);
            missed.splice(..0, unowned(key, &wanted.earlier, runs_from, machine));
            Some((key, Change { timetable, deployed: Some(wanted.since), missed, runs_from }))
        });
        let unwanted = machine.cron_jobs().filter(|key| !wants.leases.contains_key(&LeaseKey::Cron((*key).clone())));
        let unwanted = unwanted.filter(|key| has_slots(key, machine)).map(|key| (key, end_of(key, wants, machine)));
        let mut before = std::mem::take(&mut self.pending);
        for (key, change) in wanted.chain(unwanted).filter(|(key, change)| change.differs(key, machine)) {
            let known = before.remove(key).filter(|known| known.change == change);
            let pending = known.unwrap_or(Pending { change, seen: now, unseen: self.last_round, proposed: None });
            self.pending.insert(key.clone(), pending);
        }
    }
}

fn has_slots(key: &CronKey, machine: &Machine) -> bool {
    machine.timeline(key).is_some_and(|timeline| timeline.current.is_some())
}

/// The earlier timetables that were deployed `within` a time, and that the ledger has not recorded for a cron job.
fn missed(
    key: &CronKey,
    earlier: &[Deployed],
    within: impl RangeBounds<Wall>,
    machine: &Machine,
) -> Vec<(Wall, Arc<Timetable>)> {
    let is_known = |at: &Wall| machine.timeline(key).is_some_and(|timeline| *at <= timeline.deployed);
    let first = earlier.iter().rposition(|earlier| is_known(&earlier.at)).map_or(0, |known| known + 1);
    // A scope that began and ended without the ledger has no cron jobs, and its slots must not run in another scope.
    let in_scope = |Deployed { at, timetable, is_per_node }: &Deployed| match *is_per_node == key.node.is_some() {
        true => (*at, timetable.clone()),
        false => (*at, Arc::new(timetable.missed())),
    };
    earlier[first..].iter().filter(|earlier| within.contains(&earlier.at)).map(in_scope).collect()
}

/// The timetables from `before` a cron job begins that no other cron job has had or will get, such that their slots are
/// only recorded. The ledger cannot tell whether it has had those that it may have forgotten.
fn unowned(key: &CronKey, earlier: &[Deployed], before: Wall, machine: &Machine) -> Vec<(Wall, Arc<Timetable>)> {
    let is_unowned = |at: Wall| {
        machine.timelines_of_schedule(key).all(|timeline| timeline.current.is_none() && timeline.deployed < at)
    };
    let recent = earlier.iter().filter(|it| it.at < before && before.since(it.at) < FORGET_AFTER);
    recent.filter(|it| is_unowned(it.at)).map(|it| (it.at, Arc::new(it.timetable.missed()))).collect()
}

/// The end of an unwanted cron job. If its schedule has other cron jobs, it ends where they begin.
fn end_of(key: &CronKey, wants: &Wants, machine: &Machine) -> Change {
    let other = wants.of_schedule(key).next().map(|(_, other)| other).filter(|it| it.slots != WantedSlots::Unknown);
    let known = machine.timeline(key).map_or(Wall(0), |timeline| timeline.deployed);
    let missed = match (other, wants.ended.get(&CronKey { node: None, ..key.clone() })) {
        (Some(other), _) => missed(key, &other.earlier, ..other.scoped_since, machine),
        (None, Some(ended)) => missed(key, ended, .., machine),
        (None, None) => Vec::new(),
    };
    Change { timetable: None, deployed: other.map(|other| other.scoped_since.max(known)), missed, runs_from: Wall(0) }
}

impl Change {
    fn differs(&self, key: &CronKey, machine: &Machine) -> bool {
        let timeline = machine.timeline(key);
        let current = timeline.and_then(|timeline| timeline.current.as_ref());
        let mut missed = self.missed.iter().filter(|(at, _)| timeline.is_none_or(|timeline| timeline.deployed < *at));
        current != self.timetable.as_deref() || missed.any(|(_, timetable)| current != Some(timetable))
    }
}

impl Pending {
    /// `None` while the edits must wait. `known` is the deploy time of the ledger's timetable, if there is one.
    fn edits(&self, now: Mono, term: Duration, known: Option<Wall>, clocks: &Clocks) -> Option<Vec<Edit>> {
        let seen = clocks.settled_calendar(self.seen)?;
        let timetable = self.change.timetable.as_deref().cloned();
        let missed = self.change.missed.iter().filter(|(at, _)| known.is_none_or(|known| known < *at));
        let last = missed.clone().next_back().map(|(at, _)| *at);
        let deployed = self.change.deployed.or(last).or(known).unwrap_or_default();
        // Either this leader's catalog is stale, or a clock was wrong.
        let is_backdated = known.is_some_and(|known| deployed < known);
        if is_backdated && term < ABSENT_FOR {
            return None;
        }
        let is_edit = known.is_some_and(|known| deployed != known);
        let unseen = if is_backdated { Some(self.seen) } else { self.unseen.filter(|_| is_edit) };
        let unseen = unseen.and_then(|at| clocks.calendar(at)).map_or(Slot(0), Slot::at);
        let earliest = Slot(unseen.0.saturating_sub(SEEN_WITHIN.as_secs()));
        let edit = |deployed, timetable| {
            let earliest = if deployed < self.change.runs_from { Slot(0) } else { earliest };
            let after = clocks.begin(Slot::at(deployed), self.seen).max(earliest);
            Edit { timetable, after, deployed }
        };
        let current = match self.change.deployed {
            Some(deployed) => Some(edit(deployed, timetable)),
            None => (now.since(self.seen) >= ABSENT_FOR).then(|| Edit { timetable, after: Slot::at(seen), deployed }),
        };
        let missed = missed.map(|(at, timetable)| edit(*at, Some(Timetable::clone(timetable))));
        Some(missed.chain(current).collect::<Vec<_>>()).filter(|edits| !edits.is_empty())
    }
}
