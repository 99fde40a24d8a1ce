//! airunner's API through grpcurl and curl, and its command line.

use std::fs;
use std::process::Command;

use data_encoding::BASE64;
use serde_json::{Value, json};

use super::{cluster_with_token, curl, is_ready, listen, output, path, repository};
use crate::cluster::{Cluster, narun_by, text};
use crate::rights::words;

/// A private and a public key in PEM format, as airunner's manual creates them.
fn keys(cluster: &Cluster) -> (String, String) {
    let private = output(Command::new("openssl").args(words("ecparam -name prime256v1 -genkey")));
    let public = output(Command::new("openssl").args(["ec", "-pubout", "-in", &cluster.file("key.pem", &private)]));
    (private, public)
}

fn token(private: &str, ttl: &str) -> String {
    let line = ["compat", "airunner", "token", "--subject=user@example.com", ttl];
    narun_by(&[("JWT_SIGNING_KEY", private)], &line).done().trim().to_owned()
}

#[test]
fn grpcurl_enqueues_lists_and_follows_jobs() {
    if !is_ready("airunner by gRPC", &["grpcurl", "openssl", "git"]) {
        return;
    }
    let ((cluster, listener), repository) = (cluster_with_token("airunner,builds"), repository("nobody"));
    let (private, public) = keys(&cluster);
    let line = ["airunner", "rpc-server", "--listen=127.0.0.1:0", "--jwt-public-key", &public];
    let (_listener, port) = listen(&cluster, &listener, &line);
    let call = |token: &str, method: &str, request: Value| -> Result<Vec<Value>, String> {
        let mut command = Command::new("grpcurl");
        command.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/real/compat")).env("NO_PROXY", "*");
        command.args(words("-insecure -proto job.proto -H")).arg(format!("authorization: Bearer {token}"));
        command.args(["-d", &request.to_string(), &format!("127.0.0.1:{port}"), &format!("job.v1.{method}")]);
        let done = command.output().unwrap();
        match done.status.success() {
            true => Ok(serde_json::Deserializer::from_slice(&done.stdout).into_iter().map(Result::unwrap).collect()),
            false => Err(String::from_utf8_lossy(&done.stderr).into_owned()),
        }
    };
    let good = token(&private, "--ttl=1h");
    let params = json!({
        "repository": path(repository.path()), "branch": "dev", "environment": { "myVar": "1" }, "command": "sh",
        "args": ["-c", "./say $myVar $(id -un); exit 3"], "workingDirectory": "sub",
    });
    let request = json!({ "requestId": "r1", "queue": "builds", "jobParams": params });
    let enqueue = |request: &Value| call(&good, "JobService/EnqueueJob", request.clone());
    let id = enqueue(&request).unwrap()[0]["jobId"].clone();
    assert_eq!(enqueue(&request).unwrap()[0]["jobId"], id);

    let follow = |request| call(&good, "JobEventsService/StreamJobEvents", request);
    let events: Vec<Value> = follow(json!({ "jobId": id })).unwrap().iter().map(|it| it["event"].clone()).collect();
    assert!(events.iter().zip(1..).all(|(event, number)| event["sequence"] == json!(number.to_string())), "{events:?}");
    let chunks = events.iter().filter_map(|event| event["output"]["output"].as_str());
    let printed: Vec<u8> = chunks.flat_map(|chunk| BASE64.decode(chunk.as_bytes()).unwrap()).collect();
    assert!(String::from_utf8_lossy(&printed).contains("second 1 nobody\n"), "{events:?}");
    let end = events.last().unwrap();
    assert_eq!(
        (&end["processEnd"]["exitCode"], &end["processEnd"]["pid"]),
        (&json!(3), &events[0]["processStart"]["pid"])
    );
    let filtered = follow(json!({ "jobId": id, "fromSequence": 2, "eventFilter": [1, 2] })).unwrap();
    assert_eq!(filtered, [json!({ "event": end })]);

    // The token's scope covers this job, but it was not submitted through the listener.
    let other = cluster[0].ok(&words("job submit --name airunner --metadata compat.tool=airunner -- /bin/true"));
    enqueue(&json!({ "jobParams": { "command": "true" } })).unwrap();
    let page = call(&good, "JobService/ListJobs", json!({ "page": 2, "pageSize": 1 })).unwrap();
    assert_eq!(page, [json!({ "jobs": [{ "jobId": id, "jobParams": params, "state": 4 }], "lastPage": 2 })]);
    assert_eq!(cluster[0].json(&["job", "info", &text(&id)])["metadata"]["compat.subject"], "user@example.com");

    let list = |token: &str| call(token, "JobService/ListJobs", json!({}));
    for (refused, code) in [
        (list(&token(&private, "--ttl=0s")), "Unauthenticated"),
        (list(&token(&keys(&cluster).0, "--ttl=1h")), "Unauthenticated"),
        (enqueue(&json!({})), "InvalidArgument"),
        (enqueue(&json!({ "queue": "other", "jobParams": params })), "PermissionDenied"),
        (follow(json!({ "jobId": "ab".repeat(16) })), "NotFound"),
        (follow(json!({ "jobId": other.trim() })), "NotFound"),
        (call(&good, "JobService/DequeueJob", json!({})), "Unimplemented"),
    ] {
        assert!(refused.as_ref().is_err_and(|error| error.contains(code)), "{code}: {refused:?}");
    }
}

