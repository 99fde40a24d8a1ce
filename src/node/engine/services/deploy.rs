//! Checks a deploy against the cluster, and writes its revision. Pure.

use std::collections::BTreeSet;

use narun_core::feature::Feature;
use narun_core::ids::ServiceName;
use narun_core::image::Image;
use narun_core::refusal::{Refusal, RefusalCode};
use narun_crdt::revision::{DESIRED_LEN_MAX, Revision};
use narun_crdt::roster::InstanceReport;
use narun_crdt::shared_file::Pinned;
use narun_spec::{Place, Placement, RunMode, ServiceSpec, inherit};

use crate::ClusterState;
use crate::editor::Editor;
use crate::effect::Response;
use crate::files::same_files;
use crate::input::{Deploy, NewFile};
use crate::out::Out;
use crate::services::draft::{Draft, generation, reloads, same_images, unchanged, unused_generation};
use crate::services::dry_runs::DryRuns;
use crate::services::dry_runs::Preview;
use crate::services::eligibility::held_against;
use crate::services::outcomes::is_given_up;
use crate::services::programs::{self, PATH_LEN_MAX, PROGRAMS_MAX};
use crate::services::{Rev, Service};

/// The maximum number of services in a cluster.
pub(crate) const SERVICES_MAX: usize = 10_000;

/// A deploy that has passed its checks.
struct CheckedDeploy {
    draft: Draft,
    notes: Vec<String>,
    /// Whether the service's current revision is what the deploy asks for.
    is_same: bool,
}

impl Editor<'_> {
    /// Returns `None` if the response is deferred until enough nodes have the revision.
    pub(crate) fn deploy(&mut self, id: u64, mut deploy: Deploy, out: &mut Out) -> Result<Option<Response>, Refusal> {
        let CheckedDeploy { draft, is_same, .. } = self.cluster().checked_deploy(&mut deploy)?;
        let Deploy { spec, acks, acks_timeout, files, .. } = deploy;
        let is_unchanged = |known: &&Service| is_same && draft.generation == generation(known);
        let same = self.cluster().services.get(&spec.name).filter(is_unchanged).map(unchanged);
        for file in files {
            self.put_file(file, out)?;
        }
        if same.is_some() {
            return Ok(same);
        }
        let response = if acks > 1 {
            self.revise_and_reply_when_stored(&spec, draft, id, (acks, acks_timeout), out);
            None
        } else {
            Some(self.revise(&spec, draft, out))
        };
        self.forget_unused_files(&spec.name, out);
        Ok(response)
    }
}

impl DryRuns {
    /// Starts the dry run of a deploy, which responds to the request when it ends.
    pub(crate) fn try_deploy(
        &mut self,
        cluster: &ClusterState,
        id: u64,
        mut deploy: Deploy,
        out: &mut Out,
    ) -> Result<(), Refusal> {
        let CheckedDeploy { draft, mut notes, is_same } = cluster.checked_deploy(&mut deploy)?;
        let Deploy { spec, first_lines, .. } = deploy;
        let current = cluster.services.get(&spec.name).map_or(0, |known| known.current.revision.number);
        let revision = Revision { number: current + u32::from(!is_same), ..cluster.revision(&spec, draft, None) };
        let revision = Revision { places: cluster.places_for(&revision), ..revision };
        notes.extend(cluster.memory_note(&revision));
        let preview = Preview { changed: !is_same, spec: Box::new(spec), notes };
        self.try_out(cluster, id, revision, preview, first_lines, out);
        Ok(())
    }
}

impl ClusterState {
    /// Replaces `local` with this node's name, which the checks of nodes and of volumes need.
    pub(super) fn resolve_local(&self, spec: &mut ServiceSpec) -> Result<(), Refusal> {
        spec.resolve_local(&self.config.name).map_err(|mistake| Refusal::invalid(mistake.to_string()))
    }

