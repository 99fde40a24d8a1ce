//! Rollouts generated from seeds. Under random faults, operators deploy good and bad revisions at different nodes, also
//! at the same moment, restart and roll back. `invariants::rollouts` must hold throughout, and a good deploy must roll
//! out once the faults are healed.

use std::panic::catch_unwind;
use std::sync::Mutex;
use std::time::Duration;

use rand::RngExt;
use tokio::time::Instant;

use narun_engine::bugs::{Bug, Switch};
use narun_engine::input::Request;

use crate::faults;
use crate::invariants::rollouts::{PRE_DEPLOY_ONCE, READY_STAYS, Rollouts, TARGET_WAS_HEALTHY, mark};
use crate::network::Mode;
use crate::operations::{Deployment, Operation, anywhere, everywhere, on};
use crate::program::Program;
use crate::random::{self, Stream};
use crate::random_seeds::{REST, SEED_VARIABLE, heal_all, seeds, variable};
use crate::world::{Plan, World, simulate};

/// The default number of seeds.
const SEEDS: u64 = 8;

/// How many seeds may be needed to find a deliberate bug.
const BUG_SEEDS_MAX: u64 = 20;

/// How often the invariants are checked.
const STEP: Duration = Duration::from_millis(50);

/// How long the ledger may take to form, or to recover from the faults.
const LEDGER_WITHIN: Duration = Duration::from_secs(5);

/// The interval at which the last deploy is repeated. The faults may have cost its `preDeploy` run, or left a
/// concurrent revision that wins.
const DEPLOY_AGAIN: Duration = Duration::from_secs(30);

/// What happened in some worlds.
#[derive(Clone, Copy, Debug, Default)]
struct Totals {
    deploys: usize,
    manual_rollbacks: usize,
    automatic_rollbacks: usize,
    commands: usize,
}

/// The users of one world.
struct Operators {
    stream: Stream,
    /// The settings that all deploys of each service share.
    services: Vec<Deployment>,
    deploys: usize,
}

impl Operators {
    fn new(seed: u64, hosts: usize) -> Self {
        let mut stream = random::stream(seed, "operators");
        let pinned = Deployment::new("pinned", "", on(&[stream.random_range(0..hosts)], 1)).start_first();
        let spread = Deployment::new("spread", "", everywhere(1)).start_first();
        let mut movable = Deployment::new("movable", "", anywhere(2));
        movable.start_first = stream.random_bool(0.5);
        let mut services = vec![pinned, spread, movable];
        for service in &mut services {
            if stream.random_bool(0.8) {
                *service = service.clone().healthy_within(3);
            }
        }
        // A service without `preDeploy` keeps rolling out while the ledger is down.
        for service in &mut services[1..] {
            service.pre_deploy = Some(Program::Ends { code: 0, after_ms: 200 });
        }
        Self { stream, services, deploys: 0 }
    }

    /// Sends a random request, or two concurrent deploys.
    fn act(&mut self, world: &World) {
        let up = world.up();
        if up.is_empty() {
            return;
        }
        let (host, other) = (*random::pick(&mut self.stream, &up), *random::pick(&mut self.stream, &up));
        let base = random::pick(&mut self.stream, &self.services).clone();
        let service = base.service.clone();
        match self.stream.random_range(0..10) {
            0..4 => self.deploy_random(world, host, base),
            4..7 => {
                self.deploy_random(world, host, base.clone());
                self.deploy_random(world, other, base);
            }
            7..9 => request(world, host, Request::RollBack { service, revision: None }),
            _ => request(world, host, Request::Restart { service }),
        }
    }

    fn deploy_random(&mut self, world: &World, host: usize, base: Deployment) {
        let stream = &mut self.stream;
        let program = match stream.random_range(0..10) {
            0 => Program::Fails,
            1 => Program::Ends { code: 3, after_ms: stream.random_range(10..3_000) },
            2..4 if base.health.is_some() => Program::Sick,
            4..7 => Program::Stubborn,
            _ => Program::Runs,
        };
        let command = Program::Ends { code: stream.random_bool(0.1).into(), after_ms: stream.random_range(20..1_200) };
        self.deploy(world, host, Deployment { program, pre_deploy: base.pre_deploy.and(Some(command)), ..base });
    }

    /// Deploys with a new mark, and returns the mark. The journal is not used, because it requires that every deploy
    /// stays in the history.
    fn deploy(&mut self, world: &World, host: usize, deployment: Deployment) -> String {
        self.deploys += 1;
        let mark = format!("m{}", self.deploys);
        let (blob, size) = (deployment.blob, deployment.size);
        let operation = Operation::Deploy(Deployment { mark: mark.clone(), ..deployment });
        world.trace.record(world.hosts[host].name.as_str(), &format!("asked to {operation}"), &[]);
        let (handle, shelf) = (world.handle(host), world.hosts[host].shelf.clone());
        tokio::spawn(async move {
            shelf.import(blob, size).await;
            handle.request(operation.request(1)).await
        });
        mark
    }
}

/// Sends a request in the background. The invariants do not depend on the response.
fn request(world: &World, host: usize, request: Request) {
    world.trace.record(world.hosts[host].name.as_str(), &format!("asked for {request:?}"), &[]);
    let handle = world.handle(host);
    tokio::spawn(async move { handle.request(request).await });
}

async fn step(world: &mut World, rollouts: &mut Rollouts) {
    world.run_for(STEP).await;
    rollouts.check(world);
}

