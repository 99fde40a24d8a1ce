//! The choice of certificates, and the answers to challenges.

use narun_core::secret_value::SecretValue;
use narun_core::traffic::{Certificate, Challenge};
use ring::digest::{SHA256, digest};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::ring::default_provider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, SignatureScheme};
use tokio_rustls::TlsConnector;

use super::*;

/// Accepts any certificate, because the tests compare them.
#[derive(Debug)]
struct Unverified;

impl ServerCertVerifier for Unverified {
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
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        default_provider().signature_verification_algorithms.supported_schemes()
    }
}

/// The connection, and the certificate that it presents.
async fn connect(proxy: &Proxy, name: &'static str, protocol: &str) -> io::Result<(Wire, Vec<u8>)> {
    let builder = ClientConfig::builder_with_provider(Arc::new(default_provider()));
    let builder = builder.with_safe_default_protocol_versions().unwrap().dangerous();
    let mut config = builder.with_custom_certificate_verifier(Arc::new(Unverified)).with_no_client_auth();
    config.alpn_protocols = vec![protocol.into()];
    let socket = TcpStream::connect(proxy.https).await?;
    let tls = soon(TlsConnector::from(Arc::new(config)).connect(name.try_into().unwrap(), socket)).await?;
    let presented = tls.get_ref().1.peer_certificates().unwrap()[0].to_vec();
    Ok((Wire(Stream::new(tls)), presented))
}

fn certificate(host: &str) -> (Certificate, Vec<u8>) {
    let made = rcgen::generate_simple_self_signed([host.to_owned()]).unwrap();
    let pem = SecretValue::new((made.cert.pem() + &made.signing_key.serialize_pem()).into_bytes());
    (Certificate { hosts: vec![host.into()], pem }, made.cert.der().to_vec())
}

#[tokio::test]
async fn a_route_is_served_once_its_host_has_a_certificate() {
    let mut proxy = Proxy::start().await;
    proxy.edit(|table| table.routes[0].tls = true).await;
    let (mut client, _) = connect(&proxy, "a.test", "http/1.1").await.unwrap();
    client.send(GET).await;
    assert!(client.until("this host has no certificate yet\n").await.starts_with("HTTP/1.1 503"));

    let [exact, wildcard, address] = ["a.test", "*.b.test", "127.0.0.1"].map(certificate);
    let broken = Certificate { hosts: vec!["c.test".into()], pem: SecretValue::new(b"not PEM".into()) };
    proxy.set_keys(Keys { certificates: vec![broken, exact.0, wildcard.0, address.0], ..Keys::default() }).await;
    for (name, expected) in [("A.test", exact.1), ("x.b.test", wildcard.1), ("127.0.0.1", address.1)] {
        let presented;
        (client, presented) = connect(&proxy, name, "http/1.1").await.unwrap();
        assert!(presented == expected, "{name}");
    }
    client.send(GET).await;
    assert!(proxy.accept().await.serve().await.contains("x-forwarded-proto: https\r\n"));
    client.ok().await;
    assert!(proxy.client(GET).await.head().await.contains("location: https://a.test/\r\n"));
}

#[tokio::test]
async fn challenges_are_answered_both_ways() {
    let mut proxy = Proxy::start().await;
    assert!(connect(&proxy, "a.test", "acme-tls/1").await.is_err());
    let challenge = Challenge { host: "a.test".into(), key_authorization: "token.thumbprint".into() };
    let status = proxy.set_keys(Keys { challenges: vec![challenge], ..Keys::default() }).await;
    assert_eq!(status.challenges, ["token.thumbprint".to_owned()].into());

    let request = GET.replace("GET /", "GET /.well-known/acme-challenge/token");
    proxy.client(&request).await.until("\r\n\r\ntoken.thumbprint").await;
    let (mut validator, presented) = connect(&proxy, "a.test", "acme-tls/1").await.unwrap();
    let proof = digest(&SHA256, b"token.thumbprint");
    assert!(presented.windows(32).any(|window| window == proof.as_ref()));
    assert_eq!(validator.rest().await, "");
}
