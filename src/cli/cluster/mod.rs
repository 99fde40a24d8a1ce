//! Commands that start, stop and manage nodes.

pub(crate) mod drain;
mod ingress;
pub(crate) mod keeper;
mod last_snapshots;
pub(crate) mod ledger;
pub(crate) mod node;
pub(crate) mod node_text;
mod node_top;
mod own_node;
mod power;
pub(crate) mod remove;
pub(crate) mod settings;
pub(crate) mod start;
pub(crate) mod stop;
pub(crate) mod ticket;
pub(crate) mod upgrade;
