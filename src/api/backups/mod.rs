//! Backup targets: their settings and their content. Wiring.

pub(crate) mod configuration;
mod lookup;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::Path;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};

use narun_client::wire::ErrorWords;
use narun_client::wire::targets::*;
use narun_core::ids::TargetName;
use narun_core::refusal::Refusal;
use narun_core::secret_value::SecretValue;
use narun_core::shell_error::ShellError;
use narun_crdt::snapshot::{Cause, Snapshot, volume_of};
use narun_crdt::target::{Backup, Location, RecoveryKey, RunState, TargetKeys, merged, secret_of, series_of};
use narun_describe::buckets::{KEY_LEN_MAX, backup_of, backups_in, cluster_backup, credentials, record_of, stored};
use narun_engine::backups::{NewTarget, TargetView};
use narun_engine::view::View;
use narun_node::snapshots::ABSENT;
use narun_node::targets::bucket;
use narun_secrets::export::{Key, Lock, lock, unlock};
use narun_secrets::vault::Vault;
use narun_snapshots::bucket::{Checked, Pruned};
use narun_snapshots::{Bucket, Error, Progress};
use narun_sys::blocking;
use narun_sys::pipe::written_by;

use self::lookup::open_backup;
use crate::access::caller::Subject;
use crate::backups::lookup::find;
use crate::names::parse_name;
use crate::server::error::{ApiError, Body, Params};
use crate::server::stream::{Form, Piece};
use crate::state::{ApiState, Ending, State};

/// How often a check reports its progress.
const REPORT_EVERY: Duration = Duration::from_millis(500);

/// `GET /v1/backup-targets`
pub(crate) async fn list(State(state): State<ApiState>) -> Json<Vec<BackupTarget>> {
    let view = state.node.view();
    Json(view.backup_targets.iter().map(|(name, known)| told(&view, name, known)).collect())
}

/// `POST /v1/backup-targets`
pub(crate) async fn add(
    State(state): State<ApiState>,
    Body(asked): Body<NewBackupTarget>,
) -> Result<(Extension<Subject>, Json<BackupTargetAdded>), ApiError> {
    let (name, may_replace) = (parse_name::<TargetName>(&asked.name)?, asked.replace);
    let location =
        Location::parse(&asked.url, asked.endpoint.as_deref(), asked.region.as_deref()).map_err(Refusal::invalid)?;
    let credentials = credentials(&asked.access_key, &asked.secret_key)?;
    if !(1..=KEY_LEN_MAX).contains(&asked.passphrase.expose().len()) {
        return Err(Refusal::invalid(format!("the passphrase must have between 1 and {KEY_LEN_MAX} bytes")).into());
    }
    state.node.put_backup_target(name.clone(), may_replace, None).await?;
    let known = state.node.view().backup_targets.get(&name).map(|known| known.target.location == location);
    let recovery = state.node.view().backup_targets.get(&name).and_then(|known| known.target.recovery.clone());
    // Without the known key, a bucket can still be opened with its key file.
    let key = bucket(&state.node, &state.vault, name.as_str()).await.ok().map(|bucket| bucket.key().clone());
    let (at, with, passphrase) = (location.clone(), credentials.clone(), asked.passphrase.clone());
    let (bucket, initialized) = blocking(move || {
        let passphrase = asked.passphrase.expose();
        let Some(is_same_location) = known else { return Bucket::unlock_or_create(&at, &with, passphrase) };
        match (Bucket::unlock(&at, &with, passphrase), key) {
            (Err(Error::NoBackups(_) | Error::KeyLost(_)), Some(key)) => {
                // Another passphrase would replace the one that users have stored.
                if let Some(recovery) = recovery {
                    let wrong =
                        |cause: ShellError| Error::Passphrase { bucket: at.to_string(), cause: cause.to_string() };
                    unlock(&recovery.locked, &Key::Passphrase(passphrase.to_owned().into())).map_err(wrong)?;
                }
                let bucket = Bucket::new(&at, &with, key)?;
                bucket.restore_key(passphrase, is_same_location).map(|()| (bucket, true))
            }
            (unlocked, _) => unlocked.map(|bucket| (bucket, false)),
        }
    })
    .await?;
    let value = |bytes: &[u8]| SecretValue::new(bytes.to_vec());
    let keys = TargetKeys {
        access_key: value(credentials.access_key.as_bytes()),
        secret_key: value(credentials.secret_key.as_bytes()),
        bucket_key: value(bucket.key().expose()),
    };
    let secret = state
        .node
        .seal_internal(secret_of(&name), SecretValue::new(minicbor::to_vec(keys).map_err(Refusal::invalid)?))
        .await?;
    let recovery = Some(blocking(move || recovery_key(passphrase.expose())).await?);
    let sealed = Some(Box::new(NewTarget { location, key_name: bucket.key().name(), recovery, sealed: secret }));
    state.node.put_backup_target(name.clone(), may_replace, sealed).await?;
    Ok((Extension(Subject(Some(name.to_string()))), Json(BackupTargetAdded { name: name.to_string(), initialized })))
}

