//! Volumes: folders for data that outlives instances and revisions. Pure.

use std::path::Path;

use serde_json::{Map, Value, json};

use narun_core::ids::{ServiceName, VolumeName};

use crate::backup::{self, Backup};
use crate::mistake::Mistake;
use crate::mounts::{Mount, cleaned};
use crate::tree::{self, Fields, Node, shortened};
use crate::{CronScope, Placement, RunMode, ServiceSpec};

/// Maximum number of volumes of one service, and so of an app's shared volumes. Large Compose projects have about 50.
/// Each node reports all its volumes to every other node.
pub const VOLUMES_MAX: usize = 64;

/// The same limit in versions before 0.14.
pub(crate) const VOLUMES_MAX_OF_0_13: usize = 16;

/// A volume of each instance.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Volume {
    /// Unique in the specification.
    pub name: VolumeName,
    /// Where the program finds it: under the working directory, or an absolute path; without `.` and `..`.
    pub path: String,
    /// The size limit in MiB; 0 for none.
    pub size_mb: u64,
    pub backup: Option<Backup>,
    /// The volume whose data this one takes over when it is added.
    pub renamed_from: Option<FormerName>,
    /// Like `renamed_from`, but a node has inferred it for one deploy. It is not stored.
    pub continues: Option<FormerName>,
    /// Whether only the image's `VOLUME` declares it. It is then not stored.
    pub is_implicit: bool,
}

impl Volume {
    pub fn new(name: VolumeName, path: String) -> Self {
        Self { name, path, size_mb: 0, backup: None, renamed_from: None, continues: None, is_implicit: false }
    }

    #[must_use]
    pub fn implicit(self) -> Self {
        Self { is_implicit: true, ..self }
    }
}

/// The value of `renamedFrom`: `VOLUME`, or `SERVICE/VOLUME`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FormerName {
    /// Another part of the app, or `None` for the same service.
    pub service: Option<ServiceName>,
    pub volume: VolumeName,
}

impl std::str::FromStr for FormerName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (service, volume) = text.split_once('/').map_or((None, text), |(service, volume)| (Some(service), volume));
        Ok(Self {
            service: service.map(ServiceName::new).transpose().map_err(|error| error.to_string())?,
            volume: VolumeName::new(volume).map_err(|error| error.to_string())?,
        })
    }
}

impl std::fmt::Display for FormerName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.service {
            Some(service) => write!(f, "{service}/{}", self.volume),
            None => self.volume.fmt(f),
        }
    }
}

/// One of the app's shared volumes, as a part mounts it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SharedVolume {
    pub name: VolumeName,
    /// As for a [`Volume`].
    pub path: String,
    pub is_read_only: bool,
    /// The directory in the volume that is mounted, if it is not the whole volume.
    pub subpath: Option<String>,
}

impl ServiceSpec {
    /// Whether the instances keep persistent data on their nodes.
    pub fn has_volumes(&self) -> bool {
        !self.volumes.is_empty()
    }

    /// Whether the instances mount volumes that belong to their app.
    pub fn shares_volumes(&self) -> bool {
        !self.shared_volumes.is_empty()
    }

    /// Whether the instances must run where their own or their app's volumes are.
    pub fn uses_volumes(&self) -> bool {
        self.has_volumes() || self.shares_volumes()
    }
}

/// Reads the lists of volumes. Values that were already reported as invalid count as omitted.
pub(crate) struct Reader<'a> {
    pub(crate) top: &'a Fields,
    pub(crate) mounts: &'a [Mount],
    /// Paths can nest in an image, where each of them is a mount point.
    pub(crate) can_nest: bool,
}

