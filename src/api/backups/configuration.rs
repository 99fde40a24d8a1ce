//! What a backup has beside the export: lists it, and restores it. Wiring; the engine plans the steps.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::Path;
use data_encoding::BASE64;

use narun_client::wire::export::ExportOmission;
use narun_client::wire::targets::{ConfigurationItem, ConfigurationRestore, RestoreStage};
use narun_client::wire::{Hidden, NewSecret};
use narun_core::ids::NodeName;
use narun_core::refusal::{Refusal, RefusalCode};
use narun_core::secret_value::SecretValue;
use narun_crdt::configuration::{Configuration, Entry, Item, LimitedSecret};
use narun_describe::backups::{CONFIGURATION, NO_CONFIGURATION};
use narun_engine::backups::restore::{Action, Stage, Step, plan};
use narun_secrets::export::{Key, unlock};
use narun_secrets::vault::Vault;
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
    let (mut items, mut recovery) = (Vec::new(), Recovery { passphrase: asked.passphrase, key: None });
    for Step { stage, kind, name, action } in plan(&configuration, &state.node.view(), &renamed) {
        let stage = match stage {
            Stage::BeforeImport => RestoreStage::BeforeImport,
            Stage::BeforeStart => RestoreStage::BeforeStart,
            Stage::AfterStart => RestoreStage::AfterStart,
        };
        let action = match action {
            Action::Unlock(_) if asked.stage.is_some() && recovery.passphrase.is_none() => {
                Action::Omit("it needs the passphrase of the target; use --passphrase-file".to_owned())
            }
            action => action,
        };
        let omitted = if let Action::Omit(why) = &action { Some(why.clone()) } else { None };
        let unchanged = matches!(action, Action::Keep);
        let error = match asked.stage {
            Some(wanted) if wanted != stage => continue,
            Some(_) => apply(&state, action, &mut recovery).await.err().map(|refusal| refusal.message),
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

async fn apply(state: &ApiState, action: Action, recovery: &mut Recovery) -> Result<(), Refusal> {
    let request = match action {
        Action::Send(request) => request,
        Action::Seal(secret, value, item) => item.request(state.node.seal_internal(secret, value).await?),
        Action::Unlock(secret) => return crate::secrets::store(state, &recovery.open(*secret).await?).await.map(drop),
        Action::Keep | Action::Omit(_) => return Ok(()),
    };
    state.node.request(request).await.map(drop)
}

/// Decrypts the limited secrets of one backup, which share their key.
struct Recovery {
    passphrase: Option<Hidden>,
    /// The result of the first attempt, which takes a second.
    key: Option<Result<Vault, Refusal>>,
}

impl Recovery {
    async fn open(&mut self, secret: LimitedSecret) -> Result<NewSecret, Refusal> {
        let LimitedSecret { name, version, sealed, key, description, services, nodes } = secret;
        let passphrase = Key::Passphrase(self.passphrase.as_ref().map_or("", Hidden::expose).to_owned().into());
        let unlock = move || {
            let plain = unlock(&key.locked, &passphrase).map_err(Refusal::invalid)?;
            Vault::of_key(&SecretValue::new(plain.to_vec())).ok_or_else(|| Refusal::invalid("its key is corrupt"))
        };
        let key = match self.key.take() {
            Some(key) => key,
            None => blocking(unlock).await,
        };
        let key = self.key.insert(key).as_ref().map_err(Refusal::clone)?;
        let value = key.open(name.as_str(), version, &sealed).map_err(Refusal::invalid)?;
        Ok(NewSecret {
            name: name.to_string(),
            value: None,
            value_base64: Some(Hidden::new(BASE64.encode(value.expose()))),
            description: Some(description),
            services: Some(services.iter().map(ToString::to_string).collect()),
            nodes: Some(nodes.iter().map(ToString::to_string).collect()),
        })
    }
}
