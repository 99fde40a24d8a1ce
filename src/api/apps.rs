//! Apps: reading, deploying, rolling back, deleting, waiting. Wiring.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use axum::extract::Path;
use axum::{Extension, Json};

use narun_client::wire::apps::{self as wire, App, AppDeleted, AppDeletion, AppRevision, AppWait};
use narun_client::wire::{DeployOptions, Hidden, NewSecret, states};
use narun_core::ids::{AppName, SecretName, ServiceName};
use narun_core::image::Image;
use narun_core::refusal::Refusal;
use narun_crdt::access::Action;
use narun_describe::words::nearest;
use narun_engine::access::{Affected, authorize};
use narun_engine::apps::view::{AppOutcome, AppView};
use narun_engine::apps::{AppRevised, AppRollback, NewPart, PartChange, PartRevised, Up};
use narun_engine::view::View;
use narun_spec::app::is_secret_of;
use narun_spec::inherit::Given;
use narun_spec::{ENV_MAX, ServiceSpec};

use crate::access::caller::{Detail, Subject};
use crate::explain::apps::{app_of, revision_of};
use crate::names::{WAIT_MAX, parse_name, service_name};
use crate::secrets;
use crate::server::error::{ApiError, Body, Params};
use crate::services::images::expect_image;
use crate::services::{given_of, program_of};
use crate::state::{ApiState, State};

type Revised = (Extension<Subject>, Extension<Detail>, Json<wire::AppRevised>);

/// `GET /v1/apps`
pub(crate) async fn list(State(state): State<ApiState>) -> Json<Vec<App>> {
    let view = state.node.view();
    Json(view.apps.all.values().map(|app| app_of(&view, app, &app.current)).collect())
}

/// `GET /v1/apps/{name}`
pub(crate) async fn info(State(state): State<ApiState>, Path(name): Path<String>) -> Result<Json<App>, ApiError> {
    let view = state.node.view();
    let app = find(&view, &name)?;
    Ok(Json(app_of(&view, app, &app.current)))
}

/// `GET /v1/apps/{name}/history`, newest first
pub(crate) async fn history(
    State(state): State<ApiState>,
    Path(name): Path<String>,
) -> Result<Json<Vec<AppRevision>>, ApiError> {
    let view = state.node.view();
    let app = find(&view, &name)?;
    Ok(Json(app.history.iter().map(|revision| revision_of(app, revision)).collect()))
}

/// `GET /v1/apps/{name}/wait`: responds when the revision has an outcome, or when the timeout expires
pub(crate) async fn wait(
    State(state): State<ApiState>,
    Path(name): Path<String>,
    Params(AppWait { id, timeout_ms }): Params<AppWait>,
) -> Result<Json<App>, ApiError> {
    let id = match id {
        Some(id) => id,
        None => find(&state.node.view(), &name)?.current.id.to_string(),
    };
    let is_rolling_out = |view: &View| {
        find(view, &name)
            .is_ok_and(|app| app.current.outcome == AppOutcome::RollingOut && app.current.id.to_string() == id)
    };
    let ended = state.node.when(|view| (!is_rolling_out(view)).then_some(()));
    if let Ok(None) = tokio::time::timeout(Duration::from_millis(timeout_ms).min(WAIT_MAX), ended).await {
        return Err(Refusal::unavailable("this node is stopping").into());
    }
    let view = state.node.view();
    let app = find(&view, &name)?;
    let revision = app.history.iter().find(|revision| revision.id.to_string() == id);
    let missing = || Refusal::not_found(format!("`{name}` has no revision `{id}` on this node"));
    Ok(Json(app_of(&view, app, revision.ok_or_else(missing)?)))
}

