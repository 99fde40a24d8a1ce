//! Pulls images from a registry. Shell.
//!
//! `session` sends the requests. This module selects platforms, verifies everything against the digest that a name
//! resolved to, and retries.

mod challenge;
mod download;
mod failure;
mod session;
mod transfer;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::{FutureExt, StreamExt, TryStreamExt};
use reqwest::Method;
use reqwest::header::{ACCEPT, HeaderMap, HeaderValue};
use tokio_util::io::{StreamReader, SyncIoBridge};

use narun_core::image::Image;
use narun_core::oci::{Container, Digest, Layer, Reference};
use narun_core::platform::Platform;
use narun_core::refusal::Refusal;

use crate::documents::{DEPTH_MAX, DOCUMENT_LEN_MAX, Described, Descriptor, Manifest, Selection, parse};
use crate::layer::{Hashed, Importer, digest_of, mismatch};
use crate::{Limits, Store, in_thread};
use failure::Failure;
use session::Session;
use transfer::{Cancel, Transfer};

const MANIFEST_TYPES: &str = "application/vnd.oci.image.index.v1+json, application/vnd.oci.image.manifest.v1+json, \
    application/vnd.docker.distribution.manifest.list.v2+json, application/vnd.docker.distribution.manifest.v2+json";

/// How many layers are downloaded at once, as in Docker. Each takes a thread.
const DOWNLOADS_MAX: usize = 3;

/// The maximum number of manifests that one pull requests. Each may count against a rate limit.
const MANIFESTS_MAX: usize = 32;

/// How to use a registry.
#[derive(Clone, Default)]
pub struct Access {
    /// The user name and the password.
    pub account: Option<(String, String)>,
    /// Whether to use HTTP without TLS.
    pub is_plain_http: bool,
}

/// The progress of a pull, in compressed bytes. Layers that the cluster has do not count.
#[derive(Default, Debug)]
pub struct Progress {
    pub done: AtomicU64,
    pub total: AtomicU64,
}

/// An image that a registry has.
pub struct Repository {
    session: Arc<Session>,
    access: Access,
    /// Its name in that registry.
    source: Reference,
    digest: Digest,
}

/// An image for one platform whose layers are yet to be stored.
struct Planned {
    described: Described,
    layers: Vec<Descriptor>,
}

/// Repeats a request while its failures may be temporary.
async fn patiently<T, F: Future<Output = Result<T, Failure>>>(mut request: impl FnMut() -> F) -> Result<T, Failure> {
    let mut failures = 0;
    loop {
        match request().await {
            Err(failure) if let Some(pause) = failure.pause(failures) => tokio::time::sleep(pause).await,
            result => return result,
        }
        failures += 1;
    }
}

fn accepting_manifests() -> HeaderMap {
    HeaderMap::from_iter([(ACCEPT, HeaderValue::from_static(MANIFEST_TYPES))])
}

/// The digest that a name has now. Docker Hub does not count `HEAD` against its rate limit. A name with a digest is
/// requested too, because that proves the right to the image.
async fn resolve(session: &Session, source: &Reference) -> Result<Digest, Failure> {
    let name = source.digest().map_or_else(|| source.tag().unwrap_or_default().to_owned(), |it| it.to_string());
    let path = format!("manifests/{name}");
    let stated = match session.send(Method::HEAD, &path, accepting_manifests()).await {
        Ok(head) => {
            source.digest().or_else(|| head.headers().get("docker-content-digest")?.to_str().ok()?.parse().ok())
        }
        // The server may not know the method, and only a body has its reason.
        Err(Failure::Status(400..=499 | 501, _)) => None,
        Err(failure) => return Err(failure),
    };
    if let Some(digest) = stated {
        return Ok(digest);
    }
    let manifest = session.fetch(&path, accepting_manifests(), DOCUMENT_LEN_MAX).await?;
    Ok(source.digest().unwrap_or_else(|| digest_of(&manifest)))
}

impl Repository {
    /// Finds the image with this name. A registry on loopback may use plain HTTP without being configured so.
    pub async fn open(source: &Reference, access: &Access) -> Result<Self, Refusal> {
        let mut opened = Self::open_with(source, access, access.is_plain_http).await;
        if source.is_on_loopback()
            && !access.is_plain_http
            && matches!(opened, Err(Failure::Unreachable(_) | Failure::NoTls))
        {
            opened = Self::open_with(source, access, true).await;
        }
        opened.map_err(|failure| failure.refusal(source, access))
    }

    async fn open_with(source: &Reference, access: &Access, is_plain_http: bool) -> Result<Self, Failure> {
        let session = Arc::new(Session::new(source, access.account.as_ref(), is_plain_http).await?);
        let digest = patiently(|| resolve(&session, source)).await?;
        Ok(Self { session, access: access.clone(), source: source.clone(), digest })
    }

    fn refusal(&self, failure: Failure) -> Refusal {
        failure.refusal(&self.source, &self.access)
    }

    pub fn digest(&self) -> Digest {
        self.digest
    }

