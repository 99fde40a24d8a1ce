//! The cluster as a state backend of OpenTofu, for `terraform` steps and for other hosts.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use serde_json::{Value, json};

use crate::cluster::{Cluster, Node, eventually, free_port, narun_by, program, text};
use crate::containers::fixture::{Layer, TestImage};
use crate::host::{has_groups, is_root, kill};
use crate::netns::Namespace;
use crate::skip::skip;

/// Runs a test with the paths of its programs, in a network namespace that has only loopback.
pub(crate) fn isolated<const N: usize>(test: &str, programs: [&str; N], body: impl FnOnce([String; N]) + Send) {
    let Some(paths) = programs.map(program).into_iter().collect::<Option<Vec<String>>>() else {
        return skip(test, &format!("it needs {}", programs.join(", ")));
    };
    let Some(network) = Namespace::new().ok().filter(|_| program("ip").is_some()) else {
        return skip(test, "it needs a network namespace and `ip`");
    };
    network.ip("link set lo up\n");
    network.inside(|| body(paths.try_into().unwrap()));
}

/// Commits files to the test's repository, and returns its URL.
pub(crate) fn repository(cluster: &Cluster, files: &[(&str, &str)]) -> String {
    let dir = cluster.dir().join("repository");
    for (name, content) in files {
        fs::create_dir_all(dir.join(name).parent().unwrap()).unwrap();
        fs::write(dir.join(name), content).unwrap();
    }
    let script = "git init -q . && git add . && git -c user.name=t -c user.email=t@example.org commit -qm files";
    let mut git = Command::new("sh");
    assert!(
        git.args(["-c", script]).env("GIT_CONFIG_GLOBAL", "/dev/null").current_dir(&dir).status().unwrap().success()
    );
    format!("file://{}", dir.display())
}

/// Starts a run of the workflow `w`, and returns its ID.
pub(crate) fn start(node: &Node, inputs: &[&str]) -> String {
    let inputs = inputs.iter().flat_map(|input| ["-i", input]);
    node.ok(&["workflow", "run", "w"].into_iter().chain(inputs).collect::<Vec<_>>()).trim().to_owned()
}

/// Waits until a run has finished or needs an approval, and checks which.
#[track_caller]
pub(crate) fn comes_to(node: &Node, id: &str, state: &str) -> Value {
    let run = eventually(&format!("the run to be {state}"), || {
        let run = node.json(&["workflow", "info", id]);
        (run["state"] == state || !run["ended_at"].is_null() || (run["state"] == "waiting" && state == "cancelled"))
            .then_some(run)
    });
    assert_eq!(run["state"], state, "{run:#}\n{}", node.run(&["workflow", "logs", id]).stdout);
    run
}

const MODULE: &str = r#"
variable "zones" { type = list(string) }
variable "text" {}
variable "password" { sensitive = true }
resource "terraform_data" "zone" {
  for_each = toset(var.zones)
  input    = var.text
}
output "zones" { value = var.zones }
output "total" { value = length(var.zones) }
output "password" {
  value     = var.password
  sensitive = true
}
"#;

fn state(node: &Node) -> Value {
    node.json(&["state", "show", "prod"])
}

fn state_file(serial: u64) -> String {
    json!({"version": 4, "serial": serial, "lineage": "one", "resources": [{"mode": "managed", "instances": [{}]}]})
        .to_string()
}

fn contains(dir: &Path, wanted: &str) -> bool {
    Command::new("grep").args(["-rqaF", "-D", "skip", wanted]).arg(dir).status().unwrap().success()
}

