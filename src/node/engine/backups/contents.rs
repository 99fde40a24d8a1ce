//! What a backup of the cluster does with each kind of document. Pure.
//!
//! A secret with `--nodes` is also encrypted to each target's recovery key by a node that can read it, so the node that
//! makes a backup only copies the ciphertext. A secret that this node may read is in the export instead, where a
//! restore needs no passphrase.

use narun_core::ids::{NodeKey, SecretName, TargetName};
use narun_crdt::catalog::DocKey;
use narun_crdt::certificate::Record;
use narun_crdt::certificate::task::Sealed;
use narun_crdt::configuration::{Item, LimitedSecret};
use narun_crdt::doc_kind::{DocKind, SecretKind};
use narun_crdt::document::Content;
use narun_crdt::notification;
use narun_crdt::traffic::{Maintenance, current};

use crate::ClusterState;
use crate::secrets::Readability;
use crate::settings::Setting;
use crate::view::{VolumeState, VolumeView};

/// How a document reaches a rebuilt cluster.
enum Coverage {
    /// `narun export` has it.
    Export,
    /// The backup's configuration has these items, or names what it omits.
    Configuration(Vec<Item>),
    /// The new cluster makes its own.
    Rebuilt,
}

impl From<Option<Item>> for Coverage {
    fn from(item: Option<Item>) -> Self {
        Self::Configuration(item.into_iter().collect())
    }
}

fn omitted(kind: &str, name: impl ToString, advice: &str) -> Item {
    Item::Omitted(kind.to_owned(), name.to_string(), advice.to_owned())
}

impl ClusterState {
    /// The items of a backup's configuration, and the values that they need as far as this node can decrypt them.
    pub(super) fn configuration(&self) -> (Vec<Item>, Vec<Sealed>) {
        let (mut items, mut sealed) = (Vec::new(), Vec::new());
        for (key, entry) in self.catalog.iter().filter(|(_, entry)| entry.content().deleted_at.is_none()) {
            let Coverage::Configuration(found) = self.coverage(key, entry.content()) else { continue };
            if let DocKind::Secret(name) = key.kind()
                && SecretKind::of(&name) != SecretKind::Unknown
                && let Readability::Readable(value) = self.readability(&name)
            {
                sealed.push(value);
            }
            for item in &found {
                if let Item::Certificate(_, issued) = item
                    && let Readability::Readable(value) = self.readability(&Record::secret_of(&issued.key))
                {
                    sealed.push(value);
                }
            }
            items.extend(found);
        }
        (items, sealed)
    }

    /// A secret as it is stored, if the recovery key of a target can decrypt it.
    pub(super) fn limited_secret(&self, name: &SecretName, target: &TargetName) -> Option<Item> {
        let (secret, key) = (self.secrets.all().get(name)?, self.targets.all.get(target)?.target.recovery.clone()?);
        secret.recovery_keys.contains(&key.recipient).then(|| {
            Item::LimitedSecret(LimitedSecret {
                name: name.clone(),
                version: secret.version,
                sealed: secret.sealed.clone(),
                key,
                description: secret.description.clone(),
                services: secret.services.iter().cloned().collect(),
                nodes: secret.nodes.iter().filter_map(|node| self.name_of(node).cloned()).collect(),
            })
        })
    }

    /// The volumes that no backup has, although they stay until a user deletes them.
    pub(super) fn omitted_volumes(&self) -> impl Iterator<Item = Item> {
        let is_kept = |it: &VolumeView| match it.state {
            VolumeState::Unused => true,
            VolumeState::Orphaned => self.has_kept_data(&it.id.instance.service),
            _ => false,
        };
        let kept =
            self.volume_views().into_iter().filter(move |it| is_kept(it) && !self.is_expendable(&it.node_key, &it.id));
        kept.map(|it| omitted("volume", format!("{} on {}", it.id, it.node), "no instance uses it"))
    }

