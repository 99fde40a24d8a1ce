//! `narun probe`: the part of `narun setup` that runs on a host. Shell.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, TcpListener};
use std::path::Path;
use std::time::{Duration, Instant};

use clap::Args;
use futures::{StreamExt, stream};
use tokio::net::TcpStream;

use narun_client::Client;
use narun_core::layout::Layout;
use narun_node::backup::stored_cluster;

use super::facts::{NODE_PORTS, Report};
use super::ports::{LISTENING, REACHED};
use crate::connection::{Connection, TIMEOUT_DEFAULT};
use crate::console::failure::Failure;
use crate::console::output::Output;

/// A firewall that drops packets is recognized by this timeout. It allows for two lost ones.
const CONNECTED_WITHIN: Duration = Duration::from_secs(4);

/// While a node starts or stops, its socket is closed and its database is locked.
const SETTLED_WITHIN: Duration = Duration::from_secs(15);
const ASKED_EVERY: Duration = Duration::from_millis(200);

/// How many connections are tried at once.
const CONNECTIONS_MAX: usize = 256;

/// Describe this host's node, or test ports (run by `narun setup`)
#[derive(Args, Debug)]
pub(crate) struct Probe {
    /// Hold the node's ports, connect to the addresses in one line of input, and exit after another line
    #[arg(long)]
    ports: bool,
}

impl Probe {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let (dir, began) = (connection.data_dir()?, Instant::now());
        let mut report = inspect(&dir).await;
        while report.error.is_some() && began.elapsed() < SETTLED_WITHIN {
            tokio::time::sleep(ASKED_EVERY).await;
            report = inspect(&dir).await;
        }
        if !self.ports {
            return output.line(&report);
        }
        // A port that cannot be bound belongs to the node.
        let bind = |port| {
            TcpListener::bind((Ipv6Addr::UNSPECIFIED, port))
                .or_else(|_| TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)))
        };
        let _listeners = report.ports.map(bind);
        let mut exchange = |line: String| {
            output.bytes(line + "\n").and_then(|()| output.flush())?;
            io::stdin().lines().next().unwrap_or(Ok(String::new())).map_err(Failure::failed)
        };
        let addresses = exchange(LISTENING.to_owned())?;
        let attempts = stream::iter(addresses.split_whitespace()).map(reach).buffer_unordered(CONNECTIONS_MAX);
        let reached: Vec<_> = attempts.collect().await;
        exchange(format!("{REACHED} {}", reached.into_iter().flatten().collect::<Vec<_>>().join(" "))).map(drop)
    }
}

/// Returns the address if another host accepts a connection there.
async fn reach(address: &str) -> Option<&str> {
    let stream = tokio::time::timeout(CONNECTED_WITHIN, TcpStream::connect(address)).await.ok()?.ok()?;
    let peer = stream.peer_addr().ok()?.ip();
    (!peer.is_loopback() && peer != stream.local_addr().ok()?.ip()).then_some(address)
}

async fn inspect(dir: &Path) -> Report {
    let mut report = Report { addresses: narun_daemon::network_addresses(), ports: NODE_PORTS, ..Report::default() };
    match Client::new(Layout::new(dir).api_socket(), TIMEOUT_DEFAULT).status().await {
        Ok(status) => {
            let own = status.nodes.iter().find(|node| node.is_me);
            let port = own.and_then(|node| node.addresses.first()?.rsplit_once(':')?.1.parse().ok());
            let tunnel_port = own.and_then(|node| node.tunnel_port);
            report.ports = [port.unwrap_or(NODE_PORTS[0]), tunnel_port.unwrap_or(NODE_PORTS[1])];
            (report.cluster, report.node) = (Some(status.cluster), status.node);
        }
        Err(error) if error.is_absent() => match stored_cluster(dir) {
            Ok(cluster) => report.cluster = cluster.map(|id| id.to_string()),
            Err(error) => report.error = Some(error.to_string()),
        },
        Err(error) => report.error = Some(error.to_string()),
    }
    report
}
