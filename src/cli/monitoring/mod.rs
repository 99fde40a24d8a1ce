//! Commands that report the state of the cluster.

pub(crate) mod events;
pub(crate) mod notify;
pub(crate) mod status;
pub(crate) mod why;
