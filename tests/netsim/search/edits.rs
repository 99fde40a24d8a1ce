//! Random edits of a specification, generated from the JSON schema of the field table. Pure.
//!
//! A new field is edited without a change here, unless it takes text that none of the default words satisfies.

use std::sync::LazyLock;

use rand::RngExt;
use rand::seq::{IndexedRandom, IteratorRandom};
use serde_json::{Map, Value, json};

use super::names::{BUCKETS, TEAMS, domain_of};
use crate::random::{self, Stream};

static SCHEMA: LazyLock<Value> = LazyLock::new(narun_spec::json_schema);

/// The fields that identify a deploy and its fake program.
const RESERVED: [&str; 3] = ["name", "tag", "args"];

/// The fields that refer to other deploys or parts. The operations set them.
const RELATIONS: [&str; 2] = ["renamedFrom", "sharedVolumes"];

const NUMBERS: [u64; 8] = [0, 1, 2, 3, 5, 20, 80, 6_000];

/// Small enough for a timer to expire within a world.
const SECONDS: [u64; 6] = [0, 1, 2, 3, 5, 20];

/// The top-level fields that can be edited.
pub(super) fn fields() -> impl Iterator<Item = &'static String> {
    properties(&SCHEMA).map(|(name, _)| name).filter(|name| !RESERVED.contains(&name.as_str()))
}

fn properties(schema: &Value) -> impl Iterator<Item = (&String, &Value)> {
    schema["properties"].as_object().into_iter().flatten().filter(|(name, _)| !RELATIONS.contains(&name.as_str()))
}

pub(super) struct Editor<'a> {
    pub(super) stream: &'a mut Stream,
    /// The team whose names the values mostly use.
    pub(super) team: &'a str,
}

impl Editor<'_> {
    /// Sets, changes or removes a top-level field, or something inside it. Returns what the field has become.
    pub(super) fn edit(&mut self, file: &mut Map<String, Value>, field: &str) -> String {
        self.edit_member(file, field, field, &SCHEMA["properties"][field]);
        format!("{field}: {}", file.get(field).unwrap_or(&Value::Null))
    }

    fn edit_member(&mut self, object: &mut Map<String, Value>, name: &str, path: &str, schema: &Value) {
        let choice = self.stream.random_range(0..8);
        if choice == 0 && object.remove(name).is_some() {
            return;
        }
        if object.get_mut(name).filter(|_| choice > 1).and_then(|value| self.edit_inside(value, path, schema)).is_none()
        {
            object.insert(name.to_owned(), self.value(path, schema));
        }
    }

    /// `None` if the value has no fields. Those that it has are more likely to change than others.
    fn edit_inside(&mut self, value: &mut Value, path: &str, schema: &Value) -> Option<()> {
        let schema = schema["anyOf"].get(0).unwrap_or(schema);
        match value {
            Value::Array(items) => {
                let item = items.iter_mut().choose(self.stream)?;
                self.edit_inside(item, path, &schema["items"])
            }
            Value::Object(object) => {
                let is_any = self.stream.random_bool(0.5);
                let fields = properties(schema).filter(|(name, _)| is_any || object.contains_key(*name));
                let (name, schema) = fields.choose(self.stream)?;
                self.edit_member(object, name, &format!("{path}.{name}"), schema);
                Some(())
            }
            _ => None,
        }
    }

    fn value(&mut self, path: &str, schema: &Value) -> Value {
        if let Some(value) = self.example(path) {
            return value;
        }
        if let Some(choice) = schema["enum"].as_array().and_then(|words| words.choose(self.stream)) {
            return choice.clone();
        }
        if let Some(form) = schema["anyOf"].as_array().and_then(|forms| forms.choose(self.stream)) {
            return self.value(path, form);
        }
        match schema["type"].as_str() {
            Some("boolean") => json!(self.stream.random_bool(0.7)),
            Some("integer" | "number") => {
                let [min, max] = ["minimum", "maximum"].map(|bound| schema[bound].as_f64().unwrap_or(0.0) as u64);
                let numbers = if path.ends_with("Seconds") { &SECONDS[..] } else { &NUMBERS };
                json!(random::pick(self.stream, numbers).clamp(&min, &max))
            }
            Some("array") => json!([self.value(&format!("{path}[]"), &schema["items"])]),
            Some("object") => {
                let required = schema["required"].as_array().cloned().unwrap_or_default();
                let mut object = Map::new();
                for (name, of_field) in properties(schema) {
                    if required.contains(&json!(name)) || self.stream.random_bool(0.25) {
                        let path = format!("{}.{name}", path.trim_end_matches("[]"));
                        object.insert(name.clone(), self.value(&path, of_field));
                    }
                }
                Value::Object(object)
            }
            _ => json!(random::pick(self.stream, &["one", "two", "/one", "/two"])),
        }
    }

    /// A value for a field that names something, or whose values must suit the simulated world.
    fn example(&mut self, path: &str) -> Option<Value> {
        let team = if self.stream.random_bool(0.75) { self.team } else { *random::pick(self.stream, &TEAMS) };
        let (key, file) = (format!("{team}.key"), format!("{team}.conf"));
        let examples = match path {
            "preDeploy" => json!([["ends", "0", "300"], ["ends", "1", "300"]]),
            "command" => json!([["./app"], "/opt/app"]),
            "image" => json!(["registry.test/app:1"]),
            "user" => json!([team, "root"]),
            "replicas" | "nodes.replicas" => json!([1, 2, 3, 5]),
            "nodes.name" => json!(["n0", "n1", "n2", "all", "any", "local"]),
            "env" => json!([{"COLOR": "red"}, {"KEY": {"secret": key}}]),
            "mounts.source" => json!([{"secret": key}, {"objectStore": file}]),
            "mounts.mode" | "umask" => json!(["0400", "0027"]),
            "onChange" => json!(["restart", "ignore", "signal:HUP"]),
            "constraints.labels" => json!([{"zone": "a"}, {"zone": "b"}]),
            "constraints.platform" => json!(["linux/amd64", "linux/arm64"]),
            "spread" => json!(["zone"]),
            "capabilities[]" => json!(["NET_BIND_SERVICE"]),
            "health.retries" => json!([1, 2, 3]),
            "stopSignal" => json!(["SIGINT", "SIGTERM"]),
            "ports.name" => json!(["http", "admin"]),
            "ports.port" | "health.tcp.port" | "health.http.port" => json!([8080, 8081]),
            "sockets.address" => json!(["0.0.0.0:9000"]),
            "extraHosts" => json!([{"one.test": "10.0.0.1"}]),
            "routes.host" => json!([domain_of(team, false), domain_of(team, true)]),
            "routes.tls" => json!(["auto", "off", {"secret": format!("{team}.cert")}]),
            "connect[]" => json!([format!("{team}-web")]),
            "volumes.name" | "volumes.path" => json!(["data", "wal", "files"]),
            "volumes.backup.to" => json!(["nodes", BUCKETS[0], BUCKETS, ["nodes", BUCKETS[1]]]),
            "cronSchedule" | "volumes.backup.schedule" => json!(["*/2 * * * * *", "*/5 * * * * *", "*/10 * * * * *"]),
            "dns[]" => json!(["192.0.2.53"]),
            "timezone" | "volumes.backup.timezone" => json!(["UTC", "Asia/Kolkata"]),
            "terminal" => json!(["80x24"]),
            "checkout" => json!(["https://git.test/app.git"]),
            _ => return None,
        };
        examples.as_array()?.choose(self.stream).cloned()
    }
}
