use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, Instant};

use hyper::header::{HeaderMap, HeaderName, HeaderValue};
use hyper::{Method, Request, Version};
use narun_core::traffic::{Action, Port, Protocol, Route, Table};
use proptest::prelude::*;
use proptest::sample::select;

use super::balance::{Candidate, Choice};
use super::ejection::{self, Ejections};
use super::forwarded::{self, Peer};
use super::preamble::{self, ProxyHeader};
use super::refusal::Refusal;
use super::request::{self, Context, RequestDecision};
use super::retry::{self, Attempts, Outcome};
use super::router::{Authority, Router};
use super::{headers, path};
use crate::tests::route;

const BALANCER: &str = "10.0.0.1";
const UNTRUSTED: &str = "203.0.113.7";

const SEGMENTS: [&str; 16] = [
    "admin", "public", "%61dmin", "", ".", "..", "%2e", "%2E%2e", ".%2e", "..%2f", "%2Fadmin", "..;x", "admin;x",
    "..\\", "%", "...",
];

fn paths() -> impl Strategy<Value = String> {
    prop::collection::vec(select(SEGMENTS.to_vec()), 1..6).prop_map(|segments| format!("/{}", segments.join("/")))
}

fn find(routes: &[Route], host: &str, method: &str, path: &str) -> Result<usize, Refusal> {
    Router::new(routes).find(routes, host, method, &path::resolve(path))
}

fn header_map(lines: &[&str]) -> HeaderMap {
    let parse = |line: &&str| {
        let (name, value) = line.split_once(": ").unwrap();
        (name.parse::<HeaderName>().unwrap(), value.parse::<HeaderValue>().unwrap())
    };
    lines.iter().map(parse).collect()
}

/// What the client gets, or else the sorted head that the instance gets. Only `secure.test` has a certificate.
fn outcome(route: Route, from: &str, version: Version, target: &str, lines: &[&str]) -> String {
    let table = Table { routes: vec![route], ..Table::default() };
    let (mut head, ()) = Request::get(target).version(version).body(()).unwrap().into_parts();
    head.headers = header_map(lines);
    let peer = Peer::new(from.parse().unwrap(), false);
    let origin = peer.origin(&head.headers, &[(Ipv4Addr::new(10, 0, 0, 0).into(), 8)]);
    let context = Context {
        table: &table,
        router: &Router::new(&table.routes),
        origin: &origin,
        https_port: Some(8443),
        is_covered: &|host| host == "secure.test",
        challenge: &|host, token| (host == "new.test" && token == "t").then(|| "t.key".into()),
    };
    match request::decide(&context, &head, Some(0)).verdict {
        Ok(RequestDecision::Forward(forward)) => forward.rewrite(&mut head, &peer, &origin, Some(0)).unwrap(),
        Ok(RequestDecision::Redirect(status, location)) => return format!("{} {location}", status.as_u16()),
        Ok(RequestDecision::Challenge(text)) => return text,
        Ok(RequestDecision::ToHttps(location)) => return format!("308 {location}"),
        Ok(RequestDecision::Files(_, path, _)) => return path,
        Ok(RequestDecision::Health | RequestDecision::Ping) => return "healthy".into(),
        Ok(RequestDecision::Maintenance) => return "maintenance".into(),
        Err(refusal) => return refusal.describe().1.into(),
    }
    let mut lines: Vec<_> = head.headers.iter().map(|(name, value)| format!("{name}: {value:?}")).collect();
    lines.sort();
    format!("{} {}", head.uri, lines.join(" ").replace('"', ""))
}

fn get(route: Route, target: &str, lines: &[&str]) -> String {
    outcome(route, UNTRUSTED, Version::HTTP_11, target, lines)
}

#[test]
fn exact_host_then_longest_path_then_listed_method() {
    let post = |route| Route { methods: vec!["POST".into()], ..route };
    let routes = [
        route("*.a.test", "/"),
        route("*.a.test", "/api/v1"),
        route("x.a.test", "/api"),
        post(route("x.a.test", "/api")),
        route("x.a.test", "/api/v2"),
        post(route("b.test", "/hook")),
    ];
    for (host, method, path, expected) in [
        ("x.a.test", "GET", "/api/v1", Ok(2)),
        ("x.a.test", "POST", "/api/", Ok(3)),
        ("x.a.test", "POST", "//api//v2/x", Ok(4)),
        ("x.a.test", "GET", "/apiary", Ok(0)),
        ("y.a.test", "GET", "/%61pi/v1", Ok(1)),
        ("y.a.test", "GET", "/api/v1/a%2Fb;c", Ok(1)),
        ("y.a.test", "GET", "/api%2Fv1", Err(Refusal::AmbiguousPath)),
        ("y.a.test", "GET", "/api/v1/..%2F..%2Fx", Err(Refusal::AmbiguousPath)),
        ("a.test", "GET", "/", Err(Refusal::NoRoute)),
        ("z.y.a.test", "GET", "/", Err(Refusal::NoRoute)),
        ("b.test", "GET", "/hook", Err(Refusal::Method("POST".into()))),
    ] {
        assert_eq!(find(&routes, host, method, path), expected, "{method} {host}{path}");
    }
    assert_eq!(find(&[route("a.test", "/a%2Fb")], "a.test", "GET", "/a%2fb/c"), Ok(0));
}

