//! The proxy, certificates and service addresses, with real clients and servers.

mod certificates;
mod connect;
pub(crate) mod fixture;
mod options;
mod protocols;
mod routes;
mod updates;
