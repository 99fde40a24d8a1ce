//! Catalog writes and upkeep, and the documents that need no further work: tokens and workflows. Pure.

pub(crate) mod acks;
pub(crate) mod audit;
mod changes;
#[cfg(test)]
mod history_tests;
pub(crate) mod housekeeping;
pub(crate) mod unsynced;
