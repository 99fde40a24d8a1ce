//! The greeting that precedes all messages on a link, and how a copied data directory is distinguished from a restart.
//! Pure, apart from the random process ID.
//!
//! A key identifies a node, but two processes may hold it: a crashed process and its successor, or a process and a
//! duplicate that runs on a copy of its data directory. So every process generates a random *process ID* at startup and
//! sends it at the start of each link. If a new process ID arrives while the first process is still connected, the
//! first is asked for a *sign of life*: its signature over the newcomer's ID. If it responds within
//! [`PROCESS_PROOF_MAX`], the newcomer is refused and is sent the signature; otherwise the newcomer takes over.
//!
//! The signature prevents members from shutting each other down. A node exits only if another process has signed this
//! process's ID with the node's own key. No other node can forge that signature or replay an earlier one.

use std::fmt;
use std::time::Duration;

use minicbor::{Decode, Encode};

use narun_crdt::admission::{ADDRESSES_MAX, Signatures};

/// How long a process has to prove that it is alive. It responds within a round trip unless its host is overloaded. A
/// node that restarted behind a dead connection is accepted after this long.
pub const PROCESS_PROOF_MAX: Duration = Duration::from_secs(3);

/// Maximum length of a greeting frame in bytes: several addresses of maximum length and a signature.
pub(super) const GREETING_LEN_MAX: usize = 4 << 10;

/// Domain separator of the signature.
const DOMAIN: &[u8] = b"narun/life/1\0";

/// The random ID that a process generates at startup.
#[derive(Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(transparent)]
pub(super) struct ProcessId(#[cbor(with = "minicbor::bytes")] pub(super) [u8; 16]);

impl ProcessId {
    /// Generates an ID. Fails if the system has no source of randomness.
    pub(super) fn draw() -> Result<Self, getrandom::Error> {
        let mut bytes = [0; 16];
        getrandom::fill(&mut bytes)?;
        Ok(Self(bytes))
    }
}

impl fmt::Debug for ProcessId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Life({:02x}{:02x}{:02x}{:02x})", self.0[0], self.0[1], self.0[2], self.0[3])
    }
}

/// The first frame on a link, from the side that opened it.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[cbor(map)]
pub(super) struct Hello {
    /// The sender's process ID.
    #[n(0)]
    pub(super) process_id: ProcessId,
    /// Whether the sender abandons a connection when the peer moves its link to a newer one. A 0.4.0 node does not, and
    /// omits this field.
    #[n(1)]
    #[cbor(default)]
    pub(super) follows: bool,
}

impl Hello {
    /// The hello that this version sends.
    pub(super) fn of(process_id: ProcessId) -> Self {
        Self { process_id, follows: true }
    }
}

