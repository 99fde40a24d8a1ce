//! Programs in container images: the root that they see, what they are given, and what they cannot reach.

use std::collections::BTreeMap;
use std::ffi::CString;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use serde_json::json;
use tar::EntryType;

use super::fixture::{Layer, TestImage, digest, tool};
use crate::cluster::{Answer, Cluster, Node, eventually, program};
use crate::host::{self, DelegatedGroup, is_root};
use crate::netns::Network;
use crate::skip::skip;

/// No registry listens there.
const IMAGE: &str = "localhost:1/app:1";

/// One node with an image. As root, the node has a network namespace of its own, in which it may create networks.
struct Site {
    cluster: Cluster,
    _network: Option<Network>,
}

impl Site {
    /// `None` after a skip.
    fn start(image: &TestImage) -> Option<Self> {
        if let Some(why) = is_root().then(Network::missing).flatten() {
            skip("container images", &why);
            return None;
        }
        if let Some(reason) = host::capacity().no_images {
            skip("container images", reason.text());
            return None;
        }
        let (mut cluster, network) = (Cluster::empty(), is_root().then(|| Network::star(1)));
        let mut node = cluster.host("n1");
        if let Some(network) = &network {
            node.put_on(network.namespace(0), "127.0.0.1:0".to_owned());
        }
        cluster.admit(node);
        image.load(&cluster[0], IMAGE);
        Some(Self { cluster, _network: network })
    }

    fn as_root(image: &TestImage) -> Option<Self> {
        if !is_root() {
            skip("owners in container images", "only root can have several");
            return None;
        }
        Self::start(image)
    }

    fn node(&self) -> &Node {
        &self.cluster[0]
    }

    fn deploy(&self, fields: &str, more: &[&str]) -> Answer {
        let spec = format!("name: web\ntag: v1\nimage: {IMAGE}\nstopGraceSeconds: 1\n{fields}\n");
        self.node().feed(&[&["deploy", "--config", "-", "--wait"], more].concat(), &spec)
    }

    /// Runs a script in the instance, and returns its output as one line.
    #[track_caller]
    fn inside(&self, script: &str) -> String {
        let output = self.node().ok(&["exec", "web-0", "--", "sh", "-ec", script]);
        output.split_whitespace().collect::<Vec<_>>().join(" ")
    }

    fn logs(&self, line: &str) {
        eventually(line, || self.node().ok(&["logs", "web"]).contains(line).then_some(()));
    }
}

fn owned(kind: EntryType, mode: u32, owner: u64) -> tar::Header {
    let mut header = Layer::header(kind, mode);
    header.set_uid(owner);
    header.set_gid(owner + 1);
    header
}

/// Adds a copy of busybox that has the file capability CHOWN.
fn with_capable_chown(layer: Layer) -> Layer {
    // `struct vfs_cap_data` of revision 2 with the effective flag.
    let capability = [&[1, 0, 0, 2, 1][..], &[0; 15]].concat();
    let records = [&b"57 SCHILY.xattr.security.capability="[..], &capability, b"\n"].concat();
    let busybox = fs::read(program("busybox").unwrap()).unwrap();
    layer.entry(Layer::header(EntryType::XHeader, 0o644), "pax", &records).file("opt/chown", 0o755, busybox)
}

/// Everything that an image defines about the files under `root`, except the times of directories.
fn tree(root: &Path, path: &Path, files: &mut BTreeMap<PathBuf, String>) {
    let provided = ["proc", "sys", "dev", ".narun", "etc/hosts", "etc/hostname", "etc/mtab", "etc/resolv.conf"];
    for entry in fs::read_dir(root.join(path)).unwrap().map(Result::unwrap) {
        let (path, whole) = (path.join(entry.file_name()), entry.path());
        if provided.iter().any(|provided| path == Path::new(provided)) {
            continue;
        }
        let (found, name) = (whole.symlink_metadata().unwrap(), CString::new(whole.as_os_str().as_bytes()).unwrap());
        let mut capability = [0_u8; 24];
        // SAFETY: the strings and the buffer outlive the call, and the size is correct.
        unsafe { libc::lgetxattr(name.as_ptr(), c"security.capability".as_ptr(), capability.as_mut_ptr().cast(), 24) };
        let content = found.is_file().then(|| digest(&fs::read(&whole).unwrap()));
        let (target, time) = (fs::read_link(&whole).ok(), (!found.is_dir()).then(|| found.mtime()));
        let (mode, owner) = (found.mode(), (found.uid(), found.gid()));
        files.insert(path.clone(), format!("{mode:o} {owner:?} {time:?} {content:?} {target:?} {capability:?}"));
        if found.is_dir() {
            tree(root, &path, files);
        }
    }
}

