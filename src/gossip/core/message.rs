//! Messages between members. Pure.
//!
//! CBOR maps with integer keys (RFC 8949); a decoder skips unknown keys. Records and document changes are transmitted
//! as the exact bytes that their author encoded.

use std::collections::BTreeMap;

use narun_core::ids::{BlobHash, NodeKey};
use narun_crdt::admission::Signed;
use narun_crdt::catalog::{DocDelta, DocKey, DocState};
use narun_crdt::document::{Epoch, RevisionId};
use narun_crdt::revision::Revision;
use narun_crdt::roster::Stamp;
use narun_crdt::tree::Version;

use crate::membership::Believed;

/// Maximum message size in bytes. A document of the maximum size must fit.
pub const MESSAGE_LEN_MAX: usize = 8 << 20;

/// Identifies an update by a prefix of the hash of its bytes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(transparent)]
pub struct UpdateId(#[cbor(with = "minicbor::bytes")] pub [u8; 16]);

/// An update that is broadcast to all members.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub enum Update {
    /// A document was changed.
    #[n(0)]
    Document(#[n(0)] DocDelta),
    /// A node's signed record about itself.
    #[n(1)]
    Record(#[n(0)] Signed),
}

impl Update {
    pub fn encode(&self) -> Vec<u8> {
        minicbor::to_vec(self).expect("encoding into memory cannot fail")
    }
}

impl UpdateId {
    /// The ID of an encoded update.
    pub fn of(news: &[u8]) -> Self {
        let hash = blake3::hash(news);
        Self(std::array::from_fn(|at| hash.as_bytes()[at]))
    }
}

/// One of the two hash trees that members compare.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(index_only)]
pub enum Which {
    #[n(0)]
    Catalog,
    #[n(1)]
    Roster,
}

/// A record's key and stamp.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct RecordState {
    /// As in [`record_key`](narun_crdt::roster::record_key).
    #[n(0)]
    #[cbor(with = "minicbor::bytes")]
    pub key: Vec<u8>,
    /// Zero if the sender does not have the record.
    #[n(1)]
    pub stamp: Stamp,
}

/// An arc of the key ring. It is the whole ring if both ends are equal.
#[derive(Clone, Copy, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Stretch {
    /// Inclusive.
    #[n(0)]
    pub from: NodeKey,
    /// Exclusive.
    #[n(1)]
    pub to: NodeKey,
}

