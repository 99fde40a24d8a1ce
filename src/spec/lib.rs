//! Specifications: parsing and validation. Pure.
//!
//! A [`ServiceSpec`] can only be obtained by parsing and validation, so every value is valid. The CLI and the node run
//! the same code; the node repeats the validation because clients are not trusted.
//!
//! `written` reads the YAML or JSON that users write. It uses:
//!
//! - `encoding` to decode bytes, and `tree` to parse the text, with `json` and `syntax` (which explains YAML errors);
//! - `fields` (the field table), `words` (rules for single strings) and `check` (which validates a tree against them);
//! - `mistake` to collect all errors;
//! - `variables` for the short forms of `env` and for `envFile`, whose files `dotenv` reads;
//! - `execution` (sandbox, limits and supervision), `mounts`, `volumes`, `backup`, `logs`, `ports`, `sockets`,
//!   `health` (health checks and updates), `traffic`, `container`, `cron` and `job` for each group of fields.
//!
//! `changes` compares two specifications. `flags` reads the options of `narun deploy` by the same rules, and
//! `node_file` reads a node's configuration. `stored` writes the stored form, `yaml` writes YAML for users, and
//! `schema` publishes the table as a JSON schema. `schedule` computes due times, and `platform` detects a program's
//! platform from the start of its file. `file_kind` recognizes the files of other tools, and `convert` translates them.

#![cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]

pub mod app;
pub mod backup;
pub mod container;
pub mod convert;
pub mod dotenv;
pub mod image_volumes;
pub mod inherit;
pub mod platform;
pub mod queue_labels;
pub mod schedule;
pub mod timetable;
pub mod traffic;
pub mod workflow;

mod changes;
mod check;
mod checkout;
mod command_use;
mod cron;
mod encoding;
mod execution;
mod fields;
mod file_kind;
mod flags;
mod health;
mod http_check;
mod job;
mod json;
mod kernel;
mod logs;
mod mistake;
mod mounts;
mod node_file;
pub mod object;
mod one_off;
mod overlap;
mod ports;
mod privileges;
pub mod references;
mod release;
mod schema;
mod shell_line;
mod sockets;
mod stored;
mod syntax;
mod tree;
mod variables;
mod volumes;
mod words;
mod written;
mod yaml;

#[cfg(test)]
mod tests;

pub use changes::Change;
pub use cron::{
    CatchUp, Concurrency, CronPolicy, CronScope, CronSpec, HISTORY_LIMIT_MAX, OnNodeLoss, RETRY_BACKOFF_SECONDS_MAX,
    retry_pause,
};
pub use encoding::{EncodingError, decode, unescaped};
pub use execution::{Restart, Supervision};
pub use fields::{
    ARGS_AND_ENV_LEN_MAX, ARGS_MAX, ENV_MAX, PLACES_MAX, REPLICAS_MAX, RETRIES_MAX, SECONDS_MAX, STRING_LEN_MAX,
    TAG_LEN_MAX,
};
pub use file_kind::FileKind;
pub use flags::Flags;
pub use health::{Health, Order, Probe, Timing, Updates};
pub use http_check::HttpRequest;
pub use job::{JobSpec, PRIORITY_MAX, QUEUE_DEFAULT};
pub use logs::Logs;
pub use mistake::{Mistake, Mistakes};
pub use mounts::{Mount, OnChange, Source};
pub use node_file::{CONNECTIONS_MAX, NodeFile, SLOTS_MAX};
pub use object::{object, object_with};
pub use one_off::OneOffOptions;
pub use ports::{Metrics, Port};
pub use privileges::{Privileges, compose_key, privileged_settings};
pub use release::ReleaseSpec;
pub use schema::json_schema;
pub use sockets::{ListenSocket, SOCKETS_MAX};
pub use stored::StoredError;
pub use tree::WRITTEN_LEN_MAX;
pub use variables::EnvFiles;
pub use volumes::{FormerName, SharedVolume, VOLUMES_MAX, Volume};

use std::collections::BTreeMap;

