//! `narun volume restore` and `narun volume files`. Wiring, plus pure formatting.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use chrono::Utc;
use clap::Args;
use serde_json::json;

use narun_client::Client;
use narun_client::wire::snapshots::Snapshot;
use narun_client::wire::states::SnapshotFormat;
use narun_client::wire::transfers::{
    SnapshotFile, SnapshotFilesWanted, Transfer, TransferredVolume, VolumeFilesWanted, VolumeRestore,
};
use narun_folders::beneath::Folder;
use narun_sys::pipe::consume;

use super::{finished, instance_named};
use crate::connection::Connection;
use crate::console::confirm::confirmed;
use crate::console::escape::one_line;
use crate::console::failure::Failure;
use crate::console::output::{Output, note};
use crate::console::table::table;
use crate::console::words;
use crate::volumes::copy::{split_volume, with_progress};

/// Restore volumes from a snapshot
///
/// Stops the instance, replaces its volumes and starts it again. The replaced data is kept for a day; see `narun volume
/// undelete`. If the restore fails, the volumes are unchanged. If the instance's node is lost, another node takes over,
/// and the lost node keeps its data aside when it returns. --snapshot also accepts the snapshots of other services. The
/// restore continues if the command is interrupted. JSON keys: as for `narun volume transfers`.
///
/// With --to or --path, the instance keeps running. JSON keys: files.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun volume restore db-0                                the newest snapshot
  narun volume restore db-0 --snapshot 3f9c01ab52e7 --node n2
  narun volume restore staging-db-0 --snapshot 3f9c01ab52e7    into another service
  narun volume restore db-0 --to ./copy                    into a local directory
  narun volume restore web-0/uploads --path 2026/logo.png  one file")]
pub(crate) struct Restore {
    /// The instance to restore, or one of its volumes
    #[arg(value_name = "INSTANCE[/VOLUME]")]
    pub(crate) instance: String,
    /// The snapshot [default: the instance's newest, or the last one of volumes that were just lost with their node]
    #[arg(long, value_name = "ID")]
    snapshot: Option<String>,
    /// Run the instance on this node afterwards
    #[arg(long, value_name = "NAME", conflicts_with_all = ["to", "path"])]
    node: Option<String>,
    /// The instance's node, if several nodes have an instance of that name
    #[arg(long, value_name = "NAME")]
    from: Option<String>,
    /// Restore into this new or empty local directory instead. Several volumes get a subdirectory each
    #[arg(long, value_name = "DIR")]
    to: Option<PathBuf>,
    /// Restore only this file or directory. In a volume, what it replaces is renamed to NAME.before
    #[arg(long, value_name = "PATH")]
    path: Option<String>,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    /// Do not wait until the restore has finished
    #[arg(long, conflicts_with_all = ["to", "path"])]
    no_wait: bool,
    /// Only check the restore, and print its snapshot and node
    #[arg(long, conflicts_with_all = ["to", "path"])]
    dry_run: bool,
}

/// List the files in a snapshot
///
/// Columns and JSON keys: NAME KIND SIZE MODE MODIFIED.
#[derive(Args, Debug)]
#[command(
    after_long_help = "Examples:\n  narun volume files 3f9c01ab52e7\n  narun volume files 3f9c01ab52e7/uploads 2026"
)]
pub(crate) struct Files {
    /// A snapshot, and the volume if it has several
    #[arg(value_name = "ID[/VOLUME]")]
    snapshot: String,
    /// A directory in the volume
    path: Option<String>,
}

