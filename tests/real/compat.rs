//! The protocols and commands of the tools that narun replaces.

mod airunner;
mod jobs;
mod k1s;
mod nats;
mod srun;

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

use crate::api::{Beside, Client};
use crate::cluster::{Cluster, eventually, program};
use crate::host::{exe, is_root};
use crate::rights::client;
use crate::skip::skip;

/// Whether nodes can run programs as `nobody`, and these programs are installed.
fn is_ready(test: &str, programs: &[&str]) -> bool {
    let is_ready = is_root() && programs.iter().all(|name| program(name).is_some());
    if !is_ready {
        skip(test, &format!("needs root, and {}", programs.join(", ")));
    }
    is_ready
}

/// A node, and a token for a listener.
fn cluster_with_token(scope: &str) -> (Cluster, Client<'static>) {
    let mut cluster = Cluster::start(1);
    let url = cluster[0].answer_at("127.0.0.1:0");
    let client = client(&cluster[0], &url, &format!("--for listener --role operate --run-as nobody --scope {scope}"));
    (cluster, client)
}

/// Starts `narun compat WORDS`, and returns the process and its port.
fn listen(cluster: &Cluster, token: &Client<'_>, words: &[&str]) -> (Beside, u16) {
    let log = cluster.file("listener.log", "");
    let mut command = Command::new(exe());
    command.arg("compat").args(words).env("NARUN_API", &token.url).env("NARUN_TOKEN", &token.token);
    let mut listener = Beside::start(command.stderr(File::create(&log).unwrap()));
    let port = eventually("the listener", || {
        let told = fs::read_to_string(&log).unwrap();
        assert!(listener.0.try_wait().unwrap().is_none(), "{told}");
        told.split_once("listening on 127.0.0.1:")?.1.split_once(';')?.0.parse().ok()
    });
    (listener, port)
}

/// Runs a program that must succeed, and returns its output.
#[track_caller]
fn output(command: &mut Command) -> String {
    let done = command.output().unwrap();
    assert!(done.status.success(), "{command:?}: {}", String::from_utf8_lossy(&done.stderr));
    String::from_utf8_lossy(&done.stdout).into_owned()
}

/// The status and the body of an HTTP response.
#[track_caller]
fn curl(url: &str, options: &[&str]) -> (u16, String) {
    let mut curl = Command::new("curl");
    let all = output(curl.args(["-sk", "--noproxy", "*", "-m", "120", "-w", "%{http_code}"]).args(options).arg(url));
    let (body, status) = all.split_at(all.len() - 3);
    (status.parse().unwrap(), body.to_owned())
}

/// A repository whose `sub/say` prints `first` on the branch `main`, and `second` on `dev`. Git accepts only its
/// owner's repositories.
fn repository(owner: &str) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let script = r#"git init -q -b main; git config user.name a; git config user.email a@example.com; mkdir sub
        save() { printf '#!/bin/sh\necho %s "$@"\n' "$1" >sub/say; chmod +x sub/say; git add .; git commit -qm "$1"; }
        save first; git checkout -qb dev; save second; git checkout -q main; chown -R "$0" ."#;
    output(Command::new("sh").args(["-ec", script, owner]).current_dir(dir.path()));
    fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).unwrap();
    dir
}

fn path(path: &Path) -> &str {
    path.to_str().unwrap()
}

#[test]
fn a_listener_refuses_to_start_with_too_many_rights() {
    let mut cluster = Cluster::start(1);
    let url = cluster[0].answer_at("127.0.0.1:0");
    let srun = ["compat", "srun", "-port=0"];
    cluster[0].run(&srun).refused(1, &["a token of its own", "narun token create"]);
    for (options, told) in [
        ("--role admin", "the role `operate`"),
        ("--role operate --run-as nobody", "a scope"),
        ("--role operate --scope command", "exactly one user"),
    ] {
        client(&cluster[0], &url, &format!("--for listener {options}")).run(&srun).refused(1, &[told]);
    }
}
