//! The states of OpenTofu and Terraform, and their `http` backend. Wiring.
//!
//! A state is encrypted here as soon as it arrives, so the engine and the disks never see its content.

mod file;
pub(crate) mod protocol;

use axum::Json;
use axum::extract::Path;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use serde_json::json;

use narun_client::wire::terraform::{
    StateLocked, StateLocking, StateRestore, StateWanted, StateWrite, StateWritten, TerraformLock, TerraformState,
    TerraformVersion,
};
use narun_core::ids::{BlobHash, SecretName, StateName};
use narun_core::refusal::{Refusal, RefusalCode};
use narun_core::time::Wall;
use narun_crdt::access::Named;
use narun_crdt::certificate::task::Sealed;
use narun_crdt::state::{STATE_LEN_MAX, StateContent, Version};
use narun_engine::input::NewSecret;
use narun_engine::states::{StateView, Which, Write};
use narun_ledger::states::{RESTORED, StateLock};
use narun_node::requests::StateKey;
use narun_secrets::vault::Vault;
use narun_sys::blocking;

use crate::access::caller::Detail;
use crate::server::error::{ApiError, Body, Params};
use crate::state::{ApiState, State};
use file::{Outline, check_word};

/// `GET /v1/states`
pub(crate) async fn list(State(state): State<ApiState>) -> Result<Json<Vec<TerraformState>>, ApiError> {
    let mut states = described(&state, None).await?;
    states.retain(|one| state.access.covers(Named::Other, &one.name));
    states.iter_mut().for_each(|one| one.versions.truncate(1));
    Ok(Json(states))
}

/// `GET /v1/states/{name}`
pub(crate) async fn info(
    State(state): State<ApiState>,
    Path(name): Path<String>,
) -> Result<Json<TerraformState>, ApiError> {
    let found = described(&state, Some(name_of(&name)?)).await?.pop();
    Ok(Json(found.ok_or_else(|| Refusal::not_found(format!("there is no state `{name}`")))?))
}

/// `GET /v1/states/{name}/content`: the state file. This is the `address` of the `http` backend
pub(crate) async fn pull(
    State(state): State<ApiState>,
    Path(name): Path<String>,
    Params(wanted): Params<StateWanted>,
) -> Result<Response, ApiError> {
    let which = match (wanted.version, wanted.unsaved) {
        (None, false) => Which::Current,
        (Some(number), false) => Which::Number(number),
        (None, true) => Which::Unsaved,
        (Some(_), true) => return Err(Refusal::invalid("expected `version` or `unsaved`, not both").into()),
    };
    let (version, key, holders) = state.node.read_state(name_of(&name)?, which).await?;
    let (content, key) = (version.content, opened(&state, &key)?);
    // The tools take status 404 for an empty state, and would create everything again.
    let failed = |error: String| Refusal::unavailable(format!("cannot read the state `{name}`: {error}"));
    let blob = state.blobs.read(content.blob, content.blob_size, holders).await.map_err(|it| failed(it.message))?;
    let blob = blob.try_collect::<Vec<Bytes>>().await.map_err(|error| failed(error.to_string()))?.concat();
    let file = blocking(move || file::of_blob(&blob, &key)).await.map_err(|it| failed(it.message))?;
    Ok(([(CONTENT_TYPE, "application/json"), (CACHE_CONTROL, "no-store")], file).into_response())
}

/// `POST /v1/states/{name}/content`: stores a state file, and responds once three nodes have it
pub(crate) async fn push(
    State(state): State<ApiState>,
    Path(name): Path<String>,
    Params(how): Params<StateWrite>,
    headers: HeaderMap,
    body: axum::body::Body,
) -> Result<Response, ApiError> {
    let name = name_of(&name)?;
    let content = import(&state, &name, &headers, body).await?;
    write(&state, name, Some(content), how, Writer::Client { is_tool: protocol::is_from_tool(&headers) }).await
}

/// `POST /v1/states/{name}/restore`: stores a state file from a backup, and marks the state as possibly incomplete
pub(crate) async fn restore(
    State(state): State<ApiState>,
    Path(name): Path<String>,
    Params(StateRestore { written_at }): Params<StateRestore>,
    headers: HeaderMap,
    body: axum::body::Body,
) -> Result<Response, ApiError> {
    let (name, written_at): (_, Wall) = (name_of(&name)?, written_at.parse().map_err(Refusal::invalid)?);
    let content = import(&state, &name, &headers, body).await?;
    if let Some(lock) = state.node.mark_restored_state(name.clone(), written_at, state.access.person()).await? {
        return Ok(locked(&name, &lock));
    }
    write(&state, name, Some(content), StateWrite::default(), Writer::Restore(written_at)).await
}

