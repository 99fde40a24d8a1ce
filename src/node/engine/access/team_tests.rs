//! Tests of two teams in one cluster: their claims, their limits and their networks.

use narun_core::refusal::RefusalCode;
use narun_crdt::access::Limits;
use narun_crdt::ticket::ticket_id;

use super::tests::{By, World};
use super::*;
use crate::backups;
use crate::input::Request;
use crate::requests::Answer;
use crate::settings::tests::change;
use crate::solo_cluster::name;

const SHOP: By = Some(3);
const BANK: By = Some(4);

/// Both teams have the same user, so that only their scopes tell them apart.
fn teams(limits: &Limits) -> World {
    let mut world = World::new();
    for (by, team) in [(SHOP, "shop"), (BANK, "bank")] {
        let (run_as, scope) = (["app".to_owned()].into(), [format!("{team}-*")].into());
        world.add_token(by.unwrap(), Grant { run_as, scope, limits: limits.clone(), ..Grant::of(Right::Operate) });
    }
    world
}

#[track_caller]
fn is_allowed(answer: Answer) -> bool {
    answer.inspect_err(|refusal| assert_eq!(refusal.code, RefusalCode::NotAllowed, "{refusal:?}")).is_ok()
}

fn routed(host: &str) -> String {
    format!("user: app, ports: [{{name: http}}], routes: [{{host: {host}, tls: off}}]")
}

#[test]
fn a_claim_stays_with_its_team_while_the_service_is_stopped_or_can_be_restored() {
    let (port, socket) =
        ("user: app, ports: [{name: a, port: 6000}]", "user: app, sockets: [{name: a, address: '127.0.0.1:6000'}]");
    for (own, other) in [(&*routed("bank.test"), &*routed("bank.test")), (port, port), (port, socket)] {
        let (mut world, service) = (teams(&Limits::default()), || name("bank-web"));
        world.deploy(BANK, "bank-web", own).unwrap();
        for request in [Request::Stop { service: service() }, Request::Delete { service: service(), keep_data: false }]
        {
            world.ask(BANK, request).unwrap();
            assert!(!is_allowed(world.deploy(SHOP, "shop-web", other)), "{other}");
        }
        world.ask(BANK, Request::Restore { service: service(), revision: None }).unwrap();
    }
}

#[test]
fn a_host_stays_with_its_team_while_a_rollback_can_return_to_it() {
    let mut world = teams(&Limits::default());
    for host in ["www.bank.test", "new.bank.test"] {
        world.deploy(BANK, "bank-web", &routed(host)).unwrap();
    }
    assert!(!is_allowed(world.deploy(SHOP, "shop-web", &routed("www.bank.test"))));
    assert!(is_allowed(world.deploy(BANK, "bank-old", &routed("www.bank.test"))));
}

#[test]
fn a_port_that_two_teams_had_before_stays_deployable() {
    let (mut world, port) = (teams(&Limits::default()), "user: app, ports: [{name: a, port: 6000}]");
    for service in ["bank-web", "shop-web"] {
        world.deploy(None, service, port).unwrap();
    }
    assert!(is_allowed(world.deploy(SHOP, "shop-web", port)));
}

#[test]
fn a_token_gets_only_its_hosts() {
    let mut world = teams(&Limits { hosts: ["*.shop.test".to_owned()].into(), memory_mb: None });
    assert!(is_allowed(world.deploy(SHOP, "shop-web", &routed("www.shop.test"))));
    assert!(!is_allowed(world.deploy(SHOP, "shop-login", &routed("login.bank.test"))));
    world.deploy(None, "shop-old", &routed("old.test")).unwrap();
    assert!(is_allowed(world.deploy(SHOP, "shop-old", &routed("old.test"))), "an administrator has given it that host");
}

