//! `narun setup` and contexts, from a laptop to servers that run sshd in namespaces of their own.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use serde_json::{Value, json};

use crate::cluster::{Answer, Cluster, bare_for, eventually, program};
use crate::dev::Dev;
use crate::host::exe;
use crate::netns::Network;
use crate::skip::skip;

/// The laptop is host 0 of the network, and the servers `a`, `b` and `c` follow.
struct World {
    servers: Vec<Child>,
    /// Pebble and its DNS server.
    peers: Vec<Child>,
    network: Network,
    files: Cluster,
}

const SERVERS: [&str; 3] = ["a", "b", "c"];

impl World {
    fn new(programs: &[&str]) -> Option<Self> {
        let needed = ["ssh", "sshd", "sudo", "curl", "openssl"].iter().chain(programs);
        let missing = needed.filter(|name| program(name).is_none()).map(|name| format!("there is no `{name}`")).next();
        if let Some(why) = missing.or_else(Network::missing) {
            skip("setup over SSH", &why);
            return None;
        }
        let (network, files) = (Network::star(4), Cluster::empty());
        let mut world = Self { servers: Vec::new(), peers: Vec::new(), network, files };
        let dir = world.files.dir().display().to_string();
        let aliases =
            SERVERS.iter().zip(1..).map(|(name, at)| format!("Host {name}\nHostName {}\n", world.address(at)));
        let options =
            format!("IdentityFile {dir}/user\nUserKnownHostsFile {dir}/known\nStrictHostKeyChecking accept-new\n");
        fs::write(world.path("config"), options + &aliases.collect::<String>()).unwrap();
        let ssh = program("ssh").unwrap();
        world
            .sh(&format!(
                "mkdir bin app; for key in host user; do ssh-keygen -q -t ed25519 -N '' -f $key; done
             printf '#!/bin/sh\\nexec {ssh} -F {dir}/config \"$@\"\\n' >bin/ssh; chmod +x bin/ssh"
            ))
            .done();
        for (name, at) in SERVERS.into_iter().zip(1..) {
            let mut command = Command::new("unshare");
            command.args(["--mount", "--uts", "--pid", "--mount-proc", "--kill-child"]);
            command.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/setup/host.sh"));
            command.arg(world.path(name)).args([&dir, "server"]).stdin(Stdio::piped());
            world.network.namespace(at).enter(&mut command);
            world
                .servers
                .push(command.stderr(File::create(world.path(&format!("{name}.log"))).unwrap()).spawn().unwrap());
            eventually("sshd to accept a login", || {
                (world.sh(&format!("ssh root@{name} true")).code == 0).then_some(())
            });
        }
        Some(world)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.files.dir().join(name)
    }

    fn address(&self, host: usize) -> String {
        self.network.address(host).to_string()
    }

    fn on_laptop(&self, mut command: Command) -> Command {
        let path = format!("{}:{}", self.path("bin").display(), std::env::var("PATH").unwrap());
        command.env("PATH", path).env("XDG_CONFIG_HOME", self.path("settings")).current_dir(self.files.dir());
        self.network.namespace(0).enter(&mut command);
        command
    }

    fn sh(&self, script: &str) -> Answer {
        Answer::of(self.on_laptop(Command::new("sh")).args(["-ec", script]))
    }

    /// A command in the folder `app`. A client has no binary that it could install.
    fn command(&self, line: &str) -> Command {
        let words: Vec<&str> = line.split(' ').collect();
        let mut command = self.on_laptop(bare_for(&words));
        let is_client = command.get_program() != exe();
        command.args(&words).current_dir(self.path("app"));
        if words[0] == "setup" && is_client {
            command.arg("--package").arg(exe());
        }
        command
    }

    fn run(&self, line: &str) -> Answer {
        Answer::of(&mut self.command(line))
    }

    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.run(&format!("{line} -o json")).done()).unwrap()
    }

    /// Runs Pebble on the laptop, where every name resolves to the server `b`.
    fn start_pebble(&mut self) {
        let (own, server) = (self.address(0), self.address(2));
        let config = json!({ "pebble": {
            "listenAddress": ":14000", "managementListenAddress": "127.0.0.1:15000",
            "certificate": "ca.pem", "privateKey": "ca.key", "httpPort": 80, "tlsPort": 443,
        }});
        self.sh(&format!(
            "echo '{config}' >pebble.json
             openssl req -x509 -nodes -subj /CN=own -newkey ed25519 -out ca.pem -keyout ca.key \
             -addext subjectAltName=IP:{own},IP:127.0.0.1 -addext basicConstraints=critical,CA:FALSE"
        ))
        .done();
        for line in [
            format!("pebble-challtestsrv -http01= -https01= -tlsalpn01= -defaultIPv6= -defaultIPv4={server}"),
            "env PEBBLE_VA_NOSLEEP=1 pebble -config pebble.json -dnsserver 127.0.0.1:8053".to_owned(),
        ] {
            let mut command = self.on_laptop(Command::new("env"));
            self.peers.push(command.args(line.split(' ')).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap());
        }
        let fetch = "curl -q -sf --noproxy '*' --cacert ca.pem -o root.pem https://127.0.0.1:15000/roots/0";
        eventually("Pebble to start", || (self.sh(fetch).code == 0).then_some(()));
    }
}

impl Drop for World {
    fn drop(&mut self) {
        self.servers.iter_mut().for_each(|server| drop(server.stdin.take()));
        self.peers.iter_mut().for_each(|peer| drop(peer.kill()));
        self.servers.iter_mut().chain(&mut self.peers).for_each(|child| drop(child.wait()));
    }
}

