//! Shared files: stored through one node and mounted for programs on other nodes.

use std::fs;
use std::path::Path;
use std::process::Stdio;

use serde_json::json;

use crate::blobs::{MIB, program_of, receives_some};
use crate::cluster::{Cluster, Node, eventually};
use crate::host::is_root;
use crate::skip::skip;

/// Waits for a line of a service's output.
fn says(node: &Node, service: &str, wanted: &str) {
    eventually(&format!("`{service}` to print `{wanted}`"), || {
        node.messages(&["--app", service]).iter().any(|line| line == wanted).then_some(())
    });
}

#[test]
fn programs_find_what_they_were_given() {
    let cluster = Cluster::start(2);
    let (one, two) = (&cluster[0], &cluster[1]);
    let conf = cluster.file("app.conf", "first");
    let folder = Path::new(&conf).with_file_name("site");
    fs::create_dir_all(folder.join("a")).unwrap();
    fs::write(folder.join("a/b.html"), "<b>").unwrap();
    let folder = folder.to_str().unwrap();

    assert_eq!(one.ok(&["files", "add", "app.conf", &conf]), "file `app.conf` stored: 5 B\n");
    assert_eq!(one.ok(&["files", "add", "app.conf", &conf]), "file `app.conf` is unchanged\n");
    one.ok(&["files", "add", "site", folder]);
    let script =
        "#!/bin/sh\ncat etc/app.conf; echo; cat site/a/b.html; echo; stat -c %a etc/app.conf; exec sleep 600\n";
    let script = cluster.file("web.sh", script);
    let mounts = "mounts:\n- {path: etc/app.conf, source: {objectStore: app.conf}}\n- {path: site, source: {objectStore: site}}\n";
    let spec =
        cluster.file("web.yaml", format!("name: web\ntag: v1\nnodes: [{{name: n2}}]\nonChange: restart\n{mounts}"));
    eventually("the files to be known", || two.ok(&["files", "list"]).contains("site").then_some(()));
    two.ok(&["deploy", "--config", &spec, &script, "--wait"]);
    for wanted in ["first", "<b>", "555"] {
        says(one, "web", wanted);
    }
    let files = two.json(&["files", "list"]);
    assert_eq!((&files[0]["name"], &files[0]["used_by"]), (&json!("app.conf"), &json!(["web"])));

    // New content is rolled out automatically.
    let conf = cluster.file("app.conf", "second");
    one.ok(&["files", "add", "app.conf", &conf]);
    says(one, "web", "second");

    // Any node returns the complete content.
    assert_eq!(two.ok(&["files", "get", "app.conf", "-"]), "second");
    let back = Path::new(&conf).with_file_name("back");
    two.ok(&["files", "get", "site", back.to_str().unwrap()]);
    assert_eq!(fs::read_to_string(back.join("a/b.html")).unwrap(), "<b>");

    two.run(&["files", "delete", "site", "-y"]).refused(1, &["`web`", "--force"]);
    two.ok(&["files", "delete", "site", "-y", "--force"]);
    assert_eq!(two.run(&["files", "delete", "site", "-y"]).done(), "");
    two.run(&["files", "get", "site"]).refused(1, &["no shared file `site`"]);
    two.run(&["files", "add", "a/b", &conf]).refused(1, &["`a/b`"]);
    two.run(&["files", "add", "x", "/no/such"]).refused(1, &["`/no/such` does not exist"]);
}

