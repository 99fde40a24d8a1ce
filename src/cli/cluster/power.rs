//! `narun node restart` and `narun node poweroff`. Wiring.

use std::time::Duration;

use clap::Args;
use tokio::time::Instant;

use narun_client::wire::impact::ImpactWanted;
use narun_client::wire::states::{NodeStatus, Operation};
use narun_client::wire::upgrade::NodeOrdered;
use narun_client::{Client, ClientError};
use narun_core::feature::Feature;

use super::drain::{Deadline, emptied, handed_over};
use crate::connection::Connection;
use crate::console::confirm::confirmed;
use crate::console::escape::one_line;
use crate::console::failure::Failure;
use crate::console::impact;
use crate::console::output::{Output, note};
use crate::console::words;

/// The polling interval. Long polls would end whenever the responding node restarts.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The default timeout of a restart: the time for which a node accepts the order.
const RESTARTED_WITHIN: Duration = Duration::from_secs(120);

/// The longest time for which the responding node may be away, which covers a trial that hangs.
const BACK_WITHIN: Duration = Duration::from_secs(360);

/// Restart the process of a node
///
/// The node restarts with its stored options, and keeps its process ID. Its instances keep running, except singletons.
/// The command waits until the node is back, or until --timeout (2m) expires. JSON keys: node, order, started_at.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun node restart n2")]
pub(crate) struct Restart {
    /// Name of the node
    node: String,
}

/// Drain a node and power off its host
///
/// The node waits until its instances have moved and its jobs and runs have finished, and then runs `poweroff`, which
/// usually requires root. The command waits until the node is down, or until --timeout (10m) expires. Until then,
/// `narun node uncordon` cancels the order. narun cannot power the host on again. The node remains a member, and stays
/// drained when it is back. JSON keys: node, order, started_at.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun node poweroff n2\n  narun node poweroff n2 --now -y")]
pub(crate) struct Poweroff {
    /// Name of the node
    node: String,
    /// Do not drain the node, and do not wait for its work
    #[arg(long)]
    now: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    /// Only print what would be stopped or lost
    #[arg(long)]
    dry_run: bool,
}

/// Repeats a request while the responding node is restarting.
pub(super) async fn patiently<T, F: Future<Output = Result<T, ClientError>>>(
    deadline: Instant,
    request: impl Fn() -> F,
) -> Result<T, ClientError> {
    let deadline = deadline.min(Instant::now() + BACK_WITHIN);
    loop {
        match request().await {
            Err(error) if is_passing(&error) && Instant::now() < deadline => tokio::time::sleep(POLL_INTERVAL).await,
            result => return result,
        }
    }
}

fn is_passing(error: &ClientError) -> bool {
    match error {
        ClientError::NoNode { .. } | ClientError::TimedOut(_) | ClientError::Broken(_) => true,
        ClientError::Refused(words) => words.code == "unavailable",
        ClientError::Untrusted { .. } => false,
    }
}

impl Restart {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let (client, within) = (connection.client()?, connection.timeout().unwrap_or(RESTARTED_WITHIN));
        let ordered = client.restart_node(&self.node).await?;
        let (name, deadline) = (&ordered.node, Instant::now() + within);
        loop {
            let node = patiently(deadline, || client.node(name)).await?;
            if node.status == NodeStatus::Alive && node.started_at.as_ref() != Some(&ordered.started_at) {
                return output.answer(&ordered, || format!("node `{name}` has restarted\n"));
            }
            if Instant::now() >= deadline {
                return Err(Failure::failed(format!("node `{name}` has not restarted after {}", words::span(within)))
                    .hint("see its log, and `narun status`; a node whose clock is minutes ahead ignores the order"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

impl Poweroff {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let client = connection.client()?;
        let node = client.node(&self.node).await?;
        let (name, wanted) = (&node.name, ImpactWanted::new(Operation::Drain, &node.name));
        if self.dry_run {
            return impact::dry_run(&client, &wanted, output).await;
        }
        if node.status != NodeStatus::Alive {
            return Err(Failure::failed(format!("node `{name}` is {}, so it cannot get the order", node.status)));
        }
        if !Feature::Upgrades.is_in(node.version.as_deref().unwrap_or_default()) {
            return Err(Failure::failed(format!("node `{name}` runs a version of narun that cannot power off")));
        }
        impact::announce(&client, &wanted).await?;
        let how = if self.now { "All its instances and jobs stop at once." } else { "It is drained first." };
        if !confirmed(&format!("Power off the host of node `{name}`? {how} narun cannot power it on again."), self.yes)?
        {
            note("nothing was powered off");
            return Ok(());
        }
        let deadline = Deadline::of(connection);
        let late = || {
            Failure::failed(format!("node `{name}` is still up"))
                .hint(format!("see `narun node info {name}`; `narun node uncordon {name}` cancels the power-off"))
        };
        let left = || Duration::from_millis(deadline.left_ms());
        if !self.now {
            client.drain_node(name).await?;
            emptied(deadline, &client, name).await?;
            tokio::time::timeout(left(), handed_over(&client, &wanted)).await.map_err(|_| late())?;
        }
        let ordered = client.power_off_node(name, self.now).await?;
        note(format!("waiting for node `{name}` to finish its work and go down"));
        tokio::time::timeout(left(), went_down(&client, &ordered, node.is_me, self.now))
            .await
            .map_err(|_| late())??;
        output.answer(&ordered, || format!("node `{name}` is down, and its host is powering off\n"))
    }
}

/// Waits until the node is down. `is_me` means that it is the responding node.
async fn went_down(client: &Client, ordered: &NodeOrdered, is_me: bool, is_now: bool) -> Result<(), Failure> {
    let name = &ordered.node;
    let stays = |why: &str| Err(Failure::failed(format!("the host of node `{name}` stays on: {}", one_line(why))));
    loop {
        match tokio::try_join!(client.node(name), client.power_off_status(name)) {
            Ok((node, _)) if node.status == NodeStatus::Down => return Ok(()),
            Ok((node, _)) if node.drain.is_none() && !is_now => return stays("the node was uncordoned"),
            Ok((node, _)) if node.started_at.as_ref() != Some(&ordered.started_at) => {
                return stays("the node has restarted in the meantime");
            }
            Ok((_, status)) => {
                if let Some(error) = status.error.filter(|_| status.order.as_ref() == Some(&ordered.order)) {
                    return stays(&error);
                }
            }
            Err(ClientError::NoNode { .. }) if is_me => return Ok(()),
            Err(error) if is_passing(&error) => {}
            Err(error) => return Err(error.into()),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
