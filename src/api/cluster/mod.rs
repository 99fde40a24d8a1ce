//! Routes for the cluster itself: status, nodes, tickets and the ledger.

pub(crate) mod hosts;
pub(crate) mod impact;
pub(crate) mod ledger;
pub(crate) mod nodes;
pub(crate) mod settings;
pub(crate) mod status;
pub(crate) mod tickets;
pub(crate) mod upgrade;
