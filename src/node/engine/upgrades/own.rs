//! This node's way to the new binary, and its restarts. Pure.
//!
//! ```text
//!  Idle ──has the binary──▶ Testing ──▶ Ready ──its turn──▶ Leaving ──▶ Replaced
//!                              │                                           │ the process is replaced
//!                              ▼                                           ▼
//!                           Failed ◀──the old binary starts again───── OnTrial ──healthy──▶ Confirming ──▶ Idle
//! ```
//!
//! A node on trial reports its previous version. No member uses a feature or a format of the new version until every
//! trial has succeeded, so the previous binary can always read the node's data.

use std::collections::BTreeSet;
use std::time::Duration;

use narun_core::ids::{BlobHash, InstanceId, ServiceName};
use narun_core::time::Mono;
use narun_core::version::Version;
use narun_crdt::certificate::one_line;
use narun_crdt::upgrade::{Progress, Stage};

use super::task::{Boot, Candidate, Failure, Task, Trial};
use crate::ClusterState;
use crate::effect::Effect;
use crate::mutation::Mutation;
use crate::out::Out;
use crate::upgrades::Upgrades;

/// How long a new binary has to become healthy. It usually needs an election and a lease, which take a few seconds.
const HEALTHY_WITHIN: Duration = Duration::from_secs(60);

/// How long it must stay healthy: two renewals of its session.
const HEALTHY_FOR: Duration = Duration::from_secs(1);

/// The time for this node's last record and response to leave before its process is replaced.
const ANNOUNCED_FOR: Duration = Duration::from_millis(100);

/// How long a leaving process waits for runs that it has claimed to start. That takes milliseconds, unless a binary is
/// being fetched.
const QUIET_WITHIN: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) enum Own {
    #[default]
    Idle,
    Testing(u64),
    Ready(u64),
    Failed(Failure),
    /// The node claims no more slots. Without a candidate, it restarts with its own binary.
    Leaving {
        to: Option<Candidate>,
        since: Mono,
    },
    /// The shell replaces the process. Holds the upgrade, if one is the reason.
    Replaced(Option<u64>),
    OnTrial {
        trial: Trial,
        until: Mono,
        healthy_since: Option<Mono>,
    },
    Confirming(Trial),
}

impl Own {
    pub(super) fn new(boot: Boot, now: Mono) -> Self {
        match boot {
            Boot::Ordinary => Self::Idle,
            Boot::OnTrial(trial) => Self::OnTrial { trial, until: now + HEALTHY_WITHIN, healthy_since: None },
            Boot::AfterFailure(failure) => Self::Failed(failure),
        }
    }

    /// Whether the process is about to be replaced, or may be.
    pub(super) fn is_under_way(&self) -> bool {
        !matches!(self, Self::Idle | Self::Testing(_) | Self::Ready(_) | Self::Failed(_))
    }

    pub(super) fn tested(&mut self, upgrade: u64, error: Option<String>) {
        if matches!(self, Self::Testing(tested) if *tested == upgrade) {
            *self = error.map_or(Self::Ready(upgrade), |reason| Self::Failed(Failure { upgrade, reason }));
        }
    }

    pub(super) fn next_deadline(&self, now: Mono) -> Option<Mono> {
        let deadlines = match self {
            Self::Leaving { since, .. } => [Some(*since + ANNOUNCED_FOR), Some(*since + QUIET_WITHIN)],
            Self::OnTrial { until, healthy_since, .. } => [Some(*until), healthy_since.map(|at| at + HEALTHY_FOR)],
            _ => return None,
        };
        deadlines.into_iter().flatten().filter(|deadline| *deadline > now).min()
    }
}

impl Upgrades {
    /// Starts to replace this process.
    pub(super) fn leave_process(&mut self, cluster: &ClusterState, to: Option<Candidate>, out: &mut Out) {
        out.mutate(Mutation::StopClaiming);
        self.own = Own::Leaving { to, since: cluster.now.mono };
    }

    pub(super) fn settle_own_upgrade(&mut self, cluster: &ClusterState, out: &mut Out) {
        // A node that is told to stop must not start again.
        if cluster.is_ending || cluster.shutdown_drain != Default::default() {
            return;
        }
        let now = cluster.now.mono;
        match &self.own {
            Own::Replaced(_) | Own::Confirming(_) => {}
            Own::OnTrial { .. } => self.settle_trial(cluster, out),
            Own::Leaving { to, since } => {
                let waited = now.since(*since);
                if waited >= QUIET_WITHIN || (waited >= ANNOUNCED_FOR && !cluster.runs.is_starting_runs()) {
                    let task = to.clone().map_or(Task::Restart, |to| Task::Switch(cluster.trial_for(to)));
                    self.own = Own::Replaced(to.as_ref().map(|to| to.upgrade));
                    out.act_when_durable(Effect::Upgrade(Box::new(task)));
                }
            }
            Own::Idle | Own::Testing(_) | Own::Ready(_) | Own::Failed(_) => self.settle_preparation(cluster, out),
        }
    }

