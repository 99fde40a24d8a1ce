//! Cluster-wide references to blobs, and how users release the blobs of old revisions. Pure.
//!
//! A *released* revision stays in its service's history, but retains no blobs and cannot be rolled back to.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use narun_core::feature::Feature;
use narun_core::ids::{BlobHash, FileName, ServiceName, StateName, WorkflowName};
use narun_core::image::Image;
use narun_core::oci;
use narun_core::refusal::Refusal;
use narun_core::time::Wall;
use narun_crdt::catalog::DocKey;
use narun_crdt::document::RevisionId;
use narun_crdt::named_image::NamedImage;

use super::containers::delete_image_name;
use crate::ClusterState;
use crate::effect::Response;
use crate::mutation::Edit;
use crate::out::Out;
use crate::requests::Answer;
use crate::services::{Rev, Service};

/// One reason why the cluster keeps a blob.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Reference {
    /// A revision runs or mounts the blob.
    Revision(ServiceName, RevisionId, Role),
    /// The blob is the content of a shared file.
    File(FileName),
    /// The ledger retains a job or a workflow run that uses the blob.
    Job,
    /// The blob is a binary of the latest upgrade.
    Upgrade,
    /// A step of this workflow names the program.
    Workflow(WorkflowName),
    /// The blob belongs to a container image that is stored under this name.
    Image(oci::Reference),
    /// The blob is a version of this Terraform state.
    State(StateName),
}

/// Why a revision is retained.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Role {
    /// The current revision.
    Current,
    /// Instances still run this revision, or roll back to it if their update fails.
    Running,
    /// For `narun service rollback`.
    Past,
    /// For `narun service restore`.
    Deleted,
}

/// A blob that the cluster keeps.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Referred {
    /// In bytes.
    pub size: u64,
    /// Its names as an image.
    pub images: BTreeSet<String>,
    /// Its names as a shared file.
    pub files: BTreeSet<String>,
    pub references: BTreeSet<Reference>,
}

impl Referred {
    /// The blob's first name, or its digest.
    pub(crate) fn name(&self, hash: &BlobHash) -> String {
        self.files.first().or(self.images.first()).cloned().unwrap_or_else(|| format!("blake3:{}", hash.short()))
    }
}

/// Which revisions to release.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Release {
    /// All revisions that refer to these blobs. Rejected if anything else refers to them.
    Of(BTreeSet<BlobHash>),
    /// All revisions that run the container image with this name, and the stored name. Its layers may be shared, so
    /// they cannot select the revisions.
    Image(oci::Reference),
    /// For each service, all but the current version and this many before it. Revisions with the same blobs count as
    /// one version. The same for the stored names of each repository.
    AllBut(u32),
}

impl Reference {
    /// The machine-readable kind of the reference.
    pub fn word(&self) -> &'static str {
        match self {
            Self::Revision(.., Role::Current) => "current",
            Self::Revision(.., Role::Running) => "running",
            Self::Revision(.., Role::Past) => "rollback",
            Self::Revision(.., Role::Deleted) => "restore",
            Self::File(_) => "file",
            Self::Job => "job",
            Self::Upgrade => "upgrade",
            Self::State(_) => "state",
            Self::Workflow(_) => "workflow",
            Self::Image(_) => "image",
        }
    }

    /// What a user must do first, or `None` if the reference can be released.
    fn remedy(&self) -> Option<String> {
        match self {
            Self::Revision(.., Role::Past | Role::Deleted) | Self::Image(_) => None,
            Self::Revision(name, _, Role::Current) => Some(format!(
                "deploy another version or delete `{name}` first; `narun image gc --keep N` removes earlier ones"
            )),
            Self::Revision(name, _, Role::Running) => Some(format!("wait for the update: `narun why {name}`")),
            Self::File(name) => Some(format!("`narun files delete {name}` deletes the file")),
            Self::State(name) => Some(format!("`narun state delete {name}` deletes the state")),
            Self::Upgrade => Some("`narun upgrade --cancel` releases it".to_owned()),
            Self::Job => Some("it is kept as long as the job or run is; `narun job delete` deletes a job".to_owned()),
            Self::Workflow(name) => Some(format!("deploy the workflow `{name}` with another `image` first")),
        }
    }
}

impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Revision(name, RevisionId { number, .. }, role) => match role {
                Role::Current => write!(f, "the current revision {number} of `{name}`"),
                Role::Running => write!(f, "revision {number} of `{name}`, which is being replaced"),
                Role::Past => write!(f, "a rollback to revision {number} of `{name}`"),
                Role::Deleted => write!(f, "a restore of the deleted service `{name}` at revision {number}"),
            },
            Self::File(name) => write!(f, "the shared file `{name}`"),
            Self::State(name) => write!(f, "the Terraform state `{name}`"),
            Self::Upgrade => f.write_str("the latest upgrade of narun"),
            Self::Job => f.write_str("a job or a workflow run"),
            Self::Workflow(name) => write!(f, "a step of the workflow `{name}`"),
            Self::Image(name) => write!(f, "the stored image `{name}`"),
        }
    }
}

/// Releases revisions, and returns the blobs that become unreferenced.
pub(crate) fn release_revisions(cluster: &ClusterState, which: &Release, dry_run: bool, out: &mut Out) -> Answer {
    let references = cluster.references();
    let released = match which {
        Release::Of(blobs) => releasable(&references, blobs)?,
        Release::Image(name) => cluster.users_of_image(name)?,
        Release::AllBut(keep) => {
            let named = cluster.images_of_workflows().into_iter().map(|(_, image)| image.hash).collect();
            let revisions = cluster.services.iter().flat_map(|service| cluster.older(service, *keep, &named));
            revisions.chain(cluster.older_names(*keep)).collect()
        }
    };
    if !released.is_empty() {
        let known = cluster.all_know("releasing revisions", Feature::ReleasedRevisions);
        known.map_err(|refusal| refusal.hint("upgrade them first"))?;
    }
    let mut by_service: BTreeMap<DocKey, Vec<RevisionId>> = BTreeMap::new();
    for reference in released.iter().filter(|_| !dry_run) {
        match reference {
            Reference::Revision(name, id, _) => by_service.entry(DocKey::service(name)).or_default().push(*id),
            Reference::Image(name) => delete_image_name(name, out),
            Reference::State(_) | Reference::File(_) | Reference::Job | Reference::Workflow(_) | Reference::Upgrade => {
            }
        }
    }
    for (key, revisions) in by_service {
        out.edit_document(&key, Edit::Release(revisions));
    }
    let freed = references.iter().filter(|(_, referred)| referred.references.is_subset(&released));
    Ok(Response::Released { blobs: freed.map(|(hash, _)| *hash).collect(), references: released })
}

impl ClusterState {
    /// All blobs that the cluster keeps.
    pub(crate) fn references(&self) -> BTreeMap<BlobHash, Referred> {
        let mut all: BTreeMap<BlobHash, Referred> = BTreeMap::new();
        let mut add = |hash, size, image: Option<String>, file: Option<&FileName>, reference| {
            let referred = all.entry(hash).or_default();
            referred.size = size;
            referred.images.extend(image);
            referred.files.extend(file.map(FileName::to_string));
            referred.references.insert(reference);
        };
        self.for_each_container(|image, reference, _| {
            let Some(container) = &image.container else { return };
            let name = format!("{}{}", oci::PREFIX, container.reference);
            container.blobs().for_each(|blob| add(blob.hash, blob.size, Some(name.clone()), None, reference.clone()));
        });
        self.for_each_retained(|rev, role| {
            let reference = || Reference::Revision(rev.spec.name.clone(), rev.id, role);
            for image in &rev.revision.images {
                let name = image.object_name(&rev.spec.name, &rev.spec.tag);
                image.blobs().for_each(|blob| add(blob.hash, blob.size, Some(name.clone()), None, reference()));
            }
            for file in &rev.files {
                add(file.content.hash, file.content.size, None, Some(&file.name), reference());
            }
        });
        for (name, file) in self.files.iter() {
            add(file.content.hash, file.content.size, None, Some(name), Reference::File(name.clone()));
        }
        for (workflow, image) in self.images_of_workflows() {
            add(image.hash, image.size, None, None, Reference::Workflow(workflow.clone()));
        }
        for (name, hash, size) in self.state_blobs() {
            add(hash, size, None, None, Reference::State(name.clone()));
        }
        for binary in self.upgrades.binaries() {
            add(binary.hash, binary.size, None, None, Reference::Upgrade);
        }
        for one in self.demand.of_jobs() {
            add(one.hash, one.size, None, None, Reference::Job);
        }
        all
    }

    /// Visits the revisions that retain blobs.
    fn for_each_retained(&self, mut visit: impl FnMut(&Rev, Role)) {
        for service in self.services.iter() {
            service.kept().for_each(|rev| visit(rev, self.role(service, rev)));
        }
        let names = self.catalog.iter().filter_map(|(key, _)| key.as_service());
        names.flat_map(|name| self.restorable(&name)).for_each(|rev| visit(&rev, Role::Deleted));
    }

