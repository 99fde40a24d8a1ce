//! Secrets in the catalog: an encrypted value with its settings. Pure.
//!
//! The document `secret/<name>` holds the revisions of a secret. A new value is a revision with a new version.
//! Re-encrypting the value for other nodes is a revision with the same version. Both can happen concurrently on
//! different nodes, so the newest *version* wins, not the newest revision. Otherwise a re-encryption could undo a new
//! value.
//!
//! Two nodes can also store different values under the same version. Instances know their value only by its version, so
//! the winner of such a conflict is stored again under the next version.

use std::collections::{BTreeMap, BTreeSet};

use narun_core::ids::{BlobHash, NodeKey, SecretName, ServiceName};
use narun_core::time::Wall;

use crate::document::Content;

/// A node that can decrypt a secret.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Reader {
    #[n(0)]
    pub node: NodeKey,
    /// The first bytes of the hash of the node's public key, to detect a key change.
    #[n(1)]
    #[cbor(with = "minicbor::bytes")]
    pub key: [u8; 8],
}

impl Reader {
    /// Builds a reader from a node and its public key.
    pub fn new(node: NodeKey, recipient: &str) -> Self {
        let BlobHash(hash) = BlobHash::of(recipient.as_bytes());
        Self { node, key: *hash.first_chunk().expect("a hash is longer") }
    }
}

/// A revision of a secret.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Secret {
    /// Revision number, from 1.
    #[n(0)]
    pub number: u32,
    /// Version of the value, from 1.
    #[n(1)]
    pub version: u32,
    /// The encrypted value, an age file.
    #[n(2)]
    #[cbor(with = "minicbor::bytes")]
    pub sealed: Vec<u8>,
    /// Nodes that can decrypt it.
    #[n(3)]
    pub readers: Vec<Reader>,
    /// The re-encryption request (see `sealings_asked`) that this revision fulfils.
    #[n(4)]
    pub sealing: u32,
    /// How many re-encryptions users have requested.
    #[n(5)]
    pub sealings_asked: u32,
    #[n(6)]
    pub description: String,
    /// When the secret was created.
    #[n(7)]
    pub created: Wall,
    /// When this version of the value was stored.
    #[n(8)]
    pub updated: Wall,
    /// Services that may use it; empty: all.
    #[n(9)]
    pub services: BTreeSet<ServiceName>,
    /// Nodes that may decrypt it; empty: those that need it.
    #[n(10)]
    pub nodes: BTreeSet<NodeKey>,
    /// The node that stored this version.
    #[n(11)]
    pub author: NodeKey,
    /// All nodes that could decrypt this version at some time.
    #[n(12)]
    pub known_to: BTreeSet<NodeKey>,
    /// When the description, services and nodes were set. They can change independently of the value.
    #[n(13)]
    pub settings_at: Wall,
    /// Nodes whose users requested the value. They remain readers until the next rotation.
    #[n(14)]
    #[cbor(default)]
    pub asked_by: BTreeSet<NodeKey>,
    /// Whether a conflict with this value is resolved by a new version. False for values that older versions of narun
    /// stored: their conflicts may be long past, and an upgrade must not restart services.
    #[n(15)]
    #[cbor(default)]
    pub resolves_conflicts: bool,
    /// The [recovery keys](crate::target::RecoveryKey) that can decrypt it.
    #[cbor(n(16), default, skip_if = "Vec::is_empty")]
    pub recovery_keys: Vec<String>,
    /// The checkout from which `narun up` has sent the value. `None` if it was set in another way.
    #[n(17)]
    pub checkout: Option<String>,
}

impl Secret {
    pub fn encode(&self) -> Vec<u8> {
        minicbor::to_vec(self).expect("encoding into memory cannot fail")
    }

