//! The attempts of runs on this node: waiting for their binary, running, or being stopped. Pure.

mod deadlines;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use narun_core::ids::{InstanceId, RunId, ServiceName, job_digits};
use narun_core::layout::{Layout, owner_of};
use narun_core::plan::{Ended, Kept, LaunchPlan, ProcessEvent, Stop};
use narun_core::time::Mono;
use narun_crdt::document::RevisionId;
use narun_ledger_core::run::Run;
use narun_ledger_core::runner::{HeldAttempt, Permit};
use narun_spec::RunMode;
use narun_spec::workflow::recipe::Report;

use super::callers::Callers;
use super::steps::Given;
use crate::access::deploy_steps::StepToken;
use crate::effect::Effect;
use crate::instances::launch::{LocalResources, Program, Start, program_for};
use crate::instances::supervisor::Target;
use crate::out::Out;
use crate::services::failures::Process;
use crate::services::pre_deploy::permits;
use crate::services::{Rev, Service};
use crate::{ClusterState, Engine};
use deadlines::{Handed, LAUNCHED_WITHIN};

/// How long an attempt may wait for its binary, files and secrets before it counts as failed to start. Time during
/// which a transfer is in progress does not count; the blob store ends a transfer that stalls.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// This node's attempts, by the keeper's run ID.
#[derive(Debug, Default)]
pub(super) struct Attempts {
    all: BTreeMap<RunId, Attempt>,
    /// Whether an attempt was added since the last check.
    has_new: bool,
    pub(super) callers: Callers,
}

#[derive(Debug)]
struct Attempt {
    /// The spec and the index.
    id: InstanceId,
    /// `None` if the attempt was adopted from the keeper.
    revision: Option<RevisionId>,
    stop: Stop,
    /// The time limit that the keeper is to enforce; 0 means none.
    timeout_seconds: u64,
    phase: Phase,
    /// What the attempt runs if it belongs to a job, since jobs are not in the catalog.
    job: Option<Arc<Rev>>,
    /// The additional inputs of a workflow step.
    given: Option<Given>,
    /// The token of a `deploy` step, once the attempt is handed to the keeper.
    token: Option<StepToken>,
    /// The working directory, once the attempt is handed to the keeper.
    work_dir: PathBuf,
    /// The directory that becomes a release, if the attempt is a build.
    build_dir: Option<PathBuf>,
    /// The last check, if a transfer that the attempt waits for was in progress then.
    fetching_at: Option<Mono>,
    /// The process, once the attempt is handed to the keeper.
    process: Option<Process>,
    /// Whether that process is the program itself, and not its `preDeploy` command.
    is_program: bool,
}

#[derive(Debug)]
enum Phase {
    /// Waiting for its binary until the given time.
    Waiting(Box<Run>, Mono),
    /// Handed to the keeper.
    Handed(Handed),
    /// Finished, but not yet recorded in the ledger.
    Ended,
}

impl Attempt {
    fn is_pre_deploy_process(&self) -> bool {
        !self.is_program && job_digits(&self.id.service).is_none() && matches!(self.phase, Phase::Handed(_))
    }
}

/// What to do with a waiting attempt.
enum LaunchDecision {
    Launch(Box<LaunchPlan>),
    Wait,
    Fail(String),
    /// A `preDeploy` run that is not needed.
    Skip(&'static str),
}

impl Attempts {
    /// Adds an attempt of a run, with its time limit in seconds.
    pub(super) fn begin(&mut self, now: Mono, service: ServiceName, name: RunId, run: (Box<Run>, u64)) {
        let of_service =
            self.all.values().filter(|one| one.id.service == service && !matches!(one.phase, Phase::Ended));
        let taken: BTreeSet<u32> = of_service.map(|one| one.id.index).collect();
        let index = (0..).find(|index| !taken.contains(index)).expect("there are more numbers than attempts");
        self.wait(now, (InstanceId { service, index }, name), run, (None, None));
    }

