//! The files in volumes and in snapshots. Wiring.

use std::io;
use std::path::PathBuf;

use axum::Json;
use axum::body::Body;
use axum::extract::Path;
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use futures::{SinkExt, StreamExt, TryStreamExt, stream};

use narun_client::wire::states::{FileKind, SnapshotFormat};
use narun_client::wire::transfers::{FilesCopied, SnapshotFile, SnapshotFilesWanted, VolumeFilesWanted};
use narun_core::ids::{InstanceId, NodeKey};
use narun_core::refusal::{Refusal, RefusalCode};
use narun_engine::access::Intent;
use narun_engine::transfers::TransferRequest;
use narun_engine::view::{NodeStatus, VolumeState, VolumeView};
use narun_folders::exchange::inside;
use narun_node::volume_copy::{Pieces, VolumePath, Writing, produce};
use narun_snapshots::{Error, Kind, Listed, Snapshot};
use narun_sys::blocking;

use crate::server::error::{ApiError, Params};
use crate::state::{ApiState, State};
use crate::transfers::instance_id;

/// Maximum number of pieces of an upload that wait for the disk or another node. A piece is one socket read.
const PIECES_MAX: usize = 8;

/// `GET /v1/instances/{instance}/files`: a tar archive of a path in a volume
pub(crate) async fn download(
    State(state): State<ApiState>,
    Path(instance): Path<String>,
    Params(wanted): Params<VolumeFilesWanted>,
) -> Result<Response, ApiError> {
    let (node, from) = locate(&state, &instance_id(&instance)?, wanted).await?;
    respond(&state, state.volumes.read(node, from).await.map_err(refusal)?).await
}

/// `POST /v1/instances/{instance}/files`: unpacks a tar archive in a volume, or restores a path in it
pub(crate) async fn upload(
    State(state): State<ApiState>,
    Path(instance): Path<String>,
    Params(wanted): Params<VolumeFilesWanted>,
    body: Body,
) -> Result<Json<FilesCopied>, ApiError> {
    let (mut pieces, archive) = futures::channel::mpsc::channel(PIECES_MAX);
    let write = async {
        let (instance, keeps, snapshot) = (instance_id(&instance)?, wanted.keep, wanted.snapshot.clone());
        let (node, to) = locate(&state, &instance, wanted).await?;
        let transfers = state.node.transfer(TransferRequest::List).await?;
        if let Some(open) = transfers.iter().find(|it| it.instance == instance && it.stage.is_open()) {
            let text = format!("a {} of `{instance}` is in progress, and would discard the files", open.kind.word());
            return Err(Refusal::conflict(text));
        }
        let (how, content) = match snapshot {
            // Only the node supplies owners and attributes. A client could otherwise create set-user-ID files.
            Some(snapshot) => {
                drop(archive);
                transfer_of(&state, &snapshot, &to.path).await?
            }
            None => (Writing::Archive { keeps_replaced: keeps }, archive.boxed()),
        };
        let files = state.volumes.write(node, to, how, content).await.map_err(refusal)?;
        let mut later = state.node.transfer(TransferRequest::List).await?;
        later.retain(|it| it.instance == instance && transfers.iter().all(|earlier| earlier.id != it.id));
        if let Some(new) = later.first() {
            let text = format!("a {} of `{instance}` began during the copy, and may discard files", new.kind.word());
            return Err(Refusal::conflict(text).hint("copy them again once it has finished"));
        }
        Ok(files)
    };
    // The whole body is read even after a failure, because a client that is still writing would not see the response.
    let mut body = until_revoked(&state, body.into_data_stream().map_err(io::Error::other).boxed());
    let feed = async move {
        while let Some(piece) = body.next().await {
            let is_last = piece.is_err();
            // Fails only if the write has failed.
            let _ = pieces.send(piece).await;
            if is_last {
                break;
            }
        }
    };
    let (files, ()) = tokio::join!(write, feed);
    Ok(Json(FilesCopied { files: files? }))
}

/// A transfer of a path in the snapshot `ID` or `ID/VOLUME`.
async fn transfer_of(state: &ApiState, snapshot: &str, path: &str) -> Result<(Writing, Pieces), Refusal> {
    let (id, volume) = snapshot.split_once('/').map_or((snapshot, None), |(id, name)| (id, Some(name.to_owned())));
    let (snapshot, path) =
        open(state, id, &SnapshotFilesWanted { volume, path: path.to_owned(), format: None }).await?;
    if path.as_os_str().is_empty() {
        return Err(Refusal::invalid("the path names the whole volume").hint("restore the instance instead"));
    }
    snapshot.stat(&path)?;
    let how = Writing::Restore { owner: snapshot.owner()? };
    Ok((how, until_revoked(state, produce(move |sink| snapshot.send(&[path], sink).map_err(of_snapshot)))))
}

/// `GET /v1/snapshots/{id}/files`
pub(crate) async fn snapshot_files(
    State(state): State<ApiState>,
    Path(id): Path<String>,
    Params(wanted): Params<SnapshotFilesWanted>,
) -> Result<Json<Vec<SnapshotFile>>, ApiError> {
    let (snapshot, path) = open(&state, &id, &wanted).await?;
    let list = move || match snapshot.stat(&path)? {
        Listed { kind: Kind::Folder, .. } => snapshot.list(&path),
        file => Ok(vec![file]),
    };
    let listed = blocking(list).await;
    let file = |Listed { name, kind, size, mode, modified }| SnapshotFile {
        name: name.display().to_string(),
        kind: match kind {
            Kind::File => FileKind::File,
            Kind::Folder => FileKind::Directory,
            Kind::Link => FileKind::Link,
            Kind::Fifo => FileKind::Fifo,
        },
        size,
        mode: format!("{:04o}", mode & 0o7777),
        modified: modified.to_string(),
    };
    Ok(Json(listed.map_err(|error| refusal(of_snapshot(error)))?.into_iter().map(file).collect()))
}

