//! Splits manifests into Kubernetes objects, and compares objects field by field. Pure.
//!
//! The values of Secrets are compared, but never shown.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use data_encoding::BASE64;
use serde_json::{Map, Value};

use narun_core::permanent;
use narun_core::shell_error::ShellError;

/// The fields that name an object, or that the API server and kubectl maintain.
const IGNORED: [&str; 12] = [
    "apiVersion",
    "kind",
    "status",
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
    "metadata.generation",
    "metadata.resourceVersion",
    "metadata.creationTimestamp",
    "metadata.managedFields",
    "metadata.selfLink",
    "metadata.annotations.kubectl.kubernetes.io/last-applied-configuration",
];

/// One YAML or JSON document.
#[derive(Clone, Debug)]
pub(super) struct Manifest {
    /// What the tool gets. Kubernetes reads YAML 1.1, in which `0644` and `yes` are not what they are in `object`.
    pub(super) text: String,
    pub(super) object: Value,
}

/// Splits a file at `---`. Errors give no content, which may be secret.
pub(super) fn manifests(file: &str) -> Result<Vec<Manifest>, ShellError> {
    let is_separator = |line: &str| {
        line.strip_prefix("---").map(str::trim).is_some_and(|rest| rest.is_empty() || rest.starts_with('#'))
    };
    let lines: Vec<&str> = file.trim_start_matches('\u{feff}').lines().collect();
    let (mut found, mut start) = (Vec::new(), 1);
    for document in lines.split(|line| is_separator(line)) {
        let (text, line) = (document.join("\n") + "\n", start);
        start += document.len() + 1;
        let parsed = serde_json::from_str(&text).ok().or_else(|| {
            // Helm and kubectl accept repeated keys, which only this direct conversion does.
            serde_norway::from_str::<Value>(&text).ok()
        });
        match parsed {
            Some(Value::Null) => {}
            Some(list) if list["kind"] == "List" => found.extend(items(list).into_iter().map(Manifest::of)),
            Some(object) if object["kind"].is_string() => found.push(Manifest { text, object }),
            Some(_) => return Err(permanent!("the document at line {line} has no `kind`")),
            None => return Err(permanent!("the document at line {line} is not valid YAML")),
        }
    }
    Ok(found)
}

impl Manifest {
    pub(super) fn of(object: Value) -> Self {
        Self { text: format!("{object}\n"), object }
    }

    /// Moves the `stringData` of a Secret to its `data`, because a server-side apply never removes a key of
    /// `stringData`. Refuses values of other types, which the API server would quote in its error.
    pub(super) fn with_encoded_secret(mut self) -> Result<Self, ShellError> {
        let id = Id::of(&self.object);
        if !id.is("", "Secret") {
            return Ok(self);
        }
        let mut data = Map::new();
        for field in ["data", "stringData"] {
            let invalid = || permanent!("`{field}` of the {id} must be a map of strings: put its values in quotes");
            let values: Option<BTreeMap<String, Option<String>>> =
                serde_json::from_value(self.object[field].clone()).map_err(|_| invalid())?;
            for (key, value) in values.into_iter().flatten() {
                let value = value.unwrap_or_default();
                data.insert(key, if field == "data" { value } else { BASE64.encode(value.as_bytes()) }.into());
            }
        }
        if self.object.as_object_mut().and_then(|fields| fields.remove("stringData")).is_none() {
            return Ok(self);
        }
        self.object["data"] = data.into();
        Ok(Self::of(self.object))
    }
}

/// Whether the output of `kubectl api-resources` lists the kind of an object. Its last columns are the API version,
/// whether the kind is namespaced, and the kind.
pub(super) fn is_served(resources: &str, id: &Id) -> bool {
    resources.lines().any(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [.., version, _, kind] => id.is(version.rsplit_once('/').map_or("", |(group, _)| group), kind),
        _ => false,
    })
}

/// The objects in kubectl's output, which is nothing, one object or a list.
pub(super) fn items(output: Value) -> Vec<Value> {
    match output {
        Value::Null => Vec::new(),
        list if list["kind"] == "List" => list["items"].as_array().cloned().unwrap_or_default(),
        object => vec![object],
    }
}

/// What identifies an object.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Id {
    pub(super) kind: String,
    pub(super) group: String,
    pub(super) namespace: String,
    pub(super) name: String,
}

impl Id {
    pub(super) fn of(object: &Value) -> Self {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let metadata = &object["metadata"];
        Self {
            kind: text(&object["kind"]),
            group: text(&object["apiVersion"]).rsplit_once('/').map_or("", |(group, _)| group).to_owned(),
            namespace: text(&metadata["namespace"]),
            name: text(metadata.get("name").unwrap_or(&metadata["generateName"])),
        }
    }

