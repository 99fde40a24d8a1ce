//! Decides what the mounts of the client's paths become. Pure.
//!
//! No node has these paths. One that no service writes to becomes a read-only copy. Any other becomes a volume, which
//! the client's files fill if there are any. A write therefore either lasts or fails; it is never lost.

use std::collections::BTreeMap;

use super::deployed::Shown;
use super::paths::below;
use super::service::Service;
use super::storage::{Mount, Origin, in_memory};
use super::volumes::names_of;
use super::{Entry, Project};
use crate::tree::shortened;

/// What a path of the client becomes.
#[derive(Clone, PartialEq, Eq)]
enum Kind {
    /// A read-only copy. Has the reason if a service would write to it.
    Copy(Option<&'static str>),
    /// A volume that starts empty.
    Volume,
    /// A volume that the client's files fill.
    Filled,
    /// A directory in the volume of this other path.
    Inside(String),
    /// An empty directory, as Docker creates for a missing path.
    Nothing,
    Refused(String),
}

/// A mount, and its service.
type Use<'a> = (&'a Service<'a>, &'a Mount);

fn source_of(mount: &Mount) -> Option<&str> {
    if let Some(Origin::Client(source)) = &mount.volume { Some(source) } else { None }
}

/// Whether images usually keep a database or uploads at this path.
fn holds_data(target: &str) -> bool {
    let is_state = |rest: &str| !rest.contains('/') || rest.starts_with("postgresql/");
    target.strip_prefix("/var/lib/").is_some_and(is_state)
        || target.split('/').any(|part| matches!(part, "data" | "pgdata" | "uploads"))
}

/// Whether a path ends with an extension, such as `.conf`. Directories of settings end with `.d`.
fn names_file(path: &str) -> bool {
    std::path::Path::new(path).extension().is_some_and(|extension| extension != "d")
}

