//! The state of this node's ledger requests about one cron job. Pure.
//!
//! The cron job's slots are one topic, and each of its runs is another. A topic has one request at a time, and topics
//! do not wait for each other. [`QuestionState`] is the state of a topic's last request:
//!
//! ```text
//!  Settled ──ask──▶ Asked ──the response shows the ledger's state──▶ Settled
//!                   ▲   │
//!                   │   └──it does not, or none came──▶ Answered ──a renewal shows it──▶ Settled
//!                   │                                      │
//!                   └──ask again── Unclear ◀───────────────┘ the renewal does not show the claim
//!                                     └──a later renewal shows it──▶ Settled
//! ```
//!
//! A claim requests permission to start something. If no response arrived, the ledger may have granted the claim, or
//! may grant it later, because the command can still be on its way into the log. The state therefore keeps the claim
//! until its run appears in the ledger. That run belongs to this process, because no other process claims under these
//! IDs.

use std::collections::{BTreeMap, VecDeque};

use narun_core::ids::RunId;
use narun_core::time::Mono;

use crate::command::Decide;
use crate::run::{Fence, Trigger};
use crate::time::Slot;

/// How many superseded claims of a cron job are remembered. The ledger grants an older one only if its command has
/// been on its way for that many decisions, and the run is then recorded as lost.
const SUPERSEDED_MAX: usize = 16;

/// The state of the last request about one topic. `C` is what the topic's requests claim.
#[derive(Debug, Default)]
pub(super) enum QuestionState<C> {
    /// No request is open.
    #[default]
    Settled,
    /// The response has not arrived yet.
    Asked {
        /// The claim of an earlier request, which may still be granted.
        earlier: Option<C>,
    },
    /// A response arrived, possibly only that the outcome is unknown. The response to this renewal will show the
    /// ledger's state.
    Answered { renewal: u64, claim: Option<C> },
    /// The ledger did not show the claim, but may still grant it. The next request may be sent.
    Unclear { claim: C },
}

impl<C> QuestionState<C> {
    pub(super) fn ask(&mut self) {
        *self = Self::Asked { earlier: self.take_claim() };
    }

    /// Records a response that leaves nothing open except an earlier claim.
    pub(super) fn settle(&mut self) {
        *self = self.take_claim().map_or(Self::Settled, |claim| Self::Unclear { claim });
    }

    /// Records a response whose effect the renewal with this number will show.
    pub(super) fn await_renewal(&mut self, renewal: u64) {
        *self = Self::Answered { renewal, claim: self.take_claim() };
    }

    /// Records a claim that the ledger may have granted, or may grant later.
    pub(super) fn may_be_granted(&mut self, new: C) {
        match self {
            Self::Asked { earlier: claim } | Self::Answered { claim, .. } => *claim = Some(new),
            Self::Settled | Self::Unclear { .. } => *self = Self::Unclear { claim: new },
        }
    }

    /// The claim whose outcome is unknown, if any.
    pub(super) fn claim(&self) -> Option<&C> {
        match self {
            Self::Settled => None,
            Self::Asked { earlier: claim } | Self::Answered { claim, .. } => claim.as_ref(),
            Self::Unclear { claim } => Some(claim),
        }
    }

    /// Removes the claim, because its outcome is known or does not matter any more.
    pub(super) fn take_claim(&mut self) -> Option<C> {
        if let Self::Asked { earlier: claim } | Self::Answered { claim, .. } = self {
            return claim.take();
        }
        if let Self::Unclear { claim } = std::mem::take(self) { Some(claim) } else { None }
    }

    fn is_asked(&self) -> bool {
        matches!(self, Self::Asked { .. })
    }

    /// Whether the next request may be sent.
    fn is_settled(&self) -> bool {
        matches!(self, Self::Settled | Self::Unclear { .. })
    }

    /// Whether the request is waiting for a renewal up to `answered`.
    fn waits_for(&self, answered: u64) -> bool {
        matches!(self, Self::Answered { renewal, .. } if *renewal <= answered)
    }
}

/// A slot decision that the ledger may have applied.
#[derive(Debug)]
pub(super) struct UnclearDecision {
    pub(super) decide: Box<Decide>,
    /// Whether to propose the decision again if it was not applied. False if the ledger has rejected it.
    pub(super) may_repeat: bool,
}

/// All requests about one cron job.
#[derive(Debug, Default)]
pub(super) struct Questions {
    pub(super) slots: QuestionState<UnclearDecision>,
    /// The runs of unclear claims whose place another decision has taken. The earlier claim may still win.
    superseded: VecDeque<RunId>,
    /// A run's claim is for its next attempt, after the attempt with this fence.
    runs: BTreeMap<RunId, QuestionState<Fence>>,
    /// No request is sent before this time, because the last request found no leader.
    pause: Mono,
}

