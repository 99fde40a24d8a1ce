//! The faults of a simulation, drawn from its seed.

use std::collections::BTreeSet;

use rand::RngExt;
use rand::rngs::StdRng;

use narun_ledger::raft::fabric::MessageFaults;

use super::history::Moment;

/// Spans are in milliseconds.
#[derive(Clone, Debug)]
pub(super) enum Fault {
    /// Kills a node's process. Its keeper survives.
    Crash { host: usize, down: Moment },
    /// Cuts a host's power.
    PowerCut { host: usize, down: Moment },
    /// Cuts a host's power after this many disk operations.
    TornWrite { host: usize, operations: u64, down: Moment },
    /// Kills a node's process or cuts its host's power after this many steps.
    Step { host: usize, steps: u32, with_power: bool, down: Moment },
    /// Cuts the power of all hosts.
    Blackout { down: Moment },
    /// Kills these hosts' processes or cuts their power, all at once.
    Outage { hosts: BTreeSet<usize>, with_power: bool, down: Moment },
    /// Cuts connections, each in one direction.
    Cut { ways: BTreeSet<(usize, usize)>, span: Moment },
    /// Pauses a node's process.
    Pause { host: usize, span: Moment },
    /// Skews a wall clock by this many milliseconds.
    Clock { host: usize, ahead: i64, span: Moment },
    /// Messages are lost, duplicated and delayed.
    MessageFaults { messages: MessageFaults, span: Moment },
    /// Slows down disks; the pause is in microseconds.
    SlowDisks { hosts: BTreeSet<usize>, pause: u64, span: Moment },
    /// Changes a cron job.
    Redeploy { cron_job: usize },
    /// Deletes a cron job, and deploys it again later.
    Delete { cron_job: usize, back_after: Moment },
    /// Makes a host ineligible for all cron jobs.
    Drain { host: usize, span: Moment },
    /// Restricts a cron job to these hosts.
    Constrain { cron_job: usize, to: BTreeSet<usize>, span: Moment },
    /// Removes a member, and lets another host join.
    ReplaceMember,
}

impl Fault {
    /// The name in the printed statistics.
    pub(super) fn name(&self) -> &'static str {
        match self {
            Self::Crash { .. } => "crash",
            Self::PowerCut { .. } => "power cut",
            Self::TornWrite { .. } => "torn write",
            Self::Step { .. } => "crash between two steps",
            Self::Blackout { .. } => "blackout",
            Self::Outage { .. } => "outage",
            Self::Cut { .. } => "cut",
            Self::Pause { .. } => "pause",
            Self::Clock { .. } => "wrong clock",
            Self::MessageFaults { .. } => "bad weather",
            Self::SlowDisks { .. } => "slow disk",
            Self::Redeploy { .. } => "redeploy",
            Self::Delete { .. } => "delete",
            Self::Drain { .. } => "drain",
            Self::Constrain { .. } => "constrain",
            Self::ReplaceMember => "succession",
        }
    }
}

/// What a fault can be applied to.
pub(super) struct FaultTarget {
    pub(super) hosts: usize,
    pub(super) cron_jobs: usize,
    /// The hosts that are members.
    pub(super) members: Vec<usize>,
    /// The host that claims to be the leader.
    pub(super) leader: Option<usize>,
}

impl FaultTarget {
    /// Any host, member or not.
    pub(super) fn any(&self, random: &mut StdRng) -> usize {
        random.random_range(0..self.hosts)
    }

    pub(super) fn member(&self, random: &mut StdRng) -> usize {
        self.members[random.random_range(0..self.members.len())]
    }
}

