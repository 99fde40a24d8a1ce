//! The platform that a program runs on. Pure.

use std::fmt;

/// A binary's operating system and architecture, with Go's names (`linux`, `amd64`), which users know from the earlier
/// narun.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Platform {
    /// `linux`, `darwin`, `windows`, `freebsd`, ...; `any` for a script.
    #[n(0)]
    pub os: String,
    /// `amd64`, `arm64`, ...; `any` for a script.
    #[n(1)]
    pub arch: String,
}

impl Platform {
    pub fn new(os: &str, arch: &str) -> Self {
        Self { os: os.to_owned(), arch: arch.to_owned() }
    }

    /// The platform of scripts.
    pub fn any() -> Self {
        Self::new("any", "any")
    }

    /// Whether a binary for this platform runs on a node of platform `node`.
    pub fn runs_on(&self, node: &Platform) -> bool {
        (self.os == "any" || self.os == node.os) && (self.arch == "any" || self.arch == node.arch)
    }
}

impl fmt::Display for Platform {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{}/{}", self.os, self.arch))
    }
}