    /// Adds an attempt of a job. Each attempt of a job has its own log.
    pub(super) fn begin_job(
        &mut self,
        now: Mono,
        named: (InstanceId, RunId),
        run: (Box<Run>, u64),
        (rev, given): (Arc<Rev>, Option<Given>),
    ) {
        self.wait(now, named, run, (Some(rev), given));
    }

    fn wait(
        &mut self,
        now: Mono,
        (id, name): (InstanceId, RunId),
        (run, timeout_seconds): (Box<Run>, u64),
        (job, given): (Option<Arc<Rev>>, Option<Given>),
    ) {
        self.has_new = true;
        let (revision, phase) = (Some(run.revision), Phase::Waiting(run, now + WAIT_MAX));
        let (stop, work_dir) = (Stop::default(), PathBuf::new());
        self.all.insert(
            name,
            Attempt {
                id,
                revision,
                stop,
                timeout_seconds,
                phase,
                job,
                given,
                token: None,
                work_dir,
                build_dir: None,
                fetching_at: None,
                process: None,
                is_program: false,
            },
        );
    }

    /// The revisions of the jobs whose attempts are waiting.
    pub(super) fn waiting_jobs(&self) -> impl Iterator<Item = &Rev> {
        let waits = |attempt: &&Attempt| matches!(attempt.phase, Phase::Waiting(..));
        self.all.values().filter(waits).filter_map(|attempt| attempt.job.as_deref())
    }

    /// The keeper's run ID of the attempt that runs as this instance. A `preDeploy` command only shares its log.
    pub(super) fn running(&self, id: &InstanceId) -> Option<RunId> {
        let is_it = |(_, one): &(&RunId, &Attempt)| {
            one.id == *id && matches!(one.phase, Phase::Handed(_)) && !one.is_pre_deploy_process()
        };
        self.all.iter().find(is_it).map(|(name, _)| *name)
    }

    /// The `preDeploy` commands of a service that have a process, each with the number of its revision.
    pub(super) fn pre_deploys_of(&self, service: &ServiceName) -> Vec<(RunId, u32)> {
        let commands = self.all.iter().filter(|(_, one)| one.id.service == *service && one.is_pre_deploy_process());
        commands.filter_map(|(name, one)| Some((*name, one.process.as_ref()?.target.revision))).collect()
    }

    /// The runs of a schedule that have a process.
    pub(super) fn programs_of(&self, service: &ServiceName) -> Vec<RunId> {
        let is_it =
            |one: &Attempt| one.id.service == *service && one.is_program && matches!(one.phase, Phase::Handed(_));
        self.all.iter().filter(|(_, one)| is_it(one)).map(|(name, _)| *name).collect()
    }

    /// The instance indices of those runs.
    pub(super) fn indices_of(&self, service: &ServiceName) -> Vec<u32> {
        self.programs_of(service).iter().map(|name| self.all[name].id.index).collect()
    }

    pub(super) fn step_tokens(&self) -> impl Iterator<Item = (RunId, &StepToken)> {
        let running = self.all.iter().filter(|(_, one)| matches!(one.phase, Phase::Handed(_)));
        running.filter_map(|(name, one)| Some((*name, one.token.as_ref()?)))
    }

    /// Whether an attempt has not been handed to the keeper yet.
    pub(super) fn has_waiting(&self) -> bool {
        self.all.values().any(|one| matches!(one.phase, Phase::Waiting(..)))
    }

    /// Whether the ledger has recorded the end of every attempt.
    pub(super) fn are_over(&self) -> bool {
        self.all.is_empty()
    }

    /// Whether a spec has an attempt in progress.
    pub(super) fn are_of(&self, service: &ServiceName) -> bool {
        self.all.values().any(|one| one.id.service == *service)
    }

    /// Whether an attempt was added since the last call and some attempt is waiting for its binary.
    pub(super) fn take_new_waiting(&mut self) -> bool {
        std::mem::take(&mut self.has_new) && self.waiting().next().is_some()
    }

    /// Forgets an attempt and returns its working directory.
    pub(super) fn forget(&mut self, name: RunId) -> Option<PathBuf> {
        self.callers.remove(&name);
        self.all.remove(&name).map(|attempt| attempt.work_dir)
    }

