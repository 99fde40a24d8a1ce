//! Opens, starts and, if necessary, founds this node's ledger. Wiring.

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use narun_core::ids::NodeKey;
use narun_core::layout::Layout;
use narun_database::FreeSpace;
use narun_engine::Stored;
use narun_engine::effect::{Change, Table};
use narun_ledger::raft::network::Wire;
use narun_ledger::raft::store::{Origin, Store as LedgerStore};
use narun_ledger::raft::{Ledger, Running, Settings, Stopped};
use narun_node::clock::SystemClock;
use narun_node::copy_detection::Places;
use narun_node::shells::Clock;
use narun_node::store::Store;

use crate::wind_down::WIND_DOWN;
use crate::{RunError, random};

/// The polling interval while waiting for the writer thread, which exits within about a millisecond.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The row that records that this node has had a ledger database.
const LEDGER: &[u8] = b"ledger";

/// Opens the ledger database. Fails if the database has disappeared, because the node would have forgotten its vote. If
/// the data directory is a copy, the ledger is marked as rolled back before any node can request a vote.
pub(crate) fn open(layout: &Layout, store: &Store, stored: &Stored) -> Result<LedgerStore, RunError> {
    let path = layout.ledger();
    let has_had = stored.contains_key(&(Table::Meta, LEDGER.to_vec()));
    if has_had && !path.exists() {
        return Err(RunError::LedgerGone(path));
    }
    let replaced = Places::of(layout).replaced(stored);
    let origin = if replaced.is_some() { Origin::Copy } else { Origin::Own };
    let mut opened = LedgerStore::open_of(&path, origin)?;
    if let Some(file) = replaced {
        tracing::warn!(
            "{} is a copy of the file that this node wrote: the data directory was restored or moved, and may lack the node's latest changes",
            layout.root().join(file).display()
        );
        opened.rolled_back()?;
    }
    let has_one = Change { table: Table::Meta, key: LEDGER.to_vec(), value: Some(vec![1]) };
    store.write(&[has_one, Places::of(layout).row()])?;
    Ok(opened)
}

/// The running ledger.
pub(crate) struct Agreement {
    ledger: Ledger,
    running: Running,
    writer: JoinHandle<()>,
    space: FreeSpace,
}

impl Agreement {
    /// Starts the ledger. The cluster's founder also founds the ledger if it does not exist yet.
    pub(crate) async fn start(
        me: NodeKey,
        store: LedgerStore,
        wire: Arc<dyn Wire>,
        founds: bool,
    ) -> Result<Self, RunError> {
        let space = store.space();
        let (log, machines, writer) = store.run();
        let settings = Settings::new(me, u64::from_le_bytes(random()?));
        let clock = Arc::new(|| SystemClock.now());
        let (ledger, running) = Ledger::start(settings, (log, machines), wire, clock).await?;
        if founds && let Err(cause) = ledger.found().await {
            tracing::debug!(%cause, "the ledger is already founded");
        }
        Ok(Self { ledger, running, writer, space })
    }

    pub(crate) fn ledger(&self) -> Ledger {
        self.ledger.clone()
    }

    /// Reports whether the database is waiting for free disk space.
    pub(crate) fn space(&self) -> FreeSpace {
        self.space.clone()
    }

    /// Waits until the ledger fails.
    pub(crate) async fn ended(&mut self) -> Stopped {
        match self.running.ended().await {
            Err(stopped) => stopped,
            Ok(()) => Stopped("it stopped unexpectedly".to_owned()),
        }
    }

    /// Stops the ledger. Everything that was acknowledged is on disk.
    pub(crate) async fn stop(self) {
        self.space.give_up();
        self.running.stop().await;
        drop(self.ledger);
        // The writer thread closes the database when its last sender is dropped, which a pending response may still
        // hold.
        let closed = async {
            while !self.writer.is_finished() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        if tokio::time::timeout(WIND_DOWN, closed).await.is_err() {
            tracing::debug!("the ledger's database was left open");
        }
    }
}
