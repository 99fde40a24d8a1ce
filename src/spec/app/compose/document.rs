//! Parses one Compose file: resolves its merge keys, tags and variables. Pure.

use serde_json::{Map, Value, json};

use super::keys::Report;
use super::paths::{WINDOWS_PATH, is_windows_path};
use super::variables::Variables;
use super::{EXTENSION, Host};
use crate::mistake::{Mistake, Mistakes};
use crate::tree::{self, Fields, Node, shortened};

/// The keys that lead to a value.
pub(super) type KeyPath = Vec<String>;

/// A parsed file whose variables are not replaced yet.
pub(super) struct File {
    path: String,
    top: Fields,
}

/// The content of a file.
pub(super) struct Document {
    pub(super) top: Value,
    /// The keys with `!reset` or `!override`, whose earlier values do not apply.
    pub(super) replaced: Vec<KeyPath>,
}

pub(super) fn text_of(path: &str, host: &dyn Host) -> Result<String, Mistakes> {
    let text = host.read(path).and_then(|bytes| crate::decode(&bytes).map_err(|error| error.to_string()));
    text.map_err(|cause| Mistake::new("", unreadable(path, &cause)).into())
}

/// The message for a file that cannot be read.
pub(super) fn unreadable(path: &str, cause: &str) -> String {
    format!("cannot read {}: {}", path.escape_debug(), if is_windows_path(path) { WINDOWS_PATH } else { cause })
}

impl File {
    pub(super) fn read(path: &str, host: &dyn Host) -> Result<Self, Mistakes> {
        let top = match Node::read_compose(&text_of(path, host)?) {
            Ok(Node::Map(top)) => Ok(top),
            Err(tree::TreeError::Empty) => Ok(Fields::new()),
            Ok(other) => Err(format!("found {}, expected a map with `services`", other.described())),
            Err(error) => Err(error.to_string()),
        };
        let top = top.map_err(|message| Mistake::new("", format!("{}: {message}", path.escape_debug())))?;
        Ok(Self { path: path.to_owned(), top })
    }

    /// The project's name, if the file sets it.
    pub(super) fn name(&self, variables: &Variables<'_>) -> Option<String> {
        let (name, _) = variables.interpolate(tree::text(&self.top, "name")?).ok()?;
        Some(name).filter(|name| !name.is_empty())
    }

    pub(super) fn resolve(&self, variables: &Variables<'_>, report: &Report) -> Result<Document, Mistakes> {
        let mut resolver = Resolver { variables, report, path: Vec::new(), replaced: Vec::new(), mistakes: Vec::new() };
        let top = resolver.map(&self.top);
        let within = |mistake: Mistake| Mistake::new("", format!("{}: {mistake}", self.path.escape_debug()));
        Mistakes::check(resolver.mistakes).map_err(|mistakes| mistakes.map(within))?;
        Ok(Document { top, replaced: resolver.replaced })
    }
}

struct Resolver<'a> {
    variables: &'a Variables<'a>,
    report: &'a Report,
    /// Where the current value is.
    path: KeyPath,
    replaced: Vec<KeyPath>,
    mistakes: Vec<Mistake>,
}

impl Resolver<'_> {
    fn wrong(&mut self, message: impl Into<String>) {
        let path: Vec<String> = self.path.iter().map(|key| shortened(key)).collect();
        self.mistakes.push(Mistake::new(path.join("."), message));
    }

    /// Returns `None` for a value with `!reset`.
    fn value(&mut self, node: &Node) -> Option<Value> {
        Some(match node {
            Node::Null => Value::Null,
            Node::Flag(flag, _) => json!(flag),
            // narun's own fields read `0644` as text.
            Node::Whole(number, Some(written))
                if *written != number.to_string() && self.path.iter().any(|key| key == EXTENSION) =>
            {
                json!(written)
            }
            Node::Whole(number, _) => match (i64::try_from(*number), u64::try_from(*number)) {
                (Ok(number), _) => json!(number),
                (_, Ok(number)) => json!(number),
                _ => json!(*number as f64),
            },
            Node::Fraction(number, _) => {
                if !number.is_finite() {
                    self.wrong("found a number that is not finite; put it in quotes");
                }
                json!(number)
            }
            Node::Text(text) => json!(self.text(text)),
            Node::List(list) => list.iter().filter_map(|node| self.value(node)).collect(),
            Node::Map(fields) => match &fields[..] {
                [(tag, inner)] if tree::COMPOSE_TAGS.contains(&tag.as_str()) => {
                    self.replaced.push(self.path.clone());
                    return if tag == "!reset" { None } else { self.value(inner) };
                }
                _ => self.map(fields),
            },
        })
    }

    fn text(&mut self, text: &str) -> String {
        let (value, unset) = self.variables.interpolate(text).map_err(|error| self.wrong(error)).unwrap_or_default();
        for name in unset {
            self.report.note("", format!("the variable `{}` is not set, and counts as empty", shortened(&name)));
        }
        value
    }

    fn map(&mut self, fields: &Fields) -> Value {
        let mut map = Map::new();
        for (key, node) in self.merged(fields) {
            self.path.push(key.clone());
            map.extend(self.value(node).map(|value| (key.clone(), value)));
            self.path.pop();
        }
        Value::Object(map)
    }

    /// The fields of a map, followed by those that its `<<` adds. The first of several merged maps wins.
    fn merged<'n>(&mut self, fields: &'n Fields) -> Vec<(&'n String, &'n Node)> {
        let mut all: Vec<(&String, &Node)> = Vec::new();
        let mut seen = std::collections::BTreeSet::new();
        for (key, node) in fields {
            if !seen.insert(key) {
                self.wrong(format!("`{}` is given twice", shortened(key)));
            }
            all.extend((key != "<<").then_some((key, node)));
        }
        let sources = match tree::field(fields, "<<") {
            Some(Node::List(list)) => &list[..],
            node => node.map(std::slice::from_ref).unwrap_or_default(),
        };
        for source in sources {
            match source {
                Node::Map(fields) => all.extend(self.merged(fields).into_iter().filter(|(key, _)| seen.insert(*key))),
                other => self.wrong(format!("found {} in `<<`, expected a map", other.described())),
            }
        }
        all
    }
}

/// The text that Compose makes of a scalar. It writes numbers as Go does: `1.10` is `1.1`, and `1e6` is `1e+06`.
pub(super) fn scalar(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Bool(flag) => Some(flag.to_string()),
        Value::Number(number) if !number.is_f64() => Some(number.to_string()),
        Value::Number(number) => {
            let number = number.as_f64()?;
            let scientific = format!("{number:e}");
            let (digits, exponent) = scientific.split_once('e')?;
            let exponent: i32 = exponent.parse().ok()?;
            Some(if (-4..6).contains(&exponent) { number.to_string() } else { format!("{digits}e{exponent:+03}") })
        }
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}