#[test]
fn a_step_plans_asks_and_applies_and_the_next_run_finds_its_state() {
    isolated("a_step_plans_asks_and_applies", ["tofu", "git"], |[tofu, _]| {
        let cluster = Cluster::start(3);
        let (node, url) = (&cluster[0], repository(&cluster, &[("infra/main.tf", MODULE)]));
        node.feed(&["secret", "set", "password"], "correct-horse").done();
        let workflow = format!(
            r#"
name: w
inputs: {{text: one}}
steps:
  - name: infra
    checkout: {url}
    secrets: {{TF_VAR_password: password}}
    terraform: {{program: {tofu}, dir: infra, state: prod, vars: {{zones: [a, b], text: "${{{{ inputs.text }}}}"}}}}
    approve: Apply?
"#
        );
        node.feed(&["workflow", "deploy", "-"], &workflow).done();
        let id = start(node, &[]);
        let plan = &comes_to(node, &id, "waiting")["steps"][0];
        assert!(text(&plan["plan"]["text"]).contains("2 to add") && plan["outputs"]["create"] == "2", "{plan:#}");
        node.ok(&["workflow", "approve", &id]);
        let outputs = &comes_to(node, &id, "succeeded")["steps"][2]["typed_outputs"];
        assert_eq!(*outputs, json!({"zones": ["a", "b"], "total": 2}));
        let stored = state(&cluster[1]);
        assert_eq!((&stored["status"], &stored["versions"][0]["resources"]), (&json!("unlocked"), &json!(2)));
        assert!(cluster[2].ok(&["state", "pull", "prod"]).contains("correct-horse"));
        assert!(!cluster.nodes.iter().any(|node| contains(node.data_dir(), "correct-horse")));

        let again = comes_to(node, &start(node, &[]), "succeeded");
        assert_eq!(
            (&again["steps"][0]["outputs"]["create"], &again["steps"][1]["state"]),
            (&json!("0"), &json!("skipped"))
        );

        let destroy = workflow.replace("dir: infra", "action: destroy, dir: infra").replace("approve: Apply?", "");
        node.feed(&["workflow", "deploy", "-"], &destroy).done();
        comes_to(node, &start(node, &[]), "succeeded");
        node.ok(&["state", "delete", "prod", "-y"]);
        assert_eq!(node.json(&["state", "list"]), json!([]));
    });
}

/// A workflow whose second resource takes until the file `go` exists. Returns that file and `reached`.
fn slow_workflow(cluster: &Cluster, tofu: &str) -> [PathBuf; 2] {
    let [go, reached] = ["go", "reached"].map(|name| cluster.dir().join(name));
    let module = format!(
        r#"
resource "terraform_data" "first" {{}}
resource "terraform_data" "second" {{
  input = terraform_data.first.id
  provisioner "local-exec" {{ command = "touch {}; until test -e {}; do sleep 0.1; done" }}
}}"#,
        reached.display(),
        go.display()
    );
    let url = repository(cluster, &[("main.tf", &module)]);
    let workflow = format!("{{name: w, steps: [{{checkout: '{url}', terraform: {{program: {tofu}, state: prod}}}}]}}");
    cluster[0].feed(&["workflow", "deploy", "-"], &workflow).done();
    [go, reached]
}

fn start_until(node: &Node, reached: &Path) -> String {
    let _ = fs::remove_file(reached);
    let id = start(node, &[]);
    eventually("the second resource to be reached", || reached.exists().then_some(()));
    id
}

#[test]
fn a_cancelled_or_lost_step_keeps_its_state_and_leaves_no_lock() {
    isolated("a_cancelled_or_lost_step_keeps_its_state", ["tofu", "git"], |[tofu, _]| {
        let mut cluster = Cluster::start(1);
        let [go, reached] = slow_workflow(&cluster, &tofu);
        let id = start_until(&cluster[0], &reached);
        assert_eq!(state(&cluster[0])["lock"]["operation"], "apply");
        cluster[0].feed(&["state", "push", "prod", "-"], &state_file(9)).refused(1, &["is locked by workflow w"]);
        cluster[0].ok(&["workflow", "cancel", &id]);
        comes_to(&cluster[0], &id, "cancelled");
        assert_eq!(state(&cluster[0])["status"], "unlocked");
        assert!(cluster[0].ok(&["state", "pull", "prod"]).contains("first"));
        assert_eq!(state(&cluster[0])["interrupted"], Value::Null);

        start_until(&cluster[0], &reached);
        cluster[0].die();
        cluster[0].start();
        eventually("the lock to lapse", || (state(&cluster[0])["status"] == "unlocked").then_some(()));
        let is_reported = |node: &Node| node.json(&["status"])["problems"].to_string().contains("state-incomplete");
        eventually("the problem", || is_reported(&cluster[0]).then_some(()));

        // The step outlives its node, and saves its state once the node is back.
        let id = start_until(&cluster[0], &reached);
        cluster[0].crash();
        fs::write(go, "").unwrap();
        cluster[0].start();
        comes_to(&cluster[0], &id, "succeeded");
        assert_eq!(state(&cluster[0])["versions"][0]["resources"], 2);
        let logs = cluster[0].run(&["workflow", "logs", &id]);
        assert!((logs.stdout + &logs.stderr).contains("may be incomplete"), "the plan warns of the lost step");
        cluster[0].ok(&["state", "unlock", "prod", "-y"]);
        eventually("the problem to end", || (!is_reported(&cluster[0])).then_some(()));
    });
}

