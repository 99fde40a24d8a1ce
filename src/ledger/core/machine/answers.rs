//! Read-only queries of the state machine: updates for nodes, history for users, facts for the leader. Pure.

use std::time::Duration;

use narun_core::ids::NodeKey;
use narun_core::time::Wall;

use super::Machine;
use super::state::CronJob;
use super::watch::Watch;
use crate::command::{Command, CronKey, LeaseKey, SessionId};
use crate::question::{Account, CronUpdate, FAILED_MAX, FailedCronJob, NodeUpdate};
use crate::rules::Rules;
use crate::run::RunStatus;
use crate::time::LedgerTime;
use crate::timetable::Timeline;

impl Machine {
    /// The index of the last applied entry.
    pub fn applied(&self) -> u64 {
        self.state.applied
    }

    pub fn time(&self) -> LedgerTime {
        self.state.time
    }

    /// Whether at least [`Rules::V0_13`] apply.
    pub fn is_upgraded(&self) -> bool {
        self.state.is_upgraded
    }

    pub fn rules(&self) -> Rules {
        self.state.upgraded_to.max(if self.state.is_upgraded { Rules::V0_13 } else { Rules::V0_12 })
    }

    /// How long the ledger waits for a node without a session before its attempts are lost.
    pub fn grace(&self) -> Duration {
        self.state.grace_seconds.map_or(super::ORPHAN_GRACE, Duration::from_secs)
    }

    pub fn timeline(&self, key: &CronKey) -> Option<&Timeline> {
        self.cron_job(key).ok()?.timeline.as_ref()
    }

    /// The timelines of all cron jobs of the spec or workflow that `key` belongs to.
    pub fn timelines_of_schedule<'a>(&'a self, key: &'a CronKey) -> impl Iterator<Item = &'a Timeline> {
        let from = self.state.cron_jobs.range(CronKey { node: None, ..key.clone() }..);
        from.take_while(|(other, _)| other.is_of_same_schedule(key)).filter_map(|(_, it)| it.timeline.as_ref())
    }

    /// The node of a session. None if it is not open.
    pub fn session(&self, session: SessionId) -> Option<NodeKey> {
        self.state.sessions.get(&session).map(|session| session.node)
    }

    pub fn session_of(&self, node: &NodeKey) -> Option<SessionId> {
        self.index.sessions.get(node).copied()
    }

    /// All open sessions with their nodes.
    pub fn sessions(&self) -> impl Iterator<Item = (SessionId, NodeKey)> {
        self.state.sessions.iter().map(|(id, session)| (*id, session.node))
    }

    /// The session that holds a lease.
    pub fn holder(&self, lease: &LeaseKey) -> Option<SessionId> {
        match lease {
            LeaseKey::Cron(key) => self.state.cron_jobs.get(key)?.holder,
            LeaseKey::Singleton(name) => self.state.singletons.get(name).copied(),
        }
    }

    /// Whether a session holds the lease of any singleton.
    pub fn holds_singleton(&self, session: SessionId) -> bool {
        let mut leases = self.index.leases.get(&session).into_iter().flatten();
        leases.any(|lease| matches!(lease, LeaseKey::Singleton(_)))
    }

    /// All cron jobs, including those whose spec was deleted.
    pub fn cron_jobs(&self) -> impl Iterator<Item = &CronKey> {
        self.state.cron_jobs.keys()
    }

    /// Whether the cron job exists and its spec was not deleted.
    pub fn has_spec(&self, key: &CronKey) -> bool {
        self.cron_job(key).is_ok_and(|cron_job| cron_job.retired.is_none())
    }

    /// The index of the last entry that opened or closed a session.
    pub fn sessions_changed(&self) -> u64 {
        self.index.sessions_changed
    }

    /// The index of the last entry that granted or revoked a lease.
    pub fn leases_changed(&self) -> u64 {
        self.index.leases_changed
    }

    /// Whether a run or job has a timeout due at `time`. The next command processes it.
    pub fn is_due(&self, time: LedgerTime) -> bool {
        let is_lost = |since: &LedgerTime| *since + self.grace() <= time;
        self.index.orphans.first().is_some_and(|(since, ..)| is_lost(since)) || self.is_job_due(time)
    }

    /// Cron jobs that can be forgotten at `time`.
    pub fn forgettable(&self, time: LedgerTime) -> impl Iterator<Item = &CronKey> {
        let old = self.index.retired.iter().take_while(move |(since, _)| *since + super::FORGET_AFTER <= time);
        old.map(|(_, key)| key)
            .filter(move |key| self.cron_job(key).is_ok_and(|cron_job| cron_job.is_forgettable(time)))
    }