pub(super) fn resolve(services: &mut [Service<'_>], project: &Project<'_>) {
    let mut uses: BTreeMap<&str, Vec<Use<'_>>> = BTreeMap::new();
    for service in &*services {
        for (source, mount) in service.mounts.iter().filter_map(|mount| Some((source_of(mount)?, mount))) {
            uses.entry(source).or_default().push((service, mount));
        }
    }
    // A directory is sorted before the paths in it.
    let mut kinds: BTreeMap<String, Kind> = BTreeMap::new();
    for (source, own) in &uses {
        let is_outer = |(outer, kind): &(&String, &Kind)| **kind == Kind::Volume && below(outer, source).is_some();
        let outer = kinds.iter().find(is_outer).map(|(outer, _)| outer.as_str());
        let inner = uses.iter().filter(|(inner, _)| below(source, inner).is_some()).flat_map(|(_, uses)| uses);
        let kind = kind_of(source, own, outer, inner.into_iter().any(|(_, mount)| !mount.is_read_only), project);
        note(source, own, &kind, project);
        if matches!(kind, Kind::Volume | Kind::Filled) {
            note_outer(source, own, &uses, &kinds, project);
        }
        kinds.insert((*source).to_owned(), kind);
    }
    for service in services {
        for mount in std::mem::take(&mut service.mounts) {
            let Some(source) = source_of(&mount).map(str::to_owned) else {
                service.mounts.push(mount);
                continue;
            };
            match &kinds[&source] {
                Kind::Copy(_) => service.mounts.push(Mount { volume: None, upload: Some(source), ..mount }),
                Kind::Volume => service.mounts.push(mount),
                Kind::Filled => service.mounts.push(Mount { upload: Some(source), ..mount }),
                Kind::Inside(outer) => {
                    let (volume, subpath) = (Origin::Client(outer.clone()), below(outer, &source).map(str::to_owned));
                    service.mounts.push(Mount { volume: Some(volume), subpath, ..mount });
                }
                Kind::Nothing => in_memory(service, &mount.target, "size=1m", project),
                Kind::Refused(_) => {}
            }
        }
    }
}

/// `outer` is a path that contains this one and becomes an empty volume. `is_written` also counts the paths inside.
fn kind_of(source: &str, uses: &[Use<'_>], outer: Option<&str>, is_written: bool, project: &Project<'_>) -> Kind {
    let names = names_of(&Origin::Client(source.to_owned()));
    let shown: Vec<Shown<'_>> =
        uses.iter().filter_map(|(it, mount)| project.deployed.shown(&it.key, &mount.target)).collect();
    let was = |wanted: bool| {
        let is_own = |name: &str| names.iter().any(|own| own == name);
        shown
            .iter()
            .any(|it| matches!(it, Shown::Volume { name, is_filled } if is_own(name.as_str()) && *is_filled == wanted))
    };
    let (was_empty, was_filled, was_copy) = (was(false), was(true), shown.iter().any(|it| matches!(it, Shown::Copy)));
    let writers = || uses.iter().filter(|(_, mount)| !mount.is_read_only);
    let (has_writer, name) = (writers().next().is_some(), shortened(source));
    let obstacle = || uses.iter().find_map(|(service, _)| service.why_no_filled_volume());
    let is_shared = uses.len() > 1;
    match (project.host.entry(source), outer) {
        _ if was_empty => Kind::Volume,
        (Entry::Missing, _) if was_filled || was_copy => Kind::Refused(format!(
            "`{name}` does not exist, but an earlier deploy has uploaded it; restore it, or create it empty"
        )),
        _ if was_filled && has_writer => Kind::Filled,
        (_, Some(outer)) if !was_copy => Kind::Inside(outer.to_owned()),
        (Entry::Missing, _) if is_written => Kind::Volume,
        (Entry::EmptyFolder, _) if has_writer || is_written && !was_copy && !project.deployed.has_older_nodes => {
            Kind::Volume
        }
        (Entry::Missing, _) if names_file(source) => Kind::Refused(format!("`{name}` does not exist")),
        (Entry::Missing, _) => Kind::Nothing,
        _ if !has_writer => Kind::Copy(None),
        (Entry::Folder, _) if writers().any(|(_, mount)| holds_data(&mount.target)) => Kind::Refused(format!(
            "`{name}` seems to hold data, which is not moved to a node; use a named volume or an absolute path of the \
             node, or add `:ro` to upload a copy"
        )),
        _ if project.deployed.has_older_nodes => Kind::Copy(Some("a node is older than 0.14")),
        _ if is_shared && was_copy => Kind::Copy(Some("it was first deployed as one, and is mounted several times")),
        _ if is_shared && uses.iter().any(|(it, _)| !it.can_share()) => {
            Kind::Copy(Some("its services cannot share it"))
        }
        _ => obstacle().map_or(Kind::Filled, |why| Kind::Copy(Some(why))),
    }
}

fn note(source: &str, uses: &[Use<'_>], kind: &Kind, project: &Project<'_>) {
    let (name, has_files) = (shortened(source), matches!(project.host.entry(source), Entry::File | Entry::Folder));
    for (_, mount) in uses {
        let message = match kind {
            Kind::Refused(message) => {
                project.report.refuse(&mount.key, message);
                continue;
            }
            Kind::Copy(Some(why)) if !mount.is_read_only => format!("`{name}` becomes a read-only copy, because {why}"),
            Kind::Volume | Kind::Inside(_) if has_files => {
                format!("`{name}` stays the volume that it first became; `narun volume cp` copies its files there")
            }
            Kind::Volume if !mount.is_read_only => format!("`{name}` has no files, and becomes a volume on a node"),
            Kind::Filled if !mount.is_read_only => {
                format!("`{name}` is copied into a volume, so writes stay on the node; `:ro` avoids the volume")
            }
            Kind::Nothing => format!("`{name}` does not exist, and is mounted as an empty directory"),
            _ => continue,
        };
        project.report.note(&mount.key, message);
    }
}

/// Notes that other services do not see the writes to a path through a directory that contains it.
fn note_outer(
    source: &str,
    own: &[Use<'_>],
    all: &BTreeMap<&str, Vec<Use<'_>>>,
    kinds: &BTreeMap<String, Kind>,
    project: &Project<'_>,
) {
    let is_apart = |outer: &&String| {
        below(outer, source).is_some()
            && all[outer.as_str()].iter().any(|(it, _)| own.iter().all(|(own, _)| own.name != it.name))
    };
    if let Some((outer, (_, mount))) = kinds.keys().find(is_apart).zip(own.first()) {
        let message = format!("the services that mount `{}` do not see the writes to this volume", shortened(outer));
        project.report.note(&mount.key, message);
    }
}
