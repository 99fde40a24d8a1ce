use std::time::Duration;

use narun_blobs_core::event::BlobEvent;
use narun_core::ids::BlobHash;
use narun_core::release::Built;
use narun_ledger_core::command::Command;
use narun_ledger_core::job::{JobQuery, JobState};

use super::*;
use crate::effect::Effect;
use crate::input::{Deploy, Input, LedgerEvent, Request};
use crate::solo_cluster::{STEP, SoloCluster, name};
use crate::tests::{Node, exchange, hear_version, two_nodes};

fn blob(number: u8) -> Blob {
    Blob { hash: BlobHash([number; 32]), size: 1 }
}

/// Uploads a release whose index is the first blob.
fn upload(node: &mut Node, blobs: &[u8]) -> Image {
    blobs.iter().for_each(|number| node.input(Input::Blob(BlobEvent::Stored(blob(*number).hash, 1))));
    let release = Some(Release { parts: blobs[1..].iter().copied().map(blob).collect(), ..Release::default() });
    Image {
        platform: Platform::any(),
        hash: blob(blobs[0]).hash,
        size: 1,
        file_name: "app".into(),
        release,
        container: None,
    }
}

fn spec(fields: &str) -> ServiceSpec {
    ServiceSpec::parse(&format!("{{name: web, tag: v1, {fields}}}")).unwrap()
}

fn deploy(node: &mut Node, fields: &str, image: &Image) -> Answer {
    let (spec, images, (first_lines, files, rules)) = (spec(fields), vec![image.clone()], Default::default());
    let (acks_timeout, dry_run, stopped) = (Duration::ZERO, false, false);
    let deploy = Deploy { spec, images, acks: 1, acks_timeout, dry_run, first_lines, files, stopped, rules };
    node.request(Request::ByUser { name: "anna".into(), request: Box::new(Request::Deploy(Box::new(deploy))) })
}

fn started(node: &mut Node) -> Vec<u8> {
    let folders = node.obey().into_iter().map(|plan| plan.release.unwrap().folder);
    let started = folders.map(|folder| folder.file_name().unwrap().to_str().unwrap().parse::<BlobHash>().unwrap().0[0]);
    let started = started.collect();
    node.wait(Duration::from_secs(2));
    started
}

#[test]
fn a_rollback_brings_back_the_release_and_a_later_change_keeps_it() {
    let mut node = Node::founder();
    for blobs in [[1, 10, 11], [2, 10, 12]] {
        let image = upload(&mut node, &blobs);
        deploy(&mut node, "command: serve", &image).unwrap();
        assert_eq!(started(&mut node), [blobs[0]]);
    }
    node.request(Request::RollBack { service: name("web"), revision: None }).unwrap();
    assert_eq!(started(&mut node), [1]);
    node.request(Request::Scale { service: name("web"), node: None, replicas: 2 }).unwrap();
    assert_eq!(started(&mut node), [1]);
    let users: Vec<_> = node.engine.view().services[0].history.iter().map(|rev| rev.by.clone()).collect();
    assert_eq!(users, [None, None, Some("anna".into()), Some("anna".into())]);
    let referred: Vec<u8> = node.engine.cluster.references().keys().map(|hash| hash.0[0]).collect();
    assert_eq!(referred, [1, 2, 10, 11, 12]);
}

#[test]
fn a_release_is_unpacked_once_all_its_parts_have_arrived() {
    let (mut a, mut b) = two_nodes();
    let image = upload(&mut a, &[1, 10, 11]);
    deploy(&mut a, "command: serve, nodes: [{name: n2}]", &image).unwrap();
    exchange(&mut a, &mut b);
    let fetched = b.take(|effect| if let Effect::Fetch { hash, .. } = effect { Some(hash.0[0]) } else { None });
    assert_eq!(fetched, [1, 10, 11]);
    for (number, expected) in [(10, &[][..]), (1, &[]), (11, &[1])] {
        b.input(Input::Blob(BlobEvent::Stored(blob(number).hash, 1)));
        let made = b.take(|effect| if let Effect::MakeExecutable(hash) = effect { Some(hash.0[0]) } else { None });
        assert_eq!(made, expected);
    }
}

#[test]
fn what_does_not_fit_a_folder_is_refused() {
    let (mut a, b) = two_nodes();
    let image = upload(&mut a, &[1, 10]);
    let binary = Image { release: None, ..image.clone() };
    let incomplete = Image { release: Some(Release { parts: vec![blob(99)], ..Release::default() }), ..image.clone() };
    for (fields, image, words) in [
        ("replicas: 1", &image, "has no `command`"),
        ("command: a, build: make", &image, "has not been built"),
        ("command: a", &incomplete, "not in this node's store"),
        ("build: make", &binary, "only to a folder"),
        ("command: [a, b]", &binary, "cannot be a list"),
    ] {
        assert!(deploy(&mut a, fields, image).unwrap_err().message.contains(words), "{fields}");
    }
    hear_version(&mut a, &b, "0.12.1");
    assert!(deploy(&mut a, "command: a", &image).unwrap_err().message.contains("`n2`"));
}

#[test]
fn a_node_that_cannot_run_folders_cannot_join_a_cluster_that_has_one() {
    let mut node = Node::founder();
    let image = upload(&mut node, &[1, 10]);
    deploy(&mut node, "command: serve", &image).unwrap();
    let (role, secret) = (narun_crdt::admission::Role::MEMBER, [5; 32]);
    node.request(Request::CreateTicket { ttl: Duration::from_secs(60), uses: 1, role, secret }).unwrap();
    let mut join = |version: &str| {
        let (key, name) = (narun_core::ids::NodeKey([2; 32]), "n2".parse().unwrap());
        let admit =
            narun_gossip_core::event::Admit { key, name, addresses: Vec::new(), secret, version: version.into() };
        node.request(Request::Admit(admit))
    };
    assert!(join("0.12.1").unwrap_err().message.contains("version"));
    join("0.13.0").unwrap();
}

