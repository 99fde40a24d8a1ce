//! The node's TLS certificate. A shell.
//!
//! If the user provides none, the node generates a self-signed certificate. Browsers do not trust it, but `narun` does,
//! because `identity` signs it with the node's key.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use rustls::ServerConfig;
use rustls::crypto::ring;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::time::Instant;
use tokio_rustls::TlsAcceptor;

use narun_folders::durable::write_durably;

/// How often the files are checked for changes, because certificates are renewed while a node runs.
const LOOK_EVERY: Duration = Duration::from_secs(10);

/// The PEM files of a certificate and its key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Files {
    /// The certificate chain.
    pub certificate: PathBuf,
    /// The private key; may be the same file.
    pub key: PathBuf,
}

/// Why the certificate is unavailable.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("cannot read the certificate or key in {path}: {cause}")]
    Read { path: PathBuf, cause: rustls::pki_types::pem::Error },
    /// The certificate and key do not match, or their type is unsupported.
    #[error("cannot use the certificate {path}: {cause}")]
    Use { path: PathBuf, cause: rustls::Error },
    /// Generating the self-signed certificate failed.
    #[error("cannot generate a certificate: {0}")]
    Make(rcgen::Error),
    #[error("cannot write the certificate {path}: {cause}")]
    Write { path: PathBuf, cause: io::Error },
}

/// The TLS configuration, reloaded when its files change.
pub struct Tls {
    files: Files,
    present: Mutex<Present>,
}

#[derive(Clone)]
struct Present {
    config: Arc<ServerConfig>,
    hash: [u8; 32],
    modified: [Option<SystemTime>; 2],
    looked: Instant,
}

impl Tls {
    /// Loads the user's certificate.
    pub fn given(files: Files) -> Result<Self, TlsError> {
        let present = Mutex::new(load(&files)?);
        Ok(Self { files, present })
    }

    /// Loads the node's self-signed certificate, generating one for `names` if it is missing.
    pub fn own(files: Files, names: Vec<String>) -> Result<Self, TlsError> {
        if !files.certificate.exists() || !files.key.exists() {
            let key = rcgen::KeyPair::generate().map_err(TlsError::Make)?;
            let certificate = rcgen::CertificateParams::new(names).and_then(|wanted| wanted.self_signed(&key));
            let texts =
                [(&files.key, key.serialize_pem()), (&files.certificate, certificate.map_err(TlsError::Make)?.pem())];
            // If this is interrupted, the missing certificate causes the key to be regenerated at the next start.
            let _ = fs::remove_file(&files.certificate);
            for (path, text) in texts {
                let failed = |cause| TlsError::Write { path: path.clone(), cause };
                write_durably(path, text.as_bytes()).map_err(failed)?;
            }
        }
        Self::given(files)
    }

    /// The acceptor for the next connection, and the hash of its certificate.
    pub(super) fn acceptor(&self) -> (TlsAcceptor, [u8; 32]) {
        let mut present = self.present.lock().unwrap_or_else(PoisonError::into_inner);
        if present.looked.elapsed() >= LOOK_EVERY {
            present.looked = Instant::now();
            if modified(&self.files) != present.modified {
                match load(&self.files) {
                    Ok(new) => *present = new,
                    // The files may be only partly written.
                    Err(error) => {
                        tracing::warn!(%error, "cannot load the changed certificate: keeping the previous one");
                    }
                }
            }
        }
        (TlsAcceptor::from(present.config.clone()), present.hash)
    }
}

fn modified(files: &Files) -> [Option<SystemTime>; 2] {
    [&files.certificate, &files.key].map(|path| fs::metadata(path).and_then(|file| file.modified()).ok())
}

fn load(files: &Files) -> Result<Present, TlsError> {
    let modified = modified(files);
    let read = |path: &Path| {
        let path = path.to_owned();
        move |cause| TlsError::Read { path, cause }
    };
    let certificates: Vec<CertificateDer<'static>> = CertificateDer::pem_file_iter(&files.certificate)
        .and_then(Iterator::collect)
        .map_err(read(&files.certificate))?;
    let first = certificates.first().ok_or(rustls::pki_types::pem::Error::NoItemsFound);
    let hash = *blake3::hash(first.map_err(read(&files.certificate))?).as_bytes();
    let key = PrivateKeyDer::from_pem_file(&files.key).map_err(read(&files.key))?;
    let config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()
        .and_then(|config| config.with_no_client_auth().with_single_cert(certificates, key));
    let mut config = config.map_err(|cause| TlsError::Use { path: files.certificate.clone(), cause })?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Present { config: Arc::new(config), hash, modified, looked: Instant::now() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_node_keeps_its_own_certificate() {
        let dir = tempfile::tempdir().unwrap();
        let files = Files { certificate: dir.path().join("crt"), key: dir.path().join("key") };
        let own = || Tls::own(files.clone(), vec!["n1".into(), "127.0.0.1".into()]);
        let hash = |tls: &Tls| tls.present.lock().unwrap().hash;
        let first = hash(&own().unwrap());
        assert_eq!(hash(&own().unwrap()), first);
        assert!(!fs::read_to_string(&files.certificate).unwrap().contains("PRIVATE"));
        fs::remove_file(&files.certificate).unwrap();
        assert_ne!(hash(&own().unwrap()), first);
        fs::write(&files.certificate, "nonsense").unwrap();
        assert!(matches!(own(), Err(TlsError::Read { .. })));
    }
}
