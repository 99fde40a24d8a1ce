//! The replication of the ledger: the shell around `narun_ledger_core`, whose modules this crate re-exports.
//!
//! `raft` has openraft, its storage and its network. The crate in `sim/` runs the whole ledger in simulated time.

pub mod raft;

pub use narun_ledger_core::{
    bugs, command, event_queue, generation, job, leader, machine, question, rules, run, runner, states, survey, time,
    timetable, voters, workflow_run,
};
