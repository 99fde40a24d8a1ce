//! Tokens, sessions and the audit log. Pure, plain data.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use narun_core::ids::ClusterId;

use super::Hidden;

/// Suffix of the holder's name in a token that was issued for a browser session.
pub const PAGE_SUFFIX: &str = " (page)";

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
    /// Patterns of the names that the token is limited to; empty means all. `*` stands for any text.
    #[serde(default)]
    pub scope: Vec<String>,
    /// Patterns of the actions that the token is limited to; empty means all actions of its role.
    #[serde(default)]
    pub allow: Vec<String>,
    /// The rule that issued the token in exchange for an OIDC token; null for other tokens.
    #[serde(default)]
    pub rule: Option<String>,
    /// When the token was created.
    pub created: String,
    /// When the token expires.
    pub expires: String,
    /// False if the token has expired.
    pub valid: bool,
    /// Patterns of the hosts that the token may give a route; empty means all.
    #[serde(default)]
    pub hosts: Vec<String>,
    /// The memory of all programs in the token's scope, in MiB; null means unlimited.
    #[serde(default)]
    pub max_memory_mb: Option<u64>,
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
    /// Patterns of the names that the token is limited to; empty means all. `*` stands for any text.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub scope: Vec<String>,
    /// Patterns of the actions that the token is limited to; empty means all actions of its role.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub allow: Vec<String>,
    /// The token's lifetime, in seconds.
    #[serde(default = "thirty_days")]
    pub ttl_seconds: u64,
}

/// A token or a rule, with the limits that versions before 0.14 do not know.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "{T}"))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
#[serde(deny_unknown_fields)]
pub struct Limited<T> {
    #[serde(flatten)]
    pub base: T,
    /// Patterns of the hosts that the token may give a route; empty means all. `*` stands for any text.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hosts: Vec<String>,
    /// The memory of all programs in the token's scope, in MiB; null means unlimited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_memory_mb: Option<u64>,
}

impl<T> From<T> for Limited<T> {
    fn from(base: T) -> Self {
        Self { base, hosts: Vec::new(), max_memory_mb: None }
    }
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

/// A rule by which a CI job exchanges its OIDC token for an API token. `GET` and `POST /v1/token-rules`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
#[serde(deny_unknown_fields)]
pub struct TokenRule {
    /// The rule's name, which is also the holder of its tokens.
    pub name: String,
    /// The URL in the claim `iss`.
    pub issuer: String,
    /// The required claim `aud`. The default is `narun:` and the cluster's ID.
    #[serde(default)]
    pub audience: Option<String>,
    /// Other required claims, each with a pattern in which `*` stands for any text. One must identify a project.
    #[serde(default)]
    pub claims: BTreeMap<String, String>,
    /// `read`, `operate`, `approve` or `admin`.
    pub role: String,
    /// The users that an `operate` token may run programs as.
    #[serde(default)]
    pub run_as: Vec<String>,
    /// Patterns of the names that the token is limited to; empty means all. `*` stands for any text.
    #[serde(default)]
    pub scope: Vec<String>,
    /// Patterns of the actions that the token is limited to; empty means all actions of its role.
    #[serde(default)]
    pub allow: Vec<String>,
    /// The lifetime of each token, in seconds.
    #[serde(default = "fifteen_minutes")]
    pub ttl_seconds: u64,
}

fn fifteen_minutes() -> u64 {
    15 * 60
}

/// The prefix of the default audience.
const AUDIENCE_PREFIX: &str = "narun:";

/// The default audience of a cluster's rules.
pub fn audience_of(cluster: &ClusterId) -> String {
    format!("{AUDIENCE_PREFIX}{cluster}")
}

/// The cluster that a default audience names.
pub fn cluster_of(audience: &str) -> Option<ClusterId> {
    audience.strip_prefix(AUDIENCE_PREFIX)?.parse().ok()
}

/// The response to `POST /v1/token-rules`.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct TokenRuleStored {
    /// The rule's name.
    pub name: String,
    /// The audience that jobs must request for their OIDC tokens.
    pub audience: String,
    /// False if the same rule existed already.
    pub changed: bool,
}

/// `POST /v1/token-exchange`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
#[serde(deny_unknown_fields)]
pub struct TokenExchange {
    /// The OIDC token, a signed JSON Web Token.
    pub id_token: Hidden,
    /// The rule to use. Required only if several rules accept the token.
    #[serde(default)]
    pub rule: Option<String>,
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
    /// Patterns of the names that the caller is limited to; empty means all.
    #[serde(default)]
    pub scope: Vec<String>,
    /// All actions that the caller may take.
    #[serde(default)]
    pub actions: Vec<String>,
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
    /// `who` without the token's ID.
    #[serde(default)]
    pub holder: String,
    /// More about the action, such as the command of `exec`; may be empty.
    #[serde(default)]
    pub detail: String,
    /// If set, the row is not an entry, but marks a gap of this many entries up to `number`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing: Option<u64>,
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
    /// Only entries of this token holder, token ID or local user. In all three filters, `*` stands for any text.
    #[serde(default)]
    pub holder: Option<String>,
    /// Only entries of this operation, such as `deploy`, or of this action of tokens, such as `secret.write`.
    #[serde(default)]
    pub action: Option<String>,
    /// Only entries whose subject has this name or ID.
    #[serde(default)]
    pub name: Option<String>,
}
