//! Generates the OpenAPI description from the code, and validates a node's responses against it.
//!
//! `NARUN_WRITE_OPENAPI=1 cargo test -p narun-api description` regenerates the file.

use std::collections::BTreeMap;
use std::path::Path;

use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, SchemaGenerator};
use serde_json::{Map, Value, json};

use narun_client::endpoints::{self, Extra, Schemas};
use narun_client::wire::ErrorBody;
use narun_core::refusal::Refusal;
use narun_core::time::Wall;
use narun_engine::apps::view::AppOutcome;
use narun_engine::effect::Response;
use narun_engine::input::Request;

use crate::server::routes::{Route, routes};
use crate::testing::{Api, app, app_revision, view};

const FILE: &str = "server/description/openapi.json";

const JSON: &str = "application/json";
const LINES: &str = "application/x-ndjson";
const BYTES: &str = "application/octet-stream";

fn schema<T: JsonSchema>(generator: &mut SchemaGenerator) -> Value {
    generator.subschema_for::<T>().to_value()
}

fn description() -> Value {
    let settings =
        SchemaSettings::draft2020_12().with(|settings| settings.definitions_path = "/components/schemas".into());
    let mut generator = settings.into_generator();
    let mut forms = BTreeMap::from_iter(endpoints::schemas(&mut generator));
    let error = schema::<ErrorBody>(&mut generator);
    let properties =
        json!({ "error": { "type": "string" }, "code": { "type": "string" }, "hint": { "type": ["string", "null"] } });
    let srun_error = json!({ "type": "object", "properties": properties, "required": ["error", "code"] });
    let mut paths: BTreeMap<&str, Map<String, Value>> = BTreeMap::new();
    for route in routes() {
        let form = forms.remove(route.rule.name).unwrap_or_else(|| panic!("`{}` is no endpoint", route.rule.name));
        let method = route.method.as_str().to_ascii_lowercase();
        let error = if route.path.starts_with("/api/") { &srun_error } else { &error };
        paths.entry(route.path).or_default().insert(method, operation(&route, form, error));
    }
    assert!(forms.is_empty(), "endpoints without a route: {:?}", forms.keys());
    let mut schemas = Value::Object(generator.take_definitions(true));
    tidy(&mut schemas);
    let mut paths = json!(paths);
    tidy(&mut paths);
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "narun",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "Every node serves the API for the whole cluster. Times are RFC 3339 in UTC, and sizes are in bytes. New keys may be added at any time.",
            "license": { "name": "Apache-2.0", "identifier": "Apache-2.0" },
        },
        "servers": [{ "url": "/" }],
        "security": [{ "token": [] }],
        "paths": paths,
        "components": {
            "securitySchemes": { "token": { "type": "http", "scheme": "bearer" } },
            "schemas": schemas,
        },
    })
}

/// Removes rustdoc links, and schema forms that client generators do not support.
fn tidy(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(tidy),
        Value::Object(fields) => {
            for (key, field) in fields {
                match (key.as_str(), &mut *field) {
                    // Any value.
                    ("schema" | "items" | "additionalProperties", Value::Bool(true)) => *field = json!({}),
                    ("description", Value::String(text)) => *text = without_links(text),
                    _ => tidy(field),
                }
            }
        }
        _ => {}
    }
}

/// Replaces rustdoc links by their last segment: ``[`A::b`](path)`` and ``[`A::b`]`` become `b`.
fn without_links(text: &str) -> String {
    let mut plain = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once("[`") {
        plain += before;
        let Some((name, after)) = after.split_once("`]") else { break };
        let last = name.rsplit("::").next().unwrap_or(name);
        plain += &format!("`{last}`");
        rest = match after.strip_prefix('(').and_then(|link| link.split_once(')')) {
            Some((_, after)) => after,
            None => after,
        };
    }
    plain + rest
}

