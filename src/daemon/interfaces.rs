//! Lists and classifies the addresses of this host's interfaces. Shell; pure functions parse the kernel's data.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::os::fd::AsRawFd;
use std::{fs, io};

use nix::ifaddrs::getifaddrs;
use nix::sys::socket::{AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType, recv, sendto, socket};

use narun_core::network::LINK_PREFIX;
use narun_exec::OUTSIDE_PREFIX;

/// The buffer size for one netlink response. The kernel sends up to 32 KiB at a time.
const ANSWER_LEN_MAX: usize = 64 << 10;

/// The scope of an address, widest first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Reach {
    /// The network of the default route.
    DefaultRoute,
    /// Another network.
    Network,
    /// Most likely only this host's containers or virtual machines. Every host has the same such addresses.
    Bridge,
    /// This host.
    Loopback,
}

/// An address of this host.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Local {
    pub(crate) ip: IpAddr,
    pub(crate) interface: String,
    pub(crate) reach: Reach,
}

/// The addresses at which other hosts may reach this one, in order of preference.
pub fn network_addresses() -> Vec<IpAddr> {
    addresses().into_iter().filter(|local| local.reach <= Reach::Network).map(|local| local.ip).collect()
}

/// All usable addresses, in order of preference. Empty if the system call fails.
pub(crate) fn addresses() -> Vec<Local> {
    let Ok(found) = getifaddrs() else { return Vec::new() };
    let read = |file| fs::read_to_string(file).unwrap_or_default();
    let passing = passing_addresses(&read("/proc/net/if_inet6"));
    let main = default_interfaces(&read("/proc/net/route"), &read("/proc/net/ipv6_route"));
    // If the query fails, treat all interfaces as networks.
    let bridges = bridges().unwrap_or_default();
    let local = |address: nix::ifaddrs::InterfaceAddress| {
        let (interface, address) = (address.interface_name, address.address?);
        let v4 = address.as_sockaddr_in().map(|v4| IpAddr::V4(v4.ip()));
        let ip = v4.or_else(|| address.as_sockaddr_in6().map(|v6| IpAddr::V6(v6.ip())))?;
        let reach = match ip {
            _ if ip.is_loopback() => Reach::Loopback,
            IpAddr::V6(v6) if v6.is_unicast_link_local() || passing.contains(&ip) => return None,
            // Only this host's instances, and the test of its firewall, reach these.
            _ if [LINK_PREFIX, OUTSIDE_PREFIX].iter().any(|it| interface.starts_with(it)) => return None,
            _ if main.contains(&interface) => Reach::DefaultRoute,
            IpAddr::V4(v4) if v4.is_link_local() => Reach::Bridge,
            _ if bridges.contains(&interface) => Reach::Bridge,
            _ => Reach::Network,
        };
        Some(Local { ip, interface, reach })
    };
    in_order(found.filter_map(local).collect())
}

/// Sorts by scope, widest first. Within a scope, every interface's first address precedes any second address, so that a
/// truncated list covers as many networks as possible.
fn in_order(found: Vec<Local>) -> Vec<Local> {
    let mut seen: BTreeMap<(String, bool), usize> = BTreeMap::new();
    let mut ranked: Vec<(Reach, usize, Local)> = Vec::with_capacity(found.len());
    for local in found {
        let nth = seen.entry((local.interface.clone(), local.ip.is_ipv6())).or_default();
        ranked.push((local.reach, *nth, local));
        *nth += 1;
    }
    ranked.sort_by_key(|(reach, nth, _)| (*reach, *nth));
    ranked.into_iter().map(|(_, _, local)| local).collect()
}

/// Parses `/proc/net/if_inet6` for IPv6 addresses that must not be advertised: temporary privacy addresses, deprecated
/// addresses, and duplicates of another host's address.
fn passing_addresses(table: &str) -> BTreeSet<IpAddr> {
    const TEMPORARY: u8 = 0x01;
    const CLASHES: u8 = 0x08;
    const DEPRECATED: u8 = 0x20;
    let address = |line: &str| {
        let words: Vec<&str> = line.split_whitespace().collect();
        let flags = u8::from_str_radix(words.get(4)?, 16).ok()?;
        let ip = u128::from_str_radix(words[0], 16).ok()?;
        (flags & (TEMPORARY | CLASHES | DEPRECATED) != 0).then(|| IpAddr::V6(ip.into()))
    };
    table.lines().filter_map(address).collect()
}