#[test]
fn a_step_saves_its_state_when_its_keeper_dies() {
    isolated("a_step_saves_its_state_when_its_keeper_dies", ["tofu", "git"], |[tofu, _]| {
        if !has_groups() {
            return skip("a_step_saves_its_state_when_its_keeper_dies", "it needs writable cgroups");
        }
        let cluster = Cluster::start(1);
        let (node, [_, reached]) = (&cluster[0], slow_workflow(&cluster, &tofu));
        let id = start_until(node, &reached);
        kill(node.keeper_pid().unwrap());
        comes_to(node, &id, "failed");
        assert!(node.ok(&["state", "pull", "prod"]).contains("first"));
        assert_eq!(state(node)["status"], "unlocked");
    });
}

/// Stands in for a tool that locks the state, cannot save it, and leaves `errored.tfstate` with the content of `$LEFT`.
const FAILING_TOOL: &str = r#"
request() { curl -fsS -u "step:$TF_HTTP_PASSWORD" -H content-type:application/json -X "$1" -d "$2" "$3"; }
case $1 in
plan) for word; do case $word in -out=*) : >"${word#-out=}" ;; esac; done ;;
apply)
    request POST '{"ID": "a", "Operation": "OperationTypeApply"}' "$TF_HTTP_LOCK_ADDRESS"
    printf %s "$LEFT" >errored.tfstate
    [ -z "$TF_HTTP_UNLOCK_ADDRESS" ] || request DELETE '{"ID": "a"}' "$TF_HTTP_UNLOCK_ADDRESS"
    exit 1 ;;
esac
"#;

#[test]
fn a_state_that_the_tool_could_not_save_is_stored_or_else_marked() {
    isolated("a_state_that_the_tool_could_not_save", ["curl", "git"], |_| {
        let cluster = Cluster::start(1);
        let (node, tool) = (&cluster[0], cluster.script("tool", FAILING_TOOL));
        let url = repository(&cluster, &[("main.tf", ""), ("errored.tfstate", "from long ago")]);
        let steps = [
            format!("terraform: {{state: prod, program: {tool}}}"),
            format!("terraform: {{state: prod}}, run: {tool} apply"),
        ];
        for (step, serial) in steps.iter().zip(1..) {
            for (left, is_marked) in [(state_file(serial), false), ("truncated".to_owned(), true)] {
                let workflow = format!("{{name: w, steps: [{{checkout: '{url}', env: {{LEFT: '{left}'}}, {step}}}]}}");
                node.feed(&["workflow", "deploy", "-"], &workflow).done();
                comes_to(node, &start(node, &[]), "failed");
                if step.contains("run:") && !is_marked {
                    // A script's tool has released the lock, so another client may have come first.
                    node.feed(&["state", "push", "prod", "-"], &node.ok(&["state", "pull", "prod", "--unsaved"]))
                        .done();
                }
                let state = state(node);
                assert_eq!((&state["versions"][0]["serial"], &state["status"]), (&json!(serial), &json!("unlocked")));
                assert_eq!(state["interrupted"].is_object(), is_marked, "{step}: {state:#}");
            }
            let workflow = format!("{{name: w, steps: [{{checkout: '{url}', retries: 1, {step}}}]}}");
            node.feed(&["workflow", "deploy", "-"], &workflow).done();
            let run = comes_to(node, &start(node, &[]), "failed");
            assert!(text(&run["steps"][0]["error"]).contains("is not retried"), "{run:#}");
            node.ok(&["state", "unlock", "prod", "-y"]);
        }
    });
}

