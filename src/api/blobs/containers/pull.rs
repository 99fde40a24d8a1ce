//! Gets the image for a name: from the cluster, from this node's recent arrivals, or from its registry. Wiring.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;

use narun_blobs::limits::BLOB_LEN_MAX;
use narun_client::wire::containers::{PullKind, RegistryLogin};
use narun_core::ids::ServiceName;
use narun_core::image::Image;
use narun_core::oci::{Digest, Reference};
use narun_core::platform::Platform;
use narun_core::refusal::{Refusal, RefusalCode};
use narun_core::release::Blob;
use narun_crdt::access::Named;
use narun_engine::blobs::containers::Login;
use narun_engine::settings::mirrors;
use narun_engine::view::NodeStatus;
use narun_oci::registry::{Access, Progress, Repository};
use narun_oci::{Content, Limits, Store};
use narun_spec::workflow::Workflow;
use narun_spec::{RunMode, ServiceSpec};

use super::arrivals::Arrivals;
use crate::services::images::expect_image;
use crate::state::ApiState;

/// A layer is one blob. The total is above the largest common images, those with CUDA.
pub(super) const LIMITS: Limits = Limits { layer_len_max: BLOB_LEN_MAX, total_len_max: 32 << 30 };

/// How often, and at what interval, a login is looked for while another node shares it: for 15 seconds.
const LOGIN_LOOKS: u32 = 150;
const LOGIN_LOOK_EVERY: Duration = Duration::from_millis(100);

async fn resolve(
    state: &ApiState,
    reference: &Reference,
    user: &ServiceName,
    kind: PullKind,
) -> Result<Vec<Image>, Refusal> {
    let (reference, user) = (reference.clone(), Some(user.clone()));
    Wanted { reference, user, kind, platforms: state.node.platforms().await? }
        .resolve(state, false, &Arc::default())
        .await
}

/// Adds the specification's `image` to a request that has left it out.
pub(crate) async fn with_container(
    state: &ApiState,
    spec: &ServiceSpec,
    sent: Vec<Image>,
) -> Result<Vec<Image>, Refusal> {
    let is_left_out = sent.iter().all(|image| image.release.is_some() && image.container.is_none());
    let Some(reference) = spec.container.image.as_ref().filter(|_| is_left_out) else { return Ok(sent) };
    let images = resolve(state, reference, &spec.name, PullKind::of(matches!(spec.mode, RunMode::Job(_)))).await?;
    if sent.is_empty() {
        return Ok(images);
    }
    let folders: Vec<Image> = images.iter().filter_map(|image| sent.iter().find_map(|it| it.inside(image))).collect();
    match folders.is_empty() {
        true => Err(Refusal::invalid(format!("`{reference}` is not for the platform of the folder"))),
        false => Ok(folders),
    }
}

/// The images of all steps of a workflow, in the order of their names. Those that were not sent are pulled.
pub(crate) async fn of_workflow(state: &ApiState, workflow: &Workflow, sent: &[Image]) -> Result<Vec<Image>, Refusal> {
    let mut all = Vec::new();
    for reference in workflow.container_images() {
        let images: Vec<Image> = sent.iter().filter_map(|image| image.container_named(&reference)).collect();
        for image in &images {
            expect_image(state, image).await?;
        }
        all.extend(match images.is_empty() {
            true => resolve(state, &reference, &workflow.name.to_service_name(), PullKind::Workflow).await?,
            false => images,
        });
    }
    Ok(all)
}

/// An image that a request needs.
pub(super) struct Wanted {
    pub(super) reference: Reference,
    pub(super) user: Option<ServiceName>,
    pub(super) kind: PullKind,
    pub(super) platforms: BTreeSet<Platform>,
}

impl Wanted {
    /// The image that the name stands for, stored on this node.
    pub(super) async fn resolve(
        &self,
        state: &ApiState,
        refresh: bool,
        progress: &Arc<Progress>,
    ) -> Result<Vec<Image>, Refusal> {
        let Self { reference, user, .. } = self;
        // A token's scope covers a part of an app only once it exists, and it has no digest before that.
        let user = user
            .clone()
            .filter(|user| self.kind != PullKind::Job && state.access.covers(Named::Service, user.as_str()));
        let (reference, is_workflow) = (reference.clone(), self.kind == PullKind::Workflow);
        let found = state.node.find_image(reference, user, is_workflow, refresh).await?;
        if !found.is_empty() {
            for image in &found {
                expect_image(state, image).await?;
            }
            return Ok(found);
        }
        let reference = &self.reference;
        let loaded = reference
            .digest()
            .map(|digest| state.feature::<Arrivals>().find(reference, digest, None))
            .unwrap_or_default();
        if is_stored(state, &loaded).await? { Ok(loaded) } else { self.pull(state, progress).await }
    }

    /// The image that a mirror, or else the registry, has under the name.
    pub(super) async fn pull(&self, state: &ApiState, progress: &Arc<Progress>) -> Result<Vec<Image>, Refusal> {
        let mut of_mirrors = String::new();
        for mirror in mirrors::of(&state.node.view().settings.own, &self.reference) {
            match self.pull_from(state, &mirror, progress).await {
                Ok(images) => return Ok(images),
                Err(Refusal { message, .. }) => {
                    tracing::warn!(%mirror, error = message, "cannot pull an image from a mirror");
                    of_mirrors = format!("; a mirror has failed too: {message}");
                }
            }
        }
        self.pull_from(state, &self.reference, progress).await.map_err(|refusal| Refusal {
            message: format!("cannot pull `{}`: {}{of_mirrors}", self.reference, refusal.message),
            ..refusal
        })
    }

