//! Node routes: listing, labels, addresses, drains and removal. Wiring.

use std::time::Duration;

use axum::Json;
use axum::extract::Path;

use narun_client::wire::{
    self, Departure, HasLeft, Label, Labelled, Left, Node, NodeSet, Part, RemovedNode, SetAddresses, SetIngress,
};
use narun_core::capacity::Capacity;
use narun_core::ids::NodeName;
use narun_core::refusal::Refusal;
use narun_crdt::node_settings::IngressPorts;
use narun_engine::input::Departing;
use narun_engine::view::{DrainView, NodeView, View};

use crate::names::{WAIT_MAX, find_node, member, own_name};
use crate::server::error::{ApiError, Body, Params};
use crate::server::pagination::{Next, part};
use crate::state::{ApiState, State};

/// `GET /v1/nodes`
pub(crate) async fn list(State(state): State<ApiState>, Params(asked): Params<Part>) -> (Next, Json<Vec<Node>>) {
    let view = state.node.view();
    let (part, next) = part(&asked, &view.nodes, |node| node.name.as_str());
    (next, Json(part.into_iter().map(|node| node_of(node)).collect()))
}

/// `GET /v1/nodes/{name}`
pub(crate) async fn info(State(state): State<ApiState>, Path(name): Path<String>) -> Result<Json<Node>, ApiError> {
    let view = state.node.view();
    Ok(Json(node_of(find_node(&view, &name)?)))
}

/// `POST /v1/nodes/{name}/labels`
pub(crate) async fn label(
    State(state): State<ApiState>,
    Path(name): Path<String>,
    Body(asked): Body<Label>,
) -> Result<Json<Labelled>, ApiError> {
    let node = member(&state, &name)?;
    let (labels, changed) = state.node.label_node(node.clone(), asked.set, asked.remove).await?;
    Ok(Json(Labelled { node: node.to_string(), labels, changed }))
}

/// `POST /v1/nodes/{name}/addresses`
pub(crate) async fn address(
    State(state): State<ApiState>,
    Path(name): Path<String>,
    Body(asked): Body<SetAddresses>,
) -> Result<Json<NodeSet>, ApiError> {
    let node = member(&state, &name)?;
    Ok(Json(NodeSet { node: node.to_string(), changed: state.node.address_node(node.clone(), asked.addresses).await? }))
}

/// `POST /v1/nodes/{name}/ingress`
pub(crate) async fn set_ingress(
    State(state): State<ApiState>,
    Path(name): Path<String>,
    Body(SetIngress { http, https, reset }): Body<SetIngress>,
) -> Result<Json<NodeSet>, ApiError> {
    let node = member(&state, &name)?;
    let address = |text: String| {
        text.parse()
            .map_err(|_| Refusal::invalid(format!("invalid address `{}`: expected IP:PORT", text.escape_debug())))
    };
    let ports = IngressPorts { http: http.map(address).transpose()?, https: https.map(address).transpose()? };
    let changed = state.node.set_ingress(node.clone(), (!reset).then_some(ports)).await?;
    Ok(Json(NodeSet { node: node.to_string(), changed }))
}

/// `POST /v1/nodes/{name}/drain`: responds once the request is durable; `/wait` reports the progress
pub(crate) async fn drain(State(state): State<ApiState>, Path(name): Path<String>) -> Result<Json<NodeSet>, ApiError> {
    let node = member(&state, &name)?;
    Ok(Json(NodeSet { node: node.to_string(), changed: state.node.drain_node(node.clone()).await? }))
}

/// `POST /v1/nodes/{name}/uncordon`
pub(crate) async fn uncordon(
    State(state): State<ApiState>,
    Path(name): Path<String>,
) -> Result<Json<NodeSet>, ApiError> {
    let node = member(&state, &name)?;
    Ok(Json(NodeSet { node: node.to_string(), changed: state.node.uncordon_node(node.clone()).await? }))
}

