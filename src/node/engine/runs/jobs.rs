//! Jobs on this node: which ones it can run, and how a job is launched. Pure.
//!
//! A job submitted with `narun job` is a revision like a service's, but is stored in the ledger instead of the catalog.
//! This module decodes it and runs it like an attempt of a cron spec.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;

use narun_core::feature::Feature;
use narun_core::ids::{InstanceId, NodeKey, RunId, ServiceName, job_service};
use narun_core::time::Mono;
use narun_crdt::document::RevisionId;
use narun_crdt::revision::Revision;
use narun_ledger_core::job::{ClassSample, Job, JobBody, JobClass, Offer};
use narun_spec::workflow::recipe::Recipe;

use super::steps::Told;
use crate::out::Out;
use crate::secrets::ask_for_secret;
use crate::services::eligibility::{Ineligible, Obstacle};
use crate::services::placement::Drain;
use crate::services::{Rev, Service, programs};
use crate::view::NodeStatus;
use crate::{ClusterState, Engine};

/// How long a class without jobs is remembered. The ledger asks again if another such job arrives.
const CLASS_KEPT_FOR: Duration = Duration::from_secs(600);

/// What this node knows about jobs.
#[derive(Debug, Default)]
pub(super) struct Jobs {
    classes: BTreeMap<JobClass, Class>,
    has_offered: bool,
}

/// Jobs that can run on the same nodes.
#[derive(Debug)]
struct Class {
    /// One job of the class, represented as a service.
    sample: Option<Service>,
    /// The jobs are steps that need a workspace.
    is_pinned: bool,
    asked: Mono,
}

/// Whether a job names a single node. It runs there even if the disk is full: its purpose may be to free space.
fn is_for_one_node(sample: &Service) -> bool {
    sample.current.spec.placement.only_node().is_some()
}

impl Engine {
    /// Processes the ledger's updates on jobs, and offers this node's capacity.
    pub(super) fn offer_slots(&mut self) {
        for sample in self.cluster.runs.runner.take_unjudged() {
            self.judge_class(&sample);
        }
        if let Some(changes) = self.cluster.runs.runner.take_blob_changes() {
            self.dirty.mark_blobs(self.cluster.demand.change_jobs(changes));
        }
        // Voters of earlier versions cannot read the commands that an offer causes. After the first offer, jobs may
        // exist, so keep offering.
        if !self.cluster.runs.jobs.has_offered && self.cluster.all_know("jobs", Feature::Jobs).is_err() {
            return;
        }
        self.cluster.runs.jobs.has_offered = true;
        let now = self.cluster.now.mono;
        self.forget_classes(now);
        let is_ready = self.cluster.caught_up && !self.cluster.is_ending;
        // A drained node finishes the workflow runs whose workspaces it has.
        let is_drained = self.cluster.drain_of(&self.cluster.me) != Drain::No;
        let slots = if is_ready { self.cluster.config.slots } else { 0 };
        let mut offer = Offer { slots, takes_blob_changes: true, ..Offer::default() };
        for (class, known) in &self.cluster.runs.jobs.classes {
            let sample = known.sample.as_ref().filter(|_| known.is_pinned || !is_drained);
            let sample = sample.filter(|sample| !self.cluster.host.is_disk_full || is_for_one_node(sample));
            match sample.map(|sample| self.cluster.can_run(sample)) {
                Some(Some(true)) => offer.able.push(*class),
                Some(None) => {}
                Some(Some(false)) | None => offer.unable.push(*class),
            }
        }
        self.cluster.runs.runner.set_offer(Some(offer));
    }

    fn judge_class(&mut self, &ClassSample { class, ref body, is_pinned }: &ClassSample) {
        let asked = self.cluster.now.mono;
        if let Some(known) = self.cluster.runs.jobs.classes.get_mut(&class) {
            known.asked = asked;
            return;
        }
        let sample = self.cluster.rev_of_job(body).map(|rev| Service {
            name: name_of(class),
            current: rev,
            history: Vec::new(),
            outlived: None,
        });
        if let Some(sample) = &sample {
            let program = programs::of_host(&sample.current.spec, &sample.current.revision.images);
            self.cluster.programs.set(&sample.name, program);
        }
        self.cluster.runs.jobs.classes.insert(class, Class { sample, is_pinned, asked });
    }

    fn forget_classes(&mut self, now: Mono) {
        let old = |_: &JobClass, class: &mut Class| now.since(class.asked) >= CLASS_KEPT_FOR;
        let gone: Vec<JobClass> = self.cluster.runs.jobs.classes.extract_if(.., old).map(|(class, _)| class).collect();
        for class in gone {
            self.cluster.programs.set(&name_of(class), None);
        }
    }

