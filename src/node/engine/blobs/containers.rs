//! Which container image a name stands for, and the rules for deploying one. Pure.
//!
//! The API pulls and loads images, and then deploys them like uploads. The engine tells it whether the cluster has an
//! image for a name already, which layers need no download, and which login applies.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use narun_core::feature::Feature;
use narun_core::ids::{BlobHash, SecretName, ServiceName, WorkflowName};
use narun_core::image::Image;
use narun_core::oci::{self, Digest, Reference};
use narun_core::platform::Platform;
use narun_core::refusal::Refusal;
use narun_core::release::Blob;
use narun_core::time::Wall;
use narun_crdt::catalog::DocKey;
use narun_crdt::doc_kind::DocKind;
use narun_crdt::named_image::NamedImage;
use narun_spec::ServiceSpec;
use narun_spec::workflow::Workflow;

use super::demand::Use;
use super::references;
use crate::ClusterState;
use crate::effect::Response;
use crate::out::Out;
use crate::requests::Answer;
use crate::secrets::ask_for_secret;

/// The maximum number of stored names. Each keeps its layers on three nodes.
const NAMES_MAX: usize = 1_000;

/// The maximum number of platforms of one image, and of images of one workflow. They bound the size of documents.
const PLATFORMS_MAX: usize = 8;
const WORKFLOW_IMAGES_MAX: usize = 32;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ImageRequest {
    /// The platforms that images are needed for. Refused if the cluster cannot run container images.
    Platforms,
    /// The image that a deploy of the service or workflow `user` gets without asking a registry.
    Find {
        reference: Reference,
        user: Option<ServiceName>,
        is_workflow: bool,
        refresh: bool,
    },
    /// The layers that the cluster is said to have.
    Layers,
    /// The login with which the image of `user` is pulled.
    Login {
        image: Reference,
        user: Option<ServiceName>,
        is_job: bool,
    },
    /// Keep an image under its name.
    Name {
        images: Vec<Image>,
        is_loaded: bool,
    },
    List,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ImageResponse {
    Platforms(BTreeSet<Platform>),
    /// Empty if the registry must be asked.
    Found(Vec<Image>),
    Layers(BTreeMap<Digest, Blob>),
    Login(Login),
    Named,
    Listed(Vec<ListedImage>),
}

/// The state of a login's secret on this node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Login {
    /// There is none for this user.
    Absent,
    /// Another node has been asked to share it.
    Awaited,
    Sealed {
        secret: SecretName,
        version: u32,
        sealed: Vec<u8>,
    },
}

/// A container image for one platform, under one name.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListedImage {
    pub image: Image,
    /// When the cluster first referred to it.
    pub since: Wall,
    /// The services and workflows that have it.
    pub used_by: BTreeSet<ServiceName>,
    /// Whether the name is stored.
    pub is_named: bool,
}

impl ImageRequest {
    pub(crate) fn is_reading(&self) -> bool {
        !matches!(self, Self::Login { .. } | Self::Name { .. })
    }
}

/// The images with this name, without their folders.
fn named(images: &[Image], reference: &Reference) -> Vec<Image> {
    images.iter().filter_map(|image| image.container_named(reference)).collect()
}

fn invalid(text: String, hint: &str) -> Refusal {
    Refusal::invalid(text).hint(hint)
}

pub(crate) fn image_request(cluster: &ClusterState, request: ImageRequest, out: &mut Out) -> Answer {
    Ok(Response::Images(match request {
        ImageRequest::Platforms => ImageResponse::Platforms(cluster.image_platforms()?),
        ImageRequest::Find { reference, user, is_workflow, refresh } => {
            let pinned = user.and_then(|user| cluster.pinned_images(&user, is_workflow));
            ImageResponse::Found(cluster.find_image(&reference, pinned, refresh))
        }
        ImageRequest::Layers => {
            let mut layers = BTreeMap::new();
            cluster.for_each_container(|image, _, _| {
                layers.extend(image.container.iter().flat_map(|it| &it.layers).map(|it| (it.diff_id, it.blob)));
            });
            ImageResponse::Layers(layers)
        }
        ImageRequest::Login { image, user, .. } => ImageResponse::Login(login(cluster, &image, user.as_ref(), out)?),
        ImageRequest::Name { images, is_loaded } => name_image(cluster, images, is_loaded, out)?,
        ImageRequest::List => ImageResponse::Listed(cluster.listed_images()),
    }))
}