#[test]
fn a_script_gets_its_state_or_a_warning() {
    isolated("a_script_gets_its_state_or_a_warning", ["tofu", "git"], |[tofu, _]| {
        let cluster = Cluster::start(1);
        let (node, url) = (&cluster[0], repository(&cluster, &[("main.tf", "resource terraform_data a {}")]));
        let logs_with = |more: &str| {
            let workflow = format!(
                r#"
name: w
steps:
  - {{name: plan, checkout: "{url}", {more} run: "{tofu} init && {tofu} plan -out tfplan", plan: tfplan}}
  - {{checkout: "{url}", {more} run: "{tofu} init && {tofu} apply -no-color tfplan", apply: plan}}
"#
            );
            node.feed(&["workflow", "deploy", "-"], &workflow).done();
            let id = start(node, &[]);
            comes_to(node, &id, "succeeded");
            let logs = node.run(&["workflow", "logs", &id]);
            logs.stdout + &logs.stderr
        };
        assert!(logs_with("").contains("the state in `terraform.tfstate` is lost"));
        for added in ["1 added", "0 added"] {
            let logs = logs_with("terraform: {state: prod},");
            assert!(logs.contains(added) && !logs.contains("is lost"), "{logs}");
        }
    });
}

#[test]
fn the_changes_of_a_step_that_has_lost_its_lock_are_kept_and_reported() {
    isolated("the_changes_of_a_step_that_has_lost_its_lock", ["tofu", "git"], |[tofu, _]| {
        let cluster = Cluster::start(1);
        let (node, [go, reached]) = (&cluster[0], slow_workflow(&cluster, &tofu));
        let id = start_until(node, &reached);
        node.ok(&["state", "unlock", "prod", "-y"]);
        fs::write(go, "").unwrap();
        comes_to(node, &id, "failed");
        let is_reported = || node.json(&["status"])["problems"].to_string().contains("state-unsaved");
        eventually("the problem", || is_reported().then_some(()));
        let id = start(node, &[]);
        comes_to(node, &id, "failed");
        let logs = node.run(&["workflow", "logs", &id]);
        assert!((logs.stdout + &logs.stderr).contains("out of date"), "the tool shows the cause");

        node.feed(&["state", "push", "prod", "-"], &node.ok(&["state", "pull", "prod", "--unsaved"])).done();
        eventually("the problem to end", || (!is_reported()).then_some(()));
        comes_to(node, &start(node, &[]), "succeeded");
        assert_eq!(state(node)["versions"][0]["resources"], 2);
    });
}

