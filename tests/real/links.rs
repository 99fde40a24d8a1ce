//! Root follows no symbolic link that an instance has created.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, symlink};
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use narun_core::ids::{BlobHash, VolumeId, VolumeName};
use narun_core::plan::{GivenFile, GivenVolume, LaunchPlan};
use narun_core::time::Wall;
use narun_exec::logs::frame::Stream;

use crate::cluster::{Cluster, Node, eventually, program};
use crate::host::{self, Host, is_root};
use crate::skip::skip;

/// The number of starts during the swapping. Each has a chance of several percent to hit a race.
const STARTS: usize = 120;

/// Keeps exchanging directories with links to `sys.argv[1]`, atomically (renameat2(2), `RENAME_EXCHANGE`).
const SWAPPER: &str = r#"#!/usr/bin/env python3
import ctypes, itertools, os, sys
rename, here = ctypes.CDLL(None).renameat2, -100
spares = {name: b"" for name in (b"site", b"data/inner")}
os.mkdir("data/inner")
print("swapping", flush=True)
for number in itertools.count():
    for name, spare in spares.items():
        if not os.path.islink(name) and not os.path.islink(spare):
            spares[name] = name + b"-%d" % number
            os.symlink(sys.argv[1], spares[name])
        os.path.lexists(name) or rename(here, spare, here, name, 1)
    for _ in range(50):
        for name, spare in spares.items():
            rename(here, name, here, spare, 2)
"#;

/// Creates a directory that only root can access. It is outside `/tmp`, which some instances do not see.
fn closed_folder() -> (tempfile::TempDir, String) {
    let dir = tempfile::tempdir_in("/var/tmp").unwrap();
    let closed = dir.path().join("closed");
    DirBuilder::new().mode(0o700).create(&closed).unwrap();
    (dir, closed.display().to_string())
}

#[track_caller]
fn assert_untouched(closed: &str) {
    let found = fs::metadata(closed).unwrap();
    assert_eq!((found.uid(), found.mode() & 0o777, fs::read_dir(closed).unwrap().count()), (0, 0o700, 0));
}

fn volume(host: &Host, plan: &LaunchPlan, name: &str, path: &str) -> GivenVolume {
    let id = VolumeId { instance: plan.instance.clone(), origin: 0, name: VolumeName::new(name).unwrap() };
    GivenVolume {
        folder: host.layout.volume(&id),
        id,
        path: path.to_owned(),
        len_max: None,
        must_exist: false,
        is_shared: false,
        is_read_only: false,
        subpath: None,
        upload: None,
        binds_when_written: false,
    }
}

/// Stores a shared directory with a subdirectory, to be placed at `site`.
fn site(host: &Host) -> GivenFile {
    let original = tempfile::tempdir().unwrap();
    fs::create_dir(original.path().join("pages")).unwrap();
    fs::write(original.path().join("pages/index"), "hello").unwrap();
    let archive = Command::new("tar").args(["-cf", "-", "pages"]).current_dir(&original).output().unwrap().stdout;
    let content = host.layout.root().join(BlobHash::of(&archive).to_string());
    fs::write(&content, archive).unwrap();
    let (path, at) = ("site".to_owned(), Wall(0));
    let (mode, owner, owner_ids, secret) = (None, None, None, None);
    GivenFile {
        is_read_only: false,
        path,
        content,
        is_folder: true,
        is_executable: false,
        mode,
        owner,
        owner_ids,
        at,
        secret,
    }
}

#[tokio::test]
async fn starts_beside_a_program_that_swaps_links_change_nothing_outside() {
    if !is_root() || program("python3").is_none() {
        return skip("starts_beside_a_program_that_swaps_links", "needs root and python3");
    }
    let (_dir, closed) = closed_folder();
    let mut host = Host::new();
    fs::set_permissions(host.layout.root(), fs::Permissions::from_mode(0o711)).unwrap();
    let mut node = host.node().await;
    let site = site(&host);
    let binary = host.file("swapper", SWAPPER);
    let mut swapper = host.plan("web", binary);
    (swapper.confinement.user, swapper.args) = (Some("nobody".to_owned()), vec![closed.clone()]);
    swapper.files = vec![site.clone()];
    swapper.volumes = vec![volume(&host, &swapper, "data", "data")];
    let pid = node.launch(&swapper).await;
    host::eventually("the swapping to start", || (host.text(&swapper, Stream::Stdout) == ["swapping"]).then_some(()))
        .await;
    // As in an update that starts the new instance first, both use the same working directory and volume.
    let (began, mut starts, mut successes) = (Instant::now(), 0, 0);
    while starts < STARTS || successes == 0 {
        let mut plan = host.plan("web", "/bin/true");
        plan.confinement = swapper.confinement.clone();
        plan.confinement.namespaces.mount = true;
        plan.files = vec![site.clone()];
        plan.volumes = vec![volume(&host, &plan, "data", "/tmp/v"), volume(&host, &plan, "more", "/tmp/v/inner/more")];
        let outcome = node.try_run(&plan).await;
        successes += usize::from(outcome.is_ok());
        starts += 1;
        assert_untouched(&closed);
        assert!(began.elapsed() < host::wait_max(), "{successes} of {starts} starts succeeded; the last: {outcome:?}");
    }
    assert!(host::lives(pid), "{:?}", host.text(&swapper, Stream::Stderr));
    host::kill(pid);
    node.exit(&swapper).await;
}

