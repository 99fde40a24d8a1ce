//! Tests of apps on nodes that are driven by hand.

use std::time::Duration;

use narun_blobs_core::event::BlobEvent;
use narun_core::ids::SecretName;
use narun_core::image::Image;
use narun_core::plan::ProcessEvent;
use narun_core::platform::Platform;
use narun_core::refusal::RefusalCode;
use narun_crdt::access::{Grant, Right};
use narun_crdt::ticket::ticket_id;
use narun_ledger_core::command::Command;

use super::view::AppOutcome;
use super::*;
use crate::effect::{Effect, Response};
use crate::input::{Input, NewSecret, NewToken, Request, SealedSecret};
use crate::requests::Answer;
use crate::solo_cluster::{SoloCluster, name};
use crate::tests::{BINARY, Node, exchange, two_nodes};
use crate::view::ProblemCode;

/// The request for the app `shop` with these fields. `VERSION` in them stands for the tag.
pub(super) fn request(tag: &str, fields: &str) -> Up {
    let app = narun_spec::app::App::parse(&format!("{{name: shop, {}}}", fields.replace("VERSION", tag))).unwrap();
    let image = Image {
        platform: Platform::new("linux", "amd64"),
        hash: BINARY,
        size: 100,
        file_name: "app".into(),
        release: None,
        container: None,
    };
    let part = |part: &narun_spec::app::Part| NewPart {
        name: part.name.clone(),
        spec: narun_spec::ServiceSpec { tag: tag.to_owned(), ..part.spec.clone() },
        images: (!part.spec.owns_shared_volumes(!part.source.is_empty())).then(|| image.clone()).into_iter().collect(),
        files: Vec::new(),
        depends_on: part.depends_on.clone(),
        has_pre_deploy: app.pre_deploy.as_ref() == Some(&part.name),
        stopped: false,
        given: part.given,
    };
    let (parts, secrets, remove) = (app.parts.iter().map(part).collect(), BTreeMap::new(), BTreeSet::new());
    Up {
        app: app.name,
        tag: tag.to_owned(),
        commit: None,
        message: None,
        parts,
        secrets,
        stamp: None,
        remove,
        allows_empty_volumes: false,
        dry_run: false,
    }
}

pub(super) fn up(node: &mut Node, up: Up) -> Answer {
    node.input(Input::Blob(BlobEvent::Stored(BINARY, 100)));
    node.request(Request::Up(Box::new(up)))
}

/// The services that a response lists as anything but unchanged.
pub(super) fn changes(answer: Answer) -> Vec<String> {
    let Ok(Response::AppRevised(revised)) = answer else { panic!("{answer:?}") };
    let changed = revised.parts.iter().filter(|part| part.change != PartChange::Unchanged);
    changed.map(|part| format!("{:?} {}", part.change, part.service)).collect()
}

pub(super) fn roll_back(node: &mut Node, revision: Option<u32>, remove: &[&str]) -> Answer {
    let remove = remove.iter().map(|it| name(it)).collect();
    node.request(Request::RollBackApp(Box::new(AppRollback {
        app: "shop".parse().unwrap(),
        revision,
        remove,
        with_secrets: false,
        stamp: None,
        dry_run: false,
    })))
}

/// Runs the cluster for 40 s, and returns the last word of what was started, in order. Commands succeed, and programs
/// keep running, unless that word ends with `bad`.
fn run(cluster: &mut SoloCluster) -> Vec<String> {
    let mut started = Vec::new();
    for _ in 0..160 {
        cluster.wait(Duration::from_millis(250));
        for run in cluster.node.take(|effect| if let Effect::Check(plan) = effect { Some(plan.run) } else { None }) {
            cluster.node.input(Input::Process(ProcessEvent::Checked { run, error: None }));
        }
        for (run, _) in std::mem::take(&mut cluster.signals) {
            cluster.end(run, 0);
        }
        for plan in std::mem::take(&mut cluster.launched) {
            let word = plan.instead.last().or(plan.args.last()).cloned().unwrap_or_default();
            if word.ends_with("bad") || !plan.instead.is_empty() {
                cluster.end(plan.run, if word.ends_with("bad") { 3 } else { 0 });
            }
            started.push(word);
        }
    }
    assert_eq!(cluster.node.engine.view().overlooked, 0);
    started.dedup();
    started
}

