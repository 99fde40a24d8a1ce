//! Sends requests to servers that are not nodes, such as an OIDC issuer or a forge. A shell.
//!
//! The server needs a certificate from a CA that this host trusts. Redirects are not followed. If a name has IPv6 and
//! IPv4 addresses, the second family is tried shortly after the first (RFC 8305). Requests to other hosts go through
//! the HTTP proxy that `HTTPS_PROXY`, `HTTP_PROXY` or `ALL_PROXY` names, unless `NO_PROXY` lists the host.

use std::error::Error;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HOST, PROXY_AUTHORIZATION, RETRY_AFTER, USER_AGENT};
use hyper::http::request::Builder;
use hyper::{HeaderMap, Request, Response, StatusCode, Uri};
use hyper_util::client::proxy::matcher::Intercept;
use hyper_util::rt::TokioIo;
use rustls::crypto::ring;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;

use crate::proxies::{Proxies, unbracketed};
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
    let body = send_json(url, bearer, None).await.map_err(|error| error.to_string())?;
    Ok(Limited::new(body, len_max).collect().await.map_err(|error| error.to_string())?.to_bytes())
}

/// Sends JSON in a `POST` request, and discards the response's body. The caller sets the time limit.
pub async fn post(url: &str, bearer: &str, json: &serde_json::Value) -> Result<(), WebError> {
    send_json(url, Some(bearer), Some(json.to_string())).await.map(drop)
}

/// The pause that a response requests in `Retry-After`, as seconds or as a date (RFC 9110, section 10.2.3).
pub fn retry_after(headers: &HeaderMap, now: SystemTime) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    let until_date = || Some(httpdate::parse_http_date(text).ok()?.duration_since(now).unwrap_or_default());
    text.parse().ok().map(Duration::from_secs).or_else(until_date)
}

/// A client that also trusts some CAs of the user's.
#[derive(Clone)]
pub struct Web {
    tls: TlsConnector,
    proxies: Arc<Proxies>,
    idle: Option<Arc<Mutex<Vec<Idle>>>>,
}

/// How long a connection is kept for another request. Servers keep theirs for longer.
const IDLE_MAX: Duration = Duration::from_secs(4);

/// A connection to an HTTPS server after a complete response.
struct Idle {
    authority: String,
    sender: Sender,
    since: Instant,
}

impl Web {
    pub fn trusting(roots: Vec<CertificateDer<'static>>) -> Result<Self, String> {
        let proxies = Arc::new(Proxies::new(|name| std::env::var(name).ok()));
        Ok(Self { tls: connector(roots)?, proxies, idle: None })
    }

    /// Lets [`request`](Self::request) use a connection again. A request may then arrive twice, because it is repeated
    /// if the server closes such a connection.
    #[must_use]
    pub fn reusing_connections(self) -> Self {
        Self { idle: Some(Arc::default()), ..self }
    }

    /// Sends a request with an absolute URL, and returns the response whatever its status. The caller sets the time
    /// limit.
    pub async fn request(&self, request: Request<Vec<u8>>, len_max: usize) -> Result<Response<Bytes>, String> {
        let authority = request.uri().authority().map(ToString::to_string).unwrap_or_default();
        let idle = self.idle.as_ref().filter(|_| request.uri().scheme_str() == Some("https"));
        let kept = idle.and_then(|idle| {
            let mut idle = idle.lock().ok()?;
            idle.retain(|it| it.since.elapsed() < IDLE_MAX && !it.sender.is_closed());
            let at = idle.iter().rposition(|it| it.authority == authority)?;
            Some(idle.remove(at).sender)
        });
        let again = match kept {
            Some(sender) => exchange(sender, start(request.uri()), request.clone()).await.ok(),
            None => None,
        };
        let (sender, response) = match again {
            Some(exchanged) => exchanged,
            None => self.send(request).await.map_err(|error| error.to_string())?,
        };
        let (head, body) = response.into_parts();
        let body = Limited::new(body, len_max).collect().await.map_err(|error| error.to_string())?;
        if let Some(Ok(mut idle)) = idle.map(|idle| idle.lock()) {
            idle.push(Idle { authority, sender, since: Instant::now() });
        }
        Ok(Response::from_parts(head, body.to_bytes()))
    }