/// Parses `/proc/net/route` and `/proc/net/ipv6_route` for the interfaces of the best default routes.
fn default_interfaces(ipv4: &str, ipv6: &str) -> BTreeSet<String> {
    const REJECTS: u32 = 0x200;
    let v4 = |line: &str| {
        let words: Vec<&str> = line.split_whitespace().collect();
        let is_default = words.get(1) == Some(&"00000000") && words.get(7) == Some(&"00000000");
        is_default.then(|| Some((words[6].parse::<u32>().ok()?, words[0].to_owned())))?
    };
    let v6 = |line: &str| {
        let words: Vec<&str> = line.split_whitespace().collect();
        let is_default = words.len() == 10 && words[0].bytes().all(|byte| byte == b'0') && words[1] == "00";
        let flags = u32::from_str_radix(words.get(8)?, 16).ok()?;
        let leads = is_default && flags & REJECTS == 0 && words[9] != "lo";
        leads.then(|| Some((u32::from_str_radix(words[5], 16).ok()?, words[9].to_owned())))?
    };
    let best = [ipv4.lines().filter_map(v4).min(), ipv6.lines().filter_map(v6).min()];
    best.into_iter().flatten().map(|(_, interface)| interface).collect()
}

/// The names of all interfaces that are bridges.
fn bridges() -> io::Result<BTreeSet<String>> {
    const DUMP_LINKS: u16 = 18;
    const REQUEST_ALL: u16 = 0x301;
    let netlink = socket(AddressFamily::Netlink, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::NetlinkRoute)?;
    // A netlink header (length, type, flags, sequence number, sender), followed by an empty interface filter.
    let mut request = [0; 32];
    request[..4].copy_from_slice(&32_u32.to_ne_bytes());
    request[4..6].copy_from_slice(&DUMP_LINKS.to_ne_bytes());
    request[6..8].copy_from_slice(&REQUEST_ALL.to_ne_bytes());
    sendto(netlink.as_raw_fd(), &request, &NetlinkAddr::new(0, 0), MsgFlags::empty())?;
    let (mut names, mut answer) = (BTreeSet::new(), vec![0; ANSWER_LEN_MAX]);
    loop {
        let length = recv(netlink.as_raw_fd(), &mut answer, MsgFlags::empty())?;
        if length == 0 || read_links(&answer[..length], &mut names) {
            return Ok(names);
        }
    }
}

/// Adds the bridges in one netlink response. Returns true if it is the last response.
fn read_links(mut answer: &[u8], bridges: &mut BTreeSet<String>) -> bool {
    const ERROR: u16 = 2;
    const DONE: u16 = 3;
    const HEADERS_LEN: usize = 32;
    const NAME: u16 = 3;
    const DETAILS: u16 = 18;
    const KIND: u16 = 1;
    while let Some((length, kind)) = answer.first_chunk::<6>().map(|head| {
        (u32::from_ne_bytes([head[0], head[1], head[2], head[3]]) as usize, u16::from_ne_bytes([head[4], head[5]]))
    }) {
        if kind == DONE || kind == ERROR || length < 16 || length > answer.len() {
            return true;
        }
        let attributes = attributes(answer.get(HEADERS_LEN..length).unwrap_or_default());
        let details = attributes.get(&DETAILS).map(|details| self::attributes(details)).unwrap_or_default();
        if details.get(&KIND).is_some_and(|kind| text(kind) == "bridge")
            && let Some(name) = attributes.get(&NAME)
        {
            bridges.insert(text(name));
        }
        answer = answer.get(length.next_multiple_of(4)..).unwrap_or_default();
    }
    false
}

