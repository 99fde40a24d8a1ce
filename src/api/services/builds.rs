//! Builds of deployed folders. Wiring.
//!
//! A build is a job. It has routes of its own, so that the right to deploy gives no access to other jobs.

use axum::extract::Path;
use axum::extract::ws::WebSocketUpgrade;
use axum::extract::ws::rejection::WebSocketUpgradeRejection;
use axum::response::Response;
use axum::{Extension, Json};

use narun_client::wire::jobs as wire;
use narun_client::wire::releases::{Build, NewBuild};
use narun_client::wire::sessions::JobEvents;
use narun_core::image::Image;
use narun_core::platform::Platform;
use narun_core::refusal::Refusal;
use narun_core::release::{Blob, Built, Release};
use narun_describe::images::image_ref;
use narun_engine::input::Submission;
use narun_engine::services::releases;
use narun_ledger::job::{Job, JobState, NewJob};
use narun_spec::ServiceSpec;

use super::images::{expect_image, images_of};
use crate::access::caller::Subject;
use crate::blobs::containers::with_container;
use crate::jobs;
use crate::jobs::lookup::{find, revision_of, spec_of, waits_for};
use crate::jobs::{job_of, sessions};
use crate::server::error::{ApiError, Body, Params};
use crate::state::{ApiState, Ending, State};

/// `POST /v1/builds`
pub(crate) async fn start(
    State(state): State<ApiState>,
    Body(asked): Body<NewBuild>,
) -> Result<(Extension<Subject>, Json<Vec<Build>>), ApiError> {
    let (spec, images) = (ServiceSpec::parse(&asked.spec).map_err(Refusal::invalid)?, sources(&asked)?);
    let images = with_container(&state, &spec, images).await?;
    for image in &images {
        expect_image(&state, image).await?;
    }
    let subject = Subject(Some(spec.name.to_string()));
    let prepared = state.node.prepare_builds(Submission { spec, images, files: Vec::new() }).await?;
    let mut builds = Vec::new();
    for build in prepared {
        let platform = match &build {
            releases::Build::Done(image) => image.platform.to_string(),
            releases::Build::Job(job) => platform_of(&spec_of(&job.body)?).to_string(),
        };
        builds.push(match build {
            _ if asked.except.contains(&platform) => Build { platform, job: None, image: None },
            releases::Build::Done(image) => Build { platform, job: None, image: Some(image_ref(&image)) },
            releases::Build::Job(job) => {
                let (.., Json(submitted)) =
                    jobs::submitted(&state, NewJob { owner: state.access.holder(), ..*job }).await?;
                build_of(&state, &submitted.job_id).await?
            }
        });
    }
    Ok((Extension(subject), Json(builds)))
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

async fn build_of(state: &ApiState, id: &str) -> Result<Build, Refusal> {
    let (job, spec) = find_build(state, id).await?;
    let (platform, source) = (platform_of(&spec), revision_of(&job.new.body)?.images.pop());
    let result = || {
        let (index, parts) =
            job.report.as_ref().filter(|_| job.state() == JobState::Succeeded)?.built.as_ref()?.split_first()?;
        let Image { hash, size, file_name, release, container, .. } = source?;
        let built = Built { source: Blob { hash, size }, command: spec.release.build.clone()? };
        let release = Some(Release { parts: parts.to_vec(), commit: release?.commit, built: Some(built) });
        Some(Image { platform: platform.clone(), hash: index.hash, size: index.size, file_name, release, container })
    };
    let shown = wire::Job { waits_for: waits_for(state, &job).await, ..job_of(&state.node.view(), &job) };
    Ok(Build { platform: platform.to_string(), image: result().as_ref().map(image_ref), job: Some(shown) })
}