    /// An attempt's working directory.
    pub(super) fn work_dir(&self, name: &RunId) -> Option<&Path> {
        self.all.get(name).map(|attempt| attempt.work_dir.as_path())
    }

    /// Whether any attempt uses a working directory of this service.
    pub(super) fn work_in(&self, service: &ServiceName) -> bool {
        self.all.values().any(|attempt| owner_of_dir(&attempt.work_dir).as_ref() == Some(service))
    }

    pub(super) fn next_deadline(&self) -> Option<Mono> {
        let due = |attempt: &Attempt| match attempt.phase {
            Phase::Waiting(_, until) => Some(until),
            Phase::Handed(handed) => handed.next_deadline(),
            Phase::Ended => None,
        };
        self.all.values().filter_map(due).min()
    }

    fn waiting(&self) -> impl Iterator<Item = (RunId, &InstanceId, &Run, Mono)> {
        self.all.iter().filter_map(|(name, attempt)| match &attempt.phase {
            Phase::Waiting(run, until) => Some((*name, &attempt.id, &**run, *until)),
            Phase::Handed(_) | Phase::Ended => None,
        })
    }

    fn set(&mut self, name: RunId, phase: Phase) -> bool {
        self.all.get_mut(&name).map(|attempt| attempt.phase = phase).is_some()
    }

    /// The error of an attempt that was killed because it did not start in time.
    fn overdue(&self, name: &RunId) -> Option<String> {
        let Phase::Handed(handed) = &self.all.get(name)?.phase else { return None };
        handed.overdue()
    }

