//! Which cluster a command reaches, and environments of an app.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};

use crate::cluster::{Answer, Cluster, bare_for, free_port, text};

const APP: &str = "
name: shop
context: one
secretsFile: live.txt
services:
  web: {command: 'ls && exec sleep 600'}
environments:
  staging: {context: two, secretsFile: test.txt}
  same: {name: shop, context: two, secretsFile: test.txt}
  plain: {secretsFile: test.txt}
";

#[test]
fn options_precede_variables_then_the_app_file_then_the_current_context() {
    let files = Cluster::empty();
    let app = files.file("narun.yaml", APP);
    let folder = Path::new(&app).parent().unwrap();
    ["live.txt", "test.txt"].into_iter().for_each(|name| fs::write(folder.join(name), format!("KEY={name}")).unwrap());
    let run = |dir: &Path, env: &[(&str, &str)], line: &str| {
        let words: Vec<&str> = line.split(' ').collect();
        let mut command = bare_for(&words);
        Answer::of(command.args(words).current_dir(dir).env("XDG_CONFIG_HOME", files.dir()).envs(env.iter().copied()))
    };
    let nodes = ["one", "two"].map(|name| {
        let (mut node, address) = (files.host(name), format!("127.0.0.1:{}", free_port()));
        node.launch(&["start", "--name", name, "--listen", "127.0.0.1:0", "--http", &address]);
        let token = node.ok(&["token", "create", "--for", "anna", "--role", "admin"]);
        run(folder, &[("NARUN_TOKEN", token.trim())], &format!("context add {name} https://{address} --use")).done();
        node
    });
    let reached = |dir: &Path, env: &[(&str, &str)], options: &str| {
        text(
            &serde_json::from_str::<Value>(&run(dir, env, &format!("status -o json{options}")).done()).unwrap()["node"],
        )
    };
    let second = [("NARUN_DATA_DIR", nodes[1].data_dir().to_str().unwrap())];
    assert_eq!(reached(files.dir(), &[("NARUN_TOKEN", "for another cluster")], ""), "two");
    assert_eq!([reached(folder, &[], ""), reached(folder, &second, "")], ["one", "two"]);
    assert_eq!(reached(folder, &second, " --context one"), "one");
    run(folder, &[], "status --context three").refused(2, &[]);

    for (options, node, service) in [("", &nodes[0], "shop-web"), (" --env staging", &nodes[1], "shop-staging-web")] {
        let up = run(files.dir(), &[], &format!("up {app}{options}"));
        assert!(up.code == 0 && up.stderr.contains("cluster: "), "{up:?}");
        assert_eq!(node.json(&["secret", "list"])[0]["name"], json!(service.replace("-web", ".KEY")));
        assert_eq!(node.messages(&["--app", service, "--stream", "stdout"]), [""; 0], "no file of secrets is uploaded");
    }
    for options in ["--env same --context one", "--env plain --name shop"] {
        run(folder, &[], &format!("up {options}")).refused(1, &["would replace"]);
    }
    run(folder, &[], "up --env same --diff").done();
    run(folder, &[], "up --name copy").done();
    nodes[0].running("copy-web", 1);

    // An app file that cannot be read must not let a command fall back to another cluster.
    fs::write(&app, format!("{APP}  [")).unwrap();
    run(folder, &[], "status").refused(1, &["context"]);
}
