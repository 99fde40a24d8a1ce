//! States in `narun export` and `narun import`. Wiring.
//!
//! An export has the current version of each state, and encrypts it like the secrets.

use narun_client::Client;
use narun_client::wire::terraform::{StateRestore, StateWrite, TerraformState};
use narun_export::contents::states;
use narun_export::format::{ExportedState, StateFiles};

use crate::backups::import::Change;
use crate::console::failure::Failure;
use crate::console::output::note;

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

/// The changes of an import. It never replaces a state with an earlier version, or with another state.
pub(crate) async fn changes(client: &Client, exported: &[ExportedState]) -> Result<Vec<Change>, Failure> {
    let existing = if exported.is_empty() { Vec::new() } else { states(client).await? };
    let change = |state: &ExportedState| {
        let (change, note, error) = match existing.iter().find(|there| there.name == state.name) {
            None => {
                ("new", state.written_at.as_ref().map(|at| format!("written at {at}; it lacks any later apply")), None)
            }
            Some(there) if there.lineage != state.lineage => {
                ("changed", None, Some("the cluster has a state of this name with another lineage".to_owned()))
            }
            Some(there) if there.serial < state.serial => ("changed", None, None),
            Some(there) => {
                ("unchanged", (there.serial > state.serial).then(|| "the cluster has a later version".to_owned()), None)
            }
        };
        Change { kind: "state".into(), name: state.name.clone(), change, note, error }
    };
    Ok(exported.iter().map(change).collect())
}

/// `written_at` is set for a state from a backup, which is marked as possibly incomplete.
pub(crate) async fn import(
    client: &Client,
    name: &str,
    files: &StateFiles,
    written_at: Option<String>,
) -> Result<(), Failure> {
    let file = files.get(name).ok_or_else(|| Failure::failed("the export has no file for this state"))?;
    if let Some(written_at) = written_at {
        match client.restore_state(name, file.expose().into(), &StateRestore { written_at }).await {
            // A node of 0.13.0 lacks the route.
            Err(error) if error.is_not_found() => note(format!(
                "warning: this node is too old to mark the state `{name}` as restored; it lacks any later apply"
            )),
            restored => return Ok(restored.map(drop)?),
        }
    }
    client.push_state(name, file.expose().into(), &StateWrite { lock: None, force: false }).await?;
    Ok(())
}
