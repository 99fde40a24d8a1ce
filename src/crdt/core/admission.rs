//! Membership statements: the founding record, admissions and removals. Pure.
//!
//! There is no shared signing key. The founder signs the founding record, whose hash is the cluster ID. Every other
//! member has an admission signed by a member. [`Trust`](super::trust::Trust) derives the membership from these
//! statements.

use narun_core::ids::{ClusterId, NodeKey, NodeName};
use narun_core::time::Wall;

/// How many addresses a node may report for itself. The limit is generous, but keeps a member from making other nodes
/// scan a network.
pub const ADDRESSES_MAX: usize = 8;

/// Signs as this node and verifies other nodes' signatures: ed25519 in production, keyed hashes in the simulator.
pub trait Signatures: Send + Sync {
    /// This node's public key.
    fn key(&self) -> NodeKey;
    /// This node's signature over `bytes`.
    fn sign(&self, bytes: &[u8]) -> Vec<u8>;
    /// Whether `signature` over `bytes` was made with `key`.
    fn verify(&self, key: &NodeKey, bytes: &[u8], signature: &[u8]) -> bool;
}

/// The record that founded a cluster.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Founding {
    #[n(0)]
    pub founder: NodeKey,
    /// The founder's name.
    #[n(1)]
    pub name: NodeName,
    #[n(2)]
    pub at: Wall,
    /// Distinguishes clusters with the same founder.
    #[n(3)]
    #[cbor(with = "minicbor::bytes")]
    pub nonce: [u8; 16],
}

/// The nonce prefix of clusters whose instances may not signal each other by default. In 0.4.0 the whole nonce was
/// random, so clusters founded by that version keep the old default.
const PARTED: [u8; 4] = *b"part";

impl Founding {
    /// Builds the nonce of a new cluster from random bytes.
    pub fn nonce(mut random: [u8; 16]) -> [u8; 16] {
        random[..PARTED.len()].copy_from_slice(&PARTED);
        random
    }

    /// Whether instances are prevented from signalling each other unless their specifications allow it.
    pub fn parts_instances(&self) -> bool {
        self.nonce.starts_with(&PARTED)
    }

    /// The cluster that this record founded.
    pub fn cluster(&self) -> ClusterId {
        let bytes = minicbor::to_vec(self).expect("encoding into memory cannot fail");
        ClusterId(*blake3::hash(&bytes).as_bytes())
    }
}

/// A member's statement that admits another node.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Admission {
    #[n(0)]
    pub cluster: ClusterId,
    /// The admitted node.
    #[n(1)]
    pub key: NodeKey,
    /// The admitted node's name.
    #[n(2)]
    pub name: NodeName,
    /// The admitting member.
    #[n(3)]
    pub by: NodeKey,
    /// The ID of the ticket that was used.
    #[n(4)]
    pub ticket: String,
    #[n(5)]
    pub at: Wall,
    /// The addresses that the node gave when it joined. Its own roster record overrides them.
    #[n(6)]
    pub addresses: Vec<String>,
    #[n(7)]
    pub role: Role,
}

/// A member's role. It is a number on the wire so that later versions can add roles. An unknown role is treated as one
/// that runs nothing.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(transparent)]
pub struct Role(#[n(0)] u8);

impl Role {
    /// A full member, which runs instances and stores copies of binaries.
    pub const MEMBER: Self = Self(0);

    /// A node for operating the cluster, such as a user's laptop. It runs nothing and stores no copies for other nodes.
    pub const OPERATOR: Self = Self(1);

    /// Whether instances and copies may be placed on the node.
    pub fn carries_work(self) -> bool {
        self == Self::MEMBER
    }

    /// The name used in options, tables and JSON.
    pub fn word(self) -> &'static str {
        match self {
            Self::MEMBER => "member",
            Self::OPERATOR => "operator-only",
            _ => "unknown",
        }
    }

    /// Parses the name of an assignable role.
    pub fn of_word(word: &str) -> Option<Self> {
        [Self::MEMBER, Self::OPERATOR].into_iter().find(|role| role.word() == word)
    }
}

/// A member's statement that removes another member or itself. A removed key can never rejoin.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Removal {
    #[n(0)]
    pub cluster: ClusterId,
    /// The removed node.
    #[n(1)]
    pub key: NodeKey,
    /// The removed node's name, for display.
    #[n(2)]
    pub name: NodeName,
    /// The removing member. Equals `key` for a node that leaves.
    #[n(3)]
    pub by: NodeKey,
    /// The removing member's name, for display.
    #[n(4)]
    pub by_name: NodeName,
    #[n(5)]
    pub at: Wall,
    /// The removed node's admissions that remain valid: all those that the removing member knew. Any other admission
    /// that the removed node has signed or will sign is void.
    #[n(6)]
    pub admissions: Vec<Admission>,
}

/// Bytes and their signature. Nodes relay both unchanged.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Signed {
    /// The signed bytes.
    #[n(0)]
    #[cbor(with = "minicbor::bytes")]
    pub body: Vec<u8>,
    #[n(1)]
    #[cbor(with = "minicbor::bytes")]
    pub signature: Vec<u8>,
}

impl Signed {
    /// Encodes and signs.
    pub fn new<T: minicbor::Encode<()>>(signatures: &dyn Signatures, domain: &str, value: &T) -> Self {
        let body = minicbor::to_vec(value).expect("encoding into memory cannot fail");
        let signature = signatures.sign(&message(domain, &body));
        Self { body, signature }
    }

    /// Whether `key` signed these bytes for `domain`.
    pub fn is_by(&self, signatures: &dyn Signatures, domain: &str, key: &NodeKey) -> bool {
        signatures.verify(key, &message(domain, &self.body), &self.signature)
    }
}

/// Prefixes the body with the domain, so that a signature for one purpose is invalid for any other.
fn message(domain: &str, body: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(domain.len() + 1 + body.len());
    bytes.extend_from_slice(domain.as_bytes());
    bytes.push(0);
    bytes.extend_from_slice(body);
    bytes
}

/// The signature domain of admissions.
pub const ADMISSION_DOMAIN: &str = "narun/admission/1";

/// The signature domain of removals.
pub const REMOVAL_DOMAIN: &str = "narun/removal/1";

/// The information that the transport needs about a member.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Peer {
    /// The member's key, which is the only proof of its identity.
    #[n(0)]
    pub key: NodeKey,
    /// The `HOST:PORT` addresses to dial, in order of preference. Empty if no address is known.
    #[n(1)]
    pub addresses: Vec<String>,
}

/// The join server's response to a new member.
#[derive(Clone, PartialEq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Welcome {
    /// The cluster's founding record. Its hash is the cluster ID in the ticket.
    #[n(0)]
    pub founding: Founding,
    /// The joining node's name.
    #[n(1)]
    pub name: NodeName,
    /// All admissions, including that of the joining node.
    #[n(2)]
    pub admissions: Vec<Signed>,
    /// Where members can be reached.
    #[n(3)]
    pub members: Vec<Peer>,
    /// All removals.
    #[n(4)]
    #[cbor(default)]
    pub removals: Vec<Signed>,
}
