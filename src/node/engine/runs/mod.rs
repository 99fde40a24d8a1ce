//! Cron specs on this node: connects the runner to the ledger and the keeper. Pure.
//!
//! `ledger::runner` decides what to request and what to run. This module turns its decisions into effects, and feeds it
//! the responses of the ledger and the keeper. Each attempt takes the lowest free index of its spec on this node, so
//! that it has a log and a working directory like an instance. Consecutive runs of a spec all use index 0; only
//! overlapping runs need more.

mod attempts;
mod builds;
mod callers;
#[cfg(test)]
mod edit_tests;
mod firing;
mod health;
mod jobs;
pub(crate) mod leases;
pub(crate) mod one_off;
mod own;
#[cfg(test)]
mod pause_tests;
mod prepared;
#[cfg(test)]
mod prepared_tests;
mod silence;
mod steps;
pub(crate) mod submission;
mod traceparent;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use narun_core::ids::{InstanceId, NodeKey, RunId, ServiceName, WorkflowName};
use narun_core::refusal::Refusal;
use narun_core::time::{Mono, Now, Wall};
use narun_ledger_core::command::{CronKey, LeaseKey};
use narun_ledger_core::question::LedgerStatus;
use narun_ledger_core::runner::{Act, CronPlan, Runner, Specs};
use narun_ledger_core::time::Slot;
use narun_spec::schedule::{Schedule, Zone};
use narun_spec::{Concurrency, CronPolicy, RunMode, ServiceSpec};

use crate::effect::Effect;
use crate::input::LedgerEvent;
use crate::out::Out;
use crate::services::Service;
use crate::services::leftovers::JOBS_QUESTION;
use crate::services::pre_deploy::{self, PreDeploys};
use crate::view::OwnRun;
use crate::{ClusterState, Engine};
use attempts::Attempts;
use firing::Firing;
use health::Health;
use jobs::Jobs;
use own::Own;
use silence::Silence;
use steps::Storing;

/// How many times the runner may be settled in one turn. Every round after the first is caused by an attempt that
/// failed to start.
const ROUNDS_MAX: usize = 16;

/// This node's state for running cron specs.
#[derive(Debug)]
pub(crate) struct Runs {
    runner: Runner,
    specs: Table,
    attempts: Attempts,
    prepared: prepared::Prepared,
    own: Own,
    /// The voters and the leader, as last reported.
    standing: LedgerStatus,
    /// See [`LedgerEvent::RolledBack`].
    is_rolled_back: bool,
    firing: Firing,
    pub(crate) health: Health,
    silence: Silence,
    jobs: Jobs,
    storing: Storing,
    /// The wall clock minus the boot clock when the runner's alarms were set, in milliseconds.
    offset: Option<i128>,
}

/// The execution plans of cron specs and of scheduled workflows, by name.
#[derive(Debug, Default)]
struct Table {
    services: BTreeMap<ServiceName, CronPlan>,
    workflows: BTreeMap<WorkflowName, CronPlan>,
}

impl Table {
    fn has_schedules(&self) -> bool {
        !self.workflows.is_empty() || self.services.values().any(|spec| spec.timetable.is_some())
    }
}

impl Specs for Table {
    fn cron_job(&self, key: &CronKey) -> Option<&CronPlan> {
        if key.is_workflow {
            self.workflows.get(&WorkflowName::from_service_name(&key.name))
        } else {
            self.services.get(&key.name)
        }
    }
}

/// How many `preDeploy` runs the ledger keeps: one for each revision that a rollback can reach.
const PRE_DEPLOYS_KEPT: u32 = 50;

/// How far the two clocks may drift apart before that counts as a wall clock step, in milliseconds.
const STEP_MIN: i128 = 100;

impl Runs {
    /// The keeper's run ID of the attempt that runs as this instance.
    pub(crate) fn running_attempt(&self, id: &InstanceId) -> Option<RunId> {
        self.attempts.running(id)
    }