/// `GET /v1/snapshots/{id}/content`
pub(crate) async fn snapshot_content(
    State(state): State<ApiState>,
    Path(id): Path<String>,
    Params(wanted): Params<SnapshotFilesWanted>,
) -> Result<Response, ApiError> {
    let format = wanted.format.clone().unwrap_or(SnapshotFormat::Tar);
    if let SnapshotFormat::Other(word) = &format {
        return Err(Refusal::invalid(format!(
            "invalid format `{}`: expected `tar`, `raw` or `narun`",
            word.escape_debug()
        ))
        .into());
    }
    let (snapshot, path) = open(&state, &id, &wanted).await?;
    let of = crate::snapshots::find(&state, &id, wanted.volume.as_deref())?.snapshot;
    let content = produce(move |sink| {
        let written = match format {
            SnapshotFormat::Raw => snapshot.read_file(&path, sink),
            SnapshotFormat::Narun if path.as_os_str().is_empty() => snapshot.send(&[], sink),
            SnapshotFormat::Narun => snapshot.send(&[path], sink),
            _ => snapshot.write_tar(&path, sink),
        };
        written.map_err(of_snapshot)
    });
    let mut response = respond(&state, content).await?;
    response.extensions_mut().insert(crate::access::caller::Subject(Some(format!("{} {}", of.volume, of.id))));
    Ok(response)
}

async fn open(state: &ApiState, id: &str, wanted: &SnapshotFilesWanted) -> Result<(Snapshot, PathBuf), Refusal> {
    let path = inside(wanted.path.as_ref()).map_err(Refusal::invalid)?;
    let source = crate::snapshots::find(state, id, wanted.volume.as_deref())?;
    state.node.transfer(TransferRequest::Authorize(source.snapshot.volume.instance.service.clone())).await?;
    state.authorize(Intent::UseVolume(source.snapshot.volume.clone())).await?;
    Ok((state.snapshots.open(&source).await?, path))
}

/// The one volume that a request names, preferring those that the instance uses.
async fn locate(
    state: &ApiState,
    instance: &InstanceId,
    VolumeFilesWanted { volume, node, path, .. }: VolumeFilesWanted,
) -> Result<(NodeKey, VolumePath), Refusal> {
    inside(path.as_ref()).map_err(Refusal::invalid)?;
    state.node.transfer(TransferRequest::Authorize(instance.service.clone())).await?;
    let view = state.node.view();
    let is_named = |one: &&VolumeView| {
        one.id.instance == *instance
            && volume.as_ref().is_none_or(|volume| volume == one.id.name.as_str())
            && node.as_ref().is_none_or(|node| node == one.node.as_str())
    };
    let states = [&[VolumeState::Used, VolumeState::Idle][..], &[VolumeState::Unused], &[VolumeState::Orphaned]];
    let in_states = |states: &[VolumeState]| -> Vec<&VolumeView> {
        view.volumes.iter().filter(is_named).filter(|one| states.contains(&one.state)).collect()
    };
    match &states.into_iter().map(in_states).find(|found| !found.is_empty()).unwrap_or_default()[..] {
        [] => Err(Refusal::not_found(format!("`{instance}` has no such volume"))
            .hint("volumes are created when the instance first starts; see `narun volume list`")),
        [one] if view.nodes.iter().any(|node| node.key == one.node_key && node.status == NodeStatus::Down) => {
            Err(Refusal::unavailable(format!("`{}` is on `{}`, which is down", one.id, one.node))
                .hint(format!("`narun volume restore {instance} --to DIR` copies its newest snapshot")))
        }
        [one] => {
            state.authorize(Intent::UseVolume(one.id.clone())).await?;
            Ok((one.node_key, VolumePath { volume: one.id.clone(), path }))
        }
        several => {
            let names: Vec<String> = several.iter().map(|one| format!("`{}` on `{}`", one.id, one.node)).collect();
            Err(Refusal::invalid(format!("several volumes match: {}", names.join(", ")))
                .hint("name the volume and its node"))
        }
    }
}

/// Responds with a stream. An error before its first byte becomes a refusal; a later one breaks the connection.
async fn respond(state: &ApiState, mut content: Pieces) -> Result<Response, ApiError> {
    let first = content.try_next().await.map_err(refusal)?;
    let content = until_revoked(state, stream::iter(first.map(Ok)).chain(content.fuse()).boxed());
    let headers = [(CONTENT_TYPE, "application/octet-stream"), (CONTENT_DISPOSITION, "attachment")];
    Ok((headers, Body::from_stream(content)).into_response())
}

/// Ends a stream with an error once the caller's token is revoked.
fn until_revoked(state: &ApiState, content: Pieces) -> Pieces {
    let ended = state.access.token.as_ref().map(|held| held.ended.clone()).unwrap_or_default();
    let content = content.take_until(ended.clone().cancelled_owned());
    let last = async move { ended.is_cancelled().then(|| Err(io::Error::other("the token is no longer valid"))) };
    content.chain(stream::once(last).filter_map(std::future::ready)).boxed()
}

fn of_snapshot(error: Error) -> io::Error {
    let kind = if matches!(error, Error::NoSuchPath(_)) { io::ErrorKind::NotFound } else { io::ErrorKind::Other };
    io::Error::new(kind, error)
}

fn refusal(error: io::Error) -> Refusal {
    let code = if error.kind() == io::ErrorKind::NotFound { RefusalCode::NotFound } else { RefusalCode::Unavailable };
    Refusal::new(code, format!("cannot copy the files: {error}"))
}
