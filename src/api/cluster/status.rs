//! Health, status, stop and backup of the node. Wiring.

use std::time::Duration;

use axum::Json;
use axum::http::StatusCode;

use narun_client::wire::cron::{Ledger, LeftoverRun};
use narun_client::wire::{API_VERSION, BackedUp, Backup, Health, Problem, ServiceCount, Status, Version};
use narun_core::refusal::Refusal;
use narun_engine::access::is_problem_visible;
use narun_engine::view::{self, InstanceState, ServiceView, View};
use narun_gossip::transport::{PROTOCOL_MAJOR, ReachabilityHint};

use super::ledger::ledger;
use super::nodes::node_of;
use crate::backends::NetworkBackend;
use crate::explain::cron::is_suspended;
use crate::explain::words::mode_word;
use crate::names::own_name;
use crate::server::error::{ApiError, Body};
use crate::state::{ApiState, State};

/// How long a status waits for a new search for problems, which asks the ledger. After that it lists those of the last
/// one.
const SEARCHED_WITHIN: Duration = Duration::from_millis(1_500);

/// `GET /health`: whether the node process is alive; requires no token
pub(crate) async fn health() -> Json<Health> {
    Json(Health { status: "ok".to_owned() })
}

/// `GET /ready`: whether the node should receive requests; requires no token
pub(crate) async fn ready(State(state): State<ApiState>) -> (StatusCode, Json<Health>) {
    let view = state.node.view();
    let me = view.nodes.iter().find(|node| node.is_me);
    let (code, status) = match me {
        Some(me) if me.drain.is_some() => (StatusCode::SERVICE_UNAVAILABLE, "drained"),
        Some(_) => (StatusCode::OK, "ready"),
        None => (StatusCode::SERVICE_UNAVAILABLE, "starting"),
    };
    (code, Json(Health { status: status.to_owned() }))
}

/// `GET /v1/version`
pub(crate) async fn version() -> Json<Version> {
    Json(Version { version: narun_core::version::own().to_owned(), api: API_VERSION })
}

/// `GET /v1/status`
pub(crate) async fn status(State(state): State<ApiState>) -> Json<Status> {
    Json(now(&state).await)
}

pub(crate) async fn now(state: &ApiState) -> Status {
    let searched = tokio::time::timeout(SEARCHED_WITHIN, state.node.problems());
    let (ledger, searched) = tokio::join!(ledger(state), searched);
    let view = state.node.view();
    let problems = match &searched {
        Ok(Ok(problems)) => problems,
        _ => &*view.problems,
    };
    let is_visible = |problem: &&view::Problem| state.access.scope().is_none_or(|it| is_problem_visible(it, problem));
    status_of(&view, &Vec::from_iter(problems.iter().filter(is_visible).cloned()), &*state.network, ledger)
}

/// `POST /v1/stop`: responds first, then stops the instances, the keeper and the node
pub(crate) async fn stop(State(state): State<ApiState>) -> StatusCode {
    state.note("stop-node", own_name(&state), String::new()).await;
    state.audit.report().await;
    state.stop.stop();
    StatusCode::ACCEPTED
}

/// `POST /v1/backup`: backs up this node into a directory on its host
pub(crate) async fn backup(
    State(state): State<ApiState>,
    Body(wanted): Body<Backup>,
) -> Result<Json<BackedUp>, ApiError> {
    if !wanted.to.is_absolute() {
        return Err(Refusal::invalid(format!("`{}` is not an absolute path", wanted.to.display())).into());
    }
    let binaries = state.backup.copy_to(&wanted.to).await?;
    Ok(Json(BackedUp { to: wanted.to, binaries }))
}

fn status_of(view: &View, problems: &[view::Problem], network: &dyn NetworkBackend, ledger: Ledger) -> Status {
    let problems = problems.iter().map(|problem| Problem {
        subject: problem.subject.clone(),
        kind: problem.code.words().1.to_owned(),
        code: problem.code.words().0.to_owned(),
        message: problem.message.clone(),
        hint: problem.hint.clone(),
    });
    let newer = network.newer().into_iter().filter_map(|key| {
        let node = view.nodes.iter().find(|node| node.key == key)?;
        Some(Problem {
            subject: node.name.to_string(),
            kind: "node".to_owned(),
            code: "newer-protocol".to_owned(),
            message: format!("speaks a newer version of narun's protocol than this node ({PROTOCOL_MAJOR})"),
            hint: "upgrade narun on this node".to_owned(),
        })
    });
    let unreachable = network.unreachable().into_iter().filter_map(|(key, causes)| {
        let node = view.nodes.iter().find(|node| node.key == key)?;
        Some(Problem {
            subject: node.name.to_string(),
            kind: "node".to_owned(),
            code: "cannot-connect".to_owned(),
            message: format!("cannot connect: {causes}"),
            hint: format!("if its address has changed, set it with `narun node address {} HOST:PORT`", node.name),
        })
    });
    let reachability_hint = network.reachability_hint().into_iter().map(|ReachabilityHint { message, hint }| Problem {
        subject: view.me.name.as_ref().map(ToString::to_string).unwrap_or_default(),
        kind: "node".to_owned(),
        code: "not-reachable".to_owned(),
        message,
        hint,
    });
    let leftover = |run: &view::LeftoverRun| LeftoverRun {
        service: run.schedule.to_string(),
        run_id: run.run.to_string(),
        node: run.node.to_string(),
    };
    let counted = network.counted().into_iter().filter(|(_, count)| *count > 0);
    Status {
        node: view.me.name.as_ref().map(ToString::to_string),
        key: view.me.key.to_string(),
        cluster: view.me.cluster.to_string(),
        boot: view.me.boot,
        version: narun_core::version::own().to_owned(),
        nodes: view.nodes.iter().map(|node| node_of(node)).collect(),
        services: view
            .services
            .iter()
            .filter(|it| !it.current.owns_shared_volumes())
            .map(|it| count(view, it))
            .collect(),
        leftover_runs: view.leftover_runs.iter().map(leftover).collect(),
        problems: newer.chain(reachability_hint).chain(unreachable).chain(problems).collect(),
        network: counted.map(|(name, count)| (name.to_owned(), count)).collect(),
        cron_fires: ledger.fires,
        ledger,
    }
}

fn count(view: &View, service: &ServiceView) -> ServiceCount {
    let wanted = || view.instances_of(&service.name).iter().filter(|instance| instance.wanted);
    let number = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
    ServiceCount {
        service: service.name.to_string(),
        mode: mode_word(&service.current.spec.mode).into(),
        stopped: service.current.stopped || is_suspended(&service.current),
        desired: service.wanted.iter().map(|wanted| wanted.desired).sum(),
        running: number(wanted().filter(|instance| instance.state == InstanceState::Running).count()),
        // Includes instances of earlier revisions, which keep serving until they are replaced.
        ready: number(wanted().filter(|instance| instance.counts_as_ready()).count()),
    }
}