    /// Like [`request`](Self::request), but returns before the body has arrived.
    pub async fn stream(&self, request: Request<Vec<u8>>) -> Result<Response<Incoming>, String> {
        self.send(request).await.map(|(_, response)| response).map_err(|error| error.to_string())
    }

    async fn send(&self, request: Request<Vec<u8>>) -> Result<(Sender, Response<Incoming>), WebError> {
        let (sender, started) = self.open(request.uri()).await?;
        exchange(sender, started, request).await
    }

    /// Connects to the server of a URL or to its proxy, and starts a request for it.
    async fn open(&self, uri: &Uri) -> Result<(Sender, Builder), WebError> {
        let (Some(_), Some(scheme @ ("http" | "https"))) = (uri.authority(), uri.scheme_str()) else {
            return Err(invalid());
        };
        let request = start(uri);
        let Some(proxy) = self.proxies.choose(uri).map_err(failed)? else {
            return Ok((self.connect(uri).await?, request));
        };
        let of_proxy =
            |error| WebError::NoResponse(format!("the proxy `{}` has failed: {error}", host_of(proxy.uri())));
        let sender = self.connect(proxy.uri()).await.map_err(of_proxy)?;
        if scheme == "http" {
            return Ok((sender, authorized(request.uri(uri), &proxy)));
        }
        let tunnel = tunnel(sender, uri, &proxy).await.map_err(of_proxy)?;
        Ok((self.shake_hands_securely(uri, tunnel).await?, request))
    }

    async fn connect(&self, uri: &Uri) -> Result<Sender, WebError> {
        let port = uri.port_u16().unwrap_or(if uri.scheme_str() == Some("https") { 443 } else { 80 });
        let stream = narun_sys::dial::connect(host_of(uri), port).await.map_err(failed)?;
        match uri.scheme_str() {
            Some("https") => self.shake_hands_securely(uri, stream).await,
            _ => shake_hands(stream).await.map_err(failed),
        }
    }

    async fn shake_hands_securely(
        &self,
        uri: &Uri,
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    ) -> Result<Sender, WebError> {
        let name = ServerName::try_from(host_of(uri).to_owned()).map_err(failed)?;
        shake_hands(self.tls.connect(name, stream).await.map_err(failed)?).await.map_err(failed)
    }
}

/// Starts a request that goes straight to its server.
fn start(uri: &Uri) -> Builder {
    Request::builder()
        .uri(uri.path_and_query().map_or("/", |path| path.as_str()))
        .header(HOST, uri.authority().map_or("", |authority| authority.as_str()))
        .header(USER_AGENT, concat!("narun/", env!("CARGO_PKG_VERSION")))
}

async fn exchange(
    mut sender: Sender,
    started: Builder,
    request: Request<Vec<u8>>,
) -> Result<(Sender, Response<Incoming>), WebError> {
    let (head, body) = request.into_parts();
    let mut request = started.method(head.method).body(full(body)).map_err(failed)?;
    request.headers_mut().extend(head.headers);
    sender.ready().await.map_err(failed)?;
    let response = sender.send_request(request).await.map_err(failed)?;
    Ok((sender, response))
}

fn failed(error: impl Error) -> WebError {
    WebError::NoResponse(chain(&error))
}

fn invalid() -> WebError {
    WebError::NoResponse("invalid URL".to_owned())
}

fn host_of(uri: &Uri) -> &str {
    unbracketed(uri.host().unwrap_or_default())
}

fn authorized(request: Builder, proxy: &Intercept) -> Builder {
    proxy.basic_auth().into_iter().fold(request, |request, value| request.header(PROXY_AUTHORIZATION, value))
}

/// Asks a proxy for a connection to the server of an HTTPS URL.
async fn tunnel(
    mut sender: Sender,
    uri: &Uri,
    proxy: &Intercept,
) -> Result<TokioIo<hyper::upgrade::Upgraded>, WebError> {
    let target = format!("{}:{}", uri.host().unwrap_or_default(), uri.port_u16().unwrap_or(443));
    let request = authorized(Request::connect(&target).header(HOST, &target), proxy).body(empty()).map_err(failed)?;
    let response = successful(sender.send_request(request).await.map_err(failed)?)?;
    hyper::upgrade::on(response).await.map(TokioIo::new).map_err(failed)
}

