//! `narun backup` and `narun restore`: copies of this host's node. Wiring.

use std::path::PathBuf;

use clap::Args;
use serde_json::json;

use crate::api::wire;
use crate::node::backup::{copy_stopped, ended_membership, restore};
use crate::node::layout::Layout;

use super::failure::Failure;
use super::output::{Output, note};
use super::reach::Reach;

/// Copy this host's node to a directory
///
/// The node may run or be stopped. The copy has the node's key, what it knows of the cluster and of cron runs, and its
/// binaries, but no working directories and logs. Whoever can read it can act as this node. JSON keys: to, binaries.
///
/// Every member has a copy of what the cluster knows, so this is for a cluster of one, or for the loss of all hosts.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun backup /mnt/backup/narun-monday")]
pub(crate) struct Backup {
    /// A directory that is empty, or not there yet
    #[arg(value_name = "DIR")]
    to: PathBuf,
}

/// Restore this host's node from a copy
///
/// Needs a data directory that holds no node. Then start it with `narun start`. The node knows that it is a copy: it
/// learns from the other members what it has missed, and runs no cron slot a second time. The original node must not
/// run any more. JSON keys: restored, data_dir.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun restore /mnt/backup/narun-monday\n  narun start")]
pub(crate) struct Restore {
    /// The directory that `narun backup` has written
    #[arg(value_name = "DIR")]
    from: PathBuf,
}

impl Backup {
    pub(crate) async fn run(self, reach: &Reach, output: &mut Output) -> Result<(), Failure> {
        let to = std::path::absolute(&self.to).map_err(Failure::failed)?;
        let answer = match reach.client()?.backup(&wire::Backup { to: to.clone() }).await {
            Err(error) if error.is_absent() => {
                let dir = reach.data_dir()?;
                let binaries = copy_stopped(&dir, &to).await.map_err(Failure::failed)?;
                if let Some(gone) = ended_membership(&dir) {
                    note(format!("warning: {gone}: a node restored from this copy cannot rejoin"));
                }
                wire::BackedUp { to, binaries }
            }
            answered => {
                let answer = answered?;
                let blobs = reach.client()?.stored_blobs().await.unwrap_or_default();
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
            format!("copied this node and {binaries} to {}\n", answer.to.display())
        })
    }
}

impl Restore {
    pub(crate) fn run(self, reach: &Reach, output: &mut Output) -> Result<(), Failure> {
        let dir = reach.data_dir()?;
        restore(&self.from, &dir).map_err(Failure::failed)?;
        let gone = ended_membership(&dir);
        match &gone {
            Some(gone) => note(format!(
                "warning: {gone}: `narun start` refuses to run it; `narun join` with a new ticket makes this host a member again"
            )),
            None => note("the node that was copied must not run any more: there is one node for each key"),
        }
        output.answer(&json!({ "restored": true, "data_dir": dir }), || match gone {
            Some(_) => format!("restored to {}\n", dir.display()),
            None => format!("restored to {}; `narun start` runs it\n", dir.display()),
        })
    }
}
