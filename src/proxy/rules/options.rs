//! The headers that the options of a route set. Pure.

use std::collections::BTreeMap;

use headers::{Cookie, HeaderMapExt};
use hyper::header::{HeaderMap, HeaderName, HeaderValue};
use narun_core::ids::{RunId, ServiceName};
use narun_core::route_options::RouteOptions;

pub(crate) const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");

/// The user who has passed `basicAuth`. A client cannot send it, like all `X-Forwarded-*` headers.
pub(crate) const USER: HeaderName = HeaderName::from_static("x-forwarded-user");

/// The options of a route, with its headers parsed.
pub(crate) struct Options {
    pub(crate) declared: RouteOptions,
    pub(crate) request: Edits,
    pub(crate) response: Edits,
}

impl Options {
    /// `None` for a route without options.
    pub(crate) fn new(declared: &RouteOptions) -> Option<Self> {
        (*declared != RouteOptions::default()).then(|| Self {
            request: Edits::new(&declared.request_headers),
            response: Edits::new(&declared.response_headers),
            declared: declared.clone(),
        })
    }
}

pub(crate) struct Edits(Vec<(HeaderName, HeaderValue)>);

impl Edits {
    fn new(headers: &BTreeMap<String, String>) -> Self {
        Self(headers.iter().filter_map(|(name, value)| Some((name.parse().ok()?, value.parse().ok()?))).collect())
    }

    /// CGI and WSGI do not distinguish `_` from `-`, so an edit replaces both forms.
    pub(crate) fn apply(&self, headers: &mut HeaderMap) {
        let dashed = |name: &str| name.replace('_', "-");
        super::headers::remove_all(headers, |name| {
            name.contains('_') && self.0.iter().any(|(own, _)| dashed(own.as_str()) == dashed(name))
        });
        for (name, value) in &self.0 {
            if value.is_empty() {
                headers.remove(name)
            } else {
                headers.insert(name, value.clone())
            };
        }
    }
}

/// Identifies a run in a cookie. It is the same on every ingress node.
pub(crate) type Affinity = u64;

pub(crate) fn affinity_of(run: RunId) -> Affinity {
    run.0[..8].iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte))
}

pub(crate) fn requested_affinity(request: &HeaderMap, service: &ServiceName) -> Option<Affinity> {
    u64::from_str_radix(request.typed_get::<Cookie>()?.get(&format!("narun-{service}"))?, 16).ok()
}

pub(crate) fn affinity_cookie(service: &ServiceName, affinity: Affinity, is_secure: bool) -> Option<HeaderValue> {
    let secure = if is_secure { "; Secure" } else { "" };
    format!("narun-{service}={affinity:016x}; Path=/; HttpOnly; SameSite=Lax{secure}").parse().ok()
}
