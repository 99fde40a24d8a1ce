//! Encrypts secrets for nodes, and manages a node's key. Shell.
//!
//! An encrypted secret is an [age](https://age-encryption.org/v1) file: the content is encrypted with a file key, which
//! is wrapped for each reader. The plaintext contains the name and version as well as the value, so one secret cannot
//! be substituted for another, nor an old value for a new one.
//!
//! Nodes have X25519 keys. Hybrid post-quantum keys take 1.6 KB per reader instead of 0.1 KB, so each version of a
//! secret for 1,000 nodes would take 1.6 MB in the catalog. Connections between nodes also use X25519.

#![allow(deprecated, reason = "age recommends hybrid keys instead; see above")]

use std::fmt;
use std::fs;
use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use age::secrecy::ExposeSecret;
use age::x25519;
use zeroize::Zeroizing;

use narun_core::permanent;
use narun_core::secret_value::SecretValue;
use narun_core::shell_error::ShellError;
use narun_folders::durable::write_durably;

/// The key with which a node decrypts secrets.
pub struct Vault {
    identity: x25519::Identity,
    recipient: String,
}

/// Why the key cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum VaultError {
    /// The file cannot be read.
    #[error("cannot read the node's key for secrets `{}`: {cause}", path.display())]
    Read { path: PathBuf, cause: io::Error },
    /// The file cannot be created.
    #[error("cannot create the node's key for secrets `{}`: {cause}", path.display())]
    Create { path: PathBuf, cause: io::Error },
    /// Users other than the owner can access the file.
    #[error(
        "the node's key for secrets `{}` has mode {mode:04o}: other users can read it and decrypt all secrets of this node\nhint: if the key has not been exposed, \
         run `chmod 600 {}`; otherwise delete it and change the secrets of this node",
        path.display(),
        path.display()
    )]
    Open { path: PathBuf, mode: u32 },
    /// The file does not contain a key.
    #[error(
        "the node's key for secrets `{}` is corrupt\nhint: restore it from a backup, or delete it: other nodes will re-encrypt the secrets for this node",
        .0.display()
    )]
    Damaged(PathBuf),
}

/// Why a secret cannot be decrypted.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum OpenError {
    /// The secret was encrypted for other nodes, or is corrupt.
    #[error("it is not encrypted for this node, or is corrupt")]
    Sealed,
    /// The plaintext belongs to another secret or version.
    #[error("the stored value belongs to another secret (`{name}`, version {version})")]
    Other { name: String, version: u32 },
}

/// The plaintext.
#[derive(minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
struct Content {
    #[n(0)]
    name: String,
    #[n(1)]
    version: u32,
    #[n(2)]
    value: SecretValue,
}

impl Vault {
    /// Reads the key at `path`, or creates one there.
    pub fn load_or_create(path: &Path) -> Result<Self, VaultError> {
        let read = |cause| VaultError::Read { path: path.to_owned(), cause };
        let mode = match fs::metadata(path) {
            Ok(metadata) => metadata.mode() & 0o777,
            Err(cause) if cause.kind() == io::ErrorKind::NotFound => return Self::create(path),
            Err(cause) => return Err(read(cause)),
        };
        if mode & 0o077 != 0 {
            return Err(VaultError::Open { path: path.to_owned(), mode });
        }
        let text = Zeroizing::new(fs::read_to_string(path).map_err(read)?);
        // `age-keygen` writes comments above the key.
        let key = text.lines().map(str::trim).find(|line| !line.is_empty() && !line.starts_with('#'));
        let identity = key.and_then(|key| key.parse::<x25519::Identity>().ok());
        identity.map(Self::of).ok_or_else(|| VaultError::Damaged(path.to_owned()))
    }

    /// A new key in memory.
    pub fn generate() -> Self {
        Self::of(x25519::Identity::generate())
    }

    /// The private key, for one that encrypts large content and is itself stored as a secret.
    pub fn to_key(&self) -> SecretValue {
        SecretValue::new(self.identity.to_string().expose_secret().as_bytes().to_vec())
    }

    /// The reverse of [`Vault::to_key`].
    pub fn of_key(key: &SecretValue) -> Option<Self> {
        str::from_utf8(key.expose()).ok()?.parse::<x25519::Identity>().ok().map(Self::of)
    }

    /// The public key.
    pub fn recipient(&self) -> &str {
        &self.recipient
    }