#[test]
fn curl_calls_by_connect_with_json() {
    if !is_ready("airunner by Connect", &["curl"]) {
        return;
    }
    let (cluster, token) = cluster_with_token("airunner");
    let (_listener, port) = listen(&cluster, &token, &words("airunner rpc-server --listen 127.0.0.1:0 --no-auth"));
    let url = |method: &str| format!("https://127.0.0.1:{port}/job.v1.{method}");
    let unary = |method: &str, body: &str| {
        let (status, body) = curl(&url(method), &["--http1.1", "-H", "Content-Type: application/json", "-d", body]);
        (status, serde_json::from_str::<Value>(&body).unwrap())
    };
    assert_eq!(curl(&format!("https://127.0.0.1:{port}/health"), &[]), (200, r#"{"status":"ok"}"#.to_owned()));
    let request =
        r#"{"job_params": {"command": "/nonexistent", "processType": "PROCESS_TYPE_PTY", "timeoutSeconds": 1}}"#;
    let waiting = unary("JobService/EnqueueJob", request).1;
    assert_eq!(waiting["state"], "JOB_STATE_SCHEDULED");
    cluster[0].ok(&["job", "cancel", &text(&waiting["jobId"])]);

    // A job that never started ends its stream too.
    let request = json!({ "jobId": waiting["jobId"] }).to_string();
    let envelope = [&[0, 0, 0, 0, u8::try_from(request.len()).unwrap()], request.as_bytes()].concat();
    let body = format!("@{}", cluster.file("request", envelope));
    let options = ["-H", "Content-Type: application/connect+json", "--data-binary", &body];
    let stream = curl(&url("JobEventsService/StreamJobEvents"), &options).1;
    assert!(stream.contains("EVENT_TYPE_PROCESS_ERROR") && stream.contains(r#""exitCode":-1"#), "{stream}");
    assert!(stream.ends_with("\x02\0\0\0\x02{}"), "{stream:?}");
    let listed = unary("JobService/ListJobs", r#"{"state": "JOB_STATE_CANCELLED"}"#).1;
    assert_eq!(listed["jobs"][0]["jobParams"]["processType"], "PROCESS_TYPE_PTY");

    for (method, body, status, code) in [
        ("JobService/ListJobs", "{", 400, "invalid_argument"),
        ("JobService/ListJobs", r#"{"page": "x"}"#, 400, "invalid_argument"),
        ("JobService/CompleteJob", "{}", 501, "unimplemented"),
        ("JobEventsService/StreamJobEvents", "{}", 415, "unimplemented"),
    ] {
        let (found, error) = unary(method, body);
        assert_eq!((found, &error["code"]), (status, &json!(code)), "{error}");
    }
    let options = ["-H", "Content-Type: application/json", "-H", "Origin: https://other.example", "-d", "{}"];
    assert_eq!(curl(&url("JobService/ListJobs"), &options).0, 403);

    // A body that exceeds the flow control window is still on its way when the head has been refused.
    let large = format!("@{}", cluster.file("large", vec![b' '; 8 << 20]));
    for version in ["--http1.1", "--http2"] {
        for (header, status) in [
            ("Origin: https://other.example", 403),
            ("Content-Type: text/xml", 415),
            ("Content-Type: application/json", 429),
        ] {
            let options = [version, "-H", header, "-H", "Expect:", "--data-binary", &large];
            assert_eq!(curl(&url("JobService/ListJobs"), &options).0, status, "{version} {header}");
        }
    }
}

#[test]
fn the_command_line_works_with_and_without_a_listener() {
    if !is_ready("airunner's commands", &["git", "openssl"]) {
        return;
    }
    let ((cluster, listener), repository) = (cluster_with_token("airunner"), repository("nobody"));
    let (private, public) = keys(&cluster);
    let [certificate, key] = ["cert.pem", "key.pem"].map(|name| cluster.file(name, ""));
    let request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=localhost \
                   -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE";
    output(Command::new("openssl").args(words(request)).args(["-out", &certificate, "-keyout", &key]));
    let line = words("airunner rpc-server --listen=127.0.0.1:0 --jwt-public-key");
    let line = [&line[..], &[&public, "--cert", &certificate, "--key", &key]].concat();
    let (_listener, port) = listen(&cluster, &listener, &line);
    let (server, token) = (format!("--server=https://127.0.0.1:{port}"), token(&private, "--ttl=1h"));
    let run = |has_listener: bool, line: &[&str]| {
        let line = [&["compat", "airunner"], line].concat();
        let env = [("AIRUNNER_TOKEN", token.as_str()), ("SSL_CERT_FILE", &certificate)];
        if has_listener { narun_by(&env, &[&line[..], &[&server]].concat()) } else { listener.run(&line) }
    };
    let (url, config) = (path(repository.path()), cluster.file("job.yaml", ""));
    let file = "command: sh\nargs:\n  - \"-c\"\n  - \"sub/say $A; test -t 1 && exit 4\"\nprocessType: pty\ntimeout: 300\n\
                environment:\n  A: one\nmetadata:\n  priority: high\ncommit: main\nbranch: dev\nowner: test-user\n";
    fs::write(&config, file).unwrap();
    for has_listener in [true, false] {
        let done = run(has_listener, &["submit", "--config", &config, url]);
        assert!(
            done.code == 4 && done.stdout.contains("second one") && done.stdout.contains("Exit Code: 4"),
            "{done:?}"
        );
        let options =
            words("submit --queue=default --command=./sub/say --args=a\\,b,c --process-type=pipe --monitor=false");
        let submitted = run(has_listener, &[&options[..], &[url]].concat()).done();
        let id = submitted.trim().rsplit(' ').next().unwrap();
        let shown = run(has_listener, &["monitor", id, "--event-filter=5", "--playback"]).done();
        assert!(shown.contains("first a,b c\n") && !shown.contains("Process"), "{shown}");
        let listed = run(has_listener, &["list", "--state=failed"]).done();
        assert!(listed.contains("test-user") && listed.contains(url) && !listed.contains(id), "{listed}");
    }
    narun_by(&[("SSL_CERT_FILE", &certificate)], &["compat", "airunner", "list", &server])
        .refused(1, &["unauthenticated"]);
}
