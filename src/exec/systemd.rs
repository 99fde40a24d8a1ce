//! Support for programs written for systemd: listening sockets (sd_listen_fds(3)) and a socket for status notifications
//! (sd_notify(3)). Shell.
//!
//! A notification socket is accessible only to the program's user or in the instance's mount namespace, so the keeper
//! need not identify senders, which may already have exited.

use std::fs;
use std::io::{self, IoSlice, Read};
use std::os::fd::{AsRawFd, BorrowedFd, IntoRawFd, OwnedFd, RawFd};
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, fcntl};
use nix::sys::socket::{ControlMessage, MsgFlags, UnixAddr, sendmsg};
use nix::sys::stat::{Mode, umask};

use narun_core::confinement::Capabilities;
use narun_core::ids::RunId;
use narun_core::plan::{GivenSocket, LaunchPlan, Notify};

use crate::launch::{LaunchError, REPORT_NOTIFY, Start, capabilities_of};
use crate::wrapper;

/// The maximum number of listening sockets per program. The keeper reserves this many file descriptors.
pub const SOCKETS_MAX: usize = 16;

/// The first passed file descriptor, SD_LISTEN_FDS_START.
const FIRST: RawFd = 3;

/// A socket with this name becomes standard input, as inetd-style and Java programs expect.
const STDIN: &str = "stdin";

/// The maximum length of a socket path; see unix(7).
const PATH_LEN_MAX: usize = 107;

/// The name prefix of notification sockets, which are in the instances' working directories or at [`private_path`].
const PREFIX: &str = ".notify-";

/// Whether a program uses listening sockets or notifications.
pub(crate) fn is_asked(plan: &LaunchPlan) -> bool {
    !plan.sockets.is_empty() || plan.notify.is_some()
}

/// Reserves the file descriptor numbers at which programs expect their sockets. Must be called before this process
/// opens anything.
pub(crate) fn reserve_descriptors() -> nix::Result<()> {
    let null = fs::File::open("/dev/null").map_err(|_| Errno::ENOENT)?;
    let end = FIRST + RawFd::try_from(SOCKETS_MAX).expect("there are few");
    while fcntl(&null, FcntlArg::F_DUPFD_CLOEXEC(FIRST))? < end {}
    // `null` holds the first reserved number.
    let _ = null.into_raw_fd();
    Ok(())
}

/// Copies of the listening sockets that this process was started with.
pub(crate) fn inherited_sockets() -> io::Result<Vec<OwnedFd>> {
    let count = std::env::var("LISTEN_FDS").ok().and_then(|count| count.parse::<usize>().ok());
    let count =
        count.filter(|count| *count <= SOCKETS_MAX).ok_or_else(|| io::Error::other("no sockets were passed"))?;
    // SAFETY: nothing in this process closes the passed file descriptors, and each is borrowed only to be duplicated.
    (FIRST..).take(count).map(|number| unsafe { BorrowedFd::borrow_raw(number) }.try_clone_to_owned()).collect()
}

/// The path of an instance's notification socket.
pub(crate) fn notify_path(work_dir: &Path, run: &RunId) -> PathBuf {
    work_dir.join(format!("{PREFIX}{}", &run.to_string()[..8]))
}

/// The path of the socket that [`listen_privately`] creates.
pub(crate) fn private_path(start: &Start<'_>) -> PathBuf {
    notify_path(start.data_dir, &start.plan.run)
}

/// Creates the notification socket of a program that can change its user, and would then lose access to its working
/// directory. The data directory must be covered by the instance's own file system. The socket is accessible to every
/// user, but only in the instance's mount namespace. Returns false if the working directory is to be used.
pub(crate) fn listen_privately(start: &Start<'_>) -> bool {
    let plan = start.plan;
    let is_wanted = plan.notify.is_some() && plan.check.is_none() && plan.instead.is_empty();
    let kept = capabilities_of(plan, start.capabilities).0;
    is_wanted
        && Capabilities::named("SETUID").is_some_and(|setuid| kept.has(setuid))
        && bind(&private_path(start)).is_ok_and(|socket| hand_over(start, &socket).is_ok())
}

