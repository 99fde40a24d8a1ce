//! Workflows: steps run once and in order and share their outputs, even when nodes are lost.

mod carried;
mod ci;
mod credentials;
mod deploying;
mod git;
mod stopping;
mod webhooks;

use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use serde_json::{Value, json};

use crate::cluster::{Cluster, Node, eventually, program};
use crate::skip::skip;

fn run_is(node: &Node, id: &str, state: &str) -> Value {
    eventually(&format!("the run to be {state}"), || {
        let run = node.json(&["workflow", "info", id]);
        (run["state"] == state).then_some(run)
    })
}

fn deployed(cluster: &Cluster, text: &str) {
    let file = cluster.file("workflow.yaml", text);
    cluster[0].ok(&["workflow", "deploy", "--config", &file]);
    // The test may start a run on any node immediately afterwards.
    for node in &cluster.nodes {
        eventually("the workflow to be known", || node.run(&["workflow", "list"]).stdout.contains("w ").then_some(()));
    }
}

fn begun(node: &Node, words: &[&str]) -> String {
    node.ok(&[&["workflow", "run", "w"], words].concat()).trim().to_owned()
}

fn states(run: &Value) -> Vec<(String, String)> {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    run["steps"].as_array().unwrap().iter().map(|step| (text(&step["step"]), text(&step["state"]))).collect()
}

fn pairs(steps: &[(&str, &str)]) -> Vec<(String, String)> {
    steps.iter().map(|(step, state)| ((*step).to_owned(), (*state).to_owned())).collect()
}

#[test]
fn steps_hand_on_their_outputs_and_a_retry_continues_from_the_failure() {
    let cluster = Cluster::start(3);
    let [first, second, third] = [&cluster[0], &cluster[1], &cluster[2]];
    first.feed(&["secret", "set", "token"], "correct-horse").done();
    let ran = cluster.file("ran", "");
    let good = cluster.file("good", "");
    fs::remove_file(&good).unwrap();
    deployed(
        &cluster,
        &format!(
            r#"
name: w
inputs: {{version: {{}}}}
env: {{RAN: {ran}, GOOD: {good}}}
steps:
  - name: build
    run: |
      echo build >>$RAN
      echo "artifact=app-$NARUN_INPUT_VERSION" >>"$NARUN_OUTPUTS"
      echo "told=$TOKEN" >>"$NARUN_OUTPUTS"
    secrets: {{TOKEN: token}}
  - name: test
    command: [sh, -c, 'echo "$1 $2 $LEVEL"', sh, "${{{{ matrix.on }}}}", "${{{{ steps.build.outputs.artifact }}}}"]
    matrix: {{on: [a, b]}}
    env: {{LEVEL: "${{{{ inputs.version }}}}!"}}
  - name: publish
    run: |
      #!/usr/bin/env -S sh -e
      echo "$NARUN_OUTPUT_ARTIFACT $NARUN_OUTPUT_TOLD"
      echo publish >>$RAN
      test -e $GOOD
  - {{name: never, run: 'echo never >>$RAN', if: inputs.version == '9'}}
  - {{name: tell, run: 'echo tell >>$RAN', always: true}}
"#
        ),
    );
    second.run(&["workflow", "run", "w"]).refused(1, &["`inputs.version`: missing"]);
    let tried =
        second.run(&["workflow", "run", "w", "-i", "version=2", "--dry-run", "--fail", "publish", "-o", "json"]);
    let tried: Value = serde_json::from_str(&tried.stdout).unwrap();
    assert_eq!((&tried["steps"][3]["state"], &tried["steps"][5]["state"]), (&json!("failed"), &json!("succeeded")));
    assert_eq!(fs::read_to_string(&ran).unwrap(), "");
    let failed = second.run(&["workflow", "run", "w", "-i", "version=2", "--wait", "-o", "json"]);
    assert_eq!(failed.code, 1, "{}", failed.stderr);
    let run: Value = serde_json::from_str(&failed.stdout).unwrap();
    let ends = [
        ("build", "succeeded"),
        ("test", "succeeded"),
        ("test", "succeeded"),
        ("publish", "failed"),
        ("never", "skipped"),
        ("tell", "succeeded"),
    ];
    assert_eq!(states(&run), pairs(&ends));
    let told = &run["steps"][0]["outputs"];
    assert_eq!(told["artifact"], "app-2");
    assert!(!told["told"].as_str().unwrap().contains("horse"), "{told}");
    assert_eq!((&run["steps"][3]["exit_code"], &run["state"]), (&json!(1), &json!("failed")));
    let id = run["run_id"].as_str().unwrap();
    let output = third.run(&["workflow", "logs", &id[..8], "test"]).stdout;
    let mut lines: Vec<&str> = output.lines().collect();
    lines.sort_unstable();
    assert_eq!(lines, ["a app-2 2!", "b app-2 2!"]);

    fs::write(&good, "").unwrap();
    let again = third.ok(&["workflow", "retry", id]).trim().to_owned();
    let again = run_is(first, &again, "succeeded");
    assert_eq!((&again["retry_of"], &again["steps"][0]["outputs"]), (&json!(id), told));
    // Steps that had succeeded did not run again.
    assert_eq!(fs::read_to_string(&ran).unwrap(), "build\npublish\ntell\npublish\ntell\n");
}

