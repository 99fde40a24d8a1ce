//! The JSON schema of `narun.yaml`, for editors. Pure.

use serde_json::{Map, Value, json};

use super::file::{DEFAULTS, FOLDER_DEFAULTS};
use super::image_build;
use crate::fields::FIELDS;
use crate::schema::of_map;

/// The JSON schema (draft 2020-12) of an app file. Only validation checks the rules between fields.
pub fn json_schema() -> Value {
    let Value::Object(mut fields) = of_map(FIELDS)["properties"].take() else { unreachable!("a map has properties") };
    let text = |description: &str| json!({ "description": description, "type": "string" });
    let texts = |description: &str| json!({ "description": description, "type": ["string", "array"], "items": { "type": "string" } });
    let name = fields.shift_remove("name");
    fields.shift_remove("tag");
    fields["preDeploy"] = json!({
        "description": "a command to run once before the new code starts",
        "anyOf": [{ "type": "string" }, fields["preDeploy"]],
    });
    let mut volume = fields["volumes"]["items"]["properties"].as_object().cloned().unwrap_or_default();
    volume.retain(|name, _| name != "name" && name != "path");

    let shared = ["env", "envFile", "preDeploy"].into_iter().chain(DEFAULTS).chain(FOLDER_DEFAULTS);
    let mut app: Map<String, Value> = shared.map(|name| (name.to_owned(), fields[name].clone())).collect();
    app.extend(object(json!({
        "name": name,
        "context": text("the cluster that commands in this folder use"),
        "secretsFile": text("a `.env` file whose values become secrets"),
        "services": entries("the services and schedules", &json!({ "$ref": "#/$defs/part" })),
        "sharedVolumes": entries("the volumes that several parts mount", &nullable(&closed(volume))),
    })));

    let file = closed(object(json!({ "path": { "type": "string" }, "keepModes": { "type": "boolean" } })));
    let file = json!({ "anyOf": [{ "type": "string" }, file] });
    fields.extend(object(json!({
        "dependsOn": texts("the keys of services that must be ready first"),
        "sharedEnv": texts("the variables that it gets from the app's `env`"),
        "sharedSecrets": texts("the variables that it gets from `secretsFile`"),
        "source": texts("a folder, binaries, or `none` for a program of the hosts"),
        "files": { "description": "local files to mount", "anyOf": [file, { "type": "array", "items": file }] },
        "buildImage": of_map(image_build::FIELDS),
        "alwaysPull": { "description": "look up the tag of the image at each deploy", "type": "boolean" },
        "renamedFrom": text("the former key of this service"),
    })));

    // In an environment, null removes a field or a part.
    let field = |name: &String| (name.clone(), nullable(&json!({ "$ref": format!("#/$defs/part/properties/{name}") })));
    let mut own: Map<String, Value> = app.iter().map(|(name, schema)| (name.clone(), nullable(schema))).collect();
    own["services"] = entries("the changes to parts", &nullable(&closed(fields.keys().map(field).collect())));
    let environments = entries("other apps from this file, for `narun up --env`", &nullable(&closed(own)));
    app.insert("environments".to_owned(), environments);

    let mut schema = object(json!({ "$schema": "https://json-schema.org/draft/2020-12/schema", "title": "narun app" }));
    schema.extend(object(closed(app)));
    schema.extend(object(json!({
        "required": ["name", "services"], "patternProperties": { "^x-": {} }, "$defs": { "part": closed(fields) },
    })));
    Value::Object(schema)
}

fn object(value: Value) -> Map<String, Value> {
    if let Value::Object(map) = value { map } else { Map::new() }
}

fn closed(properties: Map<String, Value>) -> Value {
    json!({ "type": "object", "properties": properties, "additionalProperties": false })
}

fn entries(description: &str, entry: &Value) -> Value {
    json!({ "description": description, "type": "object", "additionalProperties": entry })
}

fn nullable(schema: &Value) -> Value {
    json!({ "anyOf": [schema, { "type": "null" }] })
}

#[cfg(test)]
mod tests {
    use super::super::file::PART_FIELDS;
    use super::*;
    use crate::FileKind;
    use crate::tests::examples::examples;

    #[test]
    fn the_schemas_accept_every_example_of_the_manual() {
        let [of_app, of_service] =
            [json_schema(), crate::json_schema()].map(|it| jsonschema::validator_for(&it).unwrap());
        let (mut apps, mut services, mut errors) = (0, 0, Vec::new());
        for text in examples().into_iter().chain([include_str!("../../../examples/shop/narun.yaml").to_owned()]) {
            // Some are templates, or have tags of Compose.
            let Ok(Value::Object(mut file)) = serde_norway::from_str(&text) else { continue };
            let is_whole = file.contains_key("name");
            file.entry("name").or_insert(json!("excerpt"));
            let file = Value::Object(file);
            let (schema, count) = match FileKind::of(&file.to_string()) {
                Some(FileKind::App) => (&of_app, &mut apps),
                None if is_whole && crate::ServiceSpec::parse(&format!("{text}\ntag: v1")).is_ok() => {
                    (&of_service, &mut services)
                }
                None if crate::ServiceSpec::parse(&text).is_ok() => (&of_service, &mut services),
                _ => continue,
            };
            *count += 1;
            errors.extend(schema.iter_errors(&file).map(|error| format!("{error} in\n{text}")));
        }
        assert!(errors.is_empty() && apps >= 5 && services > 5, "{apps}, {services}: {}", errors.join("\n\n"));
    }

    #[test]
    fn the_schema_has_the_fields_of_parts_and_no_others() {
        let schema = json_schema();
        assert!(PART_FIELDS.iter().all(|name| schema["$defs"]["part"]["properties"][name].is_object()));
        let schema = jsonschema::validator_for(&schema).unwrap();
        let file = |web: Value, own: Value| json!({ "name": "a", "services": { "web": web }, "environments": { "b": { "services": { "web": own } } } });
        assert!(schema.is_valid(&file(json!({ "replicas": 2 }), json!({ "replicas": null }))));
        assert!(!schema.is_valid(&file(json!({ "replcas": 2 }), Value::Null)));
        assert!(!schema.is_valid(&file(json!({}), json!({ "replicas": "two" }))));
    }
}
