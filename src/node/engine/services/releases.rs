//! The rules for deploying folders, and their builds. Pure.
//!
//! A build is a job that runs in a writable copy of the deployed folder. Its node stores the copy as a release, and a
//! deploy then names that release. A failed build therefore changes nothing.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use narun_core::feature::Feature;
use narun_core::ids::AppName;
use narun_core::image::Image;
use narun_core::platform::Platform;
use narun_core::refusal::{Refusal, RefusalCode};
use narun_core::release::{Blob, PARTS_MAX, Release};
use narun_crdt::document::RevisionId;
use narun_crdt::revision::Revision;
use narun_crdt::secret::SecretPins;
use narun_ledger_core::job::{JobBody, NewJob};
use narun_spec::{EnvVar, NamedPlace, Place, Placement, ServiceSpec};

use super::eligibility::Ineligible;
use super::{Rev, Service};
use crate::ClusterState;
use crate::effect::Response;
use crate::input::Submission;
use crate::out::Out;
use crate::requests::Answer;
use crate::runs::submission::prepare_job;
use crate::services::draft::Draft;
use crate::view::NodeStatus;

/// The maximum length of a commit's name in bytes: a SHA-256 hash and a suffix.
const COMMIT_LEN_MAX: usize = 80;

/// How a deploy gets the release for one platform.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Build {
    /// A retained revision has the result.
    Done(Box<Image>),
    /// This job has to run. Unless the build is forced, its `request` is the same for the same inputs.
    Job(Box<NewJob>),
}

/// A request for the builds of a service.
#[derive(Clone, Debug)]
pub struct NewBuilds {
    pub spec: ServiceSpec,
    /// The folder, once for each platform of its container image.
    pub images: Vec<Image>,
    /// The app that the service is, or becomes, a part of.
    pub app: Option<AppName>,
    /// The staged values of its secrets.
    pub secrets: SecretPins,
    /// Whether earlier results are ignored.
    pub is_forced: bool,
}

fn invalid(text: String, hint: &str) -> Result<(), Refusal> {
    Err(Refusal::invalid(text).hint(hint))
}

/// The builds that a deploy of a folder needs: one for each platform on which the service can run.
pub(crate) fn prepare_builds(cluster: &ClusterState, builds: NewBuilds, out: &mut Out) -> Answer {
    let NewBuilds { mut spec, images, app: _, secrets, is_forced } = builds;
    let refuse = |code, text: String| Err(Refusal::new(code, text));
    if images.is_empty() || spec.release.build.is_none() {
        return refuse(RefusalCode::Invalid, "a build needs one folder and the field `build`".to_owned());
    }
    cluster.check_release(&spec, &images, true)?;
    cluster.resolve_local(&mut spec)?;
    let revision = cluster.revision(&spec, Draft::of_job(images.clone(), Vec::new()), None);
    let rev = Rev::read(RevisionId { number: 1, hash: [0; 4] }, revision, &cluster.files, &cluster.secrets);
    let Some(current) = rev else { return refuse(RefusalCode::Invalid, "invalid specification".to_owned()) };
    let sample = Service { name: spec.name.clone(), current, history: Vec::new(), outlived: None };
    let places = cluster.build_places(&sample);
    if places.is_empty() {
        let text = format!("no node can build `{}`: {}", spec.name, cluster.obstacles(&sample, None));
        return refuse(RefusalCode::Unavailable, text);
    }
    let mut builds = Vec::new();
    for (platform, placement) in places {
        // In a container image, the folder is there once for each platform.
        let Some(source) = images.iter().find(|image| image.platform.runs_on(&platform)) else { continue };
        if let Some(image) = cluster.built_before(&spec, &secrets, source, &platform).filter(|_| !is_forced) {
            builds.push(Build::Done(Box::new(image)));
        } else if let Some(job) = placement.and_then(|placement| spec.build_job(&platform, placement)) {
            let inputs = cluster.inputs_of(&job, &secrets, source);
            let submission = Submission { spec: job, images: vec![source.clone()], files: Vec::new() };
            let mut job = prepare_job(cluster, submission, false, out)?;
            let revision: Revision = minicbor::decode(&job.body.0).expect("it has just been encoded");
            job.body = JobBody(Revision { secrets: secrets.clone(), ..revision }.encode());
            job.request = if is_forced { job.request } else { inputs };
            builds.push(Build::Job(Box::new(job)));
        }
    }
    match builds.is_empty() {
        true => {
            refuse(RefusalCode::Unavailable, format!("all nodes that can build `{}` are down or drained", spec.name))
        }
        false => Ok(Response::Builds(builds)),
    }
}

