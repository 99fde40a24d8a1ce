//! Tests of what a failed revision leaves unchanged.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use narun_blobs_core::event::BlobEvent;
use narun_core::ids::{RunId, SecretName};
use narun_core::image::Image;
use narun_core::inspection::Collision;
use narun_core::oci::{Config, Container, Digest, Layer};
use narun_core::plan::ProcessEvent;
use narun_core::platform::Platform;
use narun_core::release::Blob;
use narun_crdt::app::Stamp;
use narun_crdt::secret::Sealing;

use super::tests::{changes, outcomes, request, roll_back, up};
use super::view::AppOutcome;
use super::{AppRollback, Sent, Up};
use crate::effect::{Effect, Response};
use crate::input::{FilesEvent, Input, NewSecret, Request, SealedSecret, SecretEvent};
use crate::solo_cluster::{SoloCluster, name};
use crate::tests::{BINARY, Node};

/// A cluster whose programs are named by their last argument, followed by the value of their secret. Those with `bad`
/// in that name fail, and those with `slow` keep a command running. A ciphertext is the value itself.
struct Shop {
    cluster: SoloCluster,
    running: BTreeMap<RunId, String>,
    /// Whether ports refuse connections, and health checks fail.
    is_deaf: bool,
    collision: Option<Collision>,
}

fn key() -> SecretName {
    SecretName::new("shop.K").unwrap()
}

impl Shop {
    fn new() -> Self {
        Self { cluster: SoloCluster::new(Node::founder()), running: BTreeMap::new(), is_deaf: false, collision: None }
    }

    /// Returns what has started, and what has stopped with a `-` before it.
    fn run_for(&mut self, seconds: u64) -> Vec<String> {
        let (cluster, mut events) = (&mut self.cluster, Vec::new());
        for _ in 0..seconds * 4 {
            cluster.wait(Duration::from_millis(250));
            let checked = |run, error| Input::Process(ProcessEvent::Checked { run, error });
            let inputs = cluster.node.take(|effect| match effect {
                Effect::Check(plan) => {
                    let is_failing = self.is_deaf && plan.probe().is_some();
                    Some(checked(plan.run, is_failing.then(|| "importing".to_owned())))
                }
                Effect::Probe(probe) => Some(checked(probe.name, self.is_deaf.then(|| "refused".to_owned()))),
                Effect::Inspect(it) => {
                    Some(Input::Files(FilesEvent::Inspected { run: it.run, found: self.collision.clone() }))
                }
                Effect::Seal(sealing) => {
                    let Sealing { name, id, new_version: version, sealed, readers, .. } = Sealing::clone(sealing);
                    let readers = readers.into_iter().map(|(reader, _)| reader).collect();
                    Some(Input::Secret(SecretEvent::Sealed { name, id, version, readers, sealed }))
                }
                _ => None,
            });
            inputs.into_iter().for_each(|input| cluster.node.input(input));
            for (run, _) in std::mem::take(&mut cluster.signals) {
                events.extend(self.running.remove(&run).map(|word| format!("-{word}")));
                cluster.end(run, 0);
            }
            for plan in std::mem::take(&mut cluster.launched).into_iter().filter(|plan| !plan.is_proxy()) {
                let mut word = plan.instead.last().or(plan.args.last()).cloned().unwrap_or_default();
                word.extend(plan.secrets.iter().map(|it| format!(" {}", String::from_utf8_lossy(&it.sealed))));
                match () {
                    () if word.contains("bad") => cluster.end(plan.run, 3),
                    () if !plan.instead.is_empty() && !word.contains("slow") => cluster.end(plan.run, 0),
                    () => drop(self.running.insert(plan.run, word.clone())),
                }
                events.push(word);
            }
        }
        assert_eq!(cluster.node.engine.view().overlooked, 0);
        events.dedup();
        events
    }

    fn run(&mut self) -> Vec<String> {
        self.run_for(45)
    }

    fn sealed(&mut self, value: &str) -> Box<SealedSecret> {
        let new = NewSecret::unchanged(key());
        let answer = self.cluster.node.request(Request::SealFor(Box::new(new.clone())));
        let Ok(Response::ToSeal { version, readers, .. }) = answer else { panic!("{answer:?}") };
        let readers = readers.into_iter().map(|(reader, _)| reader).collect();
        Box::new(SealedSecret { new, version, readers, sealed: value.into() })
    }

