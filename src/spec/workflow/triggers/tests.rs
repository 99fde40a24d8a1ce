//! Tests of triggers, with deliveries in the forms of GitHub, GitLab and Gitea.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use narun_core::ids::WorkflowRunId;

use super::delivery::{Delivery, payload};
use super::status::CommitState;
use super::{NoRun, Triggers};
use crate::workflow::Workflow;

const SHA: &str = "d55ba62c41c77e64c50784e7907dacb36224ecb2";
const OTHER: &str = "da2d00cd5751d9138367fa7d7ee3232ea060ea88";
const NULL: &str = "0000000000000000000000000000000000000000";

const GITHUB: &str = "x-github-event";
const GITLAB: &str = "x-gitlab-event";
const GITEA: &str = "x-gitea-event";

fn workflow(inputs: &str, webhook: &str) -> Result<Workflow, String> {
    let text = format!("name: w\ninputs: {inputs}\non:\n  webhook: {webhook}\nsteps: [{{run: a}}]\n");
    Workflow::parse(&text).map_err(|mistakes| mistakes.to_string())
}

fn read(header: &str, event: &str, body: &str) -> Result<Delivery, String> {
    Delivery::read(&|name| (name == header).then(|| event.to_owned()), &payload(body.as_bytes()))
}

fn delivery(header: &str, event: &str, body: &Value) -> Delivery {
    read(header, event, &body.to_string()).unwrap()
}

fn inputs(inputs: &str, webhook: &str, delivery: &Delivery) -> Result<BTreeMap<String, String>, NoRun> {
    let workflow = workflow(inputs, webhook).unwrap();
    workflow.triggers.webhook.unwrap().inputs_for(delivery, &workflow.inputs, false)
}

fn starts(webhook: &str, delivery: &Delivery) -> bool {
    inputs("{}", webhook, delivery).is_ok()
}

fn push(reference: &str, changed: &[&str]) -> Value {
    let commit = json!({
        "id": SHA, "message": "Fix the\u{1b} cart\r\n\r\nDetails", "author": {"name": "Ann"},
        "added": [], "removed": [], "modified": changed,
    });
    json!({"ref": reference, "before": OTHER, "after": SHA, "commits": [commit]})
}

fn with(mut body: Value, more: Value) -> Value {
    body.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    body
}

fn parsed(on: &str) -> Result<Triggers, String> {
    let text = format!("name: w\ninputs: {{ref: main}}\non: {on}\nsteps: [{{run: a}}]\n");
    Workflow::parse(&text).map(|workflow| workflow.triggers).map_err(|e| e.to_string())
}

#[test]
fn triggers_are_read() {
    let cron = parsed("{cron: '0 3 * * *'}").unwrap().cron.unwrap();
    assert_eq!(cron.schedule, "0 3 * * *");
    let cron = parsed("{cron: {schedule: 0 3 * * *, timezone: Europe/Berlin, catchUp: none}}").unwrap().cron.unwrap();
    assert_eq!((cron.timezone.name(), cron.policy.catch_up), ("Europe/Berlin", crate::CatchUp::None));
    assert_eq!(parsed("{events: [node-down, job]}").unwrap().events, ["node-down", "job"]);
    let triggers = parsed("{webhook: {inputs: {ref: 'refs/${{ body.push.0.ref }}'}}}").unwrap();
    let filled = triggers.webhook.unwrap().inputs.filled("body", &json!({"push": [{"ref": "v1"}]})).unwrap();
    assert_eq!(filled["ref"], "refs/v1");
    assert_eq!(parsed("manual").unwrap(), Triggers::default());
    for (on, told) in [
        ("{cron: 61 * * * *}", "`on.cron`"),
        ("{cron: {schedule: 0 3 * * *, when: later}}", "`on.cron.when`: unknown field"),
        ("{webhook: {inputs: {rev: a}}}", "did you mean `ref`?"),
        ("{webhook: {inputs: {ref: '${{ event.a }}'}}}", "only `body` and `commit` are available here"),
        ("{push: main}", "`on.push`: unknown field"),
        ("[cron]", "expected a map"),
    ] {
        let mistakes = parsed(on).unwrap_err();
        assert!(mistakes.contains(told), "{on}: {mistakes}");
    }
    let text = "name: w\ninputs: {ref: {}}\non: {cron: 0 3 * * *}\nsteps: [{run: a}]\n";
    assert!(Workflow::parse(text).unwrap_err().to_string().contains("this trigger does not set the input `ref`"));
}

