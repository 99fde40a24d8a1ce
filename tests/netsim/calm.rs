//! Records when the ledger was required to work: the periods in which a set of hosts was up, mutually reachable and a
//! majority of the voters.
//!
//! At every step of the world, this module inspects the actual processes, links, disks, clocks and voters. It ignores
//! what nodes believe about each other.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use narun_core::ids::ServiceName;
use narun_ledger::leader::SINGLETON_TTL;
use narun_ledger::time::Slot;

use crate::clock::EPOCH_MS;
use crate::disk::Speed;
use crate::network::Weather;
use crate::world::World;

/// The largest world that is inspected, because every subset of its hosts is enumerated.
const HOSTS_MAX: usize = 8;

/// The largest clock difference that counts as synchronized. It is below the skew at which a node loses its leases.
const APART_MAX_MS: i64 = 1_000;

/// A slot within this time of a fault counts as near the fault.
const NEAR: Duration = Duration::from_secs(10);

/// A period in which a set of hosts formed a healthy quorum.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Span {
    /// A bit set of hosts.
    hosts: u32,
    /// Measured from the start of the world.
    from: Duration,
    to: Duration,
    state: State,
}

/// The state that is constant during a span.
#[derive(Clone, Copy, PartialEq, Debug)]
struct State {
    /// How far the clock of one of the hosts is ahead.
    ahead_ms: i64,
    /// A bit set of all drained hosts.
    drained: u32,
}

/// All spans of a world.
#[derive(Default)]
pub(crate) struct Calm {
    open: BTreeMap<u32, Span>,
    closed: Vec<Span>,
    /// History of how far the voters' calendar may have been ahead, in milliseconds.
    calendars: Vec<(Duration, i64)>,
    /// For each spec, the history of the bit set of hosts that considered it suspended.
    suspended: BTreeMap<ServiceName, Vec<(Duration, u32)>>,
    /// The times of faults, measured from the start of the world.
    faults: BTreeSet<Duration>,
    /// Whether any departure has started. One that fails can leave the voters in the middle of a change.
    pub(crate) may_change_voters: bool,
}

impl Calm {
    /// Closes a host's spans after a momentary fault.
    pub(crate) fn disturb(&mut self, host: usize) {
        let closed = self.open.extract_if(.., |hosts, _| hosts & (1 << host) != 0);
        self.closed.extend(closed.map(|(_, span)| span));
    }

    /// Whether `present` of the `voters` can decide. A change of the voters also needs a majority of those that remain.
    pub(crate) fn is_majority(&self, present: usize, voters: usize) -> bool {
        // An even number is a change in progress. A voter that it removes can have the longest log, and then neither
        // votes for others nor stands for election.
        if self.may_change_voters && voters.is_multiple_of(2) {
            // Members that have never been voters know of none.
            return present == voters && voters > 0;
        }
        2 * present > voters + usize::from(self.may_change_voters && present < voters)
    }

    /// Records a fault.
    pub(crate) fn fault(&mut self, now: Duration) {
        self.faults.insert(now);
    }

    /// Whether a slot was due within [`NEAR`] of a fault, by an accurate clock.
    pub(crate) fn is_near_fault(&self, slot: Slot) -> bool {
        let due = Duration::from_millis(slot.wall().0.saturating_sub(EPOCH_MS as u64));
        self.faults.range(due.saturating_sub(NEAR)..=due + NEAR).next().is_some()
    }

