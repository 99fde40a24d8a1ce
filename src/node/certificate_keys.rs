//! Decrypts the keys of the certificates that the proxy serves, and the passwords of its routes. Shell.

use std::collections::BTreeMap;

use narun_core::ids::SecretName;
use narun_core::secret_value::SecretValue;
use narun_core::traffic::Certificate;
use narun_crdt::certificate::task::{Sealed, Served};
use narun_secrets::vault::Vault;

/// The keys in use, by ciphertext. Every challenge resends all certificates, which must not decrypt them all again.
#[derive(Debug, Default)]
pub struct Keyring(BTreeMap<Vec<u8>, SecretValue>);

impl Keyring {
    /// Returns the certificates with their keys. A key that cannot be decrypted is logged and left out.
    pub fn open(&mut self, vault: &Vault, served: &[Served]) -> Vec<Certificate> {
        let mut before = std::mem::take(&mut self.0);
        let mut certificates = Vec::with_capacity(served.len());
        for Served { hosts, chain, key } in served {
            let known = before.remove(&key.bytes).or_else(|| self.0.get(&key.bytes).cloned());
            match known.map_or_else(|| vault.open(key.name.as_str(), key.version, &key.bytes), Ok) {
                Ok(value) => {
                    let pem = SecretValue::new([chain.as_bytes(), value.expose()].concat());
                    certificates.push(Certificate { hosts: hosts.clone(), pem });
                    self.0.insert(key.bytes.clone(), value);
                }
                Err(error) => tracing::error!(?hosts, %error, "cannot decrypt the key of a certificate"),
            }
        }
        certificates
    }
}

/// A secret that cannot be decrypted is left out, and the proxy then refuses every request for its routes.
pub(crate) fn passwords(vault: &Vault, sealed: &[Sealed]) -> BTreeMap<SecretName, SecretValue> {
    let open = |Sealed { name, version, bytes }: &Sealed| {
        Some((name.clone(), vault.open(name.as_str(), *version, bytes).ok()?))
    };
    sealed.iter().filter_map(open).collect()
}
