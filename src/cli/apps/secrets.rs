//! The secrets of `narun up`: which values it sends, and which stored ones it keeps. Wiring.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use narun_client::wire::apps::{App, AppRevised};
use narun_client::wire::states::{AppOutcome, RevisionStatus};
use narun_client::wire::{Hidden, Revision, Secret};
use narun_client::{Client, ClientError};
use narun_core::ids::{BlobHash, SecretName};
use narun_core::secret_value::{SecretValue, VALUE_LEN_MAX};
use narun_spec::{ServiceSpec, Source};

use super::file::AppFile;
use super::text::quoted;
use crate::console::confirm::confirmed_on_terminal;
use crate::console::failure::Failure;
use crate::console::output::note;
use crate::deploy::path_and_target;
use crate::deploy::selection::is_env_file;

/// The cause of a revision that `narun up` has written.
const UP: &str = "up";

/// The mode of a mounted file that becomes a secret: that of an ordinary one.
const MOUNT_MODE: u32 = 0o444;

/// Completes an app whose secrets are not all in its folder, and checks the names that refer to them.
pub(super) async fn complete(client: &Client, file: &mut AppFile) -> Result<(), Failure> {
    let is_restored = file.keeps_secrets && !keep_stored(client, file).await?;
    // A Procfile has no other way to name a secret. One that `up` has stored is restricted to the parts, and outlasts
    // `narun down`.
    if file.is_procfile {
        let stored = client.secrets().await.into_iter().flatten();
        let given = stored.filter(|secret| secret.services.is_empty() || is_restored && is_for_all(secret, file));
        let given: Vec<SecretName> = given.filter_map(|it| SecretName::new(&it.name).ok()).collect();
        given.iter().for_each(|name| file.app.add_secret(name));
    }
    file.check_variables()?;
    for (part, variable, name) in file.app.unknown_references() {
        note(format!(
            "warning: `{variable}` of `{part}` keeps the text `${{{name}}}`, because no secret has that name"
        ));
    }
    mount_as_secrets(file)
}

fn is_for_all(secret: &Secret, file: &AppFile) -> bool {
    file.app.parts.iter().all(|part| secret.services.iter().any(|it| it == part.spec.name.as_str()))
}

/// Returns whether the app is deployed.
async fn keep_stored(client: &Client, file: &mut AppFile) -> Result<bool, Failure> {
    let (name, path) = (file.app.name.to_string(), file.app.secrets_file.clone());
    let unavailable = |why: String| match &path {
        Some(path) => Err(Failure::failed(format!("the app has no values from `{path}`, and {why}"))
            .hint("create that `secretsFile`, or repeat this command where it exists")),
        None => Ok(()),
    };
    let app = match client.app(&name).await {
        Err(error) if error.is_not_found() => {
            return unavailable(format!("`{name}` has not been deployed with it")).map(|()| false);
        }
        app => app?,
    };
    let (mut deployed, last_up) = (BTreeMap::new(), LastUp::read(client, &app).await.unwrap_or_default());
    for part in app.parts.iter().filter(|part| part.revision.is_some()) {
        let history = match client.history(&part.service).await {
            Err(ClientError::Refused(words)) => {
                note(format!("warning: cannot find out which secrets `{}` has, so it would lose them", part.service));
                return unavailable(words.message).map(|()| true);
            }
            history => history?,
        };
        let current = history.iter().find(|revision| revision.status == RevisionStatus::Current);
        let spec = current.and_then(|revision| ServiceSpec::from_yaml(&revision.spec).ok());
        deployed.extend(spec.map(|spec| (spec.name.clone(), last_up.completed(spec, &history))));
    }
    file.app.keep_secrets(&deployed);
    if !file.app.file_secrets.is_empty() {
        let (count, path) = (file.app.file_secrets.len(), path.as_deref().unwrap_or(".env"));
        let why = if file.resolve(path).exists() { "is not read" } else { "does not exist" };
        note(format!("note: `{path}` {why}, so its stored values are kept ({count})"));
        if app.revision.outcome == AppOutcome::RollingOut && app.revision.cause == UP {
            note(format!("note: they include any that the unfinished revision {} brings", app.revision.revision));
        }
    }
    Ok(true)
}

/// The last healthy `up` before a rollback. The next code needs the variables that it had.
#[derive(Default)]
struct LastUp {
    /// The revisions of its parts.
    parts: BTreeMap<String, u32>,
    /// The secrets that still exist.
    secrets: BTreeSet<String>,
}

impl LastUp {
    async fn read(client: &Client, app: &App) -> Result<Self, ClientError> {
        if app.revision.cause == UP {
            return Ok(Self::default());
        }
        let history = client.app_history(&app.app).await?.into_iter();
        let earlier = history.skip_while(|it| it.cause != UP || it.outcome != AppOutcome::Healthy);
        let earlier: Vec<_> = earlier.filter(|it| it.outcome != AppOutcome::Superseded).collect();
        let parts = earlier.into_iter().rev().flat_map(|it| it.changed).collect();
        Ok(Self { parts, secrets: client.secrets().await?.into_iter().map(|it| it.name).collect() })
    }