#[test]
fn an_answer_counts_after_all_nodes_were_restarted() {
    let mut cluster = Cluster::start(3);
    let ran = cluster.file("ran", "");
    deployed(
        &cluster,
        &format!("name: w\nsteps:\n  - {{name: sure, approve: Really?}}\n  - {{name: do, run: 'echo done >>{ran}'}}\n"),
    );
    let ids = [0, 1].map(|_| begun(&cluster[1], &[]));
    ids.iter().for_each(|id| drop(run_is(&cluster[2], id, "waiting")));
    for node in &mut cluster.nodes {
        node.crash();
    }
    for node in &mut cluster.nodes {
        node.start();
    }
    eventually("a majority", || (cluster[0].run(&["workflow", "approve", &ids[0]]).code == 0).then_some(()));
    cluster[1].ok(&["workflow", "reject", &ids[1]]);
    let run = run_is(&cluster[2], &ids[0], "succeeded");
    assert_ne!(run["steps"][0]["decided_by"], "");
    assert_eq!(states(&run_is(&cluster[0], &ids[1], "rejected")), pairs(&[("sure", "rejected"), ("do", "skipped")]));
    assert_eq!(fs::read_to_string(&ran).unwrap(), "done\n");
    cluster[0].run(&["workflow", "approve", &ids[0]]).refused(1, &["is not waiting for approval"]);
}

#[test]
fn a_run_continues_whichever_node_dies() {
    let mut cluster = Cluster::start(4);
    let ran = cluster.file("ran", "");
    let steps: String =
        (0..30).map(|step| format!("  - {{run: 'echo {step} >>{ran}; sleep 0.1', onNodeLoss: rerun}}\n")).collect();
    deployed(&cluster, &format!("name: w\nsteps:\n{steps}"));
    let id = begun(&cluster[3], &[]);
    let count = || fs::read_to_string(&ran).unwrap().lines().count();
    for (name, after) in [("n1", 5), ("n2", 15)] {
        eventually("some steps to run", || (count() >= after).then_some(()));
        let node = cluster.named(name);
        node.crash();
        node.start();
    }
    let run = run_is(&cluster[3], &id, "succeeded");
    assert!(states(&run).iter().all(|(_, state)| state == "succeeded"), "{run}");
    let wanted: String = (0..30).map(|step| format!("{step}\n")).collect();
    assert_eq!(fs::read_to_string(&ran).unwrap(), wanted);
}

/// A git server that is killed on drop.
struct Server(Child);

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn a_step_has_the_source_code_that_it_asks_for() {
    if Command::new("git").arg("--version").output().is_err() {
        return skip("a_step_has_the_source_code_that_it_asks_for", "there is no git");
    }
    let cluster = Cluster::start(1);
    let marker = cluster.file("hooked", "");
    fs::remove_file(&marker).unwrap();
    let base = tempfile::tempdir().unwrap();
    let (work, bare) = (base.path().join("work"), base.path().join("app.git"));
    let git = |folder: &Path, words: &[&str]| {
        let mut command = Command::new("git");
        command.args(["-c", "user.name=t", "-c", "user.email=t@t", "-c", "init.defaultBranch=main"]).args(words);
        let done = command.current_dir(folder).output().unwrap();
        assert!(done.status.success(), "{words:?}: {}", String::from_utf8_lossy(&done.stderr));
        String::from_utf8(done.stdout).unwrap().trim().to_owned()
    };
    fs::create_dir(&work).unwrap();
    git(&work, &["init", "--quiet"]);
    let mut commits = Vec::new();
    for text in ["one", "two", "three"] {
        fs::write(work.join("file"), text).unwrap();
        git(&work, &["add", "."]);
        git(&work, &["commit", "--quiet", "-m", text]);
        commits.push(git(&work, &["rev-parse", "HEAD"]));
    }
    git(&work, &["tag", "v2", "HEAD~1"]);
    git(&work, &["branch", "side", "HEAD~2"]);
    git(base.path(), &["clone", "--quiet", "--bare", "work", "app.git"]);
    assert!(bare.exists());
    let port = crate::cluster::free_port();
    // `git daemon` would run `git-daemon` as a child, which would survive the kill.
    let mut command = Command::new(Path::new(&git(&work, &["--exec-path"])).join("git-daemon"));
    command.args(["--export-all", "--listen=127.0.0.1", &format!("--port={port}"), "--reuseaddr"]);
    command.arg(format!("--base-path={}", base.path().display())).stderr(Stdio::null());
    let _server = Server(command.spawn().unwrap());
    eventually("the git server", || std::net::TcpStream::connect(("127.0.0.1", port)).ok());

    let address = format!("git://127.0.0.1:{port}/app.git");
    let commit = &commits[0];
    let short = &commits[0][..9];
    deployed(
        &cluster,
        &format!(
            r#"
name: w
env: {{GIT_AUTHOR_NAME: t, GIT_AUTHOR_EMAIL: t@t, GIT_COMMITTER_NAME: t, GIT_COMMITTER_EMAIL: t@t}}
inputs: {{ref: v2}}
steps:
  - {{name: main, checkout: "{address}", run: cat file}}
  - {{name: tag, checkout: {{repository: "{address}", ref: "${{{{ inputs.ref }}}}", path: src}}, run: cat src/file}}
  - {{name: branch, checkout: {{repository: "{address}", ref: side}}, run: cat file}}
  - {{name: commit, checkout: {{repository: "{address}", ref: {commit}}}, run: cat file}}
  - {{name: short, checkout: {{repository: "{address}", ref: "{short}"}}, run: cat file}}
  - {{name: status, checkout: "{address}", run: 'git clean -fdxq; git status --porcelain; git remote'}}
  - {{name: push, run: 'cd {work}; echo moved >file; git commit -qam moved; git push -q {bare} main'}}
  - {{name: pinned, checkout: "{address}", run: cat file}}
  - {{name: missing, checkout: {{repository: "{address}", ref: nothing}}, run: cat file}}
"#,
            work = work.display(),
            bare = bare.display(),
        ),
    );
    let id = begun(&cluster[0], &[]);
    run_is(&cluster[0], &id, "failed");
    for (step, text) in [
        ("main", "three"),
        ("tag", "two"),
        ("branch", "one"),
        ("commit", "one"),
        ("short", "one"),
        // The checkout contains none of narun's files, so the step cannot damage them.
        ("status", "origin\n"),
        // The branch has moved since the first step.
        ("pinned", "three"),
    ] {
        assert_eq!(cluster[0].run(&["workflow", "logs", &id, step]).stdout, text, "{step}");
    }
    let run = cluster[0].json(&["workflow", "info", &id]);
    assert_eq!(run["steps"][8]["error"], "the repository has no branch or tag `nothing`");

    // Fetched repositories are cached: the next checkout is incremental, and a damaged cache is fetched again.
    let kept = cluster[0].data_dir().join("repositories");
    let heads = || fs::read_dir(&kept).unwrap().filter_map(|entry| Some(entry.ok()?.path().join("shallow/HEAD")));
    let heads = || heads().filter(|head| head.exists());
    assert!(heads().count() > 0);
    fs::write(work.join("file"), "four").unwrap();
    git(&work, &["commit", "--quiet", "-a", "-m", "four"]);
    git(&work, &["push", "--quiet", &bare.display().to_string(), "main"]);
    // By the second run, the first run's `push` step has moved the branch.
    for (is_damaged, text) in [(false, "four"), (true, "moved\n")] {
        if is_damaged {
            heads().for_each(|head| fs::write(head, "nonsense").unwrap());
        }
        let id = begun(&cluster[0], &[]);
        run_is(&cluster[0], &id, "failed");
        assert_eq!(cluster[0].run(&["workflow", "logs", &id, "main"]).stdout, text, "{is_damaged}");
    }
}

