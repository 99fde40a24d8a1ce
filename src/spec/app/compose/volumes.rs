//! Names the volumes of a project, and decides which of them the app shares. Pure.
//!
//! A volume belongs to its service if only one instance mounts it, whole and writable. A service that mounts any other
//! runs on the node of the app's shared volumes, and so all its volumes are shared ones.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use narun_core::ids::NAME_LEN_MAX;

use super::deployed::Shown;
use super::service::Service;
use super::storage::{Mount, Origin};
use super::{Project, valid_name};
use crate::image_volumes::hashed_name;
use crate::tree::present;

/// The first word of the name of an anonymous volume.
pub const ANONYMOUS: &str = "anonymous";

/// The first word of the name of the volume for a path of the client.
pub const BOUND: &str = "bind";

/// The name of a volume that has none in the Compose file. It must not change, or the data would be left behind.
fn derived_name(kind: &str, path: &str) -> String {
    let name = valid_name(path);
    valid_name(&format!("{kind}-{}", &name[name.len().saturating_sub(NAME_LEN_MAX - kind.len() - 1)..]))
}

/// The usual name of a volume, and the one that it gets if another volume has the same.
pub(super) fn names_of(origin: &Origin) -> [String; 2] {
    let (usual, unique) = match origin {
        Origin::Named(name) => (valid_name(name), name.clone()),
        Origin::Client(path) => (derived_name(BOUND, path), path.clone()),
        Origin::Anonymous(service, path) => (derived_name(ANONYMOUS, path), format!("{service}:{path}")),
    };
    let hashed = hashed_name(&usual, &unique);
    [usual, hashed]
}

/// Gives the services their `files`, `volumes` and `sharedVolumes`. Returns the app's `sharedVolumes`.
pub(super) fn assign(services: &mut [Service<'_>], project: &Project<'_>) -> Map<String, Value> {
    let mut counts: BTreeMap<Origin, usize> = BTreeMap::new();
    for origin in services.iter().flat_map(|service| &service.mounts).filter_map(|mount| mount.volume.clone()) {
        *counts.entry(origin).or_default() += 1;
    }
    let shares = |service: &Service<'_>| {
        service.mounts.iter().any(|mount| {
            let Some(origin) = &mount.volume else { return false };
            let has_replicas = service.replicas > 1 && !matches!(origin, Origin::Anonymous(..));
            counts[origin] > 1
                || has_replicas
                || service.starts_first()
                || mount.is_read_only
                || mount.subpath.is_some()
        })
    };
    let (sharers, loners): (Vec<_>, Vec<_>) = services.iter_mut().partition(|service| shares(service));
    for service in loners {
        let names = names(&[&*service], project);
        let entry = |mount: &Mount| {
            let mut entry =
                present([("name", Some(json!(names[mount.volume.as_ref()?]))), ("path", Some(json!(mount.target)))]);
            entry.extend(mount.settings.clone());
            Some(Value::Object(entry))
        };
        let entries = service.mounts.iter().filter_map(entry).collect();
        merge_own(service, entries);
        upload(service, project);
    }
    let (names, mut shared) = (names(&sharers.iter().map(|it| &**it).collect::<Vec<_>>(), project), Map::new());
    for service in sharers {
        let mut entries = Vec::new();
        for (origin, mount) in service.mounts.iter().filter_map(|mount| Some((mount.volume.as_ref()?, mount))) {
            if let Value::Object(settings) = shared.entry(&names[origin]).or_insert(json!({})) {
                settings.extend(mount.settings.clone());
            }
            if service.replicas > 1 && matches!(origin, Origin::Anonymous(..)) {
                project.report.note(&mount.key, "the replicas share this volume, like their others");
            }
            entries.push(Value::Object(present([
                ("name", Some(json!(names[origin]))),
                ("path", Some(json!(mount.target))),
                ("subpath", mount.subpath.as_ref().map(|path| json!(path))),
                ("readOnly", mount.is_read_only.then_some(json!(true))),
            ])));
        }
        service.prepend("sharedVolumes", entries);
        upload(service, project);
    }
    shared
}

/// The names of the volumes of some services, all different. A volume keeps the name that it was deployed with.
fn names(services: &[&Service<'_>], project: &Project<'_>) -> BTreeMap<Origin, String> {
    let mounts = || services.iter().flat_map(|service| service.mounts.iter().map(move |mount| (service, mount)));
    let mut names = BTreeMap::new();
    for (service, mount) in mounts() {
        if let Some((origin, Shown::Volume { name, .. })) =
            mount.volume.as_ref().zip(project.deployed.shown(&service.key, &mount.target))
            && names_of(origin).iter().any(|own| own == name.as_str())
            && names.values().all(|taken| taken != name.as_str())
        {
            names.insert(origin.clone(), name.to_string());
        }
    }
    let origins = || mounts().filter_map(|(_, mount)| mount.volume.as_ref());
    for origin in origins() {
        let [usual, hashed] = names_of(origin);
        let is_taken = origins().any(|other| other != origin && names_of(other)[0] == usual);
        names.entry(origin.clone()).or_insert(if is_taken { hashed } else { usual });
    }
    names
}

/// Adds a service's own volumes. An entry of `x-narun` with the same name completes the converted one.
fn merge_own(service: &mut Service<'_>, mut entries: Vec<Value>) {
    if let Some(Value::Array(given)) = service.part.get_mut("volumes") {
        for entry in &mut entries {
            let same = given.iter().position(|other| other["name"] == entry["name"]).map(|at| given.remove(at));
            if let (Value::Object(entry), Some(Value::Object(same))) = (entry, same) {
                entry.extend(same);
            }
        }
    }
    service.prepend("volumes", entries);
}

fn upload(service: &mut Service<'_>, project: &Project<'_>) {
    let entry = |mount: &Mount| {
        let path = format!("{}:{}", mount.upload.as_ref()?, mount.target);
        Some(if project.deployed.has_older_nodes { json!(path) } else { json!({ "path": path, "keepModes": true }) })
    };
    for mount in service.mounts.iter().filter(|mount| mount.volume.is_none() && !mount.settings.is_empty()) {
        project.report.refuse(&mount.key, "`x-narun` applies to a volume, but this mount is a read-only copy");
    }
    let entries = service.mounts.iter().filter_map(entry).collect();
    service.prepend("files", entries);
}