#[test]
fn the_root_is_the_tree_that_umoci_unpacks() {
    let Some(image) = TestImage::busybox() else { return };
    if program("umoci").is_none() {
        return skip("trees of images", "umoci is not installed");
    }
    let mut hard_link = owned(EntryType::Link, 0o6755, 70);
    hard_link.set_link_name("srv/setuid").unwrap();
    let lower = Layer::default()
        .entry(owned(EntryType::Directory, 0o2750, 70), "srv", &[])
        .entry(owned(EntryType::Regular, 0o6755, 70), "srv/setuid", b"program")
        .entry(owned(EntryType::Fifo, 0o620, 80), "srv/pipe", &[])
        .file(&format!("implicit/{}", "long".repeat(40)), 0o000, "closed")
        .file("opaque/deep/old", 0o644, "old")
        .file("gone/file", 0o644, "old")
        .file("becomes-file/file", 0o644, "old")
        .file("becomes-dir", 0o644, "old")
        .dir("usr/lib", 0o755)
        .symlink("lib", "/usr/lib");
    let upper = Layer::default()
        .entry(hard_link, "srv/again", &[])
        .dir("opaque/deep", 0o711)
        .file("opaque/deep/new", 0o644, "new")
        .file("opaque/.wh..wh..opq", 0, "")
        .file(".wh.gone", 0, "")
        .file("becomes-file", 0o600, "new")
        .dir("becomes-dir", 0o700)
        .file("lib/through-link", 0o644, "new");
    let image = image.layer(with_capable_chown(lower)).layer(upper);
    let Some(site) = Site::as_root(&image) else { return };
    site.deploy("init: true", &[]).done();

    let (layout, bundle) = (site.cluster.dir().join("layout"), site.cluster.dir().join("bundle"));
    image.oci_layout(&layout, "it");
    tool("umoci", &["unpack", "--image", &format!("{}:it", layout.display()), bundle.to_str().unwrap()]);
    let root = PathBuf::from(format!("/proc/{}/root", site.node().running("web", 1)[0].pid()));
    let [ours, theirs] = [root, bundle.join("rootfs")].map(|root| {
        let mut files = BTreeMap::new();
        tree(&root, Path::new(""), &mut files);
        files
    });
    assert_eq!(ours.keys().collect::<Vec<_>>(), theirs.keys().collect::<Vec<_>>());
    theirs.iter().for_each(|(path, file)| assert_eq!(&ours[path], file, "{}", path.display()));
    site.inside("test /srv/again -ef /srv/setuid");
}

