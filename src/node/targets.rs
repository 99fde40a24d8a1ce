//! Gets the keys of snapshots and of backup targets from the engine, and decrypts them. Shell.

use std::time::Duration;

use narun_core::ids::{SecretName, ServiceName};
use narun_core::refusal::{Refusal, RefusalCode};
use narun_core::secret_value::SecretValue;
use narun_crdt::certificate::task::Sealed;
use narun_crdt::target::{KEY_AREA, TargetKeys};
use narun_engine::backups::{Request, Response};
use narun_engine::input::{NewSecret, SealedSecret};
use narun_engine::{effect, input};
use narun_secrets::vault::{Vault, seal};
use narun_snapshots::bucket::Credentials;
use narun_snapshots::{Bucket, Key, Keys};

use crate::handle::NodeHandle;

/// How long a new member waits for another node to encrypt a key for it, and how often it looks.
const GIVEN_WITHIN: Duration = Duration::from_secs(15);
const LOOK_EVERY: Duration = Duration::from_millis(250);

fn unavailable(text: impl std::fmt::Display) -> Refusal {
    Refusal::new(RefusalCode::Unavailable, text)
}

fn unexpected() -> Refusal {
    unavailable("the engine's response has the wrong type")
}

/// Sends a request about targets.
pub async fn ask(node: &NodeHandle, request: Request) -> Result<Response, Refusal> {
    match node.request(input::Request::BackupTargets(Box::new(request))).await? {
        effect::Response::BackupTargets(response) => Ok(response),
        _ => Err(unexpected()),
    }
}

/// The cluster's keys of snapshots. Creates one if no live member has any.
pub async fn keys(node: &NodeHandle, vault: &Vault) -> Result<Keys, Refusal> {
    let values = opened(node, vault, Request::Keys).await?;
    if let Some(keys) = Keys::new(values.iter().filter_map(|value| Key::from_bytes(value.expose())).collect()) {
        return Ok(keys);
    }
    let key = Key::generate();
    let secret =
        sealed(node, SecretName::internal(KEY_AREA, &key.name()), &SecretValue::new(key.expose().to_vec())).await?;
    node.request(input::Request::PutSecret(Box::new(secret))).await?;
    // Another task may have created a key in the meantime, and all must use the oldest.
    let values = opened(node, vault, Request::Keys).await?;
    Ok(Keys::new(values.iter().filter_map(|value| Key::from_bytes(value.expose())).collect()).unwrap_or(key.into()))
}

/// Opens a backup target. This sends no request to it.
pub async fn bucket(node: &NodeHandle, vault: &Vault, name: &str) -> Result<Bucket, Refusal> {
    let name = ServiceName::new(name).map_err(|error| Refusal::new(RefusalCode::Invalid, error))?;
    let value = opened(node, vault, Request::Open(name.clone())).await?.pop();
    let unreadable = || {
        unavailable(format!("this node cannot decrypt the keys of the backup target `{name}`"))
            .hint("add the target again with `narun backup-target add --replace`")
    };
    let keys: TargetKeys = value.and_then(|value| minicbor::decode(value.expose()).ok()).ok_or_else(unreadable)?;
    let location = node.view().backup_targets.get(&name).ok_or_else(unreadable)?.target.location.clone();
    let key = Key::from_bytes(keys.bucket_key.expose()).ok_or_else(unreadable)?;
    let text = |value: &SecretValue| String::from_utf8_lossy(value.expose()).into_owned().into();
    let credentials = Credentials { access_key: text(&keys.access_key), secret_key: text(&keys.secret_key) };
    Ok(tokio::task::spawn_blocking(move || Bucket::new(&location, &credentials, key)).await.map_err(unavailable)??)
}

/// Encrypts the next version of an internal secret for its readers.
pub async fn sealed(node: &NodeHandle, name: SecretName, value: &SecretValue) -> Result<SealedSecret, Refusal> {
    let new = NewSecret { name, description: None, services: None, nodes: None };
    let response = node.request(input::Request::SealFor(Box::new(new.clone()))).await?;
    let effect::Response::ToSeal { version, readers, .. } = response else { return Err(unexpected()) };
    let sealed = seal(new.name.as_str(), version, value, readers.iter().map(|(_, key)| key.as_str()));
    let readers = readers.iter().map(|(reader, _)| *reader).collect();
    Ok(SealedSecret { new, version, readers, sealed: sealed.map_err(unavailable)? })
}

async fn opened(node: &NodeHandle, vault: &Vault, request: Request) -> Result<Vec<SecretValue>, Refusal> {
    let deadline = tokio::time::Instant::now() + GIVEN_WITHIN;
    loop {
        let Response::Sealed { readable, is_more_coming } = ask(node, request.clone()).await? else {
            return Err(unexpected());
        };
        if is_more_coming && tokio::time::Instant::now() < deadline {
            tokio::time::sleep(LOOK_EVERY).await;
        } else if is_more_coming && readable.is_empty() {
            return Err(unavailable("this node has no key for snapshots and backup targets")
                .hint("an operator-only member never gets them; use a node that runs services"));
        } else {
            let open = |key: &Sealed| vault.open(key.name.as_str(), key.version, &key.bytes).map_err(unavailable);
            return readable.iter().map(open).collect();
        }
    }
}