fn column(rows: &Value, key: &str) -> Value {
    rows.as_array().unwrap().iter().map(|row| row[key].clone()).collect()
}

#[test]
fn three_commands_lead_from_bare_hosts_to_https() {
    let Some(mut world) = World::new(&["pebble", "buildah", "busybox"]) else { return };
    world.start_pebble();
    let (buildah, busybox, store) = (program("buildah").unwrap(), program("busybox").unwrap(), world.path("store"));
    let dockerfile =
        r#"FROM scratch\nCOPY busybox index.html /\nEXPOSE 3000\nCMD ["/busybox", "httpd", "-f", "-p", "3000"]\n"#;
    let store = store.display();
    world
        .sh(&format!(
            "printf '#!/bin/sh\\nexec {buildah} --root {store} --runroot {store}-run --storage-driver vfs \"$@\"' >bin/buildah
             chmod +x bin/buildah; cp {busybox} app/; echo welcome >app/index.html; printf '{dockerfile}' >app/Dockerfile"
        ))
        .done();

    let began = Instant::now();
    let hosts = world.json("setup root@a deploy@b root@c")["hosts"].clone();
    assert_eq!((column(&hosts, "node"), column(&hosts, "action")), (json!(SERVERS), json!(["create", "join", "join"])));
    world
        .run(&format!("certificate settings --directory https://{}:14000/dir --root ../ca.pem", world.address(0)))
        .done();
    world.run("init --host shop.example.com").done();
    let up = world.run("up --builder buildah");
    assert!(
        up.code == 0 && up.stderr.contains("cluster: default") && up.stderr.contains("https://shop.example.com"),
        "{up:?}"
    );
    for server in 1..=3 {
        let target = format!("--resolve shop.example.com:443:{} https://shop.example.com/", world.address(server));
        let fetch = format!("curl -q -sf -m 5 --noproxy '*' --cacert root.pem {target}");
        eventually("the site", || (world.sh(&fetch).stdout == "welcome\n").then_some(()));
    }
    eprintln!("from bare hosts to HTTPS: {:?}", began.elapsed());

    assert_eq!(fs::metadata(world.path("settings/narun/contexts.json")).unwrap().mode() & 0o777, 0o600);
    assert_eq!(world.sh("cat ?/lib/journal ?.log | grep -c narun1").stdout, "0\n");
    assert!(!world.run("status").stderr.contains("cluster:"), "only a change names the cluster");
    assert_eq!(world.run("exec app-web-0 -- /busybox cat /index.html").done(), "welcome\n");

    assert_eq!(world.run("run -- /busybox cat /index.html").done(), "welcome\n");
    let forward = world.command("forward web 0:3000").stdout(Stdio::piped()).spawn().unwrap();
    let (_forward, address) = crate::forward::listening(forward);
    assert_eq!(world.sh(&format!("curl -q -sf --noproxy '*' http://{address}/")).done(), "welcome\n");

    let mut ui = Dev(world.command("ui --no-open").stdout(Stdio::piped()).spawn().unwrap());
    let link = BufReader::new(ui.0.stdout.take().unwrap()).lines().next().unwrap().unwrap();
    let (url, code) = link.split_once("#code=").unwrap();
    let headers = format!("-H 'Content-Type: application/json' -H 'Origin: {}'", url.trim_end_matches('/'));
    world.sh(&format!("curl -q -sf --noproxy '*' {headers} -d '{}' {url}v1/session", json!({ "code": code }))).done();
    assert!(ui.interrupt().success());
}

#[test]
fn a_setup_continues_after_a_failure_and_its_context_outlasts_a_host() {
    let Some(mut world) = World::new(&["python3"]) else { return };
    assert_eq!(world.json("setup root@a root@b --dry-run")["dry_run"], true);
    world.run("setup root@a deploy@a").refused(1, &[]);
    assert!(!world.path("a/local/bin/narun").exists() && !world.path("settings").exists());

    world.network.cut(&[1], &[2]);
    world.run("setup root@a root@b --context prod").refused(1, &["root@a cannot reach port 7470 of root@b"]);
    world.network.heal();
    let hosts = world.json("setup root@a root@b --context prod")["hosts"].clone();
    assert_eq!((column(&hosts, "install"), column(&hosts, "node")), (json!([false, false]), json!(["a", "b"])));

    // Only a terminal can supply the password for `sudo`, and confirm the extension of the current context.
    let typist = "import os, pty, sys
def read(terminal):
    text = os.read(terminal, 4096)
    for prompt, reply in (b'Password for sudo', b'secret'), (b'Type `yes`', b'yes'):
        if prompt in text:
            os.write(terminal, reply + b'\\n')
    return text
sys.exit(os.waitstatus_to_exitcode(pty.spawn(sys.argv[1:], read)))";
    let setup = world.command("setup anna@c");
    let mut typed = world.on_laptop(Command::new("python3"));
    Answer::of(typed.args(["-c", typist]).arg(setup.get_program()).args(setup.get_args())).done();
    assert_eq!(column(&world.json("node list"), "status"), json!(["alive", "alive", "alive"]));
    assert_eq!(world.json("context list")[0]["urls"], json!(["ssh://root@a", "ssh://root@b", "ssh://anna@c"]));

    world.run("stop --context prod").refused(2, &[]);
    world.run("stop --api ssh://root@a").done();
    assert_eq!(world.json("status")["node"], "b");
    world.run("status --api ssh://root@a").refused(3, &[]);
    assert_eq!(column(&world.json("setup root@b root@a")["hosts"], "action"), json!(["keep", "start"]));
    assert_eq!(world.json("status")["node"], "a");
}
