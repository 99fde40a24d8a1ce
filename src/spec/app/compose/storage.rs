//! Reads `volumes` and `tmpfs`. Pure.
//!
//! Mounts of the node's paths become fields at once. What the others become depends on all services: `binds` decides
//! that for the client's paths, and `volumes` decides which volumes are shared.

use serde_json::{Map, Value, json};

use super::forms::UNKNOWN_OPTION;
use super::keys::Keys;
use super::paths::{WINDOWS_PATH, is_windows_path, within};
use super::process::SIZE;
use super::service::Service;
use super::{EXTENSION, Project, valid_name, values};
use crate::Placement;
use crate::container::is_on_every_node;
use crate::mounts::cleaned;
use crate::tree::{present, shortened};

/// An entry of `volumes` that is a volume or a path of the client.
#[derive(Clone)]
pub(super) struct Mount {
    /// The entry's path in the Compose file.
    pub(super) key: String,
    pub(super) target: String,
    pub(super) is_read_only: bool,
    /// The volume that is mounted, if any.
    pub(super) volume: Option<Origin>,
    pub(super) subpath: Option<String>,
    /// The client's path that is uploaded, if any. It fills `volume`.
    pub(super) upload: Option<String>,
    /// The fields of the volume from `x-narun`.
    pub(super) settings: Map<String, Value>,
}

/// What identifies a volume in a project.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Origin {
    Named(String),
    /// A path of the client, which starts with `.`.
    Client(String),
    /// The service and the target.
    Anonymous(String, String),
}

pub(super) fn convert(service: &mut Service<'_>, project: &Project<'_>) {
    for mut keys in service.keys.maps("volumes") {
        let (kind, source) = (keys.text("type"), keys.text("source"));
        let is_read_only = keys.flag("read_only") == Some(true);
        let Some(target) = keys.parsed("target", "an absolute path", |it| cleaned(it).filter(|_| it.starts_with('/')))
        else {
            keys.refuse("", "has no valid target");
            continue;
        };
        let (mut bind, mut volume, mut tmpfs) = (keys.map("bind"), keys.map("volume"), keys.map("tmpfs"));
        let subpath = volume.parsed("subpath", "a relative path", |it| cleaned(it).filter(|_| !it.starts_with('/')));
        let settings = settings(keys.map(EXTENSION));
        let mount = Mount { key: keys.path(""), target, is_read_only, volume: None, subpath, upload: None, settings };
        match (kind.as_deref(), source) {
            (Some("bind"), Some(source)) => bound(service, mount, &source, project),
            (Some("volume"), Some(source)) => named(service, mount, &source, project),
            (Some("volume"), None) => {
                let volume = Some(Origin::Anonymous(service.name.clone(), mount.target.clone()));
                service.mounts.push(Mount { volume, ..mount });
            }
            (Some("tmpfs"), _) => {
                let size = tmpfs.parsed("size", SIZE, values::mebibytes);
                // YAML has already read an unquoted `0770` as octal.
                let mode = match tmpfs.take("mode") {
                    Some(Value::Number(mode)) => mode.as_u64().map(|mode| format!("mode={mode:o}")),
                    mode => mode.as_ref().and_then(Value::as_str).map(|digits| format!("mode={digits}")),
                };
                let options: Vec<String> = size.map(|size| format!("size={size}m")).into_iter().chain(mode).collect();
                in_memory(service, &mount.target, &options.join(","), project);
            }
            _ => keys.refuse("type", "expected `volume`, `tmpfs`, or `bind` with a `source`"),
        }
        // These concern SELinux and Docker Desktop, or state what narun does anyway.
        for key in ["selinux", "create_host_path"] {
            bind.take(key);
        }
        keys.take("consistency");
        bind.parsed("propagation", "`rprivate`", |word| word.ends_with("private").then_some(()));
        volume.ignore(&["nocopy"], "a new volume is filled from the image");
        if let Some(option) = keys.text(UNKNOWN_OPTION) {
            keys.note("", format!("the unknown option `{}` is ignored, as in Compose", shortened(&option)));
        }
        [bind, volume, tmpfs, keys].into_iter().for_each(Keys::finish);
    }
    for entry in service.keys.texts("tmpfs") {
        let (path, options) = entry.split_once(':').unwrap_or((&entry, ""));
        in_memory(service, path, options, project);
    }
    service.keys.maps("devices").into_iter().for_each(|keys| device(service, keys));
}

