//! Which node a command acts on, if options and variables name different ones.

use std::process::Command;

use crate::cluster::{Answer, Cluster, eventually, narun_by, text};
use crate::host::exe;

#[test]
fn an_exported_address_does_not_redirect_commands_for_this_host() {
    let (mut production, mut test) = (Cluster::start(1), Cluster::start(1));
    let api = format!("unix:{}", production[0].layout.api_socket().display());
    let (dir, key) = (test[0].data_dir().display().to_string(), test[0].json(&["status"])["key"].clone());
    let exported = [("NARUN_API", api.as_str())];
    let key_of = |words: &[&str]| {
        let status = narun_by(&exported, &[words, &["-o", "json"]].concat()).done();
        text(&serde_json::from_str::<serde_json::Value>(&status).unwrap()["key"])
    };
    assert_eq!(key_of(&["--data-dir", &dir, "status"]), key);
    assert_eq!(key_of(&["status", "--dataDir", &dir]), key);
    assert_ne!(key_of(&["status"]), key);

    let both = |words: &[&str]| Answer::of(test[0].command(words).env("NARUN_API", &api)).code;
    assert_eq!([both(&["stop"]), both(&["leave", "-y", "--force"])], [2, 2]);
    let unreachable = Answer::of(test[0].command(&["stop"]).env("NARUN_API", "unix:/nonexistent"));
    assert_eq!((unreachable.code, test[0].json(&["status"])["key"].clone()), (3, key));

    // The package's script, with a `systemctl` that does nothing.
    let stub = test.script("systemctl", "true");
    let [stubs, programs] = [stub.into(), exe()].map(|path| path.parent().unwrap().display().to_string());
    let path = format!("{stubs}:{programs}");
    let mut prerm = Command::new("/bin/sh");
    prerm.args([concat!(env!("CARGO_MANIFEST_DIR"), "/packaging/prerm"), "remove"]);
    Answer::of(prerm.env("PATH", path).envs(exported).env("NARUN_DATA_DIR", &dir)).done();
    test[0].ends();
    assert_eq!(narun_by(&exported, &["stop", "--data-dir", &dir]).code, 3);

    assert!(production[0].is_up());
    narun_by(&exported, &["stop"]).done();
    production[0].ends();
}

#[test]
fn an_exported_socket_still_reaches_the_node_of_the_data_directory() {
    let mut cluster = Cluster::start(1);
    cluster[0].ok(&["stop"]);
    cluster[0].ends();
    let (api, dir) =
        (format!("unix:{}/own.sock", cluster.dir().display()), cluster[0].data_dir().display().to_string());
    cluster[0].spawn(&["start", "--api", &api]);
    let run = |command: &str| narun_by(&[("NARUN_API", &api)], &[command, "--data-dir", &dir]);
    eventually("the node to serve", || (run("status").code == 0).then_some(()));
    run("stop").done();
    cluster[0].ends();
}
