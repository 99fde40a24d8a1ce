//! Tests of certificates on several engines.

mod ca;
mod world;

use std::time::Duration;

use rand::RngExt;

use narun_core::ids::{SecretName, ServiceName};
use narun_core::refusal::RefusalCode;
use narun_crdt::access::{Grant, Right};
use narun_crdt::certificate::task::Location;
use narun_crdt::certificate::task::{Outcome, TaskError};
use narun_crdt::certificate::{Cause, KEY_AREA, Method};
use narun_crdt::ticket::ticket_id;
use narun_spec::ServiceSpec;

use super::SettingsChange;
use super::view::CertificateState;
use crate::effect::Response;
use crate::input::{Deploy, NewSecret, NewToken, Request, SealedSecret};
use crate::requests::Answer;
use crate::solo_cluster::SoloCluster;
use crate::tests::Node;
use crate::view::ProblemCode;
use ca::error;
use world::World;

const HOST: &str = "shop.example.com";
const SECOND: Duration = Duration::from_secs(1);
const DAY: Duration = Duration::from_secs(86_400);

impl World {
    fn deploy(&mut self, routes: &str) -> Answer {
        self.node().deploy(&format!("{{name: web, tag: v1, ports: [{{name: http}}], routes: [{routes}]}}"))
    }

    /// A world in which [`HOST`] has its certificate.
    fn serving(ingress: &[bool]) -> Self {
        let mut world = Self::new(0, ingress);
        world.deploy(&format!("{{host: {HOST}}}")).unwrap();
        world.until(|world| world.serves(HOST) && world.row().state == CertificateState::Valid);
        world
    }

    fn set_secret(&mut self, value: &str) {
        let new = NewSecret::unchanged(SecretName::new("own").unwrap());
        let (version, readers) = self.node().engine.cluster.next_sealing(&new).unwrap();
        let readers = readers.into_iter().map(|(reader, _)| reader).collect();
        let sealed = SealedSecret { new, version, readers, sealed: value.into() };
        self.node().request(Request::PutSecret(Box::new(sealed))).unwrap();
        self.wait(2 * SECOND);
    }

    fn renew(&mut self) -> Answer {
        self.node().request(Request::RenewCertificate { host: HOST.to_owned() })
    }

    fn change(&mut self, change: SettingsChange) -> Answer {
        self.node().request(Request::ChangeAcme(Box::new(change)))
    }

    fn replace_issuer(&mut self) {
        let issuer = self.issuer().unwrap();
        self.kill(issuer);
        self.until(|world| world.issuer().is_some());
        self.start(issuer);
        self.wait(3 * SECOND);
    }

    fn keys(&mut self) -> usize {
        self.node().engine.cluster.secrets.internal(KEY_AREA).count()
    }
}

#[test]
fn a_host_gets_one_certificate_whenever_the_issuer_dies() {
    let (hosts, mut resumed) = ([HOST, "a.example.com", "b.example.com"], 0);
    for seed in 0..30 {
        let mut world = World::new(seed, &[true; 3]);
        world.deploy(&hosts.map(|host| format!("{{host: {host}}}")).join(", ")).unwrap();
        world.until(|world| world.issuer().is_some());
        (0..seed).for_each(|_| world.step());
        let Some(issuer) = world.issuer() else { panic!("seed {seed}: the lease has moved") };
        world.kill(issuer);
        let open: Vec<usize> = (0..world.ca.orders.len()).filter(|at| world.ca.orders[*at].outcome.is_none()).collect();
        let downtime = world.rng.random_range(1..20);
        world.wait(SECOND * downtime);
        world.start(issuer);
        world.until(|world| hosts.iter().all(|host| world.serves(host)));
        world.wait(5 * SECOND);
        for host in hosts {
            let orders = || world.ca.orders.iter().filter(|order| order.host == host);
            let outcomes: Vec<&Outcome> = orders().filter_map(|order| order.outcome.as_ref()).collect();
            assert!(matches!(outcomes[..], [Outcome::Issued { .. }]), "seed {seed}, {host}: {outcomes:?}");
            // An order is abandoned only if its issuer dies before another node has heard of it.
            assert!(orders().count() <= 2, "seed {seed}, {host}");
        }
        resumed += open.iter().filter(|at| world.ca.orders[**at].outcome.is_some()).count();
        assert_eq!(world.problems(), [""; 0], "seed {seed}");
    }
    assert!(resumed > 0, "no seed has killed the issuer in mid-order");
}

