//! Certificates in the catalog and the roster. Pure.
//!
//! The document `certificate/<id>` holds the [`Record`] of one host, which only the issuer writes. A user's request for
//! a renewal is a revision of `renewal/<id>`, so that it cannot conflict with the record. Private keys are internal
//! secrets ([`SecretName::internal`]), and the records name them.

pub mod task;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use minicbor::{Decode, Encode};

use narun_core::ids::{BlobHash, NodeKey, SecretName};
use narun_core::time::Wall;

use crate::document::{Content, RevisionId};

/// The directory that is used unless the settings name another.
pub const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";

/// The area of the internal secrets that hold the keys of accounts and certificates.
pub const KEY_AREA: &str = "acme";

/// The maximum length of a message or a name from a CA or a certificate, in characters. Every node stores it.
const TEXT_LEN_MAX: usize = 400;

/// Decodes the current revision of a document. `None` if it was deleted or is unreadable.
pub fn current<T: for<'b> Decode<'b, ()>>(document: &Content) -> Option<T> {
    let id = document.current.filter(|_| document.deleted_at.is_none())?;
    minicbor::decode(document.revisions.get(&id)?).ok()
}

/// Shortens foreign text, and puts it on one line.
pub fn one_line(text: &str) -> String {
    let words: Vec<&str> =
        text.split(|c: char| c.is_whitespace() || c.is_control()).filter(|w| !w.is_empty()).collect();
    words.join(" ").chars().take(TEXT_LEN_MAX).collect()
}

/// Identifies a host in document keys, which are too short for some host names.
pub fn id_of(host: &str) -> String {
    BlobHash::of(host.as_bytes()).to_string()
}

/// Where and how the cluster orders certificates.
#[derive(Clone, PartialEq, Eq, Debug, Default, Encode, Decode)]
#[cbor(map)]
pub struct Settings {
    /// The URL of the CA's ACME directory. `None` means [`LETS_ENCRYPT`].
    #[n(0)]
    pub directory: Option<String>,
    #[n(1)]
    pub email: Option<String>,
    /// Root certificates in PEM format that are trusted for connections to the CA, besides those of the host.
    #[n(2)]
    pub root: Option<String>,
    #[n(3)]
    pub profile: Option<String>,
    #[n(4)]
    pub external_account: Option<ExternalAccount>,
    /// How many times a user has had all keys replaced.
    #[cbor(n(5), default)]
    pub rotations: u32,
}

/// An account at the CA that the ACME account is bound to (RFC 8555, section 7.3.4).
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[cbor(map)]
pub struct ExternalAccount {
    #[n(0)]
    pub id: String,
    /// The secret with the MAC key, in base64url.
    #[n(1)]
    pub secret: SecretName,
}

impl Settings {
    pub fn directory(&self) -> &str {
        self.directory.as_deref().unwrap_or(LETS_ENCRYPT)
    }

    /// The name of the account's key. Each CA, each external account and each rotation has its own.
    pub fn account(&self) -> SecretName {
        let external = self.external_account.as_ref().map_or("", |external| &external.id);
        let rotation = if self.rotations == 0 { String::new() } else { format!(" {}", self.rotations) };
        let hash = BlobHash::of(format!("{} {external}{rotation}", self.directory()).as_bytes());
        SecretName::internal(KEY_AREA, &format!("account-{}", hash.short()))
    }

    pub fn encode(&self) -> Vec<u8> {
        minicbor::to_vec(self).expect("encoding into memory cannot fail")
    }
}

/// Everything that an issuer needs to continue the work of another on one host.
#[derive(Clone, PartialEq, Eq, Debug, Default, Encode, Decode)]
#[cbor(map)]
pub struct Record {
    #[n(0)]
    pub host: String,
    #[n(1)]
    pub issued: Option<Issued>,
    /// The internal name of the next certificate's key.
    #[n(2)]
    pub next_key: Option<String>,
    #[n(3)]
    pub order: Option<Order>,
    /// The last failure since a certificate was issued.
    #[n(4)]
    pub failure: Option<Failure>,
    /// The type of challenge to try next.
    #[n(5)]
    pub method: Method,
    /// The newest request for a renewal that the issuer has seen.
    #[n(6)]
    pub request: Option<RevisionId>,
    /// Whether that request has yet to be fulfilled.
    #[n(7)]
    pub is_requested: bool,
    /// The [`Settings::rotations`] that the issuer has seen.
    #[cbor(n(8), default)]
    pub rotations: u32,
    /// The chain of a certificate that is revoked once it has been replaced.
    #[n(9)]
    pub to_revoke: Option<String>,
}

impl Record {
    pub fn encode(&self) -> Vec<u8> {
        minicbor::to_vec(self).expect("encoding into memory cannot fail")
    }

    /// The secret that holds the key with this name.
    pub fn secret_of(key: &str) -> SecretName {
        SecretName::internal(KEY_AREA, key)
    }

