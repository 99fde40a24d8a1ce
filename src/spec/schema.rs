//! The field table as a JSON schema, for editors. Pure.
//!
//! The schema covers names, types, ranges and choices. Only validation checks the rules between fields.

use serde_json::{Map, Value, json};

use crate::fields::{Absent, FIELDS, Field, NOT_YET, Shape};
use crate::tree::WRITTEN_LEN_MAX;

/// The JSON schema (draft 2020-12) of the specification. narun accepts slightly more than the schema does: a null field
/// counts as omitted.
pub fn json_schema() -> Value {
    let limit = format!("A service or schedule, at most {WRITTEN_LEN_MAX} bytes of YAML or JSON.");
    let mut schema = of("narun specification", &limit, FIELDS);
    // A folder or an image brings its own tag.
    schema["required"] = json!(["name"]);
    schema
}

/// The schema of a file with these fields.
pub(crate) fn of(title: &str, description: &str, table: &[Field]) -> Value {
    let mut schema = Map::new();
    schema.insert("$schema".to_owned(), json!("https://json-schema.org/draft/2020-12/schema"));
    schema.insert("title".to_owned(), json!(title));
    schema.insert("description".to_owned(), json!(description));
    schema.extend(map(table, ""));
    Value::Object(schema)
}

/// The schema of a map with these fields.
pub(crate) fn of_map(table: &[Field]) -> Value {
    Value::Object(map(table, ""))
}

fn map(table: &[Field], path: &str) -> Map<String, Value> {
    let properties: Map<String, Value> =
        table.iter().map(|row| (row.name.to_owned(), field(row, &crate::check::joined(path, row.name)))).collect();
    let required = table.iter().filter(|row| matches!(row.absent, Absent::Refused)).map(|row| json!(row.name));
    let mut schema = Map::new();
    schema.insert("type".to_owned(), json!("object"));
    schema.insert("properties".to_owned(), Value::Object(properties));
    schema.insert("required".to_owned(), required.collect());
    schema.insert("additionalProperties".to_owned(), json!(false));
    schema
}

fn field(row: &Field, path: &str) -> Value {
    let later = if NOT_YET.contains(&path) { " (not supported yet)" } else { "" };
    let mut schema = Map::new();
    schema.insert("description".to_owned(), json!(format!("{}{later}", row.purpose)));
    match (row.name, shape(&row.shape, path)) {
        ("env", long) if long.contains_key("items") => drop(schema.insert("anyOf".to_owned(), forms_of_env(long))),
        (_, shape) => schema.extend(shape),
    }
    let default = match &row.absent {
        Absent::Refused | Absent::Unlike | Absent::Empty => None,
        Absent::Flag(flag) => Some(json!(flag)),
        Absent::Whole(number) => Some(json!(number)),
        Absent::Word(words) => words.first().map(|word| json!(word)),
    };
    schema.extend(default.map(|default| ("default".to_owned(), default)));
    Value::Object(schema)
}

/// The schemas of `env` as a list and as a map, given that of the long form.
fn forms_of_env(mut list: Map<String, Value>) -> Value {
    list["items"] = json!({ "anyOf": [list["items"], { "type": "string", "pattern": "^[^\\s=]+=" }] });
    let secret = json!({
        "type": "object", "properties": { "secret": { "type": "string" } }, "required": ["secret"],
        "additionalProperties": false,
    });
    let value = json!({ "anyOf": [{ "type": ["string", "number", "boolean", "null"] }, secret] });
    json!([list, { "type": "object", "additionalProperties": value }])
}

fn shape(shape: &Shape, path: &str) -> Map<String, Value> {
    let schema = match shape {
        Shape::Text(rule) => {
            // Numbers and booleans are accepted as written: `tag: 1.10`.
            let mut text = json!({ "type": ["string", "number", "boolean"], "maxLength": rule.len_max });
            if let (Some(pattern), Some(text)) = (rule.pattern, text.as_object_mut()) {
                text.insert("pattern".to_owned(), json!(pattern));
            }
            text
        }
        Shape::TextOrList(of, max) => {
            json!({ "anyOf": [self::shape(of, path), self::shape(&Shape::List(of, *max), path)] })
        }
        Shape::Flag => json!({ "type": "boolean" }),
        Shape::Whole(min, max) => json!({ "type": "integer", "minimum": min, "maximum": max }),
        Shape::Number(max) => json!({ "type": "number", "minimum": 0, "maximum": max }),
        Shape::Choice(words) => json!({ "enum": words }),
        Shape::List(of, len_max) => {
            json!({ "type": "array", "maxItems": len_max, "items": self::shape(of, &format!("{path}[]")) })
        }
        Shape::Map(table) => return map(table, path),
        Shape::Labels => {
            json!({ "type": "object", "additionalProperties": { "type": ["string", "number", "boolean"] } })
        }
        Shape::FlagOrMap(table) => json!({ "anyOf": [{ "type": "boolean" }, map(table, path)] }),
        Shape::Own(schema) => serde_json::from_str(schema).unwrap_or_default(),
    };
    match schema {
        Value::Object(schema) => schema,
        _ => Map::new(),
    }
}
