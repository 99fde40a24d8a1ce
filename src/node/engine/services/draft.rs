//! Builds the next revision of a service. Pure.

use std::borrow::Cow;
use std::collections::BTreeMap;

use narun_core::feature::Feature;
use narun_core::ids::SecretName;
use narun_core::image::Image;
use narun_crdt::app::PartOf;
use narun_crdt::catalog::DocKey;
use narun_crdt::document::RevisionId;
use narun_crdt::places::Places;
use narun_crdt::revision::{Observed, Revision};
use narun_crdt::secret::SecretPins;
use narun_crdt::shared_file::Pinned;
use narun_spec::{ServiceSpec, inherit};

use crate::ClusterState;
use crate::effect::Response;
use crate::services::{Rev, Service};

/// The cause recorded in the revision of a deploy.
const DEPLOY: &str = "deploy";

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
    pub(crate) secrets: SecretPins,
    /// `None` keeps the service's origin, or starts a new one if the service does not exist.
    pub(crate) origin: Option<u32>,
    /// Why narun created the revision, if no user did.
    pub(crate) reason: Option<String>,
    /// The revision that this one rolls back to. Its number alone would also match a concurrent revision.
    pub(crate) like: Option<RevisionId>,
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
            secrets: SecretPins::new(),
            origin: Some(0),
            reason: None,
            like: None,
        }
    }

    /// The draft of a deploy of a new service.
    pub(crate) fn of_deploy(images: Vec<Image>, files: Vec<Pinned>) -> Self {
        Self { cause: DEPLOY, origin: None, ..Self::of_job(images, files) }
    }

    /// A draft that repeats an earlier revision.
    pub(crate) fn of_revision(rev: &Rev, cause: &'static str) -> Self {
        let Revision { images, files, secrets, generation, reloads, stopped, .. } = rev.revision.clone();
        Self { stopped, generation, reloads, cause, secrets, ..Self::of_deploy(images, files) }
    }

    pub(crate) fn like(service: &Service, cause: &'static str) -> Self {
        Self { stopped: false, ..Self::of_revision(&service.current, cause) }
    }
}

pub(crate) fn generation(service: &Service) -> u32 {
    service.current.revision.generation
}

/// A generation that no retained revision has, so that its launch hash and its request for `preDeploy` are new.
pub(crate) fn unused_generation(service: &Service) -> u32 {
    service.history.iter().map(|rev| rev.revision.generation).max().unwrap_or_default().saturating_add(1)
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
        let mut spec = Cow::Borrowed(spec);
        if spec.volumes.iter().any(|volume| volume.is_implicit) {
            self.declare_image_volumes(spec.to_mut());
        }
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
            like: draft.like.map(|id| id.number),
            reloads: draft.reloads,
            origin: draft.origin.unwrap_or_else(|| self.origin_of(&spec.name)),
            observed: None,
            by: None,
            team: self.requesting_team.clone(),
            places: None,
            app: None,
            renames: Vec::new(),
            secrets: draft.secrets,
            built_with: BTreeMap::new(),
            one_off: None,
            chooses_order: false,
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
        let known = self.services.get(&spec.name);
        let built_with = self.built_with(spec, &draft);
        let chooses_order = known.map_or_else(
            || self.all_know("`order`", Feature::SafeDeploys).is_ok(),
            |service| service.current.revision.chooses_order,
        );
        let observed = known.map(|service| Observed {
            outcomes: self.new_outcomes(service),
            pre_deployed: self.newly_pre_deployed(service, spec, &draft),
            failure: self.new_failure(service),
            claimed: self.traffic.claimed(spec, self.now.wall),
            is_scaled: inherit::stays_scaled(spec, &service.inheritable()),
        });
        let revision = self.revision(spec, draft, parent);
        let renames = self.next_renames(spec, revision.origin, app.as_ref().map(|of| &of.app));
        let team = self.requesting_team.clone().or_else(|| known?.current.revision.team.clone());
        let revision = Revision {
            team,
            observed,
            app,
            by: self.requester.clone(),
            renames,
            built_with,
            chooses_order,
            ..revision
        };
        Revision { places: places.or_else(|| self.places_for(&revision)), ..revision }.within_limit()
    }

    /// The versions of the secrets that a draft's build may have used. A deploy follows its build; any other revision
    /// repeats the result of an earlier one.
    fn built_with(&self, spec: &ServiceSpec, draft: &Draft) -> BTreeMap<SecretName, u32> {
        if draft.cause != DEPLOY {
            let mut history = self.services.get(&spec.name).into_iter().flat_map(|service| &service.history);
            let earlier = history.find(|rev| same_images(&rev.revision.images, &draft.images));
            return earlier.map(|rev| rev.revision.built_with.clone()).unwrap_or_default();
        }
        let secrets = spec.build_variables().filter_map(|variable| variable.secret.as_ref());
        secrets.filter_map(|name| Some((name.clone(), self.secrets.version(name, &draft.secrets)?))).collect()
    }
}
