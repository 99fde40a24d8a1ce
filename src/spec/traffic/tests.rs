//! Tests of the fields for traffic and images.

use proptest::prelude::*;

use super::*;
use crate::app::App;

fn spec(fields: &str) -> ServiceSpec {
    let spec = ServiceSpec::parse(&format!("{{name: web, tag: v1, {fields}}}")).unwrap_or_else(|it| panic!("{it}"));
    assert_eq!(ServiceSpec::from_stored(&spec.to_stored()).unwrap(), spec);
    assert_eq!(ServiceSpec::from_yaml(&spec.to_yaml()).unwrap(), spec);
    spec
}

fn routed(routes: &str) -> String {
    format!("ports: [{{name: http}}], routes: [{routes}]")
}

#[test]
fn routes_are_normalized() {
    let typed = spec(&routed("{host: Shop.Example.COM., path: /api/*, methods: [post, GET, get], tls: false}"));
    assert_eq!(typed, spec(&routed("{host: shop.example.com, path: /api, methods: [GET, POST], tls: off}")));
    let all = spec(&routed(
        "{host: '*.a.b', port: http, stripPrefix: true, protocol: http2, tls: {secret: c},
          maxBodyMB: 3, idleSeconds: 0},
         {host: a.b, redirect: 'HTTPS://WWW.a.b:8443/x/', redirectStatus: 302}",
    ));
    assert_eq!(all.traffic.routes[0].body_bytes_max, Some(3 << 20));
    assert_eq!(all.traffic.routes[1].target, Target::Redirect { to: "https://www.a.b:8443/x".into(), status: 302 });
    assert_eq!(all.privileges().settings, ["a route with a wildcard `host` or an `upstream`"]);
}

#[test]
fn mistakes_name_the_field_and_the_remedy() {
    let routes = [
        ("{host: 'https://a.b/'}", "`routes[0].host`: `https://a.b/` is a URL; expected only the host name, `a.b`"),
        ("{host: 'a.b:443'}", "contains a port"),
        ("{host: a.b/api}", "set `path`"),
        ("{host: 'a.b, c.d'}", "a route for each host"),
        ("{host: bücher.de}", "`xn--`"),
        ("{host: 'a*.b'}", "invalid wildcard"),
        ("{host: a..b}", "invalid host name"),
        ("{host: '*.b'}", "cannot order a certificate for a wildcard"),
        ("{host: 10.0.0.1}", "for an IP address"),
        ("{host: a_b.c}", "for a name with `_`"),
        ("{host: a.b, path: api}", "does not begin with `/`"),
        ("{host: a.b, path: '/a?b'}", "match only the path"),
        ("{host: a.b, path: /a/../b}", "`..`"),
        ("{host: a.b, port: admin}", "`routes[0].port`: `admin` is not a TCP port"),
        ("{host: a.b, port: 80}", "not a port of this service"),
        ("{host: a.b, redirect: a.b}", "redirected forever"),
        ("{host: a.b, redirect: c.d, port: http}", "does not apply"),
        ("{host: a.b, redirect: /x}", "invalid redirect"),
        ("{host: a.b}, {host: A.b., path: /}", "`routes[1]`: `a.b` is already routed by `routes[0]`"),
        ("{host: a.b, methods: [GET, PUT]}, {host: a.b, methods: [PUT]}", "already routed"),
        ("{host: a.b}, {host: a.b, path: /x, tls: off}", "`tls` must be the same"),
    ];
    let others = [
        ("routes: [{host: a.b}]", "declare a port"),
        ("cronSchedule: '@daily', routes: [{host: a.b, redirect: c.d}]", "only to services"),
        ("runMode: job, connect: [db]", "only to services and schedules"),
        ("connect: [db, db]", "same variables"),
        ("connect: [a-b, 'a:b']", "same variables"),
        ("connect: [db], nonet: true", "conflicts with `nonet`"),
        ("connect: [db], args: ['${NARUN_CONNECT_DB_URL}']", "is not set"),
        ("image: Postgres", "invalid image"),
        ("tmpfs: [{path: /tmp}]", "`tmpfs`: requires `image`"),
        ("ports: [{name: a, target: 80}]", "`ports[0].target`: requires an `image`"),
        ("image: a, network: host, ports: [{name: a, port: 81, target: 80}]", "own network"),
        ("image: a, ports: [{name: a, address: '::1'}]", "IPv4"),
        ("image: a, tmpfs: [{path: /a}], volumes: [{name: a, path: /a/}]", "more than once"),
        ("image: a, tmpfs: [{path: /proc/sys}]", "reserved"),
    ];
    let routes = routes.map(|(route, wanted)| (routed(route), wanted));
    for (fields, wanted) in routes.into_iter().chain(others.map(|(fields, wanted)| (fields.to_owned(), wanted))) {
        let found = ServiceSpec::parse(&format!("{{name: web, tag: v1, {fields}}}")).unwrap_err().to_string();
        assert!(found.contains(wanted) && found.lines().count() == 1, "{fields}: {found}");
    }
}