impl Questions {
    pub(super) fn run(&mut self, run: RunId) -> &mut QuestionState<Fence> {
        self.runs.entry(run).or_default()
    }

    /// Takes the unclear decision before the next one is sent. Returns its run if the next one repeats its claim.
    pub(super) fn repeat_or_supersede(&mut self, cursor: Slot, trigger: Option<Trigger>) -> Option<RunId> {
        let UnclearDecision { decide, may_repeat } = self.slots.take_claim()?;
        let claim = decide.claim?;
        if may_repeat && (decide.cursor, Some(claim.trigger)) == (cursor, trigger) {
            return Some(claim.run);
        }
        // A claim applies only at its own cursor, so a later cursor has settled it.
        if decide.cursor == cursor {
            self.superseded.truncate(SUPERSEDED_MAX - 1);
            self.superseded.push_front(claim.run);
        }
        None
    }

    /// Whether a superseded claim was for this run. Forgets the claim.
    pub(super) fn take_superseded(&mut self, run: RunId) -> bool {
        let at = self.superseded.iter().position(|claimed| *claimed == run);
        at.and_then(|at| self.superseded.remove(at)).is_some()
    }

    pub(super) fn pause_until(&mut self, moment: Mono) {
        self.pause = moment;
    }

    pub(super) fn paused_until(&self) -> Mono {
        self.pause
    }

    pub(super) fn may_ask_about_slots(&self, now: Mono) -> bool {
        self.pause <= now && self.slots.is_settled()
    }

    pub(super) fn may_ask_about_run(&self, run: &RunId, now: Mono) -> bool {
        self.pause <= now && self.runs.get(run).is_none_or(QuestionState::is_settled)
    }

    pub(super) fn are_runs_settled(&self) -> bool {
        self.runs.values().all(QuestionState::is_settled)
    }

    pub(super) fn are_settled(&self) -> bool {
        self.slots.is_settled() && self.are_runs_settled()
    }

    /// Whether the renewals up to `answered` settle all requests.
    pub(super) fn are_settled_by(&self, answered: u64) -> bool {
        let is_run_settled = |state: &QuestionState<Fence>| state.is_settled() || state.waits_for(answered);
        (self.slots.is_settled() || self.slots.waits_for(answered)) && self.runs.values().all(is_run_settled)
    }

    /// Whether an outstanding response may still permit the current attempt of a run.
    pub(super) fn may_be_permitted(&self, run: &RunId) -> bool {
        self.slots.is_asked() || self.runs.get(run).is_some_and(QuestionState::is_asked)
    }

    /// Takes the claim for a run's next attempt if it was granted, that is, if the run's fence is later than the
    /// previous attempt's.
    pub(super) fn take_granted(&mut self, run: RunId, fence: Fence) -> bool {
        let state = self.runs.get_mut(&run).filter(|state| state.claim().is_some_and(|before| fence > *before));
        state.is_some_and(|state| state.take_claim().is_some())
    }

    /// Settles the requests that were waiting for the renewals up to `answered`. Returns whether there were any.
    pub(super) fn renewed(&mut self, answered: u64) -> bool {
        let mut was_awaited = self.slots.waits_for(answered);
        if was_awaited {
            self.slots.settle();
        }
        for state in self.runs.values_mut().filter(|state| state.waits_for(answered)) {
            state.settle();
            was_awaited = true;
        }
        self.forget_settled();
        was_awaited
    }

    /// The renewals up to `answered` were older than the local state, so requests that were waiting for them wait for
    /// `next` instead. Returns whether there were any.
    pub(super) fn put_off(&mut self, answered: u64, next: u64) -> bool {
        let mut is_put_off = self.slots.waits_for(answered);
        if is_put_off {
            self.slots.await_renewal(next);
        }
        for state in self.runs.values_mut().filter(|state| state.waits_for(answered)) {
            state.await_renewal(next);
            is_put_off = true;
        }
        is_put_off
    }

    /// Drops the claims for finished runs.
    pub(super) fn keep_claims(&mut self, is_open: impl Fn(&RunId) -> bool) {
        for (_, state) in self.runs.iter_mut().filter(|(run, _)| !is_open(run)) {
            state.take_claim();
        }
        self.forget_settled();
    }

    fn forget_settled(&mut self) {
        self.runs.retain(|_, state| !matches!(state, QuestionState::Settled));
    }
}
