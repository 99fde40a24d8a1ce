//! `narun node remove` and `narun leave`: remove a node from the cluster. Wiring.

use clap::Args;
use serde_json::json;
use tokio::time::Instant;

use narun_client::wire::Departure;
use narun_client::wire::impact::ImpactWanted;
use narun_client::wire::states::Operation;
use narun_client::{Client, ClientError};

use super::drain::{Deadline, emptied, handed_over};
use super::own_node::check_target;
use super::stop::{END_WITHIN, gone};
use crate::connection::Connection;
use crate::console::confirm::confirmed;
use crate::console::failure::Failure;
use crate::console::impact;
use crate::console::output::{Output, note};
use crate::transfers::Evacuation;

/// Remove a node from the cluster
///
/// Use this for a host that is permanently lost; on a running host, use `narun leave`. Each member disconnects the node
/// as soon as it learns of the removal. If the node is alive, it stops its instances and exits. To rejoin, the host
/// needs a new ticket.
///
/// The command prints what would stop or be lost, also with -y. The node's binaries, files, secrets, waiting plans and
/// ledger vote are then handed over, for up to --timeout (10m). If one of them cannot be, the node stays a member.
/// Volumes are not copied; see `narun volume move` and `narun volume restore`. JSON keys: node, removed.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun node remove n3\n  narun node remove n3 -y")]
pub(crate) struct Remove {
    /// Name of the node
    node: String,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    /// Hand nothing over, even if that loses data or makes the ledger unavailable
    #[arg(long)]
    force: bool,
    /// Only print what would be stopped or lost
    #[arg(long)]
    dry_run: bool,
}

impl Remove {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let Self { node, yes, force, dry_run } = self;
        let client = connection.client()?;
        let wanted = ImpactWanted::new(Operation::Remove, &node);
        if dry_run {
            client.node(&node).await?;
            return impact::dry_run(&client, &wanted, output).await;
        }
        let impact = impact::announce(&client, &wanted).await?;
        if !confirmed(&format!("This permanently removes `{node}` from the cluster and stops all its instances."), yes)?
        {
            return Err(Failure::failed(format!("`{node}` was not removed")));
        }
        let readable = readable_by(&client, &node).await?;
        let how = Departure { force, now: false, timeout_ms: impact.map(|_| Deadline::of(connection).left_ms()) };
        let removed = with_progress(&client, &wanted, client.remove_node(&node, &how)).await?;
        warn_about_secrets(&node, &readable);
        output.answer(&removed, || match removed.removed {
            true => format!("node `{node}` removed; members disconnect it when they learn of the removal\n"),
            false => format!("node `{node}` was already removed\n"),
        })
    }
}

/// Remove this host's node from its cluster
///
/// Prints what would stop or be lost, also with -y. Then moves the node's instances to other nodes, like `node drain`,
/// waits for its jobs, and hands over its binaries, files, secrets, waiting plans and ledger vote. If that is not
/// possible within --timeout (10m), or you press Ctrl-C, the node stays a member. The command offers to move the
/// volumes, and --move-volumes accepts; otherwise they stay on this host. To rejoin after leaving, use a new ticket.
/// JSON keys: left.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun leave\n  narun leave -y --now --data-dir /srv/narun")]
pub(crate) struct Leave {
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    /// Do not move instances first, and do not wait for jobs
    #[arg(long)]
    now: bool,
    /// First move the instances that have volumes, like `narun volume move`
    #[arg(long, conflicts_with = "dry_run")]
    move_volumes: bool,
    /// Hand nothing over, even if that loses data or makes the ledger unavailable
    #[arg(long)]
    force: bool,
    /// Only print what would be stopped or lost
    #[arg(long)]
    dry_run: bool,
}

impl Leave {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let client = connection.client()?;
        let status = client.status().await?;
        let name = status.node.ok_or_else(|| Failure::failed("this node is not a member of a cluster"))?;
        let wanted = ImpactWanted { now: self.now || self.force, ..ImpactWanted::new(Operation::Leave, &name) };
        if self.dry_run {
            return impact::dry_run(&client, &wanted, output).await;
        }
        // The confirmation below names the node.
        check_target(connection, &client, "leave", false).await?;
        let moves = Evacuation::offer(&client, &name, self.move_volumes, !self.yes).await?;
        let impact = impact::announce_with(&client, &wanted, |all| moves.adjust(all)).await?;
        if !confirmed(&format!("This permanently removes `{name}` from its cluster."), self.yes)? {
            return Err(Failure::failed(format!("`{name}` is still a member")));
        }
        moves.run(&client, connection.timeout()).await?;
        let deadline = Deadline::of(connection);
        // The node refuses at once if it is the only one or if data would be lost, so nothing is stopped for that.
        let is_refused = status.nodes.len() == 1
            || !self.force && impact.iter().flat_map(|impact| &impact.consequences).any(|one| one.needs_force);
        let drained = !self.now && !is_refused && {
            let changed = client.drain_node(&name).await?.changed;
            emptied(deadline, &client, &name).await?;
            changed
        };
        let readable = readable_by(&client, &name).await?;
        // Earlier versions know only `force`.
        let how = Departure {
            force: self.force,
            now: self.now && impact.is_some(),
            timeout_ms: impact.map(|_| deadline.left_ms()),
        };
        if let Err(error) = with_progress(&client, &wanted, client.leave(&how)).await {
            // The node stays a member, so undo the drain.
            if drained && matches!(error, ClientError::Refused(_)) {
                client.uncordon_node(&name).await?;
            }
            return Err(error.into());
        }
        warn_about_secrets(&name, &readable);
        gone(&client, Instant::now() + END_WITHIN).await?;
        output.answer(&json!({ "left": true }), || format!("`{name}` has left the cluster and stopped\n"))
    }
}

/// Waits for a departure and reports its progress. Ctrl-C cancels the departure, which the node then refuses.
async fn with_progress<T>(
    client: &Client,
    wanted: &ImpactWanted,
    departure: impl Future<Output = Result<T, ClientError>>,
) -> Result<T, ClientError> {
    let progress = async {
        handed_over(client, wanted).await;
        std::future::pending::<()>().await;
    };
    let mut departure = std::pin::pin!(departure);
    tokio::select! {
        departed = &mut departure => return departed,
        () = progress => {}
        Ok(()) = tokio::signal::ctrl_c() => {}
    }
    client.uncordon_node(&wanted.name).await?;
    departure.await
}

/// The secrets whose current value a node could decrypt. A 0.4.0 node has no secrets and refuses the request.
async fn readable_by(client: &Client, node: &str) -> Result<Vec<String>, Failure> {
    let secrets = match client.secrets().await {
        Err(ClientError::Refused(_)) => return Ok(Vec::new()),
        secrets => secrets?,
    };
    let readable = secrets.into_iter().filter(|secret| secret.known_to.iter().any(|reader| reader == node));
    Ok(readable.map(|secret| format!("`{}`", secret.name)).collect())
}

/// Warns that a removed node may still know these values.
fn warn_about_secrets(node: &str, readable: &[String]) {
    if !readable.is_empty() {
        note(format!(
            "note: `{node}` could read these secrets: {}\nhint: unless you trust its disk, replace them at their source and set the new \
             values with `narun secret set`",
            readable.join(", ")
        ));
    }
}
