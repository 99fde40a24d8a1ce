//! Services and cron specs: reading, deploying, scaling, stopping, waiting. Wiring.

pub(crate) mod builds;
pub mod contents;
pub(crate) mod endpoints;
mod failures;
pub(crate) mod forward;
pub(crate) mod images;
pub(crate) mod instances;
pub(crate) mod logs;
pub(crate) mod rebalance;
pub(crate) mod runs;
pub(crate) mod usage;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::Path;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;
use axum::{Extension, Json};
use bytes::Bytes;

use narun_client::wire::{self, Deleted, Instance, Part, Placement, Revised, Revision, Service, Waited, states};
use narun_core::ids::{NodeName, ServiceName};
use narun_core::image::Image;
use narun_core::refusal::Refusal;
use narun_describe::images::image_ref;
use narun_describe::words::nearest;
use narun_engine::effect::Obstacle;
use narun_engine::input::{self};
use narun_engine::view::{
    InstanceState, InstanceView, RevisionHealth, RevisionStatus, RevisionView, ServiceView, View,
};
use narun_node::requests::{self, DryRun};
use narun_spec::inherit::Given;
use narun_spec::{RunMode, ServiceSpec};
use narun_sys::clock;

use self::images::{expect_image, images_of};
use crate::access::caller::{Detail, Subject};
use crate::blobs::containers;
use crate::explain::wait;
use crate::explain::words::{mode_word, tag_of};
use crate::files;
use crate::names::{WAIT_MAX, service_name};
use crate::server::error::{ApiError, Body, Params};
use crate::server::pagination::part;
use crate::state::{ApiState, State};
use failures::{Lines, failure_of};

/// Maximum time that a deploy waits for other nodes to store it. A node that has not responded by then is unreachable.
const ACKS_TIMEOUT_MAX: Duration = Duration::from_secs(600);

/// The serialized list of services, cached with its view. Clients poll the list, and it seldom changes.
#[derive(Default)]
pub struct Listed(tokio::sync::Mutex<Option<(Arc<View>, Bytes)>>);

impl Listed {
    async fn json(&self, view: Arc<View>) -> Bytes {
        let mut last = self.0.lock().await;
        let is_same = |old: &View| {
            Arc::ptr_eq(&old.services, &view.services)
                && Arc::ptr_eq(&old.instances, &view.instances)
                && Arc::ptr_eq(&old.nodes, &view.nodes)
        };
        if let Some((_, json)) = last.as_ref().filter(|(old, _)| is_same(old)) {
            return json.clone();
        }
        let all: Vec<Service> = view.services.iter().map(|service| service_of(&view, service)).collect();
        let json = Bytes::from(serde_json::to_vec(&all).expect("services can be written as JSON"));
        *last = Some((view, json.clone()));
        json
    }
}

/// `GET /v1/services`
pub(crate) async fn list(State(state): State<ApiState>, Params(asked): Params<Part>) -> axum::response::Response {
    let view = state.node.view();
    if asked == Part::default() && state.access.scope().is_none() {
        return ([(CONTENT_TYPE, "application/json")], state.feature::<Listed>().json(view).await).into_response();
    }
    let (part, next) = part(&asked, &view.services, |service| service.name.as_str());
    let part: Vec<Service> = part.into_iter().map(|service| service_of(&view, service)).collect();
    (next, Json(part)).into_response()
}

/// `GET /v1/services/{name}`
pub(crate) async fn info(State(state): State<ApiState>, Path(name): Path<String>) -> Result<Json<Service>, ApiError> {
    let view = state.node.view();
    let service = find(&view, &name)?;
    let revision = revision_of(&service.current, Lines::for_caller(&state.access));
    Ok(Json(Service { revision, ..service_of(&view, service) }))
}

