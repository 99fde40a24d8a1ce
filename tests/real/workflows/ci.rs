//! The fields that CI files use: titles, matrices, conditions, shells and concurrency groups.

use std::fs;

use serde_json::{Value, json};

use super::{begun, deployed, run_is};
use crate::cluster::Cluster;

#[test]
fn a_ci_file_has_the_same_result_in_a_cluster_and_locally() {
    let cluster = Cluster::start(1);
    let (node, ran) = (&cluster[0], cluster.file("ran", ""));
    let text = r#"
name: w
inputs: {ref: refs/tags/v1}
env: {RAN: "@ran"}
steps:
  - {name: Only for tags, run: 'true', if: "startsWith(inputs.ref, 'refs/tags/')"}
  - {name: Only for fixes, run: 'true', if: "contains(inputs.ref, 'fix')"}
  - name: Test on ${{ matrix.os }}
    id: test
    shell: bash
    fail-fast: true
    matrix:
      os: [broken, old]
      exclude: [{os: old}]
      include: [{os: slow, seconds: 600}]
    run: |
      if [[ -n "${{ matrix.seconds }}" ]]; then echo begun >>"$RAN"; sleep ${{ matrix.seconds }}; fi
      until grep -q begun "$RAN"; do sleep 0.05; done
      false | cat
    on-cancel: echo cancelled >>"$RAN"
  - {name: Report, run: 'true', always: true, if: steps.test.state == 'failed'}
"#
    .replace("@ran", &ran);
    deployed(&cluster, &text);
    let file = cluster.file("local.yaml", &text);
    let expected = json!([
        ["only-for-tags", "Only for tags", "succeeded"],
        ["only-for-fixes", "Only for fixes", "skipped"],
        ["test", "Test on broken", "failed"],
        ["test", "Test on slow", "cancelled"],
        ["report", "Report", "succeeded"],
    ]);
    for words in [&["run", "w", "--wait"][..], &["run-local", &file]] {
        fs::write(&ran, "").unwrap();
        let told = node.run(&[&["workflow"], words, &["-o", "json"]].concat());
        let run: Value = serde_json::from_str(&told.stdout).unwrap_or_else(|_| panic!("{told:?}"));
        let steps = run["steps"].as_array().unwrap().iter().map(|it| json!([it["step"], it["title"], it["state"]]));
        assert_eq!(
            (told.code, &run["state"], &steps.collect::<Value>()),
            (1, &json!("failed"), &expected),
            "{words:?}"
        );
        assert!(run["steps"][3]["error"].as_str().unwrap().contains("`Test on broken`"), "{run}");
        assert_eq!(fs::read_to_string(&ran).unwrap(), "begun\ncancelled\n", "{words:?}");
    }
}

#[test]
fn runs_of_a_group_queue_or_cancel() {
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    let text = r#"
inputs: {version: v1, urgent: false}
concurrency: {group: production, cancel-in-progress: "${{ inputs.urgent }}"}
steps: [{approve: "Ship ${{ inputs.version }}?"}]
"#;
    deployed(&cluster, &format!("name: w{text}"));
    node.ok(&["workflow", "deploy", &cluster.file("other.yaml", format!("name: other{text}"))]);
    let first = begun(node, &[]);
    let second = begun(node, &["-i", "version=v2"]);
    assert_eq!(run_is(node, &second, "queued")["queued_behind"], json!(first));
    assert!(node.ok(&["workflow", "info", &second]).contains(&first[..8]));

    let other = node.ok(&["workflow", "run", "other", "-i", "urgent=true"]);
    run_is(node, other.trim(), "waiting");
    assert_eq!(run_is(node, &first, "waiting")["question"], "Ship v1?");
    node.ok(&["workflow", "approve", &first]);
    assert_eq!(run_is(node, &second, "waiting")["question"], "Ship v2?");

    let urgent = begun(node, &["-i", "urgent=true"]);
    assert_eq!(run_is(node, &second, "cancelled")["superseded_by"], json!(urgent));
    run_is(node, &urgent, "waiting");

    let last = begun(node, &[]);
    node.ok(&["workflow", "delete", "w", "--yes"]);
    run_is(node, &last, "cancelled");
    run_is(node, &urgent, "waiting");
}

#[test]
fn a_deploy_warns_of_empty_conditions_invalid_prompts_pipelines_and_bare_outputs() {
    let cluster = Cluster::start(1);
    let deploy = |steps: &str| {
        cluster[0].run(&["workflow", "deploy", &cluster.file("w.yaml", format!("name: w\nsteps: {steps}"))])
    };
    let told = deploy("[{run: a, if: ''}]");
    assert!(told.code == 0 && told.stderr.contains("`steps[0].if`"), "{told:?}");
    let told = deploy("[{approve: 'Ship ${{ version }}?'}]");
    assert!(told.code == 0 && told.stderr.contains("`steps[0].approve`"), "{told:?}");
    let told = deploy("[{name: a, run: false | tee log}, {run: b, if: steps.a.outputs.count}]");
    assert!(
        told.code == 0 && told.stderr.contains("`shell: bash`") && told.stderr.contains("without comparing"),
        "{told:?}"
    );
}
