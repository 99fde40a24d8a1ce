//! `narun stop`: stops this host's instances, keeper and node. Wiring.

use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;

use clap::Args;
use serde_json::json;
use tokio::time::Instant;

use narun_client::Client;
use narun_client::wire::Status;
use narun_client::wire::states::ServiceMode;

use super::last_snapshots;
use super::own_node::check_target;
use crate::connection::{Connection, node_pid};
use crate::console::failure::Failure;
use crate::console::output::{Output, note};
use crate::console::words;
use crate::local::node::{end_keepers, keeper_lives};

/// The default timeout: the default drain (30 s) and stop grace period (10 s), plus a margin for a slow disk.
pub(crate) const END_WITHIN: Duration = Duration::from_secs(60);

/// After this long, the command reports what it is waiting for. Most programs exit sooner.
const TELL_AFTER: Duration = Duration::from_secs(1);

/// The polling interval while waiting for the node to exit.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Stop this host's node and its instances
///
/// Instances that can run elsewhere are first started on other nodes; the node waits up to 10 s for that. Open requests
/// of routes get up to 30 s (or `drainSeconds`) to finish. Instances then receive SIGTERM (or their `stopSignal`), and
/// SIGKILL after 10 s (or their `stopGraceSeconds`). Ctrl-C in the terminal of `narun start` does the same. Sending
/// SIGTERM to the node leaves its instances and its proxy running, unless the host is shutting down. For longer
/// periods, also set --timeout.
///
/// A stop first takes a snapshot of each service on this node that has `failover`.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun stop\n  narun stop --data-dir /srv/narun --timeout 1m")]
pub(crate) struct Stop {}

impl Stop {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let client = connection.client()?;
        check_target(connection, &client, "stop", true).await?;
        let within = connection.timeout().unwrap_or(END_WITHIN);
        // Warn if stopping interrupts cron scheduling, but stop anyway.
        if let Ok(status) = client.status().await {
            silenced(&status).into_iter().for_each(note);
            if let Some(node) = status.node.as_ref().filter(|_| status.nodes.len() > 1) {
                last_snapshots::take(&client, node).await;
            }
        }
        let process = own_process(connection);
        match client.stop().await {
            Err(error) if error.is_absent() => {
                return match left_running(connection, within).await? {
                    true => output.answer(&json!({ "stopped": true }), || {
                        "the node was not running; its instances have stopped\n".to_owned()
                    }),
                    false => Err(error.into()),
                };
            }
            stopped => stopped?,
        }
        let deadline = Instant::now() + within;
        gone(&client, deadline).await?;
        // The process holds the data directory and the port until it exits.
        while process.as_ref().is_some_and(|process| lives(process)) && Instant::now() < deadline {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        output.answer(&json!({ "stopped": true }), || "the node has stopped\n".to_owned())
    }
}

/// The `/proc` directory of the local node's process. `None` if another node is selected.
fn own_process(connection: &Connection) -> Option<PathBuf> {
    let number = node_pid(&connection.data_dir().ok().filter(|_| connection.selects_data_dir())?)?;
    Some(PathBuf::from(format!("/proc/{number}")))
}

/// Whether the process is still running. A zombie stays in `/proc` until its parent reaps it (proc_pid_stat(5)).
fn lives(process: &Path) -> bool {
    let stat = std::fs::read(process.join("stat")).unwrap_or_default();
    let state = stat.iter().rposition(|byte| *byte == b')').and_then(|end| stat.get(end + 2));
    state.is_some_and(|state| !matches!(state, b'Z' | b'X'))
}

/// Stops instances that are running without their node, for example after the node got SIGTERM. Returns false if there
/// are none.
async fn left_running(connection: &Connection, within: Duration) -> Result<bool, Failure> {
    let dir = connection.data_dir()?;
    if !connection.selects_data_dir() || !keeper_lives(&dir) {
        return Ok(false);
    }
    let begun = Instant::now();
    let (deadline, mut has_told) = (begun + within, false);
    let (mut ending, mut is_asked) = (pin!(end_keepers(&dir)), false);
    while !is_asked || keeper_lives(&dir) {
        tell_if_slow(begun, &mut has_told);
        if Instant::now() >= deadline {
            let waited = words::span(within);
            return Err(Failure::failed(format!(
                "the node is not running, and its instances have not stopped after {waited}"
            ))
            .hint("use --timeout to wait longer"));
        }
        tokio::select! {
            asked = &mut ending, if !is_asked => is_asked = asked.map(|()| true).map_err(Failure::failed)?,
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
    }
    Ok(true)
}

/// Returns a warning if the ledger needs this node's vote, in which case cron slots wait until the node is back.
fn silenced(status: &Status) -> Option<String> {
    let (name, ledger) = (status.node.as_ref()?, &status.ledger);
    let votes = ledger.voters.iter().any(|voter| voter.node == *name);
    let has_cron = status.services.iter().any(|service| service.mode == ServiceMode::Cron && !service.stopped);
    let is_needed = votes && ledger.fires && ledger.in_reach <= ledger.quorum;
    (is_needed && has_cron && status.nodes.len() > 1).then(|| {
        format!("no cron slot will run until `{name}` is back, because the ledger needs its vote; `narun leave` transfers the vote permanently")
    })
}

/// Reports once what a slow stop is waiting for.
fn tell_if_slow(begun: Instant, has_told: &mut bool) {
    if begun.elapsed() >= TELL_AFTER && !std::mem::replace(has_told, true) {
        note("waiting for other nodes to take over and for instances to stop");
    }
}

/// Waits until the node stops responding.
pub(crate) async fn gone(client: &Client, deadline: Instant) -> Result<(), Failure> {
    let (client, begun, mut has_told) = (client.clone().unfollowing(), Instant::now(), false);
    loop {
        tell_if_slow(begun, &mut has_told);
        match client.version().await {
            Err(error) if error.is_absent() => return Ok(()),
            _ if Instant::now() >= deadline => {
                let waited = words::span(begun.elapsed());
                return Err(Failure::failed(format!("the node is still running {waited} after the stop request"))
                    .hint("check its log to see what it is waiting for, or use --timeout to wait longer"));
            }
            // A node that is shutting down may reset connections.
            _ => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}
