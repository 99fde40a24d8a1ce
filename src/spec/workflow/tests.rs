//! Tests of the workflow file: what is accepted, and what is rejected with which message.

use std::collections::BTreeMap;

use super::graph::{Link, Moves, Now, Outcome, next};
use super::recipe::Context;
use super::{Approval, ApprovalRule, Kind, Step, Work, Workflow, workflow_schema};

fn parsed(text: &str) -> Workflow {
    Workflow::parse(text).unwrap_or_else(|mistakes| panic!("refused:\n{mistakes}\n--- text:\n{text}"))
}

fn refused(text: &str) -> String {
    match Workflow::parse(text) {
        Ok(workflow) => panic!("taken as {workflow:?}\n--- text:\n{text}"),
        Err(mistakes) => mistakes.to_string(),
    }
}

fn recipe(step: &Step) -> &super::recipe::Recipe {
    match &step.work {
        Work::Job { recipe, .. } => recipe,
        other => panic!("not a job: {other:?}"),
    }
}

const RELEASE: &str = r#"
name: release
description: Builds and publishes a version
inputs:
  version: {description: what to build}
  count: 3
  dry: false
  env: {options: [test, prod], default: test}
env:
  LEVEL: info
steps:
  - name: build
    run: |
      #!/usr/bin/env bash
      echo "artifact=$NARUN_INPUT_VERSION" >> "$NARUN_OUTPUTS"
    env: {VERSION: "${{ inputs.version }}", LEVEL: debug}
    secrets: {TOKEN: build-token}
    user: nobody
    memoryMaxMB: 64
    timeout: 10m
    retries: 2
  - name: test
    command: [./test, --os, "${{ matrix.os }}", "${{ steps.build.outputs.artifact }}"]
    matrix: {os: [a, b], n: [1, 2]}
  - name: lint
    needs: []
    command: make lint
  - name: sure
    needs: [test, lint]
    if: inputs.env == 'prod'
    approve: Publish it?
  - name: publish
    run: ./publish
    onCancel: ./undo
    cleanup: rm -f lock
  - name: tell
    run: ./tell
    always: true
"#;

#[test]
fn a_workflow_says_what_people_mean() {
    let workflow = parsed(RELEASE);
    assert_eq!(workflow.name.as_str(), "release");
    let inputs: Vec<(&str, Kind, Option<&str>)> =
        workflow.inputs.iter().map(|input| (input.name.as_str(), input.kind, input.default.as_deref())).collect();
    assert_eq!(
        inputs,
        [
            ("version", Kind::Text, None),
            ("count", Kind::Number, Some("3")),
            ("dry", Kind::Flag, Some("false")),
            ("env", Kind::Text, Some("test")),
        ]
    );
    let names: Vec<String> = workflow.steps.iter().map(Step::title).collect();
    let tests = ["test (1, a)", "test (2, a)", "test (1, b)", "test (2, b)"];
    assert_eq!(names[0], "build");
    assert!(tests.iter().all(|test| names[1..5].iter().any(|name| name == test)), "{names:?}");
    assert_eq!(names[5..], ["lint", "sure", "publish", "tell"]);
    let needs: Vec<&[u32]> = workflow.steps.iter().map(|step| &step.link.needs[..]).collect();
    assert_eq!(needs, [&[][..], &[0], &[0], &[0], &[0], &[], &[1, 2, 3, 4, 5], &[6], &[7]]);

    let Work::Job { spec, recipe: build } = &workflow.steps[0].work else { panic!() };
    assert_eq!((build.timeout_seconds, &build.templates[..]), (600, &["VERSION".to_owned()][..]));
    assert_eq!(build.secrets, [("TOKEN".to_owned(), "build-token".to_owned())].into());
    let level: Vec<&str> = spec.env.iter().filter(|one| one.name == "LEVEL").map(|one| one.value.as_str()).collect();
    assert_eq!(level, ["debug"]);
    assert_eq!(spec.confinement.user.as_deref(), Some("nobody"));
    assert_eq!(recipe(&workflow.steps[1]).command[2], "a");
    assert_eq!(recipe(&workflow.steps[5]).run, "make lint");
    assert_eq!(workflow.steps[6].work, Work::Approval(Approval { prompt: "Publish it?".to_owned(), rule: None }));
    assert_eq!(recipe(&workflow.steps[7]).on_cancel, "./undo");
}

