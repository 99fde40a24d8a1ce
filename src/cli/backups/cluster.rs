//! `narun backup --target` and `narun restore --target`: the whole cluster. Wiring.
//!
//! A restore imports everything stopped, restores the volumes, and then starts what was running. A service whose
//! volumes cannot be restored stays stopped, and its instances are held so that they do not start on empty ones.
//! The command can be repeated.

use narun_spec::ServiceSpec;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::Write;
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use futures::TryStreamExt;
use serde::Serialize;

use narun_client::wire::targets::{BackupTarget, ClusterBackup, RestoreStage, StoredSnapshot};
use narun_client::wire::transfers::VolumeRestore;
use narun_client::{Client, ClientError};
use narun_core::refusal::RefusalCode;
use narun_describe::backups::{EXPORT, IDENTITY};
use narun_export::choice::{
    PlannedRestore, choose, instances_of, is_per_node, newest_by_cluster, passed_over, plan_volumes,
};
use narun_export::format::Catalog;

use super::bucket::check_newest;
use super::configuration::Configuration;
use super::import::{Change, Import, failed, text};
use crate::connection::Connection;
use crate::console::confirm::confirmed;
use crate::console::failure::Failure;
use crate::console::output::{Output, note};
use crate::console::progress::Progress;
use crate::console::words;
use crate::transfers::finished;

/// The polling interval while a backup runs.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How often a running backup is reported.
const REPEAT_EVERY: Duration = Duration::from_secs(15);