#[test]
fn an_entrypoint_takes_its_volume_and_drops_root() {
    let Some(image) = TestImage::busybox() else { return };
    let entrypoint = "#!/bin/sh -e\nchown -R app /data\necho \"pid $$ of $(hostname) in $PWD: $1 $A $B $HOME\"\n\
        trap 'echo asked to quit; exit' QUIT\ntrap 'echo reloaded $(cat /run/secrets/key)' HUP\n\
        su app -c 'id -u >> /data/runs'\ntouch /ready\nwhile :; do sleep 600 & wait || :; done\n";
    let files = Layer::default().file("entry", 0o755, entrypoint).file("data/seed", 0o640, "seed\n");
    let image = image.layer(files.symlink("var/run", "/run").symlink("etc/resolv.conf", "/none")).config(json!({
        "Entrypoint": ["/entry"], "Cmd": ["serve"], "Env": ["PATH=/bin", "A=image", "B=image"],
        "WorkingDir": "/srv/new",
        "StopSignal": "SIGQUIT", "Healthcheck": {"Test": ["CMD-SHELL", "test -e /ready && touch /checked"]},
    }));
    let Some(site) = Site::as_root(&image) else { return };
    let (node, shared) = (site.node(), site.cluster.dir().join("shared"));
    node.feed(&["secret", "set", "key"], "first").done();
    node.ok(&["files", "add", "settings", &site.cluster.file("settings", "settings\n")]);
    let fields = format!(
        "env: [{{name: B, value: spec}}]\nvolumes: [{{name: data, path: /data}}]\nshmMB: 2\nshowSecrets: true\n\
         onChange: 'signal:HUP'\npreStart: [touch, /before]\ntmpfs: [{{path: /cache, sizeMB: 1}}]\n\
         mounts: [{{path: /var/run/secrets/key, source: {{secret: key}}}}, \
         {{path: /cache/conf, source: {{objectStore: settings}}}}]\n\
         hostMounts: [{{path: /host, source: {}}}]",
        shared.display()
    );
    site.deploy(&fields, &[]).done();
    site.logs("pid 1 of web-0 in /srv/new: serve image spec /root");
    let seen = "ls /before /checked; cat /data/seed /data/runs /cache/conf /etc/hostname /run/secrets/key";
    assert_eq!(site.inside(seen), "/before /checked seed 1000 settings web-0 first");
    assert_eq!(site.inside("df -k /dev/shm /cache | tail -n 2 | tr -s ' ' | cut -d ' ' -f 2"), "2048 1024");
    site.inside("echo out > /host/file; touch /scratch; rm /data/seed; ! touch /cache/conf");
    assert_eq!(fs::read_to_string(shared.join("file")).unwrap(), "out\n");
    let terminal = node.feed(&["exec", "-t", "web-0", "--", "sh", "-c", "test -t 1 && echo hello > /dev/tty"], "");
    assert!(terminal.done().contains("hello"));
    node.feed(&["secret", "set", "key"], "second").done();
    site.logs("reloaded second");

    node.ok(&["service", "restart", "web", "--wait"]);
    site.logs("asked to quit");
    assert_eq!(site.inside("test ! -e /scratch; ls /data; stat -c %U /data; cat /data/runs"), "runs app 1000 1000");
    node.ok(&["service", "stop", "web"]);
    let roots = node.data_dir().join("keeper.roots");
    eventually("the writable layers to be removed", || fs::read_dir(&roots).unwrap().next().is_none().then_some(()));
}

#[test]
fn root_in_an_image_cannot_reach_the_host() {
    let Some(image) = TestImage::busybox() else { return };
    let files = Layer::default().file("bin/own", 0o755, "#!/proc/self/exe --version\n").symlink("away", "/proc/sys");
    let Some(site) = Site::as_root(&image.layer(with_capable_chown(files))) else { return };
    site.deploy("init: true", &[]).done();
    let status = "grep -E '^(CapEff|CapBnd|NoNewPrivs|Seccomp):' /proc/self/status";
    assert_eq!(site.inside(status), "CapEff: 00000000a00425fb CapBnd: 00000000a00425fb NoNewPrivs: 0 Seccomp: 2");
    site.inside("for at in /proc/sys /sys; do grep -q \" $at [a-z]* ro,\" /proc/mounts; done");
    site.inside("test ! -f /proc/keys; ! mknod /null c 1 3");
    site.inside(&format!("test ! -e {} -a ! -e /proc/1/root/bin", site.node().data_dir().display()));
    let stdin = format!("/proc/{}/fd/0", site.node().running("web", 1)[0].pid());
    assert_ne!(fs::metadata(stdin).unwrap().dev(), fs::metadata("/dev/null").unwrap().dev());
    site.node().run(&["exec", "web-0", "--", "own"]).refused(125, &["permission denied"]);
    let capable = "touch /tmp/mine; /opt/chown 5 /tmp/mine || :; stat -c %u /tmp/mine";
    assert_eq!(site.inside(&format!("su app -c '{capable}'")), "5");
    site.deploy("tmpfs: [{path: /away}]", &[]).refused(1, &["links it to `/proc/sys`"]);
    site.deploy("user: nobody", &[]).refused(1, &["the image has no user `nobody`"]);

    site.inside("grep -q ' /proc ' /etc/mtab");
    site.deploy("noNewPrivileges: true", &[]).done();
    assert_eq!(site.inside(status), "CapEff: 00000000a00425fb CapBnd: 00000000a00425fb NoNewPrivs: 1 Seccomp: 2");
    assert_eq!(site.inside(&format!("su app -c '{capable}; id -u' | uniq | wc -l")), "1");

    // Nothing in the image raises the privileges of a user that the specification names.
    site.deploy("init: true\nuser: '1000'\nreadOnlyRoot: true\ntmpfs: [{path: /tmp}]", &[]).done();
    assert_eq!(site.inside(status), "CapEff: 0000000000000000 CapBnd: 00000000a00425fb NoNewPrivs: 1 Seccomp: 2");
    assert_eq!(site.inside(&format!("{capable}; id -G; echo $HOME")), "1000 1000 /home/app");
    site.inside("grep -q '^overlay / overlay ro,' /proc/mounts");
}

