//! This node's identity: an ed25519 key that lasts as long as its data directory. Shell.
//!
//! The key is drawn from the system's random source at the first start and never changes. Anyone who reads the file can
//! impersonate the node, so it is created with mode 0600 and rejected if others can read it. The file is written under
//! a temporary name and renamed, so it is never seen half written.

pub mod tls;

use std::fmt;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use libp2p_identity::{Keypair, PublicKey, ed25519};

use narun_core::ids::NodeKey;
use narun_core::secret_value::SecretValue;
use narun_crdt_core::admission::Signatures;
use narun_folders::durable::write_durably;

/// The format version, which is the first byte of the file.
const VERSION: u8 = 1;

/// The file holds the version, the secret, and the first bytes of the secret's hash as a checksum.
const FILE_LEN: usize = 1 + 32 + CHECK_LEN;
const CHECK_LEN: usize = 4;

/// A node's key pair.
#[derive(Clone)]
pub struct Identity {
    keypair: Keypair,
    key: NodeKey,
}

/// Why the identity cannot be loaded or created.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The file exists but cannot be read.
    #[error("cannot read the node's key `{}`: {cause}", path.display())]
    Read { path: PathBuf, cause: io::Error },
    /// The file cannot be created.
    #[error("cannot create the node's key `{}`: {cause}", path.display())]
    Create { path: PathBuf, cause: io::Error },
    /// Users other than the owner can access the file.
    #[error(
        "the node's key `{}` has mode {mode:04o}: other users can read it and impersonate this node\nhint: if it has not been leaked, run `chmod 600 {}`",
        path.display(),
        path.display()
    )]
    Open {
        path: PathBuf,
        /// The permission bits.
        mode: u32,
    },
    /// The file does not hold a key.
    #[error(
        "the node's key `{}` is corrupt: {found}\nhint: restore it from a backup, or start with a new data directory and join again",
        path.display()
    )]
    Damaged {
        path: PathBuf,
        /// What is wrong with the file.
        found: String,
    },
}

impl Identity {
    /// Reads the key at `path`, or generates one and stores it durably. Never modifies an existing file.
    pub fn load_or_create(path: &Path) -> Result<Self, IdentityError> {
        match fs::metadata(path) {
            Ok(metadata) => Self::load(path, metadata.mode() & 0o777),
            Err(cause) if cause.kind() == io::ErrorKind::NotFound => Self::create(path),
            Err(cause) => Err(IdentityError::Read { path: path.to_owned(), cause }),
        }
    }

    /// Generates an identity that is not stored, for temporary use or tests.
    pub fn generate() -> Self {
        Self::of(ed25519::Keypair::generate())
    }

    /// The seed of the key with which this node's proxy authenticates. The node's key cannot be computed from it.
    pub fn proxy_seed(&self) -> SecretValue {
        let pair = self.keypair.clone().try_into_ed25519().expect("an identity is an ed25519 key");
        SecretValue::new(blake3::derive_key("narun 0.13 proxy key", pair.secret().as_ref()).to_vec())
    }

    /// The identity with this seed. Returns `None` unless the seed has 32 bytes.
    pub fn from_seed(seed: &SecretValue) -> Option<Self> {
        // The constructor wipes the copy.
        let secret = ed25519::SecretKey::try_from_bytes(seed.expose().to_vec()).ok()?;
        Some(Self::of(secret.into()))
    }

    /// The public key.
    pub fn key(&self) -> NodeKey {
        self.key
    }

    /// The key pair, for the handshake.
    pub fn keypair(&self) -> &Keypair {
        &self.keypair
    }

    fn of(pair: ed25519::Keypair) -> Self {
        let key = NodeKey(pair.public().to_bytes());
        Self { keypair: Keypair::from(pair), key }
    }

    fn load(path: &Path, mode: u32) -> Result<Self, IdentityError> {
        if mode & 0o077 != 0 {
            return Err(IdentityError::Open { path: path.to_owned(), mode });
        }
        let mut bytes = fs::read(path).map_err(|cause| IdentityError::Read { path: path.to_owned(), cause })?;
        let read = decode(&mut bytes);
        bytes.fill(0);
        read.map(Self::of).map_err(|found| IdentityError::Damaged { path: path.to_owned(), found })
    }

    fn create(path: &Path) -> Result<Self, IdentityError> {
        let pair = ed25519::Keypair::generate();
        let mut bytes = encode(&pair);
        let written = write_durably(path, &bytes);
        bytes.fill(0);
        written.map_err(|cause| IdentityError::Create { path: path.to_owned(), cause })?;
        Ok(Self::of(pair))
    }
}

impl Signatures for Identity {
    fn key(&self) -> NodeKey {
        self.key
    }

