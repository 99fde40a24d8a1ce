//! The snapshots that a node takes of its volumes with `failover` when a signal stops it. Wiring.
//!
//! `narun stop` takes them itself, in order to report the outcome.

use std::time::Duration;

use futures::future::join_all;

use narun_core::ids::{NodeName, ServiceName};
use narun_crdt::snapshot::{Cause, State};
use narun_engine::input::WhichVolumes;
use narun_engine::snapshots::Take;
use narun_engine::view::View;
use narun_node::handle::NodeHandle;

/// How long a stop waits for the snapshots.
pub(crate) const TAKEN_WITHIN: Duration = Duration::from_secs(60);

/// A failure does not prevent the stop.
pub(crate) async fn take(node: &NodeHandle) {
    let view = node.view();
    let Some(name) = view.me.name.as_ref().filter(|_| view.nodes.len() > 1) else { return };
    let is_here = |service: &ServiceName| view.instances.iter().any(|it| it.service == *service && it.node == *name);
    let services = view.services.iter().filter(|it| it.current.spec.failover.is_some() && is_here(&it.name));
    join_all(services.map(async |service| {
        let taken = tokio::time::timeout(TAKEN_WITHIN, snapshot(node, &service.name, name)).await;
        if let Err(error) = taken.unwrap_or_else(|_| Err("it takes too long".to_owned())) {
            tracing::warn!(service = %service.name, error, "cannot take a last snapshot; a failover uses an earlier one");
        }
    }))
    .await;
}

async fn snapshot(node: &NodeHandle, service: &ServiceName, name: &NodeName) -> Result<(), String> {
    let which =
        WhichVolumes { service: service.clone(), index: None, name: None, node: Some(name.clone()), unused: false };
    let take = Take { which, to: Vec::new(), consistency: None, is_full: false, cause: Cause::Request };
    for ordered in node.take_snapshots(take).await.map_err(|refusal| refusal.message)? {
        let ended = |view: &View| view.snapshots.state(ordered.id).filter(|state| !state.is_open()).cloned();
        if let Some(State::Failed(error)) = node.when(ended).await {
            return Err(error);
        }
    }
    Ok(())
}
