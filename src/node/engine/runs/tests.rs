//! Tests of cron specs on a single node with its own ledger.

use std::collections::BTreeSet;
use std::time::Duration;

use narun_blobs_core::event::BlobEvent;
use narun_core::plan::{Kept, LaunchPlan};
use narun_core::refusal::RefusalCode;
use narun_ledger_core::command::{Command, CronKey, LeaseKey};
use narun_ledger_core::run::RunStatus;

use super::*;
use crate::effect::Response;
use crate::input::{Input, Request};
use crate::restore::Stored;
use crate::solo_cluster::{STEP, SoloCluster, name};
use crate::tests::{BINARY, Node, two_nodes};

fn value<'a>(plan: &'a LaunchPlan, name: &str) -> &'a str {
    &plan.env.iter().find(|(known, _)| known == name).unwrap_or_else(|| panic!("{name}: {plan:?}")).1
}

const EACH_SECOND: &str = "{name: tick, tag: v1, runMode: cron, cronSchedule: '* * * * * *', replicas: 1}";

#[test]
fn a_slot_becomes_a_run_with_its_fence_in_its_environment() {
    let mut solo = SoloCluster::with(EACH_SECOND);
    solo.wait(Duration::from_secs(2));
    let plan = solo.launched.first().expect("a slot was due").clone();
    let run = solo.account("tick").runs.last().unwrap().clone();
    assert_eq!(value(&plan, "NARUN_FENCE"), run.fence.0.to_string());
    assert_eq!(value(&plan, "NARUN_RUN_ID"), run.id.to_string());
    assert_eq!(value(&plan, "NARUN_JOB_ATTEMPT"), "1");
    assert_eq!(value(&plan, "NARUN_JOB_SCHEDULED_TIME"), run.scheduled.to_string());
    assert_eq!((value(&plan, "NARUN_REPLICA_INDEX"), value(&plan, "NARUN_INSTANCE_ID")), ("-1", "tick-0"));
    assert!(plan.is_ledger_run && !plan.replaceable, "{plan:?}");
    assert_eq!(plan.run.0[..12], run.id.0[..12], "the attempt's name begins as the run's");
    assert_eq!(plan.known_run(), run.id, "its output names the run");
    // The exit is reported to the ledger, and then the keeper may forget the run.
    solo.end(plan.run, 0);
    solo.wait(Duration::from_millis(600));
    assert_eq!(solo.account("tick").runs.last().unwrap().end.as_ref().unwrap().status, RunStatus::Success);
    assert_eq!(solo.forgotten, [plan.run]);
    assert!(solo.node.engine.view().instances.is_empty(), "a run is no instance of a service");
}

#[test]
fn runs_that_overlap_have_lanes_of_their_own() {
    let mut solo = SoloCluster::with(&EACH_SECOND.replace("replicas", "concurrencyPolicy: allow, replicas"));
    solo.wait(Duration::from_secs(3));
    let indices = |solo: &SoloCluster| solo.launched.iter().map(|plan| plan.instance.index).collect::<Vec<_>>();
    assert_eq!(indices(&solo)[..3], [0, 1, 2]);
    let first = solo.launched[0].run;
    solo.end(first, 0);
    solo.wait(Duration::from_secs(1));
    assert_eq!(indices(&solo)[3], 0, "the lowest free one");
}

#[test]
fn an_attempt_waits_for_its_binary_and_is_given_up_in_the_end() {
    let mut solo = SoloCluster::new(Node::founder());
    solo.has_binary = false;
    solo.node.deploy(EACH_SECOND).unwrap();
    solo.wait(Duration::from_secs(30));
    assert!(solo.launched.is_empty());
    solo.wait(Duration::from_secs(35));
    let account = solo.account("tick");
    let end = account.runs.iter().find_map(|run| run.end.clone()).expect("it was given up");
    assert_eq!(end.status, RunStatus::FailureToStart);
    assert!(end.error.unwrap().contains("`app` was not available after 60 s"));
    // The binary arrives, and the waiting attempt is launched immediately.
    solo.has_binary = true;
    solo.settle();
    assert_eq!(solo.launched.len(), 1);
}

