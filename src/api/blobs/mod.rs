//! Upload and download of blobs. Wiring.

pub(crate) mod containers;
mod image_names;
pub(crate) mod images;
pub(crate) mod stores;
pub(crate) mod uploads;

use std::io;

use axum::Json;
use axum::body::{Body, HttpBody};
use axum::extract::Path;
use axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::channel::mpsc;
use futures::{SinkExt, StreamExt};

use narun_blobs::limits::BLOB_LEN_MAX;
use narun_client::wire::Blob;
use narun_core::ids::{BlobHash, NodeKey};
use narun_core::refusal::Refusal;
use narun_engine::view::View;
use narun_spec::platform::{HEAD_LEN, detect};

use crate::server::error::ApiError;
use crate::state::{ApiState, State};

/// Maximum number of upload chunks waiting for the disk. A chunk is one socket read, at most a few hundred KiB.
const PIECES_MAX: usize = 8;

/// `POST /v1/blobs`: stores the request body and responds once it is durable. An interrupted upload leaves nothing
/// behind
pub(crate) async fn upload(State(state): State<ApiState>, body: Body) -> Result<Json<Blob>, ApiError> {
    if HttpBody::size_hint(&body).lower() > BLOB_LEN_MAX {
        return Err(too_large().into());
    }
    let (pieces, content) = mpsc::channel(PIECES_MAX);
    let mut head = Vec::with_capacity(HEAD_LEN);
    let (stored, broken) = tokio::join!(state.blobs.import(content.boxed()), feed(body, pieces, &mut head));
    // If the body failed, the store's error is only a consequence.
    if let Some(refusal) = broken {
        return Err(refusal.into());
    }
    let (hash, size) = stored?;
    let (platforms, no_program) = match detect(&head) {
        Ok(found) => (found.platforms.iter().map(ToString::to_string).collect(), None),
        Err(why) => (Vec::new(), Some(why.to_string())),
    };
    Ok(Json(Blob { hash: hash.to_string(), size, platforms, no_program }))
}

fn too_large() -> Refusal {
    Refusal::limit(format!("the upload is too large: the limit is {BLOB_LEN_MAX} bytes"))
}

/// Streams the body to the store, and returns the error if the body was incomplete. If the store fails, the rest of the
/// body is still read, because a client that is still writing would never see the response.
async fn feed(body: Body, mut pieces: mpsc::Sender<io::Result<Bytes>>, head: &mut Vec<u8>) -> Option<Refusal> {
    let mut stream = body.into_data_stream();
    let mut size = 0;
    while let Some(piece) = stream.next().await {
        let refusal = match piece {
            Ok(piece) => {
                size += piece.len() as u64;
                head.extend(piece.iter().take(HEAD_LEN - head.len()));
                if size <= BLOB_LEN_MAX {
                    // Fails only if the store has failed, which the store reports itself.
                    let _ = pieces.send(Ok(piece)).await;
                    continue;
                }
                too_large()
            }
            Err(error) => Refusal::invalid(format!("the upload was interrupted after {size} bytes: {error}")),
        };
        let _ = pieces.send(Err(io::Error::other(refusal.message.clone()))).await;
        return Some(refusal);
    }
    None
}

/// `GET /v1/blobs/{hash}`: whether this node has the complete blob
pub(crate) async fn info(State(state): State<ApiState>, Path(hash): Path<String>) -> Result<Json<Blob>, ApiError> {
    let hash: BlobHash = hash.parse().map_err(Refusal::invalid)?;
    match state.blobs.size(hash).await? {
        Some(size) => Ok(Json(Blob { hash: hash.to_string(), size, platforms: Vec::new(), no_program: None })),
        None => Err(Refusal::not_found(format!("blob `{}` is not on this node", hash.short())).into()),
    }
}

/// `GET /v1/blobs/{hash}/content`: the content of a service's binary, which this node fetches if necessary
pub(crate) async fn content(State(state): State<ApiState>, Path(hash): Path<String>) -> Result<Response, ApiError> {
    let hash: BlobHash = hash.parse().map_err(Refusal::invalid)?;
    let view = state.node.view();
    let images = view.services.iter().flat_map(|service| &service.history).flat_map(|revision| &revision.images);
    let images = images.chain(view.workflows.iter().flat_map(|workflow| &workflow.file.images));
    let Some(image) = images.flat_map(|image| image.blobs()).find(|blob| blob.hash == hash) else {
        return Err(Refusal::not_found(format!("no service has the binary `{}`", hash.short())).into());
    };
    give(&state, &view, hash, image.size, None).await
}

/// Responds with the content of a blob, from this node or from members that hold it. `author` is the node that it was
/// uploaded to, if known.
pub(crate) async fn give(
    state: &ApiState,
    view: &View,
    hash: BlobHash,
    size: u64,
    author: Option<NodeKey>,
) -> Result<Response, ApiError> {
    let holders = view.copies.of(&hash);
    let holders = view.nodes.iter().filter(|node| holders.contains(&node.name)).map(|node| node.key);
    let from = holders.chain(author).filter(|node| *node != view.me.key).collect();
    let content = state.blobs.read(hash, size, from).await?;
    let ended = state.access.token.as_ref().map(|held| held.ended.clone()).unwrap_or_default();
    // The response is then shorter than its declared length, which clients report as an error.
    let content = content.take_until(ended.cancelled_owned());
    let headers = [(CONTENT_TYPE, "application/octet-stream".to_owned()), (CONTENT_LENGTH, size.to_string())];
    Ok((headers, Body::from_stream(content)).into_response())
}

#[cfg(test)]
mod tests {
    use super::BLOB_LEN_MAX;
    use crate::testing::{Api, revised, view};

    #[tokio::test]
    async fn an_oversized_upload_is_refused_by_its_declared_length() {
        let api = Api::start(view(), revised).await;
        let head = format!("POST /v1/blobs HTTP/1.0\r\nhost: n\r\ncontent-length: {}\r\n\r\n", BLOB_LEN_MAX + 1);
        let (status, answer) = api.raw(&head).await;
        assert_eq!(status, 429, "{answer}");
    }
}
