//! Several [`Runner`]s and a ledger in one thread, without Raft or a network. Responses are lost, nodes restart and
//! pause, and the ledger is sometimes unreachable.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use narun_core::ids::{NodeKey, RunId, ServiceName};
use narun_core::plan::Ended;
use narun_core::time::{Mono, Now, Wall};
use narun_crdt::document::RevisionId;
use narun_spec::schedule::Zone;
use narun_spec::{CatchUp, Concurrency, CronPolicy, CronScope, CronSpec, OnNodeLoss};

use super::{Act, CronPlan, HeldAttempt, Runner, Specs};
use crate::command::{Claim, Command, CronKey, LeaseKey, Reply, SessionId, Stamped};
use crate::leader::{Leader, Wanted, WantedSlots, Wants};
use crate::machine::Machine;
use crate::question::{Answer, CronUpdate, NodeUpdate, Question};
use crate::rules::Rules;
use crate::run::{Fence, GapReason, Run, RunEnd, RunStatus, Trigger};
use crate::time::{LedgerTime, Slot};

/// The start of a test, in Unix seconds.
const BEGIN: u64 = 1_800_000_000;

/// Milliseconds of one step.
const STEP: u64 = 50;

fn name() -> ServiceName {
    ServiceName::new("job").unwrap()
}

fn cron_job() -> CronKey {
    CronKey { is_workflow: false, name: name(), node: None }
}

fn spec(expression: &str, policy: CronPolicy) -> CronPlan {
    let cron = CronSpec { schedule: expression.to_owned(), timezone: Zone::UTC, scope: CronScope::Cluster, policy };
    CronPlan::new("job", &cron, false, RevisionId { number: 1, hash: [0; 4] }).unwrap()
}

struct One(Option<CronPlan>);

impl Specs for One {
    fn cron_job(&self, key: &CronKey) -> Option<&CronPlan> {
        self.0.as_ref().filter(|_| key.name.as_str() == "job")
    }
}

/// A process that a node's keeper holds.
struct Process {
    run: Run,
    started: Wall,
    ends_at: u64,
    code: i32,
    ended: Option<Ended>,
}

struct Node {
    key: NodeKey,
    runner: Runner,
    lives: u64,
    /// Down or paused until then.
    away_until: u64,
    processes: BTreeMap<RunId, Process>,
    /// Responses in flight, and those that arrived while the node was down or paused.
    mail: Vec<(u64, u64, Answer)>,
}

/// A program that was started.
struct Launch {
    run: Run,
    at: u64,
    ended_at: Option<u64>,
}

struct World {
    now: u64,
    nodes: Vec<Node>,
    machine: Machine,
    leader: Leader,
    wants: Wants,
    index: u64,
    specs: One,
    rng: ChaCha8Rng,
    /// The ledger cannot be reached until then.
    dark_until: u64,
    /// Percentage of lost responses. Half of them are lost after the command was applied.
    losses: u32,
    /// Extra latency of a grant compared with other responses, in milliseconds.
    grants_late: u64,
    /// How long a program runs, in milliseconds, and the percentage of programs that fail.
    runs_for: u64,
    failures: u32,
    launches: Vec<Launch>,
    /// Every granted or skipped slot, including those that the ledger has forgotten.
    granted: BTreeMap<Slot, Vec<RunId>>,
    decided: BTreeMap<Slot, GapReason>,
}

