//! What a simulation's faults concentrate on. Some failures need two or three conditions at once, which rarely coincide
//! if all faults are drawn uniformly.

use std::ops::Range;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;

use narun_ledger::raft::fabric::MessageFaults;

use super::faults::{self, Fault, FaultTarget};
use super::history::Moment;

/// Under [`Bias::Anywhere`], one in `ONE_OF` faults is drawn by another bias. Under the other biases, one in
/// `STRAY_ONE_OF` is drawn uniformly. That is rarer, because many biases need quiet phases to have an effect.
const ONE_OF: u32 = 4;
const STRAY_ONE_OF: u32 = 40;

/// When the claim for a slot is usually in flight, in milliseconds after the slot is due.
const CLAIMED_AFTER: Range<Moment> = 2..11;

/// When the program of a slot has usually just started.
const STARTED_AFTER: Range<Moment> = 50..200;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Bias {
    /// All kinds of faults, drawn uniformly.
    Nowhere,
    /// Mostly uniform, with some faults drawn by the other biases.
    Anywhere,
    /// Old messages arrive again after they have become stale.
    Echoes,
    /// Nodes, mostly the leader, fail just when slots are claimed, with quiet phases between.
    Claims,
    /// Nodes are paused just when slots are claimed, and wake up with an old grant.
    Stalls,
    /// Most nodes are down for longer than runs may be late. The others are healthy.
    Outages,
    /// One wall clock at a time is wrong for longer than runs may be late. Everything else is healthy.
    Clocks,
    /// Users change, delete and move cron jobs, and leave enough time for each change to take effect.
    Users,
    /// All hosts lose power soon after slots are claimed, while their disks are slow.
    Syncs,
}

impl Bias {
    pub(super) const ALL: [Self; 9] = [
        Self::Anywhere,
        Self::Nowhere,
        Self::Echoes,
        Self::Claims,
        Self::Stalls,
        Self::Outages,
        Self::Clocks,
        Self::Users,
        Self::Syncs,
    ];

    pub(super) fn of(seed: u64) -> Self {
        usize::try_from(seed % 13).ok().and_then(|place| Self::ALL.get(place).copied()).unwrap_or(Self::Anywhere)
    }

    /// The interval between two faults in milliseconds, if this bias sets it. Each fault needs time to take effect
    /// before the next fault excuses that effect.
    pub(super) fn calm_ms(self) -> Option<(Moment, Moment)> {
        match self {
            Self::Nowhere | Self::Anywhere => None,
            Self::Echoes => Some((4_000, 9_000)),
            Self::Claims | Self::Syncs => Some((6_000, 9_000)),
            Self::Stalls => Some((4_000, 8_000)),
            Self::Outages => Some((15_000, 45_000)),
            Self::Clocks => Some((25_000, 40_000)),
            Self::Users => Some((300, 2_000)),
        }
    }

    /// How long faults are injected in a brief simulation, in milliseconds.
    pub(super) fn lasts(self) -> Moment {
        match self {
            // These faults are long and sequential.
            Self::Clocks => 90_000,
            // Changes by users take time.
            Self::Users => 75_000,
            _ => 50_000,
        }
    }

    /// Draws the next fault.
    pub(super) fn draw(self, random: &mut StdRng, target: &FaultTarget) -> Fault {
        let bias = match self {
            Self::Nowhere => self,
            Self::Anywhere if random.random_range(0..ONE_OF) == 0 => Self::ALL[random.random_range(0..Self::ALL.len())],
            Self::Anywhere => Self::Nowhere,
            _ if random.random_range(0..STRAY_ONE_OF) == 0 => Self::Nowhere,
            _ => self,
        };
        match bias {
            Self::Nowhere | Self::Anywhere => faults::draw(random, target),
            Self::Echoes => echoes(random, target),
            Self::Claims => strike(random, target),
            Self::Stalls => stall(random, target),
            Self::Outages => outage(random, target),
            Self::Clocks => wrong_clock(random, target),
            Self::Users => user_change(random, target),
            Self::Syncs => slow_blackout(random, target),
        }
    }

