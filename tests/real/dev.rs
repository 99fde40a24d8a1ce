//! `narun dev`.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Child, ExitStatus, Stdio};

use crate::cluster::{Cluster, eventually, free_port, narun_at};
use crate::host::lives;
use crate::traffic::fixture::Ingress;

const APP: &str = "\
name: site
services:
  web:
    command: exec python3 -m http.server --bind 127.0.0.1 $PORT
    ports: [{name: http}]
    health: {tcp: {}}
    routes: [{host: site.example.com}]
";

/// The nodes stop when this process is killed.
pub(crate) struct Dev(pub(crate) Child);

impl Dev {
    /// Presses Ctrl-C, and waits for the exit.
    pub(crate) fn interrupt(&mut self) -> ExitStatus {
        nix::sys::signal::kill(nix::unistd::Pid::from_raw(self.0.id().cast_signed()), nix::sys::signal::SIGINT)
            .unwrap();
        eventually("the command to exit", || self.0.try_wait().unwrap())
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

#[test]
fn a_folder_is_deployed_whenever_it_changes_and_nothing_is_left_behind() {
    let files = Cluster::empty();
    let (app, log) = (files.file("narun.yaml", APP), files.file("log", ""));
    let folder = Path::new(&app).parent().unwrap();
    fs::write(folder.join("page"), "one").unwrap();
    let ingress = Ingress { http: free_port(), https: 0 };
    let mut command =
        files.host("unused").command(&["dev", "--no-open", "--ingress", &format!("127.0.0.1:{}", ingress.http)]);
    let output = File::options().append(true).open(&log).unwrap();
    command.arg(folder).stdin(Stdio::null()).stdout(output.try_clone().unwrap()).stderr(output);
    let mut dev = Dev(command.spawn().unwrap());
    let printed = || fs::read_to_string(&log).unwrap();
    let serves = |page: &str| {
        let is_served =
            || ingress.request("GET", "site.example.com", "/page", &[]).is_ok_and(|reply| reply.body == page);
        eventually(&format!("the page `{page}`"), || is_served().then_some(()));
    };
    serves("one");
    assert!(printed().contains("#code="), "{}", printed());
    assert_eq!(ingress.request("GET", "127.0.0.1", "/page", &[]).unwrap().body, "one");
    eventually("the app's output", || printed().contains("GET /page").then_some(()));

    // A mistake is reported, and the next change is deployed.
    fs::write(&app, "name: site\nservces: {}").unwrap();
    eventually("the error", || printed().contains("servces").then_some(()));
    fs::write(folder.join("page"), "two").unwrap();
    fs::write(&app, APP).unwrap();
    serves("two");

    let data_dir = printed().split("NARUN_DATA_DIR=").nth(1).unwrap().lines().next().unwrap().to_owned();
    let json = |words: &[&str]| -> serde_json::Value {
        serde_json::from_str(&narun_at(data_dir.as_ref(), &[words, &["-o", "json"]].concat()).done()).unwrap()
    };
    assert_eq!(json(&["node", "list"]).as_array().unwrap().len(), 3);
    let pid = eventually("an instance", || json(&["service", "info", "site-web"])["instances"][0]["pid"].as_i64());
    assert!(dev.interrupt().success(), "{}", printed());
    assert!(!lives(pid.try_into().unwrap()) && !Path::new(&data_dir).parent().unwrap().exists());
}