fn login(
    cluster: &ClusterState,
    image: &Reference,
    user: Option<&ServiceName>,
    out: &mut Out,
) -> Result<Login, Refusal> {
    let Some(name) = cluster.login_for(image, user) else { return Ok(Login::Absent) };
    let secret = &cluster.secrets.all()[name];
    if secret.readers.iter().any(|reader| reader.node == cluster.me) {
        return Ok(Login::Sealed { secret: name.clone(), version: secret.version, sealed: secret.sealed.clone() });
    }
    if !secret.nodes.is_empty() && !secret.nodes.contains(&cluster.me) {
        let text = format!("this node may not read the login `{name}`");
        return Err(Refusal::conflict(text).hint("send the request to a node in its `--nodes`"));
    }
    ask_for_secret(cluster, name, out).map(|_| Login::Awaited)
}

fn name_image(
    cluster: &ClusterState,
    images: Vec<Image>,
    is_loaded: bool,
    out: &mut Out,
) -> Result<ImageResponse, Refusal> {
    cluster.all_know("container images", Feature::Containers)?;
    let reference = images.first().and_then(|image| Some(image.container.as_ref()?.reference.clone()));
    let reference = reference.ok_or_else(|| Refusal::invalid("expected a container image"))?;
    cluster.check_stored(&images, PLATFORMS_MAX)?;
    let key = NamedImage::key(&reference);
    match cluster.named_image(&key) {
        Some(known) if (&known.images, known.is_loaded) == (&images, is_loaded) => return Ok(ImageResponse::Named),
        None if cluster.named_images().count() >= NAMES_MAX => {
            let text = format!("too many stored images: the limit is {NAMES_MAX}");
            return Err(Refusal::limit(text).hint("`narun image gc --keep N` removes older ones"));
        }
        _ => {}
    }
    let named = NamedImage { reference, images, is_loaded, author: cluster.me, at: cluster.now.wall };
    out.put_document(&key, named.encode());
    Ok(ImageResponse::Named)
}

pub(super) fn delete_image_name(reference: &Reference, out: &mut Out) {
    let key = NamedImage::key(reference);
    out.delete_document(&key);
}

impl ClusterState {
    /// The blobs that a named image's document refers to.
    pub(crate) fn named_image_uses(&self, key: &DocKey) -> Vec<Use> {
        let Some(NamedImage { images, author, .. }) = self.named_image(key) else { return Vec::new() };
        images.iter().flat_map(|image| Use::of_image(image, author, false)).collect()
    }

    fn image_platforms(&self) -> Result<BTreeSet<Platform>, Refusal> {
        self.all_know("container images", Feature::Containers)?;
        let workers = self.nodes.members().iter().filter(|(_, member)| member.role.carries_work());
        let platforms: BTreeSet<_> =
            workers.filter_map(|(key, _)| Some(self.reports.facts(key)?.platform.clone())).collect();
        Ok(if platforms.is_empty() { [self.config.platform.clone()].into() } else { platforms })
    }

    /// The current images of a service or a workflow. One of the other kind may have the same name, and a deployer with
    /// fewer rights.
    fn pinned_images(&self, name: &ServiceName, is_workflow: bool) -> Option<&[Image]> {
        match is_workflow {
            true => Some(&self.workflows.get(&WorkflowName::from_service_name(name))?.file.images[..]),
            false => Some(&self.services.get(name)?.current.revision.images[..]),
        }
    }

    /// A loaded image always wins, since its name may mean something else in a registry. Otherwise a tag is resolved
    /// once, so that a change of a setting does not also change the program.
    fn find_image(&self, reference: &Reference, pinned: Option<&[Image]>, refresh: bool) -> Vec<Image> {
        let stored = self.named_image(&NamedImage::key(reference));
        if let Some(NamedImage { images, is_loaded: true, .. }) = stored {
            return images;
        }
        if refresh || reference.is_latest() {
            return Vec::new();
        }
        let candidates = pinned.into_iter().chain(stored.as_ref().map(|stored| &stored.images[..]));
        let is_at_hand =
            |blob: Blob| self.copies.holds(&blob.hash) || self.reports.holders(&blob.hash).next().is_some();
        let is_usable = |found: &Vec<Image>| !found.is_empty() && found.iter().flat_map(Image::blobs).all(is_at_hand);
        candidates.map(|images| named(images, reference)).find(is_usable).unwrap_or_default()
    }

    pub(crate) fn login_for(&self, image: &Reference, user: Option<&ServiceName>) -> Option<&SecretName> {
        oci::login::select(self.secrets.all().iter().map(|(name, secret)| (name, &secret.services)), image, user)
    }

