//! Settings that an admin changes while the nodes run, for the cluster or for one node. Pure.
//!
//! `table` lists the settings, and `programs` applies those that govern users and sandboxes. Each value has its own
//! document, so that changes of different settings never conflict. A secret value is an internal secret that every
//! member can decrypt.

pub mod otlp;
mod programs;
mod table;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use narun_blobs_core::limits::{Limit, Limits};
use narun_core::ids::{NodeKey, NodeName, SecretName};
use narun_core::refusal::{Refusal, RefusalCode};
use narun_core::time::Wall;
use narun_crdt::catalog::DocKey;
use narun_crdt::certificate::current;
use narun_crdt::certificate::task::Sealed;

use crate::cluster::REPLACE_AFTER;
use crate::compat::Feature;
use crate::data::secrets::Readability;
use crate::effect::Response;
use crate::input::SealedSecret;
use crate::out::Out;
use crate::requests::Answer;
use crate::{ClusterState, Engine, EngineConfig};

pub(crate) use table::SECRET_AREA;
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

/// `None` for other documents, and for the settings of later versions.
fn setting_of(key: &DocKey) -> Option<(Setting, Option<NodeKey>)> {
    let (scope, name) = key.as_bytes().starts_with(b"value/").then(|| key.name().split_once('/'))??;
    Some((Setting::named(name)?, if scope == "cluster" { None } else { Some(scope.parse().ok()?) }))
}

fn invalid(text: String) -> Refusal {
    Refusal::new(RefusalCode::Invalid, text)
}

impl Engine {
    pub(crate) fn settings_request(&mut self, request: Request, out: &mut Out) -> Answer {
        match request {
            Request::Change { setting, node, value } => {
                let changed = self.change_setting(setting, node.as_ref(), value.as_deref(), out)?;
                Ok(Response::NodeSet { changed })
            }
            Request::PutSecret(sealed) => {
                self.cluster.all_know("settings", Feature::Settings)?;
                self.put_secret(sealed, out)
            }
        }
    }

    /// Returns whether anything changed.
    fn change_setting(
        &mut self,
        setting: Setting,
        node: Option<&NodeName>,
        text: Option<&str>,
        out: &mut Out,
    ) -> Result<bool, Refusal> {
        let Row { name, scope, .. } = setting.row();
        if node.is_some() && scope == Scope::Cluster {
            return Err(invalid(format!("`{name}` applies to the whole cluster")).hint("omit the node"));
        }
        let node = node.map(|name| self.cluster.member(name).map(|member| member.key)).transpose()?;
        let secret = setting.secret();
        let key = secret.as_ref().map_or_else(|| key_of(setting, node), DocKey::secret);
        let delta = match text {
            None => self.cluster.catalog.delete(&key, self.cluster.actor(), self.cluster.now.wall),
            Some(_) if secret.is_some() => return Err(invalid(format!("the value of `{name}` must be encrypted"))),
            Some(text) => {
                let value = setting.parse(text).map_err(|why| invalid(format!("invalid value for `{name}`: {why}")))?;
                self.cluster.all_know("settings", Feature::Settings)?;
                if setting == Setting::CompatRelease {
                    self.cluster.all_know("`compat.release`", Feature::CompatRelease)?;
                }
                if setting == Setting::LostAfter {
                    self.cluster.all_know(&format!("`{name}`"), Feature::Adoption)?;
                }
                self.cluster.check_program_setting(setting, &value)?;
                let before = self.cluster.settings.view.assigned.get(&(setting, node));
                if before.is_some_and(|before| before.value.as_ref() == Some(&value)) {
                    return Ok(false);
                }
                let stored = Stored { text: value.text, at: self.cluster.now.wall, by: self.cluster.requester.clone() };
                let body = minicbor::to_vec(stored).expect("encoding into memory cannot fail");
                Some(self.cluster.catalog.put_revision(&key, self.cluster.actor(), |_| body).1)
            }
        };
        let Some(delta) = delta else { return Ok(false) };
        self.document_changed(&key, out);
        self.spread_document(delta, out);
        Ok(true)
    }

    /// Reads a document if it holds a setting. A value that this version cannot parse counts as unset.
    pub(crate) fn setting_changed(&mut self, key: &DocKey) {
        let Some((setting, node)) = setting_of(key) else { return };
        let stored = self.cluster.catalog.get(key).and_then(|entry| current::<Stored>(entry.content()));
        let assigned = stored
            .and_then(|Stored { text, at, by }| Some(Assigned { value: Some(setting.parse(&text).ok()?), at, by }));
        self.assign_setting(setting, node, assigned);
    }

    /// Reads a secret if it holds a setting.
    pub(crate) fn secret_setting_changed(&mut self, name: &SecretName) {
        let Some(SECRET_AREA) = name.area() else { return };
        let Some(&setting) = Setting::ALL.iter().find(|it| it.secret().as_ref() == Some(name)) else { return };
        let readability = self.cluster.readability(name);
        let sealed = &mut Arc::make_mut(&mut self.cluster.settings.view).sealed;
        match readability {
            Readability::Readable(value) => sealed.insert(setting, value),
            Readability::Coming | Readability::Missing => sealed.remove(&setting),
        };
        let assigned =
            self.cluster.secrets.all().get(name).map(|it| Assigned { value: None, at: it.updated, by: None });
        self.assign_setting(setting, None, assigned);
    }

    fn assign_setting(&mut self, setting: Setting, node: Option<NodeKey>, assigned: Option<Assigned>) {
        let view = Arc::make_mut(&mut self.cluster.settings.view);
        match assigned {
            Some(assigned) => view.assigned.insert((setting, node), assigned),
            None => view.assigned.remove(&(setting, node)),
        };
        view.own = view.of(&self.cluster.me);
        self.apply_settings();
        self.dirty.cluster = true;
    }

    /// Reads the documents after a restart.
    pub(crate) fn restore_settings(&mut self) {
        let keys = self.cluster.catalog.iter().map(|(key, _)| key).filter(|key| setting_of(key).is_some());
        for key in keys.cloned().collect::<Vec<_>>() {
            self.setting_changed(&key);
        }
    }

    /// Lays the settings over the configuration and the members.
    pub(crate) fn apply_settings(&mut self) {
        let RunSettings { view, started_slots, started_store_max } = &self.cluster.settings;
        let slots = view.own.count(Setting::Slots).and_then(|slots| u32::try_from(slots).ok());
        self.cluster.config.slots = slots.unwrap_or(*started_slots);
        let started = Limits { store: started_store_max.map(Limit::At), ..Limits::default() };
        self.cluster.config.store_max = view.limits(started).store_max();
        if self.cluster.config.store_max.is_none() {
            self.overfull = None;
        }
        self.cluster.config.refuses_root = !view.own.flag(Setting::AllowRoot);
        self.cluster.config.omits_watchdog_pid = view.own.follows_0_12();
        let delay = |node: &NodeKey| view.value(Setting::ReplaceAfter, node)?.duration();
        self.cluster.nodes.set_replace_after(self.cluster.now.mono, |node| delay(node).unwrap_or(REPLACE_AFTER));
    }
}

impl ClusterState {
    /// The values in force on this node.
    pub(crate) fn values(&self) -> &Values {
        &self.settings.view.own
    }
}
