//! The proxy process: ingress, service addresses and tunnels between hosts. Wiring.
//!
//! ```text
//! clients ──▶ ingress ──▶ rules::router ──▶ dial ──▶ a local instance
//! instances ──▶ relay ──────────────────────▶ └────▶ tunnel ──▶ another proxy ──▶ its local instance
//! node ──▶ control ──▶ shared (the table, the keys, the runs) ◀── checks
//! ```

mod checks;
mod control;
mod ingress;
#[cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]
mod rules;

mod dial;
mod options;
mod relay;
mod tunnel;

mod access_log;
mod memory;
mod runs;
mod shared;
mod statistics;
mod stream;
mod tls;
mod workers;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::os::fd::{FromRawFd, OwnedFd, RawFd};
use std::path::Path;
use std::process::ExitCode;

use narun_core::ids::NodeKey;
use narun_core::traffic::{MEMORY, socket};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tokio::net::{TcpListener, UnixListener};
use tokio::signal::unix::{SignalKind, signal};

pub use crate::tunnel::understands_tunnel;

use crate::control::Control;
use crate::ingress::Ingress;
use crate::memory::Memory;
use crate::shared::Shared;
use crate::tls::Certificates;
use crate::tunnel::Tunnels;
use crate::workers::Workers;

/// The first inherited socket (sd_listen_fds(3)).
const FIRST_LISTEN_FD: RawFd = 3;

type Error = Box<dyn std::error::Error + Send + Sync>;

/// The listening sockets and the [`MEMORY`], by name.
type Sockets = BTreeMap<String, OwnedFd>;

/// Runs the proxy until SIGTERM, and then until its connections have ended.
pub fn main(key: &str, control_socket: &Path) -> ExitCode {
    match run(key, control_socket) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("the proxy cannot start: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(key: &str, control_socket: &Path) -> Result<(), Error> {
    let (key, sockets) = (key.parse()?, inherited_sockets()?);
    // Other processes of the same user must not read the keys from this process's memory.
    nix::sys::prctl::set_dumpable(false)?;
    let (_, files_max) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, files_max, files_max)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(async {
        let mut terminate = signal(SignalKind::terminate())?;
        let stop = async move {
            terminate.recv().await;
        };
        let control = narun_sys::socket::bind(control_socket)?;
        let result = serve(key, control, sockets, Path::new("."), files_max, io::stdout(), stop).await;
        let _ = std::fs::remove_file(control_socket);
        result
    });
    // A pending DNS lookup must not delay the exit.
    runtime.shutdown_background();
    result
}

fn inherited_sockets() -> Result<Sockets, Error> {
    let names = std::env::var("LISTEN_FDNAMES").unwrap_or_default();
    let adopt = |(name, fd): (&str, RawFd)| -> Result<_, Error> {
        // SAFETY: F_GETFD only reads the flags of a file descriptor, and fails if it is not open.
        if unsafe { libc::fcntl(fd, libc::F_GETFD) } < 0 {
            return Err(format!("the socket `{name}` was not inherited").into());
        }
        // SAFETY: the file descriptor is open, and nothing else owns it, because this process has opened none yet.
        Ok((name.to_owned(), unsafe { OwnedFd::from_raw_fd(fd) }))
    };
    names.split(':').filter(|name| !name.is_empty()).zip(FIRST_LISTEN_FD..).map(adopt).collect()
}

async fn serve(
    key: NodeKey,
    control_listener: UnixListener,
    mut sockets: Sockets,
    work_dir: &Path,
    files_max: u64,
    log_output: impl Write + Send + 'static,
    stop: impl Future<Output = ()>,
) -> Result<(), Error> {
    let log_writer = access_log::Writer::start(log_output)?;
    let (shared, certificates) = (Shared::new(Workers::start()?, work_dir), Certificates::new()?);
    let memory = sockets.remove(MEMORY).map(|file| Memory(file.into()));
    let tunnels = Tunnels::new(shared.clone());
    let control = Control::new(key, shared.clone(), certificates.clone(), memory);
    tokio::spawn(control.clone().serve(control_listener));

    // Until it is configured, the proxy leaves connections to its predecessor or to the backlog.
    let mut stop = std::pin::pin!(stop);
    tokio::select! {
        () = control.configured() => {}
        () = &mut stop => return Ok(()),
    }

    let mut take = |name: &str| {
        let adopt = |listener: OwnedFd| {
            let listener = std::net::TcpListener::from(listener);
            listener.set_nonblocking(true)?;
            TcpListener::from_std(listener)
        };
        sockets.remove(name).map(adopt).transpose()
    };
    let (http, https) = (take(socket::HTTP)?, take(socket::HTTPS)?);
    let listeners = http.iter().chain(&https).filter_map(|listener| listener.local_addr().ok()).collect();
    tokio::spawn(checks::run(shared.clone(), tunnels.clone(), listeners));
    if http.is_some() || https.is_some() {
        let https_port = https.as_ref().and_then(|listener| listener.local_addr().ok()).map(|address| address.port());
        let log = log_writer.log.clone();
        let ingress = Ingress::new(shared.clone(), tunnels.clone(), certificates, log, https_port, files_max)?;
        ingress.start(http, https);
    }
    if let Some(listener) = take(socket::TUNNEL)? {
        tokio::spawn(tunnels.clone().serve(listener));
    }
    if let Some(listener) = take(socket::CONNECT)? {
        tokio::spawn(relay::serve_connect(shared.clone(), tunnels.clone(), listener));
    }
    if let Some(listener) = take(socket::NAMES)? {
        tokio::spawn(relay::serve_names(shared.clone(), tunnels, listener));
    }

    stop.await;
    shared.workers.shutdown.cancel();
    shared.workers.finished().await;
    Ok(())
}
