//! Netlink sockets, messages and attributes; see netlink(7). Shell.

use std::os::fd::{AsRawFd, OwnedFd};

use nix::errno::Errno;
use nix::sys::socket::{self, AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType};

/// The length of `nlmsghdr`.
const HEADER_LEN: usize = 16;

/// The kernel sends at most 32 KiB at a time.
const RESPONSE_LEN_MAX: usize = 32 << 10;

/// The flag on the type of an attribute that contains attributes.
const NESTED: u16 = 1 << 15;

/// A list of attributes, after an optional fixed header.
#[derive(Default)]
pub(super) struct Attributes(Vec<u8>);

impl Attributes {
    pub(super) fn after(header: &[u8]) -> Self {
        Self(header.to_vec())
    }

    pub(super) fn bytes(mut self, kind: u16, value: &[u8]) -> Self {
        let len = u16::try_from(4 + value.len()).expect("no attribute is near 64 KiB");
        self.0.extend([&len.to_ne_bytes()[..], &kind.to_ne_bytes()[..], value].concat());
        self.0.resize(self.0.len().next_multiple_of(4), 0);
        self
    }

    pub(super) fn text(self, kind: u16, value: &str) -> Self {
        self.bytes(kind, &[value.as_bytes(), &[0]].concat())
    }

    /// Adds a number in network byte order, as netfilter expects.
    pub(super) fn number(self, kind: u16, value: i32) -> Self {
        self.bytes(kind, &value.to_be_bytes())
    }

    pub(super) fn nest(self, kind: u16, inner: Self) -> Self {
        self.bytes(kind | NESTED, &inner.0)
    }

    /// Completes a request.
    pub(super) fn request(self, kind: u16, flags: i32) -> Message {
        let len = u32::try_from(HEADER_LEN + self.0.len()).expect("no message is near 4 GiB");
        let flags = u16::try_from(flags | libc::NLM_F_REQUEST).expect("flags have 16 bits");
        Message([&len.to_ne_bytes()[..], &kind.to_ne_bytes(), &flags.to_ne_bytes(), &[0; 8], &self.0].concat())
    }
}

pub(crate) struct Message(Vec<u8>);

/// The value of the attribute at this path of nested types.
pub(super) fn find<'a>(mut attributes: &'a [u8], path: &[u16]) -> Option<&'a [u8]> {
    let Some((wanted, rest)) = path.split_first() else { return Some(attributes) };
    loop {
        let [a, b, c, d] = *attributes.first_chunk::<4>()?;
        let len = usize::from(u16::from_ne_bytes([a, b]));
        let value = attributes.get(4..len)?;
        if u16::from_ne_bytes([c, d]) & libc::NLA_TYPE_MASK as u16 == *wanted {
            return find(value, rest);
        }
        attributes = attributes.get(len.next_multiple_of(4)..)?;
    }
}

/// Like [`find`], for a value of a fixed length.
pub(super) fn find_array<const N: usize>(attributes: &[u8], path: &[u16]) -> Option<[u8; N]> {
    find(attributes, path)?.try_into().ok()
}

pub(super) fn find_text(attributes: &[u8], kind: u16) -> Option<String> {
    Some(String::from_utf8_lossy(find(attributes, &[kind])?).trim_end_matches('\0').to_owned())
}

/// A socket in the network namespace of the thread that opened it.
pub(super) struct Netlink(OwnedFd);

impl Netlink {
    pub(super) fn open(protocol: SockProtocol) -> nix::Result<Self> {
        socket::socket(AddressFamily::Netlink, SockType::Raw, SockFlag::SOCK_CLOEXEC, protocol).map(Self)
    }

    /// Sends requests, passes the body of each response to `each`, and returns the first error. The kernel handles
    /// requests within the call that sends them, and continues a dump within each call that receives, so the responses
    /// are complete when there is nothing to receive.
    pub(super) fn exchange(&mut self, requests: &[Message], mut each: impl FnMut(&[u8])) -> nix::Result<()> {
        let packet: Vec<u8> = requests.iter().flat_map(|request| &request.0).copied().collect();
        socket::send(self.0.as_raw_fd(), &packet, MsgFlags::empty())?;
        let (mut buffer, mut outcome) = (vec![0; RESPONSE_LEN_MAX], Ok(()));
        loop {
            let mut rest = match socket::recv(self.0.as_raw_fd(), &mut buffer, MsgFlags::MSG_DONTWAIT) {
                Ok(len) => &buffer[..len],
                Err(Errno::EAGAIN) => return outcome,
                // Responses were lost. The others must still be read, or they would be taken for those of the next
                // call.
                Err(Errno::ENOBUFS) => {
                    outcome = outcome.and(Err(Errno::ENOBUFS));
                    continue;
                }
                Err(errno) => return Err(errno),
            };
            while let Some(&[a, b, c, d, e, f]) = rest.first_chunk::<6>() {
                let len = u32::from_ne_bytes([a, b, c, d]) as usize;
                let Some(body) = rest.get(HEADER_LEN..len) else { break };
                match (i32::from(u16::from_ne_bytes([e, f])), body.first_chunk::<4>()) {
                    (libc::NLMSG_ERROR | libc::NLMSG_DONE, Some(code)) if *code != [0; 4] => {
                        outcome = outcome.and(Err(Errno::from_raw(-i32::from_ne_bytes(*code))));
                    }
                    (libc::NLMSG_ERROR | libc::NLMSG_DONE, _) => {}
                    _ => each(body),
                }
                rest = rest.get(len.next_multiple_of(4)..).unwrap_or_default();
            }
        }
    }
}
