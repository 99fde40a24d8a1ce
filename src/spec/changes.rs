//! Field-by-field differences between two specifications. Pure.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use crate::ServiceSpec;
use crate::dotenv::looks_secret;

/// A field whose value changed. `None` means that the field is omitted.
#[derive(serde::Serialize, Clone, PartialEq, Eq, Debug)]
pub struct Change {
    /// The field's path, such as `env[PORT].value`.
    pub field: String,
    pub before: Option<Value>,
    pub after: Option<Value>,
}

impl ServiceSpec {
    /// The differences from an earlier specification. Values that look like passwords are masked.
    pub fn changes_since(&self, before: &Self) -> Vec<Change> {
        let (old, new) = (Flat::of(before), Flat::of(self));
        let fields: BTreeSet<&String> = old.leaves.keys().chain(new.leaves.keys()).collect();
        let change = |field: &String| Change {
            field: field.clone(),
            before: old.leaf(field, &new).cloned(),
            after: new.leaf(field, &old).cloned(),
        };
        let reordered = old.lists.iter().filter_map(|(field, before)| {
            let after = new.lists.get(field)?;
            let (kept, moved) =
                (before.iter().filter(|it| after.contains(it)), after.iter().filter(|it| before.contains(it)));
            kept.ne(moved).then(|| Change {
                field: field.clone(),
                before: Some(json!(before)),
                after: Some(json!(after)),
            })
        });
        fields
            .into_iter()
            .map(change)
            .filter(|change| change.before != change.after)
            .map(masked)
            .chain(reordered)
            .collect()
    }

    /// Whether deploying this specification replaces the running instances of `before`.
    pub fn replaces(&self, before: &Self) -> bool {
        self.launch_hash_input() != before.launch_hash_input()
    }
}

/// Differences end up in the logs of CI systems.
fn masked(mut change: Change) -> Change {
    let variable = change.field.strip_prefix("env[").and_then(|rest| rest.strip_suffix("].value")).unwrap_or_default();
    let is_secret = |value: &Value| value.as_str().is_some_and(|text| looks_secret(variable, text));
    if change.before.iter().chain(&change.after).any(is_secret) {
        change.before = change.before.map(|_| json!("(old value)"));
        change.after = change.after.map(|_| json!("(new value)"));
    }
    change
}

/// A specification as values by path.
#[derive(Default)]
struct Flat {
    leaves: BTreeMap<String, Value>,
    /// The paths of all objects, including list entries.
    objects: BTreeSet<String>,
    /// The keys of each list's entries, in order.
    lists: BTreeMap<String, Vec<String>>,
}

impl Flat {
    fn of(spec: &ServiceSpec) -> Self {
        let mut flat = Self::default();
        flat.add(String::new(), Value::Object(spec.to_written()));
        flat
    }

    /// The value at a path. An object without fields has no value if `other` has the object too, because the changes
    /// of its fields describe the difference.
    fn leaf(&self, path: &str, other: &Self) -> Option<&Value> {
        self.leaves.get(path).filter(|_| !(self.objects.contains(path) && other.objects.contains(path)))
    }

    /// List entries are keyed by name if they have one, so that inserting an entry does not change the others.
    fn add(&mut self, path: String, value: Value) {
        match value {
            Value::Object(fields) => {
                self.objects.insert(path.clone());
                if fields.is_empty() {
                    self.leaves.entry(path.clone()).or_insert(json!({}));
                }
                for (name, value) in fields {
                    self.add(if path.is_empty() { name } else { format!("{path}.{name}") }, value);
                }
            }
            Value::Array(entries) if !entries.is_empty() => {
                let mut keys = Vec::new();
                for (at, mut entry) in entries.into_iter().enumerate() {
                    let name = take_name(&mut entry, &keys);
                    let key = name.clone().unwrap_or_else(|| at.to_string());
                    if name.is_some() && entry == json!({}) {
                        self.leaves.insert(format!("{path}[{key}]"), json!(name));
                    }
                    self.add(format!("{path}[{key}]"), entry);
                    keys.push(key);
                }
                self.lists.insert(path, keys);
            }
            value => drop(self.leaves.insert(path, value)),
        }
    }
}

/// Removes and returns the name of a list entry, unless an earlier entry has the same name.
fn take_name(entry: &mut Value, taken: &[String]) -> Option<String> {
    let fields = entry.as_object_mut()?;
    let key = ["name", "path"].into_iter().find(|key| fields.contains_key(*key))?;
    let name = fields[key].as_str().filter(|name| !taken.iter().any(|other| other == name))?.to_owned();
    fields.remove(key);
    Some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changes(before: &str, after: &str) -> Vec<String> {
        let spec = |text: &str| ServiceSpec::parse(&format!("name: web\ntag: v1\n{text}")).unwrap();
        let text = |value: Option<Value>| value.map_or("-".to_owned(), |value| value.to_string());
        let changes = spec(after).changes_since(&spec(before)).into_iter();
        changes.map(|one| format!("{}: {} {}", one.field, text(one.before), text(one.after))).collect()
    }

    #[test]
    fn changes_are_reported_by_field() {
        assert!(changes("args: [a, b]", "args: [a, b]\nstopGraceSeconds: 10").is_empty());
        assert_eq!(
            changes(
                "args: [a]\nenv: [{name: A, value: '1'}, {name: B, value: '2'}]",
                "args: [a, c]\nenv: [{name: B, value: '3'}]"
            ),
            ["args[1]: - \"c\"", "env[A].value: \"1\" -", "env[B].value: \"2\" \"3\""]
        );
        assert_eq!(
            changes("replicas: 2", "nodes: [{name: n1}]\nhealth: {tcp: {port: 80}}"),
            ["health.tcp.port: - 80", "nodes[n1].replicas: - 1", "replicas: 2 -"]
        );
    }

    #[test]
    fn entries_without_values_and_their_order_are_changes() {
        let (http, both) = ("ports: [{name: http}]", "ports: [{name: http}, {name: admin}]");
        assert_eq!(changes(both, http), ["ports[admin]: \"admin\" -"]);
        assert_eq!(changes("", http), ["ports[http]: - \"http\""]);
        assert_eq!(changes(http, "ports: [{name: http, port: 80}]"), ["ports[http].port: - 80"]);
        assert_eq!(
            changes(both, "ports: [{name: admin}, {name: http}]"),
            [r#"ports: ["http","admin"] ["admin","http"]"#]
        );
        assert_eq!(changes("health: {notify: {}}", ""), ["health.notify: {} -"]);
    }
}
