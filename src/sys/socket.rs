//! The API's socket file. A shell.
//!
//! A socket path is limited to 107 bytes (unix(7)), and a data directory's path may be longer. Both ends therefore
//! address the socket through a file descriptor of its directory: `/proc/self/fd/<n>/narun.sock`.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::os::unix::net::UnixListener as StdListener;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::socket::{self, AddressFamily, Backlog, SockFlag, SockType, UnixAddr};
use tokio::net::{UnixListener, UnixStream};

/// The largest backlog that the kernel allows, listen(2): scripts start hundreds of commands at once.
const BACKLOG: Backlog = Backlog::MAXALLOWABLE;

/// Pause before a client retries on a full backlog. The node accepts many connections in that time.
const AGAIN_AFTER: Duration = Duration::from_millis(10);

/// Only the node's own user, and root, may connect.
const SOCKET_MODE: u32 = 0o600;

/// Failure to create the socket.
#[derive(Debug, thiserror::Error)]
#[error("cannot {step} the API socket {path}: {cause}")]
pub struct SocketError {
    step: &'static str,
    path: PathBuf,
    cause: io::Error,
}

/// Listens at `path`, with mode 0600 from the start. An existing socket is replaced: the caller holds the data
/// directory's lock, so the socket belongs to a dead node. Must be called inside a tokio runtime.
pub fn bind(path: &Path) -> Result<UnixListener, SocketError> {
    let failed = |step: &'static str| move |cause: io::Error| SocketError { step, path: path.to_owned(), cause };
    let (folder, name) = open_folder(path).map_err(failed("open the directory of"))?;
    let there = through(&folder, &name);
    if let Ok(found) = fs::symlink_metadata(&there) {
        use std::os::unix::fs::FileTypeExt;
        if !found.file_type().is_socket() {
            let cause = io::Error::other("the existing file is not a socket");
            return Err(failed("replace")(cause));
        }
    }
    // Bind under a temporary name, restrict the mode, listen, then rename. Another user can never connect, and the path
    // never lacks a socket.
    let fresh = through(&folder, &format!("{name}.{}", std::process::id()));
    let _ = fs::remove_file(&fresh);
    let listener =
        listen(&fresh, BACKLOG).inspect_err(|_| drop(fs::remove_file(&fresh))).map_err(failed("listen at"))?;
    fs::rename(&fresh, &there).inspect_err(|_| drop(fs::remove_file(&fresh))).map_err(failed("rename"))?;
    UnixListener::from_std(listener).map_err(failed("watch"))
}

/// Like [`bind`], but every user may connect. Creates the socket's directory.
pub fn bind_for_all(path: &Path) -> Result<UnixListener, SocketError> {
    let failed = |step: &'static str| move |cause: io::Error| SocketError { step, path: path.to_owned(), cause };
    let open = |path: &Path, mode| fs::set_permissions(path, fs::Permissions::from_mode(mode));
    let folder = path.parent().unwrap_or(path);
    fs::create_dir_all(folder).and_then(|()| open(folder, 0o711)).map_err(failed("create the directory of"))?;
    let listener = bind(path)?;
    open(path, 0o666).map_err(failed("set the mode of"))?;
    Ok(listener)
}

fn listen(path: &Path, backlog: Backlog) -> io::Result<StdListener> {
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let listener: OwnedFd = socket::socket(AddressFamily::Unix, SockType::Stream, flags, None)?;
    socket::bind(listener.as_raw_fd(), &UnixAddr::new(path)?)?;
    fs::set_permissions(path, fs::Permissions::from_mode(SOCKET_MODE))?;
    socket::listen(&listener, backlog)?;
    Ok(listener.into())
}

/// Connects to the socket at `path`. Retries while the backlog is full; the caller sets the timeout.
pub async fn connect(path: &Path) -> io::Result<UnixStream> {
    let (folder, name) = open_folder(path)?;
    loop {
        match UnixStream::connect(through(&folder, &name)).await {
            // A full backlog, connect(2).
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => tokio::time::sleep(AGAIN_AFTER).await,
            connected => return connected,
        }
    }
}

fn open_folder(path: &Path) -> io::Result<(File, String)> {
    let name = path.file_name().and_then(|name| name.to_str());
    let name = name.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, "the path has no file name"))?;
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let flags = nix::libc::O_PATH | nix::libc::O_DIRECTORY | nix::libc::O_CLOEXEC;
    Ok((OpenOptions::new().read(true).custom_flags(flags).open(folder)?, name.to_owned()))
}

fn through(folder: &File, name: &str) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}/{name}", folder.as_raw_fd()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o7777
    }

    #[tokio::test]
    async fn a_deep_folder_holds_a_socket_that_only_its_user_may_use() {
        let dir = tempfile::tempdir().unwrap();
        let deep = dir.path().join("d".repeat(120)).join("e".repeat(120));
        fs::create_dir_all(&deep).unwrap();
        let path = deep.join("narun.sock");
        let listener = bind(&path).unwrap();
        assert_eq!(mode(&path), 0o600);
        let (client, server) = tokio::join!(connect(&path), listener.accept());
        client.unwrap();
        server.unwrap();
        let names: Vec<_> = fs::read_dir(&deep).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(names, ["narun.sock"], "nothing else is left behind");
    }

    #[tokio::test]
    async fn a_dead_nodes_socket_is_replaced_and_a_file_is_not() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("narun.sock");
        drop(bind(&path).unwrap());
        assert_eq!(connect(&path).await.unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
        let _again = bind(&path).unwrap();
        connect(&path).await.unwrap();

        let file = dir.path().join("precious");
        fs::write(&file, "x").unwrap();
        let error = bind(&file).unwrap_err().to_string();
        assert!(error.contains("not a socket") && error.contains("precious"), "{error}");
        assert_eq!(fs::read_to_string(&file).unwrap(), "x");
    }

    #[tokio::test]
    async fn a_client_that_finds_the_backlog_full_connects_later() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("narun.sock");
        let listener = UnixListener::from_std(listen(&path, Backlog::new(1).unwrap()).unwrap()).unwrap();
        let mut waiting = Vec::new();
        while let Ok(connected) = tokio::time::timeout(Duration::from_millis(100), connect(&path)).await {
            waiting.push(connected.unwrap());
        }
        assert!(!waiting.is_empty(), "some may wait");
        let accepting = async {
            for _ in 0..=waiting.len() {
                listener.accept().await.unwrap();
            }
        };
        let both = async { tokio::join!(connect(&path), accepting) };
        tokio::time::timeout(Duration::from_secs(20), both).await.expect("it is let in").0.unwrap();
    }

    #[tokio::test]
    async fn a_missing_folder_is_named() {
        let error = bind(Path::new("/nonexistent/narun.sock")).unwrap_err().to_string();
        assert!(error.contains("/nonexistent/narun.sock") && error.contains("No such file"), "{error}");
    }
}