#[test]
fn opentofu_on_another_host_uses_a_state_with_a_token() {
    isolated("opentofu_on_another_host", ["tofu", "curl"], |[tofu, curl]| {
        let (mut cluster, port) = (Cluster::empty(), free_port());
        let mut node = cluster.host("n1");
        node.options = vec!["--http", format!("127.0.0.1:{port}").leak()];
        cluster.admit(node);
        let token = |more: &[&str]| {
            let words = [&["token", "create", "--role", "operate", "--for", "anna"], more].concat();
            text(&cluster[0].json(&words)["token"])
        };
        let (url, anna) = (format!("https://127.0.0.1:{port}"), token(&["--run-as", "nobody", "--scope", "prod"]));
        let module = cluster
            .file("module/main.tf", "terraform {\n backend \"http\" {}\n}\nresource \"terraform_data\" \"a\" {}");
        let certificate = fs::read_to_string(cluster[0].layout.certificate()).unwrap();
        let run = |token: &str, words: &[&str]| -> Output {
            let mut command = Command::new(&tofu);
            for (name, path) in [("ADDRESS", "content"), ("LOCK_ADDRESS", "lock"), ("UNLOCK_ADDRESS", "lock")] {
                command.env(format!("TF_HTTP_{name}"), format!("{url}/v1/states/prod/{path}"));
            }

            command.envs([("TF_HTTP_USERNAME", "narun"), ("TF_HTTP_PASSWORD", token)]);
            command.env("TF_HTTP_CLIENT_CA_CERTIFICATE_PEM", &certificate);
            command.args(words).current_dir(Path::new(&module).parent().unwrap()).output().unwrap()
        };
        for words in [&["init"][..], &["apply", "-auto-approve"], &["plan", "-detailed-exitcode"]] {
            let output = run(&anna, words);
            assert!(output.status.success(), "{words:?}: {output:?}");
        }
        assert_eq!(state(&cluster[0])["versions"][0]["written_by"], "anna");
        assert!(!run(&token(&["--run-as", "nobody", "--scope", "blog"]), &["plan"]).status.success());

        // An apply that ignores the lock of another client keeps its result.
        let mut curl = Command::new(curl);
        curl.args(["-fsSk", "-u", &format!("narun:{anna}"), "-H", "content-type:application/json", "-X", "LOCK"]);
        assert!(
            curl.args(["-d", r#"{"ID": "other"}"#, &format!("{url}/v1/states/prod/lock")]).status().unwrap().success()
        );
        assert!(!run(&anna, &["apply", "-auto-approve", "-lock=false", "-replace=terraform_data.a"]).status.success());
        let shown = state(&cluster[0]);
        assert_eq!((shown["unsaved"].as_array().unwrap().len(), &shown["unsaved"][0]["resources"]), (1, &json!(1)));

        // The state now holds the secrets of a workflow that runs as another user.
        cluster[0].feed(&["workflow", "deploy", "-"], "{name: prod, steps: [{terraform: {state: prod}}]}").done();
        let remote = |words: &[&str]| narun_by(&[("NARUN_API", &url), ("NARUN_TOKEN", &anna)], words);
        remote(&["state", "pull", "prod"]).refused(1, &["is used by the workflow `prod`"]);
        remote(&["state", "show", "prod"]).done();
        let other = cluster.file("other.yaml", "{name: prod.b, steps: [{user: nobody, terraform: {state: prod}}]}");
        remote(&["workflow", "deploy", &other]).refused(1, &["is used by the workflow `prod`"]);
    });
}

#[test]
fn a_push_must_continue_the_state_and_earlier_versions_are_kept() {
    let cluster = Cluster::start(1);
    let push = |file: &str, more: &[&str]| cluster[0].feed(&[&["state", "push", "prod", "-"], more].concat(), file);
    for serial in 1..=25 {
        push(&format!("\u{feff}{}\r\n", state_file(serial)), &[]).done();
    }
    assert!(push(&format!("{}\r\n", state_file(25)), &[]).done().contains("unchanged at version 25"));
    push(&state_file(3), &[]).refused(1, &["has the serial 25", "--force"]);
    push(&state_file(26).replace("one", "two"), &[]).refused(1, &["lineage `one`"]);
    push("password=hunter2", &[]).refused(1, &["invalid state"]);
    assert_eq!(state(&cluster[0])["versions"].as_array().unwrap().len(), 10);
    push(&cluster[0].ok(&["state", "pull", "prod", "--version", "20"]), &["--force"]).done();
    assert_eq!(state(&cluster[0])["versions"][0]["serial"], 20);

    cluster[0].run(&["state", "delete", "prod", "-y"]).refused(1, &["resources", "--force"]);
    cluster[0].ok(&["state", "delete", "prod", "-y", "--force"]);
    cluster[0].run(&["state", "pull", "prod"]).refused(1, &["there is no state `prod`"]);
    push(&state_file(1), &[]).done();
    assert_eq!(state(&cluster[0])["versions"].as_array().unwrap().len(), 1);
}

#[test]
fn a_state_survives_gc_the_replacement_of_its_nodes_and_the_loss_of_the_ledger() {
    let mut cluster = Cluster::start(1);
    cluster[0].feed(&["state", "push", "prod", "-"], &state_file(1)).done();
    cluster[0].feed(&["state", "push", "prod", "-"], &state_file(2)).done();
    cluster.add();
    cluster.settled();
    cluster[0].ok(&["image", "gc", "--keep", "1", "-y"]);
    cluster[0].ok(&["leave", "-y"]);
    cluster.nodes.remove(0).ends();
    assert_eq!(cluster[0].ok(&["state", "pull", "prod", "--version", "1"]), state_file(1));

    // Of two nodes, only the first votes, so the backup of the second has no ledger.
    let mut third = cluster.host("n3");
    third.join(&text(&cluster[0].json(&["ticket", "create"])["ticket"]));
    cluster.nodes.push(third);
    cluster.settled();
    cluster[0].feed(&["state", "push", "prod", "-"], &state_file(3)).done();
    let backup = cluster.dir().join("backup").display().to_string();
    cluster[1].ok(&["backup", &backup]);
    cluster.nodes.iter_mut().for_each(Node::die);
    let node = &mut cluster[1];
    fs::remove_dir_all(node.data_dir()).unwrap();
    node.ok(&["restore", &backup]);
    node.ok(&["ledger", "recover", "--anew", "-y"]);
    node.start();
    let pulled =
        eventually("the state", || Some(node.run(&["state", "pull", "prod"])).filter(|answer| answer.code == 0));
    assert_eq!(pulled.stdout, state_file(3));
    node.ok(&["node", "remove", "n2", "-y", "--force"]);
    let push = || Some(node.feed(&["state", "push", "prod", "-"], &state_file(4))).filter(|answer| answer.code == 0);
    assert!(eventually("the new ledger to accept a write", push).stdout.contains("version 4"));
}

#[test]
fn an_export_carries_states_encrypted_and_an_import_keeps_later_versions() {
    let (old, new) = (Cluster::start(1), Cluster::start(1));
    let file = state_file(2).replace("managed", "correct-horse");
    old[0].feed(&["state", "push", "prod", "-"], &file).done();
    let (key, export) = (old.file("key", "passphrase"), old.dir().join("export.tar").display().to_string());
    old[0].ok(&["export", &export, "--passphrase-file", &key]);
    assert!(!contains(Path::new(&export), "correct-horse"));
    let import = || new[0].run(&["import", &export, "--passphrase-file", &key, "-y"]);
    import().done();
    assert_eq!(new[0].ok(&["state", "pull", "prod"]), file);

    new[0].feed(&["state", "push", "prod", "-"], &state_file(3)).done();
    assert!(import().done().contains("the cluster has a later version"));
    new[0].feed(&["state", "push", "prod", "-", "--force"], &state_file(1).replace("one", "two")).done();
    assert!(import().stderr.contains("another lineage"));
    let without = old[0].run(&["export", &export, "--no-secrets", "--force"]);
    assert!(without.stderr.contains("does not contain the state `prod`"));
}

#[test]
fn a_module_without_a_backend_or_with_another_one_is_refused() {
    let cluster = Cluster::start(1);
    let url =
        repository(&cluster, &[("a/main.tf", ""), ("b/main.tf", "terraform {\n backend \"pg\" {}\n}"), ("c/x", "")]);
    let cases =
        [("dir: a", "would be lost"), ("dir: b, state: prod", "backend `pg`"), ("dir: c, state: prod", "no `.tf`")];
    for (fields, error) in cases {
        let workflow =
            format!("{{name: w, steps: [{{checkout: '{url}', terraform: {{program: 'false', {fields}}}}}]}}");
        cluster[0].feed(&["workflow", "deploy", "-"], &workflow).done();
        let run = comes_to(&cluster[0], &start(&cluster[0], &[]), "failed");
        assert!(text(&run["steps"][0]["error"]).contains(error), "{run:#}");
    }
}

#[test]
fn a_step_in_an_image_reaches_its_state() {
    isolated("a_step_in_an_image_reaches_its_state", ["tofu"], |[tofu]| {
        let Some(image) = TestImage::busybox().filter(|_| is_root()) else {
            return skip("a_step_in_an_image_reaches_its_state", "it needs root and busybox");
        };
        let cluster = Cluster::start(1);
        // Some builds of OpenTofu need the dynamic loader, although they use no library.
        let loader = "/lib64/ld-linux-x86-64.so.2";
        let layer = Layer::default().file("bin/tofu", 0o755, fs::read(tofu).unwrap()).dir("lib64", 0o755);
        image.layer(layer.file(&loader[1..], 0o755, fs::read(loader).unwrap_or_default())).load(&cluster[0], "tofu:1");
        let workflow = r#"
name: w
steps:
  - {name: module, run: "echo 'resource terraform_data a {}' > main.tf", artifacts: [main.tf]}
  - {image: "docker://tofu:1", artifacts-from: [module], terraform: {state: prod}}
"#;
        cluster[0].feed(&["workflow", "deploy", "-"], workflow).done();
        comes_to(&cluster[0], &start(&cluster[0], &[]), "succeeded");
        assert_eq!(state(&cluster[0])["versions"][0]["resources"], 1);
    });
}