#[test]
fn files_go_from_step_to_step_and_outlive_the_node_that_made_them() {
    let mut cluster = Cluster::start(3);
    let fails = cluster.file("fails", "");
    deployed(
        &cluster,
        &format!(
            r#"
name: w
steps:
  - name: build
    nodes: n1
    run: |
      mkdir -p dist/bin 'a b'
      printf '#!/bin/sh\necho hello from $1\n' >dist/bin/app
      chmod 755 dist/bin/app
      ln -s app dist/bin/link
      echo notes >'a b/notes.txt'
      echo left >left-out
      head -c 300000 /dev/urandom >dist/large
    artifacts: [dist, '*/notes.txt']
  - name: report
    needs: []
    matrix: {{on: [x, y]}}
    run: 'echo "$NARUN_MATRIX_ON" >"$NARUN_MATRIX_ON.txt"; test "$NARUN_MATRIX_ON" = x || exit 3'
    artifacts: '${{{{ matrix.on }}}}.txt'
    if: run.id == 'never'
  - name: use
    needs: build
    nodes: n2
    artifacts-from: build
    run: |
      ./dist/bin/link n2
      cat 'a b/notes.txt'
      ls
      test ! -e {fails}
"#
        ),
    );
    let id = begun(&cluster[1], &[]);
    let run = run_is(&cluster[1], &id, "failed");
    assert_eq!(cluster[1].run(&["workflow", "logs", &id, "use"]).stdout, "hello from n2\nnotes\na b\ndist\n");
    assert!(run["steps"][0]["artifacts_size"].as_u64().unwrap() > 1_000, "{run}");
    // Wait for replicas, so that the retry does not need the lost node.
    eventually("copies on other nodes", || {
        let files = |node: &Node| fs::read_dir(node.data_dir().join("blobs/whole")).into_iter().flatten().flatten();
        let is_whole = |file: fs::DirEntry| file.metadata().is_ok_and(|file| file.len() > 300_000);
        let holds = |node: &Node| files(node).any(is_whole);
        cluster.nodes[1..].iter().all(holds).then_some(())
    });
    cluster.nodes[0].die();
    fs::remove_file(&fails).unwrap();
    let again = cluster[1].ok(&["workflow", "retry", &id]).trim().to_owned();
    run_is(&cluster[1], &again, "succeeded");
    let to = cluster.file("downloaded", "");
    fs::remove_file(&to).unwrap();
    cluster[2].ok(&["workflow", "download", &again, "--to", &to]);
    assert_eq!(fs::read_to_string(Path::new(&to).join("a b/notes.txt")).unwrap(), "notes\n");
    cluster[2].run(&["workflow", "download", &again, "--to", &to]).refused(1, &["--force"]);
    cluster[2].ok(&["workflow", "download", &again, "build", "--to", &to, "--force"]);
}

