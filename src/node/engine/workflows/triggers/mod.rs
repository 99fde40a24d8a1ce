//! Starts workflow runs on events. Pure.
//!
//! The ledger's leader adds each event that triggers a workflow to the ledger's queue, starts the run with the event's
//! ID as its idempotency key, and then removes the event. A new leader continues from the queue, and the other voters
//! add what its predecessor has missed, so an event starts one run.
//! While a member runs an earlier release, the queue is in the leader's memory.

pub(crate) mod causes;
mod following;
mod leading;
mod observer;

use std::collections::BTreeMap;
use std::time::Duration;

use narun_core::refusal::Refusal;
use narun_core::time::{Mono, Wall};
use narun_crdt::roster::HostProblem;
use narun_ledger_core::event_queue::{QUEUED_MAX, QueuedEvent};
use narun_ledger_core::question::{Answer, Question};
use narun_ledger_core::rules::Rules;
use narun_ledger_core::runner::legacy_slots;
use narun_ledger_core::workflow_run::WorkflowRunPage;

use self::following::Following;
use self::leading::Leading;
use self::observer::{Observer, WAITING_MAX};
use crate::ClusterState;
use crate::components::Component;
use crate::input::{Cause, StartWorkflow, Starter};
use crate::ledger_calls::Call;
use crate::mutation::Mutation;
use crate::out::{Out, encode};

/// How often the slots of workflows are checked under the rules of 0.12.1.
const CHECK_SLOTS_EVERY: Duration = Duration::from_secs(1);

/// The delay before a request that has failed is repeated.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The size at which a change takes no further event. A request to the ledger may have twice as much.
const CHANGE_LEN_MAX: usize = 256 << 10;

/// A request to the ledger.
#[derive(Debug)]
pub(crate) struct Query {
    period: u64,
    purpose: Purpose,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Purpose {
    /// A change of the queue.
    Change,
    /// The ledger's events.
    Read,
    /// The job or workflow run of an event.
    Record,
    /// The decided slots, under the rules of 0.12.1.
    Slots,
    /// A change of the queue by a voter that does not lead.
    Orphans,
}

#[derive(Default)]
pub(crate) struct Triggers {
    observer: Observer,
    leading: Option<Leading>,
    following: Following,
    /// How often this node has become the leader.
    periods: u64,
    /// When another node was last known to lead.
    followed_at: Option<Wall>,
    check_slots_at: Mono,
    reports_backlog: bool,
}

impl Component for Triggers {
    fn settle(&mut self, cluster: &ClusterState, out: &mut Out) {
        self.settle_events(cluster, out);
        let is_full = self.leading.as_ref().is_some_and(|leading| leading.is_full);
        // The problem is one of this node's facts.
        out.dirty.cluster |= std::mem::replace(&mut self.reports_backlog, is_full) != is_full;
    }

    fn next_deadline(&self, cluster: &ClusterState) -> Option<Mono> {
        let leading = self.leading.as_ref().and_then(|leading| leading.next_deadline(&self.observer));
        let following = self.following.next_deadline(&self.observer).filter(|_| cluster.follows_queue());
        let slots = cluster.fires_legacy_slots().then_some(self.check_slots_at);
        let due = [self.observer.next_deadline(cluster), leading, following, slots].into_iter().flatten().min()?;
        Some(due.max(cluster.now.mono + Duration::from_millis(1)))
    }
}

impl Triggers {
    fn settle_events(&mut self, cluster: &ClusterState, out: &mut Out) {
        let (leader, is_leader) = (cluster.runs.leader(), cluster.runs.leader() == Some(cluster.me));
        if leader.is_some() && !is_leader {
            self.followed_at = Some(cluster.now.wall);
        }
        if cluster.fires_legacy_slots() && self.check_slots_at <= cluster.now.mono {
            self.check_slots_at = cluster.now.mono + CHECK_SLOTS_EVERY;
            let query = Query { period: self.periods, purpose: Purpose::Slots };
            out.call(Call::Triggers(query), Question::WorkflowRuns(legacy_slots::open_runs()));
        }
        let has_triggers = cluster.has_event_triggers();
        if has_triggers && cluster.runs.voters().contains(&cluster.me) {
            self.observer.observe(cluster, out);
        } else {
            self.observer = Observer::default();
        }
        if cluster.follows_queue() {
            self.following.settle(cluster.now.mono, &self.observer, out);
        } else if cluster.runs.runner().rules().is_some_and(|rules| rules < Rules::V0_14) {
            self.observer.abandon_orphans();
        }
        let has_work = has_triggers || self.leading.as_ref().is_some_and(Leading::is_busy);
        let rules = cluster.runs.runner().rules().filter(|_| !cluster.awaits_upgrade());
        let Some(rules) = rules.filter(|_| is_leader && has_work && cluster.caught_up) else {
            self.leading = None;
            return;
        };
        // A queue in memory is finished before the ledger's queue takes over.
        let is_local = rules < Rules::V0_14;
        self.leading.take_if(|leading| leading.is_local() && !is_local && !leading.is_busy());
        let leading = self.leading.get_or_insert_with(|| {
            self.periods += 1;
            if is_local {
                self.observer.forget_uncertain();
            }
            Leading::new(self.periods, is_local.then(|| self.followed_at.unwrap_or(cluster.started_at)))
        });
        leading.settle(cluster, &mut self.observer, out);
        // Should this node lead again after an election, it must not repeat the events of its queue in memory.
        if is_local {
            self.followed_at = Some(cluster.now.wall);
        }
    }

