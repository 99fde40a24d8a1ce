//! Settings that an admin changes while the nodes run, for the cluster or for one node. Pure.
//!
//! `table` lists the settings, and `programs` applies those that govern users and sandboxes. Each value has its own
//! document, `value/cluster/NAME` or `value/NODE-KEY/NAME`, so that changes of different settings never conflict. It
//! holds text, which each node parses by its own table. A secret value is the internal secret `key/setting/NAME`, which
//! every member can decrypt.

pub mod mirrors;
pub mod otlp;
mod programs;
mod table;

#[cfg(test)]
pub(crate) mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use narun_blobs_core::limits::{Limit, Limits};
use narun_core::feature::Feature;
use narun_core::ids::{NodeKey, NodeName, SecretName};
use narun_core::refusal::Refusal;
use narun_core::time::{Mono, Wall};
use narun_crdt::catalog::DocKey;
use narun_crdt::certificate::current;
use narun_crdt::certificate::task::Sealed;
use narun_crdt::document::Content;
use narun_crdt::secret::Secret;

use crate::cluster::{Nodes, REPLACE_AFTER};
use crate::effect::Response;
use crate::input::SealedSecret;
use crate::out::{Out, encode};
use crate::requests::Answer;
use crate::secrets::{Readability, put_secret};
use crate::{ClusterState, EngineConfig};

pub use table::{Fallback, Kind, Row, Scope, Setting, Value, Values};

/// A request to change a setting.
#[derive(Clone, Debug)]
pub enum Request {
    /// Set or, without a value, unset a setting: for one node, or else for the cluster.
    Change { setting: Setting, node: Option<NodeName>, value: Option<String> },
    /// Store the encrypted value of a secret setting.
    PutSecret(SealedSecret),
}

/// The revision of a setting's document.
#[derive(minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
struct Stored {
    #[n(0)]
    text: String,
    #[n(1)]
    at: Wall,
    #[n(2)]
    by: Option<String>,
}

/// A value that an admin has set.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Assigned {
    /// `None` for a secret setting.
    pub value: Option<Value>,
    pub at: Wall,
    pub by: Option<String>,
}

/// The settings, as the API and the node's tasks see them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SettingsView {
    /// The values in force on this node.
    pub own: Values,
    /// Everything that is set: for the cluster, and for the node with a key. That node may no longer be a member.
    pub assigned: BTreeMap<(Setting, Option<NodeKey>), Assigned>,
    /// The values of the secret settings that this node can decrypt.
    pub sealed: BTreeMap<Setting, Sealed>,
}

impl SettingsView {
    /// The value that is set for a node, or else for the cluster.
    fn value(&self, setting: Setting, node: &NodeKey) -> Option<&Value> {
        let assigned = self.assigned.get(&(setting, Some(*node))).or_else(|| self.assigned.get(&(setting, None)));
        assigned?.value.as_ref()
    }

    /// The values in force on a node.
    pub fn of(&self, node: &NodeKey) -> Values {
        let mut values = Values::default();
        values.0.extend(Setting::ALL.iter().filter_map(|it| Some((*it, self.value(*it, node)?.clone()))));
        values
    }

    /// The limits of this node's store, given those that it was started with.
    pub fn limits(&self, started: Limits) -> Limits {
        let [store, upload, repair] =
            [Setting::StoreLimit, Setting::UploadLimit, Setting::RepairLimit].map(|it| self.own.limit(it));
        Limits { store, upload, repair }.or(started)
    }
}

#[derive(Debug)]
pub(crate) struct RunSettings {
    view: Arc<SettingsView>,
    /// The start options, which apply again when their settings are unset.
    started_slots: u32,
    started_store_max: Option<u64>,
}

impl RunSettings {
    pub(crate) fn new(config: &EngineConfig) -> Self {
        Self { view: Arc::default(), started_slots: config.slots, started_store_max: config.store_max }
    }

    pub(crate) fn view(&self) -> Arc<SettingsView> {
        self.view.clone()
    }
}

fn key_of(setting: Setting, node: Option<NodeKey>) -> DocKey {
    let scope = node.map_or_else(|| "cluster".to_owned(), |node| node.to_string());
    DocKey::checked(&format!("value/{scope}/{}", setting.name())).expect("the names of settings are short")
}

impl RunSettings {
    /// Reads the document with this `SCOPE/NAME`. A value that this version cannot parse counts as unset. Returns false
    /// for a setting of a later version.
    pub(crate) fn update(&mut self, name: &str, document: Option<&Content>, me: &NodeKey) -> bool {
        let Some((setting, node)) = name.split_once('/').and_then(|(scope, name)| {
            Some((Setting::named(name)?, if scope == "cluster" { None } else { Some(scope.parse().ok()?) }))
        }) else {
            return false;
        };
        let assigned = (document.and_then(current))
            .and_then(|Stored { text, at, by }| Some(Assigned { value: Some(setting.parse(&text).ok()?), at, by }));
        self.assign(setting, node, assigned, me);
        true
    }