    fn settle_preparation(&mut self, cluster: &ClusterState, out: &mut Out) {
        // The upgrade may have been cancelled while this node was down.
        let Some(candidate) = cluster.candidate().filter(|_| cluster.caught_up) else { return };
        match &self.own {
            Own::Testing(_) => {}
            Own::Failed(failure) if failure.upgrade == candidate.upgrade => {}
            Own::Ready(upgrade) if *upgrade == candidate.upgrade => {
                let current = cluster.upgrades.current.as_ref();
                if current.is_some_and(|upgrade| cluster.lineup(upgrade).is_turn_of(&cluster.me))
                    && self.take_turn(cluster, out)
                {
                    self.leave_process(cluster, Some(candidate), out);
                }
            }
            _ if cluster.copies.is_executable(&candidate.hash) => {
                self.own = Own::Testing(candidate.upgrade);
                out.act(Effect::Upgrade(Box::new(Task::Test(candidate))));
            }
            _ => {}
        }
    }

    fn settle_trial(&mut self, cluster: &ClusterState, out: &mut Out) {
        let Own::OnTrial { trial, until, healthy_since } = &self.own else { return };
        let now = cluster.now.mono;
        let (trial, until, since) = (trial.clone(), *until, healthy_since.unwrap_or(now));
        self.own = match cluster.why_unhealthy(&trial.ready, trial.had_proxy_problem) {
            None if now.since(since) >= HEALTHY_FOR => {
                out.act_when_durable(Effect::Upgrade(Box::new(Task::Confirm)));
                Own::Confirming(trial)
            }
            None => Own::OnTrial { trial, until, healthy_since: Some(since) },
            Some(why) if now >= until => {
                let reason = format!("it was not healthy after {} s: {why}", HEALTHY_WITHIN.as_secs());
                out.act(Effect::Upgrade(Box::new(Task::FallBack { reason })));
                Own::Replaced(Some(trial.candidate.upgrade))
            }
            Some(_) => Own::OnTrial { trial, until, healthy_since: None },
        };
    }

    pub(super) fn own_progress(&self, cluster: &ClusterState) -> Option<Progress> {
        let progress = |upgrade, stage, reason: Option<&str>| Progress { upgrade, stage, reason: reason.map(one_line) };
        match &self.own {
            Own::Leaving { to: Some(Candidate { upgrade, .. }), .. }
            | Own::Replaced(Some(upgrade))
            | Own::OnTrial { trial: Trial { candidate: Candidate { upgrade, .. }, .. }, .. }
            | Own::Confirming(Trial { candidate: Candidate { upgrade, .. }, .. }) => {
                Some(progress(*upgrade, Stage::Switching, None))
            }
            own => {
                let Candidate { upgrade, hash, .. } = cluster.candidate()?;
                Some(match own {
                    Own::Ready(ready) if *ready == upgrade => progress(upgrade, Stage::Ready, None),
                    Own::Failed(it) if it.upgrade == upgrade => progress(upgrade, Stage::Failed, Some(&it.reason)),
                    _ => progress(upgrade, Stage::Preparing, cluster.copies.trouble(&hash, &"the binary").as_deref()),
                })
            }
        }
    }
}

impl ClusterState {
    /// The binary that this node is to run, if it is newer than its own.
    pub(super) fn candidate(&self) -> Option<Candidate> {
        let upgrade = self.upgrades.current.as_ref()?;
        let binary = upgrade.binaries.iter().find(|binary| binary.platform == self.config.platform)?;
        let is_newer = self.version.parse::<Version>().is_ok_and(|own| own < upgrade.version);
        is_newer.then(|| Candidate { upgrade: upgrade.id, version: upgrade.version.clone(), hash: binary.hash })
    }

    fn trial_for(&self, candidate: Candidate) -> Trial {
        // A singleton stops with this process, and its next start may take longer than the trial.
        let is_singleton = |id: &InstanceId| self.services.get(&id.service).is_some_and(|it| it.current.spec.singleton);
        let ready = self.own_instances().filter(|((id, _), is_ready)| *is_ready && !is_singleton(id));
        let ready = ready.map(|(instance, _)| instance).collect();
        Trial { candidate, previous: self.version.clone(), ready, had_proxy_problem: self.proxy.problem.is_some() }
    }

    /// What this process does not yet do as well as the one before it.
    fn why_unhealthy(&self, ready: &BTreeSet<(InstanceId, BlobHash)>, had_proxy_problem: bool) -> Option<String> {
        if !self.instances.is_known() {
            return Some("its keeper does not respond".to_owned());
        }
        if !self.caught_up || !self.nodes.is_heard() {
            return Some("it reaches no other member".to_owned());
        }
        if self.runs.runner().sure_until().is_none_or(|until| until <= self.now.mono) {
            return Some("it has no session in the ledger".to_owned());
        }
        if !had_proxy_problem && !self.proxy.is_settled {
            return Some(self.proxy.problem.clone().unwrap_or_else(|| "its proxy does not serve".to_owned()));
        }
        // An instance that a deploy has replaced or moved in the meantime is no longer listed.
        let mut unready = self.own_instances().filter(|(instance, is_ready)| !is_ready && ready.contains(instance));
        unready.next().map(|((instance, _), _)| format!("instance `{instance}` is no longer ready"))
    }

    /// This node's instances with their launch hashes, and whether each is ready.
    fn own_instances(&self) -> impl Iterator<Item = ((InstanceId, BlobHash), bool)> {
        let of = |service: &ServiceName| {
            let instances = self.reports.report(service, &self.me).into_iter().flat_map(|report| &report.instances);
            let id = |index| InstanceId { service: service.clone(), index };
            instances.map(|one| ((id(one.index), one.launch_hash), one.ready)).collect::<Vec<_>>()
        };
        self.reports.services_of(&self.me).flat_map(of)
    }
}
