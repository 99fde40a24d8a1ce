//! Tests that drive a leader directly.

use narun_core::ids::{RunId, ServiceName};
use narun_spec::CatchUp;

use super::*;
use crate::command::{Claim, CronKey, Decide, Reply, Stamped};
use crate::job::{JobBody, JobClass, JobReport, NewJob, QueueSettings};
use crate::machine::{FORGET_AFTER, ORPHAN_GRACE};
use crate::run::{OnNodeLoss, Overlap, RunEnd, RunStatus, Trigger};
use crate::time::Slot;

fn node(number: u8) -> NodeKey {
    NodeKey([number; 32])
}

fn cron_job(name: &str) -> CronKey {
    CronKey { is_workflow: false, name: ServiceName::new(name).unwrap(), node: None }
}

fn cron(name: &str) -> LeaseKey {
    LeaseKey::Cron(cron_job(name))
}

fn singleton(name: &str) -> LeaseKey {
    LeaseKey::Singleton(ServiceName::new(name).unwrap())
}

/// The interval of the leader's rounds and of the nodes' renewals.
const ROUND: Duration = Duration::from_millis(200);
const RENEWAL_ROUNDS: u32 = 2;

/// A leader with a state machine that applies all proposals immediately, and nodes that renew their sessions while they
/// are up.
struct Cluster {
    machine: Machine,
    leader: Leader,
    now: Now,
    wants: Wants,
    voters: BTreeSet<NodeKey>,
    /// The nodes that are up, and by how many milliseconds their clocks are ahead.
    up: BTreeMap<u8, i64>,
    round: u32,
    proposed: Vec<Command>,
}

impl Cluster {
    /// All nodes vote, and the first one leads.
    fn of(nodes: u8) -> Self {
        let now = Now { mono: Mono(50_000), wall: Wall(1_800_000_000_000) };
        let mut machine = Machine::default();
        for number in 1..=nodes {
            let command = Command::Open { node: node(number), boot_id: 1, attempts: Vec::new() };
            machine.apply(u64::from(number), &Stamped { at: LedgerTime::default(), command, wall: now.wall });
        }
        Self {
            leader: Leader::begin(now.mono, &machine),
            machine,
            now,
            wants: Wants::default(),
            voters: (1..=nodes).map(node).collect(),
            up: (1..=nodes).map(|number| (number, 0)).collect(),
            round: 0,
            proposed: Vec::new(),
        }
    }

    fn give(&mut self, command: Command) -> Reply {
        let at = self.leader.stamp(self.now.mono, &self.machine);
        self.machine.apply(self.machine.applied() + 1, &Stamped { at, command, wall: self.now.wall })
    }

    fn want(&mut self, lease: LeaseKey, nodes: &[u8]) {
        let wanted = Wanted {
            nodes: nodes.iter().map(|number| node(*number)).collect(),
            since: Slot(100).wall(),
            ..Wanted::default()
        };
        self.wants.leases.insert(lease, wanted);
        self.wants.version += 1;
    }

    fn renew(&mut self, number: u8) -> bool {
        let ahead = self.up.get(&number).copied().unwrap_or_default();
        let wall = Wall(self.now.wall.0.saturating_add_signed(ahead));
        let session = self.machine.session_of(&node(number));
        session.is_some_and(|session| self.leader.renew(session, wall, self.now, &self.machine))
    }

    fn pass(&mut self, span: Duration) {
        self.now = Now { mono: self.now.mono + span, wall: self.now.wall.plus(span) };
    }

    /// Applies what the leader proposes in one round.
    fn round(&mut self) -> Vec<Command> {
        if self.round.is_multiple_of(RENEWAL_ROUNDS) {
            for number in self.up.clone().into_keys() {
                self.renew(number);
            }
        }
        self.round += 1;
        let commands = self.leader.due(self.now, &self.machine, &self.wants, &self.voters);
        for command in &commands {
            self.give(command.clone());
        }
        self.proposed.extend(commands.clone());
        self.pass(ROUND);
        commands
    }

    fn live(&mut self, span: Duration) {
        for _ in 0..span.as_millis() / ROUND.as_millis() {
            self.round();
        }
    }

