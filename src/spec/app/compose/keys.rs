//! Reads a map key by key, and reports the keys that nothing has read. Pure.

use std::cell::{Cell, RefCell};

use serde_json::{Map, Value};

use super::document::scalar;
use crate::check::joined;
use crate::mistake::Mistake;
use crate::tree::shortened;

/// The notes and refusals of a conversion, each of them once.
#[derive(Default)]
pub(super) struct Report {
    notes: RefCell<Vec<Mistake>>,
    refused: RefCell<Vec<Mistake>>,
    /// Whether a key was refused as a whole, so that removing the key is a remedy.
    pub(super) has_unsupported: Cell<bool>,
}

impl Report {
    pub(super) fn note(&self, path: &str, message: impl Into<String>) {
        add(&self.notes, Mistake::new(path, message));
    }

    pub(super) fn refuse(&self, path: &str, message: impl Into<String>) {
        add(&self.refused, Mistake::new(path, message));
    }

    /// The notes and the refusals.
    pub(super) fn take(&self) -> (Vec<Mistake>, Vec<Mistake>) {
        (self.notes.take(), self.refused.take())
    }
}

fn add(list: &RefCell<Vec<Mistake>>, entry: Mistake) {
    let mut list = list.borrow_mut();
    if !list.contains(&entry) {
        list.push(entry);
    }
}

/// The keys of a map that have not been read yet. A key without a value counts as omitted.
pub(super) struct Keys<'a> {
    path: String,
    left: Map<String, Value>,
    /// The keys that were looked for, which a misspelled key may mean.
    known: Vec<String>,
    report: &'a Report,
}

impl<'a> Keys<'a> {
    pub(super) fn new(path: &str, value: Option<Value>, report: &'a Report) -> Self {
        let left = match value {
            Some(Value::Object(map)) => map,
            None | Some(Value::Null) => Map::new(),
            Some(_) => {
                report.refuse(path, "expected a map");
                Map::new()
            }
        };
        Self { path: path.to_owned(), left, known: Vec::new(), report }
    }

    /// The path of a key. An empty key means the map itself.
    pub(super) fn path(&self, key: &str) -> String {
        if key.is_empty() { self.path.clone() } else { joined(&self.path, &shortened(key)) }
    }

    pub(super) fn note(&self, key: &str, message: impl Into<String>) {
        self.report.note(&self.path(key), message);
    }

    pub(super) fn refuse(&self, key: &str, message: impl Into<String>) {
        self.report.refuse(&self.path(key), message);
    }

    pub(super) fn take(&mut self, key: &str) -> Option<Value> {
        self.known.push(key.to_owned());
        self.left.shift_remove(key).filter(|value| !value.is_null())
    }

    /// Whether a key that has not been read has this text.
    pub(super) fn has(&self, key: &str, text: &str) -> bool {
        self.left.get(key).is_some_and(|value| value == text)
    }

    /// A scalar, as text.
    pub(super) fn text(&mut self, key: &str) -> Option<String> {
        let text = scalar(&self.take(key)?);
        if text.is_none() {
            self.refuse(key, "expected a single value, not a list or a map");
        }
        text.filter(|text| !text.is_empty())
    }

    /// A scalar that `parse` accepts. `expected` describes such values.
    pub(super) fn parsed<T>(&mut self, key: &str, expected: &str, parse: impl FnOnce(&str) -> Option<T>) -> Option<T> {
        let text = self.text(key)?;
        let value = parse(&text);
        if value.is_none() {
            self.refuse(key, format!("found `{}`, expected {expected}", shortened(&text)));
        }
        value
    }

    pub(super) fn flag(&mut self, key: &str) -> Option<bool> {
        self.parsed(key, "`true` or `false`", |text| match text.to_ascii_lowercase().as_str() {
            "true" | "yes" | "y" | "on" => Some(true),
            "false" | "no" | "n" | "off" => Some(false),
            _ => None,
        })
    }

    pub(super) fn whole(&mut self, key: &str) -> Option<u64> {
        self.parsed(key, "a whole number", |text| text.parse().ok())
    }

    fn list(&mut self, key: &str) -> Vec<Value> {
        match self.take(key) {
            Some(Value::Array(list)) => list,
            None => Vec::new(),
            Some(_) => {
                self.refuse(key, "expected a list");
                Vec::new()
            }
        }
    }

    pub(super) fn texts(&mut self, key: &str) -> Vec<String> {
        let list = self.list(key);
        let texts: Vec<String> = list.iter().filter_map(scalar).collect();
        if texts.len() < list.len() {
            self.refuse(key, "expected a list of single values; quote an entry that contains `: `");
        }
        texts
    }

    pub(super) fn map(&mut self, key: &str) -> Self {
        Self::new(&self.path(key), self.take(key), self.report)
    }

    /// The entries of a list of maps.
    pub(super) fn maps(&mut self, key: &str) -> Vec<Self> {
        let (path, report) = (self.path(key), self.report);
        let entry = |(at, value)| Self::new(&format!("{path}[{at}]"), Some(value), report);
        self.list(key).into_iter().enumerate().map(entry).collect()
    }

    /// The entries of a map from names to maps.
    pub(super) fn named(&mut self, key: &str) -> Vec<(String, Self)> {
        let all = self.map(key);
        let entry = |(name, value): (&String, &Value)| {
            (name.clone(), Self::new(&all.path(name), Some(value.clone()), all.report))
        };
        all.left.iter().map(entry).collect()
    }

    pub(super) fn into_entries(self) -> Map<String, Value> {
        self.left
    }

    /// Notes that these keys have no effect.
    pub(super) fn ignore(&mut self, keys: &[&str], reason: &str) {
        for key in keys {
            if self.take(key).is_some_and(|value| asks_something(&value)) {
                self.note(key, format!("ignored; {reason}"));
            }
        }
    }

    /// Refuses a key with a message of its own.
    pub(super) fn reject(&mut self, key: &str, message: &str) {
        if self.take(key).is_some_and(|value| asks_something(&value)) {
            self.report.has_unsupported.set(true);
            self.refuse(key, message);
        }
    }

    /// Refuses all keys that are left, except the extensions of other tools.
    pub(super) fn finish(self) {
        let is_foreign = |key: &str| key.starts_with("x-") && key != super::EXTENSION;
        for (key, _) in self.left.iter().filter(|(key, value)| !is_foreign(key) && asks_something(value)) {
            let distance = |known: &&String| strsim::osa_distance(known, key);
            // One typo in five letters: `cpu_count` and `cpu_quota` are different keys.
            match self.known.iter().min_by_key(distance).filter(|best| distance(best) <= key.len() / 5) {
                Some(meant) => self.refuse(key, format!("unknown key; did you mean `{meant}`?")),
                None => {
                    self.report.has_unsupported.set(true);
                    self.refuse(key, "not supported");
                }
            }
        }
    }
}

/// Whether a value differs from omitting its key. This holds for the keys whose default is off or empty.
fn asks_something(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(flag) => *flag,
        Value::Number(_) => true,
        Value::String(text) => !text.is_empty() && text != "false",
        Value::Array(list) => !list.is_empty(),
        Value::Object(map) => !map.is_empty(),
    }
}
