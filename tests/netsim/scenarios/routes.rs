//! Claims on hosts and paths, and the health path of ingress nodes.

use narun_core::traffic::Withdrawal;
use narun_crdt::node_settings::IngressPorts;
use narun_engine::input::Request;
use narun_engine::traffic::view::RouteState;
use narun_engine::view::ProblemCode;

use super::*;
use crate::operations::{anywhere, on};

/// Asserts that every node reports exactly these services as having lost their route.
fn assert_losers(world: &World, losers: &[&str]) {
    for host in world.up() {
        let view = world.view(host);
        let lost = view.routes.iter().filter(|route| route.state == RouteState::Conflict);
        let lost: Vec<&str> = lost.filter_map(|route| Some(route.service.as_ref()?.as_str())).collect();
        let problems = view.problems.iter().filter(|problem| problem.code == ProblemCode::RouteConflict);
        assert_eq!(lost, losers, "at n{host}");
        assert_eq!(problems.map(|problem| problem.subject.as_str()).collect::<Vec<_>>(), losers, "at n{host}");
    }
}

#[test]
fn of_two_claims_across_a_partition_the_earlier_one_wins_everywhere() {
    scenario("of_two_claims_across_a_partition_the_earlier_one_wins_everywhere", 5, async |mut world| {
        let routed = |service, mark| Deployment::new(service, mark, anywhere(1)).routed("shop.test");
        split(&world, &[0, 1]);
        // The earlier claim is the minority's, has the later name, and belongs to the newer revision.
        deployed(&mut world, 0, routed("z", "z1")).await;
        world.run_for(Duration::from_secs(5)).await;
        deployed(&mut world, 3, routed("a", "a1")).await;
        world.run_for(Duration::from_secs(15)).await;
        deployed(&mut world, 1, routed("z", "z2")).await;
        world.fabric.heal_all();
        at_rest(&mut world, &[]).await;
        assert_losers(&world, &["a"]);

        assert_eq!(refused(&mut world, 4, Operation::Deploy(routed("a", "a2"))).await, RefusalCode::Conflict);
        deployed(&mut world, 4, routed("z", "z3")).await;
        done(&mut world, 2, Operation::Restart(service_name("a"))).await;
        at_rest(&mut world, &[]).await;
        assert_losers(&world, &["a"]);

        done(&mut world, 2, Operation::Delete(service_name("z"))).await;
        at_rest(&mut world, &[]).await;
        assert_losers(&world, &[]);
    });
}

#[test]
fn an_ingress_node_withdraws_if_only_its_own_instances_miss_their_database() {
    scenario("an_ingress_node_withdraws_if_only_its_own_instances_miss_their_database", 4, async |mut world| {
        for host in [0, 1] {
            let ports = Some(IngressPorts { http: Some(([0, 0, 0, 0], 80).into()), https: None });
            let request = Request::SetIngress { node: world.hosts[host].name.clone(), ports };
            assert!(matches!(world.ask(host, request).await, Some(Ok(_))));
        }
        // The second ingress node does not call the database itself.
        deployed(&mut world, 0, Deployment::new("db", "db1", on(&[3], 1)).connected(&[])).await;
        let web = Deployment::new("web", "web1", on(&[0, 2], 1)).routed("shop.test").connected(&["db"]);
        deployed(&mut world, 0, web).await;
        let withdrawals = async |world: &mut World| {
            world.run_for(Duration::from_secs(30)).await;
            [0, 1].map(|host| world.hosts[host].keeper.proxies().serving().expect("a proxy").0.withdrawal)
        };
        assert_eq!(withdrawals(&mut world).await, [None, None]);

        world.fabric.cut(world.hosts[0].key, world.hosts[3].key);
        assert_eq!(withdrawals(&mut world).await, [Some(Withdrawal::CutOff), None]);

        world.hosts[3].is_tunnel_closed = true;
        assert_eq!(withdrawals(&mut world).await, [None, None]);
    });
}