    fn holder(&self, lease: &LeaseKey) -> Option<NodeKey> {
        self.machine.holder(lease).and_then(|session| self.machine.session(session))
    }
}

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn time_continues_from_that_of_the_last_leader() {
    let mut cluster = Cluster::of(1);
    cluster.machine.apply(9, &Stamped { at: LedgerTime(70_000), command: Command::Tick, wall: Wall(0) });
    let leader = Leader::begin(Mono(5), &cluster.machine);
    assert_eq!(leader.stamp(Mono(5), &cluster.machine), LedgerTime(70_000));
    assert_eq!(leader.stamp(Mono(1_005), &cluster.machine), LedgerTime(71_000));
    cluster.machine.apply(10, &Stamped { at: LedgerTime(90_000), command: Command::Tick, wall: Wall(0) });
    assert_eq!(leader.stamp(Mono(1_005), &cluster.machine), LedgerTime(90_000), "never less than what was applied");
}

#[test]
fn a_lease_goes_to_who_should_have_it() {
    let mut cluster = Cluster::of(3);
    cluster.want(cron("backup"), &[2, 1, 3]);
    cluster.want(singleton("db"), &[3, 1]);
    cluster.round();
    assert_eq!(cluster.holder(&cron("backup")), Some(node(2)));
    assert_eq!(cluster.holder(&singleton("db")), Some(node(3)));
    assert_eq!(cluster.machine.account(&cron_job("backup")).unwrap().cursor, Slot(100));
    cluster.proposed.clear();
    cluster.live(5 * SECOND);
    assert_eq!(cluster.proposed, [], "nothing changes, and nothing is proposed");
}

#[test]
fn nothing_is_moved_before_anything_is_wanted() {
    let mut cluster = Cluster::of(2);
    cluster.want(cron("backup"), &[2]);
    cluster.round();
    cluster.wants = Wants::default();
    cluster.proposed.clear();
    cluster.live(30 * SECOND);
    assert_eq!(cluster.proposed, []);
}

#[test]
fn a_silent_node_loses_its_session_after_the_ttl_and_its_leases_with_it() {
    let mut cluster = Cluster::of(3);
    cluster.want(cron("backup"), &[2, 3]);
    cluster.live(SECOND);
    assert!(cluster.renew(2));
    cluster.up.remove(&2);
    cluster.live(SESSION_TTL);
    assert_eq!(cluster.holder(&cron("backup")), Some(node(2)), "not before");
    cluster.live(2 * ROUND);
    assert_eq!(cluster.machine.session_of(&node(2)), None);
    assert_eq!(cluster.holder(&cron("backup")), Some(node(3)));
    assert!(!cluster.renew(2));
}

#[test]
fn a_session_on_its_way_out_is_not_renewed() {
    let mut cluster = Cluster::of(2);
    cluster.round();
    cluster.up.remove(&2);
    for _ in 0..30 {
        cluster.renew(1);
        let now = cluster.now;
        cluster.leader.due(now, &cluster.machine, &cluster.wants, &cluster.voters);
        cluster.pass(ROUND);
    }
    assert!(cluster.machine.session_of(&node(2)).is_some(), "its end is proposed, and not committed yet");
    assert!(!cluster.renew(2));
    assert!(cluster.renew(1));
}

#[test]
fn what_is_not_committed_is_proposed_again_but_not_each_round() {
    let mut cluster = Cluster::of(1);
    cluster.want(cron("backup"), &[1]);
    let mut proposed = 0;
    for _ in 0..12 {
        cluster.renew(1);
        let now = cluster.now;
        proposed += cluster.leader.due(now, &cluster.machine, &cluster.wants, &cluster.voters).len();
        cluster.pass(ROUND);
    }
    assert_eq!(proposed, 3, "at once, after one second and after two");
}

#[test]
fn a_new_leader_gives_everybody_a_full_ttl() {
    let mut cluster = Cluster::of(2);
    cluster.pass(60 * SECOND);
    cluster.leader = Leader::begin(cluster.now.mono, &cluster.machine);
    cluster.up.remove(&2);
    cluster.live(SESSION_TTL);
    assert!(cluster.machine.session_of(&node(2)).is_some());
    cluster.live(3 * ROUND);
    assert!(cluster.machine.session_of(&node(2)).is_none());
}

