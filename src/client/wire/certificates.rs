//! The JSON types for certificates. Pure, plain data. A contract, like all wire types.

use serde::{Deserialize, Serialize};

/// The certificate of a host that a route serves over TLS. `GET /v1/certificates`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Certificate {
    pub host: String,
    /// The services with a route on the host; empty for the route of the API.
    pub services: Vec<String>,
    /// `acme` or `secret`.
    pub source: String,
    /// The secret with the certificate, if the source is `secret`.
    pub secret: Option<String>,
    /// `valid`, `pending` (there is none yet), `renewing`, `failing` (see `error`; an earlier certificate may be in
    /// use), `expiring`, `expired` or `unavailable` (none can be ordered or served).
    pub state: String,
    /// The issuer of the certificate in use.
    pub issuer: Option<String>,
    /// Its serial number, in hexadecimal.
    pub serial: Option<String>,
    pub not_before: Option<String>,
    pub not_after: Option<String>,
    /// When it is due for renewal, if the source is `acme`.
    pub renew_at: Option<String>,
    /// When a failed order is retried.
    pub retry_at: Option<String>,
    /// Why the host gets no new certificate.
    pub error: Option<String>,
}

/// A renewal was requested. `POST /v1/certificates/{name}/renew`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct RenewalRequested {
    pub host: String,
}

/// Where and how the cluster orders certificates. `GET /v1/acme`. In `POST /v1/acme`, null keeps a value, and an empty
/// string restores its default.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default)]
pub struct AcmeSettings {
    /// The URL of the CA's ACME directory. The default is that of Let's Encrypt.
    pub directory: Option<String>,
    /// The contact address of the account.
    pub email: Option<String>,
    /// Root certificates in PEM format that are trusted for connections to the CA, besides those of the host.
    pub root: Option<String>,
    /// The certificate profile to request.
    pub profile: Option<String>,
    /// The key ID of an external account.
    pub eab_id: Option<String>,
    /// The name of the secret with the external account's MAC key.
    pub eab_secret: Option<String>,
}

impl AcmeSettings {
    /// The change that replaces all settings with these.
    pub fn replacing(self) -> Self {
        let Self { directory, email, root, profile, eab_id, eab_secret } = self;
        let [directory, email, root, profile, eab_id, eab_secret] =
            [directory, email, root, profile, eab_id, eab_secret].map(|value| Some(value.unwrap_or_default()));
        Self { directory, email, root, profile, eab_id, eab_secret }
    }
}
