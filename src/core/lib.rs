//! Basic types that every other crate shares, valid by construction. Pure.

#![cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]

pub mod backoff;
pub mod capacity;
pub mod cidr;
pub mod confinement;
pub mod feature;
pub mod ids;
pub mod image;
pub mod inspection;
pub mod kernel_settings;
pub mod layout;
pub mod logs;
pub mod network;
pub mod oci;
pub mod panics;
pub mod paths;
pub mod plan;
pub mod platform;
pub mod ports;
pub mod prepared;
pub mod proxy;
pub mod reason;
pub mod references;
pub mod refusal;
pub mod release;
pub mod root;
pub mod route_options;
pub mod secret_value;
pub mod shell_error;
pub mod stored_program;
pub mod teams;
pub mod terminal;
pub mod time;
pub mod trace;
pub mod traffic;
pub mod user;
pub mod version;

#[cfg(any(test, feature = "testing"))]
pub mod testing;
