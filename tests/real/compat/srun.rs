//! srun's routes through curl. `tests/page/compat.mjs` opens their WebSocket in a browser.

use serde_json::{Value, json};

use super::{cluster_with_token, curl, is_ready, listen, repository};
use crate::cluster::{Cluster, eventually, text};
use crate::page::drive;
use crate::rights::{client, words};

#[test]
fn an_unchanged_client_runs_stops_restarts_and_removes_a_command() {
    if !is_ready("srun", &["curl"]) {
        return;
    }
    let (cluster, token) = cluster_with_token("command");
    // The setting changes the form of the node's routes, but not that of the listener.
    cluster[0].ok(&words("settings set compat.release 0.12"));
    let (_listener, port) =
        listen(&cluster, &token, &["srun", "-port=0", "-db", "srun.db", "-hostname", "run.example"]);
    let call = |path: &str, options: &[&str]| {
        let (status, body) = curl(&format!("http://127.0.0.1:{port}{path}"), options);
        (status, serde_json::from_str::<Value>(&body).unwrap_or_else(|_| panic!("{body}")))
    };
    let version = call("/api/version", &[]).1;
    assert!(["version", "gitCommit", "buildDate"].iter().all(|key| !text(&version[key]).is_empty()), "{version}");

    // The same token submits a command, but not through the listener.
    let bearer = format!("Authorization: Bearer {}", token.token);
    let at_node = |path: &str, options: &[&str]| {
        let (_, body) = curl(&format!("{}{path}", token.url), &[&["-H", bearer.as_str()], options].concat());
        serde_json::from_str::<Value>(&body).unwrap()
    };
    let other = format!("/api/jobs/{}", text(&at_node("/api/jobs", &["-d", r#"{"command": "sleep 600"}"#])["id"]));
    for (rest, method) in [("", "GET"), ("/logs", "GET"), ("/stop", "POST"), ("/restart", "POST"), ("", "DELETE")] {
        assert_eq!(call(&format!("{other}{rest}"), &["-X", method]), (404, json!({ "error": "Job not found" })));
    }
    assert_eq!(call("/api/jobs", &[]), (200, json!([])));
    assert_eq!(at_node(&other, &[])["status"], "running");
    at_node(&format!("{other}/stop"), &["-XPOST"]);

    let (status, job) = call("/api/jobs", &["-d", r#"{"command": "echo $$ $(id -un); exec sleep 600"}"#]);
    assert_eq!((status, &job["status"]), (201, &json!("running")), "{job}");
    let (id, path) = (text(&job["id"]), format!("/api/jobs/{}", text(&job["id"])));
    let printed = eventually("output", || Some(cluster[0].ok(&["job", "logs", &id])).filter(|it| !it.is_empty()));
    for shown in [path.as_str(), "/api/jobs"] {
        eventually("the process ID", || {
            let job = call(shown, &[]).1;
            (printed == format!("{} nobody\n", job.get(0).unwrap_or(&job)["pid"])).then_some(())
        });
    }
    assert_eq!(call(&format!("{path}/stop"), &["-XPOST"]).1["message"], "Job stopped successfully");
    eventually("the stop", || (call(&path, &[]).1["status"] == "stopped").then_some(()));
    let again = call(&format!("{path}/restart"), &["-XPOST"]).1;
    assert!(again["id"] != job["id"] && again["command"] == job["command"], "{again}");
    for job in [&job, &again] {
        let removed = call(&format!("/api/jobs/{}", text(&job["id"])), &["-XDELETE"]);
        assert_eq!(removed, (200, json!({ "message": "Job removed successfully" })));
    }
    assert_eq!(call("/api/jobs", &["-H", "Host: run.example", "-H", "Origin: https://run.example"]), (200, json!([])));

    let large = format!("@{}", cluster.file("large", vec![b' '; 300 << 10]));
    for (path, options, expected) in [
        (path.as_str(), &[][..], 404),
        ("/api/jobs", &["-d", "{"], 400),
        ("/api/jobs", &["-d", r#"{"command": ""}"#], 400),
        ("/api/jobs", &["--data-binary", &large], 400),
        ("/api/jobs", &["-XPUT"], 405),
        ("/v1/jobs", &[], 404),
        ("/api/jobs", &["-d", r#"{"command": "id"}"#, "-H", "Origin: https://other.example"], 403),
        ("/api/jobs", &["-H", "Host: other.example"], 403),
    ] {
        let (status, body) = call(path, options);
        assert!(status == expected && body["error"].is_string(), "{path} {options:?}: {status} {body}");
    }
    cluster[0].ok(&words("settings unset compat.release"));
    let (status, body) = curl(&format!("{}/api/jobs", token.url), &[]);
    assert!(status == 401 && body.starts_with(r#"{"error":"this request requires a token""#), "{body}");

    cluster[0].ok(&["token", "revoke", &token.token]);
    eventually("the revocation", || (call("/api/jobs", &[]).0 == 401).then_some(()));
}

#[test]
fn a_job_that_is_no_command_is_neither_stopped_nor_restarted() {
    if !is_ready("srun and other jobs", &["curl"]) {
        return;
    }
    let mut cluster = Cluster::start(1);
    let url = cluster[0].answer_at("127.0.0.1:0");
    let bearer = format!("Authorization: Bearer {}", client(&cluster[0], &url, "--for me --role admin").token);
    let id = cluster[0].ok(&words("job submit --name other -- /bin/sleep 600")).trim().to_owned();
    for verb in ["stop", "restart"] {
        assert_eq!(curl(&format!("{url}/api/jobs/{id}/{verb}"), &["-XPOST", "-H", &bearer]).0, 404);
    }
    let jobs = cluster[0].json(&words("job list"));
    assert!(jobs[0]["cancelled"] == false && jobs[1].is_null(), "{jobs}");
}

#[test]
fn a_browser_reads_the_output_of_a_command() {
    if is_ready("srun in a browser", &["git"]) {
        let repository = repository("root");
        drive(&mut Cluster::start(1), "compat.mjs", json!({ "repository": repository.path() }));
    }
}