impl ClusterState {
    /// The platforms of the nodes that can run a service, each with the placement of its build. That is `None` if all
    /// those nodes are down or drained.
    fn build_places(&self, service: &Service) -> BTreeMap<Platform, Option<Placement>> {
        let mut places = BTreeMap::new();
        for (key, member) in self.nodes.members() {
            let ineligible = self.ineligible(service, key, member);
            let facts = self.reports.facts(key).filter(|_| matches!(ineligible, None | Some(Ineligible::Drained)));
            let Some(facts) = facts else { continue };
            let place: &mut Option<Placement> = places.entry(facts.platform.clone()).or_default();
            if ineligible.is_none() && matches!(self.nodes.status(key).0, NodeStatus::Alive | NodeStatus::Suspect) {
                // The tools of a build may be installed only on the nodes that the service names.
                place.get_or_insert_with(|| match service.current.spec.placement {
                    Placement::Named(_) => {
                        Placement::Named(vec![NamedPlace { node: Place::Node(member.name.clone()), replicas: 1 }])
                    }
                    Placement::Cluster { .. } | Placement::EachNode { .. } => Placement::Cluster { replicas: 1 },
                });
            }
        }
        places
    }

    /// Refuses a node that would run the index of a release or container image as a binary. It places instances on
    /// itself, so the other nodes cannot keep them away from it. Nor would it keep its replicas of a stored image.
    pub(crate) fn check_joining_version(&self, version: &str) -> Result<(), Refusal> {
        let runs_folder = |service: &Service| service.current.revision.images.iter().any(|it| !it.is_binary());
        let mut has_images = false;
        self.for_each_container(|_, _, _| has_images = true);
        if Feature::Releases.is_missing_from(version) && (self.services.iter().any(runs_folder) || has_images) {
            let text = "the cluster has services or images that this node's version of narun cannot run";
            return Err(Refusal::conflict(text).hint("install narun 0.13 or later, and join again"));
        }
        self.check_joiner_refuses_root(version)
    }

    /// Checks that a specification fits what is deployed with it. A dry run precedes the build.
    pub(crate) fn check_release(&self, spec: &ServiceSpec, images: &[Image], dry_run: bool) -> Result<(), Refusal> {
        self.check_container(spec, images, dry_run)?;
        let (name, has_container) = (&spec.name, spec.container.image.is_some());
        let releases: Vec<&Release> = images.iter().filter_map(|image| image.release.as_ref()).collect();
        if releases.is_empty() {
            if spec.release.build.is_some() || spec.release.is_writable {
                let text = format!("`{name}` has `build` or `writable`, which apply only to a folder");
                return invalid(text, "deploy a folder: `narun deploy --config FILE DIR`");
            }
            if spec.release.command_args.is_none() || has_container {
                return Ok(());
            }
            if !images.is_empty() {
                let text = format!("with a binary, the `command` of `{name}` is its interpreter and cannot be a list");
                return invalid(text, "put the arguments in `args`");
            }
            return self.all_know("a `command` that is a list", Feature::Releases);
        }
        self.all_know("deploying a folder", Feature::Releases)?;
        if releases.len() < images.len() {
            return invalid(format!("`{name}` has both a folder and a binary"), "put the binary into the folder");
        }
        if spec.command.is_none() && !has_container {
            return invalid(
                format!("`{name}` is a folder and has no `command`"),
                "set `command`, such as `node app.js`",
            );
        }
        for Release { parts, commit, built } in releases {
            if parts.len() > PARTS_MAX || commit.as_ref().is_some_and(|commit| commit.len() > COMMIT_LEN_MAX) {
                let text = format!("a release has at most {PARTS_MAX} parts, and a commit of {COMMIT_LEN_MAX} bytes");
                return Err(Refusal::limit(text));
            }
            let is_source = built.is_none() && (dry_run || spec.is_build());
            if !is_source
                && spec.release.build.as_ref().is_some_and(|own| built.as_ref().is_none_or(|it| it.command != *own))
            {
                let text = format!("the folder of `{name}` has not been built with this `build`");
                return invalid(text, "deploy the folder again with `narun deploy` or `narun up`, which run the build");
            }
        }
        Ok(())
    }

