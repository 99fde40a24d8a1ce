//! Orders the nodes that switch to a new binary. Pure.
//!
//! The ledger knows only the last turn. A node that has seen the end of that turn replaces it with its own, so of two
//! nodes that want to switch at once, one learns of the other. A turn outlasts its node's session, unlike a lease.

use narun_crdt::upgrade::Turn;

use super::Machine;
use crate::command::Reply;

impl Machine {
    pub(super) fn take_turn(&mut self, turn: Turn, after: Option<Turn>) -> Reply {
        let last = self.state.turn.filter(|last| Some(*last) != after).unwrap_or(turn);
        self.state.turn = Some(last);
        Reply::Turn(last)
    }
}