#[test]
fn an_attempt_that_waited_for_its_binary_is_not_started_once_it_may_be_lost() {
    let mut solo = SoloCluster::new(Node::founder());
    solo.has_binary = false;
    solo.node.deploy(EACH_SECOND).unwrap();
    solo.wait(Duration::from_secs(2));
    let first = solo.account("tick").runs[0].id;
    // The ledger is silent for longer than a session lasts, and then the binary arrives.
    solo.is_dark = true;
    solo.wait(Duration::from_secs(4));
    solo.has_binary = true;
    solo.wait(Duration::from_secs(1));
    assert_eq!(solo.launched, [], "nobody confirms the grant");
    solo.is_dark = false;
    solo.wait(Duration::from_secs(4));
    let account = solo.account("tick");
    let run = account.runs.iter().find(|run| run.id == first).unwrap();
    assert_eq!(run.end.as_ref().unwrap().status, RunStatus::Lost);
    let is_first = |plan: &&LaunchPlan| plan.run.0[..12] == first.0[..12];
    assert_eq!(solo.launched.iter().find(is_first), None, "it is recorded as lost");
    assert_eq!(solo.launched.len(), 1, "the next slot runs");
}

#[test]
fn a_run_that_takes_too_long_is_asked_to_stop_and_killed() {
    let yaml = "{name: tick, tag: v1, runMode: cron, cronSchedule: '* * * * *', jobTimeoutSeconds: 5, stopGraceSeconds: 3, replicas: 1}";
    let mut solo = SoloCluster::with(yaml);
    while solo.launched.is_empty() {
        solo.wait(STEP);
    }
    let run = solo.launched[0].run;
    solo.wait(Duration::from_secs(8));
    assert_eq!(solo.signals, [(run, 15)]);
    assert_eq!(solo.killed, [run], "after its grace");
    solo.end(run, 143);
    solo.wait(Duration::from_secs(1));
    assert_eq!(solo.account("tick").runs[0].end.as_ref().unwrap().status, RunStatus::Timeout);
}

#[test]
fn a_process_that_comes_back_finds_its_runs_at_the_keeper() {
    let mut solo = SoloCluster::with(EACH_SECOND);
    solo.wait(Duration::from_secs(2));
    let plan = solo.launched[0].clone();
    let started_at = solo.node.now.wall;
    let kept = Kept {
        plan: plan.clone(),
        pid: 7,
        started_at,
        ended: None,
        enforced: Default::default(),
        report: None,
        is_starting: false,
    };
    let stored: Stored = solo.node.stored.clone();
    let mono = solo.node.now.mono.0;
    solo.node = Node::start_with(1, None, stored, mono, vec![kept]);
    solo.node.input(Input::Blob(BlobEvent::Stored(BINARY, 100)));
    solo.wait(Duration::from_secs(2));
    let count = solo.launched.iter().filter(|one| one.run == plan.run).count();
    assert_eq!((count, solo.killed.len()), (1, 0), "neither launched again nor ended");
    solo.end(plan.run, 3);
    solo.wait(Duration::from_secs(1));
    let account = solo.account("tick");
    let run = account.runs.iter().find(|run| run.id.0[..12] == plan.run.0[..12]).unwrap();
    assert_eq!(run.end.as_ref().unwrap().code, Some(3));
}