#[test]
fn hosts_are_normalized_or_refused() {
    let parse = |text| Authority::parse(text).map(|authority| (authority.host.into_owned(), authority.port));
    assert_eq!(parse("Shop.Test.:8080"), Some(("shop.test".into(), Some(8080))));
    assert_eq!(parse("[::1]"), Some(("[::1]".into(), None)));
    for invalid in ["", ":80", "a.test:x", "a.test:99999", "a.test/x", "u@a.test", "a.test, b.test", "*.a.test"] {
        assert_eq!(parse(invalid), None, "{invalid}");
    }
    assert_eq!(get(route("a.test", "/"), "/", &[]), "invalid-host");
    assert_eq!(get(route("a.test", "/"), "/", &["host: a.test", "host: b.test"]), "invalid-host");
    assert_eq!(get(route("a.test", "/"), narun_core::traffic::HEALTH_PATH, &[]), "healthy");
    assert!(get(route("a.test", "/"), "http://a.test", &["host: b.test"]).starts_with("/ host: a.test "));
}

#[test]
fn an_untrusted_client_cannot_forge_or_remove_forwarded_headers() {
    let sent = [
        "host: a.test:81",
        "x-forwarded-for: 1.1.1.1",
        "x_forwarded_for: 1.1.1.1",
        "x-forwarded-proto: https",
        "x-forwarded-ssl: on",
        "forwarded: for=1.1.1.1",
        "x-real-ip: 1.1.1.1",
        "connection: x-forwarded-for, host",
        "connection: X-Private, upgrade",
        "x-private: 1",
        "upgrade: h2c",
        "proxy: 1.1.1.1",
        "cookie: a=1",
        "cookie: b=2",
    ];
    assert_eq!(
        get(route("a.test", "/"), "/a/../b?c=..", &sent),
        "/b?c=.. cookie: a=1; b=2 host: a.test:81 x-forwarded-for: 203.0.113.7 x-forwarded-host: a.test:81 \
         x-forwarded-proto: http x-real-ip: 203.0.113.7"
    );
}

#[test]
fn a_trusted_proxy_names_the_client_and_the_scheme() {
    let sent = [
        "host: a.test",
        "x-forwarded-for: 1.1.1.1, 2.2.2.2:5",
        "x-forwarded-for: 10.0.0.2",
        "x-forwarded-proto: https",
        "forwarded: for=2.2.2.2",
    ];
    assert_eq!(
        outcome(Route { tls: true, ..route("a.test", "/") }, BALANCER, Version::HTTP_11, "/", &sent),
        "/ forwarded: for=2.2.2.2, for=10.0.0.1 host: a.test x-forwarded-for: 1.1.1.1, 2.2.2.2:5, 10.0.0.2, 10.0.0.1 \
         x-forwarded-host: a.test x-forwarded-proto: https x-real-ip: 2.2.2.2"
    );
}

#[test]
fn a_client_cannot_pass_for_its_trusted_proxy() {
    let balancer = BALANCER.parse().unwrap();
    let sent = HeaderValue::from_bytes(b"\xff, 2.2.2.2").unwrap();
    let headers = [("x-forwarded-for".parse().unwrap(), sent)].into_iter().collect();
    assert_eq!(Peer::new(balancer, false).origin(&headers, &[(balancer, 32)]).client, "2.2.2.2");
}

#[test]
fn the_prefix_is_stripped_and_reported() {
    let action = Action::Forward { port: Port::Number(1), strips_prefix: true, protocol: Protocol::Auto };
    for (target, expected) in [("/api", "/ "), ("/api?a", "/?a "), ("/%61pi/x%20y//?a", "/x%20y//?a ")] {
        let head = get(Route { action: action.clone(), ..route("a.test", "/api") }, target, &["host: a.test"]);
        assert!(head.starts_with(expected) && head.contains("x-forwarded-prefix: /api "), "{head}");
    }
}

