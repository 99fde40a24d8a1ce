//! The order of an attempt's steps, and what a failure at each of them leaves behind.

use narun_blobs_core::event::BlobEvent;
use narun_core::ids::{BlobHash, InstanceId};
use narun_core::plan::ProcessEvent;
use narun_core::release::Blob;
use narun_crdt::snapshot::Content;
use narun_spec::backup::Consistency;

use super::task::{Event, Step, Task};
use super::*;
use crate::backups::tests::{ask, put};
use crate::effect::{Effect, Response};
use crate::input::{FilesEvent, Input, WhichVolumes};
use crate::solo_cluster::name;
use crate::tests::{Node, exchange, two_nodes};
use crate::view::ProblemCode;

const PACK: Blob = Blob { hash: BlobHash([9; 32]), size: 10 };

fn content(blobs: Vec<Blob>) -> Content {
    Content { root: PACK.hash, blobs, files: 1, size: 1, added: 10, omitted: Default::default() }
}

fn database(backup: &str, rest: &str) -> Node {
    with_database(Node::founder(), backup, rest)
}

fn with_database(mut node: Node, backup: &str, rest: &str) -> Node {
    node.deploy(&format!("{{name: db, tag: v1, volumes: [{{name: data, path: data, backup: {backup}}}], {rest}}}"))
        .unwrap();
    node.obey();
    let instance = InstanceId { service: name("db"), index: 0 };
    let present = [VolumeId { instance, origin: 0, name: "data".parse().unwrap() }].into();
    node.input(Input::Files(FilesEvent::Volumes { present, marks: [].into(), deleted: [].into() }));
    node.wait(Duration::from_secs(2));
    node.obey_keeping(|effect| matches!(effect, Effect::Snapshots(_)));
    node
}

fn order(node: &mut Node) -> SnapshotId {
    let which = WhichVolumes { service: name("db"), index: None, name: None, node: None, unused: false };
    let take = Take { which, to: Vec::new(), consistency: None, is_full: false, cause: Cause::Request };
    match node.request(crate::input::Request::Snapshots(Request::Take(Box::new(take)))) {
        Ok(Response::SnapshotsOrdered(ordered)) => ordered[0].id,
        other => panic!("{other:?}"),
    }
}

/// Acts as the shell and the keeper, and returns the steps. The step `failing` fails, and `hanging` gets no response.
fn serve(node: &mut Node, failing: &str, hanging: &str) -> Vec<String> {
    let mut steps = Vec::new();
    loop {
        let effects = node.take(|effect| match effect {
            Effect::Snapshots(_) | Effect::Sweep(..) | Effect::Signal { .. } | Effect::Launch(_) => {
                Some(effect.clone())
            }
            Effect::Check(plan) if plan.probe().is_some() => Some(effect.clone()),
            _ => None,
        });
        if effects.is_empty() {
            return steps;
        }
        for effect in effects {
            let error = |step: &str| (step == failing).then(|| "broken".to_owned());
            let checked =
                |step: &str, run| (step.to_owned(), vec![ProcessEvent::Checked { run, error: error(step) }.into()]);
            let read = |step: &str, id| {
                let events =
                    [Event::Stored(id, PACK), Event::Read(id, error(step).map_or(Ok(()), |error| Err(error.into())))];
                (step.to_owned(), events.into_iter().skip(usize::from(step != "read")).map(Input::Snapshots).collect())
            };
            let (step, inputs): (String, Vec<Input>) = match effect {
                Effect::Check(plan) => checked(&plan.probe().unwrap().command[0], plan.run),
                Effect::Snapshots(Task::Freeze { name, .. }) => checked("freeze", name),
                Effect::Snapshots(Task::Thaw { name, .. }) => checked("thaw", name),
                Effect::Snapshots(Task::Open(id, _)) => read("read", id),
                Effect::Snapshots(Task::Continue(id, Step::LastPass)) => read("reread", id),
                Effect::Snapshots(Task::Continue(id, Step::Finish)) => {
                    let is_first = !steps.iter().any(|step| step == "finish");
                    let error = error("finish").filter(|_| is_first);
                    let written = error.map_or(Ok(vec![content(vec![PACK])]), |error| Err(error.into()));
                    ("finish".to_owned(), vec![Input::Snapshots(Event::Written(id, written))])
                }
                Effect::Signal { run, .. } => {
                    ("stop".to_owned(), vec![ProcessEvent::Exited { run, ended: Default::default() }.into()])
                }
                Effect::Launch(plan) => {
                    let (run, at, enforced) = (plan.run, node.now.wall, Default::default());
                    (
                        "start".to_owned(),
                        vec![ProcessEvent::Launched { run, pid: 7, at, enforced, ports: Vec::new() }.into()],
                    )
                }
                Effect::Sweep(..) => ("discard".to_owned(), Vec::new()),
                _ => continue,
            };
            if step != hanging {
                node.inputs(inputs);
            }
            steps.push(step);
        }
    }
}

