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
    BecomeService,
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
        1 => Just(Change::BecomeService),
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
}

impl Story {
    fn new() -> Self {
        Self::begin(false)
    }

    /// With `is_dark`, the schedule is first deployed during an outage.
    fn begin(is_dark: bool) -> Self {
        let mut solo = SoloCluster::new(crate::tests::Node::founder());
        // Changes happen between two seconds, so that no slot coincides with one.
        solo.wait(SECOND * 3 / 2);
        solo.is_dark = is_dark;
        solo.node.deploy(&json!(base()).to_string()).unwrap();
        let mut story =
            Self { solo, fields: base(), due: BTreeSet::new(), started: Vec::new(), recorded: BTreeSet::new() };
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
            // An instance of the service has no slot.
            if let Some((_, at)) = plan.env.iter().find(|(name, _)| name == "NARUN_JOB_SCHEDULED_TIME") {
                let mut seconds = (0..1_000).map(|before| Slot(Slot::at(self.solo.node.now.wall).0 - before));
                self.started.push(seconds.find(|slot| slot.to_string()[..19] == at[..19]).unwrap());
            }
            self.solo.end(plan.run, 0);
        }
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
            Change::BecomeService => {
                self.solo.node.deploy("{name: tick, tag: v1}").unwrap();
                return;
            }
            Change::Outage(is_dark) => return self.solo.is_dark = is_dark,
            Change::RollBack => Request::RollBack { service, revision: None },
            Change::Pause(suspended) => Request::Suspend { service, suspended },
            Change::Stop => Request::Stop { service },
            Change::Delete => Request::Delete { service, keep_data: false },
            Change::Restore => Request::Restore { service, revision: None },
        };
        self.solo.node.input(crate::input::Input::Request { id: u64::MAX, request });
    }

    fn check(mut self) {
        self.change(Change::Restore);
        if self.solo.node.engine.cluster.services.get(&name("tick")).unwrap().current.cron().is_none() {
            self.solo.node.deploy(&json!(self.fields).to_string()).unwrap();
        }
        self.change(Change::Pause(false));
        self.change(Change::Outage(false));
        let due = self.due.clone();
        self.pass(25);
        let started: BTreeSet<Slot> = self.started.iter().copied().collect();
        assert_eq!(started.len(), self.started.len(), "a slot has two runs: {:?}", self.started);
        assert_eq!(
            started.difference(&self.due).collect::<Vec<_>>(),
            [&Slot(0); 0],
            "slots that were not due have runs"
        );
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
fn slots_of_a_schedule_that_ended_in_an_outage_are_recorded_and_not_run() {
    let scope = |scope: &str| Change::Set("cronScope".into(), json!(scope));
    for (is_new, end) in [false, true].into_iter().flat_map(|it| [(it, Change::Delete), (it, Change::BecomeService)]) {
        for (next_scope, resumes_in_outage) in [("cluster", true), ("cluster", false), ("node", true), ("node", false)]
        {
            let mut story = Story::begin(is_new);
            // The timetable that the ledger knows has no slots here, so its gaps cannot cover the others.
            story.change(Change::Set("cronSchedule".into(), json!(EXPRESSIONS[3])));
            story.pass(1);
            story.change(Change::Outage(true));
            story.change(Change::Set("startingDeadlineSeconds".into(), json!(90)));
            story.pass(5);
            story.change(Change::Set("cronSchedule".into(), json!(EXPRESSIONS[2])));
            story.pass(10);
            story.change(end.clone());
            story.pass(1);
            story.change(Change::Outage(resumes_in_outage));
            let before = &story.due - &story.recorded;
            story.pass(13);
            story.change(scope(next_scope));
            story.change(Change::Outage(false));
            story.pass(15);
            let case = format!("{is_new} {end:?} {next_scope} {resumes_in_outage}");
            assert!(before.len() >= 3 && before.is_subset(&story.recorded), "{case}: {before:?} {:?}", story.recorded);
            assert!(story.started.iter().all(|slot| !before.contains(slot)), "{case}: {:?}", story.started);
            story.check();
        }
    }
}

#[test]
fn a_schedule_has_no_slots_while_it_is_deleted() {
    let mut story = Story::new();
    // The ledger does not notice the first deletion, and keeps the time of the first deploy.
    for (change, seconds) in [(Change::Delete, 2), (Change::Restore, 5), (Change::Delete, 1)] {
        story.change(change);
        story.pass(seconds);
    }
    let first = Slot::at(story.solo.node.now.wall);
    story.pass(30);
    let deleted = first..Slot::at(story.solo.node.now.wall);
    story.change(Change::Restore);
    story.pass(10);
    assert_eq!(story.recorded.range(deleted).collect::<Vec<_>>(), [&Slot(0); 0]);
    story.check();
}

fn put_workflow(solo: &mut SoloCluster, every: Option<u64>) {
    let on = every.map(|every| format!("on: {{cron: '*/{every} * * * * *'}}, ")).unwrap_or_default();
    let (text, by, images) = (format!("{{name: w, {on}steps: [{{run: x}}]}}"), String::new(), Vec::new());
    let put = Request::PutWorkflow { name: "w".parse().unwrap(), text, by, images, is_paused: None, imported: None };
    solo.node.request(put).unwrap();
}

/// Gives the workflow a schedule for eight seconds, and returns the slots of that time.
fn schedule_workflow(solo: &mut SoloCluster, every: u64) -> Vec<Slot> {
    put_workflow(solo, Some(every));
    let first = Slot::at(solo.node.now.wall).0 + 1;
    solo.wait(SECOND * 8);
    (first..first + 8).filter(|second| second % 60 % every == 0).map(Slot).collect()
}

#[test]
fn slots_of_a_workflow_whose_schedule_ended_in_an_outage_are_recorded_and_not_run() {
    for case in 0..8 {
        let [is_new, is_deleted, resumes_in_outage] = [1, 2, 4].map(|bit| case & bit != 0);
        let mut solo = SoloCluster::new(crate::tests::Node::founder());
        solo.wait(SECOND * 3 / 2);
        solo.is_dark = is_new;
        schedule_workflow(&mut solo, 59);
        solo.is_dark = true;
        let due = schedule_workflow(&mut solo, 3);
        if is_deleted {
            solo.node.request(Request::DeleteWorkflow { name: "w".parse().unwrap() }).unwrap();
        } else {
            put_workflow(&mut solo, None);
        }
        solo.wait(SECOND);
        solo.is_dark = resumes_in_outage;
        solo.wait(SECOND * 13);
        put_workflow(&mut solo, Some(59));
        solo.is_dark = false;
        solo.wait(SECOND * 8);
        let account = solo.machine.account(&CronKey::of_workflow(&"w".parse().unwrap())).unwrap();
        let is_recorded = |slot: &Slot| account.gaps.iter().any(|gap| (gap.first..=gap.last).contains(slot));
        assert!(due.len() >= 2 && due.iter().all(is_recorded), "case {case}: {due:?} {:?}", account.gaps);
        assert_eq!(account.runs, [], "case {case}");
    }
}

#[test]
fn each_schedule_that_a_workflow_had_during_an_outage_keeps_its_slots() {
    let mut solo = SoloCluster::new(crate::tests::Node::founder());
    let mut due = BTreeSet::new();
    solo.wait(SECOND * 3 / 2);
    for (every, is_dark) in [(5, false), (7, true), (3, true), (11, true), (11, false)] {
        solo.is_dark = is_dark;
        due.extend(schedule_workflow(&mut solo, every));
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
    fn no_sequence_of_changes_adds_or_drops_a_slot(
        changes in prop::collection::vec((changes(), 1..12_u64), 1..10),
        begins_in_outage in prop::bool::weighted(0.25),
    ) {
        let mut story = Story::begin(begins_in_outage);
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
