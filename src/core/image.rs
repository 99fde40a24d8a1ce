//! A revision's binary, folder or container image for one platform. Pure.

use crate::ids::{BlobHash, ServiceName};
use crate::oci::{Container, Reference};
use crate::platform::Platform;
use crate::release::{Blob, Release};

/// One binary, folder or container image of a revision. A folder can be combined with a container image.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Image {
    #[n(0)]
    pub platform: Platform,
    #[n(1)]
    pub hash: BlobHash,
    /// In bytes.
    #[n(2)]
    pub size: u64,
    /// The name of the deployed file, without its directory. For display only.
    #[n(3)]
    pub file_name: String,
    /// Set for a folder. `hash` and `size` then describe its index.
    #[n(4)]
    pub release: Option<Release>,
    /// The container image in which the program runs. Without a folder, `hash` and `size` describe its index.
    #[n(5)]
    pub container: Option<Box<Container>>,
}

impl Image {
    /// A single executable file.
    pub fn of_binary(platform: Platform, Blob { hash, size }: Blob, file_name: &str) -> Self {
        Self { platform, hash, size, file_name: file_name.to_owned(), release: None, container: None }
    }

    /// A container image by itself.
    pub fn of_container(platform: Platform, container: Container) -> Self {
        let (Blob { hash, size }, file_name) = (container.index, container.reference.to_string());
        Self { platform, hash, size, file_name, release: None, container: Some(Box::new(container)) }
    }

    /// This folder in a container image, or `None` if the folder was built for another platform.
    pub fn inside(&self, image: &Image) -> Option<Self> {
        let Image { platform, container, .. } = image.clone();
        self.platform.runs_on(&platform).then(|| Self { platform, container, ..self.clone() })
    }

    /// The container image without the folder, if it has this name.
    pub fn container_named(&self, reference: &Reference) -> Option<Self> {
        let container = self.container.as_deref().filter(|container| container.reference == *reference)?;
        Some(Self::of_container(self.platform.clone(), container.clone()))
    }

    /// The hash that identifies the container image.
    pub fn container_hash(&self) -> Option<BlobHash> {
        self.container.as_ref().map(|container| container.index.hash)
    }

    /// Whether this is a single executable file.
    pub fn is_binary(&self) -> bool {
        self.release.is_none() && self.container.is_none()
    }

    /// All blobs that are kept for the image.
    pub fn blobs(&self) -> impl Iterator<Item = Blob> {
        let source = self.release.as_ref().and_then(|release| Some(release.built.as_ref()?.source));
        self.executables().flat_map(|(blob, parts)| std::iter::once(blob).chain(parts)).chain(source)
    }

    /// The blobs that must be at `bin/<hash>` before the program starts, each with the blobs that are unpacked with it:
    /// a binary, the index of a folder, the index of a container image, or both indexes.
    pub fn executables(&self) -> impl Iterator<Item = (Blob, Vec<Blob>)> {
        let own = (self.release.is_some() || self.container.is_none()).then(|| {
            let parts = self.release.as_ref().map(|release| release.parts.clone());
            (Blob { hash: self.hash, size: self.size }, parts.unwrap_or_default())
        });
        let root = self.container.iter().map(|it| (it.index, it.layers.iter().map(|layer| layer.blob).collect()));
        own.into_iter().chain(root)
    }

    /// The name in `list-images`: `<name>-<tag>-<os>-<arch>`.
    pub fn object_name(&self, service: &ServiceName, tag: &str) -> String {
        format!("{service}-{tag}-{}-{}", self.platform.os, self.platform.arch)
    }
}
