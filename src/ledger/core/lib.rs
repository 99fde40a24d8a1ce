//! The ledger: the state that the cluster must agree on. It records which node holds which lease, which node claimed
//! which slot, and the outcome of each run. Pure.
//!
//! A Raft group of one, three or five voters keeps one log of [`command::Command`]s. [`machine::Machine`] is the
//! resulting state; it is pure and identical on every voter. Its time is [`time::LedgerTime`], which the leader stamps
//! on each command and which never decreases. Neither a claim nor the end of a session depends on a wall clock.
//!
//! Each cron job has a *cursor*: its last decided slot. A [`command::Decide`] names the cursor that its proposer knew
//! and covers all slots up to the one that it claims. The state machine rejects it if the cursor has moved. If two
//! nodes claim one slot, the first claim in the log therefore wins and the other is rejected, however late it arrives.
//!
//! - `command`, `rules`, `timetable`, `run`, `job`, `workflow_run`, `event_queue`, `states`, `question`, `survey`,
//!   `time`: the shared types.
//! - `machine`: the replicated state machine.
//! - `runner`: each node's part: it keeps a session, claims slots and executes runs.
//! - `leader`: the leader's work outside the log: sessions, leases and time.
//! - `voters`: which nodes vote.

#![cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]

#[macro_use]
pub mod bugs;

pub mod command;
pub mod event_queue;
pub mod generation;
pub mod job;
pub mod leader;
pub mod machine;
pub mod question;
pub mod rules;
pub mod run;
pub mod runner;
pub mod states;
pub mod survey;
pub mod time;
pub mod timetable;
pub mod voters;
pub mod workflow_run;

/// Whether a field can be left out of the encoding, so that values that do not use it keep their earlier bytes.
fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