#[test]
fn a_step_in_other_spellings_is_the_same() {
    let ours = "name: w\nsteps:\n  - {run: a, on-cancel: b, memoryMaxMB: 64, timeout: 60s}\n";
    let theirs = "Name: w\nsteps:\n  - {RUN: a, on_cancel: b, memory-max-mb: 64, Timeout: 60}\n";
    assert_eq!(parsed(ours), parsed(theirs));
    assert_eq!(parsed(ours), parsed(&ours.replace('\n', "\r\n")));
    let json = r#"{"name": "w", "steps": [{"run": "a", "on-cancel": "b", "memoryMaxMB": 64, "timeout": "60s"}]}"#;
    assert_eq!(parsed(ours), parsed(json));
}

#[test]
fn mistakes_are_reported_with_their_places() {
    for (text, told) in [
        ("", "empty"),
        ("name: w", "`steps`: missing"),
        ("name: w\nsteps: []", "`steps`: found an empty list"),
        ("name: w\njobs: {build: {steps: []}}", "`jobs`: a workflow has `steps`"),
        ("name: w\nsteps:\n  - {name: a}", "`steps[0]`: does nothing"),
        ("name: w\nsteps:\n  - {run: a, approve: b}", "more than one of"),
        ("name: w\nsteps:\n  - {runs: a}", "`steps[0].runs`: unknown field; did you mean `run`?"),
        ("name: w\nsteps:\n  - {run: a, user: 'a b'}", "`steps[0].user`"),
        ("name: w\nsteps:\n  - {name: a, run: a}\n  - {name: a, run: b}", "also the name of `steps[0]`"),
        ("name: w\nsteps:\n  - {name: build, run: a}\n  - {run: b, needs: biuld}", "did you mean `build`?"),
        ("name: w\nsteps:\n  - {name: a, run: a, needs: b}\n  - {name: b, run: b}", "`a` needs `b` needs `a`"),
        ("name: w\nsteps:\n  - {run: a, needs: step-1}", "this step itself"),
        ("name: w\nsteps:\n  - {run: 'echo ${{ inputs.x }}'}", "not expanded in scripts"),
        ("name: w\nsteps:\n  - {run: a, env: {A: '${{ inputs.x }}'}}", "no such input"),
        ("name: w\nsteps:\n  - {run: a, if: 'steps.b.state'}", "there is no step `b`"),
        (
            "name: w\nsteps:\n  - {name: a, run: a}\n  - {run: b, needs: [], if: steps.a.state}",
            "does not wait for `a`: add it to `needs`",
        ),
        ("name: w\nsteps:\n  - {run: a, if: 'a = b'}", "`==`"),
        ("name: w\nsteps:\n  - run: a\n    env:\n      A: #b", "found nothing"),
        ("name: w\nsteps:\n  - {run: a, env: {NARUN_A: b}}", "reserved"),
        ("name: w\nsteps:\n  - {run: a, matrix: {x: []}}", "would never run"),
        ("name: w\nsteps:\n  - {run: a, timeout: soon}", "invalid duration"),
        ("name: w\nsteps:\n  - {run: a, checkout: --upload-pack=x}", "begins with a dash"),
        ("name: w\nsteps:\n  - {checkout: https://host/a}", "also needs `run`"),
        ("name: w\ninputs: {a-b: 1, A_B: 2}\nsteps: [{run: a}]", "given twice"),
        ("name: w\ninputs: {a: {type: number, default: x}}\nsteps: [{run: a}]", "`x` is not a number"),
    ] {
        let mistakes = refused(text);
        assert!(mistakes.contains(told), "{text}\n--- told:\n{mistakes}\n--- wanted:\n{told}");
    }
    let many = format!("name: w\nsteps:\n  - {{run: a, matrix: {{x: [{}]}}}}", "1,".repeat(1_001));
    assert!(refused(&many).contains("more than 1000"), "{}", refused(&many));
}