/// The fields of a volume in its `x-narun`.
fn settings(mut keys: Keys<'_>) -> Map<String, Value> {
    let former = keys.text("renamedFrom").map(|name| name.split('/').map(valid_name).collect::<Vec<_>>().join("/"));
    let fields = [("sizeMB", keys.take("sizeMB")), ("backup", keys.take("backup"))];
    keys.finish();
    let mut fields = present(fields);
    fields.extend(former.map(|former| ("renamedFrom".to_owned(), json!(former))));
    fields
}

fn bound(service: &mut Service<'_>, mount: Mount, source: &str, project: &Project<'_>) {
    let refuse = |key: &str, message: &str| project.report.refuse(&format!("{}{key}", mount.key), message);
    let source = match (source.strip_prefix('~'), project.host.variable("HOME")) {
        _ if is_windows_path(source) => return refuse(".source", WINDOWS_PATH),
        (None, _) if source.starts_with('/') => source.to_owned(),
        (None, _) => return service.mounts.push(Mount { volume: Some(Origin::Client(within("", source))), ..mount }),
        (Some(rest), Some(home)) if rest.is_empty() || rest.starts_with('/') => format!("{home}{rest}"),
        (Some(_), _) => return refuse("", "cannot expand `~`; write an absolute path"),
    };
    if source.ends_with("/docker.sock") {
        let message = "this socket exists only on a node with Docker, which does not know narun's services";
        project.report.note(&mount.key, message);
    }
    of_node(service, &mount, "hostMounts", ("source", &source), project);
}

/// Adds an entry to a list of the node's paths or volumes.
fn of_node(service: &mut Service<'_>, mount: &Mount, field: &str, (key, source): (&str, &str), project: &Project<'_>) {
    if !mount.settings.is_empty() || mount.subpath.is_some() {
        project.report.refuse(&mount.key, "a directory of the node can have neither `x-narun` nor `subpath`");
    }
    let read_only = mount.is_read_only.then_some(json!(true));
    let entry = present([("path", Some(json!(mount.target))), (key, Some(json!(source))), ("readOnly", read_only)]);
    service.push(field, Value::Object(entry));
}

fn named(service: &mut Service<'_>, mut mount: Mount, name: &str, project: &Project<'_>) {
    let Some(declared) = project.volumes.get(name) else {
        let message = format!("`{}` is not declared in the top-level `volumes`", shortened(name));
        return project.report.refuse(&mount.key, message);
    };
    let mut keys = Keys::new(&format!("volumes.{}", shortened(name)), Some(declared.clone()), project.report);
    keys.parsed("driver", "`local`", |driver| (driver == "local").then_some(()));
    mount.settings.extend(settings(keys.map(EXTENSION)));
    // Early versions of the format have the name in `external`.
    let former_name = declared["external"]["name"].as_str().map(str::to_owned);
    let is_external =
        if former_name.is_some() { keys.take("external").is_some() } else { keys.flag("external") == Some(true) };
    let mut options = keys.map("driver_opts");
    let (kind, flags, device) = (options.text("type"), options.text("o").unwrap_or_default(), options.text("device"));
    let is_bind = flags.split(',').any(|flag| flag == "bind");
    match (kind, device) {
        _ if is_external => {
            let name = former_name.or(keys.text("name")).unwrap_or_else(|| name.to_owned());
            keys.note("external", "is Docker's volume if the service's node has it, and otherwise starts empty");
            of_node(service, &mount, "externalVolumes", ("name", &name), project);
        }
        (_, Some(device)) if is_bind => bound(service, mount, &device, project),
        (None, None) => service.mounts.push(Mount { volume: Some(Origin::Named(name.to_owned())), ..mount }),
        _ => keys.refuse("driver_opts", "only `o: bind` is supported; mount the file system on the node, and bind it"),
    }
    keys.ignore(&["name", "labels"], "the volume belongs to the app, and starts empty; `external` uses Docker's");
    [options, keys].into_iter().for_each(Keys::finish);
}

fn device(service: &mut Service<'_>, mut keys: Keys<'_>) {
    let is_whole = |rights: &str| (rights.contains('r') && rights.contains('w')).then_some(());
    keys.parsed("permissions", "`rw` or `rwm`", is_whole);
    match keys.text("source").filter(|source| source.starts_with('/')) {
        Some(source) => {
            let target = keys.text("target").unwrap_or_else(|| source.clone());
            service.push("devices", json!({ "path": target, "source": source }));
        }
        None => keys.refuse("", "expected the path of a device; the Container Device Interface is not supported"),
    }
    keys.finish();
}