async fn story(mut world: World) -> Totals {
    let (seed, hosts) = (world.plan.seed, world.hosts.len());
    let (mut operators, mut rollouts) = (Operators::new(seed, hosts), Rollouts::default());
    world.assemble().await;
    world.run_for(LEDGER_WITHIN).await;
    for service in operators.services.clone() {
        operators.deploy(&world, 0, service);
    }
    let mut fate = random::stream(seed, "faults of rollouts");
    let span = random::millis(&mut fate, 30_000, 50_000);
    let mut schedule = faults::schedule(&mut fate, hosts, span).into_iter().peekable();
    let (start, mut next_operation) = (Instant::now(), Duration::from_secs(3));
    while start.elapsed() < span {
        while let Some((_, fault)) = schedule.next_if(|(at, _)| *at <= start.elapsed()) {
            faults::strike(&mut world, fault).await;
        }
        if next_operation <= start.elapsed() {
            operators.act(&world);
            next_operation += random::millis(&mut operators.stream, 50, 2_500);
        }
        step(&mut world, &mut rollouts).await;
    }
    for host in &world.hosts {
        host.clock.set_skew(0);
    }
    heal_all(&mut world, &[]).await;
    recover(&mut world, &mut operators, &mut rollouts).await;
    let (manual_rollbacks, automatic_rollbacks) = rollouts.rollbacks();
    Totals { deploys: operators.deploys, manual_rollbacks, automatic_rollbacks, commands: rollouts.commands() }
}

/// Deploys a good revision of every service, and waits until nothing else runs.
async fn recover(world: &mut World, operators: &mut Operators, rollouts: &mut Rollouts) {
    let (start, mut next_deploy) = (Instant::now(), LEDGER_WITHIN);
    let mut marks: Vec<String> = Vec::new();
    loop {
        // A fault that was pending when the world was healed can still stop a node.
        if world.up().len() < world.hosts.len() {
            heal_all(world, &[]).await;
        }
        if next_deploy <= start.elapsed() {
            marks = operators.services.clone().into_iter().map(|service| operators.deploy(world, 0, service)).collect();
            next_deploy += DEPLOY_AGAIN;
        }
        step(world, rollouts).await;
        let living = world.hosts.iter().flat_map(|host| host.keeper.living());
        let living: Vec<String> =
            living.filter(|kept| kept.plan.instead.is_empty()).map(|kept| mark(&kept.plan)).collect();
        if !marks.is_empty()
            && marks.iter().all(|mark| living.contains(mark))
            && living.iter().all(|mark| marks.contains(mark))
        {
            break;
        }
        assert!(start.elapsed() < REST, "{marks:?} are not rolled out: {living:?} run");
    }
    // The world reports violations at its next step.
    world.run_for(STEP).await;
}

fn run(seed: u64) -> Totals {
    let mut stream = random::stream(seed, "plan of rollouts");
    let mode = if stream.random_bool(0.8) { Mode::Streams } else { Mode::Datagrams };
    let plan = Plan { seed, hosts: stream.random_range(3..=4), mode, skew_minutes: 0, has_ledger: true };
    let replay = format!(
        "{SEED_VARIABLE}={seed} scripts/test.sh --test netsim random_rollouts::random_rollouts -- --exact --nocapture"
    );
    let totals = Mutex::new(Totals::default());
    simulate(plan, &replay, |world| async {
        let came = story(world).await;
        *totals.lock().expect("one thread uses it") = came;
    });
    totals.into_inner().expect("one thread uses it")
}

#[test]
fn random_rollouts() {
    let seeds = seeds(variable("NARUN_SIM_SEEDS").unwrap_or(SEEDS));
    let (mut sum, mut failed) = (Totals::default(), Vec::new());
    for &seed in &seeds {
        match catch_unwind(|| run(seed)) {
            Ok(totals) => {
                sum.deploys += totals.deploys;
                sum.manual_rollbacks += totals.manual_rollbacks;
                sum.automatic_rollbacks += totals.automatic_rollbacks;
                sum.commands += totals.commands;
            }
            Err(_) => failed.push(seed),
        }
    }
    let Totals { deploys, manual_rollbacks, automatic_rollbacks, commands } = sum;
    eprintln!(
        "{} worlds: {deploys} deploys, {manual_rollbacks} manual and {automatic_rollbacks} automatic rollbacks, {commands} `preDeploy` runs",
        seeds.len()
    );
    assert!(failed.is_empty(), "seeds that failed: {failed:?}");
    if seeds.len() as u64 >= SEEDS {
        assert!(manual_rollbacks > 0 && automatic_rollbacks > 0 && commands > 0, "worlds in which things happen");
    }
}

/// Checks that some seed violates `invariant` while the engine has `bug`.
fn is_found(bug: Bug, invariant: &str) {
    let _switch = Switch::on(bug);
    let violates = |seed: &u64| {
        let panic = catch_unwind(|| run(*seed)).err();
        panic.is_some_and(|panic| panic.downcast_ref::<String>().is_some_and(|text| text.contains(invariant)))
    };
    let seed = (0..BUG_SEEDS_MAX).find(violates);
    eprintln!("{bug:?} is found by seed {}", seed.unwrap_or_else(|| panic!("no seed finds {bug:?}")));
}

#[test]
fn a_repeated_pre_deploy_is_found() {
    is_found(Bug::PreDeployForAnyRequest, PRE_DEPLOY_ONCE);
}

#[test]
fn a_stop_of_the_only_ready_instance_is_found() {
    is_found(Bug::HandoverNotAwaited, READY_STAYS);
}

#[test]
fn a_rollback_to_an_unhealthy_revision_is_found() {
    is_found(Bug::RollbackIgnoresHealth, TARGET_WAS_HEALTHY);
}