/// A message from member to member.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub enum Message {
    /// A foca packet.
    #[n(0)]
    Swim(
        #[n(0)]
        #[cbor(with = "minicbor::bytes")]
        Vec<u8>,
    ),
    /// A complete update.
    #[n(1)]
    Update {
        /// An encoded [`Update`], relayed unchanged.
        #[n(0)]
        #[cbor(with = "minicbor::bytes")]
        news: Vec<u8>,
        /// Whether the sender waits for an acknowledgement that the update is on the receiver's disk.
        #[n(1)]
        acknowledge: bool,
    },
    /// Announces update IDs. The receiver requests the updates that it lacks.
    #[n(2)]
    Heard(#[n(0)] Vec<UpdateId>),
    /// Requests updates.
    #[n(3)]
    Ask(#[n(0)] Vec<UpdateId>),
    /// Confirms that the update is on the sender's disk.
    #[n(4)]
    Acknowledge(#[n(0)] UpdateId),
    /// The roots of the sender's trees. Starts a round of anti-entropy, which ends there if the receiver's roots are
    /// equal.
    #[n(5)]
    Roots {
        #[n(0)]
        #[cbor(with = "minicbor::bytes")]
        catalog: Version,
        #[n(1)]
        #[cbor(with = "minicbor::bytes")]
        roster: Version,
    },
    /// The bucket hashes of a tree whose root differs.
    #[n(6)]
    Buckets {
        #[n(0)]
        which: Which,
        /// As in [`HashTree::bucket_hashes`](narun_crdt::tree::HashTree::bucket_hashes).
        #[n(1)]
        #[cbor(with = "minicbor::bytes")]
        hashes: Vec<u8>,
    },
    /// The sender's documents in the buckets that differ. The receiver sends what the sender lacks and requests what it
    /// lacks itself.
    #[n(7)]
    Documents {
        /// The buckets that `states` covers completely.
        #[n(0)]
        #[cbor(with = "minicbor::bytes")]
        buckets: Vec<u8>,
        /// The sender's state of each document in them.
        #[n(1)]
        states: Vec<DocState>,
    },
    /// Like `Documents`, for records.
    #[n(8)]
    Records {
        /// The buckets that `states` covers completely.
        #[n(0)]
        #[cbor(with = "minicbor::bytes")]
        buckets: Vec<u8>,
        /// The sender's stamp of each record in them.
        #[n(1)]
        states: Vec<RecordState>,
    },
    /// Requests what the sender lacks of these documents and records.
    #[n(9)]
    Want {
        /// The sender's state of each document.
        #[n(0)]
        documents: Vec<DocState>,
        /// The sender's stamp of each record.
        #[n(1)]
        records: Vec<RecordState>,
    },
    /// What the receiver lacked.
    #[n(10)]
    Repair {
        /// Changes to documents.
        #[n(0)]
        documents: Vec<DocDelta>,
        #[n(1)]
        records: Vec<Signed>,
        /// Whether the round's budget ran out, so that another round is needed.
        #[n(2)]
        more: bool,
    },
    /// Every member held these tombstones and the sender has purged them, so the receiver may purge them too.
    #[n(11)]
    Forgotten(#[n(0)] Vec<Tombstone>),
    /// Reports that the sender is alive with this SWIM identity and incarnation. Costs a few dozen bytes per connected
    /// member.
    #[n(12)]
    Hello {
        /// The boot counter, and the number of identity renewals since that boot.
        #[n(0)]
        boot_id: u64,
        /// The number of refutations under this identity.
        #[n(1)]
        incarnation: u16,
        /// The sender's view of the receiver, if it is not known to be healthy. Requests a hello in return.
        #[n(2)]
        you: Option<Believed>,
    },
    /// A complete update, which the receiver immediately forwards to all members whose keys are in an arc.
    #[n(13)]
    Relay {
        /// An encoded [`Update`], relayed unchanged.
        #[n(0)]
        #[cbor(with = "minicbor::bytes")]
        news: Vec<u8>,
        #[n(1)]
        stretch: Stretch,
    },
    /// Requests a dry run: could this revision start on the receiver? The response is [`Message::Tried`].
    #[n(14)]
    Try {
        /// Echoed in the response.
        #[n(0)]
        id: u64,
        /// A revision that is not stored.
        #[n(1)]
        revision: Box<Revision>,
        /// The first lines of the revision's scripts, whose blobs are not stored anywhere yet.
        #[n(2)]
        first_lines: BTreeMap<BlobHash, String>,
    },
    /// The result of a dry run.
    #[n(15)]
    Tried {
        /// The ID of the request.
        #[n(0)]
        id: u64,
        /// A human-readable reason why the revision could not start, or `None` if it could.
        #[n(1)]
        error: Option<String>,
    },
    /// Checks that a peer is alive, if the cluster is not a full mesh. The response is [`Message::Probed`].
    #[n(16)]
    Probe {
        /// Whether the sender regards the receiver as its neighbor, and so needs its gossip.
        #[n(0)]
        is_neighbor: bool,
    },
    #[n(17)]
    Probed,
    /// A checksum of the members' states. If the receiver's differs, it responds with all [`Message::States`].
    #[n(18)]
    Digest(#[n(0)] u64),
    /// The sender's beliefs about members.
    #[n(19)]
    States {
        #[n(0)]
        states: Vec<(NodeKey, Believed)>,
        /// Members that some node believes dead, each with the boot ID that it must replace if it is alive.
        #[n(1)]
        renew: Vec<(NodeKey, u64)>,
    },
    /// The sender is receiving the upload of a binary that the receiver is about to run.
    #[n(20)]
    Prefetch {
        #[n(0)]
        hash: BlobHash,
        /// In bytes.
        #[n(1)]
        size: u64,
    },
}

/// A tombstone, at the version that was purged.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Tombstone {
    #[n(0)]
    pub key: DocKey,
    #[n(1)]
    #[cbor(with = "minicbor::bytes")]
    pub version: Version,
    /// The revisions that the document had retained. Empty from older versions.
    #[n(2)]
    #[cbor(default)]
    pub revisions: Vec<RevisionId>,
    /// The document's epoch. 0.4.0 does not send it.
    #[n(3)]
    #[cbor(default)]
    pub epoch: Epoch,
}

impl Message {
    pub fn encode(&self) -> Vec<u8> {
        minicbor::to_vec(self).expect("encoding into memory cannot fail")
    }

    /// Decodes a peer's message. Returns `None` if the bytes are malformed or too long.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        if bytes.len() > MESSAGE_LEN_MAX {
            return None;
        }
        minicbor::decode(bytes).ok()
    }
}

/// Whether bytes that fail to decode are well-formed CBOR with an unknown kind of message or update, as a later minor
/// version may send. Such a message is ignored and is not held against its sender.
pub fn is_of_later_version<T: for<'b> minicbor::Decode<'b, ()>>(bytes: &[u8]) -> bool {
    let mut decoder = minicbor::Decoder::new(bytes);
    let whole = decoder.skip().is_ok() && decoder.position() == bytes.len();
    whole && minicbor::decode::<T>(bytes).is_err_and(|error| error.is_unknown_variant())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn an_unknown_field_is_passed_over() {
        let mut bytes = Vec::new();
        let mut encoder = minicbor::Encoder::new(&mut bytes);
        encoder.array(2).unwrap().u32(4).unwrap().map(2).unwrap();
        encoder.u8(0).unwrap().bytes(&[7; 16]).unwrap().u8(99).unwrap().str("from the future").unwrap();
        assert_eq!(Message::decode(&bytes), Some(Message::Acknowledge(UpdateId([7; 16]))));
    }

    #[test]
    fn a_message_of_a_later_version_is_distinguished_from_garbage() {
        let kind = |kind: u32| {
            let mut bytes = Vec::new();
            let mut encoder = minicbor::Encoder::new(&mut bytes);
            encoder.array(2).unwrap().u32(kind).unwrap().map(1).unwrap().u8(0).unwrap().str("later").unwrap();
            bytes
        };
        let later = kind(1000);
        assert_eq!(Message::decode(&later), None);
        assert!(is_of_later_version::<Message>(&later) && is_of_later_version::<Update>(&later));
        assert!(!is_of_later_version::<Message>(&kind(4)), "a known kind with the wrong content");
        assert!(!is_of_later_version::<Message>(&later[..later.len() - 1]), "cut");
        assert!(!is_of_later_version::<Message>(&[&later[..], &[0]].concat()), "and more behind it");
        assert!(!is_of_later_version::<Message>(b"garbage"));
        assert!(!is_of_later_version::<Message>(&Message::Heard(Vec::new()).encode()));
    }

    proptest! {
        #[test]
        fn no_bytes_make_decoding_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = is_of_later_version::<Message>(&bytes);
            let _ = is_of_later_version::<Update>(&bytes);
            if let Some(message) = Message::decode(&bytes) {
                prop_assert_eq!(Message::decode(&message.encode()), Some(message));
            }
        }
    }
}