    /// A part's current specification, with the secrets that the rollback has taken from it.
    fn completed(&self, mut spec: ServiceSpec, history: &[Revision]) -> ServiceSpec {
        let number = self.parts.get(spec.name.as_str());
        let then = history.iter().find(|it| Some(&it.revision) == number && it.status != RevisionStatus::Superseded);
        for variable in then.and_then(|it| ServiceSpec::from_yaml(&it.spec).ok()).into_iter().flat_map(|it| it.env) {
            let is_stored = variable.secret.as_ref().is_some_and(|secret| self.secrets.contains(secret.as_str()));
            if is_stored && spec.env.iter().all(|known| known.name != variable.name) {
                spec.env.push(variable);
            }
        }
        spec
    }
}

/// Whether a file looks like one of variables, and a secret can hold it.
fn is_small_env_file(path: &Path) -> bool {
    let is_small = path.metadata().is_ok_and(|it| it.is_file() && it.len() <= VALUE_LEN_MAX as u64);
    is_env_file(path) && is_small && std::fs::read_to_string(path).is_ok()
}

/// Delivers the files that are named in `files` and hold secrets as secrets, so that they are encrypted.
fn mount_as_secrets(file: &mut AppFile) -> Result<(), Failure> {
    let (secret_files, own) = (file.secret_files(), file.app.secrets_file.as_deref().map(|path| file.resolve(path)));
    let mut parts = std::mem::take(&mut file.app.parts);
    for part in &mut parts {
        for local in std::mem::take(&mut part.files) {
            let given = &local.given;
            let resolved = file.resolve(given).display().to_string();
            let (path, target) = path_and_target(&resolved);
            let is_kept = file.keeps_secrets && own.as_deref() == Some(Path::new(path));
            let is_declared = Path::new(path).canonicalize().is_ok_and(|path| secret_files.contains(&path));
            if !is_kept && !is_declared && !is_small_env_file(Path::new(path)) {
                part.files.push(local);
                continue;
            }
            let wrong =
                |why: &dyn std::fmt::Display| Failure::failed(format!("service `{}`: `{given}`: {why}", part.name));
            let file_name = Path::new(path).file_name().unwrap_or_default().to_string_lossy();
            let target = match target {
                Some(folder) if folder.ends_with('/') => format!("{folder}{file_name}"),
                target => target.map_or_else(|| file_name.into_owned(), str::to_owned),
            };
            let name = format!("{}.{}.{}", file.app.name, part.name, target.trim_matches('/').replace('/', "."));
            let name = SecretName::new(&name).map_err(|error| wrong(&error))?;
            if !is_kept {
                let bytes = std::fs::read_to_string(path).map_err(|error| wrong(&error))?.into_bytes();
                if bytes.is_empty() {
                    part.files.push(local);
                    continue;
                }
                file.app.secrets.push((name.clone(), SecretValue::new(bytes)));
            }
            // A secret fills no volume.
            part.spec.volumes.retain(|volume| volume.path != target);
            part.spec.shared_volumes.retain(|volume| volume.path != target);
            part.spec.mount_as(&target, Source::Secret(name), Some(MOUNT_MODE)).map_err(|error| wrong(&error))?;
        }
    }
    file.app.parts = parts;
    Ok(())
}

/// The values that `is_wanted` selects.
pub(super) fn values(file: &AppFile, is_wanted: impl Fn(&SecretName) -> bool) -> BTreeMap<String, Hidden> {
    let wanted = file.app.secrets.iter().filter(|(name, _)| is_wanted(name));
    wanted
        .map(|(name, it)| (name.to_string(), Hidden::new(String::from_utf8_lossy(it.expose()).into_owned())))
        .collect()
}

/// Identifies the app's folder on this computer.
pub(super) fn checkout(file: &AppFile) -> String {
    let host = nix::unistd::gethostname().unwrap_or_default();
    let folder = file.resolve(".").canonicalize().unwrap_or_default();
    BlobHash::of(&[host.as_encoded_bytes(), folder.as_os_str().as_encoded_bytes()].join(&0)).short().to_string()
}

/// Warns of the values that would replace or remove those from another place, and asks on a terminal.
pub(super) fn confirm_replacement(checked: &AppRevised, yes: bool) -> Result<(), Failure> {
    if checked.set_elsewhere.is_empty() {
        return Ok(());
    }
    let names = quoted(&checked.set_elsewhere);
    note(format!(
        "warning: this replaces or removes values that were set in the cluster or from another checkout: {names}"
    ));
    match confirmed_on_terminal("Continue?", yes)? {
        true => Ok(()),
        false => Err(Failure::failed("nothing was changed").hint("`--keep-secrets` deploys with the stored values")),
    }
}