/// Generates a key, of which only the passphrase can recover the private part. Blocks.
fn recovery_key(passphrase: &str) -> Result<RecoveryKey, Refusal> {
    let key = Vault::generate();
    let locked = lock(key.to_key().expose(), &Lock::Passphrase(passphrase.to_owned().into()));
    Ok(RecoveryKey { recipient: key.recipient().to_owned(), locked: locked.map_err(Refusal::unavailable)? })
}

/// `POST /v1/backup-targets/{name}/schedule`
pub(crate) async fn schedule(
    State(state): State<ApiState>,
    Path(name): Path<String>,
    Body(BackupSchedule { schedule, timezone, keep }): Body<BackupSchedule>,
) -> Result<Json<BackupTarget>, ApiError> {
    let name = parse_name::<TargetName>(&name)?;
    state.node.schedule_backups(name.clone(), schedule, timezone, keep).await?;
    changed(&state, &name)
}

/// `POST /v1/backup-targets/{name}/limit`
pub(crate) async fn limit(
    State(state): State<ApiState>,
    Path(name): Path<String>,
    Body(BackupTargetLimit { users }): Body<BackupTargetLimit>,
) -> Result<Json<BackupTarget>, ApiError> {
    let name = parse_name::<TargetName>(&name)?;
    state.node.limit_backup_target(name.clone(), users).await?;
    changed(&state, &name)
}

fn changed(state: &ApiState, name: &TargetName) -> Result<Json<BackupTarget>, ApiError> {
    let view = state.node.view();
    let known =
        view.backup_targets.get(name).ok_or_else(|| Refusal::invalid(format!("`{name}` was deleted meanwhile")))?;
    Ok(Json(told(&view, name, known)))
}

/// `DELETE /v1/backup-targets/{name}`
pub(crate) async fn delete(
    State(state): State<ApiState>,
    Path(name): Path<String>,
    Params(BackupTargetDeletion { force }): Params<BackupTargetDeletion>,
) -> Result<Json<BackupTargetDeleted>, ApiError> {
    let existed = state.node.delete_backup_target(parse_name(&name)?, force).await?;
    Ok(Json(BackupTargetDeleted { name, existed }))
}

/// `POST /v1/backup-targets/{name}/backups`: starts a backup of the cluster
pub(crate) async fn back_up(
    State(state): State<ApiState>,
    Path(name): Path<String>,
) -> Result<Json<BackupStarted>, ApiError> {
    let id = state.node.back_up(parse_name(&name)?).await?;
    Ok(Json(BackupStarted { id: id.to_string() }))
}

/// `GET /v1/backup-targets/{name}/snapshots`
pub(crate) async fn contents(
    State(state): State<ApiState>,
    Path(name): Path<String>,
) -> Result<Json<Vec<StoredSnapshot>>, ApiError> {
    let bucket = bucket(&state.node, &state.vault, &name).await?;
    Ok(Json(blocking(move || bucket.snapshots()).await?.iter().map(stored).collect()))
}

/// `POST /v1/backup-targets/{name}/snapshots/{id}/adopt`: makes a snapshot of another cluster available for restores
pub(crate) async fn adopt(
    State(state): State<ApiState>,
    Path((name, id)): Path<(String, String)>,
) -> Result<Json<Vec<StoredSnapshot>>, ApiError> {
    let (_, labels) = find(&state, &name, &id).await?;
    for label in &labels {
        let record =
            record_of(label).ok_or_else(|| Refusal::invalid(format!("`{id}` is not a snapshot of a volume")))?;
        // Retention must not apply, because the cluster that wrote the snapshot may still need it.
        let own = Snapshot { cause: Cause::Request, on_nodes: false, buckets: vec![parse_name(&name)?], ..record };
        state.node.adopt_snapshot(own).await?;
    }
    Ok(Json(labels.iter().map(stored).collect()))
}

