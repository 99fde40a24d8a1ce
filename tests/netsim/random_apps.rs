//! Apps under faults. Operators deploy good and bad releases at different nodes, also at the same moment, and roll
//! back. `invariants::apps` and `invariants::rollouts` must hold, and a good release must become healthy once the
//! faults are healed.

use std::future::Future;
use std::panic::{UnwindSafe, catch_unwind};
use std::time::Duration;

use rand::RngExt;
use tokio::time::Instant;

use narun_engine::apps::view::AppOutcome;
use narun_engine::apps::{AppRollback, NewPart, Up};
use narun_engine::bugs::{Bug, Switch};
use narun_engine::input::Request;
use narun_spec::inherit::Given;

use crate::faults;
use crate::invariants::apps::{ONE_REVISION, PRE_DEPLOY_FIRST, parts_match, pre_deploy_is_first};
use crate::invariants::rollouts::{Rollouts, mark};
use crate::network::Mode;
use crate::operations::{Deployment, anywhere, service_name};
use crate::program::Program;
use crate::random;
use crate::random_seeds::{REST, SEED_VARIABLE, heal_all, seeds, variable};
use crate::world::{Plan, World, simulate};

/// The default number of seeds.
const SEEDS: u64 = 6;

/// How often the invariants are checked.
const STEP: Duration = Duration::from_millis(50);

/// How long the ledger may take to form, or to recover from the faults.
const LEDGER_WITHIN: Duration = Duration::from_secs(5);

/// The interval at which the last release is repeated. The faults may have cost its `preDeploy` run.
const UP_AGAIN: Duration = Duration::from_secs(40);

const CRASHES: Program = Program::Ends { code: 3, after_ms: 100 };

/// What one `up` deploys: a database that never changes, a web service that depends on it, and a worker.
#[derive(Clone, Copy, Debug)]
struct Release {
    worker: Program,
    /// The exit code of `preDeploy`.
    code: i32,
    /// Whether there is a fourth part.
    has_extra: bool,
}

const GOOD: Release = Release { worker: Program::Runs, code: 0, has_extra: false };

struct Shop {
    world: World,
    rollouts: Rollouts,
    releases: usize,
}

impl Shop {
    /// A cluster in which the release `m1` is healthy.
    async fn open(mut world: World) -> Self {
        world.assemble().await;
        world.run_for(LEDGER_WITHIN).await;
        let mut shop = Self { world, rollouts: Rollouts::default(), releases: 0 };
        let first = shop.up(0, GOOD);
        shop.until("the first release", |shop| shop.runs_only(&first)).await;
        shop
    }

    /// Sends a release with a new mark in the background, and returns the mark.
    fn up(&mut self, host: usize, release: Release) -> String {
        self.releases += 1;
        let tag = format!("m{}", self.releases);
        let of = |name: &str, mark: &str, count| Deployment::new(&format!("shop-{name}"), mark, anywhere(count));
        let pre_deploy = Some(Program::Ends { code: release.code, after_ms: 400 });
        let mut all = vec![
            ("db", of("db", "db", 1)),
            ("web", Deployment { pre_deploy, ..of("web", &tag, 2).healthy_within(3) }),
            ("worker", of("worker", &tag, 1).program(release.worker)),
        ];
        all.extend(release.has_extra.then(|| ("extra", of("extra", &tag, 1))));
        let part = |(name, deployment): &(&str, Deployment)| NewPart {
            name: service_name(name),
            spec: deployment.spec(),
            images: vec![deployment.image()],
            files: Vec::new(),
            depends_on: (*name == "web").then(|| service_name("db")).into_iter().collect(),
            has_pre_deploy: *name == "web",
            stopped: false,
            given: Given { place: false, replicas: true, mode: true, by_file: true },
        };
        let up = Up {
            app: service_name("shop"),
            tag: tag.clone(),
            commit: None,
            parts: all.iter().map(part).collect(),
            secrets: Default::default(),
            remove: [service_name("shop-extra")].into(),
            dry_run: false,
        };
        let world = &self.world;
        world.trace.record(world.hosts[host].name.as_str(), &format!("asked to deploy {tag}: {release:?}"), &[]);
        let (handle, shelf) = (world.handle(host), world.hosts[host].shelf.clone());
        tokio::spawn(async move {
            // The first two have all the binaries.
            for (_, deployment) in &all[..2] {
                shelf.import(deployment.blob, deployment.size).await;
            }
            handle.request(Request::Up(Box::new(up))).await
        });
        tag
    }