#[test]
fn only_grpc_goes_to_the_instance_as_http2() {
    let head = |content_type| {
        outcome(route("a.test", "/"), UNTRUSTED, Version::HTTP_2, "https://a.test/s/M", &[content_type, "te: trailers"])
    };
    assert!(head("content-type: application/grpc+proto").starts_with("http://a.test/s/M content-type"));
    assert!(head("content-type: application/grpc").contains("te: trailers"));
    assert!(head("content-type: application/grpc-web").starts_with("/s/M "));
}

#[test]
fn tls_routes_redirect_once_they_have_a_certificate() {
    let tls = |host| Route { tls: true, ..route(host, "/") };
    assert_eq!(get(tls("secure.test"), "/a?b", &["host: secure.test"]), "308 https://secure.test/a?b");
    assert_eq!(get(tls("secure.test"), "/", &["host: secure.test:8080"]), "308 https://secure.test:8443/");
    assert_eq!(get(tls("new.test"), "/", &["host: new.test"]), "no-certificate");
    assert_eq!(get(tls("new.test"), "/.well-known/acme-challenge/t", &["host: new.test"]), "t.key");
    assert_eq!(get(tls("new.test"), "/.well-known/acme-challenge/u", &["host: new.test"]), "no-certificate");
}

#[test]
fn a_redirect_keeps_the_rest_of_the_path() {
    let to = |to: &str| Route { action: Action::Redirect { to: to.into(), status: 301 }, ..route("a.test", "/old") };
    assert_eq!(get(to("b.test"), "/old/x?y", &["host: a.test"]), "301 http://b.test/x?y");
    assert_eq!(get(to("https://b.test/new"), "/old", &["host: a.test"]), "301 https://b.test/new");
}

#[test]
fn a_response_loses_its_length_if_it_was_chunked() {
    let mut map = header_map(&["transfer-encoding: chunked", "content-length: 3", "keep-alive: 5", "trailer: a"]);
    headers::remove_hop_by_hop(&mut map);
    assert_eq!(map, header_map(&["trailer: a"]));
}

#[test]
fn proxy_headers_are_recognized_at_any_length() {
    let version_2 = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\x01\x02\x03\x04\x05\x06\x07\x08\0\x01\0\x02";
    for header in [&b"PROXY TCP4 1.2.3.4 5.6.7.8 1 2\r\n"[..], &version_2[..]] {
        for len in 0..header.len() {
            assert_eq!(preamble::proxy_header(&header[..len]), ProxyHeader::Incomplete, "{len}");
        }
        let expected = ProxyHeader::Present { len: header.len(), source: Some([1, 2, 3, 4].into()) };
        assert_eq!(preamble::proxy_header(&[header, b"GET"].concat()), expected);
    }
    assert_eq!(preamble::proxy_header(b"PROPFIND"), ProxyHeader::Absent);
    assert_eq!(preamble::proxy_header(b"PROXY TCP4 x\r\n"), ProxyHeader::Invalid);
}

#[test]
fn equal_candidates_share_the_requests() {
    for count in 1..8 {
        let mut shares = vec![0; count];
        for turn in 0..1_000 * count {
            let mut choice = Choice::new(turn);
            (0..count).for_each(|index| {
                choice.offer(Candidate { is_local: true, load: 0, has_failed: false, is_requested: false }, index);
            });
            shares[choice.best().unwrap()] += 1;
        }
        assert!(shares.iter().all(|share| (850..1_150).contains(share)), "{shares:?}");
    }
}

#[test]
fn ejections_double_and_are_forgotten() {
    let (mut ejections, port, mut now) = (Ejections::default(), Port::Number(1), Instant::now());
    let mut expected = ejection::FIRST;
    for _ in 0..10 {
        ejections.eject(&port, now);
        ejections.eject(&port, now + Duration::from_millis(1));
        assert_eq!(ejections.until(&port, now), Some(now + expected));
        assert_eq!(ejections.until(&Port::Number(2), now), None);
        now += expected;
        assert_eq!(ejections.until(&port, now), None);
        expected = (expected * 2).min(ejection::LONGEST);
    }
    now += ejection::FORGOTTEN_AFTER;
    ejections.eject(&port, now);
    assert_eq!(ejections.until(&port, now), Some(now + ejection::FIRST));
}

#[test]
fn only_idempotent_requests_without_a_body_are_repeated() {
    assert!(retry::is_repeatable(&Method::GET, false) && retry::is_repeatable(&Method::DELETE, false));
    assert!(!retry::is_repeatable(&Method::POST, false) && !retry::is_repeatable(&Method::PUT, true));
}

