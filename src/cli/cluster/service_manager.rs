//! Notifies the service manager that the node is ready, for systemd's `Type=notify` (sd_notify(3)). Shell.

use std::ffi::OsString;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// The variable that names the socket: a path, or `@` followed by an abstract name.
const SOCKET_VARIABLE: &str = "NOTIFY_SOCKET";

/// Sends `READY=1` if a service manager is listening.
pub(crate) fn tell_ready() {
    let Some(name) = std::env::var_os(SOCKET_VARIABLE) else { return };
    if let Err(error) = send(&name, b"READY=1") {
        tracing::warn!(%error, socket = %name.display(), "cannot notify the service manager of readiness");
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