/// The outcomes of the app's revisions, oldest first.
pub(super) fn outcomes(node: &Node) -> Vec<AppOutcome> {
    node.engine.view().apps.all[&"shop".parse().unwrap()].history.iter().rev().map(|rev| rev.outcome.clone()).collect()
}

/// The last argument of each service.
fn programs(node: &Node) -> Vec<String> {
    node.engine.view().services.iter().map(|it| it.current.spec.args.last().cloned().unwrap_or_default()).collect()
}

#[test]
fn a_part_for_all_nodes_that_fits_none_is_a_problem() {
    let mut cluster = SoloCluster::new(Node::founder());
    for (tag, constraints, codes) in [("v1", "{labels: {zone: b}}", &[ProblemCode::NoNodeFits][..]), ("v2", "{}", &[])]
    {
        let web = format!("{{args: [web-VERSION], nodes: [{{name: all}}], constraints: {constraints}}}");
        up(&mut cluster.node, request(tag, &format!("services: {{web: {web}}}"))).unwrap();
        run(&mut cluster);
        assert_eq!(cluster.node.problems().into_iter().map(|it| it.code).collect::<Vec<_>>(), codes);
    }
}

const SHOP: &str = "preDeploy: [migrate, migrate-VERSION], services: {
    worker: {args: [worker-VERSION], source: worker},
    web: {args: [web-VERSION], dependsOn: db},
    db: {args: [db], source: db}}";

/// A cluster in which `v1` of [`SHOP`] is healthy.
fn shop() -> SoloCluster {
    let mut cluster = SoloCluster::new(Node::founder());
    up(&mut cluster.node, request("v1", SHOP)).unwrap();
    cluster.wait(Duration::from_millis(100));
    let holds = cluster.node.engine.view().apps.all[&"shop".parse().unwrap()].holds.clone();
    let holds: Vec<String> = holds.iter().map(|(service, hold)| format!("{service} {hold}")).collect();
    assert_eq!(
        holds,
        ["shop-web waits for `shop-db` to be ready", "shop-worker waits for the `preDeploy` of `shop-web`"]
    );
    assert_eq!(cluster.problems(), [""; 0]);
    assert_eq!(run(&mut cluster), ["db", "migrate-v1", "web-v1", "worker-v1"]);
    assert_eq!(outcomes(&cluster.node), [AppOutcome::Healthy]);
    cluster
}

#[test]
fn each_revision_of_a_part_waits_until_a_dependency_that_runs_once_has_finished() {
    let fields = "services: {setup: {args: [setup-VERSION], restart: never}, web: {args: [VERSION], dependsOn: setup}}";
    let mut cluster = SoloCluster::new(Node::founder());
    for tag in ["v1", "v2"] {
        up(&mut cluster.node, request(tag, fields)).unwrap();
        assert_eq!(run(&mut cluster), [format!("setup-{tag}")]);
        let view = cluster.node.engine.view();
        let part = name("shop-setup");
        let reports = cluster.node.engine.cluster.reports.reports(&part).flat_map(|(_, it)| &it.instances);
        let setup = reports.filter_map(|one| one.run).next().unwrap();
        assert_eq!(view.apps.all[&"shop".parse().unwrap()].holds.len(), 1);
        cluster.end(setup, 0);
        assert_eq!(run(&mut cluster), [tag]);
    }
    assert_eq!(outcomes(&cluster.node), vec![AppOutcome::Healthy; 2]);
}

