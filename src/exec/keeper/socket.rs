//! The keeper's socket, which carries whole messages over SOCK_SEQPACKET (unix(7)). Shell.
//!
//! A packet is a version byte, a form byte, and the message in CBOR. A message that is too long for one packet is sent
//! as a sealed memfd attached to the packet. A packet must fit in the send buffer (about 200 KiB; raising that requires
//! a privilege), while a plan's environment may be ten times as large. Only `wait_for` blocks.

use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io::{self, IoSlice, IoSliceMut, Read, Seek, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, SealFlag, fcntl};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::sys::socket::{
    self, AddressFamily, Backlog, ControlMessage, ControlMessageOwned, MsgFlags, SockFlag, SockType, UnixAddr,
    getsockopt, sockopt::PeerCredentials,
};
use zeroize::Zeroizing;

use crate::systemd::SOCKETS_MAX;

/// The socket's file name. Must match `Layout::keeper_socket`.
pub(super) const SOCKET_NAME: &str = "keeper.sock";

/// The version of the packet format, which is separate from the protocol version.
const PACKET_VERSION: u8 = 1;
/// The message follows in the packet.
const FORM_INLINE: u8 = 0;
/// The message is in the attached memfd.
const FORM_FILE: u8 = 1;
/// The message follows in the packet, and has file descriptors attached.
const FORM_GIVEN: u8 = 2;

/// The maximum number of file descriptors per message: the listening sockets of one service.
const GIVEN_MAX: usize = SOCKETS_MAX;

/// The maximum packet length: far below any kernel's default send buffer, so that dozens fit before a sender must wait.
const PACKET_LEN_MAX: usize = 16 * 1024;
/// The maximum message length. Exec allows at most 6 MiB of arguments and environment (execve(2)), and a plan contains
/// little else.
const MESSAGE_LEN_MAX: u64 = 8 * 1024 * 1024;
/// The listen backlog. There is only one node, and it connects once.
const BACKLOG: i32 = 8;

/// One end of a connection between node and keeper.
#[derive(Debug)]
pub(crate) struct Socket(OwnedFd);

impl Socket {
    /// Two connected sockets, for processes that the keeper forks.
    pub(crate) fn pair() -> io::Result<(Self, Self)> {
        let (one, other) = socket::socketpair(AddressFamily::Unix, SockType::SeqPacket, None, SockFlag::SOCK_CLOEXEC)?;
        Ok((Self(one), Self(other)))
    }

    /// Ends the connection. Closing would not, while a forked child shares the socket.
    pub(crate) fn shut_down(&self) {
        // Fails only if the connection has already ended.
        let _ = socket::shutdown(self.0.as_raw_fd(), socket::Shutdown::Both);
    }

    /// Sends one message. Fails with `WouldBlock`, having sent nothing, if the peer is slow.
    pub(crate) fn send<T: minicbor::Encode<()>>(&self, message: &T) -> io::Result<()> {
        // A plan may hold secrets.
        let mut packet = Zeroizing::new(vec![PACKET_VERSION, FORM_INLINE]);
        minicbor::encode(message, &mut *packet).map_err(io::Error::other)?;
        if packet.len() <= PACKET_LEN_MAX {
            return self.send_packet(&packet, &[]);
        }
        let file = sealed_file(&packet[2..])?;
        self.send_packet(&[PACKET_VERSION, FORM_FILE], &[file.as_raw_fd()])
    }

    /// Sends a short message with up to [`GIVEN_MAX`] file descriptors.
    pub(crate) fn send_with<T: minicbor::Encode<()>>(&self, message: &T, given: &[OwnedFd]) -> io::Result<()> {
        self.send_borrowed(message, &given.iter().map(AsFd::as_fd).collect::<Vec<_>>())
    }

