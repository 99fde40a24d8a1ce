//! openraft's test suite for storage, on each backend of the store.

use std::path::Path;
use std::time::Duration;

use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use redb::backends::InMemoryBackend;

use super::{Log, MachineStore, Store, WriterTask};
use crate::raft::types::TypeConfig;

/// A file with a writer thread.
struct OnFile;

impl StoreBuilder<TypeConfig, Log, MachineStore, tempfile::TempDir> for OnFile {
    async fn build(&self) -> Result<(tempfile::TempDir, Log, MachineStore), StorageError<TypeConfig>> {
        let dir = tempfile::tempdir().unwrap();
        let (log, machines, _thread) = Store::open(&dir.path().join("ledger.redb")).unwrap().run();
        Ok((dir, log, machines))
    }
}

/// In-memory storage with a slow writer task.
struct InMemory;

impl StoreBuilder<TypeConfig, Log, MachineStore, WriterTask> for InMemory {
    async fn build(&self) -> Result<(WriterTask, Log, MachineStore), StorageError<TypeConfig>> {
        let store = Store::open_on(InMemoryBackend::new(), Path::new("memory")).unwrap();
        let (log, machines, writer) = store.run_in_task(Box::new(|| Duration::from_millis(2)));
        Ok((writer, log, machines))
    }
}

#[tokio::test]
async fn a_file_is_what_openraft_asks_for() {
    Suite::test_all(OnFile).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn memory_in_simulated_time_is_what_openraft_asks_for() {
    Suite::test_all(InMemory).await.unwrap();
}
