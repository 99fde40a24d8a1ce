//! One sender with a real ledger. `tests/netsim/` has the changes of senders.

use narun_core::ids::TargetName;
use narun_crdt::notification::{About, Closed, Delivery, DeliveryError, Format, Kind, Message, Open, State};
use narun_crdt::roster::{HostProblem, RECORD_LEN_MAX};

use super::*;
use crate::effect::{Effect, Response};
use crate::input::{self, HostState, Input, NewSecret, SealedSecret};
use crate::settings::otlp::Signal;
use crate::solo_cluster::{SoloCluster, name};
use crate::tests::Node;

const SECOND: Duration = Duration::from_secs(1);

struct World {
    solo: SoloCluster,
    is_receiver_down: bool,
    /// Every attempt, with its target and whether it succeeded.
    attempts: Vec<(SecretName, Message, bool)>,
}

impl World {
    fn new() -> Self {
        let mut world = Self { solo: SoloCluster::new(Node::founder()), is_receiver_down: false, attempts: Vec::new() };
        world.add("ops", &[], &[]);
        world.wait(2);
        world
    }

    fn add(&mut self, target: &str, kinds: &[Kind], names: &[&str]) {
        let new = NewSecret::unchanged(Request::secret_of(&target.parse().unwrap()));
        let asked = self.solo.node.request(input::Request::SealFor(Box::new(new.clone())));
        let Ok(Response::ToSeal { version, readers, .. }) = asked else { panic!("{asked:?}") };
        let readers = readers.into_iter().map(|(reader, _)| reader).collect();
        let sealed = Box::new(SealedSecret { new, version, readers, sealed: vec![1] });
        let (kinds, names) = (kinds.iter().copied().collect(), names.iter().map(ToString::to_string).collect());
        let config = Target { format: Format::Webhook, origin: String::new(), kinds, names, every_seconds: None };
        let put = Request::Put { name: target.parse().unwrap(), target: config, sealed, may_replace: true };
        self.solo.node.request(input::Request::Notify(Box::new(put))).unwrap();
    }

    fn wait(&mut self, seconds: u32) {
        for _ in 0..seconds * 4 {
            self.solo.wait(SECOND / 4);
            let attempts = self.solo.node.take(|effect| match effect {
                Effect::Notify { id, delivery } => Some((*id, Delivery::clone(delivery))),
                _ => None,
            });
            for (id, Delivery { address, message, .. }) in attempts {
                let refused = DeliveryError::new("connection refused");
                let outcome = if self.is_receiver_down { Err(refused) } else { Ok(()) };
                self.attempts.push((address.name, message, outcome.is_ok()));
                self.solo.node.input(Input::Notified { id, outcome });
            }
        }
    }

    /// Deploys a service that no node can run.
    fn break_service(&mut self, service: &str) {
        let yaml = format!("name: {service}\ntag: v1\nreplicas: 1\nconstraints: {{labels: {{zone: none}}}}");
        self.solo.node.deploy(&yaml).unwrap();
    }

    fn delete(&mut self, service: &str) {
        self.solo.node.request(input::Request::Delete { service: name(service), keep_data: false }).unwrap();
    }

    fn last_notice(&self) -> &Notice {
        self.attempts.last().unwrap().1.notices.last().unwrap()
    }

    /// The names and states in each message that a target has received.
    fn received(&self, target: &str) -> Vec<Vec<(&str, State)>> {
        let secret = Request::secret_of(&target.parse().unwrap());
        let messages = self.attempts.iter().filter(|(to, _, is_delivered)| *to == secret && *is_delivered);
        messages.map(|(_, message, _)| message.notices.iter().map(|it| (it.about.name(), it.state)).collect()).collect()
    }
}

#[test]
fn problems_that_start_together_are_one_message_and_targets_get_what_they_ask_for() {
    let mut world = World::new();
    world.add("shop", &[], &["shop-*"]);
    world.add("hosts", &[Kind::Node], &[]);
    world.break_service("shop-db");
    world.break_service("blog");
    world.wait(2);
    assert_eq!(world.received("ops").iter().map(Vec::len).collect::<Vec<_>>(), [2]);
    world.delete("shop-db");
    world.wait(10);
    assert_eq!(world.received("shop"), [[("shop-db", State::Started)], [("shop-db", State::Resolved)]]);
    assert_eq!((world.received("ops").len(), world.received("hosts").len()), (2, 0));
}

