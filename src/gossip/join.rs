//! The join protocol: one request, one response. Pure.
//!
//! The joining node dials the ticket's addresses and accepts only the ticket's issuer, whose key the handshake proves.
//! Only then does it send the secret, so the cluster authenticates to the joining node first. [`serve`] is the issuer's
//! side and [`request_join`] is the joining node's side. Both are shells over a transport stream.
//!
//! Wire format: a four-byte big-endian length, then CBOR with integer keys.

mod client;
mod retry;
mod server;

use std::time::Duration;

use minicbor::{Decode, Encode};

use narun_core::ids::{ClusterId, NodeKey, NodeName};
use narun_core::refusal::Refusal;
use narun_crdt::admission::{ADDRESSES_MAX, Signed, Welcome};

use crate::event::Admit;

pub use client::{JoinError, request_join, request_membership_proof};
pub use retry::join_patiently;
pub use server::{ATTEMPTS, ATTEMPTS_FROM_ONE, serve};

/// Maximum request length in bytes: several times the maximum number of addresses at their maximum length.
pub const REQUEST_LEN_MAX: usize = 16 << 10;

/// Maximum response length in bytes: enough for the admissions and addresses of several times the largest cluster.
pub const ANSWER_LEN_MAX: usize = 4 << 20;

/// Timeout for one attempt to join, on either side. The issuer persists the use of the ticket before it responds.
pub const JOIN_MAX: Duration = Duration::from_secs(10);

/// Maximum address length in bytes: a DNS name (255, RFC 1035) and a port.
const ADDRESS_LEN_MAX: usize = 261;

/// A join request.
#[derive(Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Request {
    /// The cluster named in the ticket.
    #[n(0)]
    pub cluster: ClusterId,
    /// The ticket's secret. `None` if the sender only requests a membership proof, because it is being treated as a
    /// non-member.
    #[n(1)]
    #[cbor(with = "minicbor::bytes")]
    pub secret: Option<[u8; 32]>,
    /// The requested node name, not validated yet.
    #[n(2)]
    pub name: String,
    /// The sender's addresses, as `HOST:PORT`.
    #[n(3)]
    pub addresses: Vec<String>,
    /// The sender's narun version.
    #[n(4)]
    pub version: String,
    /// The sender's own evidence of membership, when it requests a membership proof. Empty from older versions.
    #[n(5)]
    #[cbor(default)]
    pub shown: Vec<Signed>,
}

/// The issuer's response.
#[derive(Clone, PartialEq, Debug, Encode, Decode)]
pub enum Answer {
    /// The joining node was admitted.
    #[n(0)]
    Welcome(#[n(0)] Box<Welcome>),
    /// The request was refused and nothing was changed.
    #[n(1)]
    Refused(#[n(0)] Refused),
    /// The signed statements that prove the sender's admission or removal.
    #[n(2)]
    MembershipProof(#[n(0)] Vec<Signed>),
}

/// A non-member's request, as passed to the engine.
#[derive(Clone, Debug)]
pub enum Asked {
    /// A request to become a member.
    Admit(Admit),
    /// A request for proof of why the sender is not a member.
    MembershipProof {
        /// The sender's key, authenticated by the connection.
        key: NodeKey,
        /// The sender's evidence of membership, not verified yet.
        shown: Vec<Signed>,
    },
}

/// The reason for a refusal.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[cbor(map)]
pub struct Refused {
    /// Machine-readable: the word of a `RefusalCode`.
    #[n(0)]
    pub code: String,
    /// Human-readable.
    #[n(1)]
    pub message: String,
    /// How to fix the problem.
    #[n(2)]
    pub hint: Option<String>,
}

impl From<Refusal> for Refused {
    fn from(refusal: Refusal) -> Self {
        Self { code: refusal.code.word().to_owned(), message: refusal.message, hint: refusal.hint }
    }
}

impl Request {
    /// Validates the name and the number and length of the addresses. Returns the name.
    fn checked(&self) -> Result<NodeName, Refusal> {
        let name = NodeName::new(&self.name).map_err(Refusal::invalid)?;
        if self.addresses.len() > ADDRESSES_MAX {
            return Err(Refusal::invalid(format!(
                "too many addresses: {}; the limit is {ADDRESSES_MAX}",
                self.addresses.len()
            )));
        }
        match self.addresses.iter().find(|address| address.len() > ADDRESS_LEN_MAX) {
            Some(long) => Err(Refusal::invalid(format!("an address of {} bytes is too long", long.len()))),
            None => Ok(name),
        }
    }
}

/// Whether `bytes` decode to a valid request or to a response. Used by the fuzz targets.
pub fn understands(bytes: &[u8]) -> bool {
    let request = minicbor::decode::<Request>(bytes).is_ok_and(|request| request.checked().is_ok());
    request | minicbor::decode::<Answer>(bytes).is_ok()
}

/// One named sample of each message.
#[cfg(any(test, feature = "testing"))]
pub fn samples(welcome: &Welcome) -> Vec<(&'static str, Vec<u8>)> {
    let bytes = |answer: &Answer| minicbor::to_vec(answer).unwrap();
    let request = Request {
        cluster: ClusterId([1; 32]),
        secret: Some([2; 32]),
        name: "n2".to_owned(),
        addresses: vec!["10.0.0.1:7".to_owned()],
        version: "0.1.0".to_owned(),
        shown: Vec::new(),
    };
    let refused = Refused { code: "invalid".to_owned(), message: "no".to_owned(), hint: None };
    vec![
        ("request", minicbor::to_vec(&request).unwrap()),
        ("welcome", bytes(&Answer::Welcome(Box::new(welcome.clone())))),
        ("refused", bytes(&Answer::Refused(refused))),
        ("standing", bytes(&Answer::MembershipProof(welcome.admissions.clone()))),
    ]
}

#[cfg(test)]
mod tests;