    /// Checks a deploy, and completes its specification with what it inherits.
    fn checked_deploy(&self, deploy: &mut Deploy) -> Result<CheckedDeploy, Refusal> {
        let Deploy { spec, images, acks, dry_run, files, stopped, rules, .. } = deploy;
        if matches!(spec.mode, RunMode::Job(_)) {
            let text = format!("`{}` is a job: jobs are submitted, not deployed", spec.name);
            return Err(Refusal::invalid(text).hint("use `narun job submit --config FILE`"));
        }
        let known = self.services.get(&spec.name);
        if rules.must_be_new && (known.is_some() || self.services.unreadable().contains(&spec.name)) {
            return Err(name_in_use(&spec.name));
        }
        self.check_standalone(&spec.name)?;
        self.check_claims(&[spec], &[])?;
        let mut notes = match (rules.given, known) {
            (Some(given), Some(service)) => inherit::inherit(spec, given, &service.inheritable()),
            _ => Vec::new(),
        };
        if spec.shares_volumes() {
            return Err(
                Refusal::invalid("only the parts of an app can have `sharedVolumes`").hint("see `narun up --help`")
            );
        }
        self.resolve_local(spec)?;
        self.add_image_volumes(spec, images);
        self.continue_volumes(&mut [&mut *spec], None);
        let volumes = self.compare_volumes(&[(spec, self.origin_of(&spec.name))], &[], None);
        volumes.check(self, rules.allows_empty_volumes)?;
        notes.extend(volumes.notes(self, &spec.name));
        notes.extend(self.left_volumes_note(spec, self.origin_of(&spec.name)));
        notes.extend(self.deleted_data_note(&spec.name));
        notes.extend(crate::volumes::path_note(known, spec, images));
        notes.extend(crate::volumes::replicas_note(known, spec));
        notes.extend(self.why_stops_first(spec));
        notes.extend(self.ingress_note(spec));
        notes.extend(spec.traffic.open_methods_note());
        notes.extend(crate::runs::overlap_note(spec));
        notes.extend(self.host_network_note(spec, images, false));
        notes.extend(self.freeze_note(spec, images));
        notes.extend(crate::volumes::of_images::temporary_note(spec, images));
        let files = self.check_deploy(spec, images, files, *acks, *dry_run)?;
        let is_replaced =
            |it: &&Service| spec.replaces(&it.current.spec) || !same_images(&it.current.revision.images, images);
        notes.extend(known.filter(is_replaced).and_then(|known| self.gap_note(known, spec)));
        let is_same = known.is_some_and(|known| {
            let revision = &known.current.revision;
            revision.spec == spec.to_stored()
                && same_images(&revision.images, images)
                && same_files(&known.current.files, &files)
                && revision.stopped == *stopped
        });
        let is_alike = |rev: &Rev| {
            same_images(&rev.revision.images, images) && same_files(&rev.files, &files) && !spec.replaces(&rev.spec)
        };
        // Users deploy the same again after fixing the cause of its failure.
        let retried = known.filter(|known| match is_same {
            true => self.is_stuck(known),
            false => !is_alike(&known.current) && self.was_tried_in_vain(known, is_alike),
        });
        let draft = Draft {
            stopped: *stopped,
            generation: retried.map(unused_generation).or(known.map(generation)).unwrap_or_default(),
            reloads: known.map_or(0, reloads),
            ..Draft::of_deploy(images.clone(), files)
        };
        Ok(CheckedDeploy { draft, notes, is_same })
    }

    /// Whether the service's `preDeploy` or all its instances have failed.
    pub(crate) fn is_stuck(&self, service: &Service) -> bool {
        if self.has_pre_deploy_failed(service) {
            return true;
        }
        let mut instances = self.reports.reports(&service.name).flat_map(|(_, report)| &report.instances).peekable();
        let has_failed = |one: &InstanceReport| is_given_up(one) || (one.is_unstable && !one.was_ready);
        service.current.spec.mode == RunMode::Service
            && instances.peek().is_some()
            && instances.all(has_failed)
            && !self.is_initializing(service)
    }

