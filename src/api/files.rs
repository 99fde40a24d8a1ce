//! Shared files: listing, storing, reading, deleting. Wiring.

use std::sync::Arc;

use axum::extract::Path;
use axum::response::Response;
use axum::{Extension, Json};

use narun_client::wire::{FileDeleted, FileDeletion, FileStored, NewFile, Part, SharedFile};
use narun_core::ids::{FileName, ServiceName};
use narun_core::refusal::Refusal;
use narun_describe::words::nearest;
use narun_engine::input::{self};
use narun_engine::view::{FileView, ServiceView, View};

use crate::access::caller::{Access, Subject};
use crate::blobs;
use crate::server::error::{ApiError, Body, Params};
use crate::server::pagination::{Next, part};
use crate::state::{ApiState, State};

/// `GET /v1/files`
pub(crate) async fn list(State(state): State<ApiState>, Params(asked): Params<Part>) -> (Next, Json<Vec<SharedFile>>) {
    let view = state.node.view();
    let (part, next) = part(&asked, &view.files, |file| file.name.as_str());
    (next, Json(part.into_iter().map(|file| shared(&view, file, &state.access)).collect()))
}

/// `POST /v1/files`: the content must already have been uploaded to this node
pub(crate) async fn add(
    State(state): State<ApiState>,
    Body(asked): Body<NewFile>,
) -> Result<(Extension<Subject>, Json<FileStored>), ApiError> {
    let new = new_file(&asked)?;
    let changed = state.node.put_file(new).await?;
    Ok((Extension(Subject(Some(asked.name.clone()))), Json(FileStored { name: asked.name, changed })))
}

/// `DELETE /v1/files/{name}`
pub(crate) async fn delete(
    State(state): State<ApiState>,
    Path(name): Path<String>,
    Params(FileDeletion { force }): Params<FileDeletion>,
) -> Result<Json<FileDeleted>, ApiError> {
    let file = FileName::new(&name).map_err(Refusal::invalid)?;
    let existed = state.node.delete_file(file, force).await?;
    Ok(Json(FileDeleted { name, existed }))
}

/// `GET /v1/files/{name}/content`: the file's content, or a folder's archive
pub(crate) async fn content(State(state): State<ApiState>, Path(name): Path<String>) -> Result<Response, ApiError> {
    let view = state.node.view();
    let file = view.files.iter().find(|file| file.name.as_str() == name).ok_or_else(|| {
        let refusal = Refusal::not_found(format!("no shared file `{name}`"));
        match nearest(&name, view.files.iter().map(|file| file.name.as_str())) {
            Some(near) => refusal.hint(format!("did you mean `{near}`?")),
            None => refusal.hint("`narun files list` lists the shared files"),
        }
    })?;
    blobs::give(&state, &view, file.content.hash, file.content.size, None).await
}

/// Validates a request to store a file.
pub(crate) fn new_file(asked: &NewFile) -> Result<input::NewFile, Refusal> {
    let services = |names: &Vec<String>| names.iter().map(|name| ServiceName::new(name)).collect::<Result<_, _>>();
    Ok(input::NewFile {
        name: FileName::new(&asked.name).map_err(Refusal::invalid)?,
        hash: asked.hash.parse().map_err(Refusal::invalid)?,
        size: asked.size,
        is_folder: asked.directory,
        is_executable: asked.executable,
        has_links: asked.links,
        original: asked.original_filename.clone(),
        service: None,
        services: asked.services.as_ref().map(services).transpose().map_err(Refusal::invalid)?,
    })
}

fn shared(view: &View, file: &FileView, access: &Access) -> SharedFile {
    let has_it = |service: &&Arc<ServiceView>| service.current.spec.files().any(|name| *name == file.name);
    SharedFile {
        name: file.name.to_string(),
        size: file.content.size,
        modified: file.content.at.to_string(),
        original_filename: file.original.clone(),
        digest: format!("blake3:{}", file.content.hash),
        directory: file.content.is_folder,
        executable: file.content.is_executable,
        used_by: crate::access::visibility::users(view, has_it, |outline| outline.files.contains(&file.name)),
        nodes: view.copies.of(&file.content.hash).iter().map(ToString::to_string).collect(),
        service: crate::access::visibility::visible(access, &file.service).pop(),
        services: crate::access::visibility::visible(access, &file.services),
    }
}
