//! Logs of nodes that are down.