/// Five nodes, of which node 2 held all leases and led until it fell silent.
fn after_a_silent_leader() -> Cluster {
    let mut cluster = Cluster::of(5);
    cluster.want(cron("tick"), &[2, 3, 4]);
    cluster.want(singleton("only"), &[2, 3, 4]);
    cluster.live(2 * SECOND);
    cluster.leader = Leader::begin(cluster.now.mono, &cluster.machine);
    cluster.leader.note_silent(&node(2), &cluster.machine);
    cluster
}

#[test]
fn a_silent_leader_loses_its_cron_leases_at_once_and_its_singletons_after_a_full_ttl() {
    let mut cluster = after_a_silent_leader();
    cluster.up.remove(&2);
    cluster.round();
    assert_eq!(cluster.holder(&cron("tick")), Some(node(3)));
    cluster.live(SESSION_TTL);
    assert_eq!(cluster.holder(&singleton("only")), Some(node(2)));
    cluster.live(3 * ROUND);
    assert_eq!(cluster.holder(&singleton("only")), Some(node(3)));
}

#[test]
fn a_silent_holder_of_a_singleton_loses_its_cron_leases_first() {
    let mut cluster = Cluster::of(3);
    cluster.wants.rules = Rules::V0_14;
    cluster.want(cron("tick"), &[2, 3]);
    cluster.want(singleton("db"), &[2, 3]);
    cluster.live(SECOND);
    let holders = |cluster: &Cluster| [cron("tick"), singleton("db")].map(|lease| cluster.holder(&lease));
    cluster.up.remove(&2);
    // Each renewal restores the full time.
    for _ in 0..2 {
        assert!(cluster.renew(2));
        cluster.round();
        assert_eq!(holders(&cluster), [Some(node(2)); 2]);
        cluster.live(SESSION_TTL + 2 * ROUND);
        assert_eq!(holders(&cluster), [Some(node(3)), Some(node(2))]);
        cluster.live(SINGLETON_TTL.saturating_sub(SESSION_TTL + 2 * ROUND));
        assert_eq!(holders(&cluster), [Some(node(3)), Some(node(2))]);
    }
    cluster.live(3 * ROUND);
    assert_eq!(holders(&cluster), [Some(node(3)); 2]);
}

#[test]
fn a_silent_leader_that_renews_keeps_its_leases() {
    let mut cluster = after_a_silent_leader();
    cluster.proposed.clear();
    cluster.live(2 * SESSION_TTL);
    assert_eq!(cluster.proposed, []);
}

#[test]
fn the_lease_of_a_silent_leader_waits_for_the_next_candidate() {
    let mut cluster = after_a_silent_leader();
    cluster.up.retain(|number, _| ![2, 3].contains(number));
    cluster.live(2 * ROUND);
    assert_eq!(cluster.holder(&cron("tick")), Some(node(2)));
    cluster.up.insert(3, 0);
    cluster.round();
    assert_eq!(cluster.holder(&cron("tick")), Some(node(3)));
}

#[test]
fn a_leader_that_stood_still_blames_nobody() {
    let mut cluster = Cluster::of(2);
    cluster.live(SECOND);
    cluster.pass(60 * SECOND);
    assert_eq!(cluster.round(), []);
    cluster.up.remove(&2);
    cluster.live(SESSION_TTL + 3 * ROUND);
    assert_eq!(cluster.machine.session_of(&node(2)), None);
}

#[test]
fn a_leader_that_waits_for_its_disk_did_not_stand_still() {
    let mut cluster = Cluster::of(2);
    cluster.live(SECOND);
    cluster.up.remove(&2);
    for _ in 0..25 {
        cluster.renew(1);
        cluster.pass(ROUND);
        cluster.leader.beat(cluster.now.mono);
    }
    let session = cluster.machine.session_of(&node(2)).unwrap();
    assert_eq!(cluster.round(), [Command::Close { session }]);
}