    fn sign(&self, bytes: &[u8]) -> Vec<u8> {
        self.keypair.sign(bytes).expect("an ed25519 key in memory can always sign")
    }

    fn verify(&self, key: &NodeKey, bytes: &[u8], signature: &[u8]) -> bool {
        // Not every 32 bytes are a point on the curve; such a key verifies nothing.
        ed25519::PublicKey::try_from_bytes(&key.0).is_ok_and(|public| PublicKey::from(public).verify(bytes, signature))
    }
}

/// Never shows the secret key.
impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Identity({})", self.key.short())
    }
}

fn encode(pair: &ed25519::Keypair) -> [u8; FILE_LEN] {
    let secret = pair.secret();
    let mut bytes = [0; FILE_LEN];
    bytes[0] = VERSION;
    bytes[1..33].copy_from_slice(secret.as_ref());
    bytes[33..].copy_from_slice(&blake3::hash(secret.as_ref()).as_bytes()[..CHECK_LEN]);
    bytes
}

fn decode(bytes: &mut [u8]) -> Result<ed25519::Keypair, String> {
    if bytes.first().is_some_and(|version| *version > VERSION) {
        return Err(format!("its format {} is newer than this version of narun", bytes[0]));
    }
    if bytes.len() != FILE_LEN || bytes[0] != VERSION {
        return Err(format!("it is {} bytes long; expected {FILE_LEN}", bytes.len()));
    }
    let (secret, check) = bytes[1..].split_at_mut(32);
    if blake3::hash(secret).as_bytes()[..CHECK_LEN] != *check {
        return Err("its checksum does not match".to_owned());
    }
    let secret = ed25519::SecretKey::try_from_bytes(secret).map_err(|cause| cause.to_string())?;
    Ok(ed25519::Keypair::from(secret))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().mode() & 0o777
    }

    #[test]
    fn an_identity_is_made_once_and_kept() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("identity.key");
        let first = Identity::load_or_create(&path).unwrap();
        let second = Identity::load_or_create(&path).unwrap();
        assert_eq!(first.key(), second.key());
        assert_eq!(mode(&path), 0o600);
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1, "nothing unfinished is left");
        assert_ne!(Identity::generate().key(), first.key());
    }

    #[test]
    fn a_start_that_was_cut_short_does_not_hinder_the_next() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("identity.key");
        fs::write(path.with_extension("new"), b"half").unwrap();
        Identity::load_or_create(&path).unwrap();
        assert!(!path.with_extension("new").exists());
    }

    #[test]
    fn a_key_that_others_can_read_is_refused_with_the_remedy() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("identity.key");
        Identity::load_or_create(&path).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        let error = Identity::load_or_create(&path).unwrap_err();
        assert!(matches!(error, IdentityError::Open { mode: 0o644, .. }), "{error}");
        assert!(error.to_string().contains("0644") && error.to_string().contains("chmod 600"), "{error}");
    }

    #[test]
    fn every_damaged_key_is_refused_and_left_alone() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("identity.key");
        Identity::load_or_create(&path).unwrap();
        let good = fs::read(&path).unwrap();
        let mut bad = vec![Vec::new(), good[..20].to_vec(), [good.clone(), vec![0]].concat()];
        for at in 0..good.len() {
            let mut flipped = good.clone();
            flipped[at] ^= 0x40;
            bad.push(flipped);
        }
        for bytes in bad {
            fs::write(&path, &bytes).unwrap();
            let error = Identity::load_or_create(&path).unwrap_err();
            assert!(matches!(error, IdentityError::Damaged { .. }), "{error}");
            assert_eq!(fs::read(&path).unwrap(), bytes);
        }
    }

    #[test]
    fn a_folder_that_is_not_there_is_named() {
        let folder = tempfile::tempdir().unwrap();
        let error = Identity::load_or_create(&folder.path().join("no/identity.key")).unwrap_err();
        assert!(error.to_string().contains("no/identity.key"), "{error}");
    }

    #[test]
    fn a_signature_holds_for_its_bytes_and_its_signer_only() {
        let (one, two) = (Identity::generate(), Identity::generate());
        let signature = one.sign(b"hello");
        assert!(two.verify(&one.key(), b"hello", &signature));
        assert!(!two.verify(&one.key(), b"hullo", &signature));
        assert!(!two.verify(&two.key(), b"hello", &signature));
        assert!(!two.verify(&one.key(), b"hello", &signature[1..]));
        assert!(!two.verify(&NodeKey([0xff; 32]), b"hello", &signature));
    }

    #[test]
    fn the_secret_does_not_show_in_debug_output() {
        let one = Identity::generate();
        assert_eq!(format!("{one:?}"), format!("Identity({})", one.key().short()));
    }
}
