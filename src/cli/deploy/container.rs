//! Has the node pull or load container images, and shows the progress. Wiring.

use std::path::Path;

use futures::{StreamExt, TryStreamExt};

use narun_client::Client;
use narun_client::wire::ImageRef;
use narun_client::wire::containers::{Load, Pull, PullKind, StoredImage};
use narun_core::feature::Feature;
use narun_core::ids::ServiceName;
use narun_core::oci::Reference;
use narun_spec::{RunMode, ServiceSpec};
use narun_sys::pipe::written_by;

use crate::console::failure::Failure;
use crate::console::output::note;
use crate::console::progress::Progress;
use crate::console::words;
use crate::local::input_file::shown;

/// The specification's `image` for each platform, or nothing if it has none. `refresh` resolves its tag again.
pub(crate) async fn pull(client: &Client, spec: &ServiceSpec, refresh: bool) -> Result<Vec<ImageRef>, Failure> {
    let kind = PullKind::of(matches!(spec.mode, RunMode::Job(_)));
    match &spec.container.image {
        Some(reference) => pull_for(client, reference, (&spec.name, kind), refresh).await,
        None => Ok(Vec::new()),
    }
}

/// An image for the service, job or workflow `user`.
pub(crate) async fn pull_for(
    client: &Client,
    reference: &Reference,
    (user, kind): (&ServiceName, PullKind),
    refresh: bool,
) -> Result<Vec<ImageRef>, Failure> {
    let (image, user) = (reference.to_string(), Some(user.to_string()));
    follow(client, &Pull { image, user, kind, refresh, keep: false }).await
}

pub(crate) async fn follow(client: &Client, pull: &Pull) -> Result<Vec<ImageRef>, Failure> {
    check_node(client).await?;
    let (mut events, mut shown) = (client.pull(pull).await?, None::<(Progress, u64)>);
    let result = loop {
        let event = match events.try_next().await {
            Ok(Some(event)) => event,
            Ok(None) => break Err(Failure::failed("the node ended the pull without a result")),
            Err(error) => break Err(error.into()),
        };
        if event.total > 0 {
            let (progress, done) = shown.get_or_insert_with(|| {
                note(format!("pulling `{}`: {}", pull.image, words::size(event.total)));
                (Progress::new(&pull.image, event.total), 0)
            });
            // A layer that is downloaded again counts once.
            progress.sent(event.done.saturating_sub(*done) as usize);
            *done = event.done.max(*done);
        }
        if let Some(images) = event.images {
            break Ok(images);
        }
    };
    shown.iter().for_each(|(progress, _)| progress.done());
    result
}

/// Loads the only image of an archive for one deploy. Returns `name` with the image's digest.
pub(crate) async fn load(client: &Client, archive: &Path, name: &Reference) -> Result<Reference, Failure> {
    let stored = send(client, archive, &Load { name: Some(name.to_string()), temporary: true }).await?;
    stored.first().map_or("", |stored| &stored.image).parse().map_err(Failure::failed)
}

/// Sends an archive, or standard input for `-`.
pub(crate) async fn send(client: &Client, archive: &Path, how: &Load) -> Result<Vec<StoredImage>, Failure> {
    let name = shown(archive);
    let unreadable = |error: std::io::Error| Failure::failed(format!("cannot read {name}: {error}"));
    let file = (archive != Path::new("-")).then(|| std::fs::File::open(archive)).transpose().map_err(unreadable)?;
    let metadata = file.as_ref().map(std::fs::File::metadata).transpose().map_err(unreadable)?;
    if metadata.as_ref().is_some_and(std::fs::Metadata::is_dir) {
        return Err(Failure::failed(format!("{name} is a directory, expected an archive"))
            .hint("for an OCI layout, use `tar -C DIR -c . | narun image load --name NAME`"));
    }
    check_node(client).await?;
    let progress = match metadata.filter(std::fs::Metadata::is_file) {
        Some(metadata) => Progress::new(&name, metadata.len()),
        None => Progress::open_ended(&name),
    };
    let content = written_by(move |sink| match file {
        Some(mut file) => std::io::copy(&mut file, sink).map(drop),
        None => std::io::copy(&mut std::io::stdin(), sink).map(drop),
    });
    let counter = progress.clone();
    let stored = client.load_images(how, content.inspect_ok(move |bytes| counter.sent(bytes.len())).boxed()).await;
    progress.done();
    Ok(stored?)
}

async fn check_node(client: &Client) -> Result<(), Failure> {
    match Feature::Containers.is_in(&client.version().await?.version) {
        true => Ok(()),
        false => Err(Failure::failed("the node runs a version of narun without container images")
            .hint("upgrade all nodes first")),
    }
}
