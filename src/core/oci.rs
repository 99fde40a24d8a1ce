//! Container images, as a revision pins them. Pure.
//!
//! An image is stored as several blobs. Each *layer* is an uncompressed tar archive. The *index* lists the layers and
//! the configuration, so its hash identifies everything that an instance depends on.

pub mod login;
mod reference;

use std::fmt;
use std::str::FromStr;

use data_encoding::HEXLOWER;

use crate::ids::BlobHash;
use crate::release::Blob;

pub use reference::{DOCKER_HUB, PREFIX, Reference, ReferenceError, registry_name};

/// The maximum number of layers of an image, as in Docker.
pub const LAYERS_MAX: usize = 127;

/// The size limit of an encoded [`Config`], in bytes. Every revision and job stores it. Most are below 2 KiB.
pub const CONFIG_LEN_MAX: usize = 16 << 10;

/// The size limit of an index in bytes: the largest configuration and [`LAYERS_MAX`] layers.
pub const INDEX_LEN_MAX: u64 = 32 << 10;

/// The first bytes of an index. CBOR follows.
pub const MAGIC: &[u8] = b"narun image 1\n";

/// A SHA-256 digest, written `sha256:` and 64 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, minicbor::Encode, minicbor::Decode)]
#[cbor(transparent)]
pub struct Digest(#[cbor(with = "minicbor::bytes")] pub [u8; 32]);

/// Text that is not a SHA-256 digest.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid digest `{}`: expected `sha256:` and 64 hexadecimal digits", .0.escape_debug())]
pub struct DigestError(String);

impl Digest {
    /// The first twelve digits, as other container tools show them. For display only.
    pub fn short(&self) -> String {
        HEXLOWER.encode(&self.0[..6])
    }
}

impl FromStr for Digest {
    type Err = DigestError;

    fn from_str(text: &str) -> Result<Self, DigestError> {
        let bytes = text.strip_prefix("sha256:").and_then(|digits| HEXLOWER.decode(digits.as_bytes()).ok());
        let digest = bytes.and_then(|bytes| bytes.try_into().ok());
        digest.map(Self).ok_or_else(|| DigestError(text.chars().take(80).collect()))
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "sha256:{}", HEXLOWER.encode(&self.0))
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Digest({})", self.short())
    }
}

/// A container image for one platform.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Container {
    /// The name by which the image was pulled or loaded.
    #[n(0)]
    pub reference: Reference,
    /// The digest that the name resolved to. For a multi-platform image, it covers all platforms.
    #[n(1)]
    pub digest: Digest,
    /// The blob that [`Container::encode_index`] yields.
    #[n(2)]
    pub index: Blob,
    /// From the bottom to the top. A layer can occur more than once.
    #[n(3)]
    pub layers: Vec<Layer>,
    #[n(4)]
    pub config: Config,
}

/// An uncompressed tar archive.
#[derive(Clone, Copy, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
pub struct Layer {
    #[n(0)]
    pub blob: Blob,
    /// The SHA-256 digest of the same bytes. A client can claim any, so it must not select data for other images.
    #[n(1)]
    pub diff_id: Digest,
}

/// The defaults that an image gives its program. The text comes from the image's author and is not validated.
#[derive(Clone, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Config {
    #[n(0)]
    pub entrypoint: Vec<String>,
    #[n(1)]
    pub cmd: Vec<String>,
    /// Names and values.
    #[n(2)]
    pub env: Vec<(String, String)>,
    /// `USER` or `USER:GROUP`, each a name or a number. Never empty.
    #[n(3)]
    pub user: Option<String>,
    /// Never empty.
    #[n(4)]
    pub working_dir: Option<String>,
    /// Such as `SIGQUIT`, `QUIT` or `3`. Never empty.
    #[n(5)]
    pub stop_signal: Option<String>,
    /// Sorted.
    #[n(6)]
    pub exposed_ports: Vec<ExposedPort>,
    /// Paths in the image, sorted.
    #[n(7)]
    pub volumes: Vec<String>,
    /// `None` also for `HEALTHCHECK NONE`.
    #[n(8)]
    pub healthcheck: Option<Healthcheck>,
}