#[test]
fn an_account_and_a_certificate_are_kept_if_the_lease_lapses_during_their_tasks() {
    let mut world = World::new(0, &[true]);
    world.deploy(&format!("{{host: {HOST}}}")).unwrap();
    world.until(|world| world.ca.accounts == 1);
    world.stall(10 * SECOND);
    assert_eq!(world.issuer(), None);
    world.until(|world| world.ca.orders.iter().any(|order| order.outcome.is_some()));
    world.stall(10 * SECOND);
    assert_eq!((world.issuer(), world.row().state), (None, CertificateState::Valid));
    world.until(|world| world.serves(HOST));
    assert_eq!((world.ca.accounts, world.ca.orders.len()), (1, 1));
}

#[test]
fn a_silent_ledger_is_a_problem_once_a_route_needs_a_certificate() {
    let mut world = World::new(0, &[true]);
    world.deploy(&format!("{{host: {HOST}, tls: off}}")).unwrap();
    let mut solo = SoloCluster::new(std::mem::replace(world.node(), Node::founder()));
    let is_reported = |solo: &mut SoloCluster| {
        solo.wait(20 * SECOND);
        solo.node.problems().iter().any(|problem| problem.code == ProblemCode::NoSlotFires)
    };
    solo.is_dark = true;
    assert!(!is_reported(&mut solo));
    solo.node.deploy(&format!("{{name: web, tag: v2, ports: [{{name: http}}], routes: [{{host: {HOST}}}]}}")).unwrap();
    assert!(is_reported(&mut solo));
}

#[test]
fn certificates_of_a_minute_never_expire_while_nodes_fail() {
    for seed in 0..3 {
        let mut world = World::new(seed, &[true; 3]);
        world.ca.lifetime = 60 * SECOND;
        world.deploy(&format!("{{host: {HOST}}}")).unwrap();
        world.until(|world| world.serves(HOST));
        for _ in 0..6 {
            let (victim, seconds) = (world.issuer().unwrap_or(0), world.rng.random_range(5..25));
            world.kill(victim);
            for second in 0..35 {
                if second == seconds {
                    world.start(victim);
                }
                world.wait(SECOND);
                assert!(world.served(HOST).iter().all(Option::is_some), "seed {seed}");
                assert!(world.row().description.unwrap().not_after > world.now.wall, "seed {seed}");
            }
        }
        let issued = world.ca.orders.iter().filter(|order| order.outcome.is_some()).count();
        assert!((5..=8).contains(&issued), "seed {seed}: {issued} certificates in 210 s");
    }
}

