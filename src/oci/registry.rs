//! Pulls images from a registry. Shell.
//!
//! `oci-client` sends the requests: it handles basic and token authentication, and follows redirects without passing
//! credentials to other hosts. This module selects platforms, verifies everything against the digest that a name
//! resolved to, and retries.

mod failure;
mod transfer;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::{FutureExt, StreamExt, TryStreamExt};
use oci_client::client::{ClientConfig, ClientProtocol};
use oci_client::errors::OciDistributionError;
use oci_client::secrets::RegistryAuth;
use oci_client::{Client, RegistryOperation};
use tokio_util::io::{StreamReader, SyncIoBridge};

use narun_core::image::Image;
use narun_core::oci::{Container, DOCKER_HUB, Digest, Layer, Reference};
use narun_core::platform::Platform;
use narun_core::refusal::Refusal;

use crate::documents::{DEPTH_MAX, DOCUMENT_LEN_MAX, Described, Descriptor, Manifest, Selection, parse};
use crate::layer::{Hashed, Importer, digest_of, mismatch};
use crate::{Content, Limits, Store, in_thread};
use failure::Failure;
use transfer::{Cancel, Transfer};

const MANIFEST_TYPES: [&str; 4] = [
    "application/vnd.oci.image.index.v1+json",
    "application/vnd.oci.image.manifest.v1+json",
    "application/vnd.docker.distribution.manifest.list.v2+json",
    "application/vnd.docker.distribution.manifest.v2+json",
];

/// The host that serves Docker Hub's API.
const DOCKER_HUB_API: &str = "registry-1.docker.io";

/// A registry that accepts no connection for this long is unreachable.
const CONNECT_WITHIN: Duration = Duration::from_secs(10);

/// How long a response may stall, and how long one that is not a layer may take as a whole.
const RESPONSE_WITHIN: Duration = Duration::from_secs(60);

/// The pauses between attempts. They outlast a limit on requests per second or a restart, and a user still waits.
const PAUSES: [Duration; 3] = [Duration::from_millis(500), Duration::from_secs(2), Duration::from_secs(5)];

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

/// A repository of a registry that has responded.
pub struct Repository {
    client: Client,
    access: Access,
    auth: RegistryAuth,
    reference: Reference,
}

/// An image for one platform whose layers are yet to be stored.
struct Planned {
    described: Described,
    layers: Vec<Descriptor>,
}

/// Repeats a request while its failures may be temporary.
async fn patiently<T, F: Future<Output = Result<T, Failure>>>(mut request: impl FnMut() -> F) -> Result<T, Failure> {
    for pause in PAUSES {
        match request().await {
            Err(failure) if failure.is_temporary() => tokio::time::sleep(pause).await,
            result => return result,
        }
    }
    request().await
}

async fn in_time<T>(request: impl Future<Output = Result<T, OciDistributionError>>) -> Result<T, Failure> {
    let response = tokio::time::timeout(RESPONSE_WITHIN, request).await;
    Ok(response.map_err(|_| Failure::Unreachable(format!("no response within {RESPONSE_WITHIN:?}")))??)
}

impl Repository {
    /// Connects and authenticates. A registry on loopback may use plain HTTP without being configured so.
    pub async fn open(reference: &Reference, access: &Access) -> Result<Self, Refusal> {
        let mut opened = Self::open_with(reference, access, access.is_plain_http).await;
        if reference.is_on_loopback()
            && !access.is_plain_http
            && matches!(opened, Err(Failure::Unreachable(_) | Failure::NoTls))
        {
            opened = Self::open_with(reference, access, true).await;
        }
        opened.map_err(|failure| failure.refusal(reference, access))
    }

    async fn open_with(reference: &Reference, access: &Access, is_plain_http: bool) -> Result<Self, Failure> {
        let config = ClientConfig {
            protocol: if is_plain_http { ClientProtocol::Http } else { ClientProtocol::Https },
            connect_timeout: Some(CONNECT_WITHIN),
            read_timeout: Some(RESPONSE_WITHIN),
            user_agent: concat!("narun/", env!("CARGO_PKG_VERSION")),
            ..ClientConfig::default()
        };
        // Fails if a provider is installed already.
        let _ = rustls::crypto::ring::default_provider().install_default();
        // This reads the host's certificates.
        let client = in_thread(|| {
            Client::try_from(config).map_err(|error| {
                Refusal::unavailable(format!("cannot set up TLS: {}", failure::cause(&error)))
                    .hint("install the package `ca-certificates` on the node")
            })
        });
        let auth =
            access.account.clone().map_or(RegistryAuth::Anonymous, |(user, word)| RegistryAuth::Basic(user, word));
        let this = Self { client: client.await?, access: access.clone(), auth, reference: reference.clone() };
        let name = this.name(None);
        patiently(|| in_time(this.client.auth(&name, &this.auth, RegistryOperation::Pull))).await?;
        Ok(this)
    }

    /// The repository with `digest`, or else with the tag.
    fn name(&self, digest: Option<Digest>) -> oci_client::Reference {
        let registry = Some(self.reference.registry()).filter(|name| *name != DOCKER_HUB).unwrap_or(DOCKER_HUB_API);
        let (registry, repository) = (registry.to_owned(), self.reference.repository().to_owned());
        match digest.or(self.reference.digest()) {
            Some(digest) => oci_client::Reference::with_digest(registry, repository, digest.to_string()),
            None => {
                oci_client::Reference::with_tag(registry, repository, self.reference.tag().unwrap_or_default().into())
            }
        }
    }

    fn refusal(&self, failure: Failure) -> Refusal {
        failure.refusal(&self.reference, &self.access)
    }

