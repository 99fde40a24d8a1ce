//! The proxy's decisions, without I/O. Pure.

pub(crate) mod request;

pub(crate) mod health;

// From a connection's first bytes to a route.
pub(crate) mod framing;
pub(crate) mod path;
pub(crate) mod preamble;
pub(crate) mod router;

// What the instance and the client receive.
pub(crate) mod forwarded;
pub(crate) mod headers;
pub(crate) mod redirect;
pub(crate) mod refusal;

// The options of routes.
pub(crate) mod encoding;
pub(crate) mod files;
pub(crate) mod options;
pub(crate) mod users;

// Which instance receives it.
pub(crate) mod balance;
pub(crate) mod ejection;
pub(crate) mod retry;

#[cfg(test)]
mod tests;
