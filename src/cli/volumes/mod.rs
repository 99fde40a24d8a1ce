//! `narun volume`. Wiring, plus pure table formatting.

pub(crate) mod copy;
mod reset;

use std::time::Duration;

use clap::{Args, Subcommand};
use tokio::time::Instant;

use narun_client::Client;
use narun_client::wire::states::{NodeStatus, VolumeState};
use narun_client::wire::volumes::{DeletedVolume, Volume as Row, VolumeDeletion, VolumeUndeletion, VolumesDeleted};

use crate::connection::Connection;
use crate::console::confirm::confirmed;
use crate::console::failure::Failure;
use crate::console::output::{Output, note};
use crate::console::table::table;
use crate::console::{impact, words};
use crate::transfers::restore::{Files, Restore};
use crate::transfers::{Cancel, Move, Transfers};
use crate::volumes::copy::Cp;
use narun_client::wire::impact::ImpactWanted;
use narun_client::wire::states::Operation;

/// How long to wait until reachable nodes have deleted or restored their volumes.
const CHANGED_WITHIN: Duration = Duration::from_secs(15);
/// The polling interval during that wait.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Subcommand, Debug)]
pub(crate) enum Volume {
    List(List),
    Delete(Delete),
    Undelete(Undelete),
    Reset(reset::Reset),
    Snapshot(crate::snapshots::Take),
    Snapshots(crate::snapshots::Snapshots),
    Restore(Restore),
    Files(Files),
    Cp(Cp),
    Move(Move),
    Transfers(Transfers),
    Cancel(Cancel),
}

/// List volumes, with their sizes and limits
///
/// Columns and JSON keys: VOLUME INSTANCE NODE SIZE LIMIT SINCE STATE FOLDER. FOLDER is relative to the node's data
/// directory. States: `used`, `idle` (the instance is not running), `unused` (the service does not need the volume on
/// that node), `orphaned` (the service was deleted; the volume is deleted one day later), `deleting`, `deleted`,
/// `missing` (the data has vanished from the node). The size of a volume with many files can be ten minutes old. JSON
/// also has service, node_status and origin.
#[derive(Args, Debug)]
#[command(after_long_help = "Examples:\n  narun volume list\n  narun volume list db")]
pub(crate) struct List {
    /// Show only the volumes of this service
    service: Option<String>,
    /// Also list the deleted volumes that can still be restored
    #[arg(long)]
    deleted: bool,
}

/// Delete volumes and their data
///
/// The instances that use the volumes must be stopped. Those instances can then run on another node, and start with
/// empty volumes. This also works while the volumes' node is down; the node deletes them when it returns. Succeeds if
/// there are no matching volumes.
///
/// The node keeps the data for a day, during which `narun volume undelete` restores it.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun volume delete db                         all volumes of the service db
  narun volume delete db-0 --node n1             the volumes of one instance on one node
  narun volume delete db-0/data
  narun volume delete db --unused                the volumes of a deleted `db`, not of the current one")]
pub(crate) struct Delete {
    /// A service, an instance, or a volume of an instance
    #[arg(value_name = "SERVICE|INSTANCE[/VOLUME]")]
    instance: String,
    /// Delete only volumes on this node
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// Delete only volumes that are `unused` or `orphaned`
    #[arg(long)]
    unused: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    /// Free the space immediately. If only deleted volumes match, remove those permanently
    #[arg(long)]
    now: bool,
    /// Only print what would be stopped or lost
    #[arg(long)]
    dry_run: bool,
}

/// Restore deleted volumes
///
/// Works for a day after the volume's node has learned of the deletion. If the instance has a new volume on another
/// node by then, it stays there: stop the service and delete the new volume to return to the restored one. JSON keys:
/// undeleted.
#[derive(Args, Debug)]
#[command(after_long_help = "Examples:\n  narun volume undelete db\n  narun volume undelete db-0/data --node n1")]
pub(crate) struct Undelete {
    /// A service, an instance, or a volume of an instance
    #[arg(value_name = "SERVICE|INSTANCE[/VOLUME]")]
    instance: String,
    /// Restore only volumes on this node
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
}