#[test]
fn a_rollback_does_not_run_an_earlier_migration_after_a_later_one() {
    let fields = "services: {setup: {args: [VERSION-up], restart: never}, web: {args: [VERSION], dependsOn: setup}}";
    let mut cluster = SoloCluster::new(Node::founder());
    // Returns what was started after the migration.
    let deploy = |cluster: &mut SoloCluster, tag: &str, code| {
        up(&mut cluster.node, request(tag, fields)).unwrap();
        assert_eq!(run(cluster), [format!("{tag}-up")]);
        let part = name("shop-setup");
        let reports = cluster.node.engine.cluster.reports.reports(&part).flat_map(|(_, it)| &it.instances);
        let setup = reports.filter_map(|one| one.run).next().unwrap();
        cluster.end(setup, code);
        run(cluster)
    };
    assert_eq!(deploy(&mut cluster, "v1", 0), ["v1"]);
    assert_eq!(deploy(&mut cluster, "v2", 0), ["v2"]);
    assert_eq!(changes(roll_back(&mut cluster.node, None, &[])), ["Changed shop-web"]);
    assert_eq!(run(&mut cluster), ["v1"]);
    assert_eq!(deploy(&mut cluster, "bad", 0), ["bad", "v1"]);
    assert!(matches!(outcomes(&cluster.node)[3..], [AppOutcome::RolledBack(_), AppOutcome::Healthy]));
    // Nor does one run after a failed migration, which the next `up` tries again.
    for _ in 0..2 {
        assert_eq!(deploy(&mut cluster, "v4", 1), [""; 0]);
        assert_eq!(outcomes(&cluster.node).pop(), Some(AppOutcome::Healthy));
    }
    assert_eq!(deploy(&mut cluster, "v5", 0), ["v5"]);
    cluster.node.request(Request::DeleteApp { app: "shop".parse().unwrap(), keep_data: None }).unwrap();
    run(&mut cluster);
    roll_back(&mut cluster.node, None, &[]).unwrap();
    assert_eq!(run(&mut cluster), ["v5"]);
}

#[test]
fn a_replaced_part_with_an_image_keeps_its_volumes_under_the_old_name() {
    use narun_core::oci::{Config, Container, Digest, Layer};
    let layer = Layer { blob: narun_core::release::Blob { hash: BINARY, size: 100 }, diff_id: Digest([1; 32]) };
    let config = Config { cmd: vec!["serve".to_owned()], ..Config::default() };
    let container = Container::new("db:1".parse().unwrap(), Digest([0; 32]), vec![layer], config).unwrap();
    let mut node = Node::founder();
    container.blobs().for_each(|blob| node.input(Input::Blob(BlobEvent::Stored(blob.hash, blob.size))));
    let image = Image::of_container(Platform::new("linux", "amd64"), container);
    // Returns the notes on volumes.
    let rename = |node: &mut Node, key: &str| {
        let mut new =
            request("v1", &format!("services: {{{key}: {{image: 'db:1', volumes: [{{name: v, path: /v}}]}}}}"));
        (new.parts[0].images, new.remove) = (vec![image.clone()], [name("shop-a"), name("shop-b")].into());
        new.allows_empty_volumes = true;
        // A stopped part is removed at once.
        new.parts[0].stopped = true;
        let Response::AppRevised(revised) = up(node, new).unwrap() else { panic!("another response") };
        revised.parts.into_iter().flat_map(|part| part.notes).filter(|it| it.contains("volume")).collect::<Vec<_>>()
    };
    assert_eq!(rename(&mut node, "a"), [""; 0]);
    let notes = rename(&mut node, "b");
    assert!(notes[0].contains("`v` of `shop-a`") && notes[1].contains("are kept"), "{notes:?}");
    assert!(node.engine.cluster.last_of_deleted(&name("shop-a")).unwrap().keep_data);
    assert_eq!(rename(&mut node, "b"), [""; 0]);
    node.wait(crate::services::leftovers::KEPT_FOR);
    assert_eq!(rename(&mut node, "a")[1..], ["the volumes of `shop-b` are kept until `narun volume delete shop-b`"]);
    assert_eq!(node.engine.view().service("shop-a").unwrap().current.origin, 0);
}

