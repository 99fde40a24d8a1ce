//! Checks whether the ledger is still alive: before `ledger recover`, and again before the recovered ledger fires.
//! Wiring.
//!
//! Two ledgers would fire every slot twice. `narun ledger recover` is for a lost majority, but users may be wrong about
//! the loss, or the majority may come back. So the node's previous ledger is kept until the node starts with the
//! recovered one, and is put back if a reachable member leads a ledger by then.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep};

use narun_core::ids::{NodeKey, NodeName};
use narun_core::layout::Layout;
use narun_core::platform::Platform;
use narun_crdt::admission::Peer;
use narun_engine::{Engine, EngineConfig, Stored};
use narun_gossip::transport::Transport;
use narun_identity::Identity;
use narun_ledger::question::LedgerStatus;
use narun_ledger::raft::network::Broken;
use narun_ledger::raft::status_of;
use narun_ledger::raft::streams::Streams;

use crate::clock::SystemClock;
use crate::host;
use crate::shells::Clock;
use crate::store::Store;

/// How long a member may take to respond. It may have to be dialled at several addresses.
const ANSWER_WITHIN: Duration = Duration::from_secs(4);

/// The pause before retrying an unreachable member.
const ASK_AGAIN: Duration = Duration::from_millis(100);

/// What other members report about the ledger.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Sight {
    /// The leader, if there is one.
    pub leader: Option<String>,
    /// The members that did not respond.
    pub silent: Vec<String>,
}

/// Queries the members known to the stopped node in `data_dir`. Read errors are left for the node's start to report.
pub async fn look(data_dir: &Path) -> Sight {
    let layout = Layout::new(data_dir);
    let Ok(identity) = Identity::load_or_create(&layout.identity()) else { return Sight::default() };
    match Store::open(&layout.database()).and_then(|store| store.read()) {
        Ok(stored) => ask(&identity, &stored).await,
        Err(_) => Sight::default(),
    }
}

async fn ask(identity: &Identity, stored: &Stored) -> Sight {
    let members = members(identity, stored).unwrap_or_default();
    let Ok(transport) = Transport::outward(identity).await else { return Sight::default() };
    transport.set_members(members.iter().map(|(_, peer)| peer.clone()).collect());
    let wire = Arc::new(Streams::new(transport.clone()));
    let asked = members.iter().map(|(_, peer)| patiently(&wire, peer.key));
    let answers = join_all(asked).await;
    transport.stop().await;
    let mut sight = Sight::default();
    for ((name, _), answer) in members.iter().zip(answers) {
        match answer {
            Ok(Some(standing)) => {
                let leader = standing.leader.filter(|leader| *leader != identity.key());
                let known = leader.map(|leader| members.iter().find(|(_, peer)| peer.key == leader));
                let told = known.map(|known| known.map_or(name, |(leader, _)| leader).to_string());
                sight.leader = sight.leader.or(told);
            }
            Ok(None) => {}
            Err(_) => sight.silent.push(name.to_string()),
        }
    }
    sight
}

/// Retries until the member responds, because requests fail immediately until a connection is established.
async fn patiently(wire: &Streams, member: NodeKey) -> Result<Option<LedgerStatus>, Broken> {
    let deadline = Instant::now() + ANSWER_WITHIN;
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        let answer = status_of(wire, member, left).await;
        if answer.is_ok() || Instant::now() + ASK_AGAIN >= deadline {
            return answer;
        }
        sleep(ASK_AGAIN).await;
    }
}

/// The other members and their addresses, as the node last knew them.
fn members(identity: &Identity, stored: &Stored) -> Option<Vec<(NodeName, Peer)>> {
    let (founding, welcome) = EngineConfig::read_cluster(stored).ok()??;
    let config = EngineConfig {
        signatures: Arc::new(identity.clone()),
        name: founding.name.clone(),
        founding,
        welcome,
        addresses: Vec::new(),
        platform: Platform::new("linux", "amd64"),
        labels: Default::default(),
        capacity: host::capacity(),
        host_zones: None,
        data_dir: PathBuf::new(),
        recipient: String::new(),
        user: String::new(),
        slots: 0,
        store_max: None,
        http: None,
        proxy: Default::default(),
        members_max: usize::MAX,
        refuses_root: false,
        token_users: Default::default(),
        omits_watchdog_pid: false,
    };
    Some(Engine::restore(stored, config, 0, SystemClock.now()).ok()?.others())
}

/// Saves a copy of the node's ledger before it is recovered.
pub fn keep(data_dir: &Path) -> io::Result<()> {
    let layout = Layout::new(data_dir);
    let folder = layout.before_recovery();
    if folder.exists() || !layout.ledger().exists() {
        // An earlier recovery was never started, so keep its copy.
        return Ok(());
    }
    let unfinished = folder.with_extension("tmp");
    drop(fs::remove_dir_all(&unfinished));
    fs::create_dir(&unfinished)?;
    for file in parts(layout.root())? {
        let copy = unfinished.join(file.file_name().expect("files in a folder have names"));
        fs::copy(&file, &copy)?;
        fs::File::open(copy)?.sync_all()?;
    }
    fs::rename(unfinished, folder)?;
    fs::File::open(layout.root())?.sync_all()
}

/// Undoes a recovery if another ledger is alive. Called before the node's ledger is opened.
pub async fn settle_recovery(layout: &Layout, identity: &Identity, stored: &Stored) -> io::Result<()> {
    let folder = layout.before_recovery();
    if !folder.exists() {
        return Ok(());
    }
    if let Some(leader) = ask(identity, stored).await.leader {
        for file in parts(layout.root())? {
            fs::remove_file(file)?;
        }
        for file in parts(&folder)? {
            fs::rename(&file, layout.root().join(file.file_name().expect("files in a folder have names")))?;
        }
        fs::File::open(layout.root())?.sync_all()?;
        tracing::warn!(%leader, "the original ledger is still alive: undid the recovery on this node and rejoined that ledger");
    }
    fs::remove_dir_all(folder)
}

/// The files of the ledger's database.
fn parts(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let mut parts = Vec::new();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_file() && path.file_stem().is_some_and(|stem| stem == "ledger") {
            parts.push(path);
        }
    }
    Ok(parts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_node_had_is_kept_once() {
        let dir = tempfile::tempdir().unwrap();
        keep(dir.path()).unwrap();
        let layout = Layout::new(dir.path());
        assert!(!layout.before_recovery().exists(), "it had nothing");
        fs::write(layout.ledger(), b"first").unwrap();
        keep(dir.path()).unwrap();
        fs::write(layout.ledger(), b"recovered").unwrap();
        keep(dir.path()).unwrap();
        assert_eq!(fs::read(layout.before_recovery().join("ledger.redb")).unwrap(), b"first");
    }
}
