//! Reads certificates and keys in PEM format, as users save them. Pure: no error contains any part of the input.
//!
//! The sections may come in any order, with any text between them, indented, with any line ends, or in UTF-16.

use std::net::IpAddr;

use data_encoding::{BASE64, HEXLOWER};
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use zeroize::Zeroizing;

use narun_core::secret_value::SecretValue;
use narun_crdt::certificate::{Description, one_line};

use crate::wall;

const CERTIFICATE: &str = "CERTIFICATE";

/// The bytes per line of a section (RFC 7468).
const LINE_LEN: usize = 48;

/// A certificate with its chain and its key.
#[derive(Debug)]
pub struct Bundle {
    /// The server's certificate, and then the issuer of each.
    pub chain: String,
    pub key: SecretValue,
    /// DNS names in lower case, and IP addresses.
    pub names: Vec<String>,
    pub description: Description,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PemError {
    #[error("a PEM section is truncated or is not valid base64")]
    Damaged,
    #[error("there is no certificate in PEM format (`-----BEGIN CERTIFICATE-----`)")]
    NoCertificate,
    #[error("a certificate is not valid X.509 of version 3")]
    InvalidCertificate,
    #[error("there is no private key; expected the certificate chain and its key in one file")]
    NoKey,
    #[error("the private key is encrypted; `openssl pkey -in FILE` prints it without the passphrase")]
    EncryptedKey,
    #[error("unsupported private key; expected RSA with 2048 to 4096 bits, ECDSA with P-256 or P-384, or Ed25519")]
    UnsupportedKey,
    #[error("the private key does not belong to the certificate")]
    OtherKey,
}

struct Section {
    label: String,
    der: Zeroizing<Vec<u8>>,
}

impl Bundle {
    pub fn read(bytes: &[u8]) -> Result<Self, PemError> {
        let ders = certificates(bytes)?;
        let mut all = ders.iter().map(|der| Ok((der, parse(der)?))).collect::<Result<Vec<_>, PemError>>()?;
        let sections = sections(bytes)?;
        let section = sections.iter().find(|section| section.label.ends_with("PRIVATE KEY")).ok_or(PemError::NoKey)?;
        let key = PrivateKeyDer::try_from(&section.der[..]).map_err(|_| PemError::UnsupportedKey)?;
        let signer = any_supported_type(&key).map_err(|_| PemError::UnsupportedKey)?;
        let public = signer.public_key().ok_or(PemError::UnsupportedKey)?.to_vec();

        let own = (0..all.len()).filter(|at| all[*at].1.public_key().raw == public);
        let newest = own.max_by_key(|at| all[*at].1.validity().not_after.timestamp()).ok_or(PemError::OtherKey)?;
        let mut chain = vec![all.remove(newest)];
        while let Some(at) = all.iter().position(|(_, next)| chain.last().is_some_and(|(_, it)| signed(next, it))) {
            chain.push(all.remove(at));
        }
        let (der, leaf) = &chain[0];
        // The proxy's TLS library is stricter than the parser.
        let certified = CertifiedKey::new(vec![CertificateDer::clone(der)], signer);
        certified.keys_match().map_err(|_| PemError::InvalidCertificate)?;
        let label = match key {
            PrivateKeyDer::Pkcs1(_) => "RSA PRIVATE KEY",
            PrivateKeyDer::Sec1(_) => "EC PRIVATE KEY",
            _ => "PRIVATE KEY",
        };
        Ok(Self {
            key: SecretValue::new(encoded(label, &section.der).into_bytes()),
            names: names(leaf),
            description: description(leaf),
            chain: chain.iter().map(|(der, _)| encoded(CERTIFICATE, der)).collect(),
        })
    }
}

/// All certificates of a file, in order. There is at least one.
pub fn certificates(bytes: &[u8]) -> Result<Vec<CertificateDer<'static>>, PemError> {
    let sections = sections(bytes)?.into_iter().filter(|section| section.label == CERTIFICATE);
    let found: Vec<CertificateDer<'static>> = sections.map(|section| section.der.to_vec().into()).collect();
    found.iter().try_for_each(|der| parse(der).map(drop))?;
    if found.is_empty() { Err(PemError::NoCertificate) } else { Ok(found) }
}

/// The certificates of a file, without anything else that it contains, such as a key.
pub fn only_certificates(bytes: &[u8]) -> Result<String, PemError> {
    Ok(certificates(bytes)?.iter().map(|der| encoded(CERTIFICATE, der)).collect())
}

fn sections(bytes: &[u8]) -> Result<Vec<Section>, PemError> {
    // This also removes byte order marks and the upper halves of UTF-16.
    let mut text = Zeroizing::new(String::with_capacity(bytes.len()));
    text.extend(bytes.iter().filter(|byte| matches!(byte, b' '..=b'~')).map(|byte| char::from(*byte)));
    let section = |rest: &str| {
        let (label, rest) = rest.split_once("-----").ok_or(PemError::Damaged)?;
        let (body, _) = rest.split_once("-----END").ok_or(PemError::Damaged)?;
        if label.starts_with("ENCRYPTED") || body.contains("Proc-Type:") {
            return Err(PemError::EncryptedKey);
        }
        // JSON and `.env` files escape their line ends.
        let mut digits = Zeroizing::new(String::with_capacity(body.len()));
        digits.extend(body.split("\\n").flat_map(|line| line.split("\\r")).flat_map(|line| line.split(' ')));
        let der = BASE64.decode(digits.as_bytes()).map_err(|_| PemError::Damaged)?;
        Ok(Section { label: label.to_owned(), der: Zeroizing::new(der) })
    };
    text.split("-----BEGIN ").skip(1).map(section).collect()
}

