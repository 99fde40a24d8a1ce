//! Pulls and loads container images. Wiring.
//!
//! The node that receives the request stores the layers as uploads. From then on they are like those of any deploy.

mod arrivals;
pub(crate) mod forms;
mod pull;

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::body::Body as Content;
use axum::response::Response;
use axum::{Extension, Json};
use futures::channel::mpsc;
use futures::{FutureExt, SinkExt, StreamExt};

use narun_client::wire::ErrorWords;
use narun_client::wire::containers::{Load, Pull, PullEvent, StoredImage};
use narun_core::image::Image;
use narun_core::oci::{Container, Reference};
use narun_core::refusal::Refusal;
use narun_describe::images::image_ref;
use narun_oci::archive::{self, Loaded};
use narun_oci::registry::Progress;

use self::arrivals::Arrivals;
use super::uploads::PIECE_WITHIN;
use crate::access::caller::{Detail, Subject};
use crate::names::service_name;
use crate::server::error::{ApiError, Body, Params};
use crate::server::stream::{Form, Piece};
use crate::state::{ApiState, Ending, State};
use pull::{LIMITS, Layers, Wanted};
pub(crate) use pull::{of_workflow, with_container};

/// How often a pull reports its progress.
const REPORT_EVERY: Duration = Duration::from_millis(200);

/// The maximum number of pieces of an archive that wait for its reader. A piece is at most a few hundred KiB.
const PIECES_MAX: usize = 8;

/// `POST /v1/image-pulls`: finds an image in the cluster or pulls it, and streams the progress
pub(crate) async fn pull(
    State(state): State<ApiState>,
    Extension(ending): Extension<Ending>,
    form: Form,
    Body(asked): Body<Pull>,
) -> Result<Response, ApiError> {
    let (reference, user) =
        (asked.image.parse().map_err(Refusal::invalid)?, asked.user.as_deref().map(service_name).transpose()?);
    check_naming(&state, asked.keep, "deploy the image, which pulls it")?;
    let wanted = Wanted { reference, user, kind: asked.kind, platforms: state.node.platforms().await? };
    let (progress, access) = (Arc::<Progress>::default(), state.access.clone());
    let reported = progress.clone();
    let work = async move {
        if !asked.keep {
            return wanted.resolve(&state, asked.refresh, &progress).await;
        }
        let images = wanted.pull(&state, &progress).await?;
        state.node.name_images(images.clone(), false).await?;
        state.note("name-image", wanted.reference.to_string(), String::new()).await;
        Ok(images)
    };
    let events = futures::stream::unfold(Some(work.boxed()), move |work| {
        let progress = reported.clone();
        async move {
            let mut work = work?;
            let result = tokio::time::timeout(REPORT_EVERY, &mut work).await.ok();
            let work = result.is_none().then_some(work);
            Some((Piece(None, event(&progress, result)), work))
        }
    });
    Ok(form.answer(events, (ending.0, access), |_| PullEvent::default()))
}

fn event(progress: &Progress, result: Option<Result<Vec<Image>, Refusal>>) -> PullEvent {
    let [done, total] = [&progress.done, &progress.total].map(|bytes| bytes.load(Ordering::Relaxed));
    let (images, error) = match result {
        None => (None, None),
        Some(Ok(images)) => (Some(images.iter().map(image_ref).collect()), None),
        Some(Err(Refusal { code, message, hint })) => {
            (None, Some(ErrorWords { code: code.word().into(), message, hint }))
        }
    };
    PullEvent { error, done, total, images }
}

/// The engine refuses the same, but only after the transfer.
fn check_naming(state: &ApiState, is_asked: bool, instead: &str) -> Result<(), Refusal> {
    if is_asked && !state.access.is_admin() {
        let text = "naming an image requires the role `admin`, because the name applies to everyone's deploys";
        return Err(Refusal::not_allowed(text).hint(instead));
    }
    Ok(())
}

/// `POST /v1/image-archives`: stores the images of an archive from `docker save`, podman, buildah or skopeo
pub(crate) async fn load(
    State(state): State<ApiState>,
    Params(asked): Params<Load>,
    body: Content,
) -> Result<(Extension<Subject>, Extension<Detail>, Json<Vec<StoredImage>>), ApiError> {
    let (pieces, content) = mpsc::channel(PIECES_MAX);
    let (stored, ()) = tokio::join!(store_archive(&state, &asked, content.boxed()), feed(body, pieces));
    let stored = stored?;
    let joined = |part: fn(&StoredImage) -> &str| stored.iter().map(part).collect::<Vec<_>>().join(" ");
    let (names, digests) = (joined(|image| &image.image), joined(|image| &image.digest));
    Ok((Extension(Subject(Some(names))), Extension(Detail(digests)), Json(stored)))
}

/// Reads the whole body even if its reader stops, because a client that is still writing would never see the response.
async fn feed(body: Content, mut pieces: mpsc::Sender<io::Result<bytes::Bytes>>) {
    let mut stream = body.into_data_stream().map(|piece| piece.map_err(io::Error::other));
    while let Some(piece) =
        tokio::time::timeout(PIECE_WITHIN, stream.next()).await.unwrap_or_else(|late| Some(Err(late.into())))
    {
        let is_last = piece.is_err();
        // Fails if the reader has stopped, which then reports the reason.
        let _ = pieces.send(piece).await;
        if is_last {
            break;
        }
    }
}

async fn store_archive(
    state: &ApiState,
    asked: &Load,
    content: narun_oci::Content,
) -> Result<Vec<StoredImage>, Refusal> {
    let name: Option<Reference> = asked.name.as_deref().map(str::parse).transpose().map_err(Refusal::invalid)?;
    check_naming(state, !asked.temporary, "`narun image load --temporary` loads it for one deploy")?;
    let (platforms, arrivals) = (state.node.platforms().await?, &state.feature::<Arrivals>());
    let _turn = arrivals.turn().await;
    let mut loaded = archive::load(content, platforms, Arc::new(Layers::none(state)), LIMITS).await?;
    if name.is_some() {
        loaded.dedup_by_key(|image| image.digest);
        let [only] = &mut loaded[..] else {
            return Err(Refusal::invalid(format!(
                "the archive has {} images, which cannot all get one name",
                loaded.len()
            )));
        };
        only.name = name;
    }
    let all = loaded.into_iter().map(|image| images_of(image, asked.temporary)).collect::<Result<Vec<_>, _>>()?;
    let mut stored = Vec::new();
    for images in all {
        pull::store_indexes(state, &images).await?;
        stored.push(StoredImage::of(&images.iter().map(image_ref).collect::<Vec<_>>()));
        match asked.temporary {
            true => arrivals.remember(images, None),
            false => state.node.name_images(images, true).await?,
        }
    }
    Ok(stored)
}

fn images_of(Loaded { name, digest, platforms }: Loaded, is_temporary: bool) -> Result<Vec<Image>, Refusal> {
    let name =
        name.ok_or_else(|| Refusal::invalid("an image in the archive has no name").hint("give it one with `--name`"))?;
    let name = if is_temporary { name.with_digest(digest) } else { name };
    let image = |(platform, (layers, config))| {
        Ok(Image::of_container(
            platform,
            Container::new(name.clone(), digest, layers, config).map_err(Refusal::invalid)?,
        ))
    };
    platforms.into_iter().map(image).collect()
}
