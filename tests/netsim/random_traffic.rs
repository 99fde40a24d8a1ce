//! Traffic generated from seeds. Under random faults and constant requests, operators update, scale, stop and delete
//! routed services and drain nodes. The invariants of `proxies` must hold throughout. Once the faults are healed, the
//! tables must list exactly the ready runs, and restarts of nodes must not change them.

use std::collections::BTreeSet;
use std::panic::catch_unwind;
use std::time::Duration;

use rand::RngExt;
use tokio::time::Instant;

use narun_core::ids::RunId;
use narun_engine::bugs::{Bug, Switch};
use narun_engine::input::Request;

use crate::faults;
use crate::host::Host;
use crate::network::Mode;
use crate::operations::{Deployment, Operation, anywhere, everywhere};
use crate::program::Program;
use crate::proxies::REQUESTS_FINISH;
use crate::random::{self, Stream};
use crate::random_seeds::{REST, SEED_VARIABLE, heal_all, seeds, variable};
use crate::world::{Plan, World, simulate};

/// The default number of seeds.
const SEEDS: u64 = 8;

/// How often requests arrive.
const STEP: Duration = Duration::from_millis(50);

/// The longest request, in milliseconds. Even after a restarted node's wait for its peers, it ends within a drain.
const REQUEST_MS_MAX: u64 = 4_000;

/// How long nothing may change before the world counts as quiet: longer than any drain and grace period.
const QUIET: Duration = Duration::from_secs(45);

/// The users and the clients of one world.
struct Users {
    stream: Stream,
    services: Vec<Deployment>,
    deploys: usize,
    requests: usize,
}

impl Users {
    fn new(seed: u64) -> Self {
        let services = vec![
            Deployment::new("rolling", "", anywhere(2)),
            Deployment::new("overlapping", "", anywhere(2)).start_first(),
            Deployment::new("spread", "", everywhere(1)).start_first().healthy_within(3),
        ];
        Self { stream: random::stream(seed, "users of traffic"), services, deploys: 0, requests: 0 }
    }

    fn act(&mut self, world: &World) {
        let up = world.up();
        if up.is_empty() {
            return;
        }
        let (host, other) = (*random::pick(&mut self.stream, &up), *random::pick(&mut self.stream, &up));
        let base = random::pick(&mut self.stream, &self.services).clone();
        let (service, node) = (base.service.clone(), world.hosts[other].name.clone());
        let wanted = match self.stream.random_range(0..16) {
            0..4 => return self.deploy(world, host, base),
            4 => return self.deploy(world, host, base.program(Program::Stubborn)),
            5 => return self.deploy(world, host, base.program(Program::Sick)),
            6 => return world.hosts[other].keeper.kill_proxy(),
            7 => Request::RollBack { service, revision: None },
            8 => Request::Restart { service },
            9 | 10 => Request::Scale { service, node: None, replicas: self.stream.random_range(1..=4) },
            11 => Request::Stop { service },
            12 => Request::Delete { service, keep_data: false },
            13 => Request::DrainNode { node },
            _ => Request::UncordonNode { node },
        };
        request(world, host, wanted);
    }

    /// Deploys a new revision with a route. The journal is not used, because of the rollbacks.
    fn deploy(&mut self, world: &World, host: usize, deployment: Deployment) {
        self.deploys += 1;
        let (blob, size, route) = (deployment.blob, deployment.size, format!("{}.test", deployment.service));
        let operation =
            Operation::Deploy(Deployment { mark: format!("m{}", self.deploys), ..deployment.routed(&route) });
        world.trace.record(world.hosts[host].name.as_str(), &format!("asked to {operation}"), &[]);
        let (handle, shelf) = (world.handle(host), world.hosts[host].shelf.clone());
        tokio::spawn(async move {
            shelf.import(blob, size).await;
            handle.request(operation.request(1)).await
        });
    }

    async fn step(&mut self, world: &mut World) {
        for host in &world.hosts {
            self.requests += host.keeper.proxies().request(random::millis(&mut self.stream, 1, REQUEST_MS_MAX));
        }
        world.run_for(STEP).await;
    }
}

/// Sends a request in the background. The invariants do not depend on the response.
fn request(world: &World, host: usize, request: Request) {
    world.trace.record(world.hosts[host].name.as_str(), &format!("asked for {request:?}"), &[]);
    let handle = world.handle(host);
    tokio::spawn(async move { handle.request(request).await });
}

/// Each host's serving proxy, with the runs that it offers.
fn offered(world: &World) -> Vec<Option<(RunId, BTreeSet<RunId>)>> {
    world.hosts.iter().map(|host| host.keeper.proxies().offered()).collect()
}