    /// Deploys with a new value, or without the file, and agrees to remove any part.
    fn up(&mut self, tag: &str, fields: &str, value: Option<&str>) -> Vec<String> {
        let sent = value.map(|value| {
            let sealed = self.sealed(value);
            let answer = self.cluster.node.request(Request::StageSecret { sealed, checkout: None });
            let Ok(Response::SecretStaged(pin)) = answer else { panic!("{answer:?}") };
            (key(), pin.map_or(Sent::Current, Sent::Staged))
        });
        let remove = self.cluster.node.engine.view().services.iter().map(|it| it.name.clone()).collect();
        changes(up(&mut self.cluster.node, Up { secrets: sent.into_iter().collect(), remove, ..request(tag, fields) }))
    }

    fn deploy(&mut self, tag: &str, fields: &str, value: Option<&str>) -> Vec<String> {
        self.up(tag, fields, value);
        self.run()
    }

    /// Deploys `web`, and version `db` of a database image with a health check.
    fn deploy_database(&mut self, db: u8) -> Vec<String> {
        let layer = Layer { blob: Blob { hash: BINARY, size: 100 }, diff_id: Digest([db; 32]) };
        let config = Config { cmd: vec![format!("db-{db}")], ..Config::default() };
        let container = Container::new("db:1".parse().unwrap(), Digest([db; 32]), vec![layer], config).unwrap();
        for blob in container.blobs() {
            self.cluster.node.input(Input::Blob(BlobEvent::Stored(blob.hash, blob.size)));
        }
        let part = format!(
            "image: 'db:1', args: [serve, db-{db}], volumes: [{{name: v, path: /v}}], health: {{exec: {{command: [ping]}}}}"
        );
        let mut new = request("v1", &format!("services: {{web: {{args: [web]}}, db: {{{part}}}}}"));
        for part in new.parts.iter_mut().filter(|part| part.spec.container.image.is_some()) {
            part.images = vec![Image::of_container(Platform::new("linux", "amd64"), container.clone())];
        }
        up(&mut self.cluster.node, new).unwrap();
        self.run_for(200).into_iter().filter(|word| word.contains("db")).collect()
    }

    fn current_value(&self) -> String {
        String::from_utf8_lossy(&self.cluster.node.engine.cluster.secrets.all()[&key()].sealed).into_owned()
    }

    fn restart(&mut self, service: &str) -> Vec<String> {
        self.cluster.node.request(Request::Restart { service: name(service) }).unwrap();
        self.run()
    }

    fn roll_back_with_secrets(&mut self, revision: u32) -> Vec<String> {
        let (app, revision, remove) = ("shop".parse().unwrap(), Some(revision), Default::default());
        let rollback = AppRollback { app, revision, remove, with_secrets: true, stamp: None, dry_run: false };
        self.cluster.node.request(Request::RollBackApp(Box::new(rollback))).unwrap();
        self.run()
    }

    fn outcomes(&self) -> Vec<&'static str> {
        let word = |outcome| match outcome {
            AppOutcome::RollingOut => "rolling-out",
            AppOutcome::Healthy => "healthy",
            AppOutcome::Failed(_) => "failed",
            AppOutcome::RolledBack(_) => "rolled-back",
            AppOutcome::Replaced | AppOutcome::Superseded => "replaced",
        };
        outcomes(&self.cluster.node).into_iter().map(word).collect()
    }

    /// The hosts of the routes in force, each with its service.
    fn routes(&self) -> Vec<String> {
        let traffic = &self.cluster.node.engine.cluster.traffic;
        let won = traffic.declared().filter(|(spec, route)| traffic.serves(&spec.name, route));
        won.map(|(spec, route)| format!("{} {}", route.host, spec.name)).collect()
    }
}

const MIGRATED: &str = "preDeploy: [migrate, migrate-VERSION], services: {
    web: {args: [web-VERSION], env: {K: {secret: shop.K}}}, db: {args: [db], source: db}}";