fn state(node: &Node, id: SnapshotId) -> State {
    node.engine.view().snapshots.state(id).unwrap().clone()
}

#[test]
fn a_failure_at_any_step_thaws_the_instance_runs_after_and_leaves_nothing() {
    for (failing, expected) in [
        ("nothing", "before read freeze reread thaw after finish"),
        ("before", "before after"),
        ("read", "before read after discard"),
        ("freeze", "before read freeze thaw after discard"),
        ("reread", "before read freeze reread thaw after discard"),
        ("thaw", "before read freeze reread thaw thaw after discard"),
        ("after", "before read freeze reread thaw after discard"),
    ] {
        let mut node = database("{before: [before], after: [after]}", "");
        let id = order(&mut node);
        assert_eq!(serve(&mut node, failing, "").join(" "), expected);
        let is_complete = state(&node, id) == State::Complete;
        assert_eq!(is_complete, failing == "nothing", "{failing}: {:?}", state(&node, id));
        let local: Vec<bool> = node.engine.view().snapshots.all.iter().map(|it| it.is_local).collect();
        assert_eq!(local, if is_complete { vec![true] } else { vec![] });
        assert!(!node.engine.components.snapshots.is_paused_for_snapshot(&node.engine.cluster, &name("db")));
    }
}

#[test]
fn a_frozen_instance_is_not_probed_and_is_thawed_at_the_limit() {
    let mut node =
        database("{freezeMaxSeconds: 40}", "health: {exec: {command: [probe]}, intervalSeconds: 1, retries: 1}");
    let id = order(&mut node);
    assert_eq!(serve(&mut node, "", "reread").last().unwrap(), "reread");
    node.wait(Duration::from_secs(39));
    assert!(serve(&mut node, "", "").is_empty());
    node.wait(Duration::from_secs(2));
    assert_eq!(serve(&mut node, "", "")[..3], ["thaw", "probe", "discard"]);
    assert_eq!(state(&node, id), State::Failed("the freeze took longer than `freezeMaxSeconds` (40 s)".to_owned()));
}

#[test]
fn a_stopped_instance_starts_only_after_the_last_pass() {
    let mut node = database("{consistency: stop, after: [after]}", "");
    let id = order(&mut node);
    assert_eq!(serve(&mut node, "", "reread"), ["read", "stop", "reread"]);
    node.wait(Duration::from_secs(60));
    assert!(serve(&mut node, "", "").is_empty());
    node.input(Input::Snapshots(Event::Read(id, Ok(()))));
    assert_eq!(serve(&mut node, "", ""), ["start"]);
    node.wait(Duration::from_secs(2));
    assert_eq!(serve(&mut node, "", ""), ["after", "finish"]);
    assert_eq!(state(&node, id), State::Complete);
}

#[test]
fn an_order_is_carried_out_once_even_if_the_node_restarts() {
    let mut node = database("{}", "");
    let id = order(&mut node);
    serve(&mut node, "", "read");
    let mut again = Node::start(1, None, node.stored.clone(), node.now.mono.0);
    again.wait(Duration::from_secs(2));
    assert!(!serve(&mut again, "", "").contains(&"read".to_owned()));
    assert_eq!(state(&again, id), State::Failed("the node was restarted".to_owned()));
}

#[test]
fn a_backup_that_waits_for_the_ledger_is_overdue() {
    let mut node = database("{schedule: '@hourly'}", "");
    assert!(codes(&node).is_empty());
    node.jump(Duration::from_secs(2 * 3_600));
    assert_eq!(codes(&node), [ProblemCode::BackupOverdue]);
    order(&mut node);
    serve(&mut node, "", "");
    assert!(codes(&node).is_empty());
}