    /// Decodes the secret in a document. `None` if it was deleted or is unreadable.
    pub fn of(document: &Content) -> Option<Self> {
        let alive = Some(document).filter(|document| document.deleted_at.is_none())?;
        let all = || alive.revisions.values().filter_map(|body| minicbor::decode::<Self>(body).ok());
        let newest = all().max_by(|one, other| one.order().cmp(&other.order()))?;
        let of_version = all().filter(|secret| (secret.version, secret.updated) == (newest.version, newest.updated));
        let sealings_asked = of_version.clone().map(|secret| secret.sealings_asked).max().unwrap_or_default();
        let known_to = of_version.flat_map(|secret| secret.known_to).collect();
        let Self { description, services, nodes, settings_at, .. } =
            all().max_by_key(|secret| (secret.settings_at, secret.number))?;
        Some(Self { sealings_asked, known_to, description, services, nodes, settings_at, ..newest })
    }

    /// Identifies the value, across re-encryptions and new versions.
    pub fn value_id(&self) -> (Wall, NodeKey) {
        (self.updated, self.author)
    }

    /// Whether the document has another value with this version, so that this value needs a new version.
    pub fn has_conflict(&self, document: &Content) -> bool {
        let all = document.revisions.values().filter_map(|body| minicbor::decode::<Self>(body).ok());
        let of_version: Vec<Self> = all.filter(|secret| secret.version == self.version).collect();
        of_version.iter().any(|secret| secret.value_id() != self.value_id())
            && of_version.iter().any(|secret| secret.resolves_conflicts)
    }

    /// The highest version in a document, even if the secret is deleted. A new value must have a higher version.
    pub fn last_version(document: &Content) -> u32 {
        let all = document.revisions.values().filter_map(|body| minicbor::decode::<Self>(body).ok());
        all.map(|secret| secret.version).max().unwrap_or_default()
    }

    /// The newest encryption of an earlier value, if the document still has it and the secret was not deleted since.
    pub fn earlier(&self, document: &Content, version: u32) -> Option<Self> {
        let all = document.revisions.values().filter_map(|body| minicbor::decode::<Self>(body).ok());
        let of_version = all.filter(|secret| (secret.version, secret.created) == (version, self.created));
        of_version.max_by(|one, other| one.order().cmp(&other.order()))
    }

    /// The time of the settings that prevail in a document, even if the secret is deleted. New ones must be later.
    pub fn last_settings_at(document: &Content) -> Option<Wall> {
        let all = document.revisions.values().filter_map(|body| minicbor::decode::<Self>(body).ok());
        all.map(|secret| secret.settings_at).max()
    }

    /// The sort key of revisions. Newer ones are greater; of two encryptions of one value, the one with more readers is
    /// greater.
    fn order(&self) -> (u32, Wall, u32, usize, u32, &[u8]) {
        (self.version, self.updated, self.sealing, self.readers.len(), self.number, &self.sealed)
    }

    /// Whether a service may use it.
    pub fn is_for(&self, service: &ServiceName) -> bool {
        self.services.is_empty() || self.services.contains(service)
    }
}

/// The area of the internal secrets that hold staged values.
pub const STAGED_AREA: &str = "staged";

/// Refers to a *staged* value of a secret, which only the revisions that pin it get. The pin has no effect once the
/// secret itself has reached this version.
#[derive(Clone, Copy, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct SecretPin {
    #[n(0)]
    pub version: u32,
    /// Distinguishes the values that two nodes have staged with one version.
    #[n(1)]
    pub id: u64,
}

pub type SecretPins = BTreeMap<SecretName, SecretPin>;

impl SecretPin {
    /// The pin that gives a value this version.
    pub fn new(version: u32, value: &Secret) -> Self {
        let BlobHash(hash) = BlobHash::of(&value.encode());
        Self { version, id: u64::from_be_bytes(*hash.first_chunk().expect("a hash is longer")) }
    }

    /// The internal secret that holds the value.
    pub fn holder(self, secret: &SecretName) -> SecretName {
        SecretName::internal(STAGED_AREA, &format!("{secret}/{}-{:016x}", self.version, self.id))
    }

    /// The reverse of [`holder`](Self::holder).
    pub fn of_holder(holder: &SecretName) -> Option<(SecretName, Self)> {
        let (secret, pin) = holder.as_str().strip_prefix(STAGED_AREA)?.strip_prefix('/')?.split_once('/')?;
        let (version, id) = pin.split_once('-')?;
        let pin = Self { version: version.parse().ok()?, id: u64::from_str_radix(id, 16).ok()? };
        Some((SecretName::new(secret).ok()?, pin))
    }
}