#[test]
fn an_update_runs_pre_deploy_first_and_leaves_unchanged_parts_alone() {
    let mut cluster = shop();
    assert_eq!(changes(up(&mut cluster.node, request("v2", SHOP))), ["Changed shop-worker", "Changed shop-web"]);
    assert_eq!(run(&mut cluster), ["migrate-v2", "web-v2", "worker-v2"]);
    assert_eq!(cluster.node.engine.view().service("shop-db").unwrap().current.spec.tag, "v1");
    // A new tag and a new count replace nothing, and the same request again changes nothing.
    let scaled = SHOP.replace("VERSION", "v2").replace("source: db", "source: db, replicas: 2");
    assert_eq!(changes(up(&mut cluster.node, request("v3", &scaled))), ["Changed shop-db"]);
    assert_eq!(run(&mut cluster), ["db"]);
    assert_eq!(cluster.node.engine.view().service("shop-db").unwrap().current.spec.tag, "v1");
    up(&mut cluster.node, request("v3", &scaled)).unwrap();
    assert_eq!(outcomes(&cluster.node), vec![AppOutcome::Healthy; 3]);
}

#[test]
fn a_part_that_keeps_crashing_rolls_back_everything_that_changed() {
    let mut cluster = shop();
    let broken = SHOP.replace("worker-VERSION", "worker-bad").replace("db: {", "cache: {args: [cache]}, db: {");
    up(&mut cluster.node, request("v2", &broken)).unwrap();
    run(&mut cluster);
    let started = run(&mut cluster);
    assert!(!started.contains(&"migrate-v1".to_owned()), "{started:?}");
    assert_eq!(programs(&cluster.node), ["db", "web-v1", "worker-v1"]);
    let outcomes = outcomes(&cluster.node);
    let [AppOutcome::Healthy, AppOutcome::RolledBack(failure), AppOutcome::Healthy] = &outcomes[..] else {
        panic!("{outcomes:?}")
    };
    assert_eq!((failure.service.as_str(), failure.revision), ("shop-worker", 2));
    assert!(failure.reason.contains("exited with code 3"), "{failure:?}");
    assert!(cluster.node.engine.view().problems.iter().any(|problem| problem.code == ProblemCode::AppRolledBack));

    up(&mut cluster.node, request("v3", &SHOP.replace("worker-VERSION", "worker-v1"))).unwrap();
    run(&mut cluster);
    assert_eq!(*cluster.node.engine.view().problems, []);
}

#[test]
fn a_failed_pre_deploy_starts_nothing_and_runs_again_with_the_next_up() {
    let mut cluster = shop();
    for _ in 0..2 {
        up(&mut cluster.node, request("bad", SHOP)).unwrap();
        assert_eq!(run(&mut cluster), ["migrate-bad"]);
        assert_eq!(programs(&cluster.node), ["db", "web-v1", "worker-v1"]);
    }
}

#[test]
fn a_failed_pre_deploy_runs_again_in_each_rollback_to_its_revision() {
    let mut cluster = shop();
    up(&mut cluster.node, request("bad", SHOP)).unwrap();
    assert_eq!(run(&mut cluster), ["migrate-bad"]);
    for _ in 0..2 {
        for _ in 0..2 {
            roll_back(&mut cluster.node, Some(2), &[]).unwrap();
            assert_eq!(run(&mut cluster), ["migrate-bad"]);
        }
        cluster.node.request(Request::Restart { service: name("shop-web") }).unwrap();
        assert_eq!(run(&mut cluster), ["migrate-bad"]);
        roll_back(&mut cluster.node, Some(1), &[]).unwrap();
        assert_eq!(run(&mut cluster), [""; 0]);
    }
}

#[test]
fn a_rollout_fails_if_a_part_is_deleted_or_stopped_while_others_wait_for_it() {
    let service = || name("shop-web");
    for removal in [Request::Delete { service: service(), keep_data: false }, Request::Stop { service: service() }] {
        let mut cluster = SoloCluster::new(Node::founder());
        up(&mut cluster.node, request("v1", SHOP)).unwrap();
        cluster.node.request(removal).unwrap();
        assert_eq!(run(&mut cluster), ["db"]);
        let codes: Vec<_> = cluster.node.engine.view().problems.iter().map(|problem| problem.code.clone()).collect();
        assert_eq!(codes, [ProblemCode::AppFailed]);
        up(&mut cluster.node, request("v1", SHOP)).unwrap();
        assert_eq!(run(&mut cluster), ["migrate-v1", "web-v1", "worker-v1"]);
        assert_eq!(cluster.problems(), [""; 0]);
    }
}