    /// Creates the state for this boot of the node.
    pub(crate) fn new(me: NodeKey, boot_id: u64, now: Mono) -> Self {
        Self {
            runner: Runner::new(me, boot_id),
            specs: Table::default(),
            attempts: Attempts::default(),
            prepared: prepared::Prepared::default(),
            own: Own::default(),
            standing: LedgerStatus::default(),
            is_rolled_back: false,
            firing: Firing::new(now),
            health: Health::default(),
            silence: Silence::new(now),
            jobs: Jobs::default(),
            storing: Storing::default(),
            offset: None,
        }
    }

    pub(crate) fn runner(&self) -> &Runner {
        &self.runner
    }

    /// What this process knows of this node's runs of a spec, unordered.
    pub(crate) fn own_runs(&self, cron: &ServiceName) -> Vec<OwnRun> {
        self.own.of(cron, &self.runner)
    }

    /// Whether this node has attempts of a spec in progress.
    pub(crate) fn has_attempts(&self, cron: &ServiceName) -> bool {
        self.attempts.are_of(cron)
    }

    /// The instance indices of a schedule's runs that have a process on this node.
    pub(crate) fn running_indices(&self, cron: &ServiceName) -> Vec<u32> {
        self.attempts.indices_of(cron)
    }

    /// Stops the runs of a schedule on this node. Returns whether any has yet to exit.
    pub(crate) fn stop_programs(&mut self, now: Mono, cron: &ServiceName, out: &mut Out) -> bool {
        let runs = self.attempts.programs_of(cron);
        runs.iter().for_each(|run| self.attempts.stop(now, *run, out));
        !runs.is_empty()
    }

    /// Stops the `preDeploy` commands of a service that was stopped or deleted since they started.
    pub(crate) fn stop_pre_deploys(&mut self, now: Mono, name: &ServiceName, service: Option<&Service>, out: &mut Out) {
        for (run, revision) in self.attempts.pre_deploys_of(name) {
            if pre_deploy::is_cancelled(service, revision) {
                self.runner.abort(&run);
                self.attempts.stop(now, run, out);
            }
        }
    }

    /// Updates the plan of a spec. `service` is `None` if it was deleted.
    pub(crate) fn set_spec(&mut self, now: Wall, name: &ServiceName, service: Option<&Service>) {
        match service.and_then(|service| spec_of(service, now)) {
            Some(spec) => drop(self.specs.services.insert(name.clone(), spec)),
            None if self.specs.services.remove(name).is_none() => return,
            None => {}
        }
        self.runner.spec_changed(name);
    }

    /// Updates the plan of a workflow. `None` if it was deleted or has no schedule.
    pub(crate) fn set_workflow(&mut self, name: &WorkflowName, plan: Option<CronPlan>) {
        match plan {
            Some(plan) => drop(self.specs.workflows.insert(name.clone(), plan)),
            None if self.specs.workflows.remove(name).is_none() => return,
            None => {}
        }
        self.runner.workflow_changed(name);
    }

    /// Records whether the workflow run of a slot was started.
    pub(crate) fn workflow_started(&mut self, now: Now, attempt: RunId, started: Result<(), Refusal>) {
        match started {
            Ok(()) => self.runner.delegated(attempt),
            Err(error) => self.runner.failed_to_start(now, attempt, error.to_string()),
        }
    }

    /// Whether the ledger has not responded for some seconds.
    pub(crate) fn is_ledger_silent(&self) -> bool {
        self.firing.is_silent()
    }

    /// See [`Runner::stop_claiming`].
    pub(crate) fn stop_claiming(&mut self) {
        self.runner.stop_claiming();
    }

    /// Whether a run would be lost with this process, because the keeper does not have it yet.
    pub(crate) fn is_starting_runs(&self) -> bool {
        self.runner.expects_grants() || self.attempts.has_waiting()
    }

    /// Whether a run, a job or a step is in progress on this node.
    pub(crate) fn has_work(&self) -> bool {
        !self.attempts.are_over()
    }

    /// The ledger's leader, as last reported.
    pub(crate) fn leader(&self) -> Option<NodeKey> {
        self.standing.leader
    }

    /// The ledger's voters, as last reported.
    pub(crate) fn voters(&self) -> &[NodeKey] {
        &self.standing.voters
    }

    /// Sets whether a spec's slots are recorded as suspended instead of fired.
    pub(crate) fn suspend(&mut self, name: &ServiceName, suspend: bool) {
        let Some(spec) = self.specs.services.get_mut(name) else { return };
        if std::mem::replace(&mut spec.policy.suspend, suspend) != suspend {
            self.runner.spec_changed(name);
        }
    }