    /// The time of the next fault: at `from` or soon after.
    pub(super) fn moment(self, random: &mut StdRng, from: Moment) -> Moment {
        match self {
            // Slots are due at whole seconds.
            Self::Claims | Self::Stalls => from.next_multiple_of(1_000) + random.random_range(CLAIMED_AFTER),
            Self::Syncs => from.next_multiple_of(1_000) + random.random_range(STARTED_AFTER),
            _ => from,
        }
    }
}

/// Mostly duplicated messages. Sometimes a node crashes, so that an attempt fails.
fn echoes(random: &mut StdRng, target: &FaultTarget) -> Fault {
    if random.random_range(0..6) == 0 {
        return Fault::Crash { host: target.any(random), down: random.random_range(50..3_000) };
    }
    let slow = (random.random_range(0..20), Duration::from_millis(random.random_range(10..1_500)));
    let messages = MessageFaults { lost: random.random_range(0..5), doubled: random.random_range(70..100), slow };
    Fault::MessageFaults { messages, span: random.random_range(8_000..20_000) }
}

/// A short failure of one node, mostly the leader.
fn strike(random: &mut StdRng, target: &FaultTarget) -> Fault {
    let host = target.leader.filter(|_| random.random_range(0..4) > 0).unwrap_or_else(|| target.member(random));
    match random.random_range(0..10) {
        0..3 => Fault::Crash { host, down: random.random_range(500..5_000) },
        3..6 => Fault::PowerCut { host, down: random.random_range(500..5_000) },
        6 => Fault::Cut { ways: faults::alone(host, target.hosts), span: random.random_range(2_000..5_000) },
        _ => Fault::Pause { host, span: random.random_range(2_000..5_000) },
    }
}

/// A pause of a node that is not the leader. The leader grants its claim and then considers it lost. Usually only one
/// node is paused, so that another node can make the next attempt.
fn stall(random: &mut StdRng, target: &FaultTarget) -> Fault {
    let host = target.member(random);
    let host = if target.leader == Some(host) { target.member(random) } else { host };
    let span = if random.random_range(0..4) == 0 { 11_000..16_000 } else { 4_500..7_500 };
    Fault::Pause { host, span: random.random_range(span) }
}

/// So many members fail that the rest are not a majority.
fn outage(random: &mut StdRng, target: &FaultTarget) -> Fault {
    let mut staying = target.members.clone();
    let count = staying.len() / 2 + 1;
    let hosts = (0..count).map(|_| staying.swap_remove(random.random_range(0..staying.len()))).collect();
    Fault::Outage { hosts, with_power: random.random(), down: random.random_range(25_000..45_000) }
}

/// Slow disks or a blackout. The disks stay slow until the next fault.
fn slow_blackout(random: &mut StdRng, target: &FaultTarget) -> Fault {
    match random.random() {
        true => Fault::SlowDisks { hosts: (0..target.hosts).collect(), pause: 200_000, span: 10_000 },
        false => Fault::Blackout { down: random.random_range(500..2_000) },
    }
}

/// The clock is usually behind, so that no slot is due by it unless the skew is detected.
fn wrong_clock(random: &mut StdRng, target: &FaultTarget) -> Fault {
    let by: i64 =
        if random.random() { random.random_range(2_500..30_000) } else { random.random_range(30_000..600_000) };
    let ahead = if random.random_range(0..6) == 0 { by } else { -by };
    Fault::Clock { host: target.member(random), ahead, span: random.random_range(22_000..38_000) }
}

fn user_change(random: &mut StdRng, target: &FaultTarget) -> Fault {
    let cron_job = random.random_range(0..target.cron_jobs);
    match random.random_range(0..20) {
        0..3 => Fault::Redeploy { cron_job },
        3..11 => Fault::Delete { cron_job, back_after: random.random_range(1_000..60_000) },
        11..13 => Fault::Drain { host: target.member(random), span: random.random_range(10_000..60_000) },
        _ => {
            let to = [target.member(random)].into();
            Fault::Constrain { cron_job, to, span: random.random_range(20_000..60_000) }
        }
    }
}