impl World {
    fn new(seed: u64, nodes: u8, spec: CronPlan) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let keys: Vec<NodeKey> = (1..=nodes).map(|at| NodeKey([at; 32])).collect();
        let slots = WantedSlots::By(spec.timetable.clone().unwrap());
        let wanted = Wanted { nodes: keys.clone(), since: Slot(BEGIN).wall(), slots, ..Wanted::default() };
        let leases = BTreeMap::from([(LeaseKey::Cron(cron_job()), wanted)]);
        let wants = Wants { version: 1, leases, rules: Rules::LATEST, ..Wants::default() };
        let node = |key: &NodeKey| Node {
            key: *key,
            runner: Runner::new(*key, rng.random()),
            lives: 1,
            away_until: 0,
            processes: BTreeMap::new(),
            mail: Vec::new(),
        };
        let mut nodes: Vec<Node> = keys.iter().map(node).collect();
        let machine = Machine::default();
        let leader = Leader::begin(Mono(0), &machine);
        for node in &mut nodes {
            node.runner.holding(Now { mono: Mono(0), wall: Wall(BEGIN * 1_000) }, []);
        }
        Self {
            now: 0,
            nodes,
            machine,
            leader,
            wants,
            index: 0,
            specs: One(Some(spec)),
            rng,
            dark_until: 0,
            losses: 0,
            grants_late: 0,
            runs_for: 200,
            failures: 0,
            launches: Vec::new(),
            granted: BTreeMap::new(),
            decided: BTreeMap::new(),
        }
    }

    fn now(&self) -> Now {
        Now { mono: Mono(self.now), wall: Wall(BEGIN * 1_000 + self.now) }
    }

    fn run_for(&mut self, span: Duration) {
        let until = self.now + u64::try_from(span.as_millis()).unwrap();
        while self.now < until {
            self.step();
        }
    }

    fn step(&mut self) {
        self.now += STEP;
        let now = self.now();
        if self.dark_until <= self.now {
            let voters: BTreeSet<NodeKey> = self.nodes.iter().map(|node| node.key).collect();
            for command in self.leader.due(now, &self.machine, &self.wants, &voters) {
                self.apply(command);
            }
        }
        for at in 0..self.nodes.len() {
            if self.nodes[at].away_until <= self.now {
                self.live(at);
            }
            self.let_programs_end(at);
        }
    }

    /// A node handles its responses, settles and acts.
    fn live(&mut self, at: usize) {
        let now = self.now();
        let mail = std::mem::take(&mut self.nodes[at].mail);
        let (due, later): (Vec<_>, Vec<_>) = mail.into_iter().partition(|(due, ..)| *due <= self.now);
        self.nodes[at].mail = later;
        let node = &mut self.nodes[at];
        for (_, id, answer) in due {
            node.runner.answered(now, id, answer);
        }
        let ended: Vec<(RunId, Ended)> =
            node.processes.iter().filter_map(|(id, process)| Some((*id, process.ended?))).collect();
        for (id, ended) in ended {
            node.runner.ended(id, &ended);
        }
        for act in node.runner.settle(now, &self.specs, &mut self.rng) {
            self.carry_out(at, act);
        }
    }

    fn carry_out(&mut self, at: usize, act: Act) {
        let now = self.now();
        match act {
            Act::Ask { id, question } => {
                let answer = self.answer(at, question);
                let mut due = self.now + self.rng.random_range(1..100);
                if matches!(answer, Answer::Applied { reply: Reply::Granted(_), .. }) {
                    due += self.grants_late;
                }
                self.nodes[at].mail.push((due, id, answer));
            }
            Act::Launch { cron_job: of, attempt, run, .. } => {
                assert_eq!(of, cron_job());
                let again = self.launches.iter().any(|launch| launch.run.id == run.id && launch.run.fence == run.fence);
                assert!(!again, "an attempt was launched twice: {run:?}");
                self.launches.push(Launch { run: (*run).clone(), at: self.now, ended_at: None });
                let code = i32::from(self.rng.random_range(0..100) < self.failures);
                let ends_at = self.now + self.runs_for;
                let process = Process { run: *run, started: now.wall, ends_at, code, ended: None };
                self.nodes[at].processes.insert(attempt, process);
                self.nodes[at].runner.started(now, attempt, now.wall);
            }
            Act::LaunchJob { .. } => unreachable!("nobody submits tasks"),
            Act::Stop { attempt } => {
                if let Some(process) = self.nodes[at].processes.get_mut(&attempt) {
                    process.ends_at = self.now;
                }
            }
            Act::Acknowledge { attempt } => {
                let process = self.nodes[at].processes.remove(&attempt);
                assert!(process.is_none_or(|process| process.ended.is_some()), "what runs was forgotten");
            }
        }
    }

    fn let_programs_end(&mut self, at: usize) {
        let wall = self.now().wall;
        for process in self.nodes[at].processes.values_mut() {
            if process.ends_at <= self.now && process.ended.is_none() {
                process.ended = Some(Ended { code: Some(process.code), signal: None, at: wall, ..Ended::default() });
                let is_it =
                    |launch: &&mut Launch| launch.run.id == process.run.id && launch.run.fence == process.run.fence;
                self.launches.iter_mut().find(is_it).expect("it was launched").ended_at = Some(self.now);
            }
        }
    }

    fn answer(&mut self, at: usize, question: Question) -> Answer {
        if self.dark_until > self.now {
            return if self.rng.random() { Answer::Unknown } else { Answer::NotLeader { leader: None } };
        }
        let lost = self.rng.random_range(0..100) < self.losses;
        if lost && self.rng.random() {
            return Answer::Unknown;
        }
        let answer = match question {
            Question::Renew { session, known, wall, .. } => {
                match self.leader.renew(session, wall, self.now(), &self.machine) {
                    true => Answer::Renewed(Box::new(self.machine.update_for(&self.nodes[at].key, known))),
                    false => Answer::NoSession,
                }
            }
            Question::Propose(command) => {
                let reply = self.apply(command);
                Answer::Applied { index: self.index, reply }
            }
            other => unreachable!("a job runner does not ask that: {other:?}"),
        };
        if lost { Answer::Unknown } else { answer }
    }

    fn apply(&mut self, command: Command) -> Reply {
        self.index += 1;
        let now = self.now();
        let at = self.leader.stamp(now.mono, &self.machine);
        let reply = self.machine.apply(self.index, &Stamped { at, command: command.clone(), wall: now.wall });
        if let Command::Decide(decide) = command
            && !matches!(reply, Reply::Refused(_))
        {
            for gap in &decide.gaps {
                let mut slot = gap.first.wall();
                while Slot::at(slot) <= gap.last {
                    let earlier = self.decided.insert(Slot::at(slot), gap.reason);
                    assert_eq!(earlier, None, "{} was decided twice", Slot::at(slot));
                    slot = self.specs.0.as_ref().unwrap().schedule.next_after(slot).unwrap();
                }
            }
            if let Some(claim) = decide.claim
                && let Trigger::Slot(slot) = claim.trigger
            {
                match reply {
                    Reply::Granted(_) => self.granted.entry(slot).or_default().push(claim.run),
                    Reply::Skipped(open) => drop(self.decided.insert(slot, GapReason::Skipped(open))),
                    _ => {}
                }
            }
        }
        reply
    }

    /// Restarts a node's process. Its keeper either survives or is lost with it.
    fn restart(&mut self, at: usize, with_keeper: bool, away: u64) {
        let now = self.now();
        let node = &mut self.nodes[at];
        node.away_until = self.now + away;
        node.mail.clear();
        node.lives += 1;
        node.runner = Runner::new(node.key, node.lives);
        if with_keeper {
            for (_, process) in std::mem::take(&mut node.processes) {
                let is_it =
                    |launch: &&mut Launch| launch.run.id == process.run.id && launch.run.fence == process.run.fence;
                let launch = self.launches.iter_mut().find(is_it).expect("it was launched");
                launch.ended_at.get_or_insert(self.now);
            }
        }
        let held = node.processes.iter().map(|(id, process)| HeldAttempt {
            attempt: *id,
            run: process.run.id,
            spec: Some(name()),
            timeout_seconds: None,
            at: process.started,
            ended: process.ended,
        });
        let held: Vec<_> = held.collect();
        self.nodes[at].runner.holding(now, held);
    }

    /// Checks the invariants.
    fn check(&self) {
        for (slot, runs) in &self.granted {
            assert_eq!(runs.len(), 1, "{slot} has two runs");
            assert!(!self.decided.contains_key(slot), "{slot} has a run and is a gap");
        }
        // Attempts of one run do not overlap, unless the user allows it.
        for launch in &self.launches {
            let may_overlap = launch.run.on_node_loss == crate::run::OnNodeLoss::Rerun;
            for other in self.launches.iter().filter(|other| other.run.id == launch.run.id && other.at > launch.at) {
                assert!(
                    may_overlap || launch.ended_at.is_some_and(|end| end <= other.at),
                    "attempts overlap: {:?}",
                    other.run
                );
            }
        }
        let fences: Vec<_> = self.launches.iter().map(|launch| launch.run.fence).collect();
        assert_eq!(fences.iter().collect::<BTreeSet<_>>().len(), fences.len(), "a fence was used twice");
        // Every slot up to the cursor has a record.
        let cursor = self.machine.account(&cron_job()).map_or(Slot(BEGIN), |account| account.cursor);
        let schedule = &self.specs.0.as_ref().unwrap().schedule;
        let mut slot = Slot(BEGIN).wall();
        while let Some(next) = schedule.next_after(slot).filter(|next| Slot::at(*next) <= cursor) {
            let known = self.granted.contains_key(&Slot::at(next)) || self.decided.contains_key(&Slot::at(next));
            assert!(known, "{} has no record", Slot::at(next));
            slot = next;
        }
    }

    /// How many slots were decided for this reason.
    fn count(&self, reason: impl Fn(&GapReason) -> bool) -> usize {
        self.decided.values().filter(|found| reason(found)).count()
    }
}

