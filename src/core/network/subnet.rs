//! Ranges of IPv4 addresses, and the choice of one for a keeper's instances. Pure.

use std::fmt;
use std::net::Ipv4Addr;

/// The prefix length of a keeper's subnet. Its 4,096 addresses match the keeper's limit on instances.
pub const KEEPER_PREFIX_LEN: u8 = 20;

/// The ranges from which keepers take their subnets, in order. They are private, because many programs trust only
/// proxies with private addresses. There is one from each block of RFC 1918, because a host may route a whole block.
pub const RANGES: [Subnet; 3] = [
    Subnet::new(Ipv4Addr::new(10, 87, 0, 0), 16),
    Subnet::new(Ipv4Addr::new(172, 29, 0, 0), 16),
    Subnet::new(Ipv4Addr::new(192, 168, 192, 0), 19),
];

/// A route with a shorter prefix is a default route, or a part of one as VPN clients add them.
const NETWORK_PREFIX_LEN_MIN: u8 = 8;

/// The addresses that share a prefix.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Subnet {
    first: u32,
    prefix_len: u8,
}

impl Subnet {
    /// The subnet that contains `address`.
    pub const fn new(address: Ipv4Addr, prefix_len: u8) -> Self {
        Self { first: address.to_bits() & mask(prefix_len), prefix_len }
    }

    pub fn mask(self) -> Ipv4Addr {
        Ipv4Addr::from_bits(mask(self.prefix_len))
    }

    /// The number of addresses.
    pub fn size(self) -> u32 {
        (!mask(self.prefix_len)).saturating_add(1)
    }

    /// The address at this offset, which is less than [`Self::size`].
    pub fn address(self, offset: u32) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.first + offset)
    }

    /// The host's address in a keeper's subnet.
    pub fn gateway(self) -> Ipv4Addr {
        self.address(1)
    }

    pub fn contains(self, address: Ipv4Addr) -> bool {
        address.to_bits() & mask(self.prefix_len) == self.first
    }

    fn overlaps(self, other: Self) -> bool {
        self.contains(other.address(0)) || other.contains(self.address(0))
    }
}

const fn mask(prefix_len: u8) -> u32 {
    match u32::MAX.checked_shr(prefix_len as u32) {
        Some(hosts) => !hosts,
        None => u32::MAX,
    }
}

impl fmt::Display for Subnet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.address(0), self.prefix_len)
    }
}

/// The subnets for a keeper that overlap none of the host's routes, in order of preference.
pub fn free(routes: &[Subnet]) -> impl Iterator<Item = Subnet> {
    let parts = |range: Subnet| {
        let offsets = (0..range.size()).step_by(1 << (32 - KEEPER_PREFIX_LEN));
        offsets.map(move |offset| Subnet::new(range.address(offset), KEEPER_PREFIX_LEN))
    };
    let networks = routes.iter().filter(|route| route.prefix_len >= NETWORK_PREFIX_LEN_MIN);
    RANGES.into_iter().flat_map(parts).filter(move |subnet| !networks.clone().any(|route| route.overlaps(*subnet)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subnet_avoids_every_route_but_the_default() {
        let first_free = |routes: &str| {
            let route = |text: &str| {
                let (address, prefix_len) = text.split_once('/').unwrap();
                Subnet::new(address.parse().unwrap(), prefix_len.parse().unwrap())
            };
            free(&routes.split(' ').map(route).collect::<Vec<_>>()).next().map(|subnet| subnet.to_string())
        };
        assert_eq!(first_free("0.0.0.0/0 0.0.0.0/1 10.0.0.0/24").as_deref(), Some("10.87.0.0/20"));
        assert_eq!(first_free("10.87.15.255/32").as_deref(), Some("10.87.16.0/20"));
        assert_eq!(first_free("10.0.0.0/8").as_deref(), Some("172.29.0.0/20"));
        assert_eq!(first_free("10.0.0.0/8 172.16.0.0/12").as_deref(), Some("192.168.192.0/20"));
        assert_eq!(first_free("10.0.0.0/8 172.16.0.0/12 192.168.0.0/16"), None);
    }
}