#[test]
fn a_step_without_its_artifacts_fails_and_a_failed_one_keeps_those_that_it_has() {
    let cluster = Cluster::start(1);
    deployed(
        &cluster,
        r#"
name: w
steps:
  - {name: a, run: 'echo log >a.log; exit 3', artifacts: [a.log, never]}
  - {name: b, run: 'echo x >x', artifacts: [x, nothing], needs: []}
  - {name: c, run: 'cat a.log x', artifacts-from: [a, b], needs: [a, b], always: true}
"#,
    );
    let id = begun(&cluster[0], &[]);
    let run = run_is(&cluster[0], &id, "failed");
    assert_eq!(states(&run), pairs(&[("a", "failed"), ("b", "failed"), ("c", "succeeded")]));
    assert!(run["steps"][1]["error"].as_str().unwrap().contains("were not found: `nothing`"), "{run}");
    assert_eq!(cluster[0].run(&["workflow", "logs", &id, "c"]).stdout, "log\nx\n");
}

#[test]
fn logs_of_jobs_and_steps_fail_if_output_is_unavailable() {
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    deployed(&cluster, "name: w\nsteps: [{name: a, run: echo first}, {name: b, run: echo second}]");
    let id = begun(node, &[]);
    let run = run_is(node, &id, "succeeded");
    let job = run["steps"][0]["job_id"].as_str().unwrap();
    assert_eq!(node.ok(&["job", "logs", job]), "first\n");
    node.run(&["job", "logs", job, "--attempt", "2"]).refused(1, &["has no attempt 2"]);

    fs::remove_dir_all(node.layout.logs().join(format!("job-{}-0", &job[..16]))).unwrap();
    node.run(&["job", "logs", job]).refused(1, &["no longer stored"]);
    let all = node.run(&["workflow", "logs", &id]);
    assert_eq!((all.code, all.stdout.as_str()), (1, "second\n"), "{all:?}");
}

#[test]
fn no_file_of_several_steps_hides_another() {
    let cluster = Cluster::start(1);
    deployed(
        &cluster,
        r#"
name: w
steps:
  - {name: a, matrix: {n: [1, 2]}, run: 'echo same >same; echo $NARUN_MATRIX_N >own', artifacts: [same, own]}
  - {name: b, run: 'ls', artifacts-from: a}
"#,
    );
    let id = begun(&cluster[0], &[]);
    let run = run_is(&cluster[0], &id, "failed");
    assert!(run["steps"][2]["error"].as_str().unwrap().contains("different versions of `own`"), "{run}");
    let to = cluster.file("downloaded", "");
    fs::remove_file(&to).unwrap();
    cluster[0].ok(&["workflow", "download", &id, "--to", &to]);
    let own = |folder: &str| fs::read_to_string(Path::new(&to).join(folder).join("own")).unwrap();
    assert_eq!([own("a (1)"), own("a (2)")], ["1\n", "2\n"]);
}

#[test]
fn steps_share_a_workspace_one_after_another_on_one_node() {
    let cluster = Cluster::start(3);
    deployed(
        &cluster,
        r#"
name: w
workspace: true
steps:
  - {name: first, run: 'echo first >>ran; pwd >place'}
  - {name: many, matrix: {n: [1, 2, 3, 4, 5]}, run: 'test ! -e busy; echo >busy; echo $NARUN_MATRIX_N >>ran; sleep 0.1; rm busy'}
  - {name: last, run: 'test "$PWD" = "$(cat place)"; wc -l <ran; ls -a'}
  - {name: alone, workspace: false, run: ls}
"#,
    );
    let id = begun(&cluster[0], &[]);
    let run = run_is(&cluster[0], &id, "succeeded");
    let shared = &run["steps"].as_array().unwrap()[..7];
    assert!(shared.iter().all(|step| step["node"] == shared[0]["node"]), "{run}");
    let last = cluster[0].run(&["workflow", "logs", &id, "last"]).stdout;
    assert_eq!(last.split_whitespace().collect::<Vec<_>>(), ["6", ".", "..", "place", "ran"]);
    assert_eq!(cluster[0].run(&["workflow", "logs", &id, "alone"]).stdout, "");
}

#[test]
fn a_step_runs_a_stored_program() {
    let cluster = Cluster::start(2);
    let greet =
        cluster.file("greet", "#!/bin/sh\necho \"hello $*\" >>$NARUN_OUTPUTS.log; echo \"said=$*\" >>$NARUN_OUTPUTS\n");
    cluster[0].ok(&["deploy", "--name", "greet", "--tag", "v1", "--replicas", "1", &greet]);
    deployed(&cluster, "name: w\nsteps:\n  - {name: a, image: greet, command: [to, '${{ run.id }}']}\n");
    let id = begun(&cluster[1], &[]);
    let run = run_is(&cluster[0], &id, "succeeded");
    assert_eq!(run["steps"][0]["outputs"]["said"], format!("to {id}"));
    deployed(&cluster, "name: w\nsteps:\n  - {name: a, image: nothing}\n");
    cluster[1].run(&["workflow", "run", "w"]).refused(1, &["step `a`", "no stored program is named `nothing`"]);
}

