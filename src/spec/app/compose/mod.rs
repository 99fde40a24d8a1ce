//! Converts Compose files to an app file. Pure.
//!
//! Reading follows Docker Compose: `variables` has `.env` and interpolation, `document` parses one file, `forms`
//! expands the short forms, and `merge` combines files and `extends`.
//!
//! `service` then converts each service, with `process`, `network`, `storage` and `secrets`. They take each key that
//! they understand from `keys`, which reports the keys that are left, so none is dropped silently. `values` parses
//! command lines, durations and sizes, and `paths` resolves paths. `binds` and `volumes` decide what mounts become,
//! within what is `deployed` already.

mod binds;
mod deployed;
mod document;
mod forms;
mod keys;
mod merge;
mod network;
mod paths;
mod process;
mod secrets;
mod service;
mod storage;
#[cfg(test)]
mod tests;
mod values;
mod variables;
mod volumes;

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

use narun_core::ids::{AppName, SecretName};
use narun_core::secret_value::SecretValue;

use crate::mistake::{Mistake, Mistakes};
use crate::tree::shortened;
use crate::yaml;
use keys::{Keys, Report};
use variables::Variables;

pub use deployed::Deployed;
pub use volumes::{ANONYMOUS, BOUND};

/// The usual names of a Compose file, in Compose's order of preference.
pub const NAMES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];

/// The names of the file that is merged into a file with a usual name.
const OVERRIDE_NAMES: [&str; 4] =
    ["compose.override.yml", "compose.override.yaml", "docker-compose.override.yml", "docker-compose.override.yaml"];

/// The key that holds narun's own fields, at the top level and in a service.
const EXTENSION: &str = "x-narun";

/// The client's files and variables. A relative path starts at the project's folder.
pub trait Host {
    /// The content of a file, or why it cannot be read.
    fn read(&self, path: &str) -> Result<Vec<u8>, String>;
    fn entry(&self, path: &str) -> Entry;
    /// A variable of the client's process.
    fn variable(&self, name: &str) -> Option<String>;
}

/// What exists at a path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Entry {
    Missing,
    File,
    /// A directory that has at most placeholders such as `.gitkeep`.
    EmptyFolder,
    Folder,
}

/// What Compose takes from its command line.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Options {
    /// Later files override earlier ones. Empty means `COMPOSE_FILE`, or a file with a usual name and its override.
    pub files: Vec<String>,
    /// The files of variables for interpolation. Empty means `.env`, if it exists.
    pub env_files: Vec<String>,
    /// Empty means `COMPOSE_PROFILES`.
    pub profiles: Vec<String>,
    pub name: Option<String>,
    /// The name of the project's folder, which is the default name of the app.
    pub folder: String,
    pub deployed: Deployed,
}

/// The result of a conversion.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Converted {
    pub name: AppName,
    /// The keys of the parts.
    pub parts: Vec<String>,
    /// The app file. It lacks whatever `refused` names, and is not validated yet.
    pub yaml: String,
    /// The values of the secrets that the app file mounts.
    pub secrets: Vec<(SecretName, SecretValue)>,
    /// The files that hold them, as written.
    pub secret_files: Vec<String>,
    /// The keys that are ignored, or that behave differently in narun.
    pub notes: Vec<Mistake>,
    /// The keys that are invalid or not supported. If there are any, the app must not be deployed.
    pub refused: Option<Mistakes>,
    /// Whether some of those keys are not supported with any value.
    pub has_unsupported: bool,
}

/// What the services of a project share.
struct Project<'a> {
    name: AppName,
    host: &'a dyn Host,
    variables: &'a Variables<'a>,
    report: &'a Report,
    deployed: &'a Deployed,
    /// The top-level sections that services refer to.
    volumes: Map<String, Value>,
    networks: Map<String, Value>,
    secrets: Map<String, Value>,
    configs: Map<String, Value>,
}

