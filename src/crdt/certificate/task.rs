//! The work on certificates that the engine hands to its shell, and the results. Pure: keys are always encrypted here.

use std::net::IpAddr;
use std::time::Duration;

use narun_core::ids::SecretName;
use narun_core::time::Wall;

use super::{Cause, Challenge, Description, Method, Order, Settings, one_line};

/// One version of a secret, encrypted for this node.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
pub struct Sealed {
    #[n(0)]
    pub name: SecretName,
    #[n(1)]
    pub version: u32,
    #[cbor(n(2), with = "minicbor::bytes")]
    pub bytes: Vec<u8>,
}

/// How to encrypt a new key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewKey {
    pub name: SecretName,
    pub version: u32,
    /// The public keys of the readers.
    pub recipients: Vec<String>,
}

/// A CA, with the cluster's account there.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Account {
    pub settings: Settings,
    pub credentials: Sealed,
}

/// Each task has exactly one [`Outcome`], within a few minutes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Task {
    /// Create an account. The outcome is its key.
    Register { settings: Settings, external_key: Option<Sealed>, key: NewKey },
    /// Create the key of a certificate.
    CreateKey(NewKey),
    /// Place an order, with a challenge of the preferred type if the CA offers one.
    Place {
        account: Account,
        host: String,
        method: Method,
        /// The chain of the certificate that the order replaces.
        replaces: Option<String>,
    },
    /// Take an order from whatever state it is in to its certificate.
    Complete { account: Account, host: String, order: Order, key: Sealed },
    /// Request the period in which a certificate should be renewed.
    FetchWindow { account: Account, chain: String },
    /// Revoke a certificate.
    Revoke { account: Account, chain: String },
    /// Close an account for good.
    Deactivate(Account),
    /// Resolve a host name, and request [`PROOF_PATH`](narun_core::traffic::PROOF_PATH) there, as a CA would.
    Locate { host: String, proof: String },
    /// Check a user's certificate and key.
    Inspect(Sealed),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// A new key, encrypted.
    Key(Vec<u8>),
    Placed {
        url: String,
        challenge: Option<Challenge>,
    },
    Issued {
        chain: String,
        description: Description,
    },
    /// `window` is `None` if the CA suggests none. `wait` is the time until the next request, if the CA names one.
    Window {
        window: Option<(Wall, Wall)>,
        wait: Option<Duration>,
    },
    Inspected(Box<Inspected>),
    /// A certificate is revoked, or an account is closed.
    Ended,
    Located(Location),
    Failed(TaskError),
}

/// Where a host name leads, as seen from this node.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Location {
    /// Sorted; empty if the name does not resolve.
    pub addresses: Vec<IpAddr>,
    /// Whether a proxy of this cluster has responded on port 80.
    pub is_here: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TaskError {
    pub cause: Cause,
    pub message: String,
    /// The CA's `Retry-After`.
    pub retry_after: Option<Duration>,
    /// Whether the CA has not responded at all.
    pub is_unreachable: bool,
}

impl TaskError {
    pub fn new(cause: Cause, message: &str) -> Self {
        Self { cause, message: one_line(message), retry_after: None, is_unreachable: false }
    }
}

/// A user's certificate whose key matches.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Inspected {
    /// In PEM format, with the server's certificate first.
    pub chain: String,
    /// The key alone, in PEM format.
    pub key: Sealed,
    /// The DNS names, in lower case, and the IP addresses that it is valid for.
    pub names: Vec<String>,
    pub description: Description,
}

/// A certificate for the proxy.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Served {
    pub hosts: Vec<String>,
    /// In PEM format.
    pub chain: String,
    pub key: Sealed,
}

/// Whether a certificate with these names is valid for a route's host. A wildcard stands for one label.
pub fn covers(names: &[String], host: &str) -> bool {
    let parent = host.split_once('.').map(|(_, parent)| parent);
    let address = host.trim_matches(['[', ']']);
    names.iter().any(|name| name == address || name.strip_prefix("*.").is_some_and(|rest| Some(rest) == parent))
}