    /// Samples the world's current state.
    pub(crate) fn look(world: &mut World) {
        if !world.plan.has_ledger || world.hosts.len() > HOSTS_MAX {
            return;
        }
        let now = world.stamps.now();
        let good = good_sets(world);
        let ahead_ms = calendar_ahead_ms(world);
        if world.calm.calendars.last().is_none_or(|(_, before)| *before != ahead_ms) {
            world.calm.calendars.push((now, ahead_ms));
        }
        let mut suspended = takes_for_suspended(world);
        let calm = &mut world.calm;
        for (service, changes) in &mut calm.suspended {
            let hosts = suspended.remove(service).unwrap_or(0);
            if changes.last().is_none_or(|(_, before)| *before != hosts) {
                changes.push((now, hosts));
            }
        }
        calm.suspended.extend(suspended.into_iter().map(|(service, hosts)| (service, vec![(now, hosts)])));
        let is_over = |hosts: &u32, span: &mut Span| good.get(hosts) != Some(&span.state);
        let over = calm.open.extract_if(.., is_over);
        calm.closed.extend(over.map(|(_, span)| span));
        for (hosts, state) in good {
            calm.open.entry(hosts).or_insert(Span { hosts, from: now, to: now, state }).to = now;
        }
    }

    /// Whether a healthy quorum existed, and knew of no suspension, from `before` a slot of `service` was due until
    /// `after` it. If `host` is given, it must be in the quorum and not drained.
    pub(crate) fn was(
        &self,
        service: &ServiceName,
        slot: Slot,
        host: Option<usize>,
        before: Duration,
        after: Duration,
    ) -> bool {
        self.open.values().chain(&self.closed).any(|span| {
            let is_in = host.is_none_or(|host| span.hosts & !span.state.drained & (1 << host) != 0);
            let due_ms = slot.0 as i64 * 1_000 - EPOCH_MS - span.state.ahead_ms;
            let Ok(due) = u64::try_from(due_ms).map(Duration::from_millis) else { return false };
            let is_whole = span.from <= due.saturating_sub(before) && due + after <= span.to;
            let may_run = !self.was_suspended(service, span.hosts, due.saturating_sub(before), due + after);
            is_in && is_whole && may_run && !self.was_due_before(slot, due)
        })
    }

    /// Whether any of `hosts` considered a spec suspended between `from` and `to`. An isolated node may be the only one
    /// that knows of a resume.
    fn was_suspended(&self, service: &ServiceName, hosts: u32, from: Duration, to: Duration) -> bool {
        let Some(changes) = self.suspended.get(service) else { return false };
        let ends = changes.iter().skip(1).map(|(since, _)| *since).chain([Duration::MAX]);
        changes.iter().zip(ends).any(|((since, those), end)| those & hosts != 0 && *since <= to && from < end)
    }

    /// Whether the voters' calendar was ahead and reached the slot long before `due`. In that case the slot was decided
    /// at the earlier time. A leader counts the clock of a voter that has stopped until that voter's session ends.
    fn was_due_before(&self, slot: Slot, due: Duration) -> bool {
        let ends = self.calendars.iter().skip(1).map(|(since, _)| *since + SINGLETON_TTL).chain([due]);
        self.calendars.iter().zip(ends).any(|((since, ahead_ms), end)| {
            let shown_ms = EPOCH_MS + end.min(due).as_millis() as i64 + ahead_ms;
            *since < due && *ahead_ms > APART_MAX_MS && shown_ms >= slot.0 as i64 * 1_000
        })
    }
}

/// Returns every set of hosts that forms a healthy quorum, with its state.
fn good_sets(world: &World) -> BTreeMap<u32, State> {
    let mut sets = BTreeMap::new();
    let is_slow = world.up().iter().any(|host| world.hosts[*host].platter().speed() != Speed::Ordinary);
    if is_slow || world.fabric.weather() != Weather::FAIR {
        return sets;
    }
    let groups = voters(world);
    let is_in = |hosts: u32, host: usize| hosts & (1 << host) != 0;
    let those = |is: &dyn Fn(usize) -> bool| {
        (0..world.hosts.len()).filter(|host| is(*host)).fold(0_u32, |bits, host| bits | 1 << host)
    };
    let well = those(&|host| is_well(world, host));
    let drained = those(&|host| is_in(well, host) && is_drained(world, host));
    let passes = |from: usize, to: usize| from == to || world.fabric.passes(world.hosts[from].key, world.hosts[to].key);
    let reach: Vec<u32> = (0..world.hosts.len()).map(|from| those(&|to| passes(from, to))).collect();
    let ahead: Vec<i64> = world.hosts.iter().map(|host| host.clock.ahead_ms()).collect();
    for hosts in (1..1_u32 << world.hosts.len()).filter(|hosts| hosts & !well == 0 && hosts & !drained != 0) {
        let of_set = || (0..world.hosts.len()).filter(|host| is_in(hosts, *host));
        let is_whole = of_set().all(|host| hosts & !reach[host] == 0);
        let has_majority =
            |group: &Group| world.calm.is_majority((hosts & group.hosts).count_ones() as usize, group.size);
        let apart =
            of_set().map(|host| ahead[host]).max().unwrap_or(0) - of_set().map(|host| ahead[host]).min().unwrap_or(0);
        if is_whole && apart <= APART_MAX_MS && !groups.is_empty() && groups.iter().all(has_majority) {
            let first = hosts.trailing_zeros() as usize;
            sets.insert(hosts, State { ahead_ms: ahead[first], drained });
        }
    }
    sets
}

