//! States in `narun export` and `narun import`, and therefore in the backups of a cluster. Wiring.
//!
//! An export has the current version of each state, and encrypts it like the secrets.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use narun_client::Client;
use narun_client::wire::Hidden;
use narun_client::wire::export::SecretsExport;
use narun_client::wire::terraform::{StateWanted, StateWrite, TerraformState};
use narun_secrets::export::{Lock, lock};

use crate::backups::export_format::CATALOG_LEN_MAX;
use crate::backups::import::Change;
use crate::console::failure::Failure;
use crate::console::words;

const HINT: &str = "`--no-secrets` omits the states and the values of the secrets";

/// The file of each state, by its name.
pub(crate) type StateFiles = BTreeMap<String, Hidden>;

#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub(crate) struct ExportedState {
    name: String,
    version: u64,
    lineage: String,
    serial: u64,
}

/// The current versions of the cluster's states. A node of an earlier version has none.
pub(crate) async fn current(client: &Client) -> Result<Vec<ExportedState>, Failure> {
    let current = |TerraformState { name, versions, .. }| {
        let first = versions.into_iter().next()?;
        Some(ExportedState { name, version: first.version, lineage: first.lineage, serial: first.serial })
    };
    match client.states().await {
        Ok(states) => Ok(states.into_iter().filter_map(current).collect()),
        Err(error) if error.is_not_found() => Ok(Vec::new()),
        Err(error) => Err(error.into()),
    }
}

/// Describes what an export leaves out of the cluster's states.
pub(crate) async fn omitted(client: &Client, exported: &[ExportedState]) -> Vec<String> {
    let omitted = |TerraformState { name, versions, unsaved, interrupted, .. }| {
        if !versions.is_empty() && exported.iter().all(|state| state.name != name) {
            return Some(format!("the state `{name}`"));
        }
        let unsaved = (!unsaved.is_empty()).then(|| format!("the unsaved version of the state `{name}`"));
        unsaved.or_else(|| interrupted.map(|_| format!("the mark that the state `{name}` may be incomplete")))
    };
    client.states().await.into_iter().flatten().filter_map(omitted).collect()
}

/// The encrypted [`StateFiles`].
pub(crate) async fn sealed(client: &Client, states: &[ExportedState], how: &SecretsExport) -> Result<Vec<u8>, Failure> {
    let mut files = StateFiles::new();
    for ExportedState { name, version, .. } in states {
        let file = client.pull_state(name, &StateWanted { version: Some(*version), unsaved: false }).await;
        let file =
            file.map_err(|error| Failure::failed(format!("cannot read the state `{name}`: {error}")).hint(HINT))?;
        files.insert(name.clone(), Hidden::new(String::from_utf8(file.into()).map_err(Failure::failed)?));
    }
    let how = match &how.passphrase {
        Some(passphrase) => Lock::Passphrase(passphrase.expose().to_owned().into()),
        None => Lock::Recipients(how.recipients.clone()),
    };
    let plain = Zeroizing::new(serde_json::to_vec(&files).map_err(Failure::failed)?);
    let sealed = lock(&plain, &how).map_err(Failure::failed)?;
    match sealed.len() as u64 > CATALOG_LEN_MAX {
        true => Err(Failure::failed(format!("the states exceed {}", words::size(CATALOG_LEN_MAX))).hint(HINT)),
        false => Ok(sealed),
    }
}

/// The changes of an import. It never replaces a state with an earlier version, or with another state.
pub(crate) async fn changes(client: &Client, exported: &[ExportedState]) -> Result<Vec<Change>, Failure> {
    let existing = if exported.is_empty() { Vec::new() } else { current(client).await? };
    let change = |state: &ExportedState| {
        let (change, note, error) = match existing.iter().find(|there| there.name == state.name) {
            None => ("new", None, None),
            Some(there) if there.lineage != state.lineage => {
                ("changed", None, Some("the cluster has a state of this name with another lineage".to_owned()))
            }
            Some(there) if there.serial < state.serial => ("changed", None, None),
            Some(there) => {
                ("unchanged", (there.serial > state.serial).then(|| "the cluster has a later version".to_owned()), None)
            }
        };
        Change { kind: "state", name: state.name.clone(), change, note, error }
    };
    Ok(exported.iter().map(change).collect())
}

pub(crate) async fn import(client: &Client, name: &str, files: &StateFiles) -> Result<(), Failure> {
    let file = files.get(name).ok_or_else(|| Failure::failed("the export has no file for this state"))?;
    client.push_state(name, file.expose().into(), &StateWrite { lock: None, force: false }).await?;
    Ok(())
}