    fn take_over(&mut self, now: Mono, kept: &[Kept]) {
        for Kept { plan, ended, is_starting, .. } in kept {
            self.callers.add(plan);
            let handed = if *is_starting { Handed::launching(now, plan) } else { Handed::default() };
            let phase = if ended.is_some() { Phase::Ended } else { Phase::Handed(handed) };
            match self.all.get_mut(&plan.run) {
                Some(known) if ended.is_some() => known.phase = phase,
                Some(_) => {}
                None => {
                    let (id, stop, work_dir) = (plan.instance.clone(), plan.stop, plan.work_dir.clone());
                    self.all.insert(
                        plan.run,
                        Attempt {
                            revision: None,
                            id,
                            stop,
                            timeout_seconds: plan.timeout_seconds.unwrap_or(0),
                            phase,
                            job: None,
                            given: None,
                            token: StepToken::of(plan),
                            work_dir,
                            build_dir: plan.build_dir(),
                            fetching_at: None,
                            process: Some(process_of(plan)),
                            is_program: plan.instead.is_empty(),
                        },
                    );
                }
            }
        }
    }
}

/// The service that a working directory is named after.
pub(super) fn owner_of_dir(work_dir: &Path) -> Option<ServiceName> {
    Some(owner_of(work_dir.file_name()?.to_str()?)?.0.service)
}

fn process_of(plan: &LaunchPlan) -> Process {
    let target = Target { launch_hash: plan.launch_hash, revision: plan.revision };
    Process { log: plan.instance.clone(), run: plan.known_run(), target }
}

fn is_job(kept: &Kept) -> bool {
    job_digits(&kept.plan.instance.service).is_some()
}

impl Engine {
    /// Applies keeper events that concern attempts, and returns any other event.
    pub(crate) fn apply_attempt(&mut self, event: ProcessEvent, out: &mut Out) -> Option<ProcessEvent> {
        let now = self.cluster.now;
        let runs = &mut self.cluster.runs;
        let overdue = match &event {
            ProcessEvent::LaunchFailed { run, .. } | ProcessEvent::Exited { run, ended: Ended { code: None, .. } } => {
                runs.attempts.overdue(run).map(|error| ProcessEvent::LaunchFailed { run: *run, error })
            }
            _ => None,
        };
        match overdue.unwrap_or(event) {
            ProcessEvent::KeeperSilent(is_silent) => self.cluster.runs.set_keeper_silent(is_silent, &mut self.dirty),
            ProcessEvent::Holding(kept) => {
                let (attempts, rest): (Vec<Kept>, Vec<Kept>) =
                    kept.into_iter().partition(|kept| kept.plan.is_ledger_run);
                runs.attempts.take_over(now.mono, &attempts);
                for kept in rest.iter().filter(|kept| kept.plan.lease_until.is_some() && kept.ended.is_none()) {
                    self.components.singletons.found(kept.plan.run);
                    out.act(Effect::Kill { run: kept.plan.run });
                }
                let is_built =
                    |kept: &Kept| kept.plan.build_dir().is_some() && kept.ended.is_some_and(|it| it.code == Some(0));
                let leaves_archive = |kept: &Kept| is_built(kept) || runs.runner.unstored(&kept.plan.run).is_some();
                let held = attempts.iter().map(|kept| HeldAttempt {
                    attempt: kept.plan.run,
                    run: kept.plan.known_run(),
                    spec: (!is_job(kept)).then(|| kept.plan.instance.service.clone()),
                    timeout_seconds: kept.plan.timeout_seconds,
                    at: kept.started_at,
                    // An attempt that leaves an archive is finished only once the archive is stored.
                    ended: kept.ended.filter(|_| !leaves_archive(kept)),
                });
                let held: Vec<HeldAttempt> = held.collect();
                runs.runner.holding(now, held);
                for kept in attempts.iter().filter(|kept| !is_job(kept)) {
                    runs.own.recall(self.cluster.me, kept);
                    runs.own.ended(&kept.plan.run, &runs.runner);
                }
                for (run, ended) in attempts.iter().filter_map(|kept| Some((kept.plan.run, kept.ended?))) {
                    self.store_result(run, &ended, out);
                }
                return Some(ProcessEvent::Holding(rest));
            }
            ProcessEvent::KeeperLost => {
                self.components.singletons.lost();
                runs.attempts = Attempts::default();
                self.dirty.traffic = true;
                runs.runner.keeper_lost(now);
                runs.own.all_ended(&runs.runner);
                return Some(ProcessEvent::KeeperLost);
            }
            ProcessEvent::Lost { run } if runs.attempts.set(run, Phase::Ended) => {
                runs.runner.attempts_lost(now, |attempt| *attempt == run);
                runs.own.ended(&run, &runs.runner);
            }
            ProcessEvent::Launched { run, at, .. } if runs.attempts.all.contains_key(&run) => {
                if let Some(Attempt { phase: Phase::Handed(handed), .. }) = runs.attempts.all.get_mut(&run) {
                    handed.launched();
                }
                runs.runner.started(now, run, at);
                runs.own.started(&run, at);
                // Jobs start by the thousand, and most have no volumes.
                if runs.attempts.all[&run].job.as_ref().is_none_or(|job| job.spec.has_volumes()) {
                    self.cluster.volumes.look();
                }
            }
            ProcessEvent::LaunchFailed { run, error } if runs.attempts.set(run, Phase::Ended) => {
                runs.runner.failed_to_start(now, run, error);
                runs.own.ended(&run, &runs.runner);
                let blobs: Vec<_> =
                    self.cluster.run_by(&self.cluster.runs.attempts.all[&run]).flat_map(Rev::blobs).collect();
                blobs.iter().for_each(|hash| self.cluster.copies.doubt(hash));
                self.dirty.mark_blobs(blobs);
            }
            ProcessEvent::Reported { run, text } => {
                if let Some(report) = Report::read(&text) {
                    runs.runner.reported(run, report);
                }
            }
            ProcessEvent::Exited { run, ended } if runs.attempts.set(run, Phase::Ended) => {
                if self.cluster.is_ending && ended.code != Some(0) {
                    runs.runner.node_ends(&run);
                }
                if !self.store_result(run, &ended, out) {
                    self.cluster.runs.runner.ended(run, &ended);
                    self.cluster.runs.own.ended(&run, &self.cluster.runs.runner);
                }
            }
            other => {
                if let ProcessEvent::Exited { run, .. }
                | ProcessEvent::LaunchFailed { run, .. }
                | ProcessEvent::Lost { run } = &other
                {
                    self.components.singletons.ended(run);
                }
                return Some(other);
            }
        }
        None
    }