/// How a server reads a path if it decodes first, splits at both slashes, drops parameters and merges slashes.
fn as_lenient_server(path: &str) -> Vec<String> {
    let escapes = [("%61", "a"), ("%2e", "."), ("%2E", "."), ("%2f", "/"), ("%2F", "/"), ("\\", "/")];
    let decoded = escapes.iter().fold(path.to_owned(), |path, (from, to)| path.replace(from, to));
    let mut segments = Vec::new();
    for segment in decoded.split('/').filter_map(|segment| segment.split(';').next()) {
        match segment {
            "" | "." => {}
            ".." => drop(segments.pop()),
            _ => segments.push(segment.to_owned()),
        }
    }
    segments
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    fn no_path_reaches_a_prefix_past_its_route(raw in paths()) {
        let routes = [route("a.test", "/"), route("a.test", "/admin"), route("a.test", "/public")];
        let forwarded = path::resolve(&raw);
        prop_assert_eq!(&path::resolve(&forwarded), &forwarded);
        if let Ok(index) = find(&routes, "a.test", "GET", &raw) {
            let first = format!("/{}", as_lenient_server(&forwarded).first().map_or("", String::as_str));
            prop_assert_eq!(index, routes.iter().position(|route| route.path == first).unwrap_or(0));
        }
    }

    #[test]
    fn the_order_of_routes_does_not_matter(order in Just(vec![0, 1, 2, 3]).prop_shuffle(), raw in paths()) {
        let routes = [("*.test", "/"), ("*.test", "/admin/public"), ("a.test", "/admin"), ("a.test", "/admin/admin")];
        let routes = routes.map(|(host, path)| route(host, path));
        let shuffled: Vec<Route> = order.iter().map(|&index: &usize| routes[index].clone()).collect();
        let found = find(&shuffled, "a.test", "GET", &raw).map(|index| order[index]);
        prop_assert_eq!(found, find(&routes, "a.test", "GET", &raw));
    }

    #[test]
    fn no_bytes_make_a_preamble_panic(start in select(vec!["", "PROXY ", "\r\n\r\n\0\r\nQUIT\n!"]), rest: Vec<u8>) {
        let bytes = [start.as_bytes(), &rest].concat();
        if let ProxyHeader::Present { len, .. } = preamble::proxy_header(&bytes) {
            prop_assert!(len <= bytes.len());
        }
    }

    #[test]
    fn a_network_contains_the_addresses_with_its_prefix(network: u32, flipped in 0..32u8, prefix_len in 0..=32u8) {
        let networks = [(IpAddr::from(Ipv4Addr::from(network)), prefix_len)];
        let address = Ipv4Addr::from(network ^ (1 << (31 - flipped)));
        prop_assert_eq!(forwarded::is_trusted(&networks, address.into()), flipped >= prefix_len);
        prop_assert_eq!(forwarded::is_trusted(&networks, address.to_ipv6_mapped().into()), flipped >= prefix_len);
    }

    #[test]
    fn the_choice_is_local_and_least_loaded(
        turn: usize,
        all in prop::collection::vec((any::<[bool; 2]>(), 0..30u32), 1..8),
    ) {
        let all = all.iter().map(|&([is_local, has_failed], load)| Candidate { is_local, load, has_failed, is_requested: false });
        let mut choice = Choice::new(turn);
        all.clone().for_each(|candidate| choice.offer(candidate, candidate));
        let chosen = choice.best().unwrap();
        for other in all.filter(|other| !other.has_failed) {
            prop_assert!(!chosen.has_failed);
            match (chosen.is_local, other.is_local) {

                (false, true) => prop_assert!(chosen.load < other.load),
                _ => prop_assert!(chosen.load <= other.load),
            }
        }
    }

    #[test]
    fn retries_are_bounded(failures in prop::collection::vec(any::<(bool, bool)>(), 0..20)) {
        let mut attempts = Attempts::default();
        let outcome = |may_have_arrived| if may_have_arrived { Outcome::Repeatable } else { Outcome::Unsent };
        let retried: Vec<_> =
            failures.iter().take_while(|(sent, late)| attempts.may_retry(outcome(*sent), *late)).collect();
        prop_assert!(retried.iter().filter(|(sent, _)| *sent).count() <= retry::REPEATS_MAX.into());
        prop_assert!(retried.iter().filter(|(_, late)| *late).count() <= retry::LATE_RETRIES_MAX.into());
        prop_assert_ne!(failures.get(retried.len()), Some(&(false, false)));
    }
}
