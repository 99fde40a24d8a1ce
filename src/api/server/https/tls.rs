//! The node's TLS certificate. A shell.
//!
//! If the user provides none, the node generates a self-signed certificate. Browsers do not trust it, but `narun` does,
//! because `identity` signs it with the node's key.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use rcgen::{CertificateParams, DnType, KeyPair};
use rustls::ServerConfig;
use rustls::crypto::ring;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::sign::SingleCertAndKey;
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;

use narun_crdt::roster::HostProblem;
use narun_folders::durable::write_durably;
use narun_sys::cause::why;
use narun_sys::clock;

use super::certificate::{self, OWN_SUBJECT, Untimely, Unusable};

/// How often the files and the dates are checked, because certificates expire and are renewed while a node runs.
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(10);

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
    #[error("cannot read the certificate or key `{path}`: {}", why(cause))]
    Read { path: PathBuf, cause: io::Error },
    #[error("cannot use the certificate in `{path}`: {cause}")]
    Certificate { path: PathBuf, cause: Unusable },
    #[error("cannot use the key in `{path}`: {cause}")]
    Key { path: PathBuf, cause: Unusable },
    /// Generating the self-signed certificate failed.
    #[error("cannot generate a certificate: {0}")]
    Make(#[from] rcgen::Error),
    #[error("cannot write the certificate or key `{path}`: {}", why(cause))]
    Write { path: PathBuf, cause: io::Error },
}

/// The TLS configuration, reloaded when its files change.
pub struct Tls {
    files: Files,
    present: Mutex<Present>,
    problems: watch::Sender<Vec<HostProblem>>,
}

struct Present {
    config: Arc<ServerConfig>,
    /// The first certificate of the chain.
    certificate: CertificateDer<'static>,
    modified: [Option<SystemTime>; 2],
}

impl Tls {
    /// Loads the user's certificate.
    pub fn given(files: Files) -> Result<Self, TlsError> {
        let tls = Self { present: Mutex::new(load(&files)?), files, problems: watch::Sender::default() };
        tls.look();
        Ok(tls)
    }

    /// Loads the node's self-signed certificate. Generates one for `names` if it is missing or lacks one of them.
    pub fn own(files: Files, mut names: Vec<String>) -> Result<Self, TlsError> {
        // A host's name can be any text.
        names.retain(|name| ServerName::try_from(name.as_str()).is_ok());
        names.sort();
        names.dedup();
        if !files.certificate.exists() || !files.key.exists() {
            let key = KeyPair::generate()?;
            // If this is interrupted, the missing certificate causes the key to be regenerated at the next start.
            let _ = fs::remove_file(&files.certificate);
            write(&files.key, &key.serialize_pem())?;
            sign(&files, names, &key)?;
            return Self::given(files);
        }
        let present = load(&files)?.certificate;
        let is_named = |name: &str| ServerName::try_from(name).is_ok_and(|name| certificate::names(&present, &name));
        // A user may have put another certificate in its place.
        if let Some(name) = names.iter().find(|name| !is_named(name)).cloned()
            && certificate::is_own(&present)
        {
            // The key stays, for the clients that pin it.
            let key = KeyPair::from_pem(&String::from_utf8_lossy(&read(&files.key)?));
            let path = files.certificate.display();
            match key.map_err(TlsError::Make).and_then(|key| sign(&files, names, &key)) {
                Ok(()) => tracing::warn!("replaced `{path}`, which did not name `{name}`; update the clients' copies"),
                // A full disk must not prevent the start.
                Err(error) => tracing::warn!(%error, "cannot add `{name}` to `{path}`"),
            }
        }
        Self::given(files)
    }

    /// The problems of the certificate, for `narun status`.
    pub fn problems(&self) -> watch::Receiver<Vec<HostProblem>> {
        self.problems.subscribe()
    }

    /// The acceptor for the next connection, and the hash of its certificate.
    pub(super) fn acceptor(&self) -> (TlsAcceptor, [u8; 32]) {
        let present = self.present.lock();
        (TlsAcceptor::from(present.config.clone()), *blake3::hash(&present.certificate).as_bytes())
    }

    /// Reloads the files if they have changed, and reports new problems.
    pub(super) fn look(&self) {
        let mut present = self.present.lock();
        let mut problems = Vec::new();
        if modified(&self.files) != present.modified {
            match load(&self.files) {
                Ok(new) => *present = new,
                Err(error) => problems.push(HostProblem {
                    message: format!("the HTTPS certificate cannot be reloaded: {error}"),
                    hint: "the previous certificate stays in use, but the node cannot start with these files".into(),
                }),
            }
        }
        let path = self.files.certificate.display();
        problems.extend(certificate::untimely(&present.certificate, clock::now()).map(|untimely| {
            let message = match untimely {
                Untimely::Expired { at } => format!("the HTTPS certificate has expired: `{path}` ended at {at}"),
                Untimely::Never => format!("the HTTPS certificate has expired: `{path}` ends before it starts"),
                Untimely::Early { until } => {
                    format!("the HTTPS certificate is not valid yet: `{path}` starts at {until}")
                }
            };
            HostProblem { message, hint: "browsers reject it; replace the file, and the node reloads it".into() }
        }));
        let before = self.problems.send_replace(problems.clone());
        for HostProblem { message, hint } in problems.iter().filter(|problem| !before.contains(problem)) {
            tracing::warn!("{message}; {hint}");
        }
    }
}

