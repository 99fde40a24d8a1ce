//! Encrypts secrets for export, with a passphrase or to age keys. Shell over `age`, which uses randomness.
//!
//! The result is an age file, which the `age` command can also decrypt.

#![allow(deprecated, reason = "people have X25519 keys, beside the hybrid ones that age recommends")]

use std::io::{Read, Write};

use age::secrecy::{ExposeSecret, SecretString};
use age::{pq, scrypt, x25519};
use parking_lot::Mutex;
use zeroize::Zeroizing;

use narun_core::permanent;
use narun_core::shell_error::ShellError;

/// The scrypt work factor, log2(N), as in the `age` command. It takes 256 MiB for about a second. The library's default
/// depends on the current speed of the host.
const WORK_FACTOR: u8 = 18;

/// The highest work factor that is accepted, as in the `age` command. It takes 4 GiB.
const WORK_FACTOR_MAX: u8 = 22;

/// Held during an encryption, so that concurrent exports do not multiply the node's memory peak.
static ENCRYPTING: Mutex<()> = Mutex::new(());

/// How to encrypt.
pub enum Lock {
    /// With a passphrase.
    Passphrase(Zeroizing<String>),
    /// To these age public keys (`age1…`).
    Recipients(Vec<String>),
}

/// How to decrypt.
pub enum Key {
    Passphrase(Zeroizing<String>),
    /// The text of an identity file, as `age-keygen` writes it.
    Identities(Zeroizing<String>),
}

/// Encrypts bytes. Fails if a recipient is invalid, or there is none.
pub fn lock(plain: &[u8], lock: &Lock) -> Result<Vec<u8>, ShellError> {
    let _turn = ENCRYPTING.lock();
    let recipients = match lock {
        Lock::Passphrase(passphrase) => {
            let passphrase = SecretString::from(passphrase.as_str().to_owned());
            let mut recipient = scrypt::Recipient::new(passphrase);
            recipient.set_work_factor(WORK_FACTOR);
            vec![Box::new(recipient) as Box<dyn age::Recipient>]
        }
        Lock::Recipients(texts) => texts.iter().map(|text| recipient(text.trim())).collect::<Result<_, _>>()?,
    };
    let encryptor = age::Encryptor::with_recipients(recipients.iter().map(|recipient| &**recipient));
    let mut sealed = Vec::new();
    let mut writer =
        encryptor.map_err(ShellError::permanent)?.wrap_output(&mut sealed).map_err(ShellError::permanent)?;
    writer.write_all(plain).and_then(|()| writer.finish().map(drop)).map_err(ShellError::permanent)?;
    Ok(sealed)
}

/// Generates a key. Returns the text of its identity file, and its public key.
pub fn generate() -> (Zeroizing<String>, String) {
    let identity = x25519::Identity::generate();
    (Zeroizing::new(format!("{}\n", identity.to_string().expose_secret())), identity.to_public().to_string())
}

fn recipient(text: &str) -> Result<Box<dyn age::Recipient>, ShellError> {
    match (text.parse::<x25519::Recipient>(), text.parse::<pq::Recipient>()) {
        (Ok(recipient), _) => Ok(Box::new(recipient)),
        (_, Ok(recipient)) => Ok(Box::new(recipient)),
        // Do not echo a private key in the error.
        _ if text.to_ascii_uppercase().starts_with("AGE-SECRET-KEY") => {
            Err(permanent!("a private key was given, but a public key starting with `age1` is expected"))
        }
        _ => Err(permanent!("invalid age public key `{text}`: expected a key such as `age1ql3z7hjy...`")),
    }
}

/// Whether the file is encrypted with a passphrase instead of to age keys.
pub fn wants_passphrase(sealed: &[u8]) -> bool {
    age::Decryptor::new_buffered(sealed).is_ok_and(|decryptor| decryptor.is_scrypt())
}

