//! The API: HTTP/1.1 and JSON, over the local socket and over HTTPS. The CLI and all other clients use it. Wiring.
//!
//! `server::routes` connects each endpoint to its handler and to the action that it requires, `access` enforces the
//! permissions, and the HTTPS listener admits remote clients. Each feature has its own module. What they share is in
//! `state`, `backends` and `names`, which import no feature.
//!
//! Reads are served from the node's view, and writes go
//! through the node's handle; the rules for jobs and workflow runs are pure functions of the ledger. `ledger_client`
//! proposes commands to the ledger. The types in `narun_client::wire` are a contract: keys are added, never renamed.
//!
//! Invariant: a write is acknowledged only after the node has confirmed it.

pub mod access;
pub mod backends;
mod backups;
pub(crate) mod cluster;
pub mod explain;
pub mod monitoring;
pub mod server;
pub mod snapshots;
#[cfg(any(test, feature = "testing"))]
pub mod testing;

mod apps;
mod blobs;
mod certificates;
pub mod cron;
mod files;
mod jobs;
mod ledger_client;
mod names;
mod secrets;
pub mod services;
mod state;
mod states;
mod traffic;
mod transfers;
mod volumes;
mod web_ui;
pub mod workflows;

#[cfg(test)]
mod tests;

pub use server::socket::serve;
pub use state::ApiState;
