//! The binaries of kept revisions, and the container images. Wiring.

use std::collections::BTreeMap;

use axum::Json;

use narun_client::wire::Image;
use narun_core::ids::{BlobHash, NodeName};
use narun_core::oci::PREFIX;
use narun_crdt::access::Named;
use narun_engine::blobs::containers::ListedImage;
use narun_engine::view::View;

use crate::access::caller::Access;
use crate::server::error::ApiError;
use crate::state::{ApiState, State};

/// `GET /v1/images`
pub(crate) async fn list(State(state): State<ApiState>) -> Result<Json<Vec<Image>>, ApiError> {
    let containers = state.node.images().await?;
    let view = state.node.view();
    let containers = containers.into_iter().filter_map(|listed| container_row(&view, &state.access, listed));
    Ok(Json(images(&view).into_iter().chain(containers).collect()))
}

/// `None` if only names outside the caller's scope have the image.
fn container_row(view: &View, access: &Access, listed: ListedImage) -> Option<Image> {
    let ListedImage { image, since, used_by, is_named } = listed;
    let used_by: Vec<String> =
        used_by.iter().map(ToString::to_string).filter(|name| access.covers(Named::Service, name)).collect();
    let container = image.container.as_ref().filter(|_| is_named || !used_by.is_empty())?;
    let has_all = |node: &&NodeName| container.blobs().all(|blob| view.copies.of(&blob.hash).contains(node));
    Some(Image {
        object_name: format!("{PREFIX}{}", container.reference),
        size: container.layers.iter().fold(0, |sum, layer| sum.saturating_add(layer.blob.size)),
        modified: since.to_string(),
        tag: container.reference.tag().unwrap_or_default().to_owned(),
        os: image.platform.os.clone(),
        arch: image.platform.arch.clone(),
        digest: container.digest.to_string(),
        nodes: view.copies.of(&image.hash).iter().filter(has_all).map(ToString::to_string).collect(),
        copies_wanted: view.copies.wanted,
        used_by,
    })
}

/// The binaries, sorted by object name. An image that several revisions share has the time of the earliest.
pub(crate) fn images(view: &View) -> Vec<Image> {
    let mut images: BTreeMap<(String, BlobHash), Image> = BTreeMap::new();
    for service in view.services.iter() {
        for revision in service.history.iter().rev().filter(|revision| !revision.is_released) {
            for image in revision.images.iter().filter(|image| image.is_binary()) {
                let object_name = image.object_name(&service.name, &revision.spec.tag);
                let row = images.entry((object_name.clone(), image.hash)).or_insert_with(|| Image {
                    object_name,
                    size: image.size,
                    modified: revision.at.to_string(),
                    tag: revision.spec.tag.clone(),
                    os: image.platform.os.clone(),
                    arch: image.platform.arch.clone(),
                    digest: format!("blake3:{}", image.hash),
                    nodes: view.copies.of(&image.hash).iter().map(ToString::to_string).collect(),
                    copies_wanted: view.copies.wanted,
                    used_by: Vec::new(),
                });
                let name = service.name.to_string();
                if !row.used_by.contains(&name) {
                    row.used_by.push(name);
                }
            }
        }
    }
    images.into_values().collect()
}