/// `DELETE /v1/backup-targets/{name}/snapshots/{id}`: deletes a backup, or a snapshot that the cluster does not know
pub(crate) async fn forget(
    State(state): State<ApiState>,
    Path((name, id)): Path<(String, String)>,
) -> Result<Json<TargetPruned>, ApiError> {
    let (view, target) = (state.node.view(), parse_name(&name)?);
    let mut known = view.snapshots.all.iter().map(|it| &it.source.snapshot);
    if known.any(|it| it.id.to_string().eq_ignore_ascii_case(&id) && it.buckets.contains(&target)) {
        let hint = format!("first run `narun volume snapshots delete {id}`");
        return Err(Refusal::conflict(format!("the cluster uses snapshot `{id}`")).hint(hint).into());
    }
    let (bucket, own) = (bucket(&state.node, &state.vault, &name).await?, series_of(&view.me.cluster));
    let mut others = cataloged(&view, &target);
    let is_cataloged = others.extract_if(.., |it| it.id.to_string().eq_ignore_ascii_case(id.trim())).count() > 0;
    let (bucket, found) = blocking(move || {
        match bucket.forget(&id) {
            Err(Error::NoSnapshot { .. }) if is_cataloged => {}
            forgotten => forgotten?,
        }
        bucket.series(&own).snapshots().map(|labels| (bucket, backups_in(&labels)))
    })
    .await?;
    state.node.report_backups(target.clone(), merged(&found, others)).await?;
    pruned(&state, target, bucket).await.map_err(|refusal| {
        Refusal { message: format!("it was deleted, but its space is not freed yet: {}", refusal.message), ..refusal }
            .into()
    })
}

/// `POST /v1/backup-targets/{name}/prune`
pub(crate) async fn prune(
    State(state): State<ApiState>,
    Path(name): Path<String>,
) -> Result<Json<TargetPruned>, ApiError> {
    Ok(pruned(&state, parse_name(&name)?, bucket(&state.node, &state.vault, &name).await?).await?)
}

async fn pruned(state: &ApiState, target: TargetName, bucket: Bucket) -> Result<Json<TargetPruned>, Refusal> {
    let node = state.node.clone();
    let kept = move || {
        let view = node.view();
        let mut kept = view.snapshots.kept_in(&target);
        let backups = cataloged(&view, &target);
        kept.insert(series_of(&view.me.cluster), backups.iter().map(|backup| backup.id.to_string()).collect());
        kept
    };
    let Pruned { bytes, deferred } = blocking(move || bucket.prune(kept)).await?;
    Ok(Json(TargetPruned { freed: bytes, deferred }))
}

/// `GET /v1/backup-targets/{name}/backups/{id}/{file}`: the export of a backup, or the key of its secrets
pub(crate) async fn download(
    State(state): State<ApiState>,
    Path((name, id, file)): Path<(String, String, String)>,
) -> Result<Response, ApiError> {
    let snapshot = open_backup(&state, &name, &id).await?;
    let (snapshot, file) = blocking(move || snapshot.stat(file.as_ref()).map(|_| (snapshot, file))).await?;
    let content = written_by(move |sink| Ok(snapshot.read_file(file.as_ref(), sink)?));
    Ok(([(CONTENT_TYPE, "application/octet-stream")], axum::body::Body::from_stream(content)).into_response())
}

/// Cancels a check when its client has gone.
struct Cancels(Arc<Progress>);

impl Drop for Cancels {
    fn drop(&mut self) {
        self.0.cancel();
    }
}

/// `POST /v1/backup-targets/{name}/check`: reads everything back, and streams the progress
pub(crate) async fn check(
    State(state): State<ApiState>,
    Extension(ending): Extension<Ending>,
    form: Form,
    Path(name): Path<String>,
) -> Result<Response, ApiError> {
    let (bucket, progress) = (bucket(&state.node, &state.vault, &name).await?, Arc::<Progress>::default());
    let (node, target, cancels) = (state.node.clone(), parse_name::<TargetName>(&name)?, Cancels(progress.clone()));
    let work = async move {
        let (reader, name, started) = (node.clone(), target.clone(), narun_sys::clock::now());
        let rows = blocking(move || checked(&bucket, &progress, || expected(&reader.view(), &name))).await?;
        let damaged = rows.iter().filter_map(|row| Some((row.id.parse().ok()?, row.damage.clone()?)));
        node.report_damage(target, started, damaged.collect()).await?;
        Ok::<_, Refusal>(rows)
    };
    let running = Some((cancels, Box::pin(work)));
    let events = futures::stream::unfold(running, async |running| {
        let (progress, mut work) = running?;
        let result = tokio::time::timeout(REPORT_EVERY, &mut work).await.ok();
        let mut event = TargetCheckEvent { done: progress.0.bytes(), ..TargetCheckEvent::default() };
        let running = result.is_none().then_some((progress, work));
        match result {
            Some(Ok(snapshots)) => event.snapshots = Some(snapshots),
            Some(Err(Refusal { code, message, hint })) => {
                event.error = Some(ErrorWords { code: code.word().into(), message, hint });
            }
            None => {}
        }
        Some((Piece(None, event), running))
    });
    Ok(form.answer(events, (ending.0, state.access), |_| TargetCheckEvent::default()))
}

