//! What a token with a scope learns and is told, and what remains of its limits, with real nodes.

use serde_json::{Value, json};

use crate::api::Client;
use crate::cluster::{Cluster, eventually, text};
use crate::rights::{client, words};

/// A cluster of one node, its URL, and a client with the scope `shop-*`.
fn with_ci() -> (Cluster, String, Client<'static>) {
    let mut cluster = Cluster::start(1);
    let url = cluster[0].answer_at("127.0.0.1:0");
    let ci = client(&cluster[0], &url, "--for ci --role operate --run-as www-data --scope shop-*");
    (cluster, url, ci)
}

#[test]
fn an_imported_workflow_keeps_the_limits_of_its_deployer() {
    let (cluster, _, ci) = with_ci();
    let watch = "{name: shop-watch, inputs: {of: {}}, on: {events: {types: [secret], inputs: {of: '${{ event.subject }}'}}}, \
                 steps: [{approve: Go?}]}";
    ci.ok(&["workflow", "deploy", &cluster.file("watch.yaml", watch)]);
    cluster[0].feed(&words("workflow deploy -"), "{name: blog-flow, steps: [{approve: Go?}]}").done();
    let export = cluster.dir().join("all.tar").display().to_string();
    cluster[0].ok(&["export", &export]);
    let answer = ci.run(&["import", &export, "--dry-run"]);
    assert!(answer.code == 1 && answer.stderr.contains("`blog-flow`: it is outside this token's scope"), "{answer:?}");

    let other = Cluster::start(1);
    let node = &other[0];
    assert!(node.ok(&["import", &export, "-y"]).contains("keeps the limits of the token"));
    assert_eq!(node.json(&words("workflow info shop-watch"))["deployer"]["scope"], json!(["shop-*"]));
    assert_eq!(node.json(&words("workflow info blog-flow"))["deployer"], Value::Null);
    for secret in ["blog-key", "shop-key"] {
        node.feed(&["secret", "set", secret], "a value").done();
    }
    eventually("a run for the secret in scope, and no other", || {
        let runs = node.json(&words("workflow runs shop-watch"));
        let subjects: Vec<String> = runs.as_array()?.iter().map(|run| text(&run["inputs"]["of"])).collect();
        (subjects == ["shop-key"]).then_some(())
    });
}

#[test]
fn a_list_of_allowed_services_hides_the_names_outside_the_scope() {
    let (cluster, _, ci) = with_ci();
    cluster[0].feed(&words("secret set shop-key --for blog-web --for shop-web"), "a value").done();
    cluster[0].ok(&["files", "add", "shop-file", &cluster.file("file", "text"), "--for", "blog-web"]);
    let services = |line: &str| serde_json::from_str::<Value>(&ci.ok(&words(line))).unwrap()[0]["services"].clone();
    assert_eq!(services("secret list -o json"), json!(["shop-web", "(outside the scope)"]));
    assert_eq!(services("files list -o json"), json!(["(outside the scope)"]));
    let export = ci.ok(&words("export - --no-secrets"));
    assert!(export.contains("shop-key") && !export.contains("blog-web"));
}

#[test]
fn the_audit_log_is_found_by_job_name_short_id_and_token() {
    let (cluster, url, _) = with_ci();
    let (node, sleeper) = (&cluster[0], cluster.sleeper());
    let [one, other] = [(); 2].map(|()| client(node, &url, "--for adam --role admin"));
    one.ok(&["deploy", "--name", "web", "--tag", "v7", &sleeper]);
    one.ok(&words("service scale web 2"));
    let job = other.ok(&["job", "submit", "--name", "shop-job", "--", &sleeper]);
    eventually("the job to run", || (other.run(&["exec", job.trim(), "--", "/bin/true"]).code == 0).then_some(()));
    let column = |filter: &str, key: &str| -> Vec<String> {
        node.json(&words(&format!("audit {filter}"))).as_array().unwrap().iter().map(|row| text(&row[key])).collect()
    };
    for name in ["shop-*", &job[..8]] {
        assert_eq!(column(&format!("--name {name}"), "action")[..2], ["submit-job", "exec"]);
    }
    let id = one.token.parse::<narun_crdt::access::Bearer>().unwrap().id();
    assert_eq!(column(&format!("--holder {id}"), "detail"), ["tag v7, revision 1", "replicas 2"]);
    assert!(column("--action missing", "action").is_empty());
}

#[test]
fn an_approver_is_warned_that_an_own_run_cannot_be_approved() {
    let (cluster, _, ci) = with_ci();
    let flow = "{name: shop-gate, steps: [{approve: Go?, approvers: [ci, bob], approvalsRequired: 2}]}";
    cluster[0].feed(&words("workflow deploy -"), flow).done();
    let answer = ci.run(&words("workflow run shop-gate"));
    assert!(answer.code == 0 && answer.stderr.contains("cannot be approved"), "{answer:?}");
}

#[test]
fn a_refusal_gives_a_limited_token_a_usable_hint() {
    let (cluster, _, ci) = with_ci();
    let has_hint = |line: &str, hint: &str| {
        let answer = ci.run(&words(line));
        assert!(answer.stderr.contains(hint), "{line}: {answer:?}");
    };
    has_hint("job run --user www-data -- /usr/bin/id", "`--name`");
    has_hint("queue list", "all tokens share `default`");
    cluster[0].feed(&words("secret set shop-key --for blog-web"), "a value").done();
    has_hint(&format!("secret set shop-key --from-file {}", cluster.file("value", "another")), "ask an administrator");
    cluster[0].ok(&["token", "revoke", &ci.token]);
    has_hint("status", "ask an administrator for a new token");
}

#[test]
fn an_alias_of_root_that_only_the_starting_host_knows_is_refused() {
    if !crate::host::is_root() {
        return crate::skip::skip("an alias of root", "needs root");
    }
    let mut cluster = Cluster::start(1);
    let url = cluster[0].answer_at("127.0.0.1:0");
    let ci = client(&cluster[0], &url, "--for ci --role operate --run-as toor --run-as wheeler --run-as nobody");
    // The node gets its own mount namespace, in which the aliases exist.
    let users =
        std::fs::read_to_string("/etc/passwd").unwrap() + "toor:x:0:9::/:/bin/sh\nwheeler:x:9876:0::/:/bin/sh\n";
    let (users, exe) = (cluster.file("passwd", users), crate::host::exe());
    let inside = format!("mount --bind {users} /etc/passwd && exec {} \"$@\"", exe.display());
    let wrapper = cluster.script("narun", &format!("exec unshare --mount sh -c '{inside}' sh \"$@\""));
    cluster[0].ok(&["stop"]);
    cluster[0].ends();
    cluster[0].install(wrapper.into());
    cluster[0].launch(&["start", "--http", url.trim_start_matches("https://")]);

    assert_eq!(ci.ok(&["job", "run", "--user", "nobody", "--", "id", "-un"]), "nobody\n");
    for user in ["toor", "wheeler"] {
        let run = ci.run(&["job", "run", "--user", user, "--", "id"]);
        assert!(run.code != 0 && run.stdout.is_empty() && run.stderr.contains("root's user ID"), "{run:?}");
        assert_eq!(cluster[0].run(&["token", "create", "--for", "x", "--role", "operate", "--run-as", user]).code, 1);
    }
    assert_eq!(cluster[0].ok(&["job", "run", "--user", "root", "--", "id", "-u"]), "0\n");
}
