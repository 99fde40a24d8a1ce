//! The kernel's table of tracked connections. Shell.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use nix::errno::Errno;
use nix::ifaddrs::getifaddrs;
use nix::sys::socket::SockProtocol;

use super::netlink::{Attributes, Netlink, find, find_array};

const GET: u16 = 0x101;
const DELETE: u16 = 0x102;

/// An `nfgenmsg` for IPv4.
const HEADER: [u8; 4] = [libc::AF_INET as u8, 0, 0, 0];

/// The addresses and ports of a flow's first packet, and the paths of fields in them.
const ORIGINAL: u16 = 1;
const DESTINATION: [u16; 2] = [1, 2];
const PROTOCOL: [u16; 2] = [2, 1];
const PORT: [u16; 2] = [2, 3];

/// Forgets the UDP flows to these ports of the host, so that their next packets are translated again.
pub(crate) fn forget_udp(ports: &BTreeSet<u16>) -> nix::Result<()> {
    let own: BTreeSet<Ipv4Addr> = getifaddrs()?.filter_map(|one| Some(one.address?.as_sockaddr_in()?.ip())).collect();
    let is_affected = |tuple: &[u8]| {
        let destination = find_array::<4>(tuple, &DESTINATION).map(Ipv4Addr::from);
        find_array(tuple, &PROTOCOL) == Some([libc::IPPROTO_UDP as u8])
            && find_array(tuple, &PORT).is_some_and(|port| ports.contains(&u16::from_be_bytes(port)))
            && destination.is_some_and(|address| address.is_loopback() || own.contains(&address))
    };
    let mut netlink = Netlink::open(SockProtocol::NetlinkNetFilter)?;
    let mut tuples = Vec::new();
    netlink.exchange(&[Attributes::after(&HEADER).request(GET, libc::NLM_F_DUMP)], |body| {
        let tuple = body.get(HEADER.len()..).and_then(|attributes| find(attributes, &[ORIGINAL]));
        tuples.extend(tuple.filter(|tuple| is_affected(tuple)).map(Attributes::after));
    })?;
    for tuple in tuples {
        match netlink.exchange(&[Attributes::after(&HEADER).nest(ORIGINAL, tuple).request(DELETE, 0)], |_| {}) {
            // The flow has expired in the meantime.
            Ok(()) | Err(Errno::ENOENT) => {}
            Err(errno) => return Err(errno),
        }
    }
    Ok(())
}