/// Backs up the cluster, and waits for the result.
pub(super) async fn back_up(
    client: &Client,
    name: &str,
    within: Option<Duration>,
    output: &mut Output,
) -> Result<(), Failure> {
    let (id, started) = (client.back_up_cluster(name).await?.id, std::time::Instant::now());
    let mut reported = 0;
    let (backup, error) = loop {
        let target = client.backup_targets().await?.into_iter().find(|target| target.name == name);
        let doing = match state_of(&id, target.ok_or_else(|| Failure::failed(format!("`{name}` was deleted")))?) {
            BackupState::Ended { backup, error } => break (backup, error),
            BackupState::Running(doing) => doing,
        };
        if within.is_some_and(|within| started.elapsed() > within) {
            return Err(Failure::failed(format!("the backup is still {doing}")).hint("see `narun backup-target list`"));
        }
        if started.elapsed() > REPEAT_EVERY * (reported + 1) {
            reported += 1;
            note(format!("{doing} (after {})", words::age(started.elapsed())));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    if let Some(backup) = &backup {
        warn_of_omissions(backup);
        let snapshots = client.snapshots(None).await.unwrap_or_default();
        snapshots.iter().filter(|it| backup.snapshots.contains(&it.id)).for_each(crate::snapshots::warn_of_omitted);
        match Configuration::list(client, name, &id, &[]).await {
            Ok(configuration) => configuration.warnings().for_each(note),
            Err(failure) => note(format!("warning: cannot list what the backup omits: {}", failure.message())),
        }
    }
    match (backup, error) {
        (Some(backup), None) => output.answer(&backup, || {
            let instances = words::count(backup.snapshots.len(), "instance");
            format!("backed up the cluster and the volumes of {instances} to `{name}` as {id}\n")
        }),
        (Some(_), Some(error)) => Err(Failure::failed(format!("backup {id} was stored, but {error}"))),
        (None, error) => Err(Failure::failed(format!("the backup failed: {}", error.unwrap_or_default()))),
    }
}

#[derive(PartialEq, Debug)]
enum BackupState {
    Running(&'static str),
    Ended { backup: Option<ClusterBackup>, error: Option<String> },
}

/// The state of a backup. A schedule can start the next run the moment this one ends, and replace its record.
fn state_of(id: &str, target: BackupTarget) -> BackupState {
    let backup = target.backups.into_iter().find(|backup| backup.id == id);
    let error = match (target.last_run.filter(|run| run.id == id), &backup) {
        (Some(run), _) if run.error.is_some() || run.state == "complete" => run.error,
        (Some(run), _) if run.state == "volumes" => return BackupState::Running("taking snapshots of the volumes"),
        (Some(_), _) => return BackupState::Running("storing the configuration"),
        (None, Some(backup)) if backup.incomplete.is_empty() => None,
        (None, Some(backup)) => Some(format!("it lacks volumes of `{}`", backup.incomplete.join("`, `"))),
        (None, None) => Some("a later backup has taken its place; see `narun backup-target list`".to_owned()),
    };
    BackupState::Ended { backup, error }
}

fn warn_of_omissions(backup: &ClusterBackup) {
    for secret in &backup.omitted_secrets {
        note(format!("warning: the backup lacks the secret `{secret}`, which is limited to other nodes"));
    }
}

/// The options of a restore from a target.
#[derive(Args, Debug)]
pub(crate) struct Rebuild {
    /// ID of the backup [default: the newest, if all are of one cluster]
    #[arg(long, value_name = "ID", requires = "target")]
    backup: Option<String>,
    /// Give each volume its newest snapshot in the target, even if that is later than the backup
    #[arg(long, requires = "target")]
    newest: bool,
    /// Move everything bound to node OLD to node NEW, or to `any`; can be repeated
    #[arg(long = "node", value_name = "OLD=NEW", requires = "target")]
    nodes: Vec<String>,
    /// File with the target's passphrase, which secrets that are limited to some nodes need [default: a prompt]
    #[arg(long, value_name = "PATH", requires = "target")]
    passphrase_file: Option<PathBuf>,
    /// Start nothing, and leave workflows paused
    #[arg(long, requires = "target")]
    stopped: bool,
    /// Show what would change, without restoring
    #[arg(long, requires = "target")]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(short, long, requires = "target")]
    yes: bool,
}

#[derive(Serialize)]
struct Restored<'a> {
    id: &'a str,
    changes: &'a [Change],
}

impl Rebuild {
    pub(super) async fn run(self, name: &str, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let client = connection.client()?;
        let stored = client.stored_snapshots(name).await?;
        if self.backup.is_none() {
            check_one_origin(name, &stored)?;
        }
        let (label, backup) = choose(self.backup.as_deref(), &stored).ok_or_else(|| {
            let such = if self.backup.is_some() { "such " } else { "" };
            Failure::failed(format!("`{name}` has no {such}backup of a cluster"))
                .hint(format!("`narun backup-target snapshots {name}` lists its content"))
        })?;
        if self.backup.is_none() {
            check_newest(label, "--backup")?;
        }
        let cluster = words::short(label.cluster.as_deref().unwrap_or_default());
        note(format!("backup {} of cluster {cluster}, taken at {}", backup.id, words::seconds(&backup.taken_at)));
        warn_of_omissions(backup);
        if !backup.incomplete.is_empty() {
            let complete = stored.iter().filter_map(|it| it.backup.as_ref()).rfind(|it| it.incomplete.is_empty());
            let instead = complete.map(|it| format!("; `--backup {}` selects the newest complete one", it.id));
            let services = backup.incomplete.join("`, `");
            note(format!("warning: the backup lacks volumes of `{services}`{}", instead.unwrap_or_default()));
        }
        note("note: a backup has no logs, jobs, run history or settings of queues");
        let export = download(&client, name, label, EXPORT).await?;
        let identity = download(&client, name, label, IDENTITY).await?;
        let import = Import::of_backup(&path_of(&export), &path_of(&identity), self.nodes.clone(), !self.stopped);
        let (mut package, mut changes) = import.plan(&client).await?;
        let mut configuration = Configuration::list(&client, name, &label.id, &self.nodes).await?;
        if self.stopped {
            configuration.omit(RestoreStage::AfterStart, "restored only without --stopped");
        }

        // A service that runs has data of its own, or an earlier attempt has completed it.
        let mut running = client.services().await?;
        running.retain(|service| !service.revision.stopped);
        let specs: Vec<_> = running.iter().filter_map(|it| ServiceSpec::from_yaml(&it.revision.spec).ok()).collect();
        keep_inputs(&mut changes, &specs);
        let catalog = package.catalog.clone();
        let running = running.into_iter().flat_map(|it| catalog.owner_for(&it.service).into_iter().chain([it.service]));
        let running: BTreeSet<String> = running.collect();
        keep_running(&mut changes, &catalog, &running);
        let (mut volumes, mut problems) = plan_volumes(&catalog, (label, backup), &stored, self.newest);
        for service in running.iter().filter(|name| volumes.iter().any(|it| it.service.name == **name)) {
            note(format!("warning: `{service}` is running and keeps its volumes; stop it to restore them"));
        }
        if self.newest {
            passed_over(label, &stored, &volumes).into_iter().for_each(|text| note(format!("warning: {text}")));
        }
        volumes.retain(|it| !running.contains(&it.service.name));
        problems.retain(|service, _| !running.contains(service));
        let imported = changes.len();
        changes.extend(volumes.iter().map(|it| {
            let note = format!("snapshot {} of {}", it.snapshot.id, words::seconds(&it.snapshot.taken_at));
            Change::of(
                "volume",
                it.volume.map_or(it.instance.to_owned(), |name| format!("{}/{name}", it.instance)),
                note,
            )
        }));
        changes.extend(problems.iter().map(|(service, error)| Change {
            error: Some(error.clone()),
            ..Change::of("volume", service.clone(), "the service stays stopped".to_owned())
        }));
        if !self.dry_run {
            if !self.yes {
                note(text(&changes.iter().cloned().chain(configuration.changes()).collect::<Vec<_>>()).trim_end());
            }
            if !confirmed("Restore this backup? The old cluster must not run any more.", self.yes)? {
                note("nothing was changed");
                return Ok(());
            }
            configuration.read_passphrase(self.passphrase_file.as_deref())?;
            configuration.restore(RestoreStage::BeforeImport).await?;
            import.apply(connection, &client, &mut package, &mut changes[..imported]).await?;
            for (one, change) in volumes.iter().zip(&mut changes[imported..]) {
                change.error = match self.restore(&client, name, one).await {
                    Err(failure) if failure.is_out_of_reach() => return Err(failure),
                    result => result.err().map(|failure| failure.message()),
                };
                problems.extend(change.error.clone().map(|error| (one.service.name.clone(), error)));
            }
            for service in catalog.services.iter().filter(|service| problems.contains_key(&service.name)) {
                for instance in instances_of(service) {
                    match client.await_restore(&instance).await {
                        Ok(_) => {}
                        // It has volumes, or its own restore has failed and holds it.
                        Err(ClientError::Refused(words)) if words.code == RefusalCode::Conflict.word() => {
                            if is_per_node(service) {
                                note(format!(
                                    "warning: `{instance}` would start empty on any node that lacks its volumes"
                                ));
                            }
                        }
                        Err(ClientError::Refused(words)) => {
                            note(format!(
                                "warning: `{instance}` is not held, and would start empty: {}",
                                words.message
                            ));
                        }
                        Err(error) => return Err(error.into()),
                    }
                }
            }
            configuration.restore(RestoreStage::BeforeStart).await?;
            if configuration.lacks_a_setting() {
                note("warning: nothing was started, because a setting could not be restored");
            } else if !self.stopped {
                let is_held = |service: &String| {
                    let lacks_shared = catalog.owner_for(service).is_some_and(|owner| problems.contains_key(&owner));
                    problems.contains_key(service) || lacks_shared || configuration.has_finished(service)
                };
                start(&client, &catalog, |service| !running.contains(service) && !is_held(service)).await?;
            }
            // A scheduled backup of half a cluster would become the newest, which the next attempt would restore.
            if changes.iter().cloned().chain(configuration.changes()).any(|change| change.error.is_some()) {
                configuration.omit(RestoreStage::AfterStart, "restored once everything else is");
            }
            configuration.restore(RestoreStage::AfterStart).await?;
        }
        changes.extend(configuration.changes());
        output.answer(&Restored { id: &backup.id, changes: &changes }, || text(&changes))?;
        failed(&changes, if self.dry_run { "would not be restored" } else { "could not be restored" })
    }

    async fn restore(&self, client: &Client, target: &str, one: &PlannedRestore<'_>) -> Result<(), Failure> {
        client.adopt_snapshot(target, &one.snapshot.id).await?;
        let old = one.snapshot.node.as_deref().unwrap_or_default();
        let mapped = self.nodes.iter().filter_map(|pair| pair.split_once('=')).find(|(from, _)| *from == old);
        let node = mapped.map_or(old, |(_, to)| to).to_owned();
        let is_member = client.nodes().await?.iter().any(|member| member.name == node);
        let (node, from) = match (is_per_node(one.service), is_member) {
            (true, true) => (None, Some(node)),
            (true, false) => {
                return Err(Failure::failed(format!(
                    "there is no node `{node}`; use `--node {old}=NEW` to choose one"
                )));
            }
            (false, _) => (is_member.then_some(node), None),
        };
        let (volume, snapshot) = (one.volume.map(str::to_owned), Some(one.snapshot.id.clone()));
        let mut wanted = VolumeRestore { volume, snapshot, node, from, dry_run: false };
        let started = match client.restore_volumes(one.instance, &wanted).await {
            // The node with the old name is only a preference.
            Err(_) if mapped.is_none() && wanted.node.take().is_some() => {
                client.restore_volumes(one.instance, &wanted).await
            }
            started => started,
        };
        finished(client, started?, None).await.map(drop)
    }
}

/// Starts the services and workflows that were active in the old cluster.
async fn start(client: &Client, catalog: &Catalog, may_start: impl Fn(&String) -> bool) -> Result<(), Failure> {
    let (services, workflows) = (client.services().await?, client.workflows().await?);
    for service in catalog.services.iter().filter(|service| !service.stopped && may_start(&service.name)) {
        if services.iter().any(|there| there.service == service.name) {
            client.start_service(&service.name).await?;
        }
    }
    for workflow in catalog.workflows.iter().filter(|workflow| !workflow.paused) {
        if workflows.iter().any(|there| there.workflow == workflow.name && there.paused) {
            client.pause_workflow(&workflow.name, false).await?;
        }
    }
    Ok(())
}

/// Fails if several clusters have backups in a target.
fn check_one_origin(name: &str, stored: &[StoredSnapshot]) -> Result<(), Failure> {
    let newest = newest_by_cluster(stored);
    if newest.len() < 2 {
        return Ok(());
    }
    let line = |(cluster, backup): (&str, &ClusterBackup)| {
        let (at, remark) =
            (words::seconds(&backup.taken_at), if backup.incomplete.is_empty() { "" } else { ", incomplete" });
        format!("\n  cluster {}: backup {} of {at}{remark}", words::short(cluster), backup.id)
    };
    let lines: String = newest.into_iter().map(line).collect();
    Err(Failure::failed(format!("`{name}` has backups of several clusters; the newest of each is:{lines}"))
        .hint("select one with `--backup ID`"))
}

/// Leaves the running services and apps alone. Their data may be ahead of the backup's code.
fn keep_running(changes: &mut [Change], catalog: &Catalog, running: &BTreeSet<String>) {
    for change in changes.iter_mut().filter(|change| change.change == "changed") {
        let mut parts = catalog.apps.iter().filter(|app| app.name == change.name).flat_map(|app| catalog.parts(app));
        let is_running = match change.kind.as_str() {
            "service" => running.contains(&change.name),
            "app" => parts.any(|(_, part)| running.contains(&part.name)),
            _ => false,
        };
        if is_running {
            let note = "it differs from the backup, and is running; stop it to restore it".to_owned();
            (change.change, change.note, change.error) = ("unchanged", Some(note), None);
        }
    }
}

/// Leaves the existing secrets and shared files of running services alone. They may have been rotated since the backup.
fn keep_inputs(changes: &mut [Change], running: &[ServiceSpec]) {
    for change in changes.iter_mut().filter(|change| ["changed", "unknown"].contains(&change.change)) {
        let uses = |spec: &&ServiceSpec| match change.kind.as_str() {
            "secret" => spec.secrets().into_iter().any(|name| name.as_str() == change.name),
            "file" => spec.files().any(|name| name.as_str() == change.name),
            _ => false,
        };
        if let Some(user) = running.iter().find(uses) {
            let note = format!("`{}` is running with it; stop that to restore it", user.name);
            (change.change, change.note, change.error) = ("unchanged", Some(note), None);
        }
    }
}

fn path_of(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// Downloads a file of a backup to a temporary file without a name, which no end of this process leaves behind.
async fn download(client: &Client, target: &str, label: &StoredSnapshot, name: &str) -> Result<File, Failure> {
    let failed =
        |error| Failure::failed(format!("cannot download `{name}` to `{}`: {error}", std::env::temp_dir().display()));
    let (mut content, progress) = (client.backup_file(target, &label.id, name).await?, Progress::new(name, label.size));
    let mut file = tempfile::tempfile().map_err(failed)?;
    while let Some(piece) = content.try_next().await.map_err(failed)? {
        file.write_all(&piece).map_err(failed)?;
        progress.sent(piece.len());
    }
    progress.done();
    Ok(file)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_repeated_restore_keeps_the_secrets_of_running_services() {
        let running =
            ServiceSpec::from_yaml("{name: web, tag: v1, env: [{name: KEY, valueFromSecret: used}]}").unwrap();
        let secret = |name: &str| Change { change: "unknown", ..Change::of("secret", name.to_owned(), String::new()) };
        let mut changes = ["used", "other"].map(secret);
        keep_inputs(&mut changes, &[running]);
        assert_eq!(changes.map(|it| it.change), ["unchanged", "unknown"]);
    }

    #[test]
    fn a_backup_has_its_outcome_after_the_next_one_has_started() {
        let backup = |id, incomplete: &[&str]| json!({ "id": id, "taken_at": "", "snapshots": [], "incomplete": incomplete, "omitted_secrets": [] });
        let target = json!({
            "name": "s3", "url": "", "region": "", "keep": 7,
            "backups": [backup("whole", &[]), backup("partial", &["db"])],
            "last_run": { "id": "next", "started_at": "", "state": "volumes" },
        });
        let outcome = |id| match state_of(id, serde_json::from_value(target.clone()).unwrap()) {
            BackupState::Running(_) => None,
            BackupState::Ended { backup, error } => Some((backup.is_some(), error.is_some())),
        };
        let expected = [Some((true, false)), Some((true, true)), Some((false, true)), None];
        assert_eq!(["whole", "partial", "failed", "next"].map(outcome), expected);
    }
}
