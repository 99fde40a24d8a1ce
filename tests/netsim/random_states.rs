//! Terraform states under random faults. Clients lock, read, write and unlock one state through any node, while stores
//! are cleaned. No read may return a version older than an acknowledged write, and the current version must always be
//! stored on as many nodes as were reachable.

use std::panic::catch_unwind;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rand::RngExt;
use tokio::time::Instant;

use narun_blobs::inventory::Cleanup;
use narun_core::ids::{BlobHash, SecretName};
use narun_core::refusal::RefusalCode;
use narun_crdt::state::StateContent;
use narun_engine::bugs::{Bug, Switch};
use narun_engine::effect::Response;
use narun_engine::input::{NewSecret, Request, SealedSecret};
use narun_engine::states::{StateRequest, StateResponse, Which, Write};

use crate::faults;
use crate::network::Mode;
use crate::operations::service_name;
use crate::operator::Operator;
use crate::random;
use crate::random_seeds::{REST, SEED_VARIABLE, heal_all, seeds, variable};
use crate::world::{Plan, World, simulate};

/// The default number of seeds.
const SEEDS: u64 = 6;

const STEP: Duration = Duration::from_millis(50);

/// Large enough that a transfer takes longer than a round trip.
const BLOB_SIZE: u64 = 4 << 20;

const COPIED: &str = "a state is on three nodes when its write is acknowledged";

/// The acknowledged writes, in order.
type Acknowledged = Arc<Mutex<Vec<StateContent>>>;

async fn ask(client: &Operator, request: StateRequest) -> Result<StateResponse, RefusalCode> {
    match client.request(Request::States(Box::new(request))).await {
        Ok(Response::States(response)) => Ok(*response),
        Ok(other) => panic!("{other:?}"),
        Err(refusal) => Err(refusal.code),
    }
}

async fn key(client: &Operator) -> Option<SecretName> {
    match ask(client, StateRequest::Key(service_name("prod"))).await.ok()? {
        StateResponse::Key(sealed) => Some(sealed.name),
        StateResponse::NewKey { name, version, readers } => {
            let new = NewSecret { name: name.clone(), description: None, services: None, nodes: None };
            let sealed = crate::files::sealed_for(&readers);
            let readers = readers.into_iter().map(|(reader, _)| reader).collect();
            let sealed = SealedSecret { new, version, sealed, readers };
            ask(client, StateRequest::PutKey(service_name("prod"), sealed)).await.ok().map(|_| name)
        }
        other => panic!("{other:?}"),
    }
}

/// What `tofu apply` does. Returns `None` if a request fails, which may leave the lock behind.
async fn apply(client: Operator, id: String, acknowledged: Acknowledged) -> Option<()> {
    let name = service_name("prod");
    let lock = StateRequest::Lock { name: name.clone(), id: id.clone(), operation: String::new(), by: id.clone() };
    (ask(&client, lock).await.ok()? == StateResponse::Done).then_some(())?;
    let newest = acknowledged.lock().unwrap().last().map_or(0, |content| content.serial);
    let serial = match ask(&client, StateRequest::Read(name.clone(), Which::Current)).await {
        Ok(StateResponse::Found { version, .. }) => version.content.serial,
        Err(RefusalCode::NotFound) => 0,
        _ => return None,
    };
    assert!(serial >= newest, "{id} has read the serial {serial} after {newest} was acknowledged");
    let (blob, key, lineage) = (BlobHash::of(id.as_bytes()), key(&client).await?, "one".to_owned());
    client.shelf.import(blob, BLOB_SIZE).await;
    let content = StateContent {
        blob,
        blob_size: BLOB_SIZE,
        key,
        digest: blob,
        size: 1,
        serial: serial + 1,
        lineage,
        resources: None,
    };
    let write = Write { content: Some(content.clone()), lock: Some(id.clone()), force: false, by: id.clone() };
    if let Ok(StateResponse::Written { .. }) = ask(&client, StateRequest::Write(name.clone(), write)).await {
        let mut acknowledged = acknowledged.lock().unwrap();
        assert!(acknowledged.iter().all(|other| other.serial != content.serial), "two writes have one serial");
        acknowledged.push(content);
        acknowledged.sort_by_key(|content| content.serial);
    }
    ask(&client, StateRequest::Unlock(name, Some(id))).await.ok().map(drop)
}

