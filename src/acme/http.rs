//! The HTTP client for one task. It keeps what `instant-acme` omits from its errors: status and `Retry-After`. Shell.

use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::{Request, StatusCode, Uri};
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use parking_lot::Mutex;

use narun_client::web::{Web, retry_after};
use narun_core::shell_error::ShellError;
use narun_core::{permanent, temporary};
use narun_crdt::certificate::Settings;
use narun_sys::blocking;

use crate::pem;

/// If this variable is set, the node contacts no CA on another host. Tests set it.
const LOOPBACK_ONLY: &str = "NARUN_ACME_LOOPBACK_ONLY";

/// The time limit of one request, including its connection.
const REQUEST_WITHIN: Duration = Duration::from_secs(30);

/// The size limit of a response. The longest is a chain of a few certificates, which every node stores.
const RESPONSE_LEN_MAX: usize = 64 << 10;

#[derive(Clone)]
pub(crate) struct Http {
    web: Web,
    last: Arc<Mutex<Option<Last>>>,
}

/// The head of the last response.
#[derive(Clone, Copy)]
pub(crate) struct Last {
    pub(crate) status: StatusCode,
    pub(crate) retry_after: Option<Duration>,
}

impl Http {
    pub(crate) async fn new(settings: &Settings) -> Result<Self, ShellError> {
        let roots = settings.root.as_ref().map(|root| pem::certificates(root.as_bytes())).transpose();
        let roots = roots.map_err(|error| permanent!("invalid root certificate: {error}"))?.unwrap_or_default();
        // Reads the host's certificates from disk.
        let web = blocking(|| Web::trusting(roots)).await?;
        Ok(Self { web, last: Arc::default() })
    }

    /// `None` if the last request got no response.
    pub(crate) fn last(&self) -> Option<Last> {
        *self.last.lock()
    }

    fn set_last(&self, last: Option<Last>) {
        *self.last.lock() = last;
    }

    async fn send(self, request: Request<BodyWrapper<Bytes>>) -> Result<BytesResponse, ShellError> {
        self.set_last(None);
        let (head, body) = request.into_parts();
        check_url(&head.uri, std::env::var_os(LOOPBACK_ONLY).is_some())?;
        let host = head.uri.authority().map(ToString::to_string).unwrap_or_default();
        let Ok(body) = body.collect().await;
        let response = self.web.request(Request::from_parts(head, body.to_bytes().into()), RESPONSE_LEN_MAX);
        let response = tokio::time::timeout(REQUEST_WITHIN, response).await.unwrap_or_else(|_| Err("timed out".into()));
        let (parts, body) = response.map_err(|error| temporary!("cannot reach `{host}`: {error}"))?.into_parts();
        let retry_after = retry_after(&parts.headers, SystemTime::now());
        self.set_last(Some(Last { status: parts.status, retry_after }));
        Ok(BytesResponse { parts, body: Box::new(body) })
    }
}

impl HttpClient for Http {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let sent = self.clone().send(request);
        Box::pin(async move { sent.await.map_err(|error| Error::Other(error.into())) })
    }
}

/// Checks a URL from the settings or from the CA.
pub(crate) fn check_url(uri: &Uri, is_loopback_only: bool) -> Result<(), ShellError> {
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    if uri.scheme_str() != Some("https") || host.is_empty() {
        return Err(permanent!("invalid URL `{uri}`: expected `https://HOST/PATH`"));
    }
    let is_loopback = host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback());
    match is_loopback_only && !is_loopback {
        true => Err(permanent!("`{host}` is not contacted, because {LOOPBACK_ONLY} is set")),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_https_is_used_and_only_on_loopback_if_asked() {
        let check = |url: &str, is_loopback_only| check_url(&url.parse().unwrap(), is_loopback_only);
        assert!(check("https://ca.test/dir", false).is_ok() && check("https://[::1]:14000/dir", true).is_ok());
        assert!(check("https://ca.test/dir", true).unwrap_err().to_string().contains(LOOPBACK_ONLY));
        assert!(check("http://127.0.0.1/dir", false).is_err() && check("/dir", false).is_err());
    }
}
