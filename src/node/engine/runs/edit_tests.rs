//! No change of a schedule makes a past slot due, or drops a slot without a record.

use std::collections::BTreeSet;
use std::time::Duration;

use proptest::prelude::*;
use serde_json::{Map, Value, json};

use narun_ledger_core::command::CronKey;
use narun_ledger_core::run::Trigger;
use narun_ledger_core::time::Slot;
use narun_spec::{CronSpec, RunMode, ServiceSpec};

use crate::effect::Response;
use crate::input::Request;
use crate::solo_cluster::{SoloCluster, name};

const SECOND: Duration = Duration::from_secs(1);

/// The clock starts at 00:16:40 UTC, which is 05:46:40 in Kolkata.
const EXPRESSIONS: [&str; 4] = ["*/5 * * * * *", "1/7 * * * * *", "*/3 16-20 * * * *", "*/2 46-50 * * * *"];
const ZONES: [&str; 2] = ["UTC", "Asia/Kolkata"];

fn base() -> Map<String, Value> {
    [("name", "tick"), ("tag", "v1"), ("cronSchedule", EXPRESSIONS[0])]
        .map(|(k, v)| (k.into(), json!(v)))
        .into_iter()
        .collect()
}

/// Sets a field, and the field without which it has no effect.
fn set(fields: &mut Map<String, Value>, field: &str, value: Value) {
    match field {
        "catchUpWindowSeconds" => fields.insert("catchUp".into(), json!("all")),
        "jobRetryBackoffSeconds" => fields.insert("jobMaxRetries".into(), json!(1)),
        _ => None,
    };
    fields.insert(field.into(), value);
}

fn parsed(fields: &Map<String, Value>) -> Option<ServiceSpec> {
    ServiceSpec::parse(&json!(fields).to_string()).ok()
}

/// Each field of the field table that affects a schedule, with values for it.
fn settings() -> Vec<(String, Value)> {
    let values = |field: &str, schema: &Value| match (field, schema["type"].as_str()) {
        ("cronSchedule", _) => EXPRESSIONS.map(Value::from).to_vec(),
        ("timezone", _) => ZONES.map(Value::from).to_vec(),
        (_, Some("boolean")) => vec![json!(false), json!(true)],
        (_, Some("integer")) => vec![json!(4), json!(20), json!(90)],
        _ => schema["enum"].as_array().cloned().unwrap_or_default(),
    };
    let mut settings = Vec::new();
    for (field, schema) in narun_spec::json_schema()["properties"].as_object().unwrap() {
        let mode = |value: &Value| {
            let mut fields = base();
            set(&mut fields, field, value.clone());
            parsed(&fields).map(|spec| spec.mode).filter(|mode| matches!(mode, RunMode::Cron(_)))
        };
        let modes: Vec<RunMode> = values(field, schema).iter().filter_map(mode).collect();
        if modes.iter().any(|mode| *mode != modes[0]) {
            settings.extend(values(field, schema).into_iter().map(|value| (field.clone(), value)));
        }
    }
    settings
}

#[derive(Clone, Debug)]
enum Change {
    Set(String, Value),
    RollBack,
    Pause(bool),
    Stop,
    Delete,
    Restore,
    /// Makes the ledger unreachable or reachable, so that changes find undecided slots.
    Outage(bool),
}

fn changes() -> impl Strategy<Value = Change> {
    let change = |(field, value)| Change::Set(field, value);
    let slots: Vec<_> = settings()
        .into_iter()
        .filter(|(field, _)| ["cronSchedule", "timezone", "cronScope"].contains(&&**field))
        .collect();
    prop_oneof![
        4 => prop::sample::select(settings()).prop_map(change),
        4 => prop::sample::select(slots).prop_map(change),
        3 => any::<bool>().prop_map(Change::Outage),
        2 => any::<bool>().prop_map(Change::Pause),
        4 => prop::sample::select(vec![Change::RollBack, Change::Stop, Change::Delete, Change::Restore]),
    ]
}

struct Story {
    solo: SoloCluster,
    fields: Map<String, Value>,
    /// The slots of the schedule that was deployed and not paused when they were due.
    due: BTreeSet<Slot>,
    /// The slots that had a run, and those that the history has shown as a run or in a gap.
    started: Vec<Slot>,
    recorded: BTreeSet<Slot>,
    /// The due slots of revisions that were deployed and deleted during one outage.
    withdrawn: BTreeSet<Slot>,
}

impl Story {
    fn new() -> Self {
        let mut solo = SoloCluster::new(crate::tests::Node::founder());
        // Changes happen between two seconds, so that no slot coincides with one.
        solo.wait(SECOND * 3 / 2);
        solo.node.deploy(&json!(base()).to_string()).unwrap();
        let [due, recorded, withdrawn] = Default::default();
        let mut story = Self { solo, fields: base(), due, started: Vec::new(), recorded, withdrawn };
        story.pass(2);
        story
    }

