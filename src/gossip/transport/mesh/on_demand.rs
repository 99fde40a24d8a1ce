//! Connections to members that this node does not keep: dialed for a stream, and closed when idle. Shell.

use std::time::Duration;

use tokio::time::Instant;

use narun_core::ids::NodeKey;

use super::super::dial::HEAD_START;
use super::{Member, Mesh};

/// The interval between searches for idle connections. A connection is closed if it was not used during a whole
/// interval, which is longer than the ledger holds any response back. This crate's tests wait for it in real time.
pub const IDLE_CHECK_EVERY: Duration = Duration::from_secs(if cfg!(test) { 1 } else { 30 });

impl Mesh {
    /// Applies the latest set of members to keep.
    pub(super) fn apply_kept(&mut self) {
        let now = Instant::now();
        let own = self.ends.identity.key();
        let kept = self.ends.kept.borrow_and_update().clone();
        self.idle_check_at = kept.as_ref().map(|_| self.idle_check_at.unwrap_or(now + IDLE_CHECK_EVERY));
        for (key, member) in &mut self.members {
            let is_kept = kept.as_ref().is_none_or(|kept| kept.contains(key));
            if std::mem::replace(&mut member.is_kept, is_kept) == is_kept {
                continue;
            }
            if !is_kept {
                member.was_used = true;
                self.ends.notices.send_if_modified(|notices| notices.reached(key));
            } else if member.connections.is_empty() {
                member.dial.hurry(if own < *key { now } else { now + HEAD_START });
            }
        }
    }

    /// Closes the connections that have not been used since the last check.
    pub(super) fn close_idle(&mut self, now: Instant) {
        let Some(due) = self.idle_check_at.as_mut().filter(|due| **due <= now) else { return };
        *due = now + IDLE_CHECK_EVERY;
        let members = self.members.iter_mut().filter(|(_, member)| !member.connections.is_empty());
        let idle: Vec<NodeKey> = members.filter_map(|(key, member)| member.take_idle().then_some(*key)).collect();
        for key in idle {
            self.close_those(key, "idle", |_| true);
        }
    }
}

impl Member {
    /// Whether nothing has needed the member's connections since the last call.
    fn take_idle(&mut self) -> bool {
        let was_used = std::mem::take(&mut self.was_used) | self.slots_in.take_used() | self.slots_out.take_used();
        !was_used && !self.is_kept
    }
}
