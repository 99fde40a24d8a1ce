//! Incremental uploads, which send only what the node lacks. Wiring.
//!
//! The client sends the manifest, and the node responds with the missing parts. The client sends those and gets the
//! same kind of response. After an interruption the client resends the manifest; parts that had arrived are kept.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::Path;
use futures::TryStreamExt;
use tokio::io::AsyncRead;
use tokio::sync::Mutex;
use tokio_util::io::StreamReader;

use narun_blobs::frames;
use narun_blobs::manifest::{MANIFEST_LEN_MAX, Manifest};
use narun_blobs::part::{Part, PortionOutcome};
use narun_blobs::store::BlobError;
use narun_blobs::swarm::Portion;
use narun_client::wire::stores::{Missing, Upload};
use narun_core::ids::BlobHash;
use narun_core::refusal::Refusal;

use crate::server::error::ApiError;
use crate::state::{ApiState, State};

/// How long an upload waits for its content to start.
const CONTENT_WITHIN: Duration = Duration::from_secs(60);

/// Timeout for one piece: a megabyte at 16 kbit/s. A client that has vanished holds its part for this long.
pub(super) const PIECE_WITHIN: Duration = Duration::from_secs(600);

/// Maximum number of uploads waiting for content. Each holds a file and a manifest.
const WAITING_MAX: usize = 256;

/// How many pieces of one upload are verified and written while the next one is read.
const PIECES_AT_ONCE: usize = 4;

/// The incremental uploads in progress on this node.
#[derive(Default)]
pub(crate) struct Uploads {
    /// Uploads between their two requests, by blob hash and a random number.
    waiting: Mutex<BTreeMap<(BlobHash, u64), Arc<Part>>>,
}

/// `POST /v1/uploads`: starts or resumes an incremental upload, as the CLI does; the body is the blob's manifest
pub(crate) async fn begin(State(state): State<ApiState>, body: Body) -> Result<Json<Upload>, ApiError> {
    let bytes = axum::body::to_bytes(body, MANIFEST_LEN_MAX).await;
    let manifest = bytes.ok().and_then(|bytes| Manifest::decode(&bytes));
    let manifest = manifest
        .ok_or_else(|| Refusal::invalid("the body is not a manifest").hint("`POST /v1/blobs` accepts plain content"))?;
    let hash = manifest.hash();
    let Some(part) = state.blobs.open_part(manifest).await? else { return Ok(Json(Upload::default())) };
    let upload = progress(&state, part.clone()).await?;
    if !upload.missing.is_empty() {
        let (uploads, key) = (state.feature::<Uploads>(), (hash, getrandom::u64().unwrap_or_default()));
        let shared = uploads.clone();
        let mut waiting = shared.waiting.lock().await;
        if waiting.len() >= WAITING_MAX {
            return Err(Refusal::limit(format!("too many pending uploads: the limit is {WAITING_MAX}")).into());
        }
        waiting.insert(key, part);
        tokio::spawn(async move {
            tokio::time::sleep(CONTENT_WITHIN).await;
            uploads.waiting.lock().await.remove(&key);
        });
    }
    Ok(Json(upload))
}

/// `POST /v1/uploads/{hash}`: sends the parts that were reported missing
pub(crate) async fn content(
    State(state): State<ApiState>,
    Path(hash): Path<String>,
    body: Body,
) -> Result<Json<Upload>, ApiError> {
    let hash: BlobHash = hash.parse().map_err(Refusal::invalid)?;
    let part =
        state.feature::<Uploads>().waiting.lock().await.extract_if((hash, 0)..=(hash, u64::MAX), |_, _| true).next();
    let mut reader = StreamReader::new(body.into_data_stream().map_err(io::Error::other));
    let received = match part {
        Some((_, part)) => receive(&part, &mut reader).await.map(|()| part),
        None => Err(Refusal::not_found(format!("no upload of `{}` is in progress", hash.short()))),
    };
    // Drain the body: a client that is still writing would never see the response.
    let _ = tokio::time::timeout(CONTENT_WITHIN, tokio::io::copy(&mut reader, &mut tokio::io::sink())).await;
    Ok(Json(progress(&state, received?).await?))
}

async fn receive(part: &Arc<Part>, reader: &mut (impl AsyncRead + Unpin)) -> Result<(), Refusal> {
    let mut accepting = VecDeque::new();
    let ended = loop {
        let next = tokio::time::timeout(PIECE_WITHIN, next_portion(part, reader)).await;
        match next.unwrap_or_else(|late| Err(late.into())) {
            Ok(Some((portion, bytes))) => accepting.push_back(part.accept(portion, bytes)),
            Ok(None) => break Ok(()),
            Err(error) => break Err(Refusal::invalid(format!("the upload was interrupted: {error}"))),
        }
        if accepting.len() >= PIECES_AT_ONCE
            && let Some(oldest) = accepting.pop_front()
        {
            check(oldest.await)?;
        }
    };
    for piece in accepting {
        check(piece.await)?;
    }
    ended
}

fn check(accepted: Result<PortionOutcome, BlobError>) -> Result<(), Refusal> {
    match accepted.map_err(Refusal::unavailable)? {
        PortionOutcome::Stored | PortionOutcome::Unclear => Ok(()),
        PortionOutcome::Wrong => Err(Refusal::conflict("the file changed while it was being uploaded")
            .hint("try again when the file is completely written")),
    }
}

async fn next_portion(part: &Part, reader: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<(Portion, Vec<u8>)>> {
    let Some(portion) = frames::read::<Portion>(reader).await? else { return Ok(None) };
    let bytes = frames::read_portion(reader, &portion, part.manifest().size()).await?;
    Ok(Some((portion, bytes)))
}

/// The missing parts. If there are none, the blob is made durable first.
async fn progress(state: &ApiState, part: Arc<Part>) -> Result<Upload, Refusal> {
    let missing = part.missing();
    if missing.is_empty() {
        state.blobs.finish(part).await?;
    }
    Ok(Upload { missing: missing.into_iter().map(|Portion { piece, ranges }| Missing { piece, ranges }).collect() })
}
