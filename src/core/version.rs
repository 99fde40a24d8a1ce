//! Versions of narun, and the stamp by which a binary states its own. Pure.
//!
//! The stamp lets a node read the version of a binary without running it, also for another platform. A signature of the
//! binary therefore covers its version too.

use std::cmp::Ordering;
use std::fmt;
use std::io::BufRead;
use std::str::FromStr;

/// The start of the stamp. The version follows, padded with zeros. Every release reads this form in every later one.
pub const STAMP_MARKER: &[u8] = b"\xf5narun-version=";

/// The length of the stamp, in bytes.
pub const STAMP_LEN: usize = 64;

static STAMP: [u8; STAMP_LEN] = {
    let mut stamp = [0; STAMP_LEN];
    let (marker, rest) = stamp.split_at_mut(STAMP_MARKER.len());
    marker.copy_from_slice(STAMP_MARKER);
    let version = env!("CARGO_PKG_VERSION").as_bytes();
    rest.split_at_mut(version.len()).0.copy_from_slice(version);
    stamp
};

/// This program's version, as its stamp states it.
pub fn own() -> &'static str {
    // Without `black_box`, the compiler would fold the text and drop the stamp.
    text_of(std::hint::black_box(&STAMP)).expect("the stamp holds a version")
}

fn text_of(stamp: &[u8]) -> Option<&str> {
    let padded = stamp.get(..STAMP_LEN)?.strip_prefix(STAMP_MARKER)?;
    let (text, padding) = padded.split_at(padded.iter().position(|byte| *byte == 0)?);
    std::str::from_utf8(text).ok().filter(|_| padding.iter().all(|byte| *byte == 0))
}

/// The offset and the version of the first complete stamp in a part of a binary.
pub fn find_stamp(bytes: &[u8]) -> Option<(usize, Version)> {
    let mut rest = bytes;
    // `skip_until` is the standard library's fast search for a byte.
    while rest.skip_until(STAMP_MARKER[0]).is_ok_and(|skipped| skipped > 0) {
        let at = bytes.len() - rest.len() - 1;
        if let Some(version) = text_of(&bytes[at..]).and_then(|text| text.parse().ok()) {
            return Some((at, version));
        }
    }
    None
}

/// A version such as `0.13.0` or `0.14.0-rc.1`, ordered as Semantic Versioning defines.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Version {
    numbers: [u64; 3],
    /// Empty for a release.
    pre_release: String,
}

/// The text is not a version.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("invalid version: expected MAJOR.MINOR.PATCH")]
pub struct InvalidVersion;

impl Version {
    /// This program's version.
    pub fn own() -> Self {
        own().parse().expect("the stamp holds a version")
    }

    /// Numeric identifiers come before the others, and are compared as numbers.
    fn identifiers(&self) -> impl Iterator<Item = (u64, &str)> {
        self.pre_release.split('.').map(|identifier| (identifier.parse().unwrap_or(u64::MAX), identifier))
    }
}

impl Ord for Version {
    fn cmp(&self, other: &Self) -> Ordering {
        let rank = |version: &Self| (version.numbers, version.pre_release.is_empty());
        rank(self).cmp(&rank(other)).then_with(|| self.identifiers().cmp(other.identifiers()))
    }
}

impl PartialOrd for Version {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl FromStr for Version {
    type Err = InvalidVersion;

    fn from_str(text: &str) -> Result<Self, InvalidVersion> {
        let (numbers, pre_release) = text.split_once('-').unwrap_or((text, ""));
        let numbers: Result<Vec<u64>, _> = numbers.split('.').map(str::parse).collect();
        let numbers = numbers.ok().and_then(|numbers| numbers.try_into().ok()).ok_or(InvalidVersion)?;
        let version = Self { numbers, pre_release: pre_release.to_owned() };
        // A version names a directory, so it has one spelling and no `/`.
        let is_plain = pre_release.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-".contains(&byte));
        if is_plain && version.to_string() == text { Ok(version) } else { Err(InvalidVersion) }
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { numbers: [major, minor, patch], pre_release } = self;
        let dash = if pre_release.is_empty() { "" } else { "-" };
        write!(f, "{major}.{minor}.{patch}{dash}{pre_release}")
    }
}

impl<C> minicbor::Encode<C> for Version {
    fn encode<W: minicbor::encode::Write>(
        &self,
        encoder: &mut minicbor::Encoder<W>,
        _: &mut C,
    ) -> Result<(), minicbor::encode::Error<W::Error>> {
        encoder.str(&self.to_string())?.ok()
    }
}

impl<'b, C> minicbor::Decode<'b, C> for Version {
    fn decode(decoder: &mut minicbor::Decoder<'b>, _: &mut C) -> Result<Self, minicbor::decode::Error> {
        decoder.str()?.parse().map_err(minicbor::decode::Error::message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_ordered_by_number_with_pre_releases_first() {
        let texts = ["0.9.1", "0.13.0-2", "0.13.0-rc.2", "0.13.0-rc.10", "0.13.0-rc.x", "0.13.0", "0.13.10", "1.0.0"];
        let versions = texts.map(|text| text.parse::<Version>().unwrap());
        assert!(versions.is_sorted_by(|a, b| a < b));
        assert_eq!(versions.map(|version| version.to_string()), texts);
        for wrong in ["", "1.2", "1.2.3.4", "01.2.3", "+1.2.3", "1.2.3-", "1.2.3-../x", "v1.2.3"] {
            assert_eq!(wrong.parse::<Version>(), Err(InvalidVersion), "{wrong}");
        }
    }

    #[test]
    fn only_a_complete_stamp_is_found() {
        assert_eq!(own(), env!("CARGO_PKG_VERSION"));
        let bytes = [STAMP_MARKER, b"9.9.9 and other text", &STAMP].concat();
        assert_eq!(find_stamp(&bytes), Some((bytes.len() - STAMP_LEN, Version::own())));
        assert_eq!(find_stamp(&bytes[..bytes.len() - 1]), None);
    }
}