#[test]
fn a_first_revision_that_fails_stays_and_so_does_one_that_forbids_a_rollback() {
    let mut cluster = SoloCluster::new(Node::founder());
    let web = "services: {web: {args: [VERSION], rollback: never}}";
    for (tag, has_failed) in [("bad", true), ("v1", false), ("bad", true)] {
        up(&mut cluster.node, request(tag, web)).unwrap();
        run(&mut cluster);
        assert_eq!(programs(&cluster.node), [tag]);
        assert_eq!(matches!(outcomes(&cluster.node).pop(), Some(AppOutcome::Failed(_))), has_failed, "{tag}");
    }
}

#[test]
fn parts_are_removed_only_after_a_confirmation_and_come_back_with_a_rollback() {
    let mut cluster = shop();
    let smaller = request("v2", "services: {db: {args: [db]}}");
    assert_eq!(up(&mut cluster.node, smaller.clone()).unwrap_err().code, RefusalCode::Conflict);
    let removed = ["Removed shop-web", "Removed shop-worker"];
    assert_eq!(changes(up(&mut cluster.node, Up { dry_run: true, ..smaller.clone() })), removed);
    assert_eq!(programs(&cluster.node).len(), 3);
    assert_eq!(
        changes(up(&mut cluster.node, Up { remove: [name("shop-web"), name("shop-worker")].into(), ..smaller })),
        removed
    );
    assert_eq!(run(&mut cluster), [""; 0]);
    assert_eq!(changes(roll_back(&mut cluster.node, None, &[])), ["New shop-worker", "New shop-web"]);
    assert_eq!(run(&mut cluster), ["web-v1", "worker-v1"]);
}

#[test]
fn a_deleted_app_is_restored_by_a_rollback_also_after_a_restart() {
    let mut cluster = shop();
    let down = Request::DeleteApp { app: "shop".parse().unwrap(), keep_data: None };
    assert_eq!(cluster.node.request(down.clone()), Ok(Response::AppDeleted { existed: true, kept_data: false }));
    assert_eq!(cluster.node.request(down), Ok(Response::AppDeleted { existed: false, kept_data: false }));
    let mut node = Node::start(1, None, cluster.node.stored.clone(), 60_000);
    assert!(programs(&node).is_empty() && node.engine.view().apps.all.is_empty());
    roll_back(&mut node, None, &[]).unwrap();
    assert_eq!(programs(&node), ["db", "web-v1", "worker-v1"]);
    assert!(node.engine.view().services.iter().all(|it| it.current.origin == 0 && !it.current.stopped));
}

#[test]
fn a_volume_that_a_part_no_longer_has_is_named() {
    let mut node = Node::founder();
    up(&mut node, request("v1", "services: {db: {volumes: [{name: data, path: data}]}}")).unwrap();
    let Ok(Response::AppRevised(revised)) = up(&mut node, request("v1", "services: {db: {}}")) else { panic!() };
    assert!(revised.parts[0].notes[0].contains("no longer has the volume `data`"), "{revised:?}");
}

#[test]
fn a_part_that_returns_to_the_file_has_its_data_unless_the_app_was_deleted() {
    const BOTH: &str = "services: {web: {args: [web]}, db: {args: [db], volumes: [{name: data, path: data}]}}";
    let origin = |node: &Node| node.engine.view().service("shop-db").unwrap().current.origin;
    let down =
        |node: &mut Node| node.request(Request::DeleteApp { app: "shop".parse().unwrap(), keep_data: None }).unwrap();
    let mut node = Node::founder();
    up(&mut node, request("v1", BOTH)).unwrap();
    let without_db = request("v1", "services: {web: {args: [web]}}");
    up(&mut node, Up { remove: [name("shop-db")].into(), ..without_db }).unwrap();
    up(&mut node, request("v1", BOTH)).unwrap();
    assert_eq!(origin(&node), 0);

    down(&mut node);
    let Ok(Response::AppRevised(revised)) = up(&mut node, request("v1", BOTH)) else { panic!("refused") };
    assert!(origin(&node) != 0 && revised.parts[1].notes[0].contains("empty volumes"), "{revised:?}");
    down(&mut node);
    roll_back(&mut node, Some(3), &[]).unwrap();
    assert_eq!(origin(&node), 0);
}

