//! Verifies a binary of narun, and reads its platform and version without running it. Pure.

use data_encoding::HEXLOWER_PERMISSIVE;
use minisign_verify::{Error, PublicKey, Signature, StreamVerifier};
use ring::digest::{Context, SHA256};

use narun_core::ids::BlobHash;
use narun_core::platform::Platform;
use narun_core::refusal::Refusal;
use narun_core::version::{STAMP_LEN, Version, find_stamp};
use narun_spec::platform::{HEAD_LEN, detect};

const KEYS_HINT: &str = "`narun settings set upgrade.keys KEY` trusts a key; or give the binary's digest instead";

/// The evidence that a binary is the intended one.
pub(super) struct Evidence {
    signed: Option<(PublicKey, Signature)>,
    /// A BLAKE3 digest needs no further check, because it is the blob's hash.
    sha256: Option<Vec<u8>>,
}

impl Evidence {
    /// `keys` is the setting `upgrade.keys`.
    pub(super) fn new(
        hash: &BlobHash,
        signature: Option<&str>,
        digest: Option<&str>,
        keys: &str,
    ) -> Result<Self, Refusal> {
        if signature.is_none() && digest.is_none() {
            return Err(Refusal::invalid("the binary has neither a signature nor a digest"));
        }
        let sha256 = digest.map(|digest| sha256_of(digest, hash)).transpose()?.flatten();
        Ok(Self { signed: signature.map(|signature| signed(signature, keys)).transpose()?, sha256 })
    }

    pub(super) fn inspection(&self) -> Inspection<'_> {
        Inspection {
            verifier: self.signed.as_ref().and_then(|(key, signature)| key.verify_stream(signature).ok()),
            sha256: self.sha256.as_deref().map(|expected| (Context::new(&SHA256), expected)),
            head: Vec::new(),
            tail: Vec::new(),
            version: None,
        }
    }
}

/// Parses a digest. Without a prefix, it is the output of `sha256sum`.
fn sha256_of(digest: &str, hash: &BlobHash) -> Result<Option<Vec<u8>>, Refusal> {
    let digest = digest.trim().to_ascii_lowercase();
    let (algorithm, hex) = digest.split_once(':').unwrap_or(("sha256", &digest));
    match (algorithm, HEXLOWER_PERMISSIVE.decode(hex.as_bytes()).ok().filter(|bytes| bytes.len() == hash.0.len())) {
        ("sha256", Some(bytes)) => Ok(Some(bytes)),
        ("blake3", Some(bytes)) if bytes == hash.0 => Ok(None),
        ("blake3", Some(_)) => Err(mismatch()),
        _ => Err(Refusal::invalid("invalid digest: expected `sha256:` or `blake3:` and 64 hexadecimal digits")),
    }
}

/// The message has no digest, so that nobody pastes it in place of the published one.
fn mismatch() -> Refusal {
    Refusal::invalid("the binary does not have the given digest")
        .hint("download it again, and compare it with the release")
}

/// A signature, and the trusted key that it names.
fn signed(text: &str, keys: &str) -> Result<(PublicKey, Signature), Refusal> {
    let signature = Signature::decode(text.trim_start_matches('\u{feff}').trim())
        .map_err(|_| Refusal::invalid("invalid signature: expected the four lines of a `.minisig` file"))?;
    for key in keys.split(',').filter_map(|key| PublicKey::from_base64(key.trim()).ok()) {
        match key.verify_stream(&signature).err() {
            None => return Ok((key, signature)),
            Some(Error::UnsupportedLegacyMode) => {
                return Err(Refusal::invalid("the signature has minisign's legacy format").hint("sign without `-l`"));
            }
            Some(_) => {}
        }
    }
    Err(Refusal::invalid("the binary is signed with a key that is not in the setting `upgrade.keys`").hint(KEYS_HINT))
}

/// One pass over the content of a binary.
pub(super) struct Inspection<'a> {
    verifier: Option<StreamVerifier<'a>>,
    sha256: Option<(Context, &'a [u8])>,
    head: Vec<u8>,
    /// The last bytes, in which a stamp may have begun.
    tail: Vec<u8>,
    version: Option<Version>,
}

impl Inspection<'_> {
    pub(super) fn update(&mut self, bytes: &[u8]) {
        if let Some(verifier) = &mut self.verifier {
            verifier.update(bytes);
        }
        if let Some((context, _)) = &mut self.sha256 {
            context.update(bytes);
        }
        self.head.extend_from_slice(&bytes[..bytes.len().min(HEAD_LEN - self.head.len())]);
        if self.version.is_none() {
            self.tail.extend_from_slice(bytes);
            self.version = find_stamp(&self.tail).map(|(_, version)| version);
            self.tail.drain(..self.tail.len().saturating_sub(STAMP_LEN));
        }
    }

    pub(super) fn finish(self) -> Result<(Platform, Version), Refusal> {
        if self.verifier.is_some_and(|mut verifier| verifier.finalize().is_err()) {
            return Err(Refusal::invalid("the signature does not match the binary").hint("download both files again"));
        }
        if self.sha256.is_some_and(|(context, expected)| context.finish().as_ref() != expected) {
            return Err(mismatch());
        }
        let platform = detect(&self.head).ok().and_then(|mut detected| detected.platforms.pop());
        platform.filter(|platform| platform.os == "linux").zip(self.version).ok_or_else(|| {
            Refusal::invalid("the file is not a binary of narun 0.13.0 or later")
                .hint("pass the executable itself, not a package or an archive")
        })
    }
}

#[cfg(test)]
mod tests {
    use narun_core::version::STAMP_MARKER;

    use super::*;

    fn binary() -> Vec<u8> {
        let mut head = vec![0; HEAD_LEN];
        std::io::Read::read_exact(&mut std::fs::File::open("/proc/self/exe").unwrap(), &mut head).unwrap();
        [&head, STAMP_MARKER, b"1.2.3", &[0; STAMP_LEN]].concat()
    }

    fn inspected(bytes: &[u8], digest: &str, piece_len: usize) -> Result<String, String> {
        let evidence = Evidence::new(&BlobHash::of(bytes), None, Some(digest), "").map_err(|it| it.message)?;
        let mut inspection = evidence.inspection();
        bytes.chunks(piece_len).for_each(|piece| inspection.update(piece));
        inspection.finish().map(|(_, version)| version.to_string()).map_err(|it| it.message)
    }

    #[test]
    fn the_version_is_found_wherever_the_pieces_end() {
        let bytes = binary();
        let sha256 = data_encoding::HEXUPPER.encode(ring::digest::digest(&SHA256, &bytes).as_ref());
        for piece_len in [1, 7, STAMP_LEN, HEAD_LEN + 3, bytes.len()] {
            assert_eq!(inspected(&bytes, &sha256, piece_len).as_deref(), Ok("1.2.3"));
        }
    }

    #[test]
    fn a_wrong_digest_and_another_program_are_refused() {
        let bytes = binary();
        for digest in ["sha256:", "blake3:"].map(|name| name.to_owned() + &"0".repeat(64)) {
            assert_eq!(inspected(&bytes, &digest, 100), Err(mismatch().message));
        }
        assert!(inspected(&bytes, "md5:00", 100).unwrap_err().starts_with("invalid digest"));
        for other in [&bytes[..HEAD_LEN], &[b"#!/bin/sh\n", &bytes[..]].concat()] {
            let refused = inspected(other, &format!("blake3:{}", BlobHash::of(other)), 100).unwrap_err();
            assert!(refused.contains("not a binary of narun"), "{refused}");
        }
    }
}