    /// Hashes everything that the job of a build gets.
    fn inputs_of(&self, job: &ServiceSpec, pins: &SecretPins, source: &Image) -> [u8; 16] {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&ServiceSpec { tag: String::new(), ..job.clone() }.launch_hash_input());
        hasher.update(job.written_places().as_bytes()).update(&source.hash.0);
        hasher
            .update(format!("{:?}", (&job.constraints.os, &job.constraints.arch, source.container_hash())).as_bytes());
        for name in job.secrets() {
            hasher.update(&self.secrets.version(name, pins).unwrap_or_default().to_be_bytes());
        }
        *hasher.finalize().as_bytes().first_chunk().expect("a hash is longer")
    }

    /// Whether the build of a revision has had the variables that a build would get now.
    fn has_variables(&self, rev: &Rev, spec: &ServiceSpec, pins: &SecretPins) -> bool {
        let had: Vec<&EnvVar> = rev.spec.build_variables().collect();
        let is_same = |variable: &EnvVar| {
            let before = variable.secret.as_ref().and_then(|name| Some((name, *rev.revision.built_with.get(name)?)));
            had.contains(&variable)
                && before.is_none_or(|(name, version)| self.secrets.version(name, pins) == Some(version))
        };
        // A request lacks the secrets of an app's file, which the revision has.
        let remains = |variable: &&EnvVar| variable.secret.is_some() || spec.env.contains(variable);
        rev.spec.release.build_secrets == spec.release.build_secrets
            && spec.build_variables().all(is_same)
            && had.iter().all(remains)
    }

    /// The result of the same build in a retained revision. A revision with other privileges does not count, because
    /// its deployer may have had fewer rights.
    fn built_before(
        &self,
        spec: &ServiceSpec,
        pins: &SecretPins,
        source: &Image,
        platform: &Platform,
    ) -> Option<Image> {
        let wanted = Blob { hash: source.hash, size: source.size };
        let is_result = |image: &&Image| {
            let built = image.release.as_ref().and_then(|release| release.built.as_ref());
            image.platform == *platform
                && image.container_hash() == source.container_hash()
                && built.is_some_and(|it| it.source == wanted && Some(&it.command) == spec.release.build.as_ref())
                && image
                    .blobs()
                    .all(|blob| self.copies.holds(&blob.hash) || self.reports.holders(&blob.hash).next().is_some())
        };
        let service = self.services.get(&spec.name)?;
        let is_usable = |rev: &&Rev| rev.spec.privileges() == spec.privileges() && self.has_variables(rev, spec, pins);
        let mut image = service.kept().filter(is_usable).flat_map(|rev| &rev.revision.images).find(is_result)?.clone();
        image.release.as_mut()?.commit.clone_from(&source.release.as_ref()?.commit);
        Some(Image { container: source.container.clone(), ..image })
    }
}