#[test]
fn a_problem_that_keeps_returning_falls_silent() {
    let mut world = World::new();
    for _ in 0..15 {
        world.break_service("web");
        world.wait(3);
        world.delete("web");
        world.wait(17);
    }
    let states: Vec<State> = world.received("ops").concat().into_iter().map(|(_, state)| state).collect();
    assert_eq!(states, [State::Started, State::Resolved, State::Started, State::Resolved, State::Started]);
    let ids: std::collections::BTreeSet<_> = world.attempts.iter().map(|(_, message, _)| &message.id).collect();
    assert_eq!(ids.len(), 5);
}

#[test]
fn a_stream_of_problems_is_paced() {
    let mut world = World::new();
    for number in 0..40 {
        world.break_service(&format!("s{number}"));
        world.wait(2);
    }
    world.wait(60);
    let received = world.received("ops");
    assert!(received.len() <= 8 && received.concat().len() == 40, "{received:?}");
}

#[test]
fn a_failover_is_not_paced() {
    let mut world = World::new();
    for number in 0..12 {
        world.break_service(&format!("s{number}"));
        world.wait(2);
    }
    assert_eq!(world.received("ops").len(), 6);
    let mut notice = world.last_notice().clone();
    (notice.incident, notice.state, notice.about.code) = (1, State::Occurred, "volume-failed-over".to_owned());
    let notifications = &mut world.solo.node.engine.components.notifications;
    notifications.sender.as_mut().unwrap().tell(&notifications.targets, notice, |_| true);
    notifications.mark_dirty();
    world.wait(2);
    assert_eq!(world.received("ops").len(), 7);
}

#[test]
fn an_outage_of_the_receiver_and_a_restart_lose_nothing() {
    let mut world = World::new();
    world.is_receiver_down = true;
    world.break_service("web");
    world.wait(10);
    assert!(world.solo.problems().iter().any(|problem| problem.contains("connection refused")));
    world.delete("web");
    world.wait(10);
    let (stored, now) = (world.solo.node.stored.clone(), world.solo.node.now.mono);
    world.solo = SoloCluster::new(Node::start(1, None, stored, now.0));
    world.is_receiver_down = false;
    world.wait(5);
    assert_eq!(world.received("ops"), [[("web", State::Started)], [("web", State::Resolved)]]);
    let (_, earlier) = world.attempts.split_last().unwrap();
    assert!(earlier.len() > 3 && earlier.iter().all(|(_, message, _)| *message == earlier[0].1));
    assert_eq!(world.solo.problems(), [""; 0]);
}

#[test]
fn a_new_sender_continues_the_quiet_time() {
    let mut world = World::new();
    // The second relapse ends after 20 s, of which the first sender sees 12.
    for _ in 0..3 {
        world.break_service("web");
        world.wait(3);
        world.delete("web");
        world.wait(12);
    }
    assert_eq!(world.last_notice().state, State::Started);
    let (stored, now) = (world.solo.node.stored.clone(), world.solo.node.now.mono);
    world.solo = SoloCluster::new(Node::start(1, None, stored, now.0));
    world.wait(12);
    let message = &world.last_notice().message;
    assert!((1..=3).any(|seconds| message.contains(&format!("has ended after {seconds}s"))), "{message}");
}

#[test]
fn failing_exports_are_one_incident_whose_end_says_what_has_ended() {
    let mut world = World::new();
    let problem = |signal: Signal| HostProblem {
        message: format!("{}: HTTP status 401", signal.export_problem()),
        hint: String::new(),
    };
    let host_problems = Signal::ALL.map(problem).into();
    world.solo.node.input(Input::Host(HostState { host_problems, ..HostState::default() }));
    world.wait(3);
    world.solo.node.input(Input::Host(HostState::default()));
    world.wait(10);
    assert_eq!(world.received("ops"), [[("otlp", State::Started)], [("otlp", State::Resolved)]]);
    let message = &world.last_notice().message;
    assert!(message.starts_with("`otlp-failing` has ended") && message.contains("HTTP status 401"), "{message}");
}