    fn roll_back(&self, host: usize) {
        self.world.trace.record(self.world.hosts[host].name.as_str(), "asked to roll back", &[]);
        let (app, remove) = (service_name("shop"), [service_name("shop-extra")].into());
        let rollback = AppRollback { app, revision: None, remove, dry_run: false };
        let handle = self.world.handle(host);
        tokio::spawn(async move { handle.request(Request::RollBackApp(Box::new(rollback))).await });
    }

    async fn step(&mut self) {
        self.world.run_for(STEP).await;
        self.rollouts.check(&self.world);
        pre_deploy_is_first(&self.world, &self.rollouts, &service_name("shop-db"));
    }

    async fn until(&mut self, what: &str, condition: impl Fn(&Self) -> Result<(), String>) {
        let start = Instant::now();
        while let Err(complaint) = condition(self) {
            assert!(start.elapsed() < REST, "{what}: {complaint}");
            self.step().await;
        }
    }

    /// The outcome of the newest revision with this tag.
    fn outcome(&self, host: usize, tag: &str) -> Option<AppOutcome> {
        let view = self.world.view(host);
        let mut history = view.apps.all.get(&service_name("shop"))?.history.iter();
        history.find(|one| one.revision.tag == tag).map(|one| one.outcome.clone())
    }

    /// Checks that a release is healthy on every node, and that no other code runs.
    fn runs_only(&self, tag: &str) -> Result<(), String> {
        parts_match(&self.world, &service_name("shop"))?;
        let living = self.world.hosts.iter().flat_map(|host| host.keeper.living());
        let marks: Vec<String> = living.map(|kept| mark(&kept.plan)).filter(|mark| mark != "db").collect();
        let outcomes: Vec<_> = self.world.up().into_iter().map(|host| self.outcome(host, tag)).collect();
        let is_healthy = outcomes.iter().all(|outcome| *outcome == Some(AppOutcome::Healthy));
        match is_healthy && marks.len() >= 3 && marks.iter().all(|mark| mark == tag) {
            true => Ok(()),
            false => Err(format!("{tag} is {outcomes:?}, and {marks:?} run")),
        }
    }
}

fn in_world<F: Future<Output = ()>>(test: &str, seed: u64, story: impl Fn(Shop) -> F) {
    let plan = Plan { seed, hosts: 3, mode: Mode::Streams, skew_minutes: 0, has_ledger: true };
    let replay = format!("{SEED_VARIABLE}={seed} scripts/test.sh --test netsim random_apps::{test} -- --nocapture");
    let story = &story;
    simulate(plan, &replay, |world| async move { story(Shop::open(world).await).await });
}

async fn under_faults(mut shop: Shop) {
    let seed = shop.world.plan.seed;
    let (mut fate, mut stream) = (random::stream(seed, "faults of apps"), random::stream(seed, "operators of apps"));
    let span = random::millis(&mut fate, 25_000, 40_000);
    let mut schedule = faults::schedule(&mut fate, shop.world.hosts.len(), span).into_iter().peekable();
    let (start, mut next_operation) = (Instant::now(), Duration::ZERO);
    while start.elapsed() < span {
        while let Some((_, fault)) = schedule.next_if(|(at, _)| *at <= start.elapsed()) {
            faults::strike(&mut shop.world, fault).await;
        }
        let up = shop.world.up();
        if next_operation <= start.elapsed() && !up.is_empty() {
            // None is a rollback, and two are concurrent.
            let releases = *random::pick(&mut stream, &[0, 1, 1, 1, 2, 2]);
            if releases == 0 {
                shop.roll_back(*random::pick(&mut stream, &up));
            }
            for _ in 0..releases {
                let worker = *random::pick(&mut stream, &[Program::Runs, Program::Runs, Program::Fails, CRASHES]);
                let release =
                    Release { worker, code: stream.random_bool(0.2).into(), has_extra: stream.random_bool(0.5) };
                shop.up(*random::pick(&mut stream, &up), release);
            }
            next_operation += random::millis(&mut stream, 1_000, 9_000);
        }
        shop.step().await;
    }
    shop.world.hosts.iter().for_each(|host| host.clock.set_skew(0));
    heal_all(&mut shop.world, &[]).await;
    shop.until(ONE_REVISION, |shop| parts_match(&shop.world, &service_name("shop"))).await;
    let (start, mut next_up, mut last) = (Instant::now(), LEDGER_WITHIN, "none".to_owned());
    while let Err(complaint) = shop.runs_only(&last) {
        assert!(start.elapsed() < REST, "a good release does not roll out: {complaint}");
        // A fault that was pending when the world was healed can still stop a node.
        if shop.world.up().len() < shop.world.hosts.len() {
            heal_all(&mut shop.world, &[]).await;
        }
        if next_up <= start.elapsed() {
            (last, next_up) = (shop.up(0, GOOD), next_up + UP_AGAIN);
        }
        shop.step().await;
    }
    // The world reports violations at its next step.
    shop.world.run_for(STEP).await;
}

