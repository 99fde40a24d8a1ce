//! Gets the keys of snapshots and of backup targets from the engine, and decrypts them. Shell.

use std::time::Duration;

use narun_core::ids::{SecretName, TargetName};
use narun_core::refusal::Refusal;
use narun_core::secret_value::SecretValue;
use narun_crdt::certificate::task::Sealed;
use narun_crdt::target::{KEY_AREA, TargetKeys};
use narun_secrets::vault::Vault;
use narun_snapshots::bucket::Credentials;
use narun_snapshots::{Bucket, Key, Keys};
use narun_sys::blocking;

use crate::handle::NodeHandle;

/// How long a new member waits for another node to encrypt a key for it, and how often it looks.
const GIVEN_WITHIN: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The cluster's keys of snapshots. Creates one if no live member has any.
pub async fn keys(node: &NodeHandle, vault: &Vault) -> Result<Keys, Refusal> {
    let values = opened(vault, || node.snapshot_keys()).await?;
    if let Some(keys) = Keys::new(values.iter().filter_map(|value| Key::from_bytes(value.expose())).collect()) {
        return Ok(keys);
    }
    let key = Key::generate();
    let secret = node
        .seal_internal(SecretName::internal(KEY_AREA, &key.name()), SecretValue::new(key.expose().to_vec()))
        .await?;
    node.put_secret(secret).await?;
    // Another task may have created a key in the meantime, and all must use the oldest.
    let values = opened(vault, || node.snapshot_keys()).await?;
    Ok(Keys::new(values.iter().filter_map(|value| Key::from_bytes(value.expose())).collect()).unwrap_or(key.into()))
}

/// Opens a backup target. This sends no request to it.
pub async fn bucket(node: &NodeHandle, vault: &Vault, name: &str) -> Result<Bucket, Refusal> {
    let name = TargetName::new(name).map_err(Refusal::invalid)?;
    let value = opened(vault, || node.target_keys(name.clone())).await?.pop();
    let unreadable = || {
        Refusal::unavailable(format!("this node cannot decrypt the keys of the backup target `{name}`"))
            .hint("add the target again with `narun backup-target add --replace`")
    };
    let keys: TargetKeys = value.and_then(|value| minicbor::decode(value.expose()).ok()).ok_or_else(unreadable)?;
    let location = node.view().backup_targets.get(&name).ok_or_else(unreadable)?.target.location.clone();
    let key = Key::from_bytes(keys.bucket_key.expose()).ok_or_else(unreadable)?;
    let text = |value: &SecretValue| String::from_utf8_lossy(value.expose()).into_owned().into();
    let credentials = Credentials { access_key: text(&keys.access_key), secret_key: text(&keys.secret_key) };
    Ok(blocking(move || Bucket::new(&location, &credentials, key)).await?)
}

async fn opened<F>(vault: &Vault, request: impl Fn() -> F) -> Result<Vec<SecretValue>, Refusal>
where
    F: Future<Output = Result<(Vec<Sealed>, bool), Refusal>>,
{
    let deadline = tokio::time::Instant::now() + GIVEN_WITHIN;
    loop {
        let (readable, is_more_coming) = request().await?;
        if is_more_coming && tokio::time::Instant::now() < deadline {
            tokio::time::sleep(POLL_INTERVAL).await;
        } else if is_more_coming && readable.is_empty() {
            return Err(Refusal::unavailable("this node has no key for snapshots and backup targets")
                .hint("an operator-only member never gets them; use a node that runs services"));
        } else {
            let open =
                |key: &Sealed| vault.open(key.name.as_str(), key.version, &key.bytes).map_err(Refusal::unavailable);
            return readable.iter().map(open).collect();
        }
    }
}