    /// Reads a secret. Returns false if it holds no setting of this version.
    pub(crate) fn update_secret(
        &mut self,
        name: &SecretName,
        secret: Option<&Secret>,
        readability: Readability,
        me: &NodeKey,
    ) -> bool {
        let Some(&setting) = Setting::ALL.iter().find(|it| it.secret().as_ref() == Some(name)) else { return false };
        let sealed = &mut Arc::make_mut(&mut self.view).sealed;
        match readability {
            Readability::Readable(value) => sealed.insert(setting, value),
            Readability::Coming | Readability::Missing => sealed.remove(&setting),
        };
        self.assign(setting, None, secret.map(|it| Assigned { value: None, at: it.updated, by: None }), me);
        true
    }

    fn assign(&mut self, setting: Setting, node: Option<NodeKey>, assigned: Option<Assigned>, me: &NodeKey) {
        let view = Arc::make_mut(&mut self.view);
        match assigned {
            Some(assigned) => view.assigned.insert((setting, node), assigned),
            None => view.assigned.remove(&(setting, node)),
        };
        view.own = view.of(me);
    }

    /// Lays the settings over the configuration and the members.
    pub(crate) fn apply(&self, config: &mut EngineConfig, nodes: &mut Nodes, now: Mono) {
        let Self { view, started_slots, started_store_max } = self;
        let slots = view.own.count(Setting::Slots).and_then(|slots| u32::try_from(slots).ok());
        config.slots = slots.unwrap_or(*started_slots);
        let started = Limits { store: started_store_max.map(Limit::At), ..Limits::default() };
        config.store_max = view.limits(started).store_max();
        config.refuses_root = !view.own.flag(Setting::AllowRoot);
        config.omits_watchdog_pid = view.own.follows_0_12();
        let delay = |node: &NodeKey| view.value(Setting::ReplaceAfter, node)?.duration();
        nodes.set_replace_after(now, |node| delay(node).unwrap_or(REPLACE_AFTER));
    }
}

pub(crate) fn settings_request(cluster: &ClusterState, request: Request, out: &mut Out) -> Answer {
    match request {
        Request::Change { setting, node, value } => {
            let changed = change_setting(cluster, setting, node.as_ref(), value.as_deref(), out)?;
            Ok(Response::NodeSet { changed })
        }
        Request::PutSecret(sealed) => {
            cluster.all_know("settings", Feature::Settings)?;
            put_secret(cluster, sealed, out)
        }
    }
}

/// Returns whether anything changed.
fn change_setting(
    cluster: &ClusterState,
    setting: Setting,
    node: Option<&NodeName>,
    text: Option<&str>,
    out: &mut Out,
) -> Result<bool, Refusal> {
    let Row { name, scope, .. } = setting.row();
    if node.is_some() && scope == Scope::Cluster {
        return Err(Refusal::invalid(format!("`{name}` applies to the whole cluster")).hint("omit the node"));
    }
    let node = node.map(|name| cluster.member(name).map(|member| member.key)).transpose()?;
    let secret = setting.secret();
    let key = secret.as_ref().map_or_else(|| key_of(setting, node), DocKey::secret);
    match text {
        None => Ok(cluster.delete_document(&key, out)),
        Some(_) if secret.is_some() => Err(Refusal::invalid(format!("the value of `{name}` must be encrypted"))),
        Some(text) => {
            let value =
                setting.parse(text).map_err(|why| Refusal::invalid(format!("invalid value for `{name}`: {why}")))?;
            cluster.all_know("settings", Feature::Settings)?;
            if setting == Setting::CompatRelease {
                cluster.all_know("`compat.release`", Feature::CompatRelease)?;
            }
            if setting == Setting::LostAfter {
                cluster.all_know(&format!("`{name}`"), Feature::Adoption)?;
            }
            cluster.check_program_setting(setting, &value)?;
            let before = cluster.settings.view.assigned.get(&(setting, node));
            if before.is_some_and(|before| before.value.as_ref() == Some(&value)) {
                return Ok(false);
            }
            let stored = Stored { text: value.text, at: cluster.now.wall, by: cluster.requester.clone() };
            out.put_document(&key, encode(stored));
            Ok(true)
        }
    }
}

impl ClusterState {
    /// The values in force on this node.
    pub(crate) fn values(&self) -> &Values {
        &self.settings.view.own
    }
}