#[test]
fn a_hundred_steps_run_at_once() {
    let cluster = Cluster::start(3);
    let numbers: Vec<String> = (0..100).map(|number| number.to_string()).collect();
    let (ran, numbers) = (cluster.file("ran", ""), numbers.join(", "));
    deployed(
        &cluster,
        &format!(
            r#"
name: w
steps:
  - {{name: many, matrix: {{n: [{numbers}]}}, run: 'echo $NARUN_MATRIX_N >>{ran}; echo "n$NARUN_MATRIX_N=x" >>$NARUN_OUTPUTS'}}
  - {{name: last, run: 'env | grep -c ^NARUN_OUTPUT_N'}}
"#
        ),
    );
    let id = begun(&cluster[0], &[]);
    run_is(&cluster[1], &id, "succeeded");
    let text = fs::read_to_string(&ran).unwrap();
    let mut all: Vec<u32> = text.lines().map(|line| line.parse().unwrap()).collect();
    all.sort_unstable();
    assert_eq!(all, (0..100).collect::<Vec<_>>(), "each once");
    assert_eq!(cluster[2].run(&["workflow", "logs", &id, "last"]).stdout.trim(), "100");
}

#[test]
fn a_paused_workflow_is_begun_by_people_only() {
    let cluster = Cluster::start(1);
    deployed(&cluster, "name: w\non: {events: [revision-accepted], webhook: true}\nsteps:\n  - {run: echo a}\n");
    cluster[0].ok(&["workflow", "pause", "w"]);
    let text = cluster[0].run(&["workflow", "list"]).stdout;
    assert!(text.contains("paused"), "{text}");
    // Redeploying does not resume the workflow.
    deployed(&cluster, "name: w\non: {events: [revision-accepted], webhook: true}\nsteps:\n  - {run: echo b}\n");
    assert_eq!(cluster[0].json(&["workflow", "info", "w"])["paused"], true);
    let id = begun(&cluster[0], &[]);
    run_is(&cluster[0], &id, "succeeded");
    cluster[0].ok(&["workflow", "resume", "w"]);
    assert_eq!(cluster[0].json(&["workflow", "info", "w"])["paused"], false);
}

/// A real OpenTofu plan is created, approved and applied, each on any node.
#[test]
fn what_opentofu_has_planned_is_applied() {
    let Some(tofu) = program("tofu") else {
        return skip("what_opentofu_has_planned_is_applied", "there is no OpenTofu");
    };
    let cluster = Cluster::start(3);
    let (state, made) = (cluster.file("state", ""), cluster.file("made", ""));
    fs::remove_file(&state).unwrap();
    let main = format!(
        r#"
terraform {{
  backend "local" {{ path = "{state}" }}
}}
variable "text" {{}}
resource "terraform_data" "file" {{
  input = var.text
  provisioner "local-exec" {{ command = "echo ${{var.text}} >>{made}" }}
}}
"#
    );
    let main = cluster.file("main.tf", &main);
    deployed(
        &cluster,
        &format!(
            r#"
name: w
inputs: {{text: {{}}}}
env: {{TF_VAR_text: "${{{{ inputs.text }}}}", CHECKPOINT_DISABLE: "1"}}
steps:
  - name: plan
    run: |
      cp {main} main.tf
      {tofu} init -input=false
      {tofu} plan -input=false -out tfplan
      {tofu} show -no-color tfplan >plan.txt
    plan: {{file: tfplan, text: plan.txt}}
  - {{name: sure, approve: Apply it?}}
  - name: apply
    run: |
      cp {main} main.tf
      {tofu} init -input=false
      {tofu} apply -input=false tfplan
    apply: plan
"#
        ),
    );
    let id = begun(&cluster[1], &["-i", "text=hello"]);
    let run = run_is(&cluster[0], &id, "waiting");
    let text = run["steps"][0]["plan"]["text"].as_str().unwrap();
    assert!(text.contains("1 to add") && text.contains("hello"), "{text}");
    assert_eq!(fs::read_to_string(&made).unwrap(), "");
    cluster[2].ok(&["workflow", "approve", &id]);
    run_is(&cluster[0], &id, "succeeded");
    assert_eq!(fs::read_to_string(&made).unwrap(), "hello\n");
}

#[test]
fn a_file_runs_without_a_cluster() {
    let cluster = Cluster::empty();
    let file = cluster.file(
        "local.yaml",
        r#"
name: w
inputs: {who: world}
steps:
  - {name: a, run: 'echo "text=hello $NARUN_INPUT_WHO" >>$NARUN_OUTPUTS'}
  - {name: b, run: 'echo "$NARUN_OUTPUT_TEXT from $PWD"', needs: a}
  - {name: c, run: exit 3, needs: []}
  - {name: d, run: echo end, always: true, needs: [b, c]}
"#,
    );
    let folder = Path::new(&file).parent().unwrap();
    let run = |words: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_narun"));
        command.args(["workflow", "run-local", &file]).args(words).current_dir(folder);
        let done = command.stdin(Stdio::null()).output().unwrap();
        (done.status.code(), String::from_utf8(done.stdout).unwrap(), String::from_utf8(done.stderr).unwrap())
    };
    let (code, stdout, stderr) = run(&["-i", "who=me", "--dry-run"]);
    assert_eq!((code, stdout.contains("succeeded"), stderr.as_str()), (Some(0), true, ""));
    let (code, stdout, _) = run(&["--dry-run", "--fail", "a", "-o", "json"]);
    let told: Value = serde_json::from_str(&stdout).unwrap();
    assert_eq!(code, Some(1));
    assert_eq!(states(&told), pairs(&[("a", "failed"), ("b", "skipped"), ("c", "succeeded"), ("d", "succeeded")]));
    let (code, stdout, stderr) = run(&["-i", "who=me"]);
    assert_eq!(code, Some(1), "{stderr}");
    // Concurrent steps finish in any order, so the failure may prevent `b` from starting.
    let hello = format!("b | hello me from {}", folder.display());
    assert!(stdout.contains(&hello) || stdout.contains("skipped"), "{stdout}");
    assert!(stdout.contains("d | end") && stdout.contains("exit code 3"), "{stdout}");
}

