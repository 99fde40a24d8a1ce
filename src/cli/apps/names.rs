//! What a name on the command line stands for, given the app of the current folder. Wiring.
//!
//! A service precedes an app, and an app precedes a part's key, so a name keeps the meaning that it has elsewhere.

use std::path::Path;

use narun_client::wire::Service;
use narun_client::wire::apps::App;
use narun_client::wire::states::ServiceMode;
use narun_client::{Client, ClientError};
use narun_core::logs::parse_instance;
use narun_spec::app::Variant;
use narun_spec::app::compose::Deployed;

use super::compose::ComposeArgs;
use super::file::{AppFile, Found};
use crate::console::failure::Failure;
use crate::console::output::note;

pub(crate) enum Named {
    /// It may not exist.
    Service(String),
    App(Box<App>),
}

/// The name of the app that `narun up` would deploy from the current folder.
pub(crate) fn in_folder() -> Option<String> {
    let name = match Found::at(Path::new("."), &ComposeArgs::default()).ok()? {
        Found::Compose(project) => project.convert(&Deployed::default()).ok()?.name,
        Found::Text(path, text) => AppFile::of_text(path, text, &Variant::default(), true).ok()?.app.name,
    };
    Some(name.to_string())
}

/// The app that a command names, or else that of the current folder.
pub(crate) fn app_or_own(given: Option<String>) -> Result<String, Failure> {
    given.or_else(in_folder).ok_or_else(|| {
        Failure::usage("no app is named, and this folder has no valid app file")
            .hint("`narun app list` shows the apps; `narun up --print` checks the file")
    })
}

/// The service for a name, which in the folder of an app may be the key of a part.
pub(crate) async fn service(client: &Client, name: String) -> Result<String, Failure> {
    Ok(part(client, &name).await?.unwrap_or(name))
}

/// The service of the folder's app that has this key, unless a service or an app has that name.
pub(crate) async fn part(client: &Client, key: &str) -> Result<Option<String>, Failure> {
    let Some(own) = in_folder() else { return Ok(None) };
    let mut parts = find_app(client, &own).await?.into_iter().flat_map(|app| app.parts);
    let Some(part) = parts.find(|part| part.name == key) else { return Ok(None) };
    let is_service = find_service(client, key).await?.is_some();
    if is_service {
        note(format!("note: `{key}` is a service outside this folder's app, whose part is `{}`", part.service));
    }
    let is_free = !is_service && find_app(client, key).await?.is_none();
    Ok(is_free.then_some(part.service))
}

/// Replaces a key in `SERVICE|INSTANCE[/VOLUME]`, unless a deleted service of that name has left data.
pub(crate) async fn in_volume(client: &Client, name: &mut String) -> Result<(), Failure> {
    let owner = name.split('/').next().unwrap_or_default().to_owned();
    for key in [owner.clone()].into_iter().chain(parse_instance(&owner).map(|it| it.service.to_string())) {
        let Some(service) = part(client, &key).await? else { continue };
        let volumes = found(client.volumes_with_deleted().await)?.into_iter().flatten().map(|it| it.service);
        let snapshots = found(client.snapshots(None).await)?.into_iter().flatten().map(|it| it.service);
        if !volumes.chain(snapshots).any(|other| other == key) {
            name.replace_range(..key.len(), &service);
        }
        break;
    }
    Ok(())
}

pub(crate) async fn resolve(client: &Client, name: String) -> Result<Named, Failure> {
    let is_service = find_service(client, &name).await?.is_some();
    match if is_service { None } else { find_app(client, &name).await? } {
        Some(app) => Ok(Named::App(Box::new(app))),
        None => service(client, name).await.map(Named::Service),
    }
}

/// The service for a name. An app stands for its part `web`, or for its only service.
pub(crate) async fn main_service(client: &Client, name: String) -> Result<String, Failure> {
    let app = match resolve(client, name).await? {
        Named::Service(service) => return Ok(service),
        Named::App(app) => app,
    };
    let parts: Vec<_> = app.parts.iter().filter(|part| part.mode == Some(ServiceMode::Service)).collect();
    let main = parts.iter().find(|part| part.name == "web" || parts.len() == 1);
    main.map(|part| part.service.clone()).ok_or_else(|| {
        let parts: Vec<_> = app.parts.iter().map(|part| format!("`{}`", part.service)).collect();
        Failure::failed(format!("the app `{}` has no part `web`", app.app))
            .hint(format!("name one of {}", parts.join(", ")))
    })
}

/// Whether the command line ends with `--` and these words, so that `first` may be a program instead of a name.
pub(crate) fn follows_dashes(first: &str, rest: &[String]) -> bool {
    let words: Vec<_> = std::env::args_os().collect();
    let after = words.iter().position(|word| word == "--").map(|at| &words[at + 1..]);
    after.is_some_and(|after| after.len() == rest.len() + 1 && after[0] == first)
}

/// A token looks in a list, because the audit log would record a name outside its scope as a refusal.
pub(crate) async fn find_service(client: &Client, name: &str) -> Result<Option<Service>, Failure> {
    match client.has_token() {
        true => Ok(found(client.services().await)?.into_iter().flatten().find(|it| it.service == name)),
        false => found(client.service(name).await),
    }
}

/// Like [`find_service`].
async fn find_app(client: &Client, name: &str) -> Result<Option<App>, Failure> {
    match client.has_token() {
        true => Ok(found(client.apps().await)?.into_iter().flatten().find(|it| it.app == name)),
        false => found(client.app(name).await),
    }
}

/// `None` if the node refuses the lookup. The command's own request then reports the cause.
pub(crate) fn found<T>(result: Result<T, ClientError>) -> Result<Option<T>, Failure> {
    match result {
        Ok(found) => Ok(Some(found)),
        Err(ClientError::Refused(_)) => Ok(None),
        Err(error) => Err(error.into()),
    }
}