#[test]
fn an_upload_outlasts_the_builds_of_the_other_parts() {
    let mut node = Node::founder();
    node.engine
        .cluster
        .demand
        .change_jobs(narun_ledger_core::job::BlobChanges { is_whole: true, ..Default::default() });
    upload(&mut node, &[1, 10]);
    let mut swept_after = |hours: u64| {
        node.jump(Duration::from_secs(hours * 3_600));
        node.wait(Duration::from_secs(60));
        node.take(|effect| matches!(effect, Effect::Sweep(..)).then_some(())).len()
    };
    assert_eq!([swept_after(3), swept_after(4)], [0, 2]);
}

#[test]
fn the_directory_of_a_release_is_removed_after_its_last_use() {
    let mut node = Node::founder();
    node.engine
        .cluster
        .demand
        .change_jobs(narun_ledger_core::job::BlobChanges { is_whole: true, ..Default::default() });
    for blobs in [[1, 10], [2, 11]] {
        let image = upload(&mut node, &blobs);
        deploy(&mut node, "command: serve", &image).unwrap();
        assert_eq!(started(&mut node), [blobs[0]]);
    }
    node.wait(Duration::from_secs(20 * 60));
    let swept =
        node.take(|effect| if let Effect::Sweep(hash, what) = effect { Some((hash.0[0], *what)) } else { None });
    assert_eq!((swept, node.engine.view().overlooked), (vec![(1, narun_blobs_core::plan::Sweep::Executable)], 0));
    node.request(Request::RollBack { service: name("web"), revision: None }).unwrap();
    assert_eq!(started(&mut node), [1]);
}

const BUILT: &str = "command: serve, build: make, user: app";

fn builds(solo: &mut SoloCluster, fields: &str, source: &Image) -> Vec<Build> {
    let (spec, images) = (spec(fields), vec![source.clone()]);
    let new = NewBuilds { spec, images, app: None, secrets: SecretPins::new(), is_forced: false };
    match solo.node.request(Request::PrepareBuilds(Box::new(new))) {
        Ok(Response::Builds(builds)) => builds,
        other => panic!("{other:?}"),
    }
}

fn pass(solo: &mut SoloCluster) {
    for _ in 0..20 {
        solo.node.input(Input::Ledger(LedgerEvent::Update));
        solo.wait(STEP);
        let made = solo.node.take(|effect| if let Effect::MakeExecutable(hash) = effect { Some(*hash) } else { None });
        made.into_iter().for_each(|hash| solo.node.input(Input::Blob(BlobEvent::Executable(hash))));
    }
}

#[test]
fn a_build_ends_when_its_result_is_stored_and_is_not_repeated() {
    let mut solo = SoloCluster::new(Node::founder());
    solo.has_binary = false;
    solo.apply(Command::Upgrade);
    pass(&mut solo);
    let source = upload(&mut solo.node, &[1, 10]);
    let last = |solo: &SoloCluster| {
        solo.machine
            .jobs(&JobQuery { limit: 9, ..JobQuery::default() })
            .jobs
            .into_iter()
            .max_by_key(|job| job.number)
            .unwrap()
    };
    for (code, stored, state) in [
        (1, None, JobState::Failed),
        (0, Some(Err("the disk is full".to_owned())), JobState::Failed),
        (0, Some(Ok(vec![blob(2), blob(20)])), JobState::Succeeded),
    ] {
        let [Build::Job(job)] = &builds(&mut solo, BUILT, &source)[..] else { panic!("one platform") };
        // As the API does after a failed build with the same inputs.
        solo.apply(Command::Submit { jobs: vec![NewJob { request: job.id.0, ..(**job).clone() }] });
        pass(&mut solo);
        let plan = solo.launched.pop().unwrap();
        assert!(plan.build_dir().unwrap().starts_with(&plan.work_dir) && plan.volumes.len() == 1);
        solo.end(plan.run, code);
        pass(&mut solo);
        let folders =
            solo.node.take(|effect| if let Effect::StoreBuild(_, at) = effect { Some(at.clone()) } else { None });
        assert_eq!(folders.first(), plan.build_dir().as_ref().filter(|_| code == 0));
        if let Some(stored) = stored {
            assert_eq!(last(&solo).state(), JobState::Running);
            solo.node.input(Input::Blob(BlobEvent::BuildStored(plan.run, stored.map_err(Into::into))));
            pass(&mut solo);
        }
        assert_eq!(last(&solo).state(), state);
    }
    assert_eq!(last(&solo).report.unwrap().built, Some(vec![blob(2), blob(20)]));
    let built = Some(Built { source: blob(1), command: "make".into() });
    let release = Some(Release { parts: vec![blob(20)], commit: None, built });
    let image = Image { platform: Platform::new("linux", "amd64"), hash: blob(2).hash, release, ..source.clone() };
    deploy(&mut solo.node, BUILT, &image).unwrap();
    assert_eq!(builds(&mut solo, &format!("{BUILT}, replicas: 2"), &source), [Build::Done(Box::new(image))]);
    for other in ["command: serve, build: make", "command: serve, build: make all, user: app"] {
        assert!(matches!(builds(&mut solo, other, &source)[..], [Build::Job(_)]), "{other}");
    }
}