#[test]
fn a_ledger_that_is_silent_is_reported_once_there_is_something_to_fire() {
    let mut solo = SoloCluster::new(Node::founder());
    solo.is_dark = true;
    solo.wait(Duration::from_secs(20));
    assert_eq!(solo.problems(), Vec::<String>::new());
    solo.node.deploy(EACH_SECOND).unwrap();
    solo.wait(Duration::from_secs(1));
    let problems = solo.problems();
    assert!(
        problems[0].starts_with("no cron slot fires from this node: the ledger has not responded since"),
        "{problems:?}"
    );
    solo.is_dark = false;
    solo.wait(Duration::from_secs(2));
    assert_eq!(solo.problems(), Vec::<String>::new());
    assert!(!solo.launched.is_empty());
}

#[test]
fn leases_go_to_those_who_can_run_a_spec() {
    let (a, b) = two_nodes();
    let mut solo = SoloCluster::new(a);
    let other = b.engine.cluster.me;
    solo.node.deploy(EACH_SECOND).unwrap();
    solo.node
        .deploy(&EACH_SECOND.replace("tick", "mine").replace("replicas: 1", "nodes: [{name: n1, replicas: 1}]"))
        .unwrap();
    solo.node
        .deploy(&EACH_SECOND.replace("tick", "each").replace("replicas: 1", "cronScope: node, replicas: 1"))
        .unwrap();
    solo.wait(Duration::from_secs(1));
    let me = solo.node.engine.cluster.me;
    let key = |text: &str, node| LeaseKey::Cron(CronKey { is_workflow: false, name: name(text), node });
    let wanted = |solo: &SoloCluster, key| {
        solo.wants.leases.get(&key).map(|wanted| wanted.nodes.iter().copied().collect::<BTreeSet<_>>())
    };
    assert_eq!(wanted(&solo, key("tick", None)), Some([me, other].into()));
    assert_eq!(wanted(&solo, key("mine", None)), Some([me].into()));
    assert_eq!(wanted(&solo, key("each", Some(other))), Some([other].into()));
    assert_eq!(wanted(&solo, key("each", None)), None);
    let version = solo.wants.version;
    solo.node.request(Request::DrainNode { node: narun_core::ids::NodeName::new("n1").unwrap() }).unwrap();
    solo.wait(Duration::from_secs(1));
    assert!(solo.wants.version > version);
    assert_eq!(wanted(&solo, key("tick", None)), Some([other].into()));
    assert_eq!(wanted(&solo, key("mine", None)), Some(BTreeSet::new()), "it is there, and nobody can have it");
    assert_eq!(wanted(&solo, key("each", Some(me))), None);
    solo.node.request(Request::Delete { service: name("tick"), keep_data: false }).unwrap();
    solo.wait(Duration::from_secs(1));
    assert_eq!(wanted(&solo, key("tick", None)), None);
}

#[test]
fn the_last_holder_runs_no_slot_while_it_does_not_meet_the_constraints() {
    let mut solo = SoloCluster::with(EACH_SECOND);
    assert!(live(&mut solo, 3) > 0);
    solo.node.deploy(&EACH_SECOND.replace("replicas", "constraints: {labels: {disk: a}}, replicas")).unwrap();
    live(&mut solo, 1);
    assert_eq!(live(&mut solo, 5), 0);
    let set = [("disk".to_owned(), "a".to_owned())].into();
    solo.node.request(Request::LabelNode { node: "n1".parse().unwrap(), set, remove: BTreeSet::new() }).unwrap();
    assert!(live(&mut solo, 3) > 0);
}