/// `POST /v1/apps`
#[tracing::instrument(name = "deploy", skip_all, fields(app = ?asked.app, tag = ?asked.tag))]
pub(crate) async fn up(
    State(state): State<ApiState>,
    Params(options): Params<DeployOptions>,
    Body(asked): Body<wire::Up>,
) -> Result<Revised, ApiError> {
    let app = parse_name::<AppName>(&asked.app)?;
    let mut parts: Vec<NewPart> = asked.parts.iter().map(new_part).collect::<Result<_, _>>()?;
    for part in &mut parts {
        let sent = std::mem::take(&mut part.images);
        part.images = crate::blobs::containers::with_container(&state, &part.spec, sent).await?;
    }
    let check = Up {
        parts,
        secrets: compared(&state, &app, &asked.secrets).await?,
        remove: names(&asked.remove)?,
        allows_empty_volumes: options.empty_volumes,
        app,
        tag: asked.tag.clone(),
        commit: asked.commit.clone(),
        dry_run: true,
    };
    let mut revised = state.node.up(check.clone()).await?;
    let images = check.parts.iter().flat_map(|part| &part.images);
    if asked.dry_run {
        let files = check.parts.iter().flat_map(|part| &part.files).map(|file| (file.hash, file.size));
        let blobs: BTreeSet<_> =
            images.flat_map(Image::blobs).map(|blob| (blob.hash, blob.size)).chain(files).collect();
        state.blobs.check_limit(blobs.into_iter().collect()).await?;
    } else {
        for image in images.collect::<Vec<_>>() {
            expect_image(&state, image).await?;
        }
        store_secrets(&state, &check, &asked.secrets).await?;
        let up = Up { secrets: BTreeMap::new(), dry_run: false, ..check.clone() };
        revised = state.node.up(up).await?;
    }
    let secrets = check.secrets.iter().filter(|(_, is_new)| **is_new).map(|(name, _)| name.to_string());
    Ok(respond(&check.app, revised, secrets.collect()))
}

/// `POST /v1/apps/{name}/rollback`
pub(crate) async fn roll_back(
    State(state): State<ApiState>,
    Path(name): Path<String>,
    Body(wire::AppRollback { revision, remove, dry_run }): Body<wire::AppRollback>,
) -> Result<Revised, ApiError> {
    let app = parse_name::<AppName>(&name)?;
    let rollback = AppRollback { app: app.clone(), revision, remove: names(&remove)?, dry_run };
    Ok(respond(&app, state.node.roll_back_app(rollback).await?, Vec::new()))
}

/// `DELETE /v1/apps/{name}`
pub(crate) async fn delete(
    State(state): State<ApiState>,
    Path(name): Path<String>,
    Params(AppDeletion { keep_data, volumes }): Params<AppDeletion>,
) -> Result<Json<AppDeleted>, ApiError> {
    let keep_data = (keep_data || volumes).then_some(keep_data);
    let (existed, kept_data) = state.node.delete_app(parse_name(&name)?, keep_data).await?;
    Ok(Json(AppDeleted { app: name, existed, kept_data }))
}

fn find<'a>(view: &'a View, name: &str) -> Result<&'a AppView, Refusal> {
    let found = AppName::new(name).ok().and_then(|name| view.apps.all.get(&name));
    found.map(|app| &**app).ok_or_else(|| {
        let refusal = Refusal::not_found(format!("no app `{name}`"));
        match nearest(name, view.apps.all.keys().map(AppName::as_str)) {
            Some(near) => refusal.hint(format!("did you mean `{near}`?")),
            None => refusal.hint("`narun app list` shows all apps"),
        }
    })
}

fn names<T: FromIterator<ServiceName>>(texts: &[String]) -> Result<T, Refusal> {
    texts.iter().map(|text| service_name(text)).collect()
}

