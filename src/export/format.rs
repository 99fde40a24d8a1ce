//! The format of `narun export` and `narun import`: a tar archive. Pure.
//!
//! | entry | content |
//! |---|---|
//! | `catalog.json` | a [`Catalog`]: apps, services, workflows, shared files, and secrets without their values |
//! | `catalog.b3` | the BLAKE3 hash of `catalog.json`; remove it after editing the catalog by hand |
//! | `secrets.age` | the secret values, encrypted with `age`: a JSON array of names and base64 values |
//! | `states.age` | the Terraform states, encrypted in the same way: a JSON object of names and file texts |
//! | `blobs/HASH` | binaries and shared files by BLAKE3 hash; directories as tar archives |

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use narun_client::wire::apps::{App, AppPart};
use narun_client::wire::workflows::WorkflowDeployer;
use narun_client::wire::{Hidden, ImageRef, Secret, Service, SharedFile};

/// The format version. Adding a key does not change it; changing the meaning of a key does.
pub const FORMAT: u32 = 1;

pub const CATALOG: &str = "catalog.json";
pub const DIGEST: &str = "catalog.b3";
pub const SECRETS: &str = "secrets.age";
pub const STATES: &str = "states.age";
pub const BLOBS: &str = "blobs/";

/// The size limit of `catalog.json`, in bytes: enough for more than ten thousand typical services.
pub const CATALOG_LEN_MAX: u64 = 512 << 20;

/// The desired state of a cluster.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Catalog {
    pub format: u32,
    /// The version of narun that wrote the export.
    pub narun: String,
    pub at: String,
    pub services: Vec<ExportedService>,
    pub files: Vec<ExportedFile>,
    pub secrets: Vec<ExportedSecret>,
    /// Absent in exports from versions without workflows, which also ignore this key.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub workflows: Vec<ExportedWorkflow>,
    /// Their parts are among `services`. Versions without apps import those as plain services.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub apps: Vec<ExportedApp>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub states: Vec<ExportedState>,
    /// Absent if they are the defaults. The certificates are not exported: each cluster orders its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acme: Option<narun_client::wire::certificates::AcmeSettings>,
}

#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct ExportedApp {
    pub name: String,
    pub tag: String,
    pub commit: Option<String>,
    pub parts: Vec<ExportedPart>,
}

#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct ExportedPart {
    pub name: String,
    pub service: String,
    pub depends_on: Vec<String>,
    pub pre_deploy: bool,
}

#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct ExportedWorkflow {
    pub name: String,
    /// The text of the workflow file.
    pub spec: String,
    #[serde(default)]
    pub paused: bool,
    /// The limited token that deployed the workflow.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deployer: Option<WorkflowDeployer>,
    /// The container images of its steps.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub images: Vec<ImageRef>,
}

#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct ExportedService {
    pub name: String,
    /// In YAML.
    pub spec: String,
    pub stopped: bool,
    pub images: Vec<ImageRef>,
}

#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct ExportedFile {
    pub name: String,
    pub hash: String,
    pub size: u64,
    pub directory: bool,
    pub executable: bool,
    pub original_filename: String,
    /// The service that the file was deployed with.
    pub service: Option<String>,
    /// The services that may mount the file; empty means all.
    #[serde(default)]
    pub services: Vec<String>,
}

#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct ExportedSecret {
    pub name: String,
    pub description: String,
    pub services: Vec<String>,
    pub nodes: Vec<String>,
}

#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct ExportedState {
    pub name: String,
    pub version: u64,
    pub lineage: String,
    pub serial: u64,
    #[serde(default)]
    pub written_at: Option<String>,
}

/// The file of each state, by its name.
pub type StateFiles = BTreeMap<String, Hidden>;

impl From<App> for ExportedApp {
    /// Leaves out the parts whose services do not exist.
    fn from(App { app, revision, mut parts, .. }: App) -> Self {
        parts.retain(|part| part.revision.is_some());
        let names: Vec<String> = parts.iter().map(|part| part.name.clone()).collect();
        let part = |AppPart { name, service, mut depends_on, pre_deploy, .. }| {
            depends_on.retain(|other| names.contains(other));
            ExportedPart { name, service, depends_on, pre_deploy }
        };
        Self { name: app, tag: revision.tag, commit: revision.commit, parts: parts.into_iter().map(part).collect() }
    }
}

impl Catalog {
    /// The parts of an app, each with its service.
    pub fn parts<'a>(&'a self, app: &'a ExportedApp) -> impl Iterator<Item = (&'a ExportedPart, &'a ExportedService)> {
        app.parts.iter().filter_map(|part| Some((part, self.services.iter().find(|one| one.name == part.service)?)))
    }

    /// The service that owns the shared volumes which a service mounts.
    pub fn owner_for(&self, name: &str) -> Option<String> {
        let shares = |service: &ExportedService| {
            service.name == name
                && narun_spec::ServiceSpec::from_yaml(&service.spec).is_ok_and(|it| it.shares_volumes())
        };
        let app = self.apps.iter().find(|app| self.parts(app).any(|(_, service)| shares(service)))?;
        Some(narun_spec::app::owner_name(&app.name.parse().ok()?)?.to_string())
    }

    pub fn is_part(&self, service: &ExportedService) -> bool {
        self.apps.iter().flat_map(|app| &app.parts).any(|part| part.service == service.name)
    }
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