/// Encrypts a state file, and stores it as a blob.
async fn import(
    state: &ApiState,
    name: &StateName,
    headers: &HeaderMap,
    body: axum::body::Body,
) -> Result<StateContent, ApiError> {
    let file = axum::body::to_bytes(body, STATE_LEN_MAX).await;
    let file = file
        .map_err(|error| Refusal::invalid(format!("cannot read a state of at most {STATE_LEN_MAX} bytes: {error}")))?;
    protocol::verify_checksum(headers, &file)?;
    let (key_name, key) = key_for_writing(state, name).await?;
    let (size, digest) = (file.len() as u64, BlobHash::of(&file));
    let converted = blocking(move || Ok::<_, Refusal>((Outline::of(&file)?, file::to_blob(&file, &key)?))).await;
    let (outline, blob) = converted.map_err(|error| Refusal::invalid(format!("invalid state: {error}")))?;
    let (blob, blob_size) = state.blobs.import(futures::stream::iter([Ok(Bytes::from(blob))]).boxed()).await?;
    let (resources, Outline { serial, lineage, .. }) = (outline.resources(), outline);
    Ok(StateContent { blob, blob_size, key: key_name, digest, size, serial, lineage, resources })
}

/// `DELETE /v1/states/{name}`: deletes a state with all its versions
pub(crate) async fn delete(
    State(state): State<ApiState>,
    Path(name): Path<String>,
    Params(how): Params<StateWrite>,
) -> Result<Response, ApiError> {
    write(&state, name_of(&name)?, None, how, Writer::Client { is_tool: false }).await
}

enum Writer {
    Client {
        is_tool: bool,
    },
    /// With the time of the version.
    Restore(Wall),
}

async fn write(
    state: &ApiState,
    name: StateName,
    content: Option<StateContent>,
    StateWrite { lock, force }: StateWrite,
    writer: Writer,
) -> Result<Response, ApiError> {
    let (is_from_tool, written_at) = match writer {
        Writer::Client { is_tool } => (is_tool, None),
        Writer::Restore(at) => (false, Some(at)),
    };
    let lock = lock.filter(|id| !id.is_empty());
    check_word("`ID`", lock.as_deref().unwrap_or_default())?;
    let write = Write { content, lock, force, is_from_tool, written_at, by: state.access.person() };
    match state.node.write_state(name.clone(), write).await? {
        Ok((number, changed)) => {
            let detail = Detail(format!("version {number}{}", if force { ", forced" } else { "" }));
            let written = StateWritten { name: name.to_string(), version: number, changed };
            Ok((axum::Extension(detail), Json(written)).into_response())
        }
        Err(lock) => Ok(locked(&name, &lock)),
    }
}

/// `POST /v1/states/{name}/lock`: takes the lock. If another client has it, the status is 423
pub(crate) async fn lock(
    State(state): State<ApiState>,
    Path(name): Path<String>,
    headers: HeaderMap,
    Body(StateLocking { id, operation }): Body<StateLocking>,
) -> Result<Response, ApiError> {
    check_word("`ID`", &id).and_then(|()| check_word("`Operation`", &operation))?;
    if id.is_empty() {
        return Err(Refusal::invalid("`ID` is missing").into());
    }
    let name = match name_of(&name) {
        Err(refusal) if protocol::is_from_tool(&headers) => return Ok(refused_as_lock(refusal, json!({"ID": ""}))),
        name => name?,
    };
    let operation = operation.trim_start_matches("OperationType").to_ascii_lowercase();
    match state.node.lock_state(name.clone(), id, operation, state.access.person()).await {
        Ok(Some(lock)) => Ok(locked(&name, &lock)),
        Ok(None) => Ok(Json(StateLocked { name: name.to_string(), locked: true }).into_response()),
        // The tools show nothing of an error response but the description of a lock. Without an ID, they do not wait.
        Err(refusal) if refusal.code == RefusalCode::Conflict => Ok(refused_as_lock(refusal, json!({"ID": ""}))),
        Err(refusal) => Err(refusal.into()),
    }
}

