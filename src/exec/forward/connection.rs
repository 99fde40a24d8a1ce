//! One forwarded connection, which copies data in both directions. Shell.
//!
//! Each direction buffers what its receiver has not accepted, and stops reading until that is written. A slow reader
//! thus slows the writer and costs at most one buffer. A half-close is propagated (shutdown(2)) and leaves the other
//! direction open. If one end breaks, the other is reset, so that a failure never looks like a clean close.

use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, Shutdown, SocketAddr, TcpStream};
use std::os::fd::AsRawFd;

use nix::errno::Errno;
use nix::sys::epoll::{Epoll, EpollEvent, EpollFlags};
use nix::sys::socket::{AddressFamily, SockFlag, SockType, SockaddrStorage, connect, setsockopt, socket, sockopt};

/// The read size, and thus the most that one direction buffers.
const BUFFER_LEN: usize = 64 * 1024;

/// The number of buffers that a direction copies before yielding to other connections.
const BUFFERS_A_TURN: usize = 4;

/// The two ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Side {
    /// Towards the program.
    Inner,
    /// Towards the host.
    Outer,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Progress {
    /// More data may follow.
    Goes,
    /// Both directions are closed.
    Done,
}

#[derive(Debug)]
pub(super) struct Connection {
    inner: End,
    outer: End,
    /// While the host's end is connecting, the addresses that remain to be tried.
    connecting: Option<Vec<SocketAddr>>,
}

/// One end of a connection.
#[derive(Debug)]
struct End {
    stream: TcpStream,
    /// Data read from the other end. The part from `written` on is not yet written to this end.
    pending: Vec<u8>,
    written: usize,
    /// Whether this end has reached end of file.
    is_read: bool,
    /// Whether the other end's half-close was propagated to this end.
    is_shut: bool,
    /// The events registered with epoll.
    interest: EpollFlags,
}

impl End {
    fn new(stream: TcpStream) -> Self {
        let interest = EpollFlags::empty();
        Self { stream, pending: Vec::new(), written: 0, is_read: false, is_shut: false, interest }
    }

    /// Writes pending data. Returns whether all of it was written.
    fn flush(&mut self) -> io::Result<bool> {
        while self.written < self.pending.len() {
            match self.stream.write(&self.pending[self.written..]) {
                Ok(len) => self.written += len,
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return Err(e),
            }
        }
        // An idle connection holds no buffer.
        self.pending = Vec::new();
        self.written = 0;
        Ok(true)
    }

    /// Writes as much of `bytes` as the socket accepts, and buffers the rest.
    fn put(&mut self, bytes: &[u8]) -> io::Result<()> {
        let written = loop {
            match self.stream.write(bytes) {
                Ok(len) => break len,
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => break 0,
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return Err(e),
            }
        };
        self.pending = bytes[written..].to_vec();
        self.written = 0;
        Ok(())
    }

    /// Shuts down the write direction.
    fn shut(&mut self) -> io::Result<()> {
        if self.is_shut {
            return Ok(());
        }
        self.is_shut = true;
        match self.stream.shutdown(Shutdown::Write) {
            // Both directions are already closed, so there is no peer to notify.
            Err(e) if e.kind() == io::ErrorKind::NotConnected => Ok(()),
            result => result,
        }
    }

    fn watch(&mut self, epoll: &Epoll, interest: EpollFlags, token: u64) -> io::Result<()> {
        let had = std::mem::replace(&mut self.interest, interest);
        let mut event = EpollEvent::new(interest, token);
        match (had.is_empty(), interest.is_empty()) {
            _ if had == interest => Ok(()),
            (true, _) => epoll.add(&self.stream, event),
            // Deregister a socket with no events of interest, or epoll would keep reporting its hang-up.
            (false, true) => epoll.delete(&self.stream),
            (false, false) => epoll.modify(&self.stream, &mut event),
        }?;
        Ok(())
    }
}

impl Connection {
    /// Starts forwarding `stream`, the program's connection to `port`, to the host.
    pub(super) fn new(stream: TcpStream, port: SocketAddr) -> Result<Self, (TcpStream, io::Error)> {
        let mut addresses = candidates(port);
        let begun = stream.set_nonblocking(true).and_then(|()| stream.set_nodelay(true));
        match begun.and_then(|()| begin_any(&mut addresses)) {
            Ok(outer) => Ok(Self { inner: End::new(stream), outer: End::new(outer), connecting: Some(addresses) }),
            Err(error) => Err((stream, error)),
        }
    }