/// The single response frame.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub(super) enum Answer {
    /// Messages may follow.
    #[n(0)]
    Welcome(#[n(0)] Hello),
    /// Another live process with the same key is connected to the responder.
    #[n(1)]
    Copy(#[n(0)] CopyFound),
}

/// The evidence that a process is a duplicate.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[cbor(map)]
pub(super) struct CopyFound {
    /// The other process's sign of life.
    #[n(0)]
    pub(super) sign: ProcessProof,
    /// The addresses at which the refusing node reaches the other process.
    #[n(1)]
    pub(super) addresses: Vec<String>,
}

/// Proof that a process is alive and holds the key.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[cbor(map)]
pub(super) struct ProcessProof {
    /// The signer's process ID.
    #[n(0)]
    pub(super) process_id: ProcessId,
    /// A signature over the queried process ID and the signer's own.
    #[n(1)]
    #[cbor(with = "minicbor::bytes")]
    pub(super) signature: Vec<u8>,
}

impl ProcessProof {
    /// The sign of life of the process `life`, queried about the process `asked`. Returns `None` if the IDs are equal,
    /// which means that the process's own hello was reflected back to it.
    pub(super) fn give(signatures: &dyn Signatures, process_id: ProcessId, asked: ProcessId) -> Option<Self> {
        (asked != process_id).then(|| Self { process_id, signature: signatures.sign(&signed(asked, process_id)) })
    }

    /// Whether a different process with `key` produced this sign in response to a query about `asked`.
    pub(super) fn is_of(&self, signatures: &dyn Signatures, key: &narun_core::ids::NodeKey, asked: ProcessId) -> bool {
        self.process_id != asked && signatures.verify(key, &signed(asked, self.process_id), &self.signature)
    }
}

impl CopyFound {
    /// The addresses that are safe to display. They are untrusted input from a peer.
    pub(super) fn shown_addresses(&self) -> Vec<String> {
        let plain = |address: &&String| address.len() <= 261 && address.chars().all(|c| c.is_ascii_graphic());
        self.addresses.iter().filter(plain).take(ADDRESSES_MAX).cloned().collect()
    }
}

/// Whether `bytes` decode to any greeting frame. Used by the fuzz targets.
pub fn understands(bytes: &[u8]) -> bool {
    minicbor::decode::<Hello>(bytes).is_ok()
        | minicbor::decode::<Answer>(bytes).is_ok()
        | minicbor::decode::<ProcessProof>(bytes).is_ok()
}

/// One named sample of each frame.
#[cfg(any(test, feature = "testing"))]
pub fn samples() -> Vec<(&'static str, Vec<u8>)> {
    let (hello, sign) =
        (Hello::of(ProcessId([1; 16])), ProcessProof { process_id: ProcessId([2; 16]), signature: vec![3; 64] });
    let copy = Answer::Copy(CopyFound { sign: sign.clone(), addresses: vec!["10.0.0.1:7".to_owned()] });
    vec![
        ("hello", minicbor::to_vec(&hello).unwrap()),
        ("welcome", minicbor::to_vec(Answer::Welcome(hello)).unwrap()),
        ("copy", minicbor::to_vec(copy).unwrap()),
        ("sign", minicbor::to_vec(sign).unwrap()),
    ]
}

fn signed(asked: ProcessId, process_id: ProcessId) -> Vec<u8> {
    [DOMAIN, &asked.0, &process_id.0].concat()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use narun_identity::Identity;

    use super::*;

    #[test]
    fn only_another_boot_of_the_same_key_can_say_that_one_is_a_copy() {
        let (identity, non_member) = (Identity::generate(), Identity::generate());
        let [mine, other, earlier] = [1, 2, 3].map(|byte| ProcessId([byte; 16]));
        let key = identity.key();
        let sign = ProcessProof::give(&identity, other, mine).unwrap();
        assert!(sign.is_of(&identity, &key, mine));
        assert!(!sign.is_of(&identity, &key, earlier), "asked about another number: kept from before");
        assert!(!ProcessProof::give(&non_member, other, mine).unwrap().is_of(&identity, &key, mine), "another key");
        let relabelled = ProcessProof { process_id: earlier, ..sign };
        assert!(!relabelled.is_of(&identity, &key, mine));
        assert_eq!(ProcessProof::give(&identity, mine, mine), None, "its own words");
    }

    #[test]
    fn a_field_of_a_later_version_is_passed_over() {
        let mut bytes = Vec::new();
        let mut encoder = minicbor::Encoder::new(&mut bytes);
        encoder.map(2).unwrap().u8(0).unwrap().bytes(&[7; 16]).unwrap().u8(9).unwrap().str("later").unwrap();
        assert_eq!(
            minicbor::decode::<Hello>(&bytes).unwrap(),
            Hello { process_id: ProcessId([7; 16]), follows: false }
        );
    }

    #[test]
    fn what_a_peer_says_is_shown_only_where_it_is_plain() {
        let sign = ProcessProof { process_id: ProcessId([0; 16]), signature: Vec::new() };
        let addresses = ["10.0.0.1:7", "\x1b[2Jboo", "a b"].map(str::to_owned).to_vec();
        assert_eq!(CopyFound { sign, addresses }.shown_addresses(), ["10.0.0.1:7"]);
    }

    proptest! {
        #[test]
        fn no_bytes_make_decoding_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = minicbor::decode::<Hello>(&bytes);
            if let Ok(answer) = minicbor::decode::<Answer>(&bytes) {
                let again = minicbor::to_vec(&answer).unwrap();
                prop_assert_eq!(minicbor::decode::<Answer>(&again).unwrap(), answer);
            }
        }
    }
}
