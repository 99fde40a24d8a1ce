//! An app as the target of commands, and the short names in its folder.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::Stdio;

use serde_json::{Value, json};

use crate::api::Beside;
use crate::cluster::{Answer, Cluster, eventually, text};

const SHOP: &str = "
name: shop
services:
  web: {command: 'echo web && exec sleep 600', replicas: 2}
  worker: {command: 'echo worker && exec sleep 600'}
  once: {command: 'echo once', restart: never}
  report: {command: 'true', cronSchedule: '@yearly'}
";

#[test]
fn commands_accept_an_app_and_the_keys_of_its_parts() {
    let cluster = Cluster::start(2);
    let (node, file) = (&cluster[0], cluster.file("shop/narun.yaml", SHOP));
    let run = |line: &str| {
        let mut command = node.command(&line.split(' ').collect::<Vec<_>>());
        Answer::of(command.current_dir(Path::new(&file).parent().unwrap()))
    };
    let rows = |line: &str| -> Vec<Value> {
        serde_json::Deserializer::from_str(&run(line).done()).into_iter().map(Result::unwrap).collect()
    };
    let column = |rows: &[Value], key: &str| rows.iter().map(|row| text(&row[key])).collect::<Vec<_>>();
    run("up").done();
    node.ok(&["up", &cluster.file("other/narun.yaml", "{name: shop-two, services: {web: {command: exec sleep 600}}}")]);

    let lines = rows("logs shop --stream stdout --raw");
    let mut messages = column(&lines, "message");
    messages.sort();
    assert_eq!(messages, ["once", "web", "web", "worker"]);
    assert!(column(&lines, "timestamp").is_sorted());
    assert_eq!(column(&rows("logs worker --stream stdout --raw"), "app_name"), ["shop-worker"]);
    assert_eq!(run("logs shop --grep nothing").done(), "");

    let events = rows("events shop -o json");
    assert!(column(&events, "type").contains(&"app-healthy".to_owned()));
    assert!(column(&events, "subject").iter().all(|it| it.starts_with("shop") && !it.starts_with("shop-two")));
    assert_eq!(rows("events shop -n 2 -o json").len(), 2);

    for (name, service) in
        [("shop", "shop-web"), ("worker", "shop-worker"), ("web-1", "shop-web"), ("shop-two", "shop-two-web")]
    {
        let instance = run(&format!("exec {name} -- printenv NARUN_INSTANCE_ID")).done();
        assert_eq!(instance.rsplit_once('-').unwrap().0, service);
    }
    run("exec report -- true").refused(125, &[]);

    let restarted = rows("app restart --wait -o json").remove(0);
    assert_eq!(column(restarted["parts"].as_array().unwrap(), "service"), ["shop-web", "shop-worker"]);
    assert_eq!(rows("app info -o json")[0]["app"], "shop");
    node.run(&["app", "info"]).refused(2, &[]);

    assert_eq!(rows("cron next report -n 2 -o json")[0].as_array().unwrap().len(), 2);

    // A part that is added later is followed too, and the failure of its instance is a problem of the app.
    let mut logs = Beside(node.command(&["logs", "shop", "-f", "--tail", "1"]).stdout(Stdio::piped()).spawn().unwrap());
    let mut lines = BufReader::new(logs.0.stdout.take().unwrap()).lines().map(Result::unwrap);
    lines.next().unwrap();
    let gate = cluster.file("gate", "");
    let later = format!(
        "  later: {{command: 'echo later; while [ -e {gate} ]; do sleep 0.1; done; exit 3', volumes: [{{name: a, path: a}}]}}\n"
    );
    std::fs::write(&file, format!("{SHOP}{later}")).unwrap();
    run("up").done();
    assert!(lines.any(|line| line.contains("shop-later-0")));
    eventually("the volume", || (rows("volume list later -o json")[0][0]["service"] == "shop-later").then_some(()));
    std::fs::remove_file(gate).unwrap();
    let has_instance =
        |status: &Value| status["problems"].as_array().unwrap().iter().any(|it| it["kind"] == "instance");
    eventually("the problem", || has_instance(&rows("status shop -o json")[0]).then_some(()));
    std::fs::write(&file, SHOP).unwrap();
    run("up -y").done();

    // A service keeps its name, and its problem is not the app's.
    node.ok(&["deploy", "--name", "worker", "--tag", "v1", &cluster.script("worker", "echo own; exit 1")]);
    assert_eq!(rows("service info worker -o json")[0]["service"], "worker");
    eventually("a problem", || (run("status --check").code == 1).then_some(()));
    assert_eq!(rows("status shop --check -o json")[0]["problems"], json!([]));
    // So does a deleted one that has left output.
    node.ok(&["service", "delete", "worker", "-y", "--keep-data"]);
    assert!(column(&rows("logs worker --raw"), "app_name").iter().all(|name| name == "worker"));
    assert_eq!(rows("down -y -o json")[0]["app"], "shop");
}
