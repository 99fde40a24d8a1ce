//! The shape of JSON output: its keys and their types, without their values.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

/// The types at each path. The elements of an array have the path `ARRAY/*`.
#[derive(Default)]
pub(super) struct Shape(BTreeMap<String, BTreeSet<&'static str>>);

impl Shape {
    /// The combined shape of the values of a stream.
    pub(super) fn of(values: &[Value]) -> Self {
        let mut shape = Self::default();
        values.iter().for_each(|value| shape.add(String::new(), value));
        shape
    }

    fn add(&mut self, path: String, value: &Value) {
        let kind = match value {
            Value::Null => "null",
            Value::Bool(_) => "boolean",
            Value::Number(_) => "number",
            Value::String(_) => "string",
            Value::Array(elements) => {
                elements.iter().for_each(|element| self.add(format!("{path}/*"), element));
                "array"
            }
            Value::Object(fields) => {
                fields.iter().for_each(|(key, field)| self.add(format!("{path}/{}", key.replace('/', "~1")), field));
                "object"
            }
        };
        self.0.entry(path).or_default().insert(kind);
    }

    /// The topmost paths that `later` lacks or has with another type. Unless `is_settled`, a null or an empty array in
    /// `later` stands for a value that is yet to come.
    pub(super) fn lost_in(&self, later: &Self, is_settled: bool) -> Vec<String> {
        let is_kept = |path: &str, kinds: &BTreeSet<&str>| match later.0.get(path) {
            Some(found) if !is_settled && found.contains("null") => true,
            Some(found) => kinds.iter().all(|kind| *kind == "null" || found.contains(kind)),
            None => !is_settled && path.ends_with("/*"),
        };
        let has_parent = |path: &str| {
            let Some((parent, key)) = path.rsplit_once('/') else { return true };
            later.0.get(parent).is_some_and(|found| found.contains(if key == "*" { "array" } else { "object" }))
        };
        let lost = self.0.iter().filter(|(path, kinds)| has_parent(path) && !is_kept(path, kinds));
        lost.map(|(path, _)| if path.is_empty() { "/".to_owned() } else { path.clone() }).collect()
    }
}

#[test]
fn keys_may_be_added_but_not_removed_or_retyped() {
    let lost = |before: &str, after: &str, is_settled| {
        let [before, after] = [before, after].map(|text| Shape::of(&[text.parse().unwrap()]));
        before.lost_in(&after, is_settled).join(" ")
    };
    assert_eq!(lost(r#"{"a": 1, "b": null}"#, r#"{"a": 2, "b": "x", "c": 3}"#, true), "");
    assert_eq!(lost(r#"[{"a": {"b": 1}, "c": 1, "d": null}]"#, r#"[{"a": "x", "c": "1"}]"#, false), "/*/a /*/c /*/d");
    assert_eq!(lost("[]", "{}", false), "/");
    for (is_settled, expected) in [(true, "/a/* /c"), (false, "")] {
        assert_eq!(lost(r#"{"a": [{"b": 1}], "c": {"d": 1}}"#, r#"{"a": [], "c": null}"#, is_settled), expected);
    }
}
