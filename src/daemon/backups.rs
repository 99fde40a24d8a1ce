//! Stores backups of the cluster in buckets. Shell.
//!
//! A backup is a snapshot with three files: an export, the key of the secrets in it, and the configuration.

use std::io::{self, PipeWriter, Write};
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tracing::Instrument;

use narun_client::Client;
use narun_client::wire::export::SecretsExport;
use narun_core::refusal::Refusal;
use narun_crdt::configuration::{Configuration, Entry, Item};
use narun_crdt::target::{Backup, series_of};
use narun_describe::backups::{CONFIGURATION, EXPORT, IDENTITY};
use narun_describe::buckets::backups_in;
use narun_engine::backups::task::{Outcome, Task, Work};
use narun_engine::input::Input;
use narun_export::archive::{self, Sink};
use narun_export::contents;
use narun_node::handle::NodeHandle;
use narun_node::shells::Backups;
use narun_node::targets::{bucket, keys};
use narun_secrets::vault::Vault;
use narun_snapshots::{Error, Key, Series, Writer};
use narun_sys::blocking;

/// How long the export waits for a response of the node's own API.
pub(crate) const API_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone)]
pub(crate) struct BackupTasks {
    pub(crate) node: NodeHandle,
    pub(crate) vault: Arc<Vault>,
    /// A client of this node's own API, from which the export is read.
    pub(crate) client: Client,
    pub(crate) inputs: mpsc::Sender<Input>,
}

impl Backups for BackupTasks {
    fn start(&mut self, task: Task) {
        let (shell, span) = (self.clone(), tracing::info_span!("backup", target = %task.target, id = %task.id));
        let work = async move {
            let (target, id) = (task.target.clone(), task.id);
            let result = shell.run(task).await.inspect_err(|error| tracing::warn!(%error, "the backup has failed"));
            // Fails if the node is stopping.
            let _ = shell.inputs.send(Input::Backup(Outcome { target, id, result: result.map_err(Into::into) })).await;
        };
        tokio::spawn(work.instrument(span));
    }
}

impl BackupTasks {
    async fn run(&self, Task { target, work, .. }: Task) -> Result<Vec<Backup>, Refusal> {
        let bucket = bucket(&self.node, &self.vault, target.as_str()).await?;
        let series = bucket.series(&series_of(&self.node.view().me.cluster));
        match work {
            Work::Check => {
                keys(&self.node, &self.vault).await?;
                blocking(move || bucket.check_key()).await?;
            }
            Work::Store { backup, items, sealed } => {
                let limited =
                    items.iter().filter(|item| matches!(item, Item::LimitedSecret(_))).map(|item| item.title().1);
                let without: Vec<String> = limited.chain(backup.omitted.clone()).collect();
                let mut configuration = Configuration::default();
                configuration.items.extend(items.into_iter().map(|item| Entry(Some(item))));
                for secret in sealed {
                    let value = self.vault.open(secret.name.as_str(), secret.version, &secret.bytes);
                    configuration.values.insert(secret.name.to_string(), value.map_err(Refusal::unavailable)?);
                }
                let (keys, client, runtime) =
                    (keys(&self.node, &self.vault).await?, self.client.clone(), Handle::current());
                let stored = blocking(move || {
                    let export = |recipient, pipe| runtime.block_on(export(&client, without, recipient, pipe));
                    store(&series, keys.current(), &backup, &configuration, export)?;
                    series.snapshots()
                });
                return Ok(backups_in(&stored.await?));
            }
            Work::Prune { expired, kept } => {
                blocking(move || {
                    expired.iter().try_for_each(|id| series.forget(&id.to_string()))?;
                    let kept = || kept.iter().map(ToString::to_string);
                    match series.prune(|| kept().collect()) {
                        // The checks report a damaged backup that the catalog lists. The new one is intact.
                        Err(Error::NotPruned { id, .. }) if kept().any(|listed| listed == id) => Ok(()),
                        pruned => pruned.map(drop),
                    }
                })
                .await?;
            }
        }
        Ok(Vec::new())
    }
}

struct Pipe(PipeWriter);

impl Sink for Pipe {
    type Error = Box<dyn std::error::Error + Send + Sync>;

    fn put(&mut self, bytes: &[u8]) -> Result<(), Self::Error> {
        Ok(self.0.write_all(bytes)?)
    }
}

/// Writes an export to a pipe. Blocks while the pipe is full.
async fn export(client: &Client, without: Vec<String>, recipient: String, pipe: PipeWriter) -> io::Result<()> {
    let lock = SecretsExport { recipients: vec![recipient], passphrase: None, without };
    let mut catalog = contents::catalog(client, &lock.without, true).await.map_err(io::Error::other)?;
    contents::use_running_revisions(client, &mut catalog).await.map_err(io::Error::other)?;
    let sealed = contents::sealed(client, &catalog, &lock).await.map_err(io::Error::other)?;
    archive::write(client, &catalog, &sealed, &mut Pipe(pipe)).await.map(drop).map_err(io::Error::other)
}

/// Writes the files of a backup to its series. `export` gets the public key for the secrets. Blocks.
fn store(
    series: &Series,
    key: &Key,
    backup: &Backup,
    configuration: &Configuration,
    export: impl FnOnce(String, PipeWriter) -> io::Result<()> + Send,
) -> Result<(), Error> {
    let upload = series.begin(&backup.id.to_string())?;
    let parent = match series.snapshots()?.pop() {
        Some(label) if upload.is_sound(&label.id)? => series.open(&label.id).ok(),
        _ => None,
    };
    let mut writer = Writer::new(upload.clone(), key, parent.as_ref(), Arc::default())?;
    let (identity, recipient) = narun_secrets::export::generate();
    let configuration = minicbor::to_vec(configuration).expect("writing to a vector cannot fail");
    let failed = |cause| Error::File { what: "write", path: EXPORT.into(), cause };
    let (mut archive, pipe) = io::pipe().map_err(failed)?;
    std::thread::scope(|scope| {
        let exporter = scope.spawn(|| export(recipient, pipe));
        let (mut identity, mut configuration) = (identity.as_bytes(), configuration.as_slice());
        let written = writer.streams(vec![
            (EXPORT, &mut archive),
            (IDENTITY, &mut identity),
            (CONFIGURATION, &mut configuration),
        ]);
        // After an error, this ends the export at its next write.
        drop(archive);
        let exported = exporter.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        written.and(exported.map_err(failed))
    })?;
    upload.commit(key, &writer.finish()?, backup.at, minicbor::to_vec(backup).expect("writing to a vector cannot fail"))
}
