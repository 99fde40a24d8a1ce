//! Rollouts of apps whose nodes die or are cut off.

use narun_core::ids::AppName;
use narun_engine::apps::view::AppOutcome;
use narun_engine::apps::{NewPart, Up};
use narun_engine::input::Request;
use narun_spec::inherit::Given;

use super::*;
use crate::program::mark_in;

const CRASHES: Program = Program::Ends { code: 3, after_ms: 100 };

/// Deploys a database that never changes, a web service that depends on it, a worker, and perhaps a fourth part.
async fn up(world: &mut World, host: usize, tag: &str, worker: Program, has_extra: bool) {
    let of = |name: &str, mark: &str, count| Deployment::new(&format!("shop-{name}"), mark, anywhere(count));
    let pre_deploy = Some(Program::Ends { code: 0, after_ms: 400 });
    let mut all = vec![
        ("db", of("db", "db", 1)),
        ("web", Deployment { pre_deploy, ..of("web", tag, 2).healthy_within(3) }),
        ("worker", of("worker", tag, 1).program(worker)),
    ];
    all.extend(has_extra.then(|| ("extra", of("extra", tag, 1))));
    let mut parts = Vec::new();
    for (name, deployment) in all {
        world.hosts[host].shelf.import(deployment.blob, deployment.size).await;
        parts.push(NewPart {
            name: service_name(name),
            spec: deployment.spec(),
            images: vec![deployment.image()],
            files: Vec::new(),
            depends_on: (name == "web").then(|| service_name("db")).into_iter().collect(),
            has_pre_deploy: name == "web",
            stopped: false,
            given: Given { place: false, replicas: true, mode: true, by_file: true },
        });
    }
    let (app, tag, remove) = (AppName::new("shop").unwrap(), tag.to_owned(), [service_name("shop-extra")].into());
    let up = Up {
        app,
        tag,
        commit: None,
        message: None,
        stamp: None,
        parts,
        secrets: Default::default(),
        remove,
        allows_empty_volumes: false,
        dry_run: false,
    };
    world.ask(host, Request::Up(Box::new(up))).await.expect("a response").expect("the app is valid");
}

/// The outcome of the newest revision with this tag.
fn outcome(world: &World, host: usize, tag: &str) -> Option<AppOutcome> {
    let view = world.view(host);
    let mut history = view.apps.all.get(&"shop".parse().unwrap())?.history.iter();
    history.find(|one| one.revision.tag == tag).map(|one| one.outcome.clone())
}

/// The marks of the instances, except the database's.
fn marks(world: &World) -> Vec<String> {
    let living = world.hosts.iter().flat_map(|host| host.keeper.living()).filter(|kept| kept.plan.instead.is_empty());
    living.map(|kept| mark_in(&kept.plan.args)).filter(|mark| mark != "db").collect()
}

/// Waits until a release without the fourth part is healthy on every node, and no other code runs.
async fn until_only(world: &mut World, tag: &str) {
    let runs_only = |world: &World| {
        let outcomes: Vec<_> = world.up().into_iter().map(|host| outcome(world, host, tag)).collect();
        let is_healthy = outcomes.iter().all(|outcome| *outcome == Some(AppOutcome::Healthy));
        let marks = marks(world);
        let has_three_parts = world.up().into_iter().all(|host| world.view(host).services.len() == 3);
        if is_healthy && has_three_parts && marks == [tag; 3] {
            Ok(())
        } else {
            Err(format!("{outcomes:?}, and {marks:?} run"))
        }
    };
    world.until(REST, "one release runs", runs_only).await;
}

#[test]
fn a_bad_release_is_rolled_back_although_its_node_has_died() {
    scenario_with_ledger("a_bad_release_is_rolled_back", 3, |mut world| async move {
        up(&mut world, 0, "good", Program::Runs, false).await;
        until_only(&mut world, "good").await;
        up(&mut world, 2, "bad", CRASHES, true).await;
        let has_started = |world: &World| marks(world).contains(&"bad".into()).then_some(()).ok_or_else(String::new);
        world.until(REST, "the bad release runs", has_started).await;
        world.kill(2).await;
        until_only(&mut world, "good").await;
        assert!(matches!(outcome(&world, 0, "bad"), Some(AppOutcome::RolledBack(_))));
    });
}

#[test]
fn of_two_releases_during_a_partition_one_wins_whole() {
    scenario_with_ledger("of_two_releases", 3, |mut world| async move {
        up(&mut world, 0, "first", Program::Runs, false).await;
        until_only(&mut world, "first").await;
        split(&world, &[2]);
        world.run_for(Duration::from_secs(15)).await;
        // This side has no ledger, and so cannot roll out. The side with more changes wins.
        up(&mut world, 2, "loser", Program::Runs, true).await;
        for tag in ["second", "winner"] {
            up(&mut world, 0, tag, Program::Runs, false).await;
            world.run_for(Duration::from_secs(15)).await;
        }
        world.heal(&[]).await;
        let is_known = |world: &World| outcome(world, 1, "loser").map(drop).ok_or_else(String::new);
        world.until(REST, "the other side's release arrives", is_known).await;
        until_only(&mut world, "winner").await;
        assert_eq!(outcome(&world, 1, "loser"), Some(AppOutcome::Superseded));
    });
}

#[test]
fn a_mix_of_two_releases_is_caught() {
    assert_caught(Bug::PartsNotRepaired, of_two_releases_during_a_partition_one_wins_whole, "one release runs");
}
