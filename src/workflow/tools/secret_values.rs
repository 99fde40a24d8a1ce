//! Finds the values of a Helm revision that came from secrets. Pure.
//!
//! A step knows only the current values of its own secrets, but its plan also shows earlier revisions. Each revision
//! therefore has a label for each path of `secret-values`. Helm copies labels to later revisions.

use serde_json::Value;

const LABEL_PREFIX: &str = "narun-secret-";

/// The label for a path, which is hashed because labels are short and allow few characters.
pub(super) fn label(path: &str) -> String {
    format!("{LABEL_PREFIX}{}", &blake3::hash(path.replace('\\', "").as_bytes()).to_hex()[..16])
}

/// The texts in `values` whose paths have one of these labels, each with its path.
pub(super) fn find(values: &Value, labels: &[String]) -> Vec<(String, String)> {
    let (mut found, mut open) = (Vec::new(), vec![(String::new(), values)]);
    while let Some((path, value)) = open.pop() {
        let separator = if path.is_empty() { "" } else { "." };
        match value {
            Value::Object(fields) => {
                open.extend(fields.iter().map(|(name, it)| (format!("{path}{separator}{name}"), it)));
            }
            Value::Array(items) => open.extend(items.iter().enumerate().map(|(at, it)| (format!("{path}[{at}]"), it))),
            Value::String(text) if labels.contains(&label(&path)) => found.push((path, text.clone())),
            _ => {}
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_read_as_helm_reads_them() {
        let values = serde_json::json!({"color": "red", "db": {"users": [{"key": "one"}]}, "tls.key": "two"});
        let mut found = find(&values, &["db.users[0].key", r"tls\.key", "gone"].map(label));
        found.sort();
        assert_eq!(serde_json::json!(found), serde_json::json!([["db.users[0].key", "one"], ["tls.key", "two"]]));
    }
}
