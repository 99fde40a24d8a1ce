//! Skewed clocks: slots follow the voters' common time.

use super::*;

#[test]
fn a_node_whose_clock_is_off_fires_nothing_and_delays_nobody() {
    scenario_with_ledger("a_node_whose_clock_is_off_fires_nothing_and_delays_nobody", 3, async |mut world| {
        let mut specs = Vec::new();
        for number in 0..6 {
            specs.push(deployed_cron(&mut world, 0, 1, each_second(&format!("tick-{number}"))).await);
        }
        world.run_for(Duration::from_secs(5)).await;
        for minutes in [10, -10] {
            let host = holder(&mut world, "tick-0").await;
            world.hosts[host].clock.set_skew(minutes * 60_000);
            world.run_for(Duration::from_secs(6)).await;
            assert_ne!(holder(&mut world, "tick-0").await, host, "its clock is off by {minutes} min");
            let from = world.stamps.now();
            world.run_for(Duration::from_secs(10)).await;
            for number in 0..6 {
                let (worst, none) = lateness(&world, &format!("tick-{number}"), from, from + Duration::from_secs(8));
                assert!(none == 0 && worst < Duration::from_secs(1), "{none} slots without a run, {worst:?} late");
            }
            let name = world.hosts[host].name.to_string();
            let fired = world.stamps.all().into_iter().find(|it| it.host == name && it.began > from);
            assert!(fired.is_none(), "{fired:?}");
            world.hosts[host].clock.set_skew(0);
            world.run_for(Duration::from_secs(8)).await;
        }
        assert_eq!(audit(&mut world, &specs).await.missed, 0);
    });
}

#[test]
fn a_clock_that_jumps_to_and_fro_fires_no_slot_twice() {
    scenario_with_ledger("a_clock_that_jumps_to_and_fro_fires_no_slot_twice", 3, async |mut world| {
        let spec = deployed_cron(&mut world, 0, 1, each_second("tick")).await;
        world.run_for(Duration::from_secs(4)).await;
        for jump_ms in [1_500, -1_500, 5_000, 0, -5_000, 0, 90_000, 0] {
            let host = holder(&mut world, "tick").await;
            world.hosts[host].clock.set_skew(jump_ms);
            world.run_for(Duration::from_millis(2_300)).await;
            for host in 0..3 {
                world.hosts[host].clock.set_skew(0);
            }
            world.run_for(Duration::from_millis(1_700)).await;
        }
        world.run_for(Duration::from_secs(10)).await;
        // Two attempts for one slot would have been detected when they started.
        assert_eq!(audit(&mut world, &[spec]).await.missed, 0);
    });
}

#[test]
fn corrected_clocks_are_reported_until_they_have_caught_up() {
    let name = "corrected_clocks_are_reported_until_they_have_caught_up";
    scenario_with_ledger(name, 3, async |mut world| {
        let spec = deployed_cron(&mut world, 0, 1, each_second("tick")).await;
        world.run_for(Duration::from_secs(5)).await;
        let set = |world: &World, skew_ms| world.hosts.iter().for_each(|host| host.clock.set_skew(skew_ms));
        set(&world, 60_000);
        world.run_for(Duration::from_secs(10)).await;
        set(&world, 0);
        let says = |world: &World| {
            let told =
                |host: usize| world.view(host).problems.iter().any(|it| it.message.contains("the clock was set back"));
            (0..3).any(told)
        };
        let is_reported =
            |wanted| move |world: &World| if says(world) == wanted { Ok(()) } else { Err("not yet".to_owned()) };
        world.until(Duration::from_secs(15), "it is reported", is_reported(true)).await;
        world.until(Duration::from_secs(90), "the clocks have caught up", is_reported(false)).await;
        let from = world.stamps.now();
        world.run_for(Duration::from_secs(12)).await;
        let (worst, none) = lateness(&world, "tick", from, from + Duration::from_secs(10));
        assert!(none == 0 && worst < Duration::from_secs(1), "{none} slots without a run, {worst:?} late");
        audit(&mut world, &[spec]).await;
    });
}

#[test]
fn a_clock_that_is_off_is_named_on_every_node() {
    scenario_with_ledger("a_clock_that_is_off_is_named_on_every_node", 3, async |mut world| {
        world.run_for(Duration::from_secs(2)).await;
        world.hosts[2].clock.set_skew(600_000);
        let says = |world: &World, host: usize| {
            let problems = &world.view(host).problems;
            problems.iter().any(|it| it.subject == "n2" && it.message.contains("its clock is 10m ahead of the voters"))
        };
        let is_reported = |wanted: bool| {
            move |world: &World| match (0..3).find(|host| says(world, *host) != wanted) {
                None => Ok(()),
                Some(host) => Err(format!("n{host}: {:?}", world.view(host).problems)),
            }
        };
        world.until(Duration::from_secs(10), "its clock is named", is_reported(true)).await;
        world.hosts[2].clock.set_skew(0);
        world.until(Duration::from_secs(10), "it is right again", is_reported(false)).await;
    });
}
