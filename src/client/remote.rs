//! Connections to a remote node over HTTPS. A shell.
//!
//! The token is sent only to a member of the cluster that issued it. A node proves its membership with its own key,
//! regardless of its certificate ([`proof`]). A proxy needs a certificate from a CA that this
//! host trusts.

use std::io;
use std::sync::Arc;

use data_encoding::HEXLOWER;
use hyper::header::{AUTHORIZATION, HOST, HeaderValue};
use hyper::http::request::Builder;
use hyper::{Method, Request, Uri};
use parking_lot::Mutex;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, ring, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, SignatureScheme};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use narun_core::ids::ClusterId;
use narun_crdt_core::bearer::Bearer;

use crate::wire::access::Identity;
use crate::{CONNECT_WITHIN, ClientError, Sender, broken, chain, decode, empty, proof, shake_hands, whole};

/// The URL of a remote node, and the token to use there.
#[derive(Debug)]
pub struct Remote {
    /// As given by the user.
    url: String,
    host: String,
    port: u16,
    /// The path prefix under which a proxy serves the API, without a trailing `/`.
    prefix: String,
    is_plain: bool,
    /// The cluster that the node must be a member of, if that is known.
    cluster: Option<ClusterId>,
    token: Option<Bearer>,
    /// The hash of the certificate that has already been verified.
    known: Mutex<Option<[u8; 32]>>,
}

impl Remote {
    /// Parses `https://HOST:PORT/PREFIX`. `http://` is accepted only for loopback addresses, because it exposes the
    /// token.
    pub fn new(url: &str, token: Bearer) -> Result<Self, String> {
        let remote = Self::without_token(url, Some(token.cluster))?;
        Ok(Self { token: Some(token), ..remote })
    }

    /// For the routes that need no token. Without `cluster`, the server needs a certificate that this host trusts.
    pub fn without_token(url: &str, cluster: Option<ClusterId>) -> Result<Self, String> {
        let wrong = || format!("invalid node URL `{url}`: expected `https://HOST:PORT`");
        // Pasted URLs often include quotes or whitespace.
        let url = url.trim_matches(['"', '\'', ' ', '\n', '\r', '\t']);
        let uri: Uri = url.parse().map_err(|_| wrong())?;
        let host = uri.host().filter(|host| !host.is_empty()).ok_or_else(wrong)?;
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        let is_plain = match uri.scheme_str() {
            Some("https") => false,
            Some("http") => true,
            _ => return Err(wrong()),
        };
        let is_here =
            host == "localhost" || host.parse::<std::net::IpAddr>().is_ok_and(|address| address.is_loopback());
        if is_plain && !is_here {
            return Err(format!("`{url}`: anyone on the network path could read the token; use `https://`"));
        }
        let port = uri.authority().and_then(|authority| authority.as_str().rsplit_once(':')).map(|(_, port)| port);
        let has_port = port.is_some_and(|port| !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit()));
        if has_port && uri.port_u16().is_none() {
            return Err(format!("invalid port in `{url}`: the maximum is 65535"));
        }
        let port = uri.port_u16().unwrap_or(if is_plain { 80 } else { 443 });
        let prefix = uri.path().trim_end_matches('/');
        // The user may have pasted an API URL.
        let prefix = prefix.strip_suffix("/v1").unwrap_or(prefix).to_owned();
        Ok(Self { url: url.to_owned(), host, port, prefix, is_plain, cluster, token: None, known: Mutex::default() })
    }

    pub(crate) fn token(&self) -> Option<String> {
        self.token.as_ref().map(ToString::to_string)
    }

    /// The URL of the node's web UI.
    pub(crate) fn page(&self) -> String {
        let scheme = if self.is_plain { "http" } else { "https" };
        format!("{scheme}://{}{}/", self.authority(), self.prefix)
    }

    fn authority(&self) -> String {
        let host = if self.host.contains(':') { format!("[{}]", self.host) } else { self.host.clone() };
        format!("{host}:{}", self.port)
    }

    /// Builds the head of a request, with the token.
    pub(crate) fn ask(&self, method: Method, path: &str) -> Builder {
        let request = self.ask_openly(method, path);
        let Some(token) = &self.token else { return request };
        let mut authorization = HeaderValue::try_from(format!("Bearer {token}")).expect("a token is ASCII");
        authorization.set_sensitive(true);
        request.header(AUTHORIZATION, authorization)
    }

    /// Builds the head of a request, without the token.
    fn ask_openly(&self, method: Method, path: &str) -> Builder {
        let uri = format!("{}{path}", self.prefix);
        Request::builder().method(method).uri(uri).header(HOST, self.authority())
    }

    pub(crate) async fn connect(&self) -> Result<Sender, ClientError> {
        let no_node = |cause| ClientError::NoNode { place: self.url.clone(), cause };
        let connected = timeout(CONNECT_WITHIN, TcpStream::connect((self.host.as_str(), self.port))).await;
        let stream = connected.map_err(|_| no_node(io::ErrorKind::TimedOut.into()))?.map_err(no_node)?;
        stream.set_nodelay(true).map_err(no_node)?;
        if self.is_plain {
            return shake_hands(stream).await;
        }
        let name = ServerName::try_from(self.host.clone()).map_err(broken)?;
        let provider = Arc::new(ring::default_provider());
        let config = ClientConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .map_err(broken)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(Later(provider)))
            .with_no_client_auth();
        let secured = timeout(CONNECT_WITHIN, TlsConnector::from(Arc::new(config)).connect(name.clone(), stream)).await;
        let stream = secured.map_err(|_| no_node(io::ErrorKind::TimedOut.into()))?.map_err(no_node)?;
        let certificates: Vec<CertificateDer<'static>> = stream
            .get_ref()
            .1
            .peer_certificates()
            .unwrap_or_default()
            .iter()
            .map(|one| one.clone().into_owned())
            .collect();
        let first = certificates.first().ok_or_else(|| broken("the server presented no certificate"))?;
        let hash = *blake3::hash(first).as_bytes();
        let mut sender = shake_hands(stream).await?;
        if self.known() != Some(hash) {
            if let Err(why) = self.check(&mut sender, hash).await {
                let is_known = by_authorities(&certificates, &name);
                is_known.map_err(|error| ClientError::Untrusted {
                    place: self.url.clone(),
                    why: format!("{why}, and its certificate is not signed by a trusted CA ({error})"),
                })?;
            }
            *self.known.lock() = Some(hash);
            sender.ready().await.map_err(|error| broken(chain(&error)))?;
        }
        Ok(sender)
    }

    fn known(&self) -> Option<[u8; 32]> {
        *self.known.lock()
    }

    /// Checks that the server is a member, and that the certificate with this hash is that member's own.
    async fn check(&self, sender: &mut Sender, hash: [u8; 32]) -> Result<(), String> {
        let cluster = self.cluster.ok_or("the server's cluster is not known")?;
        let mut nonce = [0; 16];
        getrandom::fill(&mut nonce).map_err(|error| error.to_string())?;
        let nonce = HEXLOWER.encode(&nonce);
        let asked = self.ask_openly(Method::GET, &format!("/v1/identity?nonce={nonce}")).body(empty());
        let answer = async {
            let response = sender.send_request(asked.map_err(broken)?).await.map_err(|error| broken(chain(&error)))?;
            decode::<Identity>(&whole(response).await?)
        };
        let told = timeout(CONNECT_WITHIN, answer).await.map_err(|_| "the server does not respond".to_owned())?;
        let told = told.map_err(|_| "the server does not identify itself as a narun node".to_owned())?;
        proof::check(&proof::Verifier, &told, (cluster, hash, &nonce)).map(drop)
    }
}

