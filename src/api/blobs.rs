//! The bytes of binaries on their way into the store, and out of it. Wiring.

use std::io;

use axum::Json;
use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::channel::mpsc;
use futures::{SinkExt, StreamExt};

use crate::blobs::limits::BLOB_LEN_MAX;
use crate::ids::{BlobHash, NodeKey};
use crate::node::engine::effect::{Refusal, RefusalCode};
use crate::node::engine::view::View;
use crate::spec::platform::{HEAD_LEN, detect};

use super::ApiState;
use super::error::{ApiError, invalid};
use super::wire::Blob;

/// How many pieces of an upload may wait for the disk. A piece is what the socket gave at once, at most some hundred KiB.
const PIECES_MAX: usize = 8;

/// `POST /v1/blobs`: the body is the content; the answer comes when it is durable. An upload that breaks leaves nothing
pub(super) async fn upload(State(state): State<ApiState>, body: Body) -> Result<Json<Blob>, ApiError> {
    let (pieces, content) = mpsc::channel(PIECES_MAX);
    let mut head = Vec::with_capacity(HEAD_LEN);
    let (stored, broken) = tokio::join!(state.blobs.import(content.boxed()), feed(body, pieces, &mut head));
    // The break is the cause of what the store then says.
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

/// Hands the body to the store piece by piece, and says why if that was not all of it. When the store gives up, the rest of the
/// body is read all the same: a client that still writes would never see the answer.
async fn feed(body: Body, mut pieces: mpsc::Sender<io::Result<Bytes>>, head: &mut Vec<u8>) -> Option<Refusal> {
    let mut stream = body.into_data_stream();
    let mut size = 0;
    while let Some(piece) = stream.next().await {
        let refusal = match piece {
            Ok(piece) => {
                size += piece.len() as u64;
                head.extend(piece.iter().take(HEAD_LEN - head.len()));
                if size <= BLOB_LEN_MAX {
                    // Fails only when the store has given up, and that is told by the store.
                    let _ = pieces.send(Ok(piece)).await;
                    continue;
                }
                Refusal::new(RefusalCode::Limit, format!("an upload has at most {BLOB_LEN_MAX} bytes"))
            }
            Err(error) => invalid(format!("the upload broke off after {size} bytes: {error}")),
        };
        let _ = pieces.send(Err(io::Error::other(refusal.message.clone()))).await;
        return Some(refusal);
    }
    None
}

/// `GET /v1/blobs/{hash}`: whether the blob is whole on this node
pub(super) async fn info(State(state): State<ApiState>, Path(hash): Path<String>) -> Result<Json<Blob>, ApiError> {
    let hash: BlobHash = hash.parse().map_err(invalid)?;
    match state.blobs.size(hash).await? {
        Some(size) => Ok(Json(Blob { hash: hash.to_string(), size, platforms: Vec::new(), no_program: None })),
        None => Err(Refusal::new(RefusalCode::NotFound, format!("blob `{}` is not on this node", hash.short())).into()),
    }
}

/// `GET /v1/blobs/{hash}/content`: the bytes of a binary that a service has; this node fetches them if it has to
pub(super) async fn content(State(state): State<ApiState>, Path(hash): Path<String>) -> Result<Response, ApiError> {
    let hash: BlobHash = hash.parse().map_err(invalid)?;
    let view = state.node.view();
    let images = view.services.iter().flat_map(|service| &service.history).flat_map(|revision| &revision.images);
    let Some(image) = images.into_iter().find(|image| image.hash == hash) else {
        return Err(Refusal::new(RefusalCode::NotFound, format!("no service has the binary `{}`", hash.short())).into());
    };
    give(&state, &view, hash, image.size, None).await
}

/// The content of a blob, from this node or the members that hold it; `author` has brought it, if that is known.
pub(super) async fn give(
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
    let headers = [(CONTENT_TYPE, "application/octet-stream".to_owned()), (CONTENT_LENGTH, size.to_string())];
    Ok((headers, Body::from_stream(content)).into_response())
}