/// Draws a fault of any kind.
pub(super) fn draw(random: &mut StdRng, target: &FaultTarget) -> Fault {
    let hosts = target.hosts;
    let host = target.any(random);
    let cron_job = random.random_range(0..target.cron_jobs);
    match random.random_range(0..100) {
        0..10 => Fault::Crash { host, down: random.random_range(50..6_000) },
        10..17 => Fault::PowerCut { host, down: random.random_range(200..15_000) },
        17..20 => {
            let operations = random.random_range(1..60);
            Fault::TornWrite { host, operations, down: random.random_range(200..10_000) }
        }
        20..32 => {
            let (steps, with_power) = (random.random_range(0..60), random.random_range(0..3) == 0);
            Fault::Step { host, steps, with_power, down: random.random_range(50..8_000) }
        }
        32..34 => Fault::Blackout { down: random.random_range(500..4_000) },
        34..52 => Fault::Cut { ways: ways(random, hosts), span: random.random_range(500..20_000) },
        52..64 => {
            let span = if random.random_range(0..6) == 0 { 20_000..90_000 } else { 300..15_000 };
            Fault::Pause { host, span: random.random_range(span) }
        }
        64..72 => {
            let ahead =
                if random.random() { random.random_range(500..600_000) } else { random.random_range(500..5_000) };
            let ahead = if random.random() { ahead } else { -ahead };
            Fault::Clock { host, ahead, span: random.random_range(2_000..30_000) }
        }
        72..79 => {
            let slow = (random.random_range(0..30), std::time::Duration::from_millis(random.random_range(10..4_000)));
            let messages =
                MessageFaults { lost: random.random_range(0..25), doubled: random.random_range(0..40), slow };
            Fault::MessageFaults { messages, span: random.random_range(1_000..15_000) }
        }
        79..84 => {
            let pause = random.random_range(20_000..800_000);
            Fault::SlowDisks { hosts: [host].into(), pause, span: random.random_range(1_000..15_000) }
        }
        84..88 => Fault::Redeploy { cron_job },
        88..91 => Fault::Delete { cron_job, back_after: random.random_range(1_000..60_000) },
        91..95 => Fault::Drain { host, span: random.random_range(2_000..40_000) },
        95..98 => {
            let to = (0..hosts).filter(|_| random.random_range(0..2) == 0).chain([host]).collect();
            Fault::Constrain { cron_job, to, span: random.random_range(5_000..60_000) }
        }
        _ => Fault::ReplaceMember,
    }
}

/// Connections from the first hosts to the others, but not back.
fn apart(one: &BTreeSet<usize>, other: &BTreeSet<usize>) -> BTreeSet<(usize, usize)> {
    one.iter().flat_map(|a| other.iter().filter(move |b| *b != a).map(move |b| (*a, *b))).collect()
}

fn both(one: &BTreeSet<usize>, other: &BTreeSet<usize>) -> BTreeSet<(usize, usize)> {
    apart(one, other).into_iter().chain(apart(other, one)).collect()
}

/// One host is cut off from all others.
pub(super) fn alone(host: usize, hosts: usize) -> BTreeSet<(usize, usize)> {
    both(&[host].into(), &(0..hosts).collect())
}

/// Partitions of all shapes.
fn ways(random: &mut StdRng, hosts: usize) -> BTreeSet<(usize, usize)> {
    let some: BTreeSet<usize> = (0..hosts).filter(|_| random.random()).collect();
    let others: BTreeSet<usize> = (0..hosts).filter(|host| !some.contains(host)).collect();
    let one = random.random_range(0..hosts);
    match random.random_range(0..6) {
        // Two halves.
        0 | 1 => both(&some, &others),
        // One host alone.
        2 => alone(one, hosts),
        // A bridge: two halves that cannot reach each other, and one host that reaches both.
        3 => {
            let without = |side: BTreeSet<usize>| side.into_iter().filter(|host| *host != one).collect();
            both(&without(some), &without(others))
        }
        // One direction only: some hosts cannot send to the others, or cannot receive from them.
        4 => apart(&some, &others),
        // Any connections.
        _ => (0..hosts)
            .flat_map(|a| (0..hosts).map(move |b| (a, b)))
            .filter(|(a, b)| a != b && random.random_range(0..4) == 0)
            .collect(),
    }
}
