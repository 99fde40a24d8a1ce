//! The JSON types for apps. Pure, plain data. A contract, like all wire types.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::states::{AppOutcome, PartChange, PartState, ServiceMode};
use super::{Given, Hidden, ImageRef, NewFile};

/// An app. `GET /v1/apps`, `GET /v1/apps/{name}`, `GET /v1/apps/{name}/wait`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct App {
    /// The app's name.
    pub app: String,
    /// The current revision; for a wait, the revision that was waited for.
    pub revision: AppRevision,
    /// The parts of the current revision, in the order of the app's file.
    pub parts: Vec<AppPart>,
    /// What is unusual about the running parts.
    #[serde(default)]
    pub warnings: Vec<String>,
}

/// One revision of an app. `GET /v1/apps/{name}/history` lists them, newest first.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct AppRevision {
    /// The revision number, starting at 1.
    pub revision: u32,
    /// `<n>-<hash8>`. Concurrent revisions can have the same number.
    pub id: String,
    /// Whether this is the app's current revision.
    pub current: bool,
    pub tag: String,
    /// The git commit of the app's folder.
    pub commit: Option<String>,
    /// The first line of the commit's message.
    #[serde(default)]
    pub message: Option<String>,
    /// The user or token holder who created the revision. Null for an automatic rollback.
    pub by: Option<String>,
    /// The node that accepted the revision.
    pub author: String,
    /// When the revision was created.
    pub at: String,
    /// `up`, `rollback` or `down`.
    pub cause: String,
    /// For a rollback, the number of the revision that it restores.
    pub like: Option<u32>,
    /// `rolling-out`, `healthy` (all changed parts became ready), `failed` (and was not rolled back), `rolled-back`,
    /// `replaced` (before its rollout ended) or `superseded` (lost against a concurrent revision).
    pub outcome: AppOutcome,
    /// Why the revision failed or was rolled back.
    pub failure: Option<AppFailure>,
    /// The services that the revision added or changed, each with the number of the revision that it wrote.
    pub changed: BTreeMap<String, u32>,
    /// All its services, each with the number of the revision that the app last wrote.
    #[serde(default)]
    pub services: BTreeMap<String, u32>,
    /// For an automatic rollback, what it has not undone.
    #[serde(default)]
    pub notes: Vec<String>,
}

/// A variable of some parts of an app. `GET /v1/apps/{name}/variables`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct AppVariable {
    pub name: String,
    /// Null if a secret holds the value.
    pub value: Option<String>,
    pub secret: Option<String>,
    /// The keys of the parts that have the variable with this value.
    pub parts: Vec<String>,
}

/// The failure of an app's revision.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct AppFailure {
    /// The service that failed.
    pub service: String,
    /// The number of that service's revision.
    pub revision: u32,
    pub reason: String,
}

/// A service or schedule of an app.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct AppPart {
    /// The key in the app's file.
    pub name: String,
    /// The name of the service or schedule, `APP-NAME`.
    pub service: String,
    /// `service` or `cron`. Null if the part is missing.
    pub mode: Option<ServiceMode>,
    /// The number of the service's current revision. Null if the part is missing.
    pub revision: Option<u32>,
    /// The tag with which the part last changed. Null if the part is missing.
    pub tag: Option<String>,
    /// The keys of the parts that must be ready before its first start.
    pub depends_on: Vec<String>,
    /// Whether its `preDeploy` is that of the app.
    pub pre_deploy: bool,
    /// `ready`, `waiting` (for another part), `rolling-out`, `failed`, `stopped` or `missing` (deleted by itself).
    pub state: PartState,
    /// Number of desired instances.
    pub desired: u32,
    /// Number of instances that are ready at the current revision.
    pub ready: u32,
    /// What is missing or has failed, one item per entry.
    pub reasons: Vec<String>,
}

/// `POST /v1/apps`: deploys all parts of an app as one revision.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
#[serde(deny_unknown_fields)]
pub struct Up {
    /// The app's name.
    pub app: String,
    pub tag: String,
    /// The git commit of the app's folder.
    #[serde(default)]
    pub commit: Option<String>,
    pub parts: Vec<NewPart>,
    /// Values to store as secrets that only the parts may use. Each name starts with the app's name and a dot. A
    /// new value of an existing secret becomes current only when the revision is healthy.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub secrets: BTreeMap<String, Hidden>,
    /// The services that may be deleted because they are not among `parts`. If there is another, the request is
    /// refused.
    #[serde(default)]
    pub remove: Vec<String>,
    /// Check everything and store nothing.
    #[serde(default)]
    pub dry_run: bool,
}