/// `DELETE /v1/states/{name}/lock`: releases the lock
pub(crate) async fn unlock(
    State(state): State<ApiState>,
    Path(name): Path<String>,
    Body(StateLocking { id, .. }): Body<StateLocking>,
) -> Result<Response, ApiError> {
    check_word("`ID`", &id)?;
    let name = name_of(&name)?;
    match state.node.unlock_state(name.clone(), Some(id).filter(|id| !id.is_empty())).await? {
        Some(lock) => Ok(locked(&name, &lock)),
        None => Ok(Json(StateLocked { name: name.to_string(), locked: false }).into_response()),
    }
}

fn locked(name: &StateName, StateLock { id, operation, by, at, step }: &StateLock) -> Response {
    let hint = match step {
        Some(step) => format!("the lock ends with the job `{}`", step.job),
        None => format!("if that client has stopped, `narun state unlock {name}` releases the lock"),
    };
    let refusal = Refusal::conflict(format!("the state `{name}` is locked by {by} since {at}"));
    let lock = json!({"ID": id, "Operation": operation, "Who": by, "Created": at.to_string(), "Path": name.as_str()});
    refused_as_lock(refusal.hint(hint), lock)
}

/// A response that is both narun's error and the tools' description of a lock.
fn refused_as_lock(Refusal { code, message, hint }: Refusal, mut lock: serde_json::Value) -> Response {
    lock["Info"] = format!("{message}; {}", hint.as_deref().unwrap_or_default()).into();
    lock["error"] = json!({"code": code.word(), "message": message, "hint": hint});
    (StatusCode::LOCKED, Json(lock)).into_response()
}

/// The key for a new version, with its name. Creates the key if the cluster has none.
async fn key_for_writing(state: &ApiState, name: &StateName) -> Result<(SecretName, Vault), Refusal> {
    match state.node.state_key(name.clone()).await? {
        StateKey::Existing(sealed) => Ok((sealed.name.clone(), opened(state, &sealed)?)),
        StateKey::Missing(secret, to_seal) => {
            let key = Vault::generate();
            let sealed = to_seal.seal(NewSecret::unchanged(secret.clone()), key.to_key()).await?;
            state.node.put_state_key(name.clone(), sealed).await?;
            Ok((secret, key))
        }
    }
}

fn opened(state: &ApiState, Sealed { name, version, bytes }: &Sealed) -> Result<Vault, Refusal> {
    let key = state.vault.open(name.as_str(), *version, bytes).ok().and_then(|key| Vault::of_key(&key));
    key.ok_or_else(|| Refusal::unavailable("this node cannot decrypt the key of the states"))
}

async fn described(state: &ApiState, name: Option<StateName>) -> Result<Vec<TerraformState>, Refusal> {
    let (states, has_locks) = state.node.states(name).await?;
    Ok(states.into_iter().map(|one| told(one, has_locks)).collect())
}

fn told(
    StateView { name, versions, unsaved, lock, interrupted, copies }: StateView,
    has_locks: bool,
) -> TerraformState {
    let version = |Version { number, content, by, at, job, .. }: Version| TerraformVersion {
        version: number,
        serial: content.serial,
        lineage: content.lineage,
        resources: content.resources,
        size: content.size,
        written_by: by,
        written_at: at.to_string(),
        job_id: job.map(|job| job.to_string()),
    };
    let described_lock = |StateLock { id, operation, by, at, step }| TerraformLock {
        job_id: step.filter(|_| id != RESTORED).map(|step| step.job.to_string()),
        id,
        operation,
        locked_by: by,
        locked_at: at.to_string(),
    };
    let status = match &lock {
        Some(_) => "locked",
        None if has_locks => "unlocked",
        None => "unknown",
    };
    TerraformState {
        name: name.to_string(),
        status: status.to_owned(),
        lock: lock.map(described_lock),
        interrupted: interrupted.map(described_lock),
        versions: versions.into_iter().map(version).collect(),
        unsaved: unsaved.into_iter().map(version).collect(),
        copies: copies as u64,
    }
}

fn name_of(text: &str) -> Result<StateName, Refusal> {
    StateName::new(text).map_err(|error| Refusal::invalid(format!("invalid state name: {error}")))
}