    /// Uses the login of the source's own registry, so that a mirror gets no password of another host.
    async fn pull_from(
        &self,
        state: &ApiState,
        source: &Reference,
        progress: &Arc<Progress>,
    ) -> Result<Vec<Image>, Refusal> {
        let (access, withheld) = match self.login(state, source).await {
            Ok(access) => (access, None),
            // Public images need no login.
            Err(refusal) if refusal.code == RefusalCode::NotAllowed => (Access::default(), Some(refusal.message)),
            Err(refusal) => return Err(refusal),
        };
        let pulled = async { self.store(state, &Repository::open(source, &access).await?, progress).await };
        pulled.await.map_err(|refusal| match withheld {
            Some(why) => {
                refusal.hint(format!("the stored login was not used: {why}; see `narun registry login --for`"))
            }
            None => refusal,
        })
    }

    async fn store(
        &self,
        state: &ApiState,
        repository: &Repository,
        progress: &Arc<Progress>,
    ) -> Result<Vec<Image>, Refusal> {
        let Self { reference, platforms, .. } = self;
        let (arrivals, digest) = (state.feature::<Arrivals>(), repository.digest());
        let _alone = arrivals.alone_with(digest).await;
        let recent = arrivals.find(reference, digest, Some(platforms));
        if is_stored(state, &recent).await? {
            return Ok(recent);
        }
        let _turn = arrivals.turn().await;
        let mut known = state.node.layers().await?;
        for (diff_id, blob) in arrivals.layers() {
            known.entry(diff_id).or_insert(blob);
        }
        let store: Arc<dyn Store> = Arc::new(Layers { state: state.clone(), known });
        let images = repository.pull(reference, platforms, (store, LIMITS), progress).await?;
        store_indexes(state, &images).await?;
        arrivals.remember(images.clone(), Some(platforms.clone()));
        state.note("pull-image", reference.to_string(), digest.to_string()).await;
        Ok(images)
    }

    async fn login(&self, state: &ApiState, source: &Reference) -> Result<Access, Refusal> {
        let registry = source.registry();
        let unreadable = |why: &str| Refusal::unavailable(format!("cannot read the login for `{registry}`: {why}"));
        for _ in 0..LOGIN_LOOKS {
            match state.node.registry_login(source.clone(), self.user.clone(), self.kind == PullKind::Job).await? {
                Login::Absent => return Ok(Access::default()),
                Login::Awaited => tokio::time::sleep(LOGIN_LOOK_EVERY).await,
                Login::Sealed { secret, version, sealed } => {
                    let value = state
                        .vault
                        .open(secret.as_str(), version, &sealed)
                        .map_err(|why| unreadable(&why.to_string()))?;
                    // The parser's message could quote the value.
                    let RegistryLogin { username, password, plain_http } = serde_json::from_slice(value.expose())
                        .map_err(|_| {
                            unreadable("its value is not a login").hint("store it with `narun registry login`")
                        })?;
                    let account = username.zip(password.map(|password| password.expose().to_owned()));
                    return Ok(Access { account, is_plain_http: plain_http });
                }
            }
        }
        Err(unreadable("no node that can decrypt it has responded"))
    }
}

/// Whether there are images, and this node still has all their blobs.
async fn is_stored(state: &ApiState, images: &[Image]) -> Result<bool, Refusal> {
    for blob in images.iter().flat_map(Image::blobs).collect::<Vec<_>>() {
        if state.blobs.size(blob.hash).await?.is_none() {
            return Ok(false);
        }
    }
    Ok(!images.is_empty())
}

pub(super) async fn store_indexes(state: &ApiState, images: &[Image]) -> Result<(), Refusal> {
    for index in images.iter().filter_map(|image| Some(image.container.as_ref()?.encode_index())).collect::<Vec<_>>() {
        state.blobs.import(futures::stream::iter([Ok(index.into())]).boxed()).await?;
    }
    Ok(())
}

/// The node's blob store, with the layers that the cluster is said to have.
pub(super) struct Layers {
    state: ApiState,
    known: BTreeMap<Digest, Blob>,
}

impl Layers {
    pub(super) fn none(state: &ApiState) -> Self {
        Self { state: state.clone(), known: BTreeMap::new() }
    }
}

impl Store for Layers {
    fn import(&self, content: Content) -> BoxFuture<'_, Result<Blob, Refusal>> {
        Box::pin(async move { self.state.blobs.import(content).await.map(|(hash, size)| Blob { hash, size }) })
    }

    fn find(&self, diff_id: Digest) -> BoxFuture<'_, Option<(Blob, Content)>> {
        Box::pin(async move {
            let (blob, view) = (*self.known.get(&diff_id)?, self.state.node.view());
            let names = view.copies.of(&blob.hash);
            let holders =
                view.nodes.iter().filter(|node| names.contains(&node.name) && node.status != NodeStatus::Down);
            let holders: Vec<_> = holders.map(|node| node.key).filter(|key| *key != view.me.key).collect();
            if holders.is_empty() {
                self.state.blobs.size(blob.hash).await.ok()??;
            }
            Some((blob, self.state.blobs.read(blob.hash, blob.size, holders).await.ok()?))
        })
    }
}