/// Deploys a shell script that runs as `nobody`.
fn deploy(node: &Node, name: &str, script: &str, fields: &str, options: &[&str]) -> crate::cluster::Answer {
    let args = serde_json::json!(["-c", script]);
    let spec = format!("name: {name}\ntag: v1\nuser: nobody\ncommand: /bin/sh\nargs: {args}\n{fields}\n");
    node.feed(&[&["deploy", "--config", "-"], options].concat(), &spec)
}

fn prints(node: &Node, service: &str, wanted: &str) {
    eventually(&format!("`{service}` to print `{wanted}`"), || {
        node.messages(&["--app", service]).iter().any(|line| line == wanted).then_some(())
    });
}

#[test]
fn a_new_value_reaches_only_the_file_of_its_secret() {
    if !is_root() {
        return skip("a_new_value_reaches_only_the_file_of_its_secret", "only root may mount");
    }
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    node.feed(&["secret", "set", "key"], "first-value").done();
    let fields = "onChange: signal:HUP\nnamespaces: [mount, pid]\nmounts:\n\
                  - {path: a/key, source: {secret: key}, owner: root}\n- {path: b/key, source: {secret: key}}";
    for (name, change) in [("linked", "mv a c; ln -s b a"), ("renamed", "mv a c; mv b a; mv c b"), ("plain", ":")] {
        let script = format!("trap 'cut -c1-5 b/key; echo' HUP; {change}; echo ready; while :; do sleep 0.1; done");
        deploy(node, name, &script, fields, &["--wait"]).done();
        prints(node, name, "ready");
    }
    node.feed(&["secret", "set", "key"], "second-value").done();
    prints(node, "plain", "secon");
    eventually("both refreshes to be refused", || {
        let status = node.ok(&["status"]);
        (status.contains("/a` is not followed") && status.contains("no longer mounted at this path")).then_some(())
    });
}

#[test]
fn mount_points_follow_links_of_the_host_but_not_of_the_program() {
    if !is_root() {
        return skip("mount_points_follow_links_of_the_host_but_not_of_the_program", "only root may mount");
    }
    let (_dir, closed) = closed_folder();
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    let file = cluster.file("folder/file", "shared\n");
    node.ok(&["files", "add", "file", &file]);
    node.ok(&["files", "add", "folder", Path::new(&file).parent().unwrap().to_str().unwrap()]);
    let mount =
        |path: &str, name: &str| format!("\n- {{path: '{path}', source: {{objectStore: {name}}}, mode: '0777'}}");

    let private = format!("namespaces: [mount]\nmounts:{}", mount("/tmp/f", "folder"));
    let script = format!("ln -sn {closed} /tmp/f/link; echo planted; exec sleep 600");
    deploy(node, "web", &script, &private, &["--wait"]).done();
    prints(node, "web", "planted");
    let nested = private + &mount("/tmp/f/link/made/by-root", "file");
    deploy(node, "web", &script, &nested, &["--wait"]).refused(1, &["`/tmp/f/link` is not followed"]);
    assert_untouched(&closed);

    for path in [Path::new("/proc"), Path::new("/proc/1"), node.data_dir(), &node.layout.executables()] {
        let fields = format!("mounts:{}", mount(path.to_str().unwrap(), "folder"));
        deploy(node, "over", "true", &fields, &["--dry-run"]).refused(1, &["the mount would cover"]);
    }

    let of_host = cluster.file("of-host", "the host's\n");
    let link = format!("{of_host}-link");
    symlink(&of_host, &link).unwrap();
    let fields = format!("mounts:{}{}", mount(&link, "file"), mount("/proc/cpuinfo", "file"));
    deploy(node, "reader", &format!("cat {of_host} /proc/cpuinfo | xargs; exec sleep 600"), &fields, &[]).done();
    prints(node, "reader", "shared shared");
}

#[test]
fn a_link_in_a_volume_does_not_widen_a_landlock_rule() {
    if !is_root() {
        return skip("a_link_in_a_volume_does_not_widen_a_landlock_rule", "only root may mount");
    }
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    let volume = "namespaces: [mount]\nvolumes: [{name: data, path: /tmp/v}]";
    deploy(node, "web", "ln -sn / /tmp/v/bin; echo planted; exec sleep 600", volume, &["--wait"]).done();
    prints(node, "web", "planted");
    let paths = "[{path: /tmp/v/bin, modes: rx}, {path: /usr/bin, modes: rx}]";
    let confined =
        format!("{volume}\nenforce: best-effort\nmode: landlock\nlandlock: {{shared: true, paths: {paths}}}");
    deploy(node, "web", "exec sleep 600", &confined, &["--wait"]).done();
    let info = node.ok(&["service", "info", "web"]);
    assert!(info.contains("`/tmp/v/bin`: it resolves outside the mount"), "{info}");
}
