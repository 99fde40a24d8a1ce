//! Generates the OpenAPI description from the code, and validates a node's responses against it.
//!
//! `NARUN_WRITE_OPENAPI=1 cargo test -p narun-api description` regenerates the file.

use std::collections::BTreeMap;
use std::path::Path;

use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, SchemaGenerator};
use serde_json::{Map, Value, json};

use narun_client::wire::access::{
    Audit, AuditEntry, EndOfSession, Identity, MadeLink, MadeSession, MadeToken, NewLink, NewSession, NewToken, Nonce,
    Session, Token, TokenExchange, TokenRule, TokenRuleStored,
};
use narun_client::wire::apps::{App, AppDeleted, AppDeletion, AppRevised, AppRevision, AppRollback, AppWait, Up};
use narun_client::wire::certificates::{AcmeSettings, Certificate, RenewalRequested};
use narun_client::wire::containers::{Load, Pull, PullEvent, StoredImage};
use narun_client::wire::cron::{Cron, CronHistory, CronsWanted, HistoryWanted, Ledger, RunAsked, RunNow};
use narun_client::wire::events::{EventLine, Events};
use narun_client::wire::export::{SecretsExport, SecretsExported};
use narun_client::wire::jobs::{Job, JobDeleted, JobWait, Jobs, NewJob, Queue, QueueChange, Submitted};
use narun_client::wire::legacy_jobs::{Command, CommandsWanted, NewCommand, Version as CommandVersion};
use narun_client::wire::metrics::Targets;
use narun_client::wire::rebalance::{Rebalance, Rebalanced};
use narun_client::wire::releases::{Build, FilesWanted, NewBuild, RevisionFile};
use narun_client::wire::routes::{self as traffic, RoutesSet, ServiceTraffic};
use narun_client::wire::sessions::{JobEvent, JobEvents};
use narun_client::wire::snapshots::{
    CheckedSnapshot, NewSnapshots, Snapshot, SnapshotAttempt, SnapshotsDeleted, SnapshotsWanted, WhichSnapshot,
};
use narun_client::wire::stores::*;
use narun_client::wire::targets::*;
use narun_client::wire::transfers::*;
use narun_client::wire::volumes::{
    Volume, VolumeDeletion, VolumeUndeletion, VolumesDeleted, VolumesUndeleted, VolumesWanted,
};
use narun_client::wire::workflows::{
    Decision, NewWorkflow, RunWorkflow, WebhookIgnored, Workflow, WorkflowArtifacts, WorkflowBegun, WorkflowDeleted,
    WorkflowDeployed, WorkflowRun, WorkflowRuns, WorkflowWait,
};
use narun_client::wire::*;
use narun_core::refusal::Refusal;
use narun_core::time::Wall;
use narun_describe::why::Finding;
use narun_engine::apps::view::AppOutcome;
use narun_engine::effect::Response;
use narun_engine::input::Request;

use crate::server::routes::{Route, routes};
use crate::testing::{Api, app, app_revision, view};
use narun_client::wire::impact::{Impact, ImpactWanted};

const FILE: &str = "server/description/openapi.json";