fn successful(response: Response<Incoming>) -> Result<Response<Incoming>, WebError> {
    if response.status().is_success() { Ok(response) } else { Err(WebError::Status(response.status())) }
}

async fn send_json(url: &str, bearer: Option<&str>, json: Option<String>) -> Result<Incoming, WebError> {
    let mut request = Request::get(url.parse::<Uri>().map_err(|_| invalid())?).header(ACCEPT, "application/json");
    if let Some(bearer) = bearer {
        request = request.header(AUTHORIZATION, format!("Bearer {bearer}"));
    }
    if json.is_some() {
        request = request.method("POST").header(CONTENT_TYPE, "application/json");
    }
    let request = request.body(json.unwrap_or_default().into_bytes()).map_err(failed)?;
    let web = Web::trusting(Vec::new()).map_err(WebError::NoResponse)?;
    Ok(successful(web.send(request).await?.1)?.into_body())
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

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
    use tokio::net::TcpListener;

    use super::*;

    fn through(proxy: &str) -> Web {
        let proxies = Arc::new(Proxies::new(|name| (name == "ALL_PROXY").then(|| proxy.to_owned())));
        Web { tls: connector(Vec::new()).unwrap(), proxies, idle: None }
    }

    /// Sends a request through a proxy that responds with this status. Returns the result, the head of the request that
    /// the proxy has received, and the first byte after its response.
    async fn proxied(url: &str, status: u16) -> (Result<StatusCode, WebError>, String, Option<u8>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let web = through(&format!("http://user:word@{}", listener.local_addr().unwrap()));
        let proxy = async {
            let (mut stream, mut head) = (BufReader::new(listener.accept().await.unwrap().0), String::new());
            while !head.ends_with("\r\n\r\n") {
                assert!(stream.read_line(&mut head).await.unwrap() > 0);
            }
            stream.write_all(format!("HTTP/1.1 {status} X\r\nContent-Length: 0\r\n\r\n").as_bytes()).await.unwrap();
            (head.to_lowercase(), stream.read_u8().await.ok())
        };
        let client = async { web.send(Request::get(url).body(Vec::new()).unwrap()).await.map(|it| it.1.status()) };
        let (result, (head, next)) = tokio::join!(client, proxy);
        (result, head, next)
    }

    #[tokio::test]
    async fn a_plain_request_is_sent_to_the_proxy_with_its_whole_url() {
        let (result, head, _) = proxied("http://hooks.invalid/a?b", 204).await;
        assert_eq!(result.unwrap(), StatusCode::NO_CONTENT);
        assert!(
            head.starts_with("get http://hooks.invalid/a?b http/1.1") && head.contains("proxy-authorization: basic")
        );
    }

    #[tokio::test]
    async fn tls_starts_inside_a_tunnel() {
        const TLS_HANDSHAKE: u8 = 22;
        let (_, head, next) = proxied("https://ca.invalid/directory", 200).await;
        assert!(head.starts_with("connect ca.invalid:443 http/1.1") && head.contains("proxy-authorization: basic"));
        assert_eq!(next, Some(TLS_HANDSHAKE));
    }

    #[tokio::test]
    async fn a_refused_tunnel_is_not_the_response_of_the_server() {
        let (result, _, next) = proxied("https://ca.invalid/directory", 407).await;
        assert!(matches!(result, Err(WebError::NoResponse(text)) if text.contains("407") && !text.contains("word")));
        assert_eq!(next, None);
    }

    #[test]
    fn retry_after_is_seconds_or_a_date() {
        let now = httpdate::parse_http_date("Tue, 01 Jan 2030 00:00:00 GMT").unwrap();
        for (text, seconds) in [
            (" 120", Some(120)),
            ("Tue, 01 Jan 2030 01:00:00 GMT", Some(3_600)),
            ("Fri, 31 Dec 1999 23:59:59 GMT", Some(0)),
            ("soon", None),
        ] {
            let headers = HeaderMap::from_iter([(RETRY_AFTER, text.parse().unwrap())]);
            assert_eq!(retry_after(&headers, now), seconds.map(Duration::from_secs), "{text}");
        }
    }
}