#[test]
fn methods_that_bypass_the_protection_of_a_path_are_noted() {
    let is_noted = |others: &str| {
        let panel = "{host: a.test, path: /panel/x, methods: [GET], allow: [10.0.0.0/8]}";
        spec(&routed(&format!("{panel}, {others}"))).traffic.open_methods_note().is_some()
    };
    assert!(is_noted("{host: a.test}") && is_noted("{host: a.test, path: /panel}"));
    assert!(!is_noted("{host: b.test}") && !is_noted("{host: a.test, path: /pan}"));
    assert!(!is_noted("{host: a.test}, {host: a.test, path: /panel, basicAuth: {secret: staff}}"));
}

#[test]
fn awaiting_a_port_requires_one() {
    assert!(spec("awaitPort: true, ports: [{name: http}]").updates.awaits_port);
    assert!(ServiceSpec::parse("{name: web, tag: v1, awaitPort: true}").is_err());
}

#[test]
fn only_what_a_program_sees_replaces_it() {
    let before = spec("image: a, ports: [{name: http}]");
    let replaces = |fields: &str| spec(&format!("image: a, ports: [{{name: http}}], {fields}")).replaces(&before);
    assert!(!replaces("routes: [{host: a.b}], drainSeconds: 1, holdSeconds: 0, aliases: [b], stopSignal: SIGTERM"));
    for fields in ["connect: [db]", "init: true", "hostname: a", "extraHosts: {a: host-gateway}", "shmMB: 1"] {
        assert!(replaces(fields), "{fields}");
    }
}

#[test]
fn older_nodes_get_none_of_the_new_fields() {
    let newest = |fields| spec(fields).gated_fields().map(|(_, since)| since).max();
    assert_eq!(newest("ports: [{name: a, protocol: tcp}], routes: [], holdSeconds: 10, image: ''"), Some((0, 7)));
    for fields in ["ports: [{name: a, protocol: udp}]", "ports: [{name: a, port: 1, target: 1}]", "image: a"] {
        assert_eq!(newest(fields), Some((0, 13)), "{fields}");
    }
}

#[test]
fn an_image_keeps_what_the_specification_does_not_replace() {
    let (entrypoint, cmd) = (["entry".to_owned()], ["cmd".to_owned()]);
    let words = |fields| spec(&format!("image: a, {fields}")).words_in_image(&entrypoint, &cmd).join("|");
    assert_eq!([words(""), words("args: [a]"), words("command: b")], ["entry|cmd", "entry|a", "b"]);
    assert_eq!([words("command: [b c], args: [a]"), words("command: b c")], ["b c|a", "/bin/sh|-c|exec b c|sh"]);
    assert!(spec("image: a, stopSignal: TERM").container.overrides_stop_signal);
    let user = |fields| spec(fields).privileges().user;
    assert_eq!([user("image: a, user: app"), user("image: a, user: 7")], [None, Some("7".to_owned())]);
    assert_eq!(spec("image: a, hostMounts: [{path: /a, source: /}]").privileges().settings, ["`hostMounts`"]);
}