#[test]
fn inputs_are_checked() {
    let workflow = parsed(RELEASE);
    let given = |pairs: &[(&str, &str)]| {
        let given: BTreeMap<String, String> =
            pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        workflow.inputs_of(&given).map_err(|mistakes| mistakes.to_string())
    };
    let inputs = given(&[("version", "1"), ("dry", "Yes")]).unwrap();
    assert_eq!((inputs["dry"].as_str(), inputs["count"].as_str(), inputs["env"].as_str()), ("true", "3", "test"));
    for (pairs, told) in [
        (&[][..], "`inputs.version`: missing"),
        (&[("version", "1"), ("verson", "1")][..], "did you mean `version`?"),
        (&[("version", "1"), ("count", "many")][..], "not a number"),
        (&[("version", "1"), ("env", "live")][..], "not one of `test`, `prod`"),
    ] {
        let mistakes = given(pairs).unwrap_err();
        assert!(mistakes.contains(told), "{mistakes}");
    }
}

#[test]
fn the_schema_takes_what_the_reader_takes() {
    let schema = jsonschema::validator_for(&workflow_schema()).unwrap();
    let value = serde_json::Value::Object(crate::object(RELEASE).unwrap());
    // The other spelling of `on-cancel` is accepted, but is not in the schema.
    let value: serde_json::Value = serde_json::from_str(&value.to_string().replace("onCancel", "on-cancel")).unwrap();
    let errors: Vec<String> = schema.iter_errors(&value).map(|error| error.to_string()).collect();
    assert!(errors.is_empty(), "{errors:?}");
    assert!(!schema.is_valid(&serde_json::json!({ "name": "w", "steps": [{ "runs": "a" }] })));
}

fn links(text: &[(&[u32], bool, &str)]) -> Vec<Link> {
    let link = |(needs, is_always, condition): &(&[u32], bool, &str)| Link {
        needs: needs.to_vec(),
        condition: (*condition).to_owned(),
        is_always: *is_always,
        ..Link::default()
    };
    text.iter().map(link).collect()
}

#[test]
fn steps_follow_from_what_is_over() {
    let links = links(&[(&[], false, ""), (&[0], false, "inputs.x"), (&[1], false, ""), (&[2], true, "")]);
    let links: Vec<&Link> = links.iter().collect();
    let moves = |now: &[Now], is_cancelled| next(&links, now, is_cancelled, &Plain(Context::default()));
    let (waiting, open) = (Now::Waiting, Now::Open);
    let (done, failed) = (Now::Over(Outcome::Succeeded), Now::Over(Outcome::Failed));
    let skipped = Now::Over(Outcome::Skipped);
    let told = |starts: &[u32], skips: &[u32], end| Moves { starts: starts.to_vec(), skips: skips.to_vec(), end };
    assert_eq!(moves(&[waiting; 4], false), told(&[0], &[], None));
    assert_eq!(moves(&[open, waiting, waiting, waiting], false), told(&[], &[], None));
    // A false condition does not block later steps.
    assert_eq!(moves(&[done, waiting, waiting, waiting], false), told(&[2], &[1], None));
    // After a failure only steps with `always` start, once they are ready.
    assert_eq!(moves(&[failed, waiting, waiting, waiting], false), told(&[3], &[1, 2], None));
    assert_eq!(moves(&[open, waiting, waiting, waiting], true), told(&[], &[1, 2], None));
    assert_eq!(moves(&[done, skipped, done, done], false), told(&[], &[], Some(Outcome::Succeeded)));
    assert_eq!(moves(&[failed, skipped, skipped, done], false), told(&[], &[], Some(Outcome::Failed)));
    assert_eq!(moves(&[done, skipped, skipped, done], true), told(&[], &[], Some(Outcome::Cancelled)));
}