    /// How many milliseconds this node's clock is ahead of the voters' median, if the skew denies it leases.
    pub(crate) fn clock_ahead(&self) -> Option<i64> {
        self.runner.clock_ahead()
    }

    /// A schedule of this node that does not fire because a clock was set back, and until when.
    pub(crate) fn decided_ahead(&self) -> Option<(ServiceName, Wall)> {
        self.silence.cron_job().map(|(name, until)| (name.clone(), until.wall()))
    }

    pub(crate) fn next_deadline(&self) -> Option<Mono> {
        let own = [self.firing.next_deadline(), self.silence.next_deadline()];
        let deadlines = [self.runner.next_deadline(), self.attempts.next_deadline()].into_iter().chain(own);
        deadlines.flatten().min()
    }

    fn look_at_clock(&mut self, now: Now) {
        let offset = i128::from(now.wall.0) - i128::from(now.mono.0);
        // A slow drift accumulates, so compare with the offset at which the alarms were set.
        if self.offset.is_some_and(|before| (before - offset).abs() < STEP_MIN) {
            return;
        }
        if self.offset.replace(offset).is_some() {
            self.runner.clock_stepped();
            self.silence.look(now.mono);
            for spec in self.specs.services.values_mut().chain(self.specs.workflows.values_mut()) {
                spec.suspended_until = spec.suspended_until.min(Slot::at(now.wall));
                spec.edited = spec.edited.min(Slot::at(now.wall));
            }
        }
    }
}

/// The execution plan of a cron spec.
fn spec_of(service: &Service, now: Wall) -> Option<CronPlan> {
    let RunMode::Cron(cron) = &service.current.spec.mode else { return pre_deploy_of(service) };
    // Every part of a stored specification was validated when it was read.
    let plan = CronPlan::new(service.name.as_str(), cron, service.current.revision.stopped, service.current.id)?;
    // The change has already happened, even if the clock of the node that made it was ahead.
    let slot = |at: Option<Wall>| at.map_or(Slot(0), |at| Slot::at(at.min(now)));
    let (suspended_until, edited) = (slot(service.resumed_at()), slot(service.edited_at()));
    Some(CronPlan { suspended_until, edited, cancelled_before: service.cancelled_before(), ..plan })
}

/// A note for a schedule whose overlapping runs do not see each other's volumes.
pub(crate) fn overlap_note(spec: &ServiceSpec) -> Option<String> {
    let overlaps = matches!(&spec.mode, RunMode::Cron(cron) if cron.policy.concurrency == Concurrency::Allow);
    (overlaps && spec.has_volumes()).then(|| {
        format!("`{}` allows overlapping runs: each further run gets volumes of its own, which start empty", spec.name)
    })
}

/// The plan of the `preDeploy` command, which runs before a service is updated.
fn pre_deploy_of(service: &Service) -> Option<CronPlan> {
    if service.current.spec.pre_deploy.is_empty() || !service.wants_instances() {
        return None;
    }
    Some(CronPlan {
        // Unused.
        schedule: Schedule::parse("@yearly", Zone::UTC, service.name.as_str()).ok()?,
        policy: CronPolicy { history_limit: PRE_DEPLOYS_KEPT, ..CronPolicy::default() },
        revision: service.current.id,
        suspended_until: Slot(0),
        edited: Slot(0),
        timetable: None,
        is_per_node: false,
        cancelled_before: 0,
    })
}

