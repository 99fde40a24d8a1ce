//! How container images get into a cluster and through it: registries, archives, logins, and the image store.

use std::fs::{self, File};
use std::path::Path;

use serde_json::{Value, json};

use narun_core::layout::Layout;

use super::fixture::{ARCH, Layer, Registry, TestImage, descriptor, digest, gzip, tool};
use super::mock_registry::MockRegistry;
use crate::cluster::{Cluster, Node, eventually, program, text};
use crate::host::is_root;
use crate::rights::{client, words};
use crate::skip::skip;

/// A name that no test stores in a registry. A mistake can send a request only to a closed port on loopback.
const LOCAL: &str = "localhost:1/app";

/// An image that prints `version` and then sleeps. `None` after a skip.
fn version(version: &str) -> Option<TestImage> {
    if !is_root() {
        skip("container images", "the tests run them as root");
        return None;
    }
    let command = json!({ "Cmd": ["sh", "-c", "cat /version; exec sleep 3600"] });
    Some(TestImage::busybox()?.layer(Layer::default().file("version", 0o644, format!("{version}\n"))).config(command))
}

/// An image that cannot run, for tests that only store it.
fn tiny(content: &str) -> TestImage {
    let layer = Layer::default().file("content", 0o644, content).tar();
    TestImage { layers: vec![layer], config: json!({ "Cmd": ["/content"] }), arch: ARCH }
}

fn spec(cluster: &Cluster, image: &str, fields: &str) -> String {
    cluster.file("web.yaml", format!("{{name: web, image: '{image}', network: host, stopSignal: KILL, {fields}}}"))
}

fn prints(node: &Node, service: &str, line: &str, count: usize) {
    eventually(&format!("`{service}` to print `{line}`"), || {
        (node.ok(&["logs", service]).lines().filter(|printed| printed.ends_with(line)).count() >= count).then_some(())
    });
}

/// The container images in `narun image list`.
fn listed(node: &Node) -> Vec<Value> {
    let all = node.json(&["image", "list"]);
    all.as_array().unwrap().iter().filter(|row| text(&row["object_name"]).starts_with("docker://")).cloned().collect()
}

#[test]
fn one_node_pulls_once_and_the_revision_pins_the_digest() {
    let (Some(first), Some(second), Some(registry)) = (version("one"), version("two"), Registry::start(false)) else {
        return;
    };
    let (cluster, image) = (Cluster::start(3), registry.push(&first, "app:1", &[]));
    let deploy = |node: usize, fields: &str, options: &[&str]| {
        let file = spec(&cluster, &image, &format!("nodes: [{{name: all}}], {fields}"));
        cluster[node].json(&[&["deploy", "--config", &file, "--wait"], options].concat())
    };
    let digest_of = |deployed: &Value| text(&deployed["images"][0]["container"]["digest"]);
    let pinned = digest_of(&deploy(0, "", &[]));
    prints(&cluster[0], "web", "one", 3);
    assert_eq!(pinned, digest(&first.manifest().0));

    registry.push(&second, "app:1", &[]);
    assert_eq!(digest_of(&deploy(1, "env: [A=b]", &[])), pinned, "a change of a setting keeps the image");
    assert_ne!(digest_of(&deploy(2, "env: [A=b]", &["--pull"])), pinned);
    prints(&cluster[0], "web", "two", 3);
    assert_eq!(registry.downloads(&gzip(&first.layers[0])), 1, "the shared layer");

    drop(registry);
    cluster[1].ok(&["service", "rollback", "web", "--wait"]);
    assert_eq!(digest_of(&deploy(1, "env: [A=c]", &[])), pinned, "a change after a rollback");
    let file = spec(&cluster, &image, "");
    cluster[0].run(&["deploy", "--config", &file, "--pull"]).refused(1, &["cannot pull", "cannot reach the registry"]);
    cluster[0].running("web", 3);

    // The service's deployer must not choose the image of a job or a workflow with the same name.
    let step = format!("docker://{image}");
    cluster[0].run(&["job", "run", "--name", "web", "--image", &step, "--", "true"]).refused(125, &["cannot pull"]);
    let file = cluster.file("steps.yaml", format!("{{name: web, steps: [{{image: '{step}', run: id}}]}}"));
    cluster[0].run(&["workflow", "deploy", &file]).refused(1, &["cannot pull"]);
}