/// The request and response types of a route.
#[derive(Default)]
struct Form {
    query: Option<Value>,
    body: Option<Value>,
    /// The media type and its schema, if it has one.
    answer: Option<(&'static str, Option<Value>)>,
    status: Option<u16>,
    /// The schema of the response with status 202, if the route has one besides its usual response.
    ignored: Option<Value>,
}

const JSON: &str = "application/json";
const LINES: &str = "application/x-ndjson";
const BYTES: &str = "application/octet-stream";

fn schema<T: JsonSchema>(generator: &mut SchemaGenerator) -> Value {
    generator.subschema_for::<T>().to_value()
}

/// The forms by route name.
fn forms(of: &mut SchemaGenerator) -> BTreeMap<&'static str, Form> {
    macro_rules! forms {
        ($($name:literal: $($part:ident $(<$kind:ty>)?)+;)+) => {
            BTreeMap::from([$(($name, { let mut form = Form::default(); $(forms!(@ form $part $($kind)?);)+ form })),+])
        };
        (@ $form:ident query $kind:ty) => { $form.query = Some(of.root_schema_for::<$kind>().to_value()) };
        (@ $form:ident takes $kind:ty) => { $form.body = Some(schema::<$kind>(of)) };
        (@ $form:ident gives $kind:ty) => { $form.answer = Some((JSON, Some(schema::<$kind>(of)))) };
        (@ $form:ident ignores $kind:ty) => { $form.ignored = Some(schema::<$kind>(of)) };
        (@ $form:ident lines $kind:ty) => { $form.answer = Some((LINES, Some(schema::<$kind>(of)))) };
        (@ $form:ident bytes) => { $form.answer = Some((BYTES, None)) };
        (@ $form:ident page) => { $form.answer = Some(("text/html", None)) };
        (@ $form:ident text) => { $form.answer = Some(("text/plain", None)) };
        (@ $form:ident upload) => { $form.body = Some(json!({ "type": "string", "format": "binary" })) };
        (@ $form:ident socket) => { $form.status = Some(101) };
        (@ $form:ident accepted) => { $form.status = Some(202) };
        (@ $form:ident created) => { $form.status = Some(201) };
        (@ $form:ident nothing) => { $form.status = Some(204) };
    }
    forms! {
        "page": page;
        "page-file": page;
        "sign-in": takes<NewSession> gives<MadeSession>;
        "show-session": gives<Session>;
        "sign-out": query<EndOfSession> nothing;
        "create-link": takes<NewLink> gives<MadeLink>;
        "restart-instance": takes<InstanceRestart> gives<InstanceRestarted>;
        "explain": gives<Vec<Finding>>;
        "list-schedules": query<CronsWanted> gives<Vec<Cron>>;
        "health": gives<Health>;
        "ready": gives<Health>;
        "identity": query<Nonce> gives<Identity>;
        "description": gives<Value>;
        "metrics": text;
        "list-metrics-targets": gives<Vec<Targets>>;
        "instance-metrics": text;
        "discovery": gives<Vec<Targets>>;
        "command-version": gives<CommandVersion>;
        "list-commands": query<CommandsWanted> gives<Vec<Command>>;
        "run-command": takes<NewCommand> gives<Command> created;
        "show-command": gives<Command>;
        "delete-command": gives<narun_client::wire::legacy_jobs::CommandDeleted>;
        "stop-command": gives<Command>;
        "restart-command": gives<Command>;
        "command-logs": socket;
        "version": gives<Version>;
        "status": gives<Status>;
        "stop-node": accepted;
        "back-up-node": takes<Backup> gives<BackedUp>;
        "list-nodes": query<Part> gives<Vec<Node>>;
        "show-node": gives<Node>;
        "remove-node": query<Departure> gives<RemovedNode>;
        "show-impact": query<ImpactWanted> gives<Impact>;
        "show-workflow-history": query<HistoryWanted> gives<CronHistory>;
        "leave": query<Departure> gives<HasLeft>;
        "label-node": takes<Label> gives<Labelled>;
        "address-node": takes<SetAddresses> gives<NodeSet>;
        "drain-node": gives<NodeSet>;
        "uncordon-node": gives<NodeSet>;
        "restart-node": gives<upgrade::NodeOrdered>;
        "power-off-node": query<upgrade::PowerOffWanted> gives<upgrade::NodeOrdered>;
        "show-power-off": gives<upgrade::PowerOffStatus>;
        "show-upgrade": gives<upgrade::Upgrade>;
        "start-upgrade": takes<upgrade::NewUpgrade> gives<upgrade::UpgradeStarted>;
        "cancel-upgrade": gives<upgrade::UpgradeCancelled>;
        "wait-for-node": query<WaitForDrain> gives<Node>;
        "list-departed-nodes": gives<Vec<operations::DepartedNode>>;
        "list-hosts": query<operations::HostsWanted> gives<Vec<operations::Host>>;
        "list-settings": gives<Vec<operations::Setting>>;
        "show-setting": gives<operations::Setting>;
        "set-setting": takes<operations::NewSetting> gives<operations::SettingChanged>;
        "unset-setting": query<operations::SettingScope> gives<operations::SettingChanged>;
        "list-notification-targets": gives<Vec<operations::NotificationTarget>>;
        "add-notification-target": takes<operations::NewNotificationTarget> gives<operations::NotificationTargetAdded>;
        "delete-notification-target": gives<operations::NotificationTargetDeleted>;
        "test-notification-target": gives<operations::NotificationTested>;
        "list-apps": gives<Vec<App>>;
        "deploy-app": takes<Up> gives<AppRevised>;
        "show-app": gives<App>;
        "delete-app": query<AppDeletion> gives<AppDeleted>;
        "list-app-revisions": gives<Vec<AppRevision>>;
        "wait-for-app": query<AppWait> gives<App>;
        "roll-back-app": takes<AppRollback> gives<AppRevised>;
        "list-services": query<Part> gives<Vec<Service>>;
        "deploy": takes<Deploy> gives<Revised>;
        "show-service": gives<Service>;
        "delete-service": query<Deletion> gives<Deleted>;
        "list-revisions": gives<Vec<Revision>>;
        "wait-for-service": query<WaitFor> gives<Waited>;
        "show-usage": gives<ServiceUsage>;
        "scale-service": takes<Scale> gives<Revised>;
        "stop-service": query<ServiceStop> gives<Revised>;
        "start-service": gives<Revised>;
        "restart-service": gives<Revised>;
        "rebalance": takes<Rebalance> gives<Vec<Rebalanced>>;
        "reload-service": gives<Revised>;
        "restore-service": takes<Restoration> gives<Revised>;
        "roll-back-service": takes<Rollback> gives<Revised>;
        "list-routes": gives<Vec<traffic::Route>>;
        "set-api-route": takes<traffic::ApiRoute> gives<RoutesSet>;
        "delete-api-route": gives<RoutesSet>;
        "show-traffic": gives<ServiceTraffic>;
        "set-maintenance": takes<traffic::Maintenance> gives<RoutesSet>;
        "list-endpoints": gives<Vec<Endpoint>>;
        "list-slots": query<HistoryWanted> gives<CronHistory>;
        "run-schedule": takes<RunNow> gives<RunAsked>;
        "pause-schedule": gives<Revised>;
        "resume-schedule": gives<Revised>;
        "list-jobs": query<Jobs> gives<Vec<Job>>;
        "submit-job": takes<NewJob> gives<Submitted>;
        "show-job": gives<Job>;
        "delete-job": gives<JobDeleted>;
        "wait-for-job": query<JobWait> gives<Job>;
        "show-job-specification": gives<NewJob>;
        "follow-job": query<JobEvents> lines<JobEvent>;
        "watch-job": query<JobEvents> socket;
        "attach-to-job": query<JobEvents> socket;
        "exec": socket;
        "list-revision-files": query<FilesWanted> gives<Vec<RevisionFile>>;
        "start-builds": takes<NewBuild> gives<Vec<Build>>;
        "show-build": gives<Build>;
        "watch-build": query<JobEvents> socket;
        "cancel-build": gives<Job>;
        "cancel-job": gives<Job>;
        "retry-job": gives<Submitted>;
        "list-workflows": gives<Vec<Workflow>>;
        "deploy-workflow": takes<NewWorkflow> gives<WorkflowDeployed>;
        "show-workflow": gives<Workflow>;
        "delete-workflow": gives<WorkflowDeleted>;
        "run-workflow": takes<RunWorkflow> gives<WorkflowBegun>;
        "begin-workflow": takes<Value> gives<WorkflowBegun> ignores<WebhookIgnored>;
        "pause-workflow": gives<WorkflowDeployed>;
        "resume-workflow": gives<WorkflowDeployed>;
        "list-workflow-runs": query<WorkflowRuns> gives<Vec<WorkflowRun>>;
        "show-workflow-run": gives<WorkflowRun>;
        "delete-workflow-run": gives<WorkflowRun>;
        "wait-for-workflow-run": query<WorkflowWait> gives<WorkflowRun>;
        "download-workflow-artifacts": query<WorkflowArtifacts> bytes;
        "cancel-workflow-run": gives<WorkflowRun>;
        "retry-workflow-run": gives<WorkflowBegun>;
        "approve-workflow-run": takes<Decision> gives<WorkflowRun>;
        "reject-workflow-run": takes<Decision> gives<WorkflowRun>;
        "list-queues": gives<Vec<Queue>>;
        "change-queue": takes<QueueChange> gives<Queue>;
        "show-ledger": gives<Ledger>;
        "list-images": gives<Vec<Image>>;
        "show-image": gives<Vec<StoredBlob>>;
        "delete-image": query<ImageDeletion> gives<Cleaned>;
        "pull-image": takes<Pull> lines<PullEvent>;
        "load-images": query<Load> upload gives<Vec<StoredImage>>;
        "list-stores": gives<Vec<Store>>;
        "collect-garbage": takes<Collection> gives<Cleaned>;
        "begin-upload": upload gives<Upload>;
        "continue-upload": upload gives<Upload>;
        "list-blobs": gives<Vec<StoredBlob>>;
        "upload": upload gives<Blob>;
        "show-blob": gives<Blob>;
        "download-blob": bytes;
        "list-files": query<Part> gives<Vec<SharedFile>>;
        "add-file": takes<NewFile> gives<FileStored>;
        "delete-file": query<FileDeletion> gives<FileDeleted>;
        "download-file": bytes;
        "list-secrets": query<Part> gives<Vec<Secret>>;
        "set-secret": takes<NewSecret> gives<SecretStored>;
        "export-secrets": takes<SecretsExport> gives<SecretsExported>;
        "delete-secret": query<SecretDeletion> gives<SecretDeleted>;
        "rotate-secret": gives<SecretRenewed>;
        "list-backup-targets": gives<Vec<BackupTarget>>;
        "add-backup-target": takes<NewBackupTarget> gives<BackupTargetAdded>;
        "delete-backup-target": query<BackupTargetDeletion> gives<BackupTargetDeleted>;
        "schedule-backups": takes<BackupSchedule> gives<BackupTarget>;
        "check-backup-target": lines<TargetCheckEvent>;
        "prune-backup-target": gives<TargetPruned>;
        "back-up-cluster": gives<BackupStarted>;
        "download-backup": bytes;
        "list-stored-snapshots": gives<Vec<StoredSnapshot>>;
        "forget-snapshot": gives<TargetPruned>;
        "adopt-snapshot": gives<Vec<StoredSnapshot>>;
        "list-certificates": gives<Vec<Certificate>>;
        "renew-certificate": gives<RenewalRequested>;
        "list-states": gives<Vec<terraform::TerraformState>>;
        "show-state": gives<terraform::TerraformState>;
        "delete-state": query<terraform::StateWrite> gives<terraform::StateWritten>;
        "pull-state": query<terraform::StateWanted> gives<Value>;
        "push-state": query<terraform::StateWrite> takes<Value> gives<terraform::StateWritten>;
        "lock-state": takes<terraform::StateLocking> gives<terraform::StateLocked>;
        "unlock-state": takes<terraform::StateLocking> gives<terraform::StateLocked>;
        "show-acme-settings": gives<AcmeSettings>;
        "change-acme-settings": takes<AcmeSettings> gives<AcmeSettings>;
        "list-volumes": query<VolumesWanted> gives<Vec<Volume>>;
        "list-snapshots": query<SnapshotsWanted> gives<Vec<Snapshot>>;
        "list-snapshot-attempts": query<SnapshotsWanted> gives<Vec<SnapshotAttempt>>;
        "take-snapshot": takes<NewSnapshots> gives<Vec<SnapshotAttempt>>;
        "check-snapshot": takes<WhichSnapshot> gives<Vec<CheckedSnapshot>>;
        "delete-snapshot": query<WhichSnapshot> gives<SnapshotsDeleted>;
        "list-volume-transfers": gives<Vec<Transfer>>;
        "restore-volumes": takes<VolumeRestore> gives<Transfer>;
        "move-volumes": takes<VolumeMove> gives<Transfer>;
        "cancel-transfer": gives<TransferCancelled>;
        "upload-volume-files": query<VolumeFilesWanted> upload gives<FilesCopied>;
        "download-volume-files": query<VolumeFilesWanted> bytes;
        "list-snapshot-files": query<SnapshotFilesWanted> gives<Vec<SnapshotFile>>;
        "download-snapshot": query<SnapshotFilesWanted> bytes;
        "undelete-volume": takes<VolumeUndeletion> gives<VolumesUndeleted>;
        "delete-volume": query<VolumeDeletion> gives<VolumesDeleted>;
        "list-tickets": gives<Vec<Ticket>>;
        "create-ticket": takes<NewTicket> gives<MadeTicket>;
        "revoke-ticket": nothing;
        "list-tokens": gives<Vec<Token>>;
        "create-token": takes<NewToken> gives<MadeToken>;
        "revoke-token": nothing;
        "list-token-rules": gives<Vec<TokenRule>>;
        "add-token-rule": takes<TokenRule> gives<TokenRuleStored>;
        "delete-token-rule": nothing;
        "exchange-token": takes<TokenExchange> gives<MadeToken>;
        "audit": query<Audit> gives<Vec<AuditEntry>>;
        "events": query<Events> lines<EventLine>;
        "logs": query<Logs> lines<LogEvent>;
    }
}

