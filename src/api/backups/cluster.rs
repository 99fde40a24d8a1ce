//! Carries out the backups of the cluster that the engine assigns to this node. Wiring.
//!
//! A backup is a snapshot of every volume, followed by a snapshot with two files: the output of `narun export`, and
//! the key of the secrets in it. The export runs as a child process, so a backup contains whatever an export does.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use tokio::task::JoinSet;

use narun_core::ids::{InstanceId, NodeName, ServiceName};
use narun_core::refusal::Refusal;
use narun_crdt::snapshot::{Cause, SnapshotId, State};
use narun_crdt::target::{Backup, Run, RunState, merged, retained};
use narun_describe::backups::{EXPORT, IDENTITY, SERIES, backup_of};
use narun_engine::input::WhichVolumes;
use narun_engine::snapshots::Take;
use narun_engine::view::{View, VolumeState};
use narun_node::targets::{bucket, keys};
use narun_snapshots::{Error, Key, Series, Writer};
use narun_sys::blocking;

use crate::ApiState;

/// The number of instances whose snapshots are requested at a time. They share the link to the bucket.
const INSTANCES_AT_ONCE: usize = 4;

/// How long a node may take to accept the request for a snapshot.
const ACCEPTED_WITHIN: Duration = Duration::from_secs(120);

/// The series of this cluster's backups. Each cluster has its own, so that it never deletes those of another.
pub(super) fn series_of(view: &View) -> String {
    format!("{SERIES}{}", view.me.cluster)
}

/// The backups in a series, oldest first.
pub(super) fn backups_in(series: &Series) -> Result<Vec<Backup>, Error> {
    Ok(series.snapshots()?.iter().filter_map(backup_of).collect())
}

/// The backups of a target that the catalog knows, oldest first.
pub(super) fn cataloged(view: &View, target: &ServiceName) -> Vec<Backup> {
    view.backup_targets.get(target).map(|known| known.history.backups.clone()).unwrap_or_default()
}

/// Starts each run that names this node, until the node stops.
pub async fn keep(state: ApiState, data_dir: PathBuf) {
    let (mut views, mut tasks) = (state.node.views(), JoinSet::new());
    let mut started = BTreeMap::new();
    while views.changed().await.is_ok() {
        let view = views.borrow_and_update().clone();
        for (name, known) in view.backup_targets.iter() {
            let Some(run) = known.open_run().filter(|run| run.node == view.me.key) else { continue };
            if started.insert(name.clone(), run.id) != Some(run.id) {
                let (state, name, run, data_dir) = (state.clone(), name.clone(), run.clone(), data_dir.clone());
                let is_interrupted = run.boot.is_some_and(|boot| boot != view.me.boot);
                while tasks.try_join_next().is_some() {}
                tasks.spawn(async move {
                    let result = match is_interrupted {
                        true => Err(Refusal::unavailable("the node was restarted during the backup")),
                        false => back_up(&state, &name, &run, data_dir).await,
                    };
                    let outcome = result.map_or_else(|error| RunState::Failed(error.message), |()| RunState::Complete);
                    tracing::info!(%name, id = %run.id, ?outcome, "finished a backup of the cluster");
                    // Fails if the target was deleted or the node is stopping.
                    let _ = state.node.report_backups(name, Some((run.id, outcome)), None).await;
                });
            }
        }
    }
}