#[test]
fn a_local_run_fails_on_conflicting_artifacts_like_a_cluster() {
    let cluster = Cluster::empty();
    let run = |script: &str| {
        let text = format!(
            "name: w\nsteps:\n  - {{name: a, matrix: {{n: [1, 2]}}, run: '{script}', artifacts: [out]}}\n  \
             - {{name: b, run: ls, artifacts-from: a}}\n"
        );
        let file = cluster.file("local.yaml", &text);
        let mut command = Command::new(env!("CARGO_BIN_EXE_narun"));
        command.args(["workflow", "run-local", &file]).current_dir(Path::new(&file).parent().unwrap());
        let done = command.stdin(Stdio::null()).output().unwrap();
        (done.status.code(), String::from_utf8(done.stderr).unwrap())
    };
    for script in ["echo $NARUN_MATRIX_N >out", "ln -sf $NARUN_MATRIX_N out"] {
        let (code, stderr) = run(script);
        assert!(code == Some(1) && stderr.contains("different versions of `out`"), "{stderr}");
    }
    let (code, stderr) = run("test -d out || rm -f out; mkdir -p out; echo x >out/$NARUN_MATRIX_N");
    assert_eq!(code, Some(0), "{stderr}");
}

#[test]
fn a_waiting_step_lists_exactly_the_plans_that_its_approval_covers() {
    let cluster = Cluster::start(1);
    deployed(
        &cluster,
        r#"
name: w
steps:
  - {name: a, run: echo a >p, plan: {file: p}}
  - {name: b, run: echo b >p, plan: {file: p}}
  - {name: unused, run: echo c >p, plan: {file: p}}
  - {name: sure, approve: Apply both?}
  - {name: apply-a, run: cat p, apply: a}
  - {name: apply-b, run: cat p, apply: b}
"#,
    );
    let id = begun(&cluster[0], &[]);
    let run = run_is(&cluster[0], &id, "waiting");
    let hashes = [0, 1].map(|step| run["steps"][step]["plan"]["hash"].as_str().unwrap());
    assert_eq!(run["steps"][3]["covered_plans"], serde_json::json!(hashes));
    cluster[0].ok(&["workflow", "approve", &id, "--plan", &hashes.join(",")]);
}

#[test]
fn the_plan_that_was_approved_is_applied_unless_another_one_was_since() {
    let cluster = Cluster::start(3);
    let applied = cluster.file("applied", "");
    deployed(
        &cluster,
        &format!(
            r#"
name: w
inputs: {{what: {{}}}}
steps:
  - name: plan
    run: |
      echo "make $NARUN_INPUT_WHAT, password hunter2" >plan.out
      echo "to make: $NARUN_INPUT_WHAT" >plan.txt
    plan: {{file: plan.out, text: plan.txt}}
  - {{name: sure, approve: Apply it?}}
  - {{name: apply, run: cat plan.out >>{applied}, apply: plan}}
"#
        ),
    );
    let [one, other] = ["one", "other"].map(|what| begun(&cluster[1], &["-i", &format!("what={what}")]));
    for (id, what) in [(&one, "one"), (&other, "other")] {
        let run = run_is(&cluster[0], id, "waiting");
        let plan = &run["steps"][0]["plan"];
        assert_eq!(plan["text"], format!("to make: {what}\n"));
        assert_eq!(plan["hash"].as_str().unwrap().len(), 64);
        assert!(!run.to_string().contains("hunter2"));
    }
    let hash = cluster[2].json(&["workflow", "info", &other])["steps"][0]["plan"]["hash"].clone();
    let hash = &hash.as_str().unwrap()[..8];
    cluster[2].run(&["workflow", "approve", &one, "--plan", hash]).refused(1, &["does not cover a plan"]);
    cluster[2].ok(&["workflow", "approve", &other, "--plan", hash]);
    run_is(&cluster[0], &other, "succeeded");
    cluster[0].ok(&["workflow", "approve", &one]);
    let late = run_is(&cluster[1], &one, "failed");
    assert!(late["steps"][2]["error"].as_str().unwrap().contains("another plan was applied"), "{late}");
    assert_eq!(fs::read_to_string(&applied).unwrap(), "make other, password hunter2\n");
    // A retry plans again and needs a new approval.
    let again = cluster[2].ok(&["workflow", "retry", &one]).trim().to_owned();
    run_is(&cluster[0], &again, "waiting");
    cluster[1].ok(&["workflow", "approve", &again]);
    run_is(&cluster[0], &again, "succeeded");
    assert!(fs::read_to_string(&applied).unwrap().ends_with("make one, password hunter2\n"));
    cluster[0].run(&["workflow", "retry", &again]).refused(1, &["has succeeded", "workflow run w"]);
}

