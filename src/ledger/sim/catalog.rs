//! The desired state in a simulation: cron jobs that are changed and deleted, and the hosts that may run them. Each
//! host receives changes at its own time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;

use narun_core::ids::ServiceName;
use narun_core::time::Wall;
use narun_crdt::document::RevisionId;
use narun_ledger::command::{CronKey, LeaseKey};
use narun_ledger::leader::{Deployed, Wanted, WantedSlots, Wants};
use narun_ledger::rules::Rules;
use narun_ledger::runner::{CronPlan, Specs};
use narun_ledger::time::Slot;
use narun_spec::schedule::Zone;
use narun_spec::{CatchUp, Concurrency, CronPolicy, CronScope, CronSpec, OnNodeLoss};

use super::EPOCH;
use super::history::Moment;
use super::keeper::Behaviour;

/// More than a simulation can produce, so that the checker sees the whole history.
const HISTORY_LIMIT: u32 = 1_000;

/// The catalog as one host knows it.
#[derive(Default)]
pub(super) struct View {
    pub(super) version: u64,
    specs: BTreeMap<ServiceName, CronPlan>,
    pub(super) behaviours: BTreeMap<ServiceName, Behaviour>,
    pub(super) wants: Arc<Wants>,
}

impl Specs for View {
    fn cron_job(&self, key: &CronKey) -> Option<&CronPlan> {
        self.specs.get(&key.name)
    }
}

/// The true state, with its history.
pub(super) struct Catalog {
    pub(super) cron_jobs: Vec<CronJob>,
    version: u64,
    /// Whether the ledger starts under the rules of 0.12.1, and is upgraded while the faults go on.
    is_upgrading: bool,
}

pub(super) struct CronJob {
    pub(super) key: CronKey,
    behaviour: Behaviour,
    pub(super) periods: Vec<Period>,
    /// The hosts in the order in which they should hold the lease.
    order: Vec<usize>,
}

/// The state of a cron job from one change to the next.
#[derive(Clone)]
pub(super) struct Period {
    pub(super) from: Moment,
    /// `None` if the cron job is deleted.
    pub(super) spec: Option<CronPlan>,
    /// The hosts that may run the cron job, in order.
    pub(super) nodes: Vec<usize>,
}

impl Period {
    fn wall(&self) -> Wall {
        EPOCH.plus(Duration::from_millis(self.from))
    }
}

impl CronJob {
    pub(super) fn now(&self) -> &Period {
        self.periods.last().expect("a job has a chapter")
    }

    /// The timetables, oldest first, each with the time of its deploy. A deploy after a deletion repeats the timetable.
    fn timetables(&self) -> Vec<Deployed> {
        let of_period = |period: &Period| (period.wall(), period.spec.as_ref().and_then(|spec| spec.timetable.clone()));
        let mut timetables: Vec<_> = self.periods.iter().map(of_period).collect();
        timetables.dedup_by(|later, earlier| later.1 == earlier.1);
        let deployed =
            |(at, timetable): (_, Option<_>)| Some(Deployed { at, timetable: timetable?, is_per_node: false });
        timetables.into_iter().filter_map(deployed).collect()
    }

    /// When the cron job was deployed for the first time, or after its last deletion.
    fn scoped_since(&self) -> Wall {
        self.periods.iter().rev().take_while(|period| period.spec.is_some()).last().map_or(EPOCH, Period::wall)
    }

    /// The specification of a revision.
    pub(super) fn revision(&self, revision: RevisionId) -> Option<&CronPlan> {
        self.periods.iter().filter_map(|period| period.spec.as_ref()).find(|spec| spec.revision == revision)
    }
}

fn policy(random: &mut StdRng, is_long: bool) -> CronPolicy {
    let catch_up = match random.random_range(0..10) {
        0..4 => CatchUp::Latest,
        4..8 => CatchUp::None,
        _ => CatchUp::All { window_seconds: 20 },
    };
    CronPolicy {
        concurrency: match random.random_range(0..4) {
            0 => Concurrency::Allow,
            1 => Concurrency::Replace,
            _ => Concurrency::Skip,
        },
        catch_up,
        starting_deadline_seconds: random.random_range(15..30),
        on_node_loss: if random.random_range(0..10) < 4 { OnNodeLoss::Rerun } else { OnNodeLoss::Fail },
        suspend: false,
        history_limit: HISTORY_LIMIT,
        max_retries: random.random_range(0..3),
        retry_backoff_seconds: 1,
        timeout_seconds: if is_long { [0, 4][random.random_range(0..2)] } else { 0 },
    }
}

fn expression(random: &mut StdRng) -> String {
    format!("*/{} * * * * *", [1, 1, 2, 2, 3, 5][random.random_range(0..6)])
}