fn each_second(policy: CronPolicy) -> CronPlan {
    spec("* * * * * *", policy)
}

#[test]
fn every_second_has_one_run_while_nothing_happens() {
    let mut world = World::new(1, 3, each_second(CronPolicy::default()));
    world.run_for(Duration::from_secs(60));
    world.check();
    assert!((55..=60).contains(&world.granted.len()), "{} runs", world.granted.len());
    assert!(world.granted.len() - world.launches.len() <= 1, "one may have been granted in the last moment");
    assert_eq!(world.count(|reason| !matches!(reason, GapReason::Missed)), 0);
    let account = world.machine.account(&cron_job()).unwrap();
    assert!(
        account
            .runs
            .iter()
            .filter(|run| run.end.is_some())
            .all(|run| { run.end.as_ref().unwrap().status == RunStatus::Success && run.started.is_some() })
    );
    assert!(world.nodes.iter().all(|node| node.processes.len() <= 1), "what has ended is forgotten by the keeper");
}

#[test]
fn a_grant_that_is_overtaken_by_the_renewal_that_shows_its_run_is_carried_out() {
    let policy = CronPolicy {
        concurrency: Concurrency::Allow,
        max_retries: 1,
        retry_backoff_seconds: 1,
        ..CronPolicy::default()
    };
    let mut world = World::new(1, 1, each_second(policy));
    (world.grants_late, world.failures) = (700, 30);
    world.run_for(Duration::from_secs(60));
    world.check();
    let account = world.machine.account(&cron_job()).unwrap();
    let lost = account.runs.iter().filter(|run| run.end.as_ref().is_some_and(|end| end.status == RunStatus::Lost));
    assert_eq!(lost.count(), 0, "{:#?}", account.runs);
    let (first, next): (Vec<_>, Vec<_>) = world.launches.iter().partition(|launch| launch.run.attempt == 1);
    assert!(first.len() > 20 && next.len() > 3, "{} {}", first.len(), next.len());
}

