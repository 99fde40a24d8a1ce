//! openraft's state machine storage: the applied state and its snapshots. Shell.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use futures::{Stream, TryStreamExt};
use openraft::EntryPayload;
use openraft::alias::SnapshotMetaOf;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft_rt::watch::{Watch, WatchSender};
use parking_lot::{Mutex, MutexGuard};
use redb::Database;

use super::rows::{self, Write};
use super::writer::WriteQueue;
use crate::command::Reply;
use crate::machine::{Frozen, Machine};
use crate::raft::ordered::{self, OrderedWatch};
use crate::raft::types::{LogId, Snapshot, SnapshotMeta, StoredMembership, TypeConfig};

/// The state after all applied entries.
#[derive(Default)]
pub struct Applied {
    pub machine: Machine,
    /// The last applied entry.
    pub last: Option<LogId>,
    /// The last committed set of voters.
    pub membership: StoredMembership,
}

/// This node's state machine and its snapshots.
#[derive(Clone)]
pub struct MachineStore {
    applied: Arc<Mutex<Applied>>,
    /// The index of the last applied entry.
    news: ordered::Sender<u64>,
    path: PathBuf,
    database: Arc<Database>,
    queue: WriteQueue,
}

impl MachineStore {
    pub(super) fn new(
        snapshot: Option<(SnapshotMeta, Machine)>,
        path: &Path,
        database: Arc<Database>,
        queue: WriteQueue,
    ) -> Self {
        let applied = snapshot.map_or_else(Applied::default, |(covers, machine)| Applied {
            machine,
            last: covers.last_log_id,
            membership: covers.last_membership,
        });
        let (news, _) = OrderedWatch::channel(applied.machine.applied());
        Self { applied: Arc::new(Mutex::new(applied)), news, path: path.to_owned(), database, queue }
    }

    /// Changes whenever entries were applied.
    pub fn news(&self) -> ordered::Receiver<u64> {
        self.news.subscribe()
    }

    fn announce(&self, applied: u64) {
        self.news.send_if_modified(|index| {
            *index = applied;
            true
        });
    }

    pub fn applied(&self) -> MutexGuard<'_, Applied> {
        self.applied.lock()
    }
}

impl RaftStateMachine<TypeConfig> for MachineStore {
    type SnapshotData = Bytes;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let applied = self.applied();
        Ok((applied.last, applied.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + Send,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let reply = {
                let mut applied = self.applied();
                let reply = match entry.payload {
                    EntryPayload::Blank => Reply::Done,
                    EntryPayload::Normal(stamped) => applied.machine.apply(entry.log_id.index, &stamped),
                    EntryPayload::Membership(membership) => {
                        applied.membership = StoredMembership::new(Some(entry.log_id), membership);
                        Reply::Done
                    }
                };
                applied.last = Some(entry.log_id);
                reply
            };
            if let Some(responder) = responder {
                responder.send(reply);
            }
        }
        self.announce(self.applied().machine.applied());
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        let applied = self.applied();
        let meta = SnapshotMeta { last_log_id: applied.last, last_membership: applied.membership.clone() };
        Builder { meta, machine: applied.machine.freeze(), queue: self.queue.clone() }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMetaOf<TypeConfig>, snapshot: Bytes) -> Result<(), io::Error> {
        // A leader's snapshot was validated on arrival (`raft::serve`), so a peer cannot make this fail.
        let machine = Machine::decode(&snapshot).map_err(|error| io::Error::other(error.to_string()))?;
        self.queue.write_through(vec![Write::Snapshot(meta.clone(), snapshot)]).await?;
        let applied = machine.applied();
        *self.applied() = Applied { machine, last: meta.last_log_id, membership: meta.last_membership.clone() };
        self.announce(applied);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        let found = rows::read_snapshot(&self.database);
        let found = found.map_err(|cause| io::Error::other(format!("{}: {cause}", self.path.display())))?;
        Ok(found.map(|(meta, snapshot)| Snapshot { meta, snapshot }))
    }
}

/// Builds a snapshot while the state machine continues.
pub struct Builder {
    meta: SnapshotMeta,
    machine: Frozen,
    queue: WriteQueue,
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = Bytes;

    /// The snapshot is on disk when this returns, because openraft purges the log next.
    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        let meta = self.meta.clone();
        let snapshot = Bytes::from(self.machine.encode());
        self.queue.write_through(vec![Write::Snapshot(meta.clone(), snapshot.clone())]).await?;
        Ok(Snapshot { meta, snapshot })
    }
}