fn operation(route: &Route, form: Schemas, error: &Value) -> Value {
    let has = |extra| form.extras.contains(&extra);
    let others = [(Extra::Bytes, BYTES), (Extra::Html, "text/html"), (Extra::Text, "text/plain")];
    let other = others.into_iter().find(|(extra, _)| has(*extra)).map(|(_, kind)| (kind, None));
    let answer = form.response.map(|it| (JSON, Some(it))).or(form.line.map(|it| (LINES, Some(it)))).or(other);
    let statuses = [(Extra::WebSocket, 101), (Extra::Created, 201), (Extra::Accepted, 202), (Extra::NoContent, 204)];
    let status = statuses.into_iter().find(|(extra, _)| has(*extra)).map_or(200, |(_, status)| status);
    let body = form.body.or(has(Extra::Upload).then(|| json!({ "type": "string", "format": "binary" })));
    let named = route.path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
    let mut parameters: Vec<Value> = named
        .map(|name| json!({ "name": name, "in": "path", "required": true, "schema": { "type": "string" } }))
        .collect();
    let query = form.query.unwrap_or_default();
    let required: Vec<&str> = query["required"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    for (name, schema) in query["properties"].as_object().into_iter().flatten() {
        let mut schema = schema.clone();
        let text = schema.as_object_mut().and_then(|schema| schema.remove("description"));
        let is_required = required.contains(&name.as_str());
        parameters.push(
            json!({ "name": name, "in": "query", "required": is_required, "description": text, "schema": schema }),
        );
    }
    let header = |name: &str, text: &str| json!({ "name": name, "in": "header", "required": false, "description": text, "schema": { "type": "string" } });
    if route.method == axum::http::Method::POST {
        parameters.push(header("Idempotency-Key", "Requests with the same key are executed only once"));
    }
    if answer.as_ref().is_some_and(|(kind, _)| *kind == LINES) {
        parameters.push(header("Last-Event-ID", "Resume the stream after this event"));
    }
    let summary = route.rule.name.replace('-', " ");
    let summary = summary[..1].to_ascii_uppercase() + &summary[1..];
    let mut good = json!({ "description": "Success" });
    if let Some((kind, schema)) = answer {
        good["content"][kind] = schema.map_or_else(|| json!({}), |schema| json!({ "schema": schema }));
        if kind == LINES {
            good["description"] = json!(
                "One object per line; also served as server-sent events (`Accept: text/event-stream`) or over a WebSocket"
            );
        }
    }
    let mut operation = json!({
        "operationId": route.rule.name,
        "summary": summary,
        "parameters": parameters,
        "responses": {
            status.to_string(): good,
            "default": { "description": "Error", "content": { JSON: { "schema": error } } },
        },
    });
    if let Some(schema) = form.ignored {
        operation["responses"]["202"] = json!({ "description": "Ignored", "content": { JSON: { "schema": schema } } });
    }
    if let Some(actions) = route.rule.actions.filter(|actions| !actions.is_empty()) {
        operation["x-narun-actions"] = actions.iter().map(|action| action.word()).collect();
    }
    match route.rule.right() {
        Some(right) => operation["x-narun-role"] = json!(right.word()),
        None => operation["security"] = json!([]),
    }
    if let Some(schema) = body {
        let kind = if schema["format"] == "binary" { BYTES } else { JSON };
        operation["requestBody"] = json!({ "required": true, "content": { kind: { "schema": schema } } });
    }
    operation
}

#[test]
fn the_description_is_that_of_the_code() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(FILE);
    let now = serde_json::to_string_pretty(&description()).unwrap() + "\n";
    if std::env::var_os("NARUN_WRITE_OPENAPI").is_some() {
        std::fs::write(&path, &now).unwrap();
    }
    let written = std::fs::read_to_string(&path).unwrap();
    assert!(written == now, "`NARUN_WRITE_OPENAPI=1 cargo test -p narun-api description` regenerates {FILE}");
}

