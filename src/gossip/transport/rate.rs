//! Token buckets. Pure: the caller passes in the time.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

/// A rate limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Rate {
    /// The sustained rate.
    pub per_second: u32,
    /// The size of the bucket.
    pub burst: u32,
}

/// A token bucket. It starts full and refills at a constant rate.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bucket {
    rate: Rate,
    /// Negative after a charge that exceeded the balance.
    tokens: f64,
    at: Instant,
}

impl Bucket {
    pub(crate) fn new(rate: Rate, now: Instant) -> Self {
        Self { rate, tokens: f64::from(rate.burst), at: now }
    }

    /// Takes one token, if available.
    pub(crate) fn takes(&mut self, now: Instant) -> bool {
        self.fill(now);
        let taken = self.tokens >= 1.0;
        if taken {
            self.tokens -= 1.0;
        }
        taken
    }

    /// Takes `amount` tokens, even if that overdraws the bucket. Returns how long to wait until the debt is repaid.
    pub(super) fn charge(&mut self, amount: usize, now: Instant) -> Duration {
        self.fill(now);
        self.tokens -= amount as f64;
        Duration::from_secs_f64((-self.tokens / f64::from(self.rate.per_second)).max(0.0))
    }

    pub(super) fn is_full(&mut self, now: Instant) -> bool {
        self.fill(now);
        self.tokens >= f64::from(self.rate.burst)
    }

    fn fill(&mut self, now: Instant) {
        let passed = now.saturating_duration_since(self.at).as_secs_f64();
        self.at = self.at.max(now);
        self.tokens = (self.tokens + passed * f64::from(self.rate.per_second)).min(f64::from(self.rate.burst));
    }
}

/// One bucket per key, for a bounded number of keys.
#[derive(Debug)]
pub(crate) struct Buckets<K> {
    rate: Rate,
    remembered_max: usize,
    buckets: BTreeMap<K, Bucket>,
}

impl<K: Ord> Buckets<K> {
    pub(crate) fn new(rate: Rate, remembered_max: usize) -> Self {
        Self { rate, remembered_max, buckets: BTreeMap::new() }
    }

    /// Takes one token from the bucket of `key`, if available. Refuses new keys while the table is full of keys whose
    /// buckets have not refilled yet.
    pub(crate) fn takes(&mut self, key: K, now: Instant) -> bool {
        if self.buckets.len() >= self.remembered_max && !self.buckets.contains_key(&key) {
            self.buckets.retain(|_, bucket| !bucket.is_full(now));
            if self.buckets.len() >= self.remembered_max {
                return false;
            }
        }
        self.buckets.entry(key).or_insert_with(|| Bucket::new(self.rate, now)).takes(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RATE: Rate = Rate { per_second: 10, burst: 20 };

    #[test]
    fn a_burst_passes_at_once_and_then_one_at_a_time() {
        let mut now = Instant::now();
        let mut bucket = Bucket::new(RATE, now);
        assert_eq!((0..100).filter(|_| bucket.takes(now)).count(), 20);
        for _ in 0..3 {
            now += Duration::from_millis(101);
            assert!(bucket.takes(now) && !bucket.takes(now));
        }
        now += Duration::from_secs(3600);
        assert_eq!((0..100).filter(|_| bucket.takes(now)).count(), 20, "a long rest is worth one burst");
    }

    #[test]
    fn a_debt_is_waited_for_and_a_clock_that_stands_still_forgives_nothing() {
        let now = Instant::now();
        let mut bucket = Bucket::new(RATE, now);
        assert_eq!(bucket.charge(20, now), Duration::ZERO);
        assert_eq!(bucket.charge(15, now), Duration::from_millis(1500));
        assert_eq!(bucket.charge(0, now + Duration::from_secs(1)), Duration::from_millis(500));
        assert!(!bucket.takes(now));
        assert!(!bucket.is_full(now + Duration::from_secs(3)) && bucket.is_full(now + Duration::from_secs(4)));
    }

    #[test]
    fn one_s_hurry_is_not_another_s_and_the_memory_is_bounded() {
        let now = Instant::now();
        let mut buckets = Buckets::new(RATE, 2);
        assert_eq!((0..30).filter(|_| buckets.takes('a', now)).count(), 20);
        assert!(buckets.takes('b', now));
        assert!(!buckets.takes('c', now), "nobody new while two are remembered");
        assert!(buckets.takes('b', now));
        let later = now + Duration::from_secs(1);
        assert!(buckets.takes('c', later), "who has rested is forgotten");
        assert!(!buckets.takes('d', later));
    }
}