    /// The digest that the reference has now. Docker Hub does not count this request against its rate limit.
    pub async fn resolve(&self) -> Result<Digest, Refusal> {
        let name = self.name(None);
        let digest = patiently(|| in_time(self.client.fetch_manifest_digest(&name, &self.auth))).await;
        digest.map_err(|failure| self.refusal(failure))?.parse().map_err(Refusal::invalid)
    }

    /// Stores the layers of the image with this digest, for those of `platforms` that it has.
    pub async fn pull(
        &self,
        digest: Digest,
        platforms: &BTreeSet<Platform>,
        (store, limits): (Arc<dyn Store>, Limits),
        progress: &Arc<Progress>,
    ) -> Result<Vec<Image>, Refusal> {
        let plans = self.plan(digest, platforms).await.map_err(|failure| self.refusal(failure))?;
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
        let importer = Arc::new(Importer::new(store, limits));
        let downloads: Vec<_> =
            missing.iter().map(|(id, it)| self.download(*id, it, &importer, progress).boxed()).collect();
        let mut downloads = futures::stream::iter(downloads).buffer_unordered(DOWNLOADS_MAX);
        while let Some(layer) = downloads.try_next().await.map_err(|failure| self.refusal(failure))? {
            layers.insert(layer.diff_id, layer);
        }
        let image = |Planned { described: Described { platform, diff_ids, config }, .. }| {
            let layers = diff_ids.iter().map(|id| layers[id]).collect();
            let container = Container::new(self.reference.clone(), digest, layers, config).map_err(Refusal::invalid)?;
            Ok(Image::of_container(platform, container))
        };
        plans.into_iter().map(image).collect()
    }

    /// Reads the manifests and configurations, so that an unusable image is refused before any layer is downloaded.
    async fn plan(&self, digest: Digest, platforms: &BTreeSet<Platform>) -> Result<Vec<Planned>, Failure> {
        let (mut selection, mut plans) = (Selection::new(platforms), Vec::<Planned>::new());
        let (mut open, mut requests) = (std::collections::VecDeque::from([(digest, 1)]), 0);
        while let Some((digest, depth)) = open.pop_front() {
            requests += 1;
            if requests > MANIFESTS_MAX || depth > DEPTH_MAX {
                return Err(Refusal::invalid("its index has too many manifests, or is nested too deeply").into());
            }
            let manifest = self.manifest(digest).await?;
            if let Some(entries) = manifest.manifests {
                for entry in selection.entries(entries) {
                    open.push_back((entry.digest()?, depth + 1));
                }
                continue;
            }
            let config = manifest.config()?.digest()?;
            let described = Described::parse(&patiently(|| self.document(config)).await?)?;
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

    async fn manifest(&self, digest: Digest) -> Result<Manifest, Failure> {
        let name = self.name(Some(digest));
        let (bytes, _) =
            patiently(|| in_time(self.client.pull_manifest_raw(&name, &self.auth, &MANIFEST_TYPES))).await?;
        match digest_of(&bytes) {
            found if found == digest => Ok(parse("manifest", &bytes)?),
            found => Err(mismatch("the manifest", found, digest).into()),
        }
    }

    /// The bytes of a blob, unverified. URLs in descriptors are not followed.
    async fn blob(&self, digest: Digest) -> Result<Content, Failure> {
        let (name, digest) = (self.name(None), digest.to_string());
        let blob = in_time(self.client.pull_blob_stream(&name, digest.as_str())).await?;
        // The library reports a wrong digest as the last item. Callers compute it themselves, to name it in the error.
        Ok(blob.take_while(|item| std::future::ready(!item.as_ref().is_err_and(failure::is_mismatch))).boxed())
    }

    async fn document(&self, digest: Digest) -> Result<Vec<u8>, Failure> {
        let (mut content, mut bytes) = (self.blob(digest).await?, Vec::new());
        while let Some(piece) =
            content.try_next().await.map_err(|error| Failure::Interrupted(failure::cause(&error)))?
        {
            bytes.extend_from_slice(&piece);
            if bytes.len() as u64 > DOCUMENT_LEN_MAX {
                return Err(Refusal::invalid(format!(
                    "its configuration is larger than {} MiB",
                    DOCUMENT_LEN_MAX >> 20
                ))
                .into());
            }
        }
        match digest_of(&bytes) {
            found if found == digest => Ok(bytes),
            found => Err(mismatch("the configuration", found, digest).into()),
        }
    }

    async fn download(
        &self,
        diff_id: Digest,
        descriptor: &Descriptor,
        importer: &Arc<Importer>,
        progress: &Arc<Progress>,
    ) -> Result<Layer, Failure> {
        let (digest, size) = (descriptor.digest()?, descriptor.size);
        patiently(|| async move {
            let transfer = Transfer::new(progress.clone());
            let _cancel = Cancel(transfer.clone());
            let source = SyncIoBridge::new(StreamReader::new(self.blob(digest).await?));
            let importer = importer.clone();
            in_thread(move || Ok(transfer.store(source, (digest, size), diff_id, &importer))).await?
        })
        .await
    }
}

/// A stored blob whose content has this digest.
async fn stored_layer(store: &dyn Store, diff_id: Digest) -> Option<Layer> {
    let (blob, content) = store.find(diff_id).await?;
    let mut content = Hashed::new(SyncIoBridge::new(StreamReader::new(content)));
    let found = in_thread(move || Ok(content.finish().ok().map(|digest| (digest, content.len)))).await.ok()??;
    (found == (diff_id, blob.size)).then_some(Layer { blob, diff_id })
}