    /// Visits everything that has a container image and is not a job, with the time of the reference.
    pub(crate) fn for_each_container(&self, mut visit: impl FnMut(&Image, Reference, Wall)) {
        self.for_each_retained(|rev, role| {
            for image in rev.revision.images.iter().filter(|image| image.container.is_some()) {
                visit(image, Reference::Revision(rev.spec.name.clone(), rev.id, role), rev.revision.at);
            }
        });
        for (name, known) in &self.workflows {
            known.file.images.iter().for_each(|image| visit(image, Reference::Workflow(name.clone()), known.file.at));
        }
        for NamedImage { reference, images, at, .. } in self.named_images() {
            images.iter().for_each(|image| visit(image, Reference::Image(reference.clone()), at));
        }
    }

    /// All references to the container image with this name, unless one of them cannot be released.
    fn users_of_image(&self, name: &oci::Reference) -> Result<BTreeSet<Reference>, Refusal> {
        let mut users = BTreeSet::new();
        self.for_each_container(|image, user, _| users.extend(image.container_named(name).map(|_| user)));
        match users.iter().find_map(|user| Some((user, user.remedy()?))) {
            Some((user, remedy)) => {
                let text = format!("`{name}` is needed for {user}; nothing was deleted");
                Err(Refusal::conflict(text).hint(remedy))
            }
            None if users.is_empty() => {
                Err(Refusal::not_found(format!("no image is named `{name}`"))
                    .hint("`narun image list` lists the images"))
            }
            None => Ok(users),
        }
    }

    /// The stored names of each repository beyond the newest and `keep` before it.
    fn older_names(&self, keep: u32) -> Vec<Reference> {
        let mut repositories: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for NamedImage { reference, at, .. } in self.named_images() {
            let repository = (reference.registry().to_owned(), reference.repository().to_owned());
            repositories.entry(repository).or_default().push((at, reference));
        }
        let older = repositories.into_values().flat_map(|mut names| {
            names.sort();
            names.into_iter().rev().skip(1).skip(keep as usize)
        });
        older.map(|(_, name)| Reference::Image(name)).collect()
    }

    /// The past revisions of a service beyond its newest versions, except those with a program that a workflow names.
    fn older(&self, service: &Service, keep: u32, named: &BTreeSet<BlobHash>) -> Vec<Reference> {
        let (mut kept, mut space): (BTreeSet<BlobHash>, _) = (service.current.blobs().collect(), keep);
        let mut older = Vec::new();
        for rev in service.kept() {
            if rev.blobs().all(|hash| kept.contains(&hash)) {
                continue;
            }
            if space > 0 || self.role(service, rev) != Role::Past || rev.blobs().any(|hash| named.contains(&hash)) {
                kept.extend(rev.blobs());
                space = space.saturating_sub(1);
            } else {
                older.push(Reference::Revision(service.name.clone(), rev.id, Role::Past));
            }
        }
        older
    }

    fn role(&self, service: &Service, rev: &Rev) -> Role {
        let mut instances = self.reports.reports(&service.name).flat_map(|(_, report)| &report.instances);
        let is_needed = instances.any(|one| {
            one.launch_hash == rev.launch_hash || (!one.has_worked() && one.ran_before == Some(rev.launch_hash))
        });
        if rev.id == service.current.id {
            Role::Current
        } else if is_needed && service.wants_instances() && rev.launch_hash != service.current.launch_hash {
            Role::Running
        } else {
            Role::Past
        }
    }
}

/// All references to these blobs, unless one of them cannot be released.
fn releasable(all: &BTreeMap<BlobHash, Referred>, blobs: &BTreeSet<BlobHash>) -> Result<BTreeSet<Reference>, Refusal> {
    let referred = blobs.iter().filter_map(|hash| Some((hash, all.get(hash)?)));
    let references = referred.flat_map(|(hash, referred)| referred.references.iter().map(move |one| (hash, one)));
    let checked = references.map(|(hash, reference)| match reference.remedy() {
        Some(remedy) => {
            let text = format!("`blake3:{}` is needed for {reference}; nothing was deleted", hash.short());
            Err(Refusal::conflict(text).hint(remedy))
        }
        None => Ok(reference.clone()),
    });
    checked.collect()
}

/// The refusal for rolling back to a released revision.
pub(crate) fn released(name: &ServiceName, number: u32) -> Refusal {
    let text = format!("revision {number} of `{name}` was released by `narun image delete` or `narun image gc`");
    Refusal::not_found(text).hint("deploy that version again")
}