    /// Validates a deploy. Returns the files that it mounts.
    pub(crate) fn check_deploy(
        &self,
        spec: &mut ServiceSpec,
        images: &[Image],
        new: &[NewFile],
        acks: u32,
        dry_run: bool,
    ) -> Result<Vec<Pinned>, Refusal> {
        let invalid = |message: String| Refusal::invalid(message);
        self.admit_program(spec, images)?;
        self.check_not_sender(&spec.name)?;
        self.check_release(spec, images, dry_run)?;
        match programs::of_host(spec, images) {
            Some(program) => self.check_program(program)?,
            None if images.is_empty() => {
                return Err(invalid(format!("`{}` has no binary", spec.name)).hint(
                    "deploy a binary or a folder, or name a host program by its absolute path: `command: /usr/bin/...`",
                ));
            }
            None => {}
        }
        for (at, image) in images.iter().enumerate() {
            if let Some(other) = images[..at].iter().find(|other| other.platform == image.platform) {
                let (one, two) = (&other.file_name, &image.file_name);
                return Err(invalid(format!("`{one}` and `{two}` are both for {}", image.platform))
                    .hint("deploy one binary for each platform"));
            }
            // A dry run precedes the upload, so that nothing is transferred for a rejected deploy.
            if !dry_run && !image.blobs().all(|blob| self.copies.holds(&blob.hash)) {
                let text = format!("the binary `{}` is not in this node's store", image.file_name);
                return Err(Refusal::not_found(text).hint("upload it first, for example with `narun deploy`"));
            }
        }
        if self.services.get(&spec.name).is_none() && self.services.iter().count() >= SERVICES_MAX {
            return Err(Refusal::limit(format!("too many services: the limit is {SERVICES_MAX}")));
        }
        if acks == 0 || acks as usize > self.nodes.members().len() {
            let members = self.nodes.members().len();
            return Err(invalid(format!("cannot wait for {acks} nodes to acknowledge: the cluster has {members}")));
        }
        if spec.confinement.reach.is_some() {
            self.all_know("`reach`", Feature::Reach)?;
        }
        self.resolve_local(spec)?;
        new.iter().try_for_each(|new| self.check_file(new, dry_run))?;
        let files = self.pinned(spec, new)?;
        self.check_secrets(spec)?;
        self.check_certificates(spec)?;
        crate::traffic::files::check_static_files(spec, images)?;
        self.check_backups(spec)?;
        self.check_fields_known(spec)?;
        if matches!(&spec.mode, RunMode::Cron(cron) if cron.is_quartz()) {
            self.all_know("Quartz and AWS schedules", Feature::QuartzSchedules)?;
        }
        if spec.selects_node() {
            self.all_know("`NARUN_API` and `NARUN_TOKEN` in `env`", Feature::DeploySteps)?;
        }
        if spec.on_change.is_live() {
            self.all_know("this `onChange`", Feature::Reload)?;
        }
        let len = Revision::desired_len(spec, images, &files);
        if len > DESIRED_LEN_MAX {
            let text = format!("`{}` takes {len} bytes in the catalog; the limit is {DESIRED_LEN_MAX}", spec.name);
            return Err(Refusal::limit(text).hint("put long text in a file that the program reads"));
        }
        // Each node checks for a host program itself.
        if programs::of_host(spec, images).is_none() || matches!(spec.placement, Placement::Named(_)) {
            self.check_places(spec, images)?;
        }
        self.check_volumes(spec, self.origin_of(&spec.name))?;
        Ok(files)
    }

