//! The choice among the available backends of a service. Pure.
//!
//! A local run wins only among equally loaded ones. A program that serves one request at a time makes the next one wait
//! much longer than a hop between hosts takes.

#[derive(Clone, Copy, Debug)]
pub(crate) struct Candidate {
    pub(crate) is_local: bool,
    /// The open requests and connections of this proxy.
    pub(crate) load: u32,
    /// Whether the previous attempt of this request failed here.
    pub(crate) has_failed: bool,
    /// Whether the client's cookie names this run.
    pub(crate) is_requested: bool,
}

/// Finds the least loaded of the offered candidates in one pass, without allocating.
pub(crate) struct Choice<T> {
    turn: usize,
    ties: usize,
    best: Option<((bool, bool, u32, bool), T)>,
}

impl<T> Choice<T> {
    /// Consecutive values of `turn` spread requests evenly over equally loaded candidates.
    pub(crate) fn new(turn: usize) -> Self {
        Self { turn, ties: 0, best: None }
    }

    pub(crate) fn offer(&mut self, candidate: Candidate, value: T) {
        let cost = (candidate.has_failed, !candidate.is_requested, candidate.load, !candidate.is_local);
        match &self.best {
            Some((best, _)) if cost > *best => return,
            Some((best, _)) if cost == *best => self.ties += 1,
            _ => self.ties = 1,
        }
        // Reservoir sampling: the nth of equal candidates wins one time in n.
        if mix(self.turn, self.ties).is_multiple_of(self.ties as u64) {
            self.best = Some((cost, value));
        }
    }

    pub(crate) fn best(self) -> Option<T> {
        self.best.map(|(_, value)| value)
    }
}

/// Two candidates alternate. Further ones win by a multiplicative hash, which is independent of that alternation.
fn mix(turn: usize, ties: usize) -> u64 {
    const GOLDEN_RATIO: u64 = 0x9e37_79b9_7f4a_7c15;
    if ties <= 2 {
        return turn as u64;
    }
    let hash = (turn as u64 ^ ((ties as u64) << 32)).wrapping_mul(GOLDEN_RATIO);
    (hash ^ (hash >> 32)).wrapping_mul(GOLDEN_RATIO) >> 32
}