fn plan(schedule: String, policy: CronPolicy, number: u32) -> CronPlan {
    let cron = CronSpec { schedule, timezone: Zone::UTC, scope: CronScope::Cluster, policy };
    CronPlan::new("job", &cron, false, RevisionId { number, hash: [0; 4] }).expect("it is an expression")
}

fn expression_of(plan: &CronPlan) -> &str {
    &plan.timetable.as_ref().expect("it has slots").expression
}

/// The second that contains a moment.
pub(super) fn slot_of(moment: Moment) -> Slot {
    Slot::at(EPOCH.plus(Duration::from_millis(moment)))
}

impl Catalog {
    pub(super) fn new(cron_jobs: usize, hosts: usize, is_upgrading: bool, random: &mut StdRng) -> Self {
        let cron_job = |number: usize| {
            let is_long = random.random_range(0..10) < 3;
            let runs_for = if is_long { 500..14_000 } else { 20..500 };
            let failures = [0, 0, 10, 40][random.random_range(0..4)];
            let policy = policy(random, is_long);
            let spec = plan(expression(random), policy, 1);
            let name = ServiceName::new(&format!("job-{number}")).expect("it is a name");
            CronJob {
                key: CronKey { is_workflow: false, name, node: None },
                behaviour: Behaviour { runs_for, failures },
                periods: vec![Period { from: 0, spec: Some(spec), nodes: Vec::new() }],
                order: (0..hosts).map(|turn| (number + turn) % hosts).collect(),
            }
        };
        Self { cron_jobs: (0..cron_jobs).map(cron_job).collect(), version: 0, is_upgrading }
    }

    /// Deploys all cron jobs.
    pub(super) fn deploy(&mut self, now: Moment) {
        for cron_job in &mut self.cron_jobs {
            cron_job.periods[0].from = now;
        }
    }

    /// Changes, deletes or deploys a cron job.
    pub(super) fn change(&mut self, number: usize, now: Moment, mut spec: Option<CronPlan>) {
        let cron_job = &mut self.cron_jobs[number];
        if let Some(spec) = &mut spec {
            let same = cron_job.now().spec.as_ref().filter(|before| expression_of(before) == expression_of(spec));
            spec.edited = same.map_or(slot_of(now), |before| before.edited);
        }
        let nodes = cron_job.now().nodes.clone();
        cron_job.periods.push(Period { from: now, spec, nodes });
    }

    pub(super) fn revised(&self, number: usize, random: &mut StdRng) -> CronPlan {
        let cron_job = &self.cron_jobs[number];
        let last = cron_job.periods.iter().rev().find_map(|period| period.spec.as_ref()).expect("it was deployed once");
        let is_long = cron_job.behaviour.runs_for.end > 1_000;
        let schedule = if random.random_range(0..3) == 0 { expression(random) } else { expression_of(last).to_owned() };
        plan(schedule, policy(random, is_long), last.revision.number + 1)
    }

    /// Builds the view that all hosts will receive, after a change of cron jobs or hosts.
    pub(super) fn publish(&mut self, now: Moment, may_have: impl Fn(usize, usize) -> bool) -> Arc<View> {
        self.version += 1;
        let mut view = View { version: self.version, ..View::default() };
        let rules = match self.version {
            ..3 if self.is_upgrading => Rules::V0_12,
            3 if self.is_upgrading => Rules::V0_13,
            _ => Rules::LATEST,
        };
        let mut wants = Wants { version: self.version, rules, ..Wants::default() };
        for (number, cron_job) in self.cron_jobs.iter_mut().enumerate() {
            let nodes: Vec<usize> = cron_job.order.iter().copied().filter(|host| may_have(number, *host)).collect();
            let last = cron_job.periods.last_mut().expect("a job has a chapter");
            if last.nodes != nodes {
                if last.from == now {
                    last.nodes = nodes;
                } else {
                    let spec = last.spec.clone();
                    cron_job.periods.push(Period { from: now, spec, nodes });
                }
            }
            let Period { spec, nodes, .. } = cron_job.now();
            if let Some(spec) = spec {
                view.specs.insert(cron_job.key.name.clone(), spec.clone());
                let nodes = nodes.iter().map(|host| super::node(*host)).collect();
                let mut earlier = cron_job.timetables();
                let Deployed { at: since, timetable, .. } = earlier.pop().expect("it is deployed");
                let (slots, scoped_since) = (WantedSlots::By(timetable), cron_job.scoped_since());
                let wanted = Wanted { nodes, since, slots, scoped_since, earlier };
                wants.leases.insert(LeaseKey::Cron(cron_job.key.clone()), wanted);
            } else {
                wants.ended.insert(cron_job.key.clone(), cron_job.timetables().into());
            }
            view.behaviours.insert(cron_job.key.name.clone(), cron_job.behaviour.clone());
        }
        view.wants = Arc::new(wants);
        Arc::new(view)
    }
}