#[test]
fn a_workflow_begins_at_its_times_and_when_something_happens() {
    let mut cluster = Cluster::start(3);
    let ran = cluster.file("ran", "");
    let program = cluster.sleeper();
    deployed(
        &cluster,
        &format!(
            r#"
name: w
inputs: {{who: nobody}}
on:
  cron: {{schedule: '* * * * * *', catchUp: none}}
  events: {{types: revision-healthy, inputs: {{who: "${{{{ event.service }}}}"}}}}
steps:
  - {{run: 'echo "$NARUN_INPUT_WHO" >>{ran}'}}
"#
        ),
    );
    let count = |who: &str| fs::read_to_string(&ran).unwrap().lines().filter(|line| *line == who).count();
    eventually("some due times", || (count("nobody") >= 3).then_some(()));
    cluster[0].ok(&["deploy", "--name", "web", "--tag", "v1", &program, "--wait"]);
    eventually("the event to begin a run", || (count("web") == 1).then_some(()));
    // Force a change of leader.
    let leader = cluster[0].json(&["status"])["ledger"]["leader"].as_str().unwrap().to_owned();
    cluster.named(&leader).crash();
    let before = count("nobody");
    eventually("the next due times", || (count("nobody") >= before + 3).then_some(()));
    cluster.named(&leader).start();
    cluster[1].ok(&["workflow", "pause", "w"]);
    // A slot that starts late can share a second with the next one, so runs are matched with slots by their IDs.
    eventually("each run to belong to a slot of its own", || {
        let runs = cluster[1].json(&["workflow", "runs", "w", "--limit", "200"]);
        let history = cluster[1].json(&["workflow", "history", "w", "-n", "200"]);
        let slot_of = |run: &Value| {
            let row = history.as_array()?.iter().find(|row| row["run_id"] == run["run_id"])?;
            row["scheduled_at"].as_str()
        };
        let scheduled = runs.as_array()?.iter().filter(|run| run["owner"] == "schedule");
        let mut slots: Vec<&str> = scheduled.map(slot_of).collect::<Option<_>>()?;
        let all = slots.len();
        slots.dedup();
        assert!(slots.len() == all && all >= 6, "two runs for one slot: {history}");
        Some(())
    });
}

