//! Backups of the whole cluster.

use std::collections::BTreeSet;

use serde_json::json;

use narun_core::ids::{NodeName, SecretName, TargetName};
use narun_core::secret_value::SecretValue;
use narun_crdt::access::{Grant, Right};
use narun_crdt::configuration::{Configuration, Entry, Item};
use narun_crdt::notification::{self, Format};
use narun_crdt::target::{Backup, Location, RunState, secret_of};
use narun_crdt::traffic::ApiRoute;
use narun_engine::backups::restore::{Action, plan};
use narun_engine::input::{NewSecret, NewToken, Request, SealedSecret};
use narun_engine::settings::{self, Setting};
use narun_engine::{backups, notifications};
use narun_export::choice::{choose, plan_volumes};

use super::*;
use crate::buckets::Outage;
use crate::files::sealed_for;
use crate::operations::anywhere;

async fn accepted(world: &mut World, request: Request) -> Response {
    world
        .ask(0, request.clone())
        .await
        .expect("the node runs")
        .unwrap_or_else(|refusal| panic!("{request:?}: {refusal}"))
}

async fn seal(world: &mut World, name: SecretName) -> SealedSecret {
    let new = NewSecret::unchanged(name);
    let Response::ToSeal { version, readers, .. } = accepted(world, Request::SealFor(Box::new(new.clone()))).await
    else {
        panic!("a node has not named the readers of a secret");
    };
    let sealed = sealed_for(&readers, "value");
    SealedSecret { new, version, sealed, readers: readers.into_iter().map(|(reader, _)| reader).collect() }
}

fn of_targets(request: backups::Request) -> Request {
    Request::BackupTargets(Box::new(request))
}

async fn add_target(world: &mut World, bucket: &str) {
    let (name, location) =
        (TargetName::new(bucket).unwrap(), Location::parse(&format!("s3://{bucket}"), None, None).unwrap());
    let sealed = seal(world, secret_of(&name)).await;
    let sealed = Some(Box::new(backups::NewTarget { location, key_name: bucket.to_owned(), recovery: None, sealed }));
    accepted(world, of_targets(backups::Request::Put { name, may_replace: false, sealed })).await;
}

/// Waits until the last backup to `main` has ended.
async fn outcome(world: &mut World) -> RunState {
    let state =
        |world: &World| Some(world.view(0).backup_targets[&"main".parse().unwrap()].history.last.clone()?.state);
    let has_ended = |world: &World| state(world).is_some_and(|state| !state.is_open());
    let within = Duration::from_secs(300);
    world.until(within, "the backup", |world| has_ended(world).then_some(()).ok_or_else(|| "it runs".to_owned())).await;
    state(world).unwrap()
}

async fn back_up(world: &mut World) -> RunState {
    accepted(world, of_targets(backups::Request::BackUp("main".parse().unwrap()))).await;
    outcome(world).await
}

fn stored(world: &World) -> Vec<(Backup, Configuration)> {
    world.hosts[0].buckets.with_backups(&"main".parse().unwrap(), |stored| stored.clone()).ok().unwrap()
}

/// One request for each kind of configuration, which sets it or, without `is_set`, removes it.
fn configuration_requests(is_set: bool) -> Vec<Request> {
    let node = NodeName::new("n1").unwrap();
    let setting = |setting, node, text: &str| {
        let value = is_set.then(|| text.to_owned());
        Request::Settings(Box::new(settings::Request::Change { setting, node, value }))
    };
    let labels = BTreeMap::from([("zone".to_owned(), "a".to_owned())]);
    let (set, remove) =
        if is_set { (labels, BTreeSet::new()) } else { (BTreeMap::new(), labels.into_keys().collect()) };
    vec![
        setting(Setting::NotificationTitle, None, "shop"),
        setting(Setting::Slots, Some(node.clone()), "3"),
        setting(Setting::DefaultMode, None, "landlock"),
        Request::LabelNode { node, set, remove },
        Request::SetMaintenance { service: service_name("web"), page: is_set.then(|| "Back soon".to_owned()) },
        Request::SetApiRoute(is_set.then(|| ApiRoute { host: "api.test".to_owned(), is_plain: true, secret: None })),
    ]
}

