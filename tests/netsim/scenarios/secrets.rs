//! Secrets: a node that runs a program can read its secrets, whatever happens to the other nodes.

use narun_core::ids::SecretName;
use narun_engine::input::{NewSecret, Request, SealedSecret};

use super::scale::{large, nodes};
use super::*;
use crate::files::sealed_for;
use crate::operations::{anywhere, everywhere};

/// Stores a value the way a node's API does.
async fn store(world: &mut World, host: usize, name: &SecretName) {
    let new = NewSecret::unchanged(name.clone());
    let asked = world.ask(host, Request::SealFor(Box::new(new.clone()))).await;
    let Some(Ok(Response::ToSeal { version, readers, .. })) = asked else { panic!("{asked:?}") };
    let sealed = sealed_for(&readers, "value");
    let readers = readers.into_iter().map(|(reader, _)| reader).collect();
    let stored = world.ask(host, Request::PutSecret(Box::new(SealedSecret { new, version, readers, sealed }))).await;
    assert_eq!(stored, Some(Ok(Response::SecretStored { version })));
}

/// Checks that `count` instances run with this version, each sealed for its host.
fn is_given(world: &World, service: &str, version: u32, count: usize) -> Result<(), String> {
    let mut found = 0;
    for host in &world.hosts {
        let key = format!("age1{},", host.name);
        for kept in host.keeper.living().into_iter().filter(|kept| kept.plan.instance.service.as_str() == service) {
            let secret = &kept.plan.secrets[0];
            let readers = String::from_utf8_lossy(&secret.sealed);
            assert!(readers.contains(&key), "{} was started with what was sealed for {readers}", host.name);
            found += usize::from(secret.version == version);
        }
    }
    if found == count { Ok(()) } else { Err(format!("{found} of {count} run with version {version}")) }
}

#[test]
fn secrets_follow_the_programs_that_need_them() {
    scenario("secrets_follow_the_programs_that_need_them", 7, async |mut world| {
        let name = SecretName::new("db").unwrap();
        store(&mut world, 0, &name).await;
        let knows = |world: &World, host: usize| match world.view(host).secrets.len() {
            1 => Ok(()),
            count => Err(format!("n{host} knows {count} secrets")),
        };
        world.until(REST, "the secret known", |world| (0..7).try_for_each(|host| knows(world, host))).await;
        deployed(&mut world, 3, Deployment::new("web", "m1", anywhere(2)).secret(&name)).await;
        deployed(&mut world, 4, Deployment::new("agent", "m2", everywhere(1)).secret(&name)).await;
        world.until(REST, "agents with their secret", |world| is_given(world, "agent", 1, 7)).await;
        // Crash the node that stored the secret, and one that runs the program.
        let runner = (1..7).find(|host| !living_on(&world, *host, "web").is_empty()).unwrap_or(1);
        world.crash(0).await;
        world.crash(runner).await;
        world.until(REST, "web elsewhere", |world| is_given(world, "web", 1, 2)).await;
        let host = (1..7).find(|host| *host != runner).unwrap();
        store(&mut world, host, &name).await;
        done(&mut world, host, Operation::Restart(service_name("web"))).await;
        world.until(REST, "web with the new value", |world| is_given(world, "web", 2, 2)).await;
    });
}

#[test]
fn many_nodes_can_read_a_secret_and_its_next_value() {
    // Each value is encrypted for every node, which costs as much as twice the nodes without secrets.
    let count = nodes() / 2;
    large("many_nodes_can_read_a_secret_and_its_next_value", count, Mode::Streams, async |mut world| {
        world.assemble().await;
        let secret = SecretName::new("db").unwrap();
        store(&mut world, 0, &secret).await;
        deployed(&mut world, 0, Deployment::new("agent", "m1", everywhere(1)).secret(&secret)).await;
        world.until(REST, "all with their secret", |world| is_given(world, "agent", 1, count)).await;
        for host in 10..20 {
            world.crash(host).await;
        }
        store(&mut world, count - 1, &secret).await;
        done(&mut world, count - 1, Operation::Restart(service_name("agent"))).await;
        world.until(REST, "the others with the new value", |world| is_given(world, "agent", 2, count - 10)).await;
        for host in 10..20 {
            world.start(host).await;
        }
        world.until(REST, "all with the new value", |world| is_given(world, "agent", 2, count)).await;
    });
}

/// The instances of a service on a host.
fn living_on(world: &World, host: usize, service: &str) -> Vec<u32> {
    let living = world.hosts[host].keeper.living();
    let of_service = living.iter().filter(|kept| kept.plan.instance.service.as_str() == service);
    of_service.map(|kept| kept.plan.instance.index).collect()
}