#[test]
fn another_workflow_is_used_and_another_program_begins_one() {
    let cluster = Cluster::start(2);
    let ran = cluster.file("ran", "");
    let inner = format!(
        "name: inner\ninputs: {{what: {{}}}}\nsteps:\n  - run: |\n      echo \"$NARUN_INPUT_WHAT\" >>{ran}\n      echo made=$NARUN_INPUT_WHAT-made >>$NARUN_OUTPUTS\n"
    );
    let inner = cluster.file("inner.yaml", inner);
    cluster[0].ok(&["workflow", "deploy", &inner]);
    deployed(
        &cluster,
        &format!(
            r#"
name: w
inputs: {{ref: main}}
on: {{webhook: {{inputs: {{ref: "${{{{ body.commits.0.ref }}}}"}}}}}}
steps:
  - {{name: get, run: 'echo "v=$NARUN_INPUT_REF" >>$NARUN_OUTPUTS', user: nobody}}
  - {{name: make, uses: inner, with: {{what: "${{{{ steps.get.outputs.v }}}}!"}}}}
  - {{name: tell, run: 'echo "$NARUN_OUTPUT_MAKE_MADE" >>{ran}'}}
"#
        ),
    );
    let id = begun(&cluster[1], &[]);
    let run = run_is(&cluster[0], &id, "succeeded");
    assert_eq!(states(&run), pairs(&[("get", "succeeded"), ("make/step-1", "succeeded"), ("tell", "succeeded")]));
    assert_eq!(fs::read_to_string(&ran).unwrap(), "main!\nmain!-made\n");

    let socket = cluster[0].layout.api_socket();
    let hook = |words: &[&str]| {
        let mut curl = Command::new("curl");
        curl.args(["-sS", "--unix-socket"]).arg(&socket).args(words);
        String::from_utf8(curl.arg("http://narun/v1/workflows/w/hook").output().unwrap().stdout).unwrap()
    };
    let begun: Value = serde_json::from_str(&hook(&["-d", r#"{"commits": [{"ref": "v9"}]}"#])).unwrap();
    let run = run_is(&cluster[0], begun["run_id"].as_str().unwrap(), "succeeded");
    assert_eq!(run["inputs"]["ref"], "v9");
}

#[test]
fn a_question_about_two_plans_is_answered_for_both() {
    let cluster = Cluster::start(1);
    let plan = |name: &str| {
        format!(
            "  - {{name: {name}, run: 'echo {name} >out; echo \"$PASSWORD\" >text', plan: {{file: out, text: text}}, secrets: {{PASSWORD: token}}}}\n"
        )
    };
    cluster[0].feed(&["secret", "set", "token"], "correct-horse").done();
    let rest = "  - {name: sure, approve: Both?}\n  - {name: one, run: cat out, apply: first}\n  - {name: two, run: cat out, apply: second}\n";
    deployed(&cluster, &format!("name: w\nsteps:\n{}{}{rest}", plan("first"), plan("second")));
    let id = begun(&cluster[0], &[]);
    let run = run_is(&cluster[0], &id, "waiting");
    let [first, second] = [0, 1].map(|step: usize| run["steps"][step]["plan"]["hash"].as_str().unwrap().to_owned());
    assert_eq!(run["steps"][0]["plan"]["text"], "[secret token]\n");
    cluster[0].run(&["workflow", "approve", &id, "--plan", &second]).refused(1, &["also covers plan", "`first`"]);
    cluster[0].ok(&["workflow", "approve", &id, "--plan", &format!("{},{second}", &first[..6])]);
    run_is(&cluster[0], &id, "succeeded");
}

#[test]
fn a_step_ends_what_it_starts_and_a_failure_keeps_its_outputs() {
    let cluster = Cluster::start(1);
    let ran = cluster.file("ran", "");
    deployed(
        &cluster,
        &format!(
            r#"
name: w
steps:
  - name: serve
    run: |
      sleep 600 & server=$!
      kill $server
      wait $server || echo "server: $?"
      echo machine=42 >>$NARUN_OUTPUTS
      exit 3
  - name: tidy
    always: true
    run: echo "remove $NARUN_OUTPUT_MACHINE"
    # It can run its interpreter all the same.
    mode: landlock
    enforce: best-effort
  - name: stop
    always: true
    command: [sh, -c, "trap 'echo told; exit 0' TERM; echo begun >>{ran}; sleep 600 & wait"]
"#
        ),
    );
    let id = begun(&cluster[0], &[]);
    eventually("the last step to run", || fs::read_to_string(&ran).unwrap().contains("begun").then_some(()));
    cluster[0].ok(&["workflow", "cancel", &id]);
    run_is(&cluster[0], &id, "cancelled");
    let output = |step: &str| cluster[0].run(&["workflow", "logs", &id, step]).stdout;
    assert_eq!([output("serve"), output("tidy"), output("stop")], ["server: 143\n", "remove 42\n", "told\n"]);
}

#[test]
fn a_plain_step_ends_as_one_with_a_runner_does() {
    let cluster = Cluster::start(1);
    let cases = [
        "run: 'basename $PWD; ls -A; env | cut -d= -f1 | sort; test -s $NARUN_CONTEXT; echo $V', env: {V: '${{ inputs.i }}'}",
        "run: 'sleep 600 & echo a=1 >$NARUN_OUTPUTS; exit 3'",
        "run: 'kill -9 $$'",
        "run: 'echo nonsense >$NARUN_OUTPUTS'",
        "run: 'id -un; echo a=2 >$NARUN_OUTPUTS', mode: landlock, enforce: best-effort",
        "command: [echo, '${{ inputs.i }}']",
        "command: [no-such-program]",
        "command: [/etc/passwd]",
        "run: exit 124",
        "run: exit 143",
        "run: 'grep -c workflow-ste[p] /proc/$PPID/cmdline || true'",
    ];
    let [mut plain, mut with_runner] = ["", "timeout: 10m, "].map(|more| {
        let steps =
            cases.iter().enumerate().map(|(at, case)| format!("  - {{name: s{at}, needs: [], {more}{case}}}\n"));
        deployed(&cluster, &format!("name: w\ninputs: {{i: {{default: a b}}}}\nsteps:\n{}", steps.collect::<String>()));
        let id = begun(&cluster[0], &[]);
        let end = |step: &Value| {
            let phases = step["phases"].as_array().unwrap().iter().map(|phase| [&phase["phase"], &phase["state"]]);
            let output = cluster[0].run(&["workflow", "logs", &id, step["step"].as_str().unwrap()]).stdout;
            json!([
                output,
                step["state"],
                step["exit_code"],
                step["error"],
                step["outputs"],
                phases.collect::<Vec<_>>()
            ])
        };
        run_is(&cluster[0], &id, "failed")["steps"].as_array().unwrap().iter().map(end).collect::<Vec<_>>()
    });
    let runners = [plain.pop(), with_runner.pop()].map(|end| end.unwrap()[0].clone());
    assert_eq!(plain, with_runner);
    assert_eq!([&plain[1][2], &plain[2][2], &plain[3][2], &plain[6][2]], [3, 137, 125, 127]);
    // Non-root users have no cgroups, so their steps always use a runner.
    assert!(runners == ["0\n", "1\n"] || !nix::unistd::geteuid().is_root(), "{runners:?}");
}

#[test]
fn no_run_of_a_workflow_leads_to_another_one_by_its_events() {
    let cluster = Cluster::start(1);
    deployed(&cluster, "name: w\non: {events: [job-ended, workflow-]}\nsteps: [{run: 'true'}]\n");
    let runs = || cluster[0].json(&["workflow", "runs", "w"]).as_array().unwrap().clone();
    for count in 1..=3 {
        cluster[0].ok(&["job", "run", "--", "true"]);
        // Events are ordered: once the next run exists, all events of the previous run have been processed.
        eventually("the next run to end", || {
            let runs = runs();
            let has_ended = runs.iter().filter(|run| run["state"] == "succeeded").count() >= count;
            has_ended.then_some(())
        });
        assert_eq!(runs().len(), count);
    }
}

#[test]
fn a_due_run_that_cannot_start_is_reported_once() {
    let cluster = Cluster::start(1);
    let file = cluster.file("workflow.yaml", "name: w\non: {cron: '* * * * * *'}\nsteps: [{uses: missing}]\n");
    let done = cluster[0].run(&["workflow", "deploy", &file]);
    assert!(done.code == 0 && done.stderr.contains("no workflow `missing`"), "{}", done.stderr);
    let newest = || cluster[0].json(&["workflow", "runs", "w"]).get(0).cloned();
    let run = eventually("a due run to end", || newest().filter(|run| !run["ended_at"].is_null()));
    assert_eq!((&run["state"], &run["owner"]), (&json!("failed"), &json!("schedule")));
    let run = cluster[0].json(&["workflow", "info", run["run_id"].as_str().unwrap()]);
    assert!(run["steps"][0]["error"].as_str().unwrap().contains("no workflow `missing`"), "{run}");
}
