//! Apps: the services and schedules of one product, in one file. Pure.
//!
//! `file` reads `narun.yaml`, and `procfile` and `compose` convert other files to that form. `order` has the rules for
//! `dependsOn`, which the node repeats because clients are not trusted. `between` has the other rules between parts,
//! `variables` those for shared variables, and `volumes` those for shared and renamed volumes. `environments` derives
//! other apps from the same file.

mod between;
pub mod compose;
mod environments;
mod file;
mod image_build;
mod order;
mod procfile;
mod schema;
#[cfg(test)]
mod tests;
mod variables;
mod volumes;

use std::collections::BTreeSet;

use narun_core::ids::{AppName, NameError, SecretName, ServiceName};
use narun_core::secret_value::SecretValue;

use crate::inherit::Given;
use crate::{ServiceSpec, TAG_LEN_MAX, words};

pub use environments::{Outside, Variant, context_of, secrets_files_of};
pub use image_build::ImageBuild;
pub use order::{Dependencies, check_order, needed_by};
pub use procfile::{from_procfile, name_of_folder, processes};
pub use schema::json_schema;
pub use volumes::owner_name;

/// The maximum number of services and schedules in an app. A node writes all their revisions in one turn.
pub const PARTS_MAX: usize = 100;

/// The tag of a part's specification until the caller sets one.
const NO_TAG: &str = "untagged";

/// A validated app file. Paths are as written: relative to the file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct App {
    pub name: AppName,
    /// The name of the context that reaches its cluster.
    pub context: Option<String>,
    /// The `.env` file whose values become secrets.
    pub secrets_file: Option<String>,
    /// In the order written, followed by the owner of the shared volumes, if there are any.
    pub parts: Vec<Part>,
    /// The part whose specification has the app's `preDeploy`.
    pub pre_deploy: Option<ServiceName>,
    /// The secrets that `secrets_file` defines, with their values.
    pub secrets: Vec<(SecretName, SecretValue)>,
    /// The secrets that are variables through `secrets_file`, including those that keep their stored values.
    pub file_secrets: BTreeSet<SecretName>,
}

/// A service or schedule of an app.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Part {
    /// The key in `services`.
    pub name: ServiceName,
    /// Named `APP-SERVICE`, and with the shared variables.
    pub spec: ServiceSpec,
    /// Keys in `services`.
    pub depends_on: Vec<ServiceName>,
    /// One folder, or one binary for each platform. Empty for a host program, or an image alone.
    pub source: Vec<String>,
    /// How the client builds the image that the specification names.
    pub image_build: Option<ImageBuild>,
    /// Whether each deploy looks up the tag of the image again.
    pub always_pulls: bool,
    pub files: Vec<LocalFile>,
    /// The variables of the app's `env` that it gets. `None` means all.
    pub shared_env: Option<Vec<String>>,
    /// Likewise, those of the app's `secretsFile`.
    pub shared_secrets: Option<Vec<String>>,
    /// The variables that it sets itself.
    pub own_env: Vec<String>,
    pub given: Given,
}

/// A file or directory of the client that a part mounts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LocalFile {
    /// `PATH` or `PATH:TARGET`.
    pub given: String,
    /// Whether private and world-writable files keep their modes.
    pub keeps_modes: bool,
}

/// The name of the service that is the part `part` of an app.
pub fn service_name(app: &AppName, part: &ServiceName) -> Result<ServiceName, NameError> {
    ServiceName::new(&format!("{app}-{part}"))
}

/// Validates the tag of an app's revision.
pub fn check_tag(tag: &str) -> Result<(), String> {
    if tag.len() > TAG_LEN_MAX {
        return Err(format!("the tag is {} bytes long, expected at most {TAG_LEN_MAX}", tag.len()));
    }
    (words::TAG.check)(tag).map_err(|error| format!("invalid tag: {error}"))
}

/// The name of the secret that holds a variable of an app's `secretsFile`.
fn secret_name(app: &AppName, variable: &str) -> Result<SecretName, String> {
    SecretName::new(&format!("{app}.{variable}")).map_err(|error| error.to_string())
}

/// Whether a secret is named like those of an app's `secretsFile`.
pub fn is_secret_of(app: &AppName, secret: &SecretName) -> bool {
    secret.as_str().strip_prefix(app.as_str()).is_some_and(|rest| rest.starts_with('.'))
}
