//! Indexes derived from the jobs, so that nothing has to scan all of them. Pure.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use narun_core::ids::{BlobHash, NodeKey, RunId, ServiceName};

use super::watch::Watch;
use crate::job::{Job, JobBlob, JobClass};
use crate::time::LedgerTime;

/// The sort key of a queued job: priority, then submission order.
pub(super) type Place = (Reverse<i32>, u64, RunId);

#[derive(Clone, PartialEq, Debug, Default)]
pub(super) struct JobIndex {
    pub(super) requests: BTreeMap<[u8; 16], RunId>,
    /// Jobs in submission order.
    pub(super) numbers: BTreeMap<u64, RunId>,
    pub(super) queues: BTreeMap<ServiceName, QueueIndex>,
    /// Jobs that are backing off after a failure, and until when.
    pub(super) delayed: BTreeSet<(LedgerTime, RunId)>,
    /// Jobs whose node has no session, and since when.
    pub(super) orphans: BTreeSet<(LedgerTime, RunId)>,
    /// Finished jobs, by the time at which they are removed.
    pub(super) expiring: BTreeSet<(LedgerTime, RunId)>,
    /// The jobs of each node.
    pub(super) on: BTreeMap<NodeKey, BTreeSet<RunId>>,
    /// The queued jobs pinned to each node.
    pub(super) pinned: BTreeMap<NodeKey, BTreeSet<RunId>>,
    /// The blobs that jobs need, each with its reference count.
    pub(super) blobs: BTreeMap<BlobHash, (JobBlob, usize)>,
    pub(super) bodies_len: usize,
    /// The share of unfinished jobs in the limits.
    pub(super) unfinished: Load,
    /// Finished jobs by the log index of their end, and those among them that have blobs.
    pub(super) finished: BTreeSet<(u64, RunId)>,
    pub(super) finished_with_blobs: BTreeSet<(u64, RunId)>,
    /// The held jobs of each queue.
    pub(super) held: BTreeMap<ServiceName, BTreeSet<RunId>>,
    /// The changes for each node.
    pub(super) watches: BTreeMap<NodeKey, Watch<RunId>>,
    /// When each blob entered or left `blobs`.
    pub(super) blob_changes: Watch<BlobHash>,
    /// The log index of the last change to any job, and to each node's jobs.
    pub(super) changed: u64,
    pub(super) told: BTreeMap<NodeKey, u64>,
    /// Recently seen job classes, and the log index at which the last new one appeared.
    classes: BTreeSet<JobClass>,
    pub(super) classes_changed: u64,
}

/// What a set of jobs uses.
#[derive(Clone, PartialEq, Debug, Default)]
pub(super) struct Load {
    pub(super) count: usize,
    pub(super) bodies_len: usize,
    /// Each blob with its reference count.
    pub(super) blobs: BTreeMap<BlobHash, usize>,
}

impl Load {
    fn add(&mut self, job: &Job) {
        self.count += 1;
        self.bodies_len += job.new.body.0.len();
        job.new.blobs.iter().for_each(|blob| *self.blobs.entry(blob.hash).or_default() += 1);
    }

    fn remove(&mut self, job: &Job) {
        self.count -= 1;
        self.bodies_len -= job.new.body.0.len();
        for blob in &job.new.blobs {
            match self.blobs.get_mut(&blob.hash) {
                Some(count @ 2..) => *count -= 1,
                _ => drop(self.blobs.remove(&blob.hash)),
            }
        }
    }
}

/// Maximum classes remembered. Beyond that, nodes are woken for some classes that they already know.
const CLASSES_MAX: usize = 4_096;

#[derive(Clone, PartialEq, Debug, Default)]
pub(super) struct QueueIndex {
    /// Jobs that are ready to be assigned.
    pub(super) waiting: BTreeMap<JobClass, BTreeSet<Place>>,
    /// All jobs without a node, including those that are backing off.
    pub(super) queued: usize,
    pub(super) running: usize,
    /// Finished jobs, by the log index of their last change, which was their end.
    pub(super) ended: BTreeSet<(u64, RunId)>,
}

impl QueueIndex {
    /// Whether the queue has no unfinished job.
    pub(super) fn is_idle(&self) -> bool {
        self.queued == 0 && self.running == 0
    }

    fn is_empty(&self) -> bool {
        self.is_idle() && self.ended.is_empty()
    }
}

impl JobIndex {
    /// Adds a new job.
    pub(super) fn add(&mut self, at: u64, job: &Job) {
        self.requests.insert(job.new.request, job.run.id);
        self.numbers.insert(job.number, job.run.id);
        self.bodies_len += job.new.body.0.len();
        for blob in &job.new.blobs {
            let (_, count) = self.blobs.entry(blob.hash).or_insert_with(|| {
                self.blob_changes.note(at, &blob.hash, true);
                (*blob, 0)
            });
            *count += 1;
        }
        self.enter(at, job);
    }