use narun_core::capacity::CgroupLayout;
use narun_core::confinement::Confinement;
use narun_core::ids::{NodeName, SecretName, ServiceName};

/// A fully validated specification.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ServiceSpec {
    /// Unique in the cluster.
    pub name: ServiceName,
    /// The version label of the binary, chosen by the user.
    pub tag: String,
    /// What the program is for; may be empty.
    pub description: String,
    /// The interpreter of the binary, a host program, or what runs in a folder. For a list, its first word.
    pub command: Option<String>,
    pub release: ReleaseSpec,
    /// The image that the program runs in, if any, and its settings.
    pub container: container::Container,
    /// The working directory. `None` means the instance's own directory.
    pub directory: Option<String>,
    /// Arguments after the binary.
    pub args: Vec<String>,
    /// The command to run once in the cluster before an update, or empty.
    pub pre_deploy: Vec<String>,
    /// The command to run before each start, or empty.
    pub pre_start: Vec<String>,
    /// Variables in addition to the documented `NARUN_*` ones, in the order written. Names are unique.
    pub env: Vec<EnvVar>,
    /// The program's shared files and secrets. Paths are unique.
    pub mounts: Vec<Mount>,
    /// What happens when a mount, or a secret in the environment, changes.
    pub on_change: OnChange,
    /// The command for [`OnChange::Reload`]; empty otherwise.
    pub reload: Vec<String>,
    /// Folders for persistent data. Their paths overlap with each other or with mounts only in an image.
    pub volumes: Vec<Volume>,
    /// Only in an app, and not together with `volumes`.
    pub shared_volumes: Vec<SharedVolume>,
    /// Only for a singleton whose volumes all have scheduled backups.
    pub failover: Option<backup::Failover>,
    pub logs: Logs,
    /// Ports assigned to each instance.
    pub ports: Vec<Port>,
    /// Sockets shared by the instances on a node.
    pub sockets: Vec<ListenSocket>,
    /// The routes to the service, and the services that it connects to.
    pub traffic: traffic::Traffic,
    /// The instances' metrics endpoint.
    pub metrics: Option<Metrics>,
    /// Whether secret values are left unredacted in the output.
    pub shows_secrets: bool,
    pub placement: Placement,
    /// What a node must have to run an instance.
    pub constraints: Constraints,
    /// The node label over whose values the instances are spread, if narun chooses their nodes.
    pub spread: Option<String>,
    /// At most one instance at any time, under a lease of the ledger.
    pub singleton: bool,
    /// The sandbox and resource limits.
    pub confinement: Confinement,
    pub supervision: Supervision,
    /// Without a health check, an instance is healthy once it has been up briefly.
    pub health: Option<Health>,
    pub updates: Updates,
    pub mode: RunMode,
}

/// One environment variable.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EnvVar {
    /// Not empty; without `=` and NUL.
    pub name: String,
    /// May be empty or contain `=`; without NUL.
    pub value: String,
    /// The secret that supplies the value instead.
    pub secret: Option<SecretName>,
}

/// Which nodes run how many instances.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Placement {
    /// `nodes: [{name, replicas}]` with node names: indices count per node. Each node occurs once.
    Named(Vec<NamedPlace>),
    /// `replicas: N`, or `nodes: [{name: any, replicas: N}]`: indices count over the cluster, narun chooses the nodes.
    Cluster {
        /// At least 1.
        replicas: u32,
    },
    /// `nodes: [{name: all, replicas: N}]`: N instances on every node; indices count per node.
    EachNode {
        /// At least 1.
        replicas: u32,
    },
}

/// A number of instances on one node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NamedPlace {
    pub node: Place,
    /// At least 1.
    pub replicas: u32,
}

impl Placement {
    /// The node, if exactly one is named.
    pub fn only_node(&self) -> Option<&NodeName> {
        match self {
            Self::Named(places) if let [NamedPlace { node: Place::Node(name), .. }] = &places[..] => Some(name),
            _ => None,
        }
    }
}

/// A named node, or the node that receives the deploy.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Place {
    /// The node that serves the API request; resolved to its name before the revision is stored.
    Local,
    Node(NodeName),
}