#[test]
fn a_voter_hands_the_ledger_on_before_it_leaves() {
    let (a, mut b) = two_nodes();
    let mut solo = SoloCluster::new(a);
    let (me, other) = (solo.node.engine.cluster.me, b.engine.cluster.me);
    solo.wait(Duration::from_secs(1));
    let leaves = |solo: &SoloCluster| solo.members.iter().find(|one| one.node == me).unwrap().is_leaving;
    solo.node.input(Input::Request { id: 100, request: Request::Leave(crate::input::Departing::forced(false)) });
    solo.wait(Duration::from_secs(1));
    assert!(leaves(&solo) && solo.answers_to(100).is_empty(), "it waits");
    // No other node takes over the vote, so the node stays.
    solo.wait(Duration::from_secs(30));
    let refusal = solo.answers_to(100)[0].clone().unwrap_err();
    assert_eq!(refusal.code, RefusalCode::Unavailable);
    assert!(refusal.message.contains("the ledger needs its vote") && refusal.hint.unwrap().contains("--force"));
    assert!(!leaves(&solo));
    solo.node.input(Input::Request { id: 101, request: Request::Leave(crate::input::Departing::forced(false)) });
    solo.standing = LedgerStatus { voters: vec![other], leader: Some(other), ..LedgerStatus::default() };
    solo.wait(Duration::from_secs(1));
    assert!(solo.machine.session_of(&me).is_some(), "no member has confirmed that it has the catalog");
    for _ in 0..4 {
        crate::tests::exchange(&mut solo.node, &mut b);
        solo.wait(Duration::from_millis(500));
    }
    assert_eq!(solo.machine.session_of(&me), None, "its leases are free");
    solo.wait(Duration::from_secs(60));
    assert_eq!(solo.node.take(|effect| matches!(effect, Effect::End(_)).then_some(())).len(), 1, "and it ends");
}

#[test]
fn a_departure_outlasts_an_election_at_any_time() {
    let (a, mut b) = two_nodes();
    let mut solo = SoloCluster::new(a);
    solo.node.input(Input::Request { id: 100, request: Request::Leave(crate::input::Departing::forced(false)) });
    let led = solo.standing.clone();
    let (leaderless, silent) = (LedgerStatus { leader: None, ..led.clone() }, LedgerStatus::default());
    for (status, seconds) in [(led.clone(), 6), (leaderless, 3), (led, 1), (silent, 3)] {
        solo.standing = status;
        for _ in 0..seconds * 10 {
            crate::tests::exchange(&mut solo.node, &mut b);
            solo.wait(Duration::from_millis(100));
        }
        assert_eq!(solo.answers_to(100), [], "{:?}", solo.standing);
    }
    solo.wait(Duration::from_secs(3));
    assert_eq!(solo.answers_to(100)[0].clone().unwrap_err().code, RefusalCode::Unavailable);
}

#[test]
fn a_member_is_removed_once_the_ledger_can_do_without_it() {
    let (a, b) = two_nodes();
    let mut solo = SoloCluster::new(a);
    let (me, other) = (solo.node.engine.cluster.me, b.engine.cluster.me);
    let name = narun_core::ids::NodeName::new("n2").unwrap();
    let remove = |solo: &mut SoloCluster, id, force| {
        let request = Request::RemoveNode { node: name.clone(), how: crate::input::Departing::forced(force) };
        solo.node.input(Input::Request { id, request });
        solo.wait(Duration::from_secs(1));
    };
    // The other node is the only voter, and is down.
    solo.wait(Duration::from_secs(30));
    solo.standing = LedgerStatus { voters: vec![other], leader: None, ..LedgerStatus::default() };
    remove(&mut solo, 100, false);
    assert!(solo.answers_to(100).is_empty(), "an election may be under way");
    solo.wait(Duration::from_secs(6));
    let refusal = solo.answers_to(100)[0].clone().unwrap_err();
    assert!(refusal.message.contains("one of 1 ledger voters, of which 0 are reachable"), "{refusal:?}");
    // The voters are unknown.
    solo.standing = LedgerStatus::default();
    remove(&mut solo, 101, false);
    solo.wait(Duration::from_secs(5));
    assert!(solo.answers_to(101)[0].clone().unwrap_err().message.contains("no ledger voter responds"));
    solo.standing = LedgerStatus { voters: vec![me], leader: Some(me), ..LedgerStatus::default() };
    remove(&mut solo, 102, false);
    assert_eq!(solo.answers_to(102), [Ok(Response::Removed { existed: true })], "it has no vote");
    remove(&mut solo, 103, true);
    assert_eq!(solo.answers_to(103), [Ok(Response::Removed { existed: false })]);
}

