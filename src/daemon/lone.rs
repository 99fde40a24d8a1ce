//! Lets a node that was started alone join another cluster, if it holds nothing. Shell.
//!
//! The node joins with a new key, because hosts that were cloned from one image share the old one. The old key and
//! databases stay in place until the node is admitted, so a join that fails changes nothing.

use std::path::Path;
use std::{fs, io};

use narun_crdt::admission::Founding;
use narun_crdt::catalog::DocKey;
use narun_crdt::doc_kind::DocKind;
use narun_engine::EngineConfig;
use narun_identity::Identity;
use narun_ledger::raft::store::{Origin, Store as LedgerStore};

use crate::RunError;
use crate::prepare::Prepared;

/// How many objects a refusal names.
const NAMED_MAX: usize = 5;

/// The key with which the member of `founding` may join another cluster. It is stored, so that the command can be
/// repeated after a lost response.
pub(crate) fn next_identity(prepared: &Prepared, founding: &Founding) -> Result<Identity, RunError> {
    let Prepared { layout, store, stored, .. } = prepared;
    let dir = layout.root().to_owned();
    let documents = EngineConfig::read_documents(stored).map_err(|error| store.damaged(error))?;
    let mut members =
        documents.iter().filter_map(|key| if let DocKind::Admission(node) = key.kind() { Some(node) } else { None });
    let has_others = members.any(|key| key != founding.founder && !documents.contains(&DocKey::removal(&key)));
    if has_others || founding.founder != prepared.identity.key() {
        return Err(RunError::AlreadyMember(dir));
    }
    let objects = documents.iter().filter(|key| !key.kind().is_about_members());
    let mut held: Vec<String> = objects.map(described).collect();
    if held.len() > NAMED_MAX {
        let more = held.split_off(NAMED_MAX).len();
        held.push(format!("{more} more objects"));
    }
    if has_volumes(&layout.volumes()).map_err(|cause| RunError::DataDir { dir: dir.clone(), cause })? {
        held.push("volumes".to_owned());
    }
    if layout.ledger().exists()
        && let Some(machine) = LedgerStore::open_of(&layout.ledger(), Origin::Copy)?.into_machine()
        && machine.queues().iter().any(|queue| queue.queued + queue.running > 0)
    {
        held.push("unfinished jobs".to_owned());
    }
    if !held.is_empty() {
        return Err(RunError::NotEmpty { dir, held: held.join(", ") });
    }
    Ok(Identity::load_or_create(&layout.next_identity())?)
}

/// An object as users know it, such as "the service `web`".
fn described(key: &DocKey) -> String {
    match String::from_utf8_lossy(key.as_bytes()).split_once('/').unwrap_or_default() {
        ("value", scoped) => format!("the setting `{}`", scoped.rsplit('/').next().unwrap_or_default()),
        (kind, name) => format!("the {kind} `{name}`"),
    }
}

/// Whether there is a volume, even a deleted one that can still be restored. Each is two levels below `volumes`.
fn has_volumes(volumes: &Path) -> io::Result<bool> {
    if !volumes.try_exists()? {
        return Ok(false);
    }
    for entry in fs::read_dir(volumes)? {
        let path = entry?.path();
        if path.is_dir() && fs::read_dir(path)?.next().is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}
