//! Apps in the catalog. Pure.
//!
//! The document `app/<name>` holds revisions that list the app's parts. Each part is a service with a document of its
//! own, and documents spread and merge independently. A [`Stamp`] therefore links them: an app's revision writes its
//! stamp into the service revisions that it creates, and lists for each part the stamp that the part must have.

use std::collections::BTreeMap;

use narun_core::ids::{AppName, NodeKey, SecretName, ServiceName};
use narun_core::time::Wall;

use crate::document::RevisionId;
use crate::secret::SecretPins;

/// A random number that identifies an app's revision. Its ID cannot serve, because that is a hash over the parts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(transparent)]
pub struct Stamp(#[n(0)] pub u64);

/// What a service's revision records about its app. A scale, a restart and the like keep it.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct PartOf {
    #[n(0)]
    pub app: AppName,
    /// The stamp of the app's revision that last changed the service.
    #[n(1)]
    pub stamp: Stamp,
}

/// A revision of an app.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct AppRevision {
    /// Counted from 1.
    #[n(0)]
    pub number: u32,
    /// The revision that was current on the author, also before a deletion.
    #[n(1)]
    pub parent: Option<RevisionId>,
    #[n(2)]
    pub stamp: Stamp,
    /// In the order of the app's file. Empty in the revision that precedes a deletion.
    #[n(3)]
    pub parts: Vec<Part>,
    #[n(4)]
    pub tag: String,
    /// The git commit of the app's folder.
    #[n(5)]
    pub commit: Option<String>,
    /// The node that accepted the revision. The field has the number that `past` reads.
    #[n(6)]
    pub author: NodeKey,
    /// The author's name at that time.
    #[n(7)]
    pub author_name: String,
    /// The creation time, by the author's clock.
    #[n(8)]
    pub at: Wall,
    /// `up`, `rollback` or `down`.
    #[n(9)]
    pub cause: String,
    /// The user who requested the revision, if one did.
    #[n(10)]
    pub by: Option<String>,
    /// For a rollback, the number of the target revision.
    #[n(11)]
    pub like: Option<u32>,
    /// For an automatic rollback, how the parent failed.
    #[n(12)]
    pub undoes: Option<Failure>,
    /// For `down`, whether the parts' working directories and logs are kept permanently.
    #[n(13)]
    pub keep_data: bool,
    /// The services that have left the app, and are deleted once this revision is healthy.
    #[cbor(n(14), default, skip_if = "Vec::is_empty")]
    pub retiring: Vec<ServiceName>,
    /// The staged values that become current once this revision is healthy.
    #[cbor(n(15), default, skip_if = "BTreeMap::is_empty")]
    pub secrets: SecretPins,
    /// How the parent had failed, if it was not rolled back.
    #[n(16)]
    pub follows_failure: Option<Failure>,
    /// For an automatic rollback, what it has not undone.
    #[cbor(n(17), default, skip_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// The first line of the commit's message.
    #[n(18)]
    pub message: Option<String>,
    /// The unchanged parts that were still waiting to start what an earlier revision had given them.
    #[cbor(n(19), default, skip_if = "Vec::is_empty")]
    pub waiting: Vec<ServiceName>,
}

/// A service or schedule in an app's revision.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Part {
    /// The key in the app's file.
    #[n(0)]
    pub name: ServiceName,
    #[n(1)]
    pub service: ServiceName,
    /// The stamp that the service's current revision must have.
    #[n(2)]
    pub stamp: Stamp,
    /// The number of the service's revision that first had the stamp.
    #[n(3)]
    pub revision: u32,
    /// The keys of the parts that must be ready before its first start.
    #[n(4)]
    pub depends_on: Vec<ServiceName>,
    /// Whether its `preDeploy` is that of the app.
    #[n(5)]
    pub has_pre_deploy: bool,
    /// The versions of the app's own secrets that were rolled out to the part.
    #[n(6)]
    pub secrets: BTreeMap<SecretName, u32>,
}

/// The failure of a part.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Failure {
    #[n(0)]
    pub service: ServiceName,
    /// The number of the service's revision that failed.
    #[n(1)]
    pub revision: u32,
    #[n(2)]
    pub reason: String,
}

impl AppRevision {
    pub fn encode(&self) -> Vec<u8> {
        minicbor::to_vec(self).expect("encoding into memory cannot fail")
    }

    /// The part that is this service.
    pub fn part(&self, service: &ServiceName) -> Option<&Part> {
        self.parts.iter().find(|part| part.service == *service)
    }
}
