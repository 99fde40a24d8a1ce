//! `narun node remove` and `narun leave`: remove a node from the cluster. Wiring.

use clap::Args;
use serde_json::json;
use tokio::time::Instant;

use narun_client::wire::states::VolumeState;
use narun_client::{Client, ClientError};

use super::drain::{bound_to, emptied};
use super::stop::{END_WITHIN, gone};
use crate::connection::Connection;
use crate::console::confirm::confirmed;
use crate::console::failure::Failure;
use crate::console::output::{Output, note};

/// Remove a node from the cluster
///
/// Use this for a host that is permanently lost; on a running host, use `narun leave`. Each member disconnects the node
/// as soon as it learns of the removal. If the node is alive, it stops its instances and exits. To rejoin, the host
/// needs a new ticket.
///
/// If the node is a ledger voter, its vote is transferred first, which takes a second or two. If no other node can take
/// the vote, or a majority of the voters is unreachable, the node stays a member, because no cron slot could run
/// without its vote. JSON keys: node, removed.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun node remove n3\n  narun node remove n3 -y")]
pub(crate) struct Remove {
    /// Name of the node
    node: String,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    /// Remove the node even if the ledger may become unavailable without its vote
    #[arg(long)]
    force: bool,
}

impl Remove {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let Self { node, yes, force } = self;
        let client = connection.client()?;
        let question = format!(
            "This permanently removes `{node}` from the cluster and stops all its instances.{}",
            given_up(&volumes_on(&client, &node).await?)
        );
        if !confirmed(&question, yes)? {
            return Err(Failure::failed(format!("`{node}` was not removed")));
        }
        let readable = readable_by(&client, &node).await?;
        let removed = client.remove_node(&node, force).await?;
        tell_of_secrets(&node, &readable);
        output.answer(&removed, || match removed.removed {
            true => format!("node `{node}` removed; members disconnect it when they learn of the removal\n"),
            false => format!("node `{node}` was already removed\n"),
        })
    }
}

/// Remove this host's node from its cluster
///
/// First moves the node's instances to other nodes, like `node drain`; instances bound to the node by name are stopped.
/// If some instances cannot move within --timeout (10m), the node stays a member and remains drained. To rejoin, use a
/// new ticket.
///
/// If the node is a ledger voter, it transfers its vote first. If no other node can take the vote, the node stays a
/// member; see `narun node remove --help`. JSON keys: left.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun leave\n  narun leave -y --now --data-dir /srv/narun")]
pub(crate) struct Leave {
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    /// Do not move instances first; they start elsewhere after this node has left
    #[arg(long)]
    now: bool,
    /// Leave even if the ledger may become unavailable without this node's vote
    #[arg(long)]
    force: bool,
}

impl Leave {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let client = connection.client()?;
        let status = client.status().await?;
        let name = status.node.ok_or_else(|| Failure::failed("this node is not a member of a cluster"))?;
        let bound = bound_to(&client.services().await?, &name);
        let volumes = volumes_on(&client, &name).await?;
        if !confirmed(&(question(&name, &bound) + &given_up(&volumes)), self.yes)? {
            return Err(Failure::failed(format!("`{name}` is still a member")));
        }
        // Skip the drain for the only node: it has nowhere to move instances, and the node reports that itself.
        let drained = !self.now && status.nodes.len() > 1 && {
            let changed = client.drain_node(&name).await?.changed;
            emptied(connection, &client, &name).await?;
            changed
        };
        let readable = readable_by(&client, &name).await?;
        if let Err(error) = client.leave(self.force).await {
            // The node stays a member, so undo the drain.
            if drained && matches!(error, ClientError::Refused(_)) {
                client.uncordon_node(&name).await?;
            }
            return Err(error.into());
        }
        tell_of_secrets(&name, &readable);
        gone(&client, Instant::now() + END_WITHIN).await?;
        output.answer(&json!({ "left": true }), || format!("`{name}` has left the cluster and stopped\n"))
    }
}

/// The volumes that services have on a node. A 0.4.0 node has no volumes and refuses the request.
async fn volumes_on(client: &Client, node: &str) -> Result<Vec<String>, Failure> {
    let volumes = match client.volumes().await {
        Err(ClientError::Refused(_)) => return Ok(Vec::new()),
        volumes => volumes?,
    };
    let here = volumes
        .into_iter()
        .filter(|one| one.node == node && matches!(one.state, VolumeState::Used | VolumeState::Idle));
    Ok(here.map(|one| format!("{}/{}", one.instance, one.volume)).collect())
}

fn given_up(volumes: &[String]) -> String {
    match volumes {
        [] => String::new(),
        some => format!(
            " Its volumes stay on its disk, and the services start elsewhere with empty volumes: {}.",
            some.join(", ")
        ),
    }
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
fn tell_of_secrets(node: &str, readable: &[String]) {
    if !readable.is_empty() {
        note(format!(
            "note: `{node}` could read these secrets: {}\nhint: unless you trust its disk, replace them at their source and set the new \
             values with `narun secret set`",
            readable.join(", ")
        ));
    }
}

fn question(name: &str, bound: &[String]) -> String {
    let stopped = match bound {
        [] => String::new(),
        some => format!(" These instances are bound to it and will be stopped: {}.", some.join(", ")),
    };
    format!("This permanently removes `{name}` from its cluster.{stopped}")
}
