//! The HTTP server: listeners, the route table, and what all handlers share.

pub(crate) mod complete;
pub(crate) mod description;
pub mod error;
pub mod https;
pub(crate) mod idempotency;
pub(crate) mod lenient;
mod linger;
pub(crate) mod pagination;
pub mod peer;
pub(crate) mod routes;
pub(crate) mod socket;
pub(crate) mod stream;
