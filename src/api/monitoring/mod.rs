//! Routes for monitoring: events, metrics and scrape targets.

pub mod events;
pub(crate) mod metrics;
pub(crate) mod programs;
mod routes;
pub(crate) mod targets;
