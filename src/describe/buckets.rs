//! The keys and the content of a backup target, which the CLI also reads without a node. Pure.

use narun_client::wire::Hidden;
use narun_client::wire::targets::{ClusterBackup, StoredSnapshot};
use narun_core::refusal::Refusal;
use narun_crdt::snapshot::{Snapshot, volume_of};
use narun_crdt::target::{Backup, SERIES};
use narun_snapshots::bucket::{Credentials, Label};

/// The length limit of a key or passphrase, in bytes.
pub const KEY_LEN_MAX: usize = 1_024;

/// Checks the keys of an S3 account. They become part of a header.
pub fn credentials(access_key: &Hidden, secret_key: &Hidden) -> Result<Credentials, Refusal> {
    let checked = |what: &str, key: &Hidden| match key.expose().trim() {
        key if (1..=KEY_LEN_MAX).contains(&key.len()) && key.bytes().all(|byte| (b' '..=b'~').contains(&byte)) => {
            Ok(key.to_owned().into())
        }
        _ => Err(Refusal::invalid(format!(
            "invalid {what}: expected between 1 and {KEY_LEN_MAX} printable ASCII characters"
        ))),
    };
    Ok(Credentials { access_key: checked("access key", access_key)?, secret_key: checked("secret key", secret_key)? })
}

/// Describes a snapshot in a bucket.
pub fn stored(label: &Label) -> StoredSnapshot {
    let cluster = cluster_of(label).map(str::to_owned);
    StoredSnapshot {
        id: label.id.clone(),
        taken_at: label.taken_at.to_string(),
        volume: cluster.is_none().then(|| volume_of(&label.series).to_owned()),
        node: record_of(label).map(|record| record.node_name),
        size: label.bytes,
        key: label.key_name(),
        damaged_peers: label.damaged_peers.clone(),
        origin: record_of(label).and_then(|record| Some(record.cluster?.to_string())),
        backup: backup_of(label).as_ref().map(cluster_backup),
        cluster,
    }
}

pub fn cluster_backup(backup: &Backup) -> ClusterBackup {
    ClusterBackup {
        id: backup.id.to_string(),
        taken_at: backup.at.to_string(),
        snapshots: backup.snapshots.iter().map(ToString::to_string).collect(),
        incomplete: backup.incomplete.iter().map(ToString::to_string).collect(),
        omitted_secrets: backup.omitted.clone(),
        verified_at: None,
    }
}

pub fn record_of(label: &Label) -> Option<Snapshot> {
    minicbor::decode(&label.record).ok().filter(|_| cluster_of(label).is_none())
}

pub fn backup_of(label: &Label) -> Option<Backup> {
    cluster_of(label).and_then(|_| minicbor::decode(&label.record).ok())
}

/// The backups among the labels of a series.
pub fn backups_in(labels: &[Label]) -> Vec<Backup> {
    labels.iter().filter_map(backup_of).collect()
}

fn cluster_of(label: &Label) -> Option<&str> {
    label.series.strip_prefix(SERIES)
}