#[test]
fn an_up_keeps_a_pause_but_follows_the_files_own_suspend() {
    let mut cluster = SoloCluster::new(Node::founder());
    let node = &mut cluster.node;
    let with = |fields: &str| request("v1", &format!("services: {{dump: {{cronSchedule: '@daily', {fields}}}}}"));
    let is_suspended = |node: &Node| node.engine.view().services[0].current.spec.to_yaml().contains("suspend");
    up(node, with("suspend: true")).unwrap();
    up(node, with("args: [a]")).unwrap();
    assert!(!is_suspended(node));
    node.request(Request::Suspend { service: name("shop-dump"), suspended: true }).unwrap();
    for args in ["args: [a]", "args: [b]", "args: [c]"] {
        up(node, with(args)).unwrap();
        assert!(is_suspended(node), "{args}");
    }
}

#[test]
fn a_name_has_one_owner_and_a_refused_request_changes_nothing() {
    let mut node = Node::founder();
    node.deploy("{name: shop-db, tag: v1, args: [other]}").unwrap();
    assert!(up(&mut node, request("v1", SHOP)).unwrap_err().message.contains("does not belong to the app `shop`"));
    assert_eq!(programs(&node), ["other"]);
    node.request(Request::Delete { service: name("shop-db"), keep_data: true }).unwrap();
    up(&mut node, request("v1", SHOP)).unwrap();
    node.request(Request::Scale { service: name("shop-db"), node: None, replicas: 2 }).unwrap();
    assert_eq!(changes(up(&mut node, request("v1", SHOP))), [""; 0], "the count stays");
    let rolled_back = node.request(Request::RollBack { service: name("shop-db"), revision: Some(1) });
    for refusal in [node.deploy("{name: shop-db, tag: v2}").unwrap_err(), rolled_back.unwrap_err()] {
        assert_eq!(refusal.message, "`shop-db` is a part of the app `shop`");
    }
    // A part that was deleted by itself stays deleted until the next `up`.
    node.request(Request::Delete { service: name("shop-worker"), keep_data: false }).unwrap();
    node.wait(Duration::from_secs(15));
    assert_eq!(changes(up(&mut node, request("v1", SHOP))), ["New shop-worker"]);
}

fn set_secret(node: &mut Node, text: &str) {
    let name = SecretName::new(text).unwrap();
    let new = NewSecret::unchanged(name);
    let answer = node.request(Request::SealFor(Box::new(new.clone())));
    let Ok(Response::ToSeal { version, readers, .. }) = answer else { panic!("{answer:?}") };
    let readers = readers.into_iter().map(|(reader, _)| reader).collect();
    node.request(Request::PutSecret(Box::new(SealedSecret { new, version, readers, sealed: vec![1] }))).unwrap();
}

#[test]
fn a_new_value_of_the_apps_secret_is_rolled_out_by_the_next_up() {
    let mut cluster = SoloCluster::new(Node::founder());
    let app =
        request("v1", "services: {web: {args: [web], env: [{name: K, valueFromSecret: shop.K}]}, db: {args: [db]}}");
    let announced =
        Up { dry_run: true, secrets: [(SecretName::new("shop.K").unwrap(), Sent::New)].into(), ..app.clone() };
    assert_eq!(changes(up(&mut cluster.node, announced.clone())).len(), 2);
    assert!(up(&mut cluster.node, app.clone()).unwrap_err().message.contains("no secret `shop.K`"));
    set_secret(&mut cluster.node, "shop.K");
    up(&mut cluster.node, app.clone()).unwrap();
    assert_eq!(run(&mut cluster), ["db", "web"]);
    assert_eq!(changes(up(&mut cluster.node, announced)), ["Changed shop-web"]);
    set_secret(&mut cluster.node, "shop.K");
    assert_eq!(changes(up(&mut cluster.node, app.clone())), ["Changed shop-web"]);
    assert_eq!(run(&mut cluster), ["web"]);
    assert_eq!(changes(up(&mut cluster.node, app)), [""; 0]);
    assert!(roll_back(&mut cluster.node, None, &[]).unwrap_err().message.contains("`shop.K` keeps its current value"));
}