impl<'a> Reader<'a> {
    pub(crate) fn volumes(&self, mistakes: &mut Vec<Mistake>) -> Vec<Volume> {
        let entries = self.entries("volumes", mistakes);
        let volume = |(position, given, name, path): Entry<'a>| Volume {
            size_mb: tree::whole(given, "sizeMB").unwrap_or(0),
            backup: tree::field(given, "backup")
                .and_then(Node::fields)
                .map(|given| backup::read(given, &format!("volumes[{position}].backup"), mistakes)),
            renamed_from: tree::text(given, "renamedFrom").and_then(|text| text.parse().ok()),
            ..Volume::new(name, path)
        };
        entries.into_iter().map(volume).collect()
    }

    pub(crate) fn shared_volumes(&self, mistakes: &mut Vec<Mistake>) -> Vec<SharedVolume> {
        let volume = |(_, given, name, path): Entry<'a>| SharedVolume {
            name,
            path,
            is_read_only: tree::flag(given, "readOnly") == Some(true),
            subpath: tree::text(given, "subpath").and_then(cleaned),
        };
        self.entries("sharedVolumes", mistakes).into_iter().map(volume).collect()
    }

    /// The entries of a list that have a name and a path of their own.
    fn entries(&self, field: &str, mistakes: &mut Vec<Mistake>) -> Vec<Entry<'a>> {
        let mut entries: Vec<Entry<'a>> = Vec::new();
        for (position, node) in tree::list(self.top, field).iter().enumerate() {
            let Node::Map(given) = node else { continue };
            let name = tree::text(given, "name").and_then(|name| VolumeName::new(name).ok());
            let (Some(name), Some(path)) = (name, tree::text(given, "path").and_then(cleaned)) else { continue };
            let mounts = self.mounts.iter().filter(|mount| !(self.can_nest && mount.fills(&path)));
            let mut paths = entries.iter().map(|(.., path)| path).chain(mounts.map(|mount| &mount.path));
            let (key, message) = match paths.find(|other| **other == path || !self.can_nest && overlap(&path, other)) {
                _ if field == "volumes" && entries.iter().any(|(_, _, other, _)| *other == name) => {
                    ("name", format!("`{name}` is listed more than once"))
                }
                Some(other) if *other == path => ("path", format!("`{}` is listed more than once", shortened(&path))),
                Some(other) => ("path", format!("`{}` and `{}` overlap", shortened(&path), shortened(other))),
                None => {
                    entries.push((position, given, name, path));
                    continue;
                }
            };
            mistakes.push(Mistake::new(format!("{field}[{position}].{key}"), message));
        }
        entries
    }
}

/// The position, the fields, the name and the path of a volume.
type Entry<'a> = (usize, &'a Fields, VolumeName, String);

/// Checks that nothing else decides where a part with shared volumes runs.
pub(crate) fn between_fields(spec: &ServiceSpec) -> Vec<Mistake> {
    let is_per_node = matches!(&spec.mode, RunMode::Cron(cron) if cron.scope == CronScope::Node);
    let conflicts = [
        (spec.has_volumes(), "cannot be combined with `volumes`; add those to the app's `sharedVolumes`"),
        (is_per_node, "cannot be combined with `cronScope: node`, because the volumes are on one node"),
        (
            !is_per_node && !matches!(spec.placement, Placement::Cluster { .. }),
            "cannot be combined with `nodes`, because the instances run where the volumes are; `constraints` select \
             their first node",
        ),
    ];
    let found = conflicts.into_iter().filter(|(applies, _)| *applies && spec.shares_volumes());
    found.map(|(_, text)| Mistake::new("sharedVolumes", text)).collect()
}

fn overlap(one: &str, other: &str) -> bool {
    let (one, other) = (Path::new(one), Path::new(other));
    one.starts_with(other) || other.starts_with(one)
}

/// Writes the `volumes` field, unless it is empty.
pub(crate) fn write(volumes: &[Volume]) -> Map<String, Value> {
    let written = |volume: &Volume| {
        let mut fields = Map::new();
        fields.insert("name".to_owned(), json!(volume.name.as_str()));
        fields.insert("path".to_owned(), json!(volume.path));
        if volume.size_mb != 0 {
            fields.insert("sizeMB".to_owned(), json!(volume.size_mb));
        }
        if let Some(backup) = &volume.backup {
            fields.insert("backup".to_owned(), Value::Object(backup::write(backup)));
        }
        fields.extend(volume.renamed_from.as_ref().map(|former| ("renamedFrom".to_owned(), json!(former.to_string()))));
        Value::Object(fields)
    };
    let mut fields = Map::new();
    let declared: Vec<Value> = volumes.iter().filter(|volume| !volume.is_implicit).map(written).collect();
    if !declared.is_empty() {
        fields.insert("volumes".to_owned(), declared.into());
    }
    fields
}

/// Writes the `sharedVolumes` field, unless it is empty.
pub(crate) fn write_shared(volumes: &[SharedVolume]) -> Map<String, Value> {
    let written = |SharedVolume { name, path, is_read_only, subpath }: &SharedVolume| {
        Value::Object(tree::present([
            ("name", Some(json!(name.as_str()))),
            ("path", Some(json!(path))),
            ("readOnly", is_read_only.then_some(json!(true))),
            ("subpath", subpath.as_ref().map(|path| json!(path))),
        ]))
    };
    tree::present([("sharedVolumes", (!volumes.is_empty()).then(|| volumes.iter().map(written).collect()))])
}