/// How far ahead the median voter clock may be for a leader that has heard from a majority. The worst case is the
/// majority of running voters with the fastest clocks; an even count uses the lower median. The voter set comes from
/// the most up-to-date node, because a voter that was replaced while absent still considers itself a voter.
fn calendar_ahead_ms(world: &World) -> i64 {
    let ledgers = world.hosts.iter().filter_map(|host| host.running.as_ref()?.ledger.as_ref());
    let standings = ledgers.map(|ledger| ledger.status().borrow().clone());
    let voters = standings.max_by_key(|standing| standing.applied).map(|standing| standing.voters).unwrap_or_default();
    let runs = |host: &&crate::host::Host| voters.contains(&host.key) && host.running.is_some();
    let mut ahead: Vec<i64> = world.hosts.iter().filter(runs).map(|host| host.clock.ahead_ms()).collect();
    ahead.sort_unstable();
    let fastest = &ahead[ahead.len().saturating_sub(voters.len() / 2 + 1)..];
    fastest.get(fastest.len().saturating_sub(1) / 2).copied().unwrap_or(0)
}

/// A voter configuration: a bit set of hosts and the number of voters.
#[derive(PartialEq)]
struct Group {
    hosts: u32,
    size: usize,
}

/// For each spec, the bit set of hosts that consider it suspended.
fn takes_for_suspended(world: &World) -> BTreeMap<ServiceName, u32> {
    let mut suspended = BTreeMap::new();
    for host in world.up() {
        for service in world.view(host).services.iter().filter(|service| service.current.stopped) {
            *suspended.entry(service.name.clone()).or_default() |= 1 << host;
        }
    }
    suspended
}

/// The voter configurations of all running nodes that consider themselves voters.
fn voters(world: &World) -> Vec<Group> {
    let mut groups = Vec::new();
    for (number, host) in world.hosts.iter().enumerate() {
        let Some(ledger) = host.running.as_ref().and_then(|running| running.ledger.as_ref()) else { continue };
        let standing = ledger.status();
        let voters = &standing.borrow().voters;
        let is_voter = |(_, host): &(usize, &crate::host::Host)| voters.contains(&host.key);
        let hosts = world.hosts.iter().enumerate().filter(is_voter).fold(0, |bits, (number, _)| bits | 1 << number);
        let group = Group { hosts, size: voters.len() };
        if hosts & (1 << number) != 0 && !groups.contains(&group) {
            groups.push(group);
        }
    }
    groups
}

fn is_well(world: &World, host: usize) -> bool {
    let running = world.hosts[host].running.as_ref();
    !world.hosts[host].keeper.is_hung()
        && running
            .is_some_and(|running| !running.life.is_stalled() && !running.life.forges() && !running.life.is_over())
}

/// Whether the node's own view shows it as drained.
pub(crate) fn is_drained(world: &World, host: usize) -> bool {
    let key = world.hosts[host].key;
    world.view(host).nodes.iter().any(|node| node.key == key && node.drain.is_some())
}
