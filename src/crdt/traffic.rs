//! The settings of the proxies that are not part of a specification. Pure.
//!
//! The document `maintenance/<service>` exists while a service is in maintenance. It is separate from the service's
//! document, so that deploys and rollbacks neither change it nor conflict with it. `setting/api-route` holds the route
//! of the API.

use narun_core::ids::SecretName;

use crate::document::Content;

/// The size limit of a maintenance page, in bytes: a styled page with an inline logo. Every proxy holds a copy.
pub const PAGE_LEN_MAX: usize = 64 << 10;

/// The page of a service in maintenance, unless a user has given one.
pub const DEFAULT_PAGE: &str = "<!doctype html>\n<meta charset=\"utf-8\">\n<title>Down for maintenance</title>\n\
    <h1>Down for maintenance</h1>\n<p>Please try again later.</p>\n";

/// A service's maintenance mode.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Maintenance {
    /// The HTML page that the service's routes return.
    #[n(0)]
    pub page: String,
}

/// The host on which ingress nodes serve the API and the web UI.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct ApiRoute {
    #[n(0)]
    pub host: String,
    /// Whether the route is plain HTTP.
    #[n(1)]
    pub is_plain: bool,
    /// The secret with the certificate. Without one, the certificate is ordered by ACME.
    #[n(2)]
    pub secret: Option<SecretName>,
}

/// The current value of such a document, unless it is deleted or unreadable.
pub fn current<T: for<'b> minicbor::Decode<'b, ()>>(content: &Content) -> Option<T> {
    let current = content.current.filter(|_| content.deleted_at.is_none())?;
    minicbor::decode(content.revisions.get(&current)?).ok()
}
