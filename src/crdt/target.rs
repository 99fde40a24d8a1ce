//! Backup targets, and the backups of the whole cluster in them. Pure.
//!
//! A target is one internal secret: its value has the keys, and its description has the [`Target`]. So a target's
//! location and keys always change together.

use std::collections::BTreeSet;
use std::fmt;

use data_encoding::BASE64;
use minicbor::{Decode, Encode};

use narun_core::ids::{NodeKey, SecretName, ServiceName, TargetName};
use narun_core::secret_value::SecretValue;
use narun_core::time::Wall;

use crate::snapshot::SnapshotId;

/// The area of the secrets of targets.
pub const AREA: &str = "bucket";

/// The area of the keys that encrypt snapshots.
pub const KEY_AREA: &str = "snapshots";

/// The start of the name of a cluster's series. The name of a volume has no space.
pub const SERIES: &str = "cluster ";

/// The region of servers that have none.
const REGION_DEFAULT: &str = "us-east-1";

/// The length limit of a URL or region, in bytes. A description must hold all three.
const TEXT_LEN_MAX: usize = 512;

/// The secret that holds a target.
pub fn secret_of(name: &TargetName) -> SecretName {
    SecretName::internal(AREA, name.as_str())
}

/// The series of a cluster's backups. Each cluster has its own, so that it never deletes those of another.
pub fn series_of(cluster: impl fmt::Display) -> String {
    format!("{SERIES}{cluster}")
}

/// A directory in an S3 bucket.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[cbor(map)]
pub struct Location {
    #[n(0)]
    pub bucket: String,
    /// Without slashes at the ends. It may be empty.
    #[n(1)]
    pub prefix: String,
    /// The URL of the server. `None` means Amazon S3.
    #[n(2)]
    pub endpoint: Option<String>,
    #[n(3)]
    pub region: String,
}

/// Why a location is invalid. It does not repeat the text, which may contain a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LocationError {
    #[error(
        "invalid bucket URL: expected `s3://BUCKET` or `s3://BUCKET/PREFIX` with letters, digits, `.`, `_` and `-`"
    )]
    Url,
    #[error("invalid endpoint: expected `https://HOST[:PORT]` or `http://HOST[:PORT]`, without a user name")]
    Endpoint,
    #[error("invalid region: expected a name such as `eu-central-1`")]
    Region,
}

impl Location {
    pub fn parse(url: &str, endpoint: Option<&str>, region: Option<&str>) -> Result<Self, LocationError> {
        let is_name = |text: &str| {
            text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
                && text.bytes().any(|byte| byte != b'.')
        };
        let (_, path) = split_scheme(url).filter(|(scheme, _)| scheme == "s3").ok_or(LocationError::Url)?;
        let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
        if !path.split('/').all(is_name) {
            return Err(LocationError::Url);
        }
        let endpoint = endpoint.filter(|text| !text.trim().is_empty()).map(|text| {
            let (scheme, address) = split_scheme(text).filter(|(scheme, _)| scheme == "http" || scheme == "https")?;
            let (host, port) = match address.rsplit_once(':').filter(|_| !address.ends_with(']')) {
                Some((host, port)) => (host, port.parse::<u16>().ok()),
                None => (address, Some(0)),
            };
            let v6 = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
            let is_host = v6.map_or(is_name(host), |v6| v6.parse::<std::net::Ipv6Addr>().is_ok());
            (is_host && port.is_some()).then(|| format!("{scheme}://{address}"))
        });
        let region = region.map(str::trim).filter(|region| !region.is_empty()).unwrap_or(REGION_DEFAULT);
        if !is_name(region) || region.len() > TEXT_LEN_MAX {
            return Err(LocationError::Region);
        }
        Ok(Self {
            bucket: bucket.to_owned(),
            prefix: prefix.to_owned(),
            endpoint: endpoint.map(|found| found.ok_or(LocationError::Endpoint)).transpose()?,
            region: region.to_owned(),
        })
    }
}

/// The scheme of a URL in lower case, and the rest without a final slash.
fn split_scheme(url: &str) -> Option<(String, &str)> {
    let (scheme, rest) = url.trim().split_once("://").filter(|_| url.len() <= TEXT_LEN_MAX)?;
    Some((scheme.to_ascii_lowercase(), rest.trim_end_matches('/')))
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "s3://{}{}{}", self.bucket, if self.prefix.is_empty() { "" } else { "/" }, self.prefix)
    }
}

/// What every node knows about a target.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[cbor(map)]
pub struct Target {
    #[n(0)]
    pub location: Location,
    /// The public name of the bucket's key. It identifies the backups, wherever they are moved.
    #[n(1)]
    pub key_name: String,
    /// When to back up the cluster.
    #[n(2)]
    pub schedule: Option<Timing>,
    /// How many backups of the cluster are kept.
    #[n(3)]
    pub keep: u32,
    /// A target that 0.13.0 has added or changed has none.
    #[n(4)]
    pub recovery: Option<RecoveryKey>,
    /// Patterns of the services and apps for which a token may use the target. Empty means all.
    #[cbor(n(5), default, skip_if = "Vec::is_empty")]
    pub users: Vec<String>,
}

/// The key to which the secrets that are limited to some nodes are encrypted too, so that any node can back them up.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[cbor(map)]
pub struct RecoveryKey {
    /// The public key.
    #[n(0)]
    pub recipient: String,
    /// The private key, encrypted with the target's passphrase.
    #[cbor(n(1), with = "minicbor::bytes")]
    pub locked: Vec<u8>,
}

#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[cbor(map)]
pub struct Timing {
    #[n(0)]
    pub expression: String,
    #[n(1)]
    pub timezone: String,
    /// Earlier slots do not count.
    #[n(2)]
    pub since: Wall,
}

