//! Membership and credentials: the replicated state that clients check too, and that needs no Automerge. Pure.
//!
//! - `admission` defines the membership statements, and `trust` derives the members from them.
//! - `ticket` lets nodes join, and `bearer` lets clients use the API.

#![cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]

pub mod admission;
pub mod bearer;
pub mod ticket;
pub mod trust;

#[cfg(any(test, feature = "testing"))]
pub mod testing;
