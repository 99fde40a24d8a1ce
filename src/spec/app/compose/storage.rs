//! Converts `volumes` and `tmpfs`. Pure.
//!
//! A relative bind mount names a path on the client, which no node has. It becomes a read-only copy, or a volume if it
//! is an empty directory. In both cases a write either lasts or fails; it is never lost.

use serde_json::{Value, json};

use narun_core::ids::NAME_LEN_MAX;

use super::keys::{Keys, Report};
use super::process::SIZE;
use super::service::Service;
use super::{EXTENSION, Entry, Project, valid_name, values};
use crate::mounts::cleaned;
use crate::tree::{present, shortened};

/// The remedy for data that several instances would have to share.
const SHARE_INSTEAD: &str = "each instance has its own volumes; to share files, bind an absolute path of one node";

/// The named volumes and the client's directories that services mount.
#[derive(Default)]
pub(super) struct Storage {
    uses: Vec<Use>,
}

struct Use {
    /// The entry of `volumes`.
    path: String,
    /// The name of a volume, or a path that starts with `.`.
    source: String,
    /// Whether it has become a volume. Otherwise it is uploaded.
    is_volume: bool,
}

/// `path` as seen from the project's folder, if it is written in a file in `folder`. A relative result is `.`, or
/// starts with `./` or `../`.
pub(super) fn within(folder: &str, path: &str) -> String {
    let whole =
        if path.starts_with(['/', '~']) || folder.is_empty() { path.to_owned() } else { format!("{folder}/{path}") };
    if whole.starts_with(['/', '~']) {
        return whole;
    }
    let mut parts: Vec<&str> = Vec::new();
    for part in whole.split('/').filter(|part| !matches!(*part, "" | ".")) {
        match parts.last() {
            Some(last) if part == ".." && *last != ".." => drop(parts.pop()),
            _ => parts.push(part),
        }
    }
    if parts.first() != Some(&"..") {
        parts.insert(0, ".");
    }
    parts.join("/")
}

/// The refusal of a path that was written for Windows.
pub(super) const WINDOWS_PATH: &str = "a Windows path; write it with `/` and without a drive letter";

/// Whether a path has a backslash, or starts with a drive letter.
pub(super) fn is_windows_path(path: &str) -> bool {
    path.contains('\\') || matches!(path.as_bytes(), [drive, b':', b'/', ..] if drive.is_ascii_alphabetic())
}

