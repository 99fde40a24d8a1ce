//! Restores and moves of volumes. Wiring.

use axum::extract::Path;
use axum::{Extension, Json};

use narun_client::wire::transfers::{Transfer, TransferCancelled, TransferredVolume, VolumeMove, VolumeRestore};
use narun_core::ids::{InstanceId, NodeName, VolumeName};
use narun_core::refusal::Refusal;
use narun_crdt::access::Named;
use narun_engine::transfers::{Places, SourceView, TransferRequest, TransferView};

use crate::access::caller::{Detail, Subject};
use crate::names::service_name;
use crate::server::error::{ApiError, Body};
use crate::state::{ApiState, State};

/// A transfer with its audit entry.
type Started = (Extension<Subject>, Extension<Detail>, Json<Transfer>);

/// `GET /v1/volume-transfers`
pub(crate) async fn list(State(state): State<ApiState>) -> Result<Json<Vec<Transfer>>, ApiError> {
    let mut all = state.node.transfer(TransferRequest::List).await?;
    all.retain(|one| state.access.covers(Named::Service, one.instance.service.as_str()));
    Ok(Json(all.into_iter().map(transfer).collect()))
}

/// `POST /v1/instances/{instance}/restore`: responds once the restore has started
pub(crate) async fn restore(
    State(state): State<ApiState>,
    Path(instance): Path<String>,
    Body(VolumeRestore { volume, snapshot, node, from, dry_run }): Body<VolumeRestore>,
) -> Result<Started, ApiError> {
    let volume = volume.as_deref().map(VolumeName::new).transpose().map_err(Refusal::invalid)?;
    let snapshot = snapshot.as_deref().map(str::parse).transpose().map_err(Refusal::invalid)?;
    start(&state, TransferRequest::Restore { places: places(&instance, from, node)?, volume, snapshot, dry_run }).await
}

/// `POST /v1/instances/{instance}/await-restore`: keeps an instance without volumes from starting with empty ones
pub(crate) async fn await_restore(
    State(state): State<ApiState>,
    Path(instance): Path<String>,
) -> Result<Started, ApiError> {
    start(&state, TransferRequest::Await(instance_id(&instance)?)).await
}

/// `POST /v1/instances/{instance}/move`: responds once the move has started
pub(crate) async fn relocate(
    State(state): State<ApiState>,
    Path(instance): Path<String>,
    Body(VolumeMove { node, from, dry_run }): Body<VolumeMove>,
) -> Result<Started, ApiError> {
    start(&state, TransferRequest::Move { places: places(&instance, from, node)?, dry_run }).await
}

/// `DELETE /v1/instances/{instance}/transfer`
pub(crate) async fn cancel(
    State(state): State<ApiState>,
    Path(instance): Path<String>,
) -> Result<Json<TransferCancelled>, ApiError> {
    let cancelled = state.node.transfer(TransferRequest::Cancel(instance_id(&instance)?)).await?;
    Ok(Json(TransferCancelled { cancelled: !cancelled.is_empty() }))
}

pub(super) fn instance_id(name: &str) -> Result<InstanceId, Refusal> {
    let parts = name.rsplit_once('-').and_then(|(service, index)| Some((service, index.parse().ok()?)));
    let expected = || {
        Refusal::invalid(format!("invalid instance `{}`: expected SERVICE-INDEX, such as `db-0`", name.escape_debug()))
    };
    let (service, index) = parts.ok_or_else(expected)?;
    Ok(InstanceId { service: service_name(service)?, index })
}

fn places(instance: &str, from: Option<String>, to: Option<String>) -> Result<Places, Refusal> {
    let node = |name: Option<String>| name.as_deref().map(NodeName::new).transpose().map_err(Refusal::invalid);
    Ok(Places { instance: instance_id(instance)?, from: node(from)?, to: node(to)? })
}

async fn start(state: &ApiState, wanted: TransferRequest) -> Result<Started, ApiError> {
    let is_dry_run = wanted.is_reading();
    let started =
        state.node.transfer(wanted).await?.pop().ok_or_else(|| Refusal::unavailable("the transfer has not started"))?;
    let started = transfer(started);
    let snapshots =
        started.volumes.iter().filter_map(|it| Some(format!(", {} from {}", it.volume, it.snapshot.as_ref()?)));
    let detail = format!("to {}{}", started.to, snapshots.collect::<String>());
    Ok((Extension(Subject((!is_dry_run).then(|| started.instance.clone()))), Extension(Detail(detail)), Json(started)))
}

fn transfer(view: TransferView) -> Transfer {
    let TransferView { instance, id, generation, kind, stage, from, to, started, sources, emptied, reason, warning } =
        view;
    let volume = |SourceView { volume, snapshot, size }| TransferredVolume {
        volume: volume.to_string(),
        snapshot: snapshot.map(|(id, _)| id.to_string()),
        taken_at: snapshot.map(|(_, at)| at.to_string()),
        size,
    };
    Transfer {
        id: id.to_string(),
        instance: instance.to_string(),
        service: instance.service.to_string(),
        kind: kind.word().into(),
        state: stage.word().into(),
        generation,
        from,
        to,
        started_at: started.to_string(),
        volumes: sources.into_iter().map(volume).collect(),
        emptied: emptied.iter().map(ToString::to_string).collect(),
        error: reason,
        warning,
    }
}
