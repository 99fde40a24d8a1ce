//! airunner's tokens: JSON Web Tokens signed with ES256 (RFC 7518, 3.4). A shell, because signing draws randomness.

use std::time::Duration;

use data_encoding::BASE64URL_NOPAD;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED, ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, UnparsedPublicKey};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{PrivateKeyDer, SubjectPublicKeyInfoDer};
use serde_json::{Value, json};

/// The DER encoding of a P-256 public key, up to its point (RFC 5480).
const PUBLIC_KEY_START: &[u8] =
    b"\x30\x59\x30\x13\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07\x03\x42\x00";

/// The DER encoding of a P-256 `EC PRIVATE KEY`, up to its scalar. Its point is at the end (RFC 5915).
const PRIVATE_KEY_START: &[u8] = b"\x30\x77\x02\x01\x01\x04\x20";

const SCALAR_LEN: usize = 32;
const POINT_LEN: usize = 65;

/// The key that tokens are checked against.
#[derive(Clone, Debug)]
pub struct PublicKey(Vec<u8>);

impl PublicKey {
    pub fn from_pem(pem: &str) -> Result<Self, &'static str> {
        let der = SubjectPublicKeyInfoDer::from_pem_slice(pem.trim().as_bytes()).ok();
        let point = der.as_ref().and_then(|der| der.strip_prefix(PUBLIC_KEY_START));
        point.map(|point| Self(point.to_vec())).ok_or("expected a P-256 `PUBLIC KEY` in PEM format")
    }

    /// Returns the subject of a valid token. `now` is the time since the Unix epoch.
    pub(super) fn verify(&self, token: &str, now: Duration) -> Result<String, &'static str> {
        let claims = self.claims(token).ok_or("invalid token")?;
        let now = now.as_secs_f64();
        match claims["exp"].as_f64() {
            None => Err("token missing exp"),
            Some(expires) if expires <= now => Err("token expired"),
            Some(_) if claims["nbf"].as_f64().is_some_and(|starts| starts > now) => Err("token is not valid yet"),
            Some(_) => Ok(claims["sub"].as_str().unwrap_or_default().to_owned()),
        }
    }

    fn claims(&self, token: &str) -> Option<Value> {
        let decode = |part: &str| BASE64URL_NOPAD.decode(part.as_bytes()).ok();
        let object = |part| serde_json::from_slice::<Value>(&decode(part)?).ok();
        let (signed, signature) = token.rsplit_once('.')?;
        UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, &self.0)
            .verify(signed.as_bytes(), &decode(signature)?)
            .ok()?;
        let (header, claims) = signed.split_once('.')?;
        object(header).filter(|header| header["alg"] == "ES256" && header["crit"].is_null()).and(object(claims))
    }
}

/// Signs a token with a private key in PEM format.
pub fn issue_token(pem: &str, subject: &str, now: Duration, ttl: Duration) -> Result<String, &'static str> {
    let (algorithm, random) = (&ECDSA_P256_SHA256_FIXED_SIGNING, SystemRandom::new());
    let key = match PrivateKeyDer::from_pem_slice(pem.trim().as_bytes()) {
        Ok(PrivateKeyDer::Pkcs8(key)) => EcdsaKeyPair::from_pkcs8(algorithm, key.secret_pkcs8_der(), &random).ok(),
        Ok(PrivateKeyDer::Sec1(key)) => key.secret_sec1_der().strip_prefix(PRIVATE_KEY_START).and_then(|rest| {
            let (scalar, point) = (rest.first_chunk::<SCALAR_LEN>()?, rest.last_chunk::<POINT_LEN>()?);
            EcdsaKeyPair::from_private_key_and_public_key(algorithm, scalar, point, &random).ok()
        }),
        _ => None,
    };
    let key = key.ok_or("expected a P-256 `EC PRIVATE KEY` or `PRIVATE KEY` in PEM format")?;
    let expires = now.saturating_add(ttl).as_secs();
    let claims = json!({ "iss": "airunner", "sub": subject, "exp": expires, "iat": now.as_secs() });
    let parts = [json!({ "alg": "ES256", "typ": "JWT" }), claims];
    let signed = parts.map(|part| BASE64URL_NOPAD.encode(part.to_string().as_bytes())).join(".");
    let signature = key.sign(&random, signed.as_bytes()).map_err(|_| "cannot generate random bytes")?;
    Ok(format!("{signed}.{}", BASE64URL_NOPAD.encode(signature.as_ref())))
}

#[cfg(test)]
mod tests {
    use rcgen::KeyPair;

    use super::*;

    #[test]
    fn only_an_intact_and_current_token_of_the_key_is_accepted() {
        let [own, other] = [(); 2].map(|()| KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap());
        let key = PublicKey::from_pem(&own.public_key_pem().replace('\n', "\r\n")).unwrap();
        let [now, ttl] = [1_000, 60].map(Duration::from_secs);
        let token = |pair: &KeyPair| issue_token(&pair.serialize_pem(), "me", now, ttl).unwrap();
        let good = token(&own);
        assert_eq!(key.verify(&good, now).unwrap(), "me");
        assert_eq!(key.verify(&good, now + ttl), Err("token expired"));
        assert_eq!(key.verify(&token(&other), now), Err("invalid token"));
        assert!((0..good.len()).all(|at| key.verify(&good[..at], now).is_err()));
        let larger = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384).unwrap();
        assert!([own.serialize_pem(), larger.public_key_pem()].iter().all(|pem| PublicKey::from_pem(pem).is_err()));
    }
}