fn contains(folder: &str, path: &str) -> bool {
    path.strip_prefix(folder).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// The name of a volume that has none in the Compose file. It must not change, or the data would be left behind.
fn derived_name(kind: &str, path: &str) -> String {
    let name = valid_name(path);
    valid_name(&format!("{kind}-{}", &name[name.len().saturating_sub(NAME_LEN_MAX - kind.len() - 1)..]))
}

/// Whether images usually keep a database or uploads at this path.
fn holds_data(target: &str) -> bool {
    target.starts_with("/var/lib/") || target.split('/').any(|part| matches!(part, "data" | "pgdata" | "uploads"))
}

impl Storage {
    pub(super) fn convert(&mut self, service: &mut Service<'_>, project: &Project<'_>) {
        for mut keys in service.keys.maps("volumes") {
            let (kind, source) = (keys.text("type"), keys.text("source"));
            let is_read_only = keys.flag("read_only") == Some(true);
            let Some(target) =
                keys.parsed("target", "an absolute path", |it| cleaned(it).filter(|_| it.starts_with('/')))
            else {
                keys.refuse("", "has no valid target");
                continue;
            };
            let (mut bind, mut volume, mut tmpfs) = (keys.map("bind"), keys.map("volume"), keys.map("tmpfs"));
            let mount = Mount { keys: &keys, target: &target, is_read_only };
            match (kind.as_deref(), source) {
                (Some("bind"), Some(source)) if is_windows_path(&source) => keys.refuse("source", WINDOWS_PATH),
                (Some("bind"), Some(source)) if source.starts_with(['/', '~']) => {
                    mount.of_node(service, &source, project);
                }
                (Some("bind"), Some(source)) => self.of_client(service, &mount, &within("", &source), project),
                (Some("volume"), Some(source)) => self.named(service, &mount, &source, project),
                (Some("volume"), None) => mount.volume(service, &derived_name("anonymous", &target)),
                (Some("tmpfs"), _) => in_memory(service, &target, tmpfs.parsed("size", SIZE, values::mebibytes)),
                _ => keys.refuse("type", "expected `volume`, `tmpfs`, or `bind` with a `source`"),
            }
            // These concern SELinux and Docker Desktop, or state what narun does anyway.
            for key in ["selinux", "create_host_path"] {
                bind.take(key);
            }
            keys.take("consistency");
            bind.parsed("propagation", "`rprivate`", |word| word.ends_with("private").then_some(()));
            volume.ignore(&["nocopy"], "a new volume is filled from the image");
            tmpfs.ignore(&["mode"], "every user can write to it");
            [bind, volume, tmpfs, keys].into_iter().for_each(Keys::finish);
        }
        for entry in service.keys.texts("tmpfs") {
            let (path, options) = entry.split_once(':').unwrap_or((&entry, ""));
            let mut size = None;
            for option in options.split(',').filter(|option| !matches!(*option, "" | "rw")) {
                match option.strip_prefix("size=").and_then(values::mebibytes) {
                    Some(found) => size = Some(found),
                    None => service.keys.note("tmpfs", format!("the option `{}` is ignored", shortened(option))),
                }
            }
            in_memory(service, path, size);
        }
    }

    fn named(&mut self, service: &mut Service<'_>, mount: &Mount<'_>, name: &str, project: &Project<'_>) {
        let Some(declared) = project.volumes.get(name) else {
            return mount.keys.refuse("", format!("`{}` is not declared in the top-level `volumes`", shortened(name)));
        };
        let mut keys = Keys::new(&format!("volumes.{}", shortened(name)), Some(declared.clone()), project.report);
        keys.parsed("driver", "`local`", |driver| (driver == "local").then_some(()));
        keys.ignore(&["name", "labels"], "the volume belongs to its service, and starts empty");
        keys.reject("external", "not supported; narun cannot use Docker's volumes, but can bind their directory");
        keys.reject("driver_opts", "not supported; mount the file system on the node, and bind its absolute path");
        let mut own = keys.map(EXTENSION);
        let former = own.text("renamedFrom");
        [own, keys].into_iter().for_each(Keys::finish);
        self.shared_volume(service, mount, name, &valid_name(name));
        let added = service.part.get_mut("volumes").and_then(|volumes| volumes.as_array_mut()?.last_mut());
        if let Some((added, former)) = added.zip(former) {
            added["renamedFrom"] = json!(former.split('/').map(valid_name).collect::<Vec<_>>().join("/"));
        }
    }

    /// Adds a volume that Compose would share among all containers that mount `source`.
    fn shared_volume(&mut self, service: &mut Service<'_>, mount: &Mount<'_>, source: &str, name: &str) {
        if service.replicas > 1 {
            mount.keys.refuse("", format!("the replicas cannot share `{}`: {SHARE_INSTEAD}", shortened(source)));
        }
        self.uses.push(Use { path: mount.keys.path(""), source: source.to_owned(), is_volume: true });
        mount.volume(service, name);
    }

    fn of_client(&mut self, service: &mut Service<'_>, mount: &Mount<'_>, source: &str, project: &Project<'_>) {
        let (keys, shown) = (mount.keys, shortened(source));
        match project.host.entry(source) {
            Entry::Missing if mount.is_read_only => return keys.refuse("", format!("`{shown}` does not exist")),
            Entry::Missing | Entry::EmptyFolder if !mount.is_read_only => {
                let name = derived_name("bind", source);
                keys.note("", format!("`{shown}` has no files, and becomes the volume `{name}` on the service's node"));
                return self.shared_volume(service, mount, source, &name);
            }
            Entry::Folder if !mount.is_read_only && holds_data(mount.target) => {
                let remedy = "use a named volume or an absolute path of the node, or add `:ro` to upload a copy";
                return keys
                    .refuse("", format!("`{shown}` seems to hold data, which is not moved to a node; {remedy}"));
            }
            _ if mount.is_read_only => {}
            _ => keys.note("", format!("`{shown}` becomes a read-only copy, which each `narun up` updates")),
        }
        self.uses.push(Use { path: keys.path(""), source: source.to_owned(), is_volume: false });
        service.push("files", json!(format!("{source}:{}", mount.target)));
    }

    /// Refuses volumes that are mounted twice.
    pub(super) fn check(&self, report: &Report) {
        for (at, one) in self.uses.iter().enumerate() {
            let shares = |other: &&Use| {
                one.is_volume && contains(&one.source, &other.source)
                    || other.is_volume && contains(&other.source, &one.source)
            };
            if let Some(other) = self.uses[..at].iter().find(shares) {
                let source = shortened(&one.source);
                report
                    .refuse(&one.path, format!("`{source}` is also mounted by `{}`, but {SHARE_INSTEAD}", other.path));
            }
        }
    }
}

/// One entry of `volumes`.
struct Mount<'a> {
    keys: &'a Keys<'a>,
    target: &'a str,
    is_read_only: bool,
}

impl Mount<'_> {
    fn volume(&self, service: &mut Service<'_>, name: &str) {
        if self.is_read_only {
            self.keys.refuse("", "a read-only volume is not supported");
        }
        service.push("volumes", json!({ "name": name, "path": self.target }));
    }

    fn of_node(&self, service: &mut Service<'_>, source: &str, project: &Project<'_>) {
        let source = match (source.strip_prefix('~'), project.host.variable("HOME")) {
            (None, _) => source.to_owned(),
            (Some(rest), Some(home)) if rest.is_empty() || rest.starts_with('/') => format!("{home}{rest}"),
            (Some(_), _) => return self.keys.refuse("", "cannot expand `~`; write an absolute path"),
        };
        if source.ends_with("/docker.sock") {
            self.keys.note("", "this socket exists only on a node with Docker, which does not know narun's services");
        }
        let read_only = self.is_read_only.then_some(json!(true));
        let entry =
            present([("path", Some(json!(self.target))), ("source", Some(json!(source))), ("readOnly", read_only)]);
        service.push("hostMounts", Value::Object(entry));
        // On another node, the service would find other data.
        if !self.is_read_only && !service.part.contains_key("nodes") {
            service.part.shift_remove("replicas");
            service.set("nodes", Some(json!([{ "name": "local", "replicas": service.replicas }])));
        }
    }
}

fn in_memory(service: &mut Service<'_>, path: &str, size: Option<u64>) {
    service.push("tmpfs", Value::Object(present([("path", Some(json!(path))), ("sizeMB", size.map(Value::from))])));
}
