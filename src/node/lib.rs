//! The wiring that lets the engine act, and the node's own shells.
//!
//! `narun-engine` decides, `runtime` carries out the decisions, `handle` accepts the `requests`, and `shells` holds the
//! traits between them. `config` holds the user's options. `narun-daemon` assembles everything. The shells are:
//!
//! - Storage: `store` (the database), `lock`, `backup` and `copy_detection`.
//! - Host: `clock`, `host` (capacity), `host_watch` (problems) and `host_files` (host programs and leftover data).
//! - Traffic: `proxy_shell` (the control sockets of the proxy) and `certificate_keys` (decrypts its certificates).
//! - Logging: `own_log` (standard error) and `alerts` (cluster problems in that log).
//! - Ledger: `ledger_shell`, `recovery` (a new Raft group from a stopped node) and `recovery_guard` (checks that no
//!   other ledger is alive).
//! - Requests to any node, through `peers`: `logs`, `sessions` (attach and exec), `usage` and `stores`.
//!
//! `dns` is pure: it computes the responses of the DNS server.

pub mod runtime;

pub mod handle;
pub mod requests;
pub mod shells;
pub mod snapshots;
pub mod targets;

pub mod alerts;
pub mod audit;
pub mod backup;
mod bundles;
pub mod certificate_keys;
pub mod clock;
pub mod copy_detection;
pub mod dns;
mod free_memory;
pub mod host;
pub mod host_files;
pub mod host_watch;
mod last_lines;
pub mod ledger_shell;
pub mod lock;
pub mod log_level;
pub mod logs;
pub mod own_log;
pub mod peers;
pub mod proxy_shell;
pub mod recovery;
pub mod recovery_guard;
pub mod sessions;
pub mod staging;
pub mod store;
pub mod stores;
pub mod usage;
pub mod volume_copy;
mod volume_files;

pub mod config;