#[test]
fn a_run_in_the_way_has_the_next_slots_skipped_or_replaced_or_is_joined() {
    let runs = |concurrency| {
        let mut world = World::new(1, 1, each_second(CronPolicy { concurrency, ..CronPolicy::default() }));
        world.runs_for = 2_500;
        world.run_for(Duration::from_secs(30));
        world.check();
        let at_once = |at: u64| {
            world.launches.iter().filter(|one| one.at <= at && one.ended_at.is_none_or(|end| end > at)).count()
        };
        let most = (0..world.now).step_by(100).map(at_once).max().unwrap();
        (world.launches.len(), world.count(|reason| matches!(reason, GapReason::Skipped(_))), most)
    };
    let (launched, skipped, most) = runs(Concurrency::Skip);
    assert!(launched + skipped >= 28 && (8..=11).contains(&launched) && most == 1, "{launched} {skipped} {most}");
    let (launched, skipped, most) = runs(Concurrency::Allow);
    assert!(launched >= 28 && skipped == 0 && most >= 2, "{launched} {skipped} {most}");
    let (launched, skipped, most) = runs(Concurrency::Replace);
    assert!(launched >= 26 && skipped == 0 && most == 1, "{launched} {skipped} {most}");
}

#[test]
fn what_was_missed_is_treated_as_the_policy_says() {
    let after_an_hour_in_the_dark = |catch_up| {
        let policy = CronPolicy { catch_up, starting_deadline_seconds: 30, ..CronPolicy::default() };
        let mut world = World::new(1, 1, spec("0 * * * * *", policy));
        world.run_for(Duration::from_secs(90));
        let before = world.granted.len();
        world.dark_until = world.now + 3_605_000;
        // Between two full minutes no slot is in time.
        world.run_for(Duration::from_secs(3_600 + 20));
        world.check();
        let missed = world.count(|reason| matches!(reason, GapReason::Missed));
        let caught_up = world.count(|reason| matches!(reason, GapReason::CaughtUp(_)));
        (world.granted.len() - before, missed, caught_up)
    };
    let (run, missed, caught_up) = after_an_hour_in_the_dark(CatchUp::None);
    assert!(run == 0 && missed >= 59 && caught_up == 0, "{run} {missed} {caught_up}");
    let (run, missed, caught_up) = after_an_hour_in_the_dark(CatchUp::Latest);
    assert!(run == 1 && missed == 0 && caught_up >= 58, "{run} {missed} {caught_up}");
    let (run, missed, caught_up) = after_an_hour_in_the_dark(CatchUp::All { window_seconds: 600 });
    assert!((9..=11).contains(&run) && missed >= 48 && caught_up == 0, "{run} {missed} {caught_up}");
}

#[test]
fn failures_are_tried_again_and_nothing_else_is() {
    let policy = CronPolicy { max_retries: 2, retry_backoff_seconds: 1, ..CronPolicy::default() };
    let mut world = World::new(1, 1, spec("0 * * * * *", policy));
    world.failures = 100;
    world.run_for(Duration::from_secs(115));
    world.check();
    let account = world.machine.account(&cron_job()).unwrap();
    let run = account.runs.iter().find(|run| run.end.is_some()).expect("one has ended");
    assert_eq!((run.attempt, run.attempts_max), (3, 3));
    assert_eq!(world.launches.iter().filter(|launch| launch.run.id == run.id).count(), 3);
    assert_eq!(run.end.as_ref().unwrap().status, RunStatus::Failure);

    let policy = CronPolicy { timeout_seconds: 1, ..policy };
    let mut world = World::new(1, 1, spec("0 * * * * *", policy));
    world.runs_for = 5_000;
    world.run_for(Duration::from_secs(70));
    world.check();
    let account = world.machine.account(&cron_job()).unwrap();
    assert_eq!(account.runs[0].end.as_ref().expect("it was ended").status, RunStatus::Timeout);
    assert_eq!(world.launches.len(), 1, "a timeout is no failure");
}

#[test]
fn a_node_process_that_comes_back_finds_its_run_again() {
    let mut world = World::new(1, 1, spec("0 * * * * *", CronPolicy::default()));
    world.runs_for = 5_000;
    world.run_for(Duration::from_secs(61));
    assert_eq!(world.launches.len(), 1);
    world.restart(0, false, 500);
    world.run_for(Duration::from_secs(10));
    world.check();
    let account = world.machine.account(&cron_job()).unwrap();
    assert_eq!(account.runs[0].end.as_ref().expect("it has ended").status, RunStatus::Success);
    assert!(world.nodes[0].processes.is_empty());
    assert_eq!(world.launches.len(), 1);
}

#[test]
fn a_run_that_is_lost_with_its_host_is_reported_or_made_again_elsewhere() {
    let lost = |on_node_loss| {
        let mut world = World::new(1, 3, spec("0 * * * * *", CronPolicy { on_node_loss, ..CronPolicy::default() }));
        world.runs_for = 5_000;
        world.run_for(Duration::from_secs(61));
        let holder = world.nodes.iter().position(|node| !node.processes.is_empty()).expect("it runs somewhere");
        world.restart(holder, true, 60_000);
        world.run_for(Duration::from_secs(30));
        world.check();
        let account = world.machine.account(&cron_job()).unwrap();
        (account.runs[0].end.as_ref().expect("it is over").status, world.launches.len(), account.holder)
    };
    let (status, launches, holder) = lost(OnNodeLoss::Fail);
    assert_eq!((status, launches), (RunStatus::Lost, 1));
    assert!(holder.is_some(), "another node holds the lease");
    let (status, launches, _) = lost(OnNodeLoss::Rerun);
    assert_eq!((status, launches), (RunStatus::Success, 2));
}

