//! Reads what an export contains from a node. Shell.

use data_encoding::BASE64;
use narun_client::wire::states::RevisionHealth;
use zeroize::Zeroizing;

use narun_client::wire::Hidden;
use narun_client::wire::certificates::AcmeSettings;
use narun_client::wire::export::SecretsExport;
use narun_client::wire::terraform::{StateWanted, TerraformState};
use narun_client::{Client, ClientError};
use narun_crdt::certificate::LETS_ENCRYPT;
use narun_describe::words;
use narun_secrets::export::{Lock, lock};
use narun_spec::ServiceSpec;
use narun_sys::clock::now;

use crate::Error;
use crate::format::{
    CATALOG_LEN_MAX, Catalog, ExportedApp, ExportedFile, ExportedSecret, ExportedService, ExportedState,
    ExportedWorkflow, FORMAT, SECRETS, STATES, StateFiles,
};

const HINT: &str = "`--no-secrets` omits the states and the values of the secrets";

/// Lists everything except the secrets in `without`.
pub async fn catalog(client: &Client, without: &[String], with_states: bool) -> Result<Catalog, Error> {
    let services = client.services().await?.iter().map(ExportedService::from).collect();
    let files = client.files().await?.iter().map(ExportedFile::from).collect();
    let mut secrets: Vec<_> = client.secrets().await?.iter().map(ExportedSecret::from).collect();
    if let Some(name) = without.iter().find(|name| !secrets.iter().any(|one| one.name == **name)) {
        return Err(Error::failed(format!("no secret `{name}`")).hint("see `narun secret list`"));
    }
    secrets.retain(|secret| !without.contains(&secret.name));
    Ok(Catalog {
        format: FORMAT,
        narun: env!("CARGO_PKG_VERSION").to_owned(),
        at: now().to_string(),
        services,
        files,
        secrets,
        workflows: workflows(client).await?,
        apps: apps(client).await?,
        states: if with_states { states(client).await? } else { Vec::new() },
        acme: acme_settings(client).await?,
    })
}

/// Puts the revision that runs, or that last ran, in the place of a current one that has not replaced it.
pub async fn use_running_revisions(client: &Client, catalog: &mut Catalog) -> Result<(), Error> {
    for service in client.services().await?.iter().filter(|service| !service.revision.stopped) {
        let ready = || service.instances.iter().filter(|instance| instance.ready);
        if ready().any(|it| it.current) {
            continue;
        }
        let mut history = client.history(&service.service).await?.into_iter().filter(|it| !it.released);
        let running = match ready().map(|it| it.revision).max() {
            Some(number) => history.find(|it| it.revision == number),
            // A restore would repeat the failed update, with nothing to return to.
            None if service.revision.health == Some(RevisionHealth::Failed) => {
                history.filter(|it| it.health == Some(RevisionHealth::Healthy)).max_by_key(|it| it.revision)
            }
            None => None,
        };
        let exported = catalog.services.iter_mut().find(|it| it.name == service.service);
        let Some((exported, running)) = exported.zip(running) else { continue };
        (exported.spec, exported.images) = (running.spec, running.images);
        if ServiceSpec::from_yaml(&exported.spec).is_ok_and(|spec| spec.pre_deploy.is_empty()) {
            let parts = catalog.apps.iter_mut().flat_map(|app| &mut app.parts);
            parts.filter(|part| part.service == service.service).for_each(|part| part.pre_deploy = false);
        }
    }
    Ok(())
}

/// The encrypted entries of the archive.
pub async fn sealed(
    client: &Client,
    catalog: &Catalog,
    how: &SecretsExport,
) -> Result<Vec<(&'static str, Vec<u8>)>, Error> {
    let mut entries = Vec::new();
    if !catalog.secrets.is_empty() {
        let values = client.export_secrets(how).await?;
        entries.push((SECRETS, BASE64.decode(values.sealed.as_bytes()).map_err(Error::failed)?));
    }
    if !catalog.states.is_empty() {
        entries.push((STATES, sealed_states(client, &catalog.states, how).await?));
    }
    Ok(entries)
}

/// The apps that have any part.
pub async fn apps(client: &Client) -> Result<Vec<ExportedApp>, Error> {
    match client.apps().await {
        Ok(apps) => Ok(apps.into_iter().map(ExportedApp::from).filter(|app| !app.parts.is_empty()).collect()),
        // The node runs a version without apps.
        Err(error) if error.is_not_found() => Ok(Vec::new()),
        Err(error) => Err(error.into()),
    }
}

async fn workflows(client: &Client) -> Result<Vec<ExportedWorkflow>, Error> {
    let mut workflows = Vec::new();
    for one in client.workflows().await? {
        let spec = client.workflow(&one.workflow).await?.spec.unwrap_or_default();
        workflows.push(ExportedWorkflow {
            name: one.workflow,
            spec,
            paused: one.paused,
            deployer: one.deployer,
            images: one.images,
        });
    }
    Ok(workflows)
}

/// The cluster's ACME settings, unless they are the defaults or the node is too old to have any.
pub async fn acme_settings(client: &Client) -> Result<Option<AcmeSettings>, ClientError> {
    let defaults = AcmeSettings { directory: Some(LETS_ENCRYPT.to_owned()), ..AcmeSettings::default() };
    match client.acme_settings().await {
        Err(error) if error.is_not_found() => Ok(None),
        settings => Ok(Some(settings?).filter(|settings| *settings != defaults)),
    }
}

/// The current versions of the cluster's states. A node of an earlier version has none.
pub async fn states(client: &Client) -> Result<Vec<ExportedState>, Error> {
    let current = |TerraformState { name, versions, .. }| {
        let first = versions.into_iter().next()?;
        let written_at = Some(first.written_at);
        Some(ExportedState { name, version: first.version, lineage: first.lineage, serial: first.serial, written_at })
    };
    match client.states().await {
        Ok(states) => Ok(states.into_iter().filter_map(current).collect()),
        Err(error) if error.is_not_found() => Ok(Vec::new()),
        Err(error) => Err(error.into()),
    }
}

/// The encrypted [`StateFiles`].
async fn sealed_states(client: &Client, states: &[ExportedState], how: &SecretsExport) -> Result<Vec<u8>, Error> {
    let mut files = StateFiles::new();
    for ExportedState { name, version, .. } in states {
        let file = client.pull_state(name, &StateWanted { version: Some(*version), unsaved: false }).await;
        let file =
            file.map_err(|error| Error::failed(format!("cannot read the state `{name}`: {error}")).hint(HINT))?;
        files.insert(name.clone(), Hidden::new(String::from_utf8(file.into()).map_err(Error::failed)?));
    }
    let how = match &how.passphrase {
        Some(passphrase) => Lock::Passphrase(passphrase.expose().to_owned().into()),
        None => Lock::Recipients(how.recipients.clone()),
    };
    let plain = Zeroizing::new(serde_json::to_vec(&files).map_err(Error::failed)?);
    let sealed = lock(&plain, &how).map_err(Error::failed)?;
    match sealed.len() as u64 > CATALOG_LEN_MAX {
        true => Err(Error::failed(format!("the states exceed {}", words::size(CATALOG_LEN_MAX))).hint(HINT)),
        false => Ok(sealed),
    }
}
