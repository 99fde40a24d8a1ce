//! `narun backup-target extract`, which needs no running node. Wiring.

use std::collections::BTreeMap;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use serde_json::json;

use narun_crdt::snapshot::volume_of;
use narun_describe::buckets::{credentials, stored};
use narun_folders::beneath::Folder;
use narun_snapshots::bucket::Label;
use narun_snapshots::{Bucket, Restore, Totals};
use narun_sys::blocking;

use super::bucket::{Access, check_newest};
use super::target::{origin_of, print_stored};
use crate::console::failure::Failure;
use crate::console::output::Output;
use crate::console::progress::Progress;
use crate::console::words;

/// How often the progress bar advances.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Restore a snapshot from a bucket to a local directory, without a cluster
///
/// Needs only the bucket's keys and the passphrase. Without `--to`, lists what the
/// bucket contains, as `snapshots` does. Owners are restored only for root. JSON keys: id, to, files, size.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun backup-target extract s3://backups/narun                          list the snapshots
  narun backup-target extract s3://backups/narun --volume db-0/data --to ./data
  narun backup-target extract s3://backups/narun --snapshot 3f9c2a71b0de --path uploads/a.png --to ./found")]
pub(crate) struct Extract {
    #[command(flatten)]
    access: Access,
    /// Destination directory; must be empty or not exist
    #[arg(long, value_name = "DIR")]
    to: Option<PathBuf>,
    /// ID of the snapshot [default: the newest of the volume]
    #[arg(long, value_name = "ID", requires = "to")]
    snapshot: Option<String>,
    /// The volume, if the bucket or the snapshot has several
    #[arg(long, value_name = "INSTANCE/NAME", requires = "to")]
    volume: Option<String>,
    /// Restore only this file or directory; can be repeated
    #[arg(long = "path", value_name = "PATH", requires = "to")]
    paths: Vec<PathBuf>,
}

impl Extract {
    pub(super) async fn run(self, output: &mut Output) -> Result<(), Failure> {
        let (location, (access_key, secret_key)) = (self.access.location()?, self.access.keys()?);
        let credentials = credentials(&access_key, &secret_key).map_err(|refusal| Failure::usage(refusal.message))?;
        let (passphrase, id) = (self.access.passphrase(false)?, self.snapshot.clone());
        let (bucket, mut labels) = blocking(move || {
            let bucket = Bucket::unlock(&location, &credentials, &passphrase)?;
            id.map_or_else(|| bucket.snapshots(), |id| bucket.find(&id)).map(|labels| (bucket, labels))
        })
        .await
        .map_err(Failure::failed)?;
        let Some(to) = self.to else { return print_stored(&labels.iter().map(stored).collect::<Vec<_>>(), output) };

        labels.retain(|label| match &self.volume {
            Some(volume) => volume_of(&label.series) == volume,
            None => self.snapshot.is_some() || stored(label).volume.is_some(),
        });
        let hint = "without --to, this command lists the snapshots";
        let label =
            labels.pop().ok_or_else(|| Failure::failed("the bucket has no snapshot of such a volume").hint(hint))?;
        let volume = volume_of(&label.series);
        if let Some(other) = labels.iter().map(|other| volume_of(&other.series)).find(|other| *other != volume) {
            let text = format!("there are several volumes, such as `{other}` and `{volume}`");
            return Err(Failure::failed(text).hint("select one with --volume"));
        }
        let newest: BTreeMap<_, _> = labels.iter().chain([&label]).map(|label| (&label.series, label)).collect();
        if newest.len() > 1 {
            let line = |label: &&Label| {
                let one = stored(label);
                let cluster =
                    Some(origin_of(&one)).filter(|id| !id.is_empty()).unwrap_or_else(|| "of 0.13.0".to_owned());
                format!("\n  cluster {cluster}: snapshot {} of {}", one.id, words::seconds(&one.taken_at))
            };
            let lines = newest.values().map(line).collect::<Vec<_>>().concat();
            return Err(Failure::failed(format!(
                "several clusters have stored `{volume}`; the newest of each is:{lines}"
            ))
            .hint("select one with `--snapshot ID`"));
        }
        check_newest(&stored(&label), "--snapshot")?;
        let (id, paths, counter) = (label.id.clone(), self.paths, Arc::<narun_snapshots::Progress>::default());
        let bar = if paths.is_empty() { Progress::new(volume, label.bytes) } else { Progress::open_ended(volume) };
        let (folder, progress) = (empty_folder(&to)?, counter.clone());
        let mut restored = std::pin::pin!(blocking(move || {
            let options = Restore { paths: &paths, ..Restore::default() };
            bucket.series(&label.series).open(&label.id)?.restore(&folder, &options, &progress)
        }));
        let mut shown = 0;
        let result = loop {
            match tokio::time::timeout(POLL_INTERVAL, &mut restored).await {
                Ok(result) => break result,
                Err(_) => {
                    let bytes = counter.bytes();
                    bar.sent((bytes - std::mem::replace(&mut shown, bytes)) as usize);
                }
            }
        };
        bar.done();
        let Totals { files, bytes } = result.map_err(Failure::failed).map_err(|failure| match counter.files() {
            0 => failure,
            _ => failure.hint(format!("`{}` is incomplete; do not use it", to.display())),
        })?;
        output.answer(&json!({ "id": id, "to": to, "files": files, "size": bytes }), || {
            let files = words::count(files as usize, "file");
            format!("restored {files} ({}) of snapshot {id} to {}\n", words::size(bytes), to.display())
        })
    }
}

/// Creates a private directory, or opens an empty one.
fn empty_folder(path: &Path) -> Result<Folder, Failure> {
    let failed = |error| Failure::failed(format!("cannot use `{}`: {error}", path.display()));
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(failed)?;
    let folder = path.canonicalize().and_then(|path| Folder::open(&path)).map_err(failed)?;
    match folder.names().map_err(failed)?.next() {
        None => Ok(folder),
        Some(_) => Err(Failure::failed(format!("`{}` is not empty", path.display()))),
    }
}