#[test]
fn a_slot_is_not_skipped_for_a_run_that_ended_on_a_silent_holder_of_a_singleton() {
    let mut world = World::new(1, 3, spec("*/10 * * * * *", CronPolicy::default()));
    let wanted = Wanted { nodes: vec![world.nodes[0].key], ..Wanted::default() };
    world.wants.leases.insert(LeaseKey::Singleton(ServiceName::new("db").unwrap()), wanted);
    world.runs_for = 9_500;
    world.run_for(Duration::from_secs(19));
    assert_eq!((world.nodes[0].runner.singletons().len(), world.nodes[0].processes.len()), (1, 1));
    world.nodes[0].away_until = u64::MAX;
    world.run_for(Duration::from_secs(30));
    world.check();
    let next = Slot(BEGIN + 20);
    assert!(world.granted.contains_key(&next), "{:?}", world.decided.get(&next));
}

#[test]
fn a_run_that_was_asked_for_is_made_and_leaves_the_slots_alone() {
    let mut world = World::new(1, 2, spec("0 0 * * * *", CronPolicy::default()));
    world.run_for(Duration::from_secs(5));
    let ask = Command::RequestRun { cron_job: cron_job(), request: [7; 16], at: world.now().wall };
    assert_eq!(world.apply(ask.clone()), Reply::Done);
    assert_eq!(world.apply(ask), Reply::Done, "the same request twice");
    world.run_for(Duration::from_secs(5));
    world.check();
    assert_eq!(world.launches.len(), 1);
    let account = world.machine.account(&cron_job()).unwrap();
    assert_eq!((account.cursor, account.runs[0].trigger), (Slot(BEGIN), Trigger::Asked([7; 16])));
}

#[test]
fn a_suspended_spec_is_not_run_and_its_slots_are_reported() {
    let policy = CronPolicy { suspend: true, ..CronPolicy::default() };
    let mut world = World::new(1, 1, spec("0 * * * * *", policy));
    world.run_for(Duration::from_secs(1_500));
    assert!(world.launches.is_empty());
    let resumed = Slot::at(world.now().wall);
    world.specs = One(Some(CronPlan { suspended_until: resumed, ..spec("0 * * * * *", CronPolicy::default()) }));
    let wanted = world.wants.leases.values_mut().next().unwrap();
    wanted.slots = WantedSlots::By(world.specs.0.as_ref().unwrap().timetable.clone().unwrap());
    (wanted.since, world.wants.version) = (resumed.wall(), 2);
    world.nodes[0].runner.spec_changed(&name());
    world.run_for(Duration::from_secs(120));
    world.check();
    assert!(world.granted.keys().all(|slot| *slot > resumed) && !world.granted.is_empty());
    assert_eq!(world.count(|reason| matches!(reason, GapReason::Suspended)), 25);
}

#[test]
fn a_slot_does_not_start_if_its_spec_is_paused_or_deleted_during_the_claim() {
    let plan = spec("*/10 * * * * *", CronPolicy::default());
    let paused = CronPlan { policy: CronPolicy { suspend: true, ..plan.policy }, ..plan.clone() };
    let restored = CronPlan { suspended_until: Slot(BEGIN + 10), ..plan.clone() };
    let service = CronPlan { timetable: None, ..plan.clone() };
    let changed = [None, Some(paused), Some(restored), Some(service)].map(|after| (after, RunStatus::Aborted));
    for (after, status) in changed.into_iter().chain([(Some(plan.clone()), RunStatus::Success)]) {
        let mut world = World::new(1, 1, plan.clone());
        while world.granted.is_empty() {
            world.step();
        }
        assert!(world.launches.is_empty() && world.granted.contains_key(&Slot(BEGIN + 10)));
        world.specs = One(after);
        world.nodes[0].runner.spec_changed(&name());
        world.run_for(Duration::from_secs(3));
        let runs = world.machine.account(&cron_job()).unwrap().runs;
        let ends: Vec<_> = runs.iter().map(|run| run.end.as_ref().map(|end| end.status)).collect();
        assert_eq!((ends, world.launches.len()), (vec![Some(status)], usize::from(status == RunStatus::Success)));
    }
}