    /// Decrypts a secret.
    pub fn open(&self, name: &str, version: u32, sealed: &[u8]) -> Result<SecretValue, OpenError> {
        let decryptor = age::Decryptor::new_buffered(sealed).map_err(|_| OpenError::Sealed)?;
        let mut reader =
            decryptor.decrypt(std::iter::once(&self.identity as &dyn age::Identity)).map_err(|_| OpenError::Sealed)?;
        // Allocate the full size up front: a growing vector leaves copies of the secret in memory.
        let mut plain = Zeroizing::new(Vec::with_capacity(sealed.len()));
        reader.read_to_end(&mut plain).map_err(|_| OpenError::Sealed)?;
        let content: Content = minicbor::decode(&plain).map_err(|_| OpenError::Sealed)?;
        match content.name == name && content.version == version {
            true => Ok(content.value),
            false => Err(OpenError::Other { name: content.name, version: content.version }),
        }
    }

    fn of(identity: x25519::Identity) -> Self {
        Self { recipient: identity.to_public().to_string(), identity }
    }

    fn create(path: &Path) -> Result<Self, VaultError> {
        let identity = x25519::Identity::generate();
        let text = Zeroizing::new(format!("{}\n", identity.to_string().expose_secret()));
        write_durably(path, text.as_bytes()).map_err(|cause| VaultError::Create { path: path.to_owned(), cause })?;
        Ok(Self::of(identity))
    }
}

impl fmt::Debug for Vault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Vault({})", self.recipient)
    }
}

/// Encrypts a secret to these public keys. Fails if a key is invalid or the list is empty.
pub fn seal<'a>(
    name: &str,
    version: u32,
    value: &SecretValue,
    readers: impl IntoIterator<Item = &'a str>,
) -> Result<Vec<u8>, ShellError> {
    let keys = readers.into_iter().map(|text| {
        text.parse::<x25519::Recipient>().map_err(|error| permanent!("invalid public key `{text}`: {error}"))
    });
    let keys = keys.collect::<Result<Vec<_>, _>>()?;
    let encryptor = age::Encryptor::with_recipients(keys.iter().map(|key| key as &dyn age::Recipient))
        .map_err(ShellError::permanent)?;
    let content = Content { name: name.to_owned(), version, value: value.clone() };
    let mut plain = Zeroizing::new(Vec::with_capacity(value.expose().len() + name.len() + 32));
    minicbor::encode(&content, &mut *plain).map_err(ShellError::permanent)?;
    let mut sealed = Vec::new();
    let mut writer = encryptor.wrap_output(&mut sealed).map_err(ShellError::permanent)?;
    writer.write_all(&plain).and_then(|()| writer.finish().map(drop)).map_err(ShellError::permanent)?;
    Ok(sealed)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn value(text: &str) -> SecretValue {
        SecretValue::new(text.as_bytes().to_vec())
    }

    #[test]
    fn only_readers_open_it_and_only_as_what_it_is() {
        let (one, two, other) = (Vault::generate(), Vault::generate(), Vault::generate());
        let sealed = seal("db", 3, &value("hunter2"), [one.recipient(), two.recipient()]).unwrap();
        assert!(!sealed.windows(7).any(|part| part == b"hunter2"));
        for reader in [&one, &two] {
            assert_eq!(reader.open("db", 3, &sealed), Ok(value("hunter2")));
        }
        assert_eq!(other.open("db", 3, &sealed), Err(OpenError::Sealed));
        let stored = || OpenError::Other { name: "db".into(), version: 3 };
        assert_eq!(one.open("db", 4, &sealed), Err(stored()), "an old one for a new one");
        assert_eq!(one.open("admin", 3, &sealed), Err(stored()), "one for another");
        assert!(seal("db", 1, &value("x"), []).is_err());
        assert!(seal("db", 1, &value("x"), ["age1nonsense"]).is_err());
    }

    #[test]
    fn what_was_changed_or_cut_is_refused() {
        let vault = Vault::generate();
        let sealed = seal("db", 1, &value("hunter2"), [vault.recipient()]).unwrap();
        for at in 0..sealed.len() {
            assert_eq!(vault.open("db", 1, &sealed[..at]), Err(OpenError::Sealed), "cut at {at}");
            let mut changed = sealed.clone();
            changed[at] ^= 1;
            assert!(vault.open("db", 1, &changed).is_err(), "changed at {at}");
        }
    }

    #[test]
    fn a_key_is_made_once_and_refused_where_others_could_read_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("secrets.key");
        let first = Vault::load_or_create(&path).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
        assert_eq!(Vault::load_or_create(&path).unwrap().recipient(), first.recipient());
        let text = fs::read_to_string(&path).unwrap();
        assert!(text.starts_with("AGE-SECRET-KEY-1"), "as age itself reads it");
        fs::write(&path, format!("# created: today\n\n{text}")).unwrap();
        assert_eq!(Vault::load_or_create(&path).unwrap().recipient(), first.recipient());
        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
        assert!(matches!(Vault::load_or_create(&path), Err(VaultError::Open { mode: 0o640, .. })));
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        fs::write(&path, &text[..20]).unwrap();
        assert!(matches!(Vault::load_or_create(&path), Err(VaultError::Damaged(_))));
    }
}