#[test]
fn a_login_is_a_secret_that_only_some_tokens_may_use() {
    let Some(registry) = Registry::start(true) else { return };
    let mut cluster = Cluster::start(1);
    let url = cluster[0].answer_at("127.0.0.1:0");
    let node = &cluster[0];
    let image = registry.push(&tiny("private"), "team/app:1", &["--dest-compress-format=zstd"]);
    let login = |password: &str, options: &[&str]| {
        let words = [&["registry", "login", &registry.address, "-u", Registry::ACCOUNT.0], options].concat();
        node.feed(&words, &format!("{password}\r\n")).done();
    };
    node.run(&["image", "pull", &image]).refused(1, &["requires a login", "narun registry login"]);
    login("wrong", &[]);
    node.run(&["image", "pull", &image]).refused(1, &["rejected the stored login"]);
    login(Registry::ACCOUNT.1, &[]);
    assert_eq!(node.json(&words("registry list"))[0]["login"], "user ann");
    node.run(&["image", "pull", &image.replace("app:1", "app:2")]).refused(1, &["does not have this image"]);

    let ci = client(node, &url, "--for ci --role operate --run-as 1000 --scope shop*");
    let workflow = format!("{{name: shop-ci, steps: [{{image: 'docker://{image}', user: '1000', run: 'true'}}]}}");
    let deploy = ["workflow", "deploy", &cluster.file("ci.yaml", workflow)];
    ci.run(&deploy).refused(1, &["requires a login", "the stored login was not used"]);
    login(Registry::ACCOUNT.1, &["--for", "shop"]);
    ci.ok(&deploy);
    ci.run(&["image", "pull", &image]).refused(1, &["requires the role `admin`"]);
    let archive = cluster.file("app.tar", tiny("other").docker_archive(&image));
    ci.run(&["image", "load", &archive]).refused(1, &["requires the role `admin`", "--temporary"]);
    assert!(ci.ok(&["image", "load", "--temporary", &archive]).contains(&format!("{image}@sha256:")));
    let idle = client(node, &url, "--for idle --role operate");
    idle.run(&["deploy", "--name", "web", "--image", &image]).refused(1, &["may not run programs"]);

    node.ok(&["registry", "logout", &registry.address]);
    node.run(&["image", "pull", &image]).refused(1, &["requires a login"]);
    let seen = [node.log(), node.ok(&["audit"]), node.ok(&["events"])].concat();
    assert!(seen.contains("pull-image") && !seen.contains(Registry::ACCOUNT.1));
}

