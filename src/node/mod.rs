//! One member of the cluster: the pure engine, and the wiring that lets it act.
//!
//! `engine` decides, `runtime` carries out, `handle` is the door for requests, `shells` are the traits between. The
//! shells that belong to the node itself stand here too: `store` (the database), `clock`, `lock`, `identity` (the key),
//! `own_log` (what the node tells on standard error), `alerts` (what is told there of the cluster), `host` (what this
//! host offers), `host_watch` (what is wrong with it), `host_files` (its programs, and what instances have left),
//! `agreement` (the ledger as the engine has it), `logs` (what all nodes have kept of output), `sessions` (people at
//! programs), `usage` (what instances use on all nodes), `recovery` (a new ledger group out of a stopped node), `living` (whether there is
//! another one), `place` (whether the directory is a copy), `backup` (copies that know that they are). `config` is what
//! the user says, `layout` knows where files stand, and `run` puts it all together.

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
