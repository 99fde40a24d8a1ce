//! Where a program's output goes besides its own node. Pure.

use serde_json::{Map, Value, json};

use crate::fields::{Absent, Field, Shape, field};
use crate::tree::{self, Fields, Node};

/// Maximum of `copyMB`. More belongs in a log server.
const COPY_MB_MAX: u64 = 4_096;

pub(crate) const FIELDS: &[Field] = &[
    field("copyMB", Shape::Whole(0, COPY_MB_MAX), Absent::Unlike, "the size of each compressed copy, in MiB; 0: none"),
    field("export", Shape::Flag, Absent::Unlike, "whether the output is exported by OTLP"),
];

/// The field `logs`. The defaults depend on the cluster's settings and on `showSecrets`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Logs {
    /// The budget for the copies on each other node, in MiB.
    pub copy_mb: Option<u32>,
    pub export: Option<bool>,
}

pub(crate) fn read(top: &Fields) -> Logs {
    let Some(given) = tree::field(top, "logs").and_then(Node::fields) else { return Logs::default() };
    Logs {
        copy_mb: tree::whole(given, "copyMB").and_then(|size| u32::try_from(size).ok()),
        export: tree::flag(given, "export"),
    }
}

/// Writes the `logs` field, unless it has its default.
pub(crate) fn write(Logs { copy_mb, export }: &Logs) -> Map<String, Value> {
    let fields = tree::present([("copyMB", copy_mb.map(|it| json!(it))), ("export", export.map(|it| json!(it)))]);
    tree::present([("logs", (!fields.is_empty()).then_some(Value::Object(fields)))])
}