    pub(super) fn is(&self, group: &str, kind: &str) -> bool {
        self.group == group && self.kind == kind
    }
}

impl std::fmt::Display for Id {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let separator = if self.namespace.is_empty() { "" } else { "/" };
        f.write_str(&one_line(&format!("{} {}{separator}{}", self.kind, self.namespace, self.name)))
    }
}

/// The values of an object's fields, by their paths.
type Flat = BTreeMap<String, Value>;

fn flatten(value: &Value, path: &str, flat: &mut Flat) {
    match value {
        _ if IGNORED.contains(&path) => {}
        Value::Null => {}
        // Ignored annotations may leave an empty map behind.
        Value::Object(fields) if !fields.is_empty() || path == "metadata.annotations" => {
            for (name, value) in fields {
                flatten(value, &if path.is_empty() { name.clone() } else { format!("{path}.{name}") }, flat);
            }
        }
        Value::Array(values) if !values.is_empty() => {
            // With names, an inserted element does not change the paths of the following ones.
            let names: BTreeSet<&str> = values.iter().filter_map(|value| value["name"].as_str()).collect();
            for (at, value) in values.iter().enumerate() {
                let name = value["name"].as_str().filter(|_| names.len() == values.len());
                flatten(value, &format!("{path}[{}]", name.map_or_else(|| at.to_string(), str::to_owned)), flat);
            }
        }
        _ => drop(flat.insert(path.to_owned(), value.clone())),
    }
}

/// The objects that differ, each with its fields before and after. `None` if it does not exist.
#[derive(Debug)]
pub(super) struct Changes(BTreeMap<Id, [Option<Flat>; 2]>);

