//! When the runs of a cron job started and ended, by this host's wall clock. Pure.
//!
//! Slots are decided late after a pause of the host or of the ledger. A slot is then recorded as skipped if a run was
//! running when it was due. This covers only what this process has observed; without that knowledge, the slot is run.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use narun_core::ids::{NodeKey, RunId};
use narun_core::time::Wall;

use crate::run::{Run, Trigger};
use crate::time::Slot;

/// Maximum finished runs remembered. Pending slots are decided one by one, and each run may block the slots that follow
/// it.
const ENDED_MAX: usize = 64;

#[derive(Debug, Default)]
pub(super) struct UnderWay {
    open: BTreeMap<RunId, Span>,
    ended: VecDeque<(RunId, Span)>,
    /// See [`Self::stray`].
    stray: Option<(Wall, RunId)>,
}

#[derive(Clone, Copy, Debug)]
struct Span {
    began: Wall,
    /// For a run of this node, set before the ledger has recorded the end.
    ended: Option<Wall>,
    witness: Witness,
}

/// How this node knows that a run is in progress.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Witness {
    /// The program runs here, or the ledger itself continues the run.
    Direct,
    /// The program runs on another node, which has had a session since this time.
    Remote(Wall),
    /// The program was started on a node that has no session.
    Absent,
}

impl Span {
    fn has(&self, moment: Wall) -> bool {
        self.began <= moment && self.ended.is_none_or(|ended| ended > moment)
    }
}

impl UnderWay {
    /// Updates the set of open runs. Slots after `cursor` are still undecided. `ended` returns until when the program
    /// of a run of this node is known to have run, once it has exited.
    pub(super) fn follow(
        &mut self,
        me: NodeKey,
        open: &[Run],
        ended: impl Fn(&Run) -> Option<Wall>,
        cursor: Slot,
        now: Wall,
    ) {
        let is_open = |id: &RunId| open.iter().any(|run| run.id == *id);
        let closed = self.open.extract_if(.., |id, _| !is_open(id));
        for (run, span) in closed.filter(|(_, span)| span.witness == Witness::Direct || span.ended.is_some()) {
            self.ended.push_back((run, Span { ended: Some(span.ended.map_or(now, |at| at.min(now))), ..span }));
        }
        for run in open {
            // A run that has waited for its predecessor follows it without a gap. Otherwise every slot in such a gap
            // would run too, and the schedule would stay behind.
            let last_end = self.ended.back().and_then(|(_, span)| span.ended);
            let waited = last_end.filter(|end| matches!(run.trigger, Trigger::Slot(slot) if slot.wall() < *end));
            let began = waited.into_iter().fold(run.started.unwrap_or(now), Wall::min);
            let new = || Span { began, ended: None, witness: Witness::Direct };
            let span = self.open.entry(run.id).or_insert_with(new);
            // The clock may have been stepped backwards.
            span.began = span.began.min(now);
            // A run is also open between two attempts.
            span.ended = ended(run).filter(|_| !run.is_waiting());
            span.witness = match span.witness {
                _ if run.is_waiting() || run.node.is_none_or(|node| node == me) => Witness::Direct,
                _ if run.orphaned.is_some() => Witness::Absent,
                Witness::Remote(since) => Witness::Remote(since.min(now)),
                Witness::Direct | Witness::Absent => Witness::Remote(now),
            };
        }
        self.ended.retain(|(_, span)| span.ended.is_some_and(|ended| ended > cursor.wall()));
        self.ended.drain(..self.ended.len().saturating_sub(ENDED_MAX));
    }

    /// Records when the program of a run on another node has exited, as the ledger reports it.
    pub(super) fn note_exit(&mut self, exit: Option<(RunId, Wall)>) {
        let Some((run, at)) = exit else { return };
        if let Some(span) = self.open.get_mut(&run).filter(|span| span.witness != Witness::Direct) {
            span.ended = Some(at);
        }
    }

    pub(super) fn set_stray(&mut self, stray: Option<(Wall, RunId)>) {
        self.stray = stray;
    }

    /// The oldest run of the same spec on this node that is not among the cron job's open runs, with its start.
    pub(super) fn stray(&self) -> Option<(Wall, RunId)> {
        self.stray
    }

    pub(super) fn has_open(&self) -> bool {
        !self.open.is_empty() || self.stray.is_some()
    }

    /// From when a run that is still open is known to have been running at `moment`, if the session of another node is
    /// confirmed `within` that time. `None` if only nodes without a session could tell.
    pub(super) fn confirmed_at(&self, moment: Wall, within: Duration) -> Option<Wall> {
        let confirmed = self.open.values().filter(|span| span.has(moment)).filter_map(|span| match span.witness {
            Witness::Direct => Some(Wall(0)),
            Witness::Remote(since) => Some(since.max(moment).plus(within)),
            Witness::Absent => None,
        });
        confirmed.min()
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