#[test]
fn a_claim_of_which_nothing_is_known_is_made_again_for_the_same_run() {
    let spec = spec("0 * * * * *", CronPolicy::default());
    let mut runner = Runner::new(NodeKey([1; 32]), 1);
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    let (specs, session) = (One(Some(spec)), SessionId(1));
    let now = |mono: u64| Now { mono: Mono(mono), wall: Wall(BEGIN * 1_000 + 60_000 + mono) };
    let (open, asked) = (Vec::new(), Vec::new());
    let update = CronUpdate {
        cron_job: cron_job(),
        is_held: true,
        cursor: Slot(BEGIN),
        open,
        asked,
        timeline: None,
        last_exit: None,
    };
    let mut claims = Vec::new();
    for step in 0..6 {
        for act in runner.settle(now(step * 500), &specs, &mut rng) {
            let Act::Ask { id, question } = act else { panic!("nothing was granted: {act:?}") };
            let answer = match question {
                Question::Propose(Command::Open { .. }) => Answer::Applied { index: 1, reply: Reply::Opened(session) },
                Question::Propose(Command::Decide(decide)) => {
                    claims.push(decide.claim.expect("a slot is due").run);
                    Answer::Unknown
                }
                _ => Answer::Renewed(Box::new(NodeUpdate {
                    upto: 2,
                    cron_jobs: vec![update.clone()],
                    ..NodeUpdate::default()
                })),
            };
            runner.answered(now(step * 500), id, answer);
        }
    }
    assert!(claims.len() > 1 && claims.iter().all(|run| *run == claims[0]), "{claims:?}");
}

#[test]
fn a_grant_that_a_renewal_tells_first_is_carried_out_once() {
    for is_lost in [false, true] {
        let me = NodeKey([1; 32]);
        let (specs, session) = (One(Some(spec("0 * * * * *", CronPolicy::default()))), SessionId(1));
        let now = |mono: u64| Now { mono: Mono(mono), wall: Wall(BEGIN * 1_000 + 60_000 + mono) };
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let mut runner = Runner::new(me, 1);
        runner.holding(now(0), []);
        let mut update = CronUpdate {
            cron_job: cron_job(),
            is_held: true,
            cursor: Slot(BEGIN),
            open: Vec::new(),
            asked: Vec::new(),
            timeline: None,
            last_exit: None,
        };
        let (mut upto, mut claimed, mut launched) = (2, None, 0);
        for step in 0..8 {
            let now = now(step * 500);
            for act in runner.settle(now, &specs, &mut rng) {
                match act {
                    Act::Ask { id, question: Question::Propose(Command::Open { .. }) } => {
                        let opened = Answer::Applied { index: 1, reply: Reply::Opened(session) };
                        runner.answered(now, id, opened);
                    }
                    Act::Ask { id, question: Question::Renew { .. } } => {
                        let cron_jobs = vec![update.clone()];
                        runner.answered(
                            now,
                            id,
                            Answer::Renewed(Box::new(NodeUpdate { upto, cron_jobs, ..NodeUpdate::default() })),
                        );
                    }
                    // The claim is granted, and the response is late.
                    Act::Ask { id, question: Question::Propose(Command::Decide(decide)) } => {
                        assert_eq!(claimed, None, "one slot is due");
                        (claimed, upto) = (Some(id), 9);
                        let run = decide.claim.expect("a slot is due").granted(Fence(9), me, LedgerTime(0));
                        (update.open, update.cursor) = (vec![run], decide.upto);
                    }
                    Act::Launch { run, .. } => {
                        assert_eq!(run.fence, Fence(9));
                        launched += 1;
                    }
                    other => panic!("nothing has ended: {other:?}"),
                }
            }
            if step == 4 {
                let granted = Answer::Applied { index: 9, reply: Reply::Granted(Fence(9)) };
                let answer = if is_lost { Answer::Unknown } else { granted };
                runner.answered(now, claimed.expect("it was asked for"), answer);
            }
        }
        assert_eq!(launched, 1);
    }
}

/// A random mix of lost responses, restarts, pauses and outages of the ledger.
fn rough(seed: u64) -> World {
    let mut dice = ChaCha8Rng::seed_from_u64(seed);
    let policy = CronPolicy {
        concurrency: [Concurrency::Skip, Concurrency::Allow, Concurrency::Replace][dice.random_range(0..3)],
        catch_up: [CatchUp::None, CatchUp::Latest, CatchUp::All { window_seconds: 20 }][dice.random_range(0..3)],
        on_node_loss: [OnNodeLoss::Fail, OnNodeLoss::Rerun][dice.random_range(0..2)],
        starting_deadline_seconds: dice.random_range(1..20),
        max_retries: dice.random_range(0..3),
        retry_backoff_seconds: 1,
        timeout_seconds: [0, 3][dice.random_range(0..2)],
        ..CronPolicy::default()
    };
    let mut world = World::new(seed, 3, each_second(policy));
    (world.losses, world.failures) = (dice.random_range(0..30), dice.random_range(0..50));
    world.runs_for = dice.random_range(100..3_000);
    for _ in 0..40 {
        world.run_for(Duration::from_millis(dice.random_range(50..3_000)));
        let node = dice.random_range(0..3);
        match dice.random_range(0..5) {
            0 => world.restart(node, false, dice.random_range(0..5_000)),
            1 => world.restart(node, true, dice.random_range(0..20_000)),
            2 => world.nodes[node].away_until = world.now + dice.random_range(100..15_000),
            3 => world.dark_until = world.now + dice.random_range(100..10_000),
            _ => {}
        }
        world.check();
    }
    (world.losses, world.dark_until) = (0, 0);
    world.run_for(Duration::from_secs(40));
    world.check();
    world
}