fn migrated() -> Shop {
    let mut shop = Shop::new();
    assert_eq!(shop.deploy("v1", MIGRATED, Some("one")).len(), 3);
    shop
}

#[test]
fn a_new_value_runs_pre_deploy_and_becomes_current_only_with_a_healthy_revision() {
    let mut shop = migrated();
    assert_eq!(shop.deploy("v1", MIGRATED, Some("bad")), ["migrate-v1 bad"]);
    assert_eq!((shop.outcomes(), shop.current_value()), (vec!["healthy", "rolled-back", "healthy"], "one".into()));
    assert_eq!(shop.restart("shop-web"), ["-web-v1 one", "web-v1 one"]);

    assert_eq!(shop.deploy("v1", MIGRATED, Some("two")), ["migrate-v1 two", "-web-v1 one", "web-v1 two"]);
    assert_eq!((shop.current_value(), shop.up("v1", MIGRATED, None)), ("two".into(), vec![]));
}

#[test]
fn an_instance_that_restarts_during_the_migration_gets_the_old_value() {
    let mut shop = migrated();
    assert_eq!(shop.deploy("v1", MIGRATED, Some("slow")), ["migrate-v1 slow"]);
    let run = *shop.running.iter().find(|(_, word)| word.starts_with("web")).unwrap().0;
    shop.cluster.end(run, 1);
    assert_eq!((shop.run(), shop.current_value()), (vec!["web-v1 one".to_owned()], "one".into()));
}

#[test]
fn a_value_that_is_set_during_a_rollout_prevails() {
    let mut shop = migrated();
    shop.up("v1", MIGRATED, Some("two"));
    let sealed = shop.sealed("three");
    shop.cluster.node.request(Request::PutSecret(sealed)).unwrap();
    assert_eq!(shop.run().last().unwrap(), "web-v1 three");
    assert_eq!((shop.outcomes(), shop.current_value()), (vec!["healthy"; 2], "three".into()));
}

#[test]
fn a_service_that_restarts_for_its_secrets_restarts_once() {
    let (mut shop, app) =
        (Shop::new(), "services: {web: {args: [web], env: {K: {secret: shop.K}}, onChange: restart}}");
    shop.deploy("v1", app, Some("one"));
    assert_eq!(shop.deploy("v1", app, Some("two")), ["-web one", "web two"]);
}

#[test]
fn a_rollback_restores_values_only_on_request_and_runs_no_pre_deploy() {
    let mut shop = migrated();
    shop.deploy("v2", MIGRATED, Some("two"));
    roll_back(&mut shop.cluster.node, Some(1), &[]).unwrap();
    assert_eq!(shop.run(), ["-web-v2 two", "web-v1 two"]);
    assert_eq!(shop.roll_back_with_secrets(1), ["-web-v1 two", "web-v1 one"]);
    assert_eq!((shop.current_value(), shop.up("v1", MIGRATED, None)), ("one".into(), vec![]));
}

#[test]
fn a_rollback_to_a_rollback_restores_the_values_that_it_ran() {
    let mut shop = migrated();
    shop.deploy("v2", MIGRATED, Some("two"));
    roll_back(&mut shop.cluster.node, Some(1), &[]).unwrap();
    assert_eq!(shop.run(), ["-web-v2 two", "web-v1 two"]);
    shop.deploy("v3", MIGRATED, Some("three"));
    assert_eq!(shop.roll_back_with_secrets(3), ["-web-v3 three", "web-v1 two"]);
}

#[test]
fn instances_that_outlast_a_failed_deploy_get_a_new_value_with_the_next_up() {
    let mut shop = migrated();
    let sealed = shop.sealed("two");
    shop.cluster.node.request(Request::PutSecret(sealed)).unwrap();
    assert_eq!(shop.deploy("bad", MIGRATED, None), ["migrate-bad two"]);
    assert_eq!(shop.deploy("v1", MIGRATED, None).last().unwrap(), "web-v1 two");
}

