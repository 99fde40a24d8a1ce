//! Sends requests to servers that are not nodes, such as an OIDC issuer or a forge. A shell.
//!
//! The server needs a certificate from a CA that this host trusts. Redirects are not followed.

use std::sync::Arc;

use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HOST, USER_AGENT};
use hyper::http::request::Builder;
use hyper::{Request, Response, StatusCode, Uri};
use rustls::crypto::ring;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::{Sender, chain, empty, full, shake_hands};

#[derive(Debug, thiserror::Error)]
pub enum WebError {
    /// The server has responded with an error.
    #[error("HTTP status {0}")]
    Status(StatusCode),
    #[error("{0}")]
    NoResponse(String),
}

/// Sends a `GET` request for JSON, optionally with a bearer token. The caller sets the time limit.
pub async fn get(url: &str, bearer: Option<&str>, len_max: usize) -> Result<Bytes, String> {
    let body = send(url, bearer, None).await.map_err(|error| error.to_string())?;
    Ok(Limited::new(body, len_max).collect().await.map_err(|error| error.to_string())?.to_bytes())
}

/// Sends JSON in a `POST` request, and discards the response's body. The caller sets the time limit.
pub async fn post(url: &str, bearer: &str, json: &serde_json::Value) -> Result<(), WebError> {
    send(url, Some(bearer), Some(json.to_string())).await.map(drop)
}

/// A client that also trusts some CAs of the user's.
#[derive(Clone)]
pub struct Web(TlsConnector);

impl Web {
    pub fn trusting(roots: Vec<CertificateDer<'static>>) -> Result<Self, String> {
        connector(roots).map(Self)
    }

    /// Sends a request with an absolute URL, and returns the response whatever its status. The caller sets the time
    /// limit.
    pub async fn request(&self, request: Request<Vec<u8>>, len_max: usize) -> Result<Response<Bytes>, String> {
        let (head, body) = self.stream(request).await?.into_parts();
        let body = Limited::new(body, len_max).collect().await.map_err(|error| error.to_string())?;
        Ok(Response::from_parts(head, body.to_bytes()))
    }

    /// Like [`request`](Self::request), but returns before the body has arrived.
    pub async fn stream(&self, request: Request<Vec<u8>>) -> Result<Response<Incoming>, String> {
        let (head, body) = request.into_parts();
        let (mut sender, request) = open(&head.uri, || Ok(self.0.clone())).await.map_err(|error| error.to_string())?;
        let mut request = request.method(head.method).body(full(body)).map_err(|error| chain(&error))?;
        request.headers_mut().extend(head.headers);
        sender.send_request(request).await.map_err(|error| chain(&error))
    }
}

fn failed(error: impl std::error::Error) -> WebError {
    WebError::NoResponse(chain(&error))
}

fn invalid() -> WebError {
    WebError::NoResponse("invalid URL".to_owned())
}

/// Connects to the server of a URL, and starts a request for it.
async fn open(uri: &Uri, tls: impl FnOnce() -> Result<TlsConnector, String>) -> Result<(Sender, Builder), WebError> {
    let (Some(authority), Some(scheme @ ("http" | "https"))) = (uri.authority(), uri.scheme_str()) else {
        return Err(invalid());
    };
    let (host, is_plain) = (authority.host().trim_matches(['[', ']']), scheme == "http");
    let port = uri.port_u16().unwrap_or(if is_plain { 80 } else { 443 });
    let stream = TcpStream::connect((host, port)).await.map_err(failed)?;
    let sender = match is_plain {
        true => shake_hands(stream).await,
        false => {
            let name = ServerName::try_from(host.to_owned()).map_err(failed)?;
            shake_hands(tls().map_err(WebError::NoResponse)?.connect(name, stream).await.map_err(failed)?).await
        }
    };
    let request = Request::builder()
        .uri(uri.path_and_query().map_or("/", |path| path.as_str()))
        .header(HOST, authority.as_str())
        .header(USER_AGENT, concat!("narun/", env!("CARGO_PKG_VERSION")));
    Ok((sender.map_err(failed)?, request))
}

async fn send(url: &str, bearer: Option<&str>, json: Option<String>) -> Result<Incoming, WebError> {
    let uri: Uri = url.parse().map_err(|_| invalid())?;
    let (mut sender, request) = open(&uri, || connector(Vec::new())).await?;
    let mut request = request.header(ACCEPT, "application/json");
    if let Some(bearer) = bearer {
        request = request.header(AUTHORIZATION, format!("Bearer {bearer}"));
    }
    let request = match json {
        Some(json) => request.method("POST").header(CONTENT_TYPE, "application/json").body(full(json.into_bytes())),
        None => request.body(empty()),
    };
    let response = sender.send_request(request.map_err(failed)?).await.map_err(failed)?;
    match response.status().is_success() {
        true => Ok(response.into_body()),
        false => Err(WebError::Status(response.status())),
    }
}

/// The CAs that this host trusts.
pub(crate) fn authorities() -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    roots
}

fn connector(extra: Vec<CertificateDer<'static>>) -> Result<TlsConnector, String> {
    let mut roots = authorities();
    roots.add_parsable_certificates(extra);
    let config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()));
    let config = config.with_safe_default_protocol_versions().map_err(|error| chain(&error))?;
    Ok(Arc::new(config.with_root_certificates(roots).with_no_client_auth()).into())
}
