//! Routes as users see them: claims, maintenance mode, the API's route, logs, metrics and `why`.

use super::fixture::{Ingress, cluster, deploy_backend};
use crate::cluster::{Cluster, eventually, free_port, narun_by, text};

fn token(cluster: &Cluster, options: &[&str]) -> String {
    cluster[0].ok(&[&["token", "create", "--for", "ci"], options].concat()).trim().to_owned()
}

#[test]
fn a_route_reaches_another_node_and_shows_in_the_list_the_log_and_why() {
    let (cluster, ingress) = cluster(2, 1);
    let routes = "routes: [{host: shop.test, tls: off}, {host: www.shop.test, redirect: shop.test, tls: off}]";
    deploy_backend(&cluster, "web", &format!("nodes: [{{name: n2}}], {routes}")).done();
    let first = ingress[0].responds("shop.test", "/cart", 200).json();
    assert_eq!((text(&first["node"]), text(&first["path"])), ("n2".to_owned(), "/cart".to_owned()));
    assert_eq!(ingress[0].get("www.shop.test", "/a?b").header("location"), Some("http://shop.test/a?b"));
    assert_eq!(ingress[0].get("www.shop.test:81", "/a").header("location"), Some("http://shop.test:81/a"));
    deploy_backend(&cluster, "other", "routes: [{host: shop.test, tls: off}]").refused(1, &["`web` has it"]);
    let listed = cluster[1].ok(&["route", "list"]);
    let row: Vec<&str> = listed.lines().nth(1).unwrap().split_whitespace().collect();
    assert_eq!(row, ["shop.test", "/", "-", "web", "port:http", "off", "active", "1"], "{listed}");

    let page = cluster.file("page.html", "\u{feff}<p>Zurück um 9</p>\r\n");
    cluster[1].ok(&["service", "maintenance", "web", "on", "--page", &page]);
    assert_eq!(ingress[0].responds("shop.test", "/", 503).body, "<p>Zurück um 9</p>\r\n");
    assert!(cluster[1].ok(&["why", "web"]).contains("is in maintenance mode"));
    let exported = cluster[1].run(&["export", "--force", &cluster.file("export.tar", "")]).stderr;
    assert!(exported.contains("maintenance page `web`"), "{exported}");
    cluster[1].ok(&["service", "maintenance", "web", "off"]);
    assert_eq!(ingress[0].responds("shop.test", "/", 200).json()["run"], first["run"], "nothing has restarted");

    cluster[1].ok(&["service", "stop", "web", "--wait"]);
    ingress[0].responds("shop.test", "/late", 503);
    let why = cluster[1].ok(&["why", "shop.test"]);
    assert!(why.contains("for `shop.test` got status 503") && why.contains("no instance became ready"), "{why}");
    let why = cluster[1].ok(&["why", "http://WWW.shop.test/a"]);
    assert!(why.contains("web: stopped") && !why.contains("got status"), "another host has failed: {why}");
    cluster[1].run(&["why", "nope.test"]).refused(1, &["no route has that host", "narun route list"]);
    let line = eventually("the request in the access log", || {
        cluster[1].messages(&["web", "--access", "--grep", "path=/late"]).pop()
    });
    assert!(line.starts_with("service=web ") && line.contains("status=503"), "{line}");
    assert!(!cluster[1].ok(&["logs"]).contains("service=web"), "the access log is shown only on request");
}

