//! One member of the cluster: the pure engine, and the wiring that lets it act.
//!
//! `engine` decides, `runtime` carries out the decisions, `handle` accepts requests, and `shells` holds the traits
//! between them. `config` holds the user's options, `layout` the paths in the data directory, and `run` assembles
//! everything. The node's own shells are here too:
//!
//! - Storage: `store` (the database), `lock`, `identity` (the key), `backup` and `copy_detection`.
//! - Host: `clock`, `host` (capacity), `host_watch` (problems) and `host_files` (host programs and leftover data).
//! - Logging: `own_log` (standard error) and `alerts` (cluster problems in that log).
//! - Ledger: `ledger_shell`, `recovery` (a new Raft group from a stopped node) and `recovery_guard` (checks that no
//!   other ledger is alive).
//! - Requests to any node: `logs`, `sessions` (attach and exec), `usage` and `stores`.

#[cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]
pub mod engine;
pub mod runtime;

pub mod handle;
pub mod shells;

pub mod agreement;
pub mod alerts;
pub mod backup;
pub mod clock;
pub mod host;
pub mod host_files;
pub mod host_watch;
pub mod identity;
pub(crate) mod living;
pub mod lock;
pub mod logs;
pub mod own_log;
pub mod place;
pub mod recovery;
pub mod sessions;
pub mod store;
pub mod stores;
pub mod usage;

pub mod config;
pub mod layout;
pub mod run;
