//! Compose files: read as Docker Compose reads them, and deployed with a real builder.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::json;

use super::fixture::Layer;
use crate::cluster::{Cluster, Node, eventually, narun, program};
use crate::netns::Network;
use crate::skip::skip;

/// Projects that are easy to misread. A line `== PATH` starts a file. The comparison sets `OUTER=sh`.
const PROJECTS: &str = include_str!("compose-projects.txt");

/// Writes a file below the cluster's directory, and returns its path.
pub(super) fn put(cluster: &Cluster, path: &str, content: impl AsRef<[u8]>) -> String {
    let path = cluster.dir().join(path);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(&path, content).unwrap();
    path.display().to_string()
}

#[test]
fn tricky_files_are_read_as_docker_compose_reads_them() {
    // Distributions install PyYAML for their own Python, which may not be the first in `PATH`.
    let python = || Command::new("/usr/bin/python3");
    let has_yaml = python().args(["-c", "import yaml"]).output().is_ok_and(|it| it.status.success());
    let Some(oracle) = program("docker-compose").filter(|_| has_yaml) else {
        return skip("the comparison with Docker Compose", "docker-compose or PyYAML is not installed");
    };
    let cluster = Cluster::empty();
    for (path, text) in PROJECTS.split("\n== ").skip(1).filter_map(|file| file.split_once('\n')) {
        let text = if path.starts_with("windows/") {
            format!("\u{feff}{}", text.replace('\n', "\r\n"))
        } else {
            text.to_owned()
        };
        put(&cluster, &format!("projects/{path}"), text);
    }
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts/compare-compose.py");
    let mut compare = python();
    compare.arg(script).arg(cluster.dir().join("projects"));
    let output = compare.args(["--narun", env!("CARGO_BIN_EXE_narun"), "--oracle", &oracle]).output().unwrap();
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(printed.ends_with("11 of 11 agree: 7 deployable, 1 refused, 3 invalid, 0 different\n"), "{printed}");
}

#[test]
fn print_shows_the_supported_keys_and_names_the_others() {
    let cluster = Cluster::empty();
    let file = cluster.file("shop/stack.yml", "services: {web: {image: a, labels: [a=1], pid: host}}");
    let refused = narun(&["up", "--print", &file]);
    assert!(refused.stdout.starts_with("name: shop\nservices:\n  web:\n    image: a\n"), "{refused:?}");
    let named = ["`services.web.labels`: ignored", "`services.web.pid`: not supported", "!reset"];
    assert!(refused.code == 1 && named.iter().all(|text| refused.stderr.contains(text)), "{refused:?}");
    let further = cluster.file("other/more.yml", "services: {web: {pid: !reset null, image: $NAME}}");
    let variables = cluster.file("other/variables", "NAME=b");
    let printed = narun(&["up", "--print", "-f", &file, "-f", &further, "--env-file", &variables, "-p", "Two"]).done();
    assert!(printed.starts_with("name: two\nservices:\n  web:\n    image: b\n"), "{printed}");
    // The result is an app file that means the same.
    assert_eq!(narun(&["up", "--print", &cluster.file("narun.yaml", &printed)]).done(), printed);
}

const SHOP: &str = r#"
services:
  Page_Server:
    image: localhost:1/shop
    build: {context: image, args: [WHO=built]}
    container_name: pages
    security_opt: ["no-new-privileges:true"]
    command: httpd -f -p 80 -h /www
    stop_signal: SIGKILL
    volumes: ["./site:/www", "/www/cache"]
    healthcheck: {test: wget -qO- 127.0.0.1/page, interval: 1s}
  setup:
    image: localhost:1/shop
    command: sh -c 'sleep 2; echo "prepared $VERSION"'
  client:
    image: localhost:1/shop
    user: "1000"
    secrets: [password]
    stop_signal: SIGKILL
    depends_on: {Page_Server: {condition: service_healthy}, setup: {condition: service_completed_successfully}}
    command:
      - sh
      - -c
      - echo $VERSION $$WHO $$(wget -qO- Page_Server/page) $$(wget -qO- pages/page) $$(wc -c </run/secrets/password);
        exec sleep 600
secrets: {password: {file: password.txt}}
"#;

/// Waits for a line of `shop-client`, and checks that `shop-setup` has finished before it.
fn client_says(node: &Node, version: &str, line: &str) {
    let says = |service: &str, line: &str| node.messages(&["--app", service]).iter().any(|it| it == line);
    eventually(line, || says("shop-client", line).then_some(()));
    assert!(says("shop-setup", &format!("prepared {version}")));
}

#[test]
fn a_project_is_built_and_its_services_reach_each_other() {
    let Some(buildah) = program("buildah") else { return skip("Compose builds", "buildah is not installed") };
    if let Some(why) = Network::missing() {
        return skip("Compose projects", &why);
    }
    let Some(busybox) = Layer::busybox() else { return };
    let (network, mut cluster) = (Network::star(1), Cluster::empty());
    let mut node = cluster.host("n1");
    node.put_on(network.namespace(0), format!("{}:0", network.address(0)));
    cluster.admit(node);
    let node = &cluster[0];

    let store = cluster.dir().join("buildah").display().to_string();
    let own_store = format!("--root {store}/root --runroot {store}/run --storage-driver vfs");
    let builder = cluster.script("buildah", &format!("exec {buildah} {own_store} \"$@\""));
    let path = format!("{}:{}", builder.trim_end_matches("/buildah"), std::env::var("PATH").unwrap());
    put(&cluster, "shop/image/root.tar", busybox.tar());
    put(&cluster, "shop/image/Dockerfile", "FROM scratch\nADD root.tar /\nARG WHO\nENV WHO=$WHO PATH=/bin\n");
    put(&cluster, "shop/password.txt", "open sesame\n");
    put(&cluster, "shop/compose.yaml", SHOP);
    let up = |version: &str| {
        put(&cluster, "shop/.env", format!("VERSION={version}\n"));
        let mut command = node.command(&["up", "--builder", "buildah", "-o", "json"]);
        let output = command.current_dir(cluster.dir().join("shop")).env("PATH", &path).output().unwrap();
        let changes =
            serde_json::from_slice::<serde_json::Value>(&output.stdout).ok().filter(|_| output.status.success());
        let parts = changes.unwrap_or_else(|| panic!("{}", String::from_utf8_lossy(&output.stderr)))["parts"].take();
        json!(parts.as_array().unwrap().iter().map(|part| &part["change"]).collect::<Vec<_>>())
    };

    put(&cluster, "shop/site/page", "one");
    up("v1");
    client_says(node, "v1", "v1 built one one 12");
    let shell = |line| node.run(&["exec", "shop-page_server-0", "--", "sh", "-c", line]);

    shell("grep -q 'NoNewPrivs:.1' /proc/self/status /proc/1/status").done();
    shell("echo kept >/www/cache/note").done();

    // The same image is built again, so only the services with the new variable change.
    assert_eq!(up("v2"), json!(["unchanged", "changed", "changed"]));
    client_says(node, "v2", "v2 built one one 12");
    put(&cluster, "shop/site/page", "two");
    assert_eq!(up("v2"), json!(["changed", "unchanged", "unchanged"]));
    assert_eq!(shell("cat /www/page /www/cache/note").done(), "twokept\n");
}