#[test]
fn a_certificate_without_a_route_is_kept_only_for_the_scope_that_had_it() {
    for (service, is_kept) in [("web", true), ("other", false)] {
        let mut world = World::serving(&[true]);
        world.deploy("").unwrap();
        world.wait(SECOND);
        let (node, secret) = (world.node(), [1; 32]);
        let grant =
            Grant { run_as: ["app".into()].into(), scope: [service.into()].into(), ..Grant::of(Right::Operate) };
        let token = NewToken { holder: "ci".into(), grant, rule: None, ttl: DAY, secret };
        node.request(Request::CreateToken(Box::new(token))).unwrap();
        // The token may replace only a service that runs as its user.
        node.request(Request::Delete { service: ServiceName::new("web").unwrap(), keep_data: false }).unwrap();
        world.wait(SECOND);
        let node = world.node();
        let routed = format!("ports: [{{name: http}}], routes: [{{host: {HOST}}}], command: /bin/true");
        let spec = ServiceSpec::parse(&format!("{{name: {service}, tag: v2, user: app, {routed}}}")).unwrap();
        let (images, files, first_lines, rules) = Default::default();
        let (acks_timeout, dry_run, stopped) = (Duration::ZERO, false, false);
        let deploy = Deploy { spec, images, acks: 1, acks_timeout, dry_run, first_lines, files, stopped, rules };
        let has_certificate =
            |node: &Node| node.engine.cluster.certificates.records.get(HOST).is_some_and(|it| it.issued.is_some());
        let by_token =
            |it| Request::ByToken { id: ticket_id(&secret), request: Box::new(Request::Deploy(Box::new(it))) };
        let missing =
            format!("{{name: {service}, tag: v2, user: app, env: {{A: {{secret: {service}.key}}}}, {routed}}}");
        let refused = node.request(by_token(Deploy { spec: ServiceSpec::parse(&missing).unwrap(), ..deploy.clone() }));
        assert_ne!(refused.unwrap_err().code, narun_core::refusal::RefusalCode::NotAllowed);
        assert!(has_certificate(node));
        node.request(by_token(deploy)).unwrap();
        assert_eq!(has_certificate(node), is_kept);
    }
}

#[test]
fn a_challenge_waits_for_every_proxy_but_not_for_ever() {
    let mut world = World::new(0, &[true; 3]);
    world.hosts[1].is_stuck = true;
    world.deploy(&format!("{{host: {HOST}}}")).unwrap();
    world.wait(50 * SECOND);
    assert!(matches!(&world.ca.orders[..], [order] if order.outcome.is_none()));
    world.until(|world| world.serves(HOST));
}

#[test]
fn the_other_challenge_is_tried_and_remembered() {
    let mut world = World::new(0, &[true]);
    world.ca.blocked = vec![Method::Http01];
    world.deploy(&format!("{{host: {HOST}}}")).unwrap();
    world.until(|world| world.serves(HOST));
    world.renew().unwrap();
    world.wait(10 * SECOND);
    let methods: Vec<Method> = world.ca.orders.iter().map(|order| order.challenge.method).collect();
    assert_eq!(methods, [Method::Http01, Method::TlsAlpn01, Method::TlsAlpn01]);
    assert_eq!((world.row().state, world.problems()), (CertificateState::Valid, vec![]));
}

#[test]
fn the_backoff_survives_the_issuer_and_a_user_can_skip_it() {
    let mut world = World::new(0, &[true; 3]);
    world.ca.blocked = vec![Method::Http01, Method::TlsAlpn01];
    world.deploy(&format!("{{host: {HOST}}}")).unwrap();
    world.until(|world| !world.problems().is_empty());
    let problem = "certificate-failing: cannot get a certificate: http-01: no response; tls-alpn-01: no response";
    assert_eq!(world.problems(), [problem]);
    world.replace_issuer();
    world.until(|world| world.ca.orders.len() == 3);
    assert!(world.ca.orders[2].at.since(world.ca.orders[1].at) >= 120 * SECOND);
    world.wait(10 * SECOND);
    world.ca.blocked.clear();
    world.renew().unwrap();
    world.until(|world| world.serves(HOST) && world.problems().is_empty());
    assert_eq!((world.ca.orders.len(), world.keys()), (4, 2), "failed orders share their key");
}

#[test]
fn requests_during_an_outage_do_not_lengthen_the_backoff() {
    let mut world = World::serving(&[true]);
    world.ca.error = Some(error(Cause::Unavailable, "maintenance"));
    for _ in 0..12 {
        world.renew().unwrap();
        world.wait(2 * SECOND);
    }
    assert_eq!(world.problems().len(), 1);
    world.ca.error = None;
    world.wait(30 * SECOND);
    assert_eq!((world.ca.orders.len(), world.problems().len()), (2, 0));
}