#[test]
fn retention_keeps_the_last_snapshot_of_a_lost_volume() {
    let mut node = database("{keep: 1}", "");
    order(&mut node);
    serve(&mut node, "", "");
    let own = node.engine.view().snapshots.all[0].source.snapshot.clone();
    let lost = NodeKey([7; 32]);
    for (number, taken_by) in (1..).zip([lost, lost, own.node, own.node]) {
        let at = Wall(own.at.0 + u64::from(number));
        let id = SnapshotId([number; 6]);
        let snapshot = Snapshot { id, node: taken_by, at, cause: Cause::Slot(at), ..(*own).clone() };
        node.request(crate::input::Request::Snapshots(Request::Adopt(Box::new(snapshot)))).unwrap();
    }
    node.wait(Duration::from_secs(1));
    let kept: Vec<_> = node.engine.cluster.snapshots.of(&own.volume).map(|it| it.id).collect();
    assert_eq!(kept, [own.id, SnapshotId([2; 6]), SnapshotId([4; 6])]);
}

#[test]
fn retention_keeps_the_last_snapshot_from_before_each_deletion() {
    let mut node = database("{keep: 1}", "");
    order(&mut node);
    serve(&mut node, "", "");
    let own = node.engine.view().snapshots.all[0].source.snapshot.clone();
    for number in 1..=6 {
        // Each volume has two snapshots, and another node.
        let (id, at, taken_by) =
            (SnapshotId([number; 6]), Wall(own.at.0 + u64::from(number)), [7, 7, 8, 8].get(usize::from(number) - 1));
        let (spared, taken_by) =
            (node.engine.cluster.spared_snapshots(&own.volume), taken_by.map_or(own.node, |it| NodeKey([*it; 32])));
        // A volume's own snapshots do not name one another.
        let spared = spared.into_iter().filter(|it| it.0[0] % 2 == 0).collect();
        let snapshot = Snapshot { id, node: taken_by, at, cause: Cause::Slot(at), spared, ..(*own).clone() };
        node.request(crate::input::Request::Snapshots(Request::Adopt(Box::new(snapshot)))).unwrap();
    }
    node.wait(Duration::from_secs(1));
    let kept: Vec<_> = node.engine.cluster.snapshots.of(&own.volume).skip(1).map(|it| it.id.0[0]).collect();
    assert_eq!(kept, [2, 4, 6]);
}

fn volume() -> VolumeId {
    VolumeId { instance: InstanceId { service: name("db"), index: 0 }, origin: 0, name: "data".parse().unwrap() }
}

/// Starts a snapshot whose root is `PACK`, and which shares the pack `shared` with its parent.
fn share(node: &mut Node, cause: Cause, shared: Blob) -> SnapshotId {
    let id = SnapshotId([1; 6]);
    let (volumes, consistency) = (vec![volume()], Some(Consistency::None.word().to_owned()));
    let order = narun_crdt::snapshot::Order {
        id,
        volumes,
        to: Vec::new(),
        consistency,
        at: node.now.wall,
        cause,
        is_full: false,
    };
    node.engine.components.snapshots.accept(&node.engine.cluster, order);
    node.wait(Duration::from_millis(10));
    assert_eq!(serve(node, "", "finish"), ["read", "finish"]);
    let content = content(vec![PACK, shared]);
    node.input(Input::Snapshots(Event::Written(id, Ok(vec![content]))));
    id
}

/// Volumes with this placement need no ledger.
const PER_NODE: &str = "nodes: [{name: all}]";

const SHARED: Blob = Blob { hash: BlobHash([8; 32]), size: 10 };

/// Enters a snapshot that only the target `s3` has.
fn in_bucket(node: &mut Node, cause: Cause) -> SnapshotId {
    put(node, "s3", "key", false).unwrap();
    let snapshot = Snapshot {
        id: SnapshotId([1; 6]),
        volume: volume(),
        node: node.engine.cluster.me,
        node_name: "n1".to_owned(),
        at: node.now.wall,
        cause,
        on_nodes: false,
        buckets: vec!["s3".parse().unwrap()],
        content: content(vec![PACK]),
        paused_ms: 0,
        is_unpaused: false,
        cluster: None,
        spared: Vec::new(),
    };
    let id = snapshot.id;
    node.request(crate::input::Request::Snapshots(Request::Adopt(Box::new(snapshot)))).unwrap();
    id
}

