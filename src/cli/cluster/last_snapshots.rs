//! The snapshots that `narun stop` takes of the volumes that may fail over while the node is away. Wiring.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;

use narun_client::Client;
use narun_client::wire::snapshots::NewSnapshots;
use narun_client::wire::states::VolumeState;
use narun_spec::ServiceSpec;

use crate::console::failure::Failure;
use crate::console::output::note;
use crate::snapshots::wait_for;

/// How long a stop waits for a snapshot.
const TAKEN_WITHIN: Duration = Duration::from_secs(60);

/// A failure does not prevent the stop.
pub(super) async fn take(client: &Client, node: &str) {
    let volumes = client.volumes().await.unwrap_or_default();
    let is_here =
        |name: &str| volumes.iter().any(|it| it.service == name && it.node == node && it.state == VolumeState::Used);
    let services = if volumes.is_empty() { Vec::new() } else { client.services().await.unwrap_or_default() };
    let failovers = services.iter().filter(|it| is_here(&it.service)).filter_map(|it| {
        Some((it.service.as_str(), ServiceSpec::from_yaml(&it.revision.spec).ok()?.failover?.after_seconds))
    });
    let failovers: BTreeMap<&str, u64> = failovers.collect();
    join_all(failovers.into_iter().map(async |(service, seconds)| {
        note(format!("taking a last snapshot of `{service}`"));
        let lost = match tokio::time::timeout(TAKEN_WITHIN, snapshot(client, service, node)).await {
            Ok(Ok(())) => "that snapshot".to_owned(),
            Ok(Err(failure)) => format!("an earlier snapshot, because this one has failed: {}", failure.message()),
            Err(_) => format!("an earlier snapshot, because this one takes over {} s", TAKEN_WITHIN.as_secs()),
        };
        note(format!("warning: after {seconds} s, `{service}` fails over without the writes since {lost}"));
        note(format!("hint: `narun volume move {service}-0` before a stop loses nothing"));
    }))
    .await;
}

async fn snapshot(client: &Client, service: &str, node: &str) -> Result<(), Failure> {
    let new = NewSnapshots { node: Some(node.to_owned()), ..NewSnapshots::default() };
    for attempt in client.take_snapshots(service, &new).await? {
        wait_for(client, service, &attempt).await?.map_err(Failure::failed)?;
    }
    Ok(())
}