    /// Stores the image's layers, for those of `platforms` that it has. The result is called `name`.
    pub async fn pull(
        &self,
        name: &Reference,
        platforms: &BTreeSet<Platform>,
        (store, limits): (Arc<dyn Store>, Limits),
        progress: &Arc<Progress>,
    ) -> Result<Vec<Image>, Refusal> {
        let plans = self.plan(platforms).await.map_err(|failure| self.refusal(failure))?;
        let needed = plans.iter().flat_map(|plan| plan.described.diff_ids.iter().copied().zip(plan.layers.clone()));
        let needed: BTreeMap<Digest, Descriptor> = needed.collect();
        let (mut layers, mut missing) = (BTreeMap::new(), Vec::new());
        for (diff_id, descriptor) in needed {
            match stored_layer(&*store, diff_id).await {
                Some(layer) => drop(layers.insert(diff_id, layer)),
                None => missing.push((diff_id, descriptor)),
            }
        }
        let total = missing.iter().fold(0_u64, |sum, (_, descriptor)| sum.saturating_add(descriptor.size));
        progress.total.store(total, Ordering::Relaxed);
        progress.done.store(0, Ordering::Relaxed);
        let importer = Arc::new(Importer::new(store, limits));
        let downloads: Vec<_> =
            missing.iter().map(|(id, it)| self.download(*id, it, &importer, progress).boxed()).collect();
        let mut downloads = futures::stream::iter(downloads).buffer_unordered(DOWNLOADS_MAX);
        while let Some(layer) = downloads.try_next().await.map_err(|failure| self.refusal(failure))? {
            layers.insert(layer.diff_id, layer);
        }
        let image = |Planned { described: Described { platform, diff_ids, config }, .. }| {
            let layers = diff_ids.iter().map(|id| layers[id]).collect();
            let container = Container::new(name.clone(), self.digest, layers, config).map_err(Refusal::invalid)?;
            Ok(Image::of_container(platform, container))
        };
        plans.into_iter().map(image).collect()
    }

    /// Reads the manifests and configurations, so that an unusable image is refused before any layer is downloaded.
    async fn plan(&self, platforms: &BTreeSet<Platform>) -> Result<Vec<Planned>, Failure> {
        let (mut selection, mut plans) = (Selection::new(platforms), Vec::<Planned>::new());
        let (mut open, mut requests) = (VecDeque::from([(self.digest, 1, true)]), 0);
        while let Some((digest, depth, must_be_image)) = open.pop_front() {
            requests += 1;
            if requests > MANIFESTS_MAX || depth > DEPTH_MAX {
                return Err(Refusal::invalid("its index has too many manifests, or is nested too deeply").into());
            }
            let manifest: Manifest = parse("manifest", &self.document("the manifest", "manifests", digest).await?)?;
            if let Some(entries) = manifest.manifests {
                for entry in selection.entries(entries) {
                    open.push_back((entry.digest()?, depth + 1, entry.has_platform()));
                }
                continue;
            }
            let config = match manifest.config() {
                // An index may also list signatures and bills of materials.
                Err(_) if !must_be_image => continue,
                config => config?.digest()?,
            };
            let described = Described::parse(&self.document("the configuration", "blobs", config).await?)?;
            let is_new = plans.iter().all(|plan| plan.described.platform != described.platform);
            if selection.accepts(&described.platform) && is_new {
                described.check()?;
                let layers = manifest.layers.unwrap_or_default();
                if layers.len() != described.diff_ids.len() {
                    return Err(Refusal::invalid(
                        "its manifest and its configuration list different numbers of layers",
                    )
                    .into());
                }
                plans.push(Planned { described, layers });
            }
        }
        plans.sort_by(|one, other| one.described.platform.cmp(&other.described.platform));
        if plans.is_empty() { Err(selection.nothing_found().into()) } else { Ok(plans) }
    }

    /// The verified content of a manifest or a configuration. `kind` is its directory in the repository.
    async fn document(&self, what: &str, kind: &str, digest: Digest) -> Result<Vec<u8>, Failure> {
        let path = format!("{kind}/{digest}");
        let headers = || if kind == "manifests" { accepting_manifests() } else { HeaderMap::new() };
        let bytes = patiently(|| self.session.fetch(&path, headers(), DOCUMENT_LEN_MAX)).await?;
        match digest_of(&bytes) {
            found if found == digest => Ok(bytes),
            found => Err(mismatch(what, found, digest).into()),
        }
    }

    async fn download(
        &self,
        diff_id: Digest,
        descriptor: &Descriptor,
        importer: &Arc<Importer>,
        progress: &Arc<Progress>,
    ) -> Result<Layer, Failure> {
        let (digest, size, importer) = (descriptor.digest()?, descriptor.size, importer.clone());
        let transfer = Transfer::new(progress.clone());
        let _cancel = Cancel(transfer.clone());
        let source = SyncIoBridge::new(StreamReader::new(download::start(&self.session, digest).await?));
        in_thread(move || Ok(transfer.store(source, (digest, size), diff_id, &importer))).await?
    }
}

/// A stored blob whose content has this digest.
async fn stored_layer(store: &dyn Store, diff_id: Digest) -> Option<Layer> {
    let (blob, content) = store.find(diff_id).await?;
    let mut content = Hashed::new(SyncIoBridge::new(StreamReader::new(content)));
    let found = in_thread(move || Ok(content.finish().ok().map(|digest| (digest, content.len)))).await.ok()??;
    (found == (diff_id, blob.size)).then_some(Layer { blob, diff_id })
}
