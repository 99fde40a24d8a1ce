//! The format of `narun export` and `narun import`: a tar archive.
//!
//! | entry | content |
//! |---|---|
//! | `catalog.json` | a [`Catalog`]: services, workflows, shared files, and secrets without their values |
//! | `catalog.b3` | the BLAKE3 hash of `catalog.json`; remove it after editing the catalog by hand |
//! | `secrets.age` | the secret values, encrypted with `age`: a JSON array of names and base64 values |
//! | `blobs/HASH` | binaries and shared files by BLAKE3 hash; directories as tar archives |

use serde::{Deserialize, Serialize};

use crate::api::wire::{ImageRef, Secret, Service, SharedFile};

/// The format version. Adding a key does not change it; changing the meaning of a key does.
pub(super) const FORMAT: u32 = 1;

pub(super) const CATALOG: &str = "catalog.json";
pub(super) const DIGEST: &str = "catalog.b3";
pub(super) const SECRETS: &str = "secrets.age";
pub(super) const BLOBS: &str = "blobs/";

/// The size limit of `catalog.json`, in bytes: enough for more than ten thousand typical services.
pub(super) const CATALOG_LEN_MAX: u64 = 512 << 20;

/// The desired state of a cluster.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub(super) struct Catalog {
    pub(super) format: u32,
    /// The version of narun that wrote the export.
    pub(super) narun: String,
    pub(super) at: String,
    pub(super) services: Vec<ExportedService>,
    pub(super) files: Vec<ExportedFile>,
    pub(super) secrets: Vec<ExportedSecret>,
    /// Absent in exports from versions without workflows, which also ignore this key.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) workflows: Vec<ExportedWorkflow>,
}

#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub(super) struct ExportedWorkflow {
    pub(super) name: String,
    /// The text of the workflow file.
    pub(super) spec: String,
    #[serde(default)]
    pub(super) paused: bool,
}

#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub(super) struct ExportedService {
    pub(super) name: String,
    /// In YAML.
    pub(super) spec: String,
    pub(super) stopped: bool,
    pub(super) images: Vec<ImageRef>,
}

#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub(super) struct ExportedFile {
    pub(super) name: String,
    pub(super) hash: String,
    pub(super) size: u64,
    pub(super) directory: bool,
    pub(super) executable: bool,
    pub(super) original_filename: String,
    /// The service that the file was deployed with.
    pub(super) service: Option<String>,
    /// The services that may mount the file; empty means all.
    #[serde(default)]
    pub(super) services: Vec<String>,
}

#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub(super) struct ExportedSecret {
    pub(super) name: String,
    pub(super) description: String,
    pub(super) services: Vec<String>,
    pub(super) nodes: Vec<String>,
}

impl From<&Service> for ExportedService {
    fn from(service: &Service) -> Self {
        let revision = &service.revision;
        Self {
            name: service.service.clone(),
            spec: revision.spec.clone(),
            stopped: revision.stopped,
            images: revision.images.clone(),
        }
    }
}

impl From<&SharedFile> for ExportedFile {
    fn from(file: &SharedFile) -> Self {
        Self {
            name: file.name.clone(),
            hash: file.digest.trim_start_matches("blake3:").to_owned(),
            size: file.size,
            directory: file.directory,
            executable: file.executable,
            original_filename: file.original_filename.clone(),
            service: file.service.clone(),
            services: file.services.clone(),
        }
    }
}

impl From<&Secret> for ExportedSecret {
    fn from(secret: &Secret) -> Self {
        let Secret { name, description, services, nodes, .. } = secret.clone();
        Self { name, description, services, nodes }
    }
}
