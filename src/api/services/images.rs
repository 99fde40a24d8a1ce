//! The binaries, folders and container images of requests and responses. Wiring.

use std::time::Duration;

use futures::{StreamExt, TryStreamExt};

use narun_client::wire::{ImageRef, releases as wire};
use narun_core::ids::NodeKey;
use narun_core::image::Image;
use narun_core::platform::Platform;
use narun_core::refusal::Refusal;
use narun_core::release::{Blob, Built, PARTS_MAX, Release};
use narun_engine::view::View;

use crate::blobs::containers::forms::container_of;
use crate::state::ApiState;

/// How long to wait for a member to report the result of a build, or a layer. The ledger and the catalog can be faster.
const HEARD_WITHIN: Duration = Duration::from_secs(10);

/// How many blobs of a release are fetched at once.
const FETCHES_MAX: usize = 8;

pub(crate) fn images_of(asked: &[ImageRef]) -> Result<Vec<Image>, Refusal> {
    let mut images: Vec<Image> = Vec::with_capacity(asked.len());
    for image in asked {
        let platform = Platform::new(&image.os, &image.arch);
        if let Some(same) = images.iter().find(|other| other.platform == platform) {
            let (first, second) = (&same.file_name, &image.file_name);
            return Err(Refusal::invalid(format!(
                "`{first}` and `{second}` are both for {platform}: only one binary per platform is allowed"
            )));
        }
        images.push(image_of(image)?);
    }
    Ok(images)
}

pub(crate) fn image_of(asked: &ImageRef) -> Result<Image, Refusal> {
    let (platform, hash) = (Platform::new(&asked.os, &asked.arch), asked.hash.parse().map_err(Refusal::invalid)?);
    let release = asked.release.as_ref().map(release_of).transpose()?;
    Ok(match asked.container.as_deref().map(container_of).transpose()? {
        Some(container) if release.is_none() => Image::of_container(platform, container),
        container => {
            let (file_name, container) = (asked.file_name.clone(), container.map(Box::new));
            Image { platform, hash, size: asked.size, file_name, release, container }
        }
    })
}

fn release_of(asked: &wire::Release) -> Result<Release, Refusal> {
    if asked.parts.len() > PARTS_MAX {
        return Err(Refusal::invalid(format!("a release has at most {PARTS_MAX} parts")));
    }
    let blob = |blob: &wire::ReleaseBlob| {
        blob.hash.parse().map(|hash| Blob { hash, size: blob.size }).map_err(Refusal::invalid)
    };
    let built =
        |built: &wire::Built| blob(&built.source).map(|source| Built { source, command: built.command.clone() });
    Ok(Release {
        parts: asked.parts.iter().map(blob).collect::<Result<_, _>>()?,
        commit: asked.commit.clone(),
        built: asked.built.as_ref().map(built).transpose()?,
    })
}

/// Ensures that this node has an image's complete content, with the declared sizes. Another node may have it from an
/// earlier revision or a build.
pub(crate) async fn expect_image(state: &ApiState, image: &Image) -> Result<(), Refusal> {
    let blobs: Vec<Blob> = image.blobs().collect();
    let blobs = futures::stream::iter(blobs).map(Ok);
    blobs.try_for_each_concurrent(FETCHES_MAX, |blob| expect_blob(state, image, blob)).await
}

async fn expect_blob(state: &ApiState, image: &Image, Blob { hash, size }: Blob) -> Result<(), Refusal> {
    match state.blobs.size(hash).await? {
        Some(found) if found == size => return Ok(()),
        Some(found) => {
            return Err(Refusal::invalid(format!("`{}` has {found} bytes, expected {size}", image.file_name)));
        }
        None => {}
    }
    let holders = |view: &View| {
        let names = view.copies.of(&hash);
        let keys: Vec<NodeKey> =
            view.nodes.iter().filter(|node| names.contains(&node.name)).map(|node| node.key).collect();
        (!keys.is_empty()).then_some(keys)
    };
    let is_built = image.release.as_ref().is_some_and(|release| release.built.is_some());
    let within = if is_built || image.container.is_some() { HEARD_WITHIN } else { Duration::ZERO };
    let Ok(Some(holders)) = tokio::time::timeout(within, state.node.when(holders)).await else {
        let text = format!("the content of `{}`, blob `{}`, is not on this node", image.file_name, hash.short());
        return Err(Refusal::not_found(text).hint("upload it to this node before the deploy"));
    };
    // `read` stores the whole blob before it returns the stream.
    state.blobs.read(hash, size, holders).await.map(drop)
}
