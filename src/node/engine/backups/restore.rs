//! Plans how the configuration of a backup is restored. Pure.
//!
//! The configuration becomes the requests that an admin would send, in three stages: before the import, before the
//! start of the services, and after it.

use std::collections::BTreeMap;

use narun_core::ids::{NodeName, SecretName, TargetName};
use narun_core::secret_value::SecretValue;
use narun_crdt::certificate::{Issued, Record};
use narun_crdt::configuration::{Configuration, Entry, Item, LimitedSecret};
use narun_crdt::{notification, target};

use crate::input::{Request, SealedSecret};
use crate::settings::Setting;
use crate::view::View;
use crate::{backups, notifications, settings};

/// When an item is restored.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Stage {
    /// What services depend on.
    BeforeImport,
    /// What depends on services and secrets, or would change the imported services.
    BeforeStart,
    /// What must not act for a cluster that is half restored, or only a rehearsal.
    AfterStart,
}

/// The restore of one item.
#[derive(Clone, Debug)]
pub struct Step {
    pub stage: Stage,
    pub kind: String,
    pub name: String,
    pub action: Action,
}

#[derive(Clone, Debug)]
pub enum Action {
    Send(Request),
    /// Encrypt this value as this secret, and send the request for it.
    Seal(SecretName, SecretValue, SealedItem),
    /// Decrypt this secret with the passphrase, and store it.
    Unlock(Box<LimitedSecret>),
    /// The cluster has the item, or one that its admin has put in its place.
    Keep,
    /// The item cannot be restored, for this reason.
    Omit(String),
}

/// An item that lacks only its encrypted value.
#[derive(Clone, Debug)]
pub enum SealedItem {
    Setting,
    BackupTarget(TargetName, target::Target),
    NotificationTarget(TargetName, notification::Target),
    Certificate(String, Issued),
}

impl SealedItem {
    pub fn request(self, sealed: SealedSecret) -> Request {
        match self {
            Self::Setting => Request::Settings(Box::new(settings::Request::PutSecret(sealed))),
            Self::BackupTarget(name, target::Target { location, key_name, recovery, .. }) => {
                let sealed = Some(Box::new(backups::NewTarget { location, key_name, recovery, sealed }));
                Request::BackupTargets(Box::new(backups::Request::Put { name, may_replace: false, sealed }))
            }
            Self::Certificate(host, issued) => {
                Request::BackupTargets(Box::new(backups::Request::PutCertificate(Box::new((host, issued, sealed)))))
            }
            Self::NotificationTarget(name, target) => {
                let put = notifications::Request::Put { name, target, sealed: Box::new(sealed), may_replace: false };
                Request::Notify(Box::new(put))
            }
        }
    }
}

/// The steps that restore a configuration to the cluster of `view`, in order. `renamed` maps old names of nodes to new
/// ones.
pub fn plan(configuration: &Configuration, view: &View, renamed: &BTreeMap<NodeName, NodeName>) -> Vec<Step> {
    let planner = Planner { values: &configuration.values, view, renamed };
    let mut steps: Vec<Step> = configuration.items.iter().flat_map(|entry| planner.steps(entry)).collect();
    // The check of `programs.allow-root` depends on the other settings.
    steps.sort_by_key(|step| (step.stage, step.name == Setting::AllowRoot.name()));
    steps
}

fn step(stage: Stage, kind: &str, name: impl ToString, action: Action) -> Step {
    Step { stage, kind: kind.to_owned(), name: name.to_string(), action }
}

struct Planner<'a> {
    values: &'a BTreeMap<String, SecretValue>,
    view: &'a View,
    renamed: &'a BTreeMap<NodeName, NodeName>,
}