fn encoded(label: &str, der: &[u8]) -> String {
    // Allocate the full size up front: a growing string leaves copies of a key in memory.
    let mut text = String::with_capacity(2 * der.len() + 2 * label.len() + 40);
    text.extend(["-----BEGIN ", label, "-----\n"]);
    for line in der.chunks(LINE_LEN) {
        BASE64.encode_append(line, &mut text);
        text.push('\n');
    }
    text.extend(["-----END ", label, "-----\n"]);
    text
}

fn parse(der: &[u8]) -> Result<X509Certificate<'_>, PemError> {
    x509_parser::parse_x509_certificate(der).map(|(_, parsed)| parsed).map_err(|_| PemError::InvalidCertificate)
}

/// Whether `certificate` names `issuer` as its issuer, and is not self-signed.
fn signed(issuer: &X509Certificate<'_>, certificate: &X509Certificate<'_>) -> bool {
    let named = certificate.issuer().as_raw();
    issuer.subject().as_raw() == named && certificate.subject().as_raw() != named
}

/// The alternative names. Clients ignore the common name.
fn names(certificate: &X509Certificate<'_>) -> Vec<String> {
    let extension = certificate.subject_alternative_name().ok().flatten();
    let name = |name: &GeneralName<'_>| match name {
        GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
            v4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from)).ok().map(|address| address.to_string())
        }
        _ => None,
    };
    extension.iter().flat_map(|extension| &extension.value.general_names).filter_map(name).collect()
}

fn description(certificate: &X509Certificate<'_>) -> Description {
    let issuer = certificate.issuer();
    let name = issuer.iter_common_name().find_map(|name| name.as_str().ok());
    Description {
        issuer: one_line(&name.map_or_else(|| issuer.to_string(), str::to_owned)),
        serial: one_line(&HEXLOWER.encode(&certificate.tbs_certificate.serial.to_bytes_be())),
        not_before: wall(certificate.validity().not_before.timestamp()),
        not_after: wall(certificate.validity().not_after.timestamp()),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};

    use super::*;

    /// A server's certificate, its issuer's certificate, and its key.
    fn parts() -> [String; 3] {
        let mut ca = CertificateParams::new([]).unwrap();
        ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        ca.distinguished_name.push(DnType::CommonName, "Test\nCA");
        let (ca_key, key) = (KeyPair::generate().unwrap(), KeyPair::generate().unwrap());
        let root = ca.self_signed(&ca_key).unwrap().pem();
        let leaf = CertificateParams::new(["Shop.test", "*.shop.test", "::1"].map(String::from)).unwrap();
        [leaf.signed_by(&key, &Issuer::new(ca, ca_key)).unwrap().pem(), root, key.serialize_pem()]
    }

    #[test]
    fn a_bundle_is_read_as_users_save_it() {
        let [leaf, root, key] = parts();
        let plain = format!("{leaf}{root}{key}");
        let utf16 = format!("\u{feff}{plain}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        let texts = [
            format!("{key}{root}{leaf}"),
            format!("\u{feff}{}", plain.replace('\n', "\r\n")),
            format!("Bag Attributes\n  name: größe\n{}{}{key}", leaf.trim_end(), root.trim_end()),
            plain.replace('\n', "\n    "),
            plain.replace('\n', "\\n"),
        ];
        for bytes in texts.map(String::into_bytes).into_iter().chain([utf16]) {
            let bundle = Bundle::read(&bytes).unwrap();
            assert_eq!((bundle.chain, bundle.key.expose()), (format!("{leaf}{root}"), key.as_bytes()));
            assert_eq!(bundle.names, ["shop.test", "*.shop.test", "::1"]);
            assert_eq!(bundle.description.issuer, "Test CA");
        }
        assert_eq!(only_certificates(format!("{key}{root}").as_bytes()), Ok(root));
    }

    #[test]
    fn each_mistake_is_named() {
        let ([leaf, root, key], [.., other_key]) = (parts(), parts());
        for (text, error) in [
            (key.clone(), PemError::NoCertificate),
            (format!("{leaf}{root}"), PemError::NoKey),
            (format!("{leaf}{other_key}"), PemError::OtherKey),
            (format!("{root}{key}"), PemError::OtherKey),
            (format!("{leaf}{}", &key[..100]), PemError::Damaged),
            (format!("{leaf}{}", key.replace("PRIVATE", "ENCRYPTED PRIVATE")), PemError::EncryptedKey),
            (format!("{leaf}{}", encoded("PRIVATE KEY", b"text")), PemError::UnsupportedKey),
            (format!("{}{key}", encoded(CERTIFICATE, b"text")), PemError::InvalidCertificate),
        ] {
            assert_eq!(Bundle::read(text.as_bytes()).unwrap_err(), error);
        }
    }

    proptest! {
        #[test]
        fn no_change_makes_reading_panic(at in any::<prop::sample::Index>(), byte in any::<u8>()) {
            let mut bytes = parts().concat().into_bytes();
            *at.get_mut(&mut bytes) = byte;
            let _ = Bundle::read(&bytes);
        }
    }
}