/// `GET /v1/services/{name}/history`, newest first
pub(crate) async fn history(
    State(state): State<ApiState>,
    Path(name): Path<String>,
) -> Result<Json<Vec<Revision>>, ApiError> {
    let view = state.node.view();
    let lines = Lines::for_caller(&state.access);
    Ok(Json(find(&view, &name)?.history.iter().map(|revision| revision_of(revision, lines)).collect()))
}

/// A response, with what the audit log records about its request.
type Audited<T> = (Extension<Subject>, Extension<Detail>, Json<T>);

/// `POST /v1/services`
#[tracing::instrument(skip_all, fields(service, tag))]
pub(crate) async fn deploy(
    State(state): State<ApiState>,
    Params(options): Params<wire::DeployOptions>,
    Body(asked): Body<wire::Deploy>,
) -> Result<Audited<Revised>, ApiError> {
    let mut spec = ServiceSpec::parse(&asked.spec).map_err(Refusal::invalid)?;
    if asked.acks == 0 {
        return Err(
            Refusal::invalid("`acks` must be at least 1: the node that accepts the deploy counts as one").into()
        );
    }
    let (service, tag) = (spec.name.clone(), spec.tag.to_string());
    tracing::Span::current().record("service", service.as_str()).record("tag", tag.as_str());
    let (images, files) = program_of(&mut spec, &asked.images, &asked.files)?;
    let images = containers::with_container(&state, &spec, images).await?;
    if asked.dry_run {
        let sizes = images.iter().flat_map(Image::blobs).map(|blob| (blob.hash, blob.size));
        state.blobs.check_limit(sizes.chain(files.iter().map(|file| (file.hash, file.size))).collect()).await?;
    } else {
        for image in &images {
            expect_image(&state, image).await?;
        }
    }
    let deploy = input::Deploy {
        spec,
        images,
        acks: asked.acks,
        acks_timeout: Duration::from_millis(asked.timeout_ms).min(ACKS_TIMEOUT_MAX),
        dry_run: asked.dry_run,
        first_lines: asked
            .first_lines
            .iter()
            .filter_map(|(hash, line)| Some((hash.parse().ok()?, line.clone())))
            .collect(),
        stopped: asked.stopped,
        rules: input::DeployRules {
            given: Some(asked.given.map_or_else(|| Given::in_file(&asked.spec), given_of)),
            must_be_new: asked.create,
            allows_empty_volumes: options.empty_volumes,
        },
        files,
    };
    state.access.asks_about(&service);
    let subject = Extension(Subject((!asked.dry_run).then(|| service.to_string())));
    let (stored, dry_run) = state.node.deploy(deploy).await?;
    let mut revised = revised(&state, &service, stored);
    if let Some(DryRun { obstacles, spec, notes }) = dry_run {
        let obstacles =
            obstacles.into_iter().map(|Obstacle { node, reason }| wire::Obstacle { node, reason }).collect();
        revised.0 = Revised { id: None, obstacles, spec: Some(spec), notes, ..revised.0 };
    }
    let unchanged = if revised.changed { "" } else { ", unchanged" };
    Ok((subject, Extension(Detail(format!("tag {tag}, revision {}{unchanged}", revised.revision))), revised))
}

pub(crate) fn given_of(given: wire::Given) -> Given {
    Given { place: given.nodes, replicas: given.replicas, mode: given.mode, by_file: given.complete }
}

/// The binaries and the files of a service, after [`ServiceSpec::resolve_command`].
pub(crate) fn program_of(
    spec: &mut ServiceSpec,
    images: &[wire::ImageRef],
    files: &[wire::NewFile],
) -> Result<(Vec<Image>, Vec<input::NewFile>), Refusal> {
    let mut images = images_of(images)?;
    let mounted = spec.resolve_command(&mut images).map_err(Refusal::invalid)?;
    let mounted = mounted.into_iter().map(|(name, image)| {
        Ok(input::NewFile {
            name,
            hash: image.hash,
            size: image.size,
            is_folder: false,
            is_executable: true,
            has_links: false,
            original: image.file_name,
            service: Some(spec.name.clone()),
            services: None,
        })
    });
    let files = files.iter().map(|file| own_file(file, &spec.name)).chain(mounted);
    Ok((images, files.collect::<Result<_, _>>()?))
}

