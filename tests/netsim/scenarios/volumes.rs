//! Volumes: an instance never starts without its data, unless the user deletes the volume.

use narun_engine::input::{Request, WhichVolumes};

use super::*;
use crate::operations::anywhere;

/// The hosts that run instances of `db`.
fn hosts(world: &World) -> Vec<usize> {
    living(world, "db").into_values().flatten().map(|(host, _)| host).collect()
}

#[test]
fn an_instance_waits_for_the_node_with_its_volume() {
    scenario("an_instance_waits_for_the_node_with_its_volume", 5, async |mut world| {
        deployed(&mut world, 0, Deployment::new("db", "m1", anywhere(1)).volume("data")).await;
        deployed(&mut world, 0, Deployment::new("web", "m2", anywhere(2))).await;
        world.until(REST, "db is up", |world| if hosts(world).len() == 1 { Ok(()) } else { Err("no".into()) }).await;
        let home = hosts(&world)[0];
        let knows = |world: &World, host: usize| match world.view(host).volumes.len() {
            1 => Ok(()),
            count => Err(format!("n{host} knows {count} volumes")),
        };
        world.until(REST, "the volume known", |world| (0..5).try_for_each(|host| knows(world, host))).await;

        // The instance does not move, however long its node is down.
        world.kill(home).await;
        let other = (home + 1) % 5;
        watch(&mut world, Duration::from_secs(60), |world| {
            assert!(hosts(world).is_empty(), "it was started without its data");
        })
        .await;
        let view = world.view(other);
        assert!(
            view.problems.iter().any(|problem| problem.message.contains("its volumes are on")),
            "{:?}",
            view.problems
        );
        world.start(home).await;
        world
            .until(REST, "db with its data", |world| match hosts(world)[..] {
                [host] if host == home => Ok(()),
                _ => Err(format!("{:?}", hosts(world))),
            })
            .await;

        // The user deletes the volume while the node is down.
        world.kill(home).await;
        world.run_for(Duration::from_secs(30)).await;
        let which = WhichVolumes { service: service_name("db"), index: None, name: None, node: None, unused: false };
        let answer = world.ask(other, Request::DeleteVolumes { which, now: false }).await;
        assert!(matches!(&answer, Some(Ok(Response::VolumesChanged(volumes))) if volumes.len() == 1), "{answer:?}");
        world
            .until(REST, "db elsewhere", |world| match hosts(world)[..] {
                [host] if host != home => Ok(()),
                _ => Err(format!("{:?}", hosts(world))),
            })
            .await;
        world.start(home).await;
        world
            .until(REST, "the old volume deleted", |world| match world.hosts[home].keeper.volumes().len() {
                0 => Ok(()),
                count => Err(format!("{count} are there")),
            })
            .await;
        at_rest(&mut world, &[]).await;
    });
}