/// Parses netlink attributes by type. Each has a two-byte length, a two-byte type, and a value padded to four bytes.
fn attributes(mut bytes: &[u8]) -> BTreeMap<u16, &[u8]> {
    const KIND: u16 = 0x3fff;
    let mut found = BTreeMap::new();
    while let Some(head) = bytes.first_chunk::<4>() {
        let length = usize::from(u16::from_ne_bytes([head[0], head[1]]));
        let Some(value) = bytes.get(4..length) else { break };
        found.insert(u16::from_ne_bytes([head[2], head[3]]) & KIND, value);
        bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
    }
    found
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes.split(|byte| *byte == 0).next().unwrap_or_default()).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn local(interface: &str, ip: &str, reach: Reach) -> Local {
        Local { ip: ip.parse().unwrap(), interface: interface.to_owned(), reach }
    }

    #[test]
    fn each_network_comes_before_a_second_address_of_another() {
        let found = vec![
            local("lo", "127.0.0.1", Reach::Loopback),
            local("br-1", "172.17.0.1", Reach::Bridge),
            local("eth1", "10.0.0.5", Reach::Network),
            local("eth1", "10.0.0.6", Reach::Network),
            local("eth2", "10.1.0.5", Reach::Network),
            local("eth0", "192.168.1.5", Reach::DefaultRoute),
            local("eth0", "2001:db8::5", Reach::DefaultRoute),
        ];
        let order: Vec<String> = in_order(found).into_iter().map(|local| local.ip.to_string()).collect();
        assert_eq!(
            order,
            ["192.168.1.5", "2001:db8::5", "10.0.0.5", "10.1.0.5", "10.0.0.6", "172.17.0.1", "127.0.0.1"]
        );
    }

    #[test]
    fn the_default_route_with_the_least_metric_counts() {
        let ipv4 = "Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT\n\
                    wlan0\t00000000\t0101A8C0\t0003\t0\t0\t600\t00000000\t0\t0\t0\n\
                    eth0\t00000000\t0101A8C0\t0003\t0\t0\t100\t00000000\t0\t0\t0\n\
                    docker0\t000011AC\t00000000\t0001\t0\t0\t0\t0000FFFF\t0\t0\t0\n";
        let zeros = "0".repeat(32);
        let ipv6 = format!(
            "{zeros} 00 {zeros} 00 fe800000000000000000000000000001 00000400 00000001 00000000 00000003     eth6\n\
             {zeros} 00 {zeros} 00 {zeros} ffffffff 00000001 00000000 00200200       lo\n"
        );
        assert_eq!(default_interfaces(ipv4, &ipv6), BTreeSet::from(["eth0".to_owned(), "eth6".to_owned()]));
        assert_eq!(default_interfaces("", ""), BTreeSet::new());
    }

    #[test]
    fn temporary_addresses_are_known() {
        let table = "20010db8000000000000000000000005 02 40 00 80     eth0\n\
                     20010db8000000000000000000000099 02 40 00 01     eth0\n\
                     00000000000000000000000000000001 01 80 10 80       lo\n";
        assert_eq!(passing_addresses(table), BTreeSet::from(["2001:db8::99".parse().unwrap()]));
    }

    #[test]
    fn bridges_are_read_out_of_the_kernels_answer() {
        let attribute = |kind: u16, value: &[u8]| {
            let length = u16::try_from(value.len() + 4).unwrap();
            let mut bytes = [length.to_ne_bytes(), kind.to_ne_bytes()].concat();
            bytes.extend(value);
            bytes.resize(bytes.len().next_multiple_of(4), 0);
            bytes
        };
        let link = |name: &[u8], kind: &[u8]| {
            let body = [vec![0; 16], attribute(3, name), attribute(18, &attribute(1, kind))].concat();
            let mut bytes = u32::try_from(16 + body.len()).unwrap().to_ne_bytes().to_vec();
            bytes.extend(16_u16.to_ne_bytes());
            bytes.resize(16, 0);
            [bytes, body].concat()
        };
        let mut names = BTreeSet::new();
        let answer = [link(b"docker0\0", b"bridge"), link(b"veth1\0", b"veth\0")].concat();
        assert!(!read_links(&answer, &mut names), "more may follow");
        assert_eq!(names, BTreeSet::from(["docker0".to_owned()]));
        for end in 0..answer.len() {
            read_links(&answer[..end], &mut names);
        }
        bridges().expect("the kernel answers");
    }
}