#[test]
fn a_node_that_is_no_holder_keeps_the_shared_packs_while_a_snapshot_is_copied() {
    let (a, mut b) = two_nodes();
    let mut a = with_database(a, "{}", "nodes: [{name: n1}]");
    b.wait(Duration::from_secs(2));
    b.input(Input::Blob(BlobEvent::Stored(SHARED.hash, SHARED.size)));
    exchange(&mut a, &mut b);
    share(&mut a, Cause::Move(NodeKey([7; 32])), SHARED);
    assert!(!b.engine.components.snapshots.pins(&SHARED.hash));
    exchange(&mut a, &mut b);
    assert!(b.engine.components.snapshots.pins(&SHARED.hash));
}

#[test]
fn a_snapshot_fails_soon_if_no_node_has_a_shared_pack() {
    let mut node = database("{}", "");
    let id = share(&mut node, Cause::Request, SHARED);
    node.wait(Duration::from_secs(60));
    assert!(
        matches!(state(&node, id), State::Failed(why) if why.contains("deleted or lost")),
        "{:?}",
        state(&node, id)
    );
}

#[test]
fn a_slot_is_not_taken_again_while_its_interrupted_snapshot_may_be_completed() {
    let mut node = database("{}", PER_NODE);
    share(&mut node, Cause::Slot(Wall(1)), SHARED);
    node.engine.components.snapshots.attempts = attempts::Attempts::default();
    assert_eq!(
        [1, 2].map(|slot| node.engine.components.snapshots.is_free_for_slot(
            &node.engine.cluster,
            &volume(),
            Wall(slot)
        )),
        [false, true]
    );
}

#[test]
fn a_duplicate_grant_starts_no_second_snapshot() {
    use narun_ledger_core::command::Reply;
    use narun_ledger_core::question::Answer;

    let mut node = database("{schedule: '@hourly'}", "");
    let (cluster, snapshots) = (&node.engine.cluster, &mut node.engine.components.snapshots);
    let (granted, mut out) = (Answer::Applied { reply: Reply::Done, index: 1 }, Out::default());
    for slot in [1, 1, 2] {
        snapshots.backup_claimed(cluster, vec![volume()], Wall(slot), &granted, &mut out);
    }
    let causes: Vec<Cause> = snapshots.attempts.reported().iter().map(|it| it.cause).collect();
    assert_eq!(causes, [1, 2].map(|slot| Cause::Slot(Wall(slot))));
}

#[test]
fn a_node_takes_a_slot_of_its_own_volume_once_without_a_claim_even_if_it_restarts() {
    let mut node = database("{schedule: '@hourly', consistency: none}", PER_NODE);
    node.jump(Duration::from_secs(3_600));
    assert!(serve(&mut node, "", "").contains(&"finish".to_owned()));
    let mut again = Node::start(1, None, node.stored.clone(), node.now.mono.0);
    again.now.wall = node.now.wall;
    again.input(Input::Files(FilesEvent::Volumes { present: [volume()].into(), marks: [].into(), deleted: [].into() }));
    again.wait(Duration::from_secs(15));
    assert!(!serve(&mut again, "", "").contains(&"read".to_owned()));
    again.jump(Duration::from_secs(3_600));
    assert!(serve(&mut again, "", "").contains(&"read".to_owned()));
}

#[test]
fn failed_pruning_is_a_problem_until_a_retry_succeeds() {
    let mut node = database("{}", "");
    let id = in_bucket(&mut node, Cause::Request);
    node.request(crate::input::Request::Snapshots(Request::Delete { id, volume: None })).unwrap();
    for result in [Err("access denied".to_owned()), Ok(())] {
        let tasks = node.take(|effect| matches!(effect, Effect::Snapshots(Task::Forget { .. })).then_some(()));
        assert_eq!(tasks.len(), 1);
        node.input(Input::Snapshots(Event::Forgotten("s3".parse().unwrap(), result.clone().map_err(Into::into))));
        // The problem lasts while the retry runs.
        node.jump(Duration::from_secs(1_000));
        let problems = node.engine.cluster.snapshot_problems();
        let found: Vec<_> = problems.into_iter().map(|it| (it.code, it.message.contains("access denied"))).collect();
        assert_eq!(found, Vec::from_iter(result.is_err().then_some((ProblemCode::BackupPruneFailed, true))));
    }
}