#[test]
fn a_cron_lease_follows_the_wants_and_a_singleton_stays_until_it_is_let_go() {
    let mut cluster = Cluster::of(2);
    cluster.want(cron("backup"), &[1]);
    cluster.want(singleton("db"), &[1]);
    cluster.round();
    cluster.want(cron("backup"), &[2, 1]);
    cluster.want(singleton("db"), &[2]);
    cluster.live(3 * SECOND);
    assert_eq!(cluster.holder(&cron("backup")), Some(node(2)));
    assert_eq!(cluster.holder(&singleton("db")), Some(node(1)));
    let session = cluster.machine.session_of(&node(1)).unwrap();
    cluster.give(Command::Release { lease: singleton("db"), session });
    cluster.round();
    assert_eq!(cluster.holder(&singleton("db")), Some(node(2)));
}

#[test]
fn who_is_eligible_no_more_keeps_the_lease_while_nobody_is() {
    let mut cluster = Cluster::of(2);
    cluster.want(cron("backup"), &[2]);
    cluster.round();
    cluster.want(cron("backup"), &[]);
    cluster.live(SECOND);
    assert_eq!(cluster.holder(&cron("backup")), Some(node(2)));
}

#[test]
fn a_clock_that_is_off_holds_nothing_until_it_is_near_again() {
    let mut cluster = Cluster::of(3);
    cluster.want(cron("backup"), &[2, 3]);
    cluster.want(cron("alone"), &[2]);
    cluster.live(SECOND);
    assert_eq!(cluster.holder(&cron("backup")), Some(node(2)));
    for (ahead, holder) in [(1_900, 2), (2_100, 3), (1_500, 3), (900, 2), (-2_100, 3), (0, 2)] {
        // A small step back looks like a delay at first.
        let is_back = cluster.up.insert(2, ahead).is_some_and(|before| before > ahead);
        cluster.live(if is_back { 7 * SECOND } else { SECOND });
        assert_eq!(cluster.holder(&cron("backup")), Some(node(holder)), "{ahead} ms ahead");
        assert_eq!(cluster.holder(&cron("alone")), (holder == 2).then_some(node(2)), "{ahead} ms ahead");
    }
}

#[test]
fn a_leader_whose_clock_jumps_blames_itself() {
    let mut cluster = Cluster::of(3);
    cluster.want(cron("backup"), &[2]);
    cluster.live(SECOND);
    assert!(cluster.leader.is_clock_good(cluster.now));
    cluster.now.wall = cluster.now.wall.plus(600 * SECOND);
    cluster.up = [(1, 0), (2, -600_000), (3, -600_000)].into();
    assert!(!cluster.leader.is_clock_good(cluster.now));
    cluster.live(3 * SECOND);
    assert!(!cluster.leader.is_clock_good(cluster.now));
    assert_eq!(cluster.holder(&cron("backup")), Some(node(2)), "it was right all along");
}

/// A leader whose clock jumps ahead by minutes must not decide all slots of these minutes at once.
#[test]
fn a_leader_whose_clock_jumps_decides_nothing_ahead_of_time() {
    let mut cluster = Cluster::of(3);
    assert_eq!(cluster.leader.calendar(cluster.now.mono), None, "nobody was heard of yet");
    cluster.live(Duration::from_secs(1));
    let truth = cluster.now.wall;
    let jumped = Now { wall: truth.plus(Duration::from_secs(600)), ..cluster.now };
    let calendar = cluster.leader.calendar(jumped.mono).expect("all were heard of");
    assert!(calendar.since(truth) < EARLY_MAX && truth.since(calendar) < EARLY_MAX, "{calendar} instead of {truth}");
}

#[test]
fn a_spec_begins_when_it_was_deployed_and_at_once_if_that_clock_was_ahead() {
    let mut cluster = Cluster::of(3);
    // The leader's own clock is also ahead, which makes no difference.
    cluster.now.wall = cluster.now.wall.plus(500 * SECOND);
    cluster.up = [(1, 0), (2, -500_000), (3, -500_000)].into();
    let truth = Slot(1_800_000_000);
    for (name, deployed) in [("past", truth.0 - 90), ("now", truth.0 + 2), ("ahead", truth.0 + 600)] {
        cluster.want(cron(name), &[2]);
        cluster.wants.leases.get_mut(&cron(name)).unwrap().since = Slot(deployed).wall();
    }
    cluster.round();
    let cursor = |cluster: &Cluster, name| cluster.machine.account(&cron_job(name)).unwrap().cursor;
    assert_eq!(cursor(&cluster, "past"), Slot(truth.0 - 90));
    assert_eq!(cursor(&cluster, "now"), Slot(truth.0 + 2), "so far clocks may be apart");
    assert_eq!(cursor(&cluster, "ahead"), truth);
    // The spec is deleted and deployed again on the same node.
    let wanted = cluster.wants.leases.remove(&cron("ahead")).unwrap();
    cluster.wants.version += 1;
    cluster.live(20 * SECOND);
    cluster.wants.leases.insert(cron("ahead"), wanted);
    cluster.wants.version += 1;
    cluster.round();
    assert_eq!(cursor(&cluster, "ahead"), Slot(truth.0 + 20));
}