    fn coverage(&self, key: &DocKey, content: &Content) -> Coverage {
        match key.kind() {
            DocKind::File(_)
            | DocKind::Service(_)
            | DocKind::App(_)
            | DocKind::Workflow(_)
            | DocKind::State(_)
            | DocKind::AcmeSettings => Coverage::Export,
            DocKind::Secret(name) => self.secret_coverage(&name),
            DocKind::Setting(name) => self.setting_item(name).into(),
            DocKind::Maintenance(name) => {
                current(content).map(|Maintenance { page }| Item::Maintenance(name, page)).into()
            }
            DocKind::ApiRoute => current(content).map(Item::ApiRoute).into(),
            DocKind::Node(node) => Coverage::Configuration(self.node_items(&node)),
            DocKind::Token(id) => {
                let token = self.tokens.get(id).filter(|token| token.expires > self.now.wall);
                token.map(|token| omitted("token", &token.holder, "create it again with `narun token create`")).into()
            }
            DocKind::TokenRule(name) => {
                Some(omitted("token rule", name, "add it again with `narun token rule add`")).into()
            }
            DocKind::Image => {
                let advice = "the services and workflows that use it have their own copy";
                self.named_image(key).map(|image| omitted("image name", image.reference, advice)).into()
            }
            DocKind::Certificate(_) => {
                current(content).and_then(|it: Record| Some(Item::Certificate(it.host, it.issued?))).into()
            }
            DocKind::Renewal(_) => Coverage::Rebuilt,
            // The backup has snapshots of its own, and earlier ones stay in their buckets.
            DocKind::Snapshot | DocKind::SnapshotOrders(_) | DocKind::Backups | DocKind::Transfer(_) => {
                Coverage::Rebuilt
            }
            DocKind::Admission(_) | DocKind::Removal(_) | DocKind::Upgrade | DocKind::NodeOrder => Coverage::Rebuilt,
            DocKind::Unknown => Some(of_later_version(key.as_str())).into(),
        }
    }

    fn secret_coverage(&self, secret: &SecretName) -> Coverage {
        match SecretKind::of(secret) {
            SecretKind::User => Coverage::Export,
            // It is exported once its revision is healthy.
            SecretKind::Staged => Coverage::Rebuilt,
            SecretKind::Setting(name) => Some(Item::Setting { name: name.to_owned(), node: None, text: None }).into(),
            SecretKind::NotificationTarget(name) => {
                let stored = self.secrets.internal(notification::AREA).find(|(known, _)| *known == secret);
                let target = stored.and_then(|(_, stored)| notification::Target::of_description(&stored.description));
                Some(target.map_or_else(|| of_later_version(secret.as_str()), |it| Item::NotificationTarget(name, it)))
                    .into()
            }
            SecretKind::BackupTarget(name) => {
                let target = self.targets.all.get(&name).map(|known| known.target.clone());
                Some(target.map_or_else(|| of_later_version(secret.as_str()), |it| Item::BackupTarget(name, it))).into()
            }
            // A bucket has the keys of its snapshots, an export has the states in plain text, and the item of a
            // certificate brings its key.
            SecretKind::CertificateKey | SecretKind::SnapshotKey | SecretKind::StateKey => Coverage::Rebuilt,
            SecretKind::Unknown => Some(of_later_version(secret.as_str())).into(),
        }
    }

    /// The item for the document `SCOPE/NAME`, unless it is of a former member.
    fn setting_item(&self, document: &str) -> Option<Item> {
        let (scope, name) = document.split_once('/')?;
        let key: Option<NodeKey> = scope.parse().ok();
        let node = match key {
            Some(key) => Some(self.nodes.members().get(&key)?.name.clone()),
            None => None,
        };
        let view = self.settings.view();
        let value = Setting::named(name).and_then(|setting| view.assigned.get(&(setting, key))?.value.as_ref());
        Some(match value {
            Some(value) => Item::Setting { name: name.to_owned(), node, text: Some(value.text.clone()) },
            None => of_later_version(name),
        })
    }

    fn node_items(&self, node: &NodeKey) -> Vec<Item> {
        let Some(name) = self.nodes.members().get(node).map(|member| &member.name) else { return Vec::new() };
        let settings = self.settings_of(node);
        let labels = (!settings.labels.is_empty()).then(|| Item::Labels(name.clone(), settings.labels.clone()));
        let addresses =
            (!settings.addresses.is_empty()).then(|| omitted("addresses", name, "they belong to the old host"));
        let drain = settings.drained.map(|_| omitted("drain", name, "it belongs to the old host"));
        [labels, addresses, drain].into_iter().flatten().collect()
    }
}

fn of_later_version(name: &str) -> Item {
    omitted("object", name, "the node that made the backup runs an earlier version than the one that stored this")
}
