//! The work on certificates that the engine hands to its shell, and the results. Pure: keys are always encrypted here.

use std::time::Duration;

use narun_core::ids::SecretName;
use narun_core::time::Wall;

use super::{Cause, Challenge, Description, Method, Order, Settings};

/// One version of a secret, encrypted for this node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Sealed {
    pub name: SecretName,
    pub version: u32,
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
    Failed(TaskError),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TaskError {
    pub cause: Cause,
    pub message: String,
    /// The CA's `Retry-After`.
    pub retry_after: Option<Duration>,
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