#[test]
fn tokens_redirects_limits_and_indexes_work_as_on_public_registries() {
    let (registry, cluster) = (MockRegistry::start(), Cluster::start(1));
    let (node, name) = (&cluster[0], |tag: &str| format!("{}/app{tag}", registry.address));
    let entry = |manifest: &[u8], os: &str, arch: &str| {
        let mut entry = descriptor("manifest.v1+json", manifest);
        entry["platform"] = json!({ "os": os, "architecture": arch });
        entry
    };
    let (own, blobs) = registry.state().add("own", &tiny("own"));
    let (foreign, _) = registry.state().add("foreign", &TestImage { arch: "s390x", ..tiny("foreign") });
    let entries =
        [entry(b"absent", "unknown", "unknown"), entry(&foreign, "linux", "s390x"), entry(&own, "linux", ARCH)];
    let index = json!({ "schemaVersion": 2, "manifests": entries }).to_string().into_bytes();
    let mut state = registry.state();
    state.add_manifest("1", index.clone());
    (state.account, state.limited, state.cut) = (Some("Basic YW5uOndvcmQ=".to_owned()), 2, 1);
    drop(state);

    node.run(&["image", "pull", &name(":1")]).refused(1, &["requires a login"]);
    node.feed(&["registry", "login", &registry.address, "-u", "ann"], "word").done();
    let pulled = node.json(&["image", "pull", &name(":1")]);
    assert_eq!((text(&pulled["digest"]), &pulled["platforms"]), (digest(&index), &json!([format!("linux/{ARCH}")])));
    node.ok(&["image", "pull", &name(&format!("@{}", digest(&index)))]);
    let expected = [&blobs[0], &blobs[0], &blobs[1]].map(|blob| (digest(blob), None));
    assert_eq!(
        registry.state().downloads,
        expected,
        "one retry, no second pull, and no credentials for the other host"
    );

    node.run(&["image", "pull", &name(":foreign")]).refused(1, &["is for linux/s390x, but the nodes are linux/"]);
    let (_, blobs) = registry.state().add("forged", &tiny("right"));
    registry.state().content.insert(digest(&blobs[1]), gzip(&tiny("wrong").layers[0]));
    node.run(&["image", "pull", &name(":forged")]).refused(1, &["wrong digest", &digest(&blobs[1])]);
    let (manifest, blobs) = registry.state().add("other", &tiny("other"));
    let own: Value = serde_json::from_slice(&own).unwrap();
    let (own_layer, own_config) = (&own["layers"][0], &own["config"]);
    let mixed = json!({ "schemaVersion": 2, "config": descriptor("config.v1+json", &blobs[0]), "layers": [own_layer] });
    registry.state().add_manifest("mixed", mixed.to_string().into());
    node.run(&["image", "pull", &name(":mixed")]).refused(1, &["wrong digest: the content of a layer"]);
    let swapped = json!({ "schemaVersion": 2, "config": own_config, "layers": [own_layer] }).to_string();
    registry.state().content.insert(digest(&manifest), swapped.into());
    node.run(&["image", "pull", &name(":other")]).refused(1, &["wrong digest"]);
    registry.state().limited = u32::MAX;
    node.run(&["image", "pull", &name(":1")]).refused(1, &["the rate limit of"]);
    assert_eq!(listed(node).len(), 2);
}

#[test]
fn a_pull_outlasts_temporary_failures_and_downloads_nothing_twice() {
    let (registry, cluster) = (MockRegistry::start(), Cluster::start(1));
    for (tag, ranges) in [("ranges", Some(Vec::new())), ("whole", None)] {
        let content: String = (0..2_000).map(|number| digest(format!("{tag}{number}").as_bytes())).collect();
        let mut state = registry.state();
        let (manifest, blobs) = state.add("own", &tiny(&content));
        let mut labelled = descriptor("manifest.v1+json", b"absent");
        labelled["artifactType"] = json!("application/spdx+json");
        let signature = json!({ "config": { "mediaType": "application/vnd.oci.empty.v1+json" } }).to_string();
        state.add_manifest("signature", signature.clone().into());
        let entries =
            [labelled, descriptor("manifest.v1+json", signature.as_bytes()), descriptor("manifest.v1+json", &manifest)];
        state.add_manifest(tag, json!({ "manifests": entries }).to_string().into());
        // Each response has half of the rest, so only ranges get past four cuts.
        (state.cut, state.cut_from) = (if ranges.is_some() { 4 } else { 2 }, 10_000);
        (state.unavailable, state.limited, state.retry_after, state.expires_tokens, state.ranges) =
            (1, 1, 1, true, ranges);
        drop(state);

        cluster[0].ok(&["image", "pull", &format!("{}/app:{tag}", registry.address)]);
        if let Some(ranges) = &registry.state().ranges {
            assert!(ranges.len() == 4 && ranges.is_sorted() && ranges[0] == blobs[1].len() / 2, "{ranges:?}");
        }
    }
}

