//! `narun volume`. Wiring, plus pure table formatting.

use std::time::Duration;

use clap::{Args, Subcommand};
use tokio::time::Instant;

use narun_client::Client;
use narun_client::wire::states::{NodeStatus, VolumeState};
use narun_client::wire::volumes::{DeletedVolume, Volume as Row, VolumeDeletion, VolumesDeleted};

use crate::connection::Connection;
use crate::console::confirm::confirmed;
use crate::console::failure::Failure;
use crate::console::output::{Output, note};
use crate::console::table::table;
use crate::console::words;

/// How long to wait until reachable nodes have deleted their volumes.
const DELETED_WITHIN: Duration = Duration::from_secs(15);
/// The polling interval during that wait.
const LOOK_EVERY: Duration = Duration::from_millis(100);

#[derive(Subcommand, Debug)]
pub(crate) enum Volume {
    List(List),
    Delete(Delete),
}

/// List volumes, with their sizes and limits
///
/// Columns and JSON keys: VOLUME INSTANCE NODE SIZE LIMIT SINCE STATE FOLDER. FOLDER is relative to the node's data
/// directory. States: `used`, `idle` (the instance is not running), `unused` (the service does not need the volume on
/// that node), `orphaned` (the service was deleted; the volume is deleted one day later), `deleting`. JSON also has
/// service, node_status and origin.
#[derive(Args, Debug)]
#[command(after_long_help = "Examples:\n  narun volume list\n  narun volume list db")]
pub(crate) struct List {
    /// Show only the volumes of this service
    service: Option<String>,
}

/// Delete volumes and their data
///
/// The instances that use the volumes must be stopped. Those instances can then run on another node, and start with
/// empty volumes. This also works while the volumes' node is down; the node deletes them when it returns. Succeeds if
/// there are no matching volumes.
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
}

impl Volume {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let client = connection.client()?;
        match self {
            Self::List(List { service }) => {
                let mut volumes = client.volumes().await?;
                volumes.retain(|row| service.as_ref().is_none_or(|service| *service == row.service));
                match service {
                    _ if !volumes.is_empty() => {}
                    Some(service) => note(format!("no volumes for service `{service}`")),
                    None => note("no volumes: declare them with `volumes` in a specification"),
                }
                output.answer(&volumes, || text(&volumes))
            }
            Self::Delete(delete) => delete.run(&client, output).await,
        }
    }
}

impl Delete {
    async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let Self { instance, node, unused, yes } = self;
        if let Some(node) = &node {
            client.node(node).await?;
        }
        let volumes = client.volumes().await?;
        let (owner, volume) = match instance.split_once('/') {
            Some((owner, volume)) => (owner, Some(volume.to_owned())),
            None => (instance.as_str(), None),
        };
        let is_meant = |row: &&Row| {
            (row.service == owner || row.instance == owner)
                && volume.as_ref().is_none_or(|volume| *volume == row.volume)
                && node.as_ref().is_none_or(|node| *node == row.node)
                && row.state != VolumeState::Deleting
                && (!unused || matches!(row.state, VolumeState::Unused | VolumeState::Orphaned))
        };
        let meant: Vec<&Row> = volumes.iter().filter(is_meant).collect();
        let Some(first) = meant.first() else {
            note(format!("no volumes for `{instance}`: nothing to delete"));
            return output.answer(&VolumesDeleted { deleted: Vec::new() }, String::new);
        };
        let index = (first.service != owner).then(|| index_of(&first.instance)).flatten();
        let question = match meant.as_slice() {
            [only] => format!("Delete the volume {} and its data?", described(only)),
            several => {
                several.iter().for_each(|row| note(described(row)));
                format!("Delete these {} volumes and their data?", several.len())
            }
        };
        if !confirmed(&question, yes)? {
            note("nothing was deleted");
            return output.answer(&VolumesDeleted { deleted: Vec::new() }, String::new);
        }
        let deletion = VolumeDeletion { index, volume, node, unused };
        let deleted = client.delete_volumes(&first.service, &deletion).await?;
        let left = wait_for(client, &deleted.deleted).await?;
        output.answer(&deleted, || {
            let line = |one: &DeletedVolume| {
                let DeletedVolume { volume, instance, node } = one;
                match left.contains(one) {
                    true => format!("volume `{instance}/{volume}` will be deleted when `{node}` is back\n"),
                    false => format!("volume `{instance}/{volume}` on `{node}` deleted\n"),
                }
            };
            deleted.deleted.iter().map(line).collect()
        })
    }
}

/// Waits until reachable nodes have deleted their volumes. Returns the volumes that remain.
async fn wait_for(client: &Client, deleted: &[DeletedVolume]) -> Result<Vec<DeletedVolume>, Failure> {
    let until = Instant::now() + DELETED_WITHIN;
    loop {
        let now = client.volumes().await?;
        let is_it = |row: &Row, one: &DeletedVolume| {
            (&row.volume, &row.instance, &row.node) == (&one.volume, &one.instance, &one.node)
                && row.state == VolumeState::Deleting
        };
        let left = deleted.iter().filter(|one| now.iter().any(|row| is_it(row, one)));
        let left: Vec<DeletedVolume> = left.cloned().collect();
        let is_reachable =
            |one: &DeletedVolume| now.iter().any(|row| row.node == one.node && row.node_status != NodeStatus::Down);
        if !left.iter().any(is_reachable) || Instant::now() >= until {
            return Ok(left);
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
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
    fn volumes_stand_in_a_table() {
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