    /// Removes a job.
    pub(super) fn remove(&mut self, at: u64, job: &Job) {
        self.leave(job);
        self.changed = at;
        self.requests.remove(&job.new.request);
        self.numbers.remove(&job.number);
        self.bodies_len -= job.new.body.0.len();
        for blob in &job.new.blobs {
            if let Some((_, count)) = self.blobs.get_mut(&blob.hash) {
                *count -= 1;
                if *count == 0 {
                    self.blobs.remove(&blob.hash);
                    self.blob_changes.note(at, &blob.hash, false);
                }
            }
        }
        if self.queues.get(&job.new.queue).is_some_and(QueueIndex::is_empty) {
            self.queues.remove(&job.new.queue);
        }
    }

    /// Indexes the state of a new or changed job.
    pub(super) fn enter(&mut self, at: u64, job: &Job) {
        let id = job.run.id;
        self.changed = at;
        let queue = self.queues.entry(job.new.queue.clone()).or_default();
        match (&job.run.end, job.node()) {
            (Some(_), _) if job.is_surplus => {}
            (Some(_), _) => {
                queue.ended.insert((job.changed, id));
            }
            (None, Some(node)) => {
                queue.running += 1;
                self.on.entry(node).or_default().insert(id);
            }
            (None, None) => {
                queue.queued += 1;
                if job.waits() {
                    queue.waiting.entry(job.class()).or_default().insert(place(job));
                    self.see_class(at, job.class());
                }
                if let Some(pin) = job.pin {
                    self.pinned.entry(pin.node).or_default().insert(id);
                }
            }
        }
        if job.run.end.is_some() {
            self.finished.insert((job.changed, id));
            self.finished_with_blobs.extend(job.new.blobs.first().map(|_| (job.changed, id)));
        } else {
            self.unfinished.add(job);
        }
        if job.is_held {
            self.held.entry(job.new.queue.clone()).or_default().insert(id);
        }
        self.delayed.extend(job.not_before.map(|until| (until, id)));
        self.orphans.extend(job.run.orphaned.map(|since| (since, id)));
        self.expiring.extend(job.expires.map(|due| (due, id)));
    }

    /// Removes the index entries of a job that is about to change.
    pub(super) fn leave(&mut self, job: &Job) {
        let id = job.run.id;
        if let Some(queue) = self.queues.get_mut(&job.new.queue) {
            match (&job.run.end, job.node()) {
                (Some(_), _) if job.is_surplus => {}
                (Some(_), _) => {
                    queue.ended.remove(&(job.changed, id));
                }
                (None, Some(node)) => {
                    queue.running -= 1;
                    take(&mut self.on, &node, &id);
                }
                (None, None) => {
                    queue.queued -= 1;
                    take(&mut queue.waiting, &job.class(), &place(job));
                    if let Some(pin) = job.pin {
                        take(&mut self.pinned, &pin.node, &id);
                    }
                }
            }
        }
        if job.run.end.is_some() {
            self.finished.remove(&(job.changed, id));
            self.finished_with_blobs.remove(&(job.changed, id));
        } else {
            self.unfinished.remove(job);
        }
        take(&mut self.held, &job.new.queue, &id);
        job.not_before.map(|until| self.delayed.remove(&(until, id)));
        job.run.orphaned.map(|since| self.orphans.remove(&(since, id)));
        job.expires.map(|due| self.expiring.remove(&(due, id)));
    }

    fn see_class(&mut self, at: u64, class: JobClass) {
        if self.classes.contains(&class) {
            return;
        }
        if self.classes.len() == CLASSES_MAX {
            self.classes.clear();
        }
        self.classes.insert(class);
        self.classes_changed = at;
    }

    /// Records a change for the nodes that have or had the job. The node that reported the change is not woken.
    pub(super) fn tell(
        &mut self,
        at: u64,
        id: &RunId,
        [before, after]: [Option<NodeKey>; 2],
        reporter: Option<&NodeKey>,
    ) {
        for node in before.filter(|_| before != after).into_iter().chain(after) {
            let watch = self.watches.entry(node).or_insert_with(|| Watch::since(at.saturating_sub(1)));
            watch.note(at, id, after == Some(node));
            if reporter != Some(&node) {
                self.told.insert(node, at);
            }
        }
    }

    /// Drops the state of a node without a session, once it has no jobs.
    pub(super) fn drop_idle(&mut self, node: &NodeKey) {
        if !self.on.contains_key(node) {
            self.watches.remove(node);
            self.told.remove(node);
        }
    }
}

fn place(job: &Job) -> Place {
    (Reverse(job.new.priority), job.number, job.run.id)
}

/// Removes an element from one of the sets, and the set once it is empty.
pub(super) fn take<K: Ord, T: Ord>(sets: &mut BTreeMap<K, BTreeSet<T>>, key: &K, one: &T) {
    if let Some(set) = sets.get_mut(key) {
        set.remove(one);
        if set.is_empty() {
            sets.remove(key);
        }
    }
}