#[test]
fn an_endless_response_or_a_long_rate_limit_ends_a_pull() {
    let (registry, cluster) = (MockRegistry::start(), Cluster::start(1));
    let pull = || cluster[0].run(&["image", "pull", &format!("{}/app:1", registry.address)]);
    registry.state().add("1", &tiny("one"));
    for (path, reason) in [("/manifests/", "larger than"), ("/blobs/", "status 400"), ("/token", "requires a login")] {
        registry.state().endless = Some(path);
        pull().refused(1, &[reason]);
    }
    let mut state = registry.state();
    (state.endless, state.limited, state.retry_after) = (None, 2, 21_600);
    drop(state);
    pull().refused(1, &["the rate limit of", "in 360 minutes"]);
    assert_eq!(registry.state().limited, 1);
}

#[test]
fn a_mirror_comes_first_and_gets_only_its_own_login() {
    let ([origin, mirror], cluster) = ([(); 2].map(|()| MockRegistry::start()), Cluster::start(1));
    let (node, name) = (&cluster[0], |tag: &str| format!("{}/app:{tag}", origin.address));
    origin.state().add("origin", &tiny("origin"));
    mirror.state().add("mirror", &tiny("mirror"));
    mirror.state().account = Some("Basic YW5uOndvcmQ=".to_owned());
    node.feed(&["registry", "login", &origin.address, "-u", "ann"], "word").done();
    node.ok(&["settings", "set", "images.mirrors", &format!("{}={}/cache", origin.address, mirror.address)]);

    let denied = format!("`{}` requires a login", mirror.address);
    node.run(&["image", "pull", &name("mirror")]).refused(1, &["does not have this image", &denied]);
    node.feed(&["registry", "login", &mirror.address, "-u", "ann"], "word").done();
    assert_eq!(node.json(&["image", "pull", &name("mirror")])["image"], name("mirror"));
    assert_eq!(origin.state().downloads, []);
    node.ok(&["image", "pull", &name("origin")]);
}

#[test]
fn the_archives_of_other_tools_yield_the_same_layers() {
    if let Some(missing) = ["skopeo", "buildah"].into_iter().find(|name| program(name).is_none()) {
        return skip("archives", &format!("{missing} is not installed"));
    }
    let Some(image) = version("one") else { return };
    let cluster = Cluster::start(1);
    let (node, at) = (&cluster[0], |name: &str| cluster.dir().join(name).display().to_string());
    let image = image.layer(Layer::default());
    image.oci_layout(&cluster.dir().join("layout"), "it");
    let from = format!("oci:{}:it", at("layout"));
    for (to, options) in [
        (format!("docker-archive:{}:{LOCAL}:docker", at("docker")), &[][..]),
        (format!("oci-archive:{}:{LOCAL}:oci", at("oci")), &["--dest-compress-format=zstd"]),
    ] {
        tool("skopeo", &[&["copy", "--insecure-policy"], options, &[&from, &to]].concat());
    }
    let storage = ["--root", &at("root"), "--runroot", &at("run"), "--storage-driver", "vfs"];
    let id = tool("buildah", &[&storage[..], &["pull", "-q", &format!("docker-archive:{}", at("docker"))]].concat());
    let to = format!("docker-archive:{}:{LOCAL}:buildah", at("buildah"));
    tool("buildah", &[&storage[..], &["push", "-q", id.trim(), &to]].concat());
    for name in ["docker", "oci", "buildah"] {
        assert_eq!(node.json(&["image", "load", &at(name)])[0]["image"], format!("{LOCAL}:{name}"));
    }
    let packed = cluster.file("packed", gzip(&image.docker_archive("unused")));
    let mut piped = node.command(&["image", "load", "--name", &format!("{LOCAL}:piped")]);
    assert!(piped.stdin(File::open(packed).unwrap()).output().unwrap().status.success());
    assert_eq!(listed(node).len(), 4);
    assert_eq!(node.json(&words("image list --all")).as_array().unwrap().len(), image.layers.len() + 1);

    let whole = fs::read(at("oci")).unwrap();
    node.run(&["image", "load", &cluster.file("cut", &whole[..whole.len() / 2])]).refused(1, &["truncated"]);
    node.run(&["image", "load", &cluster.file("exported", &image.layers[0])]).refused(1, &["docker save"]);
    node.run(&["image", "info", &format!("{LOCAL}:oci")]).refused(1, &["docker://NAME"]);
    node.run(&["job", "run", "--image", LOCAL]).refused(2, &["docker://NAME"]);
    assert_eq!(node.json(&["image", "info", &format!("docker://{LOCAL}:oci")]).as_array().unwrap().len(), 4);
    node.ok(&["image", "delete", &format!("docker://{LOCAL}:oci")]);
    node.ok(&words("image gc --keep 0 -y"));
    assert_eq!(listed(node).iter().map(|row| text(&row["tag"])).collect::<Vec<_>>(), ["piped"]);
}

