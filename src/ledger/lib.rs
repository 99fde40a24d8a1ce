//! The ledger: the state that the cluster must agree on. It records which node holds which lease, which node claimed
//! which slot, and the outcome of each run.
//!
//! A Raft group of one, three or five voters keeps one log of [`command::Command`]s. [`machine::Machine`] is the
//! resulting state; it is pure and identical on every voter. Its time is [`time::LedgerTime`], which the leader stamps
//! on each command and which never decreases. Neither a claim nor the end of a session depends on a wall clock.
//!
//! Each cron job has a *cursor*: its last decided slot. A [`command::Decide`] names the cursor that its proposer knew
//! and covers all slots up to the one that it claims. The state machine rejects it if the cursor has moved. If two
//! nodes claim one slot, the first claim in the log therefore wins and the other is rejected, however late it arrives.
//!
//! Voters of different versions must compute the same state. The rules of 0.12.1 therefore apply until the entry
//! [`command::Command::Upgrade`], which the leader proposes once every member runs 0.13.0 or later.
//!
//! - `command`, `run`, `job`, `workflow_run`, `states`, `question`, `survey`, `time`: the shared types.
//! - `machine`: the replicated state machine.
//! - `runner`: each node's part: it keeps a session, claims slots and executes runs.
//! - `leader`: the leader's work outside the log: sessions, leases and time.
//! - `voters`: which nodes vote.
//! - `raft`: the shell around all of this: openraft, its storage and its network.
//! - `sim`: the whole ledger in simulated time, for tests.

#[macro_use]
pub mod bugs;

#[cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]
pub mod command;
#[cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]
pub mod generation;
pub mod job;
#[cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]
pub mod leader;
#[cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]
pub mod machine;
#[cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]
pub mod question;
pub mod raft;
#[cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]
pub mod run;
#[cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]
pub mod runner;
#[cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]
pub mod states;
#[cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]
pub mod survey;
#[cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]
pub mod time;
#[cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]
pub mod voters;
#[cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]
pub mod workflow_run;

#[cfg(test)]
mod sim;

/// Whether a field can be left out of the encoding, so that values that do not use it keep their earlier bytes.
fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