/// A file that is stored for one service.
fn own_file(asked: &wire::NewFile, service: &ServiceName) -> Result<input::NewFile, Refusal> {
    Ok(input::NewFile { service: Some(service.clone()), ..files::new_file(asked)? })
}

/// `DELETE /v1/services/{name}`
pub(crate) async fn delete(
    State(state): State<ApiState>,
    Path(name): Path<String>,
    Params(wire::Deletion { keep_data }): Params<wire::Deletion>,
) -> Result<Json<Deleted>, ApiError> {
    let service = service_name(&name)?;
    let existed = state.node.delete_service(service.clone(), keep_data).await?;
    Ok(Json(Deleted { service: service.to_string(), existed }))
}

/// `POST /v1/services/{name}/scale`
pub(crate) async fn scale(
    State(state): State<ApiState>,
    Path(name): Path<String>,
    Body(asked): Body<wire::Scale>,
) -> Result<(Extension<Detail>, Json<Revised>), ApiError> {
    let service = service_name(&name)?;
    let node = asked.node.as_deref().map(NodeName::new).transpose().map_err(Refusal::invalid)?;
    let place = node.as_ref().map(|node| format!(" on {node}")).unwrap_or_default();
    let scaled = state.node.scale(service.clone(), node, asked.replicas).await?;
    Ok((Extension(Detail(format!("replicas {}{place}", asked.replicas))), revised(&state, &service, scaled)))
}

/// `POST /v1/services/{name}/stop`
pub(crate) async fn stop(
    State(state): State<ApiState>,
    Path(name): Path<String>,
    Params(wire::ServiceStop { cancel_runs }): Params<wire::ServiceStop>,
) -> Result<Json<Revised>, ApiError> {
    let service = service_name(&name)?;
    let stopped = if cancel_runs {
        state.node.stop_with_runs(service.clone()).await
    } else {
        state.node.stop(service.clone()).await
    };
    Ok(revised(&state, &service, stopped?))
}

/// `POST /v1/services/{name}/start`
pub(crate) async fn start(State(state): State<ApiState>, Path(name): Path<String>) -> Result<Json<Revised>, ApiError> {
    let service = service_name(&name)?;
    Ok(revised(&state, &service, state.node.start(service.clone()).await?))
}

/// `POST /v1/services/{name}/restart`
pub(crate) async fn restart(
    State(state): State<ApiState>,
    Path(name): Path<String>,
) -> Result<Json<Revised>, ApiError> {
    let service = service_name(&name)?;
    Ok(revised(&state, &service, state.node.restart(service.clone()).await?))
}

/// `POST /v1/services/{name}/reload`
pub(crate) async fn reload(State(state): State<ApiState>, Path(name): Path<String>) -> Result<Json<Revised>, ApiError> {
    let service = service_name(&name)?;
    Ok(revised(&state, &service, state.node.reload(service.clone()).await?))
}

/// `POST /v1/services/{name}/restore`: restores a deleted service
pub(crate) async fn restore(
    State(state): State<ApiState>,
    Path(name): Path<String>,
    Body(wire::Restoration { revision }): Body<wire::Restoration>,
) -> Result<Json<Revised>, ApiError> {
    let service = service_name(&name)?;
    Ok(revised(&state, &service, state.node.restore(service.clone(), revision).await?))
}

/// `POST /v1/services/{name}/rollback`: rolls back to an earlier revision
pub(crate) async fn roll_back(
    State(state): State<ApiState>,
    Path(name): Path<String>,
    Body(wire::Rollback { revision }): Body<wire::Rollback>,
) -> Result<Json<Revised>, ApiError> {
    let service = service_name(&name)?;
    Ok(revised(&state, &service, state.node.roll_back(service.clone(), revision).await?))
}