#[test]
fn jobs_steps_builds_and_api_deploys_get_their_images() {
    let (Some(image), Some(registry)) = (version("one"), Registry::start(false)) else { return };
    let (cluster, name) = (Cluster::start(1), registry.push(&image, "app:1", &[]));
    let node = &cluster[0];
    let job = cluster.file("job.yaml", "{network: host}");
    assert_eq!(
        node.ok(&["job", "run", "--config", &job, "--image", &format!("docker://{name}"), "--", "cat", "/version"]),
        "one\n"
    );

    let step = format!("{{image: 'docker://{name}', network: host, run: 'test $(cat /version) = one'}}");
    let service = format!("{{name: by-step, image: \"{name}\", network: host, stopSignal: KILL}}");
    let steps = format!("{step}, {{run: 'echo ''{service}'' >web.yaml'}}, {{deploy: {{config: web.yaml}}}}");
    node.ok(&["workflow", "deploy", &cluster.file("ci.yaml", format!("{{name: ci, workspace: w, steps: [{steps}]}}"))]);
    node.ok(&words("workflow run ci --wait"));
    prints(node, "by-step", "one", 1);

    let file = cluster.file("code/own", "own-");
    let fields =
        "build: 'cat own /version >built', preDeploy: [test, -f, /version], command: 'cat built; exec sleep 3600'";
    node.ok(&["deploy", "--config", &spec(&cluster, &name, fields), file.trim_end_matches("/own"), "--wait"]);
    prints(node, "web", "own-one", 1);

    if program("curl").is_some() {
        let spec = format!("{{name: by-api, tag: v1, image: '{name}', network: host, stopSignal: KILL}}");
        let (socket, body) = (node.data_dir().join("narun.sock"), json!({ "spec": spec, "images": [] }).to_string());
        tool("curl", &["-sSf", "--unix-socket", socket.to_str().unwrap(), "--json", &body, "http://narun/v1/services"]);
        prints(node, "by-api", "one", 1);
    }
    assert_eq!(registry.downloads(&gzip(&image.layers[0])), 1);

    drop(registry);
    let (export, other) = (cluster.dir().join("all.tar").display().to_string(), Cluster::start(1));
    node.ok(&["export", &export]);
    other[0].ok(&["import", &export, "-y"]);
    prints(&other[0], "web", "own-one", 1);
    other[0].ok(&words("workflow run ci --wait"));
}

#[test]
fn a_loaded_image_outlives_the_node_that_loaded_it() {
    let Some(image) = version("one") else { return };
    let mut cluster = Cluster::start(2);
    image.load(&cluster[1], LOCAL);
    cluster[1].ok(&["leave", "-y"]);
    cluster[1].ends();
    let backup = cluster.dir().join("backup").display().to_string();
    cluster[0].ok(&["backup", &backup]);
    assert!(fs::read_dir(Layout::new(Path::new(&backup)).binaries()).unwrap().count() > image.layers.len());
    cluster[0].crash();
    cluster[0].start();
    cluster[0].ok(&words("image gc"));
    cluster[0].ok(&["deploy", "--config", &spec(&cluster, LOCAL, ""), "--wait"]);
    prints(&cluster[0], "web", "one", 1);
}