/// Advances time by `seconds`, with every program exiting immediately. Returns how many were started.
fn live(solo: &mut SoloCluster, seconds: u64) -> usize {
    let before = solo.launched.len();
    let mut ended = before;
    for _ in 0..seconds * 10 {
        solo.wait(Duration::from_millis(100));
        while let Some(plan) = solo.launched.get(ended).cloned() {
            solo.end(plan.run, 0);
            ended += 1;
        }
    }
    solo.launched.len() - before
}

/// The slots that ran, including duplicates.
fn slots(solo: &SoloCluster) -> Vec<String> {
    let mut slots: Vec<String> =
        solo.launched.iter().map(|plan| value(plan, "NARUN_JOB_SCHEDULED_TIME").to_owned()).collect();
    slots.sort_unstable();
    slots
}

/// A node with a slot every second, and a clock late enough to be set back.
fn in_1971() -> SoloCluster {
    let mut solo = SoloCluster::new(Node::founder());
    solo.node.now.wall = Wall(365 * 24 * 3_600_000);
    solo.wait(Duration::from_secs(1));
    solo.node.deploy(EACH_SECOND).unwrap();
    solo
}

#[test]
fn while_slots_have_run_already_that_is_reported_and_runs_can_be_asked_for() {
    let mut solo = in_1971();
    live(&mut solo, 40);
    solo.node.now.wall = Wall(solo.node.now.wall.0 - 30_000);
    assert_eq!(live(&mut solo, 12), 0);
    assert!(solo.problems().iter().any(|text| text.contains("the clock was set back")), "{:?}", solo.problems());
    let (cron_job, at) = (
        CronKey { is_workflow: false, name: name("tick"), node: None },
        solo.node.now.wall.plus(Duration::from_millis(1)),
    );
    solo.apply(Command::RequestRun { cron_job, request: [9; 16], at });
    assert_eq!(live(&mut solo, 2), 1);
    assert!(live(&mut solo, 26) >= 6);
    assert!(solo.problems().is_empty(), "{:?}", solo.problems());
    let slots = slots(&solo);
    assert!(slots.windows(2).all(|pair| pair[0] != pair[1]), "{slots:?}");
}

#[test]
fn late_slots_within_their_deadline_run_in_turn() {
    let yaml = "{name: tick, tag: v1, cronSchedule: '* * * * *', startingDeadlineSeconds: 600, replicas: 1}";
    let mut solo = SoloCluster::with(yaml);
    live(&mut solo, 61);
    let before = solo.launched.len();
    // The host was suspended for five minutes.
    solo.node.jump(Duration::from_secs(300));
    live(&mut solo, 5);
    assert_eq!(solo.launched.len() - before, 5, "{:?}", solo.account("tick").gaps);
    assert!(solo.account("tick").gaps.is_empty(), "{:?}", solo.account("tick").gaps);
}

#[test]
fn what_was_suspended_is_known_by_its_revisions() {
    let mut solo = SoloCluster::with(EACH_SECOND);
    solo.wait(Duration::from_secs(2));
    solo.node.request(Request::Stop { service: name("tick") }).unwrap();
    let launched = solo.launched.len();
    solo.wait(Duration::from_secs(10));
    assert_eq!(solo.launched.len(), launched);
    let before = solo.node.now.wall;
    solo.node.request(Request::Start { service: name("tick") }).unwrap();
    solo.wait(Duration::from_secs(3));
    let spec = &solo.node.engine.cluster.runs.specs.services[&name("tick")];
    assert!(!spec.policy.suspend && spec.suspended_until >= Slot::at(before));
    let run = solo.launched[0].run;
    solo.end(run, 0);
    solo.wait(Duration::from_secs(2));
    let gaps: Vec<_> = solo.account("tick").gaps.iter().map(|gap| gap.reason).collect();
    assert!(gaps.contains(&narun_ledger_core::run::GapReason::Suspended), "{gaps:?}");
}

