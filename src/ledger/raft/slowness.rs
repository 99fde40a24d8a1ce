//! Derives from response times by how much the ledger's timeouts must be stretched. Pure.
//!
//! A response is *late* if it takes longer than the usual timeout of its request. Only late responses stretch a
//! timeout. A missing response does not, so a node that is down or partitioned never delays a failover.
//!
//! Sessions are not stretched. A singleton needs two renewals within 1.5 s, which limits round trips to about 0.6 s.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use tokio::time::Instant;

use narun_core::ids::NodeKey;

use super::network::Channel;

/// The largest factor. It allows round trips of 3 s, beyond which no session lasts.
const STRETCH_MAX: u32 = 10;

/// How much longer a stretched timeout is than the late responses, which vary.
const MARGIN: f64 = 1.5;

/// How long a late response and a leader's factor count: the longest lease and election timeout together.
const REMEMBERED_FOR: Duration = Duration::from_secs(20);

/// How long a node counts as fast after a response. A leader without a majority sends nothing for almost this long.
const FAST_FOR: Duration = Duration::from_secs(3);

/// How many late responses of one node are kept: the heartbeats of [`REMEMBERED_FOR`].
const LATE_MAX: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Slowness {
    responses: BTreeMap<(NodeKey, Channel), Responses>,
    /// The factor in the last message from a leader, and when that arrived.
    announced: Option<(u32, Instant)>,
}

#[derive(Debug)]
struct Responses {
    last: Instant,
    /// When each late response arrived, and the factor that it needs.
    late: VecDeque<(Instant, u32)>,
}

impl Slowness {
    /// Records a response that took `took`, to a request whose timeout is usually `usual`.
    pub(super) fn note(&mut self, now: Instant, from: (NodeKey, Channel), took: Duration, usual: Duration) {
        let responses = self.responses.entry(from).or_insert(Responses { last: now, late: VecDeque::new() });
        responses.last = now;
        if took > usual {
            let needed = (2..STRETCH_MAX).find(|factor| usual * *factor >= took.mul_f64(MARGIN));
            if responses.late.len() == LATE_MAX {
                responses.late.pop_front();
            }
            responses.late.push_back((now, needed.unwrap_or(STRETCH_MAX)));
        }
    }

    /// Records the factor that a leader uses.
    pub(super) fn follow(&mut self, now: Instant, factor: u32) {
        self.announced = Some((factor.clamp(1, STRETCH_MAX), now));
    }

    /// The factor that requests to a node need. `None` if it has not responded recently. The slowest response is
    /// ignored, so that a single pause changes nothing.
    pub(super) fn of(&self, now: Instant, to: (NodeKey, Channel)) -> Option<u32> {
        let Responses { last, late } = self.responses.get(&to)?;
        let mut factors: Vec<u32> = late.iter().filter(|(at, _)| now < *at + REMEMBERED_FOR).map(|it| it.1).collect();
        factors.sort_unstable();
        factors.into_iter().nth_back(1).or((now < *last + FAST_FOR).then_some(1))
    }

    /// The factor for Raft's timers: what the fastest majority of each set of voters needs, and at least the leader's.
    pub(super) fn of_group(&self, now: Instant, own: NodeKey, configs: &[BTreeSet<NodeKey>]) -> u32 {
        let of_voter = |voter: &NodeKey| if *voter == own { Some(1) } else { self.of(now, (*voter, Channel::Raft)) };
        let of_majority = |voters: &BTreeSet<NodeKey>| {
            let mut factors: Vec<u32> = voters.iter().filter_map(of_voter).collect();
            factors.sort_unstable();
            factors.get(voters.len() / 2).copied()
        };
        let announced = self.announced.filter(|(_, at)| now < *at + REMEMBERED_FOR).map(|(factor, _)| factor);
        configs.iter().filter_map(of_majority).chain(announced).max().unwrap_or(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const USUAL: Duration = Duration::from_millis(300);

    fn node(number: u8) -> NodeKey {
        NodeKey([number; 32])
    }

    /// The factor of node 0, whose fellow voters have responded after these times in milliseconds.
    fn factor(others: &[&[u64]], after: Duration) -> u32 {
        let (mut slowness, now) = (Slowness::default(), Instant::now());
        for (number, times) in (1..).zip(others) {
            for millis in *times {
                slowness.note(now, (node(number), Channel::Raft), Duration::from_millis(*millis), USUAL);
            }
        }
        slowness.of_group(now + after, node(0), &[(0..).take(others.len() + 1).map(node).collect()])
    }

    #[test]
    fn only_repeated_late_responses_of_a_majority_stretch() {
        let cases: [(&[&[u64]], u32); 8] = [
            (&[], 1),
            (&[&[], &[]], 1),
            (&[&[300, 300], &[300, 300]], 1),
            (&[&[4_000], &[4_000]], 1),
            (&[&[800, 800], &[5]], 1),
            (&[&[800, 800], &[]], 4),
            (&[&[800, 800], &[400, 400, 4_000]], 2),
            (&[&[4_000, 4_000], &[4_000, 4_000]], STRETCH_MAX),
        ];
        for (others, expected) in cases {
            assert_eq!(factor(others, Duration::ZERO), expected, "{others:?}");
            assert_eq!(factor(others, REMEMBERED_FOR), 1, "{others:?}");
        }
    }

    #[test]
    fn a_leader_s_factor_is_limited_and_expires() {
        let (mut slowness, now) = (Slowness::default(), Instant::now());
        for (announced, expected) in [(0, 1), (3, 3), (u32::MAX, STRETCH_MAX)] {
            slowness.follow(now, announced);
            assert_eq!(slowness.of_group(now, node(0), &[]), expected);
        }
        assert_eq!(slowness.of_group(now + REMEMBERED_FOR, node(0), &[]), 1);
    }
}
