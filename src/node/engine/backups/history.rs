//! Writes the document with a target's backups and its last run. Pure.

use narun_core::ids::TargetName;
use narun_core::refusal::Refusal;
use narun_crdt::catalog::DocKey;
use narun_crdt::certificate::one_line;
use narun_crdt::snapshot::SnapshotId;
use narun_crdt::target::{Backup, History, RunState};

use crate::ClusterState;
use crate::out::Out;

pub(crate) fn record_backup(
    cluster: &ClusterState,
    name: &TargetName,
    run: Option<(SnapshotId, RunState)>,
    backups: Option<Vec<Backup>>,
    out: &mut Out,
) -> Result<(), Refusal> {
    let mut history = cluster.backup_target(name)?.history.clone();
    history.backups = backups.unwrap_or(history.backups);
    // A later run may have replaced the one that reports.
    if let Some((last, (_, state))) = history.last.as_mut().zip(run).filter(|(last, (id, _))| last.id == *id) {
        last.state = match state {
            RunState::Failed(error) => RunState::Failed(one_line(&error)),
            state => state,
        };
    }
    write_backups(name, history, out);
    Ok(())
}

pub(crate) fn write_backups(name: &TargetName, history: History, out: &mut Out) {
    let (key, body) = (DocKey::backups(name), minicbor::to_vec(history).expect("encoding into memory cannot fail"));
    out.put_document(&key, body);
}
