//! TLS 1.3 between nodes, or between their proxies. Both ends authenticate with raw public keys (RFC 7250). Shell.
//!
//! The node key also signs other data. None of it can be mistaken for a handshake, whose signed text starts with 64
//! spaces (RFC 8446, 4.4.3). Sessions are never resumed.

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use rustls::crypto::ring::cipher_suite::{TLS13_AES_128_GCM_SHA256, TLS13_CHACHA20_POLY1305_SHA256};
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::AlwaysResolvesServerRawPublicKeys;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::{CertifiedKey, Signer, SigningKey};
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, PeerIncompatible, ServerConfig,
    SignatureAlgorithm, SignatureScheme,
};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use narun_core::ids::NodeKey;
use narun_crdt_core::admission::Signatures;

use crate::Identity;

/// The DER before the 32 bytes of an Ed25519 key in a `SubjectPublicKeyInfo` (RFC 8410).
const KEY_PREFIX: [u8; 12] = [0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00];

/// This node's side of handshakes.
#[derive(Clone, Debug)]
pub struct Tls {
    identity: Identity,
    /// The public key that this node presents.
    key: NodeKey,
}

impl Tls {
    pub fn new(identity: &Identity) -> Self {
        Self { identity: identity.clone(), key: identity.key() }
    }

    /// Fails unless the other side has the key `to`.
    pub async fn connect<S: AsyncRead + AsyncWrite + Unpin>(&self, to: NodeKey, socket: S) -> io::Result<TlsStream<S>> {
        let mut config = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .map_err(io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(Expected(to)))
            .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(self.credentials())));
        config.resumption = Resumption::disabled();
        // rustls requires a server name. An IP address is not sent as SNI.
        let name = ServerName::from(Ipv4Addr::UNSPECIFIED);
        Ok(TlsConnector::from(Arc::new(config)).connect(name, socket).await?.into())
    }

    /// Returns the peer's authenticated key, which need not be a member's.
    pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(&self, socket: S) -> io::Result<(NodeKey, TlsStream<S>)> {
        let mut config = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .map_err(io::Error::other)?
            .with_client_cert_verifier(Arc::new(AnyKey))
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(self.credentials())));
        config.send_tls13_tickets = 0;
        config.ignore_client_order = !has_fast_aes();
        let stream = TlsAcceptor::from(Arc::new(config)).accept(socket).await?;
        let shown = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let key = shown.ok_or(Error::NoCertificatesPresented).and_then(key_in).map_err(io::Error::other)?;
        Ok((key, stream.into()))
    }

    fn credentials(&self) -> Arc<CertifiedKey> {
        let shown = [&KEY_PREFIX[..], &self.key.0].concat();
        Arc::new(CertifiedKey::new(vec![shown.into()], Arc::new(self.clone())))
    }
}

/// Prefers AES if both CPUs have instructions for it.
fn provider() -> Arc<CryptoProvider> {
    let mut cipher_suites = vec![TLS13_AES_128_GCM_SHA256, TLS13_CHACHA20_POLY1305_SHA256];
    if !has_fast_aes() {
        cipher_suites.reverse();
    }
    Arc::new(CryptoProvider { cipher_suites, ..ring::default_provider() })
}

fn has_fast_aes() -> bool {
    cfg_select! {
        target_arch = "x86_64" => std::arch::is_x86_feature_detected!("aes"),
        target_arch = "aarch64" => std::arch::is_aarch64_feature_detected!("aes"),
        _ => false,
    }
}

fn key_in(shown: &CertificateDer<'_>) -> Result<NodeKey, Error> {
    let key = shown.strip_prefix(&KEY_PREFIX).and_then(|key| key.try_into().ok());
    key.map(NodeKey).ok_or(CertificateError::BadEncoding.into())
}

impl SigningKey for Tls {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered.contains(&self.scheme()).then(|| Box::new(self.clone()) as _)
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ED25519
    }
}

impl Signer for Tls {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        Ok(self.identity.sign(message))
    }

    fn scheme(&self) -> SignatureScheme {
        SignatureScheme::ED25519
    }
}

/// The methods common to both verifiers, which check that the peer holds the key that it presents.
macro_rules! verify_possession {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(PeerIncompatible::Tls12NotOffered.into())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            shown: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let algorithms = ring::default_provider().signature_verification_algorithms;
            rustls::crypto::verify_tls13_signature_with_raw_key(message, &shown.as_ref().into(), signed, &algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }

        fn requires_raw_public_keys(&self) -> bool {
            true
        }
    };
}

/// Accepts the server with this key.
#[derive(Debug)]
struct Expected(NodeKey);

impl ServerCertVerifier for Expected {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        (key_in(shown)? == self.0).then(ServerCertVerified::assertion).ok_or(CertificateError::NotValidForName.into())
    }

    verify_possession!();
}

/// Accepts any client that has a key.
#[derive(Debug)]
struct AnyKey;

impl ClientCertVerifier for AnyKey {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        shown: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        key_in(shown).map(|_| ClientCertVerified::assertion())
    }

    verify_possession!();
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether the client succeeded, and the key that the server accepted.
    async fn handshake(client: &Tls, to: NodeKey, server: &Tls) -> (bool, Option<NodeKey>) {
        let (near, far) = tokio::io::duplex(64 << 10);
        let (connected, accepted) = tokio::join!(client.connect(to, near), server.accept(far));
        (connected.is_ok(), accepted.ok().map(|(key, _)| key))
    }

    #[tokio::test]
    async fn each_side_must_hold_the_key_that_it_shows() {
        let [client, server, other] = [(); 3].map(|()| Tls::new(&Identity::generate()));
        let posing_as = |node: &Tls| Tls { key: node.key, ..other.clone() };
        assert_eq!(handshake(&client, server.key, &server).await, (true, Some(client.key)));
        assert_eq!(handshake(&client, server.key, &other).await, (false, None));
        assert_eq!(handshake(&client, server.key, &posing_as(&server)).await, (false, None));
        assert_eq!(handshake(&posing_as(&client), server.key, &server).await.1, None);
    }
}