/// The query of `POST /v1/apps`.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default)]
pub struct UpOptions {
    /// Accept a deploy that seems to rename a volume without `renamedFrom`. The new volume lacks the data.
    pub empty_volumes: bool,
    /// A random number. A request that repeats it changes nothing, and gets the revision of the first one.
    pub request: Option<u64>,
    /// Any text of at most 64 bytes that identifies where the values of the secrets come from.
    pub checkout: Option<String>,
    /// The message of the commit. The first 200 characters of its first line are stored.
    pub message: Option<String>,
}

/// The query of `POST /v1/apps/{name}/rollback`.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug, Default)]
#[serde(default)]
pub struct RollbackOptions {
    /// Also restore the values that the app's secrets had in that revision.
    pub with_secrets: bool,
    /// A random number. A request that repeats it changes nothing, and gets the revision of the first one.
    pub request: Option<u64>,
}

/// `POST /v1/apps/{name}/builds`: builds a part with values that the app's next revision brings.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
#[serde(deny_unknown_fields)]
pub struct NewPartBuild {
    pub build: super::releases::NewBuild,
    /// As in `POST /v1/apps`.
    #[serde(default)]
    pub secrets: BTreeMap<String, Hidden>,
    /// As in `POST /v1/apps`.
    #[serde(default)]
    pub checkout: Option<String>,
}

/// A part to deploy.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
#[serde(deny_unknown_fields)]
pub struct NewPart {
    /// The key in the app's file.
    pub name: String,
    /// The whole specification, YAML or JSON, with the name `APP-NAME`. A part keeps its earlier tag if nothing else
    /// would replace its instances.
    pub spec: String,
    /// The folder or the binaries, which must have been uploaded before, unless `dry_run`.
    #[serde(default)]
    pub images: Vec<ImageRef>,
    /// Shared files to store with the revision.
    #[serde(default)]
    pub files: Vec<NewFile>,
    /// The keys of the parts that must be ready before its first start.
    #[serde(default)]
    pub depends_on: Vec<String>,
    /// Whether its `preDeploy` is that of the app, for which the other parts wait. At most one part has this.
    #[serde(default)]
    pub pre_deploy: bool,
    /// Store the revision, but start nothing.
    #[serde(default)]
    pub stopped: bool,
    /// Which settings the user specified. Without this key, the fields in `spec` count as specified.
    #[serde(default)]
    pub given: Option<Given>,
}

/// `POST /v1/apps/{name}/rollback`. It also restores an app for a day after its deletion.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default, deny_unknown_fields)]
pub struct AppRollback {
    /// The revision to roll back to. Default: the newest earlier revision that was healthy and differs.
    pub revision: Option<u32>,
    /// The services that may be deleted because that revision does not have them.
    pub remove: Vec<String>,
    /// Check everything and store nothing.
    pub dry_run: bool,
}

/// The response to an `up` or a rollback.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct AppRevised {
    pub app: String,
    /// The number of the current revision; for a dry run, the number that it would have.
    pub revision: u32,
    /// The revision's ID. Null for a dry run.
    pub id: Option<String>,
    /// False if the app was already as requested.
    pub changed: bool,
    pub parts: Vec<PartRevised>,
    /// The secrets that got a new value, or would get one.
    pub secrets: Vec<String>,
    /// Those of them whose current value has not come from the same `checkout`.
    #[serde(default)]
    pub set_elsewhere: Vec<String>,
}

/// What a request does to one part.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct PartRevised {
    pub service: String,
    /// `new`, `changed`, `unchanged` or `removed`.
    pub change: PartChange,
    /// Whether running instances are replaced.
    pub replaces: bool,
    /// The specification that is stored, in YAML, including inherited settings. Null for a removed part.
    pub spec: Option<String>,
    /// Inherited or overridden settings that the user might not expect.
    pub notes: Vec<String>,
}

/// The query of `GET /v1/apps/{name}/wait`, which responds when the revision's outcome is not `rolling-out`.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
#[serde(deny_unknown_fields)]
pub struct AppWait {
    /// The ID that the request returned. Default: that of the current revision.
    pub id: Option<String>,
    /// How long to wait, in milliseconds.
    pub timeout_ms: u64,
}

/// The query of `DELETE /v1/apps/{name}`. By default, the data is kept if a container image of the app has volumes.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug, Default)]
#[serde(default, deny_unknown_fields)]
pub struct AppDeletion {
    /// Keep working directories, volumes and logs permanently.
    pub keep_data: bool,
    /// Also delete the volumes of container images.
    pub volumes: bool,
}

/// `DELETE /v1/apps/{name}`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct AppDeleted {
    pub app: String,
    /// False if the app did not exist.
    pub existed: bool,
    /// Whether the data is kept permanently, for the next revision of the app.
    pub kept_data: bool,
}

/// `GET /v1/services/{name}/pre-deploy`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct PreDeployRun {
    /// The latest run of the service's `preDeploy`, which selects its lines in the logs. Null if it has never run.
    pub run_id: Option<String>,
}