#[test]
fn before_a_majority_of_clocks_is_known_nothing_is_given_and_nothing_taken() {
    let mut cluster = Cluster::of(3);
    cluster.want(cron("backup"), &[2, 1]);
    cluster.live(SECOND);
    cluster.leader = Leader::begin(cluster.now.mono, &cluster.machine);
    cluster.want(cron("backup"), &[1, 2]);
    cluster.round = 1;
    cluster.renew(1);
    cluster.round();
    assert_eq!(cluster.holder(&cron("backup")), Some(node(2)));
    cluster.renew(2);
    cluster.round();
    assert_eq!(cluster.holder(&cron("backup")), Some(node(1)));
}

#[test]
fn of_two_clocks_that_differ_none_is_blamed_before_the_third_one_could_be_heard() {
    let mut cluster = Cluster::of(3);
    cluster.want(cron("backup"), &[2]);
    cluster.live(SECOND);
    cluster.up.insert(3, -5_000);
    cluster.live(SECOND);
    // A new leader receives the wrong clock's renewal first.
    cluster.leader = Leader::begin(cluster.now.mono, &cluster.machine);
    cluster.round = 1;
    cluster.renew(1);
    cluster.renew(3);
    cluster.round();
    assert!(cluster.leader.is_clock_good(cluster.now), "it would hand over, and the next one, too");
    assert_eq!(cluster.holder(&cron("backup")), Some(node(2)));
    cluster.live(2 * SECOND);
    assert!(cluster.leader.is_clock_good(cluster.now));
    assert_eq!(cluster.holder(&cron("backup")), Some(node(2)));
    // Without the third clock, the slower of the two is trusted.
    cluster.up.remove(&2);
    cluster.leader = Leader::begin(cluster.now.mono, &cluster.machine);
    cluster.live(2 * SECOND);
    assert!(cluster.leader.is_clock_good(cluster.now), "the other voter's renewals may be late");
    cluster.live(10 * SECOND);
    assert!(!cluster.leader.is_clock_good(cluster.now));
}

#[test]
fn ten_thousand_leases_are_given_in_batches_and_then_looked_at_no_more() {
    let mut cluster = Cluster::of(3);
    for number in 0..10_000_u32 {
        cluster.want(cron(&format!("job-{number}")), &[1 + (number % 3) as u8]);
    }
    let batches: Vec<usize> = (0..6).map(|_| cluster.round().len()).collect();
    assert_eq!(batches, [2_000, 2_000, 2_000, 2_000, 2_000, 0]);
    cluster.live(SECOND + 2 * ROUND);
    let scanned = cluster.leader.assignment.scanned();
    cluster.live(5 * SECOND);
    assert_eq!(cluster.leader.assignment.scanned(), scanned, "an idle round goes through no leases");
}