/// `GET /v1/nodes/{name}/wait`: responds when the node has finished draining, or when the timeout expires
pub(crate) async fn wait(
    State(state): State<ApiState>,
    Path(name): Path<String>,
    Params(asked): Params<wire::WaitForDrain>,
) -> Result<Json<Node>, ApiError> {
    let is_over = |view: &View| match find_node(view, &name) {
        Ok(node) => node.drain.as_ref().is_none_or(|drain| drain.left.is_empty()),
        Err(_) => true,
    };
    let over = state.node.when(|view| is_over(view).then_some(()));
    let timeout = Duration::from_millis(asked.timeout_ms).min(WAIT_MAX);
    if let Ok(None) = tokio::time::timeout(timeout, over).await {
        return Err(Refusal::unavailable("this node is stopping").into());
    }
    let view = state.node.view();
    Ok(Json(node_of(find_node(&view, &name)?)))
}

/// `DELETE /v1/nodes/{name}`: responds once the node has handed over its data and its ledger vote
pub(crate) async fn remove(
    State(state): State<ApiState>,
    Path(name): Path<String>,
    Params(asked): Params<Departure>,
) -> Result<Json<RemovedNode>, ApiError> {
    let node = NodeName::new(&name).map_err(Refusal::invalid)?;
    let existed = state.node.remove_node(node, departing(Departure { now: true, ..asked })).await?;
    Ok(Json(RemovedNode { node: name, removed: existed }))
}

/// `POST /v1/leave`: removes the responding node in the same way, after its jobs have finished
pub(crate) async fn leave(
    State(state): State<ApiState>,
    Params(asked): Params<Departure>,
) -> Result<Json<HasLeft>, ApiError> {
    // A node that has left can report nothing, so the request is recorded first.
    state.note("leave", own_name(&state), String::new()).await;
    state.audit.report().await;
    state.node.leave(departing(asked)).await?;
    Ok(Json(HasLeft { left: true }))
}

fn departing(Departure { force, now, timeout_ms }: Departure) -> Departing {
    Departing { force, waits_for_work: !now, within: timeout_ms.map_or(Departing::WITHIN, Duration::from_millis) }
}

pub(crate) fn node_of(node: &NodeView) -> Node {
    Node {
        name: node.name.to_string(),
        key: node.key.to_string(),
        status: node.status.word().into(),
        since: node.since.to_string(),
        is_me: node.is_me,
        role: node.role.word().to_owned(),
        os: node.os.clone(),
        arch: node.arch.clone(),
        version: node.version.clone(),
        addresses: node.addresses.clone(),
        labels: node.labels.iter().cloned().collect(),
        joined_at: node.joined_at.to_string(),
        started_at: node.started_at.map(|at| at.to_string()),
        instances: node.instances,
        capacity: node.capacity.as_ref().map(capacity_of),
        drain: node.drain.as_ref().map(drain_of),
        set_addresses: node.set_addresses.clone(),
        http: node.http.clone(),
        ingress_http: node.proxy.and_then(|proxy| proxy.http).map(|address| address.to_string()),
        ingress_https: node.proxy.and_then(|proxy| proxy.https).map(|address| address.to_string()),
        tunnel_port: node.proxy.map(|proxy| proxy.tunnel_port),
    }
}

fn capacity_of(capacity: &Capacity) -> wire::Capacity {
    wire::Capacity {
        cores: capacity.cores,
        memory_bytes: capacity.memory_bytes,
        kernel: capacity.kernel.clone(),
        landlock_abi: capacity.landlock_abi,
        cgroup: capacity.cgroup.word().to_owned(),
        cgroup_controllers: capacity.cgroup_controllers.clone(),
        is_root: capacity.is_root,
    }
}

fn drain_of(drain: &DrainView) -> wire::Drain {
    let left = drain
        .left
        .iter()
        .map(|left| Left { instance: format!("{}-{}", left.service, left.index), reason: left.why.clone() });
    wire::Drain {
        state: drain.word().into(),
        since: drain.since.to_string(),
        asked_at: drain.asked_at.clone(),
        left: left.collect(),
    }
}
