//! The options of a route, and the static files that a node prepares for its proxy. Pure.

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};

use crate::cidr::Cidr;
use crate::ids::{BlobHash, SecretName};
use crate::time::Wall;

/// The default changes nothing.
#[derive(Clone, PartialEq, Eq, Debug, Default, Encode, Decode)]
#[cbor(map)]
pub struct RouteOptions {
    /// The secret with the users and their passwords.
    #[n(0)]
    pub basic_auth: Option<SecretName>,
    /// The networks of the clients that are served; empty for all.
    #[n(1)]
    pub allow: Vec<Cidr>,
    /// An empty value removes the header.
    #[n(2)]
    pub request_headers: BTreeMap<String, String>,
    #[n(3)]
    pub response_headers: BTreeMap<String, String>,
    #[n(4)]
    pub compresses: bool,
    #[n(5)]
    pub has_request_id: bool,
    #[n(6)]
    pub buffers_requests: bool,
    #[n(7)]
    pub is_sticky: bool,
}

impl RouteOptions {
    pub fn restricts_access(&self) -> bool {
        self.basic_auth.is_some() || !self.allow.is_empty()
    }
}

/// A server outside the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[cbor(map)]
pub struct Server {
    /// A name or an IP address, without brackets.
    #[n(0)]
    pub host: String,
    #[n(1)]
    pub port: u16,
    #[n(2)]
    pub is_tls: bool,
}

impl std::fmt::Display for Server {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { host, port, is_tls } = self;
        let scheme = if *is_tls { "https" } else { "http" };
        if host.contains(':') {
            write!(out, "{scheme}://[{host}]:{port}")
        } else {
            write!(out, "{scheme}://{host}:{port}")
        }
    }
}

/// Has the user who has passed `basicAuth`. It precedes every other spelling in a map, so those take precedence.
pub const USER_HEADER: &str = "X-FORWARDED-USER";

/// Precedes the name of a bundle in the proxy's working directory.
pub const BUNDLE_PREFIX: &str = "static-";

/// One directory of a release as a single file: the contents, a [`BundleIndex`], and the index's length in 64 bits. The
/// proxy can read nothing else of a release, and a path that is not in the index does not exist.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
#[cbor(map)]
pub struct Bundle {
    #[n(0)]
    pub release: BlobHash,
    #[n(1)]
    pub dir: String,
}

impl Bundle {
    pub fn file_name(&self) -> String {
        format!("{BUNDLE_PREFIX}{}", BlobHash::of(&[&self.release.0, self.dir.as_bytes()].concat()))
    }
}

/// The files of a bundle by their relative paths, or why the directory cannot be served.
pub type BundleIndex = Result<BTreeMap<String, BundledFile>, String>;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub struct BundledFile {
    #[n(0)]
    pub offset: u64,
    #[n(1)]
    pub len: u64,
    #[n(2)]
    pub hash: BlobHash,
}

/// What a route serves from releases.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[cbor(map)]
pub struct StaticFiles {
    /// The first one that has a file serves it. A bundle with a time is used only until then, or while the node has
    /// prepared no other.
    #[n(0)]
    pub bundles: Vec<(Bundle, Option<Wall>)>,
    /// The file for the pages that do not exist.
    #[n(1)]
    pub fallback: Option<String>,
}