#[test]
fn an_orphan_that_nobody_speaks_of_is_given_up_in_time() {
    let mut cluster = Cluster::of(2);
    cluster.want(cron("backup"), &[2]);
    cluster.round();
    let session = cluster.machine.session_of(&node(2)).unwrap();
    let claim = Claim {
        run: RunId([1; 16]),
        trigger: Trigger::Slot(Slot(101)),
        scheduled: Wall(101_000),
        revision: narun_crdt::document::RevisionId { number: 1, hash: [1; 4] },
        overlap: Overlap::Skip,
        attempts_max: 1,
        on_node_loss: OnNodeLoss::Fail,
        history_limit: 20,
    };
    let decide = Decide {
        cron_job: cron_job("backup"),
        session,
        cursor: Slot(100),
        gaps: Vec::new(),
        claim: Some(claim),
        upto: Slot(101),
        edition: None,
    };
    let Reply::Granted(fence) = cluster.give(Command::Decide(decide)) else { panic!("not granted") };
    cluster.give(Command::Started { cron_job: cron_job("backup"), run: RunId([1; 16]), fence, at: Wall(1) });
    cluster.up.remove(&2);
    cluster.live(SESSION_TTL + 3 * ROUND);
    cluster.proposed.clear();
    cluster.live(ORPHAN_GRACE);
    assert_eq!(cluster.proposed, [Command::Tick]);
    let runs = cluster.machine.account(&cron_job("backup")).unwrap().runs;
    assert!(runs[0].end.is_some());
}

#[test]
fn a_deleted_spec_s_job_is_retired_after_a_while_and_forgotten_a_day_later() {
    let mut cluster = Cluster::of(1);
    cluster.want(cron("backup"), &[1]);
    cluster.want(cron("other"), &[1]);
    cluster.live(SECOND);
    cluster.wants.leases.remove(&cron("backup"));
    cluster.wants.version += 1;
    cluster.live(9 * SECOND);
    assert!(cluster.machine.has_spec(&cron_job("backup")), "the catalog may be behind");
    cluster.live(2 * SECOND);
    assert!(!cluster.machine.has_spec(&cron_job("backup")));
    assert!(cluster.machine.has_spec(&cron_job("other")));
    cluster.proposed.clear();
    cluster.live(5 * SECOND);
    assert_eq!(cluster.proposed, []);
    cluster.pass(FORGET_AFTER);
    cluster.live(SECOND);
    assert_eq!(cluster.proposed, [Command::Forget { cron_job: cron_job("backup") }]);
    assert_eq!(cluster.machine.account(&cron_job("backup")), None);
}

#[test]
fn a_new_cron_job_records_the_timetables_of_one_day_before_it() {
    let mut cluster = Cluster::of(1);
    cluster.wants.rules = Rules::V0_14;
    cluster.live(SECOND);
    let since = cluster.now.wall;
    let deployed = |age: Duration, expression: &str| {
        let (expression, zone) = (expression.to_owned(), "UTC".to_owned());
        let timetable =
            Timetable { expression, zone, deadline_seconds: 60, catch_up: CatchUp::Latest, is_suspended: false };
        Deployed { at: Wall(since.0 - age.as_millis() as u64), timetable: Arc::new(timetable), is_per_node: false }
    };
    let (forgotten, recent) = (deployed(FORGET_AFTER, "1 * * * *"), deployed(FORGET_AFTER - SECOND, "2 * * * *"));
    let current = deployed(Duration::ZERO, "3 * * * *").timetable;
    let expected = [(recent.at, Some(recent.timetable.missed())), (since, Some(Timetable::clone(&current)))];
    let (slots, earlier) = (WantedSlots::By(current), vec![forgotten, recent]);
    let wanted = Wanted { nodes: vec![node(1)], since, slots, scoped_since: since, earlier };
    cluster.wants.leases.insert(cron("backup"), wanted);
    cluster.wants.version += 1;
    cluster.live(20 * SECOND);
    let edits = cluster.proposed.into_iter().filter_map(|command| match command {
        Command::Reschedule { edit, .. } => Some((edit.deployed, edit.timetable)),
        _ => None,
    });
    assert_eq!(edits.collect::<Vec<_>>(), expected);
}

#[test]
fn a_spec_that_comes_back_keeps_its_cursor() {
    let mut cluster = Cluster::of(1);
    cluster.want(cron("backup"), &[1]);
    cluster.live(SECOND);
    let wanted = cluster.wants.leases.remove(&cron("backup")).unwrap();
    cluster.wants.version += 1;
    cluster.live(20 * SECOND);
    assert!(!cluster.machine.has_spec(&cron_job("backup")));
    cluster.wants.leases.insert(cron("backup"), wanted);
    cluster.wants.version += 1;
    cluster.round();
    assert_eq!(cluster.holder(&cron("backup")), Some(node(1)));
    assert!(cluster.machine.has_spec(&cron_job("backup")));
}