#[test]
fn a_value_that_was_rolled_out_is_not_rolled_out_again_after_a_rollback() {
    let mut cluster = SoloCluster::new(Node::founder());
    let app = |tag| {
        let db = "{args: [db], source: db, env: [{name: K, valueFromSecret: shop.K}]}";
        request(tag, &format!("services: {{web: {{args: [web-VERSION]}}, db: {db}}}"))
    };
    for tag in ["v1", "v2"] {
        set_secret(&mut cluster.node, "shop.K");
        up(&mut cluster.node, app(tag)).unwrap();
        assert_eq!(run(&mut cluster).len(), 2);
    }
    roll_back(&mut cluster.node, Some(1), &[]).unwrap();
    assert_eq!(run(&mut cluster), ["web-v1"]);
    up(&mut cluster.node, app("v3")).unwrap();
    assert_eq!(run(&mut cluster), ["web-v3"]);
}

#[test]
fn a_scope_covers_the_parts_of_its_app_and_nothing_else_with_such_a_name() {
    let mut cluster = SoloCluster::new(Node::founder());
    cluster.apply(Command::Upgrade);
    let node = &mut cluster.node;
    let grant = Grant { run_as: ["app".into()].into(), scope: ["shop".into()].into(), ..Grant::of(Right::Operate) };
    let (ttl, secret) = (Duration::from_secs(600), [1; 32]);
    let token = NewToken { holder: "ci".into(), grant: grant.clone(), rule: None, ttl, secret };
    node.request(Request::CreateToken(Box::new(token))).unwrap();
    node.deploy("{name: shop-admin, tag: v1, user: app}").unwrap();
    set_secret(node, "shop-prod.KEY");
    up(node, request("v1", "services: {db: {user: postgres}}")).unwrap();
    let mut is_allowed = |request: Request| {
        let answer = node.request(Request::ByToken { id: ticket_id(&secret), request: Box::new(request) });
        assert!(answer.as_ref().err().is_none_or(|it| it.code == RefusalCode::NotAllowed), "{answer:?}");
        answer.is_ok()
    };
    let with = |parts: &str| Request::Up(Box::new(request("v2", &format!("user: app, services: {{{parts}}}"))));
    for (user, expected) in [("shop-web", true), ("shop-admin", false)] {
        let (secret, services) = (SecretName::new("shop.KEY").unwrap(), Some([name(user)].into()));
        let new = NewSecret { name: secret, description: None, services, nodes: None };
        assert_eq!(is_allowed(Request::SealFor(Box::new(new))), expected, "{user}");
    }
    assert!(is_allowed(with("db: {user: postgres}, web: {}")), "an unchanged part may run as any user");
    assert!(is_allowed(Request::Restart { service: name("shop-web") }));
    assert!(!is_allowed(Request::Restart { service: name("shop-admin") }));
    for parts in ["db: {user: postgres, args: [a]}, web: {}", "web: {}", "db: {user: postgres}, web: {}, prod: {}"] {
        assert!(!is_allowed(with(parts)), "{parts}");
    }
    assert!(!is_allowed(Request::DeleteApp { app: "shop".parse().unwrap(), keep_data: None }));
    let seen = node.engine.view().within(&grant);
    assert_eq!(seen.services.iter().map(|it| it.name.as_str()).collect::<Vec<_>>(), ["shop-db", "shop-web"]);
    assert!(node.engine.view().within(&Grant { scope: ["shop-*".into()].into(), ..grant }).apps.all.is_empty());
}

