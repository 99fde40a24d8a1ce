//! Snapshots of volumes: listing, taking, checking and deleting. Wiring.

use axum::Extension;
use std::sync::Arc;

use axum::Json;
use axum::extract::Path;
use futures::future::BoxFuture;

use narun_client::wire::snapshots::{
    CheckedSnapshot, NewSnapshots, Snapshot, SnapshotAttempt, SnapshotsDeleted, SnapshotsWanted, WhichSnapshot,
};
use narun_core::ids::{NodeName, ServiceName, TargetName, VolumeName};
use narun_core::refusal::Refusal;
use narun_crdt::snapshot::{Attempt, Cause, SnapshotId, State as AttemptState};
use narun_engine::snapshots::view::SnapshotView;
use narun_engine::snapshots::{Ordered, Source, Take};
use narun_node::snapshots::Reader;
use narun_snapshots::Progress;
use narun_spec::backup::Consistency;
use narun_sys::blocking;

use crate::access::caller::Subject;
use crate::backends::SnapshotBackend;
use crate::server::error::{ApiError, Body, Params};
use crate::state::{ApiState, State};
use crate::volumes::which;

impl SnapshotBackend for Reader {
    fn open<'a>(&'a self, source: &'a Source) -> BoxFuture<'a, Result<narun_snapshots::Snapshot, Refusal>> {
        Box::pin(Reader::open(self, source))
    }

    fn open_exactly<'a>(&'a self, source: &'a Source) -> BoxFuture<'a, Result<narun_snapshots::Snapshot, Refusal>> {
        Box::pin(Reader::open_exactly(self, source))
    }
}

/// A node without snapshots.
#[cfg(any(test, feature = "testing"))]
pub(crate) struct NoSnapshots;

#[cfg(any(test, feature = "testing"))]
impl SnapshotBackend for NoSnapshots {
    fn open<'a>(&'a self, source: &'a Source) -> BoxFuture<'a, Result<narun_snapshots::Snapshot, Refusal>> {
        Box::pin(std::future::ready(Err(not_found(source.snapshot.id))))
    }
}

/// `GET /v1/snapshots`
pub(crate) async fn list(
    State(state): State<ApiState>,
    Params(wanted): Params<SnapshotsWanted>,
) -> Json<Vec<Snapshot>> {
    let view = state.node.view();
    let listed = view.snapshots.all.iter().filter(|it| is_wanted(&wanted, &it.volume.instance.service));
    Json(listed.map(told).collect())
}

/// `GET /v1/snapshot-attempts`
pub(crate) async fn attempts(
    State(state): State<ApiState>,
    Params(wanted): Params<SnapshotsWanted>,
) -> Json<Vec<SnapshotAttempt>> {
    let view = state.node.view();
    let listed = view.snapshots.attempts.iter().filter(|(_, it)| is_wanted(&wanted, &it.instance.service));
    Json(listed.map(told_attempt).collect())
}

/// `POST /v1/volumes/{service}/snapshots`
pub(crate) async fn take(
    State(state): State<ApiState>,
    Path(service): Path<String>,
    Body(NewSnapshots { index, volume, node, to, consistency, full }): Body<NewSnapshots>,
) -> Result<Json<Vec<SnapshotAttempt>>, ApiError> {
    let unknown = || Refusal::invalid("invalid `consistency`: expected `freeze`, `stop` or `none`");
    let take = Take {
        which: which(&service, index, (volume, node), false)?,
        to: to.iter().map(|name| TargetName::new(name).map_err(Refusal::invalid)).collect::<Result<_, _>>()?,
        consistency: consistency.map(|word| Consistency::from_word(&word).ok_or_else(unknown)).transpose()?,
        is_full: full,
        cause: Cause::Request,
    };
    let waiting = |Ordered { id, instance, node, volumes }| SnapshotAttempt {
        id: id.to_string(),
        instance: instance.to_string(),
        volumes: volumes.iter().map(VolumeName::to_string).collect(),
        node: node.to_string(),
        cause: Cause::Request.word().to_owned(),
        started_at: None,
        state: AttemptState::Waiting.word().to_owned(),
        bytes: 0,
        error: None,
    };
    let ordered = state.node.take_snapshots(take).await?;
    Ok(Json(ordered.into_iter().map(waiting).collect()))
}

/// `DELETE /v1/snapshots/{id}`
pub(crate) async fn delete(
    State(state): State<ApiState>,
    Path(id): Path<String>,
    Params(WhichSnapshot { volume }): Params<WhichSnapshot>,
) -> Result<(Extension<Subject>, Json<SnapshotsDeleted>), ApiError> {
    let mut all = matching(&state, &id, volume.as_deref())?;
    let volumes: Vec<String> = all.iter().map(|it| it.volume.to_string()).collect();
    let first = all.swap_remove(0).source.snapshot;
    let subject = Subject(Some(format!("{} {}", volumes.join(" "), first.id)));
    let deleted = state.node.delete_snapshots(first.id, volume.map(|_| first.volume.name.clone())).await?;
    Ok((Extension(subject), Json(SnapshotsDeleted { deleted })))
}

