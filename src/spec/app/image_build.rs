//! `buildImage`: a part's image that the client builds from a Dockerfile. Pure.

use std::collections::BTreeMap;

use crate::check::{self, joined};
use crate::fields::Absent::{self, Empty, Refused};
use crate::fields::Shape::{self, Flag, Text};
use crate::fields::{Field, field};
use crate::mistake::Mistake;
use crate::tree::{self, Node};
use crate::words;

pub(super) const FIELDS: &[Field] = &[
    field("context", Text(&words::PATH), Refused, ""),
    field("dockerfile", Text(&words::PATH), Empty, ""),
    field("target", Text(&words::LABEL), Empty, ""),
    field("args", Shape::Own("{}"), Empty, ""),
    field("platform", Text(&words::LABEL), Empty, ""),
    field("alwaysPull", Flag, Absent::Flag(false), ""),
    field("noCache", Flag, Absent::Flag(false), ""),
];

/// The arguments of a build.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ImageBuild {
    /// A folder, relative to the app file.
    pub context: String,
    /// Relative to the context.
    pub dockerfile: Option<String>,
    /// The stage to build.
    pub target: Option<String>,
    pub args: BTreeMap<String, String>,
    /// `None` means the client's platform.
    pub platform: Option<String>,
    /// Whether the base images are pulled although the builder has them.
    pub always_pulls: bool,
    pub skips_cache: bool,
}

impl ImageBuild {
    pub(super) fn read(node: &Node, path: &str, mistakes: &mut Vec<Mistake>) -> Option<Self> {
        let Node::Map(given) = node else {
            mistakes.push(Mistake::new(path, format!("found {}, expected a map with `context`", node.described())));
            return None;
        };
        check::fields(FIELDS, given, path, mistakes);
        let entry = |(name, value): &(String, Node)| Some((name.clone(), value.text()?.to_owned()));
        let args =
            tree::field(given, "args").map_or(Some(BTreeMap::new()), |it| it.fields()?.iter().map(entry).collect());
        if args.is_none() {
            mistakes.push(Mistake::new(joined(path, "args"), "expected a map from names to texts"));
        }
        let text = |name| tree::text(given, name).filter(|text| !text.is_empty()).map(str::to_owned);
        Some(Self {
            context: text("context")?,
            dockerfile: text("dockerfile"),
            target: text("target"),
            args: args?,
            platform: text("platform"),
            always_pulls: tree::flag(given, "alwaysPull") == Some(true),
            skips_cache: tree::flag(given, "noCache") == Some(true),
        })
    }
}