#[test]
fn a_stop_with_runs_aborts_the_run_in_progress_but_no_later_run() {
    let mut solo = SoloCluster::with(EACH_SECOND);
    solo.wait(Duration::from_secs(2));
    let run = solo.launched[0].run;
    solo.node.request(Request::Stop { service: name("tick") }).unwrap();
    solo.wait(Duration::from_secs(2));
    assert_eq!(solo.signals, [], "a plain stop lets the run finish");
    solo.node.request(Request::StopWithRuns { service: name("tick") }).unwrap();
    solo.wait(Duration::from_secs(1));
    assert_eq!(solo.signals, [(run, 15)]);
    solo.end(run, 143);
    solo.wait(Duration::from_secs(1));
    assert_eq!(solo.account("tick").runs[0].end.as_ref().unwrap().status, RunStatus::Aborted);
    solo.node.request(Request::Start { service: name("tick") }).unwrap();
    solo.wait(Duration::from_secs(3));
    assert_eq!((solo.launched.len(), solo.signals.len()), (2, 1));
}

#[test]
fn a_stop_with_runs_drops_a_pending_retry() {
    let retries = "jobMaxRetries: 3, jobRetryBackoffSeconds: 10, replicas";
    let mut solo = SoloCluster::with(&EACH_SECOND.replace("replicas", retries));
    solo.wait(Duration::from_secs(2));
    let run = solo.launched[0].run;
    solo.end(run, 1);
    solo.wait(Duration::from_secs(1));
    assert!(solo.account("tick").runs[0].is_waiting());
    solo.node.request(Request::StopWithRuns { service: name("tick") }).unwrap();
    solo.wait(Duration::from_secs(30));
    assert_eq!(solo.account("tick").runs[0].end.as_ref().unwrap().status, RunStatus::Aborted);
    assert_eq!(solo.launched.len(), 1);
}

#[test]
fn slots_between_a_deletion_and_the_next_deploy_are_not_run() {
    let yaml = EACH_SECOND.replace("replicas", "concurrencyPolicy: allow, replicas");
    let mut solo = SoloCluster::with(&yaml);
    solo.wait(Duration::from_secs(2));
    solo.node.request(Request::Delete { service: name("tick"), keep_data: false }).unwrap();
    solo.wait(Duration::from_secs(1));
    let launched = solo.launched.len();
    // Redeploy before the ledger learns that the spec was deleted.
    solo.wait(Duration::from_secs(5));
    assert_eq!(solo.launched.len(), launched);
    let again = solo.node.now.wall;
    solo.node.deploy(&yaml).unwrap();
    solo.wait(Duration::from_secs(5));
    let runs = solo.account("tick").runs;
    let later: Vec<_> = runs.iter().filter(|run| run.revision.number > 1).map(|run| run.scheduled).collect();
    assert!(later.len() >= 2 && later.iter().all(|slot| *slot >= again), "{again}: {later:?}");
}

/// The node's own runs of `tick`, newest first.
fn own_runs(solo: &mut SoloCluster) -> Vec<OwnRun> {
    let cron = name("tick");
    solo.node.input(Input::Request { id: 700, request: Request::OwnRuns { cron } });
    let answer = solo.answers_to(700).remove(0).unwrap();
    let Response::OwnRuns(mut runs) = answer else { panic!("{answer:?}") };
    runs.sort_by_key(|own| std::cmp::Reverse(own.run.scheduled));
    runs
}

