//! Services, parsed and validated from the catalog's documents. Pure.

pub(crate) mod deploy;
#[cfg(test)]
mod deploy_tests;
pub(crate) mod draft;
pub(crate) mod dry_runs;
pub mod eligibility;
pub(crate) mod failures;
pub(crate) mod leftovers;
mod moves;
pub(crate) mod outcomes;
pub mod placement;
pub(crate) mod placer;
mod plans;
pub(crate) mod pre_deploy;
pub mod programs;
pub mod rebalance;
pub mod releases;
pub(crate) mod requests;
pub mod reservations;
pub mod rollbacks;
mod schedules;
pub(crate) mod singletons;
pub(crate) mod undelete;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use narun_core::ids::{AppName, BlobHash, FileName, SecretName, ServiceName};
use narun_crdt::document::{Content, Outlived, RevisionId};
use narun_crdt::revision::{Observed, Revision};
use narun_crdt::shared_file::Pinned;
use narun_spec::app::owner_name;
use narun_spec::{RunMode, ServiceSpec, inherit};

use crate::files::Files;
use crate::secrets::Secrets;
use crate::view::RevisionStatus;
use crate::volumes::shared::Owner;

pub(crate) use schedules::CANCEL;

/// A revision with its parsed specification.
#[derive(Clone, PartialEq, Debug)]
pub struct Rev {
    /// The revision's ID in the document.
    pub id: RevisionId,
    /// The stored revision.
    pub revision: Revision,
    pub spec: Arc<ServiceSpec>,
    /// The shared files that its instances are given, in the order of its mounts.
    pub files: Vec<Pinned>,
    /// The hash under which an instance must have been started to satisfy this revision.
    pub launch_hash: BlobHash,
    /// Whether a secret or a file has changed the launch hash since the revision was written.
    pub(crate) has_other_hashes: bool,
    /// The hash of what the revision runs. Unlike the launch hash, it ignores restarts and `secret set`.
    pub content_hash: BlobHash,
    pub status: RevisionStatus,
    /// Whether a user has released the revision's blobs.
    pub is_released: bool,
    /// The owner of the shared volumes that it mounts.
    pub(crate) owner: Option<Owner>,
}

impl Rev {
    /// Parses a revision's specification. Returns `None` if this version cannot.
    pub(crate) fn read(id: RevisionId, revision: Revision, files: &Files, secrets: &Secrets) -> Option<Self> {
        let spec = crate::volumes::of_images::spec_of(&revision)?;
        let files = files.given(&revision, &spec);
        // With a live `onChange`, running instances get new files and need not be replaced.
        let hashed = if spec.on_change.is_live() { &[][..] } else { &files };
        let launch_hash = revision.launch_hash(&spec, hashed, &secrets.followed(&spec, &revision.secrets));
        let has_other_files = !hashed.is_empty() && files != revision.files;
        Some(Self {
            id,
            has_other_hashes: has_other_files || secrets.has_followed(&spec, &revision),
            content_hash: revision.content_hash(&spec, &files),
            revision,
            spec: Arc::new(spec),
            files,
            launch_hash,
            status: RevisionStatus::Current,
            is_released: false,
            owner: None,
        })
    }

    /// The revision's binaries and files.
    pub(crate) fn blobs(&self) -> impl Iterator<Item = BlobHash> {
        self.revision
            .images
            .iter()
            .flat_map(|image| image.blobs())
            .map(|blob| blob.hash)
            .chain(self.files.iter().map(|file| file.content.hash))
    }

    /// Whether the revision only scales the service or follows its volumes. A rollback keeps such a placement.
    pub(crate) fn changes_placement(&self) -> bool {
        ["scale", crate::transfers::MOVE].contains(&self.revision.cause.as_str())
    }
}

/// A service that is not deleted.
#[derive(Clone, PartialEq, Debug)]
pub struct Service {
    pub name: ServiceName,
    pub current: Rev,
    /// All retained revisions that could be read, newest first.
    pub history: Vec<Rev>,
    /// A deletion that was overridden because its author had not seen the current revision.
    pub outlived: Option<Outlived>,
}

impl Service {
    /// Whether the service should have running instances.
    pub fn wants_instances(&self) -> bool {
        self.current.spec.mode == RunMode::Service && !self.current.revision.stopped
    }

    /// The revisions whose blobs are kept, newest first.
    pub(crate) fn kept(&self) -> impl Iterator<Item = &Rev> {
        self.history.iter().filter(|rev| !rev.is_released)
    }

    /// The secrets and shared files of the retained revisions.
    fn uses(&self) -> impl Iterator<Item = Used> {
        self.history.iter().flat_map(|rev| {
            let secrets = rev.spec.secrets().into_iter().cloned().map(Used::Secret);
            secrets.chain(rev.spec.files().cloned().map(Used::File))
        })
    }

    /// What the authors of the retained revisions observed.
    pub(crate) fn observed(&self) -> impl Iterator<Item = &Observed> {
        self.history.iter().filter_map(|rev| rev.revision.observed.as_ref())
    }

    /// The revisions from which a deploy may inherit settings.
    pub(crate) fn inheritable(&self) -> Vec<inherit::Revision> {
        let of = |rev: &Rev| inherit::Revision {
            number: rev.id.number,
            spec: Some(rev.spec.clone()),
            is_current: rev.id == self.current.id,
            is_stopped: rev.revision.stopped,
            is_scale: rev.revision.cause == "scale" || rev.revision.observed.as_ref().is_some_and(|it| it.is_scaled),
        };
        self.line().map(of).collect()
    }