#[test]
fn nothing_overrides_the_retry_after_of_the_ca() {
    let mut world = World::serving(&[true; 3]);
    world.ca.error = Some(TaskError { retry_after: Some(DAY), ..error(Cause::RateLimited, "too many") });
    world.renew().unwrap();
    world.until(|world| world.problems() == ["certificate-failing: cannot get a certificate: too many"]);
    let requests = world.ca.requests;
    world.ca.error = None;
    world.renew().unwrap();
    world.change(SettingsChange { email: Some("ops@example.com".into()), ..SettingsChange::default() }).unwrap();
    world.wait(SECOND);
    world.replace_issuer();
    world.skip(DAY / 2);
    assert_eq!((world.ca.requests, world.serves(HOST)), (requests, true));
    world.skip(DAY / 2);
    world.until(|world| world.ca.orders.len() == 2 && world.problems().is_empty());
}

#[test]
fn a_failure_under_a_clock_that_was_ahead_delays_no_order() {
    let mut world = World::new(0, &[true]);
    world.wait(5 * SECOND);
    world.skip(DAY);
    world.ca.error = Some(error(Cause::Unavailable, "maintenance"));
    world.deploy(&format!("{{host: {HOST}}}")).unwrap();
    world.until(|world| world.ca.requests > 1);
    world.wait(SECOND);
    world.now.wall.0 -= u64::try_from(DAY.as_millis()).unwrap();
    world.ca.error = None;
    world.until(|world| world.serves(HOST));
}

#[test]
fn many_hosts_do_not_flood_a_ca_that_is_down() {
    let mut world = World::new(0, &[true]);
    world.ca.error = Some(TaskError { retry_after: Some(60 * SECOND), ..error(Cause::Unavailable, "maintenance") });
    let hosts: Vec<String> = (0..30).map(|n| format!("h{n}.example.com")).collect();
    world.deploy(&hosts.iter().map(|host| format!("{{host: {host}}}")).collect::<Vec<_>>().join(", ")).unwrap();
    world.wait(50 * SECOND);
    assert_eq!((world.ca.requests, world.problems().len()), (1, super::view::LISTED_MAX));
    world.ca.error = None;
    world.until(|world| hosts.iter().all(|host| world.serves(host)));
    assert!(world.ca.accounts == 1 && world.ca.orders_by_host().values().all(|count| *count == 1));
}

#[test]
fn the_window_of_the_ca_moves_the_renewal() {
    let mut world = World::serving(&[true]);
    let (start, end) = (world.now.wall.plus(DAY), world.now.wall.plus(2 * DAY));
    world.ca.window = Some((start, end));
    world.until(|world| (start..end).contains(&world.row().renew_at.unwrap()));
    assert_eq!(world.ca.orders.len(), 1);
    world.skip(2 * DAY);
    world.until(|world| world.ca.orders.len() == 2);
    world.wait(70 * SECOND);
    assert_eq!(world.ca.orders.len(), 2, "a window that stays in the past causes no series of orders");
}

#[test]
fn an_expiry_is_a_problem_with_the_reason() {
    let mut world = World::serving(&[true]);
    world.ca.error = Some(error(Cause::Rejected, "forbidden by policy"));
    world.skip(80 * DAY);
    world.until(|world| world.problems().len() == 2);
    assert!(world.problems()[0].starts_with("certificate-expiring") && world.problems()[0].ends_with("by policy"));
    world.skip(10 * DAY);
    assert_eq!((world.row().state, world.serves(HOST)), (CertificateState::Expired, true));
}

#[test]
fn another_ca_or_a_lost_account_gets_a_new_account() {
    let mut world = World::serving(&[true]);
    world.change(SettingsChange { directory: Some("https://ca.test/d".into()), ..SettingsChange::default() }).unwrap();
    world.until(|world| world.ca.orders.len() == 2 && world.row().state == CertificateState::Valid);
    world.wait(2 * SECOND);
    world.ca.error = Some(error(Cause::UnknownAccount, "no such account"));
    world.renew().unwrap();
    world.until(|world| world.row().error.is_some());
    world.ca.error = None;
    world.until(|world| world.ca.orders.len() == 3);
    assert_eq!(world.ca.accounts, 3);
}