/// Sets up the sockets, and returns the plan with the matching environment variables. Must be called by the process
/// that will exec the program, in its working directory. `has_private_socket` is the result of [`listen_privately`].
pub(crate) fn give(start: &Start<'_>, has_private_socket: bool) -> Result<LaunchPlan, LaunchError> {
    let sockets = start.sockets;
    let mut plan = start.plan.clone();
    let mut set = |name: &str, value: String| {
        plan.env.retain(|(other, _)| other != name);
        plan.env.push((name.to_owned(), value));
    };
    if !sockets.is_empty() {
        let mut names = Vec::new();
        let given = start.plan.sockets.iter().map(|GivenSocket { name, .. }| name.as_str());
        for (socket, name) in sockets.iter().zip(given.chain([narun_core::traffic::MEMORY])) {
            let number = match name {
                STDIN => libc::STDIN_FILENO,
                name => {
                    names.push(name);
                    FIRST - 1 + RawFd::try_from(names.len()).expect("there are few")
                }
            };
            // SAFETY: the keeper has reserved these numbers, so nothing else in this process uses them.
            let put = Errno::result(unsafe { libc::dup2(socket.as_raw_fd(), number) });
            put.map_err(|e| LaunchError::Descriptor { number, cause: e.into() })?;
        }
        set("LISTEN_PID", std::process::id().to_string());
        set("LISTEN_FDS", names.len().to_string());
        set("LISTEN_FDNAMES", names.join(":"));
    }
    if let Some(Notify { watchdog_ms, omits_pid }) = start.plan.notify {
        let path = if has_private_socket { private_path(start) } else { listen(start)? };
        set("NOTIFY_SOCKET", path.to_string_lossy().into_owned());
        if watchdog_ms > 0 {
            set("WATCHDOG_USEC", watchdog_ms.saturating_mul(1_000).to_string());
            // libsystemd disables the watchdog in every other process. Some other clients require the variable.
            if !omits_pid && !starts_wrapper(start.plan) {
                set("WATCHDOG_PID", std::process::id().to_string());
            }
        }
    }
    Ok(plan)
}

/// Whether the main process is a shell that runs the actual program as its child.
fn starts_wrapper(plan: &LaunchPlan) -> bool {
    if wrapper::is_inline_wrapper(&plan.binary.to_string_lossy(), &plan.args) {
        return true;
    }
    // In an image, the path is under the instance's control.
    if plan.root.is_some() || !plan.binary.is_file() {
        return false;
    }
    let mut script = Vec::new();
    let read = fs::File::open(&plan.binary).and_then(|file| file.take(wrapper::LEN_MAX).read_to_end(&mut script));
    read.is_ok_and(|len| (len as u64) < wrapper::LEN_MAX)
        && wrapper::is_wrapper(plan.interpreter.as_deref(), &String::from_utf8_lossy(&script))
}

/// Creates the notification socket in the working directory, and returns its path.
fn listen(start: &Start<'_>) -> Result<PathBuf, LaunchError> {
    let path = notify_path(&start.plan.work_dir, &start.plan.run);
    let socket = remove_stale().and_then(|()| bind(&path));
    match socket.and_then(|socket| hand_over(start, &socket).map_err(io::Error::from)) {
        Ok(()) => Ok(path),
        Err(cause) => Err(LaunchError::NotifySocket { path, cause: cause.into() }),
    }
}

/// Removes the notification sockets of instances that are gone from the current directory.
fn remove_stale() -> io::Result<()> {
    for entry in
        fs::read_dir(".")?.flatten().filter(|entry| entry.file_name().as_encoded_bytes().starts_with(PREFIX.as_bytes()))
    {
        let is_over = UnixDatagram::unbound()?.connect(entry.path());
        if is_over.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused) {
            // A concurrent start may have removed it already.
            let _ = fs::remove_file(entry.path());
        }
    }
    Ok(())
}

fn bind(path: &Path) -> io::Result<UnixDatagram> {
    if path.as_os_str().len() > PATH_LEN_MAX {
        return Err(Errno::ENAMETOOLONG.into());
    }
    // The program may send notifications from a process of another user. The mode is set through the umask, because
    // chmod(2) would follow a link that a running instance has put in the socket's place.
    let before = umask(Mode::empty());
    let socket = UnixDatagram::bind(path);
    umask(before);
    let socket = socket?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

fn hand_over(start: &Start<'_>, socket: &UnixDatagram) -> nix::Result<()> {
    let numbers = [socket.as_raw_fd()];
    let (packet, rights) = ([IoSlice::new(&[REPORT_NOTIFY])], [ControlMessage::ScmRights(&numbers)]);
    sendmsg::<UnixAddr>(start.report.as_raw_fd(), &packet, &rights, MsgFlags::MSG_NOSIGNAL, None).map(drop)
}