fn new_part(asked: &wire::NewPart) -> Result<NewPart, Refusal> {
    let name = service_name(&asked.name)?;
    let mut spec = ServiceSpec::parse(&asked.spec)
        .map_err(|mistakes| Refusal::invalid(format!("service `{name}`: {mistakes}")))?;
    let (images, files) = program_of(&mut spec, &asked.images, &asked.files)?;
    Ok(NewPart {
        images,
        files,
        depends_on: names(&asked.depends_on)?,
        has_pre_deploy: asked.pre_deploy,
        stopped: asked.stopped,
        given: asked.given.map_or_else(|| Given::in_file(&asked.spec), given_of),
        name,
        spec,
    })
}

fn new_secret(name: &str, value: Option<&Hidden>, services: Option<Vec<String>>) -> NewSecret {
    let (name, value) = (name.to_owned(), value.cloned());
    NewSecret { name, value, value_base64: None, description: None, services, nodes: None }
}

/// The secrets of a request, and whether each would get a new value.
async fn compared(
    state: &ApiState,
    app: &AppName,
    values: &BTreeMap<String, Hidden>,
) -> Result<BTreeMap<SecretName, bool>, Refusal> {
    if values.len() > ENV_MAX {
        return Err(Refusal::limit(format!("too many secrets: the limit is {ENV_MAX}")));
    }
    if let Some(grant) = state.access.grant().filter(|_| !values.is_empty()) {
        authorize(grant, [Affected::Action(Action::SecretWrite)])?;
    }
    let mut compared = BTreeMap::new();
    for (name, value) in values {
        let secret = SecretName::new(name).map_err(Refusal::invalid)?;
        if !is_secret_of(app, &secret) {
            return Err(Refusal::invalid(format!("the name of the secret `{name}` must start with `{app}.`")));
        }
        compared.insert(secret, !secrets::has_value(state, &new_secret(name, Some(value), None)).await?);
    }
    Ok(compared)
}

/// Stores the secrets for the parts of an app, including those that a rollback could bring back.
async fn store_secrets(state: &ApiState, up: &Up, values: &BTreeMap<String, Hidden>) -> Result<(), Refusal> {
    let view = state.node.view();
    let owned = view.apps.owners.iter().filter(|(_, of)| of.app == up.app).map(|(service, _)| service);
    let parts: BTreeSet<ServiceName> = owned.chain(up.parts.iter().map(|part| &part.spec.name)).cloned().collect();
    for (name, is_new) in &up.secrets {
        if *is_new || !view.secrets.iter().any(|known| known.name == *name && known.services == parts) {
            let value = values.get(name.as_str()).filter(|_| *is_new);
            let services = parts.iter().map(ToString::to_string).collect();
            secrets::store(state, &new_secret(name.as_str(), value, Some(services))).await?;
            state.note("set-secret", name.to_string(), format!("with the app `{}`", up.app)).await;
        }
    }
    Ok(())
}

fn respond(app: &AppName, revised: AppRevised, secrets: Vec<String>) -> Revised {
    let AppRevised { revision, id, changed, parts } = revised;
    let touched = parts.iter().filter(|part| part.change != PartChange::Unchanged);
    // The audit log is searched by the names in the subject.
    let subject: Vec<&str> = std::iter::once(app.as_str()).chain(touched.map(|part| part.service.as_str())).collect();
    let subject = Subject(id.map(|_| subject.join(" ")));
    let part = |PartRevised { service, change, replaces, spec, notes }| wire::PartRevised {
        service: service.to_string(),
        change: match change {
            PartChange::New => states::PartChange::New,
            PartChange::Changed => states::PartChange::Changed,
            PartChange::Unchanged => states::PartChange::Unchanged,
            PartChange::Removed => states::PartChange::Removed,
        },
        replaces,
        spec: spec.as_ref().map(ServiceSpec::to_yaml),
        notes,
    };
    let (id, parts) = (id.map(|id| id.to_string()), parts.into_iter().map(part).collect());
    let revised = wire::AppRevised { app: app.to_string(), revision, id, changed, parts, secrets };
    (Extension(subject), Extension(Detail(format!("revision {revision}"))), Json(revised))
}
