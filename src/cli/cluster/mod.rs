//! Commands that start, stop and manage nodes.

pub(crate) mod drain;
pub(crate) mod host_name;
mod ingress;
#[cfg(node)]
pub(crate) mod keeper;
mod last_snapshots;
#[cfg(node)]
pub(crate) mod ledger;
pub(crate) mod node;
pub(crate) mod node_text;
mod node_top;
mod own_node;
mod power;
pub(crate) mod remove;
pub(crate) mod settings;
#[cfg(node)]
pub(crate) mod start;
#[cfg(node)]
mod start_traffic;
pub(crate) mod stop;
pub(crate) mod ticket;
pub(crate) mod upgrade;
