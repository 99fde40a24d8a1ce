//! Finds snapshots and backups in a target. Wiring.

use narun_core::refusal::Refusal;
use narun_describe::buckets::backup_of;
use narun_node::targets::bucket;
use narun_snapshots::Bucket;
use narun_snapshots::Snapshot;
use narun_snapshots::bucket::Label;
use narun_sys::blocking;

use crate::state::ApiState;

/// Opens a target, and finds the labels with an ID: one for each volume.
pub(crate) async fn find(state: &ApiState, name: &str, id: &str) -> Result<(Bucket, Vec<Label>), Refusal> {
    let (bucket, id) = (bucket(&state.node, &state.vault, name).await?, id.to_owned());
    Ok(blocking(move || bucket.find(&id).map(|labels| (bucket, labels))).await?)
}

pub(super) async fn open_backup(state: &ApiState, name: &str, id: &str) -> Result<Snapshot, Refusal> {
    let (bucket, labels) = find(state, name, id).await?;
    let label = labels.into_iter().find(|label| backup_of(label).is_some());
    let label = label.ok_or_else(|| Refusal::invalid(format!("`{id}` is not a backup of a cluster")))?;
    Ok(blocking(move || bucket.series(&label.series).open(&label.id)).await?)
}
