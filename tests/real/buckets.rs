//! Backup targets with real S3 servers: MinIO, and `rclone serve s3`, which checks less.

use std::fs;
use std::net::TcpStream;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde_json::{Value, json};

use crate::cluster::{Answer, Cluster, Node, eventually, narun, program, text, within};
use crate::host::is_root;
use crate::netns::Namespace;
use crate::skip::skip;

pub(crate) const ADDRESS: &str = "127.0.0.1:9000";
pub(crate) const ACCESS_KEY: &str = "test-access-key";
pub(crate) const SECRET_KEY: &str = "test-secret-key";
pub(crate) const URL: &str = "s3://backups/some/prefix";

/// The size of rclone's disk.
const DISK_LEN: usize = 24 << 20;

/// An S3 server with the bucket `backups`, and the files with which a user opens it.
pub(crate) struct Server {
    process: Child,
    dir: tempfile::TempDir,
}

impl Server {
    /// Runs a test beside a server, in a network that has only loopback.
    pub(crate) fn with(name: &str, test: impl FnOnce(&Self) + Send) {
        Self::with_bucket(name, true, test);
    }

    /// Without `has_bucket`, MinIO starts empty. It may recreate a bucket that is deleted during its start.
    fn with_bucket(name: &str, has_bucket: bool, test: impl FnOnce(&Self) + Send) {
        if !is_root() || ["ip", "unshare", name].iter().any(|name| program(name).is_none()) {
            return skip(std::thread::current().name().unwrap_or_default(), &format!("needs root and {name}"));
        }
        let network = Namespace::new().unwrap();
        network.ip("link set lo up\n");
        network.inside(|| test(&Self::launch(name, has_bucket)));
    }

    pub(crate) fn start(name: &str) -> Self {
        Self::launch(name, true)
    }

    fn launch(name: &str, has_bucket: bool) -> Self {
        let folder = if has_bucket { "disk/backups" } else { "disk" };
        let dir = tempfile::tempdir().unwrap();
        let script = match name {
            "minio" => format!("mkdir -p {folder} && exec minio server disk --quiet --address {ADDRESS}"),
            _ => format!(
                "mkdir disk && mount -t tmpfs -o size={DISK_LEN} none disk && mkdir disk/backups && \
                 exec rclone serve s3 disk \
                 --config '' --addr {ADDRESS} --auth-key {ACCESS_KEY},{SECRET_KEY}"
            ),
        };
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", &script]).current_dir(&dir).env("HOME", dir.path());
        command.envs([("MINIO_ROOT_USER", ACCESS_KEY), ("MINIO_ROOT_PASSWORD", SECRET_KEY)]);
        command.envs([("MINIO_UPDATE", "off"), ("MINIO_BROWSER", "off")]).stdout(Stdio::null()).stderr(Stdio::null());
        let server = Self { process: command.spawn().unwrap(), dir };
        // As an editor on Windows saves them.
        fs::write(server.file("secret"), format!("\u{feff}{SECRET_KEY}\r\n")).unwrap();
        fs::write(server.file("passphrase"), "correct horse\r\n").unwrap();
        fs::write(server.file("wrong"), "something else").unwrap();
        eventually("the server to listen", || TcpStream::connect(ADDRESS).ok());
        server
    }

    fn file(&self, name: &str) -> String {
        self.dir.path().join(name).to_str().unwrap().to_owned()
    }

    /// Appends the options that open the bucket, with these files for the secret key and the passphrase.
    fn opening(&self, words: &[&str], secret: &str, passphrase: &str) -> Vec<String> {
        let (endpoint, secret, passphrase) = (format!("http://{ADDRESS}"), self.file(secret), self.file(passphrase));
        let options = ["--endpoint", &endpoint, "--access-key", ACCESS_KEY];
        let files = ["--secret-key-file", &secret, "--passphrase-file", &passphrase];
        [words, &options, &files].concat().into_iter().map(str::to_owned).collect()
    }

