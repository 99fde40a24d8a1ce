//! When the runs of a cron job started and ended, by this host's wall clock. Pure.
//!
//! Slots are decided late after a pause of the host or of the ledger. A slot is then recorded as skipped if a run was
//! open when it was due. This covers only what this process has seen; without that knowledge, the slot is run.

use std::collections::{BTreeMap, VecDeque};

use narun_core::ids::RunId;
use narun_core::time::Wall;

use crate::run::Run;
use crate::time::Slot;

/// Maximum finished runs remembered. Pending slots are decided one by one, and each run may block the slots that follow
/// it.
const ENDED_MAX: usize = 64;

#[derive(Debug, Default)]
pub(super) struct UnderWay {
    open: BTreeMap<RunId, Span>,
    ended: VecDeque<(RunId, Span)>,
}

#[derive(Clone, Copy, Debug)]
struct Span {
    began: Wall,
    /// For a run of this node, set before the ledger has recorded the end.
    ended: Option<Wall>,
}

impl Span {
    fn has(&self, moment: Wall) -> bool {
        self.began <= moment && self.ended.is_none_or(|ended| ended > moment)
    }
}

impl UnderWay {
    /// Updates the set of open runs. Slots after `cursor` are still undecided. `ended` returns when a run's program
    /// exited.
    pub(super) fn follow(&mut self, open: &[Run], ended: impl Fn(&Run) -> Option<Wall>, cursor: Slot, now: Wall) {
        let is_open = |id: &RunId| open.iter().any(|run| run.id == *id);
        for (run, span) in self.open.extract_if(.., |id, _| !is_open(id)) {
            self.ended.push_back((run, Span { ended: span.ended.or(Some(now)), ..span }));
        }
        for run in open {
            let span =
                self.open.entry(run.id).or_insert_with(|| Span { began: run.started.unwrap_or(now), ended: None });
            // The clock may have been stepped backwards.
            span.began = span.began.min(now);
            // A run is also open between two attempts.
            span.ended = ended(run).filter(|_| !run.is_waiting());
        }
        self.ended.retain(|(_, span)| span.ended.is_some_and(|ended| ended > cursor.wall()));
        self.ended.drain(..self.ended.len().saturating_sub(ENDED_MAX));
    }

    pub(super) fn has_open(&self) -> bool {
        !self.open.is_empty()
    }

    /// Whether a currently open run was open at `moment`.
    pub(super) fn is_open_since(&self, moment: Wall) -> bool {
        self.open.values().any(|span| span.has(moment))
    }

    /// A run that was open at `moment` and has since ended, with its end time.
    pub(super) fn ended_after(&self, moment: Wall) -> Option<(RunId, Wall)> {
        let found = self.ended.iter().find(|(_, span)| span.has(moment))?;
        Some((found.0, found.1.ended?))
    }

    /// A run that was open at any time between `from` and `until`.
    pub(super) fn between(&self, from: Wall, until: Wall) -> Option<RunId> {
        let mut all =
            self.open.iter().map(|(run, span)| (*run, span)).chain(self.ended.iter().map(|(run, span)| (*run, span)));
        all.find(|(_, span)| span.began <= until && span.ended.is_none_or(|ended| ended > from)).map(|(run, _)| run)
    }
}