#[test]
fn a_push_has_the_same_commit_at_every_forge() {
    let body = push("refs/tags/v1", &[]);
    // `after` names an annotated tag.
    let hub =
        with(body.clone(), json!({"after": OTHER, "before": NULL, "head_commit": body["commits"][0], "commits": []}));
    let lab = with(body, json!({"after": OTHER, "object_kind": "tag_push", "checkout_sha": SHA}));
    for delivery in
        [delivery(GITHUB, "push", &hub), delivery(GITEA, "push", &hub), delivery(GITLAB, "Tag Push Hook", &lab)]
    {
        let mapping = "{inputs: {a: '${{ commit.sha }} ${{ commit.branch || commit.tag }} ${{ commit.author }}: ${{ commit.message }}'}}";
        assert_eq!(inputs("{a: {}}", mapping, &delivery).unwrap()["a"], format!("{SHA} v1 Ann: Fix the  cart"));
    }
    let path = with(push("refs/heads/main", &[]), json!({"after": format!("../../{}", &SHA[6..])}));
    assert_eq!(delivery(GITHUB, "push", &path).commit, None);
}

#[test]
fn a_body_is_json_or_a_form() {
    for body in [
        r#"{"a": "b=c d"}"#,
        "\u{feff} {\"a\": \"b=c d\"}\r\n",
        "x=1&payload=%7B%22a%22%3A%22b%3Dc+d%22%7D",
        "a=b%3Dc+d",
    ] {
        assert_eq!(read("", "", body).unwrap().body["a"], "b=c d", "{body}");
    }
    assert_eq!(read("", "", "").unwrap().body, json!({}));
    for body in ["[2]", "text", "{", "payload=%7B"] {
        assert!(read("", "", body).is_err(), "{body}");
    }
}

#[test]
fn a_ping_starts_no_run() {
    let test = with(push("refs/heads/main", &[]), json!({"before": SHA}));
    assert!(!starts("true", &delivery(GITHUB, "ping", &json!({}))) && !starts("true", &delivery(GITEA, "push", &test)));
    assert!(starts("true", &delivery(GITHUB, "issues", &json!({}))), "a webhook without filters accepts all events");
}

#[test]
fn with_the_behavior_of_0_12_a_missing_value_is_empty_in_a_plain_webhook() {
    let given = |known: &str, more: &str| {
        let workflow = workflow(known, &format!("{{inputs: {{a: 'v${{{{ body.ref }}}}'}}, {more}}}")).unwrap();
        let inputs =
            workflow.triggers.webhook.unwrap().inputs_for(&delivery("", "", &json!({})), &workflow.inputs, true);
        inputs.ok().and_then(|inputs| inputs.get("a").cloned())
    };
    assert_eq!([given("{a: {}}", ""), given("{a: main}", "")], [Some("v".to_owned()), Some("v".to_owned())]);
    assert_eq!(given("{a: {}}", "secret: hook"), None);
}

#[test]
fn a_missing_value_leaves_the_default_or_starts_no_run() {
    let given = |known: &str, text: &str| {
        let delivery = delivery("", "", &json!({"empty": "", "list": ["x"]}));
        inputs(known, &format!("{{inputs: {{a: \"{text}\"}}}}"), &delivery).map(|inputs| inputs.get("a").cloned())
    };
    for text in ["${{ body.ref }}", "v${{ body.list.1 }}", "${{ body.empty || commit.sha }}"] {
        assert!(matches!(given("{a: {}}", text), Err(NoRun::Incomplete(_))), "{text}");
        assert_eq!(given("{a: main}", text), Ok(None), "{text}");
    }
    for (text, value) in
        [("${{ body.empty }}", ""), ("${{ body.ref || '' }}", ""), ("${{ body.list.0 || body.ref }}", "x")]
    {
        assert_eq!(given("{a: {}}", text), Ok(Some(value.to_owned())), "{text}");
    }
}