    /// Adds an attempt of a job. It is launched once its inputs are available.
    pub(super) fn begin_job(&mut self, attempt: RunId, job: Job) {
        let Job { context, plan, archives, workspace, .. } = job;
        let (now, run) = (self.cluster.now, Box::new(job.run));
        let Some(mut rev) = self.cluster.rev_of_job(&job.new.body) else {
            let error = "this version of narun cannot read the job's specification".to_owned();
            return self.cluster.runs.runner.failed_to_start(now, attempt, error);
        };
        self.cluster.trace_job(&mut rev, &job.new);
        self.components.leftovers.began_job();
        let id = InstanceId { service: job_service(run.id), index: run.attempt.saturating_sub(1) };
        let deploys = Recipe::of_args(&rev.spec.args).is_some_and(|recipe| recipe.authority().is_some());
        let secret = (deploys && job.new.like.is_none()).then(|| self.rng.random());
        let given = match job.new.step {
            Some(of) => match self.cluster.tell_step(
                &mut rev,
                attempt,
                Told { workflow_run: of.workflow_run, context, plan, archives, workspace, secret },
            ) {
                Ok(given) => Some(given),
                Err(error) => return self.cluster.runs.runner.failed_to_start(now, attempt, error.to_string()),
            },
            None => None,
        };
        self.cluster.runs.attempts.begin_job(
            now.mono,
            (id, attempt),
            (run, job.new.timeout_seconds),
            (Arc::new(rev), given),
        );
    }

    /// Requests the secrets that waiting jobs need and this node cannot decrypt yet.
    pub(super) fn ask_for_secrets(&mut self, out: &mut Out) {
        let waiting = self.cluster.runs.attempts.waiting_jobs();
        let missing = waiting.flat_map(|rev| self.cluster.secrets.unreadable(rev));
        let missing: BTreeSet<_> = missing.collect();
        for name in missing {
            // A refusal shows up as the reason why the job is waiting.
            let _ = ask_for_secret(&self.cluster, &name, out);
        }
    }
}

impl ClusterState {
    /// Whether this node can run jobs of a class. `None` if that is not known yet.
    fn can_run(&self, sample: &Service) -> Option<bool> {
        let Some(member) = self.nodes.members().get(&self.me) else { return Some(false) };
        let program = programs::of_host(&sample.current.spec, &sample.current.revision.images);
        if program.is_some_and(|program| self.programs.has(program).is_none()) {
            return None;
        }
        match self.ineligible(sample, &self.me, member) {
            // A drain is independent of the class.
            None | Some(Ineligible::Drained) => Some(true),
            Some(Ineligible::Untold) => None,
            // The facts lag behind the lookup, so use the lookup's result.
            Some(Ineligible::Unfit(obstacles)) if matches!(obstacles[..], [Obstacle::NoProgram(_)]) => {
                program.and_then(|program| self.programs.has(program))
            }
            Some(_) => Some(false),
        }
    }

    /// Explains why no node can run a job. `None` if some node can.
    pub(crate) fn why_waits(&self, body: &JobBody) -> Option<String> {
        let rev = self.rev_of_job(body)?;
        let sample = Service { name: rev.spec.name.clone(), current: rev, history: Vec::new(), outlived: None };
        let can = |node: &NodeKey| {
            let is_here = matches!(self.nodes.status(node).0, NodeStatus::Alive | NodeStatus::Suspect);
            is_here
                && (is_for_one_node(&sample) || !self.reports.facts(node).is_some_and(|facts| facts.is_disk_full))
                && self.nodes.members().get(node).is_some_and(|member| self.ineligible(&sample, node, member).is_none())
        };
        let can_some = self.nodes.members().keys().any(can);
        let is_full = |node: &NodeKey| self.reports.facts(node).is_some_and(|facts| facts.is_disk_full);
        let full = self.eligible(&sample).filter(is_full).count();
        (!can_some).then(|| match full {
            0 => self.obstacles(&sample, None),
            _ => "the disks of the nodes that can run it are full".to_owned(),
        })
    }

    /// Decodes a job's revision.
    pub(crate) fn rev_of_job(&self, body: &JobBody) -> Option<Rev> {
        let revision = minicbor::decode::<Revision>(&body.0).ok()?;
        Rev::read(RevisionId { number: 1, hash: [0; 4] }, revision, &self.files, &self.secrets)
    }
}

/// The name of a class's sample.
fn name_of(class: JobClass) -> ServiceName {
    ServiceName::new(&format!("job-class-{:016x}", class.0)).expect("letters, digits and dashes")
}
