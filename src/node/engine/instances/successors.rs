//! Replacements for running instances. A successor is fetched and checked first, and the old instance keeps running
//! until the successor can start. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use narun_core::ids::{BlobHash, RunId, ServiceName};
use narun_core::time::Mono;
use narun_crdt::roster::PendingRevision;

/// How long to wait before rechecking a successor that could not start. A user may be waiting after creating the
/// missing account or path, and a check takes milliseconds.
const CHECK_AGAIN: Duration = Duration::from_secs(5);

/// The successors of this node's instances, by service and index.
#[derive(Debug, Default)]
pub(crate) struct Successors {
    all: BTreeMap<ServiceName, BTreeMap<u32, Successor>>,
}

/// The replacement for one instance.
#[derive(Debug)]
struct Successor {
    launch_hash: BlobHash,
    /// The check in progress.
    asked: Option<RunId>,
    /// The result of the last check.
    found: Option<Found>,
    /// What to report about the successor.
    pending: Option<PendingRevision>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Found {
    CanStart,
    Cannot { why: String, again_at: Mono },
}

/// Whether a successor can start.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum SuccessorState {
    CanStart,
    /// The last check failed.
    Cannot(String),
    /// The first check is in progress.
    Unknown,
}

impl Successors {
    /// Whether the successor with this launch hash can start. Calls `ask` to start a check if one is due.
    pub(crate) fn verdict(
        &mut self,
        now: Mono,
        (service, index): (&ServiceName, u32),
        launch_hash: BlobHash,
        ask: impl FnOnce() -> RunId,
    ) -> SuccessorState {
        let successor = self.of(service, index, launch_hash);
        let is_due = match &successor.found {
            None => true,
            Some(Found::CanStart) => false,
            Some(Found::Cannot { again_at, .. }) => *again_at <= now,
        };
        if is_due && successor.asked.is_none() {
            successor.asked = Some(ask());
        }
        match &successor.found {
            None => SuccessorState::Unknown,
            Some(Found::CanStart) => SuccessorState::CanStart,
            Some(Found::Cannot { why, .. }) => SuccessorState::Cannot(why.clone()),
        }
    }

    fn of(&mut self, service: &ServiceName, index: u32, launch_hash: BlobHash) -> &mut Successor {
        let new = || Successor { launch_hash, asked: None, found: None, pending: None };
        let successor = self.all.entry(service.clone()).or_default().entry(index).or_insert_with(new);
        if successor.launch_hash != launch_hash {
            *successor = new();
        }
        successor
    }

    /// Records why a successor cannot replace its instance yet.
    pub(crate) fn hold(
        &mut self,
        service: &ServiceName,
        index: u32,
        launch_hash: BlobHash,
        pending: Option<PendingRevision>,
    ) {
        self.of(service, index, launch_hash).pending = pending;
    }

    /// Forgets the successor of an instance that has none, or whose turn has not come.
    pub(crate) fn forget(&mut self, service: &ServiceName, index: u32) {
        if let Some(of_service) = self.all.get_mut(service) {
            of_service.remove(&index);
            if of_service.is_empty() {
                self.all.remove(service);
            }
        }
    }

    /// Keeps only the successors of the indices that `continues` accepts.
    pub(crate) fn retain(&mut self, service: &ServiceName, continues: impl Fn(&u32) -> bool) {
        if let Some(of_service) = self.all.get_mut(service) {
            of_service.retain(|index, _| continues(index));
            if of_service.is_empty() {
                self.all.remove(service);
            }
        }
    }

    /// Forgets all checks, after the keeper was lost.
    pub(crate) fn forget_all(&mut self) {
        self.all.clear();
    }

    /// Handles the result of a check. Returns the affected service.
    pub(crate) fn checked(&mut self, now: Mono, run: RunId, error: Option<String>) -> Option<ServiceName> {
        let all = self.all.iter_mut().flat_map(|(service, all)| all.values_mut().map(move |one| (service, one)));
        let (service, successor) = all.into_iter().find(|(_, one)| one.asked == Some(run))?;
        successor.asked = None;
        successor.found = Some(match error {
            None => Found::CanStart,
            Some(why) => Found::Cannot { why, again_at: now + CHECK_AGAIN },
        });
        Some(service.clone())
    }

    /// Why an instance's successor has not replaced it.
    pub(crate) fn pending(&self, service: &ServiceName, index: u32) -> Option<PendingRevision> {
        self.all.get(service)?.get(&index)?.pending.clone()
    }

    /// When a service's successors are next due for a check.
    pub(crate) fn next_deadline(&self, service: &ServiceName) -> Option<Mono> {
        let due = |one: &Successor| match &one.found {
            Some(Found::Cannot { again_at, .. }) if one.asked.is_none() => Some(*again_at),
            _ => None,
        };
        self.all.get(service)?.values().filter_map(due).min()
    }
}