#[test]
fn pushes_are_filtered_by_branch_and_tag() {
    for (webhook, reference, expected) in [
        ("{secret: s}", "refs/tags/v1", true),
        ("{branches: main}", "refs/heads/main", true),
        ("{branches: main}", "refs/heads/main2", false),
        ("{branches: main}", "refs/tags/main", false),
        ("{branches: '*'}", "refs/heads/a/b", false),
        ("{branches: '**'}", "refs/notes/commits", false),
        ("{branches: ['release/**', '!release/**/old']}", "refs/heads/release/1/x", true),
        ("{branches: ['release/**', '!release/**/old']}", "refs/heads/release/1/old", false),
        ("{branches: '!wip-*'}", "refs/heads/main", true),
        ("{tags: 'v*'}", "refs/heads/v1", false),
        ("{tags: 1.10, branches: main}", "refs/tags/1.10", true),
        ("{events: release}", "refs/heads/main", false),
    ] {
        assert_eq!(
            starts(webhook, &delivery(GITHUB, "push", &push(reference, &[]))),
            expected,
            "{webhook} {reference}"
        );
    }
    let deletion = delivery(GITHUB, "push", &with(push("refs/heads/main", &[]), json!({"after": NULL})));
    assert!(!starts("{branches: main}", &deletion) && deletion.commit.is_none());
}

#[test]
fn paths_exclude_a_push_only_if_all_its_files_are_known() {
    let passes = |body: Value| starts("{paths: [src/, '!**/*.md']}", &delivery(GITHUB, "push", &body));
    let docs = || push("refs/heads/main", &["README.md", "src/a/notes.md", "Makefile"]);
    assert!(!passes(docs()) && passes(push("refs/heads/main", &["README.md", "src/a/.b"])));
    for more in [
        json!({"total_commits": 6}),
        json!({"total_commits_count": 21}),
        json!({"forced": true}),
        json!({"before": NULL}),
        json!({"commits": []}),
        json!({"commits": [{"id": SHA, "added": null}]}),
        json!({"ref": "refs/tags/v1"}),
    ] {
        assert!(passes(with(docs(), more.clone())), "{more}");
    }
}

#[test]
fn a_pull_request_starts_a_run_for_new_commits_of_the_same_repository() {
    let hub = |header, action: &str, source: u64| {
        let (head, base) =
            (json!({"sha": SHA, "ref": "side", "repo": {"id": source}}), json!({"ref": "main", "repo": {"id": 1}}));
        delivery(header, "pull_request", &json!({"action": action, "pull_request": {"head": head, "base": base}}))
    };
    let lab = |action: &str, oldrev: Option<&str>, source: u64| {
        let attributes = json!({
            "action": action, "oldrev": oldrev, "last_commit": {"id": SHA}, "source_branch": "side",
            "target_branch": "main", "source_project_id": source, "target_project_id": 1,
        });
        delivery(
            GITLAB,
            "Merge Request Hook",
            &json!({"object_kind": "merge_request", "object_attributes": attributes}),
        )
    };
    let webhook = "{events: [pull_request], branches: main}";
    for new in
        [hub(GITHUB, "opened", 1), hub(GITEA, "synchronized", 1), lab("open", None, 1), lab("update", Some(OTHER), 1)]
    {
        assert!(starts(webhook, &new) && !starts("{branches: main}", &new));
        assert!(!starts("{events: pull_request, branches: side}", &new));
        assert_eq!(
            new.commit.map(|commit| (commit.sha, commit.reference)),
            Some((SHA.into(), "refs/heads/side".into()))
        );
    }
    assert!(!starts(webhook, &hub(GITHUB, "labeled", 1)) && !starts(webhook, &lab("update", None, 1)));
    assert!(starts("{events: merge_request.closed}", &lab("merge", None, 1)));
    for fork in [hub(GITHUB, "opened", 2), lab("open", None, 2)] {
        assert!(!starts(webhook, &fork) && starts("{events: pull_request, forks: true}", &fork));
    }
}