#[test]
fn nothing_is_ordered_without_ingress_and_a_later_node_gets_the_keys() {
    let mut world = World::new(0, &[false; 3]);
    world.deploy(&format!("{{host: {HOST}}}")).unwrap();
    world.wait(5 * SECOND);
    assert_eq!((world.row().state, world.ca.requests), (CertificateState::Unavailable, 0));
    assert!(world.wants.leases.is_empty());
    world.add(true);
    world.until(|world| world.serves(HOST));
    world.add(true);
    world.until(|world| world.serves(HOST));
    assert_eq!(world.ca.orders.len(), 1);
    assert!(world.engines().all(|engine| engine.view().secrets.is_empty()), "users see no keys");
}

#[test]
fn hosts_that_the_ca_cannot_validate_are_explained() {
    let mut world = World::new(0, &[true]);
    world.deploy("{host: app.localhost}, {host: shop.test}").unwrap();
    world.wait(5 * SECOND);
    let ends = ["for `localhost`", "for a name outside the public DNS"];
    assert!(world.problems().iter().zip(ends).all(|(problem, end)| problem.ends_with(end)));
    assert_eq!((world.problems().len(), world.ca.requests), (2, 0));
    assert_eq!(world.renew().unwrap_err().code, RefusalCode::NotFound);
}

#[test]
fn an_unused_certificate_is_kept_until_it_expires() {
    let mut world = World::serving(&[true]);
    let delete = || Request::Delete { service: ServiceName::new("web").unwrap(), keep_data: false };
    world.node().request(delete()).unwrap();
    world.skip(DAY);
    assert_eq!(world.served(HOST), [None]);
    world.deploy(&format!("{{host: {HOST}}}")).unwrap();
    assert_eq!((world.serves(HOST), world.keys()), (true, 2));
    world.node().request(delete()).unwrap();
    world.skip(90 * DAY);
    world.until(|world| world.wants.leases.is_empty());
    assert!(world.node().engine.cluster.certificates.records.is_empty());
    assert_eq!((world.ca.orders.len(), world.keys()), (1, 1), "only the account is left");
}

#[test]
fn an_own_certificate_follows_its_secret_and_outlasts_mistakes() {
    let mut world = World::new(0, &[false, false, false, true]);
    let route = format!("{{host: {HOST}, tls: {{secret: own}}}}");
    assert!(world.deploy(&route).unwrap_err().message.contains("no secret `own`"));
    world.set_secret("*.example.com 600");
    world.deploy(&route).unwrap();
    world.until(|world| world.row().state == CertificateState::Valid);
    for (value, why) in [("nonsense", "there is no certificate"), ("example.com 600", "not among")] {
        world.set_secret(value);
        assert!(world.problems()[0].contains(why) && world.problems()[0].ends_with("still in use"));
        assert_eq!(world.served(HOST), [Some("*.example.com 600".to_owned())]);
    }
    world.set_secret("shop.example.com 600");
    assert_eq!((world.served(HOST), world.problems()), (vec![Some("shop.example.com 600".to_owned())], vec![]));
    world.kill(3);
    world.start(3);
    assert!(
        !world.hosts[3].node.engine.components.certificates.is_loaded(),
        "a running proxy keeps its keys meanwhile"
    );
    world.until(|world| world.hosts[3].node.engine.components.certificates.is_loaded());
    assert!(world.serves(HOST));
    world.skip(550 * SECOND);
    assert_eq!(world.row().state, CertificateState::Expiring);
    assert_eq!(world.renew().unwrap_err().code, RefusalCode::Invalid);

    let users = world.node().engine.cluster.secret_users(&SecretName::new("own").unwrap(), &Default::default());
    assert_eq!(users.iter().map(ToString::to_string).collect::<Vec<_>>(), [format!("the route of `{HOST}`")]);
    world.node().request(Request::DeleteSecret { name: SecretName::new("own").unwrap(), force: true }).unwrap();
    world.until(|world| world.served(HOST) == [None]);
    assert_eq!(world.ca.requests, 0);
}