#[test]
fn parts_connect_by_their_keys() {
    let app = |web: &str| {
        let db = "db: {image: a, ports: [{name: sql}], routes: [{host: a.b}]}";
        App::parse(&format!("{{name: shop, services: {{{db}, web: {{{web}}}}}}}")).map_err(|it| it.to_string())
    };
    let web = app("connect: [db, 'db:81', mail], args: ['${NARUN_CONNECT_DB_81_HOST}']").unwrap().parts.remove(1).spec;
    let variables: Vec<_> = web.traffic.connect_variables().iter().map(|(it, to)| format!("{it} {to}")).collect();
    let wanted = ["NARUN_CONNECT_DB db=shop-db", "NARUN_CONNECT_DB_81 db=shop-db:81", "NARUN_CONNECT_MAIL mail"];
    assert_eq!(variables, wanted);
    assert_eq!(ServiceSpec::parse(&web.to_yaml()).unwrap(), web);
    assert!(app("connect: ['db:admin']").unwrap_err().contains("no such TCP port"));
    assert!(app(&routed("{host: a.b}")).unwrap_err().contains("already routed by the service `db`"));
}

proptest! {
    #[test]
    fn normalizing_twice_changes_nothing(text in "(https?://)?[a-bA*./:%2é -]{0,12}") {
        for normalize in [address::host, address::path, address::redirect] {
            if let Ok(once) = normalize(&text) {
                prop_assert_eq!(normalize(&once), Ok(once));
            }
        }
    }
}

#[test]
fn options_and_other_targets_survive_their_stored_form_and_need_0_14() {
    let parse = |route: &str| {
        ServiceSpec::parse(&format!("{{name: a, tag: v1, ports: [{{name: http}}], routes: [{{host: a.b, {route}}}]}}"))
    };
    for route in [
        "basicAuth: {secret: users}",
        "allow: [10.0.0.0/8, '::1']",
        "requestHeaders: {X-User: '', Host: old.a.b}",
        "responseHeaders: {Access-Control-Max-Age: 600}",
        "compress: true",
        "requestId: true",
        "bufferRequests: true",
        "sticky: true",
        "static: {dir: ./public/, fallback: index.html}",
        "static: {dir: .}",
        "upstream: 'https://[2001:db8::1]/', stripPrefix: true",
    ] {
        let spec = parse(route).unwrap();
        assert_eq!(ServiceSpec::from_stored(&spec.to_stored()).unwrap(), spec, "{route}");
        assert_eq!(spec.gated_fields().filter(|(_, since)| *since == (0, 14)).count(), 1, "{route}");
        assert_eq!(spec.privileges().settings.is_empty(), !route.starts_with("upstream"), "{route}");
    }
    for (route, path) in [
        ("basicAuth: users", "basicAuth"),
        ("basicAuth: {}", "basicAuth"),
        ("basicAuth: {secret: ''}", "basicAuth"),
        ("basicAuth: null", "basicAuth"),
        ("allow: []", "allow"),
        ("allow: null", "allow"),
        ("allow: [10.0.0.0/33]", "allow[0]"),
        ("responseHeaders: {Content-Length: 1}", "responseHeaders.Content-Length"),
        ("responseHeaders: {A: \"b\\r\\nc: d\"}", "responseHeaders.A"),
        ("static: {dir: ../x}", "static.dir"),
        ("static: {dir: /etc}", "static.dir"),
        ("static: {dir: a}, port: http", "port"),
        ("upstream: 'http://a.b/path'", "upstream"),
        ("upstream: 'a.b:80'", "upstream"),
        ("redirect: c.d, sticky: true", "sticky"),
    ] {
        let error = parse(route).unwrap_err().to_string();
        assert!(error.contains(&format!("routes[0].{path}")), "{route}: {error}");
    }
}
