//! The events that the engine derives from views.

use std::sync::Arc;

use narun_core::ids::ServiceName;
use narun_core::plan::Ended;
use narun_core::time::Wall;
use narun_crdt::app::Failure;
use narun_engine::apps::view::{AppOutcome, AppsView};
use narun_engine::events::changes::Changes;
use narun_engine::events::{apps, to_json};
use narun_engine::view::{InstanceState, NodeStatus, RevisionHealth, RevisionStatus, RevisionView, View};
use narun_ledger::event_queue::Event;

use super::Cursor;
use super::wire::to_wire;
use crate::testing::{WEB, app, app_revision, node, revision, settled, view};

fn kinds(events: &[Event]) -> Vec<(&str, &str)> {
    events.iter().map(|event| (event.kind.as_str(), event.subject.as_str())).collect()
}

#[test]
fn an_update_has_events_from_start_to_end() {
    let before = settled();
    let mut changes = Changes::since(&before);
    assert_eq!(changes.between(&before, &before, Wall(1)), []);
    let mut updated = before.clone();
    let service = Arc::make_mut(&mut Arc::make_mut(&mut updated.services)[0]);
    service.current = revision(3, "name: web\ntag: v2\nnodes: [{name: n1, replicas: 2}]\n");
    Arc::make_mut(&mut updated.instances).iter_mut().for_each(|one| one.current = false);
    assert_eq!(kinds(&changes.between(&before, &updated, Wall(1))), [("revision-accepted", "web")]);
    let mut half = updated.clone();
    Arc::make_mut(&mut half.instances)[0].current = true;
    assert_eq!(kinds(&changes.between(&updated, &half, Wall(1))), [("revision-rolling", "web")]);
    let mut whole = half.clone();
    Arc::make_mut(&mut whole.instances)[1].current = true;
    assert_eq!(kinds(&changes.between(&half, &whole, Wall(1))), [("revision-healthy", "web")]);
    assert_eq!(kinds(&changes.between(&whole, &half, Wall(1))), [], "the health is reported once");
    let gone = View { services: Arc::default(), instances: Arc::default(), ..whole.clone() };
    assert_eq!(
        kinds(&changes.between(&whole, &gone, Wall(1))),
        [("service-deleted", "web"), ("instance-exited", "web-0"), ("instance-exited", "web-1")]
    );
}

#[test]
fn deploys_between_two_views_have_all_their_events() {
    let mut before = settled();
    Arc::make_mut(&mut before.instances).iter_mut().for_each(|one| one.current = false);
    let mut after = settled();
    let service = Arc::make_mut(&mut Arc::make_mut(&mut after.services)[0]);
    let past = |number, health, was_complete| RevisionView {
        status: RevisionStatus::Past,
        health: Some(health),
        was_complete,
        ..revision(number, WEB)
    };
    service.current = revision(5, WEB);
    service.history = vec![
        service.current.clone(),
        past(4, RevisionHealth::NeverHealthy, false),
        past(3, RevisionHealth::Healthy, true),
        past(2, RevisionHealth::Healthy, true),
    ];
    let told = |before: &View| {
        let events = Changes::since(before).between(before, &after, Wall(1)).into_iter();
        let events =
            events.filter_map(|one| Some(format!("{} {}", one.kind.strip_prefix("revision-")?, one.revision?)));
        events.collect::<Vec<_>>().join(", ")
    };
    let all = "rolling 2, healthy 2, accepted 3, rolling 3, healthy 3, accepted 4, accepted 5, rolling 5, healthy 5";
    assert_eq!(told(&before), all);
    assert_eq!(told(&View { services: Arc::default(), ..before }), format!("accepted 2, {all}"));
}

#[test]
fn instances_and_nodes_come_and_go() {
    let before = view();
    let mut after = before.clone();
    Arc::make_mut(&mut after.nodes)[1] = Arc::new(node("n2", NodeStatus::Alive));
    let one = &mut Arc::make_mut(&mut after.instances)[0];
    one.exit = Some(Ended { code: None, signal: Some(9), at: Wall(5_000), oom_kills: 1, ..Ended::default() });
    (one.state, one.error) = (InstanceState::Backoff, Some("ended by signal 9".into()));
    let events = Changes::since(&before).between(&before, &after, Wall(1));
    assert_eq!(
        kinds(&events),
        [("node-up", "n2"), ("instance-out-of-memory", "web-0"), ("instance-backing-off", "web-0")]
    );
    assert_eq!((events[1].signal, events[1].at), (Some(9), Wall(5_000)));
}

#[test]
fn each_outcome_is_reported_once() {
    let name = ServiceName::new("web").unwrap();
    let failure = Failure { service: name.clone(), revision: 2, reason: "exited with code 3".into() };
    let view = |outcomes: &[AppOutcome]| {
        let history = outcomes.iter().zip(1..).map(|(outcome, number)| app_revision(number, outcome.clone()));
        let mut history: Vec<_> = history.collect();
        history.reverse();
        AppsView { all: [("web".parse().unwrap(), Arc::new(app(history)))].into(), ..AppsView::default() }
    };
    let views = [
        AppsView::default(),
        view(&[AppOutcome::RollingOut]),
        view(&[AppOutcome::Healthy]),
        view(&[AppOutcome::Healthy, AppOutcome::RolledBack(failure), AppOutcome::RollingOut]),
        AppsView::default(),
    ];
    let events = views.windows(2).flat_map(|pair| apps::between(&pair[0], &pair[1]));
    let told: Vec<String> = events.map(|event| format!("{} {}", event.kind, event.revision.unwrap_or(0))).collect();
    assert_eq!(
        told,
        ["app-accepted 1", "app-healthy 1", "app-accepted 2", "app-rolled-back 2", "app-accepted 3", "app-deleted 0"]
    );
}

#[test]
fn a_trigger_sees_an_event_as_a_client_does() {
    let text = || Some("text".to_owned());
    let whole = Event {
        at: Wall(1),
        kind: "kind".into(),
        subject: "subject".into(),
        message: "message".into(),
        node: text(),
        service: text(),
        revision: Some(2),
        run: text(),
        state: text(),
        exit_code: Some(3),
        signal: Some(4),
    };
    for event in [whole, Event::default()] {
        assert_eq!(to_json(&event, ""), serde_json::to_value(to_wire(event)).unwrap());
    }
}

#[test]
fn a_cursor_survives_its_text() {
    let cursor = Cursor { node: "0ab4ed5ed5".into(), journal: 7, ledger: 9, ms: 1_000 };
    assert_eq!(cursor.to_string().parse(), Ok(cursor));
    for wrong in ["", "a", "a-1-2", "a-1-2-x"] {
        assert_eq!(wrong.parse::<Cursor>(), Err(()), "{wrong}");
    }
}