/// A fake engine that accepts every request.
fn willing(request: &Request) -> Result<Response, Refusal> {
    Ok(match request {
        Request::Delete { .. } | Request::DeleteFile { .. } | Request::DeleteSecret { .. } => {
            Response::Deleted { existed: true }
        }
        Request::DeleteVolumes { .. } | Request::UndeleteVolumes(_) => Response::VolumesChanged(Vec::new()),
        Request::Snapshots(_) => Response::SnapshotsOrdered(Vec::new()),
        Request::DeleteApp { .. } => Response::AppDeleted { existed: true, kept_data: false },
        Request::Transfer(_) => Response::Transfers(Vec::new()),
        Request::Rebalance { .. } => Response::Rebalanced(Vec::new()),
        Request::Up(_) | Request::RollBackApp(_) => {
            let revised = narun_engine::apps::AppRevised {
                secrets: Vec::new(),
                revision: 1,
                id: None,
                changed: true,
                parts: Vec::new(),
            };
            Response::AppRevised(Box::new(revised))
        }
        Request::SetMaintenance { .. } | Request::SetApiRoute(_) => Response::TrafficSet { changed: true },
        Request::Impact(_) => Response::Impact(Vec::new()),
        Request::Images(_) => crate::testing::revised(request)?,
        Request::PutFile(_) => Response::FileStored { changed: true },
        Request::ChangeSecret(_) => Response::SecretStored { version: 1 },
        Request::RenewSecret { .. } => Response::SecretRenewed { sealing: 1 },
        Request::ChangeAcme(_) | Request::RotateCertificates => Response::AcmeSettings(Box::default()),
        Request::RenewCertificate { .. } => Response::RenewalRequested,
        Request::LabelNode { .. } => Response::Labelled { labels: [].into(), changed: true },
        Request::AddressNode { .. }
        | Request::SetIngress { .. }
        | Request::DrainNode { .. }
        | Request::UncordonNode { .. } => Response::NodeSet { changed: true },
        Request::RemoveNode { .. } => Response::Removed { existed: true },
        Request::Leave { .. } => Response::Left,
        Request::CreateToken(_) => Response::TokenMade { expires: Wall(1_000) },
        Request::PutTokenRule { .. } => Response::RuleStored { changed: true },
        Request::DeleteTokenRule { .. } | Request::RevokeToken { .. } | Request::RevokeTicket { .. } => {
            Response::Revoked
        }
        Request::Prove => Response::MembershipProof(Vec::new()),
        Request::OwnRuns { .. } => Response::OwnRuns(Vec::new()),
        _ => Response::Revised { revision: 3, changed: true },
    })
}

/// A valid request body for each route name.
fn body(name: &str) -> Value {
    match name {
        "deploy" => json!({ "spec": "name: web\ntag: v1\ncommand: /bin/true", "images": [] }),
        "deploy-app" => json!({ "app": "web", "tag": "v1", "parts": [] }),
        "set-api-route" => json!({ "host": "narun.test" }),
        "set-maintenance" => json!({ "on": true }),
        "scale-service" => json!({ "replicas": 2 }),
        "create-token" => json!({ "holder": "ci", "role": "read" }),
        "create-ticket" => json!({ "ttl_seconds": 60, "uses": 1 }),
        "set-secret" => json!({ "name": "db", "description": "text" }),
        "add-file" => json!({ "name": "a", "hash": "00".repeat(32), "size": 1 }),
        "label-node" => json!({ "set": { "a": "b" } }),
        "address-node" => json!({ "addresses": [] }),
        "back-up-node" => json!({ "to": "/srv/copy" }),
        "add-token-rule" => json!({ "name": "ci", "issuer": "https://ci.example", "role": "read" }),
        "create-link" => json!({ "token": "naruntoken1" }),
        _ => json!({}),
    }
}

#[tokio::test]
async fn a_node_answers_as_it_is_described() {
    let document = description();
    let mut view = view();
    let web = app(vec![app_revision(1, AppOutcome::Healthy)]);
    std::sync::Arc::make_mut(&mut view.apps).all.insert(web.name.clone(), web.into());
    let api = Api::start(view, willing).await;
    let mut good = 0;
    for route in routes() {
        let operation = &document["paths"][route.path][route.method.as_str().to_ascii_lowercase()];
        let path = route.path.replace("{service}", "web").replace("{instance}", "web-0").replace("{id}", "abab");
        let path = path.replace("{thing}", "web").replace("{file}", "main.js");
        let name = if route.path.contains("/nodes/") { "n1" } else { "web" };
        let path = path.replace("{name}", name).replace("{hash}", &"00".repeat(32));
        let query = if operation["parameters"].to_string().contains("timeout_ms") {
            "?revision=2&timeout_ms=1&since=0"
        } else {
            ""
        };
        let body = body(route.rule.name).to_string();
        let request = format!(
            "{} {path}{query} HTTP/1.0\r\nhost: n\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
            route.method,
            body.len()
        );
        let (status, answer) = api.raw(&request).await;
        let responses = &operation["responses"];
        let response = responses.get(status.to_string()).unwrap_or(&responses["default"]);
        let mut schema = response["content"][JSON]["schema"].clone();
        if !schema.is_object() {
            continue;
        }
        schema["components"] = document["components"].clone();
        let validator = jsonschema::validator_for(&schema).unwrap();
        let wrong: Vec<String> = validator.iter_errors(&answer).map(|error| error.to_string()).collect();
        assert!(wrong.is_empty(), "{} answers {status} {answer}: {wrong:?}", route.rule.name);
        good += usize::from(status < 300);
    }
    assert!(good >= 40, "{good} of all routes were tried with success");
}
