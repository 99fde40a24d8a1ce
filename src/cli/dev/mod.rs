//! `narun dev`: a throw-away cluster on this host that follows the changes in a folder. Wiring.
//!
//! The nodes, the deploys and the link to the web UI are ordinary commands of this binary, run as child processes.

mod nodes;
mod watch;

use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};

use clap::Args;
use tokio::signal::unix::{SignalKind, signal};

use narun_sys::cause::why_not_bound;

use crate::connection::Connection;
use crate::console::failure::Failure;
use crate::console::output::note;
use crate::local::home;
use nodes::Nodes;
use watch::Watch;

/// The default address of the ingress, unless it is in use.
const INGRESS_DEFAULT: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 8080);

/// Run a throw-away cluster on this host, and deploy a folder whenever it changes
///
/// Starts three nodes in a temporary directory, opens the web UI, runs `narun up` for the folder, and follows its logs.
/// The app's main site is served at the printed address, and each other host at HOST.localhost. A change to a file that
/// `.narunignore` does not exclude deploys the app again. The nodes listen only on loopback. Ctrl-C stops the nodes and
/// their instances, and deletes all their data.
#[derive(Args, Debug)]
#[command(after_long_help = "Examples:\n  narun dev\n  narun dev examples/shop --nodes 1 --ingress 127.0.0.1:3000")]
pub(crate) struct Dev {
    /// Folder with a `narun.yaml`, a `Procfile` or a `compose.yaml`
    #[arg(value_name = "DIR", default_value = ".")]
    folder: PathBuf,
    /// Number of nodes
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=9))]
    nodes: u8,
    /// Address that serves the app's routes over plain HTTP [default: 127.0.0.1:8080, or else a free port]
    #[arg(long, value_name = "ADDR")]
    ingress: Option<SocketAddr>,
    /// Print the link to the web UI without opening a browser
    #[arg(long)]
    no_open: bool,
}

impl Dev {
    pub(crate) async fn run(self, connection: &Connection) -> Result<(), Failure> {
        if connection.wants_json() {
            return Err(Failure::usage("`--output json` does not apply here: `narun dev` prints a log, not results"));
        }
        let folder = home::expanded(self.folder.clone());
        if !folder.is_dir() {
            return Err(Failure::usage(format!("`{}` is not a folder", folder.display())));
        }
        let ingress = free_address(self.ingress)?;
        let listen = |kind| signal(kind).map_err(Failure::failed);
        let mut interrupt = listen(SignalKind::interrupt())?;
        let (mut terminate, mut hangup) = (listen(SignalKind::terminate())?, listen(SignalKind::hangup())?);
        let mut nodes = Nodes::new()?;
        let ended = tokio::select! {
            failure = self.develop(&mut nodes, &folder, ingress) => failure,
            _ = interrupt.recv() => Ok(()),
            _ = terminate.recv() => Ok(()),
            _ = hangup.recv() => Ok(()),
        };
        note("stopping the cluster");
        nodes.stop().await;
        ended
    }

    /// Returns only with a failure.
    async fn develop(&self, nodes: &mut Nodes, folder: &Path, ingress: SocketAddr) -> Result<(), Failure> {
        nodes.start(self.nodes, ingress).await?;
        note(format!("the cluster is up; routes are served at http://{ingress}"));
        note(format!("in another terminal: unset NARUN_API; export NARUN_DATA_DIR={}", nodes.data_dir(1).display()));
        let mut ui = nodes.command(1, &["ui"]);
        // Both commands report their own failures, and the cluster is still useful then.
        ui.args(self.no_open.then_some("--no-open")).status().await.map_err(Failure::failed)?;
        let _logs = nodes.command(1, &["logs", "--follow"]).spawn().map_err(Failure::failed)?;
        let mut watch = Watch::new(folder).await;
        loop {
            let mut up = nodes.command(1, &["up", "--yes", "--for-dev"]);
            // A change also ends the wait for a revision that does not become ready.
            let deployed = tokio::select! {
                status = up.arg(folder).status() => Some(status.map_err(Failure::failed)?),
                () = watch.changed() => None,
            };
            if deployed.is_some() {
                note(format!("watching `{}` for changes; Ctrl-C deletes the cluster", folder.display()));
                watch.changed().await;
            }
            note("the folder has changed");
        }
    }
}

fn free_address(given: Option<SocketAddr>) -> Result<SocketAddr, Failure> {
    let bound = match given {
        Some(address) => TcpListener::bind(address),
        None => TcpListener::bind(INGRESS_DEFAULT).or_else(|_| TcpListener::bind((INGRESS_DEFAULT.ip(), 0))),
    };
    bound.and_then(|it| it.local_addr()).map_err(|error| {
        let cause = why_not_bound(given.unwrap_or(INGRESS_DEFAULT).port(), &error);
        Failure::failed(format!("`--ingress`: cannot listen: {cause}"))
    })
}
