//! Builds the next revision of a service. Pure.

use narun_core::image::Image;
use narun_crdt::app::PartOf;
use narun_crdt::catalog::DocKey;
use narun_crdt::document::RevisionId;
use narun_crdt::places::Places;
use narun_crdt::revision::{Observed, Revision};
use narun_crdt::shared_file::Pinned;
use narun_spec::{ServiceSpec, inherit};

use crate::ClusterState;
use crate::effect::Response;
use crate::services::{Rev, Service};

/// The parts of a new revision other than its specification.
#[derive(Clone)]
pub(crate) struct Draft {
    pub(crate) images: Vec<Image>,
    pub(crate) stopped: bool,
    pub(crate) generation: u32,
    pub(crate) reloads: u32,
    pub(crate) cause: &'static str,
    pub(crate) keep_data: bool,
    pub(crate) files: Vec<Pinned>,
    /// `None` keeps the service's origin, or starts a new one if the service does not exist.
    pub(crate) origin: Option<u32>,
    /// Why narun created the revision, if no user did.
    pub(crate) reason: Option<String>,
    /// The number of the revision that this one rolls back to.
    pub(crate) like: Option<u32>,
}

impl Draft {
    /// The draft of a job, which has no history.
    pub(crate) fn of_job(images: Vec<Image>, files: Vec<Pinned>) -> Self {
        Self {
            images,
            stopped: false,
            generation: 0,
            reloads: 0,
            cause: "submit",
            keep_data: false,
            files,
            origin: Some(0),
            reason: None,
            like: None,
        }
    }

    /// The draft of a deploy of a new service.
    pub(crate) fn of_deploy(images: Vec<Image>, files: Vec<Pinned>) -> Self {
        Self { cause: "deploy", origin: None, ..Self::of_job(images, files) }
    }

    /// A draft that repeats an earlier revision.
    pub(crate) fn of_revision(rev: &Rev, cause: &'static str) -> Self {
        let Revision { images, files, generation, reloads, stopped, .. } = rev.revision.clone();
        Self { stopped, generation, reloads, cause, ..Self::of_deploy(images, files) }
    }

    pub(crate) fn like(service: &Service, cause: &'static str) -> Self {
        let Revision { images, files, generation, reloads, .. } = service.current.revision.clone();
        Self {
            images,
            stopped: false,
            generation,
            reloads,
            cause,
            keep_data: false,
            files,
            origin: None,
            reason: None,
            like: None,
        }
    }
}

pub(crate) fn generation(service: &Service) -> u32 {
    service.current.revision.generation
}

pub(crate) fn reloads(service: &Service) -> u32 {
    service.current.revision.reloads
}

pub(crate) fn same_images(one: &[Image], other: &[Image]) -> bool {
    let content = |images: &[Image]| {
        let mut content: Vec<_> =
            images.iter().map(|image| (image.platform.clone(), image.hash, image.container_hash())).collect();
        content.sort();
        content
    };
    content(one) == content(other)
}

pub(crate) fn unchanged(service: &Service) -> Response {
    Response::Revised { revision: service.current.revision.number, changed: false }
}

impl ClusterState {
    /// Builds a revision that has no number yet.
    pub(crate) fn revision(&self, spec: &ServiceSpec, draft: Draft, parent: Option<RevisionId>) -> Revision {
        Revision {
            number: 0,
            parent,
            spec: spec.to_stored(),
            stopped: draft.stopped || spec.owns_shared_volumes(!draft.images.is_empty()),
            images: draft.images,
            generation: draft.generation,
            author: self.me,
            author_name: self.config.name.to_string(),
            at: self.now.wall,
            cause: draft.cause.to_owned(),
            keep_data: draft.keep_data,
            files: draft.files,
            reason: draft.reason,
            like: draft.like,
            reloads: draft.reloads,
            origin: draft.origin.unwrap_or_else(|| self.origin_of(&spec.name)),
            observed: None,
            by: None,
            places: None,
            app: None,
            renames: Vec::new(),
        }
    }

    /// The revision that follows a service's current one. Without `places`, it chooses the nodes of the new instances.
    pub(crate) fn next_revision(
        &self,
        spec: &ServiceSpec,
        draft: Draft,
        app: Option<PartOf>,
        places: Option<Places>,
    ) -> Revision {
        // A service that is recreated after a deletion has no parent revision, so its slots count from now.
        let entry = self.catalog.get(&DocKey::service(&spec.name));
        let parent = entry.filter(|entry| entry.content().deleted_at.is_none()).and_then(|it| it.content().current);
        let observed = self.services.get(&spec.name).map(|service| Observed {
            outcomes: self.new_outcomes(service),
            pre_deployed: self.newly_pre_deployed(service, &draft),
            failure: self.new_failure(service),
            claimed: self.traffic.claimed(spec, self.now.wall),
            is_scaled: inherit::stays_scaled(spec, &service.inheritable()),
        });
        let revision = self.revision(spec, draft, parent);
        let renames = self.next_renames(spec, revision.origin, app.as_ref().map(|of| &of.app));
        let revision = Revision { observed, app, by: self.requester.clone(), renames, ..revision };
        Revision { places: places.or_else(|| self.places_for(&revision)), ..revision }.within_limit()
    }
}
