//! Links, addresses and routes; see rtnetlink(7). Shell.

use std::net::Ipv4Addr;
use std::os::fd::{AsRawFd, BorrowedFd};

use nix::errno::Errno;
use nix::sys::socket::SockProtocol;

use narun_core::network::subnet::Subnet;

use super::netlink::{Attributes, Message, Netlink, find_array};

const CREATE: i32 = libc::NLM_F_CREATE | libc::NLM_F_EXCL;
const INET: u8 = libc::AF_INET as u8;
const VETH_INFO_PEER: u16 = 1;
const RTNH_F_ONLINK: u32 = 4;

/// The lengths of `ifinfomsg` and `rtmsg`.
const LINK_HEADER_LEN: usize = 16;
const ROUTE_HEADER_LEN: usize = 12;

/// The MTU of Ethernet.
const MTU_MAX: u32 = 1500;

/// A veth link whose second end is in another namespace.
pub(crate) struct Veth<'a> {
    pub(crate) name: &'a str,
    pub(crate) group: u32,
    pub(crate) mtu: u32,
    /// Both hardware addresses are derived from this. udev would replace random ones while they are in use.
    pub(crate) address: Ipv4Addr,
    pub(crate) peer_name: &'a str,
    pub(crate) peer_in: BorrowedFd<'a>,
}

/// Configures the network namespace of the thread that opened it.
pub(crate) struct Links(Netlink);

impl Links {
    pub(crate) fn open() -> nix::Result<Self> {
        Netlink::open(SockProtocol::NetlinkRoute).map(Self)
    }

    pub(crate) fn send(&mut self, requests: &[Message]) -> nix::Result<()> {
        self.0.exchange(requests, |_| {})
    }

    pub(crate) fn add_veth(&mut self, veth: &Veth<'_>) -> nix::Result<()> {
        let end = |name: &str, number: u8| {
            // The first byte marks a locally administered address.
            let hardware = [&[2, number][..], &veth.address.octets()].concat();
            let named = link(0, 0).text(libc::IFLA_IFNAME, name);
            named.bytes(libc::IFLA_ADDRESS, &hardware).bytes(libc::IFLA_MTU, &veth.mtu.to_ne_bytes())
        };
        let peer = end(veth.peer_name, 1).bytes(libc::IFLA_NET_NS_FD, &veth.peer_in.as_raw_fd().to_ne_bytes());
        let data = Attributes::default().nest(VETH_INFO_PEER, peer);
        let kind = Attributes::default().text(libc::IFLA_INFO_KIND, "veth").nest(libc::IFLA_INFO_DATA, data);
        let own = end(veth.name, 0).bytes(libc::IFLA_GROUP, &veth.group.to_ne_bytes());
        self.send(&[own.nest(libc::IFLA_LINKINFO, kind).request(libc::RTM_NEWLINK, CREATE)])
    }

    /// Deletes all links of a group, which takes as long as deleting one.
    pub(crate) fn delete_group(&mut self, group: u32) -> nix::Result<()> {
        self.send(&[link(0, 0).bytes(libc::IFLA_GROUP, &group.to_ne_bytes()).request(libc::RTM_DELLINK, 0)])
    }

    pub(crate) fn index(&mut self, name: &str) -> nix::Result<u32> {
        self.get(link(0, 0).text(libc::IFLA_IFNAME, name), |body| body.get(4..8)?.try_into().ok())
    }

    /// Reads a number from the description of a link.
    fn get(&mut self, link: Attributes, read: impl Fn(&[u8]) -> Option<[u8; 4]>) -> nix::Result<u32> {
        let mut found = None;
        self.0.exchange(&[link.request(libc::RTM_GETLINK, 0)], |body| found = read(body))?;
        found.map(u32::from_ne_bytes).ok_or(Errno::ENODEV)
    }
}

/// An `ifinfomsg` that sets these flags.
fn link(index: u32, flags: u32) -> Attributes {
    Attributes::after(&[0, index, flags, flags].map(u32::to_ne_bytes).concat())
}

pub(crate) fn up(index: u32) -> Message {
    link(index, libc::IFF_UP.unsigned_abs()).request(libc::RTM_NEWLINK, 0)
}

/// Adds an address. If `peer` is another address, the kernel also adds a route to it.
pub(crate) fn address(index: u32, own: Ipv4Addr, peer: Ipv4Addr) -> Message {
    let header = Attributes::after(&[[INET, 32, 0, 0], index.to_ne_bytes()].concat());
    let addresses = header.bytes(libc::IFA_LOCAL, &own.octets()).bytes(libc::IFA_ADDRESS, &peer.octets());
    addresses.request(libc::RTM_NEWADDR, CREATE)
}

pub(crate) fn default_route(index: u32, gateway: Ipv4Addr) -> Message {
    let kind = [libc::RT_TABLE_MAIN, libc::RTPROT_BOOT, libc::RT_SCOPE_UNIVERSE, libc::RTN_UNICAST];
    let header = Attributes::after(&[[INET, 0, 0, 0], kind, RTNH_F_ONLINK.to_ne_bytes()].concat());
    let route = header.bytes(libc::RTA_GATEWAY, &gateway.octets()).bytes(libc::RTA_OIF, &index.to_ne_bytes());
    route.request(libc::RTM_NEWROUTE, CREATE)
}

/// The destinations of the host's IPv4 routes in all tables, and the MTU for instances. That is the lowest MTU of any
/// default route's link, because path MTU discovery often fails.
pub(crate) fn routes() -> nix::Result<(Vec<Subnet>, u32)> {
    let mut links = Links::open()?;
    let (mut destinations, mut uplinks) = (Vec::new(), Vec::new());
    let request = Attributes::after(&[[INET, 0, 0, 0], [0; 4], [0; 4]].concat());
    links.0.exchange(&[request.request(libc::RTM_GETROUTE, libc::NLM_F_DUMP)], |body| {
        let Some((header, attributes)) = body.split_at_checked(ROUTE_HEADER_LEN) else { return };
        match find_array::<4>(attributes, &[libc::RTA_DST]) {
            Some(address) => destinations.push(Subnet::new(address.into(), header[1])),
            None => uplinks.extend(find_array(attributes, &[libc::RTA_OIF]).map(u32::from_ne_bytes)),
        }
    })?;
    let mtu = |body: &[u8]| find_array(body.get(LINK_HEADER_LEN..)?, &[libc::IFLA_MTU]);
    let mtus = uplinks.into_iter().filter_map(|index| links.get(link(index, 0), mtu).ok());
    Ok((destinations, mtus.fold(MTU_MAX, u32::min)))
}