#[test]
fn a_round_trip_restores_or_names_every_kind_of_configuration() {
    scenario("a_round_trip_restores_or_names_every_kind_of_configuration", 3, async |mut world| {
        let world = &mut world;
        deployed(world, 0, Deployment::new("web", "m1", anywhere(1)).routed("web.test")).await;
        for bucket in ["main", "other"] {
            add_target(world, bucket).await;
        }
        let (other, ops, expression) =
            (TargetName::new("other").unwrap(), TargetName::new("ops").unwrap(), Some("0 0 29 2 *".to_owned()));
        let schedule = backups::Request::Schedule { name: other.clone(), expression, timezone: None, keep: Some(3) };
        let (format, origin) = (Format::Webhook, "https://hooks.test".to_owned());
        let target = notification::Target { format, origin, kinds: [].into(), names: [].into(), every_seconds: None };
        let sealed = Box::new(seal(world, notifications::Request::secret_of(&ops)).await);
        let headers = seal(world, Setting::OtlpHeaders.secret().unwrap()).await;
        let (grant, ttl) = (Grant::of(Right::Read), Duration::from_secs(86_400));
        let more = [
            of_targets(schedule),
            Request::Notify(Box::new(notifications::Request::Put {
                name: ops.clone(),
                target,
                sealed,
                may_replace: false,
            })),
            Request::Settings(Box::new(settings::Request::PutSecret(headers))),
            Request::CreateToken(Box::new(NewToken { holder: "ci".into(), grant, rule: None, ttl, secret: [1; 32] })),
        ];
        for request in configuration_requests(true).into_iter().chain(more) {
            accepted(world, request).await;
        }
        assert_eq!(back_up(world).await, RunState::Complete);

        let more = [
            of_targets(backups::Request::Delete { name: other, force: false }),
            Request::Notify(Box::new(notifications::Request::Delete(ops))),
            Request::Settings(Box::new(settings::Request::Change {
                setting: Setting::OtlpHeaders,
                node: None,
                value: None,
            })),
        ];
        for request in configuration_requests(false).into_iter().chain(more) {
            accepted(world, request).await;
        }
        world.run_for(Duration::from_secs(5)).await;
        assert_eq!(back_up(world).await, RunState::Complete);

        let mut omitted = Vec::new();
        for step in plan(&stored(world)[0].1, &world.view(0), &BTreeMap::new()) {
            match step.action {
                Action::Send(request) => drop(accepted(world, request).await),
                Action::Seal(secret, value, item) => {
                    assert_ne!(value, SecretValue::default());
                    let sealed = seal(world, secret).await;
                    accepted(world, item.request(sealed)).await;
                }
                Action::Keep | Action::Unlock(_) => {}
                Action::Omit(_) => omitted.push(format!("{} {}", step.kind, step.name)),
            }
        }
        assert_eq!(omitted, ["token ci"]);
        assert_eq!(back_up(world).await, RunState::Complete);

        let items = |(_, mut configuration): (Backup, Configuration)| {
            for Entry(item) in &mut configuration.items {
                if let Some(Item::BackupTarget(_, target)) = item {
                    target.schedule.iter_mut().for_each(|timing| timing.since = Default::default());
                }
            }
            configuration.items
        };
        let [before, without, after]: [Vec<Entry>; 3] =
            stored(world).into_iter().map(items).collect::<Vec<_>>().try_into().unwrap();
        assert_eq!(before.iter().filter(|item| !without.contains(item)).count(), 9, "{without:?}");
        assert_eq!(before, after);
    });
}

