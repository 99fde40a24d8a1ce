//! Lists the files of revisions. Wiring.

use std::io::{self, Read};

use axum::Json;
use axum::extract::Path;
use tokio_util::io::{StreamReader, SyncIoBridge};

use narun_client::wire::releases::{FilesWanted, RevisionFile};
use narun_core::refusal::Refusal;
use narun_core::release::Blob;
use narun_describe::files::{of_mounted_file, of_mounted_folder, of_release};
use narun_engine::view::{RevisionView, ServiceView};
use narun_folders::release::{INDEX_LEN_MAX, Index};
use narun_spec::Source;
use narun_sys::blocking;

use super::find;
use crate::server::error::{ApiError, Params};
use crate::state::{ApiState, State};

/// `GET /v1/services/{name}/files`
pub(crate) async fn list(
    State(state): State<ApiState>,
    Path(name): Path<String>,
    Params(wanted): Params<FilesWanted>,
) -> Result<Json<Vec<RevisionFile>>, ApiError> {
    let view = state.node.view();
    let service = find(&view, &name)?;
    let revision = wanted.revision.as_deref().map_or(Ok(&service.current), |id| revision(service, id))?;
    let files = files_of(&state, revision).await?;
    Ok(Json(match &wanted.since {
        Some(id) => RevisionFile::changes(files_of(&state, self::revision(service, id)?).await?, files),
        None => files,
    }))
}

fn revision<'a>(service: &'a ServiceView, id: &str) -> Result<&'a RevisionView, Refusal> {
    let found = service.history.iter().find(|it| !it.is_released && (it.id == id || it.number.to_string() == id));
    found.ok_or_else(|| {
        Refusal::not_found(format!("the files of revision `{id}` of `{}` are not retained", service.name))
    })
}

async fn files_of(state: &ApiState, revision: &RevisionView) -> Result<Vec<RevisionFile>, Refusal> {
    let mut files = Vec::new();
    if let Some((image, release)) = revision.images.iter().find_map(|image| Some((image, image.release.as_ref()?))) {
        let index = release.built.as_ref().map_or(Blob { hash: image.hash, size: image.size }, |built| built.source);
        let listed = read(state, index, |content| {
            let mut bytes = Vec::new();
            content.take(INDEX_LEN_MAX).read_to_end(&mut bytes)?;
            Ok(of_release(&Index::decode(&bytes).map_err(io::Error::other)?))
        });
        files.extend(listed.await?);
    }
    let mounts = revision.spec.mounts.iter().filter(|mount| matches!(mount.source, Source::File(_)));
    for (mount, file) in mounts.zip(&revision.files) {
        let (path, content) = (mount.path.clone(), &file.content);
        let blob = Blob { hash: content.hash, size: content.size };
        match content.is_folder {
            true => files.extend(read(state, blob, move |archive| of_mounted_folder(&path, archive)).await?),
            false => files.push(of_mounted_file(path, blob, content.is_executable)),
        }
    }
    Ok(files)
}

/// Fetches a blob if necessary, and reads it in a thread.
async fn read(
    state: &ApiState,
    Blob { hash, size }: Blob,
    list: impl FnOnce(&mut dyn Read) -> io::Result<Vec<RevisionFile>> + Send + 'static,
) -> Result<Vec<RevisionFile>, Refusal> {
    let view = state.node.view();
    let holders = view.copies.of(&hash);
    let holders = view.nodes.iter().filter(|node| holders.contains(&node.name) && node.key != view.me.key);
    let content = state.blobs.read(hash, size, holders.map(|node| node.key).collect()).await?;
    let mut content = SyncIoBridge::new(StreamReader::new(content));
    let listed = blocking(move || list(&mut content)).await;
    listed.map_err(|error| Refusal::unavailable(format!("cannot read blob `{}`: {error}", hash.short())))
}