fn description() -> Value {
    let settings =
        SchemaSettings::draft2020_12().with(|settings| settings.definitions_path = "/components/schemas".into());
    let mut generator = settings.into_generator();
    let mut forms = forms(&mut generator);
    let error = schema::<ErrorBody>(&mut generator);
    let properties =
        json!({ "error": { "type": "string" }, "code": { "type": "string" }, "hint": { "type": ["string", "null"] } });
    let srun_error = json!({ "type": "object", "properties": properties, "required": ["error", "code"] });
    let mut paths: BTreeMap<&str, Map<String, Value>> = BTreeMap::new();
    for route in routes() {
        let form = forms.remove(route.rule.name).unwrap_or_else(|| panic!("`{}` has no form", route.rule.name));
        let method = route.method.as_str().to_ascii_lowercase();
        let error = if route.path.starts_with("/api/") { &srun_error } else { &error };
        paths.entry(route.path).or_default().insert(method, operation(&route, form, error));
    }
    assert!(forms.is_empty(), "forms without a route: {:?}", forms.keys());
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

fn operation(route: &Route, form: Form, error: &Value) -> Value {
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
    if form.answer.as_ref().is_some_and(|(kind, _)| *kind == LINES) {
        parameters.push(header("Last-Event-ID", "Resume the stream after this event"));
    }
    let summary = route.rule.name.replace('-', " ");
    let summary = summary[..1].to_ascii_uppercase() + &summary[1..];
    let mut good = json!({ "description": "Success" });
    if let Some((kind, schema)) = form.answer {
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
            form.status.unwrap_or(200).to_string(): good,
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
    if let Some(schema) = form.body {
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
            let revised = narun_engine::apps::AppRevised { revision: 1, id: None, changed: true, parts: Vec::new() };
            Response::AppRevised(Box::new(revised))
        }
        Request::SetMaintenance { .. } | Request::SetApiRoute(_) => Response::TrafficSet { changed: true },
        Request::Impact(_) => Response::Impact(Vec::new()),
        Request::Images(_) => crate::testing::revised(request)?,
        Request::PutFile(_) => Response::FileStored { changed: true },
        Request::ChangeSecret(_) => Response::SecretStored { version: 1 },
        Request::RenewSecret { .. } => Response::SecretRenewed { sealing: 1 },
        Request::ChangeAcme(_) => Response::AcmeSettings(Box::default()),
        Request::RenewCertificate { .. } => Response::RenewalRequested,
        Request::LabelNode { .. } => Response::Labelled { labels: [].into(), changed: true },
        Request::AddressNode { .. } | Request::DrainNode { .. } | Request::UncordonNode { .. } => {
            Response::NodeSet { changed: true }
        }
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