/// `POST /v1/snapshots/{id}/check`
pub(crate) async fn check(
    State(state): State<ApiState>,
    Path(id): Path<String>,
    Body(WhichSnapshot { volume }): Body<WhichSnapshot>,
) -> Result<Json<Vec<CheckedSnapshot>>, ApiError> {
    let (view, mut checked) = (state.node.view(), Vec::new());
    for SnapshotView { volume, source, holders, .. } in matching(&state, &id, volume.as_deref())? {
        let result = |copy: Option<String>, error| CheckedSnapshot {
            id: source.snapshot.id.to_string(),
            volume: volume.name.to_string(),
            instance: volume.instance.to_string(),
            copy,
            error,
        };
        let only = |holders, buckets| Source { snapshot: source.snapshot.clone(), holders, buckets };
        for (name, is_up) in &holders {
            let error = match view.nodes.iter().find(|node| node.name == *name && *is_up) {
                Some(node) => read_back(&state, &only(vec![node.key], Vec::new())).await.err().map(|it| it.message),
                None => Some("the node is down".to_owned()),
            };
            checked.push(result(Some(name.to_string()), error));
        }
        for bucket in &source.buckets {
            let error = read_back(&state, &only(Vec::new(), vec![bucket.clone()])).await.err();
            checked.push(result(Some(bucket.to_string()), error.map(|it| it.message)));
        }
        if holders.is_empty() && source.buckets.is_empty() {
            checked.push(result(None, Some("no node or backup target has it".to_owned())));
        }
    }
    Ok(Json(checked))
}

async fn read_back(state: &ApiState, source: &Source) -> Result<(), Refusal> {
    /// Stops the reading when the client goes away.
    struct Cancels(Arc<Progress>);

    impl Drop for Cancels {
        fn drop(&mut self) {
            self.0.cancel();
        }
    }

    let (snapshot, guard) = (state.snapshots.open_exactly(source).await?, Cancels(Arc::default()));
    let progress = guard.0.clone();
    Ok(blocking(move || snapshot.check(&progress)).await?)
}

/// The one snapshot that an ID and, if the ID covers several volumes, a volume's name select.
pub(crate) fn find(state: &ApiState, id: &str, volume: Option<&str>) -> Result<Source, Refusal> {
    match &matching(state, id, volume)?[..] {
        [only] => Ok(only.source.clone()),
        several => {
            let names: Vec<String> = several.iter().map(|it| format!("`{}`", it.volume.name)).collect();
            Err(Refusal::invalid(format!("snapshot `{id}` has the volumes {}; name one of them", names.join(", "))))
        }
    }
}

/// The snapshots that the caller may see. There is at least one.
fn matching(state: &ApiState, id: &str, volume: Option<&str>) -> Result<Vec<SnapshotView>, Refusal> {
    let (id, view) = (id.parse::<SnapshotId>().map_err(Refusal::invalid)?, state.node.view());
    let is_meant = |it: &&SnapshotView| volume.is_none_or(|name| name == it.volume.name.as_str());
    let found: Vec<SnapshotView> = view.snapshots.with_id(id).filter(is_meant).cloned().collect();
    if found.is_empty() { Err(not_found(id)) } else { Ok(found) }
}

fn not_found(id: SnapshotId) -> Refusal {
    Refusal::not_found(format!("snapshot `{id}` was not found"))
        .hint("`narun volume snapshots list` lists the snapshots")
}

fn is_wanted(wanted: &SnapshotsWanted, service: &ServiceName) -> bool {
    wanted.service.as_ref().is_none_or(|name| name == service.as_str())
}

fn told(SnapshotView { volume, source, holders, is_local, is_of_lost_data, verified_at }: &SnapshotView) -> Snapshot {
    let snapshot = &source.snapshot;
    Snapshot {
        id: snapshot.id.to_string(),
        volume: volume.name.to_string(),
        instance: volume.instance.to_string(),
        service: volume.instance.service.to_string(),
        origin: volume.origin,
        node: snapshot.node_name.clone(),
        taken_at: snapshot.at.to_string(),
        cause: snapshot.cause.word().to_owned(),
        files: snapshot.content.files,
        size: snapshot.content.size,
        added: snapshot.content.added,
        paused_ms: snapshot.paused_ms,
        holders: holders.iter().map(|(name, _)| name.to_string()).collect(),
        targets: source.buckets.iter().map(TargetName::to_string).collect(),
        local: *is_local,
        volume_lost: *is_of_lost_data,
        readable: source.is_readable(),
        verified_at: verified_at.map(|at| at.to_string()),
        omitted: snapshot.content.omitted.named.clone(),
        omitted_count: snapshot.content.omitted.count,
    }
}

fn told_attempt((node, attempt): &(NodeName, Attempt)) -> SnapshotAttempt {
    SnapshotAttempt {
        id: attempt.id.to_string(),
        instance: attempt.instance.to_string(),
        volumes: attempt.volumes.iter().map(VolumeName::to_string).collect(),
        node: node.to_string(),
        cause: attempt.cause.word().to_owned(),
        started_at: Some(attempt.started.to_string()),
        state: attempt.state.word().to_owned(),
        bytes: attempt.read,
        error: if let AttemptState::Failed(error) = &attempt.state { Some(error.clone()) } else { None },
    }
}
