//! Selects the certificate of a TLS connection, and answers ACME challenges. Shell.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use narun_core::traffic::{Challenge, Keys};
use parking_lot::Mutex;
use rcgen::{CertificateParams, CustomExtension, DistinguishedName, DnType, KeyPair};
use ring::digest::{SHA256, digest};
use rustls::ServerConfig;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::crypto::ring::{Ticketer, default_provider};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use crate::Error;
use crate::rules::router::Hosts;

/// The ALPN protocol of a TLS-ALPN-01 validation (RFC 8737).
pub(crate) const ACME_PROTOCOL: &[u8] = b"acme-tls/1";

/// What clients show for a host without a certificate.
const PLACEHOLDER_NAME: &str = "narun: this host has no certificate";

/// The certificates and challenges of the last [`Keys`].
pub(crate) struct Certificates {
    current: Mutex<Arc<Loaded>>,
    /// Self-signed. It lets the proxy explain the missing certificate, and answer health checks that send no name.
    placeholder: Arc<CertifiedKey>,
}

#[derive(Default)]
struct Loaded {
    hosts: Hosts<Arc<CertifiedKey>>,
    /// For clients that connect to an IP address, which send no name.
    unnamed: Option<Arc<CertifiedKey>>,
    /// By the digest of the PEM text, because loading thousands of keys again would take seconds.
    parsed: BTreeMap<Vec<u8>, Arc<CertifiedKey>>,
    challenges: Vec<(Challenge, Arc<CertifiedKey>)>,
}

impl Certificates {
    pub(crate) fn new() -> Result<Arc<Self>, Error> {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, PLACEHOLDER_NAME);
        Ok(Arc::new(Self { current: Mutex::default(), placeholder: self_signed(&params)? }))
    }

    pub(crate) fn server_config(self: &Arc<Self>) -> Result<Arc<ServerConfig>, Error> {
        let builder = ServerConfig::builder_with_provider(Arc::new(default_provider()));
        let mut config =
            builder.with_safe_default_protocol_versions()?.with_no_client_auth().with_cert_resolver(self.clone());
        config.alpn_protocols = [&b"h2"[..], b"http/1.1", b"http/1.0", ACME_PROTOCOL].map(<[u8]>::to_vec).into();
        config.ticketer = Ticketer::new()?;
        Ok(Arc::new(config))
    }

    /// Replaces all certificates and challenges. Those that cannot be loaded are logged and skipped.
    pub(crate) fn load(&self, keys: &Keys) {
        let (previous, mut loaded) = (self.current(), Loaded::default());
        for certificate in &keys.certificates {
            let pem = certificate.pem.expose();
            let id = digest(&SHA256, pem).as_ref().to_vec();
            let Some(key) = previous.parsed.get(&id).cloned().or_else(|| parse(pem)) else {
                // A parser's error can quote the key.
                eprintln!("cannot load the certificate of `{}`: invalid chain or key", certificate.hosts.join(", "));
                continue;
            };
            for host in &certificate.hosts {
                loaded.hosts.entry(host, || key.clone());
                if host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok() {
                    loaded.unnamed.get_or_insert_with(|| key.clone());
                }
            }
            loaded.parsed.insert(id, key);
        }
        for challenge in &keys.challenges {
            let known = previous.challenges.iter().find(|(known, _)| known == challenge);
            match known.map_or_else(|| challenge_certificate(challenge), |(_, key)| Ok(key.clone())) {
                Ok(key) => loaded.challenges.push((challenge.clone(), key)),
                Err(error) => eprintln!("cannot answer the challenge for `{}`: {error}", challenge.host),
            }
        }
        *self.current.lock() = Arc::new(loaded);
    }

    pub(crate) fn covers(&self, host: &str) -> bool {
        self.current().hosts.matching(host).next().is_some()
    }

    /// The response to an HTTP-01 challenge.
    pub(crate) fn key_authorization(&self, host: &str, token: &str) -> Option<String> {
        let current = self.current();
        let (challenge, _) = current.challenges.iter().find(|(challenge, _)| {
            challenge.host == host && challenge.key_authorization.split('.').next() == Some(token)
        })?;
        Some(challenge.key_authorization.clone())
    }

    pub(crate) fn key_authorizations(&self) -> BTreeSet<String> {
        self.current().challenges.iter().map(|(challenge, _)| challenge.key_authorization.clone()).collect()
    }

    fn current(&self) -> Arc<Loaded> {
        self.current.lock().clone()
    }
}

impl ResolvesServerCert for Certificates {
    /// rustls has converted the name to lower case.
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let (current, host) = (self.current(), hello.server_name().map(|name| name.trim_end_matches('.')));
        if hello.alpn().is_some_and(|protocols| protocols.eq([ACME_PROTOCOL])) {
            let challenge = current.challenges.iter().find(|(challenge, _)| Some(challenge.host.as_str()) == host);
            return challenge.map(|(_, key)| key.clone());
        }
        let found = host.map_or(current.unnamed.as_ref(), |host| current.hosts.matching(host).next());
        Some(found.unwrap_or(&self.placeholder).clone())
    }
}

impl fmt::Debug for Certificates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Certificates")
    }
}

fn parse(pem: &[u8]) -> Option<Arc<CertifiedKey>> {
    let chain = CertificateDer::pem_slice_iter(pem).collect::<Result<_, _>>().ok()?;
    CertifiedKey::from_der(chain, PrivateKeyDer::from_pem_slice(pem).ok()?, &default_provider()).ok().map(Arc::new)
}

fn challenge_certificate(challenge: &Challenge) -> Result<Arc<CertifiedKey>, Error> {
    let mut params = CertificateParams::new([challenge.host.clone()])?;
    let proof = digest(&SHA256, challenge.key_authorization.as_bytes());
    params.custom_extensions.push(CustomExtension::new_acme_identifier(proof.as_ref()));
    self_signed(&params)
}

fn self_signed(params: &CertificateParams) -> Result<Arc<CertifiedKey>, Error> {
    let key = KeyPair::generate()?;
    let chain = vec![params.self_signed(&key)?.der().clone()];
    Ok(Arc::new(CertifiedKey::new(chain, any_supported_type(&PrivateKeyDer::Pkcs8(key.serialize_der().into()))?)))
}