#[test]
fn a_program_and_its_configuration_are_one_command() {
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    let conf = cluster.file("web.conf", "one");
    let script = cluster.file("web.sh", "#!/bin/sh\ncat web.conf etc/other; exec sleep 600\n");
    let other = format!("{conf}:etc/other");
    let words = |files: &[&str]| {
        let files = files.iter().flat_map(|file| ["--file".to_owned(), (*file).to_owned()]);
        let words = ["deploy", "--name", "web", "--tag", "v1", &script, "--wait"].map(str::to_owned);
        words.into_iter().chain(files).collect::<Vec<_>>()
    };
    let dry = node.ok(&[words(&[&conf]), vec!["--dry-run".to_owned()]].concat());
    assert!(dry.contains("nothing was changed") && node.json(&["files", "list"]) == json!([]), "{dry}");
    node.run(&words(&[&conf, &conf])).refused(2, &["`web.conf` is already mounted"]);
    node.ok(&words(&[&conf]));
    assert_eq!(node.ok(&words(&[&conf])), "service `web` is unchanged: revision 1, 1 of 1 instances ready\n");
    assert_eq!(node.json(&["files", "list"])[0]["name"], "web.web.conf");
    let conf = cluster.file("web.conf", "two");
    node.ok(&words(&[&conf]));
    says(node, "web", "two");
    let work_dir = node.layout.instances().join("web-0");
    assert!(work_dir.join("web.conf").is_file());
    // Moving the mount removes the old path and the stored file automatically.
    node.ok(&words(&[&other]));
    assert!(work_dir.join("etc/other").is_file() && !work_dir.join("web.conf").exists());
    assert_eq!(node.json(&["files", "list"])[0]["name"], "web.etc.other");
    node.ok(&["service", "delete", "web", "-y"]);
    assert_eq!(node.json(&["files", "list"]), json!([]));
}

#[test]
fn a_file_is_mounted_over_the_hosts_own() {
    if !is_root() {
        return skip("a_file_is_mounted_over_the_hosts_own", "only root may mount");
    }
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    let hosts = cluster.file("hosts.conf", "the host's");
    let conf = cluster.file("mine", "mine");
    node.ok(&["files", "add", "mine", &conf]);
    let script = cluster.file(
        "web.sh",
        format!("#!/bin/sh\ncat {hosts}; echo; echo x 2>/dev/null >{hosts} || echo closed; exec sleep 600\n"),
    );
    let spec = |target: &str| {
        let mount = format!("{{path: {target}, source: {{objectStore: mine}}, mode: '0440', owner: nobody}}");
        cluster.file("web.yaml", format!("name: web\ntag: v1\nmounts: [{mount}]\n"))
    };
    node.ok(&["deploy", "--config", &spec(&hosts), &script, "--wait"]);
    says(node, "web", "mine");
    says(node, "web", "closed");
    assert_eq!(fs::read_to_string(&hosts).unwrap(), "the host's");
    node.run(&["deploy", "--config", &spec("/no/such/file"), &script, "--dry-run"])
        .refused(1, &["the path does not exist on this host"]);
}

