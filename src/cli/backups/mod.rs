//! `narun backup` and `narun restore`: of the local node here, and of the cluster in `cluster_backup`. Wiring.

mod bucket;
mod cluster;
mod configuration;
pub(crate) mod export;
#[cfg(node)]
mod extract;
pub(crate) mod import;
pub(crate) mod target;

use std::path::PathBuf;

use clap::Args;
use serde_json::json;

use narun_client::wire;
use narun_client::wire::targets::BackupSchedule;
use narun_core::layout::Layout;

use crate::backups::cluster::{Rebuild, back_up};
use crate::backups::target::schedule;
use crate::connection::Connection;
use crate::console::failure::Failure;
use crate::console::output::{Output, note};
use crate::local::node::{copy_stopped, ended_membership, restore};

/// Back up the cluster to a bucket, or this host's node to a directory
///
/// With `--target`, the backup has everything that `narun export` has, and a snapshot of every volume. It is
/// incremental and encrypted. `narun restore --target` rebuilds the cluster from it on new hosts. With `--schedule` or
/// `--keep`, the command only changes those settings. JSON keys: id, taken_at, snapshots, incomplete, omitted_secrets.
///
/// With a directory, the node may be running or stopped. The backup contains the node's key, its cluster state, its
/// cron history and its binaries, but no volumes, working directories or logs. Anyone who can read the backup can act
/// as this node. JSON keys: to, binaries.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun backup --target offsite
  narun backup --target offsite --schedule '0 3 * * *' --keep 14
  narun backup /mnt/backup/narun-monday")]
pub(crate) struct Backup {
    /// Destination directory; must be empty or not exist
    #[arg(value_name = "DIR", required_unless_present = "target")]
    #[arg(conflicts_with_all = ["target", "schedule", "timezone", "keep"])]
    to: Option<PathBuf>,
    /// Back up the whole cluster to this backup target
    #[arg(long, value_name = "NAME")]
    target: Option<String>,
    /// Back up at these times from now on, as a cron expression; '' ends the schedule
    #[arg(long, value_name = "CRON", requires = "target")]
    schedule: Option<String>,
    /// Time zone of the schedule [default: unchanged; UTC at first]
    #[arg(long, value_name = "ZONE", requires = "schedule")]
    timezone: Option<String>,
    /// Number of backups to keep [default: unchanged; 7 at first]
    #[arg(long, value_name = "N", requires = "target")]
    keep: Option<u32>,
}

/// Rebuild a cluster from a bucket, or restore this host's node from a directory
///
/// With `--target`, first start the new cluster, and add the target under its old name with `narun backup-target add`.
/// The command imports the backup, restores the volumes and starts what was running. Services that already run keep
/// their volumes. JSON keys: id, and changes as for `narun import`.
///
/// With a directory, the data directory must not contain a node. After restoring, start the node with `narun start`.
/// It catches up with the other members and never runs a cron slot twice. The original node must not run again. JSON
/// keys: restored, data_dir.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun restore --target offsite --dry-run
  narun restore --target offsite --node old1=new1
  narun restore /mnt/backup/narun-monday")]
pub(crate) struct Restore {
    /// Directory created by `narun backup`
    #[arg(value_name = "DIR", required_unless_present = "target", conflicts_with_all = ["target", "Rebuild"])]
    from: Option<PathBuf>,
    /// Restore the whole cluster from this backup target
    #[arg(long, value_name = "NAME")]
    target: Option<String>,
    #[command(flatten)]
    rebuild: Rebuild,
}

impl Backup {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        if let Some(name) = &self.target {
            let change = BackupSchedule { schedule: self.schedule, timezone: self.timezone, keep: self.keep };
            return match change == BackupSchedule::default() {
                true => back_up(&connection.client()?, name, connection.timeout(), output).await,
                false => schedule(&connection.client()?, name, &change, output).await,
            };
        }
        let to = std::path::absolute(self.to.unwrap_or_default()).map_err(Failure::failed)?;
        let client = connection.client()?;
        let answer = match client.backup(&wire::Backup { to: to.clone() }).await {
            Err(error) if error.is_absent() && client.socket().is_some() && connection.api_variable().is_none() => {
                let dir = connection.data_dir()?;
                let binaries = copy_stopped(&dir, &to).await.map_err(Failure::failed)?;
                if let Some(gone) = ended_membership(&dir) {
                    note(format!("warning: {gone}: a node restored from this backup cannot rejoin"));
                }
                wire::BackedUp { to, binaries }
            }
            answered => {
                let answer = answered?;
                let blobs = client.stored_blobs().await.unwrap_or_default();
                let kept = blobs.iter().filter(|blob| !blob.kept_for.is_empty());
                let binaries = Layout::new(&answer.to).binaries();
                let mut files = kept.map(|blob| binaries.join(blob.digest.trim_start_matches("blake3:")));
                if binaries.exists() && files.any(|file| !file.exists()) {
                    note(
                        "warning: some binaries and files are on other nodes only; `narun export` saves all current ones",
                    );
                }
                answer
            }
        };
        output.answer(&answer, || {
            let binaries = match answer.binaries {
                1 => "1 binary".to_owned(),
                count => format!("{count} binaries"),
            };
            format!("backed up this node and {binaries} to {}\n", answer.to.display())
        })
    }
}

impl Restore {
    /// Returns whether the command works on the data directory instead of a running cluster.
    pub(crate) fn is_local(&self) -> bool {
        self.target.is_none()
    }

    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        self.rebuild.run(&self.target.unwrap_or_default(), connection, output).await
    }

    pub(crate) fn run_local(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let dir = connection.data_dir()?;
        restore(&self.from.unwrap_or_default(), &dir).map_err(Failure::failed)?;
        let gone = ended_membership(&dir);
        match &gone {
            Some(gone) => note(format!(
                "warning: {gone}: `narun start` will refuse to start this node; run `narun join` with a new ticket to rejoin the cluster"
            )),
            None => note("the original node must not run again: two nodes cannot share a key"),
        }
        note("warning: tokens that were revoked after the backup can be valid again; check `narun token list`");
        note("warning: a backup contains no volumes; put them back before `narun start`, or their instances wait");
        output.answer(&json!({ "restored": true, "data_dir": dir }), || match gone {
            Some(_) => format!("restored to {}\n", dir.display()),
            None => format!("restored to {0}; start the node with `narun start --data-dir {0}`\n", dir.display()),
        })
    }
}