    /// Rejects a host program that some member could not run or report.
    fn check_program(&self, program: &str) -> Result<(), Refusal> {
        self.all_know("a `command` without a binary", Feature::HostPrograms)?;
        let limit = |text: String| Err(Refusal::limit(text));
        let len = program.len();
        if len > PATH_LEN_MAX {
            return limit(format!("the path of `command` is {len} bytes long; the limit is {PATH_LEN_MAX}"));
        }
        let named: BTreeSet<&String> = self.programs.named().values().collect();
        if named.len() >= PROGRAMS_MAX && !named.iter().any(|named| *named == program) {
            return limit(format!("services use too many different host programs: the limit is {PROGRAMS_MAX}"));
        }
        Ok(())
    }

    /// Refuses a return to an earlier specification that names a node which has left.
    pub(crate) fn check_named_nodes(&self, spec: &ServiceSpec) -> Result<(), Refusal> {
        let Placement::Named(places) = &spec.placement else { return Ok(()) };
        places.iter().try_for_each(|place| match &place.node {
            Place::Node(name) => self.member(name).map(drop),
            _ => Ok(()),
        })
    }

    /// Checks that every named node is a member, has a binary, and is not known to violate the constraints.
    fn check_places(&self, spec: &ServiceSpec, images: &[Image]) -> Result<(), Refusal> {
        let needs_binary = programs::of_host(spec, images).is_none();
        let Placement::Named(places) = &spec.placement else {
            return if needs_binary { self.check_platforms(images) } else { Ok(()) };
        };
        for place in places {
            let Place::Node(name) = &place.node else { continue };
            // The specification is invalid; this is not a missing API resource.
            let member = self.member(name).map_err(|refusal| Refusal { code: RefusalCode::Invalid, ..refusal })?;
            if !member.role.carries_work() {
                let text = format!("node `{name}` is an operator-only member and runs no workloads");
                return Err(Refusal::invalid(text).hint("remove it from `nodes`"));
            }
            if let Some(secret) = self.secrets.closed_to(spec, &member.key).first() {
                let text = format!("node `{name}` may not read the secret `{secret}`");
                return Err(Refusal::invalid(text)
                    .hint(format!("`narun secret set '{secret}' --nodes` sets which nodes may read it")));
            }
            let Some(facts) = self.reports.facts(&member.key) else { continue };
            let held = held_against(&spec.constraints, &facts.labels, &facts.platform, facts.capacity.as_ref());
            if !held.unmet.is_empty() {
                let text = format!("node `{name}` does not meet the constraint `{}`", held.unmet.join("`, `"));
                return Err(Refusal::invalid(text).hint(format!(
                    "`narun node info {name}` shows its properties; remove the node or the constraint"
                )));
            }
            if needs_binary && !images.iter().any(|image| image.platform.runs_on(&facts.platform)) {
                let platform = &facts.platform;
                return Err(Refusal::invalid(format!("no binary for node `{name}`, which is {platform}"))
                    .hint("add a binary for that platform, or leave the node out"));
            }
        }
        Ok(())
    }

    /// Rejects binaries that no member can run, once all members have reported their platforms.
    fn check_platforms(&self, images: &[Image]) -> Result<(), Refusal> {
        let members = self.nodes.members().values().filter(|member| member.role.carries_work());
        let told: Option<BTreeSet<_>> =
            members.map(|member| Some(&self.reports.facts(&member.key)?.platform)).collect();
        let Some(told) = told.filter(|told| !told.is_empty()) else { return Ok(()) };
        if told.iter().any(|platform| images.iter().any(|image| image.platform.runs_on(platform))) {
            return Ok(());
        }
        let list = |platforms: Vec<String>| platforms.join(", ");
        let ours = list(images.iter().map(|image| image.platform.to_string()).collect());
        let theirs = list(told.iter().map(ToString::to_string).collect());
        let text = format!("no node can run a binary for {ours}: the nodes are {theirs}");
        Err(Refusal::invalid(text).hint("add a binary for that platform"))
    }
}

fn name_in_use(name: &ServiceName) -> Refusal {
    Refusal::conflict(format!("a service or schedule named `{name}` already exists"))
        .hint(format!("choose another name, or delete it first with `narun service delete {name}`"))
}