    /// Starts storing what an attempt has left and returns true, if there is something. Its exit is reported
    /// afterwards.
    fn store_result(&mut self, attempt: RunId, ended: &Ended, out: &mut Out) -> bool {
        match self.cluster.runs.attempts.all.get(&attempt).and_then(|attempt| attempt.build_dir.clone()) {
            Some(folder) if ended.code == Some(0) => {
                self.cluster.runs.store_build(attempt, &folder, ended, out);
                true
            }
            Some(_) => false,
            None => self.store_archive(attempt, ended, out),
        }
    }

    /// Launches waiting attempts that have their binary and may still start, and fails those that waited too long.
    /// Returns true if there is something to report to the ledger.
    pub(super) fn launch_waiting(&mut self, out: &mut Out) -> bool {
        self.extend_waits();
        let pre_deploys =
            self.cluster.runs.attempts.waiting().filter(|(name, id, run, _)| self.cluster.is_pre_deploy(name, id, run));
        let pre_deploys = pre_deploys.map(|(_, id, run, _)| (id.service.clone(), run.id, run.trigger)).collect();
        self.cluster.pre_deploys.settle_permits(self.cluster.now.mono, pre_deploys, out);
        let decided: Vec<(RunId, LaunchDecision)> = self
            .cluster
            .runs
            .attempts
            .waiting()
            .map(|(name, id, run, until)| (name, self.look_at_waiting(name, id, run, until)))
            .collect();
        let mut has_failed = false;
        for (name, verdict) in decided {
            match verdict {
                LaunchDecision::Wait => {}
                LaunchDecision::Launch(mut plan) => {
                    if self.cluster.values().flag(crate::settings::Setting::NatsValues) {
                        super::own::count_attempts_from_zero(&mut plan);
                    }
                    if let Some(attempt) = self.cluster.runs.attempts.all.get_mut(&name) {
                        if let Some(given) = attempt.given.take() {
                            given.add_to(&mut plan, &Layout::new(&self.cluster.config.data_dir));
                        }
                        if let Some(rev) = attempt.job.as_ref().filter(|_| plan.build_dir().is_some()) {
                            super::builds::prepare(&mut plan, &rev.spec, &Layout::new(&self.cluster.config.data_dir));
                        }
                        if attempt.job.is_none() {
                            let layout = Layout::new(&self.cluster.config.data_dir);
                            let here = self.cluster.reports.volumes_on(&self.cluster.me);
                            self.cluster.renames.follow(&self.cluster.services, here, &layout, &mut plan);
                        }
                        self.cluster.reports.require_volumes(&self.cluster.me, &mut plan);
                        attempt.build_dir = plan.build_dir();
                        attempt.token = StepToken::of(&plan);
                        attempt.work_dir.clone_from(&plan.work_dir);
                        attempt.process = Some(process_of(&plan));
                        attempt.is_program = plan.instead.is_empty();
                        plan.timeout_seconds = Some(attempt.timeout_seconds);
                        plan.start_by = Some(self.cluster.now.mono + LAUNCHED_WITHIN);
                        attempt.stop = plan.stop;
                        attempt.phase = Phase::Handed(Handed::launching(self.cluster.now.mono, &plan));
                    }
                    self.cluster.runs.attempts.callers.add(&plan);
                    out.act(Effect::Launch(plan));
                }
                LaunchDecision::Fail(error) => {
                    self.cluster.runs.attempts.set(name, Phase::Ended);
                    self.cluster.runs.runner.failed_to_start(self.cluster.now, name, error);
                    self.cluster.runs.own.ended(&name, &self.cluster.runs.runner);
                    has_failed = true;
                }
                LaunchDecision::Skip(why) => {
                    self.cluster.runs.attempts.set(name, Phase::Ended);
                    self.cluster.runs.runner.skipped(self.cluster.now, name, why);
                    self.cluster.runs.own.ended(&name, &self.cluster.runs.runner);
                    has_failed = true;
                }
            }
        }
        has_failed
    }

