//! Notifications: each problem has one start and one end, whatever happens to the sender.

use narun_core::ids::TargetName;
use narun_crdt::notification::{Format, Message, State, Target};
use narun_engine::input::{NewSecret, Request, SealedSecret};
use narun_engine::{notifications, settings};

use super::*;
use crate::files::sealed_for;

const WITHIN: Duration = Duration::from_secs(60);

/// Long enough for any further message to arrive.
const QUIET: Duration = Duration::from_secs(100);

/// Adds a target the way a node's API does, and waits for a sender.
async fn add(world: &mut World, format: Format) {
    let name = TargetName::new(format.word()).unwrap();
    let secret = notifications::Request::secret_of(&name);
    let new = NewSecret::unchanged(secret);
    let asked = world.ask(0, Request::SealFor(Box::new(new.clone()))).await;
    let Some(Ok(Response::ToSeal { version, readers, .. })) = asked else { panic!("{asked:?}") };
    let (sealed, readers) = (sealed_for(&readers, "value"), readers.into_iter().map(|(reader, _)| reader).collect());
    let every_seconds = (format == Format::Heartbeat).then_some(1);
    let target = Target { format, origin: String::new(), kinds: [].into(), names: [].into(), every_seconds };
    let sealed = Box::new(SealedSecret { new, version, readers, sealed });
    let put = notifications::Request::Put { name, target, sealed, may_replace: false };
    world.ask(0, Request::Notify(Box::new(put))).await.unwrap().unwrap();
    world.until(WITHIN, "a sender", |world| sender(world, 0).map(drop).ok_or_else(String::new)).await;
}

fn sender(world: &World, asked: usize) -> Option<usize> {
    let name = world.view(asked).notifications.sender.clone()?;
    world.hosts.iter().position(|host| host.name == name)
}

/// The messages as a receiver sees them that drops repeated IDs. A repeated ID must have the same notices.
fn messages(world: &World) -> Vec<Message> {
    let mut by_id: BTreeMap<String, Message> = BTreeMap::new();
    for delivery in world.hosts.iter().flat_map(|host| host.receiver.received(Format::Webhook)) {
        let ids = |message: &Message| message.notices.iter().map(|notice| notice.id()).collect::<BTreeSet<_>>();
        let first = by_id.entry(delivery.message.id.clone()).or_insert_with(|| delivery.message.clone());
        assert_eq!(ids(first), ids(&delivery.message));
    }
    by_id.into_values().collect()
}

/// The states of the notices with a code about a name, in the order of their times.
fn states(world: &World, name: &str, code: &str) -> Vec<State> {
    let notices = messages(world).into_iter().flat_map(|message| message.notices);
    let mut notices: Vec<_> = notices.filter(|it| it.about.name() == name && it.about.code == code).collect();
    notices.sort_by_key(|notice| notice.at);
    notices.into_iter().map(|notice| notice.state).collect()
}

async fn until_told(world: &mut World, limit: Duration, (name, code): (&str, &str), expected: &[State]) {
    let is_reported = |world: &World| match states(world, name, code) == expected {
        true => Ok(()),
        false => Err(format!("{:?}", messages(world))),
    };
    world.until(limit, &format!("{expected:?} for {code} of {name}"), is_reported).await;
}

#[test]
fn a_crash_loop_is_one_incident_across_the_loss_of_the_sender() {
    scenario_with_ledger("a_crash_loop_is_one_incident_across_the_loss_of_the_sender", 3, async |mut world| {
        add(&mut world, Format::Webhook).await;
        let crashing = Deployment::new("web", "m1", anywhere(3)).program(Program::Ends { code: 3, after_ms: 100 });
        deployed(&mut world, 0, crashing).await;
        let web = ("web", "instances-failing");
        until_told(&mut world, Duration::from_secs(3), web, &[State::Started]).await;
        // The receiver has the message, but the sender does not know that yet.
        let first = sender(&world, 0).unwrap();
        world.crash(first).await;
        let lost = (format!("n{first}"), "node-down");
        until_told(&mut world, WITHIN, (&lost.0, lost.1), &[State::Started]).await;
        world.start(first).await;
        until_told(&mut world, WITHIN, (&lost.0, lost.1), &[State::Started, State::Resolved]).await;
        world.run_for(QUIET).await;
        assert_eq!(states(&world, web.0, web.1), [State::Started]);
        done(&mut world, 0, Operation::Delete(service_name("web"))).await;
        until_told(&mut world, WITHIN, web, &[State::Started, State::Resolved]).await;
    });
}

