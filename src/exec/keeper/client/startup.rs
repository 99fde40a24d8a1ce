//! Finds the keepers that have outlived their node, to connect to them or to end them. Shell.
//!
//! If none has this version, a new keeper takes the free directory with the lowest number.

use std::path::{self, Path, PathBuf};
use std::sync::Arc;

use narun_core::plan::Kept;
use narun_secrets::vault::Vault;

use super::connection::Connection;
use super::handover;
use super::place::{ClientError, Place};
use super::retiring::Retiring;
use crate::keeper::dir::{KEEPERS_MAX, KeeperDir};
use crate::keeper::{KeeperError, terminate};

/// The keepers of a data directory.
pub(super) struct Keepers {
    pub(super) current: Connection,
    pub(super) retiring: Vec<Retiring>,
    /// The runs of all keepers.
    pub(super) kept: Vec<Kept>,
}

/// Asks the keepers of a node that does not run to stop their instances and exit. A keeper that hangs is killed with
/// its instances, as it would be by its node.
pub async fn end_keepers(data_dir: &Path) -> Result<(), ClientError> {
    for dir in KeeperDir::all(data_dir).into_iter().filter(KeeperDir::lives) {
        // Only starting a keeper needs the program.
        let place = Place { data_dir: data_dir.to_owned(), dir, exe: PathBuf::new() };
        // A keeper that refuses the handshake still obeys the signal.
        if let Ok(None) = place.find().await {
            place.sweep().await?;
        }
    }
    terminate(data_dir).map_err(|cause| ClientError::Connect { path: data_dir.to_owned(), cause })
}

pub(super) async fn connect_or_start(data_dir: &Path, exe: &Path, vault: &Arc<Vault>) -> Result<Keepers, ClientError> {
    // A keeper resolves the paths in a plan from `/`.
    let data_dir = path::absolute(data_dir).map_err(|cause| KeeperError::DataDir { path: data_dir.into(), cause })?;
    let place_of = |dir| Place { data_dir: data_dir.clone(), dir, exe: exe.to_owned() };
    let (mut current, mut others, mut vacant) = (None, Vec::new(), Vec::new());
    for place in KeeperDir::all(&data_dir).into_iter().map(place_of) {
        match place.find().await? {
            Some(connected) if connected.is_current() && current.is_none() => current = Some((place, connected)),
            // Its directory is reused, so a host whose instances have stopped returns to keeper 0.
            Some(connected) if connected.kept.is_empty() => place.stop_empty(connected).await?,
            Some(connected) => others.push((place, connected)),
            None => vacant.push(place),
        }
    }
    let (place, connected) = match current {
        Some(current) => current,
        None => {
            let mut dirs = (0..KEEPERS_MAX).map(|number| KeeperDir::new(&data_dir, number));
            let free = dirs.find(|dir| others.iter().all(|(other, _)| other.dir != *dir));
            let place = place_of(free.ok_or(ClientError::TooMany)?);
            let connected = place.connect_or_start().await?;
            (place, connected)
        }
    };
    // Instances left by a dead keeper must be gone before the engine restarts them. A new keeper sweeps its own place.
    for vacant in vacant.iter().filter(|vacant| vacant.dir != place.dir) {
        vacant.sweep().await?;
    }
    let (current, mut kept) = Connection::new(place, connected, vault.clone());
    let mut retiring = Vec::new();
    for (place, mut connected) in others {
        let (protocol, runs) = (connected.version, connected.kept.len());
        tracing::info!(protocol, runs, "a keeper of another version keeps its instances until they exit");
        let sockets = handover::take_sockets(&place, &mut connected).await?;
        let (keeper, held) = Retiring::new(place, connected, sockets, vault.clone());
        retiring.push(keeper);
        kept.extend(held);
    }
    Ok(Keepers { current, retiring, kept })
}