/// Converts a project. Fails only if its files cannot be read or parsed.
pub fn convert(options: &Options, host: &dyn Host) -> Result<Converted, Mistakes> {
    let report = Report::default();
    let mut variables = Variables::read(&options.env_files, host, &report)?;
    let names = file_names(options, host, &variables)?;
    let files = names.iter().map(|name| document::File::read(name, host)).collect::<Result<Vec<_>, _>>()?;
    let given = options.name.clone().or_else(|| variables.get("COMPOSE_PROJECT_NAME")).filter(|name| !name.is_empty());
    let written = given.or_else(|| files.iter().rev().find_map(|file| file.name(&variables)));
    let written = written.unwrap_or_else(|| options.folder.clone());
    variables.set("COMPOSE_PROJECT_NAME", &project_name(&written));
    let name = AppName::new(project_name(&written).trim_end_matches(['-', '_'])).map_err(|error| {
        Mistake::new("name", format!("cannot name the app after `{}`: {error}; set `name`", shortened(&written)))
    })?;

    let mut top = Keys::new("", Some(merge::merged(&files, host, &variables, &report)?), &report);
    top.take("version");
    top.take("name");
    let [volumes, networks, secrets, configs] =
        ["volumes", "networks", "secrets", "configs"].map(|section| top.map(section).into_entries());
    let project = Project {
        name,
        host,
        variables: &variables,
        report: &report,
        deployed: &options.deployed,
        volumes,
        networks,
        secrets,
        configs,
    };
    let services = top.map("services").into_entries();
    let enabled = enabled(&services, options, &project);
    let (services, shared, secrets) = service::convert_all(services, &enabled, &project);
    let (secret_files, secrets) = (secrets.files().to_vec(), secrets.into_values());

    let mut file = Map::new();
    file.insert("name".to_owned(), json!(project.name.as_str()));
    let mut own = top.map(EXTENSION);
    own.reject("name", "set the top-level `name` instead");
    own.reject("services", "put an `x-narun` into each service instead");
    file.extend(own.into_entries());
    if let Some(Value::Object(declared)) =
        (!shared.is_empty()).then(|| file.entry("sharedVolumes").or_insert(json!({})))
    {
        declared.extend(shared);
    }
    let parts = services.keys().cloned().collect();
    file.insert("services".to_owned(), Value::Object(services));
    top.reject("include", "not supported; pass the files with `-f`");
    top.finish();
    let name = project.name;
    let (notes, refused) = report.take();
    let (refused, has_unsupported) = (Mistakes::check(refused).err(), report.has_unsupported.get());
    Ok(Converted { name, parts, yaml: yaml::write(&file), secrets, secret_files, notes, refused, has_unsupported })
}

fn file_names(options: &Options, host: &dyn Host, variables: &Variables<'_>) -> Result<Vec<String>, Mistakes> {
    if !options.files.is_empty() {
        return Ok(options.files.clone());
    }
    if let Some(listed) = variables.get("COMPOSE_FILE").filter(|listed| !listed.is_empty()) {
        let separator = variables.get("COMPOSE_PATH_SEPARATOR").filter(|it| !it.is_empty());
        let names: Vec<String> = listed.split(separator.as_deref().unwrap_or(":")).map(str::to_owned).collect();
        // The first file determines the project's folder.
        if names[0].trim_start_matches("./").contains('/') {
            return Err(Mistake::new("COMPOSE_FILE", "names a file in another folder; pass it with `-f`").into());
        }
        return Ok(names);
    }
    let first = |names: [&str; 4]| names.into_iter().find(|name| host.entry(name) == Entry::File).map(str::to_owned);
    let main = first(NAMES).ok_or_else(|| Mistake::new("", "found no `compose.yaml`"))?;
    Ok(std::iter::once(main).chain(first(OVERRIDE_NAMES)).collect())
}

/// The project name as Compose normalizes it.
fn project_name(text: &str) -> String {
    let kept: String = text.chars().filter(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_')).collect();
    kept.trim_start_matches(['-', '_']).to_ascii_lowercase()
}

/// The services that have no profile, or an active one.
fn enabled(services: &Map<String, Value>, options: &Options, project: &Project<'_>) -> BTreeSet<String> {
    let listed = project.variables.get("COMPOSE_PROFILES").unwrap_or_default();
    let active: Vec<&str> = match options.profiles.is_empty() {
        true => listed.split(',').map(str::trim).filter(|name| !name.is_empty()).collect(),
        false => options.profiles.iter().map(String::as_str).collect(),
    };
    let (mut enabled, mut known) = (BTreeSet::new(), BTreeSet::from(["*".to_owned()]));
    for (name, service) in services {
        let own = json!({ "profiles": service["profiles"] });
        let profiles = Keys::new(&format!("services.{}", shortened(name)), Some(own), project.report).texts("profiles");
        // Compose has the empty profile active if no other is.
        let is_default = profiles.is_empty() || (active.is_empty() && profiles.iter().any(String::is_empty));
        if is_default || active.iter().any(|one| *one == "*" || profiles.iter().any(|own| own == one)) {
            enabled.insert(name.clone());
        }
        known.extend(profiles);
    }
    for profile in active.into_iter().filter(|profile| !known.contains(*profile)) {
        project.report.note("", format!("no service has the profile `{}`", shortened(profile)));
    }
    enabled
}

/// A name that narun accepts for a service or a volume, from any text. It is empty if the text has no letter or digit.
fn valid_name(text: &str) -> String {
    let name = text.to_ascii_lowercase().replace(|c: char| !c.is_ascii_alphanumeric() && !"._-".contains(c), "-");
    name.trim_matches(['.', '_', '-']).to_owned()
}