    /// Makes progress after `side` has become ready.
    pub(super) fn go_on(&mut self, side: Side) -> io::Result<Progress> {
        if let Some(others) = &mut self.connecting {
            if side == Side::Inner {
                return Ok(Progress::Goes);
            }
            if let Some(error) = self.outer.stream.take_error()? {
                if others.is_empty() {
                    return Err(error);
                }
                // Closing the old socket also removes it from epoll.
                self.outer = End::new(begin_any(others)?);
                return Ok(Progress::Goes);
            }
            self.connecting = None;
            self.outer.stream.set_nodelay(true)?;
        }
        carry(&mut self.inner, &mut self.outer)?;
        carry(&mut self.outer, &mut self.inner)?;
        Ok(if self.inner.is_shut && self.outer.is_shut { Progress::Done } else { Progress::Goes })
    }

    /// Registers the next events of interest with `epoll`, under the given tokens.
    pub(super) fn watch(&mut self, epoll: &Epoll, token: impl Fn(Side) -> u64) -> io::Result<()> {
        let (inner, outer) = if self.connecting.is_some() {
            (EpollFlags::empty(), EpollFlags::EPOLLOUT)
        } else {
            (expected(&self.inner, &self.outer), expected(&self.outer, &self.inner))
        };
        self.inner.watch(epoll, inner, token(Side::Inner))?;
        self.outer.watch(epoll, outer, token(Side::Outer))
    }

    /// Deregisters from `epoll`. Closing is not enough, because a newly forked child shares the sockets until it execs.
    pub(super) fn forget(&mut self, epoll: &Epoll) {
        for end in [&mut self.inner, &mut self.outer] {
            // This can fail only if the socket is already deregistered.
            let _ = end.watch(epoll, EpollFlags::empty(), 0);
        }
    }

    /// Resets both ends.
    pub(super) fn reset(&self) {
        reset(&self.inner.stream);
        reset(&self.outer.stream);
    }
}

/// The events to wait for at `end`.
fn expected(end: &End, other: &End) -> EpollFlags {
    let mut interest = EpollFlags::empty();
    interest.set(EpollFlags::EPOLLIN, !end.is_read && other.pending.is_empty());
    interest.set(EpollFlags::EPOLLOUT, !end.pending.is_empty());
    interest
}

/// Copies bytes in one direction until either end would block or the turn is over.
fn carry(from: &mut End, to: &mut End) -> io::Result<()> {
    let mut buffer = [0; BUFFER_LEN];
    for _ in 0..BUFFERS_A_TURN {
        if !to.flush()? {
            return Ok(());
        }
        if from.is_read {
            return to.shut();
        }
        match from.stream.read(&mut buffer) {
            Ok(0) => from.is_read = true,
            Ok(len) => to.put(&buffer[..len])?,
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => return Ok(()),
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(e) => return Err(e),
        }
    }
    // Propagate end of file in this turn, because epoll would not report it again.
    if from.is_read && to.flush()? { to.shut() } else { Ok(()) }
}

/// The host's port on both loopback addresses; the program's choice is tried first. `localhost` often resolves to both,
/// and a program would try the second address if the first refused. With forwarding, the refusal comes too late for
/// that.
fn candidates(port: SocketAddr) -> Vec<SocketAddr> {
    let other = match port.ip() {
        IpAddr::V4(_) => IpAddr::V6(Ipv6Addr::LOCALHOST),
        IpAddr::V6(_) => IpAddr::V4(Ipv4Addr::LOCALHOST),
    };
    vec![SocketAddr::new(other, port.port()), SocketAddr::new(port.ip(), port.port())]
}

/// Pops addresses until a connection attempt starts successfully.
fn begin_any(addresses: &mut Vec<SocketAddr>) -> io::Result<TcpStream> {
    loop {
        let Some(address) = addresses.pop() else { return Err(io::ErrorKind::ConnectionRefused.into()) };
        match begin(address) {
            Err(_) if !addresses.is_empty() => {}
            result => return result,
        }
    }
}

fn begin(address: SocketAddr) -> io::Result<TcpStream> {
    let family = if address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    let fd = socket(family, SockType::Stream, SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK, None)?;
    match connect(fd.as_raw_fd(), &SockaddrStorage::from(address)) {
        Ok(()) | Err(Errno::EINPROGRESS) => Ok(TcpStream::from(fd)),
        Err(e) => Err(e.into()),
    }
}

/// Makes closing the stream reset it, so that the peer sees a broken connection (SO_LINGER in socket(7)).
pub(super) fn reset(stream: &TcpStream) {
    let at_once = libc::linger { l_onoff: 1, l_linger: 0 };
    // If this fails, the peer sees a normal close.
    let _ = setsockopt(stream, sockopt::Linger, &at_once);
}