/// `GET /v1/services/{name}/wait`: responds when the revision has rolled out or failed, or when the timeout expires
pub(crate) async fn wait(
    State(state): State<ApiState>,
    Path(name): Path<String>,
    Params(asked): Params<wire::WaitFor>,
) -> Result<Json<Waited>, ApiError> {
    let service = service_name(&name)?;
    let id = asked.id.or_else(|| wait::recent_id(&state.node.view(), &service, asked.revision, clock::now()));
    let look = |view: &View| wait::progress(view, &service, asked.revision, id.as_deref());
    let settled = state.node.when(|view| Some(look(view)).filter(|found| found.verdict != wait::WaitState::Waiting));
    let timeout = Duration::from_millis(asked.timeout_ms).min(WAIT_MAX);
    let progress = match tokio::time::timeout(timeout, settled).await {
        Ok(Some(progress)) => progress,
        Ok(None) => return Err(Refusal::unavailable("this node is stopping").into()),
        Err(_) => look(&state.node.view()),
    };
    let wait::Progress { verdict, desired, ready, running, reasons } = progress;
    let failure = failures::of_wait(&state, &service, (asked.revision, id.as_deref()), &verdict).await;
    Ok(Json(Waited { outcome: verdict.word().into(), desired, ready, running, reasons, failure }))
}

/// The response to a request that may have added a revision.
pub(crate) fn revised(state: &ApiState, service: &ServiceName, revised: requests::Revised) -> Json<Revised> {
    let requests::Revised { revision, changed } = revised;
    let (id, service) = (wait::id_of(&state.node.view(), service, revision, changed), service.to_string());
    Json(Revised { service, revision, id, changed, obstacles: Vec::new(), spec: None, notes: Vec::new() })
}

pub(crate) fn find<'a>(view: &'a View, name: &str) -> Result<&'a ServiceView, Refusal> {
    view.service(name).ok_or_else(|| {
        let refusal = Refusal::not_found(format!("no service `{name}`"));
        let names = view.services.iter().map(|service| service.name.as_str());
        match nearest(name, names) {
            Some(near) => refusal.hint(format!("did you mean `{near}`?")),
            None => refusal.hint("`narun service list` shows all services"),
        }
    })
}

pub(crate) fn service_of(view: &View, service: &ServiceView) -> Service {
    let own = view.instances_of(&service.name).iter();
    Service {
        service: service.name.to_string(),
        revision: revision_of(&service.current, Lines::Withheld),
        placements: placements(view, service),
        instances: own.map(|instance| instance_of(service, instance)).collect(),
    }
}

/// Desired and running instances per node: first the nodes with desired instances, then those with only surplus
/// instances, then the instances that no node can take.
fn placements(view: &View, service: &ServiceView) -> Vec<Placement> {
    let mut running: BTreeMap<&NodeName, Vec<String>> = BTreeMap::new();
    for instance in view.instances_of(&service.name) {
        if matches!(instance.state, InstanceState::Running | InstanceState::Stopping) {
            let ids = running.entry(&instance.node).or_default();
            ids.push(format!("{}-{}", instance.service, instance.index));
        }
    }
    let mut rows = Vec::new();
    for wanted in service.wanted.iter().filter(|wanted| wanted.node.is_some()) {
        let ids = wanted.node.as_ref().and_then(|node| running.remove(node)).unwrap_or_default();
        rows.push(placement(view, wanted.node.as_ref(), wanted.desired, true, ids));
    }
    for (node, ids) in running {
        rows.push(placement(view, Some(node), 0, false, ids));
    }
    for wanted in service.wanted.iter().filter(|wanted| wanted.node.is_none() && wanted.desired > 0) {
        rows.push(placement(view, None, wanted.desired, true, Vec::new()));
    }
    rows
}