/// The name in a secret's plaintext. A staged value has that of its secret, so that it needs no new encryption to
/// become current.
pub fn sealed_name(name: &SecretName) -> SecretName {
    SecretPin::of_holder(name).map_or_else(|| name.clone(), |(secret, _)| secret)
}

/// A request to re-encrypt a secret for a set of readers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Sealing {
    pub name: SecretName,
    /// Identifies the request in its result.
    pub id: u64,
    /// The version in the current ciphertext.
    pub version: u32,
    /// The version for the new ciphertext.
    pub new_version: u32,
    /// The current ciphertext.
    pub sealed: Vec<u8>,
    /// The readers with their public keys.
    pub readers: Vec<(Reader, String)>,
    /// Further public keys.
    pub recovery_keys: Vec<String>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::{Catalog, DocKey};
    use crate::document::Actor;

    fn secret(version: u32, readers: u8, sealing: u32) -> Secret {
        Secret {
            number: 0,
            version,
            sealed: vec![version as u8, readers],
            readers: (0..readers).map(|n| Reader::new(NodeKey([n; 32]), "key")).collect(),
            sealing,
            sealings_asked: sealing,
            description: String::new(),
            created: Wall(1),
            updated: Wall(u64::from(version)),
            services: BTreeSet::new(),
            nodes: BTreeSet::new(),
            author: NodeKey([1; 32]),
            known_to: (0..readers).map(|n| NodeKey([n; 32])).collect(),
            settings_at: Wall(1),
            asked_by: BTreeSet::new(),
            resolves_conflicts: true,
            recovery_keys: Vec::new(),
            checkout: None,
        }
    }

    #[test]
    fn a_sealing_never_undoes_a_new_value() {
        let key = DocKey::secret(&SecretName::new("db").unwrap());
        let actor = |n: u8| Actor { key: NodeKey([n; 32]), boot: 1 };
        let mut a = Catalog::default();
        let put = |catalog: &mut Catalog, n: u8, secret: Secret| {
            catalog.put_revision(&key, actor(n), |number| Secret { number, ..secret }.encode());
        };
        put(&mut a, 1, secret(1, 1, 0));
        let mut b = a.clone();
        // `a` stores a new value. `b` re-encrypts the old value twice, so its revisions have higher numbers.
        put(&mut a, 1, secret(2, 1, 0));
        put(&mut b, 2, secret(1, 2, 0));
        put(&mut b, 2, secret(1, 3, 1));
        a.merge(&b.since(&a.state(&key)).unwrap()).unwrap();
        let read = |catalog: &Catalog| Secret::of(catalog.get(&key).unwrap().content());
        assert_eq!(read(&a).unwrap().version, 2);
        assert_eq!(read(&b).map(|secret| (secret.readers.len(), secret.sealing)), Some((3, 1)));
        a.delete(&key, actor(1), Wall(5));
        assert_eq!((read(&a), Secret::last_version(a.get(&key).unwrap().content())), (None, 2));
    }

    #[test]
    fn a_conflict_between_values_of_older_versions_is_left_alone() {
        let key = DocKey::secret(&SecretName::new("db").unwrap());
        for (flags, has_conflict) in [([false, false], false), ([true, false], true), ([false, true], true)] {
            let mut catalog = Catalog::default();
            for (n, resolves_conflicts) in (1..).zip(flags) {
                let (author, updated) = (NodeKey([n; 32]), Wall(n.into()));
                let value = Secret { author, updated, resolves_conflicts, ..secret(2, 1, 0) };
                catalog
                    .put_revision(&key, Actor { key: author, boot: 1 }, |number| Secret { number, ..value }.encode());
            }
            let document = catalog.get(&key).unwrap().content();
            assert_eq!(Secret::of(document).unwrap().has_conflict(document), has_conflict, "{flags:?}");
        }
    }
}
