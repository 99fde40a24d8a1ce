//! A written specification as a JSON object, for callers that change some fields before validating it. Pure.

use std::collections::BTreeSet;

use serde_json::{Map, Number, Value};

use crate::mistake::Mistakes;
use crate::tree::{Fields, Node, shortened};
use crate::{EnvFiles, FileKind, variables};

/// Under these fields, numbers and booleans stay strings as written: `3.10` is a version, not 3.1.
const TEXTS: [&str; 8] = ["args", "command", "description", "env", "environment", "metadata", "preStart", "umask"];

/// Parses YAML or JSON into a JSON object. The error is human-readable.
pub fn object(text: &str) -> Result<Map<String, Value>, String> {
    object_of(fields_of(text)?)
}

/// Like [`object`], for a job's file: it rejects files of other kinds, and converts `env`, `envFile` and airunner's
/// `environment` to one `env` in the long form.
pub fn object_with(text: &str, files: &mut EnvFiles<'_>) -> Result<Map<String, Value>, String> {
    if let Some(kind) = FileKind::of(text) {
        return Err(kind.advice().to_owned());
    }
    let mut fields = fields_of(text)?;
    files.fill_empty(&mut fields, text);
    let mut mistakes = files.resolve(&mut fields);
    for (name, env) in fields.iter_mut().filter(|(name, _)| name == "env" || name == "environment") {
        drop_repeated(env, files);
        *env = Node::List(variables::read(env, name, &mut mistakes));
    }
    Mistakes::check(mistakes).map_err(|mistakes| mistakes.to_string())?;
    let mut object = object_of(fields)?;
    let lists = ["env", "environment"].map(|name| object.remove(name));
    let env: Vec<Value> = lists.iter().flatten().filter_map(Value::as_array).flatten().cloned().collect();
    object.extend((!env.is_empty()).then(|| ("env".to_owned(), env.into())));
    Ok(object)
}

/// Keeps the last value of a key that is repeated. Job files of 0.13 could do that, so it is only a warning.
fn drop_repeated(env: &mut Node, files: &mut EnvFiles<'_>) {
    let Node::Map(given) = env else { return };
    let mut seen = BTreeSet::new();
    given.reverse();
    for (name, _) in given.extract_if(.., |(name, _)| !seen.insert(name.clone())) {
        files.notes.insert(format!("`{}` is listed more than once in `env`; the last value is used", shortened(&name)));
    }
    given.reverse();
}

fn fields_of(text: &str) -> Result<Fields, String> {
    match Node::read(text).map_err(|error| error.to_string())? {
        Node::Map(fields) => Ok(fields),
        _ => Err("expected a map of fields".to_owned()),
    }
}

fn object_of(fields: Fields) -> Result<Map<String, Value>, String> {
    let mut object = Map::new();
    for (name, value) in fields {
        let value = value_of(value, TEXTS.contains(&name.as_str()));
        if object.insert(name.clone(), value).is_some() {
            return Err(format!("`{name}` is given twice"));
        }
    }
    Ok(object)
}

fn value_of(node: Node, is_text: bool) -> Value {
    if let (true, Some(text)) = (is_text, node.text()) {
        return Value::String(text.to_owned());
    }
    match node {
        Node::Null => Value::Null,
        Node::Flag(flag, _) => Value::Bool(flag),
        Node::Whole(number, _) => Number::from_i128(number).map_or(Value::Null, Value::Number),
        Node::Fraction(number, _) => Number::from_f64(number).map_or(Value::Null, Value::Number),
        Node::Text(text) => Value::String(text),
        Node::List(list) => list.into_iter().map(|node| value_of(node, is_text)).collect(),
        Node::Map(fields) => fields.into_iter().map(|(name, node)| (name, value_of(node, is_text))).collect(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn texts_stay_as_they_were_written() {
        let written = "args: [3.10, 1e3, yes]\nenv: [{name: V, value: 3.10}]\nmemoryMaxMB: 64\ncpuCores: 0.50\n";
        let read = json!({
            "args": ["3.10", "1e3", "yes"], "env": [{ "name": "V", "value": "3.10" }], "memoryMaxMB": 64, "cpuCores": 0.5,
        });
        assert_eq!(Value::Object(object(written).unwrap()), read);
        assert_eq!(object("{\"args\": [1.50] /* why */}").unwrap()["args"], json!(["1.50"]));
        for wrong in ["a: 1\na: 2\n", "just text", "- a\n", "a: ["] {
            object(wrong).unwrap_err();
        }
    }
}