    /// Like [`Self::send_with`].
    pub(crate) fn send_borrowed<T: minicbor::Encode<()>>(
        &self,
        message: &T,
        given: &[BorrowedFd<'_>],
    ) -> io::Result<()> {
        if given.is_empty() {
            return self.send(message);
        }
        let mut packet = vec![PACKET_VERSION, FORM_GIVEN];
        minicbor::encode(message, &mut packet).map_err(io::Error::other)?;
        let fds: Vec<RawFd> = given.iter().map(AsRawFd::as_raw_fd).collect();
        self.send_packet(&packet, &fds)
    }

    fn send_packet(&self, packet: &[u8], fds: &[RawFd]) -> io::Result<()> {
        let rights = [ControlMessage::ScmRights(fds)];
        let control = if fds.is_empty() { &[] } else { &rights[..] };
        let flags = MsgFlags::MSG_NOSIGNAL | MsgFlags::MSG_DONTWAIT;
        socket::sendmsg::<UnixAddr>(self.0.as_raw_fd(), &[IoSlice::new(packet)], control, flags, None)?;
        Ok(())
    }

    /// Receives the next message, or `None` if the peer has closed. Fails with `WouldBlock` if no message is ready, and
    /// with `InvalidData` if it is malformed.
    pub(crate) fn receive<T: for<'b> minicbor::Decode<'b, ()>>(&self) -> io::Result<Option<T>> {
        Ok(self.receive_with()?.map(|(message, _)| message))
    }

    /// Like [`Self::receive`], but also returns the attached file descriptors.
    pub(crate) fn receive_with<T: for<'b> minicbor::Decode<'b, ()>>(&self) -> io::Result<Option<(T, Vec<OwnedFd>)>> {
        let mut buffer = [0; PACKET_LEN_MAX];
        let mut control = nix::cmsg_space!([RawFd; GIVEN_MAX]);
        let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_CMSG_CLOEXEC;
        let (len, mut given) = {
            let mut parts = [IoSliceMut::new(&mut buffer)];
            let message = socket::recvmsg::<UnixAddr>(self.0.as_raw_fd(), &mut parts, Some(&mut control), flags)?;
            let mut given = Vec::new();
            for part in message.cmsgs()? {
                if let ControlMessageOwned::ScmRights(fds) = part {
                    // SAFETY: the kernel has just created these file descriptors, so nothing else owns them.
                    given.extend(fds.into_iter().map(|fd| unsafe { OwnedFd::from_raw_fd(fd) }));
                }
            }
            if message.flags.contains(MsgFlags::MSG_TRUNC) {
                return Err(invalid("packet is too long"));
            }
            (message.bytes, given)
        };
        match (&buffer[..len], given.len()) {
            ([], _) => Ok(None),
            ([PACKET_VERSION, FORM_INLINE, body @ ..], _) => Ok(Some((decode(body)?, Vec::new()))),
            ([PACKET_VERSION, FORM_GIVEN, body @ ..], 1..) => Ok(Some((decode(body)?, given))),
            ([PACKET_VERSION, FORM_FILE], 1) => {
                let file = File::from(given.remove(0));
                Ok(Some((decode(&Zeroizing::new(read_whole(file)?))?, Vec::new())))
            }
            ([version, ..], _) if *version != PACKET_VERSION => {
                Err(invalid(&format!("packet has version {version}, expected {PACKET_VERSION}")))
            }
            _ => Err(invalid("unknown packet format")),
        }
    }
}

impl Socket {
    /// Waits for the next message. Fails with `TimedOut` after `limit`, and with `UnexpectedEof` if the peer has
    /// closed.
    pub(super) fn wait_for<T: for<'b> minicbor::Decode<'b, ()>>(
        &self,
        limit: Option<Duration>,
    ) -> io::Result<(T, Vec<OwnedFd>)> {
        let timeout = limit.map_or(PollTimeout::NONE, |limit| limit.try_into().unwrap_or(PollTimeout::MAX));
        loop {
            match poll(&mut [PollFd::new(self.as_fd(), PollFlags::POLLIN)], timeout) {
                Ok(0) => return Err(io::ErrorKind::TimedOut.into()),
                Ok(_) => return self.receive_with()?.ok_or_else(|| io::ErrorKind::UnexpectedEof.into()),
                Err(Errno::EINTR) => {}
                Err(errno) => return Err(errno.into()),
            }
        }
    }

