//! The options of routes that need the node: passwords, static files, and the problems of both.

use std::fs;

use super::fixture::{Ingress, cluster};
use crate::cluster::{Cluster, eventually, free_port, text};

/// Deploys a folder to the last node.
fn deploy(cluster: &Cluster, files: &[(&str, &str)], routes: &str) -> String {
    let spec = format!("{{name: site, command: sleep infinity, nodes: [{{name: n2}}], routes: [{routes}]}}");
    let (spec, folder) = (cluster.file("spec.yaml", spec), tempfile::tempdir_in(cluster.dir()).unwrap());
    for (name, content) in files {
        fs::create_dir_all(folder.path().join(name).parent().unwrap()).unwrap();
        fs::write(folder.path().join(name), content).unwrap();
    }
    let answer = cluster[1].run(&["deploy", "--config", &spec, "--wait", &folder.path().to_string_lossy()]);
    let notes = answer.stderr.clone();
    answer.done();
    notes
}

fn problem(cluster: &Cluster) -> Option<String> {
    let status = cluster[1].json(&["status"]);
    let problem = status["problems"].as_array()?.iter().find(|problem| problem["code"] == "route-failing")?;
    Some(text(&problem["message"]))
}

#[test]
fn a_node_that_gets_ingress_serves_the_files_of_two_releases_behind_a_password() {
    let (cluster, _) = cluster(2, 0);
    let route = "{host: a.test, tls: off, basicAuth: {secret: users}, static: {dir: public, fallback: index.html}}";
    cluster[1].feed(&["secret", "set", "users"], "ada:one").done();
    let notes = deploy(&cluster, &[("public/index.html", "one"), ("public/1.js", "1"), ("key.js", "secret")], route);
    assert!(notes.contains("narun node ingress"), "{notes}");

    let ingress = Ingress { http: free_port(), https: 0 };
    cluster[1].ok(&["node", "ingress", "n1", "on", "--http", &format!("127.0.0.1:{}", ingress.http), "--https", "off"]);
    ingress.responds("a.test", "/", 401);
    let get = |path: &str| ingress.request("GET", "a.test", path, &["Authorization: Basic YWRhOm9uZQ=="]).unwrap();
    assert_eq!(["/orders/7", "/1.js"].map(|path| get(path).body), ["one", "1"]);
    assert_eq!(get("/../key.js").status, 404);

    deploy(&cluster, &[("public/index.html", "two"), ("public/2.js", "2")], route);
    eventually("the new page", || (get("/").body == "two").then_some(()));
    assert_eq!(["/1.js", "/2.js"].map(|path| get(path).body), ["1", "2"]);

    deploy(&cluster, &[("dist/index.html", "three")], route);
    let message = eventually("the problem", || problem(&cluster));
    assert!(message.contains("no directory `public`") && get("/").body == "two", "{message}");

    cluster[1].run(&["secret", "delete", "users", "-y"]).refused(1, &["a.test"]);
    cluster[1].feed(&["secret", "set", "users"], "ada:two").done();
    eventually("the old password to be refused", || (get("/").status == 401).then_some(()));
}