#[test]
fn the_programs_of_a_scope_share_its_memory() {
    let mut world = teams(&Limits { hosts: [].into(), memory_mb: Some(100) });
    let scale = |replicas| Request::Scale { service: name("shop-web"), node: None, replicas };
    assert!(!is_allowed(world.deploy(SHOP, "shop-web", "user: app")));
    assert!(!is_allowed(world.deploy(SHOP, "shop-web", "user: app, memoryMB: 1, memoryMaxMB: 101")));
    assert!(is_allowed(world.deploy(SHOP, "shop-web", "user: app, memoryMB: 30, replicas: 2")));
    assert!(is_allowed(world.deploy(BANK, "bank-web", "user: app, memoryMB: 100")));
    assert!(is_allowed(world.ask(SHOP, scale(3))) && !is_allowed(world.ask(SHOP, scale(4))));
    assert!(!is_allowed(world.submit(SHOP, "shop-job", "user: app, memoryMB: 11")));
    assert!(is_allowed(world.submit(SHOP, "shop-job", "user: app, memoryMB: 10")));
    world.ask(None, scale(9)).unwrap();
    assert!(is_allowed(world.deploy(SHOP, "shop-web", "user: app, memoryMB: 30, replicas: 8")), "it may shrink");
}

#[test]
fn a_backup_target_takes_only_the_volumes_of_its_names() {
    let mut world = teams(&Limits::default());
    let backed_up = "user: app, volumes: [{name: data, path: data, backup: {to: [offsite]}}]";
    backups::tests::put(&mut world.solo.node, "offsite", "key", false).unwrap();
    assert!(is_allowed(world.deploy(SHOP, "shop-old", backed_up)));
    let limit = backups::Request::Limit { name: "offsite".parse().unwrap(), users: vec!["bank-*".to_owned()] };
    backups::tests::ask(&mut world.solo.node, limit).unwrap();
    backups::tests::put(&mut world.solo.node, "offsite", "key", true).unwrap();
    assert!(!is_allowed(world.deploy(SHOP, "shop-db", backed_up)));
    assert!(
        is_allowed(world.deploy(BANK, "bank-db", backed_up)) && is_allowed(world.deploy(SHOP, "shop-old", backed_up))
    );
}

#[test]
fn only_an_administrator_exceeds_the_ceiling_of_the_sandbox() {
    let mut world = teams(&Limits::default());
    let wide = "user: app, mode: landlock, landlock: {paths: [{path: /, modes: rx}]}";
    for (setting, value) in [("programs.mode", "landlock"), ("programs.ceiling", "true")] {
        assert!(is_allowed(world.deploy(SHOP, "shop-wide", wide)));
        change(&mut world.solo.node, setting, None, Some(value)).unwrap();
    }
    assert!(!is_allowed(world.deploy(SHOP, "shop-web", wide)) && !is_allowed(world.exec(SHOP, "shop-wide")));
    let relative = "user: app, mode: landlock, landlock: {paths: [{path: ., modes: r}]}";
    assert!(!is_allowed(world.submit(SHOP, "shop-job", &format!("{relative}, workingDirectory: /"))));
    assert!(
        is_allowed(world.deploy(SHOP, "shop-web", "user: app")) && is_allowed(world.submit(SHOP, "shop-job", relative))
    );
}

#[test]
fn a_program_belongs_to_the_teams_that_could_have_deployed_it() {
    let mut world = teams(&Limits::default());
    for (by, service, fields) in [
        (SHOP, "shop-web", "user: app"),
        (None, "shop-cache", "user: app"),
        (None, "shop-agent", ""),
        (BANK, "bank-web", "user: app"),
        (None, "monitor", "user: app"),
    ] {
        world.deploy(by, service, fields).unwrap();
    }
    world.ask(None, Request::RevokeToken { id: ticket_id(&[3; 32]) }).unwrap();
    world.ask(None, Request::Restart { service: name("shop-web") }).unwrap();
    let cluster = &world.solo.node.engine.cluster;
    let of = |users: &TokenUsers, service| {
        users.teams_of(&cluster.services.get(&name(service)).unwrap().current, &cluster.config)
    };
    let [web, cache, agent, bank, monitor] =
        ["shop-web", "shop-cache", "shop-agent", "bank-web", "monitor"].map(|it| of(&cluster.config.token_users, it));
    assert!(web.need_filter() && cache.need_filter() && !agent.need_filter() && !monitor.need_filter());
    assert!(web.may_reach(&cache.ids) && !web.may_reach(&bank.ids) && !web.may_reach(&agent.ids));
    assert_eq!(of(&TokenUsers::default(), "shop-web"), web, "a node that has joined since knows it too");
}