#[test]
fn a_snapshot_for_a_backup_of_the_cluster_stays_until_a_later_listing_lacks_it() {
    let mut node = database("{}", "");
    let id = in_bucket(&mut node, Cause::Backup);
    node.jump(Duration::from_secs(24 * 3_600));
    assert_eq!(node.engine.cluster.snapshots.with_id(id).count(), 1);
    for (snapshots, kept) in [(vec![id], 1), (Vec::new(), 0)] {
        let (at, incomplete, omitted) = (node.now.wall, Vec::new(), Vec::new());
        let backups = vec![narun_crdt::target::Backup { id, at, snapshots, incomplete, omitted }];
        ask(&mut node, crate::backups::Request::Report { name: "s3".parse().unwrap(), backups }).unwrap();
        node.wait(Duration::from_secs(1));
        assert_eq!(node.engine.cluster.snapshots.with_id(id).count(), kept);
    }
}

fn codes(node: &Node) -> Vec<ProblemCode> {
    node.engine.cluster.snapshot_problems().into_iter().map(|it| it.code).collect()
}

#[test]
fn damage_is_a_problem_until_a_check_finds_none_and_checks_read_one_share_after_another() {
    let mut node = database("{}", "");
    let id = in_bucket(&mut node, Cause::Request);
    let mut shares = Vec::new();
    for (hours, is_damaged) in [(1, true), (1, false), (6, false), (6, false)] {
        node.jump(Duration::from_secs(hours * 3_600));
        let checks =
            node.take(|it| if let Effect::Snapshots(Task::Check(check)) = it { Some(check.clone()) } else { None });
        shares.extend(checks.iter().map(|check| (check.share, check.thorough.len())));
        let damaged = is_damaged.then(|| (id, "gone".to_owned())).into_iter().collect();
        node.input(Input::Snapshots(Event::Checked("s3".parse().unwrap(), Ok(damaged))));
        assert_eq!(codes(&node), Vec::from_iter(is_damaged.then_some(ProblemCode::BackupDamaged)));
    }
    assert_eq!(shares, [(None, 0), (None, 1), (Some(0), 1), (Some(1), 1)]);
}

#[test]
fn snapshots_are_compared_with_their_bucket_during_a_backup_of_the_cluster() {
    let mut node = database("{}", "");
    let (id, name) = (in_bucket(&mut node, Cause::Request), "s3".parse::<TargetName>().unwrap());
    let (at, snapshots, incomplete, omitted) = (node.now.wall, Vec::new(), Vec::new(), Vec::new());
    let earlier = narun_crdt::target::Backup { id: SnapshotId([2; 6]), at, snapshots, incomplete, omitted };
    ask(&mut node, crate::backups::Request::Report { name: name.clone(), backups: vec![earlier] }).unwrap();
    ask(&mut node, crate::backups::Request::BackUp(name.clone())).unwrap();
    for thorough in [None, Some(id)] {
        node.jump(checks::READ_EVERY);
        assert!(node.engine.cluster.targets.view()[&name].open_run().is_some());
        let checks =
            node.take(|it| if let Effect::Snapshots(Task::Check(check)) = it { Some(check.clone()) } else { None });
        let [check] = &checks[..] else { panic!("{checks:?}") };
        assert_eq!((check.snapshots.len(), check.backups.len(), check.share), (1, 0, None));
        assert_eq!(check.thorough, thorough.into_iter().collect());
        node.input(Input::Snapshots(Event::Checked(name.clone(), Ok([(id, "gone".to_owned())].into()))));
        assert_eq!(codes(&node), [ProblemCode::BackupDamaged]);
    }
}

#[test]
fn a_target_that_stays_unreadable_is_a_problem() {
    let mut node = database("{}", "");
    in_bucket(&mut node, Cause::Request);
    let mut check = |result| {
        node.jump(Duration::from_secs(100));
        node.input(Input::Snapshots(Event::Checked("s3".parse().unwrap(), result)));
        codes(&node) == [ProblemCode::BackupTargetUnreadable]
    };
    assert_eq!([(); 5].map(|()| check(Err("refused".to_owned().into()))), [false, false, false, true, true]);
    assert!(!check(Ok(BTreeMap::new())));
}

