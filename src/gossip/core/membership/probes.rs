//! Probes a node's peers in turn, if the cluster is not a full mesh. Pure.
//!
//! Every node probes and is probed once a second, as in SWIM. There is no indirect probe, because other peers are
//! rarely connected to the target. The suspicion replaces it: the target's other peers query it, and it refutes.

use std::collections::BTreeSet;

use narun_core::ids::NodeKey;
use narun_core::time::Mono;

use super::{PROBE_PERIOD, PROBE_RTT};

#[derive(Debug, Default)]
pub(super) struct Probes {
    /// When the current probe ends and the next one starts.
    due: Mono,
    /// The target of the current probe, or of the last one.
    target: Option<NodeKey>,
    is_open: bool,
    /// When to repeat the open probe, in case it was lost.
    repeat_at: Option<Mono>,
    /// Peers that missed a probe and have been silent since. One silent connection raises one suspicion.
    silent: BTreeSet<NodeKey>,
}

impl Probes {
    /// Ends the current probe if its time is over. Returns its target if that has just become silent.
    pub(super) fn take_missed(&mut self, now: Mono, peers: &BTreeSet<NodeKey>) -> Option<NodeKey> {
        if now < self.due {
            return None;
        }
        self.silent.retain(|key| peers.contains(key));
        self.repeat_at = None;
        let missed = self.target.filter(|key| std::mem::take(&mut self.is_open) && peers.contains(key));
        missed.filter(|key| self.silent.insert(*key))
    }

    /// Returns the peer to probe now, if any. `stretch` multiplies the timeouts.
    pub(super) fn take_due(
        &mut self,
        now: Mono,
        stretch: u32,
        peers: &BTreeSet<NodeKey>,
        is_alive: impl Fn(&NodeKey) -> bool,
    ) -> Option<NodeKey> {
        if now < self.due {
            return self.repeat_at.take_if(|at| *at <= now).and(self.target);
        }
        self.due = now + PROBE_PERIOD * stretch;
        let later = peers.iter().filter(|key| Some(**key) > self.target);
        let next = later.chain(peers).find(|key| is_alive(key)).copied()?;
        (self.target, self.is_open, self.repeat_at) = (Some(next), true, Some(now + PROBE_RTT * stretch));
        Some(next)
    }

    /// Records a sign of life from a member.
    pub(super) fn heard(&mut self, from: &NodeKey) {
        self.silent.remove(from);
    }

    /// Records a new connection to a member. A probe on the previous connection may have been lost with it.
    pub(super) fn forget(&mut self, key: &NodeKey) {
        self.answered(key);
    }

    /// Records a response. Returns whether it completes the current probe.
    pub(super) fn answered(&mut self, from: &NodeKey) -> bool {
        self.heard(from);
        let completes = self.is_open && self.target == Some(*from);
        if completes {
            (self.is_open, self.repeat_at) = (false, None);
        }
        completes
    }

    /// Delays the end of the current probe until at least `earliest`, because this node was stalled.
    pub(super) fn postpone(&mut self, earliest: Mono) {
        self.due = self.due.max(earliest);
    }

    pub(super) fn next_deadline(&self) -> Mono {
        self.repeat_at.unwrap_or(self.due)
    }
}
