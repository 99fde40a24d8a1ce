//! Explains the state of services, cron jobs and nodes to users.

pub(crate) mod apps;
pub mod cron;
pub mod wait;
pub mod why;
pub(crate) mod words;