#[test]
fn random_apps() {
    let seeds = seeds(variable("NARUN_SIM_SEEDS").unwrap_or(SEEDS));
    let has_failed = |seed: &u64| catch_unwind(|| in_world("random_apps", *seed, under_faults)).is_err();
    let failed: Vec<u64> = seeds.into_iter().filter(has_failed).collect();
    assert!(failed.is_empty(), "seeds that failed: {failed:?}");
}

#[test]
fn a_bad_release_is_rolled_back_although_its_node_has_died() {
    for seed in seeds(2) {
        in_world("a_bad_release_is_rolled_back", seed, async |mut shop| {
            let bad = shop.up(2, Release { worker: CRASHES, has_extra: true, ..GOOD });
            let has_started = |shop: &Shop| {
                let mut living = shop.world.hosts.iter().flat_map(|host| host.keeper.living());
                let is_new = living.any(|kept| kept.plan.instead.is_empty() && mark(&kept.plan) == bad);
                if is_new { Ok(()) } else { Err("it does not run".to_owned()) }
            };
            shop.until("the bad release", has_started).await;
            shop.world.kill(2).await;
            shop.until("the rollback", |shop| shop.runs_only("m1")).await;
            assert!(matches!(shop.outcome(0, &bad), Some(AppOutcome::RolledBack(_))));
        });
    }
}

/// Only the side of a partition that has no ledger, and so cannot roll out, adds a part.
async fn on_both_sides(mut shop: Shop) {
    shop.world.fabric.partition(&[shop.world.hosts[2].key]);
    shop.world.run_for(LEDGER_WITHIN * 3).await;
    let with_extra = shop.up(2, Release { has_extra: true, ..GOOD });
    // The side with more changes wins.
    let mut winner = String::new();
    for _ in 0..2 {
        winner = shop.up(0, GOOD);
        for _ in 0..300 {
            shop.step().await;
        }
    }
    heal_all(&mut shop.world, &[]).await;
    let is_known = |shop: &Shop| shop.outcome(1, &with_extra).map(drop).ok_or_else(String::new);
    shop.until("the other side's release arrives", is_known).await;
    shop.until(ONE_REVISION, |shop| shop.runs_only(&winner)).await;
    assert_eq!(shop.outcome(1, &with_extra), Some(AppOutcome::Superseded));
}

#[test]
fn of_two_releases_during_a_partition_one_wins_whole() {
    seeds(3).into_iter().for_each(|seed| in_world("of_two_releases", seed, on_both_sides));
}

/// Checks that one of a few seeds violates `invariant` while the engine has `bug`.
fn is_found<F: Future<Output = ()>>(bug: Bug, invariant: &str, story: impl Fn(Shop) -> F + Copy + UnwindSafe) {
    let _switch = Switch::on(bug);
    let violates = |seed: u64| {
        let panic = catch_unwind(move || in_world("is_found", seed, story)).err();
        panic.is_some_and(|panic| panic.downcast_ref::<String>().is_some_and(|text| text.contains(invariant)))
    };
    assert!((0..10).any(violates), "no seed finds {bug:?}");
}

#[test]
fn a_part_that_does_not_wait_for_pre_deploy_is_found() {
    is_found(Bug::PartsSkipPreDeploy, PRE_DEPLOY_FIRST, async |_| {});
}

#[test]
fn a_mix_of_two_releases_is_found() {
    is_found(Bug::PartsNotRepaired, ONE_REVISION, on_both_sides);
}