impl Changes {
    pub(super) fn between(before: &[Value], after: &[Value]) -> Self {
        let mut all: BTreeMap<Id, [Option<Flat>; 2]> = BTreeMap::new();
        for (side, objects) in [before, after].into_iter().enumerate() {
            for object in objects {
                flatten(object, "", all.entry(Id::of(object)).or_default()[side].get_or_insert_default());
            }
        }
        all.retain(|_, [before, after]| before != after);
        Self(all)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// How many objects are created, updated and deleted.
    pub(super) fn counts(&self) -> [usize; 3] {
        let count =
            |wanted| self.0.values().filter(|[before, after]| (before.is_some(), after.is_some()) == wanted).count();
        [count((false, true)), count((true, true)), count((true, false))]
    }

    /// Equal for the same changes. The fields of new objects do not count, because the API server picks some at random.
    pub(super) fn digest(&self) -> String {
        let mut hasher = blake3::Hasher::new();
        for (id, sides) in &self.0 {
            let fields: Vec<_> =
                if sides.iter().all(Option::is_some) { differences(sides).collect() } else { Vec::new() };
            hasher.update(format!("{id:?} {:?} {fields:?}\n", sides.each_ref().map(Option::is_some)).as_bytes());
        }
        hasher.finalize().to_hex().to_string()
    }

    pub(super) fn text(&self) -> String {
        let mut text = String::new();
        for (id, sides) in &self.0 {
            let sign = match sides {
                [None, _] => '+',
                [_, None] => '-',
                _ => '~',
            };
            // Writing to a string cannot fail.
            let _ = writeln!(text, "{sign} {id}");
            for (path, before, after) in differences(sides).filter(|_| sign != '-') {
                let is_hidden = id.is("", "Secret") && (path.starts_with("data.") || path.starts_with("stringData."));
                for line in field_lines(&one_line(path), before, after, is_hidden) {
                    let _ = writeln!(text, "    {line}");
                }
            }
        }
        match self.counts() {
            [0, 0, 0] => text + "No objects change.\n",
            [create, update, delete] => {
                text + &format!("Plan: {create} to create, {update} to update, {delete} to delete.\n")
            }
        }
    }
}

fn differences(sides: &[Option<Flat>; 2]) -> impl Iterator<Item = (&String, Option<&Value>, Option<&Value>)> {
    let paths: BTreeSet<&String> = sides.iter().flatten().flat_map(Flat::keys).collect();
    let values = paths.into_iter().map(|path| {
        let [before, after] = sides.each_ref().map(|side| side.as_ref()?.get(path));
        (path, before, after)
    });
    values.filter(|(_, before, after)| before != after)
}

fn field_lines(path: &str, before: Option<&Value>, after: Option<&Value>, is_hidden: bool) -> Vec<String> {
    let sign = match (before, after) {
        (None, _) => '+',
        (_, None) => '-',
        _ => '~',
    };
    if is_hidden {
        return vec![format!("{sign} {path}: (hidden)")];
    }
    // Texts are not quoted as in JSON, which would keep the secrets in them from being redacted.
    let texts = [before, after].map(|value| value.map(|it| it.as_str().map_or_else(|| it.to_string(), str::to_owned)));
    if texts.iter().flatten().all(|text| !text.contains('\n')) {
        let shown: Vec<String> = texts.iter().flatten().map(|text| one_line(text)).collect();
        return vec![format!("{sign} {path}: {}", shown.join(" -> "))];
    }
    let lines = texts.each_ref().map(|text| text.as_deref().unwrap_or_default().lines());
    let [old, new] = lines.clone().map(BTreeSet::from_iter);
    let [before, after] = lines;
    let removed = before.filter(|line| !new.contains(line)).map(|line| format!("    - {}", one_line(line)));
    let added = after.filter(|line| !old.contains(line)).map(|line| format!("    + {}", one_line(line)));
    [format!("{sign} {path}:")].into_iter().chain(removed).chain(added).collect()
}

/// No value can add a line to a plan.
pub(super) fn one_line(text: &str) -> String {
    text.replace(char::is_control, " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn objects(file: &str) -> Vec<Value> {
        manifests(file).unwrap().into_iter().map(|manifest| manifest.object).collect()
    }

    #[test]
    fn a_plan_shows_changed_fields_and_hides_the_values_of_secrets() {
        let before = objects(
            "\u{feff}---\r\napiVersion: v1\r\nkind: Secret\r\nmetadata: {name: db, uid: a}\r\ndata: {password: b2xk}\r\n\
             --- # next\r\n# nothing\r\n---\r\nkind: Pod\r\nmetadata: {name: old}\r\n---\r\n\
             kind: ConfigMap\nmetadata: {name: web, namespace: shop}\ndata: {port: '80', file: \"a\\nb\\n\"}\nstatus: {a: 1}",
        );
        let after = objects(
            "apiVersion: v1\nkind: Secret\nmetadata: {name: db, uid: b}\ndata: {password: bmV3}\n---\n\
             {\"kind\": \"List\", \"items\": [{\"kind\": \"Pod\", \"metadata\": {\"name\": \"new\"}, \"env\": [{\"name\": \"A\"}]}]}\n---\n\
             kind: ConfigMap\nmetadata: {name: web, namespace: shop}\ndata: {port: '81', file: \"a\\nc\\n\"}",
        );
        let expected = "~ ConfigMap shop/web\n    ~ data.file:\n        - b\n        + c\n    ~ data.port: 80 -> 81\n\
                        + Pod new\n    + env[A].name: A\n- Pod old\n~ Secret db\n    ~ data.password: (hidden)\n\
                        Plan: 1 to create, 2 to update, 1 to delete.\n";
        assert_eq!(Changes::between(&before, &after).text(), expected);
        assert!(Changes::between(&after, &after).is_empty());
    }

    #[test]
    fn the_string_data_of_a_secret_is_encoded_and_never_quoted_in_an_error() {
        let encoded = |fields: &str| {
            let file = format!("{{apiVersion: v1, kind: Secret, metadata: {{name: db}}, {fields}}}");
            manifests(&file).unwrap().remove(0).with_encoded_secret()
        };
        let manifest = encoded("data: {a: b2xk, b: b2xk}, stringData: {b: new}").unwrap();
        assert_eq!(manifest.object["data"], serde_json::json!({"a": "b2xk", "b": "bmV3"}));
        assert!(!manifest.text.contains("stringData"));
        for fields in ["stringData: {pin: 90817263}", "data: {pin: 90817263}", "stringData: 90817263"] {
            assert!(!encoded(fields).unwrap_err().to_string().contains("90817263"));
        }
    }

    #[test]
    fn a_kind_is_served_only_in_its_group() {
        let resources = "secrets   v1  true  Secret\ndeployments  deploy  apps/v1  true  Deployment\n";
        let found = objects(
            "{apiVersion: v1, kind: Secret}\n---\n{apiVersion: apps/v1, kind: Deployment}\n---\n{apiVersion: no.io/v1, kind: Secret}",
        );
        assert_eq!(found.iter().map(|it| is_served(resources, &Id::of(it))).collect::<Vec<_>>(), [true, true, false]);
    }

    #[test]
    fn an_invalid_document_is_named_by_its_line() {
        assert_eq!(manifests("kind: A\n---\nname: b").unwrap_err().to_string(), "the document at line 3 has no `kind`");
        assert_eq!(manifests("a: [").unwrap_err().to_string(), "the document at line 1 is not valid YAML");
    }
}
