use std::time::Duration;

use narun_core::ids::SecretName;
use narun_core::refusal::Refusal;
use narun_core::shell_error::ShellError;
use narun_crdt::target::{KEY_AREA, Location, Run, RunState, secret_of};

use super::retry::RETRY_AFTER;
use super::task::Outcome;
use super::{Request, Response};
use crate::input::{NewSecret, SealedSecret};
use crate::tests::{Node, exchange, hear_version, two_nodes};
use crate::{effect, input};

const HOUR: Duration = Duration::from_secs(3_600);

pub(crate) fn ask(node: &mut Node, request: Request) -> Result<Response, Refusal> {
    match node.request(input::Request::BackupTargets(Box::new(request)))? {
        effect::Response::BackupTargets(response) => Ok(response),
        other => panic!("{other:?}"),
    }
}

pub(crate) fn put(node: &mut Node, target: &str, key: &str, may_replace: bool) -> Result<Response, Refusal> {
    let new = NewSecret::unchanged(secret_of(&target.parse().unwrap()));
    let (version, readers) = node.engine.cluster.next_sealing(&new)?;
    let sealed =
        SealedSecret { new, version, readers: readers.into_iter().map(|(it, _)| it).collect(), sealed: vec![1] };
    let location = Location::parse("s3://bucket", None, None).unwrap();
    let sealed = Some(Box::new(super::NewTarget { location, key_name: key.to_owned(), recovery: None, sealed }));
    ask(node, Request::Put { name: target.parse().unwrap(), may_replace, sealed })
}

fn schedule(node: &mut Node, expression: &str) -> Result<Response, Refusal> {
    ask(
        node,
        Request::Schedule {
            name: "s3".parse().unwrap(),
            expression: Some(expression.to_owned()),
            timezone: None,
            keep: None,
        },
    )
}

fn last(node: &Node) -> Option<Run> {
    node.engine.cluster.targets.all[&"s3".parse().unwrap()].history.last.clone()
}

fn finish(node: &mut Node, state: RunState) {
    let result = match state {
        RunState::Failed(error) => Err(ShellError::Temporary(error)),
        _ => Ok(Vec::new()),
    };
    // The check, the export and the pruning.
    for _ in 0..3 {
        let outcome = Outcome { target: "s3".parse().unwrap(), id: last(node).unwrap().id, result: result.clone() };
        node.input(input::Input::Backup(outcome));
    }
}

#[test]
fn a_name_keeps_its_backups_and_backups_have_one_name() {
    let mut node = Node::founder();
    put(&mut node, "s3", "key", false).unwrap();
    schedule(&mut node, "0 3 * * *").unwrap();
    for (target, key, may_replace) in
        [("s3", "key", false), ("s3", "other", true), ("twin", "key", false), ("nodes", "new", false)]
    {
        assert!(put(&mut node, target, key, may_replace).is_err(), "{target} {key}");
    }
    put(&mut node, "s3", "key", true).unwrap();
    assert!(
        node.engine.cluster.targets.all[&"s3".parse().unwrap()].target.schedule.is_some()
            && schedule(&mut node, "nightly").is_err()
    );
    for existed in [true, false] {
        assert_eq!(
            ask(&mut node, Request::Delete { name: "s3".parse().unwrap(), force: false }),
            Ok(Response::Deleted { existed })
        );
    }
}

#[test]
fn a_failed_scheduled_backup_is_a_problem_and_is_retried_twice() {
    let mut node = Node::founder();
    put(&mut node, "s3", "key", false).unwrap();
    schedule(&mut node, "0 3 * * *").unwrap();
    let (slot, _) =
        node.engine.cluster.targets.all[&"s3".parse().unwrap()].next_attempt(&"s3".parse().unwrap()).unwrap();
    assert_eq!(last(&node), None);
    node.jump(slot.since(node.now.wall));
    for attempt in 1..=3 {
        assert_eq!(last(&node).map(|run| (run.attempt, run.state)), Some((attempt, RunState::Volumes)));
        assert!(ask(&mut node, Request::BackUp("s3".parse().unwrap())).is_err(), "one run at a time");
        finish(&mut node, RunState::Failed("no space".to_owned()));
        assert!(node.engine.cluster.cluster_backup_problems().any(|problem| problem.message.contains("no space")));
        node.jump(RETRY_AFTER);
    }
    assert!(!last(&node).unwrap().state.is_open());
    node.jump(24 * HOUR);
    finish(&mut node, RunState::Complete);
    assert_eq!((last(&node).unwrap().attempt, node.engine.cluster.cluster_backup_problems().count()), (1, 0));
}

#[test]
fn only_one_of_two_nodes_starts_a_scheduled_backup() {
    let (mut a, mut b) = two_nodes();
    put(&mut a, "s3", "key", false).unwrap();
    schedule(&mut a, "* * * * * *").unwrap();
    exchange(&mut a, &mut b);
    [&mut a, &mut b].into_iter().for_each(|node| node.wait(Duration::from_millis(1_100)));
    assert_eq!([last(&a), last(&b)].iter().flatten().count(), 1);
}

#[test]
fn a_slot_of_the_cluster_is_not_taken_again_after_a_restart() {
    let mut node = Node::founder();
    put(&mut node, "s3", "key", false).unwrap();
    schedule(&mut node, "0 3 * * *").unwrap();
    node.jump(24 * HOUR);
    finish(&mut node, RunState::Complete);
    let mut again = Node::start(1, None, node.stored.clone(), node.now.mono.0);
    again.now.wall = node.now.wall;
    again.wait(Duration::from_secs(20));
    assert_eq!(last(&again), last(&node));
    again.jump(24 * HOUR);
    assert!(last(&again).unwrap().state.is_open());
}

#[test]
fn a_member_of_an_earlier_version_blocks_only_the_first_key_of_snapshots() {
    for has_key in [false, true] {
        let (mut a, b) = two_nodes();
        if has_key {
            let name = SecretName::internal(KEY_AREA, "first");
            let new = NewSecret::unchanged(name);
            let (version, readers) = a.engine.cluster.next_sealing(&new).unwrap();
            let readers = readers.into_iter().map(|(it, _)| it).collect();
            a.request(input::Request::PutSecret(Box::new(SealedSecret { new, version, readers, sealed: vec![1] })))
                .unwrap();
        }
        hear_version(&mut a, &b, "0.4.0");
        assert_eq!(ask(&mut a, Request::Keys).is_ok(), has_key);
    }
}
