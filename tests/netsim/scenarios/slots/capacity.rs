//! The life of a cluster of any size, with the ledger. The test prints its measurements.
//!
//! Every simulated node has its own copy of the catalog, so memory limits the product of nodes and services.

use tokio::time::Instant;

use narun_engine::view::NodeStatus;

use super::super::scale::{join_at_once, nodes, size, until};
use super::*;
use crate::invariants::convergence::members_see_one_another;
use crate::network::Death;

/// Overrides the number of services, half of which are schedules.
pub(super) const SERVICES_VARIABLE: &str = "NARUN_SIM_SERVICES";

/// Overrides the length of the idle period, in minutes.
const IDLE_VARIABLE: &str = "NARUN_SIM_IDLE";

/// Every schedule fires at the same second, at this interval.
const EVERY_MINUTES: u64 = 5;

/// How many deploys are sent at once, and how often.
const DEPLOYS_AT_ONCE: usize = 200;
const DEPLOYS_EVERY: Duration = Duration::from_secs(10);

/// How many binaries the services share.
const BINARIES: usize = 10;

/// The limit on the delay of a slot.
const LATE_MAX: Duration = Duration::from_secs(2);

/// How long after the services the ledger may take to serve all nodes again.
const LEDGER_WITHIN: Duration = Duration::from_secs(10);

/// The limit on the connections of a node that does not vote. A search for the ledger among the members exceeds it.
const CONNECTIONS_MAX: usize = 40;

pub(super) fn deployment(number: usize) -> Deployment {
    let service = Deployment::new(&format!("s{number}"), &format!("m{}", number / 2 % BINARIES), anywhere(1));
    if number.is_multiple_of(2) {
        return service;
    }
    let mut schedule = service.program(QUICK).every(1);
    schedule.cron.iter_mut().for_each(|cron| cron.schedule = format!("*/{EVERY_MINUTES} * * * *"));
    schedule
}

/// Every node knows all members and services, and each service that is not a schedule has one instance.
fn works(world: &World, services: usize) -> Result<(), String> {
    if let Some(host) = world.up().into_iter().find(|host| world.view(*host).services.len() != services) {
        return Err(format!("n{host} has {} services", world.view(host).services.len()));
    }
    let runs = world.hosts.iter().flat_map(|host| host.keeper.living()).filter(|kept| !kept.plan.is_ledger_run);
    let names: Vec<_> = runs.map(|kept| kept.plan.instance.service.clone()).collect();
    if names.len() != services.div_ceil(2) || names.iter().collect::<BTreeSet<_>>().len() != names.len() {
        return Err(format!("{} instances run", names.len()));
    }
    members_see_one_another(world, &[])
}

fn reach_ledger(world: &World) -> Result<(), String> {
    let waiting = world.up().into_iter().find(|host| !world.view(*host).is_ledger_upgraded);
    waiting.map_or(Ok(()), |host| Err(format!("n{host} has no session")))
}

/// The copies of all blobs on all nodes.
fn copies(world: &World) -> usize {
    world.view(0).copies.holders.values().flat_map(|part| part.values()).map(Vec::len).sum()
}

async fn deploy_all(world: &mut World, services: usize) {
    for first in (0..services).step_by(DEPLOYS_AT_ONCE) {
        let numbers = first..services.min(first + DEPLOYS_AT_ONCE);
        let submit = |number| workload::submit(world, 0, Operation::Deploy(deployment(number)), 1);
        for answer in numbers.map(submit).collect::<Vec<_>>() {
            assert!(matches!(world.answer(answer).await, Some(Ok(_))));
        }
        world.run_for(DEPLOYS_EVERY).await;
    }
}

/// Returns the largest delay of the slots in a period, all of which must have run.
fn largest_delay(world: &World, schedules: usize, period: std::ops::Range<Duration>) -> Duration {
    let mut delays: BTreeMap<Slot, Vec<Duration>> = BTreeMap::new();
    for stamp in world.stamps.all().into_iter().filter(|stamp| period.contains(&due(stamp.slot))) {
        delays.entry(stamp.slot).or_default().push(stamp.began.saturating_sub(due(stamp.slot)));
    }
    let counts: Vec<usize> = delays.values().map(Vec::len).collect();
    let slots = (period.end - period.start).as_secs() / 60 / EVERY_MINUTES;
    assert_eq!(counts, vec![schedules; slots as usize]);
    delays.into_values().flatten().max().unwrap_or_default()
}

#[test]
fn a_cluster_forms_at_once_is_filled_loses_power_and_rests() {
    let (hosts, services) = (nodes(), size(SERVICES_VARIABLE, 100));
    let idle = Duration::from_secs(60 * (size(IDLE_VARIABLE, 5) as u64).next_multiple_of(EVERY_MINUTES));
    with_ledger("a_cluster_forms_at_once_is_filled_loses_power_and_rests", 1, hosts, async |mut world| {
        world.held_max += 2 * services / hosts;
        world.fabric.deliver_every(Duration::from_millis(50));
        let begun = Instant::now();
        join_at_once(&mut world).await;
        until_voters(&mut world, 5).await;
        eprintln!("{hosts} nodes have joined after {:?}", begun.elapsed());

        let begun = Instant::now();
        deploy_all(&mut world, services).await;
        until(&mut world, REST, "all services run", |world| works(world, services)).await;
        eprintln!("{services} services run after {:?}", begun.elapsed());

        let copies_before = copies(&world);
        for host in &mut world.hosts {
            host.end(Death::Host).await;
        }
        for host in &mut world.hosts {
            host.start().await;
        }
        let took = until(&mut world, REST, "all services run again", |world| works(world, services)).await;
        let reached = until(&mut world, LEDGER_WITHIN, "all nodes reach the ledger", reach_ledger).await;
        until_voters(&mut world, 5).await;
        eprintln!("after a power cut they run again after {took:?}, and all reach the ledger {reached:?} later");
        let voters: BTreeSet<NodeKey> = (0..hosts).flat_map(|host| standing(&world, host).voters).collect();
        for host in world.hosts.iter().filter(|host| !voters.contains(&host.key)) {
            let connections = world.fabric.connected_to(host.key).len();
            assert!(connections <= CONNECTIONS_MAX, "{} has {connections} connections", host.name);
        }

        // Slots that were due around the power cut may be late.
        world.run_for(Duration::from_secs(30)).await;
        let copies = copies(&world);
        eprintln!("the nodes had {copies_before} copies of binaries before the power cut, and {copies} after it");
        assert!(copies <= copies_before + copies_before / 4);
        let leader = (0..hosts).find_map(|host| standing(&world, host).leader).unwrap();
        assert_eq!(world.fabric.connected_to(leader).len(), hosts - 1, "no requests are forwarded");
        let (from, before) = (world.stamps.now(), world.fabric.bytes());
        while world.stamps.now() < from + idle + LATE_MAX {
            world.run_for(Duration::from_secs(10)).await;
            let nodes = world.view(hosts / 2).nodes.clone();
            assert!(nodes.iter().all(|node| node.status == NodeStatus::Alive));
        }
        let rate = (world.fabric.bytes() - before) / hosts as u64 / idle.as_secs();
        let late = largest_delay(&world, services / 2, from..from + idle);
        eprintln!("in {idle:?} a node sends {rate} B/s, and the latest run is {late:?} late");
        assert!(late <= LATE_MAX);
        works(&world, services).unwrap();
    });
}