#[test]
fn the_api_has_a_route_and_a_scoped_token_sees_only_its_own_traffic() {
    let mut cluster = Cluster::empty();
    let (mut node, api) = (cluster.host("n1"), format!("127.0.0.1:{}", free_port()));
    let ingress = Ingress::on(&mut node);
    node.options.extend(["--http", &*api.clone().leak()]);
    cluster.admit(node);
    for name in ["mine", "theirs"] {
        deploy_backend(&cluster, name, &format!("routes: [{{host: {name}.test, tls: off}}]")).done();
        ingress.responds(&format!("{name}.test"), "/", 200);
    }
    cluster[0].ok(&["route", "api", "narun.test", "--plain"]);
    assert!(ingress.responds("narun.test", "/", 200).body.contains("ui/main.js"));
    assert_eq!(ingress.get("narun.test", "/v1/routes").status, 401, "loopback is no reason for trust");
    assert!(cluster[0].ok(&["why", "narun.test"]).contains("serves the API and the web UI (route: active)"));
    assert!(cluster[0].run(&["ui", "--no-open"]).stderr.contains("open http://narun.test/"));
    let exported = cluster[0].run(&["export", "--force", &cluster.file("export.tar", "")]).stderr;
    assert!(exported.contains("API route `narun.test`"), "{exported}");

    let scoped = token(&cluster, &["--role", "read", "--scope", "mine"]);
    let header = format!("Authorization: Bearer {scoped}");
    let get = |path| ingress.request("GET", "narun.test", path, &[&header]).unwrap();
    assert_eq!(get("/v1/routes").json().as_array().map(Vec::len), Some(1));
    assert!(get("/v1/services/mine/traffic").json()["routes"][0]["requests"].as_u64() >= Some(1));
    assert_eq!(get("/v1/services/theirs/traffic").status, 403);
    let metrics = get("/metrics").body;
    let labels = r#"service="mine",host="mine.test",path="/""#;
    assert!(metrics.contains(&format!("narun_route_responses_total{{{labels},status=\"2xx\"}} 1")), "{metrics}");
    assert!(metrics.contains(&format!("narun_route_latency_seconds_count{{{labels}}}")), "{metrics}");
    assert!(!metrics.contains("theirs") && !metrics.contains("narun.test"), "{metrics}");

    eventually("both requests in the log", || cluster[0].messages(&["theirs", "--access"]).pop());
    let url = format!("http://{api}");
    let run = |words: &[&str]| narun_by(&[("NARUN_API", &url), ("NARUN_TOKEN", &scoped)], words);
    for words in [&["logs", "--access"][..], &["logs", "narun.proxy"]] {
        let log = run(words).done();
        assert!(log.contains("service=mine ") && log.lines().all(|line| line.contains("service=mine ")), "{log}");
    }
    run(&["logs", "theirs", "--access"]).refused(1, &["outside this token's scope"]);
}

#[test]
fn a_setting_turns_the_access_log_off_and_on() {
    let (cluster, ingresses) = cluster(1, 1);
    deploy_backend(&cluster, "web", "routes: [{host: a.test, tls: off}]").done();
    let log_has = |path: &str| cluster[0].messages(&["web", "--access"]).iter().any(|line| line.contains(path));
    let logged = |path: &str| {
        ingresses[0].responds("a.test", path, 200);
        log_has(path).then_some(())
    };
    eventually("a line", || logged("/before"));

    cluster[0].ok(&["settings", "set", "ingress.access-log", "off"]);
    // The proxy gets the setting no later than this route.
    deploy_backend(&cluster, "other", "routes: [{host: b.test, tls: off}]").done();
    ingresses[0].responds("b.test", "/", 200);
    assert_eq!(ingresses[0].get("a.test", "/unlogged").status, 200);

    cluster[0].ok(&["settings", "unset", "ingress.access-log"]);
    eventually("a line", || logged("/after"));
    assert!(!log_has("/unlogged"));
}

#[test]
fn a_redirect_loop_is_a_problem_until_its_target_has_a_route() {
    let (cluster, _ingress) = cluster(1, 1);
    let routes = "routes: [{host: a.test, redirect: a.test/app, tls: off}, {host: '*.b.test', tls: off}]";
    deploy_backend(&cluster, "web", routes).done();
    let why = || cluster[0].ok(&["why", "x.b.test"]);
    assert!(why().contains("the route `a.test` redirects to itself"), "{}", why());
    deploy_backend(&cluster, "app", "routes: [{host: a.test, path: /app, tls: off}]").done();
    assert!(!why().contains("redirects"), "{}", why());
}
