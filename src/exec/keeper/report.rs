//! The keeper's end of the socket on which a child reports its start. Shell; `launch` has the other end.

use std::io::IoSliceMut;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::socket::{
    self, AddressFamily, ControlMessageOwned, MsgFlags, SockFlag, SockType, UnixAddr, UnixCredentials, setsockopt,
    sockopt::PassCred,
};
use nix::unistd::Pid;

use narun_core::confinement::Enforced;

use super::socket::Socket;
use crate::launch::{REPORT_ENFORCED, REPORT_FAILED, REPORT_LEN_MAX, REPORT_NOTIFY, REPORT_PORTS, REPORT_READY};
use crate::park::RELEASE_LEN_MAX;
use crate::sandbox::network::PORTS_PART;

/// The socket on which a child reports the progress of its start.
#[derive(Debug)]
pub(super) struct Report(Socket);

/// A message from a starting child.
#[derive(Debug)]
pub(super) enum Reported {
    /// This process is about to exec the program.
    Ready(Pid),
    /// The confinement that will be in effect.
    Enforced(Enforced),
    /// The start has failed.
    Failed(String),
    /// The sockets for the program's forwarded ports, or the error in receiving them.
    Ports(nix::Result<Vec<OwnedFd>>),
    /// The program's notification socket, or `None` if it was not received.
    Notify(Option<OwnedFd>),
    /// No more messages follow. The program is running unless a failure was reported.
    Closed,
    /// Nothing yet.
    Nothing,
}

impl Report {
    pub(super) fn pair() -> nix::Result<(Self, OwnedFd)> {
        let (near, far) = socket::socketpair(AddressFamily::Unix, SockType::SeqPacket, None, SockFlag::SOCK_CLOEXEC)?;
        fcntl(&near, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        setsockopt(&near, PassCred, &true)?;
        Ok((Self(near.into()), far))
    }

    /// The socket on which a child of the spawner expects its order.
    pub(super) fn socket(&self) -> &Socket {
        &self.0
    }

    /// Discards the messages of a child that has been reaped.
    pub(super) fn forget(&self) {
        while !matches!(self.next(), Reported::Nothing | Reported::Closed) {}
    }

    /// Lets a parked child exec with these variables. Returns whether the packet was sent.
    pub(super) fn release(&self, variables: &[(String, String)]) -> bool {
        let packet = minicbor::to_vec(variables).expect("encoding into memory does not fail");
        packet.len() <= RELEASE_LEN_MAX && socket::send(self.0.as_raw_fd(), &packet, MsgFlags::MSG_NOSIGNAL).is_ok()
    }

    /// Receives the next message without blocking.
    pub(super) fn next(&self) -> Reported {
        let mut buffer = [0; REPORT_LEN_MAX];
        let mut control = nix::cmsg_space!(UnixCredentials, [RawFd; PORTS_PART]);
        let mut parts = [IoSliceMut::new(&mut buffer)];
        let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_CMSG_CLOEXEC;
        let (mut sender, mut sockets) = (None, Vec::new());
        let received = socket::recvmsg::<UnixAddr>(self.0.as_raw_fd(), &mut parts, Some(&mut control), flags);
        let (len, is_cut) = match &received {
            Err(Errno::EAGAIN | Errno::EINTR) => return Reported::Nothing,
            Err(_) => return Reported::Closed,
            Ok(message) => {
                for part in message.cmsgs().into_iter().flatten() {
                    match part {
                        ControlMessageOwned::ScmCredentials(who) => sender = Some(Pid::from_raw(who.pid())),
                        ControlMessageOwned::ScmRights(fds) => {
                            // SAFETY: the kernel has just created these file descriptors, so nothing else owns them.
                            sockets.extend(fds.into_iter().map(|fd| unsafe { OwnedFd::from_raw_fd(fd) }));
                        }
                        _ => {}
                    }
                }
                (message.bytes, message.flags.contains(MsgFlags::MSG_CTRUNC))
            }
        };
        match (&buffer[..len], sender) {
            ([REPORT_READY], Some(pid)) => Reported::Ready(pid),
            ([REPORT_ENFORCED, bytes @ ..], _) => match minicbor::decode(bytes) {
                Ok(enforced) => Reported::Enforced(enforced),
                Err(_) => Reported::Closed,
            },
            ([REPORT_FAILED, text @ ..], _) => Reported::Failed(String::from_utf8_lossy(text).into_owned()),
            // The kernel drops file descriptors that would exceed the keeper's limit.
            ([REPORT_PORTS], _) => Reported::Ports(if is_cut { Err(Errno::EMFILE) } else { Ok(sockets) }),
            ([REPORT_NOTIFY], _) => Reported::Notify(sockets.pop()),
            _ => Reported::Closed,
        }
    }
}

impl AsFd for Report {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}