impl Restore {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let client = connection.client()?;
        let (owner, volume) = split_volume(&self.instance);
        let instance = instance_named(&client, owner).await?;
        if self.to.is_some() || self.path.is_some() {
            let snapshots = self.select(client.snapshots(None).await?, &instance, volume.as_deref())?;
            let files = match &self.to {
                Some(to) => self.download(&client, &snapshots, to).await?,
                None => self.put_back(&client, &snapshots, &instance, volume).await?,
            };
            let count = words::count(usize::try_from(files).unwrap_or(usize::MAX), "file");
            return output.answer(&json!({ "files": files }), || format!("{count} restored\n"));
        }
        let Self { snapshot, node, from, yes, no_wait, dry_run, .. } = self;
        let wanted = VolumeRestore { volume, snapshot, node, from, dry_run: true };
        let plan = client.restore_volumes(&instance, &wanted).await?;
        if wanted.snapshot.is_none() {
            // A token may lack the right to list them.
            let all = client.snapshots(Some(&plan.service)).await.unwrap_or_default();
            plan.volumes.iter().filter_map(|volume| passed_over(&all, &instance, volume)).for_each(note);
        }
        plan.warning.iter().for_each(|text| note(format!("warning: {text}")));
        if dry_run {
            return output.answer(&plan, || described(&plan).into_iter().map(|line| line + "\n").collect());
        }
        described(&plan).into_iter().for_each(note);
        if !confirmed(&format!("Restore `{instance}`? It loses everything that was written since."), yes)? {
            return Err(Failure::failed(format!("`{instance}` was not restored")));
        }
        // A snapshot that completes while the user reads the question must not change the plan.
        let mut ids = plan.volumes.iter().map(|volume| volume.snapshot.clone());
        let shown = ids.next().flatten().filter(|first| ids.all(|id| id.as_ref() == Some(first)));
        let wanted = VolumeRestore { snapshot: shown, node: Some(plan.to), dry_run: false, ..wanted };
        let mut transfer = client.restore_volumes(&instance, &wanted).await?;
        if !no_wait {
            transfer = finished(&client, transfer, connection.timeout()).await?;
        }
        let verb = if no_wait { "is being restored" } else { "restored" };
        output.answer(&transfer, || format!("`{instance}` {verb} on `{}`\n", transfer.to))
    }

    /// One snapshot for each volume: that of `--snapshot`, or the instance's newest.
    fn select(&self, mut all: Vec<Snapshot>, instance: &str, volume: Option<&str>) -> Result<Vec<Snapshot>, Failure> {
        all.retain(|it| match &self.snapshot {
            Some(id) => it.id.eq_ignore_ascii_case(id),
            None => it.instance == instance && it.readable && self.from.as_ref().is_none_or(|from| *from == it.node),
        });
        if self.snapshot.is_none() || all.len() > 1 {
            all.retain(|it| volume.is_none_or(|volume| volume == it.volume));
        }
        all.sort_by(|one, other| (one.origin, &one.taken_at).cmp(&(other.origin, &other.taken_at)));
        if let Some(new) = all.last().filter(|it| !it.volume_lost)
            && let Some(old) = all.iter().rfind(|it| it.volume_lost && it.origin == new.origin && it.id != new.id)
        {
            let text = format!("`{instance}` has snapshots of lost volumes, and of the volumes that replaced them");
            let hint = format!(
                "`--snapshot {}` selects the lost data, and `--snapshot {}` the data since then",
                old.id, new.id
            );
            return Err(Failure::failed(text).hint(hint));
        }
        let newest: BTreeMap<String, Snapshot> = all.into_iter().map(|it| (it.volume.clone(), it)).collect();
        match newest.len() {
            0 => Err(Failure::failed(format!("no such snapshot of `{}`", self.instance))
                .hint("`narun volume snapshots` lists the snapshots")),
            2.. if self.path.is_some() => Err(Failure::failed("the snapshot has several volumes")
                .hint(format!("name the one with the path, as in `{instance}/VOLUME`"))),
            _ => Ok(newest.into_values().collect()),
        }
    }

    async fn download(&self, client: &Client, snapshots: &[Snapshot], to: &Path) -> Result<u64, Failure> {
        if fs::read_dir(to).is_ok_and(|mut entries| entries.next().is_some()) {
            return Err(Failure::failed(format!("`{}` is not empty", to.display())).hint("name a new directory"));
        }
        let failed = |error: io::Error| Failure::failed(format!("cannot restore into `{}`: {error}", to.display()));
        let mut files = 0;
        for snapshot in snapshots {
            announce(snapshot);
            let (volume, path) = (Some(snapshot.volume.clone()), self.path.clone().unwrap_or_default());
            let wanted = SnapshotFilesWanted { volume, path, format: Some(FORMAT) };
            let content = client.snapshot_content(&snapshot.id, &wanted).await?;
            let folder =
                if snapshots.len() > 1 { to.join(inside(&snapshot.volume).map_err(failed)?) } else { to.to_owned() };
            let unpack = move |source: &mut dyn io::Read| {
                fs::create_dir_all(&folder)?;
                receive(source, &Folder::open(&fs::canonicalize(&folder)?)?, &wanted.path)
            };
            let (content, progress) = with_progress(&snapshot.volume, content);
            let received = consume(content, unpack).await;
            progress.done();
            files += received.map_err(failed)?;
        }
        Ok(files)
    }

    /// Restores `--path` in the volume.
    async fn put_back(
        &self,
        client: &Client,
        snapshots: &[Snapshot],
        instance: &str,
        volume: Option<String>,
    ) -> Result<u64, Failure> {
        let path = inside(self.path.as_deref().unwrap_or_default()).map_err(Failure::failed)?;
        let (Some(_), [snapshot]) = (path.parent(), snapshots) else {
            return Err(Failure::failed("--path names the whole volume").hint("omit it"));
        };
        announce(snapshot);
        let to = VolumeFilesWanted {
            volume: volume.or_else(|| Some(snapshot.volume.clone())),
            node: self.from.clone(),
            path: path.display().to_string(),
            keep: true,
            snapshot: Some(format!("{}/{}", snapshot.id, snapshot.volume)),
        };
        Ok(client.put_volume_files(instance, &to, Box::pin(futures::stream::empty())).await?.files)
    }
}