#[test]
fn no_slot_has_two_runs_and_none_is_forgotten_whatever_happens() {
    let mut slots = 0;
    for seed in 0..60 {
        let world = rough(seed);
        slots += world.granted.len() + world.decided.len();
        // After a calm phase the ledger is up to date, and only running runs are open.
        let account = world.machine.account(&cron_job()).expect("the job");
        let behind = Slot::at(world.now().wall).0 - account.cursor.0;
        let policy = &world.specs.0.as_ref().unwrap().policy;
        // Under `catchUp: all`, a cron job whose runs take longer than the slot interval stays behind by the window
        // plus the current run, which is three attempts at worst.
        let may_be = if matches!(policy.catch_up, CatchUp::All { .. }) { 34 } else { 8 };
        assert!(behind <= may_be, "seed {seed}: {behind} s behind, {policy:?}, {account:?}");
    }
    assert!(slots > 3_000, "{slots} slots");
}

#[test]
fn a_seed_repeats_a_simulation() {
    let told = |seed| {
        let world = rough(seed);
        let launches: Vec<_> =
            world.launches.iter().map(|one| (one.run.id, one.run.fence, one.at, one.ended_at)).collect();
        (launches, world.machine)
    };
    let (first, second) = (told(3), told(3));
    assert!(first.0 == second.0 && first.1 == second.1);
    assert!(!first.0.is_empty());
}

/// The only request among these acts, with its ID.
/// A frozen leader commits a claim after its slot has become too late, and another slot has been claimed instead.
#[test]
fn a_claim_that_wins_against_its_successor_is_carried_out() {
    let policy = CronPolicy { starting_deadline_seconds: 1, catch_up: CatchUp::Latest, ..CronPolicy::default() };
    let (me, specs) = (NodeKey([1; 32]), One(Some(spec("* * * * * *", policy))));
    let (mut runner, mut rng) = (Runner::new(me, 1), ChaCha8Rng::seed_from_u64(1));
    let mut update = CronUpdate {
        cron_job: cron_job(),
        is_held: true,
        cursor: Slot(BEGIN - 1),
        open: Vec::new(),
        asked: Vec::new(),
        timeline: None,
        last_exit: None,
    };
    let (mut claims, mut launched) = (Vec::<Claim>::new(), Vec::new());
    for step in 0..20 {
        let now = Now { mono: Mono(100_000 + step * 500), wall: Wall(BEGIN * 1_000 + step * 500) };
        runner.holding(now, []);
        for act in runner.settle(now, &specs, &mut rng) {
            let (id, answer) = match act {
                Act::Ask { id, question: Question::Propose(Command::Open { .. }) } => {
                    (id, Answer::Applied { index: 1, reply: Reply::Opened(SessionId(1)) })
                }
                Act::Ask { id, question: Question::Propose(Command::Decide(decide)) } => {
                    claims.extend(decide.claim);
                    (id, Answer::Unknown)
                }
                Act::Ask { id, .. } => {
                    if claims.iter().any(|claim| claim.run != claims[0].run) {
                        update.open = vec![claims[0].granted(Fence(2), me, LedgerTime::default())];
                        update.cursor = Slot::at(claims[0].scheduled);
                    }
                    let cron_jobs = vec![update.clone()];
                    (id, Answer::Renewed(Box::new(NodeUpdate { upto: 2 + step, cron_jobs, ..NodeUpdate::default() })))
                }
                Act::Launch { run, .. } => {
                    launched.push(run.id);
                    continue;
                }
                _ => continue,
            };
            runner.answered(now, id, answer);
        }
    }
    assert_eq!(launched, [claims[0].run]);
}

fn asked(acts: &[Act]) -> (u64, &Question) {
    match acts {
        [Act::Ask { id, question }] => (*id, question),
        other => panic!("not one question: {other:?}"),
    }
}

/// The actions that follow if a claim gets this response after it already appears in the ledger.
fn answered_late(answer: Answer) -> Vec<Act> {
    let (me, specs) = (NodeKey([1; 32]), One(Some(spec("* * * * * *", CronPolicy::default()))));
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    let mut runner = Runner::new(me, 1);
    let at = |ms: u64| Now { mono: Mono(100_000 + ms), wall: Wall(BEGIN * 1_000 + ms) };
    let update = |cursor, open| CronUpdate {
        cron_job: cron_job(),
        is_held: true,
        cursor,
        open,
        asked: Vec::new(),
        timeline: None,
        last_exit: None,
    };
    let renewed = |upto, update| {
        let cron_jobs = vec![update];
        Answer::Renewed(Box::new(NodeUpdate { upto, is_whole: true, cron_jobs, ..NodeUpdate::default() }))
    };
    runner.holding(at(0), []);
    let acts = runner.settle(at(0), &specs, &mut rng);
    runner.answered(at(0), asked(&acts).0, Answer::Applied { index: 1, reply: Reply::Opened(SessionId(1)) });
    let acts = runner.settle(at(0), &specs, &mut rng);
    runner.answered(at(0), asked(&acts).0, renewed(5, update(Slot(BEGIN - 1), Vec::new())));
    let acts = runner.settle(at(0), &specs, &mut rng);
    let (claimed, Question::Propose(Command::Decide(decide))) = asked(&acts) else { panic!("no claim: {acts:?}") };
    let run = decide.claim.as_ref().expect("a slot is due").granted(Fence(6), me, LedgerTime::default());
    let upto = decide.upto;

    let acts = runner.settle(at(500), &specs, &mut rng);
    runner.answered(at(510), asked(&acts).0, renewed(7, update(upto, vec![run.clone()])));
    assert_eq!(runner.settle(at(510), &specs, &mut rng), [], "nothing is known of the claim yet");
    runner.answered(at(520), claimed, answer);
    let mut acts = runner.settle(at(520), &specs, &mut rng);
    if let [Act::Ask { id, question: Question::Renew { .. } }] = acts[..] {
        runner.answered(at(530), id, Answer::Renewed(Box::new(NodeUpdate { upto: 8, ..NodeUpdate::default() })));
        acts = runner.settle(at(530), &specs, &mut rng);
    }
    acts
}

