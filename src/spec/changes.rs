//! Field-by-field differences between two specifications. Pure.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::ServiceSpec;

/// A field whose value changed. `None` means that the field is omitted.
#[derive(serde::Serialize, Clone, PartialEq, Eq, Debug)]
pub struct Change {
    /// The field's path, such as `env[PORT].value`.
    pub field: String,
    pub before: Option<Value>,
    pub after: Option<Value>,
}

impl ServiceSpec {
    /// The differences from an earlier specification.
    pub fn changes_since(&self, before: &Self) -> Vec<Change> {
        let (mut old, mut new) = (BTreeMap::new(), BTreeMap::new());
        flatten(String::new(), Value::Object(before.to_written()), &mut old);
        flatten(String::new(), Value::Object(self.to_written()), &mut new);
        let fields: std::collections::BTreeSet<String> = old.keys().chain(new.keys()).cloned().collect();
        let change = |field: String| Change { before: old.remove(&field), after: new.remove(&field), field };
        fields.into_iter().map(change).filter(|change| change.before != change.after).collect()
    }

    /// Whether deploying this specification replaces the running instances of `before`.
    pub fn replaces(&self, before: &Self) -> bool {
        self.launch_hash_input() != before.launch_hash_input()
    }
}

/// Collects all leaf values by path. List entries are keyed by name if they have one, so that inserting an entry does
/// not change the others.
fn flatten(path: String, value: Value, found: &mut BTreeMap<String, Value>) {
    match value {
        Value::Object(fields) => {
            for (name, value) in fields {
                let path = if path.is_empty() { name } else { format!("{path}.{name}") };
                flatten(path, value, found);
            }
        }
        Value::Array(entries) => {
            for (at, mut entry) in entries.into_iter().enumerate() {
                let name = entry.as_object_mut().and_then(|fields| {
                    let key = ["name", "path"].into_iter().find(|key| fields.contains_key(*key))?;
                    fields.remove(key)?.as_str().map(str::to_owned)
                });
                flatten(format!("{path}[{}]", name.unwrap_or_else(|| at.to_string())), entry, found);
            }
        }
        value => drop(found.insert(path, value)),
    }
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
    fn changes_are_told_by_field() {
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
}
