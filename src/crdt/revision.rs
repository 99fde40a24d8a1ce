//! The body of a service revision: the complete, immutable result of one deploy, scale or stop. Pure.

use std::collections::{BTreeMap, BTreeSet};

use narun_core::ids::{BlobHash, InstanceId, NodeKey, SecretName, ServiceName, VolumeId, VolumeName};
use narun_core::image::Image;
use narun_core::time::Wall;
use narun_spec::ServiceSpec;

use crate::access::Grant;
use crate::app::PartOf;
use crate::document::{REVISION_LEN_MAX, RevisionId};
use crate::failure::Failure;
use crate::places::Places;
use crate::secret::SecretPins;
use crate::shared_file::Pinned;

/// The size limit of a deploy's user-provided data, in bytes. It leaves space for the fields that narun adds.
pub const DESIRED_LEN_MAX: usize = REVISION_LEN_MAX - (8 << 10);

/// A revision of a service.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Revision {
    /// Counted from 1.
    #[n(0)]
    pub number: u32,
    /// The revision that was current on the author. The ancestors of the current revision are past revisions; all
    /// others are superseded.
    #[n(1)]
    pub parent: Option<RevisionId>,
    /// The specification in its stored form.
    #[n(2)]
    #[cbor(with = "minicbor::bytes")]
    pub spec: Vec<u8>,
    /// One binary for each platform.
    #[n(3)]
    pub images: Vec<Image>,
    /// Whether the instances should be stopped.
    #[n(4)]
    pub stopped: bool,
    /// Incremented by each `service restart` and `service start`, which makes every instance outdated.
    #[n(5)]
    pub generation: u32,
    /// The node that accepted the revision.
    #[n(6)]
    pub author: NodeKey,
    /// The author's name at that time.
    #[n(7)]
    pub author_name: String,
    /// The creation time, by the author's clock.
    #[n(8)]
    pub at: Wall,
    /// The command that created the revision: `deploy`, `scale`, `stop`, `start`, `restart`, `reload`, `delete`,
    /// `restore`, `rollback` or `rebalance`.
    #[n(9)]
    pub cause: String,
    /// Whether working directories and logs outlive the service, if this is its last revision.
    #[n(10)]
    #[cbor(default)]
    pub keep_data: bool,
    /// The shared files that the specification mounts, with their content at deploy time.
    #[n(11)]
    #[cbor(default)]
    pub files: Vec<Pinned>,
    /// The revision that redeployed the service after a deletion, or 0. Data with a different origin belongs to a
    /// deleted service.
    #[n(12)]
    #[cbor(default)]
    pub origin: u32,
    /// Why narun created the revision, if no user did.
    #[n(13)]
    pub reason: Option<String>,
    /// For a rollback, the number of the target revision.
    #[n(14)]
    pub like: Option<u32>,
    /// Incremented by each `service reload`, which signals every running instance to reload its files.
    #[n(15)]
    #[cbor(default)]
    pub reloads: u32,
    /// What the author knew of earlier revisions. `None` from older versions, and for the first revision.
    #[n(16)]
    pub observed: Option<Observed>,
    /// The token holder or local user who requested the revision.
    #[n(17)]
    pub by: Option<String>,
    /// The nodes of new and moving instances. `None` if there are none, and while an older member exists.
    #[n(18)]
    pub places: Option<Places>,
    /// The app that the service is a part of.
    #[n(19)]
    pub app: Option<PartOf>,
    /// The renames that connect its volumes with their other names, including those of earlier revisions.
    #[cbor(n(20), default, skip_if = "Vec::is_empty")]
    pub renames: Vec<Rename>,
    /// The values of secrets that `narun up` has sent with this revision, or with an earlier one.
    #[cbor(n(21), default, skip_if = "BTreeMap::is_empty")]
    pub secrets: SecretPins,
    /// The versions that its secrets had when the result of its build was deployed.
    #[cbor(n(22), default, skip_if = "BTreeMap::is_empty")]
    pub built_with: BTreeMap<SecretName, u32>,
    /// Whether the nodes choose the `order` if the specification has none. False if an earlier release has created the
    /// service.
    #[cbor(n(23), default, skip_if = "std::ops::Not::not")]
    pub chooses_order: bool,
    /// The last token with a scope that has changed the service. The record outlives the token.
    #[n(24)]
    pub team: Option<Team>,
    /// Set for a job that has the program and the settings of the service with its name.
    #[n(25)]
    pub one_off: Option<Box<OneOff>>,
}

/// What a job of `narun run` runs in place of its service's program.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct OneOff {
    #[n(0)]
    pub command: Vec<String>,
    /// Whether its standard input is a pipe from a client.
    #[n(1)]
    pub takes_input: bool,
}

/// The scope and the users of a token; see [`narun_core::teams`].
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Team {
    #[n(0)]
    pub scope: BTreeSet<String>,
    #[n(1)]
    pub run_as: BTreeSet<String>,
}

impl Team {
    /// `None` for a grant without a scope, or one that can run no program.
    pub fn of(Grant { scope, run_as, .. }: &Grant) -> Option<Self> {
        (!scope.is_empty() && !run_as.is_empty()).then(|| Self { scope: scope.clone(), run_as: run_as.clone() })
    }