#[test]
fn a_running_program_is_given_new_files_and_told() {
    let cluster = Cluster::start(2);
    let (node, other) = (&cluster[0], &cluster[1]);
    let hosts = cluster.file("hosts.conf", "the host's");
    let add = |content: &str| {
        let (conf, folder) = (cluster.file("conf", content), cluster.file("site/page", content));
        node.ok(&["files", "add", "conf", &conf]);
        node.ok(&["files", "add", "site", Path::new(&folder).parent().unwrap().to_str().unwrap()]);
    };
    add("one");
    node.feed(&["secret", "set", "token"], "first-token").done();
    // Only root can mount files and keep secrets in memory.
    let (mounts, files) = match is_root() {
        true => {
            let mounts = format!(
                ", {{path: {hosts}, source: {{objectStore: conf}}}}, {{path: token, source: {{secret: token}}}}"
            );
            (mounts, format!("conf site/page {hosts} token"))
        }
        false => (String::new(), "conf site/page".to_owned()),
    };
    // Secrets are redacted from the output, even in hexadecimal, so print only a prefix.
    let show = format!("for file in {files}; do printf '%s ' \"$(cut -c1-5 $file)\"; done; echo");
    // The trap only sets a flag: a second signal can arrive while the files are being printed.
    let script = format!(
        "#!/bin/sh\ntrap 'changed=1' HUP\nchanged=1\nwhile :; do\n[ -z \"$changed\" ] || {{ changed=; {show}; }}\nsleep 0.1\ndone\n"
    );
    let script = cluster.file("web.sh", script);
    let spec = format!(
        "name: web\ntag: v1\nreplicas: 2\nonChange: signal:HUP\nmounts: [{{path: conf, source: {{objectStore: conf}}}}, {{path: site, source: {{objectStore: site}}}}{mounts}]\n"
    );
    let spec = cluster.file("web.yaml", spec);
    eventually("the files to be known", || other.ok(&["files", "list"]).contains("site").then_some(()));
    node.ok(&["deploy", "--config", &spec, &script, "--wait"]);
    let shown = |content: &str, token: &str| match is_root() {
        true => format!("{content} {content} {content} {token} "),
        false => format!("{content} {content} "),
    };
    let counted = |wanted: &str, count: usize| {
        eventually(&format!("{count} times `{wanted}`"), || {
            let lines = node.messages(&["--app", "web"]);
            (lines.iter().filter(|line| *line == wanted).count() >= count).then_some(())
        });
    };
    counted(&shown("one", "first"), 2);
    let runs = || node.instances("web").into_iter().map(|one| one.run).collect::<Vec<_>>();
    let before = runs();
    add("two");
    node.feed(&["secret", "set", "token"], "second-token").done();
    counted(&shown("two", "secon"), 2);
    let told = node.messages(&["--app", "web"]).len();
    other.ok(&["service", "reload", "web"]);
    eventually("both to be signalled again", || (node.messages(&["--app", "web"]).len() >= told + 2).then_some(()));
    assert_eq!(runs(), before, "nothing was restarted");
    assert_eq!(fs::read_to_string(&hosts).unwrap(), "the host's");
}

#[test]
fn a_large_file_is_whole_whichever_process_is_killed() {
    let mut cluster = Cluster::start(2);
    let content = program_of(96 * MIB, 1);
    let (large, empty) = (cluster.file("large", &content), cluster.file("empty", ""));

    // Kill the node that receives the upload. The command resumes when the node is back.
    let mut upload = cluster[0].command(&["files", "add", "large", &large]);
    let upload = upload.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    receives_some(&cluster[0]);
    cluster.named("n1").crash();
    cluster.named("n1").launch(&["start", "--upload-limit", "32MiB/s"]);
    let upload = upload.wait_with_output().unwrap();
    let told = String::from_utf8_lossy(&upload.stderr);
    assert!(
        upload.status.success() && told.contains("was interrupted") && told.contains("the node has the rest"),
        "{told}"
    );
    cluster[0].ok(&["files", "add", "empty", &empty]);

    // Kill the other node while it fetches the file, and again while it places the file.
    let script = "#!/bin/sh\ncksum <large\nwc -c <empty\nexec sleep 600\n";
    let script = cluster.file("web.sh", script);
    let mount = |name: &str| format!("{{path: {name}, source: {{objectStore: {name}}}}}");
    let spec = format!("name: web\ntag: v1\nnodes: [{{name: n2}}]\nmounts: [{}, {}]\n", mount("large"), mount("empty"));
    cluster[0].ok(&["deploy", "--config", &cluster.file("web.yaml", spec), &script]);
    receives_some(&cluster[1]);
    cluster.named("n2").crash();
    cluster.named("n2").start();
    let placed = cluster[1].layout.instances().join("web-0/large");
    eventually("it to be placed", || placed.exists().then_some(()));
    cluster.named("n2").crash();
    cluster.named("n2").start();
    let sum = std::process::Command::new("cksum").stdin(fs::File::open(&large).unwrap()).output().unwrap();
    says(&cluster[0], "web", String::from_utf8(sum.stdout).unwrap().trim_end());
    says(&cluster[0], "web", "0");
}
