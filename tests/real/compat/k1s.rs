//! The protocol of k1s on a raw socket, and its command line.

use std::io::{Read, Write};
use std::net::TcpStream;

use serde_json::{Value, json};

use super::{cluster_with_token, is_ready, listen};
use crate::cluster::{Cluster, eventually, narun};
use crate::rights::words;

/// Like the client of k1s, leaves the connection open and reads until the server closes it.
fn raw(port: u16, request: &[u8]) -> String {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    stream.write_all(request).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

#[test]
fn the_five_commands_work_on_a_socket() {
    if !is_ready("k1s", &["sh"]) {
        return;
    }
    let (cluster, token) = cluster_with_token("k1s-*");
    let node = &cluster[0];
    let config = cluster.file("config.toml", "# config.toml\n[server]\nport = 0\n");
    let (_listener, port) = listen(&cluster, &token, &["k1s", "server", "-c", &config]);
    let send = |request: Value| serde_json::from_str::<Value>(&raw(port, format!("{request}\n").as_bytes())).unwrap();
    let by_id = |command: &str, id: &str| send(json!({ "command": command, "jobId": id, "signal": "sigint" }));
    let create = |id: &str, kind: &str, script: &str, user: &str| {
        let job = json!({
            "id": id, "asUser": user, "type": kind, "executable": "sh", "arguments": ["-c", script],
            "workingDirectory": "/usr", "environment": { "KEY1": "VALUE1" }, "periodInSeconds": 1, "maxRetry": 1,
            "stdoutLogPath": null,
        });
        send(json!({ "command": "createJob", "job": job }))
    };
    let script = "echo $(id -un) $PWD $KEY1; exec sleep 600";
    for (id, kind) in [("Job 1", "one-time"), ("job2", "periodic"), ("job3", "continuous")] {
        let created = create(id, kind, script, "nobody");
        assert_eq!((&created["id"], &created["type"]), (&json!(id), &json!(kind)), "{created}");
        assert_eq!(by_id("getJobById", id), created);
        assert_eq!(create(id, "one-time", script, "nobody"), json!({ "error": "Job ID already exists" }));
    }
    for name in ["k1s-job2", "k1s-job3"] {
        eventually(name, || node.messages(&["--app", name]).contains(&"nobody /usr VALUE1".to_owned()).then_some(()));
    }
    // The token's scope covers these jobs, but they were not created through the listener.
    let others = [("other1", "one-time"), ("other2", "periodic"), ("other3", "continuous")];
    for (id, kind) in others {
        node.ok(&words(&format!("compat k1s -c create-job -i {id} -t {kind} -u nobody -x /bin/sleep -a 600 -r 900")));
        for command in ["getJobById", "killJob", "deleteJob"] {
            assert_eq!(by_id(command, id), json!({ "error": "Job not found" }), "{command} {id}");
        }
    }
    assert_eq!(create("other3", "continuous", script, "nobody"), json!({ "error": "Job ID already exists" }));
    let all = send(json!({ "command": "getAllJobs" }));
    assert_eq!(all.as_array().unwrap().iter().map(|job| &job["id"]).collect::<Vec<_>>(), ["job2", "job3", "Job 1"]);

    assert_eq!(by_id("killJob", "Job 1"), json!({ "error": "Job is not continuous or periodic" }));
    for id in ["job2", "job3"] {
        assert_eq!(by_id("killJob", id), json!({ "message": "Job killed" }));
    }
    eventually("the service to stop", || node.instances("k1s-job3").iter().all(|one| !one.runs()).then_some(()));
    assert_eq!(node.json(&words("cron list"))[0]["suspended"], true);
    let runs = |status: &str| node.ok(&words("cron history k1s-job2")).matches(status).count();
    eventually("the run to stop", || (runs("aborted") == 1).then_some(()));
    node.ok(&words("cron resume k1s-job2"));
    eventually("another run", || (runs("running") == 1).then_some(()));
    for (id, _) in others {
        assert!(node.ok(&["compat", "k1s", "-c", "delete-job", "-i", id]).contains("Job deleted"));
    }
    for id in ["Job 1", "job2", "job3"] {
        assert_eq!(by_id("deleteJob", id), json!({ "message": "Job deleted" }));
        assert_eq!(by_id("getJobById", id), json!({ "error": "Job not found" }));
    }
    assert_eq!(runs("aborted"), 2, "a deletion stops the run too");

    create("job3", "continuous", "exit 1", "nobody");
    eventually("the retries to be used up", || (by_id("getJobById", "job3")["failedCount"] == 2).then_some(()));
    assert!(create("job4", "one-time", "id", "root")["error"].as_str().unwrap().contains("`root`"));
    assert_eq!(create("job4", "daily", "id", "nobody"), json!({ "error": "Invalid job type" }));
    assert!(node.ok(&["audit"]).contains("listener"));

    let malformed = "Error processing command!\n";
    for (request, expected) in [
        (&b"{\"command\":\"other\"}"[..], "Unknown command.\n"),
        (b"{\"command\":\"killJob\"}\r\n", "{\"error\":\"Job ID is required\"}\n"),
        (b"{\"command\":\"createJob\"}\n", "{\"error\":\"Invalid job data\"}\n"),
        (b"{\"command\":\"createJob\",\"job\":{\"id\":5}}\n", malformed),
        (b"{\"command\"\n", malformed),
        (b"POST / HTTP/1.1\r\n\r\n{\"command\":\"getAllJobs\"}\n", malformed),
        (b"\xff\n", malformed),
        (&vec![b' '; 300 << 10], malformed),
    ] {
        assert_eq!(raw(port, request), expected);
    }
    let listed = narun(&words(&format!("compat k1s -h 127.0.0.1 -p {port} -c get-all-jobs"))).done();
    assert_eq!(listed, node.ok(&words("compat k1s -c get-all-jobs")));
}

#[test]
fn the_command_line_needs_no_listener() {
    let cluster = Cluster::start(1);
    let link = cluster.dir().join("k1s");
    std::os::unix::fs::symlink(crate::host::exe(), &link).unwrap();
    let k1s = |words: &[&str]| {
        let mut command = std::process::Command::new(&link);
        command.args(words).env_remove("NARUN_API").env("NARUN_DATA_DIR", cluster[0].data_dir());
        serde_json::from_str::<Value>(&super::output(&mut command)).unwrap()
    };
    let line = words("-c create-job -i hello-job -t periodic -x /bin/echo -r 30 -e A=1 -e B=2=3 -a");
    let created = k1s(&[&line[..], &["hello from k1s"]].concat());
    assert_eq!(created["arguments"], json!(["hello", "from", "k1s"]));
    assert_eq!(created["environment"], json!({ "A": "1", "B": "2=3" }));
    assert_eq!(k1s(&words("-c get-all-jobs")), json!([created]));
    assert_eq!(k1s(&words("-c kill-job -i hello-job")), json!({ "message": "Job killed" }));
    cluster[0].run(&words("compat k1s -c kill-job")).refused(2, &["--id"]);
}