/// Adds a `tmpfs` with these options of mount(8).
pub(super) fn in_memory(service: &mut Service<'_>, path: &str, options: &str, project: &Project<'_>) {
    let mut entry = present([("path", Some(json!(path)))]);
    // With another owner than the intended one, the mode could shut the program out.
    let has_owner = options.split(',').any(|option| option.starts_with("uid=") || option.starts_with("gid="));
    let is_known = !project.deployed.has_older_nodes;
    for option in options.split(',').filter(|option| !matches!(*option, "" | "rw" | "exec" | "nosuid" | "nodev")) {
        let mode = option.strip_prefix("mode=").and_then(|digits| u32::from_str_radix(digits, 8).ok());
        match (option.strip_prefix("size=").and_then(values::mebibytes), mode.map(|mode| mode & 0o777)) {
            (Some(size), _) => entry.extend([("sizeMB".to_owned(), json!(size))]),
            (_, Some(0o777)) => {}
            (_, Some(mode)) if is_known && !has_owner => {
                entry.extend([("mode".to_owned(), json!(format!("{mode:04o}")))]);
            }
            _ if is_known && option == "noexec" => entry.extend([("noexec".to_owned(), json!(true))]),
            _ => service.keys.note("tmpfs", format!("the option `{}` is ignored", shortened(option))),
        }
    }
    service.push("tmpfs", Value::Object(entry));
}

/// Gives each service the mounts of those in its `volumes_from`.
pub(super) fn inherit(services: &mut [Service<'_>]) {
    for at in 0..services.len() {
        for entry in services[at].keys.texts("volumes_from") {
            let (name, mode) = entry.split_once(':').unwrap_or((&entry, "rw"));
            let Some(other) = services.iter().find(|other| other.name == name).filter(|_| matches!(mode, "ro" | "rw"))
            else {
                let message = format!("found `{}`, expected a service of this project", shortened(&entry));
                services[at].keys.refuse("volumes_from", message);
                continue;
            };
            let (key, mounts) = (other.key.clone(), other.mounts.clone());
            let lists = ["hostMounts", "externalVolumes"].map(|field| (field, other.part.get(field).cloned()));
            let service = &mut services[at];
            for mount in mounts {
                if service.mounts.iter().all(|own| own.target != mount.target) {
                    service.mounts.push(Mount { is_read_only: mount.is_read_only || mode == "ro", ..mount });
                }
            }
            for (field, list) in lists {
                for mut entry in list.as_ref().and_then(Value::as_array).into_iter().flatten().cloned() {
                    if mode == "ro" {
                        entry["readOnly"] = json!(true);
                    }
                    service.push(field, entry);
                }
            }
            service.push("dependsOn", json!(key));
            service.keys.note("volumes_from", "shares the entries of `volumes`, but not the `VOLUME` of the image");
        }
    }
}

/// Keeps a service on the node whose paths it mounts, where it would otherwise find other data.
pub(super) fn pin(service: &mut Service<'_>, project: &Project<'_>) {
    let entries = |field: &str| service.part.get(field).and_then(Value::as_array).into_iter().flatten();
    let is_particular = |entry: &Value| !entry["source"].as_str().is_some_and(is_on_every_node);
    let writes = entries("hostMounts").any(|entry| entry["readOnly"] != true) || entries("externalVolumes").count() > 0;
    // A user who has arranged for other nodes has given them the files too.
    let is_spread = |spec: &crate::ServiceSpec| {
        matches!(spec.placement, Placement::Cluster { replicas: 2.. }) && spec.node_paths().next().is_some()
    };
    let is_arranged = service.extends(&["constraints", "spread", "singleton", "failover"])
        || project.deployed.parts.get(&service.key).is_some_and(|spec| is_spread(spec) && !spec.shares_volumes());
    let has_paths = entries("hostMounts").chain(entries("devices")).any(is_particular);
    let reads = has_paths && !is_arranged;
    // The node of the shared volumes is chosen by the paths of the parts that mount them.
    let is_placed =
        service.extends(&["replicas"]) || ["nodes", "sharedVolumes"].iter().any(|it| service.part.contains_key(*it));
    if has_paths && !writes && is_arranged && !is_placed {
        service.keys.note(
            "volumes",
            "the service can run on several nodes, and reads the host paths of each; `nodes` binds it",
        );
    }
    if (writes || reads) && !is_placed {
        service.part.shift_remove("replicas");
        service.set("nodes", Some(json!([{ "name": "local", "replicas": service.replicas }])));
    }
}
