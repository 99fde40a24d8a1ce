//! Routes for upgrades, restarts and power-offs. Wiring; `inspect` verifies the binaries.

mod inspect;

use axum::extract::Path;
use axum::{Extension, Json};
use futures::TryStreamExt;

use narun_client::wire::states;
use narun_client::wire::upgrade::{
    NewUpgrade, NodeOrdered, PowerOffStatus, PowerOffWanted, Upgrade, UpgradeBinary, UpgradeCancelled, UpgradeNode,
    UpgradeStarted,
};
use narun_core::ids::BlobHash;
use narun_core::image::Image;
use narun_core::refusal::Refusal;
use narun_core::release::Blob;
use narun_core::version::Version;
use narun_crdt::upgrade::Action;
use narun_engine::settings::Setting;
use narun_engine::upgrades::{self, NodeProgress, UpgradeState, UpgradeStatus};

use crate::access::caller::Subject;
use crate::names::member;
use crate::server::error::{ApiError, Body, Params};
use crate::state::{ApiState, State};
use inspect::Evidence;

/// The maximum number of binaries in an upgrade: more than there are platforms. Each is read completely.
const BINARIES_MAX: usize = 8;

/// `GET /v1/upgrade`
pub(crate) async fn status(State(state): State<ApiState>) -> Result<Json<Upgrade>, ApiError> {
    Ok(Json(upgrade_of(state.node.upgrade_status().await?.as_ref())))
}

/// `POST /v1/upgrade`: the binaries must already have been uploaded to this node; `GET` reports the progress
pub(crate) async fn start(
    State(state): State<ApiState>,
    Body(asked): Body<NewUpgrade>,
) -> Result<(Extension<Subject>, Json<UpgradeStarted>), ApiError> {
    if asked.binaries.len() > BINARIES_MAX {
        return Err(Refusal::limit(format!("an upgrade has at most {BINARIES_MAX} binaries")).into());
    }
    let mut binaries = Vec::new();
    for binary in &asked.binaries {
        binaries.push(verified(&state, binary).await?);
    }
    let (status, changed) = state.node.start_upgrade(upgrades::NewUpgrade { binaries, dry_run: asked.dry_run }).await?;
    let started = UpgradeStarted { changed, upgrade: upgrade_of(Some(&status)) };
    Ok((Extension(Subject(started.upgrade.version.clone().filter(|_| !asked.dry_run))), Json(started)))
}

async fn verified(state: &ApiState, asked: &UpgradeBinary) -> Result<(Version, Image), Refusal> {
    let hash: BlobHash = asked.hash.parse().map_err(Refusal::invalid)?;
    let view = state.node.view();
    let keys = view.settings.own.text(Setting::UpgradeKeys).unwrap_or_default();
    let evidence = Evidence::new(&hash, asked.signature.as_deref(), asked.digest.as_deref(), keys)?;
    let missing = || Refusal::not_found(format!("`blake3:{}` has not been uploaded", hash.short()));
    let size = state.blobs.size(hash).await?.ok_or_else(missing)?;
    let (mut content, mut inspection) = (state.blobs.read(hash, size, Vec::new()).await?, evidence.inspection());
    let unreadable = |error| Refusal::unavailable(format!("cannot read the binary: {error}"));
    while let Some(bytes) = content.try_next().await.map_err(unreadable)? {
        inspection.update(&bytes);
        tokio::task::yield_now().await;
    }
    let (platform, version) = inspection.finish()?;
    Ok((version, Image::of_binary(platform, Blob { hash, size }, "narun")))
}

/// `DELETE /v1/upgrade`: no further node switches; those that have switched keep the new version
pub(crate) async fn cancel(State(state): State<ApiState>) -> Result<Json<UpgradeCancelled>, ApiError> {
    Ok(Json(UpgradeCancelled { existed: state.node.cancel_upgrade().await? }))
}

/// `POST /v1/nodes/{name}/restart`: responds once the order is durable; the node's `started_at` then changes
pub(crate) async fn restart(
    State(state): State<ApiState>,
    Path(name): Path<String>,
) -> Result<Json<NodeOrdered>, ApiError> {
    order(&state, name, Action::Restart).await
}

/// `POST /v1/nodes/{name}/poweroff`: the node must be drained, and powers off its host once it is idle
pub(crate) async fn power_off(
    State(state): State<ApiState>,
    Path(name): Path<String>,
    Params(PowerOffWanted { now }): Params<PowerOffWanted>,
) -> Result<Json<NodeOrdered>, ApiError> {
    order(&state, name, if now { Action::PowerOffNow } else { Action::PowerOff }).await
}

async fn order(state: &ApiState, name: String, action: Action) -> Result<Json<NodeOrdered>, ApiError> {
    let order = state.node.order_node(member(state, &name)?, action).await?;
    Ok(Json(NodeOrdered { node: name, order: id_of(order.id), started_at: order.started_at.to_string() }))
}

/// `GET /v1/nodes/{name}/poweroff`
pub(crate) async fn power_off_status(
    State(state): State<ApiState>,
    Path(name): Path<String>,
) -> Result<Json<PowerOffStatus>, ApiError> {
    let status = state.node.power_off_status(member(&state, &name)?).await?;
    Ok(Json(PowerOffStatus { order: status.as_ref().map(|it| id_of(it.order)), error: status.and_then(|it| it.error) }))
}

fn id_of(id: u64) -> String {
    format!("{id:016x}")
}

fn upgrade_of(status: Option<&UpgradeStatus>) -> Upgrade {
    let upgrade = status.map(|status| &status.upgrade);
    let node = |NodeProgress { name, version, state, reason }: &NodeProgress| UpgradeNode {
        name: name.to_string(),
        version: version.clone(),
        state: state.word().into(),
        reason: reason.clone(),
    };
    let is_leaderless = status.is_some_and(|status| status.state == UpgradeState::Running && !status.has_leader);
    Upgrade {
        state: status.map_or(states::UpgradeState::None, |status| status.state.word().into()),
        id: upgrade.map(|upgrade| id_of(upgrade.id)),
        version: upgrade.map(|upgrade| upgrade.version.to_string()),
        started_at: upgrade.map(|upgrade| upgrade.at.to_string()),
        platforms: upgrade.iter().flat_map(|it| &it.binaries).map(|binary| binary.platform.to_string()).collect(),
        waits_for: is_leaderless.then(|| "the ledger to elect a leader".to_owned()),
        nodes: status.iter().flat_map(|status| &status.nodes).map(node).collect(),
    }
}