#[test]
fn steps_that_share_a_workspace_wait_for_each_other() {
    let mut links = links(&[(&[], false, ""), (&[], false, ""), (&[], false, ""), (&[0], false, "")]);
    links.iter_mut().step_by(2).for_each(|link| link.workspace = "w".to_owned());
    let links: Vec<&Link> = links.iter().collect();
    let starts = |now: &[Now]| next(&links, now, false, &Plain(Context::default())).starts;
    let (waiting, open, done) = (Now::Waiting, Now::Open, Now::Over(Outcome::Succeeded));
    assert_eq!(starts(&[waiting; 4]), [0, 1]);
    assert!(starts(&[open, open, waiting, waiting]).is_empty());
    assert_eq!(starts(&[done, open, waiting, waiting]), [2, 3]);
}

#[test]
fn files_and_workspaces_are_checked() {
    let workflow = parsed(
        "name: w\nworkspace: true\nsteps:\n  - {name: a, checkout: x, artifacts: 'dist/*'}\n  - {name: b, run: b, workspace: no, \
         artifacts-from: a}\n  - {name: c, image: web, command: [1], workspace: own}\n  - {name: d, approve: d}\n",
    );
    let spaces: Vec<&str> = workflow.steps.iter().map(|step| step.link.workspace.as_str()).collect();
    assert_eq!(spaces, ["workspace", "", "own", ""]);
    assert_eq!((&workflow.steps[1].takes[..], &recipe(&workflow.steps[0]).artifacts[0][..]), (&[0][..], "dist/*"));
    for (steps, told) in [
        ("[{run: a, artifacts: /etc}]", "`/etc` is not under the working directory"),
        ("[{run: a, artifacts: ['a/../../b']}]", "is not under"),
        ("[{run: a, artifacts: ['[']}]", "invalid pattern"),
        ("[{run: a, artifacts: {}}]", "expected files and folders"),
        ("[{name: a, run: a}, {run: b, artifacts-from: a}]", "the step `a` produces no `artifacts`"),
        ("[{name: build, run: a, artifacts: a}, {run: b, artifacts-from: biuld}]", "did you mean `build`?"),
        ("[{name: a, run: a, artifacts: a}, {run: b, artifacts-from: a, needs: []}]", "does not wait for `a`"),
        ("[{run: a, workspace: w}, {run: b, workspace: w, user: nobody}]", "which runs as another user"),
        ("[{run: a, workspace: w}, {run: b, workspace: w, nodes: n2}]", "can run on other nodes"),
        ("[{uses: actions/checkout@v4}]", "must name another workflow in this cluster, not an action"),
        ("[{run: a, working-directory: web}]", "`cd` in the script"),
        ("[{run: a, workspace: 'a b'}]", "invalid workspace name"),
        ("[{run: a, image: b}]", "combines `image` with `run`"),
        ("[{image: b, command: 'c d'}]", "expected a list"),
        ("[{checkout: b}]", "unless it has a `workspace`"),
    ] {
        let message = refused(&format!("name: w\nsteps: {steps}\n"));
        assert!(message.contains(told), "{steps}: {message}");
    }
}

