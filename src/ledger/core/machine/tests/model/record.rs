//! The model: what is known from the state machine's replies. No later reply may contradict it.

use std::collections::{BTreeMap, BTreeSet};

use super::*;

#[derive(Debug)]
pub(super) struct RunRecord {
    pub(super) fences: Vec<Fence>,
    /// Attempts whose end was reported and accepted.
    pub(super) ended: BTreeSet<Fence>,
    pub(super) attempts_max: u32,
    pub(super) on_node_loss: OnNodeLoss,
    pub(super) end: Option<RunEnd>,
}

/// The outcome of a slot.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Became {
    Run(RunId),
    Gap,
    /// There was no spec at that time.
    Nothing,
}

#[derive(Default)]
pub(super) struct Record {
    pub(super) sessions: BTreeMap<u8, (SessionId, u64)>,
    pub(super) holders: BTreeMap<CronKey, SessionId>,
    pub(super) cursors: BTreeMap<CronKey, Slot>,
    pub(super) retired: BTreeSet<CronKey>,
    pub(super) slots: BTreeMap<CronKey, BTreeMap<u64, Became>>,
    pub(super) runs: BTreeMap<RunId, RunRecord>,
    pub(super) singleton: Option<SessionId>,
    pub(super) fence: Fence,
}

impl Record {
    pub(super) fn close(&mut self, session: SessionId) {
        self.sessions.retain(|_, (open, _)| *open != session);
        self.holders.retain(|_, holder| *holder != session);
        self.singleton = self.singleton.filter(|holder| *holder != session);
    }

    pub(super) fn is_open(&self, session: SessionId) -> bool {
        self.sessions.values().any(|(open, _)| *open == session)
    }

    /// Records a slot's outcome, and checks that the slot was not decided before.
    pub(super) fn became(&mut self, cron_job: &CronKey, slot: u64, what: Became) {
        let before = self.slots.entry(cron_job.clone()).or_default().insert(slot, what);
        assert_eq!(before, None, "slot {slot} was decided before");
    }

    /// Checks that a new fence is greater than all earlier ones.
    pub(super) fn fence(&mut self, fence: Fence) {
        assert!(fence > self.fence, "{fence:?} after {:?}", self.fence);
        self.fence = fence;
    }
}