    pub(crate) fn add_to(&self, node: &Node) -> String {
        let add = self.opening(&["backup-target", "add", "offsite", URL], "secret", "passphrase");
        // MinIO listens before it is ready.
        eventually("the target to be added", || Some(node.run(&add)).filter(|answer| answer.code == 0)).done()
    }

    fn extract(&self, options: &[&str]) -> Answer {
        narun(&self.opening(&[&["backup-target", "extract", URL], options].concat(), "secret", "passphrase"))
    }

    /// The objects that rclone stores, by size.
    fn objects(&self) -> Vec<(u64, PathBuf)> {
        fn collect(path: &Path, all: &mut Vec<(u64, PathBuf)>) {
            match fs::read_dir(path) {
                Ok(entries) => entries.flatten().for_each(|entry| collect(&entry.path(), all)),
                Err(_) => all.extend(fs::metadata(path).map(|found| (found.len(), path.to_owned()))),
            }
        }
        let mut all = Vec::new();
        collect(Path::new(&format!("/proc/{}/cwd/disk/backups", self.process.id())), &mut all);
        all.sort();
        all
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

pub(crate) fn noise(seed: u64, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    ChaCha8Rng::seed_from_u64(seed).fill_bytes(&mut bytes);
    bytes
}

/// Sends a signed request to the server, and returns whether it has succeeded.
fn request(method: &str, path: &str, options: &[&str]) -> bool {
    let mut curl = Command::new("curl");
    curl.args([
        "-fsS",
        "-X",
        method,
        "--aws-sigv4",
        "aws:amz:us-east-1:s3",
        "-u",
        &format!("{ACCESS_KEY}:{SECRET_KEY}"),
    ]);
    curl.args(["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]).args(options).arg(format!("http://{ADDRESS}/{path}"));
    curl.status().unwrap().success()
}

/// Deploys `db` on n1, and returns the directory of its volume.
fn deploy(cluster: &Cluster, script: &str, more: &str) -> PathBuf {
    let volumes = "volumes: [{name: data, path: data, backup: {to: offsite, consistency: none}}]";
    let spec = cluster.file("db.yaml", format!("name: db\ntag: v1\nnodes: [{{name: n1}}]\n{volumes}\n{more}\n"));
    cluster[0].ok(&["deploy", "--config", &spec, &cluster.script("db", script), "--wait"]);
    for node in &cluster.nodes {
        eventually("the volume to be known", || node.json(&["volume", "list"]).get(0).map(drop));
    }
    cluster[0].layout.volumes().join("db-0/data")
}

fn take(node: &Node) -> Value {
    node.json(&["volume", "snapshot", "db-0"])[0].clone()
}

#[test]
fn a_cluster_is_rebuilt_from_the_bucket_and_the_passphrase_alone() {
    Server::with("minio", |server| {
        let mut old = Cluster::start(2);
        assert!(server.add_to(&old[1]).contains("ready for backups"));
        let add =
            |url, secret| old[0].run(&server.opening(&["backup-target", "add", "other", url], secret, "passphrase"));
        let denied = add(URL, "wrong").refused(1, &["cannot list", "SignatureDoesNotMatch"]);
        assert!(!denied.contains(ACCESS_KEY));
        add("s3://missing", "secret").refused(1, &["NoSuchBucket"]);

        old[0].feed(&["secret", "set", "password"], "hunter2").done();
        old[0].ok(&["files", "add", "motd", &old.file("motd", "welcome")]);
        eventually("the target on n1", || old[0].json(&["backup-target", "list"]).get(0).map(drop));
        let script = "echo \"$(cat motd) $(printf %s \"$PASSWORD\" | wc -c) $(cat data/orders)\"; exec sleep 600";
        let more =
            "env: [{name: PASSWORD, valueFromSecret: password}]\nmounts: [{path: motd, source: {objectStore: motd}}]";
        let volume = deploy(&old, script, more);
        fs::write(volume.join("table"), noise(1, 3 << 20)).unwrap();
        fs::write(volume.join("orders"), "first").unwrap();
        old[1].ok(&["settings", "set", "notify.title", "shop"]);
        old[1].ok(&["node", "label", "n1", "zone=a"]);
        old[1].ok(&["token", "create", "--for", "ci", "--role", "read"]);
        let first = old[1].json(&["backup", "--target", "offsite"]);
        assert_eq!((first["snapshots"].as_array().unwrap().len(), &first["incomplete"]), (1, &json!([])));

        fs::write(volume.join("orders"), "second").unwrap();
        old[1].ok(&["backup", "--target", "offsite", "--schedule", "*/3 * * * * *", "--keep", "1"]);
        let target = || old[1].json(&["backup-target", "list"])[0].clone();
        let is_replaced = |backups: &Value| backups.as_array().unwrap().iter().all(|it| it["id"] != first["id"]);
        eventually("a scheduled backup to replace the first", || is_replaced(&target()["backups"]).then_some(()));
        old[1].ok(&["backup", "--target", "offsite", "--schedule", ""]);
        eventually("the last run", || (target()["last_run"]["state"] == "complete").then_some(()));
        assert!(old[0].ok(&["backup-target", "check", "offsite"]).contains("no damage"));
        let audit = old[1].ok(&["audit"]);
        assert!([old[0].log(), old[1].log(), audit].iter().all(|it| !it.contains(SECRET_KEY) && !it.contains("horse")));
        ["n1", "n2"].into_iter().for_each(|name| old.named(name).die());

        let mut new = Cluster::empty();
        new.admit(new.host("fresh"));
        let wrong = server.opening(&["backup-target", "add", "offsite", URL], "secret", "wrong");
        new[0].run(&wrong).refused(1, &["the passphrase is wrong"]);
        assert!(server.add_to(&new[0]).contains("has backups"));
        let planned = new[0].run(&["restore", "--target", "offsite", "--dry-run"]);
        assert!(planned.code == 1 && planned.stderr.contains("--node n1=NEW"), "{planned:?}");
        let restored = new[0].json(&["restore", "--target", "offsite", "--node", "n1=fresh", "--yes"]);
        let omitted = restored["changes"].as_array().unwrap().iter().filter(|it| it["change"] == "omitted");
        assert_eq!(
            omitted.map(|it| (it["kind"].clone(), it["name"].clone())).collect::<Vec<_>>(),
            [(json!("token"), json!("ci"))]
        );
        let settings = new[0].json(&["settings", "list"]);
        assert!(settings.as_array().unwrap().iter().any(|it| it["cluster"]["value"] == "shop"), "{settings}");
        assert_eq!(new[0].json(&["backup-target", "list"])[0]["keep"], 1);
        eventually("the label", || (new[0].json(&["node", "list"])[0]["labels"]["zone"] == "a").then_some(()));
        new[0].running("db", 1);
        let lines =
            eventually("the first line", || Some(new[0].messages(&["--app", "db"])).filter(|lines| !lines.is_empty()));
        assert!(lines.iter().any(|line| line == "welcome 7 second"), "{lines:?}");
        let volume = new[0].layout.volumes().join("db-0/data");
        assert!(fs::read(volume.join("table")).unwrap() == noise(1, 3 << 20));

        // Repeating the command takes nothing away, and neither does the new cluster's retention. The ID is needed
        // because the restored schedule may have stored a backup of the new cluster already.
        let id = text(&restored["id"]);
        fs::write(volume.join("orders"), "third").unwrap();
        new[0].ok(&["restore", "--target", "offsite", "--backup", &id, "--node", "n1=fresh", "--yes"]);
        assert_eq!(fs::read_to_string(volume.join("orders")).unwrap(), "third");
        // The restored schedule would compete with the backups below.
        new[0].ok(&["backup", "--target", "offsite", "--schedule", ""]);
        let is_open = |state: &Value| state == "volumes" || state == "exporting";
        let state = || new[0].json(&["backup-target", "list"])[0]["last_run"]["state"].clone();
        eventually("the last scheduled run", || (!is_open(&state())).then_some(()));
        new[0].ok(&["backup", "--target", "offsite", "--keep", "1"]);
        new[0].ok(&["backup", "--target", "offsite"]);
        let stored = new[0].json(&["backup-target", "snapshots", "offsite"]);
        assert_eq!(stored.as_array().unwrap().iter().filter(|it| it["cluster"].is_string()).count(), 2, "{stored}");
        new[0].run(&["restore", "--target", "offsite", "--yes"]).refused(1, &[&id, "--backup"]);
        new[0].ok(&["backup-target", "check", "offsite"]);
    });
}

#[test]
fn a_full_bucket_a_kill_and_a_damaged_pack_harm_no_other_snapshot() {
    Server::with("rclone", |server| {
        let mut cluster = Cluster::start(1);
        server.add_to(&cluster[0]);
        let volume = deploy(&cluster, "exec sleep 600", "");
        fs::write(volume.join("table"), noise(1, 2 << 20)).unwrap();
        let first = text(&take(&cluster[0])["id"]);
        fs::write(volume.join("private-name"), "private content").unwrap();
        assert!(take(&cluster[0])["added"].as_u64().unwrap() < 64 << 10);
        for (_, path) in server.objects() {
            let seen = [path.to_str().unwrap().as_bytes(), &fs::read(&path).unwrap()].concat();
            assert!(!seen.windows(7).any(|bytes| bytes == b"private" || bytes == b"db-0/da"));
        }

        fs::write(volume.join("large"), noise(2, DISK_LEN)).unwrap();
        cluster[0].run(&["volume", "snapshot", "db-0"]).refused(1, &["cannot write to `s3://backups/some/prefix`"]);
        eventually("the failed upload to be pruned", || {
            cluster[0].ok(&["backup-target", "prune", "offsite"]);
            (server.objects().iter().map(|(size, _)| size).sum::<u64>() < 3 << 20).then_some(())
        });

        // This snapshot cannot finish either, so the node dies in the middle of it.
        let mut client = cluster[0].command(&["volume", "snapshot", "db-0"]).stderr(Stdio::null()).spawn().unwrap();
        let has_lock = || server.objects().iter().any(|(_, path)| path.extension().is_some_and(|it| it == "upload"));
        eventually("the upload to start", || has_lock().then_some(()));
        cluster.named("n1").crash();
        client.wait().unwrap();
        cluster.named("n1").start();
        fs::remove_file(volume.join("large")).unwrap();
        assert!(cluster[0].ok(&["backup-target", "check", "offsite"]).contains("checked 2 snapshots"));
        let copy = server.file("copy");
        server.extract(&["--snapshot", &first, "--to", &copy]).done();
        assert!(fs::read(Path::new(&copy).join("table")).unwrap() == noise(1, 2 << 20));
        server.extract(&["--to", &copy]).refused(1, &["is not empty"]);

        let (_, pack) = server.objects().into_iter().find(|(size, _)| *size > 2 << 20).unwrap();
        fs::File::options().write(true).open(pack).unwrap().write_all_at(b"damage", 1 << 20).unwrap();
        let checked = cluster[0].run(&["backup-target", "check", "offsite"]);
        assert!(checked.code == 1 && checked.stderr.contains("2 of 2 snapshots"), "{checked:?}");
        server.extract(&["--to", &server.file("bad")]).refused(1, &["is damaged", "is incomplete"]);
        eventually("a snapshot after the restart", || {
            (cluster[0].run(&["volume", "snapshot", "db-0"]).code == 0).then_some(())
        });
        let healed = server.file("healed");
        server.extract(&["--volume", "db-0/data", "--path", "table", "--to", &healed]).done();
        assert!(fs::read(Path::new(&healed).join("table")).unwrap() == noise(1, 2 << 20));

        cluster[0].run(&["backup-target", "delete", "offsite"]).refused(1, &["`db`"]);
        cluster[0].ok(&["backup-target", "delete", "offsite", "--force"]);
        assert_eq!(server.extract(&[]).done().matches("db-0/data").count(), 3);
    });
}

#[test]
fn a_rebuild_names_a_damaged_backup_and_holds_a_service_without_its_volumes() {
    Server::with("rclone", |server| {
        let mut old = Cluster::start(1);
        server.add_to(&old[0]);
        fs::write(deploy(&old, "exec sleep 600", "").join("orders"), "first").unwrap();
        let [first, second] = [(); 2].map(|()| old[0].json(&["backup", "--target", "offsite"]));
        old.named("n1").die();
        for id in [&first["snapshots"][0], &second["id"]].map(text) {
            let (_, label) = server.objects().into_iter().find(|(_, path)| path.ends_with(&id)).unwrap();
            fs::File::options().write(true).open(label).unwrap().write_all_at(b"damage", 40).unwrap();
        }
        server.extract(&["--to", &server.file("copy")]).refused(1, &[&text(&first["snapshots"][0]), "--snapshot"]);

        let new = Cluster::start(1);
        server.add_to(&new[0]);
        new[0].run(&["restore", "--target", "offsite", "-y"]).refused(1, &[&text(&second["id"]), "--backup"]);
        assert_eq!(new[0].run(&["restore", "--target", "offsite", "-y", "--backup", &text(&first["id"])]).code, 1);
        new[0].ok(&["service", "start", "db"]);
        let instance = || new[0].json(&["service", "info", "db"])["instances"][0].clone();
        eventually("the hold", || instance()["error"].as_str()?.contains("restore").then_some(()));
        assert!(new[0].json(&["status"])["problems"].to_string().contains("transfer-failed"));
        new[0].ok(&["volume", "cancel", "db-0"]);
        new[0].running("db", 1);
    });
}

#[test]
fn a_rebuild_repeats_no_migration_of_a_service_with_a_changed_secret_or_an_earlier_life() {
    Server::with("rclone", |server| {
        let mut old = Cluster::start(1);
        server.add_to(&old[0]);
        let runs = server.file("runs");
        let web = "services: {web: {command: exec sleep 600}}";
        let app =
            old.file("shop/narun.yaml", format!("name: shop\nsecretsFile: .env\npreDeploy: echo shop >>{runs}\n{web}"));
        for version in ["1", "2"] {
            fs::write(Path::new(&app).with_file_name(".env"), format!("KEY=value-of-{version}\n")).unwrap();
            fs::write(Path::new(&app).with_file_name("version"), version).unwrap();
            old[0].ok(&["up", "--yes", &app]);
        }
        let spec = old.file("api.yaml", format!("{{name: api, tag: v1, preDeploy: [sh, -c, 'echo api >>{runs}']}}"));
        let deploy = || old[0].ok(&["deploy", "--config", &spec, &old.sleeper(), "--wait"]);
        deploy();
        old[0].ok(&["service", "delete", "api", "--yes"]);
        deploy();
        old[0].ok(&["backup", "--target", "offsite"]);
        old.named("n1").die();
        fs::write(&runs, "").unwrap();

        let new = Cluster::start(1);
        server.add_to(&new[0]);
        new[0].ok(&["restore", "--target", "offsite", "--yes"]);
        new[0].running("shop-web", 1);
        new[0].running("api", 1);
        assert_eq!(fs::read_to_string(&runs).unwrap(), "");
    });
}

#[test]
fn the_web_ui_adds_a_target_and_backs_up_the_cluster() {
    Server::with("rclone", |_| {
        let more = json!({ "url": URL, "endpoint": format!("http://{ADDRESS}"), "keys": [ACCESS_KEY, SECRET_KEY] });
        crate::page::drive(&mut Cluster::start(1), "targets.mjs", more);
    });
}

#[test]
fn three_hosts_with_ten_volumes_are_rebuilt_without_repeating_what_has_run() {
    Server::with("minio", |server| {
        let mut old = Cluster::start(3);
        server.add_to(&old[0]);
        let (runs, sleeper) = (server.file("runs"), old.sleeper());
        let deploy = |name: &str, more: &str, program: &str| {
            let spec = old.file("spec.yaml", format!("{{name: {name}, {more}}}"));
            old[0].run(&["deploy", "--config", &spec, program, "--wait"])
        };
        let migrates = |code: u8| format!("rollback: never, preDeploy: [sh, -c, 'echo {code} >>{runs}; exit {code}']");
        deploy("db", "tag: v1, replicas: 10, volumes: [{name: data, path: data}]", &sleeper).done();
        deploy("web", &format!("tag: v1, {}", migrates(0)), &sleeper).done();
        assert_eq!(deploy("web", &format!("tag: v2, {}", migrates(3)), &sleeper).code, 1);
        deploy("seed", "tag: v1, restart: never", &old.script("seed", &format!("echo seed >>{runs}"))).done();
        // No node may read both secrets.
        for node in ["n1", "n2"] {
            old[0].ok(&["secret", "set", &format!("key-{node}"), &format!("value-{node}"), "--nodes", node]);
        }
        let reads_key = "tag: v1, nodes: [{name: n2}], env: [{name: KEY, valueFromSecret: key-n2}]";
        let key = server.file("key");
        deploy("keyed", reads_key, &old.script("keyed", &format!("echo $KEY >{key}; exec sleep 600"))).done();
        let state = old.file("state.json", r#"{"version": 4, "serial": 1, "lineage": "one", "resources": []}"#);
        old[0].ok(&["state", "push", "infra", &state]);
        let written_at = |node: &Node| node.json(&["state", "show", "infra"])["versions"][0]["written_at"].clone();
        let state_time = written_at(&old[0]);
        old[0].ok(&["workflow", "deploy", &old.file("flow.yaml", "{name: flow, steps: [{run: 'true', nodes: gone}]}")]);
        let folders = |cluster: &Cluster| -> Vec<PathBuf> {
            let of = |index| {
                cluster
                    .nodes
                    .iter()
                    .map(|it| it.layout.volumes().join(format!("db-{index}/data")))
                    .find(|it| it.exists())
            };
            (0..10).map(|index| of(index).unwrap()).collect()
        };
        for (seed, folder) in (0..).zip(folders(&old)) {
            fs::write(folder.join("table"), noise(seed, 100_000)).unwrap();
        }
        eventually("all volumes to be known", || old[0].json(&["volume", "list"]).get(9).map(drop));
        eventually("the end of `seed`", || {
            (old[0].json(&["service", "info", "seed"])["instances"][0]["state"] == "finished").then_some(())
        });
        old.nodes
            .iter()
            .for_each(|node| eventually("the target", || node.json(&["backup-target", "list"]).get(0).map(drop)));
        old[0].ok(&["backup", "--target", "offsite"]);
        old.nodes.iter_mut().for_each(Node::die);
        let before = fs::read_to_string(&runs).unwrap();

        let new = Cluster::start(3);
        server.add_to(&new[1]);
        fs::remove_file(&key).unwrap();
        let restore = |passphrase: &str| {
            let file = server.file(passphrase);
            new[1].run(&["restore", "--target", "offsite", "--yes", "--node", "gone=n3", "--passphrase-file", &file])
        };
        assert_eq!(["wrong", "passphrase", "passphrase"].map(|file| restore(file).code), [1, 0, 0]);
        eventually("the secret", || fs::read_to_string(&key).ok().filter(|value| value == "value-n2\n"));
        assert_eq!(written_at(&new[1]), state_time);
        assert_eq!(new[1].json(&["state", "show", "infra"])["interrupted"]["id"], "restored");
        new[1].ok(&["state", "unlock", "infra", "--yes"]);
        assert!(new[1].json(&["state", "show", "infra"])["interrupted"].is_null());
        new[1].ok(&["workflow", "run", "flow", "--wait"]);
        new[1].running("db", 10);
        new[1].running("web", 1);
        for (seed, folder) in (0..).zip(folders(&new)) {
            assert!(fs::read(folder.join("table")).unwrap() == noise(seed, 100_000), "{folder:?}");
        }
        assert_eq!(new[1].json(&["service", "info", "web"])["revision"]["tag"], "v1");
        assert_eq!(new[1].json(&["service", "info", "seed"])["revision"]["stopped"], true);
        assert_eq!(fs::read_to_string(&runs).unwrap(), before);

        let copy = server.file("copy");
        let id = new[1].json(&["volume", "snapshot", "db-0", "--to", "offsite"])[0]["id"].as_str().unwrap().to_owned();
        assert_eq!(server.extract(&["--volume", "db-0/data", "--to", &copy]).code, 1, "two clusters have stored it");
        server.extract(&["--snapshot", &id, "--to", &copy]).done();
        assert!(fs::read(Path::new(&copy).join("table")).unwrap() == noise(0, 100_000));
    });
}

#[test]
fn a_bucket_gets_its_key_file_back_and_is_repaired_from_the_copy_on_a_node() {
    Server::with("rclone", |server| {
        let cluster = Cluster::start(1);
        server.add_to(&cluster[0]);
        let volume = deploy(&cluster, "exec sleep 600", "");
        fs::write(volume.join("table"), noise(1, 2 << 20)).unwrap();
        cluster[0].ok(&["volume", "snapshot", "db-0", "--to", "nodes", "--to", "offsite"]);
        let (_, pack) = server.objects().pop().unwrap();
        fs::File::options().write(true).open(pack).unwrap().write_all_at(b"damage", 1 << 20).unwrap();
        assert_eq!(cluster[0].run(&["backup-target", "check", "offsite"]).code, 1);

        let is_repaired = || (cluster[0].run(&["backup-target", "check", "offsite"]).code == 0).then_some(());
        let has_mark = || server.objects().iter().any(|(_, path)| path.extension().is_some_and(|it| it == "damaged"));
        within(Duration::from_secs(300), || (!has_mark()).then_some(())).expect("a scheduled check repairs it");
        eventually("a check without damage", is_repaired);
        assert!(cluster[0].json(&["volume", "snapshots", "list"])[0]["verified_at"].is_string());

        let (_, key) =
            server.objects().into_iter().find(|(_, path)| path.extension().is_some_and(|it| it == "age")).unwrap();
        assert!(request("DELETE", &format!("backups/some/prefix/keys/{}", key.file_name().unwrap().display()), &[]));
        let add =
            |name, passphrase| server.opening(&["backup-target", "add", name, URL, "--replace"], "secret", passphrase);
        assert_eq!([add("other", "passphrase"), add("offsite", "wrong")].map(|add| cluster[0].run(&add).code), [1, 1]);
        cluster[0].ok(&add("offsite", "passphrase"));
        let copy = server.file("copy");
        server.extract(&["--to", &copy]).done();
        assert!(fs::read(Path::new(&copy).join("table")).unwrap() == noise(1, 2 << 20));
    });
}

#[test]
fn a_bucket_with_object_lock_stores_deletes_and_restores_snapshots() {
    const RETENTION: &str = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule>\
        <DefaultRetention><Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule></ObjectLockConfiguration>";
    Server::with_bucket("minio", false, |server| {
        eventually("the bucket", || {
            request("PUT", "backups", &["-H", "x-amz-bucket-object-lock-enabled: true"]).then_some(())
        });
        assert!(request("PUT", "backups?object-lock=", &["--data-binary", RETENTION]));
        let cluster = Cluster::start(1);
        server.add_to(&cluster[0]);
        let volume = deploy(&cluster, "exec sleep 600", "");
        let ids = [1, 2].map(|seed| {
            fs::write(volume.join("table"), noise(seed, 1 << 20)).unwrap();
            text(&take(&cluster[0])["id"])
        });
        cluster[0].ok(&["volume", "snapshots", "delete", &ids[0], "-y"]);
        eventually("the bucket to list only the second snapshot", || {
            let stored = cluster[0].json(&["backup-target", "snapshots", "offsite"]);
            (stored.as_array()?.len() == 1 && stored[0]["id"] == ids[1]).then_some(())
        });
        cluster[0].ok(&["backup-target", "check", "offsite"]);
        let copy = server.file("copy");
        server.extract(&["--to", &copy]).done();
        assert!(fs::read(Path::new(&copy).join("table")).unwrap() == noise(2, 1 << 20));
    });
}