#[test]
fn staged_values_are_deleted_with_their_secret_and_after_a_day() {
    let mut shop = migrated();
    let staged = |shop: &Shop| shop.cluster.node.engine.cluster.secrets.staged(&key()).count();
    shop.deploy("v2", MIGRATED, Some("two"));
    shop.deploy("v3", MIGRATED, Some("bad"));
    assert_eq!(staged(&shop), 2);
    shop.cluster.node.jump(Duration::from_secs(2 * 86_400));
    // A retained revision still pins the second one.
    assert_eq!(staged(&shop), 1);
    shop.cluster.node.request(Request::DeleteSecret { name: key(), force: true }).unwrap();
    assert_eq!(staged(&shop), 0);
}

#[test]
fn a_failure_returns_to_what_ran_although_that_revision_has_not_completed() {
    let app =
        "preDeploy: [migrate, migrate-VERSION], services: {web: {args: [web-VERSION], env: {K: {secret: shop.K}}},
        far: {args: [far-VERSION], source: far, constraints: {labels: {zone: ZONE}}}}";
    let mut shop = Shop::new();
    shop.deploy("v1", &app.replace(", constraints: {labels: {zone: ZONE}}", ""), Some("one"));
    assert!(shop.deploy("hotfix", app, Some("two")).contains(&"web-hotfix two".to_owned()));
    let events = shop.deploy("bad", app, Some("three"));
    assert!(!events.iter().any(|event| event.contains("web")), "{events:?}");
    assert_eq!(shop.outcomes(), ["healthy", "replaced", "rolled-back", "healthy"]);
    assert_eq!(shop.restart("shop-web"), ["-web-hotfix two", "web-hotfix two"]);
}

#[test]
fn all_parts_get_a_staged_value_again_that_a_rollback_has_left_to_some() {
    let app = "services: {web: {args: [web-VERSION], env: {K: {secret: shop.K}}},
        far: {args: [far-VERSION], source: far, env: {K: {secret: shop.K}}, constraints: {labels: {zone: ZONE}}}}";
    let anywhere = app.replace(", constraints: {labels: {zone: ZONE}}", "");
    let mut shop = Shop::new();
    shop.deploy("v1", &anywhere, Some("one"));
    shop.deploy("v2", app, Some("two"));
    shop.deploy("bad", app, Some("three"));
    let running = |shop: &Shop| shop.running.values().cloned().collect::<BTreeSet<_>>();
    assert_eq!(running(&shop), ["far-v1 one", "web-v2 two"].map(String::from).into());
    shop.deploy("v3", &anywhere, None);
    assert_eq!(running(&shop), ["far-v3 two", "web-v3 two"].map(String::from).into());
    assert_eq!(shop.current_value(), "two");
}

fn routed(key: &str, host: &str, more: &str) -> String {
    let routes = format!("routes: [{{host: {host}, tls: off}}]");
    format!("services: {{{key}: {{args: [{key}-VERSION], ports: [{{name: http}}], {routes}, {more}}}}}")
}

/// A cluster with the routed part `web`, whose port accepts connections at once.
fn served(more: &str) -> Shop {
    let mut shop = Shop::new();
    assert_eq!(shop.deploy("v1", &routed("web", "a.test", more), None), ["web-v1"]);
    assert_eq!(shop.outcomes(), ["healthy"]);
    shop
}

#[test]
fn a_routed_part_starts_first_unless_it_has_an_order_or_would_collide() {
    let lock = Some(Collision::Lock("LOCK".to_owned()));
    for (more, collision, starts_first) in [("", None, true), ("order: stop-first", None, false), ("", lock, false)] {
        let mut shop = served(more);
        shop.collision.clone_from(&collision);
        shop.run();
        let answer = up(&mut shop.cluster.node, request("v2", &routed("web", "a.test", more)));
        let Ok(Response::AppRevised(revised)) = answer else { panic!("{answer:?}") };
        assert_eq!(revised.parts[0].notes.iter().any(|note| note.contains("LOCK")), collision.is_some());
        assert_eq!(shop.run(), if starts_first { ["web-v2", "-web-v1"] } else { ["-web-v1", "web-v2"] }, "{more}");
    }
}

