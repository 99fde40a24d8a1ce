//! The proxy, certificates and service addresses, with real clients and servers.

mod certificates;
mod connect;
mod fixture;
mod protocols;
mod routes;
mod updates;