#[test]
fn an_image_of_buildah_runs() {
    let Some(base) = TestImage::busybox() else { return };
    if program("buildah").is_none() {
        return skip("images of buildah", "buildah is not installed");
    }
    let Some(site) = Site::as_root(&base) else { return };
    let at = |name: &str| site.cluster.dir().join(name).to_str().unwrap().to_owned();
    fs::create_dir(at("context")).unwrap();
    fs::write(at("context/base.tar"), &base.layers[0]).unwrap();
    let recipe = "FROM scratch\nADD base.tar /\nRUN mkdir -p /a/b && touch /a/b/old /gone\n\
        RUN rm -r /a /gone && mkdir /a && echo new > /a/new && ln /a/new /a/same && chown -R app /a\n\
        USER app\nWORKDIR /a\nCMD sleep 600\n";
    fs::write(at("context/Containerfile"), recipe).unwrap();
    let (storage, state) = (at("storage"), at("state"));
    let buildah = |words: &[&str]| {
        tool("buildah", &[&["--root", &storage, "--runroot", &state, "--storage-driver", "vfs"], words].concat())
    };
    buildah(&["bud", "--layers", "--pull-never", "--isolation", "chroot", "-t", "built", &at("context")]);
    buildah(&["push", "built", &format!("docker-archive:{}:{IMAGE}", at("image.tar"))]);
    site.node().ok(&["image", "load", &at("image.tar")]);
    site.deploy("init: true", &[]).done();
    assert_eq!(site.inside("test ! -e /gone -a new -ef same; whoami; ls; stat -c %U new"), "app new same app");
}

#[test]
fn memory_and_process_limits_apply_in_an_image() {
    let controllers = host::capacity().cgroup_controllers;
    if !["memory", "pids"].iter().all(|name| controllers.iter().any(|own| own == name)) {
        return skip("limits in container images", "the memory or the pids controller is missing");
    }
    let Some(site) = TestImage::busybox().and_then(|image| Site::as_root(&image)) else { return };
    let job = |limit: &str, script: &str| {
        let file = site.cluster.file("job.yaml", format!("image: {IMAGE}\n{limit}\n"));
        site.node().run(&["job", "run", "--config", &file, "--", "sh", "-c", script])
    };
    let greedy = job("memoryMB: 16", "head -c 100000000 /dev/zero | sort >/dev/null");
    assert_eq!(greedy.code, 137, "{greedy:?}");
    job("user: app", "cat /sys/fs/cgroup/cgroup.procs && grep -x 0::/ /proc/self/cgroup").done();
    let forking = job("pidsMax: 8", "for i in 1 2 3 4 5 6 7 8 9; do sleep 600 & done");
    assert!(forking.code != 0 && format!("{forking:?}").contains("can't fork"), "{forking:?}");
}

#[test]
fn down_keeps_the_volumes_of_images_unless_it_is_asked_to_delete_them() {
    let Some(site) = TestImage::busybox().and_then(|image| Site::start(&image)) else { return };
    let service = json!({ "image": IMAGE, "stop_signal": "SIGKILL", "volumes": ["data:/data"] });
    let project = json!({ "name": "shop", "services": { "db": service }, "volumes": { "data": {} } });
    let (node, file) = (site.node(), site.cluster.file("compose.yaml", project.to_string()));
    node.ok(&["up", &file]);
    node.ok(&["exec", "shop-db-0", "--", "touch", "/data/row"]);
    node.run(&["job", "run", "--image", "shop-db"]).refused(2, &["`shop-db` runs the container image `docker://"]);
    for (options, files) in [("-y", "row\n"), ("-yv", "")] {
        node.ok(&["down", "shop", options]);
        node.ok(&["up", &file]);
        assert_eq!(node.ok(&["exec", "shop-db-0", "--", "ls", "/data"]), files);
    }
}