#[test]
fn a_holder_reads_one_share_of_its_copies_after_another() {
    let mut node = database("{}", "");
    order(&mut node);
    serve(&mut node, "", "");
    for (hours, share) in [(1, None), (5, Some(0)), (1, None), (5, Some(1))] {
        node.jump(Duration::from_secs(hours * 3_600));
        let tasks = node.take(|it| if let Effect::Snapshots(task) = it { Some(task.clone()) } else { None });
        assert_eq!(tasks, Vec::from_iter(share.map(|share| Task::Scrub { blobs: vec![PACK.hash], share })));
        node.input(Input::Snapshots(Event::Scrubbed));
        assert_eq!(node.engine.view().snapshots.all[0].verified_at == Some(node.now.wall), share.is_some());
    }
}

#[test]
fn a_cluster_has_series_of_its_own_unless_it_has_used_those_of_0_13() {
    for is_adopted in [true, false] {
        let mut node = database("{}", "");
        let old = in_bucket(&mut node, Cause::Request);
        if is_adopted {
            let own = node.engine.view().snapshots.all[0].source.snapshot.clone();
            let foreign = Snapshot { id: SnapshotId([2; 6]), node: NodeKey([2; 32]), ..(*own).clone() };
            for request in [Request::Adopt(Box::new(foreign)), Request::Delete { id: old, volume: None }] {
                node.request(crate::input::Request::Snapshots(request)).unwrap();
            }
        }
        let id = order(&mut node);
        serve(&mut node, "", "");
        let new = node.engine.cluster.snapshots.with_id(id).next().unwrap();
        assert_eq!(new.cluster, is_adopted.then(|| node.engine.view().me.cluster));
    }
}

#[test]
fn snapshots_that_are_deleted_together_cause_one_pruning() {
    let mut node = database("{}", "");
    in_bucket(&mut node, Cause::Request);
    let first = node.engine.view().snapshots.all[0].source.snapshot.clone();
    let ids: Vec<_> = (1..=5).map(|number| SnapshotId([number; 6])).collect();
    for id in ids.iter().copied() {
        let adopt = Request::Adopt(Box::new(Snapshot { id, ..(*first).clone() }));
        for request in [adopt, Request::Delete { id, volume: None }] {
            node.request(crate::input::Request::Snapshots(request)).unwrap();
        }
    }
    for count in [1, 4] {
        let batches =
            node.take(|it| if let Effect::Snapshots(Task::Forget { ids, .. }) = it { Some(ids.len()) } else { None });
        assert_eq!(batches, [count]);
        node.input(Input::Snapshots(Event::Forgotten("s3".parse().unwrap(), Ok(()))));
    }
    assert!(node.engine.cluster.snapshots.documents.is_empty());
}

#[test]
fn a_bucket_that_refuses_the_last_pack_leaves_the_snapshot_to_the_next() {
    let mut node = Node::founder();
    for bucket in ["first", "second"] {
        put(&mut node, bucket, bucket, false).unwrap();
    }
    let mut node = with_database(node, "{to: [first, second], before: [before], after: [after]}", "");
    let id = order(&mut node);
    let steps = serve(&mut node, "finish", "").join(" ");
    assert_eq!(steps.matches("before read freeze reread thaw after finish").count(), 2, "{steps}");
    assert_eq!(state(&node, id), State::Copying);
}

#[test]
fn a_bucket_that_hangs_delays_no_other_target() {
    let mut node = Node::founder();
    put(&mut node, "s3", "key", false).unwrap();
    let mut node = with_database(node, "{to: [nodes, s3]}", "");
    let id = order(&mut node);
    serve(&mut node, "", "");
    node.wait(Duration::from_secs(5));
    let buckets =
        |node: &Node| node.engine.cluster.snapshots.with_id(id).map(|it| it.buckets.len()).collect::<Vec<_>>();
    assert_eq!((buckets(&node), state(&node, id)), (vec![0], State::Copying));
    assert!(!node.engine.components.snapshots.attempts.has(&volume().instance));
    node.input(Input::Snapshots(Event::Uploaded(id, "s3".parse().unwrap(), Vec::new())));
    assert_eq!((buckets(&node), state(&node, id)), (vec![1], State::Complete));
}

#[test]
fn a_first_snapshot_follows_readiness_unless_it_would_stop_the_instance() {
    for (consistency, count) in [("freeze", 1), ("stop", 0)] {
        let mut node = database(&format!("{{schedule: '0 0 29 2 *', consistency: {consistency}}}"), PER_NODE);
        for _ in 0..2 {
            serve(&mut node, "", "");
            node.jump(Duration::from_secs(3_600));
        }
        assert_eq!(node.engine.view().snapshots.all.len(), count, "{consistency}");
    }
}
