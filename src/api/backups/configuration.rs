//! What a backup has beside the export: lists it, and restores it. Wiring; the engine plans the steps.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::Path;

use narun_client::wire::export::ExportOmission;
use narun_client::wire::targets::{ConfigurationItem, ConfigurationRestore, RestoreStage};
use narun_core::ids::NodeName;
use narun_core::refusal::{Refusal, RefusalCode};
use narun_crdt::configuration::{Configuration, Entry, Item};
use narun_describe::backups::{CONFIGURATION, NO_CONFIGURATION};
use narun_engine::backups::restore::{Action, Stage, Step, plan};
use narun_snapshots::{Error, Snapshot};
use narun_sys::blocking;

use super::lookup::open_backup;
use crate::server::error::{ApiError, Body};
use crate::state::{ApiState, State};

/// `GET /v1/export/omissions`: lists what an export does not contain
pub(crate) async fn export_omissions(State(state): State<ApiState>) -> Result<Json<Vec<ExportOmission>>, ApiError> {
    let items = state.node.configuration().await?;
    Ok(Json(items.iter().map(Item::title).map(|(kind, name)| ExportOmission { kind: kind.to_owned(), name }).collect()))
}

/// `POST /v1/backup-targets/{name}/snapshots/{id}/configuration`: lists or restores settings and targets
pub(crate) async fn restore(
    State(state): State<ApiState>,
    Path((name, id)): Path<(String, String)>,
    Body(asked): Body<ConfigurationRestore>,
) -> Result<Json<Vec<ConfigurationItem>>, ApiError> {
    if asked.stage.is_some() && !state.access.is_admin() {
        return Err(Refusal::new(
            RefusalCode::NotAllowed,
            "only an admin may restore the settings and targets of a backup",
        )
        .into());
    }
    let node = |name: &String| NodeName::new(name).map_err(Refusal::invalid);
    let renamed = asked.nodes.iter().map(|(old, new)| Ok((node(old)?, node(new)?)));
    let renamed: BTreeMap<_, _> = renamed.collect::<Result<_, Refusal>>()?;
    let backup = open_backup(&state, &name, &id).await?;
    let configuration = blocking(move || read(&backup)).await?;
    let mut items = Vec::new();
    for Step { stage, kind, name, action } in plan(&configuration, &state.node.view(), &renamed) {
        let stage = match stage {
            Stage::BeforeImport => RestoreStage::BeforeImport,
            Stage::BeforeStart => RestoreStage::BeforeStart,
            Stage::AfterStart => RestoreStage::AfterStart,
        };
        let omitted = if let Action::Omit(why) = &action { Some(why.clone()) } else { None };
        let unchanged = matches!(action, Action::Keep);
        let error = match asked.stage {
            Some(wanted) if wanted != stage => continue,
            Some(_) => apply(&state, action).await.err().map(|refusal| refusal.message),
            None => None,
        };
        items.push(ConfigurationItem { stage, kind, name, unchanged, omitted, error });
    }
    Ok(Json(items))
}

/// Blocks.
fn read(backup: &Snapshot) -> Result<Configuration, Refusal> {
    let mut bytes = Vec::new();
    match backup.read_file(CONFIGURATION.as_ref(), &mut bytes) {
        Err(Error::NoSuchPath(_)) => {
            let [kind, name, advice] = NO_CONFIGURATION.map(str::to_owned);
            return Ok(Configuration {
                items: vec![Entry(Some(Item::Omitted(kind, name, advice)))],
                values: BTreeMap::new(),
            });
        }
        read => read?,
    }
    minicbor::decode(&bytes)
        .map_err(|error| Refusal::invalid(format!("cannot read the backup's configuration: {error}")))
}

async fn apply(state: &ApiState, action: Action) -> Result<(), Refusal> {
    let request = match action {
        Action::Send(request) => request,
        Action::Seal(secret, value, item) => item.request(state.node.seal_internal(secret, value).await?),
        Action::Keep | Action::Omit(_) => return Ok(()),
    };
    state.node.request(request).await.map(drop)
}