impl Engine {
    pub(crate) fn apply_ledger(&mut self, event: LedgerEvent, out: &mut Out) {
        match event {
            LedgerEvent::Answered { id, answer } if let Some(call) = self.calls.take(id) => {
                self.call_answered(call, answer, out);
            }
            LedgerEvent::Answered { id, answer } if PreDeploys::asks(id) => {
                self.dirty.services.extend(self.cluster.pre_deploys.answered(self.cluster.now.mono, id, &answer));
            }
            LedgerEvent::Answered { id: JOBS_QUESTION, answer } => {
                self.components.leftovers.jobs_answered(&self.cluster, &answer, out);
            }
            LedgerEvent::Answered { id, answer } => {
                self.cluster.runs.firing.heard(self.cluster.now, &answer);
                let (before, rules) = (self.cluster.runs.clock_ahead(), self.cluster.runs.runner.rules());
                self.cluster.runs.runner.answered(self.cluster.now, id, answer);
                self.cluster.runs.silence.look(self.cluster.now.mono);
                self.dirty.cluster |= self.cluster.runs.runner.rules() != rules;
                // The clock skew is one of the facts that this node reports.
                self.dirty.cluster |= self.cluster.runs.clock_ahead() != before;
            }
            LedgerEvent::Update => self.cluster.runs.runner.has_updates(),
            LedgerEvent::Status(standing) => {
                let was_voter = self.cluster.is_voter();
                self.cluster.runs.standing = standing;
                self.dirty.cluster |= self.cluster.is_voter() != was_voter;
                self.dirty.problems = true;
            }
            LedgerEvent::RolledBack(is_rolled_back) => {
                self.cluster.runs.is_rolled_back = is_rolled_back;
                self.dirty.problems = true;
            }
        }
    }

    /// A node that cannot run anything must hold no lease, so its session expires if that persists. No new session
    /// starts while something runs under a lease of the previous one.
    pub(crate) fn may_ask_ledger(&self) -> bool {
        self.cluster.instances.is_known() && !self.components.singletons.waits()
    }

    /// Sends the requests and launches and stops the attempts that are due.
    pub(crate) fn settle_runs(&mut self, out: &mut Out) {
        let runs = &mut self.cluster.runs;
        self.dirty.cluster |= runs.silence.settle(self.cluster.now, &runs.runner);
        if runs.firing.settle(self.cluster.now.mono) {
            self.dirty.problems = true;
        }
        if !self.may_ask_ledger() {
            return self.settle_prepared(out);
        }
        self.cluster.runs.look_at_clock(self.cluster.now);
        self.offer_slots();
        // Renewals are most of the traffic of an idle node in a large cluster. The leader needs the voters' clocks, and
        // the first candidates of a lease may get it at any moment.
        let is_needed = self.cluster.leases.is_next_in_line || self.cluster.runs.voters().contains(&self.cluster.me);
        self.cluster.runs.runner.set_spare(self.membership.peers().is_some() && !is_needed);
        self.cluster.runs.kill_overdue_attempts(self.cluster.now, out);
        for _ in 0..ROUNDS_MAX {
            let acts = self.cluster.runs.runner.settle(self.cluster.now, &self.cluster.runs.specs, &mut self.rng);
            for act in acts {
                self.carry_out(act, out);
            }
            self.apply_mutations(out);
            if !self.launch_waiting(out) {
                break;
            }
        }
        self.settle_prepared(out);
        if self.cluster.runs.attempts.take_new_waiting() {
            self.dirty.mark_blobs([]);
        }
        self.ask_for_secrets(out);
        // A stop without a grace period is due at once.
        self.cluster.runs.kill_overdue_attempts(self.cluster.now, out);
    }

    /// Releases a lease.
    pub(crate) fn release(&mut self, lease: &LeaseKey, out: &mut Out) {
        if let Some(act) = self.cluster.runs.runner.release(lease) {
            self.carry_out(act, out);
        }
    }

    /// Closes this node's session, so that the ledger reassigns its leases. No further requests are sent. While a
    /// singleton runs here, the session must expire instead, which the keeper enforces.
    pub(crate) fn close_session(&mut self, out: &mut Out) {
        let is_in_use =
            |lease: &LeaseKey| matches!(lease, LeaseKey::Singleton(name) if self.cluster.instances.has(name));
        if self.cluster.runs.runner.singletons().keys().any(is_in_use) {
            self.cluster.runs.stop_claiming();
        } else if let Some(act) = self.cluster.runs.runner.close() {
            self.carry_out(act, out);
        }
    }