    /// Whether a node may propose this command. A node may act for its own session, and for runs that are its own or
    /// have no node. It may not propose leader commands. A command about an unknown object passes this check, and the
    /// state machine rejects it.
    pub fn is_allowed(&self, from: &NodeKey, command: &Command) -> bool {
        let is_own_session = |id: SessionId| self.session(id).is_none_or(|node| node == *from);
        if command.needs() > self.rules() {
            return false;
        }
        match command {
            Command::Open { node, .. } => node == from,
            Command::Close { session } | Command::Release { session, .. } | Command::Attempt { session, .. } => {
                is_own_session(*session)
            }
            Command::Decide(decide) => is_own_session(decide.session),
            Command::Started { cron_job, run, .. } | Command::Ended { cron_job, run, .. } => {
                let run = self.cron_job(cron_job).ok().and_then(|cron_job| cron_job.runs().find(|one| one.id == *run));
                run.and_then(|run| run.node).is_none_or(|node| node == *from)
            }
            Command::Report { node, .. } => node == from,
            Command::TakeTurn { turn, .. } => turn.node == *from,
            Command::RequestRun { .. }
            | Command::Submit { .. }
            | Command::Cancel { .. }
            | Command::Discard { .. }
            | Command::SetQueue { .. }
            | Command::StartWorkflowRun(_)
            | Command::AddSteps { .. }
            | Command::Approval(_)
            | Command::CancelWorkflowRun { .. }
            | Command::DiscardWorkflowRun { .. }
            | Command::UpdateQueue { .. }
            | Command::SubmitWorkflowRun { .. }
            | Command::ResealPlan(_)
            | Command::NoteStatus(_)
            | Command::ChangeState { .. }
            | Command::ClaimBackup { .. }
            | Command::QueueEvents(_)
            | Command::Generation(_)
            | Command::Depart(_)
            | Command::Stay(_) => true,
            Command::Grant { .. }
            | Command::Retire { .. }
            | Command::Forget { .. }
            | Command::Tick
            | Command::Upgrade
            | Command::UpgradeTo(_)
            | Command::Reschedule { .. }
            | Command::SetGrace { .. }
            | Command::AssignJobs { .. }
            | Command::AdvanceSteps { .. } => false,
        }
    }

    /// A cron job's state and history.
    pub fn account(&self, key: &CronKey) -> Option<Account> {
        let cron_job = self.cron_job(key).ok().filter(|cron_job| !cron_job.is_unassigned)?;
        let newest_first = cron_job.open.iter().rev().chain(cron_job.ended.iter().rev());
        Some(Account {
            cursor: cron_job.cursor,
            holder: cron_job.holder.and_then(|session| self.session(session)),
            runs: newest_first.cloned().collect(),
            gaps: cron_job.gaps.iter().rev().cloned().collect(),
            last_success: cron_job.last_success,
            as_of: None,
            asked: cron_job.asked.clone(),
        })
    }

    /// The cron jobs whose most recently finished run failed, at most [`FAILED_MAX`].
    pub fn failed(&self) -> Vec<FailedCronJob> {
        let cron_jobs = self.state.cron_jobs.iter().filter(|(_, cron_job)| cron_job.retired.is_none());
        let failed = cron_jobs.filter_map(|(key, cron_job)| {
            let told = |status| !matches!(status, RunStatus::Replaced | RunStatus::Aborted);
            let run = cron_job.ended.iter().rev().find(|run| run.end.as_ref().is_some_and(|end| told(end.status)))?;
            let is_well = run.end.as_ref().is_some_and(|end| end.status == RunStatus::Success);
            // The outcome of a workflow run is reported by itself.
            (!is_well && run.workflow_run.is_none()).then(|| FailedCronJob { cron_job: key.clone(), run: run.clone() })
        });
        failed.take(FAILED_MAX).collect()
    }

    /// The wall clock of the leader that stamped the last entry.
    pub fn wall(&self) -> Wall {
        self.state.wall
    }

    /// What changed for a node after log index `since`. Returns the complete state if `since` is 0 or too old, and
    /// nothing if this state machine has not applied that index yet.
    pub fn update_for(&self, node: &NodeKey, since: u64) -> NodeUpdate {
        let (is_upgraded, upgraded_to) = (self.state.is_upgraded, self.state.upgraded_to);
        NodeUpdate { is_upgraded, upgraded_to, ..self.changes_for(node, since) }
    }

    fn changes_for(&self, node: &NodeKey, since: u64) -> NodeUpdate {
        let upto = self.state.applied;
        if since > upto {
            return NodeUpdate { upto, ..NodeUpdate::default() };
        }
        let Some(watch) = self.index.watches.get(node) else {
            return NodeUpdate { upto, is_whole: true, ..NodeUpdate::default() };
        };
        if since > 0 && watch.reaches(since) {
            self.tell(node, watch, since, false)
        } else {
            self.tell(node, watch, 0, true)
        }
    }

    fn tell(&self, node: &NodeKey, watch: &Watch<LeaseKey>, since: u64, is_whole: bool) -> NodeUpdate {
        let mut update = NodeUpdate { upto: self.state.applied, is_whole, ..NodeUpdate::default() };
        let lost = watch.gone(0).filter(|_| bug!(LeaseNotTakenAway));
        for lease in watch.changed(since).chain(lost) {
            match lease {
                LeaseKey::Cron(key) => {
                    update
                        .cron_jobs
                        .extend(self.cron_job(key).ok().map(|cron_job| self.cron_update(node, key, cron_job)));
                }
                LeaseKey::Singleton(_) => update.singletons.push(lease.clone()),
            }
        }
        if !is_whole && !bug!(LeaseNotTakenAway) {
            update.gone = watch.gone(since).cloned().collect();
        }
        update
    }

    fn cron_update(&self, node: &NodeKey, key: &CronKey, cron_job: &CronJob) -> CronUpdate {
        CronUpdate {
            cron_job: key.clone(),
            is_held: cron_job.holder.is_some() && (cron_job.holder == self.session_of(node) || bug!(LeaseNotTakenAway)),
            cursor: cron_job.cursor,
            open: cron_job.open.clone(),
            asked: cron_job.asked.clone(),
            timeline: cron_job.timeline.clone(),
            last_exit: cron_job
                .ended
                .back()
                .and_then(|run| Some((run.id, run.end.as_ref().filter(|end| end.status != RunStatus::Lost)?.at))),
        }
    }
}
