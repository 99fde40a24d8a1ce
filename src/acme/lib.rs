//! Carries out the engine's tasks for certificates. Shell: it keeps only connections, and never retries a task.
//!
//! `ca` speaks ACME through `http`, and `pem` reads certificates and keys. Keys are decrypted for one task, and new
//! keys are encrypted before they are returned.

mod ca;
mod http;
mod locate;
pub mod pem;

#[cfg(test)]
mod tests;

use std::fmt::Display;
use std::time::Duration;

use narun_core::secret_value::SecretValue;
use narun_core::time::Wall;
use narun_crdt::certificate::Cause;
use narun_crdt::certificate::task::{Account, Inspected, NewKey, Outcome, Sealed, Task, TaskError};
use narun_secrets::vault::{Vault, seal};
use narun_sys::clock::now;

use ca::Session;
pub use http::Connections;

/// The time limit of a task. A CA validates and signs within seconds, and an order that takes longer is resumed.
const TASK_WITHIN: Duration = Duration::from_secs(120);

/// Carries out a task.
pub async fn run(vault: &Vault, connections: &Connections, task: Task) -> Outcome {
    let late = |_| Err(failure(Cause::Unavailable, format!("no result within {} s", TASK_WITHIN.as_secs())));
    tokio::time::timeout(TASK_WITHIN, carry_out(vault, connections, task))
        .await
        .unwrap_or_else(late)
        .unwrap_or_else(Outcome::Failed)
}

async fn carry_out(vault: &Vault, connections: &Connections, task: Task) -> Result<Outcome, TaskError> {
    let session = async |account: Account| {
        Session::open(connections, account.settings, &open(vault, &account.credentials)?).await
    };
    match task {
        Task::Register { settings, external_key, key } => {
            let external_key = external_key.map(|sealed| open(vault, &sealed)).transpose()?;
            let credentials = ca::register(connections, &settings, external_key).await?;
            tracing::info!(directory = settings.directory(), "created an ACME account");
            encrypted(&key, &credentials).map(Outcome::Key)
        }
        Task::CreateKey(key) => {
            let pair = rcgen::KeyPair::generate().map_err(|error| failure(Cause::Rejected, error))?;
            encrypted(&key, &SecretValue::new(pair.serialize_pem().into_bytes())).map(Outcome::Key)
        }
        Task::Place { account, host, method, replaces } => {
            tracing::info!(host, "ordering a certificate");
            session(account).await?.place(&host, method, replaces.as_deref()).await
        }
        Task::Complete { account, host, order, key } => {
            let key = open(vault, &key)?;
            let outcome = session(account).await?.complete(&host, order, &key).await?;
            tracing::info!(host, "received a certificate");
            Ok(outcome)
        }
        Task::FetchWindow { account, chain } => session(account).await?.window(&chain).await,
        Task::Revoke { account, chain } => session(account).await?.revoke(&chain).await,
        Task::Deactivate(account) => session(account).await?.deactivate().await,
        Task::Locate { host, proof } => Ok(Outcome::Located(locate::locate(connections, &host, &proof).await)),
        Task::Inspect(sealed) => {
            let bundle = pem::Bundle::read(open(vault, &sealed)?.expose());
            let pem::Bundle { chain, key, names, description } =
                bundle.map_err(|error| failure(Cause::Rejected, error))?;
            let Sealed { name, version, .. } = sealed;
            let new = NewKey { name, version, recipients: vec![vault.recipient().to_owned()] };
            let key = Sealed { bytes: encrypted(&new, &key)?, name: new.name, version };
            Ok(Outcome::Inspected(Box::new(Inspected { chain, key, names, description })))
        }
    }
}

fn open(vault: &Vault, Sealed { name, version, bytes }: &Sealed) -> Result<SecretValue, TaskError> {
    let opened = vault.open(name.as_str(), *version, bytes);
    opened.map_err(|error| failure(Cause::Rejected, format!("cannot read the secret `{name}`: {error}")))
}

fn encrypted(key: &NewKey, value: &SecretValue) -> Result<Vec<u8>, TaskError> {
    let sealed = seal(key.name.as_str(), key.version, value, key.recipients.iter().map(String::as_str));
    sealed.map_err(|error| failure(Cause::Rejected, format!("cannot encrypt a key: {error}")))
}

fn failure(cause: Cause, message: impl Display) -> TaskError {
    TaskError::new(cause, &message.to_string())
}

/// Converts seconds since the Unix epoch. Earlier times become the epoch.
fn wall(seconds: i64) -> Wall {
    Wall(0).plus(Duration::from_secs(seconds.try_into().unwrap_or_default()))
}