    fn carry_out(&mut self, act: Act, out: &mut Out) {
        match act {
            Act::Ask { id, question } => out.act(Effect::AskLedger { id, question }),
            Act::Launch { cron_job, attempt, run, .. } if cron_job.is_workflow => {
                self.components.starts.start_slot(
                    &self.cluster,
                    &WorkflowName::from_service_name(&cron_job.name),
                    attempt,
                    &run,
                    out,
                );
            }
            Act::Launch { cron_job, attempt, run, timeout_seconds } => {
                self.cluster.runs.own.begun(cron_job.name.clone(), attempt, &run);
                self.cluster.runs.attempts.begin(self.cluster.now.mono, cron_job.name, attempt, (run, timeout_seconds));
            }
            Act::LaunchJob { attempt, job } => self.begin_job(attempt, *job),
            Act::Stop { attempt } => self.cluster.runs.attempts.stop(self.cluster.now.mono, attempt, out),
            Act::Acknowledge { attempt } => {
                let work_dir = self.cluster.runs.attempts.forget(attempt);
                out.act(Effect::Acknowledge { run: attempt });
                if let Some(work_dir) = work_dir {
                    self.remove_work_dir(&work_dir, out);
                }
            }
        }
    }
}

impl ClusterState {
    /// A cron spec that does not fire because the clock was set back, with a message and a hint.
    pub(crate) fn what_waits_for_the_clock(&self) -> Option<(ServiceName, String, &'static str)> {
        let mut members = self.nodes.members().keys().filter(|key| self.is_up(key));
        let (name, until) = members.find_map(|key| self.reports.facts(key)?.decided_ahead.as_ref())?;
        let text = format!(
            "no slot is fired before {until}: the clock was set back, and slots up to that time were already decided and never run twice"
        );
        Some((name.clone(), text, "`narun cron run` runs it now; if the clock is wrong, correct it"))
    }

    /// The message and hint shown while this node's disk is rolled back and the node is not yet readmitted.
    pub(crate) fn rollback_reason(&self) -> Option<(&'static str, &'static str)> {
        let text = "its disk was rolled back to an earlier state (a restored backup or snapshot) and has lost ledger writes that it acknowledged: \
                    it does not vote until the other voters readmit it";
        let hint = "readmission needs a majority of the voters not counting this node, or every member reachable if it was the only voter; if they \
                    are permanently lost, see `narun ledger recover --help`";
        self.runs.is_rolled_back.then_some((text, hint))
    }

    /// Why no slot fires from this node and since when, with a hint. `None` if nothing needs the ledger.
    pub(crate) fn why_nothing_fires(&self) -> Option<(String, &'static str)> {
        let since: Wall = self.runs.firing.silent_since(self.now)?;
        let has_backup = |volume: &narun_spec::Volume| volume.backup.as_ref().is_some_and(|it| it.schedule.is_some());
        let needs_ledger = |spec: &narun_spec::ServiceSpec| {
            spec.singleton || !spec.pre_deploy.is_empty() || spec.volumes.iter().any(has_backup)
        };
        let stops = if self.runs.specs.has_schedules() {
            "no cron slot fires from this node"
        } else if self.services.iter().any(|it| it.wants_instances() && needs_ledger(&it.current.spec)) {
            "singletons, `preDeploy` commands and scheduled snapshots cannot run on this node"
        } else if self.needs_issuer() {
            "certificates cannot be ordered or renewed"
        } else {
            return None;
        };
        let voters = &self.runs.standing.voters;
        let is_away = |node: &&NodeKey| **node != self.me && !self.nodes.reachable().contains(*node);
        let name = |node: &NodeKey| self.name_of(node).map_or_else(|| node.short(), ToString::to_string);
        let away: Vec<String> = voters.iter().filter(is_away).map(name).collect();
        let cause = match (voters.is_empty(), away.is_empty()) {
            (true, _) => "no ledger voter has been found yet".to_owned(),
            (false, true) => "its voters have no leader yet".to_owned(),
            (false, false) if away.len() * 2 >= voters.len() => {
                format!("{} of its {} voters are unreachable: {}", away.len(), voters.len(), away.join(", "))
            }
            (false, false) => format!("its leader does not respond; unreachable: {}", away.join(", ")),
        };
        let text = format!("{stops}: the ledger has not responded since {since}: {cause}");
        let hint = "slots wait for a majority of the voters and are caught up according to their policy; services keep running; bring the voters back, \
                    or see `narun ledger recover --help` if they are permanently lost";
        Some((text, hint))
    }
}
