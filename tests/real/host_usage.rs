//! The usage of hosts.
