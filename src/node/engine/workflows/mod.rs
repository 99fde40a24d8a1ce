//! This node's part in workflow runs, which the ledger owns once they are started. Pure.

pub(crate) mod documents;
pub(crate) mod plans;
pub(crate) mod start;
pub(crate) mod triggers;