/// How a snapshot is downloaded. A client lacks the code for holes, owners and extended attributes.
const FORMAT: SnapshotFormat = if cfg!(node) { SnapshotFormat::Narun } else { SnapshotFormat::Tar };

/// Creates the files of a download of `path`, and returns their number.
#[cfg(node)]
fn receive(source: &mut dyn io::Read, top: &Folder, _path: &str) -> io::Result<u64> {
    narun_snapshots::receive(source, top, &Default::default()).map(|totals| totals.files).map_err(io::Error::other)
}

/// Creates the files of a download of `path`, and returns their number.
#[cfg(not(node))]
fn receive(source: &mut dyn io::Read, top: &Folder, path: &str) -> io::Result<u64> {
    let above = inside(path)?.parent().unwrap_or(Path::new("")).join("./");
    narun_folders::exchange::unpack(source, top, &above, Default::default())
}

fn inside(path: &str) -> io::Result<PathBuf> {
    narun_folders::exchange::inside(Path::new(path))
}

fn announce(snapshot: &Snapshot) {
    note(format!("`{}` from {}", snapshot.volume, origin(&snapshot.id, &snapshot.taken_at)));
}

fn origin(id: &str, taken_at: &str) -> String {
    format!("snapshot `{id}` of {} ({} ago)", words::seconds(taken_at), words::age(words::since(taken_at, Utc::now())))
}

/// What a restore does to each volume.
fn described(Transfer { instance, to, volumes, emptied, .. }: &Transfer) -> Vec<String> {
    let filled = volumes.iter().map(|it| {
        let origin = origin(it.snapshot.as_deref().unwrap_or_default(), it.taken_at.as_deref().unwrap_or_default());
        format!("`{instance}/{}` on `{to}` gets {} from {origin}", it.volume, words::size(it.size.unwrap_or(0)))
    });
    filled.chain(emptied.iter().map(|name| format!("`{instance}/{name}` starts empty: it has no snapshot"))).collect()
}

impl Files {
    pub(crate) async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let (id, volume) = split_volume(&self.snapshot);
        let wanted = SnapshotFilesWanted { volume, path: self.path.unwrap_or_default(), format: None };
        let files = client.snapshot_files(id, &wanted).await?;
        let row = |it: &SnapshotFile| {
            [
                one_line(&it.name),
                it.kind.to_string(),
                words::size(it.size),
                it.mode.clone(),
                words::seconds(&it.modified),
            ]
        };
        output.answer(&files, || table(["NAME", "KIND", "SIZE", "MODE", "MODIFIED"], files.iter().map(row)))
    }
}

/// A warning if a volume has a newer snapshot than the one that it gets.
fn passed_over(all: &[Snapshot], instance: &str, volume: &TransferredVolume) -> Option<String> {
    let own = || all.iter().filter(|it| it.instance == instance && it.volume == volume.volume);
    let chosen = own().find(|it| Some(&it.id) == volume.snapshot.as_ref())?;
    let newest = own().filter(|it| it.origin == chosen.origin).max_by_key(|it| &it.taken_at)?;
    let why = if newest.readable { "`--snapshot` selects it" } else { "it is lost or out of reach" };
    let (id, at) = (&newest.id, words::seconds(&newest.taken_at));
    (newest.taken_at > chosen.taken_at)
        .then(|| format!("warning: `{}` has the newer snapshot `{id}` of {at}; {why}", volume.volume))
}
