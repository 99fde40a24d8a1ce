//! Creates a new ledger group from a stopped node's data. Wiring, over `ledger::raft::store::recover`.

use std::path::{Path, PathBuf};

use narun_core::ids::NodeKey;
use narun_core::layout::Layout;
use narun_database::StoreError;
use narun_identity::{Identity, IdentityError};
use narun_ledger::raft::store::recover::{self, Remains};
use narun_ledger::raft::store::{Origin, Store as LedgerStore};
use narun_sys::clock;

use crate::copy_detection::Places;
use crate::lock::{DataDirLock, LockError};
use crate::store::Store;

/// Why a ledger cannot be recovered. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    #[error("no node found in {0}")]
    NoNode(PathBuf),
    /// The node is running.
    #[error(transparent)]
    Lock(#[from] LockError),
    /// The node's key cannot be read.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// A database cannot be used.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// A stopped node, locked so that it cannot be started during the recovery.
pub struct Recovery {
    layout: Layout,
    own: NodeKey,
    _lock: DataDirLock,
}

impl Recovery {
    /// Locks the node in a data directory.
    pub fn of(data_dir: &Path) -> Result<Self, RecoveryError> {
        let layout = Layout::new(data_dir);
        if !layout.identity().exists() {
            return Err(RecoveryError::NoNode(data_dir.to_owned()));
        }
        let lock = DataDirLock::take_over(&layout)?;
        let own = Identity::load_or_create(&layout.identity())?.key();
        Ok(Self { layout, own, _lock: lock })
    }

    /// The node's key.
    pub fn own(&self) -> NodeKey {
        self.own
    }

    /// What the node has of the ledger, or `None` if it never voted.
    pub fn remains(&self) -> Result<Option<Remains>, RecoveryError> {
        Ok(recover::remains(&self.layout.ledger())?)
    }

    /// Makes the node the only voter of a new group.
    pub fn carry_out(&self) -> Result<(), RecoveryError> {
        let store = Store::open(&self.layout.database())?;
        // A copy lacks what was decided after it was made, so its unfinished work may have run.
        if Places::of(&self.layout).replaced(&store.read()?).is_some() {
            LedgerStore::open_of(&self.layout.ledger(), Origin::Copy)?.rolled_back()?;
        }
        recover::recover(&self.layout.ledger(), self.own, clock::now())?;
        // If the directory is a copy, accept it as the original from now on.
        Ok(store.write(&[Places::of(&self.layout).row()])?)
    }
}