#[test]
fn a_removed_part_and_its_route_stay_until_the_revision_is_healthy() {
    let mut shop = served("");
    assert_eq!(shop.deploy("bad", &routed("site", "a.test", ""), None), ["site-bad"]);
    assert_eq!(shop.routes(), ["a.test shop-web"]);

    shop.is_deaf = true;
    assert_eq!(shop.deploy("v2", &routed("site", "a.test", ""), None), ["site-v2"]);
    assert_eq!(shop.routes(), ["a.test shop-web"]);
    assert!(shop.cluster.node.problems().iter().all(|it| it.code != crate::view::ProblemCode::RouteConflict));
    shop.is_deaf = false;
    assert_eq!((shop.run(), shop.routes()), (vec!["-web-v1".to_owned()], vec!["a.test shop-site".to_owned()]));
}

#[test]
fn a_part_that_is_removed_before_its_migration_has_ended_does_not_start() {
    let mut shop = migrated();
    let extended = MIGRATED.replace("db: {", "extra: {args: [extra-VERSION]}, db: {");
    shop.up("slow", &extended, None);
    assert_eq!(shop.run_for(2), ["migrate-slow one"]);
    assert!(!shop.deploy("v1", MIGRATED, None).contains(&"extra-slow".to_owned()));
    assert!(shop.cluster.node.engine.cluster.services.get(&name("shop-extra")).is_none());
}

#[test]
fn stopping_a_part_ends_its_migration_and_fails_the_revision() {
    let mut shop = migrated();
    assert_eq!(shop.deploy("slow", MIGRATED, None), ["migrate-slow one"]);
    shop.cluster.node.request(Request::Stop { service: name("shop-web") }).unwrap();
    // The command exits with 0 on its stop signal.
    assert!(shop.run().contains(&"-migrate-slow one".to_owned()));
    assert_eq!(shop.outcomes(), ["healthy", "failed"]);
    shop.cluster.node.request(Request::Start { service: name("shop-web") }).unwrap();
    assert_eq!(shop.run(), ["web-v1 one"]);
    assert_eq!(shop.outcomes(), ["healthy", "rolled-back", "healthy"]);
}

#[test]
fn a_rollout_fails_when_one_of_its_parts_is_deleted() {
    let mut shop = served("");
    shop.is_deaf = true;
    shop.deploy("v2", &routed("web", "a.test", ""), None);
    shop.cluster.node.request(Request::Delete { service: name("shop-web"), keep_data: false }).unwrap();
    shop.run();
    assert_eq!(shop.outcomes(), ["healthy", "failed"]);
}

#[test]
fn a_part_keeps_its_former_host_until_the_revision_is_healthy() {
    let mut shop = served("");
    shop.is_deaf = true;
    shop.deploy("v2", &routed("web", "b.test", ""), None);
    assert_eq!(shop.routes(), ["b.test shop-web", "a.test shop-web"]);
    shop.is_deaf = false;
    shop.run();
    assert_eq!(shop.routes(), ["b.test shop-web"]);
}

#[test]
fn a_failure_does_not_start_the_parts_of_an_earlier_revision_whose_migration_has_not_ended() {
    let file = |more: &str| {
        let web = "web: {args: [web-VERSION], dependsOn: [queue]}, queue: {args: [queue-VERSION], source: queue}";
        format!("preDeploy: [migrate, migrate-VERSION], services: {{{web}, {more}}}")
    };
    let mut shop = Shop::new();
    shop.deploy("v1", &file("old: {args: [old-VERSION]}"), None);
    shop.up("slow", &file("new: {args: [new-VERSION]}"), None);
    assert_eq!(shop.run_for(10), ["-queue-v1", "queue-slow", "migrate-slow"]);
    shop.up("bad", &file("new: {args: [new-VERSION]}"), None);
    shop.run();
    let running: Vec<&str> = shop.running.values().map(String::as_str).filter(|it| *it != "migrate-slow").collect();
    assert_eq!(BTreeSet::from_iter(running), ["old-v1", "queue-slow", "web-v1"].into());
    let view = shop.cluster.node.engine.view();
    assert!(view.apps.all.values().all(|app| app.current.revision.notes.concat().contains("`shop-web`")));
}

