//! Small container images around a static busybox, and a registry on loopback.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::process::{Child, Command};

use serde_json::{Value, json};
use tar::{EntryType, Header};
use tempfile::TempDir;

use crate::cluster::{Node, eventually, program};
use crate::skip::skip;

/// The commands that [`Layer::busybox`] provides in `/bin`.
const APPLETS: &str = "sh cat chmod chown cut date df echo env false find grep head hostname httpd id ip kill ln ls \
    mkdir mknod mount mv nc nslookup ps pwd readlink rm sed sleep sort stat su tail test touch tr true uname wc wget \
    whoami";

/// The architecture of this machine, as images name it.
pub(crate) const ARCH: &str = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };

pub(crate) fn digest(bytes: &[u8]) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, bytes);
    format!("sha256:{}", data_encoding::HEXLOWER.encode(digest.as_ref()))
}

pub(crate) fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

/// A tar archive under construction. Entries belong to root.
#[derive(Clone, Default)]
pub(crate) struct Layer(Vec<u8>);

impl Layer {
    /// A root with busybox, `/tmp`, and the users `root` and `app` (1000). `None` after a skip.
    pub(crate) fn busybox() -> Option<Self> {
        let is_static = |path: &String| Command::new("ldd").arg(path).output().is_ok_and(|ldd| !ldd.status.success());
        let Some(busybox) = program("busybox").filter(is_static) else {
            skip("container images", "busybox-static is not installed");
            return None;
        };
        let layer = Self::default()
            .dir("bin", 0o755)
            .dir("etc", 0o755)
            .dir("tmp", 0o1777)
            .file("bin/busybox", 0o755, fs::read(busybox).unwrap())
            .file("etc/passwd", 0o644, "root:x:0:0::/root:/bin/sh\napp:x:1000:1000::/home/app:/bin/sh\n")
            .file("etc/group", 0o644, "root:x:0:\napp:x:1000:\n");
        Some(APPLETS.split_whitespace().fold(layer, |layer, name| layer.symlink(&format!("bin/{name}"), "busybox")))
    }

    /// A header for [`Layer::entry`].
    pub(crate) fn header(kind: EntryType, mode: u32) -> Header {
        let mut header = Header::new_gnu();
        header.set_entry_type(kind);
        header.set_mode(mode);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(1_700_000_000);
        header
    }

    pub(crate) fn entry(mut self, mut header: Header, path: &str, content: &[u8]) -> Self {
        header.set_size(content.len() as u64);
        let mut builder = tar::Builder::new(Vec::new());
        builder.append_data(&mut header, path, content).unwrap();
        self.0.extend(builder.get_ref());
        self
    }

    pub(crate) fn file(self, path: &str, mode: u32, content: impl AsRef<[u8]>) -> Self {
        self.entry(Self::header(EntryType::Regular, mode), path, content.as_ref())
    }

    pub(crate) fn dir(self, path: &str, mode: u32) -> Self {
        self.entry(Self::header(EntryType::Directory, mode), path, &[])
    }

    pub(crate) fn symlink(self, path: &str, target: &str) -> Self {
        let mut header = Self::header(EntryType::Symlink, 0o777);
        header.set_link_name(target).unwrap();
        self.entry(header, path, &[])
    }

    /// The complete archive.
    pub(crate) fn tar(&self) -> Vec<u8> {
        [&self.0[..], &[0; 1024]].concat()
    }
}

/// An image for one platform.
#[derive(Clone)]
pub(crate) struct TestImage {
    /// Tar archives, from the bottom to the top.
    pub(crate) layers: Vec<Vec<u8>>,
    /// The key `config` of the image's configuration.
    pub(crate) config: Value,
    pub(crate) arch: &'static str,
}

impl TestImage {
    /// An image of [`Layer::busybox`] that sleeps. `None` after a skip.
    pub(crate) fn busybox() -> Option<Self> {
        let config = json!({ "Env": ["PATH=/bin"], "Cmd": ["sleep", "3600"] });
        Some(Self { layers: vec![Layer::busybox()?.tar()], config, arch: ARCH })
    }

    pub(crate) fn layer(mut self, layer: Layer) -> Self {
        self.layers.push(layer.tar());
        self
    }

    /// Sets these keys of the configuration, such as `Cmd` or `User`.
    pub(crate) fn config(mut self, keys: Value) -> Self {
        self.config.as_object_mut().unwrap().extend(keys.as_object().unwrap().clone());
        self
    }

    fn config_blob(&self) -> Vec<u8> {
        let ids: Vec<String> = self.layers.iter().map(|layer| digest(layer)).collect();
        let rootfs = json!({ "type": "layers", "diff_ids": ids });
        json!({ "os": "linux", "architecture": self.arch, "config": self.config, "rootfs": rootfs }).to_string().into()
    }

    /// The archive that Docker before version 25 saves.
    pub(crate) fn docker_archive(&self, name: &str) -> Vec<u8> {
        let config = self.config_blob();
        let config_path = format!("{}.json", &digest(&config)[7..]);
        let paths: Vec<String> = (0..self.layers.len()).map(|number| format!("{number}/layer.tar")).collect();
        let manifest = json!([{ "Config": config_path, "RepoTags": [name], "Layers": paths }]).to_string();
        let layers = paths.iter().zip(&self.layers);
        let archive = layers.fold(Layer::default(), |archive, (path, layer)| archive.file(path, 0o644, layer));
        archive.file(&config_path, 0o644, config).file("manifest.json", 0o644, manifest).tar()
    }