fn holders(world: &World, content: &StateContent) -> usize {
    world.hosts.iter().filter(|host| host.shelf.holds(&content.blob)).count()
}

async fn story(mut world: World) {
    let (seed, hosts) = (world.plan.seed, world.hosts.len());
    let (mut stream, acknowledged) = (random::stream(seed, "clients of states"), Acknowledged::default());
    let newest = || acknowledged.lock().unwrap().last().cloned();
    world.found(hosts).await;
    world.run_for(Duration::from_secs(15)).await;
    let first = tokio::spawn(apply(Operator::at(&world, 0), "first".to_owned(), acknowledged.clone()));
    while newest().is_none() && !first.is_finished() {
        world.run_for(Duration::from_millis(1)).await;
    }
    assert!(holders(&world, &newest().expect("a calm cluster stores a state")) >= 3, "{COPIED}");

    let mut fate = random::stream(seed, "faults of states");
    let span = random::millis(&mut fate, 60_000, 90_000);
    let mut schedule = faults::schedule(&mut fate, hosts, span).into_iter().peekable();
    let (start, mut next, mut clients) = (Instant::now(), Duration::ZERO, Vec::new());
    while start.elapsed() < span {
        while let Some((_, fault)) = schedule.next_if(|(at, _)| *at <= start.elapsed()) {
            faults::strike(&mut world, fault).await;
        }
        let up = world.up();
        if next <= start.elapsed() && !up.is_empty() {
            next = start.elapsed() + random::millis(&mut stream, 50, 1_000);
            let client = Operator::at(&world, *random::pick(&mut stream, &up));
            let request = match stream.random_range(0..6) {
                // A user releases the lock of a client that may well be alive.
                0 => Request::States(Box::new(StateRequest::Unlock(service_name("prod"), None))),
                // This removes at once what the node would remove a quarter of an hour later.
                1 => Request::CleanStore(Cleanup { all: true, ..Cleanup::default() }),
                _ => {
                    clients.push(tokio::spawn(apply(
                        client,
                        format!("client-{}", clients.len()),
                        acknowledged.clone(),
                    )));
                    continue;
                }
            };
            tokio::spawn(async move { client.request(request).await });
        }
        world.run_for(STEP).await;
    }
    let healed = Instant::now();
    loop {
        // A fault that was pending when the world was healed can still stop a node.
        if healed.elapsed().is_zero() || world.up().len() < hosts {
            heal_all(&mut world, &[]).await;
        }
        world.run_for(Duration::from_secs(1)).await;
        let (client, serial) = (Operator::at(&world, hosts - 1), newest().map_or(0, |content| content.serial));
        let read =
            tokio::spawn(async move { ask(&client, StateRequest::Read(service_name("prod"), Which::Current)).await });
        if let Ok(StateResponse::Found { version, .. }) = world.answer(read).await {
            assert!(version.content.serial >= serial, "an acknowledged write is lost");
            if holders(&world, &version.content) == hosts && clients.iter().all(|client| client.is_finished()) {
                break;
            }
        }
        assert!(healed.elapsed() < 2 * REST, "the current version does not reach every node");
    }
    for client in clients {
        client.await.expect("a client has seen no violation");
    }
}

fn run(seed: u64) {
    let hosts = random::stream(seed, "plan of states").random_range(3..=5);
    let plan = Plan { seed, hosts, mode: Mode::Streams, skew_minutes: 0, has_ledger: true };
    let replay =
        format!("{SEED_VARIABLE}={seed} scripts/test.sh --test netsim random_states::random_states -- --exact");
    simulate(plan, &replay, story);
}

#[test]
fn random_states() {
    let mut failed = seeds(variable("NARUN_SIM_SEEDS").unwrap_or(SEEDS));
    failed.retain(|seed| catch_unwind(|| run(*seed)).is_err());
    assert!(failed.is_empty(), "seeds that failed: {failed:?}");
}

#[test]
fn a_write_that_is_acknowledged_before_its_copies_is_found() {
    let _switch = Switch::on(Bug::StateNotCopied);
    let is_found = (0..SEEDS).any(|seed| {
        let panic = catch_unwind(|| run(seed)).err();
        panic.is_some_and(|panic| panic.downcast_ref::<String>().is_some_and(|text| text.contains(COPIED)))
    });
    assert!(is_found, "no seed finds the bug");
}