#[test]
fn a_claim_that_shows_in_the_ledger_before_it_is_answered_is_carried_out_once() {
    for answer in [Answer::Applied { index: 6, reply: Reply::Granted(Fence(6)) }, Answer::Unknown] {
        let acts = answered_late(answer);
        // After an unknown outcome, the session may be renewed first.
        let launched: Vec<_> = acts.iter().filter(|act| !matches!(act, Act::Ask { .. })).collect();
        assert!(matches!(launched[..], [Act::Launch { run, .. }] if run.fence == Fence(6)), "{acts:?}");
    }
}

/// The lease moves away and back while a claim is in flight. The claimed run still belongs to this process.
#[test]
fn a_claim_whose_lease_is_lost_before_the_response_is_carried_out_once() {
    for answer in [Answer::Applied { index: 6, reply: Reply::Granted(Fence(6)) }, Answer::Unknown] {
        let (me, specs) = (NodeKey([1; 32]), One(Some(spec("* * * * * *", CronPolicy::default()))));
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let mut runner = Runner::new(me, 1);
        let at = |ms: u64| Now { mono: Mono(100_000 + ms), wall: Wall(BEGIN * 1_000 + ms) };
        let update = |cursor, open| CronUpdate {
            cron_job: cron_job(),
            is_held: true,
            cursor,
            open,
            asked: Vec::new(),
            timeline: None,
            last_exit: None,
        };
        let told = |upto, cron_jobs, gone| {
            Answer::Renewed(Box::new(NodeUpdate { upto, cron_jobs, gone, ..NodeUpdate::default() }))
        };
        runner.holding(at(0), []);
        let acts = runner.settle(at(0), &specs, &mut rng);
        runner.answered(at(0), asked(&acts).0, Answer::Applied { index: 1, reply: Reply::Opened(SessionId(1)) });
        let acts = runner.settle(at(0), &specs, &mut rng);
        let cron_jobs = vec![update(Slot(BEGIN - 1), Vec::new())];
        runner.answered(at(0), asked(&acts).0, told(2, cron_jobs, Vec::new()));
        let acts = runner.settle(at(0), &specs, &mut rng);
        let (claimed, Question::Propose(Command::Decide(decide))) = asked(&acts) else { panic!("no claim: {acts:?}") };
        let run = decide.claim.as_ref().expect("a slot is due").granted(Fence(6), me, LedgerTime::default());
        let upto = decide.upto;

        let acts = runner.settle(at(500), &specs, &mut rng);
        runner.answered(at(510), asked(&acts).0, told(4, Vec::new(), vec![LeaseKey::Cron(cron_job())]));
        assert_eq!(runner.settle(at(510), &specs, &mut rng), [], "it is not held, and nothing is known of the claim");
        runner.answered(at(520), claimed, answer);
        let mut acts = runner.settle(at(520), &specs, &mut rng);
        for turn in 0..3 {
            let [Act::Ask { id, question: Question::Renew { .. } }] = acts[..] else { break };
            let cron_jobs = vec![update(upto, vec![run.clone()])];
            runner.answered(at(530 + turn), id, told(8 + turn, cron_jobs, Vec::new()));
            acts = runner.settle(at(530 + turn), &specs, &mut rng);
        }
        assert!(matches!(&acts[..], [Act::Launch { run, .. }] if run.fence == Fence(6)), "{acts:?}");
    }
}

#[test]
fn what_was_stopped_for_its_timeout_is_no_failure_after_a_restart_of_the_node() {
    let end = |at: u64, code| RunEnd {
        status: if code == Some(0) { RunStatus::Success } else { RunStatus::Failure },
        at: Wall(at),
        code,
        signal: None,
        error: None,
        started: Some(Wall(1_000)),
    };
    let judged = |at, code, timeout| super::runs::judged(&end(at, code), timeout).status;
    assert_eq!(judged(5_000, None, 4), RunStatus::Timeout);
    assert_eq!(judged(5_000, Some(143), 4), RunStatus::Timeout);
    assert_eq!(judged(4_999, None, 4), RunStatus::Failure);
    assert_eq!(judged(5_000, None, 0), RunStatus::Failure);
    assert_eq!(judged(5_000, Some(0), 4), RunStatus::Success);
}