    /// The OCI manifest, and the blobs that it names: the configuration, then the layers in gzip.
    pub(crate) fn manifest(&self) -> (Vec<u8>, Vec<Vec<u8>>) {
        let (config, layers): (_, Vec<_>) = (self.config_blob(), self.layers.iter().map(|layer| gzip(layer)).collect());
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": "application/vnd.oci.image.manifest.v1+json",
            "config": descriptor("config.v1+json", &config),
            "layers": layers.iter().map(|layer| descriptor("layer.v1.tar+gzip", layer)).collect::<Vec<_>>(),
        });
        (manifest.to_string().into(), [vec![config], layers].concat())
    }

    /// Writes an OCI layout, which umoci and skopeo read as `DIR:TAG`.
    pub(crate) fn oci_layout(&self, dir: &Path, tag: &str) {
        let (manifest, blobs) = self.manifest();
        fs::create_dir_all(dir.join("blobs/sha256")).unwrap();
        for blob in blobs.iter().chain([&manifest]) {
            fs::write(dir.join("blobs/sha256").join(&digest(blob)[7..]), blob).unwrap();
        }
        let mut entry = descriptor("manifest.v1+json", &manifest);
        entry["annotations"] = json!({ "org.opencontainers.image.ref.name": tag });
        fs::write(dir.join("index.json"), json!({ "schemaVersion": 2, "manifests": [entry] }).to_string()).unwrap();
        fs::write(dir.join("oci-layout"), r#"{"imageLayoutVersion":"1.0.0"}"#).unwrap();
    }

    /// Stores the image in the cluster under `name`, so that no registry is asked for it.
    pub(crate) fn load(&self, node: &Node, name: &str) {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(&self.docker_archive(name)).unwrap();
        node.ok(&["image", "load", file.path().to_str().unwrap()]);
    }
}

pub(crate) fn descriptor(kind: &str, blob: &[u8]) -> Value {
    json!({ "mediaType": format!("application/vnd.oci.image.{kind}"), "digest": digest(blob), "size": blob.len() })
}

/// Runs a tool that must succeed, and returns its output.
pub(crate) fn tool(name: &str, words: &[&str]) -> String {
    let output = Command::new(name).args(words).output().unwrap();
    assert!(output.status.success(), "{name} {words:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Debian's `docker-registry`.
pub(crate) struct Registry {
    process: Child,
    dir: TempDir,
    /// `127.0.0.1:PORT`.
    pub(crate) address: String,
}

impl Registry {
    /// The only account of a registry that requires a login.
    pub(crate) const ACCOUNT: (&str, &str) = ("ann", "pass: wörd");

    /// `None` after a skip.
    pub(crate) fn start(needs_login: bool) -> Option<Self> {
        if let Some(missing) = ["docker-registry", "skopeo", "htpasswd"].into_iter().find(|it| program(it).is_none()) {
            skip("registries", &format!("{missing} is not installed"));
            return None;
        }
        let dir = TempDir::new().unwrap();
        let at = |name: &str| dir.path().join(name);
        let mut config = json!({
            "version": "0.1",
            "storage": { "filesystem": { "rootdirectory": at("data") } },
            "http": { "addr": "127.0.0.1:0" },
        });
        if needs_login {
            fs::write(at("accounts"), tool("htpasswd", &["-Bbn", "-C", "4", Self::ACCOUNT.0, Self::ACCOUNT.1]))
                .unwrap();
            config["auth"] = json!({ "htpasswd": { "realm": "test", "path": at("accounts") } });
        }
        fs::write(at("config.yaml"), config.to_string()).unwrap();
        let log = File::create(at("log")).unwrap();
        let mut command = Command::new("docker-registry");
        let process = command.arg("serve").arg(at("config.yaml")).stdout(log.try_clone().unwrap()).stderr(log).spawn();
        let mut registry = Self { process: process.unwrap(), dir, address: String::new() };
        registry.address = eventually("the registry to listen", || {
            Some(registry.log().split_once("listening on ")?.1.split_once('"')?.0.to_owned())
        });
        Some(registry)
    }

    fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).unwrap()
    }

    /// How often a blob was downloaded.
    pub(crate) fn downloads(&self, blob: &[u8]) -> usize {
        let request = format!("/blobs/{} HTTP", digest(blob));
        self.log().lines().filter(|line| line.contains("\"GET ") && line.contains(&request)).count()
    }

    /// Pushes an image as `name` with these options of `skopeo copy`, and returns its full reference.
    pub(crate) fn push(&self, image: &TestImage, name: &str, options: &[&str]) -> String {
        let (layout, reference) = (TempDir::new().unwrap(), format!("{}/{name}", self.address));
        image.oci_layout(layout.path(), "it");
        let (from, to) = (format!("oci:{}:it", layout.path().display()), format!("docker://{reference}"));
        let account = format!("--dest-creds={}:{}", Self::ACCOUNT.0, Self::ACCOUNT.1);
        tool(
            "skopeo",
            &[&["copy", "--insecure-policy", "--dest-tls-verify=false", &account], options, &[&from, &to]].concat(),
        );
        reference
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