#[test]
fn a_node_lists_its_own_runs_while_the_ledger_is_silent() {
    let mut solo = SoloCluster::with(&EACH_SECOND.replace("replicas", "jobMaxRetries: 1, replicas"));
    solo.wait(Duration::from_secs(2));
    let first = solo.launched[0].clone();
    solo.end(first.run, 0);
    solo.wait(Duration::from_secs(2));
    let second = solo.launched.last().unwrap().clone();
    assert_ne!(second.run, first.run);
    solo.is_dark = true;
    let runs = own_runs(&mut solo);
    assert_eq!(runs.iter().map(|own| (own.run.is_started, own.is_reported)).collect::<Vec<_>>(), [(true, true); 2]);
    assert_eq!(runs[1].run.end.as_ref().map(|end| end.status), Some(RunStatus::Success), "the ledger has it, too");
    assert_eq!((runs[0].run.end.as_ref(), runs[0].run.node), (None, Some(solo.node.engine.cluster.me)));
    // The attempt fails while the ledger cannot grant another.
    solo.end(second.run, 3);
    solo.wait(Duration::from_secs(5));
    let failed = &own_runs(&mut solo)[0].run;
    assert!(failed.is_waiting() && failed.last_failure.as_ref().is_some_and(|end| end.code == Some(3)), "{failed:?}");
    assert_eq!(own_runs(&mut solo).len(), 2, "nothing more was begun");
    // The ledger eventually records one run with two attempts.
    solo.is_dark = false;
    solo.wait(Duration::from_secs(20));
    let again = solo.launched.iter().find(|plan| plan.run.0[..12] == second.run.0[..12] && plan.run != second.run);
    solo.end(again.expect("another attempt").run, 4);
    let run = own_runs(&mut solo).into_iter().find(|own| own.run.id.0[..12] == second.run.0[..12]).unwrap().run;
    assert_eq!((run.attempt, run.end.map(|end| end.code)), (2, Some(Some(4))));
}

#[test]
fn restarted_node_reports_keeper_results() {
    let mut solo = SoloCluster::with(EACH_SECOND);
    solo.wait(Duration::from_secs(2));
    let plan = solo.launched[0].clone();
    let run = solo.account("tick").runs.last().unwrap().clone();
    let started_at = solo.node.now.wall;
    let kept = Kept {
        plan: plan.clone(),
        pid: 7,
        started_at,
        ended: None,
        enforced: Default::default(),
        report: None,
        is_starting: false,
    };
    solo.is_dark = true;
    let mono = solo.node.now.mono.0;
    solo.node = Node::start_with(1, None, solo.node.stored.clone(), mono, vec![kept]);
    solo.wait(Duration::from_secs(1));
    let told = own_runs(&mut solo);
    assert_eq!(told.iter().map(|own| (own.run.id, own.is_reported)).collect::<Vec<_>>(), [(run.id, false)]);
    let own = &told[0].run;
    assert_eq!((own.scheduled, own.fence, own.attempt), (run.scheduled, run.fence, 1));
    assert_eq!((own.started, own.end.as_ref()), (Some(started_at), None));
    solo.end(plan.run, 9);
    assert_eq!(own_runs(&mut solo)[0].run.end.as_ref().unwrap().code, Some(9));
    // Once the ledger is reachable, it learns the outcome.
    solo.is_dark = false;
    solo.wait(Duration::from_secs(2));
    assert_eq!(solo.account("tick").runs.last().unwrap().end.as_ref().unwrap().code, Some(9));
}

#[test]
fn as_many_ended_runs_are_known_as_the_ledger_keeps() {
    let mut solo = SoloCluster::with(EACH_SECOND);
    let mut ended = 0;
    while ended < 25 {
        solo.wait(STEP);
        while let Some(plan) = solo.launched.get(ended).cloned() {
            solo.end(plan.run, 0);
            ended += 1;
        }
    }
    let runs = own_runs(&mut solo);
    let newest = solo.launched.last().unwrap().run;
    assert_eq!(runs.iter().filter(|own| own.run.end.is_some()).count(), 20);
    assert_eq!(runs[0].run.id.0[..12], newest.0[..12]);
}