/// The series and IDs of the snapshots and backups that the catalog has in a target.
fn expected(view: &View, target: &TargetName) -> Vec<(String, String)> {
    let snapshots = view.snapshots.kept_in(target).into_iter();
    let snapshots = snapshots.flat_map(|(series, ids)| ids.into_iter().map(move |id| (series.clone(), id)));
    // A run deletes expired backups before it records that.
    let is_settled = view.backup_targets.get(target).is_some_and(|known| known.open_run().is_none());
    let backups = cataloged(view, target).into_iter().filter(|_| is_settled);
    snapshots.chain(backups.map(|backup| (series_of(&view.me.cluster), backup.id.to_string()))).collect()
}

/// Checks a bucket, and compares it with the catalog. A backup of a cluster also counts as damaged if one of its
/// snapshots is missing or damaged.
fn checked(
    bucket: &Bucket,
    progress: &Progress,
    expected: impl Fn() -> Vec<(String, String)>,
) -> Result<Vec<CheckedSnapshot>, Error> {
    let labels = bucket.snapshots()?;
    let mut results = bucket.check(progress)?;
    let before = expected();
    let absent = bucket.absent(&before)?;
    let after: BTreeSet<_> = expected().into_iter().collect();
    results.extend(absent.into_iter().filter(|it| after.contains(*it)).map(|(series, id)| Checked {
        id: id.clone(),
        series: Some(series.clone()),
        damage: Some(ABSENT.to_owned()),
    }));
    let is_sound = |id: &str| {
        let mut found = results.iter().filter(|result| result.id == id).peekable();
        found.peek().is_some() && found.all(|result| result.damage.is_none())
    };
    let row = |Checked { id, series, damage }: &Checked| {
        let backup = labels.iter().filter(|label| label.id == *id).find_map(backup_of);
        let lost = backup.into_iter().flat_map(|backup| backup.snapshots).find(|id| !is_sound(&id.to_string()));
        let damage = damage.clone().or(lost.map(|id| format!("its snapshot {id} is missing or damaged")));
        CheckedSnapshot { id: id.clone(), of: series.as_deref().map(|it| volume_of(it).to_owned()), damage }
    };
    Ok(results.iter().map(row).collect())
}

fn told(view: &View, name: &TargetName, known: &TargetView) -> BackupTarget {
    let TargetView { target, history } = known;
    let backup = |backup: &Backup| ClusterBackup {
        verified_at: view.snapshots.verified_backups.get(&backup.id).map(ToString::to_string),
        ..cluster_backup(backup)
    };
    BackupTarget {
        name: name.to_string(),
        url: target.location.to_string(),
        endpoint: target.location.endpoint.clone(),
        region: target.location.region.clone(),
        schedule: target.schedule.as_ref().map(|timing| timing.expression.clone()),
        timezone: target.schedule.as_ref().map(|timing| timing.timezone.clone()),
        keep: target.keep,
        users: target.users.clone(),
        next_at: known.next_attempt(name).map(|(at, _)| at.to_string()),
        backups: history.backups.iter().map(backup).collect(),
        last_run: history.last.as_ref().map(|run| BackupRun {
            id: run.id.to_string(),
            node: view.nodes.iter().find(|node| node.key == run.node).map(|node| node.name.to_string()),
            started_at: run.started.to_string(),
            state: run.state.word().to_owned(),
            error: if let RunState::Failed(error) = &run.state { Some(error.clone()) } else { None },
        }),
    }
}

/// The backups of a target that the catalog knows, oldest first.
fn cataloged(view: &View, target: &TargetName) -> Vec<Backup> {
    view.backup_targets.get(target).map(|known| known.history.backups.clone()).unwrap_or_default()
}