    /// The current revision and its retained ancestors, newest first.
    pub(crate) fn line(&self) -> impl Iterator<Item = &Rev> {
        std::iter::successors(Some(&self.current), |rev| self.parent_of(rev))
    }

    fn parent_of(&self, rev: &Rev) -> Option<&Rev> {
        let parent = rev.revision.parent.filter(|parent| parent.number < rev.id.number)?;
        self.history.iter().find(|older| older.id == parent)
    }
}

/// What a service uses.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Used {
    Secret(SecretName),
    File(FileName),
}

/// All services.
#[derive(Clone, Debug, Default)]
pub struct Services {
    readable: BTreeMap<ServiceName, Service>,
    unreadable: BTreeSet<ServiceName>,
    /// The readable services by what their retained revisions use.
    users: BTreeMap<Used, BTreeSet<ServiceName>>,
}

impl Services {
    /// Applies a service's current document. `content` is `None` if there is no document.
    pub(crate) fn update(&mut self, name: &ServiceName, content: Option<&Content>, files: &Files, secrets: &Secrets) {
        for used in self.readable.remove(name).iter().flat_map(Service::uses) {
            if self.users.get_mut(&used).is_some_and(|users| users.remove(name) && users.is_empty()) {
                self.users.remove(&used);
            }
        }
        self.unreadable.remove(name);
        let Some(content) = content.filter(|content| content.deleted_at.is_none()) else { return };
        match read(name, content, files, secrets) {
            Some(service) => {
                for used in service.uses() {
                    self.users.entry(used).or_default().insert(name.clone());
                }
                let app = service.current.revision.app.as_ref().map(|of| of.app.clone());
                self.readable.insert(name.clone(), service);
                app.into_iter().for_each(|app| self.link_sharers(&app));
            }
            None => {
                self.unreadable.insert(name.clone());
            }
        }
    }

    /// Tells the revisions of an app's parts who owns their shared volumes.
    fn link_sharers(&mut self, app: &AppName) {
        let is_part = |it: &Service| it.current.revision.app.as_ref().is_some_and(|of| of.app == *app);
        let owner =
            owner_name(app).and_then(|name| self.get(&name)).filter(|it| is_part(it) && it.owns_shared_volumes());
        let Some(Service { current, .. }) = owner else { return };
        let owner = Owner { origin: current.revision.origin, spec: current.spec.clone() };
        let alike = self.readable.range_mut(app.to_service_name()..).map(|(_, service)| service);
        for part in alike.take_while(|it| it.name.as_str().starts_with(app.as_str())).filter(|it| is_part(it)) {
            let revisions = part.history.iter_mut().chain([&mut part.current]);
            revisions.filter(|rev| rev.spec.shares_volumes()).for_each(|rev| rev.owner = Some(owner.clone()));
        }
    }

    pub fn get(&self, name: &ServiceName) -> Option<&Service> {
        self.readable.get(name)
    }

    /// All services, by name.
    pub fn iter(&self) -> impl Iterator<Item = &Service> {
        self.readable.values()
    }

    /// The services with a retained revision that uses a secret or a shared file, by name.
    pub(crate) fn users<'a>(&'a self, used: &Used) -> impl Iterator<Item = &'a Service> + use<'a> {
        self.users.get(used).into_iter().flatten().filter_map(|name| self.readable.get(name))
    }

    /// Services whose current revision was written by a later version. Their instances are left alone.
    pub fn unreadable(&self) -> &BTreeSet<ServiceName> {
        &self.unreadable
    }
}

fn read(name: &ServiceName, content: &Content, files: &Files, secrets: &Secrets) -> Option<Service> {
    let past = ancestors(content);
    let mut history: Vec<Rev> = Vec::new();
    for (id, body) in content.revisions.iter().rev() {
        let Ok(revision) = minicbor::decode::<Revision>(body) else { continue };
        let Some(rev) = Rev::read(*id, revision, files, secrets) else { continue };
        let status = match content.current {
            Some(current) if current == *id => RevisionStatus::Current,
            _ if past.contains(id) => RevisionStatus::Past,
            _ => RevisionStatus::Superseded,
        };
        let is_released = status != RevisionStatus::Current && content.released.contains(id);
        history.push(Rev { status, is_released, ..rev });
    }
    let current = history.iter().find(|rev| rev.status == RevisionStatus::Current)?.clone();
    Some(Service { name: name.clone(), current, history, outlived: content.outlived })
}

/// The revisions that led to the current one. If the chain is broken because old revisions were dropped, all older ones
/// count as past.
fn ancestors(content: &Content) -> BTreeSet<RevisionId> {
    let mut past = BTreeSet::new();
    let mut next = content.current;
    while let Some(id) = next {
        let Some(body) = content.revisions.get(&id) else {
            past.extend(content.revisions.keys().filter(|older| older.number < id.number));
            break;
        };
        past.insert(id);
        let parent = minicbor::decode::<Revision>(body).ok().and_then(|revision| revision.parent);
        // A parent is older than its child. Anything else is forged and must not cause a loop.
        next = parent.filter(|parent| parent.number < id.number);
        if next.is_none() {
            // Revisions from before a deletion, and those not reachable through parents.
            past.extend(content.revisions.keys().filter(|older| older.number < id.number));
        }
    }
    past
}
