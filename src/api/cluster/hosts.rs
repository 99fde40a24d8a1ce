//! The current usage of the members' hosts, and the nodes that have departed. Wiring.

use axum::Json;

use narun_client::wire::operations::{self as wire, DepartedNode, Host, HostMinute, HostsWanted};
use narun_core::ids::NodeName;
use narun_core::shell_error::ShellError;
use narun_core::time::Wall;
use narun_engine::cluster::departed::Departed;
use narun_node::usage::host::{HostSample, HostUsage};

use crate::names::{departed, member};
use crate::server::error::{ApiError, Params};
use crate::state::{ApiState, State};

/// `GET /v1/hosts`: queries the nodes now
pub(crate) async fn list(
    State(state): State<ApiState>,
    Params(asked): Params<HostsWanted>,
) -> Result<Json<Vec<Host>>, ApiError> {
    let only = asked.node.map(|node| member(&state, &node)).transpose()?;
    let host = |(node, found): (NodeName, Result<HostUsage, ShellError>)| match found {
        Ok(usage) => Host { node: node.to_string(), usage: Some(usage_of(usage)), error: None },
        Err(error) => Host { node: node.to_string(), usage: None, error: Some(error.to_string()) },
    };
    Ok(Json(state.usage.hosts(only, asked.past).await.into_iter().map(host).collect()))
}

/// `GET /v1/departed-nodes`
pub(crate) async fn list_departed(State(state): State<ApiState>) -> Json<Vec<DepartedNode>> {
    let told = |Departed { key, name, at, removed_by }: &Departed| DepartedNode {
        name: name.to_string(),
        key: key.to_string(),
        status: "left".to_owned(),
        since: at.to_string(),
        removed_by: removed_by.as_ref().map(ToString::to_string),
    };
    Json(departed(&state.node.view()).into_iter().map(told).collect())
}

fn usage_of(usage: HostUsage) -> wire::HostUsage {
    let units = |hundredths: u32| f64::from(hundredths) / 100.0;
    let minute = |HostSample { minute, cpu, memory_used, load }| HostMinute {
        timestamp: Wall(minute.saturating_mul(60_000)).to_string(),
        cpu_percent: units(cpu),
        memory_used_bytes: memory_used,
        load: units(load),
    };
    wire::HostUsage {
        cpu_percent: usage.cpu.map(units),
        memory_used_bytes: usage.memory_used,
        memory_bytes: usage.memory_total,
        disk_used_bytes: usage.disk.map(|(size, available)| size.saturating_sub(available)),
        disk_bytes: usage.disk.map(|(size, _)| size),
        load: usage.load.map(units),
        past: usage.past.into_iter().map(minute).collect(),
    }
}
