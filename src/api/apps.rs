//! Apps: reading, deploying, rolling back, deleting, waiting. Wiring.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use axum::extract::Path;
use axum::{Extension, Json};

use narun_client::wire::apps::{
    self as wire, App, AppDeleted, AppDeletion, AppRevision, AppVariable, AppWait, RollbackOptions, UpOptions,
};
use narun_client::wire::states;
use narun_core::ids::{AppName, ServiceName};
use narun_core::image::Image;
use narun_core::refusal::Refusal;
use narun_crdt::app::Stamp;
use narun_describe::words::nearest;

use narun_engine::apps::view::{AppOutcome, AppView};
use narun_engine::apps::{AppRevised, AppRollback, NewPart, PartChange, PartRevised, Up};
use narun_engine::view::View;

use narun_spec::ServiceSpec;
use narun_spec::inherit::Given;

use crate::access::caller::{Detail, Subject};
use crate::explain::apps::{app_of, revision_of};
use crate::names::{WAIT_MAX, parse_name, service_name};
use crate::secrets::sent::SentSecrets;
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

/// `GET /v1/apps/{name}/variables`, by name
pub(crate) async fn variables(
    State(state): State<ApiState>,
    Path(name): Path<String>,
) -> Result<Json<Vec<AppVariable>>, ApiError> {
    let view = state.node.view();
    let mut all: BTreeMap<_, Vec<String>> = BTreeMap::new();
    for part in &find(&view, &name)?.current.revision.parts {
        for variable in view.service(part.service.as_str()).into_iter().flat_map(|it| &it.current.spec.env) {
            let secret = variable.secret.as_ref().map(ToString::to_string);
            let value = secret.is_none().then(|| variable.value.clone());
            all.entry((variable.name.clone(), value, secret)).or_default().push(part.name.to_string());
        }
    }
    Ok(Json(all.into_iter().map(|((name, value, secret), parts)| AppVariable { name, value, secret, parts }).collect()))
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
    Params(options): Params<UpOptions>,
    Body(asked): Body<wire::Up>,
) -> Result<Revised, ApiError> {
    let app = parse_name::<AppName>(&asked.app)?;
    state.access.asks_about(&app);
    let mut parts: Vec<NewPart> = asked.parts.iter().map(new_part).collect::<Result<_, _>>()?;
    for part in &mut parts {
        let sent = std::mem::take(&mut part.images);
        part.images = crate::blobs::containers::with_container(&state, &part.spec, sent).await?;
    }
    let mut secrets = SentSecrets::compare(&state, &app, &asked.secrets, options.checkout).await?;
    secrets.include_kept(parts.iter().map(|part| &part.spec));
    let specs: Vec<_> = parts.iter().map(|part| &part.spec).collect();
    let (replaced, set_elsewhere) = (secrets.replaced(), secrets.set_elsewhere(&specs));
    let check = Up {
        parts,
        secrets: secrets.found.clone(),
        stamp: options.request.map(Stamp),
        remove: names(&asked.remove)?,
        allows_empty_volumes: options.empty_volumes,
        app: app.clone(),
        tag: asked.tag.clone(),
        commit: asked.commit.clone(),
        message: options.message,
        dry_run: true,
    };
    let mut revised = state.node.up(check.clone()).await?;
    let images = check.parts.iter().flat_map(|part| &part.images);
    if asked.dry_run {
        let files = check.parts.iter().flat_map(|part| &part.files).map(|file| (file.hash, file.size));
        let blobs: BTreeSet<_> =
            images.flat_map(Image::blobs).map(|blob| (blob.hash, blob.size)).chain(files).collect();
        state.blobs.check_limit(blobs.into_iter().collect()).await?;
    } else if revised.id.is_none() {
        for image in images.collect::<Vec<_>>() {
            expect_image(&state, image).await?;
        }
        secrets.store(check.parts.iter().map(|part| part.spec.name.clone())).await?;
        let up = Up { secrets: secrets.found, dry_run: false, ..check.clone() };
        revised = state.node.up(up).await?;
    }
    let (subject, detail, Json(revised)) = respond(&app, revised);
    // The current revision already has the staged values.
    let (secrets, set_elsewhere) = if revised.changed { (replaced, set_elsewhere) } else { Default::default() };
    Ok((subject, detail, Json(wire::AppRevised { secrets, set_elsewhere, ..revised })))
}

/// `POST /v1/apps/{name}/rollback`
pub(crate) async fn roll_back(
    State(state): State<ApiState>,
    Path(name): Path<String>,
    Params(RollbackOptions { with_secrets, request }): Params<RollbackOptions>,
    Body(wire::AppRollback { revision, remove, dry_run }): Body<wire::AppRollback>,
) -> Result<Revised, ApiError> {
    let app = parse_name::<AppName>(&name)?;
    let rollback = AppRollback {
        app: app.clone(),
        revision,
        remove: names(&remove)?,
        with_secrets,
        stamp: request.map(Stamp),
        dry_run,
    };
    Ok(respond(&app, state.node.roll_back_app(rollback).await?))
}

/// `DELETE /v1/apps/{name}`
pub(crate) async fn delete(
    State(state): State<ApiState>,
    Path(name): Path<String>,
    Params(AppDeletion { keep_data, volumes }): Params<AppDeletion>,
) -> Result<(Extension<Detail>, Json<AppDeleted>), ApiError> {
    let view = state.node.view();
    let owned =
        view.apps.owners.iter().filter(|(part, of)| of.app.as_str() == name && view.service(part.as_str()).is_some());
    let parts: Vec<&str> = owned.map(|(part, _)| part.as_str()).collect();
    let keep_data = (keep_data || volumes).then_some(keep_data);
    let (existed, kept_data) = state.node.delete_app(parse_name(&name)?, keep_data).await?;
    let detail = Detail(format!("parts {}; data {}", parts.join(", "), if kept_data { "kept" } else { "deleted" }));
    Ok((Extension(detail), Json(AppDeleted { app: name, existed, kept_data })))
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

fn respond(app: &AppName, revised: AppRevised) -> Revised {
    let AppRevised { revision, id, changed, parts, secrets } = revised;
    let secrets = secrets.iter().map(ToString::to_string).collect();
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
    let changes = parts.iter().filter(|it| it.change != PartChange::Unchanged);
    let changes = changes.map(|it| format!(", {} {}", it.service, format!("{:?}", it.change).to_lowercase()));
    let detail = [format!("revision {revision}")].into_iter().chain(changes).collect();
    let (id, parts) = (id.map(|id| id.to_string()), parts.into_iter().map(part).collect());
    let revised =
        wire::AppRevised { app: app.to_string(), revision, id, changed, parts, secrets, set_elsewhere: Vec::new() };
    (Extension(subject), Extension(Detail(detail)), Json(revised))
}