    fn firing(&self) -> Option<CronSpec> {
        let current = &self.solo.node.engine.cluster.services.get(&name("tick"))?.current;
        current.cron().filter(|_| !current.is_suspended()).cloned()
    }

    fn pass(&mut self, seconds: u64) {
        for _ in 0..seconds {
            let slot = Slot(Slot::at(self.solo.node.now.wall).0 + 1);
            let last = self.firing().and_then(|cron| cron.slots("tick").unwrap().last_at_or_before(slot.wall()));
            self.due.extend(last.map(Slot::at).filter(|last| *last == slot));
            for _ in 0..2 {
                self.solo.wait(SECOND / 2);
                self.observe();
            }
        }
    }

    fn observe(&mut self) {
        for node in [None, Some(self.solo.node.engine.cluster.me)] {
            let key = CronKey { is_workflow: false, name: name("tick"), node };
            let Some(account) = self.solo.machine.account(&key) else { continue };
            self.recorded.extend(account.gaps.iter().flat_map(|gap| gap.first.0..=gap.last.0).map(Slot));
            self.recorded.extend(account.runs.iter().filter_map(|run| match run.trigger {
                Trigger::Slot(slot) => Some(slot),
                _ => None,
            }));
        }
        for plan in std::mem::take(&mut self.solo.launched) {
            let (_, at) = plan.env.iter().find(|(name, _)| name == "NARUN_JOB_SCHEDULED_TIME").unwrap();
            let mut seconds = (0..1_000).map(|before| Slot(Slot::at(self.solo.node.now.wall).0 - before));
            self.started.push(seconds.find(|slot| slot.to_string()[..19] == at[..19]).unwrap());
            self.solo.end(plan.run, 0);
        }
    }

    /// When the oldest timetable that the ledger lacks was deployed.
    fn uncommitted_since(&self) -> Option<Slot> {
        let cluster = &self.solo.node.engine.cluster;
        let first = cluster.services.get(&name("tick"))?.timetables().into_iter().find(|deployed| {
            let key =
                CronKey { is_workflow: false, name: name("tick"), node: deployed.is_per_node.then_some(cluster.me) };
            self.solo.machine.timeline(&key).is_none_or(|timeline| timeline.deployed < deployed.at)
        })?;
        Some(Slot::at(first.at))
    }

    /// A change that the node refuses changes nothing.
    fn change(&mut self, change: Change) {
        let service = name("tick");
        let request = match change {
            Change::Set(field, value) => {
                let mut fields = self.fields.clone();
                set(&mut fields, &field, value);
                if parsed(&fields).is_some() {
                    self.solo.node.deploy(&json!(fields).to_string()).unwrap();
                    self.fields = fields;
                }
                return;
            }
            Change::Outage(is_dark) => return self.solo.is_dark = is_dark,
            Change::RollBack => Request::RollBack { service, revision: None },
            Change::Pause(suspended) => Request::Suspend { service, suspended },
            Change::Stop => Request::Stop { service },
            Change::Delete => {
                if let Some(since) = self.uncommitted_since().filter(|_| self.solo.is_dark) {
                    self.withdrawn.extend(self.due.difference(&self.recorded).filter(|slot| **slot > since));
                }
                Request::Delete { service, keep_data: false }
            }
            Change::Restore => Request::Restore { service, revision: None },
        };
        self.solo.node.input(crate::input::Input::Request { id: u64::MAX, request });
    }

    fn check(mut self) {
        for change in [Change::Restore, Change::Pause(false), Change::Outage(false)] {
            self.change(change);
        }
        let due = &self.due - &self.withdrawn;
        self.pass(25);
        let started: BTreeSet<Slot> = self.started.iter().copied().collect();
        assert_eq!(started.len(), self.started.len(), "a slot has two runs: {:?}", self.started);
        assert_eq!(
            started.difference(&self.due).collect::<Vec<_>>(),
            [&Slot(0); 0],
            "slots that were not due have runs"
        );
        assert!(started.is_disjoint(&self.withdrawn), "slots of a deleted schedule have runs: {started:?}");
        assert_eq!(due.difference(&self.recorded).collect::<Vec<_>>(), [&Slot(0); 0], "slots have no record");
    }
}

#[test]
fn each_field_can_change_while_slots_are_undecided() {
    let settings = settings();
    let fields: BTreeSet<&str> = settings.iter().map(|(field, _)| field.as_str()).collect();
    assert!(fields.len() >= 16, "{fields:?}");
    for field in fields {
        let mut story = Story::new();
        for (_, value) in settings.iter().filter(|(of, _)| of == field).rev() {
            for change in [Change::Outage(true), Change::Set(field.into(), value.clone()), Change::Outage(false)] {
                story.change(change);
                story.pass(4);
            }
        }
        story.check();
    }
}