/// Checks that an ingress offers every live instance, and any other proxy those of its own host.
fn tables_are_true(world: &World) -> Result<(), String> {
    let living = |host: &Host| host.keeper.living().iter().map(|kept| kept.plan.run).collect::<BTreeSet<RunId>>();
    for (host, offered) in world.hosts.iter().zip(offered(world)) {
        let wanted = if host.has_ingress { world.hosts.iter().flat_map(living).collect() } else { living(host) };
        let offered = offered.map(|(_, runs)| runs);
        if offered != (host.has_ingress || !wanted.is_empty()).then_some(wanted.clone()) {
            return Err(format!("{} offers {offered:?} instead of {wanted:?}", host.name));
        }
    }
    Ok(())
}

async fn story(mut world: World) {
    let (seed, hosts) = (world.plan.seed, world.hosts.len());
    let mut users = Users::new(seed);
    world.hosts.iter_mut().step_by(2).for_each(|host| host.has_ingress = true);
    world.assemble().await;
    world.run_for(Duration::from_secs(3)).await;
    users.services.clone().into_iter().for_each(|service| users.deploy(&world, 0, service));
    let mut fate = random::stream(seed, "faults of traffic");
    let span = random::millis(&mut fate, 40_000, 60_000);
    let mut schedule = faults::schedule(&mut fate, hosts, span).into_iter().peekable();
    let (start, mut next_operation) = (Instant::now(), Duration::from_secs(3));
    while start.elapsed() < span {
        while let Some((_, fault)) = schedule.next_if(|(at, _)| *at <= start.elapsed()) {
            faults::strike(&mut world, fault).await;
        }
        if next_operation <= start.elapsed() {
            users.act(&world);
            next_operation += random::millis(&mut users.stream, 50, 3_000);
        }
        users.step(&mut world).await;
    }
    recover(&mut world, &mut users).await;
    restart_nodes(&mut world, &mut users).await;
    assert!(users.requests > 0, "a world with traffic");
}

/// Heals the world, deploys working revisions, and waits until the tables are true and stay unchanged.
async fn recover(world: &mut World, users: &mut Users) {
    world.hosts.iter().for_each(|host| host.clock.set_skew(0));
    heal_all(world, &[]).await;
    let (start, mut since, mut before) = (Instant::now(), Instant::now(), offered(world));
    let mut is_deployed = false;
    loop {
        // A fault that was pending when the world was healed can still stop a node.
        if world.up().len() < world.hosts.len() {
            heal_all(world, &[]).await;
        }
        if !is_deployed && start.elapsed() >= Duration::from_secs(15) {
            world.hosts.iter().for_each(|host| request(world, 0, Request::UncordonNode { node: host.name.clone() }));
            users.services.clone().into_iter().for_each(|service| users.deploy(world, 0, service));
            is_deployed = true;
        }
        users.step(world).await;
        let checked = tables_are_true(world);
        if checked.is_err() || before != offered(world) {
            (since, before) = (Instant::now(), offered(world));
        }
        if since.elapsed() >= QUIET {
            return;
        }
        assert!(start.elapsed() < REST + QUIET, "the tables do not converge: {checked:?}");
    }
}

/// Restarts each node in turn. No proxy may be replaced, and no table may lose a run even for a moment.
async fn restart_nodes(world: &mut World, users: &mut Users) {
    let before = offered(world);
    for host in 0..world.hosts.len() {
        world.crash(host).await;
        for step in 0..100 {
            if step == 10 {
                world.start(host).await;
            }
            users.step(world).await;
            assert_eq!(offered(world), before, "the tables after a restart of n{host}");
        }
    }
}

fn run(seed: u64) {
    let hosts = random::stream(seed, "plan of traffic").random_range(3..=4);
    let plan = Plan { seed, hosts, mode: Mode::Streams, skew_minutes: 0, has_ledger: false };
    let replay = format!(
        "{SEED_VARIABLE}={seed} scripts/test.sh --test netsim random_traffic::random_traffic -- --exact --nocapture"
    );
    simulate(plan, &replay, story);
}

#[test]
fn random_traffic() {
    let mut failed = seeds(variable("NARUN_SIM_SEEDS").unwrap_or(SEEDS));
    failed.retain(|seed| catch_unwind(|| run(*seed)).is_err());
    assert!(failed.is_empty(), "seeds that failed: {failed:?}");
}

#[test]
fn a_stop_signal_before_the_drain_is_found() {
    let _switch = Switch::on(Bug::DrainNotAwaited);
    let is_found = |seed| {
        let panic = catch_unwind(|| run(seed)).err();
        panic.is_some_and(|panic| panic.downcast_ref::<String>().is_some_and(|text| text.contains(REQUESTS_FINISH)))
    };
    assert!((0..SEEDS).any(is_found), "no seed finds the bug");
}