/// A port of `EXPOSE`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, minicbor::Encode, minicbor::Decode)]
pub struct ExposedPort {
    #[n(0)]
    pub port: u16,
    #[n(1)]
    pub is_udp: bool,
}

/// Docker's `HEALTHCHECK`, with Docker's defaults filled in.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Healthcheck {
    /// The program and its arguments. `CMD-SHELL` is already prefixed with the image's shell. Never empty.
    #[n(0)]
    pub command: Vec<String>,
    #[n(1)]
    pub interval_ms: u64,
    #[n(2)]
    pub timeout_ms: u64,
    /// Failures do not count for this long after the start.
    #[n(3)]
    pub start_period_ms: u64,
    /// The number of consecutive failures that make an instance unhealthy.
    #[n(4)]
    pub retries: u32,
}

/// Why layers and a configuration are not a usable image.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ContainerError {
    #[error("the image has {0} layers; expected 1 to {LAYERS_MAX}")]
    Layers(usize),
    #[error("the image's configuration is {0} bytes long; the limit is {CONFIG_LEN_MAX}")]
    Config(usize),
}

impl Container {
    pub fn new(
        reference: Reference,
        digest: Digest,
        layers: Vec<Layer>,
        config: Config,
    ) -> Result<Self, ContainerError> {
        Self::check(layers.len(), &config)?;
        let bytes = encode_index(&layers, &config);
        let index = Blob { hash: BlobHash::of(&bytes), size: bytes.len() as u64 };
        Ok(Self { reference, digest, index, layers, config })
    }

    /// Checks the limits, for which the layers need not be at hand.
    pub fn check(layers: usize, config: &Config) -> Result<(), ContainerError> {
        match minicbor::to_vec(config).expect("encoding into memory cannot fail").len() {
            _ if !(1..=LAYERS_MAX).contains(&layers) => Err(ContainerError::Layers(layers)),
            len if len > CONFIG_LEN_MAX => Err(ContainerError::Config(len)),
            _ => Ok(()),
        }
    }

    /// The content of the index blob.
    pub fn encode_index(&self) -> Vec<u8> {
        encode_index(&self.layers, &self.config)
    }

    /// The index, then the layers.
    pub fn blobs(&self) -> impl Iterator<Item = Blob> {
        std::iter::once(self.index).chain(self.layers.iter().map(|layer| layer.blob))
    }
}

fn encode_index(layers: &[Layer], config: &Config) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    minicbor::encode((layers, config), &mut bytes).expect("encoding into memory cannot fail");
    bytes
}

/// The layers that an index lists, from the bottom to the top. `None` if the bytes are not a valid index.
pub fn layers_of_index(bytes: &[u8]) -> Option<Vec<Layer>> {
    let (layers, config): (Vec<Layer>, Config) = minicbor::decode(bytes.strip_prefix(MAGIC)?).ok()?;
    Container::check(layers.len(), &config).ok().map(|()| layers)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn container(layers: usize, variable_len: usize) -> Result<Container, ContainerError> {
        let layer = Layer { blob: Blob { hash: BlobHash([1; 32]), size: u64::MAX }, diff_id: Digest([2; 32]) };
        let config = Config { env: vec![("A".to_owned(), "a".repeat(variable_len))], ..Config::default() };
        Container::new("app".parse().unwrap(), Digest([3; 32]), vec![layer; layers], config)
    }

    #[test]
    fn the_largest_image_fits_into_an_index() {
        let largest = container(LAYERS_MAX, CONFIG_LEN_MAX - 32).unwrap();
        assert!(largest.index.size <= INDEX_LEN_MAX);
        assert_eq!(layers_of_index(&largest.encode_index()), Some(largest.layers));
        assert_eq!(container(0, 0), Err(ContainerError::Layers(0)));
        assert_eq!(container(LAYERS_MAX + 1, 0), Err(ContainerError::Layers(LAYERS_MAX + 1)));
        assert!(matches!(container(1, CONFIG_LEN_MAX), Err(ContainerError::Config(_))));
    }

    #[test]
    fn the_index_covers_the_configuration() {
        assert_ne!(container(1, 1).unwrap().index, container(1, 2).unwrap().index);
    }
}
