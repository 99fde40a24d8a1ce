//! Counts the failed authentications of each address. Shell.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use narun_core::refusal::Refusal;

/// Maximum number of addresses with a failure count. Beyond it, all counts are reset.
const ADDRESSES_MAX: usize = 10_000;

/// Invalid tokens that one address may send per minute before it is rate-limited.
const FAILURES_MAX: u32 = 20;

pub(crate) const FAILURES_WITHIN: Duration = Duration::from_secs(60);

/// Counts of invalid tokens by source address. Valid tokens are accepted whatever the count.
#[derive(Debug, Default)]
pub(crate) struct Failures(Mutex<BTreeMap<IpAddr, (Instant, u32)>>);

impl Failures {
    /// Records a failure. Fails if the address has had too many.
    pub(crate) fn count(&self, address: IpAddr) -> Result<(), Refusal> {
        self.add(address, 1)
    }

    /// Fails if the address has had too many failures.
    pub(crate) fn check(&self, address: IpAddr) -> Result<(), Refusal> {
        self.add(address, 0)
    }

    fn add(&self, address: IpAddr, failures: u32) -> Result<(), Refusal> {
        let mut counts = self.0.lock();
        if counts.len() >= ADDRESSES_MAX {
            counts.clear();
        }
        let now = Instant::now();
        let (since, count) = counts.entry(address).or_insert((now, 0));
        if since.elapsed() >= FAILURES_WITHIN {
            (*since, *count) = (now, 0);
        }
        *count = count.saturating_add(failures);
        match *count <= FAILURES_MAX {
            true => Ok(()),
            false => Err(Refusal::limit("too many invalid tokens from this address")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_are_counted_by_address() {
        let failures = Failures::default();
        let [one, other] = [[10, 0, 0, 1], [10, 0, 0, 2]].map(IpAddr::from);
        assert!((0..FAILURES_MAX).all(|_| failures.count(one).is_ok()));
        assert!(failures.count(one).is_err() && failures.count(other).is_ok());
    }
}
