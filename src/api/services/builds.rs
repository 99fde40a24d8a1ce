//! Builds of deployed folders. Wiring.
//!
//! A build is a job. It has routes of its own, so that the right to deploy gives no access to other jobs.

use axum::extract::Path;
use axum::extract::ws::WebSocketUpgrade;
use axum::extract::ws::rejection::WebSocketUpgradeRejection;
use axum::response::Response;
use axum::{Extension, Json};

use narun_client::wire::apps::NewPartBuild;
use narun_client::wire::jobs as wire;
use narun_client::wire::releases::{Build, BuildOptions, NewBuild};
use narun_client::wire::sessions::JobEvents;
use narun_core::ids::AppName;
use narun_core::image::Image;
use narun_core::platform::Platform;
use narun_core::refusal::Refusal;
use narun_core::release::{Blob, Built, Release};
use narun_crdt::secret::SecretPins;
use narun_describe::images::image_ref;
use narun_engine::apps::Sent;
use narun_engine::services::releases::{self, NewBuilds};
use narun_ledger::job::{Job, JobState, NewJob};
use narun_spec::ServiceSpec;

use super::images::{expect_image, images_of};
use crate::access::caller::Subject;
use crate::blobs::containers::with_container;
use crate::jobs;
use crate::jobs::lookup::{find, revision_of, spec_of, waits_for};
use crate::jobs::{job_of, sessions};
use crate::names::parse_name;
use crate::secrets::sent::SentSecrets;
use crate::server::error::{ApiError, Body, Params};
use crate::state::{ApiState, Ending, State};

/// How many failed or discarded builds with the same inputs are passed over in search of a result.
const EARLIER_MAX: u8 = 8;

type Started = (Extension<Subject>, Json<Vec<Build>>);

/// `POST /v1/builds`
pub(crate) async fn start(
    State(state): State<ApiState>,
    Params(options): Params<BuildOptions>,
    Body(asked): Body<NewBuild>,
) -> Result<Started, ApiError> {
    start_all(&state, &asked, new_builds(&state, &asked, options).await?).await
}

/// `POST /v1/apps/{name}/builds`
pub(crate) async fn start_for_part(
    State(state): State<ApiState>,
    Path(name): Path<String>,
    Params(options): Params<BuildOptions>,
    Body(NewPartBuild { build, secrets, checkout }): Body<NewPartBuild>,
) -> Result<Started, ApiError> {
    let (app, builds) = (parse_name::<AppName>(&name)?, new_builds(&state, &build, options).await?);
    let mut secrets = SentSecrets::compare(&state, &app, &secrets, checkout).await?;
    secrets.include_kept(std::iter::once(&builds.spec));
    secrets.store([builds.spec.name.clone()]).await?;
    let pin = |(name, sent)| if let Sent::Staged(pin) = sent { Some((name, pin)) } else { None };
    let secrets = secrets.found.into_iter().filter_map(pin).collect();
    start_all(&state, &build, NewBuilds { app: Some(app), secrets, ..builds }).await
}

async fn new_builds(state: &ApiState, asked: &NewBuild, options: BuildOptions) -> Result<NewBuilds, ApiError> {
    let (spec, images) = (ServiceSpec::parse(&asked.spec).map_err(Refusal::invalid)?, sources(asked)?);
    let images = with_container(state, &spec, images).await?;
    for image in &images {
        expect_image(state, image).await?;
    }
    Ok(NewBuilds { spec, images, app: None, secrets: SecretPins::new(), is_forced: options.rebuild })
}

async fn start_all(state: &ApiState, asked: &NewBuild, new: NewBuilds) -> Result<Started, ApiError> {
    let subject = Subject(Some(new.spec.name.to_string()));
    let prepared = state.node.prepare_builds(new).await?;
    let mut builds = Vec::new();
    for build in prepared {
        let platform = match &build {
            releases::Build::Done(image) => image.platform.to_string(),
            releases::Build::Job(job) => platform_of(&spec_of(&job.body)?).to_string(),
        };
        builds.push(match build {
            _ if asked.except.contains(&platform) => Build { platform, job: None, image: None },
            releases::Build::Done(image) => Build { platform, job: None, image: Some(image_ref(&image)) },
            releases::Build::Job(job) => run_or_reuse(state, NewJob { owner: state.access.holder(), ..*job }).await?,
        });
    }
    Ok((Extension(subject), Json(builds)))
}