/// The tests that also run without root.
mod any_user {
    use super::*;

    #[test]
    fn a_folder_is_built_and_runs_in_an_image() {
        let Some(image) = TestImage::busybox() else { return };
        let Some(site) = Site::start(&image.config(json!({"User": "app"}))) else { return };
        let folder = site.cluster.dir().join("app");
        fs::create_dir(&folder).unwrap();
        fs::write(folder.join("source"), "source").unwrap();
        site.node().feed(&["secret", "set", "key"], "value").done();
        let fields = "build: cat source /etc/group > built && touch $NARUN_BUILD_CACHE/used\ninit: true\n\
            command: echo $(whoami) $(head -n 1 built) $(wc -c < /key) $(ls /state/*) && exec sleep 600\n\
            preStart: [touch, /state/file]\npreDeploy: [test, -e, /bin/busybox]\n\
            volumes: [{name: state, path: /state}]\n\
            mounts: [{path: /key, source: {secret: key}}]\nhealth: {exec: {command: [test, -e, built]}}";
        site.deploy(fields, &[folder.to_str().unwrap()]).done();
        site.logs("app sourceroot:x:0: 5 /state/file");
        assert_eq!(site.inside("test $PWD = $NARUN_RELEASE; touch built || id -u"), "1000");

        // Other services may share a release, so nothing is created in it.
        site.deploy("command: sleep 600", &[folder.to_str().unwrap()]).done();
        let fields = format!("command: sleep 600\nworkingDirectory: {}/new", site.inside("echo $NARUN_RELEASE"));
        site.deploy(&fields, &[folder.to_str().unwrap()]).refused(1, &["cannot provide"]);
    }

    #[test]
    fn jobs_schedules_and_steps_run_in_an_image() {
        let Some(site) = TestImage::busybox().and_then(|image| Site::start(&image)) else { return };
        let (node, image) = (site.node(), format!("docker://{IMAGE}"));
        let job = node.run(&["job", "run", "--image", &image, "--", "sh", "-c", "readlink /bin/sh; exit 7"]);
        assert_eq!((job.code, job.stdout.as_str()), (7, "busybox\n"), "{job:?}");

        let cron = "runMode: cron\ncronSchedule: '* * * * * *'\ncommand: echo fired in $(readlink /bin/sh)";
        node.feed(&["deploy", "--config", "-"], &format!("name: web\ntag: v1\nimage: {IMAGE}\n{cron}")).done();
        site.logs("fired in busybox");

        // The image has no C library for the step runner.
        let steps = json!([
            {"name": "one", "image": image, "run": "echo shell=$(readlink /bin/sh) >> $NARUN_OUTPUTS"},
            {"name": "two", "image": image, "command": ["test", "${{ steps.one.outputs.shell }}", "=", "busybox"]},
        ]);
        let file = site.cluster.file("flow.yaml", json!({"name": "flow", "steps": steps}).to_string());
        node.ok(&["workflow", "deploy", &file]);
        node.ok(&["workflow", "run", "flow", "--wait"]);
    }
}

const ANY_USER: &str = "containers::running::any_user::";

#[test]
fn images_run_without_root_and_without_cgroups() {
    host::again_unprivileged(ANY_USER, "containers::running::any_user::a_folder_is_built_and_runs_in_an_image");
}

#[test]
fn images_run_without_root_in_a_delegated_cgroup() {
    let group = is_root().then(DelegatedGroup::new).flatten();
    let Some(mut again) = group.as_ref().and_then(|group| host::again_as_nobody(ANY_USER, Some(group.path()))) else {
        return skip("images in a delegated cgroup", "this needs root, cgroup v2 and unprivileged user namespaces");
    };
    let output = again.command.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
}
