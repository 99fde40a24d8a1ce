//! Limits per source address, which apply before authentication. Pure: the caller passes in the time.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};

use libp2p::Multiaddr;
use libp2p::multiaddr::Protocol as Part;
use tokio::time::Instant;

use super::rate::{Buckets, Rate};

/// Rate limit on new connections from one address. After a power cut, hundreds of nodes behind one address
/// reconnect at once; those that are refused redial.
pub const HANDSHAKES_FROM_ONE: Rate = Rate { per_second: 50, burst: 500 };

/// Maximum number of handshakes in progress from one address: half of the total, leaving the rest to other addresses.
pub const HANDSHAKES_FROM_ONE_MAX: usize = super::HANDSHAKES_MAX / 2;

/// Maximum number of non-members from one address: half of the total, so that one client cannot block joins.
pub const NON_MEMBERS_FROM_ONE_MAX: usize = super::NON_MEMBERS_MAX / 2;

/// Maximum number of tracked addresses: far more than a cluster has, and a few hundred kilobytes.
pub const ORIGINS_MAX: usize = 4096;

/// The source of a connection: an IPv4 address, or the /64 prefix of an IPv6 address, since a host with one address in
/// a /64 can use all of them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Origin(IpAddr);

impl Origin {
    /// `None` if `address` contains no IP address, which cannot happen with TCP.
    pub(super) fn of(address: &Multiaddr) -> Option<Self> {
        address.iter().find_map(|part| match part {
            Part::Ip4(ip) => Some(Self::new(ip.into())),
            Part::Ip6(ip) => Some(Self::new(ip.into())),
            _ => None,
        })
    }

    fn new(ip: IpAddr) -> Self {
        match ip.to_canonical() {
            IpAddr::V6(ip) => Self(Ipv6Addr::from_bits(ip.to_bits() >> 64 << 64).into()),
            v4 => Self(v4),
        }
    }
}

/// Why an address is refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Excess {
    /// The address exceeded its connection rate.
    Hurried,
    /// Too many handshakes from the address are in progress.
    Crowded,
}

/// The activity of all source addresses.
#[derive(Debug)]
pub(super) struct Origins {
    begun: Buckets<Origin>,
    handshakes: Count,
    non_members: Count,
}

impl Origins {
    pub(super) fn new() -> Self {
        let begun = Buckets::new(HANDSHAKES_FROM_ONE, ORIGINS_MAX);
        Self { begun, handshakes: Count::default(), non_members: Count::default() }
    }

    /// Records a new connection, and checks whether its handshake may start.
    pub(super) fn begin(&mut self, origin: Origin, now: Instant) -> Result<(), Excess> {
        if !self.begun.takes(origin, now) {
            return Err(Excess::Hurried);
        }
        if self.handshakes.enter(origin, HANDSHAKES_FROM_ONE_MAX) { Ok(()) } else { Err(Excess::Crowded) }
    }

    /// Records that a handshake succeeded or failed.
    pub(super) fn end(&mut self, origin: Origin) {
        self.handshakes.leave(origin);
    }

    /// Counts one more non-member from `origin`. Returns false if the limit is reached.
    pub(super) fn enter(&mut self, origin: Origin) -> bool {
        self.non_members.enter(origin, NON_MEMBERS_FROM_ONE_MAX)
    }

    /// Records that a non-member disconnected.
    pub(super) fn leave(&mut self, origin: Origin) {
        self.non_members.leave(origin);
    }
}

/// A count per address. Addresses with a count of zero are not stored.
#[derive(Debug, Default)]
struct Count(BTreeMap<Origin, usize>);

impl Count {
    fn enter(&mut self, origin: Origin, max: usize) -> bool {
        let count = self.0.entry(origin).or_default();
        let enters = *count < max;
        if enters {
            *count += 1;
        }
        enters
    }

    fn leave(&mut self, origin: Origin) {
        if let Some(count) = self.0.get_mut(&origin) {
            *count -= 1;
            if *count == 0 {
                self.0.remove(&origin);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn origin(ip: &str) -> Origin {
        Origin::new(ip.parse().unwrap())
    }

    #[test]
    fn a_network_is_one_origin_and_a_mapped_address_is_its_ipv4_self() {
        assert_eq!(origin("2001:db8:1:2::7"), origin("2001:db8:1:2:ffff::9"));
        assert_ne!(origin("2001:db8:1:2::7"), origin("2001:db8:1:3::7"));
        assert_eq!(origin("::ffff:10.0.0.1"), origin("10.0.0.1"));
        assert_ne!(origin("10.0.0.1"), origin("10.0.0.2"));
        assert_eq!(Origin::of(&"/ip4/10.0.0.1/tcp/9".parse().unwrap()), Some(origin("10.0.0.1")));
        assert_eq!(Origin::of(&"/dns/example/tcp/9".parse().unwrap()), None);
    }

    #[test]
    fn one_address_leaves_room_for_others() {
        let now = Instant::now();
        let (one, other) = (origin("10.0.0.1"), origin("10.0.0.2"));
        let mut origins = Origins::new();
        for _ in 0..HANDSHAKES_FROM_ONE_MAX {
            assert_eq!(origins.begin(one, now), Ok(()));
        }
        assert_eq!(origins.begin(one, now), Err(Excess::Crowded));
        assert_eq!(origins.begin(other, now), Ok(()));
        origins.end(one);
        assert_eq!(origins.begin(one, now), Ok(()));

        let mut hurried = 0;
        for _ in 0..HANDSHAKES_FROM_ONE.burst {
            match origins.begin(one, now) {
                Ok(()) => origins.end(one),
                Err(Excess::Hurried) => hurried += 1,
                Err(Excess::Crowded) => {}
            }
        }
        assert_eq!(hurried, HANDSHAKES_FROM_ONE_MAX + 2, "what was begun before counts");

        for _ in 0..NON_MEMBERS_FROM_ONE_MAX {
            assert!(origins.enter(one));
        }
        assert!(!origins.enter(one) && origins.enter(other));
        origins.leave(one);
        assert!(origins.enter(one));
    }
}