#[test]
fn an_idle_sender_publishes_nothing_and_the_last_target_takes_the_record_with_it() {
    let mut world = World::new();
    let stamp = |world: &World| {
        world.solo.node.engine.cluster.roster.stamp(&world.solo.node.engine.cluster.me, &Subject::notifications())
    };
    let before = stamp(&world);
    world.wait(70);
    assert!(before.is_some() && stamp(&world) == before);
    world.solo.node.request(input::Request::Notify(Box::new(Request::Delete("ops".parse().unwrap())))).unwrap();
    world.wait(1);
    let engine = &world.solo.node.engine;
    assert!(engine.cluster.sender_records().is_empty() && engine.components.notifications.due.is_none());
    assert!(world.solo.wants.leases.is_empty());
}

#[test]
fn the_largest_record_fits_the_roster() {
    let about = About { kind: Kind::Data, code: "c".repeat(32), names: vec!["n".repeat(80), "a".repeat(63)] };
    let (text, at, number) = (topics::short(&"x".repeat(999)), Wall(u64::MAX), |n: usize| u64::MAX - n as u64);
    let targets: Vec<_> = (0..targets::TARGETS_MAX).map(|n| TargetName::new(&format!("{n:063}")).unwrap()).collect();
    let mut all = Progress::default();
    for n in 0..1_000 {
        let (incident, message, hint) = (number(n), text.clone(), text.clone());
        let notice = Notice { incident, state: State::Started, about: about.clone(), message, hint, at };
        progress::enqueue(&mut all, &notice, targets.iter());
        progress::close(&mut all, Closed { topic: incident, incident, at, relapses: u32::MAX });
    }
    let witness = Some(NodeKey([255; 32]));
    let open = Open {
        incident: u64::MAX,
        about,
        since: at,
        relapses: u32::MAX,
        witness,
        is_delivered: true,
        summary: topics::summary(&text),
        absent_since: Some(at),
    };
    all.open.extend((0..watch::OPEN_MAX).map(|n| (number(n), open.clone())));
    all.clock.extend((0..crate::MEMBERS_MAX).map(|n| (NodeKey(*blake3::hash(&n.to_be_bytes()).as_bytes()), u64::MAX)));
    all.queues.values_mut().for_each(|queue| queue.error = Some(text.clone()));
    assert_eq!(all.queues[&targets[0]].omitted as usize, 1_000 - progress::NOTICES_MAX);
    let len = minicbor::to_vec(&all).unwrap().len();
    assert!(len < RECORD_LEN_MAX, "{len}");
}

#[test]
fn the_majoritys_record_is_continued_and_takes_only_delivered_starts_from_the_other() {
    let (minority, majority) = (NodeKey([1; 32]), NodeKey([2; 32]));
    let about = About { kind: Kind::Node, code: "node-down".into(), names: vec!["n2".into()] };
    let open = |incident, is_delivered| {
        (
            incident,
            Open {
                incident,
                about: about.clone(),
                since: Wall(0),
                relapses: 0,
                witness: None,
                is_delivered,
                summary: String::new(),
                absent_since: None,
            },
        )
    };
    let cut =
        Progress { clock: [(minority, 9)].into(), open: [open(2, true), open(4, false)].into(), ..Progress::default() };
    let whole = Progress { clock: [(minority, 1), (majority, 1)].into(), has_lease: true, ..Progress::default() };
    let records = [(minority, cut.clone()), (majority, whole.clone())];
    assert_eq!(progress::newest(&records), Some(&records[1]));
    let mut merged = whole;
    assert!(progress::merge(&mut merged, &minority, cut.clone()) && !progress::merge(&mut merged, &minority, cut));
    assert_eq!(merged.open.keys().collect::<Vec<_>>(), [&2]);
}
