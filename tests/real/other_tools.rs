//! Files of other tools: every command recognizes them, and `narun convert` translates some.

use std::fs;
use std::path::Path;

use crate::cluster::{Cluster, eventually, narun};

#[test]
fn every_command_names_the_kind_of_file_and_the_next_step() {
    let cluster = Cluster::start(1);
    for (text, told) in [
        ("[Unit]\nDescription=shop\n\n[Service]\nExecStart=/srv/shop\n", ["systemd unit", "narun convert"]),
        ("*/5 * * * * /srv/tidy.sh\n", ["crontab", "narun convert"]),
        ("services:\n  web:\n    image: shop\n", ["Compose", "narun up"]),
        ("web: ./shop\nworker: ./mail\n", ["Procfile", "narun up"]),
        ("on: push\njobs:\n  test:\n    runs-on: linux\n", ["GitHub Actions", "narun workflow deploy"]),
    ] {
        let file = cluster.file("file", text);
        cluster[0].run(&["spec", "check", &file]).refused(1, &told);
        cluster[0].run(&["deploy", "--config", &file]).refused(1, &told);
        cluster[0].run(&["workflow", "deploy", &file]).refused(1, &told);
        cluster[0].run(&["job", "submit", "--config", &file]).refused(2, &told);
    }
}

#[test]
fn a_converted_unit_runs() {
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    let program = cluster.script("shop", "echo \"$#: $1|$2|$3\"; exec sleep 600");
    let text = format!("[Service]\nEnvironment=\"A=one two\"\nExecStart={program} $A --a=${{A}}\nNice=5\n");
    let converted = narun(&["convert", &cluster.file("Shop.service", text)]);
    assert!(converted.stderr.contains("`Nice=` (line 4)"), "{converted:?}");
    node.feed(&["deploy", "--config", "-"], &converted.done()).done();
    eventually("the program to print its arguments", || {
        node.messages(&["--app", "shop"]).iter().any(|line| line == "3: one|two|--a=one two").then_some(())
    });
}

#[test]
fn converted_files_pass_the_check() {
    let cluster = Cluster::empty();
    let checked = |file: &str| {
        let yaml = narun(&["convert", file]).done();
        narun(&["spec", "check", &cluster.file("narun.yaml", &yaml)]).done();
        yaml
    };
    let service = cluster.file("dump.service", "[Service]\nType=oneshot\nExecStart=/srv/dump\n");
    let timer = Path::new(&service).with_extension("timer");
    fs::write(&timer, "[Timer]\nOnCalendar=*-*-* 02:00\n").unwrap();
    let yaml = checked(&service);
    assert!(yaml.contains("cronSchedule: 0 2 * * *\n"), "{yaml}");
    assert_eq!(checked(timer.to_str().unwrap()), yaml);

    let yaml = checked(&cluster.file("cron.d/tidy", "0 3 * * * app /opt/tidy\n"));
    assert!(yaml.starts_with("name: tidy\n") && yaml.contains("user: app\n"), "{yaml}");
    let yaml = checked(&cluster.file("tasks", "0 3 * * * /opt/tidy\n@hourly /opt/sync\n"));
    assert!(yaml.starts_with("name: tasks\nservices:\n  tidy:\n") && yaml.contains("\n  sync:\n"), "{yaml}");
    let yaml = checked(&cluster.file("shop/Procfile", "web: ./shop --port $PORT\nrelease: ./migrate\n"));
    assert!(yaml.starts_with("name: shop\n") && yaml.contains("preDeploy: ./migrate\n"), "{yaml}");
}