/// Writes a self-signed certificate.
fn sign(files: &Files, names: Vec<String>, key: &KeyPair) -> Result<(), TlsError> {
    let mut wanted = CertificateParams::new(names)?;
    wanted.distinguished_name.push(DnType::CommonName, OWN_SUBJECT);
    // The default derives from the key, and Firefox rejects two certificates with one issuer and serial number.
    wanted.serial_number = Some(clock::now().0.into());
    write(&files.certificate, &wanted.self_signed(key)?.pem())
}

fn write(path: &Path, text: &str) -> Result<(), TlsError> {
    write_durably(path, text.as_bytes()).map_err(|cause| TlsError::Write { path: path.to_owned(), cause })
}

fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    fs::read(path).map_err(|cause| TlsError::Read { path: path.to_owned(), cause })
}

fn modified(files: &Files) -> [Option<SystemTime>; 2] {
    [&files.certificate, &files.key].map(|path| fs::metadata(path).and_then(|file| file.modified()).ok())
}

fn load(files: &Files) -> Result<Present, TlsError> {
    let modified = modified(files);
    let chain = certificate::chain(&read(&files.certificate)?);
    let chain = chain.map_err(|cause| TlsError::Certificate { path: files.certificate.clone(), cause })?;
    let certificate = chain[0].clone();
    let key = certificate::with_key(chain, &read(&files.key)?);
    let key = key.map_err(|cause| TlsError::Key { path: files.key.clone(), cause })?;
    let mut config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("ring supports the default versions")
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(key)));
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Present { config: Arc::new(config), certificate, modified })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(dir: &tempfile::TempDir) -> Files {
        Files { certificate: dir.path().join("crt"), key: dir.path().join("key") }
    }

    /// The hash of the node's certificate for these names.
    fn own(files: &Files, names: &[&str]) -> Result<[u8; 32], TlsError> {
        Tls::own(files.clone(), names.iter().map(|name| (*name).to_owned()).collect()).map(|tls| tls.acceptor().1)
    }

    /// Writes a user's certificate that ends in `year`.
    fn provide(files: &Files, year: i32) {
        let (key, mut wanted) = (KeyPair::generate().unwrap(), CertificateParams::new(["shop".to_owned()]).unwrap());
        wanted.distinguished_name.push(DnType::CommonName, "shop");
        wanted.not_after = rcgen::date_time_ymd(year, 1, 1);
        fs::write(&files.key, key.serialize_pem()).unwrap();
        fs::write(&files.certificate, wanted.self_signed(&key).unwrap().pem()).unwrap();
    }

    #[test]
    fn the_node_keeps_its_own_certificate() {
        let dir = tempfile::tempdir().unwrap();
        let (files, names) = (files(&dir), ["n1", "Host_1", "not a näme", "127.0.0.1", "::1"]);
        let first = own(&files, &names).unwrap();
        assert_eq!(own(&files, &names).unwrap(), first);
        assert_eq!(own(&files, &["n1"]).unwrap(), first);
        assert!(!fs::read_to_string(&files.certificate).unwrap().contains("PRIVATE"));
        fs::remove_file(&files.certificate).unwrap();
        assert_ne!(own(&files, &names).unwrap(), first);
        fs::write(&files.certificate, "nonsense").unwrap();
        assert!(matches!(own(&files, &names), Err(TlsError::Certificate { .. })));
    }

    #[test]
    fn a_new_name_replaces_the_nodes_certificate_but_not_a_users() {
        let dir = tempfile::tempdir().unwrap();
        let files = files(&dir);
        let (first, key) = (own(&files, &["n1"]).unwrap(), fs::read(&files.key).unwrap());
        assert_ne!(own(&files, &["n1", "10.0.0.1"]).unwrap(), first);
        assert_eq!(fs::read(&files.key).unwrap(), key);
        provide(&files, 4000);
        let provided = fs::read(&files.certificate).unwrap();
        own(&files, &["n1"]).unwrap();
        assert_eq!(fs::read(&files.certificate).unwrap(), provided);
    }

    #[test]
    fn problems_last_until_the_files_are_good() {
        let dir = tempfile::tempdir().unwrap();
        let files = files(&dir);
        provide(&files, 2020);
        let tls = Tls::given(files.clone()).unwrap();
        let problems = || {
            tls.look();
            tls.problems().borrow().iter().map(|problem| problem.message.clone()).collect::<Vec<_>>()
        };
        assert!(matches!(&problems()[..], [one] if one.contains("has expired") && one.contains("2020-01-01")));
        fs::remove_file(&files.key).unwrap();
        assert!(problems()[0].contains("cannot be reloaded"));
        provide(&files, 4000);
        // The files may have been written within one tick of the file system's clock.
        fs::File::open(&files.key).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        assert!(problems().is_empty());
    }
}
