//! The volumes that an image's `VOLUME` implies. Pure.
//!
//! An *implicit* volume is derived from a revision's specification and image whenever they are read. It is neither
//! stored nor part of the launch hash, so the revisions of earlier versions have it too, and no instance is replaced
//! for it.
//!
//! A node before 0.14.0 derives no volumes, and may take such an instance over while its node is down.

use std::path::Path;

use narun_core::ids::{BlobHash, NAME_LEN_MAX, VolumeName};

use crate::container::is_reserved;
use crate::mounts::cleaned;
use crate::volumes::VOLUMES_MAX;
use crate::{Placement, RunMode, ServiceSpec, Volume};

/// The first word of an implicit volume's name.
const PREFIX: &str = "image";

/// The directories whose content no program may expect after a restart (Filesystem Hierarchy Standard, 3.15 and 3.18).
const TEMPORARY: [&str; 3] = ["/tmp", "/run", "/var/run"];

/// How many hexadecimal digits of a hash tell two names apart.
const DIGITS: usize = 8;

/// A volume's name that starts like `readable`, and that no other `unique` has.
pub(crate) fn hashed_name(readable: &str, unique: &str) -> String {
    let hash = BlobHash::of(unique.as_bytes()).to_string();
    format!("{}.{}", &readable[..readable.len().min(NAME_LEN_MAX - DIGITS - 1)], &hash[..DIGITS])
}

/// The name of the volume for a path of an image. `part` distinguishes the parts of an app in its shared volumes.
pub fn implicit_name(part: Option<&str>, path: &str) -> VolumeName {
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let words = path.trim_start_matches('/').to_ascii_lowercase().replace(|c| !is_plain(c), "-");
    let part = part.map(|part| format!("{part}.")).unwrap_or_default();
    let readable = format!("{PREFIX}.{part}{words}");
    let is_unique = path.chars().all(|c| is_plain(c) || c == '/') && readable.len() <= NAME_LEN_MAX;
    let name = if is_unique { readable } else { hashed_name(&readable, &format!("{part}{path}")) };
    VolumeName::new(&name).expect("it has only the characters of a name")
}

/// Whether a volume is named like those of an image's `VOLUME`.
pub fn is_of_image(name: &VolumeName) -> bool {
    name.as_str().strip_prefix(PREFIX).is_some_and(|rest| rest.starts_with('.'))
}

impl ServiceSpec {
    /// The paths of an image's `VOLUME` for which the specification mounts nothing, outer ones first.
    pub fn unmounted(&self, declared: &[String]) -> Vec<String> {
        let container = &self.container;
        let own = self.volumes.iter().map(|it| &it.path).chain(self.shared_volumes.iter().map(|it| &it.path));
        let of_node = container.host_mounts.iter().chain(&container.external_volumes).map(|it| &it.path);
        let mounted: Vec<&String> = own.chain(of_node).chain(container.tmpfs.iter().map(|it| &it.path)).collect();
        let mut paths: Vec<String> = declared.iter().filter_map(|path| cleaned(&format!("/{path}"))).collect();
        paths.sort();
        let mut found: Vec<String> = Vec::new();
        for path in paths {
            let files = self.mounts.iter().map(|mount| &mount.path);
            let mut outer = mounted.iter().copied().chain(files).chain(&found);
            if !is_reserved(&path) && !outer.any(|outer| Path::new(&path).starts_with(outer)) {
                found.push(path);
            }
        }
        found
    }

    /// The paths among [`Self::unmounted`] whose data must outlive a restart.
    pub fn unkept(&self, declared: &[String]) -> Vec<String> {
        let mut paths = if self.container.keeps_image_volumes { self.unmounted(declared) } else { Vec::new() };
        paths.retain(|path| !TEMPORARY.iter().any(|it| Path::new(path).starts_with(it)));
        paths
    }

    /// Why the image's `VOLUME` is temporary storage, if it is.
    pub fn why_no_implicit_volumes(&self) -> Option<&'static str> {
        let count = match &self.placement {
            Placement::Named(places) => places.iter().map(|place| place.replicas).sum(),
            Placement::Cluster { replicas } | Placement::EachNode { replicas } => *replicas,
        };
        match () {
            () if self.mode != RunMode::Service => Some("it is not a service"),
            () if count > 1 => Some("it has several instances"),
            () if self.updates.starts_first() => Some("it has `order: start-first`"),
            () if self.failover.is_some() => Some("its `failover` needs a `backup` of each volume"),
            () => None,
        }
    }

    /// Adds the implicit volumes for an image that declares these paths.
    pub fn add_implicit_volumes(&mut self, declared: &[String]) {
        if declared.is_empty() || self.shares_volumes() || self.why_no_implicit_volumes().is_some() {
            return;
        }
        for path in self.unkept(declared) {
            let name = implicit_name(None, &path);
            if self.volumes.len() < VOLUMES_MAX && self.volumes.iter().all(|volume| volume.name != name) {
                self.volumes.push(Volume::new(name, path).implicit());
            }
        }
    }

    /// Whether a volume binds its instance to a node only once a program has written to it.
    pub fn binds_when_written(&self, volume: &Volume) -> bool {
        volume.is_implicit || self.is_filled(&volume.path)
    }

    /// Whether the instances have volumes that bind them to their nodes from the first start.
    pub fn has_binding_volumes(&self) -> bool {
        self.volumes.iter().any(|volume| !self.binds_when_written(volume))
    }

    /// Whether the instances belong to the nodes of their volumes, whatever those contain.
    pub fn is_bound_by_volumes(&self) -> bool {
        self.has_binding_volumes() || self.shares_volumes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn implicit(fields: &str, declared: &[&str]) -> Vec<String> {
        let mut spec = ServiceSpec::parse(&format!("{{name: db, tag: v1, image: a, {fields}}}")).unwrap();
        let before = (spec.to_stored(), spec.launch_hash_input());
        spec.add_implicit_volumes(&declared.iter().map(ToString::to_string).collect::<Vec<_>>());
        assert_eq!((spec.to_stored(), spec.launch_hash_input()), before);
        spec.volumes.iter().filter(|it| it.is_implicit).map(|it| format!("{}={}", it.name, it.path)).collect()
    }

    #[test]
    fn only_the_unmounted_paths_of_a_single_instance_become_volumes() {
        let declared = ["/var/lib/db/", "/var/lib/db/wal", "data", "/tmp", "/proc/x", "/", "/.."];
        assert_eq!(implicit("", &declared), ["image.data=/data", "image.var-lib-db=/var/lib/db"]);
        assert_eq!(implicit("volumes: [{name: a, path: /var/lib}], tmpfs: [{path: /data}]", &declared), [""; 0]);
        for fields in ["replicas: 2", "order: start-first", "cronSchedule: '@daily'", "imageVolumes: false"] {
            assert_eq!(implicit(fields, &declared), [""; 0], "{fields}");
        }
    }

    #[test]
    fn different_paths_have_different_names() {
        let long = format!("/{}", "a".repeat(70));
        let paths = ["/a/b", "/a-b", "/a_b", "/A/b", "/é", "/ü", &long, &format!("{long}b")];
        let names: std::collections::BTreeSet<_> = paths.iter().map(|path| implicit_name(None, path)).collect();
        assert_eq!(names.len(), paths.len());
    }
}
