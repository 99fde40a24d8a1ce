//! Packet capture on the loopback device.

use std::io;
use std::net::{TcpListener, TcpStream};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

/// Larger than any packet on the loopback device.
const PACKET_MAX: usize = 1 << 17;

/// Size of the kernel's receive buffer. Other tests send megabytes concurrently.
const KEPT_MAX: libc::c_int = 64 << 20;

/// Searches all loopback packets for a set of byte strings.
pub(crate) struct Capture {
    found: Arc<Mutex<Vec<bool>>>,
    ends: Arc<AtomicBool>,
    reader: Option<JoinHandle<()>>,
}

impl Capture {
    /// Starts searching for `texts`. Requires root.
    pub(crate) fn start(texts: Vec<Vec<u8>>) -> io::Result<Self> {
        let socket = open()?;
        let found = Arc::new(Mutex::new(vec![false; texts.len()]));
        let ends = Arc::new(AtomicBool::new(false));
        let (seen, end) = (Arc::clone(&found), Arc::clone(&ends));
        let reader = std::thread::spawn(move || {
            let mut packet = vec![0; PACKET_MAX];
            while !end.load(Ordering::Relaxed) {
                // SAFETY: the buffer has that many bytes.
                let length = unsafe { libc::recv(socket.as_raw_fd(), packet.as_mut_ptr().cast(), packet.len(), 0) };
                // The receive timed out.
                let Ok(length) = usize::try_from(length) else { continue };
                for (text, seen) in texts.iter().zip(seen.lock().expect("the lock is not poisoned").iter_mut()) {
                    *seen |= memchr::memmem::find(&packet[..length], text).is_some();
                }
            }
        });
        Ok(Self { found, ends, reader: Some(reader) })
    }

    /// Returns, for each text, whether it was seen.
    pub(crate) fn found(&self) -> Vec<bool> {
        self.found.lock().expect("the lock is not poisoned").clone()
    }
}

impl Drop for Capture {
    fn drop(&mut self) {
        self.ends.store(true, Ordering::Relaxed);
        if let Some(reader) = self.reader.take() {
            let _ = reader.join();
        }
    }
}

/// Sends `text` over the loopback device.
pub(crate) fn send(text: &[u8]) -> io::Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    io::Write::write_all(&mut TcpStream::connect(listener.local_addr()?)?, text)
}

/// Opens a socket that receives every loopback packet.
fn open() -> io::Result<OwnedFd> {
    let every = (libc::ETH_P_ALL as u16).to_be();
    // SAFETY: a system call without pointers.
    let socket = unsafe { libc::socket(libc::AF_PACKET, libc::SOCK_RAW | libc::SOCK_CLOEXEC, every.into()) };
    if socket < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the file descriptor was just created and has no other owner.
    let socket = unsafe { OwnedFd::from_raw_fd(socket) };
    // SAFETY: the name is NUL-terminated.
    let device = unsafe { libc::if_nametoindex(c"lo".as_ptr()) };
    // SAFETY: all zeros is a valid `sockaddr_ll`.
    let mut address: libc::sockaddr_ll = unsafe { std::mem::zeroed() };
    address.sll_family = libc::AF_PACKET as u16;
    address.sll_protocol = every;
    address.sll_ifindex = device as i32;
    // SAFETY: the address has that length.
    check(unsafe { libc::bind(socket.as_raw_fd(), (&raw const address).cast(), size_of_val(&address) as u32) })?;
    let limit = libc::timeval { tv_sec: 0, tv_usec: 100_000 };
    set(&socket, libc::SO_RCVTIMEO, &limit)?;
    // In a container, root may not be allowed to exceed the system limit.
    set(&socket, libc::SO_RCVBUFFORCE, &KEPT_MAX).or_else(|_| set(&socket, libc::SO_RCVBUF, &KEPT_MAX))?;
    Ok(socket)
}

fn set<T>(socket: &OwnedFd, option: libc::c_int, value: &T) -> io::Result<()> {
    let (value, length) = (std::ptr::from_ref(value).cast(), size_of::<T>() as u32);
    // SAFETY: the value has that length.
    check(unsafe { libc::setsockopt(socket.as_raw_fd(), libc::SOL_SOCKET, option, value, length) })
}

fn check(result: libc::c_int) -> io::Result<()> {
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