proptest::proptest! {
    /// For any dependencies and failures, every run finishes, and no step starts twice or before its dependencies.
    #[test]
    fn every_run_ends(
        needs in proptest::collection::vec(proptest::collection::vec(0_u32..12, 0..4), 1..12),
        always in proptest::collection::vec(proptest::bool::ANY, 12),
        fails in proptest::collection::vec(proptest::bool::weighted(0.2), 12),
        shares in proptest::collection::vec(proptest::bool::ANY, 12),
        cancelled_at in 0_usize..24,
    ) {
        let links: Vec<Link> = needs.iter().enumerate().map(|(step, needs)| Link {
            needs: needs.iter().copied().filter(|need| (*need as usize) < step).collect(),
            is_always: always[step],
            workspace: if shares[step] { "w".to_owned() } else { String::new() },
            ..Link::default()
        }).collect();
        let links: Vec<&Link> = links.iter().collect();
        let mut now = vec![Now::Waiting; links.len()];
        let mut end = None;
        for round in 0..=2 * links.len() {
            let moves = next(&links, &now, round >= cancelled_at, &Plain(Context::default()));
            for step in &moves.skips {
                proptest::prop_assert_eq!(now[*step as usize], Now::Waiting);
                now[*step as usize] = Now::Over(Outcome::Skipped);
            }
            for step in &moves.starts {
                proptest::prop_assert_eq!(now[*step as usize], Now::Waiting);
                let needs = &links[*step as usize].needs;
                proptest::prop_assert!(needs.iter().all(|need| matches!(now[*need as usize], Now::Over(_))));
                now[*step as usize] = Now::Open;
            }
            end = moves.end;
            if end.is_some() {
                break;
            }
            let open = now.iter().position(|now| *now == Now::Open);
            if let Some(open) = open {
                now[open] = Now::Over(if fails[open] { Outcome::Failed } else { Outcome::Succeeded });
            }
        }
        proptest::prop_assert!(end.is_some(), "{:?}", now);
    }
}

#[test]
fn an_input_that_is_not_required_may_be_omitted() {
    let workflow = parsed(
        "name: w
on: {cron: '@daily'}
inputs:
  text: {required: false}
  number: {type: number, required: false}
  flag: {type: flag, required: false}
  choice: {options: [a, b], required: false}
  usual: {default: x, required: false}
steps: [{run: a}]",
    );
    let inputs = workflow.inputs_of(&BTreeMap::new()).unwrap();
    let values: Vec<(&str, &str)> = inputs.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
    assert_eq!(values, [("choice", ""), ("flag", "false"), ("number", ""), ("text", ""), ("usual", "x")]);
    assert_eq!(workflow.inputs_given(&BTreeMap::new()), Ok(inputs));
    for name in ["number", "flag", "choice"] {
        assert!(workflow.inputs_of(&BTreeMap::from([(name.to_owned(), "c".to_owned())])).is_err(), "{name}");
    }
    assert!(parsed("name: w\ninputs: {a: {required: true}}\nsteps: [{run: a}]").inputs_of(&BTreeMap::new()).is_err());
}

/// A run without approvals and scopes, whose steps all see the same.
struct Plain(Context);

impl super::graph::Facts for Plain {
    fn context(&self, _: u32) -> Context {
        self.0.clone()
    }

    fn is_gate(&self, _: u32, _: u32) -> bool {
        false
    }

    fn is_within(&self, _: u32, _: u32) -> bool {
        false
    }
}

#[test]
fn an_approval_names_who_may_answer_and_how_many_must() {
    let parse = |fields: &str| Workflow::parse(&format!("name: w\nsteps: [{{{fields}}}]"));
    let Work::Approval(Approval { rule: Some(rule), .. }) =
        parse("approve: Go?, approvers: [bob, anna], approvals-required: 2, selfApproval: false")
            .unwrap()
            .steps
            .remove(0)
            .work
    else {
        panic!("it has a rule")
    };
    let approvers = ["anna", "bob"].map(str::to_owned).into();
    assert_eq!(rule, ApprovalRule { approvers, required: 2, self_approval: false });
    for (fields, words) in [
        ("approve: x, approvers: [anna], approvalsRequired: 2", "names only 1"),
        ("approve: x, approvers: []", "expected a list of names"),
        ("approve: x, approvers: '${{ inputs.who }}'", "cannot contain expressions"),
        ("run: x, selfApproval: false", "only to a step with `approve`"),
    ] {
        let error = parse(fields).unwrap_err().to_string();
        assert!(error.contains(words), "{error}");
    }
}