#[test]
fn a_failure_undoes_the_parts_that_an_earlier_revision_had_changed_but_not_started() {
    let file = |migration: &str, web: &str, late: &str| {
        let late =
            format!("late: {{args: [late-{late}], source: late, dependsOn: [queue], health: {{tcp: {{port: 1}}}}}}");
        let parts = format!("web: {{args: [web-{web}]}}, queue: {{args: [queue-VERSION], source: queue}}, {late}");
        format!("preDeploy: [migrate, migrate-{migration}], services: {{{parts}}}")
    };
    // The second request replaces the migration, or lets it finish.
    for migration in ["fixed", "slow"] {
        let mut shop = Shop::new();
        shop.deploy("v1", &file("v1", "v1", "v1"), None);
        shop.up("v2", &file("slow", "v2", "v2"), None);
        assert_eq!(shop.run_for(10), ["migrate-slow"]);
        shop.up("v2", &file(migration, "v2", "v3"), None);
        shop.is_deaf = true;
        let (run, _) = shop.running.extract_if(.., |_, word| word == "migrate-slow").next().unwrap();
        shop.cluster.end(run, 0);
        assert!(shop.run_for(10).contains(&"queue-v2".to_owned()));
        assert!((0..600).any(|_| {
            shop.run_for(1);
            shop.outcomes().contains(&"rolled-back")
        }));
        shop.is_deaf = false;
        shop.run();
        let running: BTreeSet<&str> = shop.running.values().map(String::as_str).collect();
        assert_eq!(running, ["late-v1", "queue-v1", "web-v1"].into(), "{migration}");
    }
}

#[test]
fn a_failure_does_not_start_an_added_part_with_a_volume_before_its_migration() {
    let file = |more: &str| {
        let web = "web: {args: [web-VERSION], dependsOn: [queue]}, queue: {args: [queue-VERSION], source: queue}";
        format!("preDeploy: [migrate, migrate-VERSION], services: {{{web}, {more}}}")
    };
    let added = file("new: {args: [new-VERSION], volumes: [{name: v, path: v}]}");
    let mut shop = Shop::new();
    shop.deploy("v1", &file(""), None);
    shop.up("slow", &added, None);
    assert_eq!(shop.run_for(10), ["-queue-v1", "queue-slow", "migrate-slow"]);
    shop.up("bad", &added, None);
    shop.run();
    let running: Vec<&str> = shop.running.values().map(String::as_str).filter(|it| *it != "migrate-slow").collect();
    assert_eq!(BTreeSet::from_iter(running), ["queue-slow", "web-v1"].into());
}

#[test]
fn a_failure_returns_the_former_part_if_the_migration_of_a_rename_has_not_ended() {
    let file = |key: &str, more: &str| {
        let web = "web: {args: [web-VERSION], dependsOn: [queue]}, queue: {args: [queue-VERSION], source: queue}";
        let part = format!("{key}: {{args: [{key}-VERSION], volumes: [{{name: v, path: v}}], {more}}}");
        format!("preDeploy: [migrate, migrate-VERSION], services: {{{web}, {part}}}")
    };
    let mut shop = Shop::new();
    shop.deploy("v1", &file("old", ""), None);
    shop.up("slow", &file("new", "renamedFrom: old"), None);
    shop.run_for(10);
    shop.up("bad", &file("new", "renamedFrom: old"), None);
    shop.run();
    let view = shop.cluster.node.engine.view();
    let tags: Vec<_> = view.services.iter().map(|it| format!("{} {}", it.name, it.current.spec.tag)).collect();
    assert_eq!(tags, ["shop-old v1", "shop-queue slow", "shop-web v1"]);
}

#[test]
fn a_failure_leaves_a_removed_part_at_the_incomplete_revision_that_it_ran() {
    let file = |more: &str| {
        let web = "web: {args: [web-VERSION], dependsOn: [queue]}, queue: {args: [queue-VERSION], source: queue}";
        format!("preDeploy: [migrate, migrate-VERSION], services: {{{web}, {more}}}")
    };
    let old = file("old: {args: [old-VERSION], source: old}").replace("dependsOn: [queue]", "dependsOn: [queue, old]");
    let mut shop = Shop::new();
    shop.deploy("v1", &old, None);
    shop.up("slow", &old, None);
    assert!(shop.run_for(10).contains(&"old-slow".to_owned()));
    shop.up("slow", &file(""), None);
    shop.run_for(2);
    shop.up("bad", &file(""), None);
    shop.run();
    let running: Vec<&str> = shop.running.values().map(String::as_str).filter(|it| *it != "migrate-slow").collect();
    assert_eq!(BTreeSet::from_iter(running), ["old-slow", "queue-slow", "web-v1"].into());
}