    /// The keys that the record refers to.
    pub fn keys(&self) -> impl Iterator<Item = SecretName> {
        self.issued.iter().map(|issued| &issued.key).chain(&self.next_key).map(|key| Self::secret_of(key))
    }
}

/// A certificate from a CA.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[cbor(map)]
pub struct Issued {
    /// In PEM format.
    #[n(0)]
    pub chain: String,
    /// The internal name of its key.
    #[n(1)]
    pub key: String,
    #[n(2)]
    pub description: Description,
    /// The directory of the CA.
    #[n(3)]
    pub directory: String,
    /// When the cluster received it.
    #[n(4)]
    pub at: Wall,
    /// The period in which the CA suggests renewing it (RFC 9773).
    #[n(5)]
    pub window: Option<(Wall, Wall)>,
}

/// What users see of a certificate.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[cbor(map)]
pub struct Description {
    #[n(0)]
    pub issuer: String,
    /// In hexadecimal.
    #[n(1)]
    pub serial: String,
    #[n(2)]
    pub not_before: Wall,
    #[n(3)]
    pub not_after: Wall,
}

impl Description {
    pub fn lifetime(&self) -> Duration {
        self.not_after.since(self.not_before)
    }
}

/// An order that the CA has accepted.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[cbor(map)]
pub struct Order {
    #[n(0)]
    pub url: String,
    /// The directory of the CA.
    #[n(1)]
    pub directory: String,
    /// `None` if the account is already authorized for the host.
    #[n(2)]
    pub challenge: Option<Challenge>,
    #[n(3)]
    pub at: Wall,
}

#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[cbor(map)]
pub struct Challenge {
    #[n(0)]
    pub method: Method,
    #[n(1)]
    pub key_authorization: String,
}

/// A type of challenge.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Encode, Decode)]
#[cbor(index_only)]
pub enum Method {
    #[default]
    #[n(0)]
    Http01,
    #[n(1)]
    TlsAlpn01,
}

impl Method {
    pub fn other(self) -> Self {
        match self {
            Self::Http01 => Self::TlsAlpn01,
            Self::TlsAlpn01 => Self::Http01,
        }
    }

    /// The name in RFC 8555 and RFC 8737.
    pub fn word(self) -> &'static str {
        match self {
            Self::Http01 => "http-01",
            Self::TlsAlpn01 => "tls-alpn-01",
        }
    }
}

/// Consecutive failures to get a certificate.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[cbor(map)]
pub struct Failure {
    /// The cause of the last one.
    #[n(0)]
    pub cause: Cause,
    #[n(1)]
    pub message: String,
    /// The message before, if it was about the other type of challenge.
    #[n(2)]
    pub other_message: Option<String>,
    /// How many of them a CA counts towards its limits.
    #[n(3)]
    pub rejections: u32,
    /// How many times in a row the CA was unavailable.
    #[n(4)]
    pub outages: u32,
    #[n(5)]
    pub retry_at: Wall,
    /// The time that the CA has named in `Retry-After`. Not even a user's request overrides it.
    #[n(6)]
    pub retry_after: Option<Wall>,
    /// The directory of the CA.
    #[n(7)]
    pub directory: String,
    /// The revision of the settings. Other settings are tried at once.
    #[n(8)]
    pub settings: Option<RevisionId>,
    /// When it happened. `None` from 0.13.
    #[n(9)]
    pub at: Option<Wall>,
    /// The issuers that could not reach the CA. The role goes to another node.
    #[cbor(n(10), default)]
    pub avoided: Vec<NodeKey>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
#[cbor(index_only)]
pub enum Cause {
    /// The CA could not be reached, or has reported an error of its own. An open order stays valid.
    #[n(0)]
    Unavailable,
    /// The CA has refused to create the account.
    #[n(1)]
    Registration,
    /// The CA no longer accepts the account.
    #[n(2)]
    UnknownAccount,
    /// A rate limit is reached. An open order stays valid.
    #[n(3)]
    RateLimited,
    /// The CA has not received the response to the challenge.
    #[n(4)]
    Validation,
    /// The CA has refused the order for another reason.
    #[n(5)]
    Rejected,
}

/// The orders that an ingress node is ready for: it has their keys, and its proxy answers their challenges.
#[derive(Clone, PartialEq, Eq, Debug, Default, Encode, Decode)]
#[cbor(map)]
pub struct ReadyOrders {
    #[n(0)]
    pub urls: BTreeSet<String>,
}

/// What an ingress node has found in the secrets with users' own certificates.
#[derive(Clone, PartialEq, Eq, Debug, Default, Encode, Decode)]
#[cbor(map)]
pub struct OwnCertificates {
    #[n(0)]
    pub by_host: BTreeMap<String, OwnCertificate>,
}

#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[cbor(map)]
pub struct OwnCertificate {
    #[n(0)]
    pub secret: SecretName,
    /// The certificate that the node serves. It is from an earlier version if there is an error.
    #[n(1)]
    pub served: Option<Description>,
    #[n(2)]
    pub error: Option<String>,
}