#[test]
fn a_fork_passes_neither_for_a_branch_nor_for_a_push() {
    let (head, base) =
        (json!({"sha": SHA, "ref": "main", "repo": {"id": 2}}), json!({"ref": "main", "repo": {"id": 1}}));
    let request = json!({"number": 7, "head": head, "base": base});
    let body = json!({"action": "synchronize", "after": SHA, "pull_request": request});
    let webhook = "{events: pull_request, forks: true, inputs: {a: '${{ commit.branch }} ${{ commit.ref }}'}}";
    let given = inputs("{a: {}}", webhook, &delivery(GITHUB, "pull_request", &body)).unwrap();
    assert_eq!(given["a"], "fork:7 refs/pull/7/head");
    for header in [GITHUB, GITLAB, GITEA, ""] {
        assert!(!starts("{events: [push, pull_request]}", &delivery(header, "push", &body)), "{header}");
    }
}

#[test]
fn a_release_has_its_tag() {
    let webhook = "{events: release.published, inputs: {a: '${{ commit.tag }}'}}";
    for release in [
        delivery(GITEA, "release", &json!({"action": "published", "release": {"tag_name": "v1"}})),
        delivery(GITLAB, "Release Hook", &json!({"object_kind": "release", "action": "create", "tag": "v1"})),
    ] {
        assert_eq!(inputs("{a: {}}", webhook, &release).unwrap()["a"], "v1");
    }
}

#[test]
fn neither_a_pattern_nor_a_body_takes_unbounded_resources() {
    let changed = delivery(GITHUB, "push", &push("refs/heads/main", &[&format!("{}/x", "a".repeat(200))]));
    assert!(!starts("{paths: ['*a*a*a*a*a*a*a*a*a*a*b', '**/a/**/a/**/b']}", &changed));
    let list = |entry: &str| read(GITHUB, "push", &format!(r#"{{"x": [{}0]}}"#, entry.repeat(200_000)));
    assert!(list(r#"{"":0},"#).unwrap_err().contains("too many values"));
    list(r#""{\"[","#).unwrap();
}

#[test]
fn a_status_goes_to_the_url_in_the_file() {
    let request = |status: &str| {
        let workflow = workflow("{}", &format!("{{secret: s, status: {{secret: t, {status}}}}}")).unwrap();
        let target = workflow.triggers.webhook.unwrap().status.unwrap();
        target.request(&workflow.name, WorkflowRunId([0; 16]), SHA, CommitState::Failed)
    };
    let (url, body) = request("url: 'https://api.github.com/repos/a/b/', link: 'https://n:7471/'");
    assert_eq!(url, format!("https://api.github.com/repos/a/b/statuses/{SHA}"));
    assert_eq!([&body["state"], &body["context"]], ["failure", "narun/w"]);
    assert_eq!(body["target_url"], format!("https://n:7471/#/workflows/w/{}", &NULL[..32]));
    let (_, body) = request("url: 'https://lab/git/api/v4/projects/a%2Fb', context: ci");
    assert_eq!([&body["state"], &body["context"]], ["failed", "ci"]);
}

#[test]
fn mistakes_are_named() {
    for (webhook, words) in [
        ("{secret: ''}", "expected the name of a secret"),
        ("{secret: }", "expected the name of a secret"),
        ("{branches: []}", "`on.webhook.branches`: found nothing"),
        ("{branches: refs/heads/main}", "without `refs/heads/`"),
        ("{branch: main}", "`branches`"),
        ("{paths: '**.js'}", "invalid pattern `**.js`"),
        ("{events: Push Hook}", "expected an event"),
        ("{events: tag_push}", "select it with `tags`"),
        ("{inputs: {a: '${{ commit.id }}'}}", "`commit` has `sha`"),
        ("{status: {url: 'https://h/repos/a/b', secret: t}}", "requires `on.webhook.secret`"),
        ("{secret: s, status: {url: 'https://github.com/a/b', secret: t}}", "in the forge's API"),
        ("{secret: s, status: {url: 'https://u:p@h/repos/a/b', secret: t}}", "without credentials"),
        ("{secret: s, status: {url: 'https://${{body.h}}/repos/a/b', secret: t}}", "expressions"),
    ] {
        let error = workflow("{a: x}", webhook).unwrap_err();
        assert!(error.contains(words), "{webhook}: {error}");
    }
}
