//! A host's disk. Batches become durable in order, after a delay; a crash loses a suffix of the unsynced batches.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use rand::RngExt;
use tokio::time::Instant;

use narun_engine::Stored;
use narun_engine::effect::{Change, Committed, Table};
use narun_node::shells::{Disk, DiskError};

use crate::node_process::{Fuse, NodeProcess};
use crate::random::{self, Stream};
use crate::trace::Trace;

/// The limit on unsynced batches. A batch costs at most one sync and the engine submits one per turn, so a longer queue
/// means that the engine writes faster than any disk can.
const UNSYNCED_MAX: usize = 2_048;

/// The contents of one host's disk. They survive process exits and power loss.
pub(crate) struct Platter {
    rows: Stored,
    unsynced: VecDeque<Batch>,
    stream: Stream,
    speed: Speed,
    fails: bool,
}

/// How long a sync takes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Speed {
    /// 1 to 10 ms.
    Ordinary,
    /// 0.1 to 3 s, as on a failing or shared disk.
    Slow,
}

struct Batch {
    changes: Vec<Change>,
    due: Instant,
}

impl Platter {
    /// An empty disk.
    pub(crate) fn new(stream: Stream) -> Arc<Mutex<Self>> {
        let (rows, unsynced) = (Stored::new(), VecDeque::new());
        Arc::new(Mutex::new(Self { rows, unsynced, stream, speed: Speed::Ordinary, fails: false }))
    }

    /// Writes rows immediately and durably, as the binary does before a node's first start.
    pub(crate) fn install(&mut self, changes: Vec<Change>) {
        self.apply(changes);
    }

    /// Simulates a process or host crash. Batches that were due survive, as does a random prefix of the others, unless
    /// `fuse` determines the outcome.
    pub(crate) fn crash(&mut self, fuse: Option<Fuse>) {
        let now = Instant::now();
        let due = self.unsynced.iter().take_while(|batch| batch.due <= now).count();
        let kept = match fuse {
            Some(Fuse::NextCommit { survives: true } | Fuse::NextConfirmation) => self.unsynced.len(),
            Some(Fuse::NextCommit { survives: false }) => self.unsynced.len().saturating_sub(1),
            _ => self.stream.random_range(due..=self.unsynced.len()),
        };
        for batch in self.unsynced.drain(..).take(kept).collect::<Vec<_>>() {
            self.apply(batch.changes);
        }
        self.fails = false;
    }

    /// Rolls the disk back to `rows`.
    pub(crate) fn put_back(&mut self, rows: Stored) {
        self.unsynced.clear();
        self.rows = rows;
    }

    /// The durable rows.
    pub(crate) fn rows(&self) -> Stored {
        self.rows.clone()
    }

    /// Like [`Platter::rows`], without a copy.
    pub(crate) fn stored(&self) -> &Stored {
        &self.rows
    }

    /// The durable rows of one table.
    pub(crate) fn table(&self, table: Table) -> BTreeMap<Vec<u8>, Vec<u8>> {
        let rows = self.rows.iter().filter(|((of, _), _)| *of == table);
        rows.map(|((_, key), row)| (key.clone(), row.clone())).collect()
    }

    /// Clears all injected faults.
    pub(crate) fn repair(&mut self) {
        self.speed = Speed::Ordinary;
        self.fails = false;
    }

    pub(crate) fn set_speed(&mut self, speed: Speed) {
        self.speed = speed;
    }

    pub(crate) fn speed(&self) -> Speed {
        self.speed
    }

    /// Makes the next sync fail.
    pub(crate) fn fail_next(&mut self) {
        self.fails = true;
    }

    fn apply(&mut self, changes: Vec<Change>) {
        for Change { table, key, value } in changes {
            match value {
                Some(value) => self.rows.insert((table, key), value),
                None => self.rows.remove(&(table, key)),
            };
        }
    }

    /// Queues a batch, which becomes durable after all earlier batches.
    fn push(&mut self, changes: Vec<Change>) {
        let span = match self.speed {
            Speed::Ordinary => random::millis(&mut self.stream, 1, 10),
            Speed::Slow => random::millis(&mut self.stream, 100, 3_000),
        };
        // Group commit: batches that arrive during a sync share the next sync.
        let mut syncs = self.unsynced.iter().map(|batch| batch.due).filter(|due| *due > Instant::now());
        let running = syncs.next().unwrap_or_else(Instant::now);
        let due = syncs.find(|due| *due > running).unwrap_or(running + span);
        self.unsynced.push_back(Batch { changes, due });
    }
}

/// A node process's handle to its disk.
pub(crate) struct SimDisk {
    pub(crate) platter: Arc<Mutex<Platter>>,
    pub(crate) life: Arc<NodeProcess>,
    /// The host name, for the trace.
    pub(crate) host: String,
    pub(crate) trace: Trace,
}