    pub fn encode(&self) -> Vec<u8> {
        minicbor::to_vec(self).expect("encoding into memory cannot fail")
    }
}

/// A volume of a specification. Each instance has its own data under it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct VolumeKey {
    #[n(0)]
    pub service: ServiceName,
    #[n(1)]
    pub origin: u32,
    #[n(2)]
    pub name: VolumeName,
}

impl VolumeKey {
    pub fn of(VolumeId { instance, origin, name }: &VolumeId) -> Self {
        Self { service: instance.service.clone(), origin: *origin, name: name.clone() }
    }

    /// The volume of the instance with an index.
    pub fn at(&self, index: u32) -> VolumeId {
        let instance = InstanceId { service: self.service.clone(), index };
        VolumeId { instance, origin: self.origin, name: self.name.clone() }
    }
}

impl std::fmt::Display for VolumeKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.service, self.name)
    }
}

/// Two names of the same data.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Rename {
    #[n(0)]
    pub from: VolumeKey,
    #[n(1)]
    pub to: VolumeKey,
}

/// What nodes had reported when a revision was written. Reports describe only the present, so the next revision
/// preserves what must be known later.
#[derive(Clone, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Observed {
    /// The outcome of the parent, and of other revisions that were found to be healthy since they were replaced.
    #[n(0)]
    pub outcomes: Vec<Outcome>,
    /// The content hashes for which `preDeploy` must not run again.
    #[n(1)]
    pub pre_deployed: Vec<BlobHash>,
    /// Whether this revision has a replica count that `service scale` set.
    #[n(2)]
    pub is_scaled: bool,
    /// The latest failure of an earlier revision, usually the parent, that no revision stores yet.
    #[n(3)]
    pub failure: Option<Failure>,
    /// Since when the service has claimed each of this revision's routes. Without an entry, the revision's time counts.
    #[cbor(n(4), default, skip_if = "Vec::is_empty")]
    pub claimed: Vec<Wall>,
}

/// How a revision's rollout went. Of several outcomes of one revision, each flag counts if any outcome has it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Outcome {
    #[n(0)]
    pub revision: RevisionId,
    /// At least one instance has been ready.
    #[n(1)]
    pub was_healthy: bool,
    /// All desired instances were ready.
    #[n(2)]
    pub was_complete: bool,
    /// The revision could not start, or its instances kept failing.
    #[n(3)]
    pub has_failed: bool,
}

impl Revision {
    pub fn encode(&self) -> Vec<u8> {
        minicbor::to_vec(self).expect("encoding into memory cannot fail")
    }

    /// Drops the places, the team and the failure if the revision would be too large with them. Every node then
    /// computes the places itself.
    #[must_use]
    pub fn within_limit(mut self) -> Self {
        if (Self { number: u32::MAX, ..self.clone() }).encode().len() > REVISION_LEN_MAX {
            (self.places, self.team) = (None, None);
            self.observed.iter_mut().for_each(|observed| observed.failure = None);
        }
        self
    }

    /// The encoded size of a specification, its binaries and its files, in bytes.
    pub fn desired_len(spec: &ServiceSpec, images: &[Image], files: &[Pinned]) -> usize {
        let rest = minicbor::to_vec((images, files)).expect("encoding into memory cannot fail");
        spec.to_stored().len() + rest.len()
    }

    /// Hashes everything that a running instance depends on. An instance that was started with an equal hash satisfies
    /// this revision. Replica counts and placement are excluded, so that scaling replaces no instance. `files` are the
    /// instance's files, and `secrets` the secret versions that it must start with.
    pub fn launch_hash(&self, spec: &ServiceSpec, files: &[Pinned], secrets: &[u32]) -> BlobHash {
        self.hash(self.generation, spec, files, secrets, !spec.reloads_secrets())
    }

    /// The launch hash without restarts and later changes of secrets. It identifies the program, the specification, the
    /// files and the pinned values.
    pub fn content_hash(&self, spec: &ServiceSpec, files: &[Pinned]) -> BlobHash {
        self.hash(0, spec, files, &[], true)
    }

    fn hash(&self, generation: u32, spec: &ServiceSpec, files: &[Pinned], secrets: &[u32], has_pins: bool) -> BlobHash {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&generation.to_be_bytes());
        for image in &self.images {
            hasher.update(&image.hash.0);
            hasher.update(image.platform.to_string().as_bytes());
            if let Some(container) = &image.container {
                hasher.update(&container.index.hash.0);
            }
        }
        hasher.update(&spec.launch_hash_input());
        for file in files {
            hasher.update(&file.content.hash.0);
        }
        for version in secrets {
            hasher.update(&version.to_be_bytes());
        }
        for pin in self.secrets.values().filter(|_| has_pins) {
            hasher.update(&pin.id.to_be_bytes());
        }
        if self.origin != 0 {
            hasher.update(b"origin");
            hasher.update(&self.origin.to_be_bytes());
        }
        BlobHash(*hasher.finalize().as_bytes())
    }
}
