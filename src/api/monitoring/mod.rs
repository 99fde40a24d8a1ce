//! Routes for monitoring: events, metrics and scrape targets; and their export by OTLP.

pub mod events;
mod host;
pub(crate) mod metrics;
pub(crate) mod notifications;
pub(crate) mod programs;
pub(crate) mod registry;
mod routes;
pub(crate) mod targets;
pub mod telemetry;