/// Verifies a certificate chain against this host's trusted CAs.
fn by_authorities(certificates: &[CertificateDer<'static>], name: &ServerName<'_>) -> Result<(), String> {
    let (first, others) = certificates.split_first().ok_or("no certificate")?;
    let roots = crate::web::authorities();
    let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::new(ring::default_provider()));
    let verifier = verifier.build().map_err(|error| error.to_string())?;
    let verified = verifier.verify_server_cert(first, others, name, &[], UnixTime::now());
    verified.map(drop).map_err(|error| error.to_string())
}

/// Accepts any certificate whose key the server holds. The certificate is verified after the handshake.
#[derive(Debug)]
struct Later(Arc<CryptoProvider>);

impl ServerCertVerifier for Later {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signed, &self.0.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signed, &self.0.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_are_named_by_their_urls() {
        let remote = |url: &str| Remote::new(url, Bearer { cluster: ClusterId([1; 32]), secret: [2; 32] });
        for (url, host, port, prefix) in [
            ("https://n1.example:7471", "n1.example", 7471, ""),
            ("https://n1.example/narun/", "n1.example", 443, "/narun"),
            ("https://[::1]:7471", "::1", 7471, ""),
            ("http://127.0.0.1:7471", "127.0.0.1", 7471, ""),
            ("\"https://n1:7471/v1/\" ", "n1", 7471, ""),
        ] {
            let remote = remote(url).unwrap();
            assert_eq!((remote.host.as_str(), remote.port, remote.prefix.as_str()), (host, port, prefix), "{url}");
            assert!(!format!("{remote:?}").contains("naruntoken"), "{remote:?}");
        }
        assert!(remote("http://10.0.0.1:7471").unwrap_err().contains("could read the token"));
        assert!(remote("https://n1:99999").unwrap_err().contains("port"));
        for wrong in ["https://", "n1:7471", "ftp://n1", "https://a b"] {
            assert!(remote(wrong).unwrap_err().contains("invalid node URL"), "{wrong}");
        }
    }
}
