//! Commands for access to the API: tokens, the audit log and the web UI.

pub(crate) mod audit;
pub(crate) mod token;
mod token_rule;
mod tunnel;
pub(crate) mod ui;
