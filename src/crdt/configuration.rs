//! The part of a cluster's backup that an export lacks: settings, targets and the like. Pure.

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};

use narun_core::ids::{BlobHash, NodeName, SecretName, ServiceName, TargetName};
use narun_core::secret_value::SecretValue;

use crate::certificate::Issued;
use crate::traffic::ApiRoute;
use crate::{notification, target};

/// The kind of [`Item::Finished`]. A restore does not start those services.
pub const FINISHED: &str = "finished service";

/// The kind of [`Item::LimitedSecret`]. Its restore needs the passphrase.
pub const LIMITED_SECRET: &str = "limited secret";

/// The content of a backup's configuration file.
#[derive(Clone, PartialEq, Eq, Debug, Default, Encode, Decode)]
#[cbor(map)]
pub struct Configuration {
    #[n(0)]
    pub items: Vec<Entry>,
    /// The values of the internal secrets that the items need, by name. Those that the node could not read are missing.
    #[n(1)]
    pub values: BTreeMap<String, SecretValue>,
}

/// An [`Item`], or `None` for one that only a later version can read.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Entry(#[n(0)] pub Option<Item>);

#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub enum Item {
    /// A run-time setting, for the cluster or for a node. A secret one has no text.
    #[n(0)]
    Setting {
        #[n(0)]
        name: String,
        #[n(1)]
        node: Option<NodeName>,
        #[n(2)]
        text: Option<String>,
    },
    /// The labels that users have set on a node, or removed from it.
    #[n(1)]
    Labels(#[n(0)] NodeName, #[n(1)] BTreeMap<String, Option<String>>),
    #[n(2)]
    BackupTarget(#[n(0)] TargetName, #[n(1)] target::Target),
    #[n(3)]
    NotificationTarget(#[n(0)] TargetName, #[n(1)] notification::Target),
    /// A service in maintenance mode, with its page.
    #[n(4)]
    Maintenance(#[n(0)] ServiceName, #[n(1)] String),
    #[n(5)]
    ApiRoute(#[n(0)] ApiRoute),
    /// Something that the backup does not contain: its kind, its name, and what to do about it.
    #[n(6)]
    Omitted(#[n(0)] String, #[n(1)] String, #[n(2)] String),
    /// The content hashes of a service for which its `preDeploy` has succeeded, without pins and origin.
    #[n(7)]
    PreDeployed(#[n(0)] ServiceName, #[n(1)] Vec<BlobHash>),
    /// A service with `restart: never` whose instances have all succeeded.
    #[n(8)]
    Finished(#[n(0)] ServiceName),
    /// A host with its certificate from the CA.
    #[n(9)]
    Certificate(#[n(0)] String, #[n(1)] Issued),
    #[n(10)]
    LimitedSecret(#[n(0)] LimitedSecret),
}

/// A secret that the node which made the backup was not allowed to read.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[cbor(map)]
pub struct LimitedSecret {
    #[n(0)]
    pub name: SecretName,
    #[n(1)]
    pub version: u32,
    #[cbor(n(2), with = "minicbor::bytes")]
    pub sealed: Vec<u8>,
    /// The key that decrypts `sealed`.
    #[n(3)]
    pub key: target::RecoveryKey,
    #[n(4)]
    pub description: String,
    #[n(5)]
    pub services: Vec<ServiceName>,
    #[n(6)]
    pub nodes: Vec<NodeName>,
}

impl Item {
    /// The kind and the name under which users see the item.
    pub fn title(&self) -> (&str, String) {
        match self {
            Self::Setting { name, node: None, .. } => ("setting", name.clone()),
            Self::Setting { name, node: Some(node), .. } => ("setting", format!("{name} on {node}")),
            Self::Labels(node, _) => ("labels", node.to_string()),
            Self::BackupTarget(name, _) => ("backup target", name.to_string()),
            Self::NotificationTarget(name, _) => ("notification target", name.to_string()),
            Self::Maintenance(service, _) => ("maintenance page", service.to_string()),
            Self::ApiRoute(route) => ("API route", route.host.clone()),
            Self::PreDeployed(service, _) => ("result of preDeploy", service.to_string()),
            Self::Finished(service) => (FINISHED, service.to_string()),
            Self::Certificate(host, _) => ("certificate", host.clone()),
            Self::LimitedSecret(secret) => (LIMITED_SECRET, secret.name.to_string()),
            Self::Omitted(kind, name, _) => (kind, name.clone()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_item_of_a_later_version_leaves_the_others_readable() {
        #[derive(Encode)]
        enum Later {
            #[n(99)]
            Item(#[n(0)] u8),
        }
        let entries = (vec![(Later::Item(1),)], Entry(Some(Item::Maintenance("web".parse().unwrap(), "page".into()))));
        let decoded: (Vec<Entry>, Entry) = minicbor::decode(&minicbor::to_vec(&entries).unwrap()).unwrap();
        assert_eq!(decoded, (vec![Entry(None)], entries.1));
    }
}
