//! Volumes: listing and deleting. Wiring.

use std::collections::{BTreeMap, BTreeSet};

use axum::Json;
use axum::extract::{Path, State};
use futures::{StreamExt, stream};

use narun_client::wire::volumes::{DeletedVolume, Volume, VolumeDeletion, VolumesDeleted};
use narun_core::ids::{NodeName, ServiceName, VolumeId, VolumeName};
use narun_core::layout::Layout;
use narun_engine::effect::Response;
use narun_engine::input::{Request, WhichVolumes};
use narun_engine::view::{View, VolumeView};
use narun_node::usage::VolumeUsage;

use crate::ApiState;
use crate::server::error::{ApiError, Params, invalid};
use crate::services::{service_name, unexpected};

/// Number of services queried concurrently.
const ASKED_AT_ONCE: usize = 16;

/// `GET /v1/volumes`
pub(crate) async fn list(State(state): State<ApiState>) -> Json<Vec<Volume>> {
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
    Json(view.volumes.iter().map(told).collect())
}

/// `DELETE /v1/volumes/{service}`
pub(crate) async fn delete(
    State(state): State<ApiState>,
    Path(service): Path<String>,
    Params(asked): Params<VolumeDeletion>,
) -> Result<Json<VolumesDeleted>, ApiError> {
    let which = WhichVolumes {
        service: service_name(&service)?,
        index: asked.index,
        name: asked.volume.as_deref().map(VolumeName::new).transpose().map_err(invalid)?,
        node: asked.node.as_deref().map(NodeName::new).transpose().map_err(invalid)?,
        unused: asked.unused,
    };
    match state.node.request(Request::DeleteVolumes(which)).await? {
        Response::VolumesDeleted(volumes) => {
            let deleted = |(node, id): (NodeName, VolumeId)| DeletedVolume {
                volume: id.name.to_string(),
                instance: id.instance.to_string(),
                node: node.to_string(),
            };
            Ok(Json(VolumesDeleted { deleted: volumes.into_iter().map(deleted).collect() }))
        }
        other => Err(unexpected(&other).into()),
    }
}

fn told(view: &View, volume: &VolumeView, usage: Option<&VolumeUsage>) -> Volume {
    let node = view.nodes.iter().find(|node| node.key == volume.node_key);
    Volume {
        volume: volume.id.name.to_string(),
        instance: volume.id.instance.to_string(),
        service: volume.id.instance.service.to_string(),
        node: volume.node.to_string(),
        node_status: node.map_or("unknown", |node| node.status.word()).into(),
        size: usage.and_then(|usage| usage.used),
        limit: usage.and_then(|usage| usage.limit),
        since: volume.since.to_string(),
        state: volume.state.word().into(),
        origin: volume.id.origin,
        folder: Layout::new("").volume(&volume.id).display().to_string(),
    }
}
