//! Volumes: listing, deleting and restoring. Wiring.

pub(crate) mod copy;

use std::collections::{BTreeMap, BTreeSet};

use axum::Json;
use axum::extract::Path;
use futures::{StreamExt, stream};

use narun_client::wire::volumes::{
    DeletedVolume, Volume, VolumeDeletion, VolumeUndeletion, VolumesDeleted, VolumesUndeleted, VolumesWanted,
};
use narun_core::ids::{NodeName, ServiceName, VolumeId, VolumeName};
use narun_core::layout::Layout;
use narun_core::refusal::Refusal;
use narun_engine::input::WhichVolumes;
use narun_engine::view::{View, VolumeState, VolumeView};
use narun_node::usage::VolumeUsage;

use crate::names::service_name;
use crate::server::error::{ApiError, Body, Params};
use crate::state::{ApiState, State};

/// Number of services queried concurrently.
const ASKED_AT_ONCE: usize = 16;

/// `GET /v1/volumes`
pub(crate) async fn list(State(state): State<ApiState>, Params(wanted): Params<VolumesWanted>) -> Json<Vec<Volume>> {
    let view = state.node.view();
    let services: BTreeSet<ServiceName> =
        view.volumes.iter().map(|volume| volume.id.instance.service.clone()).collect();
    let asked = services.into_iter().map(|service| {
        let backend = state.usage.clone();
        async move { backend.query(&service).await }
    });
    let answers: Vec<_> = stream::iter(asked).buffer_unordered(ASKED_AT_ONCE).collect().await;
    let answers = answers.into_iter().flat_map(|answer| answer.volumes);
    let usage: BTreeMap<(NodeName, VolumeId), VolumeUsage> =
        answers.map(|(node, usage)| ((node, usage.id.clone()), usage)).collect();
    let told = |volume: &VolumeView| told(&view, volume, usage.get(&(volume.node.clone(), volume.id.clone())));
    let listed = view.volumes.iter().filter(|volume| wanted.deleted || volume.state != VolumeState::Deleted);
    Json(listed.map(told).collect())
}

/// `DELETE /v1/volumes/{service}`
pub(crate) async fn delete(
    State(state): State<ApiState>,
    Path(service): Path<String>,
    Params(asked): Params<VolumeDeletion>,
) -> Result<Json<VolumesDeleted>, ApiError> {
    let VolumeDeletion { index, volume, node, unused, now } = asked;
    let which = which(&service, index, (volume, node), unused)?;
    Ok(Json(VolumesDeleted { deleted: changed(state.node.delete_volumes(which, now).await?) }))
}

/// `POST /v1/volumes/{service}/undelete`
pub(crate) async fn undelete(
    State(state): State<ApiState>,
    Path(service): Path<String>,
    Body(VolumeUndeletion { index, volume, node }): Body<VolumeUndeletion>,
) -> Result<Json<VolumesUndeleted>, ApiError> {
    let which = which(&service, index, (volume, node), false)?;
    Ok(Json(VolumesUndeleted { undeleted: changed(state.node.undelete_volumes(which).await?) }))
}

pub(crate) fn which(
    service: &str,
    index: Option<u32>,
    (volume, node): (Option<String>, Option<String>),
    unused: bool,
) -> Result<WhichVolumes, Refusal> {
    Ok(WhichVolumes {
        service: service_name(service)?,
        index,
        name: volume.as_deref().map(VolumeName::new).transpose().map_err(Refusal::invalid)?,
        node: node.as_deref().map(NodeName::new).transpose().map_err(Refusal::invalid)?,
        unused,
    })
}

fn changed(volumes: Vec<(NodeName, VolumeId)>) -> Vec<DeletedVolume> {
    let changed = |(node, id): (NodeName, VolumeId)| DeletedVolume {
        volume: id.name.to_string(),
        instance: id.instance.to_string(),
        node: node.to_string(),
    };
    volumes.into_iter().map(changed).collect()
}

fn told(view: &View, volume: &VolumeView, usage: Option<&VolumeUsage>) -> Volume {
    let node = view.nodes.iter().find(|node| node.key == volume.node_key);
    let (layout, is_deleted) = (Layout::new(""), volume.state == VolumeState::Deleted);
    let folder = if is_deleted { layout.deleted_volume(&volume.id, volume.since) } else { layout.volume(&volume.id) };
    let is_missing = volume.is_missing && matches!(volume.state, VolumeState::Used | VolumeState::Idle);
    let usage = usage.filter(|_| !is_deleted && !is_missing);
    Volume {
        volume: volume.id.name.to_string(),
        instance: volume.id.instance.to_string(),
        service: volume.id.instance.service.to_string(),
        node: volume.node.to_string(),
        node_status: node.map_or("unknown", |node| node.status.word()).into(),
        size: usage.and_then(|usage| usage.used),
        limit: usage.and_then(|usage| usage.limit),
        since: volume.since.to_string(),
        state: if is_missing { "missing" } else { volume.state.word() }.into(),
        origin: volume.id.origin,
        folder: folder.display().to_string(),
    }
}