#[test]
fn a_route_keeps_its_settings_until_an_instance_of_the_new_revision_is_ready() {
    let limited = routed("web", "a.test", "").replace("tls: off", "tls: off, maxBodyMB: 1");
    let mut shop = served("");
    shop.cluster.node.engine.cluster.config.proxy.facts.http = Some(([127, 0, 0, 1], 80).into());
    let limit = |shop: &Shop| shop.cluster.node.engine.cluster.proxy_table().routes[0].body_bytes_max;

    shop.is_deaf = true;
    shop.deploy("v2", &limited, None);
    assert_eq!(limit(&shop), None);
    shop.is_deaf = false;
    shop.run();
    assert!(limit(&shop).is_some());
}

#[test]
fn an_up_that_only_restarts_a_routed_part_fails_with_the_new_instance() {
    let file = routed("web", "a.test", "env: {K: {secret: shop.K}}");
    let mut shop = Shop::new();
    shop.deploy("v1", &file, Some("one"));
    let sealed = shop.sealed("bad");
    shop.cluster.node.request(Request::PutSecret(sealed)).unwrap();
    assert_eq!(shop.deploy("v1", &file, None), ["web-v1 bad"]);
    let view = shop.cluster.node.engine.view();
    assert!(view.apps.all.values().all(|app| app.current.revision.notes[0].contains("`shop.K`")));
    assert_eq!(shop.outcomes(), ["healthy", "rolled-back", "healthy"]);
}

#[test]
fn a_passing_health_check_does_not_replace_an_instance_while_the_routed_port_is_closed() {
    let health = "health: {exec: {command: [check]}}";
    let mut shop = served(health);
    shop.is_deaf = true;
    assert!(!shop.deploy("v2", &routed("web", "a.test", health), None).contains(&"-web-v1".to_owned()));
    assert_eq!(shop.outcomes(), ["healthy", "rolled-back", "healthy"]);
}

#[test]
fn a_first_revision_fails_as_soon_as_an_update_and_stays_failed() {
    let (mut shop, app) = (Shop::new(), routed("web", "a.test", "health: {http: {}}"));
    shop.is_deaf = true;
    shop.up("v1", &app, None);
    shop.run_for(35);
    assert_eq!(shop.outcomes(), ["failed"]);
    shop.is_deaf = false;
    shop.deploy("v2", &app, None);
    assert_eq!(shop.outcomes(), ["failed", "healthy"]);
}

#[test]
fn a_repeated_request_gets_its_revision_even_after_the_rollback() {
    let mut shop = migrated();
    let mut ids = Vec::new();
    for _ in 0..2 {
        let answer = up(&mut shop.cluster.node, Up { stamp: Some(Stamp(7)), ..request("bad", MIGRATED) });
        let Ok(Response::AppRevised(revised)) = answer else { panic!("{answer:?}") };
        ids.push(revised.id);
        shop.run();
    }
    assert_eq!((ids[0], shop.outcomes()), (ids[1], vec!["healthy", "rolled-back", "healthy"]));
}

#[test]
fn neither_a_rollback_nor_another_up_interrupts_the_first_import_of_an_added_database() {
    let mut shop = Shop::new();
    shop.deploy("v1", "services: {web: {args: [web]}}", None);
    shop.is_deaf = true;
    assert_eq!(shop.deploy_database(1), ["db-1"]);
    assert_eq!(shop.deploy_database(1), [""; 0]);
    shop.is_deaf = false;
    assert_eq!((shop.run(), shop.outcomes()[0]), (Vec::new(), "healthy"));
}

#[test]
fn a_database_whose_upgrade_outlasts_its_check_is_not_downgraded() {
    let mut shop = Shop::new();
    assert_eq!(shop.deploy_database(1), ["db-1"]);
    shop.is_deaf = true;
    assert_eq!(shop.deploy_database(2), ["-db-1", "db-2"]);
    shop.is_deaf = false;
    assert_eq!((shop.run(), shop.outcomes()[0]), (Vec::new(), "healthy"));
}
