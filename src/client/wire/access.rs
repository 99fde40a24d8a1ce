//! Tokens, sessions and the audit log. Pure, plain data.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Hidden;

/// A token, without its secret. `GET /v1/tokens`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Token {
    /// Identifies the token without revealing it.
    pub id: String,
    /// The user or program that the token was issued to.
    pub holder: String,
    /// `read`, `operate`, `approve` or `admin`.
    pub role: String,
    /// The users that an `operate` token may run programs as.
    pub run_as: Vec<String>,
    /// When the token was created.
    pub created: String,
    /// When the token expires.
    pub expires: String,
    /// False if the token has expired.
    pub valid: bool,
}

/// `POST /v1/tokens`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
#[serde(deny_unknown_fields)]
pub struct NewToken {
    /// The user or program that the token is for.
    pub holder: String,
    /// `read`, `operate`, `approve` or `admin`.
    pub role: String,
    /// The users that an `operate` token may run programs as.
    #[serde(default)]
    pub run_as: Vec<String>,
    /// The token's lifetime, in seconds.
    #[serde(default = "thirty_days")]
    pub ttl_seconds: u64,
}

fn thirty_days() -> u64 {
    30 * 24 * 3600
}

/// The response to `POST /v1/tokens`. The token is never shown again.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct MadeToken {
    /// The token itself.
    pub token: String,
    /// Identifies the token in later requests.
    pub id: String,
    /// When the token expires.
    pub expires: String,
}

/// `POST /v1/links`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
#[serde(deny_unknown_fields)]
pub struct NewLink {
    /// The token to hand to a browser.
    pub token: Hidden,
    /// Whether the token was created only for this link, and is revoked at sign-out.
    #[serde(default)]
    pub temporary: bool,
}

/// A single-use sign-in link for a browser.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct MadeLink {
    /// The value of `#code=` in the link.
    pub code: String,
    /// The URL of the web UI on the node's own host; null if it is not served.
    pub url: Option<Arc<str>>,
    /// The link's lifetime.
    pub good_for_seconds: u64,
}

/// `POST /v1/session`: requires exactly one of the two fields
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default, deny_unknown_fields)]
pub struct NewSession {
    /// The code of a link.
    pub code: Option<String>,
    /// A token.
    pub token: Option<Hidden>,
}

/// A browser session. The response sets the other half as a cookie.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct MadeSession {
    /// Send this in the `Narun-Key` header, or as the WebSocket subprotocol `narun-key.KEY`.
    pub key: Hidden,
    /// Whether the token should be revoked at sign-out.
    pub temporary: bool,
    /// The signed-in user.
    #[serde(flatten)]
    pub session: Session,
}

/// The caller's identity and rights. `GET /v1/session`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Session {
    /// The token's ID; null for local users, who need no token.
    pub id: Option<String>,
    /// The token's holder, or the local user.
    pub holder: String,
    /// `read`, `operate`, `approve` or `admin`.
    pub role: String,
    /// The users that an `operate` token may run programs as.
    pub run_as: Vec<String>,
    /// When the session expires; null if it does not.
    pub expires: Option<String>,
}

/// The query of `DELETE /v1/session`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(deny_unknown_fields)]
pub struct EndOfSession {
    /// Also revoke the token.
    #[serde(default)]
    pub revoke: bool,
}

/// A node's proof of identity, which clients check before they send a token. `GET /v1/identity`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Identity {
    /// The name of the node.
    pub node: Option<String>,
    /// The node's public key.
    pub key: String,
    /// The cluster ID.
    pub cluster: String,
    /// Base64-encoded CBOR: the node's signature over this connection's certificate and the caller's nonce, the
    /// cluster's founding record, and the statements that prove the node's membership.
    pub proof: String,
}

/// The query of `GET /v1/identity`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(deny_unknown_fields)]
pub struct Nonce {
    /// Any text of up to 64 bytes, which the node includes in its signature.
    #[serde(default)]
    pub nonce: String,
}

/// An audit entry. `GET /v1/audit`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "schema", schemars(rename = "Deed"))]
pub struct AuditEntry {
    /// When the change was made.
    pub timestamp: String,
    /// The node that received the request.
    pub node: String,
    /// The entry's sequence number on that node, starting at 1.
    pub number: u64,
    /// A local user of that node, or the holder of a token with its ID.
    pub who: String,
    /// The client's address; null for the local socket.
    pub from: Option<String>,
    /// The name of the API operation.
    pub action: String,
    /// The changed object.
    pub subject: String,
}

/// The query of `GET /v1/audit`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(deny_unknown_fields)]
pub struct Audit {
    /// Milliseconds since the Unix epoch, inclusive.
    #[serde(default)]
    pub since_ms: Option<u64>,
    /// Return only this many of the most recent entries.
    #[serde(default)]
    pub limit: Option<usize>,
}