/// What a node must have; by default nothing.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Constraints {
    /// Labels with exactly these values.
    pub labels: BTreeMap<String, String>,
    /// The operating system, such as `linux`.
    pub os: Option<String>,
    /// The CPU architecture, such as `amd64`.
    pub arch: Option<String>,
    /// The minimum number of CPUs.
    pub cores_min: u32,
    /// The minimum memory, in MiB.
    pub memory_min_mb: u64,
    /// The minimum Landlock ABI version.
    pub landlock_min: u32,
    pub cgroup: Option<CgroupLayout>,
}

/// Validates a node label.
pub fn check_label(key: &str, value: &str) -> Result<(), String> {
    words::label_key(key).map_err(|wrong| format!("the label's key {wrong}"))?;
    words::label_value(value).map_err(|wrong| format!("the value of the label `{key}`: {wrong}"))
}

/// When a spec runs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RunMode {
    /// Instances are kept running.
    Service,
    /// Runs at each slot of the schedule.
    Cron(CronSpec),
    /// Runs once, when a user submits it.
    Job(JobSpec),
}

impl ServiceSpec {
    /// Whether the specification sets `NARUN_API` or `NARUN_TOKEN`.
    pub fn selects_node(&self) -> bool {
        self.env.iter().any(|variable| words::CLIENT_VARIABLES.contains(&variable.name.as_str()))
    }

    /// Whether the text of a specification sets this field.
    pub fn mentions(text: &str, field: &str) -> bool {
        matches!(tree::Node::read(text), Ok(tree::Node::Map(fields)) if tree::field(&fields, field).is_some())
    }

    /// Whether specifications have a field of this name, ignoring case and dashes.
    pub fn has_field(name: &str) -> bool {
        fields::FIELDS.iter().any(|field| check::plain(field.name) == check::plain(name))
    }

    /// The nodes that the placement names.
    pub fn named_nodes(&self) -> impl Iterator<Item = &NodeName> {
        let places = if let Placement::Named(places) = &self.placement { &places[..] } else { &[] };
        places.iter().filter_map(|place| match &place.node {
            Place::Node(name) => Some(name),
            Place::Local => None,
        })
    }

    /// Moves the instances on `old` to `new`, or to any node if `new` is `None`. Returns whether the placement named
    /// `old`.
    pub fn move_node(&mut self, old: &NodeName, new: Option<&NodeName>) -> Result<bool, String> {
        if !self.named_nodes().any(|name| name == old) {
            return Ok(false);
        }
        let Placement::Named(places) = &mut self.placement else { return Ok(false) };
        match new {
            Some(new) if places.iter().any(|place| place.node == Place::Node(new.clone())) => {
                return Err(format!(
                    "`nodes` already lists `{new}`, so the instances of `{old}` cannot be moved there"
                ));
            }
            Some(new) => {
                let old = Place::Node(old.clone());
                places
                    .iter_mut()
                    .filter(|place| place.node == old)
                    .for_each(|place| place.node = Place::Node(new.clone()));
            }
            None if places.len() > 1 => {
                return Err(format!(
                    "`nodes` lists other nodes besides `{old}`, and `any` cannot be combined with them"
                ));
            }
            None => self.placement = Placement::Cluster { replicas: places[0].replicas },
        }
        Ok(true)
    }

    /// Replaces `local` with the name of the node that receives the deploy. Fails without changing anything if that
    /// node is also placed by name, because the two counts would conflict.
    pub fn resolve_local(&mut self, name: &NodeName) -> Result<(), Mistakes> {
        let Placement::Named(places) = &mut self.placement else { return Ok(()) };
        let Some(local) = places.iter().position(|place| place.node == Place::Local) else { return Ok(()) };
        let node = Place::Node(name.clone());
        if places.iter().any(|place| place.node == node) {
            let message = format!("`local` is the node `{name}` here, which `nodes` also lists; list it only once");
            return Err(Mistake::new(format!("nodes[{local}].name"), message).into());
        }
        places[local].node = node;
        Ok(())
    }
}