/// Submits a build, unless the ledger has a successful one with the same inputs, whose result was not deployed.
async fn run_or_reuse(state: &ApiState, job: NewJob) -> Result<Build, ApiError> {
    let (spec, source) = (spec_of(&job.body)?, revision_of(&job.body)?.images.pop());
    let requests = (0..EARLIER_MAX).map(|earlier| job.request.map(|byte| byte ^ earlier));
    for request in requests {
        let id = jobs::submit_once(state, NewJob { request, ..job.clone() }).await?;
        if id == job.id {
            return Ok(build_of(state, &id.to_string()).await?);
        }
        // Any submitter of a job can choose its `request`.
        let Ok((earlier, its_spec)) = find_build(state, &id.to_string()).await else { continue };
        let hash = |image: Option<&Image>| image.map(|it| (it.hash, it.container_hash()));
        let is_same = ServiceSpec { tag: spec.tag.clone(), ..its_spec } == spec
            && hash(revision_of(&earlier.new.body)?.images.last()) == hash(source.as_ref());
        let view = state.node.view();
        let is_stored = |image: &Image| image.blobs().all(|blob| !view.copies.of(&blob.hash).is_empty());
        if let Some(image) = result(&earlier, &spec, source.clone()).filter(|image| is_same && is_stored(image)) {
            return Ok(Build { platform: image.platform.to_string(), job: None, image: Some(image_ref(&image)) });
        }
    }
    let id = jobs::submit_once(state, NewJob { request: job.id.0, ..job }).await?;
    Ok(build_of(state, &id.to_string()).await?)
}

/// The folder, in each container image that the request has.
fn sources(asked: &NewBuild) -> Result<Vec<Image>, Refusal> {
    match asked.containers.is_empty() {
        true => images_of(std::slice::from_ref(&asked.source)),
        false => images_of(&asked.containers.iter().map(|image| asked.source.inside(image)).collect::<Vec<_>>()),
    }
}

/// `GET /v1/builds/{id}`
pub(crate) async fn info(State(state): State<ApiState>, Path(id): Path<String>) -> Result<Json<Build>, ApiError> {
    Ok(Json(build_of(&state, &id).await?))
}

/// `GET /v1/builds/{id}/output`
pub(crate) async fn watch(
    state: State<ApiState>,
    ending: Extension<Ending>,
    Path(id): Path<String>,
    wanted: Params<JobEvents>,
    upgrade: Result<WebSocketUpgrade, WebSocketUpgradeRejection>,
) -> Result<Response, ApiError> {
    let id = find_build(&state.0, &id).await?.0.run.id.to_string();
    sessions::watch(state, ending, Path(id), wanted, upgrade).await
}

/// `POST /v1/builds/{id}/cancel`
pub(crate) async fn cancel(
    state: State<ApiState>,
    Path(id): Path<String>,
) -> Result<(Extension<Subject>, Json<wire::Job>), ApiError> {
    let id = find_build(&state.0, &id).await?.0.run.id.to_string();
    jobs::cancel(state, Path(id)).await
}

async fn find_build(state: &ApiState, id: &str) -> Result<(Job, ServiceSpec), Refusal> {
    let job = find(state, id).await?;
    let spec = Some(spec_of(&job.new.body)?).filter(ServiceSpec::is_build);
    let spec = spec.ok_or_else(|| Refusal::not_found(format!("the job `{}` is not a build", job.run.id)))?;
    Ok((job, spec))
}

fn platform_of(build: &ServiceSpec) -> Platform {
    let [os, arch] = [&build.constraints.os, &build.constraints.arch].map(|word| word.as_deref().unwrap_or("any"));
    Platform::new(os, arch)
}

/// The release that a job has made of a folder, if it has succeeded.
fn result(job: &Job, spec: &ServiceSpec, source: Option<Image>) -> Option<Image> {
    let (index, parts) =
        job.report.as_ref().filter(|_| job.state() == JobState::Succeeded)?.built.as_ref()?.split_first()?;
    let Image { hash, size, file_name, release, container, .. } = source?;
    let built = Built { source: Blob { hash, size }, command: spec.release.build.clone()? };
    let release = Some(Release { parts: parts.to_vec(), commit: release?.commit, built: Some(built) });
    Some(Image { platform: platform_of(spec), hash: index.hash, size: index.size, file_name, release, container })
}

async fn build_of(state: &ApiState, id: &str) -> Result<Build, Refusal> {
    let (job, spec) = find_build(state, id).await?;
    let image = result(&job, &spec, revision_of(&job.new.body)?.images.pop());
    let shown = wire::Job { waits_for: waits_for(state, &job).await, ..job_of(&state.node.view(), &job) };
    Ok(Build { platform: platform_of(&spec).to_string(), image: image.as_ref().map(image_ref), job: Some(shown) })
}