impl Volume {
    pub(crate) async fn run(mut self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let client = connection.client()?;
        // A deletion needs the whole name, so that its meaning does not depend on the current folder.
        if let Self::List(List { service: Some(name), .. })
        | Self::Snapshot(crate::snapshots::Take { instance: name, .. })
        | Self::Restore(Restore { instance: name, .. })
        | Self::Move(Move { instance: name, .. }) = &mut self
        {
            crate::apps::names::in_volume(&client, name).await?;
        }
        match self {
            Self::List(List { service, deleted }) => {
                let mut volumes = if deleted { client.volumes_with_deleted().await? } else { client.volumes().await? };
                volumes.retain(|row| service.as_ref().is_none_or(|service| *service == row.service));
                match service {
                    _ if !volumes.is_empty() => {}
                    Some(service) => note(format!("no volumes for service `{service}`")),
                    None => note("no volumes: declare them with `volumes` in a specification"),
                }
                output.answer(&volumes, || text(&volumes))
            }
            Self::Delete(delete) => delete.run(&client, output).await,
            Self::Snapshot(take) => take.run(&client, output).await,
            Self::Snapshots(snapshots) => snapshots.run(&client, output).await,
            Self::Undelete(undelete) => undelete.run(&client, output).await,
            Self::Reset(reset) => reset.run(&client, output).await,
            Self::Restore(restore) => restore.run(connection, output).await,
            Self::Files(files) => files.run(&client, output).await,
            Self::Cp(cp) => cp.run(&client, output).await,
            Self::Move(moved) => moved.run(connection, output).await,
            Self::Transfers(transfers) => transfers.run(&client, output).await,
            Self::Cancel(cancel) => cancel.run(&client, output).await,
        }
    }
}

/// The volumes that an argument names.
struct Selection {
    rows: Vec<Row>,
    /// The service of those volumes, and the instance's index and the volume's name if the argument has them.
    service: String,
    index: Option<u32>,
    volume: Option<String>,
}

/// Resolves `SERVICE|INSTANCE[/VOLUME]` among the volumes in a state that `is_state` accepts. `None` if none match.
async fn select(
    client: &Client,
    (argument, node): (&str, Option<&str>),
    is_state: impl Fn(&VolumeState) -> bool,
) -> Result<Option<Selection>, Failure> {
    if let Some(node) = node {
        client.node(node).await?;
    }
    let (owner, volume) = argument.split_once('/').map_or((argument, None), |(owner, volume)| (owner, Some(volume)));
    let mut rows = client.volumes_with_deleted().await?;
    rows.retain(|row| {
        (row.service == owner || row.instance == owner)
            && volume.is_none_or(|volume| volume == row.volume)
            && node.is_none_or(|node| node == row.node)
            && is_state(&row.state)
    });
    let Some(first) = rows.first() else { return Ok(None) };
    let (service, index) = (first.service.clone(), index_of(&first.instance).filter(|_| first.service != owner));
    Ok(Some(Selection { rows, service, index, volume: volume.map(str::to_owned) }))
}

impl Delete {
    async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let Self { instance, node, unused, yes, now, dry_run } = self;
        let is_state = |state: &VolumeState| match state {
            VolumeState::Deleting | VolumeState::Deleted => now,
            VolumeState::Unused | VolumeState::Orphaned => true,
            _ => !unused,
        };
        let Some(Selection { mut rows, service, index, volume }) =
            select(client, (&instance, node.as_deref()), is_state).await?
        else {
            note(format!("no {}volumes for `{instance}`: nothing to delete", if unused { "unused " } else { "" }));
            return output.answer(&VolumesDeleted { deleted: Vec::new() }, String::new);
        };
        if !rows.iter().all(|row| is_deleted(&row.state)) {
            rows.retain(|row| !is_deleted(&row.state));
        }
        let operation = Operation::DeleteVolumes;
        let wanted = ImpactWanted { operation, name: service, index, volume, node, unused, now };
        if dry_run {
            return impact::dry_run(client, &wanted, output).await;
        }
        let impact = impact::announce(client, &wanted).await?;
        let question = match rows.as_slice() {
            [only] => format!("Delete the volume {}?", described(only)),
            several => {
                several.iter().filter(|_| impact.is_none()).for_each(|row| note(described(row)));
                format!("Delete these {} volumes?", several.len())
            }
        };
        if !confirmed(&question, yes)? {
            note("nothing was deleted");
            return output.answer(&VolumesDeleted { deleted: Vec::new() }, String::new);
        }
        // Earlier versions always delete the data immediately.
        let ImpactWanted { name, index, volume, node, .. } = wanted;
        let deletion = VolumeDeletion { index, volume, node, unused, now: now && impact.is_some() };
        let deleted = client.delete_volumes(&name, &deletion).await?;
        let left = wait_for(client, &deleted.deleted, |rows| rows.iter().all(|row| row.state != VolumeState::Deleting))
            .await?;
        output.answer(&deleted, || outcome(&deleted.deleted, &left, "deleted"))
    }
}

fn is_deleted(state: &VolumeState) -> bool {
    matches!(state, VolumeState::Deleting | VolumeState::Deleted)
}