impl Target {
    pub fn to_description(&self) -> String {
        BASE64.encode(&minicbor::to_vec(self).expect("encoding into memory cannot fail"))
    }

    pub fn of_description(text: &str) -> Option<Self> {
        minicbor::decode(&BASE64.decode(text.as_bytes()).ok()?).ok()
    }
}

/// The value of a target's secret. The passphrase is not stored.
#[derive(Debug, Encode, Decode)]
#[cbor(map)]
pub struct TargetKeys {
    #[n(0)]
    pub access_key: SecretValue,
    #[n(1)]
    pub secret_key: SecretValue,
    #[n(2)]
    pub bucket_key: SecretValue,
}

/// The document of the cluster's backups in one target.
#[derive(Clone, PartialEq, Eq, Debug, Default, Encode, Decode)]
#[cbor(map)]
pub struct History {
    /// The backups that were in the bucket after the last run, oldest first.
    #[n(0)]
    pub backups: Vec<Backup>,
    #[n(1)]
    pub last: Option<Run>,
}

/// A backup of the cluster: an export, and a snapshot of each volume. It is also the record in the bucket.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[cbor(map)]
pub struct Backup {
    #[n(0)]
    pub id: SnapshotId,
    #[n(1)]
    pub at: Wall,
    #[n(2)]
    pub snapshots: Vec<SnapshotId>,
    /// The services with a volume whose snapshot failed.
    #[n(3)]
    pub incomplete: Vec<ServiceName>,
    /// The secrets that the node could neither read nor copy.
    #[n(4)]
    pub omitted: Vec<String>,
}

/// An attempt to back up the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[cbor(map)]
pub struct Run {
    /// The ID of its backup.
    #[n(0)]
    pub id: SnapshotId,
    #[n(1)]
    pub node: NodeKey,
    #[n(2)]
    pub started: Wall,
    /// The number of attempts since the last slot.
    #[n(3)]
    pub attempt: u32,
    #[n(4)]
    pub state: RunState,
    /// How many times the node had started, if the run is its own decision. After a restart, the node fails the run.
    #[n(5)]
    pub boot: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub enum RunState {
    /// It waits for the snapshots of the volumes.
    #[n(0)]
    Volumes,
    #[n(1)]
    Exporting,
    #[n(2)]
    Complete,
    #[n(3)]
    Failed(#[n(0)] String),
}

impl RunState {
    pub fn is_open(&self) -> bool {
        matches!(self, Self::Volumes | Self::Exporting)
    }

    pub fn word(&self) -> &'static str {
        match self {
            Self::Volumes => "volumes",
            Self::Exporting => "exporting",
            Self::Complete => "complete",
            Self::Failed(_) => "failed",
        }
    }
}

/// The backups to keep, of a list that is oldest first. Incomplete backups never displace complete ones.
pub fn retained(backups: &[Backup], keep: u32) -> BTreeSet<SnapshotId> {
    let (newest, keep) = (backups.iter().rev(), keep as usize);
    let complete = newest.clone().filter(|backup| backup.incomplete.is_empty());
    newest.take(keep).chain(complete.take(keep)).map(|backup| backup.id).collect()
}

/// The backups that were `found` in a bucket, and those of the catalog that were not, oldest first. A backup leaves the
/// catalog only by its deletion, because its snapshots would be deleted with it.
pub fn merged(found: &[Backup], mut cataloged: Vec<Backup>) -> Vec<Backup> {
    cataloged.retain(|known| found.iter().all(|backup| backup.id != known.id));
    cataloged.extend_from_slice(found);
    cataloged.sort_by_key(|backup| backup.at);
    cataloged
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_that_is_not_found_stays_in_the_catalog() {
        let [first, second, third] = [1, 2, 3].map(|number| Backup {
            id: SnapshotId([number; 6]),
            at: Wall(number.into()),
            snapshots: Vec::new(),
            incomplete: Vec::new(),
            omitted: Vec::new(),
        });
        let all = merged(&[first.clone(), third.clone()], vec![second.clone(), third.clone()]);
        assert_eq!(all, [first, second, third]);
    }

    #[test]
    fn locations_are_normalized_and_never_contain_keys() {
        let found = Location::parse(" S3://b/x/y/\r\n", Some("HTTP://[::1]:9000/"), Some("")).unwrap();
        assert_eq!((found.to_string(), found.endpoint.unwrap()), ("s3://b/x/y".into(), "http://[::1]:9000".into()));
        assert_eq!(Location::parse("s3://b", None, None).unwrap().to_string(), "s3://b");
        for url in ["b", "s3://", "s3://b//x", "s3://b/../x", "s3://key:secret@b", "https://b", "s3://b/x y"] {
            assert_eq!(Location::parse(url, None, None), Err(LocationError::Url), "{url}");
        }
        for endpoint in ["host", "ftp://host", "https://key:secret@host", "https://host/b", "http://host:99999"] {
            assert_eq!(Location::parse("s3://b", Some(endpoint), None), Err(LocationError::Endpoint), "{endpoint}");
        }
        assert_eq!(Location::parse("s3://b", None, Some("a/b")), Err(LocationError::Region));
    }

    #[test]
    fn incomplete_backups_do_not_displace_complete_ones() {
        let backup = |number: u8| Backup {
            id: SnapshotId([number; 6]),
            at: Wall(number.into()),
            snapshots: Vec::new(),
            incomplete: (number > 3).then(|| "db".parse().unwrap()).into_iter().collect(),
            omitted: Vec::new(),
        };
        let kept = retained(&(1..=7).map(backup).collect::<Vec<_>>(), 2);
        assert_eq!(kept.iter().map(|id| id.0[0]).collect::<Vec<_>>(), [2, 3, 6, 7]);
    }
}