impl SimDisk {
    fn lock(&self) -> MutexGuard<'_, Platter> {
        self.platter.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

impl Disk for SimDisk {
    fn commit(&mut self, changes: Vec<Change>) {
        if !self.life.acts() {
            return;
        }
        let mut bytes = Vec::new();
        for Change { table, key, value } in &changes {
            bytes.extend_from_slice(table.name().as_bytes());
            bytes.extend_from_slice(key);
            bytes.extend_from_slice(value.as_deref().unwrap_or(b"-"));
        }
        self.trace.record(&self.host, &format!("commit {}", changes.len()), &bytes);
        let waiting = {
            let mut platter = self.lock();
            platter.push(changes);
            platter.unsynced.len()
        };
        if waiting > UNSYNCED_MAX {
            self.trace.violated("bounded", &format!("{waiting} batches wait for the disk of {}", self.host));
        }
        if matches!(self.life.fuse(), Some(Fuse::NextCommit { .. })) {
            self.life.end();
        }
    }

    async fn confirmed(&mut self) -> Result<Committed, DiskError> {
        let due = self.lock().unsynced.front().map(|batch| batch.due);
        match due {
            Some(due) => tokio::time::sleep_until(due).await,
            None => std::future::pending().await,
        }
        if self.life.fuse() == Some(Fuse::NextConfirmation) {
            self.life.end();
        }
        if !self.life.acts() {
            return std::future::pending().await;
        }
        let mut platter = self.lock();
        if platter.fails {
            return Err(DiskError(format!("no space left on the disk of {}", self.host)));
        }
        let batch = platter.unsynced.pop_front().expect("only this disk takes batches away");
        platter.apply(batch.changes);
        drop(platter);
        self.trace.record(&self.host, "confirmed", &[]);
        Ok(Committed::after_sync())
    }
}

mod tests {
    use super::*;

    fn row(key: u8, value: Option<u8>) -> Change {
        Change { table: Table::Meta, key: vec![key], value: value.map(|value| vec![value]) }
    }

    fn disk(seed: u64) -> SimDisk {
        let platter = Platter::new(random::stream(seed, "disk"));
        SimDisk { platter, life: NodeProcess::new(), host: "n0".into(), trace: Trace::new() }
    }

    fn keys(stored: &Stored) -> Vec<u8> {
        stored.keys().map(|(_, key)| key[0]).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn what_was_confirmed_survives_every_crash_and_of_the_rest_only_a_prefix() {
        let mut survivors = std::collections::BTreeSet::new();
        for seed in 0..50 {
            let mut disk = disk(seed);
            disk.commit(vec![row(0, Some(1))]);
            disk.confirmed().await.unwrap();
            for key in 1..5 {
                disk.commit(vec![row(key, Some(1))]);
            }
            disk.lock().crash(None);
            let keys = keys(&disk.lock().rows());
            assert_eq!(keys, (0..keys.len() as u8).collect::<Vec<_>>(), "seed {seed}");
            assert!(!keys.is_empty());
            survivors.insert(keys.len());
        }
        assert!(survivors.len() > 2, "crashes lose tails of different lengths: {survivors:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_batch_is_confirmed_once_and_a_cancelled_wait_loses_nothing() {
        let mut disk = disk(1);
        disk.commit(vec![row(1, Some(1))]);
        disk.commit(vec![row(1, None), row(2, Some(2))]);
        let short = Duration::from_micros(10);
        assert!(tokio::time::timeout(short, disk.confirmed()).await.is_err());
        disk.confirmed().await.unwrap();
        disk.confirmed().await.unwrap();
        assert!(tokio::time::timeout(Duration::from_secs(60), disk.confirmed()).await.is_err());
        assert_eq!(keys(&disk.lock().rows()), [2]);
    }

    #[tokio::test(start_paused = true)]
    async fn each_fuse_ends_the_process_where_it_says() {
        for (fuse, survives) in [
            (Fuse::NextCommit { survives: false }, false),
            (Fuse::NextCommit { survives: true }, true),
            (Fuse::NextConfirmation, true),
        ] {
            let mut disk = disk(2);
            disk.life.light(fuse);
            disk.commit(vec![row(7, Some(1))]);
            assert_eq!(disk.life.is_over(), fuse != Fuse::NextConfirmation, "{fuse:?}");
            assert!(tokio::time::timeout(Duration::from_secs(9), disk.confirmed()).await.is_err(), "{fuse:?}");
            assert!(disk.life.is_over());
            disk.lock().crash(Some(fuse));
            assert_eq!(keys(&disk.lock().rows()) == [7], survives, "{fuse:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_failing_disk_says_so() {
        let mut disk = disk(3);
        disk.commit(vec![row(7, Some(1))]);
        disk.lock().fail_next();
        let error = disk.confirmed().await.unwrap_err();
        assert!(error.to_string().contains("no space left on the disk of n0"), "{error}");
    }
}