impl Undelete {
    async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let Self { instance, node } = self;
        let Some(Selection { service, index, volume, .. }) =
            select(client, (&instance, node.as_deref()), is_deleted).await?
        else {
            let hint = "deleted volumes are kept for a day; `narun volume list --deleted` lists them";
            let place = node.map(|node| format!(" on `{node}`")).unwrap_or_default();
            return Err(Failure::failed(format!("no deleted volumes for `{instance}`{place}")).hint(hint));
        };
        let restored = client.undelete_volumes(&service, &VolumeUndeletion { index, volume, node }).await?;
        let left = wait_for(client, &restored.undeleted, |rows| rows.iter().any(|row| !is_deleted(&row.state))).await?;
        let is_restored = |row: &Row| {
            let is_it = |one: &DeletedVolume| {
                (&row.volume, &row.instance, &row.node) == (&one.volume, &one.instance, &one.node)
            };
            restored.undeleted.iter().any(is_it)
        };
        for row in client.volumes().await?.iter().filter(|row| row.state == VolumeState::Unused && is_restored(row)) {
            let Row { instance, volume, node, .. } = row;
            note(format!(
                "`{instance}` does not use the volume `{volume}` on `{node}`; if it has a newer one on another node, \
                 stop the service and delete that one"
            ));
        }
        output.answer(&restored, || outcome(&restored.undeleted, &left, "restored"))
    }
}

/// Waits until reachable nodes have changed their volumes, and returns the volumes that remain. `is_done` gets the rows
/// that have a volume's name, instance and node.
async fn wait_for(
    client: &Client,
    volumes: &[DeletedVolume],
    is_done: impl Fn(&[&Row]) -> bool,
) -> Result<Vec<DeletedVolume>, Failure> {
    let until = Instant::now() + CHANGED_WITHIN;
    loop {
        let now = client.volumes_with_deleted().await?;
        let rows_of = |one: &DeletedVolume| {
            let is_it = |row: &&Row| (&row.volume, &row.instance, &row.node) == (&one.volume, &one.instance, &one.node);
            now.iter().filter(is_it).collect::<Vec<_>>()
        };
        let left: Vec<DeletedVolume> = volumes.iter().filter(|one| !is_done(&rows_of(one))).cloned().collect();
        let is_reachable =
            |one: &DeletedVolume| now.iter().any(|row| row.node == one.node && row.node_status != NodeStatus::Down);
        if !left.iter().any(is_reachable) || Instant::now() >= until {
            return Ok(left);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn outcome(volumes: &[DeletedVolume], left: &[DeletedVolume], done: &str) -> String {
    let line = |one @ DeletedVolume { volume, instance, node }: &DeletedVolume| match left.contains(one) {
        true => format!("volume `{instance}/{volume}` will be {done} once `{node}` is up and no longer uses it\n"),
        false => format!("volume `{instance}/{volume}` on `{node}` {done}\n"),
    };
    volumes.iter().map(line).collect()
}

fn index_of(instance: &str) -> Option<u32> {
    instance.rsplit_once('-')?.1.parse().ok()
}

fn described(row: &Row) -> String {
    let size = row.size.map(|size| format!(", {}", words::size(size))).unwrap_or_default();
    format!("`{}/{}` on `{}` ({}{size})", row.instance, row.volume, row.node, row.state)
}

fn text(volumes: &[Row]) -> String {
    let size = |bytes: Option<u64>| bytes.map(words::size).unwrap_or_default();
    let row = |row: &Row| {
        [
            row.volume.clone(),
            row.instance.clone(),
            row.node.clone(),
            size(row.size),
            size(row.limit),
            words::seconds(&row.since),
            row.state.to_string(),
            row.folder.clone(),
        ]
    };
    table(["VOLUME", "INSTANCE", "NODE", "SIZE", "LIMIT", "SINCE", "STATE", "FOLDER"], volumes.iter().map(row))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volumes_are_shown_in_a_table() {
        let row = Row {
            volume: "data".into(),
            instance: "db-0".into(),
            service: "db".into(),
            node: "n1".into(),
            node_status: "alive".into(),
            size: Some(3 << 20),
            limit: None,
            since: "2026-12-21T10:30:00.123Z".into(),
            state: "used".into(),
            origin: 0,
            folder: "volumes/db-0/data".into(),
        };
        assert_eq!(described(&row), "`db-0/data` on `n1` (used, 3.0 MiB)");
        assert_eq!(
            text(&[row]),
            "\
VOLUME  INSTANCE  NODE  SIZE     LIMIT  SINCE                 STATE  FOLDER
data    db-0      n1    3.0 MiB  -      2026-12-21T10:30:00Z  used   volumes/db-0/data
"
        );
    }
}