#[test]
fn settings_are_checked_and_an_empty_value_resets_one() {
    let mut world = World::new(0, &[false]);
    let (none, text) = (SettingsChange::default, |text: &str| Some(text.to_owned()));
    for wrong in [
        SettingsChange { directory: text("http://ca.test/d"), ..none() },
        SettingsChange { email: text("a@b.test, c@d.test"), ..none() },
        SettingsChange { profile: text("two\nlines"), ..none() },
        SettingsChange { external_id: text("id"), ..none() },
        SettingsChange { external_id: text("id"), external_secret: text("absent"), ..none() },
    ] {
        assert_eq!(world.change(wrong.clone()).unwrap_err().code, RefusalCode::Invalid, "{wrong:?}");
    }
    world.change(SettingsChange { email: text(" ops@example.com\r\n"), profile: text("short"), ..none() }).unwrap();
    let Ok(Response::AcmeSettings(now)) = world.change(SettingsChange { profile: text(""), ..none() }) else {
        panic!()
    };
    assert_eq!((now.email, now.profile), (text("ops@example.com"), None));
}

#[test]
fn a_name_that_arrives_or_moves_ends_the_backoff_but_a_restless_one_floods_no_ca() {
    for is_here in [true, false] {
        let mut world = World::new(0, &[true]);
        world.ca.blocked = vec![Method::Http01, Method::TlsAlpn01];
        world.ca.location.addresses = vec![[192, 0, 2, 1].into()];
        world.deploy(&format!("{{host: {HOST}}}")).unwrap();
        world.wait(20 * SECOND);
        assert_eq!(world.ca.orders.len(), 2);
        world.ca.blocked.clear();
        world.ca.location = Location { addresses: vec![[192, 0, 2, 2].into()], is_here };
        world.wait(20 * SECOND);
        assert!(world.serves(HOST));
    }
    let mut world = World::new(0, &[true]);
    world.ca.blocked = vec![Method::Http01, Method::TlsAlpn01];
    world.deploy(&format!("{{host: {HOST}}}")).unwrap();
    for last in 0..10 {
        world.ca.location.addresses = vec![[192, 0, 2, last].into()];
        world.wait(11 * SECOND);
    }
    assert_eq!(world.ca.orders.len(), 4);
}

#[test]
fn the_role_moves_on_from_each_issuer_that_cannot_reach_the_ca() {
    let mut world = World::serving(&[true; 3]);
    world.ca.error = Some(TaskError { is_unreachable: true, ..error(Cause::Unavailable, "timed out") });
    world.renew().unwrap();
    let mut issuers = std::collections::BTreeSet::new();
    for _ in 0..60 {
        world.wait(SECOND);
        issuers.extend(world.issuer());
    }
    assert_eq!(issuers.len(), 3);
    assert!(world.problems()[0].contains(": on `n"), "{:?}", world.problems());
}

#[test]
fn many_hosts_delay_neither_the_next_issuer_nor_the_problem() {
    let mut world = World::serving(&[true; 3]);
    world.wait(SECOND);
    world.ca.error = Some(TaskError { is_unreachable: true, ..error(Cause::Unavailable, "timed out") });
    let before = world.ca.requests;
    world.deploy(&(0..12).map(|n| format!("{{host: h{n}.example.com}}")).collect::<Vec<_>>().join(", ")).unwrap();
    let mut issuers = std::collections::BTreeSet::new();
    for _ in 0..60 {
        if world.ca.requests - before < 8 {
            world.wait(SECOND);
            issuers.extend(world.issuer());
        }
    }
    assert_eq!((issuers.len(), world.problems().len()), (3, 12), "{:?}", world.problems());
}

