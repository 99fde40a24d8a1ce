//! The result of the health path, and which load balancers have seen it. Pure.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use narun_core::traffic::Withdrawal;

/// Common load balancers remove a server after two or three failed checks. As many checks identify a load balancer.
const CHECKS: u8 = 3;

/// A client that checks less often is no load balancer.
const INTERVAL_MAX: Duration = Duration::from_secs(60);

/// The number of remembered addresses. A cloud's load balancer checks from about ten.
const BALANCERS_MAX: usize = 256;

/// Why the health path fails, if it does. Only a node that runs can tell whether the table is still true, and whether
/// other ingress nodes do better.
pub(crate) fn failure(withdrawal: Option<Withdrawal>, has_node: bool, is_stranded: bool) -> Option<&'static str> {
    match withdrawal {
        Some(Withdrawal::Drained) => Some("drained"),
        Some(Withdrawal::Stopping | Withdrawal::Closing) => Some("stopping"),
        Some(Withdrawal::Starting) => Some("starting"),
        _ if !has_node => is_stranded.then_some("outdated"),
        Some(Withdrawal::CutOff) => Some("cut off"),
        None => None,
    }
}

/// The clients of the health path.
#[derive(Default)]
pub(crate) struct Balancers(BTreeMap<IpAddr, Balancer>);

struct Balancer {
    checked_at: Instant,
    /// The longest recent time between two checks. Several checkers can share an address.
    interval: Duration,
    checks: u8,
    /// The number of failures since the last success.
    failures: u8,
}

impl Balancers {
    pub(crate) fn checked(&mut self, address: IpAddr, has_failed: bool, now: Instant) {
        self.0.retain(|_, balancer| now < balancer.checked_at + INTERVAL_MAX);
        if self.0.len() >= BALANCERS_MAX && !self.0.contains_key(&address) {
            return;
        }
        let new = Balancer { checked_at: now, interval: Duration::ZERO, checks: 0, failures: 0 };
        let balancer = self.0.entry(address).or_insert(new);
        balancer.interval = (now - balancer.checked_at).max(balancer.interval / 4 * 3);
        balancer.checked_at = now;
        balancer.checks = balancer.checks.saturating_add(1);
        balancer.failures = if has_failed { balancer.failures.saturating_add(1) } else { 0 };
    }

    /// Whether a load balancer still checks, and has not seen enough failures to remove this node.
    pub(crate) fn any_unaware(&self, now: Instant) -> bool {
        let still_checks = |it: &Balancer| it.checks >= CHECKS && now < it.checked_at + it.interval * CHECKS.into();
        self.0.values().any(|balancer| still_checks(balancer) && balancer.failures < CHECKS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stop_waits_for_three_failed_checks_of_each_regular_checker() {
        let (mut balancers, start) = (Balancers::default(), Instant::now());
        let at = |second| start + Duration::from_secs(second);
        let [balancer, user, former]: [IpAddr; 3] = [1, 2, 3].map(|last| [10, 0, 0, last].into());
        balancers.checked(user, false, at(0));
        assert!(!balancers.any_unaware(at(0)));
        (0..3).for_each(|second| balancers.checked(former, false, at(second)));
        assert!(balancers.any_unaware(at(4)) && !balancers.any_unaware(at(5)));
        for (second, has_failed) in [(5, false), (10, false), (15, false), (20, true), (25, true)] {
            balancers.checked(balancer, has_failed, at(second));
        }
        assert!(balancers.any_unaware(at(29)));
        balancers.checked(balancer, true, at(30));
        assert!(!balancers.any_unaware(at(30)));
    }

    #[test]
    fn an_unusable_service_fails_the_check_only_without_the_node() {
        assert_eq!([failure(None, true, true), failure(None, false, false)], [None, None]);
        assert!(failure(None, false, true).is_some());
        assert_eq!(failure(Some(Withdrawal::CutOff), false, false), None);
    }
}
