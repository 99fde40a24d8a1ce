//! Container images, their registries and their archives.

use serde::{Deserialize, Serialize};

use super::releases::ReleaseBlob;
use super::{ErrorWords, Hidden, ImageRef};

/// A container image for one platform. Clients get it from the node, and pass it on unchanged.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Container {
    /// Its name, such as `postgres:16`.
    pub reference: String,
    /// The digest that the name resolved to: `sha256:` and 64 hexadecimal digits.
    pub digest: String,
    /// The blob that lists the layers and the configuration.
    pub index: ReleaseBlob,
    /// From the bottom to the top.
    pub layers: Vec<ContainerLayer>,
    pub config: ContainerConfig,
}

/// An uncompressed tar archive.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct ContainerLayer {
    /// BLAKE3 of its content.
    pub hash: String,
    /// In bytes.
    pub size: u64,
    /// SHA-256 of its content.
    pub diff_id: String,
}

/// The defaults that an image gives its program.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default)]
pub struct ContainerConfig {
    pub entrypoint: Vec<String>,
    pub cmd: Vec<String>,
    /// Names and values.
    pub env: Vec<(String, String)>,
    pub user: Option<String>,
    pub working_dir: Option<String>,
    pub stop_signal: Option<String>,
    pub exposed_ports: Vec<ContainerPort>,
    pub volumes: Vec<String>,
    pub healthcheck: Option<ContainerCheck>,
}

/// A port of `EXPOSE`.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct ContainerPort {
    pub port: u16,
    pub udp: bool,
}

/// An image's `HEALTHCHECK`.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct ContainerCheck {
    /// The program and its arguments.
    pub command: Vec<String>,
    pub interval_ms: u64,
    pub timeout_ms: u64,
    pub start_period_ms: u64,
    pub retries: u32,
}

/// `POST /v1/image-pulls`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(deny_unknown_fields)]
pub struct Pull {
    /// Such as `postgres:16`.
    pub image: String,
    /// The service, job or workflow that will run the image. It selects the login, and the digest that is pinned.
    #[serde(default, rename = "for")]
    pub user: Option<String>,
    /// What `for` names.
    #[serde(default)]
    pub kind: PullKind,
    /// Ask the registry even if the cluster has a digest for the tag.
    #[serde(default)]
    pub refresh: bool,
    /// Ask the registry in any case, and keep the image under its name. Requires the role `admin`.
    #[serde(default)]
    pub keep: bool,
}

/// What an image is pulled for. Objects of different kinds can have the same name, but share no digests.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug, Default)]
#[serde(rename_all = "lowercase")]
pub enum PullKind {
    /// A service or a schedule.
    #[default]
    Service,
    /// The steps of a workflow.
    Workflow,
    /// A job, which has no digest from an earlier deploy.
    Job,
}

impl PullKind {
    /// The kind of a specification.
    pub fn of(is_job: bool) -> Self {
        if is_job { Self::Job } else { Self::Service }
    }
}

/// The progress of a pull. The last item has `images` or `error`.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct PullEvent {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<ErrorWords>,
    /// The bytes that have been downloaded.
    pub done: u64,
    /// The bytes to download. 0 until that is known, and if the cluster has all layers.
    pub total: u64,
    /// One for each platform of the cluster that the image has, for `images` of a deploy.
    pub images: Option<Vec<ImageRef>>,
}

/// The query of `POST /v1/image-archives`.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default, deny_unknown_fields)]
pub struct Load {
    /// Replaces the name in the archive, which must have one image.
    pub name: Option<String>,
    /// Store no name. The image can be deployed through this node for six hours, by its name with its digest. Without
    /// this, the request requires the role `admin`.
    pub temporary: bool,
}

/// An image that was loaded or pulled.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct StoredImage {
    /// The value for `image` in a specification.
    pub image: String,
    pub digest: String,
    /// Such as `linux/amd64`.
    pub platforms: Vec<String>,
    /// The uncompressed size of the layers of all platforms, in bytes.
    pub size: u64,
}

/// The value of the secret `registry:HOST`, as JSON.
#[derive(Serialize, Deserialize, Clone, Debug, Default)]
#[serde(default)]
pub struct RegistryLogin {
    pub username: Option<String>,
    pub password: Option<Hidden>,
    /// Whether the registry is reached without TLS.
    pub plain_http: bool,
}

impl StoredImage {
    /// Summarizes the images of one name.
    pub fn of(images: &[ImageRef]) -> Self {
        let containers = || images.iter().filter_map(|image| image.container.as_deref());
        let (image, digest) =
            containers().next().map(|it| (it.reference.clone(), it.digest.clone())).unwrap_or_default();
        let platforms = images.iter().map(|image| format!("{}/{}", image.os, image.arch)).collect();
        Self { image, digest, platforms, size: containers().flat_map(|it| &it.layers).map(|layer| layer.size).sum() }
    }
}

impl ImageRef {
    /// This folder in a container image.
    #[must_use]
    pub fn inside(&self, image: &Self) -> Self {
        Self { os: image.os.clone(), arch: image.arch.clone(), container: image.container.clone(), ..self.clone() }
    }
}