#[test]
fn an_error_of_the_ca_for_one_host_delays_no_other() {
    for retry_after in [None, Some(60 * SECOND)] {
        let mut world = World::new(0, &[true]);
        (world.ca.broken, world.ca.broken_for) = (Some("bad.example.com"), retry_after);
        world.deploy("{host: bad.example.com}").unwrap();
        world.wait(140 * SECOND);
        assert!(world.ca.orders.len() > 1 || retry_after.is_some(), "a failing order is replaced");
        world.deploy(&format!("{{host: bad.example.com}}, {{host: {HOST}}}")).unwrap();
        world.wait(15 * SECOND);
        assert!(world.serves(HOST));
    }
}

#[test]
fn one_order_meets_a_rate_limit_and_all_resume_at_the_time_of_the_ca() {
    let mut world = World::serving(&[true]);
    world.wait(SECOND);
    world.ca.error = Some(TaskError { retry_after: Some(5 * SECOND), ..error(Cause::RateLimited, "too many") });
    let hosts: Vec<String> = (0..12).map(|n| format!("h{n}.example.com")).collect();
    let before = world.ca.requests;
    world.deploy(&hosts.iter().map(|host| format!("{{host: {host}}}")).collect::<Vec<_>>().join(", ")).unwrap();
    world.wait(4 * SECOND);
    assert_eq!(world.ca.requests - before, 1);
    world.ca.error = None;
    world.wait(20 * SECOND);
    assert!(hosts.iter().all(|host| world.serves(host)));
}

#[test]
fn an_own_certificate_outlasts_restarts_until_its_successor_exists() {
    let mut world = World::new(0, &[false, false, false, true]);
    world.set_secret("shop.example.com 6000");
    world.deploy(&format!("{{host: {HOST}, tls: {{secret: own}}}}")).unwrap();
    world.until(|world| world.serves(HOST));
    world.set_secret("nonsense");
    world.ca.error = Some(error(Cause::Unavailable, "maintenance"));
    for route in [format!("{{host: {HOST}, tls: {{secret: own}}}}"), format!("{{host: {HOST}}}")] {
        world.deploy(&route).unwrap();
        world.wait(2 * SECOND);
        world.kill(3);
        world.start(3);
        world.wait(5 * SECOND);
        assert_eq!(world.served(HOST), [Some("shop.example.com 6000".to_owned())]);
        assert!(world.row().description.is_some());
    }
    world.add(true);
    let awaits_keys = |world: &World| world.hosts[4].node.engine.components.certificates.awaits_keys();
    assert!(awaits_keys(&world), "a new ingress node lacks that certificate, and must not get requests");
    world.ca.error = None;
    world.until(|world| !awaits_keys(world));
}

#[test]
fn a_rotation_replaces_every_key_before_it_revokes_a_certificate() {
    let mut world = World::serving(&[true; 3]);
    let old = world.served(HOST).remove(0).unwrap();
    world.ca.blocked = vec![Method::Http01, Method::TlsAlpn01];
    world.node().request(Request::RotateCertificates).unwrap();
    world.wait(90 * SECOND);
    assert_eq!((world.ca.accounts, world.ca.closed_accounts, world.ca.revoked.len()), (2, 1, 0));
    assert_eq!(world.served(HOST)[0].as_ref(), Some(&old));
    world.ca.blocked.clear();
    world.until(|world| !world.ca.revoked.is_empty());
    assert!(world.ca.revoked == [old.clone()] && world.serves(HOST) && !world.served(HOST).contains(&Some(old)));
}

#[test]
fn the_old_account_revokes_its_certificates_before_it_is_closed() {
    let mut world = World::serving(&[true]);
    world.node().request(Request::RotateCertificates).unwrap();
    world.until(|world| world.ca.closed_accounts == 1);
    assert_eq!(world.ca.revoked.len(), 1);
}