#[test]
fn a_slot_is_early_that_is_over_two_seconds_ahead() {
    let decide = |upto| {
        let (cron_job, session, cursor) = (cron_job("backup"), SessionId(1), Slot(100));
        Command::Decide(Decide {
            cron_job,
            session,
            cursor,
            gaps: Vec::new(),
            claim: None,
            upto: Slot(upto),
            edition: None,
        })
    };
    let at = Some(Wall(200_000));
    assert!(!is_early(&decide(200), at));
    assert!(!is_early(&decide(202), at));
    assert!(is_early(&decide(203), at));
    assert!(is_early(&decide(u64::MAX), at));
    assert!(is_early(&decide(0), None), "a leader does not take its own clock for the voters'");
    assert!(!is_early(&Command::Tick, None));
}

fn job(number: u8, priority: i32, class: u64) -> NewJob {
    NewJob {
        submitter: None,
        id: RunId([number; 16]),
        request: [number; 16],
        queue: ServiceName::new("default").unwrap(),
        priority,
        body: JobBody::default(),
        class: JobClass(class),
        attempts_max: 1,
        backoff_seconds: 1,
        timeout_seconds: 0,
        on_node_loss: OnNodeLoss::Fail,
        blobs: Vec::new(),
        at: Wall(0),
        like: None,
        owner: String::new(),
        metadata: BTreeMap::new(),
        step: None,
        base: None,
    }
}

#[test]
fn jobs_go_out_by_priority_to_nodes_that_can_run_them() {
    let mut cluster = Cluster::of(2);
    let [first, second] = [1, 2].map(|number| cluster.machine.session_of(&node(number)).unwrap());
    let offer =
        |slots, able: &[u64]| Offer { slots, able: able.iter().copied().map(JobClass).collect(), ..Offer::default() };
    cluster.leader.take_offer(first, Some(&offer(2, &[7])));
    cluster.leader.take_offer(second, Some(&offer(1, &[7, 8])));
    let jobs = vec![job(1, 0, 7), job(2, 5, 7), job(3, 0, 7), job(4, 0, 8), job(5, 9, 9)];
    let given = |cluster: &mut Cluster| {
        let Some(Command::AssignJobs { grants }) = cluster.leader.give_out(cluster.now.mono, &cluster.machine) else {
            return Vec::new();
        };
        cluster.give(Command::AssignJobs { grants: grants.clone() });
        grants.iter().map(|grant| (grant.job.0[0], grant.session)).collect::<Vec<_>>()
    };
    cluster.give(Command::Submit { jobs });
    // The node with the most free capacity gets the next job. No node can run the fifth.
    assert_eq!(given(&mut cluster), [(2, first), (1, second), (3, first)]);
    assert_eq!(given(&mut cluster), []);
    // Capacity frees up on the only node that can run the fourth job.
    let fence = cluster.machine.jobs_for(&node(2), 0, &Offer::default()).changed[0].run.fence;
    let end =
        RunEnd { status: RunStatus::Success, at: Wall(1), code: Some(0), signal: None, error: None, started: None };
    let report = JobReport { job: RunId([1; 16]), fence, started: None, end: Some(end), report: None };
    cluster.give(Command::Report { node: node(2), reports: vec![report] });
    assert_eq!(given(&mut cluster), [(4, second)]);

    // A paused queue assigns nothing, and keeps the configured number of finished jobs.
    let queue = ServiceName::new("default").unwrap();
    let settings = QueueSettings { is_paused: true, kept_max: 0, ..QueueSettings::default() };
    cluster.give(Command::SetQueue { queue, settings });
    cluster.leader.take_offer(first, Some(&offer(9, &[7, 8, 9])));
    assert_eq!(given(&mut cluster), []);
    let counts = cluster.machine.queues().remove(0);
    assert_eq!((counts.queued, counts.running, counts.ended), (1, 3, 0));
    // Clients that follow the job have time to see its end.
    let asked = [1, 2, 5].map(|byte| u64::from_be_bytes([byte; 8]));
    assert!(cluster.machine.absent(&asked).is_empty());
    cluster.pass(Duration::from_secs(31));
    cluster.give(Command::Tick);
    assert_eq!(cluster.machine.absent(&asked), asked[..1]);
}
