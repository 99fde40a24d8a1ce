//! Connects OpenTofu and Terraform, which speak only TCP, to the node's socket for steps. Shell.
//!
//! The relay copies bytes and adds nothing. Every request carries the step's token, so other users of the host gain
//! nothing by connecting to its port.

use std::env;
use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use serde_json::Value;

use narun_core::plan::STEP_SOCKET_VARIABLE;
use narun_core::shell_error::ShellError;
use narun_core::temporary;

/// Maximum open connections. The tool has one or two.
const CONNECTIONS_MAX: usize = 32;

/// How long a connection may be silent: longer than the node takes to store a state.
const SILENT_MAX: Duration = Duration::from_secs(120);

/// A listener on loopback, whose threads end with the process.
pub(super) struct Relay {
    address: SocketAddr,
    socket: PathBuf,
    /// The state's path in the API.
    path: String,
    token: String,
}

impl Relay {
    pub(super) fn start(state: &str, token: String) -> Result<Self, ShellError> {
        let socket = PathBuf::from(env::var_os(STEP_SOCKET_VARIABLE).unwrap_or_default());
        let failed = |error| temporary!("cannot listen on loopback for the state's backend: {error}");
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).map_err(failed)?;
        let (address, shared) = (listener.local_addr().map_err(failed)?, Arc::new(socket.clone()));
        let accept = move || {
            // The tool repeats a request whose connection is closed.
            for client in listener.incoming().flatten().filter(|_| Arc::strong_count(&shared) <= CONNECTIONS_MAX) {
                let socket = shared.clone();
                let _ = thread::Builder::new().spawn(move || copy(&client, &connect(&socket)?));
            }
        };
        thread::Builder::new().spawn(accept).map_err(failed)?;
        Ok(Self { address, socket, path: format!("/v1/states/{state}"), token })
    }

    pub(super) fn url(&self) -> String {
        format!("http://{}{}", self.address, self.path)
    }

    /// Sends a state that the tool could not save, and returns the HTTP status. The lock ID matches no lock, so the
    /// state becomes current only if this step still holds the lock.
    pub(super) fn rescue(&self, state: &[u8]) -> io::Result<u16> {
        self.request("POST", "/content?ID=rescue", state).map(|(status, _)| status)
    }

    /// Releases the lock if this step holds it, and returns the HTTP status.
    pub(super) fn unlock(&self) -> io::Result<u16> {
        self.request("DELETE", "/lock", br#"{"ID": ""}"#).map(|(status, _)| status)
    }

    /// Takes the lock as an apply does, and returns the HTTP status.
    pub(super) fn lock_for_apply(&self) -> io::Result<u16> {
        // Another step may hold such a lock, so the ID must be unique.
        let id = getrandom::u64().map_err(|error| io::Error::other(error.to_string()))?;
        let lock = serde_json::json!({"ID": format!("{id:016x}"), "Operation": "apply"});
        self.request("POST", "/lock", lock.to_string().as_bytes()).map(|(status, _)| status)
    }

    /// What `narun state show` prints as JSON. `None` if the state does not exist.
    pub(super) fn describe(&self) -> io::Result<Option<Value>> {
        match self.request("GET", "", &[])? {
            (200, body) => Ok(Some(serde_json::from_str(&body)?)),
            (404, _) => Ok(None),
            (status, _) => Err(io::Error::other(format!("the node has responded with status {status}"))),
        }
    }

    /// Returns the status and the body of the response.
    fn request(&self, method: &str, suffix: &str, body: &[u8]) -> io::Result<(u16, String)> {
        let (Self { path, token, .. }, len) = (self, body.len());
        let mut node = connect(&self.socket)?;
        write!(
            node,
            "{method} {path}{suffix} HTTP/1.1\r\nhost: narun\r\nauthorization: Bearer {token}\r\n\
             content-type: application/json\r\ncontent-length: {len}\r\nconnection: close\r\n\r\n"
        )?;
        // A node that refuses the size of a body stops reading it.
        let sent = node.write_all(body);
        let mut response = String::new();
        // A node that refuses a request without reading its body resets the connection after the response.
        let ended = node.read_to_string(&mut response);
        let parsed = response.split_once("\r\n\r\n");
        let parsed = parsed.and_then(|(head, body)| Some((head.split(' ').nth(1)?.parse().ok()?, body.to_owned())));
        parsed.ok_or_else(|| sent.and(ended).err().unwrap_or_else(|| io::ErrorKind::InvalidData.into()))
    }
}

fn connect(socket: &Path) -> io::Result<UnixStream> {
    let node = match (UnixStream::connect(socket), socket.parent(), socket.file_name()) {
        // The path is too long for a socket address (unix(7)).
        (Err(error), Some(folder), Some(name)) if error.kind() == io::ErrorKind::InvalidInput => {
            let folder = File::options().read(true).custom_flags(libc::O_PATH).open(folder)?;
            UnixStream::connect(Path::new(&format!("/proc/self/fd/{}", folder.as_raw_fd())).join(name))?
        }
        (node, ..) => node?,
    };
    node.set_read_timeout(Some(SILENT_MAX)).map(|()| node)
}

/// Copies in both directions until either side closes the connection.
fn copy(client: &TcpStream, node: &UnixStream) -> io::Result<()> {
    client.set_nodelay(true)?;
    let close = || drop((client.shutdown(Shutdown::Both), node.shutdown(Shutdown::Both)));
    thread::scope(|scope| {
        thread::Builder::new().spawn_scoped(scope, || {
            let _ = io::copy(&mut { client }, &mut { node });
            close();
        })?;
        let copied = io::copy(&mut { node }, &mut { client });
        close();
        copied.map(drop)
    })
}