/// The snapshots that a restore of the newest backup chooses for `db`, or `None` if the service would stay stopped.
fn chosen_snapshots(world: &World, newest: bool) -> Option<Vec<String>> {
    let view = world.view(0);
    let snapshots = view.snapshots.all.iter().map(|it| &it.source.snapshot).map(|it| {
        let (id, volume) = (it.id.to_string(), it.volume.to_string());
        (it.at, json!({ "id": id, "volume": volume, "node": it.node_name, "taken_at": "", "size": 0, "key": "" }))
    });
    let backups = stored(world).into_iter().map(|(it, _)| {
        let (id, snapshots) = (it.id.to_string(), it.snapshots.iter().map(ToString::to_string).collect::<Vec<_>>());
        let incomplete: Vec<_> = it.incomplete.iter().map(ToString::to_string).collect();
        let backup = json!({ "id": id, "taken_at": "", "snapshots": snapshots, "incomplete": incomplete, "omitted_secrets": [] });
        (it.at, json!({ "id": id, "backup": backup, "taken_at": "", "size": 0, "key": "" }))
    });
    let mut listed: Vec<_> = snapshots.chain(backups).collect();
    listed.sort_by_key(|(at, _)| *at);
    let listed: Vec<_> = listed.into_iter().map(|(_, it)| serde_json::from_value(it).unwrap()).collect();
    let spec = view.service("db").unwrap().current.spec.to_yaml();
    let services = [json!({ "name": "db", "spec": spec, "stopped": false, "images": [] })];
    let catalog = json!({ "format": 1, "narun": "", "at": "", "services": services, "files": [], "secrets": [] });
    let catalog = serde_json::from_value(catalog).unwrap();
    let (restores, problems) = plan_volumes(&catalog, choose(None, &listed).unwrap(), &listed, newest);
    problems.is_empty().then(|| restores.iter().map(|it| it.snapshot.id.clone()).collect())
}

#[test]
fn a_backup_reports_what_has_failed_and_expires_only_for_a_complete_one() {
    scenario("a_backup_reports_what_has_failed_and_expires_only_for_a_complete_one", 3, async |mut world| {
        let (world, main) = (&mut world, TargetName::new("main").unwrap());
        deployed(world, 0, Deployment::new("db", "m1", crate::operations::on(&[2], 1)).volume("data")).await;
        add_target(world, "main").await;
        let keep_one =
            backups::Request::Schedule { name: main.clone(), expression: None, timezone: None, keep: Some(1) };
        accepted(world, of_targets(keep_one)).await;
        at_rest(world, &[]).await;
        for _ in 0..2 {
            // The fake writer of snapshots sometimes fails.
            while back_up(world).await != RunState::Complete {}
        }
        let complete: Vec<Backup> = stored(world).into_iter().map(|(backup, _)| backup).collect();
        assert!(matches!(&complete[..], [backup] if backup.snapshots.len() == 1), "{complete:?}");
        let is_listed = |world: &World| world.view(0).snapshots.with_id(complete[0].snapshots[0]).next().is_some();
        let listed = |world: &World| is_listed(world).then_some(()).ok_or_else(|| "it is not listed".to_owned());
        world.until(Duration::from_secs(30), "the backup's snapshot", listed).await;
        let of_complete = Some(vec![complete[0].snapshots[0].to_string()]);
        assert_eq!(chosen_snapshots(world, false), of_complete);

        world.hosts[0].buckets.set_outage(main.clone(), Some(Outage::Hangs));
        accepted(world, of_targets(backups::Request::BackUp(main.clone()))).await;
        world.run_for(Duration::from_secs(1)).await;
        world.crash(0).await;
        world.hosts[0].buckets.heal();
        world.start(0).await;
        assert!(matches!(outcome(world).await, RunState::Failed(_)));

        world.kill(2).await;
        world.run_for(Duration::from_secs(30)).await;
        assert!(matches!(back_up(world).await, RunState::Failed(_)));
        let backups: Vec<Backup> = stored(world).into_iter().map(|(backup, _)| backup).collect();
        assert_eq!((&backups[0], &backups[1].incomplete), (&complete[0], &vec![service_name("db")]));
        assert_eq!([false, true].map(|newest| chosen_snapshots(world, newest)), [None, of_complete]);
    });
}

#[test]
fn a_service_that_is_deleted_during_a_backup_does_not_fail_it() {
    scenario("a_service_that_is_deleted_during_a_backup_does_not_fail_it", 3, async |mut world| {
        let world = &mut world;
        deployed(world, 0, Deployment::new("db", "m1", crate::operations::on(&[2], 1)).volume("data")).await;
        add_target(world, "main").await;
        at_rest(world, &[]).await;
        world.kill(2).await;
        accepted(world, of_targets(backups::Request::BackUp("main".parse().unwrap()))).await;
        world.run_for(Duration::from_secs(1)).await;
        assert!(stored(world).is_empty(), "the backup waits for the snapshot");
        accepted(world, Request::Delete { service: service_name("db"), keep_data: false }).await;
        assert_eq!(outcome(world).await, RunState::Complete);
        assert_eq!(stored(world)[0].0.incomplete, []);
    });
}