/// Stores a backup. If some volumes fail, it stores the rest and returns the first error.
async fn back_up(state: &ApiState, name: &ServiceName, run: &Run, data_dir: PathBuf) -> Result<(), Refusal> {
    let (bucket, keys) =
        (bucket(&state.node, &state.vault, name.as_str()).await?, keys(&state.node, &state.vault).await?);
    // Freeze nothing for a bucket that does not work.
    let (view, bucket) = (state.node.view(), blocking(move || bucket.check_key().map(|()| bucket)).await?);
    let used = view.volumes.iter().filter(|volume| matches!(volume.state, VolumeState::Used | VolumeState::Idle));
    let instances: BTreeSet<_> = used.map(|volume| (volume.id.instance.clone(), volume.node.clone())).collect();
    let taken = futures::stream::iter(instances).map(|(instance, node)| {
        let (state, name) = (state.clone(), name.clone());
        async move { (snapshot(&state, &name, &instance, node).await, instance) }
    });
    let (mut snapshots, mut errors) = (Vec::new(), BTreeMap::new());
    for (result, instance) in taken.buffered(INSTANCES_AT_ONCE).collect::<Vec<_>>().await {
        match result {
            Ok(ids) => snapshots.extend(ids),
            Err(error) => drop(errors.insert(instance.service.clone(), format!("`{instance}`: {}", error.message))),
        }
    }

    state.node.report_backups(name.clone(), Some((run.id, RunState::Exporting)), None).await?;
    let view = state.node.view();
    let is_closed =
        |nodes: &[NodeName]| !nodes.is_empty() && view.me.name.as_ref().is_none_or(|me| !nodes.contains(me));
    let omitted = view.secrets.iter().filter(|it| is_closed(&it.nodes)).map(|it| it.name.to_string()).collect();
    let backup =
        Backup { id: run.id, at: run.started, snapshots, incomplete: errors.keys().cloned().collect(), omitted };
    let series = bucket.series(&series_of(&view));
    let keep = view.backup_targets.get(name).ok_or_else(|| Refusal::unavailable("the target was deleted"))?.target.keep;
    let mut known = cataloged(&view, name);
    let (series, found, new) = blocking(move || {
        store(&series, keys.current(), &backup, &data_dir)?;
        backups_in(&series).map(|found| (series, found, backup))
    })
    .await?;
    known.push(new);
    let all = merged(&found, known);
    // Pin the new snapshots first, because the keys may not permit deletions.
    state.node.report_backups(name.clone(), None, Some(all.clone())).await?;
    // A backup that was not found displaces none that was.
    let kept = &retained(&all, keep) | &retained(&found, keep);
    let ids = kept.iter().map(ToString::to_string).collect();
    let (kept, expired): (Vec<_>, Vec<_>) = all.into_iter().partition(|backup| kept.contains(&backup.id));
    blocking(move || {
        expired.iter().try_for_each(|backup| series.forget(&backup.id.to_string()))?;
        series.prune(|| ids)
    })
    .await?;
    state.node.report_backups(name.clone(), None, Some(kept)).await?;
    errors
        .into_values()
        .next()
        .map_or(Ok(()), |error| Err(Refusal::unavailable(format!("it lacks the volumes of {error}"))))
}

/// Takes a snapshot of an instance's volumes, and waits until the bucket has it.
async fn snapshot(
    state: &ApiState,
    target: &ServiceName,
    instance: &InstanceId,
    node: NodeName,
) -> Result<Vec<SnapshotId>, Refusal> {
    let (service, index) = (instance.service.clone(), Some(instance.index));
    let which = WhichVolumes { service, index, name: None, node: Some(node), unused: false };
    let take = Take { which, to: vec![target.clone()], consistency: None, is_full: false, cause: Cause::Backup };
    let ids: Vec<_> = state.node.take_snapshots(take).await?.iter().map(|it| it.id).collect();
    for id in ids.iter().copied() {
        let is_stored = move |view: &View| view.snapshots.with_id(id).next().is_some();
        let accepted = state.node.when(|view| (view.snapshots.state(id).is_some() || is_stored(view)).then_some(()));
        tokio::time::timeout(ACCEPTED_WITHIN, accepted)
            .await
            .map_err(|_| Refusal::unavailable("its node did not respond"))?;
        let outcome = state.node.when(|view| match view.snapshots.state(id) {
            Some(State::Failed(error)) => Some(Err(Refusal::unavailable(error))),
            Some(state) if state.is_open() => None,
            None if !is_stored(view) => Some(Err(Refusal::unavailable("its node was restarted or removed"))),
            _ => Some(Ok(())),
        });
        outcome.await.ok_or_else(|| Refusal::unavailable("the node is stopping"))??;
    }
    Ok(ids)
}

/// Runs the export, and writes its output to the bucket. Blocks.
fn store(series: &Series, key: &Key, backup: &Backup, data_dir: &Path) -> Result<(), Error> {
    let upload = series.begin(&backup.id.to_string())?;
    let parent = match series.snapshots()?.pop() {
        Some(label) if upload.is_sound(&label.id)? => series.open(&label.id).ok(),
        _ => None,
    };
    let mut writer = Writer::new(upload.clone(), key, parent.as_ref(), Arc::default())?;
    let (identity, recipient) = narun_secrets::export::generate();
    let failed = |cause| Error::File { what: "write", path: EXPORT.into(), cause };
    let mut command = Command::new("/proc/self/exe");
    command.env_clear().args(["export", "-", "--recipient", &recipient, "--data-dir"]).arg(data_dir);
    command.args(backup.omitted.iter().map(|name| format!("--without-secret={name}")));
    let mut child =
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().map_err(failed)?;
    let (mut archive, mut notes) = child.stdout.take().zip(child.stderr.take()).expect("both are pipes");
    let notes = std::thread::spawn(move || std::io::read_to_string(&mut notes).unwrap_or_default());
    let written = writer.streams(vec![(EXPORT, &mut archive), (IDENTITY, &mut identity.as_bytes())]);
    // After an error, this ends the child at its next write.
    drop(archive);
    let status = child.wait().map_err(failed)?;
    written?;
    if !status.success() {
        let notes = notes.join().unwrap_or_default();
        return Err(failed(std::io::Error::other(format!("`narun export` failed ({status}): {}", notes.trim()))));
    }
    upload.commit(key, &writer.finish()?, backup.at, minicbor::to_vec(backup).expect("writing to a vector cannot fail"))
}