    /// Postpones the deadlines of waiting attempts by the time that their transfers have been in progress.
    fn extend_waits(&mut self) {
        let is_fetching = |(name, id, run, _): (RunId, &InstanceId, &Run, Mono)| {
            let mut blobs = self.cluster.revision_of(&name, id, run).into_iter().flat_map(Rev::blobs);
            (name, blobs.any(|hash| self.cluster.copies.is_fetching(&hash)))
        };
        let waiting: Vec<(RunId, bool)> = self.cluster.runs.attempts.waiting().map(is_fetching).collect();
        let now = self.cluster.now.mono;
        for (name, is_fetching) in waiting {
            let Some(attempt) = self.cluster.runs.attempts.all.get_mut(&name) else { continue };
            let before = std::mem::replace(&mut attempt.fetching_at, is_fetching.then_some(now));
            if let (Phase::Waiting(_, until), Some(before)) = (&mut attempt.phase, before) {
                *until = *until + now.since(before);
            }
        }
    }

    fn look_at_waiting(&self, name: RunId, id: &InstanceId, run: &Run, until: Mono) -> LaunchDecision {
        let Some(rev) = self.cluster.revision_of(&name, id, run) else {
            return LaunchDecision::Fail(format!(
                "revision {} of `{}` is no longer retained",
                run.revision.number, id.service
            ));
        };
        if self.cluster.is_pre_deploy(&name, id, run) {
            match self.cluster.pre_deploy_permit(&id.service, run, until) {
                permits::Permit::Run => {}
                permits::Permit::Wait => return LaunchDecision::Wait,
                permits::Permit::Skip(why) => return LaunchDecision::Skip(why),
            }
        }
        // A schedule of an app waits like its services.
        if let Some(hold) = self.cluster.apps.hold_of(self.cluster.services.get(&id.service), rev)
            && rev.spec.mode != RunMode::Service
        {
            return if self.cluster.now.mono < until {
                LaunchDecision::Wait
            } else {
                LaunchDecision::Fail(format!("it still {hold}"))
            };
        }
        // A waiting attempt would keep the volumes in use.
        if let Some(hold) = self.cluster.schedule_hold(id) {
            return LaunchDecision::Fail(hold.to_string());
        }
        if rev.spec.mode != RunMode::Service
            && self.cluster.services.get(&id.service).is_some_and(Service::wants_instances)
        {
            return LaunchDecision::Fail(format!("`{}` is no longer a schedule", id.service));
        }
        // A service that has become a schedule may still be stopping, in the same directory.
        if rev.spec.mode != RunMode::Service && self.cluster.instances.is_active(&id.service, id.index) {
            let error = || format!("the instance `{id}` did not stop within {} s", WAIT_MAX.as_secs());
            return if self.cluster.now.mono < until { LaunchDecision::Wait } else { LaunchDecision::Fail(error()) };
        }
        if rev.spec.shares_volumes() && self.components.snapshots.pauses_sharer(&self.cluster, &id.service).is_some() {
            let error = || format!("a snapshot of its volumes did not end within {} s", WAIT_MAX.as_secs());
            return if self.cluster.now.mono < until { LaunchDecision::Wait } else { LaunchDecision::Fail(error()) };
        }
        if self.cluster.awaits_first_scan(&id.service) {
            let error = || format!("the volumes were not listed within {} s", WAIT_MAX.as_secs());
            return if self.cluster.now.mono < until { LaunchDecision::Wait } else { LaunchDecision::Fail(error()) };
        }
        if self.components.leftovers.is_removing(&id.service) || self.cluster.are_volumes_changing(&id.service) {
            let error = || format!("earlier data of `{}` was not removed within {} s", id.service, WAIT_MAX.as_secs());
            return if self.cluster.now.mono < until { LaunchDecision::Wait } else { LaunchDecision::Fail(error()) };
        }
        let Some(program) = program_for(rev, &self.cluster.config) else {
            return LaunchDecision::Fail(format!(
                "`{}` has no binary for {}",
                id.service, self.cluster.config.platform
            ));
        };
        let resources = LocalResources {
            copies: &self.cluster.copies,
            programs: &self.cluster.programs,
            secrets: &self.cluster.secrets,
        };
        let is_here = program.is_here(rev, resources);
        match self.cluster.runs.runner.permit(self.cluster.now.mono, &name) {
            Permit::Gone => return LaunchDecision::Fail("its run was closed before it could start".to_owned()),
            Permit::Unconfirmed if is_here && self.cluster.now.mono >= until => {
                return LaunchDecision::Fail(format!(
                    "the ledger did not confirm the run within {} s",
                    WAIT_MAX.as_secs()
                ));
            }
            Permit::Unconfirmed if is_here => return LaunchDecision::Wait,
            Permit::Stands | Permit::Unconfirmed => {}
        }
        if is_here {
            let start =
                Start { rev, program, id, name, run: Some(run), lease: None, secrets: self.cluster.secrets.given(rev) };
            let is_job = job_digits(&id.service).is_some();
            return LaunchDecision::Launch(Box::new(match rev.spec.mode {
                _ if is_job => start.job(&self.cluster.config),
                RunMode::Service => start.pre_deploy(&self.cluster.config),
                RunMode::Cron(_) | RunMode::Job(_) => {
                    self.cluster.traced(start.plan(&self.cluster.config), &rev.spec, run)
                }
            }));
        }
        if self.cluster.now.mono < until {
            return LaunchDecision::Wait;
        }
        let trouble = program.trouble(rev, resources);
        let trouble = trouble.unwrap_or_else(|| "no reachable node has it".to_owned());
        let (waited, name) = (
            WAIT_MAX.as_secs(),
            match program {
                Program::Image(image) => image.file_name.as_str(),
                Program::Host(path) => path,
            },
        );
        let what = match program.is_found(resources) {
            true => "a required file or secret".to_owned(),
            false => format!("its binary `{name}`"),
        };
        LaunchDecision::Fail(format!("{what} was not available after {waited} s: {trouble}"))
    }
}

impl ClusterState {
    fn revision_of(&self, name: &RunId, id: &InstanceId, run: &Run) -> Option<&Rev> {
        match self.runs.attempts.all.get(name).and_then(|attempt| attempt.job.as_deref()) {
            Some(rev) => Some(rev),
            None => {
                // A `preDeploy` run may have been claimed before its revision reached this node.
                let service = self.services.get(&id.service)?;
                permits::requested(service, run).or_else(|| service.history.iter().find(|rev| rev.id == run.revision))
            }
        }
    }