    /// The problem that the leader reports while the queue is full.
    pub(crate) fn problem(&self) -> Option<HostProblem> {
        self.reports_backlog.then(|| HostProblem {
            message: format!(
                "more than {QUEUED_MAX} events are waiting to start workflows; beyond {WAITING_MAX} more, the oldest start none"
            ),
            hint: "`narun workflow runs` shows what is open; cancel runs, or narrow the workflows' `on.events`".to_owned(),
        })
    }

    pub(crate) fn answered(&mut self, cluster: &ClusterState, query: Query, answer: Answer, out: &mut Out) {
        match (query.purpose, answer) {
            (Purpose::Slots, Answer::WorkflowRuns(page)) => cluster.start_legacy_slots(&page, out),
            (Purpose::Orphans, answer) => self.following.answered(cluster.now.mono, &answer, &mut self.observer),
            (purpose, answer) => {
                if let Some(leading) = self.leading.as_mut().filter(|leading| leading.period == query.period) {
                    leading.answered(cluster, purpose, answer, &mut self.observer, out);
                }
            }
        }
    }

    pub(crate) fn started(&mut self, cluster: &ClusterState, period: u64, outcome: Result<(), Refusal>, out: &mut Out) {
        if let Some(leading) = self.leading.as_mut().filter(|leading| leading.period == period) {
            leading.started(cluster, outcome, out);
        }
    }
}

/// As many events as one change of the queue takes.
fn batch<'a>(events: impl Iterator<Item = &'a QueuedEvent>) -> Vec<QueuedEvent> {
    let mut len = 0;
    let fits = |queued: &&QueuedEvent| {
        let before = len;
        len += encode(queued).len();
        before < CHANGE_LEN_MAX
    };
    events.take_while(fits).cloned().collect()
}

impl ClusterState {
    /// Whether another node leads a ledger that has a queue of events.
    fn follows_queue(&self) -> bool {
        self.runs.leader().is_some_and(|leader| leader != self.me) && self.runs.runner().rules() >= Some(Rules::V0_14)
    }

    fn has_event_triggers(&self) -> bool {
        // A workflow that a later version has written has no outline, and is left to nodes that can parse it.
        self.workflows.values().filter_map(|it| it.outline.as_ref()).any(|outline| !outline.triggers.events.is_empty())
    }

    fn fires_legacy_slots(&self) -> bool {
        let mut outlines = self.workflows.values().filter_map(|it| it.outline.as_ref());
        self.runs.leader() == Some(self.me)
            && !self.runs.runner().is_upgraded()
            && !self.awaits_upgrade()
            && outlines.any(|outline| outline.triggers.cron.is_some())
    }

    fn start_legacy_slots(&self, page: &WorkflowRunPage, out: &mut Out) {
        for workflow in self.workflows.values().filter(|it| !it.file.is_paused && self.fires_legacy_slots()) {
            let Some(cron) = workflow.outline.as_ref().and_then(|outline| outline.triggers.cron.as_ref()) else {
                continue;
            };
            let name = workflow.name.clone();
            if let Some((slot, overlap)) = legacy_slots::next_slot(&name, cron, workflow.file.at, page, self.now.wall) {
                let (by, cause) = (Starter::trigger("schedule"), Cause::Slot(slot, overlap));
                let start = StartWorkflow { name, inputs: Ok(BTreeMap::new()), key: None, by, cause };
                out.mutate(Mutation::StartTriggered(None, Box::new(start)));
            }
        }
    }
}
