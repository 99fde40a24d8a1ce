//! Runs that are prepared ahead of their slots.

use super::*;

/// The hosts that have a prepared run.
fn preparing(world: &World) -> Vec<usize> {
    (0..world.hosts.len()).filter(|host| !world.hosts[*host].keeper.prepared().is_empty()).collect()
}

async fn until_prepared(world: &mut World) -> Vec<usize> {
    let is_prepared = |world: &World| if preparing(world).is_empty() { Err("none".to_owned()) } else { Ok(()) };
    world.until(Duration::from_secs(30), "a prepared run", is_prepared).await;
    preparing(world)
}

#[test]
fn only_the_lease_holder_prepares_and_a_stalled_holder_starts_nothing() {
    let name = "only_the_lease_holder_prepares_and_a_stalled_holder_starts_nothing";
    scenario_with_ledger(name, 3, async |mut world| {
        let deployment = Deployment::new("tick", "tick", anywhere(1)).program(QUICK).every(10);
        let spec = deployed_cron(&mut world, 0, 10, deployment).await;
        world.run_for(Duration::from_secs(32)).await;
        let first = holder(&mut world, "tick").await;
        assert_eq!(until_prepared(&mut world).await, [first]);
        assert!(world.hosts[first].keeper.released() >= 2, "the launches use the prepared runs");

        let from = world.stamps.now();
        world.stall(first, true);
        world.run_for(Duration::from_secs(14)).await;
        assert!(!preparing(&world).contains(&first), "the keeper enforces the deadline");
        let later: Vec<Stamp> = stamps(&world, "tick").into_iter().filter(|stamp| stamp.began > from).collect();
        assert!(!later.is_empty() && later.iter().all(|stamp| stamp.host != format!("n{first}")), "{later:?}");

        world.stall(first, false);
        world.run_for(Duration::from_secs(12)).await;
        let Tally { slots, ran, .. } = audit(&mut world, &[spec]).await;
        assert_eq!(slots, ran);
    });
}
