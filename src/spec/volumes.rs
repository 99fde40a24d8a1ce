//! Volumes: folders for data that outlives instances and revisions. Pure.

use std::path::Path;

use serde_json::{Map, Value, json};

use narun_core::ids::VolumeName;

use crate::ServiceSpec;
use crate::backup::{self, Backup};
use crate::mistake::Mistake;
use crate::mounts::{Mount, cleaned};
use crate::tree::{self, Node, shortened};

/// Maximum number of volumes of one service. Each node reports all its volumes to every other node.
pub(crate) const VOLUMES_MAX: usize = 16;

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
}

impl ServiceSpec {
    /// Whether the instances keep persistent data on their nodes.
    pub fn has_volumes(&self) -> bool {
        !self.volumes.is_empty()
    }
}

/// Reads the volumes. Values that were already reported as invalid count as omitted. Paths can nest in an image,
/// where each of them is a mount point.
pub(crate) fn volumes(list: &[Node], mounts: &[Mount], can_nest: bool, mistakes: &mut Vec<Mistake>) -> Vec<Volume> {
    let mut volumes: Vec<Volume> = Vec::new();
    for (position, node) in list.iter().enumerate() {
        let Node::Map(given) = node else { continue };
        let text = |name| tree::field(given, name).and_then(Node::text);
        let name = text("name").and_then(|name| VolumeName::new(name).ok());
        let (Some(name), Some(path)) = (name, text("path").and_then(cleaned)) else { continue };
        let size_mb = match tree::field(given, "sizeMB") {
            Some(Node::Whole(size, _)) => u64::try_from(*size).unwrap_or(0),
            _ => 0,
        };
        if volumes.iter().any(|other| other.name == name) {
            mistakes
                .push(Mistake::new(format!("volumes[{position}].name"), format!("`{name}` is listed more than once")));
            continue;
        }
        let other = volumes.iter().map(|volume| &volume.path).chain(mounts.iter().map(|mount| &mount.path));
        if let Some(other) = other.into_iter().find(|other| **other == path || !can_nest && overlap(&path, other)) {
            let message = match *other == path {
                true => format!("`{}` is listed more than once", shortened(&path)),
                false => format!("`{}` and `{}` overlap", shortened(&path), shortened(other)),
            };
            mistakes.push(Mistake::new(format!("volumes[{position}].path"), message));
            continue;
        }
        let backup = tree::field(given, "backup").and_then(Node::fields);
        let backup = backup.map(|given| backup::read(given, &format!("volumes[{position}].backup"), mistakes));
        volumes.push(Volume { name, path, size_mb, backup });
    }
    volumes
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
        Value::Object(fields)
    };
    let mut fields = Map::new();
    if !volumes.is_empty() {
        fields.insert("volumes".to_owned(), volumes.iter().map(written).collect());
    }
    fields
}
