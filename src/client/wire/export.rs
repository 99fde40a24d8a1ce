//! The JSON types for exports. Pure, plain data. A contract, like all wire types.

use serde::{Deserialize, Serialize};

use super::Hidden;

/// `POST /v1/secrets/export`: exports all secrets, encrypted. Requires either `recipients` or `passphrase`.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(deny_unknown_fields)]
pub struct SecretsExport {
    /// The age public keys to encrypt to.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub recipients: Vec<String>,
    /// The passphrase to encrypt with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub passphrase: Option<Hidden>,
    /// Names of secrets to leave out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub without: Vec<String>,
}

/// The response to `POST /v1/secrets/export`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct SecretsExported {
    /// An age file in base64. Its plaintext is a JSON array of [`PlainSecret`].
    pub sealed: String,
    /// Number of exported secrets.
    pub count: usize,
}

/// A secret in a decrypted export.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct PlainSecret {
    pub name: String,
    /// The value in base64.
    pub value_base64: Hidden,
}

/// An element of `GET /v1/export/omissions`: something that the cluster has and an export lacks.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct ExportOmission {
    /// Such as `setting` or `token`.
    pub kind: String,
    pub name: String,
}