/// Decrypts bytes.
pub fn unlock(sealed: &[u8], key: &Key) -> Result<Zeroizing<Vec<u8>>, ShellError> {
    let decryptor = age::Decryptor::new_buffered(sealed).map_err(ShellError::permanent)?;
    let identities = match key {
        Key::Passphrase(_) if !decryptor.is_scrypt() => {
            return Err(permanent!("they are encrypted to an age key, not with a passphrase"));
        }
        Key::Identities(_) if decryptor.is_scrypt() => return Err(permanent!("they are encrypted with a passphrase")),
        Key::Passphrase(passphrase) => {
            let passphrase = SecretString::from(passphrase.as_str().to_owned());
            let mut identity = scrypt::Identity::new(passphrase);
            identity.set_max_work_factor(WORK_FACTOR_MAX);
            vec![Box::new(identity) as Box<dyn age::Identity>]
        }
        Key::Identities(text) => identities(text)?,
    };
    let decrypted = decryptor.decrypt(identities.iter().map(|identity| &**identity));
    let mut reader = decrypted.map_err(|error| match (error, key) {
        (age::DecryptError::NoMatchingKeys, _) => "the key does not match".to_owned(),
        (age::DecryptError::DecryptionFailed, Key::Passphrase(_)) => "the passphrase is wrong".to_owned(),
        (error, _) => error.to_string(),
    })?;
    let mut plain = Zeroizing::new(Vec::with_capacity(sealed.len()));
    reader.read_to_end(&mut plain).map_err(|error| permanent!("they are corrupt: {error}"))?;
    Ok(plain)
}

fn identities(text: &str) -> Result<Vec<Box<dyn age::Identity>>, ShellError> {
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    let identity = |line: &str| match (line.parse::<x25519::Identity>(), line.parse::<pq::Identity>()) {
        (Ok(identity), _) => Ok(Box::new(identity) as Box<dyn age::Identity>),
        (_, Ok(identity)) => Ok(Box::new(identity) as Box<dyn age::Identity>),
        (Err(_), Err(_)) => Err(permanent!("the file is not an identity file from `age-keygen`")),
    };
    let found: Vec<_> = lines.map(identity).collect::<Result<_, _>>()?;
    if found.is_empty() { Err(permanent!("the file contains no key")) } else { Ok(found) }
}

#[cfg(test)]
mod tests {
    use age::secrecy::ExposeSecret;

    use super::*;

    fn text(text: &str) -> Zeroizing<String> {
        text.to_owned().into()
    }

    #[test]
    fn only_the_right_key_opens_it() {
        let mine = x25519::Identity::generate();
        let file = format!("# my key\n{}\n", mine.to_string().expose_secret());
        let other = x25519::Identity::generate().to_string().expose_secret().to_owned();
        let sealed = lock(b"hello", &Lock::Recipients(vec![mine.to_public().to_string()])).unwrap();
        assert_eq!(&**unlock(&sealed, &Key::Identities(text(&file))).unwrap(), b"hello");
        for (key, said) in [
            (Key::Identities(text(&other)), "does not match"),
            (Key::Identities(text("")), "no key"),
            (Key::Identities(text("hunter2")), "not an identity file"),
            (Key::Passphrase(text("x")), "to an age key"),
        ] {
            let error = unlock(&sealed, &key).unwrap_err();
            assert!(error.to_string().contains(said), "{error}");
        }
        assert!(lock(b"x", &Lock::Recipients(vec!["ssh-ed25519 AAAA".into()])).is_err());
        let private = mine.to_string().expose_secret().to_owned();
        let error = lock(b"x", &Lock::Recipients(vec![private.clone()])).unwrap_err();
        assert!(
            error.to_string().contains("a private key was given") && !error.to_string().contains(&private),
            "{error}"
        );
        assert!(lock(b"x", &Lock::Recipients(vec![])).is_err());
    }

    #[test]
    fn a_passphrase_opens_it() {
        let sealed = lock(b"hello", &Lock::Passphrase(text("correct horse"))).unwrap();
        let header = String::from_utf8_lossy(&sealed).lines().nth(1).unwrap().to_owned();
        assert!(header.starts_with("-> scrypt ") && header.ends_with(" 18"), "{header}");
        assert_eq!(&**unlock(&sealed, &Key::Passphrase(text("correct horse"))).unwrap(), b"hello");
        assert_eq!(
            unlock(&sealed, &Key::Passphrase(text("wrong"))).unwrap_err().to_string(),
            "the passphrase is wrong"
        );
    }
}