    fn is_pre_deploy(&self, name: &RunId, id: &InstanceId, run: &Run) -> bool {
        let is_of_service = |rev: &Rev| rev.spec.mode == RunMode::Service;
        job_digits(&id.service).is_none() && self.revision_of(name, id, run).is_some_and(is_of_service)
    }

    /// The process of an attempt, if it is a `preDeploy` command.
    pub(crate) fn pre_deploy_process(&self, name: &RunId) -> Option<Process> {
        let process = self.runs.attempts.all.get(name)?.process.as_ref()?;
        let rev = self.services.get(&process.log.service)?.started_from(process.target)?;
        (rev.spec.mode == RunMode::Service).then(|| process.clone())
    }

    /// The revisions that this node's attempts run.
    pub(crate) fn attempted(&self) -> impl Iterator<Item = &Rev> {
        self.runs.attempts.all.values().flat_map(|attempt| self.run_by(attempt))
    }

    /// The revision of an attempt. An adopted attempt may have any revision.
    fn run_by<'a>(&'a self, attempt: &'a Attempt) -> impl Iterator<Item = &'a Rev> {
        let history = self.services.get(&attempt.id.service).into_iter().flat_map(|service| &service.history);
        history.filter(|rev| attempt.revision.is_none_or(|id| id == rev.id)).chain(attempt.job.as_deref())
    }

    /// Binaries that attempts of this node wait for.
    pub(crate) fn awaited(&self) -> impl Iterator<Item = (&ServiceName, &Rev)> {
        let waiting = self.runs.attempts.waiting();
        waiting.filter_map(|(name, id, run, _)| Some((&id.service, self.revision_of(&name, id, run)?)))
    }
}