fn placement(view: &View, name: Option<&NodeName>, desired: u32, in_spec: bool, ids: Vec<String>) -> Placement {
    let node = name.and_then(|name| view.nodes.iter().find(|node| node.name == *name));
    let platform = node.and_then(|node| Some(format!("{}/{}", node.os.as_ref()?, node.arch.as_ref()?)));
    Placement {
        node: name.map(ToString::to_string),
        node_status: node.map(|node| node.status.word().into()),
        node_platform: platform,
        desired,
        in_spec,
        running: u32::try_from(ids.len()).unwrap_or(u32::MAX),
        instance_ids: ids,
    }
}

fn revision_of(revision: &RevisionView, lines: Lines) -> Revision {
    let cron = match &revision.spec.mode {
        RunMode::Service | RunMode::Job(_) => None,
        RunMode::Cron(cron) => Some(cron.schedule.clone()),
    };
    Revision {
        revision: revision.number,
        id: revision.id.clone(),
        status: match revision.status {
            RevisionStatus::Current => states::RevisionStatus::Current,
            RevisionStatus::Past => states::RevisionStatus::Past,
            RevisionStatus::Superseded => states::RevisionStatus::Superseded,
        },
        tag: revision.spec.tag.clone(),
        description: revision.spec.description.clone(),
        mode: mode_word(&revision.spec.mode).into(),
        cron_schedule: cron,
        stopped: revision.stopped,
        cause: revision.cause.clone(),
        author: revision.author.clone(),
        by: revision.by.clone(),
        commit: revision.images.iter().find_map(|image| image.release.as_ref()?.commit.clone()),
        at: revision.at.to_string(),
        images: revision.images.iter().map(image_ref).collect(),
        spec: revision.spec.to_yaml(),
        released: revision.is_released,
        suspended: crate::explain::cron::is_suspended(revision),
        reason: revision.reason.clone(),
        like: revision.like,
        failure: failure_of(revision, lines),
        health: revision.health.map(|health| match health {
            RevisionHealth::Pending => states::RevisionHealth::Pending,
            RevisionHealth::Healthy => states::RevisionHealth::Healthy,
            RevisionHealth::NeverHealthy => states::RevisionHealth::NeverHealthy,
            RevisionHealth::Failed => states::RevisionHealth::Failed,
        }),
    }
}

fn instance_of(service: &ServiceView, instance: &InstanceView) -> Instance {
    Instance {
        instance: format!("{}-{}", instance.service, instance.index),
        service: instance.service.to_string(),
        index: instance.index,
        node: instance.node.to_string(),
        node_status: instance.node_status.word().into(),
        state: instance.state.word().into(),
        ready: instance.ready,
        revision: instance.revision,
        current: instance.current,
        wanted: instance.wanted,
        run: instance.run.map(|run| run.to_string()),
        pid: instance.pid,
        started_at: instance.started_at.map(|at| at.to_string()),
        restarts: instance.restarts,
        exit: instance.exit.map(|ended| wire::Exit {
            code: ended.code,
            signal: ended.signal,
            at: ended.at.to_string(),
            oom_kills: ended.oom_kills,
        }),
        error: instance.error.clone(),
        retry_at: instance.retry_at.map(|at| at.to_string()),
        pending: instance.pending.as_ref().map(|pending| wire::PendingRevision {
            revision: pending.revision,
            cannot_start: pending.cannot_start,
            reason: pending.reason.clone(),
        }),
        enforced: wire::Enforced {
            landlock_abi: instance.enforced.landlock_abi,
            missing: instance.enforced.missing.clone(),
        },
        tag: tag_of(service, instance),
        unhealthy: instance.unhealthy.clone(),
        ports: instance.ports.iter().filter_map(|port| Some((port.name.clone(), port.port?))).collect(),
    }
}
