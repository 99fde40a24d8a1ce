//! Talks to systemd: sends notifications for `Type=notify` (sd_notify(3)), and detects a host shutdown. Shell.

use std::ffi::OsString;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::process::Stdio;
use std::time::Duration;

use tokio::process::Command;

/// The variable that names the socket: a path, or `@` followed by an abstract name.
const SOCKET_VARIABLE: &str = "NOTIFY_SOCKET";

/// The timeout for `systemctl is-system-running`. A host that stops all its services at once can be slow, and without
/// a response the instances are left running.
const RESPONDS_WITHIN: Duration = Duration::from_secs(15);

/// Sends `READY=1` if a service manager is listening.
pub fn tell_ready() {
    notify("READY=1");
}

/// Whether standard output leads to the journal (systemd.exec(5), `$JOURNAL_STREAM`).
pub fn logs_standard_output() -> bool {
    let own = nix::sys::stat::fstat(io::stdout()).map(|it| format!("{}:{}", it.st_dev, it.st_ino));
    own.is_ok_and(|own| std::env::var_os("JOURNAL_STREAM").is_some_and(|stream| stream == *own))
}

/// Asks the service manager to wait this long for the node to exit, even if the unit's `TimeoutStopSec=` is shorter.
pub(crate) fn extend_timeout(to: Duration) {
    notify(&format!("EXTEND_TIMEOUT_USEC={}", to.as_micros()));
}

/// Whether the host is shutting down. systemd sends the same SIGTERM for that as for a restart of the unit.
pub(crate) async fn host_is_stopping() -> bool {
    let query = Command::new("systemctl").arg("is-system-running").stdin(Stdio::null()).kill_on_drop(true).output();
    match tokio::time::timeout(RESPONDS_WITHIN, query).await {
        Ok(Ok(response)) => response.stdout.trim_ascii() == b"stopping",
        // The host may have a different service manager, or none.
        Ok(Err(_)) => false,
        Err(_) => {
            tracing::warn!("`systemctl is-system-running` timed out; assuming that the host is not shutting down");
            false
        }
    }
}

fn notify(message: &str) {
    let Some(name) = std::env::var_os(SOCKET_VARIABLE) else { return };
    if let Err(error) = send(&name, message.as_bytes()) {
        tracing::warn!(%error, socket = %name.display(), state = message, "cannot notify the service manager");
    }
}

fn send(name: &OsString, message: &[u8]) -> io::Result<()> {
    let address = match name.as_bytes().split_first() {
        Some((b'@', name)) => SocketAddr::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(name)?,
    };
    let socket = UnixDatagram::unbound()?;
    // A manager that does not read must not block the node.
    socket.set_nonblocking(true)?;
    socket.send_to_addr(message, &address).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_manager_hears_it_by_path_and_by_abstract_name() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let abstract_name = format!("narun-test-{}", std::process::id());
        let places = [
            (UnixDatagram::bind(&path).unwrap(), path.into_os_string()),
            (
                UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&abstract_name).unwrap()).unwrap(),
                OsString::from(format!("@{abstract_name}")),
            ),
        ];
        for (manager, name) in places {
            send(&name, b"READY=1").unwrap();
            let mut heard = [0; 16];
            let length = manager.recv(&mut heard).unwrap();
            assert_eq!(&heard[..length], b"READY=1");
        }
    }
}
