//! The HTTP client for one task, and what the tasks share. Shell.
//!
//! The client keeps what `instant-acme` omits from its errors: the status and `Retry-After`.

use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::{Method, Request, Response, StatusCode, Uri};
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use parking_lot::Mutex;
use tokio::time::Instant;

use narun_client::web::{Web, retry_after};
use narun_core::shell_error::ShellError;
use narun_core::{permanent, temporary};
use narun_crdt::certificate::Settings;
use narun_sys::blocking;

use crate::pem;

/// If this variable is set, the node contacts no CA on another host, and checks no host name. Tests set it.
const LOOPBACK_ONLY: &str = "NARUN_ACME_LOOPBACK_ONLY";

/// The time limit of one request, including its connection.
const REQUEST_WITHIN: Duration = Duration::from_secs(30);

/// The size limit of a response. The longest is a chain of a few certificates, which every node stores.
const RESPONSE_LEN_MAX: usize = 64 << 10;

/// How long a directory and the host's root certificates are used before they are read again.
const KEPT_FOR: Duration = Duration::from_secs(600);

/// The time between two requests for a nonce. Let's Encrypt allows 20 a second.
const NONCE_EVERY: Duration = Duration::from_millis(60);

/// What the tasks of a node share.
#[derive(Default)]
pub struct Connections {
    ca: tokio::sync::Mutex<Option<Arc<Ca>>>,
    web: tokio::sync::OnceCell<Option<Web>>,
}

struct Ca {
    settings: Settings,
    since: Instant,
    web: Web,
    directory: Mutex<Option<Bytes>>,
    next_nonce_at: Mutex<Instant>,
}

impl Connections {
    /// A client for any server.
    pub(crate) async fn web(&self) -> Option<&Web> {
        self.web.get_or_init(async || blocking(|| Web::trusting(Vec::new())).await.ok()).await.as_ref()
    }

    async fn ca(&self, settings: &Settings) -> Result<Arc<Ca>, ShellError> {
        let mut known = self.ca.lock().await;
        if let Some(ca) = known.as_ref().filter(|ca| ca.settings == *settings && ca.since.elapsed() < KEPT_FOR) {
            return Ok(ca.clone());
        }
        let roots = settings.root.as_ref().map(|root| pem::certificates(root.as_bytes())).transpose();
        let roots = roots.map_err(|error| permanent!("invalid root certificate: {error}"))?.unwrap_or_default();
        // Reads the host's certificates from disk.
        let (web, since) = (blocking(|| Web::trusting(roots)).await?.reusing_connections(), Instant::now());
        let ca =
            Ca { settings: settings.clone(), since, web, directory: Mutex::default(), next_nonce_at: since.into() };
        Ok(known.insert(Arc::new(ca)).clone())
    }
}

#[derive(Clone)]
pub(crate) struct Http {
    ca: Arc<Ca>,
    last: Arc<Mutex<Option<Last>>>,
}

/// The head of the last response.
#[derive(Clone, Copy)]
pub(crate) struct Last {
    pub(crate) status: StatusCode,
    pub(crate) retry_after: Option<Duration>,
}

impl Http {
    pub(crate) async fn new(connections: &Connections, settings: &Settings) -> Result<Self, ShellError> {
        Ok(Self { ca: connections.ca(settings).await?, last: Arc::default() })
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
        check_url(&head.uri, is_loopback_only())?;
        let is_directory = head.uri == self.ca.settings.directory();
        if let Some(directory) = self.ca.directory.lock().clone().filter(|_| is_directory) {
            return Ok(BytesResponse { parts: Response::new(()).into_parts().0, body: Box::new(directory) });
        }
        if head.method == Method::HEAD {
            let at = {
                let mut next = self.ca.next_nonce_at.lock();
                let at = Instant::now().max(*next);
                *next = at + NONCE_EVERY;
                at
            };
            tokio::time::sleep_until(at).await;
        }
        let host = head.uri.authority().map(ToString::to_string).unwrap_or_default();
        let Ok(body) = body.collect().await;
        let response = self.ca.web.request(Request::from_parts(head, body.to_bytes().into()), RESPONSE_LEN_MAX);
        let response = tokio::time::timeout(REQUEST_WITHIN, response).await.unwrap_or_else(|_| Err("timed out".into()));
        let (parts, body) = response.map_err(|error| temporary!("cannot reach `{host}`: {error}"))?.into_parts();
        if is_directory && parts.status.is_success() && serde_json::from_slice::<serde_json::Value>(&body).is_ok() {
            *self.ca.directory.lock() = Some(body.clone());
        }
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

pub(crate) fn is_loopback_only() -> bool {
    std::env::var_os(LOOPBACK_ONLY).is_some()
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