#[test]
fn without_a_majority_the_lowest_node_sends_and_heartbeats_stop() {
    scenario_with_ledger("without_a_majority_the_lowest_node_sends_and_heartbeats_stop", 5, async |mut world| {
        add(&mut world, Format::Webhook).await;
        add(&mut world, Format::Heartbeat).await;
        let beats =
            |world: &World| world.hosts.iter().map(|it| it.receiver.received(Format::Heartbeat).len()).sum::<usize>();
        world.until(WITHIN, "heartbeats", |world| (beats(world) > 2).then_some(()).ok_or_else(String::new)).await;
        for host in [0, 1, 2] {
            world.crash(host).await;
        }
        let ledger = ("ledger", "ledger-unavailable");
        until_told(&mut world, WITHIN, ledger, &[State::Started]).await;
        let before = beats(&world);
        world.run_for(Duration::from_secs(20)).await;
        assert_eq!((beats(&world), sender(&world, 4)), (before, Some(3)));
        world.heal(&[]).await;
        until_told(&mut world, WITHIN, ledger, &[State::Started, State::Resolved]).await;
        for name in ["n0", "n1", "n2"] {
            until_told(&mut world, WITHIN * 3, (name, "node-down"), &[State::Started, State::Resolved]).await;
        }
        assert!(beats(&world) > before);
    });
}

#[test]
fn a_sender_that_was_cut_off_reports_nothing_afterwards() {
    scenario_with_ledger("a_sender_that_was_cut_off_reports_nothing_afterwards", 3, async |mut world| {
        add(&mut world, Format::Webhook).await;
        let cut = sender(&world, 0).unwrap();
        world.hosts[cut].receiver.set_unreachable(true);
        split(&world, &[cut]);
        world.run_for(WITHIN).await;
        world.heal(&[]).await;
        world.run_for(Duration::from_secs(5)).await;
        world.hosts[cut].receiver.set_unreachable(false);
        world.run_for(QUIET * 2).await;
        for host in 0..3 {
            let expected = if host == cut { &[State::Started, State::Resolved][..] } else { &[] };
            assert_eq!(states(&world, &format!("n{host}"), "node-down"), expected, "{:?}", messages(&world));
        }
        assert_eq!(states(&world, "ledger", "ledger-unavailable"), []);
    });
}

#[test]
fn a_schedule_that_keeps_failing_is_one_incident() {
    scenario_with_ledger("a_schedule_that_keeps_failing_is_one_incident", 3, async |mut world| {
        add(&mut world, Format::Webhook).await;
        let tick = |mark, code| {
            Deployment::new("tick", mark, anywhere(1)).program(Program::Ends { code, after_ms: 100 }).every(2)
        };
        deployed(&mut world, 0, tick("m1", 1)).await;
        until_told(&mut world, Duration::from_secs(6), ("tick", "run-failed"), &[State::Started]).await;
        world.run_for(WITHIN).await;
        deployed(&mut world, 0, tick("m2", 0)).await;
        until_told(&mut world, Duration::from_secs(15), ("tick", "run-failed"), &[State::Started, State::Resolved])
            .await;
        assert_eq!(messages(&world).len(), 2, "{:?}", messages(&world));
    });
}

#[test]
fn instances_stay_on_a_lost_node_for_the_time_that_is_set() {
    scenario("instances_stay_on_a_lost_node_for_the_time_that_is_set", 3, async |mut world| {
        deployed(&mut world, 0, Deployment::new("web", "m1", anywhere(1))).await;
        at_rest(&mut world, &[]).await;
        let lost = living(&world, "web")[&0][0].0;
        let (setting, node) = (settings::Setting::ReplaceAfter, Some(world.hosts[lost].name.clone()));
        let change = settings::Request::Change { setting, node, value: Some("2m".to_owned()) };
        world.ask((lost + 1) % 3, Request::Settings(Box::new(change))).await.unwrap().unwrap();
        world.crash(lost).await;
        let has_moved = |world: &World| living(world, "web").values().flatten().any(|(host, _)| *host != lost);
        watch(&mut world, Duration::from_secs(115), |world| assert!(!has_moved(world))).await;
        world.until(WITHIN, "web elsewhere", |world| has_moved(world).then_some(()).ok_or_else(String::new)).await;
    });
}