impl Planner<'_> {
    fn steps(&self, Entry(item): &Entry) -> Vec<Step> {
        let Some(item) = item else {
            return vec![step(Stage::AfterStart, "object", "unknown", Action::Omit(LATER_VERSION.to_owned()))];
        };
        let (stage, action) = match item.clone() {
            Item::Setting { name, node, text } => self.setting(&name, node.as_ref(), text),
            Item::Labels(node, labels) => {
                let action = self.on_node(&node, |node| {
                    let remove =
                        labels.iter().filter(|(_, value)| value.is_none()).map(|(key, _)| key.clone()).collect();
                    let set = labels.into_iter().filter_map(|(key, value)| Some((key, value?))).collect();
                    Action::Send(Request::LabelNode { node, set, remove })
                });
                (Stage::BeforeImport, action)
            }
            Item::BackupTarget(name, target) => return self.backup_target(&name, target),
            Item::NotificationTarget(name, _) if self.view.notifications.targets.iter().any(|it| it.name == name) => {
                (Stage::AfterStart, Action::Keep)
            }
            Item::NotificationTarget(name, target) => {
                let secret = notifications::Request::secret_of(&name);
                (Stage::AfterStart, self.seal(secret, SealedItem::NotificationTarget(name, target)))
            }
            Item::Maintenance(service, page) => {
                (Stage::BeforeStart, Action::Send(Request::SetMaintenance { service, page: Some(page) }))
            }
            Item::ApiRoute(route) => (Stage::BeforeStart, Action::Send(Request::SetApiRoute(Some(route)))),
            Item::PreDeployed(service, contents) => {
                let request = backups::Request::MarkPreDeployed(service, contents);
                (Stage::BeforeStart, Action::Send(Request::BackupTargets(Box::new(request))))
            }
            Item::Certificate(host, issued) => (Stage::BeforeImport, self.certificate(host, issued)),
            Item::LimitedSecret(secret) => (Stage::BeforeImport, self.limited_secret(secret)),
            Item::Finished(_) => (Stage::BeforeStart, Action::Keep),
            Item::Omitted(_, _, advice) => (Stage::AfterStart, Action::Omit(advice)),
        };
        let (kind, name) = item.title();
        vec![step(stage, kind, name, action)]
    }

    fn setting(&self, name: &str, node: Option<&NodeName>, value: Option<String>) -> (Stage, Action) {
        let Some(setting) = Setting::named(name) else {
            return (Stage::BeforeImport, Action::Omit(LATER_VERSION.to_owned()));
        };
        let change =
            |node| Action::Send(Request::Settings(Box::new(settings::Request::Change { setting, node, value })));
        let action = match (setting.secret(), node) {
            (Some(secret), _) => self.seal(secret, SealedItem::Setting),
            (None, Some(node)) => self.on_node(node, |node| change(Some(node))),
            (None, None) => change(None),
        };
        // These apply to new revisions, and an imported revision must stay as it was.
        let is_of_programs = matches!(setting, Setting::DefaultUser | Setting::DefaultMode | Setting::AllowRoot);
        (if is_of_programs { Stage::BeforeStart } else { Stage::BeforeImport }, action)
    }

    fn backup_target(&self, name: &TargetName, target: target::Target) -> Vec<Step> {
        let known = self.view.backup_targets.iter().find(|(_, known)| known.target.key_name == target.key_name);
        let action = match known {
            Some(_) => Action::Keep,
            None => self.seal(target::secret_of(name), SealedItem::BackupTarget(name.clone(), target.clone())),
        };
        let (expression, timezone) = target.schedule.clone().map(|it| (it.expression, it.timezone)).unzip();
        let schedule = match (known, &action) {
            (_, Action::Omit(why)) => Action::Omit(why.clone()),
            (Some((_, known)), _) if known.target.schedule.is_some() => Action::Keep,
            (Some((_, known)), _) if expression.is_none() && known.target.keep == target.keep => Action::Keep,
            _ => {
                let name = known.map_or(name, |(name, _)| name).clone();
                let request = backups::Request::Schedule { name, expression, timezone, keep: Some(target.keep) };
                Action::Send(Request::BackupTargets(Box::new(request)))
            }
        };
        vec![
            step(Stage::BeforeImport, "backup target", name, action),
            step(Stage::AfterStart, "backup schedule", name, schedule),
        ]
    }

    fn certificate(&self, host: String, issued: Issued) -> Action {
        match self.view.certificates.hosts.iter().any(|it| it.host == host && it.description.is_some()) {
            true => Action::Keep,
            false => self.seal(Record::secret_of(&issued.key), SealedItem::Certificate(host, issued)),
        }
    }

    /// The secret is limited to those of its nodes that the cluster has.
    fn limited_secret(&self, mut secret: LimitedSecret) -> Action {
        if self.view.secrets.iter().any(|known| known.name == secret.name) {
            return Action::Keep;
        }
        let renamed = secret.nodes.iter().map(|old| self.renamed.get(old).unwrap_or(old));
        let nodes: Vec<_> =
            renamed.filter(|node| self.view.nodes.iter().any(|it| it.name == **node)).cloned().collect();
        match secret.nodes.first().filter(|_| nodes.is_empty()) {
            Some(old) => self.on_node(old, |_| Action::Keep),
            None => {
                secret.nodes = nodes;
                Action::Unlock(Box::new(secret))
            }
        }
    }

    fn on_node(&self, old: &NodeName, action: impl FnOnce(NodeName) -> Action) -> Action {
        let node = self.renamed.get(old).unwrap_or(old);
        match self.view.nodes.iter().any(|member| member.name == *node) {
            true => action(node.clone()),
            false => Action::Omit(format!("there is no node `{node}`; `--node {old}=NEW` chooses one")),
        }
    }

    fn seal(&self, secret: SecretName, item: SealedItem) -> Action {
        match self.values.get(secret.as_str()) {
            Some(value) => Action::Seal(secret, value.clone(), item),
            None => Action::Omit("the node that made the backup could not decrypt it".to_owned()),
        }
    }
}

const LATER_VERSION: &str = "only a later version of narun can restore it";