#[test]
fn slots_of_a_scope_that_began_and_ended_in_an_outage_run_in_no_other_scope() {
    for (outer, inner) in [("node", "cluster"), ("cluster", "node")] {
        let mut story = Story::new();
        let scope = |scope: &str| Change::Set("cronScope".into(), json!(scope));
        for change in [Change::Set("startingDeadlineSeconds".into(), json!(90)), scope(outer), Change::Outage(true)] {
            story.change(change);
            story.pass(2);
        }
        story.change(scope(inner));
        let before = story.due.clone();
        story.pass(11);
        let between = &story.due - &before;
        story.change(scope(outer));
        story.pass(1);
        story.change(Change::Outage(false));
        story.pass(15);
        assert!(!between.is_empty() && between.is_subset(&story.recorded));
        assert!(story.started.iter().all(|slot| !between.contains(slot)), "{outer}: {:?}", story.started);
        story.check();
    }
}

#[test]
fn a_deletion_during_an_outage_withdraws_only_the_slots_that_the_ledger_does_not_know() {
    let mut story = Story::new();
    story.change(Change::Set("catchUpWindowSeconds".into(), json!(90)));
    story.pass(2);
    story.change(Change::Outage(true));
    story.pass(11);
    let known = story.due.clone();
    story.change(Change::Set("cronSchedule".into(), json!(EXPRESSIONS[2])));
    story.pass(7);
    story.change(Change::Delete);
    story.pass(1);
    assert!(known.len() >= 2 && !story.withdrawn.is_empty());
    assert_eq!(story.withdrawn, &story.due - &known);
    story.check();
}

#[test]
fn each_schedule_that_a_workflow_had_during_an_outage_keeps_its_slots() {
    let mut solo = SoloCluster::new(crate::tests::Node::founder());
    let mut due = BTreeSet::new();
    solo.wait(SECOND * 3 / 2);
    for (every, is_dark) in [(5, false), (7, true), (3, true), (11, true), (11, false)] {
        solo.is_dark = is_dark;
        let text = format!("{{name: w, on: {{cron: '*/{every} * * * * *'}}, steps: [{{run: x}}]}}");
        let (by, images) = (String::new(), Vec::new());
        let put =
            Request::PutWorkflow { name: "w".parse().unwrap(), text, by, images, is_paused: None, imported: None };
        solo.node.request(put).unwrap();
        let first = Slot::at(solo.node.now.wall).0 + 1;
        due.extend((first..first + 8).filter(|second| second % 60 % every == 0).map(Slot));
        solo.wait(SECOND * 8);
    }
    solo.wait(SECOND / 4);
    let account = solo.machine.account(&CronKey::of_workflow(&"w".parse().unwrap())).unwrap();
    let gaps = account.gaps.iter().flat_map(|gap| [gap.first, gap.last]);
    let runs = account.runs.iter().filter_map(|run| match run.trigger {
        Trigger::Slot(slot) => Some(slot),
        _ => None,
    });
    let recorded = gaps.chain(runs.clone()).filter(|slot| Some(slot) <= due.last());
    assert!(recorded.clone().all(|slot| due.contains(&slot)), "{:?} {due:?}", recorded.collect::<Vec<_>>());
    let count = account.gaps.iter().map(|gap| gap.count).sum::<u64>() + runs.filter(|s| due.contains(s)).count() as u64;
    assert_eq!(count, due.len() as u64);
}

/// A case takes a quarter of a second. `PROPTEST_CASES` overrides the number.
fn cases() -> u32 {
    std::env::var("PROPTEST_CASES").map_or(24, |cases| cases.parse().unwrap())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: cases(), ..ProptestConfig::default() })]

    #[test]
    fn no_sequence_of_changes_adds_or_drops_a_slot(changes in prop::collection::vec((changes(), 1..12_u64), 1..10)) {
        let mut story = Story::new();
        for (change, seconds) in changes {
            story.change(change);
            story.pass(seconds);
        }
        story.check();
    }
}

#[test]
fn a_rollback_undoes_the_last_deploy_whatever_it_changed() {
    for (field, value) in settings() {
        let mut story = Story::new();
        let before = story.solo.node.engine.cluster.services.get(&name("tick")).unwrap().current.spec.clone();
        story.change(Change::Set(field.clone(), value));
        let is_changed = story.solo.node.engine.cluster.services.get(&name("tick")).unwrap().current.spec != before;
        let response = story.solo.node.request(Request::RollBack { service: name("tick"), revision: None });
        assert_eq!(matches!(response, Ok(Response::Revised { changed: true, .. })), is_changed, "{field}");
        assert_eq!(story.solo.node.engine.cluster.services.get(&name("tick")).unwrap().current.spec, before, "{field}");
    }
}

#[test]
fn a_rollback_keeps_a_later_pause() {
    let mut story = Story::new();
    for change in [Change::Set("cronSchedule".into(), json!(EXPRESSIONS[1])), Change::Pause(true), Change::RollBack] {
        story.change(change);
    }
    let cron = story.solo.node.engine.cluster.services.get(&name("tick")).unwrap().current.cron().unwrap();
    assert_eq!((cron.schedule.as_str(), cron.policy.suspend), (EXPRESSIONS[0], true));
}