    /// The peer's PID at the time of connecting, or `None` if it is outside this PID namespace.
    pub(super) fn peer(&self) -> Option<i32> {
        getsockopt(self, PeerCredentials).ok().map(|peer| peer.pid()).filter(|pid| *pid > 0)
    }
}

impl From<OwnedFd> for Socket {
    fn from(fd: OwnedFd) -> Self {
        Self(fd)
    }
}

impl From<Socket> for OwnedFd {
    fn from(socket: Socket) -> Self {
        socket.0
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl AsRawFd for Socket {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}

fn invalid(text: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}

fn decode<T: for<'b> minicbor::Decode<'b, ()>>(bytes: &[u8]) -> io::Result<T> {
    minicbor::decode(bytes).map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e))
}

/// Creates a sealed memfd that contains `bytes`.
fn sealed_file(bytes: &[u8]) -> io::Result<File> {
    if bytes.len() as u64 > MESSAGE_LEN_MAX {
        return Err(invalid(&format!("a message of {} bytes is over the limit of {MESSAGE_LEN_MAX}", bytes.len())));
    }
    let mut file = File::from(memfd_create(c"narun-message", MFdFlags::MFD_CLOEXEC | MFdFlags::MFD_ALLOW_SEALING)?);
    file.write_all(bytes)?;
    let seals = SealFlag::F_SEAL_WRITE | SealFlag::F_SEAL_SHRINK | SealFlag::F_SEAL_GROW | SealFlag::F_SEAL_SEAL;
    fcntl(&file, FcntlArg::F_ADD_SEALS(seals))?;
    Ok(file)
}

/// Reads a memfd. An unsealed file is refused, because it could be any file, or could change during the read.
fn read_whole(mut file: File) -> io::Result<Vec<u8>> {
    let seals = fcntl(&file, FcntlArg::F_GET_SEALS).map(SealFlag::from_bits_retain);
    if !seals.is_ok_and(|seals| seals.contains(SealFlag::F_SEAL_WRITE | SealFlag::F_SEAL_GROW)) {
        return Err(invalid("message file is not sealed"));
    }
    let mut bytes = Vec::new();
    file.rewind()?;
    file.take(MESSAGE_LEN_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > MESSAGE_LEN_MAX {
        return Err(invalid("message is over the size limit"));
    }
    Ok(bytes)
}

/// Creates the listening socket in `data_dir` with mode 0600, replacing a dead keeper's socket.
pub(super) fn listen(data_dir: &Path) -> io::Result<OwnedFd> {
    let path = data_dir.join(SOCKET_NAME);
    match fs::remove_file(&path) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
        _ => {}
    }
    let fd = seqpacket()?;
    let (_folder, address) = address(data_dir)?;
    socket::bind(fd.as_raw_fd(), &address)?;
    // No client can connect before `listen`, so the socket is never open to other users.
    fs::set_permissions(&path, Permissions::from_mode(0o600))?;
    socket::listen(&fd, Backlog::new(BACKLOG)?)?;
    Ok(fd)
}

/// Accepts one connection, or returns `None` if none is pending.
pub(super) fn accept(listener: &OwnedFd) -> io::Result<Option<Socket>> {
    match socket::accept4(listener.as_raw_fd(), SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK) {
        // SAFETY: the kernel has just created this file descriptor, so nothing else owns it.
        Ok(fd) => Ok(Some(Socket(unsafe { OwnedFd::from_raw_fd(fd) }))),
        Err(Errno::EAGAIN | Errno::ECONNABORTED | Errno::EINTR) => Ok(None),
        Err(e) => Err(e.into()),
    }
}

/// Connects to the keeper of `data_dir`. Fails with `NotFound` or `ConnectionRefused` if there is no keeper.
pub(super) fn connect(data_dir: &Path) -> io::Result<Socket> {
    let fd = seqpacket()?;
    let (_folder, address) = address(data_dir)?;
    socket::connect(fd.as_raw_fd(), &address)?;
    Ok(Socket(fd))
}

fn seqpacket() -> io::Result<OwnedFd> {
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    Ok(socket::socket(AddressFamily::Unix, SockType::SeqPacket, flags, None)?)
}

/// Addresses the socket through a file descriptor of its directory, which must stay open until the address has been
/// used. A Unix socket address holds only 108 bytes, and a data directory's path may be longer.
fn address(data_dir: &Path) -> io::Result<(File, UnixAddr)> {
    let flags = libc::O_PATH | libc::O_DIRECTORY;
    let folder = File::options().read(true).custom_flags(flags).open(data_dir)?;
    let path = Path::new("/proc/self/fd").join(folder.as_raw_fd().to_string()).join(OsStr::new(SOCKET_NAME));
    Ok((folder, UnixAddr::new(&path)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pair() -> (Socket, Socket) {
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let (a, b) = socket::socketpair(AddressFamily::Unix, SockType::SeqPacket, None, flags).unwrap();
        (Socket(a), Socket(b))
    }

    #[test]
    fn short_and_long_messages_arrive_whole() {
        let (a, b) = pair();
        for len in [0, 10, PACKET_LEN_MAX - 20, PACKET_LEN_MAX, 3_000_000] {
            let text = "x".repeat(len);
            a.send(&text).unwrap();
            assert_eq!(b.receive::<String>().unwrap(), Some(text));
        }
        assert_eq!(b.receive::<String>().unwrap_err().kind(), io::ErrorKind::WouldBlock);
        drop(a);
        assert_eq!(b.receive::<String>().unwrap(), None);
    }

    #[test]
    fn a_message_over_the_limit_is_refused_by_the_sender() {
        let (a, b) = pair();
        let error = a.send(&"x".repeat(usize::try_from(MESSAGE_LEN_MAX).unwrap())).unwrap_err();
        assert!(error.to_string().contains("over the limit"), "{error}");
        assert_eq!(b.receive::<String>().unwrap_err().kind(), io::ErrorKind::WouldBlock);
    }

    #[test]
    fn garbage_is_an_error_and_not_a_message() {
        let (a, b) = pair();
        for packet in [&[9, 0, 1][..], &[1], &[1, 7], &[1, FORM_FILE], &[1, FORM_INLINE, 0xff]] {
            a.send_packet(packet, &[]).unwrap();
            assert_eq!(b.receive::<String>().unwrap_err().kind(), io::ErrorKind::InvalidData, "{packet:?}");
        }
    }

    #[test]
    fn a_file_that_is_not_sealed_is_refused() {
        let (a, b) = pair();
        let file = tempfile::tempfile().unwrap();
        a.send_packet(&[PACKET_VERSION, FORM_FILE], &[file.as_raw_fd()]).unwrap();
        assert_eq!(b.receive::<String>().unwrap_err().kind(), io::ErrorKind::InvalidData);
    }

    #[test]
    fn descriptors_come_with_their_message() {
        let (a, b) = pair();
        let (read, write) = nix::unistd::pipe().unwrap();
        let given: Vec<OwnedFd> = vec![write];
        a.send_with(&7u32, &given).unwrap();
        drop(given);
        let (message, mut given) = b.receive_with::<u32>().unwrap().unwrap();
        assert_eq!((message, given.len()), (7, 1));
        File::from(given.remove(0)).write_all(b"through").unwrap();
        let mut text = String::new();
        File::from(read).read_to_string(&mut text).unwrap();
        assert_eq!(text, "through");
        a.send_with(&8u32, &[]).unwrap();
        assert_eq!(b.receive::<u32>().unwrap(), Some(8));
    }

    #[test]
    fn a_slow_reader_is_not_waited_for() {
        let (a, _b) = pair();
        let error = (0..100_000).find_map(|_| a.send(&"x".repeat(1000)).err()).expect("the buffer has an end");
        assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
    }

    #[test]
    fn a_data_directory_with_a_long_path_has_a_socket_too() {
        let base = tempfile::tempdir().unwrap();
        let deep = base.path().join("d".repeat(120)).join("e".repeat(120));
        fs::create_dir_all(&deep).unwrap();
        assert_eq!(connect(&deep).unwrap_err().kind(), io::ErrorKind::NotFound);
        let listener = listen(&deep).unwrap();
        assert_eq!(fs::metadata(deep.join(SOCKET_NAME)).unwrap().permissions().mode() & 0o777, 0o600);
        let near = connect(&deep).unwrap();
        let far = accept(&listener).unwrap().unwrap();
        near.send(&5u32).unwrap();
        assert_eq!(far.receive::<u32>().unwrap(), Some(5));
        drop(listener);
        assert_eq!(connect(&deep).unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
        listen(&deep).unwrap();
    }
}