#[test]
fn a_token_cannot_take_over_the_data_of_a_removed_part_of_another_user() {
    let mut cluster = SoloCluster::new(Node::founder());
    cluster.apply(Command::Upgrade);
    let node = &mut cluster.node;
    let grant = Grant { run_as: ["app".into()].into(), ..Grant::of(Right::Operate) };
    let token = NewToken { holder: "ci".into(), grant, rule: None, ttl: Duration::from_secs(600), secret: [1; 32] };
    node.request(Request::CreateToken(Box::new(token))).unwrap();
    up(node, request("v1", "user: app, services: {web: {}, db: {user: postgres}}")).unwrap();
    up(node, Up { remove: [name("shop-db")].into(), ..request("v1", "user: app, services: {web: {}}") }).unwrap();
    let again = Request::Up(Box::new(request("v1", "user: app, services: {web: {}, db: {}}")));
    let answer = node.request(Request::ByToken { id: ticket_id(&[1; 32]), request: Box::new(again) });
    assert_eq!(answer.unwrap_err().code, RefusalCode::NotAllowed);
}

#[test]
fn a_rollback_to_a_node_that_has_left_is_refused() {
    let (mut a, _) = two_nodes();
    up(&mut a, request("v1", "services: {web: {nodes: [{name: n2}]}}")).unwrap();
    up(&mut a, request("v2", "services: {web: {nodes: [{name: n1}]}}")).unwrap();
    a.request(Request::RemoveNode { node: "n2".parse().unwrap(), how: crate::input::Departing::forced(true) }).unwrap();
    assert!(roll_back(&mut a, Some(1), &[]).unwrap_err().message.contains("`n2`"));
}

#[test]
fn of_two_concurrent_revisions_one_wins_whole() {
    let (mut a, mut b) = two_nodes();
    let app = |one: &str, two: &str, third: &str| {
        let up = request(
            "v1",
            &format!("services: {{one: {{args: [{one}]}}, two: {{args: [{two}]}}, {third}: {{args: [{third}]}}}}"),
        );
        Up { remove: [name("shop-x")].into(), ..up }
    };
    up(&mut a, app("old", "old", "x")).unwrap();
    exchange(&mut a, &mut b);
    up(&mut a, app("a", "old", "y")).unwrap();
    up(&mut b, app("old", "b", "x")).unwrap();
    for _ in 0..20 {
        exchange(&mut a, &mut b);
        a.wait(Duration::from_millis(200));
        b.wait(Duration::from_millis(200));
    }
    let winner = a.engine.view().apps.all[&"shop".parse().unwrap()].current.revision.author_name.clone();
    let expected = if winner == "n1" { ["a", "old", "y"] } else { ["old", "b", "x"] };
    assert_eq!([programs(&a), programs(&b)], [expected; 2]);
    assert!(outcomes(&b).contains(&AppOutcome::Superseded));
}

#[test]
fn a_route_moves_between_parts_but_two_parts_cannot_share_one() {
    let routed = "{ports: [{name: http}], routes: [{host: shop.test, tls: off}]}";
    let app = |a: &str, b: &str| request("v1", &format!("services: {{a: {a}, b: {b}}}"));
    let mut node = Node::founder();
    let mut both = app(routed, "{}");
    both.parts[1] = app("{}", routed).parts.remove(1);
    assert!(up(&mut node, both.clone()).is_err());
    up(&mut node, app(routed, "{}")).unwrap();
    assert!(up(&mut node, both).is_err());
    up(&mut node, app("{}", routed)).unwrap();
    assert_eq!(node.engine.view().routes[0].service, Some(name("shop-b")));
    up(&mut node, app("{}", "{}")).unwrap();
    node.deploy("{name: other, tag: v1, ports: [{name: http}], routes: [{host: shop.test, tls: off}]}").unwrap();
    assert!(roll_back(&mut node, Some(1), &[]).unwrap_err().message.contains("`other` has it"));
}