    pub(crate) fn named_image(&self, key: &DocKey) -> Option<NamedImage> {
        NamedImage::of(self.catalog.get(key)?.content())
    }

    pub(super) fn named_images(&self) -> impl Iterator<Item = NamedImage> {
        let documents = self.catalog.iter().filter(|(key, _)| key.kind() == DocKind::Image);
        documents.filter_map(|(_, entry)| NamedImage::of(entry.content()))
    }

    /// Checks that there are at most `count_max` images, and that this node has them.
    fn check_stored(&self, images: &[Image], count_max: usize) -> Result<(), Refusal> {
        if images.len() > count_max {
            let text = format!("there are {} images, counting each platform; the limit is {count_max}", images.len());
            return Err(Refusal::limit(text));
        }
        match images.iter().find(|image| !image.blobs().all(|blob| self.copies.holds(&blob.hash))) {
            Some(image) => Err(Refusal::not_found(format!("`{}` is not on this node", image.file_name))),
            None => Ok(()),
        }
    }

    pub(crate) fn listed_images(&self) -> Vec<ListedImage> {
        let mut listed: BTreeMap<(Reference, Platform, BlobHash), ListedImage> = BTreeMap::new();
        self.for_each_container(|image, user, since| {
            let Some(container) = image.container.as_deref() else { return };
            let key = (container.reference.clone(), image.platform.clone(), container.index.hash);
            let row = listed.entry(key).or_insert_with(|| {
                let image = Image::of_container(image.platform.clone(), container.clone());
                ListedImage { image, since, used_by: BTreeSet::new(), is_named: false }
            });
            row.since = row.since.min(since);
            match user {
                references::Reference::Revision(name, ..) => _ = row.used_by.insert(name),
                references::Reference::Workflow(name) => _ = row.used_by.insert(name.to_service_name()),
                _ => row.is_named = true,
            }
        });
        listed.into_values().collect()
    }

    /// Checks that the images of a deploy or a job are those of its `image`. The check of a workflow precedes the pull.
    pub(crate) fn check_container(&self, spec: &ServiceSpec, images: &[Image], dry_run: bool) -> Result<(), Refusal> {
        let (name, wanted) = (&spec.name, spec.container.image.as_ref());
        if wanted.is_some() {
            self.all_know("container images", Feature::Containers)?;
        }
        if wanted.is_some() && images.iter().any(Image::is_binary) {
            let text = format!("`{name}` has both an `image` and a binary");
            return Err(invalid(text, "deploy a folder that contains the binary, or add the binary with `--file`"));
        }
        let is_other = |image: &Image| image.container.as_ref().map(|container| &container.reference) != wanted;
        if images.iter().any(is_other) || (wanted.is_some() && images.is_empty() && !dry_run) {
            let text = format!("the container image that was sent for `{name}` is not the one in its `image`");
            return Err(invalid(text, "leave the container image out, so that the node pulls it"));
        }
        let mut configs = images.iter().filter_map(|image| Some(&image.container.as_ref()?.config));
        if configs.any(|config| spec.words_in_image(&config.entrypoint, &config.cmd).is_empty()) {
            let text = format!("the image of `{name}` has neither `ENTRYPOINT` nor `CMD`");
            return Err(invalid(text, "set `command`"));
        }
        Ok(())
    }

    /// Checks that a new revision of a workflow comes with the images of its steps, and no others.
    pub(crate) fn check_workflow_images(&self, workflow: Option<&Workflow>, images: &[Image]) -> Result<(), Refusal> {
        let name =
            |image: &Image| Some(image.container.as_ref().filter(|_| image.release.is_none())?.reference.clone());
        let sent: Option<BTreeSet<Reference>> = images.iter().map(name).collect();
        if sent != Some(workflow.map(Workflow::container_images).unwrap_or_default()) {
            let text = "the container images that were sent are not those of the workflow's steps".to_owned();
            return Err(invalid(text, "leave them out, so that the node pulls them"));
        }
        self.check_stored(images, WORKFLOW_IMAGES_MAX)
    }

    /// The images of a step, as the current revision of the step's workflow pins them.
    pub(crate) fn images_of_step(&self, spec: &ServiceSpec, reference: &Reference) -> Result<Vec<Image>, Refusal> {
        let pinned = self
            .workflows
            .get(&WorkflowName::from_service_name(&spec.name))
            .map(|known| named(&known.file.images, reference));
        pinned.filter(|images| !images.is_empty()).ok_or_else(|| {
            let text = format!("the workflow `{}` no longer has the image `{reference}`", spec.name);
            Refusal::conflict(text).hint("start a new run with `narun workflow run`")
        })
    }
}
